//! The open transactions of the published state, by pointer and by deadline.
//!
//! A hashed timer wheel (Varghese and Lauck 1987, scheme 6): a deadline falls into the slot of its tick. What hangs there are
//! not transactions but *bunches*: neighbours that began with the same deadline, as those of a turn do. So beginning and
//! ending touch the transaction and a count of its bunch, and cost the same however many are open. Deadlines beyond one turn
//! of the wheel are passed over until their turn comes.

use std::ops::Range;

use crate::memory::prefetch;
use crate::pointer::{SequencerTime, WritePointer};
use crate::pointer_map::{self, PointerMap};
use crate::transaction::OpenTransaction;

/// Milliseconds of one slot of the wheel: how late an expiry may be noticed.
pub const TICK_MS: u64 = 64;
/// Slots of the wheel: 65 s in one turn, twice the default deadline.
const SLOTS: usize = 1024;
/// A transaction that was named as due and is still here is named again after this time.
const AGAIN_MS: u64 = 1_000;
/// Pointers from the first of a bunch to its last at most: so many are looked for when it is due.
const BUNCH_POINTERS: u64 = 256;
/// The end of a list, and no bunch.
const NONE: u32 = u32::MAX;

/// The open transactions; see the head of this file.
#[derive(Clone, Debug)]
pub struct OpenSet {
    places: PointerMap,
    entries: Vec<Entry>,
    free_entries: Vec<u32>,
    bunches: Vec<Bunch>,
    free_bunches: Vec<u32>,
    /// The bunch that the latest transaction joined.
    latest: u32,
    /// First bunch of each slot.
    slots: Vec<u32>,
    /// The tick up to which slots have been visited.
    visited: u64,
}

/// A transaction, on a line of its own.
#[derive(Clone, Debug)]
#[repr(align(64))]
struct Entry {
    transaction: OpenTransaction,
    /// `NONE` if it never comes due.
    bunch: u32,
}

#[derive(Clone, Debug)]
struct Bunch {
    first: u64,
    last: u64,
    /// Those of it that are open.
    open: u32,
    deadline: SequencerTime,
    /// When to look at it: its deadline, or later once it was named.
    due: u64,
    /// The slot it hangs in.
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
            bunches: Vec::new(),
            free_bunches: Vec::new(),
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

    /// Asks for the memory by which a transaction is found.
    pub(crate) fn prefetch_place(&self, tx: WritePointer) {
        self.places.prefetch(tx);
    }

    /// Asks for the memory by which neighbours will be found.
    pub(crate) fn prefetch_places(&self, pointers: Range<u64>) {
        pointers.step_by(pointer_map::WIDTH).for_each(|pointer| self.places.prefetch(WritePointer(pointer)));
    }

    /// Asks for the memory of the transaction itself, which has to be found for that.
    pub(crate) fn prefetch_entry(&self, tx: WritePointer) {
        if let Some(place) = self.places.get(tx) {
            prefetch(&self.entries[place as usize]);
        }
    }

    /// Asks for the memory of its bunch, for which the transaction has to be looked at.
    pub(crate) fn prefetch_bunch(&self, tx: WritePointer) {
        let bunch = self.places.get(tx).map(|place| self.entries[place as usize].bunch);
        if let Some(bunch) = bunch.filter(|bunch| *bunch != NONE) {
            prefetch(&self.bunches[bunch as usize]);
        }
    }

    /// The transaction with this pointer, if it is open.
    pub fn get(&self, tx: WritePointer) -> Option<&OpenTransaction> {
        self.places.get(tx).map(|place| &self.entries[place as usize].transaction)
    }

    /// The transaction with this pointer, to be changed in anything but its pointer and deadline.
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
        let entry = Entry { transaction, bunch: self.join(&transaction) };
        let place = put(&mut self.entries, &mut self.free_entries, entry);
        self.places.insert(transaction.tx, place);
        true
    }

    /// Takes a transaction out.
    pub fn remove(&mut self, tx: WritePointer) -> Option<OpenTransaction> {
        let place = self.places.remove(tx)?;
        self.free_entries.push(place);
        let Entry { transaction, bunch } = &self.entries[place as usize];
        let (transaction, bunch) = (*transaction, *bunch);
        if bunch != NONE {
            self.bunches[bunch as usize].open -= 1;
            if self.bunches[bunch as usize].open == 0 {
                self.unhang(bunch);
                self.free_bunches.push(bunch);
                if self.latest == bunch {
                    self.latest = NONE;
                }
            }
        }
        Some(transaction)
    }

    /// Gives every transaction at least until `earliest`: who survived a restart had no chance to end in between.
    pub fn postpone_to(&mut self, earliest: SequencerTime) {
        let mut all: Vec<OpenTransaction> = self.iter().copied().collect();
        all.sort_unstable_by_key(|open| open.tx);
        *self = OpenSet { visited: self.visited, ..OpenSet::default() };
        for open in all {
            let is_new = self.insert(OpenTransaction { deadline: open.deadline.max(earliest), ..open });
            debug_assert!(is_new);
        }
    }

    /// Calls `name` with every transaction whose deadline has passed. Who is still here a second later is named again.
    pub fn for_each_due(&mut self, now: SequencerTime, name: impl FnMut(&OpenTransaction)) {
        self.for_some_due(now, usize::MAX, name);
    }

    /// The same for `count` of them, and the rest of the last bunch. The next call goes on there.
    pub fn for_some_due(&mut self, now: SequencerTime, mut count: usize, mut name: impl FnMut(&OpenTransaction)) {
        let tick = now.0 / TICK_MS;
        let span = tick.saturating_sub(self.visited).min(SLOTS as u64);
        let (mut late, mut visited) = (Vec::new(), tick);
        'slots: for tick in tick - span..tick {
            let mut bunch = self.slots[tick as usize % SLOTS];
            while bunch != NONE {
                if count == 0 {
                    visited = tick;
                    break 'slots;
                }
                let Bunch { due, after, open, .. } = self.bunches[bunch as usize];
                if due <= now.0 {
                    count = count.saturating_sub(open as usize);
                    late.push(bunch);
                }
                bunch = after;
            }
        }
        self.visited = self.visited.max(visited);
        for bunch in late {
            let Bunch { first, last, .. } = self.bunches[bunch as usize];
            let places = (first..=last).filter_map(|pointer| self.places.get(WritePointer(pointer)));
            let entries = places.map(|place| &self.entries[place as usize]);
            entries.filter(|entry| entry.bunch == bunch).for_each(|entry| name(&entry.transaction));
            self.unhang(bunch);
            self.bunches[bunch as usize].due = now.0 + AGAIN_MS;
            self.hang(bunch);
        }
    }

    /// The bunch that a new transaction belongs to: the latest, if it goes on from there, or one of its own.
    fn join(&mut self, new: &OpenTransaction) -> u32 {
        let (tx, deadline) = (new.tx.0, new.deadline);
        if deadline == SequencerTime::NEVER {
            return NONE;
        }
        if self.latest != NONE {
            let bunch = &mut self.bunches[self.latest as usize];
            // One that was named before is looked at late.
            let is_fresh = bunch.due == bunch.deadline.0;
            if is_fresh && bunch.deadline == deadline && bunch.last < tx && tx - bunch.first < BUNCH_POINTERS {
                bunch.last = tx;
                bunch.open += 1;
                return self.latest;
            }
        }
        let bunch =
            Bunch { first: tx, last: tx, open: 1, deadline, due: deadline.0, slot: NONE, before: NONE, after: NONE };
        let place = put(&mut self.bunches, &mut self.free_bunches, bunch);
        self.hang(place);
        self.latest = place;
        place
    }

    /// Puts a bunch at the front of its slot's list.
    fn hang(&mut self, place: u32) {
        // A slot is visited once its tick has passed, so what is due at once hangs in the next one to be visited.
        let slot = (self.bunches[place as usize].due / TICK_MS).max(self.visited) as usize % SLOTS;
        let first = std::mem::replace(&mut self.slots[slot], place);
        if first != NONE {
            self.bunches[first as usize].before = place;
        }
        let bunch = &mut self.bunches[place as usize];
        (bunch.slot, bunch.before, bunch.after) = (slot as u32, NONE, first);
    }

    fn unhang(&mut self, place: u32) {
        let Bunch { slot, before, after, .. } = self.bunches[place as usize];
        match before {
            NONE => self.slots[slot as usize] = after,
            before => self.bunches[before as usize].after = after,
        }
        if after != NONE {
            self.bunches[after as usize].before = before;
        }
    }
}

/// Puts an item where one has gone, or at the end.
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
        let mut named = Vec::new();
        set.for_each_due(SequencerTime(now), |open| named.push(open.tx.0));
        named.sort();
        named
    }

    #[test]
    fn names_each_transaction_soon_after_its_deadline_and_never_before() {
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
    fn who_is_named_and_stays_is_named_again() {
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
    fn survivors_keep_the_time_they_are_promised() {
        let mut set = OpenSet::default();
        assert!(set.insert(open_transaction(1, 50)));
        assert!(set.insert(open_transaction(2, 90_000)));
        set.postpone_to(SequencerTime(5_000));
        assert_eq!(due(&mut set, 4_990), []);
        assert_eq!(due(&mut set, 5_100), [1]);
        assert_eq!(set.get(WritePointer(2)).unwrap().deadline.0, 90_000);
    }

    #[test]
    fn neighbours_with_one_deadline_come_due_together_and_end_one_by_one() {
        for seed in 1..=4u64 {
            let mut dice = fastrand::Rng::with_seed(seed);
            let mut set = OpenSet::default();
            // Deadline, and when it was named last.
            let mut model: std::collections::BTreeMap<u64, (u64, Option<u64>)> = Default::default();
            let (mut now, mut next) = (0, 1);
            for _ in 0..2_000 {
                match dice.u8(..8) {
                    0 => {
                        now += dice.u64(..400);
                        let named = due(&mut set, now);
                        for (tx, (deadline, last_named)) in &mut model {
                            let due = last_named.map_or(*deadline, |at| at + AGAIN_MS);
                            let context = format!("seed {seed}: {tx}, due at {due}, at {now}");
                            match named.contains(tx) {
                                true => assert!(due <= now, "{context} named"),
                                false => assert!(now < due + 2 * TICK_MS, "{context} not named"),
                            }
                            *last_named = if named.contains(tx) { Some(now) } else { *last_named };
                        }
                    }
                    1..=3 => {
                        if let Some(tx) = model.keys().nth(dice.usize(..model.len().max(1))).copied() {
                            model.remove(&tx);
                            assert_eq!(set.remove(WritePointer(tx)).unwrap().tx.0, tx, "seed {seed}");
                        }
                    }
                    _ => {
                        let deadline = now + [500, 500, 2_000, 90_000][dice.usize(..4)];
                        for _ in 0..dice.u64(1..20) {
                            next += [1, 1, 1, 1, 300][dice.usize(..5)];
                            assert!(set.insert(open_transaction(next, deadline)), "seed {seed}");
                            model.insert(next, (deadline, None));
                        }
                    }
                }
                assert_eq!(set.len(), model.len());
            }
            assert!(set.iter().all(|open| model.contains_key(&open.tx.0)));
            model.keys().for_each(|tx| assert!(set.remove(WritePointer(*tx)).is_some()));
            assert_eq!(set.free_bunches.len(), set.bunches.len(), "seed {seed}: a bunch is left");
            assert!(set.slots.iter().all(|slot| *slot == NONE), "seed {seed}: a bunch hangs");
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
