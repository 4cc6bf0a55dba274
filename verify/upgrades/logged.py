"""A program that uses a logged database through a table server, with the Python client of the earlier release."""

import kit
from processes import wait_until

import seriatim


class Shop:
    """Writes numbered rounds, and knows what the tables and the feed must hold after the number of `rounds` so far."""

    def __init__(self, rounds: int = 0) -> None:
        self.rounds = rounds

    @staticmethod
    def changes_of_round(number: int) -> dict[bytes, bytes | None]:
        """The values that a round puts, with None for a deletion. Fixtures hold these values, so they must not change."""
        return {b"%d" % key: None if (key + number) % 3 == 0 else b"%d" % (100 * number + key) for key in range(number, 30)}

    def write(self, server: kit.Server, token: str | None = None) -> None:
        number = self.rounds

        def change(tx: seriatim.TableTransaction) -> None:
            for key, value in self.changes_of_round(number).items():
                if value is None:
                    tx.delete("plain", key)
                else:
                    tx.put("plain", key, value)
            tx.add("counters", "orders", number + 1)
            tx.emit("rounds", str(number))

        with seriatim.open_tables(server.address, timeout=60, token=token) as db:
            db.run(change)
        self.rounds += 1

    def assert_whole(self, server: kit.Server) -> None:
        latest: dict[bytes, bytes | None] = {}
        for number in range(self.rounds):
            latest.update(self.changes_of_round(number))
        with seriatim.open_tables(server.address, timeout=60) as db, db.snapshot() as view:
            rows = {entry.key: entry.value for entry in view.scan("plain")}
            orders = view.counter("counters", "orders")
        assert rows == {key: value for key, value in latest.items() if value is not None}, rows
        assert orders == sum(range(1, self.rounds + 1)), orders

    def assert_continues(self, server: kit.Server) -> None:
        self.assert_whole(server)
        self.write(server)
        self.assert_whole(server)

    def fill(self, server: kit.Server) -> Shop:
        """Registers a consumer that acknowledges nothing, and writes three rounds."""
        with seriatim.open_tables(server.address, timeout=60) as db:
            assert db.follow(holder="mail").poll() == []
        for _ in range(3):
            self.write(server)
        return self

    def assert_consumer_gets_every_round(self, server: kit.Server) -> None:
        found: list[bytes] = []
        with seriatim.open_tables(server.address, timeout=60) as db:
            follower = db.follow(holder="mail")

            def has_all() -> bool:
                found.extend(message.payload for commit in follower.poll(1) for message in commit.messages)
                return len(found) >= self.rounds

            wait_until("the consumer has every round", has_all)
        assert found == [b"%d" % number for number in range(self.rounds)], found
