//! Every store of a direct database refuses sequencers and programs that do not belong to it.

use std::sync::{Arc, Barrier};
use std::thread;
use std::time::Duration;

use seriatim_core::WritePointer;
use seriatim_kv::{AnyStore, Db, Error, Mismatch, PageLimits, Store, Table};

use crate::support::accounts::{accounts, set, sum};
use crate::support::serving::embedded;
use crate::support::{Own, name};

crate::on_every_store!(;
    // They are about identity records and stamps. `logged_db/recognition.rs` has their counterparts.
    direct:
    another_sequencer_is_refused,
    table_of_another_kind_is_refused,
    store_replaced_under_a_client_is_refused,
    clients_that_start_at_once_create_one_database,
);

pub const ALL: &[u8] = &[0xff; 16];
/// The end of the rows of tables. A copy up to here is what an earlier release would have written.
pub const TABLES: &[u8] = &[0xff];

pub fn versions_of(store: &impl Store, end: &[u8]) -> Vec<(Vec<u8>, seriatim_kv::Version)> {
    let rows = store.scan(&[], end, WritePointer::MAX, PageLimits { rows: 9999, versions: 9999 }).unwrap().rows;
    rows.into_iter()
        .flat_map(|row| row.versions.newest.into_iter().map(move |version| (row.row.clone(), version)))
        .collect()
}

pub fn copy(store: &impl Store, end: &[u8]) -> Own {
    let copy = Own::default();
    versions_of(store, end).iter().for_each(|(row, at)| copy.put(row, at.pointer, at.value.as_deref()).unwrap());
    copy
}

/// Reads, writes and cleaning must all fail with this mismatch.
macro_rules! assert_refused {
    ($db:expr, $mismatch:pat) => {{
        use $crate::support::accounts::{assert_mismatch, set, sum};
        use $crate::support::name;

        let db = &$db;
        assert_mismatch!(sum(db), $mismatch);
        assert_mismatch!(set(db, 9), $mismatch);
        assert_mismatch!(db.clean(&name("bank")), $mismatch);
    }};
}
#[allow(unused_imports, reason = "the target `thorough` needs it only in this file")]
pub(crate) use assert_refused;

fn another_sequencer_is_refused(store: impl Store) {
    let (store, right, wrong) = (Arc::new(store), embedded(), embedded());
    set(&Db::new(store.clone(), right.clone()), 1).unwrap();
    let (before, db) = (versions_of(&store, ALL), Db::new(store.clone(), wrong.clone()));
    assert_refused!(db, Mismatch::Sequencer { .. });
    let message = sum(&db).unwrap_err().to_string();
    assert!([&right, &wrong].iter().all(|side| message.contains(&side.sequencer_id().to_string())), "{message}");
    assert_eq!((versions_of(&store, ALL), wrong.registry().unwrap()), (before, vec![]));
    assert_eq!(sum(&Db::new(store.clone(), right.clone())).unwrap(), 60);

    db.attach().unwrap();
    set(&db, 2).unwrap();
    assert_eq!(sum(&db).unwrap(), 120);
    assert_refused!(Db::new(store, right), Mismatch::Sequencer { .. });
}

fn clients_that_start_at_once_create_one_database(store: impl Store) {
    let (sequencer, store, second, start) = (embedded(), Arc::new(store), Own::default(), Barrier::new(6));
    let views = Table::new("views").with_adds();
    let open = || {
        let shards = [(name("a"), AnyStore::from(store.clone())), (name("b"), second.clone().into())];
        Db::sharded(shards, sequencer.clone())
    };
    thread::scope(|scope| {
        for _ in 0..6 {
            scope.spawn(|| {
                let db = open();
                start.wait();
                db.run(|tx| tx.add(&views, b"home", 1)).unwrap();
            });
        }
    });
    assert_eq!(open().snapshot().unwrap().counter(&views, b"home").unwrap(), 6);
    assert_eq!(sequencer.pruning().unwrap().stores.len(), 1);
}

/// The stores of this process cannot change under it, so for them this uses a store of one's own.
fn store_replaced_under_a_client_is_refused(store: impl Store) {
    fn check(store: Arc<impl Store>) {
        let db = Db::new(store.clone(), embedded());
        set(&db, 1).unwrap();
        let old = versions_of(&store, ALL);
        set(&db, 2).unwrap();
        db.clean(&name("bank")).unwrap();
        let view = db.snapshot().unwrap();
        // Back to front, so that the stamps go first.
        versions_of(&store, ALL).iter().rev().for_each(|(row, at)| drop(store.remove(row, at.pointer)));
        let read = view.get(&Table::new("accounts"), &[99]);
        assert!(matches!(read.as_ref().map_err(Error::mismatch), Err(Some(Mismatch::Missing { .. }))), "{read:?}");
        assert_refused!(db, Mismatch::Missing { .. });
        old.iter().for_each(|(row, at)| drop(store.put(row, at.pointer, at.value.as_deref())));
        assert_refused!(db, Mismatch::StoreBehind { .. });
    }
    match std::any::type_name_of_val(&store).rsplit("::").next() {
        Some("MemoryStore" | "FjallStore") => check(Arc::new(Own::default())),
        _ => check(Arc::new(store)),
    }
}

pub fn is_wrong_kind<T>(result: Result<T, Error>) -> bool {
    matches!(result.err().as_ref().and_then(Error::mismatch), Some(Mismatch::TableKind { .. }))
}

fn table_of_another_kind_is_refused(store: impl Store) {
    let (sequencer, store, hour) = (embedded(), Arc::new(store), Duration::from_secs(3600));
    let (writer, db) = (Db::new(store.clone(), sequencer.clone()), Db::new(store.clone(), sequencer.clone()));
    let (views, sessions) = (Table::new("views").with_adds(), Table::new("sessions").with_time_to_live(hour));
    set(&writer, 1).unwrap();
    assert_eq!(db.snapshot().unwrap().counter(&Table::new("views"), b"home").unwrap(), 0, "no kind is stored yet");
    writer.run(|tx| tx.add(&views, b"home", 5).and_then(|()| tx.put(&sessions, b"key", b"value"))).unwrap();
    let shorter = Table::new("sessions").with_time_to_live(Duration::from_nanos(1));
    for wrong in [Table::new("views"), Table::new("sessions"), shorter.clone(), accounts().with_adds()] {
        assert!(is_wrong_kind(db.snapshot().unwrap().counter(&wrong, b"home")), "{wrong:?}");
        assert!(is_wrong_kind(db.snapshot().unwrap().scan(&wrong, ..)));
        assert!(is_wrong_kind(db.run(|tx| tx.get(&wrong, b"home"))));
        assert!(is_wrong_kind(db.run(|tx| tx.delete(&wrong, b"home"))));
        assert!(is_wrong_kind(db.clean_with(&name("bank"), &[wrong])));
    }
    assert_eq!(db.tables().unwrap(), [accounts(), sessions, views.clone()]);

    let inherited = Db::new(copy(&store, TABLES), sequencer);
    assert!(is_wrong_kind(inherited.snapshot().unwrap().counter(&Table::new("views"), b"home")));
    assert_eq!(inherited.snapshot().unwrap().counter(&views, b"home").unwrap(), 5);
}
