//! A member that stores or applies entries and images late, as during the replay after a restart.

use std::time::Duration;

use seriatim_quorum::raft::{Change, MemberId, MemberRecord};
use seriatim_quorum::{Outcome, ReplicatedLog};
use seriatim_wal::Log;

use crate::members::{Cluster, HANGS, member_with_id, options};

/// Commits `b`. After a restart from images these members then have no entries to send.
fn commit_and_compact(cluster: &mut Cluster, members: &[MemberId]) {
    cluster.commit(b"b");
    cluster.run(500);
    for &id in members {
        let state = cluster.nodes[&id].state.clone();
        cluster.raft(id).save_image(Box::new(|| state)).unwrap();
        cluster.until("the image is saved", |cluster| cluster.raft(id).image_saved().is_some());
    }
    members.iter().for_each(|id| cluster.restart(*id));
    cluster.until("one leads again", |cluster| cluster.leader().is_some());
}

/// Member 3 knows its leader, and is about to get an image.
fn in_need_of_an_image() -> Cluster {
    let mut cluster = Cluster::of(3);
    cluster.partition(&[3], &[1, 2]);
    commit_and_compact(&mut cluster, &[1, 2]);
    (cluster.cut, cluster.offers_by_hand) = (Vec::new(), true);
    cluster.run(1_000);
    cluster.offers_by_hand = false;
    cluster
}

/// Member 3 has yet to apply the addition of learner 4, and has stored an image in which 4 votes.
fn overtaken_by_an_image() -> Cluster {
    let mut cluster = Cluster::of(3);
    cluster.not_applying = Some(3);
    cluster.found(4, Default::default());
    cluster.raft(1).change(&Change::Add(member_with_id(4))).unwrap();
    cluster.commit(b"a");
    cluster.run(500);
    cluster.partition(&[3], &[1, 2, 4]);
    cluster.raft(1).change(&Change::Promote(4)).unwrap();
    cluster.run(500);
    commit_and_compact(&mut cluster, &[1, 2, 4]);
    cluster.cut.clear();
    cluster.run(3_000);
    cluster
}

fn hand_over_to_3(cluster: &mut Cluster) {
    let leader = cluster.leader().unwrap();
    cluster.raft(leader).hand_over(Some(3)).unwrap();
    cluster.run(3_000);
}

#[test]
fn member_campaigns_only_once_its_image_is_applied() {
    let mut cluster = overtaken_by_an_image();
    hand_over_to_3(&mut cluster);
    cluster.partition(&[3], &[1, 2, 4]);
    cluster.run(3_000);
    (cluster.not_applying, cluster.cut) = (None, Vec::new());
    cluster.until_all_have(b"ab");
    hand_over_to_3(&mut cluster);
    assert_eq!(cluster.leader(), Some(3));
}

#[test]
fn older_entry_does_not_undo_the_voters_of_an_image() {
    let mut cluster = overtaken_by_an_image();
    cluster.not_applying = None;
    cluster.until_all_have(b"ab");
    hand_over_to_3(&mut cluster);
    // Two of four are no majority.
    cluster.partition(&[2, 3], &[1, 4]);
    let prepared = cluster.prepare(3, b"c");
    cluster.run(200);
    assert_eq!(cluster.outcome(3, &prepared), Outcome::Pending);
}

/// Otherwise a member could restart two changes behind, and be elected by voters that share no member with a majority.
#[test]
fn change_is_stored_after_the_commit_of_the_one_before() {
    let mut cluster = Cluster::of(3);
    cluster.partition(&[3], &[1, 2, 4, 5]);
    [4, 5].into_iter().for_each(|id| cluster.join(id));
    cluster.cut.clear();
    cluster.until("it knows five voters", |cluster| cluster.raft(3).members().voters().count() == 5);
    cluster.kill(3);
    let (_log, recovered) = Log::open(cluster.nodes[&3].disk.clone(), options()).unwrap();
    let (mut committed, mut changes) = (0, vec![0]);
    for group in recovered.groups() {
        for record in group.records() {
            match MemberRecord::read(record.kind, record.payload).unwrap() {
                MemberRecord::Vote { commit, .. } => committed = commit,
                MemberRecord::Entry { index, change: Some(_), .. } => {
                    assert!(changes.last().is_some_and(|last| *last <= committed), "{committed} of {changes:?}");
                    changes.push(index);
                }
                MemberRecord::Entry { .. } => {}
            }
        }
    }
    assert!(changes.len() > 4, "{changes:?}");
}

#[test]
fn hung_disk_queues_one_image() {
    let mut cluster = in_need_of_an_image();
    cluster.set_sync_time(3, HANGS);
    cluster.run(3_000);
    let first = cluster.raft(3).positions().0;
    cluster.commit(b"c");
    cluster.run(25_000);
    assert_eq!(cluster.raft(3).positions().0, first);
    cluster.set_sync_time(3, Duration::ZERO);
    cluster.until_all_have(b"bc");
}

#[test]
fn image_is_saved_once_the_disk_has_space() {
    let mut cluster = in_need_of_an_image();
    let disk = cluster.nodes[&3].disk.clone();
    disk.set_capacity_bytes(disk.used_bytes());
    cluster.run(3_000);
    assert_eq!(cluster.nodes[&3].state, b"");
    disk.set_capacity_bytes(u64::MAX);
    cluster.until_all_have(b"b");
}
