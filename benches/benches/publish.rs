//! Cost of publishing a turn (encode, decode, apply, build the snapshot), by the numbers of open and invalid
//! transactions. Transactions end in random order.

use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use seriatim_benches::{Harness, TURN, change_sets, in_turns};
use seriatim_core::{Decision, InvalidCause, WritePointer};

fn publish(c: &mut Criterion) {
    let mut group = c.benchmark_group("publish");
    group.throughput(Throughput::Elements(1));
    for (open, invalid) in [(TURN, 0), (1_000, 0), (10_000, 0), (100_000, 0), (10_000, 1_000_000)] {
        // Transactions that end in random order can be old, so the index must be large.
        let mut harness = Harness::new(256 << 20, 0);
        for _ in 0..invalid / 1_000 {
            for tx in harness.begin_all(1_000) {
                let _ = harness.sequencer.invalidate(tx, InvalidCause::Asked);
            }
            harness.publish();
        }
        let held = harness.hold(open);
        let rng = fastrand::Rng::with_seed(5);
        // The more transactions are open, the older they get. Fresh IDs for every commit avoid conflicts.
        let mut state = (harness, held, rng);
        group.bench_function(BenchmarkId::new("begin+commit", format!("{open} open, {invalid} invalid")), |b| {
            b.iter_custom(|operations| {
                in_turns(
                    operations,
                    &mut state,
                    |(harness, held, rng)| {
                        for changes in change_sets(rng.u64(..), TURN, 4) {
                            let ended: WritePointer = held.swap_remove(rng.usize(..held.len()));
                            if !matches!(harness.commit(ended, &changes), Decision::Committed { .. }) {
                                // Abort the few that are too old to be checked.
                                let _ = harness.sequencer.abort(ended);
                            }
                            held.push(harness.begin());
                        }
                    },
                    |(harness, ..), ()| harness.publish(),
                    |_, ()| (),
                )
            })
        });
    }
    group.finish();
}

criterion_group!(benches, publish);
criterion_main!(benches);
