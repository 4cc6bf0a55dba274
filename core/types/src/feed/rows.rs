//! The rows that an entry of a database changes, and the ranges of rows that a transaction has read. Not a stable API.
//!
//! A hash cannot show whether a row lies in a range. So a sequencer compares a commit's ranges with the rows in the latest entries
//! of its feed, and this file is all that it knows of an entry's bytes. `formats/wire/PROTOCOL.md` has the rule.

use std::ops::Range;

use crate::change_set::ChangeId;
use crate::encoding::{put_varint, take_byte, take_varint};

/// The first byte of an entry. Writes follow, each a key and a value or a delete.
pub const ENTRY_FORMAT: u8 = 1;
/// The byte before the row of a counter that is put. An empty value deletes the counter.
pub const TAG_COUNTER: u8 = 0xfb;
/// The byte before the row of a put into a table with a time to live.
pub const TAG_EXPIRING: u8 = 0xfc;
/// The first byte of a write that restates a value, and so changes no row.
pub const TAG_FOLD: u8 = 0xfd;
/// The first byte of a message, which changes no row.
pub const TAG_MESSAGE: u8 = 0xfe;
/// The first byte of a row in a later generation of its table. The generation's digits follow, each from `80` to `BF`.
pub const GENERATION_MARK: u8 = 0xf5;

/// The most ranges in a commit or a reservation.
pub const RANGES_MAX: usize = 16_384;
/// The most bytes of these ranges: 1 MiB.
pub const RANGES_BYTES_MAX: usize = 1 << 20;
/// The most bytes that a range takes besides its bounds.
const RANGE_OVERHEAD_BYTES: usize = 7;

/// A row that an entry has put or deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChangedRow<'a> {
    /// The row, without a tag.
    pub row: &'a [u8],
    /// Whether the row is absent afterwards.
    pub is_delete: bool,
}

impl<'a> ChangedRow<'a> {
    /// The change that a write of an entry makes, if any. `value_len` is `None` for a write without a value.
    #[inline]
    pub fn of_write(key: &'a [u8], value_len: Option<usize>) -> Option<ChangedRow<'a>> {
        match key {
            [TAG_FOLD | TAG_MESSAGE, ..] => None,
            [TAG_COUNTER, row @ ..] => Some(ChangedRow { row, is_delete: value_len.is_none_or(|len| len == 0) }),
            [TAG_EXPIRING, row @ ..] | row => Some(ChangedRow { row, is_delete: value_len.is_none() }),
        }
    }

    /// The change ID that the row's writer declares, unless the row is that of an add to a counter.
    pub fn change_id(&self) -> ChangeId {
        let [GENERATION_MARK, numbered @ ..] = self.row else { return ChangeId::of(self.row) };
        let digits = numbered.iter().take_while(|byte| (0x80..0xc0).contains(*byte)).count();
        ChangeId::of(&numbered[digits..])
    }
}

/// The rows from `start` up to but not including `end`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RowRange<'a> {
    /// The first row.
    pub start: &'a [u8],
    /// The first row after the range.
    pub end: &'a [u8],
    /// Whether the reader has only learned that a row exists here, so that only a delete changes what it has read.
    pub only_deletes: bool,
}

impl RowRange<'_> {
    /// The change ID by which a conflict names this range.
    pub fn id(&self) -> ChangeId {
        ChangeId::of(&[b"\xffrange", self.start].concat())
    }

    /// Whether this change makes the range's reader lose.
    pub fn is_hit_by(&self, change: ChangedRow<'_>) -> bool {
        self.start <= change.row && change.row < self.end && (change.is_delete || !self.only_deletes)
    }

    fn bytes(&self) -> usize {
        self.start.len() + self.end.len() + RANGE_OVERHEAD_BYTES
    }
}

/// Ranges that do not overlap, in ascending order, within [`RANGES_MAX`] and [`RANGES_BYTES_MAX`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RowRanges {
    /// For each range: a byte for `only_deletes`, then its start and its end, each after its length as a varint.
    encoded: Vec<u8>,
    places: Vec<Place>,
}

/// The place of a range's bounds in the encoding.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Place {
    start: Range<usize>,
    end: Range<usize>,
    only_deletes: bool,
}

impl RowRanges {
    /// The union of these ranges. Beyond the limits, the closest neighbours are joined with the rows between them.
    pub fn covering(ranges: Vec<RowRange<'_>>) -> RowRanges {
        RowRanges::covering_within(ranges, RANGES_BYTES_MAX)
    }

    /// As [`RowRanges::covering`], with a lower limit of bytes. The limit must have room for the longest range.
    pub fn covering_within(mut ranges: Vec<RowRange<'_>>, bytes_max: usize) -> RowRanges {
        ranges.retain(|range| range.start < range.end);
        ranges.sort_unstable();
        ranges.dedup_by(|later, earlier| {
            let adjoins = later.start == earlier.end && later.only_deletes == earlier.only_deletes;
            (later.start < earlier.end || adjoins).then(|| join(earlier, later)).is_some()
        });
        while ranges.len() > RANGES_MAX || ranges.iter().map(RowRange::bytes).sum::<usize>() > bytes_max {
            if !join_closest(&mut ranges) {
                break;
            }
        }
        let mut all = RowRanges::default();
        for range in ranges {
            all.push(range);
        }
        all
    }

    fn push(&mut self, RowRange { start, end, only_deletes }: RowRange<'_>) {
        self.encoded.push(only_deletes.into());
        let [start, end] = [start, end].map(|bound| {
            put_varint(&mut self.encoded, bound.len() as u64);
            self.encoded.extend_from_slice(bound);
            self.encoded.len() - bound.len()..self.encoded.len()
        });
        self.places.push(Place { start, end, only_deletes });
    }

    /// The inverse of [`RowRanges::encoded`]. `None` if the ranges are malformed, out of order or over a limit.
    pub fn decode(mut bytes: &[u8]) -> Option<RowRanges> {
        if bytes.len() > RANGES_BYTES_MAX {
            return None;
        }
        let mut all = RowRanges { encoded: Vec::with_capacity(bytes.len()), places: Vec::new() };
        let mut last_end = &[][..];
        while !bytes.is_empty() {
            let flag = take_byte(&mut bytes).ok()?;
            let start = take_bound(&mut bytes)?;
            let end = take_bound(&mut bytes)?;
            if flag > 1 || start < last_end || end <= start || all.len() == RANGES_MAX {
                return None;
            }
            all.push(RowRange { start, end, only_deletes: flag == 1 });
            last_end = end;
        }
        Some(all)
    }

    /// The ranges as they are sent.
    pub fn encoded(&self) -> &[u8] {
        &self.encoded
    }

    /// The number of ranges.
    pub fn len(&self) -> usize {
        self.places.len()
    }

    /// Whether there is no range.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// The ranges in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = RowRange<'_>> {
        self.places.iter().map(|place| self.range_at(place))
    }

    /// The first range that ends after `row`. It may start after the row too.
    pub fn reaching(&self, row: &[u8]) -> Option<RowRange<'_>> {
        let index = self.places.partition_point(|place| self.encoded[place.end.clone()] <= *row);
        self.places.get(index).map(|place| self.range_at(place))
    }

    /// The range whose reader loses to this change, if any.
    pub fn hit_by(&self, change: ChangedRow<'_>) -> Option<RowRange<'_>> {
        self.reaching(change.row).filter(|range| range.is_hit_by(change))
    }

    fn range_at(&self, Place { start, end, only_deletes }: &Place) -> RowRange<'_> {
        RowRange { start: &self.encoded[start.clone()], end: &self.encoded[end.clone()], only_deletes: *only_deletes }
    }
}

fn take_bound<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(take_varint(bytes).ok()?).ok()?;
    bytes.split_off(..len)
}

/// Extends `earlier` over a range that starts no earlier.
fn join<'a>(earlier: &mut RowRange<'a>, later: &RowRange<'a>) {
    earlier.end = earlier.end.max(later.end);
    earlier.only_deletes &= later.only_deletes;
}

/// Joins an eighth of the neighbours: those whose bounds share the longest prefixes, and which so lie in one table if any do.
/// Returns false if there is only one range.
fn join_closest(ranges: &mut Vec<RowRange<'_>>) -> bool {
    let shared = |pair: &[RowRange<'_>]| std::iter::zip(pair[0].end, pair[1].start).take_while(|(a, b)| a == b).count();
    let mut gaps = Vec::from_iter(ranges.windows(2).map(shared).enumerate());
    gaps.sort_by_key(|(_, shared)| std::cmp::Reverse(*shared));
    let mut is_closed = vec![false; gaps.len()];
    for (gap, _) in &gaps[..gaps.len().div_ceil(8)] {
        is_closed[*gap] = true;
    }
    let mut is_closed = is_closed.into_iter();
    ranges.dedup_by(|later, earlier| (is_closed.next() == Some(true)).then(|| join(earlier, later)).is_some());
    !gaps.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(row: &[u8], is_delete: bool) -> ChangedRow<'_> {
        ChangedRow { row, is_delete }
    }

    #[test]
    fn union_has_exactly_the_rows_of_its_ranges() {
        let bounds: Vec<[u8; 1]> = (0..12).map(|byte| [byte]).collect();
        for seed in 0..2_000 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut draw = || {
                let (start, only_deletes) = (rng.usize(..11), rng.u8(..4) == 0);
                let end = if only_deletes { start + 1 } else { rng.usize(..12) };
                RowRange { start: &bounds[start], end: &bounds[end], only_deletes }
            };
            let ranges: Vec<_> = (0..seed % 5).map(|_| draw()).collect();
            let union = RowRanges::covering(ranges.clone());
            assert_eq!(RowRanges::decode(union.encoded()).as_ref(), Some(&union));
            for changed in bounds.iter().flat_map(|row| [change(row, false), change(row, true)]) {
                let is_hit = ranges.iter().any(|range| range.is_hit_by(changed));
                assert_eq!(union.hit_by(changed).is_some(), is_hit, "seed {seed}: {changed:?}");
            }
        }
    }

    #[test]
    fn too_many_ranges_are_joined_within_their_tables() {
        for (count, padding) in [(RANGES_MAX as u32, 0), (40, 30_000)] {
            let row = |table: u8, key: u32| [&[table][..], &vec![7; padding], &key.to_be_bytes()].concat();
            let scans = (*b"ac").into_iter().flat_map(|table| (0..count).map(move |key| (table, 2 * key)));
            let bounds: Vec<_> = scans.map(|(table, key)| [row(table, key), row(table, key + 1)]).collect();
            let ranges = bounds.iter().map(|[start, end]| RowRange { start, end, only_deletes: false });
            let union = RowRanges::covering(ranges.collect());
            assert!(RowRanges::decode(union.encoded()).is_some(), "it is within the limits");
            assert!(bounds.iter().all(|[start, _]| union.hit_by(change(start, false)).is_some()));
            assert_eq!(union.hit_by(change(b"b", false)), None);
        }
    }

    #[test]
    fn malformed_ranges_are_refused() {
        let valid = b"\0\x01a\x01c\x01\x01c\x01d";
        assert_eq!(RowRanges::decode(valid).unwrap().len(), 2);
        for bytes in [&valid[..9], b"\x02\x01a\x01c", b"\0\x01a\x01a", b"\0\x01a\x01c\0\x01b\x01d", b"\0\xff\xff\x7f"] {
            assert_eq!(RowRanges::decode(bytes), None, "{bytes:?}");
        }
    }

    #[test]
    fn tags_and_generations_are_no_part_of_a_row() {
        assert_eq!(ChangedRow::of_write(b"\xfbrow", Some(0)), Some(change(b"row", true)));
        assert_eq!(ChangedRow::of_write(b"\xfcrow", Some(0)), Some(change(b"row", false)));
        assert_eq!([b"\xfdrow", b"\xferow"].map(|key| ChangedRow::of_write(key, None)), [None, None]);
        assert_eq!(change(b"\xf5\x81\x80row", false).change_id(), ChangeId::of(b"row"));
    }
}
