"""The stores that a client has registered. The server forgets no invalid transaction that one of them may hold."""

from __future__ import annotations

from typing import Optional

from .session import Session, Steps

PLACEHOLDER = "unregistered participants"
"""Stands for the stores that have no name. Nobody cleans it."""


class Stores:
    """Threads may register one name twice, which is harmless."""

    def __init__(self) -> None:
        self._registered: set[str] = set()
        self._told = False
        """The program registers its stores itself."""

    def missing(self, name: Optional[str]) -> Optional[str]:
        """What must be registered before a participant with this store name writes."""
        if name is None and self._told:
            return None
        name = PLACEHOLDER if name is None else name
        return None if name in self._registered else name

    def ensure(self, session: Session, name: Optional[str]) -> Steps[None]:
        missing = self.missing(name)
        if missing is not None:
            yield from session.register_store(missing)
            self._registered.add(missing)

    def register(self, session: Session, name: str) -> Steps[bool]:
        new = yield from session.register_store(name)
        self._registered.add(name)
        self._told = True
        return new

    def remove(self, session: Session, name: str) -> Steps[bool]:
        try:
            return (yield from session.remove_store(name))
        finally:
            self._registered = {each for each in self._registered.copy() if each != name}
