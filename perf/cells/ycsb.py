#!/usr/bin/env python3
"""Runs YCSB's workloads A to F with its unchanged harness, in turn on two sides, and prints the medians as a Markdown table.

  Tables  a table server, a sequencer and one Redis with `appendfsync everysec`: the sequencer's log makes each commit durable
  Redis   one Redis with `appendfsync always`

A record has ten fields of 100 bytes. YCSB verifies every read, but no scan; the bindings check a scan's first key. Any failed operation
or verification ends the script with exit code 1. Each measurement includes the warm-up of a new JVM. In F, YCSB itself calls
read and then update, so the pair is atomic on neither side. The rates are YCSB's, and omit the work that is left when it stops.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from statistics import median

sys.path[1:1] = [str(Path(__file__).resolve().parents[2] / folder) for folder in ("", "verify/kit")]
import kit
from perf.rounds import Figures, alternate, header, medians, ratios, row, steal, steal_since, with_range

ROOT = Path(__file__).resolve().parents[2]
WORKLOADS = {
    "A": ("zipfian", {"read": 0.5, "update": 0.5}),
    "B": ("zipfian", {"read": 0.95, "update": 0.05}),
    "C": ("zipfian", {"read": 1.0}),
    "D": ("latest", {"read": 0.95, "insert": 0.05}),
    "E": ("zipfian", {"scan": 0.95, "insert": 0.05}),
    "F": ("zipfian", {"read": 0.5, "read-modify-write": 0.5}),
}
"""The distribution of keys and the shares of operations, as in YCSB's workload files, which its jar does not contain."""
COMMON = {
    "workload": "site.ycsb.workloads.CoreWorkload",
    "dataintegrity": "true",
    "maxscanlength": 100,
    "readproportion": 0,
    "updateproportion": 0,
}

RATE = "overall Throughput(ops/sec)"
"""A figure of YCSB's report is named by its operation and its metric."""


@dataclass(eq=False)
class Side:
    name: str
    address: str
    threads: int
    pause: float = 0
    """Seconds after writes, to keep deferred work out of the other side's turn."""
    records: int = 0
    """Grows with the inserts, so that those of the next measurement are new keys too."""

    def ycsb(self, phase: str, **properties: object) -> Figures:
        command = [str(ROOT / "target/clients/java/ycsb"), phase, "-db", f"seriatim.ycsb.{self.name}Binding"]
        for name, value in {**COMMON, "address": self.address, "threadcount": self.threads, **properties}.items():
            command += ["-p", f"{name}={value}"]
        before = kit.machine_ticks()
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        stolen = steal_since(before)
        lines = re.findall(r"^\[(.+)\], (.+), (.+)$", done.stdout, re.MULTILINE)
        figures = {f"{operation.lower()} {metric}": float(value) for operation, metric, value in lines}
        # YCSB exits with 0 after most failures.
        if (
            done.returncode
            or not figures.get(RATE)
            or re.search(r"Return=(?!OK)|-FAILED|Exception", done.stdout + done.stderr)
            or figures.get("verify Return=OK") != figures.get("read Return=OK")
        ):
            log = re.sub(r"DBWrapper: .*\n", "", done.stderr)
            sys.exit(f"YCSB failed, or finished no operation: {' '.join(command)}\n{log[:4000]}\n{done.stdout[-6000:]}")
        self.records += int(figures.get("insert Return=OK", 0))
        if any(name.startswith(("insert ", "update ")) for name in figures):
            time.sleep(self.pause)
        return {**figures, "steal": stolen}

    def measure(self, workload: str, seconds: int) -> Figures:
        keys, mix = WORKLOADS[workload]
        shares = {f"{operation.replace('-', '')}proportion": share for operation, share in mix.items()}
        # The time ends a run. In E, YCSB widens the range of keys by this count, so it must be realistic.
        shares["operationcount"] = 50_000 * seconds if workload == "E" else 2**31 - 1
        return self.ycsb("-t", recordcount=self.records, maxexecutiontime=seconds, requestdistribution=keys, **shares)


@contextlib.contextmanager
def sides(arguments: argparse.Namespace) -> Iterator[list[Side]]:
    with contextlib.ExitStack() as stack:
        data = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="seriatim-ycsb-", dir=arguments.dir)))
        program = arguments.redis or subprocess.check_output([ROOT / ".ci/redis-server"], text=True).strip()

        def redis(directory: Path, sync: str) -> str:
            address = kit.reserved_address()
            directory.mkdir(parents=True)
            # A rewrite of the log would run into the other side's turn.
            options = f"--bind 127.0.0.1 --appendonly yes --appendfsync {sync} --auto-aof-rewrite-percentage 0".split()
            stack.enter_context(kit.redis(directory / "log", "--port", address.split(":")[1], *options, program=program))
            return address

        def tables(seriatim: Path, directory: Path) -> Side:
            store = redis(directory / "redis", "everysec")
            stores = directory / "stores.toml"
            stores.write_text(f'store = "redis://{store}"\n')
            options = "--admin", "off", "--snapshot-age-secs", "1"  # Old versions are then removed during the load.
            sequencer = stack.enter_context(kit.Server(seriatim, directory / "sequencer", *options).start())
            server = kit.TableServer(seriatim, directory / "tables", "--stores", str(stores), "--addr", sequencer.address)
            stack.enter_context(server.start())
            return Side("Tables", server.address, arguments.threads, pause=3)

        started = [tables(arguments.seriatim, data / "now"), Side("Redis", redis(data / "alone", "always"), arguments.threads)]
        if arguments.before:
            started.append(tables(arguments.before, data / "before"))
        yield started


def report(workload: str, ours: list[Figures], theirs: list[Figures], prefix: str = "") -> str:
    mix = WORKLOADS[workload][1]
    cells = [f"{prefix}{workload}: " + ", ".join(f"{100 * share:.0f} % {operation}" for operation, share in mix.items())]
    cells += [medians(ours, RATE), medians(theirs, RATE), with_range(ratios(ours, theirs, RATE))]
    for side in (ours, theirs):
        p99 = (median(each.get(f"{name} 99thPercentileLatency(us)", float("nan")) for each in side) for name in mix)
        cells.append(", ".join(f"{micros / 1000:.1f}" for micros in p99))
    return row(*cells, steal(ours, theirs))


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seriatim", type=Path, default=ROOT / "target/release/seriatim", help="the server's binary")
    parser.add_argument("--before", type=Path, help="an earlier binary, which gets a row of its own from the same rounds")
    parser.add_argument("--redis", help="the Redis or Valkey program of both sides (default: that of the tests)")
    parser.add_argument("--dir", type=Path, default=ROOT / "target", help="where the servers keep their logs")
    parser.add_argument("--workloads", nargs="+", choices=list(WORKLOADS), default=list(WORKLOADS))
    parser.add_argument("--records", type=positive, default=100_000)
    parser.add_argument("--secs", type=positive, default=6, help="of each measurement")
    parser.add_argument("--threads", type=positive, default=64)
    parser.add_argument("--rounds", type=positive, default=2)
    arguments = parser.parse_args()
    subprocess.run([ROOT / "perf/ycsb/build"], check=True, stdout=sys.stderr)

    verified = 0.0
    with sides(arguments) as started:
        for side in started:
            rate = side.ycsb("-load", recordcount=arguments.records)[RATE]
            print(f"{side.name}: loaded {side.records} records, {rate:.0f} a second", file=sys.stderr)
        print(header("workload | tables, ops/s | Redis, ops/s | ratio (range) | tables, p99 ms | Redis, p99 ms"))
        for workload in arguments.workloads:
            turn = functools.partial(Side.measure, workload=workload, seconds=arguments.secs)
            ours, theirs, *earlier = alternate(arguments.rounds, started, turn).values()
            verified += sum(each.get("verify Return=OK", 0) for each in ours)
            print(report(workload, ours, theirs), flush=True)
            for figures in earlier:
                print(report(workload, figures, theirs, "before, "), flush=True)
    print(f"\n{arguments.records} records, {arguments.threads} threads, {arguments.rounds} x {arguments.secs} s.", end=" ")
    print(f"No operation failed, and YCSB verified {verified:.0f} reads of the tables.")


if __name__ == "__main__":
    main()
