"""Times `tables import` of an unsorted CSV file with values of 100 bytes, into a new database on one Valkey.

The second import has ten times the rows. The third has a short snapshot age, so that it also collects its garbage records.
"""

import argparse
import contextlib
import random

from perf.rounds import cpu_seconds, disturbance, print_table, rounded, row
from perf.runner.loads import Command
from perf.runner.run import Run, common_flags, data_directory, positive
from perf.runner.servers import Redis, start_sequencer, started

BRIEF = ["--rows 500"]
PRIME = 2_654_435_761
"""Steps of this size visit each key once, in no order."""


def parse(words: list[str]) -> argparse.Namespace:
    parser = common_flags(__doc__)
    parser.add_argument("--rows", type=positive, default=1_000_000, help="the size of the first import")
    return parser.parse_args(words)


def time_import(run: Run, rows: int, snapshot_age_secs: int | None = None) -> str:
    with data_directory(run.directory) as directory, contextlib.ExitStack() as stack:
        file = directory / "rows.csv"
        with file.open("w") as out:
            out.write("key,value\n")
            out.writelines(f"{step * PRIME % rows:012},{random.randbytes(50).hex()}\n" for step in range(rows))
        sequencer = start_sequencer(stack, directory, run.binary, snapshot_age_secs)
        store = started(stack, Redis(directory / "store"))
        database = "--addr", sequencer.address, "--store", f"one={store.url()}"
        Command(run, "init", *database).finish()
        used = Command(run, "import", file, *database, "--table", "rows", "--key", "key", "--value", "value").finish()
        cpu = f"{used['cpu_seconds']:.0f}, {cpu_seconds(store):.0f}"
    title = rounded(rows) + (f", with `serve --snapshot-age-secs {snapshot_age_secs}`" if snapshot_age_secs else "")
    return row(title, round(used["seconds"]), round(used["mib"]), cpu, disturbance([used["steal"]]))


def measure(run: Run) -> None:
    rows = run.options.rows
    imports = [time_import(run, rows), time_import(run, 10 * rows), time_import(run, rows, snapshot_age_secs=2)]
    print_table("rows | seconds | peak memory of the command, MiB | CPU seconds: command, store", imports)
