"""What `bank.py` and `table_bank.py` share: programs that keep calling, faults in turn, and the report."""

import argparse
import asyncio
import itertools
import random
import signal
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Coroutine, Sequence
from typing import Any

from .adapter import Adapter, AdapterExited, Failure
from .servers import Cluster, until

CALLERS = 3
"""In each program."""
KV = "kv"
"""The program that uses `seriatim-kv`. The others are named after their languages."""


def language_of(program: str) -> str:
    return "rust" if program == KV else program


def options(description: str | None, programs: Sequence[str], bugs: dict[str, str]) -> argparse.ArgumentParser:
    """`bugs` has a description for the name of each injected bug."""
    described = "; ".join(f"{name}: {description}" for name, description in bugs.items())
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clients", nargs="+", choices=programs, default=list(programs))
    parser.add_argument("--secs", type=float, default=600)
    parser.add_argument("--kill-every", type=float, default=2, metavar="SECS", help="the mean pause between faults")
    parser.add_argument("--inject-bug", choices=list(bugs), help=f"a bug that the check must find. {described}")
    parser.add_argument("--no-build", action="store_true", help="use the adapters that are in target/clients")
    return parser


class Workload(ABC):
    FAULTS: tuple[str, ...]
    COLUMNS: tuple[str, ...]

    def __init__(self, cluster: Cluster, arguments: argparse.Namespace) -> None:
        self._cluster, self._arguments = cluster, arguments
        self._adapters: dict[str, Adapter] = {}
        self._victims = itertools.cycle(arguments.clients)
        self._stopping = False
        self.counts = {program: Counter[str]() for program in arguments.clients}
        self.faults = Counter[str]()

    @abstractmethod
    async def _caller(self, program: str, adapter: Adapter, number: int) -> None:
        """Makes calls until `_stopping`."""

    @abstractmethod
    async def _verify(self) -> None:
        """Runs after the last caller has ended."""

    async def run(self, *beside: Coroutine[Any, Any, None]) -> None:
        tasks = [asyncio.create_task(each) for each in (*map(self._process, self.counts), self._inject_faults())]
        work = asyncio.gather(*tasks)
        tasks += map(asyncio.create_task, beside)
        try:
            await asyncio.wait_for(work, self._arguments.secs + 180)
            await self._verify()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            for adapter in self._adapters.values():
                await adapter.kill()

    async def _process(self, program: str) -> None:
        """Runs a program's adapter, and a new one whenever it was killed."""

        async def caller(adapter: Adapter, number: int) -> None:
            try:
                await self._caller(program, adapter, number)
            except AdapterExited as error:
                if self._adapters.get(program) is adapter:
                    raise Failure(f"{program}: the adapter exited: {error}") from None

        while True:
            adapter = self._adapters[program] = await Adapter.start(language_of(program))
            await asyncio.gather(*(caller(adapter, number) for number in range(CALLERS)))
            if self._adapters.get(program) is adapter:
                return

    async def _all_commit(self) -> None:
        before = {program: counts["committed"] for program, counts in self.counts.items()}
        for program in self.counts:

            async def has_committed(program: str = program) -> bool:
                return self.counts[program]["committed"] > before[program]

            await until(f"{program} commits", has_committed, 90)

    async def _inject_faults(self) -> None:
        await self._all_commit()  # A busy machine could spend a short run on starting them.
        for counts in self.counts.values():
            counts.clear()
        clock = asyncio.get_running_loop().time
        end = clock() + self._arguments.secs
        for fault in itertools.cycle(self.FAULTS):
            await asyncio.sleep(random.uniform(0.5, 1.5) * self._arguments.kill_every)
            if clock() > end:
                break
            self.faults[fault] += 1
            await self._inject(fault)
            await self._cluster.leader()
        await self._stop()

    async def _stop(self) -> None:
        self._stopping = True

    async def _inject(self, fault: str) -> None:
        if fault == "client":
            program = next(self._victims)
            if (adapter := self._adapters.pop(program, None)) is not None:
                self.counts[program]["killed"] += 1
                await adapter.kill()
            return
        members, leader = self._cluster.members, await self._cluster.leader()
        if fault == "paused leader":
            leader.send(signal.SIGSTOP)
            await asyncio.sleep(random.uniform(0.2, 2.5))
            leader.send(signal.SIGCONT)
        else:
            follower = random.choice([member for member in members if member is not leader])
            killed = {"leader": [leader], "follower": [follower], "all members": members}[fault]
            await asyncio.gather(*(member.kill() for member in killed))
            await asyncio.sleep(random.uniform(0, 1))
            await asyncio.gather(*map(self._cluster.restart, killed))

    def report(self) -> int:
        """Prints the counts of a run without a violation, and returns the exit code."""
        print(f"{'':8}" + "".join(f"{column:>13}" for column in self.COLUMNS))
        for program, counts in self.counts.items():
            print(f"{program:8}" + "".join(f"{counts[column]:13}" for column in self.COLUMNS))
        print("faults:", ", ".join(f"{fault} {count}" for fault, count in self.faults.items()))
        if idle := [program for program, counts in self.counts.items() if not counts["committed"]]:
            print("no commits by", *idle)
            return 1
        print(f"{self._arguments.secs:g} s: every sum, every outcome and the final balances are right")
        return 0
