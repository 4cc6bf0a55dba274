"""Tables: the mistakes of a program that would give a wrong result, and that every client refuses with a way out."""

from proxy import REPLY, hold

from ..adapter import Json
from ..scenario import Stage, equal, fails, names, refuses, scenario
from ..table_frames import EXTENDED_TRANSACTION
from ..tables import Scope, integer

_NESTED_CALLS = "put", "get", "count", "create_table", "run", "snapshot", "wait_for_change"


@scenario()
async def table_call_beside_a_transaction_is_refused(stage: Stage) -> None:
    proxy, db, second = await stage.proxied_tables()
    foreign = await stage.tables((await stage.shared.tables_with_drops()).address)
    await second.put(a="0")
    await foreign.put(a="0")
    tx = await (await db.run()).put(outer="1")
    proxy.frames.clear()
    for call in _NESTED_CALLS:
        for client in (db, second):
            error = await fails(tx.do("nested", call=call, client=client.name, key="a", value="refused"), "invalid-argument")
            names(error, "transaction", "independent")
        await tx.do("nested", call=call, client=foreign.name, key="a", value="another database")
    equal([frame for frame in proxy.frames if db.table.encode() in frame.body], [], "the requests of the refused calls")
    equal((await db.get("a"), await foreign.get("a")), (["0"], ["another database"]), "the reads of other callers")

    for call in _NESTED_CALLS:
        await tx.do("nested", call=call, key=call if call in ("put", "run") else "a", value="1", independent=True)
    await fails(tx.end("no funds"), "failed")
    equal((await db.call("keys"))["keys"], ["a", "put", "run"], "the keys after independent calls")


@scenario()
async def table_call_beside_a_consumer_is_refused(stage: Stage) -> None:
    db = await stage.tables((await stage.shared.tables_with_drops()).address)

    async def read_beside(tx: Scope, commit: Json) -> None:
        names(await fails(tx.do("nested", call="get", key="a"), "invalid-argument"), "independent")

    await db.put(a="")
    equal(len(await db.consume(read_beside, idle_ms=0)), 1, "the calls of the function")


@scenario()
async def table_bound_outside_its_prefix_is_refused(stage: Stage) -> None:
    db = await stage.tables()
    await db.fill(["j", "k1", "k2", "l", ["k", integer(1)], ["k", integer(2)], ["l"]])
    mistakes: list[Json] = [{"prefix": "k", "start": "2"}, {"prefix": "k", "end": "l"}, {"prefix": ["k"], "end": [integer(2)]}]
    for bounds in mistakes:
        view = await db.snapshot()
        errors = [await fails(view.scan(reverse=reverse, **bounds), "invalid-argument") for reverse in (False, True)]
        await view.end()
        errors += [await fails(db.call(op, limit=9, **bounds), "invalid-argument") for op in ("scan", "keys", "count", "page")]
        errors.append(await fails(db.call("read", parts=[{"op": "keys", "table": db.table, **bounds}]), "invalid-argument"))
        errors.append(await refuses(await db.run(), "invalid-argument", "delete_range", **bounds))
        for error in errors:
            names(error, "whole keys")

    whole: list[Json] = [{"prefix": "k", "start": "", "end": "k2"}, {"prefix": ["k"], "start": ["k", integer(2)]}]
    for bounds in whole:
        equal((await db.call("count", **bounds))["count"], 1, f"the keys of {bounds}")


@scenario()
async def table_delete_of_all_keys_is_refused(stage: Stage) -> None:
    """An empty prefix may come from an empty field of a form."""
    db = await stage.tables()
    await db.put(a="")
    unbounded: list[Json] = [{}, {"prefix": ""}, {"prefix": []}, {"start": ""}, {"prefix": "", "limit": 1}]
    if stage.language in ("python", "node"):  # These can tell an empty prefix from none.
        unbounded.append({"prefix": "", "end": "b"})
    for bounds in unbounded:
        names(await refuses(await db.run(), "invalid-argument", "delete_range", **bounds), "empty_?table")
    equal(await db.get("a"), [""], "the row")


@scenario()
async def table_scan_of_a_later_write_is_refused(stage: Stage) -> None:
    """A loop that moves each row ahead would otherwise handle that row again."""
    db, sums, queue = await stage.tables(), f"{stage.name}-sums", f"{stage.name}-queue"
    await db.fill(["b", "d", "f"], "old")
    for key in "bd":
        await db.call("add", table=sums, key=key, amount="1")
    await db.call("enqueue", table=queue, payload="")
    put: Json = {"op": "put", "value": "new"}
    # Each case has a scan, its steps before a write, that write, and the keys that the scan still returns.
    cases: list[tuple[Json, int, Json, str]] = [
        ({}, 1, {**put, "keys": ["e"]}, "d"),
        ({}, 1, {**put, "keys": ["d"]}, ""),
        ({}, 1, {**put, "keys": ["z"], "time_to_live_ms": 60_000}, "df"),
        ({}, 0, {**put, "keys": ["a"]}, ""),
        ({"reverse": True}, 1, {**put, "keys": ["c"]}, "d"),
        ({"table": sums}, 1, {"op": "add", "table": sums, "key": "d", "amount": "1"}, ""),
        ({"table": sums}, 1, {"op": "set_counter", "table": sums, "key": "c", "amount": "1"}, ""),
        ({"table": queue}, 1, {"op": "enqueue", "table": queue, "payload": ""}, ""),
    ]
    for scan, steps, write, rest in cases:
        tx = await db.run()
        await tx.do("scan", **scan)
        if steps:
            await tx.next(steps)
        await tx.do(**write)
        for key in rest:
            equal(await tx.next(1), [(key, "old")], f"a row before that of {write}")
        names(await fails(tx.next(1), "invalid-argument", retryable=False), "list")
        await fails(tx.end(), "invalid-argument")  # The function has caught the error.
    equal((await db.call("scan"))["entries"], [[key, "old"] for key in "bdf"], "the rows")

    tx = await db.run()
    for key, value in await tx.scan():
        await tx.do("delete", key=key)
        await tx.put(**{f"{key}-moved": value})
    await tx.end()
    equal((await db.call("keys"))["keys"], ["b-moved", "d-moved", "f-moved"], "the keys after a loop over a list")


@scenario(languages=("python", "node"))
async def table_unknown_option_is_refused(stage: Stage) -> None:
    """In the other languages, such a program does not compile."""
    db, kinds = await stage.tables(), ("invalid-argument", "other")
    await db.fill(["k1", "k2"])
    cases: list[tuple[str, str, Json]] = [
        ("put", "ttl", {"keys": ["code"], "value": "4711"}),
        ("enqueue", "runAt", {"payload": "tomorrow"}),
        ("delete_range", "lt", {"prefix": "k"}),
        ("scan", "gte", {}),
    ]
    for op, option, fields in cases:
        tx = await db.run()
        names(await fails(tx.do(op, unknown_option=option, **fields), *kinds), option)
        await tx.end()
        if op != "delete_range":
            names(await fails(db.call(op, unknown_option=option, **fields), *kinds), option)
    names(await fails(db.run(unknown_option="isolation"), *kinds), "isolation")
    names(await fails(stage.tables(unknown_option="ssl"), *kinds), "ssl")
    equal((await db.call("keys"))["keys"], ["k1", "k2"], "the keys after the refused calls")


@scenario(languages=("python", "node"), futures=True)
async def table_unawaited_call_prevents_the_commit(stage: Stage) -> None:
    """In the other languages, a call of a transaction blocks, or the compiler reports the mistake."""
    proxy, db, other = await stage.proxied_tables()
    await other.put(k1="")
    tx = await (await db.run()).put(deleted="k")
    proxy.trap(EXTENDED_TRANSACTION + REPLY, hold)  # A promise runs even if nothing awaits it.
    await tx.do("delete_range", prefix="k", awaited=False)
    names(await fails(tx.end(), "invalid-argument", "other"), "wait")
    equal(await other.get("k1", "deleted"), ["", None], "the rows")
