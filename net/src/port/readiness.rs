//! Lets any number of threads wait for one port, and wakes one of them at a time.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use mio::Waker;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};

use crate::transport::sockets::{Sockets, Stop};

const INTEREST: EventFlags = EventFlags::IN.union(EventFlags::ONESHOT);

/// A second epoll instance, which watches that of the sockets. The kernel wakes the thread that has waited least, whose caches are warm.
pub struct Readiness {
    outer: OwnedFd,
    sockets: OwnedFd,
    waker: Arc<Waker>,
}

impl Readiness {
    pub(super) fn of(sockets: &Sockets, stop: &Stop) -> io::Result<Readiness> {
        let (outer, sockets) = (epoll::create(CreateFlags::CLOEXEC)?, sockets.readiness()?);
        epoll::add(&outer, &sockets, EventData::new_u64(0), INTEREST)?;
        Ok(Readiness { outer, sockets, waker: stop.waker() })
    }

    /// Waits for input or a [`Readiness::wake`]. No other thread is woken until [`Readiness::rearm`].
    pub fn wait(&self) -> io::Result<()> {
        let mut events = [Event { flags: INTEREST, data: EventData::new_u64(0) }];
        Ok(rustix::io::retry_on_intr(|| epoll::wait(&self.outer, &mut events, None)).map(drop)?)
    }

    /// Lets the next thread be woken, at once if the port has had an event since its last receive.
    pub fn rearm(&self) -> io::Result<()> {
        Ok(epoll::modify(&self.outer, &self.sockets, EventData::new_u64(0), INTEREST)?)
    }

    /// Lets no thread be woken until [`Readiness::rearm`].
    pub fn disarm(&self) -> io::Result<()> {
        Ok(epoll::modify(&self.outer, &self.sockets, EventData::new_u64(0), EventFlags::ONESHOT)?)
    }

    /// Raises an event.
    pub fn wake(&self) -> io::Result<()> {
        self.waker.wake()
    }
}
