"""What only Python has around a run on tables: decorators, nesting in threads and tasks, callbacks, and test servers."""

import asyncio
import contextlib
import contextvars
import inspect
import os
import pickle
import time
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any
from unittest import mock

import proxy
from kit import wait_until

import seriatim
from seriatim import InvalidArgument, aio, parts, table_messages, testing
from seriatim.messages import Op
from seriatim.wire import Reader

from .server import BINARY, TLS_OPTIONS, Server, TableServer
from .test_tables import WithTables, in_a_loop


class Decorators(WithTables):
    def test_method_gets_self_and_then_the_transaction(self) -> None:
        table = self.table

        class Accounts:
            @self.db.transactional()
            def open(self, tx: Any, name: str) -> Any:
                tx.put(table, name, "0")
                return self

            @classmethod
            @self.db.transactional()
            def has(cls, tx: Any, name: str) -> Any:
                return cls, tx.get(table, name)

            @self.db.transactional()
            def swapped(tx: Any, self: Any) -> Any:
                """Programs wrote this while a method got the transaction first."""
                return self, tx.get(table, "alice")

        accounts = Accounts()
        self.assertIs(accounts.open("alice"), accounts)
        self.assertEqual((Accounts.has("alice"), accounts.swapped()), ((Accounts, b"0"), (accounts, b"0")))
        self.assertIs(self.db.run(lambda tx: accounts.open(tx, "bob")), accounts)

    def test_method_of_a_sequencer_client_gets_self_first(self) -> None:
        with contextlib.closing(Server("--dev")) as server, seriatim.connect(server.address) as client:
            tasks = aio.connect(server.address)

            class Store:
                @client.transactional()
                def blocking(self, tx: Any) -> Any:
                    return type(self), type(tx)

                @tasks.transactional()
                async def in_a_task(self, tx: Any) -> Any:
                    return type(self), type(tx)

            self.assertEqual(Store().blocking(), (Store, seriatim.Transaction))
            self.assertEqual(asyncio.run(Store().in_a_task()), (Store, aio.Transaction))

    def test_decorated_function_joins_unless_independent(self) -> None:
        def put(tx: Any, key: str) -> None:
            tx.put(self.table, key, "1")

        def outer(tx: Any) -> None:
            self.db.transactional()(put)("joined")
            thread.submit(self.db.transactional()(put), tx, "passed").result()
            thread.submit(self.db.transactional()(put), "other thread").result()
            self.db.transactional(independent=True)(put)("independent")
            self.assertEqual(tx.get_many(self.table, ["joined", "passed"]), [b"1", b"1"])
            raise LookupError

        with ThreadPoolExecutor(1) as thread:
            self.assertRaises(LookupError, self.db.run, outer)
        self.assertEqual(self.db.get_many(self.table, ["joined", "passed"]), [None, None])
        self.assertEqual(self.db.get_many(self.table, ["other thread", "independent"]), [b"1", b"1"])

    def test_half_done_joined_function_prevents_the_commit(self) -> None:
        @self.db.transactional()
        def pay(tx: Any, writes: bool) -> None:
            if writes:
                tx.put(self.table, "debit", "1")
            raise LookupError

        def outer(tx: Any, writes: bool) -> None:
            tx.put(self.table, f"outer {writes}", "1")
            self.assertRaises(LookupError, pay, writes)

        self.assertRaisesRegex(seriatim.SeriatimError, "LookupError after writing", self.db.transactional()(outer), True)
        self.db.transactional()(outer)(False)
        self.assertEqual(self.db.get_many(self.table, ["debit", "outer True", "outer False"]), [None, None, b"1"])

    def test_serializable_function_joins_no_weaker_one(self) -> None:
        book = self.db.transactional()(lambda tx: tx.put(self.table, "seat", "1"))

        def outer(tx: Any) -> None:
            with contextlib.suppress(InvalidArgument):
                book()

        self.assertRaisesRegex(InvalidArgument, "serializable=False", self.db.run, outer, serializable=False)
        self.db.run(outer, serializable=None)  # As an option that a program passes on unset.
        self.assertEqual(self.db.get(self.table, "seat"), b"1")

    @in_a_loop
    async def test_task_is_inside_only_while_the_attempt_runs(self, db: aio.Tables, _: Any) -> None:
        @db.transactional()
        async def put_both(tx: aio.TableTransaction, go_on: asyncio.Event) -> None:
            tx.put(self.table, "first", "1")
            await go_on.wait()
            tx.put(self.table, "second", "1")

        async def later(go_on: asyncio.Event) -> None:
            await go_on.wait()
            await db.put(self.table, "later", "1")

        async def outer(tx: aio.TableTransaction) -> None:
            with self.assertRaisesRegex(InvalidArgument, "independent"):
                await asyncio.create_task(later(ready))
            tasks.extend(map(asyncio.create_task, (put_both(tx, ended), later(ended))))
            await asyncio.sleep(0)

        tasks: list[Any] = []
        ready, ended = asyncio.Event(), asyncio.Event()
        ready.set()
        with self.assertRaisesRegex(RuntimeError, "wait for every call"):
            await db.run(outer)
        self.assertIsNone(await db.get(self.table, "later"))
        ended.set()
        await asyncio.gather(*tasks, return_exceptions=True)
        self.assertEqual(await db.get_many(self.table, ["first", "later"]), [None, b"1"])

    @in_a_loop
    async def test_function_that_was_not_awaited_commits_nothing(self, db: aio.Tables, _: Any) -> None:
        @db.transactional()
        async def credit(tx: aio.TableTransaction) -> None:
            tx.put(self.table, "credit", "1")

        async def outer(tx: aio.TableTransaction, call: Any) -> None:
            tx.put(self.table, "debit", "1")
            calls.append(call(tx))

        calls: list[Any] = []
        for call in (lambda _: credit(), credit, lambda tx: tx.get("t", "k"), lambda tx: tx.cancel_job("q", "1-1")):
            with self.assertRaisesRegex(RuntimeError, "wait for every call"):
                await db.transactional()(outer)(call)
            with self.assertRaisesRegex(RuntimeError, "has ended"):
                await calls.pop()
        self.assertEqual(await db.keys(self.table), [])

    def test_async_functions_still_look_like_such(self) -> None:
        async def function(tx: Any, name: str) -> None:
            """Its text."""

        db = aio.Tables(self.server.address)
        decorated = db.transactional()(function)
        self.assertTrue(all(map(inspect.iscoroutinefunction, (decorated, db.get, aio.TableTransaction.get))))
        self.assertEqual((decorated.__name__, decorated.__doc__), ("function", "Its text."))
        self.assertIs(pickle.loads(pickle.dumps(aio.Tables.get)), aio.Tables.get)
        asyncio.run(mock.create_autospec(aio.Tables, instance=True).get("t", "k"))
        with mock.patch.object(db, "get", return_value=b"1"):
            self.assertEqual(asyncio.run(db.get("t", "k")), b"1")

    @in_a_loop
    async def test_other_task_joins_only_a_passed_transaction(self, db: aio.Tables, _: Any) -> None:
        @db.transactional()
        async def put(tx: aio.TableTransaction, key: str, *further: str) -> None:
            tx.put(self.table, key, "1")
            if further:
                await put(*further)

        async def outer(tx: aio.TableTransaction) -> None:
            await put("same task")
            await asyncio.create_task(put(tx, "passed", "below passed"))
            with self.assertRaisesRegex(InvalidArgument, "pass tx"):
                await asyncio.create_task(put("alone"))
            raise LookupError

        with self.assertRaises(LookupError):
            await db.run(outer)
        self.assertEqual(await db.keys(self.table), [])

    def test_thread_with_a_copied_context_does_not_join(self) -> None:
        put = self.db.transactional()(lambda tx, key: tx.put(self.table, key, "1"))

        async def in_a_task() -> None:
            put("same thread")
            with self.assertRaises(InvalidArgument):
                await asyncio.to_thread(put, "other thread")
            raise LookupError

        self.assertRaises(LookupError, self.db.run, lambda _: asyncio.run(in_a_task()))
        self.assertEqual(self.db.keys(self.table), [])

    def test_inner_already_committed_is_not_the_outer_result(self) -> None:
        def audit(_: Any = None) -> None:
            self.db.put(self.table, "audit", "1", idempotency_key=f"{self.table} audit", independent=True)

        audit()
        with self.assertRaisesRegex(seriatim.SeriatimError, "did not commit") as caught:
            self.db.run(audit, idempotency_key=self.table)
        self.assertNotIsInstance(caught.exception, seriatim.AlreadyCommitted)
        self.assertIsInstance(caught.exception.__cause__, seriatim.AlreadyCommitted)
        self.put("order", idempotency_key=self.table)
        self.assertRaises(seriatim.AlreadyCommitted, self.db.run, audit, idempotency_key=self.table)


def calls_of(db: Any, table: str) -> list[Callable[..., Any]]:
    """Each call of a client that needs no function."""
    return [
        *(partial(call, table, "a") for call in (db.get, db.get_text, db.delete)),
        partial(db.put, table, "a", "1"),
        partial(db.get_many, table, ["a"]),
        partial(db.add, f"{table} sums", "a", 1),
        partial(db.counter, f"{table} sums", "a"),
        partial(db.counters, f"{table} sums", ["a"]),
        *(partial(call, table, limit=1) for call in (db.scan, db.keys, db.count, db.page)),
        partial(db.read, parts.count(table)),
        partial(db.wait_for_change, table, "a", None),
        *(partial(call, f"{table} jobs", "1000000000-1") for call in (db.enqueue, db.cancel_job, db.retry_job)),
        *(partial(call, f"{table} other") for call in (db.failed_jobs, db.create_table, db.empty_table, db.remove_holder)),
        db.snapshot,
        db.follow,
        db.tables,
    ]


class CallsBeside(WithTables):
    def test_each_call_is_refused_unless_independent(self) -> None:
        for call in calls_of(self.db, self.table):
            with self.subTest(call):
                self.assertRaisesRegex(InvalidArgument, "independent=True", self.db.run, lambda _, call=call: call())
                self.db.run(lambda _, call=call: call(independent=True))

    @in_a_loop
    async def test_async_call_is_refused_before_it_is_awaited(self, db: aio.Tables, _: Any) -> None:
        async def outer(_: Any) -> None:
            for call in calls_of(db, self.table):
                with self.subTest(call):
                    self.assertRaisesRegex(InvalidArgument, "independent=True", call)
                    await call(independent=True)

        await db.run(outer)

    def test_client_that_has_never_connected_is_refused(self) -> None:
        with seriatim.Tables(self.server.address) as second:
            self.assertRaises(InvalidArgument, self.db.run, lambda _: second.get(self.table, "a"))

    def test_snapshot_and_follower_from_before_stay_usable(self) -> None:
        follower = self.db.follow(tables=[self.table])
        with self.db.snapshot() as view:
            self.assertEqual(self.db.run(lambda _: (view.get(self.table, "a"), follower.poll())), (None, []))

    @in_a_loop
    async def test_gathered_function_needs_the_transaction(self, db: aio.Tables, _: Any) -> None:
        @db.transactional()
        async def seats(tx: aio.TableTransaction, kind: str) -> int:
            return int(await tx.get(self.table, kind) or 0)

        @db.transactional(attempts=1000)
        async def sell(tx: aio.TableTransaction, passes: bool) -> bool:
            passed = [tx] * passes
            sold, capacity = await asyncio.gather(seats(*passed, "sold"), seats(*passed, "capacity"))
            if sold < capacity:
                tx.put(self.table, "sold", str(sold + 1))
            return sold < capacity

        await db.put(self.table, "capacity", "3")
        with self.assertRaisesRegex(InvalidArgument, "pass tx"):
            await sell(False)
        self.assertEqual(sum(await asyncio.gather(*(sell(True) for _ in range(8)))), 3)

    def test_scan_is_refused_after_a_retry_into_its_queue(self) -> None:
        def retry_in_a_scan(tx: Any) -> None:
            jobs = tx.scan(self.table)
            tx.retry_job(self.table, job_id)
            next(jobs)

        job_id = self.db.enqueue(self.table, "")
        with self.assertLogs("seriatim"):
            self.db.work(self.table, lambda job: 1 / 0, attempts=1, idle=0)
        self.assertRaisesRegex(InvalidArgument, "into a list", self.db.run, retry_in_a_scan)

    def test_options_of_a_missing_save_are_refused(self) -> None:
        self.assertRaisesRegex(InvalidArgument, "time_limit", self.db.work, self.table, print, idle=0, timeout=60)


class Limits(WithTables):
    def test_slow_function_runs_twice_and_is_told_why(self) -> None:
        def report(tx: Any) -> None:
            time.sleep(0.06)  # Longer than the timeout.
            tx.get(self.table, "k")

        between = self.server.proxy(self)
        db, function = self.open(between.address), mock.Mock(side_effect=report)
        between.trap(Op.TRANSACTION, proxy.answer(b"\3\1\0\4lost"), proxy.ALWAYS)
        with self.assertRaisesRegex(seriatim.TransactionLost, "lost.*2 attempts.*longer `timeout`") as caught:
            db.run(function, timeout=0.05)
        copy = pickle.loads(pickle.dumps(caught.exception))
        self.assertEqual((function.call_count, copy.limit, str(copy)), (2, "transaction-timeout", str(caught.exception)))

    def test_unavailable_database_ends_a_run_at_the_timeout(self) -> None:
        between = self.server.proxy(self)
        db = self.open(between.address)
        db._timeout = 0.2  # Only now, so that a busy machine has time to connect.
        between.trap(Op.TRANSACTION, proxy.answer(b"\5\1\0\4full"), proxy.ALWAYS)
        with self.assertRaises(seriatim.Unavailable) as caught:
            db.run(lambda tx: tx.get(self.table, "k"), attempts=1 << 30)
        self.assertEqual(caught.exception.limit, "client-timeout")

    def test_function_that_outlasts_the_deadline_commits_nothing(self) -> None:
        def function(tx: Any) -> None:
            tx.put(self.table, "k", "")
            time.sleep(0.02)  # Longer than the deadline.

        with self.assertRaises(TimeoutError) as caught:
            self.db.run(function, deadline=0.01)
        self.assertEqual((caught.exception.limit, caught.exception.outcome), ("deadline", seriatim.Outcome.NOT_COMMITTED))
        self.assertIsNone(self.db.get(self.table, "k"))

    def test_time_to_live_is_rounded_up(self) -> None:
        milliseconds = [Reader(table_messages.time_to_live(seconds)).varint() for seconds in (1e-12, 0.0011, 0.07, 2.007)]
        self.assertEqual(milliseconds, [1, 2, 70, 2007])

    def test_commit_with_a_malformed_position_is_in_doubt(self) -> None:
        between = self.server.proxy(self)
        db = self.open(between.address)
        between.trap(Op.EXTENDED_TRANSACTION + proxy.REPLY, proxy.replace(lambda body: body[:-1]))
        with self.assertRaises(seriatim.UnknownOutcome) as caught:
            db.commit(lambda tx: tx.put(self.table, "k", ""))
        self.assertTrue(db.settle(caught.exception.pointer))

    def test_failing_callback_is_logged_and_changes_nothing(self) -> None:
        db = self.open(self.server.address, on_attempt=mock.Mock(side_effect=LookupError))
        with self.assertLogs("seriatim", "ERROR") as logs:
            db.put(self.table, "k", "1")
            self.assertRaises(ZeroDivisionError, db.run, lambda tx: 1 / 0)
        self.assertEqual((len(logs.records), self.db.get(self.table, "k")), (2, b"1"))
        self.assertRaises(seriatim.WrongType, seriatim.open_tables, self.server.address, on_attempt=asyncio.sleep)


class Consumers(WithTables):
    def test_consumer_is_refused_inside_a_transaction(self) -> None:
        with self.assertRaisesRegex(InvalidArgument, "independent=True"):
            self.db.run(lambda _: self.db.consume(self.table, mock.Mock(), tables=[self.table], idle=0))
        self.db.run(lambda _: self.db.consume(self.table, mock.Mock(), tables=[self.table], idle=0, independent=True))

    @in_a_loop
    async def test_async_consumer_is_refused_in_a_transaction(self, db: aio.Tables, _: Any) -> None:
        with self.assertRaisesRegex(InvalidArgument, "independent=True"):
            await db.run(lambda _: db.consume(self.table, mock.AsyncMock(), tables=[self.table], idle=0))

    def test_thread_of_an_earlier_call_may_use_the_client(self) -> None:
        left: list[tuple[object, contextvars.Context]] = []

        @self.db.transactional()
        def leave_behind(tx: Any) -> None:
            left.append((tx, contextvars.copy_context()))

        def function(tx: Any, _: object) -> None:
            for earlier, context in left:
                self.assertIs(earlier, tx, "both commits are in one batch")
                self.assertEqual(pool.submit(context.run, self.db.get, self.table, "a").result(), b"1")
            self.assertRaises(seriatim.InvalidArgument, self.db.get, self.table, "a")
            leave_behind()

        self.db.consume(self.table, function, tables=[self.table], idle=0, copy=False)
        for key in "ab":
            self.db.put(self.table, key, "1")
        with ThreadPoolExecutor(1) as pool:
            self.db.consume(self.table, function, tables=[self.table], idle=0, copy=False)
        self.assertEqual(len(left), 2)

    @in_a_loop
    async def test_task_of_an_earlier_call_may_use_the_client(self, db: aio.Tables, _: Any) -> None:
        left: list[tuple[object, asyncio.Task[bytes | None]]] = []
        in_second_call = asyncio.Event()

        async def read() -> bytes | None:
            await in_second_call.wait()
            return await db.get(self.table, "a")

        async def function(tx: Any, _: object) -> None:
            if not left:
                left.append((tx, asyncio.create_task(read())))
                return
            earlier, task = left.pop()
            self.assertIs(earlier, tx, "both commits are in one batch")
            in_second_call.set()
            self.assertEqual(await task, b"1")
            with self.assertRaises(seriatim.InvalidArgument):
                await asyncio.create_task(read())

        await db.consume(self.table, function, tables=[self.table], idle=0, copy=False)
        for key in "ab":
            await db.put(self.table, key, "1")
        await db.consume(self.table, function, tables=[self.table], idle=0, copy=False)
        self.assertTrue(in_second_call.is_set())

    def test_rebuilds_takes_only_a_collection_of_names(self) -> None:
        for wrong in ("index", [b"index"], 1):
            self.assertRaises(seriatim.WrongType, self.db.consume, self.table, mock.Mock(), idle=0, rebuilds=wrong)

    def test_failures_of_one_batch_reach_the_limit(self) -> None:
        between = self.server.proxy(self)
        db, function = self.open(between.address), mock.Mock(return_value=None)
        db.consume(self.table, function, tables=[self.table], idle=0)
        self.put("k")
        between.trap(Op.TRANSACTION, proxy.answer(b"\3\1\0\4lost"), proxy.ALWAYS)
        with self.assertRaises(seriatim.TransactionLost) as caught:
            db.consume(self.table, function, tables=[self.table], attempts=3)
        self.assertEqual((caught.exception.limit, function.call_count), ("attempts", 3))

    def test_commit_in_doubt_and_lost_server_end_no_consumer(self) -> None:
        def count(tx: Any, commit: seriatim.Committed) -> None:
            tx.add(f"{self.table} counts", "k", 1)
            if not cuts:
                cuts.append(between.trap(Op.TRANSACTION + proxy.REPLY, between.go_down))
                db._timeout = 0.3

        def recover(attempt: seriatim.Attempt) -> None:
            if isinstance(attempt.error, seriatim.Unavailable):
                between.down, db._timeout = False, None

        between, cuts = self.server.proxy(self), []
        db = self.open(between.address, on_attempt=recover)
        self.put("k")
        with self.assertLogs("seriatim", "WARNING"):
            db.consume(self.table, count, tables=[self.table], idle=0, attempts=1)
        self.assertEqual(self.db.counter(f"{self.table} counts", "k"), 1)

    @in_a_loop
    async def test_cancelled_consumer_aborts_its_late_batch(self, db: aio.Tables, between: Any) -> None:
        held = between.trap(Op.EXTENDED_FOLLOW + proxy.REPLY, proxy.hold)
        consumer = asyncio.ensure_future(db.consume(self.table, mock.AsyncMock(return_value=None), tables=[self.table]))
        await asyncio.to_thread(wait_until, "the reply is held", lambda: held.caught)
        consumer.cancel()
        await asyncio.wait([consumer])
        between.call(held.release)
        await asyncio.to_thread(wait_until, "a request follows", lambda: between.seen(Op.TRANSACTION))
        self.assertEqual(between.seen(Op.TRANSACTION)[0].body[8:], table_messages.ABORT)


class Servers(unittest.TestCase):
    def test_admin_port_and_missing_tls_are_named(self) -> None:
        server = TableServer("--dev", "--admin", "127.0.0.1:0", *TLS_OPTIONS)
        self.addCleanup(server.close)
        for address, words in ((server.ports["admin"], "HTTP.*admin port"), (server.address, "pass `tls`")):
            db = seriatim.Tables(address, timeout=0.1)
            self.addCleanup(db.close)

            def names_mistake(db: seriatim.Tables = db, words: str = words) -> bool:
                with self.assertRaises(seriatim.Unavailable) as caught:
                    db.ping()
                if "no answer" in str(caught.exception):
                    return False
                self.assertRegex(str(caught.exception), words)
                return True

            wait_until("the server has answered", names_mistake)

    def test_temporary_server_stops_with_its_client(self) -> None:
        with mock.patch.dict(os.environ, SERIATIM_BIN=str(BINARY)), testing.temporary_tables() as db:
            with pickle.loads(pickle.dumps(db)) as copy:
                copy.put("t", "k", "1")
            self.assertEqual(db.get("t", "k"), b"1")
        self.assertEqual(db._server._process.returncode, 0)

    def test_missing_or_failing_binary_is_explained(self) -> None:
        for binary, words in (("/absent/seriatim", "Install.*SERIATIM_BIN"), ("false", "has not started")):
            with mock.patch.dict(os.environ, SERIATIM_BIN=binary):
                self.assertRaisesRegex(seriatim.Unavailable, words, testing.temporary_tables)
