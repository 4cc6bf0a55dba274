//! The queue and thread for requests that no caller waits for: ending dropped transactions, repeating ends that the
//! server has not taken, and prefetching timestamps.
//!
//! A drop can happen anywhere, even in a panic or under a lock. So it neither writes to a socket nor takes the link's
//! lock. It takes only the queue's lock, which is never held for longer than a push or a swap.

use std::fmt::Debug;
use std::mem::take;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;
use seriatim_types::{LONG_TIMEOUT_MS_DEFAULT, WritePointer};

use crate::util::mutex::lock;

/// The pause before an end is sent again.
const REPEAT_AFTER: Duration = Duration::from_millis(500);
/// How long an abort that is not urgent waits for others. They then share a request, and a write of the log.
const LINGER: Duration = Duration::from_millis(10);

/// How to end a dropped transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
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
    fn push(&mut self, tx: WritePointer, ending: Ending) {
        match ending {
            Ending::Abort => self.aborts.push(tx),
            Ending::Invalidate => self.invalidates.push(tx),
        }
    }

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
    /// The ends that the server has not taken, and until when they are repeated. They do not keep the connection alive.
    untaken: FxHashMap<(WritePointer, Ending), Instant>,
    repeat_at: Option<Instant>,
    /// Set while none of the work is urgent.
    lingers_until: Option<Instant>,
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
        self.add(true, |work| {
            if work.transactions() < self.max {
                work.push(tx, ending);
            }
        });
    }

    /// Queues an abort that may wait a few milliseconds. Returns false if the queue does not take it.
    pub fn push_lingering(&self, tx: WritePointer) -> bool {
        let mut is_taken = false;
        self.add(false, |work| {
            is_taken = work.transactions() < self.max / 4;
            work.aborts.extend(is_taken.then_some(tx));
        });
        is_taken
    }

    /// Repeats an end until it is [`taken`](Self::taken), or the transaction's deadline has passed.
    pub fn push_again(&self, tx: WritePointer, ending: Ending, deadline: Option<Instant>) {
        let (mut state, now) = (self.lock(), Instant::now());
        if state.untaken.len() < self.max {
            let deadline = deadline.unwrap_or(now + Duration::from_millis(LONG_TIMEOUT_MS_DEFAULT));
            state.untaken.entry((tx, ending)).or_insert(deadline);
        }
        if state.repeat_at.is_none() {
            state.repeat_at = Some(now + REPEAT_AFTER);
            self.changed.notify_all();
        }
    }

    pub fn taken(&self, transactions: &[WritePointer], ending: Ending) {
        let mut state = self.lock();
        if !state.untaken.is_empty() {
            transactions.iter().for_each(|tx| _ = state.untaken.remove(&(*tx, ending)));
        }
    }

    pub fn prefetch_timestamps(&self) {
        self.add(true, |work| work.prefetch_timestamps = true);
    }

    fn add(&self, is_urgent: bool, change: impl FnOnce(&mut Work)) {
        let mut state = self.lock();
        if state.closed {
            return;
        }
        let is_first = state.keep_alive.is_none();
        if is_first {
            // If the owner is gone, the server ends the remaining transactions of its session.
            let Some(owner) = state.owner.as_ref().and_then(Weak::upgrade) else { return };
            state.keep_alive = Some(owner);
        }
        change(&mut state.work);
        if is_first || is_urgent {
            state.lingers_until = (!is_urgent).then(|| Instant::now() + LINGER);
            drop(state);
            self.changed.notify_all();
        }
    }

    /// Makes the thread exit once the queue is empty.
    pub fn close(&self) {
        self.lock().closed = true;
        self.changed.notify_all();
    }

    /// Waits until the request for every queued transaction has been answered or has failed. Returns false on timeout.
    pub fn flush(&self, deadline: Instant) -> bool {
        let mut state = self.lock();
        if state.lingers_until.take().is_some() {
            self.changed.notify_all();
        }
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
        lock(&self.state)
    }

    fn run(&self) {
        while let Some((owner, work)) = self.next() {
            owner.send(work);
            // This may be the last reference, which closes the queue and so needs the lock.
            drop(owner);
            self.lock().sending = false;
            self.changed.notify_all();
        }
    }

    /// Waits for work. `None` once the queue is closed.
    fn next(&self) -> Option<(Arc<dyn Owner>, Work)> {
        let mut state = self.lock();
        loop {
            let now = Instant::now();
            let is_due = !state.closed && state.repeat_at.take_if(|at| now >= *at).is_some();
            if is_due {
                let State { untaken, work, owner, keep_alive, .. } = &mut *state;
                untaken.retain(|_, deadline| now < *deadline);
                untaken.keys().for_each(|(tx, ending)| work.push(*tx, *ending));
                if keep_alive.is_none() {
                    *keep_alive = owner.as_ref().and_then(Weak::upgrade);
                }
            }
            let lingers_until = state.lingers_until.filter(|until| now < *until && !state.closed);
            if let Some(owner) = state.keep_alive.take_if(|_| lingers_until.is_none()) {
                state.sending = true;
                return Some((owner, take(&mut state.work)));
            }
            state = match lingers_until.or(state.repeat_at) {
                _ if state.closed => return None,
                Some(at) => self.changed.wait_timeout(state, at - now).unwrap_or_else(PoisonError::into_inner).0,
                None => self.changed.wait(state).unwrap_or_else(PoisonError::into_inner),
            };
        }
    }
}
