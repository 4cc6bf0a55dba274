//! The calls that a store gets while it has no work, counted on a clock that the test moves.

use std::sync::Arc;
use std::time::Duration;

use seriatim_core::{CommitNumber, WritePointer};
use seriatim_kv::replication::{Io, Replicator, Settings, ready};
use seriatim_kv::store::partitions::{Query, Read};
use seriatim_kv::{Coordinator, Table};

use crate::shared::observer::{HOUR, Observer};
use crate::support::accounts::set;
use crate::support::{name, version_count};

fn ranges_in(calls: &[Vec<Read>]) -> usize {
    calls.iter().flatten().filter(|read| matches!(read.query, Query::Range { .. })).count()
}

#[test]
fn idle_store_is_read_twice_an_hour_until_a_commit() {
    let (observer, db) = Observer::start();
    set(&observer.other_process(), 1).unwrap();
    observer.maintain_for(&db, HOUR);
    let calls = observer.maintain_for(&db, HOUR);
    assert_eq!((calls.len(), ranges_in(&calls)), (2, 0));

    set(&observer.other_process(), 2).unwrap();
    observer.maintain_for(&db, 10);
    assert_eq!(version_count(&observer.node), 60, "the new versions have replaced the old ones");
    assert!(observer.other_process().feed_report().unwrap().is_sound());
}

#[test]
fn committer_without_threads_collects_only_briefly() {
    let (observer, _) = Observer::start();
    (0..4).for_each(|coins| set(&observer.other_process(), coins).unwrap());
    let settings = Settings { step_rows: 2, backlog_bytes: 1, ..Settings::default() };
    let db = ready(Replicator::open(&observer, &[name("a")], None, settings)).unwrap().unwrap();
    // The process counts these bytes as its backlog, although they are no entry.
    db.note_commit(&ready(observer.snapshot()).unwrap(), WritePointer(0), CommitNumber(0), &[0xff; 100]);
    observer.removal_time.set(Duration::from_secs(1));
    ready(db.relieve(&observer)).unwrap();
    assert!((1..=2).contains(&observer.now.get().as_secs()), "the commit has waited for {:?}", observer.now);
    observer.maintain_for(&db, 30);
    assert_eq!(version_count(&observer.node), 60);
}

#[test]
fn clean_bound_is_reported_without_invalid_transactions() {
    let (observer, db) = Observer::start();
    set(&observer.other_process(), 1).unwrap();
    observer.pass_at_sequencer(HOUR);
    observer.maintain_for(&db, HOUR);
    let clean = Coordinator::clean_bound(&*observer.sequencer).unwrap().clean;
    assert!(clean > WritePointer(0));
    assert_eq!(observer.reports.take(), [clean]);
}

#[test]
fn idle_store_that_is_wiped_is_noticed_in_half_an_hour() {
    let (observer, db) = Observer::start();
    set(&observer.other_process(), 1).unwrap();
    observer.maintain_for(&db, 2 * HOUR);
    observer.node.replace(Arc::default());
    observer.now.set(observer.now.get() + Duration::from_secs(HOUR / 2));
    assert!(ready(db.maintain(&observer)).unwrap_err().mismatch().is_some());
}

#[test]
fn expiring_tables_are_read_only_when_values_expire() {
    let (observer, db) = Observer::start();
    let expiring = |number| Table::new(&format!("t{number}")).with_time_to_live(Duration::from_secs(HOUR));
    observer.other_process().run(|tx| (0..20).try_for_each(|number| tx.put(&expiring(number), b"k", b""))).unwrap();
    observer.maintain_for(&db, 30);
    observer.pass_at_sequencer(HOUR / 2);
    assert_eq!(ranges_in(&observer.maintain_for(&db, 30)), 0);

    // The table kinds, and in each of the two partitions the ordinary records and the first one that is left.
    set(&observer.other_process(), 1).unwrap();
    assert_eq!(ranges_in(&observer.maintain_for(&db, 30)), 1 + 2 * 2);
    assert_eq!(version_count(&observer.node), 60 + 20);

    observer.pass_at_sequencer(HOUR);
    observer.maintain_for(&db, 10);
    assert_eq!(version_count(&observer.node), 60);
}
