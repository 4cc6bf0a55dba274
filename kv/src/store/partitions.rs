//! The interface to a store of a logged database: partitions that know how far they have come. Not a stable API.
//!
//! A partition holds committed versions and a [`Header`], and changes only in atomic [`Step`]s. A crash or a failover may take it
//! back, but only to its state after an earlier step. No call waits for a sync, except [`Partitions::confirm`] and
//! [`Partitions::create`].
//!
//! Rows are not empty, and none is a prefix of another. Versions are at most [`WritePointer::MAX`].

pub mod convertible;
#[cfg(any(feature = "fjall", feature = "redis", feature = "postgres"))]
mod encoding;
mod in_memory;
#[cfg(any(feature = "redis", feature = "postgres"))]
pub(super) mod replicas;
mod rules;

use std::time::Duration;

use seriatim_core::feed::Timeline;
use seriatim_core::{CommitNumber, WritePointer};

use self::convertible::Convertible;
pub use self::in_memory::MemoryPartition;
pub(super) use self::rules::{StepRows, check_steps};
use super::{Page, PageLimits, Row, StoreError, Versions};

// The actions in errors.
pub(super) const CREATE: &str = "create a logged database";
pub(super) const APPLY: &str = "apply a step";
#[cfg(any(feature = "fjall", feature = "redis", feature = "postgres"))]
pub(super) const READ: &str = "read a partition";
#[cfg(any(feature = "fjall", feature = "redis", feature = "postgres"))]
pub(super) const ADD: &str = "add a partition";
#[cfg(any(feature = "fjall", feature = "redis", feature = "postgres"))]
pub(super) const REPLACE: &str = "replace a header";
pub(crate) const CONFIRM: &str = "confirm its positions";

/// The number of a partition.
pub type Partition = u16;

/// How much of the feed a partition holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Position {
    /// It holds every entry up to this one. The number is that of an entry, or 0.
    pub csn: CommitNumber,
    /// And this many writes of the next entry, which is too large for one step.
    pub writes: u32,
}

/// What a partition knows about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The timeline of the position.
    pub timeline: Timeline,
    /// The position.
    pub position: Position,
    /// The highest visibility bound that a step has relied on.
    pub bound: WritePointer,
    /// The timeline that it is leaving, while it removes versions that a restore of the sequencer has undone. Then `timeline` is a
    /// random number, and `position.writes` counts the progress.
    pub undoing: Option<Timeline>,
}

impl Header {
    /// The first header of a *draft*: a copy that a move is filling or emptying. `number` is random, so no client accepts it.
    pub fn draft(number: Timeline) -> Header {
        Header { timeline: number, position: Position::default(), bound: WritePointer::MAX, undoing: None }
    }

    /// Whether it is the header of a draft.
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

/// What a read asks for. An answer has at most 1 MiB, or one version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// Only the header.
    Header,
    /// As [`Store::versions_page`](super::Store::versions_page). The page has this row, or none.
    Row {
        /// The row.
        row: Vec<u8>,
        /// The newest version to return.
        at_most: WritePointer,
        /// The maximum number of versions.
        limit: usize,
    },
    /// As [`Store::scan`](super::Store::scan).
    Range {
        /// The first row.
        start: Vec<u8>,
        /// The first row beyond the range.
        end: Vec<u8>,
        /// The newest version to return.
        at_most: WritePointer,
        /// The size of the page.
        limits: PageLimits,
        /// The bytes of the page, if it is one of several that are merged. Only the row at `start` may then bring a larger version:
        /// the page ends before any other such row.
        share: Option<usize>,
    },
}

/// Rows of a partition, with its header at the same moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Answer {
    /// `None` if the partition, or a part of it, is missing.
    pub header: Option<Header>,
    /// The rows.
    pub page: Page,
}

/// A version to write. Writing it again replaces it.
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
    /// Which versions go.
    pub reach: Reach,
}

/// The versions that a [`Removal`] takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// That version alone.
    Only,
    /// If that version is present: all below it, and itself too if it is a tombstone.
    Hidden,
    /// That version and all below it.
    UpTo,
    /// All below that version. It needs no lookup, but the row must have that version, a newer one, or none at all.
    Below,
}

/// One atomic change of a partition.
///
/// It is refused if the partition is missing, on another timeline or below `from`. Otherwise, in this order: if the position is
/// below `to`, the puts are written and the position becomes `to`; the removals are made, in their order; the header's bound rises to `bound`.
///
/// A step whose `to` is its `from` applies no entry. Its puts are written at any position, and also by a Redis that is full.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step<'a> {
    /// The partition.
    pub partition: Partition,
    /// The timeline of the positions.
    pub timeline: Timeline,
    /// The position that the puts follow.
    pub from: Position,
    /// The position after them.
    pub to: Position,
    /// The versions to write, in any order of pointers.
    pub puts: Vec<Put<'a>>,
    /// The versions to remove.
    pub removals: Vec<Removal<'a>>,
    /// The visibility bound that the step relies on.
    pub bound: WritePointer,
}

/// Headers that were made durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Confirmation {
    /// The headers, in the order of the request. They survive a crash of the primary.
    pub headers: Vec<Option<Header>>,
    /// The replicas that the primary had after the headers were read, including those that are still copying it.
    pub replicas: u32,
    /// The replicas on which the headers are durable.
    pub confirmed: u32,
}

/// How long a confirmation waits for replicas in all. The store asks again every 100 ms, so the caller can end the wait.
pub type Wait<'a> = &'a dyn Fn() -> Duration;

/// Returns the address that a store has now, if that can be read.
pub type AddressSource = Box<dyn Fn() -> Option<String> + Send + Sync>;

/// The partitions in one store. Results come in the order of the requests, and a call takes one round trip where it can. After an
/// error, any of its requests may have taken effect, or may still.
pub trait Partitions: Send + Sync {
    /// The bytes that [`Partitions::create`] stored. `None` if the store is empty or direct.
    ///
    /// # Errors
    /// If the store cannot answer.
    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError>;

    /// Changes nothing. Returns a text that is the same for all addresses of this store, and that no other store has now.
    ///
    /// # Errors
    /// If its settings or the user's rights would make [`Partitions::create`] fail.
    fn check_creation(&self) -> Result<String, StoreError>;

    /// Makes an empty store logged, in one durable step, and returns its manifest: this one, or an earlier one. From then on the
    /// calls of [`Store`](super::Store) fail, also those of earlier releases.
    ///
    /// # Errors
    /// [`StoreError::Refused`] if it holds rows of a direct database.
    fn create(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<Vec<u8>, StoreError>;

    /// Gives a logged store an empty partition, unless it has that partition or a part of it. Returns the header afterwards.
    ///
    /// # Errors
    /// If the store cannot answer.
    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError>;

    /// Reads. Each answer is atomic by itself.
    ///
    /// # Errors
    /// If the store cannot answer.
    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError>;

    /// Applies steps, each atomically by itself, and returns the header after each.
    ///
    /// # Errors
    /// If the store cannot answer.
    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError>;

    /// Replaces a header if it is `old`, and returns the header afterwards. It is not sent again once it may have taken effect, so
    /// one call changes at most one primary.
    ///
    /// # Errors
    /// If the store cannot answer.
    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError>;

    /// Reads headers within a real write, and waits on the same connection until that write is durable on the primary, and for
    /// at most `wait` until it is durable on all its replicas, which are at least `replicas`.
    ///
    /// No replica makes it fail. If one is absent, lags, or cannot be seen or proved, fewer have confirmed than the store has, or than
    /// `replicas`. A store that [syncs slowly](Partitions::syncs_slowly) takes a second, whatever `wait` is.
    ///
    /// # Errors
    /// If the store cannot answer, or cannot tell whether the write is durable on the primary.
    fn confirm(&self, partitions: &[Partition], replicas: u32, wait: Wait<'_>) -> Result<Confirmation, StoreError>;

    /// As [`Partitions::confirm`], for a caller that repeats it every second or so. A store that syncs slowly may return the headers
    /// that the previous call has read, which saves the wait for its clock.
    ///
    /// # Errors
    /// Also if `is_closing` becomes true during such a wait.
    fn confirm_routinely(
        &self,
        partitions: &[Partition],
        replicas: u32,
        wait: Wait<'_>,
        _is_closing: &dyn Fn() -> bool,
    ) -> Result<Confirmation, StoreError> {
        self.confirm(partitions, replicas, wait)
    }

    /// Why the last confirmation lacked a replica, and the remedy. `None` if it lacked none that the primary knows of.
    fn why_unconfirmed(&self) -> Option<String> {
        None
    }

    /// What the store may lose, beyond what its confirmations show. `None` also if it does not answer.
    fn risk(&self) -> Option<String> {
        None
    }

    /// Whether a call takes a round trip, so that callers gain by sharing one.
    fn is_remote(&self) -> bool {
        false
    }

    /// Has each new connection take its user and password from `source`, in a direct database too.
    fn follow_login(&self, _source: AddressSource) {}

    /// Closes the idle connections, and finds the servers anew from the address. It is called when the store looks like another one:
    /// its name may have led to a foreign server for a while, and that server causes no error.
    fn reconnect(&self) {}

    /// Whether [`Partitions::confirm`] has to wait for a sync that the store makes by its own clock.
    fn syncs_slowly(&self) -> bool {
        false
    }

    /// The calls that turn a direct store into a logged one.
    fn convertible(&self) -> Option<&dyn Convertible> {
        None
    }
}

/// The cause of a failed call of [`Store`](super::Store) after [`Partitions::create`].
#[derive(Debug, thiserror::Error)]
#[error("it belongs to a logged database, which has no direct reads or writes: use it through a Db")]
pub struct StoreIsLogged;

impl StoreIsLogged {
    pub(super) fn refusal(action: &'static str) -> StoreError {
        StoreError::Refused { action, source: StoreIsLogged.into() }
    }
}

/// The cause of a refused [`Partitions::create`].
#[derive(Debug, thiserror::Error)]
#[error("it has rows of a direct database: convert that with `seriatim tables convert`, or use an empty store")]
pub struct StoreIsDirect;

impl StoreIsDirect {
    pub(super) fn refusal() -> StoreError {
        StoreError::Refused { action: CREATE, source: StoreIsDirect.into() }
    }
}

/// The cause of a missing confirmation that an operator can remove. The text says how.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unconfirmable(pub String);

/// The answer to a [`Query::Row`].
pub(super) fn row_page(row: &[u8], versions: Versions) -> Page {
    let found = (!versions.newest.is_empty()).then(|| Row { row: row.to_vec(), versions });
    Page { rows: found.into_iter().collect(), next: None }
}

/// A page of a store that puts `len` bytes before each row to name its partition.
#[cfg(any(feature = "fjall", feature = "postgres"))]
pub(super) fn without_prefix(mut page: Page, len: usize) -> Page {
    page.rows.iter_mut().map(|found| &mut found.row).chain(&mut page.next).for_each(|row| drop(row.drain(..len)));
    page
}

/// Waits until new partitions are on every replica: no feed brings them back after a failover.
#[cfg(any(feature = "redis", feature = "postgres"))]
pub(super) fn confirm_creation(store: &impl Partitions, partitions: &[Partition]) -> Result<(), StoreError> {
    let Confirmation { replicas, confirmed, .. } = store.confirm(partitions, 0, &|| super::socket::TIMEOUT)?;
    require_replicas(replicas::Counts { replicas, confirmed, why: store.why_unconfirmed() })
}

/// Fails a creation that some replicas have not confirmed.
#[cfg(any(feature = "redis", feature = "postgres"))]
pub(super) fn require_replicas(counts: replicas::Counts) -> Result<(), StoreError> {
    if counts.has_all(0) {
        return Ok(());
    }
    let replicas::Counts { replicas, confirmed, why } = counts;
    let why = why.unwrap_or_else(|| "check that they follow and sync".into());
    let why = format!("only {confirmed} of its {replicas} replicas confirmed it: {why}; then repeat");
    Err(StoreError::Doubtful { action: CREATE, source: why.into() })
}
