"""Job queues, as far as the conformance suite cannot see them. A proxy answers every transaction in the server's place."""

from __future__ import annotations

import asyncio
import signal
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

import proxy
from kit import wait_until

import seriatim
from seriatim import InvalidArgument, Job, WrongType, aio, table_worker
from seriatim.messages import Op
from seriatim.table_messages import ABORT, COMMIT, GET, LEASE
from seriatim.wire import Reader, u64

from .test_tables import WithTables

POINTER = u64(7)
NO_JOB = b"\0" + POINTER + b"\0"
LEASED, GIVEN_UP = (b"\0" + POINTER + kind + b"\3key\0037-0\2\4mail" for kind in (b"\1", b"\2"))
STORE_FAILED, FORBIDDEN = b"\6\0\0\4down", b"\x09\0\0\2no"


class Jobs(WithTables):
    def setUp(self) -> None:
        self.leases: list[bytes] = []
        """The replies to the next leases. After them, no job is due."""
        self.row = b"\1\4mail"
        self.requests: list[tuple[int, bytes]] = []
        """The op of each request, and its body from the action on."""
        self.between = self.server.proxy(self)
        self.between.trap((Op.TRANSACTION, Op.EXTENDED_TRANSACTION), self.answer, proxy.ALWAYS)
        self.db = self.open(self.between.address)

    def answer(self, connection: proxy.Connection, frame: proxy.Frame) -> None:
        request = Reader(frame.body)
        if not request.u64():
            request.u8(), request.varint(), request.varint(), request.varint(), request.text()
        body = request.rest()
        if body != ABORT:
            self.requests.append((frame.op, body))
        if body.startswith(LEASE):
            reply = self.leases.pop(0) if self.leases else NO_JOB
        else:
            reply = b"\0" + POINTER + {GET: self.row, COMMIT: b"\1"}.get(body[:1], b"")
        proxy.answer(reply)(connection, frame)

    def work_in_a_task(self, *given: Any, **options: Any) -> None:
        async def main() -> None:
            async with aio.open_tables(self.between.address) as db:
                await db.work(*given, **options)

        asyncio.run(asyncio.wait_for(main(), 20))

    def test_bad_arguments_are_refused_before_a_request(self) -> None:
        for options in ({"lease": 0}, {"lease": 1e30}, {"attempts": 0}, {"idle": float("nan")}, {"timeout": -1}):
            self.assertRaisesRegex(InvalidArgument, next(iter(options)), self.db.work, "q", print, **options)
            self.assertRaises(InvalidArgument, self.work_in_a_task, "q", mock.AsyncMock(), **options)
        for functions in ([None], [print, "save"], [asyncio.sleep], [print, asyncio.sleep]):
            self.assertRaises(WrongType, self.db.work, "q", *functions)
        self.assertRaisesRegex(InvalidArgument, "queue name", self.db.work, "q" * 256, print)
        self.assertRaisesRegex(InvalidArgument, "queue name", self.db.enqueue, "q" * 256, "mail")
        self.assertRaisesRegex(InvalidArgument, "delay", self.db.enqueue, "q", "mail", delay=-1)
        self.assertRaisesRegex(WrongType, "payload", self.db.enqueue, "q", {})
        self.assertRaisesRegex(InvalidArgument, "tx.enqueue", self.db.run, lambda _: self.db.enqueue("q", "mail"))
        self.assertRaisesRegex(InvalidArgument, "db.work", self.db.run, lambda _: self.db.work("q", print))
        self.assertEqual(self.requests, [])

    def test_enqueue_travels_in_an_extended_request(self) -> None:
        self.db.enqueue("q", "mail", delay=0.1)
        self.assertEqual(self.requests, [(Op.EXTENDED_TRANSACTION, b"\0\6\1q\4mail\x64"), (Op.TRANSACTION, COMMIT)])

    def test_both_workers_lease_and_then_delete_and_save(self) -> None:
        def save(tx: Any, result: str) -> None:
            tx.put("t", "k", result)

        lease = [(Op.EXTENDED_TRANSACTION, b"\x0a\1q\x64\0"), (Op.TRANSACTION, COMMIT)]
        finish = [(Op.TRANSACTION, b"\1\1q\1\3key"), (Op.TRANSACTION, b"\4\1\1q\3key\0\1t\1k\4sent")]
        for work, function in ((self.db.work, mock.Mock), (self.work_in_a_task, mock.AsyncMock)):
            self.leases, self.requests, perform = [LEASED], [], function(return_value="sent")
            work("q", perform, function(side_effect=save, return_value=None), lease=0.1, attempts=None, idle=0)
            perform.assert_called_once_with(Job(id="7-0", payload=b"mail", attempt=2))
            self.assertEqual(self.requests, lease + finish + lease)

    def test_worker_logs_passing_failures_and_goes_on(self) -> None:
        for work, function in ((self.db.work, mock.Mock), (self.work_in_a_task, mock.AsyncMock)):
            self.leases, self.row = [STORE_FAILED, STORE_FAILED, GIVEN_UP, LEASED, LEASED, STORE_FAILED, FORBIDDEN], b"\0"
            perform, save = function(side_effect=[LookupError, None]), function()
            with self.assertLogs("seriatim") as logs, mock.patch.object(table_worker, "_random_pause", return_value=0.001):
                self.assertRaises(seriatim.Forbidden, work, "q", perform, save, idle=0)
            expected = ["cannot lease", "given up", "LookupError", "taken over", "cannot lease"]
            self.assertEqual(len(logs.output), len(expected), logs.output)
            for line, words in zip(logs.output, expected):
                self.assertIn(words, line)
            save.assert_not_called()

    def test_exception_of_a_signal_handler_ends_the_worker(self) -> None:
        def handler(number: int, frame: Any) -> None:
            raise LookupError

        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, handler))
        self.leases = [LEASED]
        self.assertRaises(LookupError, self.db.work, "q", lambda _: signal.raise_signal(signal.SIGUSR1), idle=0)

    def test_independent_worker_performs_outside_the_caller(self) -> None:
        self.leases, used = [LEASED], []
        perform = self.db.transactional()(lambda tx, job: used.append(tx))
        self.db.run(lambda tx: (used.append(tx), self.db.work("q", perform, idle=0, independent=True)))
        self.assertIsNot(used[0], used[1])

    def test_close_ends_the_pause_of_both_workers(self) -> None:
        tasks = aio.open_tables(self.between.address)
        for db, work, close in (
            (self.db, lambda: self.db.work("q", print), self.db.close),
            (tasks, lambda: asyncio.run(tasks.work("q", mock.AsyncMock())), lambda: asyncio.run(tasks.close())),
        ):
            with mock.patch.object(table_worker, "_random_pause", return_value=60), ThreadPoolExecutor(1) as thread:
                working = thread.submit(work)
                wait_until("the worker pauses", lambda db=db: db._keeper().sleepers)
                close()
                self.assertIsNone(working.result(20))

    def test_cancellation_in_perform_ends_the_worker(self) -> None:
        async def perform(job: Job) -> None:
            asyncio.current_task().cancel()
            await asyncio.Event().wait()

        self.leases = [LEASED]
        self.assertRaises(asyncio.CancelledError, self.work_in_a_task, "q", perform, idle=0)
