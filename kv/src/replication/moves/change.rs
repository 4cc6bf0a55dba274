//! The public types for adding a store to a database or removing one: the request, its progress and its errors.

use std::fmt;

use seriatim_core::StoreName;
use seriatim_core::text::{quote, quote_key};

/// A store to add to a database or to remove from it, with [`Db::change_stores`](crate::Db::change_stores).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoreChange {
    /// An empty store joins, and takes partitions from the fullest stores until it has its share.
    Add(StoreName),
    /// A store gives its partitions to the emptiest stores, and leaves.
    Remove(StoreName),
}

impl StoreChange {
    /// The store that joins or leaves.
    pub fn store(&self) -> &StoreName {
        let (StoreChange::Add(store) | StoreChange::Remove(store)) = self;
        store
    }
}

/// Shows the change as the command that makes it, such as `add-store` followed by the store's name.
impl fmt::Display for StoreChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if matches!(self, StoreChange::Add(_)) { "add" } else { "remove" };
        write!(f, "{verb}-store {}", quote(self.store().as_str()))
    }
}

/// The move of one partition from one store to another.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionMove {
    /// The number of the partition that moves.
    pub partition: u16,
    /// The store that has the partition before the move.
    pub from: StoreName,
    /// The store that has the partition after the move.
    pub to: StoreName,
}

/// The progress or the result of adding or removing a store. If an earlier call was interrupted, the counts do not
/// include the work of that call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Moved {
    /// The moves of partitions that the change still needed at the start of the call.
    pub plan: Vec<PartitionMove>,
    /// How many of the moves in `plan` are complete.
    pub partitions: usize,
    /// The number of versions of rows that were copied to another store.
    pub copied: u64,
    /// The number of keys that were compared after copying, and found equal in the old and the new store.
    pub compared: u64,
    /// The number of rows that were removed from old or unfinished copies of partitions.
    pub dropped: u64,
    /// The partitions that were not in the store where the sequencer expected them, but in another store, from which
    /// they are now read. This happens when the sequencer is restored from a backup that was made before a move.
    pub found: Vec<PartitionMove>,
    /// The stores that are assigned no partition and did not answer. They may still hold old copies of partitions,
    /// which could not be removed.
    pub unreachable: Vec<StoreName>,
    /// Whether the store has been added or removed completely. If not, run the same change again to finish it.
    pub is_done: bool,
}

/// The reason why a store could not be added or removed. The database has lost no data, and stays in service.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MoveError {
    /// The store to remove was never a part of the database, or is no longer a part and is not among the stores that
    /// the program passed to its `Db`.
    #[error("store {} is not a part of the database: `seriatim tables verify` lists its stores", quote(.0.as_str()))]
    NotMember(StoreName),
    /// The store to remove is the database's only store.
    #[error("store {} is the only store of the database: add another one first", quote(.0.as_str()))]
    LastStore(StoreName),
    /// The store to add would get no partition, because no other store has more than one. The number is that of the
    /// database's partitions.
    #[error(
        "each of the database's {0} partitions has a store to itself: to replace a store, remove it first; for more \
         stores, export the tables and import them into a database with more partitions"
    )]
    TooFewPartitions(usize),
    /// This change was interrupted, because another change of the stores has begun or the sequencer was restored.
    #[error("{0} was stopped by another change of the stores, or by a restore: run it again when that has ended")]
    Superseded(StoreChange),
    /// The new copy of a partition did not equal the original. The new copy was removed, and the original stays in
    /// service.
    #[error(
        "the copy of partition {} in store {} differs from store {} at key {} of table {}, and was not put into \
         service: check that no other program changes these stores, and repeat the move",
        of.partition, quote(of.to.as_str()), quote(of.from.as_str()), quote_key(key), quote(table)
    )]
    Differs {
        /// The move that made the differing copy.
        of: PartitionMove,
        /// The name of the table in which the copies differ.
        table: String,
        /// The first key of that table at which the copies differ.
        key: Vec<u8>,
    },
}
