"""The types of the decorators that `transactional` returns."""

from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Concatenate, Protocol, overload


class Decorator[Tx](Protocol):
    """Removes the transaction from the parameters of a function, or of a method."""

    @overload
    def __call__[**P, T](self, function: Callable[Concatenate[Tx, P], T], /) -> Callable[P, T]: ...
    @overload
    def __call__[S, **P, T](self, function: Callable[Concatenate[S, Tx, P], T], /) -> Callable[Concatenate[S, P], T]: ...


class AsyncDecorator[Tx](Protocol):
    @overload
    def __call__[**P, T](
        self, function: Callable[Concatenate[Tx, P], Awaitable[T]], /
    ) -> Callable[P, Coroutine[Any, Any, T]]: ...
    @overload
    def __call__[S, **P, T](
        self, function: Callable[Concatenate[S, Tx, P], Awaitable[T]], /
    ) -> Callable[Concatenate[S, P], Coroutine[Any, Any, T]]: ...
