//! The event on which the maintenance thread sleeps while callers have handed the log over.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, epoll, eventfd, poll};

/// Wakes one sleeper when a thread rings it, or when the log has a result. A ring between two sleeps ends the next sleep.
pub(super) struct Bell {
    rings: OwnedFd,
    /// An epoll instance with the rings and the log's completions.
    events: OwnedFd,
}

impl Bell {
    pub(super) fn new(completions: Option<BorrowedFd<'_>>) -> io::Result<Bell> {
        let rings = eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?;
        let events = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let watch = |source| {
            epoll::add(&events, source, epoll::EventData::new_u64(0), epoll::EventFlags::IN | epoll::EventFlags::ET)
        };
        watch(rings.as_fd())?;
        completions.map(watch).transpose()?;
        Ok(Bell { rings, events })
    }

    pub(super) fn ring(&self) {
        // Fails only after 2^64 rings.
        let _ = rustix::io::write(&self.rings, &1u64.to_ne_bytes());
    }

    pub(super) fn sleep(&self, at_most: Duration) {
        // The timeout of epoll itself has whole milliseconds. The kernel interrupts the poll to finish a write.
        let _ = poll(&mut [PollFd::new(&self.events, PollFlags::IN)], Timespec::try_from(at_most).ok().as_ref());
        let _ = epoll::wait(&self.events, &mut [MaybeUninit::uninit(); 2], Some(&Timespec::default()));
    }
}
