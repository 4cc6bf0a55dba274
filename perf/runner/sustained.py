"""The long runs of `seriatim bench tables --sustained`: transfers without a pause, on the default server and on PostgreSQL.

Nothing is charged for deferred work, because a side does that work during its own load. Each turn has two loads: callers who wait
for their replies, and calls that are due at a fixed rate. A plain program makes synced writes beside both, to show the disk's own stalls.

Each side also has an idle twin with a few rows, which runs during all turns and shows what an unused server writes.
"""

import contextlib
import os
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from statistics import mean, median
from typing import Any, NamedTuple

import kit

from perf.rounds import alternate, cpu_seconds, memory_mib, rounded, row, steal_since
from perf.runner.loads import GoProgram
from perf.runner.run import Run, progress
from perf.runner.servers import InTables, Table
from perf.runner.turns import Side

CALLERS, FIXED_RATE = 64, 1000
WARMUP_SECONDS = 2.0
PROBE_EVERY_SECONDS = 0.02
OURS, BASELINE = "default", "postgres-vacuuming"
IDLE_ROWS, IDLE_MB_A_DAY_MAX = 1000, 10
DAY_SECONDS = 86_400
LOG_FOLDERS = {"log", "pg_wal"}

Turn = dict[str, Any]


class Figure(NamedTuple):
    title: str
    of_turn: Callable[[Turn], float]
    target: str = ""
    is_met: Callable[[float, float], bool] | None = None
    """Gets the medians of the server and of PostgreSQL."""


def worst_second(load: dict[str, Any]) -> float:
    """The rate of the slowest second, as a share of the mean rate.

    >>> worst_second({"by_second": [{"operations": 3}, {"operations": 1}]})
    0.5
    """
    rates = [second["operations"] for second in load["by_second"]]
    return float(min(rates) / mean(rates))


FIGURES = [
    Figure("transfers a second", lambda turn: turn["full"]["per_second"], "4 times", lambda ours, theirs: ours >= 4 * theirs),
    Figure("the worst second, of the mean", lambda turn: worst_second(turn["full"]), "0.6", lambda ours, _: ours >= 0.6),
    Figure("at 1 000 a second: p99, ms", lambda turn: turn["fixed"]["p99_us"] / 1000, "below", float.__lt__),
    Figure("the same: p99.9, ms", lambda turn: turn["fixed"]["p999_us"] / 1000, "below", float.__lt__),
    Figure("the plain writer's longest sync at the full rate, ms", lambda turn: max(turn["full"]["sync_ms"])),
    Figure("the same at 1 000 a second", lambda turn: max(turn["fixed"]["sync_ms"])),
    Figure("the servers' CPU time for a transfer at the full rate, µs", lambda turn: turn["full"]["servers_us"]),
    Figure("steal, %", lambda turn: max(turn["full"]["steal"], turn["fixed"]["steal"])),
]


@contextlib.contextmanager
def plain_writer(file: Path) -> Iterator[list[float]]:
    """Overwrites and syncs one block again and again. Yields a list that gets the longest such write of each second, in ms."""
    longest: list[float] = []
    is_over, began = threading.Event(), time.monotonic()

    def write(descriptor: int) -> None:
        while True:
            start = time.monotonic()
            os.pwrite(descriptor, bytes(4096), 0)
            os.fdatasync(descriptor)
            second = int(start - began)
            longest.extend([0.0] * (second + 1 - len(longest)))
            longest[second] = max(longest[second], round(1000 * (time.monotonic() - start), 1))
            if is_over.wait(PROBE_EVERY_SECONDS):
                return

    with file.open("wb") as opened:
        thread = threading.Thread(target=write, args=[opened.fileno()])
        thread.start()
        try:
            yield longest
        finally:
            is_over.set()
            thread.join()


def read_into_page_cache(directory: Path) -> None:
    """Reads the files with a side's rows. A machine may drop them from its cache while that side waits for its next turn."""
    for file in directory.rglob("*"):
        if file.is_file() and LOG_FOLDERS.isdisjoint(file.relative_to(directory).parts):
            with file.open("rb", buffering=0) as opened:
                while opened.read(1 << 20):
                    pass


def measure(run: Run, table: Table, before: Path | None, has_baseline: bool) -> dict[str, Any]:
    """Returns the report."""
    go, seconds = GoProgram(run), run.options.secs
    setups = [(OURS, None), *([(OURS, before)] if before else []), *([(BASELINE, None)] if has_baseline else [])]
    sides = [run.start(*setup) for setup in setups]
    idle_twins = {side.name: run.start(*setup, name_prefix="idle-").servers for side, setup in zip(sides, setups)}
    idle_table = table._replace(rows=IDLE_ROWS)
    for twin in idle_twins.values():
        twin.load(idle_table)
        # These rows are written only once, so the extrapolation to a day must not multiply them.
        twin.write_out(idle_table)
    for side in sides:
        side.servers.load(table)
        side.servers.wait_until_idle(1)
        side.servers.pause()
        progress(f"{side.name}: loaded")
    os.sync()

    def load(side: Side, rate: int) -> dict[str, Any]:
        clocks, ticks, client = side.servers.clocks(), kit.machine_ticks(), cpu_seconds(go)
        with plain_writer(run.directory / "plain-writer") as longest:
            found = go.sustain(side, "transfer", table, CALLERS, (min(WARMUP_SECONDS, seconds), seconds), rate)
        used = {"servers_us": side.servers.since(clocks)["servers"], "client_us": cpu_seconds(go) - client}
        per_operation = {name: 1e6 * cpu / found["operations"] for name, cpu in used.items()}
        return found | per_operation | {"sync_ms": longest, "steal": steal_since(ticks)}

    def turn(side: Side) -> Turn:
        progress(f"measuring {side.name}")
        read_into_page_cache(run.directory / side.name)
        with side.running():
            found = {"full": load(side, 0), "fixed": load(side, FIXED_RATE)}
            time.sleep(side.servers.drain_seconds)
        os.sync()
        return found

    began, written_before = time.monotonic(), {name: twin.written_bytes() for name, twin in idle_twins.items()}
    turns = alternate(run.options.rounds, sides, turn)
    days = (time.monotonic() - began) / DAY_SECONDS
    idle_mb_a_day = {name: (twin.written_bytes() - written_before[name]) / 1e6 / days for name, twin in idle_twins.items()}
    memory = {
        side.name: memory_mib(side.servers.table_server(), "VmHWM") for side in sides if isinstance(side.servers, InTables)
    }
    wrong_sums = []
    for side in sides:
        with side.running():
            wrong_sums += [] if side.servers.has_right_sum(table) else [f"{table.name} on {side.name}"]
    return {
        "turns": {side.name: turns[side] for side in sides},
        "idle_mb_a_day": idle_mb_a_day,
        "peak_memory_mib": memory,
        "wrong_sums": wrong_sums,
    }


def markdown(report: dict[str, Any]) -> str:
    """Each cell has the figures of all turns. A verdict compares the medians."""
    turns: dict[str, list[Turn]] = report["turns"]
    lines = [row("figure", *turns, "target"), "|---" * (len(turns) + 2) + "|"]
    for figure in FIGURES:
        found = {name: [float(figure.of_turn(turn)) for turn in of_side] for name, of_side in turns.items()}
        verdict = figure.target
        if figure.is_met and BASELINE in found:
            verdict += ": met" if figure.is_met(median(found[OURS]), median(found[BASELINE])) else ": **missed**"
        lines.append(row(figure.title, *(", ".join(map(rounded, values)) for values in found.values()), verdict))
    idle: dict[str, float] = report["idle_mb_a_day"]
    verdict = f"{IDLE_MB_A_DAY_MAX}: {'met' if idle[OURS] <= IDLE_MB_A_DAY_MAX else '**missed**'}"
    lines.append(row("written by an idle server in a day, extrapolated, MB", *map(rounded, idle.values()), verdict))
    lines += [f"\nPeak memory of {name}: {mib:.0f} MiB." for name, mib in report["peak_memory_mib"].items()]
    return "\n".join(lines + [f"\nWRONG SUM: {wrong}" for wrong in report["wrong_sums"]])
