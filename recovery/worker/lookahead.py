"""Stops a rehearsal before the code that follows a handler's last step. That code may have any effect.

The code between steps runs in every replay. So a function that has `task` may call something only while it, or one of
its callers, can still come to a place that uses `task`. That is read from their bytecode.
"""

from __future__ import annotations

import dis
import sys
from bisect import bisect_right
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from types import CodeType, FrameType, FunctionType, MethodType
from typing import Final

from recovery import handlers
from recovery.model.workflows.arguments import contents_of
from recovery.worker.steps import AsyncSteps, Steps

LOADS: Final = ("LOAD_FAST", "LOAD_DEREF", "LOAD_CLOSURE", "STORE_FAST_LOAD_FAST")
CALLS: Final = ("CALL", "SEND", "FOR_ITER", "STORE_SUBSCR")
"""A coroutine or a generator begins only when it is awaited or iterated."""
LAST: Final = ("RETURN_VALUE", "RETURN_CONST", "RAISE_VARARGS", "RERAISE")
ALWAYS_JUMPS: Final = ("JUMP_FORWARD", "JUMP_BACKWARD", "JUMP_BACKWARD_NO_INTERRUPT")
WITHS: Final = ("BEFORE_WITH", "BEFORE_ASYNC_WITH", "LOAD_SPECIAL")
STEPS: Final = tuple(name for name in vars(Steps) if not name.startswith("_"))
Span = tuple[tuple[int, int], tuple[int, int]]


@dataclass(frozen=True, slots=True)
class _Code:
    """The instructions of a function, each named by its place in the list."""

    instructions: list[dis.Instruction]
    offsets: list[int]
    calls: dict[int, Span]
    """Without the exits of `with`, which must always run."""

    def place_of(self, frame: FrameType) -> int:
        return bisect_right(self.offsets, frame.f_lasti) - 1

    def successors(self, place: int) -> list[int]:
        """Where the code can go on, if nothing raises."""
        instruction = self.instructions[place]
        is_jump = instruction.opcode in dis.hasjrel or instruction.opcode in dis.hasjabs
        places = [bisect_right(self.offsets, instruction.argval) - 1] if is_jump else []
        goes_on = instruction.opname not in (*LAST, *ALWAYS_JUMPS) and place + 1 < len(self.offsets)
        return [*places, place + 1] if goes_on else places


@contextmanager
def stopping_after_steps(package: str, stop: Callable[[], object]) -> Iterator[None]:
    """In this thread, call `stop` before any call that no step can follow. `package` is that of the handler."""

    def is_users(frame: FrameType) -> bool:
        module = str(frame.f_globals.get("__name__"))
        return module.partition(".")[0] == package or _is_users_file(frame.f_code.co_filename)

    def on_event(frame: FrameType, event: str, _: object) -> None:
        caller = frame.f_back if event == "call" else frame if event == "c_call" else None
        if caller is None or not is_users(caller) or not (names := _names_of_task(caller)):
            return
        place = (code := _read(caller.f_code)).place_of(caller)
        if place not in code.calls or place in _uses(caller.f_code, names):
            return
        while caller is not None:
            if is_users(caller) and _can_use_task(caller):
                return
            caller = caller.f_back
        stop()

    before = sys.getprofile()
    sys.setprofile(on_event)
    try:
        yield
    finally:
        sys.setprofile(before)


_is_users_file: Final = cache(handlers.is_users_file)


def _can_use_task(frame: FrameType) -> bool:
    """Whether a use of `task` can come after the instruction that a frame is at."""
    code = _read(frame.f_code)
    uses = _uses(frame.f_code, _names_of_task(frame))
    places = code.successors(code.place_of(frame)) if uses else []
    seen = set(places)
    for place in places:
        if place in uses:
            return True
        later = set(code.successors(place)) - seen
        seen |= later
        places += later
    return False


def _names_of_task(frame: FrameType) -> frozenset[tuple[str, str | None]]:
    """Return the variables that lead to `task`, each with the attribute through which it does, if any."""
    names: set[tuple[str, str | None]] = set()
    for name, value in list(frame.f_locals.items()):
        if _is_task(value):
            names.add((name, None))
        elif attributes := {key for key, member in _attributes(value).items() if _is_task(member)}:
            members = (member for kind in type(value).__mro__ for member in vars(kind).items())
            methods = {key: set(member.__code__.co_names) for key, member in members if type(member) is FunctionType}
            while more := {key for key, used in methods.items() if used & attributes} - attributes:
                attributes |= more
            names |= {(name, attribute) for attribute in attributes}
    return frozenset(names)


def _is_task(value: object, levels: int = 3) -> bool:
    """Also one of its methods, or a function that has it in its closure."""
    if type(value) is MethodType:
        value = value.__self__
    elif type(value) is FunctionType and levels:
        return any(_is_task(contents_of(cell), levels - 1) for cell in value.__closure__ or ())
    return type(value) in (Steps, AsyncSteps)


def _attributes(value: object) -> dict[str, object]:
    """This runs none of the object's own code."""
    try:
        return dict(object.__getattribute__(value, "__dict__"))
    except (AttributeError, TypeError):
        return {}


@cache
def _read(function: CodeType) -> _Code:
    instructions = list(dis.get_instructions(function))
    withs = {_span_of(each) for each in instructions if each.opname in WITHS}
    calls = {
        place: span
        for place, each in enumerate(instructions)
        if each.opname.startswith(CALLS) and "INTRINSIC" not in each.opname
        if (span := _span_of(each)) not in withs or instructions[place + 1].opname in (*WITHS, "COPY")
    }
    return _Code(instructions, [each.offset for each in instructions], calls)


@cache
def _uses(function: CodeType, names: frozenset[tuple[str, str | None]]) -> frozenset[int]:
    """Return the places that load `task`, that pass it to a function, or that call its methods."""
    code = _read(function)
    uses = set()
    for place, load in enumerate(code.instructions[:-1]):
        if not load.opname.startswith(LOADS):
            continue
        variables = load.argval if type(load.argval) is tuple else (load.argval,)
        following = code.instructions[place + 1]
        attribute = following.argval if following.opname in ("LOAD_ATTR", "LOAD_METHOD") else None
        if not any((name, None) in names or (name, attribute) in names for name in variables):
            continue
        start, end = _span_of(load)
        # Arguments are computed first, so the first call after the load that encloses it is the innermost.
        calls = [at for at, span in code.calls.items() if at > place and span[0] <= start and end <= span[1]][:1]
        if calls and code.instructions[calls[0] + 1].argval in STEPS:  # As in task.named(…).call(…).
            method = _span_of(code.instructions[calls[0] + 1])
            calls += [at for at, span in code.calls.items() if at > calls[0] and span[0] == method[0]][:1]
        if calls and code.instructions[calls[-1] + 1].opname == "GET_AWAITABLE":
            calls.append(next(at for at in code.calls if at > calls[-1]))
        uses |= {place, *calls}
    return frozenset(uses)


def _span_of(instruction: dis.Instruction) -> Span:
    at = instruction.positions or dis.Positions()
    return (at.lineno or 0, at.col_offset or 0), (at.end_lineno or 0, at.end_col_offset or 0)
