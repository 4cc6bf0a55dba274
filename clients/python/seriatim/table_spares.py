"""Spares: transactions that are begun beside a commit, for a later transaction that only writes. Without I/O.

"Spares" in TABLES.md has the rules. Threads share a pool without a lock, which an interrupt could leave held. `dict.pop` gives a
spare to only one of them, and all else only decides whether spares are used.
"""

import math
import sys
import time
from collections.abc import Callable
from typing import NamedTuple

from . import table_messages as fields
from .messages import Op
from .session import Ask
from .table_requests import abort
from .wire import Reader, u64

AGE_SECONDS = 0.1
CLOSE_SECONDS = 0.25
"""How long a close waits for the server to read the aborts of the spares, and to answer the workers."""
_TIMEOUT_SECONDS_MIN, _TIMEOUT_SECONDS_MAX = 1, 30
_SPARES_MAX = 256
_OPTIONS_MAX = 64
_PAUSE_MIN, _PAUSE_MAX = 4, 4096
_TIMER_SECONDS_MAX = 1.0
"""A timer that has not run for this long counts as lost to an interrupt."""


def allows_spare(timeout: float | None) -> bool:
    return timeout is None or _TIMEOUT_SECONDS_MIN <= timeout <= _TIMEOUT_SECONDS_MAX


class _Spare(NamedTuple):
    begin: bytes
    arrived_at: float


class Spares:
    """The spares of one connection. The encoded begin of a spare stands for its options."""

    def __init__(self) -> None:
        self._ready: dict[int, _Spare] = {}
        """By pointer, oldest first."""
        self._asked: dict[object, float] = {}
        """When each begin without a result was sent."""
        self._committed_at: dict[bytes, float] = {}
        self._pause = 0
        """The length of the next pause follows from it."""
        self._skips = 0
        """The number of transactions that the current pause has left."""
        self._timer_runs_until = 0.0
        self.is_lost = False
        """Set by the connection. A begin would now travel on its successor, where nothing would abort the spare."""

    def __bool__(self) -> bool:
        return bool(self._asked or self._ready)

    def take(self, begin: bytes) -> tuple[int, bool]:
        """The pointer of the newest spare with this begin or 0, and whether the commit should have a begin beside it."""
        if self._skips > 0:
            self._skips -= 1
            return 0, False
        oldest = time.monotonic() - AGE_SECONDS
        for pointer, spare in reversed(self._ready.copy().items()):
            if spare.begin == begin and spare.arrived_at > oldest and self._ready.pop(pointer, None) is not None:
                return pointer, True
        return 0, self._committed_at.get(begin, -math.inf) > oldest

    def ask(self, begin: bytes) -> Ask | None:
        """The request for a spare, unless there are enough or the connection is lost. Call `claim_timer` next."""
        if self.is_lost or len(self._ready) + len(self._asked) >= _SPARES_MAX:
            return None

        def arrived(reply: Reader) -> None:
            if reply.u8() == 0:
                self._ready[fields.read_pointer(reply)] = _Spare(begin, time.monotonic())
            else:
                self.note_miss()
            self._asked.pop(token, None)

        token = object()
        self._asked[token] = time.monotonic()
        return Ask(Op.TRANSACTION, u64(0) + begin + fields.WRITE, arrived)

    def note_commit(self, begin: bytes, used_spare: bool) -> None:
        """Records the commit of a transaction that could have used a spare."""
        if len(self._committed_at) >= _OPTIONS_MAX:
            self._committed_at.clear()
        self._committed_at[begin] = time.monotonic()
        if used_spare:
            self._pause //= 2

    def note_miss(self) -> None:
        """Records that the begin or the commit of a spare has failed."""
        self._skips = self._pause = min(max(4 * self._pause, _PAUSE_MIN), _PAUSE_MAX)

    def claim_timer(self) -> bool:
        """Whether the caller has to start a timer that calls `expire`."""
        now = time.monotonic()
        if now < self._timer_runs_until:
            return False
        self._timer_runs_until = now + _TIMER_SECONDS_MAX
        return True

    def expire(self, post: Callable[[Ask], None]) -> float | None:
        """Aborts the old spares. Returns the seconds until the timer's next call, or None if the timer ends."""
        now = time.monotonic()
        self._timer_runs_until = now + _TIMER_SECONDS_MAX
        self._abort_older(now - AGE_SECONDS, post)
        for token, asked_at in self._asked.copy().items():
            if asked_at < now - _TIMEOUT_SECONDS_MAX:  # Its reply was an error frame, or it was never sent.
                self._asked.pop(token, None)
        if not self:
            self._timer_runs_until = 0.0
            if not (self and self.claim_timer()):  # Another thread may just have asked, and relied on this timer.
                return None
        return min((spare.arrived_at for spare in self._ready.copy().values()), default=now) + AGE_SECONDS - now

    def close(self, post: Callable[[Ask], None]) -> None:
        """Aborts all spares, and keeps the callers that are still running from asking for more."""
        self._skips = sys.maxsize
        self._abort_older(math.inf, post)

    def _abort_older(self, moment: float, post: Callable[[Ask], None]) -> None:
        for pointer, spare in self._ready.copy().items():
            if spare.arrived_at <= moment and self._ready.pop(pointer, None) is not None:
                post(abort(pointer))
