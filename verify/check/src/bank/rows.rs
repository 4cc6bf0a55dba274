//! Keys and reads of the bank in the history format.

use seriatim_core::WritePointer;
use seriatim_history::{Outcome, Read, Row};

use super::accounts::{Opened, TransferId};

pub fn account_key(account: u32) -> String {
    format!("account {account}")
}

pub fn ledger_key(id: TransferId) -> String {
    format!("transfer {}-{}", id.client, id.sequence)
}

/// The transaction that opened accounts, as a row of the history.
pub fn opening(opened: Opened) -> Row {
    Row {
        tx: Some(opened.tx.0),
        label: Some("opening".into()),
        writes: opened.accounts.map(account_key).collect(),
        outcome: Outcome::Committed,
        csn: opened.csn.map(|csn| csn.0),
        ..Row::default()
    }
}

pub fn read(account: u32, version: Option<WritePointer>) -> Read {
    Read { key: account_key(account), writer: version.map(|version| version.0), seq: None }
}
