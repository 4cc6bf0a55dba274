"""Participants, recorded batches and cleaning."""

import contextlib

from seriatim.messages import Op
from seriatim.wire import u64

from ..adapter import StepError
from ..handles import Stores, Transaction
from ..scenario import Stage, equal, expect, fails, scenario
from ..servers import until


def _rollbacks(stage: Stage) -> list[str]:
    """Rust's `TransactionContext` keeps Tephra's order. The other clients undo the last participant first."""
    return ["rollback a", "rollback b"] if stage.language == "rust" else ["rollback b", "rollback a"]


@scenario()
async def participants_flush_first(stage: Stage) -> None:
    _, proxy, client = await stage.proxied()
    stores, requests = Stores(client, "a", "b"), []

    async def note() -> None:
        requests.append(len(proxy.seen(Op.CHECKPOINT)) + len(proxy.seen(Op.COMMIT)))

    stores.before_answer = note
    tx = await client.writing("k", participants=stores.names)
    await tx.checkpoint()
    await tx.commit()
    equal(stores.calls, ["flush a", "flush b", "flush a", "flush b", "committed a", "committed b"], "calls")
    equal(requests, [0, 0, 1, 1, 2, 2], "checkpoints and commits sent before each call")


@scenario()
async def participants_roll_back(stage: Stage) -> None:
    server, client = await stage.direct()
    for failing, status in (([], "aborted"), (["rollback b"], "invalid")):
        stores, statuses = Stores(client, "a", "b", failing=failing), list[str]()
        tx = await client.writing("k", participants=stores.names)

        async def note(pointer: int = tx.pointer, statuses: list[str] = statuses) -> None:
            statuses.append(await server.status(pointer))

        stores.before_answer = note
        await client.committed("k")
        await fails(tx.commit(), "conflict", outcome="not-committed")
        equal([call for call in stores.calls if "flush" not in call], _rollbacks(stage), "calls")
        expect("aborted" not in statuses, "the abort follows the rollbacks")
        await server.reaches(tx.pointer, status)


@scenario()
async def abort_rolls_participants_back(stage: Stage) -> None:
    """An abort makes every write that is still in a store visible."""
    server, client = await stage.direct()
    for failing, status in (([], "aborted"), (["rollback a"], "invalid")):
        stores = Stores(client, "a", failing=failing)
        tx = await client.writing("k", participants=stores.names)
        await tx.checkpoint()
        with contextlib.suppress(StepError) if failing else contextlib.nullcontext():
            await tx.step("abort")
        equal(stores.calls, ["flush a", "rollback a"], "calls")
        await server.reaches(tx.pointer, status)


@scenario()
async def participants_that_fail(stage: Stage) -> None:
    server, client = await stage.direct()
    stores = Stores(client, "a", "b", failing=["flush a"])
    tx = await client.writing("k", participants=stores.names)
    await fails(tx.commit(), "failed", outcome="not-committed")
    equal(stores.calls, ["flush a", *_rollbacks(stage)], "calls after a failed flush")
    await server.reaches(tx.pointer, "invalid")

    stores = Stores(client, "a", "b", failing=["committed a"])
    tx = await client.writing("k", participants=stores.names)
    try:
        await tx.commit()
    except StepError as error:
        equal((error.fields["outcome"], error.fields["retryable"]), ("committed", False), "the error after the commit")
    equal(stores.calls, ["flush a", "flush b", "committed a", "committed b"], "calls after a commit")
    equal(await server.status(tx.pointer), "committed", "on the server")


@scenario()
async def run_returns_its_own_failure(stage: Stage) -> None:
    server, client = await stage.direct()
    stores, attempts = Stores(client, "a"), []

    async def refuse(tx: Transaction) -> str | None:
        attempts.append(tx.pointer)
        await tx.change(writes=["k"])
        return "no funds"

    await fails(client.run(refuse, participants=stores.names), "failed")
    equal((len(attempts), stores.calls), (1, ["rollback a"]), "attempts and calls")
    await server.reaches(attempts[0], "aborted")


@scenario()
async def recorded_batches(stage: Stage) -> None:
    server, client = await stage.direct()
    tx = await client.writing("alice", deferred=True)
    await tx.step("record", parts={"bern": "alice=10", "rome": "älice=10"})
    equal(await client.status(tx.pointer), "recorded", "the status")
    await fails((await client.writing("alice", deferred=True)).commit(), "held", retryable=True, outcome="not-committed")
    equal(await (await client.snapshot()).sees(tx.pointer), [False], "before it is applied")

    await server.ask(Op.BATCH_APPLIED, u64(tx.pointer) + u64(0))  # Releases the recording client's lease.
    applier = await stage.connect(server.address)
    batch = {"pointer": str(tx.pointer), "version": str(tx.pointer), "parts": {"bern": "alice=10", "rome": "älice=10"}}
    equal((await applier.step("lease_batches", stores=["bern", "rome"]))["batches"], [batch], "leased")
    equal((await applier.step("batch_applied", pointer=str(tx.pointer)))["status"], "committed", "once applied")
    equal(await (await client.snapshot()).sees(tx.pointer), [True], "after it is applied")
    await client.committed("alice")


@scenario()
async def record_after_a_checkpoint(stage: Stage) -> None:
    """The batch's version would be the first pointer, below the writes that the transaction has made since."""
    server, client = await stage.direct()
    tx = await client.writing("a")
    await tx.checkpoint()
    if stage.language == "rust":  # Its programs could always do this, and are given the version.
        await tx.step("record", parts={"bern": "a=1"})
        await server.ask(Op.BATCH_APPLIED, u64(tx.pointer) + u64(0))
        (batch,) = (await client.step("lease_batches", stores=["bern"]))["batches"]
        return equal(batch["version"], str(tx.pointer), "the batch's version")
    await fails(tx.step("record", parts={"bern": "a=1"}), "commit-refused", "invalid-argument", outcome="not-committed")
    await server.reaches(tx.pointer, "invalid")


@scenario()
async def cleaning_a_store(stage: Stage) -> None:
    server = await stage.server("--write-delay-secs", "0")
    client = await stage.connect(server.address)
    await fails(client.step("store_cleaned", store="bern", bound="0"), "store-refused")
    equal([(await client.step("register_store", store="bern"))["new"] for _ in range(2)], [True, False], "registered")
    tx = await client.begin(lifetime_ms=20)
    await server.reaches(tx.pointer, "invalid")
    await client.committed("a")

    async def cleaned() -> bool:
        await client.step("store_cleaned", store="bern", bound=(await client.step("clean_bound"))["clean"])
        return await server.number("invalid") == 0

    await until("the server forgets the invalid transaction", cleaned)
    await fails(client.step("store_cleaned", store="bern", bound=str(2**63)), "store-refused")
