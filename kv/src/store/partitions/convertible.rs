//! The calls with which a direct store becomes a logged one in place. `convert.rs` has the steps. Not a stable API.

use seriatim_core::WritePointer;

use super::{Header, Partition};
use crate::store::{Page, PageLimits, StoreError, Write};

// The actions in errors.
#[cfg(any(feature = "redis", feature = "postgres"))]
pub(in crate::store) const INSPECT: &str = "prepare a conversion";
#[cfg(any(feature = "fjall", feature = "redis", feature = "postgres"))]
pub(in crate::store) mod action {
    pub const SET_ASIDE: &str = "set the direct rows aside";
    pub const PUT_BACK: &str = "put the direct rows back";
    pub const SCAN_ASIDE: &str = "read the direct rows";
    pub const PUT_ASIDE: &str = "complete an atomic batch";
    pub const DROP_ASIDE: &str = "drop the direct rows";
}

/// An amount of rows, each with one version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// Their number.
    pub rows: u64,
    /// The bytes of their keys, with the names of their tables.
    pub key_bytes: u64,
    /// The bytes of their values.
    pub value_bytes: u64,
}

/// The space for a copy, in memory or on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Room {
    /// An estimate of what the copy takes.
    pub needed_bytes: u64,
    /// `None` if the store has no limit, or cannot tell.
    pub free_bytes: Option<u64>,
}

/// A store whose direct rows can lie *aside*: beside its partitions, where only these calls reach them.
pub trait Convertible: Send + Sync {
    /// Changes nothing. Returns the room for partitions of this size.
    ///
    /// # Errors
    /// If the user's rights or the store's state would make a later call fail.
    fn inspect(&self, copy: Size) -> Result<Room, StoreError>;

    /// As [`Partitions::create`](super::Partitions::create), and sets the direct rows aside in the same atomic step.
    /// Does nothing in a logged store.
    ///
    /// # Errors
    /// If the store cannot answer.
    fn set_aside(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<(), StoreError>;

    /// Undoes [`Convertible::set_aside`], if the first of the partitions has this header. A full store does that too.
    ///
    /// # Errors
    /// If the store cannot answer.
    fn put_back(&self, partitions: &[Partition], header: Header) -> Result<(), StoreError>;

    /// As [`Store::scan`](crate::Store::scan).
    ///
    /// # Errors
    /// If the store cannot answer.
    fn scan_aside(
        &self,
        start: &[u8],
        end: &[u8],
        at_most: WritePointer,
        limits: PageLimits,
    ) -> Result<Page, StoreError>;

    /// As [`Store::put_all`](crate::Store::put_all). It is durable after a confirmation.
    ///
    /// # Errors
    /// If the store cannot answer.
    fn put_aside(&self, version: WritePointer, writes: &[Write<'_>]) -> Result<(), StoreError>;

    /// Drops the rows that lie aside, if there are any. After each piece, `progress` gets the number in it.
    ///
    /// # Errors
    /// If the store cannot answer; call it again.
    fn drop_aside(&self, progress: &mut dyn FnMut(u64)) -> Result<(), StoreError>;

    /// The markers that replace dropped rows, if earlier releases could not tell otherwise that the store is logged.
    fn markers(&self) -> Option<&dyn Markers> {
        None
    }
}

/// A store in which earlier releases read a single row without looking at anything else.
pub trait Markers {
    /// The addresses of the connections that look like those of an earlier release.
    ///
    /// # Errors
    /// If the store does not list its connections.
    fn earlier_programs(&self) -> Result<Vec<String>, StoreError>;

    /// Removes the markers. After each piece, `progress` gets the number in it.
    ///
    /// # Errors
    /// If the store cannot answer; call it again.
    fn remove(&self, progress: &mut dyn FnMut(u64)) -> Result<(), StoreError>;
}
