"""Tables: the total of an add, and the key of an append, which a transaction gets at its commit."""

import asyncio

from proxy import REPLY, answer, cut

from seriatim.wire import text, u64, varint

from ..scenario import Stage, equal, expect, fails, scenario
from ..table_frames import EXTENDED_TRANSACTION, requests
from ..tables import Scope, Tables, integer


async def _pending(db: Tables, tx: Scope, op: str, **fields: object) -> int:
    """Does the operation, and returns the name under which the adapter keeps its number."""
    name = db.adapter.number()
    await tx.do(op, count=name, **fields)
    return name


async def _value(db: Tables, name: int) -> int | None:
    value = (await db.call("pending_number", count=name))["value"]
    return None if value is None else int(value)


@scenario()
async def table_each_add_gets_its_own_total(stage: Stage) -> None:
    db = await stage.tables()
    equal((await db.call("add_and_get", key="n", amount="-3"))["value"], "-3", "the first total")
    results = await asyncio.gather(*(db.call("add_and_get", key="n", amount="1") for _ in range(8)))
    equal(sorted(int(result["value"]) for result in results), list(range(-2, 6)), "the totals")
    await fails(db.call("add_and_get", key="n", amount="1", at_most="5"), "condition-failed", condition="ceiling")

    tx = await db.run()
    first = await _pending(db, tx, "add_and_get", key="n", amount="10", at_least="0")
    await tx.add("n", 100)
    second = await _pending(db, tx, "add_and_get", key="n", amount=str(2**62))
    await db.call("add", key="n", amount="1000")
    equal(await _value(db, first), None, "a total before the commit")
    await tx.end()
    equal([await _value(db, first), await _value(db, second)], [1015, 2**62 + 1115], "the totals at the commit")


@scenario()
async def table_appends_are_in_the_order_of_commits(stage: Stage) -> None:
    db = await stage.tables()
    numbers = [int((await db.call("append", topic="alice", value="first"))["value"])]
    early, late = await db.run(), await db.run()
    last = [await _pending(db, early, "append", topic="alice", value=value) for value in ("third", "fourth")]
    equal(await early.get("no such key"), None, "a read that sends the appends ahead")
    second = await _pending(db, late, "append", topic="alice", value="second")
    equal((await late.do("count"))["count"], 1, "the keys that a transaction sees after its append")
    await late.end()
    await early.end()
    numbers += [await _value(db, name) or 0 for name in (second, *last)]
    entries = (await db.call("scan", tuples=True))["entries"]
    equal([value for _, value in entries], ["first", "second", "third", "fourth"], "the values")
    equal([key for key, _ in entries], [["alice", integer(number)] for number in numbers], "the keys")


@scenario()
async def table_number_belongs_to_the_attempt_that_commits(stage: Stage) -> None:
    db = await stage.tables()
    tx = await db.run()
    await tx.get("read")
    lost = await _pending(db, tx, "append", topic="", value="lost")
    await db.put(read="changed")
    await tx.retry()
    won = await _pending(db, tx, "append", topic="", value="won")
    await tx.end()
    equal(await _value(db, lost), None, "the number of the attempt that has lost")
    expect(await _value(db, won), "the number of the attempt that has committed")


@scenario()
async def table_numbers_outlast_a_lost_reply(stage: Stage) -> None:
    proxy, db, other = await stage.proxied_tables()
    tx = await db.run()
    total = await _pending(db, tx, "add_and_get", key="n", amount="7")
    await tx.do("get", table=f"{db.table}-other", key="sends the add ahead")
    proxy.trap(EXTENDED_TRANSACTION + REPLY, cut)
    await tx.end()
    equal([await _value(db, total), (await other.call("counter", key="n"))["value"]], [7, "7"], "the total and the counter")


@scenario()
async def table_commit_without_its_numbers_is_no_failure(stage: Stage) -> None:
    """The reply is that of a server whose feed has lost the entry. The caller must not repeat the add."""
    proxy, db, _ = await stage.proxied_tables()
    position = (await (await (await db.run(done=True)).add("n", 1)).done())["position"]
    tx = await db.run()
    await tx.get_many("begins")
    await tx.get_many("shows the pointer")
    pointer = [request.pointer for request in requests(proxy) if request.action == "get"][-1]
    total = await _pending(db, tx, "add_and_get", key="n", amount="7")
    proxy.trap(EXTENDED_TRANSACTION, answer(b"\0" + u64(pointer) + varint(1) + text(position)))
    await fails(tx.end(), "unknown-outcome")
    equal(await _value(db, total), None, "the total")
