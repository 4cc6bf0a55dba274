//! What one server keeps in memory about the queues whose workers it serves.
//!
//! The board only spares reads and conflicts, and keeps suspects apart. Whatever it forgets, a job is still saved once.

use std::collections::BTreeMap;
use std::ops::{Bound, RangeInclusive};

use seriatim_core::CommitNumber;
use seriatim_wire::tables::PAGE_BYTES;

use super::head::Head;
use super::injected_bugs::{Hooks, JobBug};
use super::key::{is_among_due, no_job};
use super::{JobKey, Place, Queue};
use crate::error::Error;

/// The heads of some queues (`head.rs`), and the processes that run a suspect.
#[derive(Default)]
pub struct Board {
    heads: BTreeMap<String, Head>,
    /// By process, the suspect that the process runs.
    suspects: BTreeMap<u64, RunningSuspect>,
    /// No lease lapses before this time.
    pub grace_until_ms: u64,
    /// For tests: the most jobs without an attempt in each head.
    pub fresh_max: Option<usize>,
    /// For the simulator: the bug that this board has.
    pub injected_bug: Option<JobBug>,
}

struct RunningSuspect {
    receipt: JobKey,
    lease_end_ms: u64,
    /// The suspect's queue, if the process gets no other job of that queue meanwhile.
    alone_in: Option<String>,
}

/// The result of the scan of a gap.
pub struct ScannedGap {
    /// The key of each job, and the length of its payload.
    jobs: Vec<(JobKey, usize)>,
    /// The key from which the gap goes on.
    rest: Option<JobKey>,
}

/// A range of keys in which a head does not know all jobs.
pub struct Gap {
    keys: RangeInclusive<JobKey>,
    page_jobs: usize,
}

impl Board {
    /// The queue's head, which starts as unknown.
    pub(super) fn head(&mut self, queue: &str) -> &mut Head {
        if !self.heads.contains_key(queue) {
            self.heads.insert(queue.to_owned(), Head::unknown(self.fresh_max, Hooks(self.injected_bug)));
        }
        self.heads.get_mut(queue).expect("it was inserted")
    }

    /// Forgets the queues for which `is_kept` is false.
    pub fn retain(&mut self, is_kept: impl Fn(&str) -> bool) {
        self.heads.retain(|queue, _| is_kept(queue));
    }

    /// Notes a put into any table, which the feed has with this commit number. `now_ms` is the time of that commit.
    pub fn note_put(&mut self, table: &str, key: &[u8], value_bytes: usize, (csn, now_ms): (CommitNumber, u64)) {
        let Some(head) = self.heads.get_mut(table) else { return };
        match JobKey::unpack(key) {
            Some(key) => head.add(key, value_bytes, csn),
            // The next scan tells the workers of their mistake.
            None if is_among_due(key, now_ms) => head.clear(false),
            None => {}
        }
    }

    /// Notes a delete from any table.
    pub fn note_delete(&mut self, table: &str, key: &[u8]) {
        if let Some(head) = self.heads.get_mut(table)
            && let Some(key) = JobKey::unpack(key)
            && Hooks(self.injected_bug).notes_deletes()
        {
            head.remove(key);
            self.note_ended(key);
        }
    }

    /// Notes that any table was emptied or dropped.
    pub fn note_cleared(&mut self, table: &str) {
        if let Some(head) = self.heads.get_mut(table) {
            head.clear(true);
            self.suspects.retain(|_, suspect| suspect.alone_in.as_deref() != Some(table));
        }
    }

    /// Notes that a process has leased a suspect. `alone_in` is the suspect's queue if the suspect must run alone.
    pub(super) fn note_suspect(&mut self, process: u64, receipt: JobKey, alone_in: Option<&str>, now_ms: u64) {
        self.suspects.retain(|_, suspect| suspect.lease_end_ms > now_ms);
        let alone_in = alone_in.filter(|_| !Hooks(self.injected_bug).shares_last_attempt()).map(str::to_owned);
        self.suspects.insert(process, RunningSuspect { receipt, lease_end_ms: receipt.due_ms, alone_in });
    }

    /// Notes that the lease of an attempt was renewed.
    pub fn note_renewed(&mut self, receipt: JobKey, lease_end_ms: u64) {
        for suspect in self.suspects.values_mut().filter(|suspect| suspect.receipt == receipt) {
            suspect.lease_end_ms = lease_end_ms;
        }
    }

    /// Notes that an attempt is over, or that its lease has not committed.
    pub fn note_ended(&mut self, receipt: JobKey) {
        self.suspects.retain(|_, suspect| suspect.receipt != receipt);
    }

    /// Whether the process may get a suspect.
    pub(super) fn is_free(&self, process: u64, now_ms: u64) -> bool {
        Hooks(self.injected_bug).puts_suspects_together()
            || self.suspects.get(&process).is_none_or(|suspect| suspect.lease_end_ms <= now_ms)
    }

    /// Whether the process runs a suspect of this queue alone, and so gets no job of the queue.
    pub(super) fn is_reserved(&self, process: u64, queue: &str, now_ms: u64) -> bool {
        let suspect = self.suspects.get(&process);
        suspect.is_some_and(|suspect| suspect.lease_end_ms > now_ms && suspect.alone_in.as_deref() == Some(queue))
    }

    /// For the waiting workers of these processes, in their order: whether a look at the queue may find the worker a job.
    /// The result ends after the last such worker.
    pub fn prospects(&mut self, queue: &str, now_ms: u64, processes: impl ExactSizeIterator<Item = u64>) -> Vec<bool> {
        let (mut ordinary, mut suspects) = self.head(queue).count_ready(now_ms, processes.len());
        let mut prospects = Vec::new();
        let mut with_suspect = Vec::new();
        for process in processes {
            if suspects > 0 && self.is_free(process, now_ms) && !with_suspect.contains(&process) {
                suspects -= 1;
                with_suspect.push(process);
                prospects.push(true);
            } else if ordinary > 0 && !self.is_reserved(process, queue, now_ms) {
                ordinary -= 1;
                prospects.push(true);
            } else if ordinary + suspects > 0 {
                prospects.push(false);
            } else {
                break;
            }
        }
        prospects
    }

    /// Whether the queue may have a job that is ready at this time.
    pub fn has_ready(&mut self, queue: &str, at_ms: u64) -> bool {
        self.head(queue).count_ready(at_ms, 1) != (0, 0)
    }

    /// The gap that has to be scanned before this many jobs are taken from a queue.
    pub fn gap_to_scan(&mut self, queue: &str, now_ms: u64, jobs: usize) -> Option<Gap> {
        let hooks = Hooks(self.injected_bug);
        let head = self.head(queue);
        if hooks.scans_empty_head() && head.count_ready(u64::MAX, 1) == (0, 0) {
            head.clear(false);
        }
        Some(Gap { keys: head.gap_to_scan(now_ms, jobs)?, page_jobs: head.page_jobs() })
    }

    /// Takes the result of a scan. Since [`Board::gap_to_scan`], the board must have got nothing from the feed, and the scan's
    /// snapshot must include all that the board had got before.
    pub fn fill_gap(&mut self, queue: &str, scanned: &ScannedGap, snapshot: CommitNumber) {
        self.head(queue).fill_gap(&scanned.jobs, scanned.rest, snapshot);
    }
}

impl Queue<'_> {
    /// Reads the first jobs of a gap. Fails if a row among the due jobs is no job.
    pub fn scan_gap(&mut self, Gap { keys, page_jobs }: &Gap) -> Result<ScannedGap, Error> {
        let mut start =
            if *keys.start() == JobKey::MIN { Bound::Unbounded } else { Bound::Included(keys.start().pack()) };
        // Most keys of an ordinary table come after all jobs, so a worker that names such a table by mistake reads none of them.
        let end = Bound::Included(keys.end().pack());
        loop {
            let range = (start.as_ref().map(Vec::as_slice), end.as_ref().map(Vec::as_slice));
            let mut page = self.rows.scan((self.name, Place::Queue), range, *page_jobs, 4 * PAGE_BYTES)?;
            let mut jobs = Vec::with_capacity(page.rows.len());
            for (key, payload) in &page.rows {
                match JobKey::unpack(key) {
                    Some(key) => jobs.push((key, payload.len())),
                    None if is_among_due(key, self.rows.now_ms()) => return Err(no_job(self.name, key)),
                    None => {}
                }
            }
            let rest = jobs.last().map(|(last, _)| JobKey { attempts: last.attempts.saturating_add(1), ..*last });
            match page.rows.pop() {
                Some((last, _)) if page.has_more && jobs.is_empty() => start = Bound::Excluded(last),
                _ => return Ok(ScannedGap { jobs, rest: rest.filter(|_| page.has_more) }),
            }
        }
    }
}
