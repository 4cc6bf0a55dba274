"""A worker process of `job_queue.py`, and the kinds of its jobs."""

import ctypes
import functools
import os
import signal
import sys
import threading
import time
import uuid
from enum import Enum
from typing import NamedTuple

import seriatim

QUEUE = "jobs"
EFFECTS = "effects"
"""The table with a row for each effect. Its keys are unique, so that no conflict can hide a second effect of a job."""
READY, BUSY = "the worker is connected", "the worker has got its first job"
STARTED, RETURNED = "started", "returned"
"""The events of a `perform`, which all workers append to one file. That file does not depend on the database."""
FATAL_EXIT_CODE = 70
CONCURRENCY = 8
ATTEMPTS = 8
"""Kills use up the attempts of healthy jobs too. With fewer, a long run could kill some slow job in all its attempts."""
FLAKY_FAILURES = 2
RETRY_PAUSE_SECONDS = 0.005
BRIEF_SECONDS = 0.05

BUGS = {
    "separate-save": "the effect commits apart from the removal of its job, which a second effect shows",
    "swallowed-error": "the worker catches the error of a failing job, which the list of failed jobs shows",
    "abrupt-stop": "with --restarts: the worker exits at once on SIGTERM, which a second performance shows",
}


class Kind(Enum):
    QUICK = "quick"
    BRIEF = "brief"
    """Takes long enough that a stop finds the worker in the middle of it."""
    SLOW = "slow"
    """Outlasts its lease in every attempt."""
    STALLED = "stalled"
    """Freezes its process in the first attempt, so that another worker takes it over, and both try to save it."""
    FLAKY = "flaky"
    FAILING = "failing"
    HANGING = "hanging"
    FATAL = "fatal"


class Timing(NamedTuple):
    """In seconds."""

    lease: float
    slow_job: float
    time_limit: float


HASTY = Timing(lease=0.4, slow_job=0.6, time_limit=1)
"""For runs with kills. Hanging and fatal jobs are soon given up, and a lease that lapses on a busy machine violates nothing."""
PATIENT = Timing(lease=6, slow_job=7, time_limit=120)
"""For runs without kills, in which no lease may lapse."""


def payload(kind: Kind, number: int) -> str:
    return f"{kind.value} {number}"


def parse(job: seriatim.Job) -> tuple[Kind, int]:
    kind, number = job.payload.decode().split()
    return Kind(kind), int(number)


def save(tx: seriatim.TableTransaction, number: int) -> None:
    tx.put(EFFECTS, (number, uuid.uuid4()), "")


def freeze(seconds: float) -> None:
    """Sleeps with the interpreter's lock, so that no thread renews a lease."""
    ctypes.PyDLL(None).usleep(int(seconds * 1e6))


def behave(kind: Kind, number: int, attempt: int, timing: Timing) -> None:
    if kind is Kind.BRIEF:
        time.sleep(BRIEF_SECONDS)
    elif kind is Kind.SLOW:
        time.sleep(timing.slow_job)
    elif kind is Kind.STALLED and attempt == 1:
        freeze(2 * timing.lease)
    elif kind is Kind.FAILING or kind is Kind.FLAKY and attempt <= FLAKY_FAILURES:
        raise ValueError(f"job {number} fails in attempt {attempt}")
    elif kind is Kind.HANGING:
        threading.Event().wait()
    elif kind is Kind.FATAL:
        os._exit(FATAL_EXIT_CODE)


def exit_with_driver() -> None:
    os.read(sys.stdin.fileno(), 1)
    os._exit(0)


def main(addresses: list[str], events_file: str, timing: Timing, bug: str) -> None:
    threading.Thread(target=exit_with_driver, daemon=True).start()
    events = os.open(events_file, os.O_WRONLY | os.O_APPEND)
    db = seriatim.open_tables(addresses, timeout=60)
    say_once = functools.cache(functools.partial(print, flush=True))

    def perform(job: seriatim.Job) -> int:
        kind, number = parse(job)
        os.write(events, f"{STARTED} {number} {job.id} {job.attempt}\n".encode())
        say_once(BUSY)
        if not (bug == "swallowed-error" and kind is Kind.FAILING):
            behave(kind, number, job.attempt, timing)
        if bug == "separate-save":
            db.run(lambda tx: save(tx, number))
        os.write(events, f"{RETURNED} {number} {job.id} {job.attempt}\n".encode())
        return number

    signal.signal(signal.SIGTERM, lambda *_: os._exit(0) if bug == "abrupt-stop" else db.stop_workers())
    say_once(READY)
    db.work(
        QUEUE,
        perform,
        None if bug == "separate-save" else save,
        concurrency=CONCURRENCY,
        time_limit=timing.time_limit,
        attempts=ATTEMPTS,
        retry_pause=RETRY_PAUSE_SECONDS,
        lease=timing.lease,
    )


if __name__ == "__main__":
    main(sys.argv[1].split(","), sys.argv[2], Timing(*map(float, sys.argv[3:6])), sys.argv[6])
