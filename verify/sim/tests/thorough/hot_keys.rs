//! The simulation finds the injected bugs of queues and adds, and reaches their rare states.

use seriatim_sim::{Campaign, HotKeyBug, RunOptions};

fn campaign(first_seed: u64, seeds: u64, nodes: usize) -> Campaign {
    let run = RunOptions { nodes, events: if nodes == 0 { 2_000 } else { 500 }, ..RunOptions::default() };
    Campaign { first_seed, seeds, threads: 1, twice: false, until: None, run }
}

/// Asserts that one of the first seeds fails with this text.
fn assert_found(bug: HotKeyBug, nodes: usize, symptom: &str) {
    let failure = |seed| campaign(seed, 1, nodes).run_with(bug).failure?.violation;
    assert!((1..=20).filter_map(failure).any(|found| found.to_string().contains(symptom)), "{bug:?} is not found");
}

#[test]
fn both_checkers_find_an_add_that_overlooks_a_write() {
    assert_found(HotKeyBug::AddOverlooksWrite, 0, "changed the counter over");
    assert_found(HotKeyBug::AddOverlooksWrite, 0, "both-committed");
}

#[test]
fn both_checkers_find_a_fold_that_drops_an_add() {
    assert_found(HotKeyBug::FoldDropsAdd, 0, "the counter at commit");
    assert_found(HotKeyBug::FoldDropsAdd, 0, "unwritten-read");
    assert_found(HotKeyBug::FoldDropsAdd, 3, "unwritten-read");
}

#[test]
fn lease_that_outlives_its_holder_is_found() {
    for nodes in [0, 3] {
        assert_found(HotKeyBug::LeaseOutlivesHolder, nodes, "after the last lease ended");
    }
}

#[test]
fn ignored_reservation_is_found() {
    assert_found(HotKeyBug::ReservationIgnored, 0, "during its reservation");
}

#[test]
fn short_campaign_reaches_the_states_of_hot_keys() {
    let tally = campaign(1, 40, 0).run();
    assert_eq!(tally.failure.and_then(|failure| failure.violation), None);
    let missed = tally.probes.missed();
    assert!(!missed.iter().any(|state| state.contains("queued begin") || state.contains("counter")), "{missed:?}");
}
