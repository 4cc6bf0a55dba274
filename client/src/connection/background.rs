//! The queue and thread for requests that no caller waits for: ending dropped transactions, and prefetching timestamps.
//!
//! A drop can happen anywhere, even in a panic or under a lock. So it neither writes to a socket nor takes the link's
//! lock. It takes only the queue's lock, which is never held for longer than a push or a swap.

use std::fmt::Debug;
use std::mem::take;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Instant;

use seriatim_core::WritePointer;

/// How to end a dropped transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ending {
    /// No store holds any of its writes.
    Abort,
    /// Stores may hold its writes.
    Invalidate,
}

/// The queued requests.
#[derive(Debug, Default)]
pub(crate) struct Work {
    pub aborts: Vec<WritePointer>,
    pub invalidates: Vec<WritePointer>,
    pub prefetch_timestamps: bool,
}

impl Work {
    fn transactions(&self) -> usize {
        self.aborts.len() + self.invalidates.len()
    }
}

/// The owner of a queue, which sends its requests on the background thread.
pub(crate) trait Owner: Debug + Send + Sync {
    fn send(&self, work: Work);
}

#[derive(Debug)]
pub(crate) struct BackgroundQueue {
    state: Mutex<State>,
    changed: Condvar,
    max: usize,
}

#[derive(Debug, Default)]
struct State {
    work: Work,
    owner: Option<Weak<dyn Owner>>,
    /// Set while there is work, so that the connection outlives the last client until the work is sent. Never dropped
    /// under the lock: dropping the owner closes this queue.
    keep_alive: Option<Arc<dyn Owner>>,
    sending: bool,
    closed: bool,
}

impl BackgroundQueue {
    /// A queue for at most `max` transactions.
    pub fn new(max: usize) -> Arc<BackgroundQueue> {
        Arc::new(BackgroundQueue { state: Mutex::default(), changed: Condvar::new(), max })
    }

    /// Starts the background thread.
    pub fn start(self: &Arc<Self>, owner: Weak<impl Owner + 'static>) -> std::io::Result<()> {
        self.lock().owner = Some(owner);
        let queue = Arc::clone(self);
        std::thread::Builder::new().name("seriatim-ends".into()).spawn(move || queue.run())?;
        Ok(())
    }

    /// Queues the end of a transaction. If the queue is full, the transaction expires at its deadline.
    pub fn push(&self, tx: WritePointer, ending: Ending) {
        self.add(|work| match ending {
            _ if work.transactions() >= self.max => {}
            Ending::Abort => work.aborts.push(tx),
            Ending::Invalidate => work.invalidates.push(tx),
        });
    }

    pub fn prefetch_timestamps(&self) {
        self.add(|work| work.prefetch_timestamps = true);
    }

    fn add(&self, change: impl FnOnce(&mut Work)) {
        let mut state = self.lock();
        if state.closed {
            return;
        }
        if state.keep_alive.is_none() {
            // If the owner is gone, the server ends the remaining transactions of its session.
            let Some(owner) = state.owner.as_ref().and_then(Weak::upgrade) else { return };
            state.keep_alive = Some(owner);
        }
        change(&mut state.work);
        drop(state);
        self.changed.notify_all();
    }

    /// Makes the thread exit once the queue is empty.
    pub fn close(&self) {
        self.lock().closed = true;
        self.changed.notify_all();
    }

    /// Waits until the request for every queued transaction has been answered or has failed. Returns false on timeout.
    pub fn flush(&self, deadline: Instant) -> bool {
        let mut state = self.lock();
        while state.sending || state.work.transactions() > 0 {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return false;
            }
            state = self.changed.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
        true
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run(&self) {
        loop {
            let is_idle = |state: &mut State| state.keep_alive.is_none() && !state.closed;
            let mut state = self.changed.wait_while(self.lock(), is_idle).unwrap_or_else(PoisonError::into_inner);
            let Some(owner) = state.keep_alive.take() else { return };
            let work = take(&mut state.work);
            state.sending = true;
            drop(state);
            owner.send(work);
            // This may be the last reference, which closes the queue and so needs the lock.
            drop(owner);
            self.lock().sending = false;
            self.changed.notify_all();
        }
    }
}
