"""Callers that give up sooner than the timeouts of their connection."""

import asyncio
import contextlib
import math
import select
import socket
import threading
import time
from collections.abc import Callable
from typing import Any
from unittest import mock

from proxy import ALWAYS, REPLIES, REPLY, Connection, Frame

import seriatim
from seriatim import aio, wire
from seriatim.keeper import Alarm
from seriatim.link import _RECEIVE
from seriatim.messages import Op
from seriatim.session import Ask

from .fixtures import WithServer


class Timeouts(WithServer):
    def dying(self) -> str:
        """An address whose first connection loses every reply after the hello."""
        proxy = self.server.proxy(self)

        def lose(connection: Connection, reply: Frame) -> None:
            if reply.op == Op.HELLO + REPLY or connection is not proxy.connections[0]:
                connection.send(reply)

        proxy.trap(REPLIES, lose, ALWAYS)
        return proxy.address

    def setups(self) -> list[dict[str, Any]]:
        return [
            {"address": self.dying(), "reply_timeout": 0.1},
            {"address": [self.dying(), self.server.address], "reply_timeout": 600, "silence_timeout": 0.1},
        ]

    def recovers(self, call: Callable[[], object]) -> None:
        until = time.monotonic() + 10
        while time.monotonic() < until:
            with contextlib.suppress(seriatim.Unavailable, TimeoutError, asyncio.TimeoutError):
                call()
                return
        self.fail("the client stays dead")

    def test_short_timeouts_replace_a_dead_connection(self) -> None:
        for options in self.setups():
            with self.subTest(options), seriatim.Client(**options, timeout=0.03) as client:
                self.recovers(client.ping)

    def test_cancelled_calls_replace_a_dead_connection(self) -> None:
        with contextlib.closing(asyncio.new_event_loop()) as loop:
            for options in self.setups():
                client = aio.connect(**options)
                with self.subTest(options):
                    self.recovers(lambda client=client: loop.run_until_complete(asyncio.wait_for(client.ping(), 0.03)))
                loop.run_until_complete(client.close())

    def test_interrupted_connects_leave_a_hung_member(self) -> None:
        def time_limit(alarm: Alarm, seconds: float, wait: Any = Alarm.wait) -> None:
            wait(alarm, min(seconds, 0.03))
            if threading.get_ident() == threading.main_thread().ident:
                raise TimeoutError

        with socket.create_server(("127.0.0.1", 0), backlog=1024) as hung, mock.patch.object(Alarm, "wait", time_limit):
            with seriatim.Client([f"127.0.0.1:{hung.getsockname()[1]}", self.server.address], silence_timeout=0.2) as client:
                self.recovers(client.ping)

    def test_unread_reply_keeps_an_idle_connection(self) -> None:
        link = self.client._keeper().link
        with mock.patch("seriatim.link._ready", side_effect=KeyboardInterrupt):
            self.assertRaises(KeyboardInterrupt, self.client.ping)
        select.select([link._socket], [], [], 30)
        with mock.patch("time.monotonic", lambda clock=time.monotonic: clock() + 60):
            self.client.ping()
        self.assertIsNone(link.lost)

    def test_each_task_keeps_its_own_deadline(self) -> None:
        async def main() -> None:
            client = aio.connect(self.dying(), reply_timeout=600)
            patient = asyncio.ensure_future(client.ping(timeout=600))
            for _ in range(2):
                for error in await asyncio.gather(*(client.ping(timeout=t) for t in (0.04, 0.01)), return_exceptions=True):
                    self.assertIsInstance(error, TimeoutError)
            self.assertFalse(patient.done())

        asyncio.run(asyncio.wait_for(main(), 20))

    def test_thread_that_just_returned_is_not_interrupted(self) -> None:
        link = self.client._keeper().link
        # The other thread leaves its section and returns while this one examines it.
        link._sections[_RECEIVE] = mock.Mock(stalled=lambda _: link._sections.pop(_RECEIVE))
        self.assertTrue(link.usable())


class LateCallers(WithServer):
    def test_reply_passes_a_crowd_of_late_callers(self) -> None:
        """All deadlines pass in one turn of the loop, and the reply to the last caller arrives in the next."""
        proxy, ended = self.server.proxy(self), []

        async def ping(link: Any, seconds: float) -> None:
            try:
                await link.ask(Ask(Op.PING, b""), seconds)
                ended.append("answered")
            except seriatim.Unavailable:
                ended.append("late")

        async def main() -> None:
            async with aio.connect(proxy.address) as client:
                proxy.trap(REPLIES, lambda *_: None, ALWAYS)
                link = client._link
                tasks = [asyncio.create_task(ping(link, seconds)) for seconds in [100] * 50 + [1000]]
                await asyncio.sleep(0)
                self.patch(link, "_dead_at", math.inf)
                self.patch(link, "_reply_timeout", math.inf)
                link._check_deadlines(link._loop.time() + 200)
                await asyncio.sleep(0)
                link._deliver(wire.Frame(Op.PING + REPLY, max(link._callers), b""))
                await asyncio.gather(*tasks)

        asyncio.run(asyncio.wait_for(main(), 20))
        self.assertEqual(ended.count("late"), 50)
        self.assertLess(ended.index("answered"), 5)
