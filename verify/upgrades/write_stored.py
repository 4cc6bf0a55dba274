"""Lets a release write its fixture, stored-RELEASE.tar.gz. `add-release.sh` runs this, and README.md lists the parts.

A part that the fixture has already is kept as it is, so a new part can be added later without touching the old ones.
"""

import json
import os
from collections.abc import Callable
from pathlib import Path
from unittest import mock

from cluster import Cluster, claim_stored_ports
from logged import Shop
from processes import HAS_LAYOUT_2, HAS_TABLE_SERVER, OLD, RELEASE, Sandbox, Server, dump_stores, fixture, run, run_json
from services import Services

import seriatim

BYTES_MAX = 350_000


def write_json(file: Path, value: object) -> None:
    file.write_text(json.dumps(value, indent=1))


def write_sequencer(box: Sandbox, out: Path) -> None:
    """The directory of a killed server, its backup and an image. They hold 30 outcomes, a store and a pending batch."""
    server = box.serve(OLD, out / "data")
    with seriatim.connect(server.address) as client:
        client.register_store("bern")
        pointers = {}
        for outcome in ("COMMITTED", "ABORTED", "INVALID") * 10:
            with client.transaction() as tx:
                tx.write(b"alice")
                pointers[tx.write_pointer] = outcome
                {"COMMITTED": tx.commit, "ABORTED": tx.abort, "INVALID": tx.invalidate}[outcome]()
        with client.transaction() as tx:
            tx.write(b"bob")
            tx.record({"bern": b"bob=3"})
        write_json(out / "expected.json", {"outcomes": pointers, "batch": tx.write_pointer})
    copy_sequencer(server, out)


def copy_sequencer(server: Server, out: Path) -> None:
    run(OLD, "image", "dump", out / "state.img", "--addr", server.address)
    run(OLD, "backup", "create", "--data", server.data, "--to", out / "backup")


def describe_image(box: Sandbox, out: Path) -> None:
    write_json(out / "image.json", run_json(OLD, "image", "show", out / "state.img"))


def write_cluster(box: Sandbox, out: Path) -> None:
    """The directories of three members, each of which has led once. They are killed together."""
    (out / "cluster").mkdir()
    cluster = Cluster(box, OLD)
    for number, ports in enumerate(claim_stored_ports(box)):
        cluster.add(OLD, out / "cluster" / str(number), ports)
    for member in cluster.members:
        cluster.make_leader(member)
        cluster.commit_and_verify()
    write_json(out / "cluster/expected.json", {"committed": cluster.committed})


def write_logged(box: Sandbox, out: Path) -> None:
    """An embedded database with its exports, and one on Redis and PostgreSQL with its backups. All servers are killed."""
    embedded, servers = out / "logged/embedded", out / "logged/servers"
    embedded.mkdir(parents=True)
    server = box.serve_tables(OLD, embedded / "data")
    write_json(embedded / "expected.json", {"rounds": Shop().fill(server).rounds})
    server.kill()
    # An export would recover the directory, so it reads a copy.
    copy = box.new_path()
    run("cp", "-a", server.data, copy)
    for name in ("export.jsonl", "export.csv"):
        run(OLD, "tables", "export", "--data", copy, "--to", embedded / name)

    servers.mkdir()
    stores, sequencer = {"bern": box.start_redis(), "oslo": box.start_postgres()}, box.serve(OLD, servers / "data")
    server = box.serve_stores(OLD, stores, sequencer.address)
    write_json(servers / "expected.json", {"rounds": Shop().fill(server).rounds})
    where = ("--stores", box.stores_file(stores), "--addr", sequencer.address, "--timeout-secs", 60)
    run(OLD, "tables", "backup", *where, "--to", servers / "tables-backup")
    server.kill()
    copy_sequencer(sequencer, servers)
    describe_image(box, servers)
    sequencer.kill()
    dump_stores(stores, servers)


def clock_of_last_year() -> dict[str, str]:
    """The variables with which a process sees a clock that is 400 days behind.

    A sequencer ignores a clock that is over 300 days ahead of its log. So whenever a test opens what such a process has
    written, time goes on from the moment of writing, and an idempotency key has its whole day left.
    """
    library = run("faketime", "-m", "now", "printenv", "LD_PRELOAD").strip()
    return {"LD_PRELOAD": library, "FAKETIME": "-400d", "FAKETIME_DONT_FAKE_MONOTONIC": "1", "NO_FAKE_STAT": "1"}


def write_services(box: Sandbox, out: Path) -> None:
    """The database of `services.py` in each kind of store, with its history. The embedded database has two backups."""
    kinds = {"embedded": {}, "redis": {"bern": box.start_redis()}, "postgres": {"oslo": box.start_postgres()}}
    for kind, stores in kinds.items():
        directory = out / "services" / kind
        directory.mkdir(parents=True)
        with mock.patch.dict(os.environ, clock_of_last_year()):
            fill_services(box, directory, stores)
        dump_stores(stores, directory)


def fill_services(box: Sandbox, directory: Path, stores: dict[str, str]) -> None:
    server = box.serve_built_in(OLD, directory / "data", stores)

    def back_up(name: str) -> None:
        if not stores:
            run(OLD, "tables", "backup", "--to", directory / name, "--keep", "7d", "--addr", server.address)

    # The first backup gets all rows as commits, and the late one gets them in its copy.
    back_up("backup")
    with Services(server) as services:
        write_json(directory / "expected.json", services.fill())
    back_up("backup")
    back_up("late-backup")
    # After a stop, the stores and the history have every commit. The part `logged` has servers that were killed.
    assert server.stop() == 0
    add_image(server.data / "log")


def add_image(log: Path) -> None:
    """Adds the image that a server would save after 256 MiB of log. Without it, replay would hide an unreadable history."""
    dumped = log.with_name("dumped.img")
    run(OLD, "image", "dump", dumped, "--data", log)
    record = run_json(OLD, "image", "show", dumped)["record"]
    dumped.rename(log / f"image-{record:020}")


# Each part, by the first file or folder that its function writes.
PARTS: dict[str, Callable[[Sandbox, Path], None]] = {
    "data": write_sequencer,
    "image.json": describe_image,
    "cluster": write_cluster,
}
if HAS_TABLE_SERVER:
    PARTS["logged"] = write_logged
if HAS_LAYOUT_2:
    PARTS["services"] = write_services


def write_fixture(out: Path) -> None:
    archive = fixture(RELEASE)
    if archive.exists():
        run("tar", "-xzf", archive, "-C", out)
    missing = [write for name, write in PARTS.items() if not (out / name).exists()]
    if not missing:
        return
    for write in missing:
        with Sandbox() as box:
            write(box, out)
    pack(out, archive)


def pack(out: Path, archive: Path) -> None:
    # The test kit leaves each server's output and its addresses beside the data directory.
    for leftover in [*out.rglob("*.ports")]:
        leftover.with_suffix(".log").unlink()
        leftover.unlink()
    # Segments are mostly zeros, which a sparse archive leaves out.
    run("find", out, "-type", "f", "-size", "+1M", "-exec", "fallocate", "--dig-holes", "{}", ";")
    run("tar", "-caSf", archive, "--sort=name", "-C", out, *sorted(path.name for path in out.iterdir()))
    if archive.stat().st_size > BYTES_MAX:
        raise SystemExit(f"{archive} is larger than {BYTES_MAX} bytes, and would stay in the history for good: write less")


if __name__ == "__main__":
    with Sandbox() as scratch:
        write_fixture(scratch.directory)
