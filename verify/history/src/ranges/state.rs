//! The keys that exist at one point of the replay.
//!
//! A transaction without a commit number may have committed at any point after its snapshot. From that snapshot on, its
//! keys are *in doubt*, and nothing is concluded from their absence. The versions of a key commit in the order of their
//! write pointers, so the doubt ends when a transaction with a greater pointer commits the key.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::ops::Range;

use super::order::KeyOrder;

/// A value of a key.
#[derive(Clone, Copy)]
pub struct Version {
    pub writer: u32,
    pub deadline: Option<u64>,
}

pub struct State<'a> {
    order: &'a KeyOrder,
    /// By key. `None` if the key was never written, or is deleted.
    newest: Vec<Option<Version>>,
    /// The ranks of the keys that have a version. Long expired keys are left out, so that scans need not pass over them.
    listed: BTreeSet<u32>,
    /// The deadlines of listed versions, each with its key, earliest first. A later write may have replaced the version.
    deadlines: BinaryHeap<Reverse<(u64, u32)>>,
    /// By rank, the greatest write pointer of a transaction that may have changed a key in doubt.
    doubts: BTreeMap<u32, u64>,
}

impl State<'_> {
    pub fn new(order: &KeyOrder) -> State<'_> {
        let newest = vec![None; order.count()];
        State { order, newest, listed: BTreeSet::new(), deadlines: BinaryHeap::new(), doubts: BTreeMap::new() }
    }

    pub fn newest(&self, key: u32) -> Option<Version> {
        self.newest[key as usize]
    }

    /// The keys of a range that have a version and are not in doubt, in ascending order.
    pub fn certain_versions(&self, ranks: Range<u32>) -> Vec<(u32, Version)> {
        let certain = self.listed.range(ranks).filter(|rank| !self.doubts.contains_key(rank));
        let keys = certain.map(|rank| self.order.key(*rank));
        keys.map(|key| (key, self.newest(key).expect("a listed key has a version"))).collect()
    }

    /// Enters a committed write of the transaction with this write pointer. `None` deletes the key.
    pub fn write(&mut self, key: u32, pointer: u64, version: Option<Version>) {
        let rank = self.order.rank(key);
        self.newest[key as usize] = version;
        if version.is_some() {
            self.listed.insert(rank);
        } else {
            self.listed.remove(&rank);
        }
        if let Some(deadline) = version.and_then(|version| version.deadline) {
            self.deadlines.push(Reverse((deadline, key)));
        }
        if self.doubts.get(&rank).is_some_and(|doubted| *doubted < pointer) {
            self.doubts.remove(&rank);
        }
    }

    /// Removes all keys of a range, and returns those that were not in doubt.
    pub fn clear(&mut self, ranks: Range<u32>) -> Vec<u32> {
        let certain = self.certain_versions(ranks.clone());
        for rank in Vec::from_iter(self.listed.range(ranks).copied()) {
            self.listed.remove(&rank);
            self.newest[self.order.key(rank) as usize] = None;
        }
        certain.into_iter().map(|(key, _)| key).collect()
    }

    /// Stops listing the versions that have expired for every transaction from this time on.
    pub fn forget_expired_before(&mut self, time: u64) {
        while let Some(&Reverse((deadline, key))) = self.deadlines.peek()
            && deadline < time
        {
            self.deadlines.pop();
            if self.newest(key).is_some_and(|version| version.deadline == Some(deadline)) {
                self.listed.remove(&self.order.rank(key));
            }
        }
    }

    pub fn is_in_doubt(&self, key: u32) -> bool {
        self.doubts.contains_key(&self.order.rank(key))
    }

    pub fn has_doubt_in(&self, ranks: Range<u32>) -> bool {
        self.doubts.range(ranks).next().is_some()
    }

    /// Notes that the transaction with this write pointer may have changed a key.
    pub fn doubt(&mut self, key: u32, pointer: u64) {
        let doubted = self.doubts.entry(self.order.rank(key)).or_default();
        *doubted = pointer.max(*doubted);
    }

    /// Notes that the transaction with this write pointer deletes those keys in doubt that exist in a range.
    pub fn prolong_doubts(&mut self, ranks: Range<u32>, pointer: u64) {
        for (_, doubted) in self.doubts.range_mut(ranks) {
            *doubted = pointer.max(*doubted);
        }
    }

    /// Notes that the keys of a range may be removed at any later point, whichever transaction has written them.
    pub fn doubt_for_ever(&mut self, ranks: Range<u32>) {
        self.doubts.extend(ranks.map(|rank| (rank, u64::MAX)));
    }
}
