"""The asyncio client: many callers share one connection, and none waits for another's reply."""

import asyncio
import contextlib
import functools
import inspect
from collections.abc import Awaitable, Callable, Generator, Iterable, Mapping, Sequence
from types import TracebackType
from typing import Any, Self

from . import aio_calls, arguments
from .aio_driver import Driver
from .aio_tables import Follower as Follower
from .aio_tables import Scan as Scan
from .aio_tables import Tables as Tables
from .aio_tables import TableSnapshot as TableSnapshot
from .aio_tables import TableTransaction as TableTransaction
from .aio_tables import open_tables as open_tables
from .chain import BaseChain
from .decorators import AsyncDecorator
from .errors import WrongType
from .hot_keys import Attempts, HotKeys, bind, transaction_place
from .interrupts import from_handler
from .logs import log
from .messages import Batch, Begin, CleanBound, HotId, Op, ServerState, Status, begin_options
from .participant import Participant
from .session import Ask
from .snapshot import Snapshot
from .tls import Tls
from .transaction import Changes, Key
from .wire import text


class Transaction(Changes):
    """A transaction in an `async with` block: committed at its end, rolled back if the block raises."""

    def __init__(self, client: Client, options: Begin) -> None:
        super().__init__(client._first_session, client._stores, options)
        self._unawaited = []
        self._client = client

    async def __aenter__(self) -> Self:
        await self._client._run(self._begin(self._client._session))
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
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

    def _start_registration(self, name: str | None) -> Awaitable[None]:
        for missing in self._stores.missing(self._session, name):  # If the caller does not wait, the request leaves now.
            self._session.clean_up(Ask(Op.REGISTER_STORE, text(missing)))
            self._client._send_cleanups()
        return _Registration(self)

    async def commit(self, timeout: float | None = None) -> int:
        """Commits now and returns the commit number. A refused transaction can still be rolled back and aborted."""
        if not self._participants and not self._store_names:
            return await self._client._run(self._commit(), timeout)
        await self._flush(timeout)
        csn = await self._client._run(self._commit(), timeout)
        await self._announce_commit()
        return csn

    @aio_calls.of_transaction
    async def checkpoint(self, timeout: float | None = None) -> int:
        """Flushes the participants, and returns a new `write_pointer`. The writes under the earlier ones stay its own."""
        await self._flush(timeout)
        return await self._client._run(self._checkpoint(), timeout)

    @aio_calls.of_transaction
    async def record(self, writes: Mapping[str, bytes], timeout: float | None = None) -> None:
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

    @aio_calls.of_transaction
    async def abort(self, timeout: float | None = None) -> Status:
        """Ends the transaction as a failed block does, and returns its final status.

        It runs the rollbacks, and aborts if no write can be left in a store. Otherwise the transaction becomes invalid.
        """
        if self._may_have_written():
            await self._roll_back(timeout)
            return await self._client.status(self._begun(), timeout=timeout)
        return await self._client._run(self._abort(), timeout)

    @aio_calls.of_transaction
    async def abort_after_rollback(self, timeout: float | None = None) -> Status:
        """As `abort`, with your promise that you have removed all writes. A write that remains looks committed.

        With participants or undo functions, it is the same as `abort`.
        """
        if self._must_undo_before_abort():
            return await self.abort(timeout)
        return await self._client._run(self._abort(), timeout)

    @aio_calls.of_transaction
    async def invalidate(self, timeout: float | None = None) -> bool:
        """Ends the transaction and keeps its writes invisible. Returns False if it had already ended."""
        return await self._client._run(self._invalidate(), timeout)

    async def _flush(self, timeout: float | None, for_record: bool = False) -> None:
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

    async def _roll_back(self, timeout: float | None = None) -> None:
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

    def __await__(self) -> Generator[Any]:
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

    async def __aenter__(self) -> Self:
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

    async def run[T](self, function: Callable[[Transaction], Awaitable[T]], *, retries: int = 10) -> T:
        """As `Client.run`, in the chain's next transaction."""
        return await _retry(self.transaction, function, retries, self._client._hot_keys)


async def _retry[T](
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


class Client(Driver):
    """As the blocking `seriatim.Client`. Each event loop that uses it gets its own connection, under the same session."""

    def transaction(
        self,
        *,
        label: str | None = None,
        timeout: float | None = None,
        long: bool = False,
        deferred: bool = False,
        detached: bool = False,
        queue: Key | int | None = None,
    ) -> Transaction:
        """A transaction for an `async with` block; the options are those of the blocking client."""
        return Transaction(self, begin_options(label, timeout, long, deferred, detached, queue))

    async def run[T](
        self,
        function: Callable[[Transaction], Awaitable[T]],
        *,
        retries: int = 10,
        label: str | None = None,
        timeout: float | None = None,
        long: bool = False,
        deferred: bool = False,
        detached: bool = False,
        queue: Key | int | None = None,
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

    def chain(self, *, label: str | None = None, timeout: float | None = None, deferred: bool = False) -> Chain:
        """A chain of back-to-back transactions with these options, for an `async with` block. Each takes one round trip."""
        return Chain(self, begin_options(label, timeout, False, deferred, False))

    def transactional(
        self,
        *,
        retries: int = 10,
        label: str | None = None,
        timeout: float | None = None,
        long: bool = False,
        deferred: bool = False,
        detached: bool = False,
        queue: Key | int | None = None,
    ) -> AsyncDecorator[Transaction]:
        """A decorator that calls the function through `run`, and supplies the transaction as its first argument, or after `self`."""

        def decorate(function: Callable[..., Any]) -> Any:
            place = transaction_place(function)

            @functools.wraps(function)
            async def call(*args: Any, **named: Any) -> Any:
                return await self.run(
                    bind(function, args, named, place),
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

    async def snapshot(self, *, timeout: float | None = None) -> Snapshot:
        """A current snapshot for reads outside a transaction. It is valid for 60 s with the server's default
        settings.
        """
        return await self._run(self._session.snapshot(), timeout)

    async def timestamps(self, count: int, *, timeout: float | None = None) -> range:
        """Allocates `count` unique, increasing timestamps."""
        return await self._run(self._session.timestamps(count), timeout)

    async def status(self, pointer: int, *, timeout: float | None = None) -> Status:
        """The status of the transaction with this write pointer."""
        return await self._run(self._session.status(pointer), timeout)

    async def settle(self, pointer: int, *, timeout: float | None = None) -> Status:
        """Resolves an in-doubt commit and returns the status. An open transaction becomes invalid, so it cannot
        commit.
        """
        return await self._run(self._session.settle(pointer), timeout)

    async def abort(self, pointer: int, *, timeout: float | None = None) -> Status:
        """Ends a transaction and returns its final status. It becomes invalid, because this call knows no rollbacks."""
        return await self._run(self._session.hide(pointer), timeout)

    async def abort_after_rollback(self, pointer: int, *, timeout: float | None = None) -> Status:
        """Aborts a transaction whose writes you have removed, and returns its status. A write that remains looks committed."""
        return await self._run(self._session.abort(pointer), timeout)

    async def invalidate(self, pointer: int, *, timeout: float | None = None) -> bool:
        """Ends a transaction and keeps its writes invisible. Returns False if it had already ended."""
        return await self._run(self._session.invalidate(pointer), timeout)

    async def state(self, *, timeout: float | None = None) -> ServerState:
        """The server's identity and counters."""
        return await self._run(self._session.state(), timeout)

    async def register_store(self, name: str, *, timeout: float | None = None) -> bool:
        """Makes the server keep invalid transactions until this store has cleaned them. False if already
        registered.
        """
        return await self._run(self._stores.register(self._session, name), timeout)

    async def remove_store(self, name: str, *, timeout: float | None = None) -> bool:
        """Unregisters a store whose data is gone. Returns False if it was not registered."""
        return await self._run(self._stores.remove(self._session, name), timeout)

    async def clean_bound(self, *, timeout: float | None = None) -> CleanBound:
        """The bounds up to which a store may clean, using a snapshot taken after this call."""
        return await self._run(self._session.clean_bound(), timeout)

    async def store_cleaned(self, name: str, bound: int, *, timeout: float | None = None) -> None:
        """Reports that the store has durably removed all writes of invalid transactions up to `bound`."""
        await self._run(self._session.store_cleaned(name, bound), timeout)

    async def hot_ids(self, *, timeout: float | None = None) -> list[HotId]:
        """The change IDs with the most conflicts, highest guaranteed count first."""
        return await self._run(self._session.hot_ids(), timeout)

    async def lease_batches(
        self, stores: Sequence[str], *, count: int = 1000, seconds: float = 30.0, timeout: float | None = None
    ) -> list[Batch]:
        """Leases pending batches for these stores that no other applier holds, for `seconds` (at most 30)."""
        return await self._run(self._session.lease_batches(stores, count, seconds), timeout)

    async def batch_applied(
        self, pointer: int, places: Iterable[int] | None = None, *, timeout: float | None = None
    ) -> Status:
        """Reports the parts with the indexes `places` (default: all) as durably applied. The last part commits the
        batch.
        """
        return await self._run(self._session.batch_applied(pointer, places), timeout)

    async def batch_failed(self, pointer: int, *, unreadable: bool = False, timeout: float | None = None) -> Status:
        """Reports a failure to apply a batch. It is offered again, or quarantined if its writes are `unreadable`."""
        return await self._run(self._session.batch_failed(pointer, unreadable), timeout)


def connect(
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
        trust_network=trust_network,
    )
