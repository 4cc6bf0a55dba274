//! The rows that the latest entries of one feed have changed, which a commit's ranges are checked against.
//!
//! The rows lie in *blocks*, in the order of their commits. Adding a row only copies it. The first search of a full block sorts
//! that block, so a search costs a few comparisons for each block and not for each row. A large entry arrives sorted.
//!
//! The rows are a cache of the feed. After a restart, beyond their memory limit, or if a search would take too long, the
//! committing client validates its transaction against the entries (`seriatim_types::feed::validation`).

use std::collections::{BTreeMap, VecDeque};

use crate::entry_rows::EntryRows;
use crate::feed::FeedWrites;
use crate::feed::rows::{ChangedRow, RowRange, RowRanges};
use crate::pointer::{CommitNumber, WritePointer};

const BLOCK_ROWS: usize = 256;
const BLOCK_BYTES: usize = 64 << 10;
/// The memory for the rows of published entries: about 100 000 short rows.
const BYTES_MAX: usize = 4 << 20;
/// After this many bytes of rows without any search, the feed's commits stop paying for the copies.
const UNUSED_BYTES_MAX: usize = 8 * BYTES_MAX;
/// The work of one search, in steps of about twenty comparisons. It bounds the search to about half a millisecond.
const STEPS_MAX: usize = 4096;
/// The steps that sorting a block counts.
const SORT_STEPS: usize = 100;

#[derive(Clone, Copy)]
struct Row {
    start: u32,
    end: u32,
    /// 0 in a staged piece, whose commit number is the block's `first`.
    csn: CommitNumber,
    is_delete: bool,
}

#[derive(Default)]
struct Block {
    bytes: Vec<u8>,
    rows: Vec<Row>,
    is_unsorted: bool,
    /// The commits of the block's rows.
    first: CommitNumber,
    last: CommitNumber,
}

/// A change in a range.
pub(crate) struct Hit<'a> {
    pub range: RowRange<'a>,
    pub csn: CommitNumber,
}

/// The search could not cover all entries that it was asked for.
pub(crate) struct Incomplete;

impl Block {
    fn is_full(&self) -> bool {
        self.rows.len() >= BLOCK_ROWS || self.bytes.len() >= BLOCK_BYTES
    }

    fn size(&self) -> usize {
        self.bytes.len() + size_of::<Row>() * self.rows.len()
    }

    fn change(&self, row: &Row) -> ChangedRow<'_> {
        ChangedRow { row: &self.bytes[row.start as usize..row.end as usize], is_delete: row.is_delete }
    }

    fn push(&mut self, ChangedRow { row, is_delete }: ChangedRow<'_>, csn: CommitNumber) {
        self.is_unsorted = self.is_unsorted || self.rows.last().is_some_and(|last| row < self.change(last).row);
        let start = self.bytes.len() as u32;
        self.bytes.extend_from_slice(row);
        self.rows.push(Row { start, end: self.bytes.len() as u32, csn, is_delete });
        self.last = csn;
    }

    fn sort(&mut self) {
        let Block { bytes, rows, .. } = self;
        rows.sort_unstable_by_key(|row| &bytes[row.start as usize..row.end as usize]);
        self.is_unsorted = false;
    }

    /// Finds a row in `ranges` that a commit after `after` has changed, and adds the work to `steps`.
    /// Without `after`, any row counts.
    fn find<'r>(
        &self,
        ranges: &'r RowRanges,
        after: Option<CommitNumber>,
        steps: &mut usize,
    ) -> Option<(Hit<'r>, &Row)> {
        let mut rest = &self.rows[..];
        while let Some(row) = rest.split_off_first() {
            let csn = row.csn.max(self.first);
            if Some(csn) <= after {
                continue;
            }
            *steps += 1;
            let change = self.change(row);
            match ranges.reaching(change.row) {
                Some(range) if range.is_hit_by(change) => return Some((Hit { range, csn }, row)),
                _ if self.is_unsorted => {}
                Some(range) => rest = &rest[rest.partition_point(|row| self.change(row).row < range.start)..],
                None => break,
            }
        }
        None
    }
}

/// Adds a row to the last block, or to a new block if the last block is full. Returns the memory that the row takes.
fn push_row(blocks: &mut VecDeque<Block>, change: ChangedRow<'_>, csn: CommitNumber) -> usize {
    if blocks.back().is_none_or(Block::is_full) {
        blocks.push_back(Block { first: csn, ..Block::default() });
    }
    blocks.back_mut().expect("a block has room").push(change, csn);
    change.row.len() + size_of::<Row>()
}

/// The rows in the pieces that an open transaction has staged.
#[derive(Default)]
struct Staged {
    entry: EntryRows,
    pieces: u32,
    blocks: VecDeque<Block>,
}

pub(crate) struct RecentRows {
    /// The blocks have the rows of every entry after this commit.
    start: CommitNumber,
    blocks: VecDeque<Block>,
    bytes: usize,
    /// The bytes of the rows that were added since the last search.
    unused_bytes: usize,
    staged: BTreeMap<WritePointer, Staged>,
}

impl RecentRows {
    /// Begins to keep the rows of the entries after the commit `start`.
    pub fn after(start: CommitNumber) -> RecentRows {
        RecentRows { start, blocks: VecDeque::new(), bytes: 0, unused_bytes: 0, staged: BTreeMap::new() }
    }

    /// Takes a staged piece. The rows of an entry stay unknown unless all its pieces come here.
    pub fn add_piece(&mut self, tx: WritePointer, piece: &FeedWrites<'_>) {
        if piece.staged == 0 {
            self.staged.entry(tx).or_default();
        }
        if let Some(Staged { entry, pieces, blocks }) = self.staged.get_mut(&tx)
            && *pieces == piece.staged
        {
            entry.read(piece.bytes, |change| _ = push_row(blocks, change, CommitNumber(0)));
            *pieces += 1;
        }
    }

    /// Takes the last piece of the entry that has just got the number `csn`.
    pub fn add_entry(&mut self, tx: WritePointer, csn: CommitNumber, last: &FeedWrites<'_>) {
        let staged = self.staged.remove(&tx).unwrap_or_default();
        let (mut entry, mut added) = (staged.entry, 0);
        for block in staged.blocks {
            added += block.size();
            self.blocks.push_back(Block { first: csn, last: csn, ..block });
        }
        entry.read(last.bytes, |change| added += push_row(&mut self.blocks, change, csn));
        self.bytes += added;
        self.unused_bytes += added;
        if staged.pieces != last.staged || !entry.is_whole() {
            self.start = csn;
        }
    }

    /// Finds a row in `ranges` that an entry after the commit `after` has changed. The newest entries are searched first.
    pub fn find<'r>(&mut self, ranges: &'r RowRanges, after: CommitNumber) -> Result<Option<Hit<'r>>, Incomplete> {
        self.unused_bytes = 0;
        let mut steps = 0;
        for block in self.blocks.iter_mut().rev().take_while(|block| block.last > after) {
            if steps > STEPS_MAX {
                return Err(Incomplete);
            }
            if block.is_unsorted && block.is_full() {
                block.sort();
                steps += SORT_STEPS;
            }
            if let Some((hit, _)) = block.find(ranges, Some(after), &mut steps) {
                return Ok(Some(hit));
            }
        }
        if after < self.start { Err(Incomplete) } else { Ok(None) }
    }

    /// Calls `report` for a row in `ranges` that the uncommitted entry of `tx` would change, if it knows of one.
    pub fn find_in_entry<T>(
        &self,
        (tx, last): (WritePointer, &FeedWrites<'_>),
        ranges: &RowRanges,
        report: impl Fn(ChangedRow<'_>) -> T,
    ) -> Option<T> {
        let staged = self.staged.get(&tx);
        if staged.map_or(0, |staged| staged.pieces) != last.staged {
            return None;
        }
        let mut found = None;
        let mut entry = staged.map(|staged| staged.entry.clone()).unwrap_or_default();
        entry.read(last.bytes, |change| {
            if found.is_none() && ranges.hit_by(change).is_some() {
                found = Some(report(change));
            }
        });
        let in_block = |block: &Block| block.find(ranges, None, &mut 0).map(|(_, row)| report(block.change(row)));
        found.or_else(|| staged?.blocks.iter().find_map(in_block))
    }

    /// Frees the oldest rows beyond the limit, and the pieces of ended transactions. A client can read only published
    /// entries, so the rows of the others stay. Returns false if the rows are not worth keeping any more.
    pub fn trim(&mut self, published: CommitNumber, is_open: impl Fn(WritePointer) -> bool) -> bool {
        while self.bytes > BYTES_MAX
            && let Some(block) = self.blocks.pop_front_if(|block| block.last <= published)
        {
            self.bytes -= block.size();
            self.start = self.start.max(block.last);
        }
        self.staged.retain(|tx, _| is_open(*tx));
        self.unused_bytes <= UNUSED_BYTES_MAX
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use seriatim_types::encoding::put_varint;

    use super::*;
    use crate::feed::FeedId;

    const TX: WritePointer = WritePointer(1);

    fn entry(rows: impl IntoIterator<Item = u32>) -> Vec<u8> {
        let mut bytes = vec![1];
        for row in rows {
            put_varint(&mut bytes, 4);
            bytes.extend(row.to_be_bytes());
            bytes.extend([2, 0]);
        }
        bytes
    }

    fn piece(staged: u32, bytes: &[u8]) -> FeedWrites<'_> {
        FeedWrites { feed: FeedId(1), staged, bytes }
    }

    fn ranges(bounds: &[[u32; 2]]) -> RowRanges {
        let bounds = Vec::from_iter(bounds.iter().map(|bounds| bounds.map(u32::to_be_bytes)));
        RowRanges::covering(bounds.iter().map(|[start, end]| RowRange { start, end, only_deletes: false }).collect())
    }

    /// `None` if the search is incomplete, and otherwise the commit that it has found, or 0.
    fn find(recent: &mut RecentRows, bounds: &[[u32; 2]], after: u64) -> Option<u64> {
        let ranges = ranges(bounds);
        recent.find(&ranges, CommitNumber(after)).ok().map(|hit| hit.map_or(0, |hit| hit.csn.0))
    }

    #[test]
    fn search_finds_a_change_exactly_if_there_is_one() {
        let mut rng = fastrand::Rng::with_seed(1);
        let (mut recent, mut all) = (RecentRows::after(CommitNumber(0)), vec![Vec::new()]);
        for csn in 1..1_500 {
            let count = if csn % 100 == 0 { 600 } else { rng.usize(..4) };
            let rows = Vec::from_iter((0..count).map(|_| rng.u32(..50_000)));
            let bytes = entry(rows.iter().copied());
            let pieces = Vec::from_iter(bytes.chunks(rng.usize(1..4 * bytes.len()).max(bytes.len() / 9)).zip(0..));
            let ((last, staged), earlier) = pieces.split_last().unwrap();
            for (bytes, index) in earlier.iter().flat_map(|piece| [piece, piece]) {
                recent.add_piece(TX, &piece(*index, bytes));
            }
            let bounds = [rng.u32(..50_000), rng.u32(..50_000)].map(|start| [start, start + rng.u32(..300)]);
            let is_inside = |row: &u32| bounds.iter().any(|[start, end]| (start..end).contains(&row));
            let uncommitted = recent.find_in_entry((TX, &piece(*staged, last)), &ranges(&bounds), |_| ());
            assert_eq!(uncommitted.is_some(), rows.iter().any(is_inside));
            recent.add_entry(TX, CommitNumber(csn), &piece(*staged, last));
            all.push(rows);
            let after = csn - rng.u64(..=csn.min(300));
            match find(&mut recent, &bounds, after).unwrap() {
                0 => assert!(!all[after as usize + 1..].iter().flatten().any(is_inside), "commit {csn}"),
                found => assert!(found > after && all[found as usize].iter().any(is_inside), "commit {csn}"),
            }
        }
    }

    #[test]
    fn unknown_entries_make_earlier_searches_incomplete() {
        let mut recent = RecentRows::after(CommitNumber(5));
        assert_eq!([4, 5].map(|after| find(&mut recent, &[[0, 9]], after)), [None, Some(0)]);
        recent.add_entry(TX, CommitNumber(6), &piece(0, b"not an entry"));
        assert_eq!([5, 6].map(|after| find(&mut recent, &[[0, 9]], after)), [None, Some(0)]);
        recent.add_entry(TX, CommitNumber(7), &piece(1, &entry([])));
        assert_eq!([6, 7].map(|after| find(&mut recent, &[[0, 9]], after)), [None, Some(0)]);
    }

    #[test]
    fn large_entry_is_searched_exactly_and_kept_until_published() {
        let mut recent = RecentRows::after(CommitNumber(0));
        recent.add_entry(TX, CommitNumber(1), &piece(0, &entry((0..300_000).map(|row| 2 * row))));
        assert!(recent.trim(CommitNumber(0), |_| true));
        assert_eq!([[7, 8], [8, 9]].map(|range| find(&mut recent, &[range], 0)), [Some(0), Some(1)]);
        let gaps = Vec::from_iter((0..10_000).map(|row| [2 * row + 1, 2 * row + 2]));
        assert_eq!(find(&mut recent, &gaps, 0), None, "the search would hold up other commits");
        assert!(recent.trim(CommitNumber(1), |_| true) && recent.bytes <= BYTES_MAX);
        assert_eq!([0, 1].map(|after| find(&mut recent, &[[7, 8]], after)), [None, Some(0)]);
    }
}
