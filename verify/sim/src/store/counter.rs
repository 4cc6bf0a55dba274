//! The counter with adds, read and folded by the rules of `seriatim-kv`.

use seriatim_core::{Snapshot, WritePointer};

use super::{ADDS, PLAIN, Store, Version};
use crate::hot_keys::HotKeyBug;

impl Store {
    /// The first step of a read. An add that a fold has removed is part of the plain version that the second finds.
    pub fn visible_adds(&self, snapshot: &Snapshot) -> Vec<Version> {
        self.versions[ADDS].iter().filter(|add| snapshot.is_visible(add.pointer)).copied().collect()
    }

    /// The second step of a read: the newest visible plain version plus the adds above it.
    pub fn sum(&self, adds: &[Version], snapshot: &Snapshot) -> i64 {
        let base = self.read(PLAIN, snapshot);
        above(base, adds).chain(&base).map(|version| version.value).sum()
    }

    /// Removes the adds of the previous fold, which is flushed by now. Then writes the sum up to `bound` as a plain version
    /// under the pointer of its newest add. Returns true if there was an add to fold.
    pub fn fold(&mut self, bound: WritePointer, snapshot: &Snapshot) -> bool {
        self.versions[ADDS].retain(|add| add.pointer > self.folded);
        let is_settled = |version: &Version| version.pointer <= bound && snapshot.is_visible(version.pointer);
        let base = self.versions[PLAIN].iter().copied().rfind(is_settled);
        let adds: Vec<Version> = above(base, &self.versions[ADDS]).copied().filter(is_settled).collect();
        let Some(newest) = adds.last().or(base.as_ref()).map(|version| version.pointer) else { return false };
        if !adds.is_empty() {
            let dropped = usize::from(HotKeyBug::FoldDropsAdd.is_injected());
            let value = adds[dropped..].iter().chain(&base).map(|version| version.value).sum();
            self.write(PLAIN, Version { pointer: newest, value });
        }
        self.folded = self.folded.max(newest);
        !adds.is_empty()
    }
}

fn above(base: Option<Version>, adds: &[Version]) -> impl Iterator<Item = &Version> {
    adds.iter().filter(move |add| base.is_none_or(|base| add.pointer > base.pointer))
}
