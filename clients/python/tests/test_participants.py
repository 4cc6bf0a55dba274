"""Participants and checkpoints, in the cases that the conformance suite cannot express."""

import asyncio
import time
from typing import Any
from unittest import mock

from proxy import ALWAYS, REPLY, hold

import seriatim
from seriatim import Outcome, State, aio
from seriatim.messages import Op
from seriatim.session import Session

from .fixtures import WithServer, with_tasks


class Store:
    def __init__(self, failures: int = 0) -> None:
        self.calls: list[str] = []
        self._failures = failures

    def flush(self, tx: Any) -> Any:
        self.calls.append("flush")
        tx.write("declared in flush")
        if self._failures:
            self._failures -= 1
            raise OSError("the disk is full")

    def rollback(self, tx: Any) -> None:
        self.calls.append(f"rollback of {len(tx.write_pointers)}")


class Participants(WithServer):
    def test_a_caught_flush_error_still_prevents_the_commit(self) -> None:
        store = Store(failures=1)
        with self.assertRaisesRegex(RuntimeError, "flush has failed"), self.client.transaction() as tx:
            tx.enlist(store)
            with self.assertRaises(OSError):
                tx.checkpoint()
        self.assertEqual((tx.outcome, store.calls), (Outcome.NOT_COMMITTED, ["flush", "rollback of 1"]))

    def test_an_explicit_commit_after_a_failed_flush_is_refused(self) -> None:
        with self.assertRaisesRegex(RuntimeError, "flush has failed"), self.client.transaction() as tx:
            tx.enlist(Store(failures=1))
            with self.assertRaises(OSError):
                tx.commit()
            tx.commit()
        self.assertIs(self.client.status(tx.write_pointer).state, State.INVALID)

    def test_a_second_abort_keeps_remaining_writes_invisible(self) -> None:
        for deferred in (False, True):
            store = Store()
            with self.subTest(deferred=deferred), self.client.transaction(deferred=deferred) as tx:
                tx.enlist(store)
                tx.checkpoint()
                with mock.patch.object(store, "calls", None), self.assertLogs("seriatim"):  # The rollback fails.
                    self.assertIs(tx.abort().state, State.INVALID)
                self.assertIs(tx.abort().state, State.INVALID)

    def test_an_abort_after_an_unknown_outcome_settles_and_rolls_back(self) -> None:
        store = Store()
        with self.client.transaction() as tx:
            tx.enlist(store)
            with mock.patch.object(Session, "commit", side_effect=seriatim.UnknownOutcome(tx.write_pointer)):
                self.assertRaises(seriatim.UnknownOutcome, tx.commit)
            self.assertEqual((tx.abort().state, store.calls), (State.ABORTED, ["flush", "rollback of 1"]))

    @with_tasks
    async def test_a_commit_that_outlasts_its_block_fails(self, client: aio.Client) -> None:
        flushing, rolling_back = asyncio.Event(), asyncio.Event()

        class Slow:
            async def flush(self, tx: Any) -> None:
                flushing.set()
                await rolling_back.wait()

            async def rollback(self, tx: Any) -> None:
                rolling_back.set()
                await asyncio.wait([straggler])

        with self.assertRaises(KeyError):
            async with client.transaction() as tx:
                tx.enlist(Slow())
                straggler = asyncio.ensure_future(tx.commit())
                await flushing.wait()
                raise KeyError
        self.assertIsInstance(straggler.exception(), RuntimeError)
        self.assert_state(tx, State.INVALID)  # The flush may have written after the rollback.

    def test_abort_keeps_to_its_timeout(self) -> None:
        proxy = self.server.proxy(self)
        proxy.trap((Op.ABORT + REPLY, Op.STATUS + REPLY), hold, ALWAYS)
        with seriatim.connect(proxy.address, timeout=60) as client, client.transaction() as tx:
            tx.enlist(Store())
            start = time.monotonic()
            self.assertRaises(seriatim.Unavailable, tx.abort, timeout=0.05)
        self.assertLess(time.monotonic() - start, 30)

    def test_keys_from_a_flush_conflict_and_all_versions_go(self) -> None:
        store = Store()
        with self.assertRaises(seriatim.Conflict) as lost, self.client.transaction() as tx:
            tx.enlist(store)
            tx.enlist(store)
            self.assertEqual(tx.checkpoint(), tx.write_pointer)
            self.client.run(lambda other: other.write("declared in flush"))
        self.assertEqual((lost.exception.key, store.calls), ("declared in flush", ["flush", "flush", "rollback of 2"]))
        self.assert_state(tx, State.ABORTED)

    def test_an_error_after_an_own_commit_is_not_retryable(self) -> None:
        def commit_and_fail(tx: seriatim.Transaction) -> None:
            tx.commit()
            raise seriatim.Unavailable("a later call")

        for retries in (10, 0):
            with self.assertRaises(seriatim.Unavailable) as failed:
                self.client.run(commit_and_fail, retries=retries)
            self.assertEqual((failed.exception.outcome, failed.exception.retryable), (Outcome.COMMITTED, False))

    def test_a_chain_sees_a_batch_that_overlapped_its_commit(self) -> None:
        with self.client.chain(deferred=True) as chain:
            with chain.transaction() as outer:
                chain.run(lambda inner: inner.write("a"))
                outer.record({"bern": b"b=1"})
            self.client.batch_applied(outer.write_pointer)
            self.assertTrue(chain.run(lambda tx: tx.is_visible(outer.write_pointer)))

    def test_a_failed_settle_leaves_the_outcome_unknown(self) -> None:
        self.client.close()
        with self.assertRaises(seriatim.Unavailable) as failed:
            self.client.settle(1)
        self.assertIs(failed.exception.outcome, Outcome.UNKNOWN)

    def test_wrong_participants_are_refused(self) -> None:
        class Late(Store):
            async def flush(self, tx: Any) -> None:
                self.calls.append("flush")

        with self.assertRaisesRegex(seriatim.WrongType, "async function"), self.client.transaction() as tx:
            with self.assertRaisesRegex(seriatim.WrongType, r"flush\(tx\), which dict lacks"):
                tx.enlist({})
            tx.enlist(Late())
        self.assertIs(tx.outcome, Outcome.NOT_COMMITTED)

    @with_tasks
    async def test_asyncio_accepts_a_blocking_participant(self, client: aio.Client) -> None:
        store = Store()
        async with client.transaction() as tx:
            tx.enlist(store)
        self.assertEqual((tx.outcome, store.calls), (Outcome.COMMITTED, ["flush"]))
