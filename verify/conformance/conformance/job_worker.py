"""A worker process of `job_queue.py`."""

from __future__ import annotations

import ctypes
import functools
import os
import random
import sys
import threading
import uuid

import seriatim

QUEUE = "jobs"
EFFECTS = "effects"
"""The table with a row for each effect. Its keys are unique, so that no conflict can hide a second effect of a job."""
READY = "the worker is connected"
OUTLIVED = "the worker has tried to complete a job that another worker had completed"

QUICK = "quick"
SLOW = "slow"
"""Freezes for about as long as the lease, so that its completions race with other workers' leases, and a kill finds it with a lease."""
STALLED = "stalled"
"""Keeps each job until another worker has completed that job."""


def save(tx: seriatim.TableTransaction, number: int) -> None:
    tx.put(EFFECTS, (number, uuid.uuid4()), "")


def freeze(seconds: float) -> None:
    """Sleeps with the interpreter's lock, so that no thread renews the lease."""
    ctypes.PyDLL(None).usleep(int(seconds * 1e6))


def exit_with_driver() -> None:
    sys.stdin.read()
    os._exit(0)


def main(pace: str, lease_seconds: float, address: str, injected_bug: str) -> None:
    threading.Thread(target=exit_with_driver, daemon=True).start()
    db = seriatim.open_tables(address, timeout=60)
    has_outlived_lease = False

    def perform(job: seriatim.Job) -> int:
        nonlocal has_outlived_lease
        number = int(job.payload)
        if has_outlived_lease:  # Reported only now, because the previous job's completion has ended by now.
            print(OUTLIVED, flush=True)
        if pace == SLOW:
            freeze(random.uniform(0.5, 2) * lease_seconds)
        if pace == STALLED:
            while not db.count(EFFECTS, prefix=(number,)):
                freeze(2 * lease_seconds)
            has_outlived_lease = True
        return number

    print(READY, flush=True)
    if injected_bug:
        # The effect commits by itself, so nothing checks that the worker still has the lease.
        db.work(QUEUE, lambda job: db.run(functools.partial(save, number=perform(job))), lease=lease_seconds)
    # The slow workers may lose the same job many times, so there is no limit of attempts.
    db.work(QUEUE, perform, save, lease=lease_seconds, attempts=None)


if __name__ == "__main__":
    main(sys.argv[1], float(sys.argv[2]), *sys.argv[3:])
