"""Writes stored-RELEASE.tar.gz with that release. It documents the contents; an archive that is committed must not change.

Run it as `PYTHONPATH=verify/kit:target/compat/RELEASE/clients/python python3 verify/compat/write_stored.py`, after verify/compat/build.sh.
"""

import json
import tempfile
from pathlib import Path

from processes import OLD, STORED, Server, run

import seriatim


def write(directory: Path) -> None:
    for _ in range(3):
        run(OLD.with_name("old-program"), directory / "embedded")
    server = Server(OLD, directory / "data")
    try:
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
            (directory / "expected.json").write_text(json.dumps({"outcomes": pointers, "batch": tx.write_pointer}))
        run(OLD, "image", "dump", directory / "state.img", "--addr", server.address)
        run(OLD, "backup", "create", "--data", server.data, "--to", directory / "backup")
    finally:
        server.kill()
    # Segments are mostly zeros, which a sparse archive leaves out.
    run("find", directory, "-type", "f", "-size", "+1M", "-exec", "fallocate", "--dig-holes", "{}", ";")
    run("tar", "-czSf", STORED, "-C", directory, "embedded", "data", "backup", "state.img", "expected.json")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        write(Path(scratch))
