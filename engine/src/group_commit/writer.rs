//! Submits the open group when it is due, and releases its tickets once it is published. Three positions divide the tickets:
//!
//! ```text
//!  tickets:   … released │ in flight │ appended │ in the ring …
//!                        ▲           ▲          ▲
//!                  released_to  submitted_to  appended_to
//! ```
//!
//! A reply that depends on ticket `t` may be sent once `t < released_to`: its group is durable, the published state
//! includes it, and so does the snapshot of every later begin.
//!
//! Begins request no immediate write. They go out with the next commit or abort, or become due at 64 KiB or after
//! 10 ms. So a lone commit waits for one write instead of two. In return, a crash invalidates the transactions whose
//! begins it loses.

use std::time::Duration;

use seriatim_core::{CommitNumber, Sequencer, Ticket};
use seriatim_quorum::{Outcome, Prepared, Quorum, QuorumCommit, ReplicatedLog};
use seriatim_wal::{Storage, SubmitError};

use super::append::Appender;
use super::gathering::Gathering;
use crate::clock::Now;
use crate::failure::Failure;
use crate::run::stamp;

/// Delay of a group that no client waits for: 10 ms. This includes the empty group that closes a quiet log, so that the
/// last acknowledged group has a successor.
const UNAWAITED_WRITE_DELAY: Duration = Duration::from_millis(10);
/// Size at which the open group is written even if no client waits for it: 64 KiB.
const UNAWAITED_BYTES_MAX: usize = 64 << 10;

/// The group in flight, and the timers of the next one.
#[derive(Default)]
pub(super) struct Writer {
    /// The group that was handed to the quorum and is not published yet.
    in_flight: Option<Prepared>,
    submitted_to: u64,
    submitted_csn: CommitNumber,
    /// Tickets below this one are published, which releases their replies.
    released_to: u64,
    /// A client waits for the tickets below this one. Begins never raise it. Nor do expiries and ends with a deferred
    /// sync: only a fence may wait for those, and it then passes a few milliseconds later.
    awaited_to: u64,
    /// When the open group was first seen to have records.
    opened_at: Option<Duration>,
    /// How long the last submitted group had been open; `None` if it was empty.
    waited: Option<Duration>,
    /// When a group last became durable, or a closing group was last attempted.
    durable_at: Duration,
    gathering: Gathering,
}

impl Writer {
    /// For a log that ends with commit `csn`.
    pub fn new(csn: CommitNumber) -> Writer {
        Writer { submitted_csn: csn, ..Writer::default() }
    }

    #[inline]
    pub fn in_flight(&self) -> Option<&Prepared> {
        self.in_flight.as_ref()
    }

    /// Replaces the group in flight with one that releases no ticket.
    pub fn set_in_flight(&mut self, prepared: Option<Prepared>) {
        self.in_flight = prepared;
    }

    #[inline]
    pub fn released_to(&self) -> u64 {
        self.released_to
    }

    #[inline]
    pub fn submitted_to(&self) -> u64 {
        self.submitted_to
    }

    /// The last commit that was submitted.
    pub fn submitted_csn(&self) -> CommitNumber {
        self.submitted_csn
    }

    #[inline]
    pub fn waited(&self) -> Option<Duration> {
        self.waited
    }

    #[inline]
    pub fn is_awaited(&self) -> bool {
        self.awaited_to > self.submitted_to
    }

    #[inline]
    pub fn await_ticket(&mut self, ticket: Ticket) {
        self.awaited_to = self.awaited_to.max(ticket.0 + 1);
    }

    /// Starts the write of the open group, or of a closing group, if it is due.
    ///
    /// Begins trigger no write: a commit right after its begin would find the begin's group in flight and wait for two
    /// syncs. They go out with the next awaited event, or after [`UNAWAITED_WRITE_DELAY`]. When the log has been quiet for that
    /// long, an empty group follows the last one. Nothing is delayed while the transaction table is half full.
    pub fn submit<S: Storage>(
        &mut self,
        log: &mut Quorum<S>,
        appender: &mut Appender,
        core: &Sequencer,
        now: Now,
    ) -> Result<bool, Failure> {
        let commits = appender.appended_csn().0 - self.submitted_csn.0;
        let stamp = stamp(self.submitted_csn, commits, now);
        let submitted = if log.open_len() > 0 {
            let opened_at = *self.opened_at.get_or_insert(now.monotonic);
            // Ended transactions occupy the table until they are published.
            let has_free_slots = core.open_len() < u64::from(core.limits().open_max) / 2;
            let may_wait = has_free_slots
                && now.monotonic.saturating_sub(opened_at) < UNAWAITED_WRITE_DELAY
                && log.open_bytes() < UNAWAITED_BYTES_MAX
                && !appender.has_queued()
                && !appender.is_sync_requested();
            if (may_wait && !self.is_awaited()) || self.gathering.waits(commits, !may_wait, now.monotonic) {
                return Ok(false);
            }
            // Phase one starts the write, here and on the other members.
            log.prepare_2phase(&stamp)
        } else if self.due_in(log, now) == Some(Duration::ZERO) {
            // If there is no disk space for it, the next attempt comes after the same delay.
            self.durable_at = now.monotonic;
            log.close_group(&stamp)
        } else {
            return Ok(false);
        };
        let submitted = submitted.map_err(submit_failure)?;
        if submitted.is_some() {
            self.in_flight = submitted;
            self.submitted_to = appender.appended_to();
            self.submitted_csn = appender.appended_csn();
            self.waited = self.opened_at.take().map(|at| now.monotonic.saturating_sub(at));
            appender.note_submitted();
            if !matches!(log, Quorum::Solo(_)) {
                self.gathering.note_submitted(commits);
            }
        }
        Ok(submitted.is_some())
    }

    /// Time until [`Self::submit`] writes a group that it has delayed.
    pub fn due_in<S: Storage>(&self, log: &Quorum<S>, now: Now) -> Option<Duration> {
        if log.open_len() > 0 && !log.is_prepared() {
            if let Some(left) = self.gathering.due_in(now.monotonic).filter(|_| self.is_awaited()) {
                return Some(left);
            }
            let open_for = self.opened_at.map_or(Duration::ZERO, |at| now.monotonic.saturating_sub(at));
            // An overdue group found no disk space at the last attempt, so the retry pauses.
            return Some(
                UNAWAITED_WRITE_DELAY
                    .checked_sub(open_for)
                    .filter(|left| !left.is_zero())
                    .unwrap_or(UNAWAITED_WRITE_DELAY),
            );
        }
        let quiet = now.monotonic.saturating_sub(self.durable_at);
        (log.wants_closing() && !log.is_prepared()).then(|| UNAWAITED_WRITE_DELAY.saturating_sub(quiet))
    }

    /// Takes the quorum's outcome for the group in flight. Returns true if the group is committed.
    #[inline]
    pub fn finish_group(&mut self, outcome: Outcome) -> bool {
        if outcome == Outcome::Pending {
            return false;
        }
        self.in_flight = None;
        // Unknown: another member leads, and the clients that wait for this group are redirected to it.
        outcome != Outcome::Unknown
    }

    /// Releases the tickets of the submitted groups, which must be published.
    #[inline]
    pub fn release(&mut self, now: Now) {
        debug_assert!(self.in_flight.is_none(), "tickets are released while their group is in flight");
        self.released_to = self.submitted_to;
        self.durable_at = now.monotonic;
        self.gathering.note_published(now.monotonic);
    }

    /// Releases tickets that have no event. No group may be open or in flight.
    #[inline]
    pub fn skip_to(&mut self, ticket: u64) {
        debug_assert!(ticket >= self.released_to, "released tickets are taken back");
        (self.submitted_to, self.released_to) = (ticket, ticket);
    }
}

pub(super) fn submit_failure(error: SubmitError) -> Failure {
    match error {
        SubmitError::Poisoned(poisoned) => Failure::from(poisoned),
        error => panic!("the log rejected a group of the current term: {error}"),
    }
}
