//! Takes the owners of open transactions from the decided state to the log, and back to the decided state of the next run.

use std::ops::Range;

use super::Publisher;
use crate::owner_note::{OwnedBlock, OwnerNote};
use crate::pointer::WritePointer;
use crate::published::Published;

impl Publisher {
    /// Passes to `each` a series of notes for those of these transactions that are in the table and have a session.
    pub fn describe_owners(&self, begun: &[Range<u64>], mut each: impl FnMut(OwnerNote<'_>)) {
        let sequencer = self.sequencer();
        let mut last_label = None;
        for pointers in begun {
            let mut next = pointers.start;
            while next < pointers.end {
                let (first, owner) = (next, sequencer.table.owner(WritePointer(next)));
                next += 1;
                while next < pointers.end && sequencer.table.owner(WritePointer(next)) == owner {
                    next += 1;
                }
                let Some((session @ 1.., label)) = owner else { continue };
                if last_label.replace(label) != Some(label) {
                    let text = sequencer.label(label);
                    OwnerNote::of_label(text.as_deref().unwrap_or_default()).for_each(&mut each);
                }
                each(OwnerNote::Owner(OwnedBlock {
                    first: WritePointer(first),
                    count: (next - first) as u32,
                    session,
                }));
            }
        }
    }

    /// Gives the open transactions of earlier runs their sessions and labels. No other thread may use the sequencer yet.
    pub fn resume_owners(&mut self, published: &Published) {
        let sequencer = self.sequencer();
        for (block, label) in published.owners() {
            let label = sequencer.label_id(label);
            for tx in (block.first.0..).take(block.count as usize) {
                sequencer.table.set_owner(WritePointer(tx), block.session, label);
            }
        }
    }
}
