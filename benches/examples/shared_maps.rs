//! Times the maps that deciding threads share, checked change sets and labels, on one thread and on two.
//!
//! Uses only the public API of `seriatim-core`, so the file can be copied into another checkout for comparison.

use std::hint::black_box;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

use seriatim_core::*;

const NOW: SequencerTime = SequencerTime(100);
/// Operations in one round, on all threads together.
const OPERATIONS: usize = 1 << 14;
const ROUNDS: usize = 201;

/// Runs one round and returns its wall time in ns per operation.
fn round(threads: usize, operation: impl Fn(usize, &mut Scratch) + Sync) -> f64 {
    let (ready, share) = (AtomicUsize::new(0), OPERATIONS / threads);
    let work = &|thread: usize| {
        // No `Barrier`: waking a sleeping thread can take as long as a round.
        ready.fetch_add(1, Ordering::Relaxed);
        while ready.load(Ordering::Relaxed) < threads {
            std::hint::spin_loop();
        }
        let (mut scratch, start) = (Scratch::new(), Instant::now());
        (thread * share..(thread + 1) * share).for_each(|index| operation(index, &mut scratch));
        (start, Instant::now())
    };
    let (start, end) = thread::scope(|scope| {
        let others: Vec<_> = (1..threads).map(|thread| scope.spawn(move || work(thread))).collect();
        let spans = others.into_iter().map(|other| other.join().expect("a thread panicked"));
        spans.fold(work(0), |all, span| (all.0.min(span.0), all.1.max(span.1)))
    });
    (end - start).as_nanos() as f64 / OPERATIONS as f64
}

fn report(name: &str, mut round: impl FnMut(usize) -> f64) {
    let [one, two] = [1, 2].map(|threads| {
        let mut times: Vec<f64> = (0..ROUNDS).map(|_| round(threads)).collect();
        times.sort_by(f64::total_cmp);
        times[ROUNDS / 2]
    });
    println!("{name:<28}{one:>10.1}{two:>11.1}");
}

fn main() {
    let from = Resume {
        next: WritePointer(1),
        window_end: WritePointer::MAX,
        csn: CommitNumber(0),
        index_floor: CommitNumber(0),
        snapshot: Arc::default(),
        open: Vec::new(),
        batches: Vec::new(),
    };
    let limits = Limits { open_max: OPERATIONS as u32, conflict_index_bytes: 4 << 20, ..Limits::default() };
    let (sequencer, mut publisher) = resume(limits, from);
    println!("{:<28}{:>10}{:>11}", "median ns per operation", "1 thread", "2 threads");

    // Four IDs each, and no two IDs in one bucket.
    let set = |index| ChangeSet { writes: (4 * index..4 * index + 4).map(ChangeId).collect(), ..ChangeSet::default() };
    let sets: Vec<ChangeSet> = (0..OPERATIONS as u64).map(set).collect();
    for (name, commits) in [("check, commit by digest", true), ("check, abort", false)] {
        report(name, |threads| {
            let begun = sequencer.begin(NOW, &BeginOptions::default(), OPERATIONS as u32, 0).expect("begin failed");
            let tx = |index: usize| WritePointer(begun.first.0 + index as u64);
            let time = round(threads, |index, scratch| {
                let advice = sequencer.can_commit(NOW, tx(index), &sets[index], scratch);
                let Advice::Passes { digest } = advice else { panic!("{advice:?}") };
                if commits {
                    let checked = Submission { changes: Changes::Checked(digest), checkpoints: 0 };
                    assert!(matches!(sequencer.commit(NOW, tx(index), checked, scratch), Decision::Committed { .. }));
                } else {
                    assert!(matches!(sequencer.abort(tx(index)), End::Ended { .. }));
                }
            });
            publisher.drain(usize::MAX, |_, _| ());
            (0..OPERATIONS).for_each(|index| publisher.forget(tx(index)));
            publisher.publish(Arc::new(Snapshot { csn: sequencer.decided_csn(), ..Snapshot::default() }));
            time
        });
    }

    let labels: [String; 64] = std::array::from_fn(|number| format!("service-{number}"));
    let ids = labels.each_ref().map(|label| sequencer.label_id(label));
    let look_up = |label: &str| _ = black_box(sequencer.label_id(black_box(label)));
    report("label ID, 64 labels", |threads| round(threads, |index, _| look_up(&labels[index % 64])));
    report("label ID, one label", |threads| round(threads, |_, _| look_up(&labels[0])));
    report("label text", |threads| round(threads, |index, _| _ = black_box(sequencer.label(ids[index % 64]))));
    (0..LABELS_MAX).for_each(|number| look_up(&number.to_string()));
    report("label ID, over the limit", |threads| round(threads, |_, _| look_up("one more")));
}
