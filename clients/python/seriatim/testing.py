"""A throw-away table server for tests. It has its own port and data, and removes the data when it stops."""

import asyncio
import os
import select
import subprocess
import tempfile
from typing import Any

from . import aio_tables, tables
from .errors import Unavailable
from .fork import process

__all__ = ["TemporaryAioTables", "TemporaryTables", "temporary_aio_tables", "temporary_tables"]

_START_SECONDS = 60.0
_STOP_SECONDS = 30.0


class _Server:
    """`seriatim tables serve --temporary`. It stops when its standard input closes, so it never outlives this process."""

    def __init__(self) -> None:
        binary = os.environ.get("SERIATIM_BIN") or "seriatim"
        self._owner = process()
        # A file, because a server whose log filled a pipe would block.
        with tempfile.TemporaryFile() as log:
            try:
                command = [binary, "tables", "serve", "--temporary"]
                self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log)
            except OSError as error:
                raise _not_started(
                    f"cannot run {binary}: {error.strerror}. Install Seriatim as docs/start.md describes, and put "
                    "`seriatim` on the PATH or its path into the environment variable SERIATIM_BIN"
                ) from None
            try:
                self.address = self._first_line()
            except BaseException:
                self.stop()
                raise
            if not self.address:
                self.stop()
                log.seek(0)
                said = log.read().decode(errors="replace").strip() or "it has printed nothing"
                raise _not_started(f"`{' '.join(command)}` has not started; check that it is a current release: {said}")

    def _first_line(self) -> str:
        output = self._process.stdout
        assert output is not None
        poll = select.poll()
        poll.register(output, select.POLLIN)
        return output.readline().decode(errors="replace").strip() if poll.poll(_START_SECONDS * 1000) else ""

    def stop(self) -> None:
        if self._owner != process():  # The server belongs to the parent of this fork.
            return
        assert self._process.stdin is not None and self._process.stdout is not None
        self._process.stdin.close()
        self._process.terminate()  # A forked child may still hold the pipe open.
        try:
            self._process.wait(_STOP_SECONDS)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        self._process.stdout.close()


def _not_started(message: str) -> Unavailable:
    error = Unavailable(message)
    error.retryable = False
    return error


class TemporaryTables(tables.Tables):
    """A client whose `close` also stops its server."""

    _server: _Server | None = None
    """None in a pickled copy."""

    @property
    def address(self) -> str:
        """That of the server, for further clients."""
        return self._addresses[0]

    def close(self) -> None:
        try:
            super().close()
        finally:
            if self._server is not None:
                self._server.stop()


class TemporaryAioTables(aio_tables.Tables):
    """An asyncio client whose `close` also stops its server."""

    _server: _Server | None = None
    """None in a pickled copy."""

    @property
    def address(self) -> str:
        """That of the server, for further clients."""
        return self._addresses[0]

    async def close(self) -> None:
        try:
            await super().close()
        finally:
            if self._server is not None:
                await asyncio.to_thread(self._server.stop)


def temporary_tables(**settings: Any) -> TemporaryTables:
    """Starts a server with an empty database, and connects to it with these arguments of `open_tables`.

    The server is the program that the environment variable SERIATIM_BIN names, or else `seriatim` on the PATH.
    """
    server = _Server()
    try:
        db = TemporaryTables(server.address, **settings)
        db._server = server
        if error := db._greet():
            raise error from None
    except BaseException:
        server.stop()
        raise
    return db


def temporary_aio_tables(**settings: Any) -> TemporaryAioTables:
    """As `temporary_tables`, to `await` or for an `async with` block. This call itself waits for the server's start."""
    server = _Server()
    try:
        db = TemporaryAioTables(server.address, **settings)
    except BaseException:
        server.stop()
        raise
    db._server = server
    return db
