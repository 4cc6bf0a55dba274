//! Workers run jobs step by step, following the rules for Seriatim clients.
//!
//! A worker reads, writes to the store, and then requests the commit; deferred transactions write after the commit. It
//! rolls writes back only when the transaction is certain not to commit.

mod batches;
mod chained;
mod maintenance;
mod replies;

use std::sync::Arc;

use seriatim_core::{BeginOptions, ChangeSet, Changes, Snapshot, Submission, WritePointer};

use crate::client::Call;
use crate::invariants;
use crate::job::{Ending, Job, Stage};
use crate::knobs::JobKind;
use crate::probes::Probe;
use crate::queue::Event;
use crate::recorder::Observed;
use crate::reference::{Submitted, TxState, Write};
use crate::store::{ACCOUNTS, ADDS, DEPOSIT, PLAIN, Version, first_value};
use crate::violation::{CheckResult, ensure};
use crate::world::{Phase, World};

/// A logical thread of a client, which runs one job at a time.
#[derive(Default)]
pub(crate) struct Worker {
    /// ID of the current step. Events and replies for earlier steps are ignored.
    step: u64,
    pub job: Option<Job>,
    /// The job whose begin is chained to the current call.
    next: Option<chained::NextJob>,
    call: Option<Call>,
    requested_us: u64,
    /// The call was sent on the current connection.
    is_sent: bool,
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

    /// Handles a lost connection: a commit that was sent is now in doubt.
    pub fn connection_lost(&mut self) {
        self.next = None;
        let was_sent = std::mem::take(&mut self.is_sent);
        if let (Some(Call::Commit(..) | Call::Record(_)), Some(job), true) = (self.call, self.job.as_mut(), was_sent) {
            job.in_doubt = true;
        }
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
        Submission { changes, checkpoints: job.checkpoints.len() as u32 + u32::from(job.miscounts) }
    }

    /// The worker's transaction if any, its snapshot, and the expiry of a snapshot without a transaction.
    pub fn reader(&self) -> Option<(Option<WritePointer>, &Arc<Snapshot>, u64)> {
        let job = self.job.as_ref()?;
        Some((job.tx, job.snapshot.as_ref()?, job.reads_to_us))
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
        state.next = None;
        step
    }

    /// Resumes the worker at `stage` after a random delay.
    fn resume_later(&mut self, client: usize, worker: usize, stage: Stage, time_us: (u64, u64)) {
        let step = self.next_step(client, worker);
        self.job(client, worker).stage = stage;
        let at = self.within(time_us);
        self.queue.push(at, Event::Wake { client, worker, step });
    }

    /// Ends the job and, in the safety phase, schedules the next one.
    pub fn idle(&mut self, client: usize, worker: usize) {
        let step = self.next_step(client, worker);
        self.worker(client, worker).job = None;
        if self.phase == Phase::Safety {
            let at = self.within(self.knobs.think_us).max(self.quiet_to_us);
            self.queue.push(at, Event::Wake { client, worker, step });
        }
    }

    /// Follows a reset: stops all workers and removes the versions of the dropped transactions.
    pub fn follow_reset(&mut self, dropped: &[WritePointer]) {
        self.note("reset", &[("dropped", dropped.len() as u64)]);
        self.probes.hit(Probe::Reset);
        self.store.remove_all(dropped);
        self.writes_in_flight.retain(|_, (tx, _)| !dropped.contains(tx));
        for client in 0..self.clients.len() {
            for worker in 0..self.knobs.workers {
                if self.worker(client, worker).call != Some(Call::Reset) {
                    self.idle(client, worker);
                }
            }
        }
    }

    /// Runs a final job on the first worker, after all workers have finished.
    pub fn last_call(&mut self, job: Job, call: Call) {
        self.clients[0].workers[0].job = Some(job);
        self.call_now(0, 0, call);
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
        let think_us = self.knobs.think_us;
        let Some(job) = self.worker(client, worker).job.as_ref() else { return self.begin_job(client, worker) };
        match job.stage {
            Stage::Read(index) if index < job.reads.len() => {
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
        if self.phase == Phase::Liveness {
            self.next_step(client, worker);
            return Ok(());
        }
        if self.now() < self.quiet_to_us {
            self.idle(client, worker);
            return Ok(());
        }
        let job = Job::draw(&mut self.rng, &self.knobs, &self.reference);
        let call = job.first_call();
        self.worker(client, worker).job = Some(job);
        self.call_now(client, worker, call);
        Ok(())
    }

    fn read(&mut self, client: usize, worker: usize, index: usize) -> CheckResult {
        let job = self.clients[client].workers[worker].job.as_ref().expect("a reader has a job");
        let (key, tx) = (job.reads[index], job.tx);
        let snapshot = job.snapshot.clone().expect("a reader has a snapshot");
        // A client learns that its transaction has ended only at its next request. Until then it may miss collected
        // versions.
        let is_held = match tx {
            Some(tx) => {
                matches!(self.reference.tx_state(tx), Some(TxState::Issued | TxState::Open | TxState::Refused))
            }
            None => self.now() < job.reads_to_us,
        };
        if key == ADDS {
            self.job(client, worker).adds = self.store.visible_adds(&snapshot);
            return Ok(());
        }
        if key == PLAIN {
            let Some(tx) = tx.filter(|_| is_held) else { return Ok(()) };
            let sum = self.store.sum(&job.adds, &snapshot);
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
                None => self.job(client, worker).observed.reads.push((key, version)),
            }
        }
        self.job(client, worker).values.push(found.map_or(first_value(key), |version| version.value));
        Ok(())
    }

    /// Checks the sum after all accounts were read in one snapshot, and reads the counter with adds.
    fn finish_reading(&mut self, client: usize, worker: usize) -> CheckResult {
        let job = self.job(client, worker);
        let sum: i64 = job.values.iter().sum();
        let (count, is_final) = (job.values.len(), job.is_final);
        let expected = DEPOSIT * count as i64;
        ensure(sum == expected && count == ACCOUNTS.len(), invariants::READ, || {
            format!("{count} accounts sum up to {sum}")
        })?;
        let job = self.job(client, worker);
        let (observed, reads_to_us) = (std::mem::take(&mut job.observed), job.reads_to_us);
        let snapshot = job.snapshot.clone().expect("a reader has a snapshot");
        let counter =
            (self.now() < reads_to_us).then(|| self.store.sum(&self.store.visible_adds(&snapshot), &snapshot));
        self.recorder.reader(Observed { sum: counter, ..observed });
        counter.map_or(Ok(()), |counter| self.check_sum(&snapshot, counter))?;
        if is_final {
            // A dead client's commit may have arrived meanwhile. The final read is then repeated.
            if snapshot.csn.0 == self.reference.csn() {
                self.check_final(&snapshot)?;
                self.is_done = true;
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
        let (values, tx) = (job.values.clone(), job.tx);
        let is_open = tx.and_then(|tx| self.reference.tx_state(tx)) == Some(TxState::Open);
        self.probes.hit_if(is_skew && is_open && values == [0, 0], Probe::WriteSkew);
        ensure(!is_pair || !is_open || values != [0, 0], invariants::FIRST_COMMITTER, || {
            "write skew zeroed both keys of a serializable pair".to_owned()
        })
    }

    fn write(&mut self, client: usize, worker: usize, index: usize) -> CheckResult {
        let (think_us, now) = (self.knobs.think_us, self.now());
        let job = self.job(client, worker);
        let tx = job.tx.expect("a writer has a transaction");
        if index > 0 && job.wanted_checkpoints > job.checkpoints.len() as u32 {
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
        if !is_deferred && self.rng.u8(..) < self.knobs.late_writes {
            delay_us = self.rng.u64(1_000..=self.knobs.options.write_delay_ms * 1_000);
            self.send_write(tx, write, now + delay_us);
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
        match job.ending {
            Ending::Commit => {
                job.gather_changes();
                let (changes, writes) = (job.changes.clone(), job.written.clone());
                let call = match (job.is_batch, job.in_two_steps) {
                    (true, _) => Call::Record(tx),
                    (_, true) => Call::Check(tx),
                    _ => Call::Commit(tx, false),
                };
                let (acked_csn, now) = (self.acked_csn, self.now());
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

    pub fn time_out(&mut self, client: usize, worker: usize, step: u64) -> CheckResult {
        let state = self.worker(client, worker);
        let Some(call) = state.call.filter(|_| state.step == step) else { return Ok(()) };
        let was_sent = state.is_sent;
        self.note("timed out", &[("client", client as u64), ("worker", worker as u64)]);
        match call {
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
            | Call::Reset => self.idle(client, worker),
            call => self.call_now(client, worker, call),
        }
        Ok(())
    }
}
