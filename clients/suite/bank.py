#!/usr/bin/env python3
"""All clients transfer money on one store of accounts, while cluster members and the clients' processes are killed.

Every snapshot must have the right sum. Every outcome that a client reports, and every rollback, must agree with the server's
final status. Exit code 3 for a violation. SERIATIM_BIN names the server's binary.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import itertools
import random
import signal
import sys
import tempfile
from collections import Counter
from pathlib import Path
from typing import Optional

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "python"))  # The driver uses its encoders.

from conformance.adapter import BOTH_APIS, LANGUAGES, Adapter, AdapterExited, Failure, Json, StepError, build
from conformance.handles import Client, Transaction
from conformance.ledger import OPENING_BALANCE, Ledger, Transfer
from conformance.servers import Cluster

from seriatim import messages
from seriatim.wire import u64

ACCOUNTS = 48
DEADLINES_MS = (400, 400, 20_000)
"""One for each caller of a language. The short ones pass during an election, which leaves commits in doubt."""
PASSING = ("conflict", "too-old", "expired", "not-in-progress", "unavailable", "unknown-outcome")
COLUMNS = ("committed", "rolled back", "in doubt", "settled", "killed", "snapshots")


class Bank:
    def __init__(self, cluster: Cluster, languages: list[str], undeclared_write: bool) -> None:
        self._cluster, self._languages, self._undeclared_write = cluster, languages, undeclared_write
        self._ledger = Ledger(ACCOUNTS)
        self._adapters: dict[str, Adapter] = {}
        self._finished: list[Transfer] = []
        self._stopping = False
        self.counts = {language: Counter[str]() for language in languages}
        self.faults = Counter[str]()

    async def run(self, seconds: float, pause: float) -> None:
        tasks = [asyncio.create_task(self._process(language)) for language in self._languages]
        tasks.append(asyncio.create_task(self._inject_faults(seconds, pause)))
        try:
            await asyncio.wait_for(asyncio.gather(*tasks), seconds + 180)
            await self._judge()
            for language, adapter in self._adapters.items():
                if (
                    await self._audit(language, await Client.connect(adapter, self._cluster.addresses))
                    != self._ledger.expected
                ):
                    raise Failure(f"{language}: the final balances differ from the sum of the committed transfers")
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            for adapter in self._adapters.values():
                await adapter.kill()

    async def _process(self, language: str) -> None:
        """Runs a language's adapter, and a new one whenever it was killed."""
        while True:
            adapter = self._adapters[language] = await Adapter.start(language)
            callers = (self._caller(language, adapter, number) for number in range(len(DEADLINES_MS)))
            await asyncio.gather(*callers)
            if self._adapters.get(language) is adapter:
                return

    async def _caller(self, language: str, adapter: Adapter, number: int) -> None:
        options = {"label": language, "timeout_ms": DEADLINES_MS[number], "async": language in BOTH_APIS and number == 1}
        client: Optional[Client] = None
        for turn in itertools.takewhile(lambda _: not self._stopping, itertools.count()):
            try:
                client = client or await Client.connect(adapter, self._cluster.addresses, **options)
                await (self._transfer(language, client) if turn % 4 else self._audit(language, client))
            except StepError as error:
                if error.kind not in PASSING:
                    raise Failure(f"{language}: {error}") from None
            except AdapterExited as error:
                if self._adapters.get(language) is adapter:
                    raise Failure(f"{language}: the adapter exited: {error}") from None
                return

    async def _audit(self, language: str, client: Client) -> list[int]:
        with self._ledger.reading():
            snapshot = await client.snapshot()
            balances = [balance for _, balance in await self._ledger.read(snapshot, range(ACCOUNTS))]
        await snapshot.end()
        if sum(balances) != ACCOUNTS * OPENING_BALANCE:
            raise Failure(f"{language}: a snapshot has the sum {sum(balances)}, not {ACCOUNTS * OPENING_BALANCE}")
        self.counts[language]["snapshots"] += 1
        return balances

    async def _transfer(self, language: str, client: Client) -> None:
        accounts, amount = random.sample(range(ACCOUNTS), 2), random.randint(1, 50)
        attempts: dict[int, Transfer] = {}
        counts, store = self.counts[language], f"ledger-{client.adapter.number()}"

        async def attempt(tx: Transaction) -> Optional[str]:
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

        async def participant(call: Json) -> Optional[str]:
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
                await client.run(attempt, participants=[store])
            attempts[max(attempts)].claims.add(True)
            self._ledger.acknowledged(attempts[max(attempts)])
            counts["committed"] += 1
        except StepError as error:
            if error.kind == "unknown-outcome":
                counts["in doubt"] += 1
                transfer = attempts[int(error.fields["pointer"])]
                transfer.claims.add(await client.settle(transfer.pointer, timeout_ms=60_000) == "committed")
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

    async def _inject_faults(self, seconds: float, pause: float) -> None:
        cluster, clock = self._cluster, asyncio.get_running_loop().time
        end, victims = clock() + seconds, itertools.cycle(self._languages)
        for fault in itertools.cycle(("leader", "client", "all members", "client", "paused leader", "follower", "client")):
            await asyncio.sleep(random.uniform(0.5, 1.5) * pause)
            if clock() > end:
                break
            await self._judge()
            leader = await cluster.leader()
            self.faults[fault] += 1
            if fault == "client":
                language = next(victims)
                if (adapter := self._adapters.pop(language, None)) is not None:
                    self.counts[language]["killed"] += 1
                    await adapter.kill()
            elif fault == "paused leader":
                leader.send(signal.SIGSTOP)
                await asyncio.sleep(random.uniform(0.2, 2.5))
                leader.send(signal.SIGCONT)
            else:
                follower = random.choice([member for member in cluster.members if member is not leader])
                killed = {"leader": [leader], "follower": [follower], "all members": cluster.members}[fault]
                await asyncio.gather(*(member.kill() for member in killed))
                await asyncio.sleep(random.uniform(0, 1))
                await asyncio.gather(*map(cluster.restart, killed))
            await cluster.leader()
        self._stopping = True


async def check(arguments: argparse.Namespace, directory: Path) -> int:
    cluster = Cluster(directory)
    bank = Bank(cluster, arguments.clients, arguments.inject_bug is not None)
    try:
        await cluster.start()
        try:
            await bank.run(arguments.secs, arguments.kill_every)
        except Failure as failure:
            print(f"violation: {failure}")
            return 3
    finally:
        await cluster.kill()
    print(f"{'':8}" + "".join(f"{column:>13}" for column in COLUMNS))
    for language, counts in bank.counts.items():
        print(f"{language:8}" + "".join(f"{counts[column]:13}" for column in COLUMNS))
    print("faults:", ", ".join(f"{fault} {count}" for fault, count in bank.faults.items()))
    if idle := [language for language, counts in bank.counts.items() if not counts["committed"]]:
        print("no commits by", *idle)
        return 1
    print(f"{arguments.secs:g} s: every sum, every outcome and the final balances are right")
    return 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clients", nargs="+", choices=LANGUAGES, default=list(LANGUAGES))
    parser.add_argument("--secs", type=float, default=600)
    parser.add_argument("--kill-every", type=float, default=2, metavar="SECS", help="the mean pause between faults")
    parser.add_argument("--inject-bug", choices=["undeclared-write"], help="to see that the check finds it")
    parser.add_argument("--no-build", action="store_true", help="use the adapters that are in target/clients")
    arguments = parser.parse_args()
    for language in [] if arguments.no_build else arguments.clients:
        build(language)
    with tempfile.TemporaryDirectory(prefix="seriatim-bank-") as directory:
        return asyncio.run(check(arguments, Path(directory)))


if __name__ == "__main__":
    sys.exit(main())
