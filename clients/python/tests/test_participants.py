"""Participants and checkpoints, in the cases that the conformance suite cannot express."""

import asyncio
import contextlib
import unittest
from typing import Any

import seriatim
from seriatim import Outcome, State, aio

from .server import Server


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


class Participants(unittest.TestCase):
    def setUp(self) -> None:
        self.server = Server("--dev")
        self.addCleanup(self.server.close)
        self.client = seriatim.connect(self.server.address)
        self.addCleanup(self.client.close)

    def test_a_caught_flush_error_still_prevents_the_commit(self) -> None:
        store = Store(failures=1)
        with self.client.transaction() as tx:
            tx.enlist(store)
            with self.assertRaises(OSError):
                tx.checkpoint()
        self.assertEqual((tx.outcome, store.calls), (Outcome.NOT_COMMITTED, ["flush", "rollback of 1"]))

    def test_keys_from_a_flush_conflict_and_all_versions_go(self) -> None:
        store = Store()
        with self.assertRaises(seriatim.Conflict) as lost, self.client.transaction() as tx:
            tx.enlist(store)
            tx.enlist(store)
            self.assertEqual(tx.checkpoint(), tx.write_pointer)
            self.client.run(lambda other: other.write("declared in flush"))
        self.assertEqual((lost.exception.key, store.calls), ("declared in flush", ["flush", "flush", "rollback of 2"]))
        self.assertIs(self.client.status(tx.write_pointers[0]).state, State.ABORTED)

    def test_a_caught_record_error_is_no_plain_commit(self) -> None:
        with self.assertRaisesRegex(seriatim.CommitRefused, "1 to 64 stores"), self.client.transaction() as tx:
            with contextlib.suppress(seriatim.CommitRefused):
                tx.record({})
        self.assertIs(self.client.status(tx.write_pointer).state, State.ABORTED)

    def test_an_error_after_an_own_commit_is_not_retryable(self) -> None:
        def commit_and_fail(tx: seriatim.Transaction) -> None:
            tx.commit()
            raise seriatim.Unavailable("a later call")

        with self.assertRaises(seriatim.Unavailable) as failed:
            self.client.run(commit_and_fail)
        self.assertEqual((failed.exception.outcome, failed.exception.retryable), (Outcome.COMMITTED, False))

    def test_a_chain_sees_a_batch_that_overlapped_its_commit(self) -> None:
        with self.client.chain(deferred=True) as chain:
            with chain.transaction() as outer:
                chain.run(lambda inner: inner.write("a"))
                outer.record({"bern": b"b=1"})
            self.client.batch_applied(outer.write_pointer)
            self.assertTrue(chain.run(lambda tx: tx.is_visible(outer.write_pointer)))

    def test_wrong_participants_are_refused(self) -> None:
        class Late(Store):
            async def flush(self, tx: Any) -> None:
                self.calls.append("flush")

        with self.assertRaisesRegex(seriatim.WrongType, "async function"), self.client.transaction() as tx:
            with self.assertRaisesRegex(seriatim.WrongType, r"flush\(tx\), which dict lacks"):
                tx.enlist({})
            tx.enlist(Late())
        self.assertIs(tx.outcome, Outcome.NOT_COMMITTED)

    def test_asyncio_accepts_a_blocking_participant(self) -> None:
        store = Store()

        async def main() -> Outcome:
            async with aio.connect(self.server.address) as client, client.transaction() as tx:
                tx.enlist(store)
            return tx.outcome

        self.assertEqual((asyncio.run(main()), store.calls), (Outcome.COMMITTED, ["flush"]))
