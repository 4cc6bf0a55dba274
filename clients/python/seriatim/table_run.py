"""The attempts of one `run` on tables: their begins, the limits that end them, and their reports. Without I/O."""

import asyncio
import inspect
import itertools
import math
import time
from collections.abc import Callable
from dataclasses import dataclass
from types import AsyncGeneratorType, CoroutineType, GeneratorType
from typing import Any, NamedTuple

from . import arguments, table_nesting
from . import table_messages as fields
from .base import BaseClient
from .errors import (
    AlreadyCommitted,
    Forked,
    IdempotencyKeyReused,
    InvalidArgument,
    Late,
    Limit,
    Outcome,
    SeriatimError,
    Unavailable,
    UnknownOutcome,
    WrongType,
)
from .hot_keys import code_of, stems_from
from .interrupts import from_handler
from .logs import log
from .session import Steps, jitter
from .table_messages import Data, Failure, Key
from .table_spares import allows_spare
from .table_transaction import ATTEMPTS, Lazy, Writes
from .wire import Reader

_TIMEOUT_SECONDS_DEFAULT = 30.0
_TIMEOUT_SECONDS_MIN = 0.001
_SLOW_ATTEMPTS_MAX = 2
_runs = itertools.count(1)


@dataclass(frozen=True)
class Done[T]:
    """What `commit` returns."""

    result: T
    """That of the function."""
    position: str | None
    """The commit's position in the feed, or None if the transaction wrote nothing."""
    pointer: int | None
    """The transaction's ID, or None if the function made no request."""
    attempts: int


@dataclass(frozen=True)
class Attempt:
    """What the callback `on_attempt` learns about an attempt that has ended."""

    label: str
    number: int
    """From 1."""
    pointer: int | None
    """The transaction's ID, or None if no transaction has begun."""
    start: float
    """In seconds since the Unix epoch."""
    duration: float
    """In seconds."""
    error: BaseException | None
    committed: bool
    """Whether the attempt is known to have committed writes."""
    will_retry: bool


OnAttempt = Callable[[Attempt], object]


def check_on_attempt(callback: OnAttempt | None) -> None:
    if callback is not None and (not callable(callback) or inspect.iscoroutinefunction(callback)):
        raise WrongType("on_attempt must be a function, and not an async one")


class Options(NamedTuple):
    """The arguments of `run`."""

    serializable: bool = True
    timeout: float | None = None
    label: str | None = None
    attempts: int = ATTEMPTS
    deadline: float | None = None
    idempotency_key: Key | None = None
    independent: bool = False
    fingerprint: Data | None = None
    write: bytes | None = None
    """The encoding of a single write, which takes the place of a fingerprint."""


def _not_committed(other: SeriatimError) -> SeriatimError:
    """Without this wrapper, the caller of `run` would take another transaction's outcome for that of its own."""
    error = SeriatimError("the transaction did not commit: its function raised the error of another transaction")
    error.__cause__ = other
    return error


def uses(value: object, tx: Writes | None) -> bool:
    """A generator expression evaluates its first iterable at once, so its frame may hold a scan and not the transaction."""
    return value is tx or isinstance(value, Lazy) and value._view is tx


def check_finished(result: object, function: object, ending: Writes | None = None) -> None:
    """Refuses the result of a function whose work has yet to run. `ending` is the transaction that ends with the function."""
    if result is None:
        return
    if isinstance(result, CoroutineType):
        result.close()
        raise WrongType("the function returned a coroutine: use seriatim.aio, and await every coroutine in the function")
    if isinstance(result, asyncio.Future) and not result.done():
        raise WrongType("the function returned a future that is not done: await it in the function")
    if isinstance(result, AsyncGeneratorType) or isinstance(result, GeneratorType) and result.gi_code is code_of(function):
        raise WrongType("the function is a generator, which would run after the transaction's end: return a list")
    frame = result.gi_frame if ending is not None and isinstance(result, GeneratorType) else None
    if frame is not None and any(uses(value, ending) for value in frame.f_locals.values()):
        raise WrongType("the function returned a generator that would use the transaction after its end: return a list")


def unanswered(tx: Writes, error: BaseException) -> Unavailable | None:
    """The error of a call of the transaction that no server has served in time, if `error` stems from that."""
    own = tx._error
    if tx._failure is None and isinstance(own, Unavailable) and own.retryable and stems_from(error, lambda it: it is own):
        return own
    return None


def retryable_failure(tx: Writes, error: BaseException) -> Failure | None:
    """The server's reply that allows another attempt, if `error` stems from that."""
    failure = tx._failure
    return failure if failure is not None and stems_from(error, lambda it: it is failure.error and it.retryable) else None


class Run:
    """The attempts of one call of `run`. As a context manager, it measures how long an attempt's function runs."""

    _until: float | None = None
    _longest_pause = 0.001
    _slow_attempts = 0
    """Those whose function has outlasted the transaction's timeout."""
    _unavailable_since: float | None = None
    _earlier_cause: SeriatimError | None = None
    _is_reported = False
    _started = (0.0, 0.0)
    """The attempt's start on the wall clock, and on the monotonic one."""
    number = 0
    """That of the current attempt."""
    failures = 0

    def __init__(
        self,
        client: BaseClient[Any],
        function: object,
        options: Options,
        wants_position: bool = False,
        reports_attempts: bool = True,
    ) -> None:
        arguments.function(function)
        serializable, timeout, label, attempts, deadline, key, independent, fingerprint, write = self._options = options
        if attempts != ATTEMPTS and arguments.integer("attempts", attempts) < 1:
            raise InvalidArgument("attempts must be at least 1")
        if fingerprint is not None and key is None:
            raise InvalidArgument("fingerprint needs an idempotency key: pass idempotency_key too")
        table_nesting.refuse_inside(client, independent)
        self._client, self._function, self._wants_position = client, function, wants_position
        self._on_attempt = client._on_attempt if reports_attempts else None
        self._key = None if key is None else fields.idempotency_key(key) + fields.request(fingerprint, write)
        if deadline is not None:
            self._until = time.monotonic() + arguments.seconds("deadline", deadline)
        self._id = next(_runs) if attempts > 1 else 0
        self._site = id(code_of(function)) >> 4 & 0xFFF_FFFF  # The bits of an address that differ.
        self.begin, spare_begin = fields.begins(timeout, serializable, label, self._id, self._site)
        self.spare_begin = spare_begin if allows_spare(timeout) else None
        """The begin of a spare in which the attempt may commit."""
        self._timeout = _TIMEOUT_SECONDS_DEFAULT if timeout is None else float(timeout)

    def start(self, tx: Writes) -> None:
        """Makes a new transaction, which has `begin`, the next attempt."""
        self._tx, self._is_reported = tx, False
        self.number += 1
        self.restart_clock()
        tx._idempotency_key, tx._wants_position = self._key, self._wants_position
        if self._key is not None:
            tx._claim()
        if self._until is not None:
            tx._until, left = self._until, max(self._until - time.monotonic(), _TIMEOUT_SECONDS_MIN)
            if left < self._timeout:
                self.spare_begin = None  # No spare has this timeout.
                seconds = math.ceil(left * 1000) / 1000
                tx._begin = fields.begin(seconds, self._options.serializable, self._options.label, self._id, self._site)

    def may_hide_repetition(self, error: Exception) -> bool:
        """Whether the attempt has failed without saying if the run's idempotency key has committed before.

        The function may have failed because of that earlier commit, so its caller must not conclude that nothing has happened.
        """
        tx = self._tx
        if self._key is None or tx._pointer or from_handler(error) or tx._session.inherited():
            return False
        if isinstance(tx._error, AlreadyCommitted | IdempotencyKeyReused):
            return error is not tx._error
        return tx._failure is None and not isinstance(tx._error, Unavailable)

    def check_claim(self, checker: Writes) -> Steps[None]:
        """Sends only the claim, in the new transaction `checker`. If that fails, its failure is that of the attempt."""
        failed, self._tx = self._tx, checker
        failed._end()
        checker._idempotency_key, checker._is_near_deadline = self._key, failed._is_near_deadline
        checker._claim()
        yield from checker._call(checker._request(fields.WRITE, Reader.end))
        checker._end()
        self._tx = failed

    def restart_clock(self) -> None:
        if self._on_attempt is not None:
            self._started = time.time(), time.monotonic()

    def __enter__(self) -> None:
        self._called_at = time.monotonic()

    def __exit__(self, *error: object) -> None:
        if time.monotonic() - self._called_at >= self._timeout:
            self._slow_attempts += 1

    def succeeded(self) -> None:
        self._tx._end()
        self.report(None, will_retry=False)

    def done(self, result: Any) -> Done[Any]:
        return Done(result, self._tx._position, self._tx._pointer or None, self.number)

    def forgive(self) -> None:
        """Stops counting the failures so far against any limit."""
        self.failures = self._slow_attempts = 0
        self._unavailable_since = None

    def next_pause(self) -> float:
        longest, self._longest_pause = self._longest_pause, min(2 * self._longest_pause, 0.25)
        return jitter(longest)

    def failed(self, error: BaseException) -> float | None:
        """Ends the attempt. Returns the pause before the next one in seconds, or None if the caller gets the error."""
        self._tx._end()
        pause = None
        try:
            pause = self._pause_after(self._tx, error)
        finally:
            self.report(error, will_retry=pause is not None)
        return pause

    def _pause_after(self, tx: Writes, error: BaseException) -> float | None:
        self.spare_begin = None  # A retry needs a begin of its own, which the server puts into the queue of a hot key.
        if tx._outcome is not Outcome.NOT_COMMITTED:
            if not isinstance(error, UnknownOutcome):  # An interrupt or a cancellation has to keep its type.
                unknown = UnknownOutcome(tx._pointer)
                unknown.__cause__, error.__cause__ = error.__cause__, unknown
            return None
        if not isinstance(error, Exception) or from_handler(error):
            if isinstance(error.__cause__, UnknownOutcome):
                error.__cause__ = _not_committed(error.__cause__)
        elif isinstance(error, SeriatimError) and error.outcome is not Outcome.NOT_COMMITTED and not isinstance(error, Forked):
            raise _not_committed(error)
        elif isinstance(error, AlreadyCommitted) and (tx._failure is None or error is not tx._failure.error):
            raise _not_committed(error)
        if (late := unanswered(tx, error)) is not None:
            self._give_up("deadline" if tx._is_near_deadline else "client-timeout", late, error)
            return None
        if (failure := retryable_failure(tx, error)) is None:
            return None
        self.failures += 1
        pause = 0.0 if failure.at_once else max(self.next_pause(), failure.pause)
        if (limit := self._reached_limit(failure.error, pause)) is not None:
            self._give_up(limit, failure.error, error)
            return None
        self._earlier_cause = failure.error
        return pause

    def _reached_limit(self, cause: SeriatimError, pause: float) -> Limit | None:
        now, is_last = time.monotonic(), self.failures >= self._options.attempts
        if self._until is not None:
            if now + (0 if is_last else pause) >= self._until:
                return "deadline"
        elif self._slow_attempts >= _SLOW_ATTEMPTS_MAX:
            return "transaction-timeout"
        elif not isinstance(cause, Unavailable):
            self._unavailable_since = None
        elif self._unavailable_since is None:
            self._unavailable_since = now
        elif now >= self._client._deadline(self._unavailable_since, None):
            return "client-timeout"
        return "attempts" if is_last else None

    def _give_up(self, limit: Limit, cause: SeriatimError, error: BaseException) -> None:
        """Explains the limit in `cause`, which is `error` or is wrapped in it. The deadline raises a timeout instead."""
        if limit == "attempts":
            why = f"attempts={self._options.attempts} allows no more: pass a higher `attempts`"
        elif limit == "deadline":
            why = f"the deadline of {self._options.deadline} s leaves no time: pass a longer `deadline`"
        elif limit == "client-timeout":
            seconds = self._client._deadline(0.0, None)
            why = f"the database was unavailable beyond the client's timeout of {seconds:g} s: give open_tables a longer `timeout`"
        else:
            why = f"the function has twice outlasted the transaction's timeout of {self._timeout:g} s: pass a longer `timeout`"
        explanation = f"gave up after {self.number} attempt{'s' * (self.number != 1)}, because {why}"
        if limit == "deadline" and isinstance(cause, Late) and self._earlier_cause is not None:
            explanation += f"; the attempt before failed with: {self._earlier_cause}"
        if limit == "deadline" and not isinstance(cause, Late):
            late = Late(sent=False)
            late.args, late.limit, late._explanation, late._reported = (str(cause),), limit, explanation, True
            raise late from error
        cause.limit, cause._explanation = limit, explanation

    def report(self, error: BaseException | None, will_retry: bool) -> None:
        """Calls `on_attempt`, once for each attempt."""
        callback = self._on_attempt
        if callback is None or self._is_reported:
            return
        self._is_reported, tx, (start, monotonic_start) = True, self._tx, self._started
        label = arguments.label(self._options.label or tx._session._label)
        pointer = tx._pointer if tx._pointer > fields.SNAPSHOT_POINTER else None
        duration = time.monotonic() - monotonic_start
        try:
            callback(Attempt(label, self.number, pointer, start, duration, error, tx._has_committed_writes, will_retry))
        except Exception as failure:
            if from_handler(failure):
                raise
            log.exception("the callback on_attempt has failed")
