"""The asyncio client of a table server. Each call is documented at its blocking twin, in `tables*.py`."""

import asyncio
import functools
import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Generator, Iterable, Iterator, Sequence
from types import CoroutineType
from typing import Any, Self, cast

from . import aio_calls, arguments, parts, table_feed, table_nesting, table_requests, table_single
from . import table_messages as fields
from .aio_driver import Driver
from .aio_tasks import AsyncCall
from .aio_worker import TaskWorker
from .aio_worker import awaitable as _awaitable
from .decorators import AsyncDecorator
from .errors import SeriatimError
from .hot_keys import bind, transaction_place
from .interrupts import reraise_interrupt
from .messages import Op
from .parts import Part, _typed_async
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
from .tls import Tls
from .tuples import Element


class _Reads(View):
    _client: Tables

    def __init__(self, client: Tables, begin: bytes) -> None:
        super().__init__(client, begin)
        self._lock = asyncio.Lock()

    @aio_calls.of_transaction
    async def get(self, table: str, key: Key) -> bytes | None:
        return (await self._read(self._get_many(table, (key,))))[0]

    @aio_calls.of_transaction
    async def get_text(self, table: str, key: Key) -> str | None:
        return as_text(await self.get(table, key))

    @aio_calls.of_transaction
    async def get_many(self, table: str, keys: Iterable[Key]) -> list[bytes | None]:
        return await self._read(self._get_many(table, keys))

    @aio_calls.of_transaction
    async def counter(self, table: str, key: Key) -> int:
        return (await self.counters(table, (key,)))[0]

    @aio_calls.of_transaction
    async def counters(self, table: str, keys: Iterable[Key]) -> list[int]:
        return await self._read(self._counters(table, keys))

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
    ) -> AsyncIterator[bytes]:
        return _Keys(Scan(self, select(table, prefix, start, end, limit, reverse), keys_only=True))

    @aio_calls.of_transaction
    async def count(
        self,
        table: str,
        *,
        prefix: Key = b"",
        start: Key | None = None,
        end: Key | None = None,
        limit: int | None = None,
    ) -> int:
        return (await self.read(parts.count(table, prefix=prefix, start=start, end=end, limit=limit)))[0]

    @aio_calls.of_transaction
    async def page(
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
        return (
            await self.read(
                parts.page(table, prefix=prefix, start=start, end=end, limit=limit, reverse=reverse, cursor=cursor)
            )
        )[0]

    @_typed_async
    @aio_calls.of_transaction
    async def read(self, *wanted: Part[Any]) -> tuple[Any, ...]:
        return results(wanted, await self._read(self._query(wanted)))

    async def _read[T](self, steps: Steps[T]) -> T:
        try:
            self._reads.append(None)
            async with self._lock:
                found = await self._client._run(steps, self._call_timeout())
            self._reads.pop()
        except BaseException as error:
            self._fail(error)
            raise
        return found


class TableTransaction(_Reads, Writes):
    """One attempt of `Tables.run`. It reads from one snapshot, and sees its own writes. Only requests are awaited."""

    def _current_caller(self) -> object:
        return asyncio.current_task()

    @aio_calls.of_transaction
    async def delete_range(
        self,
        table: str,
        *,
        prefix: Key | None = None,
        start: Key | None = None,
        end: Key | None = None,
        limit: int | None = None,
    ) -> int:
        return await self._read(self._delete_range(table, prefix, start, end, limit))

    @aio_calls.of_transaction
    async def cancel_job(self, queue: str, id: str) -> bool:
        return await self._read(self._cancel_job(queue, id))

    @aio_calls.of_transaction
    async def retry_job(self, queue: str, id: str) -> bool:
        return await self._read(self._retry_job(queue, id))


class TableSnapshot(_Reads):
    """A read-only view of all tables at one moment, to `await` or for an `async with` block."""

    def __init__(self, client: Tables, timeout: float | None, start: Callable[[View], Awaitable[None]]) -> None:
        super().__init__(client, begin(timeout))
        self._start = start

    def __await__(self) -> Generator[Any, None, TableSnapshot]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        async with self._lock:
            if not self._pointer:
                await self._start(self)
        return self

    async def __aexit__(self, *error: object) -> None:
        self._end()

    async def close(self) -> None:
        self._end()

    def _check(self) -> None:
        if not self._pointer:  # A read would begin it, at another position than that of a first copy.
            raise RuntimeError("the snapshot has not begun: await it, or use it in an `async with` block")
        super()._check()


class Scan(Pages):
    """An iterator that fetches entries as it needs them. It need not be finished or closed."""

    _view: _Reads

    def __aiter__(self) -> Scan:
        return self

    async def __anext__(self) -> Entry:
        try:
            self._view._reads.append(None)
            async with self._view._lock:
                while self._needs_page():
                    await self._view._client._run(self._fetch(), self._view._call_timeout())
                entry = self._take()
            self._view._reads.pop()
        except BaseException as error:
            self._view._fail(error)
            raise
        if entry is None:
            raise StopAsyncIteration
        return entry


class _Keys(Lazy):
    def __init__(self, scan: Scan) -> None:
        self._scan, self._view = scan, scan._view

    def __aiter__(self) -> _Keys:
        return self

    async def __anext__(self) -> bytes:
        return (await self._scan.__anext__()).key


class Follower(table_feed.Following):
    """A consumer of the feed. As an iterator it returns the committed transactions in order, and waits for new ones."""

    _client: Tables

    def __init__(self, client: Tables, holder: str | None, selected: Filter) -> None:
        super().__init__(client, holder, selected)
        self._lock = asyncio.Lock()

    def __aiter__(self) -> Follower:
        return self

    async def __anext__(self) -> Committed:
        while True:
            for commit in await self._wait(math.inf):
                return commit

    async def poll(self, wait: float = 0.0) -> list[Committed]:
        return [*await self._wait(wait)]

    async def acknowledge(self, position: str) -> None:
        await self._client._run(self._acknowledge(position))

    def first_copy(self, *, timeout: float | None = None) -> TableSnapshot:
        async def start(snapshot: View) -> None:
            async with self._lock:
                await self._client._run(self._first_copy(snapshot, timeout))

        return TableSnapshot(self._client, timeout, start)

    async def _wait(self, wait: float) -> Iterator[Committed]:
        async with self._lock:
            for steps, timeout in self._polls(wait):
                await self._client._run(steps, timeout)
            return self._place.unread


class Tables(Driver):
    """A database behind one or more table servers. The tasks of an event loop share one connection."""

    _TABLES = True

    def __init__(self, address: str | Sequence[str], *, on_attempt: OnAttempt | None = None, **settings: Any) -> None:
        check_on_attempt(on_attempt)
        super().__init__(address, **settings)
        self._on_attempt = on_attempt

    @aio_calls.of_client
    async def run[T](
        self,
        function: Callable[[TableTransaction], Awaitable[T]],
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
        options = Options(serializable, timeout, label, attempts, deadline, idempotency_key, independent, fingerprint)
        return await self._attempts(function, Run(self, function, options))

    @aio_calls.of_client
    async def commit[T](
        self,
        function: Callable[[TableTransaction], Awaitable[T]],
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
        options = Options(serializable, timeout, label, attempts, deadline, idempotency_key, independent, fingerprint)
        run = Run(self, function, options, wants_position=True)
        return run.done(await self._attempts(function, run))

    async def _attempts[T](self, function: Callable[[TableTransaction], Awaitable[T]], run: Run) -> T:
        while True:
            tx = TableTransaction(self, run.begin)
            run.start(tx)
            try:
                try:
                    with run, AsyncCall(tx):
                        result = await _awaitable(function(tx))
                    check_finished(result, function, tx)
                    await self._run(self._commit(tx, run), tx._call_timeout())
                except Exception as error:
                    if run.may_hide_repetition(error):
                        await self._run(run.check_claim(TableTransaction(self, run.begin)), tx._call_timeout())
                    raise
                run.succeeded()
                return result
            except BaseException as error:
                if (pause := run.failed(error)) is None:
                    raise
            if pause:
                await asyncio.sleep(pause)

    def _commit(self, tx: TableTransaction, run: Run) -> Steps[None]:
        link = self._link
        spares = link.spares if link is not None and link.lost is None else None
        return tx._commit(run.spare_begin, spares)

    async def close(self) -> None:
        link, until = self._link, time.monotonic() + CLOSE_SECONDS
        try:
            stop_workers(self)
            while link is not None and (link.spares or has_pending_requests(self, link.of_workers, link.cleanups)):
                if (seconds := until - time.monotonic()) <= 0:
                    break
                link.spares.close(link.post)
                await link.ask(Ask(Op.PING, b""), seconds)
        except SeriatimError as error:
            reraise_interrupt(error)
        finally:
            await super().close()

    def transactional(
        self,
        *,
        serializable: bool = True,
        timeout: float | None = None,
        label: str | None = None,
        attempts: int = ATTEMPTS,
        deadline: float | None = None,
        independent: bool = False,
    ) -> AsyncDecorator[TableTransaction]:
        options = Options(serializable, timeout, label, attempts, deadline, None, independent)

        def decorate(function: Callable[..., Any]) -> Any:
            place = transaction_place(function)

            @functools.wraps(function)
            async def call(*args: Any, **named: Any) -> Any:
                outer, args = (None, args) if independent else table_nesting.to_join(self, args, place)
                bound = bind(function, args, named, place)
                if outer is None:
                    return await self._attempts(bound, Run(self, bound, options))
                with table_nesting.Joined(outer, serializable):
                    result = await _awaitable(bound(outer))
                    check_finished(result, bound)
                    return result

            @functools.wraps(function)
            async def join(outer: Writes, /, *args: Any, **named: Any) -> Any:
                outer._check()  # In a task that has outlived the transaction, `call` would commit by itself.
                return await call(*args, **named)

            def start(*args: Any, **named: Any) -> Coroutine[Any, Any, Any]:
                outer = None if independent else table_nesting.to_join(self, args, place)[0]
                if outer is not None:
                    return aio_calls.counted(outer._unawaited, join, outer, *args, **named)
                table_nesting.refuse_inside(self, independent)
                pending: Coroutine[Any, Any, Any] = call(*args, **named)
                return pending

            return aio_calls.eager(call, start)

        return decorate

    @aio_calls.of_client
    async def get(self, table: str, key: Key, *, independent: bool = False) -> bytes | None:
        return (await self.get_many(table, (key,), independent=independent))[0]

    @aio_calls.of_client
    async def get_text(self, table: str, key: Key, *, independent: bool = False) -> str | None:
        return as_text(await self.get(table, key, independent=independent))

    @aio_calls.of_client
    async def get_many(self, table: str, keys: Iterable[Key], *, independent: bool = False) -> list[bytes | None]:
        keys = arguments.collection("keys", keys)
        return await self._read_once(lambda tx: self._run(tx._get_many(table, keys, once=True)), independent)

    @aio_calls.of_client
    async def counter(self, table: str, key: Key, *, independent: bool = False) -> int:
        return (await self.counters(table, (key,), independent=independent))[0]

    @aio_calls.of_client
    async def counters(self, table: str, keys: Iterable[Key], *, independent: bool = False) -> list[int]:
        keys = arguments.collection("keys", keys)
        return await self._read_once(lambda tx: self._run(tx._counters(table, keys, once=True)), independent)

    @aio_calls.of_client
    async def scan(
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
        return (
            await self.read(
                parts.scan(table, prefix=prefix, start=start, end=end, limit=limit, reverse=reverse), independent=independent
            )
        )[0]

    @aio_calls.of_client
    async def keys(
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
        return (
            await self.read(
                parts.keys(table, prefix=prefix, start=start, end=end, limit=limit, reverse=reverse), independent=independent
            )
        )[0]

    @aio_calls.of_client
    async def count(
        self,
        table: str,
        *,
        prefix: Key = b"",
        start: Key | None = None,
        end: Key | None = None,
        limit: int | None = None,
        independent: bool = False,
    ) -> int:
        return (
            await self.read(parts.count(table, prefix=prefix, start=start, end=end, limit=limit), independent=independent)
        )[0]

    @aio_calls.of_client
    async def page(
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
        return (
            await self.read(
                parts.page(table, prefix=prefix, start=start, end=end, limit=limit, reverse=reverse, cursor=cursor),
                independent=independent,
            )
        )[0]

    @_typed_async
    @aio_calls.of_client
    async def read(self, *wanted: Part[Any], independent: bool = False) -> tuple[Any, ...]:
        return results(wanted, await self._read_once(lambda tx: self._run(tx._query(wanted, once=True)), independent))

    async def _read_once[T](self, read: Callable[[TableTransaction], Awaitable[T]], independent: bool) -> T:
        return await self._attempts(read, table_single.read(self, read, independent))

    @aio_calls.of_client
    async def put(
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
        await self._alone(table_single.put(table, key, value, time_to_live), deadline, idempotency_key, independent)

    @aio_calls.of_client
    async def delete(
        self,
        table: str,
        key: Key,
        *,
        deadline: float | None = None,
        idempotency_key: Key | None = None,
        independent: bool = False,
    ) -> None:
        await self._alone(table_single.delete(table, key), deadline, idempotency_key, independent)

    @aio_calls.of_client
    async def insert(
        self,
        table: str,
        key: Key,
        value: Data,
        *,
        deadline: float | None = None,
        idempotency_key: Key | None = None,
        independent: bool = False,
    ) -> None:
        await self._alone(table_single.insert(table, key, value), deadline, idempotency_key, independent)

    @aio_calls.of_client
    async def add(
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
        await self._alone(table_single.add(table, key, amount, at_least, at_most), deadline, idempotency_key, independent)

    @aio_calls.of_client
    async def add_and_get(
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
        write = table_single.add_and_get(table, key, amount, at_least, at_most)
        return (await self._alone(write, deadline, idempotency_key, independent)).value

    @aio_calls.of_client
    async def append(
        self,
        table: str,
        prefix: tuple[Element, ...],
        value: Data,
        *,
        deadline: float | None = None,
        idempotency_key: Key | None = None,
        independent: bool = False,
    ) -> int:
        return (await self._alone(table_single.append(table, prefix, value), deadline, idempotency_key, independent)).value

    @aio_calls.of_client
    async def enqueue(
        self,
        queue: str,
        payload: Data,
        *,
        delay: float = 0,
        deadline: float | None = None,
        idempotency_key: Key | None = None,
        independent: bool = False,
    ) -> str:
        return await self._alone(table_single.enqueue(queue, payload, delay), deadline, idempotency_key, independent)

    @aio_calls.of_client
    async def cancel_job(
        self,
        queue: str,
        id: str,
        *,
        deadline: float | None = None,
        idempotency_key: Key | None = None,
        independent: bool = False,
    ) -> bool:
        return await self._alone(table_single.cancel_job(queue, id), deadline, idempotency_key, independent)

    @aio_calls.of_client
    async def retry_job(
        self,
        queue: str,
        id: str,
        *,
        deadline: float | None = None,
        idempotency_key: Key | None = None,
        independent: bool = False,
    ) -> bool:
        return await self._alone(table_single.retry_job(queue, id), deadline, idempotency_key, independent)

    @aio_calls.of_client
    async def failed_jobs(self, queue: str, *, limit: int | None = FAILED_JOBS, independent: bool = False) -> list[FailedJob]:
        pages = FailedJobs(queue, limit)
        while not pages.is_complete:
            await self._read_once(lambda tx: self._run(tx._failed_jobs(pages)), independent)
        return pages.jobs

    async def _alone[T](self, write: table_single.Write[T], deadline: float | None, key: Key | None, independent: bool) -> T:
        async def perform(tx: TableTransaction) -> T:
            result = write.perform(tx)
            return await result if isinstance(result, CoroutineType) else cast(T, result)

        return await self._attempts(perform, write.run(self, deadline, key, independent))

    @aio_calls.of_client
    async def create_table(
        self, name: str, *, counters: bool = False, time_to_live: float | None = None, independent: bool = False
    ) -> bool:
        return await self._manage(fields.create(name, counters, time_to_live), independent)

    @aio_calls.of_client
    async def empty_table(self, name: str, *, independent: bool = False) -> bool:
        return await self._manage(fields.EMPTY + fields.name(name), independent)

    @aio_calls.of_client
    async def drop_table(self, name: str, *, independent: bool = False) -> bool:
        return await self._manage(fields.DROP + fields.name(name), independent)

    async def _manage(self, change: bytes, independent: bool) -> bool:
        return await self.run(lambda tx: tx._read(tx._manage(change)), independent=independent)

    def snapshot(self, *, timeout: float | None = None, independent: bool = False) -> TableSnapshot:
        table_nesting.refuse_inside(self, independent)

        async def start(snapshot: View) -> None:
            table_nesting.refuse_inside(self, independent)
            await self._run(snapshot._open())

        return TableSnapshot(self, timeout, start)

    @aio_calls.of_client
    async def follow(
        self,
        *,
        holder: str | None = None,
        after: str | None = None,
        tables: TableFilter | None = None,
        topics: Iterable[str] | None = None,
        drops: bool = False,
        independent: bool = False,
    ) -> Follower:
        follower = Follower(self, holder, Filter(tables, topics, drops))
        await self._run(follower._open(after))
        return follower

    @aio_calls.of_client
    async def consume(
        self,
        name: str,
        function: Callable[[TableTransaction, Committed], Awaitable[object]],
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
        options = Options(serializable, timeout, label, attempts, independent=independent)
        consumer = Consumer(self, name, function, Filter(tables, topics, drops, copy, pieces), rebuilds, idle, batch, options)
        while True:
            run = consumer.run
            tx = TableTransaction(self, run.begin)
            try:
                commits = await self._run(*consumer.fetch(tx))
                with run:
                    for commit in commits:
                        tx._check_work()
                        with AsyncCall(tx):
                            check_finished(await _awaitable(function(tx, commit)), function, tx)
                await self._run(self._commit(tx, run))
                if not consumer.goes_on(tx, commits):
                    return
            except BaseException as error:
                if consumer.is_closed(tx, error):
                    return
                if (pause := consumer.failed(tx, error)) is None:
                    raise
                await asyncio.sleep(pause)

    @aio_calls.of_client
    async def work[T](
        self,
        queue: str,
        perform: Callable[[Job], Awaitable[T]],
        save: Callable[[TableTransaction, T], Awaitable[object]] | None = None,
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
        settings = Settings(concurrency, time_limit, attempts, retry_pause, lease, idle)
        options = Options(serializable, timeout, label, independent=independent)
        await TaskWorker(self, Tables, queue, perform, save, settings, options).run()

    def stop_workers(self) -> None:
        stop_workers(self)

    @aio_calls.of_client
    async def wait_for_change(
        self, table: str, key: Key, seen: Data | None, *, timeout: float | None = None, independent: bool = False
    ) -> bytes | None:
        watch = Watch(self, table, key, seen, timeout)
        for steps, seconds in watch.calls():
            await self._run(steps, seconds)
        return watch.value

    @aio_calls.of_client
    async def remove_holder(self, name: str, *, independent: bool = False) -> None:
        await self._run(table_feed.remove_holder(self, name))

    @aio_calls.of_client
    async def tables(self, *, independent: bool = False) -> list[TableInfo]:
        return await self._run(table_requests.tables())

    async def settle(self, pointer: int, *, timeout: float | None = None) -> bool:
        return await self._run(table_requests.settle(pointer), timeout)


def open_tables(
    address: str | Sequence[str],
    *,
    label: str = "",
    timeout: float | None = None,
    reply_timeout: float = 5.0,
    silence_timeout: float = 1.0,
    store: bytes | None = None,
    token: str | None = None,
    tls: Tls = None,
    trust_network: bool = False,
    on_attempt: OnAttempt | None = None,
) -> Tables:
    """A database to `await`, or for an `async with` block; the arguments are those of `seriatim.open_tables`."""
    return Tables(
        address,
        label=label,
        timeout=timeout,
        reply_timeout=reply_timeout,
        silence_timeout=silence_timeout,
        store=store,
        token=token,
        tls=tls,
        trust_network=trust_network,
        on_attempt=on_attempt,
    )
