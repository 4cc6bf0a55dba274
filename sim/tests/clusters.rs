//! A short size of what the binary runs at length, of clusters.

mod well;

use seriatim_sim::{Campaign, PlantName, RunOptions};
use well::assert_all_is_well;

fn campaign(first_seed: u64, seeds: u64, nodes: usize) -> Campaign {
    let run = RunOptions { nodes, events: 500, ..RunOptions::default() };
    Campaign { first_seed, seeds, threads: 2, twice: false, until: None, run }
}

#[test]
fn three_members_keep_every_law() {
    assert_all_is_well(&campaign(1, 8, 3));
}

#[test]
fn so_do_five() {
    assert_all_is_well(&campaign(1, 2, 5));
}

#[test]
fn one_and_two_members_keep_every_invariant() {
    assert_all_is_well(&campaign(1, 8, 1));
    assert_all_is_well(&campaign(1, 8, 2));
}

#[test]
fn injected_founder_and_disk_stall_bugs_are_found() {
    for (plant, nodes, symptom) in [
        (PlantName::FollowerPublishes, 1, "not the leader"),
        (PlantName::HungLeaderStays, 3, "no other member serves"),
        (PlantName::SlowLeaderStays, 3, "no other member serves"),
        (PlantName::WindowFixed, 1, "no new transaction commits"),
    ] {
        let mut campaign = campaign(1, 200, nodes);
        (campaign.run.plant, campaign.run.events) = (Some(plant), 100);
        let found = campaign.run().failure.and_then(|failure| failure.violation);
        assert!(found.as_ref().is_some_and(|found| found.text.contains(symptom)), "{plant:?}: {found:?}");
    }
}

#[test]
fn a_seed_is_one_run() {
    assert_all_is_well(&Campaign { twice: true, ..campaign(1_000, 1, 3) });
}

/// What came of these once: a member that went on asking somebody who was gone, one that took over a state too early, and
/// one that took its disk for full for ever after it stepped down.
#[test]
fn seeds_that_found_something_find_it_no_more() {
    for (seed, nodes) in [(5056, 3), (328, 5), (373, 3)] {
        let run = RunOptions { nodes, ..RunOptions::default() };
        assert_all_is_well(&Campaign { run, ..campaign(seed, 1, nodes) });
    }
}

#[test]
fn bugs_that_are_seldom_hidden_are_caught() {
    for plant in [PlantName::StateNotSaved, PlantName::FollowerAnswers, PlantName::AckBeforeSync] {
        let Campaign { run, .. } = campaign(1, 100, 3);
        let tally = Campaign { run: RunOptions { plant: Some(plant), ..run }, ..campaign(1, 100, 3) }.run();
        assert!(tally.failure.is_some(), "{plant:?} is not caught within 100 seeds");
    }
}
