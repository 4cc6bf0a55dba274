"""Real servers and clusters, and a plain connection that reads their own record."""

import asyncio
import contextlib
import itertools
import json
import secrets
import signal
import subprocess
from collections.abc import Awaitable, Callable
from pathlib import Path

import kit

from seriatim import messages
from seriatim.messages import Op
from seriatim.wire import Frames, Reader, frame, u64

from .adapter import BINARY as BINARY
from .adapter import ROOT, Failure, Json

CERTIFICATES = ROOT / "cli/tests/certificates"
SMALL = "--conflict-index-mb", "4", "--no-busy-poll"
"""Options with which a table server starts quickly, and leaves the processors to others."""
_MEMBERS = 26
_HOSTS = itertools.count(secrets.randbelow(1 << 22) + (1 << 16))


def own_host() -> str:
    """A loopback address that nothing else uses, so that no other socket takes the port of a killed server."""
    high, low = divmod(next(_HOSTS), 254)
    return f"127.{high >> 8}.{high & 255}.{low + 1}"


def tls(certificate: str = "first.pem") -> list[str]:
    """A server's options. `names.pem` is for db.test and my_db.test; the others are for localhost and 127.0.0.1."""
    return ["--tls-cert", str(CERTIFICATES / certificate), "--tls-key", str(CERTIFICATES / "key.pem")]


async def until(what: str, condition: Callable[[], Awaitable[object]], seconds: float = 30) -> None:
    """Polls for a state of another process."""
    deadline, pause = asyncio.get_running_loop().time() + seconds, 0.005
    while not await condition():
        if asyncio.get_running_loop().time() > deadline:
            raise Failure(f"waited {seconds} s until {what}")
        await asyncio.sleep(pause)
        pause = min(pause * 2, 0.2)


async def command(*arguments: str) -> Json | None:
    """The result of a `seriatim` command, or None if it fails."""
    process = await asyncio.create_subprocess_exec(
        BINARY, *arguments, "-o", "json", stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    )
    output, _ = await process.communicate()
    return dict(json.loads(output)) if process.returncode == 0 else None


class Server(kit.Listener):
    """`seriatim serve`. After a kill it starts again at the same addresses."""

    _KIND = kit.Server
    _DEFAULTS: tuple[str, ...] = "--admin", "off", "--conflict-index-mb", "4", "--open-max", "16384", "--no-busy-poll"

    def __init__(self, directory: Path, *options: str, host: str | None = None) -> None:
        directory.mkdir()
        self.directory, self.data = directory, directory / "data"
        self.address = self.peers = f"{host or own_host()}:0"
        self._server = self._KIND(BINARY, self.data, *self._DEFAULTS, *options, address=self.address)

    async def start(self, *more: str) -> Server:
        self._server.launch(*more)

        async def listening() -> bool:
            try:
                return self._server.listens()
            except RuntimeError as error:
                raise Failure(f"the server did not start: {error}") from None

        await until("the server listens", listening)
        self.address, self.peers = self._server.address, self._server.ports.get("peers") or self.peers
        return self

    def send(self, number: signal.Signals) -> None:
        self._server.process.send_signal(number)

    async def kill(self) -> None:
        self._server.kill()

    async def ask(self, op: int, body: bytes = b"") -> Reader:
        """One request on a new connection, which no client under test has a part in."""
        reader, writer = await asyncio.open_connection(self.host, self.port)
        try:
            writer.write(frame(Op.HELLO, 1, messages.hello(1, None, "driver")) + frame(op, 2, body))
            frames = Frames()
            while data := await reader.read(1 << 16):
                for reply in frames.feed(data):
                    if reply.op == 0xFF:
                        raise ConnectionError(messages.read_error(Reader(reply.body)))
                    if reply.id == 2:
                        return Reader(reply.body)
            raise ConnectionError("the server closed the driver's connection")
        finally:
            writer.close()

    async def status(self, pointer: int) -> str:
        return messages.read_status(await self.ask(Op.STATUS, u64(pointer))).state.name.lower()

    async def number(self, name: str) -> int:
        """A number of the server's State, such as `csn`."""
        return messages.read_state(await self.ask(Op.STATE)).numbers[name]

    async def reaches(self, pointer: int, status: str) -> None:
        """Waits for a transaction to end, which a client may ask for without waiting."""

        async def ended() -> bool:
            return await self.status(pointer) not in ("open", "deciding", "refused")

        await until(f"transaction {pointer} is {status}", ended, 15)
        if (found := await self.status(pointer)) != status:
            raise Failure(f"the transaction is {found}, not {status}")


class TableServer(Server):
    """`seriatim tables serve`."""

    _KIND = kit.TableServer
    _DEFAULTS = ()


class Shared:
    """The servers for all scenarios that harm none. Each starts when it is first needed."""

    def __init__(self, directory: Path) -> None:
        self._directory, self._lock = directory, asyncio.Lock()
        self._servers: dict[str, Server] = {}
        self._store: kit.Store | None = None

    async def _server(self, name: str, kind: type[Server], *options: str) -> Server:
        async with self._lock:
            if name not in self._servers:
                self._servers[name] = kind(self._directory / name, *options)
                await self._servers[name].start()
        return self._servers[name]

    async def sequencer(self) -> Server:
        return await self._server("sequencer", Server)

    async def tables(self) -> Server:
        """A table server with a database of its own."""
        return await self._server("tables", TableServer, "--dev")

    async def tables_with_drops(self) -> Server:
        """A table server with a history of its feed. Scenarios drop tables there, so each follower needs a filter."""
        return await self._server("drops", TableServer, *SMALL)

    async def pair(self) -> list[Server]:
        """Two table servers of one database in Redis."""
        if self._store is None:
            self._store = kit.Store(self._directory / "store").start()
            self._stores_file = kit.stores_file(self._directory, [self._store])
        options = "--stores", self._stores_file, "--addr", (await self.sequencer()).address
        return [await self._server(name, TableServer, *options) for name in ("first", "second")]

    async def kill(self) -> None:
        for server in self._servers.values():
            await server.kill()
        if self._store is not None:
            self._store.kill()


class Cluster:
    def __init__(self, directory: Path) -> None:
        self.members = [Server(directory / f"member-{number}") for number in range(3)]

    @property
    def addresses(self) -> list[str]:
        return [member.address for member in self.members]

    async def start(self) -> Cluster:
        first = self.members[0]
        await first.start("--peers", first.peers, "--cluster-init")
        for member in self.members[1:]:
            await member.start("--peers", member.peers, "--join", first.address)

        async def complete() -> bool:
            return (await _membership(first))[1] == len(self.members)

        await until("the cluster has three voters", complete, 60)
        return self

    async def restart(self, member: Server) -> None:
        await member.start("--peers", member.peers, "--join", ",".join(set(self.addresses) - {member.address}))

    async def leader(self) -> Server:
        """The member that serves requests. None may be paused."""
        found: list[Server] = []

        async def serving() -> bool:
            for member in self.members:
                with contextlib.suppress(OSError):
                    await member.ask(Op.CLEAN_BOUND)
                    found.append(member)
            return bool(found)

        await until("the cluster has a leader", serving)
        return found[0]

    async def transfer(self, to: Server) -> None:
        member = (await _membership(to))[0]
        await until(
            "the leader hands over", lambda: command("cluster", "transfer", str(member), "--addr", ",".join(self.addresses))
        )

    async def kill(self) -> None:
        for member in self.members:
            await member.kill()


class Deployment:
    """One database: two table servers, a cluster, and three Redis servers."""

    def __init__(self, directory: Path) -> None:
        self._directory, self.cluster = directory, Cluster(directory)
        self.stores = [kit.Store(directory / f"store-{number}") for number in range(3)]
        self.stores_file = kit.stores_file(directory, self.stores)
        self.tables: list[Server] = []
        self._starting: list[asyncio.Future[kit.Store]] = []

    async def start(self) -> Deployment:
        for store in self.stores:
            store.start()
        await self.cluster.start()
        options = "--stores", self.stores_file, "--addr", ",".join(self.cluster.addresses), "--timeout-secs", "30"
        self.tables = [TableServer(self._directory / f"tables-{number}", *options) for number in range(2)]
        for server in self.tables:
            await server.start()
        return self

    async def restart(self, store: kit.Store) -> None:
        self._starting.append(asyncio.ensure_future(asyncio.to_thread(store.start)))
        await asyncio.shield(self._starting[-1])  # A thread cannot be cancelled, so `kill` waits for it.

    async def kill(self) -> None:
        await asyncio.gather(*self._starting, return_exceptions=True)
        for server in (*self.tables, *self.cluster.members):
            await server.kill()
        for store in self.stores:
            store.kill()


async def _membership(server: Server) -> tuple[int, int]:
    """The member's ID, and the number of voters that it knows."""
    reply = await server.ask(_MEMBERS)
    own, voters = reply.u64(), 0
    reply.u64(), reply.varint(), reply.varint(), reply.varint()
    for _ in range(reply.varint()):
        reply.u64(), reply.text(), reply.text(), reply.text()
        voters += reply.u8() == 0
        reply.varint(), reply.u64()
    return own, voters
