"""A cluster of the newest release upgrades to this tree by a rolling restart, under load from that release's clients."""

import contextlib
import functools
import random
import threading
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import kit
from cluster import Cluster
from processes import NEW, OLD, Case, commit, run, run_json, wait_until

import seriatim

ACCOUNTS = [f"account-{number}" for number in range(5)]
OPENING_BALANCE = 1000
SMALL = ("--conflict-index-mb", "4", "--no-busy-poll")


class Load[T]:
    """Threads that repeat a commit. `acknowledged` has the results of the commits that have succeeded."""

    def __init__(self, commit_one: Callable[[], T]) -> None:
        self.acknowledged: list[T] = []
        self._commit_one, self._is_over = commit_one, threading.Event()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        with ThreadPoolExecutor() as pool:
            self._threads = [pool.submit(self._repeat) for _ in range(3)]
            try:
                yield
            finally:
                self._is_over.set()
        for thread in self._threads:
            thread.result()

    def _repeat(self) -> None:
        while not self._is_over.wait(0.002):
            self.acknowledged.append(self._commit_one())

    def goes_on(self) -> None:
        """Waits for further commits. Raises the error of a thread that has failed."""
        enough = len(self.acknowledged) + 30
        wait_until("the load commits", lambda: len(self.acknowledged) >= enough or any(each.done() for each in self._threads))
        for thread in self._threads:
            if thread.done():
                thread.result()


def transfer(db: seriatim.Tables) -> str:
    """Moves 1 between two accounts, and returns the key of the row that records this."""
    key, (payer, payee) = uuid.uuid4().hex, random.sample(ACCOUNTS, 2)

    def move(tx: seriatim.TableTransaction) -> None:
        for account, amount in ((payer, -1), (payee, 1)):
            tx.put("balances", account, str(int(tx.get("balances", account) or OPENING_BALANCE) + amount))
        tx.put("transfers", key, f"{payer} {payee}")

    db.run(move)
    return key


class RollingUpgrade(Case):
    def test_table_servers_keep_every_transfer(self) -> None:
        # The members take fixed ports, so each run has loopback addresses of its own.
        network = f"127.{random.randrange(128, 255)}.{random.randrange(256)}"
        hosts, keys = [f"{network}.{number}" for number in (1, 2, 3)], self.box.directory / "keys"
        store = self.box.enter_context(kit.Store(self.box.directory / "store")).start()
        files = ("--to", keys, "--settings-dir", keys / "machine")
        run(OLD, "tables", "setup", "--members", ",".join(hosts), "--store", f"main=redis://{store.address}", *files)
        settings = ("-c", str(keys / "machine/tables.toml"), *SMALL)
        members = [
            self.box.enter_context(kit.TableServer(OLD, self.box.new_path(), *settings, address=f"{host}:7650"))
            for host in hosts
        ]
        for member in members:
            member.launch()
        for member in members:
            wait_until("the member listens", member.listens)

        def console(*words: object) -> tuple[object, ...]:
            sequencers = ",".join(f"{host}:7600" for host in hosts)
            return (
                OLD,
                "cluster",
                *words,
                "--addr",
                sequencers,
                "--tls-ca",
                keys / "ca.pem",
                "--token-file",
                keys / "admin.token",
            )

        def leads(member: kit.Server) -> bool:
            """Asks for the lead, which only a member gets that has caught up."""
            (own,) = (each for each in run_json(*console("status"))["members"] if each["client"] == f"{member.host}:7600")
            if not own["leads"]:
                run(*console("transfer", own["id"]))
            return bool(own["leads"])

        def open_tables(*servers: kit.Server) -> seriatim.Tables:
            addresses, token = ",".join(server.address for server in servers), (keys / "app.token").read_text()
            return self.box.enter_context(seriatim.open_tables(addresses, token=token, tls=keys / "ca.pem", timeout=60))

        load = Load(functools.partial(transfer, open_tables(*members)))
        with load.running():
            for member in members:
                load.goes_on()
                self.assertEqual(member.stop(), 0)
                load.goes_on()
                member.binary = NEW
                member.start()
                wait_until("the upgraded member leads", functools.partial(leads, member))
            load.goes_on()

        for member in members:
            balances, transfers = open_tables(member).run(lambda tx: (dict(tx.scan("balances")), dict(tx.scan("transfers"))))
            self.assertEqual({key.decode() for key in transfers}, set(load.acknowledged))
            expected = dict.fromkeys(ACCOUNTS, OPENING_BALANCE)
            for payer, payee in (record.decode().split() for record in transfers.values()):
                expected[payer] -= 1
                expected[payee] += 1
            self.assertEqual({account.decode(): int(balance) for account, balance in balances.items()}, expected)

    def test_sequencers_keep_every_commit(self) -> None:
        cluster = Cluster(self.box, console=OLD).form(OLD, OLD, OLD)
        client = self.box.enter_context(seriatim.connect(cluster.addresses(), timeout=60))
        load = Load(lambda: commit(client, uuid.uuid4().bytes))
        with load.running():
            for member in cluster.members:
                load.goes_on()
                self.assertEqual(member.stop(), 0)
                load.goes_on()
                member.start_as(NEW, "--join", cluster.addresses())
                cluster.make_leader(member)
            load.goes_on()
        self.assertEqual({client.status(tx).state for tx in load.acknowledged}, {seriatim.State.COMMITTED})
        self.assertEqual(len(set(load.acknowledged)), len(load.acknowledged))
