"""Measures a ledger from Go, on a table server with default settings and on TigerBeetle, Valkey, Tarantool and PostgreSQL.

A transfer refuses a used ID and an overdraft, stores a record, moves an amount between two accounts, and is durable before its reply.
Each caller makes one call for a transfer. In a hot cell, one account pays all. After each cell, every balance is checked.

Seriatim decides by conditions, Valkey by a script, and Tarantool and PostgreSQL by a stored function. Valkey never rewrites its log, and
Tarantool takes no snapshot. A peer is left out if its program, `tigerbeetle` or `tarantool`, is not on the PATH. Exit code 3 if a target
is missed.
"""

import argparse
import shutil
import time
from statistics import median
from typing import Any, NamedTuple

from perf.rounds import Figures, median_of, medians, memory_mib, print_table, ratios, rounded, row, steal, with_range
from perf.runner.ledger_peers import LedgerPeer, Tarantool, TigerBeetle
from perf.runner.loads import GoProgram
from perf.runner.run import Run, common_flags, positive, progress
from perf.runner.servers import HELD_SECONDS, InPostgres
from perf.runner.sustained import worst_second
from perf.runner.turns import Load, Side

BRIEF = ["--accounts 100 --systems Seriatim,Valkey,PostgreSQL,TigerBeetle,Tarantool --cells 2,2-hot --rounds 1 --secs 0.3"]
OURS, BEETLE, FULL_BATCHES = "Seriatim", "TigerBeetle", "TigerBeetle, full batches"
SETUPS = {
    OURS: "default",
    "Seriatim on Valkey": "valkey",
    "Seriatim on PostgreSQL": "postgres",
    "Valkey": "valkey-alone",
    "PostgreSQL": "postgres-alone",
}
OPTIONAL_PEERS: dict[str, type[LedgerPeer]] = {BEETLE: TigerBeetle, "Tarantool": Tarantool}
PEERS = BEETLE, "Valkey", "Tarantool", "PostgreSQL"
ROWS_WRITTEN = 3
ADDS_HELD_SECONDS = 2 * HELD_SECONDS + 0.2
"""An embedded server holds an add back until it may be folded, until the next round of folds, and until that fold may overwrite."""
SUSTAINED = {"accounts": 10_000_000, "rounds": 1, "secs": 600, "cells": "1024", "systems": f"{OURS},{BEETLE}"}

Turns = dict[str, list[Figures]]
"""The rounds of one cell, by the name of the system."""


class Cell(NamedTuple):
    callers: int
    is_hot: bool

    def title(self) -> str:
        return f"{self.callers:,}".replace(",", " ") + ", hot" * self.is_hot

    def ratio_min(self) -> int:
        """A lone caller waits for one sync in every system."""
        return 1 if self.callers == 1 else 2


def cells(text: str) -> list[Cell]:
    """
    >>> cells("1,64-hot")
    [Cell(callers=1, is_hot=False), Cell(callers=64, is_hot=True)]
    """
    return [Cell(positive(word.removesuffix("-hot")), word.endswith("-hot")) for word in text.split(",")]


def systems(text: str) -> list[str]:
    names, known = text.split(","), [*SETUPS, *OPTIONAL_PEERS]
    if OURS not in names or not set(names) <= set(known):
        raise argparse.ArgumentTypeError(f"name {OURS}, and any others of: {', '.join(known)}")
    return names


def parse(words: list[str]) -> argparse.Namespace:
    parser = common_flags(__doc__, rounds=5, secs=3)
    parser.add_argument("--accounts", type=positive, default=100_000)
    parser.add_argument("--cells", type=cells, default="1,64,64-hot,1024,1024-hot", help="the callers (default: %(default)s)")
    parser.add_argument("--systems", type=systems, default=[*SETUPS, *OPTIONAL_PEERS], help="measure only these")
    parser.add_argument(
        "--sustained", action="store_true", help="ten minutes beside TigerBeetle, with more accounts than the cache holds"
    )
    if parser.parse_args(words).sustained:
        parser.set_defaults(**SUSTAINED)
    options = parser.parse_args(words)
    if options.sustained and not (options.secs >= 1 and BEETLE in options.systems and shutil.which(TigerBeetle.kind)):
        parser.error(f"--sustained needs --secs of at least 1, {BEETLE} among the systems, and `tigerbeetle` on the PATH")
    return options


def start(run: Run, go: GoProgram) -> dict[str, Side]:
    sides = {}
    for name in run.options.systems:
        if name in SETUPS:
            sides[name] = run.start(SETUPS[name])
        elif shutil.which((peer := OPTIONAL_PEERS[name]).kind):
            sides[name] = run.side(peer.kind, peer(run.stack, run.directory / peer.kind))
        else:
            progress(f"{name} is left out, because `{peer.kind}` is not on the PATH")
    sides[OURS].servers.drain_seconds = ADDS_HELD_SECONDS
    for side in sides.values():
        go.on_ledger("open", side.servers.kind, side.servers.address, run.options.accounts)
        if isinstance(side.servers, InPostgres):
            side.servers.analyze()
    run.fill(list(sides.values()), lambda _: None)
    return sides


def load(go: GoProgram, side: Side, cell: Cell, batch: int = 1) -> Load:
    def make(seconds: float) -> Figures:
        found: dict[str, Any] = go.pay(side, "hot" if cell.is_hot else "uniform", cell.callers // batch, batch, seconds)
        go.on_ledger("finish", side.servers.address)
        if seconds >= 1:
            found["worst_second"] = worst_second(found) * found["per_second"] * batch
        del found["by_second"]
        return found | {name: found[name] * batch for name in ("operations", "per_second")}

    return Load(side, make, ROWS_WRITTEN)


def measure_cell(run: Run, go: GoProgram, sides: dict[str, Side], cell: Cell) -> Turns:
    loads = {name: load(go, side, cell) for name, side in sides.items()}
    if BEETLE in sides and cell.callers > 1 and not run.options.sustained:
        loads[FULL_BATCHES] = load(go, sides[BEETLE], cell, batch=cell.callers)
    measured = run.measure(f"the callers {cell.title()}", list(loads.values()))
    for side in sides.values():
        with side.running():
            go.on_ledger("check", side.servers.address)
            time.sleep(side.servers.drain_seconds)
            side.servers.wait_until_idle(0.1)
    return {name: rounds.figures() for name, rounds in zip(loads, measured)}


def server_us(turns: list[Figures]) -> str:
    return rounded(median(sum(turn.get(f"{kind}_us", 0) for kind in ("tables", "sequencer", "stores")) for turn in turns))


def milliseconds(turns: list[Figures], *names: str) -> str:
    return ", ".join(rounded(median_of(turns, name) / 1000) for name in names)


def print_ratios(run: Run, results: dict[Cell, Turns]) -> None:
    rows = []
    for cell, turns in results.items():
        best = max((name for name in PEERS if name in turns), key=lambda name: median_of(turns[name], "per_second"))
        times = ratios(turns[OURS], turns[best])
        rates = medians(turns[OURS], "per_second"), best, medians(turns[best], "per_second")
        verdict = f"{cell.ratio_min()}: {run.verdict(median(times) >= cell.ratio_min())}"
        to_batches = with_range(ratios(turns[OURS], turns[FULL_BATCHES])) if FULL_BATCHES in turns else "-"
        rows.append(row(cell.title(), *rates, with_range(times), verdict, to_batches, steal(turns[OURS], turns[best])))
    columns = "callers | transfers a second | best peer | its rate | ratio (range) | target | to TigerBeetle's full batches"
    print_table(columns, rows)


def print_systems(results: dict[Cell, Turns]) -> None:
    rows = []
    for cell, turns in results.items():
        for name, own in turns.items():
            latencies, cpu = milliseconds(own, "p50_us", "p99_us"), f"{medians(own, 'client_us')}, {server_us(own)}"
            rows.append(row(cell.title(), name, medians(own, "per_second"), latencies, cpu, steal(own)))
    print_table("callers | system | transfers a second | p50, p99, ms | CPU µs a transfer: client, servers", rows)


def print_sustained(run: Run, sides: dict[str, Side], turns: Turns) -> None:
    rows = []
    for title, name, better in (
        ("transfers a second", "per_second", max),
        ("in the worst second", "worst_second", max),
        ("p99.9, µs", "p999_us", min),
    ):
        ours, theirs = (median_of(turns[system], name) for system in (OURS, BEETLE))
        verdict = run.verdict(better(ours, theirs) == ours)
        rows.append(row(title, rounded(ours), rounded(theirs), verdict, steal(turns[OURS], turns[BEETLE])))
    print_table("ledger without a pause | Seriatim | TigerBeetle | ours is the better", rows)
    print(f"Peak memory of the table server: {memory_mib(sides[OURS].servers.table_server(), 'VmHWM'):.0f} MiB.")


def measure(run: Run) -> None:
    go = GoProgram(run)
    sides = start(run, go)
    results = {cell: measure_cell(run, go, sides, cell) for cell in run.options.cells}
    if run.options.sustained:
        for turns in results.values():
            print_sustained(run, sides, turns)
        return
    if any(name in sides for name in PEERS):
        print_ratios(run, results)
    print_systems(results)
