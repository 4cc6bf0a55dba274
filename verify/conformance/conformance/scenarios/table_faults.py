"""Tables: timeouts, lost frames, commits in doubt, and the choice of a server."""

import asyncio

from proxy import ALWAYS, REPLY, Proxy, cut, hold, refuse

from seriatim.messages import Op

from ..handles import NEVER, patiently
from ..scenario import Stage, equal, expect, fails, scenario
from ..servers import Server, TableServer, until
from ..table_frames import AGAIN, RETRYABLE, TRANSACTION, UNKNOWN, failure, requests, sent
from ..tables import RETHROW, Scope, Tables

SHORT = 1000
"""A deadline in milliseconds, for which a scenario waits."""
LIMIT_EXCEEDED, SHUTTING_DOWN = 6, 9


async def _increment(tx: Scope) -> Scope:
    """Afterwards the transaction's next request is its commit."""
    return await tx.put(n=str(int(await tx.get("n") or 0) + 1))


async def _ready(db: Tables, **options: object) -> Scope:
    async def prepare() -> Scope:
        return await _increment(await db.run(**options))

    return await patiently(prepare)


async def _behind_two(stage: Stage, first: Server, second: Server) -> tuple[Proxy[Server], Proxy[Server], Tables]:
    """A client with both addresses, which is connected to the first."""
    near, far = await stage.proxy(first), await stage.proxy(second)
    far.down = True
    db = await stage.tables(near.address, far.address)
    far.down = False
    return near, far, db


@scenario()
async def table_transaction_timeouts(stage: Stage) -> None:
    db = await stage.tables()
    tx = await (await db.run(lifetime_ms=200, attempts=1)).put(a="1")

    async def forever() -> bool:
        return await tx.get("a") != "1"

    await fails(until("the transaction's timeout is over", forever), "lost", retryable=True)
    await fails(tx.end(), "lost")
    equal(await db.get("a"), [None], "its write")


@scenario()
async def table_call_timeouts(stage: Stage) -> None:
    proxy, db, other = await stage.proxied_tables(timeout_ms=SHORT)
    tx = await (await db.run(attempts=1)).put(n="1")
    trap = proxy.trap(TRANSACTION + REPLY, hold)
    await fails(tx.get("a"), "unavailable")
    await fails(tx.end(), "unavailable")
    await trap.first()
    trap.release()

    async def ended() -> bool:
        return requests(proxy)[-1].action == "abort" or not trap.caught[0][0].is_open

    await until("the client ends a transaction whose begin was late", ended, 15)
    tx = await _ready(db, attempts=1)
    trap = proxy.trap(TRANSACTION + REPLY, hold)
    await fails(tx.get("a"), "unavailable")
    trap.release()
    await fails(tx.get("a"), "unavailable")
    await fails(tx.end(), "unavailable")
    equal(await other.get("n"), [None], "the writes")


@scenario(timed=True)
async def table_slow_replies(stage: Stage) -> None:
    proxy, db, _ = await stage.proxied_tables(reply_timeout_ms=2500)
    idle, tx = await _ready(db), await db.run()
    trap, before = proxy.trap(TRANSACTION + REPLY, hold), proxy.accepted
    read = asyncio.ensure_future(tx.get("a"))
    await trap.first()
    await asyncio.sleep(3.5)  # Longer than the limit for a reply.
    trap.release()
    await read
    equal(proxy.accepted, before, "the connections")
    expect(proxy.seen(Op.PING), "a ping")
    await idle.end()
    await tx.end()


@scenario()
async def table_lost_reads(stage: Stage) -> None:
    proxy, db, _ = await stage.proxied_tables()
    tx = await (await db.run()).add("n", 1)
    proxy.trap(TRANSACTION + REPLY, cut)
    equal(await tx.counter("n"), 1, "a begin is sent again")
    view = await db.snapshot()
    proxy.trap(TRANSACTION + REPLY, cut)
    await fails(tx.counter("n"), "lost", retryable=True)
    await tx.retry(RETHROW)
    await (await tx.add("n", 1)).end()
    await fails(view.counter("n"), "lost")  # It must not move to a later snapshot.
    equal(await (await db.snapshot()).counter("n"), 1, "the counter")


@scenario()
async def table_lost_commits(stage: Stage) -> None:
    proxy, db, other = await stage.proxied_tables()
    for action in (cut, refuse(SHUTTING_DOWN, closes=True)):
        tx = await _ready(db)
        proxy.trap(TRANSACTION + REPLY, action, 2)
        await tx.end()
        tx = await _ready(db)
        proxy.trap(TRANSACTION, action)
        await tx.retry()
        await (await _increment(tx)).end()
    equal(await other.get("n"), ["4"], "four increments")


@scenario()
async def table_another_server_settles(stage: Stage) -> None:
    near, far, db = await _behind_two(stage, *await stage.shared.pair())
    tx = await _ready(db)
    near.lose_reply(TRANSACTION)
    await tx.end()
    await sent(far, "commit")

    tx = await _ready(db)
    near.down = False
    far.down = True  # As a machine that has failed, it leaves the connection open.
    await tx.retry()
    await (await _increment(tx)).end()
    equal(await db.get("n"), ["2"], "two increments")


@scenario()
async def table_server_without_its_store(stage: Stage) -> None:
    """Such a server sends a session away once, and has to recognise it when it comes back."""
    near, far, db = await _behind_two(stage, *await stage.shared.pair())
    await db.put(a="1")
    for proxy, other in (near, far), (far, near):
        before = len(requests(other))
        proxy.trap(TRANSACTION + REPLY, refuse(SHUTTING_DOWN, closes=True))
        equal(await db.get("a"), ["1"], "the row")
        expect(len(requests(other)) > before, "the other server has answered")
    equal(len({frame.body[8:16] for frame in near.seen(Op.HELLO)}), 1, "sessions")


@scenario()
async def table_kill_during_a_commit(stage: Stage) -> None:
    proxy = await stage.proxy(await stage.server(kind=TableServer))
    db = await stage.tables(proxy.address)
    idle, tx = await _ready(db), await _ready(db)
    trap = proxy.trap(TRANSACTION + REPLY, hold)
    commit = asyncio.ensure_future(tx.end())
    await trap.first()
    await proxy.server.kill()
    await proxy.server.start()
    await commit
    await idle.retry()
    await (await _increment(idle)).end()
    equal(await db.get("n"), ["2"], "two increments")


@scenario()
async def table_unknown_outcomes(stage: Stage) -> None:
    async def in_doubt(fault: str) -> None:
        proxy, db, other = await stage.proxied_tables(timeout_ms=SHORT)
        db.table = other.table = f"{stage.name}-{fault}"
        tx = await _ready(db)
        if fault == "reply":
            trap = proxy.lose_reply(TRANSACTION)
        else:
            actions = {"request": proxy.go_down, "again": failure(AGAIN, RETRYABLE, 50), "forgotten": failure(UNKNOWN)}
            trap = proxy.trap(TRANSACTION, actions[fault], ALWAYS)
        error = await fails(tx.end(), "unknown-outcome", retryable=False)
        await trap.first()
        equal(int(error["pointer"]), requests(proxy)[-1].pointer, "the pointer")
        equal(await other.settle(error["pointer"]), fault == "reply", f"{fault}: committed")
        equal(await other.get("n"), ["1" if fault == "reply" else None], f"{fault}: the row")

    await asyncio.gather(*map(in_doubt, ("reply", "request", "again", "forgotten")))


@scenario()
async def table_error_frames_at_a_commit(stage: Stage) -> None:
    proxy, db, _ = await stage.proxied_tables()
    tx = await _ready(db)
    proxy.trap(TRANSACTION, refuse(LIMIT_EXCEEDED))
    await fails(tx.end(), "server", code=LIMIT_EXCEEDED)
    for actions in ([cut, refuse(LIMIT_EXCEEDED)], [refuse(999)]):
        tx = await _ready(db)
        for action in actions:
            proxy.trap(TRANSACTION + REPLY, action)
        error = await fails(tx.end(), "unknown-outcome", retryable=False)
        expect(await db.settle(error["pointer"]), "the transaction has committed")
    equal(await db.get("n"), ["2"], "two increments")


@scenario()
async def table_wrong_kind_of_server(stage: Stage) -> None:
    sequencer, tables = (await stage.shared.sequencer()).address, (await stage.shared.tables()).address
    error = await fails(stage.tables(sequencer, timeout_ms=NEVER), "wrong-store", retryable=False)
    expect("7650" in error["message"], f"the port of a table server in {error['message']!r}")
    error = await fails(stage.connect(tables, timeout_ms=NEVER), "wrong-store", retryable=False)
    expect("7600" in error["message"], f"the port of a sequencer in {error['message']!r}")
    await (await stage.tables(sequencer, tables)).put(a="1")
    await (await stage.connect(tables, sequencer, timeout_ms=NEVER)).snapshot()


@scenario()
async def table_two_databases_in_a_list(stage: Stage) -> None:
    own, foreign, db = await _behind_two(stage, await stage.shared.tables(), (await stage.shared.pair())[0])
    await db.put(a="1")
    own.trap(TRANSACTION, own.go_down)
    read = asyncio.ensure_future(db.get("a"))

    async def tried_twice() -> bool:
        return len(foreign.seen(Op.HELLO)) >= 2 or read.done()

    await until("the client has tried the other database", tried_twice)
    own.down = False
    equal((await read, requests(foreign)), (["1"], []), "the row, and the requests to the other database")
