//! Holds: invalid transactions that are not pruned, because they may have written to a store that is not registered.
//!
//! The log does not say who began a transaction. Instead, two bookmarks for each kind of [`Unregistered`] writer enclose
//! the pointers that may be theirs: above `after`, and up to `until`. Without `until` the range has no end. Pruning stops
//! at the first invalid transaction or interval in such a range.
//!
//! The leader narrows the ranges with what it knows of its own run (`sequencer/admission.rs`). That knowledge is not
//! durable, and losing it only holds more.

use std::ops::RangeInclusive;

use super::Published;
use crate::event::Event;
use crate::pointer::WritePointer;
use crate::store::{StoreName, TABLES_PREFIX, UNREGISTERED_PARTICIPANTS, own_bookmark};
use crate::transaction::InvalidCause;
pub use seriatim_types::Unregistered;

/// The bookmark which says that plain begins have occurred.
pub(crate) const PLAIN_USED: &str = "plain/used";

impl Published {
    /// The pointers that may belong to these writers; `None` if there never were any.
    pub fn unregistered(&self, writers: Unregistered) -> Option<RangeInclusive<WritePointer>> {
        let after = self.stores.own(writers.after()).or((writers == Unregistered::Plain).then_some(WritePointer(0)))?;
        // A bookmark is 0 until its second event, and it does not count in a run without terms.
        let until = self.stores.own(writers.until()).filter(|until| until.0 > 0 && self.terms().is_some());
        Some(WritePointer(after.0 + 1)..=until.unwrap_or(WritePointer::MAX))
    }

    /// Whether the log allows for new transactions of these writers.
    pub fn admits(&self, writers: Unregistered) -> bool {
        self.unregistered(writers).is_some_and(|range| *range.end() == WritePointer::MAX)
    }

    /// The first invalid pointer that may belong to these writers, among those that `is_cleared` does not rule out.
    pub fn first_unregistered(
        &self,
        writers: Unregistered,
        is_cleared: impl Fn(WritePointer) -> bool,
    ) -> Option<WritePointer> {
        let range = self.unregistered(writers)?;
        // Tephra's begins wait for the disk, so only a restore loses any.
        let is_plain = writers == Unregistered::Plain;
        let invalid = self.invalid.after(WritePointer(range.start().0 - 1)).take_while(|(tx, _)| tx <= range.end());
        let mut theirs = invalid.filter(|(_, kept)| is_plain || kept.cause != InvalidCause::Unaccounted);
        let single = theirs.find(|(tx, _)| !is_cleared(*tx)).map(|(tx, _)| tx);
        let mut intervals = self.invalid.set().intervals.iter().filter(|(_, end)| *end > range.start().0);
        let interval =
            intervals.find(|(first, end)| is_plain || self.stores.restores().any(|at| *first < at && at <= *end));
        let interval = interval.map(|(first, _)| WritePointer(*first).max(*range.start()));
        single.into_iter().chain(interval.filter(|first| first <= range.end())).min()
    }

    /// Whether the writers of this store say that their stores are registered, so that it stands for no plain writer.
    pub fn has_registered_writers(&self, name: &StoreName) -> bool {
        name.as_str().starts_with(TABLES_PREFIX) || self.stores.get(name.alias_bookmark().as_str()).is_some()
    }

    /// As [`Published::first_unregistered`], unless a registered store stands for these writers.
    ///
    /// A store without its alias bookmark stands for every plain writer, so that each log replays as it was decided. A leader
    /// logs that bookmark before the store, and at the start of its run for a store that lacks it.
    pub fn first_held(&self, writers: Unregistered, is_cleared: impl Fn(WritePointer) -> bool) -> Option<WritePointer> {
        let is_by_hand = |name: &StoreName| {
            !self.has_registered_writers(name)
                && name.as_str() != UNREGISTERED_PARTICIPANTS
                && Unregistered::named(name.as_str()).is_none()
        };
        let first = self.first_unregistered(writers, is_cleared)?;
        (writers == Unregistered::Tephra || !self.stores.iter().any(|(name, _)| is_by_hand(name))).then_some(first)
    }

    /// The events which say that these writers have left nothing under the pointers up to `after`.
    pub fn release_events(&self, writers: Unregistered, after: WritePointer, at_ms: u64) -> Vec<Event> {
        self.stores.raise_own(writers.after(), after, at_ms)
    }

    /// The events which say that Tephra's clients may begin transactions, or that they have no pointer above `until`.
    pub fn tephra_events(&self, until: Option<WritePointer>, at_ms: u64) -> Vec<Event> {
        let tephra = Unregistered::Tephra;
        match (until, self.admits(tephra)) {
            (Some(until), true) => self.stores.raise_own(tephra.until(), until, at_ms),
            (None, false) => {
                let opened = Event::StoreRegistered { name: own_bookmark(tephra.after()), at_ms };
                self.reopen(tephra).into_iter().chain([opened]).collect()
            }
            _ => Vec::new(),
        }
    }

    /// The event that takes the end off a range, if it has one.
    pub(super) fn reopen<Ids>(&self, writers: Unregistered) -> Option<Event<Ids>> {
        self.stores.own(writers.until()).map(|_| Event::StoreRemoved { name: own_bookmark(writers.until()) })
    }

    /// Removes invalid transactions that every store has cleaned, up to the first that is held. Nothing is left of them,
    /// so from now on they count as aborted.
    pub(super) fn prune(&mut self) {
        let Some(cleaned) = self.stores.cleaned_to() else { return };
        let held = Unregistered::ALL.into_iter().filter_map(|writers| self.first_held(writers, |_| false));
        let bound = held.map(|first| WritePointer(first.0.saturating_sub(1))).fold(cleaned, Ord::min);
        for (first, end, _) in self.invalid.intervals().take_while(|(first, ..)| *first <= bound.0) {
            self.outcomes.aborted_interval(first..end.min(bound.0.saturating_add(1)));
        }
        self.invalid.within(bound).for_each(|tx| self.outcomes.aborted(tx));
        self.invalid.prune_to(bound);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::{apply, begin_record, started};
    use crate::pointer::SequencerTime;
    use crate::transaction::Status;

    /// Transaction 100 has expired, and a crash has lost the begins from 101 to 999.
    fn state_with_invalid_transactions() -> Published {
        let mut state = started(1024, SequencerTime(0), 100, 1_000);
        apply(&mut state, Event::Begin(begin_record(100, 1)));
        apply(&mut state, Event::Invalidated { tx: WritePointer(100), cause: InvalidCause::Expired });
        apply(&mut state, Event::Start { boot: 2, first: WritePointer(1_000), time: SequencerTime(0) });
        state
    }

    fn clean_to(state: &mut Published, bound: u64) {
        let name = StoreName::new("store").unwrap();
        apply(state, Event::StoreRegistered { name: name.clone(), at_ms: 0 });
        apply(state, Event::StoreCleaned { name, bound: WritePointer(bound), at_ms: 0 });
    }

    #[test]
    fn pruned_transactions_are_aborted_also_in_an_image() {
        let mut state = state_with_invalid_transactions();
        let statuses = |state: &Published| [99, 100, 300, 501, 999, 1_000].map(|tx| state.status(WritePointer(tx)));
        let (aborted, lost, unknown) = (Status::Aborted, Status::Invalid(InvalidCause::Unaccounted), Status::Forgotten);
        for (bound, expected) in [
            (500, [unknown, aborted, aborted, lost, lost, unknown]),
            (2_000, [unknown, aborted, aborted, aborted, aborted, unknown]),
        ] {
            clean_to(&mut state, bound);
            assert_eq!(statuses(&state), expected);
            state = Published::load_image(&state.save_image(), 1024).unwrap();
            assert_eq!(statuses(&state), expected);
        }
    }
}
