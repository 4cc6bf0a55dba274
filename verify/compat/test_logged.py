"""Logged databases of an earlier release: this tree opens their stores, backups and exports. `seriatim` is the old Python client."""

from __future__ import annotations

from pathlib import Path

import kit
from processes import NEW, OLD, Case, run, run_json, wait_until
from test_release import ClusterCase

import seriatim


class Shop:
    """Writes to a table server with the old client, and knows what the tables and the feed have to hold."""

    def __init__(self):
        self.rows, self.orders, self.rounds = {}, 0, []

    def write(self, server):
        number = len(self.rounds)
        changes = {b"%d" % key: None if (key + number) % 3 == 0 else b"%d" % (100 * number + key) for key in range(number, 30)}

        def change(tx):
            for key, value in changes.items():
                tx.delete("plain", key) if value is None else tx.put("plain", key, value)
            tx.add("counters", "orders", number + 1)
            tx.emit("rounds", str(number))

        with seriatim.open_tables(server.address, timeout=60) as db:
            db.run(change)
        self.rows = {key: value for key, value in {**self.rows, **changes}.items() if value is not None}
        self.orders += number + 1
        self.rounds.append(b"%d" % number)

    def assert_whole(self, server):
        with seriatim.open_tables(server.address, timeout=60) as db, db.snapshot() as view:
            assert (dict(view.scan("plain")), view.counter("counters", "orders")) == (self.rows, self.orders)

    def add_consumer(self, server):
        with seriatim.open_tables(server.address, timeout=60) as db:
            assert db.follow(holder="mail").poll() == []

    def assert_consumer_gets_every_round(self, server):
        with seriatim.open_tables(server.address, timeout=60) as db:
            follower, found = db.follow(holder="mail"), []

            def has_all():
                found.extend(message.payload for commit in follower.poll(1) for message in commit.messages)
                return len(found) >= len(self.rounds)

            wait_until("the consumer has every round", has_all)
        assert found == self.rounds


def serve_tables(case: Case, binary: Path, name: str, *options: object) -> kit.TableServer:
    server = kit.TableServer(binary, case.directory / name, *map(str, options))
    case.addCleanup(server.kill)
    return server.start()


def write_stores_file(case: Case, name: str, *urls: str) -> Path:
    file = case.directory / name / "shop.toml"
    file.parent.mkdir()
    file.write_text("".join(f'store-{number} = "{url}"\n' for number, url in enumerate(urls)))
    return file


def serve_stores(case: Case, binary: Path, name: str, stores: Path, address: str) -> kit.TableServer:
    return serve_tables(case, binary, name, "--stores", stores, "--addr", address, "--accept-volatile", "--timeout-secs", 60)


class StoredTables(Case):
    def fill(self, server):
        shop = Shop()
        shop.add_consumer(server)
        for _ in range(3):
            shop.write(server)
        return shop

    def assert_continues(self, shop, server):
        shop.assert_whole(server)
        shop.write(server)
        shop.assert_whole(server)

    def test_embedded_database_and_its_exports_open_whole(self):
        server = serve_tables(self, OLD, "embedded")
        shop = self.fill(server)
        server.kill()
        copy = self.directory / "copy"
        run("cp", "-a", server.data, copy)
        run(OLD, "tables", "export", "--data", copy, "--to", self.directory / "all.jsonl")
        run(OLD, "tables", "export", "--data", copy, "--to", self.directory / "all.csv")
        for name in ("jsonl", "csv"):
            run(NEW, "tables", "init", "--data", self.directory / name)
            run(NEW, "tables", "import", self.directory / f"all.{name}", "--data", self.directory / name)
            shop.assert_whole(serve_tables(self, NEW, name))
        for _ in range(2):
            server = serve_tables(self, NEW, "embedded")
            self.assert_continues(shop, server)
            shop.assert_consumer_gets_every_round(server)
            server.kill()

    def test_redis_and_postgres_stores_and_their_backup_open_whole(self):
        def stores_file(name):
            return write_stores_file(self, name, f"redis+unix://{self.start_redis(name + '.socket')}", self.start_postgres())

        stores, sequencer = stores_file("first"), self.serve(OLD, "data")
        old_server = serve_stores(self, OLD, "old", stores, sequencer.address)
        shop = self.fill(old_server)
        backup = self.directory / "backup"
        run(OLD, "tables", "backup", "--stores", stores, "--addr", sequencer.address, "--to", backup, "--timeout-secs", 60)

        empty = stores_file("second")
        run(NEW, "tables", "restore", backup, "--stores", empty, "--to", self.directory / "restored", "--accept-volatile")
        shop.assert_whole(serve_stores(self, NEW, "of-backup", empty, self.serve(NEW, "restored").address))

        # The table servers may be upgraded before the sequencer, or after it.
        new_server = serve_stores(self, NEW, "new", stores, sequencer.address)
        self.assert_continues(shop, new_server)
        sequencer.kill()
        sequencer.start_as(NEW)
        for server in (old_server, new_server):
            self.assert_continues(shop, server)
            shop.assert_consumer_gets_every_round(server)


class RollingUpgrade(ClusterCase):
    def history_mode(self):
        (feed,) = run_json(NEW, "feed", "ls", "--addr", self.addresses())["feeds"]
        return (feed.get("history") or {}).get("mode")

    def test_history_begins_when_the_last_member_is_upgraded(self):
        self.form(OLD, OLD, OLD)
        stores = write_stores_file(self, "stores", f"redis+unix://{self.start_redis('socket')}")
        server, shop = serve_stores(self, OLD, "tables", stores, self.addresses()), Shop()
        shop.add_consumer(server)
        for member in self.members:
            shop.write(server)
            self.assertNotEqual(self.history_mode(), "on", "an old member cannot replay the history's records")
            member.kill()
            shop.write(server)
            member.start_as(NEW, "--join", self.addresses())
            self.make_leader(member)
            shop.write(server)
            shop.assert_whole(server)
        wait_until("the history is on", lambda: self.history_mode() == "on")
        self.members[-1].kill()
        shop.write(server)
        for reader in (server, serve_stores(self, NEW, "new", stores, self.addresses())):
            shop.assert_whole(reader)
            shop.assert_consumer_gets_every_round(reader)
