"""Tables: transactions that only write commit in spares, which the program never notices.

A spare lasts for 100 ms, and a busy machine may take longer between two steps. So each case is repeated with a new client until it
has met a spare. Its checks hold either way.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable

from proxy import REPLY, Proxy, hold

from seriatim.wire import Reader

from ..scenario import Stage, equal, expect, scenario
from ..servers import Server, until
from ..table_frames import TRANSACTION, Request, committed_pointers, requests
from ..tables import Scope, Tables

Case = Callable[[Proxy[Server], Tables, Tables], Awaitable[bool]]
_TIME_TO_LIVE_MS = 600


async def _repeat(stage: Stage, what: str, case: Case) -> None:
    async def once() -> bool:
        return await case(*await stage.proxied_tables())

    await until(what, once)


def _is_spare(request: Request) -> bool:
    return request.begin is not None and request.action == "write" and not request.writes


def _awaited(proxy: Proxy[Server]) -> list[tuple[str, int]]:
    """The requests that a caller has waited for."""
    return [(it.action, it.writes) for it in requests(proxy) if not _is_spare(it) and it.action != "abort"]


def _open_spares(proxy: Proxy[Server]) -> int:
    found = requests(proxy)
    return sum(map(_is_spare, found)) - sum(it.action == "abort" or it.action == "commit" and it.writes > 0 for it in found)


async def _writer(db: Tables, key: str, value: str = "1", **options: object) -> Scope:
    """Its `end` fails if the function is called again."""
    return await (await db.run(attempts=1, **options)).put(**{key: value})


async def _get_spare(proxy: Proxy[Server], db: Tables) -> bool:
    first, second = await _writer(db, "a"), await _writer(db, "b")
    await first.end()
    equal(len(requests(proxy)), 2, "the requests of a single transaction")
    await second.end()
    return any(map(_is_spare, requests(proxy)))


@scenario(timed=True)
async def table_only_writes_take_one_request(stage: Stage) -> None:
    async def case(proxy: Proxy[Server], db: Tables, other: Tables) -> bool:
        labelled, plain = await _writer(db, "c", label="other"), await _writer(db, "d")
        await _get_spare(proxy, db)
        await labelled.end()
        await plain.end()
        equal(_awaited(proxy)[4:6], [("write", 1), ("commit", 0)], "the requests with other options")
        equal(await other.get(*"abcd"), ["1"] * 4, "the rows")

        async def has_no_spare() -> bool:
            return _open_spares(proxy) == 0

        await until("an idle client has aborted its spares", has_no_spare)
        return _awaited(proxy)[6:] == [("commit", 1)]

    await _repeat(stage, "a transaction commits in a spare", case)


@scenario(timed=True)
async def table_spares_hide_their_age(stage: Stage) -> None:
    async def case(proxy: Proxy[Server], db: Tables, other: Tables) -> bool:
        rival, reader, writer = await _writer(other, "c", "rival"), await db.run(), await _writer(db, "c", "own")
        await _get_spare(proxy, db)
        await rival.end()
        equal(await reader.get("c"), "rival", "a commit after the begin of the spare")
        await writer.end()
        await reader.end()
        equal(await other.get("c"), ["own"], "the row")
        return _awaited(proxy)[5:] == [("commit", 1), ("write", 1), ("commit", 0)]

    await _repeat(stage, "the writes of a spare that has lost a conflict are sent again", case)


@scenario(timed=True)
async def table_close_aborts_spares(stage: Stage) -> None:
    async def case(proxy: Proxy[Server], db: Tables, _: Tables) -> bool:
        has_spare = await _get_spare(proxy, db) and _open_spares(proxy) == 1
        await db.close()
        return has_spare and _open_spares(proxy) == 0

    await _repeat(stage, "a close aborts the spare", case)


async def _expect_alive(db: Tables, called_at: float, what: str) -> None:
    """A busy machine may take the whole time to live from the call to the read."""
    is_alive = await db.get("code") == ["4711"]
    expect(is_alive or time.monotonic() - called_at > 0.9 * _TIME_TO_LIVE_MS / 1000, f"{what} is there after its call")


async def _put_after_late_replies(proxy: Proxy[Server], db: Tables, what: str, **fields: object) -> bool:
    """Whether the put has met a spare that was older than the time to live.

    The writes before it go to a table without a time to live. There, no spare misses for its age and makes the client pause.
    """
    last = await db.run(attempts=1)
    await last.do("put", keys=["code"], value="4711", **fields)
    table, db.table = db.table, f"{db.table}-lasting"
    slow = await _writer(db, "slow")
    if not await _get_spare(proxy, db):
        return False
    replies = proxy.trap(TRANSACTION + REPLY, hold, times=100)
    ended = asyncio.create_task(slow.end())
    await replies.first()
    await asyncio.sleep(_TIME_TO_LIVE_MS / 1000)
    replies.release()
    await ended
    proxy.frames.clear()
    called_at = time.monotonic()
    await last.end()
    db.table = table
    await _expect_alive(db, called_at, what)
    return any(Reader(reply.body[1:]).u64() in committed_pointers(proxy) for _, reply in replies.caught if reply.body[0] == 0)


@scenario(timed=True)
async def table_time_to_live_counts_from_call(stage: Stage) -> None:
    """Each repetition has a new table, because a write conflicts with the deletion of an expired key."""

    async def own_time(proxy: Proxy[Server], db: Tables, _: Tables) -> bool:
        db.table = f"{stage.name}-{db.name}"
        return await _put_after_late_replies(proxy, db, "a key with its own time", time_to_live_ms=_TIME_TO_LIVE_MS)

    async def time_of_table(proxy: Proxy[Server], db: Tables, other: Tables) -> bool:
        db.table = other.table = f"{stage.name}-{db.name}"
        await other.call("create_table", time_to_live_ms=_TIME_TO_LIVE_MS)
        return await _put_after_late_replies(proxy, db, "a key with its table's time")

    async def long_function() -> None:
        db = await stage.tables()
        db.table = f"{stage.name}-long"
        await db.put(first="1")
        tx = await db.run()
        await tx.get("code")
        await asyncio.sleep(_TIME_TO_LIVE_MS / 1000)
        called_at = time.monotonic()
        await tx.do("put", keys=["code"], value="4711", time_to_live_ms=_TIME_TO_LIVE_MS)
        await tx.end()
        await _expect_alive(db, called_at, "the key of a long function")

    what = "a put meets a spare whose reply was late"
    await asyncio.gather(_repeat(stage, what, own_time), _repeat(stage, what, time_of_table), long_function())
