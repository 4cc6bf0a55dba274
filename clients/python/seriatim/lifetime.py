"""For how long a transaction may write and read, and what stands for its write pointer afterwards."""

import math
import time

from .messages import Begin

SHORT_SECONDS_DEFAULT = 30.0
LONG_SECONDS_DEFAULT = 24 * 3600.0
_POINTERS_MAX = 4096
_NEVER_VISIBLE = 2**63 - 1
"""Above every read pointer, and still fits a store's signed column."""


class Lifetime:
    """Both limits count from before the begin was sent, so the client stops no later than the server."""

    __slots__ = ("deadline", "aged_at", "open")

    def __init__(self, asked: float, options: Begin, snapshot_seconds: float) -> None:
        default = LONG_SECONDS_DEFAULT if options.long else SHORT_SECONDS_DEFAULT
        self.deadline = asked + (default if options.timeout is None else float(options.timeout) or math.inf)
        self.aged_at = asked + snapshot_seconds
        self.open = True
        """As far as the client knows, the transaction still keeps its snapshot's versions in the stores."""

    def readable_until(self) -> float:
        return max(self.aged_at, self.deadline) if self.open else self.aged_at

    def expired(self) -> bool:
        return time.monotonic() >= self.deadline


class EndedPointer(int):
    """The `write_pointer` of an ended transaction: a version that no snapshot sees.

    It is no error to read it, because programs pass it to `status` and `settle`, which take its `id`.
    """

    id: int

    @staticmethod
    def of(pointer: int) -> EndedPointer:
        ended = EndedPointer(_NEVER_VISIBLE)
        ended.id = pointer
        return ended


class Pointers:
    """A set of transactions that takes bounded memory, and so may count further old ones."""

    def __init__(self) -> None:
        self._ids: set[int] = set()
        self._floor = -1
        """Bounds the memory: all transactions up to this one count."""

    def add(self, pointer: int) -> None:
        self._ids.add(pointer)
        if len(self._ids) > _POINTERS_MAX:
            oldest = sorted(self._ids.copy())[: _POINTERS_MAX // 2]
            self._floor = max([self._floor, *oldest])
            self._ids.difference_update(oldest)

    def __contains__(self, pointer: int) -> bool:
        return pointer in self._ids or pointer <= self._floor
