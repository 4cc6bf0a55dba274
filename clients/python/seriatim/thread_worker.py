"""The worker of the blocking client, whose lanes are daemon threads, or else the caller's own thread."""

import contextvars
import threading
from collections.abc import Callable, Coroutine
from typing import Any

from .keeper import TICK_SECONDS, Alarm
from .logs import log
from .table_leases import Lease
from .table_worker import Worker


def _complete[T](coroutine: Coroutine[Any, Any, T]) -> T:
    try:
        coroutine.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("a coroutine of the blocking client has suspended")


class ThreadWorker(Worker):
    def run(self) -> None:
        self._alarm = Alarm()
        with self._working():
            try:
                if self._uses_callers_thread():
                    self._lanes.add(lane := object())
                    _complete(self._lane(lane))
                else:
                    self._supervise()
            finally:
                if self._stand_in is not None:
                    self._stand_in.close()

    def _uses_callers_thread(self) -> bool:
        """Programs rely on that, for thread-local state and for signals."""
        return self._concurrency == 1 and not self._has_time_limit

    def _supervise(self) -> None:
        """After an interrupt, the running jobs are finished and saved. A second interrupt ends that wait."""
        self._context = contextvars.copy_context()
        try:
            self._add_lane()
            self._wait_for_lanes()
        except BaseException:
            self.stop()
            self._wait_for_lanes()
            raise

    def _wait_for_lanes(self) -> None:
        while self._lanes:
            self._alarm.wait(TICK_SECONDS)

    async def _result(self, called: Any) -> Any:
        return called

    def _as_function[T](self, function: Callable[[Any], Coroutine[Any, Any, T]]) -> Callable[[Any], T]:
        return lambda tx: _complete(function(tx))

    def _start_lane(self, lane: object) -> None:
        context, name = self._context.copy(), f"seriatim worker of {self._queue}"
        threading.Thread(target=lambda: context.run(_complete, self._lane(lane)), name=name, daemon=True).start()

    def _wake_caller(self) -> None:
        self._alarm.ring()

    def _abandon(self, lease: Lease) -> None:
        if self._uses_callers_thread():
            message = "the worker of queue %r still waits for job %s: pass `time_limit` to let it go on with the next job"
            log.warning(message, self._queue, lease.job.id)
        elif lease.running is not None:
            self._replace_lane(lease)
