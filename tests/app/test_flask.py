"""A Flask-SQLAlchemy application, set up as its new user would: a factory, Flask-Migrate and 100 task functions."""

import os
import sys

import pytest
import sqlalchemy as sa

from recovery import Queue
from recovery.storage.schema import VERSION
from tests.package.environments import ROOT, run

pytestmark = pytest.mark.slow
FUNCTIONS = 100
SHOP = """
import os

import recovery
from flask import Flask, current_app, request
from flask_migrate import Migrate
from flask_sqlalchemy import SQLAlchemy

db = SQLAlchemy()
tasks = recovery.App()


class Order(db.Model):
    id = db.Column(db.Integer, primary_key=True)
    note = db.Column(db.Text)


def create_app():
    app = Flask(__name__)
    app.config["SQLALCHEMY_DATABASE_URI"] = url = os.environ["DATABASE_URL"]
    db.init_app(app)
    Migrate(app, db)
    queue = recovery.Queue.open(url, principal="shop", schema="jobs", lazy=True)

    @app.post("/orders/<int:number>")
    def order(number):
        db.session.add(Order(id=number))
        queue.on(db.session).send(globals()[f"note_{number}"].message(order_id=number))
        if request.args.get("declined"):
            return "declined", 402
        db.session.commit()
        return "ordered"

    return app
"""
FUNCTION = """

@tasks.task(queue="{queue}")
def note_{number}(order_id: int) -> None:
    db.session.get_one(Order, order_id).note = f"{number} by {{current_app.name}}"
    db.session.commit()
"""
WORKER = """
from shop import create_app, tasks

tasks.around(create_app().app_context)
"""
CUSTOMERS = f"""
import sqlalchemy as sa
from shop import create_app, db

app = create_app()
with app.app_context():
    def described():
        with db.engine.connect() as connection:
            driver = connection.connection.driver_connection
            events = db.engine.dispatch
            return len(events.begin), len(events.commit), db.engine.hide_parameters, driver.isolation_level

    before = described()
assert app.test_client().post("/orders/0?declined=1").status_code == 402
for number in range({FUNCTIONS}):
    assert app.test_client().post(f"/orders/{{number}}").status_code == 200
with app.app_context():
    assert described() == before
"""


def test_flask_db_upgrade_is_the_only_migration_command(empty_url, tmp_path):
    """The engine is Flask-SQLAlchemy's own, on sqlite3 or psycopg2. An order that is not committed has no task."""
    url = empty_url.replace("postgresql://", "postgresql+psycopg2://")
    functions = (FUNCTION.format(number=number, queue=("mail", "stock")[number % 2]) for number in range(FUNCTIONS))
    (tmp_path / "shop.py").write_text(SHOP + "".join(functions))
    (tmp_path / "worker.py").write_text(WORKER)

    def python(*arguments):
        variables = {"DATABASE_URL": url, "FLASK_APP": "shop", "PYTHONPATH": f"{ROOT}{os.pathsep}{tmp_path}"}
        return run(sys.executable, *arguments, cwd=tmp_path, **variables)

    python("-m", "flask", "db", "init")
    env, configured = tmp_path / "migrations/env.py", "            **conf_args\n        )\n"
    line = '        recovery.alembic_autogenerate(schema="jobs")\n'
    env.write_text("import recovery\n" + env.read_text().replace(configured, configured + line))
    for command in ("migrate", "upgrade", "check", "migrate"):
        python("-m", "flask", "db", command)
    (revision,) = (tmp_path / "migrations/versions").glob("*.py")
    assert f'recovery.alembic_upgrade("{VERSION}", schema="jobs")' in revision.read_text()

    python("-c", CUSTOMERS)
    python("-m", "recovery", "work", "--url", url, "--app", "worker:tasks", "--schema", "jobs", "--drain")
    with Queue.open(url, schema="jobs") as queue, queue.engine.connect() as connection:
        assert (queue.counts().received, queue.counts().ended["done"]) == (FUNCTIONS, FUNCTIONS)
        notes = connection.scalars(sa.text('SELECT note FROM "order" ORDER BY id')).all()
    assert notes == [f"{number} by shop" for number in range(FUNCTIONS)]
