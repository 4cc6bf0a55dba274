"""Callers that want one key: retries, queues, and the priority of a run that keeps losing."""

import asyncio
import contextlib
import itertools

from proxy import Frame

from seriatim import change_id
from seriatim.messages import Op
from seriatim.wire import PRIORITY, QUEUED, READS, Reader

from ..adapter import StepError
from ..handles import Client, Transaction
from ..scenario import Stage, equal, expect, fails, scenario
from ..servers import until


@scenario()
async def queued_begins(stage: Stage) -> None:
    _, proxy, client = await stage.proxied(timeout_ms=10_000)
    await client.committed("hot", queue="hot")
    (begin,) = proxy.seen(Op.BEGIN)
    request = Reader(begin.body)
    equal((begin.flags, request.u64()), (QUEUED, change_id("hot")), "the flags and the queue")
    expect(0 < request.varint() <= 5000, "it waits, and less than its deadline")


@scenario()
async def run_retries_conflicts(stage: Stage) -> None:
    server, proxy, client = await stage.proxied()
    rival = await stage.connect(server.address)
    attempts: list[int] = []

    async def lose_three_times(tx: Transaction) -> str | None:
        attempts.append(tx.pointer)
        await tx.change(writes=["hot"])
        if len(attempts) <= 3:
            await rival.committed("hot")
        return None

    await fails(client.run(lose_three_times, retries=1), "conflict", key="hot", outcome="not-committed")
    equal(len(attempts), 2, "attempts with one retry")
    await client.run(lose_three_times)
    equal([await server.status(pointer) == "committed" for pointer in attempts], [False] * 3 + [True], "commits")
    equal(proxy.seen(Op.BEGIN)[-1].flags, QUEUED | PRIORITY, "the flags of the begin after a conflict")


def priority_of(begin: Frame) -> tuple[int, list[int], Reader]:
    """The age, the reserved IDs, and the fields after them."""
    request = Reader(begin.body)
    _queue, _wait, age, _lease = request.u64(), request.varint(), request.varint(), request.varint()
    return age, [request.u64() for _ in range(request.varint())], request


async def loses(rival: Client, key: str, **options: object) -> bool:
    """Writes a key, by default outside its queue. True if a reservation refuses that."""
    try:
        await rival.committed(key, **options)
    except StepError as error:
        equal((error.kind, int(error.fields["csn"])), ("conflict", 0), "the rival's error")
        return True
    return False


@scenario()
async def slow_run_commits_beside_quick_writers(stage: Stage) -> None:
    """Each attempt outlasts the shortest lease, and meets a writer of another of its keys, who never queues."""
    server, client = await stage.direct()
    rival, keys = await stage.connect(server.address), ["a", "b", "c"]
    refused: list[bool] = []

    async def slow(tx: Transaction) -> str | None:
        await tx.change(writes=keys[:2], reads=keys[2:])
        await asyncio.sleep(0.3)
        refused.append(await loses(rival, keys[len(refused) % 3]))
        return None

    await client.run(slow)
    equal(refused[:3] + refused[-1:], [False, False, False, True], "the rival's refusals")
    expect(not await loses(rival, "a"), "the reservation has ended")


@scenario(timed=True)
async def waiting_in_a_queue_uses_no_attempt(stage: Stage) -> None:
    server, proxy, client = await stage.proxied(timeout_ms=1000)
    rival, holds, attempts = await stage.connect(server.address), asyncio.Event(), []
    losses = itertools.count(1)

    async def has_asked_again() -> bool:
        return len(proxy.seen(Op.BEGIN)) >= 3

    async def hold_the_key(tx: Transaction) -> str | None:
        await tx.change(writes=["hot"])
        if await loses(rival, "hot"):
            holds.set()
            await until("the waiter has asked again", has_asked_again)
        elif next(losses) >= 3:
            await asyncio.sleep(1.0)  # The lease is twice as long.
        return None

    async def write(tx: Transaction) -> str | None:
        attempts.append(tx.pointer)
        await tx.change(writes=["hot"])
        return None

    holder = asyncio.ensure_future(rival.run(hold_the_key))
    await asyncio.wait([holder, asyncio.ensure_future(holds.wait())], return_when=asyncio.FIRST_COMPLETED)
    await asyncio.gather(holder, client.run(write, retries=1))
    equal(len(attempts), 2, "the waiter's attempts")
    ages = [priority_of(begin)[0] for begin in proxy.seen(Op.BEGIN)[1:]]
    expect(ages == sorted(set(ages)), f"its age grows with each wait: {ages}")


@scenario()
async def lost_reservation_is_not_repeated(stage: Stage) -> None:
    """The function waits for a writer of its own key, so it outlasts any lease."""
    server, proxy, client = await stage.proxied()
    rival = await stage.connect(server.address)

    async def wait_for_the_rival(tx: Transaction) -> str | None:
        await tx.change(writes=["hot"])
        while await loses(rival, "hot", queue="hot"):
            pass  # After a stall of the machine, the lease outlasts one wait.
        return None

    await fails(client.run(wait_for_the_rival, retries=4), "conflict")
    equal([len(priority_of(begin)[1]) > 0 for begin in proxy.seen(Op.BEGIN)[1:]], [False, False, True, False], "reservations")


@scenario()
async def large_run_reserves_the_keys_it_lost(stage: Stage) -> None:
    server, client = await stage.direct()
    rival, keys = await stage.connect(server.address), sorted(map(str, range(5000)), key=change_id)
    hot = keys[-2:]

    async def large(tx: Transaction) -> str | None:
        await tx.change(writes=keys)
        hot.reverse()
        for key in hot:
            if not await loses(rival, key):
                break
        return None

    await client.run(large)


@scenario(timed=True)
async def readers_of_a_hot_key_share_a_turn(stage: Stage) -> None:
    """A queue also passes on after 250 ms, so readers that took turns would need 4 s to be open together."""
    server, client = await stage.direct()
    rival, readers = await stage.connect(server.address), 17
    attempts = [0] * readers
    has_written, all_retry = asyncio.Event(), asyncio.Event()

    async def run(number: int) -> None:
        async def read(tx: Transaction) -> str | None:
            await tx.change(reads=["hot"], writes=[f"own {number}"])
            attempts[number] += 1
            if attempts == [1] * readers:
                await rival.committed("hot")
                has_written.set()
            await has_written.wait()
            if min(attempts) == 2:
                all_retry.set()
            if attempts[number] == 2:
                with contextlib.suppress(asyncio.TimeoutError):
                    await asyncio.wait_for(all_retry.wait(), 3)
                expect(all_retry.is_set(), f"all second attempts are open together: {attempts}")
            return None

        await client.run(read)

    await asyncio.gather(*map(run, range(readers)))
    equal(attempts, [2] * readers, "the attempts of each reader")


async def lose(client: Client, rival: Client, times: int, **keys: list[str]) -> None:
    """A run that declares these keys, and loses its first attempts to a writer of the key "hot"."""
    attempts = itertools.count()

    async def function(tx: Transaction) -> str | None:
        await tx.change(**keys)
        if next(attempts) < times:
            await rival.committed("hot")
        return None

    await client.run(function)


@scenario()
async def queued_begin_says_what_it_only_reads(stage: Stage) -> None:
    server, proxy, client = await stage.proxied()
    rival, hot = await stage.connect(server.address), ["hot"]

    await lose(client, rival, 3, reads=["hot", "marked"], writes=["own"], marks=["marked"])
    equal([begin.flags for begin in proxy.seen(Op.BEGIN)], [0] + [QUEUED | PRIORITY | READS] * 3, "the flags")
    _, reserved, rest = priority_of(proxy.seen(Op.BEGIN)[1])
    equal((reserved, rest.take(3)), ([], bytes((1, 0, 0))), "a reader without a reservation")
    _, reserved, rest = priority_of(proxy.seen(Op.BEGIN)[3])
    is_reader, reads, has_ranges = rest.u8(), rest.varint(), rest.u8()
    equal((is_reader, has_ranges), (1, 0), "a reader with a reservation")
    equal(set(reserved[:-reads]), {change_id("own"), change_id("marked")}, "the IDs that it may change")
    equal(set(reserved[-reads:]), {change_id("hot")}, "the IDs that it only reads")

    await lose(client, rival, 3, reads=["other"], writes=hot)
    _, reserved, rest = priority_of(proxy.seen(Op.BEGIN)[-1])
    equal((reserved[-1], rest.take(3)), (change_id("other"), bytes((0, 1, 0))), "a writer that reserves a read")

    for uses, flag in (("adds", READS), ("reads writes", 0), ("reads marks", 0), ("reads adds", 0)):
        await lose(client, rival, 1, **dict.fromkeys(uses.split(), hot))
        equal(proxy.seen(Op.BEGIN)[-1].flags, QUEUED | PRIORITY | flag, f"the flags after {uses}")
