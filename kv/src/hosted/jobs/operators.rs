//! The transactions of an operator's commands on a queue. They are small, so that they hardly ever hold up a worker.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use seriatim_wire::tables::jobs::{GivenUpJob, JobAction, JobStep, failed_table};
use seriatim_wire::tables::replies::Found;

use super::{check_lasting, parse_id};
use crate::error::Error;
use crate::hosted::{Held, Host, Run, Start};
use crate::jobs::JobKey;

/// The most given-up jobs that one transaction lists or retries.
const JOBS_PER_TRANSACTION: usize = 128;

/// One pass over the jobs that a queue has given up. It ends at the job that was the last at its start, because workers
/// may give further jobs up as fast as the pass reads them.
struct Walk {
    /// The key after which the pass goes on.
    cursor: Vec<u8>,
    /// The table's last key at the start. Empty if the table had no row.
    last: Vec<u8>,
}

/// The jobs that one transaction of a [`Walk`] has found.
struct Stretch {
    jobs: Vec<(JobKey, GivenUpJob)>,
    /// The walk's cursor once the transaction has succeeded.
    cursor: Vec<u8>,
}

impl Walk {
    fn start(host: &Host, queue: &str) -> Result<Walk, Error> {
        let last = host.run_for_operator(|held| {
            Held::check_writable(queue)?;
            held.read(&failed_table(queue), |tx, known| tx.scan_reverse(&known.table, ..)?.next().transpose())
        })?;
        Ok(Walk { cursor: Vec::new(), last: last.map(|entry| entry.key).unwrap_or_default() })
    }

    fn is_over(&self) -> bool {
        self.cursor >= self.last
    }

    fn read(&self, held: &mut Held<'_>, queue: &str) -> Result<Stretch, Error> {
        let (keys, page) = held.with_queue(queue, |jobs| jobs.failed(&self.cursor, JOBS_PER_TRANSACTION))?;
        let jobs = keys.into_iter().zip(page.jobs).filter(|(key, _)| key.pack() <= self.last).collect();
        Ok(Stretch { jobs, cursor: if page.cursor.is_empty() { self.last.clone() } else { page.cursor } })
    }
}

impl Host {
    /// Calls `visit` with each job that a queue has given up, in the order of their last attempts, until it breaks.
    pub fn visit_failed_jobs(
        &self,
        queue: &str,
        visit: &mut dyn FnMut(GivenUpJob) -> ControlFlow<()>,
    ) -> Result<(), Error> {
        let mut walk = Walk::start(self, queue)?;
        while !walk.is_over() {
            let Stretch { jobs, cursor } = self.run_for_operator(|held| walk.read(held, queue))?;
            if jobs.into_iter().try_for_each(|(_, job)| visit(job)).is_break() {
                break;
            }
            walk.cursor = cursor;
        }
        Ok(())
    }

    /// Retries each job that a queue has given up, but no job twice. Adds each committed retry to `count`, so that the
    /// caller knows the number after an error too.
    pub fn retry_failed_jobs(&self, queue: &str, count: &mut u64) -> Result<(), Error> {
        let mut walk = Walk::start(self, queue)?;
        if !walk.is_over() {
            self.adopt(queue)?;
        }
        // A job that is given up again may get a key that the walk has yet to reach, since keys are the ends of leases.
        let mut retried = BTreeSet::new();
        while !walk.is_over() {
            let (ids, cursor) = self.run_for_operator(|held| {
                check_lasting(&held.table(queue)?.table)?;
                let Stretch { jobs, cursor } = walk.read(held, queue)?;
                let mut ids = Vec::new();
                for (key, _) in jobs {
                    if !retried.contains(&key.id) && held.with_queue(queue, |jobs| jobs.retry_row(key))? {
                        ids.push(key.id);
                    }
                }
                Ok((ids, cursor))
            })?;
            *count += ids.len() as u64;
            retried.extend(ids);
            walk.cursor = cursor;
        }
        Ok(())
    }

    /// Cancels or retries one job, and commits that. Returns whether the action has found its job.
    pub fn change_job(&self, queue: &str, action: JobAction<'_>) -> Result<bool, Error> {
        self.run_for_operator(|held| match (held.act_on_queue(&JobStep { queue, action })?, action) {
            (Found::JobFound(true), _) => Ok(true),
            // An operator must be able to cancel every job, also one whose record was swept.
            (_, JobAction::Cancel(id)) => held.with_queue(queue, |jobs| jobs.cancel_by_search(parse_id(id)?)),
            _ => Ok(false),
        })
    }

    /// Runs and commits a transaction with the label and the token of the command's own database. While the disk is
    /// full, the transaction can still read.
    fn run_for_operator<T>(&self, mut act: impl FnMut(&mut Held<'_>) -> Result<T, Error>) -> Result<T, Error> {
        self.db.backend().existing("manage jobs")?;
        let start = Start { label: self.db.label.clone(), ..Start::default() };
        self.until_committed(|| {
            let mut held = self.begin(&start, &mut Run::default())?;
            let value = act(&mut held)?;
            self.commit_for_workers(held, self.db.token_name.as_deref()).map(|()| value)
        })
    }
}
