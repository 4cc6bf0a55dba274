//! A queue that finds its newest item with a given hash. The mirror keeps its writes in one, and the cache its counters.
//!
//! Both are far larger than the processor's cache, and a miss costs more than all other work on a row. So unlike a general hash map,
//! this queue lets a caller [prefetch](HashedQueue::prefetch_index) for many rows before it works on the first, and their misses overlap.
//!
//! Items are numbered in the order of their arrival. The *index* maps a hash to a number, within one cache line. Dropping the oldest
//! item does not touch the index: a number below that of the first item marks a free place.

use std::collections::VecDeque;
use std::mem;

use rustc_hash::FxHashMap;
use seriatim_core::prefetch;

use super::row_hash::RowHash;

/// The items lie in chunks of this many, so that the queue grows without copying, and frees memory as it shrinks.
const CHUNK_ITEMS: usize = 256;
const PLACES: usize = 8;
/// The index doubles when it has more than one overflowing hash for this many buckets. About half of its places are then taken.
const BUCKETS_PER_OVERFLOW: usize = 8;

/// One cache line of the index. A place that was never used has the hash 0.
#[derive(Clone, Copy, Default)]
#[repr(align(64))]
struct Bucket {
    hashes: [u32; PLACES],
    numbers: [u32; PLACES],
}

impl Bucket {
    /// The first place that `is_wanted` accepts. All places are tested, because a mispredicted branch costs more.
    #[inline]
    fn place_where(&self, is_wanted: impl Fn(u32, u32) -> bool) -> Option<usize> {
        let bit = |place: usize| u32::from(is_wanted(self.hashes[place], self.numbers[place])) << place;
        let wanted = (0..PLACES).fold(0, |bits, place| bits | bit(place));
        (wanted != 0).then_some(wanted.trailing_zeros() as usize)
    }
}

/// The numbers of the items in the queue.
#[derive(Clone, Copy, Default)]
struct Numbers {
    first: usize,
    count: usize,
}

impl Numbers {
    /// The number with these lowest 32 bits, if its item is in the queue.
    #[inline]
    fn widen(self, low_bits: u32) -> Option<usize> {
        let offset = low_bits.wrapping_sub(self.first as u32) as usize;
        (offset < self.count).then(|| self.first + offset)
    }
}

/// The index has only 32 bits of each number. So after 2³² further items, a hash may lead to an item that has another hash.
/// Callers compare the rows anyway.
pub(crate) struct HashedQueue<T> {
    /// The first chunk starts with the multiple of [`CHUNK_ITEMS`] at or below the first number.
    chunks: VecDeque<Vec<T>>,
    numbers: Numbers,
    /// Their count is a power of two.
    buckets: Vec<Bucket>,
    /// The hashes that have found their bucket full. No hash is both here and in a bucket.
    overflow: FxHashMap<u32, u32>,
}

impl<T> Default for HashedQueue<T> {
    fn default() -> HashedQueue<T> {
        let buckets = vec![Bucket::default()];
        HashedQueue { chunks: VecDeque::new(), numbers: Numbers::default(), buckets, overflow: FxHashMap::default() }
    }
}

impl<T: Default> HashedQueue<T> {
    /// An estimate of the memory that an item takes, with its part of the index.
    pub const ITEM_BYTES: usize = size_of::<T>() + 3 * size_of::<Bucket>() / PLACES;

    pub fn len(&self) -> usize {
        self.numbers.count
    }

    /// The number of the oldest item.
    pub fn first(&self) -> usize {
        self.numbers.first
    }

    /// The number that the next item gets.
    pub fn end(&self) -> usize {
        self.numbers.first + self.numbers.count
    }

    #[inline]
    fn chunk_of(&self, number: usize) -> Option<usize> {
        (self.first()..self.end()).contains(&number).then(|| number / CHUNK_ITEMS - self.first() / CHUNK_ITEMS)
    }

    /// The item with this number, unless it has been dropped.
    #[inline]
    pub fn get(&self, number: usize) -> Option<&T> {
        Some(&self.chunks[self.chunk_of(number)?][number % CHUNK_ITEMS])
    }

    #[inline]
    pub fn get_mut(&mut self, number: usize) -> Option<&mut T> {
        let chunk = self.chunk_of(number)?;
        Some(&mut self.chunks[chunk][number % CHUNK_ITEMS])
    }

    /// A counter's own row and its adds get the same bucket.
    #[inline]
    fn bucket_of(&self, hash: u32) -> usize {
        (hash as usize >> 1) & (self.buckets.len() - 1)
    }

    /// Starts to load the memory that a search for this hash, or a push, will need.
    #[inline]
    pub fn prefetch_index(&self, RowHash(hash): RowHash) {
        prefetch(&self.buckets[self.bucket_of(hash)]);
    }

    /// The number of the newest item with this hash.
    #[inline]
    pub fn newest(&self, RowHash(hash): RowHash) -> Option<usize> {
        let bucket = &self.buckets[self.bucket_of(hash)];
        let low_bits = match bucket.place_where(|other, _| other == hash) {
            Some(place) => bucket.numbers[place],
            None => *self.overflow.get(&hash)?,
        };
        self.numbers.widen(low_bits)
    }

    /// Appends an item. `item_after` makes it from the number of the previous item with this hash.
    #[inline]
    pub fn push_back(&mut self, RowHash(hash): RowHash, item_after: impl FnOnce(Option<usize>) -> T) {
        let (number, before) = (self.end(), self.numbers);
        assert!(u32::try_from(before.count + 1).is_ok(), "the index could not tell the items apart");
        self.numbers.count += 1;
        let previous = self.enter(hash, number as u32).and_then(|low_bits| before.widen(low_bits));
        if number.is_multiple_of(CHUNK_ITEMS) {
            self.chunks.push_back(Vec::with_capacity(CHUNK_ITEMS));
        }
        self.chunks.back_mut().expect("a chunk stays until it is full").push(item_after(previous));
        if self.overflow.len() > 2 * self.buckets.len() / BUCKETS_PER_OVERFLOW {
            self.reduce_overflow();
        }
    }

    /// Enters a number into the index, and returns the number that the hash had before.
    #[inline]
    fn enter(&mut self, hash: u32, number: u32) -> Option<u32> {
        let (numbers, at) = (self.numbers, self.bucket_of(hash));
        let bucket = &mut self.buckets[at];
        if let Some(place) = bucket.place_where(|other, _| other == hash) {
            return Some(mem::replace(&mut bucket.numbers[place], number));
        }
        let Some(free) = bucket.place_where(|other, number| (other == 0) | numbers.widen(number).is_none()) else {
            return self.overflow.insert(hash, number);
        };
        (bucket.hashes[free], bucket.numbers[free]) = (hash, number);
        self.overflow.remove(&hash)
    }

    /// Forgets the overflowing hashes of dropped items, and doubles the index if too many remain.
    #[cold]
    fn reduce_overflow(&mut self) {
        let numbers = self.numbers;
        self.overflow.retain(|_, number| numbers.widen(*number).is_some());
        if self.overflow.len() <= self.buckets.len() / BUCKETS_PER_OVERFLOW {
            return;
        }
        let doubled = vec![Bucket::default(); 2 * self.buckets.len()];
        let (buckets, overflow) = (mem::replace(&mut self.buckets, doubled), mem::take(&mut self.overflow));
        let places = buckets.into_iter().flat_map(|bucket| bucket.hashes.into_iter().zip(bucket.numbers));
        for (hash, number) in places.chain(overflow) {
            if hash != 0 && numbers.widen(number).is_some() {
                self.enter(hash, number);
            }
        }
    }

    /// Takes the oldest item out.
    pub fn pop_front(&mut self) -> Option<T> {
        let item = mem::take(self.get_mut(self.first())?);
        self.drop_front(1);
        Some(item)
    }

    /// Drops the oldest items without reading them.
    pub fn drop_front(&mut self, count: usize) {
        let Numbers { first, count: all } = self.numbers;
        self.numbers = Numbers { first: first + count, count: all.checked_sub(count).expect("the queue has as many") };
        for _ in first / CHUNK_ITEMS..(first + count) / CHUNK_ITEMS {
            self.chunks.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_finds_what_a_search_of_all_items_finds() {
        let mut random = fastrand::Rng::with_seed(1);
        // The numbers pass 2³² on the way.
        let first = (1 << 32) - 8 * CHUNK_ITEMS;
        let mut queue = HashedQueue { numbers: Numbers { first, count: 0 }, ..HashedQueue::default() };
        let mut model = VecDeque::new();
        let mut had_overflow = false;
        for step in 0..6_000 {
            let [hash, other] = [(); 2].map(|()| RowHash(random.u32(1..600).wrapping_mul(0x9e37_79b9) >> 12 | 2));
            let newest = |model: &VecDeque<u32>, first, RowHash(hash)| {
                model.iter().rposition(|item| *item == hash).map(|at| first + at)
            };
            let expected = newest(&model, queue.first(), hash);
            queue.push_back(hash, |previous| {
                assert_eq!(previous, expected, "step {step}");
                hash.0
            });
            model.push_back(hash.0);
            if model.len() > step / 10 {
                assert_eq!(queue.pop_front(), model.pop_front());
            }
            if step % 2_000 == 1_999 {
                queue.drop_front(model.drain(..model.len() / 2).len());
            }
            assert_eq!(queue.newest(other), newest(&model, queue.first(), other), "step {step}");
            had_overflow |= !queue.overflow.is_empty();
        }
        assert!((queue.first()..queue.end()).map(|number| queue.get(number).unwrap()).eq(&model));
        assert!(had_overflow && queue.buckets.len() <= model.len(), "{}", queue.buckets.len());
        queue.drop_front(model.len());
        assert!(queue.chunks.len() <= 1 && queue.pop_front().is_none());
    }
}
