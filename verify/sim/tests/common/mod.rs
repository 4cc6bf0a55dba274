//! The assertion for campaigns without an injected bug.

use seriatim_sim::Tally;

pub fn assert_passes(tally: Tally) -> Tally {
    if let Some(failure) = &tally.failure {
        let violation = failure.violation.as_ref().expect("a failure has a violation");
        panic!("seed {}: {violation}\n{}", failure.seed, failure.last_lines.join("\n"));
    }
    assert!(tally.commits > tally.runs, "{} commits in {} runs prove nothing", tally.commits, tally.runs);
    tally
}
