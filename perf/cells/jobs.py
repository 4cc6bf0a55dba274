"""Measures job queues: their rate beside PostgreSQL's, the start of a job for idle workers, and what idle workers ask of a store.

For the rate, Go workers empty a backlog. A job has 100 bytes, and saves one row. PostgreSQL takes jobs with FOR UPDATE SKIP LOCKED, in two
ways: it keeps the job's transaction open, or it commits a lease first. PostgreSQL is vacuumed after every turn, and the ratios leave
that time out. Exit code 3 if a target is missed.
"""

import argparse
import math
import threading
import time
from statistics import median

import kit

import seriatim
from perf.rounds import disturbance, fail, medians, print_table, row, steal, steal_since, with_range
from perf.runner.loads import GoProgram
from perf.runner.run import Run, common_flags, positive
from perf.runner.servers import InPostgres, OnStores
from perf.runner.turns import Load, Side, at_once
from perf.table_report import SETUPS

BRIEF = ["--jobs 5000 --workers 2 --rounds 1 --secs 0.3"]
RATE_MIN = 2
START_COMMITS_MAX = 3
IDLE_WORKERS = 100
WAYS = {"postgres": "PostgreSQL, open transaction", "postgres-leases": "PostgreSQL, lease"}
ROWS_WRITTEN = 6
"""A job's lease and its end each write three rows."""


def parse(words: list[str]) -> argparse.Namespace:
    parser = common_flags(__doc__, rounds=5, secs=10)
    parser.add_argument("--jobs", type=positive, default=2_000_000, help="the backlog, which must outlast all rounds")
    parser.add_argument("--workers", type=positive, default=64)
    parser.add_argument("--only", choices=PARTS, help="measure only this part")
    parser.set_defaults(finish_each_turn=True)
    return parser.parse_args(words)


def compare_rates(run: Run, program: GoProgram) -> None:
    kinds = {run.start("embedded"): "tables"}
    kinds |= {run.start("postgres-alone", name_prefix=f"{kind}-"): kind for kind in WAYS}
    for side, kind in kinds.items():
        program.on_jobs("enqueue", kind, side, run.options.jobs)
        if isinstance(side.servers, InPostgres):
            side.servers.analyze()
    run.fill(list(kinds), lambda _: None)

    def load(side: Side) -> Load:
        return Load(side, lambda seconds: program.work_on_jobs(kinds[side], side, run.options.workers, seconds), ROWS_WRITTEN)

    measured = run.measure("the rate of jobs", [load(side) for side in kinds])
    for side, kind in kinds.items():
        with side.running():
            counts = program.on_jobs("count", kind, side)
        if not counts["waiting"]:
            fail("the queue has run empty: raise --jobs")
        if counts["waiting"] + counts["saved"] != run.options.jobs:
            fail(f"the side {side.name} has lost or repeated jobs: {counts}")
    ours, *baselines = (rounds.figures() for rounds in measured)
    rows = []
    for name, theirs in zip(WAYS.values(), baselines):
        times = [mine["per_second"] / other["load_only"] for mine, other in zip(ours, theirs)]
        rates = medians(ours, "per_second"), medians(theirs, "load_only")
        verdict = run.verdict(median(times) >= RATE_MIN)
        rows.append(
            row(name, *rates, with_range(times), verdict, medians(ours, "client_us", "tables_us"), steal(ours, theirs))
        )
    print_table(f"baseline | jobs a second | baseline's | ratio (range) | ≥ {RATE_MIN} | CPU µs a job: client, server", rows)


def time_starts(run: Run, program: GoProgram) -> None:
    rows = []
    for setup in "embedded", "valkey":
        side, turns = run.start(setup, name_prefix="start-"), []
        for _ in range(run.options.rounds):
            ticks = kit.machine_ticks()
            figures = program.on_jobs("start", "tables", side, run.options.workers, run.options.secs / 4)
            turns.append(figures | {"steal": steal_since(ticks)})
        side.servers.pause()
        times = [turn["start_us"] / turn["commit_us"] for turn in turns]
        latencies = medians(turns, "commit_us"), medians(turns, "start_us", "start_p99_us")
        rows.append(
            row(SETUPS[setup], *latencies, with_range(times), run.verdict(median(times) <= START_COMMITS_MAX), steal(turns))
        )
    print_table(f"setup | a commit, µs | enqueue to start, µs: median, p99 | ratio (range) | ≤ {START_COMMITS_MAX}", rows)


def count_idle_commands(run: Run, _: GoProgram) -> None:
    """A table server without any client also checks its store, at ever longer intervals. So two servers run side by side."""
    counts = 0, IDLE_WORKERS
    sides = [run.start("valkey", name_prefix=f"idle-{workers}-") for workers in counts]

    def commands_by_second(side: Side) -> list[int]:
        assert isinstance(side.servers, OnStores)
        with seriatim.open_tables(side.servers.address) as db:
            waiting = [threading.Thread(target=db.work, args=("empty", print)) for _ in range(counts[sides.index(side)])]
            for worker in waiting:
                worker.start()
            totals = []
            # The first second is left out, because the first worker of a queue has the server scan that queue.
            for _ in range(1 + math.ceil(run.options.rounds * run.options.secs)):
                time.sleep(1)
                totals.append(side.servers.store_commands())
            db.stop_workers()
            for worker in waiting:
                worker.join()
        return [after - before for before, after in zip(totals, totals[1:])]

    ticks = kit.machine_ticks()
    without, beside = at_once(sides, commands_by_second)
    # The servers have started a few seconds apart, so either may have made one more check.
    verdict = run.verdict(sum(beside) <= sum(without) + max(without))
    cells = len(without), sum(without), sum(beside), verdict, disturbance([steal_since(ticks)])
    print_table(f"seconds | Valkey's commands without a worker | with {IDLE_WORKERS} idle workers | no more", [row(*cells)])


PARTS = {"rate": compare_rates, "start": time_starts, "idle": count_idle_commands}


def measure(run: Run) -> None:
    program = GoProgram(run)
    for name, part in PARTS.items():
        if run.options.only in (None, name):
            part(run, program)
