//! How transactions end when the store, the sequencer or the closure fails, over every store.

use std::time::Duration;

use crate::support::{CommitFault, Harness, last_error, once};
use seriatim_kv::core::Status;
use seriatim_kv::store::partitions::Store;
use seriatim_kv::{Error, KEY_BYTES_MAX, Outcome, RetryPolicy, RunOptions, Table, Tx, VALUE_BYTES_MAX};

crate::on_every_store!(
    an_error_in_the_closure_aborts_and_writes_nothing,
    a_panic_in_the_closure_aborts_and_writes_nothing,
    a_commit_that_was_not_sent_is_run_again,
    a_lost_reply_is_settled_as_committed,
    a_lost_request_is_settled_as_invalid_and_run_again,
    a_lost_refusal_is_run_again,
    an_outcome_that_cannot_be_learned_is_unknown,
    a_deadline_that_passed_stops_the_writes,
    retries_are_bounded,
    oversized_write_fails_and_transaction_continues,
    abort_by_another_client_writes_nothing,
);

pub fn table() -> Table {
    Table::new("t")
}

fn put_two(tx: &mut Tx<'_>) -> Result<(), Error> {
    tx.put(&table(), b"a", b"new")?;
    tx.put(&table(), b"b", b"new")
}

fn an_error_in_the_closure_aborts_and_writes_nothing(store: impl Store) {
    let harness = Harness::new(store);
    let failed: Result<(), Error> = harness.db.run(|tx| {
        put_two(tx)?;
        Err(Error::abort("not enough coins"))
    });
    let error = failed.unwrap_err();
    assert!(matches!(&error, Error::Closure(reason) if reason.to_string() == "not enough coins"));
    assert_eq!((error.outcome(), error.is_retryable()), (Outcome::NotCommitted, false));
    assert_eq!((harness.sequencer.begun().len(), harness.sequencer.last_status()), (1, Status::Aborted));
    assert_eq!(harness.store.take_ops(), []);
}

fn a_panic_in_the_closure_aborts_and_writes_nothing(store: impl Store) {
    let harness = Harness::new(store);
    let panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        harness.db.run(|tx| -> Result<(), Error> {
            put_two(tx)?;
            panic!("injected")
        })
    }));
    assert!(panicked.is_err());
    assert_eq!(harness.sequencer.last_status(), Status::Aborted);
    assert_eq!(harness.store.take_ops(), []);
    harness.db.run(put_two).unwrap();
    assert_eq!((harness.versions(), harness.sequencer.unended().len()), (2, 0));
}

fn a_commit_that_was_not_sent_is_run_again(store: impl Store) {
    let harness = Harness::new(store);
    harness.sequencer.script().faults.push_back(CommitFault::NotSent);
    let done = harness.db.run_with(RunOptions::default(), put_two).unwrap();
    assert_eq!((done.attempts, done.settled), (2, false));
    assert_eq!((harness.versions(), harness.sequencer.unended().len()), (2, 0));
}

fn a_lost_reply_is_settled_as_committed(store: impl Store) {
    let harness = Harness::new(store);
    harness.sequencer.script().faults.push_back(CommitFault::ReplyLost);
    let retry = RetryPolicy { settle_for: Duration::MAX, ..RetryPolicy::once() };
    let done = harness.db.run_with(RunOptions { retry, ..once() }, put_two).unwrap();
    assert_eq!((done.attempts, done.settled), (1, true));
    assert_eq!(harness.sequencer.status(done.tx), Status::Committed(done.csn.unwrap()));
    assert_eq!(harness.now(&table(), b"b").as_deref(), Some(&b"new"[..]));
}

fn a_lost_request_is_settled_as_invalid_and_run_again(store: impl Store) {
    let harness = Harness::new(store);
    harness.sequencer.script().faults.push_back(CommitFault::RequestLost);
    let done = harness.db.run_with(RunOptions::default(), put_two).unwrap();
    assert_eq!((done.attempts, done.settled), (2, false));
    assert_eq!((harness.versions(), harness.sequencer.unended().len()), (2, 0), "the invalid attempt was cleaned up");
}

fn a_lost_refusal_is_run_again(store: impl Store) {
    let harness = Harness::new(store);
    harness.sequencer.script().faults.push_back(CommitFault::ReplyLost);
    let mut first = true;
    let done = harness.db.run_with(RunOptions::default(), |tx| {
        put_two(tx)?;
        if std::mem::take(&mut first) {
            harness.sequencer.commit_of_another(&table(), b"b");
        }
        Ok(())
    });
    assert_eq!(done.unwrap().attempts, 2);
    assert_eq!((harness.versions(), harness.sequencer.unended().len()), (2, 0));
}

fn an_outcome_that_cannot_be_learned_is_unknown(store: impl Store) {
    let harness = Harness::new(store);
    let db = &harness.db;
    harness.sequencer.script().disconnects_after_commit = true;
    let retry = RetryPolicy { settle_for: Duration::ZERO, ..RetryPolicy::default() };
    let options = RunOptions { retry, ..RunOptions::default() };
    for (fault, committed, key) in [(CommitFault::ReplyLost, true, b"a"), (CommitFault::RequestLost, false, b"b")] {
        harness.sequencer.script().faults.push_back(fault);
        let error = db.run_with(options, |tx| tx.put(&table(), key, b"new")).unwrap_err();
        assert!(matches!(error, Error::Unknown { source: Some(_), .. }), "{error}");
        assert_eq!((error.outcome(), error.is_retryable()), (Outcome::Unknown, false));
        harness.sequencer.script().unreachable = false;
        assert_eq!(harness.now(&table(), key).is_some(), committed);
    }
}

fn abort_by_another_client_writes_nothing(store: impl Store) {
    let harness = Harness::new(store);
    let sequencer = harness.sequencer.clone();
    harness.sequencer.script().before_commit =
        Some(Box::new(move || sequencer.another_ends(sequencer.last(), Status::Aborted)));
    assert!(matches!(last_error(harness.db.run_with(once(), put_two)), Error::AbortedByOther { .. }));
    assert_eq!(harness.versions(), 0);
}

fn a_deadline_that_passed_stops_the_writes(store: impl Store) {
    let harness = Harness::new(store);
    let options = RunOptions { timeout_ms: Some(0), ..once() };
    assert!(matches!(last_error(harness.db.run_with(options, put_two)), Error::Refused(_)));
    assert_eq!((harness.store.take_ops(), harness.sequencer.last_status()), (vec![], Status::Aborted));
}

fn retries_are_bounded(store: impl Store) {
    let harness = Harness::new(store);
    let retry = RetryPolicy { attempts_max: 5, pause_first: Duration::ZERO, ..RetryPolicy::default() };
    let mut runs = 0;
    let error = harness.db.run_with(RunOptions { retry, ..RunOptions::default() }, |tx| {
        runs += 1;
        harness.sequencer.commit_of_another(&table(), b"a");
        put_two(tx)
    });
    let error = error.unwrap_err();
    assert!(matches!(error, Error::RetriesExhausted { attempts: 5, .. }) && error.is_conflict(), "{error}");
    assert_eq!((runs, harness.versions(), harness.sequencer.unended().len()), (5, 0, 0));
}

fn oversized_write_fails_and_transaction_continues(store: impl Store) {
    let row_bytes_max = store.row_bytes_max();
    let harness = Harness::new(store);
    let table = table();
    // Zeros take two bytes each, and the table's name has some too.
    let key_bytes_max = KEY_BYTES_MAX.min((row_bytes_max - 100) / 2);
    let done = harness.db.run(|tx| {
        let long = vec![0; KEY_BYTES_MAX + 1];
        assert!(matches!(tx.get(&table, &long), Err(Error::KeyTooLong { .. })));
        assert!(matches!(tx.put(&table, &long, b""), Err(Error::KeyTooLong { .. })));
        assert!(matches!(tx.put(&table, b"a", &vec![0; VALUE_BYTES_MAX + 1]), Err(Error::ValueTooLong { .. })));
        for n in 0..3_u8 {
            tx.put(&table, &[n], &vec![n; VALUE_BYTES_MAX])?;
        }
        // Overwriting a key takes no more buffer space; a new key does.
        tx.put(&table, &[0], &vec![9; VALUE_BYTES_MAX])?;
        assert!(matches!(tx.put(&table, &[3], &vec![0; VALUE_BYTES_MAX]), Err(Error::TransactionTooLarge { .. })));
        for n in 0..3_u8 {
            tx.delete(&table, &[n])?;
        }
        if row_bytes_max <= KEY_BYTES_MAX {
            assert!(matches!(tx.put(&table, &long[..row_bytes_max], b""), Err(Error::KeyTooLong { .. })));
        }
        tx.put(&table, &long[..key_bytes_max], b"longest key")
    });
    done.unwrap();
    assert_eq!(harness.now(&table, &vec![0; key_bytes_max]).as_deref(), Some(&b"longest key"[..]));
}
