"""A follower of the feed, without I/O."""

from __future__ import annotations

import copy
import time
from collections import deque
from collections.abc import Iterator, Sequence
from operator import length_hint
from typing import Any, Callable, NamedTuple, Optional

from . import arguments
from . import table_messages as fields
from .base import BaseClient
from .errors import InvalidArgument
from .messages import Op
from .session import Ask, Steps
from .table_messages import Committed, Failure
from .table_requests import abort, exchange, result
from .table_transaction import View
from .wire import Reader, sized, varint

_WAIT_SECONDS_MAX = 10.0


def _text(what: str, value: str) -> bytes:
    if value == "":  # On the wire that means none, and the follower would miss entries.
        raise InvalidArgument(f"{what} must not be empty")
    return fields.name(value, what)


def _abort_copy(reply: Reader) -> Optional[Ask]:
    reply.sized()
    if reply.u8():
        return None
    reply.sized()
    return abort(fields.read_pointer(reply))


def remove_holder(client: BaseClient[Any], name: str) -> Steps[None]:
    _text("holder", name)
    return Following(client, name)._request(fields.REMOVE, bytes, Reader.end)


class _Place(NamedTuple):
    """A follower's state. One assignment replaces it, so neither another thread nor an interrupt finds half a change."""

    cursor: bytes = b""
    unread: Iterator[Committed] = iter(())
    """The rest of the last batch. Its iterator is written in C, so callers take from it atomically, without a lock."""
    positions: Sequence[str] = ("",)
    """The position before each commit of that batch, and then that of the cursor."""


class Following:
    def __init__(self, client: BaseClient[Any], holder: Optional[str]) -> None:
        self._client = client
        self._holder = b"\0" if holder is None else _text("holder", holder)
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
        read: Callable[[Reader], Optional[list[Committed]]],
        start: Optional[_Place] = None,
    ) -> Steps[None]:
        """The reply to a request with a `start` is dropped if a signal handler has moved the follower from there."""
        place = start or self._place

        def read_failure(reply: Reader, pointer: int) -> Optional[Failure]:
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
            late = _abort_copy if action == fields.FIRST_COPY else None
            return Ask(Op.FOLLOW, action + self._holder + sized(place.cursor) + rest(), late)

        result((yield from exchange(ask, read_failure)))

    def _open(self, after: Optional[str]) -> Steps[None]:
        position = b"\0" if after is None else _text("after", after)
        return self._request(fields.OPEN, lambda: position, Reader.end)

    def _acknowledge(self, position: str) -> Steps[None]:
        encoded = _text("position", position)
        # On a copy, so that it need not wait for another caller's poll, and cannot put an older cursor back.
        return copy.copy(self)._request(fields.ACKNOWLEDGE, lambda: encoded, Reader.end)

    def _first_copy(self, view: View, timeout: Optional[float]) -> Steps[None]:
        def read(reply: Reader) -> None:
            view._begun(fields.read_pointer(reply))

        return self._request(fields.FIRST_COPY, lambda: fields.lifetime(timeout), read)

    def _polls(self, wait: float) -> Iterator[tuple[Steps[None], float]]:
        """Calls with their timeouts, until there is a transaction or `wait` is over."""
        until = time.monotonic() + arguments.seconds("wait", wait)
        while not length_hint((place := self._place).unread):
            seconds = min(max(until - time.monotonic(), 0), _WAIT_SECONDS_MAX)
            yield self._poll(place, time.monotonic() + seconds), self._client._deadline(seconds, None)
            if time.monotonic() >= until:
                return

    def _poll(self, start: _Place, until: float) -> Steps[None]:
        def read(reply: Reader) -> list[Committed]:
            return reply.each(fields.read_committed)

        return self._request(
            fields.POLL, lambda: varint(arguments.milliseconds("wait", max(until - time.monotonic(), 0))), read, start
        )
