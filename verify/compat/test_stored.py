"""The data in a release's fixture opens whole with this tree. These tests run for every release, and need no old binary."""

from __future__ import annotations

import unittest
from pathlib import Path

from cluster import Cluster, claim_stored_ports
from direct import NEW_PROGRAM, TEN_KILLS, Database, open_embedded, open_stores
from logged import Shop
from names import leaves
from processes import HAS_TABLE_SERVER, NEW, RELEASE, Case, commit, read_json, run, run_json, wait_until

import seriatim
from seriatim import State

# Interrupted conversions are slow, so two releases stand for all: fbb9ef8 for stores without identity records, and the newest
# release, in test_newest_direct.py, for stores with them.
KILLS = TEN_KILLS if RELEASE.startswith("fbb9ef8") else []


def assert_image_reads_the_same(case: Case, directory: Path) -> None:
    old = dict(leaves(read_json(directory / "image.json")))
    new = dict(leaves(run_json(NEW, "image", "show", directory / "state.img")))
    case.assertGreater(len(old), 5)
    case.assertEqual({key: new.get(key) for key in old}, old)


class Sequencer(Case):
    def assert_whole(self, data: Path) -> None:
        expected = read_json(self.box.unpack("expected.json"))
        outcomes = {int(tx): State[state] for tx, state in expected["outcomes"].items()}
        server = self.box.serve(NEW, data)
        for _ in range(2):
            with seriatim.connect(server.address) as client:
                self.assertEqual({tx: client.status(tx).state for tx in outcomes}, outcomes)
                snapshot = client.snapshot()
                for tx, state in outcomes.items():
                    self.assertEqual(snapshot.is_visible(tx), state != State.INVALID)
                self.assertFalse(client.register_store("bern"), "the store is still registered")
                self.assertIn(str(expected["batch"]), run(NEW, "batch", "ls", "--addr", server.address))
                latest = commit(client)
            self.assertGreater(latest, max(outcomes))
            outcomes[latest] = State.COMMITTED
            server.kill()
            server.start_as(NEW)

    def test_old_data_directory_opens_whole(self) -> None:
        data = self.box.unpack("data")
        run(NEW, "wal", "verify", data)
        self.assert_whole(data)

    def test_old_backup_restores_whole(self) -> None:
        backup, restored = self.box.unpack("backup"), self.box.new_path()
        run(NEW, "backup", "verify", backup)
        run(NEW, "backup", "restore", backup, "--to", restored)
        self.assert_whole(restored)

    def test_old_image_reads_the_same(self) -> None:
        self.box.unpack("state.img", "image.json")
        assert_image_reads_the_same(self, self.box.directory)

    def test_old_cluster_keeps_its_commits_and_gains_tables(self) -> None:
        directory, cluster = self.box.unpack("cluster"), Cluster(self.box)
        cluster.committed = read_json(directory / "expected.json")["committed"]
        for number, ports in enumerate(claim_stored_ports(self.box)):
            cluster.members.append(self.box.serve(NEW, directory / str(number), ports=ports))
        cluster.commit_and_verify()

        db = Database(directory, {"store": self.box.start_redis()}, cluster.addresses())
        wait_until("the logged database is created", lambda: bool(run(NEW, "tables", "init", *db.options())))
        db.write(NEW_PROGRAM, 1)
        cluster.make_leader(cluster.members[0])
        cluster.members[0].kill()
        cluster.commit_and_verify()
        db.assert_whole(NEW_PROGRAM)


class DirectTables(Case):
    def assert_opens_whole(self, part: str) -> None:
        db, _ = open_stores(self.box, self.box.unpack(part), NEW)
        db.assert_whole(NEW_PROGRAM)
        db.write(NEW_PROGRAM, 6)
        self.assertGreater(run_json(NEW, "status", "--addr", db.address)["invalid"], 0)
        db.clean_until_invalid_are_forgotten()
        db.assert_continues()

    def test_old_redis_shards_open_whole(self) -> None:
        self.assert_opens_whole("direct/redis")

    def test_old_postgres_store_opens_whole(self) -> None:
        self.assert_opens_whole("direct/postgres")

    def test_old_embedded_database_opens_whole(self) -> None:
        open_embedded(self.box.unpack("direct/embedded")).assert_continues()

    def test_old_stores_are_converted_whole(self) -> None:
        db, _ = open_stores(self.box, self.box.unpack("direct/mixed"), NEW)
        db.convert(KILLS)
        db.assert_continues()

    def test_old_embedded_database_is_converted_whole(self) -> None:
        db = open_embedded(self.box.unpack("direct/embedded"))
        db.convert(KILLS)
        db.assert_continues()


@unittest.skipUnless(HAS_TABLE_SERVER, "the release has no logged databases")
class LoggedTables(Case):
    def unpack(self, part: str) -> tuple[Path, Shop]:
        directory = self.box.unpack(part)
        return directory, Shop(read_json(directory / "expected.json")["rounds"])

    def test_old_embedded_database_opens_whole(self) -> None:
        directory, shop = self.unpack("logged/embedded")
        for _ in range(2):
            server = self.box.serve_tables(NEW, directory / "data")
            shop.assert_continues(server)
            shop.assert_consumer_gets_every_round(server)
            server.kill()

    def test_old_exports_import_whole(self) -> None:
        directory, shop = self.unpack("logged/embedded")
        for name in ("export.jsonl", "export.csv"):
            data = self.box.new_path()
            run(NEW, "tables", "init", "--data", data)
            run(NEW, "tables", "import", directory / name, "--data", data)
            shop.assert_whole(self.box.serve_tables(NEW, data))

    def test_old_redis_and_postgres_stores_open_whole(self) -> None:
        directory, shop = self.unpack("logged/servers")
        run(NEW, "wal", "verify", directory / "data")
        server = self.box.serve_stores(NEW, self.box.load_stores(directory), self.box.serve(NEW, directory / "data").address)
        shop.assert_continues(server)
        shop.assert_consumer_gets_every_round(server)

    def assert_upgrades_to_the_same_rows(self, db: Database) -> None:
        def layouts() -> set[int]:
            return {store["layout"] for store in run_json(NEW, "tables", "status", *db.options())["stores"]}

        rows = run(NEW, "tables", "export", *db.options())
        self.assertEqual(layouts(), {1})
        run(NEW, "tables", "upgrade", "--yes", *db.options())
        self.assertEqual(layouts(), {2})
        self.assertEqual(run(NEW, "tables", "export", *db.options()), rows)

    def test_old_embedded_database_is_upgraded_whole(self) -> None:
        directory, shop = self.unpack("logged/embedded")
        self.assert_upgrades_to_the_same_rows(Database(directory / "data"))
        server = self.box.serve_tables(NEW, directory / "data")
        shop.assert_continues(server)
        shop.assert_consumer_gets_every_round(server)

    def test_old_redis_and_postgres_stores_are_upgraded_whole(self) -> None:
        directory, shop = self.unpack("logged/servers")
        db = Database(directory, self.box.load_stores(directory), self.box.serve(NEW, directory / "data").address)
        self.assert_upgrades_to_the_same_rows(db)
        server = self.box.serve_stores(NEW, db.stores, db.address)
        shop.assert_continues(server)
        shop.assert_consumer_gets_every_round(server)

    def test_old_backup_of_tables_restores_whole(self) -> None:
        directory, shop = self.unpack("logged/servers")
        empty, restored = {"bern": self.box.start_redis(), "oslo": self.box.start_postgres()}, self.box.new_path()
        where = ("--stores", self.box.stores_file(empty), "--to", restored, "--accept-volatile")
        run(NEW, "tables", "restore", directory / "tables-backup", *where)
        shop.assert_continues(self.box.serve_stores(NEW, empty, self.box.serve(NEW, restored).address))

    def test_old_backup_of_a_log_with_a_feed_restores_whole(self) -> None:
        directory, shop = self.unpack("logged/servers")
        restored = self.box.new_path()
        run(NEW, "backup", "verify", directory / "backup")
        run(NEW, "backup", "restore", directory / "backup", "--to", restored)
        stores = self.box.load_stores(directory)
        shop.assert_continues(self.box.serve_stores(NEW, stores, self.box.serve(NEW, restored).address))

    def test_old_image_with_a_feed_reads_the_same(self) -> None:
        assert_image_reads_the_same(self, self.box.unpack("logged/servers"))
