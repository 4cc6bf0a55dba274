//! Cost of a begin: singly, in blocks, and by the number of open transactions.

use std::hint::black_box;

use criterion::{BenchmarkId, Criterion, criterion_group, criterion_main};
use seriatim_benches::{Harness, TURN, in_turns};
use seriatim_core::WritePointer;

fn one_by_one(c: &mut Criterion) {
    let mut group = c.benchmark_group("begin");
    for open in [0, 1_000, 100_000] {
        let mut harness = Harness::small();
        let held = harness.hold(open);
        group.bench_function(BenchmarkId::new("one, by how many are open", open), |b| {
            b.iter_custom(|operations| {
                let begin = |harness: &mut Harness, ()| harness.begin_all(TURN);
                in_turns(operations, &mut harness, |_| (), begin, |harness, begun| harness.end(black_box(begun)))
            })
        });
        harness.end(held);
    }
    let mut harness = Harness::small();
    group.bench_function("each of a block of 64", |b| {
        b.iter_custom(|operations| {
            let begin = |harness: &mut Harness, ()| harness.begin_block(TURN as u32);
            let end = |harness: &mut Harness, first: WritePointer| {
                harness.end((0..TURN as u64).map(|index| WritePointer(first.0 + index)));
            };
            in_turns(operations, &mut harness, |_| (), begin, end)
        })
    });
    group.finish();
}

criterion_group!(benches, one_by_one);
criterion_main!(benches);
