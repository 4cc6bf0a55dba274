"""Callers that stop waiting: deadlines, cancellation and interrupts. And forks."""

import asyncio
import time

from proxy import REPLY, Trap, hold

from seriatim.messages import Op
from seriatim.wire import Reader

from ..handles import NEVER
from ..scenario import Stage, equal, expect, fails, scenario
from ..servers import Server, until

INTERRUPTIBLE = ("python", "java", "go", "node")


@scenario()
async def deadline_of_a_call(stage: Stage) -> None:
    _, proxy, client = await stage.proxied(timeout_ms=NEVER, reply_timeout_ms=NEVER)
    tx = await client.committed("a")
    proxy.trap(Op.STATUS, hold)
    start = time.monotonic()
    await fails(client.status(tx.pointer, timeout_ms=1000), "unavailable", retryable=True)
    expect(time.monotonic() - start > 0.9, "the call waits until its deadline")
    equal(await client.status(tx.pointer), "committed", "the next call")


async def _late_begin_is_aborted(server: Server, trap: Trap) -> None:
    """Without another call of the client."""
    pointer = Reader((await trap.first()).body[1:]).u64()
    trap.release()

    async def is_aborted() -> bool:
        return await server.status(pointer) == "aborted"

    await until("the transaction that came late is aborted", is_aborted, 15)


@scenario()
async def deadline_of_a_begin(stage: Stage) -> None:
    _, proxy, client = await stage.proxied(timeout_ms=3000, reply_timeout_ms=NEVER)
    trap = proxy.trap(Op.BEGIN + REPLY, hold)
    await fails(client.begin(), "unavailable", retryable=True)
    await _late_begin_is_aborted(proxy.server, trap)


@scenario()
async def nothing_listens(stage: Stage) -> None:
    server = await stage.server()
    await server.kill()
    error = await fails(stage.connect(server.address), "unavailable")
    expect(server.address in error["message"], f"the message names the address: {error['message']}")


async def _stop_a_begin(stage: Stage) -> None:
    _, proxy, client = await stage.proxied(timeout_ms=NEVER, reply_timeout_ms=NEVER)
    other = await client.writing("other")
    trap, step = proxy.trap(Op.BEGIN + REPLY, hold), stage.adapter.number()
    begin = asyncio.ensure_future(client.begin(id=step, stoppable=True))
    await trap.first()
    await client.status(other.pointer)  # By now the begin waits, and is not still being sent.
    await stage.adapter.step("stop", step=step)
    await fails(begin, "cancelled")
    equal(await other.commit(), 1, "another caller's commit")
    await _late_begin_is_aborted(proxy.server, trap)


async def _stop_a_commit(stage: Stage) -> None:
    server, proxy, client = await stage.proxied(timeout_ms=NEVER, reply_timeout_ms=NEVER)
    for op, true_outcome in ((Op.COMMIT + REPLY, "committed"), (Op.COMMIT, "not-committed")):
        tx = await client.writing("k")
        trap, step = proxy.trap(op, hold), stage.adapter.number()
        commit = asyncio.ensure_future(tx.commit(id=step, stoppable=True))
        await trap.first()
        await client.status(tx.pointer)
        await stage.adapter.step("stop", step=step)
        outcome = (await fails(commit, "cancelled", "unknown-outcome"))["outcome"]
        expect(outcome in (true_outcome, "unknown"), f"the outcome is {true_outcome} or unknown, not {outcome}")
        if outcome == "not-committed":
            expect(await server.status(tx.pointer) in ("aborted", "invalid"), "the commit that is under way cannot succeed")
        equal(await client.settle(tx.pointer) == "committed", true_outcome == "committed", "whether it is committed")
        trap.release()
        await client.committed("k")


@scenario(futures=True)
async def cancelled_begin(stage: Stage) -> None:
    await _stop_a_begin(stage)


@scenario(futures=True)
async def cancelled_commit(stage: Stage) -> None:
    await _stop_a_commit(stage)


@scenario(INTERRUPTIBLE, futures=False, alone=True)
async def interrupted_begin_and_commit(stage: Stage) -> None:
    await _stop_a_begin(stage)
    await _stop_a_commit(stage)


@scenario(("rust", "python"), futures=False, alone=True)
async def fork(stage: Stage) -> None:
    server, proxy, client = await stage.proxied()
    tx = await client.writing("parent")
    child = await client.step("fork", key="child")
    equal((child["csn"], await server.status(int(child["pointer"]))), ("1", "committed"), "the child's transaction")
    equal(await tx.commit(), 2, "the parent's transaction")
    equal(len({frame.body[8:16] for frame in proxy.seen(Op.HELLO)}), 2, "sessions")
    equal(len(proxy.connections), 2, "connections")
