"""Tables: transactions that only write commit in spares, which the program never notices.

A spare lasts for 100 ms, and a busy machine may take longer between two steps. So each case is repeated with a new client until it
has met a spare. Its checks hold either way.
"""

import asyncio
import contextlib
import time
from collections.abc import Awaitable, Callable

from proxy import REPLY, Action, Frame, Proxy, cut, hold

from seriatim.wire import CHAINED, u64

from ..adapter import StepError
from ..scenario import Stage, equal, expect, fails, scenario
from ..servers import Server, until
from ..table_frames import (
    SERIALIZABLE,
    TRANSACTION,
    TRANSACTIONS,
    asked_spares,
    committed_pointers,
    given_spares,
    requests,
    spare_of,
)
from ..tables import Scope, Tables

Case = Callable[[Proxy[Server], Tables, Tables], Awaitable[bool]]
_TIME_TO_LIVE_MS = 600
_SHORT_MS = 1000
"""A deadline for which a scenario waits."""


async def _repeat(stage: Stage, what: str, case: Case, **options: object) -> None:
    async def once() -> bool:
        return await case(*await stage.proxied_tables(**options))

    await until(what, once)


def _awaited(proxy: Proxy[Server]) -> list[tuple[str, int]]:
    """The requests that a caller has waited for."""
    return [(it.action, it.writes) for it in requests(proxy) if it.action != "abort"]


def _open_spares(proxy: Proxy[Server]) -> int:
    return len(given_spares(proxy) - {it.pointer for it in requests(proxy) if it.action in ("abort", "commit")})


def _failures(proxy: Proxy[Server]) -> list[bytes]:
    return [reply.body for reply in proxy.seen(TRANSACTION + REPLY) if reply.body[0]]


def _changed(change: Callable[[Frame], Frame]) -> Action:
    return lambda connection, frame: connection.send(change(frame))


async def _writer(db: Tables, key: str, value: str = "1", **options: object) -> Scope:
    """Its `end` fails if the function is called again."""
    return await (await db.run(attempts=1, **options)).put(**{key: value})


async def _get_spare(proxy: Proxy[Server], db: Tables) -> bool:
    first, second = await _writer(db, "a"), await _writer(db, "b")
    await first.end()
    equal([it.spare for it in requests(proxy)], [None, None], "the requests of a single transaction, and their spares")
    await second.end()
    return bool(given_spares(proxy))


@scenario(timed=True)
async def table_only_writes_take_one_request(stage: Stage) -> None:
    async def case(proxy: Proxy[Server], db: Tables, other: Tables) -> bool:
        labelled, plain = await _writer(db, "c", label="other"), await _writer(db, "d")
        await _get_spare(proxy, db)
        await labelled.end()
        await plain.end()
        equal(_awaited(proxy)[4:6], [("write", 1), ("commit", 0)], "the requests with other options")
        equal(await other.get(*"abcd"), ["1"] * 4, "the rows")

        async def has_no_spare() -> bool:
            return _open_spares(proxy) == 0

        await until("an idle client has aborted its spares", has_no_spare)
        return _awaited(proxy)[6:] == [("commit", 1)]

    await _repeat(stage, "a transaction commits in a spare", case)


@scenario(timed=True)
async def table_spares_make_a_series_one_frame_each_way(stage: Stage) -> None:
    async def case(proxy: Proxy[Server], db: Tables, other: Tables) -> bool:
        queue = f"{db.table}-jobs"
        await other.put(taken="")
        await other.call(
            "enqueue", table=queue, payload=""
        )  # The server declines a spare for the commit that creates a queue.
        plain, extended = await _writer(db, "c"), await _writer(db, "d", done=True)
        refused, job = await db.run(), await db.run()
        await refused.do("insert", key="taken", value="")
        await job.do("enqueue", table=queue, payload="")
        last = await _writer(db, "e")
        await _get_spare(proxy, db)
        proxy.frames.clear()
        await plain.end()
        await fails(refused.end(), "condition-failed")
        for tx in (extended, job, last):
            await tx.end()
        found = [(frame.op, frame.flags) for frame in proxy.frames[:10]]
        for begin in asked_spares(proxy):
            equal((begin.flags, begin.run, begin.site), (SERIALIZABLE, 0, 0), "the flags, run and site of a spare")
        equal(await other.get(*"cde"), ["1"] * 3, "the rows")
        return found == [(op + side, CHAINED) for op in (TRANSACTION, *TRANSACTIONS, TRANSACTION) for side in (0, REPLY)]

    await _repeat(stage, "each transaction of a series is one request and one reply", case)


@scenario(timed=True)
async def table_spares_serve_a_series_of_failed_conditions(stage: Stage) -> None:
    async def case(proxy: Proxy[Server], db: Tables, other: Tables) -> bool:
        await other.put(taken="")
        for _ in range(6):
            await fails(db.call("insert", key="taken", value=""), "condition-failed")
        return _awaited(proxy) == [("write", 1), ("commit", 0)] * 2 + [("commit", 1)] * 4

    await _repeat(stage, "refused inserts get spares, although none has committed", case)


@scenario(timed=True)
async def table_spares_never_miss_in_a_loop_over_one_key(stage: Stage) -> None:
    async def case(proxy: Proxy[Server], db: Tables, other: Tables) -> bool:
        for number in range(30):
            await db.call("put", keys=["same"], value=str(number))
        equal(_failures(proxy), [], "the failures")
        equal(await other.get("same"), ["29"], "the row")
        return _awaited(proxy).count(("commit", 1)) >= 20

    await _repeat(stage, "most of a loop commits in spares", case)


@scenario(timed=True)
async def table_spares_that_are_declined_cause_no_pause(stage: Stage) -> None:
    def decline(reply: Frame) -> Frame:
        return reply._replace(flags=0, body=reply.body[:-8]) if reply.flags else reply

    async def case(proxy: Proxy[Server], db: Tables, other: Tables) -> bool:
        writers = [await _writer(db, key) for key in "cde"]
        await _get_spare(proxy, db)
        proxy.trap(TRANSACTION + REPLY, _changed(decline))
        for tx in writers:
            await tx.end()
        equal(await other.get(*"cde"), ["1"] * 3, "the rows")
        return _awaited(proxy)[4:] == [("commit", 1), ("write", 1), ("commit", 0), ("commit", 1)]

    await _repeat(stage, "the commit after a declined spare asks again", case)


@scenario(timed=True)
async def table_spares_of_late_replies_are_aborted(stage: Stage) -> None:
    async def case(proxy: Proxy[Server], db: Tables, _: Tables) -> bool:
        late = await _writer(db, "c")
        await _get_spare(proxy, db)
        trap = proxy.trap(TRANSACTION + REPLY, hold)
        with contextlib.suppress(StepError):
            await late.end()
        reply = await trap.first()
        trap.release()

        async def has_ended() -> bool:
            return _open_spares(proxy) == 0 or not trap.caught[0][0].is_open

        await until("the client ends a spare that has come after its caller's deadline", has_ended, 15)
        return spare_of(reply) is not None

    await _repeat(stage, "a late reply has a spare", case, timeout_ms=_SHORT_MS)


@scenario(timed=True)
async def table_spares_end_with_their_connection(stage: Stage) -> None:
    async def case(proxy: Proxy[Server], db: Tables, other: Tables) -> bool:
        resent, after = await db.run(label="other"), await _writer(db, "c")
        await (await resent.put(d="1")).get("sends the put ahead")
        for key in "ab":
            await db.put(**{key: "1"})
        lost = given_spares(proxy)
        proxy.trap(TRANSACTION + REPLY, cut)
        await resent.end()
        await after.end()
        equal(committed_pointers(proxy) & lost, set(), "the spares of the lost connection that were used")
        equal(await other.get(*"cd"), ["1"] * 2, "the rows")
        return bool(lost)

    await _repeat(stage, "a connection with a spare is lost", case)


@scenario(timed=True)
async def table_spares_that_are_malformed_are_refused(stage: Stage) -> None:
    """The client may report the commit as unknown, or give up the connection and settle the commit on another."""

    async def is_refused(proxy: Proxy[Server], db: Tables, tx: Scope, change: Callable[[bytes], bytes]) -> bool:
        """False if the reply was not that of the commit."""
        before, connections = len(requests(proxy)), proxy.accepted
        trap = proxy.trap(TRANSACTION + REPLY, _changed(lambda it: it._replace(flags=CHAINED, body=change(it.body))))
        error = None
        try:
            await tx.end()
        except StepError as failed:
            error = failed
        request = requests(proxy)[before]
        if request.action != "commit" or bool(request.spare) != bool((await trap.first()).flags):
            return False
        if error is None:
            expect(proxy.accepted > connections, "the client does not accept the reply")
        else:
            equal(error.kind, "unknown-outcome", "the error")
            expect(await db.settle(error.fields["pointer"]), "the transaction has committed")
        return True

    def asked(change: Callable[[bytes], bytes]) -> Case:
        async def case(proxy: Proxy[Server], db: Tables, other: Tables) -> bool:
            tx = await _writer(db, "c")
            return await _get_spare(proxy, db) and await is_refused(proxy, other, tx, change)

        return case

    async def not_asked(proxy: Proxy[Server], db: Tables, other: Tables) -> bool:
        tx = await _writer(db, "c")
        await tx.get("sends the put ahead")
        return await is_refused(proxy, other, tx, lambda body: body + u64(1 << 62))

    await _repeat(stage, "a reply is too short for its spare", asked(lambda body: body[:7]))
    await _repeat(stage, "a spare has the pointer 0", asked(lambda body: body[:-8] + u64(0)))
    await _repeat(stage, "a spare was not asked for", not_asked)


@scenario(timed=True)
async def table_spares_hide_their_age(stage: Stage) -> None:
    async def case(proxy: Proxy[Server], db: Tables, other: Tables) -> bool:
        rival, reader, writer = await _writer(other, "c", "rival"), await db.run(), await _writer(db, "c", "own")
        await _get_spare(proxy, db)
        await rival.end()
        equal(await reader.get("c"), "rival", "a commit after the begin of the spare")
        await writer.end()
        await reader.end()
        equal(await other.get("c"), ["own"], "the row")
        return _awaited(proxy)[5:] == [("commit", 1), ("write", 1), ("commit", 0)]

    await _repeat(stage, "the writes of a spare that has lost a conflict are sent again", case)


@scenario(timed=True)
async def table_close_aborts_spares(stage: Stage) -> None:
    async def case(proxy: Proxy[Server], db: Tables, _: Tables) -> bool:
        has_spare = await _get_spare(proxy, db) and _open_spares(proxy) == 1
        await db.close()
        return has_spare and _open_spares(proxy) == 0

    await _repeat(stage, "a close aborts the spare", case)


async def _expect_alive(db: Tables, called_at: float, what: str) -> None:
    """A busy machine may take the whole time to live from the call to the read."""
    is_alive = await db.get("code") == ["4711"]
    expect(is_alive or time.monotonic() - called_at > 0.9 * _TIME_TO_LIVE_MS / 1000, f"{what} is there after its call")


async def _put_after_late_replies(proxy: Proxy[Server], db: Tables, what: str, **fields: object) -> bool:
    """Whether the put has met a spare that was older than the time to live.

    The writes before it go to a table without a time to live. There, no spare misses for its age and makes the client pause.
    """
    last = await db.run(attempts=1)
    await last.do("put", keys=["code"], value="4711", **fields)
    table, db.table = db.table, f"{db.table}-lasting"
    slow = await _writer(db, "slow")
    if not await _get_spare(proxy, db):
        return False
    replies = proxy.trap(TRANSACTION + REPLY, hold, times=100)
    ended = asyncio.create_task(slow.end())
    await replies.first()
    await asyncio.sleep(_TIME_TO_LIVE_MS / 1000)
    replies.release()
    await ended
    proxy.frames.clear()
    called_at = time.monotonic()
    await last.end()
    db.table = table
    await _expect_alive(db, called_at, what)
    return any(spare_of(reply) in committed_pointers(proxy) for _, reply in replies.caught)


@scenario(timed=True)
async def table_time_to_live_counts_from_call(stage: Stage) -> None:
    """Each repetition has a new table, because a write conflicts with the deletion of an expired key."""

    async def own_time(proxy: Proxy[Server], db: Tables, _: Tables) -> bool:
        db.table = f"{stage.name}-{db.name}"
        return await _put_after_late_replies(proxy, db, "a key with its own time", time_to_live_ms=_TIME_TO_LIVE_MS)

    async def time_of_table(proxy: Proxy[Server], db: Tables, other: Tables) -> bool:
        db.table = other.table = f"{stage.name}-{db.name}"
        await other.call("create_table", time_to_live_ms=_TIME_TO_LIVE_MS)
        return await _put_after_late_replies(proxy, db, "a key with its table's time")

    async def long_function() -> None:
        db = await stage.tables()
        db.table = f"{stage.name}-long"
        await db.put(first="1")
        tx = await db.run()
        await tx.get("code")
        await asyncio.sleep(_TIME_TO_LIVE_MS / 1000)
        called_at = time.monotonic()
        await tx.do("put", keys=["code"], value="4711", time_to_live_ms=_TIME_TO_LIVE_MS)
        await tx.end()
        await _expect_alive(db, called_at, "the key of a long function")

    what = "a put meets a spare whose reply was late"
    await asyncio.gather(_repeat(stage, what, own_time), _repeat(stage, what, time_of_table), long_function())
