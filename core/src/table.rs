//! The concurrent table of open transactions and their states.
//!
//! A fixed-size hash table keyed by pointer. A busy sequencer issues consecutive pointers, so their low bits spread
//! best: eight consecutive pointers share a bucket, whose state words fill one cache line. A full bucket overflows to
//! distant ones by double hashing (Knuth, volume 3, 6.4). Linear probing would be slow, because pointers jump with the
//! clock and whole ranges can map to the same buckets. Each bucket counts the entries that overflowed past it, so a
//! search knows where to stop. The table is at most half full, so an insert always finds a free entry.
//!
//! ```text
//!  state word:   [ pointer, low 61 bits | state, 3 bits ]      0 = free
//!
//!   free ─▶ entering ─▶ OPEN ◀──────┐
//!                        │ ╲        │ no decision
//!                        │  ▼       │
//!                     DECIDING ─────┴─▶ COMMITTING, ABORTING, INVALIDATING ─▶ free, once that end is published
//!                        ▲  ╲
//!                        │   ▼
//!                       REFUSED
//! ```
//!
//! `DECIDING` acts as a lock. A thread enters it by compare-and-swap from `OPEN` or `REFUSED`, before it claims buckets
//! or reserves a ring slot, and only that holder leaves it. So a transaction ends once, and every commit number gets
//! its transaction. Holders never block for long, so other threads spin.
//!
//! | field | written by | read by | pair |
//! |---|---|---|---|
//! | `words[i]` | CAS to insert or hold; the holder; the publisher frees | any thread | A: Release/Acquire, publishes the fields |
//! | `fields` | the inserter; the holder (`ticket`) | any thread | A; non-holders then reread the word (B: fences) |
//! | `extras` | the inserter; the holder | any thread | as `fields` |
//! | `passed` | the inserter; the publisher | searches | Relaxed: a thread that knows a pointer has seen its insert |
//! | `open` | begins; the publisher | any thread | Relaxed: only a count |

use std::ops::Range;

use crate::label_id::LabelId;
use crate::memory::{Pages, ZeroedArray, prefetch};
use crate::pointer::{CommitNumber, SequencerTime, WritePointer};
use crate::sync::{AtomicU32, AtomicU64, Ordering, SharedWord, fence, yield_now};
use crate::transaction::{CHECKPOINTS_MAX, Kind, Status};

mod guards;

pub(crate) use guards::{Ending, Held, Hold};

/// State words per bucket: one cache line. Smaller under loom, where each word read doubles the state space.
const WIDTH: usize = if cfg!(loom) { 2 } else { 8 };
/// log2 of [`WIDTH`].
const WIDTH_BITS: u32 = WIDTH.trailing_zeros();
/// 2^64 by the golden ratio, for Fibonacci hashing (Knuth, volume 3, 6.4).
const RATIO: u64 = 0x9e37_79b9_7f4a_7c15;

/// Prefetch distance of a begin, in entries. An entry was last used a lap of the table ago, and has left the caches.
const ENTER_AHEAD: u64 = 32;

const FREE: u64 = 0;
const ENTERING: u64 = 1;
const OPEN: u64 = 2;
const DECIDING: u64 = 3;
const COMMITTING: u64 = 4;
const REFUSED: u64 = 5;
const ABORTING: u64 = 6;
const INVALIDATING: u64 = 7;
const STATE_BITS: u32 = 3;
const STATE_MASK: u64 = (1 << STATE_BITS) - 1;

/// `fields[BEGUN]`: the snapshot's commit number, the writer, three flags, and the pointer's three high bits.
const BEGUN: usize = 0;
const DEADLINE: usize = 1;
const OWNER: usize = 2;
/// The ticket of the end, or of the refusal, plus one; 0 = none in this run.
const TICKET: usize = 3;

const CSN_BITS: u32 = 56;
const FLAG_LONG: u64 = 4 << CSN_BITS;
const FLAG_DEFERRED: u64 = 8 << CSN_BITS;
const FLAG_DETACHED: u64 = 16 << CSN_BITS;
const HIGH_SHIFT: u32 = CSN_BITS + 5;

/// `extras`: the label's number, whether a checked change set is kept, the number of checkpoints.
const LABEL_MASK: u32 = u16::MAX as u32;
const FLAG_PENDING: u32 = 1 << 16;
const CHECKPOINTS_SHIFT: u32 = 17;
const _: () = assert!(CHECKPOINTS_MAX <= u32::MAX >> CHECKPOINTS_SHIFT);

pub(crate) struct Table {
    open: SharedWord,
    open_max: u64,
    words: ZeroedArray<[AtomicU64; WIDTH]>,
    fields: ZeroedArray<[AtomicU64; 4]>,
    extras: ZeroedArray<AtomicU32>,
    /// For each bucket, the number of entries that overflowed past it.
    passed: ZeroedArray<AtomicU32>,
}

/// What is known of the stores that a transaction writes to.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Writer {
    /// Nothing.
    #[default]
    Plain,
    /// Its client has registered them.
    Registered,
    /// Its client is one of Apache Tephra.
    Tephra,
    /// It began in an earlier run, and may be plain or Tephra's.
    Unknown,
}

impl Writer {
    const ALL: [Writer; 4] = [Writer::Plain, Writer::Registered, Writer::Tephra, Writer::Unknown];
}

/// The initial fields of a table entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NewEntry {
    pub(crate) kind: Kind,
    pub(crate) deferred: bool,
    pub(crate) detached: bool,
    pub(crate) writer: Writer,
    pub(crate) snapshot: CommitNumber,
    pub(crate) deadline: SequencerTime,
    pub(crate) owner: u64,
    pub(crate) label: LabelId,
    pub(crate) checkpoints: u32,
}

/// An open transaction as the decided state knows it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpenView {
    /// The transaction.
    pub tx: WritePointer,
    /// The session passed to [`crate::Sequencer::begin`]. After a restart it is 0, unless a server has logged it.
    pub owner: u64,
    /// Its label; [`crate::Sequencer::label`] returns the text.
    pub label: LabelId,
    /// Number of checkpoints that it took.
    pub checkpoints: u32,
    /// SHORT or LONG.
    pub kind: Kind,
    /// No write reaches a store before the commit is decided.
    pub deferred: bool,
    /// Stays open when its client disconnects.
    pub detached: bool,
    /// When it expires.
    pub deadline: SequencerTime,
    /// Commit number of its snapshot.
    pub snapshot: CommitNumber,
    /// `Open`, `Deciding` (an end is decided, or being decided, and not published) or `Refused`.
    pub status: Status,
}

impl Table {
    /// A table for `open_max` transactions, or for `survivors` if there are more of them.
    pub(crate) fn new(open_max: u32, survivors: usize) -> Table {
        let capacity = u64::from(open_max).max(survivors as u64);
        let entries = (2 * capacity).next_power_of_two().max(WIDTH as u64) as usize;
        Table {
            open: SharedWord::new(0),
            open_max: u64::from(open_max),
            words: ZeroedArray::new(entries / WIDTH, Pages::Small),
            fields: ZeroedArray::new(entries, Pages::Small),
            extras: ZeroedArray::new(entries, Pages::Small),
            passed: ZeroedArray::new(entries / WIDTH, Pages::Small),
        }
    }

    /// Number of reserved entries: open transactions, including those whose end is not published.
    pub(crate) fn len(&self) -> u64 {
        self.open.load(Ordering::Relaxed)
    }

    /// Prefetches a transaction's home entry.
    pub(crate) fn prefetch(&self, tx: WritePointer) {
        self.entries().prefetch(tx);
    }

    /// A transaction's status; `None` if it is not in the table.
    pub(crate) fn look(&self, tx: WritePointer) -> Option<Status> {
        self.find(tx).map(|(_, word)| status(word))
    }

    /// Everything about a transaction; `None` if it is not in the table.
    pub(crate) fn view(&self, tx: WritePointer) -> Option<OpenView> {
        loop {
            let (at, word) = self.find(tx)?;
            let view = self.read(at, word);
            if self.is_unchanged(at, word) {
                return Some(view);
            }
        }
    }

    /// The session and the label of a transaction. Only for the publisher, which alone frees entries.
    #[inline]
    pub(crate) fn owner(&self, tx: WritePointer) -> Option<(u64, LabelId)> {
        let (at, _) = self.find(tx)?;
        let label = LabelId((self.extras[at].load(Ordering::Relaxed) & LABEL_MASK) as u16);
        Some((self.fields[at][OWNER].load(Ordering::Relaxed), label))
    }

    /// Gives a recovered transaction its session and its label, before any other thread uses the table.
    pub(crate) fn set_owner(&self, tx: WritePointer, session: u64, label: LabelId) {
        let Some((at, _)) = self.find(tx) else { return };
        self.fields[at][OWNER].store(session, Ordering::Relaxed);
        let others = self.extras[at].load(Ordering::Relaxed) & !LABEL_MASK;
        self.extras[at].store(others | u32::from(label.0), Ordering::Relaxed);
    }

    /// Visits every transaction that is in the table throughout the scan, and possibly some added or removed during it.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(&OpenView)) {
        if self.len() == 0 {
            return;
        }
        for at in 0..self.fields.len() {
            loop {
                // Acquire, pair A.
                let word = self.word(at).load(Ordering::Acquire);
                if matches!(word & STATE_MASK, FREE | ENTERING) {
                    break;
                }
                let view = self.read(at, word);
                if self.is_unchanged(at, word) {
                    visit(&view);
                    break;
                }
            }
        }
    }

    /// Frees the entry of a transaction whose end is published. Only the publisher calls this. Does nothing if the
    /// transaction is not in the table.
    pub(crate) fn forget(&self, tx: WritePointer) {
        self.forget_all([tx.0].into_iter());
    }

    /// As [`Table::forget`] for each pointer.
    pub(crate) fn forget_all(&self, pointers: impl Iterator<Item = u64>) {
        let (entries, mut freed) = (self.entries(), 0);
        for tx in pointers.map(WritePointer) {
            let Some((at, word)) = entries.find_at_home(tx).or_else(|| self.search(tx)) else { continue };
            let state = word & STATE_MASK;
            if !matches!(state, COMMITTING | ABORTING | INVALIDATING) {
                forgotten_early(tx, state);
            }
            // Release, pair A: orders the next insert after us. No other thread writes an ended word, so a store
            // suffices.
            entries.words[at].store(FREE, Ordering::Release);
            if at != entries.home(tx) {
                self.count_overflow(tx, at, -1);
            }
            freed += 1;
        }
        self.open.update().fetch_sub(freed, Ordering::Relaxed);
    }

    /// Empties the table. No other thread may insert or decide meanwhile.
    pub(crate) fn clear(&self) {
        for word in self.words.iter().flatten().filter(|word| word.load(Ordering::Acquire) != FREE) {
            word.store(FREE, Ordering::Release);
        }
        for passed in self.passed.iter().filter(|passed| passed.load(Ordering::Relaxed) != 0) {
            passed.store(0, Ordering::Relaxed);
        }
        self.open.update().store(0, Ordering::Relaxed);
    }

    /// The entry of a transaction and its state word, if it has entered.
    #[inline(always)]
    fn find(&self, tx: WritePointer) -> Option<(usize, u64)> {
        self.entries().find_at_home(tx).or_else(|| self.search(tx))
    }

    #[cold]
    fn search(&self, tx: WritePointer) -> Option<(usize, u64)> {
        for bucket in self.probe_sequence(tx) {
            for step in 0..WIDTH {
                let at = bucket << WIDTH_BITS | (tx.0 as usize ^ step) & (WIDTH - 1);
                // Acquire, pair A: makes the fields visible.
                let word = self.word(at).load(Ordering::Acquire);
                if word & !STATE_MASK == tag(tx) && !matches!(word & STATE_MASK, FREE | ENTERING) {
                    // Pointers that differ only in the three high bits are 73 years apart, but a client can send any
                    // number.
                    let same = self.fields[at][BEGUN].load(Ordering::Relaxed) >> HIGH_SHIFT == high(tx);
                    return same.then_some((at, word));
                }
            }
            if self.passed[bucket].load(Ordering::Relaxed) == 0 {
                return None;
            }
        }
        None
    }

    /// True if the fields that were read since the word was loaded belong to it.
    fn is_unchanged(&self, at: usize, word: u64) -> bool {
        // Acquire, pair B: if we read a field of a later entry, we also see the changed word, which was stored first.
        fence(Ordering::Acquire);
        self.word(at).load(Ordering::Relaxed) == word
    }

    fn read(&self, at: usize, word: u64) -> OpenView {
        let fields = &self.fields[at];
        let begun = fields[BEGUN].load(Ordering::Relaxed);
        let extra = self.extras[at].load(Ordering::Relaxed);
        OpenView {
            tx: WritePointer(word >> STATE_BITS | (begun >> HIGH_SHIFT) << (64 - STATE_BITS)),
            owner: fields[OWNER].load(Ordering::Relaxed),
            label: LabelId((extra & LABEL_MASK) as u16),
            checkpoints: extra >> CHECKPOINTS_SHIFT,
            kind: kind(begun),
            deferred: begun & FLAG_DEFERRED != 0,
            detached: begun & FLAG_DETACHED != 0,
            deadline: SequencerTime(fields[DEADLINE].load(Ordering::Relaxed)),
            snapshot: snapshot(begun),
            status: status(word),
        }
    }

    /// Enters transactions that differ only in their pointers.
    fn enter(&self, pointers: Range<u64>, new_entry: &NewEntry, state: u64) {
        let NewEntry { kind, deferred, detached, writer, snapshot, deadline, owner, label, checkpoints } = *new_entry;
        assert!(snapshot.0 < 1 << CSN_BITS, "commit number {snapshot} is out of range");
        let flags = [(kind == Kind::Long, FLAG_LONG), (deferred, FLAG_DEFERRED), (detached, FLAG_DETACHED)];
        let begun = snapshot.0
            | (writer as u64) << CSN_BITS
            | flags.iter().filter(|(set, _)| *set).map(|(_, flag)| flag).sum::<u64>();
        let extra = u32::from(label.0) | checkpoints << CHECKPOINTS_SHIFT;
        let entries = self.entries();
        for tx in pointers.map(WritePointer) {
            entries.prefetch(WritePointer(tx.0 + ENTER_AHEAD));
            let home = entries.home(tx);
            let at = if try_take(&entries.words[home], tx) { home } else { self.take_entry(tx) };
            // Release, pair B: a thread that reads a field stored below and then rereads the word sees that it changed.
            fence(Ordering::Release);
            let fields = &entries.fields[at];
            fields[BEGUN].store(begun | high(tx) << HIGH_SHIFT, Ordering::Relaxed);
            fields[DEADLINE].store(deadline.0, Ordering::Relaxed);
            fields[OWNER].store(owner, Ordering::Relaxed);
            fields[TICKET].store(0, Ordering::Relaxed);
            entries.extras[at].store(extra, Ordering::Relaxed);
            // Release, pair A: the state word publishes the fields.
            entries.words[at].store(tag(tx) | state, Ordering::Release);
        }
    }

    /// Takes the first free entry in the pointer's probe sequence. The caller's reservation guarantees that there is
    /// one.
    #[cold]
    fn take_entry(&self, tx: WritePointer) -> usize {
        loop {
            for bucket in self.probe_sequence(tx) {
                for step in 0..WIDTH {
                    let at = bucket << WIDTH_BITS | (tx.0 as usize ^ step) & (WIDTH - 1);
                    if self.word(at).load(Ordering::Relaxed) == FREE && try_take(self.word(at), tx) {
                        self.count_overflow(tx, at, 1);
                        return at;
                    }
                }
            }
            // Every bucket was full when probed, although half of the entries are free. Try again.
            yield_now();
        }
    }

    /// Adds to the overflow counters of the buckets that precede this entry in the transaction's probe sequence.
    #[cold]
    fn count_overflow(&self, tx: WritePointer, at: usize, change: i32) {
        for bucket in self.probe_sequence(tx).take_while(|bucket| *bucket != at >> WIDTH_BITS) {
            self.passed[bucket].fetch_add(change.cast_unsigned(), Ordering::Relaxed);
        }
    }

    /// A transaction's probe sequence, which visits every bucket once.
    fn probe_sequence(&self, tx: WritePointer) -> impl Iterator<Item = usize> + use<> {
        let (home, buckets) = (self.home(tx), self.words.len());
        // An odd stride reaches every bucket, since their number is a power of two.
        let stride = ((tx.0 >> WIDTH_BITS).wrapping_mul(RATIO) >> 32) as usize | 1;
        (0..buckets).map(move |step| home.wrapping_add(step.wrapping_mul(stride)) & (buckets - 1))
    }

    fn home(&self, tx: WritePointer) -> usize {
        (tx.0 >> WIDTH_BITS) as usize & (self.words.len() - 1)
    }

    fn word(&self, at: usize) -> &AtomicU64 {
        &self.words.as_flattened()[at]
    }

    #[inline(always)]
    fn entries(&self) -> Entries<'_> {
        let len = self.fields.len();
        Entries { words: &self.words.as_flattened()[..len], fields: &self.fields, extras: &self.extras[..len] }
    }
}

/// The table's arrays as slices of one length. They stay in registers across atomic operations, and share their bounds
/// checks.
#[derive(Clone, Copy)]
struct Entries<'t> {
    words: &'t [AtomicU64],
    fields: &'t [[AtomicU64; 4]],
    extras: &'t [AtomicU32],
}

impl Entries<'_> {
    /// The first entry of a pointer's probe sequence, where nearly every transaction is.
    #[inline(always)]
    fn home(self, tx: WritePointer) -> usize {
        tx.0 as usize & (self.words.len() - 1)
    }

    #[inline(always)]
    fn find_at_home(self, tx: WritePointer) -> Option<(usize, u64)> {
        let at = self.home(tx);
        // Acquire, pair A: makes the fields visible.
        let word = self.words[at].load(Ordering::Acquire);
        let is_there = (OPEN..=STATE_MASK).contains(&(word ^ tag(tx)))
            && self.fields[at][BEGUN].load(Ordering::Relaxed) >> HIGH_SHIFT == high(tx);
        is_there.then_some((at, word))
    }

    #[inline(always)]
    fn prefetch(self, tx: WritePointer) {
        let at = self.home(tx);
        prefetch(&self.words[at]);
        prefetch(&self.fields[at]);
        prefetch(&self.extras[at]);
    }
}

/// Takes an entry for a transaction if it is free.
#[inline]
fn try_take(word: &AtomicU64, tx: WritePointer) -> bool {
    // Acquire, pair A: after the publisher freed it. Reading first would fault a new page in twice.
    word.compare_exchange(FREE, tag(tx) | ENTERING, Ordering::Acquire, Ordering::Relaxed).is_ok()
}

#[cold]
fn forgotten_early(tx: WritePointer, state: u64) -> ! {
    panic!("transaction {tx} was forgotten in state {state} without an end")
}

fn tag(tx: WritePointer) -> u64 {
    tx.0 << STATE_BITS
}

fn high(tx: WritePointer) -> u64 {
    tx.0 >> (64 - STATE_BITS)
}

fn kind(begun: u64) -> Kind {
    if begun & FLAG_LONG != 0 { Kind::Long } else { Kind::Short }
}

fn snapshot(begun: u64) -> CommitNumber {
    CommitNumber(begun & ((1 << CSN_BITS) - 1))
}

fn status(word: u64) -> Status {
    match word & STATE_MASK {
        OPEN => Status::Open,
        REFUSED => Status::Refused,
        _ => Status::Deciding,
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::ring::Ticket;
    use crate::transaction::Full;
    use std::collections::BTreeMap;

    const ENTERING: NewEntry = NewEntry {
        kind: Kind::Short,
        deferred: false,
        detached: false,
        writer: Writer::Plain,
        snapshot: CommitNumber(3),
        deadline: SequencerTime(9),
        owner: 0,
        label: LabelId::NONE,
        checkpoints: 0,
    };

    fn held(table: &Table, tx: u64) -> Held<'_> {
        match table.hold(WritePointer(tx)) {
            Hold::Held(held) => held,
            Hold::Ended(ticket) => panic!("{tx} was ended by {ticket:?}"),
            Hold::Absent => panic!("{tx} is absent"),
        }
    }

    #[test]
    fn table_holds_open_max_for_any_pointer_spread() {
        const OPEN_MAX: u32 = 1000;
        let spreads: [fn(u64) -> u64; 6] = [
            |n| 1 + n,
            |n| 1 + n * 1_000_000,
            |n| 5 + (n << 20),
            |n| 8 + (n << 40),
            |n| WritePointer::MAX.0 - n * 4096,
            |n| (n + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 1,
        ];
        for (index, spread) in spreads.iter().enumerate() {
            let table = Table::new(OPEN_MAX, 0);
            // Two rounds, so that the second reuses freed entries.
            for lot in 0..2u64 {
                let pointers = (0..u64::from(OPEN_MAX)).map(|n| WritePointer(spread(n + lot * u64::from(OPEN_MAX))));
                let pointers: Vec<WritePointer> = pointers.collect();
                let mut reservation = table.reserve(OPEN_MAX).unwrap();
                pointers.iter().for_each(|tx| reservation.enter(*tx, &NewEntry { owner: tx.0 ^ 1, ..ENTERING }));
                drop(reservation);
                assert_eq!(table.reserve(1).err(), Some(Full::OpenTransactions));
                let mut seen = Vec::new();
                table.for_each(|view| seen.push((view.tx, view.owner)));
                seen.sort();
                let mut expected: Vec<_> = pointers.iter().map(|tx| (*tx, tx.0 ^ 1)).collect();
                expected.sort();
                assert_eq!(seen, expected, "spread {index}");
                for tx in &pointers {
                    held(&table, tx.0).end(Ending::Aborting, Ticket(1));
                    table.forget(*tx);
                    assert_eq!(table.look(*tx), None);
                }
                assert_eq!(table.len(), 0);
                assert!(table.passed.iter().all(|passed| passed.load(Ordering::Relaxed) == 0), "spread {index}");
            }
        }
    }

    #[test]
    fn colliding_ranges_keep_probes_short() {
        const RANGES: u64 = 64;
        const NEIGHBOURS: u64 = 1_000;
        let table = Table::new((RANGES * NEIGHBOURS) as u32, 0);
        let apart = table.fields.len() as u64;
        for range in 0..RANGES {
            let mut reservation = table.reserve(NEIGHBOURS as u32).unwrap();
            (1..=NEIGHBOURS).for_each(|n| reservation.enter(WritePointer(range * apart + n), &ENTERING));
        }
        let passed: u64 = table.passed.iter().map(|passed| u64::from(passed.load(Ordering::Relaxed))).sum();
        // Half of the table is full, so every other bucket may be.
        assert!(passed < 4 * RANGES * NEIGHBOURS, "{passed} buckets were passed by {} entries", RANGES * NEIGHBOURS);
    }

    #[test]
    fn behaves_like_a_map() {
        for seed in 1..=30u64 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let mut random = |below: u64| rng.u64(..below);
            let table = Table::new(24, 0);
            let mut model = BTreeMap::new();
            let range = [64, 4_096, 1 << 50][(seed % 3) as usize];
            for step in 0..3_000 {
                let context = format!("seed {seed} step {step}");
                let tx = WritePointer((1 + random(range)) * if seed % 2 == 0 { 1 } else { 512 });
                match random(5) {
                    0 | 1 if !model.contains_key(&tx) => match table.reserve(1) {
                        Ok(mut reservation) => {
                            reservation.enter(tx, &ENTERING);
                            model.insert(tx, Status::Open);
                        }
                        Err(full) => assert_eq!((full, model.len()), (Full::OpenTransactions, 24), "{context}"),
                    },
                    2 => {
                        if let Some((tx, status)) = model.iter_mut().next() {
                            held(&table, tx.0).refuse(Ticket(step));
                            *status = Status::Refused;
                        }
                    }
                    3 => {
                        if let Some((tx, _)) = model.pop_last() {
                            held(&table, tx.0).end(Ending::Invalidating, Ticket(step));
                            assert!(
                                matches!(table.hold(tx), Hold::Ended(Ticket(ticket)) if ticket == step),
                                "{context}"
                            );
                            table.forget(tx);
                        }
                    }
                    _ => assert_eq!(table.look(tx), model.get(&tx).copied(), "{context}"),
                }
                assert_eq!(table.len(), model.len() as u64, "{context}");
                for (tx, status) in &model {
                    assert_eq!(table.look(*tx), Some(*status), "{context}");
                }
            }
        }
    }

    #[test]
    fn pointers_differing_in_high_bits_are_distinct() {
        let table = Table::new(4, 0);
        table.reserve(1).unwrap().enter(WritePointer(77), &ENTERING);
        for high in 1..4 {
            assert_eq!(table.look(WritePointer(77 | high << 61)), None);
        }
        table.reserve(1).unwrap().enter(WritePointer(99 | 1 << 61), &ENTERING);
        assert_eq!(table.view(WritePointer(99 | 1 << 61)).unwrap().tx, WritePointer(99 | 1 << 61));
        assert_eq!(table.look(WritePointer(0)), None);
        assert_eq!(table.look(WritePointer(u64::MAX)), None);
    }

    #[test]
    fn dropped_guards_restore_the_table() {
        let table = Table::new(4, 0);
        let mut reservation = table.reserve(2).unwrap();
        let new_entry = NewEntry { kind: Kind::Long, deferred: true, detached: true, owner: 5, ..ENTERING };
        reservation.enter(WritePointer(10), &new_entry);
        drop(reservation);
        assert_eq!(table.len(), 1, "an unused reservation is released");
        let before = table.view(WritePointer(10));
        let owner = held(&table, 10);
        assert_eq!(table.look(WritePointer(10)), Some(Status::Deciding));
        assert_eq!((owner.kind(), owner.snapshot(), owner.deadline()), (Kind::Long, CommitNumber(3), SequencerTime(9)));
        drop(owner);
        assert_eq!(table.view(WritePointer(10)), before);
        held(&table, 10).refuse(Ticket(0));
        assert_eq!(held(&table, 10).refusal(), Some(Ticket(0)));
        assert_eq!(table.look(WritePointer(10)), Some(Status::Refused));
    }
}
