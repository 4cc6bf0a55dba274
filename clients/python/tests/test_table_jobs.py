"""Job queues, as far as the conformance suite cannot see them: arguments, threads, signals, cancellations and outages."""

import asyncio
import contextvars
import itertools
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

import proxy
from kit import wait_until

import seriatim
from seriatim import InvalidArgument, Job, WrongType, aio, table_jobs, table_worker, tables
from seriatim.link import Link
from seriatim.messages import Op

from .test_tables import WithTables, in_a_loop

STORE_FAILED, FORBIDDEN = b"\6\0\0\4down", b"\x09\0\0\2no"
TAKE, RENEW, LEAVE = 0, 1, 5


def sent(between: proxy.Proxy[Any], action: int) -> int:
    return sum(frame.body[0] == action for frame in between.seen(Op.WORKER))


class Jobs(WithTables):
    def setUp(self) -> None:
        super().setUp()
        pauses = mock.patch.object(table_worker, "_random_pause", return_value=0.001)
        pauses.start()
        self.addCleanup(pauses.stop)

    def save(self, tx: Any, result: object) -> None:
        tx.add(f"{self.table} effects", "saved", 1)

    async def save_in_a_task(self, tx: Any, result: object) -> None:
        self.save(tx, result)

    def saves(self) -> int:
        return self.db.counter(f"{self.table} effects", "saved")

    def attempts_at_due_jobs(self) -> list[int]:
        jobs: list[Job] = []
        self.db.work(self.table, jobs.append, idle=0)
        return [job.attempt for job in jobs]

    def handle(self, handler: Any) -> None:
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, handler))

    def test_bad_arguments_are_refused_before_a_request(self) -> None:
        between = self.server.proxy(self)
        db, tasks = self.open(between.address), aio.open_tables(between.address)
        between.frames.clear()
        bad = {"lease": 1e30, "attempts": 0, "idle": float("nan"), "timeout": -1, "concurrency": 0, "time_limit": 0}
        for name, value in (*bad.items(), ("lease", 0), ("retry_pause", 0)):
            self.assertRaisesRegex(InvalidArgument, name, db.work, "q", print, **{name: value})
            self.assertRaises(InvalidArgument, asyncio.run, tasks.work("q", mock.AsyncMock(), **{name: value}))
        for functions in ([None], [print, "save"], [asyncio.sleep], [print, asyncio.sleep]):
            self.assertRaises(WrongType, db.work, "q", *functions)
        self.assertRaisesRegex(InvalidArgument, "queue name", db.work, "q" * 256, print)
        self.assertRaisesRegex(InvalidArgument, "queue name", db.enqueue, "q" * 256, "mail")
        self.assertRaisesRegex(InvalidArgument, "delay", db.enqueue, "q", "mail", delay=-1)
        self.assertRaisesRegex(InvalidArgument, "limit", db.failed_jobs, "q", limit=-1)
        self.assertRaisesRegex(WrongType, "payload", db.enqueue, "q", {})
        self.assertRaisesRegex(WrongType, "ID", db.cancel_job, "q", 7)
        for call in ("enqueue", "cancel_job", "retry_job"):
            self.assertRaisesRegex(InvalidArgument, "call tx", db.run, lambda _, call=call: getattr(db, call)("q", "5-0"))
        self.assertRaisesRegex(InvalidArgument, "independent", db.run, lambda _: db.work("q", print))
        self.assertEqual(between.frames, [])

    def test_ids_grow_although_the_clock_goes_back(self) -> None:
        ids = [table_jobs.new_id()]
        with mock.patch.object(time, "time_ns", return_value=0):
            ids.append(table_jobs.new_id())
        first, second = (int(each.partition("-")[0]) for each in ids)
        self.assertEqual(second, first + 1)

    def test_failed_jobs_are_read_in_pages(self) -> None:
        ids = [self.db.enqueue(self.table, "mail") for _ in range(3)]
        with self.assertLogs("seriatim") as logs:
            self.db.work(self.table, lambda job: {}[job.id], attempts=1, idle=0)
        self.assertIn("given up", logs.output[1])
        with mock.patch.object(table_jobs, "FAILED_JOBS", 2):
            failed = self.db.failed_jobs(self.table, limit=None)
        self.assertEqual([job.id for job in failed], ids)
        self.assertRegex(failed[0].error, rf"^KeyError: '{ids[0]}'\nTraceback.*\n.*test_table_jobs.py")
        self.assertAlmostEqual(failed[0].failed_at, time.time(), delta=60)
        self.assertEqual(self.db.failed_jobs(self.table, limit=0), [])

    def test_only_the_new_options_leave_the_callers_thread(self) -> None:
        variable, seen = contextvars.ContextVar[str]("request"), []
        variable.set("inherited")

        def note(*_: object) -> None:
            seen.append((threading.current_thread().daemon, variable.get()))

        for options in ({}, {"time_limit": 60}, {"concurrency": 2}):
            self.db.enqueue(self.table, "mail")
            self.db.work(self.table, note, note, idle=0, **options)
        self.assertEqual(seen, [(False, "inherited")] * 2 + [(True, "inherited")] * 4)

    def test_overdue_job_on_the_callers_thread_is_saved(self) -> None:
        def perform(job: Job) -> None:
            wait_until("the worker warns", lambda: any("pass `time_limit`" in line for line in logs.output))
            self.assertIn("time limit", self.db.failed_jobs(self.table)[0].error)

        self.db.enqueue(self.table, "mail")
        with mock.patch.object(table_worker, "_TIME_LIMIT_SECONDS", 0), self.assertLogs("seriatim") as logs:
            self.db.work(self.table, perform, self.save, lease=0.3, attempts=1, idle=0)
        self.assertEqual((self.saves(), self.db.failed_jobs(self.table)), (1, []))

    def test_worker_logs_the_first_of_consecutive_failures(self) -> None:
        between = self.server.proxy(self)
        between.trap(Op.WORKER, proxy.answer(STORE_FAILED), 3)
        between.trap(Op.WORKER, proxy.answer(FORBIDDEN))
        with self.assertLogs("seriatim") as logs:
            self.assertRaises(seriatim.Forbidden, self.open(between.address).work, self.table, print, concurrency=2)
        self.assertEqual(len(logs.output), 1)

    def test_worker_keeps_its_result_through_an_outage(self) -> None:
        between, perform = self.server.proxy(self), mock.Mock()
        between.trap(Op.JOB_TRANSACTION, proxy.answer(STORE_FAILED), 3)
        self.db.enqueue(self.table, "mail")
        with self.assertLogs("seriatim"):
            self.open(between.address).work(self.table, perform, self.save, idle=0)
        self.assertEqual((perform.call_count, self.saves()), (1, 1))

    def test_outage_of_another_database_fails_a_save(self) -> None:
        self.db.enqueue(self.table, "mail")
        with self.assertLogs("seriatim"):
            self.db.work(self.table, id, mock.Mock(side_effect=seriatim.Unavailable("other \udc80")), attempts=1, idle=0)
        self.assertIn("Unavailable: other", self.db.failed_jobs(self.table)[0].error)

    def test_signal_handler_stops_a_waiting_worker(self) -> None:
        between, main = self.server.proxy(self), threading.get_ident()
        db = self.open(between.address)
        self.handle(lambda *_: db.stop_workers())

        def signal_after(connection: proxy.Connection, frame: proxy.Frame) -> None:
            connection.send(frame)
            signal.pthread_kill(main, signal.SIGUSR1)

        between.trap(Op.WORKER, signal_after)
        db.work(self.table, print)
        self.assertEqual((sent(between, TAKE), sent(between, LEAVE)), (1, 1))

    def test_stopped_worker_releases_a_job_that_arrives_late(self) -> None:
        between, perform = self.server.proxy(self), mock.Mock()
        db = self.open(between.address)
        between.trap(Op.WORKER + proxy.REPLY, lambda connection, frame: (db.stop_workers(), connection.send(frame)))
        self.db.enqueue(self.table, "mail")
        db.work(self.table, perform)
        self.assertEqual((perform.call_count, self.attempts_at_due_jobs()), (0, [1]))

    def test_outage_delays_a_stop_only_by_the_clients_timeout(self) -> None:
        between, start = self.server.proxy(self), time.monotonic()
        with seriatim.open_tables(between.address, timeout=0.5) as db:
            between.trap(Op.WORKER, lambda connection, frame: (between.go_down(connection, frame), db.stop_workers()))
            db.work(self.table, print)
        self.assertLess(time.monotonic() - start, table_worker.WAIT_SECONDS_MAX)

    def test_stopped_worker_does_not_repeat_a_lost_take(self) -> None:
        between = self.server.proxy(self)
        db = self.open(between.address)
        between.trap(Op.WORKER, lambda connection, frame: (db.stop_workers(), connection.close()))
        db.work(self.table, print)
        self.assertEqual(sent(between, TAKE), 1)

    def test_many_waiting_threads_leave_the_interpreter_free(self) -> None:
        between, threads = self.server.proxy(self), 400
        db = self.open(between.address)
        with ThreadPoolExecutor(threads) as pool:
            watches = [pool.submit(db.wait_for_change, self.table, "key", None, timeout=60) for _ in range(threads)]
            wait_until("all threads wait", lambda: len(between.seen(Op.EXTENDED_FOLLOW)) >= threads)
            wakeups, usable, start = itertools.count(), Link.usable, time.monotonic()
            with mock.patch.object(Link, "usable", lambda link: next(wakeups) >= 0 and usable(link)):
                db.wait_for_change(self.table, "another key", None, timeout=0.5)
            rate = next(wakeups) / (time.monotonic() - start)
            db.put(self.table, "key", "new")
            self.assertEqual({watch.result() for watch in watches}, {b"new"})
        self.assertLess(rate, 400)

    def test_exception_of_a_signal_handler_ends_the_worker(self) -> None:
        def handler(number: int, frame: Any) -> None:
            raise LookupError

        self.handle(handler)
        self.db.enqueue(self.table, "mail")
        self.assertRaises(LookupError, self.db.work, self.table, lambda _: signal.raise_signal(signal.SIGUSR1), attempts=None)

    def test_interrupt_releases_a_job_and_an_exit_fails_it(self) -> None:
        self.db.enqueue(self.table, "mail")
        self.assertRaises(KeyboardInterrupt, self.db.work, self.table, mock.Mock(side_effect=KeyboardInterrupt), attempts=1)
        with self.assertLogs("seriatim"):
            self.assertRaises(
                SystemExit, self.db.work, self.table, mock.Mock(side_effect=SystemExit), attempts=1, concurrency=2
            )
        self.assertEqual([(job.attempts, job.error[:10]) for job in self.db.failed_jobs(self.table)], [(1, "SystemExit")])

    def test_interrupted_save_runs_again(self) -> None:
        interrupt = mock.Mock(side_effect=[KeyboardInterrupt, None])
        for payload in ("performed", "waiting"):
            self.db.enqueue(self.table, payload)
        self.assertRaises(KeyboardInterrupt, self.db.work, self.table, id, lambda tx, _: self.save(tx, interrupt()))
        self.assertEqual((self.saves(), self.attempts_at_due_jobs()), (1, [1]))

    def test_second_interrupt_of_a_save_releases_its_job(self) -> None:
        save = mock.Mock(side_effect=KeyboardInterrupt)
        self.db.enqueue(self.table, "mail")
        self.assertRaises(KeyboardInterrupt, self.db.work, self.table, id, save)
        self.assertEqual((save.call_count, self.attempts_at_due_jobs()), (2, [1]))

    def test_close_releases_the_job_of_an_interrupted_take(self) -> None:
        between, main = self.server.proxy(self), threading.get_ident()
        db = self.open(between.address)

        def interrupt(*_: object) -> None:
            # An interrupt in the middle of a send gives the connection up, and leaves the job to its lease.
            wait_until("the end of the send", lambda: not db._keeper().link._sections, 20)
            signal.pthread_kill(main, signal.SIGUSR1)

        self.handle(signal.default_int_handler)
        reply = between.trap(Op.WORKER + proxy.REPLY, interrupt)
        between.trap(Op.PING, lambda connection, frame: (reply.release(), connection.send(frame)))
        self.db.enqueue(self.table, "mail")
        with self.assertRaises(KeyboardInterrupt), mock.patch.object(tables, "CLOSE_SECONDS", 60), db:
            db.work(self.table, print)
        self.assertEqual(self.attempts_at_due_jobs(), [1])

    def test_interrupted_worker_saves_the_jobs_of_its_threads(self) -> None:
        between, main = self.server.proxy(self), threading.get_ident()

        def perform(job: Job) -> None:
            wait_until("the other lane waits", lambda: sent(between, TAKE) == 2)
            signal.pthread_kill(main, signal.SIGUSR1)
            wait_until("the worker stops", lambda: sent(between, LEAVE))

        self.handle(signal.default_int_handler)
        self.db.enqueue(self.table, "mail")
        self.assertRaises(KeyboardInterrupt, self.open(between.address).work, self.table, perform, self.save, concurrency=2)
        self.assertEqual(self.saves(), 1)

    def test_decorated_function_joins_a_save_after_a_close(self) -> None:
        db = self.open(self.server.address)
        decorated = db.transactional()(self.save)
        db.enqueue(self.table, "mail")
        db.work(self.table, lambda _: db.close(), lambda tx, result: decorated(result))
        self.assertEqual(self.saves(), 1)

    def test_independent_worker_performs_outside_the_caller(self) -> None:
        used: list[object] = []
        self.db.enqueue(self.table, "mail")
        perform = self.db.transactional()(lambda tx, job: used.append(tx))
        self.db.run(lambda tx: (used.append(tx), self.db.work(self.table, perform, idle=0, independent=True)))
        self.assertIsNot(used[0], used[1])

    @in_a_loop
    async def test_cancelled_worker_saves_or_releases_each_job(self, db: aio.Tables, between: Any) -> None:
        started = asyncio.Semaphore(0)

        async def perform(job: Job) -> None:
            try:
                started.release()
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                if job.payload != b"finishes":
                    raise

        for payload in ("finishes", "stops"):
            await db.enqueue(self.table, payload)
        worker = asyncio.create_task(db.work(self.table, perform, self.save_in_a_task, concurrency=3))
        await started.acquire(), await started.acquire()
        worker.cancel()
        with self.assertRaises(asyncio.CancelledError):
            await worker
        self.assertEqual((self.saves(), self.attempts_at_due_jobs()), (1, [1]))

    def test_end_of_the_loop_releases_a_running_job(self) -> None:
        async def main() -> None:
            started = asyncio.Event()

            async def perform(job: Job) -> None:
                started.set()
                await asyncio.Event().wait()

            self.worker = asyncio.create_task(aio.open_tables(self.server.address).work(self.table, perform))
            await started.wait()

        self.db.enqueue(self.table, "mail")
        asyncio.run(main())
        self.assertEqual(self.attempts_at_due_jobs(), [1])

    def test_end_of_the_loop_saves_a_performed_job(self) -> None:
        async def main() -> None:
            started = asyncio.Event()

            async def save(tx: Any, result: object) -> None:
                if not started.is_set():
                    started.set()
                    await asyncio.Event().wait()
                self.save(tx, result)

            self.worker = asyncio.create_task(aio.open_tables(self.server.address).work(self.table, mock.AsyncMock(), save))
            await started.wait()

        self.db.enqueue(self.table, "mail")
        asyncio.run(main())
        self.assertEqual((self.saves(), self.attempts_at_due_jobs()), (1, []))

    @in_a_loop
    async def test_perform_is_cancelled_with_its_job(self, db: aio.Tables, between: Any) -> None:
        async def perform(job: Job) -> None:
            if job.payload == b"cancelled":
                await db.cancel_job(self.table, job.id)
                await asyncio.Event().wait()

        for payload in ("cancelled", "next"):
            await db.enqueue(self.table, payload)
        await db.work(self.table, perform, self.save_in_a_task, lease=0.1, idle=0)
        self.assertEqual(self.saves(), 1)

    @in_a_loop
    async def test_lease_is_renewed_while_the_loop_is_blocked(self, db: aio.Tables, between: Any) -> None:
        async def perform(job: Job) -> None:
            wait_until("the lease is renewed twice", lambda: sent(between, RENEW) >= 2)

        await db.enqueue(self.table, "mail")
        await db.work(self.table, perform, self.save_in_a_task, lease=0.1, idle=0)
        self.assertEqual(self.saves(), 1)

    @in_a_loop
    async def test_cancellation_in_perform_ends_the_worker(self, db: aio.Tables, between: Any) -> None:
        async def perform(job: Job) -> None:
            asyncio.current_task().cancel()
            await asyncio.Event().wait()

        await db.enqueue(self.table, "mail")
        with self.assertRaises(asyncio.CancelledError):
            await db.work(self.table, perform)
