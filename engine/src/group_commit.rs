//! The group commit: takes decided events from the ring in order, writes them as a group, and publishes the group once
//! it is durable.
//!
//! It has one owner at a time: the server's thread, or the log writer of an embedded sequencer. [`GroupCommit`] keeps the
//! log and the published state, and passes them to its parts:
//!
//! | part | job | lasts |
//! |---|---|---|
//! | [`Appender`] | moves events from the ring into the open group | one run |
//! | [`Writer`] | submits groups, and releases their tickets | one run |
//! | [`Window`] | ticks and the pointer window | one run |
//! | [`Snapshots`] | the recent snapshots | one run |
//! | [`Bounds`], [`Fences`], [`Appliers`] | garbage collection, fences and atomic batches | one run |
//! | [`FeedRequests`] | the answers to changes of feeds | one run |
//! | [`HistoryWatch`] | the holders that need the history of a feed | one run |
//! | [`History`] | the entries of feeds on disk | the process |
//! | [`Demand`], [`Holds`], [`Pacer`], [`Reporter`] | timers and rate limits, which an election must not restart | the process |

mod append;
pub(crate) mod batches;
pub(crate) mod bounds;
mod earlier_samples;
pub(crate) mod feeds;
pub(crate) mod fences;
#[cfg(feature = "cluster")]
mod follower;
mod gathering;
mod history;
pub(crate) mod holds;
mod injected_bugs;
mod maintenance;
mod owners;
mod reporter;
mod short_holds;
mod slices;
mod snapshots;
#[cfg(feature = "cluster")]
mod unindexed;
mod unlogged;
pub(crate) mod window;
mod writer;

use std::borrow::Borrow;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::event::{Event, PointerContext};
use seriatim_core::feed::{FeedError, FeedWrites};
use seriatim_core::{
    Applied, ChangeSet, CommitError, Decision, Effect, Full, Kind, LargeCommit, Published, Publisher,
    RecoveredConflicts, Sequencer, SequencerTime, Snapshot, SnapshotId, Status, Ticket, WritePointer,
};
use seriatim_quorum::{Outcome, Quorum, QuorumCommit, ReplicatedLog};
use seriatim_wal::{Log, SaveError, SequencerId, Storage};

use crate::append_guard::AppendGuard;
use crate::clock::Now;
use crate::decide::{Answer, Due, Progress, not_open};
use crate::failure::Failure;
use crate::history::History;
use crate::monitoring::tally::Tally;
use crate::options::{FeedSettings, Options};
use crate::recovery::{Ready, SMALL_TAILS_BYTES_MAX};
use crate::replay::{apply_event, apply_group, enter_group};
use crate::run::{Run, stamp};
use crate::slicing::Slicing;
use append::Appender;
use batches::{Appliers, Pacer};
use bounds::{Bounds, Delays};
use feeds::FeedRequests;
use fences::Fences;
use history::HistoryWatch;
use holds::Holds;
use reporter::Reporter;
use snapshots::Snapshots;
use window::{Demand, Window};
use writer::Writer;

/// Log bytes between two images, whichever runs wrote them.
const IMAGE_EVERY_BYTES: u64 = 256 << 20;
/// The same in segments, on a volume that is too small or too full for segments of the full length.
const IMAGE_EVERY_SHORT_SEGMENTS: u64 = 4;

/// The log, the published state, and the events on their way from the ring to both.
pub struct GroupCommit<S: Storage> {
    /// Before the log, so that its thread ends while the directory is still locked.
    pub(crate) history: History,
    #[cfg(feature = "cluster")]
    transfers: crate::history::Transfers,
    log: Quorum<S>,
    /// False if [`GroupCommit::publish_unlogged`] does all the work.
    pub(crate) has_log: bool,
    published: Published,
    run: RunState,
    sequencer_id: SequencerId,
    settings: Settings,
    slicing: Slicing,
    /// The owner never blocks, and wakes for timers: groups may overlap, and wait for more commits.
    is_paced: bool,
    /// The next start would pass through large tails again, as this run's start has. An image of small tails ends that.
    replay_has_large_tails: bool,
    demand: Demand,
    holds: Holds,
    pacer: Pacer,
    reporter: Reporter,
    tally: Tally,
}

/// The settings that are the same for every run.
struct Settings {
    /// Whether the append guard also replays each record on a second state.
    shadow_replay: bool,
    snapshots_max: usize,
    invalid_max: u64,
    delays: Delays,
    feeds: FeedSettings,
    trusts_all_writers: bool,
}

/// The parts that end with a run. An election or a step-down replaces them as a whole.
struct RunState {
    publisher: Publisher,
    /// The first pointer of this run.
    first: WritePointer,
    /// On a follower, the conflict index that it will use as leader. `None` while this server decides.
    following: Option<RecoveredConflicts>,
    #[cfg(feature = "cluster")]
    unindexed: unindexed::Unindexed,
    /// This follower has more to apply than it did in the last turn.
    has_backlog: bool,
    /// The ticket of the last reset, and the pointer below which it dropped everything.
    reset: Option<(Ticket, WritePointer)>,
    appender: Appender,
    writer: Writer,
    window: Window,
    snapshots: Snapshots,
    bounds: Bounds,
    fences: Fences,
    appliers: Appliers,
    feeds: FeedRequests,
    history: HistoryWatch,
}

impl RunState {
    /// The log must be published up to its end.
    fn new(run: Run, published: &Published, settings: &Settings) -> RunState {
        let Run { publisher, snapshot, first, following } = run;
        let guard = AppendGuard::new(published, first, settings.shadow_replay && first.is_some());
        let mut run = RunState {
            first: publisher.next_pointer(),
            publisher,
            following,
            #[cfg(feature = "cluster")]
            unindexed: Default::default(),
            has_backlog: false,
            reset: None,
            appender: Appender::new(guard, published.csn()),
            writer: Writer::new(published.csn()),
            window: Window::new(published.window_end()),
            snapshots: Snapshots::new(snapshot, settings.snapshots_max),
            bounds: Bounds::new(settings.delays, published),
            fences: Fences::default(),
            appliers: Appliers::default(),
            feeds: FeedRequests::default(),
            history: HistoryWatch::default(),
        };
        if run.following.is_none() {
            run.start_holds(published, settings.trusts_all_writers);
            run.publisher.resume_feeds(published);
            run.publisher.resume_owners(published);
        }
        run
    }

    #[inline]
    fn take_effect(&mut self, effect: Effect) {
        match effect {
            Effect::Ended(pointers) => self.publisher.forget_range(pointers),
            Effect::Applied(applied) => self.propagate(applied),
        }
    }

    /// Passes the effect of a published event on to the decided state, the fences and the appliers.
    #[inline]
    fn propagate(&mut self, applied: Applied) {
        match applied {
            Applied::Ended { tx, snapshot } => {
                self.publisher.forget(tx);
                self.fences.ended(tx, snapshot);
                self.appliers.ended(tx);
            }
            // Fences keep waiting: an atomic batch has not ended.
            Applied::Recorded(tx) => self.publisher.forget(tx),
            Applied::Window(end) => self.publisher.set_window_end(end),
            // The table was cleared when the reset was decided.
            Applied::Reset(_) => {
                self.fences.all_ended();
                self.appliers = Appliers::default();
            }
            Applied::Nothing => {}
        }
    }
}

impl<S: Storage> GroupCommit<S> {
    /// Keeps `snapshots_max` snapshots, at least 1, as bases for deltas.
    pub fn new(ready: Ready<S>, options: &Options, snapshots_max: usize) -> GroupCommit<S> {
        let Ready { history, run, published, log, store, shadow_replay, had_large_tails, .. } = ready;
        let Options { invalid_max, trusts_all_writers, .. } = *options;
        let (delays, feeds) = (Delays::new(options), FeedSettings::default());
        let settings = Settings { shadow_replay, snapshots_max, invalid_max, delays, feeds, trusts_all_writers };
        let mut group_commit = GroupCommit {
            history,
            #[cfg(feature = "cluster")]
            transfers: Default::default(),
            replay_has_large_tails: had_large_tails,
            run: RunState::new(run, &published, &settings),
            log,
            has_log: true,
            published,
            sequencer_id: store,
            settings,
            slicing: Slicing::DEFAULT,
            is_paced: false,
            demand: Demand::default(),
            holds: Holds::default(),
            pacer: Pacer::new(options.replay_bytes_s),
            reporter: Reporter::default(),
            tally: Tally::default(),
        };
        group_commit.pass_feed_limits();
        group_commit
    }

    /// The decided state.
    pub fn core(&self) -> &Arc<Sequencer> {
        self.run.publisher.sequencer()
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
        self.run.writer.in_flight().is_some()
    }

    /// The number of such groups.
    pub(crate) fn groups_in_flight(&self) -> usize {
        self.run.writer.in_flight_len()
    }

    /// Whether the open group could be written beside the groups in flight.
    pub fn may_overlap(&self) -> bool {
        self.is_paced && self.log.may_overlap()
    }

    /// Lets groups overlap, or wait for more commits, where that pays. The owner must submit again after
    /// [`Self::next_write_due_in`], and publish until no further group is durable.
    pub fn pace_groups(&mut self) {
        self.is_paced = true;
        self.log.log_mut().set_watched(true);
    }

    /// Ends [`Self::pace_groups`]. The groups in flight stay in flight.
    pub(crate) fn stop_pacing(&mut self) {
        self.is_paced = false;
        self.log.log_mut().set_watched(false);
    }

    /// From now on this run logs the sessions and labels of its transactions, which the next run gives back to them.
    pub fn log_owners(&mut self) {
        self.run.appender.log_owners();
    }

    /// Whether the next run is not to know a session. The transactions of such a session then have no owner.
    pub fn set_transient(&mut self, session: u64, is_transient: bool) {
        self.run.appender.set_transient(session, is_transient);
    }

    /// See [`Log::end_overlaps`].
    pub fn end_overlaps(&mut self) -> bool {
        self.log.log_mut().end_overlaps()
    }

    /// Whether this is a member that does not decide.
    pub fn is_following(&self) -> bool {
        self.run.following.is_some()
    }

    /// Whether this follower has more to apply than it did in the last turn.
    pub fn has_backlog(&self) -> bool {
        self.run.has_backlog
    }

    /// The time until replication needs a turn.
    pub fn replication_due_in(&self, now: Duration) -> Option<Duration> {
        self.log.due_in(now)
    }

    /// How long the last submitted group had been open; `None` if it was empty.
    pub fn last_group_waited(&self) -> Option<Duration> {
        self.run.writer.waited()
    }

    /// Notes how long the group that was just published took. Returns its records and bytes.
    pub fn note_synced(&mut self, took: Duration) -> Option<(u64, u64)> {
        let group = self.log.group()?;
        self.tally.note_sync(took);
        Some((group.header().records.into(), group.header().payload_bytes.into()))
    }

    /// The events that were appended, by kind.
    pub(crate) fn tally(&self) -> &Tally {
        &self.tally
    }

    /// The sizes in which large requests are processed.
    pub fn slicing(&self) -> Slicing {
        self.slicing
    }

    /// For tests, which want small slices.
    pub fn set_slicing(&mut self, slicing: Slicing) {
        self.slicing = slicing;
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
        self.run.publisher.next_pointer()
    }

    /// Queues an event that originates here instead of in the sequencer.
    pub(crate) fn push(&mut self, event: Event) -> Result<Ticket, Full> {
        self.run.publisher.push(event)
    }

    /// Whether a reply that depends on this ticket may be sent.
    pub fn is_released(&self, ticket: Ticket) -> bool {
        ticket.0 < self.released_to()
    }

    /// Tickets below this one are released.
    pub fn released_to(&self) -> u64 {
        self.run.writer.released_to()
    }

    /// Whether the log cannot allocate another segment. The segments it has are reserved for decisions already made.
    pub fn is_out_of_space(&self) -> bool {
        self.run.appender.lacks_space() || self.log().shortage().is_some()
    }

    /// The status of a transaction: from the decided state if it is open, otherwise from the published state.
    ///
    /// A crash can undo a refusal that is not durable, and a client that saw it would roll back a transaction that may
    /// still commit. A crash can also undo a reset and bring back a transaction that it dropped, whose commit may
    /// even be under way. Both cases are reported as `Deciding`.
    pub fn status(&self, tx: WritePointer) -> Status {
        let durable = || self.published.status(tx);
        match self.core().look(tx) {
            Some(Status::Refused) if durable() != Status::Refused => Status::Deciding,
            Some(decided) => decided,
            None => match durable() {
                Status::Forgotten | Status::Open if self.is_reset_pending(tx) => Status::Deciding,
                status => status,
            },
        }
    }

    /// Whether a reset that is not durable yet may have dropped this transaction. A visible one had ended before.
    fn is_reset_pending(&self, tx: WritePointer) -> bool {
        let is_under_way = |(ticket, floor)| tx < floor && !self.is_released(ticket);
        self.run.reset.is_some_and(is_under_way) && !self.snapshot().is_visible(tx)
    }

    /// The newest published snapshot.
    pub fn snapshot(&self) -> &Arc<Snapshot> {
        self.run.snapshots.newest()
    }

    /// A snapshot of this run by its ID, if it is recent enough to be the base of a delta.
    pub fn recent(&self, id: SnapshotId) -> Option<&Arc<Snapshot>> {
        self.run.snapshots.get(id)
    }

    /// See [`Publisher::batch_snapshots`].
    pub(crate) fn batch_snapshots(&mut self) {
        self.run.publisher.batch_snapshots();
    }

    pub(crate) fn retire_snapshots(&mut self) {
        self.run.publisher.retire_snapshots();
    }

    /// The snapshots that are kept, newest first.
    pub fn recent_snapshots(&self) -> impl Iterator<Item = &Arc<Snapshot>> {
        self.run.snapshots.newest_first()
    }

    /// Tickets below this one have left the ring.
    pub fn drained_to(&self) -> u64 {
        self.run.publisher.drained_to().0
    }

    /// Whether this server decides, and accepts new work.
    pub fn is_open(&self) -> bool {
        !self.is_out_of_space() && !self.has_stopped() && !self.is_following()
    }

    /// Aborts a transaction that is not in the table. If it is an invalid SHORT one, its rollback is recorded.
    pub fn abort_absent(&mut self, tx: WritePointer) -> Result<Due<Answer<Status>>, Full> {
        if self.published.invalid_transaction(tx).is_some_and(|invalid| invalid.kind == Kind::Short) {
            return Ok(Due::after(self.push(Event::Aborted { tx })?, Answer::Known(Status::Aborted)));
        }
        Ok(not_open(self, tx, |status| status))
    }

    /// Drops all open and invalid transactions, and returns the pointer that they lie below. No thread may decide concurrently.
    pub fn reset(&mut self) -> Result<Due<WritePointer>, Full> {
        // Queue the event first: that can fail, and clearing the table cannot be undone.
        let floor = self.run.publisher.next_pointer();
        let ticket = self.run.publisher.push(Event::Reset { floor })?;
        let cleared = self.run.publisher.reset();
        assert_eq!(cleared, floor, "a pointer was issued during a reset");
        self.run.reset = Some((ticket, floor));
        Ok(Due::after(ticket, floor))
    }

    /// Advances the pointer counter to the clock before pointers are issued. The jump is logged ahead of any event that
    /// may name a pointer beyond it.
    pub fn tick(&mut self, now: Now) {
        if !self.is_open() {
            // No new work is accepted; the remaining disk space is for ending open transactions.
            return;
        }
        self.demand.note(now);
        self.run.appender.log_ahead(self.run.window.tick(&mut self.run.publisher, now));
    }

    /// Like [`Self::tick`], before requests that may take no pointer. A table server sends such requests all the time, so
    /// a sequencer with a feed counts only the pointers that were taken as demand.
    #[inline]
    pub fn tick_before_requests(&mut self, now: Now) {
        if self.published.feeds().is_empty() || !self.is_idle() {
            self.tick(now);
        } else if self.is_open() {
            self.run.appender.log_ahead(self.run.window.tick(&mut self.run.publisher, now));
        }
    }

    /// Like [`Self::tick`], for embedded callers, which take pointers unannounced. Ticks only if a pointer was taken
    /// since the last tick, so the passing of time alone writes nothing. A caller that finds the counter behind
    /// the clock ticks itself.
    pub(crate) fn tick_after_use(&mut self, now: Now) {
        if !self.is_idle() {
            self.tick(now);
        }
    }

    /// Whether the stop event is queued, so that this run may issue no further pointer.
    pub fn has_stopped(&self) -> bool {
        self.run.window.has_stopped()
    }

    /// Whether no pointer was taken since the last tick.
    fn is_idle(&self) -> bool {
        self.run.window.is_unused(&self.run.publisher)
    }

    /// Call it before a run's first begin for a client of Tephra.
    pub fn admit_tephra(&mut self, now: Now) {
        self.holds.admit_tephra(&mut self.run, &self.published, now);
    }

    /// Keeps the pointer window short while idle too, so that a crash puts the pointers less far ahead of the clock.
    pub fn keep_window_short(&mut self) {
        self.demand.never_idle();
    }

    /// Moves events from the ring to the open group, in order, until the group is full.
    pub fn append(&mut self) -> Result<(), Failure> {
        let RunState { appender, publisher, writer, .. } = &mut self.run;
        let is_drained = appender.append(publisher, &mut self.log, &mut self.tally, &mut self.reporter)?;
        if is_drained && self.log.open_len() == 0 && !self.log.is_prepared() {
            writer.skip_to(appender.appended_to());
        }
        Ok(())
    }

    /// Takes a large commit whose IDs are checked one step further: appends at most `ids_max` of them if the open group takes
    /// a slice, and decides it after the last. `None` if the caller must come again after the next group.
    pub fn advance_large<C: Borrow<ChangeSet>>(
        &mut self,
        tx: WritePointer,
        commit: &mut LargeCommit<C>,
        ids_max: usize,
        now: SequencerTime,
    ) -> Option<Decision> {
        let decide = |commit: &mut LargeCommit<C>, _| Ok::<_, Infallible>(commit.commit(now));
        self.advance_large_by(tx, commit, ids_max, decide).map(|Ok(decision)| decision)
    }

    /// The same for a commit with writes.
    pub fn advance_large_with_writes<C: Borrow<ChangeSet>>(
        &mut self,
        tx: WritePointer,
        commit: &mut LargeCommit<C>,
        writes: &FeedWrites<'_>,
        ids_max: usize,
        now: SequencerTime,
    ) -> Option<Result<Decision, FeedError>> {
        self.advance_large_by(tx, commit, ids_max, |commit, is_sliced| {
            commit.commit_with_writes(now, writes, is_sliced)
        })
    }

    fn advance_large_by<C: Borrow<ChangeSet>, E>(
        &mut self,
        tx: WritePointer,
        commit: &mut LargeCommit<C>,
        ids_max: usize,
        decide: impl FnOnce(&mut LargeCommit<C>, bool) -> Result<Decision, E>,
    ) -> Option<Result<Decision, E>> {
        let needs_slices = commit.stored().len() > self.slicing.large_ids && !commit.has_lost();
        let decision = if self.is_out_of_space() {
            Ok(Decision::Denied(CommitError::Overloaded(Full::Disk)))
        } else if !needs_slices
            || !self.has_log
            || self.run.appender.append_slice(&mut self.log, tx, commit.stored(), ids_max)
        {
            decide(commit, needs_slices)
        } else {
            return None;
        };
        if !matches!(decision, Ok(Decision::Committed { .. })) {
            self.forget_slices(tx);
        }
        Some(decision)
    }

    /// This transaction's large commit has failed, or is abandoned.
    pub fn forget_slices(&mut self, tx: WritePointer) {
        self.run.appender.slices().forget(tx);
    }

    /// Starts writing the open group if it is due. Returns true if a write started.
    pub fn submit(&mut self, now: Now) -> Result<bool, Failure> {
        self.run.writer.submit(&mut self.log, &mut self.run.appender, &self.run.publisher, self.is_paced, now)
    }

    /// Whether a reply waits for an event that is not submitted yet.
    pub fn is_awaited(&self) -> bool {
        self.run.writer.is_awaited()
    }

    /// Has the open group written without delay.
    pub(crate) fn request_sync(&mut self) {
        self.run.appender.request_sync();
    }

    /// Has the events up to this ticket written without delay.
    pub fn request_sync_to(&mut self, ticket: Ticket) {
        self.run.writer.await_ticket(ticket);
    }

    /// Time until a delayed group is due: the open group, or an empty closing group.
    pub fn next_write_due_in(&self, now: Now) -> Option<Duration> {
        self.run.writer.due_in(&self.log, self.is_paced, now)
    }

    /// True while the open group has records.
    pub fn has_open_group(&self) -> bool {
        self.log.open_len() > 0
    }

    /// Whether any decision is not durable yet.
    pub fn has_unsynced(&self) -> bool {
        self.log.is_prepared()
            || self.log.open_len() > 0
            || self.run.appender.has_queued()
            || self.run.publisher.next_ticket().0 > self.released_to()
    }

    /// Publishes the oldest group in flight if it has become durable: advances the published state, swaps in the next snapshot
    /// and releases the tickets. Never blocks.
    pub fn publish(&mut self, now: Now) -> Result<bool, Failure> {
        // Until a member leads, `follow` applies every group, including its own start mark, whose window must not reach
        // the idle sequencer.
        if self.is_following() {
            return Ok(false);
        }
        let outcome = match self.run.writer.in_flight() {
            // Phase two polls whether a quorum has synced the group.
            Some(prepared) => self.log.commit_2phase(prepared)?,
            // No group is in flight, but the log may have other completions to process.
            None => self.log.follow().map(|_| Outcome::Pending)?,
        };
        self.publish_if(outcome, now)
    }

    /// As [`GroupCommit::publish`], but waits for the group in flight.
    pub(crate) fn publish_blocking(&mut self, now: Now) -> Result<bool, Failure> {
        let outcome = self.log.commit_blocking(self.run.writer.in_flight())?;
        self.publish_if(outcome, now)
    }

    fn publish_if(&mut self, outcome: Outcome, now: Now) -> Result<bool, Failure> {
        if !self.run.writer.finish_group(outcome) {
            return Ok(false);
        }
        self.apply_durable()?;
        self.run.snapshots.advance(&mut self.published, &mut self.run.publisher);
        self.run.writer.release(now);
        if self.is_paced {
            self.run.writer.gather(&self.log, &self.run.appender, now);
        }
        self.save_image();
        Ok(true)
    }

    /// Advances the published state from the bytes that were written.
    fn apply_durable(&mut self) -> Result<(), Failure> {
        self.advance_by(GroupCommit::apply_last_group)
    }

    /// Advances the published state, and passes on what that did to the feeds.
    #[inline]
    fn advance_by(&mut self, apply: impl FnOnce(&mut Self) -> Result<(), Failure>) -> Result<(), Failure> {
        self.run.feeds.expect_answers(&mut self.published);
        apply(self)?;
        if self.has_fitted_tails() && matches!(self.log, Quorum::Solo(_)) {
            self.run.feeds.trim_laggards(&mut self.published, self.settings.feeds.tail_bytes_max);
        }
        self.history.take_from(&mut self.published);
        self.run.feeds.deliver_answers(&mut self.published, &self.settings.feeds);
        self.run.publisher.free_feed_space(&self.published, Ticket(self.run.writer.committed_to()));
        Ok(())
    }

    fn apply_last_group(&mut self) -> Result<(), Failure> {
        let group = self.log.group().expect("a committed group is kept until the next one is prepared");
        let run = &mut self.run;
        run.appender.slices().note_published(&group);
        if run.fences.is_empty() {
            let applied = apply_group(&mut self.published, &group, |effect| run.take_effect(effect));
            return applied.map_err(|(_, error)| Failure::Replay(error));
        }
        // A fence needs the snapshot of each transaction that ends.
        let mut context = PointerContext::default();
        for record in enter_group(&mut self.published, &group) {
            let applied = apply_event(&mut self.published, record.kind, record.payload, &mut context);
            run.propagate(applied.map_err(Failure::Replay)?);
        }
        Ok(())
    }

    /// Starts an image in the background if the log has grown enough since the last one.
    fn save_image(&mut self) {
        match self.log.image_saved() {
            Some(Ok(covers)) => debug!("saved an image up to record {covers}"),
            Some(Err(error)) => warn!("{error}: {}", error.source),
            None => {}
        }
        let would_shrink_replay = self.replay_has_large_tails && !self.has_large_tails();
        if self.has_log_for_image() || self.run.history.wants_image || would_shrink_replay {
            self.start_image();
        }
    }

    fn has_large_tails(&self) -> bool {
        self.published.feeds().size() > SMALL_TAILS_BYTES_MAX
    }

    #[inline]
    fn has_log_for_image(&self) -> bool {
        let log = self.log();
        let Some(segment_bytes) = log.segment_bytes_for_volume() else { return log.wants_image(IMAGE_EVERY_BYTES) };
        // An image contains the tails of the feeds, and should not take more space than the log that it frees.
        log.wants_image(IMAGE_EVERY_SHORT_SEGMENTS * segment_bytes)
            && log.wants_image(self.published.feeds().size().min(IMAGE_EVERY_BYTES))
    }

    /// Starts writing an image of the published state in the background.
    pub fn start_image(&mut self) {
        // The log must keep the entries that a read-only history does not write.
        if self.history.is_read_only() {
            return;
        }
        self.history.take_all_from(&mut self.published);
        let (state, history) = (self.published.clone(), self.history.shared().cloned());
        let encode = move || {
            // No replay goes back behind this image, so the history must keep its entries through a crash by itself.
            if let Some(history) = history {
                history.sync_for_image();
            }
            state.save_image()
        };
        match self.log.save_image(Box::new(encode)) {
            Ok(()) | Err(SaveError::NotNewer { .. }) => {}
            Err(SaveError::Busy) => return,
            Err(error) => warn!("cannot save an image: {error}"),
        }
        self.run.history.note_image(self.published.csn());
        self.replay_has_large_tails &= self.has_large_tails();
    }

    /// Waits for an image under way, so that a server that is often restarted still gets one. Also syncs the history, which the
    /// next start then need not check or record again.
    pub fn finish_image(&mut self) {
        self.history.sync(&mut self.published);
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
        let stamp = stamp(self.run.writer.submitted_csn(), 0, now);
        if let Ok(closing @ Some(_)) = self.log.close_group(&stamp) {
            self.run.writer.set_in_flight(closing);
            self.publish_blocking(now)?;
        }
        Ok(())
    }

    /// Queues the stop event, which records that this run issues no further pointer. Returns false if the ring is full.
    pub fn queue_stop(&mut self, now: Now) -> bool {
        // The next run cannot tell whose invalid transactions these are.
        self.run.release_cleared(&self.published, now);
        self.run.window.stop(&mut self.run.publisher);
        self.request_sync();
        self.has_stopped()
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

impl<S: Storage> Progress for GroupCommit<S> {
    fn core(&self) -> &Arc<Sequencer> {
        GroupCommit::core(self)
    }

    fn status(&self, tx: WritePointer) -> Status {
        GroupCommit::status(self, tx)
    }

    fn released_to(&self) -> u64 {
        GroupCommit::released_to(self)
    }
}
