//! The leader's part in holds: it narrows the ranges of pointers that may belong to unregistered writers.
//!
//! Most of these events bypass the ring, and so precede every event that is still in it. They follow from the published state,
//! or allow for more than it does, so they are right at any later place in the log. A crash that loses one only holds more.

use std::time::Duration;

use seriatim_core::event::Event;
use seriatim_core::{
    Full, Published, RegisteredStore, StoreName, TABLES_PREFIX, Ticket, UNREGISTERED_PARTICIPANTS, Unregistered,
    WritePointer,
};

use super::RunState;
use crate::clock::Now;

/// Interval at which the ranges are narrowed. Plain begins end after one interval without any.
const NARROW_EVERY: Duration = Duration::from_secs(1);

/// The timer that narrows the ranges.
#[derive(Default)]
pub(super) struct Holds {
    serves_tephra: bool,
    narrowed_at: Duration,
}

impl Holds {
    pub fn admit_tephra(&mut self, run: &mut RunState, published: &Published, now: Now) {
        self.serves_tephra = true;
        if run.following.is_none() {
            run.appender.log_ahead(published.tephra_events(None, now.wall_ms));
        }
    }

    pub fn serves_tephra(&self) -> bool {
        self.serves_tephra
    }

    /// Cheap; called in every turn.
    #[inline]
    pub fn maintain(&mut self, run: &mut RunState, published: &mut Published, is_open: bool, now: Now) {
        if let Some(timeout_ms) = run.publisher.take_long_timeout() {
            run.appender.log_ahead(published.timeout_events(timeout_ms, now.wall_ms));
        }
        if now.monotonic.saturating_sub(self.narrowed_at) < NARROW_EVERY || !is_open {
            return;
        }
        self.narrowed_at = now.monotonic;
        let is_used = run.publisher.sample_plain_begins(run.writer.released_to());
        // Without a store of registered writers nothing would be gained, and no plain begin ever waits.
        if !is_used && published.stores().iter().any(|(name, _)| published.has_registered_writers(name)) {
            // If the ring is full, the next interval tries again.
            let _ = run.publisher.close_plain_begins(now.wall_ms);
        }
        if !self.serves_tephra {
            run.appender.log_ahead(published.tephra_events(Some(run.first), now.wall_ms));
        }
        run.release_cleared(published, now);
        run.appender.log_ahead(run.bounds.drop_lapsed_terms(published, run.snapshots.newest(), run.first, now));
    }
}

/// Whether this names a store of a program's own, as opposed to a database of tables, a hold or a bookmark.
pub(crate) fn is_own_store(name: &StoreName) -> bool {
    name.bookmark_text().is_none()
        && !name.as_str().starts_with(TABLES_PREFIX)
        && name.as_str() != UNREGISTERED_PARTICIPANTS
        && Unregistered::named(name.as_str()).is_none()
}

/// The event which says that this store stands for no plain writer.
fn alias_event(store: &StoreName, at_ms: u64) -> Event {
    Event::StoreRegistered { name: store.alias_bookmark(), at_ms }
}

impl RunState {
    /// Call it before a run's first begin.
    pub(super) fn start_holds(&mut self, published: &Published, trusts_all_writers: bool) {
        self.publisher.start_admission(published);
        if !trusts_all_writers {
            let names = published.stores().iter().map(|(name, _)| name);
            let unmarked = names.filter(|name| is_own_store(name) && !published.has_registered_writers(name));
            self.appender.log_ahead(unmarked.map(|name| alias_event(name, self.first.ms_since_epoch())).collect());
        }
        // The next plain begin reopens the range, which must not take in what the last crash has left.
        let plain = Unregistered::Plain;
        let until = published.unregistered(plain).map_or(WritePointer::MAX, |range| *range.end());
        let is_over = until < self.first
            && published.first_unregistered(plain, |_| false).is_none()
            && self.snapshots.newest().in_progress.first().is_none_or(|tx| tx > until)
            // A deferred transaction may yet be recorded as a batch.
            && published.iter_open().all(|open| open.tx > until && !open.deferred);
        if is_over {
            let (after, at_ms) = (WritePointer(self.first.0 - 1), self.first.ms_since_epoch());
            self.appender.log_ahead(published.release_events(plain, after, at_ms));
        }
    }

    /// Logs that a new store stands for no plain writer. Also ends plain begins, so that even a crash right after the
    /// registration holds nothing.
    pub(super) fn prepare_registration(
        &mut self,
        published: &Published,
        name: &StoreName,
        trusts_all_writers: bool,
        now: Now,
    ) -> Result<(), Full> {
        if is_own_store(name) && !trusts_all_writers {
            // The published state may still have the bookmark, while its removal with an earlier store is on its way.
            self.publisher.push(alias_event(name, now.wall_ms))?;
        } else if !published.has_registered_writers(name) {
            return Ok(());
        }
        self.publisher.sample_plain_begins(self.writer.released_to());
        self.publisher.close_plain_begins(now.wall_ms)
    }

    /// Moves the start of each range past the invalid transactions that are known to be of other writers.
    pub(super) fn release_cleared(&mut self, published: &Published, now: Now) {
        let settled = self.snapshots.newest().settled();
        for writers in Unregistered::ALL {
            let after = self.publisher.with_cleared(published, writers, |cleared| {
                let first = cleared.first().filter(|first| **first <= settled)?;
                let theirs = published.first_unregistered(writers, |tx| cleared.contains(&tx));
                Some(theirs.map_or(settled, |theirs| settled.min(WritePointer(theirs.0 - 1))))
                    .filter(|after| after >= first)
            });
            if let Some(after) = after {
                self.appender.log_ahead(published.release_events(writers, after, now.wall_ms));
            }
        }
    }

    fn first_held(&self, published: &Published, writers: Unregistered) -> Option<WritePointer> {
        let first = |cleared: &std::collections::BTreeSet<_>| published.first_held(writers, |tx| cleared.contains(&tx));
        self.publisher.with_cleared(published, writers, first)
    }

    /// The registered stores and, as if they were stores, the holds that keep what all of those have cleaned.
    pub(super) fn stores_and_holds(&self, published: &Published) -> Vec<(StoreName, RegisteredStore)> {
        let stores = published.stores();
        let mut all: Vec<_> = stores.iter().map(|(name, store)| (name.clone(), *store)).collect();
        let Some(cleaned) = stores.cleaned_to() else { return all };
        for writers in Unregistered::ALL.into_iter().filter(|writers| stores.get(writers.name()).is_none()) {
            if let Some(first) = self.first_held(published, writers).filter(|first| *first <= cleaned) {
                let (bound, registered_ms) = (WritePointer(first.0 - 1), first.ms_since_epoch());
                let name = StoreName::new(writers.name()).expect("a valid name");
                all.push((name, RegisteredStore { bound, registered_ms, acknowledged_ms: 0 }));
            }
        }
        all.sort_by(|(one, _), (other, _)| one.cmp(other));
        all
    }

    /// Releases the hold with this name, for the transactions that have ended; `None` if it holds none of them.
    pub(super) fn release_hold(
        &mut self,
        published: &Published,
        name: &StoreName,
        now: Now,
    ) -> Result<Option<Ticket>, Full> {
        let settled = self.snapshots.newest().settled();
        let holds = |writers: &Unregistered| self.first_held(published, *writers).is_some_and(|first| first <= settled);
        let Some(writers) = Unregistered::named(name.as_str()).filter(holds) else { return Ok(None) };
        let events = published.release_events(writers, settled, now.wall_ms);
        events.into_iter().try_fold(None, |_, event| self.publisher.push(event).map(Some))
    }
}
