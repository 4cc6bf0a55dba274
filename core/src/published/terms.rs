//! The terms of a run: the settings that its clients rely on after it has ended.
//!
//! Each run logs them with its start, as the name of a bookmark. The bookmark stays at 0.
//! A stored run may lack it, and its terms are then unknown.

use super::Published;
use super::holds::{PLAIN_USED, Unregistered};
use crate::event::Event;
use crate::invalid::WRITES_WITHOUT_DEADLINE_MS;
use crate::pointer::WritePointer;
use crate::store::{RegisteredStore, StoreName, own_bookmark};

const PREFIX: &str = "\0server/run/";
/// The longest timeout that any transaction has had beyond the terms of its run, in ms.
const LONGEST_TIMEOUT: &str = "longest-timeout";
/// The bookmark which says that readers may rely on holds of the short bound. The holds themselves are not logged.
const SHORT_HOLDS: &str = "short-holds";
/// The pointer up to which remote clients of an embedded sequencer may have begun transactions.
const REMOTE_BEGINS: &str = "remote-begins";
/// The greatest term that fits into the name: 557 years.
const TERM_MS_MAX: u64 = (1 << 44) - 1;
/// What a run without terms is taken to have announced: the default setting.
const UNKNOWN_SNAPSHOT_AGE_MS: u64 = 60_000;

/// What a run promises to its clients, in ms.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Terms {
    /// The longest timeout of a begin that is answered before it is durable.
    pub timeout_ms: u64,
    /// Maximum age of a snapshot that is read without an open transaction.
    pub snapshot_age_ms: u64,
    /// Time for which a write may be in transit.
    pub write_delay_ms: u64,
}

impl Terms {
    fn name(self, boot: u64) -> StoreName {
        let [timeout, age, delay] =
            [self.timeout_ms, self.snapshot_age_ms, self.write_delay_ms].map(|ms| ms.min(TERM_MS_MAX));
        StoreName::new(&format!("{PREFIX}{boot:x}/{timeout:x}/{age:x}/{delay:x}")).expect("at most 64 bytes")
    }

    fn parse(name: &StoreName) -> Option<(u64, Terms)> {
        let mut numbers = name.as_str().strip_prefix(PREFIX)?.split('/').map(|hex| u64::from_str_radix(hex, 16).ok());
        let mut next = || numbers.next().flatten();
        Some((next()?, Terms { timeout_ms: next()?, snapshot_age_ms: next()?, write_delay_ms: next()? }))
    }

    /// The greater of each term.
    #[must_use]
    pub fn max(self, other: Terms) -> Terms {
        Terms {
            timeout_ms: self.timeout_ms.max(other.timeout_ms),
            snapshot_age_ms: self.snapshot_age_ms.max(other.snapshot_age_ms),
            write_delay_ms: self.write_delay_ms.max(other.write_delay_ms),
        }
    }

    /// Whether a run with these terms keeps those of an earlier run anyway.
    fn keeps(self, earlier: Terms) -> bool {
        self.snapshot_age_ms >= earlier.snapshot_age_ms && self.write_delay_ms >= earlier.write_delay_ms
    }
}

impl Published {
    fn all_terms(&self) -> impl Iterator<Item = (&StoreName, u64, Terms)> {
        self.stores
            .bookmarks_from(PREFIX)
            .filter_map(|name| Terms::parse(name).map(|(boot, terms)| (name, boot, terms)))
    }

    /// The terms of the current run; `None` if it has logged none.
    pub fn terms(&self) -> Option<Terms> {
        self.all_terms().find(|(_, boot, _)| *boot == self.boot).map(|(.., terms)| terms)
    }

    /// The terms of earlier runs that may still bind this one, with their bookmarks.
    pub fn earlier_terms(&self) -> impl Iterator<Item = (&StoreName, Terms)> {
        self.all_terms().filter(|(_, boot, _)| *boot != self.boot).map(|(name, _, terms)| (name, terms))
    }

    /// The events that follow the [`Event::Start`] of the next run.
    pub fn terms_events<Ids>(&self, boot: u64, terms: Terms, at_ms: u64) -> Vec<Event<Ids>> {
        let mut events = Vec::new();
        if self.boot != 0 && self.terms().is_none() {
            // That run began transactions for any writer without saying so.
            events.extend(Unregistered::ALL.into_iter().filter_map(|writers| self.reopen(writers)));
            let assumed = Terms { snapshot_age_ms: UNKNOWN_SNAPSHOT_AGE_MS, ..Terms::default() };
            if !terms.keeps(assumed) {
                events.push(Event::StoreRegistered { name: assumed.name(self.boot), at_ms });
            }
        }
        events.push(Event::StoreRegistered { name: terms.name(boot), at_ms });
        let kept = self.all_terms().filter(|(.., earlier)| terms.keeps(*earlier));
        events.extend(kept.map(|(name, ..)| Event::StoreRemoved { name: name.clone() }));
        events
    }

    /// The events that record a transaction's timeout, if it is the longest so far. A restore needs it.
    pub fn timeout_events(&self, timeout_ms: u64, at_ms: u64) -> Vec<Event> {
        self.stores.raise_own(LONGEST_TIMEOUT, WritePointer(timeout_ms.min(TERM_MS_MAX)), at_ms)
    }

    /// The pointer above which only the process of an embedded sequencer has begun transactions.
    pub fn remote_begins_until(&self) -> WritePointer {
        self.stores.own(REMOTE_BEGINS).unwrap_or_default()
    }

    /// The events that raise [`Published::remote_begins_until`].
    pub fn remote_begins_events(&self, until: WritePointer, at_ms: u64) -> Vec<Event> {
        self.stores.raise_own(REMOTE_BEGINS, until, at_ms)
    }

    /// Whether readers may rely on holds of the short bound, which a new run does not know.
    pub fn has_short_holds(&self) -> bool {
        self.stores.own(SHORT_HOLDS).is_some()
    }

    /// The event after which [`Published::has_short_holds`] returns `are_in_use`.
    pub fn short_holds_event(are_in_use: bool, at_ms: u64) -> Event {
        let name = own_bookmark(SHORT_HOLDS);
        if are_in_use { Event::StoreRegistered { name, at_ms } } else { Event::StoreRemoved { name } }
    }

    /// As [`Published::terms_events`], for a run that stands for everything that the sequencer did after this state. Its
    /// clients are taken to be like those before.
    pub fn abandoned_terms_events<Ids>(&self, boot: u64, at_ms: u64) -> Vec<Event<Ids>> {
        let mut terms = self.all_terms().map(|(.., terms)| terms).fold(Terms::default(), Terms::max);
        terms.timeout_ms = terms.timeout_ms.max(self.longest_timeout_ms());
        let mut events = Vec::from_iter(self.reopen(Unregistered::Tephra));
        events.extend(self.stores.own(PLAIN_USED).and(self.reopen(Unregistered::Plain)));
        events.extend(self.terms_events(boot, terms, at_ms));
        events
    }

    /// The events that precede the start of such a run. A pointer whose begin was logged after this state may have any timeout.
    pub fn abandoning_events<Ids>(&self, at_ms: u64) -> Vec<Event<Ids>> {
        let timeout_ms = self.longest_timeout_ms();
        let Some(terms) = self.terms().filter(|terms| terms.timeout_ms < timeout_ms) else { return Vec::new() };
        let (old, new) = (terms.name(self.boot), Terms { timeout_ms, ..terms }.name(self.boot));
        vec![Event::StoreRemoved { name: old }, Event::StoreRegistered { name: new, at_ms }]
    }

    fn longest_timeout_ms(&self) -> u64 {
        let logged = self.stores.own(LONGEST_TIMEOUT).unwrap_or_default().0;
        if self.terms().is_some() { logged } else { logged.max(WRITES_WITHOUT_DEADLINE_MS) }
    }

    /// Before a restore to this state: takes over what a later state shows of the clients. `None` stands for one that
    /// cannot be read.
    pub fn learn_from(&mut self, later: Option<&Published>) {
        let unknown = Published::new(1);
        let later = later.unwrap_or(&unknown);
        let longest = WritePointer(self.longest_timeout_ms().max(later.longest_timeout_ms()));
        let mut learnt = vec![(own_bookmark(LONGEST_TIMEOUT), longest)];
        let mut add = |name| learnt.push((name, WritePointer(0)));
        later.all_terms().for_each(|(name, ..)| add(name.clone()));
        if later.admits(Unregistered::Plain) || later.stores.own(PLAIN_USED).is_some() {
            add(own_bookmark(PLAIN_USED));
        }
        if later.unregistered(Unregistered::Tephra).is_some() && self.unregistered(Unregistered::Tephra).is_none() {
            add(own_bookmark(Unregistered::Tephra.after()));
        }
        for (name, bound) in learnt {
            self.stores.insert(name, RegisteredStore { bound, ..RegisteredStore::default() });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::{apply, begin_record, started};
    use crate::pointer::SequencerTime;

    #[test]
    fn restore_gives_a_lost_pointer_the_longest_timeout() {
        let mut state = started(16, SequencerTime(0), 100, 1000);
        let mut events = state.terms_events(state.boot(), Terms { timeout_ms: 30_000, ..Terms::default() }, 0);
        events.extend(state.timeout_events(3_600_000, 0));
        events.push(Event::Begin(begin_record(101, 1)));
        events.into_iter().for_each(|event| drop(apply(&mut state, event)));
        state.abandoning_events(0).into_iter().for_each(|event| drop(apply(&mut state, event)));
        apply(&mut state, Event::Start { boot: 9, first: WritePointer(1000), time: SequencerTime(0) });
        assert_eq!(state.invalid_transaction(WritePointer(100)).unwrap().writes_until, SequencerTime(3_600_000));
    }
}
