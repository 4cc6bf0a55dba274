//! The open transactions of the published state, by pointer and by deadline.
//!
//! The set is a sparse bitmap of 64-pointer *words*. Transactions that begin together share one copy of their fields,
//! and a word has one timer. So a begin or an end of up to 64 neighbours takes one lookup and one mask.

use std::collections::BTreeSet;
use std::collections::hash_map::Entry;
use std::ops::Range;
use std::sync::OnceLock;

use rustc_hash::FxHashMap;

use crate::pointer::{SequencerTime, WritePointer};
use crate::pointer_page::bits;
use crate::transaction::OpenTransaction;

/// Resolution of the timers, in ms: how late an expiry may be noticed.
pub const TICK_MS: u64 = 64;
/// Delay after which an expired transaction that is still open is reported again.
const REPEAT_MS: u64 = 1_000;
/// Pointers in one word.
pub(crate) const WORD_POINTERS: u64 = u64::BITS as u64;

/// Open transactions, indexed by pointer and by deadline.
#[derive(Clone, Debug, Default)]
pub struct OpenSet {
    /// The words that have an open transaction, by number, and `kept`.
    words: FxHashMap<u64, Word>,
    /// The word that became empty last. With one transaction at a time, the next begin needs it again.
    kept: u64,
    /// Each word's `due` and number.
    timers: BTreeSet<(u64, u64)>,
    len: usize,
}

#[derive(Clone, Debug)]
struct Word {
    open: u64,
    /// No block is due before this time.
    due: u64,
    /// Each open transaction is a member of exactly one. Ended ones may still be members.
    blocks: Vec<Block>,
    /// One copy for each transaction, made when a caller needs references. May include ended transactions.
    expanded: OnceLock<Box<[OpenTransaction]>>,
}

/// Transactions of one word that differ only in their pointers.
#[derive(Clone, Copy, Debug)]
struct Block {
    members: u64,
    /// When they are reported next: the deadline, or later if they were reported before.
    due: u64,
    /// The fields of one of them.
    shared: OpenTransaction,
}

impl OpenSet {
    /// Number of open transactions.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn contains(&self, tx: WritePointer) -> bool {
        self.word_of(tx).is_some()
    }

    /// The open transactions among these pointers, ascending.
    pub fn within(&self, pointers: Range<u64>) -> impl Iterator<Item = WritePointer> {
        let numbers = pointers.start / WORD_POINTERS..pointers.end.div_ceil(WORD_POINTERS);
        let words = numbers.filter_map(|number| Some((number, self.words.get(&number).filter(|word| word.open != 0)?)));
        words.flat_map(move |(number, word)| {
            let in_word = pointers.start.max(number * WORD_POINTERS)..pointers.end.min((number + 1) * WORD_POINTERS);
            in_word.map(WritePointer).filter(|tx| word.open & bit(*tx) != 0)
        })
    }

    /// The transaction with this pointer, if it is open.
    pub fn get(&self, tx: WritePointer) -> Option<OpenTransaction> {
        let block = self.word_of(tx)?.blocks.iter().find(|block| block.members & bit(tx) != 0)?;
        Some(OpenTransaction { tx, ..block.shared })
    }

    /// As [`OpenSet::get`], at the cost of expanding the transaction's word.
    pub fn get_ref(&self, tx: WritePointer) -> Option<&OpenTransaction> {
        self.word_of(tx)?.iter_refs().find(|open| open.tx == tx)
    }

    /// Every open transaction, in no order.
    pub fn iter(&self) -> impl Iterator<Item = OpenTransaction> {
        self.words.values().flat_map(Word::iter)
    }

    /// As [`OpenSet::iter`], at the cost of expanding every word.
    pub fn iter_refs(&self) -> impl Iterator<Item = &OpenTransaction> {
        self.words.values().flat_map(Word::iter_refs)
    }

    /// The transaction with this pointer, in a block of its own. The caller must not change its pointer or deadline.
    pub fn get_mut(&mut self, tx: WritePointer) -> Option<&mut OpenTransaction> {
        let word = self.words.get_mut(&(tx.0 / WORD_POINTERS)).filter(|word| word.open & bit(tx) != 0)?;
        let mut at = word.blocks.iter().position(|block| block.members & bit(tx) != 0)?;
        word.expanded.take();
        if word.blocks[at].members != bit(tx) {
            word.blocks[at].members &= !bit(tx);
            word.blocks.push(Block { members: bit(tx), ..word.blocks[at] });
            at = word.blocks.len() - 1;
        }
        word.blocks[at].shared.tx = tx;
        Some(&mut word.blocks[at].shared)
    }

    /// Adds a transaction. False, and nothing is added, if there is one with its pointer.
    #[must_use]
    pub fn insert(&mut self, transaction: OpenTransaction) -> bool {
        self.insert_range(transaction, transaction.tx.0 + 1).is_ok()
    }

    /// Adds `first`, and its like under every further pointer below `end`. Fails with a pointer that is open already.
    pub fn insert_range(&mut self, first: OpenTransaction, end: u64) -> Result<(), WritePointer> {
        let (mut at, due) = (first.tx.0, first.deadline.0);
        while at < end {
            let number = at / WORD_POINTERS;
            let stop = end.min((number + 1) * WORD_POINTERS);
            let shared = OpenTransaction { tx: WritePointer(at), ..first };
            let block = Block { members: mask(at..stop), due, shared };
            match self.words.entry(number) {
                Entry::Vacant(new) => {
                    new.insert(Word { open: block.members, due, blocks: vec![block], expanded: OnceLock::new() });
                    self.timers.insert((due, number));
                }
                Entry::Occupied(known) => {
                    let word = known.into_mut();
                    if let Some(repeated) = block.iter(word.open).next() {
                        return Err(repeated.tx);
                    }
                    word.add(block);
                    if due < word.due {
                        self.timers.remove(&(std::mem::replace(&mut word.due, due), number));
                        self.timers.insert((due, number));
                    }
                }
            }
            self.len += (stop - at) as usize;
            at = stop;
        }
        Ok(())
    }

    pub fn remove(&mut self, tx: WritePointer) -> Option<OpenTransaction> {
        self.get(tx).filter(|_| self.remove_range(tx.0..tx.0 + 1))
    }

    /// Removes a non-empty range within one word. False, and nothing is removed, unless all of it is open.
    #[inline]
    pub fn remove_range(&mut self, pointers: Range<u64>) -> bool {
        let (number, count) = (pointers.start / WORD_POINTERS, pointers.end - pointers.start);
        let ended = mask(pointers);
        let Some(word) = self.words.get_mut(&number).filter(|word| word.open & ended == ended) else { return false };
        word.open &= !ended;
        self.len -= count as usize;
        if word.open == 0 {
            word.blocks.clear();
            if number != self.kept {
                self.keep(number);
            }
        } else if word.blocks.len() > 2 {
            word.shrink();
        }
        true
    }

    fn keep(&mut self, number: u64) {
        let before = std::mem::replace(&mut self.kept, number);
        if let Entry::Occupied(word) = self.words.entry(before)
            && word.get().open == 0
        {
            self.timers.remove(&(word.remove().due, before));
        }
    }

    /// Extends all deadlines to at least `earliest`: clients could not end their transactions during a restart.
    pub fn postpone_to(&mut self, earliest: SequencerTime) {
        self.timers.clear();
        for (number, word) in &mut self.words {
            word.expanded.take();
            for block in &mut word.blocks {
                block.shared.deadline = block.shared.deadline.max(earliest);
                block.due = block.shared.deadline.0;
            }
            self.timers.insert((word.reschedule(), *number));
        }
    }

    /// Calls `report` with every transaction whose deadline has passed, and again each second while it stays open.
    /// Stops after the word that reaches `count` transactions. The next call continues there.
    pub fn for_some_due(&mut self, now: SequencerTime, mut count: usize, mut report: impl FnMut(&OpenTransaction)) {
        let is_due = |due: u64| due < now.0 - now.0 % TICK_MS;
        while count > 0
            && let Some((_, number)) = self.timers.first().copied().filter(|(due, _)| is_due(*due))
        {
            self.timers.pop_first();
            let word = self.words.get_mut(&number).expect("a timer has its word");
            let mut reported = 0;
            for block in word.blocks.iter_mut().filter(|block| is_due(block.due)) {
                block.iter(word.open).for_each(|open| report(&open));
                reported += (block.members & word.open).count_ones() as usize;
                block.due = now.plus_ms(REPEAT_MS).0;
            }
            // A timer whose transactions have ended is work too.
            count = count.saturating_sub(reported.max(1));
            self.timers.insert((word.reschedule(), number));
        }
    }

    /// The word of an open transaction.
    fn word_of(&self, tx: WritePointer) -> Option<&Word> {
        self.words.get(&(tx.0 / WORD_POINTERS)).filter(|word| word.open & bit(tx) != 0)
    }
}

impl Word {
    fn iter(&self) -> impl Iterator<Item = OpenTransaction> {
        self.blocks.iter().flat_map(|block| block.iter(self.open))
    }

    fn iter_refs(&self) -> impl Iterator<Item = &OpenTransaction> {
        self.expanded.get_or_init(|| self.iter().collect()).iter().filter(|open| self.open & bit(open.tx) != 0)
    }

    /// Adds transactions whose pointers were never in the word.
    fn add(&mut self, block: Block) {
        self.open |= block.members;
        self.expanded.take();
        let is_alike = |last: &&mut Block| {
            last.due == block.due && last.shared == OpenTransaction { tx: last.shared.tx, ..block.shared }
        };
        match self.blocks.last_mut().filter(is_alike) {
            Some(last) => last.members |= block.members,
            None => self.blocks.push(block),
        }
    }

    /// Frees the blocks of ended transactions once they are the majority, so that one straggler does not keep 64.
    fn shrink(&mut self) {
        if self.blocks.len() > 2 * self.open.count_ones() as usize {
            self.blocks.retain(|block| block.members & self.open != 0);
            self.blocks.shrink_to_fit();
            self.expanded.take();
        }
    }

    /// Sets `due` to that of the earliest open transaction, and returns it.
    fn reschedule(&mut self) -> u64 {
        let open = self.blocks.iter().filter(|block| block.members & self.open != 0);
        self.due = open.map(|block| block.due).fold(u64::MAX, u64::min);
        self.due
    }
}

impl Block {
    /// Its members among `open`, ascending.
    fn iter(&self, open: u64) -> impl Iterator<Item = OpenTransaction> {
        let start = self.shared.tx.0 - self.shared.tx.0 % WORD_POINTERS;
        bits(self.members & open).map(move |bit| OpenTransaction { tx: WritePointer(start + bit), ..self.shared })
    }
}

fn bit(tx: WritePointer) -> u64 {
    1 << (tx.0 % WORD_POINTERS)
}

/// The bits of a non-empty range within one word.
#[inline]
fn mask(pointers: Range<u64>) -> u64 {
    debug_assert_eq!(pointers.start / WORD_POINTERS, (pointers.end - 1) / WORD_POINTERS);
    u64::MAX >> (WORD_POINTERS - (pointers.end - pointers.start)) << (pointers.start % WORD_POINTERS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::open_transaction;

    fn due(set: &mut OpenSet, now: u64) -> Vec<u64> {
        let mut reported = Vec::new();
        set.for_some_due(SequencerTime(now), usize::MAX, |open| reported.push(open.tx.0));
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
            set.keep(u64::MAX);
            assert!(set.timers.is_empty() && set.words.is_empty(), "seed {seed}: a timer or a word leaked");
        }
    }

    #[test]
    fn neighbours_share_fields_until_one_changes() {
        let mut set = OpenSet::default();
        assert_eq!(set.insert_range(open_transaction(60, 9), 200), Ok(()));
        assert_eq!(set.insert_range(open_transaction(50, 9), 62), Err(WritePointer(60)));
        assert_eq!(set.iter_refs().count(), 140);
        set.get_mut(WritePointer(70)).unwrap().refused = true;
        assert!(set.remove_range(130..140) && !set.remove_range(128..131));
        for tx in 0..300 {
            let is_open = (60..130).contains(&tx) || (140..200).contains(&tx);
            let expected = is_open.then_some(OpenTransaction { refused: tx == 70, ..open_transaction(tx, 9) });
            assert_eq!((set.get(WritePointer(tx)), set.get_ref(WritePointer(tx))), (expected, expected.as_ref()));
        }
        assert_eq!((set.len(), set.iter().count(), set.iter_refs().count()), (130, 130, 130));
    }

    #[test]
    fn a_straggler_does_not_keep_its_neighbours_blocks() {
        let mut set = OpenSet::default();
        (0..64).for_each(|tx| assert!(set.insert(open_transaction(tx, tx))));
        (1..64).for_each(|tx| assert!(set.remove_range(tx..tx + 1)));
        assert!(set.words[&0].blocks.capacity() <= 2);
    }

    #[test]
    fn a_long_pause_reports_every_transaction_once() {
        let mut set = OpenSet::default();
        for tx in 0..5_000 {
            assert!(set.insert(open_transaction(tx, tx * 37)));
        }
        assert_eq!(due(&mut set, 10_000_000).len(), 5_000);
    }
}
