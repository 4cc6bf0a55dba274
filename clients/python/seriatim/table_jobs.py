"""The fields of JOBS.md: the IDs of jobs, a worker's policy, and the results of its requests. Without I/O."""

import math
import secrets
import threading
import time
from typing import NamedTuple

from . import arguments
from . import table_messages as fields
from .errors import InvalidArgument, ProtocolError
from .fork import process
from .messages import Op
from .session import Ask, Steps
from .table_requests import exchange, result
from .wire import Reader, sized, u64, varint

FAILED_JOBS = 1000
_TAKE, _RENEW, _FAIL, _RELEASE, _COMPLETE, _LEAVE = (bytes((code,)) for code in range(6))
_GIVEN_UP = 2
_ATTEMPTS_MAX = 2**32 - 1
_ERROR_BYTES_MAX = 4 << 10


class Job(NamedTuple):
    """What a worker's `perform` gets."""

    id: str
    """What `enqueue` has returned. It is the same in all attempts at the job."""
    payload: bytes
    attempt: int
    """From 1."""


class FailedJob(NamedTuple):
    """A job that is given up."""

    id: str
    payload: bytes
    attempts: int
    error: str
    """That of the last attempt."""
    failed_at: float
    """In seconds since the Unix epoch."""


class Taken(NamedTuple):
    """The result of a Take that has found a job."""

    receipt: bytes
    job: Job


class WaitEnded(Exception):
    """A waiting Take has lost its connection, or the server is too busy for it."""


class _Process:
    """What a forked child must not inherit."""

    def __init__(self) -> None:
        self.number = secrets.randbits(64)
        self.lock = threading.RLock()
        self.last_id = 0


_processes: dict[int, _Process] = {}


def _this_process() -> _Process:
    return _processes.get(process()) or _processes.setdefault(process(), _Process())


def new_id() -> str:
    own, first = _this_process(), (time.time_ns() // 1_000_000 << 22) + secrets.randbits(21)
    with own.lock:
        own.last_id = first = max(first, own.last_id + 1)
    return f"{first}-{secrets.randbits(32)}"


def change(action: bytes, queue: str, job_id: str) -> bytes:
    """A Cancel or a Retry."""
    return action + fields.queue(queue) + encode_id(job_id)


def encode_id(value: str) -> bytes:
    return fields.name(value, "a job's ID")


class FailedJobs:
    """The pages of one call of `failed_jobs`."""

    def __init__(self, queue: str, limit: int | None) -> None:
        self._queue = fields.queue(queue)
        self._limit = math.inf if limit is None else arguments.unsigned("limit", limit)
        self._cursor = b""
        self.jobs: list[FailedJob] = []
        self.is_complete = self._limit == 0

    def action(self) -> bytes:
        return fields.FAILED + self._queue + sized(self._cursor) + varint(int(min(self._limit - len(self.jobs), FAILED_JOBS)))

    def read(self, reply: Reader) -> None:
        cursor, jobs = reply.sized(), reply.each(_read_failed_job)
        if cursor and cursor == self._cursor:
            raise ProtocolError("a page of failed jobs does not advance")
        self._cursor = cursor
        self.jobs += jobs
        self.is_complete = not cursor or len(self.jobs) >= self._limit


def _read_failed_job(reply: Reader) -> FailedJob:
    job_id, attempts, failed_at_ms, error = reply.text(), reply.varint(), reply.varint(), reply.text()
    return FailedJob(job_id, reply.sized(), attempts, error, failed_at_ms / 1000)


class Requests:
    """The requests of one call of `work`."""

    def __init__(self, queue: str, lease: float, attempts: int | None, retry_pause: float | None) -> None:
        self._queue, self._worker = fields.queue(queue), u64(secrets.randbits(64))
        self._lease = _duration("lease", lease)
        first_pause = varint(0) if retry_pause is None else _duration("retry_pause", retry_pause)
        self._policy = self._lease + _most_attempts(attempts) + first_pause

    def _ask(self, action: bytes, rest: bytes) -> Ask:
        return Ask(Op.WORKER, action + self._queue + rest)

    def take(self, seconds: float) -> Steps[Taken | None]:
        """Raises `WaitEnded` instead of repeating a Take that waits."""
        body = self._worker + u64(_this_process().number) + self._policy + varint(math.ceil(seconds * 1000))
        ask, is_sent = self._ask(_TAKE, body)._replace(late=self._release_late), False

        def next_copy() -> Ask:
            nonlocal is_sent
            if is_sent and seconds:
                raise WaitEnded
            is_sent = True
            return ask

        return _read_taken(result((yield from exchange(next_copy))))

    def _release_late(self, reply: Reader) -> Ask | None:
        """Gives back the job of an abandoned Take, which would otherwise wait for the end of its lease."""
        taken = None if reply.u8() else _read_taken(reply)
        return None if taken is None else self._ask(_RELEASE, sized(taken.receipt))

    def _report(self, action: bytes, receipt: bytes, rest: bytes = b"") -> Steps[int]:
        return result((yield from exchange(self._ask(action, sized(receipt) + rest)))).u8()

    def renew(self, receipt: bytes) -> Steps[bool]:
        """Whether the job still exists."""
        return bool((yield from self._report(_RENEW, receipt, self._lease)))

    def fail(self, receipt: bytes, error: str) -> Steps[bool]:
        """Whether the job is given up."""
        text = error.encode(errors="backslashreplace")[:_ERROR_BYTES_MAX].decode(errors="ignore").encode()
        return (yield from self._report(_FAIL, receipt, self._policy + sized(text))) == _GIVEN_UP

    def release(self, receipt: bytes) -> Steps[int]:
        return self._report(_RELEASE, receipt)

    def complete(self, receipt: bytes) -> Steps[bool]:
        """Whether the job has still existed."""
        return bool((yield from self._report(_COMPLETE, receipt)))

    def finish(self, receipt: bytes) -> bytes:
        """The action with which the transaction of `save` starts."""
        return fields.FINISH + self._queue + sized(receipt)

    def leave(self) -> Ask:
        return self._ask(_LEAVE, self._worker)


def _read_taken(reply: Reader) -> Taken | None:
    kind = reply.u8()
    if kind == 0:
        return None
    if kind != 1:
        raise ProtocolError(f"unknown result {kind} of a request for a job")
    receipt, job_id, attempt, payload = reply.sized(), reply.text(), reply.varint(), reply.sized()
    return Taken(receipt, Job(job_id, payload, attempt))


def _duration(name: str, seconds: float) -> bytes:
    return varint(arguments.milliseconds(name, arguments.positive_seconds(name, seconds)))


def _most_attempts(attempts: int | None) -> bytes:
    if attempts is None:
        return varint(0)
    number = arguments.integer("attempts", attempts)
    if not 1 <= number <= _ATTEMPTS_MAX:
        raise InvalidArgument(f"attempts must be between 1 and {_ATTEMPTS_MAX}: pass None for no limit")
    return varint(number)
