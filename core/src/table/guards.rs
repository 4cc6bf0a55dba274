//! Guards for the table: capacity reserved for new transactions, and the exclusive right to decide one.

use std::ops::Range;

use super::Writer;
use super::{
    ABORTING, BEGUN, CHECKPOINTS_SHIFT, COMMITTING, CSN_BITS, DEADLINE, DECIDING, Entries, FLAG_DEFERRED, FLAG_PENDING,
    INVALIDATING, LABEL_MASK, NewEntry, OPEN, REFUSED, STATE_MASK, TICKET, Table, kind, snapshot,
};
use crate::label_id::LabelId;
use crate::pointer::{CommitNumber, SequencerTime, WritePointer};
use crate::ring::Ticket;
use crate::sync::{AtomicU32, AtomicU64, Backoff, Ordering};
use crate::transaction::{Full, Kind};

/// Table capacity reserved for new transactions. Dropping it releases the unused part.
pub(crate) struct Reservation<'t> {
    table: &'t Table,
    left: u64,
}

/// The result of an attempt to hold a transaction.
pub(crate) enum Hold<'t> {
    Held(Held<'t>),
    /// It was ended by the event with this ticket.
    Ended(Ticket),
    Absent,
}

/// Exclusive access to a transaction. Dropping it without a decision restores the previous state.
pub(crate) struct Held<'t> {
    word: &'t AtomicU64,
    fields: &'t [AtomicU64; 4],
    extra: &'t AtomicU32,
    /// The state word before it was taken.
    before: u64,
}

/// How a transaction ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Ending {
    Committing = COMMITTING as isize,
    Aborting = ABORTING as isize,
    Invalidating = INVALIDATING as isize,
}

impl Table {
    /// Reserves capacity for `count` transactions.
    pub(crate) fn reserve(&self, count: u32) -> Result<Reservation<'_>, Full> {
        let mut open = self.open.load(Ordering::Relaxed);
        loop {
            let after = open + u64::from(count);
            if after > self.open_max {
                return Err(Full::OpenTransactions);
            }
            match self.open.update().compare_exchange_weak(open, after, Ordering::Relaxed, Ordering::Relaxed) {
                Ok(_) => return Ok(Reservation { table: self, left: u64::from(count) }),
                Err(now) => open = now,
            }
        }
    }

    /// Reserves capacity for transactions that survived a restart, even if they exceed the current limit.
    pub(crate) fn reserve_recovered(&self, count: usize) -> Reservation<'_> {
        self.open.update().fetch_add(count as u64, Ordering::Relaxed);
        Reservation { table: self, left: count as u64 }
    }

    /// Holds a transaction without waiting, if it is open and SHORT and has neither checkpoints nor a checked set.
    #[inline(always)]
    pub(crate) fn hold_plain(&self, tx: WritePointer) -> Option<Held<'_>> {
        let entries = self.entries();
        let (at, word) = entries.find_at_home(tx).or_else(|| self.search(tx))?;
        let held = entries.try_hold(at, word & !STATE_MASK | OPEN)?;
        (held.kind() == Kind::Short && held.extra() <= LABEL_MASK).then_some(held)
    }

    /// Holds a transaction, waiting while another thread holds it.
    pub(crate) fn hold(&self, tx: WritePointer) -> Hold<'_> {
        let mut wait = Backoff::default();
        loop {
            let Some((at, word)) = self.find(tx) else { return Hold::Absent };
            match word & STATE_MASK {
                OPEN | REFUSED => {
                    if let Some(held) = self.entries().try_hold(at, word) {
                        return Hold::Held(held);
                    }
                }
                DECIDING => wait.snooze(),
                _ => {
                    let ticket = self.fields[at][TICKET].load(Ordering::Relaxed);
                    if self.is_unchanged(at, word) {
                        return Hold::Ended(Ticket(ticket - 1));
                    }
                }
            }
        }
    }
}

impl<'t> Entries<'t> {
    /// Holds the entry if its state word is still `before`.
    #[inline(always)]
    fn try_hold(self, at: usize, before: u64) -> Option<Held<'t>> {
        let (word, fields, extra) = (&self.words[at], &self.fields[at], &self.extras[at]);
        // AcqRel, pair A: makes the fields and the previous holder's writes visible.
        word.compare_exchange(before, before & !STATE_MASK | DECIDING, Ordering::AcqRel, Ordering::Relaxed).ok()?;
        Some(Held { word, fields, extra, before })
    }
}

impl Reservation<'_> {
    /// Enters one transaction, open.
    #[cfg(test)]
    pub(crate) fn enter(&mut self, tx: WritePointer, new_entry: &NewEntry) {
        self.enter_as(tx, new_entry, false);
    }

    /// Enters one transaction, open or refused.
    pub(crate) fn enter_as(&mut self, tx: WritePointer, new_entry: &NewEntry, refused: bool) {
        self.left = self.left.checked_sub(1).expect("capacity was reserved");
        self.table.enter(tx.0..tx.0 + 1, new_entry, if refused { REFUSED } else { OPEN });
    }

    /// Enters consecutive transactions, open.
    pub(crate) fn enter_range(&mut self, pointers: Range<u64>, new_entry: &NewEntry) {
        self.left = self.left.checked_sub(pointers.end - pointers.start).expect("capacity was reserved");
        self.table.enter(pointers, new_entry, OPEN);
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        if self.left > 0 {
            self.table.open.update().fetch_sub(self.left, Ordering::Relaxed);
        }
    }
}

impl Held<'_> {
    /// True if a commit of it was refused before.
    pub(crate) fn was_refused(&self) -> bool {
        self.before & STATE_MASK == REFUSED
    }

    pub(crate) fn kind(&self) -> Kind {
        kind(self.field(BEGUN))
    }

    pub(crate) fn writer(&self) -> Writer {
        Writer::ALL[(self.field(BEGUN) >> CSN_BITS & 3) as usize]
    }

    pub(crate) fn is_deferred(&self) -> bool {
        self.field(BEGUN) & FLAG_DEFERRED != 0
    }

    pub(crate) fn snapshot(&self) -> CommitNumber {
        snapshot(self.field(BEGUN))
    }

    pub(crate) fn deadline(&self) -> SequencerTime {
        SequencerTime(self.field(DEADLINE))
    }

    pub(crate) fn label(&self) -> LabelId {
        LabelId((self.extra() & LABEL_MASK) as u16)
    }

    /// Number of checkpoints that it took.
    pub(crate) fn checkpoints(&self) -> u32 {
        self.extra() >> CHECKPOINTS_SHIFT
    }

    /// Counts one more checkpoint. The caller has checked the limit.
    pub(crate) fn add_checkpoint(&self) {
        self.set_extra(self.extra() + (1 << CHECKPOINTS_SHIFT));
    }

    /// True if a checked change set is kept for it.
    pub(crate) fn has_pending(&self) -> bool {
        self.extra() & FLAG_PENDING != 0
    }

    pub(crate) fn set_pending(&self, kept: bool) {
        let others = self.extra() & !FLAG_PENDING;
        self.set_extra(if kept { others | FLAG_PENDING } else { others });
    }

    // Relaxed, both: only the holder writes, and pair A orders successive holders.
    fn extra(&self) -> u32 {
        self.extra.load(Ordering::Relaxed)
    }

    fn set_extra(&self, extra: u32) {
        self.extra.store(extra, Ordering::Relaxed);
    }

    /// The ticket of the refusal, if that was in this run.
    pub(crate) fn refusal(&self) -> Option<Ticket> {
        self.field(TICKET).checked_sub(1).map(Ticket)
    }

    /// Marks the transaction as ended by this event. Call before filling the slot: the entry may be freed as soon as
    /// the consumer sees the event.
    pub(crate) fn end(self, ending: Ending, ticket: Ticket) {
        self.leave(ending as u64, ticket);
    }

    /// Marks the commit as refused by this event.
    pub(crate) fn refuse(self, ticket: Ticket) {
        self.leave(REFUSED, ticket);
    }

    fn leave(self, state: u64, ticket: Ticket) {
        self.fields[TICKET].store(ticket.0 + 1, Ordering::Relaxed);
        // Release, pair A: the state publishes the ticket.
        self.word.store(self.before & !STATE_MASK | state, Ordering::Release);
        std::mem::forget(self);
    }

    fn field(&self, index: usize) -> u64 {
        self.fields[index].load(Ordering::Relaxed)
    }
}

impl Drop for Held<'_> {
    fn drop(&mut self) {
        // Release, pair A: orders the next holder after this one.
        self.word.store(self.before, Ordering::Release);
    }
}
