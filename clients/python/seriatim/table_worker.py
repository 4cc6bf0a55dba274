"""The loop of `work`, without I/O: "Job queues" in TABLES.md.

A lease moves its job to a new key. A worker therefore holds a job for as long as that key exists, and has nothing to undo after
a failure: the job is due again when the lease ends.
"""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Iterator
from typing import Any, Optional

from . import arguments, table_nesting
from . import table_messages as fields
from .base import BaseClient, log
from .errors import Forbidden, Forked, InvalidArgument, ProtocolError, SeriatimError, ServerError, Unsupported, Untrusted
from .interrupts import from_handler
from .session import Steps, jitter
from .table_messages import Lease
from .table_run import Options, Run
from .table_transaction import Writes
from .wire import varint

LEASE_SECONDS = 60
JOB_ATTEMPTS = 20
_JOB_ATTEMPTS_MAX = 2**32 - 1
_PAUSE_SECONDS_MIN, _PAUSE_SECONDS_MAX = 0.05, 0.5


class Worker:
    def __init__(
        self,
        client: BaseClient[Any],
        queue: str,
        perform: object,
        save: object,
        lease: float,
        attempts: Optional[int],
        idle: Optional[float],
        options: Options,
    ) -> None:
        if not callable(perform):
            raise arguments.wrong_type("perform", "callable", perform)
        if save is not None and not callable(save):
            raise arguments.wrong_type("save", "callable or None", save)
        self._client, self._queue, self._options = client, queue, options
        self._request = fields.queue(queue) + _lease_time(lease) + _most_attempts(attempts)
        self._idle = math.inf if idle is None else arguments.seconds("idle", idle)
        self._idle_at = time.monotonic() + self._idle
        self._site = perform if save is None else save
        """The function by which the server tells this worker's last transactions from those of other workers."""
        self._is_failing = False
        self._pause: Optional[float] = 0.0
        Run(client, self._site, options)  # A bad option must fail now, and not after a job has been performed.
        client._check_open(client._keeper())
        if not options.independent:
            table_nesting.refuse_inside(client, "work", "call it before or after that transaction")

    def next_pause(self) -> Optional[float]:
        """The seconds to wait before the next lease, or None if the worker returns."""
        return None if self._client._closed else self._pause

    @contextlib.contextmanager
    def leasing(self) -> Iterator[Run]:
        """The block that runs the transaction of `lease`. It swallows the failures that may pass."""
        try:
            yield Run(self._client, Worker.lease, Options(independent=True))
        except SeriatimError as error:
            if from_handler(error) or _is_permanent(error):
                raise
            if not self._is_failing and not self._client._closed:
                log.warning("the worker of queue %r cannot lease a job, and keeps trying: %s", self._queue, error)
            self._is_failing, self._pause = True, _random_pause()

    def lease(self, tx: Writes) -> Steps[Optional[Lease]]:
        return tx._lease(self._request)

    def leased(self, lease: Optional[Lease]) -> Optional[Lease]:
        """Takes the result of a committed `lease`, and returns it if there is a job to perform."""
        self._is_failing = False
        if lease is None:
            left = self._idle_at - time.monotonic()
            self._pause = min(_random_pause(), left) if left > 0 else None
            return None
        self._note_work()
        if lease.is_given_up:
            message = "job %s of queue %r is given up after %d attempts, and has moved to the table %r"
            log.warning(message, lease.job.id, self._queue, lease.job.attempt, f"{self._queue}.failed")
            return None
        return lease

    @contextlib.contextmanager
    def working(self, lease: Lease) -> Iterator[Run]:
        """The block that performs a job, and runs the transaction that removes the job. It swallows their failures."""
        # An independent worker may be inside a transaction, which the calls of `perform` must not join.
        entered = table_nesting.step_outside(self._client)
        try:
            yield Run(self._client, self._site, self._options)
        except Exception as error:
            if from_handler(error):
                raise
            log.exception("attempt %d at job %s of queue %r has failed", lease.job.attempt, lease.job.id, self._queue)
        finally:
            table_nesting.leave(entered)
        self._note_work()

    def finished(self, lease: Lease, was_held: bool) -> None:
        if not was_held:
            message = "job %s of queue %r was taken over by another worker, so its result is not saved: pass a longer `lease`"
            log.warning(message, lease.job.id, self._queue)

    def _note_work(self) -> None:
        self._pause, self._idle_at = 0.0, time.monotonic() + self._idle


def _lease_time(seconds: float) -> bytes:
    return varint(arguments.milliseconds("lease", arguments.positive_seconds("lease", seconds)))


def _most_attempts(attempts: Optional[int]) -> bytes:
    if attempts is None:
        return varint(0)
    number = arguments.integer("attempts", attempts)
    if not 1 <= number <= _JOB_ATTEMPTS_MAX:
        raise InvalidArgument(f"attempts must be between 1 and {_JOB_ATTEMPTS_MAX}: pass None for no limit")
    return varint(number)


def _random_pause() -> float:
    return _PAUSE_SECONDS_MIN + jitter(_PAUSE_SECONDS_MAX - _PAUSE_SECONDS_MIN)


def _is_permanent(error: SeriatimError) -> bool:
    """Whether every later lease would fail in the same way, also on a new connection."""
    if isinstance(error, ServerError):
        return not error.retryable
    return isinstance(error, (InvalidArgument, Forbidden, Unsupported, Untrusted, ProtocolError, Forked))
