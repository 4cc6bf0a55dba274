"""`seriatim tables migrate` is killed at each of its steps, and repeated."""

import itertools
import shutil
import subprocess

from database import fingerprint, restore
from processes import NEW, kill_after, run
from test_migration import MigrationCase

STEPS = "seriatim_migrate=debug,seriatim::tables::migrate=debug"


class Kills(MigrationCase):
    def kill_after(self, steps: int, *options: object) -> bool:
        return kill_after([NEW, "tables", "migrate", *options], STEPS, lambda said: said.count("\n") >= steps)

    def assert_survives_a_kill_at_each_step(self, part: str) -> None:
        for steps in itertools.count(1):
            db = self.load(part)
            before = db.fingerprint()
            if not self.kill_after(steps, *db.place()):
                break
            # A program gets all rows or is sent to the migration.
            if (db.data / "log").exists() and (db.data / "before-migration/log").exists():
                self.assert_has_rows_of(db, part)
            else:
                self.assert_fails("tables migrate", "tables", "export", *db.place())
            db.migrate()
            self.assertEqual(fingerprint(db.data / "before-migration"), before)
            self.assertEqual(sorted(path.name for path in db.data.iterdir()), ["before-migration", "log", "store"])
            self.assert_has_rows_of(db, part)
            shutil.rmtree(db.data)
        self.assertGreater(steps, 10)

    def test_direct_directory(self) -> None:
        self.assert_survives_a_kill_at_each_step("direct-embedded")

    def test_converted_directory(self) -> None:
        self.assert_survives_a_kill_at_each_step("converted-embedded")

    def test_stores(self) -> None:
        db = self.load("mixed")
        before = db.fingerprint()
        for steps in itertools.count(1):
            backup = self.box.new_path()
            if not self.kill_after(steps, *db.place(), "--to", backup):
                break
            # The backup may have been completed before the kill has arrived.
            if subprocess.run([NEW, "tables", "restore", backup, "--dry-run"], capture_output=True).returncode != 0:
                run(NEW, "tables", "migrate", *db.place(), "--to", backup)
            self.assert_has_rows_of(restore(self.box, backup, {}), "mixed")
        self.assertGreater(steps, 3)
        self.assertEqual(db.fingerprint(), before)
