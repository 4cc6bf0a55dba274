//! Short campaigns on clusters. The binary runs the long ones.

mod common;

use common::assert_passes;
use seriatim_sim::{Bug, Campaign, RunOptions};

fn campaign(first_seed: u64, seeds: u64, nodes: usize) -> Campaign {
    let run = RunOptions { nodes, events: 500, ..RunOptions::default() };
    Campaign { first_seed, seeds, threads: 2, twice: false, until: None, run }
}

#[test]
fn three_members_keep_every_invariant() {
    let missed = assert_passes(campaign(1, 40, 3).run()).probes.missed();
    assert!(!missed.iter().any(|state| state.ends_with("committed in a later one")), "no election: {missed:?}");
}

#[test]
fn five_members_keep_every_invariant() {
    assert_passes(campaign(1, 2, 5).run());
}

#[test]
fn one_and_two_members_keep_every_invariant() {
    assert_passes(campaign(1, 8, 1).run());
    assert_passes(campaign(1, 8, 2).run());
}

#[test]
fn injected_founder_and_disk_stall_bugs_are_found() {
    for (bug, nodes, symptom) in [
        (Bug::FollowerPublishes, 1, "not the leader"),
        (Bug::HungLeaderStays, 3, "no other member serves"),
        (Bug::SlowLeaderStays, 3, "no other member serves"),
        (Bug::WindowFixed, 1, "no new transaction commits"),
    ] {
        let mut campaign = campaign(1, 200, nodes);
        (campaign.run.plant, campaign.run.events) = (Some(bug), 100);
        let found = campaign.run().failure.and_then(|failure| failure.violation);
        assert!(found.as_ref().is_some_and(|found| found.text.contains(symptom)), "{bug:?}: {found:?}");
    }
}

#[test]
fn leader_that_believes_its_own_clock_is_found() {
    let mut campaign = campaign(1, 100, 3);
    campaign.run.plant = Some(Bug::OwnClockBelieved);
    let found = campaign.run().failure.and_then(|failure| failure.violation);
    assert!(found.as_ref().is_some_and(|found| found.text.contains("logged time has jumped")), "{found:?}");
}

#[test]
fn same_seed_gives_the_same_run() {
    assert_passes(Campaign { twice: true, ..campaign(1_000, 1, 3) }.run());
}

#[test]
fn easily_triggered_injected_bugs_are_caught() {
    for bug in [Bug::StateNotSaved, Bug::FollowerAnswers, Bug::AckBeforeSync, Bug::HalfBatch, Bug::UnloggedCheckpoint] {
        let Campaign { run, .. } = campaign(1, 100, 3);
        let tally = Campaign { run: RunOptions { plant: Some(bug), ..run }, ..campaign(1, 100, 3) }.run();
        assert!(tally.failure.is_some(), "{bug:?} is not caught within 100 seeds");
    }
}
