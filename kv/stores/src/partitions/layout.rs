//! The two layouts in which a store keeps the partitions of a logged database, and the upgrade from the first to the
//! second. `kv/FORMAT.md` has the bytes of each.

use super::convertible::{Room, Size};
use super::{Partition, Partitions};
use crate::StoreError;

/// The way in which a store arranges the rows of a logged database.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Layout {
    /// Each partition has its own order of rows, and every write adds a version. Programs of every release that knows
    /// logged databases can use such a store.
    One = 1,
    /// Each row has a place for its newest version, which a step may overwrite, and a scan need not visit each partition
    /// in turn. Programs that know only the first layout refuse such a store.
    Two = 2,
}

/// What a server's store has in the place of the manifest of [`Layout::One`], from the start of its upgrade on and in
/// [`Layout::Two`]: an identity record whose first field says that it has format 2. A release that knows only the first
/// layout then refuses the store, and tells the operator to upgrade the program.
#[cfg(any(feature = "redis", feature = "postgres"))]
pub(crate) const LATER_FORMAT: &[u8] = b"\x06format\x02\x32";

/// How far the upgrade of a store has come. Each stage is recorded in the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpgradeStage {
    /// The store has [`Layout::One`], and is in service.
    NotBegun,
    /// The store is out of service. Each partition is in the old layout, in the new layout, or in both. The call of
    /// [`Upgradable::fence`] may have been interrupted, so each command repeats that call.
    Fenced,
    /// The store has [`Layout::Two`], and is in service.
    Done,
}

/// The calls with which one command upgrades a store from [`Layout::One`] to [`Layout::Two`].
///
/// The command fences the store. It then copies each partition from the old side to the new side, compares the two,
/// and drops the old one. Every call may be repeated, also after a crash or a failover of the store, and also by two
/// commands at once.
pub trait Upgradable {
    /// The stage that the store has recorded.
    ///
    /// # Errors
    /// If the store cannot answer, or is not logged.
    fn stage(&self) -> Result<UpgradeStage, StoreError>;

    /// The space that the upgrade needs, and the space that is free, if the store's partitions have the size `all`
    /// together. A store that frees a dropped partition at once needs room for a second copy of only `at_once`, the
    /// most that is in both layouts at any moment.
    ///
    /// # Errors
    /// If the store cannot answer.
    fn room(&self, at_once: Size, all: Size) -> Result<Room, StoreError>;

    /// Fails if the user lacks a right that the upgrade of these partitions needs. Changes nothing.
    ///
    /// # Errors
    /// Also if the store cannot answer.
    fn check_rights(&self, _partitions: &[Partition]) -> Result<(), StoreError> {
        Ok(())
    }

    /// Takes a store out of service, unless its upgrade is done, and waits until that is durable. Afterwards no step
    /// changes the old side, and every read of these partitions fails, also in running programs of earlier releases.
    /// [`Partitions::manifest`] still answers in this release. The other calls fail with [`StoreIsUpgrading`].
    ///
    /// # Errors
    /// If the store cannot answer.
    fn fence(&self, partitions: &[Partition]) -> Result<(), StoreError>;

    /// The partitions of a fenced store in one layout. The old side takes only `read`, and shows the headers that it
    /// had at the fence. It refuses to read a partition that is not fenced. The new side takes `add`, `read`, `apply`,
    /// `replace_header` and `confirm`.
    fn side(&self, layout: Layout) -> Box<dyn Partitions + '_>;

    /// Removes a partition from the old side, the header first, in portions that do not block the server for long.
    ///
    /// # Errors
    /// If the store cannot answer, or is not fenced.
    fn drop_old(&self, partition: Partition) -> Result<(), StoreError>;

    /// Puts a fenced store into service in the new layout, and waits until that is durable.
    ///
    /// # Errors
    /// If the store cannot answer.
    fn finish(&self) -> Result<(), StoreError>;
}

/// The cause with which a store refuses calls between [`Upgradable::fence`] and [`Upgradable::finish`].
#[derive(Debug, thiserror::Error)]
#[error("it is being upgraded: wait for `seriatim tables upgrade`, or run that command again if it was interrupted")]
pub struct StoreIsUpgrading;
