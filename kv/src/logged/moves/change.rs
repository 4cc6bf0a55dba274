//! A change of the stores of a logged database: its plan, its progress and its refusals.

use std::fmt;

use seriatim_core::StoreName;
use seriatim_core::text::quote;

/// A change for [`Db::change_stores`](crate::Db::change_stores).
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

/// The command that makes the change.
impl fmt::Display for StoreChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = if matches!(self, StoreChange::Add(_)) { "add" } else { "remove" };
        write!(f, "{verb}-store {}", quote(self.store().as_str()))
    }
}

/// The move of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionMove {
    /// The partition.
    pub partition: u16,
    /// The store that has it.
    pub from: StoreName,
    /// The store that gets it.
    pub to: StoreName,
}

/// The progress or the result of a change. Rows are counted for this call only.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Moved {
    /// The moves that were left at the start of the call.
    pub plan: Vec<PartitionMove>,
    /// The number of those that are made.
    pub partitions: usize,
    /// The versions that were copied.
    pub copied: u64,
    /// The keys that were found equal in both stores.
    pub compared: u64,
    /// The rows that were removed from old or unfinished copies.
    pub dropped: u64,
    /// The partitions that were not where the map had them, as after a restore of the sequencer, and were found in another store.
    pub found: Vec<PartitionMove>,
    /// The stores without partitions that did not answer. They may still have old copies.
    pub unreachable: Vec<StoreName>,
    /// Whether the change is complete.
    pub is_done: bool,
}

/// Why the stores were not changed. The database stays whole and in service.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MoveError {
    /// The store to remove was never a part of the database, or is neither a part of it nor listed.
    #[error("store {} is not a part of the database: `seriatim tables verify` lists its stores", quote(.0.as_str()))]
    NotMember(StoreName),
    /// The store to remove is the only one.
    #[error("store {} is the only store of the database: add another one first", quote(.0.as_str()))]
    LastStore(StoreName),
    /// The store to add has rows of a direct database.
    #[error("store {} has rows of a direct database: add an empty store", quote(.0.as_str()))]
    NotEmpty(StoreName),
    /// No store has a partition to spare.
    #[error(
        "each of the database's {0} partitions has a store to itself: to replace a store, remove it first; for more stores, \
         export the tables and import them into a database with more partitions"
    )]
    TooFewPartitions(usize),
    /// Another change has begun, or the sequencer was restored.
    #[error("{0} was stopped by another change of the stores, or by a restore: run it again when that has ended")]
    Superseded(StoreChange),
    /// The copy of a partition did not equal the original. It was removed.
    #[error(
        "the copy of partition {} in store {} differs from store {} at key {} of table {}, and was not put into service: \
         check that no other program changes these stores, and repeat the move",
        of.partition, quote(of.to.as_str()), quote(of.from.as_str()), quote(key), quote(table)
    )]
    Differs {
        /// The move.
        of: PartitionMove,
        /// Name of the table.
        table: String,
        /// The first key that differs.
        key: Vec<u8>,
    },
}
