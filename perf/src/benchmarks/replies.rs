//! P10: the size of a begin reply when many transactions are open or invalid.
//!
//! The baseline is a fixed byte budget.

use super::{Pair, Sizes};
use crate::error::Error;
use crate::load::{Kind, Load};
use crate::local_server::LocalServer;
use crate::report::Report;

/// Number of invalid transactions.
const INVALID: u32 = 100_000;

struct Replies {
    server: LocalServer,
    load: Load,
    /// Byte budget of a begin reply, excluding the frame header.
    budget: f64,
    last: Option<Report>,
}

impl Replies {
    fn prepare(load: Load, budget: f64) -> Result<Box<dyn Pair>, Error> {
        load.check()?;
        Ok(Box::new(Replies { server: LocalServer::start()?, load, budget, last: None }))
    }
}

/// P10 without other traffic: one begin at a time, each in its own frame.
pub(super) fn quiet(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    let load = Load { kind: Kind::Begin, connections: 1, depth: 1, ..load(sizes) };
    Replies::prepare(load, 32.0)
}

/// P10 under load: frames of 64 begins, and open transactions end in random order.
pub(super) fn busy(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    let load = Load { rate: Some(100_000.0), burst: 64, rolling: 1_000, depth: 1 << 14, ..load(sizes) };
    Replies::prepare(load, 64.0)
}

fn load(sizes: &Sizes) -> Load {
    Load { invalidated: INVALID, measured: sizes.side, seed: sizes.seed, ..Load::default() }
}

impl Pair for Replies {
    fn baseline(&mut self) -> Result<f64, Error> {
        Ok(self.budget)
    }

    fn product(&mut self) -> Result<f64, Error> {
        self.load.seed += 1;
        let report = self.last.insert(self.server.drive(&self.load)?);
        report.bytes_per_begin.ok_or_else(|| Error::Refused("nothing was begun".to_owned()))
    }

    fn note(&self) -> Option<String> {
        let report = self.last.as_ref()?;
        Some(format!("{:.0} a second", report.tx_per_s))
    }
}
