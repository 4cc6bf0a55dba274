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

With --tables, the Go program measures get, put, transfer and scan, on rows that fit the table server's cache and on rows that do not.
Three setups of a table server take turns with Redis alone and PostgreSQL alone. The side `readme` of the Python program, which is the
README's example, runs on the embedded setup. "Tables beside the store alone" in perf/RESULTS.md has the details.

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
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import median
from typing import Callable, NamedTuple

sys.path.extend(str(Path(__file__).resolve().parents[2] / folder) for folder in ("", "verify/kit"))
import kit
from accounts import (
    ACCOUNTS,
    COLLECTED_SECONDS,
    EMBEDDED_AGE_SECONDS,
    ROOT,
    Accounts,
    InPostgres,
    InRedis,
    InTables,
    OnStores,
    Postgres,
    Redis,
    Table,
    on_three_redis,
    started,
)
from perf.rounds import (
    Figures,
    alternate,
    cpu_seconds,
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
SETUPS = {"embedded": "PostgreSQL alone", "on Valkey": "Valkey alone", "on PostgreSQL": "PostgreSQL alone"}
"""The setups of --tables, each with its baseline."""
ROWS_WRITTEN = {"get": 0, "put": 1, "transfer": 2, "scan": 0}
"""By operation."""
VALUE_BYTES = 400
CACHE_ROWS = 120_000
"""This many rows of that size fill the default cache of 64 MiB."""
TABLES_WARMUP_SECONDS = 0.1
LATE_SHARE_MAX = 0.15
"""A turn is repeated if the embedded server has used more than this share of a processor beside the load of another side."""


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


class GoProgram:
    """One process for all loads of --tables, so that its connections stay open and warm."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        command = [str(ROOT / "target/clients/go/bench"), "-"]
        self.process = stack.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))

    def bench(self, side: Accounts, operation: str, table: Table, callers: int, seconds: float) -> Figures:
        assert self.process.stdin and self.process.stdout
        words = (
            side.kind,
            side.address,
            callers,
            TABLES_WARMUP_SECONDS,
            seconds,
            operation,
            table.name,
            table.rows,
            table.value_bytes,
        )
        print(*words, file=self.process.stdin, flush=True)
        return dict(json.loads(self.process.stdout.readline() or sys.exit("the Go program has failed")))


def clocks(accounts: Accounts) -> Figures:
    """The seconds of CPU time of each kind of server process and of all of them, and the time."""
    cpu = accounts.cpu_seconds()
    return cpu | {"servers": sum(cpu.values()), "time": time.monotonic()}


def since(start: Figures, accounts: Accounts) -> Figures:
    return {name: value - start[name] for name, value in clocks(accounts).items()}


def idle_processors(accounts: Accounts) -> float:
    start = clocks(accounts)
    time.sleep(4)
    idle = since(start, accounts)
    return idle["servers"] / idle["time"]


def charged(figures: Figures, deferred_seconds: float) -> Figures:
    """The figures of a turn after CPU time for deferred work has been added to the time of its load."""
    each = deferred_seconds / figures["busy"] / figures["operations"]
    return figures | {"per_second": 1 / (1 / figures["per_second"] + each)}


def turn(accounts: Accounts, idle: float, load: Callable[[], Figures], writes: bool = True) -> Figures:
    """One load and its deferred work. The CPU time is in microseconds for each operation, those of the warm-up included."""
    start, ticks, client_start = clocks(accounts), kit.machine_ticks(), sum(os.times()[2:4])
    figures = load()
    loaded, stolen = since(start, accounts), steal_since(ticks)
    client = figures.get("client_seconds", sum(os.times()[2:4]) - client_start)
    if writes:
        accounts.finish()
    whole = since(start, accounts)
    figures |= {name: whole[name] / figures["operations"] * 1e6 for name in whole if name != "time"}
    figures |= {"client": client / figures["operations"] * 1e6, "steal": stolen, "load_only": figures["per_second"]}
    figures["busy"] = max(1, (loaded["servers"] + client) / loaded["time"])
    return charged(figures, max(0, whole["servers"] - loaded["servers"] - idle * (whole["time"] - loaded["time"])))


def check_sums(sides: Mapping[str, Accounts], table: Table) -> None:
    for name, side in sides.items():
        if not side.has_right_sum(table):
            sys.exit(f"the sum of the table {table.name} is wrong on the side {name}")


@contextlib.contextmanager
def data_directory(arguments: argparse.Namespace) -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="seriatim-bench-", dir=arguments.dir.resolve()) as data:
        os.chmod(data, 0o755)  # Under root, PostgreSQL runs as another user.
        yield Path(data)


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
    with data_directory(arguments) as data, contextlib.ExitStack() as stack:
        sides: dict[str, OnStores | InRedis] = {
            "transfer": on_three_redis(stack, data, arguments.seriatim),
            "watch": InRedis(stack, data),
        }
        for accounts in sides.values():
            accounts.load(ACCOUNTS)
            accounts.finish()
        check_sums(sides, ACCOUNTS)  # It also fills the table server's cache.
        idle = {side: idle_processors(accounts) for side, accounts in sides.items()}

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


class Cell(NamedTuple):
    table: Table
    operation: str
    callers: int
    side: str


class TablesComparison:
    """The sides of --tables.

    The embedded server removes old versions a minute after a write, which is too long to wait for after each turn. So its CPU time
    during the turns of other sides is summed up as "late work", and charged to its writes at the end.
    """

    def __init__(self, stack: contextlib.ExitStack, data: Path, arguments: argparse.Namespace) -> None:
        self.arguments, binary = arguments, arguments.seriatim
        self.embedded = InTables(stack, data, binary)
        self.sides: dict[str, Accounts] = {
            "embedded": self.embedded,
            "PostgreSQL alone": InPostgres(stack, data),
            "on PostgreSQL": OnStores(stack, data / "on-postgres", binary, [started(stack, Postgres(data / "postgres"))]),
            "Valkey alone": InRedis(stack, data),
            "on Valkey": OnStores(stack, data / "on-redis", binary, [started(stack, Redis(data / "redis"))]),
        }
        self.program = GoProgram(stack)
        self.idle: dict[str, float] = {}
        self.late_seconds = self.embedded_rows_written = self.embedded_written_at = 0.0

    def load(self, tables: list[Table]) -> None:
        """Fills the tables, and waits until no server has work left."""
        for name, side in self.sides.items():
            for table in tables:
                side.load(table)
            if side is self.embedded:
                self.embedded_written_at = time.monotonic()
            progress(f"{name}: loaded")
        for side in self.sides.values():
            side.finish()
        os.sync()
        self.remove_embedded_versions()
        with ThreadPoolExecutor(len(self.sides)) as pool:
            list(pool.map(lambda side: side.wait_until_idle(COLLECTED_SECONDS), self.sides.values()))
            self.idle = dict(zip(self.sides, pool.map(idle_processors, self.sides.values())))

    def remove_embedded_versions(self) -> None:
        time.sleep(max(0, self.embedded_written_at + EMBEDDED_AGE_SECONDS + 1 - time.monotonic()))
        self.embedded.remove_due_versions()

    def count_late_work(self, start: Figures) -> None:
        used = since(start, self.embedded)
        self.late_seconds += used["servers"] - self.idle["embedded"] * used["time"]

    def turn(self, name: str, rows_written: int, load: Callable[[], Figures]) -> Figures:
        side, start = self.sides[name], clocks(self.embedded)
        figures = turn(side, self.idle[name], load, writes=rows_written > 0)
        if side is not self.embedded:
            self.count_late_work(start)
        elif rows_written:
            self.embedded_rows_written += figures["operations"] * rows_written
            self.embedded_written_at = time.monotonic()
        return figures

    def cell(self, cell: Cell) -> Figures:
        side = self.sides[cell.side]

        def load() -> Figures:
            start, client_start = clocks(self.embedded), cpu_seconds(self.program)
            figures = self.program.bench(side, cell.operation, cell.table, cell.callers, self.arguments.secs)
            beside = since(start, self.embedded)
            late_share = 0 if side is self.embedded else beside["servers"] / beside["time"]
            return figures | {"client_seconds": cpu_seconds(self.program) - client_start, "late_share": late_share}

        figures = self.turn(cell.side, ROWS_WRITTEN[cell.operation], load)
        if figures["late_share"] > LATE_SHARE_MAX:
            progress(f"{cell.side}: repeating a turn that the embedded server has disturbed")
            return self.turn(cell.side, ROWS_WRITTEN[cell.operation], load)
        return figures

    def readme_example(self, client: str) -> Figures:
        def load() -> Figures:
            figures = bench(client, "readme", self.embedded.address, 1, self.arguments.secs)
            return figures | {"operations": figures["per_second"] * (WARMUP_SECONDS[client] + self.arguments.secs)}

        return self.turn("embedded", ROWS_WRITTEN["transfer"], load)

    def measure(self, table: Table, *operations: str) -> dict[Cell, list[Figures]]:
        for side in self.sides.values():
            if isinstance(side, InTables):
                side.fill_cache(table, CACHE_ROWS)
        found: dict[Cell, list[Figures]] = {}
        for operation in operations:
            cells = [Cell(table, operation, callers, side) for callers in self.arguments.callers for side in self.sides]
            found |= alternate(self.arguments.rounds, cells, self.cell)
            progress(f"{table.name}: measured {operation}")
        return found

    def late_seconds_per_row(self) -> float:
        start = clocks(self.embedded)
        self.remove_embedded_versions()
        self.count_late_work(start)
        return max(0, self.late_seconds) / self.embedded_rows_written


def progress(text: str) -> None:
    print(time.strftime("%X"), text, file=sys.stderr)


def with_late_work(turns: list[Figures], seconds_each: float) -> list[Figures]:
    return [
        charged(each, seconds_each * each["operations"]) | {"servers": each["servers"] + seconds_each * 1e6} for each in turns
    ]


def report_tables(found: dict[Cell, list[Figures]], tables: list[Table], all_callers: list[int]) -> None:
    rates = "callers | rows | operation | setup | Seriatim, per second | store alone | ratio (range) | ratio, load only"
    print(header(f"{rates} | p99 of both, µs | CPU of client, servers, µs: Seriatim; store alone"))
    for callers, table, operation, setup in itertools.product(all_callers, tables, ROWS_WRITTEN, SETUPS):
        ours, theirs = (found[Cell(table, operation, callers, side)] for side in (setup, SETUPS[setup]))
        cells = [medians(ours, "per_second"), medians(theirs, "per_second"), with_range(ratios(ours, theirs))]
        cells += [
            f"{median(ratios(ours, theirs, 'load_only')):.2f}",
            f"{medians(ours, 'p99_us')}, {medians(theirs, 'p99_us')}",
        ]
        cells += [f"{medians(ours, 'client', 'servers')}; {medians(theirs, 'client', 'servers')}", steal(ours, theirs)]
        print(row(callers, table.name, operation, setup, *cells))


def compare_tables(arguments: argparse.Namespace) -> int:
    tables = [Table(name, f"{name}:", rows, VALUE_BYTES) for name, rows in zip(("cached", "uncached"), arguments.rows)]
    cached, uncached = tables
    with data_directory(arguments) as data, contextlib.ExitStack() as stack:
        comparison = TablesComparison(stack, data, arguments)
        comparison.load(tables)
        example = alternate(arguments.rounds, ["python"], comparison.readme_example)["python"]
        # A put resets a balance, so puts come before transfers. Reads come last, while the embedded server's old versions become due.
        found = comparison.measure(cached, "put", "transfer")
        found |= comparison.measure(uncached, "put", "transfer", "get", "scan")
        found |= comparison.measure(cached, "get", "scan")
        late = comparison.late_seconds_per_row()
        check_sums(comparison.sides, cached)
    for cell in found:
        if cell.side == "embedded":
            found[cell] = with_late_work(found[cell], late * ROWS_WRITTEN[cell.operation])
    report_tables(found, tables, arguments.callers)
    example = with_late_work(example, late * ROWS_WRITTEN["transfer"])
    print(f"\n{header('`pay` calls a second | p50, µs | p99, µs')}")
    print(row(*(medians(example, name) for name in ("per_second", "p50_us", "p99_us")), steal(example)))
    print(
        f"\nThe sums of the cached table are right. The embedded server's late work took {late * 1e6:.1f} µs for each written row."
    )
    return 0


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
    modes = parser.add_mutually_exclusive_group()
    modes.add_argument("--transfer", action="store_true", help="measure transfers through a table server")
    modes.add_argument("--tables", action="store_true", help="measure four operations on three setups, with the Go client")
    parser.add_argument(
        "--rows", nargs=2, type=int, default=[10_000, 500_000], metavar=("CACHED", "UNCACHED"), help="of --tables"
    )
    parser.add_argument("--clients", nargs="+", choices=CLIENTS, default=list(CLIENTS))
    parser.add_argument("--callers", nargs="+", type=int, default=[1, 64])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--secs", type=float, default=2)
    parser.add_argument("--no-build", action="store_true", help="use the programs that are in target/clients")
    arguments = parser.parse_args()
    if arguments.tables:
        arguments.clients = ["go", "python"]
    for language in [] if arguments.no_build else sorted({name.replace("asyncio", "python") for name in arguments.clients}):
        subprocess.run([ROOT / "perf/clients" / language / "build"], check=True, stdout=sys.stderr)
    if arguments.tables:
        return compare_tables(arguments)
    return compare_transfers(arguments) if arguments.transfer else compare_commits(arguments)


if __name__ == "__main__":
    sys.exit(main())
