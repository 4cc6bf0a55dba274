"""Lost and repeated frames, and commits in doubt."""

import asyncio
from collections.abc import Awaitable

from proxy import REPLY, Action, Connection, answer, cut, hold, refuse, repeat, replace

from seriatim.messages import Op
from seriatim.wire import Reader, u64

from ..adapter import StepError
from ..handles import NEVER, PATIENT, Stores, Transaction, patiently
from ..scenario import Stage, equal, expect, fails, scenario

OVERLOADED, SHUTTING_DOWN, NOT_LEADER, UNAUTHORIZED = 7, 9, 11, 12
EVENT_RING = 3
ALWAYS = 1 << 30
DEADLINE_MS = 3000
"""For calls that must time out, and that must have been sent by then even on a busy machine."""


@scenario()
async def lost_commits(stage: Stage) -> None:
    _, proxy, client = await stage.proxied()
    faults = [(Op.COMMIT, cut), (Op.COMMIT + REPLY, cut), (Op.COMMIT + REPLY, refuse(SHUTTING_DOWN, closes=True))]
    for number, (op, action) in enumerate(faults, 1):
        stores = Stores(client, "a")
        tx = await client.writing("k", participants=stores.names)
        trap = proxy.trap(op, action, times=2)
        equal(await tx.commit(), number, "the commit number")
        equal((len(trap.caught), stores.calls), (2, ["flush a", "committed a"]), "lost frames, and calls")
    hellos = [frame.body for frame in proxy.seen(Op.HELLO)]
    equal(len({hello[8:16] for hello in hellos}), 1, "sessions")
    expect(all(hello[16] == 1 for hello in hellos[1:]), "a reconnecting client names its sequencer")


@scenario()
async def lost_reply_to_a_conflict(stage: Stage) -> None:
    server, proxy, client = await stage.proxied()
    stores = Stores(client, "a")
    tx = await client.writing("k", participants=stores.names)
    await client.committed("k")
    proxy.trap(Op.COMMIT + REPLY, cut)
    await fails(tx.commit(), "not-in-progress", "conflict", retryable=True, outcome="not-committed")
    equal(stores.calls[-1:], ["rollback a"], "the last call")
    await server.reaches(tx.pointer, "aborted")


@scenario()
async def lost_replies_to_other_requests(stage: Stage) -> None:
    server, proxy, client = await stage.proxied()
    begin, checkpoint, record = (proxy.trap(op + REPLY, cut) for op in (Op.BEGIN, Op.CHECKPOINT, Op.RECORD))
    tx = await client.writing("a")
    expect(tx.pointer > Reader((await begin.first()).body[1:]).u64(), "a second transaction is begun")
    equal(await tx.checkpoint(), Reader((await checkpoint.first()).body[1:]).u64(), "the repeated checkpoint's pointer")
    await tx.commit()
    tx = await client.writing("b", deferred=True)
    await tx.step("record", parts={"bern": "b=1"})
    equal((len(record.caught), await server.status(tx.pointer)), (1, "recorded"), "lost replies, and the batch")


@scenario()
async def repeated_replies(stage: Stage) -> None:
    server, proxy, client = await stage.proxied()
    for op in (Op.BEGIN, Op.COMMIT, Op.STATUS):
        proxy.trap(op + REPLY, repeat, ALWAYS)
    for number in range(1, 6):
        tx = await client.writing("a")
        equal(await client.status(tx.pointer), "open", "a transaction whose begin was answered twice")
        equal(await tx.commit(), number, "the commit number")
    equal(await server.number("csn"), 5, "commits")


@scenario()
async def reply_that_never_comes(stage: Stage) -> None:
    _, proxy, client = await stage.proxied(reply_timeout_ms=DEADLINE_MS)
    tx = await client.writing("a")
    proxy.trap(Op.COMMIT + REPLY, hold)
    equal(await tx.commit(), 1, "the commit number")
    expect(len(proxy.connections) > 1, "the connection is replaced")


@scenario()
async def overload_is_retried(stage: Stage) -> None:
    _, proxy, client = await stage.proxied()
    traps = [proxy.trap(Op.BEGIN, answer(bytes((4, EVENT_RING))), 2), proxy.trap(Op.COMMIT, answer(bytes((7, EVENT_RING))), 2)]
    traps += [proxy.trap(op, refuse(OVERLOADED, asked=EVENT_RING), 2) for op in (Op.BEGIN, Op.COMMIT)]
    equal(await (await client.writing("a")).commit(), 1, "the commit number")
    equal([len(trap.caught) for trap in traps], [2] * 4, "refusals")


@scenario()
async def doubt_settled_as_committed(stage: Stage) -> None:
    _, proxy, client = await stage.proxied(timeout_ms=DEADLINE_MS)
    stores = Stores(client, "a")
    tx = await patiently(lambda: client.writing("k", participants=stores.names))
    trap = proxy.lose_reply(Op.COMMIT)
    doubt = {"pointer": str(tx.pointer), "outcome": "unknown", "retryable": False}
    await fails(tx.commit(timeout_ms=DEADLINE_MS), "unknown-outcome", **doubt)
    await trap.first()
    # Rust's errors describe the call alone. Elsewhere a retry loop around the whole transaction must stop here.
    unsettled = client.settle(tx.pointer, timeout_ms=100)
    await fails(unsettled, "unknown-outcome", "unavailable", retryable=stage.language == "rust")
    proxy.down = False
    settled = await client.step("settle", pointer=str(tx.pointer), timeout_ms=PATIENT)
    equal(settled, {"status": "committed", "csn": "1"}, "settled")
    equal(stores.calls, ["flush a"], "calls while the outcome was unknown")


@scenario()
async def doubt_settled_as_not_committed(stage: Stage) -> None:
    server, proxy, client = await stage.proxied(timeout_ms=DEADLINE_MS)
    tx = await patiently(lambda: client.writing("k"))
    trap = proxy.trap(Op.COMMIT, proxy.go_down)
    await fails(tx.commit(timeout_ms=DEADLINE_MS), "unknown-outcome", pointer=str(tx.pointer), outcome="unknown")
    proxy.down = False
    equal(await client.settle(tx.pointer, timeout_ms=PATIENT), "invalid", "settled")
    await server.ask(Op.COMMIT, (await trap.first()).body)
    equal(await server.status(tx.pointer), "invalid", "after the lost commit has arrived")


async def _is_not_denied(commit: Awaitable[int], stores: Stores) -> None:
    """The server's first commit has succeeded. The client may say so, or that it does not know."""
    try:
        equal(await commit, 1, "the commit number")
    except StepError as error:
        expect(error.fields["outcome"] != "not-committed" and not error.fields["retryable"], f"no retry after: {error}")
    expect("rollback a" not in stores.calls, "a committed transaction is not rolled back")


@scenario()
async def doubt_at_the_deadline(stage: Stage) -> None:
    """The connection stays, so only the call's own deadline ends the wait."""
    _, proxy, client = await stage.proxied(timeout_ms=NEVER, reply_timeout_ms=NEVER)
    stores = Stores(client, "a")
    tx = await client.writing("k", participants=stores.names)
    proxy.trap(Op.COMMIT + REPLY, hold, ALWAYS)
    await _is_not_denied(tx.commit(timeout_ms=DEADLINE_MS), stores)


@scenario()
async def doubt_after_a_shutdown(stage: Stage) -> None:
    _, proxy, client = await stage.proxied(timeout_ms=DEADLINE_MS)
    stores = Stores(client, "a")
    tx = await patiently(lambda: client.writing("k", participants=stores.names))
    proxy.lose_reply(Op.COMMIT, refuse(SHUTTING_DOWN, closes=True))
    await _is_not_denied(tx.commit(), stores)


@scenario()
async def doubt_about_a_record(stage: Stage) -> None:
    server, proxy, client = await stage.proxied(timeout_ms=DEADLINE_MS)
    tx = await patiently(lambda: client.writing("k", deferred=True))
    trap = proxy.lose_reply(Op.RECORD)
    await fails(tx.step("record", parts={"bern": "k=1"}), "unknown-outcome", outcome="unknown", retryable=False)
    await trap.first()
    equal(await server.status(tx.pointer), "recorded", "on the server")


@scenario()
async def refusals_do_not_end_a_doubt(stage: Stage) -> None:
    """The first commit succeeds. No answer to the second may make the client say that it did not."""

    async def attempt(action: Action) -> None:
        _, proxy, client = await stage.proxied(timeout_ms=DEADLINE_MS)
        stores = Stores(client, "a")
        tx = await patiently(lambda: client.writing("k", participants=stores.names))
        proxy.trap(Op.COMMIT, Connection.send)
        proxy.trap(Op.COMMIT + REPLY, cut)
        proxy.trap(Op.COMMIT, action, ALWAYS)
        await _is_not_denied(tx.commit(timeout_ms=DEADLINE_MS), stores)

    overloads = answer(bytes((7, EVENT_RING))), refuse(OVERLOADED, asked=EVENT_RING)
    await asyncio.gather(*map(attempt, (*overloads, refuse(UNAUTHORIZED), refuse(NOT_LEADER, closes=True))))


@scenario()
async def forgotten_outcome(stage: Stage) -> None:
    _, proxy, client = await stage.proxied()
    stores = Stores(client, "a")
    tx = await client.writing("k", participants=stores.names)
    proxy.trap(Op.COMMIT + REPLY, cut)
    proxy.trap(Op.COMMIT + REPLY, replace(lambda _: b"\4" + u64(tx.pointer) + b"\6"), ALWAYS)
    proxy.trap(Op.SETTLE, answer(b"\6"), ALWAYS)
    await fails(tx.commit(), "unknown-outcome", "not-in-progress", outcome="unknown", retryable=False)
    equal(stores.calls, ["flush a"], "calls")


@scenario()
async def run_stops_at_a_doubt(stage: Stage) -> None:
    server, proxy, client = await stage.proxied(timeout_ms=DEADLINE_MS)
    stores, attempts = Stores(client, "a"), []

    async def write(tx: Transaction) -> str | None:
        attempts.append(tx.pointer)
        await tx.change(writes=["k"])
        return None

    trap = proxy.lose_reply(Op.COMMIT)
    error = await fails(client.run(write, participants=stores.names), "unknown-outcome", outcome="unknown")
    await trap.first()
    equal((attempts, stores.calls), ([int(error["pointer"])], ["flush a"]), "attempts and calls")
    equal(await server.status(attempts[0]), "committed", "on the server")


@scenario()
async def close_during_a_commit(stage: Stage) -> None:
    _, proxy, client = await stage.proxied()
    stores = Stores(client, "a")
    tx = await client.writing("k", participants=stores.names)
    trap = proxy.trap(Op.COMMIT + REPLY, hold, ALWAYS)
    commit = asyncio.ensure_future(tx.commit(timeout_ms=DEADLINE_MS))
    await trap.first()
    await client.step("close")
    try:
        equal(await commit, 1, "the commit number")
    except StepError as error:
        expect(error.fields["outcome"] != "not-committed", f"a commit that succeeded is not denied: {error}")
    expect("rollback a" not in stores.calls, "a committed transaction is not rolled back")
    await fails(client.begin(), "unavailable", retryable=False)
