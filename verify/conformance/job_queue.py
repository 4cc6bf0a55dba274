#!/usr/bin/env python3
"""Twelve worker processes run a job queue as in docs/feed.md, while workers and the table server are killed at random.

Each job's effect must happen exactly once. Exit code 3 for a violation. With --jobs, the program also
prints what a job costs early and late in the run. SERIATIM_BIN names the server's binary.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import random
import subprocess
import sys
import tempfile
import time
from collections import Counter
from pathlib import Path
from typing import NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "clients/python"))
sys.path.insert(1, str(Path(__file__).resolve().parents[2]))
sys.path.insert(1, str(Path(__file__).resolve().parents[2] / "verify/kit"))

import kit
from conformance.adapter import BINARY, ROOT, Failure
from conformance.job_worker import EFFECTS, OUTLIVED, QUEUE, QUICK, READY, SLOW, STALLED
from conformance.servers import SMALL
from perf.rounds import cpu_seconds

import seriatim

WORKERS = 12
BACKLOG = 300
"""With --jobs, the driver keeps this many jobs in the queue, so that no worker runs out of jobs."""
SHORT_BACKLOG = 40
"""The same with --secs. In a short queue the workers compete more, and a job is taken again soon after its lease."""
WINDOW = 1000
"""The number of jobs over which a cost is averaged."""
SHORT_LEASE_SECONDS = 0.5
LONG_LEASE_SECONDS = 60
KILLS_PER_SERVER_KILL = 5
PATIENCE_SECONDS = 120


class Sample(NamedTuple):
    """The progress of the run at one moment."""

    jobs_done: int
    seconds: float
    server_cpu_seconds: float
    server_kills: int


class Cost(NamedTuple):
    """The mean cost of the jobs between two samples."""

    name: str
    ms: float
    server_cpu_ms: float
    server_kills: int


def cost_between(samples: list[Sample], first_job: int, last_job: int) -> Cost:
    """The cost between the nearest samples that enclose these jobs."""
    start = [sample for sample in samples if sample.jobs_done <= first_job][-1]
    end = next(sample for sample in samples if sample.jobs_done >= last_job)
    jobs = end.jobs_done - start.jobs_done
    return Cost(
        name=f"{start.jobs_done} to {end.jobs_done}",
        ms=1000 * (end.seconds - start.seconds) / jobs,
        server_cpu_ms=1000 * (end.server_cpu_seconds - start.server_cpu_seconds) / jobs,
        server_kills=end.server_kills - start.server_kills,
    )


def print_costs(samples: list[Sample], jobs: int) -> None:
    """Leaves out the last jobs, for which the queue runs empty. The last tenth includes the server's periodic background work."""
    last_job = jobs - BACKLOG
    early = cost_between(samples, WINDOW // 2, WINDOW // 2 + WINDOW)
    costs = {
        "around the thousandth": early,
        "the last tenth": cost_between(samples, last_job - jobs // 10, last_job),
        "around the last": cost_between(samples, last_job - WINDOW, last_job),
    }
    print(f"{'':22}{'jobs':>20}{'ms a job':>10}{'ratio':>7}{'server CPU, ms':>16}{'ratio':>7}{'server kills':>14}")
    for title, cost in costs.items():
        elapsed = f"{cost.ms:10.3f}{cost.ms / early.ms:7.2f}"
        processor = f"{cost.server_cpu_ms:16.3f}{cost.server_cpu_ms / early.server_cpu_ms:7.2f}"
        print(f"{title:22}{cost.name:>20}{elapsed}{processor}{cost.server_kills:14}")


class Worker(kit.Process):
    def __init__(self, directory: Path, number: int, pace: str, *arguments: object) -> None:
        super().__init__(directory / f"worker-{number}.log")
        self.pace, self._arguments = pace, arguments

    def start(self) -> None:
        path = os.pathsep.join(map(str, (ROOT / "clients/python", ROOT / "verify/conformance")))
        command = sys.executable, "-m", "conformance.job_worker", self.pace, *self._arguments
        self.spawn(*command, stdin=subprocess.PIPE, env={**os.environ, "PYTHONPATH": path})


class QueueRun:
    """One thread adds the jobs and does the kills, so a kill never leaves in doubt which jobs were added."""

    def __init__(self, server: kit.Server, workers: list[Worker], arguments: argparse.Namespace) -> None:
        self._server, self._workers, self._arguments = server, workers, arguments
        self._db = seriatim.open_tables(server.address, timeout=60)
        self._killed_servers_cpu_seconds = 0.0
        self.jobs_added = 0
        self.kills = Counter[str]()
        self.samples: list[Sample] = []

    def run(self) -> None:
        """Returns when all jobs were added, and the queue is empty."""
        started = progress_at = time.monotonic()
        kill_at = started + self._arguments.kill_every
        backlog = SHORT_BACKLOG if self._arguments.jobs is None else BACKLOG
        is_adding = True
        while (waiting := self._db.count(QUEUE)) or is_adding:
            now, jobs_done = time.monotonic(), self.jobs_added - waiting
            if not self.samples or jobs_done > self.samples[-1].jobs_done:
                progress_at = now
                self._sample(jobs_done)
            if now > progress_at + PATIENCE_SECONDS:
                raise Failure(f"no job was completed for {PATIENCE_SECONDS} s, although {waiting} are in the queue")
            is_adding = is_adding and self._needs_more_jobs(now - started)
            if is_adding:
                self._add_jobs(backlog - waiting)
            for process in self._server, *self._workers:
                process.check_running()
            if is_adding and not self._arguments.no_kills and now > kill_at:
                self._kill_one()
                kill_at = time.monotonic() + random.uniform(0, 2 * self._arguments.kill_every)
            time.sleep(0.05)
        self._sample(self.jobs_added)

    def _sample(self, jobs_done: int) -> None:
        server_cpu_seconds = self._killed_servers_cpu_seconds + cpu_seconds(self._server)
        self.samples.append(Sample(jobs_done, time.monotonic(), server_cpu_seconds, self.kills["table server"]))

    def _needs_more_jobs(self, seconds: float) -> bool:
        if self._arguments.jobs is not None:
            return bool(self.jobs_added < self._arguments.jobs)
        if seconds < self._arguments.secs or self._arguments.no_kills:
            return bool(seconds < self._arguments.secs)
        # On a busy machine, a short run goes on until it has met the cases that it is meant to check.
        has_outlived_lease = any(OUTLIVED in worker.log.read_text() for worker in self._workers if worker.pace == STALLED)
        if not has_outlived_lease and seconds > self._arguments.secs + PATIENCE_SECONDS:
            raise Failure("no worker has taken over the job of the stalled worker")
        return not (has_outlived_lease and self.kills["table server"])

    def _add_jobs(self, count: int) -> None:
        end = self.jobs_added + count
        if self._arguments.jobs is not None:
            end = min(end, self._arguments.jobs)
        numbers = range(self.jobs_added, end)

        def enqueue_all(tx: seriatim.TableTransaction) -> None:
            for number in numbers:
                tx.enqueue(QUEUE, str(number))

        self._db.run(enqueue_all)
        self.jobs_added += len(numbers)

    def _kill_one(self) -> None:
        if (sum(self.kills.values()) + 1) % KILLS_PER_SERVER_KILL == 0:
            self.kills["table server"] += 1
            self._restart_server()
            return
        # The stalled worker stays alive, so that its late completions do arrive.
        worker = random.choice([worker for worker in self._workers if worker.pace != STALLED])
        self.kills["worker"] += 1
        worker.kill()
        worker.start()

    def _restart_server(self) -> None:
        self._killed_servers_cpu_seconds += cpu_seconds(self._server)
        self._server.kill()
        self._server.start()

    def verify(self) -> None:
        """Counts the effects of each job. The restart makes the server read them from its disk."""
        for worker in self._workers:
            worker.kill()
        self._restart_server()
        with self._db.snapshot(timeout=3600) as view:
            effects = Counter(entry.key_tuple[0] for entry in view.scan(EFFECTS))
        wrong = [number for number in range(self.jobs_added) if effects[number] != 1]
        if wrong:
            example = f"job {wrong[0]} has {effects[wrong[0]]}"
            raise Failure(f"{len(wrong)} of {self.jobs_added} jobs do not have exactly one effect: {example}")


def check(arguments: argparse.Namespace, directory: Path, stack: contextlib.ExitStack) -> None:
    # With the storage `lossy`, a kill loses the log's unsynced writes, as a power failure would.
    storage = "disk" if arguments.no_kills else "lossy"
    server = kit.TableServer(BINARY, directory / "data", *SMALL, "--storage", storage, address=kit.reserved_address())
    stack.enter_context(server.start())

    paces = [] if arguments.no_kills else [STALLED, SLOW, SLOW]
    paces += [QUICK] * (WORKERS - len(paces))
    lease_seconds = LONG_LEASE_SECONDS if arguments.no_kills else SHORT_LEASE_SECONDS
    options = lease_seconds, server.address, arguments.inject_bug or ""
    workers = [stack.enter_context(Worker(directory, number, pace, *options)) for number, pace in enumerate(paces)]
    for worker in workers:
        worker.start()
    for worker in workers:
        worker.says(READY)

    run = QueueRun(server, workers, arguments)
    run.run()
    run.verify()
    if arguments.jobs is not None:
        print_costs(run.samples, arguments.jobs)
    print(f"kills: worker {run.kills['worker']}, table server {run.kills['table server']}")
    print(f"{run.jobs_added} jobs: each effect has happened exactly once")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--secs", type=float, default=60, help="add jobs for this long")
    length.add_argument("--jobs", type=int, help="add this many jobs, and print their cost")
    parser.add_argument("--kill-every", type=float, default=0.4, metavar="SECS", help="the mean pause between two kills")
    faults = parser.add_mutually_exclusive_group()
    faults.add_argument("--no-kills", action="store_true", help="for measuring: no kills, and no slow workers")
    bug = "a bug that the check must find: a worker completes a job although its lease has passed to another worker"
    faults.add_argument("--inject-bug", choices=["no-lease-check"], help=bug)
    arguments = parser.parse_args()
    if arguments.jobs is not None and arguments.jobs < 2 * WINDOW:
        parser.error(f"--jobs must be at least {2 * WINDOW}; for a shorter run, pass --secs")
    if arguments.secs <= 0:
        parser.error("--secs must be above 0")
    with tempfile.TemporaryDirectory(prefix="seriatim-queue-") as directory, contextlib.ExitStack() as stack:
        try:
            check(arguments, Path(directory), stack)
        except Failure as failure:
            print(f"violation: {failure}")
            return 3
    return 0


if __name__ == "__main__":
    sys.exit(main())
