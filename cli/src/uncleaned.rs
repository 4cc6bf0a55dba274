//! The check before a command stops excluding a transaction whose writes a registered store may still hold.
//!
//! The server forgets a transaction by itself once every registered store has cleaned it. So while any store is registered, every
//! transaction that is still invalid is uncleaned in at least one. Guarded commands then send no request without `--force`,
//! which leaves no race with a transaction that becomes invalid after the check.

use seriatim_client::{Client, Error};
use seriatim_core::WritePointer;

use seriatim_console::output::quoted;

/// A message names at most 10 stores.
const NAMED_MAX: usize = 10;

/// The registered stores that have not cleaned up to `last`. Empty only if no store is registered: the slowest always counts,
/// because a transaction may have checkpoints above `last`.
pub fn uncleaned_stores(client: &Client, last: WritePointer) -> Result<Vec<String>, Error> {
    let stores = client.pruning()?.stores;
    let slowest = stores.iter().map(|(_, store)| store.bound).min();
    let behind = stores.iter().filter(|(_, store)| store.bound < last || Some(store.bound) == slowest);
    Ok(behind.map(|(name, _)| name.to_string()).collect())
}

/// The stores, for a message.
pub fn names(stores: &[String]) -> String {
    let mut names = stores.iter().take(NAMED_MAX).map(|name| quoted(name)).collect::<Vec<_>>().join(", ");
    if stores.len() > NAMED_MAX {
        names += &format!(" and {} more", stores.len() - NAMED_MAX);
    }
    format!("{} {names}", if stores.len() == 1 { "store" } else { "stores" })
}

/// The reason for a refusal, with the next step.
pub fn refusal(stores: &[String], transactions: &str) -> String {
    let subject = format!("{} {}", names(stores), if stores.len() == 1 { "has" } else { "have" });
    format!(
        "{subject} not cleaned {transactions}, whose uncommitted writes would become visible. Let cleaning finish (see \
         `seriatim invalid blocked`), or add --force if those writes are gone"
    )
}
