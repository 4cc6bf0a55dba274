#!/usr/bin/env python3
"""Measures each client in turn against Redis' client of the same language. Exit code 3 if a goal is missed.

Each language has a program `bench SIDE ADDRESS CALLERS WARMUP_SECS SECS`, which prints per_second, p50_us and p99_us as JSON.
Each caller loops, with a new 16-byte key every time. The sides:

  run    `run` with one write, on a client that all callers share: a begin and a durable commit
  chain  the same in a chain for each caller
  redis  one SET, with `appendfsync always`
"""

from __future__ import annotations

import argparse
import contextlib
import json
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from statistics import median

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "verify/kit"))
import kit

ROOT = Path(__file__).resolve().parents[2]
CLIENTS = ("rust", "java", "go", "node", "python", "asyncio")
SIDES = ("run", "redis", "chain")
WARMUP_SECONDS = defaultdict(lambda: 0.3, java=3.0, node=1.0)
"""Longer where a compiler runs beside the load."""
GOAL = 0.5

Figures = dict[str, float]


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


def measure(client: str, side: str, callers: int, arguments: argparse.Namespace) -> Figures:
    with server(side, arguments.seriatim, arguments.dir) as address:
        command = [ROOT / "target/clients" / client / "bench", side, address, callers, WARMUP_SECONDS[client], arguments.secs]
        return dict(json.loads(subprocess.run(list(map(str, command)), check=True, stdout=subprocess.PIPE).stdout))


def ratios(rounds: list[Figures], baseline: list[Figures]) -> list[float]:
    return [ours["per_second"] / theirs["per_second"] for ours, theirs in zip(rounds, baseline)]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seriatim", type=Path, default=ROOT / "target/release/seriatim", help="the server's binary")
    parser.add_argument("--dir", type=Path, default=ROOT / "target", help="where both servers keep their logs")
    parser.add_argument("--clients", nargs="+", choices=CLIENTS, default=list(CLIENTS))
    parser.add_argument("--callers", nargs="+", type=int, default=[1, 64])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--secs", type=float, default=2)
    parser.add_argument("--no-build", action="store_true", help="use the programs that are in target/clients")
    arguments = parser.parse_args()
    for language in [] if arguments.no_build else sorted({name.replace("asyncio", "python") for name in arguments.clients}):
        subprocess.run([ROOT / "perf/clients" / language / "build"], check=True)

    missed = False
    print(
        "callers  client     run/s  p50 us    chain/s  p50 us    redis/s  p50 us   run / Rust's   run / redis (range)   chain / redis"
    )
    for callers in arguments.callers:
        found: dict[tuple[str, str], list[Figures]] = defaultdict(list)
        for _ in range(arguments.rounds):
            for client in arguments.clients:
                for side in SIDES:
                    found[client, side].append(measure(client, side, callers, arguments))
        for client in arguments.clients:
            run, chain, redis = (found[client, side] for side in ("run", "chain", "redis"))
            line = f"{callers:7}  {client:7}"
            for rounds in (run, chain, redis):
                line += (
                    f"{median(each['per_second'] for each in rounds):9.0f}{median(each['p50_us'] for each in rounds):8.0f}  "
                )
            to_rust, to_redis = ratios(run, found["rust", "run"]), ratios(run, redis)
            line += f"{median(to_rust):13.2f}" if to_rust else f"{'-':>13}"
            line += f"{median(to_redis):11.2f} ({min(to_redis):.2f}-{max(to_redis):.2f}){median(ratios(chain, redis)):15.2f}"
            print(line + "  MISSED" * (median(to_redis) < GOAL), flush=True)
            missed |= median(to_redis) < GOAL
    return 3 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
