//! Cost of a conflict index lookup: cached, uncached and prefetched.

use std::hint::black_box;

use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use seriatim_benches::{Harness, TURN, change_sets, in_turns};
use seriatim_core::{Advice, Limits};

const IDS: usize = 4;
const BUCKET_BYTES: usize = 64;

fn check(c: &mut Criterion) {
    let mut group = c.benchmark_group("conflict_index");
    group.throughput(Throughput::Elements(IDS as u64));
    // Half full, as an index that has been in use.
    for (name, bytes, as_turn) in
        [("1 MiB", 1 << 20, false), ("256 MiB", 256 << 20, false), ("256 MiB, prefetched", 256 << 20, true)]
    {
        // A server's index has large pages too.
        let limits = Limits { conflict_index_bytes: bytes, large_pages: true, ..Limits::default() };
        let mut harness = Harness::with_limits(limits, bytes as u64 / 32);
        // As many IDs as the index has buckets, so that the lookups reach most of its memory.
        let sets = change_sets(3, bytes / BUCKET_BYTES / IDS, IDS);
        let (sequencer, tx) = (harness.sequencer.clone(), harness.begin());
        let mut at = 0;
        group.bench_function(BenchmarkId::new("check 4 ids", name), |b| {
            b.iter_custom(|operations| {
                let check = |harness: &mut Harness, ()| {
                    let turn = (at..at + TURN).map(|index| (tx, &sets[index % sets.len()]));
                    let mut check = |set| {
                        let advice = harness.check(tx, set);
                        debug_assert!(matches!(advice, Advice::Passes { .. }));
                        black_box(&advice);
                    };
                    match as_turn {
                        true => sequencer.turn(turn).for_each(|(_, set)| check(set)),
                        false => turn.for_each(|(_, set)| check(set)),
                    }
                    at += TURN;
                };
                in_turns(operations, &mut harness, |_| (), check, |_, ()| ())
            })
        });
    }
    group.finish();
}

criterion_group!(benches, check);
criterion_main!(benches);
