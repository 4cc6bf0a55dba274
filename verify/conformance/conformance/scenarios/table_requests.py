"""Tables: what a client sends, and what it does about each failure."""

import time

from proxy import ALWAYS, REPLY, hold

from ..adapter import Json
from ..handles import NEVER
from ..scenario import Stage, equal, expect, fails, scenario
from ..servers import until
from ..table_frames import (
    AGAIN,
    AT_ONCE,
    LOST,
    ONCE,
    RETRYABLE,
    SERIALIZABLE,
    STORE,
    TRANSACTION,
    UNAVAILABLE,
    Request,
    failure,
    last_actions,
    requests,
    sent,
)
from ..tables import RETHROW


def _outline(found: list[Request]) -> list[tuple[str, int]]:
    return [("begin, " * bool(request.begin) + request.action, request.writes) for request in found]


@scenario()
async def table_transfer_is_two_requests(stage: Stage) -> None:
    proxy, db, _ = await stage.proxied_tables()
    await (await db.run()).end()
    await fails((await (await db.run()).put(a="unsent")).end("no funds"), "failed")
    await db.put(a="10", b="0")
    equal([request.action for request in await sent(proxy, "commit")], ["write", "commit"], "only writes")

    tx = await db.run(serializable=True, lifetime_ms=70_000, label="pay")
    await tx.get_many("a", "b")
    await (await tx.put(a="9", b="1")).end()
    found = await sent(proxy, "commit")
    equal(_outline(found), [("begin, get", 0), ("commit", 2)], "a transfer")
    equal(found[0].begin and found[0].begin._replace(run=0, site=0), (SERIALIZABLE, 70_000, 0, 0, "pay"), "its begin")

    equal(await db.get("a", "b"), ["9", "1"], "the balances")
    tx = await (await db.run()).put(a="8")
    await tx.get("b")
    await (await tx.put(b="2")).get("a")
    await tx.end()
    once, *found = await sent(proxy, "commit")
    equal(once.begin and once.begin.flags, ONCE, "the flags of a read outside a transaction")
    equal(_outline(found), [("begin, get", 1), ("get", 1), ("commit", 0)], "writes travel with the next request")


@scenario()
async def table_single_write_has_default_flags(stage: Stage) -> None:
    """So it can commit in the spare of a run, and a run in its spare."""
    proxy, db, _ = await stage.proxied_tables()
    await db.call("put", keys=["a"], value="")
    await db.put(a="")
    begins = [begin for request in requests(proxy) for begin in (request.begin, request.spare) if begin]
    equal({begin.flags for begin in begins}, {SERIALIZABLE}, "the flags")


@scenario()
async def table_aborts_are_not_awaited(stage: Stage) -> None:
    proxy, db, other = await stage.proxied_tables(timeout_ms=NEVER, reply_timeout_ms=NEVER)
    tx = await db.run()
    await tx.get("a")
    trap = proxy.trap(TRANSACTION + REPLY, hold)
    await tx.end()
    await trap.first()
    equal(_outline(await sent(proxy, "abort")), [("begin, get", 0), ("abort", 0)], "only reads")

    tx = await (await db.run()).put(a="1")
    await tx.get("a")
    proxy.trap(TRANSACTION + REPLY, hold)
    await fails((await tx.put(b="1")).end("no funds"), "failed")
    equal(_outline(await sent(proxy, "abort")), [("begin, get", 1), ("abort", 0)], "a function that fails")
    equal(await other.get("a", "b"), [None, None], "its writes")


@scenario()
async def table_long_single_reads_end(stage: Stage) -> None:
    """The server ends the transaction of a read without a function only if the first reply finishes the read."""
    proxy, db, other = await stage.proxied_tables()
    keys = [f"{number:02}" for number in range(12)]
    await other.fill(keys, "x", times=100_000)  # More than one reply holds.

    async def is_aborted() -> bool:
        return last_actions(proxy) == ["abort"]

    many_parts = [{"op": "get", "table": db.table, "key": "absent"}] * 257
    reads: list[tuple[str, Json]] = [("scan", {}), ("page", {"limit": len(keys)}), ("read", {"parts": many_parts})]
    for op, fields in reads:
        await db.call(op, **fields)
        await until(f"the client aborts the transaction of a long {op}", is_aborted, 15)
        proxy.frames.clear()
    await db.get(*keys)
    await until("the client aborts the transaction of a long get", is_aborted, 15)


@scenario()
async def table_snapshots(stage: Stage) -> None:
    proxy, db, other = await stage.proxied_tables()
    await other.put(a="1")
    view = await db.snapshot(lifetime_ms=70_000)
    await other.put(a="2", b="2")
    equal((await view.get("a"), await view.get_many("b"), await view.scan()), ("1", [None], [("a", "1")]), "the rows")
    await view.end()
    found = await sent(proxy, "abort")
    equal([request.action for request in found], ["write", "get", "get", "scan", "abort"], "the requests")
    equal(found[0].begin and found[0].begin.timeout_ms, 70_000, "the timeout")


@scenario()
async def table_swallowed_errors(stage: Stage) -> None:
    proxy, db, other = await stage.proxied_tables()
    for kind in (STORE, 99):
        tx = await (await db.run()).put(a="1")
        await tx.get("a")
        proxy.trap(TRANSACTION, failure(kind))
        await fails((await tx.put(b="1")).get("a"), "store", retryable=False)
        await fails(tx.get("a"), "store")
        await fails(tx.put(c="1"), "store")
        await fails(tx.scan(), "store")
        await fails(tx.end(), "store")

    tx = await (await db.run()).put(a="1")
    await tx.get("a")
    proxy.trap(TRANSACTION, failure(LOST, RETRYABLE))
    await fails((await tx.put(b="1")).get("a"), "lost", retryable=True)
    await tx.retry()
    await (await tx.put(d="1")).end()
    equal(await other.get(*"abcd"), [None, None, None, "1"], "only the last attempt's writes")


@scenario()
async def table_attempts_and_pauses(stage: Stage) -> None:
    proxy, db, _ = await stage.proxied_tables()
    trap = proxy.trap(TRANSACTION, failure(LOST, RETRYABLE | AT_ONCE), ALWAYS)
    for attempts, tx in ((32, await db.run()), (3, await db.run(attempts=3))):
        for _attempt in range(attempts - 1):
            await (await tx.put(a="1")).retry()
        await fails((await tx.put(a="1")).end(), "lost")
    trap.times = 0

    proxy.trap(TRANSACTION, failure(UNAVAILABLE, RETRYABLE, 400))
    tx, start = await db.run(), time.monotonic()
    await fails(tx.get("a"), "unavailable", retryable=True)
    await tx.retry(RETHROW)
    await tx.get("a")
    expect(time.monotonic() - start > 0.39, "the failure's pause")
    await (await tx.put(a="2")).end()
    proxy.trap(TRANSACTION, failure(LOST, RETRYABLE), 2)
    equal(await db.get("a"), ["2"], "a read outside a transaction is repeated")


@scenario()
async def table_again_repeats_a_request(stage: Stage) -> None:
    proxy, db, _ = await stage.proxied_tables()
    tx, start = await (await db.run()).add("n", 1), time.monotonic()
    proxy.trap(TRANSACTION, failure(AGAIN, RETRYABLE, 100), 2)
    equal(await tx.counter("n"), 1, "the counter")
    proxy.trap(TRANSACTION, failure(AGAIN, RETRYABLE, 100), 2)
    await (await tx.add("n", 1)).end()
    expect(time.monotonic() - start > 0.39, "four pauses")
    equal(_outline(requests(proxy)), [("begin, count", 1)] * 3 + [("commit", 1)] * 3, "the requests")
    equal(await (await db.snapshot()).counter("n"), 2, "the counter")
