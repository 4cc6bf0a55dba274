//! Cost of recovery from an in-memory log without an image, by the number of commits of four IDs.

use criterion::{BatchSize, BenchmarkId, Criterion, Throughput, criterion_group, criterion_main};
use seriatim_benches::{change_sets, options};
use seriatim_core::{Limits, Scratch, WritePointer};
use seriatim_net::{Embedded, Options};
use seriatim_wal::MemoryStorage;

const TURN: usize = 1_000;

fn settings() -> Options {
    // An index that is quick to make, so that the log is what takes the time.
    Options { limits: Limits { conflict_index_bytes: 16 << 20, ..Limits::default() }, ..Options::default() }
}

/// A log with this number of commits.
fn written(commits: usize) -> MemoryStorage {
    let storage = MemoryStorage::new();
    let (sequencer, _) = Embedded::over(Box::new(storage.clone()), &settings()).expect("an in-memory log opens");
    let mut scratch = Scratch::default();
    for turn in 0..commits / TURN {
        let sets = change_sets(turn as u64, TURN, 4);
        let first = sequencer.begin_many(&options(), TURN as u32).expect("no limit is reached").first;
        let commits = sets.iter().enumerate().map(|(index, set)| (WritePointer(first.0 + index as u64), set));
        let outcomes = sequencer.commit_many(commits, &mut scratch).expect("memory does not fail");
        assert!(outcomes.iter().all(Result::is_ok));
    }
    storage
}

fn recovery(c: &mut Criterion) {
    let mut group = c.benchmark_group("recovery");
    group.sample_size(10);
    for commits in [10_000, 500_000] {
        let storage = written(commits);
        group.throughput(Throughput::Elements(commits as u64));
        group.bench_function(BenchmarkId::new("by commits", commits), |b| {
            let open = |storage| Embedded::over(Box::new(storage), &settings()).expect("an in-memory log opens").0;
            b.iter_batched(|| storage.clone(), open, BatchSize::PerIteration)
        });
    }
    group.finish();
}

criterion_group!(benches, recovery);
criterion_main!(benches);
