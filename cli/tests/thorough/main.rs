//! Each `seriatim check` passes on a correct server, and finds its injected bugs.

mod anomalies;
mod bank;
#[path = "../common/mod.rs"]
mod common;
mod history;
mod hot;
mod kills;
mod ledger;
mod mistakes;
mod outcomes;
