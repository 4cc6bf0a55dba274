"""Notices a task that a transaction's function has given the transaction to, and has not waited for.

The commit would have the function's own writes, and lack those of the task.
"""

import asyncio
import sys
from types import CoroutineType
from typing import Any

from .table_nesting import Call
from .table_run import uses
from .table_transaction import Writes


def _has(coroutine: object, tx: Writes, depth: int = 8) -> bool:
    """Whether the transaction is in a variable of a coroutine, or of one that it wraps, as `wait_for` and decorators do."""
    if not isinstance(coroutine, CoroutineType) or coroutine.cr_frame is None or depth == 0:
        return False
    values = [coroutine.cr_await, *coroutine.cr_frame.f_locals.values()]
    values += [item for value in values if type(value) is tuple for item in value]
    return any(uses(value, tx) or _has(value, tx, depth - 1) for value in values)


class AsyncCall(Call):
    """The block of one call of an async function. It fails if the function leaves such a task behind."""

    __slots__ = ("_references",)

    def __enter__(self) -> None:
        super().__enter__()
        self._references = sys.getrefcount(self.tx)

    def __exit__(self, *error: object) -> None:
        # A program may have thousands of tasks, so they are searched only if the function has left a reference somewhere.
        has_left_reference = sys.getrefcount(self.tx) != self._references
        super().__exit__()
        if has_left_reference and error[0] is None and any(map(self._is_left_behind, asyncio.all_tasks())):
            raise RuntimeError("the function returned before a task that uses tx had ended: wait for every call")

    def _is_left_behind(self, task: asyncio.Task[Any]) -> bool:
        if task is self.caller or task.cancelling() or not self.has_created(task.get_context()):
            return False
        return _has(task.get_coro(), self.tx)
