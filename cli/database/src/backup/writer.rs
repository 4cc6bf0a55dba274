//! Changes the directory of a backup: its lock, new files, and the replacement of the catalog.
//!
//! **Durability.** A writer appends blocks and syncs them. Then it writes a new catalog under a temporary name, syncs
//! it and renames it. It does the same for the spare catalog, and syncs the directory. A new file's name is synced when
//! the file is created. Files are removed only after a catalog without them is durable. So a kill or a power cut leaves
//! the old catalog or the new one, with all bytes that it lists. The next writer removes the files that are not listed,
//! and cuts off an unlisted end before it appends.
//!
//! **Concurrency.** A writer holds an exclusive lock on the file `lock`. Readers take no lock.

use std::collections::BTreeSet;
use std::error::Error;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use rustix::rand::{GetRandomFlags, getrandom};
use seriatim_kv::Version;
use seriatim_kv::backup::{Extent, HOLDER_PREFIX};
use seriatim_net::{Clock, SystemClock};

use super::blocks::{BlockWriter, write_error};
use super::catalog::{
    Blocks, CATALOG, COPY_PREFIX, Catalog, Cause, CopyFile, Point, SPARE_CATALOG, Stretch, file_name, is_backup,
    is_file_of_blocks,
};
use crate::directory::check_empty_except;
use crate::files::MANIFEST;

const LOCK: &str = "lock";
const NEW_CATALOG: &str = "backup.json.new";
/// The most characters of the directory's name that go into the name of the backup's holder.
const NAME_CHARACTERS_MAX: usize = 32;

/// Another process holds the lock of a backup.
#[derive(Debug, thiserror::Error)]
#[error("another process is writing the backup in {}: leave the backup to it, or stop it first", .0.display())]
pub struct Locked(PathBuf);

/// The only writer of a backup. After any failure it must be dropped, because its catalog may be ahead of the disk.
pub struct Writer {
    directory: PathBuf,
    lock: File,
    /// When the file `lock` was last changed, as far as this writer has seen.
    asked_at: Option<SystemTime>,
    /// The catalog that [`Writer::save`] writes.
    pub catalog: Catalog,
}

/// Refuses a directory that has anything but a backup, or the first files of one.
pub fn check_directory(directory: &Path) -> Result<(), Box<dyn Error>> {
    if is_backup(directory) {
        return Ok(());
    }
    if directory.join(MANIFEST).exists() {
        let shown = directory.display();
        return Err(format!("{shown} has a backup of the older kind, which cannot grow: choose a new directory").into());
    }
    check_empty_except(directory, |name| name == LOCK || name == NEW_CATALOG)
}

fn random() -> io::Result<u32> {
    let mut bytes = [0; 4];
    getrandom(&mut bytes, GetRandomFlags::empty())?;
    Ok(u32::from_ne_bytes(bytes))
}

fn new_holder_name(directory: &Path) -> io::Result<String> {
    let path = directory.canonicalize()?;
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let plain = name.chars().filter(|letter| letter.is_ascii_alphanumeric() || "-_.".contains(*letter));
    Ok(format!("{HOLDER_PREFIX}{}-{:08x}", String::from_iter(plain.take(NAME_CHARACTERS_MAX)), random()?))
}

/// Opens the file `lock`, which is never replaced, so that all writers lock the same file.
fn open_lock(directory: &Path) -> io::Result<File> {
    let path = directory.join(LOCK);
    let file = match File::options().write(true).create_new(true).mode(0o600).open(&path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return File::options().write(true).open(&path),
        created => created?,
    };
    // A command that root runs must not lock the directory's owner out. Any other user fails here, which does no harm.
    let owner = fs::metadata(directory)?;
    let _ = fchown(&file, Some(owner.uid()), Some(owner.gid()));
    Ok(file)
}

/// Asks the process that writes a backup to bring it up to date at once, by changing the time of the file `lock`.
pub fn ask_for_round(directory: &Path) {
    // Without the request, the writer's next regular round serves.
    let lock = File::options().write(true).open(directory.join(LOCK));
    let _ = lock.and_then(|lock| lock.set_modified(SystemTime::now()));
}

impl Writer {
    /// Locks a backup, which is created if the directory is missing or empty. The error may be [`Locked`].
    pub fn open(directory: &Path) -> Result<Writer, Box<dyn Error>> {
        let named = |error: io::Error| write_error(directory, &error);
        check_directory(directory)?;
        seriatim_wal::create_directory(directory).map_err(named)?;
        let lock = open_lock(directory).map_err(named)?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(Locked(directory.to_owned()).into()),
            Err(TryLockError::Error(error)) => return Err(named(error).into()),
        }
        let is_new = !is_backup(directory);
        let catalog =
            if is_new { Catalog::new(new_holder_name(directory).map_err(named)?) } else { Catalog::read(directory)? };
        let mut writer = Writer { directory: directory.to_owned(), lock, asked_at: None, catalog };
        if is_new {
            writer.save()?;
        }
        // The last writer may have died before its catalog's name was durable.
        writer.sync_directory()?;
        writer.remove_unlisted()?;
        Ok(writer)
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Whether [`ask_for_round`] may have been called since the last call.
    pub fn was_asked_for_round(&mut self) -> bool {
        let asked_at = self.lock.metadata().and_then(|lock| lock.modified()).ok();
        std::mem::replace(&mut self.asked_at, asked_at) != asked_at
    }

    /// Fails if the directory was moved or removed, or its disk was unmounted. The lock then protects nothing.
    fn check_place(&self) -> Result<(), String> {
        let identity = |file: fs::Metadata| (file.dev(), file.ino());
        let held = self.lock.metadata().map(identity).ok();
        if held.is_some() && held == fs::metadata(self.directory.join(LOCK)).map(identity).ok() {
            return Ok(());
        }
        Err(format!(
            "the backup in {} was moved or removed, or its disk is gone: put it back",
            self.directory.display()
        ))
    }

    fn sync_directory(&self) -> Result<(), String> {
        let synced = File::open(&self.directory).and_then(|directory| directory.sync_all());
        synced.map_err(|error| write_error(&self.directory, &error))
    }

    /// Creates a file that the catalog does not list yet.
    pub fn create(&mut self, prefix: &str) -> Result<(BlockWriter, Blocks), String> {
        self.check_place()?;
        let number = self.catalog.next_file;
        self.catalog.next_file += 1;
        let path = self.directory.join(file_name(prefix, number));
        let seed = random().map_err(|error| write_error(&path, &error))?;
        let file = seriatim_wal::create_private_file(&path).map_err(|error| write_error(&path, &error))?;
        self.sync_directory()?;
        let empty = Blocks { number, seed, crc32c: seed, bytes: 0, raw_bytes: 0, records: 0 };
        Ok((BlockWriter::new(file, path, empty)?, empty))
    }

    /// Opens a listed file in order to append to it. The file must have at least the listed length.
    pub fn append_to(&self, name: &str, listed: Blocks) -> Result<BlockWriter, String> {
        self.check_place()?;
        let path = self.directory.join(name);
        let file = File::options().write(true).open(&path).map_err(|error| write_error(&path, &error))?;
        BlockWriter::new(file, path, listed)
    }

    /// Durably replaces the catalog and its spare. All that the catalog lists must be durable.
    pub fn save(&mut self) -> Result<(), String> {
        self.check_place()?;
        let text = self.catalog.encode();
        let new = self.directory.join(NEW_CATALOG);
        for name in [CATALOG, SPARE_CATALOG] {
            let path = self.directory.join(name);
            let written = seriatim_wal::create_private_file(&new).and_then(|mut file| {
                file.write_all(text.as_bytes())?;
                file.sync_all()?;
                fs::rename(&new, &path)
            });
            written.map_err(|error| write_error(&path, &error))?;
        }
        self.sync_directory()
    }

    /// Removes the copies and the files of entries that the catalog does not list. The catalog must be saved.
    pub fn remove_unlisted(&self) -> Result<(), String> {
        self.check_place()?;
        let listed = BTreeSet::from_iter(self.catalog.stretches.iter().flat_map(Stretch::files).map(|(name, _)| name));
        let named = |error: io::Error| write_error(&self.directory, &error);
        for entry in fs::read_dir(&self.directory).map_err(named)? {
            let name = entry.map_err(named)?.file_name();
            if name.to_str().is_some_and(|name| is_file_of_blocks(name) && !listed.contains(name)) {
                fs::remove_file(self.directory.join(name)).map_err(named)?;
            }
        }
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // Closing the file is not enough while a child process that another thread has just started shares it.
        let _ = self.lock.unlock();
    }
}

/// Writes a new backup that has one copy and no entries. Until [`CopyWriter::finish`], the directory has no moment that
/// could be restored, and a further `CopyWriter` starts over in it.
pub struct CopyWriter {
    writer: Writer,
    copy: BlockWriter,
    newest: u64,
}

impl CopyWriter {
    /// The directory must be missing or empty, or have only an unfinished copy.
    pub fn create(directory: &Path) -> Result<CopyWriter, Box<dyn Error>> {
        let mut writer = Writer::open(directory)?;
        if writer.catalog.restorable().next().is_some() {
            return Err(format!("{} has a backup already: choose a new directory", directory.display()).into());
        }
        let (copy, _) = writer.create(COPY_PREFIX)?;
        Ok(CopyWriter { writer, copy, newest: 0 })
    }

    /// Adds a row. The reserved rows must come first.
    pub fn push(&mut self, row: &[u8], version: &Version) -> Result<(), String> {
        self.newest = self.newest.max(version.pointer.0);
        self.copy.put_row(row, version)
    }

    /// Makes the backup durable. Its only moment is `extent.copied_at`, which gets the present time.
    pub fn finish(mut self, extent: Extent) -> Result<(), String> {
        let of = Point { commit: extent.copied_at.csn.0, at_ms: SystemClock::default().wall_ms() };
        let copy = CopyFile {
            blocks: self.copy.sync()?,
            start_commit: of.commit,
            of,
            newest: self.newest.max(extent.newest.0),
        };
        let timeline = extent.copied_at.timeline.0;
        let catalog = &mut self.writer.catalog;
        catalog.database = extent.database;
        catalog.partitions = extent.partitions;
        catalog.stretches = vec![Stretch { copies: vec![copy], ..Stretch::new(Cause::First, timeline, of) }];
        self.writer.save()?;
        self.writer.remove_unlisted()
    }
}
