"""The rules of `work`: "What a worker does" in JOBS.md.

A worker has up to `concurrency` lanes, each of which takes and performs one job after the other. A lane ends when the whole worker
is idle, and a lane that gets a job starts the missing lanes. A lane whose job exceeds the time limit is abandoned, and replaced.

The rules are coroutines, so that one text serves both clients. With the blocking client they never suspend.
"""

import contextlib
import functools
import math
import threading
import time
import traceback
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from typing import Any, NamedTuple

from . import arguments, table_nesting
from .base import BaseClient
from .driver import Driver
from .errors import (
    Forbidden,
    Forked,
    InvalidArgument,
    ProtocolError,
    SeriatimError,
    ServerError,
    StoreFailed,
    Unavailable,
    UnknownOutcome,
    Unsupported,
    Untrusted,
)
from .hot_keys import stems_from
from .interrupts import from_handler
from .logs import log
from .messages import Op
from .session import Ask, Steps, jitter
from .table_feed import WAIT_SECONDS_MAX
from .table_jobs import Job, Requests, Taken, WaitEnded
from .table_leases import Lease, leases_of
from .table_run import Options, Run, check_finished
from .table_transaction import Writes

LEASE_SECONDS = 60
JOB_ATTEMPTS = 20
_TIME_LIMIT_SECONDS = 3600.0
_PAUSE_SECONDS_MIN, _PAUSE_SECONDS_MAX = 0.05, 0.5
_BUSY_WAIT_SECONDS_MIN = 0.1
"""With `idle=0`, a lane without a job must not ask in a tight loop while another lane is busy."""


class Settings(NamedTuple):
    """The arguments of `work` that are not those of `run`."""

    concurrency: int
    time_limit: float | None
    attempts: int | None
    retry_pause: float | None
    lease: float
    idle: float | None


class _NoAnswer(Exception):
    """No server or no store has answered. The cause says why."""


def stop_workers(client: BaseClient[Any]) -> None:
    client._workers_are_stopped = True
    for stop in client._keeper().workers.copy():
        stop()


def has_pending_requests(client: BaseClient[Any], of_workers: set[int], cleanups: dict[int, Ask]) -> bool:
    """Whether closing a connection now could lose a Take's job, which would then wait for the end of its lease."""
    if of_workers:
        return True
    return any(ask.op is Op.WORKER for asks in (client._session.cleanups, cleanups) for ask in asks.copy().values())


class Worker:
    def __init__(
        self,
        client: BaseClient[Any],
        kind: type[BaseClient[Any]],
        queue: str,
        perform: Callable[[Job], Any],
        save: Callable[[Any, Any], Any] | None,
        settings: Settings,
        options: Options,
    ) -> None:
        """`kind` is the class of `client`, but never a subclass of the program's."""
        if not callable(perform):
            raise arguments.wrong_type("perform", "callable", perform)
        if save is not None and not callable(save):
            raise arguments.wrong_type("save", "callable or None", save)
        if save is None and options._replace(independent=False) != Options():
            raise InvalidArgument(
                "serializable, timeout and label are options of save: pass a save, or leave them out; time_limit limits perform"
            )
        self.client, self._queue, self._perform, self._save, self._options = client, queue, perform, save, options
        self._kind = kind
        self.requests = Requests(queue, settings.lease, settings.attempts, settings.retry_pause)
        self.lease_seconds = arguments.seconds("lease", settings.lease)
        self._concurrency = arguments.integer("concurrency", settings.concurrency)
        if self._concurrency < 1:
            raise InvalidArgument("concurrency must be at least 1")
        self._has_time_limit = settings.time_limit is not None
        self._time_limit = max(_TIME_LIMIT_SECONDS, self.lease_seconds)
        if self._has_time_limit:
            self._time_limit = arguments.positive_seconds("time_limit", settings.time_limit)
        self._idle = math.inf if settings.idle is None else arguments.seconds("idle", settings.idle)
        run = Run(client, perform, options)  # A bad option must fail now, and not after a job has been performed.
        self._save_limit = max(self._time_limit, 2 * run._timeout)
        """A `save` that hangs must not keep its job for ever. By this time, its transaction has long ended."""
        client._check_open(client._keeper())

        self._lock = threading.RLock()
        """Guards the changes of `_lanes`, and the creation of `_stand_in`."""
        self._lanes: set[object] = set()
        self._taking: set[object] = set()
        """The lanes that may have a Take at the server."""
        self._busy: set[Lease] = set()
        self._idle_at = time.monotonic() + self._idle
        self._is_failing = self._is_stopped = False
        self._error: BaseException | None = None
        """The first error that has ended a lane. The caller gets it."""
        self._stand_in: Any = None
        """The client through which the running jobs end after a close."""

    async def _result(self, called: Any) -> Any:
        """The result of a call of the client, or of one of the program's functions."""
        raise NotImplementedError

    def _as_function[T](self, function: Callable[[Any], Coroutine[Any, Any, T]]) -> Callable[[Any], Any]:
        """The function of a transaction, as the client takes it."""
        raise NotImplementedError

    def _start_lane(self, lane: object) -> None:
        """Runs `_lane` in a new thread or task."""
        raise NotImplementedError

    def _wake_caller(self) -> None:
        raise NotImplementedError

    def _abandon(self, lease: Lease) -> None:
        """Frees the worker of an overdue job, if that is possible. Callable from any thread."""
        raise NotImplementedError

    async def _is_interrupt(self, lease: Lease, error: BaseException) -> bool:
        """Whether the program's own stop has caused the error of a job."""
        return isinstance(error, KeyboardInterrupt) or isinstance(error, SystemExit) and from_handler(error)

    def _is_fatal(self, lease: Lease, error: BaseException) -> bool:
        """Whether the error of a job ends the worker."""
        return not isinstance(error, Exception) or from_handler(error)

    def note_gone(self, lease: Lease) -> None:
        """Only asyncio has a way to stop `perform`."""

    def stop(self) -> None:
        """Takes no lock and does not wait, because a signal handler may call it."""
        self._is_stopped = True
        if self._taking:  # A lane enters that set before it looks at the flag.
            self._leave()

    def _leave(self) -> None:
        """A Leave needs no repetition: a lost connection takes the waiting Takes with it, and their next copies do not wait."""
        self.client._post(self.requests.leave())

    def _is_stopping(self) -> bool:
        return self._is_stopped or self.client._workers_are_stopped or self.client._closed

    @contextlib.contextmanager
    def _working(self) -> Iterator[None]:
        """The block of the whole call."""
        workers = self.client._keeper().workers
        # An independent worker may be inside a transaction, which the calls of `perform` must not join.
        entered = table_nesting.step_outside(self.client)
        try:
            workers.add(self.stop)
            yield
        finally:
            workers.discard(self.stop)
            table_nesting.leave(entered)
        if self._error is not None:
            raise self._error

    def _add_lane(self) -> None:
        with self._lock:
            self._lanes.add(lane := object())
            try:
                self._start_lane(lane)
            except RuntimeError as error:  # The system has no further thread.
                self._lanes.discard(lane)
                self._end_with(error)

    def _add_missing_lanes(self) -> None:
        with self._lock:
            while len(self._lanes) < self._concurrency and not self._is_stopping():
                self._add_lane()

    def _replace_lane(self, lease: Lease) -> None:
        with self._lock:
            if lease.lane in self._lanes:
                self._note_end(lease)
                self._add_lane()  # First, because the call returns as soon as it has no lane.
                self._remove_lane(lease.lane)

    def _remove_lane(self, lane: object) -> None:
        with self._lock:
            self._lanes.discard(lane)
        self._wake_caller()

    def _end_with(self, error: BaseException) -> None:
        if self._error is None:
            self._error = error
        self.stop()

    async def _lane(self, lane: object) -> None:
        try:
            while lane in self._lanes and (taken := await self._next_job(lane)) is not None:
                await self._hold(Lease(self, taken, lane))
        except BaseException as error:
            if lane in self._lanes:
                self._end_with(error)
        finally:
            self._taking.discard(lane)
            self._remove_lane(lane)

    async def _next_job(self, lane: object) -> Taken | None:
        """None if the lane ends. After an interrupt, the lane stays in `_taking`, so that `stop` ends its Take."""
        while True:
            self._taking.add(lane)
            if self._is_stopping():
                return None
            try:
                taken = await self._take()
            except SeriatimError as error:
                if from_handler(error):
                    raise
                self._taking.discard(lane)
                if _is_permanent(error):
                    raise
                if not self._is_stopping():
                    if not self._is_failing:
                        log.warning("the worker of queue %r cannot take a job, and keeps trying: %s", self._queue, error)
                    self._is_failing = True
                    await self._pause()
                continue
            self._taking.discard(lane)
            self._is_failing = False
            if taken is not None or not self._busy and time.monotonic() >= self._idle_at:
                return taken

    async def _take(self) -> Taken | None:
        # While a job runs, the worker cannot become idle in less than its whole idle time.
        seconds = max(self._idle, _BUSY_WAIT_SECONDS_MIN) if self._busy else self._idle_at - time.monotonic()
        seconds = min(seconds, WAIT_SECONDS_MAX)
        if seconds > 0 and not self._is_failing:
            with contextlib.suppress(WaitEnded):
                return await self._ask(self.client, self.requests.take(seconds), self.client._deadline(seconds, None))
            if self._is_stopping():
                return None
        # Only a Take that does not wait looks for a connection, so that an outage delays a stop by at most the client's timeout.
        return await self._ask(self.client, self.requests.take(0))

    async def _ask[T](self, client: Any, steps: Steps[T], timeout: float | None = None) -> T:
        answer: T = await self._result(client._run(steps, timeout))
        return answer

    async def _pause(self) -> None:
        await self._result(self._open_client()._pause(_random_pause()))

    def _open_client(self) -> Any:
        if not self.client._closed:
            return self.client
        with self._lock:
            if self._stand_in is None:
                self._stand_in = self.client._stand_in(self._kind)
            return self._stand_in

    async def _hold(self, lease: Lease) -> None:
        leases = leases_of(self.client)
        try:
            self._busy.add(lease)
            leases.hold(lease)
            if len(self._lanes) < self._concurrency:
                self._add_missing_lanes()
            await (self._release(lease) if self._is_stopping() else self._process(lease))
        except _NoAnswer as error:
            message = "the worker cannot report on job %s of queue %r, which is due again after its lease: %s"
            log.warning(message, lease.job.id, self._queue, error.__cause__)
        finally:
            leases.drop(lease)
            self._note_end(lease)

    def _note_end(self, lease: Lease) -> None:
        if lease in self._busy:
            self._idle_at = time.monotonic() + self._idle
            self._busy.discard(lease)

    async def _process(self, lease: Lease) -> None:
        is_performed = False
        try:
            result = await self._call(lease, "perform", self._time_limit, self._perform, lease.job)
            is_performed = True
            if lease.lane in self._lanes:
                await self._keep_result(lease, result)
        except _NoAnswer, GeneratorExit:
            raise
        except BaseException as error:
            if lease.lane not in self._lanes:
                return
            is_fatal = self._is_fatal(lease, error)
            if is_fatal:  # Before the report, after which another lane could take the job again.
                self._end_with(error)
            may_be_from_close = self.client._closed and not is_performed and not is_fatal
            if may_be_from_close or await self._is_interrupt(lease, error):
                return await self._release(lease)
            if isinstance(error, Exception) and not is_fatal:
                log.exception("attempt %d at job %s of queue %r has failed", lease.job.attempt, lease.job.id, self._queue)
            if not lease.is_gone:
                await self._fail(lease, _describe(error))

    async def _keep_result(self, lease: Lease, result: object) -> None:
        """An interrupt ends the worker, but the job is performed, so its `save` starts again. A second interrupt ends that."""
        finish = functools.partial(self._finish, lease, result)
        try:
            return await self._persist(finish)
        except Exception, GeneratorExit:
            raise
        except BaseException as error:
            if lease.lane not in self._lanes or not await self._is_interrupt(lease, error):
                raise
            self._end_with(error)
        lease.may_be_finished = True
        await self._persist(finish)

    async def _call(self, lease: Lease, name: str, limit: float, function: Callable[..., Any], *given: object) -> Any:
        """Calls one of the program's functions."""
        try:
            lease.running = name
            leases_of(self.client).limit(lease, limit)
            result = await self._result(function(*given))
        finally:
            lease.overdue_at, lease.running = math.inf, None
        check_finished(result, function, given[0] if isinstance(given[0], Writes) else None)
        return result

    async def _finish(self, lease: Lease, result: object, client: Any) -> None:
        """Removes the job and calls `save` in one transaction, unless the job no longer exists."""
        save = self._save
        if save is None:
            await self._report(client, self.requests.complete(lease.receipt))
            return

        async def finish(tx: Any) -> bool:
            exists: bool = await self._result(tx._read(tx._change_job(self._queue, self.requests.finish(lease.receipt))))
            if exists:
                await self._call(lease, "save", self._save_limit, save, tx, result)
            return exists

        run = Run(client, save, self._options)
        try:
            existed = await self._result(client._attempts(self._as_function(finish), run))
        except Exception as error:
            own = run._tx._error
            if _is_outage(own) and not from_handler(error) and stems_from(error, lambda it: it is own):
                lease.may_be_finished = True
                raise _NoAnswer from own
            raise
        if not existed and not lease.may_be_finished:
            message = "job %s of queue %r was cancelled, or another worker has finished it, so its result is dropped"
            log.warning(message, lease.job.id, self._queue)

    async def _report[T](self, client: Any, steps: Steps[T]) -> T:
        try:
            return await self._ask(client, steps)
        except SeriatimError as error:
            if _is_outage(error) and not from_handler(error):
                raise _NoAnswer from error
            raise

    async def _persist[T](self, request: Callable[[Any], Awaitable[T]]) -> T:
        """Repeats a request through an outage. A worker that is stopping does so only for the client's timeout."""
        until, has_warned = math.inf, False
        while True:
            if until == math.inf and self._is_stopping():
                until = self.client._deadline(time.monotonic(), None)
            client = self._open_client()
            try:
                return await request(client)
            except _NoAnswer as error:
                if client is self.client and client._closed:
                    continue
                if time.monotonic() >= until:
                    raise
                if not has_warned:
                    log.warning("the worker of queue %r cannot end a job, and keeps trying: %s", self._queue, error.__cause__)
                has_warned = True
            await self._pause()

    async def _end_attempt[T](self, steps: Callable[[], Steps[T]]) -> T:
        """Even a refusal only ends the report, because the end of the lease ends the attempt too."""
        try:
            return await self._persist(lambda client: self._report(client, steps()))
        except SeriatimError as error:
            if from_handler(error):
                raise
            raise _NoAnswer from error

    async def _release(self, lease: Lease) -> None:
        await self._end_attempt(lambda: self.requests.release(lease.receipt))

    async def _fail(self, lease: Lease, error: str) -> None:
        if await self._end_attempt(lambda: self.requests.fail(lease.receipt, error)):
            self._warn_of_giving_up(lease.job)

    def _warn_of_giving_up(self, job: Job) -> None:
        log.warning("job %s of queue %r is given up after %d attempts: see failed_jobs", job.id, self._queue, job.attempt)

    def end_overdue(self, lease: Lease, through: Driver) -> None:
        job, name = lease.job, lease.running or "perform"
        seconds = self._time_limit if name == "perform" else self._save_limit
        error = f"TimeoutError: {name} has exceeded the time limit of {seconds:g} s"
        log.error("attempt %d at job %s of queue %r has failed: %s", job.attempt, job.id, self._queue, error)
        try:
            self._fail_overdue(lease, error, through)
        finally:
            self._abandon(lease)

    def _fail_overdue(self, lease: Lease, error: str, through: Driver) -> None:
        """Unlike `_fail`, it blocks with either client, because the job may be blocking the event loop."""
        while lease in self._busy:
            try:
                if through._run(self.requests.fail(lease.receipt, error)):
                    self._warn_of_giving_up(lease.job)
                return
            except SeriatimError as failure:
                if not _is_outage(failure) or self._is_stopping():
                    return  # The end of the lease ends the attempt too.
            time.sleep(_random_pause())


def _describe(error: BaseException) -> str:
    """The type and the message come first, because the server keeps only the start of a long text."""
    summary = "".join(traceback.format_exception_only(type(error), error))
    trace = error.__traceback__
    while trace is not None and trace.tb_next is not None and trace.tb_frame.f_globals.get("__package__") == __package__:
        trace = trace.tb_next
    return summary + "".join(traceback.format_exception(type(error), error, trace)).removesuffix(summary)


def _random_pause() -> float:
    return _PAUSE_SECONDS_MIN + jitter(_PAUSE_SECONDS_MAX - _PAUSE_SECONDS_MIN)


def _is_outage(error: SeriatimError | None) -> bool:
    if isinstance(error, ServerError):
        return error.retryable
    return isinstance(error, (Unavailable, StoreFailed, UnknownOutcome))


def _is_permanent(error: SeriatimError) -> bool:
    """Whether every later Take would fail in the same way, also on a new connection."""
    if isinstance(error, ServerError):
        return not error.retryable
    return isinstance(error, (InvalidArgument, Forbidden, Unsupported, Untrusted, ProtocolError, Forked))
