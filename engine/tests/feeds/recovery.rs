//! Feeds across crashes, images, resets and restores.

use seriatim_engine::{SavedState, Until};
use seriatim_wal::Log;

use super::*;

impl Node {
    fn restore(&self, until: Until, seed: u64) -> Node {
        let (_, recovered) = Log::open(self.disk.fork(), self.options.log.clone()).unwrap();
        let (state, disk) = (SavedState::replay_until(&recovered, until).unwrap(), MemoryStorage::with_seed(seed));
        state.restore(disk.clone(), WritePointer(0), self.clock.wall_ms()).unwrap();
        Node::start(disk, self.options.clone(), self.settings, FakeClock(self.clock.0.clone()))
    }

    fn position(&self, csn: u64) -> FeedPosition {
        FeedPosition { timeline: self.info().timeline, csn: CommitNumber(csn) }
    }
}

#[test]
fn commit_with_writes_still_conflicts_after_a_crash() {
    for ids in [1, 20_000] {
        let mut node = Node::new(options(), FeedSettings::default());
        let ([winner, loser], changes, now) = ([node.begin(), node.begin()], keys(0..ids), node.now().sequencer);
        let mut commit = node.log.core().start_large(now, winner, 0, &changes, 1).unwrap();
        while !commit.check(4096) {}
        let decision = loop {
            let decision = node.log.advance_large_with_writes(winner, &mut commit, &writes(0, b"w"), 4096, now);
            node.publish();
            let Some(decision) = decision else { continue };
            break decision;
        };
        assert!(matches!(decision, Ok(Decision::Committed { .. })));
        drop(commit);
        assert!(node.log.log().stats().payload_bytes < 1_000 + 8 * ids, "IDs are logged once");
        node = node.crash();
        let lost = node.commit(loser, &keys([ids - 1]), writes(0, b"l"));
        assert!(matches!(lost, Err(FeedError::Commit(CommitError::Conflict { .. }))), "{lost:?}");
        assert_eq!(contents(&node.follow(after(at(0))).unwrap()), [(1, &b"w"[..])]);
    }
}

#[test]
fn reset_keeps_entries_holders_and_timeline() {
    let mut node = Node::new(options(), FeedSettings::default());
    node.write(b"a").unwrap();
    let before = node.info();
    let _ = node.log.reset().unwrap();
    node.publish();
    assert_eq!((node.info(), node.write(b"b")), (before, Ok(2)));
}

#[test]
fn damaged_image_of_feeds_is_rejected_without_a_panic() {
    let mut node = Node::new(options(), FeedSettings::default());
    node.ask(hold("consumer", None, None)).unwrap();
    node.write(b"a").unwrap();
    let mut node = node.restore(Until::End, 2);
    let tx = node.begin_as("label");
    node.ask(stage(tx, 0, b"piece")).unwrap();
    let image = node.log.published().save_image();
    assert_eq!(Published::load_image(&image, 16).unwrap().save_image(), image);
    for at in image.len() - 100..image.len() {
        assert!(Published::load_image(&image[..at], 16).is_err(), "cut at {at}");
        for byte in [0, 1, 0x7f, 0xff] {
            let mut damaged = image.clone();
            damaged[at] = byte;
            if let Ok(state) = Published::load_image(&damaged, 16) {
                assert!(Published::load_image(&state.save_image(), 16).is_ok());
            }
        }
    }
}

#[test]
fn restore_within_a_bulk_drops_the_later_entries() {
    let (mut original, mut list) = (Node::new(options(), FeedSettings::default()), CommitList::default());
    let staging = original.begin();
    original.ask(stage(staging, 0, b"piece")).unwrap();
    for byte in 1..=4 {
        list.push(original.begin(), (&keys([])).into());
        list.attach(&writes(0, &[byte]));
    }
    assert_eq!(original.decide_list(&mut list).answer.len(), 1);
    original.publish();

    let mut node = original.restore(Until::Commit(2), 2);
    assert_ne!(node.info().timeline, original.info().timeline);
    assert_eq!((node.info().last.0, node.info().bytes), (2, 2 * size(1)));
    assert_eq!(node.write(b"new"), Ok(3));
    assert_eq!(contents(&node.follow(after(at(1))).unwrap()), [(2, &[2][..]), (3, b"new")]);
    assert_eq!(node.follow(after(at(2))).unwrap().timeline, node.info().timeline);
    let Err(forked @ FeedError::Forked { at: fork, settled }) = node.follow(after(at(3))) else { panic!("no fork") };
    assert!(fork == node.position(2) && settled < staging);
    assert_eq!(node.follow(Follow { skip: 1, ..after(at(2)) }), Err(forked.clone()), "a part of an undone entry");
    assert_eq!(node.ask(release("store", at(3))), Err(forked));
    assert_eq!(node.ask(release("store", at(2))), Ok(FeedReply::Done));
}

#[test]
fn each_restore_has_its_own_timeline_and_its_ancestors() {
    let mut original = Node::new(options(), FeedSettings::default());
    original.write(b"a").unwrap();
    let [mut child, sibling] = [2, 3].map(|seed| original.restore(Until::End, seed));
    child.write(b"b").unwrap();
    child.write(b"c").unwrap();
    let mut grandchild = child.restore(Until::Commit(2), 2).crash();
    for shared in [at(1), child.position(2)] {
        assert!(grandchild.follow(after(shared)).is_ok());
    }
    for (lost, last_shared) in [(at(2), 1), (child.position(3), 2)] {
        let Err(FeedError::Forked { at, .. }) = grandchild.follow(after(lost)) else { panic!("{lost} is accepted") };
        assert_eq!(at, grandchild.position(last_shared));
    }
    assert_eq!(grandchild.follow(after(sibling.position(1))), Err(FeedError::UnknownTimeline(sibling.info().timeline)));
}

#[cfg(feature = "cluster")]
#[test]
fn forced_cluster_starts_a_timeline_beyond_a_rest() {
    use seriatim_engine::{ClusterOptions, ClusterStart, SystemClock, force_new};

    let mut node = Node::new(options(), FeedSettings::default());
    // The lost machines' clocks were a day ahead of this one.
    node.pass_ms(SystemClock::default().wall_ms() + 24 * 3_600_000 - node.clock.wall_ms());
    node.write(b"a").unwrap();
    let [peers, clients, rack] = Default::default();
    let birth = ClusterStart::Founder;
    node.options.cluster =
        Some(ClusterOptions { birth, peers, clients, rack, two_racks: false, plant: None, leader_lease: false });
    let mut member = node.crash();
    assert_eq!(member.info().timeline, at(0).timeline, "founding a cluster loses no commit");
    assert_eq!(member.ask(release("store", at(1))), Err(FeedError::Overloaded(Full::EventRing)), "a follower");
    member.disk = member.disk.fork();
    force_new(member.disk.clone(), &member.options, |_| true).unwrap();
    let (_, recovered) = Log::open(member.disk.fork(), member.options.log.clone()).unwrap();
    let first_ms = SavedState::replay_until(&recovered, Until::End).unwrap().published.first_free().ms_since_epoch();
    // The lost leader may have rested for three minutes, and then served for one.
    assert_eq!((first_ms - member.clock.wall_ms()) / 60_000, 4);
    let mut forced = member.crash();
    assert_eq!(contents(&forced.follow(after(at(0))).unwrap()), [(1, &b"a"[..])]);
    assert!(matches!(forced.follow(after(at(2))), Err(FeedError::Forked { at, .. }) if at == forced.position(1)));
}

#[test]
fn large_tail_is_replayed_only_until_its_store_has_it() {
    let mut node = Node::new(options(), FeedSettings::default());
    for _ in 0..17 {
        node.write(&vec![1; 1_000_000]).unwrap();
    }
    let mut node = node.crash();
    node.ask(release("store", at(17))).unwrap();
    node.log.finish_image();
    let mut ready = recover(node.disk.fork(), &node.options, &node.clock, false).unwrap();
    let (report, _) = ready.take_report_and_times();
    assert_eq!((report.image, report.commits), (Some(17), 0));
}
