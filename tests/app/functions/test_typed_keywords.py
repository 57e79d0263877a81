"""A task function can type its keyword arguments with `Unpack` and a TypedDict (clause 4.20)."""

from __future__ import annotations

from datetime import date
from typing import Annotated, Generic, NotRequired, Required, TypedDict, TypeVar, Unpack

import pydantic
import pytest
import typing_extensions

from recovery import App, InvalidEnvelope
from recovery.testing import run_claimable, temporary_queue

T = TypeVar("T")
DAY = date(2030, 1, 5)


class Booking(TypedDict):
    day: date
    seats: NotRequired[pydantic.PositiveInt]


class Extended(typing_extensions.TypedDict, Generic[T], total=False):
    day: typing_extensions.ReadOnly[Required[T]]
    seats: Annotated[NotRequired[int], pydantic.Field(gt=0)]


def standard(name: str, **booking: Unpack[Booking]):
    return repr(booking)


def extended(*names: str, **day: typing_extensions.Unpack[Extended[date]]):
    return repr(day)


@pytest.mark.parametrize("function", [standard, extended])
def test_4_20_each_key_is_a_parameter_with_its_own_type(function):
    app = App(principal="shop")
    book = app.task(function)
    with temporary_queue() as queue:
        for keywords in ({"day": DAY}, {"day": DAY, "seats": 3}):
            task_id = queue.send(book.message("ada", **keywords)).task_id
            run_claimable(queue, app)
            assert queue.task(task_id).result == repr(keywords)
    for name, keywords in {"day": {}, "seats": {"day": DAY, "seats": 0}, "row": {"day": DAY, "row": 1}}.items():
        with pytest.raises(InvalidEnvelope, match=name):
            book.message("ada", **keywords)
