"""Transactions, snapshots and scans of tables, without I/O: "What a client does" in TABLES.md.

The blocking and the asyncio client each add a lock that serialises the reads of a transaction. Its writes and its end take none:
each side sets its own flag or appends its write first, and then looks at the other's. A read is in `_reads` from before it
waits for the lock until it has succeeded, so an interrupt at any point cannot lead to a commit without the writes that it took.
"""

import math
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NoReturn

from . import arguments, table_jobs, table_query
from . import table_messages as fields
from .base import BaseClient
from .errors import (
    ConditionFailed,
    InvalidArgument,
    Outcome,
    ProtocolError,
    SeriatimError,
    TransactionLost,
    UnknownOutcome,
    WrongType,
)
from .interrupts import from_handler, reraise_interrupt
from .messages import Op
from .session import Ask, Steps, back_off, pauses
from .table_messages import Data, Entry, Failure, Key
from .table_numbers import NumberedWrite, PendingNumber
from .table_query import ITEMS_MAX, REQUEST_BYTES, Part, Progress, Query, RangeProgress, Selection, fitting
from .table_requests import abort, abort_late, exchange
from .table_spares import Spares
from .tuples import Element
from .wire import BODY_BYTES_MAX, Reader, sized, u64, varint

ATTEMPTS = 32
_HEAD_BYTES_MAX = 128
"""A pointer, a begin, and the code and count of an action."""
_WRITTEN_BYTES_MAX = 64 << 20
_FIRST_PAGE = 128
_LATER_WRITE = (
    "a scan would return a row that its transaction has written since the scan was created: "
    "read the scan's entries into a list before the loop writes"
)
_OPS_OF_WRITES = {
    fields.PUT_EXPIRING: Op.EXTENDED_TRANSACTION,
    fields.CLAIM: Op.EXTENDED_TRANSACTION,
    fields.ENQUEUE: Op.JOB_TRANSACTION,
}


def _op_of(write: bytes) -> Op:
    """The first operation that can carry this write. Each later operation accepts all that the earlier ones accept."""
    return _OPS_OF_WRITES.get(write[:1], Op.TRANSACTION)


class View:
    """The requests and the reads of a transaction or a snapshot."""

    _until: float | None = None
    """The deadline of its `run`."""
    _is_near_deadline = False
    """Whether that deadline, and not the client's timeout, has limited the latest call."""
    _has_extended_write = False
    _wants_position = False
    _position: str | None = None
    _numbers: Sequence[int] = ()
    """Those that the commit has returned."""
    _has_committed_writes = False

    def __init__(self, client: BaseClient[Any], begin: bytes) -> None:
        self._client, self._begin = client, begin
        session = self._session = client._session
        self._room = (BODY_BYTES_MAX if session.server is None else session.server.body_bytes_max) - _HEAD_BYTES_MAX
        self._pointer = 0
        self._writes: list[bytes] = []
        self._sent = self._written_bytes = 0
        self._scans: set[weakref.ref[Pages]] = set()
        self._reads: list[None] = []
        """A count that threads can change without a lock."""
        self._unawaited: list[None] = []
        """With asyncio, a count of the calls that have not started."""
        self._needs_abort = self._busy = self._ended = False
        self._outcome = Outcome.NOT_COMMITTED
        self._error: SeriatimError | None = None
        self._failure: Failure | None = None
        """The server's reply, if `_error` comes from one."""

    def __reduce__(self) -> NoReturn:
        raise WrongType("cannot pickle or copy a transaction or a snapshot of tables: it belongs to its connection")

    def _check(self) -> None:
        self._session.check_process()
        if self._ended:
            raise RuntimeError("the transaction or snapshot has ended: use it, and its scans, only in its function or block")
        if self._error is not None:
            raise self._error

    def _end(self) -> None:
        self._ended = True
        if self._needs_abort and not self._session.inherited():
            self._needs_abort = False
            self._client._post(abort(self._pointer))

    def _call_timeout(self) -> float | None:
        """The timeout of a call that starts now, or None for that of the client."""
        if self._until is None:
            return None
        left, own = self._until - time.monotonic(), self._client._deadline(0.0, None)
        self._is_near_deadline = left <= own
        return min(left, own)

    def _begun(self, pointer: int) -> None:
        self._pointer, self._needs_abort = pointer, True

    def _open(self) -> Steps[None]:
        for attempt, longest in enumerate(pauses(), 1):
            try:
                return (yield from self._request(fields.WRITE, Reader.end))
            except SeriatimError as error:
                failure = self._failure
                if failure is None or error is not failure.error or not error.retryable or attempt == ATTEMPTS:
                    raise
            yield from back_off(longest, failure.error, failure.pause)

    def _fail(self, error: BaseException) -> None:
        if isinstance(error, SeriatimError) and not from_handler(error):
            self._error = error
        elif self._error is None:
            self._error = TransactionLost("a call of the transaction was cancelled or interrupted, so it cannot go on")

    def _call[T](self, steps: Steps[T]) -> Steps[T]:
        """Makes the failure of a read that of the transaction, before the next read gets the lock."""
        if self._busy and self._error is None:
            raise RuntimeError("the transaction is in a call that a signal handler has interrupted")
        try:
            self._busy = True
            self._check()
            found = yield from steps
            self._busy = False
        except BaseException as error:
            self._fail(error)
            raise
        finally:
            if self._ended:  # Its function has not waited for this call, which may have begun it.
                self._end()
        return found

    def _request[T](
        self,
        action: bytes,
        read: Callable[[Reader], T],
        spare: bytes | None = None,
        op: Op = Op.TRANSACTION,
    ) -> Steps[T]:
        """Sends the action with the new writes. Those that do not fit go ahead. A commit asks for a spare with the begin `spare`."""
        commits = action is fields.COMMIT
        if commits and self._wants_position:
            op = Op.EXTENDED_TRANSACTION
        while True:
            pointer, written = self._pointer, len(self._writes)
            writes = fitting(self._writes, self._sent, self._room - len(action)) if written else []
            is_last = self._sent + len(writes) >= written and (pointer != 0 or not commits)
            if not is_last and not writes:
                writes = [self._writes[self._sent]]
            needed = op if is_last else Op.TRANSACTION
            if self._has_extended_write:
                needed = max([needed, *map(_op_of, writes)])
            self._sent += len(writes)
            body = b"".join((u64(pointer), b"" if pointer else self._begin, action if is_last else fields.WRITE, *writes))
            deciding = pointer if commits and is_last else 0
            ask = Ask(needed, body, None if pointer else abort_late, spare=spare if deciding else None)
            if deciding:
                self._outcome = Outcome.UNKNOWN
            reply = yield from exchange(ask, deciding=deciding, read_decision=self._read_decision)
            if isinstance(reply, Failure):
                self._failure, self._needs_abort = reply, False
                raise reply.error
            if not deciding:
                self._begun(fields.read_pointer(reply, pointer))
            if is_last:
                return read(reply)

    def _read_decision(self, reply: Reader) -> None:
        csn = reply.varint()
        if self._wants_position:
            self._position, self._numbers = reply.text() or None, reply.each(Reader.i64)
        self._has_committed_writes = csn != 0

    def _get_many(self, table: str, keys: Iterable[Key], once: bool = False) -> Steps[list[bytes | None]]:
        encoded = fields.keys(keys)
        return self._call(self._look_up(fields.GET + fields.name(table), encoded, fields.read_value, once))

    def _counters(self, table: str, keys: Iterable[Key], once: bool = False) -> Steps[list[int]]:
        return self._call(self._look_up(fields.COUNT + fields.name(table), fields.keys(keys), Reader.i64, once))

    def _query(self, parts: Sequence[Part[Any]], once: bool = False) -> Steps[list[Progress]]:
        """The call that finishes the parts. `table_query.results` turns what it returns into their results."""
        for part in parts:
            if not isinstance(part, Part):
                raise arguments.wrong_type("each argument of read", "a part from the module seriatim.parts", part)
        return self._call(self._finish([part._start() for part in parts], once))

    def _finish(self, parts: list[Progress], once: bool) -> Steps[list[Progress]]:
        while unfinished := [part for part in parts if not part.is_finished]:
            query = Query(unfinished, self._room)
            once = once and query.is_complete and not self._pointer
            if once:
                self._begin = fields.once(self._begin)
            yield from self._request(query.action, query.read, op=Op.EXTENDED_TRANSACTION)
            if once and all(part.is_finished for part in unfinished):
                self._needs_abort = False
        return parts

    def _failed_jobs(self, pages: table_jobs.FailedJobs) -> Steps[None]:
        """Reads the next page, and ends the transaction."""
        self._begin = fields.once(self._begin)
        yield from self._call(self._request(pages.action(), pages.read, op=Op.JOB_TRANSACTION))
        self._needs_abort = False

    def _look_up[T](self, action: bytes, keys: list[bytes], read: Callable[[Reader], T], once: bool) -> Steps[list[T]]:
        values: list[T] = []
        while len(values) < len(keys):
            asked = fitting(keys, len(values), self._room - len(action)) or [keys[len(values)]]
            if once and len(asked) == len(keys):
                self._begin = fields.once(self._begin)
            found = yield from self._request(b"".join((action, varint(len(asked)), *asked)), lambda reply: reply.each(read))
            if not 0 < len(found) <= len(asked):
                raise ProtocolError(f"received {len(found)} values for {len(asked)} keys")
            if once and len(found) == len(keys):
                self._needs_abort = False
            values += found
        return values


class Writes(View):
    """The writes and the commit of a transaction. A write copies its arguments, and travels with the next request."""

    _idempotency_key: bytes | None = None
    """Encoded, and followed by the kind and the hash of its request."""
    _result: bytes | None = None
    """That of `set_result`, which travels with the commit."""
    _must_commit = False
    """Whether the server may have added writes of its own to the transaction."""
    _other_changes = 0
    """The number of calls that have changed the transaction without buffering a write."""
    _work_ends: float | None = None
    """The end of its lifetime, if it has a consumer's work that the server can make smaller."""
    _needs_less_work = _is_too_large = False

    def put(self, table: str, key: Key, value: Data, *, time_to_live: float | None = None) -> None:
        """Sets the value of a key. The key expires `time_to_live` seconds after the write has reached the server."""
        self._write(fields.put(table, key, value, time_to_live), table, key)

    def delete(self, table: str, key: Key) -> None:
        """Removes a key, if it exists."""
        self._write(fields.write(fields.DELETE, table, key), table, key)

    def add(self, table: str, key: Key, amount: int, *, at_least: int | None = None, at_most: int | None = None) -> None:
        """Adds to a counter, without a conflict with other adds. A table holds either counters or other values.

        `at_least` and `at_most` are conditions on the total after this add. See `insert`.
        """
        self._write(fields.add(table, key, amount, at_least, at_most), table, key)

    def add_and_get(
        self, table: str, key: Key, amount: int, *, at_least: int | None = None, at_most: int | None = None
    ) -> PendingNumber:
        """As `add`. After the commit, the result has the counter's total after this add."""
        number = self._buffer_numbered(fields.add_and_get(table, key, amount, at_least, at_most))
        self._note_in_scans(table, key, deletes=False)
        return number

    def append(self, table: str, prefix: tuple[Element, ...], value: Data) -> PendingNumber:
        """Puts a value under the new key `(*prefix, number)`. The numbers of a table grow in the order of commits, with gaps.

        The key exists only from the commit on, so this transaction does not see it. The result then has the number.
        """
        return self._buffer_numbered(fields.append(table, prefix, value))

    def insert(self, table: str, key: Key, value: Data) -> None:
        """Sets the value of a key that must be absent.

        This is a condition, which the server decides at the commit, against the newest state and this transaction's earlier
        writes. If one does not hold, `run` writes nothing and raises `ConditionFailed`.
        """
        self._write(fields.insert(table, key, value), table, key)

    def expect(self, table: str, key: Key, value: Data) -> None:
        """Makes it a condition that a key has this value. With a put after it, this is a compare-and-set. See `insert`."""
        self._buffer(fields.write(fields.EXPECT, table, key, fields.VALUE + sized(arguments.key(value, "value"))))

    def expect_absent(self, table: str, key: Key) -> None:
        """Makes it a condition that a key has no value. See `insert`."""
        self._buffer(fields.write(fields.EXPECT, table, key, fields.ABSENT))

    def expect_present(self, table: str, key: Key) -> None:
        """Makes it a condition that a key has any value. See `insert`."""
        self._buffer(fields.write(fields.EXPECT, table, key, fields.PRESENT))

    def set_counter(self, table: str, key: Key, value: int) -> None:
        """Replaces a counter."""
        self._write(fields.write(fields.SET, table, key, fields.i64("value", value)), table, key)

    def set_result(self, result: Data) -> None:
        """Stores a result under the idempotency key. A repetition of the transaction gets it in `AlreadyCommitted`."""
        encoded = fields.result(result)
        self._check()
        if self._idempotency_key is None:
            raise InvalidArgument("set_result needs an idempotency key: pass idempotency_key to run")
        self._result = encoded
        self._other_changes += 1
        self._check()  # In another thread, the commit may have begun without this result.

    def emit(self, topic: str, payload: Data) -> None:
        """Adds a message to the feed, if the transaction commits."""
        self._buffer(fields.EMIT + fields.name(topic, "a topic") + sized(arguments.key(payload, "payload")))

    def enqueue(self, queue: str, payload: Data, *, delay: float = 0) -> str:
        """Adds a job to a queue if the transaction commits, and returns the job's ID.

        The job is due `delay` seconds after the write has reached the server.
        """
        job_id = table_jobs.new_id()
        self._buffer(fields.enqueue(queue, payload, delay, job_id))
        for scan in self._live_scans():
            scan._note_new_job(fields.queue(queue))
        return job_id

    def _enqueue_alone(self, queue: str, payload: Data, delay: float) -> str:
        """The client's `enqueue`. A repetition with the same idempotency key learns the ID of the first job."""
        job_id = self.enqueue(queue, payload, delay=delay)
        if self._idempotency_key is not None:
            self.set_result(job_id)
        return job_id

    def _changes(self) -> int:
        """A number that is 0 at first, and grows with each change that the function makes."""
        return len(self._writes) + self._other_changes

    def _current_caller(self) -> object:
        """What identifies the running thread for the blocking client, and the running task for the asyncio client."""
        raise NotImplementedError

    def _is_serializable(self) -> bool:
        return bool(self._begin[0] & 1)

    def _write(self, write: bytes, table: str, key: Key) -> None:
        self._buffer(write)
        if self._scans:
            self._note_in_scans(table, key, deletes=write.startswith(fields.DELETE))

    def _note_in_scans(self, table: str, key: Key, deletes: bool) -> None:
        for scan in self._live_scans():
            scan._note_write(fields.name(table), fields.key(key), deletes=deletes)

    def _buffer_numbered(self, encoded: bytes) -> PendingNumber:
        write = NumberedWrite(encoded)
        write.number = PendingNumber()
        self._wants_position = True  # Only that form of a commit returns numbers.
        self._buffer(write)
        return write.number

    def _live_scans(self) -> list[Pages]:
        return [scan for reference in self._scans.copy() if (scan := reference()) is not None]

    def _claim(self) -> None:
        """Buffers the idempotency key with the result so far. In a repetition, the request that carries it fails."""
        assert self._idempotency_key is not None
        claim = fields.CLAIM + sized(b"") + self._idempotency_key + (self._result or sized(b""))
        self._has_extended_write = True
        self._written_bytes += len(claim)
        self._writes.append(claim)

    def _manage(self, change: bytes) -> Steps[bool]:
        self._must_commit = True
        return self._call(self._request(fields.MANAGE + change, lambda reply: bool(reply.u8()), op=Op.EXTENDED_TRANSACTION))

    def _cancel_job(self, queue: str, job_id: str) -> Steps[bool]:
        return self._change_job(queue, table_jobs.change(fields.CANCEL, queue, job_id))

    def _retry_job(self, queue: str, job_id: str) -> Steps[bool]:
        return self._change_job(queue, table_jobs.change(fields.RETRY, queue, job_id))

    def _change_job(self, queue: str, action: bytes) -> Steps[bool]:
        """Sends a Finish, a Cancel or a Retry, and returns whether it has found its job."""

        def read(reply: Reader) -> bool:
            if not reply.u8():
                return False
            self._other_changes += 1
            for scan in self._live_scans():
                for table in (queue, f"{queue}.failed"):
                    scan._note_unknown_keys(sized(table.encode()))
                if action.startswith(fields.RETRY):
                    scan._note_new_job(fields.queue(queue))
            return True

        self._must_commit = True
        return self._call(self._request(action, read, op=Op.JOB_TRANSACTION))

    def _delete_range(
        self, table: str, prefix: Key | None, start: Key | None, end: Key | None, limit: int | None
    ) -> Steps[int]:
        selection = table_query.select(table, b"" if prefix is None else prefix, start, end, limit)
        if not selection.prefix and (prefix is not None or not selection.start and selection.end is None):
            raise InvalidArgument(
                "delete_range has an empty prefix, or no bound at all: pass a prefix, a start or an end that is not empty, "
                "or call db.empty_table to delete all keys"
            )
        return self._call(self._delete(selection))

    def _delete(self, selection: Selection) -> Steps[int]:
        if selection.limit == 0:
            return 0
        deleted = RangeProgress(table_query.DELETE, selection)
        self._must_commit = True
        yield from self._finish([deleted], once=False)
        if deleted.count:
            self._other_changes += 1
            for scan in self._live_scans():
                scan._note_unknown_keys(selection.table)
        return deleted.count

    def _check_work(self, is_too_large: bool = False) -> None:
        """Fails a consumer's transaction that cannot commit any more, if the next attempt can get less work."""
        self._check()
        if self._work_ends is not None and (is_too_large or time.monotonic() >= self._work_ends):
            self._needs_less_work, self._is_too_large = True, is_too_large
            self._error = TransactionLost("the consumer's work is too much for one transaction: its next attempt gets less")
            raise self._error

    def _buffer(self, write: bytes) -> None:
        self._check()
        size = len(write)
        if size > self._room:
            raise InvalidArgument(f"a write has {size} bytes, and the limit is {self._room}: split the value")
        is_too_large = self._written_bytes + size > _WRITTEN_BYTES_MAX
        if self._work_ends is not None:
            self._check_work(is_too_large)
        if is_too_large:
            raise InvalidArgument(f"a transaction writes at most {_WRITTEN_BYTES_MAX >> 20} MiB: split it")
        self._written_bytes += size
        if write[:1] in _OPS_OF_WRITES:
            self._has_extended_write = True  # First, because another thread may send the write at once.
        self._writes.append(write)
        if self._ended:  # In another thread, whose commit may lack this write.
            self._check()

    def _commit(self, spare_begin: bytes | None, spares: Spares | None) -> Steps[None]:
        """`spares` are those of the current connection."""
        self._check()
        self._ended = True
        if self._reads or self._unawaited:
            raise RuntimeError("the function returned before a call of its transaction had ended: wait for every call")
        if self._writes or self._must_commit:
            try:
                if self._result is not None:
                    self._claim()
                if spare_begin is not None and spares is not None and self._is_one_request():
                    yield from self._commit_only_writes(spare_begin, spares)
                else:
                    yield from self._request(fields.COMMIT, Reader.rest)
                if self._wants_position:
                    self._hand_out_numbers()
            except SeriatimError as error:
                reraise_interrupt(error)
                self._outcome, self._error = error.outcome, error
                raise
            self._outcome, self._needs_abort = Outcome.COMMITTED, False

    def _hand_out_numbers(self) -> None:
        pending = [write.number for write in self._writes[: self._sent] if isinstance(write, NumberedWrite)]
        if len(pending) != len(self._numbers):
            gone = SeriatimError(
                "the transaction has committed, but its reply was lost, and the server no longer has its numbers"
            )
            raise UnknownOutcome(self._pointer) from gone
        for number, value in zip(pending, self._numbers):
            number._value = value

    def _is_one_request(self) -> bool:
        room = min(self._room - len(fields.COMMIT), REQUEST_BYTES)
        return not self._pointer and len(self._writes) <= ITEMS_MAX and self._written_bytes <= room

    def _commit_only_writes(self, begin: bytes, spares: Spares) -> Steps[None]:
        """Commits a transaction that has made no request, in a spare if there is one."""
        pointer, wants_next = spares.take(begin)
        if pointer:
            self._begun(pointer)
        while True:
            try:
                yield from self._request(fields.COMMIT, Reader.rest, begin if wants_next else None)
            except SeriatimError as error:
                reraise_interrupt(error)
                # A condition is decided against the newest state, whatever the age of the spare.
                if isinstance(error, ConditionFailed):
                    spares.note_commit(begin, used_spare=False)
                    raise
                if not pointer or self._failure is None or isinstance(error, UnknownOutcome):
                    raise
            else:
                spares.note_commit(begin, used_spare=bool(pointer))
                return
            # The spare has certainly not committed, and its age may be the only reason.
            self._outcome = Outcome.NOT_COMMITTED
            self._pointer, self._sent, self._failure = 0, 0, None
            pointer, wants_next = 0, False
            spares.note_miss()


class Lazy:
    """An iterator over rows that are not read yet. Python would take it for true, even if it has no row."""

    _view: View

    def __bool__(self) -> NoReturn:
        raise WrongType("a scan is neither true nor false: read its rows into a list, or call `count`")


class Pages(Lazy):
    """The state of a scan.

    A loop that moves each row to a later key would meet that row again, and showing the row's old value would lose the loop's
    own update. So a scan fails at a row that its transaction has put since the scan was created.
    """

    def __init__(self, view: View, selection: Selection, keys_only: bool = False) -> None:
        view._check()
        self._view, self._selection, self._keys_only = view, selection, keys_only
        self._last: bytes | None = None
        """The key that the caller has got last."""
        self._cursor = ""
        """Where the last reply to a Query has stopped, which may be beyond its last key."""
        self._left = math.inf if selection.limit is None else selection.limit
        self._page: deque[Entry] = deque()
        self._size, self._has_more, self._is_stale = _FIRST_PAGE, True, False
        self._put_ahead: set[bytes] = set()
        self._has_new_job = False
        """Whether a job has been added to the table, under a key that only the server knows."""
        view._scans.add(weakref.ref(self, view._scans.discard))

    def _rest(self) -> Selection:
        return self._selection if self._last is None else self._selection.after(self._last)

    def _note_write(self, table: bytes, key: bytes, deletes: bool) -> None:
        if table == self._selection.table and self._rest().contains(key):
            self._is_stale = True
            if not deletes:
                self._put_ahead.add(key)

    def _note_new_job(self, queue: bytes) -> None:
        if queue == self._selection.table:
            self._has_new_job = True

    def _note_unknown_keys(self, table: bytes) -> None:
        """Notes a delete whose keys only the server knows."""
        if table == self._selection.table:
            self._is_stale = True

    def _needs_page(self) -> bool:
        self._view._check()
        if self._has_new_job and self._left > 0:
            raise InvalidArgument(_LATER_WRITE)
        return self._left > 0 and (self._is_stale or self._has_more and not self._page)

    def _fetch(self) -> Steps[None]:
        if self._is_stale:  # The next page may be dropped too, so it is small.
            self._page, self._has_more, self._size, self._cursor, self._is_stale = deque(), True, _FIRST_PAGE, "", False
        size = int(min(self._size, self._left))
        if self._keys_only or self._selection.reverse:
            return self._view._call(self._query_page(self._rest()._replace(limit=size, cursor=self._cursor)))
        return self._view._call(self._view._request(fields.SCAN + self._rest().encode_range() + varint(size), self._read_page))

    def _query_page(self, selection: Selection) -> Steps[None]:
        found = RangeProgress(table_query.KEYS if self._keys_only else table_query.ENTRIES, selection)
        query = Query([found], self._view._room)
        yield from self._view._request(query.action, query.read, op=Op.EXTENDED_TRANSACTION)
        self._cursor = found.cursor
        self._set_page([Entry(key, b"") for key in found.items] if self._keys_only else found.items, bool(found.cursor))

    def _read_page(self, reply: Reader) -> None:
        has_more, page = bool(reply.u8()), reply.each(lambda reply: Entry(reply.sized(), reply.sized()))
        if has_more and not page:
            raise ProtocolError("a page of a scan does not advance")
        self._set_page(page, has_more)

    def _set_page(self, page: list[Entry], has_more: bool) -> None:
        if page and not self._rest().contains(page[0].key):
            raise ProtocolError("a page of a scan does not advance")
        self._page, self._has_more, self._size = deque(page), has_more, min(4 * self._size, ITEMS_MAX)

    def _take(self) -> Entry | None:
        if not self._page or not self._left:
            self._left = 0
            return None
        entry = self._page.popleft()
        if entry.key in self._put_ahead:
            raise InvalidArgument(_LATER_WRITE)
        self._last, self._left = entry.key, self._left - 1
        return entry
