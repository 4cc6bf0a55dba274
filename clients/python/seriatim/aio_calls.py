"""Async functions that notice a call when it is made.

The body of an async function runs only when the call is awaited. So without these, a transaction would commit although one of
its calls has never run, and a task could carry a call out of the transaction in whose function it was made.
"""

import functools
import inspect
from collections.abc import Callable, Coroutine
from typing import Any, cast

from . import table_nesting

Call = Callable[..., Coroutine[Any, Any, Any]]


def eager[F: Call](function: F, start: Call) -> F:
    """Makes `start`, an ordinary function that returns the coroutine, look like `function` to frameworks and mocks."""
    return cast(F, inspect.markcoroutinefunction(functools.wraps(function)(start)))


def counted(count: list[None], function: Call, /, *args: Any, **named: Any) -> Coroutine[Any, Any, Any]:
    """A call that has an item in `count` until it starts."""

    async def call() -> Any:
        count.pop()
        return await function(*args, **named)

    call.__qualname__ = function.__qualname__  # For Python's warning that it was never awaited.
    count.append(None)
    return call()


def of_transaction[F: Call](method: F) -> F:
    """Decorates a method of a transaction, which does not commit until every call of the method has started."""
    return eager(method, lambda tx, /, *args, **named: counted(tx._unawaited, method, tx, *args, **named))


def of_client[F: Call](method: F) -> F:
    """Decorates a method of a client of tables, which is refused in the function of a transaction."""

    def start(db: Any, /, *args: Any, **named: Any) -> Coroutine[Any, Any, Any]:
        table_nesting.refuse_inside(db, named.get("independent"))
        return method(db, *args, **named)

    return eager(method, start)
