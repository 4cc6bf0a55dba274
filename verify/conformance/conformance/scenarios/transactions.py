"""Begins, snapshots and conflicts, with a healthy server."""

import asyncio
import random

from proxy import REPLY, Connection, Frame, hold

from seriatim import change_id, messages
from seriatim.messages import Op
from seriatim.wire import CHAINED, Reader, u64

from ..scenario import Stage, equal, expect, fails, scenario


@scenario()
async def begin_and_commit(stage: Stage) -> None:
    server, client = await stage.direct()
    first, second = await client.writing("a"), await client.writing("b")
    expect(first.pointer < second.pointer, "pointers increase")
    equal(await client.status(first.pointer), "open", "before the commit")
    equal([await second.commit(), await first.commit()], [1, 2], "commit numbers")
    equal(await server.status(first.pointer), "committed", "on the server")
    equal(await client.step("status", pointer=str(first.pointer)), {"status": "committed", "csn": "2"}, "the status")
    stamp = int((await client.step("timestamps", count=1000))["first"])
    expect(second.pointer < stamp and stamp + 999 < (await client.begin()).pointer, "timestamps share the pointers' sequence")


@scenario()
async def visibility(stage: Stage) -> None:
    _, client = await stage.direct()
    running, invalid = await client.writing("a"), await client.begin()
    await invalid.step("invalidate")
    before = await client.committed("b")
    tx, snapshot = await client.begin(), await client.snapshot()
    await running.commit()
    after = await client.committed("c")
    versions = running.pointer, invalid.pointer, before.pointer, tx.pointer, after.pointer, 2**64 - 1
    equal(await tx.sees(*versions), [False, False, True, True, False, False], "in the transaction")
    equal(await snapshot.sees(*versions), [False, False, True, False, False, False], "in the snapshot")
    equal(await (await client.begin()).sees(*versions), [True, False, True, False, True, False], "later")


@scenario(timed=True)  # A stall can add a begin. A wrong digest fails every attempt.
async def snapshots_as_differences(stage: Stage) -> None:
    server, proxy, client = await stage.proxied()
    reply = await server.ask(Op.BEGIN, messages.begin(messages.Begin(detached=True, timeout=120), None, 1000))
    equal(reply.u8(), 0, "the refusal of the driver's begin")
    first = reply.u64()
    pointers, committed = range(first, first + 1000), set()
    running = random.Random(1).sample(pointers, len(pointers))
    sizes = [1] * 4 + [3] * 28 + [114] * 8  # Chunks of every form, and more than 64 snapshots, so that a digest is due.
    for number, size in enumerate(sizes):
        ending, running = running[:size], running[size:]
        await server.ask(Op.COMMIT, b"".join(messages.commit(pointer, [pointer]) for pointer in ending[::2]))
        committed.update(ending[::2])
        if ending[1::2]:
            await server.ask(Op.INVALIDATE, b"".join(map(u64, ending[1::2])))
        tx = await client.begin()
        equal(await tx.sees(*pointers), [pointer in committed for pointer in pointers], f"snapshot {number}")
        await tx.commit()
    equal(len(proxy.seen(Op.BEGIN)), len(sizes), "begins, which a digest that does not match would repeat")
    expect(all(frame.body[0] & 16 for frame in proxy.seen(Op.BEGIN)[1:]), "each later begin names a base")


@scenario()
async def conflicts_by_name(stage: Stage) -> None:
    server, client = await stage.direct(label="shop")
    for key, options, label in (("konto/Zoë", {"label": "checkout"}, "checkout"), ("hex:00ff80", {}, "shop")):
        loser, winner = await client.writing("x", key, "y", deferred=True), await client.writing(key, **options)
        csn = await winner.commit()
        named = {"key": key, "winner": str(winner.pointer), "label": label, "csn": str(csn)}
        await fails(loser.commit(), "conflict", retryable=True, outcome="not-committed", **named)
        await server.reaches(loser.pointer, "aborted")


@scenario()
async def keys_hash_alike(stage: Stage) -> None:
    _, proxy, client = await stage.proxied()
    sizes = [*range(260), 511, 512, 1023, 1024, 1025, 2048, 4099]  # XXH3 has another algorithm for each range of sizes.
    keys = {f"hex:{data.hex()}": data for data in map(random.Random(2).randbytes, sizes)}
    keys.update((key, key.encode()) for key in ("a", "é", "注文", "🙂", "nul\0", "long " * 100, "ü" * 200))
    await client.committed(*keys)
    item = Reader(proxy.seen(Op.COMMIT)[0].body[9:])
    sent = {item.u64() for _ in range(item.varint())}
    equal([key[:20] for key, data in keys.items() if change_id(data) not in sent], [], "keys with another change ID")


async def _overlap(stage: Stage, cases: list[tuple[dict[str, list[str]], dict[str, list[str]], bool]]) -> None:
    """For each case: the first transaction to commit, the second, and whether the second conflicts over "k"."""
    _, client = await stage.direct()
    for first, second, conflicts in cases:
        loser = await (await client.begin(deferred=True)).change(**{"writes": ["own"], **second})
        await (await (await client.begin()).change(**first)).commit()
        if conflicts:
            await fails(loser.commit(), "conflict", key="k")
        else:
            await loser.commit()


@scenario()
async def reads_and_marks(stage: Stage) -> None:
    write, read, mark = {"writes": ["k"]}, {"reads": ["k"]}, {"marks": ["k"]}
    await _overlap(stage, [(write, read, True), (read, write, False), (mark, read, True), (mark, mark, False)])


@scenario()
async def adds(stage: Stage) -> None:
    add, write, read = {"adds": ["k"]}, {"writes": ["k"], "check_adds": ["k"]}, {"reads": ["k"], "check_adds": ["k"]}
    cases = [(add, add, False), (write, add, True), (add, write, True), (add, read, True)]
    await _overlap(stage, [*cases, (add, {"adds": ["k"], "reads": ["k"]}, True)])


@scenario()
async def checkpoints(stage: Stage) -> None:
    _, client = await stage.direct()
    tx = await client.writing("a")
    second, other, third = await tx.checkpoint(), await client.committed("b"), await tx.checkpoint()
    own = tx.pointer, second, third
    expect(tx.pointer < second < other.pointer < third, "a checkpoint takes a new pointer")
    equal(await tx.sees(*own, other.pointer), [True, True, True, False], "its own versions and another's")
    await client.committed("c")
    equal(await (await client.snapshot()).sees(*own), [False] * 3, "before the commit")
    await tx.commit()
    equal(await (await client.snapshot()).sees(*own), [True] * 3, "after the commit")


@scenario()
async def ends_without_a_commit(stage: Stage) -> None:
    server, client = await stage.direct()
    cases: list[tuple[dict[str, bool], str, str]] = [
        ({"deferred": True}, "end", "aborted"),
        ({}, "end", "invalid"),  # Its writes may be in a store.
        ({"deferred": True}, "abort", "aborted"),
        ({}, "abort", "invalid"),
        ({}, "abort_after_rollback", "aborted"),
        ({}, "invalidate", "invalid"),
        ({"long": True}, "abort_after_rollback", "invalid"),
        ({"long": True}, "commit", "committed"),
    ]
    for options, op, status in cases:
        tx = await client.begin(**options)
        await tx.step(op)
        await client.status(tx.pointer)
        await server.reaches(tx.pointer, status)


@scenario()
async def expiry_and_limits(stage: Stage) -> None:
    server, client = await stage.direct()
    await fails(client.begin(lifetime_ms=2**31 - 1), "begin-refused", retryable=False)
    await fails(client.step("timestamps", count=0), "begin-refused", "invalid-argument", retryable=False)
    # On a busy machine, a much shorter lifetime can end before the write.
    tx = await client.writing("a", lifetime_ms=500)
    await server.reaches(tx.pointer, "invalid")
    await fails(tx.commit(), "expired", "not-in-progress", retryable=True, outcome="not-committed")
    await client.committed("a")


@scenario()
async def chains(stage: Stage) -> None:
    _, proxy, client = await stage.proxied()
    chain, pointers = f"chain-{stage.adapter.number()}", list[int]()
    await client.step("chain", chain=chain)
    for _ in range(8):
        tx = await client.writing("a", chain=chain)
        equal(await tx.sees(*pointers), [True] * len(pointers), "the chain's earlier commits")
        await tx.commit()
        pointers.append(tx.pointer)
    await stage.adapter.step("end_chain", chain=chain)
    equal(sum(frame.flags & CHAINED > 0 for frame in proxy.seen(Op.BEGIN)), 8, "chained begins")
    expect(len(proxy.seen(Op.BEGIN)) < 14, "the chain uses the transactions that its commits began")
    await client.status(pointers[0])  # Its reply follows that of the last begin.
    spare = Reader(proxy.seen(Op.BEGIN + REPLY)[-1].body[1:]).u64()
    equal(await client.ends(spare), "aborted", "the transaction that the last commit began")


@scenario()
async def chain_sees_a_resent_commit(stage: Stage) -> None:
    """The chained begin arrives without its commit, so its snapshot lacks that commit."""

    def deliver_and_cut(connection: Connection, frame: Frame) -> None:
        connection.send(frame)
        connection.close()

    _, proxy, client = await stage.proxied()
    chain = f"chain-{stage.adapter.number()}"
    await client.step("chain", chain=chain)
    tx = await client.writing("a", chain=chain)
    proxy.trap(Op.COMMIT, hold)
    proxy.trap(Op.BEGIN + REPLY, deliver_and_cut)
    equal(await tx.commit(), 1, "the commit number")
    following = await client.begin(chain=chain)
    equal(await following.sees(tx.pointer), [True], "the chain's commit")
    await following.end()
    await stage.adapter.step("end_chain", chain=chain)


@scenario()
async def callers_share_a_connection(stage: Stage) -> None:
    _, proxy, client = await stage.proxied()
    trap = proxy.trap(Op.COMMIT + REPLY, hold)
    slow = asyncio.ensure_future((await client.writing("slow")).commit())
    await trap.first()
    # Every second one loses, so a client that joins requests must take their results apart again.
    keys = [f"key-{number // 2}" for number in range(64)]
    transactions = await asyncio.gather(*(client.writing(key, deferred=True) for key in keys))
    equal(len({tx.pointer for tx in transactions}), 64, "distinct pointers")
    results = await asyncio.gather(*(tx.commit() for tx in transactions), return_exceptions=True)
    for tx, key, result in zip(transactions, keys, results):
        status = await client.step("status", pointer=str(tx.pointer))
        equal(status.get("csn"), str(result) if isinstance(result, int) else None, f"the result for {key}")
        expect(isinstance(result, int) or f'"{key}"' in str(result), f"a conflict over {key}, not {result}")
    equal(sum(isinstance(result, int) for result in results), 32, "commits")
    trap.release()
    equal(await slow, 1, "the commit whose reply was overtaken")
    equal(len(proxy.connections), 1, "connections")


@scenario()
async def replies_in_several_frames(stage: Stage) -> None:
    def split(connection: Connection, frame: Frame) -> None:
        for at in range(len(frame.body)):
            connection.send(frame._replace(flags=int(at + 1 < len(frame.body)), body=frame.body[at : at + 1]))

    _, proxy, client = await stage.proxied()
    for op in (Op.BEGIN, Op.COMMIT):
        proxy.trap(op + REPLY, split, times=2)
    loser = await client.writing("a")
    await client.committed("a", label="first")
    await fails(loser.commit(), "conflict", key="a", label="first")
    equal(len(proxy.connections), 1, "connections")
