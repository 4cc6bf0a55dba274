//! A queue is a kind of table: jobs and an application's rows never mix, and stored jobs are adopted.

use std::num::NonZeroU64;
use std::time::Duration;

use seriatim_kv::{Table, tuple};
use seriatim_wire::tables::jobs::{JobAction, JobStep, WorkerCall};
use seriatim_wire::tables::replies::Found;
use seriatim_wire::tables::{Action, Failure, FailureKind, Target, Timing, Write};

use crate::jobs::{HOUR_MS, QUEUE, id, job_of, policy, take};
use crate::support::{Peer, Served, new};

const ROW: Write<'_> = Write::Put(QUEUE, b"17", b"2 apples");
/// A time in 2026.
const PAST_MS: u64 = 1_790_000_000_000;

#[track_caller]
fn assert_invalid<T: std::fmt::Debug>(result: Result<T, Failure>, way_out: &str) {
    let failure = result.unwrap_err();
    assert!(failure.kind == FailureKind::Invalid && failure.message.contains(way_out), "{failure:?}");
}

fn keys(served: &Served) -> Vec<Vec<u8>> {
    served.db.run(|tx| tx.scan(&Table::new(QUEUE), ..)?.map(|entry| Ok(entry?.key)).collect()).unwrap()
}

/// Stores rows without any check.
fn store(served: &Served, table: &str, keys: &[Vec<u8>]) {
    served.db.run(|tx| keys.iter().try_for_each(|key| tx.put(&Table::new(table), key, b"payload"))).unwrap();
}

/// The key of a job whose ID a client has chosen, and that ID.
fn stored_job(index: u32, attempts: u64) -> (Vec<u8>, String) {
    (tuple::pack((PAST_MS + attempts, PAST_MS << 22, index, attempts)), format!("{}-{index}", PAST_MS << 22))
}

fn taken_ids(peer: &mut Peer) -> Vec<String> {
    Vec::from_iter(std::iter::from_fn(|| peer.take(policy(HOUR_MS, 0), 0)).map(|job| job.id))
}

#[test]
fn failed_jobs_never_reach_the_workers_of_another_queue() {
    let served = Served::start();
    let mut peer = served.connect();
    let other = WorkerCall { queue: "tasks.failed", ..take(policy(HOUR_MS, 0), 0) };
    assert_eq!(job_of(peer.work(&other)), None);
    assert_invalid(peer.work(&take(policy(HOUR_MS, 1), 0)), "another name");
    peer.enqueue(0..1, 0);
    assert_invalid(peer.work(&take(policy(HOUR_MS, 1), 0)), "another name");
    assert_eq!(taken_ids(&mut peer), [id(0)]);
}

#[test]
fn queue_takes_no_put_at_any_server_until_it_is_dropped() {
    let declarations: [fn(&mut Peer); 2] =
        [|peer| peer.enqueue(0..1, 0), |peer| assert_eq!(peer.take(policy(HOUR_MS, 0), 0), None)];
    for declare in declarations {
        let first = Served::start();
        let mut peer = first.connect();
        declare(&mut peer);
        let mut expiring = Vec::new();
        Write::put_timed(QUEUE, b"17", b"", Timing::ExpiresAfter(NonZeroU64::MAX), &mut expiring);
        assert_invalid(peer.write_timed(new(), &expiring), "is a queue");
        assert_invalid(peer.write(&[ROW]), "is a queue");
        first.db.empty_table(QUEUE).unwrap();
        assert_invalid(peer.write(&[ROW]), "is a queue");
        let refusal = first.db.alter_table(&Table::new(QUEUE).with_time_to_live(Duration::from_secs(1))).unwrap_err();
        assert!(refusal.to_string().contains("drop the table"), "{refusal}");

        first.db.drop_table(QUEUE).unwrap();
        for _ in 0..2 {
            peer.write(&[ROW]).unwrap();
        }
        assert_eq!(keys(&first), [b"17"]);
    }
}

#[test]
fn server_that_starts_later_knows_the_queue() {
    let (store, sequencer) = (std::sync::Arc::new(seriatim_kv::MemoryStore::new()), crate::support::sequencer());
    let start = || Served::of(crate::support::logged(store.clone(), sequencer.clone()));
    let (first, earlier) = (start(), start());
    first.db.create_table(&Table::new(QUEUE)).unwrap();
    first.connect().enqueue(0..1, 0);
    for served in [earlier, start()] {
        assert_invalid(served.connect().write(&[ROW]), "is a queue");
    }
}

#[test]
fn table_with_a_row_of_an_application_becomes_no_queue() {
    let like_a_job = tuple::pack((1_700_000_000_000_u64, 1_234_567_890_123_456_789_u64, 3, 1));
    let due_before_its_enqueue = tuple::pack((1_700_000_000_000_u64, PAST_MS * 1_000_000, 3, 1));
    for key in [b"17".to_vec(), like_a_job, due_before_its_enqueue] {
        let served = Served::start();
        let mut peer = served.connect();
        peer.write(&[Write::Put(QUEUE, &key, b"signed up")]).unwrap();
        assert_invalid(peer.try_enqueue_in(new(), 0..1, 0), "a table of its own");
        assert_invalid(peer.work(&take(policy(HOUR_MS, 0), 0)), "a table of its own");
        let action = JobAction::Cancel("1234567890123456789-3");
        let cancel = Action::Job(JobStep { queue: QUEUE, action });
        assert_invalid(peer.ask(cancel), "a table of its own");
        peer.write(&[Write::Put(QUEUE, &key, b"signed out")]).unwrap();
        assert_eq!(keys(&served), [key]);
    }
}

#[test]
fn one_transaction_cannot_put_and_enqueue() {
    let served = Served::start();
    let mut peer = served.connect();
    let tx = peer.begin(&[ROW]);
    assert_invalid(peer.try_enqueue_in(Target::Open(tx), 0..1, 0), "is a queue");
    let tx = peer.enqueue_in(new(), 0..1, 0);
    assert_invalid(peer.commit(tx, &[ROW]), "is a queue");
    // Neither transaction has declared the queue.
    peer.write(&[ROW]).unwrap();
}

#[test]
fn of_a_put_and_the_first_enqueue_only_the_first_commits() {
    for (exists, is_put_first) in [(false, false), (false, true), (true, false), (true, true)] {
        let served = Served::start();
        let mut peer = served.connect();
        if exists {
            served.db.create_table(&Table::new(QUEUE)).unwrap();
        }
        let (put, enqueue) = (peer.begin(&[ROW]), peer.enqueue_in(new(), 0..1, 0));
        let (first, second) = if is_put_first { (put, enqueue) } else { (enqueue, put) };
        peer.commit(first, &[]).unwrap();
        assert!(peer.commit(second, &[]).unwrap_err().is_retryable);
        assert_eq!(Vec::from_iter(keys(&served).iter().map(|key| key == b"17")), [is_put_first]);
    }
}

#[test]
fn stored_jobs_get_records_in_pages() {
    const JOBS: u32 = 2_500;
    let served = Served::start();
    let mut peer = served.connect();
    store(&served, QUEUE, &Vec::from_iter((0..JOBS).map(|index| stored_job(index, 0).0)));
    store(&served, "tasks.failed", &[stored_job(JOBS, 3).0]);
    peer.enqueue(0..1, 0);
    // A cancel finds the ID of a client only by its record.
    for index in [0, 1_500, JOBS - 1, JOBS] {
        assert_eq!(peer.act(JobAction::Cancel(&stored_job(index, 0).1)), Found::JobFound(true), "{index}");
    }
    assert_eq!(keys(&served).len() as u32, JOBS - 3 + 1);
    assert_invalid(peer.write(&[ROW]), "is a queue");
}

#[test]
fn job_that_two_imports_have_stored_is_delivered_once() {
    let served = Served::start();
    store(&served, QUEUE, &[stored_job(0, 0).0, stored_job(0, 1).0, stored_job(1, 0).0]);
    store(&served, "tasks.failed", &[stored_job(1, 2).0]);
    let mut peer = served.connect();
    assert_eq!(taken_ids(&mut peer), [0, 1].map(|index| stored_job(index, 0).1));
    assert_eq!(peer.failed_jobs(), []);
}

#[test]
fn record_of_an_import_proves_a_job_with_any_id() {
    let served = Served::start();
    store(&served, QUEUE, &[tuple::pack((PAST_MS, 1_u64 << 62, 0, 0))]);
    let record_key = [&[0xff], &tuple::pack((QUEUE, 1_u64 << 62, 0, 0))[..]].concat();
    let record = tuple::pack((PAST_MS, 0, 4, 0, 0, ""));
    served.db.run(|tx| tx.put(&Table::new("seriatim.consumer_sums"), &record_key, &record)).unwrap();
    assert!(served.db.alter_table(&Table::new(QUEUE).with_adds()).is_err());
    assert_eq!(taken_ids(&mut served.connect()), [id(0)]);
}

#[test]
fn marked_queue_serves_its_jobs_without_records() {
    let served = Served::start();
    let mut peer = served.connect();
    assert_eq!(job_of(peer.work(&take(policy(HOUR_MS, 0), 0))), None);
    let pointer = PAST_MS * 1_000_000;
    let [failed, due, cancelled] = [0_u32, 1, 2].map(|index| tuple::pack((PAST_MS, pointer, index, 3)));
    store(&served, "tasks.failed", &[failed]);
    store(&served, QUEUE, &[due, cancelled]);
    let listed = peer.failed_jobs().pop().unwrap();
    assert_eq!(peer.act(JobAction::Retry(&listed.id)), Found::JobFound(true));
    assert_eq!(peer.act(JobAction::Cancel(&format!("{pointer}-2"))), Found::JobFound(true));
    assert_eq!(taken_ids(&mut peer), [format!("{pointer}-1"), format!("{pointer}-0")]);
}

fn store_mark(served: &Served, value: &[u8]) {
    let key = [&[0xff], &tuple::pack((QUEUE,))[..]].concat();
    served.db.run(|tx| tx.put(&Table::new("seriatim.consumer_sums"), &key, value)).unwrap();
}

#[test]
fn mark_that_has_outlived_its_table_makes_no_queue() {
    for value in [&[][..], &[1]] {
        let served = Served::start();
        store_mark(&served, value);
        let mut peer = served.connect();
        for _ in 0..2 {
            peer.write(&[ROW]).unwrap();
        }
    }
}

#[test]
fn table_that_has_once_had_workers_takes_puts_until_they_return() {
    let served = Served::start();
    let late_stray = tuple::pack((u64::MAX,));
    store(&served, QUEUE, &[stored_job(0, 0).0, late_stray.clone()]);
    store_mark(&served, b"");
    let mut peer = served.connect();
    peer.write(&[Write::Put(QUEUE, &late_stray, b"changed")]).unwrap();
    assert_eq!(taken_ids(&mut peer), [stored_job(0, 0).1]);
    assert_invalid(peer.write(&[ROW]), "is a queue");
}

#[test]
fn cancel_that_adopts_the_table_finds_its_job() {
    let served = Served::start();
    store(&served, QUEUE, &[stored_job(0, 0).0, stored_job(1, 0).0]);
    let mut peer = served.connect();
    let id = stored_job(0, 0).1;
    let (tx, found) = peer.ask(Action::Job(JobStep { queue: QUEUE, action: JobAction::Cancel(&id) })).unwrap();
    assert_eq!(found, Found::JobFound(true));
    // The adoption has written the job's record since the snapshot.
    assert!(peer.commit(tx, &[]).unwrap_err().is_retryable);
    assert_eq!(peer.act(JobAction::Cancel(&id)), Found::JobFound(true));
    assert_eq!(taken_ids(&mut peer), [stored_job(1, 0).1]);
}

#[test]
fn jobs_that_wait_for_their_adoption_get_no_time_to_live() {
    let served = Served::start();
    store(&served, QUEUE, &[stored_job(0, 0).0]);
    let refusal = served.db.alter_table(&Table::new(QUEUE).with_time_to_live(Duration::from_secs(1))).unwrap_err();
    assert!(refusal.to_string().contains("is a queue"), "{refusal}");
}
