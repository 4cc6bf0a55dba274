"""The running binary of an earlier release shares direct databases with this tree."""

from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

from direct import NEW_PROGRAM, OLD_PROGRAM, QUICK, TEN_KILLS, Database, Row, open_embedded, open_stores
from processes import NEW, OLD, Case, redis_socket, run, wait_until

import seriatim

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


class Upgrade(Case):
    def upgrade(self, part: str) -> None:
        db, server = open_stores(self.box, self.box.unpack(part), OLD)
        # The clients may be upgraded before the server.
        db.assert_whole(OLD_PROGRAM, NEW_PROGRAM)
        db.write(NEW_PROGRAM, 5)
        server.stop()
        server.start_as(NEW, *QUICK)
        db.assert_whole(NEW_PROGRAM)
        db.write(NEW_PROGRAM, 6)
        db.clean_until_invalid_are_forgotten()
        # Some clients may not be upgraded at all.
        db.write(OLD_PROGRAM, 7)
        OLD_PROGRAM.clean(db)
        db.assert_whole(OLD_PROGRAM, NEW_PROGRAM)

    def test_old_and_new_clients_share_redis_shards(self) -> None:
        self.upgrade("direct/redis")

    def test_old_and_new_clients_share_postgres(self) -> None:
        self.upgrade("direct/postgres")


class Conversion(Case):
    def convert_beside_old_writer(self, db: Database) -> None:
        def write_or_fail() -> None:
            """A write that the old program was told of has to stay."""
            with suppress(RuntimeError):
                db.write(OLD_PROGRAM, 5)

        db.convert(TEN_KILLS, write_or_fail)
        db.assert_continues()

    def test_stores_are_converted_beside_an_old_writer(self) -> None:
        db, _ = open_stores(self.box, self.box.unpack("direct/mixed"), NEW)
        self.convert_beside_old_writer(db)
        db.write(OLD_PROGRAM, 9)
        db.assert_whole(OLD_PROGRAM, NEW_PROGRAM)

    def test_embedded_database_is_converted_beside_old_writer(self) -> None:
        self.convert_beside_old_writer(open_embedded(self.box.unpack("direct/embedded")))


class Counters(Case):
    def test_old_program_is_right_beside_many_stragglers(self) -> None:
        server, url = self.box.serve(NEW, "data", *QUICK), self.box.start_redis()
        db, socket = Database(server.data, {"bank": url}, server.address), redis_socket(url)
        # A table server would make a logged database of an empty store.
        db.write(NEW_PROGRAM, 0)
        db.write(OLD_PROGRAM, 1)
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
                        db.rows[Row("counters", key)] += amount

                return commit

            # The stragglers lie between the adds of counter 1, and form one range for counter 2.
            stragglers = []
            for number in range(60):
                stragglers.append(begin({1: 1000 + number, 2: 2000 + number}))
                begin({1: 1})()
            for _ in range(50):
                begin({1: 1, 2: 1})()
            db.assert_whole(NEW_PROGRAM)
            for key, words in ((1, "60"), (2, "3")):
                self.assertEqual(redis(socket, b"EVAL", TOTALS.encode(), b"0", b"v:" + beside(key)), [words])
            for number, commits in enumerate((stragglers[1:41], stragglers[:1], stragglers[41:]), start=2):
                for commit in commits:
                    commit()
                db.assert_whole(OLD_PROGRAM)
                db.write(OLD_PROGRAM, number)
                OLD_PROGRAM.clean(db)
                db.assert_whole(NEW_PROGRAM)
                db.assert_whole(OLD_PROGRAM)
                # They hide the old program's totals, which a reader with an earlier snapshot would use.
                redis(socket, b"EVAL", REMOVE_LARGE_TOTALS.encode(), b"0", b"v:" + beside(1))
                db.assert_whole(NEW_PROGRAM)

        def is_folded() -> bool:
            OLD_PROGRAM.clean(db)
            db.assert_whole(NEW_PROGRAM, OLD_PROGRAM)
            return redis(socket, b"ZLEXCOUNT", b"rows", b"[" + beside(1), b"(" + beside(3)) == ["0"]

        wait_until("the adds and totals are folded", is_folded)


def beside(key: int) -> bytes:
    """The start of the rows of a counter's adds and totals."""
    return b"counters\0\4%c\0\1" % key


def redis(socket: Path, *command: bytes) -> list[str]:
    """The words of the reply to a command."""
    quoted = ('"' + "".join(f"\\x{byte:02x}" for byte in word) + '"' for word in command)
    return run("redis-cli", "-e", "-s", socket, "--quoted-input", *quoted).split()
