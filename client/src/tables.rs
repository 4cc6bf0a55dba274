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
//! The server's failures are [`Error::Table`](crate::Error::Table). After a failed call, every further call of the
//! transaction fails in the same way, and so does its commit. Only [`Error::TooLarge`](crate::Error::TooLarge) and
//! [`Error::WrongType`](crate::Error::WrongType) leave it usable. A table name or a topic has at most 255 bytes, a key
//! 16 KiB, one write a little under 16 MiB, and the writes of a transaction 64 MiB.

mod attempt;
mod database;
mod follower;
mod scan;
mod tx;

pub use database::{Done, RunOptions, Tables};
pub use follower::{Change, ChangeKind, Committed, FollowOptions, Follower, Message};
pub use scan::{Entry, Scan};
pub use seriatim_types::feed::FeedPosition;
pub use seriatim_wire::tables::replies::TableInfo;
pub use seriatim_wire::tables::{Conflict, Failure, FailureKind, FeedReason};
pub use tx::{Tx, View};

#[doc(hidden)]
pub use crate::connection::store_calls::StoreCall;
