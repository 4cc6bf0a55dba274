//! What only the Rust client's worker has: closures that borrow, panics, and its two kinds of threads. The conformance
//! scenarios have the rules that all clients share.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::{Arc, Barrier};
use std::time::Duration;

use seriatim_client::tables::{Job, Selection, Tables, Tx, WorkOptions};
use seriatim_client::{ClientOptions, Error};
use seriatim_kit::wait_until;

use crate::support::Served;

fn open(served: &Served) -> Tables {
    Tables::open(served.address, ClientOptions::default()).unwrap()
}

fn once() -> WorkOptions {
    WorkOptions::default().until_idle(Duration::ZERO).attempts(1)
}

fn payload(job: &Job) -> Result<Vec<u8>, Error> {
    Ok(job.payload.clone())
}

fn save(tx: &Tx, key: &impl AsRef<[u8]>) -> Result<(), Error> {
    tx.put("saved", key, "")
}

fn saved(db: &Tables) -> Vec<String> {
    db.keys(&Selection::table("saved")).unwrap().into_iter().map(|key| String::from_utf8(key).unwrap()).collect()
}

fn errors(db: &Tables) -> Vec<String> {
    db.failed_jobs("queue", usize::MAX).unwrap().into_iter().map(|job| job.error).collect()
}

#[test]
fn work_borrows_and_can_be_stopped_from_perform() {
    let served = Served::start();
    let (db, calls) = (open(&served), Rc::new(Cell::new(0)));
    for key in ["a", "b"] {
        db.enqueue("queue", key).unwrap();
    }
    let refusal = db.work("queue", once().concurrency(2), payload, save).unwrap_err();
    assert!(refusal.to_string().contains("work_on_threads"), "{refusal}");
    let perform = |job: &Job| {
        calls.set(calls.get() + 1);
        db.stop_workers();
        payload(job)
    };
    db.work("queue", WorkOptions::default(), perform, save).unwrap();
    assert_eq!((calls.get(), saved(&db)), (1, vec!["a".to_owned()]));
}

#[test]
fn work_reports_an_overdue_job_and_still_saves_it() {
    let served = Served::start();
    let db = open(&served);
    db.enqueue("queue", "slow").unwrap();
    let perform = |job: &Job| {
        wait_until("the job is given up", || errors(&db).iter().any(|error| error.contains("time limit")));
        payload(job)
    };
    db.work("queue", once().time_limit(Duration::from_millis(20)), perform, save).unwrap();
    assert_eq!((saved(&db), errors(&db)), (vec!["slow".to_owned()], vec![]));
}

#[test]
fn panic_of_save_fails_its_job_and_reaches_the_caller() {
    let served = Served::start();
    let db = open(&served);
    db.enqueue("queue", "a").unwrap();
    let work = || db.work("queue", once(), payload, |tx, key| save(tx, key).map(|()| panic!("in save")));
    assert_eq!(catch_unwind(AssertUnwindSafe(work)).unwrap_err().downcast_ref(), Some(&"in save"));
    assert_eq!((saved(&db), errors(&db)), (vec![], vec!["it panicked: in save".to_owned()]));
}

#[test]
fn panic_on_a_thread_lets_the_other_jobs_finish() {
    let served = Served::start();
    let db = open(&served);
    for key in ["fatal", "healthy"] {
        db.enqueue("queue", key).unwrap();
    }
    let (both_run, reader) = (Arc::new(Barrier::new(2)), db.clone());
    let perform = move |job: &Job| {
        both_run.wait();
        assert!(job.payload != b"fatal", "in perform");
        wait_until("the other job is given up", || !errors(&reader).is_empty());
        payload(job)
    };
    let work = || db.work_on_threads("queue", WorkOptions::default().attempts(1).concurrency(3), perform, save);
    assert_eq!(catch_unwind(AssertUnwindSafe(work)).unwrap_err().downcast_ref(), Some(&"in perform"));
    assert_eq!((saved(&db), errors(&db)), (vec!["healthy".to_owned()], vec!["it panicked: in perform".to_owned()]));
}

#[test]
fn failed_jobs_of_several_pages_keep_their_order() {
    let served = Served::start();
    let db = open(&served);
    let ids = [(); 5].map(|()| db.enqueue_job("queue", vec![7; 600 << 10], Duration::ZERO).unwrap());
    db.work("queue", once(), |_| Err::<(), _>(Error::InvalidCall("no")), |_, ()| Ok(())).unwrap();
    for limit in [0, 3, usize::MAX] {
        let listed = Vec::from_iter(db.failed_jobs("queue", limit).unwrap().into_iter().map(|job| job.id));
        assert_eq!(listed, ids[..limit.min(ids.len())]);
    }
}
