"""Tests of the Python in this folder that need no server. Run `python3 -m unittest perf.test_scripts` in the root of the tree."""

import doctest
import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from perf import ROOT, charts, rounds, table_report
from perf.cells import BENCHMARKS, ledger, limits
from perf.run import LINKS
from perf.runner import sustained, turns


def load_tests(_loader: unittest.TestLoader, tests: unittest.TestSuite, _pattern: str) -> unittest.TestSuite:
    modules = charts, ledger, limits, rounds, sustained, table_report, turns
    tests.addTests(map(doctest.DocTestSuite, modules))
    return tests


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

    def test_released_paths_start_their_benchmarks(self) -> None:
        for link, name in LINKS.items():
            with self.subTest(link=link):
                ended = subprocess.run([sys.executable, str(ROOT / "perf" / link), "--help"], capture_output=True, text=True)
                expected = "`seriatim bench tables`" if name == "tables" else str(BENCHMARKS[name].__doc__).splitlines()[0]
                self.assertIn(expected, ended.stdout + ended.stderr)


class Turns(unittest.TestCase):
    def test_loads_on_one_side_alternate_and_finish_once(self) -> None:
        side = mock.Mock(is_late=False)
        side.turn.side_effect = lambda make, _rows_written, _debt: make()
        clock = iter(range(6))
        loads = [turns.Load(side, lambda seconds: {"at": next(clock), "seconds": seconds}, rows_written=1) for _ in range(2)]
        first, second = turns.Schedule(rounds=2, seconds=9, warmup_seconds=1, finish_each_turn=False).measure(loads)
        self.assertEqual(first.turns, [{"at": 2, "seconds": 9}, {"at": 4, "seconds": 9}])
        self.assertEqual(second.turns, [{"at": 3, "seconds": 9}, {"at": 5, "seconds": 9}])
        side.finish.assert_called_once()
