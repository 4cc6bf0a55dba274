"""bench.py python|asyncio SIDE ADDRESS CALLERS WARMUP_SECS SECS: see ../run.py. Neither client has its optional C extension."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import importlib
import json
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import seriatim
from seriatim import aio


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


def main(api: str, side: str, address: str, callers: str, warmup: str, seconds: str) -> None:
    load = Load(float(warmup), float(seconds))
    if api == "asyncio":
        asyncio.run(with_tasks(side, address, int(callers), load))
    else:
        with_threads(side, address, int(callers), load)
    print(json.dumps(load.report()))


if __name__ == "__main__":
    main(*sys.argv[1:])
