"""The rules of "How a transaction ends" and "Registering participants" in PROTOCOL.md."""

import asyncio
import contextlib
import time

from proxy import Proxy, answer

from seriatim.messages import Op
from seriatim.wire import Reader, text, u64, varint

from ..adapter import StepError
from ..handles import Client, Stores, Transaction
from ..scenario import Stage, equal, expect, fails, scenario
from ..servers import Server, until

WITH_UNDO_FUNCTIONS = ("python", "java", "go", "node")
NEVER_VISIBLE = 2**62
PLACEHOLDER = "unregistered participants"
REGISTERED = 16
REGISTRATION_SECONDS = 5
REGISTRATIONS: tuple[tuple[bool, dict[str, str], str], ...] = (
    (False, {"store": "bern"}, "bern"),
    (False, {}, PLACEHOLDER),
    (True, {}, "rome"),
)
"""Whether the program registers the store, the options of the begin, and the name that the server must get."""


@scenario()
async def failed_flush_leaves_invalid(stage: Stage) -> None:
    """The write may arrive after the rollback has found nothing to remove."""
    server, client = await stage.direct()
    for end in ("commit", "abort", "end"):
        stores = Stores(client, "a", failing=["flush a"])
        tx = await client.writing("k", participants=stores.names)
        await fails(tx.step("commit" if end == "commit" else "checkpoint"), "failed")
        if end != "commit":
            with contextlib.suppress(StepError):  # A Rust context ends the transaction with the failed checkpoint.
                await tx.step(end)
        equal(stores.calls, ["flush a", "rollback a"], f"calls of {end}")
        await server.reaches(tx.pointer, "invalid")


@scenario(WITH_UNDO_FUNCTIONS)
async def deferred_flush_cannot_write(stage: Stage) -> None:
    """If the client died after the flush, the server would abort. A Rust context cannot be deferred."""
    server, client = await stage.direct()
    for call in ("commit", "checkpoint"):
        stores = Stores(client, "a")
        tx = await client.writing("k", participants=stores.names, deferred=True)
        await tx.step("pointer")
        await fails(tx.step(call), "commit-refused", retryable=False)
        expect("flush a" not in stores.calls, f"no flush for a {call}")

    stores = Stores(client, "a")
    tx = await client.writing("k", participants=stores.names, deferred=True)
    await tx.step("record", parts={"bern": "k=1"})
    equal((stores.calls, await server.status(tx.pointer)), (["flush a"], "recorded"), "a batch with a participant")

    stores = Stores(client, "a")
    tx = await client.writing("other", participants=stores.names, deferred=True)
    taken: list[int | None] = []

    async def take_pointer() -> None:
        if stores.calls == ["flush a"]:
            taken.append(await _usable_pointer(tx))

    stores.before_answer = take_pointer
    with contextlib.suppress(StepError):
        await tx.step("record", parts={"bern": "other=1"}, keep=True)
    equal(taken, [None], "the pointer in a flush")


@scenario()
async def no_flush_after_the_deadline(stage: Stage) -> None:
    server, client = await stage.direct()
    for call in ("commit", "checkpoint"):
        stores = Stores(client, "a")
        tx = await client.begin(participants=stores.names, lifetime_ms=1000)
        await server.reaches(tx.pointer, "invalid")
        await fails(tx.step(call), "expired", retryable=True)
        expect("flush a" not in stores.calls, f"no flush for a {call}")

    stores = Stores(client, "a", "b")
    tx = await client.begin(participants=stores.names, lifetime_ms=1000)
    stores.before_answer = lambda: server.reaches(tx.pointer, "invalid")
    await fails(tx.commit(), "expired", outcome="not-committed")
    expect("flush b" not in stores.calls, "no flush after one that outlasts the deadline")


@scenario(WITH_UNDO_FUNCTIONS)
async def abort_runs_undo_functions(stage: Stage) -> None:
    server, client = await stage.direct()
    for failing, status in (([], "aborted"), (["rollback a"], "invalid")):
        stores = Stores(client, "a", "b", failing=failing)
        tx = await client.writing("k", undo=stores.names)
        with contextlib.suppress(StepError) if failing else contextlib.nullcontext():
            await tx.step("abort")
        equal(stores.calls, ["rollback b", "rollback a"], "calls")
        await server.reaches(tx.pointer, status)


@scenario(WITH_UNDO_FUNCTIONS)
async def write_during_the_rollback(stage: Stage) -> None:
    """A task that still declares keys has not finished its writes."""
    server, client = await stage.direct()
    stores = Stores(client, "a")
    tx = await client.writing("k", participants=stores.names)
    refusals = []

    async def write() -> None:
        try:
            await tx.change(writes=["late"])
        except StepError as error:
            refusals.append(error)

    stores.before_answer = write
    await tx.step("end", keep=True)
    equal(len(refusals), 1, "refused declarations")
    await server.reaches(tx.pointer, "invalid")


@scenario(WITH_UNDO_FUNCTIONS)
async def pointer_during_the_rollback(stage: Stage) -> None:
    """Another task takes the pointer, so its write may follow the removal."""
    server, client = await stage.direct()
    stores = Stores(client, "a")
    tx = await client.writing("k", participants=stores.names)
    stores.before_answer = lambda: tx.step("pointer")
    await tx.step("end", keep=True)
    await server.reaches(tx.pointer, "invalid")


async def _usable_pointer(tx: Transaction) -> int | None:
    try:
        pointer = int((await tx.step("pointer"))["pointer"])
    except StepError as error:
        expect(error.kind in ("expired", "commit-refused", "other"), f"a refusal of the pointer: {error}")
        return None
    return None if pointer >= NEVER_VISIBLE else pointer


@scenario()
async def no_pointer_after_an_end(stage: Stage) -> None:
    server, client = await stage.direct()
    for end in ("commit", "abort", "abort_after_rollback", "invalidate"):
        for participants in ([], Stores(client, "a").names):
            tx = await client.writing("k", participants=participants)
            equal(await _usable_pointer(tx), tx.pointer, "the pointer of an open transaction")
            await tx.step(end, keep=True)
            equal(await _usable_pointer(tx), None, f"the pointer after {end}")

    tx = await client.begin(lifetime_ms=500)
    await server.reaches(tx.pointer, "invalid")
    equal(await _usable_pointer(tx), None, "the pointer after the deadline")

    tx = await client.writing("k", deferred=True)
    await tx.step("record", parts={"bern": "k=1"}, keep=True)
    equal(await _usable_pointer(tx), tx.pointer, "the pointer under which a batch is applied")


async def _with_short_snapshot_age(stage: Stage) -> tuple[Server, Client]:
    server = await stage.server("--snapshot-age-secs", "1")
    return server, await stage.connect(server.address)


async def _outlive_snapshot_age(client: Client) -> None:
    snapshot = await client.snapshot()

    async def expired() -> bool:
        try:
            await snapshot.sees(1)
            return False
        except StepError as error:
            equal(error.kind, "snapshot-too-old", "the error of an old snapshot")
            return True

    await until("a snapshot expires", expired)


@scenario()
async def ended_snapshot_expires(stage: Stage) -> None:
    _, client = await _with_short_snapshot_age(stage)
    first = await client.committed("k")
    ended = {end: await client.begin() for end in ("commit", "abort", "invalidate")}
    for end, tx in ended.items():
        await tx.step(end, keep=True)
    expired, still_open = await client.begin(lifetime_ms=500), await client.begin(long=True)
    await _outlive_snapshot_age(client)
    equal(await still_open.sees(first.pointer), [True], "in an open transaction")
    for tx in (*ended.values(), expired):
        await fails(tx.sees(first.pointer), "snapshot-too-old", retryable=True)


@scenario()
async def run_hides_stale_reads(stage: Stage) -> None:
    """An operator invalidates a report, which reads on while its versions are cleaned."""
    server, client = await _with_short_snapshot_age(stage)
    for invalidated, result, kind in (
        (True, "no such account", "snapshot-too-old"),
        (True, None, "not-in-progress"),
        (False, "no such account", "failed"),
    ):

        async def report(tx: Transaction, invalidated: bool = invalidated, result: str | None = result) -> str | None:
            if invalidated:
                await server.ask(Op.INVALIDATE, u64(tx.pointer))
            await _outlive_snapshot_age(client)
            return result

        await fails(client.run(report, retries=0), kind, outcome="not-committed")


@scenario()
async def snapshot_names_crash_intervals(stage: Stage) -> None:
    """A cleaner that takes such a version for committed deletes the committed one beneath it."""
    server, client = await stage.direct()
    before = await client.committed("k")
    await server.kill()
    await server.start()
    after = await client.committed("k")
    snapshot = await client.snapshot()
    pointers = (before.pointer, before.pointer + 1, after.pointer)
    named = [(await snapshot.step("invalid", pointer=str(pointer)))["invalid"] for pointer in pointers]
    equal(named, [False, True, False], "invalid: committed, possibly issued before the crash, committed")


def _registered(proxy: Proxy[Server]) -> list[str]:
    return [Reader(frame.body).text() for frame in proxy.seen(Op.REGISTER_STORE)]


@scenario()
async def participants_are_registered(stage: Stage) -> None:
    for told, options, name in REGISTRATIONS:
        _, proxy, client = await stage.proxied()
        await client.committed("k")
        equal(_registered(proxy), [], "registrations without participants")
        start = time.monotonic()
        if told:
            await client.step("register_store", store="rome")
        stores, replies = Stores(client, "a"), list[int]()

        async def note(proxy: Proxy[Server] = proxy, replies: list[int] = replies) -> None:
            replies.append(len(proxy.seen(Op.REGISTER_STORE + 0x80)))

        stores.before_answer = note
        await client.committed("k", participants=stores.names, **options)
        first = _registered(proxy)
        equal((set(first), replies[0] > 0), ({name}, True), "registered, and answered before the flush")
        await client.committed("k", participants=stores.names, **options)
        if time.monotonic() - start < REGISTRATION_SECONDS:
            equal(_registered(proxy), first, "registrations after a second transaction")


@scenario()
async def named_store_marks_later_begins(stage: Stage) -> None:
    """The server keeps the invalid transactions of all other begins, whose writes may be in a store that nobody cleans."""
    for told, options, name in REGISTRATIONS:
        _, proxy, client = await stage.proxied()
        await client.committed("k")
        if told:
            await client.step("register_store", store=name)
        await client.committed("k", participants=Stores(client, "a").names, **options)
        await client.committed("k")
        first, *_, last = (bool(begin.flags & REGISTERED) for begin in proxy.seen(Op.BEGIN))
        equal((first, last), (False, name != PLACEHOLDER), f"the flag REGISTERED before and after {name} is registered")


async def _loses_registration(stage: Stage, told: bool, options: dict[str, str], name: str, restart: bool) -> None:
    server, client = await stage.direct()
    if told:
        await client.step("register_store", store=name)

    async def remove() -> bool:
        return bool((await server.ask(Op.REMOVE_STORE, text(name))).u8())

    async def write_registers() -> bool:
        await client.committed("k", participants=Stores(client, "a").names, **options)
        return await remove()

    expect(await write_registers(), f"{name} is registered")
    if restart:
        await server.kill()
        await server.start()
        expect(await write_registers(), f"{name} is registered with the first write after a restart")
    else:
        await until(f"{name} is registered again", write_registers)


@scenario()
async def registered_after_a_restart(stage: Stage) -> None:
    """The server may have been restored to before the registration."""
    for each in REGISTRATIONS:
        await _loses_registration(stage, *each, restart=True)


@scenario()
async def registered_after_a_removal(stage: Stage) -> None:
    await asyncio.gather(*(_loses_registration(stage, *each, restart=False) for each in REGISTRATIONS[1:]))


@scenario(WITH_UNDO_FUNCTIONS)
async def undo_functions_are_registered(stage: Stage) -> None:
    """Such a program writes at once, so the registration does not wait for the commit."""
    _, proxy, client = await stage.proxied()
    await client.begin(undo=Stores(client, "a").names)
    await client.status(1)
    equal(_registered(proxy), [PLACEHOLDER], "registered")


@scenario()
async def no_flush_without_registration(stage: Stage) -> None:
    _, proxy, client = await stage.proxied()
    trap = proxy.trap(Op.REGISTER_STORE, answer(b"\3" + varint(1)), times=100)  # Too many stores.
    stores = Stores(client, "a")
    for options in ({"store": "bern"}, {}):
        await fails(client.committed("k", participants=stores.names, **options), "store-refused")
        expect("flush a" not in stores.calls, "no flush")
    trap.times = 0
    await client.committed("k", participants=stores.names)
