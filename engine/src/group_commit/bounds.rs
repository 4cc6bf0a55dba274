//! The limits of garbage collection: the visibility bound and the clean bound.
//!
//! **Visibility bound**: every pointer at or below it is settled in every reader's snapshot. It is the minimum over
//! three kinds of reader:
//! - An open transaction, whose begin event carries the settled pointer of its snapshot.
//! - An unpublished begin, which uses the current snapshot or one that is not reclaimed yet.
//! - A reader without a transaction. The sequencer does not know these, so it assumes the snapshot that was newest one
//!   maximum snapshot age ago. The previous run's snapshots are unknown and may be read for as long, so the bound is 0
//!   for that time after a start.
//!
//! **Clean bound**: no client can write under a pointer at or below it any more. All those transactions have ended, and
//! the invalid ones are past their deadline plus a delay for writes in transit.
//!
//! Both bounds stay below a committed batch as long as an applier may still repeat its writes.
//!
//! If an earlier run allowed a greater snapshot age or write delay, its [terms](Terms) hold until its clients are past them.

use std::collections::VecDeque;
use std::time::Duration;

use seriatim_core::event::Event;
use seriatim_core::{
    BOOKMARKS_MAX, Full, InvalidTransaction, Published, RegisteredStore, STORES_MAX, SequencerTime, StillWriting,
    StoreName, Terms, Ticket, WritePointer,
};
use seriatim_wal::Storage;
use seriatim_wire::{CleanBound, CleanHolder, PruneReport, StoreRefusal};

use super::GroupCommit;
use crate::clock::Now;
use crate::options::Options;
use crate::transaction_info::describe_open;

/// Interval at which the settled pointer is sampled.
const SAMPLE_EVERY: Duration = Duration::from_millis(250);
/// Margin added to the maximum snapshot age, for clock drift.
const AGE_MARGIN: Duration = Duration::from_secs(1);
/// With more open transactions than this, a scan takes about a millisecond and runs at most four times a second.
const OPEN_SCAN_MAX: usize = 1 << 16;

/// The state of cleaning at one moment.
pub(crate) struct CleaningSample {
    /// Where both bounds end up if nothing holds them.
    pub newest: WritePointer,
    pub clean: WritePointer,
    pub visible: Option<WritePointer>,
    pub write_delay_ms: u64,
    pub snapshot_age_ms: u64,
    pub invalid: u64,
    pub stores: Vec<(StoreName, RegisteredStore)>,
}

/// The state from which the bounds are computed.
pub(crate) struct Bounds {
    /// Maximum age of a snapshot that is read without a transaction.
    age_ms: u32,
    /// `age_ms` plus the margin.
    age: Duration,
    /// Offset from the deadline of an invalid transaction to the last moment at which its writes can reach a store.
    pub(super) write_delay_ms: i64,
    /// The same offset from the end of an applier's lease.
    pub(super) apply_delay_ms: i64,
    /// What earlier runs allowed, until it lapses.
    earlier: Option<Terms>,
    /// The time of this run's first sample.
    started: Option<Duration>,
    /// Samples of the settled pointer, oldest first. Of those older than `age`, only the newest is kept.
    settled: VecDeque<(Duration, WritePointer)>,
    /// The cached visibility bound, and when it was computed.
    pub(super) visible: Option<(Duration, WritePointer)>,
    /// The highest clean bound issued. It starts at the highest one that a store has acknowledged.
    pub(super) issued: WritePointer,
    /// Tickets of registrations that are not published yet, each with whether it is of a bookmark.
    registering: Vec<(Ticket, bool)>,
}

impl Bounds {
    pub(crate) fn new(options: &Options, published: &Published) -> Bounds {
        let delay_ms = i64::try_from(options.write_delay_ms).unwrap_or(i64::MAX);
        let mut bounds = Bounds {
            age_ms: options.snapshot_age_ms,
            age: Duration::from_millis(u64::from(options.snapshot_age_ms)) + AGE_MARGIN,
            write_delay_ms: delay_ms,
            apply_delay_ms: delay_ms,
            settled: VecDeque::new(),
            visible: None,
            issued: WritePointer(0),
            registering: Vec::new(),
            earlier: None,
            started: None,
        };
        bounds.begin_run(published);
        bounds
    }

    /// Resets the state for a new run: the snapshots in use are as unknown as after a start.
    pub(crate) fn begin_run(&mut self, published: &Published) {
        let acknowledged = published.stores().iter().map(|(_, store)| store.bound).max().unwrap_or_default();
        (self.earlier, self.started) = (published.earlier_terms().map(|(_, terms)| terms).reduce(Terms::max), None);
        self.settled.clear();
        self.registering.clear();
        (self.visible, self.issued) = (None, acknowledged);
    }

    /// Samples the settled pointer of the newest snapshot, if a sample is due.
    pub(crate) fn note(&mut self, now: Duration, settled: impl FnOnce() -> WritePointer) {
        if self.settled.back().is_none_or(|(at, _)| now.saturating_sub(*at) >= SAMPLE_EVERY) {
            self.started.get_or_insert(now);
            self.settled.push_back((now, settled()));
            while self.settled.get(1).is_some_and(|(at, _)| *at + self.age <= now) {
                self.settled.pop_front();
            }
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
        let old_enough = self.settled.iter().take_while(|(at, _)| *at + self.age <= now);
        old_enough.last().map_or(WritePointer(0), |(_, settled)| *settled)
    }
}

impl<S: Storage> GroupCommit<S> {
    /// Maximum age of a snapshot that is read without a transaction.
    pub fn snapshot_age_ms(&self) -> u32 {
        self.bounds.age_ms
    }

    /// The visibility bound. It never decreases during a run.
    pub fn visibility_bound(&mut self, now: Now) -> WritePointer {
        let GroupCommit { published, publisher, bounds, released_to, .. } = self;
        let at = now.monotonic;
        if let Some((found, bound)) = bounds.visible
            && (found == at || (published.open_len() > OPEN_SCAN_MAX && at.saturating_sub(found) < SAMPLE_EVERY))
        {
            return bound;
        }
        let open = published.iter_open().map(|open| open.settled).min();
        let late = late_appliers(published, bounds, now).map(|(late, _)| late);
        let begun = publisher.settled_floor(released_to.checked_sub(1).map(Ticket));
        let others = [begun, bounds.settled_for_unknown(at)];
        let bound = open.into_iter().chain(late).chain(others).min().expect("`others` is not empty");
        let before = bounds.visible.map_or(WritePointer(0), |(_, before)| before);
        assert!(bound >= before, "the visibility bound went back from {before} to {bound}");
        bounds.visible = Some((at, bound));
        bound
    }

    /// The clean bound, and the transaction that holds it back.
    fn clean_bound(&mut self, now: Now) -> (WritePointer, Option<Holder>) {
        let settled = self.snapshot().settled();
        let in_progress = (settled < self.snapshot().read_pointer).then(|| WritePointer(settled.0 + 1));
        let GroupCommit { published, bounds, .. } = self;
        let writing = published.first_writing_after(bounds.arrived(bounds.write_delay_ms, now));
        let (clean, holder) = match (writing, in_progress) {
            (Some(writing), _) if writing.tx <= settled => {
                (WritePointer(writing.tx.0 - 1), Some(Holder::Writing(writing)))
            }
            (_, Some(tx)) => (settled, Some(Holder::InProgress(tx))),
            (_, None) => (settled, None),
        };
        match late_appliers(published, bounds, now) {
            Some((late, until)) if late < clean => (late, Some(Holder::Applying(WritePointer(late.0 + 1), until))),
            _ => (clean, holder),
        }
    }

    /// Forgets the terms of earlier runs once none of their clients can read or write any more.
    pub(super) fn drop_lapsed_terms(&mut self, now: Now) {
        let GroupCommit { published, bounds, .. } = self;
        if bounds.earlier.is_none() || bounds.has_earlier_readers(now.monotonic) {
            return;
        }
        let writing = published.first_writing_after(bounds.arrived(bounds.write_delay_ms, now));
        let applying = late_appliers(published, bounds, now).map(|(late, _)| late);
        let open = published.iter_open().map(|open| open.tx).min();
        let writers = [writing.map(|writing| writing.tx), applying, open, self.snapshot().in_progress.first()];
        if writers.into_iter().flatten().all(|tx| tx >= self.holds.first) {
            self.bounds.earlier = None;
            let lapsed = self.published.earlier_terms().map(|(name, _)| Event::StoreRemoved { name: name.clone() });
            self.log_ahead(lapsed.collect());
        }
    }

    /// The state of cleaning, for metrics. Issues no bound. Finding the visibility bound scans the open transactions.
    pub(crate) fn cleaning_sample(&mut self, with_visible: bool, now: Now) -> CleaningSample {
        CleaningSample {
            newest: self.published.read_pointer(),
            clean: self.clean_bound(now).0,
            visible: with_visible.then(|| self.visibility_bound(now)),
            write_delay_ms: self.bounds.delay_ms(self.bounds.write_delay_ms).max(0).cast_unsigned(),
            snapshot_age_ms: self.bounds.earlier.unwrap_or_default().snapshot_age_ms.max(self.bounds.age_ms.into()),
            invalid: self.published.invalid().len(),
            stores: self.stores_and_holds(),
        }
    }

    /// Both bounds, for a store that is about to clean.
    pub fn clean_bounds(&mut self, now: Now) -> CleanBound {
        let (clean, _) = self.clean_bound(now);
        self.bounds.issued = self.bounds.issued.max(clean);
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

    /// Registers a store or creates a bookmark; `None` if it is registered already.
    pub fn register_store(&mut self, name: StoreName, now: Now) -> Result<Result<Option<Ticket>, StoreRefusal>, Full> {
        if name.is_reserved() {
            return Ok(Err(StoreRefusal::Unknown));
        }
        let GroupCommit { published, bounds, .. } = self;
        if published.stores().get(name.as_str()).is_some() {
            return Ok(Ok(None));
        }
        bounds.registering.retain(|(ticket, _)| ticket.0 >= self.released_to);
        let (stores, is_bookmark) = (published.stores(), name.bookmark_text().is_some());
        let (len, max) =
            if is_bookmark { (stores.bookmarks().len(), BOOKMARKS_MAX) } else { (stores.len(), STORES_MAX) };
        if len + bounds.registering.iter().filter(|(_, other)| *other == is_bookmark).count() >= max {
            return Ok(Err(StoreRefusal::TooMany { max: max as u64 }));
        }
        self.prepare_registration(&name, now)?;
        let ticket = self.push(Event::StoreRegistered { name, at_ms: now.wall_ms })?;
        self.bounds.registering.push((ticket, is_bookmark));
        Ok(Ok(Some(ticket)))
    }

    /// Unregisters a store, after its bookmarks, or releases a hold; `None` if there is neither.
    pub fn remove_store(&mut self, name: StoreName, now: Now) -> Result<Option<Ticket>, Full> {
        if self.published().stores().get(name.as_str()).is_none() || name.is_reserved() {
            return self.release_hold(&name, now);
        }
        self.release_cleared(now);
        for name in self.published.stores().bookmarks_of(&name) {
            self.publisher.push(Event::StoreRemoved { name: name.clone() })?;
        }
        self.push(Event::StoreRemoved { name }).map(Some)
    }

    /// Records that a store has cleaned up to `bound`. Invalid transactions that every store has cleaned are then
    /// forgotten. A bookmark may be raised to any pointer.
    pub fn store_cleaned(
        &mut self,
        name: StoreName,
        bound: WritePointer,
        now: Now,
    ) -> Result<Result<Ticket, StoreRefusal>, Full> {
        let GroupCommit { published, bounds, .. } = self;
        let (name, run) = name.split_run().unwrap_or((name, published.boot()));
        if run != published.boot() {
            return Ok(Err(StoreRefusal::NotHandedOut { bound, greatest: WritePointer(0) }));
        }
        if published.stores().get(name.as_str()).is_none() || name.is_reserved() {
            return Ok(Err(StoreRefusal::Unknown));
        }
        let greatest = if name.bookmark_text().is_some() { WritePointer::MAX } else { bounds.issued };
        if bound > greatest {
            return Ok(Err(StoreRefusal::NotHandedOut { bound, greatest }));
        }
        self.release_cleared(now);
        self.push(Event::StoreCleaned { name, bound, at_ms: now.wall_ms }).map(Ok)
    }

    /// Reports why the invalid set does not shrink.
    pub fn prune_report(&mut self, now: Now) -> PruneReport {
        let (bounds, (_, holder)) = (self.clean_bounds(now), self.clean_bound(now));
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
                let until = writes_until.0.saturating_add_signed(self.bounds.delay_ms(self.bounds.write_delay_ms));
                let remaining_ms = until.saturating_sub(now.sequencer.0);
                CleanHolder::Writing { tx, kind, cause, remaining_ms }
            }
            Some(Holder::Applying(tx, until)) => {
                let until = until.0.saturating_add_signed(self.bounds.delay_ms(self.bounds.apply_delay_ms));
                CleanHolder::Applying { tx, remaining_ms: until.saturating_sub(now.sequencer.0) }
            }
        };
        PruneReport { bounds, invalid: self.published.invalid_len(), holder, stores: self.stores_and_holds() }
    }
}

/// The pointer just below the first committed batch that an applier may still write, and when that applier's lease
/// ends.
fn late_appliers(published: &Published, bounds: &Bounds, now: Now) -> Option<(WritePointer, SequencerTime)> {
    let past = bounds.arrived(bounds.apply_delay_ms, now);
    published.first_applied_after(past).map(|(first, until)| (WritePointer(first.0 - 1), until))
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

#[cfg(all(test, feature = "cluster"))]
mod tests {
    use super::*;

    /// Snapshots of the previous leader may still be in use, and the new leader does not know them.
    #[test]
    fn failover_holds_the_bound_at_0_for_one_snapshot_age() {
        let secs = Duration::from_secs;
        let (mut published, name) = (Published::new(1), StoreName::new("a").unwrap());
        let mut bounds = Bounds::new(&Options { snapshot_age_ms: 60_000, ..Options::default() }, &published);
        bounds.note(secs(0), || WritePointer(10));
        assert_eq!(bounds.settled_for_unknown(secs(61)), WritePointer(10));
        (bounds.visible, bounds.issued) = (Some((secs(61), WritePointer(10))), WritePointer(9));
        published.apply(&Event::StoreRegistered { name: name.clone(), at_ms: 1 }).unwrap();
        published.apply(&Event::StoreCleaned { name, bound: WritePointer(5), at_ms: 1 }).unwrap();
        bounds.begin_run(&published);
        // Stores have acknowledged this bound; no higher one is known to have been issued.
        assert_eq!((bounds.visible, bounds.issued), (None, WritePointer(5)));
        bounds.note(secs(62), || WritePointer(12));
        bounds.note(secs(90), || WritePointer(20));
        assert_eq!(bounds.settled_for_unknown(secs(122)), WritePointer(0));
        assert_eq!(bounds.settled_for_unknown(secs(123)), WritePointer(12));
        assert_eq!(bounds.settled_for_unknown(secs(151)), WritePointer(20));
    }
}
