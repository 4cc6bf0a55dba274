//! Write skew over keys, which runs on every store and on every sequencer.

use seriatim_kv::{Db, Error, Isolation, RunOptions, Table, Tx};

use crate::support::once;

pub const ON_CALL: [&[u8]; 2] = [b"ward/7/alice", b"ward/7/bob"];

pub fn options(isolation: Isolation) -> RunOptions {
    RunOptions { isolation, ..once() }
}

pub fn doctors() -> Table {
    Table::new("on_call")
}

/// Runs two transactions of the same isolation, so that neither sees the other.
pub fn overlapping(
    db: &Db,
    isolation: Isolation,
    first: impl Fn(&mut Tx<'_>) -> Result<(), Error>,
    second: impl Fn(&mut Tx<'_>) -> Result<(), Error>,
) -> Result<(), Error> {
    let done = db.run_with(options(isolation), |tx| {
        first(tx)?;
        db.independent().run_with(options(isolation), &second).map(drop).expect("the first to commit commits");
        Ok(())
    });
    done.map(drop).map_err(|error| match error {
        Error::RetriesExhausted { attempts: 1, last } => *last,
        other => panic!("{other}"),
    })
}

pub fn all_on_call(db: &Db) {
    db.run(|tx| ON_CALL.iter().try_for_each(|doctor| tx.put(&doctors(), doctor, b"yes"))).unwrap();
}

pub fn still_on_call(db: &Db) -> usize {
    let view = db.snapshot().unwrap();
    view.scan(&doctors(), ..).unwrap().filter(|entry| entry.as_ref().unwrap().value == b"yes").count()
}

/// Signs off if the other is on call.
pub fn sign_off(me: usize) -> impl Fn(&mut Tx<'_>) -> Result<(), Error> {
    move |tx| match tx.get(&doctors(), ON_CALL[1 - me])?.as_deref() {
        Some(b"yes") => tx.put(&doctors(), ON_CALL[me], b"no"),
        _ => Ok(()),
    }
}

pub fn key_write_skew_commits_under_snapshot(db: &Db) {
    all_on_call(db);
    overlapping(db, Isolation::Snapshot, sign_off(0), sign_off(1)).unwrap();
    assert_eq!(still_on_call(db), 0, "which no order of the two would have come to");
}

pub fn key_write_skew_is_refused_if_serializable(db: &Db) {
    all_on_call(db);
    let refused = overlapping(db, Isolation::Serializable, sign_off(0), sign_off(1)).unwrap_err();
    assert!(
        matches!(&refused, Error::Conflict { table, key, winner: Some(_), .. }
        if table == "on_call" && key == ON_CALL[1]),
        "the conflict is on what was read: {refused}"
    );
    assert_eq!(still_on_call(db), 1);
    assert_eq!(db.snapshot().unwrap().get(&doctors(), ON_CALL[0]).unwrap().unwrap(), b"yes");
}
