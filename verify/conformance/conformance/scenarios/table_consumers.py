"""Tables: filtered followers, waiting for a change, and consumers that act exactly once."""

import asyncio
import contextlib
from collections import Counter

from proxy import REPLY, hold

from ..adapter import Json, StepError
from ..handles import NEVER
from ..scenario import Stage, equal, expect, fails, scenario
from ..servers import SMALL, TableServer, until
from ..table_frames import EXTENDED_FOLLOW, EXTENDED_TRANSACTION, TRANSACTION
from ..tables import Answer, Scope, Tables, integer


def _changed(commits: list[Json]) -> list[tuple[object, bool]]:
    """Each key, and whether it came in a first copy."""
    return [(change["key"], commit["is_copy"]) for commit in commits for change in commit["changes"]]


@scenario()
async def table_filtered_followers(stage: Stage) -> None:
    proxy = await stage.proxy(await stage.shared.tables_with_drops())
    db, texts, topic = await stage.tables(proxy.address), f"{stage.name}-texts", f"{stage.name}-topic"
    by_tuple = await db.follow(tables=[{"table": db.table, "prefix": ["a"]}])
    by_text = await db.follow(tables=[{"table": texts, "prefix": "a/"}], topics=[topic])
    by_topic = await db.follow(topics=[topic])
    await db.fill([["b"]], "left out")
    tx = await db.run()
    await tx.do("put", keys=[["a", integer(1)]], value="1")
    await tx.do("put", keys=[["a\0b"], ["b"]], value="left out")
    await tx.do("put", table=texts, keys=["a/1"], value="1")
    await tx.do("put", table=texts, keys=["ab"], value="left out")
    await tx.do("emit", topic=topic, payload="1")
    await tx.do("emit", topic=f"{topic}-other", payload="left out")
    await tx.end()
    proxy.frames.clear()

    messages = [{"topic": topic, "payload": "1"}]
    cases: list[tuple[Scope, list[object], list[Json]]] = [
        (by_tuple, [["a", integer(1)]], []),
        (by_text, ["a/1"], messages),
        (by_topic, [], messages),
    ]
    for follower, keys, expected in cases:
        (commit,) = (await follower.do("poll", wait_ms=NEVER, tuples=follower is by_tuple))["commits"]
        equal(
            (_changed([commit]), commit["messages"], commit["cleared"]),
            ([(key, False) for key in keys], expected, None),
            "the commit",
        )
    expect(not any(b"left out" in frame.body for frame in proxy.frames), "the server sends only what is selected")
    await fails(db.follow(tables=[]), "invalid-argument")
    await fails(db.follow(topics=[f"topic-{number}" for number in range(257)]), "invalid-argument")


@scenario()
async def table_wait_for_change(stage: Stage) -> None:
    proxy, db, other = await stage.proxied_tables()

    async def wait(seen: object, wait_ms: int = NEVER) -> object:
        return (await db.call("wait_for_change", key="job", seen=seen, wait_ms=wait_ms))["value"]

    async def waiting(seen: object) -> asyncio.Future[object]:
        trap = proxy.trap(EXTENDED_FOLLOW, hold)
        result = asyncio.ensure_future(wait(seen))
        await trap.first()
        trap.release()
        return result

    equal(await wait(None, 50), None, "an absent key at the timeout")
    result = await waiting(None)
    await other.put(job2="another key")
    await other.put(job="")
    equal(await result, "", "an empty value differs from none")
    equal((await wait("older"), await wait("", 50)), ("", ""), "a value that differs already, and one that stays")
    result = await waiting("")
    await other.put(job="")
    await other.call("delete", key="job")
    equal(await result, None, "a delete after a put of the same value")
    await fails(db.call("wait_for_change", key="k" * 16385, seen=None, wait_ms=NEVER), "invalid-argument")


@scenario()
async def table_consumer_keeps_its_position(stage: Stage) -> None:
    proxy = await stage.proxy(await stage.shared.tables_with_drops())
    db = await stage.tables(proxy.address)

    async def echo(tx: Scope, commit: Json) -> Answer:
        """Writes to the table that it follows."""
        for change in commit["changes"]:
            await tx.put(**{f"echo-{change['key']}": ""})
        return "no funds" if ("poison", False) in _changed([commit]) else None

    await db.put(a="1", b="1", c="1")
    commits = await db.consume(echo, idle_ms=0, batch=2)
    equal((_changed(commits), len(commits)), ([(key, True) for key in "abc"], 2), "the first copy, in pieces")
    await db.put(d="1")
    equal(_changed(await db.consume(echo, idle_ms=50)), [("d", False)], "the next commit, and none of its own")
    await db.put(poison="1")
    await fails(db.consume(echo, idle_ms=0), "failed")
    equal(await db.get("echo-a", "echo-d", "echo-poison"), ["", "", None], "the effects")
    equal(_changed(await db.consume(idle_ms=0)), [("poison", False)], "the commit at which the function has failed")
    equal(await db.consume(idle_ms=0), [], "the commits after a function without writes")

    await fails(db.consume(idle_ms=0, topics=["another filter"]), "invalid-argument")
    await fails(db.consume(idle_ms=0, tables=[]), "invalid-argument")
    await fails(db.consume(idle_ms=0, name=""), "invalid-argument")
    await db.step("table_remove_holder", holder=db.table)
    only_a = [{"table": db.table, "prefix": "a"}]
    equal(_changed(await db.consume(idle_ms=0, tables=only_a)), [("a", True)], "a consumer that starts over")
    await db.step("table_remove_holder", holder=db.table)
    equal(await db.consume(idle_ms=0, copy=False), [], "a consumer without a first copy")

    trap = proxy.trap(EXTENDED_FOLLOW, hold)
    endless = asyncio.ensure_future(db.consume())
    await trap.first()
    trap.release()
    await db.step("close")
    with contextlib.suppress(StepError):  # A client may report the close as an error.
        equal(await endless, [], "the commits of a consumer that a close has ended")


@scenario()
async def table_new_consumer_gets_earlier_messages(stage: Stage) -> None:
    db = await stage.tables((await stage.shared.tables_with_drops()).address)

    async def order(key: str) -> None:
        tx = await (await db.run()).put(**{key: ""})
        await tx.do("emit", topic=db.table, payload=key)
        await tx.end()

    for key in "ab":
        await order(key)
    commits = await db.consume(idle_ms=0, topics=[db.table])
    await order("c")
    commits += await db.consume(idle_ms=0, topics=[db.table])
    equal([message["payload"] for commit in commits for message in commit["messages"]], ["a", "b", "c"], "the messages")
    equal(_changed(commits), [("a", True), ("b", True), ("c", False)], "the rows, each of them once")


class _Mirror:
    """A consumer that copies a table of values and one of counters, and counts each value and message that it gets."""

    def __init__(self, db: Tables) -> None:
        self._db = db
        self.values, self.counters = db.table, f"{db.table}-counters"
        self.receipts = f"{db.table}-receipts"
        self.filter = {"tables": [{"table": self.values}, {"table": self.counters}], "topics": [db.table]}

    async def apply(self, tx: Scope, commit: Json) -> None:
        for change in commit["changes"]:
            table, key = f"{change['table']}-copy", change["key"]
            if change["kind"] == "delete":
                await tx.do("delete", table=table, key=key)
            elif change["kind"] == "add":
                await tx.add(key, int(change["amount"]), table=table)
            elif change["table"] == self.counters:
                # A row of the first copy is added too, so that a repeated row would show.
                value = change["value"]
                number = bytes.fromhex(value[4:]) if value.startswith("hex:") else value.encode()
                await tx.add(key, int.from_bytes(number, "big"), table=table)
            else:
                await tx.do("put", table=table, keys=[key], value=change["value"])
                await tx.add(f"{key}={change['value']}", 1, table=self.receipts)
        for message in commit["messages"]:
            await tx.add(message["payload"], 1, table=self.receipts)

    async def write(self, number: int) -> None:
        """One of the commits that happen while the consumer works. Their keys are spread over the whole table."""
        tx, is_repeated = await self._db.run(), True
        while is_repeated:
            await tx.put(**{f"k{number * 7 % 40:02}": str(number), f"k{number:02}-new": str(number)})
            await tx.do("delete", key=f"k{(number * 7 + 20) % 40:02}")
            await tx.add(f"c{number % 4}", number + 1, table=self.counters)
            await tx.do("emit", topic=self._db.table, payload=f"message {number}")
            is_repeated = await tx.is_repeated()

    async def check(self, messages: int) -> None:
        for table in (self.values, self.counters):
            equal(
                await self._db.call("scan", table=f"{table}-copy"),
                await self._db.call("scan", table=table),
                f"the copy of {table}",
            )
        view = await self._db.snapshot()
        keys = (await view.do("keys", table=self.receipts))["keys"]
        counts: Counter[str] = Counter((await view.do("counters", table=self.receipts, keys=keys))["values"])
        equal(counts, {"1": len(keys)}, "how often each value and message has taken effect")
        equal(sum(key.startswith("message") for key in keys), messages, "the messages that have taken effect")


@scenario()
async def table_consumer_acts_exactly_once(stage: Stage) -> None:
    """Two processes compete. The server is killed in a function during the first copy, and later after a commit."""
    server, stages = await stage.server(*SMALL, kind=TableServer), (stage, await stage.other_process())
    proxy, db = await stage.proxy(server), await stage.tables(server.address)
    mirror, rivals = _Mirror(db), [await each.tables(proxy.address) for each in stages]
    await db.fill([f"k{number:02}" for number in range(40)], "old")
    for number in range(4):
        await db.call("add", table=mirror.counters, key=f"c{number}", amount="1000")
    in_function, may_go_on = [asyncio.Event(), asyncio.Event()], asyncio.Event()

    async def consume(number: int) -> None:
        async def effect(tx: Scope, commit: Json) -> None:
            in_function[number].set()
            await may_go_on.wait()
            await mirror.apply(tx, commit)

        await rivals[number].consume(effect, batch=4, **mirror.filter)

    async def restart() -> None:
        await server.kill()
        await server.start()

    async def disturb() -> None:
        for kills in (False, True):
            for event in in_function:
                await event.wait()
            # Both processes have the same piece of the first copy, or one has the next piece and the other has lost.
            await mirror.write(int(kills))
            if kills:
                await restart()
            may_go_on.set()
            may_go_on.clear()
            for event in in_function:
                event.clear()
        may_go_on.set()
        for number in range(2, 12):
            await mirror.write(number)
        trap = proxy.trap((TRANSACTION + REPLY, EXTENDED_TRANSACTION + REPLY), hold)
        await mirror.write(12)
        await trap.first()
        await restart()
        for number in range(13, 20):
            await mirror.write(number)

        async def has_last_message() -> bool:
            return bool((await db.call("counter", table=mirror.receipts, key="message 19"))["value"] != "0")

        await until("a consumer has got the last commit", has_last_message)

    tasks = [asyncio.ensure_future(each) for each in (consume(0), consume(1), disturb())]
    try:
        ended, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        await asyncio.gather(*ended)
        equal(ended, {tasks[2]}, "only the writer has ended")
    finally:
        for task in tasks:
            task.cancel()
    for rival in rivals:
        await rival.close()
    await db.consume(mirror.apply, idle_ms=0, **mirror.filter)  # The first copy may be unfinished.
    await mirror.check(messages=20)


@scenario()
async def table_consumer_outlasts_its_rival(stage: Stage) -> None:
    """Two processes of one consumer write the same key, so a conflict may name that key and not the stored position."""
    address = (await stage.shared.tables_with_drops()).address
    standby, rival = await stage.tables(address), await stage.tables(address)
    latest, attempts, races = f"{stage.name}-latest", 3, 8
    lost: list[object] = []

    async def remember(tx: Scope, commit: Json) -> None:
        await tx.get("key", table=latest)
        await tx.do("put", table=latest, keys=["key"], value=commit["changes"][0]["key"])

    async def lose_race(tx: Scope, commit: Json) -> None:
        await remember(tx, commit)
        if len(lost) < races:
            lost.append(commit["changes"][0]["key"])
            await rival.consume(remember, idle_ms=0)
            await rival.put(**{str(len(lost)): ""})

    await rival.consume(idle_ms=0)
    await rival.put(**{"0": ""})
    await standby.consume(lose_race, idle_ms=0, attempts=attempts)
    equal(lost, [str(number) for number in range(races)], "the commits that the rival has processed first")
    equal((await rival.call("scan", table=latest))["entries"], [["key", str(races)]], "the effect of the last commit")

    async def lose_to_writer(tx: Scope, commit: Json) -> None:
        await remember(tx, commit)
        await rival.fill(["key"], table=latest)

    # A writer that is no consumer leaves the position where it is, so these conflicts count.
    await rival.put(last="")
    await fails(standby.consume(lose_to_writer, idle_ms=0, attempts=attempts), "conflict", limit="attempts", table=latest)


@scenario()
async def table_consumer_rebuilds_its_tables(stage: Stage) -> None:
    db = await stage.tables((await stage.shared.tables_with_drops()).address)
    index, counts = f"{stage.name}-index", f"{stage.name}-counts"

    async def derive(tx: Scope, commit: Json) -> None:
        for change in commit["changes"]:
            await tx.do("put", table=index, keys=[change["key"]], value=change["value"])
            await tx.add("rows", 1, table=counts)

    async def catch_up(**options: object) -> list[tuple[object, bool]]:
        return _changed(await db.consume(derive, **{"idle_ms": 0, "rebuilds": [index, counts], **options}))

    async def derived() -> tuple[list[str], int]:
        count = await db.call("counter", table=counts, key="rows")
        return (await db.call("keys", table=index))["keys"], int(count["value"])

    await db.put(a="1", b="1")
    await db.fill(["not from the consumer"], table=index)
    error = await fails(catch_up(), "invalid-argument", retryable=False)
    expect(index in error["message"] and "empty" in error["message"].lower(), f"the table and the way out in {error}")
    equal(await derived(), (["not from the consumer"], 0), "the tables of a consumer that was refused")
    await db.call("empty_table", table=index)
    equal(await catch_up(), [("a", True), ("b", True)], "the first copy")
    await db.put(c="1")
    equal(await catch_up(), [("c", False)], "a consumer that goes on")
    equal(await derived(), (["a", "b", "c"], 3), "its tables")
    error = await fails(db.fill(["not from the consumer"], table=index), "invalid-argument", retryable=False)
    expect(index in error["message"] and "remove_holder" in error["message"], f"the table and the way out in {error}")

    await db.call("empty_table")
    await db.put(d="1")
    equal(await catch_up(), [("d", True)], "a consumer that starts over")
    equal(await derived(), (["d"], 1), "the rebuilt tables")
    await db.put(e="1")
    equal(await catch_up(), [("e", False)], "the commit after a rebuild")

    await fails(catch_up(name=f"{stage.name}-without-copy", copy=False), "invalid-argument")
    await fails(catch_up(rebuilds=[db.table]), "invalid-argument")
    await fails(catch_up(rebuilds=["t" * 256]), "invalid-argument")
    await fails(catch_up(rebuilds=[f"table-{number}" for number in range(257)]), "invalid-argument")
    equal(await derived(), (["d", "e"], 2), "the tables after the refusals")
    await db.step("table_remove_holder", holder=db.table)
    await db.fill(["not from the consumer"], table=index)
