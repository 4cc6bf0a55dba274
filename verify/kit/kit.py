"""Child processes, `seriatim serve` and Redis, for the tests and scripts in Python.

It does not import our client, because the compatibility tests run with that of an earlier release.
"""

import atexit
import functools
import json
import os
import re
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Self

_reserved: list[socket.socket] = []
"""Keeps the sockets alive in a child of `multiprocessing`, which drops the handlers of `atexit`."""


def wait_until(what: str, probe: Callable[[], Any], seconds: float = 60) -> Any:
    """Polls until `probe` returns a true value, and returns that value."""
    deadline, pause = time.monotonic() + seconds, 0.001
    while not (value := probe()):
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {seconds} s for this: {what}")
        time.sleep(pause)
        pause = min(pause * 1.5, 0.1)
    return value


def reserved_address() -> str:
    """A loopback address whose port no other socket gets until this process ends, like `Port` in `src/port.rs`.

    It refuses connections whenever no server listens there.
    """
    reserved = socket.socket()
    _reserved.append(reserved)
    atexit.register(reserved.close)
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reserved.bind(("127.0.0.1", 0))
    return f"127.0.0.1:{reserved.getsockname()[1]}"


def machine_ticks() -> tuple[int, int]:
    """All ticks of the processors so far, and those that the host took away."""
    ticks = list(map(int, Path("/proc/stat").read_text().split()[1:9]))
    return sum(ticks), ticks[7]


class Listener:
    address: str

    @property
    def host(self) -> str:
        return self.address.split(":")[0]

    @property
    def port(self) -> int:
        return int(self.address.split(":")[1])


class Process:
    """A child process whose output goes to a file. The end of a `with` block kills it."""

    def __init__(self, log: Path) -> None:
        self.log = log

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def spawn(self, *command: object, **options: Any) -> Self:
        """The options are those of `Popen`."""
        with self.log.open("wb") as output:
            self.process = subprocess.Popen([str(word) for word in command], stdout=output, stderr=output, **options)
        return self

    def check_running(self) -> None:
        if self.process.poll() is not None:
            raise RuntimeError(f"{self.process.args!r} ended with {self.process.returncode}:\n{self.log.read_text()[-4000:]}")

    def wait_until(self, what: str, probe: Callable[[], Any]) -> Any:
        """Like the function of this name, but fails when the process ends."""

        def while_running() -> Any:
            self.check_running()
            return probe()

        return wait_until(what, while_running)

    def says(self, pattern: str) -> Any:
        """Waits for a pattern in its output, and returns the match. Kills the process if that fails."""
        try:
            return self.wait_until(f"the output {pattern!r}", lambda: re.search(pattern, self.log.read_text()))
        except BaseException:
            self.kill()
            raise

    def stop(self, number: signal.Signals = signal.SIGTERM) -> int:
        """Returns the exit code. A process that ignores the signal for 30 s is killed."""
        self.process.send_signal(number)
        try:
            return self.process.wait(30)
        except subprocess.TimeoutExpired:
            self.kill()
            return self.process.returncode

    def kill(self) -> None:
        if hasattr(self, "process"):
            self.process.kill()
            self.process.wait()


class Server(Process, Listener):
    """`seriatim serve`, with its log beside its data directory. A restart keeps the data and the address for clients.

    One that restarts, or whose address is used after its end, needs a `reserved_address` and `--admin`.
    """

    COMMAND: tuple[str, ...] = ("serve",)

    def __init__(self, binary: str | Path, data: Path, *options: str, address: str = "127.0.0.1:0") -> None:
        super().__init__(data.with_suffix(".log"))
        self.binary, self.data, self.options, self.address = binary, data, options, address
        self.ports: dict[str, str] = {}
        """The addresses of the last start, by their names in the ports file."""
        self._ports_file = data.with_suffix(".ports")

    def launch(self, *more: str) -> None:
        """Starts it with further options for this run, and does not wait."""
        self._ports_file.unlink(missing_ok=True)
        options = [*self.options, *more, *([] if {"--dev", "--stores"} & set(self.options) else ["--data", self.data])]
        self.spawn(self.binary, *self.COMMAND, "--listen", self.address, "--ports-file", self._ports_file, *options)

    def listens(self) -> bool:
        """Reads the addresses, once it listens. Fails if it has ended."""
        self.check_running()
        if not self._ports_file.exists():  # It appears whole, by rename.
            return False
        self.ports = json.loads(self._ports_file.read_text())
        self.address = self.ports["client"]
        return True

    def start(self, *more: str) -> Server:
        """Starts it and waits until it listens."""
        self.launch(*more)
        try:
            wait_until("the server listens", self.listens)
        except BaseException:
            self.kill()
            raise
        return self


class TableServer(Server):
    """`seriatim tables serve`. It has an admin port only with `--admin`."""

    COMMAND = ("tables", "serve")

    def spawn(self, *command: object, **options: Any) -> TableServer:
        return super().spawn(*command, env={**os.environ, "SERIATIM_TABLES_ADMIN": "off"}, **options)


def redis(log: Path, *options: object, program: str = "redis-server") -> Process:
    """A running Redis that takes no snapshots, with its files beside its log."""
    process = Process(log).spawn(program, "--save", "", "--dir", log.parent, *options)
    process.says("(?i)ready to accept")
    return process


@functools.cache
def recent_redis() -> str:
    """The path of a Redis or Valkey of version 7.2 or later."""
    return subprocess.check_output([Path(__file__).resolve().parents[2] / ".ci/redis-server"], text=True).strip()


class Store(Process, Listener):
    """A Redis with an append-only file, recent enough for a database. A restart keeps its data and its address."""

    def __init__(self, directory: Path, sync: str = "everysec") -> None:
        directory.mkdir()
        super().__init__(directory / "redis.log")
        self.address, self._sync = reserved_address(), sync

    def start(self) -> Store:
        options = "--bind", self.host, "--port", self.port, "--appendonly", "yes", "--appendfsync", self._sync
        self.process = redis(self.log, *options, program=recent_redis()).process
        return self


def stores_file(directory: Path, stores: list[Store]) -> str:
    """Writes the file for `--stores`, and returns its path."""
    file = directory / "stores.toml"
    file.write_text("".join(f'store-{number} = "redis://{store.address}"\n' for number, store in enumerate(stores)))
    return str(file)
