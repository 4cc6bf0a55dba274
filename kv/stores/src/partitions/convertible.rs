//! The interface with which a direct database is converted into a logged database within the same store.
//! `admin/convert.rs` describes the procedure that uses it. Not a stable API.

use std::ops::AddAssign;

use seriatim_core::WritePointer;

use super::{Header, Partition};
use crate::{Page, PageLimits, StoreError, Write};

// The names of the operations, as they appear in the message of a `StoreError`.
#[cfg(any(feature = "redis", feature = "postgres"))]
pub(crate) const INSPECT: &str = "prepare a conversion";
#[cfg(any(feature = "fjall", feature = "redis", feature = "postgres"))]
pub(crate) mod action {
    pub const SET_ASIDE: &str = "set the direct rows aside";
    pub const PUT_BACK: &str = "put the direct rows back";
    pub const SCAN_ASIDE: &str = "read the direct rows";
    pub const PUT_ASIDE: &str = "complete an atomic batch";
    pub const DROP_ASIDE: &str = "drop the direct rows";
}

/// The size of the data that a conversion copies, counting one version of each row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    /// The number of rows.
    pub rows: u64,
    /// The total bytes of the rows' keys, including the table name in each row.
    pub key_bytes: u64,
    /// The total bytes of the rows' values.
    pub value_bytes: u64,
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Size) {
        self.rows += other.rows;
        self.key_bytes += other.key_bytes;
        self.value_bytes += other.value_bytes;
    }
}

/// The space that a conversion needs for its copy of the rows, and the space that the store has. Depending on the
/// store, this is memory or disk space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Room {
    /// An estimate of the bytes that the copy takes in the store.
    pub needed_bytes: u64,
    /// The bytes that the store has free. `None` if the store has no limit, or cannot tell.
    pub free_bytes: Option<u64>,
}

/// A store that can be converted from a direct into a logged database. During the conversion, the rows of the direct
/// database are *set aside*: they stay in the store beside the new partitions, and only the methods of this trait can
/// reach them.
pub trait Convertible: Send + Sync {
    /// Fails if something would stop a conversion, such as a missing right, and changes nothing. Returns the space that
    /// partitions of the size `copy` would need, and the space that is free.
    ///
    /// # Errors
    /// If the user's rights or the store's state would make a later call fail.
    fn inspect(&self, copy: Size) -> Result<Room, StoreError>;

    /// Creates the manifest and the partitions, like [`Partitions::create`](super::Partitions::create), and atomically
    /// with that sets the rows of the direct database aside. Does nothing if the store is logged already.
    ///
    /// # Errors
    /// If the store cannot answer.
    fn set_aside(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<(), StoreError>;

    /// Undoes [`Convertible::set_aside`], so that the store is direct again. Does nothing unless the first of
    /// `partitions` still has `header`. This works even if the store is full.
    ///
    /// # Errors
    /// If the store cannot answer.
    fn put_back(&self, partitions: &[Partition], header: Header) -> Result<(), StoreError>;

    /// Scans the old rows of the direct database, which a conversion keeps apart from the new partitions. Works like
    /// [`Store::scan`](crate::Store::scan).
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

    /// Writes to the old rows of the direct database, which a conversion keeps apart from the new partitions. Works
    /// like [`Store::put_all`](crate::Store::put_all). The writes are durable after the next
    /// [`Partitions::confirm`](super::Partitions::confirm).
    ///
    /// # Errors
    /// If the store cannot answer.
    fn put_aside(&self, version: WritePointer, writes: &[Write<'_>]) -> Result<(), StoreError>;

    /// Deletes the old rows of the direct database, which a conversion has kept apart from the new partitions, if there
    /// are any. The store deletes in batches, and calls `progress` with the size of each batch.
    ///
    /// # Errors
    /// If the store cannot answer; call it again.
    fn drop_aside(&self, progress: &mut dyn FnMut(u64)) -> Result<(), StoreError>;

    /// Returns the interface to the store's markers, if it has any. A marker replaces a deleted direct row, and makes a
    /// read of that row fail. A store needs markers if programs built with earlier releases of Seriatim could not
    /// otherwise notice that it has become logged.
    fn markers(&self) -> Option<&dyn Markers> {
        None
    }
}

/// A store in which programs of earlier releases read a single row without checking whether the store has become
/// logged. After a conversion they would take every row for absent, so each deleted row leaves a *marker*, on which
/// their read fails.
pub trait Markers {
    /// Returns the client addresses of the store's connections that seem to come from programs built with an earlier
    /// release of Seriatim.
    ///
    /// # Errors
    /// If the store does not list its connections.
    fn earlier_programs(&self) -> Result<Vec<String>, StoreError>;

    /// Removes the markers, the placeholders that make such programs fail when they read a deleted row. Works in
    /// batches, and calls `progress` with the number of markers in each batch.
    ///
    /// # Errors
    /// If the store cannot answer; call it again.
    fn remove(&self, progress: &mut dyn FnMut(u64)) -> Result<(), StoreError>;
}
