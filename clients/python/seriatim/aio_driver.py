"""Runs the steps of a call in the caller's task, on the connection of its event loop."""

import asyncio
import contextlib
import ssl
import time
from collections.abc import AsyncGenerator, Callable, Generator
from typing import Any, Self

from .aio_link import BLOCKED_SECONDS, Link
from .base import BaseClient
from .errors import Late, Released, SeriatimError, Unavailable
from .interrupts import from_handler, reraise_interrupt
from .keeper import TICK_SECONDS, Keeper
from .messages import Op
from .route import Route
from .session import Ask, Pause, Session, Steps
from .wire import Reader

_ATTACH_SECONDS_MAX = 10.0


class _Connection:
    """The connection of one event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, keeper: Keeper) -> None:
        self.loop, self._keeper = loop, keeper
        self.link: Link | None = None
        self.connecting: asyncio.Task[None] | None = None
        self._overdue_at = 0.0
        self.waiters = 0
        self.lifetime = self._lifetime()

    async def _lifetime(self) -> AsyncGenerator[None]:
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
            link = Link(keeper.session, greeted, keeper.route.request_timeout)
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

    def __init__(
        self, session: Session, route: Route, tls: ssl.SSLContext | None, trusts_network: bool, client: Callable[[], object]
    ) -> None:
        super().__init__(session, route, tls, trusts_network, client)
        self.loops: dict[asyncio.AbstractEventLoop, _Connection] = {}


def _blame_the_loop(late: Late, seconds: float) -> None:
    """Replaces the plain message, and keeps a list of candidates."""
    blocked = f"the event loop was blocked until {seconds:.1f} s after the deadline of the call"
    late.args = (blocked if late.args == Late(late.sent).args else f"{blocked}; {late}",)


def _running_loop() -> asyncio.AbstractEventLoop | None:
    try:
        return asyncio.get_running_loop()
    except RuntimeError as error:
        reraise_interrupt(error)
        return None


class Driver(BaseClient[_Keeper]):
    _KEEPER = _Keeper

    @property
    def _connection(self) -> _Connection | None:
        loop = _running_loop()
        return None if loop is None else self._keeper().loops.get(loop)

    @property
    def _link(self) -> Link | None:
        connection = self._connection
        return None if connection is None else connection.link

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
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

    async def ping(self, *, timeout: float | None = None) -> None:
        """Returns when the server has answered."""
        await self._run(self._session.ping(), timeout)

    def _send_cleanups(self) -> None:
        link = self._link
        if link is not None:
            link.send_cleanups()

    def _post(self, ask: Ask) -> None:
        if (link := self._link) is not None:
            link.post(ask)

    async def _pause(self, seconds: float) -> None:
        """Sleeps, but only until the client is closed, which another thread may do."""
        keeper, loop = self._keeper(), asyncio.get_running_loop()
        closed = loop.create_future()

        def wake() -> None:
            with contextlib.suppress(RuntimeError):  # The loop is closed.
                loop.call_soon_threadsafe(closed.cancel)  # Unlike a result, this may be repeated.

        try:
            keeper.sleepers.add(wake)
            if not self._closed:
                await asyncio.wait([closed], timeout=seconds)
        finally:
            keeper.sleepers.discard(wake)

    async def _run[T](self, steps: Steps[T], timeout: float | None = None) -> T:
        start = time.monotonic()
        deadline = self._deadline(start, timeout)
        keeper = self._keeper()
        answered: tuple[Ask, Reader] | None = None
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

    async def _do(self, keeper: _Keeper, step: Ask | Pause, start: float, deadline: float, timeout: float | None) -> Reader:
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
        # A begin in the queue of a hot key may be in flight for seconds, and must not keep others waiting.
        if step.op is Op.BEGIN and step.queued is None:
            return await link.begin(step, seconds)
        return await link.ask(step, seconds)

    async def _connected(self, keeper: _Keeper, start: float, deadline: float, timeout: float | None) -> Link:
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
