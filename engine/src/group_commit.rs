//! The group commit: takes decided events from the ring in order, writes them as a group, and publishes the group once
//! it is durable.
//!
//! It has one owner at a time: the server's thread, or the log writer of an embedded sequencer. Three positions divide
//! the tickets:
//!
//! ```text
//!  tickets:   … released │ in flight │ appended │ in the ring …
//!                        ▲           ▲          ▲
//!                  released_to  submitted_to  appended_to
//! ```
//!
//! A reply that depends on ticket `t` may be sent once `t < released_to`: its group is durable, the published state
//! includes it, and so does the snapshot of every later begin.

mod append;
pub(crate) mod batches;
pub(crate) mod bounds;
pub(crate) mod fences;
#[cfg(feature = "cluster")]
mod follower;
mod holds;
mod injected_bugs;
pub(crate) mod maintenance;
mod slices;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::event::{Event, PointerContext};
use seriatim_core::{
    Applied, CommitError, CommitNumber, Decided, Effect, End, Full, InvalidCause, Kind, Published, Publisher,
    RecoveredConflicts, Sequencer, Snapshot, SnapshotId, Status, Ticket, WritePointer,
};
use seriatim_quorum::{Outcome, Prepared, Quorum, QuorumCommit, ReplicatedLog};
use seriatim_wal::{Log, RecordBuffer, SaveError, SequencerId, Storage, SubmitError};

use crate::append_guard::AppendGuard;
use crate::clock::Now;
use crate::failure::Failure;
use crate::monitoring::log_limiter::LogLimiter;
use crate::monitoring::tally::Tally;
use crate::options::Options;
use crate::recovery::Ready;
use crate::replay::{apply_event, apply_group, enter_group};
use crate::run::{Run, WINDOW_IDLE_MS, stamp, window_ms};
use crate::slicing::Slicing;
use batches::Appliers;
use bounds::Bounds;
use fences::Fences;
use holds::Holds;
use maintenance::Statistics;
use slices::LoggedSlices;

/// A pointer counter more than 60 s ahead of the clock gets only a minimal window.
const COUNTER_AHEAD_MS_MAX: u64 = 60_000;
/// The window of a counter that is too far ahead: 100 ms, which at a million pointers a millisecond is plenty.
const WINDOW_AHEAD_MS: u64 = 100;
/// Time without a request for pointers after which the sequencer counts as idle: 5 s.
const IDLE_AFTER: Duration = Duration::from_secs(5);
/// Delay of a group that no client waits for: 10 ms. This includes the empty group that closes a quiet log, so that the
/// last acknowledged group has a successor.
const UNAWAITED_WRITE_DELAY: Duration = Duration::from_millis(10);
/// Size at which the open group is written even if no client waits for it: 64 KiB.
const UNAWAITED_BYTES_MAX: usize = 64 << 10;
/// Transactions that expire in one turn, so that a million with one deadline do not stall other clients.
const EXPIRIES_PER_TURN: usize = 2_048;
/// Log bytes between two images, whichever runs wrote them.
const IMAGE_EVERY_BYTES: u64 = 256 << 20;

/// The log, the published state, and the events on their way from the ring to both.
pub struct GroupCommit<S: Storage> {
    core: Arc<Sequencer>,
    publisher: Publisher,
    pub(crate) published: Published,
    pub(crate) log: Quorum<S>,
    /// The group that was handed to the quorum and is not published yet.
    pub(crate) in_flight: Option<Prepared>,
    /// On a follower, the conflict index that it will use as leader. `None` while this server decides.
    pub(crate) following: Option<RecoveredConflicts>,
    sequencer_id: SequencerId,
    invalid_max: u64,
    /// Events that left the ring but are not in the open group yet, in order. No event overtakes them.
    queued: VecDeque<(Option<Ticket>, Decided)>,
    /// The encoder's context after the last record of the open group.
    context: PointerContext,
    guard: AppendGuard,
    /// Whether the append guard also replays each record on a second state.
    #[cfg_attr(not(feature = "cluster"), expect(dead_code, reason = "only a member begins further runs"))]
    shadow_replay: bool,
    pub(crate) slicing: Slicing,
    slices: LoggedSlices,
    /// Every member can read a commit that is logged in slices.
    pub(crate) may_slice: bool,
    /// This follower has more to apply than it did in the last turn.
    pub(crate) has_backlog: bool,
    /// Working memory for encoding one event, and a bulk.
    payload: Vec<u8>,
    records: RecordBuffer,
    appended_to: u64,
    submitted_to: u64,
    /// Tickets below this one are published, which releases their replies.
    released_to: u64,
    /// Commits decided up to the end of the open group.
    appended_csn: CommitNumber,
    submitted_csn: CommitNumber,
    recent: VecDeque<Arc<Snapshot>>,
    snapshots_max: usize,
    window_requested: WritePointer,
    /// Whether the pointer window grows while the sequencer is idle.
    has_idle_window: bool,
    /// A client waits for the tickets below this one. Begins never raise it. Nor do expiries and ends with a deferred
    /// sync: only a fence may wait for those, and it then passes a few milliseconds later.
    awaited_to: u64,
    /// The open group is to be written without delay.
    is_sync_requested: bool,
    /// When the open group was first seen to have records.
    opened_at: Option<Duration>,
    /// How long the last submitted group had been open; `None` if it was empty.
    pub(crate) waited: Option<Duration>,
    /// When a client last may have requested a pointer.
    pointer_requested_at: Duration,
    /// When a group last became durable, or a closing group was last attempted.
    pub(crate) durable_at: Duration,
    /// The pointer counter after the last tick.
    ticked_to: WritePointer,
    append_lacks_space: bool,
    /// The stop event is queued: this run issues no further pointer.
    has_stopped: bool,
    /// The kind of disk space shortage that was logged last, while it lasts.
    logged_shortage: Option<std::io::ErrorKind>,
    expired: LogLimiter,
    bounds: Bounds,
    holds: Holds,
    pub(crate) appliers: Appliers,
    /// The ticket of the last reset, and the pointer below which it dropped everything.
    reset: Option<(Ticket, WritePointer)>,
    pub(crate) fences: Fences,
    pub(crate) statistics: Statistics,
    pub(crate) tally: Tally,
}

impl<S: Storage> GroupCommit<S> {
    /// Keeps `snapshots_max` snapshots, at least 1, as bases for deltas.
    pub fn new(ready: Ready<S>, options: &Options, snapshots_max: usize) -> GroupCommit<S> {
        let Ready { run: Run { publisher, snapshot, first, following }, published, log, store, shadow_replay, .. } =
            ready;
        let csn = published.csn();
        let mut group_commit = GroupCommit {
            bounds: Bounds::new(options, &published),
            holds: Holds::default(),
            core: publisher.sequencer().clone(),
            window_requested: WritePointer::at_ms(published.window_end().ms_since_epoch()),
            guard: AppendGuard::new(&published, first, shadow_replay && first.is_some()),
            publisher,
            published,
            log,
            in_flight: None,
            following,
            sequencer_id: store,
            invalid_max: options.invalid_max,
            queued: VecDeque::new(),
            context: PointerContext::default(),
            slices: LoggedSlices::default(),
            may_slice: true,
            has_backlog: false,
            payload: Vec::new(),
            records: RecordBuffer::default(),
            appended_to: 0,
            submitted_to: 0,
            released_to: 0,
            appended_csn: csn,
            submitted_csn: csn,
            recent: VecDeque::from([snapshot]),
            snapshots_max,
            has_idle_window: true,
            awaited_to: 0,
            is_sync_requested: false,
            opened_at: None,
            waited: None,
            pointer_requested_at: Duration::ZERO,
            ticked_to: WritePointer(0),
            durable_at: Duration::ZERO,
            append_lacks_space: false,
            has_stopped: false,
            logged_shortage: None,
            expired: LogLimiter::default(),
            appliers: Appliers::new(options),
            reset: None,
            fences: Fences::default(),
            statistics: Statistics::default(),
            tally: Tally::default(),
            shadow_replay,
            slicing: Slicing::DEFAULT,
        };
        group_commit.start_holds();
        group_commit
    }

    /// Begins another run on the same log. Returns the decided state of the previous run.
    #[cfg(feature = "cluster")]
    pub(crate) fn begin_run(&mut self, run: Run) -> Arc<Sequencer> {
        let Run { publisher, snapshot, first, following } = run;
        let csn = self.published.csn();
        self.bounds.begin_run(&self.published);
        let before = std::mem::replace(&mut self.core, publisher.sequencer().clone());
        (self.publisher, self.following, self.in_flight) = (publisher, following, None);
        self.recent = VecDeque::from([snapshot]);
        self.queued.clear();
        // Only an append clears this, and the events that found no space are gone.
        self.append_lacks_space = false;
        (self.slices, self.has_backlog) = (LoggedSlices::default(), false);
        self.guard = AppendGuard::new(&self.published, first, self.shadow_replay && first.is_some());
        (self.appended_to, self.submitted_to, self.released_to, self.awaited_to) = (0, 0, 0, 0);
        (self.appended_csn, self.submitted_csn) = (csn, csn);
        (self.is_sync_requested, self.opened_at, self.reset, self.has_stopped) = (false, None, None, false);
        (self.window_requested, self.ticked_to) = (self.published.window_end(), WritePointer(0));
        self.fences = Fences::default();
        self.appliers.forget_all();
        self.start_holds();
        before
    }

    /// The decided state.
    pub fn core(&self) -> &Arc<Sequencer> {
        &self.core
    }

    /// The published state.
    pub fn published(&self) -> &Published {
        &self.published
    }

    /// The local log.
    pub fn log(&self) -> &Log<S> {
        self.log.log()
    }

    /// Whether a group was handed to the quorum and is not published yet.
    pub fn is_in_flight(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Whether this is a member that does not decide.
    pub fn is_following(&self) -> bool {
        self.following.is_some()
    }

    /// Whether this follower has more to apply than it did in the last turn.
    pub fn has_backlog(&self) -> bool {
        self.has_backlog
    }

    /// The time until replication needs a turn.
    pub fn replication_due_in(&self, now: Duration) -> Option<Duration> {
        self.log.due_in(now)
    }

    /// How long the last submitted group had been open; `None` if it was empty.
    pub fn last_group_waited(&self) -> Option<Duration> {
        self.waited
    }

    /// Notes how long the group that was just published took. Returns its records and bytes.
    pub fn note_synced(&mut self, took: Duration) -> Option<(u64, u64)> {
        let group = self.log.group()?;
        self.tally.note_sync(took);
        Some((group.header().records.into(), group.header().payload_bytes.into()))
    }

    /// The sizes in which large requests are processed.
    pub fn slicing(&self) -> Slicing {
        self.slicing
    }

    /// For tests, which want small slices.
    pub fn set_slicing(&mut self, slicing: Slicing) {
        self.slicing = slicing;
    }

    /// Whether every member can read a commit that is logged in slices.
    pub fn allow_slices(&mut self, may_slice: bool) {
        self.may_slice = may_slice;
    }

    /// 64 random bits.
    pub fn random(&mut self) -> u64 {
        self.log.log_mut().random()
    }

    /// The ID of the sequencer that the log belongs to.
    pub fn sequencer_id(&self) -> SequencerId {
        self.sequencer_id
    }

    /// The pointer that is handed out next.
    pub fn next_pointer(&self) -> WritePointer {
        self.publisher.next_pointer()
    }

    /// The ticket that the next event gets.
    pub(crate) fn next_ticket(&self) -> Ticket {
        self.publisher.next_ticket()
    }

    /// Queues an event that originates here instead of in the sequencer.
    pub(crate) fn push(&mut self, event: Event) -> Result<Ticket, Full> {
        self.publisher.push(event)
    }

    /// Whether a reply that depends on this ticket may be sent.
    pub fn is_released(&self, ticket: Ticket) -> bool {
        ticket.0 < self.released_to
    }

    /// Tickets below this one are released.
    pub fn released_to(&self) -> u64 {
        self.released_to
    }

    /// The ticket of the latest decision; `None` if all tickets are released.
    pub(crate) fn last_ticket(&self) -> Option<Ticket> {
        let next = self.publisher.next_ticket().0;
        (next > self.released_to).then(|| Ticket(next - 1))
    }

    /// Whether the log cannot allocate another segment. The segments it has are reserved for decisions already made.
    pub fn is_out_of_space(&self) -> bool {
        self.append_lacks_space || self.log().shortage().is_some()
    }

    /// The status of a transaction: from the decided state if it is open, otherwise from the published state.
    ///
    /// A crash can undo a refusal that is not durable, and a client that saw it would roll back a transaction that may
    /// still commit. A crash can also undo a reset and bring back a transaction that the published state has not seen
    /// yet. Both cases are reported as `Deciding`.
    pub fn status(&self, tx: WritePointer) -> Status {
        let durable = || self.published.status(tx);
        match self.core.look(tx) {
            Some(Status::Refused) if durable() != Status::Refused => Status::Deciding,
            Some(decided) => decided,
            None => match durable() {
                Status::Forgotten if self.is_reset_pending(tx) => Status::Deciding,
                status => status,
            },
        }
    }

    /// Whether a reset that is not durable yet may have dropped this transaction. A visible one had ended before.
    pub(crate) fn is_reset_pending(&self, tx: WritePointer) -> bool {
        let is_under_way = |(ticket, floor)| tx < floor && !self.is_released(ticket);
        self.reset.is_some_and(is_under_way) && !self.snapshot().is_visible(tx)
    }

    /// The newest published snapshot.
    pub fn snapshot(&self) -> &Arc<Snapshot> {
        self.recent.back().expect("there is always a newest snapshot")
    }

    /// A snapshot of this run by its ID, if it is recent enough to be the base of a delta.
    pub fn recent(&self, id: SnapshotId) -> Option<&Arc<Snapshot>> {
        let oldest = self.recent.front()?.id;
        let place = id.number.checked_sub(oldest.number).filter(|_| id.boot == oldest.boot)?;
        self.recent.get(usize::try_from(place).ok()?)
    }

    /// The snapshots that are kept, newest first.
    pub fn recent_snapshots(&self) -> impl Iterator<Item = &Arc<Snapshot>> {
        self.recent.iter().rev()
    }

    /// Tickets below this one have left the ring.
    pub fn drained_to(&self) -> u64 {
        self.publisher.drained_to().0
    }

    /// Whether this server decides, and accepts new work.
    pub fn is_open(&self) -> bool {
        !self.is_out_of_space() && !self.has_stopped && self.following.is_none()
    }

    /// Records the rollback of a transaction that is already invalid. `None` unless it is an invalid SHORT transaction.
    pub fn abort_invalid(&mut self, tx: WritePointer) -> Option<Result<Ticket, Full>> {
        let details = self.published.invalid_transaction(tx)?;
        (details.kind == Kind::Short).then(|| self.publisher.push(Event::Aborted { tx }))
    }

    /// Drops all open and invalid transactions. No thread may decide concurrently.
    pub fn reset(&mut self) -> Result<(WritePointer, Ticket), Full> {
        // Queue the event first: that can fail, and clearing the table cannot be undone.
        let floor = self.publisher.next_pointer();
        let ticket = self.publisher.push(Event::Reset { floor })?;
        let cleared = self.publisher.reset();
        assert_eq!(cleared, floor, "a pointer was issued during a reset");
        self.reset = Some((ticket, floor));
        Ok((floor, ticket))
    }

    /// Advances the pointer counter to the clock before pointers are issued. The jump is logged ahead of any event that
    /// may name a pointer beyond it.
    pub fn tick(&mut self, now: Now) {
        if !self.is_open() {
            // No new work is accepted; the remaining disk space is for ending open transactions.
            return;
        }
        self.pointer_requested_at = now.monotonic;
        // Events now in the ring name pointers before the jump; later events may name pointers after it.
        self.core.tick(now.wall_ms);
        self.queued.extend(self.publisher.take_ticks().into_iter().map(|tick| (None, Decided::One(tick))));
        self.ticked_to = self.publisher.next_pointer();
    }

    /// Like [`Self::tick`], for embedded callers, which take pointers unannounced. Ticks only if a pointer was taken
    /// since the last tick, so the passing of time alone writes nothing. The first caller after an idle period ticks
    /// itself.
    pub(crate) fn tick_after_use(&mut self, now: Now) {
        if !self.is_idle() {
            self.tick(now);
        }
    }

    /// Whether the stop event is queued, so that this run may issue no further pointer.
    pub fn has_stopped(&self) -> bool {
        self.has_stopped
    }

    /// Whether no pointer was taken since the last tick.
    pub(crate) fn is_idle(&self) -> bool {
        self.publisher.next_pointer() == self.ticked_to
    }

    /// See [`checkpoint_pointer`].
    pub(crate) fn checkpoint_pointer(&self, tx: WritePointer, number: u32) -> Result<WritePointer, CommitError> {
        checkpoint_pointer(&self.published, tx, number)
    }

    /// Renews the pointer window and expires transactions. Cheap; called in every turn.
    pub fn maintain(&mut self, now: Now) {
        if self.following.is_some() || self.has_stopped {
            return;
        }
        self.renew_window(now);
        let shortage = self.log().shortage().map(|error| std::io::Error::new(error.kind(), error.to_string()));
        if !self.append_lacks_space {
            self.log_shortage(shortage.as_ref());
        }
        self.expire(now);
        self.publisher.refuse_long(self.published.invalid().len() >= self.invalid_max);
        self.fences.count(&self.published, self.released_to);
        let newest = self.recent.back().expect("there is always a newest snapshot");
        self.bounds.note(now.monotonic, || newest.settled());
        self.maintain_holds(now);
        self.log_statistics(now);
    }

    /// Invalidates transactions that are past their deadline.
    fn expire(&mut self, now: Now) {
        let (core, expired) = (&self.core, &mut self.expired);
        self.published.for_some_due(now.sequencer, EXPIRIES_PER_TURN, |open| {
            // If the ring is full, the transaction comes up again a second later. Any other result is final.
            let end = core.invalidate(open.tx, InvalidCause::Expired);
            if matches!(end, End::Ended { .. })
                && let Some(others) = expired.happened(now.monotonic)
            {
                // The transaction stays in the table until its end is published.
                let label = core.view(open.tx).and_then(|open| core.label(open.label));
                let (tx, label) = (open.tx.0, label.as_deref().unwrap_or("-"));
                warn!(tx, tx_str = %tx, label, others, "a transaction timed out and is now invalid");
            }
        });
    }

    /// Logs the start of a shortage, a change of its cause, and its end.
    fn log_shortage(&mut self, shortage: Option<&std::io::Error>) {
        let kind = shortage.map(std::io::Error::kind);
        match (shortage, std::mem::replace(&mut self.logged_shortage, kind)) {
            (_, logged) if logged == kind => {}
            (Some(error), _) if self.log().segment_failure().is_some() => {
                error!(alarm = "disk_failing", "cannot create a log segment, refusing new work: {error}")
            }
            (Some(error), _) => {
                error!("no disk space for another log segment, refusing new work: {error}")
            }
            (None, _) => warn!("the log has disk space again"),
        }
    }

    /// Keeps the pointer window short while idle too, so that a crash puts the pointers less far ahead of the clock.
    pub fn keep_window_short(&mut self) {
        self.has_idle_window = false;
    }

    fn renew_window(&mut self, now: Now) {
        if self.is_out_of_space() {
            return;
        }
        let idle = self.has_idle_window && now.monotonic.saturating_sub(self.pointer_requested_at) > IDLE_AFTER;
        let clock = WritePointer::at_ms(now.wall_ms);
        let reach = self.publisher.next_pointer().max(clock);
        let ahead_ms = match (reach.ms_since_epoch() - clock.ms_since_epoch() > COUNTER_AHEAD_MS_MAX, idle) {
            (true, _) => WINDOW_AHEAD_MS,
            (false, true) => WINDOW_IDLE_MS,
            (false, false) => window_ms(self.tally.expected_sync()),
        };
        let half = WritePointer::at_ms(reach.ms_since_epoch() + ahead_ms / 2);
        if self.window_requested >= half {
            return;
        }
        let end = WritePointer::at_ms(reach.ms_since_epoch() + ahead_ms);
        if self.publisher.push(Event::Window { end }).is_ok() {
            self.window_requested = end;
        }
    }

    /// Starts writing the open group if no group is in flight and it is due. Returns true if a write started.
    ///
    /// Begins trigger no write: a commit right after its begin would find the begin's group in flight and wait for two
    /// syncs. They go out with the next awaited event, or after [`UNAWAITED_WRITE_DELAY`]. When the log has been quiet for that
    /// long, an empty group follows the last one. Nothing is delayed while the transaction table is half full.
    pub fn submit(&mut self, now: Now) -> Result<bool, Failure> {
        let stamp = stamp(self.submitted_csn, self.appended_csn.0 - self.submitted_csn.0, now);
        let submitted = if self.log.open_len() > 0 {
            let opened_at = *self.opened_at.get_or_insert(now.monotonic);
            // Ended transactions occupy the table until they are published.
            let has_free_slots = self.core.open_len() < u64::from(self.core.limits().open_max) / 2;
            let may_wait = has_free_slots
                && now.monotonic.saturating_sub(opened_at) < UNAWAITED_WRITE_DELAY
                && self.log.open_bytes() < UNAWAITED_BYTES_MAX
                && self.queued.is_empty();
            if may_wait && !self.is_sync_requested && !self.is_awaited() {
                return Ok(false);
            }
            // Phase one starts the write, here and on the other members.
            self.log.prepare_2phase(&stamp)
        } else if self.next_write_due_in(now) == Some(Duration::ZERO) {
            // If there is no disk space for it, the next attempt comes after the same delay.
            self.durable_at = now.monotonic;
            self.log.close_group(&stamp)
        } else {
            return Ok(false);
        };
        let submitted = submitted.map_err(|error| match error {
            SubmitError::Poisoned(poisoned) => Failure::from(poisoned),
            error => panic!("the log rejected a group of the current term: {error}"),
        })?;
        if submitted.is_some() {
            self.in_flight = submitted;
            self.submitted_to = self.appended_to;
            self.submitted_csn = self.appended_csn;
            self.waited = self.opened_at.map(|at| now.monotonic.saturating_sub(at));
            (self.is_sync_requested, self.opened_at) = (false, None);
        }
        Ok(submitted.is_some())
    }

    /// Whether a reply waits for an event that is not submitted yet.
    pub fn is_awaited(&self) -> bool {
        self.awaited_to > self.submitted_to
    }

    /// Has the open group written without delay.
    pub(crate) fn request_sync(&mut self) {
        self.is_sync_requested = true;
    }

    /// Has the events up to this ticket written without delay.
    pub fn request_sync_to(&mut self, ticket: Ticket) {
        self.awaited_to = self.awaited_to.max(ticket.0 + 1);
    }

    /// Time until a group that no client waits for is due: the open group, or an empty closing group.
    pub fn next_write_due_in(&self, now: Now) -> Option<Duration> {
        if self.log.open_len() > 0 && !self.log.is_prepared() {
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
        (self.log.wants_closing() && !self.log.is_prepared()).then(|| UNAWAITED_WRITE_DELAY.saturating_sub(quiet))
    }

    /// True while the open group has records.
    pub fn has_open_group(&self) -> bool {
        self.log.open_len() > 0
    }

    /// Whether any decision is not durable yet.
    pub fn has_unsynced(&self) -> bool {
        self.log.is_prepared() || self.log.open_len() > 0 || !self.queued.is_empty() || self.last_ticket().is_some()
    }

    /// Publishes the group in flight if it has become durable: advances the published state, swaps in the next snapshot
    /// and releases the tickets. Never blocks.
    pub fn publish(&mut self, now: Now) -> Result<bool, Failure> {
        // Until a member leads, `follow` applies every group, including its own start mark, whose window must not reach
        // the idle sequencer.
        if self.following.is_some() {
            return Ok(false);
        }
        let outcome = match &self.in_flight {
            // Phase two polls whether a quorum has synced the group.
            Some(prepared) => self.log.commit_2phase(prepared)?,
            // No group is in flight, but the log may have other completions to process.
            None => self.log.follow().map(|_| Outcome::Pending)?,
        };
        self.publish_if(outcome, now)
    }

    /// As [`GroupCommit::publish`], but waits for the group in flight.
    pub(crate) fn publish_blocking(&mut self, now: Now) -> Result<bool, Failure> {
        let outcome = self.log.commit_blocking(self.in_flight.as_ref())?;
        self.publish_if(outcome, now)
    }

    fn publish_if(&mut self, outcome: Outcome, now: Now) -> Result<bool, Failure> {
        if !self.finish_group(outcome) {
            return Ok(false);
        }
        self.apply_durable()?;
        self.swap_snapshot();
        self.release_tickets(now);
        self.save_image();
        Ok(true)
    }

    /// Takes the quorum's outcome for the group in flight. Returns true if the group is committed.
    fn finish_group(&mut self, outcome: Outcome) -> bool {
        if outcome == Outcome::Pending {
            return false;
        }
        self.in_flight = None;
        // Unknown: another member leads, and the clients that wait for this group are redirected to it.
        outcome != Outcome::Unknown
    }

    /// Advances the published state from the bytes that were written.
    fn apply_durable(&mut self) -> Result<(), Failure> {
        let group = self.log.group().expect("a committed group is kept until the next one is prepared");
        self.slices.note_published(&group);
        let (publisher, fences, appliers) = (&mut self.publisher, &mut self.fences, &mut self.appliers);
        if fences.is_empty() {
            let applied = apply_group(&mut self.published, &group, |effect| match effect {
                Effect::Ended(pointers) => publisher.forget_range(pointers),
                Effect::Applied(applied) => propagate(publisher, fences, appliers, applied),
            });
            return applied.map_err(|(_, error)| Failure::Replay(error));
        }
        // A fence needs the snapshot of each transaction that ends.
        let mut context = PointerContext::default();
        for record in enter_group(&mut self.published, &group) {
            let applied = apply_event(&mut self.published, record.kind, record.payload, &mut context);
            propagate(publisher, fences, appliers, applied.map_err(Failure::Replay)?);
        }
        Ok(())
    }

    fn release_tickets(&mut self, now: Now) {
        self.released_to = self.submitted_to;
        self.durable_at = now.monotonic;
    }

    fn swap_snapshot(&mut self) {
        let newest = self.recent.back().expect("there is always a newest snapshot");
        if !self.published.differs_from(newest) {
            return;
        }
        let snapshot = self.published.next_snapshot();
        self.publisher.publish(snapshot.clone());
        if self.recent.len() == self.snapshots_max {
            self.recent.pop_front();
        }
        self.recent.push_back(snapshot);
    }

    /// Starts an image in the background if the log has grown enough since the last one.
    pub(crate) fn save_image(&mut self) {
        match self.log.image_saved() {
            Some(Ok(covers)) => debug!("saved an image up to record {covers}"),
            Some(Err(error)) => warn!("{error}: {}", error.source),
            None => {}
        }
        if !self.log().wants_image(IMAGE_EVERY_BYTES) {
            return;
        }
        self.start_image();
    }

    /// Starts writing an image of the published state in the background.
    pub fn start_image(&mut self) {
        let state = self.published.clone();
        match self.log.save_image(Box::new(move || state.save_image())) {
            Ok(()) | Err(SaveError::Busy | SaveError::NotNewer { .. }) => {}
            Err(error) => warn!("cannot save an image: {error}"),
        }
    }

    /// Waits for an image under way, so that a server that is often restarted still gets one.
    pub fn finish_image(&mut self) {
        if let Err(error) = self.log.log_mut().wait_for_image() {
            warn!("{error}: {}", error.source);
        }
    }

    /// Makes everything durable, accounts for every pointer, and leaves the log closed. Blocks for the disk.
    pub fn stop(&mut self, mut read_clock: impl FnMut() -> Now) -> Result<(), Failure> {
        self.drain_blocking(&mut read_clock)?;
        if self.queue_stop(read_clock()) {
            self.drain_blocking(&mut read_clock)?;
        }
        let now = read_clock();
        let stamp = stamp(self.submitted_csn, 0, now);
        if let Ok(closing @ Some(_)) = self.log.close_group(&stamp) {
            self.in_flight = closing;
            self.publish_blocking(now)?;
        }
        Ok(())
    }

    /// Queues the stop event, which records that this run issues no further pointer. Returns false if the ring is full.
    pub fn queue_stop(&mut self, now: Now) -> bool {
        // The next run cannot tell whose invalid transactions these are.
        self.release_cleared(now);
        let next = self.publisher.next_pointer();
        self.has_stopped = self.publisher.push(Event::Stop { next }).is_ok();
        self.request_sync();
        self.has_stopped
    }

    /// Waits until every decision is durable, or the disk is full.
    pub fn drain_blocking(&mut self, read_clock: &mut impl FnMut() -> Now) -> Result<(), Failure> {
        loop {
            let now = read_clock();
            self.append()?;
            self.request_sync();
            self.submit(now)?;
            let published = self.publish_blocking(now)?;
            let stuck = !published && self.is_out_of_space();
            if stuck || !self.has_unsynced() {
                return Ok(());
            }
        }
    }
}

/// The pointer of an earlier checkpoint, if its transaction is still open.
pub fn checkpoint_pointer(published: &Published, tx: WritePointer, number: u32) -> Result<WritePointer, CommitError> {
    match published.open_transaction(tx) {
        Some(_) => Ok(published.checkpoints(tx)[number as usize - 1]),
        None => Err(CommitError::NotInProgress { tx, ended: published.status(tx) }),
    }
}

/// Passes the effect of a published event on to the decided state, the fences and the appliers.
fn propagate(publisher: &mut Publisher, fences: &mut Fences, appliers: &mut Appliers, applied: Applied) {
    match applied {
        Applied::Ended { tx, snapshot } => {
            publisher.forget(tx);
            fences.ended(tx, snapshot);
            appliers.ended(tx);
        }
        // Fences keep waiting: an atomic batch has not ended.
        Applied::Recorded(tx) => publisher.forget(tx),
        Applied::Window(end) => publisher.set_window_end(end),
        // The table was cleared when the reset was decided.
        Applied::Reset(_) => {
            fences.all_ended();
            appliers.forget_all();
        }
        Applied::Nothing => {}
    }
}
