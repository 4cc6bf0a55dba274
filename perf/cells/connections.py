#!/usr/bin/env python3
"""Prints the peak resident memory of a table server with idle and busy connections. Exit code 3 unless it is below 500 MiB.

Each connection is a Python client. An idle one has made one transfer, and a busy one makes them without a pause. The table server has a
sequencer and three Redis servers, and 100 000 accounts in its cache.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import random
import resource
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from accounts import ACCOUNTS, ROOT, OnStores, on_three_redis
from perf.rounds import memory_mib

from seriatim import aio

GOAL_MIB = 500


async def transfer(tx: Any) -> None:
    keys = [ACCOUNTS.key(number) for number in random.sample(range(ACCOUNTS.rows), 2)]
    for key, value, change in zip(keys, await tx.get_many(ACCOUNTS.name, keys), (-1, 1)):
        tx.put(ACCOUNTS.name, key, str(int(value) + change))


async def measure(accounts: OnStores, arguments: argparse.Namespace) -> float:
    """The peak in MiB."""
    process = Path(f"/proc/{accounts.server.process.pid}")

    def report(when: str, connections: int) -> float:
        files = len(os.listdir(process / "fd"))
        now, peak = memory_mib(accounts.server, "VmRSS"), memory_mib(accounts.server, "VmHWM")
        print(f"{when}: {now:.0f} MiB resident, peak {peak:.0f} MiB, {files} open files", flush=True)
        if files < connections:
            sys.exit("the table server has closed connections")
        return peak

    async with contextlib.AsyncExitStack() as stack:
        slots = asyncio.Semaphore(100)

        async def connect() -> Any:
            async with slots:
                db = await stack.enter_async_context(aio.open_tables(accounts.address, timeout=60))
                await db.run(transfer)
                return db

        async def work(db: Any) -> None:
            while time.monotonic() < start + arguments.secs:
                await db.run(transfer)

        report("at the start", 0)
        clients = await asyncio.gather(*(connect() for _ in range(arguments.idle + arguments.busy)))
        report(f"{len(clients)} idle", len(clients))
        before, start = accounts.commits(), time.monotonic()
        await asyncio.gather(*map(work, clients[arguments.idle :]))
        rate = (accounts.commits() - before) / (time.monotonic() - start)
        return report(f"{arguments.idle} idle, {arguments.busy} busy with {rate:.0f} transfers/s", len(clients))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seriatim", type=Path, default=ROOT / "target/release/seriatim", help="the server's binary")
    parser.add_argument("--dir", type=Path, default=ROOT / "target", help="where the servers keep their files")
    parser.add_argument("--idle", type=int, default=10_000)
    parser.add_argument("--busy", type=int, default=1000)
    parser.add_argument("--secs", type=float, default=90, help="the default outlasts the snapshot age of 60 s")
    arguments = parser.parse_args()
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    if files_max < arguments.idle + arguments.busy + 500:
        parser.error(f"the limit of {files_max} open files is too low: raise `ulimit -Hn`")
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with tempfile.TemporaryDirectory(prefix="seriatim-bench-", dir=arguments.dir) as data, contextlib.ExitStack() as stack:
        accounts = on_three_redis(stack, Path(data), arguments.seriatim, snapshot_age_secs=None)
        accounts.load(ACCOUNTS)
        was_right = accounts.has_right_sum(ACCOUNTS)
        peak = asyncio.run(measure(accounts, arguments))
        if not (was_right and accounts.has_right_sum(ACCOUNTS)):
            sys.exit("the sum of the accounts is wrong")
    print(f"peak resident memory: {peak:.0f} MiB; the goal is below {GOAL_MIB}" + "  MISSED" * (peak >= GOAL_MIB))
    return 3 if peak >= GOAL_MIB else 0


if __name__ == "__main__":
    sys.exit(main())
