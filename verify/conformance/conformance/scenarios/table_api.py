"""Tables: reads, writes, counters, scans and their limits."""

import asyncio

from ..scenario import Stage, equal, expect, fails, scenario
from ..table_frames import TRANSACTION, requests, sent
from ..tables import RETHROW


@scenario()
async def table_reads_and_writes(stage: Stage) -> None:
    db, other = await stage.tables(), f"{stage.name} größe"
    rows = {"a": "1", "empty": "", "": "no key", "Zürich 🏦": "€ 😀", "hex:00ff80": "hex:fffe00", "k" * 16384: "long"}
    tx = await (await db.run()).put(**rows)
    await tx.do("put", table=other, keys=["a"], value="2")
    equal([await tx.get(key) for key in ("a", "empty", "absent")], ["1", "", None], "own writes")
    equal(await db.get("a"), [None], "before the commit")
    await tx.end()
    equal(await db.get(*rows, "absent", "a"), [*rows.values(), None, "1"], "after the commit")
    equal(await db.get("hex:" + "Zürich 🏦".encode().hex()), ["€ 😀"], "text is its UTF-8")

    tx = await (await db.run()).put(a="3")
    for key in ("a", "empty", "absent"):
        await tx.do("delete", key=key)
    await tx.put(empty="again")
    equal(await tx.get_many("a", "empty"), [None, "again"], "writes apply in their order")
    equal(await tx.get("a", table=other), "2", "the same key in another table")
    equal([await tx.get_many(), await db.get()], [[], []], "no keys")
    await tx.end()
    equal(await db.get("a", "empty"), [None, "again"], "after the commit")


@scenario()
async def table_counters(stage: Stage) -> None:
    db, plain = await stage.tables(), f"{stage.name}-plain"
    tx = await (await db.run()).add("n", 5)
    await tx.add("least", -(1 << 63))
    await tx.do("set_counter", key="most", amount=str((1 << 63) - 1))
    await tx.do("put", table=plain, keys=["a"], value="1")
    equal([await tx.counter("n"), await tx.counter("absent")], [5, 0], "own adds")
    await tx.end()

    both = [await (await db.run()).add("n", amount) for amount in (3, -10)]
    for tx in both:
        await tx.get("a", table=plain)
    for tx in both:
        await tx.end()  # Adds do not conflict.
    view = await db.snapshot()
    equal([await view.counter(key) for key in ("n", "least", "most")], [-2, -(1 << 63), (1 << 63) - 1], "the counters")
    equal(await view.scan(prefix="n"), [("n", "hex:fffffffffffffffe")], "a counter in a scan")
    await view.end()

    tx = await (await db.run()).add("n", 100)
    await tx.do("set_counter", key="n", amount="7")
    equal(await (await tx.add("n", 1)).counter("n"), 8, "an add after a set")
    await tx.add("a", 1, table=plain)
    await fails(tx.end(), "invalid-argument", retryable=False)
    kinds = {table["name"]: table["counters"] for table in (await db.step("table_list"))["tables"]}
    equal([kinds.get(db.table), kinds.get(plain)], [True, False], "which tables hold counters")


@scenario()
async def table_scan_ranges(stage: Stage) -> None:
    db, keys = await stage.tables(), ["", "a", "ab", "ac", "b", "hex:ff", "hex:ffff"]
    await db.put(**{key: key for key in reversed(keys)})
    cases: list[tuple[dict[str, object], list[str]]] = [
        ({}, keys),
        ({"prefix": "a"}, keys[1:4]),
        ({"prefix": "hex:ff"}, keys[5:]),
        ({"start": "ab", "end": "b"}, ["ab", "ac"]),
        ({"end": "a"}, [""]),
        ({"prefix": "a", "start": "aa", "end": "az"}, ["ab", "ac"]),
        ({"start": "a", "limit": 2}, ["a", "ab"]),
        ({"start": "b", "end": "a"}, []),
        ({"table": f"{stage.name}-absent"}, []),
    ]
    for scope in (await db.run(), await db.snapshot()):
        for options, expected in cases:
            equal(await scope.scan(**options), [(key, key) for key in expected], f"a scan with {options}")
        await scope.end()


@scenario()
async def table_scans_show_own_writes(stage: Stage) -> None:
    proxy, db, other = await stage.proxied_tables()
    rows = {f"{number:03}": "old" for number in range(200)}
    tx = await other.run()
    await tx.do("put", keys=list(rows), value="old")
    await tx.end()

    tx = await (await db.run(serializable=False)).put(**{"000": "new", "003a": "new"})
    await tx.do("scan")
    equal(requests(proxy), [], "requests before the first step")
    equal(await tx.next(2), [("000", "new"), ("001", "old")], "a write before the scan")
    await tx.put(**{"000a": "passed", "001": "passed"})
    await tx.do("put", table=f"{stage.name}-other", keys=["100"], value="")
    equal((await tx.next(1), len(requests(proxy))), ([("002", "old")], 1), "writes that leave the page valid")
    await other.put(**{"150": "foreign"})
    await tx.put(**{"004": "deleted again"})
    for key in ("003", "004"):
        await tx.do("delete", key=key)
    await tx.get("000")  # The writes have left the buffer.
    equal(await tx.next(2), [("003a", "new"), ("005", "old")], "deletes within the page")
    equal(await tx.next(), list(rows.items())[6:], "the rest, from the same snapshot")

    await tx.do("scan", start="010", limit=3)
    await tx.next(1)
    await tx.do("delete", key="011")
    await tx.put(**{"014": "beyond the limit"})
    equal(await tx.next(), [("012", "old"), ("013", "old")], "a dropped page does not count towards the limit")
    await tx.end()


@scenario()
async def table_many_rows(stage: Stage) -> None:
    proxy, db, _ = await stage.proxied_tables()
    keys = [f"{number:04}" for number in range(4200)]
    tx = await db.run()
    await tx.do("put", keys=keys, value="v")
    equal(await tx.get_many(*keys, "absent"), [*"v" * len(keys), None], "own writes")
    await tx.end()
    equal(sum(request.writes for request in await sent(proxy, "commit")), len(keys), "the writes that were sent")
    view = await db.snapshot()
    equal(await view.scan(), [(key, "v") for key in keys], "the rows")
    equal([request.asked for request in requests(proxy)[1:5]], [128, 512, 2048, 4096], "the sizes of the pages")
    equal(len(await view.scan(limit=130)), 130, "a limit beyond the first page")
    await view.end()
    await sent(proxy, "abort")
    equal(await db.get(*keys, "absent"), [*"v" * len(keys), None], "outside a transaction")
    equal(sum(request.begin is not None for request in requests(proxy)), 1, "its snapshots")


@scenario()
async def table_large_values(stage: Stage) -> None:
    proxy, db, _ = await stage.proxied_tables()
    keys, value = list("abcdef"), "x" * 300_000
    tx = await db.run()
    await tx.do("put", keys=keys, value="x", times=len(value))
    await tx.end()
    expect(max(len(frame.body) for frame in proxy.seen(TRANSACTION)) < (1 << 20) + len(value), "requests of about 1 MiB")
    proxy.frames.clear()
    expect(await db.get(*keys, "absent") == [value] * 6 + [None], "all values, from several replies")
    equal([request.begin is not None for request in await sent(proxy, "abort")], [True, False, False], "the begins")
    view = await db.snapshot()
    expect(await view.scan() == [(key, value) for key in keys], "a scan goes on after a short page")
    await view.end()


@scenario()
async def table_refused_arguments(stage: Stage) -> None:
    db, key, name = await stage.tables(), "k" * 16385, "é" * 128
    tx = await (await db.run()).put(a="1")
    for refused in (
        lambda: tx.get(key),
        lambda: tx.get("a", table=name),
        lambda: tx.do("put", keys=[key], value=""),
        lambda: tx.do("put", table=name, keys=["a"], value=""),
        lambda: tx.do("put", keys=["a"], value="x" * 1024, times=16385),
        lambda: tx.do("emit", topic=name, payload=""),
    ):
        await fails(refused(), "invalid-argument", retryable=False)
    if stage.language == "go":  # Only there can a program overlook the error of a write.
        await fails(tx.end(), "invalid-argument")
        equal(await db.get("a"), [None], "the write beside a refused one")
        tx = await (await db.run()).put(a="1")
    await (await tx.put(b="2")).end()
    tx = await (await db.run()).put(a="3")
    await fails(tx.get(key), "invalid-argument")
    await fails(tx.end(RETHROW), "invalid-argument")
    equal(await db.get("a", "b"), ["1", "2"], "the transaction that went on")


@scenario()
async def table_concurrent_callers(stage: Stage) -> None:
    proxy, db, other = await stage.proxied_tables()
    rows = {f"key-{number}": str(number) for number in range(24)}
    await other.put(**rows)
    runs = await asyncio.gather(*(db.run() for _ in rows))
    equal(await asyncio.gather(*(tx.get(key) for tx, key in zip(runs, rows))), list(rows.values()), "each caller's value")
    await asyncio.gather(*(tx.put(**{key: key}) for tx, key in zip(runs, rows)))
    await asyncio.gather(*(tx.end() for tx in runs))
    equal((await db.get(*rows), proxy.accepted), (list(rows), 1), "the values, and the connections")
    numbers = {request.begin.run for request in requests(proxy)[: len(rows)] if request.begin}
    equal(len(numbers - {0}), len(rows), "the different numbers of runs")
