"""Tests of the Python in this folder that need no server. Run `python3 -m unittest perf.test_scripts` in the root of the tree."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]


class Scripts(unittest.TestCase):
    def test_another_module_named_perf_hides_nothing(self) -> None:
        search = ["git", "grep", "-lE", "--all-match", "-e", r"^(from|import) perf\b", "-e", "^if __name__", "--", "*.py"]
        scripts = [ROOT / name for name in subprocess.check_output(search, cwd=ROOT, text=True).split()]
        self.assertIn(ROOT / "perf/measure.py", scripts)
        with tempfile.TemporaryDirectory() as installed:
            Path(installed, "perf.py").touch()
            environment = {**os.environ, "PYTHONPATH": installed}
            for script in scripts:
                with self.subTest(script=script):
                    command = [sys.executable, "-c", f"import {script.stem}"]
                    ended = subprocess.run(command, cwd=script.parent, env=environment, capture_output=True, text=True)
                    self.assertEqual(ended.returncode, 0, ended.stderr)
