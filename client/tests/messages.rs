//! The exact texts of errors, and their chains of causes.

use std::error::Error as _;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use seriatim_client::*;
use seriatim_core::text::with_causes;
use seriatim_core::{ChangeId, CommitNumber, InvalidCause, Status, WritePointer};

use crate::double::{Declined, Harness};

/// Also checks that printing the chain of causes repeats nothing.
#[track_caller]
fn assert_message(error: &dyn std::error::Error, expected: &str) {
    assert_eq!([error.to_string(), with_causes(error)], [expected; 2]);
}

#[test]
fn call_errors_include_their_causes() {
    let (tx, io) = (WritePointer(5), || io::Error::other("no route"));
    for (error, expected) in [
        (Error::Connect { addresses: "a:1,b:2".into(), cause: io().into() }, "cannot connect to a:1,b:2: no route"),
        (Error::Lost(io().into()), "the connection was lost before the answer came: no route"),
        (Error::Write(Arc::new(io())), "cannot write the image: no route"),
        (Error::Service(Arc::new(io())), "the sequencer failed: no route"),
        (
            Error::TimedOut { after: Duration::from_secs(2), sent: false },
            "no answer within 2s: the request was not sent",
        ),
        (
            Error::NotCommitted { tx, ended: Status::Invalid(InvalidCause::Expired) },
            "transaction 5 did not commit: it passed its deadline",
        ),
    ] {
        assert_message(&error, expected);
    }
}

#[test]
fn unknown_outcome_is_stated_once() {
    let tx = WritePointer(5);
    let source = Error::Unknown { tx, cause: Cause::Silent };
    let expected = "it is not known whether transaction 5 committed: the server did not answer in time";
    assert_message(&source, expected);
    assert!(source.source().unwrap().is::<Cause>());
    assert_message(&Failure::Unknown { tx, source }, expected);
}

#[test]
fn executor_error_shows_and_returns_the_closures_error() {
    let error = Harness::new().executor().execute(|_| Err::<(), _>(Declined.into())).unwrap_err();
    assert_message(&error, "gave up after 1 attempt: the caller aborted the transaction: no");
    assert!(error.source().unwrap().source().unwrap().is::<Declined>());
}

#[test]
fn conflict_on_a_cell_names_table_row_and_column() {
    let cell = Cell { table: b"t", row: b"r", family: b"f", qualifier: b"q" };
    for (level, place) in [(ConflictLevel::Row, r#"row "r""#), (ConflictLevel::Column, r#"row "r", column "f":"q""#)] {
        let key = Some(ConflictKey { participant: "p".into(), key: level.key(cell).unwrap(), access: Access::Written });
        let (tx, change_id, csn) = (WritePointer(5), ChangeId(1), CommitNumber(7));
        let conflict = Conflict { tx, step: Step::Commit, change_id, key, csn, winner: None, label: None };
        let expected = format!(r#"transaction 5 conflicts on {place} of table "t" in participant "p" with commit 7"#);
        assert_eq!(conflict.to_string(), expected);
    }
}
