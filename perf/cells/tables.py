"""The cells of `seriatim bench tables`, which passes its flags as one argument in JSON (cli/src/bench/tables.rs).

../table_report.py has the text of the report, and "Tables beside the store alone" in ../RESULTS.md describes the cells.
"""

import argparse
import dataclasses
import functools
import json
import sys
import time
from dataclasses import dataclass
from statistics import median
from typing import Any, NamedTuple

from perf import ROOT, table_report
from perf.rounds import Figures, fail, memory_mib, ratios
from perf.runner import sustained
from perf.runner.loads import ROWS_WRITTEN, GoProgram, figures_of
from perf.runner.run import Run, program
from perf.runner.servers import ACCOUNTS, InTables, Table, require_store
from perf.runner.turns import Load, Rounds, Side, at_once

EXIT_WRONG_SUM = 3
SECONDS_MIN = 0.05
VALUE_BYTES = 400
LARGE_ROWS, CACHED_ROWS = 500_000, 10_000
CACHE_ROWS = (64 << 20) // VALUE_BYTES
"""No more rows than this fit into the table server's default cache."""
OVERWRITES = 20
DEPTH, DEPTH_CONNECTIONS = 1024, 64
"""The transfers in flight in the cell "depth", and the connections of its baseline."""
BASELINES = {"embedded": "postgres-alone", "valkey": "valkey-alone", "postgres": "postgres-alone"}
"""By setup: the store that it is compared with."""


class Cell(NamedTuple):
    name: str
    table: str
    operation: str


CELLS = [
    # A put resets a balance, so puts come before transfers. Reads come last, while a late server's old versions become due.
    Cell("cached-put", "cached", "put"),
    Cell("cached-transfer", "cached", "transfer"),
    Cell("readme", "", "transfer"),
    Cell("depth", "accounts", "transfer"),
    Cell("put", "uncached", "put"),
    Cell("transfer", "uncached", "transfer"),
    Cell("get", "uncached", "get"),
    Cell("scan", "uncached", "scan"),
    Cell("reverse-scan", "uncached", "reverse-scan"),
    Cell("cached-get", "cached", "get"),
    Cell("overwritten-scan", "cached", "scan"),
    Cell("overwritten-reverse-scan", "cached", "reverse-scan"),
]
DEFAULT_CELLS = [cell.name for cell in CELLS if cell.operation != "reverse-scan"]
"""The cells that run if none is named. The program of `--before` may have no reverse scans."""
ONLY_EMBEDDED = {"readme": 1, "depth": DEPTH}
"""The cells that have only this setup, and one number of callers."""
TARGETS: dict[tuple[int, str], dict[str, float]] = {
    (64, "embedded"): {"get": 4, "put": 4.5, "transfer": 4, "scan": 1.2, "overwritten-scan": 3},
    (64, "valkey"): {"get": 1.2, "put": 1, "transfer": 1.3, "scan": 0.4, "overwritten-scan": 2},
    (64, "postgres"): {"get": 3, "put": 3.5, "transfer": 2.5, "scan": 0.6, "overwritten-scan": 2},
    (1, "embedded"): {"get": 1, "put": 1, "transfer": 1, "scan": 1},
    (1, "valkey"): {"put": 0.8, "transfer": 0.8},
    (1, "postgres"): {"put": 0.8, "transfer": 0.8},
    (DEPTH, "embedded"): {"depth": 4},
}
"""The least ratio to the baseline, by callers, setup and cell."""
BRIEF = [
    f"--rows 1000 --callers 2 --rounds 1 --secs 0.2 --setups embedded --cells {','.join(cell.name for cell in CELLS)}",
    "--rows 1000 --callers 2 --rounds 1 --secs 0.2 --setups valkey,postgres --cells get,put,transfer,scan,reverse-scan",
    "--sustained --rows 1000 --rounds 1 --secs 1",
]


@dataclass
class Settings:
    """The flags of the command, whose help describes them."""

    cells: list[str]
    setups: list[str]
    callers: list[int]
    rows: int
    rounds: int
    secs: float
    seriatim: str
    before: str | None
    no_baseline: bool
    finish_each_turn: bool
    sustained: bool
    dir: str
    as_json: bool


class Comparison(NamedTuple):
    """One setup in one cell."""

    cell: Cell
    setup: str

    def roles(self, settings: Settings) -> dict[str, Place]:
        """The sides that take part, by their key in the report."""
        roles = {"seriatim": Place(self.setup, "seriatim")}
        if self.cell.name == "readme":
            return roles
        if settings.before:
            roles["before"] = Place(self.setup, "before")
        if not settings.no_baseline:
            roles["baseline"] = Place("valkey-alone" if self.cell.name == "depth" else BASELINES[self.setup], "baseline")
        return roles


class Place(NamedTuple):
    """Identifies a side."""

    setup: str
    role: str


def readme_example(address: str, seconds: float) -> Figures:
    printed = figures_of(sys.executable, ROOT / "perf/clients/python/bench.py", "python", "readme", address, 1, 0, seconds)
    return printed | {"operations": printed["per_second"] * seconds}


class Plan:
    """The comparisons that the settings choose, with their sides and their results."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.comparisons = [
            Comparison(cell, setup)
            for cell in CELLS
            for setup in BASELINES
            if cell.name in (settings.cells or DEFAULT_CELLS) and setup in (settings.setups or [setup])
            if setup == "embedded" or cell.name not in ONLY_EMBEDDED
        ]
        tables = (
            Table("cached", "cached:", min(settings.rows, CACHED_ROWS), VALUE_BYTES),
            Table("accounts", "accounts:", min(settings.rows, ACCOUNTS.rows)),
            Table("uncached", "uncached:", settings.rows, VALUE_BYTES),
        )
        self.tables = {table.name: table for table in tables}
        self.sides: dict[Place, Side] = {}
        self.found: dict[tuple[Cell, int], dict[Side, Rounds]] = {}
        """By cell and callers."""

    def places(self, cells: list[Cell]) -> list[Place]:
        """The sides that take part in these cells, each once."""
        chosen = (each for each in self.comparisons if each.cell in cells)
        return list(dict.fromkeys(place for each in chosen for place in each.roles(self.settings).values()))

    def cells_of(self, side: Side) -> list[Cell]:
        return [cell for cell in CELLS if side in map(self.sides.get, self.places([cell]))]

    def tables_of(self, side: Side) -> list[Table]:
        return [table for table in self.tables.values() if table.name in {cell.table for cell in self.cells_of(side)}]

    def callers_of(self, cell: Cell) -> list[int]:
        return [ONLY_EMBEDDED[cell.name]] if cell.name in ONLY_EMBEDDED else list(dict.fromkeys(self.settings.callers))

    def write_rows(self, side: Side) -> None:
        is_overwritten = any(cell.name.startswith("overwritten-") for cell in self.cells_of(side))
        for table in self.tables_of(side):
            for _ in range(1 + OVERWRITES if is_overwritten and table.name == "cached" else 1):
                side.servers.load(table)

    def fill_cache(self, side: Side, table: Table) -> None:
        if isinstance(side.servers, InTables):
            side.prepare(functools.partial(side.servers.fill_cache, table, CACHE_ROWS))

    def load(self, go: GoProgram, cell: Cell, callers: int, side: Side) -> Load:
        if cell.name == "readme":
            return Load(side, functools.partial(readme_example, side.servers.address), ROWS_WRITTEN[cell.operation])
        kind = side.servers.kind
        if cell.name == "depth":
            kind, callers = ("pipelined", DEPTH) if kind == "tables" else ("bare-redis", DEPTH_CONNECTIONS)
        return go.load(side, cell.operation, self.tables[cell.table], callers, kind)

    def measure(self, run: Run) -> None:
        go = GoProgram(run)
        before = program(self.settings.before) if self.settings.before else None
        for place in self.places(CELLS):
            self.sides[place] = run.start(place.setup, before if place.role == "before" else None)
        run.fill(list(self.sides.values()), self.write_rows)
        in_cache = ""
        for cell in dict.fromkeys(each.cell for each in self.comparisons):
            sides = [self.sides[place] for place in self.places([cell])]
            if cell.table not in ("", in_cache):
                at_once(sides, functools.partial(self.fill_cache, table=self.tables[cell.table]))
                in_cache = cell.table
            for callers in self.callers_of(cell):
                loads = [self.load(go, cell, callers, side) for side in sides]
                self.found[cell, callers] = dict(zip(sides, run.measure(f"{cell.name}, callers: {callers}", loads)))
        at_once([side for side in self.sides.values() if side.is_late], lambda side: side.finish(side.late_debt))

    def wrong_sums(self, side: Side) -> list[str]:
        """Reading all of the large table would take too long."""
        tables = [table for table in self.tables_of(side) if table.name != "uncached"]
        with side.running():
            return [f"{table.name} on {side.name}" for table in tables if not side.servers.has_right_sum(table)]

    def result(self, comparison: Comparison, callers: int) -> dict[str, Any]:
        cell, setup = comparison
        found = self.found[cell, callers]
        rounds = {role: found[self.sides[place]].figures() for role, place in comparison.roles(self.settings).items()}
        ratio = median(ratios(rounds["seriatim"], rounds["baseline"])) if "baseline" in rounds else None
        has_target = ratio is not None and self.settings.rows == LARGE_ROWS
        target = TARGETS.get((callers, setup), {}).get(cell.name) if has_target else None
        return {
            "cell": cell.name,
            "table": cell.table,
            "operation": cell.operation,
            "setup": setup,
            "callers": callers,
            "ratio": ratio,
            "target": target,
            "met": None if ratio is None or target is None else ratio >= target,
            "rounds": rounds,
        }

    def report(self) -> dict[str, Any]:
        sides = list(self.sides.values())
        servers = {side.name: side.servers.table_server() for side in sides if isinstance(side.servers, InTables)}
        return {
            "results": [self.result(each, callers) for each in self.comparisons for callers in self.callers_of(each.cell)],
            "peak_memory_mib": {name: memory_mib(server, "VmHWM") for name, server in servers.items()},
            "last_memory_mib": {name: memory_mib(server, "VmRSS") for name, server in servers.items()},
            "late_us_per_row": {side.name: sum(side.late_debt.each().values()) * 1e6 for side in sides if side.is_late},
            "wrong_sums": [wrong for each in at_once(sides, self.wrong_sums) for wrong in each],
        }


def parse(words: list[str]) -> argparse.Namespace:
    """Fails before anything has started, and asks only for the stores that the run uses."""
    if len(words) != 1 or not words[0].startswith("{"):
        fail("this benchmark takes its settings from `seriatim bench tables`: run that command")
    settings = Settings(**json.loads(words[0]))
    plan = Plan(settings)
    if not plan.comparisons:
        fail("the cells depth and readme have only the setup embedded: add it to --setups")
    if settings.secs < SECONDS_MIN:
        fail(f"--secs must be at least {SECONDS_MIN}")
    for binary in filter(None, (settings.seriatim, settings.before)):
        program(binary)
    if settings.sustained and settings.secs < 1:
        fail("with --sustained, --secs must be at least 1")
    of_sustained = [] if settings.no_baseline else [sustained.BASELINE]
    for setup in of_sustained if settings.sustained else [place.setup for place in plan.places(CELLS)]:
        require_store(setup)
    return argparse.Namespace(**dataclasses.asdict(settings))


def measure(run: Run) -> None:
    plan, began = Plan(Settings(**vars(run.options))), time.monotonic()
    settings = plan.settings
    if settings.sustained:
        before = program(settings.before) if settings.before else None
        report = sustained.measure(run, plan.tables["uncached"], before, not settings.no_baseline)
    else:
        plan.measure(run)
        report = plan.report()
    report |= {"settings": dataclasses.asdict(settings), "seconds": time.monotonic() - began}
    markdown = sustained.markdown if settings.sustained else table_report.markdown
    print(json.dumps(report) if settings.as_json else markdown(report))
    if report["wrong_sums"]:
        run.exit_code = EXIT_WRONG_SUM
