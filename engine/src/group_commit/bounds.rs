//! The limits of garbage collection: the visibility bound, the short bound and the clean bound.
//!
//! **Visibility bound**: every pointer at or below it is settled in every reader's snapshot. It is the minimum over
//! three kinds of reader:
//! - An open transaction, whose begin event carries the settled pointer of its snapshot.
//! - An unpublished begin, which uses the current snapshot or one that is not reclaimed yet.
//! - A reader without a transaction. The sequencer does not know these, so it assumes the snapshot that was newest one
//!   maximum snapshot age ago. The snapshots of earlier runs may be read for as long. So for that time after a start, the
//!   bound has only the few samples that those runs have logged (`earlier_samples.rs`).
//!
//! **Short bound**: the same with an age of one second, or with the snapshot age if that was chosen. The stores of
//! feeds overwrite rows up to this bound, and refuse the readers that it has passed. So a wrong clock can fail a read,
//! but cannot falsify one, and a much smaller margin for clocks is enough. A reader that needs longer can hold this
//! bound (`short_holds.rs`).
//!
//! A member that is forced to continue alone takes the stores back to the last commit that its own log marks as
//! committed, which is impossible once they have overwritten beyond that commit. So the short bound also waits until
//! all voters have that mark. A member writes its commit index only together with an entry, so a sample counts once all
//! voters have an entry that was proposed after it. An idle leader proposes none for this purpose: the next renewal of
//! the pointer window serves. The short bound is never below the visibility bound, which limits this wait.
//!
//! **Clean bound**: no client can write under a pointer at or below it any more. All those transactions have ended, and
//! the invalid ones are past their deadline plus a delay for writes in transit.
//!
//! The visibility bound and the clean bound stay below a committed batch as long as an applier may still repeat its
//! writes. No batch writes to the store of a feed, so the short bound does not wait for appliers.
//!
//! If an earlier run allowed a greater snapshot age or write delay, its [terms](Terms) hold until its clients are past them.

use std::collections::VecDeque;
use std::time::Duration;

use seriatim_core::event::Event;
use seriatim_core::{
    BOOKMARKS_MAX, Full, InvalidTransaction, Published, Publisher, RegisteredStore, STORES_MAX, SequencerTime,
    Snapshot, StartSample, StillWriting, StoreName, Terms, Ticket, WritePointer,
};
use seriatim_wal::Storage;
use seriatim_wire::{CleanBound, CleanHolder, PruneReport, StoreRefusal};

use super::GroupCommit;
use super::earlier_samples::EarlierSamples;
use super::short_holds::{Mark, ShortHolds};
use crate::clock::Now;
use crate::decide::Due;
use crate::options::{Options, SNAPSHOT_AGE_MS_DEFAULT};
use crate::transaction_info::describe_open;

/// Interval at which the settled pointer is sampled.
const SAMPLE_EVERY: Duration = Duration::from_millis(250);
/// Margin added to the maximum snapshot age, for clock drift.
const AGE_MARGIN: Duration = Duration::from_secs(1);
/// The age of the short bound, unless the snapshot age was chosen.
const SHORT_AGE_MS_DEFAULT: u32 = 1_000;
/// Margin added to the age of the short bound. It is small because appliers keep the later entries in memory.
const SHORT_AGE_MARGIN: Duration = Duration::from_millis(100);
/// With more open transactions than this, a scan takes about a millisecond and runs at most four times a second.
const OPEN_SCAN_MAX: usize = 1 << 16;

/// The state of cleaning at one moment.
pub(crate) struct CleaningSample {
    /// Where the bounds end up if nothing holds them.
    pub newest: WritePointer,
    pub clean: WritePointer,
    pub visible: Option<WritePointer>,
    /// For how long the short bound has been below a finished transaction. Sampled together with `visible`.
    pub short_lag: Option<Duration>,
    pub write_delay_ms: u64,
    pub snapshot_age_ms: u64,
    pub invalid: u64,
    pub stores: Vec<(StoreName, RegisteredStore)>,
}

/// How long this server's clients may go on reading and writing.
#[derive(Clone, Copy)]
pub(super) struct Delays {
    /// Maximum age of a snapshot that is read without a transaction.
    pub age_ms: u32,
    /// Offset from the deadline of an invalid transaction to the last moment at which its writes can reach a store.
    pub write_ms: i64,
    /// The same offset from the end of an applier's lease.
    pub apply_ms: i64,
}

impl Delays {
    pub fn new(options: &Options) -> Delays {
        let delay_ms = i64::try_from(options.write_delay_ms).unwrap_or(i64::MAX);
        Delays { age_ms: options.snapshot_age_ms, write_ms: delay_ms, apply_ms: delay_ms }
    }
}

/// The newest snapshot and the log at one moment.
#[derive(Clone, Copy)]
struct Sample {
    at: Duration,
    settled: WritePointer,
    read_pointer: WritePointer,
    /// The index of the last entry in the replicated log.
    last_index: u64,
}

/// The result of one scan of the open transactions.
#[derive(Clone, Copy)]
struct Scan {
    at: Duration,
    /// The pointer that is settled for every open transaction and every unpublished begin.
    settled_for_known: WritePointer,
    /// The visibility bound.
    visible: WritePointer,
}

/// The state from which one run computes the bounds.
pub(super) struct Bounds {
    delays: Delays,
    /// The maximum snapshot age plus the margin.
    age: Duration,
    /// What earlier runs allowed, until it lapses.
    earlier: Option<Terms>,
    /// The time of this run's first sample.
    started: Option<Duration>,
    /// Oldest first. Of those older than `age`, only the newest is kept.
    samples: VecDeque<Sample>,
    earlier_samples: EarlierSamples,
    last_scan: Option<Scan>,
    /// The highest short bound so far. A member that becomes a voter while it lags must not take the bound back.
    short: WritePointer,
    short_holds: ShortHolds,
    hold_mark: Mark,
    /// The highest clean bound issued. It starts at the highest one that a store has acknowledged.
    issued: WritePointer,
    /// The names whose registration is not published yet, each with the ticket of its first request.
    registering: Vec<(Ticket, StoreName)>,
}

impl Bounds {
    pub fn new(delays: Delays, published: &Published) -> Bounds {
        Bounds {
            delays,
            age: Duration::from_millis(u64::from(delays.age_ms)) + AGE_MARGIN,
            earlier: published.earlier_terms().map(|(_, terms)| terms).reduce(Terms::max),
            started: None,
            samples: VecDeque::new(),
            earlier_samples: EarlierSamples::new(published),
            last_scan: None,
            short: WritePointer(0),
            short_holds: ShortHolds::default(),
            hold_mark: Mark::new(published),
            issued: published.stores().iter().map(|(_, store)| store.bound).max().unwrap_or_default(),
            registering: Vec::new(),
        }
    }

    #[inline]
    pub fn is_sample_due(&self, now: Duration) -> bool {
        self.samples.back().is_none_or(|last| now.saturating_sub(last.at) >= SAMPLE_EVERY)
    }

    /// Samples the newest snapshot, and the index of the last entry in the replicated log. Returns the events that pass
    /// a run's first sample on to later runs.
    #[cold]
    pub fn sample(&mut self, now: Now, newest: &Snapshot, last_index: u64) -> Vec<Event> {
        let is_first = self.started.is_none();
        let settled = newest.settled();
        self.note(Sample { at: now.monotonic, settled, read_pointer: newest.read_pointer, last_index });
        if !is_first {
            return Vec::new();
        }
        self.earlier_samples.pass_on(StartSample { time: now.sequencer, settled }, self.age, now.wall_ms)
    }

    fn note(&mut self, sample: Sample) {
        debug_assert!(self.samples.back().is_none_or(|last| last.at <= sample.at), "samples are out of order");
        self.started.get_or_insert(sample.at);
        self.samples.push_back(sample);
        while self.samples.get(1).is_some_and(|second| second.at + self.age <= sample.at) {
            self.samples.pop_front();
        }
    }

    /// Whether a snapshot of an earlier run may be read for longer than this run allows.
    fn has_earlier_readers(&self, now: Duration) -> bool {
        let age = |earlier: Terms| Duration::from_millis(earlier.snapshot_age_ms) + AGE_MARGIN;
        self.earlier.is_some_and(|earlier| self.started.is_none_or(|started| now < started + age(earlier)))
    }

    /// One of this run's delays, or that of an earlier run if it is longer.
    fn delay_ms(&self, own_ms: i64) -> i64 {
        self.earlier.map_or(own_ms, |earlier| own_ms.max(earlier.write_delay_ms.cast_signed()))
    }

    /// Writes that were sent until this time have arrived.
    fn arrived(&self, own_delay_ms: i64, now: Now) -> SequencerTime {
        SequencerTime(now.sequencer.0.saturating_add_signed(-self.delay_ms(own_delay_ms)))
    }

    /// The pointer that is settled in every snapshot that may still be read without a transaction.
    fn settled_for_unknown(&self, now: Duration) -> WritePointer {
        if self.has_earlier_readers(now) {
            return WritePointer(0);
        }
        let uptime = self.started.map_or(Duration::ZERO, |started| now.saturating_sub(started));
        let in_earlier_runs = self.earlier_samples.settled(self.age, uptime);
        self.last_settled(now, |sample| sample.at + self.age <= now).max(in_earlier_runs)
    }

    /// The settled pointer of the newest sample that qualifies. If a sample qualifies, all older ones must too.
    fn last_settled(&self, now: Duration, qualifies: impl FnMut(&Sample) -> bool) -> WritePointer {
        if self.has_earlier_readers(now) {
            return WritePointer(0);
        }
        let last = self.samples.partition_point(qualifies).checked_sub(1);
        last.map_or(WritePointer(0), |last| self.samples[last].settled)
    }

    /// Scans the open transactions, unless the last scan is recent enough. Tickets below `released_to` are published.
    fn scan(&mut self, published: &Published, publisher: &mut Publisher, released_to: u64, now: Now) -> Scan {
        let at = now.monotonic;
        if let Some(last) = self.last_scan
            && (last.at == at || (published.open_len() > OPEN_SCAN_MAX && at.saturating_sub(last.at) < SAMPLE_EVERY))
        {
            return last;
        }
        let begun = publisher.settled_floor(released_to.checked_sub(1).map(Ticket));
        let settled_for_known = published.iter_open().map(|open| open.settled).fold(begun, Ord::min);
        let settled_for_all = settled_for_known.min(self.settled_for_unknown(at));
        let visible = self.late_appliers(published, now).map_or(settled_for_all, |(late, _)| late.min(settled_for_all));
        let before = self.last_scan.map_or(WritePointer(0), |last| last.visible);
        assert!(visible >= before, "the visibility bound went back from {before} to {visible}");
        *self.last_scan.insert(Scan { at, settled_for_known, visible })
    }

    /// The short bound for an age up to the snapshot age. `slowest_voter` is the index of the last entry that all
    /// voters have, or `None` if this server has the only vote.
    fn short(&mut self, scan: Scan, age: Duration, slowest_voter: Option<u64>, now: Duration) -> WritePointer {
        let settled_for_unknown = self.last_settled(now, |sample| {
            let is_old_enough = sample.at + age + SHORT_AGE_MARGIN <= now;
            let is_marked_as_committed = slowest_voter.is_none_or(|index| index > sample.last_index);
            is_old_enough && is_marked_as_committed
        });
        let lowest_hold = self.short_holds.lowest(now).unwrap_or(WritePointer::MAX);
        let held = if self.has_earlier_holds(now) { WritePointer(0) } else { lowest_hold };
        let settled_for_all = scan.settled_for_known.min(settled_for_unknown).min(held);
        self.short = self.short.max(settled_for_all).max(scan.visible);
        self.short
    }

    /// Whether a hold that an earlier run has granted may still last.
    fn has_earlier_holds(&self, now: Duration) -> bool {
        self.hold_mark.is_inherited && self.started.is_none_or(|started| now < started + self.age)
    }

    /// Makes the log say whether holds of the short bound are in use. Returns the ticket of the last such event.
    pub fn update_hold_mark(&mut self, publisher: &mut Publisher, now: Now) -> Option<Ticket> {
        let is_needed = now.monotonic < self.hold_mark.needed_until || self.has_earlier_holds(now.monotonic);
        self.hold_mark.update(is_needed, publisher, now.wall_ms)
    }

    /// For how long a transaction above `bound` has been finished, as far as the samples reach back.
    fn lag(&self, bound: WritePointer, now: Duration) -> Duration {
        let first_above = self.samples.partition_point(|sample| sample.read_pointer <= bound);
        self.samples.get(first_above).map_or(Duration::ZERO, |sample| now.saturating_sub(sample.at))
    }

    /// The clean bound, and the transaction that holds it back.
    fn clean(&self, published: &mut Published, snapshot: &Snapshot, now: Now) -> (WritePointer, Option<Holder>) {
        let settled = snapshot.settled();
        let in_progress = (settled < snapshot.read_pointer).then(|| WritePointer(settled.0 + 1));
        let writing = published.first_writing_after(self.arrived(self.delays.write_ms, now));
        let (clean, holder) = match (writing, in_progress) {
            (Some(writing), _) if writing.tx <= settled => {
                (WritePointer(writing.tx.0 - 1), Some(Holder::Writing(writing)))
            }
            (_, Some(tx)) => (settled, Some(Holder::InProgress(tx))),
            (_, None) => (settled, None),
        };
        match self.late_appliers(published, now) {
            Some((late, until)) if late < clean => (late, Some(Holder::Applying(WritePointer(late.0 + 1), until))),
            _ => (clean, holder),
        }
    }

    /// The clean bound, up to which a store may then report.
    fn issue_clean(&mut self, published: &mut Published, snapshot: &Snapshot, now: Now) -> WritePointer {
        let (clean, _) = self.clean(published, snapshot, now);
        self.issued = self.issued.max(clean);
        clean
    }

    pub fn issued(&self) -> WritePointer {
        self.issued
    }

    /// The pointer just below the first committed batch that an applier may still write, and when that applier's lease
    /// ends.
    fn late_appliers(&self, published: &Published, now: Now) -> Option<(WritePointer, SequencerTime)> {
        let past = self.arrived(self.delays.apply_ms, now);
        published.first_applied_after(past).map(|(first, until)| (WritePointer(first.0 - 1), until))
    }

    /// Time until the writes that are sent until `until` have arrived.
    fn remaining_ms(&self, until: SequencerTime, own_delay_ms: i64, now: Now) -> u64 {
        until.0.saturating_add_signed(self.delay_ms(own_delay_ms)).saturating_sub(now.sequencer.0)
    }

    /// The write delay and the snapshot age in force, those of earlier runs included.
    fn longest_delays_ms(&self) -> (u64, u64) {
        let age_ms = self.earlier.unwrap_or_default().snapshot_age_ms.max(self.delays.age_ms.into());
        (self.delay_ms(self.delays.write_ms).max(0).cast_unsigned(), age_ms)
    }

    /// Forgets the terms of the runs before pointer `first` once none of their clients can read or write any more, and
    /// returns the events that record it.
    pub fn drop_lapsed_terms(
        &mut self,
        published: &mut Published,
        snapshot: &Snapshot,
        first: WritePointer,
        now: Now,
    ) -> Vec<Event> {
        if self.earlier.is_none() || self.has_earlier_readers(now.monotonic) {
            return Vec::new();
        }
        let writing = published.first_writing_after(self.arrived(self.delays.write_ms, now));
        let applying = self.late_appliers(published, now).map(|(late, _)| late);
        let open = published.iter_open().map(|open| open.tx).min();
        let writers = [writing.map(|writing| writing.tx), applying, open, snapshot.in_progress.first()];
        if writers.into_iter().flatten().any(|tx| tx < first) {
            return Vec::new();
        }
        self.earlier = None;
        published.earlier_terms().map(|(name, _)| Event::StoreRemoved { name: name.clone() }).collect()
    }

    /// The number of other bookmarks, or of other stores, whose registration is not published yet.
    fn registering_beside(&mut self, name: &StoreName, released_to: u64) -> usize {
        self.registering.retain(|(ticket, _)| ticket.0 >= released_to);
        let is_bookmark = |name: &StoreName| name.bookmark_text().is_some();
        self.registering.iter().filter(|(_, other)| other != name && is_bookmark(other) == is_bookmark(name)).count()
    }

    fn note_registration(&mut self, ticket: Ticket, name: StoreName) {
        if self.registering.iter().all(|(_, other)| *other != name) {
            self.registering.push((ticket, name));
        }
    }

    /// For an injected bug.
    pub fn forge_visible(&mut self, bound: WritePointer, now: Now) {
        self.last_scan = Some(Scan { at: now.monotonic, settled_for_known: bound, visible: bound });
    }
}

impl<S: Storage> GroupCommit<S> {
    /// Maximum age of a snapshot that is read without a transaction.
    pub fn snapshot_age_ms(&self) -> u32 {
        self.settings.delays.age_ms
    }

    /// The visibility bound. It never decreases during a run.
    pub fn visibility_bound(&mut self, now: Now) -> WritePointer {
        self.scan_readers(now).visible
    }

    /// The short bound. With unchanged settings it never decreases during a run.
    pub fn short_bound(&mut self, now: Now) -> WritePointer {
        let scan = self.scan_readers(now);
        let age = self.short_age();
        self.run.bounds.short(scan, age, self.log.last_index_of_slowest_voter(), now.monotonic)
    }

    /// Holds the short bound at a pointer for the snapshot age, but at most until this run ends. Without a pointer,
    /// ends the hold with this ID. Returns the short bound.
    pub(crate) fn hold_short_bound(&mut self, id: u64, at: Option<WritePointer>, now: Now) -> WritePointer {
        let bounds = &mut self.run.bounds;
        match at {
            Some(at) => bounds.short_holds.hold(id, at, now.monotonic + bounds.age),
            None => bounds.short_holds.end(id),
        }
        self.short_bound(now)
    }

    /// Makes later runs respect a hold that begins now. Returns the ticket for which the hold's answer has to wait.
    pub(super) fn secure_short_hold(&mut self, now: Now) -> Option<Ticket> {
        self.run.bounds.hold_mark.needed_until = now.monotonic + self.run.bounds.age;
        if !self.is_open() {
            return None;
        }
        let ticket = self.run.bounds.update_hold_mark(&mut self.run.publisher, now);
        ticket.filter(|ticket| !self.is_released(*ticket))
    }

    /// The age of the short bound, which is at most the snapshot age. An operator who sets that age expects
    /// versions for that long.
    fn short_age(&self) -> Duration {
        let snapshot_age_ms = self.snapshot_age_ms();
        let is_default = snapshot_age_ms == SNAPSHOT_AGE_MS_DEFAULT;
        let default_ms = if is_default { SHORT_AGE_MS_DEFAULT } else { snapshot_age_ms };
        let age_ms = self.settings.feeds.short_age_ms.unwrap_or(default_ms);
        Duration::from_millis(age_ms.min(snapshot_age_ms).into())
    }

    fn scan_readers(&mut self, now: Now) -> Scan {
        self.run.bounds.scan(&self.published, &mut self.run.publisher, self.run.writer.released_to(), now)
    }

    /// The state of cleaning, for metrics. Issues no bound. Finding the visibility bound scans the open transactions.
    pub(crate) fn cleaning_sample(&mut self, with_visible: bool, now: Now) -> CleaningSample {
        let (write_delay_ms, snapshot_age_ms) = self.run.bounds.longest_delays_ms();
        let short = with_visible.then(|| self.short_bound(now));
        CleaningSample {
            newest: self.published.read_pointer(),
            clean: self.run.bounds.clean(&mut self.published, self.run.snapshots.newest(), now).0,
            visible: with_visible.then(|| self.visibility_bound(now)),
            short_lag: short.map(|short| self.run.bounds.lag(short, now.monotonic)),
            write_delay_ms,
            snapshot_age_ms,
            invalid: self.published.invalid().len(),
            stores: self.run.stores_and_holds(&self.published),
        }
    }

    /// The clean bound and the visibility bound, for a store that is about to clean.
    pub fn clean_bounds(&mut self, now: Now) -> CleanBound {
        let clean = self.run.bounds.issue_clean(&mut self.published, self.run.snapshots.newest(), now);
        CleanBound { clean, visible: self.visibility_bound(now) }
    }

    /// The bookmarks and the registered stores, in the order of their names.
    pub fn registry(&self) -> Vec<(StoreName, RegisteredStore)> {
        let stores = self.published.stores();
        stores
            .bookmarks()
            .filter(|(name, _)| !name.is_reserved())
            .chain(stores.iter())
            .map(|(name, store)| (name.clone(), *store))
            .collect()
    }

    /// Registers a store or creates a bookmark; false if it is registered already.
    pub fn register_store(&mut self, name: StoreName, now: Now) -> Result<Due<Result<bool, StoreRefusal>>, Full> {
        if name.is_reserved() {
            return Ok(Due::now(Err(StoreRefusal::Unknown)));
        }
        let published = &self.published;
        if published.stores().get(name.as_str()).is_some() {
            return Ok(Due::now(Ok(false)));
        }
        let (stores, is_bookmark) = (published.stores(), name.bookmark_text().is_some());
        let (len, max) =
            if is_bookmark { (stores.bookmarks().len(), BOOKMARKS_MAX) } else { (stores.len(), STORES_MAX) };
        if len + self.run.bounds.registering_beside(&name, self.run.writer.released_to()) >= max {
            return Ok(Due::now(Err(StoreRefusal::TooMany { max: max as u64 })));
        }
        self.run.prepare_registration(&self.published, &name, self.settings.trusts_all_writers, now)?;
        let ticket = self.push(Event::StoreRegistered { name: name.clone(), at_ms: now.wall_ms })?;
        self.run.bounds.note_registration(ticket, name);
        Ok(Due::after(ticket, Ok(true)))
    }

    /// Unregisters a store, after its bookmarks, or releases a hold; false if there is neither.
    pub fn remove_store(&mut self, name: StoreName, now: Now) -> Result<Due<bool>, Full> {
        if self.published().stores().get(name.as_str()).is_none() || name.is_reserved() {
            return self
                .run
                .release_hold(&self.published, &name, now)
                .map(|ticket| Due::after(ticket, ticket.is_some()));
        }
        self.run.release_cleared(&self.published, now);
        for name in self.published.stores().bookmarks_of(&name) {
            self.run.publisher.push(Event::StoreRemoved { name: name.clone() })?;
        }
        let alias = Some(name.alias_bookmark()).filter(|alias| self.published.stores().get(alias.as_str()).is_some());
        let ticket = self.push(Event::StoreRemoved { name })?;
        // Without its bookmark the store would stand for all plain writers, so the bookmark goes last. If the ring is full, it
        // stays behind, which does no harm.
        let last = alias.and_then(|name| self.push(Event::StoreRemoved { name }).ok());
        Ok(Due::after(last.unwrap_or(ticket), true))
    }

    /// Records that a store has cleaned up to `bound`. Invalid transactions that every store has cleaned are then
    /// forgotten. A bookmark may be raised to any pointer.
    pub fn store_cleaned(
        &mut self,
        name: StoreName,
        bound: WritePointer,
        now: Now,
    ) -> Result<Due<Result<(), StoreRefusal>>, Full> {
        let published = &self.published;
        let (name, run) = name.split_run().unwrap_or((name, published.boot()));
        if run != published.boot() {
            return Ok(Due::now(Err(StoreRefusal::NotHandedOut { bound, greatest: WritePointer(0) })));
        }
        if published.stores().get(name.as_str()).is_none() || name.is_reserved() {
            return Ok(Due::now(Err(StoreRefusal::Unknown)));
        }
        let greatest = if name.bookmark_text().is_some() { WritePointer::MAX } else { self.run.bounds.issued() };
        if bound > greatest {
            return Ok(Due::now(Err(StoreRefusal::NotHandedOut { bound, greatest })));
        }
        self.run.release_cleared(&self.published, now);
        Ok(Due::after(self.push(Event::StoreCleaned { name, bound, at_ms: now.wall_ms })?, Ok(())))
    }

    /// Reports why the invalid set does not shrink.
    pub fn prune_report(&mut self, now: Now) -> PruneReport {
        let (bounds, delays) = (self.clean_bounds(now), self.settings.delays);
        let (_, holder) = self.run.bounds.clean(&mut self.published, self.run.snapshots.newest(), now);
        let holder = match holder {
            None => CleanHolder::Nothing,
            Some(Holder::InProgress(tx)) => match self.core().view(tx) {
                Some(open) => CleanHolder::Open(Box::new(describe_open(&open, self.core(), now))),
                None => match self.published().batch_with(tx) {
                    Some(batch) => CleanHolder::Recorded(batch),
                    None => CleanHolder::Deciding(tx),
                },
            },
            Some(Holder::Writing(StillWriting { tx, kept: InvalidTransaction { kind, cause, writes_until } })) => {
                CleanHolder::Writing {
                    tx,
                    kind,
                    cause,
                    remaining_ms: self.run.bounds.remaining_ms(writes_until, delays.write_ms, now),
                }
            }
            Some(Holder::Applying(tx, until)) => {
                CleanHolder::Applying { tx, remaining_ms: self.run.bounds.remaining_ms(until, delays.apply_ms, now) }
            }
        };
        PruneReport {
            bounds,
            invalid: self.published.invalid_len(),
            holder,
            stores: self.run.stores_and_holds(&self.published),
        }
    }
}

/// The transaction that holds the clean bound back.
enum Holder {
    /// It has not ended.
    InProgress(WritePointer),
    /// It is invalid, and its client may still write.
    Writing(StillWriting),
    /// It is a committed batch, and an applier may write it until this time.
    Applying(WritePointer, SequencerTime),
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A sample at a time when no transaction is open.
    fn sample(secs: u64, settled: u64) -> Sample {
        let settled = WritePointer(settled);
        Sample { at: Duration::from_secs(secs), settled, read_pointer: settled, last_index: 0 }
    }

    #[test]
    fn lag_counts_from_the_first_sample_above_the_bound() {
        let mut bounds = Bounds::new(Delays::new(&Options::default()), &Published::new(1));
        for (secs, settled) in [(0, 10), (30, 10), (31, 20), (32, 30)] {
            bounds.note(sample(secs, settled));
        }
        let lags = [0, 10, 20, 30].map(|bound| bounds.lag(WritePointer(bound), Duration::from_secs(33)).as_secs());
        assert_eq!(lags, [33, 2, 1, 0]);
    }

    /// Snapshots of the previous leader may still be in use, and that leader has logged no sample.
    #[test]
    fn failover_holds_the_bound_at_0_for_one_snapshot_age() {
        let secs = Duration::from_secs;
        let (mut published, name) = (Published::new(1), StoreName::new("a").unwrap());
        let delays = Delays::new(&Options { snapshot_age_ms: 60_000, ..Options::default() });
        let mut bounds = Bounds::new(delays, &published);
        bounds.note(sample(0, 10));
        assert_eq!(bounds.settled_for_unknown(secs(61)), WritePointer(10));
        published.apply(&Event::StoreRegistered { name: name.clone(), at_ms: 1 }).unwrap();
        published.apply(&Event::StoreCleaned { name, bound: WritePointer(5), at_ms: 1 }).unwrap();
        let mut bounds = Bounds::new(delays, &published);
        // Stores have acknowledged this bound; no higher one is known to have been issued.
        assert_eq!(bounds.issued, WritePointer(5));
        assert!(bounds.last_scan.is_none());
        bounds.note(sample(62, 12));
        bounds.note(sample(90, 20));
        assert_eq!(bounds.settled_for_unknown(secs(122)), WritePointer(0));
        assert_eq!(bounds.settled_for_unknown(secs(123)), WritePointer(12));
        assert_eq!(bounds.settled_for_unknown(secs(151)), WritePointer(20));
    }
}
