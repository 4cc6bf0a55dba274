"""Knows in which transactions' functions the current thread or task is, and what a nested call may do there.

A context variable holds those transactions. A task inherits the variable from the task that has created it, and may outlive the
attempt, so only a transaction that has not ended counts. For the same reason, a decorated function in such a task does not join
the transaction by itself: the transaction's function need not wait for the task.
"""

from __future__ import annotations

import sys
import warnings
from contextvars import ContextVar, Token
from types import FrameType
from typing import Any, NamedTuple, Optional

from .errors import InvalidArgument, NestedTransactionWarning, SeriatimError
from .table_transaction import Writes


class _Entered(NamedTuple):
    tx: Writes
    caller: object
    """The thread or task in which the function runs."""


_running: ContextVar[tuple[_Entered, ...]] = ContextVar("seriatim transactions", default=())


def enter(tx: Writes) -> Token[tuple[_Entered, ...]]:
    """Notes that the transaction's function starts. The result is for `leave`."""
    outer, entered = _running.get(), _Entered(tx, tx._current_caller())
    return _running.set((entered, *(each for each in outer if not each.tx._ended)) if outer else (entered,))


def step_outside(db: object) -> Token[tuple[_Entered, ...]]:
    """Hides the transactions of this client from the code that follows. The result is for `leave`."""
    return _running.set(tuple(each for each in _running.get() if each.tx._client is not db))


def leave(entered: Token[tuple[_Entered, ...]]) -> None:
    try:
        _running.reset(entered)
    except ValueError:  # The garbage collector closes an abandoned coroutine in another context.
        pass


def enclosing(db: object) -> Optional[_Entered]:
    """The innermost transaction of this client in whose function the caller is, or was created."""
    for entered in _running.get():
        tx = entered.tx
        if tx._client is db and not tx._ended and not tx._session.inherited():
            return entered
    return None


def refuse_inside(db: object, call: str, remedy: str) -> None:
    if enclosing(db) is not None:
        raise InvalidArgument(
            f"db.{call} was called in the function of a transaction, and would commit even if that transaction does not: "
            f"{remedy}, or pass independent=True"
        )


def warn_if_inside(db: object) -> None:
    """Called before a commit of writes, so that nothing has committed if the program turns warnings into errors."""
    if enclosing(db) is None:
        return
    frame: Optional[FrameType] = sys._getframe()
    level = 1
    while frame is not None and frame.f_globals.get("__package__") == __package__:
        frame, level = frame.f_back, level + 1
    warnings.warn(
        "a transaction inside the function of another transaction commits by itself, even if the outer one does not, and "
        "again in each attempt of the outer one: pass the outer transaction on, or pass independent=True",
        NestedTransactionWarning,
        stacklevel=level,
    )


def to_join(db: object, args: tuple[Any, ...], place: int) -> tuple[Optional[Writes], tuple[Any, ...]]:
    """The transaction that a call of a decorated function joins, and the call's other arguments.

    `place` is the index at which the function takes its transaction.
    """
    if len(args) > place and isinstance(args[place], Writes) and args[place]._client is db:
        return args[place], args[:place] + args[place + 1 :]
    outer = enclosing(db)
    if outer is None or outer.caller != outer.tx._current_caller():
        return None, args
    return outer.tx, args


class Joined:
    """The block in which a decorated function runs as a part of another transaction."""

    def __init__(self, tx: Writes, serializable: bool) -> None:
        self._tx, self._serializable = tx, serializable

    def __enter__(self) -> None:
        tx = self._tx
        tx._reads.append(None)  # As an unfinished read does, an unfinished function prevents the commit.
        tx._check()
        self._changes_before = tx._changes()
        if self._serializable and not tx._is_serializable():
            tx._error = InvalidArgument(
                "a serializable function was called in a transaction that is not serializable: "
                "pass serializable=True to the outer transaction"
            )
            raise tx._error
        self._entered = enter(tx)

    def __exit__(self, kind: object, error: Optional[BaseException], trace: object) -> None:
        tx = self._tx
        leave(self._entered)
        if error is not None and tx._error is None and tx._changes() != self._changes_before:
            tx._error = SeriatimError(
                f"the transaction cannot commit, because a function that had joined it raised {type(error).__name__} after "
                "writing: let that exception end the outer function, or raise it before the first write"
            )
            tx._error.__cause__ = error
        tx._reads.pop()
