//! The table server, frame by frame. The conformance suite tests it through the clients.

mod conditions;
mod conflicts;
mod consumer_limits;
mod consumers;
mod failures;
mod full_log;
mod hot_keys;
mod idempotency;
mod jobs;
mod limits;
mod numbers;
mod queue_kind;
mod reads;
mod rights;
mod rust_workers;
mod sequencer;
mod shared_calls;
mod spares;
mod store_calls;
mod support;
mod transactions;
