"""Forked processes, pickling, and a short run of the stress test."""

import asyncio
import gc
import multiprocessing
import os
import pickle
import random
import signal
import ssl
import subprocess
import sys
import threading
import traceback
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from kit import wait_until
from proxy import REPLY, hold

import seriatim
from seriatim import Outcome, State, aio, errors, fork
from seriatim.messages import Op

from .fixtures import WithServer, forking
from .server import CA_FILE, TLS_OPTIONS, Server


def commit(client: seriatim.Client) -> int:
    return client.run(lambda tx: tx.write_pointer)


class Forks(WithServer):
    def in_child(self, function: Callable[[], object]) -> None:
        with forking():
            pid = os.fork()
        if not pid:
            try:
                signal.alarm(30)
                function()
                gc.collect()
                os._exit(0)
            except BaseException:
                traceback.print_exc()
            finally:
                os._exit(1)
        self.assertEqual(os.waitpid(pid, 0)[1], 0)

    def test_child_has_its_own_session_and_tls_connection(self) -> None:
        server = Server("--dev", *TLS_OPTIONS)
        self.addCleanup(server.close)
        client = self.connect(server.address, tls=CA_FILE)
        session, link = client._session, client._keeper().link

        def child() -> None:
            self.assertEqual(link._socket.fileno(), -1)
            commit(client)
            self.assertNotEqual(client._session._id, session._id)
            client.close()

        self.in_child(child)
        self.in_child(client.close)
        commit(client)
        self.assertIsNone(link.lost)

    def test_child_cannot_end_an_inherited_transaction(self) -> None:
        client, undone = self.client, []

        def child() -> None:
            uses = tx.commit, tx.abort, tx.invalidate, lambda: tx.write("a"), lambda: tx.record({"a": b""})
            for use in (*uses, lambda: tx.write_pointer, lambda: tx.__exit__(None, None, None)):
                self.assertRaises(seriatim.Forked, use)
            tx.__exit__(SystemExit, SystemExit(), None)
            self.assertEqual((undone, tx.outcome, tx.is_visible(0)), ([], Outcome.UNKNOWN, True))
            commit(client)

        with client.transaction() as tx:
            tx.on_rollback(lambda: undone.append(1))
            self.in_child(child)
            self.assertEqual(client.status(tx.write_pointer).state, State.OPEN)
            self.in_child(lambda: tx.write_pointer)

    def test_fork_while_another_thread_waits_for_a_reply(self) -> None:
        proxy = self.server.proxy(self)
        reply = proxy.trap(Op.STATE + REPLY, hold)
        client = self.connect(proxy.address)
        with ThreadPoolExecutor(1) as thread:
            state = thread.submit(client.state)
            wait_until("the reply is held", lambda: reply.caught)
            self.in_child(lambda: commit(client))
            proxy.call(reply.release)
            self.assertEqual(state.result().numbers["csn"], 0)  # From before the child's commit.

    def test_fork_waits_for_a_call_into_openssl(self) -> None:
        entered, library_lock = threading.Event(), threading.Lock()

        def call() -> None:
            with library_lock:
                entered.set()
                while not fork._forking:
                    os.sched_yield()

        threading.Thread(target=fork.without_fork, args=(call,), daemon=True).start()
        entered.wait()
        self.in_child(lambda: self.assertFalse(library_lock.locked()))

    def test_fork_inside_an_event_loop(self) -> None:
        client = aio.connect(self.server.address)

        async def child(inherited: aio.Transaction) -> None:
            with self.assertRaises(seriatim.Forked):
                await inherited.commit()
            async with client, client.transaction() as tx:
                tx.write("child")

        async def parent() -> None:
            async with client:
                link = client._link
                async with client.transaction() as tx:
                    self.in_child(lambda: asyncio.run(child(tx)))
                self.assertIsNone(link.lost)

        asyncio.run(parent())

    def test_process_pool_takes_a_pickled_client(self) -> None:
        client = self.connect()
        with forking(), multiprocessing.get_context("fork").Pool(2) as pool:
            pointers = pool.map(commit_and_close, [client] * 4)
        self.assertEqual([client.status(pointer).state for pointer in set(pointers)], [State.COMMITTED] * 4)
        self.assertNotEqual(pickle.loads(pickle.dumps(client))._session._id, client._session._id)
        for value in (client.transaction(), aio.connect(self.server.address, tls=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))):
            self.assertRaises(seriatim.WrongType, pickle.dumps, value)

    def test_every_error_survives_pickling(self) -> None:
        special: dict[type, tuple[Any, ...]] = {
            errors.ConditionFailed: ("text", "floor", "table", b"key", True, b"found"),
            errors.Conflict: (1, 2, 3, "label"),
            errors.NotInProgress: (seriatim.Status(State.COMMITTED, 7),),
            errors.ServerError: (7, False, 1, 2, "text"),
            errors.Lost: ("why", True),
        }
        for kind in vars(errors).values():
            if isinstance(kind, type) and issubclass(kind, errors.SeriatimError):
                error = kind(*special.get(kind, (1,)))
                copy = pickle.loads(pickle.dumps(error))
                self.assertEqual((type(copy), str(copy), vars(copy)), (kind, str(error), vars(error)))

    def test_global_random_state_is_not_used(self) -> None:
        before = random.getstate()
        commit(self.connect())
        seriatim.session.jitter(1)
        self.assertEqual(random.getstate(), before)

    def test_stress_finds_no_wrong_outcome_or_dead_client(self) -> None:
        command = [sys.executable, "-m", "tests.stress", "--secs", "1.5", "--processes", "3"]
        result = subprocess.run(command, cwd=Path(__file__).parents[1], capture_output=True, text=True)
        self.assertEqual(result.returncode, 0, result.stdout + result.stderr)


def commit_and_close(client: seriatim.Client) -> int:
    with client:
        return commit(client)
