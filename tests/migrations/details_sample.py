"""The task functions of the samples that have an upload, and a workflow whose step has changed a dict."""

import base64
from datetime import datetime
from typing import Annotated
from zoneinfo import ZoneInfo

from pydantic import BaseModel

import recovery
from recovery.integrations.encryption import Encrypted
from tests.migrations.typed_sample import Address

Private = Annotated[Address, Encrypted([base64.b64encode(b"a sample key, and not a secret!!").decode()])]
app = recovery.App(principal="agent-a")


class Patch(BaseModel):
    street: str | None = None
    note: str | None = None


ARGUMENTS = {
    "data": bytes(range(256)) * 300,
    "patch": Patch(note=None),
    "at": datetime(2026, 10, 24, 9, tzinfo=ZoneInfo("Europe/Berlin")),
    "columns": {"zebra": 1, "apple": 2},
    "address": Address(street="Main Street 1"),
}


@app.task(queue="details")
def describe(data: bytes, patch: Patch, at: datetime, columns: dict[str, int], address: Private) -> bool:
    details = [patch.model_fields_set, str(at.tzinfo), list(columns)]
    is_equal = [data, patch, at, columns, address] == list(ARGUMENTS.values())
    return is_equal and details == [{"note"}, "Europe/Berlin", ["zebra", "apple"]]


def discount(cart):
    raise AssertionError("The sample has stored this step.")


@app.task(queue="details", steps=True)
def buy(task) -> list:
    cart = {"cents": 700}
    task.once(discount, cart)
    return [task.ask("clerk", "May it ship?"), cart]
