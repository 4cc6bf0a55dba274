"""Lets f4a505e4 write migration.tar.xz: the old data that the fixtures lack, and its exports of all old data.

    source verify/upgrades/releases.sh
    python_of "$(git rev-parse f4a505e4)" verify/upgrades/write_migration.py

That is the last release that reads every old format by itself. A part that the archive has already is kept as it is.
"""

import shutil
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from database import Database, export
from processes import HERE, MIGRATION, OLD, Sandbox, Server, dump_stores, fixture, kill_after, run, run_json
from write_stored import pack

import seriatim

CENTURY = "ttl=876000h"
# A direct database stores any bytes as they are. In today's format, these would pass for a value with a deadline in 1970.
LIKE_AN_ENVELOPE = bytes.fromhex("f95ec17a932de846b70cd4618f35aa1b") + bytes(8) + b"value"
# The parts of the fixtures that hold tables.
STORED = ["direct/embedded", "direct/mixed", "direct/postgres", "direct/redis", "logged/embedded", "logged/servers"]
SERVICES = ["services/embedded", "services/postgres", "services/redis"]


def record_exports(box: Sandbox, out: Path) -> None:
    """The export of every database in the fixtures of the first five releases."""
    for release in (HERE / "releases.txt").read_text().split()[:5]:
        unpacked = box.new_path()
        unpacked.mkdir()
        run("tar", "-xzf", fixture(release), "--exclude=origin", "-C", unpacked)
        write_export(out, f"{release[:7]}/embedded", Database(box, unpacked / "embedded").export(OLD))
        for part in [*STORED, *SERVICES]:
            directory = unpacked / part
            if not directory.exists():
                continue
            with Sandbox() as own:
                if part in SERVICES:
                    server = own.serve_built_in(OLD, directory / "data", own.load_stores(directory))
                    exported = export(OLD, "--addr", server.address)
                else:
                    exported = Database.load(own, directory, OLD).export(OLD)
            write_export(out, f"{release[:7]}/{part}", exported)


def write_export(out: Path, name: str, exported: str) -> None:
    file = out / "exports" / f"{name}.jsonl"
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(exported)


class Part:
    """A direct database of f4a505e4's fixture, with further tables, on its way to becoming a part of the archive."""

    def __init__(self, box: Sandbox, out: Path, name: str, base: str = "direct/mixed") -> None:
        self.box, self.out, self.name = box, out, name
        self.directory = out / name
        unpacked = box.unpack(base)
        self.db = Database(box, unpacked / "data", box.load_stores(unpacked))
        self.sequencer: Server | None = None
        if self.db.stores:
            self.sequencer = box.serve(OLD, self.db.data, "--snapshot-age-secs", "1", "--write-delay-secs", "1")
            self.db.address = self.sequencer.address
        file = box.new_path().with_suffix(".csv")
        file.write_text("key,value\n" + "".join(f"session {number},{number}\n" for number in range(8)))
        self.run("import", file, "--table", "century", "--kind", CENTURY)
        self.commit(self.first_changes)

    @staticmethod
    def first_changes(tx: seriatim.TableTransaction) -> None:
        tx.put("plain", "like an envelope", LIKE_AN_ENVELOPE)
        tx.put("plain", "compressed in a journal", b"long " * 2_000)
        tx.add("counters", bytes([3]), 1_000)
        tx.delete("counters", bytes([4]))

    @staticmethod
    def later_changes(tx: seriatim.TableTransaction) -> None:
        for key in range(0, 30, 2):
            tx.put("plain", bytes([key]), "later")
            tx.delete("plain", bytes([key + 1]))
            tx.add("counters", bytes([key]), 7)
        tx.delete("counters", bytes([5]))
        tx.add("later counters", "alice", 1)
        tx.emit("rounds", "later")

    def run(self, *command: object) -> None:
        run(OLD, "tables", *command, *self.db.options())

    def commit(self, changes: Callable[[seriatim.TableTransaction], None], holder: str | None = None) -> None:
        db = self.db
        server = self.box.serve_stores(OLD, db.stores, db.address) if db.stores else self.box.serve_tables(OLD, db.data)
        with seriatim.open_tables(server.address, timeout=60) as tables:
            if holder:
                assert tables.follow(holder=holder).poll() == []
            tables.run(changes)
        server.stop()

    def interrupt(self, command: str, step: str) -> None:
        """Kills a command when it has logged a step."""
        words = [OLD, "tables", command, "--yes", *self.db.options()]
        assert kill_after(words, f"seriatim_kv::admin::{command}=debug", lambda said: step in said)

    def dump_stores(self) -> None:
        self.directory.mkdir(exist_ok=True)
        dump_stores(self.db.stores, self.directory)

    def keep_data(self) -> None:
        """Stops the sequencer, and copies its directory or the embedded database."""
        if self.sequencer:
            self.sequencer.stop()
        shutil.copytree(self.db.data, self.directory / "data", ignore=shutil.ignore_patterns("origin"))

    def record_export(self) -> None:
        write_export(self.out, self.name, self.db.export(OLD))

    def finish(self) -> None:
        self.record_export()
        self.dump_stores()
        self.keep_data()


def encode_row(table: str, key: bytes) -> bytes:
    return table.encode() + b"\0\1" + key.replace(b"\0", b"\0\xff") + b"\0\1"


def encode_write(row: bytes, value: bytes | None) -> bytes:
    """A write of a batch, for a row and a value of under 127 bytes."""
    return bytes([len(row)]) + row + (b"\0" if value is None else bytes([len(value) + 1]) + value)


def write_pending(box: Sandbox, out: Path) -> None:
    """A direct database with a pending batch, and an older backup of it and of a logged database on the same sequencer."""
    part = Part(box, out, "pending", "direct/postgres")
    second = replace(part.db, stores={"bern": box.start_redis()})
    run(OLD, "tables", "init", *second.options())
    server = box.serve_stores(OLD, second.stores, second.address)
    with seriatim.open_tables(server.address, timeout=60) as tables:
        tables.run(part.later_changes)
    server.stop()
    registered = run(OLD, "store", "ls", "--addr", part.db.address).split()
    database = next(name for name in registered if name.startswith("tables/") and "/bern" not in name).split("/")[1]
    with seriatim.connect(part.db.address) as client, client.transaction() as tx:
        add = b"counters\0\4\6\0\1" + (~tx.write_pointer % 2**64).to_bytes(8) + b"\1"
        writes = {
            b"\xfedatabase" + bytes.fromhex(database): None,
            add: (500).to_bytes(8),
            encode_row("plain", bytes([0])): b"from a batch",
            encode_row("plain", bytes([3])): None,
            encode_row("plain", b"new"): b"from a batch",
        }
        tx.write(b"batch")
        tx.record({"bank": b"".join(encode_write(row, value) for row, value in writes.items())})
    part.dump_stores()
    files = [box.stores_file(part.db.stores), box.stores_file(second.stores, "second")]
    backup = part.directory / "tables-backup"
    run(OLD, "tables", "backup", *(f"--stores={file}" for file in files), "--addr", part.db.address, "--to", backup)
    part.keep_data()

    part.db.address = second.address = box.serve(OLD, part.db.data).address
    run(OLD, "replay", "--once", *part.db.options())
    assert run_json(OLD, "status", "--addr", part.db.address)["open"] == 0
    part.record_export()
    write_export(out, "pending-second", second.export(OLD))


def write_converted(box: Sandbox, out: Path) -> None:
    """Layout 1, in stores that lack the last commit. A consumer has yet to get that commit."""
    part = Part(box, out, "converted")
    part.run("convert", "--yes")
    part.dump_stores()
    part.commit(part.later_changes, holder="mail")
    part.record_export()
    part.keep_data()


def write_converted_embedded(box: Sandbox, out: Path) -> None:
    """Layout 1 in table files, with a history."""
    part = Part(box, out, "converted-embedded", "direct/embedded")
    part.run("convert", "--yes")
    part.commit(part.later_changes, holder="mail")
    part.finish()


def write_direct_embedded(box: Sandbox, out: Path) -> None:
    Part(box, out, "direct-embedded", "direct/embedded").finish()


def write_moved(box: Sandbox, out: Path) -> None:
    """Layout 1, of which some partitions have moved to a Redis Cluster with a key prefix."""
    part = Part(box, out, "moved", "direct/postgres")
    part.run("convert", "--yes")
    part.db.stores["cluster"] = box.start_redis_cluster()
    part.run("add-store", "cluster")
    part.commit(part.later_changes)
    part.finish()


def write_mixed(box: Sandbox, out: Path) -> None:
    """The store bern has layout 2, and the others have layout 1."""
    part = Part(box, out, "mixed")
    part.run("convert", "--yes")
    part.commit(part.later_changes)
    part.dump_stores()
    part.interrupt("upgrade", "upgraded store")
    # The command may have fenced the next store since, whose earlier dump is kept for that reason.
    dump_stores({"bern": part.db.stores["bern"]}, part.directory)
    part.keep_data()
    copy = Path(shutil.copytree(part.directory, box.new_path()))
    part.db = Database.load(box, copy, OLD)
    assert [store["layout"] for store in run_json(OLD, "tables", "status", *part.db.options())["stores"]] == [2, 1, 1]
    part.record_export()


def write_upgraded(box: Sandbox, out: Path) -> None:
    """A database that was direct, and has come all the way to layout 2."""
    part = Part(box, out, "upgraded")
    part.run("convert", "--yes")
    part.run("upgrade", "--yes")
    part.finish()


def write_interrupted(name: str, base: str, command: str, step: str) -> Callable[[Sandbox, Path], None]:
    def write(box: Sandbox, out: Path) -> None:
        part = Part(box, out, name, base)
        if command == "upgrade":
            part.run("convert", "--yes")
        part.interrupt(command, step)
        part.dump_stores()
        part.keep_data()

    return write


PARTS: dict[str, Callable[[Sandbox, Path], None]] = {
    "exports": record_exports,
    "pending": write_pending,
    "converted": write_converted,
    "converted-embedded": write_converted_embedded,
    "direct-embedded": write_direct_embedded,
    "moved": write_moved,
    "mixed": write_mixed,
    "upgraded": write_upgraded,
    "converting": write_interrupted("converting", "direct/mixed", "convert", "fenced store"),
    "converting-embedded": write_interrupted("converting-embedded", "direct/embedded", "convert", "claimed"),
    "upgrading-redis": write_interrupted("upgrading-redis", "direct/redis", "upgrade", "fenced store"),
    "upgrading-postgres": write_interrupted("upgrading-postgres", "direct/postgres", "upgrade", "fenced store"),
    "upgrading-embedded": write_interrupted("upgrading-embedded", "direct/embedded", "upgrade", "fenced store"),
}

if __name__ == "__main__":
    with Sandbox() as scratch:
        if MIGRATION.exists():
            run("tar", "-xf", MIGRATION, "-C", scratch.directory)
        for part_name, write_part in PARTS.items():
            if not (scratch.directory / part_name).exists():
                with Sandbox() as sandbox:
                    write_part(sandbox, scratch.directory)
                pack(scratch.directory, MIGRATION)
