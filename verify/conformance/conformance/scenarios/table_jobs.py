"""Tables: job queues, their leases, and the jobs that are given up."""

from __future__ import annotations

import asyncio

from ..adapter import Json, StepError
from ..handles import NEVER
from ..scenario import Stage, equal, expect, fails, scenario
from ..tables import Scope, Tables, integer


async def _jobs_done(db: Tables, **options: object) -> list[Json]:
    """Runs a worker without `save` until no job is due, and returns its jobs."""
    worker, jobs = db.work(idle_ms=0, saves=False, **options), []
    while (job := await worker.next_job()) is not None:
        jobs.append(job)
        worker.answer()
    return jobs


async def _job_of(worker: Scope) -> Json:
    job = await worker.next_job()
    assert job is not None, "the worker has returned without a job"
    return job


@scenario()
async def table_jobs_commit_with_their_transaction(stage: Stage) -> None:
    db = await stage.tables()
    equal(await _jobs_done(db), [], "the jobs of a queue that does not exist")
    tx = await db.run()
    await tx.do("enqueue", payload="aborted")
    await fails(tx.end("no funds"), "failed")
    tx = await db.run()
    for payload in ("first", "hex:00ff", ""):
        await tx.do("enqueue", payload=payload)
    await tx.do("scan")
    await tx.next(1)
    await tx.do("enqueue", payload="delayed", delay_ms=NEVER)
    equal([value for _, value in await tx.next()], ["hex:00ff", "", "delayed"], "the rest of a scan of own jobs")
    await tx.end()
    await db.call("enqueue", payload="last", idempotency_key=db.table)
    await fails(db.call("enqueue", payload="repeated", idempotency_key=db.table), "already-committed")

    jobs = await _jobs_done(db)
    equal(
        [(job["payload"], job["attempt"]) for job in jobs], [("first", 1), ("hex:00ff", 1), ("", 1), ("last", 1)], "the jobs"
    )
    equal(len({job["id"] for job in jobs}), 4, "different IDs")
    equal([value for _, value in (await db.call("scan"))["entries"]], ["delayed"], "the rest of the queue")


@scenario()
async def table_job_is_saved_once_after_a_takeover(stage: Stage) -> None:
    first, second = [await stage.tables(server.address) for server in await stage.shared.pair()]
    effects = f"{first.table}-effects"
    await first.call("enqueue", payload="job", delay_ms=1)
    slow = first.work(lease_ms=1)
    job = await _job_of(slow)
    quick = second.work(lease_ms=NEVER)
    equal(await _job_of(quick), {**job, "attempt": 2}, "the job after its lease")
    equal(await _jobs_done(first), [], "the jobs during a lease")
    equal(await quick.enter_save(), job["id"], "the result of perform")
    await quick.add("saved", 1, table=effects)

    # A worker gets its next job only after it has ended the last one.
    await first.call("enqueue", payload="for the slow worker")
    slow.answer()
    equal((await _job_of(slow))["payload"], "for the slow worker", "the call after a lost lease")
    quick.answer()
    equal((await _job_of(quick))["attempt"], 2, "the second job after its lease")
    equal((await first.call("counter", table=effects, key="saved"))["value"], "1", "the effects")
    equal((await first.call("count"))["count"], 1, "the jobs that are left")


@scenario()
async def table_failing_job_is_given_up(stage: Stage) -> None:
    db = await stage.tables()
    effects, failed = f"{db.table}-effects", f"{db.table}.failed"
    await db.call("enqueue", payload="poison")
    worker = db.work(lease_ms=1, attempts=2)
    equal((await _job_of(worker))["attempt"], 1, "the first attempt")
    worker.answer("perform fails")
    equal((await _job_of(worker))["attempt"], 2, "the attempt after perform has failed")
    await worker.enter_save()
    await worker.add("saved", 1, table=effects)
    worker.answer("save fails")

    while not (await db.call("count", table=failed))["count"]:
        await asyncio.sleep(0.02)
    equal([value for _, value in (await db.call("scan", table=failed))["entries"]], ["poison"], "the failed jobs")
    equal((await db.call("count"))["count"], 0, "the jobs in the queue")
    equal((await db.call("counter", table=effects, key="saved"))["value"], "0", "the effects")
    await db.step("close")
    try:
        equal(await worker.next_job(), None, "the worker after the client's close")
    except StepError as ended:  # Go reports the close as an error, as is usual there.
        expect("closed" in str(ended), f"the close in {ended}")


@scenario()
async def table_worker_refuses_what_is_no_queue(stage: Stage) -> None:
    db = await stage.tables()
    await db.call("enqueue", payload="job")
    for key in (["alice"], [integer(1)] * 4):
        await db.call("put", keys=[key], value="no job")
        error = await fails(_jobs_done(db), "invalid-argument")
        expect("delete that key" in error["message"], f"the way out in {error['message']!r}")
        await db.call("delete", key=key)
    equal(len(await _jobs_done(db, attempts=0)), 1, "the jobs after that delete")
    await fails(_jobs_done(db, lease_ms=0), "invalid-argument")
    await fails(_jobs_done(db, queue="seriatim.jobs"), "invalid-argument")

    expiring, counters = f"{db.table}-expiring", f"{db.table}.failed"
    await db.call("create_table", table=expiring, time_to_live_ms=NEVER)
    await db.call("create_table", table=counters, counters=True)
    for table in (expiring, counters):
        await fails(db.call("enqueue", table=table, payload="job"), "invalid-argument")
    for queue in (expiring, db.table):
        await fails(_jobs_done(db, queue=queue), "invalid-argument")


@scenario()
async def table_consumer_enqueues_unless_it_rebuilds(stage: Stage) -> None:
    db = await stage.tables((await stage.shared.tables_with_drops()).address)
    queue = f"{db.table}-jobs"
    await db.put(a="1")

    async def enqueue(tx: Scope, _: Json) -> None:
        await tx.do("enqueue", table=queue, payload="job")

    error = await fails(db.consume(enqueue, idle_ms=0, rebuilds=[queue]), "invalid-argument")
    expect("second consumer" in error["message"], f"the way out in {error['message']!r}")
    await db.step("table_remove_holder", holder=db.table)
    await db.consume(enqueue, idle_ms=0)
    equal(len(await _jobs_done(db, queue=queue)), 1, "the jobs of a consumer that rebuilds nothing")
