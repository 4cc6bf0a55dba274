#!/usr/bin/env python3
"""All clients transfer money on one store of accounts, while cluster members and the clients' processes are killed.

Every snapshot must have the right sum. Every outcome that a client reports, and every rollback, must agree with the server's
final status. No call may outlast its deadline. Exit code 3 for a violation. SERIATIM_BIN names the server's binary.
"""

import argparse
import asyncio
import contextlib
import itertools
import random
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "clients/python"))  # The driver uses its encoders.

from conformance.adapter import BOTH_APIS, LANGUAGES, Adapter, Failure, Json, StepError, build
from conformance.bad_network import BadNetwork
from conformance.handles import PATIENT, Client, Transaction
from conformance.ledger import OPENING_BALANCE, Ledger, Transfer
from conformance.servers import Cluster
from conformance.workload import Workload, options

from seriatim import messages
from seriatim.wire import u64

ACCOUNTS = 48
DEADLINES_MS = (400, 400, 20_000)
"""One for each caller of a language. The short ones pass during an election, which leaves commits in doubt."""
BAD_NETWORK_DEADLINES_MS = (1500, 4000, 20_000)
"""A frozen address alone takes a second."""
PASSING = ("conflict", "too-old", "expired", "not-in-progress", "unavailable", "unknown-outcome")
BUGS = {"undeclared-write": "a transfer declares only one of its two writes, so that updates are lost"}

Attempt = Callable[[Transaction], Awaitable[str | None]]


class Bank(Workload):
    FAULTS = ("leader", "client", "all members", "client", "paused leader", "follower", "client")
    COLUMNS = ("committed", "rolled back", "in doubt", "settled", "killed", "snapshots", "timed out", "late by, ms")

    def __init__(self, cluster: Cluster, network: BadNetwork | None, arguments: argparse.Namespace) -> None:
        super().__init__(cluster, arguments)
        self._network, self._addresses = network, (network or cluster).addresses
        self._undeclared_write = arguments.inject_bug is not None
        self._lateness_max_ms: float = arguments.lateness_max_ms
        self._ledger = Ledger(ACCOUNTS)
        self._finished: list[Transfer] = []

    async def _verify(self) -> None:
        await self._judge()
        for language, adapter in self._adapters.items():
            client = await Client.connect(adapter, self._cluster.addresses, timeout_ms=PATIENT)
            if await self._audit(language, client, PATIENT) != self._ledger.expected:
                raise Failure(f"{language}: the final balances differ from the sum of the committed transfers")

    async def _caller(self, language: str, adapter: Adapter, number: int) -> None:
        deadline_ms = (BAD_NETWORK_DEADLINES_MS if self._network else DEADLINES_MS)[number]
        options = {"label": language, "timeout_ms": deadline_ms, "async": language in BOTH_APIS and number == 1}
        client: Client | None = None
        for turn in itertools.takewhile(lambda _: not self._stopping, itertools.count()):
            try:
                if client is None:
                    with self._within(language, "connect", deadline_ms):
                        client = await Client.connect(adapter, self._addresses, **options)
                if turn % 4:
                    await self._transfer(language, client, deadline_ms if turn % 4 == 1 else None)
                else:
                    await self._audit(language, client, deadline_ms)
            except StepError as error:
                if error.kind not in PASSING:
                    raise Failure(f"{language}: {error}") from None
                self.counts[language]["timed out"] += error.kind == "unavailable"

    @contextlib.contextmanager
    def _within(self, language: str, call: str, deadline_ms: int) -> Iterator[None]:
        start, counts = time.monotonic(), self.counts[language]
        try:
            yield
        finally:
            late_ms = round((time.monotonic() - start) * 1000) - deadline_ms
            counts["late by, ms"] = max(counts["late by, ms"], late_ms)
            if late_ms > self._lateness_max_ms:
                raise Failure(f"{language}: a {call} ends {late_ms} ms after its deadline of {deadline_ms} ms")

    async def _audit(self, language: str, client: Client, deadline_ms: int) -> list[int]:
        with self._ledger.reading():
            with self._within(language, "snapshot", deadline_ms):
                snapshot = await client.snapshot()
            balances = [balance for _, balance in await self._ledger.read(snapshot, range(ACCOUNTS))]
        await snapshot.end()
        if sum(balances) != ACCOUNTS * OPENING_BALANCE:
            raise Failure(f"{language}: a snapshot has the sum {sum(balances)}, not {ACCOUNTS * OPENING_BALANCE}")
        self.counts[language]["snapshots"] += 1
        return balances

    async def _call_by_call(self, language: str, client: Client, deadline_ms: int, attempt: Attempt, store: str) -> None:
        with self._within(language, "begin", deadline_ms):
            tx = await client.begin(participants=[store])
        await attempt(tx)
        # The step also leaves the transaction's scope, which may take an abort.
        with self._within(language, "commit", 2 * deadline_ms):
            await tx.commit()

    async def _transfer(self, language: str, client: Client, timed_ms: int | None) -> None:
        """By the client's `run`; or by single calls, each of which must end within `timed_ms`."""
        accounts, amount = random.sample(range(ACCOUNTS), 2), random.randint(1, 50)
        attempts: dict[int, Transfer] = {}
        counts, store = self.counts[language], f"ledger-{client.adapter.number()}"

        async def attempt(tx: Transaction) -> str | None:
            for earlier in attempts.values():
                earlier.claims.add(False)  # Or the transfer would be made twice.
            transfer = attempts[tx.pointer] = Transfer(language, tx.pointer)
            read = await self._ledger.read(tx, accounts)
            for account, change, (version, balance) in zip(accounts, (-amount, amount), read):
                transfer.bases[account], transfer.amounts[account], transfer.balances[account] = (
                    version,
                    change,
                    balance + change,
                )
            await tx.change(writes=[f"konto/{account}" for account in accounts[self._undeclared_write :]])
            return None

        async def participant(call: Json) -> str | None:
            transfer = attempts.setdefault(int(call["pointer"]), Transfer(language, int(call["pointer"])))
            if call["method"] == "flush":
                self._ledger.flush(transfer)
                return None
            transfer.claims.add(call["method"] == "committed")
            if call["method"] == "rollback":
                counts["rolled back"] += 1
                if random.random() < 0.1:
                    return "the store is away"  # The writes stay, and snapshots must hide them.
                self._ledger.roll_back(transfer)
            return None

        client.adapter.callees[store] = participant
        try:
            with self._ledger.reading():
                if timed_ms is None:
                    await client.run(attempt, participants=[store])
                else:
                    await self._call_by_call(language, client, timed_ms, attempt, store)
            attempts[max(attempts)].claims.add(True)
            self._ledger.acknowledged(attempts[max(attempts)])
            counts["committed"] += 1
        except StepError as error:
            if error.kind == "unknown-outcome":
                counts["in doubt"] += 1
                transfer = attempts[int(error.fields["pointer"])]
                transfer.claims.add(await client.settle(transfer.pointer, timeout_ms=PATIENT) == "committed")
                counts["settled"] += 1
            elif attempts and error.fields["outcome"] != "unknown":
                attempts[max(attempts)].claims.add(error.fields["outcome"] == "committed")
            raise
        finally:
            del client.adapter.callees[store]
            self._finished += attempts.values()

    async def _judge(self) -> None:
        """Asks the server about the transfers that their clients have left, before it forgets their outcomes."""
        transfers, self._finished = self._finished, []
        while transfers:
            with contextlib.suppress(OSError):  # The leader has changed.
                pointers = b"".join(u64(transfer.pointer) for transfer in transfers)
                reply = await (await self._cluster.leader()).ask(messages.Op.SETTLE, pointers)
                for transfer in transfers:
                    self._ledger.judge(transfer, messages.read_status(reply).state.name.lower())
                return

    async def _inject(self, fault: str) -> None:
        await self._judge()
        await super()._inject(fault)


async def check(arguments: argparse.Namespace, directory: Path) -> int:
    cluster, network = Cluster(directory), BadNetwork()
    try:
        await cluster.start()
        if arguments.bad_network:
            await network.start(cluster)
        bank = Bank(cluster, network if arguments.bad_network else None, arguments)
        try:
            await (bank.run(network.disturb()) if arguments.bad_network else bank.run())
        except Failure as failure:
            print(f"violation: {failure}")
            return 3
    finally:
        await network.kill()
        await cluster.kill()
    bank.faults += Counter({"cut connection": network.cuts})
    return bank.report()


def main() -> int:
    parser = options(__doc__, LANGUAGES, BUGS)
    parser.add_argument("--bad-network", action="store_true", help="slow lookups, frozen first addresses, cut connections")
    parser.add_argument("--lateness-max-ms", type=float, default=1000, help="what a busy machine may add to a deadline")
    arguments = parser.parse_args()
    for language in [] if arguments.no_build else arguments.clients:
        build(language)
    with tempfile.TemporaryDirectory(prefix="seriatim-bank-") as directory:
        return asyncio.run(check(arguments, Path(directory)))


if __name__ == "__main__":
    sys.exit(main())
