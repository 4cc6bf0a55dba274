//! The async client, for tokio tasks.

pub(crate) mod async_caller;
pub(crate) mod async_client;
pub(crate) mod async_tx;
pub(crate) mod on_thread;
pub(crate) mod pending_calls;
pub(crate) mod waking_task;
