//! Short campaigns on a standalone server, and the command line. The binary runs the long campaigns.

mod common;

use common::assert_passes;
use seriatim_sim::{BUGS, Campaign, RunOptions};

/// Number of seeds within which an injected bug must be caught.
const SEEDS_PER_BUG: u64 = 3_000;

fn campaign(first_seed: u64, seeds: u64) -> Campaign {
    Campaign { first_seed, seeds, threads: 2, twice: false, until: None, run: RunOptions::default() }
}

#[test]
fn every_invariant_holds() {
    assert_passes(&campaign(1, 200));
}

#[test]
fn same_seed_gives_the_same_run() {
    assert_passes(&Campaign { twice: true, ..campaign(1_000, 3) });
}

#[test]
fn long_runs_keep_every_invariant() {
    assert_passes(&Campaign { run: RunOptions { events: 20_000, ..RunOptions::default() }, ..campaign(2_000, 4) });
}

#[test]
fn fuzzed_frames_do_not_affect_other_clients() {
    assert_passes(&Campaign {
        run: RunOptions { events: 5_000, storm: true, ..RunOptions::default() },
        ..campaign(1, 6)
    });
}

#[test]
fn every_injected_bug_is_caught() {
    let missed: Vec<&str> = BUGS
        .iter()
        .filter(|(_, bug, _)| {
            let run = RunOptions { plant: Some(*bug), ..RunOptions::default() };
            Campaign { run, ..campaign(1, SEEDS_PER_BUG) }.run().failure.is_none()
        })
        .map(|(name, _, _)| *name)
        .collect();
    assert!(missed.is_empty(), "not caught within {SEEDS_PER_BUG} seeds: {missed:?}");
}
