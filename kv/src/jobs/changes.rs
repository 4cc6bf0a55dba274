//! Each change of a job, as the writes of one transaction.

use std::collections::BTreeSet;
use std::ops::Bound;

use seriatim_wire::tables::jobs::{FailedPage, Fate, GivenUpJob, JobId, Policy, Report, WorkerAnswer, failed_table};
use seriatim_wire::tables::{ITEMS_MAX, PAGE_BYTES};

use super::due::{DueJob, is_exhausted, pause_ms};
use super::injected_bugs::Hooks;
use super::record::{Record, Side, State, decode_renewal, encode_renewal};
use super::{JobKey, Place, Rows};
use crate::error::Error;

/// Clients choose serial numbers from here on. A lower number is the pointer of the job's enqueue, and such a job may have no record.
pub(super) const CLIENT_SERIAL_MIN: u64 = 1 << 62;
/// A longer error is cut to this length.
const ERROR_BYTES_MAX: usize = 4 << 10;
const LAPSED: &str =
    "the lease has ended without a report: the worker has died, was stopped, or could not reach the server";
/// The error of a job whose attempts are in its key, but in no record.
const UNRECORDED: &str = "the job was stored or imported without its error: see the log of its worker";

/// A failed attempt, for the server's log and metrics once its transaction has committed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    /// The key of the attempt.
    pub key: JobKey,
    /// The job's last error if the job is given up, and otherwise `None`.
    pub final_error: Option<String>,
}

/// One queue within a transaction.
pub struct Queue<'a> {
    pub(super) name: &'a str,
    pub(super) rows: &'a mut dyn Rows,
    /// The bytes of the payloads that the transaction has written.
    pub(super) payload_bytes: usize,
    /// The attempts that the transaction has found to have failed.
    pub failures: Vec<Failure>,
    pub(super) hooks: Hooks,
}

impl<'a> Queue<'a> {
    /// The queue whose table has this name.
    pub fn new(name: &'a str, rows: &'a mut dyn Rows) -> Queue<'a> {
        Queue { name, hooks: Hooks(rows.injected_bug()), rows, payload_bytes: 0, failures: Vec::new() }
    }

    /// Adds a job. Reads nothing.
    pub fn enqueue(&mut self, id: JobId, payload: &[u8], due_ms: u64) -> Result<(), Error> {
        self.put(&Record::waiting(JobKey { due_ms, id, attempts: 0 }), payload)
    }

    /// Removes the job of a receipt. Returns false if the job no longer exists. A job that another worker has taken
    /// over is removed too, because otherwise a job that always outlasts its lease would never be saved.
    pub fn finish(&mut self, receipt: JobKey) -> Result<bool, Error> {
        let is_current = self.get(Place::Queue, receipt.pack())?.is_some();
        self.remove_attempt(receipt, is_current)
    }

    /// Removes a job in any state. Returns false if there is no such job.
    pub fn cancel(&mut self, id: JobId) -> Result<bool, Error> {
        if self.hooks.cancel_spares_running() && self.find(id)?.is_some_and(|(job, _)| job.state == State::Running) {
            return Ok(true);
        }
        if self.remove_recorded(id)? {
            return Ok(true);
        }
        // Programs often cancel a job that has already finished, so a search needs a reason: an ID that is stored without a
        // record, or a record that names another key than its job has.
        let is_worth_search =
            id.serial < CLIENT_SERIAL_MIN || self.get(Place::Records, Side::Record.key(self.name, id))?.is_some();
        Ok(is_worth_search && self.cancel_by_search(id)?)
    }

    /// Removes a job whether or not it has a record. Reads both tables of the queue to their ends if there is no such job.
    pub fn cancel_by_search(&mut self, id: JobId) -> Result<bool, Error> {
        for place in [Place::Failed, Place::Queue] {
            if let Some(key) = self.search(place, id)? {
                self.remove(place, key)?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Makes a job that is given up due now, with all its attempts. Returns false if no such job is given up.
    pub fn retry(&mut self, id: JobId) -> Result<bool, Error> {
        let key = match self.find(id)? {
            Some((record, _)) => (record.state == State::GivenUp).then_some(record.key),
            None => self.search(Place::Failed, id)?,
        };
        key.map_or(Ok(false), |key| self.retry_row(key))
    }

    /// Does the work of [`Queue::retry`] for the row with this key in the table of failed jobs.
    pub fn retry_row(&mut self, key: JobKey) -> Result<bool, Error> {
        let Some(payload) = self.get(Place::Failed, key.pack())? else { return Ok(false) };
        self.rows.write((self.name, Place::Failed), &key.pack(), None)?;
        self.enqueue(key.id, &payload, self.rows.now_ms())?;
        Ok(true)
    }

    /// Lists the first jobs that are given up, after the key `cursor`. Returns their keys too.
    pub fn failed(&mut self, cursor: &[u8], limit: usize) -> Result<(Vec<JobKey>, FailedPage), Error> {
        let start = if cursor.is_empty() { Bound::Unbounded } else { Bound::Excluded(cursor) };
        // The errors of a full page may take as much space as its payloads.
        let limit = limit.min(PAGE_BYTES / ERROR_BYTES_MAX);
        let page = self.rows.scan((self.name, Place::Failed), (start, Bound::Unbounded), limit, PAGE_BYTES)?;
        let cursor = page.rows.last().filter(|_| page.has_more).map(|(key, _)| key.clone()).unwrap_or_default();
        let rows = page.rows.into_iter().filter_map(|(key, payload)| Some((JobKey::unpack(&key)?, payload)));
        let (found_keys, payloads): (Vec<_>, Vec<_>) = rows.unzip();
        let (mut keys, mut jobs) = (Vec::new(), Vec::new());
        for (record, payload) in self.records(&found_keys)?.into_iter().zip(payloads) {
            let Record { key, failed_at_ms, error, .. } = record;
            if failed_at_ms == 0 && self.is_queued_among_failed(key)? {
                continue;
            }
            keys.push(key);
            let (failed_at_ms, error) =
                if failed_at_ms == 0 { (key.due_ms, UNRECORDED.to_owned()) } else { (failed_at_ms, error) };
            jobs.push(GivenUpJob { id: key.id.to_string(), attempts: key.attempts, failed_at_ms, error, payload });
        }
        Ok((keys, FailedPage { cursor, jobs }))
    }

    /// Whether a row in the table of failed jobs is not given up, because a program uses that table as a queue of its own.
    pub(super) fn is_queued_among_failed(&mut self, key: JobKey) -> Result<bool, Error> {
        let own_record = Side::Record.key(&failed_table(self.name), key.id);
        Ok(key.attempts == 0 || self.get(Place::Records, own_record)?.is_some())
    }

    /// Carries out the first of these reports, at least one, and returns their answers. Stops once the transaction is large.
    pub fn report(&mut self, reports: &[(JobKey, Report<'_>)]) -> Result<Vec<WorkerAnswer>, Error> {
        let keys = Vec::from_iter(reports.iter().map(|(receipt, _)| receipt.pack()));
        let mut was_current = vec![false; keys.len()];
        self.rows.read((self.name, Place::Queue), &keys, &mut |index, _| was_current[index] = true)?;
        let mut reported = BTreeSet::new();
        let mut answers = Vec::with_capacity(reports.len());
        for (&(receipt, report), was_current) in reports.iter().zip(was_current) {
            if self.payload_bytes >= PAGE_BYTES {
                break;
            }
            // An earlier report of this transaction may have moved the job.
            let is_current = if reported.insert(receipt.id) {
                was_current
            } else {
                self.get(Place::Queue, receipt.pack())?.is_some()
            };
            answers.push(match report {
                Report::Renew(lease_ms) => WorkerAnswer::Found(self.renew(receipt, is_current, lease_ms.get())?),
                Report::Fail(policy, error) => WorkerAnswer::Failed(self.fail(receipt, &policy, error)?),
                Report::Release => WorkerAnswer::Found(self.release(receipt)?),
                _ => WorkerAnswer::Found(self.remove_attempt(receipt, is_current)?),
            });
        }
        Ok(answers)
    }

    /// A worker whose job was taken over renews too, because it may still be the first to finish.
    fn renew(&mut self, receipt: JobKey, is_current: bool, lease_ms: u64) -> Result<bool, Error> {
        if !is_current && self.find(receipt.id)?.is_none() {
            return Ok(false);
        }
        let key = Side::Renewal.key(self.name, receipt.id);
        let mut until_ms = self.rows.now_ms().saturating_add(lease_ms);
        // The job's present worker may have a longer lease, and relies on it.
        if !is_current
            && !self.hooks.shortens_renewal()
            && let Some(present) = self.get(Place::Records, key.clone())?
        {
            until_ms = until_ms.max(decode_renewal(&present)?);
        }
        self.rows.write((self.name, Place::Records), &key, Some(&encode_renewal(until_ms)))?;
        Ok(true)
    }

    fn fail(&mut self, receipt: JobKey, policy: &Policy, error: &str) -> Result<Fate, Error> {
        let Some((record, payload)) = self.running(receipt)? else { return Ok(Fate::Unchanged) };
        let error = error[..error.floor_char_boundary(ERROR_BYTES_MAX)].to_owned();
        let now_ms = self.rows.now_ms();
        // A job whose worker has lived to report is no suspect any more.
        let failed = Record { state: State::Waiting, lapses: 0, failed_at_ms: now_ms, error, ..record };
        if is_exhausted(receipt, policy) {
            self.give_up(failed, &payload)?;
            return Ok(Fate::GivenUp);
        }
        let pause_ms = pause_ms(self.hooks.key_of_pause(receipt), policy);
        let id = self.hooks.id_after_failure(receipt.id);
        let mut key = JobKey { due_ms: now_ms.saturating_add(pause_ms), id, ..receipt };
        // Under its old key, the job would still count as running in a head that has postponed it.
        if key == receipt && !self.hooks.failure_keeps_key() {
            key.due_ms = key.due_ms.saturating_add(1);
        }
        self.replace(receipt, &Record { key, ..failed }, &payload)?;
        self.failures.push(Failure { key: receipt, final_error: None });
        Ok(Fate::RunsAgain(pause_ms))
    }

    fn release(&mut self, receipt: JobKey) -> Result<bool, Error> {
        let Some((record, payload)) = self.running(receipt)? else { return Ok(false) };
        let attempts = receipt.attempts.saturating_sub(self.hooks.attempts_released());
        let key = JobKey { due_ms: self.rows.now_ms(), attempts, ..receipt };
        self.replace(receipt, &Record { key, state: State::Waiting, ..record }, &payload)?;
        Ok(true)
    }

    /// Reads the jobs with these keys. A key that no longer exists gets `None`.
    pub(super) fn due_jobs(&mut self, keys: &[JobKey]) -> Result<Vec<Option<DueJob>>, Error> {
        let mut jobs = Vec::from_iter(keys.iter().map(|_| None));
        let packed = Vec::from_iter(keys.iter().map(|key| key.pack()));
        self.rows.read((self.name, Place::Queue), &packed, &mut |index, payload| {
            jobs[index] = Some(DueJob { record: Record::waiting(keys[index]), renewed_until_ms: 0, payload });
        })?;
        // Most jobs have had no attempt, and so need no further read.
        let mut attempted = Vec::from_iter(jobs.iter_mut().flatten().filter(|job| job.record.key.attempts > 0));
        let keys = Vec::from_iter(attempted.iter().map(|job| job.record.key));
        let renewals = self.side_rows(Side::Renewal, &keys)?;
        for ((job, record), renewal) in attempted.iter_mut().zip(self.records(&keys)?).zip(renewals) {
            job.record = record;
            job.renewed_until_ms = self.hooks.renewed_until_ms(renewal.map_or(Ok(0), |bytes| decode_renewal(&bytes))?);
        }
        Ok(jobs)
    }

    /// Leases a job, and returns its new key.
    pub(super) fn lease(&mut self, job: &DueJob, lease_ms: u64) -> Result<JobKey, Error> {
        let due = job.record.key;
        let key = due.leased(self.rows.now_ms(), lease_ms);
        // The last error stays, because it is the last one again if the worker releases the job.
        let before = if self.hooks.lease_drops_error() { Record::waiting(due) } else { job.record.clone() };
        let leased = Record { key, state: State::Running, lapses: job.lapses(), ..before };
        self.replace(due, &leased, &job.payload)?;
        if job.has_lapsed() {
            self.failures.push(Failure { key: due, final_error: None });
        }
        Ok(key)
    }

    /// Gives up a job that has had all its attempts, and whose last worker has not done that itself.
    pub(super) fn give_up_due(&mut self, job: &DueJob) -> Result<(), Error> {
        let error = match &job.record {
            Record { failed_at_ms: 0, .. } if job.lapses() > 0 => LAPSED.to_owned(),
            Record { failed_at_ms: 0, .. } => UNRECORDED.to_owned(),
            Record { error, .. } if job.lapses() > 0 => {
                format!("{LAPSED}. An earlier attempt has failed with: {error}")
            }
            // The worker that has reported this error allows more attempts.
            Record { error, .. } => error.clone(),
        };
        let failed = Record { failed_at_ms: self.rows.now_ms(), error, ..job.record };
        self.give_up(failed, &job.payload)
    }

    fn give_up(&mut self, failed: Record, payload: &[u8]) -> Result<(), Error> {
        let record = Record { state: State::GivenUp, ..failed };
        self.replace(record.key, &record, payload)?;
        if self.hooks.give_up_only_deletes() {
            self.remove(Place::Failed, record.key)?;
        }
        self.failures.push(Failure { key: record.key, final_error: Some(record.error) });
        Ok(())
    }

    /// `is_current` says whether the job still has the receipt's key.
    fn remove_attempt(&mut self, receipt: JobKey, is_current: bool) -> Result<bool, Error> {
        if !is_current && !self.hooks.trusts_receipt() {
            return Ok(!self.hooks.refuses_late_finish() && self.remove_recorded(receipt.id)?);
        }
        self.remove(Place::Queue, receipt)?;
        Ok(true)
    }

    fn remove_recorded(&mut self, id: JobId) -> Result<bool, Error> {
        let Some((record, _)) = self.find(id)? else { return Ok(false) };
        self.remove(record.place(), record.key)?;
        Ok(true)
    }

    /// Reads a whole table to find the key of a job that has no record.
    fn search(&mut self, place: Place, id: JobId) -> Result<Option<JobKey>, Error> {
        let mut start = Bound::Unbounded;
        loop {
            let range = (start.as_ref().map(Vec::as_slice), Bound::Unbounded);
            let mut page = self.rows.scan((self.name, place), range, ITEMS_MAX, PAGE_BYTES)?;
            let found = page.rows.iter().filter_map(|(key, _)| JobKey::unpack(key)).find(|key| key.id == id);
            match page.rows.pop() {
                Some((last, _)) if found.is_none() && page.has_more => start = Bound::Excluded(last),
                _ => return Ok(found),
            }
        }
    }

    /// The record and the payload of the job with this ID.
    pub(super) fn find(&mut self, id: JobId) -> Result<Option<(Record, Vec<u8>)>, Error> {
        let Some(bytes) = self.get(Place::Records, Side::Record.key(self.name, id))? else { return Ok(None) };
        let record = Record::decode(id, &bytes)?;
        Ok(self.get(record.place(), record.key.pack())?.map(|payload| (record, payload)))
    }

    /// The record and the payload of a receipt's job, unless that attempt has ended.
    fn running(&mut self, receipt: JobKey) -> Result<Option<(Record, Vec<u8>)>, Error> {
        Ok(self.find(receipt.id)?.filter(|(record, _)| record.key == receipt && record.state == State::Running))
    }

    /// The records of the jobs that have these keys. A stored record that names another key does not count.
    fn records(&mut self, keys: &[JobKey]) -> Result<Vec<Record>, Error> {
        let mut records = Vec::with_capacity(keys.len());
        for (&key, bytes) in keys.iter().zip(self.side_rows(Side::Record, keys)?) {
            let stored = bytes.map(|bytes| Record::decode(key.id, &bytes)).transpose()?;
            records.push(stored.filter(|record| record.key == key).unwrap_or_else(|| Record::waiting(key)));
        }
        Ok(records)
    }

    pub(super) fn side_rows(&mut self, side: Side, jobs: &[JobKey]) -> Result<Vec<Option<Vec<u8>>>, Error> {
        let keys = Vec::from_iter(jobs.iter().map(|job| side.key(self.name, job.id)));
        let mut values = vec![None; keys.len()];
        self.rows.read((self.name, Place::Records), &keys, &mut |index, value| values[index] = Some(value))?;
        Ok(values)
    }

    fn get(&mut self, place: Place, key: Vec<u8>) -> Result<Option<Vec<u8>>, Error> {
        let mut found = None;
        self.rows.read((self.name, place), &[key], &mut |_, value| found = Some(value))?;
        Ok(found)
    }

    /// Moves a job from the key `old` of its queue to the place that `record` names.
    fn replace(&mut self, old: JobKey, record: &Record, payload: &[u8]) -> Result<(), Error> {
        self.rows.write((self.name, Place::Queue), &old.pack(), None)?;
        self.put(record, payload)
    }

    fn put(&mut self, record: &Record, payload: &[u8]) -> Result<(), Error> {
        self.payload_bytes += payload.len();
        self.rows.write((self.name, record.place()), &record.key.pack(), Some(payload))?;
        self.put_record(record)
    }

    pub(super) fn put_record(&mut self, record: &Record) -> Result<(), Error> {
        let record_key = Side::Record.key(self.name, record.key.id);
        self.rows.write((self.name, Place::Records), &record_key, Some(&record.encode()))
    }

    /// The job's renewal stays for the sweep, because deleting it would conflict with the worker's next renewal.
    pub(crate) fn remove(&mut self, place: Place, key: JobKey) -> Result<(), Error> {
        self.rows.write((self.name, place), &key.pack(), None)?;
        self.rows.write((self.name, Place::Records), &Side::Record.key(self.name, key.id), None)
    }
}
