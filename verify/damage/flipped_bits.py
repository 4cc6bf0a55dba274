#!/usr/bin/env python3
"""Flips one bit in any file of an embedded database, and then does what the handbook tells an operator to do.

Each trial fills a new database, ends its server by a stop or a kill, and flips a bit. Then the server must serve every row, or refuse to
start and name the file. After the way out for that file, all rows must be right. Only a salvage after a kill may lack the last commits,
or, if it says so, have only parts of them.
Exit code 3 for a violation. SERIATIM_BIN names the server's binary.

The databases are on a small tmpfs that only this program sees. A few megabytes are then enough for images and compactions.
"""

import argparse
import os
import random
import re
import shutil
import subprocess
import sys
import tempfile
from collections import Counter, defaultdict
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "clients/python"))
sys.path.insert(1, str(Path(__file__).resolve().parents[2] / "verify/kit"))

import kit

import seriatim

BINARY = os.environ.get("SERIATIM_BIN", Path(__file__).resolve().parents[2] / "target/debug/seriatim")
VOLUME_MIB = 128
TABLE = "rows"
KEYS, WRITES_PER_COMMIT, VALUE_BYTES_MAX = 2000, 100, 2000
RUNS, COMMITS_PER_RUN_MAX = 3, 40
"""Each run of the server but the last ends with a stop, which flushes the store."""

Rows = dict[bytes, bytes]


class Violation(Exception):
    pass


def command(*words: object) -> None:
    ended = subprocess.run([str(word) for word in (BINARY, "tables", *words)], capture_output=True, text=True, check=False)
    if ended.returncode:
        raise Violation(f"the way out fails: {ended.args[1:]} exits with {ended.returncode}: {ended.stdout}{ended.stderr}")


class Trial:
    def __init__(self, home: Path, seed: int) -> None:
        self.home, self.data = home, home / "data"
        self.random = random.Random(seed)
        self.moments: list[Rows] = [{}]
        """The rows at the last stop, and after each later commit."""

    def serve(self) -> kit.Server:
        return kit.TableServer(BINARY, self.data, "--conflict-index-mb", "4", "--open-max", "64", "--no-busy-poll").start()

    def commit(self, db: seriatim.Tables) -> None:
        rows = dict(self.moments[-1])
        keys = [b"%04d" % number for number in self.random.sample(range(KEYS), WRITES_PER_COMMIT)]
        for key in keys:
            rows[key] = self.random.randbytes(self.random.randrange(VALUE_BYTES_MAX))
            if self.random.random() < 0.2:
                del rows[key]

        def write(tx: seriatim.TableTransaction) -> None:
            for key in keys:
                if key in rows:
                    tx.put(TABLE, key, rows[key])
                else:
                    tx.delete(TABLE, key)

        db.run(write)
        self.moments.append(rows)

    def fill(self) -> None:
        for run in range(RUNS):
            with self.serve() as server, seriatim.open_tables(server.address) as db:
                for _ in range(self.random.randint(1, COMMITS_PER_RUN_MAX)):
                    self.commit(db)
                if run < RUNS - 1 or self.random.random() < 0.5:
                    server.stop()
                    del self.moments[:-1]
                else:
                    # After a kill, nothing tells damage to the last write of the log from an unfinished write.
                    db.put("other", "key", "value")

    def flip_bit(self) -> Path:
        """Each kind of file is equally likely. Most of a segment is padding, so half of the flips avoid zeros."""
        by_kind = defaultdict(list)
        for file in sorted(self.data.rglob("*")):
            if file.is_file() and file.stat().st_size:
                by_kind[self.kind_of(file)].append(file)
        file = self.random.choice(self.random.choice(list(by_kind.values())))
        content = bytearray(file.read_bytes())
        used = [offset for offset, byte in enumerate(content) if byte]
        offset = self.random.choice(used if used and self.random.random() < 0.5 else range(len(content)))
        content[offset] ^= 1 << self.random.randrange(8)
        file.write_bytes(content)
        return file

    def kind_of(self, file: Path) -> str:
        return str(file.relative_to(self.data).with_name(re.sub(r"\d[-0-9a-f]*", "N", file.name)))

    def take_way_out(self, damaged: Path) -> str:
        if damaged.is_relative_to(self.data / "store"):
            (self.data / "store").rename(self.home / "damaged")
            command("rebuild", "--data", self.data)
            return "rebuilt"
        if damaged.name.startswith("image-") and len(list(damaged.parent.glob("image-*"))) > 1:
            damaged.rename(self.home / "damaged")
            return "image moved"
        if not damaged.name.startswith(("segment-", "image-")):
            raise Violation("the server refuses to start, although the file has no commits")
        outcome = self.salvage()
        self.data = self.home / "restored"
        command("restore", self.home / "salvaged", "--to", self.data)
        return outcome

    def salvage(self) -> str:
        words = ("salvage", "--data", self.data, "--to", self.home / "salvaged", "--accept-loss")
        try:
            command(*words)
        except Violation as refusal:
            # A kill can come while the server writes the same commits to one partition after another.
            if "--accept-partial-commits" not in str(refusal) or len(self.moments) == 1:
                raise
            command(*words, "--accept-partial-commits")
            return "salvaged in part"
        return "salvaged"

    def is_right(self, found: Rows, outcome: str) -> bool:
        if outcome == "salvaged in part":
            keys = set(found).union(*self.moments)
            return all(any(found.get(key) == rows.get(key) for rows in self.moments) for key in keys)
        return found in (self.moments if outcome == "salvaged" else self.moments[-1:])

    def check_rows(self, server: kit.Server, outcome: str) -> None:
        with seriatim.open_tables(server.address, timeout=30) as db:
            found = dict(db.scan(TABLE))
            if not self.is_right(found, outcome):
                wrong = sorted({key for key, _ in found.items() ^ self.moments[-1].items()})
                raise Violation(f"{len(wrong)} rows are wrong, such as {wrong[:5]}")
            self.moments = [found]
            self.commit(db)

    def recover(self, damaged: Path) -> str:
        """Returns what it took to get the rows back."""
        try:
            server, outcome = self.serve(), "served"
        except RuntimeError as refusal:
            if damaged.name not in str(refusal).split("\n", 1)[1]:
                raise Violation(f"the refusal does not name the file: {refusal}") from None
            outcome = self.take_way_out(damaged)
            server = self.serve()
        with server:
            self.check_rows(server, outcome)
            server.stop()
        with self.serve() as server:
            self.check_rows(server, "served")
        return outcome


def run_trials(volume: Path, seeds: range) -> int:
    outcomes: Counter[tuple[str, str]] = Counter()
    for seed in seeds:
        trial = Trial(Path(tempfile.mkdtemp(dir=volume)), seed)
        trial.fill()
        damaged = trial.flip_bit()
        kind = trial.kind_of(damaged)
        try:
            outcomes[kind, trial.recover(damaged)] += 1
        except (Violation, RuntimeError, seriatim.SeriatimError) as error:
            print(f"seed {seed}, {damaged}: {error}", file=sys.stderr)
            outcomes[kind, "VIOLATION"] += 1
        shutil.rmtree(trial.home)
    for (kind, outcome), count in sorted(outcomes.items()):
        print(f"{count:4} {kind}: {outcome}")
    return 3 if any(outcome == "VIOLATION" for _, outcome in outcomes) else 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--flips", type=int, default=200, help="the number of trials")
    parser.add_argument("--first-seed", type=int, default=1)
    parser.add_argument("--volume", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.volume:
        subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={VOLUME_MIB}m", "tmpfs", options.volume], check=True)
        return run_trials(options.volume, range(options.first_seed, options.first_seed + options.flips))
    with tempfile.TemporaryDirectory() as volume:
        return subprocess.call(["unshare", "--map-root-user", "--mount", sys.executable, *sys.argv, "--volume", volume])


if __name__ == "__main__":
    sys.exit(main())
