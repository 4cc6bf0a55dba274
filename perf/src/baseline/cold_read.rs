//! The baseline for recovery: reads and checksums log files with a cold page cache.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{Advice, fadvise};

/// Bytes that are read at once.
const READ_BYTES: usize = 1 << 20;

/// The result of [`read`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ColdRead {
    /// Bytes of all files.
    pub bytes: u64,
    /// CRC32C of their concatenation.
    pub crc: u32,
    /// How long it took.
    pub elapsed: Duration,
}

/// Evicts the files from the page cache.
///
/// # Errors
/// If one cannot be opened, or synced.
pub fn make_cold(files: &[PathBuf]) -> io::Result<()> {
    for file in files {
        let file = File::open(file)?;
        // Only clean pages are evicted.
        file.sync_all()?;
        fadvise(&file, 0, None, Advice::DontNeed)?;
    }
    Ok(())
}

/// Reads the files sequentially, at most `bytes_max` in total: preallocated files are longer than their contents.
///
/// # Errors
/// If one cannot be read.
pub fn read(files: &[PathBuf], bytes_max: u64) -> io::Result<ColdRead> {
    let mut buffer = vec![0; READ_BYTES];
    let (mut bytes, mut crc) = (0, 0);
    let started = Instant::now();
    for file in files {
        let mut file = File::open(file)?.take(bytes_max - bytes);
        loop {
            let count = file.read(&mut buffer)?;
            if count == 0 {
                break;
            }
            crc = crc32c::crc32c_append(crc, &buffer[..count]);
            bytes += count as u64;
        }
    }
    Ok(ColdRead { bytes, crc, elapsed: started.elapsed() })
}

/// The files of a directory, sorted by name.
///
/// # Errors
/// If it cannot be listed.
pub fn files_of(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?;
    let mut files: Vec<_> = entries.into_iter().map(|entry| entry.path()).filter(|path| path.is_file()).collect();
    files.sort();
    Ok(files)
}
