//! Change sets: the hashes of the keys that a transaction read and wrote.

use std::ops::Range;
use std::sync::Arc;

use smallvec::SmallVec;
use xxhash_rust::xxh3::Xxh3Default;

/// 64-bit hash of a key that a transaction wrote or read: xxh3-64 with seed 0.
///
/// The client hashes, so the sequencer never sees keys. Two keys with one hash make a false conflict, never a
/// missed one; the chance is 1 in 2^64 for a pair.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
#[repr(transparent)]
pub struct ChangeId(pub u64);

impl ChangeId {
    /// The change ID of a key's bytes. Put the table's name into the bytes where tables share a sequencer.
    #[inline]
    pub fn of(key: &[u8]) -> ChangeId {
        ChangeId(xxhash_rust::xxh3::xxh3_64(key))
    }

    /// The change ID that stands for the [adds](ChangeSet::add) to this key: the hash of its 8 little-endian bytes and `+`.
    pub fn adds(self) -> ChangeId {
        let mut bytes = [b'+'; 9];
        bytes[..8].copy_from_slice(&self.0.to_le_bytes());
        ChangeId::of(&bytes)
    }
}

/// A list of change IDs; up to eight need no allocation.
pub type ChangeIds = SmallVec<ChangeId, 8>;

/// Maximum number of change IDs in one change set, all lists together: 2^20.
pub const CHANGE_IDS_MAX: usize = 1 << 20;

/// Number of change IDs from which a change set causes a warning: 2^16.
pub const CHANGE_IDS_WARN: usize = 1 << 16;

/// The change IDs that a transaction submits with its commit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChangeSet {
    /// Written keys: checked against commits after the snapshot, and stored for the checks of other transactions.
    pub writes: ChangeIds,
    /// Keys that a serializable transaction read: checked, not stored.
    pub reads: ChangeIds,
    /// Prefixes of the written keys, for readers of ranges: stored, not checked.
    pub marks: ChangeIds,
}

impl ChangeSet {
    /// A change set of written keys alone, which is what snapshot isolation needs.
    pub fn of_writes<'k>(keys: impl IntoIterator<Item = &'k [u8]>) -> ChangeSet {
        ChangeSet { writes: keys.into_iter().map(ChangeId::of).collect(), ..ChangeSet::default() }
    }

    /// Reports an add to a counter. Adds do not conflict with each other. They conflict with every write of the key, provided
    /// that its writer calls [`ChangeSet::check_adds`].
    pub fn add(&mut self, key: ChangeId) {
        self.reads.push(key);
        self.marks.push(key.adds());
    }

    /// Makes the commit conflict with concurrent adds to a counter. Call it for a write of the counter, for an add to one that
    /// the transaction has read, and for a serializable read.
    pub fn check_adds(&mut self, key: ChangeId) {
        self.reads.push(key.adds());
    }

    /// Whether two transactions with this set would conflict over a key's ID, or over the adds to that key.
    #[doc(hidden)]
    pub fn contends_for(&self, id: ChangeId) -> bool {
        let is_read_and_marked = |id| self.marks.contains(&id) && self.reads.contains(&id);
        self.writes.contains(&id) || is_read_and_marked(id) || is_read_and_marked(id.adds())
    }

    /// Whether the set reads an ID, and neither changes nor contends for that ID.
    #[doc(hidden)]
    pub fn only_reads(&self, id: ChangeId) -> bool {
        let is_read = self.reads.contains(&id) || self.reads.contains(&id.adds());
        is_read && !self.contends_for(id)
    }

    /// Number of IDs in all lists, duplicates counted.
    #[inline]
    pub fn len(&self) -> usize {
        self.writes.len() + self.reads.len() + self.marks.len()
    }

    /// The digest that identifies the set in a two-step commit: XXH3-64, seed 0, over writes, reads and marks. Each
    /// list is encoded as its length followed by its IDs in order, all as 8 little-endian bytes.
    pub fn digest(&self) -> u64 {
        /// IDs that are hashed at once, so that a large set is not copied whole.
        const CHUNK: usize = 1024;
        /// A set of at most this many words, lengths included, is hashed in one call and without allocation.
        const SMALL: usize = 32;
        if self.len() + 3 <= SMALL {
            let (mut words, mut len) = ([[0; 8]; SMALL], 0);
            for list in [&self.writes, &self.reads, &self.marks] {
                words[len] = (list.len() as u64).to_le_bytes();
                words[len + 1..].iter_mut().zip(list).for_each(|(word, id)| *word = id.0.to_le_bytes());
                len += 1 + list.len();
            }
            return xxhash_rust::xxh3::xxh3_64(words[..len].as_flattened());
        }
        let (mut hasher, mut bytes) = (Xxh3Default::new(), Vec::with_capacity(8 * self.len().min(CHUNK)));
        for list in [&self.writes, &self.reads, &self.marks] {
            hasher.update(&(list.len() as u64).to_le_bytes());
            for ids in list.chunks(CHUNK) {
                bytes.clear();
                bytes.extend(ids.iter().flat_map(|id| id.0.to_le_bytes()));
                hasher.update(&bytes);
            }
        }
        hasher.digest()
    }

    /// The IDs that later commits are checked against.
    #[inline]
    #[doc(hidden)]
    pub fn stored(&self) -> ChangeIds {
        match self.marks.is_empty() {
            true => self.writes.clone(),
            false => self.writes.iter().chain(&self.marks).copied().collect(),
        }
    }

    /// Replaces the contents with a range of `other`, whose IDs are numbered across writes, reads and marks.
    #[doc(hidden)]
    pub fn copy_range(&mut self, other: &ChangeSet, mut range: Range<usize>) {
        let lists =
            [(&mut self.writes, &other.writes), (&mut self.reads, &other.reads), (&mut self.marks, &other.marks)];
        for (to, from) in lists {
            to.clear();
            to.extend(&from[range.start.min(from.len())..range.end.min(from.len())]);
            range = range.start.saturating_sub(from.len())..range.end.saturating_sub(from.len());
        }
    }

    /// True if the set has no IDs. Such a commit never conflicts.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// The changes of a commit.
#[derive(Clone, Copy, Debug)]
pub enum Changes<'c> {
    /// A one-step commit, which carries its change set.
    Given(&'c ChangeSet),
    /// The second step of a two-step commit: the [digest](ChangeSet::digest) of a set that passed a check.
    Checked(u64),
}

/// The arguments of a commit.
#[derive(Clone, Copy, Debug)]
pub struct Submission<'c> {
    /// The change set, or its digest.
    pub changes: Changes<'c>,
    /// Number of checkpoints that the client knows of. It must equal the sequencer's count.
    pub checkpoints: u32,
}

impl<'c> From<&'c ChangeSet> for Submission<'c> {
    /// A one-step commit of a transaction without checkpoints.
    fn from(changes: &'c ChangeSet) -> Submission<'c> {
        Submission { changes: Changes::Given(changes), checkpoints: 0 }
    }
}

/// A change ID that transactions lose conflicts over.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HotId {
    /// The hash of a key. To identify the key, compare it with [`ChangeId::of`] for each candidate.
    pub id: ChangeId,
    /// Upper bound on the recorded conflicts, halved every ten minutes.
    pub conflicts: u64,
    /// Maximum amount by which `conflicts` is too high.
    pub overestimate: u64,
    /// The label of the last winner, if it was retained.
    pub label: Option<Arc<str>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_depends_on_list_and_order() {
        let ids = |ids: &[u64]| ids.iter().copied().map(ChangeId).collect();
        let set = |writes: &[u64], reads: &[u64], marks: &[u64]| {
            ChangeSet { writes: ids(writes), reads: ids(reads), marks: ids(marks) }.digest()
        };
        let digests = [set(&[], &[], &[]), set(&[1, 2], &[], &[]), set(&[2, 1], &[], &[]), set(&[1], &[2], &[])];
        for (at, digest) in digests.iter().enumerate() {
            assert!(!digests[..at].contains(digest), "{at}");
        }
        // Three lengths of zero: 24 zero bytes.
        assert_eq!(digests[0], xxhash_rust::xxh3::xxh3_64(&[0; 24]));
        let many: Vec<u64> = (0..3_000).collect();
        let bytes: Vec<u8> = [&[3_000], &many[..], &[0, 0]].concat().into_iter().flat_map(u64::to_le_bytes).collect();
        assert_eq!(set(&many, &[], &[]), xxhash_rust::xxh3::xxh3_64(&bytes));
        // Both sides of the limit for small sets.
        for len in 0..40 {
            let words = [&[len as u64], &many[..len], &[1, 7, 2, 8, 9]].concat();
            let bytes: Vec<u8> = words.into_iter().flat_map(u64::to_le_bytes).collect();
            assert_eq!(set(&many[..len], &[7], &[8, 9]), xxhash_rust::xxh3::xxh3_64(&bytes), "{len} writes");
        }
    }

    #[test]
    fn id_of_adds_is_that_of_the_protocol() {
        assert_eq!(ChangeId::of(b"a").adds(), ChangeId(0xfd15_8021_ad6f_d4b7));
    }

    #[test]
    fn a_change_id_is_xxh3_64_of_the_key() {
        // Reference values of XXH3_64bits with seed 0.
        assert_eq!(ChangeId::of(b""), ChangeId(0x2d06_8005_38d3_94c2));
        assert_eq!(ChangeId::of(b"a"), ChangeId(0xe6c6_32b6_1e96_4e1f));
    }
}
