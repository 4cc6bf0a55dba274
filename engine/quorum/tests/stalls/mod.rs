//! Leadership when disks hang or are slow. A leader that still has its lease has made no attempt to hand over.

use std::time::Duration;

use seriatim_quorum::raft::{ChangeRefusal, RaftOptions, Standing};

use crate::members::{Cluster, HANGS, TWO_RACKS};

const SLOW: Duration = Duration::from_secs(2);

/// An idle cluster that member 1 leads, whose first members then get these sync times.
fn cluster_with(count: u64, options: RaftOptions, syncs: &[Duration]) -> Cluster {
    let mut cluster = Cluster::with(count, options);
    cluster.run(500);
    (1..).zip(syncs).for_each(|(id, sync)| cluster.set_sync_time(id, *sync));
    cluster
}

fn three(syncs: &[Duration]) -> Cluster {
    cluster_with(3, RaftOptions::default(), syncs)
}

#[test]
fn leader_with_hung_or_slow_disk_hands_over() {
    for sync in [HANGS, SLOW] {
        let mut cluster = three(&[sync]);
        cluster.prepare(1, b"a");
        cluster.run(900);
        assert!(cluster.has_lease(1));
        cluster.run(200);
        let next = cluster.leader().filter(|next| *next != 1).expect("a successor");
        cluster.commit(b"b");
        // Long enough for the answers that wait for the disk to reach their limit.
        cluster.run(500_000);
        cluster.set_sync_time(1, Duration::ZERO);
        cluster.until_all_have(b"ab");
        assert!(cluster.has_lease(next));
    }
}

#[test]
fn leader_that_hangs_on_election_hands_over() {
    let mut cluster = three(&[]);
    let term = cluster.raft(2).term();
    cluster.raft(1).hand_over(Some(2)).unwrap();
    cluster.until("it campaigns", |cluster| cluster.raft(2).term() > term);
    cluster.set_sync_time(2, HANGS);
    cluster.run(500);
    assert_eq!(cluster.raft(2).standing(), Standing::Elected);
    cluster.run(700);
    assert!(matches!(cluster.leader(), Some(1 | 3)));
}

#[test]
fn hung_leader_stays_without_another_majority() {
    for (count, hung) in [(1, 1), (2, 1), (3, 2), (3, 3), (5, 3)] {
        let mut cluster = cluster_with(count, RaftOptions::default(), &vec![HANGS; hung]);
        cluster.prepare(1, b"a");
        cluster.run(10_000);
        assert!(cluster.has_lease(1), "{hung} of {count}");
    }
}

#[test]
fn hung_leader_hands_over_once_the_others_recover() {
    let mut cluster = three(&[HANGS; 3]);
    cluster.prepare(1, b"a");
    cluster.run(10_000);
    [2, 3].into_iter().for_each(|id| cluster.set_sync_time(id, Duration::ZERO));
    cluster.run(200);
    assert!(matches!(cluster.leader(), Some(2 | 3)));
}

#[test]
fn hung_leader_stays_if_two_racks_need_it() {
    let mut cluster = cluster_with(3, TWO_RACKS, &[HANGS]);
    cluster.prepare(1, b"a");
    cluster.run(1_200);
    let next = cluster.leader().filter(|next| *next != 1).expect("member 3 is in the same rack");
    cluster.set_sync_time(1, Duration::ZERO);
    cluster.raft(next).hand_over(Some(2)).unwrap();
    cluster.run(500);
    // Member 2 is alone in its rack.
    cluster.set_sync_time(2, HANGS);
    cluster.prepare(2, b"b");
    cluster.run(10_000);
    assert!(cluster.has_lease(2));
}

#[test]
fn leader_stays_when_all_disks_are_slow() {
    let mut cluster = three(&[SLOW * 2, SLOW * 3 / 5, SLOW * 3 / 5]);
    for _ in 0..10 {
        cluster.commit(b"a");
        assert!(cluster.has_lease(1));
    }
}

#[test]
fn election_ends_although_votes_take_seconds() {
    for syncs in [[SLOW; 3], [SLOW / 4; 3], [Duration::ZERO, Duration::ZERO, SLOW]] {
        let mut cluster = three(&syncs);
        cluster.commit(b"a");
        cluster.kill(1);
        cluster.run(60_000);
        assert!(cluster.leader().is_some(), "{syncs:?}");
        assert!(syncs[1] == syncs[2] || cluster.leader() == Some(2), "the quick member wins");
    }
}

#[test]
fn slow_member_is_not_handed_the_lead() {
    let mut cluster = three(&[Duration::ZERO, Duration::ZERO, SLOW]);
    cluster.commit(b"a");
    cluster.run(1_200);
    assert_eq!(cluster.raft(1).hand_over(Some(3)), Err(ChangeRefusal::NotCaughtUp(3, 1)));
    assert!(cluster.has_lease(1));
    cluster.run(1_200);
    // It has caught up, and declines.
    cluster.raft(1).hand_over(Some(3)).unwrap();
    cluster.run(10_000);
    assert_eq!(cluster.raft(1).hand_over(None), Ok(2));
}

#[test]
fn member_with_a_full_disk_declines_the_lead() {
    let mut cluster = Cluster::of(3);
    let disk = cluster.nodes[&3].disk.clone();
    disk.set_capacity_bytes(disk.used_bytes());
    while cluster.raft(3).log().shortage().is_none() {
        cluster.commit(&[0; 100_000]);
    }
    cluster.run(200);
    cluster.raft(1).hand_over(Some(3)).unwrap();
    cluster.run(3_000);
    assert_eq!(cluster.leader(), Some(1));
}
