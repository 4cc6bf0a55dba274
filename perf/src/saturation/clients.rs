//! What the client libraries reach with many callers on one connection, beside the load generator.

use std::path::Path;

use serde::Deserialize;
use seriatim_load::error::Error;
use seriatim_load::load::Load;

use super::Run;
use super::generator::{FRESH_KEYS, Side, json_of};
use super::results::Target;
use super::servers::{Servers, Setup};

const CALLERS: u32 = 1_024;

/// The report of `tasks` and of `goroutines`.
#[derive(Deserialize)]
struct Rate {
    tx_per_s: f64,
}

pub(super) fn clients(run: &mut Run<'_>) -> Result<(), Error> {
    let start =
        |release| Ok(Side { servers: Servers::start(release, Setup::OneServer, Path::new("."))?, generator: release });
    let sides = run.releases.iter().map(start).collect::<Result<Vec<_>, Error>>()?;
    let length = run.options.side;
    let (callers, secs) = (CALLERS.to_string(), length.as_secs_f64().to_string());
    let rounds = run.in_turns(&sides, |side| {
        let load = Load { connections: 1, depth: CALLERS, writes: 1, keys: FRESH_KEYS, ..side.closed_loop(length) };
        let (best, address) = (side.drive(&load)?.tx_per_s, &side.servers.address);
        let ratio = |program, arguments: &[&str]| {
            json_of(program, side.generator.command(program).args(arguments)).map(|rate: Rate| rate.tx_per_s / best)
        };
        let tasks = ratio("tasks", &[address, &callers, &secs])?;
        Ok([tasks, ratio("goroutines", &["-addr", address, "-goroutines", &callers, "-secs", &secs])?])
    })?;
    for (row, (callers, least)) in [("tokio tasks", 0.3), ("goroutines", 0.2)].into_iter().enumerate() {
        let title = format!("`run` from 1 024 {callers}, to the generator's rate");
        run.results.add(title, Target::AtLeast(least), &rounds, |ratios| ratios[row]);
    }
    Ok(())
}
