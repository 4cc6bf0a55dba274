//! Transactional key-value tables, with MVCC over fjall, Redis, PostgreSQL or memory.
//!
//! A *store* keeps versions of rows and knows nothing of transactions. A [`Coordinator`] is the interface to the
//! sequencer, which orders transactions and detects their conflicts. A [`Db`] puts the two together, and gives serializable
//! transactions across keys, tables and machines.
//!
//! ```text
//!  Db::run(|tx| …) ── begin ──▶ Coordinator            a write pointer and a snapshot
//!        │ reads at the snapshot, writes into a buffer
//!        └── commit with the writes ──▶ Coordinator    one sync; from here on new snapshots hold the writes
//!                                           │ the feed, in commit order
//!                                           ├──▶ Store       afterwards; until then readers take them from the feed
//!                                           └──▶ Follower    whole transactions, with their messages
//! ```
//!
//! ```
//! # fn main() -> Result<(), seriatim_kv::Error> {
//! # let directory = tempfile::tempdir().unwrap();
//! let db = seriatim_kv::Db::open(&directory)?;
//! let purses = db.table("purses");
//! db.run(|tx| {
//!     let alice = tx.get(&purses, b"alice")?.map_or(0, |coins| coins[0]);
//!     tx.put(&purses, b"alice", &[alice + 1])
//! })?;
//! assert_eq!(db.snapshot()?.get(&purses, b"alice")?, Some(vec![1]));
//! # Ok(())
//! # }
//! ```
//!
//! With a server, use `Db::new(store, seriatim_client::Client::connect(…)?)` and a store that all clients can reach.
//!
//! For a store of another kind, use a [`TransactionContext`](seriatim_client::TransactionContext) with a
//! participant for each store. The context works with a client of a server, or with an embedded sequencer through
//! [`EmbeddedService`].
//!
//! # Trade-offs
//!
//! - By default a commit checks each key that was read, present or not, and the part of a range that each scan has covered,
//!   against all later commits. [`Isolation::Snapshot`] checks only the written keys. It retries less, but two transactions
//!   that each read what the other writes may then both commit (write skew).
//! - The sequencer's log, saved states and backups hold keys and values, so protect them as you do
//!   the stores. Every `Db` also receives every write of the database.
//! - Calls block. From async code use `spawn_blocking`: everything here is `Send + Sync + 'static`.
//!
//! # The source code
//!
//! Each folder has a root file of the same name, whose header tells the folder's story. Start reading at `db.rs`.
//!
//! The folders are layers, and each imports only from those below it in this table.
//!
//! | folder | job |
//! |---|---|
//! | `hosted/` | the transactions that a table server runs for its remote clients |
//! | `admin/` | the work behind operators' commands: backup, restore, rebuild, transfer, changes of the stores |
//! | `follower/` | [`Follower`], with which an application consumes the feed |
//! | `db/` | [`Db`]: opening the database, and the retry loop of a transaction |
//! | `jobs/`, `stock.rs` | the rules of job queues; [`Stock`] |
//! | `tx/` | [`Tx`] and [`View`]: the begin, reads and buffered writes |
//! | `driver/` | threads and blocking calls: finding or creating the database, and sending a commit |
//! | `replication/` | the feed, the cache, applying commits to stores, garbage and moves, without I/O of its own |
//! | `commit/` | what a transaction collects for its commit, and declares to the sequencer |
//! | `identity.rs` | the record by which stores and sequencer recognise each other |
//! | `rows/` | tables, keys and counters as rows, and the version that a snapshot sees |
//! | `sequencer/` | the [`Coordinator`] trait, for a server and for an embedded sequencer |
//! | `store/` | the drivers of the stores, from `seriatim-stores`; the stores of a running table server |
//!
//! `error.rs` gathers the errors of all layers into [`Error`], and says which are retried.
#![forbid(unsafe_code)]

mod admin;
mod commit;
mod db;
mod driver;
mod error;
mod follower;
#[doc(hidden)]
pub mod hosted;
mod identity;
#[doc(hidden)]
pub mod jobs;
#[doc(hidden)]
pub mod replication;
mod rows;
mod sequencer;
mod stock;
pub mod store;
#[doc(hidden)]
pub mod testing;
mod tx;

pub use crate::commit::numbers::PendingNumber;
pub use crate::commit::retry::RetryPolicy;
pub use crate::commit::touched::TX_BYTES_MAX;
pub use crate::driver::report::{FeedReport, PartitionReport, PartitionState, StoreReport};
pub use crate::error::Mismatch;
pub use crate::follower::{Change, ChangeKind, Cleared, Committed, FollowOptions, Follower, Message};
pub use crate::replication::garbage::cleaned::Cleaned;
pub use crate::replication::moves::change::{MoveError, Moved, PartitionMove, StoreChange};
pub use crate::rows::Entry;
pub use crate::rows::key_range::KeyRange;
pub use crate::rows::lost::LostKeys;
pub use crate::rows::row::{KEY_BYTES_MAX, TABLE_BYTES_MAX, Table};
pub use crate::stock::Stock;
pub use db::{Db, Done};
pub use error::{BoxError, Error, Outcome};
pub use identity::{Identity, StoreIdentity};
#[cfg(all(feature = "client", feature = "embedded"))]
pub use sequencer::embedded_service::EmbeddedService;
pub use sequencer::{
    BeginFailure, Begun, ChainedBegins, CommitFailure, Coordinator, FeedFailure, SNAPSHOT_AGE_MAX, StoreFailure,
    TransportError, WritesFailure,
};
#[cfg(feature = "fjall")]
pub use store::fjall::FjallStore;
pub use store::memory::MemoryStore;
#[cfg(feature = "postgres")]
pub use store::postgres::PostgresStore;
#[cfg(feature = "redis")]
pub use store::redis::RedisStore;
pub use store::{AnyStore, Durability, Location, Page, PageLimits, Row, StoreError, Version, Versions, Write};
pub use tx::options::RunOptions;
pub use tx::scan::Scan;
pub use tx::view::View;
pub use tx::{Checkpoint, TOPIC_BYTES_MAX, Tx, VALUE_BYTES_MAX};

// The `seriatim` binary uses these modules. They are re-exported so that their public paths do not depend on the
// folders.
#[cfg(all(feature = "_servers", feature = "fjall", feature = "embedded"))]
#[doc(hidden)]
pub use crate::db::moved_stores::{refuse_copied_log, refuse_copy};
#[cfg(feature = "_servers")]
#[doc(hidden)]
pub use crate::db::stores_file;
#[cfg(feature = "client")]
#[doc(hidden)]
pub use admin::running;
#[doc(hidden)]
pub use admin::{backup, history, rebuild, salvage, transfer};
#[doc(hidden)]
pub use db::cleaner;
#[cfg(all(feature = "fjall", feature = "embedded"))]
#[doc(hidden)]
pub use db::halves::is_of_embedded_database;

/// The encodings of rows and values that `seriatim-migrate` needs. Not a stable API.
#[doc(hidden)]
pub mod encodings {
    pub use crate::replication::expiry::search;
    pub use crate::rows::counter::rows::key_row;
    pub use crate::rows::envelope::seal;
    pub use crate::rows::internal::{EXPIRY, is_internal_table};
    pub use crate::rows::row::{split, split_generation};

    /// The table of the same name and kind, with the rows of this generation.
    pub fn in_generation(table: &crate::Table, generation: u64) -> crate::Table {
        table.in_generation(generation)
    }
}

// These types of other Seriatim crates appear in this crate's signatures. They are re-exported so that a program needs
// no further dependency.
pub use seriatim_core as core;
pub use seriatim_core::feed::FeedPosition;
pub use seriatim_core::{Isolation, StoreName, tuple};
#[cfg(feature = "embedded")]
pub use seriatim_engine::{FeedSettings, HistorySettings};
pub use seriatim_wire::tables::{Condition, Expected, FailedCondition};

use seriatim_stores::lock;

/// Compiles the examples of the READMEs and of the handbook. `pages/` holds symbolic links, which `cargo package`
/// resolves.
#[cfg(doctest)]
mod pages {
    #[doc = include_str!("../README.md")]
    struct Readme;
    #[doc = include_str!("../pages/client.md")]
    struct Client;
    #[doc = include_str!("../pages/rust.md")]
    struct Rust;
    #[doc = include_str!("../pages/client-sequencer.md")]
    struct ClientSequencer;
    #[doc = include_str!("../pages/embedded.md")]
    struct Embedded;
}
