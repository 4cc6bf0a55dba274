#!/usr/bin/env python3
"""Measures each client in turn against Redis' client of the same language. Exit code 3 if a goal is missed.

Each language has a program `bench SIDE ADDRESS CALLERS WARMUP_SECS SECS`, which prints per_second, p50_us and p99_us as JSON.
Each caller loops, with a new 16-byte key every time. The sides:

  run    `run` with one write, on a client that all callers share: a begin and a durable commit
  chain  the same in a chain for each caller
  redis  one SET, with `appendfsync always`

With --transfer, each caller moves 1 between two random accounts of 100 000. SERIATIM_REDIS_SERVER names the Redis of both sides:

  transfer  `run` with `get_many` and two puts: a table server, a sequencer, and three Redis servers with `appendfsync everysec`
  watch     WATCH and MGET, then MULTI, MSET and EXEC: one Redis with `appendfsync always`

Deferred work counts as time, as in "Method" of perf/RESULTS.md; "load only" is the ratio without it. A wrong sum gives exit code 1.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import itertools
import json
import os
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator, Mapping
from pathlib import Path
from statistics import median
from typing import Callable

sys.path[1:1] = [str(Path(__file__).resolve().parents[2] / folder) for folder in ("", "verify/kit")]
import kit
from accounts import ACCOUNTS, ROOT, Accounts, InRedis, OnStores, Table, data_directory, on_three_redis
from perf.rounds import (
    Figures,
    alternate,
    charged,
    header,
    median_of,
    medians,
    ratios,
    rounded,
    row,
    steal,
    steal_since,
    with_range,
)

CLIENTS = {
    "rust": "Rust",
    "java": "Java",
    "go": "Go",
    "node": "Node",
    "python": "Python, threads",
    "asyncio": "Python, asyncio",
}
SIDES = ("run", "redis", "chain")
WARMUP_SECONDS = defaultdict(lambda: 0.3, java=10.0, node=5.0)
"""Longer where a compiler runs beside the load."""
GOAL = 0.5
TRANSFER_GOALS = {1: 0.7, 64: 1.0}
"""By the number of callers."""


@contextlib.contextmanager
def server(side: str, binary: Path, directory: Path) -> Iterator[str]:
    """A new server for each measurement, so that none inherits another's data or background work."""
    with tempfile.TemporaryDirectory(prefix="seriatim-bench-", dir=directory) as data:
        if side == "redis":
            port = kit.reserved_address().split(":")[1]  # To Redis, port 0 means no TCP.
            options = f"--bind 127.0.0.1 --port {port} --appendonly yes --appendfsync always --auto-aof-rewrite-percentage 0"
            with kit.redis(Path(data, "log"), *options.split()):
                yield f"127.0.0.1:{port}"
        else:
            with kit.Server(binary, Path(data, "data"), "--admin", "off").start() as ours:
                yield ours.address


def bench(client: str, side: str, address: str, callers: int, seconds: float) -> Figures:
    command = [ROOT / "target/clients" / client / "bench", side, address, callers, WARMUP_SECONDS[client], seconds]
    before = kit.machine_ticks()
    return dict(json.loads(subprocess.check_output(list(map(str, command)))), steal=steal_since(before))


def measure(client: str, side: str, callers: int, arguments: argparse.Namespace) -> Figures:
    with server(side, arguments.seriatim, arguments.dir) as address:
        return bench(client, side, address, callers, arguments.secs)


def turn(accounts: Accounts, idle: float, load: Callable[[], Figures]) -> Figures:
    """One load and its deferred work. The CPU time is in microseconds for each operation, those of the warm-up included."""
    start, ticks, client_start = accounts.clocks(), kit.machine_ticks(), sum(os.times()[2:4])
    figures = load()
    loaded, stolen = accounts.since(start), steal_since(ticks)
    client = sum(os.times()[2:4]) - client_start
    accounts.finish()
    whole = accounts.since(start)
    figures |= {name: whole[name] / figures["operations"] * 1e6 for name in whole if name != "time"}
    figures |= {"client": client / figures["operations"] * 1e6, "steal": stolen, "load_only": figures["per_second"]}
    deferred = max(0, whole["servers"] - loaded["servers"] - idle * (whole["time"] - loaded["time"]))
    busy = (loaded["servers"] + client) / loaded["time"]
    return figures | {"per_second": charged(figures["per_second"], deferred / figures["operations"], busy)}


def check_sums(sides: Mapping[str, Accounts], table: Table) -> None:
    for name, side in sides.items():
        if not side.has_right_sum(table):
            sys.exit(f"the sum of the table {table.name} is wrong on the side {name}")


def report_transfers(callers: int, client: str, ours: list[Figures], theirs: list[Figures]) -> bool:
    """Returns True if the goal is missed."""
    each, goal = ratios(ours, theirs), TRANSFER_GOALS.get(callers, 0)
    rates = medians(ours, "per_second"), medians(theirs, "per_second"), with_range(each)
    target = f"≥ {goal}: {'missed' if median(each) < goal else 'met'}" if goal else "-"
    p99 = f"{medians(ours, 'p99_us')}, {medians(theirs, 'p99_us')}"
    cpu = f"{medians(ours, 'tables', 'sequencer', 'stores')}; {medians(theirs, 'stores')}"
    load_only = f"{median(ratios(ours, theirs, 'load_only')):.2f}"
    print(row(callers, CLIENTS[client], *rates, target, p99, cpu, load_only, steal(ours, theirs)), flush=True)
    return median(each) < goal


def compare_transfers(arguments: argparse.Namespace) -> int:
    missed = False
    with data_directory(arguments.dir) as data, contextlib.ExitStack() as stack:
        sides: dict[str, OnStores | InRedis] = {
            "transfer": on_three_redis(stack, data, arguments.seriatim),
            "watch": InRedis(stack, data),
        }
        for accounts in sides.values():
            accounts.load(ACCOUNTS)
            accounts.finish()
        check_sums(sides, ACCOUNTS)  # It also fills the table server's cache.
        idle = {side: accounts.idle_processors(4)["servers"] for side, accounts in sides.items()}

        def load(callers: int, client: str, side: str) -> Figures:
            before, figures = sides[side].commits(), bench(client, side, sides[side].address, callers, arguments.secs)
            counted, reported = sides[side].commits() - before, figures["per_second"] * arguments.secs
            if counted < 0.95 * reported:
                sys.exit(f"{client} reports {reported:.0f} transfers on the side {side}, but the server has {counted}")
            return figures | {"operations": counted}

        def transfers(callers: int, client: str, side: str) -> Figures:
            return turn(sides[side], idle[side], functools.partial(load, callers, client, side))

        for side in sides:  # An unmeasured round.
            transfers(max(arguments.callers), arguments.clients[0], side)
        rates = "callers | client | tables, per second | Redis | ratio (range) | target"
        print(header(f"{rates} | p99 of both, µs | CPU, µs: table server, sequencer, stores; Redis | ratio, load only"))
        for callers, client in itertools.product(arguments.callers, arguments.clients):
            ours, theirs = alternate(arguments.rounds, list(sides), functools.partial(transfers, callers, client)).values()
            check_sums(sides, ACCOUNTS)
            missed |= report_transfers(callers, client, ours, theirs)
    print("\nthe sums of both sides are right")
    return 3 if missed else 0


def compare_commits(arguments: argparse.Namespace) -> int:
    missed = False
    print(
        header("callers | client | `run` a second | p50, ms | ratio to Rust | ratio to Redis (range) | in a chain, to Redis")
    )
    for callers in arguments.callers:
        cases = list(itertools.product(arguments.clients, SIDES, [callers]))
        found = alternate(arguments.rounds, cases, lambda case: measure(*case, arguments))
        for client in arguments.clients:
            run, chain, redis = (found[client, side, callers] for side in ("run", "chain", "redis"))
            to_rust, to_redis = ratios(run, found.get(("rust", "run", callers), [])), ratios(run, redis)
            cells = [medians(run, "per_second"), rounded(median_of(run, "p50_us") / 1e3)]
            cells += [
                f"{median(to_rust):.2f}" if to_rust else "-",
                with_range(to_redis) + ": missed" * (median(to_redis) < GOAL),
            ]
            print(
                row(callers, CLIENTS[client], *cells, f"{median(ratios(chain, redis)):.2f}", steal(run, chain, redis)),
                flush=True,
            )
            missed |= median(to_redis) < GOAL
    return 3 if missed else 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seriatim", type=Path, default=ROOT / "target/release/seriatim", help="the server's binary")
    parser.add_argument("--dir", type=Path, default=ROOT / "target", help="where both servers keep their logs")
    parser.add_argument("--transfer", action="store_true", help="measure transfers through a table server")
    parser.add_argument("--clients", nargs="+", choices=CLIENTS, default=list(CLIENTS))
    parser.add_argument("--callers", nargs="+", type=int, default=[1, 64])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--secs", type=float, default=2)
    parser.add_argument("--no-build", action="store_true", help="use the programs that are in target/clients")
    arguments = parser.parse_args()
    for language in [] if arguments.no_build else sorted({name.replace("asyncio", "python") for name in arguments.clients}):
        subprocess.run([ROOT / "perf/clients" / language / "build"], check=True, stdout=sys.stderr)
    return compare_transfers(arguments) if arguments.transfer else compare_commits(arguments)


if __name__ == "__main__":
    sys.exit(main())
