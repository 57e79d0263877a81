"""The task functions of the samples that have typed arguments: one waiting task, and one open workflow."""

import base64
from datetime import datetime
from decimal import Decimal
from typing import Annotated
from zoneinfo import ZoneInfo

from pydantic import BaseModel, SecretStr

import recovery
from recovery.integrations.encryption import Encrypted

Secret = Annotated[SecretStr, Encrypted([base64.b64encode(b"a sample key, and not a secret!!").decode()])]
app = recovery.App(principal="agent-a")


class Address(BaseModel):
    street: str
    country: str = "DE"
    note: str | None = None


ARGUMENTS = {
    "address": Address(street="Main Street 1"),
    "at": datetime(2026, 10, 24, 9, tzinfo=ZoneInfo("Europe/Berlin")),
    "prices": {"tea": Decimal("2.50"), "cake": Decimal("4")},
    "code": SecretStr("open sesame"),
}


@app.task(queue="typed")
def ship(address: Address, at: datetime, prices: dict[str, Decimal], code: Secret) -> bool:
    return {"address": address, "at": at, "prices": prices, "code": code} == ARGUMENTS


@app.task(queue="typed", steps=True)
def order(task) -> list:
    return [task.call(ship.message(**ARGUMENTS)), task.ask("clerk", "Has it arrived?")]
