//! Whatever changes a queue besides its workers: programs that enqueue and cancel, operators, and the sweep.

use seriatim_kv::jobs::{JobId, JobKey, Place, sweep};
use seriatim_wire::tables::PAGE_BYTES;

use super::QueueRun;
use super::checker::{Change, Fact, Job, State};
use crate::violation::CheckResult;

/// Programs enqueue nothing while this many jobs are left, so that a run ends soon after its faults.
const BACKLOG_MAX: usize = 48;

impl QueueRun<'_> {
    /// Enqueues some jobs in one transaction. A few have no record, which the stored format allows.
    pub(super) fn enqueue(&mut self) -> CheckResult {
        if !self.is_disturbed || self.jobs.iter().filter(|job| job.is_queued()).count() >= BACKLOG_MAX {
            return Ok(());
        }
        self.transact(
            None,
            |run, tx| {
                let mut facts = Vec::new();
                for _ in 0..run.rng.usize(1..=run.knobs.burst) {
                    let job = run.jobs.len();
                    let has_record = run.rng.u32(..8) > 0;
                    let serial = if has_record { tx.now_ms << 22 } else { tx.now_ms * 1_000_000 };
                    let id = JobId { serial, index: job as u32 };
                    let due_ms = tx.now_ms + if run.rng.u32(..6) == 0 { run.rng.u64(..5_000) } else { 0 };
                    let mut payload = id.index.to_be_bytes().to_vec();
                    if run.knobs.has_large_payloads && run.rng.u32(..8) == 0 {
                        // Such a payload fills a transaction of the server.
                        payload = [payload, vec![0; PAGE_BYTES]].concat();
                    }
                    if has_record {
                        run.tables.with_queue(tx, |queue| queue.enqueue(id, &payload, due_ms));
                    } else {
                        tx.writes.insert((Place::Queue, JobKey { due_ms, id, attempts: 0 }.pack()), Some(payload));
                    }
                    let kind = run.knobs.kinds[run.rng.usize(..run.knobs.kinds.len())];
                    run.jobs.push(Job::new(id, kind, has_record));
                    facts.push(Fact::Job(job, Change::Enqueued { due_ms }));
                }
                Ok((facts, ()))
            },
            |_, _, ()| Ok(()),
        );
        Ok(())
    }

    /// Chooses a job, and mostly one that is `preferred`.
    fn choose_job(&mut self, is_preferred: impl Fn(&Job) -> bool) -> Option<usize> {
        let takes_any = self.rng.u32(..4) == 0;
        let jobs = (0..self.jobs.len()).filter(|job| takes_any || is_preferred(&self.jobs[*job]));
        self.rng.choice(Vec::from_iter(jobs))
    }

    pub(super) fn cancel(&mut self) {
        let Some(job) = self.choose_job(Job::is_queued) else { return };
        self.transact(
            None,
            move |run, tx| {
                let found = run.tables.with_queue(tx, |queue| queue.cancel(run.jobs[job].id));
                Ok((vec![Fact::Job(job, Change::Cancelled { found })], ()))
            },
            |_, _, ()| Ok(()),
        );
    }

    pub(super) fn retry(&mut self) {
        let Some(job) = self.choose_job(|job| job.state == State::GivenUp) else { return };
        self.transact(
            None,
            move |run, tx| {
                let found = run.tables.with_queue(tx, |queue| queue.retry(run.jobs[job].id));
                Ok((vec![Fact::Job(job, Change::Retried { found })], ()))
            },
            |_, _, ()| Ok(()),
        );
    }

    /// Empties the queue's table, as a program does that knows nothing of records.
    pub(super) fn empty_queue(&mut self) {
        self.transact(
            None,
            |_, tx| {
                tx.empties = true;
                Ok((vec![Fact::Emptied], ()))
            },
            |_, _, ()| Ok(()),
        );
    }

    /// Takes one step of the sweep.
    pub(super) fn sweep(&mut self) -> CheckResult {
        self.transact(
            None,
            |run, tx| {
                let swept = sweep(&mut run.tables.view(tx), &run.sweep_cursor).expect("every record is valid");
                Ok((vec![Fact::Swept], swept.cursor))
            },
            |run, has_committed, cursor| {
                if has_committed {
                    run.sweep_cursor = cursor;
                }
                Ok(())
            },
        );
        Ok(())
    }

    /// Sweeps the whole table at once.
    pub(super) fn sweep_all(&mut self) -> CheckResult {
        let mut cursor = Vec::new();
        loop {
            let mut tx = self.tables.begin(self.now_ms());
            cursor = sweep(&mut self.tables.view(&mut tx), &cursor).expect("every record is valid").cursor;
            self.commit(tx, vec![Fact::Swept])?;
            if cursor.is_empty() {
                return Ok(());
            }
        }
    }
}
