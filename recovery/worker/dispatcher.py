"""The dispatcher, which delivers replies and notifies people of the questions that await their answer."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from typing import Any, Final

from recovery.errors import Fenced, Misconfigured, RecoveryError
from recovery.model.encoding.canonical import NOTICE_PREFIX
from recovery.model.messages import Delivery, Dispatched
from recovery.model.traces import untraced
from recovery.model.validation import NAMES_MAX, checked_page_url
from recovery.queue import Queue, database_runtime, delivery
from recovery.repositories.sql.delivery.replies import ABSENT_SECONDS
from recovery.storage.alarm import Alarm
from recovery.worker.loop import NO_ANSWER, PAUSE_SECONDS, Loop, background_thread

PAGE_URL: Final = "http://127.0.0.1:8040"
"""The default address of `recovery serve`."""
QUESTIONS_SECONDS: Final = PAUSE_SECONDS / 2
"""The minimum interval between two searches for new questions, even while many replies are being delivered."""


class Dispatcher(Loop):
    """Delivers replies from the outbox by passing each one to `receiver`.

    - `recipients`: deliver only the replies addressed to these principals.
    - `report`: called after each delivery.
    - `questions`: also notify `recipients` of the questions that await their answer. `receiver` gets each notification
      like a reply, with an id that begins with `question:`.
    - `page_url`: the base URL for the link in each notification.

    A dispatcher that connects through the HTTP service delivers only these notifications, and no replies.
    """

    def __init__(
        self,
        queue: Queue,
        receiver: Any,
        *,
        owner: str | None = None,
        recipients: Sequence[str] | None = None,
        report: Callable[[Dispatched], object] = lambda _: None,
        questions: bool = False,
        page_url: str = PAGE_URL,
    ) -> None:
        delivery.check_receiver(receiver)
        if questions and recipients is None:
            raise Misconfigured(
                "To deliver questions, set recipients to the people whose questions you want delivered."
            )
        super().__init__(owner, queue.settings.clock)
        self._queue = queue
        self._receiver = receiver
        self._recipients = recipients
        self._report = report
        self._question_recipients = recipients if questions else None
        self._page_url = checked_page_url(page_url, Misconfigured)
        self._searched_at = -math.inf
        self._has_replies = not (questions and queue.runtime.is_service)
        self._unreachable_until: dict[str | None, float] = {}
        self._alarm = Alarm()
        self.has_failed = False
        """Whether the delivery of a reply or a notice has failed permanently."""

    def run(self, *, drain: bool = False, once: bool = False) -> None:
        """Deliver replies until the dispatcher is stopped. A new reply wakes an idle dispatcher.

        With `drain=True`, return when nothing is left to deliver. With `once=True`, make at most one delivery.
        """
        watches = database_runtime(self._queue).watches if self._has_replies else None
        with nullcontext() if watches is None else watches.replies(self._recipients, self._alarm.wake):
            super().run(drain=drain, once=once)

    def stop(self) -> None:
        """Stop the dispatcher after the current delivery."""
        super().stop()
        self._alarm.wake()

    def pause_until_work(self) -> None:
        """Sleep until a reply becomes claimable or the polling interval has passed."""
        if self._clock is None:
            self._alarm.sleep(PAUSE_SECONDS)
        else:
            self.pause()

    def step(self) -> bool:
        """Make one delivery, or return False if nothing is ready. Notifications about questions go before replies."""
        with untraced():
            recipients = self._reachable_recipients()
            claimed = None if recipients == [] else self._claim(recipients)
        if claimed is None:
            return False
        attempt = delivery.DeliveryAttempt(claimed, stored_errors=(Exception, SystemExit))
        with renewed(self._queue, claimed):
            attempt.call(self._receiver)
        if not attempt.outcome.reached or attempt.outcome.delay:
            self._unreachable_until[claimed.recipient] = self.now() + max(ABSENT_SECONDS, attempt.outcome.delay)
        dispatched = self._settle(
            attempt, self._queue.runtime.settle_notice if _is_notice(claimed) else self._queue.settle
        )
        if dispatched is not None:
            self.has_failed |= dispatched.state == "dead"
            self._report(dispatched)
        return True

    @untraced()
    def has_open(self) -> bool:
        """Whether anything remains to be delivered."""
        if self._question_recipients and self._queue.runtime.has_open_notices(self._question_recipients):
            return True
        return self._has_replies and database_runtime(self._queue).has_open_replies(self._recipients)

    def _claim(self, recipients: Sequence[str] | None) -> Delivery | None:
        if self._question_recipients and recipients:
            runtime = self._queue.runtime
            if abs(self.now() - self._searched_at) >= QUESTIONS_SECONDS:  # The clock can be set back.
                runtime.add_notices(self._question_recipients)
                self._searched_at = self.now()
            if notice := runtime.claim_notice(self.owner, recipients, self._page_url):
                return notice
        return self._queue.claim_reply(self.owner, recipients) if self._has_replies else None

    def _reachable_recipients(self) -> Sequence[str] | None:
        """Return the recipients to deliver to now, or None for all recipients.

        A recipient that was unreachable or asked for a delay is left out for a while.
        """
        self._unreachable_until = {name: until for name, until in self._unreachable_until.items() if until > self.now()}
        if not self._unreachable_until:
            return self._recipients
        names = self._queue.recipients() if self._recipients is None else self._recipients
        return [name for name in names if name not in self._unreachable_until][:NAMES_MAX]

    def _settle(self, attempt: delivery.DeliveryAttempt, settle: Callable[..., str]) -> Dispatched | None:
        """Store the outcome of a reply's delivery, retrying while the database is unavailable.

        Return None if the outcome could not be stored. The reply will then be delivered again.
        """
        while True:
            try:
                return attempt.settle(settle)
            except Fenced:
                return None
            except NO_ANSWER as error:
                if self.stopping:
                    return None
                self.pause_after(error)


def _is_notice(claimed: Delivery) -> bool:
    return claimed.reply_id.startswith(NOTICE_PREFIX)


@contextmanager
def renewed(queue: Queue, claimed: Delivery) -> Iterator[None]:
    """Renew a delivery's lease in a background thread while the `with` block runs, every third of the lease time."""
    renew_lease = queue.runtime.renew_notice if _is_notice(claimed) else queue.renew_reply

    def renew(ended: threading.Event) -> None:
        while not ended.wait(queue.settings.delivery_lease_seconds / 3):
            try:
                renew_lease(claimed)
            except Fenced:
                return
            except RecoveryError:
                continue  # The next renewal may still succeed before the lease expires.

    with background_thread("recovery-renew", renew):
        yield
