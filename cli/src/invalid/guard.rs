//! The check before a command stops excluding a transaction whose writes a registered store may still hold.
//!
//! The server forgets a transaction by itself once every registered store has cleaned it. So while any store is registered, every
//! transaction that is still invalid is uncleaned in at least one. Guarded commands then send no request without `--force`,
//! which leaves no race with a transaction that becomes invalid after the check.

use std::error::Error;

use seriatim_client::Client;
use seriatim_core::WritePointer;

use crate::output::{chain, quoted};

/// A message names at most 10 stores.
const NAMED_MAX: usize = 10;

/// The registered stores that have not cleaned up to `last`. Empty only if no store is registered: the slowest always counts,
/// because a transaction may have checkpoints above `last`.
pub fn uncleaned_stores(client: &Client, last: WritePointer) -> Result<Vec<String>, Box<dyn Error>> {
    let failed =
        |error| format!("nothing was done: list the registered stores (--force skips this): {}", chain(&error));
    let stores = client.pruning().map_err(failed)?.stores;
    let slowest = stores.iter().map(|(_, store)| store.bound).min();
    let behind = stores.iter().filter(|(_, store)| store.bound < last || Some(store.bound) == slowest);
    Ok(behind.map(|(name, _)| name.to_string()).collect())
}

/// The reason for a refusal, with the next step.
pub fn refusal(stores: &[String], transactions: &str) -> String {
    let mut names = stores.iter().take(NAMED_MAX).map(|name| quoted(name)).collect::<Vec<_>>().join(", ");
    if stores.len() > NAMED_MAX {
        names += &format!(" and {} more", stores.len() - NAMED_MAX);
    }
    let subject = if stores.len() == 1 { format!("store {names} has") } else { format!("stores {names} have") };
    format!(
        "{subject} not cleaned {transactions}, whose uncommitted writes would become visible. Let cleaning finish (see \
         `seriatim invalid blocked`), or add --force if those writes are gone"
    )
}
