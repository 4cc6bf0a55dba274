//! The stores that keep the rows of a database: their interfaces, and the drivers for fjall, Redis, PostgreSQL and
//! memory.
//!
//! A store keeps several versions of each row, and knows nothing of transactions. A *row* is a table's name together
//! with a key. A version is numbered with the *write pointer* (the ID) of the transaction that wrote it. The code above
//! this crate decides which version a reader may see, so it works in the same way with every driver.
//!
//! Each driver implements two interfaces:
//!
//! - [`Store`] serves a *direct* database, whose transactions write their versions to the store before they commit.
//!   Programs may implement this trait for a store of their own.
//! - The hidden trait `Partitions` serves a *logged* database, whose commits go to the sequencer's feed first. The
//!   committed writes reach the store afterwards, in commit order.
//!
//! A call arrives through one of these traits, and the driver translates it into its own layout of keys. fjall and
//! memory answer within the process. Redis and PostgreSQL take a connection from a pool, and send the request again
//! only where that is safe. After a failure, the [`StoreError`] tells the caller whether the request certainly had no
//! effect, or may still take effect.
//!
//! | file | job |
//! |---|---|
//! | `lib.rs` | the trait [`Store`], pages of rows, and errors |
//! | `any.rs` | [`AnyStore`], and the choice of a driver by the scheme of an address |
//! | `partitions.rs`, `partitions/` | the interface for logged databases, and the rules that all drivers share |
//! | `fjall.rs`, `fjall/` | the embedded store on disk: its keys, syncs and recovery |
//! | `redis.rs`, `redis/` | Redis and Valkey: addresses, keys, scripts, Sentinels and clusters |
//! | `postgres.rs`, `postgres/` | PostgreSQL: addresses, the table, statements and standbys |
//! | `memory.rs`, `tree.rs` | the store in memory, and its sorted map of versions |
//! | `calls.rs`, `calls/` | the bytes of the calls to a store of a running table server, and that server's answers |
//! | `fork.rs` | a cheap process ID, by which inherited values notice a `fork()` |
//! | `connections.rs` | which failed requests to a server are repeated, and how large writes are split |
//! | `pool.rs` | idle connections, and the queue of callers that wait for a connection |
//! | `socket.rs` | timeouts, keepalives and other options of sockets |
//! | `logins.rs` | passwords that are rotated while the program runs |
//! | `tls.rs`, `tls/` | which certificates a connection to a store accepts and presents |
//!
//! A change belongs here if it concerns how rows are laid out in a store, how a server is reached, or how a write is
//! proved durable. Which version a transaction sees, what is written or removed, and noticing a wiped or swapped store
//! belong to `seriatim-kv`. Programs use the drivers through that crate. They are a crate of their own so that they
//! compile beside the sequencer.
#![forbid(unsafe_code)]

mod any;
#[doc(hidden)]
pub mod calls;
#[cfg(any(feature = "redis", feature = "postgres"))]
mod connections;
#[cfg(feature = "fjall")]
pub mod fjall;
#[doc(hidden)]
pub mod fork;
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

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use seriatim_core::text::{quote, with_causes};
use seriatim_core::{StoreName, WritePointer};

pub use self::any::AnyStore;
use self::partitions::Partitions;

/// A boxed error of any type that can be sent to other threads and shared between them.
pub type BoxError = Box<dyn std::error::Error + Send + Sync + 'static>;

/// The longest value: 16 MiB.
pub const VALUE_BYTES_MAX: usize = 16 << 20;

/// The maximum number of rows that a transaction writes to a store before it checks its deadline again.
#[doc(hidden)]
pub const ROWS_PER_DEADLINE_CHECK: usize = 1024;

/// The number of versions that the first request for a row asks for. A few are enough, because the reader can nearly
/// always see the newest version.
#[doc(hidden)]
pub const VERSIONS_FIRST: usize = 4;

/// The prefix of the reserved rows, which belong to no table. A database keeps its own records there, such as the
/// identity of the store (see `kv/src/identity`).
#[doc(hidden)]
pub const RESERVED: [u8; 8] = [0xff; 8];

#[inline]
#[doc(hidden)]
pub fn is_reserved(row: &[u8]) -> bool {
    row.starts_with(&RESERVED)
}

/// How a row holds a zero byte of its table's name or of its key.
#[doc(hidden)]
pub const ZERO: [u8; 2] = [0, 0xff];

/// Finds the two-byte terminator of the table's name in a row, and returns the position of its second byte. That byte
/// differs between the row of a key and the row of an add to a counter.
#[inline]
#[doc(hidden)]
pub fn table_end(row: &[u8]) -> Option<usize> {
    row.windows(2).position(|pair| pair[0] == 0 && pair != ZERO).map(|zero| zero + 1)
}

/// Locks a mutex even if a thread has panicked while it held the lock. The values behind the mutexes of a database stay
/// usable after a panic, and one failed caller must not take all others down.
#[doc(hidden)]
pub fn lock<T: ?Sized>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The maximum size of a page or of a write request: 1 MiB of rows and values. A single version that is larger gets a
/// page or a request to itself.
#[doc(hidden)]
pub const PAGE_BYTES_MAX: usize = 1 << 20;

/// A store of versioned rows.
///
/// Rows are opaque bytes, and no row is a prefix of another. A version is a write pointer with a value. A version
/// without a value is a tombstone, which tells a reader that the row was deleted. The store needs no transactions and
/// no snapshots of its own: the sequencer's snapshot decides what a reader may see, and the versions in a snapshot do
/// not change.
///
/// All calls may come from many threads at once. Each of `put` and `remove` is atomic, and seen by every call that
/// starts after it returned.
pub trait Store: Send + Sync + 'static {
    /// True if old versions stay readable below newer ones. A `Db` needs that; a store that keeps only the
    /// last writer's value cannot serve a snapshot.
    const VERSIONED: bool;
    /// The maximum row length in bytes. Longer rows are refused before anything is written. Default: no limit.
    const ROW_BYTES_MAX: usize = usize::MAX;

    /// Writes one version of a row; `None` is a tombstone. Writing the same version again replaces it.
    ///
    /// # Errors
    /// [`StoreError::Refused`] guarantees that the version is never written. After any other error the write is in
    /// doubt, and the transaction is invalidated instead of aborted: the sequencer then hides its versions from all
    /// snapshots, in case the write arrives after all.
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

    /// Like [`Store::versions`], but the store may stop after any version, provided that it sets [`Versions::more`].
    /// The stores of this crate return at most 1 MiB, or a single larger version. The default calls `versions`.
    ///
    /// # Errors
    /// If the store cannot answer.
    fn versions_page(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.versions(row, at_most, limit)
    }

    /// Returns the rows in `start..end`, in order, each with its newest versions at or below `at_most`. Rows without
    /// such a version are omitted. The store may end a page early, provided that [`Page::next`] is set and is greater
    /// than `start`. It may also end a row's versions early, provided that [`Versions::more`] is set. The stores of
    /// this crate return at most 1 MiB, or a single larger version.
    ///
    /// # Errors
    /// If the store cannot answer.
    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError>;

    /// Makes every `put` and `remove` that returned before this call durable, as far as the store supports it. Called
    /// before each commit, and before the sequencer is told that the versions of failed transactions are removed.
    ///
    /// # Errors
    /// If the store cannot tell whether all those writes are durable.
    fn flush(&self) -> Result<(), StoreError>;

    /// Writes one version and makes it durable. A database uses this for its own records, in rows that start with
    /// `0xff`. One of them identifies the store, so that a wiped or swapped store is noticed.
    ///
    /// # Errors
    /// As for `put` and `flush`.
    fn put_and_flush(&self, row: &[u8], version: WritePointer, value: &[u8]) -> Result<(), StoreError> {
        self.put(row, version, Some(value)).and_then(|()| self.flush())
    }

    /// The place where this store keeps its rows. If a database finds an empty store at a location that had rows
    /// before, it knows that the store was wiped. The default is [`Location::Unknown`].
    fn store_location(&self) -> Location {
        Location::Unknown
    }

    /// Asks the store to notice if it is wiped or replaced by an older copy while it is open. From now on, calls must
    /// fail as long as the store has no version of `row` at or above `at_least`, with [`RequiredVersionMissing`] as the
    /// error's source. Calls for rows that start with `0xff` are exempt. Each requirement replaces the previous
    /// requirement.
    ///
    /// Returns true if the store makes this check, or cannot lose rows while it is open. The default returns false. The
    /// database then looks for the version with an extra read, at intervals and after each read that finds nothing.
    fn require_version(&self, row: &[u8], at_least: WritePointer) -> bool {
        let _ = (row, at_least);
        false
    }

    /// The interface for a logged database, whose writes reach the store after their commit. `None` if this store
    /// serves only direct databases, which write to it before they commit. A wrapper around a store of this crate
    /// should forward the call to the wrapped store.
    #[doc(hidden)]
    fn partitions(&self) -> Option<&dyn Partitions> {
        None
    }
}

/// Where a store keeps its rows.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Location {
    /// The store does not report its location.
    Unknown,
    /// The rows are only in the memory of this process.
    Memory {
        /// True if other handles refer to the same rows, so that the rows outlive this handle of the store.
        is_shared: bool,
    },
    /// A text that names the place, such as a host and a database. No other store of the same sequencer may have the
    /// same text. Only a hash of the text leaves the process, so the sequencer does not see the host or the path.
    At(String),
}

impl Location {
    /// The location for `place`, which is a host with a database, or a path. Paths and loopback addresses repeat on
    /// other machines, so on Linux this machine's name is put before them.
    #[cfg(any(feature = "fjall", feature = "redis", feature = "postgres"))]
    fn of(place: &str) -> Location {
        let is_local = ["/", "localhost", "127.", "::1", "[::1]"].iter().any(|start| place.starts_with(start));
        // The name comes from a system call, because a hardened service cannot read the host name in /proc. That file
        // ends with a newline, which is part of the hashes that are stored already, so the newline is added here.
        let needs_machine = is_local && cfg!(target_os = "linux");
        let machine = needs_machine.then(|| format!("{}\n", rustix::system::uname().nodename().to_string_lossy()));
        Location::At(machine.unwrap_or_default() + place)
    }
}

/// Strips the white space and the quotes that surround an address if it was copied from a shell or from a file of
/// environment variables.
fn unquoted(address: &str) -> &str {
    let address = address.trim();
    let inner = |quote| address.strip_prefix(quote)?.strip_suffix(quote);
    inner('"').or(inner('\'')).map_or(address, str::trim)
}

/// The cause of a failed call when the store has lost rows: it lacks a version that it had, and that
/// [`Store::require_version`] told it to watch.
#[derive(Debug, thiserror::Error)]
#[error("the store has lost rows that it had")]
pub struct RequiredVersionMissing;

/// The kind of crash that a write survives once [`Store::flush`] has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Durability {
    /// fdatasync: survives a power cut. The default.
    #[default]
    Sync,
    /// Written to the operating system: survives the death of the process only.
    Process,
}

/// A row and the value to write to it. A value of `None` writes a tombstone, which marks the row as deleted.
pub type Write<'w> = (&'w [u8], Option<&'w [u8]>);

/// A row and the write pointer of one of its versions.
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
    /// True if the row may have older versions than those in `newest`.
    pub more: bool,
}

/// A row with some of its versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// The row's bytes.
    pub row: Vec<u8>,
    /// The row's newest versions at or below the write pointer that the scan asked for. There is at least one version.
    pub versions: Versions,
}

/// One page of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// Rows in ascending order.
    pub rows: Vec<Row>,
    /// The row at which the next page starts, or `None` if this page is the last of the scan.
    pub next: Option<Vec<u8>>,
}

/// How much one page of a scan may hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageLimits {
    /// The maximum number of rows in the page. It must be at least 1, and the default is 256.
    pub rows: usize,
    /// The maximum number of versions of each row. It must be at least 1. The default is 4, because a reader nearly
    /// always needs only the newest version.
    pub versions: usize,
}

impl Default for PageLimits {
    fn default() -> PageLimits {
        PageLimits { rows: 256, versions: 4 }
    }
}

/// The byte limit of a page that is being filled with versions. Once a version does not fit, no later version fits
/// either.
#[derive(Clone)]
struct Budget {
    /// The bytes that the page can still take.
    left: usize,
    /// The most bytes that one version is charged, however large it is. If this equals the size of the page, the first
    /// version always fits, so a scan cannot get stuck at a huge value.
    charge_max: usize,
}

impl Budget {
    fn page() -> Budget {
        Budget { left: PAGE_BYTES_MAX, charge_max: PAGE_BYTES_MAX }
    }

    fn unlimited() -> Budget {
        Budget { left: usize::MAX, charge_max: 0 }
    }

    /// The budget for a [range query](partitions::Query::Range) that may fill `share` bytes, or a whole page if `share`
    /// is `None`. A version that is larger than the share does not fit. If the page's first row is the start of the
    /// range, the caller lifts that restriction with [`Budget::admit_first`].
    fn of_share(share: Option<usize>) -> Budget {
        let Some(share) = share else { return Budget::page() };
        let left = share.clamp(1, PAGE_BYTES_MAX);
        Budget { left, charge_max: left + 1 }
    }

    /// Makes the next version fit, however large it is. Call this only while the page is still empty.
    fn admit_first(&mut self) {
        self.charge_max = self.left;
    }

    /// Subtracts the size of a version of `row` from the budget, and returns whether the version fits into the page.
    fn take(&mut self, row: &[u8], value_len: usize) -> bool {
        let size = row.len() + size_of::<WritePointer>() + value_len;
        let left = self.left.checked_sub(size.min(self.charge_max));
        self.left = left.unwrap_or(0);
        left.is_some()
    }
}

/// Reads a page of one row's versions by scanning a range that holds only that row. Redis and PostgreSQL need this,
/// because only their scans limit the bytes of a reply.
#[cfg(any(feature = "redis", feature = "postgres"))]
fn scan_row(store: &impl Store, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
    let mut page = store.scan(row, &[row, &[0]].concat(), at_most, PageLimits { rows: 1, versions: limit })?;
    Ok(page.rows.pop().map(|found| found.versions).unwrap_or_default())
}

/// Returns the store's first `count` rows that belong to any table, each with the write pointer of its newest version.
#[doc(hidden)]
pub fn first_rows(store: &dyn DynStore, count: usize) -> Result<Vec<(Vec<u8>, WritePointer)>, StoreError> {
    let mut rows = Vec::new();
    let mut next = Some(Vec::new());
    while let Some(start) = next
        && rows.len() < count
    {
        let limits = PageLimits { rows: count - rows.len(), versions: 1 };
        // A table's rows start with its name. That is UTF-8, which has no byte 0xff, so the scan can end there.
        let page = store.scan(&start, &[0xff], WritePointer::MAX, limits)?;
        for found in page.rows {
            if let Some(newest) = found.versions.newest.first() {
                rows.push((found.row, newest.pointer));
            }
        }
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
    /// The request may have taken effect, or may still take effect later. A timeout is an example.
    #[error(
        "{} failed to {action}, and the request may still take effect: {}",
        subject(source),
        with_causes(source.as_ref())
    )]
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
        /// The bytes that could not be decoded.
        bytes: Vec<u8>,
    },
}

impl StoreError {
    /// True if the request left no trace and will leave none.
    pub fn is_definite(&self) -> bool {
        matches!(self, StoreError::Refused { .. })
    }

    #[doc(hidden)]
    pub fn lacks_required_version(&self) -> bool {
        self.cause_as::<RequiredVersionMissing>().is_some()
    }

    /// True if a method of [`Store`] failed because the store belongs to a logged database. Such a store changes only
    /// by applying the sequencer's feed, and allows no direct reads or writes.
    #[doc(hidden)]
    pub fn is_logged(&self) -> bool {
        self.cause_as::<partitions::StoreIsLogged>().is_some()
    }

    /// True if the store is out of service because it is being upgraded to another layout, or because that upgrade was
    /// interrupted. The call may be repeated once `Db::upgrade_stores` has ended.
    pub fn is_upgrading(&self) -> bool {
        self.cause_as::<partitions::StoreIsUpgrading>().is_some()
    }

    /// The range of rows that a read has needed, if the read has failed because damage has cost rows in that range.
    #[doc(hidden)]
    pub fn lost_range(&self) -> Option<&partitions::LostRange> {
        self.cause_as()
    }

    /// True if a logged database could not be created because the store already holds the rows of a direct database.
    #[doc(hidden)]
    pub fn is_direct(&self) -> bool {
        self.cause_as::<partitions::StoreIsDirect>().is_some()
    }

    /// Adds the name of the store to this error's message, so that an operator can tell which of several stores has
    /// failed.
    #[doc(hidden)]
    pub fn in_store(self, store: &StoreName) -> StoreError {
        let named = |cause| InStore { store: store.clone(), cause }.into();
        match self {
            StoreError::Refused { action, source } => StoreError::Refused { action, source: named(source) },
            StoreError::Doubtful { action, source } => StoreError::Doubtful { action, source: named(source) },
            corrupt @ StoreError::Corrupt { .. } => corrupt,
        }
    }

    /// Whether [`StoreError::in_store`] has added a store's name to this error.
    #[doc(hidden)]
    pub fn names_its_store(&self) -> bool {
        match self {
            StoreError::Refused { source, .. } | StoreError::Doubtful { source, .. } => source.is::<InStore>(),
            StoreError::Corrupt { .. } => false,
        }
    }

    /// Returns the cause of this error if it has the type `E`. It looks through the wrapper that
    /// [`StoreError::in_store`] adds.
    fn cause_as<E: std::error::Error + 'static>(&self) -> Option<&E> {
        match self {
            StoreError::Refused { source, .. } | StoreError::Doubtful { source, .. } => {
                source.downcast_ref::<InStore>().map_or(source, |named| &named.cause).downcast_ref()
            }
            StoreError::Corrupt { .. } => None,
        }
    }

    /// True if no part of the request can take effect later, so that removing its versions undoes it for good.
    #[doc(hidden)]
    pub fn is_final(&self) -> bool {
        self.is_definite() || matches!(self, StoreError::Doubtful { source, .. } if source.is::<PartlyDone>())
    }
}

/// Wraps the cause of an error together with the name of the store that has failed. The public variants of
/// [`StoreError`] have no field for the name, so the name travels inside their `source`.
#[derive(Debug, thiserror::Error)]
#[error("{}", with_causes(cause.as_ref()))]
struct InStore {
    store: StoreName,
    #[source]
    cause: BoxError,
}

/// The words with which an error's message refers to the store: its name if the cause carries a name, and otherwise
/// "the store".
fn subject(source: &BoxError) -> String {
    let named = source.downcast_ref::<InStore>();
    named.map_or_else(|| "the store".to_owned(), |named| format!("store {}", quote(named.store.as_str())))
}

/// The cause of a failed write that was split into several requests. The earlier requests succeeded and a later request
/// was refused, so some rows have changed, but no request is still under way.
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

/// A form of [`Store`] that can be used as a trait object, because it has no associated constants. With it,
/// transactions need not name the type of their store.
#[doc(hidden)]
pub trait DynStore: Send + Sync {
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
