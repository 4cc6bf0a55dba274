//! P9: the resident memory of a server under sustained full load, with one transaction held open.
//!
//! The load generator shares the process; its memory is constant too.

use std::time::Duration;

use super::{Pair, Sizes};
use crate::error::Error;
use crate::load::Load;
use crate::local_server::LocalServer;
use crate::machine::resident_bytes;

/// Prefill loads as (transactions, keys each). The first fills the conflict index (16 million IDs in 256 MiB), the
/// second the 2^20 retained outcomes. They are long enough to trigger images, which temporarily keep old state alive.
const FILL: [(u64, u32); 2] = [(400_000, 64), (6_000_000, 4)];
/// How long filling may take.
const FILL_TIME_MAX: Duration = Duration::from_secs(3600);

struct Memory {
    server: LocalServer,
    load: Load,
    at_start: f64,
    note: Option<String>,
}

/// P9: up to a minute, or ten with [`Sizes::full`].
pub(super) fn resident(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    // A key space so large that even transactions of 64 keys do not conflict.
    let all = Load { keys: u64::MAX, seed: sizes.seed, warmup: Duration::ZERO, ..Load::default() };
    let server = LocalServer::start()?;
    for (count, writes) in FILL {
        server.drive(&Load { writes, count: Some(count), measured: FILL_TIME_MAX, ..all.clone() })?;
    }
    // Scales with `side`, so that trial runs are short.
    let minutes = if sizes.full { 10 } else { 1 };
    let measured = (sizes.side * 60).min(Duration::from_secs(60)) * minutes;
    let load = Load { held: 1, measured, ..all };
    Ok(Box::new(Memory { server, load, at_start: resident_mib()?, note: None }))
}

fn resident_mib() -> Result<f64, Error> {
    let bytes =
        resident_bytes().ok_or_else(|| Error::Refused("this kernel does not report resident memory".to_owned()))?;
    Ok(bytes as f64 / f64::from(1 << 20))
}

impl Pair for Memory {
    fn baseline(&mut self) -> Result<f64, Error> {
        Ok(self.at_start)
    }

    fn product(&mut self) -> Result<f64, Error> {
        let mut greatest = self.at_start;
        let report = self.server.drive_watched(&self.load, &mut |_| {
            greatest = greatest.max(resident_mib().unwrap_or(f64::INFINITY));
        })?;
        let seconds = self.load.measured.as_secs();
        self.note = Some(format!("{:.0} tx/s for {seconds} s, one transaction open throughout", report.tx_per_s));
        Ok(greatest)
    }

    fn note(&self) -> Option<String> {
        self.note.clone()
    }
}
