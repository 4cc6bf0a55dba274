"""The client's exceptions.

Every error has `retryable`, whether rerunning the whole transaction may help, and `outcome`, the result of the
commit that raised it.
"""

from typing import Any, Literal, NamedTuple

from .status import Outcome as Outcome
from .status import Status

Limit = Literal["attempts", "deadline", "client-timeout", "transaction-timeout"]
Condition = Literal["insert", "absent", "present", "value", "floor", "ceiling"]
"""The kinds of condition, in the order of their codes."""


def printable(text: str) -> str:
    """The text with its control characters escaped."""
    return "".join(character if character.isprintable() else ascii(character)[1:-1] for character in text)


class SeriatimError(Exception):
    """The base class of this client's errors."""

    retryable = False
    outcome = Outcome.NOT_COMMITTED
    _reported = False
    """A call has raised it to its caller, so it is not the result of any other call."""
    limit: Limit | int | None = None
    """The limit that has ended a `run` or a consumer of tables with this error. Only a `ServerError` has a number here.

    `"attempts"` and `"deadline"` stand for those arguments. `"transaction-timeout"` is the `timeout` of `run`, and
    `"client-timeout"` that of `open_tables`.
    """
    _explanation = ""
    """What the message says about that limit."""

    def __str__(self) -> str:
        return f"{self._cause()} ({self._explanation})" if self._explanation else self._cause()

    def _cause(self) -> str:
        return super().__str__()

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
    """An argument has an impossible value. Nothing was sent, or a table server has ended the transaction."""


class Forked(SeriatimError, RuntimeError):
    """A child process used a transaction that its parent began. Only the parent can end it and knows its outcome."""

    outcome = Outcome.UNKNOWN


class Conflict(SeriatimError):
    """A transaction that committed after this one began wrote one of its keys. Roll back and retry.

    If `csn` is 0, the winner has reserved the key and not committed yet.
    """

    retryable = True
    table: str | None = None
    """The key's table, in a conflict from a table server. There `key` is bytes and `change_id` is 0."""
    is_range = False
    """Whether `key` is the prefix of a scanned range."""
    _readable_key: str | None = None

    def __init__(self, change_id: int, csn: int, winner: int | None, label: str) -> None:
        super().__init__(change_id, csn, winner, label)
        self.change_id, self.csn, self.winner, self.label = change_id, csn, winner, label
        self.key: bytes | str | None = None
        """The conflicting key, as it was passed to the transaction."""

    def _cause(self) -> str:
        what = f"change ID {self.change_id:016x}" if self.key is None else self._readable_key or repr(self.key)
        if self.table is not None:
            what = f"{'the range ' if self.is_range else ''}{what} in table {self.table!r}"
        whose = f" of {self.label!r}" if self.label else ""
        return f"conflict over {what} with {f'commit {self.csn}' if self.csn else 'a reservation'}{whose}"

    def __reduce__(self) -> tuple[Any, ...]:
        """A key may be any buffer or object with `__bytes__`, which need not be picklable."""
        key = self.key if self.key is None else str.__str__(self.key) if isinstance(self.key, str) else bytes(self.key)
        return _restore, (type(self), self.args), {**self.__dict__, "key": key}


class TooOld(SeriatimError):
    """The transaction is too old for conflict detection. Roll back and retry."""

    retryable = True


class Held(SeriatimError):
    """An atomic batch that is still being applied writes or has read one of the keys. Roll back and retry shortly."""

    retryable = True


class Expired(SeriatimError):
    """The transaction passed its deadline and is now invalid. Retry, with a longer timeout if necessary."""

    retryable = True


class NotInProgress(SeriatimError):
    """The transaction had already ended; see `status`."""

    def __init__(self, status: Status) -> None:
        super().__init__(f"the transaction is not in progress: {status}")
        self.status = status
        self.outcome = status.outcome
        self.retryable = status.outcome is Outcome.NOT_COMMITTED


class CommitRefused(SeriatimError):
    """The change set is too large, or belongs to a LONG transaction. The transaction stays open."""


class BeginRefused(SeriatimError):
    """The transaction's options, or the number of timestamps, are outside the server's limits."""


class Unavailable(SeriatimError):
    """The server was unreachable or did not reply before the deadline."""

    retryable = True


def closed() -> Unavailable:
    """The error of a closed client, which no retry can help."""
    error = Unavailable("the client is closed")
    error.retryable = False
    return error


class Untrusted(SeriatimError):
    """The server's certificate has an untrusted issuer, names another host, or has expired. Or the token would lack TLS."""


class Overloaded(Unavailable):
    """The server stayed at one of its limits until the deadline. The request had no effect."""


class UnknownOutcome(SeriatimError):
    """An in-doubt commit could not be resolved before the deadline. Call `client.settle(error.pointer)`."""

    outcome = Outcome.UNKNOWN

    def __init__(self, pointer: int) -> None:
        super().__init__(f"it is not known whether transaction {pointer} committed: call settle({pointer})")
        self.pointer = pointer


class StoreRefused(SeriatimError):
    """A store is unregistered, reported a bound that was never issued, or exceeds the limit of stores."""


class SnapshotTooOld(SeriatimError):
    """The snapshot has expired, so its versions may have been removed. Take a new one."""

    retryable = True


class TransactionLost(SeriatimError):
    """A transaction on tables has ended without a commit: by its timeout, a lost connection, a failover or an operator."""

    retryable = True


class StoreFailed(SeriatimError):
    """A store of the table server has failed, or does not belong to the database."""


class Forbidden(SeriatimError):
    """The client's token lacks a right for a table, a topic or a consumer. The message says how to grant it."""


class Unsupported(SeriatimError):
    """The table server or its database cannot do this. The message names the remedy."""


class AlreadyCommitted(SeriatimError):
    """An earlier transaction with the same idempotency key has committed, so this one has written nothing."""

    def __init__(self, message: str, result: bytes = b"") -> None:
        super().__init__(message)
        self.result = result
        """What the earlier transaction has passed to `set_result`, or empty."""


class IdempotencyKeyReused(SeriatimError):
    """An earlier transaction has used the idempotency key for another request, so this one has written nothing."""


class ConditionFailed(SeriatimError):
    """An insert, an expect or the bound of an add has not held at the commit, so the transaction has written nothing."""

    def __init__(self, message: str, condition: Condition, table: str, key: bytes, exists: bool, found: bytes | None) -> None:
        super().__init__(message)
        self.condition, self.table, self.key = condition, table, key
        self.exists = exists
        """Whether the key had a value."""
        self.found = found
        """That value, unless it has over 64 KiB or the client's token may not read the table."""

    @property
    def counter(self) -> int | None:
        """After a floor or a ceiling, the counter's number before the add. None if that is beyond 64 bits."""
        if self.condition not in ("floor", "ceiling") or self.exists and self.found is None:
            return None
        return int.from_bytes(self.found or b"", "big", signed=True)


class NestedTransactionWarning(RuntimeWarning):
    """A category for a program's filters of warnings. The client never issues it: such a call raises `InvalidArgument`."""


class FeedError(SeriatimError):
    """The feed does not go on from the follower's position."""

    def __init__(self, message: str, reason: str = "other", position: str | None = None) -> None:
        super().__init__(message)
        self.reason = reason
        """`gone`, `restored`, `cleared` or `other`."""
        self.position = position
        """Where the feed starts now, or to where it was restored."""


class WentBack(SeriatimError):
    """The server lost acknowledged state: its log was truncated or its data replaced. No guarantee holds: stop."""


class ProtocolError(SeriatimError):
    """The server's reply violates the protocol."""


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
    16: Code("StillQueued", False),
}


class ServerError(SeriatimError):
    """The server refused a request as a whole: a row of the table of errors."""

    limit: int

    def __init__(self, code: int, closes: bool, asked: int, limit: int, text: str) -> None:
        self.code, self.closes, self.asked, self.limit = code, closes, asked, limit
        self.name, self.passes = CODES.get(code, Code(f"error {code}", False))
        self.retryable = self.passes or self.name == "DiskFull"
        self.text = text
        text = printable(text)
        if self.name == "NotLeader":  # The text is the leader's address.
            text = f"the leader is {text}" if text else "the cluster has no leader"
        super().__init__(f"{self.name}: {text}" if text else self.name)


def too_old_server() -> ServerError:
    """A `BadVersion` for a server that lacks a feature."""
    return ServerError(3, True, 0, 0, "the server is too old for this client: upgrade the server")


def wrong_server(wants_tables: bool) -> ServerError:
    """A `WrongStore` for the other kind of server."""
    if wants_tables:
        text = "this is a sequencer: use connect(), or give open_tables() a table server (port 7650 by default, not 7600)"
    else:
        text = "this is a table server: use open_tables(), or give connect() a sequencer (port 7600 by default, not 7650)"
    return ServerError(10, True, 0, 0, text)


class Lost(Unavailable):
    """The connection was lost during a request. If `sent`, the request may have been executed."""

    def __init__(self, why: object, sent: bool) -> None:
        super().__init__(str(why) or type(why).__name__)
        self.sent = sent


class Late(Unavailable, TimeoutError):
    """The deadline of a call passed. If `sent`, its last request may have been executed."""

    def __init__(self, sent: bool) -> None:
        super().__init__("no reply before the deadline")
        self.sent = sent


class Interrupted(Exception):
    """The reason for replacing a connection whose byte stream an interrupt left in an unknown state."""

    def __str__(self) -> str:
        return "a call on the connection was interrupted"


class Released(Interrupted):
    """The reason for a close that is no fault of the server either."""

    def __str__(self) -> str:
        return "the client closed the connection"
