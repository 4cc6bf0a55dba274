//! The sizes that a consumer gets after each kind of success and failure.

use super::*;

const COMMIT: CommitNumber = CommitNumber(7);

fn batch(place: u64, commits: usize) -> Unit {
    Unit { place, commits, ..Unit::default() }
}

fn cost(ms: usize, bytes: usize) -> Cost {
    Cost { time: Duration::from_millis(ms as u64), time_max: Duration::from_secs(30), bytes }
}

/// The sizes of the next batches of a backlog in which each commit needs this time and has effects of this size.
fn sizes(pace: &mut Pace, batches: u64, ms: usize, bytes: usize) -> Vec<usize> {
    let mut sizes = Vec::new();
    for place in 100..100 + batches {
        let commits = pace.allow(place, None, None).items.min(128);
        pace.note_commit(batch(place, commits), cost(commits * ms, commits * bytes));
        sizes.push(commits);
    }
    sizes
}

/// Lets one whole commit fail, and returns the commit that the next request has to split.
fn fail_alone(pace: &mut Pace, cause: Cause) -> Option<CommitNumber> {
    let round = pace.allow(1, None, None).round;
    pace.note_failure(Unit { splittable: Some(COMMIT), ..batch(1, 1) }, round, cause);
    pace.allow(1, None, None).split
}

#[test]
fn batch_follows_the_time_and_size_of_the_effects() {
    let mut pace = Pace::default();
    assert_eq!(sizes(&mut pace, 3, 300, 0), [16, 25, 25]);
    assert_eq!(sizes(&mut pace, 3, 0, 1 << 20), [25, 2, 2]);
    assert_eq!(sizes(&mut pace, 2, 20_000, 0), [2, 1]);
    assert_eq!(sizes(&mut pace, 5, 1, 100), [1, 4, 16, 64, 128]);
}

#[test]
fn quick_single_commits_do_not_grow_the_batch() {
    let mut pace = Pace::default();
    for place in 0..100 {
        pace.allow(place, None, None);
        pace.note_commit(batch(place, 1), cost(1, 1));
    }
    assert_eq!(pace.allow(100, None, None).items, FIRST_ITEMS);
}

#[test]
fn failed_batch_comes_one_by_one_and_a_conflict_halves() {
    for (cause, expected) in [(Cause::Unfinished, [1, 1, 1, 4, 16]), (Cause::Conflict, [2, 8, 32, 128, 128])] {
        let mut pace = Pace::default();
        let round = pace.allow(100, None, None).round;
        pace.note_failure(batch(100, 3), round, cause);
        assert_eq!(sizes(&mut pace, 5, 0, 0), expected);
    }
}

#[test]
fn failure_of_work_that_a_rival_has_done_does_not_count() {
    let mut pace = Pace::default();
    let round = pace.allow(1, None, None).round;
    pace.note_failure(batch(1, 16), round, Cause::Conflict);
    assert_eq!(pace.allow(2, None, None).items, FIRST_ITEMS);
    pace.note_failure(batch(1, 16), round, Cause::TooSlow);
    assert_eq!(pace.allow(2, None, Some(batch(1, 16))).items, FIRST_ITEMS);
}

#[test]
fn only_size_or_a_second_overrun_splits_a_commit() {
    assert_eq!(fail_alone(&mut Pace::default(), Cause::TooLarge), Some(COMMIT));
    let mut pace = Pace::default();
    for cause in [Cause::Unfinished, Cause::Conflict, Cause::TooSlow, Cause::Unfinished, Cause::Conflict] {
        assert_eq!(fail_alone(&mut pace, cause), None);
    }
    assert_eq!(fail_alone(&mut pace, Cause::TooSlow), Some(COMMIT));
    assert_eq!(pace.allow(1, Some(60_000), None).split, None, "another lifetime");
}

#[test]
fn processes_with_two_lifetimes_get_the_commit_split() {
    let mut pace = Pace::default();
    let is_split = |turn: usize| {
        let lifetime_ms = [None, Some(60_000)][turn % 2];
        let allowance = pace.allow(1, lifetime_ms, None);
        pace.note_failure(Unit { splittable: Some(COMMIT), ..batch(1, 1) }, allowance.round, Cause::TooSlow);
        allowance.split.is_some()
    };
    assert!((0..8).any(is_split));
}

#[test]
fn commit_comes_whole_after_its_first_piece_was_refused() {
    let mut pace = Pace::default();
    fail_alone(&mut pace, Cause::TooLarge);
    let round = pace.allow(1, None, None).round;
    pace.note_failure(Unit { of_piece: 1, ..batch(1, 0) }, round, Cause::Unfinished);
    assert_eq!(pace.allow(1, None, None).split, None);
}

#[test]
fn processes_that_stall_together_overrun_once() {
    let mut pace = Pace::default();
    let round = pace.allow(1, None, None).round;
    for _ in 0..2 {
        pace.note_failure(Unit { splittable: Some(COMMIT), ..batch(1, 1) }, round, Cause::TooSlow);
        assert_eq!(pace.allow(1, None, None).split, None);
    }
}
