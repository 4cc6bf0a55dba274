//! Writes the zeros of a segment that is being prepared.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use memmap2::{Advice, MmapMut};
use rustix::fs::{OFlags, fcntl_setfl};

use crate::storage::is_out_of_space;

/// Bytes of a direct write: a huge page, which the device takes as one piece.
const DIRECT_BYTES: usize = 2 << 20;

/// A source of zeros for one file.
pub(crate) struct Zeros<'f> {
    file: &'f File,
    bytes: MmapMut,
    is_direct: bool,
}

impl<'f> Zeros<'f> {
    /// Writes at most `bytes` at a time, through the page cache.
    pub(crate) fn buffered(file: &'f File, bytes: usize) -> io::Result<Zeros<'f>> {
        Ok(Zeros { file, bytes: MmapMut::map_anon(bytes)?, is_direct: false })
    }

    /// Bypasses the page cache if the file system allows it, which takes less than half the time. Leaves `O_DIRECT` set.
    pub(crate) fn direct(file: &'f File) -> io::Result<Zeros<'f>> {
        let mut bytes = MmapMut::map_anon(DIRECT_BYTES)?;
        // Only a hint. The write faults the page in.
        let _ = bytes.advise(Advice::HugePage);
        bytes[0] = 0;
        Ok(Zeros { file, bytes, is_direct: fcntl_setfl(file, OFlags::DIRECT).is_ok() })
    }

    /// Writes the next part of `from..to`, and returns its end.
    pub(crate) fn write(&mut self, from: u64, to: u64) -> io::Result<u64> {
        let part = &self.bytes[..(to - from).min(self.bytes.len() as u64) as usize];
        match self.file.write_all_at(part, from) {
            // The file system needs a coarser alignment, or accepted the flag without supporting it.
            Err(error) if self.is_direct && !is_out_of_space(&error) && error.raw_os_error() != Some(libc::EIO) => {
                fcntl_setfl(self.file, OFlags::empty())?;
                self.is_direct = false;
                self.file.write_all_at(part, from)?;
            }
            written => written?,
        }
        Ok(from + part.len() as u64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn direct_zeros_cover_aligned_and_unaligned_ranges() {
        for (from, to) in [(4096, 5 << 20), (7, (3 << 20) + 1)] {
            let file = tempfile::NamedTempFile::new().unwrap();
            let mut expected = vec![1; 6 << 20];
            std::fs::write(file.path(), &expected).unwrap();
            let (mut zeros, mut at) = (Zeros::direct(file.as_file()).unwrap(), from);
            while at < to {
                at = zeros.write(at, to).unwrap();
            }
            expected[from as usize..to as usize].fill(0);
            assert!(std::fs::read(file.path()).unwrap() == expected, "{from}..{to}");
        }
    }
}
