"""Process identity, and the hooks that keep a forked child away from its parent's connections."""

import contextlib
import os
import socket
import threading
import time
import weakref
from collections.abc import Callable

_WAIT_SECONDS_MAX = 1.0

_generation = 0
_sockets: set[weakref.ref[socket.socket]] = set()
# Thread IDs with an expiry time instead of locks, so that an entry left by an interrupt blocks nothing for long.
_forking: dict[int, float] = {}
_delaying: dict[int, float] = {}


def process() -> int:
    """Identifies this process. The PID detects forks from C, which run no hooks; the generation detects a reused PID."""
    return _generation << 32 | os.getpid()


def private_socket(family: int) -> socket.socket:
    """A non-blocking socket that a child closes at once. An open copy would hide the parent's death from the server."""
    connection = socket.socket(family)
    _sockets.add(weakref.ref(connection, _sockets.discard))
    connection.setblocking(False)
    if family in (socket.AF_INET, socket.AF_INET6):
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def without_fork[T](function: Callable[..., T], *arguments: object) -> T:
    """Delays forks during a call into OpenSSL or the resolver, whose internal locks would stay locked in the child."""
    thread = threading.get_ident()
    try:
        while True:
            _delaying[thread] = time.monotonic() + _WAIT_SECONDS_MAX
            if not _forking or not _has_others(_forking):
                return function(*arguments)
            _delaying.pop(thread, None)
            time.sleep(0.001)
    finally:
        _delaying.pop(thread, None)


def _has_others(threads: dict[int, float]) -> bool:
    return any(thread != threading.get_ident() and until > time.monotonic() for thread, until in threads.copy().items())


def _before() -> None:
    until = _forking[threading.get_ident()] = time.monotonic() + _WAIT_SECONDS_MAX
    while _has_others(_delaying) and time.monotonic() < until:
        time.sleep(0.001)


def _in_parent() -> None:
    _forking.pop(threading.get_ident(), None)


def _in_child() -> None:
    global _generation
    _generation += 1
    _forking.clear()
    _delaying.clear()
    for reference in _sockets.copy():
        connection = reference()
        if connection is not None:
            with contextlib.suppress(OSError):
                connection.close()  # Unlike shutdown, this leaves the parent's connection alone.


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before, after_in_parent=_in_parent, after_in_child=_in_child)
