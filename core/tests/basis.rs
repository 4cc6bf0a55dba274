//! The basis of a commit: its links hold only after exactly the adds that its client has counted.

use std::sync::Arc;

use seriatim_core::feed::validation::{Basis, Link, Validation};
use seriatim_core::feed::{FeedError, FeedId, FeedWrites};
use seriatim_core::*;

use crate::harness::{Harness, NOW, begin, change_set, harness};

const FEED: FeedId = FeedId(1);
const PIECE: FeedWrites<'static> = FeedWrites { feed: FEED, staged: 0, bytes: b"\x01" };
/// The change ID of the adds to a counter.
const ADDS: u64 = 7;

/// A sequencer whose index has one bucket, and open transactions.
fn with_feed<const N: usize>() -> (Arc<Sequencer>, Harness, [WritePointer; N]) {
    let (sequencer, mut log) =
        harness(Limits { open_max: 64, conflict_index_bytes: 64, ..Limits::default() }, 1, 1 << 40);
    log.publisher.set_feed_limits(1 << 20, 1 << 20);
    log.publisher.change_feed(FEED, FeedChange::Create(vec![StoreName::new("store").unwrap()])).unwrap();
    log.publish();
    let open = [(); N].map(|()| begin(&sequencer).first);
    (sequencer, log, open)
}

fn linked(read_at: u64, after: Option<WritePointer>) -> Validation {
    let basis = Basis { read_at: CommitNumber(read_at), links: vec![Link { id: ChangeId(ADDS), after }] };
    Validation { basis, ..Validation::default() }
}

/// Commits an add with these further writes. Returns the commit number, or `None` after a conflict.
fn add(
    sequencer: &Sequencer,
    tx: WritePointer,
    writes: &[u64],
    validation: &Validation,
) -> Result<Option<u64>, FeedError> {
    let (changes, mut buffer) = (change_set(writes, &[], &[ADDS]), Vec::new());
    let piece = PIECE.with_validation(validation, &mut buffer);
    match sequencer.commit_with_writes(NOW, tx, &changes, &piece, &mut Scratch::new())? {
        Decision::Committed { csn, .. } => Ok(Some(csn.0)),
        Decision::Refused { error: CommitError::Conflict { .. }, .. } => Ok(None),
        other => panic!("{other:?}"),
    }
}

fn stale<T>(csn: u64) -> Result<T, FeedError> {
    Err(FeedError::StaleBasis { change_id: ADDS, csn: CommitNumber(csn) })
}

#[test]
fn commits_follow_each_other_before_any_is_durable() {
    let (sequencer, _log, [first, second, third]) = with_feed();
    assert_eq!(add(&sequencer, second, &[], &linked(0, Some(first))), stale(0), "the first has not committed");
    assert_eq!(add(&sequencer, first, &[], &linked(0, None)), Ok(Some(1)));
    assert_eq!(add(&sequencer, third, &[], &linked(0, Some(second))), stale(1));
    assert_eq!(add(&sequencer, second, &[], &linked(0, Some(first))), Ok(Some(2)));
    assert_eq!(add(&sequencer, third, &[], &linked(0, Some(second))), Ok(Some(3)));
}

#[test]
fn any_other_add_makes_a_basis_stale() {
    let (sequencer, _log, [first, other, second]) = with_feed();
    assert_eq!(add(&sequencer, first, &[], &linked(0, None)), Ok(Some(1)));
    assert_eq!(add(&sequencer, other, &[], &Validation::default()), Ok(Some(2)));
    assert_eq!(add(&sequencer, second, &[], &linked(0, Some(first))), stale(2));
    assert_eq!(add(&sequencer, second, &[], &linked(1, None)), stale(2));
    assert_eq!(add(&sequencer, second, &[], &linked(2, None)), Ok(Some(3)));
}

#[test]
fn add_that_the_index_has_forgotten_makes_a_basis_stale() {
    let (sequencer, _log, [first, filler, second]) = with_feed();
    assert_eq!(add(&sequencer, first, &[], &linked(0, None)), Ok(Some(1)));
    let evicting = change_set(&[1, 2, 3, 4], &[], &[]);
    assert!(matches!(sequencer.commit(NOW, filler, &evicting, &mut Scratch::new()), Decision::Committed { .. }));
    assert_eq!(add(&sequencer, second, &[], &linked(0, None)), stale(1));
}

#[test]
fn large_commit_that_is_not_stored_yet_makes_a_basis_stale() {
    let (sequencer, _log, [first, large, second]) = with_feed();
    assert_eq!(add(&sequencer, first, &[], &linked(0, None)), Ok(Some(1)));
    let mut sliced = sequencer.start_large(NOW, large, 0, change_set(&[], &[], &[ADDS]), 1).unwrap();
    let mut buffer = Vec::new();
    assert_eq!(sliced.commit_with_writes(NOW, &PIECE.with_validation(&linked(0, None), &mut buffer), false), stale(1));
    assert!(matches!(sliced.commit_with_writes(NOW, &PIECE, false), Ok(Decision::Committed { .. })));
    assert_eq!(add(&sequencer, second, &[], &linked(0, Some(first))), stale(2));
}

#[test]
fn commit_with_a_conflict_loses_although_its_basis_is_stale() {
    let (sequencer, _log, [first, second]) = with_feed();
    assert_eq!(add(&sequencer, first, &[1], &linked(0, None)), Ok(Some(1)));
    assert_eq!(add(&sequencer, second, &[1], &linked(0, None)), Ok(None));
}
