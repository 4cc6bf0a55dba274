//! A transaction inside the closure of another transaction.

use seriatim_kv::{Db, MemoryStore};

use crate::support::serving::embedded;
use crate::support::warnings_of;

#[test]
fn only_an_unasked_nested_commit_is_warned_of() {
    let (db, other) = (Db::new(MemoryStore::new(), embedded()), Db::new(MemoryStore::new(), embedded()));
    let table = db.table("t");
    let put_inside = |inner: &Db| warnings_of(|| db.run(|_| inner.run(|tx| tx.put(&table, b"k", b"v"))).unwrap());
    assert_eq!(put_inside(&db.independent()), "");
    assert_eq!(put_inside(&other), "");

    let warning = put_inside(&db);
    assert!(warning.contains("nesting.rs") && warning.contains("Db::independent"), "{warning}");
    assert_eq!(put_inside(&db), "", "the same place is warned of once");
}

#[test]
fn read_beside_a_transaction_is_warned_of_once() {
    let db = Db::new(MemoryStore::new(), embedded());
    let table = db.table("t");
    let run = |inner: &Db| inner.run(|tx| tx.get(&table, b"k"));
    let snapshot = |inner: &Db| inner.snapshot()?.get(&table, b"k");
    for read in [&run as &dyn Fn(&Db) -> _, &snapshot] {
        let read_inside = |inner: &Db| warnings_of(|| db.run(|_| read(inner)).unwrap());
        assert_eq!(warnings_of(|| read(&db).unwrap()), "");
        assert_eq!(read_inside(&db.independent()), "");

        let warning = read_inside(&db);
        assert!(warning.contains("nesting.rs") && warning.contains("Db::independent"), "{warning}");
        assert_eq!(read_inside(&db), "", "the same place is warned of once");
    }
}
