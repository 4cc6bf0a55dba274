//! The order of a history's keys, and the check that each scan returns its entries in that order.

use std::ops::Range;

use crate::anomaly::Kind;
use crate::findings::{Findings, member};
use crate::history::{History, Scanned};
use crate::row::KeyRange;

/// The keys of a history, sorted by their bytes. A key's *rank* is its index in that order.
pub struct KeyOrder {
    /// By rank.
    keys: Vec<u32>,
    /// By key.
    ranks: Vec<u32>,
}

impl KeyOrder {
    pub fn new(history: &History) -> KeyOrder {
        let mut keys: Vec<u32> = (0..history.keys() as u32).collect();
        keys.sort_unstable_by_key(|key| history.key(*key));
        let mut ranks = vec![0; keys.len()];
        for (rank, key) in (0..).zip(&keys) {
            ranks[*key as usize] = rank;
        }
        KeyOrder { keys, ranks }
    }

    pub(super) fn count(&self) -> usize {
        self.keys.len()
    }

    pub(super) fn rank(&self, key: u32) -> u32 {
        self.ranks[key as usize]
    }

    pub(super) fn key(&self, rank: u32) -> u32 {
        self.keys[rank as usize]
    }

    /// The ranks of the keys in a range. The end is never below the start.
    pub(super) fn ranks(&self, history: &History, range: &KeyRange) -> Range<u32> {
        let keys_below = |bound: &str| self.keys.partition_point(|key| history.key(*key) < bound) as u32;
        let start = keys_below(&range.from);
        let end = range.to.as_deref().map_or(self.keys.len() as u32, keys_below);
        start..end.max(start)
    }

    /// The ranks of the keys that a scan has passed over. A limited scan says nothing about the keys after its last entry.
    pub(super) fn covered(&self, history: &History, scan: &Scanned) -> Range<u32> {
        let Range { start, end } = self.ranks(history, &scan.range);
        if !scan.is_limited {
            return start..end;
        }
        match history.entries_of(scan).last().map(|entry| self.rank(entry.key)) {
            None => start..start,
            Some(last) if scan.is_reverse => last.clamp(start, end)..end,
            Some(last) => start..(last + 1).clamp(start, end),
        }
    }
}

/// Reports each scan with an entry that is outside its range, repeated, or out of order.
pub(super) fn check_entries(history: &History, order: &KeyOrder, findings: &mut Findings<'_>) {
    for scan in history.scans() {
        let ranks = order.ranks(history, &scan.range);
        let entries = history.entries_of(scan);
        if let Some(stray) = entries.iter().find(|entry| !ranks.contains(&order.rank(entry.key))) {
            findings.add(Kind::UnwrittenRead, &[scan.by], &[stray.key], || {
                let key = history.key(stray.key);
                format!("{}, and got {key:?}, which is outside that range", describe_scan(history, scan))
            });
        }
        let is_in_order = |first: u32, second: u32| match scan.is_reverse {
            true => order.rank(first) > order.rank(second),
            false => order.rank(first) < order.rank(second),
        };
        if let Some(pair) = entries.windows(2).find(|pair| !is_in_order(pair[0].key, pair[1].key)) {
            findings.add(Kind::UnwrittenRead, &[scan.by], &[pair[0].key, pair[1].key], || {
                let (first, second) = (history.key(pair[0].key), history.key(pair[1].key));
                format!("{}, and got {second:?} after {first:?}", describe_scan(history, scan))
            });
        }
    }
}

pub(super) fn describe(range: &KeyRange) -> String {
    match &range.to {
        Some(to) => format!("from {:?} to {to:?}", range.from),
        None => format!("from {:?} on", range.from),
    }
}

pub(super) fn describe_scan(history: &History, scan: &Scanned) -> String {
    let direction = if scan.is_reverse { " in reverse" } else { "" };
    format!("{} scanned the keys {}{direction}", member(history, scan.by), describe(&scan.range))
}
