"""Alternating rounds, their medians, CPU time and the host's steal, and tables in the form of `RESULTS.md`.

All Python benchmarks share this module. `src/markdown.rs` writes the same tables in Rust.
"""

import contextlib
import os
import re
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Hashable, Iterable, Sequence
from pathlib import Path
from statistics import median
from typing import Any, NoReturn, Protocol

import kit

STEAL_MAX = 5
STEAL = f"steal, % (rounds over {STEAL_MAX})"

Figures = dict[str, float]
"""The results of one turn, which is one side's part of a round."""


class HasProcess(Protocol):
    process: subprocess.Popen[Any]


def fail(message: str) -> NoReturn:
    sys.exit(f"seriatim: {message}")


def alternate[Side: Hashable, Result](
    rounds: int, sides: Sequence[Side], turn: Callable[[Side], Result]
) -> dict[Side, list[Result]]:
    """Gives each side one turn in every round, so that a change in the machine's speed affects all sides alike.

    >>> alternate(2, "AB", lambda _, clock=iter(range(4)): next(clock))
    {'A': [0, 2], 'B': [1, 3]}
    """
    results: dict[Side, list[Result]] = {side: [] for side in sides}
    for _ in range(rounds):
        for side in sides:
            results[side].append(turn(side))
    return results


def median_of(turns: Iterable[Figures], name: str) -> float:
    return median(each[name] for each in turns)


def medians(turns: list[Figures], *names: str) -> str:
    """A cell with the median of each named figure."""
    return ", ".join(rounded(median_of(turns, name)) for name in names)


def ratios(turns: list[Figures], baseline: list[Figures], name: str = "per_second") -> list[float]:
    """The ratio of a figure in each round."""
    return [ours[name] / theirs[name] for ours, theirs in zip(turns, baseline)]


def charged(per_second: float, deferred_seconds: float, busy_processors: float) -> float:
    """The rate of a load if the CPU time that each operation has deferred is added to its time.

    The load would have shared that work among the processors that it kept busy, and at least one.

    >>> charged(1000, 0.002, 2), charged(1000, 0.001, 0.3)
    (500.0, 500.0)
    """
    return 1 / (1 / per_second + deferred_seconds / max(1, busy_processors))


def _status(pid: int) -> list[str]:
    """The fields of /proc/PID/stat after the name."""
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()


_parents: dict[int, int] = {}
"""By process ID. Reading the status of all processes for each clock would take a part of a short turn."""


def _children(parent: int) -> list[int]:
    running = set(map(int, filter(str.isdigit, os.listdir("/proc"))))
    for pid in set(_parents) - running:
        _parents.pop(pid, None)
    for pid in running - set(_parents):
        with contextlib.suppress(OSError):  # The process has just ended.
            _parents[pid] = int(_status(pid)[1])
    return [pid for pid in running if _parents.get(pid) == parent]


def send_to_family(process: HasProcess, number: signal.Signals) -> None:
    """Sends a signal to a process, and then to its children. A stopped parent therefore starts no child that is missed."""
    process.process.send_signal(number)
    for pid in _children(process.process.pid):
        with contextlib.suppress(OSError):  # The child has just ended.
            # The remembered parent may be that of an earlier process with the same ID.
            if int(_status(pid)[1]) == process.process.pid:
                os.kill(pid, number)


def memory_mib(process: HasProcess, field: str) -> float:
    """A field of /proc/PID/status: VmRSS is the resident memory, and VmHWM its peak."""
    status = Path(f"/proc/{process.process.pid}/status").read_text()
    return int(re.findall(rf"{field}:\s*(\d+)", status)[0]) / 1024


def cpu_seconds(*processes: HasProcess) -> float:
    """The CPU time of these processes and of their children, such as PostgreSQL's backends or a rewrite of Redis' file."""
    seconds = 0.0
    for parent in (each.process.pid for each in processes):
        ended_children_ticks = sum(map(int, _status(parent)[13:15]))
        seconds += ended_children_ticks / os.sysconf("SC_CLK_TCK")
        for pid in parent, *_children(parent):
            with contextlib.suppress(OSError):
                # This is the ID that `clock_getcpuclockid` returns. That clock has nanoseconds, where /proc has steps of 10 ms.
                seconds += time.clock_gettime(~pid << 3 | 2)
    return seconds


def written_bytes(*processes: HasProcess) -> int:
    """The bytes that these processes and their children have written to a disk, or to its page cache."""
    total = 0
    for parent in (each.process.pid for each in processes):
        # A parent's figure includes the children that have ended.
        for pid in parent, *_children(parent):
            with contextlib.suppress(OSError):
                total += int(re.findall(r"\nwrite_bytes: (\d+)", Path(f"/proc/{pid}/io").read_text())[0])
    return total


def steal_since(before: tuple[int, int]) -> float:
    """The percentage of the processors that the host has taken since this result of `kit.machine_ticks`."""
    ticks, stolen = kit.machine_ticks()
    return 100 * (stolen - before[1]) / max(1, ticks - before[0])


def disturbance(*sides: Iterable[float]) -> str:
    """The cell under `STEAL`. A round counts with the steal of its worst side.

    >>> disturbance([0, 9, 5], [1, 0, 2])
    '5.0 (1 of 3)'
    """
    rounds = [max(each) for each in zip(*sides)]
    return f"{median(rounds):.1f} ({sum(each > STEAL_MAX for each in rounds)} of {len(rounds)})"


def steal(*sides: Iterable[Figures]) -> str:
    """`disturbance` for turns with the figure "steal"."""
    return disturbance(*([each["steal"] for each in side] for side in sides))


def rounded(value: float) -> str:
    """Three significant digits.

    >>> rounded(2_036_000), rounded(0.5812)
    ('2 040 000', '0.581')
    """
    return f"{float(f'{value:.3g}'):,.12g}".replace(",", " ")


def with_range(ratios: list[float]) -> str:
    return f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"


def row(*cells: object) -> str:
    return f"| {' | '.join(map(str, cells))} |"


def header(columns: str) -> str:
    """The start of a table with these columns, and then `STEAL`."""
    return f"{row(columns, STEAL)}\n{'|---' * (columns.count('|') + 2)}|"


def print_table(columns: str, rows: Iterable[str]) -> None:
    """Takes all rows before it prints, so that no line of progress lands inside the table."""
    print(header(columns), *rows, "", sep="\n", flush=True)
