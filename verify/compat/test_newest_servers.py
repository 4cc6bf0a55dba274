"""The running binary of an earlier release beside this tree: as a sequencer, as a client, and as a cluster's member."""

import contextlib
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from cluster import Cluster
from direct import NEW_PROGRAM, Database
from processes import NEW, OLD, ROOT, Case, commit, run, run_json, wait_until

import seriatim
from seriatim import State


class Clients(Case):
    def test_new_python_chain_works_with_the_old_server(self) -> None:
        program = """
import sys
sys.path.insert(0, sys.argv[1])
import seriatim
with seriatim.connect(sys.argv[2]) as client, client.chain() as chain:
    for _ in range(3):
        chain.run(lambda tx: tx.write("alice"), retries=0)
"""
        address = self.box.serve(OLD, "data").address
        run(sys.executable, "-B", "-c", program, ROOT / "clients/python", address)
        with seriatim.connect(address) as client:
            numbers = client.state().numbers
        # Each commit of a chain begins the next transaction. The fourth outcome is that of the last one, which was never used.
        self.assertEqual((numbers["csn"], numbers["open"], numbers["outcomes"]), (3, 0, 4))

    def test_rust_clients_work_in_both_directions(self) -> None:
        for name, server, client in (("new", NEW, OLD), ("old", OLD, NEW)):
            address = self.box.serve(server, name).address
            run(client, "bench", "tx", "--addr", address, "--connections", 1, "--depth", 1, "--count", 20)
            self.assertEqual(run_json(client, "status", "--addr", address)["commit_number"], 20)


class MixedCluster(Case):
    def test_rolling_upgrade_keeps_every_commit(self) -> None:
        cluster = Cluster(self.box).form(OLD, OLD, NEW)
        for member in cluster.members[:2]:
            cluster.make_leader(member, console=OLD)
            cluster.commit_and_verify()
            member.kill()
            cluster.commit_and_verify()
            member.start_as(NEW, "--join", cluster.addresses())
            cluster.make_leader(member, console=OLD)
            cluster.commit_and_verify()

    def test_old_members_join_and_succeed_a_new_leader(self) -> None:
        cluster = Cluster(self.box).form(NEW, OLD, OLD)
        cluster.make_leader(cluster.members[0], console=OLD)
        cluster.commit_and_verify()
        cluster.members[0].kill()
        cluster.commit_and_verify()

    @contextlib.contextmanager
    def under_load(self, cluster: Cluster) -> Iterator[list[int]]:
        """Commits in the background. Yields the acknowledged transactions, and verifies them at the end."""
        acknowledged: list[int] = []
        over = threading.Event()

        def load() -> None:
            with seriatim.connect(cluster.addresses(), timeout=60) as client:
                while not over.wait(0.002):
                    acknowledged.append(commit(client, b"load"))

        with ThreadPoolExecutor(1) as pool:
            running = pool.submit(load)
            try:
                yield acknowledged
            finally:
                over.set()
                running.result()
        with seriatim.connect(cluster.addresses(), timeout=60) as client:
            self.assertEqual({client.status(tx).state for tx in acknowledged}, {State.COMMITTED})

    def test_upgrade_under_load_ends_with_a_logged_database(self) -> None:
        cluster = Cluster(self.box).form(OLD, OLD, OLD)
        db = Database(self.box.directory, {"store": self.box.start_redis()}, cluster.addresses())
        with self.under_load(cluster) as acknowledged:

            def load_goes_on() -> None:
                count = len(acknowledged)
                wait_until("the load commits", lambda: len(acknowledged) > count + 5)

            for member in cluster.members:
                self.assertEqual(member.stop(), 0)
                load_goes_on()
                member.start_as(NEW, "--join", cluster.addresses())
                cluster.make_leader(member, console=OLD)
                load_goes_on()
            wait_until("the database is created", lambda: bool(run(NEW, "tables", "init", *db.options())))
            db.write(NEW_PROGRAM, 1)
            db.assert_whole(NEW_PROGRAM)
            # The members that replayed the log of both releases have the feed too.
            cluster.members[-1].kill()
            load_goes_on()
            db.assert_whole(NEW_PROGRAM)
