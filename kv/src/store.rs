//! The interface to a store: put and remove versions of rows, and read them newest first.

mod any;
#[cfg(any(feature = "redis", feature = "postgres"))]
mod connections;
#[cfg(feature = "fjall")]
pub mod fjall;
#[cfg(any(feature = "redis", feature = "postgres"))]
mod logins;
pub mod memory;
#[doc(hidden)]
pub mod partitions;
#[cfg(any(feature = "redis", feature = "postgres"))]
mod pool;
#[cfg(feature = "postgres")]
pub mod postgres;
#[cfg(feature = "redis")]
pub mod redis;
#[cfg(any(feature = "redis", feature = "postgres"))]
mod socket;
#[cfg(any(feature = "redis", feature = "postgres"))]
mod tls;
mod tree;

use std::sync::Arc;

use seriatim_core::text::{quote, with_causes};
use seriatim_core::{StoreName, WritePointer};

pub use self::any::AnyStore;
use self::partitions::Partitions;

use crate::error::boxed::BoxError;

/// The maximum number of rows written between two checks of a deadline.
pub(crate) const ROWS_PER_DEADLINE_CHECK: usize = 1024;

/// Versions that a read asks for at first; the newest one is nearly always visible.
pub(crate) const VERSIONS_FIRST: usize = 4;

/// The start of the rows that hold a store's identity (`identity/records.rs`).
pub(crate) const RESERVED: [u8; 8] = [0xff; 8];

pub(crate) fn is_reserved(row: &[u8]) -> bool {
    row.starts_with(&RESERVED)
}

/// The maximum size of a page or of a write request: 1 MiB of rows and values. A larger version travels alone.
pub(crate) const PAGE_BYTES_MAX: usize = 1 << 20;

/// A store of versioned rows.
///
/// Rows are opaque bytes, none a prefix of another. A version is a write pointer with a value, or with none: a
/// tombstone, which a reader takes for "deleted". The store needs no transactions and no snapshot of its own: what a
/// reader may see is decided by the sequencer's snapshot, and versions that a snapshot holds do not change.
///
/// All calls may come from many threads at once. Each of `put` and `remove` is atomic, and seen by every call that
/// starts after it returned.
pub trait Store: Send + Sync + 'static {
    /// True if old versions stay readable below newer ones. A [`Db`](crate::Db) needs that; a store that keeps only the
    /// last writer's value cannot serve a snapshot.
    const VERSIONED: bool;
    /// The maximum row length in bytes. Longer rows are refused before anything is written. Default: no limit.
    const ROW_BYTES_MAX: usize = usize::MAX;

    /// Writes one version of a row; `None` is a tombstone. Writing the same version again replaces it.
    ///
    /// # Errors
    /// [`StoreError::Refused`] guarantees that the version is never written. After any other error the write is in
    /// doubt, and the transaction is invalidated instead of aborted.
    fn put(&self, row: &[u8], version: WritePointer, value: Option<&[u8]>) -> Result<(), StoreError>;

    /// Writes one version of several rows, in any order and not atomically. Default: one `put` for each row.
    ///
    /// # Errors
    /// As for `put`; any of the rows may then have been written.
    fn put_all(&self, version: WritePointer, writes: &[Write<'_>]) -> Result<(), StoreError> {
        writes.iter().try_for_each(|(row, value)| self.put(row, version, *value))
    }

    /// Removes one version, not necessarily the newest. A missing version is no error.
    ///
    /// # Errors
    /// As for `put`.
    fn remove(&self, row: &[u8], version: WritePointer) -> Result<(), StoreError>;

    /// Removes several versions, in any order and not atomically. Default: one `remove` for each.
    ///
    /// # Errors
    /// As for `put_all`.
    fn remove_all(&self, versions: &[RowVersion<'_>]) -> Result<(), StoreError> {
        versions.iter().try_for_each(|(row, version)| self.remove(row, *version))
    }

    /// The newest `limit` versions of a row at or below `at_most`, newest first.
    ///
    /// # Errors
    /// If the store cannot answer.
    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError>;

    /// As `versions`, but it may end after any version if it sets [`Versions::more`]. The stores of this crate return at most
    /// 1 MiB, or one version. Default: `versions`.
    ///
    /// # Errors
    /// If the store cannot answer.
    fn versions_page(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.versions(row, at_most, limit)
    }

    /// Rows in `start..end`, in order, each with its newest versions at or below `at_most`. Rows without such a version
    /// are omitted. A page may end early if [`Page::next`] is set and is greater than `start`, and so may the versions of a
    /// row if [`Versions::more`] is set. The stores of this crate return at most 1 MiB, or one version.
    ///
    /// # Errors
    /// If the store cannot answer.
    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError>;

    /// Makes every `put` and `remove` that returned before this call durable, as far as the store supports it. Called
    /// before each commit, and before a removal is reported to the sequencer.
    ///
    /// # Errors
    /// If it is not known whether all of it is durable.
    fn flush(&self) -> Result<(), StoreError>;

    /// Writes one version and makes it durable. A database keeps its identity this way, in rows that start with `0xff`.
    ///
    /// # Errors
    /// As for `put` and `flush`.
    fn put_and_flush(&self, row: &[u8], version: WritePointer, value: &[u8]) -> Result<(), StoreError> {
        self.put(row, version, Some(value)).and_then(|()| self.flush())
    }

    /// Where the rows are. A database recognises a wiped store by it. Default: unknown.
    fn store_location(&self) -> Location {
        Location::Unknown
    }

    /// Makes every later call fail, except for rows that start with `0xff`, while the store has no version of `row` at or above
    /// `at_least`. This replaces an earlier requirement. The error's source is [`RequiredVersionMissing`].
    ///
    /// Returns true if the store does that, or cannot lose rows while it is open. Default false: the database then looks for the
    /// version itself, in a read of its own, at intervals and after each read that finds nothing.
    fn require_version(&self, row: &[u8], at_least: WritePointer) -> bool {
        let _ = (row, at_least);
        false
    }

    /// The calls that a logged database needs. A store that wraps one of this crate returns that one's.
    #[doc(hidden)]
    fn partitions(&self) -> Option<&dyn Partitions> {
        None
    }
}

/// Where a store keeps its rows.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Location {
    /// The store does not say.
    Unknown,
    /// In this process, and nowhere else.
    Memory {
        /// Whether the rows outlive this value, because it is one of several handles.
        is_shared: bool,
    },
    /// At a place that no other store of the same sequencer has. Only a hash of the text leaves the process.
    At(String),
}

impl Location {
    /// A place such as a host and a database, or a path. Paths and loopback addresses are unique only with this machine's name.
    #[cfg(any(feature = "fjall", feature = "redis", feature = "postgres"))]
    fn of(place: &str) -> Location {
        let is_local = ["/", "localhost", "127.", "::1", "[::1]"].iter().any(|start| place.starts_with(start));
        // A system call, since a hardened service sees no host name in /proc. Stored hashes include the newline of that file.
        let is_named = is_local && cfg!(target_os = "linux");
        let machine = is_named.then(|| format!("{}\n", rustix::system::uname().nodename().to_string_lossy()));
        Location::At(machine.unwrap_or_default() + place)
    }
}

/// An address without the white space and the quotes that come along when it is copied from a shell or a file of variables.
fn unquoted(address: &str) -> &str {
    let address = address.trim();
    let inner = |quote| address.strip_prefix(quote)?.strip_suffix(quote);
    inner('"').or(inner('\'')).map_or(address, str::trim)
}

/// The cause of a failed call when the store lacks the version of [`Store::require_version`].
#[derive(Debug, thiserror::Error)]
#[error("the store has lost rows that it had")]
pub struct RequiredVersionMissing;

/// The guarantee of [`Store::flush`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Durability {
    /// fdatasync: survives a power cut. The default.
    #[default]
    Sync,
    /// Written to the operating system: survives the death of the process only.
    Process,
}

/// A row, and what is written to it; `None` is a tombstone.
pub type Write<'w> = (&'w [u8], Option<&'w [u8]>);

/// A row, and which version of it.
pub type RowVersion<'r> = (&'r [u8], WritePointer);

/// One version of a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    /// The write pointer of the transaction that wrote it.
    pub pointer: WritePointer,
    /// The value; `None` is a tombstone.
    pub value: Option<Vec<u8>>,
}

/// Some versions of one row, newest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Versions {
    /// The versions, newest first.
    pub newest: Vec<Version>,
    /// True if there may be older ones.
    pub more: bool,
}

/// A row with some of its versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The row's bytes.
    pub row: Vec<u8>,
    /// Its newest versions within the bound that was asked for; at least one.
    pub versions: Versions,
}

/// One page of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Rows in ascending order.
    pub rows: Vec<Row>,
    /// Where the next page starts; `None` if this was the last.
    pub next: Option<Vec<u8>>,
}

/// How much one page of a scan may hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageLimits {
    /// Rows in the page, at least 1. Default 256.
    pub rows: usize,
    /// Versions of each row, at least 1. Default 4: the newest one is nearly always the one that is read.
    pub versions: usize,
}

impl Default for PageLimits {
    fn default() -> PageLimits {
        PageLimits { rows: 256, versions: 4 }
    }
}

/// The bytes that a page can still take. Once a version does not fit, no later one does.
struct Budget {
    left: usize,
    /// The most that a version counts for. If that is the whole page, the first one always fits.
    charge_max: usize,
}

impl Budget {
    fn page() -> Budget {
        Budget { left: PAGE_BYTES_MAX, charge_max: PAGE_BYTES_MAX }
    }

    fn unlimited() -> Budget {
        Budget { left: usize::MAX, charge_max: 0 }
    }

    /// For a [range](partitions::Query::Range) with this share, if the page's first row is not the start of the range.
    fn of_share(share: Option<usize>) -> Budget {
        let left = share.map(|bytes| bytes.clamp(1, PAGE_BYTES_MAX));
        left.map_or_else(Budget::page, |left| Budget { left, charge_max: left + 1 })
    }

    /// Lets the next version fit, if nothing was taken yet.
    fn admit_first(&mut self) {
        self.charge_max = self.left;
    }

    /// Charges for a version, and returns whether it fits.
    fn take(&mut self, row: &[u8], value_len: usize) -> bool {
        let left = self.left.checked_sub((row.len() + size_of::<WritePointer>() + value_len).min(self.charge_max));
        self.left = left.unwrap_or(0);
        left.is_some()
    }
}

/// A page of one row's versions, for a store whose server bounds only the size of scans.
#[cfg(any(feature = "redis", feature = "postgres"))]
fn scan_row(store: &impl Store, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
    let mut page = store.scan(row, &[row, &[0]].concat(), at_most, PageLimits { rows: 1, versions: limit })?;
    Ok(page.rows.pop().map(|found| found.versions).unwrap_or_default())
}

/// The first `count` rows of all tables, each with the pointer of its newest version.
pub(crate) fn first_rows(store: &dyn DynStore, count: usize) -> Result<Vec<(Vec<u8>, WritePointer)>, StoreError> {
    let (mut rows, mut next) = (Vec::new(), Some(Vec::new()));
    while let Some(start) = next.filter(|_| rows.len() < count) {
        // Every row starts with the name of a table, which is UTF-8.
        let page =
            store.scan(&start, &[0xff], WritePointer::MAX, PageLimits { rows: count - rows.len(), versions: 1 })?;
        rows.extend(
            page.rows.into_iter().filter_map(|found| Some((found.row, found.versions.newest.first()?.pointer))),
        );
        next = page.next;
    }
    Ok(rows)
}

/// The error of a store operation.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The request had no effect and never will.
    #[error("{} refused to {action}: {}", subject(source), with_causes(source.as_ref()))]
    Refused {
        /// The operation, as a verb and its object.
        action: &'static str,
        /// The cause.
        source: BoxError,
    },
    /// The request may have taken effect, or may still.
    #[error("{} failed to {action}, and the request may still take effect: {}", subject(source), with_causes(source.as_ref()))]
    Doubtful {
        /// The operation, as a verb and its object.
        action: &'static str,
        /// The cause.
        source: BoxError,
    },
    /// The stored bytes are not in this crate's format.
    #[error("the store holds a corrupt {what}: {}", quote(bytes))]
    Corrupt {
        /// The kind of item that failed to decode.
        what: &'static str,
        /// The bytes.
        bytes: Vec<u8>,
    },
}

impl StoreError {
    /// True if the request left no trace and will leave none.
    pub fn is_definite(&self) -> bool {
        matches!(self, StoreError::Refused { .. })
    }

    pub(crate) fn lacks_required_version(&self) -> bool {
        self.cause_as::<RequiredVersionMissing>().is_some()
    }

    /// True if a call of [`Store`] met the store of a logged database.
    #[doc(hidden)]
    pub fn is_logged(&self) -> bool {
        self.cause_as::<partitions::StoreIsLogged>().is_some()
    }

    /// True if the creation of a logged database met the rows of a direct one.
    #[doc(hidden)]
    pub fn is_direct(&self) -> bool {
        self.cause_as::<partitions::StoreIsDirect>().is_some()
    }

    /// The same error, with the name of its store in the message.
    pub(crate) fn in_store(self, store: &StoreName) -> StoreError {
        let named = |cause| InStore { store: store.clone(), cause }.into();
        match self {
            StoreError::Refused { action, source } => StoreError::Refused { action, source: named(source) },
            StoreError::Doubtful { action, source } => StoreError::Doubtful { action, source: named(source) },
            corrupt @ StoreError::Corrupt { .. } => corrupt,
        }
    }

    fn cause_as<E: std::error::Error + 'static>(&self) -> Option<&E> {
        match self {
            StoreError::Refused { source, .. } | StoreError::Doubtful { source, .. } => {
                source.downcast_ref::<InStore>().map_or(source, |named| &named.cause).downcast_ref()
            }
            StoreError::Corrupt { .. } => None,
        }
    }

    /// True if no part of the request can take effect later, so that removing its versions undoes it for good.
    pub(crate) fn is_final(&self) -> bool {
        self.is_definite() || matches!(self, StoreError::Doubtful { source, .. } if source.is::<PartlyDone>())
    }
}

/// A cause, and the store that had it. The variants of [`StoreError`] have no field for that.
#[derive(Debug, thiserror::Error)]
#[error("{}", with_causes(cause.as_ref()))]
struct InStore {
    store: StoreName,
    #[source]
    cause: BoxError,
}

fn subject(source: &BoxError) -> String {
    let named = source.downcast_ref::<InStore>();
    named.map_or_else(|| "the store".to_owned(), |named| format!("store {}", quote(named.store.as_str())))
}

/// The cause of a call that took several requests, of which a later one was refused.
#[derive(Debug, thiserror::Error)]
#[error("only some of the rows were changed: {}", with_causes(.0.as_ref()))]
struct PartlyDone(#[source] BoxError);

impl<S: Store> Store for Arc<S> {
    const VERSIONED: bool = S::VERSIONED;
    const ROW_BYTES_MAX: usize = S::ROW_BYTES_MAX;

    fn put(&self, row: &[u8], version: WritePointer, value: Option<&[u8]>) -> Result<(), StoreError> {
        (**self).put(row, version, value)
    }

    fn put_all(&self, version: WritePointer, writes: &[Write<'_>]) -> Result<(), StoreError> {
        (**self).put_all(version, writes)
    }

    fn remove(&self, row: &[u8], version: WritePointer) -> Result<(), StoreError> {
        (**self).remove(row, version)
    }

    fn remove_all(&self, versions: &[RowVersion<'_>]) -> Result<(), StoreError> {
        (**self).remove_all(versions)
    }

    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        (**self).versions(row, at_most, limit)
    }

    fn versions_page(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        (**self).versions_page(row, at_most, limit)
    }

    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError> {
        (**self).scan(start, end, at_most, limits)
    }

    fn flush(&self) -> Result<(), StoreError> {
        (**self).flush()
    }

    fn put_and_flush(&self, row: &[u8], version: WritePointer, value: &[u8]) -> Result<(), StoreError> {
        (**self).put_and_flush(row, version, value)
    }

    fn store_location(&self) -> Location {
        match (**self).store_location() {
            Location::Memory { is_shared } => Location::Memory { is_shared: is_shared || Arc::strong_count(self) > 1 },
            location => location,
        }
    }

    fn require_version(&self, row: &[u8], at_least: WritePointer) -> bool {
        (**self).require_version(row, at_least)
    }

    fn partitions(&self) -> Option<&dyn Partitions> {
        (**self).partitions()
    }
}

/// [`Store`] without its constant, so that transactions need not name the type of their store.
pub(crate) trait DynStore: Send + Sync {
    fn row_bytes_max(&self) -> usize;
    fn put_all(&self, version: WritePointer, writes: &[Write<'_>]) -> Result<(), StoreError>;
    fn remove_all(&self, versions: &[RowVersion<'_>]) -> Result<(), StoreError>;
    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError>;
    fn versions_page(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError>;
    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError>;
    fn flush(&self) -> Result<(), StoreError>;

    fn put_and_flush(&self, row: &[u8], version: WritePointer, value: &[u8]) -> Result<(), StoreError> {
        self.put_all(version, &[(row, Some(value))]).and_then(|()| self.flush())
    }

    fn location(&self) -> Location {
        Location::Unknown
    }

    fn require_version(&self, _row: &[u8], _at_least: WritePointer) -> bool {
        false
    }

    fn partitions(&self) -> Option<&dyn Partitions> {
        None
    }
}

impl<S: Store> DynStore for S {
    fn row_bytes_max(&self) -> usize {
        S::ROW_BYTES_MAX
    }

    fn put_all(&self, version: WritePointer, writes: &[Write<'_>]) -> Result<(), StoreError> {
        Store::put_all(self, version, writes)
    }

    fn remove_all(&self, versions: &[RowVersion<'_>]) -> Result<(), StoreError> {
        Store::remove_all(self, versions)
    }

    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        Store::versions(self, row, at_most, limit)
    }

    fn versions_page(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        Store::versions_page(self, row, at_most, limit)
    }

    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError> {
        Store::scan(self, start, end, at_most, limits)
    }

    fn flush(&self) -> Result<(), StoreError> {
        Store::flush(self)
    }

    fn put_and_flush(&self, row: &[u8], version: WritePointer, value: &[u8]) -> Result<(), StoreError> {
        Store::put_and_flush(self, row, version, value)
    }

    fn location(&self) -> Location {
        self.store_location()
    }

    fn require_version(&self, row: &[u8], at_least: WritePointer) -> bool {
        Store::require_version(self, row, at_least)
    }

    fn partitions(&self) -> Option<&dyn Partitions> {
        Store::partitions(self)
    }
}
