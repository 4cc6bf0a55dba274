//! The [scenarios](crate::scenarios) in rounds, and in turn with Tephra's `TransactionManager` in a JVM, without a log.

use std::io::{self, Write};
use std::time::Duration;

use serde::Serialize;
use seriatim_load::cpu::Steal;
use seriatim_load::error::Error;

use super::generator::Generator;
use super::java::{JIT_MAX, JIT_ROUNDS, TEPHRA};
use crate::benchmarks::in_process::KEYS;
use crate::benchmarks::{Sizes, Spread};
use crate::markdown::{Disturbance, STEAL, ratios, rounded, write_header};
use crate::scenarios::{Measured, SCENARIOS, Scenario, WRITES};

/// The median rates of one scenario. Field names are stable JSON keys.
#[derive(Clone, Debug, Serialize)]
pub struct Outcome {
    #[serde(flatten)]
    ours: Measured,
    tephra: Option<f64>,
    /// Seriatim's rate one by one divided by Tephra's, per round.
    ratio: Option<Spread>,
    steal: Disturbance,
}

/// The IDs of all scenarios.
pub fn ids() -> Vec<&'static str> {
    SCENARIOS.iter().map(|scenario| scenario.id).collect()
}

/// Measures the scenarios whose [`ids`] are in `only`, or all if it is empty, in one pass.
///
/// # Errors
/// [`Error::NotInstalled`] if Tephra lacks Java or Maven. Also if either side fails.
pub fn compare(only: &[String], with_tephra: bool, sizes: &Sizes) -> Result<Vec<Outcome>, Error> {
    let mut manager = with_tephra.then(|| Manager::start(sizes.side)).transpose()?;
    let chosen = SCENARIOS.iter().filter(|scenario| only.is_empty() || only.iter().any(|id| id == scenario.id));
    chosen.map(|scenario| measure(scenario, manager.as_mut(), sizes)).collect()
}

fn measure(scenario: &Scenario, mut manager: Option<&mut Manager>, sizes: &Sizes) -> Result<Outcome, Error> {
    let [mut theirs, mut single, mut bulk, mut steal] = [const { Vec::new() }; 4];
    for round in 0..sizes.rounds.max(1) {
        // Behind an old transaction each commit slows Tephra further, so each round starts anew.
        if let Some(manager) = manager.as_mut().filter(|_| round == 0 || scenario.behind_old > 0) {
            // Another scenario takes other branches, which the JVM then recompiles.
            manager.prepare(scenario, if scenario.behind_old > 0 { Duration::ZERO } else { 4 * sizes.side })?;
        }
        let (before, seed) = (Steal::now(), sizes.seed.wrapping_add(round.into()));
        theirs.extend(manager.as_mut().map(|manager| manager.rate(scenario, sizes.side)).transpose()?);
        single.push(scenario.measure(1, sizes.side, seed)?);
        bulk.push(scenario.measure(64, sizes.side, seed)?);
        steal.push(before.percent_since());
    }
    let ratio = Spread::of(single.iter().zip(&theirs).map(|(ours, theirs)| ours / theirs));
    let median = |rates| Spread::of(rates).map(|rates| rates.median);
    let [one_by_one, turns_of_64] = [single, bulk].map(|rates| median(rates).expect("at least one round"));
    let ours = Measured { situation: scenario.name, one_by_one, turns_of_64 };
    Ok(Outcome { ours, tephra: median(theirs), ratio, steal: Disturbance::of(&steal) })
}

/// The JVM of `TephraEmbedded.java`.
struct Manager(Generator);

impl Manager {
    fn start(side: Duration) -> Result<Manager, Error> {
        TEPHRA.version()?;
        let mut command = TEPHRA.command("seriatim.peers.TephraEmbedded")?;
        command.args([WRITES.to_string(), KEYS.to_string()]);
        let mut manager = Manager(Generator::start(command, None)?);
        manager.prepare(&SCENARIOS[0], side.saturating_mul(JIT_ROUNDS).min(JIT_MAX))?;
        Ok(manager)
    }

    fn prepare(&mut self, scenario: &Scenario, warm_up: Duration) -> Result<(), Error> {
        let Scenario { idle_long, queued, behind_old, .. } = scenario;
        let [_open] = self.0.ask(&format!("prepare {idle_long} {queued} {behind_old}"))?;
        self.rate(scenario, warm_up).map(drop)
    }

    fn rate(&mut self, scenario: &Scenario, side: Duration) -> Result<f64, Error> {
        let [commits, ns] = self.0.ask(&format!("run {} {}", scenario.threads, side.as_nanos()))?;
        Ok(commits as f64 * 1e9 / ns as f64)
    }
}

/// Writes the outcomes as a text table.
///
/// # Errors
/// If writing fails.
pub fn write_table(outcomes: &[Outcome], out: &mut dyn Write) -> io::Result<()> {
    let columns = ["one by one", "64 at a time", "Tephra", "ratio"].map(|title| format!(" {title:>14}")).concat();
    writeln!(out, "transactions per second, ten change IDs each{columns}  {STEAL}")?;
    for Outcome { ours: Measured { situation, one_by_one, turns_of_64 }, tephra, ratio, steal } in outcomes {
        let tephra = tephra.map_or("-".to_owned(), |rate| format!("{rate:.0}"));
        let ratio = ratio.map_or("-".to_owned(), |ratio| format!("{:.2}", ratio.median));
        writeln!(out, "{situation:<44} {one_by_one:>14.0} {turns_of_64:>14.0} {tephra:>14} {ratio:>14}  {steal}")?;
    }
    Ok(())
}

/// Writes the outcomes in the form of the handbook.
///
/// # Errors
/// If writing fails.
pub fn write_markdown(outcomes: &[Outcome], out: &mut dyn Write) -> io::Result<()> {
    write_header("| scenario | one by one | 64 at a time | Tephra | one by one / Tephra |", out)?;
    for Outcome { ours, tephra, ratio, steal } in outcomes {
        let rates = [ours.one_by_one, ours.turns_of_64].map(rounded).join(" | ");
        let (tephra, ratio) = (tephra.map_or("-".to_owned(), rounded), ratio.map_or("-".to_owned(), ratios));
        writeln!(out, "| {} | {rates} | {tephra} | {ratio} | {steal} |", ours.situation)?;
    }
    Ok(())
}
