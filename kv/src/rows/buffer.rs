//! The write buffer of a transaction: the writes that are not in a store yet.
//!
//! Most transactions write a few rows, and a table server holds thousands of them at a time. So all rows and values of a
//! transaction lie in one allocation, and a write appends to it. A sorted index of their places gives lookups and scans.

use std::ops::Range;

use smallvec::SmallVec;

/// The index is cut into leaves of at most this many slots, so that an insertion into a large buffer moves few slots.
const LEAF_SLOTS_MAX: usize = 512;
/// The capacity of the first allocation, which is enough for a few small writes.
const FIRST_BYTES: usize = 256;
/// Replaced writes stay in the allocation until they take this many bytes, and more than the current writes do.
const DEAD_BYTES_MIN: usize = 4 << 10;

/// The writes of a transaction, by encoded row. A value of `None` deletes the row.
#[derive(Clone, Debug, Default)]
pub struct Buffer {
    /// The row and then the value of each write, in the order in which the writes were made.
    bytes: Vec<u8>,
    /// The places of the current writes, in the order of their rows. No leaf is empty.
    leaves: SmallVec<Leaf, 1>,
    len: usize,
    /// The part of `bytes` that belongs to writes which have been replaced or removed.
    dead_bytes: usize,
}

/// A piece of the index. The index of a few writes needs no allocation.
type Leaf = SmallVec<Slot, 4>;

/// The place of one write in [`Buffer::bytes`]. The size limit of a transaction keeps all places far below 4 GiB.
#[derive(Clone, Copy, Debug)]
struct Slot {
    start: u32,
    row_len: u32,
    /// `None` for a deletion.
    value_len: Option<u32>,
}

impl Slot {
    fn row(self, bytes: &[u8]) -> &[u8] {
        &bytes[self.start as usize..][..self.row_len as usize]
    }

    fn value_range(self) -> Option<Range<usize>> {
        let start = (self.start + self.row_len) as usize;
        self.value_len.map(|len| start..start + len as usize)
    }

    fn value(self, bytes: &[u8]) -> Option<&[u8]> {
        self.value_range().map(|range| &bytes[range])
    }

    fn bytes(self) -> usize {
        (self.row_len + self.value_len.unwrap_or(0)) as usize
    }

    /// Appends a write to `bytes`, and returns its place.
    fn append(bytes: &mut Vec<u8>, row: &[u8], value: Option<&[u8]>) -> Slot {
        let value_bytes = value.unwrap_or_default();
        let start = bytes.len();
        assert!(u32::try_from(start + row.len() + value_bytes.len()).is_ok(), "a transaction has at most 64 MiB");
        bytes.reserve(FIRST_BYTES.saturating_sub(start).max(row.len() + value_bytes.len()));
        bytes.extend_from_slice(row);
        bytes.extend_from_slice(value_bytes);
        Slot { start: start as u32, row_len: row.len() as u32, value_len: value.map(|value| value.len() as u32) }
    }
}

/// A position in the index. Positions compare as the rows at them do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    leaf: usize,
    slot: usize,
}

/// Where a row is in the index, or would be.
#[derive(Clone, Copy)]
pub(crate) struct Searched {
    place: Place,
    slot: Option<Slot>,
}

impl Buffer {
    /// An empty buffer, which has allocated nothing.
    pub const fn new() -> Buffer {
        Buffer { bytes: Vec::new(), leaves: SmallVec::new(), len: 0, dead_bytes: 0 }
    }

    /// The number of written rows.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether no row has been written.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The bytes of the rows and values that the buffer holds, including replaced writes that it has not dropped yet.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The position of the first row that is not below `row`. It is past the last leaf if there is no such row.
    fn seek(&self, row: &[u8]) -> Place {
        let is_below = |slot: &Slot| slot.row(&self.bytes) < row;
        let leaf = self.leaves.partition_point(|leaf| leaf.last().is_some_and(is_below));
        let slot = self.leaves.get(leaf).map_or(0, |slots| slots.partition_point(is_below));
        Place { leaf, slot }
    }

    /// The slot at `place`, if it is the slot of `row`.
    fn slot_of(&self, row: &[u8], place: Place) -> Option<Slot> {
        let slot = self.leaves.get(place.leaf)?[place.slot];
        (slot.row(&self.bytes) == row).then_some(slot)
    }

    /// The write of a row: `None` if the row has not been written, and `Some(None)` if it has been deleted.
    #[inline]
    pub fn get(&self, row: &[u8]) -> Option<Option<&[u8]>> {
        if self.is_empty() {
            return None;
        }
        Some(self.slot_of(row, self.seek(row))?.value(&self.bytes))
    }

    /// Whether a row has been written or deleted.
    #[inline]
    pub fn contains(&self, row: &[u8]) -> bool {
        self.get(row).is_some()
    }

    /// Writes a row, in place of any earlier write of that row.
    pub fn insert(&mut self, row: &[u8], value: Option<&[u8]>) {
        self.insert_at(self.search(row), row, value);
    }

    /// Searches a row once, for a caller that looks at the row's write before it replaces that write.
    #[inline]
    pub(crate) fn search(&self, row: &[u8]) -> Searched {
        let place = self.seek(row);
        Searched { place, slot: self.slot_of(row, place) }
    }

    /// As [`Buffer::get`], for a row that has been searched.
    #[inline]
    pub(crate) fn get_at(&self, searched: Searched) -> Option<Option<&[u8]>> {
        Some(searched.slot?.value(&self.bytes))
    }

    /// As [`Buffer::insert`], for a row that has been searched since the last change of the buffer.
    pub(crate) fn insert_at(&mut self, Searched { place, slot }: Searched, row: &[u8], value: Option<&[u8]>) {
        debug_assert!(place == self.seek(row), "the buffer has changed since the search");
        let Some(old) = slot else { return self.insert_new(place, row, value) };
        if let Some((range, value)) = old.value_range().zip(value)
            && range.len() == value.len()
        {
            return self.bytes[range].copy_from_slice(value);
        }
        self.leaves[place.leaf][place.slot] = Slot::append(&mut self.bytes, row, value);
        self.discard(old);
    }

    fn insert_new(&mut self, mut place: Place, row: &[u8], value: Option<&[u8]>) {
        let slot = Slot::append(&mut self.bytes, row, value);
        self.len += 1;
        if self.leaves.is_empty() {
            self.leaves.push(Leaf::new());
        } else if place.leaf == self.leaves.len() {
            // The row is above all others, and goes to the end of the last leaf.
            place.leaf -= 1;
            place.slot = self.leaves[place.leaf].len();
        }
        let leaf = &mut self.leaves[place.leaf];
        leaf.insert(place.slot, slot);
        if leaf.len() >= LEAF_SLOTS_MAX {
            let upper_half = leaf.drain(LEAF_SLOTS_MAX / 2..).collect();
            self.leaves.insert(place.leaf + 1, upper_half);
        }
    }

    /// Forgets the write of a row, as if the row had never been written.
    pub(crate) fn remove(&mut self, row: &[u8]) {
        let place = self.seek(row);
        let Some(old) = self.slot_of(row, place) else { return };
        self.leaves[place.leaf].remove(place.slot);
        if self.leaves[place.leaf].is_empty() {
            self.leaves.remove(place.leaf);
        }
        self.len -= 1;
        self.discard(old);
    }

    /// Accounts for a write that the index no longer has, and drops all such writes once they are the larger part.
    fn discard(&mut self, old: Slot) {
        self.dead_bytes += old.bytes();
        if self.dead_bytes > DEAD_BYTES_MIN.max(self.bytes.len() / 2) {
            self.rewrite(|value| value);
        }
    }

    /// Lets `change` alter each written value in its place.
    pub(crate) fn change_values(&mut self, change: impl Fn(&mut [u8])) {
        for range in self.leaves.iter().flatten().filter_map(|slot| slot.value_range()) {
            change(&mut self.bytes[range]);
        }
    }

    /// Frees the memory of the values, and keeps only the rows. Afterwards every write looks like a deletion.
    pub(crate) fn drop_values(&mut self) {
        self.rewrite(|_| None);
    }

    /// Copies the current writes to a new allocation. `keep` chooses the value that each write keeps.
    fn rewrite(&mut self, keep: impl Fn(Option<&[u8]>) -> Option<&[u8]>) {
        let old = std::mem::take(&mut self.bytes);
        for slot in self.leaves.iter_mut().flatten() {
            *slot = Slot::append(&mut self.bytes, slot.row(&old), keep(slot.value(&old)));
        }
        self.dead_bytes = 0;
    }

    /// Each written row with its value, in ascending order.
    pub fn iter(&self) -> BufferedWrites<'_> {
        let end = Place { leaf: self.leaves.len(), slot: 0 };
        BufferedWrites { buffer: self, next: Place { leaf: 0, slot: 0 }, end }
    }

    /// The written rows, in ascending order.
    pub fn rows(&self) -> impl Iterator<Item = &[u8]> {
        self.iter().map(|(row, _)| row)
    }

    /// The writes of the rows from `start` up to but not including `end`, in ascending order.
    pub(crate) fn range(&self, start: &[u8], end: &[u8]) -> BufferedWrites<'_> {
        BufferedWrites { buffer: self, next: self.seek(start), end: self.seek(end) }
    }
}

impl FromIterator<(Vec<u8>, Option<Vec<u8>>)> for Buffer {
    fn from_iter<I: IntoIterator<Item = (Vec<u8>, Option<Vec<u8>>)>>(writes: I) -> Buffer {
        let mut buffer = Buffer::new();
        for (row, value) in writes {
            buffer.insert(&row, value.as_deref());
        }
        buffer
    }
}

/// An iterator over writes of a [`Buffer`], each as its row and its value.
#[derive(Clone)]
pub struct BufferedWrites<'a> {
    buffer: &'a Buffer,
    next: Place,
    end: Place,
}

impl<'a> Iterator for BufferedWrites<'a> {
    type Item = (&'a [u8], Option<&'a [u8]>);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        if self.next >= self.end {
            return None;
        }
        let Buffer { bytes, leaves, .. } = self.buffer;
        let leaf = &leaves[self.next.leaf];
        let slot = leaf[self.next.slot];
        self.next.slot += 1;
        if self.next.slot == leaf.len() {
            self.next = Place { leaf: self.next.leaf + 1, slot: 0 };
        }
        Some((slot.row(bytes), slot.value(bytes)))
    }
}

impl DoubleEndedIterator for BufferedWrites<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.next >= self.end {
            return None;
        }
        let Buffer { bytes, leaves, .. } = self.buffer;
        if self.end.slot == 0 {
            self.end.leaf -= 1;
            self.end.slot = leaves[self.end.leaf].len();
        }
        self.end.slot -= 1;
        let slot = leaves[self.end.leaf][self.end.slot];
        Some((slot.row(bytes), slot.value(bytes)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn buffer_behaves_like_a_sorted_map() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut buffer = Buffer::new();
        let mut model = BTreeMap::<[u8; 2], Option<Vec<u8>>>::new();
        for step in 0..20_000 {
            let row = random.u16(..1_500).to_be_bytes();
            // The second half removes more than it writes, so that leaves become empty too.
            if random.u32(..10) < if step < 10_000 { 1 } else { 9 } {
                buffer.remove(&row);
                model.remove(&row);
            } else {
                let value = random.bool().then(|| vec![random.u8(..); random.usize(..3)]);
                buffer.insert(&row, value.as_deref());
                model.insert(row, value);
            }
            assert_eq!(buffer.get(&row), model.get(&row).map(Option::as_deref));
            if step % 200 == 0 {
                let [start, end] = [(); 2].map(|()| random.u16(..1_600).to_be_bytes());
                let all = model.iter().map(|(row, value)| (&row[..], value.as_deref()));
                assert!(buffer.iter().eq(all.clone()));
                let within = all.filter(|(row, _)| (&start[..]..&end[..]).contains(row));
                assert!(buffer.range(&start, &end).eq(within.clone()));
                assert!(buffer.range(&start, &end).rev().eq(within.rev()));
                assert_eq!(buffer.len(), model.len());
            }
        }
    }

    #[test]
    fn replaced_writes_give_their_memory_back() {
        let mut buffer = Buffer::new();
        for round in 0..1_000 {
            buffer.insert(b"row", Some(&vec![0; 1_000 + round % 2]));
        }
        assert!(buffer.bytes() < 2 * DEAD_BYTES_MIN, "{}", buffer.bytes());
    }
}
