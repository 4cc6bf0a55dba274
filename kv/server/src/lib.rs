//! The table server: serves a [`Db`](seriatim_kv::Db) to remote clients. `formats/wire/TABLES.md` specifies its
//! protocol.
//!
//! A remote client only buffers writes and repeats what has failed. This server keeps the client's open transaction
//! between two requests, and serves thousands of transactions with a few threads.
//!
//! ```text
//!  socket ─▶ port ─▶ dispatcher ─▶ step ─▶ reply, from memory
//!                                   └─▶ lane ─▶ batch ─▶ sequencer or store ─▶ step ─▶ …
//! ```
//!
//! The *port* reads a request from a socket. The *dispatcher* checks the limits, finds the request's open transaction,
//! and answers the request at once if that takes no waiting. Otherwise the request becomes a *job*, and waits in a
//! *lane*, which is the queue for one kind of wait. A worker thread takes a *batch* of jobs from a lane, so that their
//! begins, their commits or their missing rows share one round trip. The dispatcher then sends each reply and takes the
//! transaction back, or passes the job to another lane.
//!
//! A *step* is one request of a transaction: some writes, and then one action, such as a read or the commit. A *run* is
//! the series of attempts that a client makes at one transaction until an attempt commits.
//!
//! Changes to threads, batching, limits, metrics and the failures that clients see belong here. The rules of a remote
//! transaction are in `kv/src/hosted`, sockets and authentication in `net/src/port.rs`, the encoding of requests in
//! `formats/wire`, and the flags of the command in `cli/server`.
//!
//! | file | job |
//! |---|---|
//! | `server.rs` | the threads, the stop, and the checks of readiness. Start reading there |
//! | `dispatcher.rs` | the clients, their open transactions and the limits; turns requests into jobs |
//! | `dispatcher/periodic.rs`, `dispatcher/watch.rs` | enforce the time limits, and show the open transactions to monitoring |
//! | `dispatcher/deferral.rs` | decides which queued requests wait for memory |
//! | `dispatcher/hot_keys.rs` | tells the callers that have left the queue of a hot key from those that wait |
//! | `dispatcher/waits.rs` | counts unanswered requests, and limits those that wait on purpose |
//! | `dispatcher/workers.rs` | takes the requests of job queues' workers, and keeps those that wait for a job |
//! | `dispatcher/overview.rs` | takes the requests of `seriatim top` |
//! | `dispatcher/store_calls.rs` | joins the pieces of the calls that an operator's command makes to the stores |
//! | `job.rs` | a request on its way from arrival to reply |
//! | `lanes.rs` | the queues that form batches and limit the threads |
//! | `lanes/hot_keys.rs` | the order of the begins that wait for a hot key |
//! | `step.rs` | the work on one request of a transaction, and the choice of its next lane |
//! | `batch.rs` | the waiting that the requests of a batch share, for the sequencer or a store |
//! | `follow.rs` | the work for consumers of the change feed |
//! | `consume.rs` | consumers that take their work in transactions, and watches of a key |
//! | `waiting.rs` | the shared wait of these requests for a new entry of the feed |
//! | `workers.rs` | the work on the requests of job queues' workers |
//! | `sequencer.rs` | opens the database's sequencer to admins, on the same port |
//! | `rights.rs` | what a limited token may ask, and what it is told |
//! | `failure.rs` | the translation of the database's errors into the protocol's failures |
//! | `detours.rs` | decides whether a client is sent to another server after a store has failed |
//! | `monitoring.rs` | slow transactions, contended keys, the sizes of tables, and the alarms about stores and backups |
//! | `counts.rs`, `admin.rs` | the metrics, and all reports on the admin port |
//!
//! **Durability.** The server keeps only open transactions. It answers a commit only after the sequencer has answered
//! it. If that reply is lost, any other table server can ask the sequencer for the outcome.
#![forbid(unsafe_code)]

#[cfg(feature = "admin")]
mod admin;
mod batch;
mod consume;
mod counts;
mod detours;
mod dispatcher;
mod failure;
mod follow;
mod job;
mod lanes;
#[cfg_attr(not(feature = "admin"), allow(dead_code, reason = "only the admin port reads the findings"))]
mod monitoring;
mod rights;
mod sequencer;
mod server;
mod step;
mod waiting;
mod workers;

pub use counts::{FAILURES, REQUESTS, TableCounts};
pub use dispatcher::TableLimits;
pub use monitoring::Thresholds;
#[doc(hidden)]
pub use rights::RightsCheck;
pub use server::{ServeError, TableServer};

/// Locks a mutex even if a thread has panicked while it held the lock. The values behind this crate's mutexes stay
/// usable after a panic, and one failed caller must not take all others down.
fn lock<T: ?Sized>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
