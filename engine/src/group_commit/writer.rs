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
//!
//! On a slow volume that takes several writes at a time, a group need not wait for those in flight. The groups that clients
//! wait for are then spread evenly over the time of a write: otherwise the first few commits would each use up a write.

use std::collections::VecDeque;
use std::time::Duration;

use seriatim_core::{CommitNumber, Publisher, Ticket};
use seriatim_quorum::{Outcome, Prepared, Quorum, QuorumCommit, ReplicatedLog};
use seriatim_wal::{Storage, SubmitError};

use super::append::Appender;
use super::gathering::{Commits, Gathering};
use crate::clock::Now;
use crate::failure::Failure;
use crate::run::stamp;

/// Delay of a group that no client waits for: 10 ms. This includes the empty group that closes a quiet log, so that the
/// last acknowledged group has a successor.
const UNAWAITED_WRITE_DELAY: Duration = Duration::from_millis(10);
/// Size at which the open group is written even if no client waits for it: 64 KiB.
const UNAWAITED_BYTES_MAX: usize = 64 << 10;

/// A group that was handed to the quorum and is not published yet.
struct Flight {
    prepared: Prepared,
    /// The group releases the tickets below this one.
    ends_at: u64,
    commits: u64,
}

/// The groups in flight, and the timers of the next one.
#[derive(Default)]
pub(super) struct Writer {
    /// The oldest first.
    flights: VecDeque<Flight>,
    submitted_to: u64,
    submitted_csn: CommitNumber,
    /// Tickets below this one are in committed groups, and the commits of the last such group.
    committed_to: u64,
    last_commits: u64,
    /// When a group that a client waits for was last submitted.
    awaited_at: Duration,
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

    /// The oldest group in flight.
    #[inline]
    pub fn in_flight(&self) -> Option<&Prepared> {
        self.flights.front().map(|flight| &flight.prepared)
    }

    pub fn in_flight_len(&self) -> usize {
        self.flights.len()
    }

    /// Replaces the groups in flight with a group that releases no ticket.
    pub fn set_in_flight(&mut self, prepared: Option<Prepared>) {
        self.flights.clear();
        self.flights.extend(prepared.map(|prepared| Flight { prepared, ends_at: self.committed_to, commits: 0 }));
    }

    #[inline]
    pub fn released_to(&self) -> u64 {
        self.released_to
    }

    #[inline]
    pub fn committed_to(&self) -> u64 {
        self.committed_to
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
    /// `may_overlap`: the caller can have several groups in flight.
    pub fn submit<S: Storage>(
        &mut self,
        log: &mut Quorum<S>,
        appender: &mut Appender,
        publisher: &Publisher,
        may_overlap: bool,
        now: Now,
    ) -> Result<bool, Failure> {
        let commits = appender.appended_csn().0 - self.submitted_csn.0;
        let stamp = stamp(self.submitted_csn, commits, now);
        let submitted = if log.open_len() > 0 {
            let opened_at = *self.opened_at.get_or_insert(now.monotonic);
            // Ended transactions occupy the table until they are published.
            let core = publisher.sequencer();
            let has_free_slots = core.open_len() < u64::from(core.limits().open_max) / 2;
            let may_wait = has_free_slots
                && now.monotonic.saturating_sub(opened_at) < UNAWAITED_WRITE_DELAY
                && log.open_bytes() < UNAWAITED_BYTES_MAX
                && !appender.has_queued()
                && !appender.is_sync_requested();
            if (may_wait && !self.is_awaited())
                || self.gathering.waits(commits, !may_wait, now.monotonic)
                || self.gathering.waits_for_round(log.awaits_round(), !may_wait, now.monotonic)
            {
                return Ok(false);
            }
            let overlaps = may_overlap && self.overlap_due_in(log, now) == Some(Duration::ZERO);
            if overlaps || !log.is_prepared() {
                appender.append_owners(publisher, log)?;
            }
            // Phase one starts the write, here and on the other members.
            if overlaps { log.prepare_overlapping(&stamp) } else { log.prepare_2phase(&stamp) }
        } else if self.due_in(log, false, now) == Some(Duration::ZERO) {
            // If there is no disk space for it, the next attempt comes after the same delay.
            self.durable_at = now.monotonic;
            log.close_group(&stamp)
        } else {
            return Ok(false);
        };
        let submitted = submitted.map_err(submit_failure)?;
        if let Some(prepared) = submitted {
            if self.is_awaited() {
                self.awaited_at = now.monotonic;
            }
            self.flights.push_back(Flight { prepared, ends_at: appender.appended_to(), commits });
            self.submitted_to = appender.appended_to();
            self.submitted_csn = appender.appended_csn();
            self.waited = self.opened_at.take().map(|at| now.monotonic.saturating_sub(at));
            appender.note_submitted();
            self.gathering.note_submitted();
        }
        Ok(submitted.is_some())
    }

    /// Time until [`Self::submit`] writes a group that it has delayed.
    pub fn due_in<S: Storage>(&self, log: &Quorum<S>, may_overlap: bool, now: Now) -> Option<Duration> {
        if log.is_prepared() {
            let is_waiting = may_overlap && self.is_awaited() && log.open_len() > 0;
            return if is_waiting { self.overlap_due_in(log, now) } else { None };
        }
        if log.open_len() > 0 {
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
        log.wants_closing().then(|| UNAWAITED_WRITE_DELAY.saturating_sub(quiet))
    }

    /// Time until the open group may join the groups in flight; `None` if it has to wait for one of them.
    fn overlap_due_in<S: Storage>(&self, log: &Quorum<S>, now: Now) -> Option<Duration> {
        let pace = log.may_overlap().then(|| log.log().pace())?;
        let spacing = pace.slow_write? / pace.writes_max as u32;
        Some((self.awaited_at + spacing).saturating_sub(now.monotonic))
    }

    /// Takes the quorum's outcome for the oldest group in flight. Returns true if the group is committed.
    #[inline]
    pub fn finish_group(&mut self, outcome: Outcome) -> bool {
        match outcome {
            Outcome::Pending => {}
            // Another member leads, and the clients that wait for these groups are redirected to it.
            Outcome::Unknown => self.flights.clear(),
            Outcome::Committed => {
                let flight = self.flights.pop_front().expect("a committed group was in flight");
                (self.committed_to, self.last_commits) = (flight.ends_at, flight.commits);
            }
        }
        outcome == Outcome::Committed
    }

    /// Releases the tickets of the committed groups, which must be published.
    #[inline]
    pub fn release(&mut self, now: Now) {
        self.released_to = self.committed_to;
        self.durable_at = now.monotonic;
    }

    /// Has the open group wait for the clients that were just answered, if that is likely to pay. Call it after a release.
    pub fn gather<S: Storage>(&mut self, log: &Quorum<S>, appender: &Appender, now: Now) {
        let commits = Commits { answered: self.last_commits, open: appender.appended_csn().0 - self.submitted_csn.0 };
        if self.flights.is_empty() && commits.answered > 0 {
            let is_leader = !matches!(log, Quorum::Solo(_));
            self.gathering.note_published(commits, log.log().pace(), is_leader, now.monotonic);
        }
    }

    /// Releases tickets that have no event. No group may be open or in flight.
    #[inline]
    pub fn skip_to(&mut self, ticket: u64) {
        debug_assert!(ticket >= self.released_to, "released tickets are taken back");
        (self.submitted_to, self.committed_to, self.released_to) = (ticket, ticket, ticket);
    }
}

pub(super) fn submit_failure(error: SubmitError) -> Failure {
    match error {
        SubmitError::Poisoned(poisoned) => Failure::from(poisoned),
        error => panic!("the log rejected a group of the current term: {error}"),
    }
}
