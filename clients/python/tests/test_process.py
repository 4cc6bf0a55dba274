"""The client in a program that blocks its event loop, runs out of threads or memory, and wraps, logs and pickles errors."""

import asyncio
import contextlib
import pickle
import signal
import socket
import subprocess
import sys
import textwrap
import threading
import time
import unittest
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest import mock

from kit import wait_until
from proxy import ALWAYS, REPLIES, REPLY, hold

import seriatim
from seriatim import State, aio, keeper
from seriatim.errors import Late, Overloaded
from seriatim.messages import Op
from seriatim.session import Session, back_off

from .fixtures import WithServer, commit_blocking, commit_in_a_task
from .server import refusing


class WithName(WithServer):
    def by_name(self) -> str:
        return self.server.address.replace("127.0.0.1", "localhost")


class BlockedLoops(WithName):
    def test_blocked_loop_does_not_cost_the_connection(self) -> None:
        async def main() -> None:
            async with aio.connect(self.server.address, reply_timeout=0.5) as client:
                link, call = client._link, asyncio.ensure_future(client.timestamps(1))
                asyncio.get_running_loop().call_soon(time.sleep, 0.6)  # Between the request and its write.
                await call
                self.assertIsNone(link.lost)

        asyncio.run(main())

    def test_deadline_in_a_blocked_loop_names_the_loop(self) -> None:
        async def main(address: str) -> None:
            async with aio.connect(address) as client:
                call = asyncio.ensure_future(client.state(timeout=0.1))
                asyncio.get_running_loop().call_soon(time.sleep, 0.3)
                with self.assertRaisesRegex(seriatim.Unavailable, "the event loop was blocked"):
                    await call

        proxy = self.server.proxy(self)
        proxy.trap(Op.STATE + REPLY, hold, ALWAYS)
        asyncio.run(main(proxy.address))

    @unittest.skipUnless(sys.platform == "linux", "needs POLLRDHUP")
    def test_blocked_loop_keeps_its_transactions_connected(self) -> None:
        async def main() -> None:
            async with aio.connect(proxy.address) as client, client.transaction():
                proxy.call(proxy.disconnect)
                wait_until("the client is back", lambda: len(proxy.seen(Op.HELLO + REPLY)) > 1, 5)

        proxy = self.server.proxy(self)
        asyncio.run(main())

    def test_lookup_needs_no_thread_of_the_loops_executor(self) -> None:
        async def main() -> None:
            loop, release = asyncio.get_running_loop(), threading.Event()
            loop.set_default_executor(ThreadPoolExecutor(1))
            loop.run_in_executor(None, release.wait)
            try:
                async with aio.connect(self.by_name(), timeout=5):
                    pass
            finally:
                release.set()

        asyncio.run(main())


class Threads(WithName):
    def test_client_connects_without_any_thread(self) -> None:
        with refusing() as refused, mock.patch("_thread.start_new_thread", side_effect=RuntimeError("can't start new thread")):
            for commit in (commit_blocking, commit_in_a_task):
                self.assertIsNotNone(commit([refused, self.by_name()]))

    def test_lack_of_memory_while_connecting_passes(self) -> None:
        real = socket.socket.connect
        for commit in (commit_blocking, commit_in_a_task):
            errors = [MemoryError] * 2

            def connect(*arguments: Any, errors: Any = errors) -> None:
                if errors:
                    raise errors.pop()
                real(*arguments)

            with mock.patch.object(socket.socket, "connect", connect):
                self.assertIsNotNone(commit(self.server.address))

    @mock.patch("seriatim.driver.TICK_SECONDS", 30)
    def test_close_ends_the_thread_in_a_turn(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as frozen, ThreadPoolExecutor(1) as thread:
            client = seriatim.Client(f"127.0.0.1:{frozen.getsockname()[1]}", timeout=30, reply_timeout=600)
            call = thread.submit(client.ping)
            with frozen.accept()[0]:
                self.assertTrue(client._keeper().running)
                client.close()
                self.assertFalse(client._keeper().running)
                self.assertRaisesRegex(seriatim.Unavailable, "the client is closed", call.result)

    @mock.patch.object(keeper, "_IDLE_SECONDS", 0.01)
    def test_thread_runs_only_for_open_transactions(self) -> None:
        client = self.connect()
        for _ in range(2):
            with client.transaction():
                wait_until("the thread runs", lambda: client._keeper().running, 20)
            wait_until("the thread ends", lambda: not client._keeper().running, 20)

    @mock.patch.object(keeper, "_IDLE_SECONDS", 600)
    def test_connecting_leaves_no_thread_for_a_fork(self) -> None:
        client = self.connect()
        wait_until("the thread ends", lambda: not client._keeper().running, 20)

    def test_open_transaction_does_not_keep_the_process(self) -> None:
        self.output("import sys, seriatim; tx = seriatim.connect(sys.argv[1]).transaction(timeout=600).__enter__()")

    def output(self, program: str) -> str:
        command = [sys.executable, "-c", textwrap.dedent(program), self.server.address]
        return subprocess.check_output(command, cwd=Path(__file__).parents[1], timeout=60, text=True)

    @unittest.skipUnless(hasattr(signal, "pthread_sigmask"), "needs signal masks")
    def test_thread_takes_no_signal_that_the_program_blocks(self) -> None:
        program = """
            import os, signal, sys, time, seriatim
            client = seriatim.connect(sys.argv[1])
            with client.transaction():
                while not client._keeper().running:
                    time.sleep(0.001)
                signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
                os.kill(os.getpid(), signal.SIGTERM)
            print(signal.sigwait({signal.SIGTERM}).name)
        """
        self.assertEqual(self.output(program), "SIGTERM\n")

    def test_finalizer_reconnects_after_the_thread_has_stopped(self) -> None:
        program = """
            import sys, time, seriatim
            class Holder:
                def __del__(self):
                    self.client._keeper().link.close()
                    print(self.tx.commit(timeout=20) > 0)
            holder = Holder()
            holder.client = seriatim.connect(sys.argv[1])
            holder.tx = holder.client.transaction().__enter__()
            while not holder.client._keeper().running:
                time.sleep(0.001)
        """
        self.assertEqual(self.output(program), "True\n")

    def test_idle_transaction_leaves_a_frozen_member(self) -> None:
        first, second = self.server.proxy(self), self.server.proxy(self)
        with self.connect([first.address, second.address], silence_timeout=0.3).transaction():
            first.trap(REPLIES, hold, ALWAYS)
            wait_until("the client is at the second member", lambda: second.seen(Op.HELLO + REPLY), 10)

    def test_only_a_client_that_soon_gives_up_asks_to_last(self) -> None:
        hellos = [self.connect(silence_timeout=1, reply_timeout=seconds)._session.hello() for seconds in (5, 6)]
        self.assertEqual([hello.body[-1] for hello in hellos], [4, 0])

    def test_only_a_lasting_session_pings_its_only_sequencer(self) -> None:
        for silence_timeout, pings in (1, 1), (60, 0):
            client = self.connect(silence_timeout=silence_timeout)
            silent = mock.Mock(quiet_seconds=lambda: 5, silence=None, replied={Op.BEGIN}, cleanups={})
            with client.transaction():
                client._keeper()._tend(silent)
            self.assertEqual(silent.probe.call_count, pings)

    def test_unanswered_abort_is_sent_again_without_a_call(self) -> None:
        tx = self.connect().transaction().__enter__()
        self.assertRaises(seriatim.Unavailable, tx.abort, timeout=0)
        wait_until("it is aborted", lambda: self.client.status(tx.id).state is State.ABORTED, 20)

    def test_end_by_id_is_sent_again_beyond_a_short_lifetime(self) -> None:
        for end in (Session.abort, Session.invalidate):
            session = Session("", None, "")
            steps = end(session, 7)
            next(steps)
            self.assertRaises(seriatim.Unavailable, steps.throw, Late(sent=True))
            with mock.patch("seriatim.session.time", monotonic=lambda: time.monotonic() + 3600):
                self.assertTrue(session.has_duties())


class Errors(WithServer):
    def attempts(self, wrap: Callable[[Exception], None]) -> int:
        client, attempts = self.client, []

        def lose_once(tx: seriatim.Transaction) -> None:
            attempts.append(tx)
            tx.write("hot")
            if len(attempts) == 1:
                client.run(lambda winner: winner.write("hot"))
            try:
                tx.commit()
            except seriatim.Conflict as conflict:
                wrap(conflict)

        with contextlib.suppress(RuntimeError, ExceptionGroup):
            client.run(lose_once)
        return len(attempts)

    def test_conflict_is_retried_as_a_cause_or_in_a_group(self) -> None:
        def caused(conflict: Exception) -> None:
            raise RuntimeError from conflict

        def replaced(conflict: Exception) -> None:
            raise RuntimeError

        def grouped(*errors: Exception) -> None:
            raise ExceptionGroup("tasks", errors)

        wraps = caused, grouped, replaced, lambda conflict: grouped(conflict, KeyError())
        self.assertEqual([self.attempts(wrap) for wrap in wraps], [2, 2, 1, 1])

    def test_conflict_over_a_buffer_can_be_pickled(self) -> None:
        with self.assertRaises(seriatim.Conflict) as caught, self.client.transaction() as tx:
            tx.write(memoryview(b"hot"))
            self.client.run(lambda winner: winner.write("hot"))
        self.assertEqual(pickle.loads(pickle.dumps(caught.exception)).key, b"hot")

    def test_chain_of_causes_ends(self) -> None:
        """Error trackers walk it."""
        steps = back_off(1, Overloaded())
        next(steps)
        with self.assertRaises(Overloaded) as caught:
            steps.throw(Late(sent=False))
        self.assertIsNone(caught.exception.__cause__)

    def test_errors_of_connecting_can_be_pickled(self) -> None:
        with refusing() as refused:
            for address, options in ((refused, {"timeout": 0.05}), (self.server.address, {"store": bytes(16)})):
                with self.assertRaisesRegex(seriatim.SeriatimError, address) as caught:
                    seriatim.connect(address, **options)
                error, copy = caught.exception, pickle.loads(pickle.dumps(caught.exception))
                self.assertEqual((type(copy), str(copy), vars(copy)), (type(error), str(error), vars(error)))
