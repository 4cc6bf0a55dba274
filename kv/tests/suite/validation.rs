//! A transaction that the sequencer cannot check any more is validated against the feed, and loses only to a real conflict.

use std::thread;
use std::time::Duration;

use seriatim_core::{ChangeSet, CommitError};
use seriatim_kit::wait_until;
use seriatim_kv::replication::{Io, Prepared, ready};
use seriatim_kv::{Db, Error, MemoryStore, Table, Tx};
use seriatim_net::{Embedded, Options};

use super::phantoms::{Work, key, loss, rows, scan};
use crate::shared::bank::{Bank, tail_bytes};
use crate::shared::observer::Observer;
use crate::support::serving::{Serving, small};

type WriteOf<'a> = &'a dyn Fn(&mut Tx<'_>, &[u8]) -> Result<(), Error>;

/// Settings with an index of four change IDs.
fn forgetful() -> Options {
    let mut options = small();
    options.limits.conflict_index_bytes = 64;
    options
}

fn write_unrelated(db: &Db) {
    db.run(|tx| (0..20).try_for_each(|number| tx.put(&Table::new("unrelated"), &key(number), b""))).unwrap();
}

/// The error of a transaction that does `work`, while another commits `change` and the index then forgets that change.
fn loss_to(db: &Db, work: Work<'_>, change: Work<'_>) -> Option<Error> {
    loss(db, work, &|| {
        db.run(change).unwrap();
        write_unrelated(db);
    })
}

#[test]
fn old_transaction_loses_only_to_a_real_conflict() {
    let directory = tempfile::tempdir().unwrap();
    let db = Bank::on(Embedded::open(directory.path(), &forgetful()).unwrap()).open();
    let counters = Table::new("counters").with_adds();
    let work = |tx: &mut Tx<'_>| {
        tx.put(&rows(), &key(1), b"")?;
        tx.get(&rows(), &key(3))?;
        scan(tx, &rows(), 5..7)?;
        tx.counter(&counters, &key(1))?;
        tx.add(&counters, &key(3), 1)
    };
    let losing = |write: WriteOf<'_>| {
        let lost_to = |number: &u32| loss_to(&db, &work, &|tx| write(tx, &key(*number)));
        let loses = |number: &u32| lost_to(number).inspect(|error| assert!(error.is_conflict(), "{error}")).is_some();
        Vec::from_iter((0..8).filter(loses))
    };
    assert_eq!(losing(&|tx, key| tx.put(&rows(), key, b"")), [1, 3, 5, 6]);
    assert_eq!(losing(&|tx, key| tx.delete(&rows(), key)), [1, 3, 5, 6]);
    assert_eq!(losing(&|tx, key| tx.add(&counters, key, 1)), [1]);
    assert_eq!(losing(&|tx, key| tx.delete(&counters, key)), [1, 3]);

    let lost = loss(&db, &work, &|| {
        db.empty_table("rows").unwrap();
        write_unrelated(&db);
    });
    assert!(matches!(lost, Some(Error::DropConflict { .. })), "{lost:?}");
}

#[test]
fn pass_for_the_ranges_also_serves_the_change_ids() {
    for (written_by_other, loses) in [(2, false), (1, true)] {
        let (observer, db) = Observer::start();
        let begun = ready(observer.begin()).unwrap();
        observer.other_process().run(|tx| tx.put(&rows(), &key(written_by_other), b"")).unwrap();
        write_unrelated(&observer.other_process());
        let writes = [rows().change_id(&key(1)).unwrap()].into_iter().collect();
        let mut prepared = Prepared::of(ChangeSet { writes, ..ChangeSet::default() }, Vec::new());
        let mut validate =
            |needs_ids| ready(db.validate(&observer, (begun.tx, &begun.snapshot), &mut prepared, needs_ids)).unwrap();

        assert_eq!(validate(false), None, "the index still decides over the change IDs");
        assert!(observer.fetched.take() >= 2);
        let refusal = validate(true);
        assert_eq!(matches!(refusal, Some(CommitError::Conflict { .. })), loses, "{refusal:?}");
        assert_eq!(observer.fetched.take() > 0, loses, "only a page with a changed ID is read again");
    }
}

#[test]
fn reader_loses_to_a_new_time_to_live_of_its_table() {
    for options in [small(), forgetful()] {
        let directory = tempfile::tempdir().unwrap();
        let db = Bank::on(Embedded::open(directory.path(), &options).unwrap()).open();
        db.run(|tx| tx.put(&rows(), &key(1), b"")).unwrap();
        let altered = rows().with_time_to_live(Duration::from_secs(1));
        thread::scope(|scope| {
            // The change returns only when the reader has ended.
            let alter = || {
                scope.spawn(|| db.alter_table(&altered).unwrap());
                wait_until("the new kind is stored", || db.independent().tables().unwrap().contains(&altered));
                write_unrelated(&db);
            };
            let lost = loss(&db, &|tx| scan(tx, &rows(), 0..9), &alter);
            assert!(matches!(lost, Some(Error::DropConflict { .. })), "{lost:?}");
        });
    }
}

#[test]
fn large_transaction_is_validated_through_a_server() {
    let server = Serving::with(forgetful());
    let db = Db::new(MemoryStore::new(), server.client()).independent();
    db.init_logged().unwrap();
    // Without a history, a consumer keeps the entries in the tail.
    let _holder =
        db.follow(seriatim_kv::FollowOptions { holder: Some(crate::support::name("slow")), ..Default::default() });
    let work = |tx: &mut Tx<'_>| (0..20_000).try_for_each(|number| tx.put(&rows(), &key(number), &[0; 100]));
    assert!(loss_to(&db, &work, &|tx| tx.put(&rows(), &key(20_000), b"")).is_none());
    let lost = loss_to(&db, &work, &|tx| tx.put(&rows(), &key(19_999), b""));
    assert!(matches!(&lost, Some(Error::Conflict { key: lost, .. }) if *lost == key(19_999)), "{lost:?}");
}

#[test]
fn transaction_is_too_old_once_the_feed_lacks_an_entry() {
    let bank = Bank::on(Embedded::in_memory(&forgetful()).unwrap());
    let db = bank.open();
    let lost = loss(&db, &|tx| tx.put(&rows(), &key(1), b""), &|| {
        write_unrelated(&db);
        db.catch_up().unwrap();
        assert_eq!(tail_bytes(&db), 0);
    });
    assert!(matches!(lost, Some(Error::Refused(CommitError::TooOld { .. }))), "{lost:?}");
}

/// One commit writes to tables whose names begin alike, of which one is in a later generation.
#[test]
fn each_table_of_an_entry_is_compared_by_itself() {
    let directory = tempfile::tempdir().unwrap();
    let db = Bank::on(Embedded::open(directory.path(), &forgetful()).unwrap()).open();
    let tables = ["row", "rows", "rows2"].map(Table::new);
    db.run(|tx| tx.put(&tables[1], &key(0), b"")).and_then(|()| db.empty_table("rows")).unwrap();
    for (own, other) in (0..3).flat_map(|own| (0..3).map(move |other| (own, other))) {
        let work = |tx: &mut Tx<'_>| scan(tx, &tables[own], 5..7).and_then(|_| tx.put(&tables[own], &key(1), b""));
        for number in [1, 5] {
            let change = |tx: &mut Tx<'_>| {
                tables.iter().try_for_each(|table| tx.put(table, &key(0), b""))?;
                tx.put(&tables[other], &key(number), b"")
            };
            assert_eq!(loss_to(&db, &work, &change).is_some(), own == other, "{own}, {other}, {number}");
        }
    }
}
