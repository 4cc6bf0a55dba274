//! Transactions on the tables of a table server, which `seriatim tables serve` starts.
//!
//! ```no_run
//! use seriatim_client::tables::Tables;
//! use seriatim_client::{ClientOptions, Error};
//!
//! let db = Tables::open("127.0.0.1:7650", ClientOptions::default())?;
//! db.run(|tx| {
//!     let coins = tx.get_many_as::<i64>("accounts", &["alice", "bob"])?;
//!     tx.put("accounts", "alice", (coins[0].unwrap_or(0) - 3).to_string())?;
//!     tx.put("accounts", "bob", (coins[1].unwrap_or(0) + 3).to_string())
//! })?;
//! # Ok::<(), Error>(())
//! ```
//!
//! The first read carries the begin, and the commit carries the writes, so this takes two round trips.
//!
//! # Errors
//!
//! The server's failures, and that of a [`Scan`] that reaches a later write, are [`Error::Table`](crate::Error::Table).
//! After a failed call, every further call of the
//! transaction fails in the same way, and so does its commit. Only the errors that arise in the client leave it usable:
//! [`Error::TooLarge`](crate::Error::TooLarge), [`Error::WrongType`](crate::Error::WrongType),
//! [`Error::Tuple`](crate::Error::Tuple) and [`Error::InvalidCall`](crate::Error::InvalidCall).
//!
//! A table name or a topic has at most 255 bytes, a key 16 KiB, one write a little under 16 MiB, and the writes of a
//! transaction 64 MiB.

mod attempt;
mod budget;
mod consumer;
mod database;
mod filter;
mod follower;
mod jobs;
mod numbers;
mod one_shot;
mod pending_number;
mod query;
mod read;
mod run;
mod scan;
mod selection;
mod trace;
mod tx;
mod worker;

pub use consumer::ConsumeOptions;
pub use database::Tables;
pub use filter::FeedFilter;
pub use follower::{Change, ChangeKind, Cleared, Committed, FollowOptions, Follower, Message};
pub use jobs::FailedJob;
pub use one_shot::TableKind;
pub use pending_number::PendingNumber;
pub use read::{Page, Read, Reads};
pub use run::{Done, Receipt, RunOptions};
pub use scan::{Entry, Scan};
pub use selection::Selection;
pub use seriatim_types::feed::FeedPosition;
pub use seriatim_wire::tables::replies::{Piece, TableInfo};
pub use seriatim_wire::tables::{Condition, Conflict, Expected, FailedCondition, Failure, FailureKind, FeedReason};
pub use trace::{AttemptOutcome, AttemptReport};
pub use tx::{Tx, View};
pub use worker::{Job, WorkOptions};

#[doc(hidden)]
pub use crate::connection::store_calls::StoreCall;
pub use crate::error::RunLimit;
