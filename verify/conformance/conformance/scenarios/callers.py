"""A client among its program's other work: functions that block, wrap or catch errors, and ends that the server cannot take yet."""

import asyncio
import contextlib

from proxy import hold, refuse

from seriatim.messages import Op

from ..adapter import StepError
from ..handles import NEVER, Stores, Transaction
from ..scenario import Stage, equal, expect, fails, scenario
from ..servers import until

DISK_FULL = 8
UNAUTHORIZED = 12


@scenario(alone=True)
async def blocked_functions_stop_nobody(stage: Stage) -> None:
    server, proxy, client = await stage.proxied()
    rival, stores, release = await stage.connect(server.address), Stores(client, "a"), asyncio.Event()
    stores.before_answer = release.wait
    attempts: list[int] = []

    async def write(tx: Transaction) -> str | None:
        await tx.change(writes=[str(tx.pointer)])
        return None

    async def lose_twice(tx: Transaction) -> str | None:
        attempts.append(tx.pointer)
        await tx.change(writes=["hot"])
        if len(attempts) <= 2:
            await rival.committed("hot")
        return None

    async def all_block() -> bool:
        return len(stores.calls) == 40

    blocked = asyncio.gather(*(client.run(write, participants=stores.names) for _ in range(40)))
    await until("40 flushes block", all_block)
    await client.run(lose_twice)
    proxy.trap(Op.STATUS, hold)
    await fails(client.status(attempts[0], timeout_ms=300), "unavailable")
    release.set()
    await blocked


@scenario(("python", "java", "go", "node"))
async def wrapped_conflict_is_retried(stage: Stage) -> None:
    server, client = await stage.direct()
    attempts: list[int] = []

    async def lose_once(tx: Transaction) -> str | None:
        attempts.append(tx.pointer)
        await tx.change(writes=["hot"])
        if len(attempts) == 1:
            await client.committed("hot")
        return None

    equal(await client.run(lose_once, commit_and_wrap=True), {"wrapped": 1}, "the function's errors")
    equal([await server.status(pointer) == "committed" for pointer in attempts], [False, True], "commits")


@scenario(("python", "java", "go", "node"))
async def caught_error_of_a_record(stage: Stage) -> None:
    """A commit would succeed without the batch's writes."""
    server, client = await stage.direct()
    attempts: list[int] = []

    async def carry_on(tx: Transaction) -> str | None:
        attempts.append(tx.pointer)
        await tx.change(writes=["a"])
        await fails(tx.step("try_record", parts={"": "a=1"}), "invalid-argument")
        return None

    await fails(client.run(carry_on), "invalid-argument", outcome="not-committed")
    expect(await client.ends(attempts[0]) in ("aborted", "invalid"), "the transaction does not commit")


@scenario()
async def denied_end_is_sent_again(stage: Stage) -> None:
    async def deny(step: str) -> None:
        server, proxy, client = await stage.proxied(timeout_ms=3000)
        tx = await client.writing("a", lifetime_ms=NEVER // 2, undo=Stores(client, "a").names)
        await client.committed("another")
        traps = [proxy.trap(op, refuse(DISK_FULL), times=NEVER) for op in (Op.ABORT, Op.INVALIDATE, Op.SETTLE)]
        with contextlib.suppress(StepError):
            await tx.step(step)

        async def is_denied() -> bool:
            return any(trap.caught for trap in traps)

        async def has_ended() -> bool:
            return await server.status(tx.pointer) in ("aborted", "invalid")

        await until(f"the {step} is denied", is_denied)
        equal(await server.status(tx.pointer), "open", f"while the {step} is denied")
        for trap in traps:
            trap.times = 0
        await until(f"the {step} has ended the transaction", has_ended, 15)

    await asyncio.gather(*map(deny, ("abort", "end", "invalidate")))


@scenario()
async def end_outlasts_a_refused_hello(stage: Stage) -> None:
    async def refuse_hello(step: str) -> None:
        server, proxy, client = await stage.proxied(timeout_ms=3000)
        tx = await client.writing("a", detached=True, lifetime_ms=NEVER // 2, undo=Stores(client, "a").names)
        trap = proxy.trap(Op.HELLO, refuse(UNAUTHORIZED, closes=True), times=NEVER)
        proxy.disconnect()
        with contextlib.suppress(StepError):
            await tx.step(step)
        refused = len(trap.caught)

        async def tries_again() -> bool:
            return len(trap.caught) >= refused + 3

        await until(f"the client connects again for the {step}", tries_again, 15)
        trap.times = 0

        async def has_ended() -> bool:
            return await server.status(tx.pointer) in ("aborted", "invalid")

        await until(f"the {step} has ended the transaction", has_ended, 15)

    await asyncio.gather(*map(refuse_hello, ("abort", "invalidate")))
