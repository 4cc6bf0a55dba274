//! The exact texts of errors, their chains of causes, and the way back to a closure's own error.

use std::sync::Arc;
use std::{io, iter};

use seriatim_client::{Client, ClientOptions};
use seriatim_kv::core::text::with_causes;
use seriatim_kv::core::{CommitError, CommitNumber, InvalidCause, WritePointer};
use seriatim_kv::{BoxError, Db, Error, Isolation, MemoryStore, RetryPolicy, RunOptions, StoreError, TransportError};

use crate::support::Harness;
use crate::support::serving::{Serving, embedded};

/// An error whose message omits its cause, as many of other crates do.
#[derive(Debug, thiserror::Error)]
#[error("outer")]
struct Outer(#[source] io::Error);

fn nested() -> BoxError {
    Outer(io::Error::other("inner")).into()
}

/// Also checks that printing the chain of causes repeats nothing.
#[track_caller]
fn assert_message(error: &dyn std::error::Error, expected: &str) {
    assert_eq!([error.to_string(), with_causes(error)], [expected; 2]);
}

#[test]
fn conflict_names_table_key_winner_and_label_after_retries() {
    let serving = Serving::start();
    let labeled = ClientOptions { label: "orders".into(), ..ClientOptions::default() };
    let retry = RetryPolicy { attempts_max: 2, ..RetryPolicy::default() };
    let options = RunOptions { retry, isolation: Isolation::Serializable, ..RunOptions::default() };
    for db in [
        Db::new(MemoryStore::new(), Arc::new(embedded())).with_label("orders"),
        Db::new(MemoryStore::new(), serving.client()).with_label("orders"),
        Db::new(MemoryStore::new(), Client::connect(serving.address(), labeled).unwrap()),
    ] {
        for (key, range, place) in [
            ("alice", "z".."a", r#"key "alice" of table "accounts""#),
            ("sum", "a".."c", r#"a scan of table "accounts""#),
            ("sum", "alic".."alid", r#"a scan of table "accounts" (key prefix "alic")"#),
        ] {
            let (table, mut expected) = (db.table("accounts"), String::new());
            let result = db.with_label("loser").run_with(options, |tx| {
                tx.scan(&table, range.clone())?.count();
                let won = db.independent().run_with(options, |other| other.put(&table, b"alice", b"1"))?;
                let winner = format!(r#"commit {} (transaction {}, label "orders")"#, won.csn.unwrap(), won.tx);
                expected = format!("transaction {} conflicts on {place} with {winner}", tx.write_pointer());
                tx.put(&table, key.as_bytes(), b"2")
            });
            assert_message(&result.unwrap_err(), &format!("gave up after 2 attempts: {expected}"));
        }
    }
}

#[test]
fn keys_and_labels_are_escaped_and_keys_are_bounded() {
    let check = |key: &[u8], shown: &str| {
        let (tx, csn, label) = (WritePointer(5), CommitNumber(7), Some("a\n\u{202e}".into()));
        let error = Error::Conflict { tx, table: "t".into(), key: key.into(), csn, winner: None, label };
        let winner = r#"commit 7 (label "a\n\u{202e}")"#;
        assert_message(&error, &format!(r#"transaction 5 conflicts on key {shown} of table "t" with {winner}"#));
    };
    check(b"", r#""""#);
    check(r#"Zürich's "a\b""#.as_bytes(), r#""Zürich's \"a\\b\"""#);
    check(b"user/\0\x07\xff", r#""user/\x00\x07\xff""#);
    check("\x1b[2J\n\u{202e}!".as_bytes(), r#""\x1b[2J\n\xe2\x80\xae!""#);
    check(&[b'x'; 128], &format!(r#""{}""#, "x".repeat(128)));
    check(&[0; 129], &format!(r#""{}"... (129 bytes)"#, r"\x00".repeat(128)));
    check("東".repeat(100).as_bytes(), &format!(r#""{}"... (300 bytes)"#, "東".repeat(42)));
}

#[test]
fn wrappers_show_every_cause_once_and_keep_the_chain() {
    let transport = || TransportError::new(nested(), true);
    for (error, start) in [
        (Error::abort(nested()), "the closure aborted the transaction"),
        (Error::Open { directory: "bank".into(), source: nested() }, r#"cannot open the database in "bank""#),
        (Error::Open { directory: "".into(), source: nested() }, "cannot open the database in memory"),
        (StoreError::refused("put", nested()).into(), "the store refused to put"),
        (
            StoreError::doubtful("put", nested()).into(),
            "the store failed to put, and the request may still take effect",
        ),
        (
            Error::RetriesExhausted { attempts: 1, last: Error::Transport(transport()).into() },
            "gave up after 1 attempt: a request to the sequencer failed",
        ),
        (
            Error::Unknown { tx: WritePointer(5), source: Some(transport()) },
            "it is not known whether transaction 5 committed: a request to the sequencer failed",
        ),
    ] {
        assert_message(&error, &format!("{start}: outer: inner"));
        let causes = iter::successors(std::error::Error::source(&error), |cause| cause.source());
        assert!(causes.last().unwrap().is::<io::Error>(), "{error:?}");
    }
}

#[test]
fn refusals_name_their_reason() {
    let tx = WritePointer(5);
    let expired = CommitError::Expired { tx };
    assert_message(&Error::Refused(expired.clone()), &format!("the commit was refused: {expired}"));
    let invalidated = Error::Invalidated { tx, cause: InvalidCause::Settled };
    assert_message(&invalidated, "transaction 5 became invalid: it was settled before its commit arrived");
    let corrupt = StoreError::Corrupt { what: "row", bytes: b"t\0".into() };
    assert_message(&Error::Store(corrupt), r#"the store holds a corrupt row: "t\x00""#);
}

#[test]
fn abort_reason_returns_only_the_closures_own_type() {
    let error = Harness::new(MemoryStore::new()).db.run(|_| Err::<(), _>(Error::abort(nested()))).unwrap_err();
    assert!(error.abort_reason::<Outer>().is_some() && error.abort_reason::<io::Error>().is_none());
    let unchanged = error.into_abort_reason::<io::Error>().unwrap_err();
    assert_eq!(unchanged.into_abort_reason::<Outer>().unwrap().0.to_string(), "inner");
    assert!(matches!(Error::NoCheckpoint.into_abort_reason::<Outer>(), Err(Error::NoCheckpoint)));
}
