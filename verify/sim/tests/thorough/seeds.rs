//! Short campaigns on a standalone server, and the command line. The binary runs the long campaigns.

use std::fs::File;
use std::process::{Command, Stdio};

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

/// Runs the binary. Returns its exit code, standard output and standard error.
fn binary(arguments: &[&str], stdout: impl Into<Stdio>) -> (Option<i32>, String, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_seriatim-sim"))
        .args(arguments)
        .stdout(stdout)
        .output()
        .expect("the binary starts");
    let text = |bytes| String::from_utf8(bytes).expect("the output is UTF-8");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

#[test]
fn binary_injects_a_bug_with_either_flag() {
    let [new, old] = ["--inject-bug", "--plant"].map(|flag| binary(&[flag, "lost-update"], Stdio::piped()));
    assert!(new.0 == Some(0) && new.1.contains("caught by seed"), "{new:?}");
    assert_eq!(old, new);
}

#[test]
fn binary_warns_if_the_bug_needs_a_cluster() {
    let (_, _, stderr) = binary(&["--inject-bug", "lease-ignored"], Stdio::piped());
    assert!(stderr.contains("add --nodes"), "{stderr}");
}

#[test]
fn binary_keeps_its_exit_code_if_stdout_is_closed() {
    for (arguments, expected) in [(["--seeds=1", "--trace"], 0), (["--seeds=0", "--inject-bug=lost-update"], 1)] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let (code, _, stderr) = binary(&arguments, writer);
        assert_eq!((code, stderr.as_str()), (Some(expected), ""));
    }
}

#[test]
fn binary_reports_an_error_if_stdout_is_full() {
    let (code, _, stderr) = binary(&["--seeds=1", "--trace"], File::options().write(true).open("/dev/full").unwrap());
    assert_eq!(code, Some(1));
    assert!(stderr.contains("cannot write to standard output"), "{stderr}");
}

#[test]
#[allow(deprecated)]
fn former_public_names_still_work() {
    use seriatim_sim::PlantName::LostUpdate;
    assert_eq!((seriatim_sim::PLANTS, seriatim_sim::PLANTS[0].1), (BUGS, LostUpdate));
    assert_eq!(seriatim_sim::CLUSTER_PLANTS, seriatim_sim::CLUSTER_BUGS);
    assert!(seriatim_sim::plants_of_cluster().eq(seriatim_sim::bugs_of_cluster()));
}
