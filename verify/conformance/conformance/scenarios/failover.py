"""Killed servers and changes of leader."""

import asyncio
import signal

from proxy import REPLY, hold

from seriatim.messages import Op

from ..adapter import StepError
from ..handles import PATIENT, Transaction
from ..scenario import Stage, equal, expect, scenario


@scenario()
async def kill_during_a_commit(stage: Stage) -> None:
    server, proxy, client = await stage.proxied()
    idle, tx = await client.writing("idle"), await client.writing("a")
    trap = proxy.trap(Op.COMMIT + REPLY, hold)
    commit = asyncio.ensure_future(tx.commit())
    await trap.first()
    await server.kill()
    await server.start()
    equal(await commit, 1, "the commit number")
    equal(await idle.commit(), 2, "a transaction that was open at the kill")
    later = await client.begin()
    expect(later.pointer > tx.pointer, "pointers increase across a restart")
    equal(
        await later.sees(tx.pointer, idle.pointer, tx.pointer + 1), [True, True, False], "commits, and an unaccounted pointer"
    )


@scenario()
async def changes_of_leader(stage: Stage) -> None:
    cluster = await stage.cluster()
    leader = await cluster.leader()
    followers = [member for member in cluster.members if member is not leader]
    await (await stage.connect(followers[0].address, timeout_ms=PATIENT)).committed("redirected")
    client = await stage.connect(*cluster.addresses, timeout_ms=PATIENT)

    async def writing(key: str) -> Transaction:
        tx = await client.writing(key, lifetime_ms=PATIENT)
        await client.committed("replicates the begin")
        return tx

    async def survives(tx: Transaction) -> None:
        try:
            await tx.commit()
        except StepError as error:  # A new leader's conflict index may start too late for it, or the grace period has passed.
            equal((error.fields["outcome"], error.fields["retryable"]), ("not-committed", True), str(error))
            equal(await (await client.begin()).sees(tx.pointer), [False], "a refused transaction")
        else:
            equal(await (await client.begin()).sees(tx.pointer), [True], "a commit")
        await client.committed("next")

    tx = await writing("across a handover")
    await cluster.transfer(followers[0])
    await survives(tx)

    tx, leader = await writing("across a pause"), await cluster.leader()
    leader.send(signal.SIGSTOP)  # As a machine that has failed: it neither replies nor closes connections.
    await survives(tx)
    leader.send(signal.SIGCONT)

    tx = await writing("across a kill")
    await (await cluster.leader()).kill()
    await survives(tx)
