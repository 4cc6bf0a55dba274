"""The interface of a store that takes part in transactions."""

from typing import Any, Protocol

from . import arguments
from .errors import WrongType


class Participant(Protocol):
    """A store's part in one transaction: see `Transaction.enlist`. With the asyncio client, the methods may be `async`.

    It may also have a method `committed(tx)`, which is called after the commit. An exception from that one is only logged.
    While the outcome is unknown, neither `committed` nor `rollback` is called, and the flushed writes must stay.

    An attribute `store_name` names its store, which the client then registers. See `Transaction.enlist`.
    """

    def flush(self, tx: Any, /) -> object:
        """Makes the buffered writes durable under `tx.write_pointer`. It may still declare keys. An exception makes the
        transaction invalid, because the writes may still arrive.
        """

    def rollback(self, tx: Any, /) -> object:
        """Durably removes all writes under `tx.write_pointers`, flushed or not. An exception makes the transaction invalid."""


def check_participant(participant: object) -> str | None:
    """Returns the name of its store, if it has one."""
    for method in ("flush", "rollback"):
        if not callable(getattr(participant, method, None)):
            raise WrongType(f"a participant needs a method {method}(tx), which {type(participant).__name__} lacks")
    name = getattr(participant, "store_name", None)
    return arguments.store_name(name) if isinstance(name, str) else None
