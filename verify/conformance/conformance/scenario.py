"""What a scenario is, what it gets to work with, and how it states what it expects."""

import contextlib
import itertools
import re
import secrets
from collections.abc import Awaitable, Callable, Coroutine
from pathlib import Path
from typing import Any, NamedTuple

from proxy import Proxy

from .adapter import LANGUAGES, Adapter, AdapterExited, Failure, Json, StepError
from .handles import PATIENT, Client, patiently
from .network import Impostor, Manner
from .servers import Cluster, Server, Shared, command, own_host
from .tables import Scope, Tables


class Stage:
    """One run of a scenario with one client. Everything that it starts ends with it."""

    def __init__(self, language: str, adapter: Adapter, futures: bool, directory: Path, shared: Shared) -> None:
        self.language, self.adapter, self.directory = language, adapter, directory
        self.shared = shared
        self.name = f"{language}-{secrets.token_hex(6)}"
        """For its table, labels and holders on a shared server."""
        self._futures = futures
        self._numbers = itertools.count()
        self._clients: list[Client | Tables] = []
        self._started: list[Server | Cluster | Proxy[Server] | Impostor | Adapter] = []

    async def server(self, *options: str, host: str | None = None, kind: type[Server] = Server) -> Server:
        server = kind(self.directory / f"server-{next(self._numbers)}", *options, host=host)
        self._started.append(server)
        return await server.start()

    async def cluster(self) -> Cluster:
        cluster = Cluster(self.directory)
        self._started.append(cluster)
        return await cluster.start()

    async def proxy(self, server: Server, port: int = 0, host: str | None = None) -> Proxy[Server]:
        proxy = Proxy(server)
        self._started.append(proxy)
        return await proxy.start(host or own_host(), port)

    async def impostor(self, manner: Manner, port: int = 0) -> Impostor:
        impostor = Impostor(manner, own_host(), port)
        self._started.append(impostor)
        return await impostor.start()

    async def other_process(self, warnings: Path | None = None) -> Stage:
        """A stage with the same name, whose clients are in an adapter process of their own."""
        adapter = await Adapter.start(self.language, warnings)
        self._started.append(adapter)
        other = Stage(self.language, adapter, self._futures, self.directory, self.shared)
        other.name = self.name
        return other

    async def token(self, *rights: str, name: str = "suite") -> Json:
        """A new `token`, and its `line` for a server's file."""
        made = await command("token", "new", "--name", name, *rights)
        assert made is not None
        return made

    async def connect(self, *addresses: str, **options: object) -> Client:
        client = await Client.connect(self.adapter, addresses, **{"async": self._futures, **options})
        self._clients.append(client)
        return client

    async def tables(self, *addresses: str, **options: object) -> Tables:
        """A client of these table servers, by default of the shared one."""
        addresses = addresses or ((await self.shared.tables()).address,)
        options = {"async": self._futures, "timeout_ms": PATIENT, "reply_timeout_ms": PATIENT, **options}
        db = await patiently(lambda: Tables(self.adapter, self.name).open("open_tables", addresses, **options))
        self._clients.append(db)
        return db

    async def temporary_tables(self) -> tuple[Tables, str]:
        """A client with a throw-away server, and the address of that server."""
        db = Tables(self.adapter, self.name)
        address = (await db.step("open_temporary", **{"async": self._futures}))["address"]
        self._clients.append(db)
        return db, address

    async def proxied_tables(self, **options: object) -> tuple[Proxy[Server], Tables, Tables]:
        """A proxy for the shared table server, a client behind it, and a direct one."""
        proxy = await self.proxy(await self.shared.tables())
        return proxy, await self.tables(proxy.address, **options), await self.tables()

    async def direct(self, **options: object) -> tuple[Server, Client]:
        server = await self.server()
        return server, await self._connect_patiently(server.address, options)

    async def proxied(self, **options: object) -> tuple[Server, Proxy[Server], Client]:
        proxy = await self.proxy(await self.server())
        return proxy.server, proxy, await self._connect_patiently(proxy.address, options)

    async def _connect_patiently(self, address: str, options: Json) -> Client:
        """With the clients' own limits, a stall of the machine would fail a call, or add a connection and a request."""
        return await patiently(
            lambda: self.connect(address, **{"timeout_ms": PATIENT, "reply_timeout_ms": PATIENT, **options})
        )

    async def close_clients(self) -> None:
        for client in self._clients:
            with contextlib.suppress(StepError, AdapterExited):  # The scenario may have closed it.
                await client.close()

    async def stop_servers(self) -> None:
        for started in reversed(self._started):
            await started.kill()


Function = Callable[[Stage], Coroutine[Any, Any, None]]


class Scenario(NamedTuple):
    name: str
    function: Function
    languages: tuple[str, ...]
    """Those that have what it tests."""
    futures: bool | None
    """The API that it needs, where a language has two. With None it runs on both."""
    alone: bool
    """It needs an adapter process of its own."""
    timed: bool
    """It needs a short timeout not to pass, so a stall of the machine fails it. It gets two more attempts at the end."""


SCENARIOS: list[Scenario] = []


def scenario(
    languages: tuple[str, ...] = LANGUAGES, futures: bool | None = None, alone: bool = False, timed: bool = False
) -> Callable[[Function], Function]:
    def register(function: Function) -> Function:
        SCENARIOS.append(Scenario(function.__name__.replace("_", " "), function, languages, futures, alone, timed))
        return function

    return register


def expect(condition: object, what: str) -> None:
    if not condition:
        raise Failure(f"expected: {what}")


def equal(found: object, expected: object, what: str) -> None:
    if found != expected:
        raise Failure(f"{what}: expected {expected!r}, found {found!r}")


async def fails(step: Awaitable[object], *kinds: str, **fields: object) -> Json:
    """The step's error, which must be of one of these kinds and have these fields."""
    try:
        result = await step
    except StepError as error:
        if error.kind not in kinds or any(error.fields.get(name) != value for name, value in fields.items()):
            raise Failure(f"expected {' or '.join(kinds)} with {fields}, but {error}") from None
        expect(error.fields["message"], "the error has a message")
        return error.fields
    raise Failure(f"expected {' or '.join(kinds)}, but the step returned {result!r}")


def names(error: Json, *patterns: str) -> None:
    """The error's message must match these regular expressions, in any case."""
    for pattern in patterns:
        expect(re.search(pattern, error["message"], re.IGNORECASE), f"{pattern!r} in {error['message']!r}")


async def refuses(tx: Scope, kind: str, op: str, **fields: object) -> Json:
    """The error of an operation in a run. A client may report that of a write only at the commit."""

    async def attempt() -> None:
        await tx.do(op, **fields)
        await tx.end()

    return await fails(attempt(), kind, retryable=False)
