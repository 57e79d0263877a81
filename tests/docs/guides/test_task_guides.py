"""The examples of docs/tasks/ give the true answer at real size. `conftest.py` says how they are run."""

import json
import re
import subprocess
from collections import Counter
from pathlib import Path
from textwrap import indent

import pytest

from recovery import Message
from tests.docs.guides.examples import APP, BAD, COUNT, FEW, NUMBERS, PER_TENANT, SESSION, TENANTS, example, replaced
from tests.docs.guides.probes import notes
from tests.plugins.commands import wait_for

pytestmark = pytest.mark.release(part="guides")


def handler(queue, *lines):
    """Return a handler whose body is these fragments."""
    return f"@app.handler({queue!r})\ndef handle(payload, claim):\n" + indent("\n".join(lines), "    ")


def test_each_result_reaches_its_client_and_each_reply_is_booked_once(project):
    jobs = project.load("jobs", example("tasks/define", "# jobs.py"))
    status = project.load("status", example("tasks/send", "# status.py"))
    project.work("--app jobs:app")
    acks = project.in_threads(lambda number: jobs.export.using(key=str(number % TENANTS)).send(number, "pdf"))
    project.finish()
    answers = [status.task_status(project.queue, ack.task_id) for ack in acks]
    assert [(body["result"], code) for body, code in answers] == [(f"{number}.pdf", 200) for number in NUMBERS]

    receiver, _ = example("reference/service", "def book").split("with Queue.open")  # The rest sends its own task.
    project.save("books", "print = lambda reply: note('replies', reply)", receiver)
    assert project.start("recovery deliver --to sqlite:///receiver.db --apply books:book --drain").wait() == 0
    assert sorted(json.loads(reply)["result"] for reply in notes("replies")) == sorted(project.results(acks))


def test_a_handler_of_a_queue_gets_each_payload(project):
    project.save("jobs", example("tasks/handlers", "def send_mail"))
    project.work("--app jobs:app")
    acks = project.queue.send_all(Message("mail", {"address": number}) for number in NUMBERS)
    project.finish()
    failures = notes("failures")
    attempts = [2 if ack.task_id in failures else 1 for ack in acks]
    assert project.results(acks) == [f"sent to {number} at attempt {attempts[number]}" for number in NUMBERS]


def test_each_file_has_its_own_content(project):
    """Each book has two formats, and two readers ask for each."""
    download = "from pathlib import Path\ndownload = lambda url: url.encode() * 10_000"
    body = ("url = payload['name']", "book = Path(url)", example("tasks/side-effects", "partial.replace"))
    project.save("jobs", APP, download, handler("books", *body))
    names = [f"{number // 4}.{'pdf' if number % 2 else 'epub'}" for number in NUMBERS]
    project.queue.send_all(Message("books", {"name": name}) for name in names)
    project.work("--app jobs:app")
    project.wait()
    assert {name for name in names if Path(name).read_text() != name * 10_000} == set()
    project.finish()


def test_no_report_says_processing_for_ever(project):
    """Some reports cannot be built. Others are cancelled, and half of those are started again."""
    reports = project.load("reports", example("tasks/hooks", "# reports.py"))
    check = f"CHECK (status != 'ready' OR id NOT IN {BAD})"
    project.sql(f"CREATE TABLE reports (id integer PRIMARY KEY, run integer, status text {check})")
    project.sql("INSERT INTO reports VALUES (:id, 1, 'processing')", [{"id": number} for number in NUMBERS])
    assert project.start("recovery work --app reports:app --drain").wait() == 0  # This deploys the hook.
    acks = project.queue.send_all(reports.build.message(number, 1) for number in NUMBERS)
    for number in NUMBERS[::50]:
        project.queue.cancel(acks[number].task_id)
    for number in NUMBERS[::100]:
        project.sql(f"UPDATE reports SET run = 2 WHERE id = {number}")
        reports.build.send(number, 2)
    project.work("--app reports:app --pause-after 0")
    project.wait()
    wait_for(lambda: project.queue.count_tasks(queue="default.abandoned") == len(BAD) + len(NUMBERS[::50]))
    project.finish(failed=len(BAD))
    rows = project.sql("SELECT id, status FROM reports WHERE status != 'ready'")
    assert dict(rows) == dict.fromkeys([*BAD, *NUMBERS[50::100]], "failed")


def test_each_task_has_the_id_of_its_own_request(project):
    function = "@app.task()\ndef read_id():\n    return request_id.get()"
    jobs = project.load("jobs", SESSION, "import contextvars", example("tasks/hooks", "carry="), function)

    def request(number):
        jobs.request_id.set(f"request-{number}")
        return jobs.read_id.send()

    project.work("--app jobs:app")
    acks = project.in_threads(request)
    project.finish()
    assert project.results(acks) == [f"request-{number}" for number in NUMBERS]


def test_each_customer_is_charged_and_refunded_in_order(project):
    project.save("jobs", APP, handler("billing", "note(claim.key, [claim.task_id, payload['do']])"))
    sends = replaced(example("reference/task-functions", '"do": "charge"'), '"customer-7"', "key")
    project.work("--app jobs:app")
    for number in range(COUNT // 2):
        exec(sends, {"queue": project.queue, "key": str(number % TENANTS)})
    project.finish()
    for tenant in range(TENANTS):
        assert list(dict(notes(tenant)).values()) == ["charge", "refund"] * (PER_TENANT // 2)


def test_the_last_version_wins(project):
    queue = "index"
    send = example("reference/task-functions", 'key="notes.md"')
    send = replaced(re.sub(r'key=".*?"', "key=key", send), "7", "number")
    project.save("jobs", APP, handler(queue, "note(claim.key, *payload.values())"))
    project.work("--app jobs:app")
    for number in NUMBERS:
        exec(send, {"queue": project.queue, "key": str(number % TENANTS), "number": number})
    project.finish()
    assert [notes(tenant)[-1] for tenant in range(TENANTS)] == list(NUMBERS[-TENANTS:])


def test_each_customer_gets_one_reminder_each_morning(project):
    customers = f"map(str, range({COUNT // 2}))"
    project.save("reminders", replaced(example("tasks/schedules", "# reminders.py"), '("ada", "bob")', customers))
    project.work("--app reminders:app")
    wait_for(project.queue.schedules)
    for _ in range(2):
        project.queue.run_schedule("cron:reminders:find_overdue")
        project.finish()
    mornings = project.queue.count_tasks(function="find_overdue")  # There are three if the test runs at 07:30.
    reminders = Counter(task.payload["customer"] for task in project.tasks(function="remind"))
    assert list(reminders.values()) == [mornings] * (COUNT // 2)


def test_four_followers_store_each_version_of_an_event_once_and_in_order(project):
    feed = project.load("feed", SESSION, example("database/feed", "# feed.py"))
    engine = feed.Session.kw["bind"]
    project.stack.callback(engine.dispose)
    feed.cursors.create(engine)
    project.sql("INSERT INTO cursors VALUES ('shop', '0')")
    events = [{"id": number % TENANTS, "version": number} for number in NUMBERS]

    def fetch(position):
        start = int(position)
        return events[max(start - 2, 0) : start + 30], str(min(start + 30, COUNT))  # The pages overlap.

    def follow(_):
        while feed.follow(engine, project.queue, "shop", fetch):
            pass

    project.save("jobs", APP, handler("events", "note(payload['id'], [claim.task_id, payload['version']])"))
    project.work("--app jobs:app")
    project.in_threads(follow, range(4))
    project.finish()
    for tenant in range(TENANTS):
        assert list(dict(notes(tenant)).values()) == list(NUMBERS[tenant::TENANTS])


def send_mails(project, *body):
    """Run the recipe with this body for `send_mail`. Each tenant sends all its mails before the next begins."""
    send_mail = "import httpx, itertools\ncalls = itertools.count()\ndef send_mail(org_id, mail_id):"
    recipe = re.sub(r"print\(.*", "send_mail(org_id, mail_id)", example("tasks/tenants", "def deliver"))
    jobs = project.load("jobs", send_mail + indent("\n" + "\n".join(body), "    "), recipe)
    project.queue.limit("mail", per_tenant=4)
    for number in NUMBERS:
        jobs.deliver.send(number // PER_TENANT, number)
    project.work("--app jobs:app")


def test_tenants_take_turns_and_one_without_quota_holds_up_no_other(project):
    response = "response = httpx.Response(429 if org_id == 0 else 200)"
    send_mails(project, response, example("tasks/tenants", "recovery.Later"), "note('turns', org_id)")
    project.wait(left=PER_TENANT)
    assert [task.payload["mail_id"] for task in project.tasks(state="open")] == list(range(PER_TENANT))
    assert sum(task.fence for task in project.tasks(state="open")) <= 4  # Only those under way were refused.
    assert project.queue.count_tasks(state="done") == COUNT - PER_TENANT
    assert len(set(notes("turns")[: 2 * TENANTS])) == TENANTS - 1


def test_a_429_for_everyone_uses_no_attempt(project):
    response = "response = httpx.Response(429 if next(calls) == 500 else 200)"
    send_mails(project, response, example("tasks/limits", "recovery.Postponed"))
    project.finish()
    assert project.queue.count_tasks(state="done") == COUNT


def test_a_declared_debounce_indexes_each_file_after_its_last_change(project):
    build_index = "def build_index(file_id):\n    note('indexed', file_id)"
    jobs = project.load("jobs", APP, build_index, example("tasks/keys", "def reindex"))
    project.in_threads(lambda number: jobs.reindex.send(number % 200))
    project.work("--app jobs:app")
    project.finish()
    last_tasks = {task.key: task for task in project.tasks()}
    assert [task.state for task in last_tasks.values()] == ["done"] * 200
    assert 200 <= len(notes("indexed")) < COUNT // 2


def test_batches_share_rows_and_only_bad_orders_fail(project):
    orders = project.load("orders", example("tasks/batches", "# orders.py"))
    project.sql(f"CREATE TABLE orders (id integer, state text CHECK (state = 'new' OR id NOT IN {BAD}))")
    project.sql("INSERT INTO orders VALUES (:id, 'new')", [{"id": number} for number in NUMBERS])
    lists = [[number, COUNT - 1 - number % TENANTS] for number in NUMBERS]
    acks = project.queue.send_all(map(orders.confirm.message, lists))
    project.work("--app orders:app --pause-after 0")
    project.finish(failed=len(BAD))
    expected = [None if ids[0] in BAD else [f"Order {number} is processed." for number in ids] for ids in lists]
    assert project.results(acks) == expected
    assert project.sql("SELECT id FROM orders WHERE state = 'new' ORDER BY id") == [(number,) for number in BAD]


def test_each_good_text_gets_its_own_vector(project):
    provider = """
        import httpx, json

        def respond(request):
            texts = json.loads(request.content)["input"]
            data = [{"index": index, "embedding": f"vector of {text}"} for index, text in enumerate(texts)]
            return httpx.Response(400 if any(str(bad) in texts for bad in BAD) else 200, json={"data": data[::-1]})

        client = httpx.AsyncClient(base_url="http://provider.test", transport=httpx.MockTransport(respond))

        class vectors:
            async def upsert(rows):
                note("vectors", rows)
    """
    jobs = project.load("jobs", APP, provider, example("tasks/batches", "def embed"))
    project.queue.send_all(jobs.embed.message([str(number)], model="small") for number in NUMBERS)
    project.work("--app jobs:app --pause-after 0")
    project.finish(failed=len(BAD))
    texts = ["A first text", *(str(number) for number in NUMBERS if number not in BAD)]
    stored = {pair for rows in notes("vectors") for pair in rows.items()}
    assert stored == {(text, f"vector of {text}") for text in texts}


def test_records_that_cannot_be_parsed_hold_up_nobody(project, capfd):
    jobs = project.load("jobs", APP, example("tasks/batches", "def parse_prices"))
    acks = project.queue.send_all(jobs.parse_prices.message([str(line)]) for line in [*["n/a"] * 30, *NUMBERS])
    project.work("--app jobs:app")
    project.finish(failed=30)
    assert project.results(acks[30:]) == [[number] for number in NUMBERS]
    assert "This worker pauses" not in capfd.readouterr().err


def test_a_worker_that_prefetches_runs_every_task(project):
    counters = project.load("counters", example("tasks/speed", "# counters.py"))
    project.work("--app counters:app")
    project.in_threads(counters.count_view.send)
    project.finish()
    assert sorted(task.payload["page"] for task in project.tasks(state="done")) == list(NUMBERS)


def long_job(project, *parts, rows):
    """Start a worker for the module of long-jobs.md, with further code and so many orders."""
    orders = project.load("orders", example("tasks/long-jobs", "# orders.py"), *parts)
    orders.orders.create(orders.engine)
    ids = f"WITH RECURSIVE ids(id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM ids WHERE id < {rows})"
    project.sql(f"INSERT INTO orders (id, total) {ids} SELECT id, id FROM ids WHERE id <= {rows}")
    project.work("--app orders:app")
    return orders


def test_a_backfill_converts_each_row_while_other_tasks_change_them(project):
    function = """
        @app.task(session=True)
        def waive(session, order_id):
            session.execute(orders.update().filter_by(id=order_id).values(total=0, cents=0))
    """
    orders = long_job(project, function, rows=200 * COUNT)
    orders.to_cents.send()
    project.in_threads(lambda number: orders.waive.send(200 * number + 1))
    project.finish()
    assert project.sql("SELECT count(*) FROM orders WHERE cents = total * 100") == [(200 * COUNT,)]


def test_each_row_gets_one_task(project):
    remind = "def send_reminder(order_id): ..."
    long_job(project, remind, example("tasks/long-jobs", "def remind_all"), rows=1_500).remind_all.send()
    project.finish()
    assert sorted(task.payload["order_id"] for task in project.tasks(function="remind")) == list(range(1, 1_501))


def test_an_import_stores_each_order_although_pages_overlap(project):
    """Each tenant has five pages. Half of them get a first order again at the end, and half the last cursor."""
    provider = """
        from types import SimpleNamespace

        class provider:
            def list_orders(cursor):
                end = int(cursor) + 10
                ids = [*range(int(cursor), end), *([] if end % 100 else [end - 50])]
                orders = [SimpleNamespace(id=number, total=number) for number in ids]
                last_cursor = cursor if end % 100 else None
                return SimpleNamespace(orders=orders, next_cursor=str(end) if end % 50 else last_cursor)
    """
    orders = long_job(project, provider, example("tasks/long-jobs", "def import_orders"), rows=0)
    project.queue.send_all(orders.import_orders.message(str(start)) for start in NUMBERS[::PER_TENANT])
    project.finish()
    assert project.sql("SELECT id, total FROM orders ORDER BY id") == [(number, number) for number in NUMBERS]


@pytest.mark.parametrize(
    "server", ["uvicorn api:api --port {port}", "gunicorn 'web:serve()' -b 127.0.0.1:{port}"], ids=["FastAPI", "Flask"]
)
def test_an_embedded_worker_runs_the_task_of_each_request(project, server):
    project.save("jobs", example("web/embedded", "# jobs.py"))
    project.save("api", example("web/embedded", "# api.py"))
    project.save("web", example("web/embedded", "# web.py"))
    client = project.serve(server)
    task_ids = project.in_threads(lambda number: client.post(f"/exports/{number}").json()["task"])
    project.finish()
    results = {task.task_id: task.result for task in project.tasks()}
    assert results == {task_ids[number]: f"{number}.csv" for number in NUMBERS}


def test_a_program_gets_each_payload(project):
    acks = project.queue.send_all(Message("default", {"file": f"cart-{number}.js"}) for number in FEW)
    project.work(re.search(r"recovery work (.*)", example("tasks/handlers", "-- sed"))[1])
    project.wait()
    assert project.results(acks) == [{"file": f"basket-{number}.js"} for number in FEW]


def test_only_committed_orders_are_confirmed(project):
    definitions, send = example("tasks/celery", "def confirm").rsplit("\n\n\n", 1)
    jobs = project.load("jobs", SESSION, definitions)

    def request(number):
        with jobs.Session() as session:
            code = replaced(send, "session.commit", "session.rollback") if number in BAD else send
            exec(replaced(code, "7", str(number)), {"confirm": jobs.confirm, "session": session})

    project.work("--app jobs:app")
    project.in_threads(request)
    project.finish()
    assert sorted(task.payload["order_id"] for task in project.tasks()) == sorted(set(NUMBERS) - set(BAD))


def test_the_largest_chord_adds_up(project):
    feeds = """
        def due_feed_ids():
            return list(range(999))

        @app.task()
        def sync_feed(feed_id):
            return feed_id
    """
    ack = project.load("jobs", APP, feeds, example("tasks/celery", "def sync_all")).sync_all.send()
    project.work("--app jobs:app")
    project.finish()
    assert project.results([ack]) == [sum(range(999))]


def test_each_upload_is_scanned(project):
    setup = """
    app = recovery.App(session=Session, principal="shop")
    count_pages = len
    """
    jobs = project.load("jobs", SESSION, setup, example("tasks/arguments", "def scan"))
    project.work("--app jobs:app")
    acks = project.in_threads(lambda number: jobs.scan.send(b"\xff" * (2_000_000 if number == 0 else number)))
    project.finish()
    assert project.results(acks) == [2_000_000, *NUMBERS[1:]]


def test_each_notification_runs_in_the_queue_that_its_sender_chose(project):
    jobs = project.load("jobs", APP, "send_sms = str", example("reference/task-functions", "def notify"))
    project.work("--app jobs:app --queue sms")
    project.work("--app jobs:app --queue urgent")
    acks = project.in_threads(lambda number: jobs.notify(number, is_urgent=number % 10 == 0))
    project.finish()
    assert project.results(acks) == list(map(str, NUMBERS))
    assert [task.payload["notification_id"] % 10 for task in project.tasks(queue="urgent")] == [0] * (COUNT // 10)


def test_each_reset_link_arrives_and_is_not_stored(project, monkeypatch):
    key = subprocess.check_output(example("tasks/secrets", "openssl") + "echo $TASK_KEY", shell=True, text=True)
    monkeypatch.setenv("TASK_KEY", key.strip())
    mail = "def mail(user_id, link):\n    note('links', link)"
    jobs = project.load("jobs", APP, mail, example("tasks/secrets", "def send_reset"))
    project.work("--app jobs:app")
    project.in_threads(lambda number: jobs.reset_password(number, f"https://shop.test/{number}"))
    project.finish()
    assert set(notes("links")) == {f"https://shop.test/{number}" for number in NUMBERS}
    assert "shop.test" not in str(project.sql("SELECT payload FROM inbox"))


def test_no_error_has_the_path_of_a_hook(project):
    provider = """
    import httpx
    load_hook_url = "https://hooks.test/services/key-{}".format
    refuse = lambda url: 404 if int(url.rpartition("-")[2]) in BAD else 200
    httpx.post = lambda url, json: httpx.Response(refuse(url), request=httpx.Request("POST", url))
    """
    jobs = project.load("jobs", APP, provider, example("tasks/secrets", "recovery.mask"))
    project.work("--app jobs:app")
    project.in_threads(lambda number: jobs.notify.send(number, "Hello"))
    project.finish(failed=len(BAD))
    assert {"for url '***'" in task.reason for task in project.tasks(state="failed")} == {True}


def test_only_committed_invoices_are_made(project):
    shop = project.load("shop", example("tasks/send", "# shop.py"))

    def request(number):
        with shop.Session() as session:
            shop.make_invoice.on(session).send(number)
            if number not in BAD:
                session.commit()

    project.work("--app shop:app")
    project.in_threads(request)
    project.finish()
    results = sorted(task.result for task in project.tasks())
    assert results == sorted(f"invoice-{number}.pdf" for number in NUMBERS if number not in BAD)


CUSTOMER = """
import threading

def cancel(order_id):
    with engine.begin() as connection:
        connection.execute(sa.update(Order).filter_by(id=order_id).values(state="cancelled"))

@sa.event.listens_for(Order, "load")
def cancel_meanwhile(order, _):
    if order.id in BAD and order.state == "new":
        customer = threading.Thread(target=cancel, args=[order.id])
        customer.start()
        customer.join()
"""
"""Cancels each bad order just after a task has loaded it."""


def start_shop(project, *parts):
    """Start a worker for the module of exactly-once.md, with further code, new orders and cancelling customers."""
    shop = project.load("shop", example("tasks/exactly-once", "# shop.py"), CUSTOMER, *parts)
    shop.Base.metadata.create_all(shop.engine)
    project.sql("INSERT INTO orders VALUES (:id, 'new', 0)", [{"id": number} for number in NUMBERS])
    project.work("--app shop:app")
    return shop


def test_a_cancel_stays_and_each_other_order_gets_one_receipt(project):
    project.in_threads(start_shop(project).confirm.send)
    project.finish()
    unconfirmed = project.sql("SELECT id, state FROM orders WHERE state != 'confirmed'")
    assert dict(unconfirmed) == dict.fromkeys(BAD, "cancelled")
    receipts = sorted(task.payload["order_id"] for task in project.tasks(function="send_receipt"))
    assert receipts == [number for number in NUMBERS if number not in BAD]


def test_the_wrong_example_mails_twice_and_overwrites_a_cancel(project):
    mailer = "class mailer:\n    send_receipt = lambda order_id: note('mails', order_id)"
    wrong = replaced(example("tasks/exactly-once", "# Wrong"), "def confirm", "def confirm_wrongly")
    project.in_threads(start_shop(project, mailer, wrong).confirm_wrongly.send)
    project.finish()
    assert min(notes("mails").count(number) for number in BAD) >= 2
    assert project.sql("SELECT DISTINCT state FROM orders") == [("confirmed",)]


def test_each_charge_has_one_key_and_keeps_the_record_of_its_failure(project):
    bank = """
        class ChargeAttempt(Base):
            __tablename__ = "charge_attempts"
            id: Mapped[int] = mapped_column(primary_key=True)
            order_id: Mapped[int]
            outcome: Mapped[str]

        class bank:
            def charge(order_id, idempotency_key):
                note("charges", [order_id, idempotency_key])
                is_down = order_id % 50 == 1 and recovery.current_claim().attempt == 1
                return "unavailable" if is_down else "paid"
    """
    acks = project.in_threads(start_shop(project, bank, example("tasks/exactly-once", "def charge")).charge.send)
    project.wait()
    assert {tuple(charge) for charge in notes("charges")} == {(number, acks[number].task_id) for number in NUMBERS}
    paid = project.sql("SELECT order_id FROM charge_attempts WHERE outcome = 'paid' ORDER BY 1")
    assert paid == [(number,) for number in NUMBERS]
    unavailable = project.sql("SELECT order_id FROM charge_attempts WHERE outcome = 'unavailable' ORDER BY 1")
    planned = notes("failures")
    assert unavailable == [(number,) for number in NUMBERS[1::50] if acks[number].task_id not in planned]
    assert project.queue.count_tasks(function="confirm") == COUNT


def test_both_attempts_of_a_charge_pass_the_same_key(project):
    bank = "print = lambda _, key: note('keys', key)"
    payments = project.load("payments", bank, example("tasks/side-effects", "# payments.py"))
    project.work("--app payments:app")
    acks = project.in_threads(payments.charge.send)
    project.wait()
    assert Counter(notes("keys")) == {ack.task_id: 2 for ack in acks}


def test_an_outage_is_retried_and_bad_input_is_not(project):
    rates = project.load("rates", example("tasks/retries", "# rates.py"))
    project.work("--app rates:app")
    project.in_threads(lambda number: rates.fetch_rate.send("XYZ" if number in BAD else "EUR"))
    project.wait()
    outcomes = Counter((task.state, task.attempts) for task in project.tasks())
    assert outcomes == {("done", 2): COUNT - len(BAD), ("failed", 1): len(BAD)}


def test_the_entries_of_each_customer_are_booked_in_order(project):
    billing = project.load("billing", "print = note", example("tasks/keys", "# billing.py"))
    project.work("--app billing:app")
    for number in NUMBERS:
        billing.book.send(number % TENANTS, str(number))
    project.finish()
    for tenant in range(TENANTS):
        assert list(dict.fromkeys(notes(tenant))) == [str(number) for number in NUMBERS[tenant::TENANTS]]
