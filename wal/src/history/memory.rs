//! The history's folder in memory, with crashes and failures, for tests and simulation.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::{DiskSpace, HistoryFiles};

/// Files in memory, shared by all clones.
#[derive(Clone, Default)]
pub struct MemoryHistory(Arc<Mutex<Folder>>);

#[derive(Clone, Default)]
struct Folder {
    files: BTreeMap<String, MemoryFile>,
    /// Synced files whose removal is not durable yet.
    removed: BTreeMap<String, MemoryFile>,
    capacity_bytes: Option<u64>,
    write_error: Option<i32>,
    unreadable: Option<String>,
    uses_threads: bool,
}

#[derive(Clone, Default)]
struct MemoryFile {
    bytes: Vec<u8>,
    synced_len: usize,
    is_name_synced: bool,
}

impl MemoryHistory {
    /// An independent copy, as a power cut would leave it now. `random(n)` returns a number from 0 to `n`, and 0 loses most: it
    /// chooses how many unsynced bytes of each file survive, and whether an unsynced creation or removal does.
    pub fn after_power_cut(&self, mut random: impl FnMut(usize) -> usize) -> MemoryHistory {
        let mut folder = self.folder().clone();
        folder.write_error = None;
        folder.files.retain(|_, file| file.is_name_synced || random(1) == 1);
        for (name, file) in std::mem::take(&mut folder.removed) {
            if random(1) == 0 {
                folder.files.entry(name).or_insert(file);
            }
        }
        for file in folder.files.values_mut() {
            file.synced_len += random(file.bytes.len() - file.synced_len);
            file.bytes.truncate(file.synced_len);
            file.is_name_synced = true;
        }
        MemoryHistory(Arc::new(Mutex::new(folder)))
    }

    /// Sets the size of the simulated disk, which has only these files. `None` is a disk without a limit.
    pub fn set_capacity_bytes(&self, bytes: Option<u64>) {
        self.folder().capacity_bytes = bytes;
    }

    /// From now on writes fail with this error number of the system, or with `None` work again.
    pub fn set_write_error(&self, code: Option<i32>) {
        self.folder().write_error = code;
    }

    /// From now on reads of this file are refused, also after a power cut. With `None` all files can be read again.
    pub fn set_unreadable(&self, name: Option<&str>) {
        self.folder().unreadable = name.map(str::to_owned);
    }

    /// From now on these files count as a device that may block, so the engine gives them threads of their own.
    pub fn use_threads(&self) {
        self.folder().uses_threads = true;
    }

    /// Inverts one byte of a file, if it has that byte.
    pub fn damage(&self, name: &str, offset: u64) {
        if let Some(byte) = self.folder().files.get_mut(name).and_then(|file| file.bytes.get_mut(offset as usize)) {
            *byte = !*byte;
        }
    }

    fn folder(&self) -> MutexGuard<'_, Folder> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl HistoryFiles for MemoryHistory {
    fn display(&self, name: &str) -> String {
        format!("memory/history/{name}")
    }

    fn list(&self) -> io::Result<Vec<(String, u64)>> {
        Ok(self.folder().files.iter().map(|(name, file)| (name.clone(), file.bytes.len() as u64)).collect())
    }

    fn read(&self, name: &str, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let folder = self.folder();
        if folder.unreadable.as_deref() == Some(name) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        let file = folder.files.get(name).ok_or(io::ErrorKind::NotFound)?;
        let rest = file.bytes.get(offset as usize..).unwrap_or_default();
        Ok(rest[..len.min(rest.len())].to_vec())
    }

    fn write(&self, name: &str, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        let mut folder = self.folder();
        if let Some(code) = folder.write_error {
            return Err(io::Error::from_raw_os_error(code));
        }
        if offset == 0 {
            folder.files.entry(name.to_owned()).or_default();
        }
        let file = folder.files.get_mut(name).ok_or(io::ErrorKind::NotFound)?;
        file.bytes.resize(offset as usize, 0);
        file.synced_len = file.synced_len.min(offset as usize);
        for part in parts {
            file.bytes.extend_from_slice(part);
        }
        Ok(())
    }

    fn sync(&self, name: &str) -> io::Result<()> {
        let mut folder = self.folder();
        let file = folder.files.get_mut(name).ok_or(io::ErrorKind::NotFound)?;
        file.synced_len = file.bytes.len();
        Ok(())
    }

    fn sync_names(&self) -> io::Result<()> {
        let mut folder = self.folder();
        folder.removed.clear();
        for file in folder.files.values_mut() {
            file.is_name_synced = true;
        }
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut folder = self.folder();
        if let Some(file) = folder.files.remove(name).filter(|file| file.is_name_synced) {
            folder.removed.insert(name.to_owned(), file);
        }
        Ok(())
    }

    fn space(&self) -> io::Result<DiskSpace> {
        let folder = self.folder();
        let total_bytes = folder.capacity_bytes.unwrap_or(u64::MAX);
        let used_bytes: u64 = folder.files.values().map(|file| file.bytes.len() as u64).sum();
        Ok(DiskSpace { free_bytes: total_bytes.saturating_sub(used_bytes), total_bytes })
    }

    fn blocks(&self) -> bool {
        self.folder().uses_threads
    }
}
