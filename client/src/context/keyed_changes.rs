//! Collects the keys that participants changed: hashes for the sequencer, and the keys for conflict messages.

use rustc_hash::FxHashSet;
use seriatim_types::{CHANGE_IDS_MAX, ChangeId, ChangeSet, CommitError, Isolation};

use crate::error::Error;

/// The default size limit for the keys of one commit: 64 MiB.
pub const KEY_BYTES_MAX_DEFAULT: u64 = 64 << 20;

/// How a transaction touched a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    /// The transaction wrote the key.
    Written,
    /// The transaction is serializable and read the key.
    Read,
}

/// Collects the keys of one commit from its participants. The sequencer gets their hashes; the keys stay here, so that a
/// conflict can name its key.
///
/// All participants share one key space, so keys of different tables must differ, as those of a [`Cell`](crate::Cell)
/// do. A key may be reported more than once.
#[derive(Debug)]
pub struct KeyedChanges {
    isolation: Isolation,
    ids: ChangeSet,
    /// All keys, concatenated. `keys` has their end offsets.
    bytes: Vec<u8>,
    keys: Vec<Key>,
    /// The counters that were added to.
    added: Vec<ChangeId>,
    /// Index of the participant that is reporting.
    participant: usize,
    /// The number of IDs over the limit.
    left_out: u64,
    /// Total size of the reported keys, including those over the limit.
    key_bytes: u64,
    key_bytes_max: u64,
}

#[derive(Clone, Copy, Debug)]
struct Key {
    id: ChangeId,
    end: usize,
    participant: usize,
    access: Access,
}

/// The reported key of a change ID.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Found<'k> {
    pub key: &'k [u8],
    pub participant: usize,
    pub access: Access,
}

impl KeyedChanges {
    /// An empty collection, with the size limit [`KEY_BYTES_MAX_DEFAULT`].
    pub fn new(isolation: Isolation) -> KeyedChanges {
        KeyedChanges {
            isolation,
            ids: ChangeSet::default(),
            bytes: Vec::new(),
            keys: Vec::new(),
            added: Vec::new(),
            participant: 0,
            left_out: 0,
            key_bytes: 0,
            key_bytes_max: KEY_BYTES_MAX_DEFAULT,
        }
    }

    /// Sets the size limit for all keys, including duplicates.
    #[must_use]
    pub fn with_key_bytes_max(self, key_bytes_max: u64) -> KeyedChanges {
        KeyedChanges { key_bytes_max, ..self }
    }

    /// Reports a written key. It conflicts with concurrent writes, and with reads of serializable transactions.
    pub fn write(&mut self, key: &[u8]) {
        if self.admit(key) {
            let id = ChangeId::of(key);
            self.ids.writes.push(id);
            self.remember(id, key, Access::Written);
        }
    }

    /// As [`write`](KeyedChanges::write), by hash. A conflict on it names no key.
    pub fn write_id(&mut self, id: ChangeId) {
        if self.admit(&[]) {
            self.ids.writes.push(id);
        }
    }

    /// Reports an add to a counter. It conflicts with concurrent writes of the key, but not with other adds. Every writer of a
    /// counter must call [`check_adds`](KeyedChanges::check_adds). A LONG transaction reports nothing, and so must not add.
    ///
    /// If the key is also reported as written, or as read by a serializable transaction, it conflicts with other adds too.
    pub fn add(&mut self, key: &[u8]) {
        if self.admit(key) && self.admit(&[]) {
            let id = ChangeId::of(key);
            self.ids.add(id);
            self.added.push(id);
            self.remember(id, key, Access::Written);
        }
    }

    /// Makes the commit conflict with concurrent adds to a counter. Call it beside [`write`](KeyedChanges::write), beside an
    /// [`add`](KeyedChanges::add) to a counter that the transaction has read, and beside a serializable
    /// [`read`](KeyedChanges::read).
    pub fn check_adds(&mut self, key: &[u8]) {
        if self.admit(key) {
            let id = ChangeId::of(key);
            self.ids.check_adds(id);
            self.remember(id.adds(), key, Access::Read);
        }
    }

    /// Reports a read of a key, or of the range behind a [mark](KeyedChanges::mark). Ignored unless the transaction is
    /// serializable.
    pub fn read(&mut self, key: &[u8]) {
        if self.wants_reads() && self.admit(key) {
            let id = ChangeId::of(key);
            self.ids.reads.push(id);
            self.remember(id, key, Access::Read);
        }
    }

    /// Reports a range that contains a written key, such as a prefix or a table. A mark conflicts with reads of that
    /// range, never with writes. Ignored unless the transaction is serializable.
    pub fn mark(&mut self, key: &[u8]) {
        if self.wants_reads() && self.admit(key) {
            self.ids.marks.push(ChangeId::of(key));
        }
    }

    /// True if the transaction is serializable: reads and marks count.
    pub fn wants_reads(&self) -> bool {
        self.isolation == Isolation::Serializable
    }

    /// The change set for the sequencer, sorted and without duplicates.
    ///
    /// # Errors
    /// [`CommitError::ChangeSetTooLarge`] if there are too many IDs, [`Error::KeysTooLarge`] if the keys exceed the
    /// size limit.
    pub fn to_change_set(&self) -> Result<ChangeSet, Error> {
        let max = CHANGE_IDS_MAX as u64;
        if self.left_out > 0 {
            return Err(CommitError::ChangeSetTooLarge { len: max + self.left_out, max }.into());
        }
        let (bytes, max) = (self.key_bytes, self.key_bytes_max);
        if bytes > max {
            return Err(Error::KeysTooLarge { bytes, max });
        }
        let mut once = self.ids.clone();
        if !self.added.is_empty() {
            let read = self.keys.iter().filter(|key| key.access == Access::Read).map(|key| key.id);
            let used: FxHashSet<ChangeId> = read.chain(self.ids.writes.iter().copied()).collect();
            self.added.iter().filter(|id| used.contains(id)).for_each(|id| once.check_adds(*id));
        }
        for ids in [&mut once.writes, &mut once.reads, &mut once.marks] {
            ids.sort_unstable();
            ids.dedup();
        }
        Ok(once)
    }

    /// The reported key behind the change ID of a conflict, for programs that commit
    /// [`to_change_set`](KeyedChanges::to_change_set) themselves.
    pub fn key_of(&self, id: ChangeId) -> Option<&[u8]> {
        self.find(id).map(|found| found.key)
    }

    /// Sets the index of the participant whose keys follow.
    pub(crate) fn set_participant(&mut self, participant: usize) {
        self.participant = participant;
    }

    /// The reported key with this hash.
    pub(crate) fn find(&self, id: ChangeId) -> Option<Found<'_>> {
        let place = |id| self.keys.iter().position(|key| key.id == id);
        let at = place(id).or_else(|| place(*self.added.iter().find(|counter| counter.adds() == id)?))?;
        let start = at.checked_sub(1).map_or(0, |before| self.keys[before].end);
        let Key { end, participant, access, .. } = self.keys[at];
        Some(Found { key: &self.bytes[start..end], participant, access })
    }

    fn remember(&mut self, id: ChangeId, key: &[u8], access: Access) {
        self.bytes.extend_from_slice(key);
        self.keys.push(Key { id, end: self.bytes.len(), participant: self.participant, access });
    }

    /// Counts a key against both limits. Returns false if it exceeds one.
    fn admit(&mut self, key: &[u8]) -> bool {
        let fits = self.ids.len() < CHANGE_IDS_MAX;
        self.left_out += u64::from(!fits);
        self.key_bytes += key.len() as u64;
        fits && self.key_bytes <= self.key_bytes_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reported(isolation: Isolation) -> KeyedChanges {
        let mut changes = KeyedChanges::new(isolation);
        changes.write(b"b");
        changes.set_participant(1);
        for key in [b"a", b"b", b"b"] {
            changes.write(key);
        }
        changes.read(b"r");
        changes.mark(b"m");
        changes
    }

    fn ids(keys: &[&[u8]]) -> Vec<ChangeId> {
        let mut ids: Vec<ChangeId> = keys.iter().map(|key| ChangeId::of(key)).collect();
        ids.sort();
        ids
    }

    #[test]
    fn reads_and_marks_are_sent_only_if_serializable() {
        let snapshot = reported(Isolation::Snapshot).to_change_set().unwrap();
        assert_eq!(snapshot.writes.to_vec(), ids(&[b"a", b"b"]), "every id once, in order");
        assert!(snapshot.reads.is_empty() && snapshot.marks.is_empty());
        let serializable = reported(Isolation::Serializable).to_change_set().unwrap();
        assert_eq!(serializable.writes, snapshot.writes);
        assert_eq!(serializable.reads.to_vec(), ids(&[b"r"]));
        assert_eq!(serializable.marks.to_vec(), ids(&[b"m"]));
    }

    #[test]
    fn change_id_maps_to_key_and_participant() {
        let mut changes = reported(Isolation::Serializable);
        changes.write_id(ChangeId(7));
        let found = |key: &[u8]| changes.find(ChangeId::of(key)).map(|f| (f.key.to_vec(), f.participant, f.access));
        assert_eq!(found(b"b"), Some((b"b".to_vec(), 0, Access::Written)));
        assert_eq!(found(b"a"), Some((b"a".to_vec(), 1, Access::Written)));
        assert_eq!(found(b"r"), Some((b"r".to_vec(), 1, Access::Read)));
        assert_eq!(found(b"m"), None, "a mark is never what a conflict is about");
        assert_eq!(changes.find(ChangeId(7)), None);
        changes.check_adds(b"counter");
        assert_eq!(changes.key_of(ChangeId::of(b"counter").adds()), Some(b"counter".as_slice()));
    }

    #[test]
    fn add_checks_other_adds_if_key_is_read_or_written() {
        let mut changes = KeyedChanges::new(Isolation::Serializable);
        let keys = [b"plain".as_slice(), b"read", b"written"];
        changes.read(b"read");
        keys.iter().for_each(|key| changes.add(key));
        changes.write(b"written");
        let reads = changes.to_change_set().unwrap().reads;
        assert_eq!(keys.map(|key| reads.contains(&ChangeId::of(key).adds())), [false, true, true]);
        assert_eq!(changes.key_of(ChangeId::of(b"read").adds()), Some(b"read".as_slice()));
    }

    #[test]
    fn ids_over_the_limit_are_counted_but_not_kept() {
        let mut changes = KeyedChanges::new(Isolation::Snapshot);
        let max = CHANGE_IDS_MAX as u64;
        (0..max).for_each(|id| changes.write_id(ChangeId(id)));
        assert_eq!(changes.to_change_set().unwrap().len(), CHANGE_IDS_MAX);
        (0..3).for_each(|_| changes.write(b"one more"));
        let expected = CommitError::ChangeSetTooLarge { len: max + 3, max };
        assert!(matches!(changes.to_change_set(), Err(Error::Commit(error)) if error == expected));
        assert!(changes.bytes.is_empty());
    }

    #[test]
    fn key_size_limit_is_inclusive_and_counts_duplicates() {
        for isolation in [Isolation::Snapshot, Isolation::Serializable] {
            let mut changes = KeyedChanges::new(isolation).with_key_bytes_max(2048);
            // A duplicate counts twice. A hash without a key does not count.
            (0..4).for_each(|n| changes.write(&[n; 256]));
            (0..2).for_each(|_| changes.write(&[9; 256]));
            changes.read(&[1; 256]);
            changes.mark(&[2; 256]);
            if isolation == Isolation::Snapshot {
                // Neither of those has counted.
                (0..2).for_each(|n| changes.write(&[n; 256]));
            }
            changes.write_id(ChangeId(7));
            assert!(changes.to_change_set().is_ok(), "2048 bytes under {isolation:?}");
            changes.write(b"1");
            changes.write(b"and one more");
            let (reported, kept) = (2048 + 1 + 12, changes.bytes.len());
            assert!(
                matches!(changes.to_change_set(), Err(Error::KeysTooLarge { bytes, max: 2048 }) if bytes == reported),
                "under {isolation:?}"
            );
            assert!(kept <= 2048, "what is too much is counted and not kept");
        }
    }
}
