//! Over the sequencers that ship: embedded in memory, embedded on disk, and a server behind a connection.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::feed::{FeedError, FeedId, FeedPosition, FeedReply, FeedRequest, Follow, Timeline};
use seriatim_kv::core::{
    BeginOptions, ChangeId, ChangeSet, CommitError, CommitNumber, InvalidCause, Status, WritePointer,
};
use seriatim_kv::{Coordinator, Db, Error, MemoryStore, RetryPolicy, RunOptions, StoreName, Table, WritesFailure};
use seriatim_net::{Embedded, Options};

use crate::support::serving::{Serving, embedded, small};
use crate::support::{last_error, number, once, version_count, versions_after_catch_up};

const THREADS: u64 = 4;
const ROUNDS: u64 = 50;

/// Snapshots expire after 20 ms, and there is no allowance for delayed writes.
fn forgetful() -> Options {
    Options { snapshot_age_ms: 20, write_delay_ms: 0, ..small() }
}

/// Many threads add to one counter; none of it may be lost, and a refused attempt leaves nothing in the store.
fn count_together(db: &Db, store: &MemoryStore) {
    let table = Table::new("counters");
    let retry = RetryPolicy { attempts_max: 10_000, ..RetryPolicy::default() };
    db.init_logged().unwrap();
    // On a busy machine, a database would otherwise begin to overwrite the versions that are counted.
    let _keeps_versions = db.snapshot().unwrap();
    thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                for _ in 0..ROUNDS {
                    let add_one = |tx: &mut seriatim_kv::Tx<'_>| {
                        let n = number(tx.get(&table, b"n")?);
                        tx.put(&table, b"n", &(n + 1).to_le_bytes())
                    };
                    let done = db.run_with(RunOptions { retry, ..RunOptions::default() }, add_one).unwrap();
                    // Every later snapshot includes an acknowledged commit.
                    assert!(db.snapshot().unwrap().snapshot().csn >= done.csn.unwrap());
                }
            });
        }
    });
    let total = number(db.snapshot().unwrap().get(&table, b"n").unwrap());
    assert_eq!((total, versions_after_catch_up(db, store) as u64), (THREADS * ROUNDS, THREADS * ROUNDS));
}

fn check_conflict_names_key_and_aborts(db: &Db, coordinator: &impl Coordinator) {
    let table = Table::new("t");
    let mut loser = None;
    let refused = db.run_with(once(), |tx| {
        loser = Some(tx.write_pointer());
        db.run(|other| other.put(&table, b"k", b"theirs"))?;
        tx.put(&table, b"k", b"mine")
    });
    assert!(matches!(last_error(refused), Error::Conflict { key, winner: Some(_), .. } if key == b"k"));
    seriatim_kit::wait_until("the loser is aborted", || coordinator.settle(loser.unwrap()).unwrap() == Status::Aborted);
    assert_eq!(db.snapshot().unwrap().get(&table, b"k").unwrap().as_deref(), Some(&b"theirs"[..]));
}

/// Cleans until each key has one version and no transaction is invalid. The bounds advance as snapshots and write
/// deadlines expire.
fn clean_all(coordinator: impl Coordinator + Clone) {
    let store = Arc::new(MemoryStore::new());
    let db = Db::new(store.clone(), coordinator.clone());
    let (table, name) = (Table::new("t"), StoreName::new("t").unwrap());
    for value in [b"1", b"2", b"3"] {
        db.run(|tx| tx.put(&table, b"a", value)).unwrap();
    }
    let dead = coordinator.begin(BeginOptions { timeout_ms: Some(1_000), ..BeginOptions::default() }).unwrap().tx;
    assert!(matches!(coordinator.settle(dead).unwrap(), Status::Invalid(_)));
    seriatim_kit::wait_until("one version and no invalid transaction are left", || {
        // On a busy machine, a snapshot may be older than the sequencer's short snapshot age when it arrives.
        let is_forgotten = db.clean(&name).is_ok() && coordinator.snapshot().is_ok_and(|it| it.invalid.is_empty());
        assert_eq!(db.run(|tx| tx.get(&table, b"a")).unwrap().as_deref(), Some(&b"3"[..]));
        is_forgotten && version_count(&store) == 1
    });
}

#[test]
fn a_store_is_cleaned_over_an_embedded_sequencer() {
    clean_all(Embedded::in_memory(&forgetful()).unwrap());
}

#[test]
fn a_store_is_cleaned_over_a_server() {
    clean_all(Serving::with(forgetful()).client());
}

/// Past the maximum snapshot age, reads are valid only if the transaction stayed open. Otherwise their versions may
/// have been collected.
#[test]
fn read_after_snapshot_expiry_fails() {
    let sequencer = Embedded::in_memory(&forgetful()).unwrap();
    let db = Db::new(MemoryStore::new(), sequencer.clone()).independent();
    let table = Table::new("t");
    for key in 0..1_000_u64 {
        db.run(|tx| tx.put(&table, &key.to_be_bytes(), b"v")).unwrap();
    }
    let grown_old = |since: Instant| {
        while since.elapsed() <= Duration::from_millis(20) {
            thread::yield_now();
        }
    };
    let taken = Instant::now();
    let view = db.snapshot().unwrap();
    let mut scan = view.scan(&table, ..).unwrap();
    let first = scan.next().unwrap();
    grown_old(taken);
    assert!(matches!(view.get(&table, b"k"), Err(Error::SnapshotTooOld { max_ms: 20, .. })));
    let rest = scan.find(|entry| entry.is_err()).map(Result::unwrap_err);
    assert!(first.is_err() || matches!(rest, Some(Error::SnapshotTooOld { .. })), "{rest:?}");

    let read = |timeout_ms: u64, wait: &dyn Fn(WritePointer)| {
        let options = RunOptions { timeout_ms: Some(timeout_ms), ..once() };
        db.run_with(options, |tx| {
            let value = tx.get(&table, &[0; 8])?;
            wait(tx.write_pointer());
            Ok(value)
        })
    };
    // Open all the while.
    assert!(read(60_000, &|_| grown_old(Instant::now())).unwrap().value.is_some());
    // Ended by another client, or expired.
    let ended = read(60_000, &|tx| {
        assert!(matches!(sequencer.settle(tx).unwrap(), Status::Invalid(InvalidCause::Settled)));
        grown_old(Instant::now());
    });
    assert!(matches!(last_error(ended), Error::Invalidated { cause: InvalidCause::Settled, .. }));
    match last_error(read(1, &|_| grown_old(Instant::now()))) {
        Error::Refused(CommitError::Expired { .. }) | Error::Invalidated { cause: InvalidCause::Expired, .. } => {}
        other => panic!("{other}"),
    }
}

#[test]
fn embedded_sequencer_loses_no_increment() {
    let sequencer = embedded();
    let store = Arc::new(MemoryStore::new());
    let db = Db::new(store.clone(), sequencer.clone()).independent();
    count_together(&db, &store);
    check_conflict_names_key_and_aborts(&db, &sequencer);
}

#[test]
fn shared_client_loses_no_increment() {
    let mut serving = Serving::start();
    let client = serving.client();
    let store = Arc::new(MemoryStore::new());
    let db = Db::new(store.clone(), client.clone()).independent();
    count_together(&db, &store);
    check_conflict_names_key_and_aborts(&db, &client);
    serving.stop();
    let error = db.run_with(once(), |_| Ok(()));
    let error = error.unwrap_err();
    assert!(error.is_retryable() && matches!(error, Error::RetriesExhausted { .. }), "{error}");
}

#[cfg(feature = "fjall")]
#[test]
fn a_database_in_a_directory_keeps_what_it_acknowledged() {
    let directory = tempfile::tempdir().unwrap();
    let table = Table::new("t");
    let mut last = None;
    for round in 0..3_u64 {
        let db = Db::open(&directory).unwrap().independent();
        let done = db.run_with(RunOptions::default(), |tx| {
            assert_eq!(number(tx.get(&table, b"n")?), round);
            tx.put(&table, b"n", &(round + 1).to_le_bytes())
        });
        let done = done.unwrap();
        assert!(last < Some(done.tx), "write pointers only grow");
        last = Some(done.tx);
        assert_eq!(done.csn.unwrap().0, round + 1);
    }
}

#[test]
fn in_memory_database_commits_and_reads() {
    let db = Db::in_memory().unwrap().independent();
    let table = db.table("t");
    db.run(|tx| tx.put(&table, b"k", b"v")).unwrap();
    assert_eq!(db.snapshot().unwrap().get(&table, b"k").unwrap().as_deref(), Some(&b"v"[..]));
}

/// After that age, the view's versions may be collected.
#[test]
fn view_expires_at_the_sequencers_snapshot_age() {
    let mut options = small();
    options.snapshot_age_ms = 100;
    let serving = Serving::with(options.clone());
    let embedded = Embedded::in_memory(&options).unwrap();
    for db in [Db::new(MemoryStore::new(), serving.client()), Db::new(MemoryStore::new(), embedded)] {
        db.init_logged().unwrap();
        let view = db.snapshot().unwrap();
        // The default would be a minute.
        let taken = Instant::now();
        let late = std::iter::repeat_with(|| view.get(&Table::new("t"), b"k")).find_map(Result::err).unwrap();
        assert!(matches!(late, Error::SnapshotTooOld { max_ms: 100, .. }), "{late}");
        assert!(late.is_retryable() && taken.elapsed() < Duration::from_secs(60));
    }
}

#[test]
fn small_segments_take_large_writes_with_many_change_ids() {
    let (mut options, feed) = (small(), FeedId(7));
    (options.log.segment_bytes, options.log.group_bytes_max) = (seriatim_wal::SEGMENT_BYTES_MIN, 4096);
    let sequencer = Embedded::in_memory(&options).unwrap();
    sequencer.feed(FeedRequest::Create { feed, stores: vec![StoreName::new("bern").unwrap()] }).unwrap();
    let tx = Coordinator::begin(&sequencer, BeginOptions::default()).unwrap().tx;
    let too_large = sequencer.feed(FeedRequest::Stage { tx, feed, index: 0, bytes: vec![0; 1 << 20] });
    let Err(seriatim_net::EmbeddedError::Refused(FeedError::OverLimit { max, .. })) = too_large else { panic!() };
    // The last of 20 full pieces does not fit beside the change IDs.
    let writes: Vec<u8> = (0..20 * max).map(|place| (place % 251) as u8).collect();
    let changes = ChangeSet { writes: (0..100).map(|key| ChangeId::of(&[key])).collect(), ..ChangeSet::default() };
    sequencer.feed(FeedRequest::Stage { tx, feed, index: 0, bytes: writes[..max as usize].to_vec() }).unwrap();
    let commit = |writes| Coordinator::commit_to_feed(&sequencer, tx, &changes, feed, writes, None);
    assert!(matches!(commit(&writes[1..]), Err(WritesFailure::Feed(FeedError::OtherPiece { index: 0, .. }))));
    commit(&writes).unwrap();

    let after = Some(FeedPosition { timeline: Timeline(feed.0), csn: CommitNumber(0) });
    let follow = Follow { feed, after, skip: 0, needs: None, wait_ms: 0, bytes_max: u32::MAX };
    let Ok(FeedReply::Page(page)) = sequencer.feed(FeedRequest::Follow(follow)) else { panic!("no page") };
    assert_eq!(page.pieces.len(), 21);
    assert!(page.pieces.into_iter().flat_map(|piece| piece.bytes).eq(writes));
}
