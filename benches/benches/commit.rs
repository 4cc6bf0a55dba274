//! Cost of deciding a commit, singly and in bulk, by the number of change IDs.

use std::hint::black_box;

use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use seriatim_benches::{Harness, TURN, change_sets, in_turns};
use seriatim_core::{Decision, WritePointer};

fn commit(c: &mut Criterion) {
    let mut group = c.benchmark_group("commit");
    for ids in [0, 1, 4, 16, 64, 1024] {
        let mut harness = Harness::small();
        let sets = change_sets(2, 1 << 12, ids);
        let mut at = 0;
        group.throughput(Throughput::Elements(ids.max(1) as u64));
        group.bench_function(BenchmarkId::new("by ids", ids), |b| {
            b.iter_custom(|operations| {
                in_turns(
                    operations,
                    &mut harness,
                    |harness| harness.begin_all(TURN),
                    |harness, open| {
                        for (index, tx) in open.iter().enumerate() {
                            let decided = harness.commit(*tx, &sets[(at + index) % sets.len()]);
                            debug_assert!(matches!(decided, Decision::Committed { .. }));
                            let _ = black_box(decided);
                        }
                        at += TURN;
                    },
                    |harness, ()| harness.publish(),
                )
            })
        });
    }
    group.finish();
}

/// A server decides the commits of a turn together.
fn commit_in_bulk(c: &mut Criterion) {
    let mut group = c.benchmark_group("commit");
    for ids in [1, 4, 16] {
        let mut harness = Harness::small();
        let sets = change_sets(2, 1 << 12, ids);
        let mut turns = sets.chunks(TURN).cycle();
        group.throughput(Throughput::Elements(ids as u64));
        group.bench_function(BenchmarkId::new("in bulk, by ids", ids), |b| {
            b.iter_custom(|operations| {
                let begin = |harness: &mut Harness| {
                    Vec::from_iter((harness.begin_block(TURN as u32).0..).take(TURN).map(WritePointer))
                };
                let commit = |harness: &mut Harness, open: Vec<WritePointer>| {
                    harness.commit_all(&open, turns.next().expect("a cycle has no end"))
                };
                in_turns(operations, &mut harness, begin, commit, |harness, committed| {
                    assert_eq!(committed, TURN);
                    harness.publish();
                })
            })
        });
    }
    group.finish();
}

criterion_group!(benches, commit, commit_in_bulk);
criterion_main!(benches);
