//! Job queues: waiting workers, reports, and what they cost. The simulator tests the rules under faults.

use std::io::Write as _;
use std::num::NonZeroU64;
use std::time::Duration;

use seriatim_core::WritePointer;
use seriatim_kit::{until, wait_until};
use seriatim_kv::{Table, transfer, tuple};
use seriatim_wire::tables::jobs::{
    Fate, GivenUpJob, JobAction, JobStep, Policy, Report, Take, TakenJob, WorkerAction, WorkerAnswer, WorkerCall,
};
use seriatim_wire::tables::replies::Found;
use seriatim_wire::tables::{
    Action, Call, Failure, Filter, Follow, FollowAction, Step, Target, Timing, Watch, Write, Writes,
};

use crate::shared_calls::metered;
use crate::support::{Peer, Served, new};

pub const QUEUE: &str = "tasks";
pub const HOUR_MS: u64 = 3_600_000;

pub fn id(number: u64) -> String {
    format!("{}-0", (1 << 62) + number)
}

pub fn policy(lease_ms: u64, attempts_max: u64) -> Policy {
    Policy { lease_ms: NonZeroU64::new(lease_ms).unwrap(), attempts_max, first_pause_ms: 1 }
}

pub fn take(policy: Policy, wait_ms: u64) -> WorkerCall<'static> {
    WorkerCall { queue: QUEUE, action: WorkerAction::Take(Take { worker: 7, process: 8, policy, wait_ms }) }
}

pub fn job_of(answer: Result<WorkerAnswer, Failure>) -> Option<TakenJob> {
    let Ok(WorkerAnswer::Taken(job)) = answer else { panic!("{answer:?}") };
    job
}

impl Peer {
    pub fn enqueue(&mut self, numbers: std::ops::Range<u64>, delay_ms: u64) {
        let tx = self.enqueue_in(new(), numbers, delay_ms);
        self.commit(tx, &[]).unwrap();
    }

    pub fn enqueue_in(&mut self, target: Target<'_>, numbers: std::ops::Range<u64>, delay_ms: u64) -> WritePointer {
        self.try_enqueue_in(target, numbers, delay_ms).unwrap()
    }

    pub fn try_enqueue_in(
        &mut self,
        target: Target<'_>,
        numbers: std::ops::Range<u64>,
        delay_ms: u64,
    ) -> Result<WritePointer, Failure> {
        let mut bytes = Vec::new();
        for number in numbers {
            Write::put_timed(QUEUE, id(number).as_bytes(), b"payload", Timing::DueAfter(delay_ms), &mut bytes);
        }
        self.write_timed(target, &bytes)
    }

    pub fn write_timed(&mut self, target: Target<'_>, writes: &[u8]) -> Result<WritePointer, Failure> {
        self.send(&Call::Transaction(Step {
            target,
            writes: Writes(writes),
            action: Action::Write,
            is_extended: true,
        }));
        self.answer(Action::Write).map(|(tx, _)| tx)
    }

    pub fn take(&mut self, policy: Policy, wait_ms: u64) -> Option<TakenJob> {
        job_of(self.work(&take(policy, wait_ms)))
    }

    pub fn report(&mut self, job: &TakenJob, report: Report<'_>) -> WorkerAnswer {
        self.work(&WorkerCall { queue: QUEUE, action: WorkerAction::Report(&job.receipt, report) }).unwrap()
    }

    /// Does an action in a transaction of its own.
    pub fn act(&mut self, action: JobAction<'_>) -> Found {
        let step = Action::Job(JobStep { queue: QUEUE, action });
        let (tx, answer) = self.ask(step).unwrap();
        self.commit(tx, &[]).unwrap();
        answer
    }

    pub fn failed_jobs(&mut self) -> Vec<GivenUpJob> {
        let Found::FailedJobs(page) = self.act(JobAction::Failed { cursor: b"", limit: NonZeroU64::MAX }) else {
            panic!("no page")
        };
        page.jobs
    }
}

fn wait_for_pending(served: &Served, requests: u64) {
    wait_until("the requests wait", || served.counts.pending.get() == requests);
}

#[test]
fn waiting_worker_gets_the_job_of_another_server() {
    let first = Served::start();
    let second = Served::of(first.db.clone());
    let (mut worker, request) = (second.connect(), take(policy(HOUR_MS, 0), HOUR_MS));
    // This declares the queue, to which the enqueue could otherwise lose a conflict.
    assert_eq!(worker.take(policy(HOUR_MS, 0), 0), None);
    worker.send_work(&request);
    wait_for_pending(&second, 1);
    first.connect().enqueue(0..1, 0);
    let job = job_of(worker.work_answer(&request)).unwrap();
    assert_eq!((job.id, job.attempt, &job.payload[..]), (id(0), 1, &b"payload"[..]));
}

#[test]
fn leave_ends_waiting_and_later_takes() {
    let served = Served::start();
    let (mut worker, request) = (served.connect(), take(policy(HOUR_MS, 0), HOUR_MS));
    worker.send_work(&request);
    wait_for_pending(&served, 1);
    let left = served.connect().work(&WorkerCall { queue: QUEUE, action: WorkerAction::Leave(7) });
    assert_eq!(left, Ok(WorkerAnswer::Left));
    assert_eq!(job_of(worker.work_answer(&request)), None);
    worker.enqueue(0..1, 0);
    assert_eq!(job_of(worker.work(&request)), None);
}

#[test]
fn job_keeps_its_id_through_failure_retry_and_release() {
    let served = Served::start();
    let (mut peer, policy) = (served.connect(), policy(HOUR_MS, 2));
    peer.enqueue(0..1, 0);
    let first = peer.take(policy, 0).unwrap();
    assert_eq!(peer.report(&first, Report::Fail(policy, "first")), WorkerAnswer::Failed(Fate::RunsAgain(1)));
    let second = peer.take(policy, HOUR_MS).unwrap();
    assert_eq!(peer.report(&first, Report::Fail(policy, "late")), WorkerAnswer::Failed(Fate::Unchanged));
    assert_eq!(peer.report(&second, Report::Fail(policy, "last")), WorkerAnswer::Failed(Fate::GivenUp));
    let failed = peer.failed_jobs().pop().unwrap();
    assert_eq!((failed.id, failed.attempts, &*failed.error), (id(0), 2, "last"));

    assert_eq!([0; 2].map(|_| peer.act(JobAction::Retry(&id(0)))), [true, false].map(Found::JobFound));
    let retried = peer.take(policy, 0).unwrap();
    assert_eq!(peer.report(&retried, Report::Release), WorkerAnswer::Found(true));
    let released = peer.take(policy, 0).unwrap();
    assert_eq!((&released.id, released.attempt), (&id(0), 1));
    assert_eq!(peer.act(JobAction::Cancel(&id(0))), Found::JobFound(true));
    assert_eq!(peer.report(&released, Report::Renew(policy.lease_ms)), WorkerAnswer::Found(false));
    assert_eq!(peer.act(JobAction::Finish(&released.receipt)), Found::JobFound(false));
}

#[test]
fn renewal_does_not_conflict_with_the_save() {
    let served = Served::start();
    let (mut peer, policy) = (served.connect(), policy(HOUR_MS, 0));
    peer.enqueue(0..1, 0);
    let job = peer.take(policy, 0).unwrap();
    let finish = Action::Job(JobStep { queue: QUEUE, action: JobAction::Finish(&job.receipt) });
    let (tx, _) = peer.ask(finish).unwrap();
    assert_eq!(peer.report(&job, Report::Renew(policy.lease_ms)), WorkerAnswer::Found(true));
    peer.commit(tx, &[Write::Put("effects", b"", b"")]).unwrap();
    assert_eq!(peer.report(&job, Report::Complete), WorkerAnswer::Found(false));
}

#[test]
fn backlog_beyond_the_head_comes_in_order_then_costs_nothing() {
    const JOBS: u64 = 4_500;
    let (meter, db) = metered();
    let served = Served::of(db);
    let (mut peer, request) = (served.connect(), take(policy(HOUR_MS, 0), 0));
    assert_eq!(job_of(peer.work(&request)), None);
    let _open_snapshot = peer.begin(&[]);
    peer.enqueue(0..JOBS / 2, 0);
    peer.enqueue(JOBS / 2..JOBS, 0);
    for first in (0..JOBS).step_by(100) {
        (0..100).for_each(|_| peer.send_work(&request));
        let mut jobs = Vec::from_iter((0..100).map(|_| job_of(peer.work_answer(&request)).unwrap()));
        jobs.sort_by(|one, other| one.id.cmp(&other.id));
        assert!(jobs.iter().map(|job| job.id.clone()).eq((first..first + 100).map(id)), "from {first}");
        for job in &jobs {
            peer.send_work(&WorkerCall { queue: QUEUE, action: WorkerAction::Report(&job.receipt, Report::Complete) });
        }
        (0..100).for_each(|_| assert_eq!(peer.receive().unwrap(), [0, 1]));
    }
    assert_eq!(job_of(peer.work(&request)), None);
    let (job, [_, scans]) = meter.during(|| job_of(peer.work(&request)));
    assert_eq!((job, scans), (None, 0));
}

#[test]
fn delay_counts_from_the_enqueue_in_an_old_transaction() {
    const AGE_MS: u64 = 50;
    let served = Served::start();
    let mut peer = served.connect();
    peer.send_step(new(), &[], Action::Write);
    let (tx, _) = peer.answer(Action::Write).unwrap();
    std::thread::sleep(Duration::from_millis(AGE_MS));
    peer.enqueue_in(Target::Open(tx), 0..1, HOUR_MS);
    peer.commit(tx, &[]).unwrap();
    let keys = served.db.run(|tx| tx.scan(&Table::new(QUEUE), ..)?.collect::<Result<Vec<_>, _>>()).unwrap();
    let (due_ms, ..): (u64, u64, u32, u64) = tuple::unpack(&keys[0].key).unwrap();
    assert!(due_ms >= tx.ms_since_epoch() + AGE_MS + HOUR_MS, "{due_ms} for {tx}");
}

#[test]
fn job_that_commits_during_a_change_of_kind_does_not_expire() {
    let served = Served::start();
    let mut peer = served.connect();
    served.db.create_table(&Table::new(QUEUE)).unwrap();
    let tx = peer.enqueue_in(new(), 0..1, 0);
    let expiring = Table::new(QUEUE).with_time_to_live(Duration::from_millis(1));
    let (committed, altered) = std::thread::scope(|scope| {
        let altering = scope.spawn(|| served.db.alter_table(&expiring));
        wait_until("the kind changes", || served.db.tables().unwrap() != [Table::new(QUEUE)]);
        (peer.commit(tx, &[]), altering.join().unwrap())
    });
    assert_ne!(committed.is_ok(), altered.is_ok(), "{committed:?} {altered:?}");
    assert!(committed.is_err() || peer.take(policy(HOUR_MS, 0), 0).is_some());
}

#[test]
fn job_whose_record_names_another_key_can_be_cancelled() {
    let served = Served::start();
    let mut peer = served.connect();
    peer.enqueue(0..1, 0);
    let key = peer.take(policy(HOUR_MS, 0), 0).unwrap().receipt;
    let moved = tuple::pack((9_000_000_000_000_u64, 1_u64 << 62, 0, 2));
    let table = Table::new(QUEUE);
    served.db.run(|tx| tx.delete(&table, &key).and_then(|()| tx.put(&table, &moved, b"payload"))).unwrap();
    assert_eq!(peer.act(JobAction::Cancel(&id(0))), Found::JobFound(true));
    assert_eq!(served.db.run(|tx| tx.get(&Table::new(QUEUE), &moved)).unwrap(), None);
}

#[test]
fn emptied_queue_frees_the_process_of_its_suspect() {
    let served = Served::start();
    let mut peer = served.connect();
    peer.enqueue(0..1, 0);
    for lease_ms in [1, 1, HOUR_MS] {
        until("the job is due", || peer.take(policy(lease_ms, 3), HOUR_MS));
    }
    served.db.empty_table(QUEUE).unwrap();
    peer.enqueue(1..2, 0);
    assert_eq!(peer.take(policy(HOUR_MS, 3), 0).map(|job| job.id), Some(id(1)));
}

#[test]
fn queue_with_the_name_of_a_failed_table_keeps_its_jobs() {
    const OWN: &str = "tasks.failed";
    let served = Served::start();
    let (mut peer, own) = (served.connect(), Table::new(OWN));
    let waiting = tuple::pack((1_790_000_000_000_u64, 1_790_000_000_000_u64 << 22, 0, 0));
    served.db.run(|tx| tx.put(&own, &waiting, b"")).unwrap();
    assert!(peer.failed_jobs().is_empty());
    job_of(peer.work(&WorkerCall { queue: OWN, ..take(policy(HOUR_MS, 0), 0) })).unwrap();
    peer.enqueue(0..1, 0);
    assert!(peer.failed_jobs().is_empty());
    let has_moved = served.db.run(|tx| {
        let jobs = transfer::JobTable::of(tx, &own)?.unwrap().jobs(tx, &[&waiting])?;
        Ok(jobs[0].as_ref().unwrap().has_moved())
    });
    assert!(has_moved.unwrap());
    assert!(served.db.alter_table(&Table::new(OWN).with_time_to_live(Duration::from_secs(1))).is_err());
}

fn watch(seen: Option<&[u8]>) -> Call<'_> {
    let action = FollowAction::Watch(Watch { table: "t", key: b"k", seen, wait_ms: HOUR_MS });
    Call::Follow(Follow { holder: "", cursor: b"", filter: Some(Filter::default()), action })
}

#[test]
fn waiting_watches_and_takes_leave_room_for_a_write() {
    const EACH: u64 = 8_200;
    let served = Served::start();
    let mut peer = served.connect();
    let mut out = Vec::new();
    for _ in 0..EACH {
        let watch = watch(None);
        let mut frame = watch.op().request(&mut out, 3);
        watch.put(frame.body());
        frame.finish();
        peer.send_work(&take(policy(1, 0), HOUR_MS));
    }
    peer.stream.write_all(&out).unwrap();
    peer.write(&[Write::Put("other", b"", b"")]).unwrap();
}

#[test]
fn watches_beyond_their_share_are_told_the_way_out() {
    let served = Served::limited(|limits| limits.buffer_bytes_max = 1 << 20);
    let mut peer = served.connect();
    let value = vec![7; 300 << 10];
    peer.write(&[Write::Put("t", b"k", &value)]).unwrap();
    let watch = watch(Some(&value));
    (0..2).for_each(|_| peer.send(&watch));
    assert!(String::from_utf8_lossy(&peer.receive().unwrap()).contains("buffer-mb"));
    peer.enqueue(0..1, 0);
    assert!(peer.take(policy(HOUR_MS, 0), 0).is_some());
}
