#!/usr/bin/env python3
"""Compares reverse scans with forward scans, and times the drop of a large table. Exit code 3 if a target is missed.

Both directions take turns on the same server. The load needs target/clients/go/bench.
"""

from __future__ import annotations

import argparse
import contextlib
import sys
import time
from pathlib import Path
from statistics import median

sys.path[1:1] = [str(Path(__file__).resolve().parents[2] / folder) for folder in ("", "verify/kit")]
import kit
from accounts import ROOT, InTables, Table, data_directory, on_setup
from perf.rounds import Figures, alternate, disturbance, header, medians, ratios, row, steal, steal_since, with_range
from perf.table_report import SETUPS
from tables import CACHED_ROWS, OVERWRITES, VALUE_BYTES, GoProgram

import seriatim

CALLERS = 64, 1
REVERSE_COST_MAX = 1.3
DROP_MS_MAX = 100
EXIT_MISSED = 3


def verdict(is_met: bool) -> str:
    return "met" if is_met else "missed"


def compare_scans(
    arguments: argparse.Namespace, program: GoProgram, setup: str, tables: InTables, table: Table, callers: int
) -> bool:
    def turn(operation: str) -> Figures:
        start, ticks, no_warmup = tables.clocks(), kit.machine_ticks(), 0
        load = tables.kind, tables.address, callers, no_warmup, arguments.secs, operation
        figures = program.load(*load, table.name, table.rows, table.value_bytes)
        return figures | {"cpu": tables.since(start)["servers"] / figures["operations"], "steal": steal_since(ticks)}

    operations = ["scan", "reverse-scan"]
    alternate(1, operations, turn)  # This round fills the caches.
    forward, reverse = alternate(arguments.rounds, operations, turn).values()
    times = ratios(forward, reverse)
    is_met = median(times) <= REVERSE_COST_MAX
    rates = f"{medians(forward, 'per_second')}, {medians(reverse, 'per_second')}"
    costs = with_range(times), with_range(ratios(reverse, forward, "cpu"))
    print(row(SETUPS[setup], table.name, callers, rates, *costs, verdict(is_met), steal(forward, reverse)), flush=True)
    return is_met


def time_drop(tables: InTables, table: Table) -> Figures:
    with seriatim.open_tables(tables.address) as db:
        db.get(table.name, table.key(0))  # The connection is open before the time is taken.
        ticks, started = kit.machine_ticks(), time.monotonic()
        db.drop_table(table.name)
        figures = {"ms": 1000 * (time.monotonic() - started), "steal": steal_since(ticks)}
        if db.count(table.name):
            sys.exit("the dropped table still has rows")
    return figures


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seriatim", type=Path, default=ROOT / "target/release/seriatim")
    parser.add_argument("--dir", type=Path, default=ROOT / "target", help="where the files go, on a disk")
    parser.add_argument("--setups", nargs="+", choices=SETUPS, default=list(SETUPS))
    parser.add_argument("--rows", type=int, default=1_000_000, help="the size of the large table")
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--secs", type=float, default=0.6, help="the length of each load")
    arguments = parser.parse_args()
    large = Table("uncached", "uncached:", arguments.rows, VALUE_BYTES)
    small = Table("cached", "cached:", min(arguments.rows, CACHED_ROWS), VALUE_BYTES)
    results, drops = [], {}
    print(header(f"setup | table | callers | scans a second: forward, reverse | time (range) | CPU | ≤ {REVERSE_COST_MAX}"))
    for setup in arguments.setups:
        with data_directory(arguments.dir) as data, contextlib.ExitStack() as stack:
            tables = on_setup(stack, data / setup, arguments.seriatim.resolve(), setup)
            tables.stop_rewrites()
            for table in [small] * (1 + OVERWRITES) + [large]:
                tables.load(table)
            tables.finish()
            program = GoProgram(stack)
            for table in small, large:
                results += [compare_scans(arguments, program, setup, tables, table, callers) for callers in CALLERS]
            drops[setup] = time_drop(tables, large)
    print("\n" + header(f"setup | rows | drop, ms | < {DROP_MS_MAX} ms"))
    for setup, drop in drops.items():
        results.append(drop["ms"] < DROP_MS_MAX)
        print(row(SETUPS[setup], large.rows, f"{drop['ms']:.1f}", verdict(results[-1]), disturbance([drop["steal"]])))
    return 0 if all(results) else EXIT_MISSED


if __name__ == "__main__":
    sys.exit(main())
