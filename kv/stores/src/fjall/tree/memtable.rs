//! The unflushed writes of a tree: the newest entry of each key, in the order of the keys.
//!
//! The memtable of `lsm-tree` is a skip list, which misses the processor's cache twice for each comparison, and keeps every value
//! that a key has had. This one is a B-tree whose nodes hold the keys themselves.
//!
//! **Concurrency.** One lock guards the B-tree, and nobody holds it for more than [`ENTRIES_PER_LOCK`] entries, or while taking another
//! lock. So a reader may see a part of a batch, and a range may have entries from different moments.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use lsm_tree::{InternalValue, MemtableId, SeqNo, Slice, ValueType};

use super::super::rows::KeyBounds;
use crate::partitions::Order;

const ENTRIES_PER_LOCK: usize = 128;
/// A range reads this many entries at first, and then twice as many each time. Most ranges are short.
const ENTRIES_FIRST: usize = 4;
const HEAD_WORDS: usize = 5;
/// The bytes of a key that lie in the node. Most keys are no longer.
const HEAD_BYTES: usize = 8 * HEAD_WORDS - 1;

/// The new state of one key.
pub(in crate::fjall) struct KeyChange {
    pub key: Slice,
    /// `None` means that the key is removed.
    pub value: Option<Slice>,
}

impl KeyChange {
    pub fn insert(key: impl Into<Slice>, value: impl Into<Slice>) -> KeyChange {
        KeyChange { key: key.into(), value: Some(value.into()) }
    }

    pub fn remove(key: impl Into<Slice>) -> KeyChange {
        KeyChange { key: key.into(), value: None }
    }

    pub fn bytes(&self) -> u64 {
        (self.key.len() + self.value.as_ref().map_or(0, |value| value.len())) as u64
    }
}

/// A key that sorts as its bytes do, but is compared eight bytes at a time.
#[derive(Clone, PartialEq, Eq)]
struct Key {
    /// The first bytes, padded with zeros, and then their number. That number puts a key before the same key with further zeros.
    head: [u64; HEAD_WORDS],
    tail: Box<[u8]>,
}

impl Key {
    fn of(bytes: &[u8]) -> Key {
        let (first, tail) = bytes.split_at(bytes.len().min(HEAD_BYTES));
        let mut head = [[0; 8]; HEAD_WORDS];
        head.as_flattened_mut()[..first.len()].copy_from_slice(first);
        head.as_flattened_mut()[HEAD_BYTES] = first.len() as u8;
        Key { head: head.map(u64::from_be_bytes), tail: tail.into() }
    }

    fn to_slice(&self) -> Slice {
        let head = self.head.map(u64::to_be_bytes);
        let first = &head.as_flattened()[..usize::from(head.as_flattened()[HEAD_BYTES])];
        if self.tail.is_empty() { Slice::new(first) } else { [first, &self.tail].concat().into() }
    }
}

impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Key) -> std::cmp::Ordering {
        match self.head.iter().zip(&other.head).find(|(own, others)| own != others) {
            Some((own, others)) => own.cmp(others),
            None => self.tail.cmp(&other.tail),
        }
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// The last change of a key.
struct Entry {
    number: SeqNo,
    value: Option<Slice>,
}

impl Entry {
    fn with_key(&self, key: Slice) -> InternalValue {
        match &self.value {
            Some(value) => InternalValue::from_components(key, value.clone(), self.number, ValueType::Value),
            None => InternalValue::new_tombstone(key, self.number),
        }
    }
}

#[derive(Default)]
struct Contents {
    entries: BTreeMap<Key, Entry>,
    highest_number: Option<SeqNo>,
}

pub(in crate::fjall) struct Memtable {
    id: MemtableId,
    contents: RwLock<Contents>,
    /// See [`Memtable::size`]. It decides nothing but the time of a flush, so it is relaxed.
    size: AtomicU64,
}

impl Memtable {
    pub(super) fn new(id: MemtableId) -> Memtable {
        Memtable { id, contents: RwLock::default(), size: AtomicU64::new(0) }
    }

    pub fn id(&self) -> MemtableId {
        self.id
    }

    /// The bytes of all changes, with an estimate of their overhead. Replaced entries still count, because the sequencer has to keep
    /// their commits until the flush.
    pub fn size(&self) -> u64 {
        self.size.load(Ordering::Relaxed)
    }

    /// The sequence number of the last batch. `None` if the memtable is empty.
    pub(super) fn highest_number(&self) -> Option<SeqNo> {
        self.read().highest_number
    }

    fn read(&self) -> RwLockReadGuard<'_, Contents> {
        self.contents.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the changes of the batch with this sequence number.
    pub(super) fn insert(&self, number: SeqNo, batch: impl IntoIterator<Item = KeyChange>) {
        let mut batch = batch.into_iter().peekable();
        while batch.peek().is_some() {
            let mut bytes = 0;
            let mut contents = self.contents.write().unwrap_or_else(PoisonError::into_inner);
            assert!(contents.highest_number <= Some(number), "a change would replace a newer one");
            contents.highest_number = Some(number);
            for change in batch.by_ref().take(ENTRIES_PER_LOCK) {
                assert!(u16::try_from(change.key.len()).is_ok_and(|len| len > 0), "no table could hold this key");
                bytes += change.bytes() + size_of::<InternalValue>() as u64;
                contents.entries.insert(Key::of(&change.key), Entry { number, value: change.value });
            }
            self.size.fetch_add(bytes, Ordering::Relaxed);
        }
    }

    /// The entry of a key, which may be a removal.
    pub(super) fn get(&self, key: &[u8]) -> Option<InternalValue> {
        let wanted = Key::of(key);
        self.read().entries.get(&wanted).map(|entry| entry.with_key(Slice::new(key)))
    }

    /// All entries, in the order of their keys.
    pub fn iter(&self) -> impl Iterator<Item = InternalValue> {
        self.range((Bound::Unbounded, Bound::Unbounded), Order::Ascending)
    }

    pub(super) fn range(&self, (lower, upper): KeyBounds<'_>, order: Order) -> Range<'_> {
        let unread = Some((lower.map(Key::of), upper.map(Key::of)));
        Range { memtable: self, order, unread, read: VecDeque::new(), next_count: ENTRIES_FIRST }
    }
}

/// The entries of a range of keys.
pub(super) struct Range<'a> {
    memtable: &'a Memtable,
    order: Order,
    /// The keys after those of `read`. `None` if the range has no further entry.
    unread: Option<(Bound<Key>, Bound<Key>)>,
    read: VecDeque<InternalValue>,
    next_count: usize,
}

impl Range<'_> {
    fn read_more(&mut self) {
        let Some((lower, upper)) = self.unread.take().filter(|(lower, upper)| !is_reversed(lower, upper)) else {
            return;
        };
        let contents = self.memtable.read();
        let mut entries = self.order.arrange(contents.entries.range((lower.as_ref(), upper.as_ref())));
        self.read.extend(entries.by_ref().take(self.next_count).map(|(key, entry)| entry.with_key(key.to_slice())));
        self.unread = entries.next().map(|(next, _)| match self.order {
            Order::Ascending => (Bound::Included(next.clone()), upper),
            Order::Descending => (lower, Bound::Included(next.clone())),
        });
        self.next_count = ENTRIES_PER_LOCK.min(2 * self.next_count);
    }
}

/// Whether a range ends before it starts, at which a B-tree would panic.
fn is_reversed(lower: &Bound<Key>, upper: &Bound<Key>) -> bool {
    match (lower, upper) {
        (Bound::Excluded(lower), Bound::Excluded(upper)) => lower >= upper,
        (Bound::Included(lower) | Bound::Excluded(lower), Bound::Included(upper) | Bound::Excluded(upper)) => {
            lower > upper
        }
        _ => false,
    }
}

impl Iterator for Range<'_> {
    type Item = InternalValue;

    fn next(&mut self) -> Option<InternalValue> {
        if self.read.is_empty() {
            self.read_more();
        }
        self.read.pop_front()
    }
}

#[cfg(test)]
mod tests {
    use std::ops::RangeBounds;

    use super::*;

    /// The keys differ in their last bytes, which lie on both sides of the end of the head, and are often zeros.
    fn random_key(random: &mut fastrand::Rng) -> Vec<u8> {
        let mut key = vec![0; [1, 7, HEAD_BYTES - 2][random.usize(..3)]];
        key.extend((0..random.u8(..5)).map(|_| [0, 1, 0xff][random.usize(..3)]));
        key
    }

    fn random_bound<'k>(random: &mut fastrand::Rng, key: &'k [u8]) -> Bound<&'k [u8]> {
        [Bound::Included(key), Bound::Excluded(key), Bound::Unbounded][random.usize(..3)]
    }

    #[test]
    fn reads_equal_those_of_a_map_of_bytes() {
        let brief = |entry: InternalValue| {
            let value = (!entry.is_tombstone()).then(|| entry.value.to_vec());
            (entry.key.user_key.to_vec(), (entry.key.seqno, value))
        };
        let mut random = fastrand::Rng::with_seed(1);
        let (memtable, mut model) = (Memtable::new(1), BTreeMap::new());
        for number in 0..400 {
            let mut batch = Vec::new();
            for _ in 0..if number == 200 { 3 * ENTRIES_PER_LOCK } else { 2 } {
                let (key, value) = (random_key(&mut random), random.bool().then(|| vec![random.u8(..)]));
                batch.push(KeyChange { key: key.clone().into(), value: value.clone().map(Slice::from) });
                model.insert(key, (number, value));
            }
            memtable.insert(number, batch);
            let keys = [(); 2].map(|()| random_key(&mut random));
            assert_eq!(memtable.get(&keys[0]).map(|entry| brief(entry).1), model.get(&keys[0]).cloned());
            let bounds = (random_bound(&mut random, &keys[0]), random_bound(&mut random, &keys[1]));
            for order in [Order::Ascending, Order::Descending] {
                let expected =
                    model.clone().into_iter().filter(|(key, _)| RangeBounds::<[u8]>::contains(&bounds, &key[..]));
                let found = Vec::from_iter(memtable.range(bounds, order).map(brief));
                assert_eq!(found, Vec::from_iter(order.arrange(expected)), "{bounds:?}");
            }
        }
        assert_eq!(memtable.highest_number(), Some(399));
    }
}
