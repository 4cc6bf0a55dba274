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
use crate::stores::{StoreName, TABLES_PREFIX, own_bookmark};
use crate::transaction::InvalidCause;

/// The store that a client library registers before a participant writes to a store without a name. No cleaner advances it.
pub const UNREGISTERED_PARTICIPANTS: &str = "unregistered participants";
/// The bookmark which says that plain begins have occurred.
pub(crate) const PLAIN_USED: &str = "plain/used";

/// Writers whose stores may not be registered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unregistered {
    /// Their begins do not say that their stores are registered. A store that was registered by hand stands for them.
    Plain,
    /// The clients of Apache Tephra, which cannot register.
    Tephra,
}

impl Unregistered {
    /// Both kinds.
    pub const ALL: [Unregistered; 2] = [Unregistered::Plain, Unregistered::Tephra];

    /// The name under which their hold is listed among the stores. Removing it releases the hold.
    pub fn name(self) -> &'static str {
        ["unregistered writers", "tephra clients"][self as usize]
    }

    /// The writers whose hold has this name.
    pub fn named(name: &str) -> Option<Unregistered> {
        Unregistered::ALL.into_iter().find(|writers| writers.name() == name)
    }

    pub(crate) fn after(self) -> &'static str {
        ["plain/after", "tephra/after"][self as usize]
    }

    pub(crate) fn until(self) -> &'static str {
        ["plain/until", "tephra/until"][self as usize]
    }
}

impl StoreName {
    /// What an operator does if this store keeps invalid transactions from being forgotten.
    pub fn next_step(&self) -> &'static str {
        match Unregistered::named(self.as_str()) {
            Some(Unregistered::Plain) => {
                "an invalid transaction, or a crash, may have left writes in stores that are not registered: register all of \
                 them and then clean them, or, if no such writes remain, run `seriatim store remove 'unregistered writers'`"
            }
            Some(Unregistered::Tephra) => {
                "Tephra's clients may have left writes: remove them from all tables, then use `seriatim invalid truncate --force` \
                 or `seriatim store remove 'tephra clients'`"
            }
            None if self.as_str() == UNREGISTERED_PARTICIPANTS => {
                "a program writes to a store without a name: make it register that store, clean the store, then run \
                 `seriatim store remove 'unregistered participants'`"
            }
            None if self.as_str().starts_with(TABLES_PREFIX) => {
                "run `seriatim tables clean`, or `seriatim store remove` if that database is gone"
            }
            None => "run its cleaner, or `seriatim store remove` if its data is gone",
        }
    }
}

impl Published {
    /// The pointers that may belong to these writers; `None` if there never were any.
    pub fn unregistered(&self, writers: Unregistered) -> Option<RangeInclusive<WritePointer>> {
        let after = self.stores.own(writers.after()).or((writers == Unregistered::Plain).then_some(WritePointer(0)))?;
        // A bookmark is 0 until its second event, and a run of an earlier release does not heed it.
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
    /// A begin does not name its stores, and programs of earlier releases may leave the registration to a cleaner. So a store
    /// that is registered as they do it has to stand for every plain writer.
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

    /// Removes invalid transactions that every store has cleaned, up to the first that is held.
    pub(super) fn prune(&mut self) {
        let Some(cleaned) = self.stores.cleaned_to() else { return };
        let held = Unregistered::ALL.into_iter().filter_map(|writers| self.first_held(writers, |_| false));
        self.invalid.prune_to(held.map(|first| WritePointer(first.0.saturating_sub(1))).fold(cleaned, Ord::min));
    }
}
