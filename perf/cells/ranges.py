"""Compares reverse scans with forward scans, and times the drop of a large table. Exit code 3 if a target is missed.

Both directions take turns on the same server.
"""

import argparse
import itertools
import time
from statistics import median

import kit

import seriatim
from perf.cells.tables import CACHED_ROWS, OVERWRITES, VALUE_BYTES
from perf.rounds import Figures, disturbance, fail, medians, print_table, ratios, row, steal, steal_since, with_range
from perf.runner.loads import GoProgram
from perf.runner.run import Run, common_flags, positive
from perf.runner.servers import Table
from perf.runner.turns import Side
from perf.table_report import SERVERS, SETUPS

BRIEF = ["--setups embedded --rows 1000 --rounds 1 --secs 0.05"]
CALLERS = 64, 1
REVERSE_COST_MAX = 1.3
DROP_MS_MAX = 100


def parse(words: list[str]) -> argparse.Namespace:
    parser = common_flags(__doc__, rounds=7, secs=0.6)
    parser.add_argument("--setups", nargs="+", choices=SETUPS, default=list(SETUPS))
    parser.add_argument("--rows", type=positive, default=1_000_000, help="the size of the large table")
    return parser.parse_args(words)


def servers_us(turn: Figures) -> float:
    return sum(turn.get(name, 0) for name in SERVERS)


def compare_scans(run: Run, program: GoProgram, side: Side, table: Table, callers: int) -> str:
    loads = [program.load(side, operation, table, callers) for operation in ("scan", "reverse-scan")]
    # The warm-up is a whole round, because it has to fill the caches.
    found = run.measure(f"scans of {table.name} on {side.name}, callers: {callers}", loads, warmup_seconds=run.options.secs)
    forward, reverse = (rounds.figures() for rounds in found)
    times = ratios(forward, reverse, "load_only")
    cpu = [servers_us(down) / servers_us(up) for up, down in zip(forward, reverse)]
    rates = f"{medians(forward, 'load_only')}, {medians(reverse, 'load_only')}"
    costs = with_range(times), with_range(cpu), run.verdict(median(times) <= REVERSE_COST_MAX)
    return row(SETUPS[side.name], table.name, callers, rates, *costs, steal(forward, reverse))


def time_drop(run: Run, side: Side, table: Table) -> str:
    with side.running(), seriatim.open_tables(side.servers.address) as db:
        db.get(table.name, table.key(0))  # The connection is open before the time is taken.
        ticks, started = kit.machine_ticks(), time.monotonic()
        db.drop_table(table.name)
        millis, stolen = 1000 * (time.monotonic() - started), steal_since(ticks)
        if db.count(table.name):
            fail("the dropped table still has rows")
    return row(SETUPS[side.name], table.rows, f"{millis:.1f}", run.verdict(millis < DROP_MS_MAX), disturbance([stolen]))


def measure(run: Run) -> None:
    large = Table("uncached", "uncached:", run.options.rows, VALUE_BYTES)
    small = Table("cached", "cached:", min(run.options.rows, CACHED_ROWS), VALUE_BYTES)

    def write_rows(side: Side) -> None:
        for table in [small] * (1 + OVERWRITES) + [large]:
            side.servers.load(table)

    program, scans, drops = GoProgram(run), [], []
    for setup in dict.fromkeys(run.options.setups):
        side = run.start(setup)
        run.fill([side], write_rows)
        for table, callers in itertools.product((small, large), CALLERS):
            scans.append(compare_scans(run, program, side, table, callers))
        drops.append(time_drop(run, side, large))
    columns = f"setup | table | callers | scans a second: forward, reverse | time (range) | CPU | ≤ {REVERSE_COST_MAX}"
    print_table(columns, scans)
    print_table(f"setup | rows | drop, ms | < {DROP_MS_MAX} ms", drops)
