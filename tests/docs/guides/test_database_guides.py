"""The examples of docs/database/ and docs/web/ give the true answer at real size. `conftest.py` says how they run."""

import shutil
import subprocess

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

import recovery
from tests.docs.guides.examples import BAD, COUNT, NUMBERS, PER_TENANT, SESSION, TENANTS, example, replaced
from tests.plugins.commands import wait_for
from tests.plugins.databases import only_postgresql
from tests.plugins.ports import free_port

pytestmark = pytest.mark.release(part="guides")


def test_the_flask_store_adds_each_reward_once(project):
    """Each order is rewarded when it is placed. Meanwhile, as many further rewards go to 20 orders."""
    project.save("store", example("web/flask", "# store.py"))
    project.save("worker", example("web/flask", "# worker.py"))
    assert project.start("flask --app store create-tables").wait() == 0
    client = project.serve("flask --app store run --port {port}")
    project.work("--app worker:jobs")
    shared = [client.post("/orders").json()["order"] for _ in range(TENANTS)]
    payloads = [{"recovery:function": "reward", "order_id": shared[number // PER_TENANT]} for number in NUMBERS]
    project.queue.send_all(recovery.Message("default", payload) for payload in payloads)
    project.in_threads(lambda _: client.post("/orders").raise_for_status(), NUMBERS[TENANTS:])
    project.finish()
    rows = project.sql('SELECT points, count(*) FROM "order" GROUP BY points')
    assert dict(rows) == {10: COUNT - TENANTS, 10 + 10 * PER_TENANT: TENANTS}


@pytest.mark.parametrize("locks", [False, True])
def test_a_value_that_is_computed_from_a_shared_row_loses_no_update(project, locks):
    function = f"""
        @jobs.task(session=True)
        def add_points(session, order_id):
            session.get_one(Order, order_id, with_for_update={locks}).points += 10

        jobs.around(create_app().app_context)
    """
    project.save("store", example("web/flask", "# store.py"), function)
    project.sql('CREATE TABLE "order" (id integer PRIMARY KEY, points integer)')
    project.sql('INSERT INTO "order" VALUES (:id, 0)', [{"id": tenant} for tenant in range(TENANTS)])
    payloads = [{"recovery:function": "add_points", "order_id": number // PER_TENANT} for number in NUMBERS]
    project.queue.send_all(recovery.Message("default", payload) for payload in payloads)
    project.work("--app store:jobs")
    project.finish()
    assert project.sql('SELECT points FROM "order"') == [(10 * PER_TENANT,)] * TENANTS


EMBEDDED = """
from recovery.worker import EmbeddedWorker

@asynccontextmanager
async def lifespan_with_worker(api):
    async with lifespan(api), EmbeddedWorker(app):
        yield

api.router.lifespan_context = lifespan_with_worker
"""


@pytest.mark.parametrize("is_embedded", [False, True], ids=["beside", "inside"])
@pytest.mark.parametrize(
    ("backend", "driver"),
    [("sqlite", "aiosqlite"), ("postgresql", "psycopg"), ("postgresql", "asyncpg")],
    indirect=["backend"],
)
def test_the_fastapi_shop_has_one_stock_change_and_one_mail_for_each_order(
    project, monkeypatch, backend, driver, is_embedded
):
    url = sa.make_url(project.url).set(drivername=f"{backend}+{driver}")
    monkeypatch.setenv("SHOP_DATABASE", url.render_as_string(hide_password=False))
    project.save("shop", example("web/fastapi", "def take_from_stock"), EMBEDDED if is_embedded else "")
    client = project.serve("uvicorn shop:api --port {port}")
    if not is_embedded:
        project.work("--app shop:app")
    purchases = [{"email": f"{number}@example.com", "quantity": number} for number in NUMBERS]
    project.in_threads(lambda purchase: client.post("/orders", json=purchase).raise_for_status(), purchases)
    project.finish()
    assert project.sql("SELECT -quantity FROM stock_changes ORDER BY 1") == [(number,) for number in NUMBERS]
    addresses = sorted(task.payload["to"] for task in project.tasks(queue="mail"))
    assert addresses == sorted(purchase["email"] for purchase in purchases)
    first = project.queue.send("later", {}).task_id
    assert client.delete(f"/tasks/{first}").json() == {"cancelled": True}
    assert client.get(f"/tasks/{first}").json() == {"state": "cancelled"}
    project.queue.retry(first)
    assert client.get(f"/tasks/{first}").json() == {"state": "pending"}
    assert client.get("/tasks/unknown").status_code == 404


@only_postgresql
def test_each_invoice_stays_in_the_schema_of_its_tenant(project):
    """All tenants have the same order ids, and each invoices another range of them."""
    project.sql("CREATE SCHEMA jobs")
    recovery.migrate(project.url, schema="jobs")
    project.queue = project.stack.enter_context(recovery.Queue.open(project.url, principal="shop", schema="jobs"))
    shop = project.load("shop", SESSION, example("reference/connections", "def invoice"))
    for tenant in range(TENANTS):
        project.sql(f'CREATE SCHEMA "Firm {tenant}"')
        project.sql(f"""CREATE TABLE "Firm {tenant}".orders AS SELECT generate_series(0, 99) AS id, 'new' AS state""")

    def request(number):
        offset, tenant = divmod(number, TENANTS)
        with shop.Session.begin() as session:
            session.execute(sa.text(f'SET LOCAL search_path = "Firm {tenant}"'))
            shop.request_invoice(session, f"Firm {tenant}", tenant + offset)

    project.work("--app shop:app")
    project.in_threads(request)
    project.finish()
    for tenant in range(TENANTS):
        rows = project.sql(f"""SELECT id FROM "Firm {tenant}".orders WHERE state = 'invoiced' ORDER BY id""")
        assert rows == [(tenant + offset,) for offset in range(PER_TENANT)]


def test_four_copies_of_each_program_book_each_price_once(project):
    def run_copies(command):
        copies = [project.start(f"python {command}") for _ in range(4)]
        assert [copy.wait() for copy in copies] == [0] * 4

    project.save("database", example("database/own-worker", "# database.py"))
    project.save("sender", example("database/own-worker", "# sender.py"))
    failing_price = "1 / 0 if order_id in BAD and claim.attempt == 1 else 100 * order_id"
    project.save("worker", replaced(example("database/own-worker", "# worker.py"), "100 * order_id", failing_price))
    project.save("dispatcher", example("database/own-worker", "# dispatcher.py"))
    project.save("report", example("database/own-worker", "# report.py"))
    project.sql("CREATE TABLE orders (id integer PRIMARY KEY, cents integer NOT NULL)")
    run_copies("sender.py " + " ".join(map(str, NUMBERS)))
    run_copies("worker.py")
    for task in project.tasks(state="pending"):  # These workers exit without waiting for a backoff.
        project.queue.run_now(task.task_id)
    run_copies("worker.py")
    run_copies("dispatcher.py")
    report = subprocess.check_output(["python", "report.py"], text=True)
    report = report.replace("pending pending", "pending")  # `run_now` adds an entry to the history.
    assert report.splitlines() == [
        f"{number} {100 * number} {'pending running ' * (2 if number in BAD else 1)}done pending sending sent"
        for number in NUMBERS
    ]


def test_each_event_crosses_the_broker_once_and_in_order(new_project, backend, monkeypatch):
    assert shutil.which("redis-server"), "This test needs Redis: apt-get install redis-server"
    shop = new_project()
    billing = new_project()
    port = free_port()
    monkeypatch.setenv("SHOP_URL", shop.url)
    monkeypatch.setenv("BILLING_URL", billing.url)
    monkeypatch.setenv("REDIS_URL", f"redis://127.0.0.1:{port}")
    change_order = shop.load("shop", example("database/broker", "# shop.py")).change_order
    shop.save("relay", example("database/broker", "# relay.py"))
    billing.save("consumer", example("database/broker", "# consumer.py"))
    billing.save("billing", example("database/broker", "# billing.py"))
    shop.sql("CREATE TABLE orders (id integer PRIMARY KEY, state text)")
    shop.sql("INSERT INTO orders VALUES (:id, 'new')", [{"id": tenant} for tenant in range(TENANTS)])
    counter = "serial" if backend == "postgresql" else "integer"
    billing.sql(f"CREATE TABLE order_history (id {counter} PRIMARY KEY, order_id integer, state text)")

    start_redis, create_group = example("database/broker", "redis-server").splitlines()
    shop.start(f"{start_redis} --port {port}")
    wait_for(lambda: shop.start(create_group).wait() == 0)
    shop.work('--url "$SHOP_URL" --app relay:app')
    billing.start("python consumer.py")
    billing.work('--url "$BILLING_URL" --app billing:app')
    engine = recovery.prepare_engine(sa.create_engine(shop.url))
    shop.stack.callback(engine.dispose)
    changes = []

    def request(number):
        change = (number // PER_TENANT, str(number))
        with Session(engine) as session, session.begin():
            change_order(shop.queue, session, *change)
            changes.append(change)  # The row is locked, so this is the order of its commits.

    shop.in_threads(request)
    shop.finish()
    wait_for(lambda: billing.queue.count_tasks() >= COUNT)
    billing.finish()
    history = billing.sql("SELECT order_id, state FROM order_history ORDER BY order_id, id")
    assert history == sorted(changes, key=lambda change: change[0])
