//! Benchmark helpers on top of the test harness of `core`: a prefilled index, bulk operations and timing.

use std::sync::Arc;
use std::time::{Duration, Instant};

use seriatim_core::{
    Advice, BeginOptions, ChangeId, ChangeSet, Decision, Limits, OUTCOMES_MAX_DEFAULT, Published, Scratch, Sequencer,
    WritePointer,
};

use crate::core_harness::{self, NOW};

/// IDs of a commit that only fills the index.
const FILL_IDS: usize = 64;
/// The first pointer, and a window end that no benchmark reaches.
const FIRST: WritePointer = WritePointer(1 << 20);
const WINDOW_END: WritePointer = WritePointer(1 << 60);

/// Transactions per turn, as sent by one connection with a pipeline depth of 64.
pub const TURN: usize = 64;

/// `sets` change sets of `ids` random IDs each, determined by the seed.
pub fn change_sets(seed: u64, sets: usize, ids: usize) -> Vec<ChangeSet> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut set = || ChangeSet { writes: (0..ids).map(|_| ChangeId(rng.u64(..))).collect(), ..ChangeSet::default() };
    (0..sets).map(|_| set()).collect()
}

/// Options for a SHORT transaction that does not expire during a benchmark.
pub fn options() -> BeginOptions {
    BeginOptions { timeout_ms: Some(3_600_000), ..BeginOptions::default() }
}

/// One thread's access to a sequencer, for beginning and committing.
pub struct Decider {
    sequencer: Arc<Sequencer>,
    scratch: Scratch,
}

impl Decider {
    /// Access for the calling thread.
    pub fn new(sequencer: Arc<Sequencer>) -> Decider {
        Decider { sequencer, scratch: Scratch::new() }
    }

    /// Begins a block of `count` transactions and returns the first pointer.
    pub fn begin_block(&self, count: u32) -> WritePointer {
        self.sequencer.begin(NOW, &options(), count, 0).expect("no limit is reached").first
    }

    /// Commits a transaction.
    pub fn commit(&mut self, tx: WritePointer, changes: &ChangeSet) -> Decision {
        self.sequencer.commit(NOW, tx, changes, &mut self.scratch)
    }

    /// Commits transactions in bulk as far as possible, as a server does with a frame. Returns the number committed.
    pub fn commit_all(&mut self, open: &[WritePointer], sets: &[ChangeSet]) -> usize {
        let (mut list, mut done, mut committed) = (std::mem::take(&mut self.scratch.commits), 0, 0);
        list.clear();
        open.iter().zip(sets).for_each(|(tx, set)| list.push(*tx, set.into()));
        while done < open.len() {
            let (decided, succeeded) = match self.sequencer.commit_bulk(NOW, &mut list, done, &mut self.scratch) {
                Some(bulk) => (bulk.count, bulk.count),
                None => (1, usize::from(matches!(self.commit(open[done], &sets[done]), Decision::Committed { .. }))),
            };
            (done, committed) = (done + decided, committed + succeeded);
        }
        self.scratch.commits = list;
        committed
    }
}

/// A sequencer with its published state, driven by one thread.
pub struct Harness {
    /// The decided state.
    pub sequencer: Arc<Sequencer>,
    inner: core_harness::Harness,
    decider: Decider,
}

impl Harness {
    /// A sequencer whose conflict index has `index_bytes` bytes and is prefilled with `ids` random IDs.
    pub fn new(index_bytes: usize, ids: u64) -> Harness {
        Harness::with_limits(Limits { conflict_index_bytes: index_bytes, ..Limits::default() }, ids)
    }

    /// A sequencer with these limits, whose conflict index is prefilled with `ids` random IDs.
    pub fn with_limits(limits: Limits, ids: u64) -> Harness {
        let published = core_harness::started(OUTCOMES_MAX_DEFAULT, NOW, FIRST.0, WINDOW_END.0);
        let (sequencer, inner) = core_harness::Harness::resume(limits, published, FIRST);
        let mut harness = Harness { decider: Decider::new(sequencer.clone()), sequencer, inner };
        for turn in 0..ids / (TURN * FILL_IDS) as u64 {
            for changes in change_sets(turn, TURN, FILL_IDS) {
                let tx = harness.begin();
                let _ = harness.commit(tx, &changes);
            }
            harness.publish();
        }
        harness
    }

    /// With an index that fits the processor's caches, half full.
    pub fn small() -> Harness {
        Harness::new(1 << 20, 32 << 10)
    }

    /// Begins one transaction.
    pub fn begin(&self) -> WritePointer {
        self.begin_block(1)
    }

    /// Begins a block of `count` transactions and returns the first pointer.
    pub fn begin_block(&self, count: u32) -> WritePointer {
        self.decider.begin_block(count)
    }

    /// Begins `count` transactions singly. They must fit the event ring.
    pub fn begin_all(&self, count: usize) -> Vec<WritePointer> {
        (0..count).map(|_| self.begin()).collect()
    }

    /// Begins any number of transactions and publishes the begins.
    pub fn hold(&mut self, count: usize) -> Vec<WritePointer> {
        let mut held = Vec::with_capacity(count);
        while held.len() < count {
            held.extend(self.begin_all((count - held.len()).min(1024)));
            self.publish();
        }
        held
    }

    /// Commits a transaction.
    pub fn commit(&mut self, tx: WritePointer, changes: &ChangeSet) -> Decision {
        self.decider.commit(tx, changes)
    }

    /// See [`Decider::commit_all`].
    pub fn commit_all(&mut self, open: &[WritePointer], sets: &[ChangeSet]) -> usize {
        self.decider.commit_all(open, sets)
    }

    /// Checks whether a transaction could commit.
    pub fn check(&mut self, tx: WritePointer, changes: &ChangeSet) -> Advice {
        self.sequencer.can_commit(NOW, tx, changes, &mut self.decider.scratch)
    }

    /// Aborts the transactions and publishes the aborts.
    pub fn end(&mut self, open: impl IntoIterator<Item = WritePointer>) {
        for (index, tx) in open.into_iter().enumerate() {
            let _ = self.sequencer.abort(tx);
            if index % 1024 == 1023 {
                self.publish();
            }
        }
        self.publish();
    }

    /// Publishes all decided events as one group: encodes, decodes and applies them, and builds the next snapshot.
    pub fn publish(&mut self) {
        self.inner.apply_group(usize::MAX, |_, _| ());
        self.inner.publish_snapshot();
    }

    /// The published state.
    pub fn published(&self) -> &Published {
        &self.inner.published
    }
}

/// Times `operations` operations in turns of [`TURN`]. `before` and `after` run around each turn and are not timed.
pub fn in_turns<S, T, U>(
    operations: u64,
    state: &mut S,
    mut before: impl FnMut(&mut S) -> T,
    mut timed: impl FnMut(&mut S, T) -> U,
    mut after: impl FnMut(&mut S, U),
) -> Duration {
    let turns = operations.div_ceil(TURN as u64);
    let mut total = Duration::ZERO;
    for _ in 0..turns {
        let input = before(state);
        let started = Instant::now();
        let output = timed(state, input);
        total += started.elapsed();
        after(state, output);
    }
    // Scale the total, since the last turn may have run more operations than requested.
    total.mul_f64(operations as f64 / (turns * TURN as u64).max(1) as f64)
}

#[cfg(test)]
mod tests {
    use seriatim_core::CommitNumber;

    use super::*;

    #[test]
    fn a_turn_begins_commits_and_publishes() {
        let mut harness = Harness::small();
        let open = harness.begin_all(TURN);
        let changes = change_sets(7, TURN, 4);
        for (tx, changes) in open.iter().zip(&changes) {
            assert!(matches!(harness.commit(*tx, changes), Decision::Committed { .. }));
        }
        let before = harness.published().csn();
        harness.publish();
        assert_eq!(harness.published().csn(), CommitNumber(before.0 + TURN as u64));
        assert_eq!(harness.sequencer.open_len(), 0);
        let next = harness.begin();
        assert!(harness.sequencer.snapshot().is_visible(open[0]) && !harness.sequencer.snapshot().is_visible(next));
        harness.end([next]);
        assert_eq!(harness.sequencer.open_len(), 0);
    }

    #[test]
    fn timing_excludes_setup_and_teardown() {
        #[derive(Default)]
        struct Seen {
            turns: [u32; 3],
            apart: Duration,
        }
        let surround = |seen: &mut Seen, which: usize| {
            let from = Instant::now();
            while from.elapsed() < Duration::from_millis(1) {}
            seen.turns[which] += 1;
            seen.apart += from.elapsed();
        };
        let (mut seen, from) = (Seen::default(), Instant::now());
        let timed = |seen: &mut Seen, ()| seen.turns[1] += 1;
        let took = in_turns(130, &mut seen, |seen| surround(seen, 0), timed, |seen, ()| surround(seen, 2));
        assert!(took + seen.apart <= from.elapsed(), "{took:?}, and {:?} around it", seen.apart);
        assert_eq!(seen.turns, [3; 3]);
    }
}
