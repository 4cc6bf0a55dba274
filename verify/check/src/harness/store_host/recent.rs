//! The versions that were put last and not removed since.

use std::collections::VecDeque;
use std::sync::Mutex;

use seriatim_core::WritePointer;

use crate::harness::threads::lock;

/// Number of versions kept. At a few thousand transfers per second, of three versions each, this spans many log syncs.
pub const RECENT_MAX: usize = 1024;

/// A bounded queue of versions, oldest first.
#[derive(Default)]
pub struct Recent {
    versions: Mutex<VecDeque<(Vec<u8>, WritePointer)>>,
}

impl Recent {
    /// Notes a version after it was put.
    pub fn put(&self, row: &[u8], version: WritePointer) {
        let mut versions = lock(&self.versions);
        if versions.len() == RECENT_MAX {
            versions.pop_front();
        }
        versions.push_back((row.to_vec(), version));
    }

    /// Must be called before the version is removed from the store. Then a version that is listed here, and whose
    /// transaction had ended in an earlier snapshot, cannot be left over from a rollback.
    pub fn remove(&self, row: &[u8], version: WritePointer) {
        lock(&self.versions).retain(|(other_row, other)| *other != version || other_row != row);
    }

    /// The last `limit` ones, newest first.
    pub fn newest(&self, limit: usize) -> Vec<(Vec<u8>, WritePointer)> {
        lock(&self.versions).iter().rev().take(limit).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_keeps_the_newest_and_drops_removed_versions() {
        let recent = Recent::default();
        for n in 0..RECENT_MAX as u64 + 10 {
            recent.put(&[n as u8 % 2], WritePointer(n));
        }
        let last = RECENT_MAX as u64 + 9;
        recent.remove(&[last as u8 % 2], WritePointer(last));
        recent.remove(b"another row", WritePointer(last - 1));
        let newest = recent.newest(2);
        assert_eq!(newest.iter().map(|(_, version)| version.0).collect::<Vec<_>>(), [last - 1, last - 2]);
        assert_eq!(recent.newest(usize::MAX).len(), RECENT_MAX - 1);
    }
}
