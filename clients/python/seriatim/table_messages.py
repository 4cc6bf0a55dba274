"""The fields of TABLES.md: checks and encodes arguments, and decodes results and failures."""

from __future__ import annotations

import functools
from typing import Literal, NamedTuple, Optional, Union

from . import arguments, errors
from .errors import InvalidArgument, ProtocolError, SeriatimError
from .wire import Reader, sized, varint

Data = Union[str, bytes, bytearray, memoryview]
"""A key, value or payload. Text is stored as UTF-8."""

WRITE, GET, COUNT, SCAN, COMMIT, ABORT, SETTLE = (bytes((code,)) for code in range(7))
PUT, DELETE, ADD, SET, EMIT = (bytes((code,)) for code in range(5))
OPEN, POLL, ACKNOWLEDGE, FIRST_COPY, REMOVE = (bytes((code,)) for code in range(5))

_NAME_BYTES_MAX = 255
_KEY_BYTES_MAX = 16 << 10
_TIMEOUT_SECONDS_MAX = 24 * 3600
_FAILURES = {1: errors.Overloaded, 3: errors.TransactionLost, 4: InvalidArgument, 5: errors.Unavailable, 9: errors.Forbidden}


def name(value: str, what: str = "a table name") -> bytes:
    return _known_name(value, what) if type(value) is str else _name(value, what)


def _name(value: str, what: str) -> bytes:
    encoded = arguments.utf8(what, value)
    if len(encoded) > _NAME_BYTES_MAX:
        raise InvalidArgument(f"{what} must have at most {_NAME_BYTES_MAX} bytes, not {len(encoded)}")
    return sized(encoded)


_known_name, _site = functools.lru_cache(256)(_name), functools.lru_cache(256)(varint)


def key(value: Data) -> bytes:
    encoded = (
        value if type(value) is bytes else value.encode() if type(value) is str and value.isascii() else arguments.key(value)
    )
    if len(encoded) > _KEY_BYTES_MAX:
        raise InvalidArgument(f"a key must have at most {_KEY_BYTES_MAX} bytes, not {len(encoded)}")
    return encoded


def i64(what: str, value: int) -> bytes:
    number = arguments.integer(what, value)
    if not -(2**63) <= number < 2**63:
        raise InvalidArgument(f"{what} must be between {-(2**63)} and {2**63 - 1}")
    return number.to_bytes(8, "little", signed=True)


def lifetime(timeout: Optional[float]) -> bytes:
    if timeout is None:
        return b"\0"
    if arguments.positive_seconds("timeout", timeout) > _TIMEOUT_SECONDS_MAX:
        raise InvalidArgument(f"timeout must be at most {_TIMEOUT_SECONDS_MAX} seconds")
    return varint(arguments.milliseconds("timeout", timeout))


def begin(
    timeout: Optional[float], serializable: bool = False, label: Optional[str] = None, run: int = 0, site: int = 0
) -> bytes:
    flags = b"\1" if arguments.flag("serializable", serializable) else b"\0"
    named = b"\0" if label is None else sized(arguments.label(label).encode())
    return flags + lifetime(timeout) + varint(run) + _site(site) + named


def once(begin: bytes) -> bytes:
    return bytes((begin[0] | 2,)) + begin[1:]


class Failure(NamedTuple):
    error: SeriatimError
    at_once: bool
    pause: float


def read_failure(reply: Reader, pointer: int) -> Optional[Failure]:
    """None if a result follows. The error of Again is `Overloaded`."""
    kind = reply.u8()
    if kind == 0:
        return None
    flags, pause_ms, message = reply.u8(), reply.varint(), reply.text()
    error: SeriatimError
    if kind == 2:
        table, lost, is_range, winner = reply.text(), reply.sized(), bool(reply.u8()), reply.u64()
        error = errors.Conflict(0, reply.varint(), winner or None, reply.text())
        error.table, error.key, error.is_range = table, lost, is_range
    elif kind == 7:
        error, flags = errors.UnknownOutcome(pointer), 0
        error.args = (message,)
    elif kind == 8:
        error = errors.FeedError(message, {1: "gone", 2: "restored"}.get(reply.u8(), "other"), reply.text() or None)
    else:
        error = _FAILURES.get(kind, errors.StoreFailed)(message)
    error.retryable = bool(flags & 1)
    return Failure(error, bool(flags & 2), pause_ms / 1000)


def read_pointer(reply: Reader, expected: int = 0) -> int:
    pointer = reply.u64()
    if pointer == 0 or expected and pointer != expected:
        raise ProtocolError(f"the reply is for another transaction, {pointer}")
    return pointer


def read_value(reply: Reader) -> Optional[bytes]:
    return reply.sized() if reply.u8() else None


def as_text(value: Optional[bytes]) -> Optional[str]:
    return None if value is None else value.decode()


def _as_counter(value: Optional[bytes]) -> int:
    if value is None or len(value) != 8:
        raise InvalidArgument("the value is no counter: it does not have 8 bytes")
    return int.from_bytes(value, "big", signed=True)


class Entry(NamedTuple):
    """A row of a scan."""

    key: bytes
    value: bytes

    @property
    def counter(self) -> int:
        """The value as a number, in a table of counters."""
        return _as_counter(self.value)


class TableInfo(NamedTuple):
    name: str
    counters: bool
    time_to_live: Optional[float]
    """In seconds."""


def read_table(reply: Reader) -> TableInfo:
    return TableInfo(reply.text(), bool(reply.u8()), reply.varint() / 1000 if reply.u8() else None)


class Change(NamedTuple):
    """A committed write. A put has a `value`, and an add an `amount`."""

    table: str
    key: bytes
    kind: Literal["put", "delete", "add"]
    value: Optional[bytes] = None
    amount: Optional[int] = None

    @property
    def counter(self) -> int:
        """The number of a `set_counter`, which arrives as a put."""
        return _as_counter(self.value)


class Message(NamedTuple):
    topic: str
    payload: bytes


class _CommittedFields(NamedTuple):
    position: str
    pointer: int
    time: float
    """In seconds since the Unix epoch."""
    label: str
    changes: list[Change]
    messages: list[Message]


class Committed(_CommittedFields):
    """A transaction in the feed."""

    # It is no field of the tuple, because programs may unpack the six fields.
    token_name: str = ""
    """The name of the token that has made the commit, or empty."""


def read_committed(reply: Reader) -> Committed:
    position, _, token_name = reply.text().partition(" ")
    committed = Committed(position, reply.u64(), reply.varint() / 1000, reply.text(), [], [])
    committed.token_name = token_name
    for _ in range(reply.varint()):
        kind, where, data = reply.take(1), reply.text(), reply.sized()
        if kind == EMIT:
            committed.messages.append(Message(where, data))
        elif kind == PUT:
            committed.changes.append(Change(where, data, "put", reply.sized()))
        elif kind == DELETE:
            committed.changes.append(Change(where, data, "delete"))
        elif kind == ADD:
            committed.changes.append(Change(where, data, "add", amount=reply.i64()))
        else:
            raise ProtocolError(f"unknown kind of write {kind[0]} in the feed")
    return committed
