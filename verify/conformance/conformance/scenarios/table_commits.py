"""Tables: the position of a commit, idempotency keys, the limits that end a run, and the reports of its attempts."""

import asyncio
import time

from proxy import ALWAYS, REPLY, cut, hold

from seriatim.wire import text, u64, varint
from seriatim.xxh3 import change_id

from ..adapter import Json
from ..handles import NEVER
from ..scenario import Stage, equal, expect, fails, names, refuses, scenario
from ..servers import until
from ..table_frames import (
    AT_ONCE,
    EXTENDED_TRANSACTION,
    LOST,
    RETRYABLE,
    TRANSACTION,
    UNAVAILABLE,
    actions,
    claimed_requests,
    failure,
    requests,
)
from ..tables import RETHROW, Tables


@scenario()
async def table_commits_have_positions(stage: Stage) -> None:
    proxy = await stage.proxy(await stage.shared.tables_with_drops())
    db, own = await stage.tables(proxy.address), [{"table": stage.name}]
    follower = await db.follow(tables=own)
    first = await (await (await db.run(done=True)).put(a="1")).done()
    (commit,) = (await follower.do("poll", wait_ms=NEVER))["commits"]
    equal(first, {"position": commit["position"], "pointer": commit["pointer"], "attempts": 1}, "the first commit")

    tx = await db.run(done=True)
    await (await tx.put(b="1")).get("a")
    proxy.trap(EXTENDED_TRANSACTION + REPLY, cut)
    second = await tx.done()
    (commit,) = (await (await db.follow(tables=own, after=first["position"])).do("poll", wait_ms=NEVER))["commits"]
    equal(second, {"position": commit["position"], "pointer": commit["pointer"], "attempts": 1}, "after a lost reply")

    tx = await db.run(done=True)
    await tx.get("a")
    equal((await tx.done())["position"], None, "the position of a run that only reads")


async def _run_empty(db: Tables, **options: object) -> None:
    await (await db.run(**options)).end()


@scenario()
async def table_idempotency_keys(stage: Stage) -> None:
    near, far = await stage.shared.pair()
    first, second, key = await stage.tables(near.address), await stage.tables(far.address), stage.name
    await fails((await (await first.run(idempotency_key=key)).add("n", 100)).end("no funds"), "failed")
    winner, loser = [await (await db.run(idempotency_key=key)).add("n", 1) for db in (first, second)]
    await winner.do("set_result", value="replaced")
    await winner.do("set_result", value="hex:00ff")
    await winner.end()
    await fails(loser.end(), "already-committed", result="hex:00ff", retryable=False)

    await first.call("add", key="n", amount="10", idempotency_key=f"{key}-add")
    await fails(second.call("add", key="n", amount="10", idempotency_key=f"{key}-add"), "already-committed", result="")
    equal((await second.call("counter", key="n"))["value"], "11", "the counter")
    await (await first.run(idempotency_key=f"{key}-no write")).end()
    await fails(_run_empty(second, idempotency_key=f"{key}-no write"), "already-committed")

    await refuses(await first.run(), "invalid-argument", "set_result", value="without a key")
    await refuses(await first.run(idempotency_key=f"{key}-large"), "invalid-argument", "set_result", value="x" * 65537)
    await fails(first.run(idempotency_key="k" * 256), "invalid-argument")


@scenario()
async def table_idempotency_key_takes_no_request(stage: Stage) -> None:
    proxy, db, _ = await stage.proxied_tables()
    tx = await db.run(idempotency_key=stage.name)
    await tx.get("a")
    await (await tx.put(a="1")).do("set_result", value="receipt")
    await tx.end()
    equal(actions(proxy), ["get", "commit"], "the requests")


@scenario(timed=True)
async def table_idempotency_key_commits_in_a_spare(stage: Stage) -> None:
    async def has_met_spares() -> bool:
        proxy, db, _ = await stage.proxied_tables()

        async def pay() -> None:
            tx = await (await db.run(idempotency_key=db.name + stage.name)).add(db.name, 1)
            await tx.do("set_result", value="receipt")
            await db.call("add", key="other", amount="1")
            await db.call("add", key="other", amount="1")
            proxy.frames.clear()
            await tx.end()

        await pay()
        await fails(pay(), "already-committed", result="receipt")
        # Without a spare, a repetition fails before its commit.
        was_in_spare = "commit" in actions(proxy)
        equal((await db.call("counter", key=db.name))["value"], "1", "the counter")
        return was_in_spare

    await until("a repetition in a spare", has_met_spares)


@scenario()
async def table_repetition_is_reported_whatever_its_function_does(stage: Stage) -> None:
    """A function may fail because of its own earlier commit. Its caller must not take that for a request without effect."""
    db, key = await stage.tables(), stage.name
    first = await (await db.run(idempotency_key=key, fingerprint="1")).put(a="1")
    await first.do("set_result", value="receipt")
    await first.end()

    before_any_request = await (await db.run(idempotency_key=key)).put(a="2")
    await fails(before_any_request.end("the offer is over"), "already-committed", result="receipt")
    await fails((await db.run(idempotency_key=key, fingerprint="2")).end("the offer is over"), "idempotency-key-reused")
    for answer in (None, RETHROW):
        refused = await db.run(idempotency_key=key)
        await fails(refused.do("add", key="n", amount="0", at_least="1", at_most="0"), "invalid-argument")
        await fails(refused.end(answer), "already-committed", result="receipt")
    for ending in (None, RETHROW, "another error"):
        reader = await db.run(idempotency_key=key)
        await fails(reader.get("a"), "already-committed")
        await fails(reader.end(ending), "already-committed", result="receipt")
    equal(await db.get("a"), ["1"], "the row")


@scenario()
async def table_idempotency_key_fits_one_run(stage: Stage) -> None:
    proxy, db, _ = await stage.proxied_tables()
    key, body = stage.name, "2 äpples"
    await (await (await db.run(idempotency_key=key, fingerprint=body)).put(order=body)).end()
    equal(claimed_requests(proxy), {(1, change_id(body))}, "the request of a run with a fingerprint")
    await fails(_run_empty(db, idempotency_key=key), "already-committed")
    equal(claimed_requests(proxy), {(0, 0)}, "the request of a run without a fingerprint")
    await fails(_run_empty(db, idempotency_key=key, fingerprint=body), "already-committed")
    await fails(_run_empty(db, idempotency_key=key, fingerprint="3 pears"), "idempotency-key-reused", retryable=False)
    await fails(db.call("delete", key="order", idempotency_key=key), "idempotency-key-reused", retryable=False)
    equal(await db.get("order"), [body], "the order")
    await fails(db.run(fingerprint=body), "invalid-argument")


@scenario()
async def table_idempotency_key_fits_one_write(stage: Stage) -> None:
    """The hashes are the same in all languages, so that any client can repeat a write."""
    proxy, db, _ = await stage.proxied_tables()
    rows, sums, queue, job = db.table, f"{db.table}-sums", f"{db.table}-queue", "1000000000-1"
    put: Json = {"op": "put", "keys": ["a"], "value": "1"}
    # Each case has a write, a change that makes it another write, and its code and fields on the wire.
    cases: list[tuple[Json, Json, int, bytes]] = [
        (put, {"value": "2"}, 0, text(rows) + text("a") + text("1")),
        ({"op": "delete", "key": "a"}, {"key": "b"}, 1, text(rows) + text("a")),
        ({"op": "add", "table": sums, "key": "a", "amount": "5"}, {"amount": "6"}, 2, text(sums) + text("a") + u64(5)),
        ({**put, "time_to_live_ms": 9000}, {"time_to_live_ms": 8000}, 5, text(rows) + text("a") + text("1") + varint(9000)),
        ({"op": "enqueue", "table": queue, "payload": "1"}, {"delay_ms": 9000}, 6, text(queue) + text("1") + varint(0)),
        ({"op": "append", "topic": "p", "value": "1"}, {"topic": "q"}, 13, text(rows) + text("\x02p\0") + text("1")),
        ({"op": "cancel_job", "table": queue, "id": job}, {"op": "retry_job"}, 12, text(queue) + text(job)),
        ({"op": "retry_job", "table": queue, "id": job}, {"id": f"{job}0"}, 13, text(queue) + text(job)),
    ]
    for write, change, code, fields in cases:
        keyed = {**write, "idempotency_key": f"{stage.name}-{write['op']}-{code}"}
        proxy.frames.clear()
        await db.call(**keyed)
        equal(claimed_requests(proxy), {(2, change_id(bytes((code,)) + fields))}, f"the request of {write}")
        await fails(db.call(**keyed), "already-committed")
        await fails(db.call(**{**keyed, **change}), "idempotency-key-reused", retryable=False)


@scenario(timed=True)
async def table_deadline_ends_a_run(stage: Stage) -> None:
    """Without the deadline, each case would take a minute."""

    async def during(wait: str) -> None:
        proxy, db, other = await stage.proxied_tables()
        start, tx = time.monotonic(), await db.run(deadline_ms=1000)
        await (await tx.put(**{wait: "1"})).get("a")
        begin = requests(proxy)[0].begin
        expect(begin and 0 < begin.timeout_ms <= 1000, f"a timeout within the deadline in {begin}")
        if wait == "commit":
            proxy.trap(TRANSACTION + REPLY, hold, ALWAYS)
            error = await fails(tx.end(), "unknown-outcome")
            expect(await other.settle(error["pointer"]), "the transaction has committed")
        else:
            proxy.trap(TRANSACTION, hold if wait == "read" else failure(LOST, RETRYABLE, 60_000))
            await fails(tx.get("a"), "unavailable" if wait == "read" else "lost")
            error = await fails(tx.end(RETHROW), "unavailable", limit="deadline")
            names(error, "deadline", "1 attempt", *["a failure from the proxy"] * (wait == "pause"))
        expect(time.monotonic() - start < 10, f"the deadline ends a {wait}")

    await asyncio.gather(*map(during, ("read", "pause", "commit")))


@scenario(timed=True)
async def table_errors_name_their_limit(stage: Stage) -> None:
    async def attempts() -> None:
        proxy, db, _ = await stage.proxied_tables()
        proxy.trap(TRANSACTION, failure(LOST, RETRYABLE | AT_ONCE), ALWAYS)
        tx = await db.run(attempts=2)
        await (await tx.put(a="1")).retry()
        names(await fails((await tx.put(a="1")).end(), "lost", limit="attempts"), "2 attempts", "a failure from the proxy")
        await fails((await db.run()).end("no funds"), "failed", limit=None)

    async def client_timeout() -> None:
        proxy, db, _ = await stage.proxied_tables(timeout_ms=1000)
        proxy.trap(TRANSACTION, failure(UNAVAILABLE, RETRYABLE, 200), ALWAYS)
        start, tx = time.monotonic(), await db.run(attempts=50)

        async def keep_trying() -> None:
            while await (await tx.put(a="1")).is_repeated():
                pass

        names(await fails(keep_trying(), "unavailable", limit="client-timeout"), "timeout", "a failure from the proxy")
        expect(time.monotonic() - start > 0.7, "the run lasts for the client's timeout")

    async def transaction_timeout() -> None:
        tx = await (await stage.tables()).run(lifetime_ms=300)

        async def dawdle() -> None:
            await (await tx.put(slow="1")).get("a")
            await asyncio.sleep(0.4)  # Longer than the timeout.

        await dawdle()
        await tx.retry()
        await dawdle()
        names(await fails(tx.end(), "lost", limit="transaction-timeout"), "timeout", "2 attempts")

    await asyncio.gather(attempts(), client_timeout(), transaction_timeout())


@scenario()
async def table_attempts_are_reported(stage: Stage) -> None:
    address = (await stage.shared.tables_with_drops()).address
    db, other = await stage.tables(address, trace=True), await stage.tables(address)

    async def reported() -> tuple[list[Json], list[tuple[object, ...]]]:
        attempts = (await db.step("table_attempts"))["attempts"]
        return attempts, [(it["label"], it["attempt"], it["error"], it["committed"], it["will_retry"]) for it in attempts]

    start_ms, tx = time.time() * 1000, await db.run(label="pay", done=True)
    await (await tx.put(a="1")).get("b")
    await other.put(a="2")
    await asyncio.sleep(0.02)  # A duration that no clock rounds to 0.
    await tx.retry()
    done = await (await tx.put(a="3")).done()
    (lost, won), outline = await reported()
    equal(outline, [("pay", 1, "conflict", False, True), ("pay", 2, None, True, False)], "the attempts of a run")
    equal((done["attempts"], done["pointer"]), (2, won["pointer"]), "the number of attempts, and the last pointer")
    expect(lost["pointer"] not in (None, won["pointer"]), "the first attempt has a pointer of its own")
    expect(start_ms - 50 <= lost["start_ms"] < won["start_ms"] <= time.time() * 1000 + 50, f"the starts of {lost} and {won}")
    expect(15 <= lost["duration_ms"] <= time.time() * 1000 - start_ms + 50, f"the duration of {lost}")

    tx = await db.run(label="look")
    await tx.get("a")
    await tx.end()
    await fails((await db.run(label="refuse")).end("no funds"), "failed")
    (_, refused), outline = await reported()
    equal(outline, [("look", 1, None, False, False), ("refuse", 1, "failed", False, False)], "runs that commit nothing")
    equal(refused["pointer"], None, "the pointer of an attempt without a request")

    await db.get("a")
    await db.call("counter", table=f"{db.table}-counters", key="a")
    await db.call("scan")
    await db.call("read", parts=[{"op": "count", "table": db.table}])
    equal((await reported())[1], [], "the attempts of reads without a function")

    await db.consume(idle_ms=0, label="mirror")
    expect(("mirror", 1, None, True, False) in (await reported())[1], "the transaction of a consumer is reported")
