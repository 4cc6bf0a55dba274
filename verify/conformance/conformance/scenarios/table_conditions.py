"""Tables: inserts, expects and the bounds of adds."""

import asyncio

from ..adapter import StepError
from ..scenario import Stage, equal, fails, names, refuses, scenario
from ..servers import until
from ..table_frames import requests
from ..tables import Tables

FAILED = "condition-failed"


async def _commit(db: Tables, op: str, **fields: object) -> None:
    """Commits one operation beside a put. The function must not be called again."""
    tx = await db.run()
    await tx.do(op, **fields)
    await tx.do("put", table=f"{db.table}.beside", keys=[op], value="")
    await tx.end()


@scenario()
async def table_failed_condition_writes_nothing_and_is_named(stage: Stage) -> None:
    db = await stage.tables()
    await db.call("insert", key="a", value="hex:ff00")
    at_a = {"table": db.table, "key": "a", "exists": True, "found": "hex:ff00", "counter": None, "retryable": False}
    names(await fails(db.call("insert", key="a", value=""), FAILED, condition="insert", **at_a), '"a"', "exists")
    await fails(_commit(db, "insert", key="a", value=""), FAILED, condition="insert", outcome="not-committed", **at_a)
    await fails(_commit(db, "expect_absent", key="a"), FAILED, condition="absent", **at_a)
    await fails(_commit(db, "expect", key="a", value=""), FAILED, condition="value", **at_a)
    at_b = {"key": "b", "exists": False, "found": None}
    await fails(_commit(db, "expect_present", key="b"), FAILED, condition="present", **at_b)
    await fails(_commit(db, "expect", key="b", value=""), FAILED, condition="value", **at_b)
    equal((await db.call("keys", table=f"{db.table}.beside"))["keys"], [], "the writes beside failed conditions")

    tx = await db.run()
    await tx.do("expect", key="a", value="hex:ff00")
    await tx.do("expect_present", key="a")
    await tx.do("expect_absent", key="b")
    await tx.do("insert", key="b", value="")
    await (await tx.put(a="swapped")).end()
    equal(await db.get("a", "b"), ["swapped", ""], "the rows")
    await fails(db.call("insert", key="b", value="1"), FAILED, exists=True, found="")


@scenario()
async def table_add_stays_within_its_bounds(stage: Stage) -> None:
    db = await stage.tables()
    await fails(db.call("add", key="n", amount="-1", at_least="0"), FAILED, condition="floor", exists=False, counter="0")
    await db.call("add", key="n", amount="-5", at_least="-5", at_most="-5")
    await fails(_commit(db, "add", key="n", amount="6", at_most="0"), FAILED, condition="ceiling", counter="-5")
    await _commit(db, "add", key="n", amount="15", at_least="0")
    await refuses(await db.run(), "invalid-argument", "add", key="n", amount="0", at_least="1", at_most="0")

    async def takes() -> bool:
        tx = await db.run(attempts=1)
        try:
            await (await tx.add("n", -3, at_least="0")).end()
        except StepError as error:
            equal((error.kind, error.fields.get("counter")), (FAILED, "1"), "the failure of a take")
            return False
        return True

    equal(sum(await asyncio.gather(*(takes() for _ in range(8)))), 3, "the takes that have succeeded")
    equal((await db.call("counter", key="n"))["value"], "1", "the rest")


@scenario()
async def table_scan_meets_an_insert_but_no_expect(stage: Stage) -> None:
    db = await stage.tables()
    await db.put(a="1", b="2")
    tx = await db.run()
    await tx.do("scan")
    await tx.do("expect", key="b", value="2")
    equal(await tx.next(), [("a", "1"), ("b", "2")], "the entries")
    await tx.do("scan")
    await tx.do("insert", key="c", value="3")
    await refuses(tx, "invalid-argument", "next", count=3)


@scenario()
async def table_failed_condition_in_a_spare_is_not_sent_again(stage: Stage) -> None:
    async def has_met_a_spare() -> bool:
        proxy, db, _ = await stage.proxied_tables()
        await db.put(a="")
        await db.put(b="")
        tx = await db.run()
        await tx.do("insert", key="a", value="")
        proxy.frames.clear()
        await fails(tx.end(), FAILED)
        commits = [request for request in requests(proxy) if request.action == "commit"]
        equal(len(commits), 1, "the commits")
        # Without a spare, the insert goes ahead with the begin.
        return commits[0].writes == 1

    await until("a refusal in a spare", has_met_a_spare)
