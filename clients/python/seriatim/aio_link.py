"""One connection that the tasks of an event loop share."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import os
import socket
import ssl
from collections.abc import Awaitable
from typing import Any, Callable, Optional, TypeVar, cast

from .errors import Interrupted, Late, Lost, SeriatimError
from .fork import private_socket
from .interrupts import reraise_interrupt
from .messages import Op, read_error
from .route import parse_address, resolve
from .session import Ask, Session
from .tls import Cipher
from .wire import ERROR, Frame, Frames, Reader, frame

T = TypeVar("T")

_READ_BYTES = 1 << 16
_FLUSH_SECONDS_MAX = 0.001
_TIMER_SECONDS_MIN = 0.001
_CONSUMED = b"\xfe" + os.urandom(15)
"""Starts the receive buffer once its content is processed. If it is missing before a read, an interrupt has lost bytes."""


class Link(asyncio.BufferedProtocol):
    """One connection. Replies are matched to callers by request ID."""

    def __init__(
        self,
        session: Session,
        address: str,
        connection: socket.socket,
        cipher: Optional[Cipher],
        silence: Optional[float],
        reply_timeout: float,
    ) -> None:
        """`silence`: seconds without data after which a server that owes a reply is pinged."""
        self.address = address
        self.features = 0
        self._session = session
        self._socket = connection
        self._cipher = cipher
        self._buffer = bytearray(_CONSUMED.ljust(_READ_BYTES))
        self._flush_due = 0.0
        self._flushing = False
        self._silence = silence
        self._silent_since = 0.0
        self._pinged = False
        self._reply_timeout = reply_timeout
        self._dead_at = math.inf
        """The reply timeout of the first request since the last received byte. It outlasts a caller that gives up."""
        self._timer: Optional[asyncio.TimerHandle] = None
        """One for all deadlines, which is much cheaper than one for each request."""
        self._timer_at = math.inf
        self._loop = asyncio.get_running_loop()
        self._frames = Frames()
        self._ids = itertools.count(1)
        self._callers: dict[int, asyncio.Future[Frame]] = {}
        self._deadlines: dict[asyncio.Future[Frame], float] = {}
        self._abandoned: dict[int, Callable[[Reader], Optional[Ask]]] = {}
        self._cleanups: dict[int, Ask] = {}
        self._unsent: list[bytes] = []
        self._transport: Optional[asyncio.Transport] = None
        self.lost: Optional[BaseException] = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def connection_lost(self, error: Optional[Exception]) -> None:
        self._transport = None
        self.close(error or ConnectionError("the server closed the connection"))

    def close(self, why: BaseException) -> None:
        if self.lost is None:
            self.lost = why
        self._session.requeue_cleanups(self._cleanups)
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
        if self._silence is not None:
            at = min(at, self._silent_since + self._silence)
        if now > self._timer_at:
            at = now  # An interrupt may have lost the overdue timer. It is not cancelled, or a busy loop would never run it.
        elif at >= self._timer_at or now + _TIMER_SECONDS_MIN >= self._timer_at:
            return
        at = max(at, now + _TIMER_SECONDS_MIN)
        replaced = self._timer if at < self._timer_at else None
        self._timer = self._loop.call_at(at, self._on_timer)
        self._timer_at = at
        if replaced is not None:
            replaced.cancel()

    def _on_timer(self) -> None:
        try:
            self._timer_at = math.inf
            if self._timer is not None:
                self._timer.cancel()
            self._check_deadlines(self._loop.time())
        except BaseException:
            self.close(Interrupted())
            raise

    def _check_deadlines(self, now: float) -> None:
        """Fails late requests, pings a silent server, and closes a dead connection."""
        deadlines = self._deadlines.copy()  # The garbage collector may end an abandoned call meanwhile.
        for caller, deadline in deadlines.items():
            if deadline <= now:
                _time_out(caller)
        waiting = [deadline for caller, deadline in deadlines.items() if not caller.done()]
        # Only a waiting caller would reconnect, and a session without connections loses its transactions.
        if self.lost is not None or not waiting:
            return
        silent = self._silence is not None and now >= self._silent_since + self._silence
        if now >= self._dead_at or silent and self._pinged:
            self.close(TimeoutError("the server stopped responding"))
            return
        if silent:
            self._silent_since, self._pinged = now, True
            self._send(frame(Op.PING, next(self._ids), b""), now)
        self._set_timer(min(waiting), now)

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
        caller = self._callers.get(reply.id)
        if caller is not None and not caller.done():
            caller.set_result(reply)
        elif caller is None or caller.cancelled() or caller.exception() is not None:  # Else the reply is a repetition.
            self._follow_up(reply)
        if reply.op == ERROR:
            error = read_error(Reader(reply.body))
            if error.closes or reply.id == 0:
                self.close(error)
        self._cleanups.pop(reply.id, None)

    def _follow_up(self, reply: Frame) -> None:
        """Cleans up after a reply to an abandoned request."""
        late = self._abandoned.pop(reply.id, None)
        if late is not None and reply.op != ERROR:
            self._session.clean_up(late(Reader(reply.body)))
            self.send_cleanups()

    def send_cleanups(self) -> None:
        if self.lost is None and not self._loop.is_closed():
            for data in self._session.cleanup_frames(self._ids, self._cleanups):
                self._send(data, self._loop.time())

    def _send(self, data: bytes, now: float) -> None:
        """Requests of one turn of the loop leave together. An overdue flush may have been lost to an interrupt."""
        if not self._unsent or now > self._flush_due:
            self._loop.call_soon(self._flush)
            self._flush_due = now + _FLUSH_SECONDS_MAX
        self._unsent.append(data)

    def _flush(self) -> None:
        try:
            if self._flushing or self._session.inherited():
                self.close(Interrupted())
            self._flushing = True
            data, self._unsent = b"".join(self._unsent), []
            if data and self.lost is None and self._transport is not None:
                self._transport.write(data if self._cipher is None else self._cipher.encrypt(data))
            self._flushing = False
        except BaseException:
            self.close(Interrupted())
            raise

    async def ask(self, ask: Ask, seconds: float) -> Reader:
        if self.lost is not None:
            raise Lost(self.lost, sent=False)
        if self._session.cleanups and ask.op is not Op.HELLO:
            self.send_cleanups()
        request_id, now = next(self._ids), self._loop.time()
        if self._dead_at == math.inf:
            if not self._callers:
                self._silent_since, self._pinged = now, False
            self._dead_at = now + self._reply_timeout
        caller = self._callers[request_id] = self._loop.create_future()
        if ask.late is not None:
            self._abandoned[request_id] = ask.late
        self._deadlines[caller] = now + seconds
        self._set_timer(now + seconds, now)
        data = ask.own_frame(self.features, request_id, seconds)
        self._send(data + ask.chained_frame(self.features, self._ids, self._abandoned), now)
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
        if reply.op == ERROR:
            raise read_error(Reader(reply.body))
        return Reader(reply.body)


def _time_out(caller: asyncio.Future[Frame]) -> None:
    if not caller.done():
        caller.set_exception(Late(sent=True))
        caller.exception()


async def open_link(
    session: Session,
    address: str,
    seconds: float,
    tls: Optional[ssl.SSLContext],
    silence: Optional[float],
    reply_timeout: float,
) -> Link:
    """Connects with a socket of the client's own, which a forked child can close without touching the parent's loop."""
    loop, place = asyncio.get_running_loop(), parse_address(address)
    until = loop.time() + seconds
    try:
        targets = resolve(place, socket.AI_NUMERICHOST)
    except socket.gaierror:
        targets = await _within(seconds, loop.run_in_executor(None, resolve, place))
    connection = await _connect(targets, until)
    try:
        cipher = None
        if tls is not None and not isinstance(place, str):
            cipher = Cipher(tls, place[0])
            await _within(until - loop.time(), _handshake(connection, cipher))
        link = Link(session, address, connection, cipher, silence, reply_timeout)
    except BaseException:
        connection.close()
        raise
    # From here on the transport closes the socket.
    if isinstance(place, str):
        await loop.create_unix_connection(lambda: link, sock=connection)
    else:
        await loop.create_connection(lambda: link, sock=connection)
    return link


async def _within(seconds: float, operation: Awaitable[T]) -> T:
    """As `asyncio.wait_for`, which before Python 3.12 can swallow a cancellation."""
    task = asyncio.ensure_future(operation)
    task.add_done_callback(lambda _: task.cancelled() or task.exception())
    try:
        await asyncio.wait([task], timeout=max(seconds, 0.001))
    except asyncio.CancelledError:
        task.cancel()
        await asyncio.wait([task])  # The loop must forget the socket before it is closed.
        raise
    if task.cancel():
        await asyncio.wait([task])
        raise Late(sent=False)
    return task.result()


async def _connect(targets: list[tuple[int, Any]], until: float) -> socket.socket:
    """Connects to the first address of a host that accepts. Each gets an equal share of the remaining time."""
    loop = asyncio.get_running_loop()
    while True:
        share = (until - loop.time()) / len(targets)
        (family, target), connection = targets.pop(0), None
        try:
            connection = private_socket(family)
            await _within(share, loop.sock_connect(connection, target))
            return connection
        except BaseException as error:
            if connection is not None:
                connection.close()
            reraise_interrupt(error)
            if not targets or not isinstance(error, OSError):
                raise


async def _handshake(connection: socket.socket, cipher: Cipher) -> None:
    loop, received = asyncio.get_running_loop(), None
    while True:
        try:
            if cipher.handshake(received):
                return
        finally:
            await loop.sock_sendall(connection, cipher.output())
        received = await loop.sock_recv(connection, _READ_BYTES)
