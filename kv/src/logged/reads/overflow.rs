//! Reads from a store that lacks more entries than the mirror holds, and refuses to take them, as a full one does.
//!
//! Such a read walks through the feed, from the position of the store's answer to the snapshot, and keeps what the mirror would have
//! given it. Each page of the feed leaves a summary, so later reads fetch only the pages that may have their rows.

use std::collections::BTreeMap;
use std::sync::Arc;

use seriatim_core::feed::{FeedPosition, Timeline};
use seriatim_core::{ChangeId, CommitNumber, Snapshot, WritePointer};

use crate::error::Error;
use crate::logged::feed::entry::{Decoded, Write};
use crate::logged::io::Io;
use crate::logged::{Logged, lock};
use crate::store::partitions::{Query, Read};
use crate::store::{Page, Row, Version, Versions, is_reserved};

/// The memory of all summaries. Pages beyond it get none, and are fetched by every read.
const SUMMARIES_BYTES_MAX: usize = 32 << 20;
/// The size of the page of a range, besides one value. It is large because each page may take a walk.
const RANGE_BYTES_MAX: usize = 16 << 20;

/// The summaries of one timeline, by the number that their entries follow.
#[derive(Default)]
pub(crate) struct Summaries {
    timeline: Option<Timeline>,
    all: BTreeMap<CommitNumber, Summary>,
    bytes: usize,
}

/// The rows that consecutive entries write.
struct Summary {
    /// It covers all entries up to this number.
    complete_to: CommitNumber,
    /// A hash of each row, ascending.
    hashes: Vec<u32>,
    /// The lowest and the highest row, apart for those of tables and for reserved ones.
    extents: Vec<[Vec<u8>; 2]>,
}

fn hash(row: &[u8]) -> u32 {
    ChangeId::of(row).0 as u32
}

impl Summary {
    fn of(entries: &[Arc<Decoded>], complete_to: CommitNumber) -> Summary {
        let rows = entries.iter().flat_map(|entry| &entry.writes).map(|write| &write.row[..]);
        let mut hashes = Vec::from_iter(rows.clone().map(hash));
        hashes.sort_unstable();
        let extent = |are_reserved: bool| {
            let some = rows.clone().filter(|row| is_reserved(row) == are_reserved);
            Some([some.clone().min()?.to_vec(), some.max()?.to_vec()])
        };
        Summary { complete_to, hashes, extents: [false, true].into_iter().filter_map(extent).collect() }
    }

    fn bytes(&self) -> usize {
        let rows: usize = self.extents.iter().flatten().map(Vec::len).sum();
        size_of::<Summary>() + size_of_val(&self.hashes[..]) + rows
    }
}

impl Summaries {
    /// The summary that covers the entry after a position.
    fn after(&self, after: FeedPosition) -> Option<&Summary> {
        let (_, summary) = self.all.range(..=after.csn).next_back()?;
        (self.timeline == Some(after.timeline) && summary.complete_to > after.csn).then_some(summary)
    }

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

/// The newest version that a snapshot sees of each row that some reads ask for.
pub(crate) struct Found<'a> {
    snapshot: &'a Snapshot,
    /// The single rows, each with the newest version that it may have.
    wanted: BTreeMap<&'a [u8], WritePointer>,
    range: Option<Range<'a>>,
    versions: BTreeMap<Vec<u8>, Version>,
    bytes: usize,
}

struct Range<'a> {
    start: &'a [u8],
    /// It falls when the page is full.
    end: Vec<u8>,
    is_cut: bool,
    at_most: WritePointer,
    rows_max: usize,
}

fn bytes_of(row: &[u8], version: &Version) -> usize {
    row.len() + version.value.as_ref().map_or(0, Vec::len)
}

impl<'a> Found<'a> {
    /// The reads are of different single rows, or all of one range. That range is needed only up to `next`.
    pub fn new(reads: &'a [Read], next: Option<&[u8]>, snapshot: &'a Snapshot) -> Found<'a> {
        let mut found = Found { snapshot, wanted: BTreeMap::new(), range: None, versions: BTreeMap::new(), bytes: 0 };
        for read in reads {
            match &read.query {
                Query::Header => {}
                Query::Row { row, at_most, .. } => drop(found.wanted.insert(row, *at_most)),
                Query::Range { start, end, at_most, limits, .. } => {
                    let end = next.map_or(&end[..], |next| next.min(end)).to_vec();
                    let rows_max = limits.rows.saturating_mul(reads.len());
                    found.range = Some(Range { start, end, is_cut: false, at_most: *at_most, rows_max });
                }
            }
        }
        found
    }

    fn may_be_in(&self, summary: &Summary) -> bool {
        let overlaps = |Range { start, end, .. }: &Range<'_>| {
            summary.extents.iter().any(|[lowest, highest]| lowest < end && &highest[..] >= *start)
        };
        self.range.as_ref().is_some_and(overlaps)
            || self.wanted.keys().any(|row| summary.hashes.binary_search(&hash(row)).is_ok())
    }

    fn add(&mut self, write: &Write) {
        let row = &write.row[..];
        let range = self.range.as_ref().filter(|range| range.start <= row && row < &range.end[..]);
        let Some(at_most) = range.map(|range| range.at_most).or_else(|| self.wanted.get(row).copied()) else { return };
        let is_newest = self.versions.get(row).is_none_or(|known| known.pointer <= write.version);
        if write.version > at_most || !self.snapshot.is_visible(write.version) || !is_newest {
            return;
        }
        self.bytes += write.bytes();
        self.bytes -= self.versions.insert(row.to_vec(), write.to_version()).map_or(0, |old| bytes_of(row, &old));
        while let Some(range) = &mut self.range
            && self.versions.len() > 1
            && (self.versions.len() > range.rows_max || self.bytes > RANGE_BYTES_MAX)
            && let Some((last, version)) = self.versions.pop_last()
        {
            self.bytes -= bytes_of(&last, &version);
            (range.end, range.is_cut) = (last, true);
        }
    }

    /// As [`Mirror::version`](crate::logged::feed::mirror::Mirror::version).
    pub fn version(&self, row: &[u8]) -> Option<Version> {
        self.versions.get(row).cloned()
    }

    /// As [`Mirror::page`](crate::logged::feed::mirror::Mirror::page), if the reads are of a range.
    pub fn into_page(self) -> Option<Page> {
        let Range { end, is_cut, .. } = self.range?;
        let row = |(row, version)| Row { row, versions: Versions { newest: vec![version], more: false } };
        Some(Page { rows: self.versions.into_iter().map(row).collect(), next: is_cut.then_some(end) })
    }
}

impl Logged {
    /// Adds the entries after a position to `found`, up to its snapshot. False if the feed does not go on from that position.
    pub(crate) async fn search_feed(
        &self,
        io: &impl Io,
        mut after: FeedPosition,
        found: &mut Found<'_>,
    ) -> Result<bool, Error> {
        while after.csn < found.snapshot.csn {
            let known =
                lock(&self.summaries).after(after).map(|summary| (summary.complete_to, found.may_be_in(summary)));
            if let Some((complete_to, false)) = known {
                after.csn = complete_to;
                continue;
            }
            let fetched = self.fetch(io, after, None).await?;
            let Some((entries, page)) = fetched.filter(|(_, page)| page.complete_to > after.csn) else {
                return Ok(false);
            };
            entries.iter().flat_map(|entry| &entry.writes).for_each(|write| found.add(write));
            if known.is_none() {
                let summary = Summary::of(&entries, page.complete_to);
                lock(&self.summaries).keep(after, summary);
            }
            after.csn = page.complete_to;
        }
        Ok(true)
    }
}
