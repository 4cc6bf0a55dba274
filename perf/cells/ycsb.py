"""Runs YCSB's workloads A to F with its unchanged harness, in turn on two sides, and prints the medians as a Markdown table.

  Tables  a table server, a sequencer and one Redis with `appendfsync everysec`: the sequencer's log makes each commit durable
  Redis   one Redis with `appendfsync always`

A record has ten fields of 100 bytes. YCSB verifies every read, but no scan; the bindings check a scan's first key. Any failed operation
or verification ends the run with exit code 1. Each measurement includes the warm-up of a new JVM. In F, YCSB itself calls
read and then update, so the pair is atomic on neither side. The rates are YCSB's, and omit the work that is left when it stops.
"""

import argparse
import math
import os
import re
import shutil
from dataclasses import dataclass
from statistics import median

import kit

from perf.rounds import Figures, fail, medians, print_table, ratios, row, steal, with_range
from perf.runner.loads import PROGRAMS, build, run_program
from perf.runner.run import Run, common_flags, positive, program
from perf.runner.turns import Load, Side

BRIEF = ["--records 200 --threads 2 --rounds 1 --operations 100 --workloads E F"]
"""These two workloads make every call of the bindings that any workload makes."""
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


def parse(words: list[str]) -> argparse.Namespace:
    parser = common_flags(__doc__, rounds=2, secs=6)
    parser.add_argument("--before", type=program, help="an earlier binary, which gets a row of its own from the same rounds")
    parser.add_argument("--redis", help="the Redis or Valkey program of both sides (default: that of the tests)")
    parser.add_argument("--workloads", nargs="+", choices=list(WORKLOADS), default=list(WORKLOADS))
    parser.add_argument("--records", type=positive, default=100_000)
    parser.add_argument("--threads", type=positive, default=64)
    parser.add_argument("--operations", type=positive, help="end each load after this many operations, and not after --secs")
    options = parser.parse_args(words)
    options.secs = math.ceil(options.secs)  # YCSB takes whole seconds.
    if options.redis:
        os.environ["SERIATIM_REDIS_SERVER"] = options.redis
        if kit.recent_redis() != shutil.which(options.redis):
            parser.error(f"{options.redis} is no Redis or Valkey of version 7.2 or later")
    return options


@dataclass
class Harness:
    """YCSB's client on one side."""

    side: Side
    threads: int
    records: int = 0
    """Grows with the inserts, so that those of the next measurement are new keys too."""

    def run_phase(self, phase: str, **properties: object) -> Figures:
        servers = self.side.servers
        command = [str(PROGRAMS / "java/ycsb"), phase, "-db", f"seriatim.ycsb.{servers.kind.title()}Binding"]
        for name, value in {**COMMON, "address": servers.address, "threadcount": self.threads, **properties}.items():
            command += ["-p", f"{name}={value}"]
        ended = run_program(*command)
        lines = re.findall(r"^\[(.+)\], (.+), (.+)$", ended.output, re.MULTILINE)
        figures = {f"{operation.lower()} {metric}": float(value) for operation, metric, value in lines}
        # YCSB exits with 0 after most failures.
        if (
            not figures.get(RATE)
            or re.search(r"Return=(?!OK)|-FAILED|Exception", ended.output + ended.errors)
            or figures.get("verify Return=OK") != figures.get("read Return=OK")
        ):
            log = re.sub(r"DBWrapper: .*\n", "", ended.errors)
            fail(f"YCSB failed, or finished no operation: {' '.join(command)}\n{log[:4000]}\n{ended.output[-6000:]}")
        self.records += int(figures.get("insert Return=OK", 0))
        operations = figures[RATE] * figures["overall RunTime(ms)"] / 1000
        return figures | {"per_second": figures[RATE], "operations": operations, "client_seconds": ended.cpu_seconds}

    def load(self, workload: str, operations: int | None) -> Load:
        keys, mix = WORKLOADS[workload]
        shares = {f"{operation.replace('-', '')}proportion": share for operation, share in mix.items()}

        def make(seconds: float) -> Figures:
            # The time ends a run. In E, YCSB widens the range of keys by this count, so it must be realistic.
            count = 50_000 * int(seconds) if workload == "E" else 2**31 - 1
            limits = {"maxexecutiontime": int(seconds), "operationcount": count}
            if operations:  # On a busy machine, the start of the JVM can take all the time of a short load.
                limits = {"operationcount": operations}
            return self.run_phase("-t", recordcount=self.records, requestdistribution=keys, **limits, **shares)

        return Load(self.side, make, rows_written=0 if list(mix) == ["read"] else 1)


def report(workload: str, ours: list[Figures], theirs: list[Figures], prefix: str = "") -> str:
    mix = WORKLOADS[workload][1]
    cells = [f"{prefix}{workload}: " + ", ".join(f"{100 * share:.0f} % {operation}" for operation, share in mix.items())]
    cells += [medians(ours, RATE), medians(theirs, RATE), with_range(ratios(ours, theirs, RATE))]
    for side in (ours, theirs):
        p99 = (median(each.get(f"{name} 99thPercentileLatency(us)", float("nan")) for each in side) for name in mix)
        cells.append(", ".join(f"{micros / 1000:.1f}" for micros in p99))
    return row(*cells, steal(ours, theirs))


def measure(run: Run) -> None:
    options = run.options
    build("ycsb")
    sides = [run.start("valkey"), run.start("valkey-alone")]
    if options.before:
        sides.append(run.start("valkey", options.before))
    harnesses = {side: Harness(side, options.threads) for side in sides}
    run.fill(sides, lambda side: harnesses[side].run_phase("-load", recordcount=options.records))
    rows, verified = [], 0.0
    for workload in options.workloads:
        loads = [harness.load(workload, options.operations) for harness in harnesses.values()]
        ours, theirs, *earlier = (rounds.figures() for rounds in run.measure(f"workload {workload}", loads, warmup_seconds=0))
        verified += sum(each.get("verify Return=OK", 0) for each in ours)
        rows.append(report(workload, ours, theirs))
        rows += [report(workload, figures, theirs, "before, ") for figures in earlier]
    print_table("workload | tables, ops/s | Redis, ops/s | ratio (range) | tables, p99 ms | Redis, p99 ms", rows)
    length = f"{options.operations} operations" if options.operations else f"{options.secs} s"
    print(f"{options.records} records, {options.threads} threads, {options.rounds} x {length}.", end=" ")
    print(f"No operation failed, and YCSB verified {verified:.0f} reads of the tables.")
