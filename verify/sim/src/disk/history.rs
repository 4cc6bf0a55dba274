//! The history's folder on a simulated disk.

use std::io;

use seriatim_wal::{DiskSpace, HistoryFiles, MemoryHistory};

/// A folder whose syncs do nothing: the injected bug of an image that is saved before the history is durable.
pub(super) struct NeverSynced(pub MemoryHistory);

impl HistoryFiles for NeverSynced {
    fn display(&self, name: &str) -> String {
        self.0.display(name)
    }

    fn list(&self) -> io::Result<Vec<(String, u64)>> {
        self.0.list()
    }

    fn read(&self, name: &str, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        self.0.read(name, offset, len)
    }

    fn write(&self, name: &str, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        self.0.write(name, offset, parts)
    }

    fn sync(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn sync_names(&self) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn space(&self) -> io::Result<DiskSpace> {
        self.0.space()
    }

    fn blocks(&self) -> bool {
        false
    }
}
