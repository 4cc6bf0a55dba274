//! The decided state: begins, commits and aborts, decided in memory before they are durable.
//!
//! Any thread may call a [`Sequencer`]. Each decision goes into the event ring; the [`Publisher`] moves it to the log
//! and publishes it once it is durable. A result that reports a transaction's end carries a [`Ticket`], and may be sent
//! to the client only after that event is published.
//!
//! The steps of each operation, where to *hold* a transaction is to lock its table entry:
//!
//! - **begin**: reserve table capacity → reserve a ring slot → load the snapshot → take pointers → insert entries →
//!   fill the slot, all under one epoch pin. `pointers.rs` explains why the snapshot precedes the pointers. The slot
//!   precedes the entries so that the begin is logged before any end. The begins of several clients may take these steps
//!   together (`sequencer/begins.rs`).
//! - **commit**: hold → check the deadline → claim buckets → check IDs → take slot and commit number in one step → set
//!   the state → fill the slot → store IDs → release. Holding precedes claiming (`table.rs`), and nothing is stored
//!   until all IDs pass (`conflict.rs`). The state is set first because the entry may be freed as soon as the event is
//!   visible.
//! - **bulk**: the same for many commits or aborts under one ticket (`sequencer/bulk.rs`).
//! - **large commit**: the same in slices (`sequencer/sliced.rs`), ordered against other commits by `sliced_slot.rs`.
//! - **commit with writes**: any of these three under the mutex of the feeds (`sequencer/feeds.rs`), after a check of its
//!   basis (`sequencer/basis.rs`) and of its ranges (`sequencer/ranges.rs`).
//! - **can_commit**: hold → claim → check → release → keep the set. It is advisory: no event, and no ID stays taken.
//! - **checkpoint**: hold → slot → pointer → count → event. Holding puts its event before that of any end.
//! - **record**: hold → deadline → hold the IDs → claim → check → slot → state → event → release. The IDs stay held
//!   until the batch is applied, and its commit then stores them. `batch.rs` explains why they are held before the
//!   claim.
//! - **abort**, **invalidate**: hold → slot → state → event.
//!
//! A full ring is detected when the slot is reserved, before the transaction's state changes. The operation then
//! releases its locks and returns `Overloaded`.

mod admission;
mod basis;
mod batches;
mod begins;
mod bulk;
mod feeds;
mod owners;
mod publisher;
mod ranges;
mod recovered_conflicts;
mod reservations;
mod sliced;

pub use admission::Admitted;
pub use bulk::BulkCommitted;
pub use publisher::Publisher;
pub use recovered_conflicts::RecoveredConflicts;
pub use reservations::Reservation;
pub use sliced::LargeCommit;

use std::sync::Arc;

use crossbeam_epoch::pin;
use crossbeam_utils::CachePadded;

use crate::batch::Batch;
use crate::bulk::Decided;
use crate::change_set::{ChangeIds, ChangeSet, Changes, HotId, Submission};
use crate::conflict::{Claims, ConflictIndex, Scratch, Verdict};
use crate::current::{Current, current};
use crate::event::Event;
use crate::feed_record::EncodedRecord;
use crate::held_ids::HeldIds;
use crate::hot_ids::HotIds;
use crate::label_id::LabelId;
use crate::labels::Labels;
use crate::limits::Limits;
use crate::pending::PendingSets;
use crate::pointer::{CommitNumber, SequencerTime, WritePointer};
use crate::pointers::Pointers;
use crate::recent_commits::RecentCommits;
use crate::ring::{Ring, Ticket, ring};
use crate::sliced_slot::{LargeIds, LargeSlot};
use crate::snapshot::Snapshot;
use crate::sync::{AtomicBool, Mutex};
use crate::table::{Ending, Held, Hold, NewEntry, OpenView, Table, Writer};
use crate::transaction::{CHECKPOINTS_MAX, CommitError, Full, InvalidCause, Kind, OpenTransaction, Status};

/// The decided state, shared by all threads. It runs ahead of the log; a [`Publisher`] makes its decisions visible.
pub struct Sequencer {
    pub(crate) limits: Limits,
    pub(crate) pointers: Pointers,
    pub(crate) table: Table,
    pub(crate) ring: Arc<Ring>,
    pub(crate) current: Current,
    /// The invalid set is at its limit, so LONG begins are refused.
    pub(crate) invalid_full: AtomicBool,
    pub(crate) index: ConflictIndex,
    winners: RecentCommits,
    labels: Labels,
    hot_ids: HotIds,
    pub(crate) pending: PendingSets,
    pub(crate) held_ids: HeldIds,
    reservations: reservations::Reservations,
    large: LargeSlot,
    admission: admission::Admission,
    feeds: CachePadded<Mutex<feeds::Ledger>>,
}

/// The client that a transaction belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Owner {
    /// An opaque value, returned by [`Sequencer::for_each_open`]. After a restart it is 0, unless a server has logged it.
    pub session: u64,
    /// Its label, from [`Sequencer::label_id`]. After a restart there is none, unless a server has logged it.
    pub label: LabelId,
}

impl From<u64> for Owner {
    /// A session without a label.
    fn from(session: u64) -> Owner {
        Owner { session, label: LabelId::NONE }
    }
}

/// A sequencer's initial state, taken from the published state after recovery.
#[derive(Clone, Debug)]
pub struct Resume {
    /// The first pointer to issue. Greater than 0 and than every pointer issued before.
    pub next: WritePointer,
    /// The first pointer that may not be issued; durable.
    pub window_end: WritePointer,
    /// Number of the last commit.
    pub csn: CommitNumber,
    /// Writes at or before this commit may be missing from the conflict index, so older snapshots are refused.
    pub index_floor: CommitNumber,
    /// The snapshot that the first begins start from.
    pub snapshot: Arc<Snapshot>,
    /// Transactions that have not ended.
    pub open: Vec<OpenTransaction>,
    /// Atomic batches that have not committed.
    pub batches: Vec<(WritePointer, Arc<Batch>)>,
}

/// Transactions that began together: `count` consecutive pointers from `first` on, on one snapshot.
#[derive(Clone, Debug)]
pub struct Begun {
    /// The first one's pointer.
    pub first: WritePointer,
    /// Number of transactions.
    pub count: u32,
    /// Their snapshot. Its read pointer is below all of their pointers.
    pub snapshot: Arc<Snapshot>,
    /// When they expire.
    pub deadline: SequencerTime,
    /// The ticket of the begin event. The reply need not wait for it.
    pub ticket: Ticket,
}

/// The result of a commit.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub enum Decision {
    /// The transaction commits, and becomes visible once the ticket is published.
    Committed {
        /// Its place in the order of commits.
        csn: CommitNumber,
        /// The event to wait for.
        ticket: Ticket,
    },
    /// The commit is refused permanently: a conflict, a snapshot that is too old, an expiry or an earlier refusal.
    Refused {
        /// The reason.
        error: CommitError,
        /// The event to wait for.
        ticket: Ticket,
    },
    /// Nothing changed; the reply may be sent at once.
    Denied(CommitError),
    /// The transaction has already ended. The published state has its outcome once this ticket is published.
    Ending {
        /// The event to wait for.
        ticket: Ticket,
    },
    /// The transaction is not open. The published state may have its outcome.
    Unknown,
}

/// The result of [`Sequencer::can_commit`]. It is advisory and reserves nothing.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub enum Advice {
    /// The transaction would commit now. A commit may refer to the set by this digest.
    Passes {
        /// The set's [digest](ChangeSet::digest).
        digest: u64,
    },
    /// It would not commit. After a conflict, wait until all decisions are published, so that a retry sees the winner.
    Fails(CommitError),
    /// It can never commit: it was refused or has expired. Reply once this ticket is published.
    Refused {
        /// The reason.
        error: CommitError,
        /// The event to wait for.
        ticket: Ticket,
    },
    /// The transaction has already ended. The published state has its outcome once this ticket is published.
    Ending {
        /// The event to wait for.
        ticket: Ticket,
    },
    /// The transaction is not open. The published state may have its outcome.
    Unknown,
}

/// The result of a checkpoint.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub enum Checkpointing {
    /// A new pointer was taken. The client must not write under it before the ticket is published.
    Taken {
        /// The new write pointer.
        pointer: WritePointer,
        /// The event to wait for.
        ticket: Ticket,
    },
    /// The checkpoint exists already. The published state has its pointer once all decisions so far are published.
    Repeated,
    /// Refused permanently: the transaction has expired, or its commit was refused.
    Refused {
        /// The reason.
        error: CommitError,
        /// The event to wait for.
        ticket: Ticket,
    },
    /// Nothing changed; the reply may be sent at once.
    Denied(CommitError),
    /// The transaction has already ended. The published state has its outcome once this ticket is published.
    Ending {
        /// The event to wait for.
        ticket: Ticket,
    },
    /// The transaction is not open. The published state may have its outcome.
    Unknown,
}

/// The result of an abort or an invalidation.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use]
pub enum End {
    /// The transaction ends with this status, which becomes visible once the ticket is published.
    Ended {
        /// `Aborted` or `Invalid`.
        status: Status,
        /// The event to wait for.
        ticket: Ticket,
    },
    /// The transaction has already ended. The published state has its outcome once this ticket is published.
    Ending {
        /// The event to wait for.
        ticket: Ticket,
    },
    /// The transaction is not open. The published state may have its outcome.
    Unknown,
    /// Nothing changed; the reply may be sent at once.
    Denied(CommitError),
}

/// What a commit with writes brings to its decision.
struct Entry {
    record: Box<EncodedRecord>,
    /// Set for a validating commit: the commit up to which its client has validated its IDs.
    ids_validated_to: Option<CommitNumber>,
}

/// Why a transaction cannot be checked, committed or given a checkpoint.
enum NotOpen {
    Refused(CommitError, Ticket),
    Denied(CommitError),
    Ending(Ticket),
    Unknown,
}

/// The results of those three calls each have these variants.
macro_rules! from_not_open {
    ($($result:ident::$denied:ident),*) => {$(
        impl From<NotOpen> for $result {
            fn from(not_open: NotOpen) -> $result {
                match not_open {
                    NotOpen::Refused(error, ticket) => $result::Refused { error, ticket },
                    NotOpen::Denied(error) => $result::$denied(error),
                    NotOpen::Ending(ticket) => $result::Ending { ticket },
                    NotOpen::Unknown => $result::Unknown,
                }
            }
        }
    )*};
}
from_not_open!(Advice::Fails, Decision::Denied, Checkpointing::Denied);

/// Starts a sequencer with an empty conflict index. A transaction whose snapshot precedes `from.index_floor` is refused
/// as too old.
///
/// # Panics
/// If the limits contradict each other ([`Limits::check`]).
pub fn resume(limits: Limits, from: Resume) -> (Arc<Sequencer>, Publisher) {
    let recovered = RecoveredConflicts::new(&limits, from.index_floor);
    resume_with(limits, from, recovered)
}

/// Starts a sequencer with recovered conflict state, which must have been created with the same limits.
///
/// # Panics
/// If the limits contradict each other ([`Limits::check`]).
pub fn resume_with(limits: Limits, from: Resume, recovered: RecoveredConflicts) -> (Arc<Sequencer>, Publisher) {
    let (mut index, winners) = recovered.into_parts();
    index.raise_floor(from.index_floor);
    let (ring, consumer) = ring(limits.event_ring_slots, from.csn);
    let (current, replacer) = current(from.snapshot);
    let table = Table::new(limits.open_max, from.open.len());
    let mut reservation = table.reserve_recovered(from.open.len());
    for open in &from.open {
        let new_entry = NewEntry {
            kind: open.kind,
            deferred: open.deferred,
            detached: open.detached,
            // Tephra's transactions are detached.
            writer: if open.detached { Writer::Unknown } else { Writer::Plain },
            snapshot: open.snapshot,
            deadline: open.deadline,
            owner: 0,
            label: LabelId::NONE,
            checkpoints: open.checkpoints,
        };
        reservation.enter_as(open.tx, &new_entry, open.refused);
    }
    drop(reservation);
    let pointers = Pointers::new(from.next, from.window_end);
    let invalid_full = AtomicBool::new(false);
    let (labels, pending) = (Labels::new(limits.labels), PendingSets::new(limits.pending_ids_max));
    let (hot_ids, held_ids) = (HotIds::default(), HeldIds::default());
    for (tx, batch) in &from.batches {
        held_ids.hold_recovered(*tx, batch);
    }
    let sequencer = Arc::new(Sequencer {
        limits,
        pointers,
        table,
        ring,
        current,
        invalid_full,
        index,
        winners,
        labels,
        hot_ids,
        pending,
        held_ids,
        reservations: Default::default(),
        large: LargeSlot::default(),
        admission: admission::Admission::default(),
        feeds: CachePadded::default(),
    });
    let publisher = Publisher::new(sequencer.clone(), consumer, replacer);
    (sequencer, publisher)
}

impl Sequencer {
    pub(crate) fn into_parts(self) -> (ConflictIndex, RecentCommits) {
        (self.index, self.winners)
    }

    /// The limits that it was created with.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The newest snapshot.
    pub fn snapshot(&self) -> Arc<Snapshot> {
        self.current.load(&pin())
    }

    /// Interns a label and returns its ID, for an [`Owner`].
    pub fn label_id(&self, label: &str) -> LabelId {
        self.labels.id(label)
    }

    /// True if there are [`LABELS_MAX`](crate::LABELS_MAX) labels. New ones are ignored until the next start.
    pub fn labels_are_full(&self) -> bool {
        self.labels.is_full()
    }

    /// The text of a label.
    pub fn label(&self, id: LabelId) -> Option<Arc<str>> {
        self.labels.text(id)
    }

    /// The change IDs with the most conflicts in this run, highest guaranteed count first, decayed to `now_ms` (ms
    /// since the Unix epoch). At most [`HOT_IDS_MAX`](crate::HOT_IDS_MAX).
    pub fn hot_ids(&self, now_ms: u64) -> Vec<HotId> {
        self.hot_ids.list(now_ms, |label| self.labels.text(label))
    }

    /// As [`Sequencer::hot_ids`] at the time of the next write pointer, which may be far from this machine's wall clock.
    pub fn current_hot_ids(&self) -> Vec<HotId> {
        self.hot_ids(self.pointers.next().ms_since_epoch())
    }

    /// Number of checked change sets that wait for their commit.
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// Checks whether a commit would succeed now, and keeps the set for a commit by digest. Reserves nothing.
    pub fn can_commit(
        &self,
        now: SequencerTime,
        tx: WritePointer,
        changes: &ChangeSet,
        scratch: &mut Scratch,
    ) -> Advice {
        let held = match self.hold_to_check(now, tx, changes) {
            Ok(held) => held,
            Err(advice) => return advice,
        };
        if let Err(verdict) = self.claim_and_check(tx, held.snapshot(), changes, scratch) {
            return Advice::Fails(self.verdict(tx, &held, verdict));
        }
        let digest = changes.digest();
        held.set_pending(self.pending.put(tx, digest, Arc::new(changes.clone()), held.has_pending()));
        Advice::Passes { digest }
    }

    /// Holds a transaction that is open, not refused and not expired.
    #[inline(always)]
    fn hold_open(&self, now: SequencerTime, tx: WritePointer) -> Result<Held<'_>, NotOpen> {
        match self.table.hold(tx) {
            Hold::Held(held) if held.was_refused() => {
                let error = CommitError::NotInProgress { tx, ended: Status::Refused };
                Err(match held.refusal() {
                    Some(ticket) => NotOpen::Refused(error, ticket),
                    // The refusal of an earlier run is durable.
                    None => NotOpen::Denied(error),
                })
            }
            Hold::Held(held) if now >= held.deadline() => Err(self.expire(tx, held)),
            Hold::Held(held) => Ok(held),
            Hold::Ended(ticket) => Err(NotOpen::Ending(ticket)),
            Hold::Absent => Err(NotOpen::Unknown),
        }
    }

    /// Holds a transaction if its changes may be checked now.
    fn hold_to_check(&self, now: SequencerTime, tx: WritePointer, changes: &ChangeSet) -> Result<Held<'_>, Advice> {
        self.check_len(changes).map_err(Advice::Fails)?;
        let held = self.hold_open(now, tx)?;
        if held.kind() == Kind::Long && !changes.is_empty() {
            return Err(Advice::Fails(CommitError::LongWithChanges { tx }));
        }
        Ok(held)
    }

    fn claim_and_check(
        &self,
        tx: WritePointer,
        snapshot: CommitNumber,
        changes: &ChangeSet,
        scratch: &mut Scratch,
    ) -> Result<(), Verdict> {
        let claims = self.index.claim(changes, scratch);
        check(&claims, self.large.under_way().as_deref(), snapshot, changes)?;
        self.check_taken(tx, changes)
    }

    /// Checks claimed IDs against those that batches hold, and those that are reserved.
    #[inline]
    fn check_taken(&self, tx: WritePointer, changes: &ChangeSet) -> Result<(), Verdict> {
        self.held_ids.check(changes)?;
        self.check_reserved(tx, &changes.writes, &changes.marks)
    }

    /// Decides a commit.
    pub fn commit<'c>(
        &self,
        now: SequencerTime,
        tx: WritePointer,
        submission: impl Into<Submission<'c>>,
        scratch: &mut Scratch,
    ) -> Decision {
        let submission = submission.into();
        if let Changes::Given(changes) = submission.changes
            && let Err(error) = self.check_len(changes)
        {
            return Decision::Denied(error);
        }
        let held = match self.hold_to_commit(now, tx, submission.checkpoints) {
            Ok(held) => held,
            Err(decision) => return decision,
        };
        match submission.changes {
            Changes::Given(changes) if held.kind() == Kind::Long && !changes.is_empty() => {
                Decision::Denied(CommitError::LongWithChanges { tx })
            }
            Changes::Given(changes) => self.decide(tx, held, changes, scratch, None),
            Changes::Checked(digest) => match self.pending.take(tx, digest) {
                Some(changes) => {
                    held.set_pending(false);
                    self.decide(tx, held, &changes, scratch, None)
                }
                None => Decision::Denied(CommitError::NeedChanges { tx }),
            },
        }
    }

    /// Holds a transaction if it may commit now.
    #[inline]
    fn hold_to_commit(&self, now: SequencerTime, tx: WritePointer, named: u32) -> Result<Held<'_>, Decision> {
        let held = self.hold_open(now, tx)?;
        let known = held.checkpoints();
        if known != named {
            return Err(Decision::Denied(CommitError::CheckpointMismatch { tx, known, named }));
        }
        Ok(held)
    }

    /// Gives a transaction its `number`th checkpoint pointer, counted from 1. Repeating a request, as after a lost
    /// reply, takes no new pointer.
    pub fn checkpoint(&self, now: SequencerTime, tx: WritePointer, number: u32) -> Checkpointing {
        let held = match self.hold_open(now, tx) {
            Ok(held) => held,
            Err(not_open) => return not_open.into(),
        };
        let known = held.checkpoints();
        if (1..=known).contains(&number) {
            return Checkpointing::Repeated;
        }
        if number != known + 1 {
            let named = number.saturating_sub(1);
            return Checkpointing::Denied(CommitError::CheckpointMismatch { tx, known, named });
        }
        if known == CHECKPOINTS_MAX {
            return Checkpointing::Denied(CommitError::TooManyCheckpoints { tx, max: CHECKPOINTS_MAX });
        }
        match self.ring.reserve().and_then(|slot| self.pointers.take(slot, 1)) {
            Ok(block) => {
                held.add_checkpoint();
                let pointer = block.first();
                Checkpointing::Taken { pointer, ticket: block.into_slot().fill(Event::Checkpoint { tx, pointer }) }
            }
            Err(full) => Checkpointing::Denied(CommitError::Overloaded(full)),
        }
    }

    fn check_len(&self, changes: &ChangeSet) -> Result<(), CommitError> {
        let (len, max) = (changes.len(), self.limits.change_ids_max);
        if len > max {
            return Err(CommitError::ChangeSetTooLarge { len: len as u64, max: max as u64 });
        }
        Ok(())
    }

    /// Decides the commit of a held transaction that has not expired.
    fn decide(
        &self,
        tx: WritePointer,
        held: Held<'_>,
        changes: &ChangeSet,
        scratch: &mut Scratch,
        entry: Option<Entry>,
    ) -> Decision {
        // Allocation and blocking happen before the first claim.
        self.drop_pending(tx, &held);
        let label = self.labels.of_committed(held.label());
        let mut stored = changes.stored();
        let ids_validated_to = entry.as_ref().and_then(|entry| entry.ids_validated_to);
        let snapshot = held.snapshot().max(ids_validated_to.unwrap_or_default());
        let claims = self.index.claim(changes, scratch);
        let large = self.large.under_way();
        let checked = check(&claims, large.as_deref(), snapshot, changes);
        if let Err(verdict) = checked.and_then(|()| self.check_taken(tx, changes)) {
            drop(large);
            drop(claims);
            return self.refuse_or_deny(tx, held, verdict, ids_validated_to.is_some());
        }
        match self.push_commit(tx, held, label, &mut stored, entry.map(|entry| entry.record)) {
            Ok((ticket, csn)) => {
                if let Some(mut large) = large {
                    large.note_commit(csn, changes);
                }
                claims.store(csn, changes);
                Decision::Committed { csn, ticket }
            }
            Err(full) => Decision::Denied(CommitError::Overloaded(full)),
        }
    }

    /// Takes the commit number, and moves `stored` into the event.
    #[inline(always)]
    fn push_commit(
        &self,
        tx: WritePointer,
        held: Held<'_>,
        label: LabelId,
        stored: &mut ChangeIds,
        entry: Option<Box<EncodedRecord>>,
    ) -> Result<(Ticket, CommitNumber), Full> {
        if let Some(entry) = entry {
            let (slot, csn) = self.ring.reserve_commits(1)?;
            self.winners.put(csn, tx, label);
            held.end(Ending::Committing, slot.ticket());
            return Ok((slot.fill_with(Decided::of_entry(tx, std::mem::take(stored), entry)), csn));
        }
        self.ring.push_commit(|ticket, csn| {
            self.winners.put(csn, tx, label);
            held.end(Ending::Committing, ticket);
            Event::Commit { tx, stored: std::mem::take(stored) }
        })
    }

    fn verdict(&self, tx: WritePointer, held: &Held<'_>, verdict: Verdict) -> CommitError {
        match verdict {
            Verdict::Conflict { id, csn } => {
                let winner = self.winners.get(csn, || self.ring.last_commit());
                self.hot_ids.note(tx.ms_since_epoch(), id, winner.map_or(LabelId::NONE, |(_, label)| label));
                let label = winner.and_then(|(_, label)| self.labels.text(label));
                CommitError::Conflict { tx, change_id: id.0, csn, winner: winner.map(|(tx, _)| tx), label }
            }
            Verdict::Reserved { id, holder } => {
                let label = holder.and_then(|holder| self.view(holder)).map_or(LabelId::NONE, |open| open.label);
                self.hot_ids.note(tx.ms_since_epoch(), id, label);
                let label = self.labels.text(label);
                CommitError::Conflict { tx, change_id: id.0, csn: CommitNumber(0), winner: holder, label }
            }
            Verdict::TooOld { mark } => CommitError::TooOld { tx, snapshot: held.snapshot(), mark },
            Verdict::Held { id, batch } => CommitError::Held { tx, change_id: id.0, batch },
        }
    }

    /// Drops the transaction's checked set, if any. If the transaction stays open, its commit must carry the changes.
    fn drop_pending(&self, tx: WritePointer, held: &Held<'_>) {
        if held.has_pending() {
            self.pending.remove(tx);
            held.set_pending(false);
        }
    }

    /// Refuses a commit. A validating commit that is too old is only denied, since its client may know more than the index.
    fn refuse_or_deny(&self, tx: WritePointer, held: Held<'_>, verdict: Verdict, is_validating: bool) -> Decision {
        match verdict {
            Verdict::TooOld { .. } if is_validating => Decision::Denied(self.verdict(tx, &held, verdict)),
            _ => self.refuse(tx, held, verdict),
        }
    }

    fn refuse(&self, tx: WritePointer, held: Held<'_>, verdict: Verdict) -> Decision {
        let error = self.verdict(tx, &held, verdict);
        let pushed = self.ring.push(|ticket| {
            held.refuse(ticket);
            Event::Refused { tx }
        });
        decision(pushed, error)
    }

    /// Invalidates an expired transaction.
    fn expire(&self, tx: WritePointer, held: Held<'_>) -> NotOpen {
        let event = Event::Invalidated { tx, cause: InvalidCause::Expired };
        match self.push_end(tx, held, Ending::Invalidating, event) {
            Ok(ticket) => NotOpen::Refused(CommitError::Expired { tx }, ticket),
            Err(full) => NotOpen::Denied(CommitError::Overloaded(full)),
        }
    }

    /// Ends a transaction whose writes were rolled back, or that wrote nothing. A LONG one becomes invalid.
    pub fn abort(&self, tx: WritePointer) -> End {
        self.end(tx, |held| match held.kind() {
            Kind::Short => None,
            Kind::Long => Some(InvalidCause::LongAborted),
        })
    }

    /// Ends a transaction without a rollback.
    pub fn invalidate(&self, tx: WritePointer, cause: InvalidCause) -> End {
        self.end(tx, |_| Some(cause))
    }

    /// Ends the doubt about a transaction: an open one becomes invalid. `None`, and nothing changes, if its commit was
    /// refused: that is final, and its client may still roll back.
    pub fn settle(&self, tx: WritePointer) -> Option<End> {
        match self.table.hold(tx) {
            Hold::Held(held) if held.was_refused() => None,
            hold => Some(self.end_held(tx, hold, |_| Some(InvalidCause::Settled))),
        }
    }

    fn end(&self, tx: WritePointer, cause: impl FnOnce(&Held<'_>) -> Option<InvalidCause>) -> End {
        self.end_held(tx, self.table.hold(tx), cause)
    }

    fn end_held(&self, tx: WritePointer, hold: Hold<'_>, cause: impl FnOnce(&Held<'_>) -> Option<InvalidCause>) -> End {
        let held = match hold {
            Hold::Held(held) => held,
            Hold::Ended(ticket) => return End::Ending { ticket },
            Hold::Absent => return End::Unknown,
        };
        let (status, ending, event) = match cause(&held) {
            None => (Status::Aborted, Ending::Aborting, Event::Aborted { tx }),
            Some(cause) => (Status::Invalid(cause), Ending::Invalidating, Event::Invalidated { tx, cause }),
        };
        match self.push_end(tx, held, ending, event) {
            Ok(ticket) => End::Ended { status, ticket },
            Err(full) => End::Denied(CommitError::Overloaded(full)),
        }
    }

    fn push_end(&self, tx: WritePointer, held: Held<'_>, ending: Ending, event: Event) -> Result<Ticket, Full> {
        self.drop_pending(tx, &held);
        if ending == Ending::Invalidating {
            self.admission.note_invalid(tx, &held);
        }
        self.ring.push(|ticket| {
            held.end(ending, ticket);
            event
        })
    }

    /// A transaction's status: open, refused, or `Deciding` if its end is not published. `None` if it is not in the
    /// table; the published state may then have it.
    pub fn look(&self, tx: WritePointer) -> Option<Status> {
        self.table.look(tx)
    }

    /// The details of an open transaction; `None` if it is not in the table.
    pub fn view(&self, tx: WritePointer) -> Option<OpenView> {
        self.table.view(tx)
    }

    /// Number of open transactions, including those whose end is not published yet.
    pub fn open_len(&self) -> u64 {
        self.table.len()
    }

    /// The ticket that the next event gets.
    pub fn next_ticket(&self) -> Ticket {
        self.ring.next_ticket()
    }

    /// Number of the last commit that was decided.
    pub fn decided_csn(&self) -> CommitNumber {
        self.ring.last_commit()
    }

    /// Visits every transaction that is open throughout the scan, and possibly some that begin or end during it.
    ///
    /// Scans the whole table, 16 MiB by default, so do not call it once per transaction.
    pub fn for_each_open(&self, visit: impl FnMut(&OpenView)) {
        self.table.for_each(visit);
    }
}

/// Checks claimed IDs against all commits: those in the index, and a large one that is still being stored.
#[inline]
fn check(
    claims: &Claims<'_>,
    large: Option<&LargeIds>,
    snapshot: CommitNumber,
    changes: &ChangeSet,
) -> Result<(), Verdict> {
    claims.check(snapshot, changes)?;
    large.map_or(Ok(()), |large| large.check(snapshot, changes))
}

fn decision(pushed: Result<Ticket, Full>, error: CommitError) -> Decision {
    match pushed {
        Ok(ticket) => Decision::Refused { error, ticket },
        Err(full) => Decision::Denied(CommitError::Overloaded(full)),
    }
}

/// An injected bug, which the loom models must find.
#[cfg(loom)]
impl Sequencer {
    /// A tick on a thread other than the publisher's, which can only be logged later.
    pub fn tick_apart(&self, now_ms: u64) -> Option<Event> {
        self.pointers.tick(now_ms)
    }
}
