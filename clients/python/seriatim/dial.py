"""Opens a socket to one candidate, and does the TLS handshake."""

import os
import socket
import ssl
import time
from collections.abc import Callable

from .address import Candidate
from .errors import Late, closed
from .fork import private_socket
from .link import _READ_BYTES, _ready
from .tls import Cipher

_CHECK_SECONDS = 0.05


def dial(
    candidate: Candidate, tls: ssl.SSLContext | None, until: float, is_closed: Callable[[], bool]
) -> tuple[socket.socket, Cipher | None]:
    def wait(*, write: bool) -> None:
        while not _ready(connection, min(max(until - time.monotonic(), 0.001), _CHECK_SECONDS), read=not write, write=write):
            if is_closed():
                raise closed()
            if time.monotonic() >= until:
                raise Late(sent=False)

    connection = private_socket(candidate.family)
    try:
        try:
            connection.connect(candidate.target)
        except BlockingIOError:
            wait(write=True)
        if code := connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise OSError(code, os.strerror(code))
        if tls is None or candidate.host is None:
            return connection, None
        cipher, received = Cipher(tls, candidate.host), None
        while True:
            try:
                if cipher.handshake(received):
                    return connection, cipher
            finally:
                output = cipher.output()
                while output:
                    wait(write=True)
                    output = output[connection.send(output) :]
            wait(write=False)
            received = connection.recv(_READ_BYTES)
    except BaseException:
        connection.close()
        raise
