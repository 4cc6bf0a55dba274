"""Repeats a request to a table server until it has a result, and knows when a commit is in doubt. Without I/O."""

from collections.abc import Callable

from . import arguments
from . import table_messages as fields
from .errors import (
    CODES,
    InvalidArgument,
    Late,
    Lost,
    Overloaded,
    ProtocolError,
    SeriatimError,
    ServerError,
    TransactionLost,
    UnknownOutcome,
)
from .interrupts import reraise_interrupt
from .messages import Op
from .session import Ask, Steps, back_off, pauses
from .table_messages import Failure, TableInfo
from .wire import Reader, u64

_MAY_HAVE_EFFECT = ("ShuttingDown", "LogFailed", "SlowReader")


def exchange(
    ask: Ask | Callable[[], Ask],
    read_failure: Callable[[Reader, int], Failure | None] = fields.read_failure,
    deciding: int = 0,
    sent: bool = False,
    read_decision: Callable[[Reader], object] = Reader.varint,
) -> Steps[Reader | Failure]:
    """The result, or a failure other than Again. A function as `ask` makes each copy of the request anew.

    `deciding` is the pointer of a commit. Once a copy was `sent`, every error leaves its outcome unknown.
    `read_decision` reads the commit's result after its pointer.
    """
    try:
        for longest in pauses():
            least = 0.0
            why: SeriatimError
            try:
                reply = yield ask if isinstance(ask, Ask) else ask()
            except Lost as lost:
                reraise_interrupt(lost)
                sent, why = sent or lost.sent, lost
            except ServerError as error:
                reraise_interrupt(error)
                sent, why = sent or error.name in _MAY_HAVE_EFFECT or error.code not in CODES, error
                if not error.passes:
                    raise
            else:
                sent, failure = True, read_failure(reply, deciding)
                if failure is None:
                    if deciding:
                        fields.read_pointer(reply, deciding), read_decision(reply)
                    return reply
                if not isinstance(failure.error, Overloaded):
                    return failure
                why, least = failure.error, failure.pause
            yield from back_off(longest, why, least)
    except SeriatimError as error:
        reraise_interrupt(error)
        if deciding and (sent or isinstance(error, ProtocolError) or isinstance(error, Late) and error.sent):
            raise UnknownOutcome(deciding) from error
        raise
    raise AssertionError("unreachable: pauses() is infinite")


def result(answer: Reader | Failure) -> Reader:
    if isinstance(answer, Failure):
        raise answer.error
    return answer


def abort(pointer: int) -> Ask:
    return Ask(Op.TRANSACTION, u64(pointer) + fields.ABORT)


def abort_late(reply: Reader) -> Ask | None:
    """Aborts the transaction of an abandoned begin, which may hold up a hot key's queue."""
    return None if reply.u8() else abort(fields.read_pointer(reply))


def settle(pointer: int) -> Steps[bool]:
    pointer = arguments.unsigned("pointer", pointer)
    if pointer == 0:
        raise InvalidArgument("pointer must not be 0: pass that of an UnknownOutcome")
    answer = yield from exchange(Ask(Op.TRANSACTION, u64(pointer) + fields.SETTLE), deciding=pointer, sent=True)
    if not isinstance(answer, Failure):
        return True
    if isinstance(answer.error, TransactionLost):
        return False
    if isinstance(answer.error, UnknownOutcome):
        raise answer.error
    raise UnknownOutcome(pointer) from answer.error


def tables() -> Steps[list[TableInfo]]:
    return result((yield from exchange(Ask(Op.TABLES, b"")))).each(fields.read_table)
