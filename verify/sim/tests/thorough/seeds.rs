//! Short campaigns on a standalone server. The binary runs the long campaigns.

use crate::common::assert_passes;
use crate::known_seeds::assert_found;
use seriatim_sim::{BUGS, Campaign, RunOptions};

/// Number of seeds within which an injected bug must be caught.
const SEEDS_PER_BUG: u64 = 3_000;

fn campaign(first_seed: u64, seeds: u64) -> Campaign {
    Campaign { first_seed, seeds, threads: 2, twice: false, until: None, run: RunOptions::default() }
}

#[test]
fn every_invariant_holds() {
    assert_passes(campaign(1, 200).run());
}

#[test]
fn same_seed_gives_the_same_run() {
    assert_passes(Campaign { twice: true, ..campaign(1_000, 3) }.run());
}

#[test]
fn long_runs_keep_every_invariant() {
    assert_passes(Campaign { run: RunOptions { events: 20_000, ..RunOptions::default() }, ..campaign(2_000, 4) }.run());
}

#[test]
fn fuzzed_frames_do_not_affect_other_clients() {
    assert_passes(
        Campaign { run: RunOptions { events: 5_000, storm: true, ..RunOptions::default() }, ..campaign(1, 6) }.run(),
    );
}

#[test]
fn every_injected_bug_is_caught() {
    for (_, bug, _) in BUGS {
        let run = RunOptions { plant: Some(*bug), ..RunOptions::default() };
        assert_found(&format!("standalone {bug:?}"), Campaign { run, ..campaign(1, SEEDS_PER_BUG) }, "", Campaign::run);
    }
}
