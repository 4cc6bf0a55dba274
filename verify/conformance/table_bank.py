#!/usr/bin/env python3
"""All clients and a seriatim-kv program transfer money in the same tables, while every process is killed in turn.

There are two table servers, a cluster of three, and three Redis servers. Every snapshot must have the right sum, and all acknowledged
commits. The tables must hold each acknowledged transfer once and no refused one, every commit in doubt must be settled, and the history
must pass `seriatim check history`. Exit code 3 for a violation. SERIATIM_BIN and SERIATIM_REDIS_SERVER name the servers' binaries.
"""

import argparse
import asyncio
import contextlib
import itertools
import random
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "clients/python"))  # The driver uses its encoders.

from conformance.adapter import BOTH_TABLE_APIS, LANGUAGES, Adapter, Failure, StepError, build
from conformance.handles import PATIENT
from conformance.journal import ACCOUNTS, OPENED, Account, Attempt, Journal, accounts
from conformance.servers import BINARY, Deployment, command, until
from conformance.tables import RETHROW, Scope, Tables
from conformance.workload import CALLERS, KV, Workload, language_of, options

DEADLINES_MS = (400, 400, 20_000)
"""One for each caller of a program. The short ones pass during an election, which leaves commits in doubt."""
PASSING = ("conflict", "lost", "unavailable", "store", "unknown-outcome")
BUGS = {
    "half-transfer": "a transfer takes nothing from the payer, which the sums show",
    "denied-commit": "a committed transfer is reported as refused, which the receipts show",
    "write-skew": "a transfer with default options runs under snapshot isolation, which the history shows",
}


class TableBank(Workload):
    FAULTS = (
        *("table server", "client", "store", "leader", "client", "table server", "store", "client", "follower", "store"),
        *("all table servers", "client", "all members", "client", "paused leader"),
    )
    COLUMNS = ("committed", "repeated", "in doubt", "settled", "killed", "snapshots", "failed")

    def __init__(self, servers: Deployment, directory: Path, arguments: argparse.Namespace) -> None:
        super().__init__(servers.cluster, arguments)
        self._servers, self._history, self._journal = servers, directory / "history.jsonl", Journal()
        self._next_table_server, self._next_store = itertools.cycle(servers.tables), itertools.cycle(servers.stores)
        self._in_doubt: dict[str, dict[str, Attempt]] = {program: {} for program in self.counts}
        """By program and pointer. They outlast the program's process."""
        self._committing = asyncio.Event()

    async def open_accounts(self) -> None:
        program = self._arguments.clients[0]
        adapter = await Adapter.start(language_of(program))
        try:
            await (await self._open(program, adapter)).put(**dict.fromkeys(ACCOUNTS, str(OPENED)))
        finally:
            await adapter.kill()

    async def _open(self, program: str, adapter: Adapter, deadline_ms: int = PATIENT, futures: bool = False) -> Tables:
        db = Tables(adapter, "accounts")
        if program == KV:
            return await db.open("open_kv", self._cluster.addresses, stores=self._servers.stores_file, label=program)
        addresses = [server.address for server in random.sample(self._servers.tables, 2)]
        return await db.open("open_tables", addresses, label=program, timeout_ms=deadline_ms, **{"async": futures})

    async def _caller(self, program: str, adapter: Adapter, number: int) -> None:
        db: Tables | None = None
        period = len(self.counts) * CALLERS / self._arguments.rate
        while not self._stopping:
            try:
                db = db or await self._open(program, adapter, DEADLINES_MS[number], program in BOTH_TABLE_APIS and number == 1)
                await self._settle(program, adapter)
                await (self._audit if random.random() < 0.2 else self._transfer)(program, db)
            except StepError as error:
                if error.kind not in PASSING:
                    raise Failure(f"{program}: {error}") from None
                self.counts[program]["failed"] += 1
            await asyncio.sleep(-time.monotonic() % period)  # All start together, so that they contend at any rate.

    async def _audit(self, program: str, db: Tables) -> None:
        newest, view = self._journal.newest, await db.snapshot()
        try:
            rows = await view.scan() if random.random() < 0.5 else zip(ACCOUNTS, await view.get_many(*ACCOUNTS))
        except StepError:
            await view.end(RETHROW)
            raise
        self._journal.audited(program, accounts(program, rows, newest))
        self.counts[program]["snapshots"] += 1
        await view.end()

    async def _write(self, program: str, tx: Scope, keys: list[str], serializable: bool, newest: dict[str, int]) -> Attempt:
        read, amount = accounts(program, zip(keys, await tx.get_many(*keys)), newest), random.randint(1, 50)
        attempt = self._journal.attempt(program, serializable, read, {keys[0]: -amount, keys[1]: amount})
        for key, change in attempt.amounts.items():
            change *= change > 0 or self._arguments.inject_bug != "half-transfer"
            await tx.put(**{key: str(Account(read[key].balance + change, attempt.number))})
        await tx.do("put", table="receipts", keys=[str(attempt.number)], value="")
        return attempt

    async def _transfer(self, program: str, db: Tables) -> None:
        """Most have the default options, and some of those read further accounts, which would allow write skew."""
        counts, bug, newest = self.counts[program], self._arguments.inject_bug, self._journal.newest
        size, serializable = random.choice(((2, False), (2, True), (16, True)))
        keys = random.sample(ACCOUNTS, size)
        tx = await (db.run() if serializable and bug != "write-skew" else db.run(serializable=False))
        while True:
            try:
                attempt = await self._write(program, tx, keys, serializable, newest)
            except StepError:
                await tx.retry(RETHROW)
                continue
            attempt.committed = None
            self._committing.set()
            try:
                repeated = await tx.is_repeated()
            except StepError as error:
                if error.kind == "unknown-outcome":
                    counts["in doubt"] += 1
                    self._in_doubt[program][error.fields["pointer"]] = attempt
                else:
                    self._journal.told(attempt, False)
                raise
            self._journal.told(attempt, not repeated and bug != "denied-commit")
            counts["repeated" if repeated else "committed"] += 1
            if not repeated:
                return

    async def _settle(self, program: str, adapter: Adapter) -> None:
        """Through any table server, also for `seriatim-kv`. Several callers may ask, and must get the same answer."""
        for pointer, attempt in list(self._in_doubt[program].items()):
            db = await self._open(language_of(program), adapter)
            try:
                self._journal.told(attempt, await db.settle(pointer))
            except StepError as error:
                raise Failure(f"{program}: an outcome stays in doubt: {error}") from None
            self.counts[program]["settled"] += self._in_doubt[program].pop(pointer, None) is not None
            await db.close()

    async def _inject(self, fault: str) -> None:
        if fault == self.FAULTS[-1]:
            await self._all_commit()
        self._committing.clear()
        with contextlib.suppress(asyncio.TimeoutError):  # At a low rate, few faults would hit a commit by chance.
            await asyncio.wait_for(self._committing.wait(), 2)
        await asyncio.sleep(random.uniform(0, 0.005))
        if fault == "store":
            store = next(self._next_store)
            store.kill()
            await asyncio.sleep(random.uniform(0, 1))
            await self._servers.restart(store)
        elif "table server" in fault:
            killed = [next(self._next_table_server)] if fault == "table server" else self._servers.tables
            await asyncio.gather(*(server.kill() for server in killed))
            await asyncio.sleep(random.uniform(0, 1))
            await asyncio.gather(*(server.start() for server in killed))
        else:
            await super()._inject(fault)

    async def _stop(self) -> None:
        await self._all_commit()
        await super()._stop()

    async def _verify(self) -> None:
        async def is_released() -> bool:
            listed = await command("feed", "ls", "--addr", ",".join(self._cluster.addresses))
            return listed is not None and not listed["feeds"][0]["bytes"]

        for program, adapter in self._adapters.items():
            await self._settle(program, adapter)
        # Without the feed's entries and the servers' caches, the last reads show what the stores have.
        await until("the stores have every commit", is_released, 60)
        for server in self._servers.tables:
            await server.kill()
            await server.start()
        for program, adapter in self._adapters.items():
            view = await (await self._open(program, adapter)).snapshot(lifetime_ms=10 * PATIENT)
            final = accounts(program, await view.scan(), self._journal.newest)
            self._journal.judge(program, final, {int(key) for key, _ in await view.scan(table="receipts")})
            await view.end()
        self._history.write_text("\n".join(self._journal.history()))
        checker = await asyncio.create_subprocess_exec(BINARY, "check", "history", "--examples", "1", self._history)
        if await checker.wait() == 3:
            raise Failure("the history has anomalies")
        if checker.returncode:
            raise subprocess.CalledProcessError(checker.returncode, "seriatim check history")


async def check(arguments: argparse.Namespace, directory: Path) -> int:
    servers = Deployment(directory)
    try:
        bank = TableBank(await servers.start(), directory, arguments)
        await bank.open_accounts()
        try:
            await bank.run()
        except Failure as failure:
            print(f"violation: {failure}")
            return 3
    finally:
        await servers.kill()
        if arguments.keep:
            shutil.copytree(directory, arguments.keep / directory.name)
    return bank.report()


def main() -> int:
    parser = options(__doc__, (*LANGUAGES, KV), BUGS)
    parser.add_argument("--rate", type=float, default=100, help="the most transactions a second, of all programs together")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="copy the history and the servers' files there at the end")
    arguments = parser.parse_args()
    if arguments.rate <= 0:
        parser.error("--rate must be above 0")
    for language in [] if arguments.no_build else sorted(set(map(language_of, arguments.clients))):
        build(language)
    with tempfile.TemporaryDirectory(prefix="seriatim-bank-") as directory:
        return asyncio.run(check(arguments, Path(directory)))


if __name__ == "__main__":
    sys.exit(main())
