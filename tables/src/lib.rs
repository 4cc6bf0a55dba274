//! The table server: serves a [`Db`](seriatim_kv::Db) to remote clients. `formats/wire/TABLES.md` specifies its protocol.
//!
//! | module | job |
//! |---|---|
//! | `server` | the threads. Start reading there |
//! | `dispatcher` | open transactions and limits; turns requests into jobs |
//! | `detours` | which clients are sent to another server after the failure of a store |
//! | `job`, `lanes` | a request on its way, and the queues that form batches |
//! | `steps`, `follow` | the work, which may wait for the sequencer and the stores |
//! | `failure`, `counts`, `admin` | the database's errors on the wire; metrics, and their names on the admin port |
//!
//! **Durability.** The server keeps only open transactions. It answers a commit once the sequencer has, and any other server can ask
//! the sequencer for that outcome.
#![forbid(unsafe_code)]

#[cfg(feature = "admin")]
mod admin;
mod counts;
mod detours;
mod dispatcher;
mod failure;
mod follow;
mod job;
mod lanes;
mod server;
mod steps;

pub use counts::{FAILURES, REQUESTS, TableCounts};
pub use dispatcher::TableLimits;
pub use server::{ServeError, TableServer};

/// Locks a mutex even if a thread has panicked while it held the lock. The values behind this crate's mutexes stay
/// usable after a panic, and one failed caller must not take all others down.
fn lock<T: ?Sized>(mutex: &std::sync::Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}
