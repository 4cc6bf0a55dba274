"""The parts of a Query in TABLES.md: their encoding, and their progress over several replies. Without I/O."""

import bisect
import itertools
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from . import arguments
from . import table_messages as fields
from .errors import InvalidArgument, ProtocolError
from .table_messages import Entry, Key
from .wire import Reader, sized, varint

VALUES, COUNTERS, ENTRIES, KEYS, SIZE, DELETE = (bytes((code,)) for code in range(6))
ITEMS_MAX = 4096
REQUEST_BYTES = 1 << 20
_PARTS_MAX = 256
_PART_HEAD_BYTES_MAX = 264
"""The code of a part, its table's name and its number of keys."""


def fitting(items: list[bytes], start: int, room: int, most: int = ITEMS_MAX) -> list[bytes]:
    """The items from `start` on that go into one request."""
    batch, room = items[start : start + most], min(room, REQUEST_BYTES)
    if batch and sum(map(len, batch)) > room:
        del batch[bisect.bisect(list(itertools.accumulate(map(len, batch))), room) :]
    return batch


class Selection(NamedTuple):
    """A range of a table's keys, and the direction in which it is read."""

    table: bytes
    """The encoded name."""
    prefix: bytes
    start: bytes
    end: bytes | None
    limit: int | None
    reverse: bool
    excludes_start: bool = False
    cursor: str = ""

    def contains(self, key: bytes) -> bool:
        is_past_start = key > self.start or key == self.start and not self.excludes_start
        return is_past_start and (self.end is None or key < self.end) and key.startswith(self.prefix)

    def after(self, key: bytes) -> Selection:
        """The rest of the range for a reader that has reached this key."""
        return self._replace(end=key) if self.reverse else self._replace(start=key, excludes_start=True)

    def encode_range(self) -> bytes:
        """The fields that a Scan and a selection share."""
        return self.table + sized(self.prefix) + sized(self.start) + bytes((self.excludes_start,)) + fields.optional(self.end)

    def encode(self) -> bytes:
        return self.encode_range() + varint(self.limit or 0) + bytes((self.reverse,)) + sized(self.cursor.encode())


def select(
    table: str,
    prefix: Key,
    start: Key | None,
    end: Key | None,
    limit: int | None,
    reverse: bool = False,
) -> Selection:
    """Checks the arguments that name a range."""
    name, packed, stop = fields.name(table), fields.key(prefix), None if end is None else fields.key(end)
    first = b"" if start is None else fields.key(start)
    if (first and not first.startswith(packed)) or (stop is not None and not stop.startswith(packed)):
        raise InvalidArgument("the start or the end of a range lacks its prefix: pass whole keys, or no prefix")
    if fields.is_tuple(prefix) and len(packed) < fields.KEY_BYTES_MAX:
        # The bytes of ("a\0b",) start with those of ("a",), and go on with FF, which starts no element.
        # No key goes on after a prefix of the greatest length, and the server would refuse the longer end.
        stop = packed + b"\xff" if stop is None else min(stop, packed + b"\xff")
    most = None if limit is None else arguments.unsigned("limit", limit)
    return Selection(name, packed, first, stop, most, arguments.flag("reverse", reverse))


class Progress:
    """What the replies so far have brought for one part."""

    def __init__(self) -> None:
        self.items: list[Any] = []
        self.count = 0
        self.cursor = ""
        self.is_finished = False
        self.is_page = False
        self.limited_table: bytes | None = None
        """The encoded name of the table, if the part is a range with a limit."""

    def encode(self, room: int, keys_max: int) -> tuple[bytes, int, bool]:
        """The next request for the part, the number of keys in it, and whether it asks for all that is missing."""
        raise NotImplementedError

    def read(self, reply: Reader) -> None:
        raise NotImplementedError


class KeysProgress(Progress):
    def __init__(self, head: bytes, keys: list[bytes], read_item: Callable[[Reader], object]) -> None:
        super().__init__()
        self._head, self._keys, self._read_item = head, keys, read_item
        self._asked = 0
        self.is_finished = not keys

    def encode(self, room: int, keys_max: int) -> tuple[bytes, int, bool]:
        asked = fitting(self._keys, self.count, room - _PART_HEAD_BYTES_MAX, keys_max) or [self._keys[self.count]]
        self._asked = len(asked)
        return b"".join((self._head, varint(len(asked)), *asked)), len(asked), self.count + len(asked) == len(self._keys)

    def read(self, reply: Reader) -> None:
        count = reply.varint()
        if count > self._asked:
            raise ProtocolError(f"received {count} values for {self._asked} keys")
        self.items += [self._read_item(reply) for _ in range(count)]
        self.count += count
        self.is_finished = self.count == len(self._keys)


class RangeProgress(Progress):
    def __init__(self, kind: bytes, selection: Selection, is_page: bool = False) -> None:
        super().__init__()
        self._kind, self._selection = kind, selection
        self.is_page = is_page
        self.limited_table = None if selection.limit is None else selection.table
        self.cursor = selection.cursor
        self.is_finished = selection.limit == 0  # On the wire, 0 means all keys.

    def encode(self, room: int, keys_max: int) -> tuple[bytes, int, bool]:
        limit = self._selection.limit
        rest = self._selection._replace(limit=None if limit is None else limit - self.count, cursor=self.cursor)
        return self._kind + rest.encode(), 0, True

    def read(self, reply: Reader) -> None:
        self.cursor, count, limit = reply.text(), reply.varint(), self._selection.limit
        self.count += count
        if limit is not None and self.count > limit:
            raise ProtocolError(f"received {self.count} keys for a limit of {limit}")
        if self._kind == ENTRIES:
            self.items += [Entry(reply.sized(), reply.sized()) for _ in range(count)]
        elif self._kind == KEYS:
            self.items += [reply.sized() for _ in range(count)]
        self.is_finished = not self.cursor or self.count == limit


class Part[T]:
    """One read of several that share a request. The functions of `seriatim.parts` make it, and it may be used many times."""

    def __init__(self, start: Callable[[], Progress], result: Callable[[Progress], T]) -> None:
        self._start, self._result = start, result


def range_part[T](kind: bytes, selection: Selection, result: Callable[[Progress], T], is_page: bool = False) -> Part[T]:
    return Part(lambda: RangeProgress(kind, selection, is_page), result)


def results(parts: Sequence[Part[Any]], found: list[Progress]) -> tuple[Any, ...]:
    return tuple([part._result(progress) for part, progress in zip(parts, found)])


def _limit_mark(parts: list[Progress]) -> list[bytes]:
    """The limit mark for these parts, if one of them has a limit. Only a page has to know whether further keys follow."""
    tables = [part.limited_table for part in parts if part.limited_table]
    return [VALUES + tables[0] + varint(0)] if tables and not any(part.is_page for part in parts) else []


class Query:
    """The action for the first of the unfinished parts, as many as fit into one request."""

    def __init__(self, unfinished: list[Progress], room: int) -> None:
        self._parts: list[Progress] = []
        encoded = _limit_mark(unfinished[:_PARTS_MAX])
        self._has_mark = bool(encoded)
        parts_max = _PARTS_MAX - len(encoded)
        self.is_complete = len(unfinished) <= parts_max
        """Whether it asks for all that is missing."""
        room, keys_left = min(room, REQUEST_BYTES) - sum(map(len, encoded)), ITEMS_MAX
        for part in unfinished[:parts_max]:
            data, keys, is_whole = part.encode(room, keys_left)
            if self._parts and (len(data) > room or keys > keys_left):
                self.is_complete = False
                break
            self._parts.append(part)
            encoded.append(data)
            room, keys_left = room - len(data), keys_left - keys
            self.is_complete &= is_whole
        self.action = b"".join((fields.QUERY, varint(len(encoded)), *encoded))

    def _state(self) -> list[tuple[int, str, bool]]:
        return [(part.count, part.cursor, part.is_finished) for part in self._parts]

    def read(self, reply: Reader) -> None:
        before = self._state()
        if self._has_mark and reply.varint():
            raise ProtocolError("received values for no keys")
        for part in self._parts:
            if reply.more():
                part.read(reply)
        reply.end()
        if self._state() == before:
            raise ProtocolError("the reply to a query makes no progress")
