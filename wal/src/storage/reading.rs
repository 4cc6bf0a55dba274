//! Reads files so that an unreadable sector is an error with its offset, and not `SIGBUS`.
//!
//! Recovery asks for huge pages. The kernel then reads 2 MiB at a time, one request ahead, and maps them with one
//! entry, which takes a twentieth of the processor time of 4 KiB pages. A file that is being written must not be cached
//! that way, because a small write would dirty a huge page. So a segment is evicted when it is prepared.

use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use memmap2::{Advice, Mmap};
use rustix::fs::{Advice as FileAdvice, fadvise};

use crate::storage::FETCH_BYTES;

/// Bytes read at a time where a mapping cannot be populated.
const CHUNK_BYTES: usize = 1 << 20;

/// The first `bytes_max` of a file, or all of it if it is shorter.
pub(crate) fn read_front(file: &File, bytes_max: u64) -> io::Result<Vec<u8>> {
    let bytes = usize::try_from(file.metadata()?.len().min(bytes_max)).map_err(|_| io::ErrorKind::FileTooLarge)?;
    let mut front = vec![0; bytes];
    let read = read_at(file, &mut front, 0)?;
    front.truncate(read);
    Ok(front)
}

/// Announces that the file is read once, from front to end. Hints only affect speed.
pub(crate) fn advise_small_pages(map: &Mmap) {
    let _ = map.advise(Advice::Sequential);
    let _ = map.advise(Advice::WillNeed);
}

/// The same for a file that nobody writes. `WillNeed` would fill its front with small pages.
pub(crate) fn advise_huge_pages(map: &Mmap) {
    let _ = map.advise(Advice::Sequential);
    if map.len() < FETCH_BYTES || map.advise(Advice::HugePage).is_err() {
        let _ = map.advise(Advice::WillNeed);
    }
}

/// Makes reads through this descriptor fetch only the pages that they ask for.
pub(crate) fn forbid_readahead(file: &File) {
    let _ = fadvise(file, 0, None, FileAdvice::Random);
}

/// Drops the clean, unmapped pages of a file from the page cache. A failure only costs speed.
pub(crate) fn evict(file: &File) {
    let _ = fadvise(file, 0, None, FileAdvice::DontNeed);
}

/// The same for the pages that lie within `range`.
pub(crate) fn evict_range(file: &File, range: Range<usize>) {
    if let Some(bytes) = NonZeroU64::new(range.len() as u64) {
        let _ = fadvise(file, range.start as u64, Some(bytes), FileAdvice::DontNeed);
    }
}

/// Reads the pages of `range` in a mapping of `file`.
pub(crate) fn populate(map: &Mmap, file: &File, range: Range<usize>) -> io::Result<()> {
    match map.advise_range(Advice::PopulateRead, range.start, range.len()) {
        Ok(()) => return Ok(()),
        // The kernel is older than 5.14.
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
        // A page cannot be read, and the kernel does not say which.
        Err(_) => use_small_pages(map, file, &range),
    }
    let mut chunk = vec![0; CHUNK_BYTES];
    for offset in range.clone().step_by(CHUNK_BYTES) {
        let wanted = CHUNK_BYTES.min(range.end - offset);
        let read = read_at(file, &mut chunk[..wanted], offset)?;
        if read < wanted {
            return Err(unreadable(offset + read, &io::ErrorKind::UnexpectedEof.into()));
        }
    }
    Ok(())
}

/// Makes the kernel read `range` again in 4 KiB pages. One bad sector fails its whole huge page, which would blur the
/// offset of the error, or fail bytes that are needed because of others that are not.
fn use_small_pages(map: &Mmap, file: &File, range: &Range<usize>) {
    let _ = map.advise(Advice::NoHugePage);
    let _ = map.advise(Advice::Random);
    forbid_readahead(file);
    evict_range(file, range.start - range.start % FETCH_BYTES..range.end.next_multiple_of(FETCH_BYTES));
}

/// Fills `out` unless the file ends. The kernel returns the bytes before a bad page first, so the offset of an error is exact.
fn read_at(file: &impl FileExt, out: &mut [u8], offset: usize) -> io::Result<usize> {
    let mut done = 0;
    while done < out.len() {
        match file.read_at(&mut out[done..], (offset + done) as u64) {
            Ok(0) => break,
            Ok(bytes) => done += bytes,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(unreadable(offset + done, &error)),
        }
    }
    Ok(done)
}

fn unreadable(offset: usize, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("unreadable at byte {offset}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_error_names_the_first_unreadable_byte() {
        struct BadFrom(u64);
        impl FileExt for BadFrom {
            fn read_at(&self, out: &mut [u8], offset: u64) -> io::Result<usize> {
                match self.0 - offset {
                    0 => Err(io::Error::from_raw_os_error(libc::EIO)),
                    good => Ok(out.len().min(good as usize)),
                }
            }

            fn write_at(&self, _: &[u8], _: u64) -> io::Result<usize> {
                Err(io::ErrorKind::ReadOnlyFilesystem.into())
            }
        }
        let error = read_at(&BadFrom(8192), &mut [0; 10_000], 4096).unwrap_err().to_string();
        assert!(error.starts_with("unreadable at byte 8192: "), "{error}");
    }
}
