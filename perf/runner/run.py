"""One run of a benchmark: its common flags, its directory, its sides, its verdicts and its exit code."""

import argparse
import contextlib
import math
import os
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from perf import ROOT
from perf.rounds import fail
from perf.runner import servers
from perf.runner.turns import WARMUP_SECONDS, Load, Rounds, Schedule, Side, at_once

EXIT_MISSED = 3


def progress(text: str) -> None:
    print(time.strftime("%X"), text, file=sys.stderr, flush=True)


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def seconds(text: str) -> float:
    if not 0 < float(text) < math.inf:
        raise argparse.ArgumentTypeError("must be above 0")
    return float(text)


def program(text: str) -> Path:
    if not (os.path.isfile(text) and os.access(text, os.X_OK)):
        fail(f"{text} is no program: name a build of seriatim")
    return Path(text).resolve()


def common_flags(description: str, rounds: int | None = None, secs: float | None = None) -> argparse.ArgumentParser:
    """A benchmark gets the flags --rounds and --secs by giving their defaults."""
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seriatim", type=program, default=f"{ROOT}/target/release/seriatim", help="the program to measure")
    parser.add_argument("--dir", type=Path, default=ROOT / "target", help="where the servers keep their files, on a disk")
    if rounds:
        parser.add_argument("--rounds", type=positive, default=rounds, help="the turns of each side (default: %(default)s)")
    if secs:
        parser.add_argument("--secs", type=seconds, default=secs, help="the length of each load (default: %(default)s)")
    parser.set_defaults(finish_each_turn=False)
    return parser


@contextlib.contextmanager
def data_directory(parent: Path) -> Iterator[Path]:
    parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="seriatim-bench-", dir=parent.resolve()) as data:
        os.chmod(data, 0o755)  # Under root, PostgreSQL runs as another user.
        yield Path(data)


class Run:
    """The end of `stack` ends the run's processes, and removes its files."""

    def __init__(self, stack: contextlib.ExitStack, options: argparse.Namespace) -> None:
        self.stack, self.options = stack, options
        self.binary = Path(options.seriatim).resolve()
        self.directory = stack.enter_context(data_directory(Path(options.dir)))
        self.exit_code = 0

    def start(self, setup: str, before: Path | None = None, name_prefix: str = "") -> Side:
        """Starts the servers of a setup of `servers.start`. With `before`, they are those of that earlier program."""
        name = name_prefix + (f"{setup}-before" if before else setup)
        return self.side(name, servers.start(self.stack, self.directory / name, before or self.binary, setup))

    def side(self, name: str, started: servers.Servers) -> Side:
        started.stop_rewrites()
        processes = (f"{kind} pid {' '.join(map(str, ids))}" for kind, ids in started.process_ids().items())
        progress(f"{name}: {', '.join(processes)}")
        return Side(self.stack, name, started)

    def fill(self, sides: Sequence[Side], write_rows: Callable[[Side], object]) -> None:
        """Prepares the sides for `measure`. From then on, a side's servers answer only in its turns and in `Side.running`."""
        written_at: dict[Side, float] = {}

        def fill_side(side: Side) -> None:
            side.servers.resume()  # An earlier call may have stopped them.
            write_rows(side)
            written_at[side] = time.monotonic()
            progress(f"{side.name}: loaded")

        # The late sides go first, so that their minute of waiting passes while the others are loaded.
        at_once([side for side in sides if side.is_late], fill_side)
        at_once([side for side in sides if not side.is_late], fill_side)
        at_once(sides, lambda side: side.start_turns(written_at[side]))
        os.sync()

    def measure(self, title: str, loads: Sequence[Load], warmup_seconds: float = WARMUP_SECONDS) -> list[Rounds]:
        """Lets the loads take turns, and returns the rounds of each load."""
        progress(f"measuring {title}")
        return Schedule(self.options.rounds, self.options.secs, warmup_seconds, self.options.finish_each_turn).measure(loads)

    def verdict(self, is_met: bool) -> str:
        """The word for the report. A missed target also sets the exit code."""
        if not is_met:
            self.exit_code = EXIT_MISSED
        return "met" if is_met else "missed"


def execute(options: argparse.Namespace, measure: Callable[[Run], None]) -> int:
    """Returns the exit code."""
    for number in signal.SIGTERM, signal.SIGHUP:  # Like Ctrl-C, these must end the servers.
        signal.signal(number, signal.default_int_handler)
    try:
        with contextlib.ExitStack() as stack:
            run = Run(stack, options)
            measure(run)
        return run.exit_code
    except KeyboardInterrupt:
        fail("interrupted")
