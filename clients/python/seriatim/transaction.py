"""Transaction state shared by the blocking and asyncio clients: changes and outcome.

A transaction is marked as in doubt before its commit can be sent, and the mark is cleared only after the result is stored. An
exception at any point therefore leaves `outcome` right or unknown, and nothing is rolled back while it is unknown.

"How a transaction ends" in PROTOCOL.md has the rules for aborts, deadlines and snapshots.
"""

import asyncio
import contextlib
import contextvars
import functools
import re
import threading
import time
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from typing import Any, NoReturn

from . import arguments
from .chain import BaseChain
from .errors import (
    CommitRefused,
    Conflict,
    Expired,
    NotInProgress,
    Outcome,
    SeriatimError,
    SnapshotTooOld,
    Unavailable,
    UnknownOutcome,
    WrongType,
)
from .interrupts import from_handler, reraise_interrupt
from .lifetime import EndedPointer, Lifetime
from .messages import Begin, Op, State, Status
from .participant import Participant, check_participant
from .session import Ask, Session, Steps
from .snapshot import Snapshot
from .stores import Stores
from .wire import u64
from .xxh3 import adds_id, change_id

Key = bytes | str
Caller = threading.Thread | asyncio.Task[Any]

_TIMEOUT = re.compile("timeout|timed out|deadline", re.IGNORECASE)
"""Drivers have their own types for a timeout, so names and messages count."""
_TAKEN: contextvars.ContextVar[tuple[int, int]] = contextvars.ContextVar("seriatim_taken")
"""The `id` of the last task that took a pointer, and that pointer. The tasks that it then creates inherit this."""
_DEFERRED_FLUSH = "a deferred transaction must not write in a flush: begin it without deferred, or leave write_pointer unread"


def _caller() -> Caller:
    loop = asyncio._get_running_loop()
    return loop and asyncio.current_task(loop) or threading.current_thread()


def _is_running(caller: Caller) -> bool:
    return caller.is_alive() if isinstance(caller, threading.Thread) else not caller.done()


def _inherited(task: asyncio.Task[Any]) -> tuple[int, int]:
    return task.get_context().get(_TAKEN, (0, 0))


def _is_timeout(error: Exception) -> bool:
    texts = [kind.__name__ for kind in type(error).__mro__] + [text for text in error.args if isinstance(text, str)]
    return not isinstance(error, SeriatimError) and any(map(_TIMEOUT.search, texts))


def _cuts_off(error: BaseException) -> bool:
    """Whether it may have ended the wait for a store, and left the write under way."""
    errors = [error]
    for each in errors:
        if from_handler(each):
            return True
        if isinstance(each, (Unavailable, UnknownOutcome)):  # Its causes concern the sequencer.
            continue
        if not isinstance(each, Exception) or isinstance(each, (ConnectionError, EOFError)) or _is_timeout(each):
            return True
        grouped = each.exceptions if isinstance(each, ExceptionGroup) else ()
        for cause in (each.__cause__, each.__context__, *grouped):
            if isinstance(cause, BaseException) and not any(cause is seen for seen in errors):
                errors.append(cause)
    return False


class Changes:
    """The base class of the blocking and the asyncio transaction."""

    # Defaults stay in the class: CPython drops its compact layout for an object with 30 attributes or more.
    csn: int | None = None
    """The commit number, once it is committed."""
    _lifetime: Lifetime
    _owner: Caller
    _chain: BaseChain | None = None
    _snapshot: Snapshot | None = None
    _own_snapshot: Snapshot | None = None
    _pointer_was_read = False
    _in_flight = False
    """A write may remain or still arrive, whatever the rollbacks report, so it must never be aborted."""
    _pointer_was_hidden = False
    _telling: Caller | None = None
    """The caller that runs the rollbacks, or the participants' `committed`."""
    _rolled_back = False
    _age_checked = False
    _stale = False
    """Another party ended it, and the snapshot age has passed: its reads may have missed cleaned versions."""
    _flushing = False
    _unawaited: Sequence[None] = ()
    """With asyncio, an item for each call that has not started."""
    _failed_record: Exception | None = None
    _lost: int | None = None
    """The change ID of the conflict that refused its commit."""

    def __init__(self, session: Session, stores: Stores, options: Begin) -> None:
        self._session = session  # Replaced at the begin, which may be in another process.
        self._stores = stores
        self._options = options
        self._pointer: int | None = None
        self._checkpoints: list[int] = []
        self._writers: set[Caller] = set()
        """Those that have taken the pointer outside a flush, and may not have finished their writes."""
        self._leaving = False
        self._ended = False
        self._refused = False
        self._doomed = False
        """A flush has failed or the rollback has begun, so a commit would lack writes."""
        self._in_doubt = False
        self._committed = False
        self._parts: dict[str, bytes] | None = None
        self._writes: dict[int, Key] = {}
        self._reads: dict[int, Key] = {}
        self._marks: dict[int, Key] = {}
        self._adds: dict[int, Key] = {}
        self._checked_adds: dict[int, Key] = {}
        self._rollbacks: list[Callable[[], Any]] = []
        self._participants: list[Participant] = []
        self._store_names: list[str | None] = []

    def __reduce__(self) -> NoReturn:
        raise WrongType("cannot pickle or copy a transaction: pass its write_pointer and its snapshot instead")

    @property
    def outcome(self) -> Outcome:
        """Whether it is committed or recorded so far. If an interrupt left that unknown, `client.settle` resolves it."""
        if self._committed:
            return Outcome.COMMITTED
        if self._in_doubt or self._pointer is not None and not self._ended and self._session.inherited():
            return Outcome.UNKNOWN
        return Outcome.NOT_COMMITTED

    @property
    def id(self) -> int:
        """Its name in `client.status` and `client.settle`. Write under `write_pointer`, never under this."""
        return self._begun()

    @property
    def write_pointer(self) -> int:
        """The version for this transaction's writes. Once it is read, the client assumes that a store was written to.

        After the deadline it raises `Expired`. After any end but a record it is a version that no snapshot sees: use `id`.
        """
        if self._telling not in (None, caller := _caller()):
            self._in_flight = True  # Somebody still writes, during the rollback.
        return self._hand_out(caller)[-1]

    @property
    def write_pointers(self) -> tuple[int, ...]:
        """All its versions, oldest first: one more for each checkpoint. It ends as `write_pointer` does."""
        return self._hand_out(_caller())

    def _hand_out(self, caller: Caller) -> tuple[int, ...]:
        pointers = (self._begun(), *self._checkpoints)
        decided = self._committed or self._in_doubt
        if self._telling is caller or (self._parts is not None if decided else self._telling is not None):
            return pointers  # For a rollback, or to apply a batch.
        if decided or self._ended or self._leaving:
            self._pointer_was_hidden = True
            if self._has_unremoved_writes() and not self._committed:
                self._session.unremoved.add(pointers[0])
            return (EndedPointer.of(pointers[0]),)
        if self._flushing and self._options.deferred:
            raise CommitRefused(_DEFERRED_FLUSH)
        if not self._options.long and not self._pointer_was_read:
            self._check_process()  # The parent would not know of the writes, and its abort would make them visible.
        if self._lifetime.open:  # After a refused commit, the caller needs them to remove its writes.
            self._check_deadline()
        self._pointer_was_read = True
        if not self._flushing:
            self._writers.add(caller)
            if not isinstance(caller, threading.Thread):
                _TAKEN.set((id(caller), pointers[0]))
        # Another thread may have begun to end it, before it could see this read.
        return self._hand_out(caller) if self._leaving else pointers

    def _has_unremoved_writes(self) -> bool:
        """A caller that has removed the writes under an ended pointer has removed none."""
        return self._pointer_was_hidden and self._pointer_was_read and not self._options.deferred

    def _check_deadline(self) -> None:
        """An invalid transaction is forgotten some time after its deadline, and a later write would look committed."""
        if self._lifetime.expired():
            raise Expired(f"transaction {self._pointer} has passed its deadline, and may write no more: raise its timeout")

    @property
    def snapshot(self) -> Snapshot:
        """The snapshot taken at the begin. After the transaction's end or deadline, it expires with the snapshot age."""
        if self._own_snapshot is None:
            self._begun()
            assert self._snapshot is not None
            self._own_snapshot = self._snapshot._expiring(self._lifetime.readable_until)
        return self._own_snapshot

    def is_visible(self, version: int) -> bool:
        """Whether a version is visible in the transaction's snapshot, or is its own."""
        if type(version) is not int:
            version = arguments.integer("version", version)
        return self.snapshot.is_visible(version) or version == self._pointer or version in self._checkpoints

    def write(self, key: Key) -> None:
        """Declares a write to a key. Of two overlapping transactions that write the same key, only one commits."""
        self._change(self._writes, key)

    def read(self, key: Key) -> None:
        """Declares a read of a key. The commit fails if another transaction commits a change to the key meanwhile."""
        self._change(self._reads, key)

    def mark(self, key: Key) -> None:
        """Declares a change within a range or predicate named `key`. It conflicts with `read`, but not with other
        marks.
        """
        self._change(self._marks, key)

    def add(self, key: Key) -> None:
        """Declares an add to a counter. It conflicts with writes of the key, but not with other adds.

        If the transaction also declares a `read` or a `write` of the key, it conflicts with other adds too.
        """
        if self._options.long:
            raise CommitRefused("a LONG transaction cannot add to a counter, because it has no conflict detection")
        self._change(self._adds, key)

    def check_adds(self, key: Key) -> None:
        """Makes the commit fail if another transaction commits an add to the counter meanwhile.

        Call it beside every `write` or `read` of a counter. Without it, a write can lose such an add.
        """
        self._change(self._checked_adds, key)

    def _add_rollback(self, function: Callable[[], Any]) -> None:
        self._check_changeable()
        arguments.function(function)
        self._rollbacks.append(function)
        self._add_store(None)

    def _enlist(self, participant: Participant) -> str | None:
        """Returns the name of its store."""
        self._check_changeable()
        name = check_participant(participant)
        if not any(participant is enlisted for enlisted in self._participants):
            self._add_store(name)
            self._rollbacks.append(functools.partial(participant.rollback, self))
            self._participants.append(participant)
        return name

    def _add_store(self, name: str | None) -> None:
        if name not in self._store_names and self._stores.missing(self._session, name):
            self._store_names.append(name)

    def _register(self) -> Steps[None]:
        """Registers the stores that it may write to."""
        for name in list(self._store_names):
            yield from self._stores.ensure(self._session, name)
            self._store_names = [other for other in self._store_names if other != name]

    def _flushes(self, register: Callable[[], Any], for_record: bool) -> Generator[Any]:
        """Calls each participant's `flush`, and yields its result for the asyncio client to await. Close it after an error."""
        if (self._participants or self._store_names) and not (self._ended or self._in_doubt):
            self._check_process()
            self._check_not_doomed()
            # After a failed flush, the end of the block must not commit, even if the caller has caught the error.
            refused, self._refused = self._refused, True
            try:
                participants: Iterable[Participant | None] = self._participants if self._participants else (None,)
                for participant in participants:
                    if participant is not None:
                        # If this process died, the server would abort, and a flushed write would be visible.
                        if self._options.deferred and self._pointer_was_read and not for_record:
                            raise CommitRefused(_DEFERRED_FLUSH)
                        self._add_store(check_participant(participant))
                    if self._store_names:  # A flush may have enlisted another participant.
                        self._check_deadline()
                        yield register()
                        self._check_not_doomed()
                    if participant is not None:
                        self._check_deadline()
                        self._flushing = True
                        yield participant.flush(self)
                        self._flushing = False
                        self._check_not_doomed()  # Its block may have ended meanwhile.
            except BaseException:
                self._doomed = True
                self._in_flight |= self._flushing
                raise
            finally:
                self._flushing = False
            self._refused = refused

    def _check_not_doomed(self) -> None:
        if self._doomed:
            raise RuntimeError("the transaction cannot commit: a flush has failed, or its rollback has begun")
        if self._unawaited:
            raise RuntimeError("the transaction cannot commit: one of its calls has not run, so await every call")

    def _start_rollback(self) -> list[Callable[[], Any]]:
        """Takes the undo functions. A flush or a task that still runs may write after them."""
        self._telling = _caller()
        self._refused = self._doomed = self._leaving = True
        self._in_flight |= self._flushing or self._others_write()
        rollbacks, self._rollbacks = self._rollbacks, []
        self._rolled_back |= bool(rollbacks)
        return rollbacks

    def _commit_listeners(self) -> Generator[Callable[[], Any]]:
        """The participants' `committed` methods, at most once, and only after a commit."""
        if not self._participants or self.csn is None or self._parts is not None:
            return
        participants, self._participants = self._participants, []
        self._telling = _caller()
        try:
            yield from [functools.partial(each.committed, self) for each in participants if hasattr(each, "committed")]
        finally:
            self._telling = None

    def _checkpoint(self) -> Steps[int]:
        self._check_changeable()
        self._pointer_was_read = True
        self._checkpoints.append((yield from self._session.checkpoint(self._begun(), len(self._checkpoints) + 1)))
        return self._checkpoints[-1]

    def _change(self, changes: dict[int, Key], key: Key) -> None:
        self._check_changeable()
        changes[change_id(key)] = key

    def _check_changeable(self) -> None:
        if self._ended or self._leaving:
            self._in_flight |= self._telling is not None  # Somebody still writes, during the rollback.
            raise RuntimeError("the transaction has ended: it takes no more changes")
        self._check_process()
        if self._in_doubt:
            raise RuntimeError("the commit may have been sent: the transaction takes no more changes")

    def _reads_and_marks(self) -> tuple[dict[int, Key], dict[int, Key]]:
        """The declared reads and marks, with those that stand for adds."""
        if not self._adds and not self._checked_adds:
            return self._reads, self._marks
        reads, marks = {**self._adds, **self._reads}, dict(self._marks)
        for counter, key in self._adds.items():
            adds = adds_id(counter)
            marks[adds] = key
            if counter in self._reads or counter in self._writes:
                reads[adds] = key
        reads.update((adds_id(counter), key) for counter, key in self._checked_adds.items())
        return reads, marks

    def _contends_for(self, change: int) -> bool:
        """Whether two such transactions conflict over this change ID. Plain adds must not wait for each other."""
        reads, marks = self._reads_and_marks()
        return change in self._writes or change in marks and change in reads

    def _only_reads(self, change: int) -> bool:
        """Whether it reads this change ID or its adds, and two such transactions conflict over neither."""
        reads, marks = self._reads_and_marks()
        read = [each for each in (change, adds_id(change)) if each in reads]
        return bool(read) and change not in self._writes and not any(each in marks for each in read)

    def _check_process(self) -> None:
        if self._pointer is not None:
            self._session.check_process()

    def _begun(self) -> int:
        if self._pointer is None:
            raise RuntimeError("the transaction has not begun: use it in a with block")
        return self._pointer

    def _begin(self, session: Session) -> Steps[None]:
        if self._pointer is not None:
            raise RuntimeError("a transaction begins only once")
        self._session = session
        options = self._stores.promise(self._options)
        steps = session.begin(options) if self._chain is None else self._chain._begin(session, options)
        self._owner = _caller()
        pointer, self._snapshot, self._lifetime = yield from steps
        self._pointer = pointer
        if not self._options.long and not self._options.detached:
            session.open[pointer] = self._lifetime.deadline
            if not session.keeper:
                session.wake()

    def _end(self) -> None:
        self._ended = True
        self._session.open.pop(self._pointer or 0, None)

    def _commit(self) -> Steps[int]:
        # An interrupted record is repeated: a plain commit in its place would drop the writes.
        parts = self._parts if self._in_doubt else None
        # After a queued transaction the next one probably queues too, and could not use a spare.
        if self._chain is None or parts is not None or self._options.queue is not None:
            return self._decide(parts)
        return self._commit_and_begin(self._chain)

    def _commit_and_begin(self, chain: BaseChain) -> Steps[int]:
        spare = chain._new_spare(self._session, self._stores)
        if spare is None:
            return (yield from self._decide(None))
        try:
            csn = yield from self._decide(None, spare.ask())
            chain._keep(spare, csn)
            return csn
        except BaseException:
            spare.discard()
            raise

    @contextlib.contextmanager
    def _recording(self) -> Iterator[None]:
        """Around all of `record`. However that fails, the end of the block must not commit in its place."""
        self._failed_record = RuntimeError("the transaction cannot commit: its record was interrupted")
        try:
            yield
        except Exception as error:
            if not from_handler(error):
                self._failed_record = error
            raise

    def _record(self, parts: Mapping[str, bytes]) -> Steps[int]:
        if self._checkpoints:
            raise CommitRefused("cannot record after a checkpoint: the transaction's later versions would hide the batch's")
        return (yield from self._decide(arguments.writes(parts)))

    def _commits_at_its_end(self) -> bool:
        """Whether a block that raised nothing must commit. After a failed record, that would drop the batch's writes."""
        if not self._ended:
            self._check_not_doomed()
        if self._ended or self._refused or self._committed:
            return False
        if self._failed_record is not None and not self._in_doubt:
            raise self._failed_record
        return True

    def _decide(self, parts: dict[str, bytes] | None, then: Ask | None = None) -> Steps[int]:
        """Commits, or records if there are `parts`. Returns the commit number, or 0 for a record."""
        pointer = self._begun()
        self._session.check_process()
        if self._ended:
            raise RuntimeError("the transaction has ended")
        self._check_not_doomed()
        if self._chain is not None:
            self._chain._drop_spare()
        repeated = self._in_doubt
        if repeated and parts != self._parts:
            raise RuntimeError("the commit may have been sent: it cannot be repeated with other writes")
        reads, marks = self._reads_and_marks()
        changes = list(self._writes), list(reads), list(marks)
        self._parts = parts
        if self._writers:  # With the commit, the program declares its writes complete. A task that still runs refutes that.
            self._writers = {each for each in self._writers - {self._owner} if isinstance(each, asyncio.Task)}
        self._lifetime.open = False
        self._in_doubt = True
        try:
            if parts is None:
                self.csn = yield from self._session.commit(pointer, *changes, repeated, then, len(self._checkpoints))
            else:
                yield from self._session.record(parts, pointer, *changes, repeated)
        except SeriatimError as error:
            reraise_interrupt(error)
            if isinstance(error, UnknownOutcome):
                self._end()
                raise
            if isinstance(error, NotInProgress) and error.status.state in (State.COMMITTED, State.RECORDED):
                self._store_result(error.status)
            # After these errors the transaction is still open, and the commit can be retried.
            self._refused = not isinstance(error, (CommitRefused, Unavailable))
            self._lifetime.open = not self._refused
            self._in_doubt = False
            if isinstance(error, Conflict):
                error.key = self._writes.get(error.change_id, reads.get(error.change_id, marks.get(error.change_id)))
                self._lost = error.change_id
            raise
        self._committed = True
        self._end()
        self._in_doubt = False
        return self.csn or 0

    def _must_end(self, error: BaseException | None) -> bool:
        """Whether the end of a block has work to do. In a forked child it raises rather than look like a commit."""
        return not self._ended and not self._committed and (error is None or not self._session.inherited())

    def _may_retry(self, error: SeriatimError) -> bool:
        if self.outcome is not Outcome.NOT_COMMITTED and not from_handler(error):
            # The function has committed by itself, and a later call failed. The caller must not run it again.
            error.outcome, error.retryable = self.outcome, False
        # After `Unavailable` the client has already retried until the deadline.
        retryable = error.retryable and not isinstance(error, Unavailable)
        return retryable and self.outcome is Outcome.NOT_COMMITTED and not from_handler(error)

    def _may_roll_back(self) -> Steps[bool]:
        """False if an interrupted commit succeeded, or its outcome is still unknown."""
        self._session.check_process()
        if self._in_doubt:
            try:
                self._store_result((yield from self._session.settle(self._begun())))
            except SeriatimError as error:
                reraise_interrupt(error)
        if self.outcome is not Outcome.NOT_COMMITTED:
            return False
        yield from self._check_age()
        return True

    def _check_age(self) -> Steps[None]:
        """Before its end. Past the snapshot age, only an open transaction has kept its versions from being cleaned."""
        self._lifetime.open = False
        if not self._age_checked and time.monotonic() > self._lifetime.aged_at:
            self._stale = True
            try:
                self._stale = (yield from self._session.status(self._begun())).state not in (State.OPEN, State.REFUSED)
            except SeriatimError as error:
                reraise_interrupt(error)
        self._age_checked = True

    def _block_failed(self, error: BaseException) -> None:
        self._in_flight |= bool(self._writers) and not self._options.deferred and _cuts_off(error)

    def _check_reads(self, error: BaseException | None) -> None:
        """After its block, whose result or error may rest on a read of cleaned versions."""
        if self._stale and self.outcome is Outcome.NOT_COMMITTED:
            if (
                error is None
                or isinstance(error, Exception)
                and not isinstance(error, SeriatimError)
                and not from_handler(error)
            ):
                raise SnapshotTooOld(
                    f"transaction {self._pointer} outlived the snapshot age and did not stay open, so its reads may be wrong: "
                    "run it again"
                ) from error

    def _store_result(self, status: Status) -> None:
        if status.state in (State.COMMITTED, State.RECORDED):
            self.csn = status.csn
            self._committed = True
        elif status.outcome is Outcome.NOT_COMMITTED:
            self._in_doubt = False
        self._end()

    def _abort(self) -> Steps[Status]:
        self._check_process()
        pointer = self._begun()
        self._refused = self._leaving = True  # If this call is interrupted, the end of the block must not commit.
        yield from self._check_age()
        status = yield from self._session.abort(pointer, self._lifetime.deadline)
        self._store_result(status)
        return status

    def _must_undo_before_abort(self) -> bool:
        """False if the caller alone answers for the writes, which an abort makes visible even once it is invalid."""
        self._check_process()
        unremoved = self._has_unremoved_writes()
        return bool(self._rollbacks or self._rolled_back or self._in_flight or unremoved or self._others_write())

    def _may_have_written(self) -> bool:
        return self._must_undo_before_abort() or not self._wrote_nothing()

    def _others_write(self) -> bool:
        if not self._writers or self._options.deferred:
            return False
        writers = self._writers.copy()
        takers = {id(each) for each in writers}
        if asyncio._get_running_loop():  # A task may have been given the pointer as a number.
            inherited = ((task, *_inherited(task)) for task in asyncio.all_tasks())
            writers.update(task for task, taker, pointer in inherited if taker in takers and pointer >= self._begun())
        return any(map(_is_running, writers - {self._owner, _caller()}))

    def _invalidate(self) -> Steps[bool]:
        self._check_process()
        pointer = self._begun()
        self._refused = self._leaving = True
        yield from self._check_age()
        ended = yield from self._session.invalidate(pointer, self._lifetime.deadline)
        self._end()
        return ended

    def _wrote_nothing(self) -> bool:
        # A participant's flush comes before the commit, whatever `deferred` has promised.
        return not self._in_flight and (self._options.deferred and not self._participants or not self._pointer_was_read)

    def _leave(self, undone: bool) -> Steps[None]:
        """Aborts the transaction if none of its writes can remain in a store, and otherwise invalidates it."""
        self._telling = None
        try:
            if undone and not self._in_flight and not self._has_unremoved_writes() or self._wrote_nothing():
                yield from self._abort()
            else:
                yield from self._invalidate()
        except SeriatimError as error:
            # Do not mask the error that prevented the commit.
            reraise_interrupt(error)

    def _abandon(self) -> None:
        """Ends it without waiting, after a rollback that did not finish. Neither request can undo a commit."""
        self._telling = None
        if not self._ended and not self._session.inherited():
            self._lifetime.open = False
            self._end()
            op = Op.ABORT if self._wrote_nothing() else Op.SETTLE
            self._session.clean_up(Ask(op, u64(self._begun()), until=self._lifetime.deadline))
