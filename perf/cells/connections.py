"""Prints the peak resident memory of a table server with idle and busy connections. Exit code 3 unless it is below 500 MiB.

Each connection is a Python client. An idle one has made one transfer, and a busy one makes them without a pause. The table server has a
sequencer and three Redis servers, and 100 000 accounts in its cache. The default of --secs outlasts the snapshot age of 60 s.
"""

import argparse
import asyncio
import contextlib
import os
import random
import resource
import time
from typing import Any

import kit

from perf.rounds import disturbance, fail, memory_mib, print_table, rounded, row, steal_since
from perf.runner.run import Run, common_flags
from perf.runner.servers import ACCOUNTS, Servers
from seriatim import aio

BRIEF = ["--idle 20 --busy 4 --secs 0.2"]
GOAL_MIB = 500


def parse(words: list[str]) -> argparse.Namespace:
    parser = common_flags(__doc__, secs=90)
    parser.add_argument("--idle", type=int, default=10_000)
    parser.add_argument("--busy", type=int, default=1000)
    options = parser.parse_args(words)
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    if files_max < options.idle + options.busy + 500:
        parser.error(f"the limit of {files_max} open files is too low: raise `ulimit -Hn`")
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    return options


async def transfer(tx: Any) -> None:
    keys = [ACCOUNTS.key(number) for number in random.sample(range(ACCOUNTS.rows), 2)]
    for key, value, change in zip(keys, await tx.get_many(ACCOUNTS.name, keys), (-1, 1)):
        tx.put(ACCOUNTS.name, key, str(int(value) + change))


async def hold_connections(run: Run, servers: Servers) -> list[str]:
    """Returns the rows for no connections, for idle connections only, and for idle and busy connections."""
    server, ticks, rows = servers.table_server(), kit.machine_ticks(), []

    def report(idle: int, busy: int = 0, per_second: float = 0) -> None:
        files = len(os.listdir(f"/proc/{server.process.pid}/fd"))
        if files < idle + busy:
            fail("the table server has closed connections")
        resident, peak = memory_mib(server, "VmRSS"), memory_mib(server, "VmHWM")
        memory = round(resident), round(peak), run.verdict(peak < GOAL_MIB)
        rows.append(row(idle, busy, rounded(per_second), files, *memory, disturbance([steal_since(ticks)])))

    async with contextlib.AsyncExitStack() as stack:
        slots = asyncio.Semaphore(100)

        async def connect() -> Any:
            async with slots:
                db = await stack.enter_async_context(aio.open_tables(servers.address, timeout=60))
                await db.run(transfer)
                return db

        async def work(db: Any) -> int:
            transfers = 0
            while time.monotonic() < start + run.options.secs:
                await db.run(transfer)
                transfers += 1
            return transfers

        report(idle=0)
        clients = await asyncio.gather(*(connect() for _ in range(run.options.idle + run.options.busy)))
        report(idle=len(clients))
        start = time.monotonic()
        transfers = sum(await asyncio.gather(*map(work, clients[run.options.idle :])))
        report(run.options.idle, run.options.busy, transfers / (time.monotonic() - start))
    return rows


def measure(run: Run) -> None:
    side = run.start("three-valkeys-default")
    side.servers.load(ACCOUNTS)
    side.check_sum(ACCOUNTS)  # This also fills the table server's cache.
    rows = asyncio.run(hold_connections(run, side.servers))
    side.check_sum(ACCOUNTS)
    print_table(f"idle | busy | transfers a second | open files | resident, MiB | peak, MiB | < {GOAL_MIB} MiB", rows)
