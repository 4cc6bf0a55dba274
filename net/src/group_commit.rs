//! The durable half of the pipeline: events leave the ring in order, become a group, become durable, become visible.
//!
//! One owner at a time holds it: the server's thread, or whichever thread of an embedded sequencer is waiting. At any
//! moment
//!
//! ```text
//!  tickets:   … released │ in flight │ appended │ in the ring …
//!                        ▲           ▲          ▲
//!                  released_to  submitted_to  appended_to
//! ```
//!
//! and a reply that claims what ticket `t` claims may leave once `t < released_to`: its group is durable, the published
//! state holds it, and the snapshot that begins from now on start from shows it.

pub(crate) mod batches;
pub(crate) mod bounds;
pub(crate) mod fences;
#[cfg(feature = "cluster")]
mod follower;
mod injected_bugs;
pub(crate) mod maintenance;
mod slices;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::event::{Begin, Event, PointerContext};
use seriatim_core::{
    Applied, CommitError, CommitNumber, End, Full, InvalidCause, Kind, Published, Publisher, RecoveredConflicts,
    Sequencer, Snapshot, SnapshotId, Status, Ticket, WritePointer,
};
use seriatim_quorum::{Outcome, Prepared, Quorum, QuorumCommit, ReplicatedLog};
use seriatim_wal::{AppendError, Log, SaveError, SequencerId, Storage, SubmitError};

use crate::append_guard::AppendGuard;
use crate::clock::Now;
use crate::failure::Failure;
use crate::monitoring::log_limiter::LogLimiter;
use crate::monitoring::tally::Tally;
use crate::options::Options;
use crate::recovery::Ready;
use crate::replay::apply_group;
use crate::run::{Run, WINDOW_IDLE_MS, stamp, window_ms};
use crate::slicing::Slicing;
use batches::Appliers;
use bounds::Bounds;
use fences::Fences;
use maintenance::Statistics;
use slices::LoggedSlices;

/// A counter further ahead of the clock than this gets no more window than it needs: 60 s.
const COUNTER_AHEAD_MS_MAX: u64 = 60_000;
/// The window of a counter that is too far ahead: 100 ms, which at a million pointers a millisecond is plenty.
const WINDOW_AHEAD_MS: u64 = 100;
/// How long nobody has asked for a pointer before the sequencer counts as idle: 5 s.
const IDLE_AFTER: Duration = Duration::from_secs(5);
/// After this time without news an empty group closes the log, so that what was acknowledged has a successor: 10 ms.
const CLOSE_AFTER: Duration = Duration::from_millis(10);
/// An open group of so many bytes is written though nobody waits for it.
const PATIENT_BYTES: usize = 64 << 10;
/// Transactions that expire in one turn, so that a million with one deadline do not stall other clients.
const EXPIRIES_IN_A_TURN: usize = 2_048;
/// Log bytes between two images, whichever runs wrote them.
const IMAGE_EVERY_BYTES: u64 = 256 << 20;

/// The durable half of the pipeline; see the head of this file.
pub(crate) struct GroupCommit<S: Storage> {
    core: Arc<Sequencer>,
    publisher: Publisher,
    pub(crate) published: Published,
    pub(crate) log: Quorum<S>,
    /// The group that was handed to the quorum and is not published yet.
    pub(crate) prepared: Option<Prepared>,
    /// Somebody else decides: this is what will be checked against when this server does.
    pub(crate) following: Option<RecoveredConflicts>,
    store: SequencerId,
    invalid_max: u64,
    /// Events that left the ring and found no room in the open group, in order; nothing overtakes them.
    held: VecDeque<(Option<Ticket>, Event)>,
    /// Of the last record in the open group.
    context: PointerContext,
    guard: AppendGuard,
    /// Whether the append guard also replays each record on a second state.
    shadow_replay: bool,
    pub(crate) slicing: Slicing,
    slices: LoggedSlices,
    /// Every member can read a commit that is logged in slices.
    pub(crate) may_slice: bool,
    /// This follower has more to apply than it did in the last turn.
    pub(crate) has_backlog: bool,
    payload: Vec<u8>,
    appended_to: u64,
    submitted_to: u64,
    released_to: u64,
    /// Commits decided up to the end of the open group.
    appended_csn: CommitNumber,
    submitted_csn: CommitNumber,
    recent: VecDeque<Arc<Snapshot>>,
    snapshots_max: usize,
    window_asked: WritePointer,
    /// Somebody waits for tickets below this one. Nobody does for begins; for expiries and
    /// patient ends only a fence may, which then passes some milliseconds later.
    awaited_to: u64,
    /// Somebody waits for whatever is in the open group.
    is_hastened: bool,
    /// When the open group was first found with records.
    opened_at: Option<Duration>,
    /// How long the group that was handed over last had had records, if it has any.
    pub(crate) waited: Option<Duration>,
    /// When a pointer was last asked for, and when something last became durable.
    asked_at: Duration,
    pub(crate) durable_at: Duration,
    /// Where the pointers were when they were last lifted.
    ticked_to: WritePointer,
    no_room: bool,
    /// No further pointer is handed out in this run, and the log says so.
    has_accounted: bool,
    /// The kind of the shortage that was logged last, while it lasts.
    said_shortage: Option<std::io::ErrorKind>,
    expired: LogLimiter,
    bounds: Bounds,
    pub(crate) appliers: Appliers,
    /// The last reset, and below which pointer it dropped everything.
    reset: Option<(Ticket, WritePointer)>,
    pub(crate) fences: Fences,
    pub(crate) statistics: Statistics,
    pub(crate) tally: Tally,
}

impl<S: Storage> GroupCommit<S> {
    /// Keeps so many snapshots, from 1 up, as bases of differences.
    pub(crate) fn new(ready: Ready<S>, options: &Options, snapshots_max: usize) -> GroupCommit<S> {
        let Ready { run: Run { publisher, snapshot, first, following }, published, log, store, shadow_replay, .. } =
            ready;
        let csn = published.csn();
        let acknowledged = published.stores().iter().map(|(_, store)| store.bound).max();
        GroupCommit {
            bounds: Bounds::new(options, acknowledged.unwrap_or_default()),
            core: publisher.sequencer().clone(),
            window_asked: WritePointer::at_ms(published.window_end().ms_since_epoch()),
            guard: AppendGuard::new(&published, first, shadow_replay && first.is_some()),
            publisher,
            published,
            log,
            prepared: None,
            following,
            store,
            invalid_max: options.invalid_max,
            held: VecDeque::new(),
            context: PointerContext::default(),
            slices: LoggedSlices::default(),
            may_slice: true,
            has_backlog: false,
            payload: Vec::new(),
            appended_to: 0,
            submitted_to: 0,
            released_to: 0,
            appended_csn: csn,
            submitted_csn: csn,
            recent: VecDeque::from([snapshot]),
            snapshots_max,
            awaited_to: 0,
            is_hastened: false,
            opened_at: None,
            waited: None,
            asked_at: Duration::ZERO,
            ticked_to: WritePointer(0),
            durable_at: Duration::ZERO,
            no_room: false,
            has_accounted: false,
            said_shortage: None,
            expired: LogLimiter::default(),
            appliers: Appliers::new(options),
            reset: None,
            fences: Fences::default(),
            statistics: Statistics::default(),
            tally: Tally::default(),
            shadow_replay,
            slicing: Slicing::DEFAULT,
        }
    }

    /// Another run begins on the same log. What is left of the one before is its decided state.
    #[cfg(feature = "cluster")]
    pub(crate) fn begin_run(&mut self, run: Run) -> Arc<Sequencer> {
        let Run { publisher, snapshot, first, following } = run;
        let csn = self.published.csn();
        let acknowledged = self.published.stores().iter().map(|(_, store)| store.bound).max();
        self.bounds.begin_run(acknowledged.unwrap_or_default());
        let before = std::mem::replace(&mut self.core, publisher.sequencer().clone());
        (self.publisher, self.following, self.prepared) = (publisher, following, None);
        self.recent = VecDeque::from([snapshot]);
        self.held.clear();
        // Only an append clears this, and the events that found no space are gone.
        self.no_room = false;
        (self.slices, self.has_backlog) = (LoggedSlices::default(), false);
        self.guard = AppendGuard::new(&self.published, first, self.shadow_replay && first.is_some());
        (self.appended_to, self.submitted_to, self.released_to, self.awaited_to) = (0, 0, 0, 0);
        (self.appended_csn, self.submitted_csn) = (csn, csn);
        (self.is_hastened, self.opened_at, self.reset, self.has_accounted) = (false, None, None, false);
        (self.window_asked, self.ticked_to) = (self.published.window_end(), WritePointer(0));
        self.fences = Fences::default();
        self.appliers.forget_all();
        before
    }

    /// The decided state.
    pub(crate) fn core(&self) -> &Arc<Sequencer> {
        &self.core
    }

    /// The published state.
    pub(crate) fn published(&self) -> &Published {
        &self.published
    }

    pub(crate) fn log(&self) -> &Log<S> {
        self.log.log()
    }

    /// 64 random bits.
    pub(crate) fn random(&mut self) -> u64 {
        self.log.log_mut().random()
    }

    pub(crate) fn store(&self) -> SequencerId {
        self.store
    }

    /// The pointer that is handed out next.
    pub(crate) fn next_pointer(&self) -> WritePointer {
        self.publisher.next_pointer()
    }

    /// The ticket that the next event gets.
    pub(crate) fn next_ticket(&self) -> Ticket {
        self.publisher.next_ticket()
    }

    /// Adds an event of the owner's own.
    pub(crate) fn push(&mut self, event: Event) -> Result<Ticket, Full> {
        self.publisher.push(event)
    }

    /// True if what this ticket claims may be answered.
    pub(crate) fn is_released(&self, ticket: Ticket) -> bool {
        ticket.0 < self.released_to
    }

    /// Tickets below this one are released.
    pub(crate) fn released_to(&self) -> u64 {
        self.released_to
    }

    /// A ticket that is released only when everything decided so far is; `None` if that is so already.
    pub(crate) fn last_ticket(&self) -> Option<Ticket> {
        let next = self.publisher.next_ticket().0;
        (next > self.released_to).then(|| Ticket(next - 1))
    }

    /// True while no further segment of the log can be made. What is ready is a reserve, kept for what was decided.
    pub(crate) fn has_no_room(&self) -> bool {
        self.no_room || self.log().shortage().is_some()
    }

    /// Where a transaction stands: decided if it is open, else published. A refusal that is not durable yet is a decision
    /// that a crash may take back: whoever is told of it would roll back what may yet commit. A reset likewise may be taken
    /// back, and what it dropped come again though the published state has not seen it yet.
    pub(crate) fn status(&self, tx: WritePointer) -> Status {
        let durable = || self.published.status(tx);
        match self.core.look(tx) {
            Some(Status::Refused) if durable() != Status::Refused => Status::Deciding,
            Some(decided) => decided,
            None => match durable() {
                Status::Forgotten if self.reset_is_on_its_way(tx) => Status::Deciding,
                status => status,
            },
        }
    }

    /// True if a reset that is not durable yet may have dropped this transaction. What is visible had ended before.
    pub(crate) fn reset_is_on_its_way(&self, tx: WritePointer) -> bool {
        let is_under_way = |(ticket, floor)| tx < floor && !self.is_released(ticket);
        self.reset.is_some_and(is_under_way) && !self.snapshot().is_visible(tx)
    }

    /// The newest published snapshot.
    pub(crate) fn snapshot(&self) -> &Arc<Snapshot> {
        self.recent.back().expect("there is always a newest snapshot")
    }

    /// A snapshot of this run by its name, if it is recent enough to be the base of a difference.
    pub(crate) fn recent(&self, id: SnapshotId) -> Option<&Arc<Snapshot>> {
        let oldest = self.recent.front()?.id;
        let place = id.number.checked_sub(oldest.number).filter(|_| id.boot == oldest.boot)?;
        self.recent.get(usize::try_from(place).ok()?)
    }

    /// Reports the rollback of a transaction that is invalid already. `None` if that changes nothing: it is no SHORT, or
    /// not invalid.
    pub(crate) fn abort_invalid(&mut self, tx: WritePointer) -> Option<Result<Ticket, Full>> {
        let details = self.published.invalid_transaction(tx)?;
        (details.kind == Kind::Short).then(|| self.publisher.push(Event::Aborted { tx }))
    }

    /// Drops everything open and invalid. Nobody may decide at the same time.
    pub(crate) fn reset(&mut self) -> Result<(WritePointer, Ticket), Full> {
        // The event first: once the table is cleared there is no way back.
        let floor = self.publisher.next_pointer();
        let ticket = self.publisher.push(Event::Reset { floor })?;
        let cleared = self.publisher.reset();
        assert_eq!(cleared, floor, "somebody took a pointer during a reset");
        self.reset = Some((ticket, floor));
        Ok((floor, ticket))
    }

    /// Somebody is about to ask for pointers: lifts them to the clock and writes the jump down before any event that may
    /// name a pointer beyond it.
    pub(crate) fn tick(&mut self, now: Now) {
        if self.has_no_room() || self.has_accounted || self.following.is_some() {
            // Nothing new is taken on, and the room that is left is for the ends of what is open.
            return;
        }
        self.asked_at = now.monotonic;
        // What is in the ring names pointers before the jump, and what comes later may name some after it.
        if let Some(tick) = self.publisher.tick(now.wall_ms) {
            self.held.push_back((None, tick));
        }
        self.ticked_to = self.publisher.next_pointer();
    }

    /// As [`GroupCommit::tick`], where pointers are taken without a word: lifts them if any was taken since they were last
    /// lifted. So the clock alone writes nothing, and whoever takes the first one after a while lifts them before.
    pub(crate) fn tick_after_use(&mut self, now: Now) {
        if !self.is_idle() {
            self.tick(now);
        }
    }

    /// True if no pointer was taken since they were last lifted.
    pub(crate) fn is_idle(&self) -> bool {
        self.publisher.next_pointer() == self.ticked_to
    }

    /// A further pointer that was given before, if its transaction is still open.
    pub(crate) fn given_before(&self, tx: WritePointer, number: u32) -> Result<WritePointer, CommitError> {
        match self.published.open_transaction(tx) {
            Some(_) => Ok(self.published.checkpoints(tx)[number as usize - 1]),
            None => Err(CommitError::NotInProgress { tx, ended: self.published.status(tx) }),
        }
    }

    /// Keeps the window of pointers ahead of the clock and ends what has expired. Cheap; called every turn.
    pub(crate) fn keep(&mut self, now: Now) {
        if self.following.is_some() || self.has_accounted {
            return;
        }
        self.keep_window(now);
        let shortage = self.log().shortage().map(|error| std::io::Error::new(error.kind(), error.to_string()));
        if !self.no_room {
            self.say_shortage(shortage.as_ref());
        }
        self.expire(now);
        self.publisher.refuse_long(self.published.invalid().len() >= self.invalid_max);
        self.fences.count(&self.published, self.released_to);
        let newest = self.recent.back().expect("there is always a newest snapshot");
        self.bounds.note(now.monotonic, || newest.settled());
        self.say_statistics(now);
    }

    /// Invalidates transactions that are past their deadline.
    fn expire(&mut self, now: Now) {
        let (core, expired) = (&self.core, &mut self.expired);
        self.published.for_some_due(now.sequencer, EXPIRIES_IN_A_TURN, |open| {
            // An end that finds the ring full is tried again a second later; any other answer ends the matter.
            let end = core.invalidate(open.tx, InvalidCause::Expired);
            if matches!(end, End::Ended { .. })
                && let Some(others) = expired.happened(now.monotonic)
            {
                // It keeps its place until its end is published.
                let label = core.view(open.tx).and_then(|open| core.label(open.label));
                let (tx, label) = (open.tx.0, label.as_deref().unwrap_or("-"));
                tracing::warn!(tx, tx_str = %tx, label, others, "a transaction was not ended within its time, and is invalid");
            }
        });
    }

    /// Logs the start of a shortage, a change of its cause, and its end.
    fn say_shortage(&mut self, shortage: Option<&std::io::Error>) {
        let kind = shortage.map(std::io::Error::kind);
        match (shortage, std::mem::replace(&mut self.said_shortage, kind)) {
            (_, said) if said == kind => {}
            (Some(error), _) if self.log().segment_failure().is_some() => {
                tracing::error!(alarm = "disk_failing", "making a segment of the log fails, refusing new work: {error}")
            }
            (Some(error), _) => {
                tracing::error!("no room for a further segment of the log, refusing until there is: {error}")
            }
            (None, _) => tracing::warn!("there is room for the log again"),
        }
    }

    fn keep_window(&mut self, now: Now) {
        if self.has_no_room() {
            return;
        }
        let idle = now.monotonic.saturating_sub(self.asked_at) > IDLE_AFTER;
        let clock = WritePointer::at_ms(now.wall_ms);
        let reach = self.publisher.next_pointer().max(clock);
        let ahead_ms = match (reach.ms_since_epoch() - clock.ms_since_epoch() > COUNTER_AHEAD_MS_MAX, idle) {
            (true, _) => WINDOW_AHEAD_MS,
            (false, true) => WINDOW_IDLE_MS,
            (false, false) => window_ms(self.tally.expected_sync()),
        };
        let half = WritePointer::at_ms(reach.ms_since_epoch() + ahead_ms / 2);
        if self.window_asked >= half {
            return;
        }
        let end = WritePointer::at_ms(reach.ms_since_epoch() + ahead_ms);
        if self.publisher.push(Event::Window { end }).is_ok() {
            self.window_asked = end;
        }
    }

    /// Moves events from the ring to the open group, in order, as far as it has room.
    pub(crate) fn append(&mut self) -> Result<(), Failure> {
        if self.log.open_len() == 0 {
            self.start_group();
        }
        loop {
            while let Some((ticket, event)) = self.held.front() {
                let mut context = self.context;
                self.payload.clear();
                let kind = self.slices.encode(event, &mut context, &mut self.payload);
                match self.log.append(kind, &self.payload) {
                    Ok(_) => self.no_room = false,
                    Err(AppendError::Full { .. }) => return Ok(()),
                    Err(AppendError::DiskFull(error) | AppendError::NoSegment(error)) => {
                        // The reserve is used up as well: what was decided waits in its order.
                        self.no_room = true;
                        self.say_shortage(Some(&error));
                        return Ok(());
                    }
                    Err(AppendError::Poisoned(poisoned)) => return Err(poisoned.into()),
                    Err(error) => panic!("an event within its limits was not taken: {error}"),
                }
                self.guard.check(event)?;
                self.guard.replay(kind, &self.payload)?;
                self.context = context;
                self.appended_to = ticket.map_or(self.appended_to, |ticket| ticket.0 + 1);
                self.appended_csn.0 += u64::from(matches!(event, Event::Commit { .. }));
                self.tally.note(event);
                self.slices.note(event, kind);
                // Whoever begins next needs it.
                self.is_hastened |= matches!(event, Event::Window { .. });
                self.held.pop_front();
            }
            let held = &mut self.held;
            if self.publisher.drain(DRAIN, |ticket, event| hold(held, ticket, event)) == 0 {
                self.pass_over_gaps();
                return Ok(());
            }
        }
    }

    /// The open group is empty, because it was submitted or dropped with the lead.
    fn start_group(&mut self) {
        self.context = PointerContext::default();
        self.guard.start_group();
        self.slices.is_in_open_group = false;
    }

    /// The ring is empty: tickets that were taken for nothing (a begin that was refused late) have no event to wait for.
    fn pass_over_gaps(&mut self) {
        self.appended_to = self.publisher.drained_to().0;
        if self.log.open_len() == 0 && !self.log.is_prepared() {
            self.submitted_to = self.appended_to;
            self.released_to = self.appended_to;
        }
    }

    /// Starts the write of the open group if none is in flight and somebody waits for it: a commit that comes right after
    /// its begin must not find the begin's own group on its way, and wait for two. Begins are written with whatever is
    /// waited for next, or after a moment. After a quiet moment an empty group follows the last.
    /// True if a write was started.
    pub(crate) fn submit(&mut self, now: Now) -> Result<bool, Failure> {
        let stamp = stamp(self.submitted_csn, self.appended_csn.0 - self.submitted_csn.0, now);
        let submitted = if self.log.open_len() > 0 {
            let opened_at = *self.opened_at.get_or_insert(now.monotonic);
            // What has ended keeps its place in the table until it is published.
            let has_places = self.core.open_len() < u64::from(self.core.limits().open_max) / 2;
            let is_patient = has_places
                && now.monotonic.saturating_sub(opened_at) < CLOSE_AFTER
                && self.log.open_bytes() < PATIENT_BYTES
                && self.held.is_empty();
            if is_patient && !self.is_hastened && self.awaited_to <= self.submitted_to {
                return Ok(false);
            }
            self.log.prepare_2phase(&stamp)
        } else if self.closing_due_in(now) == Some(Duration::ZERO) {
            // Where there is no room for it, it is tried again after a while.
            self.durable_at = now.monotonic;
            self.log.close_group(&stamp)
        } else {
            return Ok(false);
        };
        let submitted = submitted.map_err(|error| match error {
            SubmitError::Poisoned(poisoned) => Failure::from(poisoned),
            error => panic!("a group of the only token was not taken: {error}"),
        })?;
        if submitted.is_some() {
            self.prepared = submitted;
            self.submitted_to = self.appended_to;
            self.submitted_csn = self.appended_csn;
            self.waited = self.opened_at.map(|at| now.monotonic.saturating_sub(at));
            (self.is_hastened, self.opened_at) = (false, None);
        }
        Ok(submitted.is_some())
    }

    /// Somebody waits for whatever is in the open group.
    pub(crate) fn hasten(&mut self) {
        self.is_hastened = true;
    }

    /// Somebody waits for this ticket.
    pub(crate) fn hasten_to(&mut self, ticket: Ticket) {
        self.awaited_to = self.awaited_to.max(ticket.0 + 1);
    }

    /// How long until a group is due that nobody waits for, if one is: the open one, or a closing one.
    pub(crate) fn closing_due_in(&self, now: Now) -> Option<Duration> {
        if self.log.open_len() > 0 && !self.log.is_prepared() {
            let open_for = self.opened_at.map_or(Duration::ZERO, |at| now.monotonic.saturating_sub(at));
            // One that is overdue found no room when it was last tried, and is not tried without a pause.
            return Some(CLOSE_AFTER.checked_sub(open_for).filter(|left| !left.is_zero()).unwrap_or(CLOSE_AFTER));
        }
        let quiet = now.monotonic.saturating_sub(self.durable_at);
        (self.log.wants_closing() && !self.log.is_prepared()).then(|| CLOSE_AFTER.saturating_sub(quiet))
    }

    /// True while the open group has records.
    pub(crate) fn has_open_group(&self) -> bool {
        self.log.open_len() > 0
    }

    /// True while something that was decided is not durable yet.
    pub(crate) fn is_behind(&self) -> bool {
        self.log.is_prepared() || self.log.open_len() > 0 || !self.held.is_empty() || self.last_ticket().is_some()
    }

    /// Publishes the group that became durable, if one did: advances the published state, swaps in the next snapshot,
    /// releases what waited. Never blocks.
    pub(crate) fn publish(&mut self, now: Now) -> Result<bool, Failure> {
        // Until a member leads, `follow` takes every group, its own mark included: the window in there is not the idle sequencer's.
        if self.following.is_some() {
            return Ok(false);
        }
        let outcome = match &self.prepared {
            Some(prepared) => self.log.commit_2phase(prepared)?,
            // Nothing is under way; the log may have other news.
            None => self.log.follow().map(|_| Outcome::Pending)?,
        };
        self.publish_if(outcome, now)
    }

    /// As [`GroupCommit::publish`], but waits for the group in flight.
    pub(crate) fn publish_blocking(&mut self, now: Now) -> Result<bool, Failure> {
        let outcome = self.log.commit_blocking(self.prepared.as_ref())?;
        self.publish_if(outcome, now)
    }

    fn publish_if(&mut self, outcome: Outcome, now: Now) -> Result<bool, Failure> {
        if !self.finish_group(outcome) {
            return Ok(false);
        }
        self.apply_committed()?;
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
        self.prepared = None;
        // Unknown: another member leads, and the clients that wait for this group are redirected to it.
        outcome != Outcome::Unknown
    }

    /// Advances the published state from the bytes that were written.
    fn apply_committed(&mut self) -> Result<(), Failure> {
        let group = self.log.group().expect("a committed group is kept until the next one is prepared");
        self.slices.note_published(&group);
        let (publisher, fences, appliers) = (&mut self.publisher, &mut self.fences, &mut self.appliers);
        apply_group(&mut self.published, &group, |applied| settle_up(publisher, fences, appliers, applied))
            .map_err(|(_, error)| Failure::Replay(error))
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

    /// Has an image written in the background when the log has grown enough since the last.
    pub(crate) fn save_image(&mut self) {
        match self.log.image_saved() {
            Some(Ok(covers)) => tracing::debug!("saved an image up to record {covers}"),
            Some(Err(error)) => tracing::warn!("{error}: {}", error.source),
            None => {}
        }
        if !self.log().wants_image(IMAGE_EVERY_BYTES) {
            return;
        }
        self.start_image();
    }

    /// Has an image of the published state written in the background.
    pub(crate) fn start_image(&mut self) {
        let state = self.published.clone();
        match self.log.save_image(Box::new(move || state.save_image())) {
            Ok(()) | Err(SaveError::Busy | SaveError::NotNewer { .. }) => {}
            Err(error) => tracing::warn!("save an image: {error}"),
        }
    }

    /// Waits for an image under way, so that a server that is often restarted still gets one.
    pub(crate) fn finish_image(&mut self) {
        if let Err(error) = self.log.log_mut().wait_for_image() {
            tracing::warn!("{error}: {}", error.source);
        }
    }

    /// Makes everything durable, accounts for every pointer, and leaves the log closed. Blocks for the disk.
    pub(crate) fn stop(&mut self, mut look: impl FnMut() -> Now) -> Result<(), Failure> {
        self.drain_blocking(&mut look)?;
        if self.account_for_all() {
            self.drain_blocking(&mut look)?;
        }
        let now = look();
        let stamp = stamp(self.submitted_csn, 0, now);
        if let Ok(closing @ Some(_)) = self.log.close_group(&stamp) {
            self.prepared = closing;
            self.publish_blocking(now)?;
        }
        Ok(())
    }

    /// Writes down that no further pointer is handed out in this run. False if there is no room for it.
    pub(crate) fn account_for_all(&mut self) -> bool {
        let next = self.publisher.next_pointer();
        self.has_accounted = self.publisher.push(Event::Stop { next }).is_ok();
        self.hasten();
        self.has_accounted
    }

    /// Waits until everything decided is durable, unless there is no room for it.
    pub(crate) fn drain_blocking(&mut self, look: &mut impl FnMut() -> Now) -> Result<(), Failure> {
        loop {
            let now = look();
            self.append()?;
            self.hasten();
            self.submit(now)?;
            let published = self.publish_blocking(now)?;
            let stuck = !published && self.has_no_room();
            if stuck || !self.is_behind() {
                return Ok(());
            }
        }
    }
}

/// Events drained from the ring at once.
const DRAIN: usize = 64;

/// Queues an event for the open group; begins that continue the one before become part of it.
fn hold(held: &mut VecDeque<(Option<Ticket>, Event)>, ticket: Ticket, event: Event) {
    if let (Event::Begin(begin), Some((last, Event::Begin(before)))) = (&event, held.back_mut())
        && continues(before, begin)
    {
        before.count += begin.count;
        *last = Some(ticket);
        return;
    }
    held.push_back((Some(ticket), event));
}

fn continues(before: &Begin, begin: &Begin) -> bool {
    let expected =
        Begin { first: WritePointer(before.first.0 + u64::from(before.count)), count: begin.count, ..*before };
    *begin == expected && before.count.checked_add(begin.count).is_some()
}

/// Does in the decided state what a published event asks for.
fn settle_up(publisher: &mut Publisher, fences: &mut Fences, appliers: &mut Appliers, applied: Applied) {
    match applied {
        Applied::Ended { tx, snapshot } => {
            publisher.forget(tx);
            fences.ended(tx, snapshot);
            appliers.ended(tx);
        }
        // It has not ended, which is what fences wait for.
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
