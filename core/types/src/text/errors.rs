//! Parts of error messages that the client crates and the command line share.

use std::error::Error;

use crate::invalid_cause::InvalidCause;
use crate::pointer::{CommitNumber, WritePointer};

/// The messages of an error and all its causes, joined by `: `. A cause that a message ends with is not repeated.
pub fn with_causes(error: &dyn Error) -> String {
    let message = error.to_string();
    let Some(source) = error.source() else { return message };
    let causes = with_causes(source);
    if message.ends_with(&causes) {
        return message;
    }
    match message.strip_suffix(&source.to_string()) {
        Some(start) => format!("{start}{causes}"),
        None => format!("{message}: {causes}"),
    }
}

/// The winner of a conflict, as far as it is known: `commit 7 (transaction 50, label "orders")`.
pub fn conflict_winner(csn: CommitNumber, winner: Option<WritePointer>, label: Option<&str>) -> String {
    let label = label.filter(|label| !label.is_empty()).map(|label| format!("label {label:?}"));
    let known: Vec<String> = winner.map(|tx| format!("transaction {tx}")).into_iter().chain(label).collect();
    let what = if csn.0 == 0 { "a reservation".to_owned() } else { format!("commit {csn}") };
    if known.is_empty() { what } else { format!("{what} ({})", known.join(", ")) }
}

/// Why a transaction is invalid, as a clause.
pub fn invalid_reason(cause: InvalidCause) -> &'static str {
    match cause {
        InvalidCause::Asked => "a client or an operator invalidated it",
        InvalidCause::Expired => "it passed its deadline",
        InvalidCause::Disconnected => "its client disconnected and did not return in time",
        InvalidCause::Settled => "it was settled before its commit arrived",
        InvalidCause::LongAborted => "it was a LONG transaction and was aborted",
        InvalidCause::Unaccounted => "the sequencer lost track of it in a crash",
    }
}
