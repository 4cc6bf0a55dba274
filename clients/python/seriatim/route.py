"""Which of several servers is asked next: one of a store of its own, or the members of a cluster, of which one leads."""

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
"""Addresses kept beyond those given: of leaders that others named."""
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
        """Takes a text with commas, or several."""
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
        self._named = ""

    def __str__(self) -> str:
        return ", ".join(self._known)

    @property
    def address(self) -> str:
        """Of the server at hand."""
        known = self._known
        return self._named or known[self._at % len(known)]

    @property
    def has_others(self) -> bool:
        return len(self._known) > 1 or self._named != ""

    def answered(self) -> None:
        """If the server at hand was found because another one named it, it is a known one from here on."""
        named, known = self._named, self._known
        if named:
            if named not in known:
                known = self._known = self.given + [*known[len(self.given) :], named][-_FOUND_MAX:]
            self._at, self._named = known.index(named), ""

    def failed(self, address: str, why: object) -> None:
        """As `go_on`, unless the server is not at fault, or another caller has left it already."""
        if address == self.address and not isinstance(why, Interrupted):
            self.go_on(why)

    def go_on(self, why: object) -> None:
        """The server at hand does not lead, is lost, or was not reached. The next is the one that it names, if any."""
        leader = why.text if isinstance(why, ServerError) and why.name == "NotLeader" else ""
        if _HOST_AND_PORT.fullmatch(leader):
            self._named = leader
        else:
            self._named, self._at = "", (self._at + 1) % len(self._known)
