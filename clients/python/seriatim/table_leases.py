"""The thread that renews the leases of a client's running jobs, and notices their time limits.

A short job only enters a set and leaves it. The asyncio client has this thread too, with a blocking connection, so that a job
keeps its lease while the event loop is blocked.

Workers add and remove leases, and set their time limits. The thread sets a time that has come to infinity, and leaves the request
to a short-lived thread, so that a slow reply delays no other lease. Only that second thread sets the time of the next renewal.
"""

import math
import time
import weakref
from collections.abc import Callable
from typing import Any, Protocol

from .base import BaseClient
from .driver import Driver
from .errors import SeriatimError
from .interrupts import start_thread
from .keeper import TICK_SECONDS, Alarm, Keeper
from .table_jobs import Requests, Taken

_RENEWAL_SECONDS_MIN = 0.01
_RETRY_SECONDS = 0.25
_IDLE_SECONDS = 1.0
"""How long the thread outlasts a job, so that the next job need not start another thread."""


class Holder(Protocol):
    """A worker, as the threads of this file use it."""

    client: BaseClient[Any]
    requests: Requests
    lease_seconds: float

    def note_gone(self, lease: Lease) -> None:
        """The job no longer exists."""

    def end_overdue(self, lease: Lease, through: Driver) -> None:
        """The job has exceeded its time limit, and its lease is no longer renewed."""


class Lease:
    """One attempt at a job."""

    def __init__(self, holder: Holder, taken: Taken, lane: object) -> None:
        self.holder, self.receipt, self.job, self.lane = holder, taken.receipt, taken.job, lane
        self.interval = max(holder.lease_seconds / 3, _RENEWAL_SECONDS_MIN)
        self.renew_at = time.monotonic() + self.interval
        self.overdue_at = math.inf
        self.running: str | None = None
        """The name of the program's function that runs, `perform` or `save`."""
        self.is_overdue = self.is_gone = False
        self.may_be_finished = False
        """Whether a transaction that removes the job may have committed without a reply."""


class _TableDriver(Driver):
    _TABLES = True


class Leases:
    """One for each client and process."""

    def __init__(self) -> None:
        self._held: set[Lease] = set()
        self._held_at = 0.0
        self._alarm = Alarm()
        self._role: dict[int, object] = {}
        """The thread's token, as in `Keeper`."""
        self._own: Driver | None = None
        """The connection for a client that is closed, or that belongs to event loops."""

    def hold(self, lease: Lease) -> None:
        self._held.add(lease)
        self._held_at = time.monotonic()
        if not self._role:
            start_thread(self._run)
        elif lease.interval < 2 * TICK_SECONDS:
            self._alarm.ring()

    def limit(self, lease: Lease, seconds: float) -> None:
        lease.overdue_at = time.monotonic() + seconds
        if seconds < 2 * TICK_SECONDS:
            self._alarm.ring()

    def drop(self, lease: Lease) -> None:
        self._held.discard(lease)

    def _run(self) -> None:
        token = object()
        while self._role.setdefault(0, token) is token:
            try:
                while self._held or time.monotonic() < self._held_at + _IDLE_SECONDS:
                    self._alarm.wait(self._step())
            finally:
                own, self._own = self._own, None
                del self._role[0]
            if own is not None:
                own.close()
            if not self._held:
                return

    def _step(self) -> float:
        """Returns the seconds until the next step."""
        now, next_at = time.monotonic(), math.inf
        for lease in self._held.copy():
            if lease.is_overdue:
                continue
            if now >= lease.overdue_at:
                lease.is_overdue = True
                self._start(lease.holder.end_overdue, lease)
                continue
            if now >= lease.renew_at:
                lease.renew_at = math.inf
                self._start(self._renew, lease)
            next_at = min(next_at, lease.renew_at, lease.overdue_at)
        return next_at - time.monotonic()

    def _start(self, request: Callable[[Lease, Driver], None], lease: Lease) -> None:
        client = lease.holder.client
        if isinstance(client, Driver) and not client._closed:
            through = client
        else:
            through = self._own = self._own or client._stand_in(_TableDriver)
        if not start_thread(request, lease, through):
            request(lease, through)

    def _renew(self, lease: Lease, through: Driver) -> None:
        sent_at = time.monotonic()
        try:
            exists = through._run(lease.holder.requests.renew(lease.receipt))
        except SeriatimError:
            lease.renew_at = time.monotonic() + min(lease.interval, _RETRY_SECONDS)
        else:
            if exists:
                lease.renew_at = sent_at + lease.interval
            else:
                lease.is_gone = True
                lease.holder.note_gone(lease)
        self._alarm.ring()


_of_keepers: weakref.WeakKeyDictionary[Keeper, Leases] = weakref.WeakKeyDictionary()


def leases_of(client: BaseClient[Any]) -> Leases:
    keeper = client._keeper()
    return _of_keepers.get(keeper) or _of_keepers.setdefault(keeper, Leases())
