"""The newest release's clients work with this tree's server. These tests need no old binary."""

import asyncio
import os
import sys
import unittest

from processes import NEW, OLD_TREE, Case, commit, run

import seriatim
from seriatim import State, aio

JUNIT = "/usr/share/java/junit4.jar"
# The programs run for seconds, so optimising them would only cost time.
QUICK_JAVA = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC")
QUICK_GO = {"GOFLAGS": "-buildvcs=false -gcflags=-N -ldflags=-w", "GOTOOLCHAIN": "local", "GOWORK": "off"}


class OldClients(Case):
    def test_old_python_client_commits_and_conflicts(self) -> None:
        with seriatim.connect(self.box.serve(NEW, "data").address) as client:
            with self.assertRaises(seriatim.Conflict) as raised, client.transaction() as loser:
                loser.write(b"alice")
                winner = commit(client)
            self.assertEqual(raised.exception.winner, winner)
            self.assertFalse(loser.is_visible(winner))
            self.assertTrue(client.snapshot().is_visible(winner))
            self.assertGreater(client.timestamps(3)[0], winner)

    def test_old_asyncio_client_commits(self) -> None:
        async def outcome(address: str) -> State:
            async with await aio.connect(address) as client:
                async with client.transaction() as tx:
                    tx.write(b"alice")
                return (await client.status(tx.write_pointer)).state

        self.assertEqual(asyncio.run(outcome(self.box.serve(NEW, "data").address)), State.COMMITTED)

    def test_old_python_example_pays(self) -> None:
        example = (OLD_TREE / "clients/python/examples/first.py").read_text()
        self.assertIn("127.0.0.1:7600", example)
        program = example.replace("127.0.0.1:7600", self.box.serve(NEW, "data").address)
        self.assertEqual(run(sys.executable, "-B", "-c", program), "{'alice': 7, 'bob': 3}\n")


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
