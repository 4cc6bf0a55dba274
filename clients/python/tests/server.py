"""A real server for tests, and a proxy that injects network faults."""

from __future__ import annotations

import contextlib
import os
import socket
import ssl
import sys
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Callable, Optional

from seriatim import messages
from seriatim.messages import Op, Status
from seriatim.wire import Frame, Frames, Reader, frame, u64

sys.path.insert(0, str(Path(__file__).resolve().parents[3] / "verify/kit"))
import kit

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

    def __init__(self, *options: str) -> None:
        self._directory = tempfile.TemporaryDirectory(prefix="seriatim-python-")
        super().__init__(BINARY, Path(self._directory.name, "data"), "--admin", "off", "--conflict-index-mb", "4", *options)
        self.start()

    def close(self) -> None:
        self.kill()
        self._directory.cleanup()


class Proxy:
    """A proxy that calls `passes` for every reply: True forwards it, False disconnects, None drops it silently."""

    def __init__(self, server: Server, passes: Callable[[Frame], Optional[bool]]) -> None:
        host, port = server.address.split(":")
        self._server = host, int(port)
        self._passes = passes
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self._threads: list[threading.Thread] = []
        self._sockets = [self._listener]
        self._start(self._accept)

    def _start(self, target: Callable[..., None], *arguments: object) -> None:
        thread = threading.Thread(target=target, args=arguments, daemon=True)
        self._threads.append(thread)
        thread.start()

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            self._sockets.append(client)
            try:
                server = socket.create_connection(self._server)
            except OSError:
                _end(client)
                continue
            self._sockets.append(server)
            self._start(self._requests, client, server)
            self._start(self._replies, client, server)

    def _requests(self, client: socket.socket, server: socket.socket) -> None:
        try:
            while data := client.recv(1 << 16):
                server.sendall(data)
        except OSError:
            pass
        _end(server)

    def _replies(self, client: socket.socket, server: socket.socket) -> None:
        frames = Frames()
        try:
            while data := server.recv(1 << 16):
                passed = [self._passes(reply) for reply in frames.feed(data)]
                if False in passed:
                    break
                if None not in passed:
                    client.sendall(data)
        except OSError:
            pass
        _end(client)
        _end(server)

    def close(self) -> None:
        """After its clients have been closed."""
        _end(self._listener)
        for thread in self._threads:
            thread.join()
        for used in self._sockets:
            used.close()


def _end(connection: socket.socket) -> None:
    try:
        connection.shutdown(socket.SHUT_RDWR)
    except OSError:
        pass


class Observer:
    """Reads the server's own record over a plain connection, without the connection code that is under test."""

    def __init__(self, address: str, tls: Optional[ssl.SSLContext] = None) -> None:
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
