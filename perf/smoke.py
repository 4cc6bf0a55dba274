"""Runs every cell briefly, to show that it works. The runs mostly wait, so they run side by side, and their figures mean nothing.

This needs Go, Java, Maven, PostgreSQL, redis-server, and Valkey or Redis 7.2.
"""

import argparse
import re
import sys
import tempfile

import kit

from perf import ROOT
from perf.cells import BENCHMARKS
from perf.rounds import fail
from perf.runner.loads import build
from perf.runner.run import EXIT_MISSED, Run, common_flags

TABLE_WITH_A_ROW = re.compile(r"^\|---.*\n\| ", re.MULTILINE)


def parse(words: list[str]) -> argparse.Namespace:
    parser = common_flags(__doc__)
    # Under root, PostgreSQL runs as another user, who may have no access to the clone.
    parser.set_defaults(dir=tempfile.gettempdir())
    return parser.parse_args(words)


def start(run: Run, name: str, number: int, flags: str) -> kit.Process:
    if name == "tables":
        command = [run.binary, "bench", "tables", "--source", ROOT]
    else:
        command = [sys.executable, ROOT / "perf/run.py", name, "--seriatim", run.binary]
    child = kit.Process(run.directory / f"{name}-{number}.log").spawn(*command, "--dir", run.directory, *flags.split())
    run.stack.callback(child.stop)  # A child that was killed would leave its servers behind.
    return child


def measure(run: Run) -> None:
    # Several of the runs would otherwise build or install the same program at once.
    build("clients/go")
    kit.recent_redis()
    children = {
        (name, flags): start(run, name, number, flags)
        for name, benchmark in BENCHMARKS.items()
        for number, flags in enumerate(benchmark.BRIEF)
    }
    failed = []
    for (name, flags), child in children.items():
        code, output = child.process.wait(), child.log.read_text()
        print(f"== {name} {flags}\n{output}", flush=True)
        # For `bench tables` this exit code means a wrong sum.
        has_only_missed = code == EXIT_MISSED and name != "tables"
        if (code and not has_only_missed) or not TABLE_WITH_A_ROW.search(output):
            failed.append(name)
    if failed:
        fail(f"these benchmarks have failed: {' '.join(failed)}")
