"""Each rule by which a batch's worker tells an outage from bad items (clause 4.46).

A docstring says what goes wrong without its rule. `test_providers.py` runs the rules together, in a real worker.
"""

from types import SimpleNamespace

import pytest

from recovery.worker.batches.outages import REMEMBERED_TASKS_MAX, Outages, Sparing, Suspects, Throttling
from recovery.worker.execution.attempt import Ending, Kind
from recovery.worker.network_errors import SERVER_BUSY

DONE = Ending(Kind.DONE, None)
DOWN = Ending(Kind.FAILED, None, may_be_outage=True, error_kind="OSError")
BUSY = Ending(Kind.FAILED, None, may_be_outage=True, error_kind=SERVER_BUSY)
BAD = Ending(Kind.FAILED, None, may_be_outage=True, error_kind="ValueError")


class Call:
    """The call of one task, or a merged one."""

    def __init__(self, *task_ids, is_retry=False, began_at=0):
        self.claim = SimpleNamespace(task_id=task_ids[0])
        self.is_merged = len(task_ids) > 1
        self.members = list(map(Call, task_ids)) if self.is_merged else [self]
        self.is_retry = is_retry
        self.began_at = began_at


def tasks(count):
    return list(map(Call, range(count)))


def probe_after(outages, failures, now=0, *, is_retry=False):
    for _ in range(failures):
        assert outages.notice_end(Call("a", "b", is_retry=is_retry), DOWN, now) == 0
    return outages.probing.choose(tasks(10), outages.suspects)


@pytest.fixture
def calm():
    return Outages(100)


@pytest.fixture
def wary(calm):
    """A probe has failed at time 0, and the tasks 0 to 8 were set aside."""
    assert calm.notice_end(probe_after(calm, 8), DOWN, 0) == 1
    calm.suspects.set_aside(tasks(9), 0, 0)
    return calm


class TestProbing:
    def test_it_takes_more_failures_in_a_row_than_one_bad_item_causes(self, calm):
        assert not probe_after(calm, 7)
        calm.notice_end(Call("good"), DONE, 0)
        assert not probe_after(calm, 7)
        assert probe_after(calm, 1)

    def test_failed_retries_do_not_count(self, calm):
        """The merged retries of scattered bad records would pause the queue."""
        assert not probe_after(calm, 50, is_retry=True)

    def test_the_probe_is_the_last_task_that_is_no_suspect_or_else_a_random_one(self, calm):
        """Good tasks behind or between runs of bad ones would wait for minutes."""
        calm.suspects.set_aside([Call(9)], 0, 0)
        assert probe_after(calm, 8).claim.task_id == 8
        calm.suspects.set_aside(tasks(10), 0, 0)
        assert len({probe_after(calm, 1).claim.task_id for _ in range(10)}) > 1

    def test_a_running_probe_blocks_other_calls_for_five_seconds(self, calm):
        probe = probe_after(calm, 8)
        assert [calm.probing.blocks_calls(now) for now in (4, 5)] == [True, False]
        calm.notice_end(probe, DONE, 1)
        assert not calm.probing.blocks_calls(1)

    def test_the_wait_doubles_up_to_30_seconds_until_a_success(self, wary):
        assert [wary.notice_end(Call("a"), DOWN, 0) for _ in range(6)] == [2, 4, 8, 16, 30, 30]
        wary.notice_end(Call("good"), DONE, 0)
        assert wary.notice_end(Call("a"), DOWN, 0) == 1

    def test_for_five_minutes_one_failure_is_enough(self, wary):
        """Getting past 1,000 bad records would take four times the requests."""
        wary.notice_end(Call("good"), DONE, 0)
        assert probe_after(wary, 1, now=299)
        assert not probe_after(wary, 1, now=300)

    def test_a_successful_probe_ends_that(self, wary):
        wary.notice_end(probe_after(wary, 1), DONE, 0)
        assert not probe_after(wary, 1)


class TestSuspects:
    def test_new_ones_shorten_the_wait_and_old_ones_do_not(self):
        """Small batches would crawl through bad records, or an outage would get more requests."""
        suspects = Suspects(100)
        assert [suspects.set_aside(tasks(count), 0, 0) for count in (2, 20, 20)] == [1, 5, 30]

    def test_their_delay_grows_up_to_an_hour_until_they_are_recalled(self):
        """Thousands of bad records would starve a lower priority."""
        suspects = Suspects(100)
        suspects.set_aside(tasks(2), 0, 0)
        assert [suspects.delay_seconds(now) for now in (0, 100, 1_000)] == [300, 400, 3_600]
        assert [suspects.recall(), suspects.recall(), suspects.delay_seconds(1_000)] == [True, False, 300]

    def test_they_are_to_blame_after_two_earlier_outages(self):
        """Bad records would keep pausing a queue whose other tasks succeed."""
        suspects = Suspects(100)
        for outage in (0, 1):
            suspects.set_aside(tasks(2), outage, 0)
        assert [suspects.are_to_blame(Call(0, 1), outage, 0) for outage in (1, 2)] == [False, True]

    @pytest.mark.parametrize(("count", "now", "is_split"), [(300, 240, True), (300, 239, False), (301, 240, False)])
    def test_a_few_are_split_after_four_minutes(self, count, now, is_split):
        """Good tasks among mostly bad ones would wait for half an hour. Splitting many would flood the provider."""
        suspects = Suspects(100)
        suspects.set_aside(tasks(count), 0, 0)
        assert suspects.are_to_blame(Call(0, 1), 0, now) == is_split

    def test_blaming_them_ends_the_outage(self, wary):
        """Bad records would be spared."""
        assert wary.notice_end(Call(0), DOWN, 240) == 0
        assert not wary.excuses_of(0, 240)

    def test_their_number_is_bounded(self):
        suspects = Suspects(100)
        suspects.set_aside(tasks(REMEMBERED_TASKS_MAX + 1), 0, 0)
        suspects.set_aside(tasks(2), 0, 0)
        assert len(suspects) == 2


class TestSparing:
    def test_only_the_errors_of_the_outage_and_of_a_busy_server_are_excused(self, wary):
        """Good tasks would fail in an outage, or a bad record after it would hold up its key."""
        wary.notice_end(Call("good"), DONE, 0)
        wary.notice_end(Call("bad"), BAD, 0)
        assert [wary.excuses_of("a", now) for now in (299, 300)] == [{"OSError", SERVER_BUSY}, set()]

    def test_each_retry_that_succeeds_soon_after_an_outage_spares_others_for_ten_minutes(self, wary):
        """Good tasks would fail while the provider is still unreliable."""
        for now in (100, 399, 699):
            wary.notice_end(Call("good", is_retry=True), DONE, now)
        assert not wary.suspects
        assert [bool(wary.excuses_of("a", now)) for now in (998, 999)] == [True, False]

    def test_without_an_outage_a_retry_that_succeeds_spares_nobody(self, calm):
        calm.notice_end(Call("good", is_retry=True), DONE, 0)
        assert not calm.excuses_of("a", 0)

    def test_an_error_that_went_away_after_a_wait_is_excused(self, calm):
        calm.throttling.notice_failure(Call("a", "b"), "OSError", 22, 0)
        calm.throttling.notice_success(Call("a", "b", began_at=1))
        assert [calm.excuses_of("c", now) for now in (600, 601)] == [{"OSError", SERVER_BUSY}, set()]

    @pytest.mark.parametrize(
        ("task_id", "ending", "is_spared"),
        [("a", DOWN, False), ("c", DONE, False), ("a", BUSY, True), ("b", DONE, True)],
    )
    def test_it_ends_after_20_successes_unless_the_server_is_busy_or_a_spared_task_succeeds(
        self, task_id, ending, is_spared
    ):
        """A bad record would not end, or good tasks would fail under a lasting rate limit."""
        sparing = Sparing()
        for _ in range(20):
            sparing.notice_end(Call("retries do not count", is_retry=True), DONE)
            assert all(sparing.spares(each, is_near_outage=True) for each in "ab")
            sparing.notice_end(Call("new"), DONE)
        sparing.notice_end(Call(task_id), ending)
        assert sparing.spares("a", is_near_outage=True) == is_spared

    def test_the_number_of_spared_tasks_is_bounded(self):
        sparing = Sparing()
        assert not all(sparing.spares(number, is_near_outage=True) for number in range(REMEMBERED_TASKS_MAX + 2))


def waits(throttling, times, failures=22):
    return [throttling.notice_failure(Call("a", "b", began_at=now), "OSError", failures, now) for now in times]


class TestThrottling:
    @pytest.mark.parametrize(("batch", "failures_max"), [(100, 21), (10, 5), (2, 2)])
    def test_it_begins_after_more_failures_than_a_few_bad_items_cause(self, batch, failures_max):
        """A small batch has too few calls in a split to reach the limit of a large one."""
        assert [waits(Throttling(batch), [0], failures_max + more) for more in (0, 1)] == [[0], [1]]

    def test_it_gives_up_for_five_minutes_after_three_waits(self):
        assert waits(Throttling(100), [0, 1, 2, 3, 302, 303]) == [1, 2, 3, 0, 0, 1]

    def test_calls_that_began_before_a_wait_do_not_count(self):
        """Four slots would use up all waits at once."""
        assert waits(Throttling(100), [0, 0, 0, 0, 1]) == [1, 0, 0, 0, 2]

    @pytest.mark.parametrize(("task_id", "next_wait"), [("b", 1), ("other", 2)])
    def test_once_waiting_has_helped_the_same_tasks_each_failure_waits(self, task_id, next_wait):
        """If other tasks counted, a batch with bad records would never be split while those keep arriving."""
        throttling = Throttling(100)
        waits(throttling, [0])
        throttling.notice_success(Call(task_id, "c"))
        assert waits(throttling, [1], failures=1) == [next_wait]

    def test_a_bad_item_under_a_rate_limit_does_not_make_it_give_up(self):
        """The provider would get twenty times the requests."""
        throttling = Throttling(100)
        waits(throttling, [0])
        throttling.notice_success(Call("a", "b"))
        assert waits(throttling, [1, 2, 3, 4, 5]) == [1, 2, 3, 0, 1]
