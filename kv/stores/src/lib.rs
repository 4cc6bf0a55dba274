//! The stores that keep the rows of a database: their interface, and the drivers for fjall, Redis, PostgreSQL and
//! memory.
//!
//! A store keeps several versions of each row, and knows nothing of transactions. A *row* is a table's name together
//! with a key. A version is numbered with the *write pointer* (the ID) of the transaction that wrote it. The code above
//! this crate decides which version a reader may see, so it works in the same way with every driver.
//!
//! Each driver implements the trait `Store`. A commit goes to the sequencer's feed first, and its writes reach
//! the store afterwards, in commit order. The driver translates each call into its own keys. The embedded store and
//! memory answer within the process. Redis and PostgreSQL take a connection from a pool, and send the request again
//! only where that is safe. After a failure, the [`StoreError`] tells the caller whether the request certainly had no
//! effect, or may still take effect.
//!
//! | file | job |
//! |---|---|
//! | `lib.rs` | pages of rows, locations and errors |
//! | `any.rs` | [`AnyStore`], and the choice of a driver by the scheme of an address |
//! | `partitions.rs`, `partitions/` | the interface of a store, and the rules that all drivers share |
//! | `fjall.rs`, `fjall/` | the embedded store on disk: its keys, syncs and recovery |
//! | `redis.rs`, `redis/` | Redis and Valkey: addresses, keys, scripts, Sentinels and clusters |
//! | `postgres.rs`, `postgres/` | PostgreSQL: addresses, the table, statements and standbys |
//! | `memory.rs`, `tree.rs` | the store in memory, and its sorted map of versions |
//! | `calls.rs`, `calls/` | the bytes of the calls to a store of a running table server, and that server's answers |
//! | `fork.rs` | a cheap process ID, by which inherited values notice a `fork()` |
//! | `connections.rs` | which failed requests to a server are repeated |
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

use std::sync::{Mutex, MutexGuard, PoisonError};

use seriatim_core::text::{quote, with_causes};
use seriatim_core::{StoreName, WritePointer};

pub use self::any::AnyStore;

/// A boxed error of any type that can be sent to other threads and shared between them.
pub type BoxError = Box<dyn std::error::Error + Send + Sync + 'static>;

/// The longest value: 16 MiB.
pub const VALUE_BYTES_MAX: usize = 16 << 20;

/// The number of versions that the first request for a row asks for. A few are enough, because the reader can nearly
/// always see the newest version.
#[doc(hidden)]
pub const VERSIONS_FIRST: usize = 4;

/// The prefix of the reserved rows, which belong to no table. A database keeps its own records there, such as the
/// kinds of its tables.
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

/// The kind of crash that a write survives once its store has confirmed it.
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

/// The error of a store operation.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// The request had no effect and never will.
    #[error("{} refused to {action}: {}", subject(store.as_ref()), with_causes(source.as_ref()))]
    Refused {
        /// The operation, as a verb and its object.
        action: &'static str,
        /// The cause.
        source: BoxError,
        /// The name of the store that has failed, if the database has added it.
        store: Option<StoreName>,
    },
    /// The request may have taken effect, or may still take effect later. A timeout is an example.
    #[error(
        "{} failed to {action}, and the request may still take effect: {}",
        subject(store.as_ref()),
        with_causes(source.as_ref())
    )]
    Doubtful {
        /// The operation, as a verb and its object.
        action: &'static str,
        /// The cause.
        source: BoxError,
        /// The name of the store that has failed, if the database has added it.
        store: Option<StoreName>,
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
    /// A [`StoreError::Refused`] that names no store.
    #[doc(hidden)]
    pub fn refused(action: &'static str, source: impl Into<BoxError>) -> StoreError {
        StoreError::Refused { action, source: source.into(), store: None }
    }

    /// A [`StoreError::Doubtful`] that names no store.
    #[doc(hidden)]
    pub fn doubtful(action: &'static str, source: impl Into<BoxError>) -> StoreError {
        StoreError::Doubtful { action, source: source.into(), store: None }
    }

    /// True if the request left no trace and will leave none.
    pub fn is_definite(&self) -> bool {
        matches!(self, StoreError::Refused { .. })
    }

    /// True if the store was refused because it has data in an older format, which `seriatim tables migrate` reads.
    pub fn is_old_format(&self) -> bool {
        #[cfg(feature = "fjall")]
        if matches!(self.cause_as(), Some(fjall::OpenError::OldFormat { .. })) {
            return true;
        }
        self.cause_as::<partitions::OldFormat>().is_some()
    }

    /// The range of rows that a read has needed, if the read has failed because damage has cost rows in that range.
    #[doc(hidden)]
    pub fn lost_range(&self) -> Option<&partitions::LostRange> {
        self.cause_as()
    }

    /// Adds the name of the store to this error's message, so that an operator can tell which of several stores has
    /// failed.
    #[doc(hidden)]
    pub fn in_store(mut self, name: &StoreName) -> StoreError {
        if let StoreError::Refused { store, .. } | StoreError::Doubtful { store, .. } = &mut self {
            *store = Some(name.clone());
        }
        self
    }

    /// Whether [`StoreError::in_store`] has added a store's name to this error.
    #[doc(hidden)]
    pub fn names_its_store(&self) -> bool {
        matches!(self, StoreError::Refused { store: Some(_), .. } | StoreError::Doubtful { store: Some(_), .. })
    }

    /// Returns the cause of this error if it has the type `E`.
    fn cause_as<E: std::error::Error + 'static>(&self) -> Option<&E> {
        match self {
            StoreError::Refused { source, .. } | StoreError::Doubtful { source, .. } => source.downcast_ref(),
            StoreError::Corrupt { .. } => None,
        }
    }
}

/// The words with which an error's message refers to its store.
fn subject(store: Option<&StoreName>) -> String {
    store.map_or_else(|| "the store".to_owned(), |store| format!("store {}", quote(store.as_str())))
}
