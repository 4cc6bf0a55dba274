//! Predicts the hot key of the next transaction from those before it, so that it can queue without losing first.

use seriatim_types::{ChangeId, ChangeSet};

/// Consecutive commits of one key after which the next transaction is expected to change it too.
const COMMITS_MIN: u8 = 2;

/// The change ID of the last conflict, for as long as every commit changes it. A queue without others costs nothing, so
/// it needs no expiry.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct HotKey {
    id: Option<ChangeId>,
    commits: u8,
}

impl HotKey {
    /// The queue for a first attempt.
    pub fn expected(self) -> Option<ChangeId> {
        self.id.filter(|_| self.commits >= COMMITS_MIN)
    }

    pub fn lost(&mut self, id: ChangeId) {
        if self.id != Some(id) {
            *self = HotKey { id: Some(id), commits: 0 };
        }
    }

    pub fn committed(&mut self, changes: &ChangeSet) {
        // The second case is an add to a counter that was read. Other adds must not wait for each other.
        let is_changed = |id| changes.writes.contains(id) || (changes.marks.contains(id) && changes.reads.contains(id));
        *self = match self.id.as_ref().is_some_and(is_changed) {
            true => HotKey { commits: self.commits.saturating_add(1), ..*self },
            false => HotKey::default(),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_expected_while_every_commit_changes_it() {
        let (id, mut hot) = (ChangeId::of(b"k"), HotKey::default());
        let mut add = ChangeSet::default();
        add.add(id);
        hot.lost(id);
        let write = ChangeSet::of_writes([b"k".as_slice()]);
        let expected = [&write, &write, &write, &add, &write, &write].map(|changes| {
            hot.committed(changes);
            hot.expected()
        });
        assert_eq!(expected, [None, Some(id), Some(id), None, None, None]);
    }
}
