//! The seed that is known to find each injected bug, so that the tests need not search for it in every run.
//!
//! A change to the simulator or the product can give a seed another course. The test then searches as far as it did at first, and prints
//! the line to put into `known_seeds.txt`. An outdated line therefore costs only time.

use std::io::{self, Write};

use seriatim_sim::{Campaign, Tally};

/// Asserts that a seed of the campaign ends in a violation whose text contains `symptom`. `run` runs a campaign with the bug injected.
pub fn assert_found(case: &str, campaign: Campaign, symptom: &str, run: impl Fn(&Campaign) -> Tally) {
    let finding_seed = |campaign: &Campaign| {
        let failure = run(campaign).failure?;
        failure.violation?.to_string().contains(symptom).then_some(failure.seed)
    };
    if let Some(first_seed) = known_seed(case)
        && finding_seed(&Campaign { first_seed, seeds: 1, threads: 1, ..campaign }).is_some()
    {
        return;
    }
    let Some(seed) = finding_seed(&campaign) else {
        panic!("{case}: the first violation within {} seeds is missing, or lacks \"{symptom}\"", campaign.seeds)
    };
    // Unlike `eprintln!`, this shows although the test passes.
    let _ = writeln!(io::stderr(), "to save this search, put into verify/sim/tests/known_seeds.txt: {case} {seed}");
}

fn known_seed(case: &str) -> Option<u64> {
    let mut lines = include_str!("../known_seeds.txt").lines().filter_map(|line| line.rsplit_once(' '));
    let (_, seed) = lines.find(|(name, _)| *name == case)?;
    Some(seed.parse().expect("a line ends with a seed"))
}
