//! [Queues](crate::queues) for the callers of an embedded sequencer.
//!
//! A waiter sleeps on a channel. The log writer begins its transaction and sends it, after each group and at each
//! maintenance. It takes the queues' lock under its own; no thread takes them in the other order. A waiter whose time is up
//! begins the overdue transactions itself, since the writer may be waiting for the disk.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use seriatim_core::{
    Admitted, BeginError, BeginOptions, Begun, ChangeId, Owner, Priority, Sequencer, Status, WritePointer, Writer,
};

use super::log_writer::LogWriter;
use super::{Embedded, EmbeddedError, Shared};
use crate::queues::{Entrant, Exit, LEASE_MAX, QueueCounts, Queues};

#[derive(Default)]
pub(super) struct SharedQueues {
    queues: Mutex<Queues<Waiter>>,
    /// There may be a queue. Relaxed: it is set before the holder begins, and so before any writer publishes its end.
    is_used: AtomicBool,
    /// The longest reservation, if it is not [`LEASE_MAX`].
    lease_max: OnceLock<Duration>,
    pub counts: Arc<QueueCounts>,
}

struct Waiter {
    options: BeginOptions,
    owner: Owner,
    writer: Writer,
    /// Gets `None` if it is still queued.
    begun: SyncSender<Option<Admitted>>,
}

impl SharedQueues {
    fn lock(&self) -> MutexGuard<'_, Queues<Waiter>> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes all waiters without a transaction.
    pub fn clear(&self) {
        *self.lock() = Queues::default();
    }
}

impl Embedded {
    /// Limits how long a transaction may reserve its keys, as a server's `set_reservation_max` does. Only the first call
    /// has an effect. Not a stable API.
    #[doc(hidden)]
    pub fn set_reservation_max(&self, time: Duration) {
        self.inner.shared.queues.lease_max.get_or_init(|| time);
    }

    /// Begins a transaction once the one queued before it for this change ID has ended, on a snapshot that includes it. It
    /// waits at most 250 ms for each open predecessor, and [`BeginOptions::queue_wait_ms`] in all. The commit is checked as
    /// always.
    ///
    /// # Errors
    /// See [`BeginError`].
    pub fn begin_queued(
        &self,
        options: &BeginOptions,
        label: Option<&str>,
        id: ChangeId,
    ) -> Result<Begun, EmbeddedError<BeginError>> {
        self.begin_in_queue(options, self.writer(), label, id)
    }

    /// As [`Embedded::begin_queued`], with a place in the queue by age, and perhaps a longer lease and reserved IDs. `None` if it
    /// is still queued after [`BeginOptions::queue_wait_ms`]: ask again with the new age.
    ///
    /// # Errors
    /// See [`BeginError`].
    pub fn begin_with_priority(
        &self,
        options: &BeginOptions,
        writer: Writer,
        label: Option<&str>,
        priority: &Priority,
    ) -> Result<Option<Begun>, EmbeddedError<BeginError>> {
        self.wait_in_queue(options, writer, label, priority.queue, Some(priority.clone()))
    }

    pub(super) fn begin_in_queue(
        &self,
        options: &BeginOptions,
        writer: Writer,
        label: Option<&str>,
        id: ChangeId,
    ) -> Result<Begun, EmbeddedError<BeginError>> {
        let begun = self.wait_in_queue(options, writer, label, id, None)?;
        Ok(begun.expect("without priority, an overdue waiter begins"))
    }

    fn wait_in_queue(
        &self,
        options: &BeginOptions,
        writer: Writer,
        label: Option<&str>,
        id: ChangeId,
        priority: Option<Priority>,
    ) -> Result<Option<Begun>, EmbeddedError<BeginError>> {
        let shared = self.inner.shared.check_process()?;
        let owner = shared.owner(label);
        let (begun, received) = mpsc::sync_channel(1);
        let waiter = Waiter { options: *options, owner, writer, begun };
        let lease_max = shared.queues.lease_max.get().copied().unwrap_or(LEASE_MAX);
        let entrant = Entrant::new(id, Duration::from_millis(options.queue_wait_ms()), priority, lease_max);
        let wait = entrant.wait;
        shared.wake()?;
        let answer = shared.tick_for_waiters();
        let mut queues = shared.queues.lock();
        shared.queues.is_used.store(true, Ordering::Relaxed);
        queues.join(entrant, waiter, shared.queue_context(), |waiter| answer(waiter, Exit::Begin));
        drop(queues);
        let begun = received.recv_timeout(wait).or_else(|_| {
            // The log writer may be waiting for a stalled disk.
            let answer = shared.tick_for_waiters();
            shared.queues.lock().advance(shared.queue_context(), |_| Status::Deciding, answer);
            received.recv()
        });
        match begun {
            Ok(admitted) => Ok(admitted.map(|admitted| shared.await_begin(admitted)).transpose()?),
            // An ordinary begin reports what went wrong.
            Err(_) => self.begin_for(options, writer, 1, owner).map(Some),
        }
    }
}

impl Shared {
    #[inline]
    pub(super) fn advance_queues(&self, writer: &mut LogWriter) {
        if self.queues.is_used.load(Ordering::Relaxed) {
            let now = writer.now();
            writer.group_commit.tick(now);
            let (mut queues, status) = (self.queues.lock(), |tx| writer.group_commit.status(tx));
            queues.advance(self.queue_context(), status, |waiter, exit| self.answer_waiter(waiter, exit));
            self.queues.is_used.store(!queues.is_empty(), Ordering::Relaxed);
        }
    }

    /// Brings the pointers up to the clock, and returns how a thread that is not the log writer answers waiters. Call it before
    /// locking the queues, because a tick may lock the log writer.
    fn tick_for_waiters(&self) -> impl Fn(Waiter, Exit) -> Option<WritePointer> {
        let has_window = self.tick_if_behind().is_ok();
        // A waiter that gets no answer makes an ordinary begin, which renews the window.
        move |waiter, exit| {
            if has_window || exit == Exit::StillQueued { self.answer_waiter(waiter, exit) } else { None }
        }
    }

    fn queue_context(&self) -> (&Arc<Sequencer>, &QueueCounts, Duration) {
        (&self.core, &self.queues.counts, self.started.0.elapsed())
    }

    fn answer_waiter(&self, waiter: Waiter, exit: Exit) -> Option<WritePointer> {
        if exit == Exit::StillQueued {
            _ = waiter.begun.send(None);
            return None;
        }
        if self.is_out_of_space.load(Ordering::Relaxed) {
            return None;
        }
        let admitted = self.core.admit(self.now(), &waiter.options, waiter.writer, &[(1, waiter.owner)]).ok()?;
        let tx = admitted.begun.first;
        waiter.begun.send(Some(admitted)).ok().map(|()| tx)
    }
}
