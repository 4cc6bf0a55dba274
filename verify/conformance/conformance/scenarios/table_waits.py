"""Tables: waiting watches and workers do not exhaust the request and memory limits of other calls."""

import asyncio

from proxy import REPLY, Proxy

from ..adapter import Json
from ..handles import NEVER
from ..scenario import Stage, equal, scenario
from ..servers import SMALL, Server, TableServer, until
from ..table_frames import EXTENDED_FOLLOW, WORKER
from ..tables import Tables

_UNANSWERED_MAX = 8192
"""The server's limit for the other requests of a connection."""


async def _with_small_buffer(stage: Stage) -> tuple[Proxy[Server], Tables]:
    proxy = await stage.proxy(await stage.server(*SMALL, "--buffer-mb", "1", kind=TableServer))
    return proxy, await stage.tables(proxy.address)


async def _until_share_is_full(proxy: Proxy[Server], op: int) -> None:
    async def is_full() -> bool:
        return any(b"take all of their" in reply.body for reply in proxy.seen(op + REPLY))

    await until("the server lets no further request wait", is_full)


def _watch(db: Tables, count: int, seen: str) -> asyncio.Future[list[Json]]:
    watches = asyncio.gather(*(db.call("wait_for_change", key="watched", seen=seen, wait_ms=NEVER) for _ in range(count)))
    watches.add_done_callback(lambda it: it.cancelled() or it.exception())  # Or asyncio prints that of a failed scenario.
    return watches


async def _write_and_wake(db: Tables, watches: asyncio.Future[list[Json]]) -> None:
    tx = await db.run(attempts=1)
    await tx.get("note")
    await tx.do("put", keys=["note"], value="v", times=100_000)
    await tx.end()
    equal(watches.done(), False, "whether the watches have ended")
    await db.call("put", keys=["watched"], value="new")
    equal({result["value"] for result in await watches}, {"new"}, "the results of the watches")


@scenario(languages=("python", "go", "node"), futures=True, alone=True)
async def table_many_watches_stop_no_other_call(stage: Stage) -> None:
    """A blocking client would need a thread for each watch, and so many threads stall the other scenarios."""
    proxy, db, _ = await stage.proxied_tables()
    await db.put(watched="old")
    count = _UNANSWERED_MAX + 100
    watches = _watch(db, count, "old")

    async def all_wait() -> bool:
        return len(proxy.seen(EXTENDED_FOLLOW)) - len(proxy.seen(EXTENDED_FOLLOW + REPLY)) > _UNANSWERED_MAX

    await until("the watches wait", all_wait, 60)
    await _write_and_wake(db, watches)


@scenario(alone=True)
async def table_large_watches_leave_memory_free(stage: Stage) -> None:
    proxy, db = await _with_small_buffer(stage)
    seen = "v" * 32_000
    await db.put(watched=seen)
    watches = _watch(db, 40, seen)
    await _until_share_is_full(proxy, EXTENDED_FOLLOW)
    await _write_and_wake(db, watches)


@scenario(alone=True)
async def table_many_workers_stop_no_other_call(stage: Stage) -> None:
    proxy, db = await _with_small_buffer(stage)
    db.table = "q" * 240  # The name is in each Take, so fewer threads fill the share.
    worker = db.work(concurrency=700)
    for payload in ("makes the worker fill its places", "arrives while they wait"):
        job_id = (await db.call("enqueue", payload=payload))["id"]
        equal(await worker.next_job(), {"id": job_id, "payload": payload, "attempt": 1}, "the job")
        await _until_share_is_full(proxy, WORKER)
        await worker.enter_save()
        await worker.do("put", table="effects", keys=[job_id], value="v", times=100_000)
        worker.answer()
    await db.call("stop_workers")
    equal(await worker.next_job(), None, "the call of a stopped worker")
    equal([(await db.call("count", table=table))["count"] for table in (db.table, "effects")], [0, 2], "the jobs and effects")
