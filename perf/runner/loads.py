"""The programs that make the load, and `seriatim tables` commands whose time and memory are measured."""

import contextlib
import json
import os
import shutil
import subprocess
import sys
import time
from collections import defaultdict
from typing import Any, NamedTuple

import kit

from perf import ROOT
from perf.rounds import Figures, cpu_seconds, fail, memory_mib, steal_since
from perf.runner.run import Run
from perf.runner.servers import Table
from perf.runner.turns import Load, Side

PROGRAMS = ROOT / "target/clients"
ROWS_WRITTEN = {"get": 0, "put": 1, "transfer": 2, "scan": 0, "reverse-scan": 0}
CLIENT_WARMUP_SECONDS = defaultdict(lambda: 0.3, java=10.0, node=5.0)
"""Longer where a compiler runs beside the load."""


def build(folder: str) -> None:
    """Builds the load in this folder of perf."""
    if folder == "clients/go" and not shutil.which("go"):
        fail("the load needs Go, and `go` is not on the PATH: install it")
    if subprocess.run([ROOT / "perf" / folder / "build"], stdout=sys.stderr, check=False).returncode:
        fail(f"the load in perf/{folder} does not build")


def _cpu_of_ended_children() -> float:
    times = os.times()
    return times.children_user + times.children_system


class Ended(NamedTuple):
    output: str
    errors: str
    cpu_seconds: float


def run_program(*command: object) -> Ended:
    """Runs a program that makes one load. If the program fails, the run ends."""
    words, start = [str(word) for word in command], _cpu_of_ended_children()
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "clients/python")}
    ended = subprocess.run(words, env=environment, capture_output=True, text=True, check=False)
    if ended.returncode:
        fail(f"this load has failed: {' '.join(words)}\n{ended.stderr[-4000:]}")
    return Ended(ended.stdout, ended.stderr, _cpu_of_ended_children() - start)


def figures_of(*command: object) -> Figures:
    """Runs a program that prints its figures as JSON."""
    ended = run_program(*command)
    return dict(json.loads(ended.output), client_seconds=ended.cpu_seconds)


def client_load(client: str, loop: str, address: str, callers: int, seconds: float) -> Figures:
    """One load by a new process of a language's program. ../cells/clients.py describes the loops."""
    return figures_of(PROGRAMS / client / "bench", loop, address, callers, CLIENT_WARMUP_SECONDS[client], seconds)


class GoProgram:
    """One process for all loads, so that its connections stay open and warm."""

    def __init__(self, run: Run) -> None:
        build("clients/go")
        process = subprocess.Popen([str(PROGRAMS / "go/bench"), "-"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.process = run.stack.enter_context(process)
        run.stack.callback(process.kill)

    def load(self, side: Side, operation: str, table: Table, callers: int, kind: str | None = None) -> Load:
        """`kind` replaces the usual client of the side."""

        def make(seconds: float) -> Figures:
            client, no_warmup = (kind or side.servers.kind, side.servers.address, callers), 0
            return self._ask(*client, no_warmup, seconds, operation, table.name, table.rows, table.value_bytes)

        return Load(side, make, ROWS_WRITTEN[operation])

    def sustain(
        self, side: Side, operation: str, table: Table, callers: int, seconds: tuple[float, float], rate: int
    ) -> dict[str, Any]:
        """Makes a load, and also returns the figures of each second. `seconds` has the warm-up and the load.

        The operations are due at `rate` a second. With 0, each is due when its caller has the last reply.
        """
        client = side.servers.kind, side.servers.address, callers
        return self._figures(*client, *seconds, operation, table.name, table.rows, table.value_bytes, rate)

    def on_jobs(self, action: str, kind: str, side: Side, count: int = 0, seconds: float = 0) -> Figures:
        """Does an action of ../clients/go/jobs.go. `count` is the number of jobs to enqueue, or of workers."""
        return self._figures("jobs", action, kind, side.servers.address, count, seconds)

    def work_on_jobs(self, kind: str, side: Side, workers: int, seconds: float) -> Figures:
        return self._ask("jobs", "work", kind, side.servers.address, workers, seconds)

    def on_ledger(self, *arguments: object) -> None:
        """Does an action of ../clients/go/ledger.go that is no load."""
        self._figures("ledger", *arguments)

    def pay(self, side: Side, pattern: str, callers: int, batch: int, seconds: float) -> dict[str, Any]:
        """Makes transfers in a ledger. An operation of the result is a call, which has `batch` transfers."""
        return self._ask("ledger", pattern, side.servers.address, callers, batch, seconds)

    def _figures(self, *arguments: object) -> dict[str, Any]:
        assert self.process.stdin and self.process.stdout
        print(*arguments, file=self.process.stdin, flush=True)
        return dict(
            json.loads(self.process.stdout.readline() or fail(f"this load has failed: {' '.join(map(str, arguments))}"))
        )

    def _ask(self, *arguments: object) -> Figures:
        start = cpu_seconds(self)
        printed = self._figures(*arguments)
        # The printed rate leaves out the operations that were in flight at the end, which matter in a short turn.
        per_second = printed["operations"] / printed.pop("seconds")
        return dict(printed, per_second=per_second, client_seconds=cpu_seconds(self) - start)


class Command(kit.Process):
    """A `seriatim tables` command that has started."""

    def __init__(self, run: Run, *words: object) -> None:
        super().__init__(run.directory / "command.log")
        self._ticks, self._started = kit.machine_ticks(), time.monotonic()
        run.stack.enter_context(self.spawn(run.binary, "tables", *words))

    def is_running(self) -> bool:
        return self.process.poll() is None

    def finish(self) -> Figures:
        """Waits for the end. The memory is sampled, because the peak of a child includes that of its parent before the exec."""
        used = {"mib": 0.0, "cpu_seconds": 0.0}
        while self.is_running():
            with contextlib.suppress(OSError, IndexError):  # The command has just ended.
                used = {"mib": memory_mib(self, "VmHWM"), "cpu_seconds": cpu_seconds(self)}
            time.sleep(0.02)
        if self.process.returncode:
            fail(f"{self.process.args!r} has failed:\n{self.log.read_text()}")
        return used | {"seconds": time.monotonic() - self._started, "steal": steal_since(self._ticks)}
