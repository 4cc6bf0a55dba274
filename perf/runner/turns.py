"""The turns of `seriatim bench tables`: keeps the sides apart, and charges each for the work that it defers.

A server does a part of the work for a write seconds after its reply: it applies the write to a store, and removes any old version.
A table server holds a write back for a second, so that the write can overwrite the old value. A stop within that time could make the
server write a version instead, so a turn that writes ends only when those writes have *drained* into the stores.

Waiting for all further work after every turn would take several times as long. So a side's processes are stopped whenever it is not that
side's turn, and the waiting time passes while the other sides run:

    resume | work that has become due | load | draining | stop     ...     after the last round: all remaining work

Work during the load slows the load down. The CPU time of all other parts, beyond that of idle servers, is deferred work. Its sum is
divided evenly among the operations of all rounds, so that a median cannot drop a compaction that only one round has had.

An embedded server without `--snapshot-age-secs` is *late*: it removes old versions a minute after the write, during later cells. Its
work after a resume and at the end of the run is therefore summed over all cells, and divided among all rows that it has written.
"""

from __future__ import annotations

import contextlib
import os
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from typing import Callable, TypeVar

import kit
from accounts import DEFAULT_AGE_SECONDS, Accounts
from perf.rounds import Figures, alternate, charged, steal_since

QUIET_SECONDS = 0.02
"""Servers that are idle for this long have no work in hand."""
WARMUP_SECONDS = 0.2

Result = TypeVar("Result")


@dataclass
class Debt:
    """Deferred work that belongs to some units, which are operations or written rows.

    >>> Debt({"tables": 3.0, "stores": -0.1}, units=1000).each(2)
    {'tables': 0.006, 'stores': 0.0}
    """

    cpu_seconds: Figures = field(default_factory=lambda: defaultdict(float))
    """By kind of process. It can be negative, because the use of idle servers is subtracted."""
    units: float = 0

    def each(self, units: float = 1) -> Figures:
        return {kind: max(0, seconds) * units / max(1, self.units) for kind, seconds in self.cpu_seconds.items()}


@dataclass
class Turn:
    load: Figures
    """As the client has printed it: operations, seconds, p50_us and p99_us."""
    cpu_seconds: Figures
    """During the load, by kind of process, the client included."""
    busy_processors: float
    steal: float

    def figures(self, *deferred: Figures) -> Figures:
        """The results with this deferred work, which is given in CPU seconds for each operation.

        >>> load = {"operations": 1000, "seconds": 1, "p50_us": 5, "p99_us": 9}
        >>> found = Turn(load, {"client": 0.5, "tables": 1.5}, 2, 0).figures({"tables": 0.001}, {"tables": 0.001})
        >>> [round(found[name]) for name in ("load_only", "per_second", "client_us", "tables_us", "deferred_us")]
        [1000, 500, 500, 3500, 2000]
        """
        operations = self.load["operations"]
        load_only = operations / self.load["seconds"]
        deferred_seconds = sum(sum(part.values()) for part in deferred)
        figures = {
            "per_second": charged(load_only, deferred_seconds, self.busy_processors),
            "load_only": load_only,
            "p50_us": self.load["p50_us"],
            "p99_us": self.load["p99_us"],
            "steal": self.steal,
            "deferred_us": deferred_seconds * 1e6,
        }
        for kind, seconds in self.cpu_seconds.items():
            figures[f"{kind}_us"] = (seconds / operations + sum(part.get(kind, 0) for part in deferred)) * 1e6
        return figures


class Side:
    """The servers of one side. After `start_turns` they run only within the methods of this class."""

    def __init__(self, stack: contextlib.ExitStack, name: str, accounts: Accounts) -> None:
        self.name, self.accounts = name, accounts
        self.is_late = accounts.due_seconds > DEFAULT_AGE_SECONDS
        self.late_debt = Debt()
        self._written_at: float | None = None
        """When its last write was made, as long as deferred work may remain."""
        self._idle: Figures = {}
        stack.callback(accounts.resume)  # A stopped process would not act on the signal that ends it.

    def start_turns(self, written_at: float) -> None:
        """Waits for the work that loading the tables has deferred, which is not charged, and stops the servers."""
        self.accounts.finish(written_at)
        # Only the quietest sample is free of the last bits of that work.
        self._idle = min((self.accounts.idle_processors(0.4) for _ in range(3)), key=lambda idle: idle["servers"])
        del self._idle["servers"]
        self.accounts.pause()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        self.accounts.resume()
        yield
        self.accounts.pause()

    def _add_work_since(self, start: Figures, debt: Debt) -> Figures:
        """Returns the clocks, so that the next part begins exactly where this one has ended."""
        now = self.accounts.clocks()
        for kind, idle in self._idle.items():
            debt.cpu_seconds[kind] += now[kind] - start[kind] - idle * (now["time"] - start["time"])
        return now

    def prepare(self, work: Callable[[], None]) -> None:
        """Does reads that are not measured. A late side first does the work that has become due, which is charged."""
        resumed = self.accounts.clocks()
        with self.running():
            if self.is_late:
                self.accounts.wait_until_idle(QUIET_SECONDS)
                self._add_work_since(resumed, self.late_debt)
            work()
            self.accounts.wait_until_idle(QUIET_SECONDS)

    def turn(self, load: Callable[[], Figures], rows_written: int, debt: Debt) -> Turn:
        """`load` returns what the client has printed, and the client's CPU time as client_seconds."""
        resumed = self.accounts.clocks()
        with self.running():
            if self._written_at is not None:
                self.accounts.wait_until_idle(QUIET_SECONDS)
            began, ticks = self._add_work_since(resumed, self.late_debt if self.is_late else debt), kit.machine_ticks()
            printed = load()
            ended, steal = self.accounts.clocks(), steal_since(ticks)
            if rows_written:
                self._written_at = time.monotonic()
                time.sleep(self.accounts.drain_seconds)
            self.accounts.wait_until_idle(QUIET_SECONDS)
        self._add_work_since(ended, debt)
        if self._written_at is not None:
            os.sync()  # The kernel would otherwise write this side's pages in another side's turn.
        debt.units += printed["operations"]
        self.late_debt.units += printed["operations"] * rows_written
        cpu_seconds = {"client": printed["client_seconds"]} | {kind: ended[kind] - began[kind] for kind in self._idle}
        return Turn(printed, cpu_seconds, sum(cpu_seconds.values()) / (ended["time"] - began["time"]), steal)

    def finish(self, debt: Debt) -> None:
        """Lets the servers do all work that they have deferred."""
        if self._written_at is None:
            return
        resumed = self.accounts.clocks()
        with self.running():
            self.accounts.finish(self._written_at)
        self._add_work_since(resumed, debt)
        self._written_at = None
        os.sync()


def at_once(sides: Sequence[Side], work: Callable[[Side], Result]) -> list[Result]:
    """For work that is not timed. CPU time is counted by process, so the sides do not disturb each other's counts."""
    pool = ThreadPoolExecutor(max(1, len(sides)))
    try:
        return list(pool.map(work, sides))
    finally:
        pool.shutdown(wait=False)  # After a failure or Ctrl-C, the end of the servers ends the other threads.


@dataclass
class Rounds:
    """One side's turns in one cell."""

    side: Side
    rows_written: int
    turns: list[Turn]
    debt: Debt

    def figures(self) -> list[Figures]:
        """Complete only once the side has finished its late work."""
        deferred = self.debt.each(), self.side.late_debt.each(self.rows_written)
        return [turn.figures(*deferred) for turn in self.turns]


@dataclass
class Schedule:
    rounds: int
    seconds: float
    finish_each_turn: bool

    def measure(self, sides: Sequence[Side], rows_written: int, load: Callable[[Side, float], Figures]) -> dict[Side, Rounds]:
        """Measures one cell: a short round that warms the connections up, and then the rounds that count."""
        debts = {side: Debt() for side in sides}

        def turn(side: Side, seconds: float) -> Turn:
            done = side.turn(lambda: load(side, seconds), rows_written, debts[side])
            if self.finish_each_turn and not side.is_late:
                side.finish(debts[side])
            return done

        alternate(1, sides, lambda side: turn(side, WARMUP_SECONDS))
        turns = alternate(self.rounds, sides, lambda side: turn(side, self.seconds))
        at_once([side for side in sides if not side.is_late], lambda side: side.finish(debts[side]))
        return {side: Rounds(side, rows_written, turns[side], debts[side]) for side in sides}
