//! P9: what a server holds in memory under full load for a long time, with one transaction that stays open.
//!
//! The generator is in the same process, and what it holds does not grow either.

use std::time::Duration;

use super::{Pair, Sizes};
use crate::error::Error;
use crate::load::Load;
use crate::machine::resident_bytes;
use crate::served::Served;

/// Transactions that fill every table, and the keys of each: first the conflict index, whose 256 MiB hold 16 million ids,
/// then the outcomes, of which 2^20 are kept. So many that images are made as well, which keep for a while what the server
/// has forgotten meanwhile.
const FILL: [(u64, u32); 2] = [(400_000, 64), (6_000_000, 4)];
/// How long filling may take.
const FILL_TIME_MAX: Duration = Duration::from_secs(3600);

struct Memory {
    served: Served,
    load: Load,
    at_start: f64,
    note: Option<String>,
}

/// P9: a minute, or the ten of the design.
pub(super) fn resident(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    // So many keys that a transaction of 64 meets no other.
    let all = Load { keys: u64::MAX, seed: sizes.seed, warmup: Duration::ZERO, ..Load::default() };
    let served = Served::start()?;
    for (count, writes) in FILL {
        served.drive(&Load { writes, count: Some(count), measured: FILL_TIME_MAX, ..all.clone() })?;
    }
    // Short where everything is short: a trial run of the command.
    let minutes = if sizes.full { 10 } else { 1 };
    let measured = (sizes.side * 60).min(Duration::from_secs(60)) * minutes;
    let load = Load { held: 1, measured, ..all };
    Ok(Box::new(Memory { served, load, at_start: resident_mib()?, note: None }))
}

fn resident_mib() -> Result<f64, Error> {
    let bytes =
        resident_bytes().ok_or_else(|| Error::Refused("this kernel does not say what is resident".to_owned()))?;
    Ok(bytes as f64 / f64::from(1 << 20))
}

impl Pair for Memory {
    fn yardstick(&mut self) -> Result<f64, Error> {
        Ok(self.at_start)
    }

    fn product(&mut self) -> Result<f64, Error> {
        let mut greatest = self.at_start;
        let report = self.served.drive_watched(&self.load, &mut |_| {
            greatest = greatest.max(resident_mib().unwrap_or(f64::INFINITY));
        })?;
        let seconds = self.load.measured.as_secs();
        self.note = Some(format!("{:.0} tx/s for {seconds} s, one open for all of it", report.tx_per_s));
        Ok(greatest)
    }

    fn note(&self) -> Option<String> {
        self.note.clone()
    }
}
