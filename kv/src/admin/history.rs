//! What the sequencer's history alone proves about some rows at an earlier moment. Not a stable API.
//!
//! An entry has the new values of its keys, and not the old ones. So the entries up to the moment tell the value of a key
//! only in these cases:
//!
//! - The history has the *whole* table. It reaches back to a database that began empty, or the table was emptied or
//!   dropped within the history and before the moment. A stored kind proves no such start, because a table may have had
//!   rows before.
//! - The key is *settled*: it was put or deleted within the history and before the moment. That holds for a counter too,
//!   because each add that counts on top of such a write has committed after the write.
//!
//! Any other key still has its value of the moment, unless a later entry has changed it. Then that value is unknown.
//!
//! **Folds.** A fold settles a counter only if the history has all adds above the fold's version, and an add with a
//! greater pointer may have committed before the history starts. A fold sums up only what has ended before its own
//! transaction began. So a fold whose version has reached the pointer of any entry in the history began after the
//! history's start, and its own pointer is above all that committed earlier. The folds from that pointer on settle.
//!
//! **Kinds and generations.** A loader needs those that the tables had at the history's start, and gets them in place of
//! a copy. They follow from the present ones, and from the entries that change them. If a later entry has replaced or
//! dropped a kind, the tags of the earlier writes show that kind, but not the length of a time to live.

use seriatim_core::feed::{FeedPiece, FeedPosition, Follow};
use seriatim_core::{CommitNumber, WritePointer};

use super::selection::Selection;
use crate::db::Db;
use crate::driver::bookmarks;
use crate::error::Error;
use crate::follower::page;
use crate::replication::feed::entry::{Decoded, Kind, Write};
use crate::replication::feed::loss;
use crate::replication::generations::{Generation, table_of_kind};
use crate::replication::setup::source::EachEntry;
use crate::replication::{Manifest, Pieces, kind_write};
use crate::rows::counter::rows::{is_beside, key_row};
use crate::rows::internal::EXPIRY;
use crate::rows::row;
use crate::rows::row::{TABLE_BYTES_MAX, Table};
use crate::store::{BoxError, Version};

/// The size of a page of entries: 1 MiB.
const PAGE_BYTES: u32 = 1 << 20;
/// The version of the kinds and generations from before the history. Any version from an entry hides it.
const FIRST_VERSION: WritePointer = WritePointer(1);

/// The entries that the sequencer of a database has at one time.
pub struct History {
    db: Db,
    manifest: Manifest,
    /// The history has every entry after this position.
    pub start: FeedPosition,
    /// The last commit.
    pub last: CommitNumber,
}

impl History {
    /// Finds the history of `db`, and prepares to collect its evidence about the selected keys of the named tables.
    ///
    /// # Errors
    /// [`Error::NoDatabase`], or if the sequencer or a store fails.
    pub fn open(db: &Db, selection: &Selection) -> Result<(History, Evidence), Error> {
        let driver = db.backend().existing("read rows from the history")?;
        let manifest = Manifest::of(driver.identity()?, driver.partitions())?;
        let sequencer = db.stores().sequencer();
        let end = || page(sequencer, follow(&manifest, None, 0, 0));
        // The present kinds are read between the two ends, so the history has every change that they lack or include.
        let before = end()?;
        let view = db.snapshot()?;
        let mut tables = Vec::new();
        for name in &selection.tables {
            if name.len() > TABLE_BYTES_MAX {
                return Err(Error::TableTooLong { len: name.len(), max: TABLE_BYTES_MAX });
            }
            let table = Table::new(name).in_generation(driver.generation(name, view.snapshot())?);
            let present_kind = driver.kind_at(&table, view.snapshot())?;
            tables.push(Traced::new(table, present_kind));
        }
        let last = end()?.complete_to;
        let began_empty =
            before.start == CommitNumber(0) && bookmarks::is_set(sequencer, &bookmarks::began_empty(driver.feed()))?;
        let evidence = Evidence::new(manifest.clone(), selection.clone(), tables, began_empty);
        let start = FeedPosition { timeline: before.timeline, csn: before.start };
        Ok((History { db: db.clone(), manifest, start, last }, evidence))
    }

    /// The ID of the database.
    pub fn database(&self) -> u64 {
        self.manifest.identity.database
    }

    /// The number of the database's partitions.
    pub fn partitions(&self) -> usize {
        self.manifest.places.len()
    }

    /// Checks that the feed goes on from a position, which may be on an earlier timeline.
    ///
    /// # Errors
    /// [`Error::Feed`] if it does not, or if the sequencer does not answer.
    pub fn check(&self, position: FeedPosition) -> Result<(), Error> {
        page(self.db.stores().sequencer(), follow(&self.manifest, Some(position), 0, 1)).map(drop)
    }

    /// Reads all entries in commit order, a page at a time.
    ///
    /// # Errors
    /// [`Error::Feed`] if entries have expired meanwhile, or if the sequencer fails. The error of `each` is returned
    /// unchanged.
    pub fn read(&self, each: EachEntry<'_>) -> Result<(), BoxError> {
        let mut after = self.start;
        let mut pieces = Pieces::default();
        while after.csn < self.last {
            let request = follow(&self.manifest, Some(after), pieces.skip(), PAGE_BYTES);
            let page = page(self.db.stores().sequencer(), request)?;
            if page.timeline != after.timeline {
                return Err(Error::SnapshotUndone.into());
            }
            for piece in page.pieces {
                if let Some(entry) = pieces.push(piece)? {
                    each(&entry)?;
                }
            }
            after.csn = after.csn.max(page.complete_to);
        }
        Ok(())
    }
}

fn follow(manifest: &Manifest, after: Option<FeedPosition>, skip: u32, bytes_max: u32) -> Follow {
    Follow { feed: manifest.feed(), after, skip, needs: None, wait_ms: 0, bytes_max }
}

/// How much of a table the history has at the moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// All rows.
    Whole,
    /// The settled keys. Each other key is unchanged, unless a later entry writes it.
    Settled,
    /// The settled keys. The other keys are gone, because this later commit has emptied or dropped the table.
    Cleared(CommitNumber),
    /// The settled keys. Other keys may be gone, because this later commit tells that a rebuild has accepted a loss.
    Lost(CommitNumber),
}

/// A table whose time to live at the moment is unknown, so that expired values could come back.
#[derive(Debug, PartialEq, Eq)]
pub struct UnknownTimeToLive {
    /// The name of the table.
    pub table: String,
}

/// Receives the index of a table among [`Evidence::tables`], and a key.
pub type EachKey<'a> = &'a mut dyn FnMut(usize, &[u8]) -> Result<(), BoxError>;

/// What the entries show about the selected tables. It must get all entries of a [`History`] in their order. The keys are
/// passed on and not kept, so its size depends only on the number of tables.
pub struct Evidence {
    manifest: Manifest,
    selection: Selection,
    /// In the order of their names.
    tables: Vec<Traced>,
    /// The lowest pointer of an entry so far.
    lowest_tx: WritePointer,
    /// A pointer above all that has committed before the history's start, once a fold has shown one.
    above_start: Option<WritePointer>,
    /// The first notice of a loss after the moment.
    later_loss: Option<CommitNumber>,
}

/// What is known of one table.
struct Traced {
    /// The table in the generation that it had at the history's start, as far as the entries so far tell.
    first: Table,
    present_kind: Option<Table>,
    began_empty: bool,
    has_writes: bool,
    /// Whether an entry up to the moment empties or drops the table, and whether such an entry stores its kind.
    is_cleared_earlier: bool,
    has_earlier_kind: bool,
    /// The strongest sign of a kind among the writes up to the moment.
    sign: Option<Sign>,
    /// Whether an entry after the moment stores a kind for the moment's generation.
    has_later_kind: bool,
    later_clearing: Option<LaterClearing>,
}

/// The first commit after the moment that empties or drops a table.
struct LaterClearing {
    csn: CommitNumber,
    /// The kind that the emptied table has kept.
    kind: Option<Table>,
}

/// What a write shows of its table's kind. A later variant is the stronger sign.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Sign {
    Plain,
    Counters,
    Expiring,
}

impl Sign {
    fn of(write: Write<'_>) -> Option<Sign> {
        match write.kind {
            Kind::Expiring => Some(Sign::Expiring),
            Kind::Counter => Some(Sign::Counters),
            Kind::Plain if is_beside(write.row) => Some(Sign::Counters),
            Kind::Plain => write.value.map(|_| Sign::Plain),
            Kind::Fold(_) | Kind::Message => None,
        }
    }
}

impl Traced {
    fn new(present: Table, present_kind: Option<Table>) -> Traced {
        Traced {
            first: present,
            present_kind,
            began_empty: false,
            has_writes: false,
            is_cleared_earlier: false,
            has_earlier_kind: false,
            sign: None,
            has_later_kind: false,
            later_clearing: None,
        }
    }

    fn is_whole(&self) -> bool {
        self.began_empty || self.is_cleared_earlier
    }

    /// The table with its kind at the moment, if no entry up to the moment stores that kind.
    fn earlier_kind(&self) -> Result<Table, UnknownTimeToLive> {
        let kept = self.later_clearing.as_ref().map_or(&self.present_kind, |clearing| &clearing.kind);
        let kind = match (kept.clone().filter(|_| !self.has_later_kind), self.sign) {
            (Some(kind), _) => kind,
            (None, Some(Sign::Plain)) => self.first.clone(),
            (None, Some(Sign::Counters)) => self.first.clone().with_adds(),
            (None, Some(Sign::Expiring)) => return Err(UnknownTimeToLive { table: self.first.name().to_owned() }),
            // The history has no value, so any kind will do.
            (None, None) => self.present_kind.clone().unwrap_or_else(|| self.first.clone()),
        };
        Ok(kind.in_generation(self.first.generation()))
    }
}

impl Evidence {
    fn new(manifest: Manifest, selection: Selection, mut tables: Vec<Traced>, began_empty: bool) -> Evidence {
        tables.sort_by(|left, right| left.first.name().cmp(right.first.name()));
        tables.dedup_by(|left, right| left.first.name() == right.first.name());
        for table in &mut tables {
            table.began_empty = began_empty;
        }
        Evidence { manifest, selection, tables, lowest_tx: WritePointer::MAX, above_start: None, later_loss: None }
    }

    /// Takes an entry up to the moment, and passes on the selected keys that it settles in tables that are not whole.
    /// Returns whether a loader needs the entry.
    ///
    /// # Errors
    /// If the entry cannot be decoded, or `settled` fails.
    pub fn note_earlier(&mut self, entry: &FeedPiece, settled: EachKey<'_>) -> Result<bool, BoxError> {
        let decoded = Decoded::new(&self.manifest, entry.csn, entry.tx, &entry.bytes)?;
        let mut is_needed = false;
        for write in decoded.writes() {
            if write.partition.is_none() {
                is_needed = true;
                self.note_earlier_reserved(write)?;
                continue;
            }
            let settles = match write.kind {
                Kind::Fold(version) => {
                    if version >= self.lowest_tx {
                        self.above_start.get_or_insert(entry.tx);
                    }
                    self.above_start.is_some_and(|pointer| version >= pointer)
                }
                _ => !is_beside(write.row),
            };
            let Some((index, key)) = self.note_key(write)? else { continue };
            let table = &mut self.tables[index];
            table.sign = table.sign.max(Sign::of(write));
            if self.selection.has_row(write.row) {
                is_needed = true;
                if settles && !table.is_whole() {
                    settled(index, &key)?;
                }
            }
        }
        self.lowest_tx = self.lowest_tx.min(entry.tx);
        Ok(is_needed)
    }

    fn note_earlier_reserved(&mut self, write: Write<'_>) -> Result<(), Error> {
        if loss::is_row(write.row) {
            // The database has done without some of the rows that the earlier entries have.
            for table in &mut self.tables {
                table.began_empty = false;
            }
        } else if let Some(table) = self.note_clearing(write)? {
            table.is_cleared_earlier = true;
        } else if let Some(index) = table_of_kind(write.row).and_then(|table| self.index_of(table.name())) {
            self.tables[index].has_earlier_kind = true;
        }
        Ok(())
    }

    /// Takes an entry after the moment, and passes on the selected keys that it changes in tables that are not whole. The
    /// delete of an expired value is no change, because such a value is not put back.
    ///
    /// # Errors
    /// If the entry cannot be decoded, or `changed` fails.
    pub fn note_later(&mut self, entry: &FeedPiece, changed: EachKey<'_>) -> Result<(), BoxError> {
        let decoded = Decoded::new(&self.manifest, entry.csn, entry.tx, &entry.bytes)?;
        let reserved = decoded.writes().filter(|write| write.partition.is_none());
        for write in reserved.clone() {
            if loss::is_row(write.row) {
                self.later_loss.get_or_insert(entry.csn);
            } else if let Some(table) = self.note_clearing(write)? {
                table.later_clearing.get_or_insert(LaterClearing { csn: entry.csn, kind: None });
            }
        }
        for write in reserved {
            let (Some(named), Some(kind)) = (table_of_kind(write.row), write.value) else { continue };
            let Some(index) = self.index_of(named.name()) else { continue };
            let table = &mut self.tables[index];
            match &mut table.later_clearing {
                None => table.has_later_kind = true,
                Some(clearing) if clearing.csn == entry.csn => clearing.kind = Some(named.with_stored_kind(kind)?),
                Some(_) => {}
            }
        }
        let is_expiry = entry.label.as_deref() == Some(EXPIRY);
        for write in decoded.writes().filter(|write| write.partition.is_some() && !matches!(write.kind, Kind::Fold(_)))
        {
            let Some((index, key)) = self.note_key(write)? else { continue };
            let table = &self.tables[index];
            // A time to live that was shortened by mistake ends values that were to live on.
            let has_expired = is_expiry && !table.has_later_kind;
            if !table.is_whole() && !has_expired && self.selection.has_row(write.row) {
                changed(index, &key)?;
            }
        }
        Ok(())
    }

    fn index_of(&self, name: &str) -> Option<usize> {
        self.tables.binary_search_by(|table| table.first.name().cmp(name)).ok()
    }

    /// Returns the index of a write's table and the write's key, if that table is selected.
    fn note_key(&mut self, write: Write<'_>) -> Result<Option<(usize, Vec<u8>)>, Error> {
        let (name, key) = row::split(key_row(write.row).as_deref().unwrap_or(write.row))?;
        let Some(index) = self.index_of(&name) else { return Ok(None) };
        self.tables[index].has_writes = true;
        Ok(Some((index, key)))
    }

    /// If a write of a reserved row empties or drops a selected table, returns that table.
    fn note_clearing(&mut self, write: Write<'_>) -> Result<Option<&mut Traced>, Error> {
        let Some(index) = Generation::table_of(write.row)?.and_then(|table| self.index_of(table.name())) else {
            return Ok(None);
        };
        let table = &mut self.tables[index];
        let ended = Generation::decode(write.version, write.value)?.number.saturating_sub(1);
        table.first = table.first.in_generation(ended.min(table.first.generation()));
        table.has_writes = true;
        Ok(Some(table))
    }

    /// The names of the selected tables in ascending order, each with how much of it the history has.
    pub fn tables(&self) -> impl Iterator<Item = (&str, Reach)> {
        self.tables.iter().map(|table| {
            let reach = match (&table.later_clearing, self.later_loss) {
                _ if table.is_whole() => Reach::Whole,
                (Some(clearing), _) => Reach::Cleared(clearing.csn),
                (None, Some(notice)) => Reach::Lost(notice),
                (None, None) => Reach::Settled,
            };
            (table.first.name(), reach)
        })
    }

    /// The name of a selected table of which neither the history nor the present kinds have any trace.
    pub fn unknown_table(&self) -> Option<&str> {
        let is_unknown = |table: &&Traced| !table.has_writes && table.present_kind.is_none() && !table.is_whole();
        self.tables.iter().find(is_unknown).map(|table| table.first.name())
    }

    /// The reserved rows that a loader must get before the entries.
    ///
    /// # Errors
    /// If the history has values of a table, but not their time to live.
    pub fn first_rows(&self) -> Result<Vec<(Vec<u8>, Version)>, UnknownTimeToLive> {
        let mut rows = Vec::new();
        for table in &self.tables {
            if !table.is_whole() && !table.has_earlier_kind {
                rows.push(kind_write(&table.earlier_kind()?));
            }
            if table.first.generation() > 0 {
                rows.push((Generation::row(&table.first), Some(Generation::encode(table.first.generation(), false))));
            }
        }
        Ok(rows.into_iter().map(|(row, value)| (row, Version { pointer: FIRST_VERSION, value })).collect())
    }
}

#[cfg(test)]
mod tests {
    use seriatim_core::StoreName;
    use seriatim_core::feed::FeedId;

    use super::*;
    use crate::replication::feed::entry::{add_row, encode, encode_folds};
    use crate::rows::Buffer;

    fn evidence_about(table: &Table) -> Evidence {
        let manifest = Manifest::new(FeedId(1), None, vec![StoreName::new("a").unwrap()], 1).unwrap();
        let selection = Selection { tables: vec![table.name().to_owned()], ..Selection::default() };
        Evidence::new(manifest, selection, vec![Traced::new(table.without_kind(), Some(table.clone()))], false)
    }

    fn entry(tx: u64, bytes: Vec<u8>) -> FeedPiece {
        FeedPiece { csn: CommitNumber(tx), tx: WritePointer(tx), at_ms: 0, label: None, index: 0, count: 1, bytes }
    }

    /// Whether `note` passes on any key.
    fn passes_key<T>(note: impl FnOnce(EachKey<'_>) -> Result<T, BoxError>) -> bool {
        let mut has_key = false;
        note(&mut |_, _| {
            has_key = true;
            Ok(())
        })
        .unwrap();
        has_key
    }

    #[test]
    fn fold_settles_only_above_all_adds_before_the_history() {
        let visits = Table::new("visits").with_adds();
        let (row, one) = (visits.row(b"home").unwrap(), Some(1_i64.to_be_bytes().to_vec()));
        let add = |tx| {
            let writes = Buffer::from_iter([(add_row(&visits, b"home", WritePointer(tx)).unwrap(), one.clone())]);
            entry(tx, encode(&writes, &[], &[]))
        };
        let fold = |tx, up_to| {
            entry(tx, encode_folds(&[(&row, Version { pointer: WritePointer(up_to), value: one.clone() })]))
        };
        let mut evidence = evidence_about(&visits);
        // An add with the pointer 25 may have committed before the history's start, and so before the add 20.
        let entries = [add(20), fold(22, 10), fold(30, 20), add(40), fold(50, 40)];
        let settles = entries.map(|entry| passes_key(|each| evidence.note_earlier(&entry, each)));
        assert_eq!(settles, [false, false, false, false, true]);
    }

    #[test]
    fn expiry_is_no_change_and_a_later_loss_is_named() {
        let codes = Table::new("codes");
        let delete = entry(5, encode(&Buffer::from_iter([(codes.row(b"k").unwrap(), None)]), &[], &[]));
        let expiry = FeedPiece { label: Some(EXPIRY.into()), ..delete.clone() };
        let mut evidence = evidence_about(&codes);
        let entries = [expiry, delete, entry(7, loss::notice().to_vec())];
        assert_eq!(entries.map(|entry| passes_key(|each| evidence.note_later(&entry, each))), [false, true, false]);
        assert_eq!(Vec::from_iter(evidence.tables()), [("codes", Reach::Lost(CommitNumber(7)))]);
    }
}
