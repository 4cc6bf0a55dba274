"""How a transaction ends, in the cases that the conformance suite cannot express."""

import asyncio
import contextlib
import pickle
import re
import threading
import time
from pathlib import Path
from typing import Any
from unittest import mock

import seriatim
from seriatim import State, aio
from seriatim.session import Session

from .fixtures import WithServer, with_tasks


def later(seconds: float) -> Any:
    """Moves the client's clock."""
    now = time.monotonic
    return mock.patch("time.monotonic", lambda: now() + seconds)


class Ends(WithServer):
    def test_a_block_cut_off_in_a_write_is_invalid(self) -> None:
        def fail(error: BaseException, state: State) -> None:
            with self.subTest(error=error, cause=error.__cause__, context=error.__context__):
                with self.assertRaises(type(error)), self.client.transaction() as tx:
                    tx.on_rollback({tx.write_pointer: 1}.clear)
                    raise error
                self.assert_state(tx, state)

        fail(KeyError(), State.ABORTED)
        of_drivers = type("ReadTimeout", (Exception,), {})(), RuntimeError("Command timed out"), ConnectionResetError()
        for error in (TimeoutError(), KeyboardInterrupt(), *of_drivers):
            fail(error, State.INVALID)
        for link in ("__cause__", "__context__"):
            wrapper = KeyError()
            setattr(wrapper, link, TimeoutError())
            fail(wrapper, State.INVALID)
        fail(ExceptionGroup("tasks", [KeyError(), TimeoutError()]), State.INVALID)

    def test_first_example_leaves_nothing_after_a_conflict(self) -> None:
        page = (Path(__file__).parents[3] / "clients/python/SEQUENCER.md").read_text()
        code = re.findall(r"```python\n(.*?)```", page.partition("## Transactions\n")[2], re.DOTALL)[0]
        example: dict[str, Any] = {"print": lambda *_: None}
        exec(code.replace("127.0.0.1:7600", self.server.address), example)
        self.addCleanup(example["client"].close)
        attempts, write = [], seriatim.Transaction.write

        def lose_once(tx: seriatim.Transaction, key: str) -> None:
            write(tx, key)
            attempts.append(tx.id)
            if len(attempts) == 1:
                self.client.run(lambda winner: write(winner, key))

        with mock.patch.object(seriatim.Transaction, "write", lose_once):
            example["pay"]("alice", 1)
        self.assertEqual([self.client.status(each).state for each in attempts], [State.ABORTED, State.COMMITTED])
        self.assertEqual(list(example["rows"]["alice"].values()), [10, 11])
        self.assertFalse(self.client.register_store("coins"), "the example has registered its store")

    @with_tasks
    async def test_a_task_that_was_given_the_pointer_prevents_an_abort(self, client: aio.Client) -> None:
        unrelated = asyncio.ensure_future(asyncio.Event().wait())
        for is_awaited, state in ((False, State.INVALID), (True, State.ABORTED)):
            arrives = asyncio.Event()
            with self.assertRaises(KeyError):
                async with client.transaction() as tx:
                    await tx.on_rollback({tx.write_pointer: 1}.clear)
                    write = asyncio.ensure_future(arrives.wait())
                    if is_awaited:
                        arrives.set()
                        await write
                    raise KeyError
            self.assert_state(tx, state)
        unrelated.cancel()

    def test_an_ended_pointer_allows_no_abort_by_id_or_by_rollbacks(self) -> None:
        for abort in (lambda tx: self.client.abort_after_rollback(tx.id), lambda tx: tx.abort_after_rollback()):
            with self.client.transaction() as tx:
                tx.on_rollback(lambda: None)
                versions = {tx.write_pointer: 1}
                tx.invalidate()
                versions.pop(tx.write_pointer, None)
                self.assertIs(abort(tx).state, State.INVALID)

    def test_a_removed_store_is_not_registered_again(self) -> None:
        self.client.register_store("bern")
        self.client.remove_store("bern")
        self.client.run(lambda tx: tx.on_rollback(lambda: None))
        self.assertEqual([self.client.remove_store(name) for name in ("bern", "unregistered participants")], [False, True])

    def test_a_cancelled_flush_is_invalid(self) -> None:
        class Slow:
            async def flush(self, tx: Any) -> None:
                asyncio.current_task().cancel()
                await asyncio.Event().wait()

            def rollback(self, tx: Any) -> None:
                pass

        async def main() -> int:
            async with aio.connect(self.server.address) as client:
                with self.assertRaises(asyncio.CancelledError):
                    async with client.transaction() as tx:
                        tx.enlist(Slow())
            return tx.id

        self.assertIs(self.client.status(asyncio.run(main())).state, State.INVALID)

    @with_tasks
    async def test_a_task_that_outlasts_its_block_stays_invisible(self, client: aio.Client) -> None:
        arrives = asyncio.Event()

        async def write(tx: aio.Transaction) -> int:
            version = tx.write_pointer
            await arrives.wait()
            return version

        async def fail() -> None:
            raise KeyError

        with self.assertRaises(KeyError):
            async with client.transaction() as tx:
                await tx.on_rollback(lambda: None)
                late = asyncio.ensure_future(write(tx))
                await asyncio.gather(late, fail())
        arrives.set()
        version = await late
        self.client.run(lambda tx: tx.write("other"))
        self.assertFalse(self.client.snapshot().is_visible(version))

    def test_a_thread_that_outlasts_an_abort_stays_invisible(self) -> None:
        taken, arrives = threading.Event(), threading.Event()
        with self.client.transaction() as tx:
            writer = threading.Thread(target=lambda: (tx.write_pointer, taken.set(), arrives.wait()))
            writer.start()
            taken.wait()
            status = tx.abort_after_rollback()
        arrives.set()
        writer.join()
        self.assertIs(status.state, State.INVALID)

    def test_an_ended_pointer_still_names_its_transaction(self) -> None:
        with self.client.transaction() as tx:
            tx.write("alice")
        self.assertIs(self.client.status(tx.write_pointer).state, State.COMMITTED)
        self.assertIs(self.client.settle(pickle.loads(pickle.dumps(tx.write_pointer))).state, State.COMMITTED)
        self.assertFalse(self.client.snapshot().is_visible(tx.write_pointer))

    def test_a_removal_under_an_ended_pointer_allows_no_abort(self) -> None:
        with self.client.transaction() as tx:
            versions = {tx.write_pointer: 1}
            tx.invalidate()
            versions.pop(tx.write_pointer, None)
            self.assertIs(self.client.abort_after_rollback(tx.write_pointer).state, State.INVALID)
            self.assertIs(tx.abort_after_rollback().state, State.INVALID)

    def test_an_abort_by_id_exposes_no_write(self) -> None:
        with self.assertRaises(seriatim.NotInProgress), self.client.transaction() as tx:
            self.assertIs(self.client.abort(tx.write_pointer).state, State.INVALID)
        self.assertIs(self.client.abort_after_rollback(tx.id).state, State.ABORTED)

    @with_tasks
    async def test_an_end_that_was_not_awaited_is_no_commit(self, client: aio.Client) -> None:
        for end in (lambda tx: tx.abort(), lambda tx: tx.invalidate(), lambda tx: tx.record({"bern": b""})):
            with self.assertRaisesRegex(RuntimeError, "await every call"):
                async with client.transaction(deferred=True) as tx:
                    end(tx).close()
            self.assert_state(tx, State.ABORTED)

    def test_a_caught_error_of_record_is_no_commit(self) -> None:
        released = memoryview(b"writes")
        released.release()
        for kind, message, deferred, record in (
            (seriatim.CommitRefused, "1 to 64 stores", False, lambda tx: tx.record({})),
            (seriatim.WrongType, "writes", True, lambda tx: tx.record({"bern": "text"})),
            (seriatim.WrongType, "timeout", True, lambda tx: tx.record({"bern": b""}, timeout="1")),
            (ValueError, "released", True, lambda tx: tx.record({"bern": released})),
        ):
            with self.assertRaisesRegex(kind, message), self.client.transaction(deferred=deferred) as tx:
                self.assertRaises(kind, record, tx)
            self.assert_state(tx, State.ABORTED)

    @with_tasks
    async def test_a_tasks_caught_error_of_record_is_no_commit(self, client: aio.Client) -> None:
        with self.assertRaises(seriatim.WrongType):
            async with client.transaction(deferred=True) as tx:
                with contextlib.suppress(seriatim.WrongType):
                    await tx.record({"bern": b""}, timeout="1")
        self.assert_state(tx, State.ABORTED)

    def test_a_result_after_an_own_abort_may_be_too_old(self) -> None:
        with self.assertRaises(seriatim.SnapshotTooOld), contextlib.ExitStack() as clock, self.client.transaction() as tx:
            self.client.invalidate(tx.id)
            clock.enter_context(later(61))
            tx.abort()

    def test_a_pickled_snapshot_expires(self) -> None:
        with self.client.transaction() as tx:
            pass
        copy = pickle.loads(pickle.dumps(tx.snapshot))
        self.assertTrue(copy.is_visible(0))
        with later(61):
            self.assertRaises(seriatim.SnapshotTooOld, copy.is_visible, 0)

    def test_a_pickled_client_needs_no_placeholder(self) -> None:
        self.client.register_store("bern")
        with pickle.loads(pickle.dumps(self.client)) as copy, mock.patch.object(Session, "register_store") as register:
            copy.run(lambda tx: tx.on_rollback(lambda: None))
        register.assert_not_called()
