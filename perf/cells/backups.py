#!/usr/bin/env python3
"""Backs up and restores the default table server at two sizes. Exit code 3 if commits lose too much of their rate.

The first table has the time and the peak memory of each command on an idle server. The second compares the rate of transfers
during a whole backup of the larger database with their rate without a backup, in turn. The load needs target/clients/go/bench.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import os
import shutil
import sys
import time
from pathlib import Path
from statistics import mean, median

sys.path[1:1] = [str(Path(__file__).resolve().parents[2] / folder) for folder in ("", "verify/kit")]
import kit
from accounts import ACCOUNTS, ROOT, InTables, Table, data_directory
from perf.rounds import (
    Figures,
    alternate,
    disturbance,
    header,
    medians,
    memory_mib,
    ratios,
    row,
    steal,
    steal_since,
    with_range,
)
from run import bench

VALUE_BYTES = 400
CALLERS = 64
RATE_MIN = 0.7
EXIT_MISSED = 3


class Command(kit.Process):
    """A `seriatim tables` command that has started."""

    def __init__(self, binary: Path, directory: Path, *words: object) -> None:
        super().__init__(directory / "command.log")
        self._ticks, self._started = kit.machine_ticks(), time.monotonic()
        self.spawn(binary, "tables", *words)

    def finish(self) -> Figures:
        """Waits for its end. The memory is sampled, because the peak of a child includes that of its parent before the exec."""
        memory = 0.0
        while self.process.poll() is None:
            with contextlib.suppress(OSError, IndexError):  # It has just ended.
                memory = memory_mib(self, "VmHWM")
            time.sleep(0.02)
        if self.process.returncode:
            sys.exit(f"{self.process.args!r} has failed:\n{self.log.read_text()}")
        return {"seconds": time.monotonic() - self._started, "mib": memory, "steal": steal_since(self._ticks)}


def report_idle(binary: Path, directory: Path, tables: InTables, megabytes: int) -> None:
    backup, restored = directory / "backup", directory / "restored"
    taken = Command(binary, directory, "backup", "--to", backup, "--addr", tables.address).finish()
    loaded = Command(binary, directory, "restore", backup, "--to", restored).finish()
    size = sum(file.stat().st_size for file in backup.iterdir()) // 10**6
    cells = (f"{each['seconds']:.1f} | {each['mib']:.0f}" for each in (taken, loaded))
    server = round(memory_mib(tables.server, "VmHWM"))
    print(row(megabytes, size, *cells, server, disturbance([taken["steal"]], [loaded["steal"]])), flush=True)
    shutil.rmtree(backup)
    shutil.rmtree(restored)


def turn(arguments: argparse.Namespace, directory: Path, tables: InTables, has_backup: bool) -> Figures:
    def load() -> Figures:
        return bench("go", "transfer", tables.address, CALLERS, arguments.secs)

    os.sync()
    ticks, started = kit.machine_ticks(), time.monotonic()
    if has_backup:
        with Command(
            arguments.seriatim, directory, "backup", "--to", directory / "backup", "--addr", tables.address
        ) as backup:
            loads = [load()]
            while backup.process.poll() is None:
                loads.append(load())
            backup.finish()
        shutil.rmtree(directory / "backup")
        # The last load has outlasted the backup.
        loads = loads[:-1] or loads
    else:
        loads = [load() for _ in range(4)]
    figures = {name: mean(each[name] for each in loads) for name in ("per_second", "p99_us")}
    return figures | {"seconds": time.monotonic() - started, "steal": steal_since(ticks)}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seriatim", type=Path, default=ROOT / "target/release/seriatim")
    parser.add_argument("--dir", type=Path, default=ROOT / "target", help="where the files go, on a disk")
    parser.add_argument("--megabytes", type=int, nargs=2, default=[200, 2000], help="the two sizes of the values")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--secs", type=float, default=2, help="the length of each load")
    arguments = parser.parse_args()
    with data_directory(arguments.dir) as data, contextlib.ExitStack() as stack:
        directory = Path(data)
        tables = InTables(stack, directory, arguments.seriatim)
        tables.load(ACCOUNTS)
        print(header("values, MB | backup, MB | backup, s | its peak MiB | restore, s | its peak MiB | the server's peak MiB"))
        loaded = 0
        for megabytes in arguments.megabytes:
            rows = (megabytes - loaded) * 10**6 // VALUE_BYTES
            tables.load(Table("documents", f"{megabytes}:", rows, VALUE_BYTES))
            loaded = megabytes
            tables.wait_until_idle(2)
            report_idle(arguments.seriatim, directory, tables, megabytes)
        found = alternate(arguments.rounds, [False, True], functools.partial(turn, arguments, directory, tables))
        if not tables.has_right_sum(ACCOUNTS):
            sys.exit("the sum of the accounts is wrong")
    alone, beside = found[False], found[True]
    each = ratios(beside, alone)
    is_met = median(each) >= RATE_MIN
    print("\n" + header("transfers a second: during a backup, without | ratio (range) | target | p99 of both, µs | backup, s"))
    rates, p99 = (f"{medians(beside, name)}, {medians(alone, name)}" for name in ("per_second", "p99_us"))
    target = f"≥ {RATE_MIN}: {'met' if is_met else 'missed'}"
    print(row(rates, with_range(each), target, p99, medians(beside, "seconds"), steal(beside, alone)))
    return 0 if is_met else EXIT_MISSED


if __name__ == "__main__":
    sys.exit(main())
