//! Allocations on the deciding thread: none for a begin, and one for a commit that logs more than eight IDs.
#![cfg(not(loom))]
#![allow(unsafe_code, reason = "implements a counting allocator")]

mod harness;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use harness::{NOW, harness, writes};
use seriatim_core::*;

/// The system allocator, with a per-thread allocation count.
struct Counting;

thread_local! {
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

// SAFETY: every call is handed on to the system's allocator as it came; a cell without a destructor is counted up beside it.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.with(|count| count.set(count.get() + 1));
        // SAFETY: the caller keeps the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller keeps the contract of `dealloc`, and the memory came from `System`.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        ALLOCATIONS.with(|count| count.set(count.get() + 1));
        // SAFETY: the caller keeps the contract of `realloc`, and the memory came from `System`.
        unsafe { System.realloc(pointer, layout, new_size) }
    }
}

#[global_allocator]
static COUNTING: Counting = Counting;

/// Counts the allocations of `work` on this thread.
fn allocations<R>(work: impl FnOnce() -> R) -> (u64, R) {
    let before = ALLOCATIONS.get();
    let answer = work();
    (ALLOCATIONS.get() - before, answer)
}

const ROUNDS: u64 = 1_000;

/// Runs transactions of `ids` IDs. Returns the allocations of begins and of commits after the first round.
fn begins_and_commits(ids: u64, block: u32) -> (u64, u64) {
    let limits = Limits { conflict_index_bytes: 1 << 20, event_ring_slots: 1 << 10, ..Limits::default() };
    let (sequencer, mut harness) = harness(limits, 1_000, 1 << 40);
    let (mut scratch, mut by_begins, mut by_commits) = (Scratch::new(), 0, 0);
    for round in 0..=ROUNDS {
        let options = BeginOptions::default();
        let (by_begin, begun) = allocations(|| sequencer.begin(NOW, &options, block, 0).expect("no limit is reached"));
        let (mut by_turn, first_id) = (0, round * ids * u64::from(block));
        for index in 0..u64::from(block) {
            let changes = writes(&(0..ids).map(|id| first_id + index * ids + id).collect::<Vec<_>>());
            let tx = WritePointer(begun.first.0 + index);
            let (by_commit, decision) = allocations(|| sequencer.commit(NOW, tx, &changes, &mut scratch));
            assert!(matches!(decision, Decision::Committed { .. }), "{decision:?}");
            by_turn += by_commit;
        }
        // The first round grows the scratch memory and registers the thread with the epoch collector.
        if round > 0 {
            by_begins += by_begin;
            by_commits += by_turn;
        }
        harness.publish();
    }
    (by_begins, by_commits)
}

#[test]
fn only_commits_of_over_eight_ids_allocate() {
    for block in [1, 16] {
        let commits = ROUNDS * u64::from(block);
        for (ids, by_commits) in [(0, 0), (4, 0), (8, 0), (9, commits), (64, commits)] {
            assert_eq!(begins_and_commits(ids, block), (0, by_commits), "{ids} ids, blocks of {block}");
        }
    }
}

#[test]
fn refused_commit_and_abort_do_not_allocate() {
    let limits = Limits { conflict_index_bytes: 1 << 20, event_ring_slots: 1 << 10, ..Limits::default() };
    let (sequencer, mut harness) = harness(limits, 1_000, 1 << 40);
    let (mut scratch, changes) = (Scratch::new(), writes(&[1, 2, 3, 4]));
    for round in 0..=ROUNDS {
        let begun = sequencer.begin(NOW, &BeginOptions::default(), 2, 0).expect("no limit is reached");
        let (winner, loser) = (begun.first, WritePointer(begun.first.0 + 1));
        let won = sequencer.commit(NOW, winner, &changes, &mut scratch);
        assert!(matches!(won, Decision::Committed { .. }), "{won:?}");
        let (by_commit, lost) = allocations(|| sequencer.commit(NOW, loser, &changes, &mut scratch));
        assert!(matches!(lost, Decision::Refused { .. }), "{lost:?}");
        let (by_abort, end) = allocations(|| sequencer.abort(loser));
        assert!(matches!(end, End::Ended { .. }), "{end:?}");
        assert_eq!((by_commit, by_abort), (0, 0), "round {round}");
        harness.publish();
    }
}
