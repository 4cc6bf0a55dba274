//! Connections to a sequencer or a table server.
//!
//! A call goes from a [`handle`] of the [`shared`] connection through [`call_retry`] to the [`link`], which
//! multiplexes callers on one [`stream`]. The [`keeper`] connects it to the server that [`route`] selects, and
//! [`waiters`] returns each reply to its caller. [`many_calls`] share a round trip.
//! [`table_calls`] has the requests to a table server, [`spares`] the
//! transactions that are begun there in advance, and [`spare_calls`] the requests for those. A table server passes
//! requests on to its sequencer over a [`relay`] connection. [`store_calls`] has an admin's calls to the
//! stores of a table server, and [`overview`] an admin's request for its reports. Async callers add the [`io_threads`],
//! the [`task_state`] and the [`wake_queues`]. [`worker_stop`] stops the workers of job queues.

pub(crate) mod background;
pub(crate) mod bulk_connection;
pub(crate) mod call;
pub(crate) mod call_retry;
pub(crate) mod feed_calls;
pub(crate) mod handle;
pub(crate) mod handshake;
pub(crate) mod io_threads;
pub(crate) mod keeper;
pub(crate) mod link;
mod many_calls;
pub(crate) mod open_transactions;
pub(crate) mod overview;
pub(crate) mod relay;
pub(crate) mod route;
pub(crate) mod shared;
pub(crate) mod signal;
pub(crate) mod silence;
pub(crate) mod spare_calls;
pub(crate) mod spares;
pub(crate) mod store_calls;
pub(crate) mod stream;
pub(crate) mod table_calls;
pub(crate) mod task_state;
pub(crate) mod timestamp_cache;
#[cfg(feature = "tls")]
pub(crate) mod tls_stream;
pub(crate) mod waiters;
pub(crate) mod wake_queues;
pub(crate) mod worker_stop;
pub(crate) mod write_buffer;
