"""Backs up and restores the default table server at two sizes. Exit code 3 if commits lose too much of their rate.

The first table has the time and the peak memory of each command on an idle server. The second compares the rate of transfers
during a whole backup of the larger database with their rate without a backup, in turn. Deferred work is not counted.
"""

import argparse
import contextlib
import functools
import json
import shutil
import subprocess
import uuid
from collections.abc import Iterator
from statistics import mean, median

from perf.cells.tables import VALUE_BYTES
from perf.rounds import Figures, disturbance, medians, memory_mib, print_table, ratios, row, steal, with_range
from perf.runner.loads import ROWS_WRITTEN, Command, build, client_load
from perf.runner.run import Run, common_flags, positive
from perf.runner.servers import ACCOUNTS, Table
from perf.runner.turns import Load, Side

BRIEF = ["--megabytes 1 2 --rounds 1 --secs 0.5"]
CALLERS = 64
LOADS_WITHOUT_BACKUP = 4
RATE_MIN = 0.7


def parse(words: list[str]) -> argparse.Namespace:
    parser = common_flags(__doc__, rounds=3, secs=2)
    parser.add_argument("--megabytes", type=positive, nargs=2, default=[200, 2000], help="the two sizes of the values")
    parser.add_argument("--bucket", help="an s3:// address below which the backups go, and stay, in place of a directory")
    return parser.parse_args(words)


@contextlib.contextmanager
def new_backup(run: Run) -> Iterator[str]:
    """The place for one backup."""
    if run.options.bucket:
        yield f"{run.options.bucket}/{uuid.uuid4()}"
    else:
        yield str(run.directory / "backup")
        shutil.rmtree(run.directory / "backup")


def on_idle_server(run: Run, side: Side, had_megabytes: int, megabytes: int) -> str:
    """Lets the database grow to `megabytes`, and then times a backup and a restore."""
    added = Table("documents", f"{megabytes}:", (megabytes - had_megabytes) * 10**6 // VALUE_BYTES, VALUE_BYTES)
    run.fill([side], lambda side: side.servers.load(added))
    restored = run.directory / "restored"
    with new_backup(run) as backup:
        with side.running():
            taken = Command(run, "backup", "--to", backup, "--addr", side.servers.address).finish()
        loaded = Command(run, "restore", backup, "--to", restored).finish()
        listed = subprocess.check_output([run.binary, "tables", "backups", backup, "-o", "json"])
    size = json.loads(listed)["bytes"] // 10**6
    shutil.rmtree(restored)
    commands = (f"{each['seconds']:.1f} | {each['mib']:.0f}" for each in (taken, loaded))
    server_mib = round(memory_mib(side.servers.table_server(), "VmHWM"))
    return row(megabytes, size, *commands, server_mib, disturbance([taken["steal"]], [loaded["steal"]]))


def joined(loads: list[Figures]) -> Figures:
    """The figures of a turn that consists of these loads."""
    means = {name: mean(each[name] for each in loads) for name in ("per_second", "p99_us")}
    return means | {name: sum(each[name] for each in loads) for name in ("operations", "client_seconds")}


def under_load(run: Run, side: Side) -> str:
    transfers = functools.partial(client_load, "go", "transfer", side.servers.address, CALLERS)

    def without_backup(seconds: float) -> Figures:
        return joined([transfers(seconds) for _ in range(LOADS_WITHOUT_BACKUP)])

    def during_backup(seconds: float) -> Figures:
        with new_backup(run) as place:
            backup = Command(run, "backup", "--to", place, "--addr", side.servers.address)
            loads = [transfers(seconds)]
            while backup.is_running():
                loads.append(transfers(seconds))
            backup_seconds = backup.finish()["seconds"]
        # The last load has outlasted the backup.
        return joined(loads[:-1] or loads) | {"backup_seconds": backup_seconds}

    loads = [Load(side, make, ROWS_WRITTEN["transfer"]) for make in (without_backup, during_backup)]
    alone, beside = (rounds.figures() for rounds in run.measure("transfers during a backup", loads, warmup_seconds=0))
    with side.running():
        side.check_sum(ACCOUNTS)
    shares = ratios(beside, alone, "load_only")
    rates, p99 = (f"{medians(beside, name)}, {medians(alone, name)}" for name in ("load_only", "p99_us"))
    target = f"≥ {RATE_MIN}: {run.verdict(median(shares) >= RATE_MIN)}"
    return row(rates, with_range(shares), target, p99, medians(beside, "backup_seconds"), steal(beside, alone))


def measure(run: Run) -> None:
    build("clients/go")
    side = run.start("default")
    side.servers.load(ACCOUNTS)
    smaller, larger = sorted(run.options.megabytes)
    columns = "values, MB | backup, MB | backup, s | its peak MiB | restore, s | its peak MiB | the server's peak MiB"
    print_table(columns, [on_idle_server(run, side, 0, smaller), on_idle_server(run, side, smaller, larger)])
    columns = "transfers a second: during a backup, without | ratio (range) | target | p99 of both, µs | backup, s"
    print_table(columns, [under_load(run, side)])
