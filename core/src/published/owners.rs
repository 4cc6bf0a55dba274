//! The sessions and labels of open transactions, as the log's owner notes give them.
//!
//! Only the next run asks for them. So the notes are just collected, and those of ended transactions are dropped now and then.
//! The end of a transaction costs nothing here.
//!
//! An image has the notes in its list of bookmarks, 16 bytes in each entry. All these entries have one name, and the last is empty.

use std::sync::Arc;

use super::Published;
use crate::encoding::{put_name, put_varint};
use crate::owner_note::{OwnedBlock, OwnerNote};
use crate::pointer::WritePointer;
use crate::store::{RegisteredStore, StoreName, own_bookmark};

/// The name of the entries in an image, after the prefix of the sequencer's own bookmarks.
const IN_IMAGE: &str = "owners";
const ENTRY_BYTES: usize = 16;
/// The blocks that are collected between two sweeps, at least.
const SWEEP_AFTER_MIN: usize = 256;

/// The owners that the log has named.
#[derive(Clone, Debug, Default)]
pub(crate) struct Owners {
    /// Each with its index in `labels`. Some have no open transaction any more.
    blocks: Vec<(OwnedBlock, usize)>,
    /// The last one is that of the next note.
    labels: Vec<Arc<str>>,
    /// The blocks that the last sweep has kept.
    kept: usize,
}

impl Published {
    /// The open transactions that have an owner, in blocks, each with its label. In the order of their pointers.
    pub fn owners(&self) -> Vec<(OwnedBlock, &str)> {
        let mut blocks: Vec<_> = self.owners.blocks.iter().collect();
        blocks.sort_unstable_by_key(|(block, _)| block.first);
        let mut owners: Vec<(OwnedBlock, &str)> = Vec::new();
        for (block, label) in blocks {
            let (session, label) = (block.session, &*self.owners.labels[*label]);
            for tx in self.open.within(pointers_of(block)) {
                match owners.last_mut() {
                    Some((last, text)) if (pointers_of(last).end, last.session, *text) == (tx.0, session, label) => {
                        last.count += 1;
                    }
                    _ => owners.push((OwnedBlock { first: tx, count: 1, session }, label)),
                }
            }
        }
        owners
    }

    pub(super) fn apply_owner_note(&mut self, note: OwnerNote<'_>) {
        // A note has the form of a removal, which prunes. Once is enough: nothing changes between the notes of a series.
        if matches!(note, OwnerNote::Label(_)) {
            self.prune();
        }
        self.owners.take(note);
        if self.owners.blocks.len() >= 2 * self.owners.kept + SWEEP_AFTER_MIN {
            self.sweep_owners();
        }
    }

    /// Drops the blocks without an open transaction, and the labels that only those have.
    fn sweep_owners(&mut self) {
        let Owners { blocks, labels, kept } = &mut self.owners;
        blocks.retain(|(block, _)| self.open.within(pointers_of(block)).next().is_some());
        let before = std::mem::take(labels);
        for (_, label) in blocks.iter_mut() {
            if labels.last() != Some(&before[*label]) {
                labels.push(Arc::clone(&before[*label]));
            }
            *label = labels.len() - 1;
        }
        labels.extend(before.last().cloned());
        *kept = blocks.len();
    }

    /// The entries for an image's list of bookmarks, and their number.
    pub(crate) fn encode_owners(&self) -> (Vec<u8>, usize) {
        let (mut notes, mut last_label) = (Vec::new(), None);
        for (block, label) in self.owners() {
            if last_label.replace(label) != Some(label) {
                OwnerNote::of_label(label).for_each(|note| note.encode(&mut notes));
            }
            OwnerNote::Owner(block).encode(&mut notes);
        }
        let (name, mut entries) = (own_bookmark(IN_IMAGE), Vec::new());
        let parts = notes.chunks(ENTRY_BYTES).chain((!notes.is_empty()).then_some(&[][..]));
        for part in parts.clone() {
            let mut bytes = [0; ENTRY_BYTES];
            bytes[..part.len()].copy_from_slice(part);
            let both = u128::from_le_bytes(bytes);
            put_name(&mut entries, &name);
            for number in [part.len() as u64, both as u64, (both >> 64) as u64] {
                put_varint(&mut entries, number);
            }
        }
        (entries, parts.count())
    }
}

impl Owners {
    fn take(&mut self, note: OwnerNote<'_>) {
        match note {
            OwnerNote::Label(text) if self.labels.last().is_some_and(|last| **last == *text) => {}
            OwnerNote::Label(text) => self.labels.push(text.into()),
            OwnerNote::MoreLabel(rest) => {
                let start = self.labels.last().map_or("", |last| &**last);
                self.labels.push([start, rest].concat().into());
            }
            OwnerNote::Owner(block) => self.blocks.extend(self.labels.len().checked_sub(1).map(|label| (block, label))),
        }
    }

    /// If an entry of an image's list of bookmarks holds a part of the notes, appends that part and returns true.
    pub(crate) fn collect_entry(name: &StoreName, entry: &RegisteredStore, notes: &mut Vec<u8>) -> bool {
        let is_part = name.is_reserved() && *name == own_bookmark(IN_IMAGE);
        if is_part {
            let both = u128::from(entry.acknowledged_ms) << 64 | u128::from(entry.registered_ms);
            notes.extend(both.to_le_bytes().into_iter().take(entry.bound.0 as usize));
        }
        is_part
    }

    /// The owners in the notes of an image; `None` if those are malformed.
    pub(crate) fn of_notes(mut notes: &[u8]) -> Option<Owners> {
        let mut owners = Owners::default();
        while !notes.is_empty() {
            owners.take(OwnerNote::take(&mut notes)?);
        }
        Some(owners)
    }
}

fn pointers_of(block: &OwnedBlock) -> std::ops::Range<u64> {
    let WritePointer(first) = block.first;
    first..first + u64::from(block.count)
}
