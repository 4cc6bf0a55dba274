//! Reads a page of the rows in a range. In a partition, the scan uses and adds to the known [gaps](super::gaps).
//!
//! A scan that ends at a large value only has to name that value's row. With gaps it does that from memory, and a value
//! is read twice: once to learn its key, and once to return it.

use std::ops::{Bound, Range};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use lsm_tree::Slice;
use seriatim_core::WritePointer;

use super::gaps::{Ahead, Gaps, successor};
use super::rows::{Entries, KeyBounds, Rows};
use super::{ANCHOR, KEY_BYTES_MAX, POINTER_BYTES, decode, doubtful, key, split};
use crate::lock;
use crate::partitions::Order;
use crate::{Budget, Page, PageLimits, Row, StoreError, Version, Versions};

const SCAN: &str = "scan rows";
/// The number of unwanted versions of one row that a scan skips one by one. At that number the scan seeks past the
/// rest, so that a row with many versions does not slow it down.
pub(super) const SKIPS_BEFORE_SEEK: usize = 16;
/// The length from which a value is large. The cache holds the next few smaller values of all partitions.
const LARGE_BYTES: usize = 128 << 10;
/// The bytes of large values after which [`Cursor::survey`] stops. The partition's writer waits for a survey.
const SURVEY_BYTES: usize = 16 << 20;
/// The time from which a search for the next key is worth a gap. The tree does not tell how many removed keys it has
/// stepped over, so only the time shows that. A search that was slow for another reason leaves a harmless gap.
const SLOW_SEARCH: Duration = Duration::from_micros(50);

/// Reads one page of the rows in the cursor's range, each with its newest versions at or below `at_most`.
pub(super) fn read_page(
    mut cursor: Cursor<'_>,
    at_most: WritePointer,
    limits: PageLimits,
    mut budget: Budget,
) -> Result<Page, StoreError> {
    if cursor.order == Order::Descending {
        return read_page_downwards(cursor, at_most, limits.rows.max(1), budget);
    }
    let versions_max = limits.versions.max(1);
    let mut page = Page::default();
    let mut current_row: Vec<u8> = Vec::new();
    // The numbers of versions of `current_row` that were added to the page, and that were passed over.
    let mut taken = 0;
    let mut skipped = 0;
    while let Some(entry) = cursor.next_entry().map_err(doubtful(SCAN))? {
        if *entry.key == ANCHOR {
            continue;
        }
        let (row, pointer) = split(&entry.key)?;
        if row != current_row {
            row.clone_into(&mut current_row);
            taken = 0;
            skipped = 0;
        }
        let is_too_new = pointer > at_most;
        if is_too_new || taken == versions_max {
            skipped += 1;
            if !is_too_new && let Some(last) = page.rows.last_mut() {
                last.versions.more = true;
            }
            if skipped == SKIPS_BEFORE_SEEK {
                skipped = 0;
                if is_too_new {
                    cursor.seek(key(row, at_most));
                } else {
                    // The page has enough versions of this row. Go to the first key after its oldest possible version.
                    cursor.seek([row, &[0xff; POINTER_BYTES], &[0]].concat());
                }
            }
            continue;
        }
        if page.rows.is_empty() && row == cursor.start {
            budget.admit_first();
        }
        let fits = budget.take(row, entry.value_bytes);
        if taken == 0 {
            if !fits || page.rows.len() >= limits.rows.max(1) {
                page.next = Some(current_row);
                break;
            }
            page.rows.push(Row { row: row.to_vec(), versions: Versions::default() });
        }
        let last = page.rows.last_mut().expect("pushed with its first version");
        if fits {
            last.versions.newest.push(Version { pointer, value: decode(&cursor.value_of(entry)?)? });
            taken += 1;
        } else {
            last.versions.more = true;
            // The page has no bytes left. Count the row as complete, so that its older versions are skipped.
            taken = versions_max;
        }
    }
    Ok(page)
}

/// Does the work of [`read_page`] for a descending cursor, which meets the versions of a row oldest first. Each row
/// comes with only its newest version at or below `at_most`.
fn read_page_downwards(
    mut cursor: Cursor<'_>,
    at_most: WritePointer,
    rows_max: usize,
    mut budget: Budget,
) -> Result<Page, StoreError> {
    let mut page = Page::default();
    let mut upcoming = cursor.next_entry().map_err(doubtful(SCAN))?;
    while let Some(oldest) = &upcoming {
        let row = split(&oldest.key)?.0.to_vec();
        let mut newest = None;
        let mut passed = 0;
        while let Some(entry) = upcoming.take_if(|entry| entry.key.starts_with(&row)) {
            passed += 1;
            if passed == SKIPS_BEFORE_SEEK {
                let (wanted, above_row) = (key(&row, at_most), Order::Descending.bound_before(row.clone()));
                let mut versions = Cursor::new(cursor.rows, None, &wanted, &above_row);
                newest = versions.next_entry().map_err(doubtful(SCAN))?;
                cursor.seek(row.clone());
            } else if split(&entry.key)?.1 <= at_most {
                newest = Some(entry);
            }
            upcoming = cursor.next_entry().map_err(doubtful(SCAN))?;
        }
        let Some(newest) = newest else { continue };
        if Order::Descending.begins_at(cursor.start..cursor.end, &row) {
            budget.admit_first();
        }
        if page.rows.len() == rows_max || !budget.take(&row, newest.value_bytes) {
            page.next = Some(Order::Descending.bound_before(row));
            break;
        }
        let (_, pointer) = split(&newest.key)?;
        let version = Version { pointer, value: decode(&cursor.value_of(newest)?)? };
        page.rows.push(Row { row, versions: Versions { newest: vec![version], more: passed > 1 } });
    }
    Ok(page)
}

/// A key that a [`Cursor`] has found.
pub(super) struct Entry {
    pub key: Slice,
    pub value_bytes: usize,
    /// `None` if the key was known from a gap, so that its value has not been read.
    pub value: Option<Slice>,
}

/// The kind of value at the key that a [`Cursor`] has found last.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Previous {
    NotLarge,
    LargeFromTree,
    LargeFromGap,
}

/// An iterator of the tree that ends at the next known gap, or at the end of the cursor's range.
struct Stretch {
    entries: Entries,
    next_gap: Option<Vec<u8>>,
}

/// Goes through the keys in `start..end`.
pub(super) struct Cursor<'a> {
    rows: &'a dyn Rows,
    gaps: Option<&'a Mutex<Gaps>>,
    start: &'a [u8],
    end: &'a [u8],
    order: Order,
    /// The bound between the keys that the cursor has passed and those that it has not.
    position: Vec<u8>,
    stretch: Option<Stretch>,
    previous: Previous,
    /// Whether the search for the current key has jumped over a gap.
    has_jumped: bool,
}

impl<'a> Cursor<'a> {
    /// A caller that passes `gaps` must share the lock that guards them for as long as the cursor lives.
    pub fn new(rows: &'a dyn Rows, gaps: Option<&'a Mutex<Gaps>>, start: &'a [u8], end: &'a [u8]) -> Cursor<'a> {
        Cursor::in_order(rows, gaps, start..end, Order::Ascending)
    }

    /// Like [`Cursor::new`], for either direction.
    pub fn in_order(rows: &'a dyn Rows, gaps: Option<&'a Mutex<Gaps>>, keys: Range<&'a [u8]>, order: Order) -> Self {
        let Range { start, end } = keys;
        let position = order.origin(start..end).to_vec();
        Cursor {
            rows,
            gaps,
            start,
            end,
            order,
            position,
            stretch: None,
            previous: Previous::NotLarge,
            has_jumped: false,
        }
    }

    /// The keys that the cursor has not passed.
    fn rest(&self) -> Range<&[u8]> {
        self.order.rest(self.start..self.end, &self.position)
    }

    pub fn seek(&mut self, position: Vec<u8>) {
        self.position = position;
        self.stretch = None;
    }

    pub fn value_of(&self, entry: Entry) -> Result<Slice, StoreError> {
        if let Some(value) = entry.value {
            return Ok(value);
        }
        let value = self.rows.get(&entry.key).map_err(doubtful(SCAN))?;
        value.ok_or_else(|| StoreError::Corrupt { what: "key of a large value", bytes: entry.key.to_vec() })
    }

    pub fn next_entry(&mut self) -> lsm_tree::Result<Option<Entry>> {
        if self.previous == Previous::LargeFromGap && self.is_next_key_unknown() {
            self.survey()?;
        }
        self.advance()
    }

    fn is_next_key_unknown(&self) -> bool {
        let ahead = match self.ahead(&self.position) {
            // A gap names the large value at its upper end, so a descending cursor learns of it from the next gap.
            Ahead::Gap { end } if self.order == Order::Descending => self.ahead(&end),
            ahead => ahead,
        };
        matches!(ahead, Ahead::Unknown { .. })
    }

    /// Notes the keys of the next large values as gaps, once a scan has used up the known keys. An iterator of the tree
    /// reads up to two values beyond the value that it returns, so learning one key at a time would read values again.
    fn survey(&self) -> lsm_tree::Result<()> {
        let mut scout = Cursor::in_order(self.rows, self.gaps, self.rest(), self.order);
        scout.previous = self.previous;
        let mut bytes = 0;
        while bytes < SURVEY_BYTES
            && let Some(entry) = scout.advance()?
            && entry.value_bytes >= LARGE_BYTES
        {
            bytes += entry.value_bytes;
        }
        Ok(())
    }

    /// Moves past the next key and returns it. Notes the range before that key as a gap, if it was costly to cross.
    fn advance(&mut self) -> lsm_tree::Result<Option<Entry>> {
        if self.rest().is_empty() {
            return Ok(None);
        }
        let began = self.gaps.map(|_| Instant::now());
        self.has_jumped = false;
        let found = self.search()?;
        let large_bytes = found.as_ref().map(|entry| entry.value_bytes).filter(|bytes| *bytes >= LARGE_BYTES);
        let is_beside_large = large_bytes.is_some() || self.previous != Previous::NotLarge;
        if let Some(gaps) = self.gaps
            && (is_beside_large || self.has_jumped || began.is_some_and(|began| began.elapsed() >= SLOW_SEARCH))
        {
            self.note_gap(&mut lock(gaps), found.as_ref().map(|entry| entry.key.as_slice()), large_bytes);
        }
        let Some(entry) = found else { return Ok(None) };
        self.previous = match (large_bytes, &entry.value) {
            (None, _) => Previous::NotLarge,
            (Some(_), Some(_)) => Previous::LargeFromTree,
            (Some(_), None) => Previous::LargeFromGap,
        };
        entry.key.as_slice().clone_into(&mut self.position);
        if self.order == Order::Ascending {
            self.position.push(0);
        }
        Ok(Some(entry))
    }

    /// Notes that there is no key between the cursor's position and `found`, or in the rest of the range if no key was
    /// found. `large_bytes` is the length of the value at `found`, if that value is large.
    fn note_gap(&self, gaps: &mut Gaps, found: Option<&[u8]>, large_bytes: Option<usize>) {
        match (found, self.order) {
            (None, _) => gaps.note_gap(self.rest().start, self.rest().end, None),
            (Some(key), Order::Ascending) => gaps.note_gap(&self.position, key, large_bytes),
            (Some(key), Order::Descending) => {
                gaps.note_gap(&successor(key), &self.position, None);
                if large_bytes.is_some() {
                    gaps.note_gap(key, key, large_bytes);
                }
            }
        }
    }

    /// Finds the next key beyond `self.position`, by taking turns between the tree's iterators and the known gaps.
    fn search(&mut self) -> lsm_tree::Result<Option<Entry>> {
        // The bound up to which the search has found nothing, once that is beyond `self.position`.
        let mut reached: Option<Vec<u8>> = None;
        loop {
            if let Some(stretch) = &mut self.stretch {
                if let Some(found) = stretch.entries.next() {
                    let (key, value) = found?;
                    return Ok(Some(Entry { key, value_bytes: value.len(), value: Some(value) }));
                }
                let Some(next_gap) = stretch.next_gap.take() else { return Ok(None) };
                reached = Some(next_gap);
                self.stretch = None;
            }
            let from = reached.as_deref().unwrap_or(&self.position);
            let rest = self.order.rest(self.start..self.end, from);
            if rest.is_empty() {
                return Ok(None);
            }
            match self.ahead(from) {
                Ahead::Large { key, value_bytes } => {
                    let is_in_range = rest.contains(&key.as_slice());
                    return Ok(is_in_range.then(|| Entry { key: key.into(), value_bytes, value: None }));
                }
                Ahead::Gap { end } => {
                    self.has_jumped = true;
                    reached = Some(end);
                }
                Ahead::Unknown { next_gap } => {
                    let next_gap = next_gap.filter(|bound| rest.contains(&bound.as_slice()));
                    let unknown = self.order.covered(rest, next_gap.as_deref());
                    let entries = self.rows.range_in(self.order, key_bounds(unknown.start, unknown.end));
                    self.stretch = Some(Stretch { entries, next_gap });
                }
            }
        }
    }

    fn ahead(&self, position: &[u8]) -> Ahead {
        match (self.gaps, self.order) {
            (None, _) => Ahead::Unknown { next_gap: None },
            (Some(gaps), Order::Ascending) => lock(gaps).ahead(position),
            (Some(gaps), Order::Descending) => lock(gaps).below(position),
        }
    }
}

/// The bounds for the keys in `start..end`, in a form that the tree accepts.
///
/// A bound that is longer than the longest key is cut to that length. No stored key lies between the cut bound and
/// the original, so the range keeps its keys if a cut start is excluded and a cut end is included.
fn key_bounds<'k>(start: &'k [u8], end: &'k [u8]) -> KeyBounds<'k> {
    let cut = |bound: &'k [u8]| (bound.len() > KEY_BYTES_MAX).then(|| &bound[..KEY_BYTES_MAX]);
    let lower = cut(start).map_or(Bound::Included(start), Bound::Excluded);
    let upper = cut(end).map_or(Bound::Excluded(end), Bound::Included);
    (lower, upper)
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::super::encode;
    use super::super::memory::Sizes;
    use super::super::space::Space;
    use super::super::tree::{KeyChange, Tree};
    use super::*;

    const VERSION: WritePointer = WritePointer(1);

    /// A tree whose cache holds no block, with its gaps.
    struct Fixture {
        rows: Tree,
        gaps: Mutex<Gaps>,
        _directory: TempDir,
    }

    impl Fixture {
        fn new() -> Fixture {
            let directory = tempfile::tempdir().unwrap();
            let sizes = Sizes { cache_bytes: 1024, ..Sizes::default() };
            let rows =
                Tree::open(directory.path(), sizes, Space::new(directory.path().into()).into(), Box::new(|_| Ok(())))
                    .unwrap();
            Fixture { rows, gaps: Mutex::default(), _directory: directory }
        }

        fn put(&self, row: &[u8], value: &[u8]) {
            lock(&self.gaps).note_put(&key(row, VERSION));
            self.rows.write([KeyChange::insert(key(row, VERSION), encode(Some(value)))]);
        }

        fn remove(&self, row: &[u8]) {
            lock(&self.gaps).note_removal(&key(row, VERSION));
            self.rows.write([KeyChange::remove(key(row, VERSION))]);
        }

        fn scan(&self, start: &[u8], end: &[u8], order: Order, share: Option<usize>) -> Page {
            let cursor = Cursor::in_order(&self.rows, Some(&self.gaps), start..end, order);
            read_page(cursor, VERSION, PageLimits::default(), Budget::of_share(share)).unwrap()
        }
    }

    #[test]
    fn removed_keys_are_stepped_over_only_once() {
        step_over_removed_keys(Order::Ascending);
        step_over_removed_keys(Order::Descending);
    }

    fn step_over_removed_keys(order: Order) {
        let fixture = Fixture::new();
        let removed = (0..5_000_u16).chain(20_000..25_000);
        fixture.rows.write(removed.map(|job| KeyChange::remove(key(&job.to_be_bytes(), VERSION))));
        let jobs = || {
            let page = fixture.scan(&[0], &[0xff], order, None);
            Vec::from_iter(
                order.arrange(page.rows.iter()).map(|found| u16::from_be_bytes([found.row[0], found.row[1]])),
            )
        };
        fixture.put(&10_000_u16.to_be_bytes(), b"job");
        assert_eq!(jobs(), [10_000]);
        // The gaps do not learn of these keys, so a scan returns them only if it visits the removed keys again.
        for job in [2_500_u16, 22_500] {
            fixture.rows.write([KeyChange::insert(key(&job.to_be_bytes(), VERSION), encode(None))]);
        }
        fixture.put(&10_001_u16.to_be_bytes(), b"job");
        fixture.put(&10_002_u16.to_be_bytes(), b"job");
        fixture.remove(&10_000_u16.to_be_bytes());
        assert_eq!(jobs(), [10_001, 10_002]);
    }

    #[test]
    fn scans_with_gaps_equal_scans_without() {
        let fixture = Fixture::new();
        let large = vec![0; LARGE_BYTES];
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..600 {
            let row = [random.u8(1..24)];
            match random.u8(..6) {
                0 => fixture.put(&row, &large),
                1 => fixture.put(&row, b"small"),
                2 | 3 => fixture.remove(&row),
                _ => {}
            }
            let start = [random.u8(..24)];
            let end = [random.u8(start[0]..26)];
            let share = random.bool().then_some(100);
            let order = if random.bool() { Order::Ascending } else { Order::Descending };
            let cursor = Cursor::in_order(&fixture.rows, None, &start..&end, order);
            let expected = read_page(cursor, VERSION, PageLimits::default(), Budget::of_share(share)).unwrap();
            assert!(fixture.scan(&start, &end, order, share) == expected, "{start:?}..{end:?} {order:?}");
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn scan_of_partitions_reads_a_large_value_twice() {
        read_large_values(Order::Ascending);
        read_large_values(Order::Descending);
    }

    #[cfg(target_os = "linux")]
    fn read_large_values(order: Order) {
        const PARTITIONS: u8 = 4;
        const ROWS: u8 = 64;
        let bytes_read = || -> usize {
            let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap();
            counters.split_whitespace().nth(1).unwrap().parse().unwrap()
        };
        let fixture = Fixture::new();
        let mut value = vec![0; LARGE_BYTES];
        fastrand::fill(&mut value);
        for row in 1..=ROWS {
            fixture.put(&[row % PARTITIONS, row], &value);
        }
        fixture.rows.flush().unwrap();
        let before = bytes_read();
        let mut returned = Vec::new();
        let mut unread = Some(vec![0]..vec![0xff]);
        while let Some(rows) = unread {
            let mut bounds = Vec::new();
            for partition in 0..PARTITIONS {
                let [start, end] = [&rows.start, &rows.end].map(|bound| [&[partition], &bound[..]].concat());
                let page = fixture.scan(&start, &end, order, Some(100));
                returned.extend(page.rows.iter().map(|found| found.row[1]));
                bounds.extend(page.next.map(|bound| bound[1..].to_vec()));
            }
            unread = order.nearest(bounds).map(|next| order.rest(rows, next));
        }
        assert_eq!(returned, Vec::from_iter(order.arrange(1..=ROWS)));
        let values_read = (bytes_read() - before) / LARGE_BYTES;
        assert!(values_read <= usize::from(ROWS) * 5 / 2, "{values_read}");
    }
}
