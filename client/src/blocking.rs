//! The blocking client, with its transactions, pipelines, atomic batches and feeds.

pub(crate) mod batch;
pub(crate) mod chained;
pub(crate) mod client;
pub(crate) mod feeds;
pub(crate) mod lifetime;
pub(crate) mod pipeline;
pub(crate) mod read_snapshot;
pub(crate) mod stores;
pub(crate) mod tx;
