//! Models of the mutex of the feeds, beside the decisions that do not take it.

use seriatim_core::feed::rows::{RowRange, RowRanges};
use seriatim_core::feed::validation::{Basis, Link, Validation};
use seriatim_core::feed::{FeedError, FeedId, FeedPiece, FeedPosition, FeedWrites, Follow, Timeline};

use super::*;

const FEED: FeedId = FeedId(7);
const PIECE: FeedWrites<'static> = FeedWrites { feed: FEED, staged: 0, bytes: &[] };

/// A sequencer with a feed that has space for this many pieces, and two open transactions.
fn with_feed(pieces: u64) -> (Arc<Sequencer>, Harness, [WritePointer; 2]) {
    let (sequencer, mut harness) = harness(limits());
    harness.publisher.set_feed_limits(pieces * feed::PIECE_OVERHEAD_BYTES as u64, 1 << 20);
    harness.publisher.change_feed(FEED, FeedChange::Create(vec![StoreName::new("store").unwrap()])).unwrap();
    let open = [begin(&sequencer).first, begin(&sequencer).first];
    harness.publish();
    (sequencer, harness, open)
}

/// Commits after this many staged pieces. `None` if the transaction has ended otherwise.
fn write(sequencer: &Sequencer, tx: WritePointer, staged: u32) -> Result<Option<CommitNumber>, FeedError> {
    let last = FeedWrites { staged, ..PIECE };
    let decision = sequencer.commit_with_writes(NOW, tx, &writes(&[]), &last, &mut Scratch::new())?;
    Ok(if let Decision::Committed { csn, .. } = decision { Some(csn) } else { None })
}

/// Fails if replay refuses a record.
fn replay(harness: &mut Harness, max: usize) -> Result<(), String> {
    harness.try_apply_group(max, |_, _| ()).map_err(|error| format!("replay fails: {error}"))
}

fn pieces(harness: &Harness) -> Vec<FeedPiece> {
    let after = Some(FeedPosition { timeline: Timeline(FEED.0), csn: CommitNumber(0) });
    let follow = Follow { feed: FEED, after, skip: 0, needs: None, wait_ms: 0, bytes_max: u32::MAX };
    harness.published.feeds().follow(&follow, harness.published.csn()).map_or(Vec::new(), |page| page.pieces)
}

/// With space for one entry, exactly one of a bulk and a single commit gets it.
#[test]
fn racing_writes_keep_the_tail_limit_exact() {
    model(2, &["the bulk", "the single commit"], || {
        let (sequencer, mut harness, [in_bulk, single]) = with_feed(1);
        let bulk = spawn(&sequencer, move |sequencer| {
            let mut list = CommitList::default();
            list.push(in_bulk, (&writes(&[])).into());
            list.attach(&PIECE);
            sequencer.commit_bulk(NOW, &mut list, 0, &mut Scratch::new()).is_some()
        });
        let outcomes = (write(&sequencer, single, 0), bulk.join().unwrap());
        replay(&mut harness, usize::MAX)?;
        match (outcomes, &pieces(&harness)[..]) {
            ((Err(FeedError::TailFull { .. }), true), [entry]) if entry.tx == in_bulk => Ok("the bulk"),
            ((Ok(Some(_)), false), [entry]) if entry.tx == single => Ok("the single commit"),
            other => Err(format!("outcomes and entries: {other:?}")),
        }
    });
}

/// Never: an entry under the number of a plain commit, or after the removal of its feed.
#[test]
fn entry_has_its_commit_and_precedes_a_removal() {
    model(2, &["after the plain commit", "before the plain commit", "too late"], || {
        let (sequencer, mut harness, [tx, plain]) = with_feed(1);
        let writer = spawn(&sequencer, move |sequencer| write(sequencer, tx, 0));
        let _ = commit(&sequencer, plain, &[]);
        let removal = harness.publisher.change_feed(FEED, FeedChange::Remove).unwrap();
        let outcome = writer.join().unwrap();
        let before = removal.0 - harness.publisher.drained_to().0;
        replay(&mut harness, before as usize)?;
        let entries: Vec<_> = pieces(&harness).iter().map(|entry| (entry.tx, entry.csn)).collect();
        replay(&mut harness, usize::MAX)?;
        every_number_has_its_commit(&harness)?;
        match outcome {
            Ok(Some(csn @ CommitNumber(1))) if entries == [(tx, csn)] => Ok("before the plain commit"),
            Ok(Some(csn)) if entries == [(tx, csn)] => Ok("after the plain commit"),
            Err(FeedError::UnknownFeed(_)) if entries.is_empty() => Ok("too late"),
            other => Err(format!("{other:?} left the entries {entries:?}")),
        }
    });
}

/// Never: a commit whose range has a row that a commit with a lower number has written since its snapshot.
#[test]
fn range_sees_every_entry_before_its_commit() {
    model(2, &["the scan came first", "the scan has lost", "the scan needs validating"], || {
        let (sequencer, mut harness, [scanner, writer]) = with_feed(8);
        let writer = spawn(&sequencer, move |sequencer| {
            let mut list = CommitList::default();
            list.push(writer, (&writes(&[])).into());
            list.attach(&FeedWrites { bytes: b"\x01\x01b\0", ..PIECE });
            sequencer.commit_bulk(NOW, &mut list, 0, &mut Scratch::new()).is_some()
        });
        let ranges = RowRanges::covering(vec![RowRange { start: b"a", end: b"c", only_deletes: false }]);
        let (validation, mut buffer) = (Validation { ranges, ..Validation::default() }, Vec::new());
        // A first commit with ranges makes the sequencer keep the rows from then on.
        let first = FeedWrites { bytes: b"\x01", ..PIECE }.with_validation(&validation, &mut buffer);
        let commit = |tx| sequencer.commit_with_writes(NOW, tx, &writes(&[]), &first, &mut Scratch::new());
        let _ = commit(begin(&sequencer).first);
        let outcome = commit(scanner);
        let has_written = writer.join().unwrap();
        replay(&mut harness, usize::MAX)?;
        let written_at = pieces(&harness).iter().find(|entry| entry.bytes.len() > 1).map(|entry| entry.csn);
        match outcome {
            Ok(Decision::Committed { csn, .. }) if written_at > Some(csn) => Ok("the scan came first"),
            Ok(Decision::Refused { .. }) if has_written => Ok("the scan has lost"),
            Err(FeedError::NeedsValidation { needs_ids: false }) if has_written => Ok("the scan needs validating"),
            other => Err(format!("{other:?} beside a write at {written_at:?}")),
        }
    });
}

/// Never: a commit whose basis has missed an add with a lower number.
#[test]
fn basis_sees_every_add_before_its_commit() {
    model(2, &["the basis has held", "the basis is stale"], || {
        let (sequencer, _harness, [bounded, plain]) = with_feed(8);
        let adds = || ChangeSet { marks: [ChangeId(1)].into_iter().collect(), ..ChangeSet::default() };
        let adder = spawn(&sequencer, move |sequencer| {
            let mut list = CommitList::default();
            list.push(plain, (&adds()).into());
            list.attach(&PIECE);
            sequencer.commit_bulk(NOW, &mut list, 0, &mut Scratch::new()).map(|bulk| bulk.first)
        });
        let basis = Basis { read_at: CommitNumber(0), links: vec![Link { id: ChangeId(1), after: None }] };
        let (validation, mut buffer) = (Validation { basis, ..Validation::default() }, Vec::new());
        let piece = PIECE.with_validation(&validation, &mut buffer);
        let outcome = sequencer.commit_with_writes(NOW, bounded, &adds(), &piece, &mut Scratch::new());
        match (outcome, adder.join().unwrap()) {
            (Ok(Decision::Committed { csn, .. }), Some(added)) if csn < added => Ok("the basis has held"),
            (Err(FeedError::StaleBasis { csn, .. }), Some(added)) if csn == added => Ok("the basis is stale"),
            other => Err(format!("the outcome, and the number of the other add: {other:?}")),
        }
    });
}

fn pieces_against(end: fn(&Sequencer, WritePointer)) -> impl Fn() -> Seen {
    move || {
        let (sequencer, mut harness, [tx, next]) = with_feed(2);
        let writer = spawn(&sequencer, move |sequencer| {
            sequencer.stage(NOW, tx, &PIECE).map(|staged| staged.is_ok().then(|| write(sequencer, tx, 1)))
        });
        end(&sequencer, tx);
        let early = replay(&mut harness, usize::MAX);
        let outcome = writer.join().unwrap();
        early.and_then(|()| replay(&mut harness, usize::MAX))?;
        let size = harness.published.feeds().size() / feed::PIECE_OVERHEAD_BYTES as u64;
        let has_space = sequencer.stage(NOW, next, &PIECE).is_ok() && write(&sequencer, next, 1).is_ok();
        match (outcome, size, has_space) {
            (Ok(None), 0, true) => Ok("ended before the piece"),
            (Ok(Some(Ok(None))), 0, true) => Ok("ended with a piece"),
            (Ok(Some(Ok(Some(_)))), 2, false) => Ok("committed"),
            other => Err(format!("outcome, pieces and space: {other:?}")),
        }
    }
}

/// Never: a piece that is logged after the end of its transaction, or whose space is lost or given back twice.
#[test]
fn staged_piece_goes_with_its_transaction() {
    let ends: [fn(&Sequencer, WritePointer); 3] = [
        |sequencer, tx| _ = sequencer.abort(tx),
        |sequencer, tx| _ = sequencer.invalidate(tx, InvalidCause::Expired),
        |sequencer, tx| _ = commit(sequencer, tx, &[]),
    ];
    for end in ends {
        model(2, &["committed", "ended before the piece", "ended with a piece"], pieces_against(end));
    }
}
