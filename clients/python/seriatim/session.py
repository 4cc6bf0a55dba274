"""Session state and retry logic, without I/O, for the blocking and the asyncio client.

Every call is a generator. It yields an `Ask` (a request) or a `Pause`, receives the reply through `send` or the
error through `throw`, and returns the result. The client that drives it owns the sockets and the deadlines.
"""

import itertools
import secrets
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from . import arguments, messages
from .errors import (
    BeginRefused,
    CommitRefused,
    Forked,
    InvalidArgument,
    Late,
    Lost,
    NotInProgress,
    Outcome,
    Overloaded,
    ProtocolError,
    SeriatimError,
    ServerError,
    Unavailable,
    UnknownOutcome,
    Untrusted,
    WentBack,
    too_old_server,
    wrong_server,
)
from .fork import process
from .interrupts import reraise_interrupt
from .lifetime import LONG_SECONDS_DEFAULT, SHORT_SECONDS_DEFAULT, EndedPointer, Lifetime, Pointers
from .messages import Batch, Begin, CleanBound, HotId, Op, ServerState, State, Status, Welcome
from .snapshot import Mismatch, Snapshot, read_snapshot
from .wire import CHAINED, ERROR, PRIORITY, QUEUED, READS, REGISTERED, Frame, Reader, frame, text, u64, varint

_LEASE_STORES_MAX = 1024
_FIRST_PAUSES = tuple(0.002 * 2**doublings for doublings in range(7))
_LONGEST_PAUSES = itertools.repeat(0.25)


class Ask(NamedTuple):
    """A request to send, on a new connection if there is none."""

    op: Op
    body: bytes
    late: Callable[[Reader], Ask | None] | None = None
    """Makes a cleanup request from a reply that arrives after the caller has given up."""
    then: Ask | None = None
    """A chained begin for the same write. Its reply goes to its `late`."""
    queued: Begin | None = None
    """The options of a begin that waits in a queue."""
    until: float | None = None
    """The deadline of the transaction that a cleanup ends. After it, the cleanup is not repeated."""
    registered: bool = False
    """Whether it is a begin with the promise of `Begin.registered`."""
    spare: bytes | None = None
    """The begin of the spare that a table's commit asks for. The connection that carries the request keeps that spare."""

    def _flags(self) -> int:
        return REGISTERED if self.registered else 0

    def own_frame(self, request_id: int, seconds: float) -> bytes:
        """The frame of this request, whose caller waits `seconds` for the reply."""
        if self.spare is not None:
            return frame(self.op, request_id, self.spare + self.body, CHAINED)
        flags = self._flags()
        if self.queued is None:
            return frame(self.op, request_id, self.body, flags)
        queue, priority = messages.queue(self.queued, seconds), self.queued.priority
        if priority is None:
            return frame(self.op, request_id, queue + self.body, flags | QUEUED)
        reads = priority.encode_reads()
        flags |= QUEUED | PRIORITY | (READS if reads else 0)
        return frame(self.op, request_id, queue + priority.encode() + reads + self.body, flags)

    def chained_frame(self, ids: Iterator[int], abandoned: dict[int, Callable[[Reader], Ask | None]]) -> bytes:
        """The frame of `then`. No call waits for its reply, so it counts as abandoned."""
        begin = self.then
        if begin is None or begin.late is None:
            return b""
        request_id = next(ids)
        abandoned[request_id] = begin.late
        return frame(begin.op, request_id, begin.body, CHAINED | begin._flags())

    def reader(self, reply: Frame) -> Reader:
        """The body of the reply to this request. Raises the error of an error frame."""
        if reply.op == ERROR:
            raise messages.read_error(Reader(reply.body))
        if reply.spare is not None and self.spare is None:
            raise ProtocolError("the reply has a spare that was not asked for")
        if reply.spare == 0:
            raise ProtocolError("the reply has a spare without a pointer")
        return Reader(reply.body)

    def __repr__(self) -> str:
        return f"Ask({self.op!r}, {len(self.body)} bytes)"  # The body of a hello contains the token.


class Pause(NamedTuple):
    seconds: float


type Steps[T] = Generator[Ask | Pause, Reader, T]


def pauses() -> Iterator[float]:
    """The longest pause before each further attempt, in seconds. Not a generator, which is costly to abandon."""
    return itertools.chain(_FIRST_PAUSES, _LONGEST_PAUSES)


def jitter(longest: float) -> float:
    """A random pause. The system's generator has no state that forked or equally seeded processes could share."""
    return secrets.SystemRandom().uniform(0, longest)


def back_off(seconds: float, why: SeriatimError, least: float = 0.0) -> Steps[None]:
    """Waits before a retry. If the deadline leaves no time for one, reports the previous attempt's error."""
    if isinstance(why, Lost) or isinstance(why, ServerError) and why.closes:
        return  # The pauses between connections are the route's.
    try:
        yield Pause(max(jitter(seconds), least))
    except Late as late:
        reraise_interrupt(late)
        if isinstance(why, Unavailable):
            raise why from None
        raise Unavailable(str(why)) from why


class Session:
    """One client in one process, over all of its connections."""

    def __init__(self, label: str, store: bytes | None, token: str, tables: bool = False, gives_up_within: float = 0) -> None:
        """`gives_up_within` is the longest time, in seconds, for which the client stays with a silent server."""
        self._tables = tables
        self._gives_up_within = gives_up_within
        self._id = secrets.randbits(64)
        self._label = label
        self._token = token
        self._store = store
        self._base: Snapshot | None = None
        # The highest values seen in replies. Replies to later requests must not go back.
        self._pointer = 0
        self._csn = 0
        self.server: Welcome | None = None
        self.reached_server = False
        self.process = process()
        self.unremoved = Pointers()
        """The transactions that may have written, and then gave a caller an `EndedPointer`."""
        self._leased_in_part = Pointers()
        """The batches that have had an unapplied part which this client has not got."""
        self.open: dict[int, float] = {}
        """The deadlines of the transactions that the grace period would end."""
        self.cleanups: dict[tuple[Op, bytes], Ask] = {}
        """Requests that end abandoned transactions. The next call sends them, or else the keeper."""
        self.denied: dict[tuple[Op, bytes], Ask] = {}
        """Cleanups that wait for the keeper's next tick."""
        self.keeper: dict[int, object] = {}
        """Empty unless the keeper's thread runs."""
        self.wake: Callable[[], object] = lambda: None
        """Starts the keeper."""

    def for_child(self) -> Session:
        """A new session that expects the same store, and no older state than this one has seen."""
        child = Session(self._label, self._store, self._token, self._tables, self._gives_up_within)
        child._pointer, child._csn, child.reached_server = self._pointer, self._csn, self.reached_server
        return child

    def inherited(self) -> bool:
        return self.process != process()

    def check_process(self) -> None:
        if self.process != process():
            raise Forked("this transaction or call began before fork() and belongs to the parent process: begin a new one")

    def has_duties(self) -> bool:
        """Whether a transaction needs a connection, to stay open or to end."""
        now = time.monotonic()
        for pointer, deadline in self.open.copy().items():
            if deadline <= now:
                self.open.pop(pointer, None)
        return bool(self.open or self.denied) or any(now < (ask.until or 0) for ask in self.cleanups.copy().values())

    def clean_up(self, ask: Ask | None) -> None:
        if ask is not None:
            self.cleanups[ask.op, ask.body] = ask._replace(until=ask.until or time.monotonic() + SHORT_SECONDS_DEFAULT)
            self.wake()

    def deny(self, cleanup: Ask | None, error: ServerError) -> None:
        if cleanup is not None and error.retryable:
            self.denied[cleanup.op, cleanup.body] = cleanup
            self.wake()

    def cleanup_frames(self, ids: Iterator[int], unanswered: dict[int, Ask]) -> list[bytes]:
        """Takes the queued cleanups as frames, and notes each in `unanswered` under its request ID."""
        frames = []
        for key, ask in self.cleanups.copy().items():
            request_id = next(ids)
            unanswered[request_id] = ask  # First, so that an interrupt repeats it rather than loses it.
            self.cleanups.pop(key, None)
            frames.append(frame(ask.op, request_id, ask.body))
        return frames

    def requeue_cleanups(self, unanswered: dict[Any, Ask]) -> None:
        """Queues cleanups again that were lost or denied. Repeating one is harmless."""
        for key, ask in unanswered.copy().items():
            if time.monotonic() < (ask.until or 0):
                self.clean_up(ask)
            unanswered.pop(key, None)

    def may_last(self) -> bool:
        """Whether the client leaves a failed sequencer soon enough to reach its successor within the grace period."""
        return self._gives_up_within <= messages.LASTING_SILENCE_MAX_SECONDS

    def hello(self) -> Ask:
        """The first request of every connection."""
        wishes = messages.WISH_TOKEN_NAMES if self._tables else messages.WISH_LASTING_SESSION if self.may_last() else b""
        return Ask(Op.HELLO, messages.hello(self._id, self._store, self._label, self._token) + wishes)

    def welcome(self, reply: Reader) -> None:
        """Processes the reply to a hello.

        Pins the sequencer ID: another sequencer lacks this one's decisions.
        """
        server = messages.read_welcome(reply)
        if server.version != messages.VERSION:
            raise ProtocolError(f"the server chose version {server.version}")
        features = messages.read_features(reply)
        if bool(features & messages.TABLES) != self._tables:
            raise wrong_server(self._tables)
        if not self._tables and features & messages.SEQUENCER != messages.SEQUENCER:
            raise too_old_server()
        self.server, self._store, self.reached_server = server, server.store, True

    def known(self) -> tuple[Snapshot | None, int, int]:
        """The newest snapshot, pointer and commit number, against which the reply to a request made now is read."""
        return self._base, self._pointer, self._csn

    def begin(self, options: Begin) -> Steps[tuple[int, Snapshot, Lifetime]]:
        """The write pointer of a new transaction, its snapshot and its time limits."""
        queued = None if options.queue is None else options
        for base in (self._base, None):
            asked, pointer_before, csn_before = time.monotonic(), self._pointer, self._csn
            ask = Ask(Op.BEGIN, messages.begin(options, base), abort_late, queued=queued, registered=options.registered)
            reply = yield from self._request_pointers(ask)
            pointer = self.read_pointers(reply, 1, pointer_before)
            try:
                return pointer, self.read_snapshot(reply, base, csn_before), self.lifetime(asked, options)
            except Mismatch:
                # A later snapshot would not be this transaction's.
                yield from self.abort(pointer)
        raise ProtocolError("a full snapshot does not match its digest")

    def lifetime(self, asked: float, options: Begin) -> Lifetime:
        assert self.server is not None
        return Lifetime(asked, options, self.server.snapshot_age_ms / 1000)

    def snapshot(self) -> Steps[Snapshot]:
        """A current snapshot, valid for the server's maximum snapshot age."""
        for base in (self._base, None):
            asked, csn_before = time.monotonic(), self._csn
            reply = yield from self.ask(Op.SNAPSHOT, messages.snapshot(base))
            try:
                snapshot = self.read_snapshot(reply, base, csn_before)
            except Mismatch:
                continue
            assert self.server is not None
            return snapshot.until(asked + self.server.snapshot_age_ms / 1000)
        raise ProtocolError("a full snapshot does not match its digest")

    def timestamps(self, count: int) -> Steps[range]:
        """Allocates `count` unique, increasing timestamps."""
        count = arguments.integer("count", count)
        if count >= 2**32:
            raise BeginRefused("cannot get 2^32 or more timestamps at once: ask for fewer")
        count, before = arguments.unsigned("count", count, 32), self._pointer
        reply = yield from self._request_pointers(Ask(Op.TIMESTAMPS, varint(count)))
        first = self.read_pointers(reply, count, before)
        reply.end()
        return range(first, first + count)

    def checkpoint(self, pointer: int, number: int) -> Steps[int]:
        """The transaction's additional write pointer. A repeated number returns the same one."""
        for pause in pauses():
            outcome = messages.read_checkpoint((yield from self.ask(Op.CHECKPOINT, u64(pointer) + varint(number))))
            if isinstance(outcome, int):
                self._pointer = max(self._pointer, outcome)
                return outcome
            if not isinstance(outcome, Overloaded):
                raise outcome
            yield from back_off(pause, outcome)
        raise AssertionError("unreachable: pauses() is infinite")

    def commit(
        self,
        pointer: int,
        writes: Sequence[int],
        reads: Sequence[int] = (),
        marks: Sequence[int] = (),
        in_doubt: bool = False,
        then: Ask | None = None,
        checkpoints: int = 0,
    ) -> Steps[int]:
        """The commit number. `in_doubt`: an earlier, interrupted call may have sent the commit. `then`: see `Ask`."""
        body = messages.commit(pointer, writes, reads, marks, checkpoints)
        csn = yield from self._decide(pointer, Op.COMMIT, body, messages.read_outcome, in_doubt, then)
        self._csn = max(self._csn, csn)
        return csn

    def record(
        self,
        parts: Mapping[str, bytes],
        pointer: int,
        writes: Sequence[int],
        reads: Sequence[int],
        marks: Sequence[int],
        in_doubt: bool = False,
    ) -> Steps[int]:
        """Returns once the transaction is recorded with its writes, or committed already."""
        if not 0 < len(parts) <= 64:
            raise CommitRefused(f"a batch must write to 1 to 64 stores, not {len(parts)}")
        body = messages.record(parts, messages.commit(pointer, writes, reads, marks))
        return (yield from self._decide(pointer, Op.RECORD, body, messages.read_recorded, in_doubt))

    def _decide(
        self,
        pointer: int,
        op: Op,
        body: bytes,
        read: Callable[[Reader], int | SeriatimError],
        in_doubt: bool,
        then: Ask | None = None,
    ) -> Steps[int]:
        """Sends a commit or record. Resending after a lost reply is safe: the server decides a transaction only
        once.
        """
        if self.server is not None and len(body) > self.server.body_bytes_max:
            raise CommitRefused(f"the change set has {len(body)} bytes; the limit is {self.server.body_bytes_max}")
        try:
            for pause in pauses():
                ask, then = Ask(op, body, then=then), None  # Only the first attempt begins a transaction.
                try:
                    outcome = read((yield ask))
                except Lost as lost:
                    reraise_interrupt(lost)
                    in_doubt = in_doubt or lost.sent
                    why: SeriatimError = lost
                except ServerError as error:
                    reraise_interrupt(error)
                    if not error.passes:
                        if in_doubt:  # This error says nothing about the earlier attempt.
                            return (yield from self._settled(pointer, Status(State.DECIDING)))
                        raise
                    # A member that is not the leader has not executed the request.
                    in_doubt = in_doubt or error.closes and error.name != "NotLeader"
                    why = error
                else:
                    if isinstance(outcome, int):
                        return outcome
                    # A committed transaction is a success, even if an earlier, interrupted call committed it.
                    # A record counts only if these writes were sent before.
                    if isinstance(outcome, NotInProgress) and (in_doubt or op is Op.COMMIT and outcome.status.csn is not None):
                        return (yield from self._settled(pointer, outcome.status))
                    if not isinstance(outcome, Overloaded):
                        raise outcome
                    why = outcome
                yield from back_off(pause, why)
        except (Unavailable, ServerError, ProtocolError, Untrusted, InvalidArgument) as failed:
            reraise_interrupt(failed)
            if in_doubt or isinstance(failed, ProtocolError) or isinstance(failed, Late) and failed.sent:
                raise UnknownOutcome(pointer) from failed
            raise
        raise AssertionError("unreachable: pauses() is infinite")

    def _settled(self, pointer: int, status: Status) -> Steps[int]:
        """Resolves an in-doubt commit whose retry found the transaction no longer in progress."""
        if status.state in (State.OPEN, State.DECIDING):
            status = yield from self.settle(pointer)
        if status.csn is not None:
            self._csn = max(self._csn, status.csn)
            return status.csn
        if status.state is State.RECORDED:
            return 0
        if status.outcome is Outcome.UNKNOWN:
            raise UnknownOutcome(pointer)
        raise NotInProgress(status)

    def lease_batches(self, stores: Sequence[str], count: int, seconds: float) -> Steps[list[Batch]]:
        body = varint(arguments.unsigned("count", count, 32)) + varint(arguments.milliseconds("seconds", seconds))
        names = [_name(store) for store in arguments.collection("stores", stores)]
        if len(names) > _LEASE_STORES_MAX:
            raise InvalidArgument(f"stores has {len(names)} names, at most {_LEASE_STORES_MAX} are possible")
        body += b"".join(names)
        return messages.read_batches((yield from self.ask(Op.LEASE_BATCHES, body)), self._leased_in_part.add)

    def batch_applied(self, pointer: int, places: Iterable[int] | None) -> Steps[Status]:
        parts = 2**64 - 1
        if places is None and arguments.unsigned("pointer", pointer) in self._leased_in_part:
            raise InvalidArgument("the batch has parts for other stores, whose writes would be lost: pass batch.parts.keys()")
        if places is not None:
            parts = sum({1 << arguments.unsigned("a place", place, 6) for place in arguments.collection("places", places)})
        status = messages.read_status((yield from self.ask(Op.BATCH_APPLIED, _pointer(pointer) + u64(parts))))
        self._csn = max(self._csn, status.csn or 0)
        return status

    def batch_failed(self, pointer: int, unreadable: bool) -> Steps[Status]:
        unreadable = arguments.flag("unreadable", unreadable)
        return messages.read_status((yield from self.ask(Op.BATCH_FAILED, _pointer(pointer) + bytes((unreadable,)))))

    def status(self, pointer: int) -> Steps[Status]:
        return messages.read_status((yield from self.ask(Op.STATUS, _pointer(pointer))))

    def settle(self, pointer: int) -> Steps[Status]:
        try:
            return messages.read_status((yield from self.ask(Op.SETTLE, _pointer(pointer))))
        except (Unavailable, ServerError) as error:
            reraise_interrupt(error)
            error.outcome, error.retryable = Outcome.UNKNOWN, False  # The doubt remains.
            raise

    def abort(self, pointer: int, until: float | None = None) -> Steps[Status]:
        body = _pointer(pointer)
        # A caller that has removed the writes under an ended pointer has removed none.
        if isinstance(pointer, EndedPointer) or pointer in self.unremoved:
            return (yield from self.settle(pointer))
        return messages.read_status((yield from self._end(Ask(Op.ABORT, body, until=until))))

    def hide(self, pointer: int) -> Steps[Status]:
        """Ends a transaction whose writes may remain in a store, and returns its final status."""
        yield from self.invalidate(pointer)
        return (yield from self.status(pointer))

    def invalidate(self, pointer: int, until: float | None = None) -> Steps[bool]:
        return bool((yield from self._end(Ask(Op.INVALIDATE, _pointer(pointer), until=until))).u8())

    def _end(self, ask: Ask) -> Steps[Reader]:
        """An end that is denied or unanswered goes on in the background. One by ID assumes a long lifetime."""
        try:
            return (yield from self._ask(ask))
        except (Unavailable, ServerError) as error:
            reraise_interrupt(error)
            if error.retryable:
                self.clean_up(ask._replace(until=ask.until or time.monotonic() + LONG_SECONDS_DEFAULT))
            raise

    def state(self) -> Steps[ServerState]:
        return messages.read_state((yield from self.ask(Op.STATE, b"")))

    def ping(self) -> Steps[None]:
        sent = secrets.token_bytes(8)
        if (yield from self.ask(Op.PING, sent)).rest() != sent:
            raise ProtocolError("the reply to a ping has a different payload")

    def register_store(self, name: str) -> Steps[bool]:
        reply = yield from self.ask(Op.REGISTER_STORE, _name(name))
        _raise(messages.read_store_refusal(reply))
        return bool(reply.u8())

    def remove_store(self, name: str) -> Steps[bool]:
        return bool((yield from self.ask(Op.REMOVE_STORE, _name(name))).u8())

    def clean_bound(self) -> Steps[CleanBound]:
        reply = yield from self.ask(Op.CLEAN_BOUND, b"")
        return CleanBound(reply.u64(), reply.u64())

    def store_cleaned(self, name: str, bound: int) -> Steps[None]:
        bound = arguments.unsigned("bound", bound)
        _raise(messages.read_store_refusal((yield from self.ask(Op.STORE_CLEANED, _name(name) + u64(bound)))))

    def hot_ids(self) -> Steps[list[HotId]]:
        return messages.read_hot_ids((yield from self.ask(Op.HOT_IDS, b"")))

    def ask(self, op: Op, body: bytes) -> Steps[Reader]:
        """The reply to a request that may be repeated if a connection is lost."""
        return (yield from self._ask(Ask(op, body)))

    def _ask(self, ask: Ask) -> Steps[Reader]:
        why: SeriatimError | None = None
        for pause in pauses():
            try:
                return (yield ask)
            except Late as late:
                reraise_interrupt(late)
                if why is not None:
                    late.args = (f"{late}; the attempt before failed with: {why}",)
                raise
            except Lost as lost:
                reraise_interrupt(lost)
                why = lost
            except ServerError as error:
                reraise_interrupt(error)
                if not error.passes:
                    raise
                why = error
            yield from back_off(pause, why)
        raise AssertionError("unreachable: pauses() is infinite")

    def _request_pointers(self, ask: Ask) -> Steps[Reader]:
        """Requests pointers, retrying while the server is overloaded. Returns the rest of the reply."""
        for pause in pauses():
            reply = yield from self._ask(ask)
            refusal = messages.read_refusal(reply)
            if refusal is None:
                return reply
            if not isinstance(refusal, Overloaded):
                raise refusal
            yield from back_off(pause, refusal)
        raise AssertionError("unreachable: pauses() is infinite")

    def read_pointers(self, reply: Reader, count: int, before: int) -> int:
        """Reads the first of `count` pointers, which must exceed `before`, the highest seen before the request."""
        first, given = reply.u64(), reply.varint()
        if given != count:
            raise ProtocolError(f"received {given} pointers instead of {count}")
        if first <= before:
            raise WentBack(f"write pointers went backwards: received {first} after {before}")
        self._pointer = max(self._pointer, first + count - 1)
        return first

    def read_snapshot(self, reply: Reader, base: Snapshot | None, csn_before: int) -> Snapshot:
        try:
            snapshot = read_snapshot(reply, base, self._base)
        except Mismatch:
            self._base = None
            raise
        reply.end()
        if snapshot.csn < csn_before:
            raise WentBack(f"a snapshot ends at commit {snapshot.csn}, and {csn_before} had been acknowledged before")
        self._csn = max(self._csn, snapshot.csn)
        newest = self._base
        # Replies may arrive out of order: keep the newest snapshot as the base.
        if snapshot.number and (newest is None or newest.boot != snapshot.boot or newest.number < snapshot.number):
            self._base = snapshot
        return snapshot


def _pointer(pointer: int) -> bytes:
    return u64(pointer.id if isinstance(pointer, EndedPointer) else arguments.unsigned("pointer", pointer))


def _name(store: str) -> bytes:
    return text(arguments.store_name(store))


def _raise(error: SeriatimError | None) -> None:
    if error is not None:
        raise error


def abort_late(reply: Reader) -> Ask | None:
    """Aborts the transaction of an abandoned begin, which would otherwise expire and stay invalid."""
    if messages.read_refusal(reply) is not None:
        return None
    return Ask(Op.ABORT, u64(reply.u64()))
