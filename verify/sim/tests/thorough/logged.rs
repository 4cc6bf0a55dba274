//! Short campaigns with a logged database in every run. The binary runs the long ones.

use crate::common::assert_passes;
use crate::known_seeds::assert_found;
use seriatim_sim::{Campaign, LOGGED_BUGS, RunOptions};

fn campaign(first_seed: u64, seeds: u64, nodes: usize) -> Campaign {
    let run = RunOptions { nodes, events: if nodes == 0 { 2_000 } else { 300 }, ..RunOptions::default() };
    Campaign { first_seed, seeds, threads: 1, twice: false, until: None, run }
}

#[test]
fn logged_database_keeps_every_invariant() {
    let missed = assert_passes(campaign(1, 26, 0).run_logged(None)).probes.missed_logged();
    let is_essential = |state: &&str| {
        let of_stores = ["took a partition back", "fold", "went on", "overwrote", "left out adds", "with a condition"];
        let of_ranges = ["reverse", "range delete", "under another prefix"];
        let of_removals = ["was emptied", "was cleared", "older snapshot", "own deadline", "deleted an expired"];
        of_stores.iter().chain(&of_ranges).chain(&of_removals).any(|part| state.contains(part))
    };
    assert!(!missed.iter().any(is_essential), "{missed:?}");
}

#[test]
fn logged_database_keeps_every_invariant_in_a_cluster() {
    assert_passes(campaign(1, 2, 3).run_logged(None));
}

#[test]
fn same_seed_gives_the_same_logged_run() {
    assert_passes(Campaign { twice: true, ..campaign(1_000, 2, 0) }.run_logged(None));
}

#[test]
fn every_injected_bug_of_logged_databases_is_caught() {
    for (_, bug, _) in LOGGED_BUGS {
        assert_found(&format!("logged {bug:?}"), campaign(1, 300, 0), "", |campaign| campaign.run_logged(Some(*bug)));
    }
}
