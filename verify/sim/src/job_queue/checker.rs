//! The model of each job, as `formats/wire/JOBS.md` describes it. It decodes no record, and calls no rule to decide anything.
//!
//! Each commit comes with the answers that the rules have given in its transaction. The model checks each answer and follows
//! it, and then compares the job's rows with its own state.

use std::collections::{BTreeMap, BTreeSet};

use seriatim_core::tuple;
use seriatim_kv::jobs::{Fate, JobId, JobKey, Place, Policy};

use super::QueueRun;
use super::calls::Request;
use super::knobs::Kind;
use super::tables::Transaction;
use crate::invariants;
use crate::probes::JobProbe;
use crate::violation::{CheckResult, Violation, ensure, violation};

/// Parts of the errors that the server writes for a worker.
const LAPSED: &str = "ended without a report";
const UNRECORDED: &str = "without its error";

/// What a transaction claims to have done.
pub(super) enum Fact {
    Job(usize, Change),
    Emptied,
    Swept,
}

/// An action on one job with its answer. `policies` are those of the workers that have shared a take.
#[derive(Debug)]
pub(super) enum Change {
    Enqueued { due_ms: u64 },
    Leased { holder: Holder, policies: Vec<Policy>, grace_until_ms: u64 },
    GivenUp { policies: Vec<Policy>, grace_until_ms: u64 },
    Renewed { receipt: JobKey, lease_ms: u64, found: bool },
    Failed { receipt: JobKey, policy: Policy, error: String, fate: Fate },
    Released { receipt: JobKey, found: bool },
    Finished { receipt: JobKey, found: bool },
    Cancelled { found: bool },
    Retried { found: bool },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Holder {
    pub worker: usize,
    pub receipt: JobKey,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum State {
    /// The enqueue has not committed.
    Unborn,
    /// The job is due at this time.
    Waiting(u64),
    Running(Holder),
    GivenUp,
    Saved,
    Cancelled,
    Emptied,
}

#[derive(Debug)]
pub(super) struct Job {
    pub id: JobId,
    pub kind: Kind,
    pub state: State,
    /// The commit that has set the state, and its time.
    changed_at: u64,
    changed_ms: u64,
    has_record: bool,
    attempts: u64,
    /// The last attempts that have all lapsed, without the present one.
    lapses: u64,
    /// Whether the last lease was that of a suspect, in a run that isolates suspects.
    runs_as_suspect: bool,
    /// A part of the error of the last attempt that has ended.
    error: String,
    /// The commit and the end of each renewal by the present worker.
    renewals: Vec<(u64, u64)>,
    /// The latest end of a renewal by any worker.
    renewed_until_ms: u64,
    /// By fatal job, how often that job has killed this job's worker.
    deaths: BTreeMap<usize, u64>,
    /// The rows that have the job's payload.
    rows: BTreeSet<(Place, JobKey)>,
}

/// A payload starts with the job's index, which is also the second number of its ID.
pub(super) fn job_of_payload(payload: &[u8]) -> usize {
    u32::from_be_bytes(*payload.first_chunk().expect("a payload has an index")) as usize
}

/// The job of a key in the table of records, and whether the row is a renewal.
fn job_of_record(key: &[u8]) -> (usize, bool) {
    let (_, _, index, side): (String, u64, u32, u32) = tuple::unpack(&key[1..]).expect("the key is as specified");
    (index as usize, side == 1)
}

/// The pause after this many attempts, before its random part is taken off.
fn full_pause_ms(policy: &Policy, attempts: u64) -> u64 {
    let first_ms = if policy.first_pause_ms > 0 { policy.first_pause_ms } else { policy.lease_ms.get().min(1_000) };
    (first_ms << attempts.saturating_sub(1).min(32)).min(3_600_000)
}

impl Job {
    pub fn new(id: JobId, kind: Kind, has_record: bool) -> Job {
        Job {
            id,
            kind,
            state: State::Unborn,
            changed_at: 0,
            changed_ms: 0,
            has_record,
            attempts: 0,
            lapses: 0,
            runs_as_suspect: false,
            error: UNRECORDED.to_owned(),
            renewals: Vec::new(),
            renewed_until_ms: 0,
            deaths: BTreeMap::new(),
            rows: BTreeSet::new(),
        }
    }

    pub fn is_queued(&self) -> bool {
        matches!(self.state, State::Waiting(_) | State::Running(_))
    }

    fn exists(&self) -> bool {
        self.is_queued() || self.state == State::GivenUp
    }

    fn holder(&self) -> Option<Holder> {
        if let State::Running(holder) = self.state { Some(holder) } else { None }
    }

    fn is_held_with(&self, receipt: JobKey) -> bool {
        self.holder().is_some_and(|holder| holder.receipt == receipt)
    }

    fn is_exhausted(&self, policy: &Policy) -> bool {
        (1..=self.attempts).contains(&policy.attempts_max)
    }

    /// Whether the job's next lease is that of a suspect.
    fn is_suspect(&self, policy: &Policy) -> bool {
        let lapses = self.lapses + u64::from(self.holder().is_some());
        lapses >= 2 || (lapses == 1 && (1..=self.attempts + 2).contains(&policy.attempts_max))
    }

    /// Whether the job's present attempt is one for which its process gets no other job.
    fn runs_alone(&self, policy: &Policy) -> bool {
        self.lapses >= 2 && self.attempts == policy.attempts_max
    }

    fn require(&self, holds: bool, invariant: &'static str, what: &str) -> CheckResult {
        ensure(holds, invariant, || format!("{what}: {self:?}"))
    }

    /// Checks whether an action has found the job. A refusal is right too if the job has changed since the snapshot.
    fn check_answer(&self, tx: &Transaction, found: bool, expected: bool, invariant: &'static str) -> CheckResult {
        let is_right = found == expected || (!found && self.changed_at > tx.snapshot);
        self.require(is_right, invariant, if found { "an action finds the job" } else { "an action misses the job" })
    }

    fn check_rows(&self) -> CheckResult {
        let rows = Vec::from_iter(self.rows.iter().copied());
        match (self.state, &rows[..]) {
            (State::Cancelled, [_, ..]) => self.require(false, invariants::CANCELLED, "the job has a row"),
            (_, [_, _, ..]) | (State::Saved | State::Emptied | State::Unborn, [_]) => {
                self.require(false, invariants::SAVED_ONCE, "the job has a row too many")
            }
            (_, []) => self.require(!self.exists(), invariants::JOB_KEPT, "the job has no row"),
            (state, &[(place, key)]) => {
                let is_placed = (place == Place::Failed) == (state == State::GivenUp);
                self.require(is_placed, invariants::JOB_KEPT, "the job is in the wrong table")?;
                self.require(key.attempts == self.attempts, invariants::ATTEMPTS, "the key has other attempts")?;
                // A pause takes 1 ms more if the job would otherwise keep its key.
                let is_timely =
                    !matches!(state, State::Waiting(due_ms) if !(due_ms..=due_ms + 1).contains(&key.due_ms));
                self.require(is_timely, invariants::PAUSES, "the key has another time")
            }
        }
    }
}

impl QueueRun<'_> {
    /// Checks a transaction that has just committed.
    pub(super) fn check_commit(&mut self, tx: &Transaction, facts: Vec<Fact>) -> CheckResult {
        let mut touched = BTreeSet::new();
        for ((place, key), value) in tx.writes.iter().filter(|((place, _), _)| *place != Place::Records) {
            let key = JobKey::unpack(key).expect("the rules write only the keys of jobs");
            let index = value.as_deref().map_or(key.id.index as usize, job_of_payload);
            let job = &mut self.jobs[index];
            job.require(key.id == job.id, invariants::SAME_ID, "a row has the job under another ID")?;
            match value {
                Some(_) => job.rows.insert((*place, key)),
                None => job.rows.remove(&(*place, key)),
            };
            touched.insert(index);
        }
        for fact in facts {
            match fact {
                Fact::Job(index, change) => {
                    touched.insert(index);
                    self.follow_change(tx, index, change)?;
                }
                Fact::Emptied => self.follow_emptying(),
                Fact::Swept => self.check_sweep(tx)?,
            }
        }
        touched.into_iter().try_for_each(|index| self.jobs[index].check_rows())?;
        let gives_up = tx.writes.iter().any(|((place, _), value)| *place == Place::Failed && value.is_some());
        if gives_up { self.check_failed_jobs() } else { Ok(()) }
    }

    fn follow_change(&mut self, tx: &Transaction, index: usize, change: Change) -> CheckResult {
        let job = &self.jobs[index];
        let (what, state) = match change {
            Change::Enqueued { due_ms } => ("enqueue", Some(State::Waiting(due_ms))),
            Change::Leased { holder, policies, grace_until_ms } => {
                let has_attempts = policies.iter().any(|policy| !job.is_exhausted(policy));
                job.require(has_attempts, invariants::ATTEMPTS, "the job is leased after its last attempt")?;
                self.check_suspect(tx, index, holder.worker)?;
                self.end_lease(tx, index, grace_until_ms)?;
                ("lease", Some(self.follow_lease(index, holder)))
            }
            Change::GivenUp { policies, grace_until_ms } => {
                let is_exhausted = policies.iter().any(|policy| job.is_exhausted(policy));
                job.require(is_exhausted, invariants::ATTEMPTS, "the job is given up early")?;
                self.hit(JobProbe::FatalGivenUp, job.kind == Kind::Fatal);
                self.end_lease(tx, index, grace_until_ms)?;
                self.last_give_up_ms = self.now_ms();
                ("give up", Some(State::GivenUp))
            }
            Change::Renewed { receipt, lease_ms, found } => {
                // A renewal conflicts with no other change, so it may commit after its job has gone.
                job.check_answer(tx, found, found || job.exists(), invariants::LEASE_KEPT)?;
                if found {
                    self.follow_renewal(index, receipt, tx.now_ms + lease_ms);
                }
                ("renew", None)
            }
            Change::Failed { receipt, policy, error, fate } => {
                job.check_answer(tx, fate != Fate::Unchanged, job.is_held_with(receipt), invariants::JOB_ANSWERS)?;
                ("fail", self.follow_failure(tx, index, &policy, error, fate)?)
            }
            Change::Released { receipt, found } => {
                job.check_answer(tx, found, job.is_held_with(receipt), invariants::JOB_ANSWERS)?;
                self.hit(if found { JobProbe::Released } else { JobProbe::StaleReport }, true);
                self.jobs[index].attempts -= u64::from(found);
                ("release", found.then_some(State::Waiting(tx.now_ms)))
            }
            Change::Finished { receipt, found } => {
                let invariant = match job.state {
                    _ if !found => invariants::FIRST_SAVES,
                    State::Cancelled => invariants::CANCELLED,
                    _ => invariants::SAVED_ONCE,
                };
                job.check_answer(tx, found, job.exists(), invariant)?;
                let is_late = job.holder().is_some_and(|holder| holder.receipt != receipt);
                self.probes.hit_job(JobProbe::SavedLate, found && is_late);
                self.probes.hit_job(JobProbe::FinishedInVain, job.state == State::Saved);
                self.probes.hit_job(JobProbe::NeighbourSaved, found && !job.deaths.is_empty());
                ("finish", found.then_some(State::Saved))
            }
            Change::Cancelled { found } => {
                job.check_answer(tx, found, job.exists(), invariants::CANCELLED)?;
                self.probes.hit_job(JobProbe::CancelledRunning, found && job.holder().is_some());
                self.probes.hit_job(JobProbe::CancelledUnrecorded, found && !job.has_record);
                ("cancel", found.then_some(State::Cancelled))
            }
            Change::Retried { found } => {
                job.check_answer(tx, found, job.state == State::GivenUp, invariants::JOB_ANSWERS)?;
                if found {
                    self.follow_retry(index);
                }
                ("retry", found.then_some(State::Waiting(tx.now_ms)))
            }
        };
        let (csn, now_ms) = (self.tables.csn(), self.now_ms());
        let job = &mut self.jobs[index];
        if let Some(state) = state {
            (job.state, job.changed_at, job.changed_ms) = (state, csn, now_ms);
        }
        let values = [("job", index as u64), ("attempts", job.attempts), ("changed", state.is_some().into())];
        self.note(what, &values);
        Ok(())
    }

    /// Checks that a take may have the job, and counts the lapse of its last attempt.
    fn end_lease(&mut self, tx: &Transaction, index: usize, grace_until_ms: u64) -> CheckResult {
        let job = &self.jobs[index];
        let holder = match job.state {
            State::Waiting(due_ms) => {
                return job.require(due_ms <= tx.now_ms, invariants::PAUSES, "the job is not due");
            }
            State::Running(holder) => holder,
            _ => return job.require(false, invariants::SAVED_ONCE, "a take finds a job that has ended"),
        };
        let renewals = job.renewals.iter().filter(|(csn, _)| *csn <= tx.snapshot).map(|(_, until_ms)| *until_ms);
        let until_ms = renewals.fold(holder.receipt.due_ms.max(grace_until_ms), u64::max);
        ensure(until_ms <= tx.now_ms, invariants::LEASE_KEPT, || {
            format!("the job is taken {} ms before its lease or the grace ends: {job:?}", until_ms - tx.now_ms)
        })?;
        let is_alive = self.workers[holder.worker].attempt.is_some_and(|attempt| attempt.receipt == holder.receipt);
        job.require(!(is_alive && self.knobs.is_calm), invariants::LEASE_KEPT, "the job is taken without any fault")?;
        self.hit(JobProbe::TakenOver, is_alive);
        let job = &mut self.jobs[index];
        job.lapses += 1;
        job.error = LAPSED.to_owned();
        Ok(())
    }

    fn follow_lease(&mut self, index: usize, holder: Holder) -> State {
        let process = &mut self.processes[self.workers[holder.worker].process];
        let job = &mut self.jobs[index];
        job.attempts += 1;
        job.has_record = true;
        job.renewals.clear();
        if job.lapses > 0 {
            process.suspect_until_ms = process.suspect_until_ms.max(holder.receipt.due_ms);
        }
        if job.runs_alone(&process.policy) {
            process.reserved_until_ms = process.suspect_until_ms;
        }
        State::Running(holder)
    }

    fn follow_renewal(&mut self, index: usize, receipt: JobKey, until_ms: u64) {
        let job = &mut self.jobs[index];
        job.renewed_until_ms = job.renewed_until_ms.max(until_ms);
        let Some(holder) = job.holder().filter(|holder| holder.receipt == receipt) else { return };
        job.renewals.push((self.tables.csn(), until_ms));
        if job.lapses > 0 {
            let process = &mut self.processes[self.workers[holder.worker].process];
            process.suspect_until_ms = process.suspect_until_ms.max(until_ms);
            if job.runs_alone(&process.policy) {
                process.reserved_until_ms = process.suspect_until_ms;
            }
        }
        self.hit(JobProbe::OutlastedLease, self.now_ms() > receipt.due_ms);
    }

    fn follow_failure(
        &mut self,
        tx: &Transaction,
        index: usize,
        policy: &Policy,
        error: String,
        fate: Fate,
    ) -> Result<Option<State>, Violation> {
        self.hit(JobProbe::StaleReport, fate == Fate::Unchanged);
        if fate == Fate::Unchanged {
            return Ok(None);
        }
        let job = &mut self.jobs[index];
        (job.lapses, job.error) = (0, error);
        let is_right = job.is_exhausted(policy) == (fate == Fate::GivenUp);
        job.require(is_right, invariants::ATTEMPTS, "the job is given up after the wrong attempt")?;
        let Fate::RunsAgain(pause_ms) = fate else { return Ok(Some(State::GivenUp)) };
        let full_ms = full_pause_ms(policy, job.attempts);
        ensure((full_ms - full_ms / 4..=full_ms).contains(&pause_ms), invariants::PAUSES, || {
            format!("the pause is {pause_ms} ms instead of about {full_ms} ms: {job:?}")
        })?;
        let due_ms = tx.now_ms + pause_ms;
        self.probes.hit_job(JobProbe::SameKey, job.holder().is_some_and(|holder| holder.receipt.due_ms == due_ms));
        Ok(Some(State::Waiting(due_ms)))
    }

    /// A job that starts again is no suspect, so it may meet its former neighbours again.
    fn follow_retry(&mut self, index: usize) {
        self.hit(JobProbe::Retried, true);
        let job = &mut self.jobs[index];
        (job.attempts, job.lapses) = (0, 0);
        job.deaths.clear();
        for other in &mut self.jobs {
            other.deaths.remove(&index);
        }
    }

    fn follow_emptying(&mut self) {
        self.note("queue is emptied", &[]);
        for job in self.jobs.iter_mut().filter(|job| job.is_queued()) {
            self.probes.hit_job(JobProbe::EmptiedRunning, job.holder().is_some());
            (job.state, job.changed_at) = (State::Emptied, self.tables.csn());
            job.rows.clear();
        }
    }

    /// Checks that a worker which gets a suspect shares its process with no other suspect, and that a worker gets no job
    /// after a suspect has started to run alone in its process.
    fn check_suspect(&mut self, tx: &Transaction, index: usize, worker: usize) -> CheckResult {
        let is_suspect = self.knobs.isolates_suspects() && self.jobs[index].is_suspect(&self.knobs.policies[0]);
        self.hit(JobProbe::SuspectLeased, is_suspect);
        self.jobs[index].runs_as_suspect = is_suspect;
        let process = self.workers[worker].process;
        let is_beside = |holder: Holder| {
            // The server hears nothing more of a dead process, and forgets its suspect when that lease ends.
            self.workers[holder.worker].process == process
                && (self.workers[holder.worker].attempt.is_some() || holder.receipt.due_ms > self.now_ms())
        };
        let is_other = |job: &&Job| job.id != self.jobs[index].id && job.runs_as_suspect;
        let runs_alone = |job: &Job| job.runs_alone(&self.knobs.policies[0]) && job.changed_at <= tx.snapshot;
        let must_be_apart = |job: &&Job| is_suspect || runs_alone(job);
        match self.jobs.iter().filter(is_other).filter(must_be_apart).find(|job| job.holder().is_some_and(is_beside)) {
            Some(other) => violation(invariants::NEIGHBOURS, format!("job {index} runs beside {other:?}")),
            None => Ok(()),
        }
    }

    /// Is called when a fatal job kills its process. Two jobs that have died together soon become suspects, and then never
    /// meet again, so the fatal job cannot use up the attempts of a job that would succeed.
    pub(super) fn check_neighbours(&mut self, worker: usize, fatal: usize) -> CheckResult {
        if !self.knobs.isolates_suspects() || self.jobs[fatal].holder().is_none_or(|holder| holder.worker != worker) {
            return Ok(());
        }
        let deaths_max = if self.knobs.policies[0].attempts_max <= 3 { 1 } else { 2 };
        let process = self.workers[worker].process;
        for attempt in self.workers.iter().filter(|other| other.process == process).filter_map(|other| other.attempt) {
            let job = &mut self.jobs[attempt.job];
            if matches!(job.kind, Kind::Healthy | Kind::Slow) && job.is_held_with(attempt.receipt) {
                *job.deaths.entry(fatal).or_default() += 1;
                job.require(job.deaths[&fatal] <= deaths_max, invariants::NEIGHBOURS, "the job dies too often")?;
            }
        }
        Ok(())
    }

    /// Compares each take that has waited for long with the jobs that it could have had.
    pub(super) fn check_promptness(&self) -> CheckResult {
        let since_ms = self.now_ms() - self.knobs.promptness_ms();
        let takes = self.calls.values().filter(|call| matches!(call.request, Request::Take) && call.sent_ms < since_ms);
        let takes = Vec::from_iter(takes.filter(|call| self.process_of(call.worker).wants_jobs()));
        // A take that gives up one job after the other is busy, although its worker waits.
        let is_busy = self.last_give_up_ms >= since_ms;
        if takes.is_empty() || self.outage_until_ms >= since_ms || is_busy {
            return Ok(());
        }
        for job in self.jobs.iter().filter(|job| job.is_queued() && job.changed_ms < since_ms) {
            // A suspect pauses by the policy of the worker that finds it.
            let policies = self.knobs.policies.iter().filter(|policy| job.is_suspect(policy));
            let suspect_pause_ms = policies.map(|policy| full_pause_ms(policy, job.attempts)).max();
            for take in &takes {
                let mut ready_ms = match job.state {
                    State::Running(Holder { receipt, .. }) => {
                        let lapse_ms = receipt.due_ms.max(job.renewed_until_ms) + suspect_pause_ms.unwrap_or(0);
                        lapse_ms.max(self.servers[take.server].grace_until_ms)
                    }
                    State::Waiting(due_ms) => due_ms,
                    _ => unreachable!("the job is queued"),
                };
                ready_ms = ready_ms.max(self.process_of(take.worker).reserved_until_ms);
                if suspect_pause_ms.is_some() {
                    ready_ms = ready_ms.max(self.process_of(take.worker).suspect_until_ms);
                }
                ensure(ready_ms >= since_ms, invariants::JOB_PROMPT, || {
                    let (server, due_for_ms) = (take.server, self.now_ms() - ready_ms);
                    format!("a worker waits at server {server}, and a job is due for {due_for_ms} ms: {job:?}")
                })?;
            }
        }
        Ok(())
    }

    /// Lists the jobs that are given up, as an operator would.
    pub(super) fn check_failed_jobs(&self) -> CheckResult {
        let mut listed = BTreeMap::new();
        let mut cursor = Vec::new();
        loop {
            let mut tx = self.tables.begin(self.now_ms());
            let (_, page) = self.tables.with_queue(&mut tx, |queue| queue.failed(&cursor, 100));
            listed.extend(page.jobs.into_iter().map(|job| (job_of_payload(&job.payload), (job.id, job.error))));
            cursor = page.cursor;
            if cursor.is_empty() {
                break;
            }
        }
        for (index, job) in self.jobs.iter().enumerate().filter(|(_, job)| job.state == State::GivenUp) {
            let entry = listed.get(&index);
            let is_right = entry.is_some_and(|(id, error)| *id == job.id.to_string() && error.contains(&job.error));
            ensure(is_right, invariants::LAST_ERROR, || format!("the list has {entry:?} for {job:?}"))?;
        }
        Ok(())
    }

    fn check_sweep(&mut self, tx: &Transaction) -> CheckResult {
        for (_, key) in tx.writes.keys() {
            let (index, is_renewal) = job_of_record(key);
            self.hit(JobProbe::RecordSwept, !is_renewal);
            let job = &self.jobs[index];
            let is_needed = match is_renewal {
                true => job.holder().is_some() && job.renewals.iter().any(|(_, until_ms)| *until_ms > tx.now_ms),
                false => job.exists(),
            };
            job.require(!is_needed, invariants::SWEEP, "the sweep removes a row that the job needs")?;
        }
        Ok(())
    }

    /// At rest, only the jobs that are given up have rows.
    pub(super) fn check_no_garbage(&self) -> CheckResult {
        self.tables.keys(Place::Records).try_for_each(|key| {
            let (index, is_renewal) = job_of_record(key);
            let job = &self.jobs[index];
            job.require(job.state == State::GivenUp && !is_renewal, invariants::SWEEP, "a row of the job remains")
        })
    }
}
