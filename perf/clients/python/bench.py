"""bench.py python|asyncio SIDE ADDRESS CALLERS WARMUP_SECS SECS: see perf/cells/clients.py. Neither client has its optional C extension."""

import asyncio
import contextlib
import functools
import importlib
import json
import random
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import seriatim
from seriatim import aio

ACCOUNTS = 100_000


class Load:
    def __init__(self, warmup: float, seconds: float) -> None:
        self._start, self._seconds = time.perf_counter() + warmup, seconds
        self._latencies: list[float] = []

    def keys(self, caller: int) -> Iterator[bytes]:
        """A new key for each operation. The time until the next is requested is that operation's latency."""
        number = caller << 64 | time.time_ns()
        while (before := time.perf_counter()) < self._start + self._seconds:
            number += 1
            yield number.to_bytes(16, "little")
            if before >= self._start:
                self._latencies.append(time.perf_counter() - before)

    def report(self) -> dict[str, float]:
        ordered = sorted(self._latencies)
        p50, p99 = (ordered[int(len(ordered) * share)] * 1e6 for share in (0.5, 0.99))
        return {"per_second": len(ordered) / self._seconds, "p50_us": p50, "p99_us": p99}


def with_threads(side: str, address: str, callers: int, load: Load) -> None:
    client: Any = (
        importlib.import_module("redis").from_url(f"redis://{address}") if side == "redis" else seriatim.connect(address)
    )

    def write(key: bytes, tx: seriatim.Transaction) -> None:
        tx.write(key)

    def caller(number: int) -> None:
        with client.chain() if side == "chain" else contextlib.nullcontext(client) as runner:
            for key in load.keys(number):
                runner.set(key, b"1") if side == "redis" else runner.run(functools.partial(write, key))

    with client, ThreadPoolExecutor(callers) as threads:
        list(threads.map(caller, range(callers)))


async def with_tasks(side: str, address: str, callers: int, load: Load) -> None:
    client: Any = (
        importlib.import_module("redis.asyncio").from_url(f"redis://{address}") if side == "redis" else aio.connect(address)
    )

    async def write(key: bytes, tx: aio.Transaction) -> None:
        tx.write(key)

    async def caller(number: int) -> None:
        async with contextlib.AsyncExitStack() as stack:
            runner = await stack.enter_async_context(client.chain()) if side == "chain" else client
            for key in load.keys(number):
                await (runner.set(key, b"1") if side == "redis" else runner.run(functools.partial(write, key)))

    async with client:
        await asyncio.gather(*map(caller, range(callers)))


def two_accounts() -> list[str]:
    payer = random.randrange(ACCOUNTS)
    return [f"account:{payer}", f"account:{(payer + random.randrange(1, ACCOUNTS)) % ACCOUNTS}"]


def moved(keys: list[str], values: list[Any]) -> list[tuple[str, str]]:
    return [(keys[0], str(int(values[0]) - 1)), (keys[1], str(int(values[1]) + 1))]


def watched_read(keys: list[str]) -> list[tuple[str, ...]]:
    """The pipelines of redis-py send WATCH by itself, so its connections take the commands directly."""
    return [("WATCH", *keys), ("MGET", *keys)]


def watched_write(keys: list[str], values: list[Any]) -> list[tuple[str, ...]]:
    payer, payee = moved(keys, values)
    return [("MULTI",), ("MSET", *payer, *payee), ("EXEC",)]


def redis_connection(module: str, address: str) -> Any:
    return importlib.import_module(module).ConnectionPool.from_url(f"redis://{address}").make_connection()


def transfer_with_threads(side: str, address: str, callers: int, load: Load) -> None:
    db = seriatim.Tables(address)  # It connects on first use.

    @db.transactional()
    def pay(tx: seriatim.TableTransaction, keys: list[str]) -> None:
        for key, value in moved(keys, tx.get_many("accounts", keys)):
            tx.put("accounts", key, value)

    def transfer(number: int) -> None:
        for _ in load.keys(number):
            pay(two_accounts())

    def watch(number: int) -> None:
        def ask(commands: list[tuple[str, ...]]) -> Any:
            connection.send_packed_command(connection.pack_commands(commands))
            return [connection.read_response() for _ in commands][-1]

        connection = redis_connection("redis", address)
        for _ in load.keys(number):
            keys = two_accounts()
            while ask(watched_write(keys, ask(watched_read(keys)))) is None:
                pass
        connection.disconnect()

    with db, ThreadPoolExecutor(callers) as threads:
        list(threads.map(watch if side == "watch" else transfer, range(callers)))


async def transfer_with_tasks(side: str, address: str, callers: int, load: Load) -> None:
    db = aio.Tables(address)

    @db.transactional()
    async def pay(tx: aio.TableTransaction, keys: list[str]) -> None:
        for key, value in moved(keys, await tx.get_many("accounts", keys)):
            tx.put("accounts", key, value)

    async def transfer(number: int) -> None:
        for _ in load.keys(number):
            await pay(two_accounts())

    async def watch(number: int) -> None:
        async def ask(commands: list[tuple[str, ...]]) -> Any:
            await connection.send_packed_command(connection.pack_commands(commands))
            return [await connection.read_response() for _ in commands][-1]

        connection = redis_connection("redis.asyncio", address)
        for _ in load.keys(number):
            keys = two_accounts()
            while await ask(watched_write(keys, await ask(watched_read(keys)))) is None:
                pass
        await connection.disconnect()

    await asyncio.gather(*map(watch if side == "watch" else transfer, range(callers)))
    await db.close()


def readme_example(address: str, warmup: float, seconds: float) -> Load:
    """The example of the client's README, in a loop. The clock starts after the first call: connecting can outlast a short turn."""
    db = seriatim.open_tables(address)

    @db.transactional()
    def pay(tx: seriatim.TableTransaction, payer: str, payee: str, amount: int) -> None:
        if payer == payee or amount <= 0:
            raise ValueError("pay a positive amount to another account")
        has, gets = (int(value or 0) for value in tx.get_many("accounts", [payer, payee]))
        tx.put("accounts", payer, str(has - amount))
        tx.put("accounts", payee, str(gets + amount))

    with db:
        pay("alice", "bob", 3)
        load = Load(warmup, seconds)
        for _ in load.keys(0):
            pay("alice", "bob", 3)
    return load


def main(api: str, side: str, address: str, callers: str, warmup: str, seconds: str) -> None:
    if side == "watch":
        importlib.import_module("redis.asyncio")  # Before the clock starts.
    transfers = side in ("transfer", "watch")
    load = Load(float(warmup), float(seconds))
    if side == "readme":
        load = readme_example(address, float(warmup), float(seconds))
    elif api == "asyncio":
        asyncio.run((transfer_with_tasks if transfers else with_tasks)(side, address, int(callers), load))
    else:
        (transfer_with_threads if transfers else with_threads)(side, address, int(callers), load)
    print(json.dumps(load.report()))


if __name__ == "__main__":
    main(*sys.argv[1:])
