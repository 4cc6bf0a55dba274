"""The client against a real server, including server crashes and lost connections."""

import asyncio
import contextlib
import io
import socket
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest import mock

from proxy import REPLY, cut

import seriatim
from seriatim import State, aio, messages
from seriatim.messages import Begin, Op
from seriatim.snapshot import PointerSet
from seriatim.wire import Reader, u64

from .server import Server


class Versions:
    """A multi-version store without transactions; readers choose the visible version."""

    def __init__(self) -> None:
        self.versions: dict[str, list[tuple[int, int]]] = {}

    def get(self, tx: Any, key: str) -> int:
        return max(((at, value) for at, value in self.versions.get(key, []) if tx.is_visible(at)), default=(0, 0))[1]

    def put(self, tx: Any, key: str, value: int) -> None:
        version = tx.write_pointer, value
        self.versions.setdefault(key, []).append(version)
        tx.on_rollback(lambda: self.versions[key].remove(version))
        tx.write(key)


def add(store: Versions, tx: Any) -> None:
    store.put(tx, "sum", store.get(tx, "sum") + 1)


class WithServer(unittest.TestCase):
    server: Server

    @classmethod
    def setUpClass(cls) -> None:
        cls.server = Server()
        cls.addClassCleanup(cls.server.close)

    def connect(self, address: str = "", **options: Any) -> seriatim.Client:
        client = seriatim.connect(address or self.server.address, **options)
        self.addCleanup(client.close)
        return client

    def test_exception_in_a_block_aborts_or_invalidates(self) -> None:
        client = self.connect()

        def ends(prepare: Any, **options: Any) -> State:
            with self.assertRaises(ZeroDivisionError), client.transaction(**options) as tx:
                prepare(tx)
                raise ZeroDivisionError
            return client.status(tx.write_pointer).state

        self.assertEqual(ends(lambda tx: tx.write("a")), State.ABORTED)
        self.assertEqual(ends(lambda tx: tx.write_pointer), State.INVALID)
        self.assertEqual(ends(lambda tx: tx.write_pointer, deferred=True), State.ABORTED)
        self.assertEqual(ends(lambda tx: (tx.write_pointer, tx.on_rollback(list))), State.ABORTED)
        with self.assertLogs("seriatim"):
            self.assertEqual(ends(lambda tx: (tx.write_pointer, tx.on_rollback(lambda: 1 // 0))), State.INVALID)

    def test_conflict_names_key_and_winner_and_is_retried(self) -> None:
        client, runs = self.connect(label="bank"), []

        @client.transactional(retries=1)
        def pay(tx: seriatim.Transaction, whom: str) -> int:
            runs.append(tx)
            tx.write(whom)
            if len(runs) == 1:
                with client.transaction(label="thief") as other:
                    other.write(whom)
                with self.assertRaises(seriatim.Conflict) as caught:
                    tx.commit()
                self.assertEqual((caught.exception.key, caught.exception.label), ("alice", "thief"))
                self.assertEqual(caught.exception.winner, other.id)
                raise caught.exception
            return len(runs)

        self.assertEqual(pay("alice"), 2)
        self.assertEqual([client.status(tx.write_pointer).state for tx in runs], [State.ABORTED, State.COMMITTED])

    def test_committed_transaction_is_not_rolled_back(self) -> None:
        undone: list[str] = []
        with seriatim.connect(self.server.address) as client:
            with client.transaction() as tx:
                tx.on_rollback(lambda: undone.append("a"))
                # Simulates a commit whose caller was interrupted before the reply.
                csn = client._run(client._session.commit(tx.write_pointer, []))
            self.assertEqual((tx.csn, undone), (csn, []))

    def test_threads_share_a_client_and_lose_no_update(self) -> None:
        client, store = self.connect(), Versions()
        threads = [
            threading.Thread(target=lambda: [client.run(lambda tx: add(store, tx), retries=1000) for _ in range(10)])
            for _ in range(4)
        ]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        with client.transaction() as tx:
            self.assertEqual(store.get(tx, "sum"), 40)
        self.assertEqual(len(store.versions["sum"]), 40)

    def test_every_answered_thread_is_woken(self) -> None:
        """Without the short waits, which would hide a lost wake-up."""
        client = self.connect(timeout=60, reply_timeout=60)
        with mock.patch("seriatim.link._WAIT_SECONDS_MAX", 60), ThreadPoolExecutor(12) as threads:
            calls = [threads.submit(client.timestamps, 1) for _ in range(600)]
            try:
                self.assertEqual(len({call.result(20)[0] for call in calls}), 600)
            finally:
                client.close()

    def test_timestamps_settle_and_store_requests(self) -> None:
        client = self.connect()
        first, second = client.timestamps(10), client.timestamps(1)
        self.assertLess(first[-1], second[0])
        with self.assertRaises(seriatim.BeginRefused):
            client.timestamps(0)
        with self.assertRaises(seriatim.BeginRefused), client.transaction(timeout=0):
            pass
        with client.transaction(long=True, timeout=0, label="import") as tx:
            self.assertTrue(client.invalidate(tx.write_pointer))
            self.assertFalse(tx.invalidate())
        with client.transaction() as tx:
            self.assertEqual(client.settle(tx.write_pointer).cause, messages.Cause.SETTLED)
            self.assertEqual(tx.abort().state, State.ABORTED)
        self.assertTrue(client.state().durable)
        self.assertTrue(client.register_store("purses"))
        bound = client.clean_bound()
        client.store_cleaned("purses", bound.clean)
        self.assertTrue(client.remove_store("purses"))
        with self.assertRaises(seriatim.StoreRefused):
            client.store_cleaned("purses", bound.clean)

    def test_the_examples_of_the_readme_run(self) -> None:
        readme = (Path(__file__).parents[1] / "README.md").read_text()
        for example in readme.split("```python\n")[1:]:
            names: dict[str, Any] = {}
            with contextlib.redirect_stdout(io.StringIO()):
                exec(example.partition("```")[0].replace("127.0.0.1:7600", self.server.address), names)
            if "client" in names:
                names["client"].close()
            if "coins" in names:
                self.assertEqual([*names["coins"]["alice"].values()], [10])

    def test_wrong_sequencer_id_is_refused(self) -> None:
        with self.assertRaises(seriatim.ServerError) as caught:
            self.connect(store=bytes(16))
        self.assertEqual(caught.exception.name, "WrongStore")


class Snapshots(WithServer):
    def test_large_snapshots_are_equal_in_full_and_by_delta(self) -> None:
        client = self.connect()

        def ask(op: Op, body: bytes) -> Reader:
            return client._run(client._session.ask(op, body))

        def whole() -> seriatim.Snapshot:
            client._session._base = None
            return client.snapshot()

        open_, gone = set(), []
        for _ in range(40):
            reply = ask(Op.BEGIN, messages.begin(Begin(), None, 1024))
            self.assertIsNone(messages.read_refusal(reply))
            first = reply.u64()
            # Some chunks are full, some have one or a few bits.
            rare = {first + n for n in range(1024) if n < 256 or n % 300 == 0 or n > 800 and n % 50 == 0}
            open_ |= rare
            gone += [first + n for n in range(1024) if first + n not in rare]
        ask(Op.ABORT, b"".join(map(u64, gone)))
        with client.transaction() as tx:
            tx.write("the newest")
        for _ in range(3):
            by_difference = client.snapshot()
            self.assertFalse(any(map(by_difference.is_visible, open_)))
            self.assertTrue(all(map(by_difference.is_visible, gone)))
            fresh = whole()
            for part in ("read_pointer", "csn", "in_progress", "invalid", "intervals"):
                self.assertEqual(getattr(by_difference, part), getattr(fresh, part), part)
            ended = [open_.pop() for _ in range(2000)]
            ask(Op.INVALIDATE, b"".join(map(u64, ended)))
        ask(Op.ABORT, b"".join(map(u64, open_)))

    def test_digest_mismatch_fetches_a_full_snapshot(self) -> None:
        client = self.connect()
        client.snapshot()
        base = client._session._base
        assert base is not None
        base.in_progress = PointerSet({1: 1}, 1)
        for _ in range(64):  # Every 64th difference has a digest.
            with client.transaction() as tx:
                tx.write("any")
        self.assertNotIn(256, client.snapshot().in_progress)


class AtomicBatches(WithServer):
    def test_batch_is_visible_only_when_fully_applied(self) -> None:
        client = self.connect()
        with client.transaction(deferred=True) as tx:
            tx.write("both")
            tx.record({"left": b"1", "right": b"2"})
        self.assertEqual(client.status(tx.write_pointer).state, State.RECORDED)
        with self.assertRaises(seriatim.Held), client.transaction() as other:
            other.write("both")
        self.assertEqual(client.batch_applied(tx.write_pointer, [0]).state, State.RECORDED)
        self.assertFalse(client.snapshot().is_visible(tx.id))
        self.assertEqual(client.batch_applied(tx.write_pointer).state, State.COMMITTED)
        self.assertTrue(client.snapshot().is_visible(tx.id))

    def test_abandoned_batch_can_be_leased(self) -> None:
        client = self.connect()
        with client.transaction(deferred=True) as tx:
            tx.write("left")
            tx.record({"left": b"writes", "elsewhere": b"others"})
        client.batch_applied(tx.write_pointer, [])  # Returns the lease, which would last 4 s.
        leased = client.lease_batches(["left"])
        self.assertEqual(leased, [(tx.write_pointer, tx.write_pointer, {0: ("left", b"writes")})])
        self.assertEqual(client.batch_failed(tx.write_pointer).state, State.RECORDED)
        self.assertEqual(client.batch_applied(tx.write_pointer).state, State.COMMITTED)

    def test_record_after_another_commit_is_refused(self) -> None:
        client = self.connect()
        with self.assertRaises(seriatim.NotInProgress), client.transaction(deferred=True) as tx:
            client._run(client._session.commit(tx.write_pointer, []))
            undone: list[int] = []
            tx.on_rollback(lambda: undone.append(1))
            tx.record({"left": b"dropped"})
        self.assertEqual(undone, [])

    def test_empty_or_oversized_batch_is_refused(self) -> None:
        client = self.connect()
        for parts in ({}, {"left": bytes(2 << 20)}):
            with self.subTest(parts.keys()), self.assertRaises(seriatim.CommitRefused):
                with client.transaction(deferred=True) as tx:
                    tx.record(parts)

    def test_client_reconnects_after_a_server_crash(self) -> None:
        client = self.connect()
        with client.transaction() as open_over_the_kill:
            open_over_the_kill.write("d")
            with client.transaction() as tx:  # This commit makes the earlier begin durable.
                tx.write("e")
            self.server.kill()
            again = threading.Thread(target=self.server.start)
            again.start()
            self.assertFalse(client.snapshot().is_visible(open_over_the_kill.id))
            again.join()
        self.assertTrue(client.snapshot().is_visible(open_over_the_kill.id))
        self.assertTrue(client.snapshot().is_visible(tx.id))

    def test_call_to_a_silent_server_ends_at_the_deadline(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as silent:
            address = f"127.0.0.1:{silent.getsockname()[1]}"
            with self.assertRaises(seriatim.Unavailable):
                seriatim.connect(address, timeout=0.05)
            with self.assertRaises(seriatim.Unavailable):
                asyncio.run(aio.connect(address, timeout=0.05).ping())


class Asyncio(WithServer):
    def test_many_callers_share_a_connection_and_lose_no_update(self) -> None:
        async def run() -> None:
            async with aio.connect(self.server.address) as client:
                store = Versions()

                @client.transactional(retries=1000)
                async def change(tx: aio.Transaction, key: str) -> None:
                    store.put(tx, key, store.get(tx, key) + 1)

                await asyncio.gather(*(change(f"key {n % 100}") for n in range(500)), *(change("sum") for _ in range(20)))
                self.assertEqual((await client.state()).numbers["connections"], 1)
                async with client.transaction() as tx:
                    self.assertEqual(store.get(tx, "sum"), 20)
                    self.assertEqual({store.get(tx, f"key {n}") for n in range(100)}, {5})

        asyncio.run(run())

    def test_commit_with_a_lost_reply_is_settled(self) -> None:
        async def run() -> None:
            async with aio.connect(proxy.address) as client:

                async def one(key: str) -> int:
                    async with client.transaction() as tx:
                        tx.write(key)
                    assert tx.csn is not None
                    return tx.csn

                self.assertEqual(len(set(await asyncio.gather(*(one(str(n)) for n in range(50))))), 50)

        proxy = self.server.proxy(self)
        proxy.trap(Op.COMMIT + REPLY, cut)
        asyncio.run(run())

    def test_cancelled_commit_rolls_back_only_if_uncommitted(self) -> None:
        async def run() -> None:
            async with aio.connect(self.server.address) as client:
                store, transactions = Versions(), []

                async def change(key: str) -> None:
                    async with client.transaction() as tx:
                        transactions.append(tx)
                        store.put(tx, key, 1)

                for turns in range(10):
                    changing = asyncio.ensure_future(change(str(turns)))
                    while len(transactions) <= turns or not transactions[turns]._in_doubt:
                        await asyncio.sleep(0)
                    for _ in range(turns % 3):
                        await asyncio.sleep(0)
                    changing.cancel()
                    await asyncio.wait([changing])
                    committed = (await client.status(transactions[turns].write_pointer)).state is State.COMMITTED
                    self.assertEqual(len(store.versions[str(turns)]), committed)

        asyncio.run(run())

    def test_begin_cancelled_as_its_reply_arrives_is_aborted(self) -> None:
        async def run() -> None:
            async with await aio.connect(self.server.address) as client:
                link = client._link
                assert link is not None
                begin = asyncio.ensure_future(client.transaction().__aenter__())
                deliver = link._deliver

                def deliver_and_cancel(reply: Any) -> None:
                    deliver(reply)
                    begin.cancel()

                link._deliver = deliver_and_cancel  # type: ignore[method-assign]
                with self.assertRaises(asyncio.CancelledError):
                    await begin
                link._deliver = deliver  # type: ignore[method-assign]
                while (await client.state()).numbers["open"]:
                    await client.ping()
                self.assertEqual(link._abandoned, {})

        asyncio.run(asyncio.wait_for(run(), 10))
