"""One connection that the tasks of an event loop share."""

import asyncio
import contextlib
import itertools
import math
import operator
import os
import select
import socket
from collections.abc import Callable
from typing import cast

from . import link as blocking
from .aio_turns import BeginTurns
from .errors import Interrupted, Late, Lost, Released, SeriatimError
from .interrupts import reraise_interrupt
from .messages import Op, read_error
from .session import Ask, Session
from .table_spares import AGE_SECONDS, Spares
from .wire import ERROR, Frame, Frames, Reader, frame

BLOCKED_SECONDS = 0.1
"""A loop that runs a callback this late was blocked. The server then gets as long again to answer."""
_READ_BYTES = 1 << 16
_FLUSH_SECONDS_MAX = 0.001
_TIMER_SECONDS_MIN = 0.001
_LATE_SECONDS_MAX = 0.05
"""How long after its deadline a call may wait for other calls, before it fails."""
_TURNS_FOR_REPLY = 2
"""The turns of the loop that a caller needs from its reply until its next request has left."""
_CONSUMED = b"\xfe" + os.urandom(15)
"""Starts the receive buffer once its content is processed. If it is missing before a read, an interrupt has lost bytes."""


class Link(asyncio.BufferedProtocol):
    """One connection. Replies are matched to callers by request ID."""

    def __init__(self, session: Session, greeted: blocking.Link, reply_timeout: float) -> None:
        """Takes over a connection whose hello was answered."""
        self.candidate = greeted.candidate
        self.replied: set[Op] = set()
        self._session = session
        self._socket, self._cipher = greeted.detach()
        self._queued_at = 0.0
        self._unblocked_at = -math.inf
        self._excused = False
        """The last check of the deadlines was put off for a blocked loop, so the next one is not."""
        self._probe: asyncio.Future[Frame] | None = None
        self._buffer = bytearray(_CONSUMED.ljust(_READ_BYTES))
        self._flush_due = 0.0
        self._flushing = False
        self.silence = greeted.silence
        self._silent_since = 0.0
        self._pinged = False
        self._reply_timeout = reply_timeout
        self._dead_at = math.inf
        """The reply timeout of the first request since the last received byte. It outlasts a caller that gives up."""
        self._timer: asyncio.TimerHandle | None = None
        """One for all deadlines, which is much cheaper than one for each request."""
        self._timer_at = math.inf
        self._loop = asyncio.get_running_loop()
        self._frames = Frames()
        self._ids = itertools.count(2)  # The hello was the first.
        self._callers: dict[int, asyncio.Future[Frame]] = {}
        self._deadlines: dict[asyncio.Future[Frame], tuple[float, float]] = {}
        """When each request was sent, and the deadline of its call."""
        self._late: dict[asyncio.Future[Frame], float] = {}
        """The callers whose deadline has passed, and that have yet to be failed, with that deadline. The earliest is last."""
        self._turns_for_replies = 0
        self._abandoned: dict[int, Callable[[Reader], Ask | None]] = {}
        self.cleanups: dict[int, Ask] = {}
        self.of_workers: set[int] = set()
        """The unanswered requests of workers, also those that are abandoned."""
        self.spares = Spares()
        self._begin_turns = BeginTurns()
        self._unsent: list[bytes] = []
        self._transport: asyncio.Transport | None = None
        self.lost: BaseException | None = None

    async def attach(self) -> None:
        """From here on the loop's transport closes the socket."""
        create = self._loop.create_unix_connection if self.candidate.host is None else self._loop.create_connection
        await create(lambda: self, sock=self._socket)

    def quiet_seconds(self) -> float:
        return self._loop.time() - self._silent_since

    def is_served(self) -> bool:
        return self._loop.is_running()

    def is_connected(self) -> bool:
        """For the keeper's thread, which must not read. Only Linux shows a close behind unread data."""
        if self.lost is not None or self._loop.is_closed():
            return False
        if not hasattr(select, "POLLRDHUP"):
            return True
        poll = select.poll()
        poll.register(self._socket, select.POLLRDHUP)
        return not poll.poll(0)

    def probe(self, ask: Ask) -> None:
        """For the keeper's thread."""
        if self.is_served():
            self._loop.call_soon_threadsafe(self._start_probe, ask)

    def _start_probe(self, ask: Ask) -> None:
        """Without a task, which the program would find among its own."""

        def done(caller: asyncio.Future[Frame]) -> None:
            del self._callers[request_id], self._deadlines[caller]
            if caller.exception() is None and caller.result().op != ERROR:
                self.replied.add(ask.op)

        if self.lost is None and (self._probe is None or self._probe.done()):
            request_id, self._probe = self._request(ask, math.inf)
            self._probe.add_done_callback(done)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def connection_lost(self, error: Exception | None) -> None:
        self._transport = None
        self.close(error or ConnectionError("the server closed the connection"))

    def close(self, why: BaseException) -> None:
        if self.lost is None:
            self.lost = why
        self._session.requeue_cleanups(self.cleanups)
        if self._session.inherited() or self._loop.is_closed():  # A child shares the selector of the parent's loop.
            return
        if self._timer is not None:
            self._timer.cancel()
        transport, self._transport = self._transport, None
        if transport is not None:
            transport.abort()
        for caller in self._callers.values():
            if not caller.done():
                caller.set_exception(Lost(self.lost, sent=True))
                caller.exception()  # Its task may have been interrupted: then asyncio need not log it.

    def disconnect(self) -> None:
        """Ends the connection without its loop, which is stopped or closed."""
        if not self._session.inherited():
            if self._loop.is_closed():
                self.close(Released())
            with contextlib.suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)
            if self._loop.is_closed():
                self._socket.close()

    def only_greeted(self) -> bool:
        """Whether it is idle, and has carried no more than the hello and the first ping."""
        return not self._callers and next(self._ids) <= 3

    def _set_timer(self, deadline: float, now: float) -> None:
        """Makes the timer fire by this deadline, and by those of the connection."""
        at = min(deadline, self._dead_at)
        if self.silence is not None:
            at = min(at, self._silent_since + self.silence)
        if now > self._timer_at:
            at = now  # An interrupt may have lost the overdue timer. It is not cancelled, or a busy loop would never run it.
        elif self._excused or at >= self._timer_at or now + _TIMER_SECONDS_MIN >= self._timer_at:
            return
        at = max(at, now + _TIMER_SECONDS_MIN)
        replaced = self._timer if at < self._timer_at else None
        self._timer = self._loop.call_at(at, self._on_timer)
        self._timer_at = at
        if replaced is not None:
            replaced.cancel()

    def _on_timer(self) -> None:
        try:
            now, due, self._timer_at = self._loop.time(), self._timer_at, math.inf
            if self._timer is not None:
                self._timer.cancel()
            self._excused = not self._excused and (now - due > BLOCKED_SECONDS or now - self._unblocked_at < BLOCKED_SECONDS)
            if self._excused:
                self._timer = self._loop.call_at(now + BLOCKED_SECONDS, self._on_timer)
                self._timer_at = now + BLOCKED_SECONDS
            else:
                self._check_deadlines(now)
        except BaseException:
            self.close(Interrupted())
            raise

    def _check_deadlines(self, now: float) -> None:
        """Fails late requests, pings a silent server, and closes a dead connection."""
        deadlines = self._deadlines.copy()  # The garbage collector may end an abandoned call meanwhile.
        late = [(caller, deadline) for caller, (_, deadline) in deadlines.items() if deadline <= now]
        self._late = dict(sorted(late, key=operator.itemgetter(1), reverse=True))
        self._fail_late(self._late)
        waiting = [times for caller, times in deadlines.items() if times[1] > now and not caller.done()]
        # Only a waiting caller would reconnect, and a session without connections loses its transactions.
        if self.lost is not None or not waiting:
            return
        silent = self.silence is not None and now >= self._silent_since + self.silence
        sent, ends = zip(*waiting)
        next_check = min(min(sent) + self._reply_timeout, min(ends))
        if now >= min(self._dead_at, next_check) or silent and self._pinged:
            self.close(TimeoutError("the server stopped responding"))
            return
        if silent:
            self._silent_since, self._pinged = now, True
            self._send(frame(Op.PING, next(self._ids), b""), now)
        # Further late callers would only wait behind these, and each check passes over all callers.
        self._set_timer(max(next_check, now + _LATE_SECONDS_MAX / 10) if self._late else next_check, now)

    def _fail_late(self, late: dict[asyncio.Future[Frame], float]) -> None:
        """Fails these callers, one in each turn of the loop in which no other caller goes on with its reply.

        Hundreds at once would keep the loop from the callers that are in time, one of which may hold a hot key.
        """
        try:
            # A later check has found the rest again, and fails them itself.
            if not late or late is not self._late:
                return
            if self._turns_for_replies:
                self._turns_for_replies -= 1
            else:
                _time_out(late.popitem()[0])
            overdue = self._loop.time() - _LATE_SECONDS_MAX
            while late and next(reversed(late.values())) <= overdue:
                _time_out(late.popitem()[0])
            self._loop.call_soon(self._fail_late, late)
        except BaseException:
            self.close(Interrupted())
            raise

    def get_buffer(self, sizehint: int) -> bytearray:
        if not self._buffer.startswith(_CONSUMED):
            self.close(Interrupted())
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        if self.lost is not None:
            return
        try:
            self._silent_since, self._pinged, self._dead_at = self._loop.time(), False, math.inf
            data = bytes(self._buffer[:nbytes])
            for reply in self._frames.feed(data if self._cipher is None else self._cipher.decrypt(data)):
                self._deliver(reply)
            self._buffer[: len(_CONSUMED)] = _CONSUMED
        except (SeriatimError, OSError) as error:
            self.close(error)
            reraise_interrupt(error)
        except BaseException:
            self.close(Interrupted())
            raise

    def _deliver(self, reply: Frame) -> None:
        self.spares.receive(reply)
        self.of_workers.discard(reply.id)
        caller = self._callers.get(reply.id)
        if self._late and reply.id in self._abandoned and caller in self._late:
            self._follow_up(reply)  # Its caller is about to fail, and needs no transaction any more.
        elif caller is not None and not caller.done():
            caller.set_result(reply)
            self._turns_for_replies = _TURNS_FOR_REPLY
        elif caller is None or caller.cancelled() or caller.exception() is not None:  # Else the reply is a repetition.
            self._follow_up(reply)
        cleanup = self.cleanups.pop(reply.id, None)
        if reply.op == ERROR:
            error = read_error(Reader(reply.body))
            self._session.deny(cleanup, error)
            if error.closes or reply.id == 0:
                self.close(error)

    def _follow_up(self, reply: Frame) -> None:
        """Cleans up after a reply to an abandoned request."""
        late = self._abandoned.pop(reply.id, None)
        if late is not None and reply.op != ERROR:
            self._session.clean_up(late(Reader(reply.body)))
            self.send_cleanups()

    def send_cleanups(self) -> None:
        if self.lost is None and not self._loop.is_closed():
            for data in self._session.cleanup_frames(self._ids, self.cleanups):
                self._send(data, self._loop.time())

    def post(self, ask: Ask) -> None:
        """Sends a request whose reply is ignored."""
        if self.lost is None:
            self._send(frame(ask.op, next(self._ids), ask.body), self._loop.time())

    def _expire_spares(self) -> None:
        """A timer that runs while the connection has spares, or awaits one."""
        if self.lost is None and (seconds := self.spares.expire(self.post)) is not None:
            self._loop.call_later(seconds, self._expire_spares)

    def _send(self, data: bytes, now: float) -> None:
        """Requests of one turn of the loop leave together. An overdue flush may have been lost to an interrupt."""
        if not self._unsent or now > self._flush_due:
            self._loop.call_soon(self._flush)
            self._flush_due = now + _FLUSH_SECONDS_MAX
            if not self._unsent:
                self._queued_at = now
        self._unsent.append(data)

    def _flush(self) -> None:
        try:
            if self._flushing or self._session.inherited():
                self.close(Interrupted())
            self._flushing = True
            data, self._unsent = b"".join(self._unsent), []
            if data and self.lost is None and self._transport is not None:
                if (now := self._loop.time()) - self._queued_at > BLOCKED_SECONDS:
                    self._restart_timeouts(now)
                self._transport.write(data if self._cipher is None else self._cipher.encrypt(data))
            self._flushing = False
        except BaseException:
            self.close(Interrupted())
            raise

    def _restart_timeouts(self, now: float) -> None:
        """The server does not answer for the time that requests have spent in a blocked loop."""
        self._unblocked_at = now
        for caller, (at, deadline) in self._deadlines.copy().items():
            if at >= self._queued_at:
                self._deadlines[caller] = now, deadline
        if self._silent_since >= self._queued_at:
            self._silent_since = now
        if self._dead_at >= self._queued_at + self._reply_timeout:
            self._dead_at = max(self._dead_at, now + self._reply_timeout)

    def _request(self, ask: Ask, seconds: float) -> tuple[int, asyncio.Future[Frame]]:
        if self._session.cleanups:
            self.send_cleanups()
        request_id, now = next(self._ids), self._loop.time()
        if self._dead_at == math.inf:
            if not self._callers:
                self._silent_since, self._pinged = now, False
            self._dead_at = now + self._reply_timeout
        caller = self._callers[request_id] = self._loop.create_future()
        if ask.late is not None:
            self._abandoned[request_id] = ask.late
        if ask.op is Op.WORKER:
            self.of_workers.add(request_id)
        if ask.spare is not None and self.spares.expect(request_id, ask.spare):
            self._loop.call_later(AGE_SECONDS, self._expire_spares)
        self._deadlines[caller] = now, now + seconds
        if seconds > self._reply_timeout:
            seconds = self._reply_timeout
        # A pending timer is nearly always early enough. It sets the next one.
        at, silence = self._timer_at, self.silence
        if not now <= at <= now + seconds or silence is not None and at > self._silent_since + silence:
            self._set_timer(now + seconds, now)
        data = ask.own_frame(request_id, seconds)
        self._send(data + ask.chained_frame(self._ids, self._abandoned) if ask.then else data, now)
        return request_id, caller

    async def begin(self, ask: Ask, seconds: float) -> Reader:
        """As `ask`, but waits first while many other begins are in flight."""
        deadline = self._loop.time() + seconds
        if not self._begin_turns.try_take():
            await self._begin_turns.wait(seconds)
            seconds = deadline - self._loop.time()
        try:
            if seconds <= 0:
                raise Late(sent=False)
            return await self.ask(ask, seconds)
        finally:
            self._begin_turns.give_back()

    async def ask(self, ask: Ask, seconds: float) -> Reader:
        """`seconds`: until the deadline of the call."""
        if self.lost is not None:
            raise Lost(self.lost, sent=False)
        request_id, caller = self._request(ask, seconds)
        answered = False
        try:
            reply = await caller
            answered = True
        finally:
            del self._callers[request_id], self._deadlines[caller]
            if answered:
                self._abandoned.pop(request_id, None)
            elif caller.done() and not caller.cancelled() and caller.exception() is None:
                # The reply came in the very turn in which its task was cancelled.
                self._follow_up(caller.result())
        body = ask.reader(reply)
        self.replied.add(ask.op)
        return body


def _time_out(caller: asyncio.Future[Frame]) -> None:
    if not caller.done():
        caller.set_exception(Late(sent=True))
        caller.exception()
