//! Keys and reads of the bank in the history format.

use seriatim_core::WritePointer;
use seriatim_history::Read;

use super::accounts::TransferId;

pub fn account_key(account: u32) -> String {
    format!("account {account}")
}

pub fn ledger_key(id: TransferId) -> String {
    format!("transfer {}-{}", id.client, id.sequence)
}

pub fn read(account: u32, version: Option<WritePointer>) -> Read {
    Read { key: account_key(account), writer: version.map(|version| version.0), seq: None }
}
