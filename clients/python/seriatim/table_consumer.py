"""The loop of `consume`, without I/O.

The server moves the consumer's stored position in the transaction that it hands out with the commits. The position therefore
commits with the function's effects or not at all, and the client remembers nothing that matters: after a crash, a lost
connection or a commit in doubt, the next Consume starts at whichever position was committed.
"""

import math
import time
from collections.abc import Iterable
from typing import Any

from . import arguments
from . import table_messages as fields
from .base import BaseClient
from .errors import Conflict, InvalidArgument, Outcome, SeriatimError, TransactionLost, UnknownOutcome
from .hot_keys import stems_from
from .interrupts import from_handler
from .logs import log
from .messages import Op
from .session import Ask, Steps
from .table_feed import WAIT_SECONDS_MAX, Filter, abort_late, nonempty, wait_until
from .table_messages import Committed, Failure
from .table_requests import exchange
from .table_run import Options, Run, retryable_failure, unanswered
from .table_transaction import Writes
from .wire import Reader, sized, varint

BATCH = 128
_REBUILT_TABLES_MAX = 256
_RESERVED_TABLES = "seriatim."
"""The start of the names of the server's own tables, one of which has the positions of consumers."""
_NO_TICKET = b"-"
"""The cursor with which a client says that it knows pieces and tickets, and has no ticket to return."""


class Consumer:
    def __init__(
        self,
        client: BaseClient[Any],
        name: str,
        function: object,
        selected: Filter,
        rebuilds: Iterable[str],
        idle: float | None,
        batch: int,
        options: Options,
    ) -> None:
        self._client, self._name, self._function, self._options = client, name, function, options
        self._head = fields.CONSUME + nonempty("name", name)
        self._filter = selected.encode()
        self._cursor = _NO_TICKET
        self._ticket = b""
        """That of the current work, or empty if the server cannot make the work smaller."""
        self._idle = math.inf if idle is None else arguments.seconds("idle", idle)
        if arguments.unsigned("batch", batch, 32) < 1:
            raise InvalidArgument("batch must be at least 1")
        self._tail = varint(int(batch)) + _rebuilt_tables(rebuilds)
        self._idle_at = time.monotonic() + self._idle
        self._batch_start: object = None
        self._is_cut_off = False
        self.run = Run(client, function, options)
        """The attempts at the current batch."""
        client._check_open(client._keeper())

    def fetch(self, tx: Writes) -> tuple[Steps[list[Committed]], float]:
        """The call that gets the next commits, and its timeout. It begins `tx`, unless there is no work."""
        self.run.start(tx)
        seconds = min(max(self._idle_at - time.monotonic(), 0), WAIT_SECONDS_MAX)
        return tx._call(self._fetch(tx, time.monotonic() + seconds)), self._client._deadline(seconds, None)

    def _fetch(self, tx: Writes, until: float) -> Steps[list[Committed]]:
        def ask() -> Ask:
            head = self._head + sized(self._cursor) + self._filter
            return Ask(Op.EXTENDED_FOLLOW, head + tx._begin + wait_until(until) + self._tail, abort_late)

        def read_failure(reply: Reader, pointer: int) -> Failure | None:
            self._ticket = reply.sized()
            return fields.read_failure(reply, pointer)

        reply = yield from exchange(ask, read_failure)
        self._is_cut_off = False
        self.run.restart_clock()
        if isinstance(reply, Failure):
            tx._failure = reply
            raise reply.error
        self._cursor = _NO_TICKET
        if (left_ms := self._ticket.partition(b" ")[0]).isdigit():
            tx._work_ends = time.monotonic() + int(left_ms) / 1000
        reply.text()
        if pointer := reply.u64():
            tx._begun(pointer)
            tx._must_commit = True
        commits = reply.each(fields.read_extended_committed)
        if commits and (start := _start_of(commits[0])) != self._batch_start:
            # The position has moved, so any failures were lost races with another process of this consumer.
            self._batch_start = start
            self.run.forgive()
        return commits

    def goes_on(self, tx: Writes, commits: list[Committed]) -> bool:
        """Ends a round that has not failed. False if the consumer has been idle for long enough."""
        if tx._pointer:
            self.run.succeeded()
        if commits:
            self._idle_at = time.monotonic() + self._idle
        self.run = Run(self._client, self._function, self._options)
        return bool(tx._pointer) or time.monotonic() < self._idle_at

    def is_closed(self, tx: Writes, error: BaseException) -> bool:
        """Whether the error only says that the program has closed the client, which ends the consumer."""
        if not self._client._closed or not stems_from(error, lambda it: it is tx._error):
            return False
        tx._end()
        if tx._pointer:
            self.run.report(error, will_retry=False)
        return True

    def failed(self, tx: Writes, error: BaseException) -> float | None:
        """As `Run.failed`, but some errors count against no limit."""
        late, failure = unanswered(tx, error), retryable_failure(tx, error)
        is_in_doubt = tx._outcome is Outcome.UNKNOWN and error is tx._error and isinstance(error, UnknownOutcome)
        is_lost = failure is not None and isinstance(failure.error, TransactionLost)
        is_interrupt = not isinstance(error, Exception) or from_handler(error)
        if tx._work_ends is not None and (is_lost or tx._needs_less_work) and not is_interrupt:
            self._cursor = self._ticket if tx._is_too_large else _NO_TICKET
            self.run.forgive()
        elif late is None and not is_in_doubt and not (failure is not None and _is_race(failure.error)):
            return self.run.failed(error)
        if late is not None and not self._is_cut_off:
            self._is_cut_off = True
            log.warning("the consumer %r waits for a table server: %s", self._name, late)
        tx._end()
        self.run.report(error, will_retry=True)
        return self.run.next_pause()


def _rebuilt_tables(names: Iterable[str]) -> bytes:
    encoded = [fields.name(name) for name in arguments.collection("rebuilds", names)]
    if len(encoded) > _REBUILT_TABLES_MAX:
        raise InvalidArgument(f"rebuilds has at most {_REBUILT_TABLES_MAX} tables, not {len(encoded)}: use several consumers")
    return b"".join(encoded)


def _start_of(first: Committed) -> object:
    """What identifies the stored position at which a batch starts. The rows of a copy may have any position."""
    return (
        [change[:2] for change in first.changes[:1]] if first.is_copy else (first.position, first.piece and first.piece.number)
    )


def _is_race(error: SeriatimError) -> bool:
    return isinstance(error, Conflict) and (error.table or "").startswith(_RESERVED_TABLES)
