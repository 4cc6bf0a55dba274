//! A serializable scan conflicts with every change of the part of its range that it has read, and with no other.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use seriatim_kit::wait_until;
use seriatim_kv::{Db, Error, Isolation, MemoryStore, RunOptions, Table, Tx};

use crate::shared::bank::Bank;
use crate::support::once;
use crate::support::serving::Serving;

pub type Work<'a> = &'a dyn Fn(&mut Tx<'_>) -> Result<(), Error>;

pub fn serializable() -> RunOptions {
    RunOptions { isolation: Isolation::Serializable, ..once() }
}

/// The error of a serializable transaction that does `work`, lets `meanwhile` happen, and then writes a key of its own.
pub fn loss(db: &Db, work: Work<'_>, meanwhile: &dyn Fn()) -> Option<Error> {
    let outcome = db.run_with(serializable(), |tx| {
        work(tx)?;
        meanwhile();
        tx.put(&Table::new("summaries"), b"summary", b"")
    });
    outcome.err().map(|error| if let Error::RetriesExhausted { last, .. } = error { *last } else { error })
}

/// Whether `scan` loses to a concurrent transaction that does `change`.
fn loses(db: &Db, scan: Work<'_>, change: Work<'_>) -> bool {
    match loss(db, scan, &|| db.independent().run(change).unwrap()) {
        None => false,
        Some(Error::RangeConflict { .. }) => true,
        Some(error) => panic!("{error}"),
    }
}

pub fn rows() -> Table {
    Table::new("rows")
}

pub fn key(number: u32) -> Vec<u8> {
    number.to_be_bytes().into()
}

pub fn scan(tx: &Tx<'_>, table: &Table, Range { start, end }: Range<u32>) -> Result<(), Error> {
    tx.scan(table, key(start)..key(end))?.try_for_each(|entry| entry.map(drop))
}

/// The keys that make `scan` lose if they are put, and those that make it lose if they are deleted, among the keys below 10.
/// The table has the even keys.
fn keys_read_by(db: &Db, scan: Work<'_>) -> [Vec<u32>; 2] {
    let write = |tx: &mut Tx<'_>, number, is_put| match is_put {
        true => tx.put(&rows(), &key(number), b""),
        false => tx.delete(&rows(), &key(number)),
    };
    [true, false].map(|is_put| {
        let is_read = |changed: &u32| {
            db.run(|tx| (0..10).try_for_each(|number| write(tx, number, number % 2 == 0))).unwrap();
            loses(db, scan, &|tx| write(tx, *changed, is_put))
        };
        (0..10).filter(is_read).collect()
    })
}

#[test]
fn scan_conflicts_exactly_with_the_part_that_it_has_read() {
    let server = Serving::start();
    for db in [Db::new(MemoryStore::new(), server.client()), Db::in_memory().unwrap()] {
        let assert_reads = |scan: Work<'_>, expected: Range<u32>| {
            assert_eq!(keys_read_by(&db, scan), [(); 2].map(|()| Vec::from_iter(expected.clone())));
        };
        assert_reads(&|tx| scan(tx, &rows(), 3..7), 3..7);
        assert_reads(&|tx| tx.count(&rows(), key(1)..=key(5)).map(drop), 1..6);
        assert_reads(&|tx| tx.scan(&rows(), key(1)..)?.take(2).try_for_each(|entry| entry.map(drop)), 1..5);
        assert_reads(&|tx| tx.scan_reverse(&rows(), ..key(8))?.take(2).try_for_each(|entry| entry.map(drop)), 4..8);
        assert_reads(&|tx| tx.scan(&rows(), ..).map(drop), 0..0);
    }
}

#[test]
fn size_of_a_writer_makes_no_conflict_coarser() {
    let db = Bank::new().open();
    // The writer is staged in pieces, and its commit is sliced.
    let write_around = |tx: &mut Tx<'_>, gap: u32| {
        (0..20_000).filter(|number| *number != gap).try_for_each(|number| tx.put(&rows(), &key(number), &[0; 100]))
    };
    for read in [7, 19_999] {
        assert!(!loses(&db, &|tx| scan(tx, &rows(), read..read + 1), &|tx| write_around(tx, read)));
        assert!(loses(&db, &|tx| scan(tx, &rows(), read..read + 1), &|tx| write_around(tx, read - 1)));
    }
}

#[test]
fn scan_of_counters_conflicts_with_adds_in_its_range() {
    let (db, counters) = (Bank::new().open(), Table::new("counters").with_adds());
    let lost_to = |number: &u32| loses(&db, &|tx| scan(tx, &counters, 3..5), &|tx| tx.add(&counters, &key(*number), 1));
    assert_eq!(Vec::from_iter((0..8).filter(lost_to)), [3, 4]);
}

#[test]
fn add_conflicts_with_adds_only_if_a_scan_has_reached_it() {
    let (db, counters) = (Bank::new().open(), Table::new("counters").with_adds());
    db.run(|tx| (0..4).try_for_each(|number| tx.add(&counters, &key(number), 1))).unwrap();
    for options in [RunOptions { isolation: Isolation::Snapshot, ..once() }, serializable()] {
        let loses_over = |number: &u32| {
            let outcome = db.run_with(options, |tx| {
                tx.scan(&counters, ..)?.take(2).try_for_each(|entry| entry.map(drop))?;
                tx.add(&counters, &key(*number), 1)?;
                db.run(|other| other.add(&counters, &key(*number), 1))
            });
            outcome.is_err()
        };
        assert_eq!(Vec::from_iter((0..4).filter(loses_over)), [0, 1], "{:?}", options.isolation);
    }
}

#[test]
fn many_scans_stay_exact_and_too_many_miss_nothing() {
    let db = Bank::new().open();
    let lost_to = |scans: u32, written: u32| {
        let scan_even = |tx: &mut Tx<'_>| (0..scans).try_for_each(|half| scan(tx, &rows(), 2 * half..2 * half + 1));
        loses(&db, &scan_even, &|tx| tx.put(&rows(), &key(written), b""))
    };
    assert_eq!([lost_to(5_000, 1), lost_to(5_000, 9_998)], [false, true]);
    assert_eq!([lost_to(9_000, 18_000), lost_to(9_000, 17_998)], [false, true]);
}

#[test]
fn scan_loses_to_a_commit_that_has_seen_its_value_expire() {
    let (db, lease) = (Bank::new().open(), key(1));
    let is_alive = |tx: &Tx<'_>| Ok::<_, Error>(tx.get(&rows(), &lease)?.is_some());
    let take_over = || {
        wait_until("the lease has expired", || !db.run(|tx| is_alive(tx)).unwrap());
        let act = |tx: &mut Tx<'_>| is_alive(tx).and_then(|_| tx.put(&Table::new("guarded"), b"k", b""));
        // This commit is refused if the reaper has deleted the lease meanwhile, and then so is the holder's.
        drop(db.run_with(serializable(), act));
    };
    let has_held = AtomicBool::new(false);
    let hold = |tx: &mut Tx<'_>| tx.count(&rows(), ..).map(|count| has_held.store(count == 1, Ordering::SeqCst));
    let loss_of = |work: Work<'_>| {
        db.run(|tx| tx.put_expiring(&rows(), &lease, b"", Duration::from_millis(100))).unwrap();
        loss(&db, work, &take_over)
    };
    // On a busy machine, the holder may have begun too late.
    let lost = std::iter::repeat_with(|| loss_of(&hold)).find(|_| has_held.load(Ordering::SeqCst)).unwrap();
    assert!(lost.is_some_and(|error| error.is_conflict()));
    assert!(loss_of(&|tx| scan(tx, &rows(), 2..9)).is_none(), "the lease is outside this range");
}
