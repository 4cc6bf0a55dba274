//! Servers away from an even load on a fast disk: in overload, after a stall, beside a busy neighbour, on a slow volume, and
//! through the client libraries.
//!
//! Each figure is a ratio of two measurements of the same round, such as the rate in overload to the closed-loop rate. The programs of
//! an earlier release can take turns with today's.
//!
//! | file | job |
//! |---|---|
//! | `release.rs` | the programs of a checkout |
//! | `servers.rs` | starts a sequencer, a cluster or a table server |
//! | `generator.rs`, `callers.rs` | loads of many pipelined transactions; loads of callers that each wait for their reply |
//! | `under_load.rs`, `slow_volume.rs`, `clients.rs` | the situations |
//! | `results.rs` | the tables |

mod callers;
mod clients;
mod generator;
mod release;
mod results;
mod servers;
mod slow_volume;
mod under_load;

use std::path::PathBuf;
use std::time::Duration;

use seriatim_load::cpu::Steal;
use seriatim_load::error::Error;

use self::release::Release;
pub use self::results::{Results, write_markdown, write_table};

type Situation = fn(&mut Run<'_>) -> Result<(), Error>;

const SITUATIONS: [(&str, Situation); 9] = [
    ("overload", under_load::overload),
    ("stall", under_load::stall),
    ("backlog", under_load::backlog),
    ("neighbour", under_load::neighbour),
    ("slow-volume", slow_volume::one_server),
    ("slow-cluster", slow_volume::three_members),
    ("slow-tables", slow_volume::table_server),
    ("clients", clients::clients),
    ("curve", under_load::curve),
];

/// The names of the situations.
pub fn ids() -> impl Iterator<Item = &'static str> {
    SITUATIONS.iter().map(|(id, _)| *id)
}

/// What to measure.
#[derive(Clone, Debug)]
pub struct Options {
    /// Today's checkout.
    pub source: PathBuf,
    /// The checkout of an earlier release.
    pub before: Option<PathBuf>,
    /// Whether the programs of the checkouts are built first.
    pub builds: bool,
    /// Some of the [`ids`]; empty for all.
    pub only: Vec<String>,
    /// A directory on a slow volume; `None` for an imitation.
    pub slow_volume: Option<PathBuf>,
    /// Rounds of each situation, at least 1.
    pub rounds: u32,
    /// The length of one measurement.
    pub side: Duration,
}

/// Measures the situations, and calls `progress` before each turn.
///
/// # Errors
/// If a program cannot be built or started, or a load fails.
pub fn measure(options: &Options, progress: &mut dyn FnMut(&str)) -> Result<Results, Error> {
    let checkouts = [&options.source].into_iter().chain(&options.before);
    let releases = checkouts.map(|checkout| Release::of(checkout, options)).collect::<Result<Vec<_>, _>>()?;
    let mut run = Run { options, releases: &releases, progress, situation: "", results: Results::default() };
    for (id, situation) in SITUATIONS {
        if options.only.is_empty() || options.only.iter().any(|chosen| chosen == id) {
            run.situation = id;
            situation(&mut run).map_err(|error| Error::Bar { id, source: Box::new(error) })?;
        }
    }
    Ok(run.results)
}

/// A run of some situations.
struct Run<'r> {
    options: &'r Options,
    /// Today's, and then the earlier one if there is one.
    releases: &'r [Release],
    progress: &'r mut dyn FnMut(&str),
    situation: &'static str,
    results: Results,
}

/// The results of each side in each round, and the host's steal during each round.
struct Rounds<T> {
    sides: Vec<Vec<T>>,
    steal: Vec<f64>,
}

impl Run<'_> {
    /// Gives each side one turn in each round.
    fn in_turns<S, T>(&mut self, sides: &[S], turn: impl Fn(&S) -> Result<T, Error>) -> Result<Rounds<T>, Error> {
        let mut rounds = Rounds { sides: sides.iter().map(|_| Vec::new()).collect(), steal: Vec::new() };
        for round in 1..=self.options.rounds.max(1) {
            (self.progress)(&format!("{} round {round} of {}", self.situation, self.options.rounds));
            let before = Steal::now();
            for (side, results) in sides.iter().zip(&mut rounds.sides) {
                results.push(turn(side)?);
            }
            rounds.steal.push(before.percent_since());
        }
        Ok(rounds)
    }
}
