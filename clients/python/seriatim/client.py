"""The blocking client. Threads, forked processes and signal handlers may share one."""

import contextlib
import functools
import inspect
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import TracebackType
from typing import Any, Self

from . import arguments
from .chain import BaseChain
from .decorators import Decorator
from .driver import Driver
from .errors import WrongType
from .hot_keys import Attempts, HotKeys, bind, transaction_place
from .interrupts import from_handler
from .logs import log
from .messages import Batch, Begin, CleanBound, HotId, ServerState, Status, begin_options
from .participant import Participant
from .snapshot import Snapshot
from .tls import Tls
from .transaction import Changes, Key


class Transaction(Changes):
    """A transaction in a `with` block: committed at its end, rolled back if the block raises."""

    def __init__(self, client: Client, options: Begin) -> None:
        super().__init__(client._first_session, client._stores, options)
        self._client = client

    def __enter__(self) -> Self:
        self._client._run(self._begin(self._client._session))
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        try:
            if error is not None:
                self._block_failed(error)
            elif self._commits_at_its_end():
                self.commit()
        except BaseException as failure:
            if self._must_end(failure):
                self._roll_back()
            raise
        if self._must_end(error):
            self._roll_back()
        self._check_reads(error)

    def on_rollback(self, function: Callable[[], Any]) -> None:
        """Registers an undo function. Without a commit they run in reverse order, and together must undo all writes.

        The function must raise if a write may still arrive. Unless `client.register_store` was
        called, this registers the placeholder for unnamed stores.
        """
        self._add_rollback(function)
        if self._store_names:
            self._client._run(self._register())

    def enlist(self, participant: Participant) -> None:
        """Makes a store take part: it is flushed before each checkpoint and the commit, and rolled back without a commit.

        This registers the participant's `store_name`, unless the client has just done so. For a participant without one, it
        registers a placeholder before the flush, unless `client.register_store` was called.
        """
        name = self._enlist(participant)
        if name is not None and name in self._store_names:
            self._client._run(self._stores.ensure(self._session, name))

    def commit(self, timeout: float | None = None) -> int:
        """Commits now and returns the commit number. A refused transaction can still be rolled back and aborted."""
        if not self._participants and not self._store_names:
            return self._client._run(self._commit(), timeout)
        self._flush(timeout)
        csn = self._client._run(self._commit(), timeout)
        self._announce_commit()
        return csn

    def checkpoint(self, timeout: float | None = None) -> int:
        """Flushes the participants, and returns a new `write_pointer`. The writes under the earlier ones stay its own."""
        self._flush(timeout)
        return self._client._run(self._checkpoint(), timeout)

    def record(self, writes: Mapping[str, bytes], timeout: float | None = None) -> None:
        """Commits as an atomic batch. `writes` maps store names to writes that are not applied yet.

        When this returns, the batch is durable and will be applied. Apply the writes with `write_pointer` as their
        version, then call `client.batch_applied(tx.write_pointer)`, which makes them visible together. Stop writing
        30 s after this call: by then the stores may have cleaned up the newer versions that would hide these
        writes. If this process stops or dies first, an applier gets the batch from `client.lease_batches`. Begin
        the transaction with `deferred=True`.
        """
        with self._recording():
            self._flush(timeout, for_record=True)
            self._client._run(self._record(writes), timeout)

    def abort(self, timeout: float | None = None) -> Status:
        """Ends the transaction as a failed block does, and returns its final status.

        It runs the rollbacks, and aborts if no write can be left in a store. Otherwise the transaction becomes invalid.
        """
        if self._may_have_written():
            self._roll_back(timeout)
            return self._client.status(self._begun(), timeout=timeout)
        return self._client._run(self._abort(), timeout)

    def abort_after_rollback(self, timeout: float | None = None) -> Status:
        """As `abort`, with your promise that you have removed all writes. A write that remains looks committed.

        With participants or undo functions, it is the same as `abort`.
        """
        if self._must_undo_before_abort():
            return self.abort(timeout)
        return self._client._run(self._abort(), timeout)

    def invalidate(self, timeout: float | None = None) -> bool:
        """Ends the transaction and keeps its writes invisible. Returns False if it had already ended."""
        return self._client._run(self._invalidate(), timeout)

    def _flush(self, timeout: float | None, for_record: bool = False) -> None:
        with contextlib.closing(self._flushes(lambda: self._client._run(self._register(), timeout), for_record)) as results:
            for result in results:
                _not_async(result)

    def _announce_commit(self) -> None:
        for function in self._commit_listeners():
            try:
                _not_async(function())
            except Exception as error:
                if from_handler(error):
                    raise
                log.exception("a participant failed after transaction %s had committed", self._pointer)

    def _roll_back(self, timeout: float | None = None) -> None:
        try:
            if not self._client._run(self._may_roll_back(), timeout):
                self._announce_commit()
                return
            rollbacks = self._start_rollback()
            undone = bool(rollbacks)
            for function in reversed(rollbacks):
                try:
                    _not_async(function())
                except Exception as error:
                    if from_handler(error):
                        raise
                    log.exception("a rollback failed: transaction %s becomes invalid", self._pointer)
                    undone = False
            self._client._run(self._leave(undone), timeout)
        finally:
            self._abandon()


def _not_async[T](result: T) -> T:
    if inspect.iscoroutine(result):
        result.close()
        raise WrongType("the blocking client cannot run an async function: use seriatim.aio")
    return result


class Chain(BaseChain):
    """Back-to-back transactions of one thread. Each commit also begins the next transaction, which saves a round trip.

    A transaction sees the chain's earlier commits. Its snapshot and its timeout date from the previous commit, if that was less
    than a second ago. The end of the `with` block aborts the transaction that the last commit began.
    """

    def __init__(self, client: Client, options: Begin) -> None:
        super().__init__(options)
        self._client = client

    def __enter__(self) -> Self:
        self._open = True
        return self

    def __exit__(self, *error: object) -> None:
        self._client._run(self._close())

    def transaction(self) -> Transaction:
        """The next transaction, for a `with` block. It ends and fails as one of `Client.transaction` does."""
        self._check_open()
        tx = Transaction(self._client, self._options)
        tx._chain = self
        return tx

    def run[T](self, function: Callable[[Transaction], T], *, retries: int = 10) -> T:
        """As `Client.run`, in the chain's next transaction."""
        return _retry(self.transaction, function, retries, self._client._hot_keys)


def _retry[T](new: Callable[[], Transaction], function: Callable[[Transaction], T], retries: int, hot_keys: HotKeys) -> T:
    arguments.function(function)
    arguments.retries(retries)
    attempts = Attempts(hot_keys, function, retries)
    while True:
        tx = new()
        attempts.prepare(tx)
        try:
            with tx:
                attempts.begun()
                result = _not_async(function(tx))
            attempts.succeeded(tx)
            return result
        except Exception as error:
            if (pause := attempts.failed(tx, error)) is None:
                raise
        if pause:
            time.sleep(pause)


class Client(Driver):
    """A client that reconnects automatically.

    Every call has a deadline: its own `timeout`, else the client's, else 10 s. Until then the client repeats
    requests after a lost connection or an overload. Without any `timeout`, a client that has never reached a server
    gives up after 1 s if nothing listens. `token` authenticates the client. `tls` is an `ssl.SSLContext`, the path
    of a CA file, or True for the system's certificates. Without `tls`, the token goes only to loopback addresses and
    Unix sockets, unless `trust_network` is true. `store` is the expected sequencer ID.

    For a cluster, pass the members' addresses as a list or separated by commas. The client finds the leader and
    follows failovers. It pings a member that sends nothing for `silence_timeout` seconds while a reply is pending.
    While a transaction is open, it pings a sequencer that has been silent for a second. With one address it does so
    only if `silence_timeout` and `reply_timeout` add up to at most 6 s, as their defaults do.
    """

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
        """A transaction for a `with` block, in which it begins. `timeout`: seconds until the server ends it.

        `deferred` promises that nothing is written to any store before the commit. A `long` one takes part in no conflict
        detection. A `detached` one outlives this client.

        `queue` is a hot key, or its change ID. The transaction then begins once the one queued before it has ended, on a
        snapshot that includes it. It waits at most 5 s, half its `timeout`, and half the client's `timeout` and
        `reply_timeout`. The commit is checked as always. If the server has no queues, it begins at once.
        """
        return Transaction(self, begin_options(label, timeout, long, deferred, detached, queue))

    def run[T](
        self,
        function: Callable[[Transaction], T],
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
        return _retry(new, function, retries, self._hot_keys)

    def chain(self, *, label: str | None = None, timeout: float | None = None, deferred: bool = False) -> Chain:
        """A chain of back-to-back transactions with these options, for a `with` block. Each takes one round trip."""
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
    ) -> Decorator[Transaction]:
        """A decorator that calls the function through `run`, and supplies the transaction as its first argument, or after `self`."""

        def decorate(function: Callable[..., Any]) -> Any:
            place = transaction_place(function)

            @functools.wraps(function)
            def call(*args: Any, **named: Any) -> Any:
                return self.run(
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

    def snapshot(self, *, timeout: float | None = None) -> Snapshot:
        """A current snapshot for reads outside a transaction. It is valid for 60 s with the server's default
        settings.
        """
        return self._run(self._session.snapshot(), timeout)

    def timestamps(self, count: int, *, timeout: float | None = None) -> range:
        """Allocates `count` unique, increasing timestamps."""
        return self._run(self._session.timestamps(count), timeout)

    def status(self, pointer: int, *, timeout: float | None = None) -> Status:
        """The status of the transaction with this write pointer."""
        return self._run(self._session.status(pointer), timeout)

    def settle(self, pointer: int, *, timeout: float | None = None) -> Status:
        """Resolves an in-doubt commit and returns the status. An open transaction becomes invalid, so it cannot
        commit.
        """
        return self._run(self._session.settle(pointer), timeout)

    def abort(self, pointer: int, *, timeout: float | None = None) -> Status:
        """Ends a transaction and returns its final status. It becomes invalid, because this call knows no rollbacks."""
        return self._run(self._session.hide(pointer), timeout)

    def abort_after_rollback(self, pointer: int, *, timeout: float | None = None) -> Status:
        """Aborts a transaction whose writes you have removed, and returns its status. A write that remains looks committed."""
        return self._run(self._session.abort(pointer), timeout)

    def invalidate(self, pointer: int, *, timeout: float | None = None) -> bool:
        """Ends a transaction and keeps its writes invisible. Returns False if it had already ended."""
        return self._run(self._session.invalidate(pointer), timeout)

    def state(self, *, timeout: float | None = None) -> ServerState:
        """The server's identity and counters."""
        return self._run(self._session.state(), timeout)

    def register_store(self, name: str, *, timeout: float | None = None) -> bool:
        """Makes the server keep invalid transactions until this store has cleaned them. False if already
        registered.
        """
        return self._run(self._stores.register(self._session, name), timeout)

    def remove_store(self, name: str, *, timeout: float | None = None) -> bool:
        """Unregisters a store whose data is gone. Returns False if it was not registered."""
        return self._run(self._stores.remove(self._session, name), timeout)

    def clean_bound(self, *, timeout: float | None = None) -> CleanBound:
        """The bounds up to which a store may clean, using a snapshot taken after this call."""
        return self._run(self._session.clean_bound(), timeout)

    def store_cleaned(self, name: str, bound: int, *, timeout: float | None = None) -> None:
        """Reports that the store has durably removed all writes of invalid transactions up to `bound`."""
        self._run(self._session.store_cleaned(name, bound), timeout)

    def hot_ids(self, *, timeout: float | None = None) -> list[HotId]:
        """The change IDs with the most conflicts, highest guaranteed count first."""
        return self._run(self._session.hot_ids(), timeout)

    def lease_batches(
        self, stores: Sequence[str], *, count: int = 1000, seconds: float = 30.0, timeout: float | None = None
    ) -> list[Batch]:
        """Leases pending batches for these stores that no other applier holds, for `seconds` (at most 30)."""
        return self._run(self._session.lease_batches(stores, count, seconds), timeout)

    def batch_applied(self, pointer: int, places: Iterable[int] | None = None, *, timeout: float | None = None) -> Status:
        """Reports the parts with the indexes `places` (default: all) as durably applied. The last part commits the
        batch.
        """
        return self._run(self._session.batch_applied(pointer, places), timeout)

    def batch_failed(self, pointer: int, *, unreadable: bool = False, timeout: float | None = None) -> Status:
        """Reports a failure to apply a batch. It is offered again, or quarantined if its writes are `unreadable`."""
        return self._run(self._session.batch_failed(pointer, unreadable), timeout)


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
    """Connects to `host:port`, to the path of a Unix socket, or to a cluster. The arguments are those of `Client`."""
    client = Client(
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
    if error := client._greet():
        raise error from None
    return client
