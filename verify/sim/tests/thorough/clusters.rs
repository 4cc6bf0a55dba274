//! Short campaigns on clusters. The binary runs the long ones.

use crate::common::assert_passes;
use crate::known_seeds::assert_found;
use seriatim_sim::{Bug, Campaign, RunOptions, bugs_of_cluster};

fn campaign(first_seed: u64, seeds: u64, nodes: usize) -> Campaign {
    let run = RunOptions { nodes, events: 500, ..RunOptions::default() };
    Campaign { first_seed, seeds, threads: 2, twice: false, until: None, run }
}

#[test]
fn three_members_keep_every_invariant() {
    let missed = assert_passes(campaign(121, 40, 3).run()).probes.missed();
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
        assert_found(&format!("cluster {bug:?}"), campaign, symptom, Campaign::run);
    }
}

#[test]
fn leader_that_believes_its_own_clock_is_found() {
    let mut campaign = campaign(1, 100, 3);
    campaign.run.plant = Some(Bug::OwnClockBelieved);
    assert_found("cluster OwnClockBelieved", campaign, "logged time has jumped", Campaign::run);
}

/// The stale begin shows in its pointer or in its snapshot, and both messages speak of the request.
#[test]
fn confirmation_from_before_the_request_is_found() {
    let mut campaign = campaign(1, 400, 3);
    campaign.run.plant = Some(Bug::EarlierRound);
    assert_found("cluster EarlierRound", campaign, "request", Campaign::run);
}

#[test]
fn same_seed_gives_the_same_run() {
    assert_passes(Campaign { twice: true, ..campaign(1_000, 1, 3) }.run());
}

#[test]
fn easily_triggered_injected_bugs_are_caught() {
    for bug in [Bug::StateNotSaved, Bug::FollowerAnswers, Bug::AckBeforeSync, Bug::HalfBatch, Bug::UnloggedCheckpoint] {
        let mut campaign = campaign(1, 100, 3);
        campaign.run.plant = Some(bug);
        assert_found(&format!("cluster {bug:?}"), campaign, "", Campaign::run);
    }
}

#[test]
fn injected_bugs_that_need_long_runs_are_caught() {
    let names = "answer-before-sync serve-when-chosen last-entry-forgotten lease-ignored half-batch cleaned-beyond";
    for name in names.split(' ') {
        let (_, bug, _) = bugs_of_cluster().find(|(known, ..)| *known == name).unwrap();
        let run = RunOptions { nodes: 3, plant: Some(*bug), ..RunOptions::default() };
        assert_found(&format!("long cluster {bug:?}"), Campaign { run, ..campaign(1, 400, 3) }, "", Campaign::run);
    }
}
