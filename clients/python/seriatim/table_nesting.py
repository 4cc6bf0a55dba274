"""Knows in which transactions' functions the current thread or task is, and what a nested call may do there.

A context variable holds the calls of those functions. A task inherits the variable from the task that has created it, and may
outlive the call, so only a call that is still running counts. For the same reason, a decorated function in such a task does not join
the transaction by itself: the transaction's function need not wait for the task.

A call of the client is refused, and never joins, because a program may poll with it for a value that the transaction's snapshot
will never have.
"""

from contextvars import Context, ContextVar, Token
from typing import Any

from . import arguments
from .base import BaseClient
from .errors import InvalidArgument, SeriatimError
from .table_transaction import Writes


class Call:
    """The block of one call of a transaction's function. A consumer makes several calls in one transaction."""

    __slots__ = ("_token", "caller", "has_returned", "tx")

    def __init__(self, tx: Writes) -> None:
        self.tx, self.has_returned = tx, False
        self.caller = tx._current_caller()
        """The thread or task in which the function runs."""

    def is_running(self) -> bool:
        return not self.has_returned and not self.tx._ended

    def has_created(self, context: Context) -> bool:
        """Whether the task with this context was created by the function."""
        return self in context.get(_running, ())

    def __enter__(self) -> None:
        outer = _running.get()
        self._token = _running.set((self, *(each for each in outer if each.is_running())) if outer else (self,))

    def __exit__(self, *error: object) -> None:
        self.has_returned = True
        leave(self._token)
        del self._token  # It refers to the context, which a task that inherits this call would keep alive.


_running: ContextVar[tuple[Call, ...]] = ContextVar("seriatim transactions", default=())


def step_outside(db: BaseClient[Any]) -> Token[tuple[Call, ...]]:
    """Hides the transactions of this client's database from the code that follows. The result is for `leave`."""
    return _running.set(tuple(each for each in _running.get() if not _is_in_database_of(each.tx, db)))


def leave(entered: Token[tuple[Call, ...]]) -> None:
    try:
        _running.reset(entered)
    except ValueError:  # The garbage collector closes an abandoned coroutine in another context.
        pass


def _belongs_to(tx: Writes, db: object) -> bool:
    """A worker's `save` runs on a stand-in after a close, and may still call the functions that `db` has decorated."""
    return tx._client is db or tx._client._stands_in_for is db


def _is_in_database_of(tx: Writes, db: BaseClient[Any]) -> bool:
    """A client that has never connected does not know the ID of its database, so its addresses have to tell."""
    own, other = tx._session._store, db._session._store
    return own == other if own and other else not set(tx._client._addresses).isdisjoint(db._addresses)


def _enclosing(db: BaseClient[Any]) -> Call | None:
    """The innermost transaction of this client's database in whose function the caller is, or was created."""
    for entered in _running.get():
        tx = entered.tx
        if entered.is_running() and not tx._session.inherited() and _is_in_database_of(tx, db):
            return entered
    return None


def refuse_inside(db: BaseClient[Any], independent: object) -> None:
    """The start of each call of a client."""
    if not arguments.flag("independent", independent) and _enclosing(db) is not None:
        raise InvalidArgument(
            "a client was called in the function of a transaction, and would read or commit outside that transaction: "
            "call tx instead of the client, pass tx to a decorated function, or move the call out of the function; "
            "if the call is meant to be separate, pass independent=True"
        )


def to_join(db: BaseClient[Any], args: tuple[Any, ...], place: int) -> tuple[Writes | None, tuple[Any, ...]]:
    """The transaction that a call of a decorated function joins, and the call's other arguments.

    `place` is the index at which the function takes its transaction.
    """
    if len(args) > place and isinstance(args[place], Writes) and _belongs_to(args[place], db):
        return args[place], args[:place] + args[place + 1 :]
    outer = _enclosing(db)
    if outer is None or not _belongs_to(outer.tx, db) or outer.caller != outer.tx._current_caller():
        return None, args
    return outer.tx, args


class Joined:
    """The block in which a decorated function runs as a part of another transaction."""

    def __init__(self, tx: Writes, serializable: bool) -> None:
        self._tx, self._serializable = tx, arguments.flag("serializable", serializable, default=True)

    def __enter__(self) -> None:
        tx = self._tx
        tx._reads.append(None)  # As an unfinished read does, an unfinished function prevents the commit.
        tx._check()
        self._changes_before = tx._changes()
        if self._serializable and not tx._is_serializable():
            tx._error = InvalidArgument(
                "a serializable function was called in a transaction with snapshot isolation: "
                "pass serializable=False to both, or to neither"
            )
            raise tx._error
        self._call = Call(tx)
        self._call.__enter__()

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        tx = self._tx
        self._call.__exit__()
        if error is not None and tx._error is None and tx._changes() != self._changes_before:
            tx._error = SeriatimError(
                f"the transaction cannot commit, because a function that had joined it raised {type(error).__name__} after "
                "writing: let that exception end the outer function, or raise it before the first write"
            )
            tx._error.__cause__ = error
        tx._reads.pop()
