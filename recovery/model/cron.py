"""Parse cron expressions and compute their firing times in a time zone.

The cronsim library does the parsing. It handles daylight saving time in the same way as Debian's cron. This module adds
what cronsim lacks: shorthands such as `@daily`, ranges that wrap around, and warnings about misleading expressions.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from datetime import datetime
from itertools import islice, takewhile
from typing import Final, NamedTuple
from zoneinfo import ZoneInfo

from recovery.errors import InvalidEnvelope
from recovery.model.validation import checked_text

SHORTHANDS: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
FIELDS: Final = 5
CHARACTERS_MAX: Final = 512
FORMAT: Final = 'Write minute, hour, day of month, month and day of week, like "30 7 * * mon-fri".'
COUNTED_MAX: Final = 10_000
"""The maximum number of missed firing times to count.

Counting a year's worth of missed minutes would hold SQLite's write lock for seconds.
"""
DAY_SECONDS: Final = 86_400


class CronField(NamedTuple):
    """One of the five fields of a cron expression.

    For example, the month field has the `values` 1 to 12, the `names` `jan` to `dec`, and a `period` of one year.
    """

    title: str
    unit: str
    period: str
    values: range
    names: tuple[str, ...] = ()

    def number(self, word: str) -> int | None:
        """Parse one value of this cron field, such as `5` or `mon`, or return None if invalid. Weekday 7 is Sunday."""
        if word.lower() in self.names:
            return self.values[self.names.index(word.lower())]
        value = int(word) if re.fullmatch("[0-9]+", word) else None
        return value if value in self.values or (self is WEEKDAY and value == 7) else None

    def word(self, value: int) -> str:
        """Format a value for a cron expression: as a name such as `mon` if it has one, or else as a number."""
        return self.names[value - self.values[0]] if self.names else str(value)

    def rule(self) -> str:
        """Return a sentence that lists the field's valid values, for an error message."""
        names = f" or {self.names[0]} to {self.names[-1]}" if self.names else ""
        return f"Allowed values are {self.values[0]} to {self.values[-1]}{names}, or * for any."


MINUTE: Final = CronField("minute", "minutes", "hour", range(60))
HOUR: Final = CronField("hour", "hours", "day", range(24))
DAY: Final = CronField("day-of-month", "days", "month", range(1, 32))
MONTH: Final = CronField(
    "month",
    "months",
    "year",
    range(1, 13),
    tuple("jan feb mar apr may jun jul aug sep oct nov dec".split()),  # noqa: SIM905
)
WEEKDAY: Final = CronField("day-of-week", "days", "week", range(7), ("sun", "mon", "tue", "wed", "thu", "fri", "sat"))
LAYOUT: Final = (MINUTE, HOUR, DAY, MONTH, WEEKDAY)
TERM: Final = re.compile(r"(?P<first>\*|\w+)(?:-(?P<last>\w+))?(?:/(?P<step>0*[1-9][0-9]*))?", re.ASCII)
DAYS_IN_EVERY_MONTH: Final = 28


class Elapsed(NamedTuple):
    """The times at which a schedule should have fired since it was last checked. After downtime, there can be many.

    - `latest`: the last of these times.
    - `previous`: the second to last, or `latest` if there is only one.
    - `earlier`: how many came before `latest`. For a cron expression, counting stops at COUNTED_MAX.
    """

    latest: float
    previous: float
    earlier: int


class Cron:
    """Computes when a cron expression fires in a time zone. Times are seconds since the epoch.

    The constructor raises InvalidEnvelope for an invalid expression or zone. Store the `expression` attribute instead
    of the user's text, so that `fri-mon` and `5-1` are the same schedule.
    """

    time_format = "%H:%M"

    def __init__(self, expression: str, zone: str) -> None:
        from cronsim import CronSim, CronSimError

        self._zone = checked_zone(zone)
        self.zone = zone
        written = " ".join(_checked_length(expression).split())
        self._parts = SHORTHANDS.get(written.lower(), written).split()
        if written.startswith("@") and len(self._parts) != FIELDS:
            raise InvalidEnvelope(f"cron has no such shorthand. Use one of {', '.join(SHORTHANDS)}.", field="cron")
        if len(self._parts) != FIELDS:
            sentence = f"cron must have {FIELDS} fields, and no seconds, year or command. {FORMAT}"
            raise InvalidEnvelope(sentence, field="cron", limit=FIELDS)
        self._parts = [
            ",".join(_unwrap_range(field, term) for term in part.split(",")) for field, part in self._by_field()
        ]
        self._fields = " ".join(self._parts)
        self.expression = written.lower() if written.lower() in SHORTHANDS else _checked_length(self._fields)
        try:
            CronSim(self._fields, datetime.now(self._zone))
        except CronSimError as error:  # The error names the field, but does not quote the value.
            rule = next((f"{field.rule()} " for field in LAYOUT if str(error).endswith(f" {field.title}")), "")
            raise InvalidEnvelope(f"cron has a {str(error).lower()}. {rule}{FORMAT}", field="cron") from None

    def describe(self) -> str:
        """Describe the cron expression in English."""
        from cronsim import CronSim

        # A step that gives uneven intervals, such as `*/45` for minutes, is described by listing its values.
        parts = [",".join(map(str, _uneven_values(field, part))) or part for field, part in self._by_field()]
        # Keep both day fields as written. cronsim describes a day step as "every Nth day of month", and a leading star
        # changes how the two fields combine.
        if self._parts[2] != "*":
            parts[2] = self._parts[2]
            parts[4] = self._parts[4]
        return CronSim(" ".join(parts), datetime.now(self._zone)).explain()

    def warnings(self) -> Iterator[str]:
        """Yield a warning for each part of the expression that probably does not do what its author expects."""
        for field, part in self._by_field():
            if values := _uneven_values(field, part):
                listed = [field.word(value) for value in values]
                listed = listed if len(listed) <= 6 else [*listed[:3], "…", listed[-1]]
                yield (
                    f"{part} does not mean every {int(part.partition('/')[2])} {field.unit}. The count restarts each "
                    f"{field.period}, so it is the same as {','.join(listed)}."
                )
        _, _, day, month, weekday = self._parts
        if not day.startswith("*") and not weekday.startswith("*"):
            yield (
                "The schedule fires when either the day-of-month or the day-of-week matches. For the first Monday, "
                "write * and mon#1."
            )
        if day.isdecimal() and int(day) > DAYS_IN_EVERY_MONTH and month == "*":
            yield f"Months without a day {day} are skipped. For the last day of each month, write L."

    def _by_field(self) -> Iterator[tuple[CronField, str]]:
        return zip(LAYOUT, self._parts, strict=True)

    def next_after(self, moment: float) -> float:
        """Return the first firing time after `moment`. Raises InvalidEnvelope if there is none within 50 years."""
        for at in self._after(moment):
            return at
        raise InvalidEnvelope("cron matches no day in the next 50 years. Check its days and months.", field="cron")

    def elapsed(self, first: float, now: float) -> Elapsed:
        """Summarize the scheduled times from `first` to `now`, so that missed runs can be reported.

        `first` must match the cron expression.
        """
        times = self._between(first, now)
        earlier = len(times) - 1
        if earlier == COUNTED_MAX:
            # Reverse iteration is wrong during a repeated DST hour, so go back at least a day and iterate forwards.
            times = self._between(min(islice(self._from(now - DAY_SECONDS, reverse=True), 2)), now)
        return Elapsed(times[-1], times[-2] if earlier else first, earlier)

    def _between(self, first: float, now: float) -> list[float]:
        return [first, *islice(takewhile(lambda at: at <= now, self._after(first)), COUNTED_MAX)]

    def _after(self, moment: float) -> Iterator[float]:
        # When DST repeats an hour, cronsim also yields times from its first occurrence, which may be in the past.
        return (at for at in self._from(moment) if at > moment)

    def _from(self, moment: float, *, reverse: bool = False) -> Iterator[float]:
        from cronsim import CronSim

        return map(datetime.timestamp, CronSim(self._fields, datetime.fromtimestamp(moment // 1, self._zone), reverse))


def _checked_length(expression: str) -> str:
    if type(expression) is not str or len(expression) > CHARACTERS_MAX:
        sentence = f"cron must be a str of at most {CHARACTERS_MAX} characters."
        raise InvalidEnvelope(sentence, field="cron", limit=CHARACTERS_MAX)
    return expression


def _unwrap_range(field: CronField, term: str) -> str:
    """Rewrite a range that wraps around, such as `fri-mon` or `22-2`, as an equivalent list that does not wrap."""
    if not (match := TERM.fullmatch(term)) or not match["last"]:
        return term
    first = field.number(match["first"])
    last = field.number(match["last"])
    if first is None or last is None or first <= last:
        return term
    if not field.names and not match["step"]:
        return f"{first}-{field.values[-1]},{field.values[0]}-{last}"
    values = [*range(first, field.values.stop), *range(field.values.start, last + 1)][:: int(match["step"] or 1)]
    return ",".join(map(field.word, values))


def _uneven_values(field: CronField, part: str) -> list[int]:
    """Return the values that a cron term matches if they are unevenly spaced, or else an empty list.

    For example, `*/45` for minutes matches 0 and 45, so it does not fire every 45 minutes.
    """
    if not (match := TERM.fullmatch(part)) or not match["step"]:
        return []
    step = int(match["step"])
    first = field.values[0] if match["first"] == "*" else field.number(match["first"])
    last = field.number(match["last"]) if match["last"] else field.values[-1] + (field is WEEKDAY)
    if first is None or last is None or step == 1:
        return []
    values = range(first, last + 1, step)
    is_window = last - first + step < len(field.values) and len(values) > 1 and bool(match["last"])  # `9-17/2`
    distinct = sorted({value % 7 if field is WEEKDAY else value for value in values})
    is_even = field is not DAY and len(distinct) * step == len(field.values)
    return [] if is_window or is_even else distinct


def checked_zone(name: str) -> ZoneInfo:
    """Return the time zone with an IANA name, such as `Europe/Berlin`. Raises InvalidEnvelope."""
    refusal = InvalidEnvelope("zone must be an IANA time zone, like Europe/Berlin or UTC.", field="zone")
    if checked_text(name, "zone") == "localtime":  # The firing times would differ between machines.
        raise refusal
    try:
        return ZoneInfo(name)
    except (KeyError, ValueError, OSError, TypeError):
        raise refusal from None
