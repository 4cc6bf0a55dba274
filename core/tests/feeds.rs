//! The bound of all tails. It is a constant, so this test fills a whole GiB.

use crate::harness::{Harness, NOW, begin, harness};
use seriatim_core::feed::*;
use seriatim_core::*;

const MIB: u64 = 1 << 20;
/// A piece that counts 1 MiB.
static PIECE: [u8; PIECE_BYTES_MAX - PIECE_OVERHEAD_BYTES] = [0; _];

fn name(text: &str) -> StoreName {
    StoreName::new(text).unwrap()
}

impl Harness {
    fn change(&mut self, feed: u64, change: FeedChange) {
        self.publisher.change_feed(FeedId(feed), change).unwrap();
        self.publish();
    }

    fn hold(&mut self, feed: u64, consumer: &str) {
        let limits = HolderLimits { age_ms: 1, bytes: TAIL_BYTES_MAX };
        self.change(feed, FeedChange::Holder(name(consumer), HolderChange::Hold { from: None, limits }));
    }

    fn release_store(&mut self, feed: u64) {
        let to = FeedPosition { timeline: Timeline(feed), csn: self.published.csn() };
        self.change(
            feed,
            FeedChange::Holder(name("store"), HolderChange::Release { to, replicas: 0, confirmed: 0, map: 0 }),
        );
    }

    /// Adds 1 MiB to a feed: by a bulk, by a single commit or as a staged piece, in turn.
    fn add(&mut self, feed: u64, turn: u64) -> Result<(), FeedError> {
        let (sequencer, scratch) = (self.publisher.sequencer().clone(), &mut Scratch::new());
        let (tx, changes) = (begin(&sequencer).first, ChangeSet::default());
        let (writes, mut list) = (FeedWrites { feed: FeedId(feed), staged: 0, bytes: &PIECE }, CommitList::default());
        if turn.is_multiple_of(8) {
            list.push(tx, (&changes).into());
            list.attach(&writes);
        }
        if turn % 8 == 1 && feed == 3 {
            sequencer.stage(NOW, tx, &writes)?.unwrap();
        } else if sequencer.commit_bulk(NOW, &mut list, 0, scratch).is_none() {
            let _ = sequencer.commit_with_writes(NOW, tx, &changes, &writes, scratch)?;
        }
        self.publish();
        assert!(self.published.feeds().size() <= TAILS_BYTES_MAX);
        Ok(())
    }

    /// The MiB that a feed takes, and its refusal of the next.
    fn fill(&mut self, feed: u64) -> (u64, FeedError) {
        (0..).find_map(|turn| Some((turn, self.add(feed, turn).err()?))).unwrap()
    }
}

#[test]
fn stuck_feeds_leave_space_and_consumers_give_way() {
    let (_, mut log) = harness(Limits { open_max: 256, conflict_index_bytes: 4_096, ..Limits::default() }, 1, 1 << 40);
    log.publisher.set_feed_limits(TAIL_BYTES_MAX, 2 << 20);
    (1..=4).for_each(|feed| log.change(feed, FeedChange::Create(vec![name("store")])));
    for (consumer, mib) in [("slow", 130), ("quick", 2)] {
        log.hold(4, consumer);
        (0..mib).for_each(|turn| log.add(4, turn).unwrap());
    }
    log.release_store(4);

    let full = |cause, mib| FeedError::TailFull { cause, bytes_max: mib * MIB };
    let (store, first) = (TailCause::Store(name("store")), TailCause::OtherFeed(FeedId(1)));
    assert_eq!(log.fill(1), (512, full(store.clone(), 512)));
    assert_eq!(log.fill(2), (256, full(store.clone(), 256)));
    assert_eq!(log.published.feed_counts().dropped_consumers, 0);
    assert_eq!(log.fill(3), (128, full(first.clone(), 128)));
    let feeds = log.published.feeds().list(None, TAIL_BYTES_MAX);
    let dropped = feeds[3].holders.iter().filter(|holder| holder.kind == HolderKind::Dropped);
    assert!(dropped.map(|holder| holder.name.as_str()).eq(["slow"]));
    assert_eq!((feeds[3].bytes, feeds[3].bytes_max), (2 * MIB, 64 * MIB));
    let fills = log.published.feeds().fills(TAIL_BYTES_MAX);
    assert_eq!(
        fills[..3],
        [(512 * MIB, Some(store.clone())), (256 * MIB, Some(store)), (128 * MIB, Some(first.clone()))]
    );

    (_, log) = log.restart(NOW, 1 << 20);
    log.publisher.set_feed_limits(TAIL_BYTES_MAX, 2 << 20);
    assert_eq!([log.add(3, 0), log.add(4, 0)], [Err(full(first, 128)), Ok(())]);
    log.release_store(1);
    assert_eq!(log.add(3, 0), Ok(()));
}
