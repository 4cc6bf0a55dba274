//! Cost of whole transactions when one thread or two threads decide on the same sequencer.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Barrier, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use seriatim_benches::{Decider, Harness, TURN, change_sets};
use seriatim_core::{ChangeSet, WritePointer};

const IDS: usize = 4;
/// The change sets of each thread. The threads have different IDs, and so never conflict.
const SETS: usize = 1 << 12;

/// Begins and commits turns of transactions, in blocks of `block`, until the threads together have taken `turns`.
fn decide(harness: &Mutex<Harness>, sets: &[ChangeSet], block: usize, (taken, turns): (&AtomicU64, u64)) {
    let sequencer = harness.lock().expect("no thread panics").sequencer.clone();
    let mut decider = Decider::new(sequencer);
    let mut open = Vec::new();
    for sets_of_turn in sets.chunks(TURN).cycle() {
        if taken.fetch_add(1, Ordering::Relaxed) >= turns {
            return;
        }
        for sets_of_block in sets_of_turn.chunks(block) {
            let first = decider.begin_block(block as u32);
            open.clear();
            open.extend((first.0..).take(block).map(WritePointer));
            decider.commit_all(&open, sets_of_block);
        }
        // As in an embedded sequencer, the callers take turns at publishing for all.
        harness.lock().expect("no thread panics").publish();
    }
}

/// The time in which one thread for each of `all_sets` decides and publishes `transactions` together.
fn time(harness: &Mutex<Harness>, all_sets: &[Vec<ChangeSet>], block: usize, transactions: u64) -> Duration {
    let turns = transactions.div_ceil(TURN as u64);
    let (taken, start) = (AtomicU64::new(0), Barrier::new(all_sets.len() + 1));
    let started = thread::scope(|scope| {
        for sets in all_sets {
            scope.spawn(|| {
                start.wait();
                decide(harness, sets, block, (&taken, turns));
            });
        }
        let started = Instant::now();
        start.wait();
        started
    });
    started.elapsed().mul_f64(transactions as f64 / (turns * TURN as u64).max(1) as f64)
}

fn threads(c: &mut Criterion) {
    let mut group = c.benchmark_group("threads");
    group.throughput(Throughput::Elements(1));
    for (name, block) in [("one by one", 1), ("in bulk", TURN)] {
        for count in [1, 2] {
            let harness = Mutex::new(Harness::small());
            let all_sets = Vec::from_iter((0..count).map(|thread| change_sets(100 + thread, SETS, IDS)));
            group.bench_function(BenchmarkId::new(name, count), |b| {
                b.iter_custom(|transactions| time(&harness, &all_sets, block, transactions));
            });
        }
    }
    group.finish();
}

criterion_group!(benches, threads);
criterion_main!(benches);
