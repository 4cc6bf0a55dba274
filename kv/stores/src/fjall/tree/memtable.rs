//! What a flush writes of a memtable, and the room that this takes.

use lsm_tree::{InternalValue, Memtable, MemtableId};

use super::super::new_table::TableSize;

/// The newest entry of each key, in the order of the keys.
pub(super) fn newest_entries(memtable: &Memtable) -> impl Iterator<Item = InternalValue> {
    let mut last_key = None;
    // A memtable yields the newest entry of a key first.
    memtable.iter().filter(move |entry| {
        let key = &entry.key.user_key;
        last_key.replace(key.clone()).is_none_or(|last_key| last_key != *key)
    })
}

/// Remembers the size of the sealed memtable's table. A flush that lacks room asks for that size again and again.
#[derive(Default)]
pub(super) struct FlushSize(Option<(MemtableId, u64)>);

impl FlushSize {
    pub fn fits(&mut self, sealed: &Memtable, room_bytes: u64) -> bool {
        // A memtable's size includes its overwritten values, which may be nearly all of an old store's journal.
        sealed.size() <= room_bytes || self.measure(sealed) <= room_bytes
    }

    fn measure(&mut self, sealed: &Memtable) -> u64 {
        if let Some((_, bytes)) = self.0.filter(|(id, _)| *id == sealed.id()) {
            return bytes;
        }
        let mut size = TableSize::default();
        newest_entries(sealed).for_each(|entry| size.add(&entry));
        self.0 = Some((sealed.id(), size.bytes()));
        size.bytes()
    }
}
