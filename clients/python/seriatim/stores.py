"""The stores that a client has registered. The server forgets no invalid transaction that one of them may hold."""

import time

from .messages import Begin
from .session import Session, Steps

PLACEHOLDER = "unregistered participants"
"""Stands for the stores that have no name. Nobody cleans it."""
_BOOKMARK = "\0"
_TRUSTED_SECONDS = 5.0
"""For how long a registration is trusted. An operator may remove it, and a restore may lose it."""


def _boot(session: Session) -> int | None:
    return None if session.server is None else session.server.boot


class Stores:
    """Threads may register one name twice, which is harmless."""

    def __init__(self) -> None:
        self._asked: dict[str, tuple[int | None, float]] = {}
        """The boot token, and the time before the latest request that succeeded."""
        self._by_program: set[str] = set()

    def promise(self, options: Begin) -> Begin:
        """The options of a begin. Only a client that names a store can be trusted to name all of its stores."""
        if self._asked and any(name != PLACEHOLDER and not name.startswith(_BOOKMARK) for name in self._asked.copy()):
            return options._replace(registered=True)
        return options

    def missing(self, session: Session, name: str | None) -> list[str]:
        """What must be registered before a participant with this store name writes."""
        names = [name] if name is not None else sorted(self._by_program.copy()) or [PLACEHOLDER]
        return [each for each in names if not self._is_trusted(session, each)]

    def _is_trusted(self, session: Session, name: str) -> bool:
        asked = self._asked.get(name)
        # A pickled client may come from a machine with another clock.
        return asked is not None and asked[0] == _boot(session) and 0 <= time.monotonic() - asked[1] < _TRUSTED_SECONDS

    def ensure(self, session: Session, name: str | None) -> Steps[None]:
        for missing in self.missing(session, name):
            yield from self._ask(session, missing)

    def register(self, session: Session, name: str) -> Steps[bool]:
        new = yield from self._ask(session, name)
        self._by_program.add(name)
        return new

    def _ask(self, session: Session, name: str) -> Steps[bool]:
        asked = _boot(session), time.monotonic()
        new = yield from session.register_store(name)
        self._asked[name] = asked
        return new

    def remove(self, session: Session, name: str) -> Steps[bool]:
        try:
            return (yield from session.remove_store(name))
        finally:
            if isinstance(name, str):
                self._by_program.discard(name)
                self._asked.pop(name, None)
