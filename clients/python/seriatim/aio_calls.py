"""Async functions that notice a call when it is made.

The body of an async function runs only when the call is awaited. So without these, a transaction would commit although one of
its calls has never run, and a task could carry a call out of the transaction in whose function it was made.
"""

from __future__ import annotations

import functools
from collections.abc import Coroutine
from types import MethodType
from typing import Any, Callable, TypeVar, cast

from . import table_nesting

Call = Callable[..., Coroutine[Any, Any, Any]]
F = TypeVar("F", bound=Call)


class _Eager(functools.partial):  # type: ignore[type-arg]
    """A `partial`, because `inspect.iscoroutinefunction` looks into that, and frameworks and mocks ask it."""

    _start: Call

    def __call__(self, /, *args: Any, **named: Any) -> Any:
        return self._start(*args, **named)

    def __get__(self, instance: object, owner: object = None) -> object:
        return self if instance is None else MethodType(self, instance)

    def __reduce__(self) -> Any:
        return self.func.__qualname__  # By name, as a function is pickled.


def eager(function: F, start: Call) -> F:
    """What looks like `function`, but calls `start`, an ordinary function that returns the coroutine."""
    made = _Eager(function)
    functools.update_wrapper(made, function)
    made._start = start
    return cast(F, made)


def counted(count: list[None], function: Call, /, *args: Any, **named: Any) -> Coroutine[Any, Any, Any]:
    """A call that has an item in `count` until it starts."""

    async def call() -> Any:
        count.pop()
        return await function(*args, **named)

    count.append(None)
    pending = call()
    pending.__qualname__ = function.__qualname__  # For Python's warning that it was never awaited.
    return pending


def of_transaction(method: F) -> F:
    """Decorates a method of a transaction, which does not commit until every call of the method has started."""
    return eager(method, lambda tx, /, *args, **named: counted(tx._unawaited, method, tx, *args, **named))


def of_client(method: F) -> F:
    """Decorates a method of a client of tables, which is refused in the function of a transaction."""

    def start(db: Any, /, *args: Any, **named: Any) -> Coroutine[Any, Any, Any]:
        table_nesting.refuse_inside(db, named.get("independent"))
        return method(db, *args, **named)

    return eager(method, start)
