//! The embedded sequencer. Unlike in a server, its callers block and take turns as log writer.

use std::sync::Barrier;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use crate::common::{change_set, many_keys, small};
use seriatim_core::{BeginError, BeginOptions, CommitError, Full, HotId, Status, StoreName, WritePointer};
use seriatim_net::{Embedded, EmbeddedError, Failure, SavedState, StoreReportError};
use seriatim_wal::{DiskOptions, DiskStorage, MemoryStorage, Stall, Stallable};

#[test]
fn full_disk_refuses_new_work_and_recovers() {
    let disk = MemoryStorage::new();
    let (embedded, _) = Embedded::over(Box::new(disk.clone()), &small()).unwrap();
    disk.set_capacity_bytes(disk.used_bytes());
    let mut committed = Vec::new();
    let refused = loop {
        let tx = match embedded.begin(&BeginOptions::default()) {
            Ok(begun) => begun.first,
            Err(error) => break matches!(error, EmbeddedError::Refused(BeginError::Overloaded(Full::Disk))),
        };
        match embedded.commit(tx, &many_keys(tx, 2_000)) {
            Ok(csn) => committed.push((tx, csn)),
            Err(error) => break matches!(error, EmbeddedError::Refused(CommitError::Overloaded(Full::Disk))),
        }
        assert!(committed.len() < 10_000, "the disk never filled up");
    };
    assert!(refused);
    // Store operations and truncation are refused too. A fence needs no disk.
    let name = StoreName::new("orders").unwrap();
    let disk_full = EmbeddedError::Refused(StoreReportError::Overloaded(Full::Disk)).to_string();
    assert_eq!(embedded.register_store(&name).unwrap_err().to_string(), disk_full);
    assert_eq!(embedded.remove_store(&name).unwrap_err().to_string(), disk_full);
    assert_eq!(embedded.store_cleaned(&name, WritePointer(0)).unwrap_err().to_string(), disk_full);
    assert!(matches!(embedded.truncate(WritePointer(1)), Err(EmbeddedError::Refused(Full::Disk))));
    assert!(matches!(embedded.truncate_before(WritePointer(1)), Err(EmbeddedError::Refused(Full::Disk))));
    assert!(embedded.fence(Duration::ZERO).is_ok());
    assert!(matches!(embedded.timestamps(1), Err(EmbeddedError::Refused(BeginError::Overloaded(Full::Disk)))));
    disk.set_capacity_bytes(u64::MAX);
    let tx = loop {
        match embedded.begin(&BeginOptions::default()) {
            Ok(begun) => break begun.first,
            Err(_) => thread::yield_now(),
        }
    };
    embedded.commit(tx, &change_set(&["k"])).expect("disk space is available again");
    drop(embedded);
    let (embedded, report) = Embedded::over(Box::new(disk), &small()).unwrap();
    assert!(report.clean);
    assert!(committed.iter().all(|(tx, csn)| embedded.status(*tx) == Status::Committed(*csn)));
}

/// Any periodic write of an idle sequencer would go on for ever.
#[test]
fn idle_sequencer_tracks_the_clock_and_rarely_writes() {
    let (embedded, _) = Embedded::over(Box::new(MemoryStorage::new()), &small()).unwrap();
    let first = embedded.begin(&BeginOptions::default()).unwrap().first;
    embedded.commit(first, &change_set(&["k"])).unwrap();
    let records = |embedded: &Embedded| {
        let mut image = Vec::new();
        embedded.dump_image(&mut image).unwrap();
        SavedState::read(&image).unwrap().lsn
    };
    // The maintenance thread runs every 10 ms. The test is that nothing happens while time passes, so there is no
    // condition to wait for, and a longer sleep does not affect the assertions.
    let wait = |ms| thread::sleep(Duration::from_millis(ms));
    wait(100);
    let before = records(&embedded);
    wait(400);
    let after = records(&embedded);
    assert!(after - before <= 3, "{} records while idle", after - before);
    let begun = embedded.begin(&BeginOptions::default()).unwrap().first;
    assert!(begun.ms_since_epoch() >= first.ms_since_epoch() + 400, "a pointer says when it was taken");
}

#[test]
fn concurrent_commits_survive_reopening() {
    const THREADS: u64 = 4;
    const EACH: u64 = 50;
    let directory = tempfile::tempdir().unwrap();
    let storage = || DiskStorage::new(directory.path(), DiskOptions::default());
    let (embedded, _) = Embedded::over(Box::new(storage()), &small()).unwrap();
    let (barrier, conflicts) = (Barrier::new(THREADS as usize), AtomicU64::new(0));
    let committed = thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS)
            .map(|thread| {
                let (embedded, barrier, conflicts) = (embedded.clone(), &barrier, &conflicts);
                scope.spawn(move || {
                    barrier.wait();
                    let mut committed = Vec::new();
                    for n in 0..EACH {
                        let tx = embedded.begin(&BeginOptions::default()).unwrap().first;
                        // Every tenth key is shared by all threads.
                        let key = if n % 10 == 0 { "shared".to_owned() } else { format!("{thread} {n}") };
                        match embedded.commit(tx, &change_set(&[&key])) {
                            Ok(csn) => {
                                assert!(embedded.snapshot().is_visible(tx), "acknowledged and not visible");
                                committed.push((tx, csn));
                            }
                            Err(EmbeddedError::Refused(CommitError::Conflict { .. })) => {
                                conflicts.fetch_add(1, Ordering::Relaxed);
                                assert_eq!(embedded.abort_after_rollback(tx).unwrap(), Status::Aborted);
                            }
                            Err(error) => panic!("{error}"),
                        }
                    }
                    committed
                })
            })
            .collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect::<Vec<_>>()
    });
    assert_eq!(committed.len() as u64 + conflicts.load(Ordering::Relaxed), THREADS * EACH);
    drop(embedded);
    let (embedded, report) = Embedded::over(Box::new(storage()), &small()).unwrap();
    assert_eq!((report.commits, report.open, report.clean), (committed.len() as u64, 0, true));
    assert!(committed.iter().all(|(tx, csn)| embedded.status(*tx) == Status::Committed(*csn)));
}

#[test]
fn memory_needs_no_log_for_threads_large_commits_or_images() {
    let embedded = Embedded::in_memory(&small()).unwrap();
    let written = embedded.statistics().unwrap().log_written_bytes;
    let commit = |keys| {
        let tx = embedded.begin(&BeginOptions::default()).unwrap().first;
        embedded.commit(tx, &many_keys(tx, keys)).unwrap();
        assert!(embedded.snapshot().is_visible(tx));
        tx
    };
    thread::scope(|scope| (0..4).for_each(|_| _ = scope.spawn(|| (0..500).for_each(|_| _ = commit(0)))));
    commit(20_000);
    let (last, mut image) = (commit(1), Vec::new());
    embedded.dump_image(&mut image).unwrap();
    let (saved, stats) = (SavedState::read(&image).unwrap(), embedded.statistics().unwrap());
    assert_eq!((saved.published.csn().0, stats.begun, stats.open, stats.log_written_bytes), (2_002, 2_002, 0, written));
    assert!(saved.written_ms >= last.ms_since_epoch(), "{} and {last}", saved.written_ms);
}

#[test]
fn memory_counts_groups_and_orders_its_images() {
    let embedded = Embedded::in_memory(&small()).unwrap();
    let progress = || {
        let (stats, mut image) = (embedded.statistics().unwrap(), Vec::new());
        embedded.dump_image(&mut image).unwrap();
        [stats.groups, stats.group_records, SavedState::read(&image).unwrap().lsn]
    };
    let before = progress();
    for _ in 0..100 {
        embedded.commit(embedded.begin(&BeginOptions::default()).unwrap().first, &change_set(&["k"])).unwrap();
    }
    let after = progress();
    // Maintenance may add some of its own.
    let [groups, records, lsn] = std::array::from_fn(|place| after[place] - before[place]);
    assert!(groups >= 100 && records >= 200 && lsn >= 200, "{before:?}, then {after:?}");
}

#[test]
fn open_transactions_survive_reopening() {
    let disk = MemoryStorage::new();
    let (embedded, _) = Embedded::over(Box::new(disk.clone()), &small()).unwrap();
    let open = embedded.begin(&BeginOptions::default()).unwrap().first;
    drop(embedded);
    let (embedded, report) = Embedded::over(Box::new(disk), &small()).unwrap();
    assert_eq!(report.open, 1);
    embedded.commit(open, &change_set(&["k"])).expect("still open");
}

#[test]
fn abort_hides_the_writes_until_a_rollback_is_promised() {
    let (embedded, _) = Embedded::over(Box::new(MemoryStorage::new()), &small()).unwrap();
    let tx = embedded.begin(&BeginOptions::default()).unwrap().first;
    assert!(matches!(embedded.abort(tx).unwrap(), Status::Invalid(_)));
    assert_eq!(embedded.abort_after_rollback(tx).unwrap(), Status::Aborted);
}

#[test]
fn statistics_and_hot_ids_reflect_the_workload() {
    let directory = tempfile::tempdir().unwrap();
    let (embedded, _) =
        Embedded::over(Box::new(DiskStorage::new(directory.path(), DiskOptions::default())), &small()).unwrap();
    let begin = || embedded.begin(&BeginOptions::default()).unwrap().first;
    let winner = embedded.begin_as(&BeginOptions::default(), "nightly").unwrap().first;
    let (loser, aborted, invalid, open) = (begin(), begin(), begin(), begin());
    let changes = change_set(&["hot"]);
    embedded.commit(winner, &changes).unwrap();
    assert_eq!(embedded.hot_ids(), []);
    embedded.commit(loser, &changes).unwrap_err();
    embedded.abort_after_rollback(aborted).unwrap();
    assert!(embedded.invalidate(invalid).unwrap());
    let stats = embedded.statistics().unwrap();
    assert_eq!((stats.begun, stats.commits, stats.refused, stats.aborted), (5, 1, 1, 1), "{stats:?}");
    // A refused transaction stays open until it is aborted.
    assert_eq!((stats.invalidated, stats.expired, stats.open, stats.invalid), (1, 0, 2, 1), "{stats:?}");
    // Each of the four endings had its own sync. Adjacent begins may share a record.
    let syncs: u64 = stats.sync_time.buckets().map(|(_, count)| count).sum();
    assert!(stats.groups >= 4 && stats.group_records >= 5 && syncs >= 4, "{stats:?}");
    assert!(stats.group_bytes >= stats.group_records && stats.log_written_bytes >= 4 * 4096, "{stats:?}");

    let hot = HotId { id: changes.writes[0], conflicts: 1, overestimate: 0, label: Some("nightly".into()) };
    assert_eq!(embedded.hot_ids(), [hot]);
    embedded.abort_after_rollback(open).unwrap();
    let stats = embedded.statistics().unwrap();
    assert_eq!((stats.aborted, stats.open), (2, 1), "{stats:?}");
}

/// A growing log has too little space prepared for this commit, and cannot create a longer segment.
#[test]
fn commit_without_log_space_returns_and_settles_later() {
    let disk = MemoryStorage::new();
    disk.set_initial_segment_bytes(64 << 10);
    let open = || Embedded::over(Box::new(disk.clone()), &small()).unwrap().0;
    let embedded = open();
    let tx = embedded.begin(&BeginOptions::default()).unwrap().first;
    disk.set_capacity_bytes(disk.used_bytes());
    let outcome = embedded.commit(tx, &many_keys("key", 10_000));
    assert!(matches!(outcome, Err(EmbeddedError::Failed(Failure::DiskFull))), "{outcome:?}");
    assert!(!embedded.snapshot().is_visible(tx));

    disk.set_capacity_bytes(u64::MAX);
    let settled = embedded.settle(tx).unwrap();
    assert!(matches!(settled, Status::Committed(_)), "{settled:?}");
    drop(embedded);
    assert_eq!(open().status(tx), settled);
}

/// The kernel fails the io_uring requests of a thread that ends, so a call that does not wait must start no write.
#[test]
fn no_write_depends_on_the_thread_of_a_caller() {
    let (directory, mut options) = (tempfile::tempdir().unwrap(), small());
    options.limits.open_max = 2;
    let (sender, writers) = std::sync::mpsc::channel();
    let disk = Stallable::new(DiskStorage::growing(&directory, DiskOptions::default()), move |part, _| {
        if part == Stall::Writes {
            sender.send(thread::current()).unwrap();
        }
        false
    });
    let (embedded, _) = Embedded::over(Box::new(disk), &options).unwrap();
    for _ in 0..10 {
        let begin_until_refused = || {
            let begun: Vec<_> = std::iter::from_fn(|| embedded.begin(&BeginOptions::default()).ok()).collect();
            embedded.fence(Duration::ZERO).unwrap();
            (thread::current().id(), begun)
        };
        let (caller, begun) = thread::scope(|scope| scope.spawn(begin_until_refused).join().unwrap());
        for begun in begun {
            embedded.commit(begun.first, &change_set(&[&begun.first.to_string()])).unwrap();
        }
        assert!(writers.try_iter().all(|writer| writer.id() != caller));
    }
    // The maintenance thread may have a write in flight, so it has to outlive the last one.
    drop(embedded);
    assert_eq!(writers.try_iter().last().unwrap().name(), Some("seriatim-maint"));
}
