//! The reads and writes that a transaction has collected, and that its commit declares to the sequencer.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut, Range};

use seriatim_core::feed::rows::{ChangedRow, RANGES_BYTES_MAX};
use seriatim_core::{ChangeId, WritePointer};
use smallvec::SmallVec;

use crate::commit::conditions::Conditions;
use crate::commit::numbers::PendingNumber;
use crate::commit::predicate::Predicate;
use crate::commit::scanned::Scans;
use crate::error::Error;
use crate::rows::Buffer;
use crate::rows::counter::rows::key_row;
use crate::rows::row::{Table, split};

/// The buffer limit of a transaction: 64 MiB of written keys, values and messages. A serializable transaction may also
/// read 64 MiB of keys.
pub const TX_BYTES_MAX: usize = 64 << 20;

/// The tables that a transaction has written. Most transactions write one or two, which takes no allocation.
pub(crate) type WrittenTables = SmallVec<Table, 2>;

/// The reads that a commit has to check for conflicts. Keys and ranges are noted only by serializable transactions, and
/// counters at every isolation level.
///
/// Many transactions note nothing. The sets are allocated at the first note, because even empty sets take time to move
/// and to drop.
#[derive(Default)]
pub(crate) struct Reads(Option<Box<NotedReads>>);

static NO_READS: NotedReads = NotedReads {
    rows: Buffer::new(),
    scans: Scans::new(),
    checks_scans_always: false,
    predicates: BTreeMap::new(),
    first_expiry: None,
    adds: BTreeSet::new(),
    counters: BTreeSet::new(),
    bytes: 0,
};

/// The earliest deadline among the values that a serializable transaction has read as alive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FirstExpiry {
    pub deadline: WritePointer,
    /// The change ID of the value's key.
    pub id: ChangeId,
}

impl Reads {
    /// False if nothing has been noted.
    #[inline]
    pub fn has_any(&self) -> bool {
        self.0.is_some()
    }
}

impl Deref for Reads {
    type Target = NotedReads;

    fn deref(&self) -> &NotedReads {
        self.0.as_deref().unwrap_or(&NO_READS)
    }
}

impl DerefMut for Reads {
    fn deref_mut(&mut self) -> &mut NotedReads {
        self.0.get_or_insert_default()
    }
}

/// The contents of [`Reads`].
#[derive(Default)]
pub(crate) struct NotedReads {
    /// The rows of the keys that a serializable transaction has read, whether they were present or not.
    pub rows: Buffer,
    /// The scans. A transaction that is not serializable notes only its scans of counters, and drops them
    /// before its commit.
    pub scans: Scans,
    /// Whether the commit checks `scans` even if the transaction is not serializable.
    pub checks_scans_always: bool,
    /// The key prefixes that the commit reads, by their change IDs. They stand for the expiries in a table.
    pub predicates: BTreeMap<ChangeId, Predicate>,
    /// The first expiry among the values that a serializable transaction has read.
    pub first_expiry: Option<FirstExpiry>,
    /// The rows of the counters to which no concurrent transaction may add. If one does, this transaction's commit is
    /// refused.
    pub adds: BTreeSet<Vec<u8>>,
    /// The ranges of rows in which the transaction has read counters, besides `scans`, each as a start and an excluded end.
    /// If the transaction also adds to a counter that it has read, the counter is entered into `adds` before the commit.
    pub counters: BTreeSet<(Vec<u8>, Vec<u8>)>,
    /// The bytes of all noted rows and prefixes together, which may be at most [`TX_BYTES_MAX`].
    pub bytes: usize,
}

/// The name of a token, encoded as the last write of an entry of the feed.
pub(crate) struct TokenName(pub Vec<u8>);

/// Everything that the commit of a transaction needs: the buffered writes and messages, and the reads to check for
/// conflicts.
#[derive(Default)]
pub(crate) struct Touched {
    pub writes: Buffer,
    /// The change IDs that the commit changes besides its keys: of expired values, or of a dropped table.
    pub marks: BTreeSet<ChangeId>,
    pub reads: Reads,
    /// The written tables whose table kind (plain, with adds, or with a time to live) the commit has to store, or
    /// compare with the stored kind. The commit fails if they differ.
    pub tables: WrittenTables,
    /// The topic and the payload of each message that the transaction has emitted for the feed.
    pub messages: Vec<(String, Vec<u8>)>,
    /// The number of puts that only give a deleted value another key, as the lease of a job does.
    pub moved_rows: u32,
    /// The name of the token with which a table server's client commits, which a database records in the feed.
    pub token_name: Option<TokenName>,
    /// `None` for a transaction without conditions. Any other must pass `tx/decide.rs` before it commits.
    pub conditions: Option<Box<Conditions>>,
    /// The numbers of the conditions, in the order of their calls. The feed records them.
    pub numbers: Vec<PendingNumber>,
}

impl Touched {
    /// The rows of the counters that have a floor or a ceiling in this transaction.
    pub fn bounded_rows(&self) -> impl Iterator<Item = &[u8]> {
        let all = self.conditions.iter().flat_map(|conditions| &conditions.list);
        all.filter(|condition| condition.is_bound()).map(|condition| &condition.row[..])
    }

    /// Makes the commit conflict with every concurrent add to a counter whose bound it has checked, as if it had read the
    /// counter. That keeps the bound without a basis.
    pub fn declare_bounds_as_reads(&mut self) {
        for row in Vec::from_iter(self.bounded_rows().map(<[u8]>::to_vec)) {
            self.reads.adds.insert(row);
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty() && self.messages.is_empty()
    }

    /// The size of the writes and the messages.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.writes.bytes() + self.messages.iter().map(|(_, payload)| payload.len()).sum::<usize>()
    }

    /// Whether the transaction does more than delete or move. The small records that go with a delete do not count, such as an
    /// idempotency key, a consumer's position, the empty value of a deleted counter, or the drop of a table.
    #[cold]
    pub fn adds_rows(&self) -> bool {
        let is_of_user = |row: &[u8]| match split(key_row(row).as_deref().unwrap_or(row)) {
            Ok((table, _)) => !table.starts_with("seriatim."),
            Err(_) => false,
        };
        let is_counter = |row: &[u8]| self.tables.iter().any(|it| it.is_counters() && row.starts_with(it.prefix()));
        let has_value = |row: &[u8], value: Option<&[u8]>| value.is_some_and(|it| !(it.is_empty() && is_counter(row)));
        let mut puts = self.writes.iter().filter(|(row, value)| has_value(row, *value) && is_of_user(row));
        !self.messages.is_empty() || puts.nth(self.moved_rows as usize).is_some()
    }
}

impl NotedReads {
    pub fn note_row(&mut self, row: &[u8]) -> Result<(), Error> {
        let known = self.rows.len();
        self.rows.insert(row, None);
        if self.rows.len() > known
            && let Err(error) = self.reserve(row.len())
        {
            self.rows.remove(row);
            return Err(error);
        }
        Ok(())
    }

    /// Makes the commit lose to a change of a key that it expects, at any isolation level. A new table may yet get counters.
    pub fn note_expected(&mut self, row: &[u8]) -> Result<(), Error> {
        self.note_row(row)?;
        self.check_adds(row)
    }

    /// Makes the commit conflict with every concurrent add to the counter with this row.
    pub fn check_adds(&mut self, row: &[u8]) -> Result<(), Error> {
        if !self.adds.contains(row) {
            self.reserve(row.len())?;
            self.adds.insert(row.to_vec());
        }
        Ok(())
    }

    /// Notes that the transaction has read the counters in a range of rows.
    pub fn note_counters(&mut self, rows: Range<Vec<u8>>) -> Result<(), Error> {
        let bytes = rows.start.len() + rows.end.len();
        let bounds = (rows.start, rows.end);
        if !self.counters.contains(&bounds) {
            self.reserve(bytes)?;
            self.counters.insert(bounds);
        }
        Ok(())
    }

    /// If the transaction has both read a counter and added to it, the add may depend on the value that was read. This call
    /// makes concurrent adds to such a counter a conflict.
    pub fn check_adds_to_read_counters(&mut self, writes: &Buffer) {
        if self.counters.is_empty() && self.scans.is_empty() {
            return;
        }
        let added_to: BTreeSet<_> = writes.rows().filter_map(key_row).collect();
        for (start, end) in &self.counters {
            self.adds.extend(added_to.range(start.clone()..end.clone()).cloned());
        }
        if !added_to.is_empty() && !self.scans.is_empty() {
            let covered = self.scans.covered(&[], RANGES_BYTES_MAX).expect("a scan returns only keys that have a row");
            let is_covered = |row: &Vec<u8>| covered.hit_by(ChangedRow { row, is_delete: false }).is_some();
            self.adds.extend(added_to.into_iter().filter(is_covered));
        }
    }

    fn reserve(&mut self, more: usize) -> Result<(), Error> {
        let bytes = self.bytes + more;
        if bytes > TX_BYTES_MAX {
            return Err(Error::TransactionTooLarge { bytes, max: TX_BYTES_MAX });
        }
        self.bytes = bytes;
        Ok(())
    }
}
