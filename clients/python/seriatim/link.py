"""One connection that threads share, and that an exception at any bytecode cannot corrupt or block.

A signal handler may raise anywhere, also in a `finally` clause, or call the client again. Therefore no caller waits for a lock,
and cleanup only saves time:

- The byte streams change in two non-blocking critical sections, send and receive. A call enters one with `dict.setdefault`,
  which records the owner atomically, and leaves only after a complete update. An exception leaves the section occupied, so a
  half-updated stream is never used. A caller that finds a section abandoned gives the connection up, and all calls are
  repeated on a new one.
- One waiting call polls the socket for all. That role is only a hint, and expires.
- While answered calls have yet to run, new requests are only queued, and the last of those calls sends them together. Every
  system call hands the interpreter to another thread, which costs more than the call itself.
- Answered calls are woken one after another. Woken together, all but one would only go back to sleep for the interpreter.
- Every wait ends after `_WAIT_SECONDS_MAX`, so a lost wake-up is a short delay. Only watches, polls and workers may sleep longer:
  a program can have thousands of those, whose wake-ups would leave no time of the interpreter for its other calls.

An I/O thread would be safe from signals too, but costs two thread switches for each request.
"""

import contextlib
import itertools
import math
import random
import select
import socket
import threading
import time
from collections import deque
from collections.abc import Callable

from .address import Candidate
from .errors import Interrupted, Late, Lost, Released, SeriatimError
from .interrupts import reraise_interrupt, start_thread
from .messages import Op, read_error
from .session import Ask, Session
from .table_spares import AGE_SECONDS, Spares
from .tls import Cipher
from .wire import ERROR, Frame, Frames, Reader, frame

_READ_BYTES = 1 << 16
_WAIT_SECONDS_MAX = 0.05
_WAITING_OPS = frozenset((Op.FOLLOW, Op.EXTENDED_FOLLOW, Op.WORKER))
"""The requests that the server may keep waiting on purpose."""
_WAKEUPS_PER_SECOND = 100
"""For all such requests of a connection together. Threads that wake while the interpreter is busy queue up for it, and each of
them then polls its lock. A queue of about a thousand threads takes all of a processor, and grows faster than it is served."""
_spread = random.Random().uniform
"""Unlike `jitter`, it makes no system call."""
_SECTION_SECONDS_MAX = 1.0
_WATCH_SECONDS = 0.02
_WATCH_SECONDS_MAX = 30.0
_SEND, _RECEIVE = range(2)


class _Call:
    """One user of the socket."""

    __slots__ = ("active_at", "alarm", "left", "reply", "thread")

    def __init__(self) -> None:
        self.reply: Frame | None = None
        self.alarm: threading.Lock | None = None
        """Released to wake the call while another one polls."""
        self.left = False
        self.thread = threading.get_ident()
        self.active_at = time.monotonic()

    def wake(self) -> None:
        if (alarm := self.alarm) is not None:
            self.alarm = None
            try:
                alarm.release()
            except RuntimeError as error:  # Another waker was quicker.
                reraise_interrupt(error)

    def stalled(self, seconds: float) -> bool:
        """Whether waiting for this call is futile. A call of the current thread has been interrupted."""
        return self.left or self.thread == threading.get_ident() or time.monotonic() - self.active_at > seconds


class Link:
    def __init__(
        self, session: Session, candidate: Candidate, connection: socket.socket, cipher: Cipher | None, reply_timeout: float
    ) -> None:
        self.candidate = candidate
        self.replied: set[Op] = set()
        """The requests that the server has answered on this connection."""
        self.lost: BaseException | None = None
        self._session = session
        self._ids = itertools.count(1)
        self._calls: dict[int, _Call] = {}
        self._answered: set[int] = set()
        """The calls that got a reply in their sleep and have not run yet. Only a hint."""
        self._unwoken: deque[_Call] = deque()
        """Those of them that nobody has woken. Each call that leaves wakes the next."""
        self._sections: dict[int, _Call] = {}
        self._poller: _Call | None = None
        self._queue: deque[bytes] = deque()
        self._unsent = memoryview(b"")
        self._frames = Frames()
        # For each abandoned request, the function that makes a cleanup request from its reply.
        self._abandoned: dict[int, Callable[[Reader], Ask | None]] = {}
        self.cleanups: dict[int, Ask] = {}
        self.of_workers: set[int] = set()
        """The unanswered requests of workers, also those that are abandoned."""
        self.spares = Spares()
        self._shut_down = False
        self.silence: float | None = None
        """Seconds without data after which a server that owes a reply is pinged."""
        self._silent_since = 0.0
        self._pinged = False
        self._reply_timeout = reply_timeout
        self._dead_at = math.inf
        """The reply timeout of the first request since the last received byte. It outlasts a caller that gives up."""
        self._socket, self._cipher = connection, cipher

    def detach(self) -> tuple[socket.socket, Cipher | None]:
        """Hands the socket to an event loop, right after the hello."""
        return self._socket, self._cipher

    def quiet_seconds(self) -> float:
        return time.monotonic() - self._silent_since

    def probe(self, ask: Ask) -> None:
        try:
            self.ask(ask, time.monotonic() + self._reply_timeout)
        except Late as late:
            self.close(late)
        except SeriatimError:
            pass  # `lost` tells whether the connection has ended.

    def read_if_idle(self) -> None:
        """Notices late replies and a closed connection while no caller reads."""
        if not self._calls:
            call_id, call = next(self._ids), _Call()
            try:
                self._calls[call_id] = call
                if self.lost is None:
                    self._receive(call)
            finally:
                self._leave(call_id, call)

    def usable(self) -> bool:
        # The owner is checked again, because it may have left its section and returned since the copy.
        if self._sections and any(
            call.stalled(_SECTION_SECONDS_MAX) and self._sections.get(section) is call
            for section, call in self._sections.copy().items()
        ):
            # The socket stays open until its successor is connected: a session without connections loses its transactions.
            self._give_up(Interrupted())
        return self.lost is None

    def _give_up(self, why: BaseException) -> None:
        if self.lost is None:
            self.lost = why
        self._session.requeue_cleanups(self.cleanups)
        for call in self._calls.copy().values():
            call.wake()

    def close(self, why: BaseException | None = None) -> None:
        self._give_up(why or Released())
        call_id, call = next(self._ids), _Call()
        self._calls[call_id] = call
        try:
            if not self._shut_down and not self._session.inherited():
                if self._abandoned and (self._cipher is None or not self._cipher.busy()):
                    self._receive(call)  # For the replies to abandoned begins.
                self._shut_down = True
                self._socket.shutdown(socket.SHUT_RDWR)  # Wakes the poller.
        except OSError as error:
            reraise_interrupt(error)
        finally:
            self._leave(call_id, call)

    def ask(self, ask: Ask, until: float) -> Reader:
        request_id, call = next(self._ids), _Call()
        try:
            idle = not self._calls
            self._calls[request_id] = call
            self._expect_reply(call, idle)
            if self.lost is not None:
                raise Lost(self.lost, sent=False)
            if self._session.cleanups and ask.op is not Op.HELLO:
                self._queue.extend(self._session.cleanup_frames(self._ids, self.cleanups))
            if ask.op is Op.WORKER:
                self.of_workers.add(request_id)
            if ask.spare is not None and self.spares.expect(request_id, ask.spare):
                start_thread(self._expire_spares)
            data = ask.own_frame(request_id, until - call.active_at)
            self._queue.append(data + ask.chained_frame(self._ids, self._abandoned) if ask.then else data)
            reply = self._wait(call, until, ask.op in _WAITING_OPS)
            if self._answered:
                self._answered.discard(request_id)
                if not self._answered:
                    self._send(call)
            self._leave(request_id, call)
        except BaseException:
            if ask.late is not None:
                self._abandoned[request_id] = ask.late
            self._leave(request_id, call)
            if call.reply is not None:
                self._follow_up(call.reply)
            if ask.late is not None and self.lost is None:
                start_thread(self._watch, request_id)  # Without a thread, later calls clean up.
            raise
        body = ask.reader(reply)
        self.replied.add(ask.op)
        return body

    def post(self, ask: Ask) -> None:
        """Sends a request whose reply is ignored."""
        call_id, call = next(self._ids), _Call()
        try:
            self._calls[call_id] = call
            self._queue.append(frame(ask.op, next(self._ids), ask.body))
            if not self._answered:
                self._send(call)
        finally:
            self._leave(call_id, call)

    def _expire_spares(self) -> None:
        """A thread that runs while the connection has spares, or awaits one."""
        seconds: float | None = AGE_SECONDS
        while seconds is not None and self.lost is None:
            time.sleep(seconds)
            self.read_if_idle()  # Nothing else would read the reply to a commit whose caller has given up.
            seconds = self.spares.expire(self.post)

    def _watch(self, request_id: int) -> None:
        """Aborts the transaction of an abandoned begin, which may hold up a queue, even if no other call follows.

        Each ping receives the replies that have arrived, and carries the cleanups for earlier ones.
        """
        until, waiting = time.monotonic() + min(self._reply_timeout, _WATCH_SECONDS_MAX), True
        with contextlib.suppress(SeriatimError):
            while waiting:
                waiting = request_id in self._abandoned
                time.sleep(_WATCH_SECONDS)
                self.ask(Ask(Op.PING, b""), until)

    def _expect_reply(self, call: _Call, idle: bool) -> None:
        """Starts the timeouts of the connection, unless they still run for an earlier request."""
        if idle and self._dead_at != math.inf and self.lost is None:
            self._receive(call)  # The socket has not been read since that request was abandoned.
        if self._dead_at == math.inf:
            if idle:
                self._silent_since, self._pinged = call.active_at, False
            self._dead_at = call.active_at + self._reply_timeout
        elif call.active_at >= self._dead_at:
            self._give_up(TimeoutError("the server stopped responding"))

    def _leave(self, call_id: int, call: _Call) -> None:
        call.left = True
        self._calls.pop(call_id, None)
        self._answered.discard(call_id)
        if self._unwoken:
            self._wake_next()
        if self._shut_down and not self._calls:
            self._socket.close()  # Only without users: its descriptor may be reused at once.
        elif self._calls and (self._poller is None or self._poller.left):
            for other in self._calls.copy().values():
                if other.reply is None and other.alarm is not None:
                    other.wake()  # It becomes the poller.
                    break

    def _wait(self, call: _Call, until: float, may_sleep_long: bool) -> Frame:
        stale_at = call.active_at + _WAIT_SECONDS_MAX
        while call.reply is None:
            now = call.active_at = time.monotonic()
            if not self.usable() and call.reply is None:
                raise Lost(self.lost, sent=True)
            if now >= until:
                raise Late(sent=True)
            if self.silence is not None and now - self._silent_since >= self.silence:
                self._ping_or_close()
            if now >= stale_at:
                stale_at = now + _WAIT_SECONDS_MAX
                self._answered.clear()  # Its entries may be stale, and this call sends for all.
            if not self._answered or self._unsent:
                self._send(call)
            seconds = min(until - now, _WAIT_SECONDS_MAX)
            if self._unsent or self._may_poll(call):
                self._poller = call
                if call.reply is None and _ready(self._socket, seconds, read=True, write=bool(self._unsent)):
                    self._receive(call)
            else:
                if may_sleep_long:
                    # Random, so that some call soon replaces a stalled poller, even if all have begun together.
                    seconds = min(until - now, max(seconds, _spread(0, 2 * len(self._calls) / _WAKEUPS_PER_SECOND)))
                alarm = threading.Lock()
                alarm.acquire()
                call.alarm = alarm
                if call.reply is None and self.lost is None and not self._may_poll(call):
                    alarm.acquire(True, seconds)
                call.alarm = None
        return call.reply

    def _may_poll(self, call: _Call) -> bool:
        poller = self._poller
        return poller is None or poller is call or poller.stalled(2 * _WAIT_SECONDS_MAX)

    def _ping_or_close(self) -> None:
        """Pings a silent server, or closes the connection if the previous ping is still unanswered."""
        if self._pinged:
            self.close(TimeoutError("the server stopped responding"))
        else:
            self._silent_since, self._pinged = time.monotonic(), True
            self._queue.append(frame(Op.PING, next(self._ids), b""))

    def _send(self, call: _Call) -> None:
        """Sends the requests of all callers. The section's owner checks the queue again after it has left."""
        while (self._queue or self._unsent) and self.lost is None and self._sections.setdefault(_SEND, call) is call:
            call.active_at = time.monotonic()
            unsent = self._unsent
            try:
                if not unsent and self._queue:
                    data = b"".join([self._queue.popleft() for _ in range(len(self._queue))])
                    unsent = memoryview(data if self._cipher is None else self._cipher.encrypt(data))
                unsent = unsent[self._socket.send(unsent) :]
            except OSError as error:
                reraise_interrupt(error)
                if not isinstance(error, BlockingIOError):
                    self.close(error)
            self._unsent = unsent
            del self._sections[_SEND]
            if unsent:
                return

    def _receive(self, call: _Call) -> None:
        """Delivers the replies that have arrived."""
        call.active_at = time.monotonic()
        if self._sections.setdefault(_RECEIVE, call) is not call:
            return
        try:
            data = self._socket.recv(_READ_BYTES)
            if not data:
                raise ConnectionError("the server closed the connection")
            self._silent_since, self._pinged, self._dead_at = call.active_at, False, math.inf
            for reply in self._frames.feed(data if self._cipher is None else self._cipher.decrypt(data)):
                self._deliver(reply)
        except (OSError, SeriatimError) as error:
            reraise_interrupt(error)
            if not isinstance(error, BlockingIOError):
                self.close(error)
                return
        del self._sections[_RECEIVE]
        if call.reply is None:
            self._wake_next()

    def _wake_next(self) -> None:
        while self._unwoken:
            try:
                call = self._unwoken.popleft()
            except IndexError as error:  # Another thread was quicker.
                reraise_interrupt(error)
                return
            if not call.left:
                call.wake()
                return

    def _deliver(self, reply: Frame) -> None:
        self.spares.receive(reply)  # First, so that the caller's next transaction finds the spare.
        call = self._calls.get(reply.id)
        if call is not None:
            if call.alarm is not None:
                self._answered.add(reply.id)  # Before the reply, with which the call may leave.
            call.reply = reply
        cleanup = self.cleanups.pop(reply.id, None)
        if reply.op == ERROR:
            error = read_error(Reader(reply.body))
            self._session.deny(cleanup, error)
            if error.closes or reply.id == 0:
                self.close(error)
        if call is not None and call.alarm is not None:
            self._unwoken.append(call)
        if self._abandoned:
            self._follow_up(reply)
        self.of_workers.discard(reply.id)  # Last, so that a close finds either the request or its cleanup.

    def _follow_up(self, reply: Frame) -> None:
        late = self._abandoned.pop(reply.id, None)
        if late is not None and reply.op != ERROR:
            self._session.clean_up(late(Reader(reply.body)))


def _ready(connection: socket.socket, seconds: float, *, read: bool, write: bool) -> bool:
    if connection.fileno() < 0:  # Closed by a fork in a signal handler. The next operation reports that.
        return True
    if not hasattr(select, "poll"):
        return any(select.select([connection] * read, [connection] * write, [connection], seconds))
    poll = select.poll()
    poll.register(connection, select.POLLIN * read | select.POLLOUT * write)
    return bool(poll.poll(seconds * 1000))
