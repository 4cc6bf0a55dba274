//! P17: commit latency in an open loop, against an echo that writes and syncs all waiting requests together.
//!
//! Both sides get the same arrivals, bytes and two round trips. The echo is timed on the first, which like a commit
//! comes at any moment: its second ones come just after a sync, and none come during a stall.

use seriatim_load::error::Error;
use seriatim_load::load::Load;

use super::served::{echo_load, echoes, io};
use super::{Pass, Round};
use crate::baseline::echo::echo_open;
use crate::local_server::LocalServer;

/// Transactions in flight on each connection, at most: enough that arrivals never wait.
const DEPTH: u32 = 1 << 14;
/// The rate that stands for half of what a closed loop reaches.
pub(super) const HALF: u32 = 0;

/// The median at `RATE` transactions a second.
pub(super) fn median<const RATE: u32>(pass: &mut Pass<'_>) -> Result<(), Error> {
    against_echo(pass, RATE, false)
}

/// The 99.9th percentile, over three times as long.
pub(super) fn tail<const RATE: u32>(pass: &mut Pass<'_>) -> Result<(), Error> {
    pass.sizes.side *= 3;
    against_echo(pass, RATE, true)
}

fn against_echo(pass: &mut Pass<'_>, rate: u32, is_tail: bool) -> Result<(), Error> {
    let server = LocalServer::start()?;
    let echoes = echoes(Some(&server.directory))?;
    let rate = if rate == HALF { server.drive(&pass.load())?.tx_per_s / 2.0 } else { f64::from(rate) };
    let mut load = Load { rate: Some(rate), depth: DEPTH, ..pass.load() };
    let same = echo_load(&load, &server.drive(&load)?, 2);
    pass.note(format!("{rate:.0} tx/s over {} connections", load.connections));
    pass.rounds(|| {
        let mut baseline = f64::INFINITY;
        for echo in &echoes {
            let latency_ns = echo_open(echo.address(), &same, &load).map_err(io)?.latency_ns;
            baseline = baseline.min(latency_ns.value_at_quantile(if is_tail { 0.999 } else { 0.5 }) as f64 / 1e3);
        }
        let report = server.drive(load.reseeded())?;
        // A server that refused requests would look fast.
        let latency = report.commit_us.filter(|_| report.errors.is_empty());
        let latency = latency.ok_or_else(|| Error::Refused("the server did not carry the load".to_owned()))?;
        Ok(Round { baseline, product: if is_tail { latency.p999 } else { latency.p50 } })
    })
}
