//! The published state: the durable state that clients may see.
//!
//! A single owner advances it by applying events once their group is durable. The same code replays the log after a
//! crash and runs on followers. It makes no decisions and reads no clock. Snapshots, inspection, outcomes and images
//! come from here; the decided state ([`crate::Sequencer`]) runs ahead of it.
//!
//! [`in_progress`] explains how the pointers in progress are tracked.

mod batches;
mod copies;
mod feeds;
pub(crate) mod holds;
mod in_progress;
mod owners;
mod recorder;
mod records;
mod start_samples;
mod stray_ticks;
mod terms;

pub(crate) use batches::Batches;
pub use batches::RecordedBatch;
pub use feeds::FeedCounts;
pub(crate) use feeds::FeedState;
pub use holds::Unregistered;
pub(crate) use in_progress::InProgress;
pub(crate) use owners::Owners;
pub use recorder::Recorded;
pub use records::Effect;
pub use start_samples::StartSample;
pub use terms::Terms;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use rustc_hash::{FxHashMap, FxHashSet};

use crate::event::{Begin, Event, IdBytes};
use crate::invalid::{InvalidTransaction, Invalids, StillWriting, WRITES_WITHOUT_DEADLINE_MS};
use crate::open_set::OpenSet;
use crate::outcomes::Outcomes;
use crate::pointer::{CommitNumber, SequencerTime, WritePointer};
use crate::snapshot::{InvalidSet, Snapshot, SnapshotId};
use crate::store::own_bookmark;
use crate::stores::Stores;
use crate::transaction::{InvalidCause, Kind, OpenTransaction, SURVIVOR_TIMEOUT_MS_MIN, Status};

/// The durable, visible state. It changes only by applying logged events.
#[derive(Clone, Debug)]
pub struct Published {
    pub(crate) boot: u64,
    pub(crate) number: u64,
    pub(crate) read_pointer: WritePointer,
    pub(crate) csn: CommitNumber,
    pub(crate) window_end: WritePointer,
    /// Pointers below are refused since a reset.
    pub(crate) floor: WritePointer,
    /// Sequencer time at the start of this run, and of the last group.
    pub(crate) time: SequencerTime,
    /// The next pointer of the previous process, if that stopped cleanly.
    pub(crate) stopped_at: Option<WritePointer>,
    /// Every pointer below that was issued is in `in_progress` or has ended.
    pub(crate) known_to: u64,
    /// One past the greatest pointer in any event so far.
    pub(crate) named_to: u64,
    /// Jumps of the counter at or above `known_to`: where a range ended, where the next one starts.
    pub(crate) jumps: VecDeque<(u64, u64)>,
    pub(crate) in_progress: InProgress,
    pub(crate) invalid: Invalids,
    pub(crate) open: OpenSet,
    pub(crate) owners: Owners,
    /// The checkpoint pointers of open transactions, ascending.
    pub(crate) checkpoints: FxHashMap<u64, Vec<WritePointer>>,
    pub(crate) outcomes: Outcomes,
    pub(crate) stores: Stores,
    pub(crate) batches: Batches,
    pub(crate) feeds: FeedState,
}

/// The update that the decided state needs after an event is published.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Applied {
    /// Nothing.
    Nothing,
    /// This transaction was open and ended, durably: its entry in the decided table may go.
    Ended {
        /// The transaction.
        tx: WritePointer,
        /// Commit number of the snapshot it began on.
        snapshot: CommitNumber,
    },
    /// This transaction was open and is recorded as a batch, durably: its entry in the decided table may go, and it has not ended.
    Recorded(WritePointer),
    /// Pointers may be issued up to here.
    Window(WritePointer),
    /// These transactions were open and were dropped by a reset.
    Reset(Vec<WritePointer>),
}

/// An event that is inconsistent with earlier ones: the log was written by a faulty or a newer program.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ApplyError {
    /// An event ends a transaction that is not open.
    #[error("{event} of transaction {tx}, which is not open")]
    NotOpen {
        /// The kind of event.
        event: &'static str,
        /// The transaction it names.
        tx: WritePointer,
    },
    /// A pointer was issued twice.
    #[error("pointer {0} was handed out twice")]
    Repeated(WritePointer),
    /// A range of pointers starts before the one before it ended.
    #[error("pointers jump from {old_end} back to {new_start}")]
    Backwards {
        /// Where the range ended.
        old_end: WritePointer,
        /// Where the next one would start.
        new_start: WritePointer,
    },
}

impl Published {
    /// The state of an empty log, keeping at least `outcomes_max` outcomes.
    pub fn new(outcomes_max: usize) -> Published {
        Published {
            boot: 0,
            number: 0,
            read_pointer: WritePointer(0),
            csn: CommitNumber(0),
            window_end: WritePointer(0),
            floor: WritePointer(0),
            time: SequencerTime(0),
            stopped_at: None,
            known_to: 0,
            named_to: 0,
            jumps: VecDeque::new(),
            in_progress: InProgress::default(),
            invalid: Invalids::default(),
            open: OpenSet::default(),
            owners: Owners::default(),
            checkpoints: FxHashMap::default(),
            outcomes: Outcomes::new(outcomes_max),
            stores: Stores::default(),
            batches: Batches::default(),
            feeds: FeedState::default(),
        }
    }

    /// The state after another sequencer has stopped. It issued no pointer above `last`, and the writes under `invalid` are
    /// not committed.
    pub fn continuing(
        last: WritePointer,
        invalid: impl Iterator<Item = WritePointer>,
        outcomes_max: usize,
    ) -> Published {
        let next = WritePointer(last.0 + 1);
        let mut state = Published {
            read_pointer: last,
            window_end: next,
            stopped_at: Some(next),
            known_to: next.0,
            named_to: next.0,
            ..Published::new(outcomes_max)
        };
        // As LONG, so that no abort clears it: its checkpoints are not known as such.
        let writes_until = SequencerTime(WRITES_WITHOUT_DEADLINE_MS);
        let kept = InvalidTransaction { kind: Kind::Long, cause: InvalidCause::Asked, writes_until };
        let ascending: BTreeSet<WritePointer> = invalid.collect();
        ascending.into_iter().for_each(|tx| state.invalid.insert(tx, kept, Vec::new()));
        state.stores.register(&own_bookmark(Unregistered::Tephra.after()), 0);
        state
    }

    /// Advances the state by one event that is durable.
    ///
    /// # Errors
    /// If the event cannot follow the ones before it. The state is then of no further use.
    #[inline]
    pub fn apply(&mut self, event: &Event<IdBytes<'_>>) -> Result<Applied, ApplyError> {
        self.apply_event(event)
    }

    #[inline]
    fn apply_event<Ids>(&mut self, event: &Event<Ids>) -> Result<Applied, ApplyError> {
        match event {
            Event::Begin(begin) => self.begin(begin),
            Event::Commit { tx, .. } => {
                let (open, checkpoints) = match self.end_open("commit", *tx) {
                    Ok(ended) => ended,
                    Err(not_open) => return self.commit_recorded(*tx).ok_or(not_open),
                };
                self.csn.0 += 1;
                self.outcomes.committed(*tx, self.csn);
                self.read_pointer = self.read_pointer.max(checkpoints.last().map_or(*tx, |last| *last));
                Ok(ended(&open))
            }
            Event::Refused { tx } => {
                let open = self.open.get_mut(*tx).ok_or(ApplyError::NotOpen { event: "refusal", tx: *tx })?;
                open.refused = true;
                Ok(Applied::Nothing)
            }
            Event::Aborted { tx } => self.abort(*tx),
            Event::Invalidated { tx, cause } => {
                let (open, checkpoints) = match self.end_open("invalidation", *tx) {
                    Ok(ended) => ended,
                    Err(not_open) => return self.discard_recorded(*tx, *cause).ok_or(not_open),
                };
                let writes_until = match open.deadline {
                    SequencerTime::NEVER => self.time.plus_ms(WRITES_WITHOUT_DEADLINE_MS),
                    deadline => deadline,
                };
                self.invalid.insert(
                    *tx,
                    InvalidTransaction { kind: open.kind, cause: *cause, writes_until },
                    checkpoints,
                );
                Ok(ended(&open))
            }
            Event::Checkpoint { tx, pointer } => self.checkpoint(*tx, *pointer),
            Event::Truncate { tx } => {
                if self.may_truncate(*tx) {
                    self.invalid.remove(*tx);
                }
                Ok(Applied::Nothing)
            }
            Event::TruncateBefore { bound } => {
                self.invalid.remove_before(*bound);
                Ok(Applied::Nothing)
            }
            Event::StoreRegistered { name, at_ms } => {
                self.stores.register(name, *at_ms);
                Ok(Applied::Nothing)
            }
            Event::StoreCleaned { name, bound, at_ms } => {
                self.stores.cleaned(name, *bound, *at_ms);
                self.prune();
                Ok(Applied::Nothing)
            }
            Event::StoreRemoved { name } => {
                self.stores.remove(name);
                self.fork_feeds_if_copied(name);
                self.prune();
                Ok(Applied::Nothing)
            }
            Event::BatchRecorded { tx, version, batch } => self.record(*tx, *version, batch),
            Event::BatchApplied { tx, parts } => {
                self.batch_applied(*tx, *parts);
                Ok(Applied::Nothing)
            }
            Event::BatchAside { tx, is_aside } => {
                self.batch_aside(*tx, *is_aside);
                Ok(Applied::Nothing)
            }
            Event::Finished { first, count } => {
                self.finish(*first, *count);
                Ok(Applied::Nothing)
            }
            Event::Tick { old_end, new_start } => self.tick(*old_end, *new_start),
            Event::Window { end } => {
                self.window_end = self.window_end.max(*end);
                Ok(Applied::Window(self.window_end))
            }
            Event::Reset { floor } => Ok(self.reset(*floor)),
            Event::Start { boot, first, time } => self.start(*boot, *first, *time),
            Event::Stop { next } => {
                self.stopped_at = Some(*next);
                Ok(Applied::Nothing)
            }
        }
    }

    /// Notes the sequencer time that a group carries.
    pub fn set_time(&mut self, time: SequencerTime) {
        self.time = self.time.max(time);
    }

    /// Builds the next snapshot.
    pub fn next_snapshot(&mut self) -> Arc<Snapshot> {
        self.number += 1;
        Arc::new(Snapshot {
            id: SnapshotId { boot: self.boot, number: self.number },
            read_pointer: self.read_pointer,
            csn: self.csn,
            in_progress: self.in_progress.set().clone(),
            invalid: self.invalid.set().clone(),
        })
    }

    /// True if the next snapshot would differ from `snapshot`, which is of the same run.
    pub fn differs_from(&mut self, snapshot: &Snapshot) -> bool {
        (self.read_pointer, self.csn) != (snapshot.read_pointer, snapshot.csn)
            || self.in_progress.set().digest() != snapshot.in_progress.digest()
            || self.invalid.set().version != snapshot.invalid.version
    }

    /// True if the process before stopped cleanly and none has started since.
    pub fn stopped_cleanly(&self) -> bool {
        self.stopped_at.is_some()
    }

    /// A transaction's durable status. For an open transaction, the decided state may have a newer one.
    pub fn status(&self, tx: WritePointer) -> Status {
        if let Some(open) = self.open.get(tx) {
            return if open.refused { Status::Refused } else { Status::Open };
        }
        if self.batch(tx).is_some() {
            return Status::Recorded;
        }
        if let Some(invalid) = self.invalid.get(tx) {
            return Status::Invalid(invalid.cause);
        }
        if let Some(status) = self.outcomes.get(tx) {
            return status;
        }
        match self.invalid.set().contains(tx) {
            true => Status::Invalid(InvalidCause::Unaccounted),
            false => Status::Forgotten,
        }
    }

    /// How many invalid transactions and intervals begin below a pointer.
    pub fn invalid_before(&self, bound: WritePointer) -> u64 {
        self.invalid.count_before(bound)
    }

    /// The metadata of an invalid transaction.
    pub fn invalid_transaction(&self, tx: WritePointer) -> Option<InvalidTransaction> {
        self.invalid.get(tx)
    }

    /// True if this transaction can be truncated by its pointer: it is invalid and its begin was logged.
    ///
    /// Pointers that a crash left unaccounted cannot be. An interval covers the transactions of many clients, and the
    /// client that holds its first pointer would mistake the whole interval for its own transaction.
    pub fn may_truncate(&self, tx: WritePointer) -> bool {
        self.invalid.get(tx).is_some_and(|invalid| invalid.cause != InvalidCause::Unaccounted)
    }

    /// The invalid transactions after this one, ascending. Intervals are in [`Published::invalid`].
    pub fn invalid_after(&self, tx: WritePointer) -> impl Iterator<Item = (WritePointer, InvalidTransaction)> + '_ {
        self.invalid.after(tx)
    }

    /// The invalid pointers and intervals.
    pub fn invalid(&self) -> &InvalidSet {
        self.invalid.set()
    }

    /// Number of invalid transactions and intervals. Checkpoint pointers are not counted.
    pub fn invalid_len(&self) -> u64 {
        self.invalid.transactions() + self.invalid.set().intervals.len() as u64
    }

    /// The first invalid transaction or interval whose client may write after `time`. `time` must not decrease between
    /// calls.
    pub fn first_writing_after(&mut self, time: SequencerTime) -> Option<StillWriting> {
        self.invalid.first_writing_after(time)
    }

    /// The registered stores.
    pub fn stores(&self) -> &Stores {
        &self.stores
    }

    /// The open transactions, in no order.
    pub fn iter_open(&self) -> impl Iterator<Item = OpenTransaction> {
        self.open.iter()
    }

    /// As [`Published::iter_open`], by reference. Neighbours share their fields, so this makes and keeps a copy of each.
    pub fn open(&self) -> impl Iterator<Item = &OpenTransaction> {
        self.open.iter_refs()
    }

    /// Number of open transactions.
    pub fn open_len(&self) -> usize {
        self.open.len()
    }

    /// An open transaction.
    pub fn open_transaction(&self, tx: WritePointer) -> Option<&OpenTransaction> {
        self.open.get_ref(tx)
    }

    /// The checkpoint pointers of an open or invalid transaction, ascending.
    pub fn checkpoints(&self, tx: WritePointer) -> &[WritePointer] {
        self.checkpoints.get(&tx.0).or_else(|| self.invalid.checkpoints(tx)).map_or(&[], Vec::as_slice)
    }

    /// Calls `name` with every open transaction whose deadline has passed, at most 64 ms late.
    pub fn for_each_due(&mut self, now: SequencerTime, name: impl FnMut(&OpenTransaction)) {
        self.open.for_some_due(now, usize::MAX, name);
    }

    /// As [`Published::for_each_due`], but stops after about `count` transactions. The next call names the next ones.
    pub fn for_some_due(&mut self, now: SequencerTime, count: usize, name: impl FnMut(&OpenTransaction)) {
        self.open.for_some_due(now, count, name);
    }

    /// The outcomes that are kept. A clone is cheap.
    pub fn outcomes(&self) -> &Outcomes {
        &self.outcomes
    }

    /// Number of outcomes kept.
    pub fn outcomes_len(&self) -> usize {
        self.outcomes.len()
    }

    /// Greatest finished pointer.
    pub fn read_pointer(&self) -> WritePointer {
        self.read_pointer
    }

    /// Number of the last commit.
    pub fn csn(&self) -> CommitNumber {
        self.csn
    }

    /// The first pointer that may not be issued.
    pub fn window_end(&self) -> WritePointer {
        self.window_end
    }

    /// The ID of the sequencer's current run.
    pub fn boot(&self) -> u64 {
        self.boot
    }

    /// Sequencer time of the last group.
    pub fn time(&self) -> SequencerTime {
        self.time
    }

    /// The smallest pointer that the next run may issue. Any lower pointer may have been issued.
    pub fn first_free(&self) -> WritePointer {
        self.stopped_at.unwrap_or(self.window_end.max(WritePointer(self.named_to)))
    }

    fn begin(&mut self, begin: &Begin) -> Result<Applied, ApplyError> {
        let end = begin.first.0 + u64::from(begin.count);
        // A reset intervened for those below the floor, so they can no longer be ended.
        let first = self.floor.0.clamp(begin.first.0, end);
        self.finish(begin.first, first - begin.first.0);
        let mut tracked = (first..end.min(self.known_to)).map(WritePointer);
        if let Some(ended) = tracked.find(|tx| !self.in_progress.set().contains(*tx)) {
            return Err(ApplyError::Repeated(ended));
        }
        let Begin { kind, deferred, detached, deadline, snapshot, settled, .. } = *begin;
        let (tx, refused, checkpoints) = (WritePointer(first), false, 0);
        let first = OpenTransaction { tx, kind, deferred, detached, refused, checkpoints, deadline, snapshot, settled };
        self.open.insert_range(first, end).map_err(ApplyError::Repeated)?;
        self.named_to = self.named_to.max(end);
        Ok(Applied::Nothing)
    }

    fn abort(&mut self, tx: WritePointer) -> Result<Applied, ApplyError> {
        if self.open.contains(tx) {
            let (open, _) = self.end_open("abort", tx)?;
            self.read_pointer = self.read_pointer.max(tx);
            self.outcomes.aborted(tx);
            return Ok(ended(&open));
        }
        if self.invalid.get(tx).is_some_and(|invalid| invalid.kind == Kind::Short) {
            self.invalid.remove(tx);
            self.outcomes.aborted(tx);
        }
        // Otherwise this is a repeated report of the same rollback, and changes nothing.
        Ok(Applied::Nothing)
    }

    fn checkpoint(&mut self, tx: WritePointer, pointer: WritePointer) -> Result<Applied, ApplyError> {
        if pointer < self.floor {
            // A reset intervened and dropped the transaction.
            self.finish(pointer, 1);
            return Ok(Applied::Nothing);
        }
        if pointer.0 < self.known_to && !self.in_progress.set().contains(pointer) {
            return Err(ApplyError::Repeated(pointer));
        }
        let open = self.open.get_mut(tx).ok_or(ApplyError::NotOpen { event: "checkpoint", tx })?;
        open.checkpoints += 1;
        self.checkpoints.entry(tx.0).or_default().push(pointer);
        self.named_to = self.named_to.max(pointer.0 + 1);
        Ok(Applied::Nothing)
    }

    fn reset(&mut self, floor: WritePointer) -> Applied {
        let dropped: Vec<WritePointer> = self.open.iter().map(|open| open.tx).collect();
        self.open = OpenSet::default();
        self.account_to(floor.0);
        self.in_progress = InProgress::default();
        self.invalid.clear();
        self.checkpoints.clear();
        self.batches.clear(self.time);
        self.feeds.unstage(..);
        self.outcomes.clear();
        self.read_pointer = WritePointer(floor.0.saturating_sub(1)).max(self.read_pointer);
        self.floor = floor;
        Applied::Reset(dropped)
    }

    /// Starts a new run, and excludes every pointer that the previous run may have issued without logging it.
    fn start(&mut self, boot: u64, first: WritePointer, time: SequencerTime) -> Result<Applied, ApplyError> {
        if first < self.first_free() {
            return Err(ApplyError::Backwards { old_end: self.first_free(), new_start: first });
        }
        if self.stopped_at.take().is_none() {
            // A begin with a longer timeout was durable before its client heard of it.
            let timeout_ms = self.terms().map_or(WRITES_WITHOUT_DEADLINE_MS, |terms| terms.timeout_ms);
            self.exclude_unaccounted(time.plus_ms(timeout_ms));
        } else {
            self.account_to(self.named_to);
        }
        self.boot = boot;
        self.number = 0;
        self.jumps.clear();
        self.known_to = first.0;
        self.named_to = first.0;
        // The new run does not inherit the rest of the old pointer window; it logs its own.
        self.window_end = first;
        self.set_time(time);
        self.open.postpone_to(time.plus_ms(SURVIVOR_TIMEOUT_MS_MIN));
        Ok(Applied::Nothing)
    }

    fn exclude_unaccounted(&mut self, writes_until: SequencerTime) {
        self.account_to(self.named_to);
        let further: FxHashSet<WritePointer> =
            self.checkpoints.values().flatten().copied().chain(self.batches.pointers()).collect();
        let is_known = |pointer: &WritePointer| self.open.contains(*pointer) || further.contains(pointer);
        let lost: Vec<WritePointer> = self.in_progress.set().iter().filter(|pointer| !is_known(pointer)).collect();
        let kept = InvalidTransaction { kind: Kind::Long, cause: InvalidCause::Unaccounted, writes_until };
        for tx in lost {
            self.in_progress.end(tx.0);
            self.invalid.insert(tx, kept, Vec::new());
        }
        // No event mentions `[named_to, window_end)`, but any of those pointers may have been issued.
        let (first, end) = (self.named_to.max(self.known_to), self.window_end.0);
        if first < end && self.named_to > 0 {
            self.invalid.add_interval(first, end, writes_until);
        }
    }

    /// Removes a transaction and its checkpoint pointers from the open and in-progress sets, and returns them.
    fn end_open(
        &mut self,
        event: &'static str,
        tx: WritePointer,
    ) -> Result<(OpenTransaction, Vec<WritePointer>), ApplyError> {
        let open = self.open.remove(tx).ok_or(ApplyError::NotOpen { event, tx })?;
        self.account_for(tx.0, tx.0 + 1);
        self.feeds.unstage(tx..=tx);
        if open.checkpoints == 0 {
            return Ok((open, Vec::new()));
        }
        let checkpoints = self.checkpoints.remove(&tx.0).unwrap_or_default();
        for pointer in &checkpoints {
            self.account_for(pointer.0, pointer.0 + 1);
        }
        Ok((open, checkpoints))
    }
}

fn ended(open: &OpenTransaction) -> Applied {
    Applied::Ended { tx: open.tx, snapshot: open.snapshot }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::{self, apply, begin_record, try_apply};

    fn begin(first: u64, count: u32, kind: Kind) -> Event {
        Event::Begin(Begin { kind, ..begin_record(first, count) })
    }

    fn commit(tx: u64) -> Event {
        Event::Commit { tx: WritePointer(tx), stored: Default::default() }
    }

    fn invalidate(tx: u64) -> Event {
        Event::Invalidated { tx: WritePointer(tx), cause: InvalidCause::Asked }
    }

    fn started(first: u64) -> Published {
        harness::started(1024, SequencerTime(0), first, 1_000_000)
    }

    fn excluded(state: &mut Published) -> Vec<u64> {
        let snapshot = state.next_snapshot();
        snapshot.in_progress.iter().map(|p| p.0).filter(|p| *p <= snapshot.read_pointer.0).collect()
    }

    #[test]
    fn pointer_without_a_logged_begin_is_excluded() {
        let mut state = started(100);
        apply(&mut state, begin(103, 1, Kind::Short));
        apply(&mut state, commit(103));
        assert_eq!(excluded(&mut state), [100, 101, 102]);
        apply(&mut state, begin(100, 3, Kind::Short));
        apply(&mut state, commit(101));
        assert_eq!(excluded(&mut state), [100, 102]);
    }

    #[test]
    fn pointers_skipped_by_a_tick_are_not_in_progress() {
        let mut state = started(100);
        apply(&mut state, begin(100, 2, Kind::Short));
        apply(&mut state, Event::Tick { old_end: WritePointer(102), new_start: WritePointer(5_000) });
        apply(&mut state, begin(5_000, 2, Kind::Short));
        apply(&mut state, Event::Tick { old_end: WritePointer(5_002), new_start: WritePointer(9_000) });
        apply(&mut state, commit(5_001));
        assert_eq!(excluded(&mut state), [100, 101, 5_000]);
        apply(&mut state, Event::Finished { first: WritePointer(9_000), count: 500 });
        assert_eq!(excluded(&mut state), [100, 101, 5_000]);
        assert_eq!(state.read_pointer(), WritePointer(9_499));
    }

    #[test]
    fn tick_overlapping_a_pending_tick_is_rejected() {
        let mut state = started(10);
        let tick =
            |old_end, new_start| Event::Tick { old_end: WritePointer(old_end), new_start: WritePointer(new_start) };
        assert_eq!(try_apply(&mut state, tick(20, 58)), Ok(Applied::Nothing));
        let (old_end, new_start) = (WritePointer(57), WritePointer(60));
        assert_eq!(try_apply(&mut state, tick(57, 60)), Err(ApplyError::Backwards { old_end, new_start }));
        assert_eq!(try_apply(&mut state, tick(58, 60)), Ok(Applied::Nothing));
        assert_eq!(Published::load_image(&state.save_image(), 16).unwrap().save_image(), state.save_image());
    }

    #[test]
    fn abort_clears_an_invalid_short_but_not_a_long() {
        let mut state = started(100);
        apply(&mut state, begin(100, 1, Kind::Short));
        apply(&mut state, begin(101, 1, Kind::Long));
        for tx in [100, 101] {
            apply(&mut state, invalidate(tx));
        }
        assert_eq!(state.read_pointer(), WritePointer(0), "invalidating moves no read pointer");
        assert_eq!(state.invalid().len(), 2);
        for tx in [100, 101] {
            apply(&mut state, Event::Aborted { tx: WritePointer(tx) });
        }
        assert_eq!(state.status(WritePointer(100)), Status::Aborted);
        assert_eq!(state.status(WritePointer(101)), Status::Invalid(InvalidCause::Asked));
        assert_eq!(excluded(&mut state), []);
    }

    #[test]
    fn a_crash_excludes_exactly_what_was_left_unaccounted() {
        let mut state = started(100);
        apply(&mut state, begin(100, 1, Kind::Short));
        apply(&mut state, begin(103, 2, Kind::Short));
        apply(&mut state, commit(103));
        apply(&mut state, Event::Start { boot: 8, first: WritePointer(1_000_000), time: SequencerTime(50) });
        let invalid: Vec<u64> = state.invalid().pointers.iter().map(|p| p.0).collect();
        assert_eq!(invalid, [101, 102], "handed out, and no begin of theirs was durable");
        assert_eq!(state.invalid().intervals, [(105, 1_000_000)]);
        assert_eq!(state.status(WritePointer(500)), Status::Invalid(InvalidCause::Unaccounted));
        assert_eq!(state.status(WritePointer(103)), Status::Committed(CommitNumber(1)));
        assert_eq!(excluded(&mut state), [100], "104 is above the read pointer");
        assert_eq!(state.open_len(), 2, "open transactions survive");
        assert!(state.open().all(|open| open.deadline.0 >= 50 + SURVIVOR_TIMEOUT_MS_MIN));
    }

    #[test]
    fn a_clean_stop_leaves_nothing_unaccounted() {
        let mut state = started(100);
        apply(&mut state, begin(100, 1, Kind::Short));
        apply(&mut state, Event::Stop { next: WritePointer(101) });
        apply(&mut state, Event::Start { boot: 8, first: WritePointer(200), time: SequencerTime(0) });
        assert!(state.invalid().is_empty());
        apply(&mut state, begin(200, 1, Kind::Short));
        apply(&mut state, commit(200));
        assert_eq!(excluded(&mut state), [100]);
        apply(&mut state, commit(100));
        assert_eq!(excluded(&mut state), []);
    }

    fn checkpoint(tx: u64, pointer: u64) -> Event {
        Event::Checkpoint { tx: WritePointer(tx), pointer: WritePointer(pointer) }
    }

    #[test]
    fn a_transaction_ends_with_all_of_its_pointers() {
        let mut state = started(100);
        apply(&mut state, begin(100, 4, Kind::Short));
        for (tx, pointer) in [(100, 104), (101, 105), (100, 106), (102, 107)] {
            apply(&mut state, checkpoint(tx, pointer));
        }
        apply(&mut state, commit(103));
        apply(&mut state, commit(100));
        assert_eq!(state.read_pointer(), WritePointer(106), "the last of its pointers");
        assert_eq!(excluded(&mut state), [101, 102, 105]);
        apply(&mut state, invalidate(101));
        let invalid: Vec<u64> = state.invalid().pointers.iter().map(|p| p.0).collect();
        assert_eq!(invalid, [101, 105]);
        apply(&mut state, Event::Aborted { tx: WritePointer(101) });
        assert!(state.invalid().is_empty(), "a clean rollback cleans all of them");
        apply(&mut state, Event::Aborted { tx: WritePointer(102) });
        assert_eq!(excluded(&mut state), []);
        assert!(state.checkpoints.is_empty());
        assert_eq!(
            try_apply(&mut state, checkpoint(100, 108)),
            Err(ApplyError::NotOpen { event: "checkpoint", tx: WritePointer(100) })
        );
    }

    #[test]
    fn checkpoints_survive_a_crash() {
        let mut state = started(100);
        apply(&mut state, begin(100, 1, Kind::Short));
        apply(&mut state, checkpoint(100, 103));
        apply(&mut state, Event::Start { boot: 8, first: WritePointer(1_000_000), time: SequencerTime(50) });
        let invalid: Vec<u64> = state.invalid().pointers.iter().map(|p| p.0).collect();
        assert_eq!(invalid, [101, 102], "103 is known");
        apply(&mut state, commit(100));
        let snapshot = state.next_snapshot();
        assert!(snapshot.is_visible(WritePointer(100)) && snapshot.is_visible(WritePointer(103)));
    }

    #[test]
    fn truncation_forgets_whole_transactions_and_cuts_intervals() {
        let mut state = started(100);
        apply(&mut state, begin(100, 6, Kind::Short));
        apply(&mut state, checkpoint(101, 106));
        for tx in 100..104 {
            apply(&mut state, invalidate(tx));
        }
        let truncate = |tx| Event::Truncate { tx: WritePointer(tx) };
        for (tx, left) in [(100, 4), (106, 4), (104, 4), (101, 2), (101, 2)] {
            apply(&mut state, truncate(tx));
            assert_eq!(state.invalid().len(), left, "after {tx}");
        }
        assert_eq!(state.status(WritePointer(100)), Status::Forgotten);
        apply(&mut state, Event::TruncateBefore { bound: WritePointer(103) });
        assert_eq!(state.invalid().pointers.iter().map(|p| p.0).collect::<Vec<_>>(), [103]);
        apply(&mut state, Event::Start { boot: 8, first: WritePointer(1_000_000), time: SequencerTime(0) });
        assert_eq!(state.invalid().intervals, [(107, 1_000_000)]);
        apply(&mut state, Event::TruncateBefore { bound: WritePointer(500_000) });
        assert_eq!(state.invalid().intervals, [(500_000, 1_000_000)]);
        apply(&mut state, truncate(500_000));
        assert_eq!(state.invalid().intervals, [(500_000, 1_000_000)], "one client cannot truncate an interval");
        apply(&mut state, Event::TruncateBefore { bound: WritePointer(1_000_000) });
        assert!(state.invalid().is_empty());
        assert_eq!(state.open_len(), 2, "open transactions are unaffected");
    }

    #[test]
    fn unaccounted_pointers_cannot_be_truncated_singly() {
        let mut state = started(100);
        apply(&mut state, begin(102, 1, Kind::Short));
        apply(&mut state, commit(102));
        apply(&mut state, Event::Start { boot: 8, first: WritePointer(1_000_000), time: SequencerTime(0) });
        // 100 and 101 were issued, 103 may have been: a client holds it, and has rolled its own writes back.
        for tx in [100, 101, 103, 104] {
            assert!(!state.may_truncate(WritePointer(tx)));
            apply(&mut state, Event::Truncate { tx: WritePointer(tx) });
            assert_eq!(state.status(WritePointer(tx)), Status::Invalid(InvalidCause::Unaccounted));
        }
        assert_eq!(state.invalid_len(), 3);
    }

    #[test]
    fn reset_drops_open_and_invalid_transactions() {
        let mut state = started(100);
        apply(&mut state, begin(100, 3, Kind::Short));
        apply(&mut state, invalidate(100));
        let applied = apply(&mut state, Event::Reset { floor: WritePointer(110) });
        let Applied::Reset(mut dropped) = applied else { panic!("{applied:?}") };
        dropped.sort();
        assert_eq!(dropped, [101, 102].map(WritePointer));
        // A begin in flight: its pointer was taken before the reset, and its event comes after.
        apply(&mut state, begin(105, 1, Kind::Short));
        assert_eq!((state.open_len(), state.invalid().len()), (0, 0));
        assert_eq!(excluded(&mut state), []);
        assert_eq!(state.read_pointer(), WritePointer(109));
        assert_eq!(
            try_apply(&mut state, commit(101)),
            Err(ApplyError::NotOpen { event: "commit", tx: WritePointer(101) })
        );
    }

    #[test]
    fn inconsistent_events_are_rejected() {
        let mut state = started(100);
        apply(&mut state, begin(100, 1, Kind::Short));
        assert_eq!(try_apply(&mut state, begin(100, 1, Kind::Short)), Err(ApplyError::Repeated(WritePointer(100))));
        apply(&mut state, commit(100));
        assert_eq!(try_apply(&mut state, begin(100, 1, Kind::Short)), Err(ApplyError::Repeated(WritePointer(100))));
        let back = Event::Start { boot: 9, first: WritePointer(150), time: SequencerTime(0) };
        assert!(matches!(try_apply(&mut state, back), Err(ApplyError::Backwards { .. })));
    }
}
