"""Tables: transactions that only write commit in spares, which the program never notices.

A spare lasts for 100 ms, and a busy machine may take longer between two steps. So each case is repeated with a new client until it
has met a spare. Its checks hold either way.
"""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Callable

from proxy import Proxy

from ..scenario import Stage, equal, scenario
from ..servers import Server, until
from ..table_frames import Request, requests
from ..tables import Scope, Tables

Case = Callable[[Proxy[Server], Tables, Tables], Awaitable[bool]]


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


@scenario()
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


@scenario()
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


@scenario()
async def table_close_aborts_spares(stage: Stage) -> None:
    async def case(proxy: Proxy[Server], db: Tables, _: Tables) -> bool:
        has_spare = await _get_spare(proxy, db) and _open_spares(proxy) == 1
        await db.close()
        return has_spare and _open_spares(proxy) == 0

    await _repeat(stage, "a close aborts the spare", case)
