//! Synced writes through io_uring, one at a time, as a single-threaded server must issue them.
#![allow(unsafe_code)] // requests name memory by its address

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use io_uring::{IoUring, opcode, squeue, types};

use super::SyncPath;

/// A write and its sync.
const REQUESTS: u32 = 2;

/// A ring that writes the same bytes again and again.
pub(super) struct Ring {
    ring: IoUring,
    /// Never freed: the kernel may still read it after a failed wait for the completion.
    bytes: &'static [u8],
    /// Whether it busy-polls for completions.
    pub polls: bool,
}

impl Ring {
    /// # Errors
    /// If the kernel or a filter denies io_uring.
    pub fn new(bytes: &'static [u8]) -> io::Result<Ring> {
        Ok(Ring { ring: IoUring::new(REQUESTS)?, bytes, polls: false })
    }

    /// Writes the first `length` bytes, syncs them, and waits for both.
    ///
    /// # Errors
    /// If one of them fails.
    pub fn write(&mut self, file: &File, length: usize, offset: u64, path: SyncPath) -> io::Result<usize> {
        let bytes = &self.bytes[..length];
        let target = types::Fd(file.as_raw_fd());
        let length = u32::try_from(bytes.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
        let write = opcode::Write::new(target, bytes.as_ptr(), length).offset(offset);
        let requests = match path {
            SyncPath::Direct => vec![write.rw_flags(libc::RWF_DSYNC).build()],
            SyncPath::Buffered => vec![
                write.build().flags(squeue::Flags::IO_LINK),
                opcode::Fsync::new(target).flags(types::FsyncFlags::DATASYNC).build(),
            ],
        };
        for request in &requests {
            // SAFETY: the bytes are never freed or modified, so they stay valid for as long as the kernel reads them.
            // The file is open until this returns, and a submitted request holds its own reference to it.
            unsafe { self.ring.submission().push(request) }.map_err(|_| io::ErrorKind::WouldBlock)?;
        }
        let mut answers = Vec::new();
        while answers.len() < requests.len() {
            match self.ring.submit_and_wait(if self.polls { 0 } else { requests.len() - answers.len() }) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                submitted => drop(submitted?),
            }
            while self.polls && self.ring.submission().is_empty() && self.ring.completion().is_empty() {
                std::thread::yield_now();
            }
            answers.extend(self.ring.completion().map(|answer| answer.result()));
        }
        match answers.iter().find(|answer| **answer < 0) {
            Some(error) => Err(io::Error::from_raw_os_error(-error)),
            // The sync's result is 0.
            None => Ok(answers.iter().sum::<i32>() as usize),
        }
    }
}
