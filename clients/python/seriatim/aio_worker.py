"""The worker of the asyncio client, whose lanes are tasks."""

import asyncio
import contextlib
import contextvars
import inspect
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from .errors import WrongType
from .table_leases import Lease
from .table_worker import Worker

_LEAVE_SECONDS = 1.0
"""How long a cancelled worker waits for the replies to its Takes. Without a server, they would take the client's timeout."""
_tasks: set[asyncio.Task[None]] = set()
"""An event loop has only weak references to its tasks, and an abandoned lane outlasts its worker."""


def awaitable[T](pending: Awaitable[T]) -> Awaitable[T]:
    if not inspect.isawaitable(pending):
        raise WrongType("the asyncio client needs an async function")
    return pending


class TaskWorker(Worker):
    async def run(self) -> None:
        self._loop, self._lane_has_ended = asyncio.get_running_loop(), asyncio.Event()
        self._tasks: dict[object, asyncio.Task[None]] = {}
        self._is_cancelled = False
        self._interrupted: set[Lease] = set()
        with self._working():
            self._context = contextvars.copy_context()
            try:
                self._add_lane()
                await self._wait_for_lanes()
            except asyncio.CancelledError:
                await self._end_running_jobs()
                raise
            finally:
                if self._stand_in is not None:
                    await self._stand_in.close()

    async def _wait_for_lanes(self) -> None:
        while self._lanes:
            self._lane_has_ended.clear()
            await self._lane_has_ended.wait()

    async def _end_running_jobs(self) -> None:
        """Cancels each `perform`, and waits until its job is saved or released. A second cancellation ends that wait."""
        self._is_cancelled = True
        self.stop()
        self._interrupted = {lease for lease in self._busy if lease.running == "perform"}
        for lease in self._interrupted:
            self._cancel_perform(lease)
        timer = self._loop.call_later(_LEAVE_SECONDS, self._cancel_lanes, self._taking)
        try:
            await self._wait_for_lanes()
        finally:
            timer.cancel()
            self._cancel_lanes(self._lanes)
            self._lanes.clear()

    def _cancel_lanes(self, lanes: set[object]) -> None:
        for lane in lanes:
            self._tasks[lane].cancel()

    def _cancel_perform(self, lease: Lease) -> None:
        if lease.running == "perform":
            self._tasks[lease.lane].cancel()

    def _in_loop(self, function: Callable[..., None], *given: object) -> None:
        with contextlib.suppress(RuntimeError):  # The loop is closed.
            self._loop.call_soon_threadsafe(function, *given)

    async def _result(self, called: Any) -> Any:
        return await awaitable(called)

    def _as_function[T](self, function: Callable[[Any], Coroutine[Any, Any, T]]) -> Callable[[Any], Awaitable[T]]:
        return function

    def _start_lane(self, lane: object) -> None:
        def forget(task: asyncio.Task[None]) -> None:
            _tasks.discard(task)
            del self._tasks[lane]
            self._remove_lane(lane)  # A task that is cancelled before its start runs none of its code.

        task = self._tasks[lane] = self._context.copy().run(self._loop.create_task, self._lane(lane))
        _tasks.add(task)
        task.add_done_callback(forget)

    def _wake_caller(self) -> None:
        self._lane_has_ended.set()

    def _leave(self) -> None:
        self._in_loop(super()._leave)

    async def _is_interrupt(self, lease: Lease, error: BaseException) -> bool:
        if isinstance(error, asyncio.CancelledError):
            await asyncio.sleep(0)  # At its end, `asyncio.run` cancels the lanes and their caller in any order.
            return self._is_cancelled
        return lease in self._interrupted or await super()._is_interrupt(lease, error)

    def _is_fatal(self, lease: Lease, error: BaseException) -> bool:
        return not (lease.is_gone and isinstance(error, asyncio.CancelledError)) and super()._is_fatal(lease, error)

    def note_gone(self, lease: Lease) -> None:
        self._in_loop(self._cancel_perform, lease)

    def _abandon(self, lease: Lease) -> None:
        def abandon() -> None:
            if lease.running is not None:
                self._tasks[lease.lane].cancel()
                self._replace_lane(lease)

        self._in_loop(abandon)

    async def _hold(self, lease: Lease) -> None:
        await super()._hold(lease)
        if lease.is_gone:  # The task may still count as being cancelled, which would confuse the task groups of later jobs.
            self._replace_lane(lease)
