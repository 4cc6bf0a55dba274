"""The blocking client of a table server."""

from __future__ import annotations

import functools
import math
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Callable, Optional, TypeVar, Union

from . import arguments, table_feed, table_requests
from .driver import Driver
from .errors import SeriatimError
from .fork import process
from .hot_keys import bind
from .interrupts import reraise_interrupt, start_thread
from .link import Link
from .messages import Op
from .session import Ask, Steps
from .table_messages import Committed, Data, Entry, TableInfo, as_text, begin
from .table_spares import AGE_SECONDS, CLOSE_SECONDS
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
        self._lock = threading.RLock()

    def get(self, table: str, key: Data) -> Optional[bytes]:
        """The value of a key, or None if it is absent."""
        return self._read(self._get_many(table, (key,)))[0]

    def get_text(self, table: str, key: Data) -> Optional[str]:
        """As `get`, decoded as UTF-8."""
        return as_text(self.get(table, key))

    def get_many(self, table: str, keys: Iterable[Data]) -> list[Optional[bytes]]:
        """The values in the order of the keys, normally in one round trip."""
        return self._read(self._get_many(table, keys))

    def counter(self, table: str, key: Data) -> int:
        """The value of a counter, or 0 if it is absent."""
        return self._read(self._counter(table, key))[0]

    def scan(
        self,
        table: str,
        *,
        prefix: Data = b"",
        start: Optional[Data] = None,
        end: Optional[Data] = None,
        limit: Optional[int] = None,
    ) -> Scan:
        """The entries whose keys have the prefix, from `start` and before `end`, in ascending order of their bytes."""
        return Scan(self, table, prefix, start, end, limit)

    def _read(self, steps: Steps[T]) -> T:
        self._session.check_process()  # A fork may have left the lock held.
        try:
            self._reads.append(None)
            with self._lock:
                found = self._client._run(steps)
            self._reads.pop()
        except BaseException as error:
            self._fail(error)
            raise
        return found


class TableTransaction(_Reads, Writes):
    """One attempt of `Tables.run`. It reads from one snapshot, and sees its own writes."""


class TableSnapshot(_Reads):
    """A read-only view of all tables at one moment, for a `with` block."""

    def __enter__(self) -> TableSnapshot:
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
                    self._view._client._run(self._fetch())
                entry = self._take()
            self._view._reads.pop()
        except BaseException as error:
            self._view._fail(error)
            raise
        if entry is None:
            raise StopIteration
        return entry


class Follower(table_feed.Following):
    """A consumer of the feed. As an iterator it returns the committed transactions in order, and waits for new ones."""

    _client: Tables

    def __init__(self, client: Tables, holder: Optional[str]) -> None:
        super().__init__(client, holder)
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

    def first_copy(self, *, timeout: Optional[float] = None) -> TableSnapshot:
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


def _expire_spares(link: Link) -> None:
    """A thread that runs while the connection has spares."""
    seconds: Optional[float] = AGE_SECONDS
    while seconds is not None and link.lost is None:
        time.sleep(seconds)
        link.read_if_idle()  # Without a caller, nothing else would read the reply to a begin.
        seconds = link.spares.expire(link.post)


class Tables(Driver):
    """A database behind one or more table servers. Threads share its connection. The arguments are those of `Client`."""

    _TABLES = True

    def run(
        self,
        function: Callable[[TableTransaction], T],
        *,
        serializable: bool = False,
        timeout: Optional[float] = None,
        label: Optional[str] = None,
        attempts: int = ATTEMPTS,
    ) -> T:
        """Runs `function` in a transaction, commits, and returns its result. If it raises, nothing is written.

        After a conflict or a lost transaction the function runs again, `attempts` times in all, so its side effects may
        happen several times. Each attempt has `timeout` seconds, by default 30. Conflicts and the feed report `label`.
        `serializable` also makes the commit fail if another transaction has changed what this one has read.
        """
        run = Run(function, serializable, timeout, label, attempts)
        while True:
            tx = TableTransaction(self, run.begin)
            try:
                result = function(tx)
                run.check_finished(result)
                self._run(self._commit(tx, run))
                tx._end()
                return result
            except BaseException as error:
                if (pause := run.failed(tx, error)) is None:
                    raise
            if pause:
                time.sleep(pause)

    def _commit(self, tx: TableTransaction, run: Run) -> Steps[None]:
        link = self._keeper().link
        spares = link.spares if link is not None and link.lost is None else None
        return tx._commit(run.spare_begin, spares, lambda: start_thread(_expire_spares, link))

    def close(self) -> None:
        """Closes the connection, which aborts its open transactions."""
        link, until = self._keeper().link, time.monotonic() + CLOSE_SECONDS
        try:
            # The server would count spares as abandoned. A further round is for those whose begins had no reply yet.
            while link is not None and link.spares:
                link.spares.close(link.post)
                link.ask(Ask(Op.PING, b""), until)
        except SeriatimError as error:
            reraise_interrupt(error)
        finally:
            super().close()

    def transactional(
        self,
        *,
        serializable: bool = False,
        timeout: Optional[float] = None,
        label: Optional[str] = None,
        attempts: int = ATTEMPTS,
    ) -> Callable[[Callable[Concatenate[TableTransaction, P], T]], Callable[P, T]]:
        """A decorator that calls the function through `run`, and supplies the transaction as its first argument."""

        def decorate(function: Callable[Concatenate[TableTransaction, P], T]) -> Callable[P, T]:
            @functools.wraps(function)
            def call(*args: P.args, **named: P.kwargs) -> T:
                bound = bind(function, args, named)
                return self.run(bound, serializable=serializable, timeout=timeout, label=label, attempts=attempts)

            return call

        return decorate

    def get(self, table: str, key: Data) -> Optional[bytes]:
        """The committed value of a key, or None if it is absent."""
        return self.get_many(table, (key,))[0]

    def get_text(self, table: str, key: Data) -> Optional[str]:
        """As `get`, decoded as UTF-8."""
        return as_text(self.get(table, key))

    def get_many(self, table: str, keys: Iterable[Data]) -> list[Optional[bytes]]:
        """The committed values from one snapshot, normally in one round trip."""
        keys = arguments.collection("keys", keys)
        return self.run(lambda tx: self._run(tx._get_many(table, keys, once=True)))

    def snapshot(self, *, timeout: Optional[float] = None) -> TableSnapshot:
        """A read-only view, which ends after `timeout` seconds, by default 30, or with its connection."""
        snapshot = TableSnapshot(self, begin(timeout))
        self._run(snapshot._open())
        return snapshot

    def follow(self, *, holder: Optional[str] = None, after: Optional[str] = None) -> Follower:
        """Follows the feed from the position `after`, else from that of the holder, else from now on.

        The feed keeps every entry that the `holder` has not acknowledged.
        """
        follower = Follower(self, holder)
        self._run(follower._open(after))
        return follower

    def remove_holder(self, name: str) -> None:
        """Lets the feed drop the entries that it keeps for a holder."""
        self._run(table_feed.remove_holder(self, name))

    def tables(self) -> list[TableInfo]:
        """The tables of the database."""
        return self._run(table_requests.tables())

    def settle(self, pointer: int, *, timeout: Optional[float] = None) -> bool:
        """Whether the transaction of an `UnknownOutcome` has committed. If not, it never will."""
        return self._run(table_requests.settle(pointer), timeout)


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
    """Connects to a table server, or to one of several of the same database. The arguments are those of `connect`."""
    db = Tables(
        address,
        label=label,
        timeout=timeout,
        reply_timeout=reply_timeout,
        silence_timeout=silence_timeout,
        store=store,
        token=token,
        tls=tls,
    )
    if error := db._greet():
        raise error from None
    return db
