//! The ordered part of the cache, which answers scans: ranges of rows that are known completely, called *spans*.
//!
//! A scan that has read a page from the stores knows every row between the page's first and last row. The page becomes
//! a span. From then on each write of the feed that falls into the span is added to it, so the span stays complete,
//! and a row that the span lacks does not exist. Spans do not overlap, and are evicted whole.
//!
//! A span also keeps the versions that its last few writes have replaced, because a scan's snapshot is usually a few
//! commits old. Older versions and deleted rows are dropped, and spans that have become nearly empty are joined. So the
//! cost of a scan follows the rows that it returns, however many rows were deleted in its range.
//!
//! Once the memory is full, a page enters only if a similar page was read a short while ago. Scans that never repeat
//! then copy nothing into the cache, and evict nothing. That rule spares pages of up to 4 KiB. A span enters and leaves
//! the cache with one allocation. Spans lie beside the cache's single rows, so a row that was both scanned and read
//! alone may be cached twice.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::ops::{ControlFlow, Range};

use seriatim_core::{ChangeId, CommitNumber, WritePointer};

use crate::replication::feed::entry::VersionRef;
use crate::rows::row::ShortRow;
use crate::store::partitions::Order;

/// The *load* of a span is the bytes of its current rows and values, plus this much for each row. The load thus limits
/// both the bytes and the number of rows.
const ROW_LOAD: usize = 512;
/// A span is cut in two where it reaches this load.
const LOAD_MAX: usize = 64 << 10;
/// Two adjoining spans are joined if they have at most this load together.
const JOINED_LOAD_MAX: usize = LOAD_MAX / 4;
/// A span keeps the versions that its last writes have replaced, for this number of writes. After every such number of
/// new writes, the span is rebuilt without the older versions.
const RECENT_WRITES: usize = 64;
/// The same limit in bytes, for writes of large values.
const RECENT_BYTES: usize = 32 << 10;
/// An estimate of the memory that a span takes besides its versions and its two bounds.
const SPAN_BYTES: usize = 256;
/// A page of at most this many bytes enters even a full cache. It displaces little, and the stores may have passed over
/// many deleted rows to find it.
const SMALL_PAGE_BYTES: usize = 4 << 10;
/// The number of pages that a full cache remembers to have turned away.
const REFUSED_MAX: usize = 1024;

/// One version of a row in a span.
#[derive(Clone, Copy)]
pub(crate) struct Item<'a> {
    pub row: &'a [u8],
    /// The commit that wrote the version, or 0 if the version was read from a store.
    pub since: CommitNumber,
    pub version: VersionRef<'a>,
}

impl Item<'_> {
    fn bytes(&self) -> usize {
        self.row.len() + self.version.value.map_or(0, <[u8]>::len)
    }

    /// What the row adds to the load of its span while this is its newest version.
    fn load(&self) -> usize {
        if self.version.value.is_some() { ROW_LOAD + self.bytes() } else { 0 }
    }
}

/// An [`Item`] whose row and value lie in [`Span::bytes`], one after the other.
#[derive(Clone, Copy)]
struct Slot {
    since: CommitNumber,
    pointer: WritePointer,
    start: u32,
    row_len: u32,
    /// `None` for a deletion.
    value_len: Option<u32>,
}

/// All rows of one range. The start of the range is the span's key in [`Spans::by_start`].
#[derive(Default)]
struct Span {
    /// The first row beyond the range.
    end: ShortRow,
    /// The span is right for the snapshots with this commit number or a later one.
    since: CommitNumber,
    /// The versions in the order of their rows, and newest first within a row.
    slots: Vec<Slot>,
    bytes: Vec<u8>,
    /// See [`ROW_LOAD`].
    load: usize,
    /// The number and the bytes of the writes since the span was built.
    new_writes: usize,
    new_bytes: usize,
    /// Whether a read has used the span since the search for a span to evict last passed it.
    is_used: Cell<bool>,
}

impl Span {
    fn item(&self, slot: &Slot) -> Item<'_> {
        let (row, rest) = self.bytes[slot.start as usize..].split_at(slot.row_len as usize);
        let value = slot.value_len.map(|len| &rest[..len as usize]);
        Item { row, since: slot.since, version: VersionRef { pointer: slot.pointer, value } }
    }

    fn row(&self, slot: &Slot) -> &[u8] {
        &self.bytes[slot.start as usize..][..slot.row_len as usize]
    }

    /// The index of the first version whose row is not below `row`.
    fn seek(&self, row: &[u8]) -> usize {
        self.slots.partition_point(|slot| self.item(slot).row < row)
    }

    fn items_from(&self, index: usize) -> impl Iterator<Item = Item<'_>> + Clone {
        self.slots[index..].iter().map(|slot| self.item(slot))
    }

    fn insert(&mut self, index: usize, Item { row, since, version }: Item<'_>) {
        let value_len = version.value.map(|value| value.len() as u32);
        let start = self.bytes.len() as u32;
        self.slots.insert(index, Slot { since, pointer: version.pointer, start, row_len: row.len() as u32, value_len });
        self.bytes.extend_from_slice(row);
        self.bytes.extend_from_slice(version.value.unwrap_or_default());
    }

    fn memory(&self) -> usize {
        SPAN_BYTES + 2 * self.end.len() + self.bytes.capacity() + self.slots.capacity() * size_of::<Slot>()
    }
}

/// How far a scan of the spans has come.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Reached {
    /// The scan has visited every row of its range.
    End,
    /// The visitor has stopped the scan.
    Stop,
    /// The spans do not know the rows beyond this bound, or not for so old a snapshot.
    Gap(ShortRow),
}

/// Some of the pages that a full cache has lately turned away.
///
/// A page is known by its *mark*, the lowest hash among its rows. Scans of a popular range seldom start at the same
/// row, but the more rows two pages have in common, the more likely they have the same mark.
#[derive(Default)]
struct Refused {
    marks: Vec<u64>,
    /// The number of marks that were ever added.
    added: u64,
}

impl Refused {
    /// Returns whether a page with this mark was turned away lately. If not, remembers the mark.
    fn repeats(&mut self, mark: u64) -> bool {
        if self.marks.contains(&mark) {
            return true;
        }
        self.added += 1;
        if self.marks.len() < REFUSED_MAX {
            self.marks.push(mark);
        } else {
            // If the oldest mark gave way, no page of a longer cycle of scans would ever enter. So an arbitrary mark
            // gives way.
            let place = ChangeId::of(&self.added.to_le_bytes()).0 % REFUSED_MAX as u64;
            self.marks[place as usize] = mark;
        }
        false
    }
}

/// The cached ranges of rows.
#[derive(Default)]
pub(crate) struct Spans {
    by_start: BTreeMap<ShortRow, Span>,
    memory: usize,
    /// The start of the span at which the search for a span to evict goes on. The search circles through all spans.
    hand: ShortRow,
    /// The limit in the last call of [`Spans::shrink_to`].
    memory_max: Option<usize>,
    refused: Refused,
}

impl Spans {
    pub fn memory(&self) -> usize {
        self.memory
    }

    /// The span whose range has `row`, with its start.
    fn holding(&self, row: &[u8]) -> Option<(&ShortRow, &Span)> {
        let (start, span) = self.by_start.range::<[u8], _>((Unbounded, Included(row))).next_back()?;
        (row < &span.end[..]).then_some((start, span))
    }

    /// The span in which a scan of a range in this order begins, with the span's start.
    fn first_in(&self, rows: Range<&[u8]>, order: Order) -> Option<(&ShortRow, &Span)> {
        if order == Order::Ascending {
            return self.holding(rows.start);
        }
        let (start, span) = self.by_start.range::<[u8], _>((Unbounded, Excluded(rows.end))).next_back()?;
        (rows.end <= &span.end[..]).then_some((start, span))
    }

    /// The version of a row that a snapshot with the commit number `csn` sees. Returns `None` if no span knows that,
    /// and `Some(None)` if the row has no version.
    pub fn get(&self, row: &[u8], csn: CommitNumber) -> Option<Option<VersionRef<'_>>> {
        let (_, span) = self.holding(row).filter(|(_, span)| span.since <= csn)?;
        span.is_used.set(true);
        let mut versions = span.items_from(span.seek(row)).take_while(|item| item.row == row);
        Some(versions.find(|item| item.since <= csn).map(|item| item.version))
    }

    /// Calls `visit` for each row of a range that has a value in the snapshot with the commit number `csn`, in
    /// this order, for as long as adjoining spans cover the range.
    pub fn scan(
        &self,
        rows: Range<&[u8]>,
        order: Order,
        csn: CommitNumber,
        mut visit: impl FnMut(&[u8], WritePointer, &[u8]) -> ControlFlow<()>,
    ) -> Reached {
        let mut rest = rows;
        while !rest.is_empty() {
            let Some((start, span)) = self.first_in(rest.clone(), order).filter(|(_, span)| span.since <= csn) else {
                return Reached::Gap(order.origin(rest).into());
            };
            span.is_used.set(true);
            let first = if rest.start <= &start[..] { 0 } else { span.seek(rest.start) };
            let end = if rest.end >= &span.end[..] { span.slots.len() } else { span.seek(rest.end) };
            let by_row = span.slots[first..end].chunk_by(|slot, next| span.row(slot) == span.row(next));
            for versions in order.arrange(by_row) {
                if let Some(visible) = versions.iter().find(|slot| slot.since <= csn)
                    && let Item { row, version: VersionRef { pointer, value: Some(value) }, .. } = span.item(visible)
                    && visit(row, pointer, value).is_break()
                {
                    return Reached::Stop;
                }
            }
            rest = order.rest(rest, order.finish(&start[..]..&span.end[..]));
        }
        Reached::End
    }

    /// Decides whether a page that a scan has read is worth caching. `bytes` is the size of its rows and values.
    pub fn admits<'a>(&mut self, rows: impl Iterator<Item = &'a [u8]>, bytes: usize) -> bool {
        let has_room = self.memory_max.is_none_or(|memory_max| self.memory + bytes <= memory_max);
        if has_room || bytes <= SMALL_PAGE_BYTES {
            return true;
        }
        let mark = rows.map(|row| ChangeId::of(row).0).min();
        mark.is_none_or(|mark| self.refused.repeats(mark))
    }

    /// Adds a range that a scan at the snapshot `since` has read. `items` are its rows in ascending order.
    ///
    /// Spans that lie within the range are replaced, but a span that reaches beyond it stays. Returns the part of the
    /// range that was added. The caller must [`write`](Spans::write) the commits after `since` into that part, and then
    /// call [`Spans::join_at`] for both its bounds.
    pub fn fill<'a>(
        &mut self,
        rows: Range<&[u8]>,
        since: CommitNumber,
        items: impl Iterator<Item = Item<'a>> + Clone,
    ) -> Option<Range<ShortRow>> {
        let start: ShortRow = self.holding(rows.start).map_or(rows.start, |(_, span)| &span.end).into();
        let end: ShortRow = self.holding(rows.end).map_or(rows.end, |(start, _)| start).into();
        if start >= end {
            return None;
        }
        while let Some((inner, _)) = self.by_start.range::<[u8], _>((Included(&*start), Excluded(&*end))).next() {
            self.remove(&inner.clone());
        }
        let within = items.filter(|item| (&start[..]..&end[..]).contains(&item.row));
        self.build(start.clone()..end.clone(), since, false, within);
        Some(start..end)
    }

    /// Adds a write of the feed to the span that has its row, if there is such a span.
    pub fn write(&mut self, item: Item<'_>) {
        let Some((start, span)) = self.by_start.range_mut::<[u8], _>((Unbounded, Included(item.row))).next_back()
        else {
            return;
        };
        if item.row >= &span.end[..] {
            return;
        }
        let index = span.seek(item.row);
        let replaced = span.items_from(index).next().filter(|newest| newest.row == item.row);
        if replaced.is_some_and(|newest| newest.version.pointer >= item.version.pointer) {
            // Writes of one row conflict with each other, and so commit in the order of their versions. If a write is
            // out of that order all the same, the stores decide which version counts.
            return self.forget(item.row);
        }
        span.load = span.load - replaced.map_or(0, |newest| newest.load()) + item.load();
        let memory_before = span.memory();
        // The growth is modest, because all the unused capacity counts as used memory.
        if span.bytes.capacity() - span.bytes.len() < item.bytes() {
            span.bytes.reserve_exact(item.bytes().max(span.bytes.len() / 8));
        }
        span.insert(index, item);
        self.memory += span.memory() - memory_before;
        span.new_writes += 1;
        span.new_bytes += item.bytes();
        let is_untidy = span.new_writes >= RECENT_WRITES || span.new_bytes > RECENT_BYTES;
        let has_shrunk = item.version.value.is_none() && span.load <= JOINED_LOAD_MAX;
        if !is_untidy && !has_shrunk {
            return;
        }
        let (start, end) = (start.clone(), span.end.clone());
        if is_untidy {
            self.rebuild(&[&start]);
        }
        if has_shrunk {
            self.join_at(&start);
            self.join_at(&end);
        }
    }

    /// Drops the span that has `row`, if there is such a span.
    pub fn forget(&mut self, row: &[u8]) {
        if let Some((start, _)) = self.holding(row) {
            self.remove(&start.clone());
        }
    }

    /// Joins the span that ends at `bound` with the span that starts there, if they are small or either has no rows.
    pub fn join_at(&mut self, bound: &[u8]) {
        let Some(right) = self.by_start.get(bound) else { return };
        let Some((start, left)) = self.by_start.range::<[u8], _>((Unbounded, Excluded(bound))).next_back() else {
            return;
        };
        let are_small = left.load + right.load <= JOINED_LOAD_MAX || left.load == 0 || right.load == 0;
        if *left.end == *bound && are_small {
            self.rebuild(&[&start.clone(), bound]);
        }
    }

    /// Evicts spans that no read has used lately, until the others take at most `memory_max`.
    pub fn shrink_to(&mut self, memory_max: usize) {
        self.memory_max = Some(memory_max);
        while self.memory > memory_max {
            let after_hand = self.by_start.range::<[u8], _>((Excluded(&*self.hand), Unbounded)).next();
            let (start, span) = after_hand.or_else(|| self.by_start.first_key_value()).expect("a span has memory");
            self.hand = start.clone();
            if !span.is_used.replace(false) {
                self.remove(&self.hand.clone());
            }
        }
    }

    fn remove(&mut self, start: &[u8]) -> Span {
        let span = self.by_start.remove(start).expect("the caller has found the span");
        self.memory -= span.memory();
        span
    }

    /// Builds the adjoining spans with these starts anew, without the versions that only old snapshots see.
    fn rebuild(&mut self, starts: &[&[u8]]) {
        let old: Vec<Span> = starts.iter().map(|start| self.remove(start)).collect();
        let items = old.iter().flat_map(|span| span.items_from(0));
        let oldest_valid = old.iter().map(|span| span.since).max().expect("there is a span");
        let since = oldest_valid.max(last_dropped_write(items.clone()));
        let mut settled_row = None;
        let needed = items.filter(move |item| {
            // Of the versions that every remaining snapshot includes, only the newest counts, and only as a value.
            item.since > since || (settled_row.replace(item.row) != Some(item.row) && item.version.value.is_some())
        });
        let is_used = old.iter().any(|span| span.is_used.get());
        let end = old.last().expect("there is a span").end.clone();
        self.build(starts[0].into()..end, since, is_used, needed);
    }

    /// Makes spans of limited load for a range that no span has. `items` are in the order of [`Span::slots`].
    fn build<'a>(
        &mut self,
        rows: Range<ShortRow>,
        since: CommitNumber,
        is_used: bool,
        items: impl Iterator<Item = Item<'a>> + Clone,
    ) {
        let mut bytes_left: usize = items.clone().map(|item| item.bytes()).sum();
        let new_span = |bytes_left: usize| {
            let bytes = Vec::with_capacity(bytes_left.min(LOAD_MAX));
            Span { since, bytes, is_used: is_used.into(), ..Span::default() }
        };
        let mut start = rows.start;
        let mut span = new_span(bytes_left);
        let mut last_row = None;
        for item in items {
            if last_row.replace(item.row) != Some(item.row) {
                if span.load >= LOAD_MAX && item.load() > 0 {
                    let full = std::mem::replace(&mut span, new_span(bytes_left));
                    self.add(std::mem::replace(&mut start, item.row.into())..item.row.into(), full);
                }
                span.load += item.load();
            }
            span.insert(span.slots.len(), item);
            bytes_left -= item.bytes();
        }
        self.add(start..rows.end, span);
    }

    fn add(&mut self, rows: Range<ShortRow>, mut span: Span) {
        span.end = rows.end;
        span.bytes.shrink_to_fit();
        self.memory += span.memory();
        self.by_start.insert(rows.start, span);
    }
}

/// The commit number of the newest write among `items` that is not one of the last few. The versions that this write
/// and earlier writes have replaced are dropped.
fn last_dropped_write<'a>(items: impl Iterator<Item = Item<'a>>) -> CommitNumber {
    let mut writes: Vec<_> = items.filter(|item| item.since > CommitNumber(0)).collect();
    writes.sort_unstable_by_key(|item| Reverse(item.since));
    let mut bytes = 0;
    for (count, item) in writes.iter().enumerate() {
        bytes += item.bytes();
        if count >= RECENT_WRITES || bytes > RECENT_BYTES {
            return item.since;
        }
    }
    CommitNumber(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    type Rows = BTreeMap<[u8; 4], Vec<u8>>;

    fn item<'a>(row: &'a [u8], csn: u64, value: Option<&'a [u8]>) -> Item<'a> {
        Item { row, since: CommitNumber(csn), version: VersionRef { pointer: WritePointer(csn), value } }
    }

    /// Caches the rows of a range as they are after the commit `csn`.
    fn fill(spans: &mut Spans, rows: &Rows, range: Range<[u8; 4]>, csn: u64) {
        let items = rows.range(range.clone()).map(|(row, value)| item(row, 0, Some(value)));
        if let Some(added) = spans.fill(&range.start..&range.end, CommitNumber(csn), items) {
            spans.join_at(&added.start);
            spans.join_at(&added.end);
        }
    }

    #[test]
    fn spans_agree_with_each_snapshot_that_they_serve() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut spans = Spans::default();
        let mut states = vec![Rows::new()];
        let mut served_rows = 0;
        for csn in 1..3_000 {
            let mut rows = states[states.len() - 1].clone();
            let row = random.u32(..150).to_be_bytes();
            // Phases of mostly puts and of mostly deletes make the spans split and join.
            let is_put = random.u8(..10) < if csn / 500 % 2 == 0 { 9 } else { 1 };
            let value = is_put.then(|| vec![csn as u8; random.usize(..1_500)]);
            spans.write(item(&row, csn, value.as_deref()));
            match value {
                Some(value) => rows.insert(row, value),
                None => rows.remove(&row),
            };
            let first = random.u32(..150);
            let range = first.to_be_bytes()..(first + random.u32(1..100)).to_be_bytes();
            if csn % 40 == 0 {
                fill(&mut spans, &rows, range.clone(), csn);
            }
            spans.shrink_to(if csn % 300 == 0 { 50_000 } else { usize::MAX });
            states.push(rows);
            states.drain(..states.len().saturating_sub(100));

            let age = random.usize(..states.len());
            let (snapshot, expected) = (CommitNumber(csn - age as u64), &states[states.len() - 1 - age]);
            let mut found = Vec::new();
            let order = if random.bool() { Order::Ascending } else { Order::Descending };
            let reached = spans.scan(&range.start..&range.end, order, snapshot, |row, _, value| {
                found.push((row.to_vec(), value.to_vec()));
                ControlFlow::Continue(())
            });
            let gap = if let Reached::Gap(bound) = &reached { Some(&bound[..]) } else { None };
            let covered = order.covered(&range.start..&range.end, gap);
            let wanted = order.arrange(expected.iter()).filter(|(row, _)| covered.contains(&&row[..]));
            let wanted = Vec::from_iter(wanted.map(|(row, value)| (row.to_vec(), value.clone())));
            assert!(found == wanted, "commit {csn}");
            if let Some(version) = spans.get(&row, snapshot) {
                assert_eq!(version.and_then(|version| version.value), expected.get(&row).map(Vec::as_slice));
            }
            assert_eq!(spans.memory, spans.by_start.values().map(Span::memory).sum::<usize>());
            served_rows += found.len();
        }
        assert!(served_rows > 10_000, "{served_rows}");
    }

    fn admits(spans: &mut Spans, rows: Range<u32>) -> bool {
        let rows = Vec::from_iter(rows.map(u32::to_be_bytes));
        spans.admits(rows.iter().map(|row| &row[..]), 400 * rows.len())
    }

    #[test]
    fn full_cache_admits_only_repeated_or_small_pages() {
        let mut spans = Spans::default();
        spans.shrink_to(1 << 20);
        assert!(admits(&mut spans, 0..50));
        spans.shrink_to(0);
        assert!(admits(&mut spans, 0..5));
        assert!(!admits(&mut spans, 0..50));
        assert!(!admits(&mut spans, 50..100));
        assert!(admits(&mut spans, 0..50));
        let overlapping = (1_000..1_200).filter(|&first| admits(&mut spans, first..first + 50));
        assert!(overlapping.count() > 150);
    }

    #[test]
    fn full_cache_admits_pages_of_a_long_cycle() {
        let mut refused = Refused::default();
        let cycle = 0..2 * REFUSED_MAX as u64;
        assert!(!cycle.clone().any(|mark| refused.repeats(mark)));
        assert!(cycle.filter(|&mark| refused.repeats(mark)).count() > REFUSED_MAX / 4);
        assert_eq!(refused.marks.len(), REFUSED_MAX);
    }

    #[test]
    fn drained_queue_leaves_one_small_span() {
        let mut spans = Spans::default();
        fill(&mut spans, &Rows::new(), [0; 4]..[0xff; 4], 0);
        for (job, csn) in (0..5_000_u32).zip(1..) {
            spans.write(item(&job.to_be_bytes(), csn, Some(b"job")));
        }
        assert!(spans.by_start.len() > 20);
        for (job, csn) in (0..5_000_u32).zip(5_001..) {
            spans.write(item(&job.to_be_bytes(), csn, None));
        }
        let slots = Vec::from_iter(spans.by_start.values().map(|span| span.slots.len()));
        assert!(matches!(slots[..], [count] if count <= 4 * RECENT_WRITES), "{slots:?}");
    }
}
