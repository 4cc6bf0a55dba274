"""A database as `seriatim tables` sees it: its options, its export, and its migration."""

import hashlib
import itertools
import json
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from processes import NEW, Sandbox, dump_postgres, redis_command, run, run_json, unpack_migration

Row = dict[str, Any]


@dataclass
class Database:
    """An embedded database in `data`, or else stores with their sequencer at `address`."""

    box: Sandbox
    data: Path
    stores: dict[str, str] = field(default_factory=dict)
    address: str = ""

    @staticmethod
    def load(box: Sandbox, directory: Path, binary: Path = NEW) -> Database:
        """The database in an unpacked part of a fixture. If it has stores, they are started, and so is their sequencer."""
        stores = box.load_stores(directory)
        return Database(box, directory / "data", stores, box.serve(binary, directory / "data").address if stores else "")

    def place(self) -> list[str]:
        """The options with which `seriatim tables` finds the database."""
        if not self.stores:
            return ["--data", str(self.data)]
        return ["--stores", self.box.stores_file(self.stores), "--addr", self.address]

    def options(self) -> list[str]:
        """The same for a command that may write. The stores of tests sync nothing."""
        return [*self.place(), "--accept-volatile"] if self.stores else self.place()

    def export(self, binary: Path = NEW) -> str:
        return export(binary, *self.options())

    def empty_stores(self) -> dict[str, str]:
        """Empty stores with the names and the kinds of this database's stores."""
        return {
            name: self.box.start_redis() if url.startswith("redis") else self.box.start_postgres()
            for name, url in self.stores.items()
        }

    def migrate(self) -> Database:
        """Does what an operator does, and returns the new database."""
        if not self.stores:
            run(NEW, "tables", "migrate", *self.place())
            return self
        backup, new = self.box.new_path(), replace(self, stores=self.empty_stores())
        if run_json(NEW, "tables", "migrate", *self.place(), "--to", backup)["found"] == "layout 1":
            run(NEW, "tables", "rebuild", "--backup", backup, *new.options())
            return new
        return restore(self.box, backup, new.stores)

    def fingerprint(self) -> object:
        """A value that changes with any byte of the database's directory, or of its stores."""
        if not self.stores:
            return fingerprint(self.data)
        return {
            name: redis_command(url, "DEBUG", "DIGEST") if url.startswith("redis") else dump_postgres(url)
            for name, url in self.stores.items()
        }

    def assert_takes_a_write(self) -> None:
        file = self.box.new_path().with_suffix(".csv")
        file.write_text("key,value\nupgraded,yes\n")
        run(NEW, "tables", "import", file, "--table", "notes", *self.options())
        rows = parse(export(NEW, "--table", "notes", *self.options()))
        assert rows == [{"table": "notes", "key": "upgraded", "value": "yes"}], rows


def restore(box: Sandbox, backup: Path, stores: dict[str, str], *options: str) -> Database:
    """Restores a backup into empty stores, or without any into an embedded database."""
    data = box.new_path()
    where = ("--stores", box.stores_file(stores), "--accept-volatile") if stores else ()
    run(NEW, "tables", "restore", backup, "--to", data, *where, *options)
    return Database(box, data, stores, box.serve(NEW, data).address if stores else "")


def export(binary: Path, *options: str) -> str:
    # The sequencer of a fixture may be months behind this machine's clock.
    return run(binary, "tables", "export", "--clock", "sequencer", *options)


def parse(exported: str) -> list[Row]:
    return [json.loads(line) for line in exported.splitlines()]


def assert_as_recorded(box: Sandbox, exported: str, name: str) -> None:
    """Fails unless an export has the rows that f4a505e4 has exported from a part of a fixture."""
    recorded = parse(unpack_migration(box, f"exports/{name}.jsonl").read_text())
    # These rows are over a day old, but a direct database shows expired rows until its next commit.
    expected = [row for row in recorded if (row["table"], row.get("kind")) != ("expiring", "ttl=24h")]
    found = [row for row in parse(exported) if row != {"table": "expiring", "kind": "ttl=24h", "empty": True}]
    for row, old in zip(found, expected, strict=False):
        # f4a505e4 exported a queue as a plain table.
        if row.get("kind") == "queue":
            del row["kind"]
        # It did not export the time at which a row's table lets it expire.
        if "expires_ms" not in old and row.get("kind", "").startswith("ttl="):
            row.pop("expires_ms", None)
    assert found == expected, next((row, old) for row, old in itertools.zip_longest(found, expected) if row != old)


def fingerprint(directory: Path) -> dict[str, str]:
    """The hash of each file below a directory, and the name of each folder."""
    return {
        str(path.relative_to(directory)): hashlib.sha1(path.read_bytes()).hexdigest() if path.is_file() else ""
        for path in directory.rglob("*")
    }
