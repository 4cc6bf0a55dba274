#!/usr/bin/env python3
"""Measures the sections of `RESULTS.md`, and writes the tables, date and charts of each as soon as it has ended.

A section that fails keeps its tables, the others still run, and the exit code is 1. A missed target is no failure. The page's text is
never changed: compare it with the output, which has the tools' remarks.
"""

import argparse
import contextlib
import json
import os
import re
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Any

sys.path.insert(1, str(Path(__file__).resolve().parents[1]))
sys.path.insert(1, str(Path(__file__).resolve().parents[1] / "verify/kit"))
import kit

from perf import ROOT, charts, cluster
from perf.cells import BENCHMARKS
from perf.rounds import (
    alternate,
    disturbance,
    header,
    rounded,
    row,
    steal,
    steal_since,
)
from perf.runner.run import EXIT_MISSED, data_directory

BINARIES = {
    "seriatim": ("-p seriatim-cli", "seriatim"),
    "perf": ("-p seriatim-perf", "seriatim-perf"),
    "footprint": ("-p seriatim-kv --example footprint", "examples/footprint"),
}
"""By flag: what Cargo builds, and its file."""
Report = dict[str, Any]


@dataclass
class Run:
    """The programs, and the directory of one section."""

    arguments: argparse.Namespace
    directory: Path

    def size[T](self, full: T, trial: T) -> T:
        return trial if self.arguments.trial else full

    def binary(self, name: str) -> Path:
        """The one that was named, or else a release build."""
        if not getattr(self.arguments, name):
            selection, file = BINARIES[name]
            subprocess.run(["cargo", "build", "--release", *selection.split()], cwd=ROOT, check=True)
            setattr(self.arguments, name, ROOT / os.environ.get("CARGO_TARGET_DIR", "target") / "release" / file)
        return Path(getattr(self.arguments, name)).resolve()

    def output(self, *command: str | Path, allowed: int = 0) -> str:
        """Runs a command, whose strings are split at spaces. It must exit with 0 or `allowed`."""
        words = [word for part in command for word in (part.split() if isinstance(part, str) else [str(part)])]
        environment = {**os.environ, "TMPDIR": str(self.directory)}
        done = subprocess.run(words, cwd=self.directory, env=environment, stdout=subprocess.PIPE, text=True, check=False)
        if done.returncode not in (0, allowed) or re.search("^skipped: ", done.stdout, re.MULTILINE):
            raise RuntimeError(f"{' '.join(words)} gave no result (exit code {done.returncode}):\n{done.stdout}")
        return done.stdout

    def seriatim(self, *command: str | Path) -> str:
        return self.output(self.binary("seriatim"), *command)

    def report(self, command: str, allowed: int = 0) -> Report:
        """The JSON of a `seriatim` command, and the steal while it ran."""
        before, output = kit.machine_ticks(), self.output(self.binary("seriatim"), command, "-o json", allowed=allowed)
        return {**json.loads(output), "steal": steal_since(before)}

    def open_loop(self, command: str) -> Report:
        """A load at a fixed rate. If the generator falls behind, the report is not valid, and the table says so."""
        return self.report(command, EXIT_MISSED)

    def perf(self, *command: str | Path) -> str:
        return self.output(self.binary("perf"), *command, "-o markdown")

    def script(self, name: str, *options: str | Path) -> str:
        places = "--seriatim", self.binary("seriatim"), "--dir", self.directory
        return self.output(Path(sys.executable), ROOT / "perf" / name, *options, *places, allowed=EXIT_MISSED)

    def flags(self, benchmark: str, full: str) -> str:
        return self.size(full, str(BENCHMARKS[benchmark].BRIEF[0]))

    def benchmark(self, name: str, sizes: str = "", *options: str) -> Iterator[str]:
        """A benchmark of `run.py`."""
        yield self.script("run.py", name, self.flags(name, sizes), *options)

    @contextlib.contextmanager
    def server(self, members: int = 1) -> Iterator[str]:
        """Starts a server or a cluster, and yields the flag that addresses it."""
        with contextlib.ExitStack() as stack:
            yield f"--addr {cluster.start(stack, self.binary('seriatim'), self.directory, members)[0].address}"


def use_recent_redis() -> None:
    os.environ["SERIATIM_REDIS_SERVER"] = kit.recent_redis()


def steal_and_validity(*sides: list[Report]) -> str:
    invalid = sum(not all(each.get("valid", True) for each in turns) for turns in zip(*sides))
    return steal(*sides) + f"; {invalid} not valid" * bool(invalid)


def milliseconds(rounds: list[Report], latency: str, quantile: str) -> str:
    return f"{rounded(median(each[latency][quantile] for each in rounds) / 1e3)} ms"


def results(run: Run) -> Iterator[str]:
    usual = run.perf("benchmarks", run.size("", "--only P5,P7,P8 --rounds 1 --side-ms 100"))
    full = run.perf("benchmarks --only P8", run.size("--full", "--rounds 1"))
    usual = usual.replace("| recovery from cold files |", "| recovery of a million commits from cold files |")
    p8 = re.compile(r"^\| P8 \|.*?\|(.*\n)", re.MULTILINE)
    yield p8.sub(lambda old: f"{old[0]}| P8, `--full` | the same for ten million commits |{p8.findall(full)[0]}", usual)


def other_systems(run: Run) -> Iterator[str]:
    for system in "redis", "etcd", "tephra", "omid":
        yield run.perf("peers", system, run.size("--rounds 11", "--rounds 1 --shapes 16x1"))


def saturation(run: Run) -> Iterator[str]:
    sizes = run.size("", "--only backlog,slow-volume,curve --rounds 1 --side-ms 100")
    yield run.perf("saturation --source", ROOT, sizes)


def slow_volume(run: Run) -> Iterator[str]:
    """Each system takes turns with Seriatim, on a new volume."""
    os.environ["PATH"] = f"{Path(kit.recent_redis()).parent}:{os.environ['PATH']}"
    yield header("system on the slow volume | callers | its median, ms | Seriatim's median, ms | ratio")
    systems = [
        ("redis", "Valkey", "INCR, synced each time"),
        ("etcd", "etcd", "put, synced"),
        ("postgres", "PostgreSQL", "upsert, synced"),
    ]
    for system, title, operation in systems:
        sizes = f"--shapes 1x1,16x1 {run.size('--rounds 5', '--rounds 1')} -o json"
        report = json.loads(run.output(ROOT / "perf/slow-volume.sh", run.binary("perf"), "peers", system, sizes))
        for compared, stolen in zip(report["comparisons"], report["steal"]):
            if (compared["theirs"], compared["ours"]) == (operation, "chained begin + durable commit"):
                theirs, ours = (compared[side]["p50_us"]["median"] / 1e3 for side in ("peer", "seriatim"))
                figures = rounded(theirs), rounded(ours), f"{ours / theirs:.2f}"
                yield row(
                    title,
                    compared["shape"]["connections"],
                    *figures,
                    "{median_percent:.1f} ({disturbed_rounds} of {rounds})".format(**stolen),
                )


def clusters(run: Run) -> Iterator[str]:
    yield run.script("cluster.py", "--etcd", run.binary("perf"), run.size("", "--rounds 1 --secs 0.3"))


def transfers(run: Run) -> Iterator[str]:
    use_recent_redis()
    yield run.seriatim(
        "bench transfer --table", run.size("", "redis postgres --callers 1 --accounts 1000 --rounds 1 --round-ms 300")
    )


def clients(run: Run, *options: str) -> Iterator[str]:
    return run.benchmark("clients", "--rounds 5 --secs 1.5", *options, "--no-build" * run.arguments.no_client_build)


def tables(run: Run) -> Iterator[str]:
    yield run.seriatim("bench tables --source", ROOT, "--dir", run.directory, run.flags("tables", "--secs 0.6"))


def sustained(run: Run, *wrapper: str | Path) -> Iterator[str]:
    """`wrapper` is a command that runs the benchmark in a directory on another volume."""
    sizes = run.size("", "--rows 1000 --rounds 1 --secs 1")
    yield run.output(*wrapper, run.binary("seriatim"), "bench tables --sustained --dir . --source", ROOT, sizes)


def sustained_slow(run: Run) -> Iterator[str]:
    """The page has only the first table of this run, under a header of its own."""
    for output in sustained(run, "env SLOW_VOLUME_GIB=14", ROOT / "perf/slow-volume.sh"):
        yield output.partition("\n\n")[0].replace("| figure |", "| on the imitated cloud volume |", 1)


def tephra_clients(run: Run) -> Iterator[str]:
    yield run.perf(
        "tephra --seriatim", run.binary("seriatim"), run.size("--old-ms 10000", "--only 1 --rounds 1 --side-ms 300")
    )


def many_open(run: Run) -> Iterator[str]:
    for rows in "one,eight --rounds 21", "idle,queue,long-queue,old --rounds 5":
        yield run.perf("scenarios --tephra --only", run.size(rows, "one --side-ms 100"))


def sliced_requests(run: Run) -> Iterator[str]:
    yield header("servers | p99 without sliced commits | p50 | p99 | a sliced commit takes")
    for title, members in ("one server", 1), ("three members", 3):
        alone, beside, sliced = [], [], []
        with run.server(members) as address, ThreadPoolExecutor() as pool:
            command = f"bench tx {address} --keys {10**18}"
            small = f"{command} --connections 2 --rate 1000 --secs {run.size(10, 1)}"
            for _ in range(run.size(3, 1)):
                alone.append(run.open_loop(small))
                load = pool.submit(run.open_loop, small)
                while not load.done():
                    due = time.monotonic() + 1
                    sliced.append(run.report(f"{command} --connections 1 --depth 1 --writes 1048576 --count 1"))
                    time.sleep(max(0, due - time.monotonic()))
                beside.append(load.result())
        cells = (alone, "tx_us", "p99"), (beside, "tx_us", "p50"), (beside, "tx_us", "p99"), (sliced, "commit_us", "p50")
        yield row(title, *(milliseconds(*cell) for cell in cells), steal_and_validity(alone, beside))


def background_work(run: Run) -> Iterator[str]:
    invalid = 1_000_000
    events = {
        "nothing": [],
        "`dd` writes to the same disk": ["dd if=/dev/zero of=zeros bs=1M count=256 conv=fsync status=none"],
        "`image dump`": ["image dump image"],
        "a store registers and asks for its bounds": ["store register one", "store clean-bound"],
        "`invalid truncate --before`, all of them": ["invalid truncate --before now-1s --yes"],
    }

    def beside(event: str) -> Report:
        with run.server() as address, ThreadPoolExecutor() as pool:
            load = pool.submit(
                run.open_loop, f"bench tx {address} --invalidated {invalid} --rate 10000 --warmup-secs 1 --secs 2"
            )
            kit.wait_until("the load starts", lambda: load.done() or run.report(f"status {address}")["invalid"] >= invalid)
            time.sleep(1.2)  # Past the warm-up.
            for command in events[event]:
                if command.startswith("dd "):
                    run.output(command)
                else:
                    run.seriatim(command, address)
            return load.result()

    yield header("meanwhile | p50 | p99.9")
    for title, own in alternate(run.size(3, 1), list(events), beside).items():
        yield row(
            title, milliseconds(own, "commit_us", "p50"), milliseconds(own, "commit_us", "p999"), steal_and_validity(own)
        )


def startup(run: Run) -> Iterator[str]:
    binary, rounds = run.binary("footprint"), []
    for number in range(run.size(15, 1)):
        before, output = kit.machine_ticks(), run.output(binary, f"create {number}")
        took, unit, disk, kib = re.findall(r"= ([\d.]+)(\w+)\n.* (\d+) bytes allocated, RSS (\d+)", output)[0]
        took_ms = float(took) * {"µs": 1e-3, "ms": 1, "s": 1e3}[unit]
        rounds.append((took_ms, int(disk) / 1e6, int(kib) * 1024 / 1e6, steal_since(before)))
    *figures, stolen = zip(*rounds)
    yield header("open and first commit, ms | disk, MB | memory, MB")
    yield row(*(rounded(median(each)) for each in figures), disturbance(stolen))


SECTIONS: dict[str, Callable[[Run], Iterator[str]]] = {
    "tables": tables,
    "ledger": lambda run: run.benchmark("ledger"),
    "ledger-sustained": lambda run: run.benchmark("ledger", "", "--sustained", *run.size([], ["--secs 1"])),
    "sustained": sustained,
    "sustained-slow": sustained_slow,
    "results": results,
    "other-systems": other_systems,
    "saturation": saturation,
    "slow-volume": slow_volume,
    "clusters": clusters,
    "many-open": many_open,
    "clients": clients,
    "transfers": transfers,
    "table-server": lambda run: clients(run, "--transfer"),
    "ycsb": lambda run: run.benchmark("ycsb", "--rounds 3 --secs 5"),
    "tephra-clients": tephra_clients,
    "sliced-requests": sliced_requests,
    "background-work": background_work,
    "startup": startup,
    "imports": lambda run: run.benchmark("imports"),
    "backups": lambda run: run.benchmark("backups"),
    "jobs": lambda run: run.benchmark("jobs"),
    "ranges": lambda run: run.benchmark("ranges"),
    "connections": lambda run: run.benchmark("connections"),
}
ONLY_PRINTED = {"transfers", "table-server", "startup", "imports", "connections"}
"""The sections for which the page has no table. To record a section, copy its tables into the page, and remove it here."""


def measure(name: str, arguments: argparse.Namespace) -> bool:
    """Returns whether the section has succeeded."""
    print(f"== {name}", flush=True)
    started, output = time.monotonic(), ""
    try:
        with data_directory(arguments.dir) as directory:
            for text in SECTIONS[name](Run(arguments, directory)):
                print(text, flush=True)
                output += text + "\n"
        if name not in ONLY_PRINTED:
            page = charts.with_tables(charts.PAGE.read_text(), output)
            if not arguments.trial:
                charts.write(page)
    except Exception:
        traceback.print_exc(limit=-1)
        return False
    print(f"== {name} took {time.monotonic() - started:.0f} s\n", flush=True)
    return True


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sections", nargs="*", metavar="SECTION", help=f"default: {', '.join(SECTIONS)}")
    for name, (_, file) in BINARIES.items():
        parser.add_argument(f"--{name}", type=Path, metavar="FILE", help=f"use this binary instead of building {file}")
    parser.add_argument("--no-client-build", action="store_true", help="use the programs that are in target/clients")
    parser.add_argument("--dir", type=Path, default=ROOT / "target", help="where the servers keep their files, on a disk")
    parser.add_argument("--trial", action="store_true", help="run a few short rounds, and leave the page unchanged")
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.sections if name not in SECTIONS]:
        parser.error(f"unknown section {unknown[0]}; choose from {', '.join(SECTIONS)}")
    if failed := [name for name in arguments.sections or SECTIONS if not measure(name, arguments)]:
        sys.exit(f"these sections have failed: {' '.join(failed)}")


if __name__ == "__main__":
    main()
