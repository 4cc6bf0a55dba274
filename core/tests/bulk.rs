//! Bulk decisions and the application of whole groups, compared with the same steps taken one by one.

use std::sync::Arc;

use crate::harness::{Harness, NOW, Random, change_set, harness};
use seriatim_core::event::{Event, PointerContext};
use seriatim_core::feed::{FeedId, FeedWrites};
use seriatim_core::*;

const FIRST: u64 = 1_000;

fn limits(conflict_index_bytes: usize) -> Limits {
    Limits { open_max: 4_096, conflict_index_bytes, ..Limits::default() }
}

/// A decision without its ticket: the commits of a bulk share one.
fn outcome(decision: Decision) -> Result<CommitNumber, String> {
    match decision {
        Decision::Committed { csn, .. } => Ok(csn),
        Decision::Refused { error, .. } => Err(format!("refused: {error:?}")),
        Decision::Denied(error) => Err(format!("denied: {error:?}")),
        Decision::Ending { .. } => Err("ending".to_owned()),
        Decision::Unknown => Err("unknown".to_owned()),
    }
}

/// Decides commits as a server does, and some as a lone embedded caller does. Adds the number of those decided in bulk to `in_bulk`.
fn commit_in_bulk(
    sequencer: &Sequencer,
    now: SequencerTime,
    commits: &[(WritePointer, ChangeSet)],
    in_bulk: &mut usize,
) -> Vec<Result<CommitNumber, String>> {
    let (mut list, mut scratch, mut outcomes) = (CommitList::default(), Scratch::new(), Vec::new());
    commits.iter().for_each(|(tx, changes)| list.push(*tx, changes.into()));
    while let Some((tx, changes)) = commits.get(outcomes.len()) {
        let bulk = match now.0.is_multiple_of(3) {
            true => sequencer.commit_plain(now, *tx, changes, &mut scratch).map(|(ticket, first)| BulkCommitted {
                first,
                count: 1,
                ticket,
            }),
            false => sequencer.commit_bulk(now, &mut list, outcomes.len(), &mut scratch),
        };
        match bulk {
            Some(bulk) => {
                *in_bulk += bulk.count;
                outcomes.extend(bulk.numbers().map(Ok));
            }
            None => outcomes.push(outcome(sequencer.commit(now, *tx, changes, &mut scratch))),
        }
    }
    outcomes
}

fn abort_in_bulk(sequencer: &Sequencer, mut transactions: &[WritePointer]) {
    while let [tx, ..] = *transactions {
        let count = sequencer.abort_bulk(transactions).map_or_else(|| (sequencer.abort(tx), 1).1, |(count, _)| count);
        transactions = &transactions[count..];
    }
}

/// Publishes the decided events as one group, and returns them.
fn events_of(harness: &mut Harness) -> Vec<Event> {
    harness.publish().into_iter().map(|(_, event)| event).collect()
}

fn publish_unlogged(Harness { publisher, published, .. }: &mut Harness, in_ranges: bool) {
    while let Some(decided) = publisher.take_decided() {
        let mut forget = |effect| match effect {
            Effect::Ended(pointers) if in_ranges => publisher.forget_range(pointers),
            Effect::Applied(Applied::Ended { tx, .. }) => publisher.forget(tx),
            other => assert_eq!(other, Effect::Applied(Applied::Nothing)),
        };
        published.apply_decided::<Box<dyn std::error::Error>>(&decided, in_ranges, &mut forget).unwrap();
    }
    publisher.publish(published.next_snapshot());
}

/// The same random transactions on three sequencers, of which one has no log. Returns the commits decided in bulk, and the refusals.
fn compare(seed: u64, index_bytes: usize, keys: u64) -> (usize, usize) {
    let [(bulk, mut bulk_log), (single, mut single_log), (unlogged, mut direct)] =
        [(); 3].map(|()| harness(limits(index_bytes), FIRST, 1 << 40));
    let all: [&Arc<Sequencer>; 3] = [&bulk, &single, &unlogged];
    let (mut random, mut stepwise) = (Random::new(seed), bulk_log.published.clone());
    let (mut open, mut in_bulk, mut refusals) = (Vec::new(), 0, 0);
    for round in 0..40 {
        let now = NOW.plus_ms(round * 10);
        let kind = if random.one_in(12) { Kind::Long } else { Kind::Short };
        let options = BeginOptions { kind, timeout_ms: Some(15 + random.below(400)), ..BeginOptions::default() };
        let count = 1 + random.below(100);
        let [first, ..] = all.map(|sequencer| sequencer.begin(now, &options, count as u32, 0).unwrap().first);
        open.extend((first.0..first.0 + count).map(WritePointer));

        let (mut commits, mut aborts) = (Vec::new(), Vec::new());
        for tx in std::mem::take(&mut open) {
            let mut ids = |most| (0..random.below(most)).map(|_| random.below(keys)).collect::<Vec<_>>();
            let (writes, reads, marks) = (ids(5), ids(3), ids(2));
            let changes =
                if tx.0 % 3 == 0 { change_set(&writes, &reads, &marks) } else { change_set(&writes, &[], &[]) };
            match random.below(40) {
                0..4 => open.push(tx),
                4..10 => aborts.push(tx),
                10 => {
                    let _ = all.map(|sequencer| sequencer.checkpoint(now, tx, 1));
                    aborts.push(tx);
                    commits.push((tx, changes));
                }
                11 => {
                    let _ = all.map(|sequencer| sequencer.can_commit(now, tx, &changes, &mut Scratch::new()));
                    commits.push((tx, changes));
                }
                12 => commits.extend([(tx, changes.clone()), (tx, changes)]),
                _ => commits.push((tx, changes)),
            }
        }
        let singly = |(tx, changes): &(_, ChangeSet)| outcome(single.commit(now, *tx, changes, &mut Scratch::new()));
        let expected: Vec<_> = commits.iter().map(singly).collect();
        assert_eq!(commit_in_bulk(&bulk, now, &commits, &mut in_bulk), expected, "seed {seed}, round {round}");
        let refused = commits.iter().zip(&expected).filter(|(_, outcome)| outcome.is_err());
        aborts.extend(refused.map(|((tx, _), _)| *tx).inspect(|_| refusals += 1));
        assert_eq!(commit_in_bulk(&unlogged, now, &commits, &mut 0), expected, "seed {seed}, round {round}");
        [&bulk, &unlogged].iter().for_each(|sequencer| abort_in_bulk(sequencer, &aborts));
        aborts.iter().for_each(|tx| drop(single.abort(*tx)));

        let events = events_of(&mut bulk_log);
        assert_eq!(events, events_of(&mut single_log), "seed {seed}, round {round}");
        for event in events {
            crate::harness::apply(&mut stepwise, event);
        }
        assert_eq!(stepwise.next_snapshot().in_progress, bulk.snapshot().in_progress, "seed {seed}, round {round}");
        assert!(stepwise.save_image() == bulk_log.published.save_image(), "seed {seed}, round {round}");
        publish_unlogged(&mut direct, round % 2 == 0);
        assert!(stepwise.save_image() == direct.published.save_image(), "seed {seed}, round {round}");
        assert_eq!(unlogged.open_len(), single.open_len());
        assert_eq!((bulk.open_len(), bulk.pending_len()), (single.open_len(), single.pending_len()));
    }
    (in_bulk, refusals)
}

#[test]
fn bulks_decide_and_publish_as_single_steps_do() {
    // Few conflicts; many conflicts; an index so small that it evicts all the time.
    for (index_bytes, keys) in [(1 << 20, 1 << 40), (1 << 16, 3_000), (1 << 12, 1 << 40)] {
        for seed in 0..10 {
            let (in_bulk, refusals) = compare(seed, index_bytes, keys);
            assert!(in_bulk > 100 && refusals > 10, "seed {seed}: {in_bulk} in bulk, {refusals} refusals");
        }
    }
}

#[test]
fn full_ring_leaves_a_bulk_undecided() {
    let (sequencer, mut log) = harness(Limits { event_ring_slots: 2, ..limits(1 << 12) }, FIRST, 1 << 40);
    let first = sequencer.begin(NOW, &BeginOptions::default(), 2, 0).unwrap().first;
    sequencer.timestamps(1).unwrap();
    let (both, mut list) = ([first, WritePointer(first.0 + 1)], CommitList::default());
    both.iter().for_each(|tx| list.push(*tx, (&change_set(&[tx.0], &[], &[])).into()));
    assert_eq!(sequencer.commit_bulk(NOW, &mut list, 0, &mut Scratch::new()), None);
    assert_eq!(sequencer.abort_bulk(&both), None);

    log.publish();
    let bulk = sequencer.commit_bulk(NOW, &mut list, 0, &mut Scratch::new()).unwrap();
    assert_eq!((bulk.first, bulk.count), (CommitNumber(1), 2));
}

#[test]
fn bulk_ends_where_the_feed_changes_or_its_tail_is_full() {
    let (sequencer, mut log) = harness(limits(1 << 16), FIRST, 1 << 40);
    let (size, store) = (feed::PIECE_OVERHEAD_BYTES as u64, StoreName::new("store").unwrap());
    log.publisher.set_feed_limits(3 * size, 1 << 20);
    for feed in [1, 2] {
        log.publisher.change_feed(FeedId(feed), FeedChange::Create(vec![store.clone()])).unwrap();
    }
    let mut list = CommitList::default();
    for feed in [0, 0, 1, 1, 2, 0, 1, 1] {
        list.push(crate::harness::begin(&sequencer).first, (&ChangeSet::default()).into());
        if feed > 0 {
            list.attach(&FeedWrites { feed: FeedId(feed), staged: 0, bytes: &[] });
        }
    }
    let mut counts = Vec::new();
    while let Some(bulk) = sequencer.commit_bulk(NOW, &mut list, counts.iter().sum(), &mut Scratch::new()) {
        counts.push(bulk.count);
    }
    assert_eq!(counts, [2, 2, 1, 1, 1]);
    log.publish();
    let feeds = log.published.feeds().list(None, 0);
    assert!(feeds.iter().map(|feed| (feed.last.0, feed.bytes)).eq([(7, 3 * size), (5, size)]));
    list.truncate(2);
    list.push_placeholder(WritePointer(FIRST));
    assert_eq!(list.writes(2), None);
}

#[test]
fn group_with_a_repeated_end_names_that_record() {
    let commit = |tx| Event::Commit { tx: WritePointer(FIRST + tx), stored: ChangeIds::new() };
    let events = [Event::Begin(crate::harness::begin_record(FIRST, 3)), commit(1), commit(0), commit(1), commit(2)];
    let mut context = PointerContext::default();
    let records = events.map(|event| {
        let mut payload = Vec::new();
        event.encode(&mut context, &mut payload);
        (event.kind() as u8, payload)
    });
    let records = records.iter().map(|(kind, payload)| (*kind, &payload[..]));
    let mut published = crate::harness::started(16, NOW, FIRST, 1 << 40);
    let (index, _) = published.apply_records::<Box<dyn std::error::Error>>(records, &mut drop).unwrap_err();
    assert_eq!(index, 3);
}
