//! P9: the resident memory of a server under sustained full load, with one transaction held open.
//!
//! The load generator shares the process; its memory is constant too.

use std::time::Duration;

use seriatim_load::error::Error;
use seriatim_load::load::Load;
use seriatim_load::machine::resident_bytes;
use seriatim_load::watch::Moment;

use super::{Pass, Round, Sizes};
use crate::local_server::LocalServer;

/// Prefill loads as (transactions, keys each). The first fills the conflict index (16 million IDs in 256 MiB), the
/// second the 2^20 retained outcomes. They are long enough to trigger images, which temporarily keep old state alive.
const FILL: [(u64, u32); 2] = [(400_000, 64), (6_000_000, 4)];
/// How long filling may take.
const FILL_TIME_MAX: Duration = Duration::from_secs(3600);

/// P9: up to a minute, or ten with [`Sizes::full`].
pub(super) fn resident(pass: &mut Pass<'_>) -> Result<(), Error> {
    let Sizes { full, side, seed, .. } = pass.sizes;
    // A key space so large that even transactions of 64 keys do not conflict.
    let all = Load { keys: u64::MAX, seed, warmup: Duration::ZERO, ..Load::default() };
    let server = LocalServer::start()?;
    for (count, writes) in FILL {
        server.drive(&Load { writes, count: Some(count), measured: FILL_TIME_MAX, ..all.clone() })?;
    }
    // Scales with `side`, so that trial runs are short.
    let minutes = if full { 10 } else { 1 };
    let measured = (side * 60).min(Duration::from_secs(60)) * minutes;
    let load = Load { held: 1, measured, ..all };
    let (at_start, mut tx_per_s) = (resident_mib()?, 0.0);
    pass.rounds(|| {
        let mut greatest = at_start;
        let watch = &mut |_: &Moment| greatest = greatest.max(resident_mib().unwrap_or(f64::INFINITY));
        tx_per_s = server.drive_watched(&load, watch)?.tx_per_s;
        Ok(Round { baseline: at_start, product: greatest })
    })?;
    pass.note(format!("{tx_per_s:.0} tx/s for {} s, one transaction open throughout", measured.as_secs()));
    Ok(())
}

fn resident_mib() -> Result<f64, Error> {
    let bytes =
        resident_bytes().ok_or_else(|| Error::Refused("this kernel does not report resident memory".to_owned()))?;
    Ok(bytes as f64 / f64::from(1 << 20))
}
