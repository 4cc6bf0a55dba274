"""The blocking client of a table server."""

import functools
import inspect
import math
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Self, cast

from . import arguments, parts, table_feed, table_nesting, table_requests, table_single
from . import table_messages as fields
from .decorators import Decorator
from .driver import Driver
from .errors import SeriatimError, WrongType
from .fork import process
from .hot_keys import bind, transaction_place
from .interrupts import reraise_interrupt
from .messages import Op
from .parts import Part, _typed
from .session import Ask, Steps
from .table_consumer import BATCH, Consumer
from .table_feed import Filter, TableFilter, Watch
from .table_jobs import FAILED_JOBS, FailedJob, FailedJobs, Job
from .table_messages import Committed, Data, Entry, Key, Page, TableInfo, as_text, begin
from .table_query import results, select
from .table_run import Done, OnAttempt, Options, Run, check_finished, check_on_attempt
from .table_spares import CLOSE_SECONDS
from .table_transaction import ATTEMPTS, Lazy, Pages, View, Writes
from .table_worker import JOB_ATTEMPTS, LEASE_SECONDS, Settings, has_pending_requests, stop_workers
from .thread_worker import ThreadWorker
from .tuples import Element


class _Reads(View):
    _client: Tables

    def __init__(self, client: Tables, begin: bytes) -> None:
        super().__init__(client, begin)
        self._lock = threading.RLock()

    def get(self, table: str, key: Key) -> bytes | None:
        """The value of a key, or None if it is absent."""
        return self._read(self._get_many(table, (key,)))[0]

    def get_text(self, table: str, key: Key) -> str | None:
        """As `get`, decoded as UTF-8."""
        return as_text(self.get(table, key))

    def get_many(self, table: str, keys: Iterable[Key]) -> list[bytes | None]:
        """The values in the order of the keys, normally in one round trip."""
        return self._read(self._get_many(table, keys))

    def counter(self, table: str, key: Key) -> int:
        """The value of a counter, or 0 if it is absent."""
        return self.counters(table, (key,))[0]

    def counters(self, table: str, keys: Iterable[Key]) -> list[int]:
        """The values of counters in the order of the keys, normally in one round trip."""
        return self._read(self._counters(table, keys))

    def scan(
        self,
        table: str,
        *,
        prefix: Key = b"",
        start: Key | None = None,
        end: Key | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> Scan:
        """The entries whose keys have the prefix, from `start` and before `end`, in the order of their bytes or in reverse."""
        return Scan(self, select(table, prefix, start, end, limit, reverse))

    def keys(
        self,
        table: str,
        *,
        prefix: Key = b"",
        start: Key | None = None,
        end: Key | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> Iterator[bytes]:
        """As `scan`, but the server sends no values."""
        return _Keys(Scan(self, select(table, prefix, start, end, limit, reverse), keys_only=True))

    def count(
        self,
        table: str,
        *,
        prefix: Key = b"",
        start: Key | None = None,
        end: Key | None = None,
        limit: int | None = None,
    ) -> int:
        """The number of keys in a range, but at most `limit`. The server counts them."""
        return self.read(parts.count(table, prefix=prefix, start=start, end=end, limit=limit))[0]

    def page(
        self,
        table: str,
        *,
        limit: int,
        prefix: Key = b"",
        start: Key | None = None,
        end: Key | None = None,
        reverse: bool = False,
        cursor: str | None = None,
    ) -> Page:
        """Up to `limit` entries of a range: its first ones, or those after the page that has returned `cursor`."""
        return self.read(parts.page(table, prefix=prefix, start=start, end=end, limit=limit, reverse=reverse, cursor=cursor))[
            0
        ]

    @_typed
    def read(self, *wanted: Part[Any]) -> tuple[Any, ...]:
        """The result of each part from `seriatim.parts`, normally in one round trip for all of them."""
        return results(wanted, self._read(self._query(wanted)))

    def _read[T](self, steps: Steps[T]) -> T:
        self._session.check_process()  # A fork may have left the lock held.
        try:
            self._reads.append(None)
            with self._lock:
                found = self._client._run(steps, self._call_timeout())
            self._reads.pop()
        except BaseException as error:
            self._fail(error)
            raise
        return found


class TableTransaction(_Reads, Writes):
    """One attempt of `Tables.run`. It reads from one snapshot, and sees its own writes."""

    def _current_caller(self) -> object:
        return threading.get_ident()

    def delete_range(
        self,
        table: str,
        *,
        prefix: Key | None = None,
        start: Key | None = None,
        end: Key | None = None,
        limit: int | None = None,
    ) -> int:
        """Deletes the keys of a range, or its first `limit` keys, and returns their number. Unlike other writes, it is a request."""
        return self._read(self._delete_range(table, prefix, start, end, limit))

    def cancel_job(self, queue: str, id: str) -> bool:
        """Removes a job that is waiting, running or given up, so that nothing is saved for it. False if there is no such job."""
        return self._read(self._cancel_job(queue, id))

    def retry_job(self, queue: str, id: str) -> bool:
        """Lets a job that is given up start again with attempt 1. False if no such job is given up."""
        return self._read(self._retry_job(queue, id))


class TableSnapshot(_Reads):
    """A read-only view of all tables at one moment, for a `with` block."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self._end()

    def close(self) -> None:
        """Ends it before its timeout."""
        self._end()


class Scan(Pages):
    """An iterator that fetches entries as it needs them. It need not be finished or closed."""

    _view: _Reads

    def __iter__(self) -> Scan:
        return self

    def __next__(self) -> Entry:
        self._view._session.check_process()  # A fork may have left the lock held.
        try:
            self._view._reads.append(None)
            with self._view._lock:
                while self._needs_page():
                    self._view._client._run(self._fetch(), self._view._call_timeout())
                entry = self._take()
            self._view._reads.pop()
        except BaseException as error:
            self._view._fail(error)
            raise
        if entry is None:
            raise StopIteration
        return entry


class _Keys(Lazy):
    def __init__(self, scan: Scan) -> None:
        self._scan, self._view = scan, scan._view

    def __iter__(self) -> _Keys:
        return self

    def __next__(self) -> bytes:
        return next(self._scan).key


class Follower(table_feed.Following):
    """A consumer of the feed. As an iterator it returns the committed transactions in order, and waits for new ones."""

    _client: Tables

    def __init__(self, client: Tables, holder: str | None, selected: Filter) -> None:
        super().__init__(client, holder, selected)
        self._locks: dict[int, threading.RLock] = {}

    @property
    def _lock(self) -> threading.RLock:
        """One for each process, because a fork during a poll leaves the parent's held."""
        return self._locks.setdefault(process(), threading.RLock())

    def __iter__(self) -> Follower:
        return self

    def __next__(self) -> Committed:
        while True:
            for commit in self._wait(math.inf):
                return commit

    def poll(self, wait: float = 0.0) -> list[Committed]:
        """The next transactions, as soon as there is one. The list is empty after `wait` seconds."""
        until = time.monotonic() + arguments.seconds("wait", wait)
        # If time is left, another thread has taken the commits.
        return [*self._wait(wait)] or (self.poll(left) if (left := until - time.monotonic()) > 0 else [])

    def acknowledge(self, position: str) -> None:
        """Lets the feed drop the holder's entries up to this position. The holder's next follower starts there."""
        self._client._run(self._acknowledge(position))

    def first_copy(self, *, timeout: float | None = None) -> TableSnapshot:
        """A snapshot of all tables. The follower goes on with the first transaction that the snapshot lacks."""
        snapshot = TableSnapshot(self._client, begin(timeout))
        with self._lock:
            self._client._run(self._first_copy(snapshot, timeout))
        return snapshot

    def _wait(self, wait: float) -> Iterator[Committed]:
        """The unread commits. Taking them must be the caller's last step, so that an interrupt leaves them in the follower.

        That step must not be a call such as `next` or `list`, because Python runs signal handlers after a call.
        """
        with self._lock:
            for steps, timeout in self._polls(wait):
                self._client._run(steps, timeout)
            return self._place.unread


class Tables(Driver):
    """A database behind one or more table servers. Threads share its connection. The arguments are those of `Client`."""

    _TABLES = True

    def __init__(self, address: str | Sequence[str], *, on_attempt: OnAttempt | None = None, **settings: Any) -> None:
        check_on_attempt(on_attempt)
        super().__init__(address, **settings)
        self._on_attempt = on_attempt

    def run[T](
        self,
        function: Callable[[TableTransaction], T],
        *,
        serializable: bool = True,
        timeout: float | None = None,
        label: str | None = None,
        attempts: int = ATTEMPTS,
        deadline: float | None = None,
        idempotency_key: Key | None = None,
        fingerprint: Data | None = None,
        independent: bool = False,
    ) -> T:
        """Runs `function` in a transaction, commits, and returns its result. If it raises, nothing is written.

        After a conflict or a lost transaction the function runs again, `attempts` times in all, so its side effects may
        happen several times. Each attempt has `timeout` seconds, by default 30, and all of them together `deadline` seconds.
        Conflicts and the feed report `label`. The commit fails if another transaction has changed what this one has read or
        written. With `serializable=False`, which is snapshot isolation, only the written keys count.

        If a transaction with this `idempotency_key` has committed in the last 24 hours, nothing is written. The call
        raises `AlreadyCommitted`, or `IdempotencyKeyReused` if that transaction had another `fingerprint` of its request.

        In the function of a transaction, this call and the client's other calls are refused, unless they are `independent`.
        """
        options = Options(serializable, timeout, label, attempts, deadline, idempotency_key, independent, fingerprint)
        return self._attempts(function, Run(self, function, options))

    def commit[T](
        self,
        function: Callable[[TableTransaction], T],
        *,
        serializable: bool = True,
        timeout: float | None = None,
        label: str | None = None,
        attempts: int = ATTEMPTS,
        deadline: float | None = None,
        idempotency_key: Key | None = None,
        fingerprint: Data | None = None,
        independent: bool = False,
    ) -> Done[T]:
        """As `run`, but also returns the position in the feed, the ID of the transaction and the number of attempts."""
        options = Options(serializable, timeout, label, attempts, deadline, idempotency_key, independent, fingerprint)
        run = Run(self, function, options, wants_position=True)
        return run.done(self._attempts(function, run))

    def _attempts[T](self, function: Callable[[TableTransaction], T], run: Run) -> T:
        while True:
            tx = TableTransaction(self, run.begin)
            run.start(tx)
            try:
                try:
                    with run, table_nesting.Call(tx):
                        result = function(tx)
                    check_finished(result, function, tx)
                    self._run(self._commit(tx, run), tx._call_timeout())
                except Exception as error:
                    if run.may_hide_repetition(error):
                        self._run(run.check_claim(TableTransaction(self, run.begin)), tx._call_timeout())
                    raise
                run.succeeded()
                return result
            except BaseException as error:
                if (pause := run.failed(error)) is None:
                    raise
            if pause:
                time.sleep(pause)

    def _commit(self, tx: TableTransaction, run: Run) -> Steps[None]:
        link = self._keeper().link
        spares = link.spares if link is not None and link.lost is None else None
        return tx._commit(run.spare_begin, spares)

    def close(self) -> None:
        """Closes the connection, which aborts its open transactions."""
        link, until = self._keeper().link, time.monotonic() + CLOSE_SECONDS
        try:
            stop_workers(self)
            # The server would count spares as abandoned. A further round is for those whose commits had no reply yet.
            while link is not None and (link.spares or has_pending_requests(self, link.of_workers, link.cleanups)):
                link.spares.close(link.post)
                link.ask(Ask(Op.PING, b""), until)
        except SeriatimError as error:
            reraise_interrupt(error)
        finally:
            super().close()

    def transactional(
        self,
        *,
        serializable: bool = True,
        timeout: float | None = None,
        label: str | None = None,
        attempts: int = ATTEMPTS,
        deadline: float | None = None,
        independent: bool = False,
    ) -> Decorator[TableTransaction]:
        """A decorator that calls the function through `run`, and supplies the transaction as its first argument, or after `self`.

        A call that passes a transaction there, or is made inside the function of a transaction and in that function's
        thread or task, joins that transaction instead, unless the decorated function is `independent`.
        """
        options = Options(serializable, timeout, label, attempts, deadline, None, independent)

        def decorate(function: Callable[..., Any]) -> Any:
            place = transaction_place(function)

            @functools.wraps(function)
            def call(*args: Any, **named: Any) -> Any:
                outer, args = (None, args) if independent else table_nesting.to_join(self, args, place)
                bound = bind(function, args, named, place)
                if outer is None:
                    return self._attempts(bound, Run(self, bound, options))
                with table_nesting.Joined(outer, serializable):
                    result = bound(outer)
                    check_finished(result, bound)
                    return result

            return call

        return decorate

    def get(self, table: str, key: Key, *, independent: bool = False) -> bytes | None:
        """The committed value of a key, or None if it is absent."""
        return self.get_many(table, (key,), independent=independent)[0]

    def get_text(self, table: str, key: Key, *, independent: bool = False) -> str | None:
        """As `get`, decoded as UTF-8."""
        return as_text(self.get(table, key, independent=independent))

    def get_many(self, table: str, keys: Iterable[Key], *, independent: bool = False) -> list[bytes | None]:
        """The committed values from one snapshot, normally in one round trip."""
        keys = arguments.collection("keys", keys)
        return self._read_once(lambda tx: self._run(tx._get_many(table, keys, once=True)), independent)

    def counter(self, table: str, key: Key, *, independent: bool = False) -> int:
        """The committed value of a counter, or 0 if it is absent."""
        return self.counters(table, (key,), independent=independent)[0]

    def counters(self, table: str, keys: Iterable[Key], *, independent: bool = False) -> list[int]:
        """The committed values of counters from one snapshot, normally in one round trip."""
        keys = arguments.collection("keys", keys)
        return self._read_once(lambda tx: self._run(tx._counters(table, keys, once=True)), independent)

    def scan(
        self,
        table: str,
        *,
        prefix: Key = b"",
        start: Key | None = None,
        end: Key | None = None,
        limit: int | None = None,
        reverse: bool = False,
        independent: bool = False,
    ) -> list[Entry]:
        """The entries of a range from one snapshot, as a list. For a range that is too large for that, scan a snapshot."""
        return self.read(
            parts.scan(table, prefix=prefix, start=start, end=end, limit=limit, reverse=reverse), independent=independent
        )[0]

    def keys(
        self,
        table: str,
        *,
        prefix: Key = b"",
        start: Key | None = None,
        end: Key | None = None,
        limit: int | None = None,
        reverse: bool = False,
        independent: bool = False,
    ) -> list[bytes]:
        """The keys of a range from one snapshot, as a list."""
        return self.read(
            parts.keys(table, prefix=prefix, start=start, end=end, limit=limit, reverse=reverse), independent=independent
        )[0]

    def count(
        self,
        table: str,
        *,
        prefix: Key = b"",
        start: Key | None = None,
        end: Key | None = None,
        limit: int | None = None,
        independent: bool = False,
    ) -> int:
        """The number of keys in a range, but at most `limit`. The server counts them."""
        return self.read(parts.count(table, prefix=prefix, start=start, end=end, limit=limit), independent=independent)[0]

    def page(
        self,
        table: str,
        *,
        limit: int,
        prefix: Key = b"",
        start: Key | None = None,
        end: Key | None = None,
        reverse: bool = False,
        cursor: str | None = None,
        independent: bool = False,
    ) -> Page:
        """Up to `limit` entries of a range: its first ones, or those after the page that has returned `cursor`."""
        return self.read(
            parts.page(table, prefix=prefix, start=start, end=end, limit=limit, reverse=reverse, cursor=cursor),
            independent=independent,
        )[0]

    @_typed
    def read(self, *wanted: Part[Any], independent: bool = False) -> tuple[Any, ...]:
        """The result of each part from `seriatim.parts`, from one snapshot and normally in one round trip."""
        return results(wanted, self._read_once(lambda tx: self._run(tx._query(wanted, once=True)), independent))

    def _read_once[T](self, read: Callable[[TableTransaction], T], independent: bool) -> T:
        return self._attempts(read, table_single.read(self, read, independent))

    def put(
        self,
        table: str,
        key: Key,
        value: Data,
        *,
        time_to_live: float | None = None,
        deadline: float | None = None,
        idempotency_key: Key | None = None,
        independent: bool = False,
    ) -> None:
        """Sets the value of a key, in a transaction of its own."""
        self._alone(table_single.put(table, key, value, time_to_live), deadline, idempotency_key, independent)

    def delete(
        self,
        table: str,
        key: Key,
        *,
        deadline: float | None = None,
        idempotency_key: Key | None = None,
        independent: bool = False,
    ) -> None:
        """Removes a key if it exists, in a transaction of its own."""
        self._alone(table_single.delete(table, key), deadline, idempotency_key, independent)

    def insert(
        self,
        table: str,
        key: Key,
        value: Data,
        *,
        deadline: float | None = None,
        idempotency_key: Key | None = None,
        independent: bool = False,
    ) -> None:
        """Sets the value of a key in a transaction of its own, or raises `ConditionFailed` if the key exists."""
        self._alone(table_single.insert(table, key, value), deadline, idempotency_key, independent)

    def add(
        self,
        table: str,
        key: Key,
        amount: int,
        *,
        at_least: int | None = None,
        at_most: int | None = None,
        deadline: float | None = None,
        idempotency_key: Key | None = None,
        independent: bool = False,
    ) -> None:
        """Adds to a counter, in a transaction of its own."""
        self._alone(table_single.add(table, key, amount, at_least, at_most), deadline, idempotency_key, independent)

    def add_and_get(
        self,
        table: str,
        key: Key,
        amount: int,
        *,
        at_least: int | None = None,
        at_most: int | None = None,
        deadline: float | None = None,
        idempotency_key: Key | None = None,
        independent: bool = False,
    ) -> int:
        """Adds to a counter in a transaction of its own, and returns the total."""
        write = table_single.add_and_get(table, key, amount, at_least, at_most)
        return self._alone(write, deadline, idempotency_key, independent).value

    def append(
        self,
        table: str,
        prefix: tuple[Element, ...],
        value: Data,
        *,
        deadline: float | None = None,
        idempotency_key: Key | None = None,
        independent: bool = False,
    ) -> int:
        """As `TableTransaction.append`, in a transaction of its own. Returns the number in the new key."""
        return self._alone(table_single.append(table, prefix, value), deadline, idempotency_key, independent).value

    def enqueue(
        self,
        queue: str,
        payload: Data,
        *,
        delay: float = 0,
        deadline: float | None = None,
        idempotency_key: Key | None = None,
        independent: bool = False,
    ) -> str:
        """Adds a job in a transaction of its own, and returns its ID, which is also the result of the `idempotency_key`."""
        return self._alone(table_single.enqueue(queue, payload, delay), deadline, idempotency_key, independent)

    def cancel_job(
        self,
        queue: str,
        id: str,
        *,
        deadline: float | None = None,
        idempotency_key: Key | None = None,
        independent: bool = False,
    ) -> bool:
        """As `TableTransaction.cancel_job`, in a transaction of its own."""
        return self._alone(table_single.cancel_job(queue, id), deadline, idempotency_key, independent)

    def retry_job(
        self,
        queue: str,
        id: str,
        *,
        deadline: float | None = None,
        idempotency_key: Key | None = None,
        independent: bool = False,
    ) -> bool:
        """As `TableTransaction.retry_job`, in a transaction of its own."""
        return self._alone(table_single.retry_job(queue, id), deadline, idempotency_key, independent)

    def failed_jobs(self, queue: str, *, limit: int | None = FAILED_JOBS, independent: bool = False) -> list[FailedJob]:
        """The first `limit` jobs that are given up, or all with None, in the order of their last attempts."""
        pages = FailedJobs(queue, limit)
        while not pages.is_complete:
            self._read_once(lambda tx: self._run(tx._failed_jobs(pages)), independent)
        return pages.jobs

    def _alone[T](self, write: table_single.Write[T], deadline: float | None, key: Key | None, independent: bool) -> T:
        return cast(T, self._attempts(write.perform, write.run(self, deadline, key, independent)))

    def create_table(
        self, name: str, *, counters: bool = False, time_to_live: float | None = None, independent: bool = False
    ) -> bool:
        """Creates a table of values or of counters. False if it exists with this kind and time to live."""
        return self._manage(fields.create(name, counters, time_to_live), independent)

    def empty_table(self, name: str, *, independent: bool = False) -> bool:
        """Deletes all rows of a table at once, and keeps its kind. False if there is no such table."""
        return self._manage(fields.EMPTY + fields.name(name), independent)

    def drop_table(self, name: str, *, independent: bool = False) -> bool:
        """Deletes a table with all its rows at once. False if there is no such table."""
        return self._manage(fields.DROP + fields.name(name), independent)

    def _manage(self, change: bytes, independent: bool) -> bool:
        return self.run(lambda tx: tx._read(tx._manage(change)), independent=independent)

    def snapshot(self, *, timeout: float | None = None, independent: bool = False) -> TableSnapshot:
        """A read-only view, which ends after `timeout` seconds, by default 30, or with its connection."""
        table_nesting.refuse_inside(self, independent)
        snapshot = TableSnapshot(self, begin(timeout))
        self._run(snapshot._open())
        return snapshot

    def follow(
        self,
        *,
        holder: str | None = None,
        after: str | None = None,
        tables: TableFilter | None = None,
        topics: Iterable[str] | None = None,
        drops: bool = False,
        independent: bool = False,
    ) -> Follower:
        """Follows the feed from the position `after`, else from that of the holder, else from now on.

        The feed keeps every entry that the `holder` has not acknowledged. With `tables` or `topics`, the follower gets only
        those. With `drops` it gets the commits that empty or drop a table, at which it would otherwise fail.

        Each item of `tables` is a table's name, or a pair of a name and a prefix, as in `["users", ("comments", (17,))]`.
        A filter that selects nothing raises `InvalidArgument`.
        """
        table_nesting.refuse_inside(self, independent)
        follower = Follower(self, holder, Filter(tables, topics, drops))
        self._run(follower._open(after))
        return follower

    def consume(
        self,
        name: str,
        function: Callable[[TableTransaction, Committed], object],
        *,
        tables: TableFilter | None = None,
        topics: Iterable[str] | None = None,
        drops: bool = False,
        copy: bool = True,
        pieces: bool = False,
        rebuilds: Iterable[str] = (),
        idle: float | None = None,
        batch: int = BATCH,
        serializable: bool = True,
        timeout: float | None = None,
        label: str | None = None,
        attempts: int = ATTEMPTS,
        independent: bool = False,
    ) -> None:
        """Calls `function(tx, commit)` for each commit of the feed, so that its writes to `tx` take effect exactly once.

        The database stores the position of the consumer `name` in the same transaction, which has up to `batch` commits. A new
        consumer first gets the existing rows, unless `copy` is false. The call returns when nothing has come for `idle`
        seconds, with 0 as soon as it has caught up, or when the client is closed. `attempts` limits the failures in a row.

        The batch shrinks while the function is slow or its effects are large. A commit that has proved too much for one
        transaction raises `InvalidArgument`. With `pieces` it comes in pieces instead, for which `commit.piece` is set.

        `rebuilds` names tables that hold nothing but this consumer's effects. If the feed cannot go on, the server empties
        them, and the consumer starts over with a first copy instead of raising `FeedError`. The other arguments are those of
        `follow` and `run`.
        """
        options = Options(serializable, timeout, label, attempts, independent=independent)
        consumer = Consumer(self, name, function, Filter(tables, topics, drops, copy, pieces), rebuilds, idle, batch, options)
        while True:
            run = consumer.run
            tx = TableTransaction(self, run.begin)
            try:
                commits = self._run(*consumer.fetch(tx))
                with run:
                    for commit in commits:
                        tx._check_work()
                        with table_nesting.Call(tx):
                            check_finished(function(tx, commit), function, tx)
                self._run(self._commit(tx, run))
                if not consumer.goes_on(tx, commits):
                    return
            except BaseException as error:
                if consumer.is_closed(tx, error):
                    return
                if (pause := consumer.failed(tx, error)) is None:
                    raise
                time.sleep(pause)

    def work[T](
        self,
        queue: str,
        perform: Callable[[Job], T],
        save: Callable[[TableTransaction, T], object] | None = None,
        *,
        concurrency: int = 1,
        time_limit: float | None = None,
        attempts: int | None = JOB_ATTEMPTS,
        retry_pause: float | None = None,
        lease: float = LEASE_SECONDS,
        idle: float | None = None,
        serializable: bool = True,
        timeout: float | None = None,
        label: str | None = None,
        independent: bool = False,
    ) -> None:
        """Calls `perform(job)` outside any transaction for each due job of a queue, for `concurrency` jobs at a time.

        Then one transaction removes the job, and calls `save(tx, result)` with what `perform` has returned. If either function
        raises, or `perform` exceeds `time_limit` seconds (by default an hour, or `lease` if longer), the job runs again after a
        pause that doubles from `retry_pause` seconds. It is given up after `attempts` attempts, or never with None. `lease` is
        how long a dead worker keeps a job. With a `time_limit` or a higher `concurrency`, both functions run on daemon threads.

        The call returns when no job has run or been due for `idle` seconds, or after `stop_workers` or `close`. The other
        arguments are those of `run`, for `save`.
        """
        if inspect.iscoroutinefunction(perform) or inspect.iscoroutinefunction(save):
            raise WrongType("perform and save must not be async functions: use seriatim.aio for those")
        settings = Settings(concurrency, time_limit, attempts, retry_pause, lease, idle)
        options = Options(serializable, timeout, label, independent=independent)
        ThreadWorker(self, Tables, queue, perform, save, settings, options).run()

    def stop_workers(self) -> None:
        """Lets every call of `work`, now or later, save its running jobs and return. It does not wait, so a signal handler may call it."""
        stop_workers(self)

    def wait_for_change(
        self, table: str, key: Key, seen: Data | None, *, timeout: float | None = None, independent: bool = False
    ) -> bytes | None:
        """The key's value as soon as it differs from `seen`, or else after `timeout` seconds. None is an absent key."""
        table_nesting.refuse_inside(self, independent)
        watch = Watch(self, table, key, seen, timeout)
        for steps, seconds in watch.calls():
            self._run(steps, seconds)
        return watch.value

    def remove_holder(self, name: str, *, independent: bool = False) -> None:
        """Lets the feed drop the entries that it keeps for a holder. A consumer with this name starts over."""
        table_nesting.refuse_inside(self, independent)
        self._run(table_feed.remove_holder(self, name))

    def tables(self, *, independent: bool = False) -> list[TableInfo]:
        """The tables of the database."""
        table_nesting.refuse_inside(self, independent)
        return self._run(table_requests.tables())

    def settle(self, pointer: int, *, timeout: float | None = None) -> bool:
        """Whether the transaction of an `UnknownOutcome` has committed. If not, it never will."""
        return self._run(table_requests.settle(pointer), timeout)
