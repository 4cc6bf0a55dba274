//! The interface between a database and its stores. Not a stable API.
//!
//! A database commits to the sequencer's *feed*, a log with one *entry* for the writes of each commit. Any
//! number of processes copy the entries to the stores afterwards, and a store may lose its latest writes in a crash. So
//! each store must record how much of the feed it holds, atomically with the rows.
//!
//! For that, the rows are divided into *partitions*. A partition holds committed versions and a [`Header`] with its
//! position in the feed. It changes only in atomic [`Step`]s, which name the position that they follow, so a repeated
//! or late step does no harm. A crash or a failover may take a partition back, but only to its state after an earlier
//! step.
//!
//! A writer calls [`Store::apply`] with steps. A reader calls [`Store::read`], and gets the rows together
//! with the header, from which it learns which entries to add from the feed. Before the sequencer may drop entries,
//! [`Store::confirm`] proves which positions are durable. No call waits for a sync, except [`Store::confirm`]
//! and [`Store::create`].
//!
//! Rows are not empty, no row is a prefix of another, and all rows sort before nine bytes `0xff`, behind which a store
//! may keep its own data. Versions are at most [`WritePointer::MAX`].
//!
//! | file in `partitions/` | job |
//! |---|---|
//! | `rules.rs` | what a step does to a partition, for fjall and memory |
//! | `encoding.rs` | the bytes of a header, and of a step's conditions |
//! | `replicas.rs` | counting the replicas of a Redis or PostgreSQL primary that have a write |
//! | `local.rs` | the interface to a store with local files: free space, and the rows that damage has cost |
//! | `order.rs` | the direction of a scan, and where its pages end |
//! | `scan.rs` | a scan of all partitions of a store, and its form for a store that keeps each partition apart |
//! | `shared.rs` | a store behind an `Arc` |
//! | `sorting.rs` | a fast sort of many rows |
//! | `in_memory.rs` | a partition in memory, for `MemoryStore` and for tests |
//!
//! A change belongs here if it concerns what all drivers must do. How one driver does it belongs to that driver's
//! `partitions.rs`. Which steps are sent, and when, belongs to `seriatim-kv`.

#[cfg(any(feature = "fjall", feature = "redis", feature = "postgres"))]
mod encoding;
mod in_memory;
mod local;
pub mod order;
#[cfg(any(feature = "redis", feature = "postgres"))]
pub(super) mod replicas;
mod rules;
mod scan;
mod shared;
mod sorting;

use std::ops::Range;
use std::time::Duration;

use seriatim_core::feed::Timeline;
use seriatim_core::{CommitNumber, WritePointer};

pub use self::in_memory::MemoryPartition;
pub use self::local::{Crowding, FileDamage, Intake, LocalFiles, LostRange, Volume};
pub use self::order::{Arranged, Order};
pub(super) use self::rules::{StepRows, check_steps};
pub use self::scan::{Scanned, StoreScan, scan_each_partition};
pub use self::sorting::in_row_order;
use super::{Location, Page, PageLimits, Row, StoreError, Versions};

// The names of the operations, as they appear in the message of a `StoreError`.
pub const CREATE: &str = "create a database";
pub const APPLY: &str = "apply a step";
pub const READ: &str = "read a partition";
pub const ADD: &str = "add a partition";
pub const REPLACE: &str = "replace a header";
pub const CONFIRM: &str = "confirm its positions";

/// A record whose first field, `format`, is 2. Redis and PostgreSQL store it with the manifest, to mark their format.
#[cfg(any(feature = "redis", feature = "postgres"))]
pub(super) const FORMAT_NOTICE: &[u8] = b"\x06format\x02\x32";

/// The number of a partition.
pub type Partition = u16;

/// How far a partition has come in the feed, which is the sequencer's log with one entry for the writes of each commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Position {
    /// The commit number of the last entry that the partition holds completely, together with all earlier entries. It
    /// is 0 before the first entry.
    pub csn: CommitNumber,
    /// The number of writes that the partition already holds of the entry after `csn`. This is above 0 while an entry
    /// that is too large for one atomic step is applied in parts.
    pub writes: u32,
}

/// The record that a partition stores beside its rows, and changes atomically with them. It says how much of the feed
/// the rows reflect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The branch of the feed's history that `position` refers to. The feed starts a new timeline when the sequencer is
    /// restored from a backup, because commit numbers are then used again.
    pub timeline: Timeline,
    /// How far the partition has come in the feed.
    pub position: Position,
    /// The highest [`Step::bound`] of all changes to the partition so far. Versions that only snapshots below this
    /// write pointer (transaction ID) could see may have been removed.
    pub bound: WritePointer,
    /// The partition's old timeline, while the partition removes the versions of commits that a restore of the
    /// sequencer has undone. During that removal, `timeline` is a random number, and `position.writes` counts the
    /// progress. At all other times this is `None`.
    pub undoing: Option<Timeline>,
}

/// The position of a draft that is known to have no rows. No other draft reaches it by counting its writes.
const KNOWN_EMPTY: Position = Position { csn: CommitNumber(0), writes: 1 << 29 };
/// The position of a [replacement](Header::replacement), which no other draft reaches either.
const REPLACING: Position = Position { csn: CommitNumber(0), writes: KNOWN_EMPTY.writes + 1 };

impl Header {
    /// The first header of a *draft*. A draft is a copy of a partition that is not in use, because a move between
    /// stores is still filling it or is emptying it. `number` is a random timeline, so no client accepts the copy as
    /// the real partition.
    pub fn draft(number: Timeline) -> Header {
        Header { timeline: number, position: Position::default(), bound: WritePointer::MAX, undoing: None }
    }

    /// The header of a draft that has no rows, because it is new or has been emptied. Nobody writes under this header:
    /// a mover gives the draft another number before it fills the draft.
    pub fn empty_draft(number: Timeline) -> Header {
        Header { position: KNOWN_EMPTY, ..Header::draft(number) }
    }

    /// Whether this is the header of an [empty draft](Header::empty_draft). Any other draft may or may not have rows.
    pub fn is_empty_draft(&self) -> bool {
        self.is_draft() && self.position == KNOWN_EMPTY
    }

    /// The header of a draft that takes the place of a lost partition. With this header, [`Store::create`] and
    /// [`Store::add`] are not stopped by what a store has left of its manifest or of the partition. Nobody writes
    /// under this header, and the draft may have old rows.
    pub fn replacement(number: Timeline) -> Header {
        Header { position: REPLACING, ..Header::draft(number) }
    }

    /// Whether this is the header of a [replacement](Header::replacement).
    pub fn is_replacement(&self) -> bool {
        self.is_draft() && self.position == REPLACING
    }

    /// Whether this header belongs to a draft: a copy of a partition that a move between stores is filling or emptying.
    pub fn is_draft(&self) -> bool {
        self.bound == WritePointer::MAX
    }
}

/// A read from one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Read {
    /// The partition.
    pub partition: Partition,
    /// What to read.
    pub query: Query,
}

/// The data that a read asks a partition for. An answer has at most 1 MiB, or a single larger version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// Only the partition's header, without any rows.
    Header,
    /// The newest versions of one row. The store may stop after any version, and then sets [`Versions::more`]. The
    /// answer's page holds this row, or is empty if the row has no such version.
    Row {
        /// The row.
        row: Vec<u8>,
        /// The newest version to return.
        at_most: WritePointer,
        /// The maximum number of versions.
        limit: usize,
    },
    /// A page of the rows in a range, in order, each with its newest versions. A row without such a version is left
    /// out. The store may end the page early with a [`Page::next`], and a row's versions with [`Versions::more`].
    Range {
        /// The first row.
        start: Vec<u8>,
        /// The first row beyond the range.
        end: Vec<u8>,
        /// The newest version to return.
        at_most: WritePointer,
        /// The maximum numbers of rows in the page, and of versions of each row.
        limits: PageLimits,
        /// A reduced maximum for the bytes of the page, for a scan that merges the pages of several partitions.
        /// Only the row at `start` may then return a version that exceeds the limit. The page ends before any other row
        /// with so large a version.
        share: Option<usize>,
    },
    /// A page of the rows in a range, in [descending](Order::Descending) order. The range has no reserved rows. As in a
    /// [`StoreScan`], a row may come with only its newest version up to `at_most`.
    ReverseRange {
        /// The lowest row.
        start: Vec<u8>,
        /// The first row above the range.
        end: Vec<u8>,
        /// The newest version to return.
        at_most: WritePointer,
        /// The maximum numbers of rows in the page, and of versions of each row.
        limits: PageLimits,
        /// As in [`Query::Range`]. Only the first row of the page may return a version that exceeds the limit.
        share: Option<usize>,
    },
}

impl Query {
    /// Asks for the first page of a range in this order.
    pub fn range(
        Range { start, end }: Range<&[u8]>,
        order: Order,
        at_most: WritePointer,
        limits: PageLimits,
        share: Option<usize>,
    ) -> Query {
        let (start, end) = (start.to_vec(), end.to_vec());
        match order {
            Order::Ascending => Query::Range { start, end, at_most, limits, share },
            Order::Descending => Query::ReverseRange { start, end, at_most, limits, share },
        }
    }

    /// If a row has older versions than a read has returned, the query for the next `limit` of these older versions.
    pub fn older_versions(found: &Row, limit: usize) -> Option<Query> {
        if !found.versions.more {
            return None;
        }
        let oldest = found.versions.newest.last()?.pointer;
        let at_most = WritePointer(oldest.0.checked_sub(1)?);
        Some(Query::Row { row: found.row.clone(), at_most, limit })
    }

    /// The order of the rows in the answer.
    pub fn order(&self) -> Order {
        if matches!(self, Query::ReverseRange { .. }) { Order::Descending } else { Order::Ascending }
    }

    /// Asks only where the first row of a range is, for [`Answer::first_row`]. The page has room for one byte, so the
    /// store sends no value, and names the row as the start of the next page.
    pub fn first_row_in(Range { start, end }: Range<Vec<u8>>) -> Query {
        let limits = PageLimits { rows: 1, versions: 1 };
        Query::Range { start, end, at_most: WritePointer::MAX, limits, share: Some(1) }
    }
}

/// The answer to a [`Read`]: rows of a partition, and the header that the partition had at the same moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// The partition's header, or `None` if the store lacks the partition or a part of it.
    pub header: Option<Header>,
    /// The rows.
    pub page: Page,
}

impl Answer {
    /// The first row in the range that was read. `None` if the range is empty.
    pub fn first_row(&self) -> Option<&[u8]> {
        let found = self.page.rows.first().map(|found| &found.row[..]);
        found.or(self.page.next.as_deref())
    }
}

/// A version of a row that a [`Step`] (an atomic change of a partition) writes. Writing the same version again replaces
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Put<'a> {
    /// The row.
    pub row: &'a [u8],
    /// The version.
    pub version: WritePointer,
    /// The value; `None` is a tombstone.
    pub value: Option<&'a [u8]>,
}

/// Versions of one row to remove.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Removal<'a> {
    /// The row.
    pub row: &'a [u8],
    /// The version that `reach` refers to.
    pub version: WritePointer,
    /// Which versions are removed, relative to `version`.
    pub reach: Reach,
}

/// The versions of a row that a [`Removal`] removes, relative to the version that it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Removes only the named version.
    Only,
    /// Removes the older versions that the named version hides, and the named version too if it is a tombstone. Removes
    /// nothing if the row lacks the named version.
    Hidden,
    /// Removes the named version and all older versions.
    UpTo,
    /// Removes all versions that are older than the named version. Unlike `Hidden`, this needs no lookup. In return,
    /// the caller must know that the row has the named version, a newer version, or no version at all.
    Below,
}

/// The bytes after [`RESERVED`](crate::RESERVED) in the rows of garbage records and of left-out adds, in ascending order.
/// Unlike other reserved rows, these rows may be many, and a database can do without them.
pub const GARBAGE_TAGS: [u8; 3] = *b"egk";

/// One atomic change of a partition.
///
/// The step changes nothing if the partition is missing, is on another timeline (branch of the feed's history), or has
/// not reached the position `from` in the feed. Otherwise the store does the following, in this order:
///
/// 1. If the partition's position is below `to`, the store writes the puts and the overwrites, and sets the position
///    to `to`.
/// 2. The store makes the removals, in their order.
/// 3. The store raises the header's `bound`, below which snapshots may miss removed versions, to the step's `bound`.
///
/// A step whose `to` equals its `from` applies no entry of the feed. Its puts are written even if the partition is past
/// that position, and even by a Redis server that is out of memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step<'a> {
    /// The partition.
    pub partition: Partition,
    /// The timeline (the branch of the feed's history) that `from` and `to` refer to.
    pub timeline: Timeline,
    /// The position in the feed that the partition must have reached before this step.
    pub from: Position,
    /// The position in the feed that the partition has reached once the puts are written.
    pub to: Position,
    /// The versions to write, in any order of pointers.
    pub puts: Vec<Put<'a>>,
    /// The versions that replace the newest version of their rows, which no reader needs any more. A row's older
    /// versions stay. An overwrite without a value removes all versions of its row, and leaves no tombstone.
    ///
    /// Only a step whose `to` is above its `from` has overwrites. No row is
    /// reserved, occurs twice, or is also in `puts`. The store need not look at the version that it replaces, which is
    /// never newer.
    pub overwrites: Vec<Put<'a>>,
    /// The versions to remove.
    pub removals: Vec<Removal<'a>>,
    /// The visibility bound that the step relies on: the step may remove versions that only snapshots below this write
    /// pointer could see. The header keeps the highest bound, so that a restore of the sequencer to an earlier state
    /// can tell that versions it needs may be gone.
    pub bound: WritePointer,
}

impl Step<'_> {
    /// Whether the step is a *mark*, which puts versions, but neither applies an entry of the feed nor removes
    /// anything.
    pub fn is_mark(&self) -> bool {
        self.from == self.to && !self.puts.is_empty() && self.removals.is_empty()
    }
}

/// The result of [`Store::confirm`]: headers that are durable on the store's primary, and the number of replicas
/// that have them too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Confirmation {
    /// The header of each requested partition, in the order of the request, or `None` for a missing partition. These
    /// headers survive a crash of the primary.
    pub headers: Vec<Option<Header>>,
    /// The number of replicas that the primary had after the headers were read, including replicas that are still in
    /// their initial sync with the primary.
    pub replicas: u32,
    /// The number of replicas on which the headers are durable.
    pub confirmed: u32,
}

/// Returns the total time that [`Store::confirm`] may wait for replicas. The store calls the function again every
/// 100 ms, so the caller can end the wait early by returning a shorter time.
pub type Wait<'a> = &'a dyn Fn() -> Duration;

/// Returns a store's current address, whose password may have been rotated, or `None` if the address cannot be read at
/// the moment.
pub type AddressSource = Box<dyn Fn() -> Option<String> + Send + Sync>;

/// A store, which holds some partitions of a database.
///
/// Results come in the order of the requests, and a call takes one round trip where it can. If a call fails, any of its
/// requests may have taken effect, or may still take effect later.
pub trait Store: Send + Sync + 'static {
    /// The place where this store keeps its rows. If a database finds an empty store at a location that had rows
    /// before, it knows that the store was wiped.
    fn location(&self) -> Location;

    /// The length of the longest row that the store can hold.
    fn row_bytes_max(&self) -> usize;

    /// Returns the manifest, which is the description of the database that [`Store::create`] stored. Returns
    /// `None` if the store is new, or has lost its manifest.
    ///
    /// # Errors
    /// If the store cannot answer, or has an [`OldFormat`].
    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError>;

    /// Fails if the store's settings or the user's rights rule a database out, and writes no data. Returns a text that
    /// identifies the store: it is the same for all addresses of this store, and no other store has it now. The caller
    /// can so detect a store that it was given twice, under different addresses.
    ///
    /// # Errors
    /// If the store's settings, its [`OldFormat`] or the user's rights would make [`Store::create`] fail.
    fn check_creation(&self) -> Result<String, StoreError>;

    /// Gives an empty store a manifest and empty partitions, atomically and durably. Returns the manifest that the
    /// store has afterwards, which differs from `manifest` if another caller came first.
    ///
    /// # Errors
    /// If the store cannot answer, or has an [`OldFormat`].
    fn create(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<Vec<u8>, StoreError>;

    /// Adds an empty partition, unless the store already has that partition or a part of it. Returns the partition's
    /// header afterwards. If a rebuild adds the partition, a mere part of it is deleted first.
    ///
    /// # Errors
    /// If the store cannot answer, or has an [`OldFormat`].
    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError>;

    /// Answers each read. The rows and the header of one answer are from the same moment, but different answers may be
    /// from different moments.
    ///
    /// # Errors
    /// If the store cannot answer.
    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError>;

    /// Reads one page of the rows of several partitions, in the scan's order.
    ///
    /// # Errors
    /// If the store cannot answer.
    fn scan_partitions(&self, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
        scan_each_partition(scan, |reads| self.read(reads))
    }

    /// Whether [`Store::scan_together`] can answer scans, so that concurrent callers gain by combining theirs.
    fn shares_scans(&self) -> bool {
        false
    }

    /// Answers several scans in shared round trips, each as [`Store::scan_partitions`] would. The answer is `None`
    /// for a scan that needs more work than the others should wait for. The caller then has to make that scan alone.
    ///
    /// # Errors
    /// If the store cannot answer.
    fn scan_together(&self, scans: &[StoreScan<'_>]) -> Result<Vec<Option<Scanned>>, StoreError> {
        Ok(vec![None; scans.len()])
    }

    /// Applies steps, each of which is an atomic change of one partition. Returns the partition's header after each
    /// step, or `None` if the partition is missing. The call as a whole is not atomic.
    ///
    /// A request with a [mark](Step::is_mark) is not sent again once it may have taken effect, so even during a
    /// failover the mark reaches at most one primary.
    ///
    /// # Errors
    /// If the store cannot answer.
    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError>;

    /// Replaces the partition's header with `new` if it equals `old`, and returns the header afterwards. The request is
    /// not sent again once it may have taken effect, so even during a failover one call changes at most one primary.
    ///
    /// # Errors
    /// If the store cannot answer.
    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError>;

    /// Finds out which positions of these partitions are durable. The store reads the headers as part of a real write,
    /// and waits on the same connection until that write is durable on the primary. It then waits for at most `wait`
    /// until the write is durable on all replicas. It waits for at least `replicas` replicas, even if fewer are
    /// connected.
    ///
    /// A replica never makes the call fail. If a replica is absent, lags, or cannot be seen or proved to have the
    /// write, then [`Confirmation::confirmed`] is lower than the store's number of replicas, or lower than `replicas`.
    /// A store that [syncs slowly](Store::syncs_slowly) takes a second, whatever `wait` returns.
    ///
    /// # Errors
    /// If the store cannot answer, or cannot tell whether the write is durable on the primary.
    fn confirm(&self, partitions: &[Partition], replicas: u32, wait: Wait<'_>) -> Result<Confirmation, StoreError>;

    /// Like [`Store::confirm`], for a caller that repeats the call about once a second. A store that syncs only
    /// periodically may return the headers that the previous call has read. Those have been synced in the meantime, so
    /// the call need not wait for the next sync. The embedded store returns the headers of its last flush.
    ///
    /// # Errors
    /// As for [`Store::confirm`], and if `is_closing` returns true while the call waits for a periodic sync.
    fn confirm_routinely(
        &self,
        partitions: &[Partition],
        replicas: u32,
        wait: Wait<'_>,
        _is_closing: &dyn Fn() -> bool,
    ) -> Result<Confirmation, StoreError> {
        self.confirm(partitions, replicas, wait)
    }

    /// A message for the operator that says why the last [`Store::confirm`] could not prove its write durable on
    /// some replica, and what to do. `None` if it could for all replicas that the primary knows of.
    fn why_unconfirmed(&self) -> Option<String> {
        None
    }

    /// A warning for the operator if the store may lose writes even though it has reported them as durable, for example
    /// because it keeps no log on disk. `None` if there is no such risk, or if the store does not answer.
    fn risk(&self) -> Option<String> {
        None
    }

    /// Whether each call takes a round trip to a server. If so, callers save time by combining their requests into one
    /// call.
    fn is_remote(&self) -> bool {
        false
    }

    /// Makes each new connection take its user and password from `source`, so that a password can be rotated while the
    /// program runs.
    fn follow_login(&self, _source: AddressSource) {}

    /// Closes the idle connections, and looks the servers up again from the store's address. The database calls this
    /// when the store's content seems to belong to another store. The host name may have pointed to a foreign server
    /// for a while, and connections to that server would stay open, because they cause no error.
    fn reconnect(&self) {}

    /// Whether the store syncs only periodically, as Redis does with `appendfsync everysec`. [`Store::confirm`]
    /// then has to wait for the next sync.
    fn syncs_slowly(&self) -> bool {
        false
    }

    /// Gives the space of removed versions back to the disk, in a store that does not do that promptly by itself. The
    /// call may read the whole store, and returns early once `is_stopping` returns true. A failure is only logged.
    fn reclaim_space(&self, _is_stopping: &mut dyn FnMut() -> bool) {}

    /// The interface to the store's files, or `None` if this process does not have them open.
    fn local_files(&self) -> Option<&dyn LocalFiles> {
        None
    }
}

/// The cause with which a store is refused, unchanged, if it has data that only `seriatim tables migrate` can read.
/// Such a store must never pass for empty, because the first write would create a new database in it.
#[derive(Debug, thiserror::Error)]
#[error("it has data in an older format: stop all programs that use it, and run `seriatim tables migrate`")]
pub struct OldFormat;

impl OldFormat {
    pub fn refusal(action: &'static str) -> StoreError {
        StoreError::refused(action, OldFormat)
    }
}

/// The cause of an error if a store cannot prove that its writes are durable until an operator changes a setting or a
/// right. The text says what to change.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unconfirmable(pub String);

/// Builds the page that answers a [`Query::Row`]. The page is empty if `versions` is empty.
pub(super) fn row_page(row: &[u8], versions: Versions) -> Page {
    let found = (!versions.newest.is_empty()).then(|| Row { row: row.to_vec(), versions });
    Page { rows: found.into_iter().collect(), next: None }
}

/// Removes the first `len` bytes from each row of a page, and from the start of the next page. The embedded store
/// keeps each row behind such a prefix, which names the row's partition.
#[cfg(feature = "fjall")]
pub(super) fn without_prefix(mut page: Page, len: usize) -> Page {
    for found in &mut page.rows {
        found.row.drain(..len);
    }
    if let Some(next) = &mut page.next {
        next.drain(..len);
    }
    page
}

/// Waits until newly created partitions are on every replica. After a failover the feed can bring back lost rows, but
/// it cannot bring back a lost partition.
#[cfg(any(feature = "redis", feature = "postgres"))]
pub(super) fn confirm_creation(store: &impl Store, partitions: &[Partition]) -> Result<(), StoreError> {
    let Confirmation { replicas, confirmed, .. } = store.confirm(partitions, 0, &|| super::socket::TIMEOUT)?;
    require_replicas(replicas::Counts { replicas, confirmed, why: store.why_unconfirmed() })
}

/// Returns an error for the creation of a database, unless all replicas have acknowledged the writes that
/// created it.
#[cfg(any(feature = "redis", feature = "postgres"))]
pub(super) fn require_replicas(counts: replicas::Counts) -> Result<(), StoreError> {
    if counts.has_all(0) {
        return Ok(());
    }
    let replicas::Counts { replicas, confirmed, why } = counts;
    let why = why.unwrap_or_else(|| "check that they follow and sync".into());
    let why = format!("only {confirmed} of its {replicas} replicas confirmed it: {why}; then repeat");
    Err(StoreError::doubtful(CREATE, why))
}
