//! What a caller gets in place of a write pointer that it must not use.

use std::collections::BTreeSet;

use seriatim_types::WritePointer;

/// Pointers follow the clock, and reach this bit in the year 2116. The next one is the sign in a store's column.
pub(crate) const WITHHELD: u64 = 1 << 62;
const UNREMOVED_MAX: usize = 4096;

/// What stands for the write pointer of an ended transaction: a version that no snapshot sees.
pub(crate) fn withheld(tx: WritePointer) -> WritePointer {
    if tx.0 < WITHHELD { WritePointer(tx.0 | WITHHELD) } else { WritePointer::MAX }
}

/// The transactions that may have written, and whose pointer was then withheld.
#[derive(Debug, Default)]
pub(crate) struct Unremoved {
    newest: BTreeSet<WritePointer>,
    /// Bounds the memory: all transactions up to this one count.
    floor: Option<WritePointer>,
}

impl Unremoved {
    pub fn add(&mut self, tx: WritePointer) {
        self.newest.insert(tx);
        if self.newest.len() > UNREMOVED_MAX {
            self.floor = self.floor.max(self.newest.pop_first());
        }
    }

    pub fn contains(&self, tx: WritePointer) -> bool {
        Some(tx) <= self.floor || self.newest.contains(&tx)
    }
}
