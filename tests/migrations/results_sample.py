"""The task functions of the samples whose workflow sleeps after a typed result, a caught error and a send."""

from decimal import Decimal

from pydantic import BaseModel

import recovery

app = recovery.App(principal="agent-a")


class Quote(BaseModel):
    price: Decimal


class Declined(Exception):
    pass


def quote() -> Quote:
    raise AssertionError("The sample has stored this step.")


def reserve() -> None:
    raise AssertionError("The sample has stored this step's error.")


@app.task(queue="results")
def mail(text: str) -> None:
    pass


@app.task(queue="results", steps=True, permanent=(Declined,))
def offer(task) -> list:
    offered = task.once(quote)
    try:
        task.once(reserve)
    except Declined as error:
        reason = str(error)
    mail.send("Your offer")
    task.sleep(30 * 86_400)
    return [str(offered.price * 2), reason]
