"""The addresses that a client accepts, and the socket addresses behind them."""

import encodings.idna  # Imported here: on first use, a fork or an interrupt could leave its import lock held.
import ipaddress
import os
import re
import socket
import time
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from . import arguments
from .errors import InvalidArgument
from .fork import without_fork
from .interrupts import reraise_interrupt, start_thread

_HOST_AND_PORT = re.compile(r"\[?([\w.:%-]+)\]?:([0-9]{1,5})")
"""Beyond the protocol's forms, programs use international names, names in brackets, and IPv6 without them."""


class Candidate(NamedTuple):
    """One socket address."""

    name: str
    """The address that it stands behind."""
    host: str | None
    """The name that TLS checks. None for a Unix socket."""
    family: int
    target: Any

    def is_local(self) -> bool:
        """Whether it is a Unix socket or a loopback address."""
        return self.host is None or ipaddress.ip_address(self.target[0]).is_loopback

    def __str__(self) -> str:
        if self.host is None:
            return self.name
        numeric = ("[{}]:{}" if self.family == socket.AF_INET6 else "{}:{}").format(*self.target)
        return self.name if numeric == self.name else f"{self.name} ({numeric})"


class Name:
    """An address as it was written, and the last answer to its lookup."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.candidates: list[Candidate] = []
        self.failure: Exception | None = None
        self.looking = False
        self.looked_at = float("inf")
        """When the last lookup ended. An address that needs none is always fresh."""
        self._query: tuple[str, int] | None = None
        path = text.removeprefix("unix:")
        if path and (path != text or "/" in path) and "://" not in text and text.isprintable():
            self.candidates = [Candidate(text, None, socket.AF_UNIX, os.path.expanduser(path))]
            return
        match = _HOST_AND_PORT.fullmatch(text)
        if match is None or int(match[2]) > 0xFFFF:
            # Without the text: a URL may contain credentials.
            raise InvalidArgument("address must be host:port, as in localhost:7600 or [::1]:7600, or unix:PATH, and not a URL")
        host, port, version = match[1], int(match[2]), _ip_version(match[1])
        try:
            encodings.idna.Codec().encode(host)
        except UnicodeError:
            raise InvalidArgument("the host name in address has an empty or overlong part") from None
        if version is None or "%" in host:
            self._query, self.looked_at = (host, port), 0.0
        else:
            self.candidates = [Candidate(text, host, socket.AF_INET if version == 4 else socket.AF_INET6, (host, port))]

    def look_up(self, done: Callable[[], None]) -> None:
        """Starts a lookup, unless one runs. It has a thread of its own, because the system cannot cancel it."""
        if self._query is not None and not self.looking:
            self.looking, started = True, False
            try:
                started = start_thread(self._resolve, self._query, done)
                if not started and not self.candidates:
                    self._resolve(self._query, done)
            finally:
                if not started:
                    self.looking = False

    def _resolve(self, query: tuple[str, int], done: Callable[[], None]) -> None:
        try:
            found = without_fork(socket.getaddrinfo, *query, 0, socket.SOCK_STREAM, 0, 0)
            host = query[0].removesuffix(".").partition("%")[0]
            self.candidates = list(dict.fromkeys(Candidate(self.text, host, each[0], each[4]) for each in found))
        except Exception as error:
            reraise_interrupt(error)
            self.failure = error.with_traceback(None)
        finally:
            self.looking, self.looked_at = False, time.monotonic()
        done()


def _ip_version(host: str) -> int | None:
    try:
        return ipaddress.ip_address(host).version
    except ValueError as error:
        reraise_interrupt(error)
        return None


def parse(addresses: str | Iterable[str]) -> list[str]:
    """Checks a comma-separated string or a collection of addresses."""
    if isinstance(addresses, bytes) or not isinstance(addresses, Iterable):
        raise arguments.wrong_type("address", "a str or a list of str", addresses)
    given = addresses.split(",") if isinstance(addresses, str) else list(addresses)
    for address in given:
        arguments.utf8("an address (host:port)", address)
    return [Name(text).text for text in [address.strip() for address in given if address.strip()] or [""]]


def redirect(text: str) -> Name | None:
    """The leader that a server has named. A server may not send its client to a Unix socket."""
    try:
        return Name(text) if _HOST_AND_PORT.fullmatch(text) and not text.startswith("unix:") else None
    except InvalidArgument as error:
        reraise_interrupt(error)
        return None
