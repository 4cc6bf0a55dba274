"""The set-up and the small programs that the tests share."""

import asyncio
import unittest
import warnings
from collections.abc import Awaitable, Callable
from typing import Any
from unittest import mock

import seriatim
from seriatim import State, aio

from .server import Server


def forking() -> warnings.catch_warnings[None]:
    """A block without Python's warning about a fork beside threads, which the client is made to survive."""
    return warnings.catch_warnings(action="ignore", category=DeprecationWarning)


class WithServer(unittest.TestCase):
    """Each test has its own server, and a blocking client of it."""

    durable = False
    """A durable server keeps its state across a restart and makes commits wait for the disk, but is slower to start."""

    def setUp(self) -> None:
        self.server = Server() if self.durable else Server("--dev")
        self.addCleanup(self.server.close)
        self.client = self.connect()

    def connect(self, address: Any = None, **options: Any) -> seriatim.Client:
        client = seriatim.connect(address or self.server.address, **options)
        self.addCleanup(client.close)
        return client

    def patch(self, *arguments: Any, **options: Any) -> Any:
        patch = mock.patch.object(*arguments, **options)
        self.addCleanup(patch.stop)
        return patch.start()

    def assert_state(self, tx: Any, state: State) -> None:
        self.assertIs(self.client.status(tx.id).state, state)


def with_tasks(test: Callable[[Any, aio.Client], Awaitable[None]]) -> Callable[[WithServer], None]:
    """Runs an async test with a connected asyncio client. One that hangs fails."""

    async def main(self: WithServer) -> None:
        async with aio.connect(self.server.address) as client:
            await test(self, client)

    def run(self: WithServer) -> None:
        asyncio.run(asyncio.wait_for(main(self), 20))

    return run


class Versions:
    """A multi-version store without transactions; readers choose the visible version."""

    def __init__(self) -> None:
        self.versions: dict[str, list[tuple[int, int]]] = {}

    def get(self, tx: Any, key: str) -> int:
        return max(((at, value) for at, value in self.versions.get(key, []) if tx.is_visible(at)), default=(0, 0))[1]

    def put(self, tx: Any, key: str, value: int) -> None:
        version = tx.write_pointer, value
        self.versions.setdefault(key, []).append(version)
        tx.on_rollback(lambda: self.versions[key].remove(version))
        tx.write(key)


def add(store: Versions, tx: Any) -> None:
    store.put(tx, "sum", store.get(tx, "sum") + 1)


def commit_blocking(address: Any, **options: Any) -> int | None:
    with seriatim.Client(address, **options) as client:
        with client.transaction() as tx:
            tx.write("a")
        return tx.csn


def commit_in_a_task(address: Any, **options: Any) -> int | None:
    async def run() -> int | None:
        client = aio.Client(address, **options)
        try:
            async with client.transaction() as tx:
                tx.write("a")
            return tx.csn
        finally:
            await client.close()

    return asyncio.run(run())
