"""The asyncio client: many callers share one connection, and none waits for another's reply."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import ssl
import time
from collections.abc import AsyncGenerator, Awaitable, Coroutine, Generator, Iterable, Mapping, Sequence
from types import TracebackType
from typing import TYPE_CHECKING, Any, Callable, Optional, TypeVar, Union

from . import arguments
from .aio_link import BLOCKED_SECONDS, Link
from .base import BaseClient, log
from .chain import BaseChain
from .errors import Late, Released, SeriatimError, Unavailable, WrongType
from .hot_keys import Attempts, HotKeys, bind
from .interrupts import from_handler, reraise_interrupt
from .keeper import TICK_SECONDS, Keeper
from .messages import Batch, Begin, CleanBound, HotId, Op, ServerState, Status, begin_options
from .participant import Participant
from .route import Route
from .session import Ask, Pause, Session, Steps
from .snapshot import Snapshot
from .tls import Tls
from .transaction import Changes, Key
from .wire import Reader, text

if TYPE_CHECKING:
    from typing_extensions import Concatenate, ParamSpec

    P = ParamSpec("P")

T = TypeVar("T")

_ATTACH_SECONDS_MAX = 10.0


class Transaction(Changes):
    """A transaction in an `async with` block: committed at its end, rolled back if the block raises."""

    def __init__(self, client: Client, options: Begin) -> None:
        super().__init__(client._first_session, client._stores, options)
        self._client = client

    async def __aenter__(self) -> Transaction:
        await self._client._run(self._begin(self._client._session))
        return self

    async def __aexit__(
        self, kind: Optional[type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        try:
            if error is not None:
                self._block_failed(error)
            elif self._commits_at_its_end():
                await self.commit()
        except BaseException as failure:
            if self._must_end(failure):
                await self._roll_back()
            raise
        if self._must_end(error):
            await self._roll_back()
        self._check_reads(error)

    def on_rollback(self, function: Callable[[], Any]) -> Awaitable[None]:
        """As in the blocking client. Await the result before the write: it waits until the store is registered."""
        self._add_rollback(function)
        return self._start_registration(None)

    def enlist(self, participant: Participant) -> Awaitable[None]:
        """As in the blocking client. A participant that writes before its flush awaits the result, as for `on_rollback`."""
        name = self._enlist(participant)
        return _Registration(self) if name is None else self._start_registration(name)

    def _start_registration(self, name: Optional[str]) -> Awaitable[None]:
        for missing in self._stores.missing(self._session, name):  # If the caller does not wait, the request leaves now.
            self._session.clean_up(Ask(Op.REGISTER_STORE, text(missing)))
            self._client._send_cleanups()
        return _Registration(self)

    async def commit(self, timeout: Optional[float] = None) -> int:
        """Commits now and returns the commit number. A refused transaction can still be rolled back and aborted."""
        if not self._participants and not self._store_names:
            return await self._client._run(self._commit(), timeout)
        await self._flush(timeout)
        csn = await self._client._run(self._commit(), timeout)
        await self._announce_commit()
        return csn

    async def checkpoint(self, timeout: Optional[float] = None) -> int:
        """Flushes the participants, and returns a new `write_pointer`. The writes under the earlier ones stay its own."""
        await self._flush(timeout)
        return await self._client._run(self._checkpoint(), timeout)

    async def record(self, writes: Mapping[str, bytes], timeout: Optional[float] = None) -> None:
        """Commits as an atomic batch. `writes` maps store names to writes that are not applied yet.

        When this returns, the batch is durable and will be applied. Apply the writes with `write_pointer` as their
        version, then call `client.batch_applied(tx.write_pointer)`, which makes them visible together. Stop writing
        30 s after this call: by then the stores may have cleaned up the newer versions that would hide these
        writes. If this process stops or dies first, an applier gets the batch from `client.lease_batches`. Begin
        the transaction with `deferred=True`.
        """
        with self._recording():
            await self._flush(timeout, for_record=True)
            await self._client._run(self._record(writes), timeout)

    async def abort(self, timeout: Optional[float] = None) -> Status:
        """Aborts the transaction and returns its final status. None of its writes may remain in any store.

        With participants or undo functions, it first rolls back as the end of a failed block does.
        """
        if self._must_undo_before_abort():
            await self._roll_back(timeout)
            return await self._client.status(self._begun(), timeout=timeout)
        return await self._client._run(self._abort(), timeout)

    async def invalidate(self, timeout: Optional[float] = None) -> bool:
        """Ends the transaction and keeps its writes invisible. Returns False if it had already ended."""
        return await self._client._run(self._invalidate(), timeout)

    async def _flush(self, timeout: Optional[float], for_record: bool = False) -> None:
        with contextlib.closing(self._flushes(lambda: self._client._run(self._register(), timeout), for_record)) as results:
            for result in results:
                await _awaited(result)

    async def _announce_commit(self) -> None:
        for function in self._commit_listeners():
            try:
                await _awaited(function())
            except Exception as error:
                if from_handler(error):
                    raise
                log.exception("a participant failed after transaction %s had committed", self._pointer)

    async def _roll_back(self, timeout: Optional[float] = None) -> None:
        try:
            if not await self._client._run(self._may_roll_back(), timeout):
                await self._announce_commit()
                return
            rollbacks = self._start_rollback()
            undone = bool(rollbacks)
            for function in reversed(rollbacks):
                try:
                    await _awaited(function())
                except Exception as error:
                    if from_handler(error):
                        raise
                    log.exception("a rollback failed: transaction %s becomes invalid", self._pointer)
                    undone = False
            await self._client._run(self._leave(undone), timeout)
        finally:
            self._abandon()
            self._client._send_cleanups()


class _Registration:
    """Unlike a coroutine, it need not be awaited: the next flush registers what is missing."""

    def __init__(self, tx: Transaction) -> None:
        self._tx = tx

    def __await__(self) -> Generator[Any, None, None]:
        if self._tx._store_names:
            yield from self._tx._client._run(self._tx._register()).__await__()


async def _awaited(result: object) -> None:
    if inspect.isawaitable(result):
        await result


class Chain(BaseChain):
    """As the blocking `seriatim.Chain`, for one task at a time."""

    def __init__(self, client: Client, options: Begin) -> None:
        super().__init__(options)
        self._client = client

    async def __aenter__(self) -> Chain:
        self._open = True
        return self

    async def __aexit__(self, *error: object) -> None:
        await self._client._run(self._close())

    def transaction(self) -> Transaction:
        """The next transaction, for an `async with` block. It ends and fails as one of `Client.transaction` does."""
        self._check_open()
        tx = Transaction(self._client, self._options)
        tx._chain = self
        return tx

    async def run(self, function: Callable[[Transaction], Awaitable[T]], *, retries: int = 10) -> T:
        """As `Client.run`, in the chain's next transaction."""
        return await _retry(self.transaction, function, retries, self._client._hot_keys)


async def _retry(
    new: Callable[[], Transaction], function: Callable[[Transaction], Awaitable[T]], retries: int, hot_keys: HotKeys
) -> T:
    arguments.function(function)
    arguments.retries(retries)
    attempts = Attempts(hot_keys, function, retries)
    while True:
        tx = new()
        attempts.prepare(tx)
        try:
            async with tx:
                attempts.begun()
                pending = function(tx)
                if not inspect.isawaitable(pending):
                    raise WrongType("the asyncio client needs an async function")
                result = await pending
            attempts.succeeded(tx)
            return result
        except Exception as error:
            if (pause := attempts.failed(tx, error)) is None:
                raise
        if pause:
            await asyncio.sleep(pause)


class _Connection:
    """The connection of one event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, keeper: Keeper) -> None:
        self.loop, self._keeper = loop, keeper
        self.link: Optional[Link] = None
        self.connecting: Optional[asyncio.Task[None]] = None
        self._overdue_at = 0.0
        self.waiters = 0
        self.lifetime = self._lifetime()

    async def _lifetime(self) -> AsyncGenerator[None, None]:
        """A loop has no shutdown hook, but `asyncio.run` closes the asynchronous generators that were started in it."""
        try:
            yield
        finally:
            self.close()

    def close(self) -> None:
        """Callable from any thread, also after the loop was closed."""
        if _running_loop() is not self.loop:
            with contextlib.suppress(RuntimeError):  # The loop is closed.
                self.loop.call_soon_threadsafe(self.close)
            if self.link is not None and not self.loop.is_running():
                self.link.disconnect()
            return
        if self.connecting is not None:
            self.connecting.cancel()
            self.connecting = None
        self._keeper.withdraw()
        if self.link is not None:
            self.link.close(Released())

    async def wait(self, deadline: float) -> None:
        """Waits for a connection, the end of a round or a tick, in a task that the cancellation of one caller leaves alone."""
        connecting = self.connecting
        # An interrupt inside the event loop can lose a task's wake-up, so an overdue task is replaced.
        if connecting is None or connecting.done() or self.loop.time() > self._overdue_at:
            if connecting is not None:
                connecting.cancel()
            self._overdue_at = self.loop.time() + _ATTACH_SECONDS_MAX
            connecting = self.connecting = self.loop.create_task(self._connect(deadline))
            # Retrieve the exception, so that asyncio does not log it if all callers have left.
            connecting.add_done_callback(lambda task: task.cancelled() or task.exception())
        self.waiters += 1
        try:
            await asyncio.wait([connecting], timeout=max(min(deadline - time.monotonic(), _ATTACH_SECONDS_MAX), 0))
        finally:
            self.waiters -= 1
        if connecting.done() and not connecting.cancelled():
            connecting.result()

    async def _connect(self, deadline: float) -> None:
        keeper, news = self._keeper, self.loop.create_future()

        def notify() -> None:
            with contextlib.suppress(RuntimeError):  # The loop is closed.
                self.loop.call_soon_threadsafe(news.cancel)  # Unlike a result, this may be repeated.

        greeted = keeper.take()
        if greeted is None:
            try:
                keeper.want(notify, deadline)
                await asyncio.wait([news], timeout=TICK_SECONDS)
                greeted = keeper.take()
            finally:
                keeper.forget(notify)
        if greeted is not None:
            link = Link(keeper.session, greeted, keeper.route.reply_timeout)
            keeper.adopted(link)
            try:
                await link.attach()
            except BaseException as error:
                link.close(error if isinstance(error, OSError) else Released())
                reraise_interrupt(error)
                if not isinstance(error, OSError):
                    raise
            self.link = link


class _Keeper(Keeper):
    FOR_LOOPS = True

    def __init__(self, session: Session, route: Route, tls: Optional[ssl.SSLContext], client: Callable[[], object]) -> None:
        super().__init__(session, route, tls, client)
        self.loops: dict[asyncio.AbstractEventLoop, _Connection] = {}


def _blame_the_loop(late: Late, seconds: float) -> None:
    """Replaces the plain message, and keeps a list of candidates."""
    blocked = f"the event loop was blocked until {seconds:.1f} s after the deadline of the call"
    late.args = (blocked if late.args == Late(late.sent).args else f"{blocked}; {late}",)


def _running_loop() -> Optional[asyncio.AbstractEventLoop]:
    try:
        return asyncio.get_running_loop()
    except RuntimeError as error:
        reraise_interrupt(error)
        return None


class Client(BaseClient[_Keeper]):
    """As the blocking `seriatim.Client`. Each event loop that uses it gets its own connection, under the same session."""

    _KEEPER = _Keeper

    @property
    def _connection(self) -> Optional[_Connection]:
        loop = _running_loop()
        return None if loop is None else self._keeper().loops.get(loop)

    @property
    def _link(self) -> Optional[Link]:
        connection = self._connection
        return None if connection is None else connection.link

    def __await__(self) -> Generator[Any, None, Client]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Client:
        unused = self._link is None
        try:
            await self.ping()
        except BaseException as error:
            # The caller gets no client to close. Other tasks may have begun to use this one, though.
            connection, link = self._connection, self._link
            if unused and connection is not None and not connection.waiters and (link is None or link.only_greeted()):
                connection.close()
            if isinstance(error, SeriatimError) and not from_handler(error):
                raise error.with_traceback(None) from None
            raise
        return self

    async def __aexit__(self, *error: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes the connections. The server ends open transactions after its grace period for disconnected
        clients.
        """
        self._closed = True
        keeper, until = self._keeper(), time.monotonic() + TICK_SECONDS
        keeper.close()
        for connection in keeper.loops.copy().values():
            connection.close()
        if self._connection is not None:
            await self._connection.lifetime.aclose()
            await asyncio.sleep(0)  # The loop closes the socket in its next turn.
        while keeper.running and time.monotonic() < until:
            await asyncio.sleep(0.001)

    def transaction(
        self,
        *,
        label: Optional[str] = None,
        timeout: Optional[float] = None,
        long: bool = False,
        deferred: bool = False,
        detached: bool = False,
        queue: Union[Key, int, None] = None,
    ) -> Transaction:
        """A transaction for an `async with` block; the options are those of the blocking client."""
        return Transaction(self, begin_options(label, timeout, long, deferred, detached, queue))

    async def run(
        self,
        function: Callable[[Transaction], Awaitable[T]],
        *,
        retries: int = 10,
        label: Optional[str] = None,
        timeout: Optional[float] = None,
        long: bool = False,
        deferred: bool = False,
        detached: bool = False,
        queue: Union[Key, int, None] = None,
    ) -> T:
        """Runs `function` in a transaction, commits, and returns its result. Retries at most `retries` times on
        conflicts.

        After a conflict, the next attempt waits in the key's queue instead of pausing. So does every first attempt while
        the transactions of this function keep changing that key. With `queue`, all attempts wait in that one.

        The other arguments are those of `transaction`. Side effects of `function` may happen several times.
        """
        new = functools.partial(
            self.transaction, label=label, timeout=timeout, long=long, deferred=deferred, detached=detached, queue=queue
        )
        return await _retry(new, function, retries, self._hot_keys)

    def chain(self, *, label: Optional[str] = None, timeout: Optional[float] = None, deferred: bool = False) -> Chain:
        """A chain of back-to-back transactions with these options, for an `async with` block. Each takes one round trip."""
        return Chain(self, begin_options(label, timeout, False, deferred, False))

    def transactional(
        self,
        *,
        retries: int = 10,
        label: Optional[str] = None,
        timeout: Optional[float] = None,
        long: bool = False,
        deferred: bool = False,
        detached: bool = False,
        queue: Union[Key, int, None] = None,
    ) -> Callable[[Callable[Concatenate[Transaction, P], Awaitable[T]]], Callable[P, Coroutine[Any, Any, T]]]:
        """A decorator that calls the function through `run`, and supplies the transaction as its first argument."""

        def decorate(function: Callable[Concatenate[Transaction, P], Awaitable[T]]) -> Callable[P, Coroutine[Any, Any, T]]:
            @functools.wraps(function)
            async def call(*args: P.args, **named: P.kwargs) -> T:
                return await self.run(
                    bind(function, args, named),
                    retries=retries,
                    label=label,
                    timeout=timeout,
                    long=long,
                    deferred=deferred,
                    detached=detached,
                    queue=queue,
                )

            return call

        return decorate

    async def snapshot(self, *, timeout: Optional[float] = None) -> Snapshot:
        """A current snapshot for reads outside a transaction. It is valid for 60 s with the server's default
        settings.
        """
        return await self._run(self._session.snapshot(), timeout)

    async def timestamps(self, count: int, *, timeout: Optional[float] = None) -> range:
        """Allocates `count` unique, increasing timestamps."""
        return await self._run(self._session.timestamps(count), timeout)

    async def status(self, pointer: int, *, timeout: Optional[float] = None) -> Status:
        """The status of the transaction with this write pointer."""
        return await self._run(self._session.status(pointer), timeout)

    async def settle(self, pointer: int, *, timeout: Optional[float] = None) -> Status:
        """Resolves an in-doubt commit and returns the status. An open transaction becomes invalid, so it cannot
        commit.
        """
        return await self._run(self._session.settle(pointer), timeout)

    async def abort(self, pointer: int, *, timeout: Optional[float] = None) -> Status:
        """Aborts a transaction and returns its final status. None of its writes may remain in any store."""
        return await self._run(self._session.abort(pointer), timeout)

    async def invalidate(self, pointer: int, *, timeout: Optional[float] = None) -> bool:
        """Ends a transaction and keeps its writes invisible. Returns False if it had already ended."""
        return await self._run(self._session.invalidate(pointer), timeout)

    async def state(self, *, timeout: Optional[float] = None) -> ServerState:
        """The server's identity and counters."""
        return await self._run(self._session.state(), timeout)

    async def ping(self, *, timeout: Optional[float] = None) -> None:
        """Returns when the server has answered."""
        await self._run(self._session.ping(), timeout)

    async def register_store(self, name: str, *, timeout: Optional[float] = None) -> bool:
        """Makes the server keep invalid transactions until this store has cleaned them. False if already
        registered.
        """
        return await self._run(self._stores.register(self._session, name), timeout)

    async def remove_store(self, name: str, *, timeout: Optional[float] = None) -> bool:
        """Unregisters a store whose data is gone. Returns False if it was not registered."""
        return await self._run(self._stores.remove(self._session, name), timeout)

    async def clean_bound(self, *, timeout: Optional[float] = None) -> CleanBound:
        """The bounds up to which a store may clean, using a snapshot taken after this call."""
        return await self._run(self._session.clean_bound(), timeout)

    async def store_cleaned(self, name: str, bound: int, *, timeout: Optional[float] = None) -> None:
        """Reports that the store has durably removed all writes of invalid transactions up to `bound`."""
        await self._run(self._session.store_cleaned(name, bound), timeout)

    async def hot_ids(self, *, timeout: Optional[float] = None) -> list[HotId]:
        """The change IDs with the most conflicts, highest guaranteed count first."""
        return await self._run(self._session.hot_ids(), timeout)

    async def lease_batches(
        self, stores: Sequence[str], *, count: int = 1000, seconds: float = 30.0, timeout: Optional[float] = None
    ) -> list[Batch]:
        """Leases pending batches for these stores that no other applier holds, for `seconds` (at most 30)."""
        return await self._run(self._session.lease_batches(stores, count, seconds), timeout)

    async def batch_applied(
        self, pointer: int, places: Optional[Iterable[int]] = None, *, timeout: Optional[float] = None
    ) -> Status:
        """Reports the parts with the indexes `places` (default: all) as durably applied. The last part commits the
        batch.
        """
        return await self._run(self._session.batch_applied(pointer, places), timeout)

    async def batch_failed(self, pointer: int, *, unreadable: bool = False, timeout: Optional[float] = None) -> Status:
        """Reports a failure to apply a batch. It is offered again, or quarantined if its writes are `unreadable`."""
        return await self._run(self._session.batch_failed(pointer, unreadable), timeout)

    def _send_cleanups(self) -> None:
        link = self._link
        if link is not None:
            link.send_cleanups()

    async def _run(self, steps: Steps[T], timeout: Optional[float] = None) -> T:
        start = time.monotonic()
        deadline = self._deadline(start, timeout)
        keeper = self._keeper()
        answered: Optional[tuple[Ask, Reader]] = None
        try:
            step = next(steps)
            while True:
                try:
                    reply = await self._do(keeper, step, start, deadline, timeout)
                except SeriatimError as error:
                    reraise_interrupt(error)
                    if isinstance(error, Late) and (over := time.monotonic() - max(start, deadline)) > BLOCKED_SECONDS:
                        _blame_the_loop(error, over)
                    step = steps.throw(error)
                else:
                    answered = (step, reply) if isinstance(step, Ask) else None
                    step = steps.send(reply)
        except StopIteration as end:
            if from_handler(end):
                raise
            result: T = end.value
            return result
        except SeriatimError as error:
            reraise_interrupt(error)
            error._reported = True
            # The frames of the retry loop tell the caller nothing.
            raise error.with_traceback(None) from (None if isinstance(error, Unavailable) else error.__cause__)
        except BaseException:
            if answered is not None and answered[0].late is not None:
                keeper.session.clean_up(answered[0].late(answered[1].from_start()))
            raise
        finally:
            steps.close()  # Later, in the garbage collector, its code could swallow another interrupt.

    async def _do(
        self, keeper: _Keeper, step: Union[Ask, Pause], start: float, deadline: float, timeout: Optional[float]
    ) -> Reader:
        if isinstance(step, Pause):
            if time.monotonic() + step.seconds > deadline:
                raise Late(sent=False)
            await asyncio.sleep(step.seconds)
            return Reader(b"")
        connection = keeper.loops.get(asyncio.get_running_loop())
        link = None if connection is None else connection.link
        if link is None or link.lost is not None or self._closed:
            link = await self._connected(keeper, start, deadline, timeout)
        seconds = deadline - time.monotonic()
        if seconds <= 0:
            raise Late(sent=False)
        return await link.ask(step, seconds)

    async def _connected(self, keeper: _Keeper, start: float, deadline: float, timeout: Optional[float]) -> Link:
        self._check_open(keeper)
        loop = asyncio.get_running_loop()
        connection = keeper.loops.get(loop)
        if connection is None:
            for other in keeper.loops.copy():
                if other.is_closed() and (ended := keeper.loops.pop(other, None)) is not None:
                    ended.close()
            connection = keeper.loops[loop] = _Connection(loop, keeper)
            await connection.lifetime.asend(None)
        while connection.link is None or connection.link.lost is not None:
            self._check_route(keeper, start, timeout)
            await connection.wait(deadline)
            self._check_open(keeper)
        return connection.link


def connect(
    address: Union[str, Sequence[str]],
    *,
    label: str = "",
    timeout: Optional[float] = None,
    reply_timeout: float = 5.0,
    silence_timeout: float = 1.0,
    store: Optional[bytes] = None,
    token: Optional[str] = None,
    tls: Tls = None,
) -> Client:
    """A client to `await`, or for an `async with` block; the arguments are those of `seriatim.connect`."""
    return Client(
        address,
        label=label,
        timeout=timeout,
        reply_timeout=reply_timeout,
        silence_timeout=silence_timeout,
        store=store,
        token=token,
        tls=tls,
    )
