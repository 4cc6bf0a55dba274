"""The servers that only the ledger of ../cells/ledger.py measures. Each needs its program on the PATH."""

import contextlib
from abc import abstractmethod
from pathlib import Path

import kit

from perf.rounds import fail
from perf.runner.servers import Rows, Servers, Table


class LedgerPeer(Servers):
    """One process, whose accounts the Go program opens and checks. Its `kind` is also the name of its program."""

    def __init__(self, stack: contextlib.ExitStack, directory: Path) -> None:
        directory.mkdir()
        self.address, server = kit.reserved_address(), kit.Process(directory / "server.log")
        self._processes = {"stores": [stack.enter_context(server)]}
        self._start(server, directory)

    @abstractmethod
    def _start(self, server: kit.Process, directory: Path) -> None: ...

    def _write(self, table: Table, rows: Rows) -> None:
        fail(f"{self.kind} has only a ledger")

    def _sum(self, table: Table) -> int:
        fail(f"{self.kind} has only a ledger")

    def _finish_due_work(self) -> None:
        """Neither peer works without a request."""


class TigerBeetle(LedgerPeer):
    kind = "tigerbeetle"

    def _start(self, server: kit.Process, directory: Path) -> None:
        file = directory / "data"
        if server.spawn(self.kind, "format", "--cluster=1", "--replica=0", "--replica-count=1", file).process.wait():
            server.check_running()
        server.spawn(self.kind, "start", f"--addresses={self.address}", "--cache-grid=512MiB", file).says("listening on")


class Tarantool(LedgerPeer):
    kind = "tarantool"

    def _start(self, server: kit.Process, directory: Path) -> None:
        server.spawn(self.kind, Path(__file__).with_name("tarantool.lua"), self.address, cwd=directory)
        server.says("the ledger is ready")
