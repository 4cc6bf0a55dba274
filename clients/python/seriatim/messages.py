"""What is said: the bodies of requests, and what replies mean."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import IntEnum
from typing import NamedTuple, Optional, Union

from . import arguments, errors
from .errors import Outcome, ProtocolError
from .interrupts import reraise_interrupt
from .snapshot import Snapshot
from .wire import Reader, text, u64, varint


class Op(IntEnum):
    """What a request asks for. Its reply has 0x80 more."""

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
    REGISTER_STORE = 20
    REMOVE_STORE = 21
    CLEAN_BOUND = 22
    STORE_CLEANED = 23
    HOT_IDS = 25
    RECORD = 28
    LEASE_BATCHES = 29
    BATCH_APPLIED = 30
    BATCH_FAILED = 31


VERSION = 1


def hello(session: int, store: Optional[bytes], label: str, token: str = "") -> bytes:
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


class State(IntEnum):
    """How it stands with a transaction."""

    OPEN = 0
    DECIDING = 1
    COMMITTED = 2
    REFUSED = 3
    ABORTED = 4
    INVALID = 5
    FORGOTTEN = 6
    RECORDED = 7


class Cause(IntEnum):
    """Why a transaction is invalid."""

    ASKED = 1
    EXPIRED = 2
    DISCONNECTED = 3
    SETTLED = 4
    LONG_ABORTED = 5
    UNACCOUNTED = 6


class Status(NamedTuple):
    """How it stands with a transaction: `csn` if it is committed, `cause` if it is invalid."""

    state: State
    csn: Optional[int] = None
    cause: Optional[Cause] = None

    @property
    def outcome(self) -> Outcome:
        if self.state is State.COMMITTED:
            return Outcome.COMMITTED
        if self.state in (State.REFUSED, State.ABORTED, State.INVALID):
            return Outcome.NOT_COMMITTED
        return Outcome.UNKNOWN

    def __str__(self) -> str:
        more = "" if self.csn is None else f" as {self.csn}"
        return self.state.name.lower() + (more if self.cause is None else f", {self.cause.name.lower().replace('_', ' ')}")


def read_status(reader: Reader) -> Status:
    try:
        state = State(reader.u8())
        if state is State.COMMITTED:
            return Status(state, csn=reader.varint())
        return Status(state, cause=Cause(reader.u8())) if state is State.INVALID else Status(state)
    except ValueError as unknown:
        reraise_interrupt(unknown)
        raise ProtocolError(f"a status: {unknown}") from None


class Begin(NamedTuple):
    """How a transaction begins."""

    long: bool = False
    """No conflict detection and no change set; made to last."""
    deferred: bool = False
    """Nothing is written to any store before the commit."""
    detached: bool = False
    """It outlives this client: others may end it."""
    timeout: Optional[float] = None
    """Seconds until it becomes invalid; the server's default if not given. 0 is none, for a LONG alone."""
    label: Optional[str] = None
    """What a conflict with it is told under, in place of the client's."""


_DEFAULT = Begin()


def begin_options(label: Optional[str], timeout: Optional[float], long: bool, deferred: bool, detached: bool) -> Begin:
    """Checks the arguments of a transaction."""
    if label is None and timeout is None and long is deferred is detached is False:
        return _DEFAULT
    if timeout is not None:
        arguments.milliseconds("timeout", timeout)
    flags = arguments.flag("long", long), arguments.flag("deferred", deferred), arguments.flag("detached", detached)
    return Begin(*flags, timeout, None if label is None else arguments.label(label))


def begin(options: Begin, base: Optional[Snapshot], count: int = 1) -> bytes:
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


def snapshot(base: Optional[Snapshot]) -> bytes:
    return b"\0" if base is None else b"\1" + _base(base)


_BOUNDS: dict[int, str] = {
    1: "window of durable pointers",
    2: "open transactions",
    3: "event ring",
    4: "invalid transactions",
    5: "room for the log",
    6: "fences",
    7: "images",
    8: "recorded batches",
}


def overloaded(bound: int) -> errors.Overloaded:
    return errors.Overloaded(f"the server's bound was reached: {_BOUNDS.get(bound, bound)}")


def read_refusal(reader: Reader) -> Optional[errors.SeriatimError]:
    """Why a begin or timestamps were refused, or None: then the rest of the reply follows."""
    kind = reader.u8()
    if kind == 0:
        return None
    if kind == 1:
        return errors.BeginRefused("only a LONG can be without a timeout")
    if kind in (2, 3):
        what = "a timeout of {} ms, {} at most" if kind == 2 else "{} at once, 1 to {} at most"
        return errors.BeginRefused(what.format(reader.varint(), reader.varint()))
    if kind == 4:
        return overloaded(reader.u8())
    raise ProtocolError(f"refusal {kind}")


def commit(pointer: int, writes: Sequence[int], reads: Sequence[int] = (), marks: Sequence[int] = ()) -> bytes:
    """The item of one transaction. The three lists are change ids."""
    body = u64(pointer) + bytes((1 * bool(reads) | 2 * bool(marks),)) + varint(len(writes))
    for optional in (reads, marks):
        if optional:
            body += varint(len(optional))
    return body + b"".join(u64(change) for ids in (writes, reads, marks) for change in ids)


def read_outcome(reader: Reader) -> Union[int, errors.SeriatimError]:
    """The commit number, or why there is none. For the only item of a frame: further ones count from the one before."""
    kind = reader.u8()
    if kind == 0:
        return reader.zigzag()
    if kind == 5:
        return errors.CommitRefused(f"a change set of {reader.varint()} ids, {reader.varint()} at most")
    if kind == 7:
        return overloaded(reader.u8())
    if kind == 12:
        return errors.CommitRefused(
            f"writes of {reader.varint()} bytes for {reader.varint()} stores, {reader.varint()} bytes at most"
        )
    reader.u64()  # The transaction's own pointer.
    if kind == 1:
        return errors.Conflict(reader.u64(), reader.varint(), reader.u64() or None, reader.text())
    if kind == 2:
        return errors.TooOld(f"its snapshot {reader.varint()} is below {reader.varint()}, from where on conflicts are known")
    if kind == 11:
        return errors.Held(f"change id {reader.u64():016x} is held by batch {reader.u64()} until that is applied")
    if kind == 3:
        return errors.Expired("the transaction was past its deadline")
    if kind == 4:
        return errors.NotInProgress(read_status(reader))
    if kind == 6:
        return errors.CommitRefused("a LONG may not bring a change set")
    raise ProtocolError(f"outcome {kind} of a commit that did not ask for it")


def record(parts: Mapping[str, bytes], item: bytes) -> bytes:
    """A transaction's item, and what it writes to which store. It has read something: flag 0."""
    stores = (text(store) + varint(len(writes)) + writes for store, writes in parts.items())
    return item + bytes((0, len(parts))) + b"".join(stores)


def read_recorded(reader: Reader) -> Union[int, errors.SeriatimError]:
    """For how many ms nobody else applies the writes, or why they are not recorded."""
    if reader.peek() != 0:
        return read_outcome(reader)
    reader.u8()
    reader.u64()  # The version of its writes: that of the transaction, which has no checkpoints here.
    return reader.varint()


class Batch(NamedTuple):
    """Writes that were recorded and are not all applied."""

    pointer: int
    """The transaction."""
    version: int
    """What to put the writes under."""
    parts: dict[int, tuple[str, bytes]]
    """What is left to do for the stores that were named, by its place in the batch: the store, and its writes."""


def read_batches(reader: Reader) -> list[Batch]:
    batches = []
    while reader.more():
        batch = Batch(reader.u64(), reader.u64(), {})
        reader.varint(), reader.varint(), reader.u64(), reader.u8()  # Since when, failures, what is applied, set aside.
        for place in range(reader.u8()):
            store, size = reader.text(), reader.varint()
            if reader.u8():
                batch.parts[place] = store, reader.take(size)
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
    """What a server says of itself."""

    store: bytes
    boot: int
    durable: bool
    """What is acknowledged outlives the process."""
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
    """How far a store may clean."""

    clean: int
    """Versions of transactions that are invalid and at most this can be removed: nobody writes them any more."""
    visibility: int
    """Up to here no reader needs a version of a key but the newest that is not invalid."""


def read_store_refusal(reader: Reader) -> Optional[errors.StoreRefused]:
    """Why a store was refused, or None if what it asked for is done."""
    kind = reader.u8()
    if kind == 0:
        return None
    if kind == 1:
        return errors.StoreRefused("not registered: register, clean, and say so again")
    if kind == 2:
        told = f"{reader.u64()} is above {reader.u64()}"
        return errors.StoreRefused(f"nobody was told to clean so far, {told}: ask for the bound, and clean")
    if kind == 3:
        return errors.StoreRefused(f"{reader.varint()} stores are registered already")
    raise ProtocolError(f"answer {kind} to a store")


class HotId(NamedTuple):
    """A change id that conflicts are about."""

    change_id: int
    conflicts: int
    too_many: int
    """By how much `conflicts` may be too many."""
    label: str


def read_hot_ids(reader: Reader) -> list[HotId]:
    hot = []
    while reader.more():
        hot.append(HotId(reader.u64(), reader.varint(), reader.varint(), reader.text()))
    return hot
