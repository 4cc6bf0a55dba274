"""Chains against a real server: a block's outcome is its own, it sees the commit before it, and no transaction leaks."""

import asyncio
import contextlib
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

from proxy import ALWAYS, REPLY, cut

import seriatim
from seriatim import Outcome, State, aio, chain, messages
from seriatim.link import Link
from seriatim.messages import Op
from seriatim.wire import CHAINED

from .fixtures import WithServer, forking

BEGIN, COMMIT, ABORT, CHAINED_BEGIN = (Op.BEGIN, 0), (Op.COMMIT, 0), (Op.ABORT, 0), (Op.BEGIN, CHAINED)


@contextlib.contextmanager
def writes() -> Iterator[list[list[tuple[int, int]]]]:
    """Records the op and the flags of the frames in each write of the blocking client."""
    seen, send = [], Link._send

    def record(link: Link, call: Any) -> None:
        data, frames = b"".join(link._queue), []
        while data:
            frames.append((data[4], data[5]))
            data = data[16 + int.from_bytes(data[:4], "little") :]
        if frames:
            seen.append(frames)
        send(link, call)

    with mock.patch.object(Link, "_send", record):
        yield seen


def write(tx: Any, key: str = "alice") -> int:
    """Two of these conflict unless the second sees the first."""
    tx.write(key)
    return int(tx.write_pointer)


class Chains(WithServer):
    def setUp(self) -> None:
        super().setUp()
        self.patch(chain, "_SPARE_SECONDS_MAX", 600.0)  # A busy machine must not make a spare stale.

    def losing_commit_replies(self, times: int) -> seriatim.Client:
        proxy = self.server.proxy(self)
        proxy.trap(Op.COMMIT + REPLY, cut, times)
        return self.connect(proxy.address)

    def assert_ended(self, commits: int, aborts: int) -> None:
        self.client.abort_after_rollback(
            self.client.run(lambda tx: tx.write_pointer)
        )  # Its commit publishes all earlier ends.
        numbers = self.client.state().numbers
        found = numbers["csn"] - 1, numbers["outcomes"] - numbers["csn"], numbers["open"], numbers["invalid"]
        self.assertEqual(found, (commits, aborts, 0, 0))

    def test_one_write_carries_the_commit_and_the_begin(self) -> None:
        with writes() as seen, self.client.chain() as transactions:
            first = transactions.run(write, retries=0)
            with transactions.transaction() as tx:
                self.assertTrue(tx.is_visible(first))
                write(tx)
        self.assertEqual(seen, [[BEGIN], [COMMIT, CHAINED_BEGIN], [COMMIT, CHAINED_BEGIN], [ABORT]])
        self.assert_ended(2, 1)

    def test_chained_transaction_has_the_label(self) -> None:
        with self.client.chain(label="import") as transactions:
            transactions.run(write)
            with self.assertRaises(seriatim.Conflict) as raised, self.client.transaction() as loser:
                write(loser)
                transactions.run(write)
        self.assertEqual(raised.exception.label, "import")

    def test_conflict_rolls_back_and_aborts_the_spare(self) -> None:
        undone = []
        with self.client.chain() as transactions:
            with self.assertRaises(seriatim.Conflict), transactions.transaction() as tx:
                tx.on_rollback(lambda: undone.append(True))
                write(tx)
                self.client.run(write)
            self.assertEqual((undone, tx.outcome), ([True], Outcome.NOT_COMMITTED))
            self.assert_ended(1, 2)

    def test_refused_begin_does_not_fail_the_commit(self) -> None:
        refused = messages.begin(messages.Begin(timeout=0), None)
        with self.client.chain() as transactions:
            with transactions.transaction() as tx, mock.patch.object(messages, "begin", return_value=refused):
                write(tx)
                tx.commit()
            self.assertEqual(tx.outcome, Outcome.COMMITTED)
            transactions.run(write, retries=0)
        self.assert_ended(2, 1)

    def test_next_sees_a_commit_whose_reply_was_lost(self) -> None:
        with self.losing_commit_replies(1).chain() as transactions:
            first = transactions.run(write, retries=0)
            self.assertTrue(transactions.run(lambda tx: tx.is_visible(first)))

    def test_commit_in_doubt_is_unknown(self) -> None:
        client = self.losing_commit_replies(ALWAYS)
        with client.chain() as transactions, transactions.transaction() as tx:
            write(tx)
            self.assertRaises(seriatim.UnknownOutcome, tx.commit, timeout=1)
        self.assertEqual((tx.outcome, self.client.settle(tx.write_pointer).state), (Outcome.UNKNOWN, State.COMMITTED))

    def test_abort_lost_with_its_connection_is_resent(self) -> None:
        def blocking(address: str) -> None:
            with self.connect(address).chain() as transactions:
                for _ in range(2):
                    transactions.run(write)

        async def tasks(address: str) -> None:
            async with await aio.connect(address) as client, client.chain() as transactions:
                for _ in range(2):
                    async with transactions.transaction() as tx:
                        write(tx)

        for run in (blocking, lambda address: asyncio.run(tasks(address))):
            proxy = self.server.proxy(self)
            abort = proxy.trap(Op.ABORT, cut)
            # The second block finds its spare stale, and aborts it along with its own begin.
            with mock.patch.object(chain, "_SPARE_SECONDS_MAX", 0.0):
                run(proxy.address)
            self.client.run(write)  # Its commit publishes all earlier ends.
            self.assertEqual((len(abort.caught), self.client.state().numbers["open"]), (1, 0))

    def test_stale_spare_is_replaced(self) -> None:
        with mock.patch.object(chain, "_SPARE_SECONDS_MAX", 0.0), self.client.chain() as transactions:
            transactions.run(write)
            self.client.run(write)
            transactions.run(write, retries=0)
        self.assert_ended(3, 2)

    def test_end_without_a_server_raises_nothing(self) -> None:
        with self.client.chain() as transactions:
            transactions.run(write)
            self.client._timeout = 0.1  # Only now: a busy machine must not fail the run.
            self.server.kill()

    def test_chain_works_only_in_its_block(self) -> None:
        transactions = self.client.chain()
        self.assertRaises(RuntimeError, transactions.transaction)
        with contextlib.ExitStack() as later:
            with transactions:
                write(later.enter_context(transactions.transaction()))
        self.assertRaises(RuntimeError, transactions.run, write)
        self.assert_ended(1, 0)

    def test_forked_child_leaves_the_spare_to_its_parent(self) -> None:
        with self.client.chain() as transactions:
            transactions.run(write)
            with forking():
                child = os.fork()
            if child == 0:
                try:
                    transactions.run(lambda tx: write(tx, "bob"), retries=0)
                    transactions.__exit__()
                finally:
                    os._exit(0)
            os.waitpid(child, 0)
            transactions.run(write, retries=0)
        self.assert_ended(3, 2)

    def test_threads_with_their_own_chains_share_a_client(self) -> None:
        def work(key: str) -> None:
            with self.client.chain() as transactions:
                for _ in range(50):
                    transactions.run(lambda tx: write(tx, key), retries=0)

        with ThreadPoolExecutor(4) as threads:
            list(threads.map(work, "abcd"))
        self.assertEqual(self.client.state().numbers["csn"], 200)

    def test_tasks_use_every_spare_but_the_last(self) -> None:
        async def work(client: aio.Client, key: str) -> None:
            async def last(tx: aio.Transaction) -> int:
                return write(tx, key)

            async with client.chain() as transactions:
                for _ in range(9):
                    async with transactions.transaction() as tx:
                        write(tx, key)
                await transactions.run(last, retries=0)

        async def main() -> None:
            async with aio.connect(self.server.address) as client:
                await asyncio.gather(*(work(client, key) for key in "abcd"))

        asyncio.run(main())
        self.assert_ended(40, 4)

    def test_cancelled_commit_aborts_the_spare(self) -> None:
        async def work(client: aio.Client) -> None:
            async with client.chain() as transactions, transactions.transaction() as tx:
                write(tx)
                task = asyncio.current_task()
                assert task is not None
                asyncio.get_running_loop().call_soon(task.cancel)

        async def main() -> None:
            async with aio.connect(self.server.address) as client:
                with self.assertRaises(asyncio.CancelledError):
                    await asyncio.ensure_future(work(client))
                await client.ping()  # The spare has begun by now.
                await client.ping()  # The server has read its abort.

        asyncio.run(main())
        self.assert_ended(1, 1)
