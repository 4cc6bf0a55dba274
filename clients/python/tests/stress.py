"""Stress test: processes forked from a connected one run transactions under threads, signals and cancelled tasks.

    python3 -m tests.stress --secs 600 --processes 8

Each process works in short rounds. After a round it compares every outcome with the server's record, long before the server
forgets it, and checks that the clients still work. Exit code 1: a wrong outcome, a dead client or an unexpected exception.
"""

import argparse
import asyncio
import contextlib
import os
import pickle
import random
import signal
import ssl
import sys
import tempfile
import threading
import time
import traceback
from array import array
from collections import Counter, deque
from collections.abc import Callable
from pathlib import Path
from typing import Any

import seriatim
from seriatim import Outcome, State, aio
from seriatim.messages import Op

from .attempt import Attempt
from .server import CA_FILE, TLS_OPTIONS, Observer, Server

ROUND_SECONDS = 0.3
HANG_SECONDS = 30
FAILURES = ("wrong outcomes", "dead clients", "unexpected exceptions")


class TimeLimit(Exception):
    """As the soft time limit of a task queue."""


INTERRUPTS = (TimeLimit, TimeoutError, KeyboardInterrupt)


class Worker:
    """The load and the results of one process."""

    def __init__(self, address: str, tls: ssl.SSLContext | None, client: seriatim.Client, tasks: aio.Client) -> None:
        self.client, self.tasks = client, tasks
        self.observer = Observer(address, tls)
        self.attempts: deque[Attempt] = deque()
        self.events: deque[str] = deque()
        self.counts: Counter[str] = Counter()
        self.pointers = array("Q")
        self.signals_left = 0
        self.stop = False

    def fail(self, kind: str, detail: str) -> None:
        self.events.append(kind)
        print(f"{kind}: {detail}", file=sys.stderr, flush=True)

    def attempt(self, client: Any, key: str = "") -> Attempt:
        attempt = Attempt(client, key or f"key {random.randrange(200)}")
        self.attempts.append(attempt)
        return attempt

    def guarded(self, function: Callable[[], object]) -> None:
        try:
            function()
        except BaseException:
            self.fail("unexpected exceptions", traceback.format_exc())

    def on_signal(self, *_: object) -> None:
        if self.signals_left <= 0:
            return
        self.signals_left -= 1
        if self.signals_left:  # The next one is likely to hit the cleanup.
            signal.setitimer(signal.ITIMER_REAL, random.uniform(1e-5, 2e-4))
        if random.random() < 0.2:
            self.events.append("transactions in handlers")
            self.attempt(self.client).run()
        else:
            self.events.append("interrupts")
            raise random.choice(INTERRUPTS)

    def interrupted(self) -> None:
        attempt = self.attempt(self.client)
        # One level for each signal, because the second can arrive while the first is caught.
        with contextlib.suppress(*INTERRUPTS):
            with contextlib.suppress(*INTERRUPTS):
                self.signals_left = random.choice((1, 1, 2))
                signal.setitimer(signal.ITIMER_REAL, 10 ** random.uniform(-5, -1.5))
                attempt.run()
                self.signals_left = 0
            self.signals_left = 0
        signal.setitimer(signal.ITIMER_REAL, 0)

    def thread(self) -> None:
        while not self.stop:
            self.attempt(self.client).run()

    async def cancelled(self) -> None:
        while not self.stop:
            task = asyncio.ensure_future(self.attempt(self.tasks).run_async())
            for _ in range(random.randrange(3)):
                await asyncio.wait([task], timeout=10 ** random.uniform(-5, -1.5))
                if task.cancel():
                    self.events.append("cancellations")
            with contextlib.suppress(asyncio.CancelledError):
                await task

    async def event_loop(self) -> None:
        await asyncio.gather(*(self.cancelled() for _ in range(3)))
        probe = self.attempt(self.tasks, os.urandom(8).hex())
        await probe.run_async()
        self.expect_commit(probe)

    def expect_commit(self, probe: Attempt) -> None:
        if probe.reported is not Outcome.COMMITTED:
            self.fail("dead clients", f"an undisturbed transaction of {type(probe.tx).__module__} is {probe.reported.value}")

    def round(self, main: Callable[[], None]) -> None:
        """Runs `main` beside two threads and two event loops."""
        self.stop = False
        loads = [self.thread, lambda: asyncio.run(self.event_loop())] * 2
        threads = [threading.Thread(target=self.guarded, args=(load,), daemon=True) for load in loads]
        for thread in threads:
            thread.start()
        self.guarded(main)
        self.stop = True
        for thread in threads:
            thread.join()
        probe = self.attempt(self.client, os.urandom(8).hex())
        self.guarded(probe.run)
        self.expect_commit(probe)
        self.check()

    def signals(self) -> None:
        until = time.monotonic() + ROUND_SECONDS
        while time.monotonic() < until:
            self.interrupted()

    def check(self) -> None:
        begun = [(attempt.pointer, attempt) for attempt in self.attempts if attempt.pointer is not None]
        self.attempts.clear()
        pointers, invalid = [pointer for pointer, _ in begun], []
        self.pointers.extend(pointers)
        for (pointer, attempt), status in zip(begun, self.observer.statuses(Op.SETTLE, pointers)):
            self.events.append(f"reported {attempt.reported.value}, server {status.outcome.value}")
            if wrong := attempt.contradiction(status):
                self.fail("wrong outcomes", wrong)
            if status.state is State.INVALID:
                invalid.append(pointer)
        self.observer.statuses(Op.ABORT, invalid)  # Keeps snapshots small.
        self.counts.update(self.events)
        self.events.clear()

    def failed(self) -> bool:
        return any(self.counts[kind] for kind in FAILURES)


def child(create: Callable[[], Worker], until: float, results: Path) -> None:
    try:
        worker = create()
        signal.signal(signal.SIGALRM, worker.on_signal)
        # Python reports and drops an interrupt that hits a finalizer.
        sys.unraisablehook = id
        worker.round(worker.signals)
        while time.monotonic() < until and not worker.failed():
            worker.round(worker.signals)
        (results / str(os.getpid())).write_bytes(pickle.dumps((worker.counts, worker.pointers)))
        os._exit(0)
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(1)


def stress(address: str, tls: ssl.SSLContext | None, seconds: float, processes: int, results: Path) -> Counter[str]:
    client, tasks = seriatim.connect(address, tls=tls), aio.connect(address, tls=tls)
    parent, end = Worker(address, tls, client, tasks), time.monotonic() + seconds
    children: dict[int, float] = {}

    def fork(until: float) -> None:
        """Forks inside a transaction, while the other threads have calls in flight."""
        attempt = parent.attempt(client, os.urandom(8).hex())
        with attempt.tx:
            attempt.write()
            pid = os.fork()
            if not pid:
                child(lambda: Worker(address, tls, client, tasks), until, results)
            children[pid] = max(until, time.monotonic())
            parent.events.append("forks")
        attempt.reported = Outcome.COMMITTED

    def start() -> None:
        for _ in range(processes):
            fork(end)

    def supervise() -> None:
        for pid, until in list(children.items()):
            if time.monotonic() > until + HANG_SECONDS:
                os.kill(pid, signal.SIGKILL)
            ended, status = os.waitpid(pid, os.WNOHANG)
            if ended:
                del children[pid]
                if status:
                    parent.fail("dead clients", f"process {pid} hung or crashed")
                else:
                    counts, pointers = pickle.loads((results / str(pid)).read_bytes())
                    parent.counts.update(counts)
                    parent.pointers.extend(pointers)
        if len(children) <= processes and time.monotonic() < end and not parent.failed():
            fork(0)  # One more child that lives for one round, so that forks go on.
        time.sleep(ROUND_SECONDS)

    try:
        parent.round(start)
        while children:
            parent.round(supervise)
    finally:
        for pid in children:
            os.kill(pid, signal.SIGKILL)
    parent.counts["transactions checked"] = len(parent.pointers)
    parent.counts["wrong outcomes"] += len(parent.pointers) - len(set(parent.pointers))  # A pointer with two owners.
    return parent.counts


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--secs", type=float, default=10, help="duration (default 10)")
    parser.add_argument("--processes", type=int, default=8, help="processes that run for the whole duration (default 8)")
    parser.add_argument("--tls", action="store_true", help="encrypt the connections")
    options = parser.parse_args()
    tls = ssl.create_default_context(cafile=CA_FILE) if options.tls else None
    with contextlib.closing(Server(*(TLS_OPTIONS if tls else ()))) as server, tempfile.TemporaryDirectory() as results:
        counts = stress(server.address, tls, options.secs, options.processes, Path(results))
    for name in [*sorted(set(counts) - set(FAILURES)), *FAILURES]:
        print(f"{counts[name]:>10} {name}")
    return int(any(counts[kind] for kind in FAILURES))


if __name__ == "__main__":
    sys.exit(main())
