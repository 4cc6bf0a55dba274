//! Records, commits and discards atomic batches; see [`crate::batch`].

use std::sync::Arc;

use super::{Decision, Sequencer, Writer, check};
use crate::batch::Batch;
use crate::conflict::Scratch;
use crate::event::Event;
use crate::label_id::LabelId;
use crate::pointer::{CommitNumber, SequencerTime, WritePointer};
use crate::ring::Ticket;
use crate::table::Ending;
use crate::transaction::{CommitError, Full, InvalidCause, Kind};

impl Sequencer {
    /// Records a transaction with its writes as an atomic batch, which commits once appliers have applied them. Returns
    /// the version of the writes and the event to wait for.
    ///
    /// A `blind` batch depends on no reads, so it is not checked against earlier commits. It takes a new pointer while
    /// its IDs are claimed, which puts its version above all earlier commits.
    ///
    /// # Errors
    /// The decision, as for a commit, if the batch is not recorded.
    pub fn record(
        &self,
        now: SequencerTime,
        tx: WritePointer,
        checkpoints: u32,
        batch: &Arc<Batch>,
        blind: bool,
        scratch: &mut Scratch,
    ) -> Result<(WritePointer, Ticket), Decision> {
        self.check_len(&batch.changes).map_err(Decision::Denied)?;
        let held = self.hold_to_commit(now, tx, checkpoints)?;
        if held.kind() == Kind::Long {
            return Err(Decision::Denied(CommitError::LongWithChanges { tx }));
        }
        if held.writer() != Writer::Registered {
            // Even a deferred transaction writes from here on. The reply waits for a later ticket anyway.
            self.admit_plain().map_err(|full| Decision::Denied(CommitError::Overloaded(full)))?;
        }
        self.drop_pending(tx, &held);
        if let Err(verdict) = self.held_ids.hold(tx, batch) {
            return Err(self.refuse(tx, held, verdict));
        }
        let claims = self.index.claim(&batch.changes, scratch);
        let large = self.large.under_way();
        let checked = || {
            check(&claims, large.as_deref(), held.snapshot(), &batch.changes)?;
            self.check_reserved(tx, &batch.changes.writes, &batch.changes.marks)
        };
        if !blind && let Err(verdict) = checked() {
            drop((large, claims));
            self.held_ids.release(tx, batch);
            return Err(self.refuse(tx, held, verdict));
        }
        let recorded = self.ring.reserve().and_then(|slot| {
            let event = |version| Event::BatchRecorded { tx, version, batch: batch.clone() };
            if !blind {
                held.end(Ending::Committing, slot.ticket());
                return Ok((tx, slot.fill(event(tx))));
            }
            let block = self.pointers.take(slot, 1)?;
            let version = block.first();
            held.end(Ending::Committing, block.ticket());
            Ok((version, block.into_slot().fill(event(version))))
        });
        if let Some(mut large) = large.filter(|_| recorded.is_ok()) {
            large.note_batch(tx, &batch.changes);
        }
        drop(claims);
        recorded.map_err(|full| {
            self.held_ids.release(tx, batch);
            Decision::Denied(CommitError::Overloaded(full))
        })
    }

    /// Commits a batch whose parts are all durably applied. The owner of the published state calls this exactly once.
    ///
    /// # Errors
    /// If the event ring is full; nothing has changed.
    pub fn commit_recorded(
        &self,
        tx: WritePointer,
        batch: &Batch,
        scratch: &mut Scratch,
    ) -> Result<(CommitNumber, Ticket), Full> {
        let mut stored = batch.changes.stored();
        let claims = self.index.claim(&batch.changes, scratch);
        let large = self.large.under_way();
        let (ticket, csn) = self.ring.push_commit(|_, csn| {
            self.winners.put(csn, tx, LabelId::NONE);
            Event::Commit { tx, stored: std::mem::take(&mut stored) }
        })?;
        if let Some(mut large) = large {
            large.note_commit(csn, &batch.changes);
        }
        claims.store(csn, &batch.changes);
        drop(claims);
        // The conflict index now covers these IDs.
        self.held_ids.release(tx, batch);
        Ok((csn, ticket))
    }

    /// Invalidates a batch that will never be applied. The owner of the published state calls this exactly once.
    ///
    /// # Errors
    /// If the event ring is full; nothing has changed.
    pub fn discard_recorded(&self, tx: WritePointer, batch: &Batch) -> Result<Ticket, Full> {
        let ticket = self.ring.push(|_| Event::Invalidated { tx, cause: InvalidCause::Asked })?;
        self.held_ids.release(tx, batch);
        Ok(ticket)
    }
}
