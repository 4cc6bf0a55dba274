"""Runs the steps of a call in the caller's thread, on the connection that all threads share."""

import time
from typing import Self

from .base import BaseClient
from .errors import Late, Lost, SeriatimError, Unavailable
from .interrupts import from_handler, reraise_interrupt
from .keeper import TICK_SECONDS, Alarm, Keeper
from .link import Link
from .session import Ask, Pause, Steps
from .wire import Reader


class Driver(BaseClient[Keeper]):
    _KEEPER = Keeper

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connection. The server ends open transactions after its grace period for disconnected clients."""
        self._closed = True
        keeper, until = self._keeper(), time.monotonic() + TICK_SECONDS
        keeper.close()
        while keeper.running and time.monotonic() < until:
            time.sleep(0.0005)

    def ping(self, *, timeout: float | None = None) -> None:
        """Returns when the server has answered."""
        self._run(self._session.ping(), timeout)

    def _greet(self) -> SeriatimError | None:
        """Connects, or else closes the client. The caller raises the error, which keeps its traceback short."""
        try:
            self.ping()
        except BaseException as error:
            self.close()
            if isinstance(error, SeriatimError) and not from_handler(error):
                return error.with_traceback(None)
            raise
        return None

    def _post(self, ask: Ask) -> None:
        if (link := self._keeper().link) is not None:
            link.post(ask)

    def _pause(self, seconds: float) -> None:
        """Sleeps, but only until the client is closed."""
        keeper, alarm, until = self._keeper(), Alarm(), time.monotonic() + seconds
        try:
            keeper.sleepers.add(alarm.ring)
            while not self._closed and (left := until - time.monotonic()) > 0:
                alarm.wait(left)
        finally:
            keeper.sleepers.discard(alarm.ring)

    def _run[T](self, steps: Steps[T], timeout: float | None = None) -> T:
        start = time.monotonic()
        deadline = self._deadline(start, timeout)
        keeper = self._keeper()
        answered: tuple[Ask, Reader] | None = None
        try:
            step = next(steps)
            while True:
                try:
                    reply = self._do(keeper, step, start, deadline, timeout)
                except SeriatimError as error:
                    reraise_interrupt(error)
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

    def _do(self, keeper: Keeper, step: Ask | Pause, start: float, deadline: float, timeout: float | None) -> Reader:
        now = time.monotonic()
        if isinstance(step, Pause):
            if now + step.seconds > deadline:
                raise Late(sent=False)
            time.sleep(step.seconds)
            return Reader(b"")
        link = keeper.link
        if link is None or not link.usable() or self._closed:
            link, now = self._connected(keeper, start, deadline, timeout), time.monotonic()
        if now >= deadline:
            raise Late(sent=False)
        until = min(deadline, now + keeper.route.request_timeout)
        try:
            return link.ask(step, until)
        except Late as late:
            reraise_interrupt(late)
            if until == deadline:
                raise
            link.close(late)
            raise Lost(f"no reply in {self._reply_timeout} s", sent=True) from None

    def _connected(self, keeper: Keeper, start: float, deadline: float, timeout: float | None) -> Link:
        """Waits for the connection that all threads share."""
        alarm = Alarm()
        try:
            while True:
                self._check_open(keeper)
                link = keeper.link
                if link is not None and link.usable():
                    return link
                self._check_route(keeper, start, timeout)
                keeper.want(alarm.ring, deadline)
                if keeper.link is link:
                    alarm.wait(deadline - time.monotonic())
        finally:
            keeper.forget(alarm.ring)
