#!/usr/bin/env python3
"""Runs one benchmark of tables. `perf/run.py BENCHMARK --help` describes the benchmark and its flags.

`smoke` runs every cell briefly, and ignores the targets. `tables` is started by `seriatim bench tables`, which has its flags.
"""

import argparse
import sys
from pathlib import Path

sys.path.insert(1, str(Path(__file__).resolve().parents[1]))
from perf import smoke
from perf.cells import BENCHMARKS
from perf.runner.run import execute

LINKS = {
    "clients/tables.py": "tables",
    "clients/ranges.py": "ranges",
    "clients/backups.py": "backups",
    "clients/connections.py": "connections",
    "clients/run.py": "clients",
    "ycsb/run.py": "ycsb",
}
"""Released commands, which are symbolic links to this file, and the benchmark that each of them runs."""


def main() -> int:
    benchmarks = {**BENCHMARKS, "smoke": smoke}
    called, words = Path(sys.argv[0]), sys.argv[1:]
    name = LINKS.get(f"{called.parent.resolve().name}/{called.name}")
    if name is None:
        parser = argparse.ArgumentParser(description=__doc__)
        parser.add_argument("benchmark", choices=benchmarks)
        name, words = parser.parse_args(words[:1]).benchmark, words[1:]
        sys.argv[0] += f" {name}"  # The benchmark's usage starts with this text.
    return execute(benchmarks[name].parse(words), benchmarks[name].measure)


if __name__ == "__main__":
    sys.exit(main())
