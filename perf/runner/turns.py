"""Alternating turns: keeps the sides apart, and charges each for the work that it defers.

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

import contextlib
import os
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

import kit

from perf.rounds import Figures, alternate, charged, fail, steal_since
from perf.runner.servers import DEFAULT_AGE_SECONDS, Servers, Table

QUIET_SECONDS = 0.02
"""Servers that are idle for this long have no work in hand."""
WARMUP_SECONDS = 0.2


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
    """As `Load.make` has returned it."""
    cpu_seconds: Figures
    """During the load, by kind of process, the client included."""
    busy_processors: float
    steal: float

    def figures(self, *deferred: Figures) -> Figures:
        """The results with this deferred work, which is given in CPU seconds for each operation.

        >>> load = {"operations": 1000, "per_second": 1000, "p50_us": 5, "p99_us": 9}
        >>> found = Turn(load, {"client": 0.5, "tables": 1.5}, 2, 0).figures({"tables": 0.001}, {"tables": 0.001})
        >>> [round(found[name]) for name in ("load_only", "per_second", "client_us", "tables_us", "deferred_us")]
        [1000, 500, 500, 3500, 2000]
        """
        operations = self.load["operations"]
        if not operations:
            fail("no operation has ended within a turn: raise --secs")
        load_only = self.load["per_second"]
        deferred_seconds = sum(sum(part.values()) for part in deferred)
        figures = {name: value for name, value in self.load.items() if name not in ("operations", "client_seconds")}
        figures |= {
            "per_second": charged(load_only, deferred_seconds, self.busy_processors),
            "load_only": load_only,
            "steal": self.steal,
            "deferred_us": deferred_seconds * 1e6,
        }
        for kind, seconds in self.cpu_seconds.items():
            figures[f"{kind}_us"] = (seconds / operations + sum(part.get(kind, 0) for part in deferred)) * 1e6
        return figures


class Side:
    """The servers of one side. After `start_turns` they run only within the methods of this class."""

    def __init__(self, stack: contextlib.ExitStack, name: str, servers: Servers) -> None:
        self.name, self.servers = name, servers
        self.is_late = servers.due_seconds > DEFAULT_AGE_SECONDS
        self.late_debt = Debt()
        self._written_at: float | None = None
        """When its last write was made, as long as deferred work may remain."""
        self._idle: Figures = {}
        stack.callback(servers.resume)  # A stopped process would not act on the signal that ends it.

    def start_turns(self, written_at: float) -> None:
        """Waits for the work that loading the tables has deferred, which is not charged, and stops the servers."""
        self.servers.finish(written_at)
        # Only the quietest sample is free of the last bits of that work.
        self._idle = min((self.servers.idle_processors(0.4) for _ in range(3)), key=lambda idle: idle["servers"])
        del self._idle["servers"]
        self.servers.pause()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        self.servers.resume()
        yield
        self.servers.pause()

    def check_sum(self, table: Table) -> None:
        """Ends the run if the balances are wrong. The servers must be running."""
        if not self.servers.has_right_sum(table):
            fail(f"the sum of the table {table.name} is wrong on the side {self.name}")

    def _add_work_since(self, start: Figures, debt: Debt) -> Figures:
        """Returns the clocks, so that the next part begins exactly where this one has ended."""
        now = self.servers.clocks()
        for kind, idle in self._idle.items():
            debt.cpu_seconds[kind] += now[kind] - start[kind] - idle * (now["time"] - start["time"])
        return now

    def prepare(self, work: Callable[[], None]) -> None:
        """Does reads that are not measured. A late side first does the work that has become due, which is charged."""
        resumed = self.servers.clocks()
        with self.running():
            if self.is_late:
                self.servers.wait_until_idle(QUIET_SECONDS)
                self._add_work_since(resumed, self.late_debt)
            work()
            self.servers.wait_until_idle(QUIET_SECONDS)

    def turn(self, load: Callable[[], Figures], rows_written: int, debt: Debt) -> Turn:
        resumed = self.servers.clocks()
        with self.running():
            if self._written_at is not None:
                self.servers.wait_until_idle(QUIET_SECONDS)
            began, ticks = self._add_work_since(resumed, self.late_debt if self.is_late else debt), kit.machine_ticks()
            printed = load()
            ended, steal = self.servers.clocks(), steal_since(ticks)
            if rows_written:
                self._written_at = time.monotonic()
                time.sleep(self.servers.drain_seconds)
            self.servers.wait_until_idle(QUIET_SECONDS)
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
        resumed = self.servers.clocks()
        with self.running():
            self.servers.finish(self._written_at)
        self._add_work_since(resumed, debt)
        self._written_at = None
        os.sync()


def at_once[Result](sides: Sequence[Side], work: Callable[[Side], Result]) -> list[Result]:
    """For work that is not timed. CPU time is counted by process, so the sides do not disturb each other's counts."""
    pool = ThreadPoolExecutor(max(1, len(sides)))
    try:
        return list(pool.map(work, sides))
    finally:
        pool.shutdown(wait=False)  # After a failure or Ctrl-C, the end of the servers ends the other threads.


@dataclass(eq=False)
class Load:
    """What one side does in its turns. Two loads may share a side, but then each may be charged deferred work of the other."""

    side: Side
    make: Callable[[float], Figures]
    """Makes the load for the given time. Returns per_second, the number of operations, and the client's CPU time as
    client_seconds. Any further figure, such as p99_us, is passed on to the results."""
    rows_written: int
    """By each operation."""


@dataclass
class Rounds:
    """One load's turns in one cell."""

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
    warmup_seconds: float
    finish_each_turn: bool

    def measure(self, loads: Sequence[Load]) -> list[Rounds]:
        """Measures one cell: a round that warms the connections up, and then the rounds that count."""
        debts = {load: Debt() for load in loads}

        def turn(load: Load, seconds: float) -> Turn:
            done = load.side.turn(lambda: load.make(seconds), load.rows_written, debts[load])
            if self.finish_each_turn and not load.side.is_late:
                load.side.finish(debts[load])
            return done

        if self.warmup_seconds:
            alternate(1, loads, lambda load: turn(load, self.warmup_seconds))
        turns = alternate(self.rounds, loads, lambda load: turn(load, self.seconds))
        last_debts = {load.side: debts[load] for load in loads if not load.side.is_late}
        at_once(list(last_debts), lambda side: side.finish(last_debts[side]))
        return [Rounds(load.side, load.rows_written, turns[load], debts[load]) for load in loads]
