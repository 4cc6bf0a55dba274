"""Knows in which transactions' functions the current thread or task is, and what a nested call may do there.

A context variable holds those transactions. A task inherits the variable from the task that has created it, and may outlive the
attempt, so only a transaction that has not ended counts. For the same reason, a decorated function in such a task does not join
the transaction by itself: the transaction's function need not wait for the task.

A read of the client never joins, because a program may poll with it for a value that the transaction's snapshot will never have. Such
a read is warned of. If another task or thread has made it, the warning waits for the end of the transaction's function, and is
dropped if that reader is still at work: a background task has not read on the function's behalf.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import sys
import warnings
from collections.abc import Iterator
from contextvars import ContextVar, Token
from types import CodeType, FrameType
from typing import Any, NamedTuple, Optional

from .errors import InvalidArgument, NestedTransactionWarning, SeriatimError
from .hot_keys import code_of
from .table_transaction import Writes

_READ_BESIDE = (
    "a read inside the function of a transaction is not part of that transaction, so it sees another snapshot, and a change of "
    "what it has read causes no conflict: read through the transaction, pass it to decorated functions, or pass independent=True"
)
_NOT_THE_PROGRAM = (__package__, "asyncio", "concurrent", "threading")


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


def _belongs_to(tx: Writes, db: object) -> bool:
    """A worker's `save` runs on a stand-in after a close, and may still call the functions that `db` has decorated."""
    return tx._client is db or tx._client._stands_in_for is db


def enclosing(db: object) -> Optional[_Entered]:
    """The innermost transaction of this client in whose function the caller is, or was created."""
    for entered in _running.get():
        tx = entered.tx
        if _belongs_to(tx, db) and not tx._ended and not tx._session.inherited():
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


class _Place(NamedTuple):
    file: str
    line: int
    module: str


_registries: dict[str, dict[Any, Any]] = {}
"""For each file, what the module `warnings` needs to show a warning only once for each line."""


def note_read(db: object, function: object = None) -> None:
    """Called for a read outside the caller's transactions. `function` is that of the run which has read."""
    outer = enclosing(db)
    if outer is None:
        return
    frames, reader = list(_program_frames(sys._getframe())), outer.tx._current_caller()
    place = _place_of_frame(frames[0]) if frames else _place_of_function(function)
    if reader == outer.caller and place is not None:
        _warn_of_read(place)
    else:
        outer.tx._reads_beside.append((place, reader, frames[-1] if frames else None))


def warn_of_reads_beside(tx: Writes, function: object) -> None:
    """Called when `function`, that of the transaction, has ended. It is the place of the reads that have none."""
    reads, tx._reads_beside = tx._reads_beside, []
    for place, reader, outermost in dict.fromkeys(reads):
        if not _is_at_work(reader, outermost):
            _warn_of_read(place or _place_of_function(function) or _Place("<unknown>", 0, "<unknown>"))


def _is_at_work(reader: Any, outermost: Optional[FrameType]) -> bool:
    if isinstance(reader, asyncio.Future):
        return not reader.done()
    # The thread of a pool outlives its job, so only the job's frame tells.
    return outermost is not None and outermost in _frames(sys._current_frames().get(reader))


def _frames(frame: Optional[FrameType]) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


def _program_frames(innermost: FrameType) -> Iterator[FrameType]:
    """The program's frames in the current task or thread. There are none if that runs only a call of the client."""
    for frame in _frames(innermost):
        module = str(frame.f_globals.get("__name__"))
        if module == "asyncio.events":  # The frames beyond are those of the event loop's caller.
            return
        if not _is_library(module):
            yield frame


def _is_library(module: str) -> bool:
    return any(module == name or module.startswith(f"{name}.") for name in _NOT_THE_PROGRAM)


def _place_of_frame(frame: FrameType) -> _Place:
    return _Place(frame.f_code.co_filename, frame.f_lineno, str(frame.f_globals.get("__name__")))


def _place_of_function(function: object) -> Optional[_Place]:
    code = code_of(function)
    if not isinstance(code, CodeType):
        return None
    module = _module_of(code, code.co_filename)
    return None if _is_library(module) else _Place(code.co_filename, code.co_firstlineno, module)


@functools.lru_cache
def _module_of(code: CodeType, file: str) -> str:
    """`file` belongs to the cache's key, because the code objects of different files may be equal."""
    return getattr(inspect.getmodule(code), "__name__", file)


def _warn_of_read(place: _Place) -> None:
    registry = _registries.setdefault(place.file, {})
    warnings.warn_explicit(_READ_BESIDE, NestedTransactionWarning, place.file, place.line, place.module, registry)


def to_join(db: object, args: tuple[Any, ...], place: int) -> tuple[Optional[Writes], tuple[Any, ...]]:
    """The transaction that a call of a decorated function joins, and the call's other arguments.

    `place` is the index at which the function takes its transaction.
    """
    if len(args) > place and isinstance(args[place], Writes) and _belongs_to(args[place], db):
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
