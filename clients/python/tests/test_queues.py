"""Queued begins against a real server, and how `run` chooses a queue."""

import asyncio
import functools
import socket
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

from kit import wait_until

import seriatim
from seriatim import aio, hot_keys, messages, session
from seriatim.messages import Op
from seriatim.wire import QUEUED, Reader
from seriatim.xxh3 import adds_id, change_id

from .fixtures import Versions, WithServer, add, with_tasks

K = change_id("k")
CALLERS, COMMITS_EACH = 16, 20


class WithQueues(WithServer):
    def setUp(self) -> None:
        super().setUp()
        self.other = self.connect(label="other")
        self.begins: list[tuple[int, int] | None] = []
        """The change ID and the waiting time of each queued begin, and None for a plain one. Those of `other` are left out."""
        own_frame = session.Ask.own_frame

        def record(ask: session.Ask, *arguments: Any) -> bytes:
            data = own_frame(ask, *arguments)
            if ask.op is Op.BEGIN and not data.endswith(b"other"):
                body = Reader(data[16:])
                self.begins.append((body.u64(), body.varint()) if data[5] & QUEUED else None)
            return data

        self.patch(session.Ask, "own_frame", record)

    def queues(self) -> list[int | None]:
        """The queues of the begins since the last call."""
        begins, self.begins = self.begins, []
        return [begin and begin[0] for begin in begins]

    def ended(self, count: int) -> tuple[int, int]:
        """Waits until `count` transactions have ended, and returns how many are open and invalid."""
        wait_until("the transactions end", lambda: self.other.state().numbers["outcomes"] >= count, 20)
        numbers = self.other.state().numbers
        return numbers["open"], numbers["invalid"]


class Begins(WithQueues):
    def test_begin_waits_for_an_open_predecessor(self) -> None:
        start = time.monotonic()
        with self.client.transaction(queue="k"), self.client.transaction(queue=K):
            self.assertGreater(time.monotonic() - start, 0.2)
        self.assertEqual(self.queues(), [K, K])

    @with_tasks
    async def test_tasks_begin_in_order_and_see_each_other(self, client: aio.Client) -> None:
        store = Versions()

        async def turn() -> int:
            async with client.transaction(queue="sum") as tx:
                add(store, tx)
                return store.get(tx, "sum")

        self.assertEqual(await asyncio.gather(*(turn() for _ in range(4))), [1, 2, 3, 4])

    def test_wait_is_at_most_half_of_each_timeout(self) -> None:
        patient = {"timeout": 60, "reply_timeout": 60}

        async def begin(client_options: Any, options: Any) -> None:
            async with aio.connect(self.server.address, **client_options) as client, client.transaction(queue="k", **options):
                pass

        for client_options, options, wait_ms in (
            (patient, {}, 5000),
            (patient, {"long": True, "timeout": 0}, 5000),
            (patient, {"timeout": 8}, 4000),
            ({"timeout": 6, "reply_timeout": 60}, {}, 3000),
            ({}, {}, 2500),
        ):
            start = time.monotonic()
            with self.connect(**client_options).transaction(queue="k", **options):
                pass
            asyncio.run(begin(client_options, options))
            spent_ms = 1000 * (time.monotonic() - start)
            for _, sent in self.begins[-2:]:
                self.assertTrue(wait_ms - spent_ms - 1 <= sent <= wait_ms, f"{sent} for {wait_ms}")

    def test_wrong_queue_is_refused(self) -> None:
        for queue in (-1, 2**64):
            self.assertRaises(seriatim.InvalidArgument, self.client.transaction, queue=queue)
        for queue in (True, 1.0, ["k"]):
            self.assertRaises(seriatim.WrongType, self.client.transaction, queue=queue)


class LostConnections(WithQueues):
    def setUp(self) -> None:
        super().setUp()
        # The usual time limit of 250 ms could pass before the connection is lost.
        holding = messages.Begin(queue=K, label="other", priority=messages.Priority(time.monotonic(), lease=60))
        self.predecessor, _, _ = self.other._run(self.other._session.begin(holding))

    def end_predecessor_after_second_begin(self) -> None:
        wait_until("the begin is sent again", lambda: len(self.begins) == 2, 20)
        self.other.abort_after_rollback(self.predecessor)

    def test_lost_connection_joins_the_queue_again(self) -> None:
        doomed = self.client._keeper().link._socket
        with ThreadPoolExecutor(1) as thread:
            waiter = thread.submit(self.client.run, lambda tx: None, queue="k")
            wait_until("the begin is sent", lambda: self.begins, 20)
            self.client.ping()
            doomed.shutdown(socket.SHUT_RDWR)
            self.end_predecessor_after_second_begin()
            waiter.result()
        self.assertEqual((self.queues(), self.ended(2)), ([K, K], (0, 0)))

    @with_tasks
    async def test_task_joins_again_after_a_lost_connection(self, client: aio.Client) -> None:
        waiter = asyncio.ensure_future(client.transaction(queue="k").__aenter__())
        await asyncio.sleep(0)  # It sends its begin.
        await client.ping()
        client._link.disconnect()
        await asyncio.to_thread(self.end_predecessor_after_second_begin)
        await (await waiter).commit()
        self.assertEqual((self.queues(), self.ended(2)), ([K, K], (0, 0)))


class Runs(WithQueues):
    def setUp(self) -> None:
        super().setUp()
        self.losses = 0
        self.jitter = self.patch(hot_keys, "jitter", return_value=0.0)

    def change(self, tx: Any, calls: str = "write", key: str = "k") -> None:
        """Makes these calls for the key. The next `losses` attempts lose to a transaction that does the same."""
        if self.losses:
            self.losses -= 1
            self.other.run(lambda other: [getattr(other, call)(key) for call in calls.split()], label="other")
        for call in calls.split():
            getattr(tx, call)(key)

    def make_hot(self, run: Callable[[], object], queue: int = K) -> None:
        self.losses = 1
        for _ in range(3):
            run()
        self.assertEqual(self.queues(), [None, queue, None, queue])

    def test_only_a_queued_attempt_pauses_after_a_conflict(self) -> None:
        self.losses = 2
        self.client.run(self.change)
        self.assertEqual((self.queues(), self.jitter.call_args_list), ([None, K, K], [mock.call(0.004)]))

    def test_given_queue_is_used_for_every_attempt(self) -> None:
        self.losses = 1
        self.client.transactional(queue=7)(self.change)()
        self.assertEqual((self.queues(), self.jitter.call_count), ([7, 7], 1))

    def test_reader_queues_without_a_pause(self) -> None:
        def read(tx: Any) -> None:
            tx.read("k")
            tx.write("own")
            if len(self.begins) == 1:
                self.other.run(lambda other: other.write("k"), label="other")

        self.client.run(read)
        self.assertEqual((self.queues(), self.jitter.call_count), ([None, K], 0))

    def test_function_queues_while_it_changes_the_key(self) -> None:
        def run(key: str = "k") -> None:
            self.client.run(lambda tx: self.change(tx, key=key))

        self.make_hot(run)
        self.client.run(lambda tx: self.change(tx))
        for key in "kjkk":
            run(key)
        self.assertEqual(self.queues(), [None, K, K, None, None])

    def test_adds_queue_only_if_they_read_the_counter(self) -> None:
        self.make_hot(lambda: self.client.run(functools.partial(self.change, calls="read add")), adds_id(K))
        for _ in range(2):
            self.client.run(functools.partial(self.change, calls="add"))
        self.assertEqual(self.queues(), [adds_id(K), None])

    def test_decorated_functions_have_their_own_hot_keys(self) -> None:
        first = self.client.transactional()(lambda tx: self.change(tx))
        second = self.client.transactional()(lambda tx, key: tx.write(key) or key)
        self.make_hot(first)
        self.assertEqual(second("j"), "j")
        first()
        self.assertEqual(self.queues(), [None, K])

    def test_conflict_of_another_transaction_names_no_queue(self) -> None:
        def nested(tx: Any) -> None:
            with self.other.transaction(label="other") as inner:
                self.change(inner)

        self.losses = 1
        self.client.run(nested)
        self.assertEqual(self.queues(), [None, None])

    def test_chain_queues_and_leaves_nothing_open(self) -> None:
        self.losses = 1
        with self.client.chain() as chain:
            for _ in range(4):
                chain.run(self.change)
        self.assertEqual(self.queues(), [None, K, None, K, K])
        self.assertEqual(self.ended(8), (0, 0))  # Five commits, the loser, and two spares.

    def test_memory_for_hot_keys_is_bounded(self) -> None:
        self.patch(hot_keys, "_FUNCTIONS_MAX", 2)
        for function in (self.change, lambda tx: self.change(tx), lambda tx: self.change(tx, "write")):
            self.losses = 1
            self.client.run(function)
            self.assertIn(len(self.client._hot_keys), (1, 2))


class Contention(WithQueues):
    def assert_few_attempts(self, store: Versions) -> None:
        commits, attempts = CALLERS * COMMITS_EACH, len(self.begins)
        self.assertEqual(self.other.run(lambda tx: store.get(tx, "sum")), commits)
        self.assertLess(attempts, 1.25 * commits)

    def test_threads_need_about_one_attempt_for_each_commit(self) -> None:
        store = Versions()

        def increment(tx: seriatim.Transaction) -> None:
            add(store, tx)
            self.client.ping()  # As a round trip to a store, it lets the other threads run.

        with ThreadPoolExecutor(CALLERS) as pool:
            list(pool.map(self.client.run, [increment] * CALLERS * COMMITS_EACH))
        self.assert_few_attempts(store)

    @with_tasks
    async def test_tasks_need_about_one_attempt_for_each_commit(self, client: aio.Client) -> None:
        store = Versions()

        @client.transactional()
        async def increment(tx: aio.Transaction) -> None:
            add(store, tx)

        async def work() -> None:
            for _ in range(COMMITS_EACH):
                await increment()

        await asyncio.gather(*(work() for _ in range(CALLERS)))
        self.assert_few_attempts(store)
