"""Each consumer has its own receipts (7.13)."""

import asyncio
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
import sqlalchemy as sa

import recovery
from recovery import AsyncReceiptRepository, InvalidEnvelope, PayloadCollision, ReceiptRepository, Settings
from recovery.storage.migrate import downgrade
from tests.plugins.databases import only_postgresql

DAY_SECONDS = 86_400


@pytest.fixture
def accept(plain_engine, clock):
    """Return whether a service applies an event."""

    def accept(principal, event_id="event-1", payload="placed", **options):
        with plain_engine.begin() as connection:
            receipts = ReceiptRepository(connection, Settings(principal=principal, clock=clock))
            return not receipts.accept(event_id, payload, **options).duplicate

    return accept


def test_7_13_each_consumer_applies_an_event_once(accept, receiver):
    applied = [name for name in ["billing", "shipping"] * 2 if accept("shop", consumer=name)]
    assert applied == ["billing", "shipping"]
    assert [receiver.seen("event-1", consumer=name) for name in ("billing", "shipping", "mail")] == [True, True, False]
    assert receiver.effect_count() == 1


def test_7_13_each_consumer_has_its_own_payload_for_an_id(accept):
    assert accept(None, payload="refund 5", consumer="billing")
    assert accept(None, payload="ship 7", consumer="shipping")
    assert not accept(None, payload="ship 7", consumer="shipping")
    with pytest.raises(PayloadCollision, match="different content"):
        accept(None, payload="refund 5", consumer="shipping")


@pytest.mark.parametrize(("principal", "name"), [("billing", "billing"), (None, "default")])
def test_7_13_another_principal_must_say_whether_it_is_a_new_consumer(accept, plain_engine, principal, name):
    assert [accept(principal), accept(principal)] == [True, False]
    with pytest.raises(PayloadCollision, match=f"the consumer '{name}', .*consumer='shipping'"):
        accept("shipping")
    with plain_engine.begin() as connection, pytest.raises(PayloadCollision, match=f"the consumer '{name}'"):
        ReceiptRepository(connection, Settings(principal="shipping")).seen("event-1")
    assert not accept("shipping", consumer=name)
    assert accept("shipping", consumer="shipping")
    assert not accept("shipping")


def test_7_13_the_receipt_of_a_reply_counts_for_every_consumer(accept):
    assert accept("billing", "reply:1")
    assert not accept("shipping", "reply:1")
    assert not accept("shipping", "reply:1", consumer="shipping")


def test_7_13_a_second_consumer_whose_effect_fails_gets_no_receipt(accept, receiver):
    accept("billing")
    with pytest.raises(ZeroDivisionError):
        receiver.accept("event-1", "placed", lambda *_: 1 / 0, consumer="shipping")
    assert not receiver.seen("event-1", consumer="shipping")
    assert not receiver.accept("event-1", "placed", consumer="shipping").duplicate


@pytest.mark.parametrize("name", ["", 7, "a\nb", "x" * 129])
def test_7_13_the_name_of_a_consumer_is_a_text_key(accept, receiver, name):
    accept(None, "reply:1")
    for event_id in ("reply:1", "event-1"):
        with pytest.raises(InvalidEnvelope, match="consumer must"):
            receiver.accept(event_id, "placed", consumer=name)
        with pytest.raises(InvalidEnvelope, match="consumer must"):
            receiver.seen(event_id, consumer=name)


def test_7_13_async_consumers(database_url):
    async def run():
        engine = recovery.open_async_engine(database_url)
        async with engine.begin() as connection:
            receipts = AsyncReceiptRepository(connection)
            duplicates = [(await receipts.accept("event-1", "", consumer=name)).duplicate for name in "aba"]
            seen = [await receipts.seen("event-1", consumer=name) for name in "bc"]
        await engine.dispose()
        return duplicates, seen

    assert asyncio.run(run()) == ([False, False, True], [True, False])


def test_8_8_a_late_consumers_receipt_gets_the_whole_retention_period(accept, open_queue, clock):
    queue = open_queue()
    accept("billing")
    clock.advance(50 * DAY_SECONDS)
    accept("shipping", consumer="shipping")
    clock.advance(50 * DAY_SECONDS)
    queue.purge()
    assert not accept("shipping")
    clock.advance(11 * DAY_SECONDS)
    queue.purge()
    assert accept("shipping")


@pytest.mark.slow
def test_9_25_a_move_keeps_the_consumers_and_a_downgrade_the_receipts(accept, database_url, tmp_path):
    accept("billing")
    target = f"sqlite:///{tmp_path}/target.db"
    recovery.move(database_url, target)
    with recovery.Receiver.open(target) as moved:
        assert [moved.seen("event-1", consumer=name) for name in ("billing", "shipping")] == [True, False]
    downgrade(target, "0032")
    recovery.migrate(target)
    with recovery.Receiver.open(target, principal="shipping") as upgraded:
        assert upgraded.accept("event-1", "placed").duplicate


@only_postgresql
def test_9_31_a_snapshot_that_hides_a_consumers_receipt_is_busy(accept, plain_engine):
    accept("billing")
    with plain_engine.connect().execution_options(isolation_level="REPEATABLE READ") as connection:
        connection.execute(sa.select(1))
        assert accept("shipping", consumer="shipping")
        with pytest.raises(recovery.Busy):
            ReceiptRepository(connection).accept("event-1", "placed", consumer="shipping")


@pytest.mark.slow
@pytest.mark.parametrize("count", [10, pytest.param(100, marks=pytest.mark.release(part="soaks"))])
def test_7_13_the_threads_of_three_consumers_race(database_url, count):
    def consume(name):
        numbers = range(count)
        return [(name, n) for n in numbers if not receiver.accept(f"event-{n}", "", consumer=name).duplicate]

    with recovery.Receiver.open(database_url) as receiver, ThreadPoolExecutor(9) as pool:
        applied = Counter(pair for pairs in pool.map(consume, "abc" * 3) for pair in pairs)
    assert (len(applied), applied.total()) == (3 * count, 3 * count)
