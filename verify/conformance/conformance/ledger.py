"""The accounts that all clients of `bank.py` share, and what each was told about its transfers."""

import contextlib
import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from .adapter import Failure
from .handles import Snapshot

OPENING_BALANCE = 1000
OPENING = 0
"""The version of the opening balances, which everybody sees."""


@dataclass
class Transfer:
    """One attempt."""

    language: str
    pointer: int
    bases: dict[int, int] = field(default_factory=dict)
    """For each account, the version that it has read."""
    amounts: dict[int, int] = field(default_factory=dict)
    balances: dict[int, int] = field(default_factory=dict)
    claims: set[bool] = field(default_factory=set)
    """Whether it is committed, by everything that the client has said or done. Empty if the client never knew."""


class Ledger:
    """A store with versions. It leaves visibility to the clients, and never removes a version because it is invalid."""

    def __init__(self, accounts: int) -> None:
        self._versions = [{OPENING: OPENING_BALANCE} for _ in range(accounts)]
        self.expected = [OPENING_BALANCE] * accounts
        """The balances after the transfers that the server reports as committed."""
        self._overwritten: set[tuple[int, int]] = set()
        self._clock = itertools.count()
        self._readers: set[int] = set()
        self._acknowledged: list[tuple[int, Transfer]] = []

    @contextlib.contextmanager
    def reading(self) -> Iterator[None]:
        """Keeps every version that a snapshot taken inside may need."""
        start = next(self._clock)
        self._readers.add(start)
        try:
            yield
        finally:
            self._readers.remove(start)

    async def read(self, snapshot: Snapshot, accounts: Sequence[int]) -> list[tuple[int, int]]:
        """The newest visible version of each account, and its balance."""
        stored = [dict(self._versions[account]) for account in accounts]
        versions = list({version for each in stored for version in each} - {OPENING})
        visible = {OPENING, *itertools.compress(versions, await snapshot.sees(*versions))}
        if not all(visible & each.keys() for each in stored):
            raise Failure("a snapshot does not see a commit that was acknowledged before it")
        return [max(item for item in each.items() if item[0] in visible) for each in stored]

    def flush(self, transfer: Transfer) -> None:
        for account, balance in transfer.balances.items():
            self._versions[account][transfer.pointer] = balance

    def roll_back(self, transfer: Transfer) -> None:
        for account in transfer.balances:
            self._versions[account].pop(transfer.pointer, None)

    def acknowledged(self, transfer: Transfer) -> None:
        """Notes a commit, and removes the versions that are hidden from every reader by now."""
        self._acknowledged.append((next(self._clock), transfer))
        oldest: int | None = min(self._readers, default=None)
        while self._acknowledged and (oldest is None or self._acknowledged[0][0] < oldest):
            _, seen = self._acknowledged.pop(0)
            for account in seen.balances:
                self._versions[account] = {key: value for key, value in self._versions[account].items() if key >= seen.pointer}

    def judge(self, transfer: Transfer, status: str) -> None:
        """Compares the client's claims with the server's final status."""
        committed = status == "committed"
        if transfer.claims - {committed}:
            raise Failure(f"wrong outcome: {transfer} is {status}")
        if committed:
            for base in transfer.bases.items():
                if base in self._overwritten:
                    raise Failure(f"lost update: {transfer} and another commit replace the same version")
                self._overwritten.add(base)
                self.expected[base[0]] += transfer.amounts[base[0]]
