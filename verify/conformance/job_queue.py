#!/usr/bin/env python3
"""Worker processes run a queue with slow, flaky, failing, hanging and fatal jobs, while workers and the leader are killed.

Each healthy job must be saved once, and each other job must be listed with its error. With --restarts nothing is killed: the
workers are stopped in order and started again, and no job may be performed twice. Exit code 3 for a violation.
SERIATIM_BIN and SERIATIM_REDIS_SERVER name the servers' binaries.
"""

import argparse
import contextlib
import math
import os
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "clients/python"))
sys.path.insert(1, str(Path(__file__).resolve().parents[2]))
sys.path.insert(1, str(Path(__file__).resolve().parents[2] / "verify/kit"))

import kit
from conformance.adapter import ROOT, Failure
from conformance.job_costs import WINDOW, Sample, print_costs
from conformance.job_ledger import ERRORS, Ledger, check_command_lists
from conformance.job_servers import JobServers
from conformance.job_worker import BUGS, BUSY, FATAL_EXIT_CODE, HASTY, PATIENT, QUEUE, READY, Kind

import seriatim

WORKERS = 6
BACKLOG = 300
"""With --jobs, the driver keeps this many jobs in the queue, so that no worker runs out of jobs."""
SHORT_BACKLOG = 80
"""The same with --secs. In a short queue the workers compete more, and a job is taken again soon after its lease."""
KILLS_PER_LEADER_KILL = 8
"""No lease lapses in the first 3 s after an outage, so more kills of the leader would leave little time for lapses."""
PATIENCE_SECONDS = 120
FURTHER_ROUNDS = 3
"""How often the driver adds another job of a kind whose jobs have all lapsed in their last attempts."""


class Worker(kit.Process):
    def __init__(self, log: Path, *arguments: object) -> None:
        super().__init__(log)
        self._arguments = arguments
        self.is_stopping = False

    def start(self) -> None:
        path = os.pathsep.join(map(str, (ROOT / "clients/python", ROOT / "verify/conformance")))
        command = sys.executable, "-m", "conformance.job_worker", *self._arguments
        self.spawn(*command, stdin=subprocess.PIPE, env={**os.environ, "PYTHONPATH": path})
        self.is_stopping = False

    def has_said(self, text: str) -> bool:
        return text in self.log.read_text()

    def begin_stop(self) -> None:
        self.is_stopping = True
        self.process.terminate()

    def has_ended(self) -> bool:
        """Only a fatal job or a stop may end a worker."""
        code = self.process.poll()
        if code not in (None, FATAL_EXIT_CODE) and not (code == 0 and self.is_stopping):
            raise Failure(f"a worker has ended with {code}:\n{self.log.read_text()[-4000:]}")
        return code is not None


class Run:
    """A run without faults. One thread adds the jobs and causes the faults, so no kill leaves in doubt which jobs were added."""

    TIMING, STORAGE, ALLOWS_REPEATS = PATIENT, "disk", False
    USUAL_KIND = Kind.QUICK
    RARE_KINDS: dict[Kind, int] = {}
    """Each kind is among the first jobs, and then comes once in this many jobs."""

    def __init__(self, arguments: argparse.Namespace, directory: Path, stack: contextlib.ExitStack) -> None:
        self._arguments, self._ledger = arguments, Ledger(directory / "events")
        self._servers = JobServers(arguments.store, self.STORAGE, directory, stack)
        self._db = stack.enter_context(seriatim.open_tables(self._servers.addresses, timeout=60))
        options = ",".join(self._servers.addresses), self._ledger.events, *self.TIMING, arguments.inject_bug or ""
        self._workers = [stack.enter_context(Worker(directory / f"worker-{place}.log", *options)) for place in range(WORKERS)]
        self._counts = Counter[str]()
        self._samples: list[Sample] = []
        for worker in self._workers:
            worker.start()
        for worker in self._workers:
            worker.says(READY)
        self._started_at = self._progress_at = time.monotonic()

    def _disturb(self) -> None:
        """Causes the faults that are due."""

    def _missing_case(self) -> str:
        """A case that the run is meant to check and has not met yet, or an empty text."""
        return ""

    def check(self) -> None:
        self._add_jobs_under_faults()
        self._drain()
        self._repeat_lapsed_kinds()
        self._stop_workers()
        self._servers.restart_all()  # The last reads then show what is durable.
        self._ledger.read_events(self.ALLOWS_REPEATS)
        failed = self._db.failed_jobs(QUEUE, limit=None)
        own_errors = self._ledger.own_errors(failed)
        check_command_lists(failed, self._servers.addresses)
        self._ledger.check_healthy(self._db, failed)
        if waiting := self._db.count(QUEUE):
            raise Failure(f"{waiting} jobs have come back into the queue")
        self._report(own_errors)

    def _report(self, own_errors: Counter[Kind]) -> None:
        if (self._arguments.jobs or 0) >= 2 * WINDOW:
            print_costs(self._samples, self._arguments.jobs, BACKLOG)
        self._ledger.print_table(own_errors)
        self._counts["races for a save"] = self._ledger.races
        print(", ".join(f"{name}: {count}" for name, count in sorted(self._counts.items())))
        repeats = "" if self.ALLOWS_REPEATS else ", and no job is performed twice"
        print(f"{len(self._ledger.kinds)} jobs: each healthy job is saved once, each other is listed with its error{repeats}")

    def _progress(self) -> float:
        """The share of --jobs or --secs that has passed."""
        if self._arguments.jobs is not None:
            return float(len(self._ledger.kinds) / self._arguments.jobs)
        return float((time.monotonic() - self._started_at) / self._arguments.secs)

    def _kind_of(self, number: int) -> Kind:
        rare = (kind for place, (kind, period) in enumerate(self.RARE_KINDS.items()) if number % period == place)
        return next(rare, self.USUAL_KIND)

    def _add_jobs_under_faults(self) -> None:
        """On a busy machine, a short run goes on until it has met the cases that it is meant to check."""
        backlog = SHORT_BACKLOG if self._arguments.jobs is None else BACKLOG
        planned_at = time.monotonic()
        while (is_planned := self._progress() < 1) or self._missing_case():
            if is_planned:
                planned_at = time.monotonic()
            elif time.monotonic() > planned_at + PATIENCE_SECONDS:
                raise Failure(f"the run has not met this case: {self._missing_case()}")
            first = len(self._ledger.kinds)
            end = first + backlog - self._watch()
            if is_planned and self._arguments.jobs is not None:
                end = min(end, self._arguments.jobs)
            self._ledger.enqueue(self._db, [self._kind_of(number) for number in range(first, end)])
            self._disturb()

    def _watch(self) -> int:
        """Lets the workers run for a moment, replaces those that have ended, and returns the length of the queue."""
        time.sleep(0.05)
        self._servers.check_running()
        for worker in filter(Worker.has_ended, self._workers):
            self._counts["orderly restarts" if worker.is_stopping else "deaths by fatal jobs"] += 1
            worker.start()
        self._ledger.read_events(self.ALLOWS_REPEATS)
        waiting = self._db.count(QUEUE)
        now, jobs_done = time.monotonic(), len(self._ledger.kinds) - waiting
        if not self._samples or jobs_done > self._samples[-1].jobs_done:
            self._progress_at = now
            self._samples.append(Sample(jobs_done, now, self._servers.cpu_seconds(), self._counts["kills of the leader"]))
        if now > self._progress_at + PATIENCE_SECONDS:
            raise Failure(f"no job has ended for {PATIENCE_SECONDS} s, although {waiting} are in the queue")
        return waiting

    def _drain(self) -> None:
        kit.wait_until("the queue is empty", lambda: not self._watch(), seconds=math.inf)

    def _repeat_lapsed_kinds(self) -> None:
        """A lapse may replace any job's error, so each error must be seen at least once."""
        for rounds_left in reversed(range(FURTHER_ROUNDS + 1)):
            own_errors = self._ledger.own_errors(self._db.failed_jobs(QUEUE, limit=None))
            unseen = [kind for kind in self.RARE_KINDS if kind in ERRORS and not own_errors[kind]]
            if not unseen:
                return
            if not rounds_left:
                raise Failure(f"no {unseen[0].value} job is listed with its own error")
            self._ledger.enqueue(self._db, unseen)
            self._drain()

    def _stop_workers(self) -> None:
        """A worker may still have the result of a job that has left the queue."""
        deadline = time.monotonic() + PATIENCE_SECONDS

        def have_stopped() -> bool:
            running = [worker for worker in self._workers if not worker.has_ended()]
            if running and time.monotonic() > deadline:
                raise Failure(f"a worker does not stop:\n{running[0].log.read_text()[-4000:]}")
            for worker in running:
                if not worker.is_stopping and worker.has_said(READY):
                    worker.begin_stop()
            return not running

        kit.wait_until("the workers stop", have_stopped, seconds=math.inf)


class Kills(Run):
    # With the storage `lossy`, a kill loses the log's unsynced writes, as a power failure would.
    TIMING, STORAGE, ALLOWS_REPEATS = HASTY, "lossy", True
    RARE_KINDS = {Kind.STALLED: 2000, Kind.FATAL: 5000, Kind.HANGING: 2000, Kind.FAILING: 100, Kind.FLAKY: 50, Kind.SLOW: 100}
    _kill_at = 0.0

    def _disturb(self) -> None:
        if time.monotonic() < max(self._kill_at, self._started_at + self._arguments.kill_every):
            return
        if not self._ledger.races:
            self._ledger.enqueue(self._db, [Kind.STALLED])
        # The second kill already hits the leader, so that a short run has both sorts.
        if (self._counts["kills of a worker"] + self._counts["kills of the leader"]) % KILLS_PER_LEADER_KILL == 1:
            self._counts["kills of the leader"] += 1
            self._servers.restart_leader()
        else:
            self._counts["kills of a worker"] += 1
            worker = random.choice(self._workers)
            worker.kill()
            worker.start()
        self._kill_at = time.monotonic() + random.uniform(0.5, 1.5) * self._arguments.kill_every

    def _missing_case(self) -> str:
        if not self._counts["kills of the leader"]:
            return "a kill of the leader"
        return "" if self._ledger.races else "two workers that try to save the same job"


class Restarts(Run):
    USUAL_KIND = Kind.BRIEF
    RARE_KINDS = {Kind.SLOW: 2000}
    _stops = 0

    def _disturb(self) -> None:
        """Spreads the stops over the run. A stop waits until the worker has jobs."""
        for worker in random.sample(self._workers, WORKERS):
            is_due = self._stops < self._arguments.restarts * min(self._progress(), 1)
            if is_due and not worker.is_stopping and worker.has_said(BUSY):
                self._stops += 1
                worker.begin_stop()

    def _missing_case(self) -> str:
        return "all restarts" if self._counts["orderly restarts"] < self._arguments.restarts else ""


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    stores = "one table server with its embedded store, or three members over Valkey"
    parser.add_argument("--store", choices=["embedded", "valkey"], default="embedded", help=stores)
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--secs", type=float, default=60, help="add jobs for this long")
    length.add_argument("--jobs", type=int, help=f"add this many jobs; from {2 * WINDOW} on, also print their cost")
    faults = parser.add_mutually_exclusive_group()
    faults.add_argument("--kill-every", type=float, default=1, metavar="SECS", help="the mean pause between two kills")
    faults.add_argument("--restarts", type=int, metavar="N", help="no kills, but this many orderly restarts of a worker")
    faults.add_argument("--no-kills", action="store_true", help="for measuring: no kills, and only quick jobs")
    parser.add_argument("--inject-bug", choices=BUGS, help="; ".join(f"{name}: {text}" for name, text in BUGS.items()))
    parser.add_argument("--keep", type=Path, metavar="DIR", help="copy the logs and the servers' files there at the end")
    arguments = parser.parse_args()
    for name in "secs", "jobs", "kill_every", "restarts":
        if (value := getattr(arguments, name)) is not None and value <= 0:
            parser.error(f"--{name.replace('_', '-')} must be above 0")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    kind = Restarts if arguments.restarts else Run if arguments.no_kills else Kills
    with tempfile.TemporaryDirectory(prefix="seriatim-queue-") as name, contextlib.ExitStack() as stack:
        directory = Path(name)
        if arguments.keep:
            stack.callback(shutil.copytree, directory, arguments.keep / directory.name)
        try:
            kind(arguments, directory, stack).check()
        except Failure as failure:
            print(f"violation: {failure}")
            return 3
    return 0


if __name__ == "__main__":
    sys.exit(main())
