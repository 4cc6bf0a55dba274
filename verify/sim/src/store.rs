//! The clients' store: a few multi-version keys in memory. It never loses data.
//!
//! The store has no transactions of its own. Clients write versions under their pointers, read the newest version
//! visible in their snapshot, and remove their versions on rollback. Garbage collection relies only on the published
//! visibility bound.

mod counter;

use std::collections::BTreeMap;
use std::ops::Range;

use seriatim_core::{ChangeId, Snapshot, WritePointer};

/// A key, by its number.
pub(crate) type Key = usize;

/// Bank accounts, whose sum is constant.
pub(crate) const ACCOUNTS: Range<Key> = 0..8;
/// Counters for read-modify-write.
pub(crate) const COUNTERS: Range<Key> = 8..12;
/// Registers that get random values, singly or several at once.
pub(crate) const REGISTERS: Range<Key> = 12..20;
/// Pairs in which at least one key stays positive. Only serializable transactions write them.
pub(crate) const PAIRS: Range<Key> = 20..24;
/// Written only after the commit is known.
pub(crate) const LATE: Range<Key> = 24..28;
/// Written by LONG transactions, which skip conflict detection.
pub(crate) const BULK: Range<Key> = 28..32;
/// Like `PAIRS`, but written under snapshot isolation, so both keys may become zero.
pub(crate) const SKEWS: Range<Key> = 32..36;
/// Pairs that are written together, mostly by atomic batches.
pub(crate) const BATCHED: Range<Key> = 36..40;
/// The counter with adds: its plain versions, and its adds, each of which is a version that holds the amount.
pub(crate) const PLAIN: Key = 40;
pub(crate) const ADDS: Key = 41;
/// Total number of keys.
pub(crate) const KEYS: usize = 42;

/// The parts of a batch: writes to even keys and writes to odd keys.
pub(crate) const PARTS: [&str; 2] = ["even", "odd"];

/// Names and key ranges of the two registered stores, which are cleaned independently.
pub(crate) const STORES: [(&str, Range<Key>); 2] = [("left", 0..18), ("right", 18..KEYS)];
/// An empty store that is registered and removed at random. Pruning waits for it like for any other.
pub(crate) const SPARE: &str = "spare";

/// The initial balance of each account.
pub(crate) const DEPOSIT: i64 = 100;

/// The initial value of a key.
pub(crate) fn first_value(key: Key) -> i64 {
    match key {
        _ if ACCOUNTS.contains(&key) => DEPOSIT,
        _ if PAIRS.contains(&key) || SKEWS.contains(&key) => 1,
        _ => 0,
    }
}

pub(crate) fn change_id(key: Key) -> ChangeId {
    ChangeId::of(&[b'k', key as u8])
}

/// The change ID for the range of all registers. Writers mark it, and range readers add it to their reads.
pub(crate) fn range_id() -> ChangeId {
    ChangeId::of(b"registers")
}

/// A version and its value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Version {
    pub pointer: WritePointer,
    pub value: i64,
}

/// A write of a transaction that asked to commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Write {
    pub key: Key,
    pub version: Version,
}

/// All versions of all keys.
#[derive(Clone)]
pub(crate) struct Store {
    /// By key, sorted by pointer.
    versions: Vec<Vec<Version>>,
    /// Number of versions removed by garbage collection.
    pub collected: u64,
    /// The adds up to this pointer are part of a plain version.
    folded: WritePointer,
    /// Writes on their way from clients, by number, each with its transaction.
    in_flight: BTreeMap<u64, (WritePointer, Write)>,
    sent: u64,
}

impl Store {
    pub fn new() -> Store {
        Store {
            versions: vec![Vec::new(); KEYS],
            collected: 0,
            folded: WritePointer(0),
            in_flight: BTreeMap::new(),
            sent: 0,
        }
    }

    /// Goes back to a copy of itself. No delayed write arrives afterwards.
    pub fn restore(&mut self, backup: Store) {
        *self = Store { in_flight: BTreeMap::new(), sent: self.sent, ..backup };
    }

    /// Holds a write back, and returns its number.
    pub fn delay(&mut self, tx: WritePointer, write: Write) -> u64 {
        self.sent += 1;
        self.in_flight.insert(self.sent, (tx, write));
        self.sent
    }

    /// The delayed writes, each with its number and transaction.
    pub fn delayed(&self) -> impl Iterator<Item = (u64, WritePointer, Write)> + '_ {
        self.in_flight.iter().map(|(number, (tx, write))| (*number, *tx, *write))
    }

    pub fn take_delayed(&mut self, number: u64) -> Option<(WritePointer, Write)> {
        self.in_flight.remove(&number)
    }

    /// The newest version visible in the snapshot.
    pub fn read(&self, key: Key, snapshot: &Snapshot) -> Option<Version> {
        self.versions[key].iter().rev().find(|version| snapshot.is_visible(version.pointer)).copied()
    }

    pub fn write(&mut self, key: Key, version: Version) {
        let versions = &mut self.versions[key];
        match versions.binary_search_by_key(&version.pointer, |version| version.pointer) {
            Ok(index) => versions[index] = version,
            Err(index) => versions.insert(index, version),
        }
    }

    /// Removes a version on rollback.
    pub fn remove(&mut self, key: Key, pointer: WritePointer) {
        self.versions[key].retain(|version| version.pointer != pointer);
    }

    /// All versions of all keys.
    pub fn versions(&self) -> impl Iterator<Item = &Version> {
        self.versions.iter().flatten()
    }

    /// Removes the versions with these pointers from all keys, and the delayed writes of these transactions.
    pub fn remove_all(&mut self, pointers: &[WritePointer]) {
        self.in_flight.retain(|_, (tx, _)| !pointers.contains(tx));
        for versions in &mut self.versions {
            versions.retain(|version| !pointers.contains(&version.pointer));
        }
    }

    /// Removes a key's invalid versions at or below `bound`. Returns their number.
    pub fn clean(&mut self, key: Key, bound: WritePointer, snapshot: &Snapshot) -> u64 {
        let versions = &mut self.versions[key];
        let before = versions.len();
        versions.retain(|version| version.pointer > bound || !snapshot.invalid.contains(version.pointer));
        (before - versions.len()) as u64
    }

    /// Removes all but the newest of each key's committed versions up to `bound`. Readers at or above the bound read
    /// that version or a newer one. Adds do not supersede each other, so only a fold removes them.
    pub fn collect(&mut self, bound: WritePointer, snapshot: &Snapshot) {
        for versions in &mut self.versions[..ADDS] {
            let newest = versions.iter().rev().find(|v| v.pointer <= bound && snapshot.is_visible(v.pointer));
            let Some(newest) = newest.map(|version| version.pointer) else { continue };
            let before = versions.len();
            versions.retain(|v| v.pointer >= newest || !snapshot.is_visible(v.pointer));
            self.collected += (before - versions.len()) as u64;
        }
    }
}
