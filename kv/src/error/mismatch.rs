//! The ways in which stores, sequencer and program may not belong together.

use std::sync::OnceLock;

use seriatim_core::feed::{FeedId, Timeline};
use seriatim_core::text::{quote, quote_key};
use seriatim_core::{CommitNumber, StoreName, WritePointer};
use seriatim_wire::SequencerId;

use crate::rows::row::Table;

/// The way out if the sequencer that a database needs is gone.
const SALVAGE: &str = "If the right sequencer is lost, `seriatim tables salvage` gets the rows out";

/// An injected bug for testing the checkers. Once this function is set, every database of the process ignores the
/// mismatches for which the function returns true.
pub static OVERLOOKED: OnceLock<fn(&Mismatch) -> bool> = OnceLock::new();

/// A store that does not fit the sequencer, the other stores or the program. Using it would give wrong values.
///
/// `store` is the name under which the program passed the store when it opened the `Db`, or `store` for
/// [`Db::new`](crate::Db::new).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Mismatch {
    /// The store was written with another sequencer.
    #[error(
        "store {} belongs to sequencer {stored}, but this is sequencer {found}: connect to the right one, or restore \
         its data directory. {SALVAGE}",
        name(store)
    )]
    Sequencer {
        /// The name of the store that was refused.
        store: StoreName,
        /// The sequencer that the store's identity record names.
        stored: SequencerId,
        /// The sequencer in use.
        found: SequencerId,
    },
    /// The store belongs to another database than the other stores, or than the one that this `Db` has used so far.
    #[error(
        "store {} belongs to database {stored:016x}, but is used in database {expected:016x}: correct its address",
        name(store)
    )]
    Database {
        /// The name of the store that was refused.
        store: StoreName,
        /// The database that the store's identity record names.
        stored: u64,
        /// The database in use.
        expected: u64,
    },
    /// Two addresses lead to one store.
    #[error("{} and {} are the same store: give each name a store of its own", name(other), name(store))]
    ListedTwice {
        /// The name of the store that was refused.
        store: StoreName,
        /// The second name under which the program passed the same store when it opened the `Db`.
        other: StoreName,
    },
    /// The program opened the `Db` with other stores (shards) than the database was written with, so it would look for
    /// rows in the wrong stores.
    #[error(
        "store {shown} holds shard {} of {}, but is listed as {shown} of {}: list all its shards under their names",
        name(stored_name),
        list(stored),
        list(listed),
        shown = name(store)
    )]
    Shards {
        /// The name of the store that was refused.
        store: StoreName,
        /// The name that the store has according to its identity record.
        stored_name: StoreName,
        /// The shards that the store's identity record lists.
        stored: Vec<StoreName>,
        /// The names of the stores that the program passed when it opened the `Db`.
        listed: Vec<StoreName>,
    },
    /// The store has no identity record, although the database exists. The store was wiped, or its address leads to
    /// another store.
    #[error(
        "store {} has no identity record, but should be a part of {}: correct its address. If it was wiped, use \
         `seriatim tables rebuild`",
        name(store),
        name(registration)
    )]
    Missing {
        /// The name of the store that was refused.
        store: StoreName,
        /// The database's name in the sequencer's registry, the list of the stores that use this sequencer.
        registration: StoreName,
    },
    /// The embedded store is empty, although the log beside it has a database.
    #[error("store {} was wiped: use `seriatim tables rebuild` or `seriatim tables restore`", name(store))]
    Wiped {
        /// The name of the store that was refused.
        store: StoreName,
    },
    /// A store has data in a format that only `seriatim tables migrate` reads.
    #[error("{why}")]
    OldFormat {
        /// The store's refusal, which names the way out.
        why: String,
    },
    /// The sequencer's registry of stores has no entry for the database.
    #[error(
        "the stores belong to {}, which the sequencer has not registered: it was removed, or the sequencer is another \
         one or an older copy. Use the right sequencer, or register the database again with `seriatim tables init`",
        name(registration)
    )]
    Unregistered {
        /// The database's name in the sequencer's registry, the list of the stores that use this sequencer.
        registration: StoreName,
    },
    /// The sequencer was restored to an earlier point, and the store has since removed old versions that were current
    /// at that point.
    #[error(
        "store {} was cleaned up to {collected}, but the sequencer was restored to {restored}, and needs versions that \
         are gone. Restore it to a later point. {SALVAGE}. Otherwise restore both with `seriatim tables restore`",
        name(store)
    )]
    CleanedBeyondRestore {
        /// The name of the store that was refused.
        store: StoreName,
        /// The pointer up to which old versions, or the records that list them, are gone.
        collected: WritePointer,
        /// The write pointer up to which all transactions had ended at the point to which the sequencer was restored.
        restored: WritePointer,
    },
    /// The store was set up by a later release.
    #[error("store {} has format {format}, but this release reads formats up to {supported}: upgrade it", name(store))]
    Format {
        /// The name of the store that was refused.
        store: StoreName,
        /// The format of the store's identity record.
        format: u64,
        /// The newest format that this release reads.
        supported: u64,
    },
    /// The stores belong to a database, but the sequencer does not have the feed with that database's writes.
    #[error(
        "the stores belong to feed {feed}, which the sequencer does not have: repeat `seriatim tables init` \
         if it was interrupted, or else use the right sequencer. {SALVAGE}, also after the feed was removed. \
         Use `seriatim tables restore` only if a backup is further"
    )]
    NoFeed {
        /// The feed.
        feed: FeedId,
    },
    /// A database has partitions in a store that the program did not pass when it opened the `Db`, and cannot
    /// [connect](crate::Db::with_connector) to.
    #[error(
        "the database has partitions in store {}, which is not listed: add it to the stores file, or to the program's \
         list and restart the program",
        name(store)
    )]
    Unlisted {
        /// The store, as the database names it.
        store: StoreName,
    },
    /// A store of a database lacks a partition.
    #[error(
        "store {} lacks partition {partition}: correct its address, or use `seriatim tables rebuild` if it was wiped. \
         If the sequencer was restored, repeat the last `seriatim tables add-store` or `remove-store`",
        name(store)
    )]
    PartitionMissing {
        /// The name of the store that was refused.
        store: StoreName,
        /// The number of the partition.
        partition: u16,
    },
    /// A partition lacks commits that its store once reported as durable. The sequencer has dropped those commits from
    /// the feed since, so they cannot be applied again.
    #[error(
        "partition {partition} of store {} is at commit {position}, but the feed's tail starts after {start}, and its \
         history no earlier: the store is an older copy or a deposed primary. Use the current one, or `seriatim \
         tables rebuild`. If a cluster's `seriatim status` shows the alarm history_incomplete, first wait until the \
         leader has fetched its history",
        name(store)
    )]
    PartitionBehind {
        /// The name of the store that was refused.
        store: StoreName,
        /// The number of the partition.
        partition: u16,
        /// The number of the newest commit that the partition has applied.
        position: CommitNumber,
        /// The commit after which the sequencer still has the feed's entries: the start of the history on disk or,
        /// without a history, of the tail in memory.
        start: CommitNumber,
    },
    /// A partition has applied commits that the sequencer's feed lacks, or has removed rows because of such commits. So
    /// the sequencer runs on an older copy of its data.
    #[error(
        "partition {partition} of store {} relies on commit {position}, but the feed ends at {last}: the sequencer is \
         an older copy. Use the current data directory, or one made by `seriatim backup restore` from an archive that \
         has that commit. {SALVAGE}",
        name(store)
    )]
    PartitionAhead {
        /// The name of the store that was refused.
        store: StoreName,
        /// The number of the partition.
        partition: u16,
        /// The number of the commit that the partition has applied, or for which it has removed rows.
        position: CommitNumber,
        /// The commit number of the feed's newest entry.
        last: CommitNumber,
    },
    /// A partition belongs to another database, or was written by a copy of the sequencer that this sequencer does not
    /// descend from.
    #[error(
        "partition {partition} of store {} is on timeline {timeline}, which is not in the history of the feed: correct \
         the store's address, or use the right sequencer. If a copy of the sequencer's directory has served this \
         store, go on with that copy. {SALVAGE}",
        name(store)
    )]
    PartitionTimeline {
        /// The name of the store that was refused.
        store: StoreName,
        /// The number of the partition.
        partition: u16,
        /// The partition's timeline, which identifies the branch of the feed that the partition follows.
        timeline: Timeline,
    },
    /// The program opens a table with another table kind (plain, with adds, or with a time to live) than the table was
    /// written with.
    #[error(
        "table {} is stored {}, but is used {}: open it as it is stored, or change it with Db::alter_table",
        quote(stored.name()), stored.kind(), used.kind()
    )]
    TableKind {
        /// The table as it is stored.
        stored: Table,
        /// The table as the program uses it.
        used: Table,
    },
    /// A [`Stock`](crate::Stock) is used with fewer shares than it was filled with.
    #[error("stock {} has up to {stored} shares, but is used with {used}: use at least {stored}", quote_key(key))]
    Shares {
        /// The stock's key.
        key: Vec<u8>,
        /// The greatest number of shares that the stock was ever filled with.
        stored: u8,
        /// The number of shares with which the program uses the stock.
        used: u8,
    },
}

impl Mismatch {
    /// Whether a store of a database lacks data that a rebuild can bring back. A wrong address looks the same.
    pub(crate) fn is_loss(&self) -> bool {
        matches!(self, Mismatch::Missing { .. } | Mismatch::PartitionMissing { .. } | Mismatch::PartitionBehind { .. })
    }

    /// Returns this mismatch as an error. It returns `Ok` only if a test has injected the bug of ignoring the mismatch,
    /// through [`OVERLOOKED`].
    pub(crate) fn refuse(self) -> Result<(), Mismatch> {
        if OVERLOOKED.get().is_some_and(|is_overlooked| is_overlooked(&self)) { Ok(()) } else { Err(self) }
    }
}

fn name(name: &StoreName) -> String {
    quote(name.as_str()).to_string()
}

fn list(names: &[StoreName]) -> String {
    format!("[{}]", names.iter().map(name).collect::<Vec<_>>().join(", "))
}
