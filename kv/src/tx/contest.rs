//! The conflicts of one run, from which the queue and the reservation of its next attempt follow. A local
//! [`Db::run`](crate::Db::run) and a remote client's run use the same rules.

use std::ops::Range;
use std::time::{Duration, Instant};

use rustc_hash::FxHashSet;
use seriatim_core::retry::{Attempts, Next};
use seriatim_core::{ChangeId, ChangeSet, CommitError, Contender};

use crate::commit::change_set::changes_of;
use crate::commit::touched::Touched;
use crate::driver::backend::Backend;
use crate::driver::hot_keys::{CallSite, Guess};
use crate::error::Error;
use crate::rows::row::Table;

/// The most bytes of the ranges that a begin reserves. A range with the longest keys takes 66 KiB.
const RESERVED_BYTES_MAX: usize = 96 << 10;

/// The attempts of one run.
pub(crate) struct Contest {
    pub site: CallSite,
    pub attempts: Attempts,
    /// Set while a first attempt is queued for a hot key, until its writes are known.
    pub guess: Option<Guess>,
    /// The rows that were asked of the scans over which attempts have lost. They are reserved whole, because the next
    /// attempt may cover another part of them.
    lost_ranges: Vec<Range<Vec<u8>>>,
}

/// A failed attempt.
pub(crate) struct Loss<'a> {
    pub error: &'a Error,
    /// The attempt's reads and writes, if it has come as far as its commit.
    pub touched: Option<&'a Touched>,
    /// Whether later attempts may reserve what this attempt has only read, and has not lost over.
    pub may_reserve_reads: bool,
}

impl Contest {
    /// A new run, whose first attempt waits in the queue of a hot key if there is a guess.
    #[inline]
    pub fn new(site: CallSite, guess: Option<Guess>) -> Contest {
        let attempts = Attempts::new(guess.as_ref().map(|guess| guess.id));
        Contest { site, attempts, guess, lost_ranges: Vec::new() }
    }

    /// Takes a first attempt out of its queue if the guessed key is no longer hot. Call it before each begin.
    #[inline]
    pub fn drop_outdated_guess(&mut self) {
        if let Some(mut guess) = self.guess.take_if(|guess| !guess.still_holds()) {
            guess.is_right = None;
            self.attempts.contender = Contender::new(None);
        }
    }

    /// Compares the guess, if there is one, with what the attempt is about to commit.
    #[inline]
    pub fn check_guess(&mut self, touched: &Touched) {
        if let Some(mut guess) = self.guess.take() {
            guess.is_right = Some(changes_in(touched).contends_for(guess.id));
        }
    }

    /// Notes a failed attempt. `allowed` maps the number of failures to a pause, or to `None` if the run ends.
    pub fn failed(&mut self, backend: &Backend, loss: Loss<'_>, allowed: impl FnOnce(u32) -> Option<Duration>) -> Next {
        self.guess = None;
        let lost = contended_id(loss.error).filter(|_| backend.coordinator.has_queues());
        let mut changes = ChangeSet::default();
        if let (Some(id), Some(touched)) = (lost, loss.touched) {
            changes = changes_in(touched);
            if !loss.may_reserve_reads {
                // A check of the adds to a counter is a read too. It stays if the attempt has lost or changed that counter.
                let of_counters = changes.writes.iter().map(|key| key.adds()).chain(changes.marks.iter().copied());
                let kept = FxHashSet::from_iter(of_counters.chain([id, id.adds()]));
                changes.reads.retain(|read| kept.contains(read));
            }
            self.note_lost_scans(loss.error, touched, id, &mut changes);
            backend.hot_keys.lost(self.site, id, changes.contends_for(id));
        }
        let next = self.attempts.failed(lost, &changes, Instant::now(), allowed);
        if let Some((driver, touched)) = backend.opened().zip(loss.touched) {
            self.attempts.contender.reserve_ranges(|| {
                let scans = if loss.may_reserve_reads { &touched.reads.scans } else { &Default::default() };
                let ranges = scans.covered(&self.lost_ranges, RESERVED_BYTES_MAX).ok()?;
                (!ranges.is_empty()).then(|| (driver.feed(), ranges))
            });
        }
        next
    }

    /// If an attempt has lost over a scan, remembers the scan's rows. Enters `id`, the queue of those rows, into `changes`:
    /// as a write if the attempt writes one of the rows, and otherwise as a read.
    fn note_lost_scans(&mut self, error: &Error, touched: &Touched, id: ChangeId, changes: &mut ChangeSet) {
        let Error::RangeConflict { table, prefix, .. } = error else { return };
        for scan in touched.reads.scans.notes() {
            if scan.asked.table.name() != table || scan.asked.prefix != *prefix {
                continue;
            }
            let is_writer = touched.writes.range(&scan.rows.start, &scan.rows.end).next().is_some();
            if is_writer {
                changes.writes.push(id)
            } else {
                changes.reads.push(id)
            }
            if !self.lost_ranges.contains(&scan.rows) {
                self.lost_ranges.push(scan.rows.clone());
            }
        }
    }
}

fn changes_in(touched: &Touched) -> ChangeSet {
    changes_of(&touched.writes, &touched.marks, &touched.reads).unwrap_or_default()
}

/// If `error` says that the transaction lost to another transaction, returns the change ID (the hash) of the contended
/// key or key prefix. The next attempt can wait in the sequencer's queue for that ID.
fn contended_id(error: &Error) -> Option<ChangeId> {
    match error {
        Error::Conflict { table, key, .. } => Table::new(table).change_id(key).ok(),
        Error::RangeConflict { table, prefix, csn, .. } => {
            let predicate = Table::new(table).predicate_id(prefix).ok()?;
            // Writers outside an exact range may mark its predicate, and a reservation must not refuse them.
            let is_exact = csn.0 > 0;
            Some(if is_exact { ChangeId(!predicate.0) } else { predicate })
        }
        Error::Refused(CommitError::Held { change_id, .. }) => Some(ChangeId(*change_id)),
        _ => None,
    }
}
