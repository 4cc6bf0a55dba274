"""The measurement behind `seriatim bench tables`, which passes its flags as one argument in JSON (cli/src/bench/tables.rs).

This file has the cells with their targets, and the course of a run. accounts.py has the servers, table_turns.py the turns and the
deferred work, go/ the load, and ../table_report.py the text of the report. "Tables beside the store alone" in ../RESULTS.md has the method.
"""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple, NoReturn

sys.path[1:1] = [str(Path(__file__).resolve().parents[2] / folder) for folder in ("", "verify/kit")]
import kit
from accounts import (
    ACCOUNTS,
    POSTGRES_PROGRAMS,
    ROOT,
    Accounts,
    InPostgres,
    InRedis,
    InTables,
    Table,
    data_directory,
    on_setup,
)
from perf import table_report
from perf.rounds import Figures, cpu_seconds, memory_mib, ratios
from table_turns import Rounds, Schedule, Side, at_once

EXIT_WRONG_SUM = 3
SECONDS_MIN = 0.05
VALUE_BYTES = 400
LARGE_ROWS, CACHED_ROWS = 500_000, 10_000
CACHE_ROWS = (64 << 20) // VALUE_BYTES
"""No more rows than this fit into the table server's default cache."""
OVERWRITES = 20
DEPTH, DEPTH_CONNECTIONS = 1024, 64
"""The transfers in flight in the cell "depth", and the connections of its baseline."""
BASELINES = {"embedded": "postgres", "valkey": "valkey", "postgres": "postgres"}
"""By setup: the store that it is compared with."""
ROWS_WRITTEN = {"get": 0, "put": 1, "transfer": 2, "scan": 0, "reverse-scan": 0}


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
            roles["baseline"] = Place("valkey" if self.cell.name == "depth" else BASELINES[self.setup], "baseline")
        return roles


class Place(NamedTuple):
    """Identifies a side."""

    setup: str
    role: str

    def name(self) -> str:
        return self.setup + {"seriatim": "", "before": "-before", "baseline": "-alone"}[self.role]


def fail(message: str) -> NoReturn:
    sys.exit(f"seriatim: {message}")


def progress(text: str) -> None:
    print(time.strftime("%X"), text, file=sys.stderr, flush=True)


def check_programs(settings: Settings, places: list[Place]) -> None:
    """Fails before anything has started, and asks only for the stores that the run uses."""
    for binary in settings.seriatim, settings.before:
        if binary and not (os.path.isfile(binary) and os.access(binary, os.X_OK)):
            fail(f"{binary} is no program: name a build of seriatim")
    if not shutil.which("go"):
        fail("the load needs Go, and `go` is not on the PATH: install it")
    setups = {place.setup for place in places}
    for program in ("initdb", "postgres", "psql") if "postgres" in setups else ():
        if not shutil.which(str(POSTGRES_PROGRAMS / program)):
            fail(f"PostgreSQL's `{program}` is missing: install the server, or run only --setups valkey")
    if "valkey" in setups:
        try:
            kit.recent_redis()
        except subprocess.CalledProcessError:
            fail(
                "valkey-server or redis-server of version 7.2 or later is missing: install one, or leave out valkey and depth"
            )


def start_servers(stack: contextlib.ExitStack, data: Path, settings: Settings, place: Place) -> Accounts:
    if place.role == "baseline":
        return InRedis(stack, data) if place.setup == "valkey" else InPostgres(stack, data)
    return on_setup(stack, data / place.name(), Path(getattr(settings, place.role)).resolve(), place.setup)


class GoProgram:
    """One process for all loads, so that its connections stay open and warm."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        command = [str(ROOT / "target/clients/go/bench"), "-"]
        self.process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        stack.callback(self.process.kill)

    def load(self, *arguments: object) -> Figures:
        assert self.process.stdin and self.process.stdout
        start = cpu_seconds(self)
        print(*arguments, file=self.process.stdin, flush=True)
        printed = self.process.stdout.readline() or fail(f"this load has failed: {' '.join(map(str, arguments))}")
        return dict(json.loads(printed), client_seconds=cpu_seconds(self) - start)


def readme_example(address: str, seconds: float) -> Figures:
    command = [sys.executable, str(ROOT / "perf/clients/python/bench.py"), "python", "readme", address, "1", "0", str(seconds)]
    start = sum(os.times()[2:4])
    printed = json.loads(subprocess.check_output(command, env={**os.environ, "PYTHONPATH": str(ROOT / "clients/python")}))
    client_seconds = sum(os.times()[2:4]) - start
    return dict(printed, operations=printed["per_second"] * seconds, seconds=seconds, client_seconds=client_seconds)


class Run:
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

    def start(self, stack: contextlib.ExitStack, data: Path) -> None:
        for place in self.places(CELLS):
            accounts = start_servers(stack, data, self.settings, place)
            accounts.stop_rewrites()
            self.sides[place] = Side(stack, place.name(), accounts)
            processes = (f"{kind} pid {' '.join(map(str, ids))}" for kind, ids in accounts.process_ids().items())
            progress(f"{place.name()}: {', '.join(processes)}")

    def load_tables(self) -> None:
        written_at: dict[Side, float] = {}

        def load(side: Side) -> None:
            is_overwritten = any(cell.name.startswith("overwritten-") for cell in self.cells_of(side))
            for table in self.tables_of(side):
                for _ in range(1 + OVERWRITES if is_overwritten and table.name == "cached" else 1):
                    side.accounts.load(table)
            written_at[side] = time.monotonic()
            progress(f"{side.name}: loaded")

        sides = list(self.sides.values())
        # The late sides go first, so that their minute of waiting passes while the others are loaded.
        at_once([side for side in sides if side.is_late], load)
        at_once([side for side in sides if not side.is_late], load)
        at_once(sides, lambda side: side.start_turns(written_at[side]))
        os.sync()

    def fill_cache(self, side: Side, table: Table) -> None:
        if isinstance(side.accounts, InTables):
            side.prepare(functools.partial(side.accounts.fill_cache, table, CACHE_ROWS))

    def load(self, program: GoProgram, cell: Cell, callers: int, side: Side, seconds: float) -> Figures:
        kind, address = side.accounts.kind, side.accounts.address
        if cell.name == "readme":
            return readme_example(address, seconds)
        if cell.name == "depth":
            kind, callers = ("pipelined", DEPTH) if kind == "tables" else ("bare-redis", DEPTH_CONNECTIONS)
        table, no_warmup = self.tables[cell.table], 0
        return program.load(
            kind, address, callers, no_warmup, seconds, cell.operation, table.name, table.rows, table.value_bytes
        )

    def measure(self, program: GoProgram) -> None:
        schedule = Schedule(self.settings.rounds, self.settings.secs, self.settings.finish_each_turn)
        in_cache = ""
        for cell in dict.fromkeys(each.cell for each in self.comparisons):
            sides = [self.sides[place] for place in self.places([cell])]
            if cell.table not in ("", in_cache):
                at_once(sides, functools.partial(self.fill_cache, table=self.tables[cell.table]))
                in_cache = cell.table
            for callers in self.callers_of(cell):
                progress(f"measuring {cell.name}, callers: {callers}")
                load = functools.partial(self.load, program, cell, callers)
                self.found[cell, callers] = schedule.measure(sides, ROWS_WRITTEN[cell.operation], load)
        at_once([side for side in self.sides.values() if side.is_late], lambda side: side.finish(side.late_debt))

    def wrong_sums(self, side: Side) -> list[str]:
        """Reading all of the large table would take too long."""
        tables = [table for table in self.tables_of(side) if table.name != "uncached"]
        with side.running():
            return [f"{table.name} on {side.name}" for table in tables if not side.accounts.has_right_sum(table)]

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
        servers = {side.name: side.accounts.server for side in sides if isinstance(side.accounts, InTables)}
        return {
            "settings": dataclasses.asdict(self.settings),
            "results": [self.result(each, callers) for each in self.comparisons for callers in self.callers_of(each.cell)],
            "peak_memory_mib": {name: memory_mib(server, "VmHWM") for name, server in servers.items()},
            "last_memory_mib": {name: memory_mib(server, "VmRSS") for name, server in servers.items()},
            "late_us_per_row": {side.name: sum(side.late_debt.each().values()) * 1e6 for side in sides if side.is_late},
            "wrong_sums": [wrong for each in at_once(sides, self.wrong_sums) for wrong in each],
        }


def main() -> int:
    if len(sys.argv) != 2:
        fail("this script takes its settings from `seriatim bench tables`: run that command")
    settings, began = Settings(**json.loads(sys.argv[1])), time.monotonic()
    run = Run(settings)
    if not run.comparisons:
        fail("the cells depth and readme have only the setup embedded: add it to --setups")
    if settings.secs < SECONDS_MIN:
        fail(f"--secs must be at least {SECONDS_MIN}")
    check_programs(settings, run.places(CELLS))
    if subprocess.run([ROOT / "perf/clients/go/build"], stdout=sys.stderr, check=False).returncode:
        fail("the load in perf/clients/go does not build")
    for number in signal.SIGTERM, signal.SIGHUP:  # Like Ctrl-C, these must end the servers.
        signal.signal(number, signal.default_int_handler)
    Path(settings.dir).mkdir(parents=True, exist_ok=True)
    with data_directory(Path(settings.dir)) as data, contextlib.ExitStack() as stack:
        run.start(stack, data)
        run.load_tables()
        run.measure(GoProgram(stack))
        report = run.report()
    report["seconds"] = time.monotonic() - began
    print(json.dumps(report) if settings.as_json else table_report.markdown(report))
    return EXIT_WRONG_SUM if report["wrong_sums"] else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        fail("interrupted")
