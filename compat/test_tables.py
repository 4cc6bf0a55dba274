"""Tables that an earlier release wrote, in each kind of store: this tree reads, writes and cleans them."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from processes import IS_FIRST, NEW, OLD, Case, run, run_json, wait_until

# PostgreSQL refuses to run as root.
UNPRIVILEGED: dict[str, Any] = {"user": 65534, "group": 65534} if os.geteuid() == 0 else {}
QUICK = ("--snapshot-age-secs", "1", "--write-delay-secs", "1")
OLD_PROGRAM, NEW_PROGRAM = (binary.with_name("old-tables") for binary in (OLD, NEW))


class Tables(Case):
    def setUp(self) -> None:
        super().setUp()
        self.place: list[object] = []
        self.rows: dict[tuple[str, int], int] = {}

    def write(self, program: Path, number: int) -> None:
        """Runs a round of `old-tables`, and follows it in the model."""
        run(program, number, *self.place)
        for key in range(30):
            for table in ("plain", "expiring"):
                if (key + number) % 3 == 0:
                    self.rows.pop((table, key), None)
                elif (key + number) % 3 == 1:
                    self.rows[table, key] = number * 100 + key
            if has_counters(program):
                self.rows["counters", key] = self.rows.get(("counters", key), 0) + number * key

    def assert_whole(self, program: Path) -> None:
        lines = [line.split() for line in run(program, "print", *self.place).splitlines()]
        expected = {row: value for row, value in self.rows.items() if row[0] != "counters" or has_counters(program)}
        self.assertEqual({(table, int(key)): int(value) for table, key, value in lines}, expected)

    def write_with_old_release(self) -> None:
        """Leaves old versions, tombstones, adds, and the versions of a transaction that never committed."""
        for number in (1, 2):
            self.write(OLD_PROGRAM, number)
            run(OLD_PROGRAM, "clean", *self.place)
        run(OLD_PROGRAM, "die", *self.place)
        self.assert_whole(OLD_PROGRAM)

    def upgrade(self, stores: list[str]) -> None:
        server = self.serve(OLD, "data", *QUICK)
        self.place = [server.address, *stores]
        self.write_with_old_release()
        # The clients may be upgraded before the server.
        self.assert_whole(NEW_PROGRAM)
        self.write(NEW_PROGRAM, 3)
        server.stop()
        server.start(NEW, *QUICK)
        self.assert_whole(NEW_PROGRAM)
        self.write(NEW_PROGRAM, 4)

        def is_clean() -> bool:
            run(NEW_PROGRAM, "clean", *self.place)
            self.assert_whole(NEW_PROGRAM)
            # The server cannot know where the old clients wrote. The operator does.
            run(NEW, "store", "remove", "unregistered writers", "--yes", "--addr", server.address)
            return bool(run_json(NEW, "status", "--addr", server.address)["invalid"] == 0)

        wait_until("the invalid transactions are forgotten", is_clean)
        self.assert_whole(NEW_PROGRAM)
        # Some clients may not be upgraded at all.
        self.write(OLD_PROGRAM, 5)
        run(OLD_PROGRAM, "clean", *self.place)
        for program in (OLD_PROGRAM, NEW_PROGRAM):
            self.assert_whole(program)

    def start(self, *command: object, **options: Any) -> None:
        process = subprocess.Popen(
            [str(word) for word in command], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, **options
        )
        self.addCleanup(process.wait)
        self.addCleanup(process.terminate)

    def test_old_embedded_database_opens_whole(self) -> None:
        self.place = [self.directory / "embedded"]
        self.write_with_old_release()
        for number in (3, 4):
            self.assert_whole(NEW_PROGRAM)
            self.write(NEW_PROGRAM, number)
            run(NEW_PROGRAM, "clean", *self.place)
        self.assert_whole(NEW_PROGRAM)

    def test_old_redis_shards_open_whole(self) -> None:
        sockets = [self.directory / name for name in ("bern", "rome", "oslo")]
        for socket in sockets:
            self.start("redis-server", "--port", 0, "--save", "", "--unixsocket", socket)
        wait_until("Redis listens", lambda: all(socket.exists() for socket in sockets))
        self.upgrade([f"{socket.name}=redis+unix://{socket}" for socket in sockets])

    def test_old_postgres_store_opens_whole(self) -> None:
        programs = max(Path("/usr/lib/postgresql").glob("*/bin/postgres")).parent
        home = Path(tempfile.mkdtemp())
        self.addCleanup(shutil.rmtree, home)
        os.chown(home, UNPRIVILEGED.get("user", -1), -1)
        options = {"cwd": home, **UNPRIVILEGED}
        initdb = [str(programs / "initdb"), "-D", "data", "-U", "tester", "-A", "trust", "--no-sync"]
        subprocess.run(initdb, check=True, capture_output=True, **options)
        self.start(programs / "postgres", "-D", "data", "-k", home, "-h", "", "-F", **options)
        wait_until("PostgreSQL answers", lambda: bool(run(programs / "pg_isready", "-h", home)))
        self.upgrade([f"bank=postgres://tester@{str(home).replace('/', '%2F')}/postgres"])


def has_counters(program: Path) -> bool:
    return program == NEW_PROGRAM or not IS_FIRST
