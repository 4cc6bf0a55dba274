//! Members that agree, and what may happen to them.

mod members;
mod stalls;

use std::time::Duration;

use members::{Cluster, STORE, options, remembered, who};
use seriatim_quorum::raft::{
    Change, ChangeRefusal, Forgetful, LEASE, MemberId, MemberRecord, Members, Memory, Raft, RaftBug, RaftOptions,
    Reach, Standing, TICK,
};
use seriatim_quorum::{AbortEffect, CommitError, Outcome, Prepared, QuorumCommit, ReplicatedLog, Term};
use seriatim_wal::{Digest, FileName, Log, Stamp};

#[test]
fn three_members_agree_and_one_that_was_away_catches_up() {
    let mut cluster = Cluster::of(3, RaftOptions::default());
    cluster.commit(b"a");
    cluster.until_all_have(b"a");
    cluster.kill(3);
    cluster.commit(b"b");
    cluster.restart(3);
    cluster.commit(b"c");
    cluster.until_all_have(b"abc");
}

#[test]
fn all_at_once_are_killed_and_nothing_is_lost() {
    let mut cluster = Cluster::of(3, RaftOptions::default());
    cluster.commit(b"a");
    cluster.commit(b"b");
    for id in 1..=3 {
        cluster.kill(id);
    }
    for id in 1..=3 {
        cluster.restart(id);
    }
    cluster.commit(b"c");
    cluster.until_all_have(b"abc");
}

#[test]
fn a_group_that_a_majority_has_outlives_its_leader() {
    let mut cluster = Cluster::of(3, RaftOptions::default());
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
fn a_leader_that_died_before_anybody_heard_takes_its_group_along() {
    let mut cluster = Cluster::of(3, RaftOptions::default());
    let leader = cluster.leader().unwrap();
    cluster.prepare(leader, b"x");
    cluster.kill(leader);
    cluster.commit(b"y");
    cluster.restart(leader);
    cluster.until_all_have(b"y");
}

#[test]
fn a_leader_that_lost_its_token_does_not_know_what_became_of_its_group() {
    let mut cluster = Cluster::of(3, RaftOptions::default());
    let old = cluster.leader().unwrap();
    let others: Vec<_> = (1..=3).filter(|id| *id != old).collect();
    cluster.cut = others.iter().flat_map(|other| [(old, *other), (*other, old)]).collect();
    let prepared = cluster.prepare(old, b"x");
    cluster.until("another one leads", |cluster| cluster.leader().is_some_and(|leader| leader != old));
    cluster.until("the old one knows", |cluster| cluster.raft(old).leader_term().is_none());
    assert_eq!(cluster.raft(old).commit_2phase(&prepared).unwrap(), Outcome::Unknown);
    cluster.commit(b"y");
    cluster.cut.clear();
    cluster.until_all_have(b"y");
}

#[test]
fn without_a_majority_nothing_is_committed_and_the_leader_steps_down() {
    let mut cluster = Cluster::of(3, RaftOptions::default());
    let leader = cluster.leader().unwrap();
    (1..=3).filter(|id| *id != leader).for_each(|id| cluster.kill(id));
    let prepared = cluster.prepare(leader, b"x");
    for _ in 0..20 {
        cluster.step();
        assert_eq!(cluster.raft(leader).commit_2phase(&prepared).unwrap(), Outcome::Pending);
    }
    cluster.until("it steps down", |cluster| cluster.raft(leader).leader_term().is_none());
    assert_eq!(cluster.raft(leader).commit_2phase(&prepared).unwrap(), Outcome::Unknown);
}

#[test]
fn a_commit_has_to_name_what_was_prepared() {
    let mut cluster = Cluster::of(1, RaftOptions::default());
    let token = cluster.raft(1).leader_term().unwrap();
    let nothing = Prepared { token, commit_time_ms: 0, digest: Digest(0) };
    assert!(matches!(cluster.raft(1).commit_2phase(&nothing), Err(CommitError::NotPrepared)));
    let prepared = cluster.prepare(1, b"x");
    let other = Prepared { commit_time_ms: prepared.commit_time_ms + 1, ..prepared };
    assert!(matches!(cluster.raft(1).commit_2phase(&other), Err(CommitError::Differs { .. })));
    assert!(cluster.nodes[&1].state.is_empty());
    assert_eq!(cluster.raft(1).commit_2phase(&prepared).unwrap(), Outcome::Committed);
}

#[test]
fn an_abort_reaches_what_nobody_has_seen_and_no_more() {
    let mut cluster = Cluster::of(1, RaftOptions::default());
    let token = cluster.raft(1).leader_term().unwrap();
    assert_eq!(cluster.raft(1).abort_2phase(token), AbortEffect::IgnoredUnseen);
    cluster.raft(1).append(1, b"x").unwrap();
    assert_eq!(cluster.raft(1).abort_2phase(Term(token.0 - 1)), AbortEffect::IgnoredStale);
    assert_eq!(cluster.raft(1).open_len(), 1);
    assert_eq!(cluster.raft(1).abort_2phase(token), AbortEffect::Discarded(1));
    let prepared = cluster.prepare(1, b"y");
    assert_eq!(cluster.raft(1).abort_2phase(token), AbortEffect::TooLate);
    assert_eq!(cluster.raft(1).commit_2phase(&prepared).unwrap(), Outcome::Committed);
}

#[test]
fn commit_times_never_go_back_whatever_the_clock_of_a_new_leader_says() {
    let mut cluster = Cluster::of(1, RaftOptions::default());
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
fn a_member_that_lacks_too_much_is_sent_the_state_even_if_the_first_one_is_lost() {
    let mut cluster = Cluster::of(1, RaftOptions::default());
    cluster.commit(b"old");
    cluster.found(2, Members::default());
    cluster.cut = vec![(1, 2)];
    cluster.raft(1).change(&Change::Add(who(2))).unwrap();
    for _ in 0..100 {
        cluster.step();
    }
    cluster.cut.clear();
    cluster.commit(b"new");
    cluster.until_all_have(b"oldnew");
    cluster.restart(2);
    cluster.until_all_have(b"oldnew");
}

#[test]
fn who_joins_while_another_one_is_sent_the_state_is_sent_one_that_knows_it() {
    let mut cluster = Cluster::of(1, RaftOptions::default());
    cluster.commit(b"a");
    cluster.found(2, Members::default());
    cluster.found(3, Members::default());
    cluster.cut = vec![(1, 2)];
    for id in [2, 3] {
        cluster.raft(1).change(&Change::Add(who(id))).unwrap();
        for _ in 0..100 {
            cluster.step();
        }
    }
    cluster.until("it has the state", |cluster| cluster.nodes[&3].state == b"a");
}

#[test]
fn who_is_left_of_two_leads_alone_after_a_crash_though_the_other_one_is_gone() {
    let mut cluster = Cluster::of(2, RaftOptions::default());
    let left = cluster.leader().unwrap();
    let gone = 3 - left;
    cluster.raft(left).change(&Change::Remove(gone)).unwrap();
    cluster.until("it is out for good", |cluster| {
        let raft = cluster.raft(left);
        raft.members().get(gone).is_none() && raft.has_saved_members()
    });
    cluster.kill(gone);
    cluster.nodes.remove(&gone);
    cluster.restart(left);
    cluster.commit(b"a");
    cluster.until_all_have(b"a");
}

#[test]
fn a_member_that_comes_back_from_a_partition_does_not_end_the_epoch() {
    let mut cluster = Cluster::of(3, RaftOptions::default());
    let leader = cluster.leader().unwrap();
    let away = (1..=3).find(|id| *id != leader).unwrap();
    let token = cluster.raft(leader).leader_term();
    cluster.cut = (1..=3).flat_map(|other| [(away, other), (other, away)]).collect();
    for _ in 0..1_000 {
        cluster.step();
    }
    cluster.cut.clear();
    cluster.commit(b"a");
    cluster.until_all_have(b"a");
    assert_eq!(cluster.raft(leader).leader_term(), token);
}

#[test]
fn a_lease_holds_while_members_answer_and_ends_before_anybody_else_leads() {
    let mut cluster = Cluster::of(3, RaftOptions::default());
    let old = cluster.leader().unwrap();
    cluster.until("it has a lease", |cluster| {
        let now = cluster.now;
        cluster.raft(old).holds_lease(now)
    });
    cluster.cut = (1..=3).flat_map(|other| [(old, other), (other, old)]).collect();
    let cut_at = cluster.now;
    cluster.until("another one leads", |cluster| cluster.leader().is_some_and(|leader| leader != old));
    let now = cluster.now;
    assert!(!cluster.raft(old).holds_lease(now));
    assert!(now - cut_at > LEASE);
}

#[test]
fn who_hands_over_has_no_lease_from_then_on_and_can_still_ask_who_leads() {
    let mut cluster = Cluster::of(3, RaftOptions::default());
    let old = cluster.leader().unwrap();
    let to = (1..=3).find(|id| *id != old).unwrap();
    // The one that is to take over hears nothing, so the hand-over fails.
    cluster.cut = vec![(old, to)];
    assert_eq!(cluster.raft(old).hand_over(Some(to)), Ok(to));
    for _ in 0..200 {
        cluster.step();
        let now = cluster.now;
        assert!(!cluster.raft(old).holds_lease(now));
    }
    let round = cluster.raft(old).ask_who_leads();
    assert!(cluster.raft(old).confirmed() < round);
    cluster.until("a majority has answered", |cluster| cluster.raft(old).confirmed() >= round);
    cluster.cut.clear();
    cluster.commit(b"a");
    cluster.until_all_have(b"a");
    cluster.raft(old).hand_over(Some(to)).unwrap();
    cluster.until("the other one leads", |cluster| cluster.leader() == Some(to));
}

#[test]
fn members_change_one_at_a_time_and_the_last_voter_stays() {
    let mut cluster = Cluster::of(1, RaftOptions::default());
    assert_eq!(cluster.raft(1).change(&Change::Remove(1)), Err(ChangeRefusal::LastVoter(1)));
    assert_eq!(cluster.raft(1).change(&Change::Promote(9)), Err(ChangeRefusal::NotFound(9)));
    cluster.join(2);
    cluster.join(3);
    let leader = cluster.leader().unwrap();
    let other = (1..=3).find(|id| *id != leader).unwrap();
    cluster.raft(leader).change(&Change::Remove(other)).unwrap();
    assert_eq!(cluster.raft(leader).change(&Change::Remove(other)), Err(ChangeRefusal::UnderWay));
    cluster.until("it is out", |cluster| cluster.raft(leader).members().get(other).is_none());
    cluster.kill(other);
    cluster.nodes.remove(&other);
    cluster.commit(b"a");
    cluster.until_all_have(b"a");
}

#[test]
fn a_leader_that_was_taken_out_by_the_one_before_it_lets_another_one_lead() {
    let mut chosen = 0;
    for wait in 0..12 {
        let mut cluster = Cluster::of(3, RaftOptions::default());
        let old = cluster.leader().unwrap();
        (0..wait).for_each(|_| cluster.step());
        // One of the two others is chosen, so that in half of the cases it is the one that is out.
        let out = (1..=3).filter(|id| *id != old).nth(wait % 2).unwrap();
        let third = 6 - old - out;
        cluster.raft(old).change(&Change::Remove(out)).unwrap();
        // Both others have it, and its leader dies before it knows that.
        cluster.step();
        cluster.step();
        cluster.kill(old);
        (0..400).for_each(|_| {
            cluster.step();
            chosen += u32::from(cluster.raft(third).standing() == Standing::Follows(Some(out)));
        });
        // Of the two that are left one is dead until now.
        cluster.restart(old);
        cluster.until("another one leads", |cluster| {
            cluster.raft(out).members().get(out).is_none() && cluster.leader().is_some_and(|leader| leader != out)
        });
        cluster.kill(out);
        cluster.nodes.remove(&out);
        cluster.commit(b"a");
        cluster.until_all_have(b"a");
    }
    assert!(chosen > 0, "the one that was taken out was never chosen");
}

#[test]
fn with_two_racks_asked_for_one_rack_alone_commits_nothing() {
    let mut cluster = Cluster::of(3, RaftOptions { two_racks: true, plant: None });
    cluster.commit(b"a");
    // Members 1 and 3 are in one rack, 2 in the other.
    cluster.until("one of the larger rack leads", |cluster| match cluster.leader() {
        Some(2) => cluster.raft(2).hand_over(Some(1)).is_err(),
        leader => leader.is_some(),
    });
    let leader = cluster.leader().unwrap();
    cluster.kill(2);
    let prepared = cluster.prepare(leader, b"b");
    for _ in 0..100 {
        cluster.step();
        assert_eq!(cluster.raft(leader).commit_2phase(&prepared).unwrap(), Outcome::Pending);
    }
    cluster.restart(2);
    cluster.until("both racks have it", |cluster| {
        cluster.raft(leader).commit_2phase(&prepared).unwrap() == Outcome::Committed
    });
}

/// Turns that it takes to commit on the first member, one after the other.
fn turns_of_commits(cluster: &mut Cluster) -> Vec<u32> {
    let commit = |number: u32| {
        let (prepared, mut turns) = (cluster.prepare(1, &number.to_le_bytes()), 0);
        while cluster.raft(1).commit_2phase(&prepared).unwrap() == Outcome::Pending {
            cluster.step();
            turns += 1;
        }
        turns
    };
    (0..100).map(commit).collect()
}

#[test]
fn no_commit_waits_for_a_member_that_is_slow_or_stands_still() {
    let mut cluster = Cluster::of(3, RaftOptions::default());
    assert_eq!(cluster.leader(), Some(1));
    let with_all = turns_of_commits(&mut cluster);
    cluster.slow = Some((3, Duration::from_secs(10)));
    assert_eq!(turns_of_commits(&mut cluster), with_all);
    cluster.kill(3);
    assert_eq!(turns_of_commits(&mut cluster), with_all);
}

#[test]
fn who_lost_its_token_with_groups_in_flight_has_the_state_of_the_others_again_and_so_has_its_log() {
    let mut cluster = Cluster::of(3, RaftOptions::default());
    cluster.commit(b"a");
    let old = cluster.leader().unwrap();
    let others: Vec<_> = (1..=3).filter(|id| *id != old).collect();
    cluster.part(&[old], &others);
    // One is with the members, as far as it knows, and two wait.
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
fn who_asks_for_two_racks_no_more_goes_on_with_what_one_rack_has() {
    let mut cluster = Cluster::of(3, RaftOptions { two_racks: true, plant: None });
    cluster.commit(b"a");
    cluster.until_all_have(b"a");
    // Members 1 and 3 are in one rack, 2 in the other.
    cluster.kill(2);
    cluster.until("one of the larger rack leads", |cluster| cluster.leader().is_some());
    let leader = cluster.leader().unwrap();
    let prepared = cluster.prepare(leader, b"b");
    for _ in 0..100 {
        cluster.step();
        assert_eq!(cluster.raft(leader).commit_2phase(&prepared).unwrap(), Outcome::Pending);
    }
    cluster.options.two_racks = false;
    cluster.restart(1);
    cluster.restart(3);
    cluster.commit(b"c");
    cluster.restart(2);
    cluster.until_all_have(b"abc");
}

#[test]
fn two_racks_in_one_rack_are_known_to_be_none() {
    let mut cluster = Cluster::of(1, RaftOptions { two_racks: true, plant: None });
    assert!(cluster.raft(1).lacks_racks());
    cluster.join(3);
    assert!(cluster.raft(1).lacks_racks(), "odd ones are in one rack");
    cluster.commit(b"a");
    cluster.join(2);
    assert!(!cluster.raft(1).lacks_racks());
    cluster.options.two_racks = false;
    cluster.restart(1);
    assert!(!cluster.raft(1).lacks_racks(), "nobody asks for them");
}

#[test]
fn a_member_alone_goes_on_after_the_others_are_lost_for_good() {
    let mut cluster = Cluster::of(3, RaftOptions::default());
    cluster.commit(b"a");
    cluster.until_all_have(b"a");
    cluster.kill(1);
    cluster.kill(2);
    let node = cluster.nodes.get_mut(&3).unwrap();
    node.raft = None;
    let (mut log, recovered) = Log::open(node.disk.clone(), options()).unwrap();
    let (memory, mut state) = remembered(&recovered);
    drop(recovered);
    let stands = memory.replay(STORE, Reach::Everything, |group| {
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
    let mut cluster = Cluster::of(3, RaftOptions::default());
    let leader = cluster.leader().unwrap();
    let raft = cluster.raft(leader);
    (0..4096).for_each(|number: u32| raft.append(1, &number.to_le_bytes()).unwrap());
    let prepared = raft.prepare_2phase(&Stamp::default()).unwrap().unwrap();
    cluster.until("a majority has it", |cluster| {
        cluster.raft(leader).commit_2phase(&prepared).unwrap() == Outcome::Committed
    });
    cluster.commit(b"and another");
    cluster.until("all have both", |cluster| {
        let digests: Vec<_> = (1..=3).map(|id| cluster.raft(id).group().map(|group| group.header().digest)).collect();
        digests.iter().all(|digest| *digest == digests[0]) && cluster.raft(1).committed().0 == 4097
    });
}

#[test]
fn a_member_says_that_it_has_a_group_when_it_is_on_its_disk_and_not_before() {
    let mut cluster = Cluster::of(3, RaftOptions::default());
    let leader = cluster.leader().unwrap();
    let (one, other) = match leader {
        1 => (2, 3),
        2 => (1, 3),
        _ => (1, 2),
    };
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
    // The member has it in memory and has not been driven: nothing is written, and it has nothing to say.
    let mut said = Vec::new();
    cluster.raft(one).send(|_, message| {
        said.push(message);
        true
    });
    assert!(said.is_empty(), "{} messages", said.len());
    assert_eq!(cluster.raft(leader).commit_2phase(&prepared).unwrap(), Outcome::Pending);
    cluster.until("a majority has it", |cluster| {
        cluster.raft(leader).commit_2phase(&prepared).unwrap() == Outcome::Committed
    });
}

#[test]
fn a_group_that_one_survivor_has_is_committed_by_all_or_by_none() {
    for survivor_has_it in [true, false] {
        let mut cluster = Cluster::of(3, RaftOptions::default());
        let leader = cluster.leader().unwrap();
        let others: Vec<_> = (1..=3).filter(|id| *id != leader).collect();
        let deaf = if survivor_has_it { &others[1..] } else { &others[..] };
        cluster.cut = deaf.iter().map(|id| (leader, *id)).collect();
        cluster.prepare(leader, b"x");
        cluster.step();
        cluster.step();
        cluster.kill(leader);
        cluster.cut.clear();
        cluster.commit(b"y");
        cluster.restart(leader);
        // Who has more of the log is chosen, so what one survivor has is kept.
        cluster.until_all_have(if survivor_has_it { b"xy" } else { b"y" });
    }
}

#[test]
fn a_leader_serves_when_what_was_agreed_before_is_published() {
    let mut cluster = Cluster::of(3, RaftOptions::default());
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
fn a_member_that_lost_the_end_of_its_log_is_sent_it_again_by_the_one_that_leads() {
    let mut cluster = Cluster::of(3, RaftOptions::default());
    cluster.commit(b"a");
    cluster.until_all_have(b"a");
    cluster.commit(b"b");
    let leader = cluster.leader().unwrap();
    cluster.until_all_have(b"ab");
    let other = (1..=3).find(|id| *id != leader).unwrap();
    cluster.options.plant = Some(RaftBug::LastEntryForgotten);
    cluster.restart(other);
    cluster.commit(b"c");
    cluster.until_all_have(b"abc");
    assert_eq!(cluster.leader(), Some(leader));
}

#[test]
fn a_directory_that_has_lost_its_images_does_not_vote() {
    let mut cluster = Cluster::of(3, RaftOptions::default());
    cluster.commit(b"a");
    cluster.kill(3);
    let disk = cluster.nodes[&3].disk.clone();
    let mut storage = disk.clone();
    for (file, _) in seriatim_wal::Files::list(&mut storage).unwrap().files {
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
    /// The second member leads, and may answer without asking anybody.
    fn led_by_the_second(count: u64, plant: Option<RaftBug>) -> Cluster {
        let mut cluster = Cluster::of(count, RaftOptions { plant, ..RaftOptions::default() });
        cluster.until("another one than the founder leads", |cluster| match cluster.leader() {
            Some(2) => true,
            Some(leader) => cluster.raft(leader).hand_over(Some(2)).is_err(),
            None => false,
        });
        // The founder's image knows nobody else, as it was saved before they came.
        cluster.commit(b"a");
        cluster.until("it has a lease", |cluster| {
            let now = cluster.now;
            cluster.raft(2).holds_lease(now)
        });
        cluster
    }

    /// Some do not hear each other any more.
    fn part(&mut self, some: &[MemberId], others: &[MemberId]) {
        self.cut.extend(some.iter().flat_map(|one| others.iter().flat_map(|other| [(*one, *other), (*other, *one)])));
    }

    fn pass(&mut self, time: Duration) {
        let until = self.now + time;
        while self.now < until {
            self.step();
        }
    }

    /// True if within two seconds the second may answer by its lease while another one leads.
    fn two_answer(&mut self) -> bool {
        (0..400).any(|_| {
            self.step();
            let (now, leader) = (self.now, self.leader());
            leader.is_some_and(|leader| leader != 2) && self.raft(2).holds_lease(now)
        })
    }
}

/// Whether there can be two who answer, in a mishap that begins at any of many moments.
fn two_answer(count: u64, plant: Option<RaftBug>, mishap: fn(&mut Cluster, Duration)) -> bool {
    (0..80).step_by(4).any(|steps| {
        let mut cluster = Cluster::led_by_the_second(count, plant);
        mishap(&mut cluster, Duration::from_millis(500 + steps * 5));
        cluster.two_answer()
    })
}

/// A member does not hear the leader and wants to lead itself; then the leader hears nobody any more.
fn leader_is_left(cluster: &mut Cluster, after: Duration) {
    cluster.part(&[2], &[3]);
    cluster.pass(after);
    cluster.part(&[2], &[1]);
}

#[test]
fn a_promise_keeps_a_second_one_from_answering() {
    assert!(!two_answer(3, None, leader_is_left));
    assert!(two_answer(3, Some(RaftBug::PromiseBroken), leader_is_left));
}

#[test]
fn a_member_that_was_restarted_keeps_the_promise_that_it_has_forgotten() {
    let mishap = |cluster: &mut Cluster, after| {
        leader_is_left(cluster, after);
        cluster.restart(1);
    };
    assert!(!two_answer(3, None, mishap));
    assert!(two_answer(3, Some(RaftBug::NoPromiseAfterStart), mishap));
}

#[test]
fn a_lease_runs_from_before_the_question_however_late_the_answers_are() {
    let mishap = |cluster: &mut Cluster, after| {
        cluster.slow = Some((2, Duration::from_millis(450)));
        cluster.pass(after);
        cluster.cut = (1..=3).map(|other| (2, other)).collect();
    };
    assert!(!two_answer(3, None, mishap));
    assert!(two_answer(3, Some(RaftBug::LeaseFromAnswer), mishap));
}

#[test]
fn a_lease_takes_the_answers_of_a_majority() {
    let mishap = |cluster: &mut Cluster, after| {
        cluster.pass(after);
        cluster.part(&[2, 3], &[1, 4, 5]);
    };
    assert!(!two_answer(5, None, mishap));
    assert!(two_answer(5, Some(RaftBug::LeaseByOne), mishap));
}

#[test]
fn a_lease_takes_the_answers_of_those_who_vote() {
    let mishap = |cluster: &mut Cluster, after| {
        for id in [4, 5] {
            cluster.found(id, Members::default());
            cluster.until("a learner is known", |cluster| cluster.raft(2).change(&Change::Add(who(id))).is_ok());
        }
        cluster.pass(after);
        cluster.part(&[2, 4, 5], &[1, 3]);
    };
    assert!(!two_answer(3, None, mishap));
    assert!(two_answer(3, Some(RaftBug::LearnersCount), mishap));
}

#[test]
fn for_whom_a_member_voted_is_in_its_log() {
    let voted_for = |plant| {
        let mut cluster = Cluster::led_by_the_second(3, plant);
        let token = cluster.raft(2).leader_term().unwrap();
        cluster.kill(1);
        let (_log, recovered) = Log::open(cluster.nodes[&1].disk.clone(), options()).unwrap();
        let records = recovered.groups().flat_map(|group| group.records().collect::<Vec<_>>());
        let votes = records.filter_map(|record| match MemberRecord::read(record.kind, record.payload) {
            Some(MemberRecord::Vote { term, vote, .. }) if term == token.0 => Some(vote),
            _ => None,
        });
        votes.last()
    };
    assert_eq!(voted_for(None), Some(2));
    assert_eq!(voted_for(Some(RaftBug::VoteForgotten)), Some(0));
}

#[test]
fn a_change_of_the_members_counts_when_a_majority_knows_that_it_was_agreed_on() {
    let mut cluster = Cluster::of(3, RaftOptions::default());
    let leader = cluster.leader().unwrap();
    let out = (1..=3).find(|id| *id != leader).unwrap();
    cluster.raft(leader).change(&Change::Remove(out)).unwrap();
    cluster.until("the leader knows", |cluster| cluster.raft(leader).members().get(out).is_none());
    assert!(!cluster.raft(leader).has_saved_members(), "the other one has not heard of it");
    cluster.until("the other one knows", |cluster| cluster.raft(leader).has_saved_members());
}

#[test]
fn unreachable_learner_is_not_promoted() {
    let mut cluster = Cluster::of(1, RaftOptions::default());
    cluster.found(2, Members::default());
    cluster.kill(2);
    cluster.raft(1).change(&Change::Add(who(2))).unwrap();
    cluster.commit(b"a");
    // First it has never answered; then it has all entries, and is gone.
    for _ in 0..2 {
        assert!(matches!(cluster.raft(1).change(&Change::Promote(2)), Err(ChangeRefusal::NotCaughtUp(2, _))));
        cluster.restart(2);
        cluster.until_all_have(b"a");
        cluster.kill(2);
        let killed = cluster.now;
        cluster.until("3 s have passed", |cluster| cluster.now > killed + Duration::from_secs(3));
    }
    cluster.commit(b"b");
}
