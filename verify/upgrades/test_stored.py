"""The data in a release's fixture opens whole with this tree. These tests run for every release, and need no old binary."""

import itertools
import shutil
import unittest
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import kit
from cluster import Cluster, claim_stored_ports
from database import Database, assert_as_recorded, export, restore
from logged import Shop
from processes import (
    HAS_DIRECT_DATABASES,
    HAS_LAYOUT_2,
    HAS_TABLE_SERVER,
    NEW,
    RELEASE,
    Case,
    Killer,
    commit,
    read_json,
    run,
    run_json,
    wait_until,
)
from services import Services

import seriatim
from seriatim import State


def leaves(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """The scalars of a JSON value, each with its path."""
    if isinstance(value, (dict, list)):
        for key, inner in value.items() if isinstance(value, dict) else enumerate(value):
            yield from leaves(inner, f"{path}.{key}")
    else:
        yield path, value


def assert_image_reads_the_same(case: Case, directory: Path) -> None:
    old = dict(leaves(read_json(directory / "image.json")))
    # The fixtures have the sequencer's ID under the key `store`, and that of 8ad96bf under no other key.
    if ".store" in old:
        old[".sequencer_id"] = old.pop(".store")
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

        db = Database(self.box, directory, {"store": self.box.start_redis()}, cluster.addresses())
        wait_until("the database is created", lambda: bool(run(NEW, "tables", "init", *db.options())))
        db.assert_takes_a_write()
        rows = db.export()
        cluster.make_leader(cluster.members[0])
        cluster.members[0].kill()
        cluster.commit_and_verify()
        self.assertEqual(db.export(), rows)


def assert_export_is_the_same(case: Case, exported: str, part: str) -> None:
    assert_as_recorded(case.box, exported, f"{RELEASE[:7]}/{part}")


@unittest.skipUnless(HAS_DIRECT_DATABASES, "the release has no direct databases")
class DirectTables(Case):
    def assert_migrates_whole(self, part: str, db: Database | None = None) -> None:
        new = (db or Database.load(self.box, self.box.unpack(part))).migrate()
        assert_export_is_the_same(self, new.export(), part)
        new.assert_takes_a_write()

    def test_old_redis_shards_migrate_whole(self) -> None:
        self.assert_migrates_whole("direct/redis")

    def test_old_postgres_store_migrates_whole(self) -> None:
        self.assert_migrates_whole("direct/postgres")

    def test_old_shards_of_both_kinds_migrate_whole(self) -> None:
        self.assert_migrates_whole("direct/mixed")

    def test_old_embedded_databases_migrate_whole(self) -> None:
        self.assert_migrates_whole("direct/embedded")
        self.assert_migrates_whole("embedded", Database(self.box, self.box.unpack("embedded")))


@unittest.skipUnless(HAS_TABLE_SERVER, "the release has no logged databases")
class LoggedTables(Case):
    def unpack(self, part: str) -> tuple[Path, Shop]:
        directory = self.box.unpack(part)
        return directory, Shop(read_json(directory / "expected.json")["rounds"])

    def open_whole(self, db: Database, part: str) -> Database:
        """Migrates a database of layout 1, and compares its rows."""
        db = db if HAS_LAYOUT_2 else db.migrate()
        assert_export_is_the_same(self, db.export(), part)
        return db

    def test_old_embedded_database_opens_whole(self) -> None:
        directory, shop = self.unpack("logged/embedded")
        self.open_whole(Database.load(self.box, directory), "logged/embedded")
        for _ in range(2):
            server = self.box.serve_tables(NEW, directory / "data")
            shop.assert_continues(server)
            shop.assert_consumer_gets_every_round(server)
            server.kill()

    @unittest.skipUnless(HAS_LAYOUT_2, "the release's database is migrated, and not opened")
    def test_old_embedded_database_survives_kills_in_its_first_run(self) -> None:
        """That run moves the rows from the store's journal into its tables. Each attempt is killed one change later."""
        for changes in itertools.count(1):
            directory, shop = self.unpack("logged/embedded")
            killer = Killer(directory / "data/store", changes)
            with kit.TableServer(NEW, directory / "data", "--conflict-index-mb", "4") as first:
                first.launch()
                if killer.spares_until(first, first.listens):
                    shop.write(first)
                    first.process.terminate()
                    if killer.spares_until(first, lambda: first.process.poll() is not None):
                        break
            with self.box.serve_tables(NEW, directory / "data", "--conflict-index-mb", "4") as server:
                shop.assert_continues(server)
                shop.assert_consumer_gets_every_round(server)
            shutil.rmtree(directory)
        self.assertGreater(changes, 2)
        self.assertEqual((directory / "data/store/0.jnl").stat().st_size, 0)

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
        db = self.open_whole(Database.load(self.box, directory), "logged/servers")
        server = self.box.serve_stores(NEW, db.stores, db.address)
        shop.assert_continues(server)
        shop.assert_consumer_gets_every_round(server)

    def test_old_backup_of_tables_restores_whole(self) -> None:
        directory, shop = self.unpack("logged/servers")
        db = restore(
            self.box, directory / "tables-backup", {"bern": self.box.start_redis(), "oslo": self.box.start_postgres()}
        )
        assert_export_is_the_same(self, db.export(), "logged/servers")
        server = self.box.serve_stores(NEW, db.stores, db.address)
        shop.assert_continues(server)
        with self.assertRaisesRegex(seriatim.FeedError, "restored"):
            shop.assert_consumer_gets_every_round(server)

    def test_old_backup_of_a_log_with_a_feed_restores_whole(self) -> None:
        directory, shop = self.unpack("logged/servers")
        restored = self.box.new_path()
        run(NEW, "backup", "verify", directory / "backup")
        run(NEW, "backup", "restore", directory / "backup", "--to", restored)
        db = Database(self.box, restored, self.box.load_stores(directory), self.box.serve(NEW, restored).address)
        db = self.open_whole(db, "logged/servers")
        shop.assert_continues(self.box.serve_stores(NEW, db.stores, db.address))

    def test_old_image_with_a_feed_reads_the_same(self) -> None:
        assert_image_reads_the_same(self, self.box.unpack("logged/servers"))


@unittest.skipUnless(HAS_LAYOUT_2, "the release knows only layout 1")
class EmbeddedServices(Case):
    """This part was written with the clock of a year before, so its time goes on from then unless a server accepts the clock."""

    PART = "services/embedded"

    def setUp(self) -> None:
        super().setUp()
        directory = self.box.unpack(self.PART)
        self.data = directory / "data"
        self.stores = self.box.load_stores(directory)
        self.first_order = read_json(directory / "expected.json")["first_order"]

    def test_old_database_goes_on_where_it_stopped(self) -> None:
        with Services(self.box.serve_built_in(NEW, self.data, self.stores)) as services:
            assert_export_is_the_same(self, export(NEW, "--addr", services.address), self.PART)
            services.assert_same_day()
            services.assert_consumer_continues()
            services.assert_continues()
            services.assert_feed_has("orders", self.first_order, [("put", b"2"), ("put", b"3")])

    def test_old_leases_and_times_to_live_end(self) -> None:
        with Services(self.box.serve_built_in(NEW, self.data, self.stores, "--accept-clock")) as services:
            services.assert_days_later()
            # The server finds the expired key by the index that the release has written.
            services.assert_feed_has("sessions", self.first_order, [("put", b"day"), ("put", b"century"), ("delete", b"day")])


class RedisServices(EmbeddedServices):
    PART = "services/redis"


class PostgresServices(EmbeddedServices):
    PART = "services/postgres"


@unittest.skipUnless(HAS_LAYOUT_2, "the release has no history and no continuous backups")
class Recovery(Case):
    def setUp(self) -> None:
        super().setUp()
        directory = self.box.unpack("services/embedded")
        self.data, self.backup = directory / "data", directory / "backup"
        self.first_order = read_json(directory / "expected.json")["first_order"]

    def restore(self, backup: Path, moment: str = "end") -> Services:
        restored = self.box.new_path()
        run(NEW, "tables", "backups", backup, "--verify")
        run(NEW, "tables", "restore", backup, "--at", moment, "--to", restored)
        return Services(self.box.serve_tables(NEW, restored))

    def test_old_history_rebuilds_a_lost_store(self) -> None:
        shutil.rmtree(self.data / "store")
        run(NEW, "tables", "rebuild", "--data", self.data)
        with Services(self.box.serve_tables(NEW, self.data)) as services:
            services.assert_same_day()
            services.assert_consumer_continues()
            services.assert_continues()

    def test_old_backups_restore_from_commits_and_from_a_copy(self) -> None:
        for backup in (self.backup, self.backup.with_name("late-backup")):
            with self.restore(backup) as services:
                services.assert_days_later()
                services.assert_continues()

    def test_old_backup_restores_an_earlier_moment(self) -> None:
        with self.restore(self.backup, self.first_order) as services:
            self.assertEqual(services.rows("orders"), {b"1": b"lamp"})

    def test_old_backup_takes_new_commits(self) -> None:
        with Services(server := self.box.serve_tables(NEW, self.data)) as services:
            services.db.put("notes", "upgraded", "yes")
        run(NEW, "tables", "backup", "--to", self.backup, "--addr", server.address)
        self.assertEqual(len(run_json(NEW, "tables", "backups", self.backup)["ranges"]), 1, "the backup has a gap")
        with self.restore(self.backup) as services:
            self.assertEqual(services.rows("notes"), {b"upgraded": b"yes"})
            services.assert_continues()

    def test_old_backup_has_the_commits_that_a_consumer_lacks(self) -> None:
        with self.restore(self.backup) as services:
            services.assert_consumer_continues()

    def test_server_goes_on_with_its_old_backup(self) -> None:
        server = self.box.serve_tables(NEW, self.data, "--backup-to", str(self.backup))
        with Services(server) as services:
            services.db.put("notes", "upgraded", "yes")
        server.stop()
        listed = run_json(NEW, "tables", "backups", self.backup)
        self.assertEqual([copy["file"] for copy in listed["copies"]], ["copy-00000001"], "the backup has begun anew")
        with self.restore(self.backup) as services:
            self.assertEqual(services.rows("notes"), {b"upgraded": b"yes"})
            services.assert_consumer_continues()
        with self.restore(self.backup, self.first_order) as services:
            self.assertEqual(services.rows("orders"), {b"1": b"lamp"})

    @unittest.skipUnless(RELEASE.startswith("d8ee047b"), "only a backup of format 2 is converted")
    def test_old_backup_outlasts_a_kill_during_its_conversion(self) -> None:
        server = self.box.serve_tables(NEW, self.data)
        converted = Path(shutil.copytree(self.backup, self.box.new_path()))
        old_names = {file.name for file in converted.iterdir()}
        run(NEW, "tables", "backup", "--to", converted, "--addr", server.address)
        added = sorted(file for file in converted.iterdir() if file.name not in old_names)
        catalogs = [file for file in added if file.name.startswith("catalog-")][:2]
        first_step = next(file for file in added if file.name.startswith("entries-"))
        # The writer creates these files and then removes those. It may be killed after each of them.
        changes = [*reversed(catalogs), first_step, Path("backup-spare.json"), Path("backup.json")]
        for change in changes:
            if change.is_absolute():
                shutil.copy(change, self.backup)
            else:
                (self.backup / change).unlink()
            killed = Path(shutil.copytree(self.backup, self.box.new_path()))
            with self.subTest(after=change.name):
                run(NEW, "tables", "restore", killed, "--dry-run")
                run(NEW, "tables", "backup", "--to", killed, "--addr", server.address)
                with self.restore(killed, self.first_order) as services:
                    self.assertEqual(services.rows("orders"), {b"1": b"lamp"})

    def test_copy_of_an_old_directory_is_recognised(self) -> None:
        directory = self.box.unpack("logged/embedded", as_copy=True)
        server = self.box.serve_tables(NEW, directory / "data")
        shop = Shop(read_json(directory / "expected.json")["rounds"])
        shop.assert_continues(server)
        with self.assertRaises(seriatim.FeedError):
            shop.assert_consumer_gets_every_round(server)
