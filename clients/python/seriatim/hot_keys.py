"""The attempts of `run`: whether to try again, after which pause, in which queue and with which priority."""

import functools
import inspect
import itertools
import time
from annotationlib import Format
from collections.abc import Callable, Mapping
from types import CodeType
from typing import Any

from .errors import SeriatimError, ServerError
from .interrupts import from_handler
from .messages import Priority
from .session import jitter, pauses
from .transaction import Changes

_COMMITS_MIN = 2
"""Consecutive commits of one key after which the next transaction is expected to change it too."""
_FUNCTIONS_MAX = 1024
_WRAPPERS_MAX = 16
"""A chain of decorators or of causes may be a cycle."""
_RESERVED_MAX = 4096
_FAILURES_MIN = 3
"""Failed attempts before one may reserve."""

HotKeys = dict[object, tuple[int, int]]
"""For each function, the change ID of its last conflict and the commits since, for as long as each of them changes that ID.

It has no lock that a fork or an interrupt could leave held. A lost update costs one more conflict.
"""


class Attempts:
    """The attempts of one call of `run`."""

    _priority: Priority | None = None
    _chosen: int | None = None
    """The caller's queue, in which every attempt waits."""
    _begun_at = 0.0
    _failures = 0
    _lost: frozenset[int] = frozenset()
    """The IDs of all its conflicts. They are reserved first, in case the change set is too large."""

    def __init__(self, hot_keys: HotKeys, function: object, retries: int) -> None:
        self._hot_keys, self._retries, self._pauses = hot_keys, retries, pauses()
        self._code = code_of(function)
        hot, commits = hot_keys.get(self._code, (None, 0))
        self._queue = hot if commits >= _COMMITS_MIN else None

    def prepare(self, tx: Changes) -> None:
        """Sets the queue of an attempt that has not begun, unless the caller has chosen one."""
        if tx._options.queue is not None:
            self._queue = self._chosen = tx._options.queue
        if self._queue is not None:
            self._priority = self._priority or Priority(time.monotonic())
            tx._options = tx._options._replace(queue=self._queue, priority=self._priority)

    def begun(self) -> None:
        if self._queue is not None:
            self._begun_at = time.monotonic()

    def succeeded(self, tx: Changes) -> None:
        hot, commits = self._hot_keys.get(self._code, (None, 0))
        if hot is not None and tx._committed:
            if tx._contends_for(hot):
                self._hot_keys[self._code] = hot, commits + 1
            else:
                self._hot_keys.pop(self._code, None)

    def failed(self, tx: Changes, error: Exception) -> float | None:
        """Returns the pause before the next attempt in seconds, or None if there is none."""
        if tx._pointer is None and isinstance(error, ServerError) and error.name == "StillQueued":
            return 0.0
        lost = tx._lost
        if lost is not None and self._hot_keys.get(self._code, (None, 0))[0] != lost:
            if len(self._hot_keys) >= _FUNCTIONS_MAX:
                self._hot_keys.clear()  # Functions that are still hot return with their next conflict.
            self._hot_keys[self._code] = lost, 0
        if not stems_from(error, tx._may_retry) or self._failures >= self._retries:
            return None
        self._failures += 1
        if lost is not None:
            self._lost |= {lost}
        last = self._priority
        if last is None and lost is None:
            return jitter(next(self._pauses))
        is_reader = lost is not None and self._chosen in (None, lost) and tx._only_reads(lost)
        self._priority = Priority(time.monotonic() if last is None else last.since, is_reader=is_reader)
        had_reserved = last is not None and last.reserved
        if self._queue is not None and lost is not None and not had_reserved and self._failures >= _FAILURES_MIN:
            # The queue did not help: the winner is outside it, or the lease was too short.
            self._priority = self._reserving(self._priority, tx)
        joins_queue = self._queue is None and lost is not None
        self._queue, longest = lost, next(self._pauses)
        return 0.0 if joins_queue else jitter(longest)

    def _reserving(self, priority: Priority, tx: Changes) -> Priority:
        """Reserves the IDs of all conflicts, and as many other IDs of the failed attempt as fit."""
        reads, marks = tx._reads_and_marks()
        changed: list[int] = []
        only_read: list[int] = []
        for change in itertools.islice(itertools.chain(self._lost, tx._writes, reads), _RESERVED_MAX):
            (changed if change in tx._writes or change in marks else only_read).append(change)
        lease = 2 * (time.monotonic() - self._begun_at)
        return priority._replace(lease=lease, reserved=(*changed, *only_read), reserved_reads=len(only_read))


def stems_from(error: object, test: Callable[[SeriatimError], bool], depth: int = 0) -> bool:
    """Looks through the program's wrappers: an explicit cause, or a group all of whose errors pass the test."""
    if isinstance(error, SeriatimError):
        return test(error)
    if not isinstance(error, Exception) or from_handler(error) or depth >= _WRAPPERS_MAX:
        return False
    causes = error.exceptions if isinstance(error, ExceptionGroup) else (error.__cause__,)
    return all(stems_from(cause, test, depth + 1) for cause in causes)


def transaction_place(function: Callable[..., object]) -> int:
    """The index of the argument in which a decorated function gets its transaction: after `self` or `cls`, else first."""
    try:
        # An annotation may name what only a type checker imports.
        first = next(iter(inspect.signature(function, annotation_format=Format.STRING).parameters), None)
    except TypeError, ValueError:  # It has no signature, or is not callable, which its first run reports.
        return 0
    return 1 if first in ("self", "cls") else 0


def bind[T](function: Callable[..., T], args: tuple[Any, ...], named: Mapping[str, Any], place: int = 0) -> Callable[[Any], T]:
    """Supplies the arguments around the transaction, which has the index `place`. The result shares the hot key of `function`."""

    def call(tx: Any) -> T:
        return function(*args[:place], tx, *args[place:], **named)

    call.__dict__["__wrapped__"] = function
    return call


def code_of(function: object) -> object:
    """What all closures of one function share, behind any decorators. For a callable object that is its class."""
    for _ in range(_WRAPPERS_MAX):
        inner: object | None = (
            function.func if isinstance(function, functools.partial) else getattr(function, "__wrapped__", None)
        )
        if inner is None:
            break
        function = inner
    code = getattr(function, "__code__", None)
    return code if isinstance(code, CodeType) else type(function)
