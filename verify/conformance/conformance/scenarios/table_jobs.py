"""Tables: job queues and their workers."""

import asyncio
import re
import time

from proxy import ALWAYS, REPLY, Connection, Frame, cut, hold

from ..adapter import Json, StepError
from ..handles import NEVER
from ..scenario import Stage, equal, expect, fails, scenario
from ..servers import until
from ..table_frames import EXTENDED_TRANSACTION, JOB_TRANSACTION, STORE, TRANSACTION, UNAVAILABLE, WORKER, failure, takes
from ..tables import Scope, Tables, integer

_AT_ONCE_SECONDS = 5
"""Half of the time for which a server lets a worker wait."""


async def _jobs_done(db: Tables, **options: object) -> list[Json]:
    """Runs a worker without `save` until no job is due, and returns its jobs."""
    worker, jobs = db.work(**{"idle_ms": 0, "saves": False, **options}), []
    while (job := await worker.next_job()) is not None:
        jobs.append(job)
        worker.answer()
    return jobs


async def _job_of(worker: Scope) -> Json:
    job = await worker.next_job()
    assert job is not None, "the worker has returned without a job"
    return job


async def _enqueue(db: Tables, payload: str, **fields: object) -> str:
    return str((await db.call("enqueue", payload=payload, **fields))["id"])


async def _save(db: Tables, worker: Scope) -> None:
    """Ends the current `perform`, and lets `save` count the job."""
    job_id = await worker.enter_save()
    await worker.add(str(job_id), 1, table=f"{db.table}-effects")
    worker.answer()


async def _saves(db: Tables, job_id: str) -> int:
    return int((await db.call("counter", table=f"{db.table}-effects", key=job_id))["value"])


async def _until_empty(db: Tables) -> None:
    async def is_empty() -> bool:
        return not (await db.call("count"))["count"]

    await until("the queue is empty", is_empty)


async def _stop(db: Tables, worker: Scope) -> None:
    await db.call("stop_workers")
    equal(await worker.next_job(), None, "the call of a stopped worker")


async def _give_up(db: Tables) -> None:
    """Fails every job that is due, for good."""
    worker = db.work(idle_ms=0, attempts=1)
    while (job := await worker.next_job()) is not None:
        worker.answer(f"cannot do {job['payload']}")


async def _ends_with_its_client(worker: Scope) -> None:
    try:
        equal(await worker.next_job(), None, "the worker after the client's close")
    except StepError as ended:  # Go reports the close as an error, as is usual there.
        expect("closed" in str(ended), f"the close in {ended}")


@scenario()
async def table_jobs_commit_with_their_transaction(stage: Stage) -> None:
    db = await stage.tables()
    equal(await _jobs_done(db), [], "the jobs of a queue that does not exist")
    tx = await db.run()
    await tx.do("enqueue", payload="aborted")
    await fails(tx.end("no funds"), "failed")
    tx = await db.run()
    ids = [(await tx.do("enqueue", payload=payload))["id"] for payload in ("first", "hex:00ff", "")]
    await tx.do("enqueue", payload="delayed", delay_ms=NEVER)
    equal([value for _, value in await tx.scan()], ["first", "hex:00ff", "", "delayed"], "a scan of own jobs")
    await tx.end()
    ids.append(await _enqueue(db, "last", idempotency_key=db.table))
    await fails(_enqueue(db, "last", idempotency_key=db.table), "already-committed", result=ids[-1])

    jobs = await _jobs_done(db)
    equal(
        [(job["payload"], job["attempt"]) for job in jobs], [("first", 1), ("hex:00ff", 1), ("", 1), ("last", 1)], "the jobs"
    )
    equal([job["id"] for job in jobs], ids, "the IDs")
    equal(len(set(ids)), 4, "different IDs")
    equal([value for _, value in (await db.call("scan"))["entries"]], ["delayed"], "the rest of the queue")


@scenario(timed=True)
async def table_job_outlasts_its_lease(stage: Stage) -> None:
    db = await stage.tables()
    job_id = await _enqueue(db, "long")
    worker = db.work(lease_ms=500)
    await _job_of(worker)
    equal(await _jobs_done(db, idle_ms=1200), [], "another worker's jobs during perform")
    await worker.enter_save()
    equal(await _jobs_done(db, idle_ms=700), [], "another worker's jobs during save")
    await worker.add(job_id, 1, table=f"{db.table}-effects")
    worker.answer()
    await _stop(db, worker)
    equal(await _saves(db, job_id), 1, "the effects")
    equal((await db.call("count"))["count"], 0, "the jobs that are left")


@scenario()
async def table_job_is_saved_once_after_a_takeover(stage: Stage) -> None:
    servers = await stage.shared.pair()
    proxy = await stage.proxy(servers[0])
    first, second = await stage.tables(proxy.address), await stage.tables(servers[1].address)
    job_id = await _enqueue(first, "job")
    cut_off = first.work(lease_ms=100)
    job = await _job_of(cut_off)
    renewals = proxy.trap(WORKER, failure(UNAVAILABLE), ALWAYS)
    successor = second.work(lease_ms=NEVER)
    equal(await _job_of(successor), {**job, "attempt": 2}, "the job after its lease")
    equal(await _jobs_done(second), [], "the jobs during a lease")

    await _save(first, cut_off)
    await _until_empty(second)
    renewals.times = 0
    successor.answer()
    await _stop(second, successor)
    await _stop(first, cut_off)
    equal(await _saves(second, job_id), 1, "the effects")


@scenario()
async def table_worker_runs_several_jobs_at_a_time(stage: Stage) -> None:
    db = await stage.tables()
    ids = [await _enqueue(db, "job") for _ in range(2)]
    worker = db.work(concurrency=2, idle_ms=0)
    await _job_of(worker)
    slow = worker.current
    await _job_of(worker)
    ids.append(await _enqueue(db, "job"))
    await _save(db, worker)
    equal((await _job_of(worker))["id"], ids[2], "the job beside a slow one")
    await _save(db, worker)
    worker.current = slow
    await _save(db, worker)
    equal(await worker.next_job(), None, "the call of an idle worker")
    equal([await _saves(db, job_id) for job_id in ids], [1, 1, 1], "the effects")


@scenario()
async def table_stopped_worker_saves_its_job(stage: Stage) -> None:
    db, other = await stage.tables(), await stage.tables()
    running, waiting = await _enqueue(db, "running"), await _enqueue(db, "waiting")
    worker = db.work()
    await _job_of(worker)
    await db.call("stop_workers")
    await _save(db, worker)
    equal(await worker.next_job(), None, "the call of a stopped worker")
    equal(await _saves(db, running), 1, "the effects")
    equal(await db.work().next_job(), None, "the call of a later worker")
    equal(await _jobs_done(other), [{"id": waiting, "payload": "waiting", "attempt": 1}], "another client's jobs")


@scenario()
async def table_closed_worker_saves_its_job(stage: Stage) -> None:
    db, other = await stage.tables(), await stage.tables()
    job_id = await _enqueue(db, "running")
    worker = db.work()
    await _job_of(worker)
    await db.step("close")
    await _save(db, worker)
    await _ends_with_its_client(worker)
    equal(await _saves(other, job_id), 1, "the effects")
    equal((await other.call("count"))["count"], 0, "the jobs that are left")


@scenario()
async def table_close_costs_a_job_no_attempt(stage: Stage) -> None:
    """A `perform` that uses the client fails by the close."""
    db, other = await stage.tables(), await stage.tables()
    job_id = await _enqueue(db, "running")
    worker = db.work(attempts=1)
    await _job_of(worker)
    await db.step("close")
    worker.answer("the client is closed")
    await _ends_with_its_client(worker)
    equal(await _jobs_done(other), [{"id": job_id, "payload": "running", "attempt": 1}], "another client's jobs")


@scenario()
async def table_job_error_cannot_forge_log_lines(stage: Stage) -> None:
    log = stage.directory / "warnings"
    db = await (await stage.other_process(log)).tables()
    await _enqueue(db, "")
    worker = db.work(idle_ms=0, attempts=1)
    await _job_of(worker)
    worker.answer("bad address\x1b[2J\x9b\r\nforged line")
    equal(await worker.next_job(), None, "the call of an idle worker")

    async def is_logged() -> bool:
        return b"forged line" in log.read_bytes()

    await until("the error is in the log", is_logged, 15)
    logged = log.read_bytes().decode()
    expect(not re.search(r"[\x1b\x9b\r]|^\s*forged", logged, re.MULTILINE), f"no raw control characters in {logged!r}")


@scenario()
async def table_worker_warns_of_a_dropped_result(stage: Stage) -> None:
    log = stage.directory / "warnings"
    db = await (await stage.other_process(log)).tables()
    cancelled, saved = await _enqueue(db, "cancelled"), await _enqueue(db, "saved")
    worker = db.work(idle_ms=0, lease_ms=NEVER)
    await _job_of(worker)
    await db.call("cancel_job", id=cancelled)
    worker.answer()
    await _job_of(worker)
    await _save(db, worker)
    equal(await worker.next_job(), None, "the call of an idle worker")
    warnings = [line for line in log.read_text().splitlines() if "result is dropped" in line]
    equal([sum(job_id in line for line in warnings) for job_id in (cancelled, saved)], [1, 0], "the warnings for each job")


@scenario()
async def table_stopped_worker_releases_a_late_job(stage: Stage) -> None:
    proxy, db, other = await stage.proxied_tables()
    job_id = await _enqueue(other, "late")
    reply = proxy.trap(WORKER + REPLY, hold)
    worker = db.work(lease_ms=NEVER)
    await reply.first()
    await db.call("stop_workers")
    reply.release()
    equal(await worker.next_job(), None, "the call of a stopped worker")
    equal(await _jobs_done(other), [{"id": job_id, "payload": "late", "attempt": 1}], "another client's jobs")


@scenario(timed=True)
async def table_closed_worker_releases_a_late_job(stage: Stage) -> None:
    """A close waits only briefly for the reply, which here arrives as soon as the worker has sent its Leave."""
    proxy, db, other = await stage.proxied_tables()
    job_id = await _enqueue(other, "late")
    reply = proxy.trap(WORKER + REPLY, hold)

    def release_reply(connection: Connection, leave: Frame) -> None:
        connection.send(leave)
        reply.release()

    worker = db.work(lease_ms=NEVER)
    await reply.first()
    proxy.trap(WORKER, release_reply)
    await db.step("close")
    await _ends_with_its_client(worker)
    equal(await _jobs_done(other), [{"id": job_id, "payload": "late", "attempt": 1}], "another client's jobs")


@scenario()
async def table_worker_outlasts_failed_requests(stage: Stage) -> None:
    """No lease ends, so a job gets on only if the worker repeats its Take, Complete, Fail, Finish and Commit."""
    for trouble in (failure(UNAVAILABLE), failure(STORE), cut):
        proxy, db, other = await stage.proxied_tables()
        await _enqueue(other, "completed")
        traps = [proxy.trap(WORKER, trouble)]
        worker = db.work(lease_ms=NEVER, idle_ms=0, saves=False)
        await _job_of(worker)
        traps.append(proxy.trap(WORKER, trouble))
        worker.answer()
        equal(await worker.next_job(), None, "the call after a Complete")

        job_id = await _enqueue(other, "saved")
        worker = db.work(lease_ms=NEVER, retry_pause_ms=1)
        await _job_of(worker)
        traps.append(proxy.trap(WORKER, trouble))
        worker.answer("not yet")
        equal((await _job_of(worker))["attempt"], 2, "the attempt after a Fail")
        traps.append(proxy.trap(JOB_TRANSACTION, trouble))
        await worker.enter_save()
        await worker.add(job_id, 1, table=f"{db.table}-effects")
        traps.append(proxy.trap((TRANSACTION, EXTENDED_TRANSACTION, JOB_TRANSACTION), trouble))
        await _save(db, worker)
        await _until_empty(other)
        await _stop(db, worker)
        equal([len(trap.caught) for trap in traps], [1] * 5, "the failed requests")
        equal(await _saves(other, job_id), 1, "the effects")


@scenario(timed=True)
async def table_outage_delays_a_stop_by_a_timeout(stage: Stage) -> None:
    proxy, db, other = await stage.proxied_tables(timeout_ms=500)
    await _enqueue(other, "unreported")
    worker = db.work(concurrency=2)
    await _job_of(worker)
    proxy.down = True
    proxy.disconnect()
    worker.answer()
    await asyncio.wait_for(_stop(db, worker), _AT_ONCE_SECONDS)
    equal((await other.call("count"))["count"], 1, "the jobs that are left")


@scenario(timed=True)
async def table_worker_waits_and_stops_at_once(stage: Stage) -> None:
    proxy, db, other = await stage.proxied_tables()
    equal(await _jobs_done(db, idle_ms=1100), [], "the jobs of an empty queue")
    expect(takes(proxy) <= 2, f"an idle worker waits, but it has asked {takes(proxy)} times")

    async def is_waiting() -> bool:
        return takes(proxy) > 0

    proxy.frames.clear()
    worker = db.work(saves=False)
    await until("the worker waits", is_waiting)
    await _enqueue(other, "wakes the worker")
    await asyncio.wait_for(_job_of(worker), _AT_ONCE_SECONDS)
    proxy.frames.clear()
    worker.answer()
    await until("the worker waits again", is_waiting)
    await asyncio.wait_for(_stop(db, worker), _AT_ONCE_SECONDS)
    await _enqueue(other, "later")
    equal([job["attempt"] for job in await _jobs_done(other)], [1], "the attempts at a job after the stop")


@scenario()
async def table_failing_job_has_growing_pauses(stage: Stage) -> None:
    db = await stage.tables()
    job_id = await _enqueue(db, "flaky")
    worker = db.work(retry_pause_ms=100)
    await _job_of(worker)
    for attempt, pause in ((2, 0.1), (3, 0.2), (4, 0.4)):
        failed_at = time.monotonic()
        worker.answer("not yet")
        equal(await _job_of(worker), {"id": job_id, "payload": "flaky", "attempt": attempt}, "the repeated job")
        waited = time.monotonic() - failed_at
        expect(waited > 0.7 * pause, f"about {pause} s before attempt {attempt}, and not {waited:.3f} s")
    await _save(db, worker)
    await _stop(db, worker)
    equal(await _saves(db, job_id), 1, "the effects")


@scenario()
async def table_failing_job_is_given_up(stage: Stage) -> None:
    db = await stage.tables()
    job_id = await _enqueue(db, "poison")
    worker = db.work(attempts=8, retry_pause_ms=1)  # The default pauses would outlast the scenario.
    for attempt in range(1, 8):
        equal((await _job_of(worker))["attempt"], attempt, "the attempt")
        worker.answer("perform fails")
    await _job_of(worker)
    await worker.enter_save()
    await worker.add(job_id, 1, table=f"{db.table}-effects")
    worker.answer("save fails")

    await _until_empty(db)
    (failed,) = (await db.call("failed_jobs"))["jobs"]
    equal((failed["id"], failed["payload"], failed["attempts"]), (job_id, "poison", 8), "the failed job")
    expect("save fails" in failed["error"], f"the last error in {failed['error']!r}")
    rows = (await db.call("scan", table=f"{db.table}.failed"))["entries"]
    equal([value for _, value in rows], ["poison"], "the table of failed jobs")
    equal(await _saves(db, job_id), 0, "the effects")
    log = (await stage.shared.tables()).data.with_suffix(".log")

    async def is_logged() -> bool:
        return db.table in log.read_text()

    await until("the server's log names the queue", is_logged)
    await db.step("close")
    await _ends_with_its_client(worker)


@scenario()
async def table_failed_jobs_are_listed_and_retried(stage: Stage) -> None:
    db = await stage.tables()
    equal((await db.call("failed_jobs"))["jobs"], [], "the failed jobs of a queue that does not exist")
    ids = [await _enqueue(db, payload) for payload in "abc"]
    equal((await db.call("retry_job", id=ids[0]))["found"], False, "the retry of a job that is not given up")
    await _give_up(db)
    failed = (await db.call("failed_jobs"))["jobs"]
    equal([job["id"] for job in failed], ids, "the failed jobs")
    expect(all(f"cannot do {job['payload']}" in job["error"] for job in failed), f"each job's own error in {failed}")
    equal((await db.call("failed_jobs", limit=2))["jobs"], failed[:2], "the first failed jobs")

    tx = await db.run()
    equal((await tx.do("retry_job", id=ids[2]))["found"], True, "a retry that is aborted")
    await fails(tx.end("no funds"), "failed")
    tx = await db.run()
    equal((await tx.do("retry_job", id=ids[0]))["found"], True, "a retry in a transaction")
    await tx.end()
    equal([(await db.call("retry_job", id=ids[1]))["found"] for _ in range(2)], [True, False], "two retries of one job")
    equal([(job["id"], job["attempt"]) for job in await _jobs_done(db)], [(ids[0], 1), (ids[1], 1)], "the retried jobs")
    equal((await db.call("failed_jobs"))["jobs"], failed[2:], "the job that is still given up")
    await fails(db.call("retry_job", id="no ID"), "invalid-argument")


@scenario()
async def table_job_is_cancelled_in_any_state(stage: Stage) -> None:
    db = await stage.tables()
    given_up = await _enqueue(db, "given up")
    await _give_up(db)
    delayed, running = await _enqueue(db, "delayed", delay_ms=NEVER), await _enqueue(db, "running")
    worker = db.work(idle_ms=0)
    await _job_of(worker)

    tx = await db.run()
    equal((await tx.do("cancel_job", id=delayed))["found"], True, "a cancel that is aborted")
    await fails(tx.end("no funds"), "failed")
    tx = await db.run()
    own = (await tx.do("enqueue", payload="own"))["id"]
    equal([(await tx.do("cancel_job", id=each))["found"] for each in (own, delayed)], [True, True], "cancels in a run")
    await tx.end()
    for job_id in (running, given_up):
        equal([(await db.call("cancel_job", id=job_id))["found"] for _ in range(2)], [True, False], "two cancels of one job")
    worker.answer()
    equal(await worker.next_job(), None, "the call after the perform of a cancelled job")
    equal((await db.call("count"))["count"], 0, "the jobs that are left")
    equal((await db.call("failed_jobs"))["jobs"], [], "the failed jobs")
    await fails(db.call("cancel_job", id="no ID"), "invalid-argument")


@scenario(timed=True)
async def table_hung_job_is_abandoned(stage: Stage) -> None:
    """The worker has to repeat the Fail, as it does for any other failure."""
    proxy, db, _ = await stage.proxied_tables()
    hung, healthy = await _enqueue(db, "hung"), await _enqueue(db, "healthy")
    worker = db.work(time_limit_ms=500, attempts=1)
    await _job_of(worker)
    hung_call = worker.current
    proxy.trap(WORKER, failure(STORE))
    equal((await _job_of(worker))["id"], healthy, "the job after the time limit")
    await _save(db, worker)
    await _stop(db, worker)
    (failed,) = (await db.call("failed_jobs"))["jobs"]
    equal(failed["id"], hung, "the failed job")
    expect(re.search("time.?limit", failed["error"], re.IGNORECASE), f"the time limit in {failed['error']!r}")
    worker.current = hung_call
    worker.answer()
    equal([await _saves(db, job_id) for job_id in (hung, healthy)], [0, 1], "the effects")


@scenario(timed=True)
async def table_jobs_of_a_killed_worker_stay_apart(stage: Stage) -> None:
    policy = {"attempts": 3, "retry_pause_ms": 1}  # The first lapse leaves two attempts, which makes a job a suspect.
    db, doomed_stage = await stage.tables(), await stage.other_process()
    ids = {await _enqueue(db, "job") for _ in range(2)}
    doomed = await doomed_stage.tables()
    for _ in ids:
        await _job_of(doomed.work(lease_ms=300, **policy))
    await doomed_stage.adapter.kill()

    worker = db.work(**policy)
    first = await _job_of(worker)
    equal(await _jobs_done(db, idle_ms=700, **policy), [], "the jobs of a process that has a suspect")
    await _save(db, worker)
    second = await _job_of(worker)
    await _save(db, worker)
    await _stop(db, worker)
    equal({(job["id"], job["attempt"]) for job in (first, second)}, {(job_id, 2) for job_id in ids}, "the jobs taken over")
    equal([await _saves(db, job_id) for job_id in ids], [1, 1], "the effects")


@scenario()
async def table_worker_refuses_what_is_no_queue(stage: Stage) -> None:
    db = await stage.tables()
    for key in (["alice"], [integer(1)] * 4):
        await db.call("put", keys=[key], value="no job")
        for refused in (_jobs_done(db), db.call("enqueue", payload="job")):
            error = await fails(refused, "invalid-argument")
            expect("delete that key" in error["message"], f"the way out in {error['message']!r}")
        await db.call("delete", key=key)
    await db.call("enqueue", payload="job")
    await fails(db.call("put", keys=[["alice"]], value="no job"), "invalid-argument")
    equal(len(await _jobs_done(db, attempts=0)), 1, "the jobs after that delete")
    for option in ("lease_ms", "time_limit_ms", "concurrency"):
        await fails(_jobs_done(db, **{option: 0}), "invalid-argument")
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
