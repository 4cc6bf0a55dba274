//! The room that the flush of a memtable takes.

use lsm_tree::MemtableId;

use super::super::new_table::TableSize;
use super::memtable::Memtable;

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
        sealed.iter().for_each(|entry| size.add(&entry));
        self.0 = Some((sealed.id(), size.bytes()));
        size.bytes()
    }
}
