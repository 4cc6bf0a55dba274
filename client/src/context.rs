//! Transactions over several participants, and their retries. Start reading at [`transaction_context`].

pub(crate) mod change_key;
pub(crate) mod committer;
pub(crate) mod executor;
pub(crate) mod failure;
pub(crate) mod guard;
pub(crate) mod keyed_changes;
pub(crate) mod participant;
pub(crate) mod participants;
pub(crate) mod retry;
pub(crate) mod run;
pub(crate) mod service;
pub(crate) mod start_options;
pub(crate) mod transaction_context;
