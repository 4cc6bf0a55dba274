"""Tables: conflicts, hot keys, and the anomalies of Hermitage (https://github.com/ept/hermitage) at both levels."""

import asyncio
import functools
from collections.abc import Awaitable, Callable

from ..adapter import Json
from ..scenario import Function, Stage, equal, expect, fails, scenario
from ..table_frames import requests, sent
from ..tables import Scope, Tables

ROWS = [("x", "10"), ("y", "20")]


def anomaly(case: Callable[[Tables, Scope, Scope, bool], Awaitable[None]]) -> Function:
    """With the default options, and then with snapshot isolation, the case gets a table with `ROWS` and two transactions.

    Both have begun, and are not repeated.
    """

    @functools.wraps(case)
    async def at_both_levels(stage: Stage) -> None:
        db = await stage.tables()
        for serializable in (True, False):
            db.table = f"{stage.name}-{serializable}"
            await db.put(**dict(ROWS))
            first, second = [await _send(await db.run(attempts=1, **_level(serializable))) for _ in range(2)]
            await case(db, first, second, serializable)

    return scenario()(at_both_levels)


def _level(serializable: bool) -> Json:
    return {} if serializable else {"serializable": False}


async def _send(tx: Scope, **values: str) -> Scope:
    """Writes, and reads a key that nobody writes, so that the server has the begin and the writes."""
    await (await tx.put(**values)).get("unrelated")
    return tx


async def _loses_if(serializable: bool, tx: Scope, **fields: object) -> None:
    await (fails(tx.end(), "conflict", **fields) if serializable else tx.end())


@anomaly
async def table_g0_write_cycles(db: Tables, first: Scope, second: Scope, serializable: bool) -> None:
    await _send(first, x="11")
    await _send(second, x="12")
    await (await first.put(y="21")).end()
    await fails((await second.put(y="22")).end(), "conflict")
    equal(await db.get("x", "y"), ["11", "21"], "the rows")


@anomaly
async def table_g1a_aborted_reads(db: Tables, first: Scope, second: Scope, serializable: bool) -> None:
    await _send(first, x="101")
    equal(await second.scan(), ROWS, "before the abort")
    await fails(first.end("abort"), "failed")
    equal((await second.scan(), await db.get("x")), (ROWS, ["10"]), "after the abort")
    await second.end()


@anomaly
async def table_g1b_intermediate_reads(db: Tables, first: Scope, second: Scope, serializable: bool) -> None:
    await _send(first, x="101")
    equal(await second.get("x"), "10", "before the commit")
    await (await first.put(x="11")).end()
    equal((await second.get("x"), await db.get("x")), ("10", ["11"]), "after the commit")
    await second.end()


@anomaly
async def table_g1c_circular_flow(db: Tables, first: Scope, second: Scope, serializable: bool) -> None:
    await _send(first, x="11")
    await _send(second, y="22")
    equal([await first.get("y"), await second.get("x")], ["20", "10"], "what the other has written")
    await first.end()
    await _loses_if(serializable, second)  # What remains is write skew.


@anomaly
async def table_otv_vanishing_commits(db: Tables, first: Scope, second: Scope, serializable: bool) -> None:
    await _send(first, x="11", y="19")
    await _send(second, x="12")
    await first.end()
    third = await db.run(**_level(serializable))
    equal(await third.get("x"), "11", "the first commit")
    await _send(second, y="18")
    equal(await third.get("y"), "19", "its other row")
    await fails(second.end(), "conflict")
    await db.put(x="12", y="18")
    equal(await third.get_many("x", "y"), ["11", "19"], "after a later commit")
    await third.end()


@anomaly
async def table_pmp_predicates(db: Tables, first: Scope, second: Scope, serializable: bool) -> None:
    equal(await first.scan(prefix="z"), [], "before the insert")
    await (await second.put(x="20", y="30", z="30")).end()
    equal(await first.scan(), ROWS, "after the insert")
    await first.do("delete", key="y")  # The row whose value it sees as 20.
    await fails(first.end(), "conflict")


@anomaly
async def table_p4_lost_updates(db: Tables, first: Scope, second: Scope, serializable: bool) -> None:
    for tx in (first, second):
        equal(await tx.get("x"), "10", "the row")
        await tx.put(x="11")
    await first.end()
    await fails(second.end(), "conflict", key="x")


@anomaly
async def table_g_single_read_skew(db: Tables, first: Scope, second: Scope, serializable: bool) -> None:
    equal(await first.get("x"), "10", "one row")
    await second.get_many("x", "y")
    await (await second.put(x="12", y="18")).end()
    equal((await first.get("y"), await first.scan()), ("20", ROWS), "the other row")
    await first.do("delete", key="y")
    await fails(first.end(), "conflict")


@anomaly
async def table_g2_item_write_skew(db: Tables, first: Scope, second: Scope, serializable: bool) -> None:
    for tx in (first, second):
        await tx.get_many("x", "y")
    await (await first.put(x="11")).end()
    await _loses_if(serializable, await second.put(y="21"), table=db.table, key="x", range=False)
    equal(await db.get("x", "y"), ["11", "20" if serializable else "21"], "the rows")


@anomaly
async def table_g2_phantoms(db: Tables, first: Scope, second: Scope, serializable: bool) -> None:
    for tx in (first, second):
        equal(await tx.scan(prefix="z"), [], "the range")
    await (await first.put(z1="30")).end()
    await _loses_if(serializable, await second.put(z2="42"), table=db.table, range=True)
    equal(await db.get("z1", "z2"), ["30", None if serializable else "42"], "the rows")


@scenario()
async def table_consumers_and_saves_are_serializable(stage: Stage) -> None:
    """Each function reads a key that changes before its commit, and writes another one."""
    db = await stage.tables((await stage.shared.tables_with_drops()).address)
    rules, effects, queue = (f"{db.table}-{name}" for name in ("rules", "effects", "queue"))

    async def act(tx: Scope, key: str) -> None:
        seen = await tx.get(key, table=rules)
        await tx.do("put", table=effects, keys=[key], value=seen or "outdated")
        if seen is None:
            await db.fill([key], "current", table=rules)

    await db.put(a="")
    await db.consume(lambda tx, _: act(tx, "default"), idle_ms=0)
    await db.put(b="")
    await db.consume(lambda tx, _: act(tx, "snapshot"), idle_ms=0, serializable=False)

    await db.call("enqueue", table=queue, payload="")
    worker = db.work(queue=queue, idle_ms=0)
    await worker.next_job()
    await worker.enter_save()
    await act(worker, "save")
    while await worker.is_repeated():
        await act(worker, "save")
    found = (await db.call("scan", table=effects))["entries"]
    equal(found, [["default", "current"], ["save", "current"], ["snapshot", "outdated"]], "what the effects rest on")


@scenario()
async def table_scans_lose_only_within_their_limit(stage: Stage) -> None:
    db = await stage.tables()
    await db.put(a="", c="", e="", g="", i="")
    for reverse, read, unread in ((False, "c", "d"), (True, "g", "f")):
        for written in (read, unread):
            tx = await db.run(attempts=1)
            equal(len(await tx.scan(limit=2, reverse=reverse)), 2, "the entries")
            await tx.do("put", table=f"{db.table}-totals", keys=["total"], value="")
            await db.put(**{written: "changed"})
            await _loses_if(written == read, tx, table=db.table, range=True)


@scenario()
async def table_only_a_page_reads_beyond_its_limit(stage: Stage) -> None:
    db = await stage.tables()
    reads: dict[str, Callable[[Scope], Awaitable[object]]] = {
        "keys": lambda tx: tx.do("keys", limit=1),
        "count": lambda tx: tx.do("count", limit=1),
        "delete_range": lambda tx: tx.do("delete_range", start="a", limit=1),
        "reverse": lambda tx: tx.scan(limit=1, reverse=True),
        "read": lambda tx: tx.do("read", parts=[{"op": "scan", "table": db.table, "limit": 1}]),
        "page": lambda tx: tx.do("page", limit=1),
    }
    for name, read in reads.items():
        db.table = f"{stage.name}-{name}"
        await db.put(m="")
        tx = await db.run(attempts=1)
        await read(tx)
        await tx.do("put", table=f"{db.table}-totals", keys=["total"], value="")
        await db.put(**{"a" if name == "reverse" else "z": "beyond the limit"})
        await _loses_if(name == "page", tx, table=db.table, range=True)


@scenario()
async def table_conflicts_name_the_winner(stage: Stage) -> None:
    proxy, rival, db = await stage.proxied_tables(label="billing")
    await db.put(a="0")
    for key, options in (("Zürich", {}), ("hex:00ff", {"label": "prüfung"})):
        loser = await _send(await db.run(attempts=1), **{"a": "1", key: "1"})
        await (await (await rival.run(**options)).put(**{key: "2"})).end()
        winner, label = str((await sent(proxy, "commit"))[-1].pointer), options.get("label", "billing")
        error = await fails(loser.end(), "conflict", table=db.table, key=key, range=False, winner=winner, label=label)
        expect(db.table in error["message"], f"the table in {error['message']!r}")
        equal(await db.get("a", key), ["0", "2"], "the rows")


@scenario()
async def table_hot_key(stage: Stage) -> None:
    proxy, db, other = await stage.proxied_tables()
    await other.put(hot="0")

    async def increment(tx: Scope) -> None:
        while await (await tx.put(hot=str(int(await tx.get("hot") or "") + 1))).is_repeated():
            pass

    await asyncio.gather(*map(increment, [await _send(await db.run()) for _ in range(16)]))
    equal(await other.get("hot"), ["16"], "the sum")
    # What the server's queue needs. The number of attempts would depend on the machine, because a turn lasts 250 ms.
    begins = [request.begin for request in requests(proxy) if request.begin]
    equal(len({begin.run for begin in begins} - {0}), 16, f"the runs of {len(begins)} attempts")
    equal(len({begin.site for begin in begins}), 1, "the sites of one function")
