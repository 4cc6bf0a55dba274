//! Reads from a store that is too far behind for the mirror (the in-memory copy of the feed), and that cannot catch up.
//!
//! A full store refuses to apply entries, so it may come to lack more entries than the mirror can hold in memory. A
//! read from such a store fetches the feed page by page, from the store's position up to the snapshot, and keeps only
//! the versions of the rows that it asks for. Each fetched page leaves a small summary of its rows, so that later reads
//! fetch only the pages that may have their rows.

use std::collections::BTreeMap;

use seriatim_core::feed::{FeedPosition, Timeline};
use seriatim_core::{ChangeId, CommitNumber, Snapshot, WritePointer};

use crate::error::Error;
use crate::lock;
use crate::replication::Replicator;
use crate::replication::feed::entry::{Decoded, Write};
use crate::replication::io::Io;
use crate::store::partitions::{Order, Query, Read};
use crate::store::{Page, Row, Version, Versions, is_reserved};

/// The memory limit for the summaries of feed pages. Once it is reached, further pages get no summary, so every read
/// that passes these pages has to fetch them.
const SUMMARIES_BYTES_MAX: usize = 32 << 20;
/// A search of the feed for a range keeps at most this many bytes, or a single larger row. The limit is high because
/// each further page of the scan may need another pass through the feed.
const RANGE_BYTES_MAX: usize = 16 << 20;

/// Summaries of the feed pages that reads have fetched, all of one timeline.
#[derive(Default)]
pub(crate) struct Summaries {
    timeline: Option<Timeline>,
    /// Each summary, under the commit number after which its entries begin.
    all: BTreeMap<CommitNumber, Summary>,
    bytes: usize,
}

/// A compact description of the rows that some consecutive entries write. It tells a read whether it can skip these
/// entries.
struct Summary {
    /// The summary covers all entries up to this commit number.
    complete_to: CommitNumber,
    /// The hash of each written row, in ascending order. Reads of single rows search these hashes.
    hashes: Vec<u32>,
    /// The span of the written rows, which reads of ranges check. The rows of tables and the reserved rows (the
    /// database's own data) each have their own extent, because reserved rows sort after all tables and would stretch a
    /// common extent.
    extents: Vec<Extent>,
}

/// The lowest and the highest row of a set of rows.
struct Extent {
    lowest: Vec<u8>,
    highest: Vec<u8>,
}

fn hash(row: &[u8]) -> u32 {
    ChangeId::of(row).0 as u32
}

impl Summary {
    fn of(entries: &[Decoded], complete_to: CommitNumber) -> Summary {
        let rows = entries.iter().flat_map(Decoded::writes).map(|write| write.row);
        let mut hashes = Vec::from_iter(rows.clone().map(hash));
        hashes.sort_unstable();
        let extent = |are_reserved: bool| {
            let chosen = rows.clone().filter(|row| is_reserved(row) == are_reserved);
            Some(Extent { lowest: chosen.clone().min()?.to_vec(), highest: chosen.max()?.to_vec() })
        };
        Summary { complete_to, hashes, extents: [false, true].into_iter().filter_map(extent).collect() }
    }

    fn bytes(&self) -> usize {
        let rows: usize = self.extents.iter().map(|extent| extent.lowest.len() + extent.highest.len()).sum();
        size_of::<Summary>() + size_of_val(&self.hashes[..]) + rows
    }
}

impl Summaries {
    /// The summary that covers the first entry after the position `after`, if there is such a summary.
    fn after(&self, after: FeedPosition) -> Option<&Summary> {
        let (_, summary) = self.all.range(..=after.csn).next_back()?;
        (self.timeline == Some(after.timeline) && summary.complete_to > after.csn).then_some(summary)
    }

    /// Stores the summary of the entries that follow `after`, unless a summary covers them already or the memory limit
    /// is reached. A summary of another timeline replaces all stored summaries.
    fn keep(&mut self, after: FeedPosition, summary: Summary) {
        if self.timeline != Some(after.timeline) {
            *self = Summaries { timeline: Some(after.timeline), ..Summaries::default() };
        }
        if self.after(after).is_none() && self.bytes < SUMMARIES_BYTES_MAX {
            self.bytes += summary.bytes();
            self.all.insert(after.csn, summary);
        }
    }
}

/// The state of a search through the feed. For each row that the reads ask for, it collects the newest version that the
/// snapshot sees.
pub(crate) struct Found<'a> {
    snapshot: &'a Snapshot,
    /// The single rows that the reads ask for, each with the highest version that its read accepts.
    wanted: BTreeMap<&'a [u8], WritePointer>,
    range: Option<Range>,
    versions: BTreeMap<Vec<u8>, Version>,
    bytes: usize,
}

/// The range of rows that a search through the feed collects.
struct Range {
    start: Vec<u8>,
    /// The first row above the range.
    end: Vec<u8>,
    order: Order,
    /// Whether the search has collected too much, and has cut the rows that come last in `order` off the range. The
    /// scan then has to continue at the cut with another page.
    is_cut: bool,
    at_most: WritePointer,
    rows_max: usize,
}

fn bytes_of(row: &[u8], version: &Version) -> usize {
    row.len() + version.value.as_ref().map_or(0, Vec::len)
}

impl<'a> Found<'a> {
    /// Starts a search for `reads`. Either each read asks for a different single row, or one read asks for a
    /// range. If the stores' pages of that range end early at the bound `next`, the search ends there too.
    pub fn new(reads: &'a [Read], next: Option<&[u8]>, snapshot: &'a Snapshot) -> Found<'a> {
        let mut found = Found { snapshot, wanted: BTreeMap::new(), range: None, versions: BTreeMap::new(), bytes: 0 };
        for read in reads {
            match &read.query {
                Query::Header => {}
                Query::Row { row, at_most, .. } => {
                    found.wanted.insert(row, *at_most);
                }
                Query::Range { start, end, at_most, limits, .. }
                | Query::ReverseRange { start, end, at_most, limits, .. } => {
                    let order = read.query.order();
                    let rows = order.covered(start..end, next);
                    let (start, end) = (rows.start.to_vec(), rows.end.to_vec());
                    let rows_max = limits.rows;
                    found.range = Some(Range { start, end, order, is_cut: false, at_most: *at_most, rows_max });
                }
            }
        }
        found
    }

    /// Whether the entries that `summary` describes may write a row that this search asks for.
    fn may_be_in(&self, summary: &Summary) -> bool {
        let overlaps = |Range { start, end, .. }: &Range| {
            summary.extents.iter().any(|Extent { lowest, highest }| lowest < end && highest >= start)
        };
        self.range.as_ref().is_some_and(overlaps)
            || self.wanted.keys().any(|row| summary.hashes.binary_search(&hash(row)).is_ok())
    }

    /// Keeps a write if the search asks for its row, and the write is the newest visible version of that row so far.
    fn add(&mut self, write: Write<'_>) {
        let row = write.row;
        let range = self.range.as_ref().filter(|range| &range.start[..] <= row && row < &range.end[..]);
        let Some(at_most) = range.map(|range| range.at_most).or_else(|| self.wanted.get(row).copied()) else { return };
        let is_newest = self.versions.get(row).is_none_or(|known| known.pointer <= write.version);
        if write.version > at_most || !write.stamp().is_seen_by(self.snapshot) || !is_newest {
            return;
        }
        self.bytes += write.bytes();
        if let Some(replaced) = self.versions.insert(row.to_vec(), write.to_version()) {
            self.bytes -= bytes_of(row, &replaced);
        }
        // If a range has grown beyond the size of a page, its last rows are left for the next page.
        while let Some(range) = &mut self.range
            && self.versions.len() > 1
            && (self.versions.len() > range.rows_max || self.bytes > RANGE_BYTES_MAX)
        {
            let (dropped, cut) = match range.order {
                Order::Ascending => (self.versions.pop_last(), &mut range.end),
                Order::Descending => (self.versions.pop_first(), &mut range.start),
            };
            let (last, version) = dropped.expect("the search has several rows");
            self.bytes -= bytes_of(&last, &version);
            *cut = range.order.bound_before(last);
            range.is_cut = true;
        }
    }

    /// The newest visible version of `row` that the search has found in the feed. It takes the place of the result of
    /// [`Mirror::version`](crate::replication::feed::mirror::Mirror::version).
    pub fn version(&self, row: &[u8]) -> Option<Version> {
        self.versions.get(row).cloned()
    }

    /// The rows that the search has found in the feed, as a page of a scan, or `None` if the search was for single
    /// rows. The page takes the place of the result of [`Mirror::page`](crate::replication::feed::mirror::Mirror::page).
    pub fn into_page(self) -> Option<Page> {
        let Range { start, end, order, is_cut, .. } = self.range?;
        let row = |(row, version)| Row { row, versions: Versions { newest: vec![version], more: false } };
        let rows = order.arrange(self.versions.into_iter()).map(row).collect();
        Some(Page { rows, next: is_cut.then(|| order.finish(start..end)) })
    }
}

impl Replicator {
    /// Passes the writes of all entries from the position `after` up to the snapshot of `found` to that search. Pages
    /// whose summary shows no wanted row are skipped. Returns false if the sequencer cannot supply these entries.
    pub(crate) async fn search_feed(
        &self,
        io: &impl Io,
        mut after: FeedPosition,
        found: &mut Found<'_>,
    ) -> Result<bool, Error> {
        while after.csn < found.snapshot.csn {
            let has_summary = match lock(&self.summaries).after(after) {
                Some(summary) if !found.may_be_in(summary) => {
                    after.csn = summary.complete_to;
                    continue;
                }
                summary => summary.is_some(),
            };
            let fetched = self.fetch(io, after, None).await?;
            let Some((entries, page)) = fetched.filter(|(_, page)| page.complete_to > after.csn) else {
                return Ok(false);
            };
            for write in entries.iter().flat_map(Decoded::writes) {
                found.add(write);
            }
            if !has_summary {
                let summary = Summary::of(&entries, page.complete_to);
                lock(&self.summaries).keep(after, summary);
            }
            after.csn = page.complete_to;
        }
        Ok(true)
    }
}
