//! Short campaigns of job queues. The binary runs the long ones.

use seriatim_sim::{Campaign, JOB_BUGS, JobBug, RunOptions};

use crate::common::assert_passes;
use crate::known_seeds::assert_found;

fn campaign(first_seed: u64, seeds: u64) -> Campaign {
    Campaign { first_seed, seeds, threads: 1, twice: false, until: None, run: RunOptions::default() }
}

/// A part of the invariant that a bug breaks.
fn rule_of(bug: JobBug) -> &'static str {
    use JobBug::*;
    match bug {
        ReceiptTrusted => "saved at most once",
        LateFinishRefused => "first worker that finishes",
        GiveUpOnlyDeletes => "no job is lost",
        RenewalIgnored | RenewalShortened | GraceIgnored => "a live worker keeps its job",
        FailureChangesId => "keeps its ID",
        CancelSparesRunning => "a cancelled job is gone",
        PauseConstant => "pauses that grow",
        LeaseDropsError => "with its last error",
        SuspectsTogether | LastAttemptShared => "without its neighbours",
        ReleaseCounts => "a release costs none",
        SurplusForgotten | NewerJobForgotten | FailureKeepsKey => "beside an idle worker",
        EmptyHeadScanned => "an empty queue costs no read",
        DeleteUnnoted => "does not pay for finished jobs",
        SweepIgnoresFailed | SweepTakesRenewals => "the sweep removes all garbage",
    }
}

#[test]
fn job_queue_keeps_every_invariant() {
    let missed = assert_passes(campaign(101, 60).run_jobs(None)).probes.missed();
    let is_rare = |state: &&str| ["large payloads", "a pause ended"].iter().any(|part| state.contains(part));
    assert!(missed.iter().all(is_rare), "{missed:?}");
}

#[test]
fn same_seed_gives_the_same_run_of_a_job_queue() {
    assert_passes(Campaign { twice: true, ..campaign(1_000, 20) }.run_jobs(None));
}

#[test]
fn each_bug_of_job_queues_breaks_its_rule() {
    for (_, bug, _) in JOB_BUGS {
        let run = |campaign: &Campaign| campaign.run_jobs(Some(*bug));
        assert_found(&format!("jobs {bug:?}"), campaign(1, 3_000), rule_of(*bug), run);
    }
}
