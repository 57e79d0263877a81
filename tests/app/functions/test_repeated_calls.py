"""A task function remembers how its calls bind, and each message still has its own arguments (clause 4.19)."""

from itertools import permutations

import pytest

from recovery import App, InvalidEnvelope


def ship(order: int, /, carrier: str = "post", *, note: str | None = None, items: list[int] | None = None): ...


@pytest.fixture
def function():
    return App(principal="shop").task(ship)


def arguments_in(message):
    return {name: value for name, value in message.payload.items() if name in ("order", "carrier", "note", "items")}


def test_4_19_calls_of_every_shape_get_their_own_arguments(function):
    for order in (1, 2):
        keywords = {"carrier": f"carrier {order}", "note": f"note {order}", "items": [order]}
        for pairs in permutations(keywords.items()):
            assert arguments_in(function.message(order, **dict(pairs))) == {"order": order, **keywords}
        assert arguments_in(function.message(order, "air")) == {"order": order, "carrier": "air"}
        assert arguments_in(function.message(order, note="air")) == {"order": order, "note": "air"}


@pytest.mark.parametrize(
    ("args", "kwargs", "error"),
    [
        ((), {"order": 1}, "order"),
        ((1, "air"), {"carrier": "sea"}, "multiple values"),
        ((1, "air", "note"), {}, "too many"),
        (("1", "air"), {}, "argument order"),
        ((1,), {"note": 7}, "argument note"),
        ((1, "\ud800"), {}, "surrogates"),
    ],
)
def test_4_19_a_wrong_call_is_refused_each_time_after_right_ones(function, args, kwargs, error):
    for _ in range(2):
        function.message(1, "air")
        function.message(1, note="fragile")
        with pytest.raises(InvalidEnvelope, match=error):
            function.message(*args, **kwargs)


def test_4_19_a_message_keeps_a_copy_of_its_arguments(function):
    items = [1]
    message = function.message(1, items=items)
    items.append(2)
    assert message.payload["items"] == [1]


def test_4_19_an_assigned_queue_counts_for_later_messages(function):
    assert function.message(1).to == "default"
    function.queue = "parcels"
    assert (function.message(1).to, function.using(priority=1).message(1).to) == ("parcels", "parcels")


def test_4_19_a_declared_key_sees_each_calls_arguments_and_the_defaults():
    function = App(principal="shop").task(ship, key="{carrier}:{order}")
    assert [function.message(*args).key for args in [(1,), (2,), (3, "air")]] == ["post:1", "post:2", "air:3"]
