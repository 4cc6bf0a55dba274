//! P10: the size of a begin reply when many transactions are open or invalid.
//!
//! The baseline is a fixed byte budget.

use seriatim_load::error::Error;
use seriatim_load::load::{Kind, Load};

use super::{Pass, Round};
use crate::local_server::LocalServer;

/// Number of invalid transactions.
const INVALID: u32 = 100_000;

/// P10 without other traffic: one begin at a time, each in its own frame.
pub(super) fn quiet(pass: &mut Pass<'_>) -> Result<(), Error> {
    against_budget(pass, 32.0, Load { kind: Kind::Begin, connections: 1, depth: 1, ..Load::default() })
}

/// P10 under load: frames of 64 begins, and open transactions end in random order.
pub(super) fn busy(pass: &mut Pass<'_>) -> Result<(), Error> {
    let load = Load { rate: Some(100_000.0), burst: 64, rolling: 1_000, depth: 1 << 14, ..Load::default() };
    against_budget(pass, 64.0, load)
}

/// The budget is for a begin reply without the frame header.
fn against_budget(pass: &mut Pass<'_>, budget: f64, load: Load) -> Result<(), Error> {
    let mut load = Load { invalidated: INVALID, measured: pass.sizes.side, seed: pass.sizes.seed, ..load };
    let (server, mut tx_per_s) = (LocalServer::start()?, 0.0);
    pass.rounds(|| {
        let report = server.drive(load.reseeded())?;
        tx_per_s = report.tx_per_s;
        let product = report.bytes_per_begin.ok_or_else(|| Error::Refused("nothing was begun".to_owned()))?;
        Ok(Round { baseline: budget, product })
    })?;
    pass.note(format!("{tx_per_s:.0} a second"));
    Ok(())
}
