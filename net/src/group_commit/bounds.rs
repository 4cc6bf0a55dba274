//! How far garbage may be collected: the visibility bound, and the bound up to which stores clean.
//!
//! **Visibility bound**: every reader there is has settled what lies at or below it. It is the least of three. Open
//! transactions brought what their snapshot had settled with their begin; a begin that is not published yet stands on
//! the current snapshot, or on one that is not reclaimed; and whoever reads through a snapshot without a transaction is
//! known to nobody, so what counts for those is the newest snapshot of as long ago as they may read. After a start that
//! is the snapshot of the start: what the run before had published is unknown and may be read for as long, so until then
//! the bound is 0.
//!
//! **Clean bound**: nobody can write under a pointer up to it any more. Everybody up to it has ended, and whoever ended
//! invalid is past its deadline and a delay for writes that were on their way.
//!
//! Both stay below a batch that is committed while somebody who applied it may still put its writes again.

use std::collections::VecDeque;
use std::time::Duration;

use seriatim_core::event::Event;
use seriatim_core::{
    Full, InvalidTransaction, Published, STORES_MAX, SequencerTime, StillWriting, StoreName, Ticket, WritePointer,
};
use seriatim_wal::Storage;
use seriatim_wire::{CleanBound, CleanHolder, PruneReport, StoreRefusal};

use super::GroupCommit;
use crate::clock::Now;
use crate::options::Options;
use crate::transaction_info::listed;

/// How often what is settled is noted down.
const NOTE_EVERY: Duration = Duration::from_millis(250);
/// What is added to the age of a snapshot, for clocks that run apart.
const AGE_MARGIN: Duration = Duration::from_secs(1);
/// With more open transactions than this the walk over them is made four times a second at most. It takes about a
/// millisecond then.
const OPEN_WALK_MAX: usize = 1 << 16;

/// What has to be remembered for the bounds; see the head of this file.
pub(crate) struct Bounds {
    /// For how long somebody may read through a snapshot without a transaction.
    age_ms: u32,
    /// That and the margin.
    age: Duration,
    /// Offset from the deadline of an invalid transaction to the last moment at which its writes can reach a store.
    pub(super) write_delay_ms: i64,
    /// The same offset from the end of an applier's lease.
    pub(super) apply_delay_ms: i64,
    /// What was settled when, oldest first; of those older than `age` the newest alone.
    settled: VecDeque<(Duration, WritePointer)>,
    /// The visibility bound, and when it was found.
    pub(super) visible: Option<(Duration, WritePointer)>,
    /// The greatest clean bound that anybody was given. Starts with the greatest that was ever acknowledged.
    pub(super) given: WritePointer,
    /// Tickets of registrations that are not published yet.
    registering: Vec<Ticket>,
}

impl Bounds {
    /// Nothing was given out in this run yet.
    pub(crate) fn new(options: &Options, acknowledged: WritePointer) -> Bounds {
        let delay_ms = i64::try_from(options.write_delay_ms).unwrap_or(i64::MAX);
        Bounds {
            age_ms: options.snapshot_age_ms,
            age: Duration::from_millis(u64::from(options.snapshot_age_ms)) + AGE_MARGIN,
            write_delay_ms: delay_ms,
            apply_delay_ms: delay_ms,
            settled: VecDeque::new(),
            visible: None,
            given: acknowledged,
            registering: Vec::new(),
        }
    }

    /// Another run begins: what was read through before it is as unknown as after a start.
    #[cfg(feature = "cluster")]
    pub(crate) fn begin_run(&mut self, acknowledged: WritePointer) {
        self.settled.clear();
        self.registering.clear();
        (self.visible, self.given) = (None, acknowledged);
    }

    /// Notes what is settled for the newest snapshot.
    pub(crate) fn note(&mut self, now: Duration, settled: impl FnOnce() -> WritePointer) {
        if self.settled.back().is_none_or(|(at, _)| now.saturating_sub(*at) >= NOTE_EVERY) {
            self.settled.push_back((now, settled()));
            while self.settled.get(1).is_some_and(|(at, _)| *at + self.age <= now) {
                self.settled.pop_front();
            }
        }
    }

    /// What every snapshot has settled that may still be read through without a transaction.
    fn settled_for_unknown(&self, now: Duration) -> WritePointer {
        let old_enough = self.settled.iter().take_while(|(at, _)| *at + self.age <= now);
        old_enough.last().map_or(WritePointer(0), |(_, settled)| *settled)
    }
}

impl<S: Storage> GroupCommit<S> {
    /// For how long somebody may read through a snapshot without a transaction.
    pub(crate) fn snapshot_age_ms(&self) -> u32 {
        self.bounds.age_ms
    }

    /// The visibility bound; see the head of this file. It never goes back while this process runs.
    pub(crate) fn visibility_bound(&mut self, now: Now) -> WritePointer {
        let GroupCommit { published, publisher, bounds, released_to, .. } = self;
        let at = now.monotonic;
        if let Some((found, bound)) = bounds.visible
            && (found == at || (published.open_len() > OPEN_WALK_MAX && at.saturating_sub(found) < NOTE_EVERY))
        {
            return bound;
        }
        let open = published.open().map(|open| open.settled).min();
        let late = late_appliers(published, bounds, now).map(|(late, _)| late);
        let begun = publisher.settled_floor(released_to.checked_sub(1).map(Ticket));
        let others = [begun, bounds.settled_for_unknown(at)];
        let bound = open.into_iter().chain(late).chain(others).min().expect("there are two");
        let before = bounds.visible.map_or(WritePointer(0), |(_, before)| before);
        assert!(bound >= before, "the visibility bound went back from {before} to {bound}");
        bounds.visible = Some((at, bound));
        bound
    }

    /// How far stores may clean now, and what is in the way of more.
    fn clean_bound(&mut self, now: Now) -> (WritePointer, Option<Holder>) {
        let settled = self.snapshot().settled();
        let in_progress = (settled < self.snapshot().read_pointer).then(|| WritePointer(settled.0 + 1));
        let GroupCommit { published, bounds, .. } = self;
        let past = SequencerTime(now.sequencer.0.saturating_add_signed(-bounds.write_delay_ms));
        let writing = published.first_writing_after(past);
        let (clean, holder) = match (writing, in_progress) {
            (Some(writing), _) if writing.tx <= settled => {
                (WritePointer(writing.tx.0 - 1), Some(Holder::Writing(writing)))
            }
            (_, Some(tx)) => (settled, Some(Holder::InProgress(tx))),
            (_, None) => (settled, None),
        };
        let (clean, holder) = match late_appliers(published, bounds, now) {
            Some((late, until)) if late < clean => (late, Some(Holder::Applying(WritePointer(late.0 + 1), until))),
            _ => (clean, holder),
        };
        bounds.given = bounds.given.max(clean);
        (clean, holder)
    }

    /// How far a store may clean, for somebody who does.
    pub(crate) fn clean_bounds(&mut self, now: Now) -> CleanBound {
        let (clean, _) = self.clean_bound(now);
        CleanBound { clean, visible: self.visibility_bound(now) }
    }

    /// Registers a store; `None` if it is there.
    pub(crate) fn register_store(
        &mut self,
        name: StoreName,
        now: Now,
    ) -> Result<Result<Option<Ticket>, StoreRefusal>, Full> {
        let GroupCommit { published, bounds, .. } = self;
        if published.stores().get(name.as_str()).is_some() {
            return Ok(Ok(None));
        }
        bounds.registering.retain(|ticket| ticket.0 >= self.released_to);
        if published.stores().len() + bounds.registering.len() >= STORES_MAX {
            return Ok(Err(StoreRefusal::FULL));
        }
        let ticket = self.push(Event::StoreRegistered { name, at_ms: now.wall_ms })?;
        self.bounds.registering.push(ticket);
        Ok(Ok(Some(ticket)))
    }

    /// Takes a store out; `None` if it is not there.
    pub(crate) fn remove_store(&mut self, name: StoreName) -> Result<Option<Ticket>, Full> {
        if self.published().stores().get(name.as_str()).is_none() {
            return Ok(None);
        }
        self.push(Event::StoreRemoved { name }).map(Some)
    }

    /// A store has cleaned up to a bound. What every store has is then forgotten.
    pub(crate) fn store_cleaned(
        &mut self,
        name: StoreName,
        bound: WritePointer,
        now: Now,
    ) -> Result<Result<Ticket, StoreRefusal>, Full> {
        let GroupCommit { published, bounds, .. } = self;
        if published.stores().get(name.as_str()).is_none() {
            return Ok(Err(StoreRefusal::Unknown));
        }
        let greatest = bounds.given;
        if bound > greatest {
            return Ok(Err(StoreRefusal::NotHandedOut { bound, greatest }));
        }
        self.push(Event::StoreCleaned { name, bound, at_ms: now.wall_ms }).map(Ok)
    }

    /// Who keeps the invalid set from becoming smaller.
    pub(crate) fn prune_report(&mut self, now: Now) -> PruneReport {
        let (clean, holder) = self.clean_bound(now);
        let bounds = CleanBound { clean, visible: self.visibility_bound(now) };
        let holder = match holder {
            None => CleanHolder::Nothing,
            Some(Holder::InProgress(tx)) => match self.core().view(tx) {
                Some(open) => CleanHolder::Open(Box::new(listed(&open, self.core(), now))),
                None => match self.published().batch_with(tx) {
                    Some(batch) => CleanHolder::Recorded(batch),
                    None => CleanHolder::Deciding(tx),
                },
            },
            Some(Holder::Writing(StillWriting { tx, kept: InvalidTransaction { kind, cause, writes_until } })) => {
                let until = writes_until.0.saturating_add_signed(self.bounds.write_delay_ms);
                let remaining_ms = until.saturating_sub(now.sequencer.0);
                CleanHolder::Writing { tx, kind, cause, remaining_ms }
            }
            Some(Holder::Applying(tx, until)) => {
                let until = until.0.saturating_add_signed(self.bounds.apply_delay_ms);
                CleanHolder::Applying { tx, remaining_ms: until.saturating_sub(now.sequencer.0) }
            }
        };
        let published = self.published();
        let stores = published.stores().iter().map(|(name, store)| (name.clone(), *store)).collect();
        PruneReport { bounds, invalid: published.invalid_len(), holder, stores }
    }
}

/// Up to where nobody may write any more who applies a batch that is committed by now, and until when that is so.
fn late_appliers(published: &Published, bounds: &Bounds, now: Now) -> Option<(WritePointer, SequencerTime)> {
    let past = SequencerTime(now.sequencer.0.saturating_add_signed(-bounds.apply_delay_ms));
    published.first_applied_after(past).map(|(first, until)| (WritePointer(first.0 - 1), until))
}

/// What holds the clean bound back.
enum Holder {
    /// This one has not ended.
    InProgress(WritePointer),
    /// The client of this one may still write.
    Writing(StillWriting),
    /// Somebody may still apply this batch until then, which is committed.
    Applying(WritePointer, SequencerTime),
}

#[cfg(all(test, feature = "cluster"))]
mod tests {
    use super::*;

    /// What the leader before has published may still be read through, and nobody here knows what that was.
    #[test]
    fn after_a_failover_nothing_is_settled_until_no_older_snapshot_is_read() {
        let secs = Duration::from_secs;
        let mut bounds = Bounds::new(&Options { snapshot_age_ms: 60_000, ..Options::default() }, WritePointer(3));
        bounds.note(secs(0), || WritePointer(10));
        assert_eq!(bounds.settled_for_unknown(secs(61)), WritePointer(10));
        (bounds.visible, bounds.given) = (Some((secs(61), WritePointer(10))), WritePointer(9));
        bounds.begin_run(WritePointer(5));
        // Stores may have cleaned so far, and no further is known to have been told.
        assert_eq!((bounds.visible, bounds.given), (None, WritePointer(5)));
        bounds.note(secs(62), || WritePointer(12));
        bounds.note(secs(90), || WritePointer(20));
        assert_eq!(bounds.settled_for_unknown(secs(122)), WritePointer(0));
        assert_eq!(bounds.settled_for_unknown(secs(123)), WritePointer(12));
        assert_eq!(bounds.settled_for_unknown(secs(151)), WritePointer(20));
    }
}
