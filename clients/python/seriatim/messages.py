"""Encodes request bodies and decodes reply bodies."""

import math
import struct
import time
from collections.abc import Callable, Mapping, Sequence
from enum import IntEnum
from typing import NamedTuple

from . import arguments, errors
from .errors import ProtocolError
from .interrupts import reraise_interrupt
from .snapshot import Snapshot
from .status import Cause as Cause
from .status import State as State
from .status import Status as Status
from .wire import Reader, text, u64, varint
from .xxh3 import change_id


class Op(IntEnum):
    """The opcode of a request. The reply's opcode is this plus 0x80."""

    HELLO = 1
    BEGIN = 2
    COMMIT = 3
    ABORT = 4
    INVALIDATE = 5
    STATUS = 6
    SETTLE = 7
    SNAPSHOT = 8
    TIMESTAMPS = 9
    STATE = 10
    PING = 13
    CHECKPOINT = 15
    REGISTER_STORE = 20
    REMOVE_STORE = 21
    CLEAN_BOUND = 22
    STORE_CLEANED = 23
    HOT_IDS = 25
    RECORD = 28
    LEASE_BATCHES = 29
    BATCH_APPLIED = 30
    BATCH_FAILED = 31
    TRANSACTION = 36
    FOLLOW = 37
    TABLES = 38
    EXTENDED_TRANSACTION = 42
    EXTENDED_FOLLOW = 43
    JOB_TRANSACTION = 44
    WORKER = 45


VERSION = 1
WISH_TOKEN_NAMES = b"\2"
"""At the end of a hello, this asks a table server to tell a follower the token of each commit."""
WISH_LASTING_SESSION = b"\4"
"""In the same place, this asks a sequencer to keep the session through a restart or a change of leader."""
LASTING_SILENCE_MAX_SECONDS = 6.0
"""The time within which the client of a lasting session has to give up a silent server."""


def hello(session: int, store: bytes | None, label: str, token: str = "") -> bytes:
    versions = VERSION.to_bytes(2, "little") * 2
    store_id = b"\0" if store is None else b"\1" + store
    return b"SRTM" + versions + u64(session) + store_id + text(label) + text(token)


class Welcome(NamedTuple):
    """The reply to a hello."""

    version: int
    store: bytes
    boot: int
    server_time_ms: int
    body_bytes_max: int
    change_ids_max: int
    begins_max: int
    snapshot_age_ms: int
    grace_ms: int


def read_welcome(reader: Reader) -> Welcome:
    return Welcome(reader.u16(), reader.take(16), reader.u64(), reader.u64(), *(reader.u32() for _ in range(5)))


TABLES = 64
"""The feature bit of a table server."""
SEQUENCER = 0b1101_1011_1111
"""The feature bits that a sequencer must have."""


def read_features(reader: Reader) -> int:
    """The features that follow the fields of `read_welcome`; none if the body ends before them."""
    field = reader.rest()[:8]
    return int.from_bytes(field, "little") if len(field) == 8 else 0


def read_status(reader: Reader) -> Status:
    try:
        state = State(reader.u8())
        if state is State.COMMITTED:
            return Status(state, csn=reader.varint())
        return Status(state, cause=Cause(reader.u8())) if state is State.INVALID else Status(state)
    except ValueError as unknown:
        reraise_interrupt(unknown)
        raise ProtocolError(f"invalid status: {unknown}") from None


class Priority(NamedTuple):
    """What a queued attempt of `run` asks for."""

    since: float
    """When the run first queued, on the monotonic clock."""
    lease: float = 0.0
    reserved: tuple[int, ...] = ()
    reserved_reads: int = 0
    """How many IDs at the end of `reserved` the transaction only reads."""
    is_reader: bool = False
    """Whether the transaction only reads the queue's ID."""

    def encode_reads(self) -> bytes:
        """The fields of the flag READS, without ranges. Empty if the begin does not need that flag."""
        if not self.is_reader and not self.reserved_reads:
            return b""
        return bytes((self.is_reader,)) + varint(self.reserved_reads) + b"\0"

    def encode(self) -> bytes:
        age_ms, lease_ms = (min(int(seconds * 1000), 2**32 - 1) for seconds in (time.monotonic() - self.since, self.lease))
        return varint(age_ms) + varint(lease_ms) + varint(len(self.reserved)) + b"".join(map(u64, self.reserved))


class Begin(NamedTuple):
    """The options of a transaction."""

    long: bool = False
    """A long-running transaction, without change set and conflict detection."""
    deferred: bool = False
    """Nothing is written to any store before the commit."""
    detached: bool = False
    """The transaction outlives this client, and other clients may end it."""
    timeout: float | None = None
    """Seconds until the transaction expires. None: the server's default. 0: never, for LONG transactions only."""
    label: str | None = None
    """The label that conflicts report, instead of the client's."""
    queue: int | None = None
    """The change ID in whose queue the begin waits."""
    priority: Priority | None = None
    registered: bool = False
    """Every store is registered before the transaction writes to it."""


_DEFAULT = Begin()


def begin_options(
    label: str | None,
    timeout: float | None,
    long: bool,
    deferred: bool,
    detached: bool,
    queue: bytes | str | int | None = None,
) -> Begin:
    """Checks the arguments of a transaction."""
    if label is None and timeout is None and queue is None and long is deferred is detached is False:
        return _DEFAULT
    if timeout is not None:
        arguments.milliseconds("timeout", timeout)
    flags = arguments.flag("long", long), arguments.flag("deferred", deferred), arguments.flag("detached", detached)
    if queue is not None:
        if isinstance(queue, bool):
            raise errors.WrongType("queue must be a key or a change ID, not a bool")
        queue = arguments.unsigned("queue", queue) if isinstance(queue, int) else change_id(queue)
    return Begin(*flags, timeout, None if label is None else arguments.label(label), queue)


_QUEUE_SECONDS_MAX = 5.0


def queue(options: Begin, request_seconds: float) -> bytes:
    """The start of a queued begin. Its wait ends well before the request or the transaction would time out."""
    assert options.queue is not None
    seconds = min(_QUEUE_SECONDS_MAX, request_seconds / 2, float(options.timeout or math.inf) / 2)
    return u64(options.queue) + varint(max(int(seconds * 1000), 0))


def begin(options: Begin, base: Snapshot | None, count: int = 1) -> bytes:
    flags = 1 * options.long | 2 * options.deferred | 4 * options.detached
    body = varint(count)
    if options.timeout is not None:
        flags |= 8
        body += varint(arguments.milliseconds("timeout", options.timeout))
    if base is not None:
        flags |= 16
        body += _base(base)
    if options.label is not None:
        flags |= 32
        body += text(options.label)
    return bytes((flags,)) + body


def _base(base: Snapshot) -> bytes:
    return u64(base.boot) + varint(base.number)


def snapshot(base: Snapshot | None) -> bytes:
    return b"\0" if base is None else b"\1" + _base(base)


_BOUNDS: dict[int, str] = {
    1: "pointer window",
    2: "open transactions",
    3: "event ring",
    4: "invalid transactions",
    5: "disk space for the log",
    6: "fences",
    7: "images",
    8: "atomic batches",
}


def overloaded(bound: int) -> errors.Overloaded:
    return errors.Overloaded(f"the server has reached a limit: {_BOUNDS.get(bound, bound)}")


def read_refusal(reader: Reader) -> errors.SeriatimError | None:
    """Why a begin or timestamps were refused, or None: then the rest of the reply follows."""
    kind = reader.u8()
    if kind == 0:
        return None
    if kind == 1:
        return errors.BeginRefused("only a LONG transaction may have no timeout")
    if kind in (2, 3):
        what = "the timeout of {} ms exceeds the limit of {} ms" if kind == 2 else "requested {} at once; the range is 1 to {}"
        return errors.BeginRefused(what.format(reader.varint(), reader.varint()))
    if kind == 4:
        return overloaded(reader.u8())
    raise ProtocolError(f"unknown refusal code {kind}")


def commit(
    pointer: int, writes: Sequence[int], reads: Sequence[int] = (), marks: Sequence[int] = (), checkpoints: int = 0
) -> bytes:
    """The item of one transaction. The three lists are change ids."""
    body = u64(pointer) + bytes((1 * bool(reads) | 2 * bool(marks) | 4 * bool(checkpoints),))
    if checkpoints:
        body += varint(checkpoints)
    body += varint(len(writes))
    for optional in (reads, marks):
        if optional:
            body += varint(len(optional))
    return body + struct.pack(f"<{len(writes) + len(reads) + len(marks)}Q", *writes, *reads, *marks)


def read_outcome(reader: Reader) -> int | errors.SeriatimError:
    """The commit number or the error. Only for a frame's first item: later commit numbers are delta-encoded."""
    kind = reader.u8()
    if kind == 0:
        return reader.zigzag()
    if kind == 5:
        return errors.CommitRefused(f"the change set has {reader.varint()} IDs; the limit is {reader.varint()}")
    if kind == 7:
        return overloaded(reader.u8())
    if kind == 12:
        return errors.CommitRefused(
            f"the batch has {reader.varint()} bytes for {reader.varint()} stores; the limit is {reader.varint()} bytes"
        )
    reader.u64()  # The transaction's own pointer.
    if kind == 1:
        return errors.Conflict(reader.u64(), reader.varint(), reader.u64() or None, reader.text())
    if kind == 2:
        return errors.TooOld(f"snapshot {reader.varint()} is too old: conflicts are known from commit {reader.varint()} on")
    if kind == 11:
        return errors.Held(f"change ID {reader.u64():016x} is held by batch {reader.u64()} until that is applied")
    if kind == 3:
        return errors.Expired("the transaction was past its deadline")
    if kind == 4:
        return errors.NotInProgress(read_status(reader))
    if kind == 6:
        return errors.CommitRefused("a LONG transaction cannot have a change set")
    if kind == 9:
        counts = f"the server has {reader.varint()} checkpoints and the client {reader.varint()}"
        return errors.CommitRefused(f"{counts}: repeat the checkpoint that failed")
    if kind == 10:
        return errors.CommitRefused(f"a transaction has at most {reader.varint()} checkpoints")
    raise ProtocolError(f"unexpected commit outcome {kind}")


def read_checkpoint(reader: Reader) -> int | errors.SeriatimError:
    """The new write pointer, or the error."""
    if reader.peek() != 0:
        return read_outcome(reader)
    reader.u8()
    return reader.u64()


def record(parts: Mapping[str, bytes], item: bytes) -> bytes:
    """A commit item followed by the writes for each store. Flag 0 means that the transaction has read data."""
    stores = (text(store) + varint(len(writes)) + writes for store, writes in parts.items())
    return item + bytes((0, len(parts))) + b"".join(stores)


def read_recorded(reader: Reader) -> int | errors.SeriatimError:
    """The length in ms of this client's lease on the batch, or the error."""
    if reader.peek() != 0:
        return read_outcome(reader)
    reader.u8()
    reader.u64()  # The version of its writes: that of the transaction, which has no checkpoints here.
    return reader.varint()


class Batch(NamedTuple):
    """An atomic batch that is not fully applied."""

    pointer: int
    """The transaction."""
    version: int
    """The version to give the writes."""
    parts: dict[int, tuple[str, bytes]]
    """The unapplied parts for the requested stores: index in the batch to store name and writes."""


def read_batches(reader: Reader, note_withheld: Callable[[int], None]) -> list[Batch]:
    """`note_withheld` gets the pointer of each batch with an unapplied part for a store that was not requested."""
    batches = []
    while reader.more():
        batch = Batch(reader.u64(), reader.u64(), {})
        _time, _failures, applied, _quarantined = reader.varint(), reader.varint(), reader.u64(), reader.u8()
        for place in range(reader.u8()):
            store, size = reader.text(), reader.varint()
            if reader.u8():
                batch.parts[place] = store, reader.take(size)
            elif not applied >> place & 1:
                note_withheld(batch.pointer)
        batches.append(batch)
    return batches


def read_error(reader: Reader) -> errors.ServerError:
    code, flags = reader.u16(), reader.u8()
    return errors.ServerError(code, bool(flags & 1), reader.varint(), reader.varint(), reader.text())


_NUMBERS = (
    "uptime_ms", "server_time_ms", "sequencer_time_ms", "snapshot", "read_pointer", "csn", "next_pointer", "window_end",
    "visibility_bound", "open", "invalid", "excluded", "outcomes", "connections", "durable_lsn",
    "alarms",
)  # fmt: skip


class ServerState(NamedTuple):
    """A server's identity and counters. `store` is the sequencer ID."""

    store: bytes
    boot: int
    durable: bool
    """Whether acknowledged commits survive a restart."""
    storage: str
    version: str
    numbers: dict[str, int]
    """By the names that PROTOCOL.md gives them: `csn`, `open`, `read_pointer` …"""


def read_state(reader: Reader) -> ServerState:
    store, boot, flags = reader.take(16), reader.u64(), reader.u8()
    storage, version = reader.text(), reader.text()
    numbers = [reader.varint() for _ in range(reader.varint())]
    numbers += [0] * (len(_NUMBERS) - len(numbers))
    return ServerState(store, boot, bool(flags & 1), storage, version, dict(zip(_NUMBERS, numbers)))


class CleanBound(NamedTuple):
    """The bounds up to which a store may clean."""

    clean: int
    """Versions of invalid transactions up to this pointer can be removed: no more of their writes will arrive."""
    visibility: int
    """Of a key's versions up to this pointer, readers need only the newest that is not invalid."""


def read_store_refusal(reader: Reader) -> errors.StoreRefused | None:
    """The error of a store request, or None on success."""
    kind = reader.u8()
    if kind == 0:
        return None
    if kind == 1:
        return errors.StoreRefused("the store is not registered: register it, clean it, and report again")
    if kind == 2:
        why = f"clean bound {reader.u64()} is above the highest issued, {reader.u64()}"
        return errors.StoreRefused(f"{why}: call clean_bound() and clean again")
    if kind == 3:
        return errors.StoreRefused(f"{reader.varint()} stores are registered already")
    raise ProtocolError(f"unknown result {kind} of a store request")


class HotId(NamedTuple):
    """A change ID with many conflicts."""

    change_id: int
    conflicts: int
    too_many: int
    """The maximum overestimate in `conflicts`."""
    label: str


def read_hot_ids(reader: Reader) -> list[HotId]:
    hot = []
    while reader.more():
        hot.append(HotId(reader.u64(), reader.varint(), reader.varint(), reader.text()))
    return hot
