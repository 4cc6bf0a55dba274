//! Seeds that once found a bug.

use seriatim_sim::{Campaign, RunOptions};

use crate::common::assert_passes;

/// A new member loses power after it has fetched older history, and before it has synced its own first file.
#[test]
fn power_cut_after_a_fetch_of_history_is_no_damage() {
    let run = RunOptions { nodes: 3, events: 2_000, ..RunOptions::default() };
    assert_passes(Campaign { first_seed: 55, seeds: 1, threads: 1, twice: false, until: None, run }.run_logged(None));
}
