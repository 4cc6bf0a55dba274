//! When a member reports that it has caught up.

use std::time::Duration;

use seriatim_quorum::raft::{Change, MemberId, Members, NotCaughtUp};

use crate::members::{Cluster, HANGS, member_with_id};

/// Three members that have caught up. Member 1 leads.
fn caught_up_cluster() -> Cluster {
    let mut cluster = Cluster::of(3);
    cluster.until("all have caught up", |cluster| (1..=3).all(|id| cluster.raft(id).check_caught_up().is_ok()));
    cluster
}

/// Commits without a pause for `secs`, and returns the changing answers of member `id`.
fn answers_under_load(cluster: &mut Cluster, id: MemberId, secs: u64) -> Vec<Result<(), NotCaughtUp>> {
    let (until, mut answers) = (cluster.now + Duration::from_secs(secs), Vec::new());
    while cluster.now < until {
        cluster.commit(b"x");
        answers.push(cluster.raft(id).check_caught_up());
    }
    answers.dedup();
    answers
}

#[test]
fn answer_is_steady_under_load_although_entries_are_missing() {
    let mut cluster = caught_up_cluster();
    cluster.set_sync_time(3, Duration::from_millis(150));
    assert_eq!(answers_under_load(&mut cluster, 3, 10), [Ok(())]);
    assert!(cluster.nodes[&3].state.len() < cluster.nodes[&1].state.len());
    assert_eq!(answers_under_load(&mut cluster, 1, 3), [Ok(())]);
}

/// Its heartbeats keep coming, and their `commit` never exceeds its own log.
#[test]
fn restarted_member_is_behind_until_it_has_the_log() {
    let mut cluster = caught_up_cluster();
    cluster.kill(3);
    (0..200).for_each(|_| cluster.commit(b"x"));
    cluster.restart(3);
    cluster.set_sync_time(3, HANGS);
    for _ in 0..1000 {
        cluster.step();
        assert_ne!(cluster.raft(3).check_caught_up(), Ok(()));
    }
    assert_eq!(cluster.raft(3).check_caught_up(), Err(NotCaughtUp::Behind));
    cluster.set_sync_time(3, Duration::ZERO);
    cluster.until("it has caught up", |cluster| cluster.raft(3).check_caught_up().is_ok());
    assert_eq!(cluster.nodes[&3].state.len(), 200);
    cluster.kill(2);
    cluster.commit(b"y");
}

/// After a restart a member has many such entries.
#[test]
fn member_is_behind_until_it_has_replayed_its_log() {
    let mut cluster = caught_up_cluster();
    cluster.not_applying = Some(3);
    (0..20).for_each(|_| cluster.commit(b"x"));
    cluster.until("it counts as behind", |cluster| cluster.raft(3).check_caught_up() == Err(NotCaughtUp::Behind));
    for _ in 0..1000 {
        cluster.step();
        assert_eq!(cluster.raft(3).check_caught_up(), Err(NotCaughtUp::Behind));
    }
    cluster.not_applying = None;
    cluster.until("it has caught up", |cluster| cluster.raft(3).check_caught_up().is_ok());
    assert_eq!(cluster.nodes[&3].state.len(), 20);
}

/// It gets no append that could tell it the commit index.
#[test]
fn restarted_member_of_an_idle_cluster_catches_up_soon() {
    let mut cluster = caught_up_cluster();
    cluster.kill(3);
    cluster.restart(3);
    let since = cluster.now;
    cluster.until("it has caught up", |cluster| cluster.raft(3).check_caught_up().is_ok());
    assert!(cluster.now - since <= Duration::from_secs(1), "{:?}", cluster.now - since);
}

#[test]
fn member_with_a_slow_disk_falls_behind_and_returns() {
    let mut cluster = caught_up_cluster();
    cluster.set_sync_time(3, Duration::from_secs(3));
    assert_eq!(answers_under_load(&mut cluster, 3, 10), [Ok(()), Err(NotCaughtUp::Behind)]);
    cluster.set_sync_time(3, Duration::ZERO);
    assert_eq!(answers_under_load(&mut cluster, 3, 5), [Err(NotCaughtUp::Behind), Ok(())]);
}

#[test]
fn member_that_the_leader_does_not_hear_is_behind() {
    let mut cluster = caught_up_cluster();
    cluster.cut = vec![(3, 1)];
    cluster.until("it notices without a commit", |cluster| cluster.raft(3).check_caught_up().is_err());
    assert_eq!(answers_under_load(&mut cluster, 3, 5), [Err(NotCaughtUp::Behind)]);
}

#[test]
fn isolated_follower_or_leader_has_no_leader() {
    for id in [3, 1] {
        let mut cluster = caught_up_cluster();
        cluster.partition(&[id], &[1, 2, 3]);
        let since = cluster.now;
        cluster.until("it notices", |cluster| cluster.raft(id).check_caught_up() == Err(NotCaughtUp::NoLeader));
        assert!(cluster.now - since <= Duration::from_secs(1));
    }
}

/// It has missed the ticks that would have deposed it.
#[test]
fn leader_that_was_paused_has_no_leader() {
    let mut cluster = caught_up_cluster();
    cluster.cut = vec![(2, 1), (3, 1)];
    cluster.now += Duration::from_secs(3);
    cluster.step();
    assert_eq!(cluster.raft(1).check_caught_up(), Err(NotCaughtUp::NoLeader));
}

#[test]
fn learner_has_not_caught_up_until_it_votes() {
    let mut cluster = caught_up_cluster();
    cluster.found(4, Members::default());
    assert_eq!(cluster.raft(4).check_caught_up(), Err(NotCaughtUp::NoMember));
    cluster.raft(1).change(&Change::Add(member_with_id(4))).unwrap();
    cluster.until("it is added", |cluster| cluster.raft(4).members().get(4).is_some());
    assert_eq!(answers_under_load(&mut cluster, 4, 2), [Err(NotCaughtUp::Learner)]);
    cluster.raft(1).change(&Change::Promote(4)).unwrap();
    cluster.until("it has caught up", |cluster| cluster.raft(4).check_caught_up().is_ok());
}
