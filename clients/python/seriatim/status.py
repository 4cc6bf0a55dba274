"""The status of a transaction, and the outcome of a commit."""

from enum import Enum, IntEnum
from typing import NamedTuple


class Outcome(Enum):
    """The result of a commit."""

    COMMITTED = "committed"
    NOT_COMMITTED = "not committed"
    UNKNOWN = "unknown"


class State(IntEnum):
    """The state of a transaction."""

    OPEN = 0
    DECIDING = 1
    COMMITTED = 2
    REFUSED = 3
    ABORTED = 4
    INVALID = 5
    FORGOTTEN = 6
    RECORDED = 7


class Cause(IntEnum):
    """Why a transaction is invalid."""

    ASKED = 1
    EXPIRED = 2
    DISCONNECTED = 3
    SETTLED = 4
    LONG_ABORTED = 5
    UNACCOUNTED = 6


class Status(NamedTuple):
    """The status of a transaction, with `csn` if it is committed and `cause` if it is invalid."""

    state: State
    csn: int | None = None
    cause: Cause | None = None

    @property
    def outcome(self) -> Outcome:
        if self.state is State.COMMITTED:
            return Outcome.COMMITTED
        if self.state in (State.REFUSED, State.ABORTED, State.INVALID):
            return Outcome.NOT_COMMITTED
        return Outcome.UNKNOWN

    def __str__(self) -> str:
        more = "" if self.csn is None else f" as {self.csn}"
        return self.state.name.lower() + (more if self.cause is None else f", {self.cause.name.lower().replace('_', ' ')}")
