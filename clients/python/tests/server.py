"""A real server for tests, and a plain connection that reads its own record."""

import contextlib
import os
import socket
import ssl
import tempfile
import unittest
from collections.abc import Iterator
from pathlib import Path

import kit
from proxy import ProxyThread

from seriatim import messages
from seriatim.messages import Op, Status
from seriatim.wire import Frames, Reader, frame, u64

BINARY = Path(os.environ.get("SERIATIM_BIN", Path(__file__).parents[3] / "target/release/seriatim"))
CERTIFICATES = Path(__file__).parents[3] / "cli/tests/certificates"
CA_FILE = CERTIFICATES / "first.pem"
TLS_OPTIONS = "--tls-cert", str(CA_FILE), "--tls-key", str(CERTIFICATES / "key.pem")


@contextlib.contextmanager
def refusing() -> Iterator[str]:
    """An address that refuses connections: its port is bound, and not listening."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


class Server(kit.Server):
    """A running server with a directory of its own."""

    OPTIONS: tuple[str, ...] = "--admin", "off", "--conflict-index-mb", "4"

    def __init__(self, *options: str) -> None:
        self._directory = tempfile.TemporaryDirectory(prefix="seriatim-python-")
        options = *self.OPTIONS, *options
        super().__init__(BINARY, Path(self._directory.name, "data"), *options, address=kit.reserved_address())
        self.start()

    def proxy(self, test: unittest.TestCase) -> ProxyThread[Server]:
        """A proxy that ends with the test."""
        proxy = ProxyThread(self)
        test.addCleanup(proxy.close)
        return proxy

    def close(self) -> None:
        self.kill()
        self._directory.cleanup()


class TableServer(Server, kit.TableServer):
    OPTIONS = "--admin", "off"


class Observer:
    """Reads the server's own record over a plain connection, without the connection code that is under test."""

    def __init__(self, address: str, tls: ssl.SSLContext | None = None) -> None:
        host, port = address.split(":")
        self._socket = socket.create_connection((host, int(port)), 60)
        if tls is not None:
            self._socket = tls.wrap_socket(self._socket, server_hostname=host)
        self._ask(Op.HELLO, messages.hello(1, None, "observer"))

    def _ask(self, op: Op, body: bytes) -> Reader:
        self._socket.sendall(frame(op, 1, body))
        frames = Frames()
        while data := self._socket.recv(1 << 16):
            for reply in frames.feed(data):
                assert reply.op == op + 0x80, reply
                return Reader(reply.body)
        raise ConnectionError("the server closed the observer's connection")

    def statuses(self, op: Op, pointers: list[int]) -> list[Status]:
        """The answers to a status, settle or abort request."""
        if not pointers:
            return []
        reply = self._ask(op, b"".join(map(u64, pointers)))
        return [messages.read_status(reply) for _ in pointers]

    def close(self) -> None:
        self._socket.close()
