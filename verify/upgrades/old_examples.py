"""Runs the examples of a release's pages with this tree's server, for `test_handbook.py`."""

import os
import unittest

from processes import NEW, OLD_TREE, run

JUNIT = "/usr/share/java/junit4.jar"
# The programs run for seconds, so optimising them would only cost time.
QUICK_JAVA = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
QUICK_GO = {"GOFLAGS": "-buildvcs=false -gcflags=-N -ldflags=-w", "GOTOOLCHAIN": "local", "GOWORK": "off"}


class OldExamples(unittest.TestCase):
    """Each client has a test that runs all examples of its pages. Those tests of the folder `tree` run here."""

    tree = OLD_TREE

    def run_in(self, folder: str, *command: object) -> str:
        """Runs a compiler or a test. The servers that a test starts are this tree's."""
        variables = {**os.environ, **QUICK_GO, "SERIATIM_BIN": str(NEW), "SERIATIM_TABLES_ADMIN": "off"}
        return run(*command, cwd=self.tree / folder, env=variables, timeout=600)

    def test_java_client_runs_its_examples(self) -> None:
        # With this file, the compiler would take the tests for a part of the client's module.
        (self.tree / "clients/java/src/main/java/module-info.java").unlink(missing_ok=True)
        sources = [*self.tree.glob("clients/java/src/main/java/**/*.java"), "src/test/java/seriatim/PagesTest.java"]
        options = ("-encoding", "UTF-8", "-proc:none", "-cp", JUNIT, "-sourcepath", "src/test/java", "-d", "classes")
        self.run_in("clients/java", "javac", *(f"-J{flag}" for flag in QUICK_JAVA), *options, *sources)
        junit = ("java", *QUICK_JAVA, "-cp", f"classes:{JUNIT}", "org.junit.runner.JUnitCore")
        self.assertIn("OK (1 test)", self.run_in("clients/java", *junit, "seriatim.PagesTest"))

    def test_go_client_runs_its_examples(self) -> None:
        test = "TestTheBlocksOfThePagesRun"
        self.assertIn(f"--- PASS: {test} ", self.run_in("clients/go", "go", "test", "-v", "-vet=off", "-run", test))

    def test_node_client_runs_its_examples(self) -> None:
        self.run_in("clients/node", "adapter/build")
        report = self.run_in("target/clients/node/build/test", "node", "--test-reporter=tap", "page.test.js")
        self.assertIn("\nok 1 - every program compiles, runs and commits\n", report)

    def test_shop_takes_and_mails_every_order(self) -> None:
        self.assertIn("lamp: 25 orders, 25 sold, 0 left", self.run_in(".", "examples/shop/check"))
