"""Tables that an earlier release wrote, in each kind of store: this tree reads, writes and cleans them."""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
import unittest
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Callable

from processes import IS_FIRST, NEW, OLD, Case, run, run_json, wait_until

import seriatim

QUICK = ("--snapshot-age-secs", "1", "--write-delay-secs", "1")
OLD_PROGRAM, NEW_PROGRAM = (binary.with_name("old-tables") for binary in (OLD, NEW))
# For each total of a counter in Redis, the words that list its stragglers. They follow 9 bytes of the member, and 24 of the total.
TOTALS = """local words = {}
for _, key in ipairs(redis.call('KEYS', ARGV[1] .. '*')) do
    if key:byte(-1) == 0 then words[#words + 1] = (#redis.call('ZRANGE', key, 0, 0)[1] - 33) / 8 end
end
return words"""
# Removes a counter's totals that have more than 16 such words.
REMOVE_LARGE_TOTALS = """for _, key in ipairs(redis.call('KEYS', ARGV[1] .. '*')) do
    if #redis.call('ZRANGE', key, 0, 0)[1] > 33 + 16 * 8 then redis.call('DEL', key) redis.call('ZREM', 'rows', key:sub(3)) end
end"""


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
        server.start_as(NEW, *QUICK)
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

    def test_old_embedded_database_opens_whole(self) -> None:
        self.place = [self.directory / "embedded"]
        self.write_with_old_release()
        for number in (3, 4):
            self.assert_whole(NEW_PROGRAM)
            self.write(NEW_PROGRAM, number)
            run(NEW_PROGRAM, "clean", *self.place)
        self.assert_whole(NEW_PROGRAM)

    def test_old_redis_shards_open_whole(self) -> None:
        sockets = [self.start_redis(name) for name in ("bern", "rome", "oslo")]
        self.upgrade([f"{socket.name}=redis+unix://{socket}" for socket in sockets])

    @unittest.skipIf(IS_FIRST, "it has no counters")
    def test_old_program_is_right_beside_totals_of_many_stragglers(self) -> None:
        server, socket = self.serve(NEW, "data", *QUICK), self.start_redis("bank")
        self.place = [server.address, f"bank=redis+unix://{socket}"]
        self.write(OLD_PROGRAM, 1)
        with seriatim.connect(server.address) as client, ExitStack() as stack:

            def begin(amounts: dict[int, int]) -> Callable[[], None]:
                """Writes adds by key, as the tables do. Returns their commit."""
                tx = stack.enter_context(client.transaction(timeout=600))
                place = (tx.write_pointer ^ (2**64 - 1)).to_bytes(8, "big")
                for key, amount in amounts.items():
                    row = beside(key) + place + b"\1"
                    redis(socket, b"ZADD", b"v:" + row, b"0", place + b"\1" + amount.to_bytes(8, "big"))
                    redis(socket, b"ZADD", b"rows", b"0", row)
                    tx.add(b"counters\0\1%c\0\1" % key)

                def commit() -> None:
                    tx.commit()
                    for key, amount in amounts.items():
                        self.rows["counters", key] += amount

                return commit

            # The stragglers lie between the adds of counter 1, and form one range for counter 2.
            stragglers = []
            for number in range(60):
                stragglers.append(begin({1: 1000 + number, 2: 2000 + number}))
                begin({1: 1})()
            for _ in range(50):
                begin({1: 1, 2: 1})()
            self.assert_whole(NEW_PROGRAM)
            for key, words in ((1, "60"), (2, "3")):
                self.assertEqual(redis(socket, b"EVAL", TOTALS.encode(), b"0", b"v:" + beside(key)), [words])
            for number, commits in enumerate((stragglers[1:41], stragglers[:1], stragglers[41:]), start=2):
                for commit in commits:
                    commit()
                self.assert_whole(OLD_PROGRAM)
                self.write(OLD_PROGRAM, number)
                run(OLD_PROGRAM, "clean", *self.place)
                self.assert_whole(NEW_PROGRAM)
                self.assert_whole(OLD_PROGRAM)
                # They hide the old program's totals, which a reader with an earlier snapshot would use.
                redis(socket, b"EVAL", REMOVE_LARGE_TOTALS.encode(), b"0", b"v:" + beside(1))
                self.assert_whole(NEW_PROGRAM)

        def is_folded() -> bool:
            run(OLD_PROGRAM, "clean", *self.place)
            for program in (NEW_PROGRAM, OLD_PROGRAM):
                self.assert_whole(program)
            return redis(socket, b"ZLEXCOUNT", b"rows", b"[" + beside(1), b"(" + beside(3)) == ["0"]

        wait_until("the adds and totals are folded", is_folded)

    def test_old_postgres_store_opens_whole(self) -> None:
        self.upgrade([f"bank={self.start_postgres()}"])

    def assert_old_writes_fail(self, *init: object) -> None:
        """The same program, built with this tree, works on the logged database before and after."""
        run(NEW, "tables", "init", *init)
        for number in (1, 2):
            with self.assertRaisesRegex(RuntimeError, "exited with 1"):
                run(OLD_PROGRAM, 9, *self.place)
            self.write(NEW_PROGRAM, number)
            self.assert_whole(NEW_PROGRAM)

    def test_old_program_cannot_write_to_logged_servers(self) -> None:
        server = self.serve(NEW, "data")
        for url in (f"redis+unix://{self.start_redis('store')}", self.start_postgres()):
            self.place, self.rows = [server.address, f"store={url}"], {}
            self.assert_old_writes_fail("--addr", server.address, "--store", f"store={url}", "--accept-volatile")

    def test_old_program_cannot_write_to_logged_fjall(self) -> None:
        self.place = [self.directory / "embedded"]
        self.assert_old_writes_fail("--data", *self.place)
        # The store refuses by itself, also beside a log that the old program can read.
        shutil.copytree(self.directory / "embedded/store", self.directory / "alone/store")
        with self.assertRaisesRegex(RuntimeError, "exited with 1"):
            run(OLD_PROGRAM, "die", self.directory / "alone")

    def convert_with_ten_kills(self, *where: object) -> None:
        convert = [str(word) for word in (NEW, "tables", "convert", "--accept-volatile", *where)]
        self.assertEqual(sum(table["rows"] for table in run_json(*convert, "--dry-run")["tables"]), len(self.rows))
        for step in "measured fenced fenced claimed claimed outwaited copied compared sealed dropped".split():
            kill_after(step, [*convert, "--yes"])
            # A program gets everything or an error, and a write that it was told of stays.
            with suppress(RuntimeError):
                self.write(OLD_PROGRAM, 3)
            with suppress(RuntimeError):
                self.assert_whole(NEW_PROGRAM)
        self.assertIn(run_json(*convert, "--yes")["stage"], ("sealed", "logged"))
        for number in (4, 5):
            self.assert_whole(NEW_PROGRAM)
            for action in (str(number), "print"):
                with self.assertRaisesRegex(RuntimeError, "exited with 1"):
                    run(OLD_PROGRAM, action, *self.place)
            self.write(NEW_PROGRAM, number)
            run(NEW_PROGRAM, "clean", *self.place)
        self.assert_whole(NEW_PROGRAM)

    @unittest.skipIf(IS_FIRST, "the second release writes the same rows, and counters")
    def test_old_servers_are_converted_despite_kills(self) -> None:
        stores = [f"{name}=redis+unix://{self.start_redis(name)}" for name in ("bern", "rome")]
        stores.append(f"oslo={self.start_postgres()}")
        server = self.serve(OLD, "data")
        self.place, where = [server.address, *stores], ["--addr", server.address, *(f"--store={store}" for store in stores)]
        self.write_with_old_release()
        with self.assertRaisesRegex(RuntimeError, "exited with 3.*nothing was changed"):
            run(NEW, "tables", "convert", "--accept-volatile", "--yes", *where)
        server.stop()
        server.start_as(NEW)
        self.convert_with_ten_kills(*where)

    @unittest.skipIf(IS_FIRST, "the second release writes the same rows, and counters")
    def test_old_embedded_database_is_converted_despite_kills(self) -> None:
        self.place = [self.directory / "embedded"]
        self.write_with_old_release()
        self.convert_with_ten_kills("--data", *self.place)


def kill_after(step: str, command: list[str]) -> None:
    """Kills a conversion when it has logged a step. Its stderr takes one line at a time, so it cannot run far ahead."""
    reader, writer = os.pipe2(os.O_DIRECT | os.O_CLOEXEC)
    fcntl.fcntl(writer, 1031, 4096)  # F_SETPIPE_SZ, which Python names only from 3.10 on
    with subprocess.Popen(command, stderr=writer, env={**os.environ, "SERIATIM_LOG": "seriatim_kv::convert=debug"}) as process:
        os.close(writer)
        said = b""
        while step.encode() not in said and (line := os.read(reader, 4096)):
            said += line
        process.kill()
    os.close(reader)
    if step.encode() not in said:
        raise AssertionError(f"the conversion ended before it had {step}: {said.decode()}")


def has_counters(program: Path) -> bool:
    return program == NEW_PROGRAM or not IS_FIRST


def beside(key: int) -> bytes:
    """The start of the rows of a counter's adds and totals."""
    return b"counters\0\4%c\0\1" % key


def redis(socket: Path, *command: bytes) -> list[str]:
    """The words of the reply to a command."""
    quoted = ('"' + "".join(f"\\x{byte:02x}" for byte in word) + '"' for word in command)
    return run("redis-cli", "-e", "-s", socket, "--quoted-input", *quoted).split()
