"""A direct database, the programs that use it, and a model of the rows that it must have.

Every program takes the steps of `src/tables.rs`: it writes a numbered round, reads all rows, or cleans the stores.
"""

import contextlib
import fcntl
import os
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple

from processes import NEW, OLD, Sandbox, Server, read_json, run, run_json, wait_until

import seriatim

# With these settings a sequencer lets cleaning catch up within seconds.
QUICK = ("--snapshot-age-secs", "1", "--write-delay-secs", "1")
KEYS = range(30)
# The time to live of the table "expiring".
TIME_TO_LIVE_SECS = 86_400
# The steps of a conversion, by the words that it logs. Two of them are interrupted twice.
TEN_KILLS = "measured fenced fenced claimed claimed outwaited copied compared sealed dropped".split()


class Row(NamedTuple):
    table: str
    key: int


def changes_of_round(number: int) -> dict[Row, int | None]:
    """The values that a round puts, with None for a deletion. Any two consecutive rounds together change every key."""
    changes: dict[Row, int | None] = {}
    for table in ("plain", "expiring"):
        for key in KEYS:
            if (key + number) % 3 == 0:
                changes[Row(table, key)] = None
            elif (key + number) % 3 == 1:
                changes[Row(table, key)] = number * 100 + key
    return changes


class RustProgram:
    """`src/tables.rs`, compiled against the crates of one release or of this tree."""

    def __init__(self, binary: Path, has_counters: bool = True) -> None:
        self.binary, self.has_counters = binary, has_counters

    def step(self, db: Database, step: object) -> str:
        if db.stores:
            return run(self.binary, step, db.address, *(f"{name}={url}" for name, url in db.stores.items()))
        return run(self.binary, step, db.data)

    def write(self, db: Database, number: int) -> None:
        self.step(db, number)

    def read(self, db: Database) -> dict[Row, int]:
        lines = [line.split() for line in self.step(db, "print").splitlines()]
        return {Row(table, int(key)): int(value) for table, key, value in lines}

    def clean(self, db: Database) -> None:
        self.step(db, "clean")


class ServedProgram:
    """The same steps through the table server of the earlier release.

    That server uses the release's `seriatim-kv` as a Rust program does, so the release needs no second binary.
    """

    has_counters = True

    @contextlib.contextmanager
    def connect(self, db: Database) -> Iterator[seriatim.Tables]:
        with Sandbox() as box:
            server = box.serve_stores(OLD, db.stores, db.address) if db.stores else box.serve_tables(OLD, db.data)
            with seriatim.open_tables(server.address, timeout=60) as tables:
                yield tables
            server.stop()

    @staticmethod
    def round(number: int) -> Callable[[seriatim.TableTransaction], None]:
        def write(tx: seriatim.TableTransaction) -> None:
            for row, value in changes_of_round(number).items():
                if value is None:
                    tx.delete(row.table, bytes([row.key]))
                else:
                    tx.put(row.table, bytes([row.key]), value.to_bytes(8, "big"))
            for key in KEYS:
                tx.add("counters", bytes([key]), number * key)

        return write

    def write(self, db: Database, number: int) -> None:
        with self.connect(db) as tables:
            tables.run(self.round(number))

    def read(self, db: Database) -> dict[Row, int]:
        rows = {}
        with self.connect(db) as tables, tables.snapshot() as view:
            for table in ("plain", "expiring", "counters"):
                for entry in view.scan(table):
                    value = entry.counter if table == "counters" else int.from_bytes(entry.value, "big")
                    if table == "counters":
                        assert view.counter(table, entry.key) == value
                    else:
                        assert view.get(table, entry.key) == entry.value
                    rows[Row(table, entry.key[0])] = value
        return rows

    def clean(self, db: Database) -> None:
        run(OLD, "tables", "clean", "--once", *db.options())


Program = RustProgram | ServedProgram
NEW_PROGRAM = RustProgram(NEW.with_name("old-tables"))
OLD_PROGRAM = ServedProgram()


class Database:
    """An embedded database in `data`, or else stores with their sequencer at `address`. `rows` is what it must hold."""

    def __init__(self, data: Path, stores: dict[str, str] | None = None, address: str = "") -> None:
        self.data, self.stores, self.address = data, stores or {}, address
        self.rows: dict[Row, int] = {}
        # Rows from a fixture whose time to live may have ended. They may be missing, but must not have another value.
        self.may_have_expired: set[Row] = set()

    def options(self) -> list[str]:
        """The options with which `seriatim tables` finds the database."""
        if not self.stores:
            return ["--data", str(self.data)]
        return ["--accept-volatile", "--addr", self.address, *(f"--store={name}={url}" for name, url in self.stores.items())]

    def write(self, program: Program, number: int) -> None:
        """Lets a program write a round, and follows it in the model."""
        program.write(self, number)
        for row, value in changes_of_round(number).items():
            self.may_have_expired.discard(row)
            if value is None:
                self.rows.pop(row, None)
            else:
                self.rows[row] = value
        if program.has_counters:
            for key in KEYS:
                self.rows[Row("counters", key)] = self.rows.get(Row("counters", key), 0) + number * key

    def assert_whole(self, *programs: Program) -> None:
        for program in programs:
            found = program.read(self)
            expired = self.may_have_expired - found.keys()
            wrong = {row for row, _ in found.items() ^ self.rows.items()} - expired
            assert not wrong, [f"{row} is {found.get(row)}, not {self.rows.get(row)}" for row in sorted(wrong)]

    def clean_until_invalid_are_forgotten(self) -> None:
        """The sequencer forgets an invalid transaction once every store has removed its versions. No row may change by that."""

        def is_clean() -> bool:
            NEW_PROGRAM.clean(self)
            self.assert_whole(NEW_PROGRAM)
            # The server cannot know where the old clients wrote. The operator does.
            run(NEW, "store", "remove", "unregistered writers", "--yes", "--addr", self.address)
            return bool(run_json(NEW, "status", "--addr", self.address)["invalid"] == 0)

        wait_until("the invalid transactions are forgotten", is_clean)
        self.assert_whole(NEW_PROGRAM)

    def convert(self, kills: list[str], after_each_kill: Callable[[], object] = lambda: None) -> None:
        """Turns the database into a logged one. `seriatim tables convert` is killed after each of the steps in `kills`."""
        convert = [str(NEW), "tables", "convert", *self.options()]
        counted = sum(table["rows"] for table in run_json(*convert, "--dry-run")["tables"])
        assert len(self.rows) - len(self.may_have_expired) <= counted <= len(self.rows), counted
        for step in kills:
            kill_after(step, [*convert, "--yes"])
            after_each_kill()
            # A program gets all rows or an error.
            with contextlib.suppress(RuntimeError):
                self.assert_whole(NEW_PROGRAM)
        stage = run_json(*convert, "--yes")["stage"]
        # The command reports the stage in which it found the database.
        assert stage in (("sealed", "logged") if kills else ("direct",)), stage
        self.assert_whole(NEW_PROGRAM)

    def assert_continues(self) -> None:
        """This tree reads, writes and cleans the database."""
        for number in (7, 8):
            self.assert_whole(NEW_PROGRAM)
            self.write(NEW_PROGRAM, number)
            NEW_PROGRAM.clean(self)
        self.assert_whole(NEW_PROGRAM)


def open_embedded(directory: Path) -> Database:
    """The database in an unpacked folder of a fixture, with the rows that it must have today."""
    db = Database(directory / "data")
    expected = read_json(directory / "expected.json")
    db.rows = {Row(table, key): value for table, key, value in expected["rows"]}
    # The rows of "expiring" were written within minutes of the stored time. Whether they have expired a day later depends on the
    # sequencer, which follows the clock after a pause of up to 300 days, and ignores it after a longer one.
    if time.time() > expected["written_at"] + TIME_TO_LIVE_SECS - 600:
        db.may_have_expired = {row for row in db.rows if row.table == "expiring"}
    return db


def open_stores(box: Sandbox, directory: Path, binary: Path) -> tuple[Database, Server]:
    """Like `open_embedded`, for a folder with dumps of stores. It starts the stores, and their sequencer with this binary."""
    db = open_embedded(directory)
    server = box.serve(binary, db.data, *QUICK)
    db.stores, db.address = box.load_stores(directory), server.address
    return db, server


def kill_after(step: str, command: list[str]) -> None:
    """Kills a conversion when it has logged a step. Its stderr takes one line at a time, so it cannot run far ahead."""
    reader, writer = os.pipe2(os.O_DIRECT | os.O_CLOEXEC)
    fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, 4096)
    with subprocess.Popen(
        command, stderr=writer, env={**os.environ, "SERIATIM_LOG": "seriatim_kv::admin::convert=debug"}
    ) as process:
        os.close(writer)
        said = b""
        while step.encode() not in said and (line := os.read(reader, 4096)):
            said += line
        process.kill()
    os.close(reader)
    if step.encode() not in said:
        raise AssertionError(f"the conversion ended before it had {step}: {said.decode()}")
