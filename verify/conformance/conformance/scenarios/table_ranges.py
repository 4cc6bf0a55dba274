"""Tables: reverse scans, counts, pages, range deletes, and several reads in one request."""

import re
from collections.abc import Callable

from proxy import REPLY, replace

from seriatim.wire import text, varint

from ..adapter import Json
from ..scenario import Stage, equal, expect, fails, scenario
from ..table_frames import EXTENDED_TRANSACTION, actions

KEYS = [f"k{number:03}" for number in range(300)]
"""More than the first page of a scan has."""


def _rows(keys: list[str], value: str = "v") -> list[tuple[str, str]]:
    return [(key, value) for key in keys]


def _keys(result: Json) -> list[str]:
    return [key for key, _ in result["entries"]]


@scenario()
async def table_reverse_scans_and_counts(stage: Stage) -> None:
    proxy, db, other = await stage.proxied_tables()
    await other.fill(["j", *KEYS, "l"], "v")
    view = await db.snapshot()
    await other.fill(["k150x"])
    cases: list[tuple[Json, list[str]]] = [
        ({}, ["j", *KEYS, "l"]),
        ({"prefix": "k"}, KEYS),
        ({"start": "k100", "end": "k103"}, KEYS[100:103]),
        ({"prefix": "k1", "start": "", "end": "k102"}, KEYS[100:102]),
        ({"start": "k2", "end": "k1"}, []),
        ({"table": f"{db.table}-absent"}, []),
    ]
    for selection, keys in cases:
        equal(await view.scan(reverse=True, **selection), _rows(keys[::-1]), f"a reverse scan of {selection}")
        equal((await view.do("keys", **selection))["keys"], keys, f"the keys of {selection}")
        equal((await view.do("count", **selection))["count"], len(keys), f"the count of {selection}")
    equal((await view.do("keys", prefix="k", reverse=True, limit=200))["keys"], KEYS[:99:-1], "the last keys")
    equal((await view.do("count", limit=7))["count"], 7, "a count with a limit")

    tx = await db.run()
    actions(proxy)
    await tx.do("scan", prefix="k", reverse=True)
    equal((await tx.next(2), actions(proxy)), (_rows(["k299", "k298"]), ["query"]), "the start of a lazy scan")
    await tx.put(k299="passed", k298x="passed")
    await tx.do("delete", key="k296")
    equal(await tx.next(2), _rows(["k297", "k295"]), "own writes")
    equal((await tx.do("count", prefix="k29"))["count"], 10, "a count with own writes")
    await tx.end()


@scenario()
async def table_pages(stage: Stage) -> None:
    first, second = [await stage.tables(server.address) for server in await stage.shared.pair()]
    await first.fill(["j", *KEYS[:6], "l"], "v")
    for reverse, limit, sizes in ((False, 4, [4, 2]), (True, 2, [2, 2, 2]), (False, 9, [6])):
        pages: list[list[str]] = []
        cursor: str | None = None
        while not pages or cursor is not None:
            db = (first, second)[len(pages) % 2]
            page = await db.call("page", prefix="k", limit=limit, reverse=reverse, **({"cursor": cursor} if cursor else {}))
            pages.append(_keys(page))
            cursor = page["cursor"]
            expect(cursor is None or re.fullmatch(r"[\w-]+", cursor, re.ASCII), f"a cursor for a URL, not {cursor!r}")
        equal((sum(pages, []), list(map(len, pages))), (sorted(KEYS[:6], reverse=reverse), sizes), "the pages")

    cursor = (await first.call("page", limit=2))["cursor"]
    await first.call("delete", key="k000")
    tx = await (await second.run()).put(k000x="own")
    equal((await tx.do("page", limit=2, cursor=cursor))["entries"], [["k000x", "own"], ["k001", "v"]], "after a deleted key")
    await tx.end()
    equal(_keys(await first.call("page", start="l", limit=9, cursor=cursor)), ["l"], "a cursor does not widen a range")
    misuses: list[Json] = [
        {"cursor": "no cursor"},
        {"reverse": True},
        {"prefix": "j"},
        {"prefix": "l"},
        {"table": f"{first.table}-other"},
    ]
    for misuse in misuses:
        await fails(first.call("page", **{"limit": 2, "cursor": cursor, **misuse}), "invalid-argument")


@scenario()
async def table_range_deletes(stage: Stage) -> None:
    db = await stage.tables()
    await db.fill(["j", *KEYS, "l"], "v")
    tx = await db.run()
    equal((await tx.do("delete_range", prefix="k"))["count"], 300, "the deleted keys")
    await fails(tx.end("no funds"), "failed")
    equal((await db.call("count"))["count"], 302, "the keys after an abort")

    tx = await (await db.run()).put(k100x="earlier")
    await tx.do("scan", start="k098")
    equal(await tx.next(1), _rows(["k098"]), "a scan before the range")
    equal((await tx.do("delete_range", start="k100", end="k299"))["count"], 200, "the deleted keys, with an own write")
    equal(await tx.next(), _rows(["k099", "k299", "l"]), "the rest of that scan")
    await tx.put(k200="later")
    await tx.end()
    tx = await db.run()
    equal((await tx.do("delete_range", prefix="k", limit=99))["count"], 99, "the deleted keys, with a limit")
    await tx.end()
    equal((await db.call("keys"))["keys"], ["j", "k099", "k200", "k299", "l"], "the keys after a commit without a put")

    tx = await db.run(attempts=1)
    equal((await tx.do("delete_range", start="", end="m"))["count"], 5, "an empty start beside an end")
    await db.put(j="concurrent")
    await fails(tx.end(), "conflict", table=db.table)


@scenario()
async def table_several_reads_in_one_request(stage: Stage) -> None:
    proxy, db, other = await stage.proxied_tables()
    users, posts, likes = db.table, f"{db.table}-posts", f"{db.table}-likes"
    await other.put(alice="A", bob="B")
    await other.fill(KEYS[:3], "v", table=posts)
    await other.call("add", table=likes, key="k001", amount="-7")
    cases: list[tuple[Json, Json]] = [
        ({"op": "get", "table": users, "key": "bob"}, {"value": "B"}),
        ({"op": "get_many", "table": users, "keys": ["carol", "alice"]}, {"values": [None, "A"]}),
        ({"op": "get_many", "table": users, "keys": []}, {"values": []}),
        ({"op": "counter", "table": likes, "key": "k001"}, {"value": "-7"}),
        ({"op": "counters", "table": likes, "keys": KEYS[:2]}, {"values": ["0", "-7"]}),
        ({"op": "scan", "table": posts, "reverse": True, "limit": 2}, {"entries": [["k002", "v"], ["k001", "v"]]}),
        ({"op": "keys", "table": posts, "start": "k001"}, {"keys": KEYS[1:3]}),
        ({"op": "page", "table": users, "limit": 2}, {"entries": [["alice", "A"], ["bob", "B"]], "cursor": None}),
        ({"op": "count", "table": posts}, {"count": 3}),
    ]
    parts, results = [part for part, _ in cases], [result for _, result in cases]
    equal(((await db.call("read", parts=parts))["results"], actions(proxy)), (results, ["query once"]), "on the handle")
    tx = await (await db.run()).put(bob="own")
    equal((await tx.do("read", parts=parts[:1] + parts[3:7]))["results"], [{"value": "own"}, *results[3:7]], "in a run")
    equal((await tx.do("counters", table=likes, keys=KEYS[:2]))["values"], ["0", "-7"], "many counters")
    await fails(tx.end("no funds"), "failed")
    equal(len(actions(proxy)), 2, "the requests of that run")
    for part, result in (cases[3], *cases[5:]):
        equal(await db.call(**part), result, f"{part['op']} on the handle")
        equal([action.endswith(" once") for action in actions(proxy)], [True], f"the requests of {part['op']}")
    await fails(db.call("read", parts=[parts[0], {"op": "counter", "table": users, "key": "bob"}]), "invalid-argument")


def _with_results(results: bytes) -> Callable[[bytes], bytes]:
    """Replaces what follows the status and the pointer in the body of a reply."""
    return lambda body: body[:9] + results


@scenario()
async def table_partial_replies(stage: Stage) -> None:
    proxy, db, other = await stage.proxied_tables()
    keys, large = KEYS[:5], "x" * 300_000
    await other.fill(keys, "x", times=len(large))
    parts = [
        {"op": "keys", "table": db.table, "limit": 1},
        {"op": "get_many", "table": db.table, "keys": [*keys, "absent"]},
        {"op": "page", "table": db.table, "reverse": True, "limit": 5},
        {"op": "count", "table": db.table},
    ]
    first, values, page, count = (await db.call("read", parts=parts))["results"]
    expect(values["values"] == [large] * 5 + [None], "values that take several replies")
    expect(page == {"entries": [[key, large] for key in keys[::-1]], "cursor": None}, "a page that takes several replies")
    equal((first, count), ({"keys": keys[:1]}, {"count": 5}), "the parts around them")
    expect(len(actions(proxy)) >= 3, "3 MB take several replies")

    many_keys = {"op": "get_many", "table": db.table, "keys": [f"absent-{number}" for number in range(4100)]}
    many_parts = [{"op": "count", "table": db.table, "limit": number % 5 + 1} for number in range(260)]
    results = [{"values": [None] * 4100}, *({"count": part["limit"]} for part in many_parts)]
    expect((await db.call("read", parts=[many_keys, *many_parts]))["results"] == results, "more than one request can have")

    # The server would cut a count short only after many more keys.
    after_two, view = (await db.call("page", limit=2))["cursor"], await db.snapshot()
    for selection, limit_mark, expected in (({}, b"", 5), ({"limit": 4}, varint(0), 4)):
        first_results = limit_mark + text(after_two) + varint(2)
        trap = proxy.trap(EXTENDED_TRANSACTION + REPLY, replace(_with_results(first_results)))
        equal((await view.do("count", **selection))["count"], expected, f"a count of {selection} from two replies")
        await trap.first()


@scenario()
async def table_writes_without_a_function(stage: Stage) -> None:
    db, views = await stage.tables(), f"{stage.name}-views"
    for key in "ab":
        await db.call("put", keys=[key], value="hex:00ff")
        await db.call("add", table=views, key="home", amount=str(1 << 60))
    await db.call("delete", key="a")
    equal((await db.call("scan"))["entries"], [["b", "hex:00ff"]], "the rows")
    equal((await db.call("counter", table=views, key="home"))["value"], str(1 << 61), "the counter")
    await fails(db.call("put", table=views, keys=["home"], value=""), "invalid-argument")
    await fails(db.call("put", keys=["k" * 16385], value=""), "invalid-argument")
