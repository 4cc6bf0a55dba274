//! Seeds that once found a bug.

use seriatim_sim::{Campaign, RunOptions};

use crate::common::assert_passes;

/// A new member loses power after it has fetched older history, and before it has synced its own first file.
#[test]
fn power_cut_after_a_fetch_of_history_is_no_damage() {
    let run = RunOptions { nodes: 3, events: 2_000, ..RunOptions::default() };
    assert_passes(Campaign { first_seed: 55, seeds: 1, threads: 1, twice: false, until: None, run }.run_logged(None));
}

/// A deposed primary returns with a partition from before the history. The checker must see that the store has fallen
/// back, and expect no end of the move.
#[test]
fn store_that_falls_back_in_its_second_partition_is_refused() {
    let run = RunOptions { events: 2_000, ..RunOptions::default() };
    let campaign = Campaign { first_seed: 770_483, seeds: 1, threads: 1, twice: false, until: None, run };
    assert_passes(campaign.run_logged(None));
}

/// A counter has more adds than a transaction can read before its timeout. Garbage collection must still fold them.
#[test]
fn long_backlog_of_adds_does_not_stop_collection() {
    let run = RunOptions { nodes: 3, events: 2_000, ..RunOptions::default() };
    let campaign = Campaign { first_seed: 770_417, seeds: 1, threads: 1, twice: false, until: None, run };
    assert_passes(campaign.run_logged(None));
}

/// A restore puts a partition back into a store whose replicas have dropped it. The tail then passes the other store's
/// copy, but the history still reaches back to that copy.
#[test]
fn copy_behind_the_tail_covers_a_restored_partition() {
    let run = RunOptions { events: 2_000, ..RunOptions::default() };
    let campaign = Campaign { first_seed: 784_061, seeds: 1, threads: 1, twice: false, until: None, run };
    assert_passes(campaign.run_logged(None));
}

/// A restore brings back an atomic batch that is not applied yet. Tables with a time to live must stay readable.
#[test]
fn restored_batch_blocks_no_expiring_table() {
    let run = RunOptions { events: 2_000, ..RunOptions::default() };
    let campaign = Campaign { first_seed: 785_812, seeds: 1, threads: 1, twice: false, until: None, run };
    assert_passes(campaign.run_logged(None));
}

/// A promoted replica has missed a restore, and a damaged history starts between the fork and the replica's position. The
/// checker must see that the store is refused for good.
#[test]
fn store_whose_fork_is_before_the_history_is_refused() {
    let run = RunOptions { events: 2_000, ..RunOptions::default() };
    let campaign = Campaign { first_seed: 17_994_610_880_160, seeds: 1, threads: 1, twice: false, until: None, run };
    assert_passes(campaign.run_logged(None));
}

/// On a full disk, one start copies the last groups, and the next start copies a further group that has arrived late. A power
/// cut keeps the first copy whole, and tears the second.
#[test]
fn torn_copy_that_continues_a_copied_group_is_no_damage() {
    let run = RunOptions { events: 2_000, ..RunOptions::default() };
    let campaign = Campaign { first_seed: 17_995_246_480_174, seeds: 1, threads: 1, twice: false, until: None, run };
    assert_passes(campaign.run());
}

/// A leader commits the promotion of the third voter, and no other member learns that. The operator has no answer yet, and the
/// cluster cannot bear the loss of that leader's directory.
#[test]
fn directory_is_not_lost_before_a_promotion_is_done() {
    let run = RunOptions { nodes: 3, events: 2_000, ..RunOptions::default() };
    let campaign = Campaign { first_seed: 17_995_530_750_060, seeds: 1, threads: 1, twice: false, until: None, run };
    assert_passes(campaign.run());
}
