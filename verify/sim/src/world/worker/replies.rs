//! A worker's handling of replies.

use seriatim_core::{BeginError, CommitError, CommitNumber, Full, InvalidCause, Kind, Status, WritePointer};
use seriatim_wire::ErrorCode;

use crate::call::{Call, CallResult};
use crate::invariants;
use crate::job::{Job, Role, Stage};
use crate::knobs::JobKind;
use crate::probes::{ExtraProbe, Probe};
use crate::recorder::Observed;
use crate::reference::TxState;
use crate::store::{Write, range_id};
use crate::violation::{CheckResult, ensure, violation};
use crate::world::{Phase, World};

/// Safety margin before a deadline, because clocks count whole milliseconds.
const DEADLINE_MARGIN_MS: u64 = 2;

/// Time without faults after which the pointer window is ahead of the clock again.
const WINDOW_RENEWED_US: u64 = 1_000_000;

impl World {
    /// Handles a reply, unless the worker no longer waits for it.
    pub fn answered(&mut self, client: usize, worker: usize, step: u64, call: Call, result: CallResult) -> CheckResult {
        let state = self.worker(client, worker);
        if state.step != step || state.call != Some(call) {
            return Ok(());
        }
        if state.task.is_some() {
            self.end_task_call(client, worker, Some(result));
            return Ok(());
        }
        let (think_us, now) = (self.knobs.work.think_us, self.now());
        match (call, result) {
            (_, CallResult::Error(code, asked)) => self.refused_by_server(client, worker, call, code, asked),
            (Call::Begin(_), CallResult::Begun(Ok((tx, snapshot)))) => {
                let winner = std::mem::take(&mut self.worker(client, worker).saw_winner);
                self.probes.hit_if(winner > 0 && snapshot.csn.0 >= winner, Probe::RetrySawWinner);
                let requested_us = self.worker(client, worker).requested_us;
                let limits = &self.knobs.options.limits;
                let (short_ms, long_ms) = (limits.short_timeout_ms, limits.long_timeout_ms);
                let is_logged = self.reference.tx_state(tx) != Some(TxState::Issued);
                let job = self.clients[client].workers[worker].job.as_mut().expect("a begin has a job");
                let usual_ms = if job.options.kind == Kind::Long { long_ms } else { short_ms };
                let timeout_ms = job.options.timeout_ms.unwrap_or(usual_ms);
                // After a crash the clean bound allows only for the default timeout.
                ensure(is_logged || timeout_ms <= short_ms, invariants::CLEAN, || {
                    format!("{tx} may write for {timeout_ms} ms, but its begin is not durable")
                })?;
                if let (Some(queue), Some(priority)) = (job.queue, &job.priority) {
                    // At the end of its waiting time, a transaction may begin without its reservation.
                    job.reserved_to_us =
                        requested_us + self.knobs.reliable_us(priority.lease_ms.min(queue.wait_ms).into());
                }
                job.writes_to_us = requested_us + self.knobs.reliable_us(timeout_ms.saturating_sub(DEADLINE_MARGIN_MS));
                if !matches!(job.kind, JobKind::Bulk | JobKind::Late) {
                    let observed = Observed::new(&snapshot, job.plan.is_serializable, (requested_us, now));
                    self.recorder.begun(tx, observed);
                }
                let job = self.job(client, worker);
                (job.tx, job.snapshot) = (Some(tx), Some(snapshot));
                self.resume_later(client, worker, Stage::Read(0), think_us);
            }
            (Call::Begin(_), CallResult::Begun(Err(error)))
            | (Call::Timestamps(_), CallResult::Timestamps(Err(error))) => {
                self.begin_refused(client, worker, call, error)?;
            }
            (Call::Store(asked), CallResult::Store(reply)) => self.store_answered(client, worker, &asked, reply)?,
            (Call::Snapshot, CallResult::Snapshot(snapshot)) if self.job(client, worker).is_maintenance() => {
                self.begin_cleaning(client, worker, snapshot);
            }
            (Call::List(_), CallResult::Listed(entries)) if self.job(client, worker).kind == JobKind::Truncate => {
                self.limit_truncation(client, worker, &entries);
            }
            (Call::Snapshot, CallResult::Snapshot(snapshot)) => {
                let requested_us = self.worker(client, worker).requested_us;
                let reads_to_us = requested_us + self.knobs.reliable_us(self.knobs.options.snapshot_age_ms.into());
                let job = self.job(client, worker);
                job.reading.observed = Observed::new(&snapshot, false, (requested_us, now));
                (job.snapshot, job.reading.until_us) = (Some(snapshot), reads_to_us);
                self.resume_later(client, worker, Stage::Read(0), think_us);
            }
            (Call::Timestamps(_) | Call::Status(_) | Call::Fence(_) | Call::State | Call::List(_), _) => {
                self.idle(client, worker);
            }
            (Call::Check(tx), CallResult::Checked(Ok(()))) => self.call_now(client, worker, Call::Commit(tx, true)),
            // The result of `can_commit` is only advisory.
            (Call::Check(tx), CallResult::Checked(Err(error))) => match error {
                CommitError::Conflict { .. } | CommitError::TooOld { .. } => self.roll_back(client, worker, tx),
                CommitError::Overloaded(_) => self.pause(client, worker, call),
                _ => self.call_now(client, worker, Call::Commit(tx, false)),
            },
            (Call::Checkpoint(tx, _), CallResult::Checkpoint(Ok(pointer))) => {
                self.recorder.checkpoint(tx, pointer);
                let job = self.job(client, worker);
                job.checkpoints.push(pointer);
                let index = job.written.len();
                self.resume_later(client, worker, Stage::Write(index), think_us);
            }
            (Call::Checkpoint(tx, _), CallResult::Checkpoint(Err(error))) => match error {
                CommitError::Overloaded(_) => self.pause(client, worker, call),
                _ => self.roll_back(client, worker, tx),
            },
            (Call::Commit(tx, _), CallResult::Committed(Ok(csn))) => {
                ensure(!self.job(client, worker).plan.miscounts, invariants::TABLE, || {
                    format!("{tx} committed with a wrong number of checkpoints")
                })?;
                let next = self.worker(client, worker).next.take();
                self.committed(client, worker, tx, csn)?;
                if let Some(next) = next {
                    self.take_up(client, worker, next);
                }
            }
            (Call::Commit(tx, _), CallResult::Committed(Err(error))) => {
                self.commit_refused(client, worker, tx, call, error)?
            }
            (Call::Record(tx), CallResult::Recorded(Ok(()))) => self.recorded(client, worker, tx),
            (Call::Record(tx), CallResult::Recorded(Err(error))) => {
                self.commit_refused(client, worker, tx, call, error)?
            }
            (Call::Manage(operation), CallResult::Managed(changed)) => {
                self.operation_finished(operation, changed);
                self.idle(client, worker);
            }
            (Call::Lease, CallResult::Leased(lines)) => self.leased(client, worker, &lines)?,
            (Call::Applied(tx, _), CallResult::Status(status)) => self.applied(client, worker, tx, status),
            (Call::Retry(_), CallResult::Status(_)) => self.call_now(client, worker, Call::Lease),
            (Call::Settle(tx), CallResult::Status(status)) => self.settled(client, worker, tx, status)?,
            (Call::Abort(tx), CallResult::Status(status)) => self.aborted(client, worker, tx, status)?,
            (Call::Invalidate(_) | Call::Truncate(_) | Call::TruncateBefore(_) | Call::Image | Call::Reset, _) => {
                self.idle(client, worker)
            }
            (call, result) => {
                return violation(invariants::PROTOCOL, format!("unexpected reply to {call:?}: {result:?}"));
            }
        }
        Ok(())
    }

    /// Handles a request that the server rejected.
    fn refused_by_server(&mut self, client: usize, worker: usize, call: Call, code: ErrorCode, asked: u64) {
        self.probes.hit_if(code == ErrorCode::DiskFull, Probe::DiskFull);
        self.probes.hit_if(code == ErrorCode::DiskFull, Probe::DiskFullSaid);
        self.probes.hit_extra(ExtraProbe::StillQueued, code == ErrorCode::StillQueued);
        let is_ring = code == ErrorCode::Overloaded && asked == Full::EventRing as u64;
        self.probes.hit_if(is_ring, Probe::RingFull);
        let in_doubt = self.worker(client, worker).is_in_doubt();
        match call {
            // No retry: a concurrent reset serves as well, and the operator looks again.
            Call::Reset | Call::Manage(_) => self.idle(client, worker),
            Call::Commit(tx, _) | Call::Record(tx) if in_doubt => self.pause(client, worker, Call::Settle(tx)),
            call => self.pause(client, worker, call),
        }
    }

    fn begin_refused(&mut self, client: usize, worker: usize, call: Call, error: BeginError) -> CheckResult {
        match error {
            BeginError::Overloaded(full) => {
                self.probes.hit(Probe::BeginRefused);
                // A leader's window also waits for the network and the disks of others.
                if full == Full::Window && !self.knobs.is_cluster() {
                    self.probes.hit(Probe::WindowOverloaded);
                    let requested_us = self.worker(client, worker).requested_us;
                    let excused_to_us =
                        self.disturbances.until_us.max(self.disturbances.stepped_us) + WINDOW_RENEWED_US;
                    ensure(requested_us < excused_to_us, invariants::BEGIN, || {
                        format!(
                            "a begin sent at {requested_us} found the pointer window exhausted without a recent fault"
                        )
                    })?;
                }
                self.probes.hit_if(full == Full::OpenTransactions, Probe::TableFull);
                self.probes.hit_if(full == Full::EventRing, Probe::RingFull);
                self.probes.hit_if(full == Full::Invalid, Probe::LongRefused);
                // Retrying is useless: invalid transactions stay invalid. Only LONG begins are refused for them.
                if full == Full::Invalid || (self.phase == Phase::Safety && self.once_in(2)) {
                    self.idle(client, worker);
                } else {
                    self.pause(client, worker, call);
                }
                Ok(())
            }
            error => violation(invariants::LIMITS, format!("a begin within its limits was refused: {error}")),
        }
    }

    fn committed(&mut self, client: usize, worker: usize, tx: WritePointer, csn: CommitNumber) -> CheckResult {
        self.recorder.ended(tx, Some(csn.0), self.clock.now_us());
        self.check_counter_commit(client, worker, csn.0)?;
        let job = self.job(client, worker);
        // Appliers have already written an atomic batch.
        let is_deferred = job.options.deferred && !job.plan.is_batch;
        let written = std::mem::take(&mut job.written);
        let values = (job.options.kind, job.checkpoints.len());
        self.probes.hit_if(values.0 == Kind::Long, Probe::LongCommitted);
        self.probes.hit_if(values.1 > 0, Probe::Checkpointed);
        if is_deferred {
            self.probes.hit(Probe::WroteLate);
            for Write { key, version } in written {
                self.store.write(key, version);
            }
        }
        if matches!(self.clients[client].role, Role::Finisher(above) if tx.0 > above) {
            self.clients[client].role = Role::Writer;
        }
        self.note("committed", &[("client", client as u64), ("tx", tx.0)]);
        self.idle(client, worker);
        Ok(())
    }

    fn commit_refused(
        &mut self,
        client: usize,
        worker: usize,
        tx: WritePointer,
        call: Call,
        error: CommitError,
    ) -> CheckResult {
        let (in_doubt, serializable) =
            (self.job(client, worker).in_doubt, self.job(client, worker).plan.is_serializable);
        self.note("refused", &[("client", client as u64), ("tx", tx.0), ("doubt", in_doubt.into())]);
        match error {
            CommitError::Conflict { csn, change_id, .. } => {
                self.check_reservation(client, worker, change_id, csn.0)?;
                let job = self.job(client, worker);
                let was_read = serializable && job.changes.writes.iter().all(|id| id.0 != change_id);
                self.probes.hit_if(was_read, Probe::SerializableRefused);
                self.probes.hit_if(change_id == range_id().0, Probe::RangeRefused);
                self.worker(client, worker).saw_winner = csn.0;
                // A refusal is final, also for a client that asks again.
                if self.once_in(8) { self.call_now(client, worker, call) } else { self.roll_back(client, worker, tx) }
            }
            CommitError::TooOld { .. } | CommitError::Expired { .. } | CommitError::Held { .. } => {
                self.roll_back(client, worker, tx);
            }
            CommitError::NotInProgress { ended, .. } => self.commit_after_end(client, worker, tx, ended)?,
            CommitError::CheckpointMismatch { .. } if self.job(client, worker).plan.miscounts => {
                self.probes.hit(Probe::Miscounted);
                self.job(client, worker).plan.miscounts = false;
                self.call_now(client, worker, call);
            }
            CommitError::NeedChanges { .. } => {
                self.probes.hit(Probe::NeedChanges);
                self.call_now(client, worker, Call::Commit(tx, false));
            }
            CommitError::Overloaded(full) => {
                self.probes.hit_if(full == Full::EventRing, Probe::RingFull);
                let call = if in_doubt { Call::Settle(tx) } else { call };
                self.pause(client, worker, call);
            }
            error => return violation(invariants::TABLE, format!("a commit within its limits was refused: {error}")),
        }
        Ok(())
    }

    /// No commit may change an ID while it is reserved. Reservations end with the server run.
    fn check_reservation(&self, client: usize, worker: usize, id: u64, csn: u64) -> CheckResult {
        let Some(Job { tx: Some(tx), priority: Some(priority), reserved_to_us, .. }) =
            &self.clients[client].workers[worker].job
        else {
            return Ok(());
        };
        let is_held =
            self.now() < *reserved_to_us && self.reference.transactions[tx].boots == self.reference.boots.len();
        ensure(csn == 0 || !is_held || priority.reserved.iter().all(|own| own.0 != id), invariants::RESERVED, || {
            format!("{tx} lost {id:#x} to commit {csn} during its reservation")
        })
    }

    /// Handles a commit whose transaction had already ended, through an earlier attempt or otherwise.
    fn commit_after_end(&mut self, client: usize, worker: usize, tx: WritePointer, ended: Status) -> CheckResult {
        let in_doubt = self.job(client, worker).in_doubt;
        match ended {
            Status::Committed(csn) => {
                ensure(in_doubt, invariants::OUTCOME, || format!("{tx} had committed before its commit request"))?;
                self.probes.hit(if self.knobs.is_cluster() { Probe::RepeatedCommit } else { Probe::RepeatedCommitted });
                self.committed(client, worker, tx, csn)?;
            }
            Status::Refused | Status::Aborted | Status::Invalid(_) => {
                self.probes.hit(if in_doubt { Probe::RepeatedRefused } else { Probe::LateCommitRefused });
                self.roll_back(client, worker, tx);
            }
            // The outcome is unknown, so the writes must stay, visible or not.
            Status::Forgotten => self.idle(client, worker),
            Status::Recorded => self.recorded(client, worker, tx),
            Status::Open | Status::Deciding => self.call_now(client, worker, Call::Settle(tx)),
        }
        Ok(())
    }

    fn settled(&mut self, client: usize, worker: usize, tx: WritePointer, status: Status) -> CheckResult {
        let is_elsewhere = self.worker(client, worker).commit_node != self.clients[client].target;
        match status {
            // Only the transaction's owner may roll it back.
            _ if self.job(client, worker).kind == JobKind::Query => self.idle(client, worker),
            Status::Committed(csn) => {
                self.probes.hit(Probe::SettledCommitted);
                self.probes.hit_if(is_elsewhere, Probe::SettledElsewhere);
                self.committed(client, worker, tx, csn)?;
            }
            Status::Refused | Status::Aborted | Status::Invalid(_) => {
                self.probes.hit(Probe::SettledOpen);
                self.probes.hit_if(is_elsewhere, Probe::SettledLost);
                self.roll_back(client, worker, tx);
            }
            Status::Recorded => self.recorded(client, worker, tx),
            _ => self.idle(client, worker),
        }
        Ok(())
    }

    fn aborted(&mut self, client: usize, worker: usize, tx: WritePointer, status: Status) -> CheckResult {
        match status {
            Status::Committed(csn) => {
                return violation(invariants::OUTCOME, format!("{tx} was rolled back, but had committed as {csn}"));
            }
            Status::Invalid(cause) if self.once_in(2) => {
                self.probes.hit_if(cause == InvalidCause::Unaccounted, Probe::UnaccountedNamed);
                let is_long = self.job(client, worker).options.kind == Kind::Long;
                self.probes.hit_if(is_long, Probe::LongAborted);
                // None of its writes remain, so it may be truncated.
                self.call_now(client, worker, Call::Truncate(tx));
            }
            Status::Open | Status::Deciding => self.pause(client, worker, Call::Abort(tx)),
            _ => self.idle(client, worker),
        }
        Ok(())
    }
}
