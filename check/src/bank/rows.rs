//! What stands in the bank's history: accounts and transfers as rows have them.

use seriatim_core::WritePointer;
use seriatim_history::Read;

use super::accounts::TransferId;

/// An account as rows have it.
pub fn account_key(account: u32) -> String {
    format!("account {account}")
}

/// A row of the ledger as rows have it.
pub fn ledger_key(id: TransferId) -> String {
    format!("transfer {}-{}", id.client, id.sequence)
}

/// A read of an account as rows have it.
pub fn read(account: u32, version: Option<WritePointer>) -> Read {
    Read { key: account_key(account), writer: version.map(|version| version.0), seq: None }
}
