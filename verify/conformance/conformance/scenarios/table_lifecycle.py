"""Tables: creating, emptying and dropping them, keys that expire, and the throw-away server."""

import asyncio
import contextlib

from seriatim import messages
from seriatim.messages import Op
from seriatim.wire import frame

from ..adapter import Json
from ..handles import NEVER
from ..scenario import Stage, equal, expect, fails, refuses, scenario
from ..servers import TableServer
from ..tables import Tables

_HOUR_MS = 3_600_000


async def _listed(db: Tables) -> Json | None:
    return next((table for table in (await db.step("table_list"))["tables"] if table["name"] == db.table), None)


async def _changes(db: Tables, op: str, **fields: object) -> bool:
    return bool((await db.call(op, **fields))["changed"])


@scenario()
async def table_create_empty_and_drop(stage: Stage) -> None:
    db = await stage.tables((await stage.shared.tables_with_drops()).address)
    equal([await _changes(db, "empty_table"), await _changes(db, "drop_table")], [False, False], "an absent table")
    await db.call("delete", key="a")
    equal(await _listed(db), None, "the table after a delete")
    equal([await _changes(db, "create_table", counters=True) for _ in range(2)], [True, False], "two creates")
    counters = {"name": db.table, "counters": True, "time_to_live_ms": None}
    equal(await _listed(db), counters, "the new table")
    await fails(db.call("create_table"), "invalid-argument")
    await fails(db.call("put", keys=["a"], value=""), "invalid-argument")
    await fails(db.call("create_table", table="seriatim.reserved"), "invalid-argument")

    await db.call("add", key="a", amount="5")
    expect(await _changes(db, "empty_table"), "the table is found")
    equal((await _listed(db), (await db.call("count"))["count"]), (counters, 0), "the emptied table")
    await db.call("add", key="a", amount="1")
    equal((await db.call("counter", key="a"))["value"], "1", "a counter that starts anew")

    expect(await _changes(db, "drop_table"), "the table is found")
    equal((await _listed(db), await db.get("a")), (None, [None]), "the dropped table")
    expect(await _changes(db, "create_table", time_to_live_ms=_HOUR_MS), "the name is free for another kind")
    equal(await _listed(db), {**counters, "counters": False, "time_to_live_ms": _HOUR_MS}, "the table with that name")
    await db.put(b="1")
    equal((await db.call("scan"))["entries"], [["b", "1"]], "its rows")


@scenario()
async def table_feed_reports_drops(stage: Stage) -> None:
    db, other = await stage.tables((await stage.shared.tables_with_drops()).address), f"{stage.name}-other"
    await db.put(a="1")
    own = [{"table": db.table}]
    aware, unaware = await db.follow(tables=own, drops=True), await db.follow(tables=own)
    elsewhere = await db.follow(tables=[{"table": other}])
    await db.consume(idle_ms=0, drops=True)
    await db.call("empty_table")
    await db.put(b="1")
    await db.call("drop_table")
    await db.fill(["c"], table=other)

    commits: list[Json] = []
    while len(commits) < 3:
        commits += (await aware.do("poll", wait_ms=NEVER))["commits"]
    expected = [({"table": db.table, "dropped": False}, 0), (None, 1), ({"table": db.table, "dropped": True}, 0)]
    equal([(commit["cleared"], len(commit["changes"])) for commit in commits], expected, "the follower's commits")
    equal(len((await elsewhere.do("poll", wait_ms=NEVER))["commits"]), 1, "the commits of another table")
    for refused in (unaware.do("poll", wait_ms=NEVER), db.consume(idle_ms=0)):
        error = await fails(refused, "feed", retryable=False)
        expect(error["reason"] in ("cleared", "gone") and "drops" in error["message"].lower(), f"the way out in {error}")
    commits = await db.consume(idle_ms=0, drops=True)
    equal([(commit["cleared"], len(commit["changes"])) for commit in commits], expected, "the consumer's commits")


@scenario()
async def table_keys_expire(stage: Stage) -> None:
    """The server is its own, so that no other commit moves the database's clock."""
    db = await stage.tables((await stage.server("--dev", kind=TableServer)).address)
    await refuses(await db.run(), "invalid-argument", "put", keys=["a"], value="", time_to_live_ms=0)
    follower = await db.follow(holder=stage.name, tables=[{"table": db.table}])
    tx = await db.run()
    await tx.do("put", keys=["long"], value="1", time_to_live_ms=_HOUR_MS)
    await tx.do("put", keys=["short", "rewritten"], value="1", time_to_live_ms=300)
    await (await tx.put(rewritten="2")).end()
    await db.call("put", keys=["single"], value="1", time_to_live_ms=300)
    await asyncio.sleep(0.35)  # The time to live.
    equal(await db.get("long", "short", "rewritten", "single"), ["1", None, "2", None], "the first read after that time")
    equal(((await db.call("keys"))["keys"], (await db.call("count"))["count"]), (["long", "rewritten"], 2), "the keys")

    changes: list[Json] = []
    while sum(change["kind"] == "delete" for change in changes) < 2:
        changes += [change for commit in (await follower.do("poll", wait_ms=NEVER))["commits"] for change in commit["changes"]]
    copy = {change["key"]: change.get("value") for change in changes}
    equal(copy, {"long": "1", "short": None, "rewritten": "2", "single": None}, "a copy from the feed")


@scenario()
async def table_temporary_server(stage: Stage) -> None:
    db, address = await stage.temporary_tables()
    equal((await db.step("table_list"))["tables"], [], "the tables of a new server")
    await db.call("put", keys=["a"], value="1")
    equal(await (await stage.tables(address)).get("a"), ["1"], "the row, through the server's address")
    host, _, port = address.rpartition(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    with contextlib.closing(writer), contextlib.suppress(ConnectionError):
        writer.write(frame(Op.HELLO, 1, messages.hello(1, None, "driver")))  # Or the server would close it by itself.
        await reader.read(1)
        await db.close()
        await reader.read()  # Until the server has stopped.
