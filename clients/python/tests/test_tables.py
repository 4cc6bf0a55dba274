"""Tables, as far as the conformance suite cannot see them: arguments, misuse, malformed replies and interrupts."""

import asyncio
import contextlib
import itertools
import os
import pickle
import re
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest import mock

import proxy
from kit import wait_until

import seriatim
from seriatim import InvalidArgument, ProtocolError, UnknownOutcome, WrongType, aio, parts
from seriatim.messages import Op
from seriatim.table_messages import ABORT, COMMIT

from .fixtures import forking
from .server import BINARY, TableServer
from .test_interrupts import Sweep

REPLY = Op.TRANSACTION + proxy.REPLY


def in_a_loop(test: Callable[..., Any]) -> Callable[[Any], None]:
    async def main(self: WithTables) -> None:
        between = self.server.proxy(self)
        async with aio.open_tables(between.address) as db:
            await test(self, db, between)

    return lambda self: asyncio.run(asyncio.wait_for(main(self), 20))


class WithTables(unittest.TestCase):
    """The tests of a class share a server. Each has its own client and table."""

    @classmethod
    def setUpClass(cls) -> None:
        cls.server = TableServer("--dev")
        cls.addClassCleanup(cls.server.close)

    def setUp(self) -> None:
        self.db, self.table = self.open(self.server.address), self._testMethodName

    def open(self, address: str, **options: Any) -> seriatim.Tables:
        db = seriatim.open_tables(address, **options)
        self.addCleanup(db.close)
        return db

    def put(self, key: str, value: str = "1", **options: Any) -> None:
        self.db.run(lambda tx: tx.put(self.table, key, value), **options)


class Tables(WithTables):
    def test_examples_of_the_pages_print_their_comments(self) -> None:
        for page in ("clients/python/README.md", "docs/python.md"):
            examples = re.findall(r"```python\n(.*?)```", (Path(__file__).parents[3] / page).read_text(), re.DOTALL)
            self.assertIn("open_tables", examples[0])
            with contextlib.closing(TableServer("--dev")) as server, mock.patch.dict(os.environ, SERIATIM_BIN=str(BINARY)):
                for code in (code for code in examples if "_tables(" in code):
                    names: dict[str, Any] = {"print": mock.Mock()}
                    exec(code.replace("127.0.0.1:7650", server.address), names)
                    if "db" in names:
                        names["db"].close()
                    printed = [" ".join(map(str, call.args)) for call in names["print"].call_args_list]
                    self.assertEqual(printed, re.findall(r"print\(.*  # (.*)", code))

    def test_tuple_prefix_may_be_as_long_as_a_key(self) -> None:
        longest = ("a" * 16382,)
        self.db.put(self.table, longest, "1")
        self.assertEqual([entry.key_tuple for entry in self.db.scan(self.table, prefix=longest)], [longest])

    def test_list_as_a_key_is_refused_with_a_hint_at_tuples(self) -> None:
        self.assertRaisesRegex(WrongType, "not list: pass a tuple", self.db.get, self.table, ["a", 1])

    def test_refused_arguments_leave_the_transaction_usable(self) -> None:
        def function(tx: Any) -> None:
            for error, call, *given in [
                (WrongType, tx.put, b"t", "k", "v"),
                (WrongType, tx.put, ["t"], "k", "v"),
                (WrongType, tx.put, "t", 1, "v"),
                (WrongType, tx.put, "t", "k", 1),
                (WrongType, tx.put, "t", "k", None),
                (WrongType, tx.get_many, "t", "keys"),
                (WrongType, tx.add, "t", "k", 1.5),
                (InvalidArgument, tx.add, "t", "k", 2**63),
                (InvalidArgument, tx.get, "t", "\ud800"),
                (InvalidArgument, tx.get, "t", bytes(16385)),
                (InvalidArgument, tx.emit, "é" * 128, ""),
                (InvalidArgument, tx.put, "t", "k", bytes(16 << 20)),
                (InvalidArgument, lambda: tx.scan("t", limit=-1)),
                (WrongType, tx.put, "t", ("a", [1]), "v"),
                (WrongType, tx.put, "t", "k", ("a value",)),
                (InvalidArgument, tx.get, "t", ("\ud800",)),
                (InvalidArgument, lambda: tx.put("t", "k", "v", time_to_live=0)),
                (InvalidArgument, lambda: tx.put("t", "k", "v", time_to_live=float("inf"))),
                (InvalidArgument, lambda: tx.page("t", limit=0)),
                (WrongType, lambda: tx.page("t", limit=1, cursor=b"bytes")),
                (InvalidArgument, tx.delete_range, "t"),
                (InvalidArgument, tx.set_result, "without a key"),
                (WrongType, tx.read, [parts.get("t", "k")]),
                (WrongType, pickle.dumps, tx),
            ]:
                self.assertRaises(error, call, *given)
            value = bytearray(b"copied")
            tx.put(self.table, memoryview(b"k"), value)
            value.clear()

        self.db.run(function)
        self.assertEqual(self.db.get_text(self.table, "k"), "copied")
        for options in ({"attempts": 0}, {"timeout": 0}, {"timeout": 86401}):
            self.assertRaises(InvalidArgument, self.db.run, self.fail, **options)
        self.assertRaises(InvalidArgument, self.db.settle, 0)
        self.assertRaises(InvalidArgument, self.db.follow, holder="")
        self.assertRaises(WrongType, self.db.remove_holder, None)

    def test_rewriting_a_key_costs_no_attempt_and_no_second_commit(self) -> None:
        between = self.server.proxy(self)
        db, values = self.open(between.address), itertools.count(1)
        for _ in range(100):
            db.run(lambda tx: tx.put(self.table, "k", str(next(values))), attempts=1)
        self.assertEqual(self.db.get_text(self.table, "k"), "100")
        commits = [frame for frame in between.seen(Op.TRANSACTION) if frame.flags or frame.body[8:] == COMMIT]
        self.assertEqual(len(commits), 100)

    def test_use_after_the_end_is_refused(self) -> None:
        self.put("a"), self.put("b")
        tx, scan, _ = self.db.run(lambda tx: (tx, scan := tx.scan(self.table), next(scan)))
        for call in (lambda: tx.get("t", "k"), lambda: tx.put("t", "k", ""), lambda: next(scan)) * 2:
            self.assertRaisesRegex(RuntimeError, "has ended", call)

    def test_function_that_has_not_run_is_refused(self) -> None:
        async def coroutine(tx: Any) -> None: ...

        def generator(tx: Any) -> Any:
            yield

        for function in (coroutine, generator):
            self.assertRaises(WrongType, self.db.transactional()(function))

    def test_generator_that_has_yet_to_use_the_transaction_is_refused(self) -> None:
        with self.assertRaisesRegex(WrongType, "return a list"):
            self.db.run(lambda tx: (tx.put(self.table, key, "") for key in "ab"))
        self.put("a")
        self.assertEqual(list(self.db.run(lambda tx: (key.upper() for key in list(tx.keys(self.table))))), [b"A"])

    def test_generator_over_a_scan_of_the_transaction_is_refused(self) -> None:
        def write_and_list(tx: Any, call: str) -> object:
            tx.put(self.table, "b", "")
            return (row for row in getattr(tx, call)(self.table))

        self.put("a")
        for call in ("scan", "keys"):
            with self.subTest(call), self.assertRaisesRegex(WrongType, "return a list"):
                self.db.run(lambda tx, call=call: write_and_list(tx, call))
        with self.db.snapshot() as snapshot:
            self.assertEqual(list(self.db.run(lambda _: (key.upper() for key in snapshot.keys(self.table)))), [b"A"])

    def test_scan_is_neither_true_nor_false(self) -> None:
        async def ask_async(call: str) -> None:
            async def ask(tx: Any) -> bool:
                return bool(getattr(tx, call)(self.table))

            async with aio.open_tables(self.server.address) as db:
                await db.run(ask)

        for call in ("scan", "keys"):
            with self.assertRaisesRegex(WrongType, "count"):
                self.db.run(lambda tx, call=call: bool(getattr(tx, call)(self.table)))
            with self.assertRaisesRegex(WrongType, "count"):
                asyncio.run(ask_async(call))

    def test_conflict_of_a_nested_run_is_not_retried(self) -> None:
        def lose(tx: Any) -> None:
            tx.get(self.table, "k")
            self.put("k", label="winner", independent=True)
            tx.put(self.table, "k", "")

        outer = mock.Mock(side_effect=lambda tx: self.db.run(lose, attempts=1, independent=True))
        with self.assertRaises(seriatim.Conflict) as caught:
            self.db.run(outer)
        self.assertEqual(outer.call_count, 1)
        self.assertRegex(str(pickle.loads(pickle.dumps(caught.exception))), f"b'k' in table '{self.table}'.*'winner'")

    def test_threads_share_a_transaction(self) -> None:
        def write_and_read(tx: Any, key: str) -> Any:
            tx.put(self.table, key, key)
            return tx.get_text(self.table, key)

        keys = list(map(str, range(100)))
        with ThreadPoolExecutor(8) as threads:
            self.assertEqual(self.db.run(lambda tx: list(threads.map(write_and_read, itertools.repeat(tx), keys))), keys)

    def test_child_has_the_database_but_not_the_transaction(self) -> None:
        def function(tx: Any) -> None:
            tx.put(self.table, "parent", tx.get(self.table, "parent") or "1")
            with forking():
                child = os.fork()
            if child == 0:
                try:
                    self.assertRaises(seriatim.Forked, tx.get, "t", "k")
                    self.assertRaises(seriatim.Forked, tx.put, "t", "k", "")
                    self.put("child")
                finally:
                    os._exit(0)
            os.waitpid(child, 0)

        self.db.run(function, attempts=1)
        with pickle.loads(pickle.dumps(self.db)) as copy:
            self.assertEqual(copy.get_many(self.table, ["parent", "child"]), [b"1", b"1"])

    def test_malformed_replies_are_errors(self) -> None:
        between = self.server.proxy(self)
        for call, rest in [
            (lambda tx: tx.get("t", "k"), b""),
            (lambda tx: tx.get("t", "k"), b"\0\0"),
            (lambda tx: tx.get("t", "k"), b"\1\5a"),
            (lambda tx: next(tx.scan("t")), b"\1"),
            (lambda tx: next(tx.scan("t", start="b")), b"\1\1a\0"),
            (lambda tx: tx.count("t"), b""),
            (lambda tx: tx.count("t", limit=1), b"\0\2"),
            (lambda tx: tx.read(parts.get("t", "k")), b"\2\0\0"),
            (lambda tx: next(tx.scan("t", end="b", reverse=True)), b"\0\1\1b\0"),
        ]:
            db = self.open(between.address)
            between.trap((Op.TRANSACTION, Op.EXTENDED_TRANSACTION), proxy.answer(b"\0" + b"\1" * 8 + rest))
            self.assertRaises(ProtocolError, db.run, call)
            db.ping()  # After the abort.

        def function(tx: Any) -> None:
            tx.put(self.table, "k", tx.get(self.table, "k") or "")
            between.trap(REPLY, proxy.replace(lambda body: body[:9]))

        with self.assertRaises(UnknownOutcome) as caught:
            db.run(function)
        self.assertTrue(db.settle(caught.exception.pointer))

    def test_position_is_that_of_the_last_iterated_commit(self) -> None:
        follower = self.db.follow()
        self.put("a"), self.put("b")
        self.assertEqual(next(follower).position, follower.position)
        self.assertEqual([commit.changes[0].key for commit in follower.poll(20)], [b"b"])

    def test_interrupt_anywhere_never_hides_or_splits_a_commit(self) -> None:
        def function(tx: Any, keys: list[str]) -> None:
            tx.put(self.table, keys[0], "1")
            with contextlib.suppress(KeyboardInterrupt):
                tx.get(self.table, keys[0])
            tx.put(self.table, keys[1], "1")

        def interrupt_each_line() -> None:
            sweep = Sweep(
                mock.Mock(side_effect=KeyboardInterrupt),
                ("tables", "table_transaction", "table_run", "table_nesting", "table_requests", "driver"),
            )
            sweep.phase = lambda: len(attempts) and (attempts[0]._pointer != 0, attempts[0]._ended)
            for number, _ in enumerate(sweep):
                keys, attempts, committed = [f"{number}a", f"{number}b"], [], True
                try:
                    with sweep:
                        self.db.run(lambda tx, keys=keys, attempts=attempts: attempts.append(tx) or function(tx, keys))
                except (KeyboardInterrupt, seriatim.TransactionLost) as error:
                    committed = isinstance(error.__cause__, UnknownOutcome) and self.db.settle(error.__cause__.pointer)
                self.assertEqual(self.db.get_many(self.table, keys), [b"1" if committed else None] * 2, sweep.place)

        with ThreadPoolExecutor(1) as thread:  # A trace function that raises can leave its thread handling that exception.
            thread.submit(interrupt_each_line).result()

    @in_a_loop
    async def test_tasks_share_a_transaction(self, db: aio.Tables, _: Any) -> None:
        async def function(tx: aio.TableTransaction) -> Any:
            tx.put(self.table, "a", "")
            return await asyncio.gather(tx.get(self.table, "a"), tx.get(self.table, "b"))

        self.assertEqual(await db.run(function), [b"", None])
        with self.assertRaisesRegex(WrongType, "not done"):
            await db.run(mock.AsyncMock(return_value=asyncio.Future()))
        with self.assertRaisesRegex(RuntimeError, "has not begun"):
            await db.snapshot().get("t", "k")

    @in_a_loop
    async def test_repetition_is_reported_although_its_first_read_is_cancelled(self, db: aio.Tables, _: Any) -> None:
        async def too_late(tx: aio.TableTransaction) -> None:
            async with asyncio.timeout(0):
                await tx.get(self.table, "a")

        await db.run(mock.AsyncMock(), idempotency_key=self.table)
        with self.assertRaises(seriatim.AlreadyCommitted):
            await db.run(too_late, idempotency_key=self.table)

    @in_a_loop
    async def test_unawaited_task_with_the_transaction_prevents_the_commit(self, db: aio.Tables, between: Any) -> None:
        async def credit(tx: aio.TableTransaction) -> None:
            await may_go_on.wait()
            tx.put(self.table, "credit", "")

        async def decorated(*args: Any) -> None:
            await credit(*args)

        async def pay(tx: aio.TableTransaction, start: Any, has_started: bool) -> None:
            tx.put(self.table, "debit", "")
            tasks.append(asyncio.create_task(start(tx)))
            if has_started:
                await asyncio.sleep(0)

        tasks, may_go_on = [], asyncio.Event()
        for start in (credit, lambda tx: asyncio.wait_for(credit(tx), 60), decorated):
            for has_started in (False, True):
                with self.assertRaisesRegex(RuntimeError, "a task that uses"):
                    await db.transactional()(pay)(start, has_started)
        self.assertEqual(await db.get_many(self.table, ["debit", "credit"]), [None, None])
        with mock.patch("asyncio.all_tasks", side_effect=AssertionError("an ordinary transaction has searched all tasks")):
            await db.transactional()(pay)(lambda tx: may_go_on.wait(), True)
            self.assertEqual(await db.run(lambda tx: tx.get(self.table, "debit")), b"")
        for task in tasks:
            task.cancel()

    @in_a_loop
    async def test_unfinished_or_cancelled_read_prevents_the_commit(self, db: aio.Tables, between: Any) -> None:
        async def function(tx: aio.TableTransaction, cancels: bool) -> None:
            tx.put(self.table, "k", "")
            reads.append(asyncio.ensure_future(tx.get(self.table, "k")))
            await asyncio.to_thread(wait_until, "the reply is held", lambda: held.caught)
            if cancels:
                reads[-1].cancel()
                await asyncio.wait(reads)

        def is_aborted() -> bool:
            return held.caught[0][1].body[1:9] + ABORT in [frame.body for frame in between.seen(Op.TRANSACTION)]

        reads: list[Any] = []
        for cancels, error in ((False, RuntimeError), (True, seriatim.TransactionLost)):
            held = between.trap(REPLY, proxy.hold)
            with self.assertRaises(error):
                await db.transactional()(function)(cancels)
            between.call(held.release)
            await asyncio.to_thread(wait_until, "the late begin is aborted", is_aborted)
            self.assertIsNone(await db.get(self.table, "k"))

    @in_a_loop
    async def test_cancelled_commit_has_its_pointer(self, db: aio.Tables, between: Any) -> None:
        async def function(tx: aio.TableTransaction) -> None:
            tx.put(self.table, "k", await tx.get(self.table, "k") or "")
            loop, task = asyncio.get_running_loop(), asyncio.current_task()
            between.trap(REPLY, lambda *_: loop.call_soon_threadsafe(task.cancel))

        with self.assertRaises(asyncio.CancelledError) as caught:
            await db.run(function)
        self.assertTrue(await db.settle(caught.exception.__cause__.pointer))

    @in_a_loop
    async def test_task_that_waits_for_the_lock_prevents_the_commit(self, db: aio.Tables, _: Any) -> None:
        async def function(tx: aio.TableTransaction, read: Any, cancels: bool) -> None:
            tx.put(self.table, "debit", "")
            reads.append(asyncio.ensure_future(read(tx)))
            async with tx._lock:
                await asyncio.sleep(0)
                if cancels:
                    reads[-1].cancel()
                    await asyncio.wait(reads)

        reads: list[Any] = []
        for read in (lambda tx: tx.get("t", "k"), lambda tx: tx.scan("t").__anext__()):
            for cancels, error in ((False, RuntimeError), (True, seriatim.TransactionLost)):
                with self.subTest(cancels=cancels), self.assertRaises(error):
                    await db.transactional()(function)(read, cancels)
                await asyncio.gather(*reads, return_exceptions=True)
        self.assertIsNone(await db.get(self.table, "debit"))

    def test_thread_that_waits_for_the_lock_prevents_the_commit(self) -> None:
        def function(tx: Any, read: Any, interrupts: bool) -> None:
            tx.put(self.table, "debit", "")
            tx._lock = mock.MagicMock()
            if interrupts:
                tx._lock.__enter__.side_effect = KeyboardInterrupt
                self.assertRaises(KeyboardInterrupt, read, tx)
            else:
                tx._lock.__enter__.side_effect = lambda: wait_until("it has ended", lambda: tx._ended)
                thread.submit(read, tx)
                wait_until("the read waits", lambda: tx._lock.__enter__.called)

        for read in (lambda tx: tx.get("t", "k"), lambda tx: next(tx.scan("t"))):
            for interrupts, error in ((False, RuntimeError), (True, seriatim.TransactionLost)):
                with self.subTest(interrupts=interrupts), ThreadPoolExecutor(1) as thread:
                    self.assertRaises(error, self.db.transactional()(function), read, interrupts)
        self.assertIsNone(self.db.get(self.table, "debit"))

    def test_unknown_outcome_of_another_transaction_is_wrapped(self) -> None:
        inner, interrupt = UnknownOutcome(7), KeyboardInterrupt()
        interrupt.__cause__ = inner
        with self.assertRaises(seriatim.SeriatimError) as caught:
            self.db.run(mock.Mock(side_effect=inner))
        self.assertRaises(KeyboardInterrupt, self.db.run, mock.Mock(side_effect=interrupt))
        for error in (caught.exception, interrupt.__cause__):
            self.assertEqual((error.outcome, error.retryable, error.__cause__), (seriatim.Outcome.NOT_COMMITTED, False, inner))

    def test_snapshot_is_retried_after_a_retryable_failure(self) -> None:
        between = self.server.proxy(self)
        db = self.open(between.address)
        between.trap(Op.TRANSACTION, proxy.answer(b"\3\0\0\4lost"))
        self.assertRaises(seriatim.TransactionLost, db.snapshot)
        between.trap(Op.TRANSACTION, proxy.answer(b"\3\1\0\4lost"))
        with db.snapshot() as view:
            self.assertIsNone(view.get(self.table, "k"))

    def test_write_past_the_end_of_a_scan_keeps_its_page(self) -> None:
        def function(tx: Any) -> None:
            for _ in tx.scan(self.table, end="z"):
                tx.put(self.table, "z", "")
            self.assertEqual(len(between.seen(Op.TRANSACTION)), 1)

        self.put("a"), self.put("b")
        between = self.server.proxy(self)
        self.open(between.address).run(function)

    def test_interrupted_poll_delivers_each_commit_once(self) -> None:
        def interrupt_each_line() -> None:
            sweep = Sweep(mock.Mock(side_effect=KeyboardInterrupt), ("table_feed", "tables"))
            for _ in sweep:
                follower, commits = self.db.follow(), []
                self.put("k")
                with contextlib.suppress(KeyboardInterrupt), sweep:
                    commits += follower.poll(20)
                self.assertEqual(len(commits + follower.poll() + follower.poll()), 1, sweep.place)

        with ThreadPoolExecutor(1) as thread:
            thread.submit(interrupt_each_line).result()

    def test_handler_that_polls_repeats_and_skips_no_commit(self) -> None:
        sweep = Sweep(lambda: commits.append(next(follower)), ("table_feed",))
        for _ in sweep:
            follower, commits = self.db.follow(), []
            self.put("a"), self.put("b"), self.put("c")
            with sweep:
                polled = follower.poll(20)
            self.put("end")
            keys = [commit.changes[0].key for commit in commits + polled]
            while b"end" not in keys:
                keys.append(next(follower).changes[0].key)
            self.assertEqual(keys, [b"a", b"b", b"c", b"end"], sweep.place)

    def test_interrupted_caller_leaves_commits_to_other_threads(self) -> None:
        def switch_and_interrupt(*_: object) -> None:
            lock.__exit__.side_effect = None
            positions.append(follower.position)
            self.put("second")
            while b"second" not in keys:  # As a thread that has waited for the lock.
                keys.append(next(follower).changes[0].key)
            raise KeyboardInterrupt

        for call in (next, lambda follower: follower.poll(20)):
            follower, lock, keys = self.db.follow(), mock.MagicMock(), []
            positions, lock.__exit__.side_effect = [follower.position], switch_and_interrupt
            self.put("first")
            with self.subTest(call), mock.patch.object(type(follower), "_lock", lock):
                self.assertRaises(KeyboardInterrupt, call, follower)
                self.assertEqual((keys, follower.poll()), ([b"first", b"second"], []))
                self.assertEqual(*positions)

    def test_caller_waits_on_if_another_thread_takes_its_commit(self) -> None:
        def switch(*_: object) -> None:
            lock.__exit__.side_effect = None
            commits.extend(follower.poll())
            self.put("second")

        for call in (lambda follower: [next(follower)], lambda follower: follower.poll(20)):
            follower, lock, commits = self.db.follow(), mock.MagicMock(), []
            lock.__exit__.side_effect = switch
            self.put("first")
            with mock.patch.object(type(follower), "_lock", lock):
                commits.extend(call(follower))
            self.assertEqual([commit.changes[0].key for commit in commits], [b"first", b"second"])

    @in_a_loop
    async def test_interrupted_task_leaves_its_commit(self, db: aio.Tables, _: Any) -> None:
        for call in (aio.Follower.__anext__, lambda follower: follower.poll(20)):
            follower, lock = await db.follow(), mock.MagicMock()
            lock.__aexit__.side_effect = KeyboardInterrupt
            self.put("k")
            with mock.patch.object(follower, "_lock", lock), self.assertRaises(KeyboardInterrupt):
                await call(follower)
            self.assertEqual([commit.changes[0].key for commit in await follower.poll()], [b"k"])

    def test_position_stays_behind_another_threads_fetch(self) -> None:
        def switch_after_read(follower: Any, name: str) -> Any:
            value = object.__getattribute__(follower, name)
            if name.startswith("_") and switches:
                switches.pop()(20)  # Fetches, and delivers nothing.
            return value

        follower = self.db.follow()
        start, switches = follower.position, [follower._wait]
        self.put("k")
        with mock.patch.object(type(follower), "__getattribute__", switch_after_read):
            self.assertEqual((follower.position, switches), (start, []))
