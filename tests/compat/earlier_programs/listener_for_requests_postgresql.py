"""An engine's `do_connect` listener works only in a request, and the App sends outside one."""

import contextvars
import os

import sqlalchemy as sa
from sqlalchemy.orm import sessionmaker

import recovery

recovery.migrate()
user = contextvars.ContextVar("user")
engine = sa.create_engine(os.environ["RECOVERY_URL"])
sa.event.listen(engine, "do_connect", lambda *event: event[3].update(application_name=user.get()))
app = recovery.App(session=sessionmaker(engine), principal="shop")
assert app.get_queue().task(app.get_queue().send("mail", {}).task_id).state == "pending"
