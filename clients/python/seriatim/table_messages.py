"""The fields of TABLES.md: checks and encodes arguments, and decodes results and failures."""

import functools
import math
import struct
from collections.abc import Callable, Iterable
from typing import Any, Literal, NamedTuple, get_args

from . import arguments, errors, tuples
from .errors import InvalidArgument, ProtocolError, SeriatimError
from .wire import Reader, sized, u64, varint
from .xxh3 import change_id

Data = str | bytes | bytearray | memoryview
"""A value or payload. Text is stored as UTF-8."""
Key = Data | tuple[tuples.Element, ...]
"""A key, or a bound of a range. A tuple is stored as `pack` encodes it."""

WRITE, GET, COUNT, SCAN, COMMIT, ABORT, SETTLE, QUERY = (bytes((code,)) for code in range(8))
MANAGE, FINISH, CANCEL, RETRY, FAILED = (bytes((code,)) for code in (9, *range(11, 15)))
PUT, DELETE, ADD, SET, EMIT, PUT_EXPIRING, ENQUEUE_WITHOUT_ID, ENQUEUE = (bytes((code,)) for code in range(8))
INSERT, EXPECT, ADD_WITHIN, CLAIM, ADD_AND_GET, APPEND = (bytes((code,)) for code in range(8, 14))
ABSENT, PRESENT, VALUE = (bytes((code,)) for code in range(3))
OPEN, POLL, ACKNOWLEDGE, FIRST_COPY, REMOVE, CONSUME, WATCH = (bytes((code,)) for code in range(7))
CREATE, EMPTY, DROP = (bytes((code,)) for code in range(3))
SNAPSHOT_POINTER = 1
"""The pointer in a reply for which the server has begun no transaction."""

_i64: Callable[[int], bytes] = struct.Struct("<q").pack
_NAME_BYTES_MAX = 255
KEY_BYTES_MAX = 16 << 10
_CURSOR_BYTES_MAX = 2 * KEY_BYTES_MAX
_RESULT_BYTES_MAX = 64 << 10
_TIMEOUT_SECONDS_MAX = 24 * 3600
_FAILURES = {
    1: errors.Overloaded,
    3: errors.TransactionLost,
    4: InvalidArgument,
    5: errors.Unavailable,
    9: errors.Forbidden,
    10: errors.Unsupported,
    12: errors.IdempotencyKeyReused,
}
_CONDITIONS: tuple[errors.Condition, ...] = get_args(errors.Condition)
_FEED_REASONS = {1: "gone", 2: "restored", 4: "cleared"}


def name(value: str, what: str = "a table name") -> bytes:
    return _known_name(value, what) if type(value) is str else _name(value, what)


def _name(value: str, what: str) -> bytes:
    encoded = arguments.utf8(what, value)
    if len(encoded) > _NAME_BYTES_MAX:
        raise InvalidArgument(f"{what} must have at most {_NAME_BYTES_MAX} bytes, not {len(encoded)}")
    return sized(encoded)


_known_name, _site = functools.lru_cache(256)(_name), functools.lru_cache(256)(varint)


def queue(value: str) -> bytes:
    return name(value, "a queue name")


def is_tuple(value: object) -> bool:
    """Whether a key is packed. A subclass of tuple with `__bytes__` has an encoding of its own."""
    return isinstance(value, tuple) and not hasattr(type(value), "__bytes__")


def key(value: Any) -> bytes:
    if type(value) is bytes:
        encoded = value
    elif type(value) is str and value.isascii():
        encoded = value.encode()
    elif type(value) in (int, float):
        raise errors.WrongType(f"a key must be str, bytes or a tuple, not {type(value).__name__}: pass (number,)")
    elif value is None:
        raise errors.WrongType("a key must be str, bytes or a tuple, not None: check the lookup that has given the key")
    elif isinstance(value, list) and not hasattr(type(value), "__bytes__"):
        raise errors.WrongType(
            f"a key must be str, bytes or a tuple, not {type(value).__name__}: "
            "pass a tuple for a key of several parts, or else one key in each call"
        )
    else:
        encoded = tuples.pack(value) if is_tuple(value) else arguments.key(value)
    if len(encoded) > KEY_BYTES_MAX:
        raise InvalidArgument(f"a key must have at most {KEY_BYTES_MAX} bytes, not {len(encoded)}")
    return encoded


def keys(values: Iterable[Key]) -> list[bytes]:
    return [sized(key(value)) for value in arguments.collection("keys", values)]


def optional(data: bytes | None) -> bytes:
    return b"\0" if data is None else b"\1" + sized(data)


def cursor(value: str | None) -> str:
    """Applications pass on what their own users send, so even a huge cursor must be an ordinary invalid argument."""
    if value is not None and len(arguments.utf8("cursor", value)) > _CURSOR_BYTES_MAX:
        raise InvalidArgument("the cursor is too long: pass that of an earlier page, or None for the first page")
    return value or ""


def idempotency_key(value: Any) -> bytes:
    encoded = tuples.pack(value) if is_tuple(value) else arguments.key(value)
    if not 0 < len(encoded) <= _NAME_BYTES_MAX:
        raise InvalidArgument(f"idempotency_key must have 1 to {_NAME_BYTES_MAX} bytes, not {len(encoded)}")
    return sized(encoded)


def request(fingerprint: Data | None, write: bytes | None) -> bytes:
    """The kind and the hash of the request that an idempotency key stands for: a single write, or else a run."""
    if write is not None:
        return b"\2" + u64(change_id(write))
    return b"\0" + u64(0) if fingerprint is None else b"\1" + u64(change_id(arguments.key(fingerprint, "fingerprint")))


def result(value: Data) -> bytes:
    encoded = arguments.key(value, "result")
    if len(encoded) > _RESULT_BYTES_MAX:
        raise InvalidArgument(f"a result has at most {_RESULT_BYTES_MAX} bytes, not {len(encoded)}: put it into a table")
    return sized(encoded)


def time_to_live(seconds: float) -> bytes:
    """Rounded up to milliseconds, but not for the error of a float such as 0.07 * 1000."""
    milliseconds = max(math.ceil(round(arguments.positive_seconds("time_to_live", seconds) * 1000, 6)), 1)
    if milliseconds >> 64:
        raise InvalidArgument(f"time_to_live must be at most {2**64 // 1000} seconds: pass None for no expiry")
    return varint(milliseconds)


def create(table: str, counters: bool, seconds: float | None) -> bytes:
    """The fields of a Manage that creates a table."""
    expiry = b"\0" if seconds is None else b"\1" + time_to_live(seconds)
    return CREATE + name(table) + bytes((arguments.flag("counters", counters),)) + expiry


def i64(what: str, value: int) -> bytes:
    number = value if type(value) is int else arguments.integer(what, value)
    if not -(2**63) <= number < 2**63:
        raise InvalidArgument(f"{what} must be between {-(2**63)} and {2**63 - 1}")
    return _i64(number)


def write(kind: bytes, table: str, row: Key, rest: bytes = b"") -> bytes:
    return b"".join((kind, name(table), sized(key(row)), rest))


def put(table: str, row: Key, value: Data, seconds: float | None) -> bytes:
    encoded = sized(arguments.key(value, "value"))
    if seconds is None:
        return write(PUT, table, row, encoded)
    return write(PUT_EXPIRING, table, row, encoded + time_to_live(seconds))


def insert(table: str, row: Key, value: Data) -> bytes:
    return write(INSERT, table, row, sized(arguments.key(value, "value")))


def add(table: str, row: Key, amount: int, at_least: int | None, at_most: int | None) -> bytes:
    if at_least is None and at_most is None:
        return write(ADD, table, row, i64("amount", amount))
    return write(ADD_WITHIN, table, row, _bounded(amount, at_least, at_most))


def add_and_get(table: str, row: Key, amount: int, at_least: int | None, at_most: int | None) -> bytes:
    return write(ADD_AND_GET, table, row, _bounded(amount, at_least, at_most))


def _bounded(amount: int, at_least: int | None, at_most: int | None) -> bytes:
    floor, ceiling = -(2**63) if at_least is None else at_least, 2**63 - 1 if at_most is None else at_most
    numbers = i64("amount", amount) + i64("at_least", floor) + i64("at_most", ceiling)
    if floor > ceiling:
        raise InvalidArgument(f"at_least is {floor}, and above at_most, which is {ceiling}: swap the two")
    return numbers


def append(table: str, prefix: tuple[tuples.Element, ...], value: Data) -> bytes:
    if not is_tuple(prefix):
        raise arguments.wrong_type("the prefix of an append", 'a tuple, such as ("alice",) or ()', prefix)
    return write(APPEND, table, prefix, sized(arguments.key(value, "value")))


def enqueue(table: str, payload: Data, delay: float, job_id: str | None = None) -> bytes:
    head = ENQUEUE_WITHOUT_ID + queue(table) if job_id is None else ENQUEUE + queue(table) + sized(job_id.encode())
    return b"".join((head, sized(arguments.key(payload, "payload")), varint(arguments.milliseconds("delay", delay))))


def lifetime(timeout: float | None) -> bytes:
    if timeout is None:
        return b"\0"
    if arguments.positive_seconds("timeout", timeout) > _TIMEOUT_SECONDS_MAX:
        raise InvalidArgument(f"timeout must be at most {_TIMEOUT_SECONDS_MAX} seconds")
    return varint(arguments.milliseconds("timeout", timeout))


def begin(timeout: float | None, serializable: bool = False, label: str | None = None, run: int = 0, site: int = 0) -> bytes:
    return begins(timeout, serializable, label, run, site)[0]


def begins(timeout: float | None, serializable: bool, label: str | None, run: int, site: int) -> tuple[bytes, bytes]:
    """The begin of a run's attempt, and that of a spare with the same options."""
    flags = b"\1" if arguments.flag("serializable", serializable, default=True) else b"\0"
    named = b"\0" if label is None else sized(arguments.label(label).encode())
    head = flags + lifetime(timeout)
    return b"".join((head, varint(run), _site(site), named)), head + b"\0\0" + named


def once(begin: bytes) -> bytes:
    return bytes((begin[0] | 2,)) + begin[1:]


class Failure(NamedTuple):
    error: SeriatimError
    at_once: bool
    pause: float


def read_failure(reply: Reader, pointer: int) -> Failure | None:
    """None if a result follows. The error of Again is `Overloaded`."""
    kind = reply.u8()
    if kind == 0:
        return None
    flags, pause_ms, message = reply.u8(), reply.varint(), reply.text()
    error: SeriatimError
    if kind == 2:
        table, lost, is_range, winner = reply.text(), reply.sized(), bool(reply.u8()), reply.u64()
        error = errors.Conflict(0, reply.varint(), winner or None, reply.text())
        error.table, error.key, error.is_range, error._readable_key = table, lost, is_range, tuples.readable(lost)
    elif kind == 7:
        error, flags = errors.UnknownOutcome(pointer), 0
        error.args = (message,)
    elif kind == 8:
        reason = _FEED_REASONS.get(reply.u8(), "other")
        advice = "; pass drops=True to get such a commit, with `cleared` set" if reason == "cleared" else ""
        error = errors.FeedError(message + advice, reason, reply.text() or None)
    elif kind == 11:
        error = errors.AlreadyCommitted(message, reply.sized())
    elif kind == 13:
        code = reply.u8()
        if code >= len(_CONDITIONS):
            raise ProtocolError(f"unknown kind of condition {code}")
        place = reply.text(), reply.sized()
        error = errors.ConditionFailed(message, _CONDITIONS[code], *place, bool(reply.u8()), read_value(reply))
    else:
        error = _FAILURES.get(kind, errors.StoreFailed)(message)
    error.retryable = bool(flags & 1)
    return Failure(error, bool(flags & 2), pause_ms / 1000)


def read_pointer(reply: Reader, expected: int = 0) -> int:
    pointer = reply.u64()
    if pointer == 0 or expected and pointer != expected:
        raise ProtocolError(f"the reply is for another transaction, {pointer}")
    return pointer


def read_value(reply: Reader) -> bytes | None:
    return reply.sized() if reply.u8() else None


def as_text(value: bytes | None) -> str | None:
    return None if value is None else value.decode()


def _as_counter(value: bytes | None) -> int:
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

    @property
    def key_tuple(self) -> tuple[Any, ...]:
        """The key, if it was written as a tuple."""
        return tuples.unpack(self.key)


class Page(NamedTuple):
    entries: list[Entry]
    cursor: str | None
    """The argument `cursor` for the next page, or None after the last page. It is safe in a URL."""


class TableInfo(NamedTuple):
    name: str
    counters: bool
    time_to_live: float | None
    """In seconds."""


def read_table(reply: Reader) -> TableInfo:
    return TableInfo(reply.text(), bool(reply.u8()), reply.varint() / 1000 if reply.u8() else None)


class Change(NamedTuple):
    """A committed write. A put has a `value`, and an add an `amount`."""

    table: str
    key: bytes
    kind: Literal["put", "delete", "add"]
    value: bytes | None = None
    amount: int | None = None

    @property
    def counter(self) -> int:
        """The number of a `set_counter`, which arrives as a put."""
        return _as_counter(self.value)

    @property
    def key_tuple(self) -> tuple[Any, ...]:
        """The key, if it was written as a tuple."""
        return tuples.unpack(self.key)


class Cleared(NamedTuple):
    """A table whose rows a commit has removed."""

    table: str
    dropped: bool
    """Whether the table itself is gone too."""


class Piece(NamedTuple):
    """The place of a piece in a commit that was too much for one transaction of a consumer."""

    number: int
    """From 1."""
    is_last: bool


class Message(NamedTuple):
    topic: str
    payload: bytes


class _CommittedFields(NamedTuple):
    position: str
    """The position to store or acknowledge once this commit is processed."""
    pointer: int
    """The transaction's ID."""
    time: float
    """In seconds since the Unix epoch."""
    label: str
    changes: list[Change]
    messages: list[Message]


class Committed(_CommittedFields):
    """A transaction in the feed."""

    # These are no fields of the tuple, because programs may unpack the six fields.
    token_name: str = ""
    """The name of the token that has made the commit, or empty."""
    cleared: Cleared | None = None
    """The table that the commit has emptied or dropped. Such a commit has no changes."""
    is_copy = False
    """Whether the changes are rows of a consumer's first copy, and not the writes of one transaction."""
    piece: Piece | None = None
    """Set if a consumer gets only some of the commit's changes and messages now. All pieces have the same position."""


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


def read_extended_committed(reply: Reader) -> Committed:
    committed, kind = read_committed(reply), reply.u8()
    if kind in (1, 2):
        committed.cleared = Cleared(reply.text(), dropped=kind == 2)
    elif kind == 3:
        committed.is_copy = True
    elif kind == 4:
        committed.piece = Piece(reply.varint(), bool(reply.u8()))
    elif kind != 0:
        raise ProtocolError(f"unknown kind of commit {kind} in the feed")
    return committed
