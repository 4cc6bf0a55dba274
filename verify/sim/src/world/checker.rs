//! The online checker: compares replies, snapshots and reads with the reference model as they occur.

mod counter;
mod intents;
pub(crate) mod logged;
mod maintenance;

use std::sync::Arc;

use rustc_hash::{FxHashMap, FxHashSet};
use seriatim_core::{ChangeId, ChangeSet, CommitError, InvalidCause, Snapshot, Status, WritePointer};
use seriatim_wire::{Fenced, ListKind, State, TransactionInfo};

use crate::call::{Call, CallContext, CallResult};
use crate::invariants;
use crate::log_reader::WrittenGroup;
use crate::mutex::lock;
use crate::probes::{ExtraProbe, Probe};
use crate::reference::TxState;
use crate::store::{ADDS, BULK, Key, LATE, Version, first_value};
use crate::violation::{CheckResult, ensure, violation};
use crate::world::World;

/// One snapshot in this many is checked against all transactions, not only the recent ones.
const FULL_CHECK_ONE_IN: u32 = 16;

/// Time without faults after which every decision is durable.
const DURABLE_WITHIN_US: u64 = 500_000;

/// What the clients have received so far, which later replies must respect.
#[derive(Default)]
pub(crate) struct Received {
    /// The highest commit number and the highest pointer.
    csn: u64,
    pointer: u64,
    pointers: FxHashSet<u64>,
    /// The transactions that were open at each fence request, by worker step.
    fences: FxHashMap<u64, Vec<WritePointer>>,
    /// The change IDs that any begin has asked to reserve.
    reserved: FxHashSet<u64>,
    /// When the last two groups became durable.
    groups_us: [u64; 2],
}

impl Received {
    pub fn csn(&self) -> u64 {
        self.csn
    }

    pub fn pointer(&self) -> u64 {
        self.pointer
    }

    /// A restore has taken back the commits after `csn`.
    pub fn restore(&mut self, csn: u64) {
        self.csn = csn;
    }

    pub fn reservation_requested(&mut self, ids: &[ChangeId]) {
        self.reserved.extend(ids.iter().map(|id| id.0));
    }

    pub fn fence_requested(&mut self, step: u64, open: Vec<WritePointer>) {
        self.fences.insert(step, open);
    }
}

impl World {
    /// Passes a group that has become durable to the reference model.
    pub fn check_group(&mut self, bytes: &[u8]) -> CheckResult {
        let Some(group) = WrittenGroup::read(bytes) else {
            return violation(invariants::DURABLE, "a log write is not a valid group");
        };
        self.probes.hit_if(group.records == 0, Probe::ClosingGroup);
        let bound = self.knobs.options.log.group_bytes_max;
        self.probes.hit_if(group.end() - group.header_at > bound / 4 * 3, Probe::GroupFull);
        let seen = self.reference.group(&group)?;
        self.check_logged_time(group.commit_time_ms)?;
        let values = [("first", group.first_lsn), ("records", group.records.into()), ("csn", self.reference.csn())];
        self.trace.mix_bytes(bytes);
        self.note("durable", &values);
        self.probes.add(Probe::Expired, seen.expired);
        self.probes.add(Probe::SurvivorExpired, seen.survivors_expired);
        self.probes.add(Probe::GraceInvalidated, seen.disconnected_invalid);
        self.probes.add(Probe::GraceAborted, seen.disconnected_aborted);
        self.probes.add(Probe::InvalidCleaned, seen.rolled_back_invalid);
        self.probes.add(Probe::Unaccounted, seen.unaccounted);
        self.probes.add(Probe::Survived, seen.survivors);
        self.probes.add(Probe::InvalidTruncated, seen.truncated);
        self.probes.add(Probe::Pruned, seen.pruned);
        self.probes.add(Probe::PrunedUnaccounted, seen.forgotten_unaccounted);
        self.probes.add(Probe::TruncatedBefore, seen.truncated_before);
        self.probes.add(Probe::SpareRemoved, seen.stores_removed);
        self.probes.add(Probe::SlicedCommit, seen.sliced_commits);
        self.probes.add(Probe::OpenAtTakeover, seen.survivors);
        for known in seen.committed_after_restart.iter().map(|tx| &self.reference.transactions[tx]) {
            self.probes.hit(if self.knobs.is_cluster() {
                Probe::CommittedUnderNext
            } else {
                Probe::CommittedAfterRestart
            });
            let is_older_batch = known.recorded_boots.is_some_and(|boots| boots < self.reference.boots.len());
            self.probes.hit_extra(ExtraProbe::BatchUnderNext, is_older_batch);
            self.probes.hit_extra(ExtraProbe::CheckpointsUnderNext, !known.checkpoints.is_empty());
            let is_add = known
                .submitted
                .as_ref()
                .is_some_and(|submitted| submitted.writes.iter().any(|write| write.key == ADDS));
            self.probes.hit_extra(ExtraProbe::AddUnderNext, is_add);
        }
        if seen.is_reset {
            self.follow_reset(&seen.forgotten);
        }
        self.check_forgotten(&seen.forgotten)?;
        self.check_released()?;
        self.back_up(&group, seen.is_reset);
        let [earlier_us, last_us] = self.received.groups_us;
        self.received.groups_us = [last_us, self.now()];
        seen.orphans.iter().try_for_each(|tx| self.check_orphan(*tx, earlier_us))
    }

    /// A transaction may end for a disconnect only if its session really has been without a connection. Replication may
    /// take any time, but a group is only opened once the one two before it is durable, at `opened_us`.
    fn check_orphan(&self, tx: WritePointer, opened_us: u64) -> CheckResult {
        let Some(known) = self.reference.transactions.get(&tx).filter(|known| known.session != 0) else {
            return Ok(());
        };
        let Some(client) = self.clients.iter().find(|client| client.session() == known.session) else { return Ok(()) };
        let connection = self.leader().and_then(|leader| client.connection_to(leader));
        let connection = connection.filter(|connection| !self.connections.has_lost_server(*connection));
        let since_us = connection.and_then(|connection| self.connections.works_since_us(connection));
        // Disk and server faults can delay a decision's log write until the client is back.
        let before_us = if self.knobs.is_cluster() { opened_us } else { self.now() }.saturating_sub(DURABLE_WITHIN_US);
        let is_there = since_us.is_some_and(|since_us| since_us < before_us) && self.disturbances.until_us < before_us;
        ensure(!is_there, invariants::ROLLED_BACK, || {
            format!("{tx} was ended for a disconnect, but its client has been connected since {since_us:?}")
        })
    }

    /// Checks a reply, even if no worker waits for it any more.
    pub fn check_reply(
        &mut self,
        client: usize,
        call: Call,
        result: &CallResult,
        context: &CallContext,
        step: u64,
    ) -> CheckResult {
        match (call, result) {
            (Call::Begin(count), CallResult::Begun(Ok((first, snapshot)))) => {
                self.probes.hit_if(count > 1, Probe::BlockBegun);
                let mut pointers = (first.0..first.0 + u64::from(count)).map(WritePointer);
                pointers.try_for_each(|tx| self.check_begun(self.clients[client].target, tx, snapshot, context))
            }
            (Call::Fence(_), CallResult::Fenced(fenced)) => self.check_fence(step, *fenced),
            (Call::State, CallResult::State(state)) => self.check_state(state, context),
            (Call::Reset, CallResult::Reset(floor)) => self.check_reset(*floor),
            (Call::Store(_), CallResult::Store(reply)) => self.check_store(reply, context),
            (Call::Image, CallResult::Image(bytes, total)) => self.check_image(bytes, *total, context),
            (Call::TruncateBefore(bound), CallResult::TruncatedBefore(truncated)) => {
                self.check_truncated_before(bound, *truncated)
            }
            (Call::List(kind), CallResult::Listed(entries)) => self.check_list(kind, entries),
            (Call::Snapshot, CallResult::Snapshot(snapshot)) => self.check_snapshot(snapshot, context),
            (Call::Timestamps(count), CallResult::Timestamps(Ok(first))) => self.check_pointer(*first, count, context),
            (Call::Commit(tx, is_checked), CallResult::Committed(Ok(csn))) => {
                self.probes.hit_if(is_checked, Probe::CommittedChecked);
                let is_older =
                    self.reference.transactions.get(&tx).is_some_and(|known| known.boots < self.reference.boots.len());
                self.probes.hit_if(is_older && !context.has_ended, Probe::AcknowledgedByNext);
                self.check_committed(tx, csn.0)
            }
            (Call::Commit(tx, _), CallResult::Committed(Err(error)))
            | (Call::Record(tx), CallResult::Recorded(Err(error))) => self.check_refusal(tx, error, context),
            (Call::Record(tx), CallResult::Recorded(Ok(()))) => self.check_status(tx, Status::Recorded, context),
            (Call::Check(tx), CallResult::Checked(Err(error))) => self.check_can_commit(tx, error, context),
            (Call::Checkpoint(tx, _), CallResult::Checkpoint(Ok(pointer))) => self.check_checkpoint(tx, *pointer),
            (Call::Checkpoint(tx, _), CallResult::Checkpoint(Err(error))) => self.check_refusal(tx, error, context),
            (Call::Settle(tx), CallResult::Status(status)) => {
                let is_in_doubt = matches!(status, Status::Open | Status::Deciding);
                ensure(!is_in_doubt, invariants::OUTCOME, || {
                    format!("in-doubt commit {tx} was settled as {status:?}")
                })?;
                let was_deciding = matches!(status, Status::Committed(_)) && !context.has_ended;
                self.probes.hit_if(was_deciding, Probe::SettledDeciding);
                self.check_status(tx, *status, context)
            }
            (
                Call::Abort(tx) | Call::Status(tx) | Call::Applied(tx, _) | Call::Retry(tx),
                CallResult::Status(status),
            ) => self.check_status(tx, *status, context),
            (Call::Invalidate(tx), CallResult::Ended(ended)) => self.check_ended(tx, *ended),
            _ => Ok(()),
        }
    }

    /// A fence may pass only after all transactions that were open at its request have ended durably.
    fn check_fence(&mut self, step: u64, fenced: Fenced) -> CheckResult {
        let open = self.received.fences.remove(&step).unwrap_or_default();
        let Fenced::Passed = fenced else {
            self.probes.hit(Probe::FenceTimedOut);
            return Ok(());
        };
        self.probes.hit(Probe::FencePassed);
        let left = open.into_iter().find(|tx| !self.reference.tx_state(*tx).is_some_and(TxState::has_ended));
        ensure(left.is_none(), invariants::FENCE, || format!("a fence passed while {left:?} was open"))
    }

    /// The server's counters and boot token must reflect durable state.
    fn check_state(&self, state: &State, context: &CallContext) -> CheckResult {
        let (csn, lsn) = (self.reference.csn(), self.reference.next_lsn());
        self.check_visible(state.visibility_bound)?;
        if self.knobs.is_cluster() {
            // Any member answers, however far behind, and with the position in its own log.
            return ensure(state.csn.0 <= csn, invariants::DURABLE, || {
                format!("commit {} of {csn} is reported", state.csn)
            });
        }
        ensure(
            (context.acked_csn..=csn).contains(&state.csn.0) && state.durable_lsn < lsn,
            invariants::DURABLE,
            || {
                let (acked, theirs) = (context.acked_csn, state.durable_lsn);
                format!(
                    "the server reports commit {} (expected {acked} to {csn}) and LSN {theirs} (next: {lsn})",
                    state.csn
                )
            },
        )?;
        ensure(self.reference.boots.contains(&state.boot), invariants::DURABLE, || {
            "the server replied before its start record was durable".to_owned()
        })
    }

    /// Each listed transaction must match the log.
    fn check_list(&self, kind: ListKind, entries: &[TransactionInfo]) -> CheckResult {
        for entry in entries {
            let Some(known) = self.reference.transactions.get(&entry.tx) else { continue };
            let fits = match (kind, known.tx_state) {
                // The list may be newer than the durable state, or may have become stale in transit.
                (ListKind::Open, TxState::Issued | TxState::Invalid(InvalidCause::Unaccounted)) => {
                    known.snapshot == entry.snapshot.0
                }
                (ListKind::Open, _) => {
                    (known.snapshot, known.deferred, known.detached)
                        == (entry.snapshot.0, entry.deferred, entry.detached)
                }
                (ListKind::Invalid, tx_state) => {
                    matches!(tx_state, TxState::Invalid(_) | TxState::Aborted | TxState::Truncated)
                }
            };
            ensure(fits, invariants::TABLE, || format!("{entry:?} is listed, but the log says {known:?}"))?;
        }
        Ok(())
    }

    /// Checks a `can_commit` reply that predicts a refusal.
    fn check_can_commit(&mut self, tx: WritePointer, error: &CommitError, context: &CallContext) -> CheckResult {
        match error {
            CommitError::Conflict { change_id, csn, winner, label, .. } => {
                self.check_winner(tx, *change_id, csn.0, *winner, label.as_deref())
            }
            CommitError::NotInProgress { ended, .. } => self.check_status(tx, *ended, context),
            _ => Ok(()),
        }
    }

    /// A checkpoint's pointer must be durable and above every version that its transaction may read.
    fn check_checkpoint(&mut self, tx: WritePointer, pointer: WritePointer) -> CheckResult {
        let known = self.reference.transactions.get(&tx);
        let is_durable = known.is_some_and(|known| known.checkpoints.contains(&pointer));
        ensure(is_durable, invariants::DURABLE, || format!("{tx} got checkpoint {pointer}, which is not durable"))?;
        ensure(pointer > tx, invariants::ABOVE_SNAPSHOT, || format!("{tx} was given {pointer}"))?;
        self.received.pointer = self.received.pointer.max(pointer.0);
        // A repeated request returns the same pointer, so a duplicate is no violation.
        self.received.pointers.insert(pointer.0);
        Ok(())
    }

    /// Checks the reply to a begin.
    fn check_begun(
        &mut self,
        node: usize,
        tx: WritePointer,
        snapshot: &Arc<Snapshot>,
        context: &CallContext,
    ) -> CheckResult {
        ensure(tx > snapshot.read_pointer, invariants::ABOVE_SNAPSHOT, || {
            format!("{tx} was begun on a snapshot with read pointer {}", snapshot.read_pointer)
        })?;
        self.check_pointer(tx, 1, context)?;
        self.nodes[node].queues.check_snapshot(tx, snapshot)?;
        let id = ("snapshot", snapshot.id.number);
        self.note("begun", &[("tx", tx.0), id, ("read", snapshot.read_pointer.0), ("csn", snapshot.csn.0)]);
        let disk = lock(&self.nodes[node].disk);
        let is_stalled = disk.behavior.stalled_to_us > self.clock.now_us() && disk.is_writing();
        drop(disk);
        self.probes.hit_if(is_stalled, Probe::Stalled);
        self.check_snapshot(snapshot, context)?;
        self.reference.record_issued(tx, snapshot.csn.0, context.session, context.label)
    }

    /// Issued pointers must be unique, increasing and not behind the clock.
    pub fn check_pointer(&mut self, first: WritePointer, count: u64, context: &CallContext) -> CheckResult {
        ensure(first.0 > context.issued_pointer, invariants::POINTERS, || {
            format!("{first} was issued for a request sent after {} had been issued", context.issued_pointer)
        })?;
        ensure(first.ms_since_epoch() >= context.wall_ms || self.clock.has_stepped(), invariants::POINTERS, || {
            format!("{first} is behind the clock, which read {} ms at the request", context.wall_ms)
        })?;
        for pointer in first.0..first.0 + count {
            ensure(self.received.pointers.insert(pointer), invariants::POINTERS, || {
                format!("{pointer} was issued twice")
            })?;
        }
        self.received.pointer = self.received.pointer.max(first.0 + count - 1);
        Ok(())
    }

    /// A snapshot must contain exactly the commits up to its number. They must all be durable and include every commit
    /// acknowledged before the request.
    pub fn check_snapshot(&mut self, snapshot: &Snapshot, context: &CallContext) -> CheckResult {
        let csn = snapshot.csn.0;
        ensure(csn <= self.reference.csn(), invariants::DURABLE, || {
            format!("a snapshot contains commit {csn}, but only {} are durable", self.reference.csn())
        })?;
        ensure(csn >= context.acked_csn, invariants::ACKNOWLEDGED, || {
            format!("a snapshot contains {csn} commits, but {} were acknowledged before the request", context.acked_csn)
        })?;
        if self.once_in(FULL_CHECK_ONE_IN) {
            for tx in self.reference.transactions.keys() {
                self.check_visibility(*tx, snapshot)?;
            }
        } else {
            for tx in &self.reference.recent {
                self.check_visibility(*tx, snapshot)?;
            }
        }
        // Later snapshots must contain at least these commits.
        self.received.csn = self.received.csn.max(csn);
        Ok(())
    }

    fn check_visibility(&self, tx: WritePointer, snapshot: &Snapshot) -> CheckResult {
        let known = &self.reference.transactions[&tx];
        let should = match known.tx_state {
            TxState::Committed(csn) => csn <= snapshot.csn.0,
            TxState::Issued | TxState::Open | TxState::Refused | TxState::Recorded | TxState::Invalid(_) => false,
            // Its writes are gone, so visibility does not matter.
            TxState::Aborted | TxState::Truncated => return Ok(()),
        };
        for pointer in known.checkpoints.iter().chain([&tx]) {
            ensure(snapshot.is_visible(*pointer) == should, invariants::SNAPSHOT, || {
                let (csn, number) = (snapshot.csn, snapshot.id.number);
                format!("snapshot {number} up to commit {csn} shows {pointer}: {}; it is {:?}", !should, known.tx_state)
            })?;
        }
        Ok(())
    }

    /// An acknowledged commit must be durable.
    pub fn check_committed(&mut self, tx: WritePointer, csn: u64) -> CheckResult {
        let tx_state = self.reference.tx_state(tx);
        ensure(tx_state == Some(TxState::Committed(csn)), invariants::DURABLE, || {
            format!("{tx} was acknowledged as commit {csn}, but the log says {tx_state:?}")
        })?;
        self.received.csn = self.received.csn.max(csn);
        Ok(())
    }

    /// A refusal must be justified and durable.
    pub fn check_refusal(&mut self, tx: WritePointer, error: &CommitError, context: &CallContext) -> CheckResult {
        let tx_state = self.reference.tx_state(tx);
        match error {
            CommitError::Conflict { change_id, csn, winner, label, .. } => {
                self.check_winner(tx, *change_id, csn.0, *winner, label.as_deref())?;
                self.check_refused(tx, tx_state)
            }
            CommitError::TooOld { snapshot, mark, .. } => {
                self.probes.hit(if self.knobs.is_cluster() { Probe::TooOldSaid } else { Probe::TooOld });
                ensure(snapshot < mark && mark.0 <= self.reference.csn(), invariants::FIRST_COMMITTER, || {
                    format!("{tx} on {snapshot} was too old for mark {mark}; {} are durable", self.reference.csn())
                })?;
                self.check_refused(tx, tx_state)
            }
            CommitError::Expired { .. } => {
                self.probes.hit(if self.knobs.is_cluster() { Probe::ExpiredSaid } else { Probe::ExpiredAtCommit });
                let is_invalid = matches!(
                    tx_state,
                    Some(TxState::Invalid(InvalidCause::Expired) | TxState::Aborted | TxState::Truncated)
                );
                ensure(is_invalid, invariants::DURABLE, || format!("{tx} was reported as expired, but is {tx_state:?}"))
            }
            CommitError::NotInProgress { ended, .. } => self.check_status(tx, *ended, context),
            CommitError::Held { change_id, batch, .. } => {
                self.probes.hit(Probe::Held);
                let known = self.reference.transactions.get(batch);
                let holds = known.filter(|known| known.was_recorded()).and_then(|known| known.submitted.as_ref());
                let holds = holds.is_some_and(|submitted| {
                    let ChangeSet { writes, reads, marks } = &submitted.changes;
                    writes.iter().chain(reads).chain(marks).any(|id| id.0 == *change_id)
                });
                ensure(holds, invariants::FIRST_COMMITTER, || {
                    format!("{tx} was refused for {batch}, which does not hold {change_id:#x}")
                })?;
                self.check_refused(tx, tx_state)
            }
            _ => Ok(()),
        }
    }

    /// The winner of a conflict must be durable, have written the reported change ID or into a scanned range, and have committed after the
    /// loser began.
    fn check_winner(
        &mut self,
        tx: WritePointer,
        id: u64,
        csn: u64,
        winner: Option<WritePointer>,
        label: Option<&str>,
    ) -> CheckResult {
        if csn == 0 {
            self.probes.hit_extra(ExtraProbe::LostToReservation, true);
            return ensure(self.received.reserved.contains(&id), invariants::RESERVED, || {
                format!("{tx} lost {id:#x} to a reservation that nobody asked for")
            });
        }
        self.probes.hit(if self.knobs.is_cluster() { Probe::ConflictSaid } else { Probe::Conflict });
        self.probes.hit_if(winner.is_none(), Probe::WinnerForgotten);
        let Some(committed) = csn.checked_sub(1).and_then(|index| self.reference.commits.get(index as usize)).copied()
        else {
            return violation(
                invariants::DURABLE,
                format!("{tx} lost to commit {csn}, but only {} are durable", self.reference.csn()),
            );
        };
        ensure(winner.is_none_or(|winner| winner == committed), invariants::FIRST_COMMITTER, || {
            format!("{tx} lost to commit {csn} of {committed}, but the reply names {winner:?}")
        })?;
        let known = &self.reference.transactions[&committed];
        self.probes.hit_if(label.is_some(), Probe::LabelNamed);
        ensure(label.is_none() || label == known.label || known.session == 0, invariants::FIRST_COMMITTER, || {
            format!("{tx} lost to {committed}, labelled {:?}, but the reply names {label:?}", known.label)
        })?;
        let wrote = known.submitted.as_ref().is_some_and(|submitted| {
            submitted.changes.writes.iter().chain(&submitted.changes.marks).any(|written| written.0 == id)
        });
        let began = self.reference.transactions.get(&tx).map_or(0, |known| known.snapshot);
        ensure((wrote || self.reference.is_phantom(tx, csn)) && csn > began, invariants::FIRST_COMMITTER, || {
            format!("{tx} on {began} lost {id:#x} to {committed}, commit {csn}")
        })?;
        self.received.csn = self.received.csn.max(csn);
        Ok(())
    }

    fn check_refused(&self, tx: WritePointer, tx_state: Option<TxState>) -> CheckResult {
        let is_refused = tx_state.is_some_and(|tx_state| match tx_state {
            TxState::Refused | TxState::Aborted | TxState::Invalid(_) | TxState::Truncated => true,
            TxState::Issued | TxState::Open | TxState::Recorded | TxState::Committed(_) => false,
        });
        ensure(is_refused, invariants::DURABLE, || {
            format!("{tx} was reported as refused, but the log says {tx_state:?}")
        })
    }

    /// A reported status must agree with the log.
    pub fn check_status(&mut self, tx: WritePointer, status: Status, context: &CallContext) -> CheckResult {
        let Some(known) = self.reference.transactions.get(&tx) else {
            // Whether a reset has dropped it is not known before the reset is durable.
            let may_be_dropped = status == Status::Deciding && self.reference.maintenance.was_reset_asked();
            return ensure(status == Status::Forgotten || may_be_dropped, invariants::OUTCOME, || {
                format!("{tx} never began, but was reported as {status:?}")
            });
        };
        let tx_state = known.tx_state;
        let is_committed = matches!(tx_state, TxState::Committed(_));
        let fits = match status {
            Status::Committed(csn) => tx_state == TxState::Committed(csn.0),
            // It may have ended since.
            Status::Refused => tx_state == TxState::Refused || (tx_state.has_ended() && !is_committed),
            // Every store has cleaned it, or its client has rolled it back.
            Status::Aborted if tx_state == TxState::Truncated => {
                known.is_pruned != Some(false) || known.requested.abort
            }
            Status::Aborted => tx_state == TxState::Aborted,
            Status::Invalid(cause) => match tx_state {
                TxState::Invalid(durable) => durable == cause,
                // It was cleaned up meanwhile.
                TxState::Aborted | TxState::Truncated => true,
                _ => false,
            },
            // Followers may apply an outcome before a leader whose disk hangs, but then no client has learned of it.
            Status::Deciding if self.knobs.is_cluster() => {
                !matches!(tx_state, TxState::Committed(csn) if csn <= context.acked_csn)
            }
            Status::Open | Status::Deciding => !context.has_ended,
            Status::Recorded => known.was_recorded(),
            Status::Forgotten => {
                self.probes.hit_if(is_committed, Probe::OutcomeForgotten);
                self.may_be_forgotten(tx)
            }
        };
        if let Status::Committed(csn) = status {
            self.received.csn = self.received.csn.max(csn.0);
        }
        ensure(fits, invariants::OUTCOME, || format!("{tx} was reported as {status:?}, but the log says {tx_state:?}"))
    }

    fn may_be_forgotten(&self, tx: WritePointer) -> bool {
        let known = &self.reference.transactions[&tx];
        match known.tx_state {
            _ if tx < self.reference.maintenance.floor => true,
            TxState::Truncated if known.is_pruned != Some(true) => true,
            TxState::Committed(_) | TxState::Aborted | TxState::Truncated => {
                self.reference.outcomes - known.outcomes_at_end >= self.knobs.options.outcomes_max as u64
            }
            // Its begin is not durable yet, or was lost in a crash whose recovery is still to come.
            TxState::Issued => true,
            TxState::Open | TxState::Refused | TxState::Recorded | TxState::Invalid(_) => false,
        }
    }

    /// An acknowledged invalidation must be durable.
    pub fn check_ended(&self, tx: WritePointer, ended: bool) -> CheckResult {
        let tx_state = self.reference.tx_state(tx);
        let fits = !ended || matches!(tx_state, Some(TxState::Invalid(_) | TxState::Aborted | TxState::Truncated));
        ensure(fits, invariants::DURABLE, || format!("{tx} was reported as invalid, but the log says {tx_state:?}"))
    }

    /// A read must return the newest committed value in its snapshot.
    pub fn check_read(&self, key: Key, snapshot: &Snapshot, found: Option<Version>) -> CheckResult {
        let csn = snapshot.csn.0;
        if LATE.contains(&key) {
            // A deferred writer may be late or dead, so only require that the version is committed.
            let Some(found) = found else { return Ok(()) };
            let is_committed = self.reference.history[key].iter().any(|w| w.csn <= csn && w.version == found);
            return ensure(is_committed, invariants::READ, || {
                format!("key {key} at {csn} reads {found:?}, which is not committed")
            });
        }
        let expected = self.reference.expected(key, csn, BULK.contains(&key));
        ensure(found == expected, invariants::READ, || {
            let wrote = found.and_then(|found| self.reference.tx_state(found.pointer));
            format!("key {key} at commit {csn} reads {found:?} ({wrote:?}) instead of {expected:?}")
        })
    }

    /// A bound must not pass an open transaction, or a snapshot that is younger than `age_ms`.
    fn check_readers(&self, bound: WritePointer, age_ms: u32, invariant: &'static str) -> CheckResult {
        let snapshot_age_us = self.knobs.reliable_us(self.knobs.options.snapshot_age_ms.into());
        let unprotected_us = snapshot_age_us - self.knobs.reliable_us(age_ms.into());
        for (tx, snapshot, reads_to_us) in self.clients.iter().flat_map(|client| client.readers()) {
            let may_be_gone = match tx {
                // A transaction reads nothing after its batch is recorded.
                Some(tx) => self
                    .reference
                    .tx_state(tx)
                    .is_none_or(|tx_state| tx_state.has_ended() || tx_state == TxState::Recorded),
                None => self.now() + unprotected_us >= reads_to_us,
            };
            ensure(may_be_gone || bound <= snapshot.settled(), invariant, || {
                format!("bound {bound} passed {tx:?}, whose snapshot is settled up to {}", snapshot.settled())
            })?;
        }
        Ok(())
    }

    /// The age of the short bound in this run.
    pub fn short_age_ms(&self) -> u32 {
        let folds_promptly = self.logged.as_ref().is_some_and(|logged| logged.knobs.folds_promptly);
        if folds_promptly { 50 } else { self.knobs.options.snapshot_age_ms / 2 }
    }

    /// The short bound must not pass an open transaction, or a snapshot within the short age.
    pub fn check_short(&self, bound: WritePointer) -> CheckResult {
        self.check_readers(bound, self.short_age_ms(), invariants::SHORT_BOUND)
    }

    /// The visibility bound must not pass any reader, with or without a transaction.
    pub fn check_visible(&self, bound: WritePointer) -> CheckResult {
        self.check_readers(bound, self.knobs.options.snapshot_age_ms, invariants::VISIBILITY_BOUND)?;
        // Versions that supersede a batch must remain while an applier may write the batch again.
        let mut appliers = self.clients.iter().flat_map(|client| client.appliers());
        let late = appliers.find(|(tx, until_us)| *tx <= bound && self.now() < *until_us);
        ensure(late.is_none(), invariants::VISIBILITY_BOUND, || {
            format!("bound {bound} passed {late:?}, whose batch may be written again")
        })
    }

    /// Every server must know the outcome of each commit that it may not have forgotten.
    pub fn check_outcomes(&self) -> CheckResult {
        for node in self.nodes.iter().filter(|node| !self.knobs.is_cluster() || self.is_member(node)) {
            let Some(server) = &node.server else { continue };
            for (tx, csn) in self.reference.commits.iter().zip(1..=self.received.csn) {
                let status = server.pipeline.inspect_status(*tx).1;
                let is_known = matches!(status, Status::Committed(number) if number.0 == csn);
                ensure(
                    is_known || (status == Status::Forgotten && self.may_be_forgotten(*tx)),
                    invariants::LOST,
                    || format!("{tx} is commit {csn}, but node {} has it as {status:?}", node.index),
                )?;
            }
        }
        Ok(())
    }

    /// Transactions that are open or refused according to the log.
    pub fn open_transactions(&self) -> impl Iterator<Item = WritePointer> + '_ {
        let is_open = |tx_state| matches!(tx_state, TxState::Open | TxState::Refused);
        self.reference.transactions.iter().filter(move |(_, known)| is_open(known.tx_state)).map(|(tx, _)| *tx)
    }

    /// Atomic batches that are not fully applied according to the log.
    pub fn unapplied_batches(&self) -> impl Iterator<Item = WritePointer> + '_ {
        let is_batch = |tx_state| matches!(tx_state, TxState::Recorded);
        self.reference.transactions.iter().filter(move |(_, known)| is_batch(known.tx_state)).map(|(tx, _)| *tx)
    }

    /// Checks all keys in the newest snapshot, after all work has ended.
    pub fn check_final(&mut self, snapshot: &Snapshot) -> CheckResult {
        let mut sum = 0;
        self.check_sum(snapshot, self.store.sum(&self.store.visible_adds(snapshot), snapshot))?;
        for key in 0..crate::store::PLAIN {
            let found = self.store.read(key, snapshot);
            self.check_read(key, snapshot, found)?;
            if crate::store::ACCOUNTS.contains(&key) {
                sum += found.map_or(first_value(key), |version| version.value);
            }
        }
        let deposits = crate::store::DEPOSIT * crate::store::ACCOUNTS.len() as i64;
        ensure(sum == deposits, invariants::READ, || format!("the accounts sum up to {sum} instead of {deposits}"))?;
        // A begin from a dead client may leave a transaction open for a while.
        let in_progress = snapshot.in_progress.len();
        ensure(in_progress == 0 || self.reference.unended().next().is_some(), invariants::SNAPSHOT, || {
            format!(
                "all transactions have ended, but {in_progress} pointers are in progress: {:?}",
                snapshot.in_progress
            )
        })
    }
}
