//! The sync methods, which both I/O engines offer.

use std::time::Duration;

use crate::storage::overlap::SLOW_WRITE;

/// How a write is made durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Sync {
    /// `O_DIRECT` and `RWF_DSYNC`: one request that is done when the bytes are on the medium.
    Direct,
    /// `O_DIRECT`, then `fdatasync`. With io_uring, `RWF_DSYNC` needs a kernel worker that is bound to one processor, where
    /// busy threads can keep it waiting for milliseconds. This method uses a thread that may run anywhere.
    DirectThenFlush,
    /// Into the page cache, then `fdatasync`.
    Buffered,
}

impl Sync {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Sync::Direct => "O_DIRECT with RWF_DSYNC",
            Sync::DirectThenFlush => "O_DIRECT with fdatasync",
            Sync::Buffered => "buffered with fdatasync",
        }
    }

    /// Whether its files are open with `O_DIRECT`.
    pub(crate) fn is_direct(self) -> bool {
        self != Sync::Buffered
    }

    /// What a write of this time costs a commit, for comparing methods. Buffered writes cannot overlap even if the engine
    /// `has_queue`, which makes a commit on a slow volume wait a third longer.
    pub(crate) fn cost(self, took: Duration, has_queue: bool) -> Duration {
        if has_queue && !self.is_direct() && took >= SLOW_WRITE { took + took / 3 } else { took }
    }

    /// The additional `open` flags that it needs.
    pub(crate) fn open_flags(self) -> i32 {
        if self.is_direct() { libc::O_DIRECT } else { 0 }
    }
}
