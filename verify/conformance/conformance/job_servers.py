"""The table servers of `job_queue.py`: one with its embedded store, or three members over Valkey."""

import asyncio
import contextlib
from pathlib import Path

import kit
from perf.rounds import cpu_seconds

from .servers import BINARY, SMALL, command, own_host


class JobServers:
    def __init__(self, store: str, storage: str, directory: Path, stack: contextlib.ExitStack) -> None:
        options, hosts = [*SMALL, "--storage", storage], [own_host()]
        if store == "valkey":
            valkey = stack.enter_context(kit.Store(directory / "store").start())
            hosts += own_host(), own_host()
            options += "--stores", kit.stores_file(directory, [valkey]), "--members", ",".join(hosts)
        self._servers: list[kit.Server] = []
        for number, host in enumerate(hosts):
            data = directory / f"server-{number}"
            own_data = ["--data", str(data)] if store == "valkey" else []
            self._servers.append(stack.enter_context(kit.TableServer(BINARY, data, *options, *own_data, address=f"{host}:0")))
        self._killed_cpu_seconds = 0.0
        self._start(self._servers)
        self.addresses = [server.address for server in self._servers]

    def _start(self, servers: list[kit.Server]) -> None:
        """A member listens only once it has a majority, so all are launched first."""
        for server in servers:
            server.launch()
        for server in servers:
            kit.wait_until("the server listens", server.listens)

    def _kill(self, servers: list[kit.Server]) -> None:
        self._killed_cpu_seconds += cpu_seconds(*servers)
        for server in servers:
            server.kill()

    def _leader(self, among: list[kit.Server]) -> kit.Server:
        sequencers = {server.ports["sequencer"]: server for server in among}

        def probe() -> kit.Server | None:
            status = asyncio.run(command("cluster", "status", "--addr", ",".join(sequencers))) or {"members": []}
            return next((sequencers.get(member["client"]) for member in status["members"] if member["leads"]), None)

        leader: kit.Server = kit.wait_until("the cluster has a leader", probe)
        return leader

    def restart_leader(self) -> None:
        """Kills the leader, or the only server. A leader stays away until another member leads."""
        leader = self._leader(self._servers) if len(self._servers) > 1 else self._servers[0]
        self._kill([leader])
        if others := [server for server in self._servers if server is not leader]:
            self._leader(others)
        self._start([leader])

    def restart_all(self) -> None:
        self._kill(self._servers)
        self._start(self._servers)

    def check_running(self) -> None:
        for server in self._servers:
            server.check_running()

    def cpu_seconds(self) -> float:
        """Includes the processes that were killed."""
        return self._killed_cpu_seconds + cpu_seconds(*self._servers)
