"""Chooses the queue for each attempt of `run`: that of the last conflict, or the key that its function keeps changing."""

from __future__ import annotations

import functools
from collections.abc import Mapping, Sequence
from types import CodeType
from typing import TYPE_CHECKING, Any, Callable, Optional, TypeVar

from .messages import QUEUED_BEGIN
from .session import jitter

if TYPE_CHECKING:
    from .transaction import Changes

T = TypeVar("T")

_COMMITS_MIN = 2
"""Consecutive commits of one key after which the next transaction is expected to change it too."""
_FUNCTIONS_MAX = 1024
_WRAPPERS_MAX = 16

HotKeys = dict[object, tuple[int, int]]
"""For each function, the change ID of its last conflict and the commits since, for as long as each of them changes that ID.

It has no lock that a fork or an interrupt could leave held. A lost update costs one more conflict.
"""


class Attempts:
    """The attempts of one call of `run`."""

    def __init__(self, hot_keys: HotKeys, function: object) -> None:
        self._hot_keys = hot_keys
        self._code = _code(function)
        hot, commits = hot_keys.get(self._code, (None, 0))
        self._queue = hot if commits >= _COMMITS_MIN else None

    def prepare(self, tx: Changes) -> None:
        """Sets the queue of an attempt that has not begun, unless the caller has chosen one."""
        if tx._options.queue is not None:
            self._queue = tx._options.queue
        elif self._queue is not None:
            tx._options = tx._options._replace(queue=self._queue)

    def succeeded(self, tx: Changes) -> None:
        hot, commits = self._hot_keys.get(self._code, (None, 0))
        if hot is not None and tx._committed:
            if tx._contends_for(hot):
                self._hot_keys[self._code] = hot, commits + 1
            else:
                self._hot_keys.pop(self._code, None)

    def failed(self, tx: Changes, longest_pause: float) -> float:
        """Returns the pause before the next attempt, in seconds."""
        lost = tx._lost if tx._session.features & QUEUED_BEGIN else None
        if lost is not None and self._hot_keys.get(self._code, (None, 0))[0] != lost:
            if len(self._hot_keys) >= _FUNCTIONS_MAX:
                self._hot_keys.clear()  # Functions that are still hot return with their next conflict.
            self._hot_keys[self._code] = lost, 0
        # A queued attempt loses only to transactions outside the queue, and a pause still helps against those.
        joins_queue = self._queue is None and lost is not None
        self._queue = lost
        return 0.0 if joins_queue else jitter(longest_pause)


def bind(function: Callable[..., T], args: Sequence[Any], named: Mapping[str, Any]) -> Callable[[Any], T]:
    """Supplies the arguments after the transaction. The result shares the hot key of `function`."""

    def call(tx: Any) -> T:
        return function(tx, *args, **named)

    call.__dict__["__wrapped__"] = function
    return call


def _code(function: object) -> object:
    """What all closures of one function share, behind any decorators. For a callable object that is its class."""
    for _ in range(_WRAPPERS_MAX):
        inner: Optional[object] = (
            function.func if isinstance(function, functools.partial) else getattr(function, "__wrapped__", None)
        )
        if inner is None:
            break
        function = inner
    code = getattr(function, "__code__", None)
    return code if isinstance(code, CodeType) else type(function)
