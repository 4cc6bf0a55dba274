//! Workers run jobs step by step, following the rules for Seriatim clients.
//!
//! A worker reads, writes to the store, and then requests the commit; deferred transactions write after the commit. It
//! rolls writes back only when the transaction is certain not to commit.

mod batches;
mod chained;
mod maintenance;
mod replies;
pub(crate) mod task_calls;

use std::sync::Arc;

use seriatim_core::{BeginOptions, ChangeSet, Changes, Snapshot, Submission, WritePointer};

use crate::call::Call;
use crate::invariants;
use crate::job::{Ending, Job, Role, Stage};
use crate::knobs::{JobKind, pick};
use crate::probes::Probe;
use crate::queue::Event;
use crate::recorder::Observed;
use crate::reference::{Submitted, TxState};
use crate::store::{ACCOUNTS, ADDS, DEPOSIT, PLAIN, Version, Write, first_value};
use crate::violation::{CheckResult, ensure};
use crate::world::{Phase, World};

/// The usual jobs of a reader, with their weights.
const QUERIES: [(JobKind, u32); 3] = [(JobKind::Read, 1), (JobKind::Timestamps, 2), (JobKind::Query, 2)];

/// A logical thread of a client, which runs one job at a time.
#[derive(Default)]
pub(crate) struct Worker {
    /// ID of the current step. Events and replies for earlier steps are ignored.
    step: u64,
    pub job: Option<Job>,
    /// The job whose begin is chained to the current call.
    next: Option<chained::NextJob>,
    call: Option<Call>,
    /// The call is a task's.
    pub task: Option<task_calls::TaskCall>,
    requested_us: u64,
    /// The call was sent on the current connection.
    is_sent: bool,
    /// The node to which the last commit was sent.
    pub commit_node: usize,
    /// Commit number of the winner of the last conflict, which the next snapshot must contain.
    pub saw_winner: u64,
}

impl Worker {
    pub fn set_call(&mut self, call: Call, now_us: u64) {
        self.call = Some(call);
        self.requested_us = now_us;
        self.is_sent = false;
    }

    pub fn step(&self) -> u64 {
        self.step
    }

    pub fn call(&self) -> Option<Call> {
        self.call
    }

    pub fn set_sent(&mut self) {
        self.is_sent = true;
    }

    /// Gives up the next job if its begin has this step. The reply has come before that of the commit.
    pub fn forget_next(&mut self, step: u64) {
        self.next.take_if(|next| next.step == step);
    }

    pub fn is_in_doubt(&self) -> bool {
        self.job.as_ref().is_some_and(|job| job.in_doubt)
    }

    pub fn is_idle(&self) -> bool {
        self.job.is_none() && self.call.is_none()
    }

    pub fn options(&self) -> BeginOptions {
        self.job.as_ref().map(|job| job.options).unwrap_or_default()
    }

    pub fn label(&self) -> Option<&'static str> {
        self.job.as_ref().and_then(|job| job.label)
    }

    pub fn changes(&self) -> &ChangeSet {
        &self.job.as_ref().expect("a committing worker has a job").changes
    }

    pub fn submission(&self, is_checked: bool) -> Submission<'_> {
        let job = self.job.as_ref().expect("a committing worker has a job");
        let changes = if is_checked { Changes::Checked(job.changes.digest()) } else { Changes::Given(&job.changes) };
        Submission { changes, checkpoints: job.checkpoints.len() as u32 + u32::from(job.plan.miscounts) }
    }

    /// The worker's transaction if any, its snapshot, and the expiry of a snapshot without a transaction.
    pub fn reader(&self) -> Option<(Option<WritePointer>, &Arc<Snapshot>, u64)> {
        let job = self.job.as_ref()?;
        Some((job.tx, job.snapshot.as_ref()?, job.reading.until_us))
    }

    /// The transaction and its write deadline, while the worker may still write.
    pub fn writer(&self) -> Option<(WritePointer, u64)> {
        // A worker writes nothing after requesting the end of its transaction.
        let job = self.job.as_ref().filter(|_| matches!(self.call, None | Some(Call::Checkpoint(..))))?;
        let job = Some(job).filter(|job| matches!(job.stage, Stage::Read(_) | Stage::Write(_)))?;
        Some((job.tx?, job.writes_to_us))
    }

    /// The batch that the worker may still write, and the end of its lease.
    pub fn applier(&self) -> Option<(WritePointer, u64)> {
        let batch = self.job.as_ref()?.batch.as_ref()?;
        Some((batch.tx, batch.until_us))
    }

    pub fn describe(&self) -> String {
        let job = self.job.as_ref().map(|job| (job.kind, job.stage, job.tx, job.in_doubt));
        format!("{job:?} {:?}, sent: {}", self.call, self.is_sent)
    }
}

impl World {
    fn worker(&mut self, client: usize, worker: usize) -> &mut Worker {
        &mut self.clients[client].workers[worker]
    }

    fn job(&mut self, client: usize, worker: usize) -> &mut Job {
        self.worker(client, worker).job.as_mut().expect("an active worker has a job")
    }

    /// Starts a new step, which cancels the pending call and wake-up.
    fn next_step(&mut self, client: usize, worker: usize) -> u64 {
        self.last_step += 1;
        let step = self.last_step;
        let state = self.worker(client, worker);
        state.step = step;
        state.call = None;
        (state.next, state.task) = (None, None);
        step
    }

    /// Resumes the worker at `stage` after a random delay.
    fn resume_later(&mut self, client: usize, worker: usize, stage: Stage, time_us: (u64, u64)) {
        let step = self.next_step(client, worker);
        self.job(client, worker).stage = stage;
        let at = self.within(time_us);
        self.queue.push(at, Event::Wake { client, worker, step });
    }

    /// Ends the job and schedules the next one.
    pub fn idle(&mut self, client: usize, worker: usize) {
        let role = self.clients[client].role;
        let pause_us = match role {
            // A resize takes many changes, and should happen while faults are still injected.
            Role::Operator if !self.is_complete() && !self.once_in(8) => (1_000, 200_000),
            Role::Operator => self.knobs.work.manage_us,
            Role::Prober | Role::Finisher(_) => (20_000, 200_000),
            Role::Writer | Role::Reader | Role::Db => self.knobs.work.think_us,
        };
        let at = self.within(pause_us).max(self.disturbances.quiet_to_us);
        self.idle_until(client, worker, at);
    }

    pub fn idle_until(&mut self, client: usize, worker: usize, at_us: u64) {
        let step = self.next_step(client, worker);
        self.worker(client, worker).job = None;
        self.queue.push(at_us, Event::Wake { client, worker, step });
    }

    /// Handles a lost connection. A commit that was sent is now in doubt, and is repeated or settled.
    pub fn call_interrupted(&mut self, client: usize, worker: usize) {
        let state = self.worker(client, worker);
        state.next = None;
        match (state.call, std::mem::take(&mut state.is_sent)) {
            (_, true) if state.task.is_some() => self.end_task_call(client, worker, None),
            (Some(Call::Commit(tx, _) | Call::Record(tx)), true) => {
                self.job(client, worker).in_doubt = true;
                if self.once_in(4) {
                    self.call_now(client, worker, Call::Settle(tx));
                }
            }
            // The operator reads the membership again instead of retrying.
            (Some(Call::Manage(_)), _) => self.idle(client, worker),
            _ => {}
        }
    }

    /// Follows a reset: stops all workers and removes the versions of the dropped transactions.
    pub fn follow_reset(&mut self, dropped: &[WritePointer]) {
        self.note("reset", &[("dropped", dropped.len() as u64)]);
        self.probes.hit(Probe::Reset);
        self.store.remove_all(dropped);
        for client in 0..self.clients.len() {
            for worker in 0..self.clients[client].workers.len() {
                if !matches!(self.worker(client, worker).call, Some(Call::Reset | Call::Manage(_))) {
                    self.idle(client, worker);
                }
            }
        }
    }

    pub fn start_job(&mut self, client: usize, worker: usize, job: Job) {
        let call = job.first_call;
        self.worker(client, worker).job = Some(job);
        self.call_now(client, worker, call);
    }

    fn call_now(&mut self, client: usize, worker: usize, call: Call) {
        self.next_step(client, worker);
        self.start_call(client, worker, call);
    }

    fn pause(&mut self, client: usize, worker: usize, call: Call) {
        self.resume_later(client, worker, Stage::Again(call), (1_000, 20_000));
    }

    pub fn wake(&mut self, client: usize, worker: usize, step: u64) -> CheckResult {
        if self.worker(client, worker).step != step {
            return Ok(());
        }
        let think_us = self.knobs.work.think_us;
        let Some(job) = self.worker(client, worker).job.as_ref() else { return self.begin_job(client, worker) };
        match job.stage {
            Stage::Read(index) if index < job.reading.keys.len() => {
                self.read(client, worker, index)?;
                if self.worker(client, worker).job.is_some() {
                    self.resume_later(client, worker, Stage::Read(index + 1), think_us);
                }
                Ok(())
            }
            Stage::Read(_) if job.tx.is_none() => self.finish_reading(client, worker),
            Stage::Read(_) => {
                self.plan_writes(client, worker)?;
                self.resume_later(client, worker, Stage::Write(0), think_us);
                Ok(())
            }
            Stage::Write(index) if index < job.writes.len() => self.write(client, worker, index),
            Stage::Write(_) => self.end_job(client, worker),
            Stage::Apply => self.apply(client, worker),
            Stage::Clean(key) => {
                self.clean(client, worker, key);
                Ok(())
            }
            Stage::Again(call) => {
                self.call_now(client, worker, call);
                Ok(())
            }
        }
    }

    fn begin_job(&mut self, client: usize, worker: usize) -> CheckResult {
        match self.clients[client].role {
            Role::Operator => match self.next_operation()? {
                Some(operation) => self.start_job(client, worker, Job::new(JobKind::Manage, Call::Manage(operation))),
                None => self.idle(client, worker),
            },
            Role::Db => {}
            Role::Prober => self.start_job(client, worker, Job::patient_write()),
            Role::Finisher(_) if worker == 0 => self.start_job(client, worker, Job::patient_write()),
            _ if self.phase != Phase::Safety => {}
            _ if self.now() < self.disturbances.quiet_to_us => self.idle(client, worker),
            _ => {
                if self.knobs.is_cluster() && self.once_in(self.knobs.work.switch_one_in) {
                    // Switching nodes lets some clients discover a new leader early.
                    let other = self.rng.usize(..self.nodes.len());
                    self.disconnect(client, Some(other));
                }
                let job = self.draw_job(client);
                self.start_job(client, worker, job);
            }
        }
        Ok(())
    }

    fn draw_job(&mut self, client: usize) -> Job {
        let only_asks = self.clients[client].role == Role::Reader && !self.once_in(64);
        let kind = pick(&mut self.rng, if only_asks { &QUERIES } else { &self.knobs.work.jobs });
        Job::draw(kind, &mut self.rng, &self.knobs, &self.reference)
    }

    fn read(&mut self, client: usize, worker: usize, index: usize) -> CheckResult {
        let job = self.clients[client].workers[worker].job.as_ref().expect("a reader has a job");
        let (key, tx) = (job.reading.keys[index], job.tx);
        let snapshot = job.snapshot.clone().expect("a reader has a snapshot");
        // A client learns that its transaction has ended only at its next request. Until then it may miss collected
        // versions.
        let is_held = match tx {
            Some(tx) => {
                matches!(self.reference.tx_state(tx), Some(TxState::Issued | TxState::Open | TxState::Refused))
            }
            None => self.now() < job.reading.until_us,
        };
        if key == ADDS {
            self.job(client, worker).reading.adds = self.store.visible_adds(&snapshot);
            return Ok(());
        }
        if key == PLAIN {
            let Some(tx) = tx.filter(|_| is_held) else { return Ok(()) };
            let sum = self.store.sum(&job.reading.adds, &snapshot);
            self.recorder.read_counter(tx, sum);
            return self.check_sum(&snapshot, sum);
        }
        let found = self.store.read(key, &snapshot);
        if !is_held {
            if tx.is_none() {
                self.idle(client, worker);
                return Ok(());
            }
        } else {
            self.check_read(key, &snapshot, found)?;
            let version = found.map(|version| version.pointer);
            match tx {
                Some(tx) => self.recorder.read(tx, key, version),
                None => self.job(client, worker).reading.observed.reads.push((key, version)),
            }
        }
        self.job(client, worker).reading.values.push(found.map_or(first_value(key), |version| version.value));
        Ok(())
    }

    /// Checks the sum after all accounts were read in one snapshot, and reads the counter with adds.
    fn finish_reading(&mut self, client: usize, worker: usize) -> CheckResult {
        let job = self.job(client, worker);
        let sum: i64 = job.reading.values.iter().sum();
        let (count, is_final) = (job.reading.values.len(), job.reading.is_final);
        let expected = DEPOSIT * count as i64;
        ensure(sum == expected && count == ACCOUNTS.len(), invariants::READ, || {
            format!("{count} accounts sum up to {sum}")
        })?;
        let job = self.job(client, worker);
        let (observed, reads_to_us) = (std::mem::take(&mut job.reading.observed), job.reading.until_us);
        let snapshot = job.snapshot.clone().expect("a reader has a snapshot");
        let counter =
            (self.now() < reads_to_us).then(|| self.store.sum(&self.store.visible_adds(&snapshot), &snapshot));
        self.recorder.reader(Observed { sums: Vec::from_iter(counter.map(|sum| (PLAIN, sum))), ..observed });
        counter.map_or(Ok(()), |counter| self.check_sum(&snapshot, counter))?;
        if is_final {
            // A dead client's commit may have arrived meanwhile. The final read is then repeated.
            if snapshot.csn.0 == self.reference.csn() {
                self.check_final(&snapshot)?;
                self.phase = Phase::Done;
            }
        }
        self.idle(client, worker);
        Ok(())
    }

    fn plan_writes(&mut self, client: usize, worker: usize) -> CheckResult {
        let mut rng = self.rng.fork();
        let job = self.job(client, worker);
        let (is_pair, is_skew) = (job.kind == JobKind::Pair, job.kind == JobKind::Skew);
        job.plan_writes(&mut rng);
        let (values, tx) = (job.reading.values.clone(), job.tx);
        let is_open = tx.and_then(|tx| self.reference.tx_state(tx)) == Some(TxState::Open);
        self.probes.hit_if(is_skew && is_open && values == [0, 0], Probe::WriteSkew);
        ensure(!is_pair || !is_open || values != [0, 0], invariants::FIRST_COMMITTER, || {
            "write skew zeroed both keys of a serializable pair".to_owned()
        })
    }

    fn write(&mut self, client: usize, worker: usize, index: usize) -> CheckResult {
        let (think_us, now) = (self.knobs.work.think_us, self.now());
        let job = self.job(client, worker);
        let tx = job.tx.expect("a writer has a transaction");
        if index > 0 && job.plan.wanted_checkpoints > job.checkpoints.len() as u32 {
            let call = Call::Checkpoint(tx, job.checkpoints.len() as u32 + 1);
            self.call_now(client, worker, call);
            return Ok(());
        }
        let is_deferred = job.options.deferred;
        if !is_deferred && now >= job.writes_to_us {
            self.probes.hit(Probe::TimeOver);
            self.roll_back(client, worker, tx);
            return Ok(());
        }
        let job = self.job(client, worker);
        let (key, value) = job.writes[index];
        let pointer = job.checkpoints.last().copied().unwrap_or(tx);
        let version = Version { pointer, value };
        let write = Write { key, version };
        job.written.push(write);
        let mut delay_us = 0;
        if !is_deferred && self.rng.u8(..) < self.knobs.work.late_writes {
            delay_us = self.rng.u64(1_000..=self.knobs.reliable_us(self.knobs.options.write_delay_ms));
            self.queue.push(now + delay_us, Event::StoreWrite { write: self.store.delay(tx, write) });
        } else if !is_deferred {
            self.check_write(tx, pointer)?;
            self.store.write(key, version);
        }
        let (from, to) = think_us;
        self.resume_later(client, worker, Stage::Write(index + 1), (delay_us + from, delay_us + to));
        Ok(())
    }

    fn end_job(&mut self, client: usize, worker: usize) -> CheckResult {
        let job = self.job(client, worker);
        let tx = job.tx.expect("a finishing job has a transaction");
        match job.plan.ending {
            Ending::Commit => {
                job.gather_changes();
                let (changes, writes) = (job.changes.clone(), job.written.clone());
                let call = match (job.plan.is_batch, job.plan.in_two_steps) {
                    (true, _) => Call::Record(tx),
                    (_, true) => Call::Check(tx),
                    _ => Call::Commit(tx, false),
                };
                let (acked_csn, now) = (self.received.csn(), self.now());
                self.recorder.commit_requested(tx, now);
                if let Some(known) = self.reference.transaction_mut(tx) {
                    known.submitted = Some(Submitted { changes, writes, acked_csn });
                }
                self.call_now(client, worker, call);
            }
            Ending::Abort => self.roll_back(client, worker, tx),
            Ending::Invalidate => self.call_now(client, worker, Call::Invalidate(tx)),
            Ending::Abandon => self.idle(client, worker),
        }
        Ok(())
    }

    /// Removes the transaction's writes and sends the abort.
    fn roll_back(&mut self, client: usize, worker: usize, tx: WritePointer) {
        self.recorder.ended(tx, None, self.clock.now_us());
        for Write { key, version } in std::mem::take(&mut self.job(client, worker).written) {
            self.store.remove(key, version.pointer);
        }
        self.call_now(client, worker, Call::Abort(tx));
    }

    pub fn time_out(&mut self, client: usize, worker: usize, step: u64) {
        let state = self.worker(client, worker);
        let Some(call) = state.call.filter(|_| state.step == step) else { return };
        let (was_sent, requested_us, is_of_task) = (state.is_sent, state.requested_us, state.task.is_some());
        self.note("timed out", &[("client", client as u64), ("worker", worker as u64)]);
        if self.knobs.is_cluster() && self.clients[client].is_unanswered_since(requested_us) {
            self.probes.hit(Probe::TimedOut);
            self.disconnect(client, None);
        }
        match call {
            _ if is_of_task => self.end_task_call(client, worker, None),
            Call::Commit(tx, _) | Call::Record(tx) => {
                let job = self.job(client, worker);
                job.in_doubt |= was_sent;
                let call = if job.in_doubt { Call::Settle(tx) } else { call };
                self.call_now(client, worker, call);
            }
            Call::Begin(_)
            | Call::Snapshot
            | Call::Timestamps(_)
            | Call::Status(_)
            | Call::Fence(_)
            | Call::State
            | Call::List(_)
            | Call::Lease
            | Call::Image
            | Call::Manage(_)
            | Call::Reset => self.idle(client, worker),
            call => self.call_now(client, worker, call),
        }
    }
}
