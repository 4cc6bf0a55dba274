//! Benchmark results as a table, in text or Markdown.

use std::io::{self, Write};

use super::{Outcome, Spread};
use crate::markdown::{STEAL, ratios, rounded, write_header};

/// Writes the outcomes as a table, followed by their notes.
///
/// # Errors
/// If writing fails.
pub fn write_table(outcomes: &[Outcome], out: &mut dyn Write) -> io::Result<()> {
    writeln!(
        out,
        "{:<10} {:<48} {:>12} {:>12} {:<9} {:>6} {:>6} {:>6}  {:>7}",
        "benchmark", "description", "product", "baseline", "", "min", "ratio", "max", "target"
    )?;
    for outcome in outcomes {
        let side = |spread: Option<Spread>| spread.map_or("-".to_owned(), |spread| number(spread.median));
        let verdict = match outcome.met {
            Some(true) => "met",
            Some(false) => "MISSED",
            None => "not built",
        };
        let part = |of: fn(Spread) -> f64| outcome.ratio.map_or("-".to_owned(), |ratio| format!("{:.2}", of(ratio)));
        writeln!(
            out,
            "{:<10} {:<48} {:>12} {:>12} {:<9} {:>6} {:>6} {:>6}  {} {:<5} {verdict}",
            outcome.id,
            outcome.what,
            side(outcome.product),
            side(outcome.yardstick),
            outcome.unit,
            part(|ratio| ratio.min),
            part(|ratio| ratio.median),
            part(|ratio| ratio.max),
            outcome.bound,
            outcome.bar,
        )?;
    }
    write_notes(outcomes, out)
}

/// As [`write_table`], in the form of the handbook.
///
/// # Errors
/// If writing fails.
pub fn write_markdown(outcomes: &[Outcome], out: &mut dyn Write) -> io::Result<()> {
    write_header("| | benchmark | Seriatim | baseline | ratio | target | |", out)?;
    for Outcome { id, what, unit, product, yardstick, ratio, bar, bound, met, note, .. } in outcomes {
        let (Some(product), Some(baseline), Some(ratio)) = (product, yardstick, ratio.map(ratios)) else { continue };
        let unit = match *unit {
            "tx/s" | "begins/s" => "/s",
            "us" => " µs",
            "share" => "",
            other => &format!(" {other}"),
        };
        let [product, baseline] = [product, baseline].map(|side| rounded(side.median) + unit);
        write!(out, "| {id} | {what} | {product} | {}: {baseline} ", baseline_of(id).unwrap_or("baseline"))?;
        let bound = if *bound == ">=" { '≥' } else { '≤' };
        let verdict = if *met == Some(true) { "met" } else { "missed" };
        // `Outcome` is exhaustive, so it has the steal only at the start of its note.
        let steal = note.as_ref().and_then(|note| note.strip_prefix(STEAL)?.strip_prefix(": ")?.split(';').next());
        writeln!(out, "| {ratio} | {bound} {bar} | {verdict} | {} |", steal.unwrap_or("-"))?;
    }
    writeln!(out)?;
    write_notes(outcomes, out)
}

/// The name of a benchmark's baseline.
fn baseline_of(id: &str) -> Option<&'static str> {
    Some(match id.split_once('/').unwrap_or((id, "")) {
        ("P1", _) => "a bare hash table",
        ("P2" | "P3", _) => "P1",
        ("P5", "chained") => "the echo of P5",
        ("P5", "synced") | ("P6", "served") => "an echo that syncs",
        ("P4" | "P5", _) => "an echo server",
        ("P6", _) => "a synced write and a round trip",
        ("P7" | "P10" | "P11", _) | ("P23", "syncs") => "a budget",
        ("P8", _) => "reading the log",
        ("P9", _) => "memory at the start",
        ("P12", "") => "two sequencers",
        ("P12", _) => "one thread",
        ("P13", _) => "no stall",
        ("P14" | "P23", _) => "P5",
        ("P15", _) => "no batches",
        ("P17" | "P18", _) => "an echo that syncs",
        _ => return None,
    })
}

fn write_notes(outcomes: &[Outcome], out: &mut dyn Write) -> io::Result<()> {
    for outcome in outcomes {
        if let Some(note) = &outcome.note {
            writeln!(out, "{}: {note}", outcome.id)?;
        }
    }
    Ok(())
}

/// Formats a number with about four significant digits.
fn number(value: f64) -> String {
    match value.abs() {
        size if size >= 1e6 => format!("{:.2} M", value / 1e6),
        size if size >= 1e4 => format!("{:.1} k", value / 1e3),
        size if size >= 100.0 => format!("{value:.0}"),
        size if size >= 1.0 || size == 0.0 => format!("{value:.2}"),
        _ => format!("{value:.2e}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_baseline_has_a_name() {
        for benchmark in crate::benchmarks::benchmarks() {
            assert!(baseline_of(benchmark.id).is_some(), "{}", benchmark.id);
        }
    }

    #[test]
    fn numbers_keep_about_four_digits() {
        let numbers = [0.0, 0.000_5, 1.5, 123.4, 12_345.0, 1_234_567.0].map(number);
        assert_eq!(numbers, ["0.00", "5.00e-4", "1.50", "123", "12.3 k", "1.23 M"]);
    }
}
