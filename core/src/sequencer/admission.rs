//! Admission of begins: what has to be durable before a client may write under its new pointer.
//!
//! A crash loses the latest begins, and the next run must know the worst that they can have been. So a begin waits for the
//! disk if it is worse than the log says:
//!
//! - Its timeout is longer than that of the run's [terms](crate::Terms). It then waits for its own event.
//! - It is [plain](Writer::Plain), and the log says that plain begins have ended (`published/holds.rs`). It then logs that
//!   they go on, and waits for that. The publisher ends them only where that lets registered stores prune after a crash.
//!
//! | field | written by | read by | pair |
//! |---|---|---|---|
//! | `is_in_use` | any thread sets it, and the publisher clears it, under `state` | a plain begin, before and after it takes its pointers | the publisher clears it and then updates the pointer counter (Release); a begin updates the counter and fences (Acquire). So a begin with a later pointer sees it cleared |
//! | `longest_ms` | begins | the publisher | Relaxed: only a maximum |
//!
//! The events that end and reopen plain begins enter the ring under `state`, so the log has them in the same order.

use std::collections::BTreeSet;
use std::sync::PoisonError;

use super::publisher::Publisher;
use super::{Begun, Owner, Sequencer};
use crate::event::Event;
use crate::invalid::WRITES_WITHOUT_DEADLINE_MS;
use crate::pointer::{SequencerTime, WritePointer};
use crate::published::holds::PLAIN_USED;
use crate::published::{Published, Unregistered};
use crate::ring::Ticket;
use crate::store::own_bookmark;
use crate::sync::{AtomicBool, AtomicU64, Mutex, MutexGuard, Ordering, fence};
use crate::table::{Held, Writer};
use crate::transaction::{BeginError, BeginOptions, Full};

impl Writer {
    fn may_be(self, writers: Unregistered) -> bool {
        matches!(
            (self, writers),
            (Writer::Unknown, _) | (Writer::Plain, Unregistered::Plain) | (Writer::Tephra, Unregistered::Tephra)
        )
    }
}

/// Transactions that began, and what their client has to wait for.
#[derive(Clone, Debug)]
pub struct Admitted {
    /// The transactions.
    pub begun: Begun,
    /// The client may learn of them once this ticket is published.
    pub awaited: Option<Ticket>,
}

#[derive(Default)]
pub(crate) struct Admission {
    /// Plain begins are durably allowed, and the publisher has yet to take note of the last one.
    is_in_use: AtomicBool,
    /// The longest timeout beyond the terms since the publisher last looked; 0 = none.
    longest_ms: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The log says, or is about to say, that plain begins have ended.
    is_closed: bool,
    /// The event that reopened them, until it is published.
    reopening: Option<Ticket>,
    /// A plain begin may have a pointer above `last`.
    is_used: bool,
    last: WritePointer,
    /// There may ever have been a plain begin.
    was_used: bool,
    /// For each kind of unregistered writer, the invalid transactions that are known to be of another.
    cleared: [BTreeSet<WritePointer>; 2],
}

impl Admission {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes whose transaction is about to become invalid.
    pub(super) fn note_invalid(&self, tx: WritePointer, held: &Held<'_>) {
        // A deferred transaction that is still in the table has written nothing.
        let writer = if held.is_deferred() { Writer::Registered } else { held.writer() };
        let mut state = self.lock();
        for writers in Unregistered::ALL.into_iter().filter(|writers| !writer.may_be(*writers)) {
            state.cleared[writers as usize].insert(tx);
        }
    }
}

impl Sequencer {
    /// As [`Sequencer::begin_bulk`], for clients that may write as soon as they know their pointers.
    ///
    /// # Errors
    /// As [`Sequencer::begin_bulk`].
    #[inline]
    pub fn admit(
        &self,
        now: SequencerTime,
        options: &BeginOptions,
        writer: Writer,
        shares: &[(u32, Owner)],
    ) -> Result<Admitted, BeginError> {
        let admit_plain = || match writer == Writer::Plain && !options.deferred {
            true => self.admit_plain().map_err(BeginError::Overloaded),
            false => Ok(None),
        };
        // A full ring is found before there is a transaction. Only a race leaves one, which no client knows, to expire.
        admit_plain()?;
        let begun = self.begin_as(now, options, writer, shares)?;
        fence(Ordering::Acquire);
        let mut awaited = admit_plain()?;
        if begun.deadline > now.plus_ms(self.limits.short_timeout_ms) {
            let has_none = begun.deadline == SequencerTime::NEVER;
            let timeout_ms = if has_none { WRITES_WITHOUT_DEADLINE_MS } else { begun.deadline.0 - now.0 };
            // A deferred transaction writes only as a batch, within a lease.
            self.admission.longest_ms.fetch_max(if options.deferred { 0 } else { timeout_ms }, Ordering::Relaxed);
            awaited = awaited.max(Some(begun.ticket));
        }
        Ok(Admitted { begun, awaited })
    }

    /// Makes sure that the log allows for plain writers, and returns the event to wait for.
    #[inline]
    pub(super) fn admit_plain(&self) -> Result<Option<Ticket>, Full> {
        if self.admission.is_in_use.load(Ordering::Relaxed) { Ok(None) } else { self.use_plain() }
    }

    #[cold]
    fn use_plain(&self) -> Result<Option<Ticket>, Full> {
        let mut state = self.admission.lock();
        if state.is_closed {
            let event = Event::StoreRemoved { name: own_bookmark(Unregistered::Plain.until()) };
            (state.reopening, state.is_closed) = (Some(self.ring.push(|_| event)?), false);
        }
        (state.is_used, state.was_used) = (true, true);
        self.admission.is_in_use.store(state.reopening.is_none(), Ordering::Relaxed);
        Ok(state.reopening)
    }
}

impl Publisher {
    /// Starts admitting begins as the published state says. Call it before the first one.
    pub fn start_admission(&mut self, published: &Published) {
        let mut state = self.sequencer().admission.lock();
        state.is_closed = !published.admits(Unregistered::Plain);
        state.last = WritePointer(self.next_pointer().0 - 1).max(WritePointer(1));
        state.was_used = !state.is_closed && published.csn().0 > 0;
    }

    /// Takes note of the plain begins so far. Returns true if there were any since the last call. Tickets below `released_to`
    /// are published.
    pub fn sample_plain_begins(&mut self, released_to: u64) -> bool {
        let sequencer = self.sequencer();
        let mut state = sequencer.admission.lock();
        state.reopening.take_if(|ticket| ticket.0 < released_to);
        sequencer.admission.is_in_use.store(false, Ordering::Relaxed);
        if state.is_used {
            state.last = WritePointer(sequencer.pointers.next_after_release().0 - 1);
        }
        std::mem::take(&mut state.is_used)
    }

    /// Logs that plain begins have ended, unless there was one since the last sample.
    ///
    /// # Errors
    /// If the ring is full. Plain begins then go on.
    pub fn close_plain_begins(&mut self, at_ms: u64) -> Result<(), Full> {
        let sequencer = self.sequencer();
        let mut state = sequencer.admission.lock();
        if state.is_closed || state.is_used {
            return Ok(());
        }
        let name = own_bookmark(Unregistered::Plain.until());
        let used = state.was_used.then(|| Event::StoreRegistered { name: own_bookmark(PLAIN_USED), at_ms });
        let created = Event::StoreRegistered { name: name.clone(), at_ms };
        for event in used.into_iter().chain([created, Event::StoreCleaned { name, bound: state.last, at_ms }]) {
            sequencer.ring.push(|_| event)?;
        }
        state.is_closed = true;
        Ok(())
    }

    /// The longest timeout beyond the terms, in ms, if a begin had one since the last call.
    pub fn take_long_timeout(&mut self) -> Option<u64> {
        let longest_ms = &self.sequencer().admission.longest_ms;
        (longest_ms.load(Ordering::Relaxed) > 0).then(|| longest_ms.swap(0, Ordering::Relaxed))
    }

    /// Passes to `look` the invalid transactions of this run that are not of these writers, although the published state
    /// cannot tell.
    pub fn with_cleared<T>(
        &self,
        published: &Published,
        writers: Unregistered,
        look: impl FnOnce(&BTreeSet<WritePointer>) -> T,
    ) -> T {
        let cleared = &mut self.sequencer().admission.lock().cleared[writers as usize];
        *cleared = published.unregistered(writers).map(|range| cleared.split_off(range.start())).unwrap_or_default();
        look(cleared)
    }
}
