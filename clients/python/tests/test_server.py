"""The client against a real server, with threads and with tasks."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

from proxy import REPLY, cut

import seriatim
from seriatim import State, aio, messages
from seriatim.messages import Begin, Op
from seriatim.snapshot import PointerSet
from seriatim.wire import Reader, u64

from .fixtures import Versions, WithServer, add, with_tasks


class Transactions(WithServer):
    def test_exception_in_a_block_aborts_or_invalidates(self) -> None:
        def ends(prepare: Any, **options: Any) -> State:
            with self.assertRaises(ZeroDivisionError), self.client.transaction(**options) as tx:
                prepare(tx)
                raise ZeroDivisionError
            return self.client.status(tx.write_pointer).state

        self.assertEqual(ends(lambda tx: tx.write("a")), State.ABORTED)
        self.assertEqual(ends(lambda tx: tx.write_pointer), State.INVALID)
        self.assertEqual(ends(lambda tx: tx.write_pointer, deferred=True), State.ABORTED)
        self.assertEqual(ends(lambda tx: (tx.write_pointer, tx.on_rollback(list))), State.ABORTED)
        with self.assertLogs("seriatim"):
            self.assertEqual(ends(lambda tx: (tx.write_pointer, tx.on_rollback(lambda: 1 // 0))), State.INVALID)

    def test_committed_transaction_is_not_rolled_back(self) -> None:
        undone: list[str] = []
        with self.client.transaction() as tx:
            tx.on_rollback(lambda: undone.append("a"))
            # Simulates a commit whose caller was interrupted before the reply.
            csn = self.client._run(self.client._session.commit(tx.write_pointer, []))
        self.assertEqual((tx.csn, undone), (csn, []))

    def test_threads_share_a_client_and_lose_no_update(self) -> None:
        store = Versions()
        with ThreadPoolExecutor(4) as threads:
            list(threads.map(lambda _: self.client.run(lambda tx: add(store, tx), retries=1000), range(40)))
        self.assertEqual((self.client.run(lambda tx: store.get(tx, "sum")), len(store.versions["sum"])), (40, 40))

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
        first, second = self.client.timestamps(10), self.client.timestamps(1)
        self.assertLess(first[-1], second[0])
        with self.assertRaises(seriatim.BeginRefused):
            self.client.timestamps(0)
        with self.assertRaises(seriatim.BeginRefused), self.client.transaction(timeout=0):
            pass
        with self.client.transaction(long=True, timeout=0, label="import") as tx:
            self.assertTrue(self.client.invalidate(tx.write_pointer))
            self.assertFalse(tx.invalidate())
        with self.client.transaction() as tx:
            self.assertEqual(self.client.settle(tx.write_pointer).cause, messages.Cause.SETTLED)
            self.assertEqual(tx.abort_after_rollback().state, State.ABORTED)
        self.assertFalse(self.client.state().durable)
        self.assertTrue(self.client.register_store("purses"))
        bound = self.client.clean_bound()
        self.client.store_cleaned("purses", bound.clean)
        self.assertTrue(self.client.remove_store("purses"))
        with self.assertRaises(seriatim.StoreRefused):
            self.client.store_cleaned("purses", bound.clean)

    def test_wrong_sequencer_id_is_refused(self) -> None:
        with self.assertRaises(seriatim.ServerError) as caught:
            self.connect(store=bytes(16))
        self.assertEqual(caught.exception.name, "WrongStore")


class Snapshots(WithServer):
    def test_large_snapshots_are_equal_in_full_and_by_delta(self) -> None:
        def ask(op: Op, body: bytes) -> Reader:
            return self.client._run(self.client._session.ask(op, body))

        def whole() -> seriatim.Snapshot:
            self.client._session._base = None
            return self.client.snapshot()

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
        with self.client.transaction() as tx:
            tx.write("the newest")
        for _ in range(3):
            by_difference = self.client.snapshot()
            self.assertFalse(any(map(by_difference.is_visible, open_)))
            self.assertTrue(all(map(by_difference.is_visible, gone)))
            fresh = whole()
            for part in ("read_pointer", "csn", "in_progress", "invalid", "intervals"):
                self.assertEqual(getattr(by_difference, part), getattr(fresh, part), part)
            ended = [open_.pop() for _ in range(2000)]
            ask(Op.INVALIDATE, b"".join(map(u64, ended)))
        ask(Op.ABORT, b"".join(map(u64, open_)))

    def test_digest_mismatch_fetches_a_full_snapshot(self) -> None:
        self.client.snapshot()
        base = self.client._session._base
        assert base is not None
        base.in_progress = PointerSet({1: 1}, 1)
        for _ in range(64):  # Every 64th difference has a digest.
            with self.client.transaction() as tx:
                tx.write("any")
        self.assertNotIn(256, self.client.snapshot().in_progress)


class AtomicBatches(WithServer):
    def test_abandoned_batch_is_leased_and_applied_in_parts(self) -> None:
        with self.client.transaction(deferred=True) as tx:
            tx.write("left")
            tx.record({"left": b"writes", "elsewhere": b"others"})
        self.client.batch_applied(tx.write_pointer, [])  # Returns the lease, which would last 4 s.
        leased = self.client.lease_batches(["left"])
        self.assertEqual(leased, [(tx.write_pointer, tx.write_pointer, {0: ("left", b"writes")})])
        self.assertEqual(self.client.batch_failed(tx.write_pointer).state, State.RECORDED)
        self.assertEqual(self.client.batch_applied(tx.write_pointer, [0]).state, State.RECORDED)
        self.assertFalse(self.client.snapshot().is_visible(tx.id))
        self.assertRaisesRegex(seriatim.InvalidArgument, "other stores", self.client.batch_applied, tx.write_pointer)
        self.assertEqual(self.client.batch_applied(tx.write_pointer, [1]).state, State.COMMITTED)
        self.assertTrue(self.client.snapshot().is_visible(tx.id))

    def test_record_after_another_commit_is_refused(self) -> None:
        with self.assertRaises(seriatim.NotInProgress), self.client.transaction(deferred=True) as tx:
            self.client._run(self.client._session.commit(tx.write_pointer, []))
            undone: list[int] = []
            tx.on_rollback(lambda: undone.append(1))
            tx.record({"left": b"dropped"})
        self.assertEqual(undone, [])

    def test_empty_or_oversized_batch_is_refused(self) -> None:
        for parts in ({}, {"left": bytes(2 << 20)}):
            with self.subTest(parts.keys()), self.assertRaises(seriatim.CommitRefused):
                with self.client.transaction(deferred=True) as tx:
                    tx.record(parts)


class Asyncio(WithServer):
    durable = True

    @with_tasks
    async def test_many_callers_share_a_connection_and_lose_no_update(self, client: aio.Client) -> None:
        store = Versions()
        await client.register_store("sums")

        @client.transactional(retries=1000)
        async def change(tx: aio.Transaction, key: str) -> None:
            store.put(tx, key, store.get(tx, key) + 1)

        await asyncio.gather(*(change(f"key {n % 100}") for n in range(500)), *(change("sum") for _ in range(20)))
        state = await client.state()
        self.assertEqual((state.durable, state.numbers["connections"]), (True, 2))  # One is the blocking client's.
        async with client.transaction() as tx:
            self.assertEqual(store.get(tx, "sum"), 20)
            self.assertEqual({store.get(tx, f"key {n}") for n in range(100)}, {5})

    def test_commit_with_a_lost_reply_is_settled(self) -> None:
        async def commit(client: aio.Client, key: str) -> int:
            async with client.transaction() as tx:
                tx.write(key)
            assert tx.csn is not None
            return tx.csn

        async def main() -> list[int]:
            async with aio.connect(proxy.address) as client:
                return await asyncio.gather(*(commit(client, str(n)) for n in range(50)))

        proxy = self.server.proxy(self)
        proxy.trap(Op.COMMIT + REPLY, cut)
        self.assertEqual(len(set(asyncio.run(main()))), 50)

    @with_tasks
    async def test_cancelled_commit_rolls_back_only_if_uncommitted(self, client: aio.Client) -> None:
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

    @with_tasks
    async def test_begins_of_many_tasks_wait_for_turns(self, client: aio.Client) -> None:
        turns, ask, in_flight = client._link._begin_turns, client._link.ask, [0]

        async def count_begins(step: Any, seconds: float) -> Reader:
            in_flight.append(in_flight[-1] + (step.op is Op.BEGIN))
            reply = await ask(step, seconds)
            in_flight.append(in_flight[-1] - (step.op is Op.BEGIN))
            return reply

        async def nothing(tx: aio.Transaction) -> None:
            pass

        with mock.patch("seriatim.aio_turns.BEGINS_MAX", 4), mock.patch.object(client._link, "ask", count_begins):
            await asyncio.gather(*(client.run(nothing) for _ in range(200)))
            self.assertEqual(max(in_flight), 4)
            self.assertEqual([turns.try_take() for _ in range(5)], [True] * 4 + [False])
            with self.assertRaises(seriatim.Unavailable):
                await client._run(client._session.begin(Begin()), 0.01)
            cancelled, served = (asyncio.ensure_future(client.run(nothing)) for _ in range(2))
            while len(turns._waiting) < 3:
                await asyncio.sleep(0)
            turns.give_back()
            cancelled.cancel()
            await served
            self.assertEqual([turns.try_take() for _ in range(2)], [True, False])

    @with_tasks
    async def test_begin_cancelled_as_its_reply_arrives_is_aborted(self, client: aio.Client) -> None:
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
