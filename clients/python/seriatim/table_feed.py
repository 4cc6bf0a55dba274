"""A follower of the feed, its filter, and the wait for a change of one key. Without I/O."""

import copy
import math
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from operator import length_hint
from typing import Any, NamedTuple

from . import arguments
from . import table_messages as fields
from .base import BaseClient
from .errors import InvalidArgument
from .messages import Op
from .session import Ask, Steps
from .table_messages import Committed, Data, Failure, Key
from .table_requests import abort, exchange, result
from .table_transaction import View
from .wire import Reader, sized, varint

WAIT_SECONDS_MAX = 10.0
_SELECTORS_MAX = 256
_BYTES_PREFIX, _TUPLE_PREFIX, _TOPIC = (bytes((code,)) for code in range(3))
_DROPS, _NO_COPY, _PIECES = 1, 2, 4

TableFilter = Iterable[str | tuple[str, Key]]
"""Names of tables, or pairs of a name and a prefix."""


def nonempty(what: str, value: str) -> bytes:
    """Encodes a holder's name or a position."""
    if value == "":  # On the wire that means none, and the follower would miss entries.
        raise InvalidArgument(f"{what} must not be empty")
    return fields.name(value, what)


def wait_until(until: float) -> bytes:
    """The wait of a request that is sent now."""
    return varint(arguments.milliseconds("wait", max(until - time.monotonic(), 0)))


def read_failure(reply: Reader, pointer: int) -> Failure | None:
    """For a request without a cursor."""
    reply.sized()
    return fields.read_failure(reply, pointer)


def abort_late(reply: Reader) -> Ask | None:
    """Aborts the transaction of an abandoned FirstCopy or Consume."""
    reply.sized()
    if reply.u8():
        return None
    reply.sized()
    pointer = reply.u64()
    return abort(pointer) if pointer else None


def _table_selector(selected: object) -> bytes:
    if isinstance(selected, str):
        return _BYTES_PREFIX + fields.name(selected) + sized(b"")
    if not isinstance(selected, (tuple, list)) or len(selected) != 2:
        raise arguments.wrong_type("each item of tables", "a table's name, or a pair of a name and a prefix", selected)
    table, prefix = selected
    return (_TUPLE_PREFIX if fields.is_tuple(prefix) else _BYTES_PREFIX) + fields.name(table) + sized(fields.key(prefix))


class Filter:
    """The flags and selectors of an extended request."""

    def __init__(
        self,
        tables: TableFilter | None = None,
        topics: Iterable[str] | None = None,
        drops: bool = False,
        copy: bool = True,
        pieces: bool = False,
    ) -> None:
        self._flags = _DROPS * arguments.flag("drops", drops) | _PIECES * arguments.flag("pieces", pieces)
        self._flags |= _NO_COPY * (not arguments.flag("copy", copy, default=True))
        self._selectors: list[bytes] = []
        if tables is not None:
            self._selectors += map(_table_selector, arguments.collection("tables", tables))
        if topics is not None:
            self._selectors += (_TOPIC + fields.name(topic, "a topic") for topic in arguments.collection("topics", topics))
        if not self._selectors and (tables is not None or topics is not None):
            raise InvalidArgument("the filter selects nothing: name a table or a topic, or leave out both to get everything")
        if len(self._selectors) > _SELECTORS_MAX:
            raise InvalidArgument(f"a filter has at most {_SELECTORS_MAX} tables and topics: use shorter prefixes, or none")

    def is_default(self) -> bool:
        return not self._flags and not self._selectors

    def encode(self) -> bytes:
        return b"".join((bytes((self._flags,)), varint(len(self._selectors)), *self._selectors))


def remove_holder(client: BaseClient[Any], name: str) -> Steps[None]:
    nonempty("holder", name)
    return Following(client, name, Filter())._request(fields.REMOVE, bytes, Reader.end)


class Watch:
    """The requests of one `wait_for_change`."""

    def __init__(self, client: BaseClient[Any], table: str, key: Key, seen: Data | None, timeout: float | None) -> None:
        self._client = client
        self.value = self._seen = None if seen is None else arguments.key(seen, "seen value")
        watched = fields.name(table) + sized(fields.key(key)) + fields.optional(self._seen)
        self._head = fields.WATCH + b"\0\0" + Filter().encode() + watched
        self._until = math.inf if timeout is None else time.monotonic() + arguments.seconds("timeout", timeout)

    def calls(self) -> Iterator[tuple[Steps[None], float]]:
        """Calls with their timeouts, until `value` has changed or the timeout is over."""
        while self.value == self._seen:
            seconds = min(max(self._until - time.monotonic(), 0), WAIT_SECONDS_MAX)
            yield self._watch(time.monotonic() + seconds), self._client._deadline(seconds, None)
            if time.monotonic() >= self._until:
                return

    def _watch(self, until: float) -> Steps[None]:
        reply = result((yield from exchange(lambda: Ask(Op.EXTENDED_FOLLOW, self._head + wait_until(until)), read_failure)))
        reply.text()
        self.value = fields.read_value(reply)


class _Place(NamedTuple):
    """A follower's state. One assignment replaces it, so neither another thread nor an interrupt finds half a change."""

    cursor: bytes = b""
    unread: Iterator[Committed] = iter(())
    """The rest of the last batch. Its iterator is written in C, so callers take from it atomically, without a lock."""
    positions: Sequence[str] = ("",)
    """The position before each commit of that batch, and then that of the cursor."""


class Following:
    def __init__(self, client: BaseClient[Any], holder: str | None, selected: Filter) -> None:
        self._client = client
        self._op, self._filter = (Op.FOLLOW, b"") if selected.is_default() else (Op.EXTENDED_FOLLOW, selected.encode())
        self._holder = b"\0" if holder is None else nonempty("holder", holder)
        self._place = _Place()

    @property
    def position(self) -> str:
        """The position up to which it has returned every transaction: the argument of `after` and `acknowledge`."""
        place = self._place
        return place.positions[-1 - length_hint(place.unread)]

    def _request(
        self,
        action: bytes,
        rest: Callable[[], bytes],
        read: Callable[[Reader], list[Committed] | None],
        start: _Place | None = None,
    ) -> Steps[None]:
        """The reply to a request with a `start` is dropped if a signal handler has moved the follower from there."""
        place = start or self._place

        def read_failure(reply: Reader, pointer: int) -> Failure | None:
            nonlocal place
            old, cursor, failure = place, reply.sized() or place.cursor, fields.read_failure(reply, pointer)
            if failure is None:
                fetched, commits = reply.text(), read(reply) or []
                positions = self.position, *(commit.position for commit in commits[:-1]), fetched
                place = _Place(cursor, iter(deque(commits)), positions)
            else:
                place = place._replace(cursor=cursor)
            self._place = place if self._place is old or start is None and failure is None else self._place
            return failure

        def ask() -> Ask:
            late = abort_late if action == fields.FIRST_COPY else None
            return Ask(self._op, action + self._holder + sized(place.cursor) + self._filter + rest(), late)

        result((yield from exchange(ask, read_failure)))

    def _open(self, after: str | None) -> Steps[None]:
        position = b"\0" if after is None else nonempty("after", after)
        return self._request(fields.OPEN, lambda: position, Reader.end)

    def _acknowledge(self, position: str) -> Steps[None]:
        encoded = nonempty("position", position)
        # On a copy, so that it need not wait for another caller's poll, and cannot put an older cursor back.
        return copy.copy(self)._request(fields.ACKNOWLEDGE, lambda: encoded, Reader.end)

    def _first_copy(self, view: View, timeout: float | None) -> Steps[None]:
        def read(reply: Reader) -> None:
            view._begun(fields.read_pointer(reply))

        return self._request(fields.FIRST_COPY, lambda: fields.lifetime(timeout), read)

    def _polls(self, wait: float) -> Iterator[tuple[Steps[None], float]]:
        """Calls with their timeouts, until there is a transaction or `wait` is over."""
        until = time.monotonic() + arguments.seconds("wait", wait)
        while not length_hint((place := self._place).unread):
            seconds = min(max(until - time.monotonic(), 0), WAIT_SECONDS_MAX)
            yield self._poll(place, time.monotonic() + seconds), self._client._deadline(seconds, None)
            if time.monotonic() >= until:
                return

    def _poll(self, start: _Place, until: float) -> Steps[None]:
        def read(reply: Reader) -> list[Committed]:
            return reply.each(fields.read_committed if self._op is Op.FOLLOW else fields.read_extended_committed)

        return self._request(fields.POLL, lambda: wait_until(until), read, start)
