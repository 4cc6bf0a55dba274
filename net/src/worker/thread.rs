//! The thread of a worker.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec};
use seriatim_engine::{Clock, SystemClock};

use super::balance::{Lending, LoadMeter};
use super::link::{Link, Shared, Slot};
use super::{IDLE_AFTER, Worker};
use crate::transport::network::{Network, NetworkEvent};
use crate::transport::sockets::Sockets;

/// Starts a worker with its thread. `clock` is the event loop's.
pub(crate) fn spawn(
    number: usize,
    shared: &Arc<Shared>,
    clock: SystemClock,
    lending: Lending,
) -> io::Result<(Arc<Link>, JoinHandle<()>)> {
    let (sockets, stop) = Sockets::without_listener()?;
    let readiness = sockets.readiness()?;
    let link = Arc::new(Link::new(Worker::new(shared.clone()), Some((sockets, stop.waker()))));
    let thread = Thread { link: link.clone(), shared: shared.clone(), readiness, clock, lending };
    let handle = std::thread::Builder::new().name(format!("worker-{number}")).spawn(move || {
        if let Err(error) = thread.run() {
            tracing::error!("a worker cannot wait for events: {error}");
        }
    })?;
    Ok((link, handle))
}

struct Thread {
    link: Arc<Link>,
    shared: Arc<Shared>,
    /// Lets it sleep without the lock on its sockets.
    readiness: OwnedFd,
    clock: SystemClock,
    lending: Lending,
}

impl Thread {
    fn run(&self) -> io::Result<()> {
        let (mut events, mut meter, mut idle) = (Vec::new(), LoadMeter::default(), Duration::ZERO);
        loop {
            let mut slot = self.link.lock();
            let Slot { worker, sockets: Some(sockets), is_stopped: false } = &mut *slot else { return Ok(()) };
            self.link.bell.clear();
            sockets.poll(Some(Duration::ZERO), &mut events)?;
            for event in events.drain(..) {
                // Output that has to wait is the event loop's.
                if let NetworkEvent::Readable(id) = event {
                    worker.mark_ready(id);
                }
            }
            if let Some(load) = meter.sample(self.clock.monotonic()) {
                self.link.load.store(load, Ordering::Relaxed);
                worker.shed(self.lending.returns(self.shared.view().load, load, worker.len()));
            }
            worker.note_idle(std::mem::take(&mut idle));
            worker.turn(sockets, &self.clock);
            if worker.has_input() || (worker.is_waiting() && !self.link.bell.may_sleep()) {
                continue;
            }
            let timeout = (worker.len() > 0).then(|| worker.due_in().map_or(IDLE_AFTER, |due| due.min(IDLE_AFTER)));
            drop(slot);
            if timeout.is_none() {
                self.link.load.store(0, Ordering::Relaxed);
            }
            let from = self.clock.monotonic();
            self.sleep(timeout)?;
            idle = self.clock.monotonic().saturating_sub(from);
            meter.note_idle(idle);
        }
    }

    fn sleep(&self, timeout: Option<Duration>) -> io::Result<()> {
        let timeout = timeout.and_then(|timeout| Timespec::try_from(timeout).ok());
        match rustix::event::poll(&mut [PollFd::new(&self.readiness, PollFlags::IN)], timeout.as_ref()) {
            Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

impl Drop for Thread {
    /// After an error or a panic, the worker's clients would wait for ever. After a stop, nobody looks.
    fn drop(&mut self) {
        self.shared.has_failed.store(true, Ordering::Relaxed);
        self.shared.wake_event_loop();
    }
}
