//! Fills a file system with one ballast file, and frees it again.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FallocateFlags, fallocate, statvfs};
use tempfile::NamedTempFile;

use crate::error::{CheckError, doing};

/// Larger disks are probably not dedicated to the check, and are never filled.
const DISK_BYTES_MAX: u64 = 8 << 30;
/// The smallest allocation unit of a file system.
const LEAST_BYTES: u64 = 512;

/// A file system and, while it is full, its ballast file.
#[derive(Debug)]
pub struct FullDisk {
    directory: PathBuf,
    /// The command that is run before each fill.
    snapshot: Option<PathBuf>,
    ballast: Option<NamedTempFile>,
}

impl FullDisk {
    /// Prepares to fill the file system of `data`; allocates nothing yet.
    pub fn beside(data: &Path, snapshot: Option<PathBuf>) -> Result<FullDisk, CheckError> {
        let directory = data.parent().unwrap_or(data);
        let system = statvfs(directory).map_err(|error| doing("read the size of the file system")(error.into()))?;
        let bytes = system.f_blocks * system.f_frsize;
        if bytes > DISK_BYTES_MAX {
            return Err(CheckError::DiskTooLarge { bytes, bytes_max: DISK_BYTES_MAX });
        }
        Ok(FullDisk { directory: directory.to_owned(), snapshot, ballast: None })
    }

    /// Whether the log shares its blocks with a snapshot while the disk is full.
    pub fn takes_snapshots(&self) -> bool {
        self.snapshot.is_some()
    }

    /// Allocates all free space, to the last block. The disk may have been filled before.
    pub fn fill(&mut self) -> Result<(), CheckError> {
        if let Some(command) = &self.snapshot {
            let check = |status: std::process::ExitStatus| {
                status.success().then_some(()).ok_or_else(|| std::io::Error::other(status.to_string()))
            };
            Command::new(command).status().and_then(check).map_err(doing("take a snapshot"))?;
        }
        let mut fill = || -> std::io::Result<()> {
            let ballast = self.ballast.take().map_or_else(|| NamedTempFile::new_in(&self.directory), Ok)?;
            let file = self.ballast.insert(ballast).as_file();
            let mut bytes = DISK_BYTES_MAX;
            while bytes >= LEAST_BYTES {
                match take(file, bytes) {
                    Ok(()) => {}
                    Err(rustix::io::Errno::NOSPC) => bytes /= 2,
                    Err(error) => return Err(error.into()),
                }
            }
            file.sync_all()
        };
        fill().map_err(doing("fill the disk"))
    }

    /// Removes the ballast file.
    pub fn free(&mut self) -> Result<(), CheckError> {
        self.ballast.take().map_or(Ok(()), NamedTempFile::close).map_err(doing("free the disk"))
    }
}

fn take(file: &File, bytes: u64) -> Result<(), rustix::io::Errno> {
    let end = rustix::fs::fstat(file)?.st_size as u64;
    fallocate(file, FallocateFlags::empty(), end, bytes)
}
