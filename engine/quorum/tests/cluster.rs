//! Replication, elections, leases and membership changes under crashes and partitions.

mod backlog;
mod catch_up;
mod members;
mod readmission;
mod stalls;

use std::time::Duration;

use members::{Cluster, SEQUENCER_ID, TWO_RACKS, member_with_id, options, remembered};
use seriatim_quorum::raft::{
    Change, ChangeRefusal, Forgetful, LARGE_STATE_BYTES, LEASE, MemberId, MemberRecord, Members, Memory, Raft, RaftBug,
    RaftOptions, Reach, Standing, TICK,
};
use seriatim_quorum::{AbortEffect, CommitError, Outcome, Prepared, QuorumCommit, ReplicatedLog, Term};
use seriatim_wal::{Digest, FileName, Log, Stamp};

/// The other two of three members, in order.
fn followers(leader: MemberId) -> [MemberId; 2] {
    [[2, 3], [1, 3], [1, 2]][leader as usize - 1]
}

#[test]
fn restarted_follower_catches_up() {
    let mut cluster = Cluster::of(3);
    cluster.commit(b"a");
    cluster.until_all_have(b"a");
    cluster.kill(3);
    cluster.commit(b"b");
    cluster.restart(3);
    cluster.commit(b"c");
    cluster.until_all_have(b"abc");
}

#[test]
fn crash_of_all_members_loses_nothing() {
    let mut cluster = Cluster::of(3);
    cluster.commit(b"a");
    cluster.commit(b"b");
    (1..=3).for_each(|id| cluster.kill(id));
    (1..=3).for_each(|id| cluster.restart(id));
    cluster.commit(b"c");
    cluster.until_all_have(b"abc");
}

#[test]
fn a_group_that_a_majority_has_outlives_its_leader() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader().unwrap();
    cluster.prepare(leader, b"x");
    // It reaches the others; their answers do not come back.
    cluster.step();
    cluster.step();
    cluster.kill(leader);
    cluster.until("another one leads", |cluster| cluster.leader().is_some());
    cluster.restart(leader);
    cluster.until_all_have(b"x");
}

#[test]
fn unreplicated_group_is_lost_with_its_leader() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader().unwrap();
    cluster.prepare(leader, b"x");
    cluster.kill(leader);
    cluster.commit(b"y");
    cluster.restart(leader);
    cluster.until_all_have(b"y");
}

#[test]
fn deposed_leader_reports_an_unknown_outcome() {
    let mut cluster = Cluster::of(3);
    let old = cluster.leader().unwrap();
    cluster.partition(&[old], &[1, 2, 3]);
    let prepared = cluster.prepare(old, b"x");
    cluster.until("another one leads", |cluster| cluster.leader().is_some_and(|leader| leader != old));
    cluster.until("the old one knows", |cluster| cluster.raft(old).leader_term().is_none());
    assert_eq!(cluster.outcome(old, &prepared), Outcome::Unknown);
    cluster.commit(b"y");
    cluster.cut.clear();
    cluster.until_all_have(b"y");
}

#[test]
fn leader_without_majority_commits_nothing_and_steps_down() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader().unwrap();
    (1..=3).filter(|id| *id != leader).for_each(|id| cluster.kill(id));
    let prepared = cluster.prepare(leader, b"x");
    cluster.assert_pending(leader, &prepared, 20);
    cluster.until("it steps down", |cluster| cluster.raft(leader).leader_term().is_none());
    assert_eq!(cluster.outcome(leader, &prepared), Outcome::Unknown);
}

#[test]
fn commit_must_match_the_prepared_group() {
    let mut cluster = Cluster::of(1);
    let term = cluster.raft(1).leader_term().unwrap();
    let nothing = Prepared { token: term, commit_time_ms: 0, digest: Digest(0) };
    assert!(matches!(cluster.raft(1).commit_2phase(&nothing), Err(CommitError::NotPrepared)));
    let prepared = cluster.prepare(1, b"x");
    let other = Prepared { commit_time_ms: prepared.commit_time_ms + 1, ..prepared };
    assert!(matches!(cluster.raft(1).commit_2phase(&other), Err(CommitError::Differs { .. })));
    assert!(cluster.nodes[&1].state.is_empty());
    assert_eq!(cluster.outcome(1, &prepared), Outcome::Committed);
}

#[test]
fn abort_discards_only_the_open_group() {
    let mut cluster = Cluster::of(1);
    let term = cluster.raft(1).leader_term().unwrap();
    assert_eq!(cluster.raft(1).abort_2phase(term), AbortEffect::IgnoredUnseen);
    cluster.raft(1).append(1, b"x").unwrap();
    assert_eq!(cluster.raft(1).abort_2phase(Term(term.0 - 1)), AbortEffect::IgnoredStale);
    assert_eq!(cluster.raft(1).open_len(), 1);
    assert_eq!(cluster.raft(1).abort_2phase(term), AbortEffect::Discarded(1));
    let prepared = cluster.prepare(1, b"y");
    assert_eq!(cluster.raft(1).abort_2phase(term), AbortEffect::TooLate);
    assert_eq!(cluster.outcome(1, &prepared), Outcome::Committed);
}

#[test]
fn commit_times_never_go_back() {
    let mut cluster = Cluster::of(1);
    for (says, stands) in [(9_000, 9_000), (5, 9_000), (9_001, 9_001)] {
        let raft = cluster.raft(1);
        raft.append(1, b"x").unwrap();
        let stamp = Stamp { commit_time_ms: says, ..Stamp::default() };
        let prepared = raft.prepare_2phase(&stamp).unwrap().unwrap();
        assert_eq!(raft.commit_2phase(&prepared).unwrap(), Outcome::Committed);
        assert_eq!(raft.group().unwrap().stamp().commit_time_ms, stands);
    }
}

#[test]
fn lagging_member_gets_the_image_despite_message_loss() {
    let mut cluster = Cluster::of(1);
    cluster.commit(b"old");
    cluster.found(2, Members::default());
    cluster.cut = vec![(1, 2)];
    cluster.raft(1).change(&Change::Add(member_with_id(2))).unwrap();
    cluster.run(500);
    cluster.cut.clear();
    cluster.commit(b"new");
    cluster.until_all_have(b"oldnew");
    cluster.restart(2);
    cluster.until_all_have(b"oldnew");
}

#[test]
fn leader_commits_while_its_large_image_is_encoded() {
    let mut cluster = Cluster::of(1);
    cluster.offers_by_hand = true;
    cluster.found(2, Members::default());
    cluster.raft(1).change(&Change::Add(member_with_id(2))).unwrap();
    cluster.until("an image is needed", |cluster| cluster.raft(1).wants_state());
    let (finish, is_finished) = std::sync::mpsc::channel();
    cluster.raft(1).offer_large_state(move || is_finished.recv().unwrap());
    cluster.commit(b"later");
    cluster.run(2_000);
    assert!(cluster.has_lease(1) && !cluster.raft(1).wants_state() && cluster.nodes[&2].state.is_empty());
    finish.send(vec![7; LARGE_STATE_BYTES + 1]).unwrap();
    // No number of steps bounds the other threads.
    let deadline = std::time::Instant::now() + Duration::from_secs(60);
    while !cluster.nodes[&2].state.ends_with(b"later") {
        assert!(std::time::Instant::now() < deadline, "the image never arrived");
        cluster.step();
    }
    assert_eq!(cluster.nodes[&2].state.len(), LARGE_STATE_BYTES + 1 + b"later".len());
}

#[test]
fn second_joiner_gets_an_image_that_lists_it() {
    let mut cluster = Cluster::of(1);
    cluster.commit(b"a");
    cluster.found(2, Members::default());
    cluster.found(3, Members::default());
    cluster.cut = vec![(1, 2)];
    for id in [2, 3] {
        cluster.raft(1).change(&Change::Add(member_with_id(id))).unwrap();
        cluster.run(500);
    }
    cluster.until("it has the state", |cluster| cluster.nodes[&3].state == b"a");
}

#[test]
fn last_member_leads_after_removal_and_crash() {
    let mut cluster = Cluster::of(2);
    let left = cluster.leader().unwrap();
    let gone = 3 - left;
    cluster.raft(left).change(&Change::Remove(gone)).unwrap();
    cluster.until("it is out for good", |cluster| {
        let raft = cluster.raft(left);
        raft.members().get(gone).is_none() && raft.has_saved_members()
    });
    cluster.destroy(gone);
    cluster.restart(left);
    cluster.commit(b"a");
    cluster.until_all_have(b"a");
}

#[test]
fn healed_partition_does_not_change_the_term() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader().unwrap();
    let away = followers(leader)[0];
    let term = cluster.raft(leader).leader_term();
    cluster.partition(&[away], &[1, 2, 3]);
    cluster.run(5_000);
    cluster.cut.clear();
    cluster.commit(b"a");
    cluster.until_all_have(b"a");
    assert_eq!(cluster.raft(leader).leader_term(), term);
}

#[test]
fn lease_expires_before_another_leader_serves() {
    let mut cluster = Cluster::of(3);
    let old = cluster.leader().unwrap();
    cluster.until("it has a lease", |cluster| cluster.has_lease(old));
    cluster.partition(&[old], &[1, 2, 3]);
    let cut_at = cluster.now;
    cluster.until("another one leads", |cluster| cluster.leader().is_some_and(|leader| leader != old));
    assert!(!cluster.has_lease(old));
    assert!(cluster.now - cut_at > LEASE);
}

#[test]
fn failed_transfer_ends_the_lease_but_not_confirmation() {
    let mut cluster = Cluster::of(3);
    let old = cluster.leader().unwrap();
    let to = followers(old)[0];
    // The target receives nothing, so the transfer fails.
    cluster.cut = vec![(old, to)];
    assert_eq!(cluster.raft(old).hand_over(Some(to)), Ok(to));
    for _ in 0..200 {
        cluster.step();
        assert!(!cluster.has_lease(old));
    }
    let round = cluster.raft(old).next_round();
    assert!(cluster.raft(old).confirmed_round() < round);
    cluster.until("a majority has answered", |cluster| cluster.raft(old).confirmed_round() >= round);
    cluster.cut.clear();
    cluster.commit(b"a");
    cluster.until_all_have(b"a");
    cluster.raft(old).hand_over(Some(to)).unwrap();
    cluster.until("the other one leads", |cluster| cluster.leader() == Some(to));
}

#[test]
fn members_change_one_at_a_time_and_the_last_voter_stays() {
    let mut cluster = Cluster::of(1);
    assert_eq!(cluster.raft(1).change(&Change::Remove(1)), Err(ChangeRefusal::LastVoter(1)));
    assert_eq!(cluster.raft(1).change(&Change::Promote(9)), Err(ChangeRefusal::NotFound(9)));
    cluster.join(2);
    cluster.join(3);
    let leader = cluster.leader().unwrap();
    let other = followers(leader)[0];
    cluster.raft(leader).change(&Change::Remove(other)).unwrap();
    assert_eq!(cluster.raft(leader).change(&Change::Remove(other)), Err(ChangeRefusal::UnderWay));
    cluster.until("it is out", |cluster| cluster.raft(leader).members().get(other).is_none());
    cluster.destroy(other);
    cluster.commit(b"a");
    cluster.until_all_have(b"a");
}

#[test]
fn leader_removed_by_its_predecessor_steps_down() {
    let mut chosen = 0;
    for wait in 0..12 {
        let mut cluster = Cluster::of(3);
        let old = cluster.leader().unwrap();
        (0..wait).for_each(|_| cluster.step());
        // Either of the two others may be elected, so in half of the runs it is the removed one.
        let (out, third) = (followers(old)[wait % 2], followers(old)[1 - wait % 2]);
        cluster.raft(old).change(&Change::Remove(out)).unwrap();
        // Both followers have the removal, and the leader crashes before their acknowledgements arrive.
        cluster.step();
        cluster.step();
        cluster.kill(old);
        (0..400).for_each(|_| {
            cluster.step();
            chosen += u32::from(cluster.raft(third).standing() == Standing::Follows(Some(out)));
        });
        // The two remaining members need the old leader for a majority.
        cluster.restart(old);
        cluster.until("another one leads", |cluster| {
            cluster.raft(out).members().get(out).is_none() && cluster.leader().is_some_and(|leader| leader != out)
        });
        cluster.destroy(out);
        cluster.commit(b"a");
        cluster.until_all_have(b"a");
    }
    assert!(chosen > 0, "the removed member was never elected");
}

#[test]
fn two_racks_blocks_commits_in_one_rack() {
    let mut cluster = Cluster::with(3, TWO_RACKS);
    cluster.commit(b"a");
    // Members 1 and 3 are in one rack, 2 in the other.
    cluster.until("one of the larger rack leads", |cluster| match cluster.leader() {
        Some(2) => cluster.raft(2).hand_over(Some(1)).is_err(),
        leader => leader.is_some(),
    });
    let leader = cluster.leader().unwrap();
    cluster.kill(2);
    let prepared = cluster.prepare(leader, b"b");
    cluster.assert_pending(leader, &prepared, 100);
    cluster.restart(2);
    cluster.until_committed(leader, &prepared);
}

/// Turns that it takes to commit on the first member, one after the other.
fn turns_of_commits(cluster: &mut Cluster) -> Vec<u32> {
    let commit = |number: u32| {
        let (prepared, mut turns) = (cluster.prepare(1, &number.to_le_bytes()), 0);
        while cluster.outcome(1, &prepared) == Outcome::Pending {
            cluster.step();
            turns += 1;
        }
        turns
    };
    (0..100).map(commit).collect()
}

#[test]
fn slow_or_dead_follower_delays_no_commit() {
    let mut cluster = Cluster::of(3);
    assert_eq!(cluster.leader(), Some(1));
    let with_all = turns_of_commits(&mut cluster);
    cluster.slow = Some((3, Duration::from_secs(10)));
    assert_eq!(turns_of_commits(&mut cluster), with_all);
    cluster.kill(3);
    assert_eq!(turns_of_commits(&mut cluster), with_all);
}

#[test]
fn deposed_leader_discards_uncommitted_groups() {
    let mut cluster = Cluster::of(3);
    cluster.commit(b"a");
    let old = cluster.leader().unwrap();
    cluster.partition(&[old], &[1, 2, 3]);
    // One record is in flight, and two are in the open group.
    cluster.prepare(old, b"x");
    cluster.raft(old).append(1, b"y").unwrap();
    cluster.raft(old).append(1, b"z").unwrap();
    cluster.until("another one leads", |cluster| cluster.leader().is_some_and(|leader| leader != old));
    cluster.commit(b"b");
    cluster.cut.clear();
    cluster.commit(b"c");
    cluster.until_all_have(b"abc");
    assert_eq!(cluster.raft(old).open_len(), 0);
    (1..=3).for_each(|id| cluster.restart(id));
    cluster.until_all_have(b"abc");
}

#[test]
fn disabling_two_racks_resumes_with_one_rack() {
    let mut cluster = Cluster::with(3, TWO_RACKS);
    cluster.commit(b"a");
    cluster.until_all_have(b"a");
    // Members 1 and 3 are in one rack, 2 in the other.
    cluster.kill(2);
    cluster.until("one of the larger rack leads", |cluster| cluster.leader().is_some());
    let leader = cluster.leader().unwrap();
    let prepared = cluster.prepare(leader, b"b");
    cluster.assert_pending(leader, &prepared, 100);
    cluster.options.two_racks = false;
    cluster.restart(1);
    cluster.restart(3);
    cluster.commit(b"c");
    cluster.restart(2);
    cluster.until_all_have(b"abc");
}

#[test]
fn lacks_racks_detects_a_single_rack() {
    let mut cluster = Cluster::with(1, TWO_RACKS);
    assert!(cluster.raft(1).lacks_racks());
    cluster.join(3);
    assert!(cluster.raft(1).lacks_racks(), "odd ones are in one rack");
    cluster.commit(b"a");
    cluster.join(2);
    assert!(!cluster.raft(1).lacks_racks());
    cluster.options.two_racks = false;
    cluster.restart(1);
    assert!(!cluster.raft(1).lacks_racks(), "two racks are not required");
}

#[test]
fn force_new_continues_with_the_only_survivor() {
    let mut cluster = Cluster::of(3);
    cluster.commit(b"a");
    cluster.until_all_have(b"a");
    cluster.kill(1);
    cluster.kill(2);
    let node = cluster.nodes.get_mut(&3).unwrap();
    node.raft = None;
    let (mut log, recovered) = Log::open(node.disk.clone(), options()).unwrap();
    let (memory, mut state) = remembered(&recovered);
    drop(recovered);
    let stands = memory.replay(SEQUENCER_ID, Reach::Everything, |group| {
        group.records().for_each(|record| state.extend_from_slice(record.payload));
        Ok::<_, Box<dyn std::error::Error>>(())
    });
    Raft::force_new(&mut log, &stands.unwrap(), &state).unwrap();
    drop(log);
    cluster.nodes.retain(|id, _| *id == 3);
    cluster.restart(3);
    cluster.commit(b"b");
    cluster.until_all_have(b"ab");
    assert!(matches!(cluster.raft(3).standing(), Standing::Leads(_)));
    assert!(cluster.raft(3).due_in(Duration::ZERO) >= TICK || cluster.now > TICK);
}

#[test]
fn a_large_group_is_the_same_on_every_member() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader().unwrap();
    let raft = cluster.raft(leader);
    (0..4096).for_each(|number: u32| raft.append(1, &number.to_le_bytes()).unwrap());
    let prepared = raft.prepare_2phase(&Stamp::default()).unwrap().unwrap();
    cluster.until_committed(leader, &prepared);
    cluster.commit(b"and another");
    cluster.until("all have both", |cluster| {
        let digests: Vec<_> = (1..=3).map(|id| cluster.raft(id).group().map(|group| group.header().digest)).collect();
        digests.iter().all(|digest| *digest == digests[0]) && cluster.raft(1).committed().0 == 4097
    });
}

#[test]
fn follower_acknowledges_only_durable_groups() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader().unwrap();
    let [one, other] = followers(leader);
    cluster.kill(other);
    let prepared = cluster.prepare(leader, b"x");
    let now = cluster.now;
    let mut messages = Vec::new();
    cluster.raft(leader).send(|to, message| {
        messages.extend((to == one).then_some(message));
        true
    });
    assert!(!messages.is_empty());
    for message in messages {
        cluster.raft(one).receive(leader, &message, now);
    }
    // The member has the entry only in memory, since it has not been driven. It must not reply yet.
    let mut said = Vec::new();
    cluster.raft(one).send(|_, message| {
        said.push(message);
        true
    });
    assert!(said.is_empty(), "{} messages", said.len());
    assert_eq!(cluster.outcome(leader, &prepared), Outcome::Pending);
    cluster.until_committed(leader, &prepared);
}

#[test]
fn a_group_that_one_survivor_has_is_committed_by_all_or_by_none() {
    for survivor_has_it in [true, false] {
        let mut cluster = Cluster::of(3);
        let leader = cluster.leader().unwrap();
        let others = followers(leader);
        let deaf = if survivor_has_it { &others[1..] } else { &others[..] };
        cluster.cut = deaf.iter().map(|id| (leader, *id)).collect();
        cluster.prepare(leader, b"x");
        cluster.step();
        cluster.step();
        cluster.kill(leader);
        cluster.cut.clear();
        cluster.commit(b"y");
        cluster.restart(leader);
        // The member with the longer log wins the election, so one survivor's copy is enough.
        cluster.until_all_have(if survivor_has_it { b"xy" } else { b"y" });
    }
}

#[test]
fn new_leader_publishes_earlier_commits_before_serving() {
    let mut cluster = Cluster::of(3);
    let old = cluster.leader().unwrap();
    cluster.prepare(old, b"x");
    cluster.step();
    cluster.step();
    cluster.kill(old);
    cluster.until("another one leads", |cluster| cluster.leader().is_some());
    let leader = cluster.leader().unwrap();
    assert_eq!(cluster.nodes[&leader].state, b"x");
}

#[test]
fn leader_resends_a_lost_log_tail() {
    let mut cluster = Cluster::of(3);
    cluster.commit(b"a");
    cluster.until_all_have(b"a");
    cluster.commit(b"b");
    let leader = cluster.leader().unwrap();
    cluster.until_all_have(b"ab");
    let other = followers(leader)[0];
    cluster.options.plant = Some(RaftBug::LastEntryForgotten);
    cluster.restart(other);
    cluster.commit(b"c");
    cluster.until_all_have(b"abc");
    assert_eq!(cluster.leader(), Some(leader));
}

#[test]
fn a_directory_that_has_lost_its_images_does_not_vote() {
    let mut cluster = Cluster::of(3);
    cluster.commit(b"a");
    cluster.kill(3);
    let disk = cluster.nodes[&3].disk.clone();
    for (file, _) in seriatim_wal::Files::list(&mut disk.clone()).unwrap().files {
        if matches!(file, FileName::Image(_)) {
            disk.set_file(file, None);
        }
    }
    let (_log, recovered) = Log::open(disk, options()).unwrap();
    assert!(recovered.image.is_none());
    let mut memory = Memory::default();
    for group in recovered.groups() {
        memory.take(&group).unwrap();
    }
    assert_eq!(memory.member(), Err(Forgetful));
}

impl Cluster {
    /// A cluster in which member 2 is the leader and holds a lease.
    fn led_by_the_second(count: u64, bug: Option<RaftBug>) -> Cluster {
        let mut cluster = Cluster::with(count, RaftOptions { plant: bug, ..RaftOptions::default() });
        cluster.until("another one than the founder leads", |cluster| match cluster.leader() {
            Some(2) => true,
            Some(leader) => cluster.raft(leader).hand_over(Some(2)).is_err(),
            None => false,
        });
        // The founder's image lists no other member, because it was saved before they joined.
        cluster.commit(b"a");
        cluster.until("it has a lease", |cluster| cluster.has_lease(2));
        cluster
    }

    /// Kills a member for good.
    fn destroy(&mut self, id: MemberId) {
        self.kill(id);
        self.nodes.remove(&id);
    }

    #[track_caller]
    fn assert_pending(&mut self, leader: MemberId, prepared: &Prepared, steps: u32) {
        for _ in 0..steps {
            self.step();
            assert_eq!(self.outcome(leader, prepared), Outcome::Pending);
        }
    }

    /// Whether, within two seconds, member 2 holds a lease while another member is the leader.
    fn has_split_brain(&mut self) -> bool {
        (0..400).any(|_| {
            self.step();
            self.leader().is_some_and(|leader| leader != 2) && self.has_lease(2)
        })
    }
}

/// Whether a fault causes a split brain at any of 20 timings.
fn has_split_brain(count: u64, bug: Option<RaftBug>, fault: fn(&mut Cluster, u64)) -> bool {
    (0..80).step_by(4).any(|steps| {
        let mut cluster = Cluster::led_by_the_second(count, bug);
        fault(&mut cluster, 500 + steps * 5);
        cluster.has_split_brain()
    })
}

/// Cuts the leader off from member 3, which starts to campaign, and later from member 1.
fn isolate_leader(cluster: &mut Cluster, after_ms: u64) {
    cluster.partition(&[2], &[3]);
    cluster.run(after_ms);
    cluster.partition(&[2], &[1]);
}

#[test]
fn vote_promise_prevents_split_brain() {
    assert!(!has_split_brain(3, None, isolate_leader));
    assert!(has_split_brain(3, Some(RaftBug::PromiseBroken), isolate_leader));
}

#[test]
fn restarted_member_honours_its_vote_promise() {
    let fault = |cluster: &mut Cluster, after_ms| {
        isolate_leader(cluster, after_ms);
        cluster.restart(1);
    };
    assert!(!has_split_brain(3, None, fault));
    assert!(has_split_brain(3, Some(RaftBug::NoPromiseAfterStart), fault));
}

#[test]
fn late_answers_do_not_extend_the_lease() {
    let fault = |cluster: &mut Cluster, after_ms| {
        cluster.slow = Some((2, Duration::from_millis(450)));
        cluster.run(after_ms);
        cluster.cut = (1..=3).map(|other| (2, other)).collect();
    };
    assert!(!has_split_brain(3, None, fault));
    assert!(has_split_brain(3, Some(RaftBug::LeaseFromAnswer), fault));
}

#[test]
fn lease_needs_a_majority() {
    let fault = |cluster: &mut Cluster, after_ms| {
        cluster.run(after_ms);
        cluster.partition(&[2, 3], &[1, 4, 5]);
    };
    assert!(!has_split_brain(5, None, fault));
    assert!(has_split_brain(5, Some(RaftBug::LeaseByOne), fault));
}

#[test]
fn lease_ignores_learners() {
    let fault = |cluster: &mut Cluster, after_ms| {
        for id in [4, 5] {
            cluster.found(id, Members::default());
            cluster.until("a learner is known", |cluster| {
                cluster.raft(2).change(&Change::Add(member_with_id(id))).is_ok()
            });
        }
        cluster.run(after_ms);
        cluster.partition(&[2, 4, 5], &[1, 3]);
    };
    assert!(!has_split_brain(3, None, fault));
    assert!(has_split_brain(3, Some(RaftBug::LearnersCount), fault));
}

#[test]
fn vote_is_persisted() {
    let voted_for = |bug| {
        let mut cluster = Cluster::led_by_the_second(3, bug);
        let term = cluster.raft(2).leader_term().unwrap();
        cluster.kill(1);
        let (_log, recovered) = Log::open(cluster.nodes[&1].disk.clone(), options()).unwrap();
        let records = recovered.groups().flat_map(|group| group.records().collect::<Vec<_>>());
        let votes = records.filter_map(|record| match MemberRecord::read(record.kind, record.payload) {
            Some(MemberRecord::Vote { term: voted_in, vote, .. }) if voted_in == term.0 => Some(vote),
            _ => None,
        });
        votes.last()
    };
    assert_eq!(voted_for(None), Some(2));
    assert_eq!(voted_for(Some(RaftBug::VoteForgotten)), Some(0));
}

#[test]
fn membership_is_saved_once_a_majority_knows_its_commit() {
    let mut cluster = Cluster::of(3);
    let leader = cluster.leader().unwrap();
    let out = followers(leader)[0];
    cluster.raft(leader).change(&Change::Remove(out)).unwrap();
    cluster.until("the leader knows", |cluster| cluster.raft(leader).members().get(out).is_none());
    assert!(!cluster.raft(leader).has_saved_members(), "the other one has not heard of it");
    cluster.until("the other one knows", |cluster| cluster.raft(leader).has_saved_members());
}

#[test]
fn unreachable_learner_is_not_promoted() {
    let mut cluster = Cluster::of(1);
    cluster.found(2, Members::default());
    cluster.kill(2);
    cluster.raft(1).change(&Change::Add(member_with_id(2))).unwrap();
    cluster.commit(b"a");
    // First it has never answered; then it has all entries, and is gone.
    for _ in 0..2 {
        assert!(matches!(cluster.raft(1).change(&Change::Promote(2)), Err(ChangeRefusal::NotCaughtUp(2, _))));
        cluster.restart(2);
        cluster.until_all_have(b"a");
        cluster.kill(2);
        cluster.run(3_005);
    }
    cluster.commit(b"b");
}
