//! A call of the database inside the closure of a transaction.

use std::sync::Arc;

use seriatim_kv::{Db, Error, MemoryStore, Table};

use crate::support::serving::embedded;

type Call = fn(&Db) -> Result<(), Error>;

#[test]
fn call_inside_a_closure_needs_an_independent_db() {
    let (store, sequencer) = (Arc::new(MemoryStore::new()), embedded());
    let db = Db::new(store.clone(), sequencer.clone());
    db.init_logged().unwrap();
    let (same_database, other_database) = (Db::new(store, sequencer), Db::new(MemoryStore::new(), embedded()));
    other_database.init_logged().unwrap();
    let calls: [Call; 6] = [
        |db| db.run(|tx| tx.put(&Table::new("t"), b"k", b"v")),
        |db| db.run(|tx| tx.get(&Table::new("t"), b"k").map(drop)),
        |db| db.snapshot().map(drop),
        |db| db.tables().map(drop),
        |db| db.create_table(&Table::new("u")).map(drop),
        |db| db.drop_table("t").map(drop),
    ];
    for call in calls {
        let before = db.snapshot().unwrap();
        for inner in [&db, &same_database] {
            let refusal = db.run(|_| call(inner)).unwrap_err();
            assert!(
                matches!(&refusal, Error::Argument { message } if message.contains("Db::independent")),
                "{refusal}"
            );
        }
        assert_eq!(db.snapshot().unwrap().snapshot().csn, before.snapshot().csn);
        db.run(|_| call(&db.independent())).unwrap();
        db.run(|_| call(&other_database)).unwrap();
        db.run(|_| before.get(&Table::new("t"), b"k")).expect("an earlier view stays usable");
    }
}

#[test]
fn first_transaction_refuses_a_nested_run() {
    let db = Db::new(MemoryStore::new(), embedded());
    assert!(matches!(db.run(|_| db.clone().run(|_| Ok(()))), Err(Error::Argument { .. })));
}
