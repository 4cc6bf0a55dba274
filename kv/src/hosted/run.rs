//! A remote client's *run*: the attempts that it makes at one transaction, until an attempt commits or the client gives up.

use std::time::{Duration, Instant};

use seriatim_core::ChangeId;
use seriatim_core::feed::validation::LINKS_MAX;
use seriatim_core::retry::Next;
use seriatim_wire::tables::Keys;

use super::consumer::Assignment;
use super::memory::SHARED_BYTES_MAX;
use super::{Held, Host, Lost, Member};
use crate::commit::numbers::PendingNumber;
use crate::commit::touched::Touched;
use crate::driver::ToCommit;
use crate::driver::hot_keys::CallSite;
use crate::error::Error;
use crate::rows::row::{TABLE_BYTES_MAX, Table};
use crate::tx::Tx;
use crate::tx::contest::{Contest, Loss};

/// The state of a run. After a conflict over a key, the next attempt waits its turn in the sequencer's queue for that key.
pub struct Run {
    pub(super) contest: Contest,
    /// The reads and writes of an attempt whose commit has failed, until [`Host::note_failure`] has looked at them.
    pub(super) failed_commit: Option<Box<Touched>>,
    /// Set if the transaction takes the effects of a consumer's commits or rows.
    pub(super) assignment: Option<Box<Assignment>>,
    /// The numbers of the latest attempt that has gone to its commit.
    numbers: Vec<PendingNumber>,
}

/// The turn for which an attempt waits at the sequencer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Turn {
    /// The change ID (hash) of the contended key.
    pub queue: ChangeId,
    /// Whether the attempt only reads the key and reserves nothing. It may then begin together with the attempt of another
    /// run that has the same turn.
    pub is_shared: bool,
}

impl Default for Run {
    /// A run of no known function, whose first attempt waits in no queue.
    fn default() -> Run {
        Run {
            contest: Contest::new(CallSite::Remote(0), None),
            failed_commit: None,
            assignment: None,
            numbers: Vec::new(),
        }
    }
}

impl Run {
    /// Whether an earlier attempt of the run has failed.
    pub fn is_retry(&self) -> bool {
        self.contest.attempts.failures() > 0
    }

    /// The turn of the next attempt. `None` if the attempt begins at once.
    #[inline]
    pub fn turn(&self) -> Option<Turn> {
        let next = self.contest.attempts.contender.next()?;
        Some(Turn { queue: next.queue, is_shared: next.is_reader && next.reserved.is_empty() })
    }

    /// Keeps a first attempt whose caller may have given up from counting as a reader of the key for which it has waited.
    pub fn withdraw_guess(&mut self) {
        if let Some(guess) = &mut self.contest.guess {
            guess.is_right = None;
        }
    }

    /// Notes that other attempts wait for the same key as the next one, which must therefore stay hot.
    pub fn note_contention(&self) {
        if let Some(guess) = &self.contest.guess {
            guess.note_contention();
        }
    }

    /// Notes that the next attempt has begun outside its queue, in the shared turn of another run.
    pub fn note_shared_begin(&mut self) {
        let now = Instant::now();
        let contender = &mut self.contest.attempts.contender;
        contender.priority(|| now);
        contender.begun(|| now);
    }

    /// Ends the reads and writes of the current attempt, which [joins a round](Held::joins_round).
    pub fn member<'h>(&mut self, held: Box<Held<'h>>) -> Member<'h> {
        // Each add may need a link.
        const { assert!(SHARED_BYTES_MAX / Tx::ITEM_BYTES <= LINKS_MAX) };
        assert!(held.can_share_commit(), "a round takes only small commits");
        Member::new(self.prepare_commit(held))
    }

    /// The totals and the numbers of appends of an attempt that has committed, in the order of its writes.
    pub fn numbers(&self) -> Vec<i64> {
        self.numbers.iter().map(PendingNumber::if_committed).collect()
    }

    /// Keeps what a failed member has read and written, for [`Host::note_failure`].
    pub fn note_lost(&mut self, lost: Lost) {
        self.failed_commit = lost.0;
    }

    /// Takes the current attempt apart for its commit.
    #[inline(always)]
    pub(super) fn prepare_commit<'h>(&mut self, held: Box<Held<'h>>) -> ToCommit<'h> {
        if let Some(assignment) = &mut self.assignment {
            assignment.note_commit(&held);
        }
        let commit = held.into_commit();
        self.contest.check_guess(&commit.touched);
        self.numbers.clone_from(&commit.touched.numbers);
        commit
    }
}

impl Host {
    /// Starts a new run of the client's transaction function `site`, whose first read is of these keys. If the function has
    /// lately lost conflicts as a writer of one of the keys, the first attempt will begin in that key's queue. This call does
    /// no I/O.
    #[inline]
    pub fn run<'k>(&self, site: u64, first_read: impl Iterator<Item = &'k Keys<'k>>) -> Run {
        let site = CallSite::Remote(site);
        // A change ID does not depend on the table's kind. Nothing is encoded unless some key has had a conflict.
        let ids = first_read.filter(|read| read.table.len() <= TABLE_BYTES_MAX).flat_map(|read| {
            let table = Table::new(read.table);
            read.keys.iter().filter_map(move |key| table.change_id(key).ok())
        });
        let contest = Contest::new(site, self.db.backend().hot_keys.guess(site, ids));
        Run { contest, failed_commit: None, assignment: None, numbers: Vec::new() }
    }

    /// Adds a failed attempt to its run. Returns true if the next attempt will wait in the queue of the contended key, so that
    /// the client need not pause before it. Without `may_reserve_reads`, the run never reserves what it has only read.
    pub fn note_failure(&self, run: &mut Run, error: &Error, may_reserve_reads: bool) -> bool {
        let touched = run.failed_commit.take();
        let loss = Loss { error, touched: touched.as_deref(), may_reserve_reads };
        // The client chooses its own pauses and decides when to give up, so the pause given here is always zero.
        run.contest.failed(self.db.backend(), loss, |_| Some(Duration::ZERO)) == Next::Queue
    }
}
