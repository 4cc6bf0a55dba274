//! Tables in the form of `perf/RESULTS.md`, and their column for the host's steal.

use std::fmt;
use std::io::{self, Write};

use serde::Serialize;

use crate::spread::Spread;

/// A round counts as disturbed if the host takes more of the processors than this, in percent.
const STEAL_MAX: f64 = 5.0;
/// The title of a [`Disturbance`].
pub const STEAL: &str = "steal, % (rounds over 5)";

/// The share of the processors that the host took during some rounds.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct Disturbance {
    median_percent: f64,
    disturbed_rounds: usize,
    rounds: usize,
}

impl Disturbance {
    /// Takes the steal of each round, in percent.
    pub fn of(steal: &[f64]) -> Disturbance {
        Disturbance {
            median_percent: Spread::of(steal.iter().copied()).map_or(0.0, |steal| steal.median),
            disturbed_rounds: steal.iter().filter(|steal| **steal > STEAL_MAX).count(),
            rounds: steal.len(),
        }
    }
}

impl fmt::Display for Disturbance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1} ({} of {})", self.median_percent, self.disturbed_rounds, self.rounds)
    }
}

/// Starts a table. `columns` is its header up to the last column, which is [`STEAL`].
pub(crate) fn write_header(columns: &str, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "{columns} {STEAL} |\n{}|", "|---".repeat(columns.matches('|').count()))
}

/// The median of some ratios, and their range.
pub(crate) fn ratios(Spread { min, median, max }: Spread) -> String {
    format!("**{median:.2}** ({min:.2}–{max:.2})")
}

/// Three significant digits, with spaces between thousands.
pub(crate) fn rounded(value: f64) -> String {
    let value: f64 = format!("{value:.2e}").parse().unwrap_or(value);
    let mut text = value.to_string();
    if value >= 1e3 {
        (1..text.len()).rev().skip(2).step_by(3).for_each(|place| text.insert(place, ' '));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_keep_three_digits_in_groups() {
        let numbers = [0.0, 0.000_751_2, 46.04, 999.6, 211_400.0, 2_036_000.0].map(rounded);
        assert_eq!(numbers, ["0", "0.000751", "46", "1 000", "211 000", "2 040 000"]);
    }
}
