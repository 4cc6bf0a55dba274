"""Spares: transactions that a commit begins, for a later transaction that only writes. Without I/O.

"Spares" in TABLES.md has the rules. Threads share a pool without a lock, which an interrupt could leave held. `dict.pop` gives a
spare to only one of them, and all else only decides whether spares are used.
"""

import math
import sys
import time
from collections.abc import Callable

from .interrupts import reraise_interrupt
from .session import Ask
from .table_requests import abort
from .wire import Frame

AGE_SECONDS = 0.1
CLOSE_SECONDS = 0.25
"""How long a close waits for the server to read the aborts of the spares, and to answer the workers."""
_TIMEOUT_SECONDS_MIN, _TIMEOUT_SECONDS_MAX = 1, 30
_SPARES_MAX = 4096
_OPTIONS_MAX = 64
_PAUSE_MIN, _PAUSE_MAX = 4, 4096
_TIMER_SECONDS_MAX = 1.0
"""A timer that has not run for this long counts as lost to an interrupt."""
_REPLY_SECONDS_MAX = 600.0
"""A commit that has had no reply for this long was interrupted before it was sent."""


def allows_spare(timeout: float | None) -> bool:
    return timeout is None or _TIMEOUT_SECONDS_MIN <= timeout <= _TIMEOUT_SECONDS_MAX


class Spares:
    """The spares of one connection. The encoded begin of a spare stands for its options."""

    def __init__(self) -> None:
        self._ready: dict[int, tuple[bytes, float]] = {}
        """By pointer, the begin and the time of arrival. Oldest first."""
        self._by_begin: dict[bytes, dict[int, float]] = {}
        """An index of `_ready`. A spare that a race drops from it is still aborted."""
        self._asked: dict[int, tuple[bytes, float]] = {}
        """By request ID, the begin and the time of each unanswered commit that has asked for a spare."""
        self._committed_at: dict[bytes, float] = {}
        self._pause = 0
        """The length of the next pause follows from it."""
        self._skips = 0
        """The number of transactions that the current pause has left."""
        self._timer_runs_until = 0.0

    def __bool__(self) -> bool:
        return bool(self._asked or self._ready)

    def take(self, begin: bytes) -> tuple[int, bool]:
        """The pointer of the newest spare with this begin or 0, and whether the commit should ask for the next."""
        if self._skips > 0:
            self._skips -= 1
            return 0, False
        oldest = time.monotonic() - AGE_SECONDS
        if pointers := self._by_begin.get(begin):
            try:
                pointer, arrived_at = pointers.popitem()
            except KeyError as error:  # Another thread was quicker.
                reraise_interrupt(error)
            else:
                if arrived_at > oldest and self._ready.pop(pointer, None) is not None:
                    return pointer, len(self._ready) < _SPARES_MAX
        return 0, self._committed_at.get(begin, -math.inf) > oldest and len(self._ready) < _SPARES_MAX

    def expect(self, request_id: int, begin: bytes) -> bool:
        """Records a commit that asks for a spare. True if the caller has to start a timer that calls `expire`."""
        now = time.monotonic()
        self._asked[request_id] = begin, now
        return self._claim_timer(now)

    def receive(self, reply: Frame) -> None:
        """Takes the spare of a reply, whether or not a caller still waits for that reply."""
        asked = self._asked.get(reply.id)
        if asked is None:
            return
        if reply.spare:
            begin, now = asked[0], time.monotonic()
            self._ready[reply.spare] = begin, now
            self._by_begin.setdefault(begin, {})[reply.spare] = now
        self._asked.pop(reply.id, None)  # Last, so that the timer and a close find either the request or its spare.

    def note_commit(self, begin: bytes, used_spare: bool) -> None:
        """Records that a transaction that could have used a spare has committed, or has failed a condition."""
        if len(self._committed_at) >= _OPTIONS_MAX:
            self._committed_at.clear()
        self._committed_at[begin] = time.monotonic()
        if used_spare:
            self._pause //= 2

    def note_miss(self) -> None:
        """Records that the commit of a spare has failed."""
        self._skips = self._pause = min(max(4 * self._pause, _PAUSE_MIN), _PAUSE_MAX)

    def _claim_timer(self, now: float) -> bool:
        if now < self._timer_runs_until:
            return False
        self._timer_runs_until = now + _TIMER_SECONDS_MAX
        return True

    def expire(self, post: Callable[[Ask], None]) -> float | None:
        """Aborts the old spares. Returns the seconds until the timer's next call, or None if the timer ends."""
        now = time.monotonic()
        self._timer_runs_until = now + _TIMER_SECONDS_MAX
        oldest = self._abort_older(now - AGE_SECONDS, post)
        for begin, pointers in self._by_begin.copy().items():
            if not pointers:
                self._by_begin.pop(begin, None)
        for request_id, (_, asked_at) in self._asked.copy().items():
            if asked_at > now - _REPLY_SECONDS_MAX:
                break
            self._asked.pop(request_id, None)
        if not self:
            self._timer_runs_until = 0.0
            if not (self and self._claim_timer(now)):  # Another thread may just have asked, and relied on this timer.
                return None
        return min(oldest, now) + AGE_SECONDS - now

    def close(self, post: Callable[[Ask], None]) -> None:
        """Aborts all spares, and keeps the callers that are still running from asking for more."""
        self._skips = sys.maxsize
        self._abort_older(math.inf, post)

    def _abort_older(self, moment: float, post: Callable[[Ask], None]) -> float:
        """Returns when the oldest of the other spares has arrived."""
        for pointer, (begin, arrived_at) in self._ready.copy().items():
            if arrived_at > moment:
                return arrived_at
            self._by_begin.get(begin, {}).pop(pointer, None)
            if self._ready.pop(pointer, None) is not None:
                post(abort(pointer))
        return math.inf
