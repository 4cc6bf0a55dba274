"""What stands between a client and its servers: a name service, and addresses at which no server answers."""

import asyncio
import atexit
import contextlib
import functools
import itertools
import shutil
import socket
import subprocess
import tempfile
from pathlib import Path
from typing import Literal

_NUMBERS = itertools.count()


@functools.cache
def _directory() -> Path:
    directory = Path(tempfile.mkdtemp(prefix="seriatim-names-"))
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    source = Path(__file__).resolve().parents[1] / "names.c"
    subprocess.run(["cc", "-Wall", "-Werror", "-shared", "-fPIC", "-o", directory / "names.so", source, "-ldl"], check=True)
    return directory


def name_service() -> dict[str, str]:
    """The environment in which a process resolves every `Name`."""
    return {"LD_PRELOAD": str(_directory() / "names.so"), "SERIATIM_TEST_NAMES": str(_directory()), "GODEBUG": "netdns=cgo"}


class Name:
    """A host name. Without hosts, its lookups fail."""

    def __init__(self, *hosts: str, lookup_ms: int = 0, text: str | None = None) -> None:
        self.text = text or f"host-{next(_NUMBERS)}.test"
        self.resolves_to(*hosts, lookup_ms=lookup_ms)

    def resolves_to(self, *hosts: str, lookup_ms: int = 0) -> None:
        (_directory() / "next").write_text(" ".join((str(lookup_ms), *hosts)))
        (_directory() / "next").replace(_directory() / self.text)

    def remove(self) -> None:
        """Lookups then find that the name does not exist."""
        (_directory() / self.text).unlink(missing_ok=True)

    def at(self, port: int) -> str:
        return f"{self.text}:{port}"


Manner = Literal["silent", "frozen", "closing", "foreign"]
"""Drops packets; accepts and says nothing; accepts and closes; or speaks HTTP."""


class Impostor:
    """Listens where a client expects a server."""

    def __init__(self, manner: Manner, host: str, port: int) -> None:
        self._manner, self.host = manner, host
        self._sockets = [socket.create_server((host, port), backlog=0 if manner == "silent" else 128)]
        self.address = "{}:{}".format(*self._sockets[0].getsockname())
        self._listener: asyncio.AbstractServer | None = None

    async def start(self) -> Impostor:
        if self._manner == "silent":  # The kernel drops further connects while this one waits to be accepted.
            self._sockets.append(socket.create_connection(self._sockets[0].getsockname()))
        else:
            self._listener = await asyncio.start_server(self._serve, sock=self._sockets[0])
        return self

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.CancelledError):
            if self._manner == "foreign":
                writer.write(b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n")
            if self._manner != "closing":
                await reader.read()

    async def kill(self) -> None:
        if self._listener is not None:
            self._listener.close()
        for each in self._sockets:
            each.close()
