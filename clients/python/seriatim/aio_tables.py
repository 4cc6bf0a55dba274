"""The asyncio client of a table server. Each call is documented at its blocking twin, in `tables.py`."""

from __future__ import annotations

import asyncio
import functools
import inspect
import math
import time
from collections.abc import Awaitable, Coroutine, Generator, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Callable, Optional, TypeVar, Union

from . import arguments, table_feed, table_requests
from .aio_driver import Driver
from .aio_link import Link
from .errors import SeriatimError, WrongType
from .hot_keys import bind
from .interrupts import reraise_interrupt
from .messages import Op
from .session import Ask, Steps
from .table_messages import Committed, Data, Entry, TableInfo, as_text, begin
from .table_spares import CLOSE_SECONDS
from .table_transaction import ATTEMPTS, Pages, Run, View, Writes
from .tls import Tls

if TYPE_CHECKING:
    from typing_extensions import Concatenate, ParamSpec

    P = ParamSpec("P")

T = TypeVar("T")


class _Reads(View):
    _client: Tables

    def __init__(self, client: Tables, begin: bytes) -> None:
        super().__init__(client, begin)
        self._lock = asyncio.Lock()

    async def get(self, table: str, key: Data) -> Optional[bytes]:
        return (await self._read(self._get_many(table, (key,))))[0]

    async def get_text(self, table: str, key: Data) -> Optional[str]:
        return as_text(await self.get(table, key))

    async def get_many(self, table: str, keys: Iterable[Data]) -> list[Optional[bytes]]:
        return await self._read(self._get_many(table, keys))

    async def counter(self, table: str, key: Data) -> int:
        return (await self._read(self._counter(table, key)))[0]

    def scan(
        self,
        table: str,
        *,
        prefix: Data = b"",
        start: Optional[Data] = None,
        end: Optional[Data] = None,
        limit: Optional[int] = None,
    ) -> Scan:
        return Scan(self, table, prefix, start, end, limit)

    async def _read(self, steps: Steps[T]) -> T:
        try:
            self._reads.append(None)
            async with self._lock:
                found = await self._client._run(steps)
            self._reads.pop()
        except BaseException as error:
            self._fail(error)
            raise
        return found


class TableTransaction(_Reads, Writes):
    """One attempt of `Tables.run`. It reads from one snapshot, and sees its own writes. Only reads are awaited."""


class TableSnapshot(_Reads):
    """A read-only view of all tables at one moment, to `await` or for an `async with` block."""

    def __init__(self, client: Tables, timeout: Optional[float], start: Callable[[View], Awaitable[None]]) -> None:
        super().__init__(client, begin(timeout))
        self._start = start

    def __await__(self) -> Generator[Any, None, TableSnapshot]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> TableSnapshot:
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
                    await self._view._client._run(self._fetch())
                entry = self._take()
            self._view._reads.pop()
        except BaseException as error:
            self._view._fail(error)
            raise
        if entry is None:
            raise StopAsyncIteration
        return entry


class Follower(table_feed.Following):
    """A consumer of the feed. As an iterator it returns the committed transactions in order, and waits for new ones."""

    _client: Tables

    def __init__(self, client: Tables, holder: Optional[str]) -> None:
        super().__init__(client, holder)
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

    def first_copy(self, *, timeout: Optional[float] = None) -> TableSnapshot:
        async def start(snapshot: View) -> None:
            async with self._lock:
                await self._client._run(self._first_copy(snapshot, timeout))

        return TableSnapshot(self._client, timeout, start)

    async def _wait(self, wait: float) -> Iterator[Committed]:
        async with self._lock:
            for steps, timeout in self._polls(wait):
                await self._client._run(steps, timeout)
            return self._place.unread


def _expire_spares(link: Link) -> None:
    """A timer that runs while the connection has spares."""
    if link.lost is None and (seconds := link.spares.expire(link.post)) is not None:
        asyncio.get_running_loop().call_later(seconds, _expire_spares, link)


class Tables(Driver):
    """A database behind one or more table servers. The tasks of an event loop share one connection."""

    _TABLES = True

    async def run(
        self,
        function: Callable[[TableTransaction], Awaitable[T]],
        *,
        serializable: bool = False,
        timeout: Optional[float] = None,
        label: Optional[str] = None,
        attempts: int = ATTEMPTS,
    ) -> T:
        run = Run(function, serializable, timeout, label, attempts)
        while True:
            tx = TableTransaction(self, run.begin)
            try:
                pending = function(tx)
                if not inspect.isawaitable(pending):
                    raise WrongType("the asyncio client needs an async function")
                result = await pending
                run.check_finished(result)
                await self._run(self._commit(tx, run))
                tx._end()
                return result
            except BaseException as error:
                if (pause := run.failed(tx, error)) is None:
                    raise
            if pause:
                await asyncio.sleep(pause)

    def _commit(self, tx: TableTransaction, run: Run) -> Steps[None]:
        link = self._link
        spares = link.spares if link is not None and link.lost is None else None

        def expire_later() -> None:
            if link is not None:
                _expire_spares(link)

        return tx._commit(run.spare_begin, spares, expire_later)

    async def close(self) -> None:
        link, until = self._link, time.monotonic() + CLOSE_SECONDS
        try:
            while link is not None and link.spares and (seconds := until - time.monotonic()) > 0:
                link.spares.close(link.post)
                await link.ask(Ask(Op.PING, b""), seconds)
        except SeriatimError as error:
            reraise_interrupt(error)
        finally:
            await super().close()

    def transactional(
        self,
        *,
        serializable: bool = False,
        timeout: Optional[float] = None,
        label: Optional[str] = None,
        attempts: int = ATTEMPTS,
    ) -> Callable[[Callable[Concatenate[TableTransaction, P], Awaitable[T]]], Callable[P, Coroutine[Any, Any, T]]]:
        def decorate(
            function: Callable[Concatenate[TableTransaction, P], Awaitable[T]],
        ) -> Callable[P, Coroutine[Any, Any, T]]:
            @functools.wraps(function)
            async def call(*args: P.args, **named: P.kwargs) -> T:
                bound = bind(function, args, named)
                return await self.run(bound, serializable=serializable, timeout=timeout, label=label, attempts=attempts)

            return call

        return decorate

    async def get(self, table: str, key: Data) -> Optional[bytes]:
        return (await self.get_many(table, (key,)))[0]

    async def get_text(self, table: str, key: Data) -> Optional[str]:
        return as_text(await self.get(table, key))

    async def get_many(self, table: str, keys: Iterable[Data]) -> list[Optional[bytes]]:
        keys = arguments.collection("keys", keys)
        return await self.run(lambda tx: self._run(tx._get_many(table, keys, once=True)))

    def snapshot(self, *, timeout: Optional[float] = None) -> TableSnapshot:
        return TableSnapshot(self, timeout, lambda snapshot: self._run(snapshot._open()))

    async def follow(self, *, holder: Optional[str] = None, after: Optional[str] = None) -> Follower:
        follower = Follower(self, holder)
        await self._run(follower._open(after))
        return follower

    async def remove_holder(self, name: str) -> None:
        await self._run(table_feed.remove_holder(self, name))

    async def tables(self) -> list[TableInfo]:
        return await self._run(table_requests.tables())

    async def settle(self, pointer: int, *, timeout: Optional[float] = None) -> bool:
        return await self._run(table_requests.settle(pointer), timeout)


def open_tables(
    address: Union[str, Sequence[str]],
    *,
    label: str = "",
    timeout: Optional[float] = None,
    reply_timeout: float = 5.0,
    silence_timeout: float = 1.0,
    store: Optional[bytes] = None,
    token: Optional[str] = None,
    tls: Tls = None,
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
    )
