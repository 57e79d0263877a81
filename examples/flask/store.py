import os

from flask import Flask
from flask_sqlalchemy import SQLAlchemy

import recovery

db = SQLAlchemy()
jobs = recovery.App(session=db.session, principal="store")


class Order(db.Model):
    id = db.Column(db.Integer, primary_key=True)
    points = db.Column(db.Integer, default=0)


@jobs.task(session=True, reply_to=None)
def reward(session, order_id: int) -> None:
    session.get_one(Order, order_id).points += 10  # The worker commits this with the end of the task.


def create_app() -> Flask:
    app = Flask(__name__)
    # Flask-SQLAlchemy would put a relative path into its instance folder.
    url = os.environ.get("DATABASE_URL", f"sqlite:///{os.getcwd()}/store.db")
    app.config["SQLALCHEMY_DATABASE_URI"] = url
    app.config.from_prefixed_env()
    db.init_app(app)
    app.cli.command("create-tables")(db.create_all)

    @app.post("/orders")
    def place_order():
        db.session.add(order := Order())
        db.session.flush()  # Gives the order its id.
        reward.on(db.session).send(order.id)
        db.session.commit()
        return {"order": order.id}

    return app
