"""Chooses the server to connect to: a standalone server, or the leader of a cluster."""

from __future__ import annotations

import encodings.idna  # Imported here: on first use, a fork or an interrupt could leave its import lock held.
import os
import re
import socket
from collections.abc import Iterable
from typing import Any, Union

from . import arguments
from .errors import Interrupted, InvalidArgument, ServerError
from .fork import without_fork

_FOUND_MAX = 8
"""At most 8 leader addresses learned from redirects are kept, besides the configured ones."""
_HOST_AND_PORT = re.compile(r"\[?([\w.:%-]+)\]?:([0-9]{1,5})")


def parse_address(address: str) -> Union[str, tuple[str, int]]:
    """`host:port`, or the path of a Unix socket, which has a slash."""
    if "/" in address and "://" not in address and address.isprintable():
        return address
    match = _HOST_AND_PORT.fullmatch(address)
    if match is None or int(match[2]) > 0xFFFF:
        # Without the text: a URL may contain credentials.
        raise InvalidArgument("address must be host:port, as in localhost:7600, or the path of a Unix socket, and not a URL")
    try:
        encodings.idna.Codec().encode(match[1])
    except UnicodeError:
        raise InvalidArgument("the host name in address has an empty or overlong part") from None
    return match[1], int(match[2])


def resolve(place: Union[str, tuple[str, int]], flags: int = 0) -> list[tuple[int, Any]]:
    """The socket addresses to try, each with its family."""
    if isinstance(place, str):
        return [(socket.AF_UNIX, os.path.expanduser(place))]
    return [(found[0], found[4]) for found in without_fork(socket.getaddrinfo, *place, 0, socket.SOCK_STREAM, 0, flags)]


class Route:
    """Shared without a lock: every combination of its fields is valid, and a lost update costs one more redirect."""

    def __init__(self, addresses: Union[str, Iterable[str]]) -> None:
        """Takes a comma-separated string or a collection of addresses."""
        if isinstance(addresses, bytes) or not isinstance(addresses, Iterable):
            raise arguments.wrong_type("address", "a str or a list of str", addresses)
        given = addresses.split(",") if isinstance(addresses, str) else list(addresses)
        for address in given:
            arguments.utf8("an address (host:port)", address)
        self.given = [address.strip() for address in given if address.strip()] or [""]
        for address in self.given:
            parse_address(address)
        self._known = self.given
        self._at = 0
        self._redirect = ""

    def __str__(self) -> str:
        return ", ".join(self._known)

    @property
    def address(self) -> str:
        """The address of the current server."""
        known = self._known
        return self._redirect or known[self._at % len(known)]

    @property
    def has_others(self) -> bool:
        return len(self._known) > 1 or self._redirect != ""

    def answered(self) -> None:
        """Remembers the current server if a redirect led to it."""
        named, known = self._redirect, self._known
        if named:
            if named not in known:
                known = self._known = self.given + [*known[len(self.given) :], named][-_FOUND_MAX:]
            self._at, self._redirect = known.index(named), ""

    def failed(self, address: str, why: object) -> None:
        """As `go_on`, unless the server is not at fault, or another caller has left it already."""
        if address == self.address and not isinstance(why, Interrupted):
            self.go_on(why)

    def go_on(self, why: object) -> None:
        """Leaves a server that failed or is not the leader: follows its redirect, or else tries the next address."""
        leader = why.text if isinstance(why, ServerError) and why.name == "NotLeader" else ""
        if _HOST_AND_PORT.fullmatch(leader):
            self._redirect = leader
        else:
            self._redirect, self._at = "", (self._at + 1) % len(self._known)
