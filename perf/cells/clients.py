"""Measures each client in turn against Redis' client of the same language. Exit code 3 if a goal is missed.

Each language has a program `bench SIDE ADDRESS CALLERS WARMUP_SECS SECS`, which prints per_second, p50_us and p99_us as JSON.
Each caller loops, with a new 16-byte key every time. SIDE chooses the loop:

  run    `run` with one write, on a client that all callers share: a begin and a durable commit
  chain  the same in a chain for each caller
  redis  one SET, with `appendfsync always`

With --transfer, each caller moves 1 between two random accounts of 100 000. SERIATIM_REDIS_SERVER names the Redis of both sides:

  transfer  `run` with `get_many` and two puts: a table server, a sequencer, and three Redis servers with `appendfsync everysec`
  watch     WATCH and MGET, then MULTI, MSET and EXEC: one Redis with `appendfsync always`

Deferred work counts as time, as in "Method" of perf/RESULTS.md; "load only" is the ratio without it. A wrong sum gives exit code 1.
"""

import argparse
import contextlib
import functools
import itertools
from collections.abc import Iterator
from statistics import median

import kit

from perf.rounds import (
    Figures,
    alternate,
    fail,
    median_of,
    medians,
    print_table,
    ratios,
    rounded,
    row,
    steal,
    steal_since,
    with_range,
)
from perf.runner.loads import ROWS_WRITTEN, build, client_load
from perf.runner.run import Run, common_flags, data_directory, positive, progress
from perf.runner.servers import ACCOUNTS, InRedis, OnStores, start_sequencer
from perf.runner.turns import Load, Side
from perf.table_report import SERVERS

BRIEF = ["--clients go --callers 2 --rounds 1 --secs 1", "--clients go --callers 2 --rounds 1 --secs 1 --transfer"]
CLIENTS = {
    "rust": "Rust",
    "java": "Java",
    "go": "Go",
    "node": "Node",
    "python": "Python, threads",
    "asyncio": "Python, asyncio",
}
COMMIT_LOOPS = ("run", "redis", "chain")
GOAL = 0.5
TRANSFER_GOALS = {1: 0.7, 64: 1.0}
"""By the number of callers."""


def parse(words: list[str]) -> argparse.Namespace:
    parser = common_flags(__doc__, rounds=3, secs=2)
    parser.add_argument("--transfer", action="store_true", help="measure transfers through a table server")
    parser.add_argument("--clients", nargs="+", choices=CLIENTS, default=list(CLIENTS))
    parser.add_argument("--callers", nargs="+", type=positive, default=[1, 64])
    parser.add_argument("--no-build", action="store_true", help="use the programs that are in target/clients")
    return parser.parse_args(words)


def transfers(side: Side, client: str, callers: int, seconds: float) -> Figures:
    """The servers count the operations, because not every program prints those of its warm-up."""
    servers = side.servers
    assert isinstance(servers, (OnStores, InRedis))
    before = servers.commits()
    figures = client_load(client, "watch" if isinstance(servers, InRedis) else "transfer", servers.address, callers, seconds)
    counted, reported = servers.commits() - before, figures["per_second"] * seconds
    if counted < 0.95 * reported:
        fail(f"{client} reports {reported:.0f} transfers on the side {side.name}, but the server has {counted}")
    return figures | {"operations": counted}


def check_sums(sides: list[Side]) -> None:
    for side in sides:
        side.prepare(functools.partial(side.check_sum, ACCOUNTS))


def compare_transfers(run: Run) -> Iterator[str]:
    sides = [run.start("three-valkeys"), run.start("valkey-alone")]
    run.fill(sides, lambda side: side.servers.load(ACCOUNTS))
    check_sums(sides)  # This also fills the table server's cache.
    for callers, client in itertools.product(run.options.callers, run.options.clients):
        loads = [Load(side, functools.partial(transfers, side, client, callers), ROWS_WRITTEN["transfer"]) for side in sides]
        ours, theirs = (rounds.figures() for rounds in run.measure(f"{client}, callers: {callers}", loads))
        check_sums(sides)
        to_redis, goal = ratios(ours, theirs), TRANSFER_GOALS.get(callers)
        rates = medians(ours, "per_second"), medians(theirs, "per_second"), with_range(to_redis)
        target = f"≥ {goal}: {run.verdict(median(to_redis) >= goal)}" if goal else "-"
        p99 = f"{medians(ours, 'p99_us')}, {medians(theirs, 'p99_us')}"
        cpu = f"{medians(ours, *SERVERS)}; {medians(theirs, 'stores_us')}"
        load_only = f"{median(ratios(ours, theirs, 'load_only')):.2f}"
        yield row(callers, CLIENTS[client], *rates, target, p99, cpu, load_only, steal(ours, theirs))


def commits(run: Run, client: str, loop: str, callers: int) -> Figures:
    """These loads use no table. Each gets a new server, so that no load inherits another's data or background work."""
    with data_directory(run.directory) as data, contextlib.ExitStack() as stack:
        if loop == "redis":
            address = kit.reserved_address()  # To Redis, port 0 means no TCP.
            options = "--bind 127.0.0.1 --appendonly yes --appendfsync always --auto-aof-rewrite-percentage 0"
            stack.enter_context(kit.redis(data / "log", "--port", address.split(":")[1], *options.split()))
        else:
            address = start_sequencer(stack, data, run.binary, snapshot_age_secs=None).address
        ticks = kit.machine_ticks()
        return client_load(client, loop, address, callers, run.options.secs) | {"steal": steal_since(ticks)}


def compare_commits(run: Run) -> Iterator[str]:
    for callers in run.options.callers:
        progress(f"measuring commits, callers: {callers}")
        cases = list(itertools.product(run.options.clients, COMMIT_LOOPS, [callers]))
        found = alternate(run.options.rounds, cases, lambda case: commits(run, *case))
        for client in run.options.clients:
            plain, redis, chain = (found[client, loop, callers] for loop in COMMIT_LOOPS)
            to_rust, to_redis = ratios(plain, found.get(("rust", "run", callers), [])), ratios(plain, redis)
            verdict = run.verdict(median(to_redis) >= GOAL)
            yield row(
                callers,
                CLIENTS[client],
                medians(plain, "per_second"),
                rounded(median_of(plain, "p50_us") / 1e3),
                f"{median(to_rust):.2f}" if to_rust else "-",
                with_range(to_redis) + ("" if verdict == "met" else f": {verdict}"),
                f"{median(ratios(chain, redis)):.2f}",
                steal(plain, chain, redis),
            )


def measure(run: Run) -> None:
    if not run.options.no_build:
        for language in sorted({name.replace("asyncio", "python") for name in run.options.clients}):
            build(f"clients/{language}")
    if run.options.transfer:
        rates = "callers | client | tables, per second | Redis | ratio (range) | target"
        columns = f"{rates} | p99 of both, µs | CPU, µs: table server, sequencer, stores; Redis | ratio, load only"
        print_table(columns, compare_transfers(run))
        print("the sums of both sides are right")
    else:
        columns = "callers | client | `run` a second | p50, ms | ratio to Rust | ratio to Redis (range) | in a chain, to Redis"
        print_table(columns, compare_commits(run))
