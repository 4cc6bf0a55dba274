//! What publishing a turn costs: events through the bytes of the log into the next snapshot, by how many transactions are
//! open, ending in random order, and how many are invalid.

use criterion::{BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use seriatim_benches::{Harness, TURN, change_sets, in_turns};
use seriatim_core::{Decision, InvalidCause, WritePointer};

fn publish(c: &mut Criterion) {
    let mut group = c.benchmark_group("publish");
    group.throughput(Throughput::Elements(1));
    for (open, invalid) in [(TURN, 0), (1_000, 0), (10_000, 0), (100_000, 0), (10_000, 1_000_000)] {
        // Who ends in random order may be old: an index that remembers long.
        let mut harness = Harness::new(256 << 20, 0);
        for _ in 0..invalid / 1_000 {
            for tx in harness.begin_all(1_000) {
                let _ = harness.sequencer.invalidate(tx, InvalidCause::Asked);
            }
            harness.publish();
        }
        let held = harness.hold(open);
        let dice = fastrand::Rng::with_seed(5);
        // What is open is as old as it is many: nobody may meet an id a second time.
        let mut state = (harness, held, dice);
        group.bench_function(BenchmarkId::new("begin+commit", format!("{open} open, {invalid} invalid")), |b| {
            b.iter_custom(|operations| {
                in_turns(
                    operations,
                    &mut state,
                    |(harness, held, dice)| {
                        for changes in change_sets(dice.u64(..), TURN, 4) {
                            let ended: WritePointer = held.swap_remove(dice.usize(..held.len()));
                            if !matches!(harness.commit(ended, &changes), Decision::Committed { .. }) {
                                // Few are too old to be checked: they end all the same.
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
