"""Transactions, snapshots and scans of tables, without I/O: "What a client does" in TABLES.md.

The blocking and the asyncio client each add a lock that serialises the reads of a transaction. Its writes and its end take none:
each side sets its own flag or appends its write first, and then looks at the other's. A read is in `_reads` from before it
waits for the lock until it has succeeded, so an interrupt at any point cannot lead to a commit without the writes that it took.
"""

from __future__ import annotations

import asyncio
import bisect
import itertools
import math
import weakref
from collections import deque
from collections.abc import Iterable
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, Callable, NoReturn, Optional, TypeVar

from . import arguments
from . import table_messages as fields
from .base import BaseClient
from .errors import Forked, InvalidArgument, Outcome, ProtocolError, SeriatimError, TransactionLost, UnknownOutcome, WrongType
from .hot_keys import code_of, stems_from
from .interrupts import from_handler, reraise_interrupt
from .messages import Op
from .session import Ask, Steps, back_off, jitter, pauses
from .table_messages import Data, Entry, Failure
from .table_requests import abort, abort_late, exchange
from .table_spares import Spares, allows_spare
from .wire import BODY_BYTES_MAX, Reader, sized, u64, varint

T = TypeVar("T")

ATTEMPTS = 32
_ITEMS_MAX = 4096
_REQUEST_BYTES = 1 << 20
_HEAD_BYTES_MAX = 128
"""A pointer, a begin, and the code and count of an action."""
_WRITTEN_BYTES_MAX = 64 << 20
_FIRST_PAGE = 128
_runs = itertools.count(1)


def _fitting(items: list[bytes], start: int, room: int) -> list[bytes]:
    """The items from `start` on that go into one request."""
    batch, room = items[start : start + _ITEMS_MAX], min(room, _REQUEST_BYTES)
    if batch and sum(map(len, batch)) > room:
        del batch[bisect.bisect(list(itertools.accumulate(map(len, batch))), room) :]
    return batch


class View:
    """The requests and the reads of a transaction or a snapshot."""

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
        self._needs_abort = self._busy = self._ended = False
        self._outcome = Outcome.NOT_COMMITTED
        self._error: Optional[SeriatimError] = None
        self._failure: Optional[Failure] = None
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

    def _call(self, steps: Steps[T]) -> Steps[T]:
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

    def _request(
        self, action: bytes, read: Callable[[Reader], T], beside: Optional[Callable[[], Optional[Ask]]] = None
    ) -> Steps[T]:
        """Sends the action with the new writes. Those that do not fit go ahead. `beside` makes a request to go with it."""
        commits = action is fields.COMMIT
        while True:
            pointer, written = self._pointer, len(self._writes)
            writes = _fitting(self._writes, self._sent, self._room - len(action)) if written else []
            is_last = self._sent + len(writes) >= written and (pointer != 0 or not commits)
            if not is_last and not writes:
                writes = [self._writes[self._sent]]
            self._sent += len(writes)
            body = b"".join((u64(pointer), b"" if pointer else self._begin, action if is_last else fields.WRITE, *writes))
            ask = Ask(Op.TRANSACTION, body, None if pointer else abort_late)
            deciding = pointer if commits and is_last else 0
            then = beside() if beside is not None and is_last else None
            if deciding:
                self._outcome = Outcome.UNKNOWN
            reply = yield from exchange(ask, deciding=deciding, then=then)
            if isinstance(reply, Failure):
                self._failure, self._needs_abort = reply, False
                raise reply.error
            if not deciding:
                self._begun(fields.read_pointer(reply, pointer))
            if is_last:
                return read(reply)

    def _get_many(self, table: str, keys: Iterable[Data], once: bool = False) -> Steps[list[Optional[bytes]]]:
        encoded = [sized(fields.key(key)) for key in arguments.collection("keys", keys)]
        return self._call(self._look_up(fields.GET + fields.name(table), encoded, fields.read_value, once))

    def _counter(self, table: str, key: Data) -> Steps[list[int]]:
        return self._call(self._look_up(fields.COUNT + fields.name(table), [sized(fields.key(key))], Reader.i64, False))

    def _look_up(self, action: bytes, keys: list[bytes], read: Callable[[Reader], T], once: bool) -> Steps[list[T]]:
        values: list[T] = []
        while len(values) < len(keys):
            asked = _fitting(keys, len(values), self._room - len(action)) or [keys[len(values)]]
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

    def put(self, table: str, key: Data, value: Data) -> None:
        """Sets the value of a key."""
        self._write(fields.PUT, table, key, sized(arguments.key(value, "value")))

    def delete(self, table: str, key: Data) -> None:
        """Removes a key, if it exists."""
        self._write(fields.DELETE, table, key, b"")

    def add(self, table: str, key: Data, amount: int) -> None:
        """Adds to a counter, without a conflict with other adds. A table holds either counters or other values."""
        self._write(fields.ADD, table, key, fields.i64("amount", amount))

    def set_counter(self, table: str, key: Data, value: int) -> None:
        """Replaces a counter."""
        self._write(fields.SET, table, key, fields.i64("value", value))

    def emit(self, topic: str, payload: Data) -> None:
        """Adds a message to the feed, if the transaction commits."""
        self._buffer(fields.EMIT + fields.name(topic, "a topic") + sized(arguments.key(payload, "payload")))

    def _write(self, kind: bytes, table: str, key: Data, rest: bytes) -> None:
        name, key = fields.name(table), fields.key(key)
        self._buffer(b"".join((kind, name, sized(key), rest)))
        if self._scans:
            for reference in self._scans.copy():
                if (scan := reference()) is not None:
                    scan._note_write(name, key)

    def _buffer(self, write: bytes) -> None:
        self._check()
        size = len(write)
        if size > self._room:
            raise InvalidArgument(f"a write has {size} bytes, and the limit is {self._room}: split the value")
        if self._written_bytes + size > _WRITTEN_BYTES_MAX:
            raise InvalidArgument(f"a transaction writes at most {_WRITTEN_BYTES_MAX >> 20} MiB: split it")
        self._written_bytes += size
        self._writes.append(write)
        if self._ended:  # In another thread, whose commit may lack this write.
            self._check()

    def _commit(
        self, spare_begin: Optional[bytes], spares: Optional[Spares], start_timer: Callable[[], object]
    ) -> Steps[None]:
        """`start_timer` has the unused `spares` of the current connection aborted in time."""
        self._check()
        self._ended = True
        if self._reads:
            raise RuntimeError("the function returned while a call of its transaction was running: wait for every call")
        if self._writes:
            try:
                if spare_begin is not None and spares is not None and self._is_one_request():
                    yield from self._commit_only_writes(spare_begin, spares, start_timer)
                else:
                    yield from self._request(fields.COMMIT, Reader.rest)
            except SeriatimError as error:
                reraise_interrupt(error)
                self._outcome = error.outcome
                raise
            self._outcome, self._needs_abort = Outcome.COMMITTED, False

    def _is_one_request(self) -> bool:
        room = min(self._room - len(fields.COMMIT), _REQUEST_BYTES)
        return not self._pointer and len(self._writes) <= _ITEMS_MAX and self._written_bytes <= room

    def _commit_only_writes(self, begin: bytes, spares: Spares, start_timer: Callable[[], object]) -> Steps[None]:
        """Commits a transaction that has made no request, in a spare if there is one."""

        def ask_for_next() -> Optional[Ask]:
            ask = spares.ask(begin)
            if spares.claim_timer():
                start_timer()
            return ask

        pointer, wants_next = spares.take(begin)
        if pointer:
            self._begun(pointer)
        try:
            yield from self._request(fields.COMMIT, Reader.rest, ask_for_next if wants_next else None)
        except SeriatimError as error:
            reraise_interrupt(error)
            if not pointer or self._failure is None or isinstance(error, UnknownOutcome):
                raise
        else:
            spares.note_commit(begin, used_spare=bool(pointer))
            return
        # The spare has certainly not committed, and its age may be the only reason.
        self._outcome = Outcome.NOT_COMMITTED
        self._pointer, self._sent, self._failure = 0, 0, None
        spares.note_miss()
        yield from self._request(fields.COMMIT, Reader.rest)
        spares.note_commit(begin, used_spare=False)


class Pages:
    """The state of a scan."""

    def __init__(
        self, view: View, table: str, prefix: Data, start: Optional[Data], end: Optional[Data], limit: Optional[int]
    ) -> None:
        view._check()
        self._view, self._table, self._prefix = view, fields.name(table), fields.key(prefix)
        self._start, self._is_past_start = b"" if start is None else fields.key(start), False
        self._stop = None if end is None else fields.key(end)
        self._left = math.inf if limit is None else arguments.unsigned("limit", limit)
        self._page: deque[Entry] = deque()
        self._size, self._has_more, self._is_stale = _FIRST_PAGE, True, False
        view._scans.add(weakref.ref(self, view._scans.discard))

    def _is_ahead(self, key: bytes) -> bool:
        return key > self._start or key == self._start and not self._is_past_start

    def _note_write(self, table: bytes, key: bytes) -> None:
        is_before_stop = self._stop is None or key < self._stop
        if table == self._table and self._is_ahead(key) and is_before_stop and key.startswith(self._prefix):
            self._is_stale = True

    def _needs_page(self) -> bool:
        self._view._check()
        return self._left > 0 and (self._is_stale or self._has_more and not self._page)

    def _fetch(self) -> Steps[None]:
        if self._is_stale:  # The next page may be dropped too, so it is small.
            self._page, self._has_more, self._size, self._is_stale = deque(), True, _FIRST_PAGE, False
        stop = b"\0" if self._stop is None else b"\1" + sized(self._stop)
        bounds = sized(self._prefix) + sized(self._start) + bytes((self._is_past_start,)) + stop
        action = fields.SCAN + self._table + bounds + varint(int(min(self._size, self._left)))
        return self._view._call(self._view._request(action, self._read_page))

    def _read_page(self, reply: Reader) -> None:
        has_more, page = bool(reply.u8()), reply.each(lambda reply: Entry(reply.sized(), reply.sized()))
        if not self._is_ahead(page[0].key) if page else has_more:
            raise ProtocolError("a page of a scan does not advance")
        self._page, self._has_more, self._size = deque(page), has_more, min(4 * self._size, _ITEMS_MAX)

    def _take(self) -> Optional[Entry]:
        if not self._page or not self._left:
            self._left = 0
            return None
        entry = self._page.popleft()
        self._start, self._is_past_start, self._left = entry.key, True, self._left - 1
        return entry


def _not_committed(other: SeriatimError) -> SeriatimError:
    """Without this wrapper, the caller of `run` would take another transaction's outcome for that of its own."""
    error = SeriatimError("the transaction did not commit: its function raised the error of another transaction")
    error.__cause__ = other
    return error


class Run:
    """The attempts of one call of `run`."""

    def __init__(
        self, function: object, serializable: bool, timeout: Optional[float], label: Optional[str], attempts: int
    ) -> None:
        arguments.function(function)
        if attempts != ATTEMPTS and arguments.integer("attempts", attempts) < 1:
            raise InvalidArgument("attempts must be at least 1")
        self._left, self._longest, self._code = attempts, 0.001, code_of(function)
        site = id(self._code) >> 4 & 0xFFF_FFFF  # The bits of an address that differ.
        self.begin = fields.begin(timeout, serializable, label, next(_runs) if attempts > 1 else 0, site)
        self.spare_begin = fields.begin(timeout, serializable, label) if allows_spare(timeout) else None
        """The begin of a spare in which the attempt may commit."""

    def check_finished(self, result: object) -> None:
        """Refuses the result of a function whose work has yet to run."""
        if result is None:
            return
        if isinstance(result, CoroutineType):
            result.close()
            raise WrongType("the function returned a coroutine: use seriatim.aio, and await every coroutine in the function")
        if isinstance(result, asyncio.Future) and not result.done():
            raise WrongType("the function returned a future that is not done: await it in the function")
        if isinstance(result, AsyncGeneratorType) or isinstance(result, GeneratorType) and result.gi_code is self._code:
            raise WrongType("the function is a generator, which would run after the transaction's end: return a list")

    def failed(self, tx: View, error: BaseException) -> Optional[float]:
        """Ends the attempt. Returns the pause before the next one in seconds, or None if there is none."""
        tx._end()
        self.spare_begin = None  # A retry needs a begin of its own, which the server puts into the queue of a hot key.
        if tx._outcome is not Outcome.NOT_COMMITTED:
            if not isinstance(error, UnknownOutcome):  # An interrupt or a cancellation has to keep its type.
                unknown = UnknownOutcome(tx._pointer)
                unknown.__cause__, error.__cause__ = error.__cause__, unknown
            return None
        if not isinstance(error, Exception) or from_handler(error):
            if isinstance(error.__cause__, UnknownOutcome):
                error.__cause__ = _not_committed(error.__cause__)
        elif isinstance(error, SeriatimError) and error.outcome is not Outcome.NOT_COMMITTED and not isinstance(error, Forked):
            raise _not_committed(error)
        failure, self._left = tx._failure, self._left - 1
        if failure is None or not self._left or not stems_from(error, lambda it: it is failure.error and it.retryable):
            return None
        if failure.at_once:
            return 0.0
        longest, self._longest = self._longest, min(2 * self._longest, 0.25)
        return max(jitter(longest), failure.pause)
