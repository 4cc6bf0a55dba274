"""What can go wrong, and what the caller can do about it.

Every error says whether running the transaction again from its beginning may help (`retryable`), and what became of the
commit that raised it (`outcome`).
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING, Any, NamedTuple, Optional, Union

if TYPE_CHECKING:
    from .messages import Status


class Outcome(Enum):
    """What became of a commit."""

    COMMITTED = "committed"
    NOT_COMMITTED = "not committed"
    UNKNOWN = "unknown"


class SeriatimError(Exception):
    """Whatever this client raises."""

    retryable = False
    outcome = Outcome.NOT_COMMITTED
    _reported = False
    """A call has raised it to its caller, so it is not the result of any other call."""

    def __reduce__(self) -> tuple[Any, ...]:
        """Process pools pickle errors. The default would pass the message to constructors that take other arguments."""
        return _restore, (type(self), self.args), self.__dict__


def _restore(kind: type[SeriatimError], args: tuple[Any, ...]) -> SeriatimError:
    error = Late(sent=False) if kind is Late else kind.__new__(kind)  # Late has the memory layout of OSError.
    error.args = args
    return error


class WrongType(SeriatimError, TypeError):
    """An argument has the wrong type. Nothing was sent."""


class InvalidArgument(SeriatimError, ValueError):
    """An argument has an impossible value. Nothing was sent."""


class Forked(SeriatimError, RuntimeError):
    """A child process used a transaction that its parent began. Only the parent can end it and knows its outcome."""

    outcome = Outcome.UNKNOWN


class Conflict(SeriatimError):
    """Somebody who committed after this transaction began wrote one of its keys. Roll back, begin again."""

    retryable = True

    def __init__(self, change_id: int, csn: int, winner: Optional[int], label: str) -> None:
        super().__init__(change_id, csn, winner, label)
        self.change_id, self.csn, self.winner, self.label = change_id, csn, winner, label
        self.key: Union[bytes, str, None] = None
        """The key that both had changed, as the transaction named it."""

    def __str__(self) -> str:
        what = f"change id {self.change_id:016x}" if self.key is None else repr(self.key)
        whose = f" of {self.label!r}" if self.label else ""
        return f"conflict over {what} with commit {self.csn}{whose}"


class TooOld(SeriatimError):
    """The transaction is too old to be checked. Roll back, begin again."""

    retryable = True


class Held(SeriatimError):
    """A recorded batch writes one of its keys, or has read it, and is still being applied. Roll back, begin again in a moment."""

    retryable = True


class Expired(SeriatimError):
    """The transaction was past its deadline, and is invalid now. Begin again, with a longer timeout if need be."""

    retryable = True


class NotInProgress(SeriatimError):
    """The transaction had ended before, as `status` says."""

    def __init__(self, status: Status) -> None:
        super().__init__(f"the transaction is not in progress: {status}")
        self.status = status
        self.outcome = status.outcome
        self.retryable = status.outcome is Outcome.NOT_COMMITTED


class CommitRefused(SeriatimError):
    """The change set cannot be taken as it is: too large, or brought by a LONG. The transaction stays open."""


class BeginRefused(SeriatimError):
    """A transaction cannot have what was asked for, or not so many timestamps can be had at once."""


class Unavailable(SeriatimError):
    """The server could not be reached, or did not answer, until the deadline."""

    retryable = True


class Untrusted(SeriatimError):
    """The server's certificate is signed by nobody who is trusted, names another host, or has expired."""


class Overloaded(Unavailable):
    """One of the server's bounds was reached, and stayed so until the deadline. Nothing was done."""


class UnknownOutcome(SeriatimError):
    """A commit whose reply was lost could not be settled until the deadline. `client.settle(error.pointer)` tells."""

    outcome = Outcome.UNKNOWN

    def __init__(self, pointer: int) -> None:
        super().__init__(f"nobody could say whether transaction {pointer} was committed")
        self.pointer = pointer


class StoreRefused(SeriatimError):
    """A store is not registered, or has cleaned what it was not told to. The message says what to do."""


class SnapshotTooOld(SeriatimError):
    """Nothing holds this snapshot any more: what it shows may have been removed. Take a new one."""

    retryable = True


class WentBack(SeriatimError):
    """The server forgot what it had acknowledged: its log lost its end, or its data was replaced. Nothing is safe: stop."""


class ProtocolError(SeriatimError):
    """The server sent what the protocol does not know."""


class Code(NamedTuple):
    """A row of the table of errors in PROTOCOL.md."""

    name: str
    passes: bool
    """Whether the client itself sends the request again, after a pause."""


CODES: dict[int, Code] = {
    1: Code("FrameTooLarge", False),
    2: Code("UnknownOp", False),
    3: Code("BadVersion", False),
    4: Code("NotHello", False),
    5: Code("Malformed", False),
    6: Code("LimitExceeded", False),
    7: Code("Overloaded", True),
    8: Code("DiskFull", False),
    9: Code("ShuttingDown", True),
    10: Code("WrongStore", False),
    11: Code("NotLeader", True),
    12: Code("Unauthorized", False),
    13: Code("LogFailed", True),
    14: Code("TooManyConnections", True),
    15: Code("SlowReader", True),
}


class ServerError(SeriatimError):
    """The server refused a request as a whole: a row of the table of errors."""

    def __init__(self, code: int, closes: bool, asked: int, limit: int, text: str) -> None:
        self.code, self.closes, self.asked, self.limit = code, closes, asked, limit
        self.name, self.passes = CODES.get(code, Code(f"error {code}", False))
        self.retryable = self.passes or self.name == "DiskFull"
        self.text = text
        text = "".join(character if character.isprintable() else ascii(character)[1:-1] for character in text)
        if self.name == "NotLeader":  # Its text is where to go.
            text = f"{text} leads" if text else "no member of the cluster leads"
        super().__init__(f"{self.name}: {text}" if text else self.name)


class Lost(Unavailable):
    """A connection ended under a request. `sent`: it may have been done."""

    def __init__(self, why: object, sent: bool) -> None:
        super().__init__(str(why) or type(why).__name__)
        self.sent = sent


class Late(Unavailable, TimeoutError):
    """The deadline of a call passed. `sent`: its last request may have been done."""

    def __init__(self, sent: bool) -> None:
        super().__init__("no answer until the deadline")
        self.sent = sent


class Interrupted(Exception):
    """The reason for replacing a connection whose byte stream an interrupt left in an unknown state."""

    def __str__(self) -> str:
        return "a call on the connection was interrupted"
