"""The thread that connects for all callers of a client, stays connected for open transactions, and resends their ends.

Signal handlers run only in the main thread, and a blocked event loop does not hold this one up. So neither can break a turn.
Callers share no lock with it. They publish their need and then call `_wake`; the thread gives up its role and then looks for
needs once more. It runs no code of the program, and ends when it has nothing to do.
"""

import math
import ssl
import sys
import threading
import time
import weakref
from collections.abc import Callable
from typing import Protocol

from .address import Candidate
from .dial import dial
from .errors import Lost, ServerError, Untrusted
from .interrupts import reraise_interrupt, start_thread
from .link import Link
from .messages import Op
from .route import Route
from .session import Ask, Session
from .wire import u64

TICK_SECONDS = 0.25
"""The longest wait of the keeper and of its callers, so that a lost wake-up is a short delay."""
_IDLE_SECONDS = 1.0
"""How long the thread outlasts a transaction, so that the next one need not start another."""
_HEARTBEAT_SECONDS = 1.0
_WAITER_SECONDS = 10.0
"""A waiter renews its entry with each tick. One that an interrupt has left behind expires."""
_GREETINGS = {Op.HELLO, Op.PING}
_OF_FOLLOWERS = {*_GREETINGS, Op.STATE}


class Alarm:
    """An event for one waiter. `threading.Event` takes a lock that an interrupt could leave held."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._lock.acquire()

    def ring(self) -> None:
        try:
            self._lock.release()
        except RuntimeError as error:  # It rings already.
            reraise_interrupt(error)

    def wait(self, seconds: float) -> None:
        self._lock.acquire(timeout=max(min(seconds, TICK_SECONDS), 0))


class Tended(Protocol):
    """A blocking or an asyncio connection, as the keeper's thread may use it."""

    candidate: Candidate
    lost: BaseException | None
    silence: float | None
    replied: set[Op]
    cleanups: dict[int, Ask]

    def quiet_seconds(self) -> float:
        """The time since the server last sent something, or was asked after a rest."""

    def probe(self, ask: Ask) -> None:
        """Sends the cleanups and this request, and closes the connection if no reply comes."""


class OfLoop(Tended, Protocol):
    def is_served(self) -> bool:
        """Whether its loop runs."""

    def is_connected(self) -> bool:
        """Also while its loop is blocked or stopped."""


class Keeper:
    """One for each client and process."""

    FOR_LOOPS = False
    """Whether callers `take` connections, instead of sharing `link`."""

    def __init__(
        self, session: Session, route: Route, tls: ssl.SSLContext | None, trusts_network: bool, client: Callable[[], object]
    ) -> None:
        """`client`: a weak reference, so that a client which the program has dropped does not stay connected."""
        self.session, self.route = session, route
        self._tls, self._client = tls, client
        self._stays_local = bool(session._token) and tls is None and not trusts_network
        self.link: Link | None = None
        """The connection of blocking callers. With asyncio, it is used only while no loop has one."""
        self.of_loops: set[OfLoop] = set()
        self._offer: dict[int, Link] = {}
        """A connection for the next loop that asks. `pop` gives it to only one."""
        self._offer_is_wanted = False
        self._greeting: Link | None = None
        self._reported: Link | None = None
        self._waiters: dict[Callable[[], None], float] = {}
        self.sleepers: set[Callable[[], None]] = set()
        """What wakes each caller whose pause ends with a close. Unlike waiters, these callers need no connection."""
        self.workers: set[Callable[[], None]] = set()
        """What stops each running call of `work`."""
        self._alarm = Alarm()
        self._closed = False
        self._caller_works_until = 0.0
        self._resend_at = 0.0
        self._role = session.keeper
        """The thread's token. It enters itself, so that an interrupt of its starter cannot leave the role occupied."""
        keeper = weakref.ref(self)  # A cycle would keep the socket of a dropped client open.
        session.wake = lambda: (alive := keeper()) and alive._wake(_IDLE_SECONDS)

    @property
    def running(self) -> bool:
        """The interpreter's exit stops the thread where it is."""
        return bool(self._role) and not sys.is_finalizing()

    def _wake(self, linger: float = 0.0) -> bool:
        """Makes sure that the thread runs. False if none can be started."""
        return self.running or self._closed or self.session.inherited() or start_thread(self._run, linger)

    def want(self, notify: Callable[[], None], deadline: float) -> None:
        """Asks for a connection. Until `forget`, `notify` is called when there is one, and after each round."""
        now = time.monotonic()
        self._waiters[notify], self._offer_is_wanted = now + _WAITER_SECONDS, True
        self._alarm.ring()
        if not self._wake() and now >= self._caller_works_until:  # At a limit of threads, or at the interpreter's exit.
            try:
                self._caller_works_until = min(deadline, now + self.route.turn_seconds())
                self._report_losses()
                if not self._take_turn(deadline):
                    time.sleep(max(min(self.route.resume_at, deadline) - time.monotonic(), 0))
                notify()
            finally:
                self._caller_works_until = 0.0

    def forget(self, notify: Callable[[], None]) -> None:
        self._waiters.pop(notify, None)
        self._close_unwanted_offer()
        self._alarm.ring()

    def take(self) -> Link | None:
        return self._offer.pop(0, None)

    def withdraw(self) -> None:
        """Closes the connection that was made for a loop which no longer wants it."""
        self._offer_is_wanted = False
        if (offer := self.take()) is not None:
            offer.close()

    def _close_unwanted_offer(self) -> None:
        """The thread calls it after it has offered, and a waiter after it has left. So the later one sees both."""
        if self._offer and not self._offer_is_wanted and not self._is_wanted():
            self.withdraw()

    def close(self) -> None:
        self._closed = True
        self.withdraw()
        for link in (self.link, self._greeting):
            if link is not None:
                link.close()
        self._alarm.ring()
        self._notify()
        for wake in self.sleepers.copy():
            wake()

    def _notify(self) -> None:
        for notify in self._waiters.copy():
            notify()

    def _run(self, linger: float) -> None:
        token = object()
        while self._role.setdefault(0, token) is token:
            try:
                self._work(time.monotonic() + linger)
            finally:
                del self._role[0]
            if not self._has_work():
                return

    def _work(self, until: float) -> None:
        while not self._closed:
            try:
                if self._has_duties():
                    until = time.monotonic() + _IDLE_SECONDS
                elif time.monotonic() >= until and not self._is_wanted():
                    break
                seconds = self._step()
            except Exception:  # Such as a lack of memory. Callers have their own deadlines, and the next step may succeed.
                seconds = TICK_SECONDS
            self._alarm.wait(seconds)
        if self.FOR_LOOPS and self.link is not None:
            self.link.close()

    def _is_wanted(self) -> bool:
        return max(self._waiters.copy().values(), default=0.0) > time.monotonic()

    def _has_duties(self) -> bool:
        if self._client() is None:
            return False
        links = [link for link in (self.link, *self.of_loops.copy()) if link is not None and link.lost is None]
        return self.session.has_duties() or any(link.cleanups for link in links)

    def _has_work(self) -> bool:
        return not self._closed and (self._is_wanted() or self._has_duties())

    def _step(self) -> float:
        """Returns the seconds until the next one."""
        self._report_losses()
        if time.monotonic() >= self._resend_at:
            self._resend_at = time.monotonic() + TICK_SECONDS
            self.session.requeue_cleanups(self.session.denied)
        duties, own = self._has_duties(), self.link
        # A stopped loop keeps its connection open, but sends nothing.
        of_loop = next(
            (each for each in self.of_loops.copy() if each.is_connected() and (each.is_served() or not self.session.cleanups)),
            None,
        )
        if self.FOR_LOOPS and own is not None and (of_loop is not None or not duties):
            own.close()
        link = of_loop or (own if own is not None and own.lost is None else None)
        if link is None and duties or self._is_wanted() and not self._is_ready():
            if not self._take_turn(math.inf):
                return self.route.resume_at - time.monotonic()
            # A waiting caller sends the first request, and so finds out whether this is the leader.
            return TICK_SECONDS if self._is_wanted() and self._is_ready() else 0.0
        self._notify()  # A waiter may have come just after the connection.
        if link is not None and duties:
            self._tend(link)
        return 0.0 if link is not None and link.lost is not None else TICK_SECONDS

    def _is_ready(self) -> bool:
        return bool(self._offer) if self.FOR_LOOPS else self.link is not None and self.link.lost is None

    def _report_losses(self) -> None:
        lost: list[Tended] = [link for link in self.of_loops.copy() if link.lost is not None]
        self.of_loops.difference_update(lost)
        if self.link is not None and self.link is not self._reported and not self.link.usable():
            self._reported = self.link
            lost.append(self.link)
        for link in lost:
            assert link.lost is not None
            self.route.lost(link.candidate, link.lost, served=not link.replied <= _GREETINGS)

    def _tend(self, link: Tended) -> None:
        """On a busy connection, callers do all this."""
        quiet, pointer = link.quiet_seconds(), next(iter(self.session.open.copy()), None)
        must_find_successor = pointer is not None and (link.silence is not None or self.session.may_last())
        if pointer is not None and link.replied <= _OF_FOLLOWERS and not self._is_wanted():
            link.probe(Ask(Op.STATUS, u64(pointer)))
        elif quiet >= _HEARTBEAT_SECONDS and (link.cleanups or must_find_successor):
            self.session.requeue_cleanups(link.cleanups)
            link.probe(Ask(Op.PING, b""))
        elif quiet >= TICK_SECONDS and self.session.cleanups:
            link.probe(Ask(Op.PING, b""))
        elif quiet >= TICK_SECONDS and isinstance(link, Link):
            link.read_if_idle()

    def _take_turn(self, deadline: float) -> bool:
        """False during a pause."""
        resume_at = self.route.resume_at
        candidate = None if self._closed else self.route.next(self._alarm.ring)
        if candidate is None:
            if self.route.resume_at != resume_at:
                self._notify()
            return False
        link = self._greet(candidate, min(deadline, time.monotonic() + self.route.turn_seconds()))
        if link is not None:
            self.route.greeted(candidate)
            if self.FOR_LOOPS and (self._offer_is_wanted or self._is_wanted()) and not self._offer:
                self._offer[0] = link
                self._close_unwanted_offer()
            else:
                old, self.link = self.link, link
                if old is not None:
                    old.close()  # Only now: a session without connections loses its transactions.
            if self._closed:
                self.close()
            self._notify()
        return True

    def adopted(self, link: OfLoop) -> None:
        """A loop has made this of the connection that it took."""
        self.of_loops.add(link)
        self._offer_is_wanted = self._is_wanted()

    def _greet(self, candidate: Candidate, until: float) -> Link | None:
        link = None
        try:
            if self._stays_local and not candidate.is_local():
                raise Untrusted(
                    "the token would cross the network in plain text: pass `tls` to use TLS, "
                    "or trust_network=True if nobody else can read that network"
                )
            connection, cipher = dial(candidate, self._tls, until, lambda: self._closed)
            link = self._greeting = Link(self.session, candidate, connection, cipher, self.route.request_timeout)
            if self._closed:
                link.close()
            self.session.welcome(link.ask(self.session.hello(), until))
            link.silence = self.route.silence()
            return link
        except BaseException as error:
            if link is not None:
                link.close()
            reraise_interrupt(error)
            if not isinstance(error, Exception):
                raise
            why: BaseException = error
            if link is not None and isinstance(error, Lost) and isinstance(link.lost, ServerError):
                why = link.lost  # An error frame without a request ID.
            elif (
                link is not None
                and isinstance(link.lost, ConnectionError)
                and self._tls is None
                and candidate.host is not None
            ):
                why = ConnectionError(f"{link.lost} (if it needs TLS, pass `tls`)")
            self.route.failed(candidate, why)
            return None
        finally:
            self._greeting = None
