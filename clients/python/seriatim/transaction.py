"""Transaction state shared by the blocking and asyncio clients: changes and outcome.

A transaction is marked as in doubt before its commit can be sent, and the mark is cleared only after the result is stored. An
exception at any point therefore leaves `outcome` right or unknown, and nothing is rolled back while it is unknown.
"""

from __future__ import annotations

import functools
from collections.abc import Generator, Mapping
from typing import Any, Callable, NoReturn, Optional, Union

from . import arguments
from .chain import BaseChain
from .errors import (
    CommitRefused,
    Conflict,
    NotInProgress,
    Outcome,
    SeriatimError,
    Unavailable,
    UnknownOutcome,
    WrongType,
)
from .interrupts import from_handler, reraise_interrupt
from .messages import Begin, Op, State, Status
from .participant import Participant, check_participant
from .session import Ask, Session, Steps
from .snapshot import Snapshot
from .wire import u64
from .xxh3 import adds_id, change_id

Key = Union[bytes, str]


class Changes:
    """The base class of the blocking and the asyncio transaction."""

    def __init__(self, session: Session, options: Begin) -> None:
        self._session = session  # Replaced at the begin, which may be in another process.
        self._options = options
        self._chain: Optional[BaseChain] = None
        self._pointer: Optional[int] = None
        self._checkpoints: list[int] = []
        self._snapshot: Optional[Snapshot] = None
        self._pointer_was_read = False
        self._ended = False
        self._refused = False
        self._flushing = False
        self._doomed = False
        """A flush has failed or the rollback has begun, so a commit would lack writes."""
        self._in_doubt = False
        self._committed = False
        self._parts: Optional[dict[str, bytes]] = None
        self._failed_record: Optional[SeriatimError] = None
        self._writes: dict[int, Key] = {}
        self._reads: dict[int, Key] = {}
        self._marks: dict[int, Key] = {}
        self._adds: dict[int, Key] = {}
        self._checked_adds: dict[int, Key] = {}
        self._lost: Optional[int] = None
        """The change ID of the conflict that refused its commit."""
        self._rollbacks: list[Callable[[], Any]] = []
        self._participants: list[Participant] = []
        self.csn: Optional[int] = None
        """The commit number, once it is committed."""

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
        """The version for this transaction's writes. Once it is read, the client assumes that a store was written
        to.
        """
        if not self._ended and not self._options.long and not self._pointer_was_read:
            self._check_process()  # The parent would not know of the writes, and its abort would make them visible.
        self._pointer_was_read = True
        return self._checkpoints[-1] if self._checkpoints else self._begun()

    @property
    def write_pointers(self) -> tuple[int, ...]:
        """All its versions, oldest first: one more for each checkpoint."""
        latest = self.write_pointer
        return (self._begun(), *self._checkpoints) if self._checkpoints else (latest,)

    @property
    def snapshot(self) -> Snapshot:
        """The snapshot taken when the transaction began."""
        self._begun()
        assert self._snapshot is not None
        return self._snapshot

    def is_visible(self, version: int) -> bool:
        """Whether a version is visible in the transaction's snapshot, or is its own."""
        if type(version) is not int:
            version = arguments.integer("version", version)
        return version == self._begun() or version in self._checkpoints or self.snapshot.is_visible(version)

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

    def on_rollback(self, function: Callable[[], Any]) -> None:
        """Registers an undo function. Without a commit they run in reverse order, and together must undo all
        writes.
        """
        self._check_process()
        arguments.function(function)
        self._rollbacks.append(function)

    def enlist(self, participant: Participant) -> None:
        """Makes a store take part: it is flushed before each checkpoint and the commit, and rolled back without a commit."""
        self._check_changeable()
        check_participant(participant)
        if not any(participant is enlisted for enlisted in self._participants):
            self._rollbacks.append(functools.partial(participant.rollback, self))
            self._participants.append(participant)

    def _flushes(self) -> Generator[Any, None, None]:
        """Calls each participant's `flush`, and yields its result for the asyncio client to await. Close it after an error."""
        if self._participants and not (self._ended or self._in_doubt):
            self._check_process()
            self._check_not_doomed()
            # After a failed flush, the end of the block must not commit, even if the caller has caught the error.
            refused, self._refused = self._refused, True
            self._flushing = True
            try:
                for participant in self._participants:
                    yield participant.flush(self)
                    self._check_not_doomed()  # Its block may have ended meanwhile.
            except BaseException:
                self._doomed = True
                raise
            finally:
                self._flushing = False
            self._refused = refused

    def _check_not_doomed(self) -> None:
        if self._doomed:
            raise RuntimeError("the transaction cannot commit: a flush has failed, or its rollback has begun")

    def _start_rollback(self) -> tuple[list[Callable[[], Any]], bool]:
        """Takes the undo functions, and says whether they cover all writes: a running flush may write after them."""
        self._refused = self._doomed = True
        self._pointer_was_read |= self._flushing
        rollbacks, self._rollbacks = self._rollbacks, []
        return rollbacks, bool(rollbacks) and not self._flushing

    def _commit_listeners(self) -> list[Callable[[], Any]]:
        """The participants' `committed` methods, at most once, and only after a commit."""
        if not self._participants or self.csn is None or self._parts is not None:
            return []
        participants, self._participants = self._participants, []
        return [functools.partial(each.committed, self) for each in participants if hasattr(each, "committed")]

    def _checkpoint(self) -> Steps[int]:
        self._check_changeable()
        self._pointer_was_read = True
        self._checkpoints.append((yield from self._session.checkpoint(self._begun(), len(self._checkpoints) + 1)))
        return self._checkpoints[-1]

    def _change(self, changes: dict[int, Key], key: Key) -> None:
        self._check_changeable()
        changes[change_id(key)] = key

    def _check_changeable(self) -> None:
        if self._ended:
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
        steps = session.begin(self._options) if self._chain is None else self._chain._begin(session, self._options)
        self._pointer, self._snapshot = yield from steps

    def _commit(self) -> Steps[int]:
        # An interrupted record is repeated: a plain commit in its place would drop the writes.
        parts = self._parts if self._in_doubt else None
        # After a queued transaction the next one probably queues too, and could not use a spare.
        if self._chain is None or parts is not None or self._options.queue is not None:
            return self._decide(parts)
        return self._commit_and_begin(self._chain)

    def _commit_and_begin(self, chain: BaseChain) -> Steps[int]:
        spare = chain._new_spare(self._session)
        if spare is None:
            return (yield from self._decide(None))
        try:
            csn = yield from self._decide(None, spare.ask())
            chain._keep(spare, csn)
            return csn
        except BaseException:
            spare.discard()
            raise

    def _record(self, parts: Mapping[str, bytes]) -> Steps[int]:
        try:
            if self._checkpoints:
                raise CommitRefused(
                    "cannot record after a checkpoint: the transaction's later versions would hide the batch's"
                )
            return (yield from self._decide(arguments.writes(parts)))
        except (CommitRefused, Unavailable) as error:  # These leave the transaction open.
            self._failed_record = error
            raise

    def _commits_at_its_end(self) -> bool:
        """Whether a block that raised nothing must commit. After a failed record, that would drop the batch's writes."""
        if not self._ended:
            self._check_not_doomed()
        if self._ended or self._refused or self._committed:
            return False
        if self._failed_record is not None and not self._in_doubt:
            raise self._failed_record
        return True

    def _decide(self, parts: Optional[dict[str, bytes]], then: Optional[Ask] = None) -> Steps[int]:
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
        self._in_doubt = True
        try:
            if parts is None:
                self.csn = yield from self._session.commit(pointer, *changes, repeated, then, len(self._checkpoints))
            else:
                yield from self._session.record(parts, pointer, *changes, repeated)
        except SeriatimError as error:
            reraise_interrupt(error)
            if isinstance(error, UnknownOutcome):
                self._ended = True
                raise
            if isinstance(error, NotInProgress) and error.status.state in (State.COMMITTED, State.RECORDED):
                self._store_result(error.status)
            # After these errors the transaction is still open, and the commit can be retried.
            self._refused = not isinstance(error, (CommitRefused, Unavailable))
            self._in_doubt = False
            if isinstance(error, Conflict):
                error.key = self._writes.get(error.change_id, reads.get(error.change_id, marks.get(error.change_id)))
                self._lost = error.change_id
            raise
        self._committed = True
        self._ended = True
        self._in_doubt = False
        return self.csn or 0

    def _must_end(self, error: Optional[BaseException]) -> bool:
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
        return self.outcome is Outcome.NOT_COMMITTED

    def _store_result(self, status: Status) -> None:
        if status.state in (State.COMMITTED, State.RECORDED):
            self.csn = status.csn
            self._committed = True
        elif status.outcome is Outcome.NOT_COMMITTED:
            self._in_doubt = False
        self._ended = True

    def _abort(self) -> Steps[Status]:
        self._check_process()
        self._refused = True  # If this call is interrupted, the end of the block must not commit.
        status = yield from self._session.abort(self._begun())
        self._store_result(status)
        return status

    def _must_undo_before_abort(self) -> bool:
        """Whether participants may have flushed writes, which an abort would make visible, even once it is invalid."""
        self._check_process()
        return bool(self._participants)

    def _invalidate(self) -> Steps[bool]:
        self._check_process()
        self._refused = True
        ended = yield from self._session.invalidate(self._begun())
        self._ended = True
        return ended

    def _wrote_nothing(self) -> bool:
        # A participant's flush comes before the commit, whatever `deferred` has promised.
        return self._options.deferred and not self._participants or not self._pointer_was_read

    def _leave(self, undone: bool) -> Steps[None]:
        """Aborts the transaction if none of its writes can remain in a store, and otherwise invalidates it."""
        try:
            if undone or self._wrote_nothing():
                yield from self._abort()
            else:
                yield from self._invalidate()
        except SeriatimError as error:
            # Do not mask the error that prevented the commit.
            reraise_interrupt(error)

    def _abandon(self) -> None:
        """Ends it without waiting, after a rollback that did not finish. Neither request can undo a commit."""
        if not self._ended and not self._session.inherited():
            self._ended = True
            self._session.clean_up(Ask(Op.ABORT if self._wrote_nothing() else Op.SETTLE, u64(self._begun())))
