//! The open transactions of the published state, by pointer and by deadline.
//!
//! Deadlines are tracked in a hashed timer wheel (Varghese and Lauck 1987, scheme 6). Nearby transactions with the same
//! deadline, such as those of one turn, share one *timer*. So a begin or an end touches only the transaction and its
//! timer's count, and takes constant time. Deadlines beyond one revolution of the wheel are skipped until they are due.

use std::ops::Range;

use crate::memory::prefetch;
use crate::pointer::{SequencerTime, WritePointer};
use crate::pointer_map::{self, PointerMap};
use crate::transaction::OpenTransaction;

/// Milliseconds of one slot of the wheel: how late an expiry may be noticed.
pub const TICK_MS: u64 = 64;
/// Slots of the wheel: 65 s per revolution, twice the default timeout.
const SLOTS: usize = 1024;
/// Delay after which an expired transaction that is still open is reported again.
const REPEAT_MS: u64 = 1_000;
/// Maximum pointer range of one timer. The whole range is searched when the timer fires.
const TIMER_POINTERS: u64 = 256;
/// The end of a list, or no timer.
const NONE: u32 = u32::MAX;

/// Open transactions, indexed by pointer and by deadline.
#[derive(Clone, Debug)]
pub struct OpenSet {
    places: PointerMap,
    entries: Vec<Entry>,
    free_entries: Vec<u32>,
    timers: Vec<Timer>,
    free_timers: Vec<u32>,
    /// The timer that the latest transaction joined.
    latest: u32,
    /// First timer of each slot.
    slots: Vec<u32>,
    /// The tick up to which slots have been visited.
    visited: u64,
}

/// A transaction, on its own cache line.
#[derive(Clone, Debug)]
#[repr(align(64))]
struct Entry {
    transaction: OpenTransaction,
    /// `NONE` if it never comes due.
    timer: u32,
}

#[derive(Clone, Debug)]
struct Timer {
    first: u64,
    last: u64,
    /// Number of its transactions that are still open.
    open: u32,
    deadline: SequencerTime,
    /// Next firing time: the deadline, or later if the timer has fired before.
    due: u64,
    /// The wheel slot whose list contains it.
    slot: u32,
    before: u32,
    after: u32,
}

impl Default for OpenSet {
    fn default() -> OpenSet {
        OpenSet {
            places: PointerMap::default(),
            entries: Vec::new(),
            free_entries: Vec::new(),
            timers: Vec::new(),
            free_timers: Vec::new(),
            latest: NONE,
            slots: vec![NONE; SLOTS],
            visited: 0,
        }
    }
}

impl OpenSet {
    /// Number of open transactions.
    pub fn len(&self) -> usize {
        self.places.len()
    }

    /// Prefetches a transaction's index entry.
    pub(crate) fn prefetch_place(&self, tx: WritePointer) {
        self.places.prefetch(tx);
    }

    /// Prefetches the index entries of a range of pointers.
    pub(crate) fn prefetch_places(&self, pointers: Range<u64>) {
        pointers.step_by(pointer_map::WIDTH).for_each(|pointer| self.places.prefetch(WritePointer(pointer)));
    }

    /// Prefetches the transaction itself. Reads its index entry.
    pub(crate) fn prefetch_entry(&self, tx: WritePointer) {
        if let Some(place) = self.places.get(tx) {
            prefetch(&self.entries[place as usize]);
        }
    }

    /// Prefetches a transaction's timer. Reads the transaction.
    pub(crate) fn prefetch_timer(&self, tx: WritePointer) {
        let timer = self.places.get(tx).map(|place| self.entries[place as usize].timer);
        if let Some(timer) = timer.filter(|timer| *timer != NONE) {
            prefetch(&self.timers[timer as usize]);
        }
    }

    /// The transaction with this pointer, if it is open.
    pub fn get(&self, tx: WritePointer) -> Option<&OpenTransaction> {
        self.places.get(tx).map(|place| &self.entries[place as usize].transaction)
    }

    /// The transaction with this pointer. The caller must not change its pointer or deadline.
    pub fn get_mut(&mut self, tx: WritePointer) -> Option<&mut OpenTransaction> {
        self.places.get(tx).map(|place| &mut self.entries[place as usize].transaction)
    }

    /// Every open transaction, in no order.
    pub fn iter(&self) -> impl Iterator<Item = &OpenTransaction> {
        self.places.places().map(|place| &self.entries[place as usize].transaction)
    }

    /// Adds a transaction. False, and nothing is added, if there is one with its pointer.
    #[must_use]
    pub fn insert(&mut self, transaction: OpenTransaction) -> bool {
        if self.places.get(transaction.tx).is_some() {
            return false;
        }
        let entry = Entry { transaction, timer: self.join(&transaction) };
        let place = put(&mut self.entries, &mut self.free_entries, entry);
        self.places.insert(transaction.tx, place);
        true
    }

    pub fn remove(&mut self, tx: WritePointer) -> Option<OpenTransaction> {
        let place = self.places.remove(tx)?;
        self.free_entries.push(place);
        let Entry { transaction, timer } = &self.entries[place as usize];
        let (transaction, timer) = (*transaction, *timer);
        if timer != NONE {
            self.timers[timer as usize].open -= 1;
            if self.timers[timer as usize].open == 0 {
                self.unlink(timer);
                self.free_timers.push(timer);
                if self.latest == timer {
                    self.latest = NONE;
                }
            }
        }
        Some(transaction)
    }

    /// Extends all deadlines to at least `earliest`: clients could not end their transactions during a restart.
    pub fn postpone_to(&mut self, earliest: SequencerTime) {
        let mut all: Vec<OpenTransaction> = self.iter().copied().collect();
        all.sort_unstable_by_key(|open| open.tx);
        *self = OpenSet { visited: self.visited, ..OpenSet::default() };
        for open in all {
            let is_new = self.insert(OpenTransaction { deadline: open.deadline.max(earliest), ..open });
            debug_assert!(is_new);
        }
    }

    /// Calls `report` with every transaction whose deadline has passed, and again each second while it stays open.
    pub fn for_each_due(&mut self, now: SequencerTime, report: impl FnMut(&OpenTransaction)) {
        self.for_some_due(now, usize::MAX, report);
    }

    /// The same, but stops after the timer that reaches `count` transactions. The next call continues there.
    pub fn for_some_due(&mut self, now: SequencerTime, mut count: usize, mut report: impl FnMut(&OpenTransaction)) {
        let tick = now.0 / TICK_MS;
        let span = tick.saturating_sub(self.visited).min(SLOTS as u64);
        let (mut late, mut visited) = (Vec::new(), tick);
        'slots: for tick in tick - span..tick {
            let mut timer = self.slots[tick as usize % SLOTS];
            while timer != NONE {
                if count == 0 {
                    visited = tick;
                    break 'slots;
                }
                let Timer { due, after, open, .. } = self.timers[timer as usize];
                if due <= now.0 {
                    count = count.saturating_sub(open as usize);
                    late.push(timer);
                }
                timer = after;
            }
        }
        self.visited = self.visited.max(visited);
        for timer in late {
            let Timer { first, last, .. } = self.timers[timer as usize];
            let places = (first..=last).filter_map(|pointer| self.places.get(WritePointer(pointer)));
            let entries = places.map(|place| &self.entries[place as usize]);
            entries.filter(|entry| entry.timer == timer).for_each(|entry| report(&entry.transaction));
            self.unlink(timer);
            self.timers[timer as usize].due = now.0 + REPEAT_MS;
            self.link(timer);
        }
    }

    /// The timer for a new transaction: the latest one if deadline and pointer range fit, or else a new one.
    fn join(&mut self, new: &OpenTransaction) -> u32 {
        let (tx, deadline) = (new.tx.0, new.deadline);
        if deadline == SequencerTime::NEVER {
            return NONE;
        }
        if self.latest != NONE {
            let timer = &mut self.timers[self.latest as usize];
            // A timer that has fired is rescheduled, and would report the new transaction late.
            let is_fresh = timer.due == timer.deadline.0;
            if is_fresh && timer.deadline == deadline && timer.last < tx && tx - timer.first < TIMER_POINTERS {
                timer.last = tx;
                timer.open += 1;
                return self.latest;
            }
        }
        let timer =
            Timer { first: tx, last: tx, open: 1, deadline, due: deadline.0, slot: NONE, before: NONE, after: NONE };
        let place = put(&mut self.timers, &mut self.free_timers, timer);
        self.link(place);
        self.latest = place;
        place
    }

    /// Inserts a timer at the front of its slot's list.
    fn link(&mut self, place: u32) {
        // A slot is visited after its tick, so an overdue timer goes into the next slot to be visited.
        let slot = (self.timers[place as usize].due / TICK_MS).max(self.visited) as usize % SLOTS;
        let first = std::mem::replace(&mut self.slots[slot], place);
        if first != NONE {
            self.timers[first as usize].before = place;
        }
        let timer = &mut self.timers[place as usize];
        (timer.slot, timer.before, timer.after) = (slot as u32, NONE, first);
    }

    fn unlink(&mut self, place: u32) {
        let Timer { slot, before, after, .. } = self.timers[place as usize];
        match before {
            NONE => self.slots[slot as usize] = after,
            before => self.timers[before as usize].after = after,
        }
        if after != NONE {
            self.timers[after as usize].before = before;
        }
    }
}

/// Stores an item at a free index, or appends it.
fn put<T>(items: &mut Vec<T>, free: &mut Vec<u32>, item: T) -> u32 {
    match free.pop() {
        Some(place) => {
            items[place as usize] = item;
            place
        }
        None => {
            items.push(item);
            (items.len() - 1) as u32
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::open_transaction;

    fn due(set: &mut OpenSet, now: u64) -> Vec<u64> {
        let mut reported = Vec::new();
        set.for_each_due(SequencerTime(now), |open| reported.push(open.tx.0));
        reported.sort();
        reported
    }

    #[test]
    fn expiry_is_reported_soon_after_the_deadline() {
        let mut set = OpenSet::default();
        let deadlines = [1, 100, 101, 5_000, 30_000, 64 * 1024 + 10, 200_000, u64::MAX];
        for (tx, deadline) in deadlines.into_iter().enumerate() {
            assert!(set.insert(open_transaction(tx as u64, deadline)));
        }
        set.remove(WritePointer(3));
        let mut seen = vec![None; deadlines.len()];
        for now in (0..300_000).step_by(10) {
            for tx in due(&mut set, now) {
                assert!(deadlines[tx as usize] <= now, "{tx} named at {now}");
                seen[tx as usize].get_or_insert(now);
            }
        }
        for (tx, deadline) in deadlines.into_iter().enumerate() {
            match (tx, seen[tx]) {
                (3, seen) => assert_eq!(seen, None),
                (_, None) => assert_eq!(deadline, u64::MAX),
                (_, Some(at)) => assert!(at <= deadline + 2 * TICK_MS, "{tx} due {deadline} named at {at}"),
            }
        }
        assert_eq!(set.len(), deadlines.len() - 1);
    }

    #[test]
    fn expired_transaction_is_reported_until_removed() {
        let mut set = OpenSet::default();
        assert!(set.insert(open_transaction(1, 50)));
        assert_eq!(due(&mut set, 200), [1]);
        assert_eq!(due(&mut set, 400), []);
        assert_eq!(due(&mut set, 2_000), [1]);
        assert!(!set.insert(open_transaction(1, 9)), "it is there");
        set.remove(WritePointer(1));
        assert_eq!(due(&mut set, 9_000), []);
    }

    #[test]
    fn postponing_extends_only_earlier_deadlines() {
        let mut set = OpenSet::default();
        assert!(set.insert(open_transaction(1, 50)));
        assert!(set.insert(open_transaction(2, 90_000)));
        set.postpone_to(SequencerTime(5_000));
        assert_eq!(due(&mut set, 4_990), []);
        assert_eq!(due(&mut set, 5_100), [1]);
        assert_eq!(set.get(WritePointer(2)).unwrap().deadline.0, 90_000);
    }

    #[test]
    fn shared_timers_match_a_model_under_random_steps() {
        for seed in 1..=4u64 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut set = OpenSet::default();
            // Deadline and time of the last report.
            let mut model: std::collections::BTreeMap<u64, (u64, Option<u64>)> = Default::default();
            let (mut now, mut next) = (0, 1);
            for _ in 0..2_000 {
                match rng.u8(..8) {
                    0 => {
                        now += rng.u64(..400);
                        let reported = due(&mut set, now);
                        for (tx, (deadline, last_reported)) in &mut model {
                            let due = last_reported.map_or(*deadline, |at| at + REPEAT_MS);
                            let context = format!("seed {seed}: {tx}, due at {due}, at {now}");
                            match reported.contains(tx) {
                                true => assert!(due <= now, "{context} named"),
                                false => assert!(now < due + 2 * TICK_MS, "{context} not named"),
                            }
                            *last_reported = if reported.contains(tx) { Some(now) } else { *last_reported };
                        }
                    }
                    1..=3 => {
                        if let Some(tx) = model.keys().nth(rng.usize(..model.len().max(1))).copied() {
                            model.remove(&tx);
                            assert_eq!(set.remove(WritePointer(tx)).unwrap().tx.0, tx, "seed {seed}");
                        }
                    }
                    _ => {
                        let deadline = now + [500, 500, 2_000, 90_000][rng.usize(..4)];
                        for _ in 0..rng.u64(1..20) {
                            next += [1, 1, 1, 1, 300][rng.usize(..5)];
                            assert!(set.insert(open_transaction(next, deadline)), "seed {seed}");
                            model.insert(next, (deadline, None));
                        }
                    }
                }
                assert_eq!(set.len(), model.len());
            }
            assert!(set.iter().all(|open| model.contains_key(&open.tx.0)));
            model.keys().for_each(|tx| assert!(set.remove(WritePointer(*tx)).is_some()));
            assert_eq!(set.free_timers.len(), set.timers.len(), "seed {seed}: a timer leaked");
            assert!(set.slots.iter().all(|slot| *slot == NONE), "seed {seed}: a timer is still linked");
        }
    }

    #[test]
    fn a_long_pause_visits_every_slot_once() {
        let mut set = OpenSet::default();
        for tx in 0..5_000 {
            assert!(set.insert(open_transaction(tx, tx * 37)));
        }
        assert_eq!(due(&mut set, 10_000_000).len(), 5_000);
    }
}
