//! Cost of deciding a commit, by the number of change IDs.

use std::hint::black_box;

use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use seriatim_benches::{Harness, TURN, change_sets, in_turns};
use seriatim_core::Decision;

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

criterion_group!(benches, commit);
criterion_main!(benches);
