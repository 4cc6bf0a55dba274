"""What the programs of `table_bank.py` have read and were told, and whether that fits the tables."""

import json
from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

from .adapter import Failure, Json
from .ledger import OPENING_BALANCE

ACCOUNTS = [f"{number:02}" for number in range(48)]


class Account(NamedTuple):
    balance: int
    writer: int
    """The number of an attempt."""

    def __str__(self) -> str:
        return f"{self.balance} {self.writer}"


OPENED = Account(OPENING_BALANCE, 1)
Accounts = dict[str, Account]


@dataclass
class Attempt:
    """It writes two accounts, and a receipt under its number."""

    number: int
    """Taken after its read, so the versions of an account have ascending numbers, as the history checker requires."""
    program: str
    serializable: bool
    read: Accounts
    amounts: dict[str, int]
    committed: bool | None = False
    """By what its program was told. None during its commit, and for good if the program is killed meanwhile."""


class Journal:
    def __init__(self) -> None:
        self._attempts: list[Attempt] = []
        self._audits: list[str] = []
        self.newest = dict.fromkeys(ACCOUNTS, OPENED.writer)
        """The last acknowledged writer of each account. It is replaced and never changed, so readers can keep it."""

    def attempt(self, program: str, serializable: bool, read: Accounts, amounts: dict[str, int]) -> Attempt:
        self._attempts.append(Attempt(OPENED.writer + 1 + len(self._attempts), program, serializable, read, amounts))
        return self._attempts[-1]

    def told(self, attempt: Attempt, committed: bool) -> None:
        if attempt.committed not in (None, committed):
            raise Failure(f"two outcomes: {attempt}")
        attempt.committed = committed
        if committed:
            self.newest = self.newest | {key: max(self.newest[key], attempt.number) for key in attempt.amounts}

    def audited(self, program: str, read: Accounts) -> None:
        total, due = sum(account.balance for account in read.values()), len(ACCOUNTS) * OPENING_BALANCE
        if list(read) != ACCOUNTS or total != due:
            raise Failure(f"{program}: a snapshot of {len(read)} accounts has the sum {total}, not {due}")
        self._audits.append(json.dumps({"label": program, "reads": _reads(read), "outcome": "committed"}))

    def judge(self, program: str, final: Accounts, receipts: set[int]) -> None:
        expected = dict.fromkeys(ACCOUNTS, OPENED)
        for attempt in self._attempts:
            if attempt.committed not in (None, attempt.number in receipts):
                raise Failure(f"wrong outcome: {program} finds {'no' if attempt.committed else 'a'} receipt of {attempt}")
            attempt.committed = attempt.number in receipts
            for key, amount in attempt.amounts.items() if attempt.committed else ():
                expected[key] = Account(expected[key].balance + amount, attempt.number)
        if final != expected:
            raise Failure(f"{program}: the final balances differ from the sum of the committed transfers")

    def history(self) -> list[str]:
        """The lines for the history checker, after `judge`."""
        rows: list[Json] = [{"tx": OPENED.writer, "writes": ACCOUNTS, "outcome": "committed"}]
        rows += (
            {
                "tx": attempt.number,
                "label": attempt.program,
                "isolation": "serializable" if attempt.serializable else "snapshot",
                "reads": _reads(attempt.read),
                "writes": list(attempt.amounts),
                "outcome": "committed" if attempt.committed else "aborted",
            }
            for attempt in self._attempts
        )
        return [*map(json.dumps, rows), *self._audits]


def _reads(read: Accounts) -> list[Json]:
    return [{"key": key, "writer": account.writer} for key, account in read.items()]


def accounts(program: str, rows: Iterable[tuple[str, str | None]], newest: dict[str, int]) -> Accounts:
    """Decodes what a transaction has read. `newest` is the journal's from before its begin."""
    read = {key: Account(*map(int, (value or "0 0").split())) for key, value in rows}
    for key, account in read.items():
        if account.writer < newest[key]:
            raise Failure(f"{program}: account {key} is {account!r}, after attempt {newest[key]} was acknowledged")
    return read
