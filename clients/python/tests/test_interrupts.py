"""Signal handlers, simulated by a trace function that acts at each instruction of the client in turn."""

import asyncio
import contextlib
import errno
import gc
import itertools
import logging
import os
import ssl
import sys
import unittest
import warnings
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from types import FrameType
from typing import Any
from unittest import mock

import seriatim
from seriatim import Outcome, State, aio
from seriatim.messages import Op

from .attempt import Attempt
from .server import CA_FILE, TLS_OPTIONS, Observer, Server

PACKAGE = os.path.dirname(seriatim.__file__)
STATEFUL = ("client", "driver", "link", "transaction", "session", "base", "route", "keeper", "tls", "fork")
EXHAUSTIVE = bool(os.environ.get("SERIATIM_EVERY_OPCODE"))
"""Bytecodes instead of lines in all tests."""


class Sweep:
    """In each `with` block, calls `handler` at the first place of the client that no earlier block has tried."""

    def __init__(self, handler: Callable[[], None], modules: tuple[str, ...] = STATEFUL, opcodes: bool = EXHAUSTIVE) -> None:
        self._handler, self._opcodes = handler, opcodes
        self._files = {os.path.join(PACKAGE, f"{module}.py") for module in modules}
        self._tried: set[object] = set()
        self.phase: Callable[[], object] = lambda: None
        self.place: object = "start"

    def __iter__(self) -> Iterator[None]:
        while self.place is not None:
            yield
        assert len(self._tried) > 20, "the trace function was not called"

    def __enter__(self) -> None:
        self.place = None
        sys.settrace(self._trace)

    def __exit__(self, *_: object) -> None:
        sys.settrace(None)

    def _trace(self, frame: FrameType, event: str, _: object) -> Any:
        if self.place is not None or frame.f_code.co_filename not in self._files:
            return None
        if event == "call":
            frame.f_trace, frame.f_trace_opcodes = self._trace, self._opcodes
        elif event == ("opcode" if self._opcodes else "line"):
            place = frame.f_code.co_name, frame.f_lineno, frame.f_lasti, self.phase()
            if place not in self._tried:
                self._tried.add(place)
                self.place = place
                self._handler()
        return self._trace


class Interrupts(unittest.TestCase):
    def run(self, result: Any = None) -> Any:
        """A trace function that raises inside an `except` clause can leave its exception as the one being handled.

        It would become the context of every later error of the thread. A generator has that state for itself.
        """
        return next(run(result) for run in [super().run])

    def start(self, tls: ssl.SSLContext | None = None) -> None:
        self.server = Server("--dev", *(TLS_OPTIONS if tls else ()))
        stack = contextlib.ExitStack()
        self.addCleanup(stack.close)
        stack.callback(self.server.close)
        # An interrupt may leave a socket to the garbage collector.
        stack.enter_context(warnings.catch_warnings())
        warnings.simplefilter("ignore", ResourceWarning)
        warnings.filterwarnings("ignore", "coroutine .* was never awaited")
        stack.callback(gc.collect)
        stack.enter_context(mock.patch("seriatim.link._WAIT_SECONDS_MAX", 0.001))
        self.observer = stack.enter_context(contextlib.closing(Observer(self.server.address, tls)))
        self.client = stack.enter_context(seriatim.connect(self.server.address, tls=tls))
        self.other_thread = stack.enter_context(ThreadPoolExecutor(1))
        self.raised: BaseException | None = None
        self.attempts: list[tuple[Attempt, object]] = []
        self.keys = map(str, itertools.count())

    def raising(self, create: Callable[[], BaseException]) -> Callable[[], None]:
        def handler() -> None:
            self.raised = create()
            raise self.raised

        return handler

    def sweep(self, sweep: Sweep, *, reconnect: bool = False, fail: bool = False, chain: Any = None) -> None:
        for _ in sweep:
            attempt, self.raised = Attempt(chain or self.client, next(self.keys)), None
            sweep.phase = lambda attempt=attempt: not reconnect and attempt.pointer is None
            if reconnect:
                self.client._keeper().link.close()
            caught = None
            try:
                with sweep, attempt.tx:
                    attempt.write()
                    if fail:
                        raise ZeroDivisionError
                attempt.reported = Outcome.COMMITTED
            except ZeroDivisionError:
                pass
            except BaseException as error:
                caught = error
            self.assertIs(caught, self.raised, sweep.place)
            self.other_thread.submit(self.client.ping).result()
            self.attempts.append((attempt, sweep.place))
        self.check_outcomes()

    def check_outcomes(self) -> None:
        begun = [(attempt, place) for attempt, place in self.attempts if attempt.pointer]
        for (attempt, place), status in zip(begun, self.observer.statuses(Op.SETTLE, [one.pointer for one, _ in begun])):
            self.assertIsNone(attempt.contradiction(status), place)

    def test_interrupt_at_every_bytecode_of_a_commit(self) -> None:
        self.start()
        self.sweep(Sweep(self.raising(KeyboardInterrupt), STATEFUL if EXHAUSTIVE else ("link", "transaction"), opcodes=True))

    def test_handler_errors_are_not_taken_for_replies(self) -> None:
        self.start()
        self.sweep(Sweep(self.raising(lambda: seriatim.Conflict(1, 1, None, ""))))

    def test_interrupt_anywhere_in_a_chain(self) -> None:
        self.start()
        with self.client.chain() as chain:
            self.sweep(Sweep(self.raising(lambda: seriatim.Conflict(1, 1, None, "")), (*STATEFUL, "chain")), chain=chain)

    def test_interrupt_anywhere_in_a_rollback(self) -> None:
        self.start()
        self.sweep(Sweep(self.raising(TimeoutError)), fail=True)

    def test_interrupt_anywhere_in_a_tls_reconnect(self) -> None:
        self.start(ssl.create_default_context(cafile=CA_FILE))
        modules = STATEFUL if EXHAUSTIVE else ("client", "driver", "keeper", "link", "tls", "fork")
        self.sweep(Sweep(self.raising(lambda: OSError(errno.ETIMEDOUT, "time limit")), modules), reconnect=True)

    def test_client_recovers_when_no_cleanup_runs(self) -> None:
        """As if a second interrupt hit every cleanup."""
        self.start()
        leave = seriatim.link.Link._leave
        with mock.patch("seriatim.link._SECTION_SECONDS_MAX", 0.01):
            with mock.patch("seriatim.link.Link._leave", lambda *given: self.raised or leave(*given)):
                self.sweep(Sweep(self.raising(KeyboardInterrupt), ("link",)))

    def test_handler_can_commit_anywhere_inside_a_call(self) -> None:
        def handler() -> None:
            attempt = Attempt(self.client, next(self.keys))
            attempt.run()
            self.assertIs(attempt.reported, Outcome.COMMITTED)
            self.attempts.append((attempt, "handler"))

        self.start()
        self.sweep(Sweep(handler, ("link",)))
        self.sweep(Sweep(handler, ("client", "driver", "keeper")), reconnect=True)

    def test_interrupted_wait_leaves_nothing_open(self) -> None:
        self.start()
        link = self.client._keeper().link
        with mock.patch("seriatim.link._ready", side_effect=KeyboardInterrupt), self.assertRaises(KeyboardInterrupt):
            self.client.transaction().__enter__()
        self.assertTrue(any(self.client.state().numbers["open"] == 0 for _ in range(10_000)))
        self.assertIs(self.client._keeper().link, link)

    def test_failed_repeat_of_a_commit_stays_in_doubt(self) -> None:
        self.start()
        attempt = Attempt(self.client, "a")
        with self.assertRaises(seriatim.UnknownOutcome), attempt.tx:
            attempt.write()
            with mock.patch("seriatim.messages.read_outcome", side_effect=KeyboardInterrupt):
                self.assertRaises(KeyboardInterrupt, attempt.tx.commit)
            attempt.tx.commit(timeout=0)
        self.assertEqual((attempt.rolled_back, self.client.status(attempt.pointer).state), (False, State.COMMITTED))

    def test_interrupted_record_keeps_its_writes(self) -> None:
        self.start()
        with self.client.transaction(deferred=True) as tx, mock.patch("seriatim.link.Link.ask", side_effect=KeyboardInterrupt):
            self.assertRaises(KeyboardInterrupt, tx.record, {"store": b"writes"})
        self.assertEqual((tx.outcome, self.client.status(tx.write_pointer).state), (Outcome.COMMITTED, State.RECORDED))

    @mock.patch("seriatim.aio_link._FLUSH_SECONDS_MAX", 0)
    def test_event_loop_survives_an_interrupt_anywhere(self) -> None:
        self.start()
        client, sweep = (
            aio.connect(self.server.address),
            Sweep(self.raising(KeyboardInterrupt), ("aio", "aio_driver", "aio_link")),
        )
        with contextlib.closing(asyncio.new_event_loop()) as loop, mock.patch.object(logging.getLogger("asyncio"), "error"):
            loop.run_until_complete(client.ping())
            for _ in sweep:
                attempt = Attempt(client, next(self.keys))
                sweep.phase = lambda attempt=attempt: attempt.pointer is None
                task = loop.create_task(attempt.run_async())
                with contextlib.suppress(KeyboardInterrupt), sweep:
                    loop.run_until_complete(task)
                task.cancel()
                self.attempts.append((attempt, sweep.place))
                done = asyncio.gather(task, loop.create_task(client.ping()), return_exceptions=True)
                while not done.done():
                    with contextlib.suppress(KeyboardInterrupt, RuntimeError):  # The interrupted run may stop this one.
                        loop.run_until_complete(done)
                self.assertIsNone(done.result()[1], sweep.place)
            loop.run_until_complete(client.close())
            gc.collect()
        self.check_outcomes()
