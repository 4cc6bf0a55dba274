"""Runs the default table server without any flag in little memory, on a small volume, or with much data.

The rows are loaded, and then overwritten by 64 callers without a pause. Afterwards the server is stopped and started, and then
killed after further overwrites and started again. The run fails if a call fails, if the server ends by itself, or if a row is missing.

--memory-mib and --volume-mib need root. The volume is ext4 on a loop device.
"""

import argparse
import contextlib
import os
import shlex
import shutil
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import kit

from perf.rounds import disturbance, fail, memory_mib, print_table, rounded, row, steal_since
from perf.runner.loads import GoProgram
from perf.runner.run import Run, common_flags, positive, progress
from perf.runner.servers import InTables, Table
from perf.runner.sustained import CALLERS, worst_second
from perf.runner.turns import Side

BRIEF = ["--rows 1000 --secs 1"]
VALUE_BYTES = 400
SECONDS_BEFORE_KILL = 20.0
SAMPLE_EVERY_SECONDS = 0.2
CGROUPS = Path("/sys/fs/cgroup")


def parse(words: list[str]) -> argparse.Namespace:
    parser = common_flags(__doc__, secs=600)
    parser.add_argument("--rows", type=positive, default=5_000_000, help="rows of 400 bytes (default: %(default)s)")
    parser.add_argument("--memory-mib", type=positive, help="the limit of the server's cgroup")
    parser.add_argument("--volume-mib", type=positive, help="the size of the server's volume")
    options = parser.parse_args(words)
    if options.secs < 1:
        parser.error("--secs must be at least 1")
    if (options.memory_mib or options.volume_mib) and os.geteuid() != 0:
        parser.error("--memory-mib and --volume-mib need root")
    return options


def place_for_cgroup(own_cgroups: str) -> tuple[Path, str]:
    """The parent for a new cgroup, and the name of the file with its limit of memory. `own_cgroups` is the text of /proc/self/cgroup.

    In version 2, a cgroup with processes cannot limit its children, so the new cgroup stands beside that of this process.

    >>> place_for_cgroup("4:memory:/a/b\\n0::/\\n"), place_for_cgroup("0::/a/b\\n")
    ((PosixPath('/sys/fs/cgroup/memory/a/b'), 'memory.limit_in_bytes'), (PosixPath('/sys/fs/cgroup/a'), 'memory.max'))
    """
    lines = (line.split(":", 2) for line in own_cgroups.splitlines())
    paths = {controller: Path(path.lstrip("/")) for _, controller, path in lines}
    if "memory" in paths:
        return CGROUPS / "memory" / paths["memory"], "memory.limit_in_bytes"
    return CGROUPS / paths[""].parent, "memory.max"


def limited_program(run: Run, mebibytes: int) -> Path:
    """A script that runs the server's program in a new cgroup with this much memory."""
    parent, limit_file = place_for_cgroup(Path("/proc/self/cgroup").read_text())
    cgroup = parent / run.directory.name
    try:
        cgroup.mkdir()
        run.stack.callback(cgroup.rmdir)
        (cgroup / limit_file).write_text(str(mebibytes << 20))
    except OSError as error:
        fail(f"cannot limit the memory in {cgroup}: {error}; run on a machine whose cgroups are writable")
    script = run.directory / "limited-seriatim"
    members, binary = shlex.quote(str(cgroup / "cgroup.procs")), shlex.quote(str(run.binary))
    script.write_text(f'#!/bin/sh\necho $$ >{members} && exec {binary} "$@"\n')
    script.chmod(0o755)
    return script


def mount_volume(run: Run, directory: Path, mebibytes: int) -> None:
    image = run.directory / "volume"
    with image.open("wb") as file:
        file.truncate(mebibytes << 20)
    # No blocks are reserved for root, as whom the server runs here.
    subprocess.run(["mkfs.ext4", "-q", "-m", "0", "-b", "4096", image], check=True)
    subprocess.run(["mount", "-o", "loop", image, directory], check=True)
    run.stack.callback(subprocess.call, ["umount", "-l", str(directory)])


@contextlib.contextmanager
def free_space_samples(directory: Path) -> Iterator[list[int]]:
    """Yields a list that gets the free bytes of a directory's volume again and again."""
    samples, is_over = [shutil.disk_usage(directory).free], threading.Event()

    def sample() -> None:
        while not is_over.wait(SAMPLE_EVERY_SECONDS):
            samples.append(shutil.disk_usage(directory).free)

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield samples
    finally:
        is_over.set()
        thread.join()


def print_warnings(server: kit.Process) -> None:
    """Each start of the server begins a new log."""
    for line in server.log.read_text().splitlines():
        if '"WARN"' in line or '"ERROR"' in line:
            progress(f"the server has logged: {line}")


def seconds_until_ready(servers: InTables, table: Table) -> float:
    began = time.monotonic()
    servers.start_again(table)
    return time.monotonic() - began


def measure(run: Run) -> None:
    options, directory = run.options, run.directory / "server"
    table, go = Table("rows", "rows:", options.rows, VALUE_BYTES), GoProgram(run)
    directory.mkdir()
    if options.volume_mib:
        mount_volume(run, directory, options.volume_mib)
    servers = InTables(run.stack, directory, limited_program(run, options.memory_mib) if options.memory_mib else run.binary)
    side, server = Side(run.stack, "default", servers), servers.table_server()
    run.stack.callback(print_warnings, server)
    progress(f"loading the server with pid {server.process.pid}")
    with free_space_samples(directory) as free_bytes:
        servers.load(table)
        progress("overwriting")
        ticks = kit.machine_ticks()
        load = go.sustain(side, "put", table, CALLERS, (0, options.secs), 0)
    steal, peak_mib = steal_since(ticks), memory_mib(server, "VmHWM")
    print_warnings(server)
    progress("restarting")
    if code := server.stop():
        fail(f"the server has stopped with the exit code {code}")
    after_stop = seconds_until_ready(servers, table)
    go.sustain(side, "put", table, CALLERS, (0, min(options.secs, SECONDS_BEFORE_KILL)), 0)
    server.kill()
    after_kill = seconds_until_ready(servers, table)
    side.check_sum(table)
    print_table(
        "rows | memory, MiB | volume, MiB | puts a second | the worst second, of the mean | p99.9, ms | peak memory, MiB"
        " | least free space, MiB | seconds until ready: after a stop, after a kill",
        [
            row(
                rounded(table.rows),
                options.memory_mib or "",
                options.volume_mib or "",
                *map(rounded, (load["per_second"], worst_second(load), load["p999_us"] / 1000, peak_mib)),
                rounded(min(free_bytes) >> 20) if options.volume_mib else "",
                f"{after_stop:.1f}, {after_kill:.1f}",
                disturbance([steal]),
            )
        ],
    )
