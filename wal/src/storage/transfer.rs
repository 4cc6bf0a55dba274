//! Tracks the progress of a write and interprets system call results.
//!
//! All engines share this code, so that success always means the same: every byte was written, then synced.

use std::io;

use crate::field::BLOCK_BYTES;

/// Maximum consecutive attempts without progress before the write fails.
const IDLE_ATTEMPTS_MAX: u32 = 64;

/// A write of `total` bytes, of which the first `done` are written.
#[derive(Debug)]
pub(crate) struct Transfer {
    done: usize,
    total: usize,
    idle_attempts: u32,
    restarts: u32,
    /// Bytes may only be written in whole blocks.
    direct: bool,
}

/// The next step of a write.
#[derive(Debug)]
pub(crate) enum Next {
    /// Write the rest from [`Transfer::done`] on, then sync if that is a separate step.
    Write,
    /// All bytes are durable.
    Done,
    /// The write has failed.
    Failed(io::Error),
}

impl Transfer {
    pub(crate) fn new(total: usize, direct: bool) -> Transfer {
        Transfer { done: 0, total, idle_attempts: 0, restarts: 0, direct }
    }

    /// Bytes written so far.
    pub(crate) fn done(&self) -> usize {
        self.done
    }

    /// Handles the result of a write that includes its sync.
    pub(crate) fn on_write(&mut self, result: io::Result<usize>) -> Next {
        match self.advance(result) {
            Ok(true) => Next::Done,
            Ok(false) => Next::Write,
            Err(error) => Next::Failed(error),
        }
    }

    /// Handles the results of a write and its linked sync.
    pub(crate) fn on_write_then_sync(&mut self, write: io::Result<usize>, sync: io::Result<()>) -> Next {
        let written = match self.advance(write) {
            Ok(all) => all,
            Err(error) => return Next::Failed(error),
        };
        match sync {
            Ok(()) if written => Next::Done,
            // A short write cancels the linked sync.
            Ok(()) => Next::Write,
            Err(error) if !written && error.raw_os_error() == Some(libc::ECANCELED) => Next::Write,
            // The sync was interrupted. The group is unacknowledged, so it may be rewritten. That dirties every page
            // again, so the next sync covers them all.
            Err(error) if is_transient(&error) && self.restarts < IDLE_ATTEMPTS_MAX => {
                self.restarts += 1;
                self.done = 0;
                Next::Write
            }
            Err(error) => Next::Failed(error),
        }
    }

    /// Records a write result, and returns whether all bytes are written.
    fn advance(&mut self, result: io::Result<usize>) -> io::Result<bool> {
        let written = match result {
            Ok(bytes) => bytes,
            Err(error) if is_transient(&error) => 0,
            Err(error) => return Err(error),
        };
        let rest = self.total - self.done;
        assert!(written <= rest, "{written} bytes written of {rest}");
        // A partly written block is rewritten; it is still unacknowledged.
        let step = if written < rest && self.direct { written - written % BLOCK_BYTES } else { written };
        self.done += step;
        if step == 0 && rest > 0 {
            self.idle()?;
        } else {
            self.idle_attempts = 0;
        }
        Ok(self.done == self.total)
    }

    fn idle(&mut self) -> io::Result<()> {
        self.idle_attempts += 1;
        if self.idle_attempts > IDLE_ATTEMPTS_MAX {
            return Err(io::Error::new(io::ErrorKind::WriteZero, "repeated writes made no progress"));
        }
        Ok(())
    }
}

/// Whether the operation should be retried.
fn is_transient(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOTAL: usize = 4 * BLOCK_BYTES;

    fn os(code: i32) -> io::Error {
        io::Error::from_raw_os_error(code)
    }

    #[test]
    fn success_requires_a_full_write_and_a_sync() {
        assert!(matches!(Transfer::new(TOTAL, true).on_write(Ok(TOTAL)), Next::Done));
        assert!(matches!(Transfer::new(TOTAL, false).on_write_then_sync(Ok(TOTAL), Ok(())), Next::Done));
        for code in [libc::ENOSPC, libc::EIO, libc::ECANCELED, libc::EINVAL, libc::EROFS, libc::EFBIG, libc::EBADF] {
            assert!(matches!(Transfer::new(TOTAL, true).on_write(Err(os(code))), Next::Failed(_)), "{code}");
            let sync_failed = Transfer::new(TOTAL, false).on_write_then_sync(Ok(TOTAL), Err(os(code)));
            assert!(matches!(sync_failed, Next::Failed(_)), "{code}");
            let write_failed = Transfer::new(TOTAL, false).on_write_then_sync(Err(os(code)), Err(os(libc::ECANCELED)));
            assert!(matches!(write_failed, Next::Failed(ref error) if error.raw_os_error() == Some(code)), "{code}");
            // A short write must not mask an independent sync failure.
            let both = Transfer::new(TOTAL, false).on_write_then_sync(Ok(1), Err(os(code)));
            assert_eq!(matches!(both, Next::Failed(_)), code != libc::ECANCELED, "{code}");
        }
    }

    #[test]
    fn short_write_resumes_at_its_offset() {
        for short in 0..TOTAL {
            let mut buffered = Transfer::new(TOTAL, false);
            assert!(matches!(buffered.on_write_then_sync(Ok(short), Err(os(libc::ECANCELED))), Next::Write));
            assert_eq!(buffered.done(), short);
            assert!(matches!(buffered.on_write_then_sync(Ok(TOTAL - short), Ok(())), Next::Done));
            let mut direct = Transfer::new(TOTAL, true);
            assert!(matches!(direct.on_write(Ok(short)), Next::Write));
            assert_eq!(direct.done(), short / BLOCK_BYTES * BLOCK_BYTES);
            assert!(matches!(direct.on_write(Ok(TOTAL - direct.done())), Next::Done));
        }
    }

    #[test]
    fn interrupted_write_is_retried_up_to_a_limit() {
        for code in [libc::EINTR, libc::EAGAIN] {
            let mut transfer = Transfer::new(TOTAL, true);
            for _ in 0..IDLE_ATTEMPTS_MAX {
                assert!(matches!(transfer.on_write(Err(os(code))), Next::Write));
            }
            assert!(matches!(transfer.on_write(Err(os(code))), Next::Failed(_)));
        }
        let mut transfer = Transfer::new(TOTAL, true);
        for _ in 0..IDLE_ATTEMPTS_MAX {
            assert!(matches!(transfer.on_write(Ok(0)), Next::Write));
        }
        assert!(matches!(transfer.on_write(Ok(0)), Next::Failed(_)));
    }

    #[test]
    fn interrupted_sync_rewrites_all_bytes() {
        let mut transfer = Transfer::new(TOTAL, false);
        assert!(matches!(transfer.on_write_then_sync(Ok(TOTAL), Err(os(libc::EINTR))), Next::Write));
        assert_eq!(transfer.done(), 0);
        assert!(matches!(transfer.on_write_then_sync(Ok(TOTAL), Ok(())), Next::Done));
    }

    #[test]
    fn repeatedly_interrupted_sync_fails() {
        let mut transfer = Transfer::new(TOTAL, false);
        for _ in 0..IDLE_ATTEMPTS_MAX {
            assert!(matches!(transfer.on_write_then_sync(Ok(TOTAL), Err(os(libc::EINTR))), Next::Write));
        }
        assert!(matches!(transfer.on_write_then_sync(Ok(TOTAL), Err(os(libc::EINTR))), Next::Failed(_)));
    }
}
