"""This tree against an earlier release: stored data, clients, cluster members and names. `seriatim` is the old Python client."""

from __future__ import annotations

import asyncio
import contextlib
import http.client
import json
import re
import sys
import threading
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from processes import IS_FIRST, NEW, OLD, ROOT, STORED, Case, Server, run, run_json, wait_until

import seriatim
from seriatim import State, aio


def commit(client: seriatim.Client, key: bytes = b"alice") -> int:
    def write(tx: seriatim.Transaction) -> int:
        tx.write(key)
        return tx.write_pointer

    return client.run(write)


class StoredData(Case):
    def setUp(self) -> None:
        super().setUp()
        run("tar", "-xzf", STORED, "-C", self.directory)

    def assert_whole(self, name: str) -> None:
        expected = json.loads((self.directory / "expected.json").read_text())
        outcomes = {int(tx): State[state] for tx, state in expected["outcomes"].items()}
        server = self.serve(NEW, name)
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
        run(NEW, "wal", "verify", self.directory / "data")
        self.assert_whole("data")

    def test_old_backup_restores_whole(self) -> None:
        run(NEW, "backup", "verify", self.directory / "backup")
        run(NEW, "backup", "restore", self.directory / "backup", "--to", self.directory / "restored")
        self.assert_whole("restored")

    def test_old_image_reads_the_same(self) -> None:
        old, new = (dict(leaves(run_json(binary, "image", "show", self.directory / "state.img"))) for binary in (OLD, NEW))
        self.assertGreater(len(old), 5)
        self.assertEqual({key: new.get(key) for key in old}, old)


class OldClients(Case):
    def test_old_python_client_commits_and_conflicts(self) -> None:
        with seriatim.connect(self.serve(NEW, "data").address) as client:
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

        self.assertEqual(asyncio.run(outcome(self.serve(NEW, "data").address)), State.COMMITTED)

    def test_new_python_chain_works_with_the_old_server(self) -> None:
        program = """
import sys
sys.path.insert(0, sys.argv[1])
import seriatim
with seriatim.connect(sys.argv[2]) as client, client.chain() as chain:
    for _ in range(3):
        chain.run(lambda tx: tx.write("alice"), retries=0)
"""
        address = self.serve(OLD, "data").address
        run(sys.executable, "-B", "-c", program, ROOT / "clients/python", address)
        with seriatim.connect(address) as client:
            numbers = client.state().numbers
        # A server that has chained begins also has the outcome of the last one, which was never used.
        self.assertEqual((numbers["csn"], numbers["open"], numbers["outcomes"]), (3, 0, 3 if IS_FIRST else 4))

    def test_rust_clients_work_in_both_directions(self) -> None:
        for name, server, client in (("new", NEW, OLD), ("old", OLD, NEW)):
            address = self.serve(server, name).address
            run(client, "bench", "tx", "--addr", address, "--connections", 1, "--depth", 1, "--count", 20)
            self.assertEqual(run_json(client, "status", "--addr", address)["commit_number"], 20)


class ClusterCase(Case):
    """A test with a cluster whose members run either release."""

    def form(self, founder: Path, *joiners: Path) -> None:
        self.members = [self.serve(founder, "0", "--cluster-init")]
        self.committed: list[int] = []
        self.commit_and_verify()
        for binary in joiners:
            self.members.append(self.serve(binary, str(len(self.members)), "--join", self.addresses()))
            wait_until("the member votes", lambda: len(self.voters()) == len(self.members))

    def addresses(self) -> str:
        return ",".join(member.address for member in self.members)

    def voters(self) -> dict[str, Any]:
        members = run_json(NEW, "cluster", "status", "--addr", self.addresses())["members"]
        return {member["client"]: member for member in members if member["role"] == "voter"}

    def make_leader(self, member: Server) -> None:
        def leads() -> bool:
            voter = self.voters()[member.address]
            if not voter["leads"]:
                run(OLD, "cluster", "transfer", voter["id"], "--addr", self.addresses())
            return bool(voter["leads"])

        wait_until("the member leads", leads)

    def commit_and_verify(self) -> None:
        with seriatim.connect(self.addresses(), timeout=60) as client:
            self.committed += [commit(client) for _ in range(5)]
            self.assertEqual({client.status(tx).state for tx in self.committed}, {State.COMMITTED})
        self.assertEqual(self.committed, sorted(set(self.committed)))


class MixedCluster(ClusterCase):
    def test_rolling_upgrade_keeps_every_commit(self) -> None:
        self.form(OLD, OLD, NEW)
        for member in self.members[:2]:
            self.make_leader(member)
            self.commit_and_verify()
            member.kill()
            self.commit_and_verify()
            member.start_as(NEW, "--join", self.addresses())
            self.make_leader(member)
            self.commit_and_verify()

    @contextlib.contextmanager
    def under_load(self) -> Iterator[list[int]]:
        """Commits in the background. Yields the acknowledged transactions, and verifies them at the end."""
        acknowledged: list[int] = []
        over = threading.Event()

        def load() -> None:
            with seriatim.connect(self.addresses(), timeout=60) as client:
                while not over.wait(0.002):
                    acknowledged.append(commit(client, b"load"))

        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(load)
            try:
                yield acknowledged
            finally:
                over.set()
                running.result()
        with seriatim.connect(self.addresses(), timeout=60) as client:
            self.assertEqual({client.status(tx).state for tx in acknowledged}, {State.COMMITTED})

    @unittest.skipIf(IS_FIRST, "the later release stands for both")
    def test_logged_database_needs_the_whole_upgrade(self) -> None:
        self.form(OLD, OLD, OLD)
        socket = self.start_redis("store")
        store, program = f"store=redis+unix://{socket}", NEW.with_name("old-tables")
        init = (NEW, "tables", "init", "--addr", self.addresses(), "--store", store, "--accept-volatile")
        with self.under_load() as acknowledged:

            def load_goes_on() -> None:
                count = len(acknowledged)
                wait_until("the load commits", lambda: len(acknowledged) > count + 5)

            for member in self.members:
                # An old leader refuses at first, and then a new one with old followers.
                with self.assertRaisesRegex(RuntimeError, "upgrade all members"):
                    run(*init)
                self.assertEqual(run("redis-cli", "-s", socket, "DBSIZE").split(), ["0"])
                self.assertEqual(member.stop(), 0)
                load_goes_on()
                member.start_as(NEW, "--join", self.addresses())
                self.make_leader(member)
                load_goes_on()
            wait_until("the database is created", lambda: bool(run(*init)))
            run(program, 1, self.addresses(), store)
            rows = run(program, "print", self.addresses(), store)
            self.assertIn("plain 3 103", rows)
            # The members that replayed the log of both releases have the feed too.
            self.members[-1].kill()
            load_goes_on()
            self.assertEqual(run(program, "print", self.addresses(), store), rows)

    def test_old_members_join_and_succeed_a_new_leader(self) -> None:
        self.form(NEW, OLD, OLD)
        self.make_leader(self.members[0])
        self.commit_and_verify()
        self.members[0].kill()
        self.commit_and_verify()


class Names(Case):
    def test_old_commands_and_flags_are_accepted(self) -> None:
        commands: list[list[str]] = [[]]
        flags = 0
        for command in commands:
            text = run(OLD, *command, "-h")
            listed = text.partition("\nCommands:\n")[2].partition("\n\n")[0]
            commands += [[*command, name] for name in re.findall(r"^  (?!help )([\w-]+)", listed, re.M)]
            documented = set(re.findall(FLAG, run(NEW, *command, "-h")))
            for flag in re.findall(FLAG, text):
                flags += 1
                if flag not in documented:
                    # An alias is not in the help. The parser knows it if it asks for its value.
                    with self.assertRaisesRegex(RuntimeError, "a value is required"):
                        run(NEW, *command, flag)
        self.assertGreater(flags, 500)

    def test_old_metrics_and_json_keys_are_kept(self) -> None:
        def names(binary: Path, name: str) -> set[str]:
            server = self.serve(binary, name, "--cluster-init")
            with seriatim.connect(server.address, timeout=60) as client, client.transaction():
                with client.transaction() as invalid:
                    invalid.invalidate()
                client.register_store("bern")
                commit(client)
                wait_until("the admin port shows the cluster", lambda: bool(json.loads(get(server, "/status")).get("cluster")))
                if binary == NEW:
                    wait_until("the admin port shows the store", lambda: "bern" in get(server, "/status"))
                found = set(re.findall(r"^# TYPE .*", get(server, "/metrics"), re.M))
                found |= {key for key, _ in leaves(json.loads(get(server, "/status")), "/status")}
                for command in ("status", "cluster status", "tx ls", "invalid ls", "store ls", "ts get", "bench tx --count 9"):
                    found |= {key for key, _ in leaves(run_json(binary, *command.split(), "--addr", server.address), command)}
            # Alarms depend on the machine.
            return {re.sub(r"\.\d+", "", key) for key in found if ".alarms." not in key}

        old = names(OLD, "old")
        self.assertGreater(len(old), 200)
        self.assertEqual(old - names(NEW, "new"), set())


FLAG = re.compile(r"^  (?:-\w,|   ) (--[\w-]+)", re.M)


def get(server: Server, path: str) -> str:
    with contextlib.closing(http.client.HTTPConnection(server.ports["admin"], timeout=60)) as connection:
        connection.request("GET", path)
        return connection.getresponse().read().decode()


def leaves(value: Any, path: str = "") -> Iterator[tuple[str, Any]]:
    """The scalars of a JSON value, each with its path."""
    if isinstance(value, (dict, list)):
        for key, inner in value.items() if isinstance(value, dict) else enumerate(value):
            yield from leaves(inner, f"{path}.{key}")
    else:
        yield path, value
