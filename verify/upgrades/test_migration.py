"""`seriatim tables migrate` on the parts of migration.tar.xz: whole rows, damage, and the refusals of all other commands."""

import itertools
import os
import select
import shutil
import subprocess
from dataclasses import replace
from pathlib import Path

from database import Database, assert_as_recorded, fingerprint, restore
from processes import NEW, Case, commit, fixture, in_steps, redis_command, run, run_json, unpack_migration, wait_until

import seriatim


class MigrationCase(Case):
    def load(self, part: str) -> Database:
        return Database.load(self.box, unpack_migration(self.box, part))

    def load_stored(self, release: str, part: str) -> Database:
        directory = self.box.new_path().parent
        run("tar", "-xzf", fixture(release), "--no-same-owner", "--exclude=origin", "-C", directory, part)
        return Database.load(self.box, directory / part)

    def assert_has_rows_of(self, db: Database, part: str) -> None:
        assert_as_recorded(self.box, db.export(), part)

    def assert_fails(self, advice: str, *command: object, code: int | None = None) -> None:
        done = subprocess.run([str(word) for word in (NEW, *command)], capture_output=True, text=True, timeout=120)
        self.assertIn(done.returncode, [1, 3] if code is None else [code], done)
        self.assertIn(advice, done.stdout + done.stderr)

    def assert_not_migrated(self, db: Database, advice: str) -> None:
        before, backup = db.fingerprint(), self.box.new_path()
        self.assert_fails(advice, "tables", "migrate", *db.place(), *(("--to", backup) if db.stores else ()))
        self.assertEqual(db.fingerprint(), before)
        self.assertFalse(backup.exists())


class WholeRows(MigrationCase):
    def migrate(self, part: str) -> Database:
        old = self.load(part)
        before = old.fingerprint()
        self.assertFalse(run_json(NEW, "tables", "migrate", *old.place(), "--dry-run")["written"])
        self.assertEqual(old.fingerprint(), before)
        new = old.migrate()
        self.assertEqual(old.fingerprint() if old.stores else fingerprint(old.data / "before-migration"), before)
        self.assert_has_rows_of(new, part)
        self.assertEqual(run_json(NEW, "tables", "migrate", *new.place(), "--dry-run")["found"], "current")
        new.assert_takes_a_write()
        return new

    def assert_consumer_goes_on(self, db: Database) -> None:
        server = self.box.serve_stores(NEW, db.stores, db.address) if db.stores else self.box.serve_tables(NEW, db.data)
        with seriatim.open_tables(server.address, timeout=60) as tables:
            follower = tables.follow(holder="mail")
            wait_until("the consumer has its message", lambda: any(commit.messages for commit in follower.poll(1)))

    def test_direct_directory_keeps_times_to_live_and_odd_values(self) -> None:
        self.migrate("direct-embedded")

    def test_converted_directory_keeps_its_consumer(self) -> None:
        self.assert_consumer_goes_on(self.migrate("converted-embedded"))

    def test_converted_stores_get_the_commits_that_they_lack(self) -> None:
        self.assert_consumer_goes_on(self.migrate("converted"))

    def test_mixed_layouts_are_read_together(self) -> None:
        self.migrate("mixed")

    def test_partitions_are_found_in_a_cluster_with_a_key_prefix(self) -> None:
        self.migrate("moved")

    def test_upgraded_stores_need_no_migration(self) -> None:
        self.assert_has_rows_of(self.load("upgraded"), "upgraded")

    def test_pending_batch_is_applied_and_what_is_stale_is_named(self) -> None:
        old, backup = self.load("pending"), self.box.new_path()
        report = run(NEW, "tables", "migrate", *old.place(), "--to", backup)
        self.assert_has_rows_of(restore(self.box, backup, {}), "pending")
        commands = [line.strip() for line in report.splitlines() if " --yes " in line]
        self.assertEqual([command.split()[1:3] for command in commands], [["batch", "discard"], ["store", "remove"]])
        for command in commands:
            run("sh", "-c", command.replace("seriatim", str(NEW), 1))
        # The other database of that sequencer keeps its entry.
        self.assertEqual(run(NEW, "store", "ls", "--addr", old.address).count("tables/"), 1)

    def test_other_key_prefix_and_schema_take_the_rows(self) -> None:
        old, backup = self.load("converted"), self.box.new_path()
        run(NEW, "tables", "migrate", *old.place(), "--to", backup)
        option = {True: "?key-prefix=new:", False: "?schema=new"}
        new = replace(old, stores={name: url + option[url.startswith("redis")] for name, url in old.stores.items()})
        run(NEW, "tables", "rebuild", "--backup", backup, *new.options())
        self.assert_has_rows_of(new, "converted")

    def test_directory_can_go_by_way_of_a_backup(self) -> None:
        db, backup = self.load("converted-embedded"), self.box.new_path()
        before = db.fingerprint()
        run(NEW, "tables", "migrate", *db.place(), "--to", backup)
        self.assertEqual(db.fingerprint(), before)
        shutil.rmtree(db.data / "store")
        run(NEW, "tables", "rebuild", *db.place(), "--backup", backup)
        self.assert_has_rows_of(db, "converted-embedded")

    def test_backup_inside_the_directory_is_kept(self) -> None:
        db = self.load("direct-embedded")
        run(NEW, "tables", "migrate", *db.place(), "--to", db.data / "migrated")
        db.migrate()
        self.assert_has_rows_of(restore(self.box, db.data / "migrated", {}), "direct-embedded")

    def test_store_that_is_lost_before_the_first_commit_does_not_look_empty(self) -> None:
        db = self.load("direct-embedded").migrate()
        shutil.rmtree(db.data / "store")
        for command in ("rebuild", "init", "init"):
            self.assert_fails("", "tables", command, *db.place())

    def test_older_backup_restores_each_database(self) -> None:
        backup = unpack_migration(self.box, "pending/tables-backup")
        self.assert_fails("choose one with --database", "tables", "restore", backup, "--dry-run")
        self.assert_has_rows_of(restore(self.box, backup, {}, "--database", "shop"), "pending")
        self.assert_has_rows_of(restore(self.box, backup, {}, "--database", "second"), "pending-second")


class Refusals(MigrationCase):
    def assert_others_refuse(self, db: Database) -> None:
        before = db.fingerprint()
        rows = self.box.new_path().with_suffix(".csv")
        rows.write_text("key,value\na,b\n")
        commands = ["init", "status", "verify", "export", "clean --once", "rebuild", f"import {rows} --table t"]
        for command in [*commands, "serve --listen 127.0.0.1:0"]:
            with self.subTest(command):
                self.assert_fails("seriatim tables migrate", "tables", *command.split(), *db.options())
        with self.subTest("backup"):
            self.assert_fails("seriatim tables migrate", "tables", "backup", "--to", self.box.new_path(), *db.place())
        with self.subTest("salvage"):
            self.assert_fails("seriatim tables migrate", "tables", "salvage", "--dry-run", *db.place()[:2])
        if db.stores:
            backup = unpack_migration(self.box, "pending/tables-backup")
            target = ("--to", self.box.new_path(), *db.place()[:2], "--accept-volatile")
            self.assert_fails("seriatim tables migrate", "tables", "restore", backup, "--database", "shop", *target)
        self.assertEqual(db.fingerprint(), before)

    def test_other_commands_refuse_old_data(self) -> None:
        for part in ("direct-embedded", "converted-embedded", "pending", "mixed", "moved"):
            with self.subTest(part):
                self.assert_others_refuse(self.load(part))

    def test_other_commands_refuse_stores_without_identity_records(self) -> None:
        for part in ("direct/embedded", "direct/mixed"):
            with self.subTest(part):
                self.assert_others_refuse(self.load_stored("8ad96bf", part))

    def test_interrupted_conversion_names_the_command_that_ends_it(self) -> None:
        for part in ("converting", "converting-embedded"):
            self.assert_not_migrated(self.load(part), "`seriatim tables convert --yes` with the binary of release f4a505e4")

    def test_interrupted_upgrade_names_the_command_that_ends_it(self) -> None:
        for part in ("upgrading-redis", "upgrading-postgres", "upgrading-embedded"):
            self.assert_not_migrated(self.load(part), "`seriatim tables upgrade --yes` with the binary of release f4a505e4")

    def test_wrong_stores_and_sequencers_are_refused(self) -> None:
        other = self.box.serve(NEW, self.box.new_path()).address
        for db in (
            self.load_stored("8ad96bf", "direct/redis"),
            self.load_stored("f4a505e", "direct/redis"),
            self.load("mixed"),
        ):
            bern, oslo, rome = (db.stores[name] for name in ("bern", "oslo", "rome"))
            self.assert_not_migrated(replace(db, address=other), "check the stores file and --addr")
            for stores in ({"bern": bern}, {"bern": bern, "oslo": oslo}, {**db.stores, "rome": self.box.start_redis()}):
                self.assert_not_migrated(replace(db, stores=stores), "check the stores file and --addr")
            # Only in a direct database does the list decide where a row is. The mixed stores know their own names.
            if oslo.startswith("redis"):
                swapped = {"bern": oslo, "oslo": bern, "rome": rome}
                self.assert_not_migrated(replace(db, stores=swapped), "check the stores file and --addr")

    def test_lost_key_of_a_partition_is_noticed(self) -> None:
        db = self.load("converted")
        redis_command(db.stores["bern"], "DEL", "seriatim:{0}:index")
        self.assert_not_migrated(db, "has lost partition 0")

    def test_running_program_keeps_its_directory(self) -> None:
        db = self.load("direct-embedded")
        with self.box.serve(NEW, db.data / "log"):
            self.assert_fails("is in use", "tables", "migrate", *db.place())

    def test_direct_stores_are_not_migrated_beside_a_client(self) -> None:
        db = self.load("pending")
        with seriatim.connect(db.address) as client:
            client.state()
            self.assert_not_migrated(db, "the sequencer has 1 other connections")
            run(NEW, "tables", "migrate", *db.place(), "--to", self.box.new_path(), "--shared-sequencer")

    def test_commit_during_the_migration_of_direct_stores_is_noticed(self) -> None:
        db = self.load("pending")
        command: list[object] = [NEW, "tables", "migrate", *db.place(), "--to", self.box.new_path()]
        with in_steps(command, "seriatim::tables::migrate=debug") as (process, stderr):
            # The command has begun the backup, and cannot finish it until its first line is read.
            select.select([stderr], [], [])
            with seriatim.connect(db.address) as client:
                commit(client)
            said = b"".join(iter(lambda: os.read(stderr, 4096), b"")).decode()
        self.assertEqual(process.returncode, 1, said)
        self.assertIn("the backup would lack later commits", said)
        run(*command)

    def test_lost_log_names_the_release_that_salvages_it(self) -> None:
        for pattern in ("segment-*", "*"):
            db = self.load("converted-embedded")
            for file in (db.data / "log").glob(pattern):
                shutil.rmtree(file) if file.is_dir() else file.unlink()
            self.assert_not_migrated(db, "of release f4a505e4")

    def test_damaged_files_are_refused(self) -> None:
        def flip(file: Path) -> None:
            content = bytearray(file.read_bytes())
            content[min(len(content) // 2, 300)] ^= 0xFF
            file.write_bytes(content)

        def cut(file: Path) -> None:
            file.write_bytes(file.read_bytes()[: file.stat().st_size // 2])

        def remove(file: Path) -> None:
            file.unlink()

        files = [("direct-embedded", "0.jnl"), ("direct-embedded", "synced")]
        files += [("converted-embedded", f"keyspaces/1/{name}") for name in ("tables/*", "v*", "current")]
        for (part, pattern), damage in itertools.product(files, (flip, cut, remove)):
            # The first releases wrote no such file.
            if (pattern, damage) == ("synced", remove):
                continue
            with self.subTest(file=pattern, damage=damage.__name__):
                db = self.load(part)
                for file in (db.data / "store").glob(pattern):
                    damage(file)
                self.assert_not_migrated(db, "is damaged or missing")

    def test_damaged_older_backup_is_refused(self) -> None:
        backup = unpack_migration(self.box, "pending/tables-backup")
        for file in (backup / "sequencer.img", backup / "0.rows", backup / "manifest.json"):
            intact = file.read_bytes()
            for wrong in (intact[:-3], b"\xff" + intact[1:], intact[:-2] + bytes([intact[-2] ^ 1]) + intact[-1:]):
                file.write_bytes(wrong)
                self.assert_fails(f"{file} is damaged", "tables", "restore", backup, "--database", "shop", "--dry-run", code=3)
            file.write_bytes(intact)
