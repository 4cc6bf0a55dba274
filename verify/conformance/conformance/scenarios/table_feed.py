"""Tables: messages and followers."""

import asyncio

from proxy import REPLY

from ..adapter import Json
from ..handles import NEVER, patiently
from ..scenario import Stage, equal, expect, fails, scenario
from ..servers import TableServer, until
from ..table_frames import FOLLOW, sent
from ..tables import Scope


async def _commits(stage: Stage, follower: Scope, count: int) -> list[Json]:
    """At least that many of the next commits, without those of other scenarios."""
    found: list[Json] = []
    while len(found) < count:
        found += [each for each in (await follower.do("poll", wait_ms=NEVER))["commits"] if each["label"] == stage.name]
    return found


async def _keys(stage: Stage, follower: Scope, count: int) -> list[str]:
    return [change["key"] for commit in await _commits(stage, follower, count) for change in commit["changes"]]


@scenario()
async def table_feed_has_whole_commits(stage: Stage) -> None:
    proxy, counters = await stage.proxy((await stage.shared.pair())[0]), f"{stage.name}-counters"
    db = await stage.tables(proxy.address, label=stage.name)
    follower = await db.follow(holder=stage.name)
    tx = await db.run()
    await tx.do("emit", topic="aborted", payload="")
    await tx.get("a")
    await fails(tx.end("no funds"), "failed")

    messages = [{"topic": "übergabe", "payload": "hex:00ff"}, {"topic": "alone", "payload": ""}]
    tx = await (await db.run()).put(a="")
    await tx.do("delete", key="b")
    await tx.add("c", -(1 << 60) - 1, table=counters)
    await tx.do("set_counter", table=counters, key="d", amount="-1")
    for message in messages:
        await tx.do("emit", **message)
    await tx.end()
    pointer = (await sent(proxy, "commit"))[-1].pointer
    tx = await db.run()
    await tx.do("emit", **messages[1])
    await tx.end()

    first, second = await _commits(stage, follower, 2)
    changes = [
        {"table": db.table, "key": "a", "kind": "put", "value": ""},
        {"table": db.table, "key": "b", "kind": "delete"},
        {"table": counters, "key": "c", "kind": "add", "amount": str(-(1 << 60) - 1)},
        {"table": counters, "key": "d", "kind": "put", "value": "hex:" + "ff" * 8},
    ]
    equal(sorted(first["changes"], key=lambda change: change["key"]), changes, "the changes")
    equal((first["pointer"], first["messages"]), (str(pointer), messages), "the pointer and the messages")
    equal((second["changes"], second["messages"]), ([], messages[1:]), "a transaction with only a message")
    equal(await _commits(stage, await db.follow(after=first["position"]), 1), [second], "after a position")
    await follower.do("acknowledge", position=first["position"])
    equal(await _commits(stage, await db.follow(holder=stage.name), 1), [second], "after an acknowledgement")
    await db.step("table_remove_holder", holder=stage.name)
    follower = await db.follow(holder=stage.name)
    await db.put(e="1")
    equal(await _keys(stage, follower, 1), ["e"], "a removed holder starts at the end")


@scenario()
async def table_followers_change_servers(stage: Stage) -> None:
    proxies = [await stage.proxy(server) for server in await stage.shared.pair()]
    writer = await stage.tables(proxies[0].server.address, label=stage.name)
    follower = await (await stage.tables(*(proxy.address for proxy in proxies))).follow(holder=stage.name)
    await writer.put(a="1")
    equal((await follower.do("first_copy"))["entries"], [["a", "1"]], "the first copy")
    await writer.put(b="1")
    equal(await _keys(stage, follower, 1), ["b"], "the commits after the copy")
    await writer.put(c="1")
    used = next(proxy for proxy in proxies if proxy.seen(FOLLOW))
    used.trap(FOLLOW + REPLY, used.go_down)
    equal(await _keys(stage, follower, 1), ["c"], "a commit whose reply was lost")
    await writer.put(d="1")
    equal(await _keys(stage, follower, 1), ["d"], "the next commit")
    await follower.end()


@scenario()
async def table_polls_and_feed_errors(stage: Stage) -> None:
    server = await stage.server("--dev", kind=TableServer)
    db, hasty = await stage.tables(server.address), await stage.tables(server.address, timeout_ms=1000)
    follower = await patiently(lambda: hasty.follow(holder="hasty"))
    start = await patiently(lambda: follower.do("poll", wait_ms=50))
    equal(start["commits"], [], "an idle feed")
    poll = asyncio.ensure_future(follower.do("poll", wait_ms=NEVER))
    await asyncio.wait([poll], timeout=1.3)
    expect(not poll.done(), "a poll waits beyond the deadline of a call")
    await db.put(a="1")
    equal(len((await poll)["commits"]), 1, "the commits that end the wait")
    expect((await poll)["position"] != start["position"], "the position advances")
    await db.step("table_remove_holder", holder="hasty")

    async def resume() -> None:
        late = await db.follow(after=start["position"])
        await late.do("poll", wait_ms=0)
        await late.end()

    error = await fails(until("the entry is gone", resume), "feed", reason="gone", retryable=False)
    expect(error["position"], "the position at which the feed starts")
    await fails(db.follow(after="no position"), "invalid-argument")
