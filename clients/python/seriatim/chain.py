"""Chains of transactions, for the blocking and the asyncio client: each commit also begins the next transaction.

A commit never waits for that begin and never reports its failure. The server sends both replies together. If the begin's is
missing or unusable when the next block starts, the block begins as usual. So an error of a block always concerns its own
transaction.
"""

import time
from collections import deque
from typing import NoReturn

from . import messages
from .errors import SeriatimError, WrongType
from .interrupts import reraise_interrupt
from .lifetime import Lifetime
from .messages import Begin, Op
from .session import Ask, Session, Steps, abort_late
from .snapshot import Mismatch, Snapshot
from .stores import Stores
from .wire import Reader

_SPARE_SECONDS_MAX = 1.0
"""The age at which a spare is replaced: its snapshot grows stale, and its timeout is running."""


class Spare:
    """A transaction that is begun together with a commit, for the block after it."""

    def __init__(self, session: Session, options: Begin) -> None:
        self._session = session
        self._base, self._pointer_before, self._csn_before = session.known()
        self._body = messages.begin(options, self._base)
        self._options, self._asked = options, time.monotonic()
        self._stale_at = self._asked + min(_SPARE_SECONDS_MAX, (options.timeout or _SPARE_SECONDS_MAX * 2) / 2)
        # The reply, or None once it is given up. `setdefault` decides atomically which of the two came first.
        self._slot: dict[str, Reader | None] = {}
        self.after = 0
        """The number of the commit that it must see."""

    def ask(self) -> Ask:
        return Ask(Op.BEGIN, self._body, self._arrived, registered=self._options.registered)

    def _arrived(self, reply: Reader) -> Ask | None:
        return None if self._slot.setdefault("reply", reply) is reply else abort_late(reply)

    def _take(self) -> Reader | None:
        """The reply, at most once. One that arrives later is aborted. In a forked child it is the parent's."""
        reply, self._slot["reply"] = self._slot.setdefault("reply", None), None
        return None if self._session.inherited() else reply

    def discard(self) -> None:
        """Aborts it with the next call."""
        reply = self._take()
        if reply is not None:
            self._session.clean_up(abort_late(reply))

    def abort(self) -> Steps[None]:
        """Aborts it now, because no further call may follow."""
        reply = self._take()
        ask = None if reply is None else abort_late(reply)
        if ask is not None:
            try:
                yield from self._session.ask(ask.op, ask.body)
            except BaseException as error:
                self._session.clean_up(ask)
                reraise_interrupt(error)
                if not isinstance(error, SeriatimError):  # Such an error would look like that of the last commit.
                    raise

    def use(self) -> tuple[int, Snapshot, Lifetime] | None:
        """As `Session.begin`, if it has begun recently and sees the commit. Otherwise discards it."""
        reply = self._take()
        if reply is None or messages.read_refusal(reply) is not None:
            return None
        try:
            pointer = self._session.read_pointers(reply, 1, self._pointer_before)
            snapshot = self._session.read_snapshot(reply, self._base, self._csn_before)
            # It lacks the commit if that succeeded only when it was resent.
            if snapshot.csn >= self.after and time.monotonic() < self._stale_at:
                return pointer, snapshot, self._session.lifetime(self._asked, self._options)
        except Mismatch:
            pass
        self._session.clean_up(abort_late(reply.from_start()))
        return None


class BaseChain:
    """The base class of the blocking and the asyncio chain."""

    def __init__(self, options: Begin) -> None:
        self._options = options
        self._open = False
        self._spares: deque[Spare] = deque()
        """At most one. A deque, whose atomic `pop` never gives two threads the same transaction."""

    def __reduce__(self) -> NoReturn:
        raise WrongType("cannot pickle or copy a chain: pass the client instead")

    def _check_open(self) -> None:
        if not self._open:
            raise RuntimeError("the chain is not open: use it in a with block")

    def _new_spare(self, session: Session, stores: Stores) -> Spare | None:
        return Spare(session, stores.promise(self._options)) if self._open else None

    def _pop(self) -> Spare | None:
        try:
            return self._spares.pop() if self._spares else None
        except IndexError as error:  # Another thread took it.
            reraise_interrupt(error)
            return None

    def _drop_spare(self) -> None:
        """Before a commit: a spare that an overlapping transaction has left would not see it."""
        older = self._pop()
        if older is not None:
            older.discard()

    def _keep(self, spare: Spare, csn: int) -> None:
        """Keeps the spare of a successful commit for the next block."""
        self._drop_spare()
        spare.after = csn
        if self._open:
            self._spares.append(spare)
        else:
            spare.discard()

    def _begin(self, session: Session, options: Begin) -> Steps[tuple[int, Snapshot, Lifetime]]:
        spare = self._pop()
        if spare is not None and options.queue is not None:
            spare.discard()  # It has begun outside the queue.
            spare = None
        begun = None if spare is None else spare.use()
        return begun or (yield from session.begin(options))

    def _close(self) -> Steps[None]:
        self._open = False
        while (spare := self._pop()) is not None:
            yield from spare.abort()
