"""Leader discovery and failover, with mock followers and a real server as the leader."""

import asyncio
import socket
import threading
import time
import unittest
from typing import Any, Callable, Optional

from proxy import REPLY, cut

import seriatim
from seriatim import aio, messages
from seriatim.messages import Op
from seriatim.wire import ERROR, Frames, frame, text, varint

from .server import Server

_HEADER_BYTES = 16


class Member:
    """A mock follower. `leader` returns the address to redirect to, an empty string if unknown, or None to hang."""

    def __init__(self, welcome: bytes, leader: Callable[[], Optional[str]]) -> None:
        self._welcome, self._leader = welcome, leader
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self.asked = 0
        self._open: list[socket.socket] = []
        self._thread = threading.Thread(target=self._accept, daemon=True)
        self._thread.start()

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            self._open.append(client)
            with client.makefile("rb") as requests:
                while header := requests.read(_HEADER_BYTES):
                    requests.read(int.from_bytes(header[:4], "little"))
                    request_id = int.from_bytes(header[8:], "little")
                    if header[4] == Op.HELLO:
                        client.sendall(frame(Op.HELLO + 0x80, request_id, self._welcome))
                        continue
                    self.asked += 1
                    leader = self._leader()
                    if leader is None:
                        break  # The socket stays open, as that of a machine that is gone.
                    body = (11).to_bytes(2, "little") + b"\1" + varint(0) + varint(0) + text(leader)
                    client.sendall(frame(ERROR, request_id, body))
                    client.shutdown(socket.SHUT_RDWR)
                    break

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._thread.join()
        for used in (self._listener, *self._open):
            used.close()


def welcome_of(server: Server) -> bytes:
    """The body of a server's reply to a hello."""
    host, port = server.address.split(":")
    with socket.create_connection((host, int(port))) as connection:
        connection.sendall(frame(Op.HELLO, 1, messages.hello(1, None, "")))
        frames = Frames()
        while True:
            for reply in frames.feed(connection.recv(1 << 16)):
                return reply.body


def commit_blocking(address: Any, **options: Any) -> Optional[int]:
    with seriatim.Client(address, **options) as client:
        with client.transaction() as tx:
            tx.write("a")
        return tx.csn


def commit_in_a_task(address: Any, **options: Any) -> Optional[int]:
    async def run() -> Optional[int]:
        client = aio.Client(address, **options)
        try:
            async with client.transaction() as tx:
                tx.write("a")
            return tx.csn
        finally:
            await client.close()

    return asyncio.run(run())


class Cluster(unittest.TestCase):
    server: Server

    @classmethod
    def setUpClass(cls) -> None:
        cls.server = Server("--dev")
        cls.addClassCleanup(cls.server.close)
        cls.welcome = welcome_of(cls.server)

    def member(self, leader: Callable[[], Optional[str]]) -> Member:
        member = Member(self.welcome, leader)
        self.addCleanup(member.close)
        return member

    def each(self, check: Callable[[Callable[..., Optional[int]]], None]) -> None:
        for commit in (commit_blocking, commit_in_a_task):
            with self.subTest(commit.__name__):
                check(commit)

    def test_call_waits_for_a_leader(self) -> None:
        def check(commit: Callable[..., Optional[int]]) -> None:
            members = [self.member(lambda: leader()) for _ in range(2)]

            def leader() -> str:
                return self.server.address if all(member.asked > 1 for member in members) else ""

            self.assertIsNotNone(commit([member.address for member in members]))

        self.each(check)

    def test_missing_leader_is_reported_at_the_deadline(self) -> None:
        def check(commit: Callable[..., Optional[int]]) -> None:
            for timeout in (0.2, 1, 5):  # On a busy machine, a short deadline may pass before the first answer.
                member = self.member(lambda: "")
                with self.assertRaises(seriatim.Unavailable) as caught:
                    commit(member.address, timeout=timeout)
                if member.asked > 1:
                    break
            self.assertIn("the cluster has no leader", str(caught.exception))

        self.each(check)

    def test_silent_server_causes_a_failover(self) -> None:
        def check(commit: Callable[..., Optional[int]]) -> None:
            silent, began = self.member(lambda: None), time.monotonic()
            self.assertIsNotNone(commit(f"{silent.address},{self.server.address}", silence_timeout=0.1))
            self.assertLess(time.monotonic() - began, 4)  # Less than the time for a reply.

        self.each(check)

    def test_in_doubt_commit_is_retried_at_the_next_leader(self) -> None:
        def check(commit: Callable[..., Optional[int]]) -> None:
            proxy = self.server.proxy(self)
            proxy.trap(Op.COMMIT + REPLY, cut)
            with seriatim.connect(self.server.address) as client:
                before = client.snapshot().csn
            self.assertEqual(commit([proxy.address, self.server.address]), before + 1)

        self.each(check)
