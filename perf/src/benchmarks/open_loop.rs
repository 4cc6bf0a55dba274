//! P17: commit latency in an open loop, against an echo that writes and syncs all waiting requests together.
//!
//! Both sides get the same arrivals, bytes and two round trips. The echo is timed on the first, which like a commit
//! comes at any moment: its second ones come just after a sync, and none come during a stall.

use std::time::Duration;

use super::served::{io, quickest};
use super::{Pair, Sizes};
use crate::baseline::echo::{EchoLoad, EchoServer, echo_open};
use crate::error::Error;
use crate::load::Load;
use crate::local_server::LocalServer;

const WARM_UP: Duration = Duration::from_millis(200);
/// Transactions in flight on each connection, at most: enough that arrivals never wait.
const DEPTH: u32 = 1 << 14;
/// The rate that stands for half of what a closed loop reaches.
pub(super) const HALF: u32 = 0;

struct OpenLoop {
    server: LocalServer,
    echo: EchoServer,
    load: Load,
    same: EchoLoad,
    is_tail: bool,
}

/// The median at `RATE` transactions a second.
pub(super) fn median<const RATE: u32>(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    prepare(sizes, RATE, false)
}

/// The 99.9th percentile, over three times as long.
pub(super) fn tail<const RATE: u32>(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    prepare(&Sizes { side: 3 * sizes.side, ..*sizes }, RATE, true)
}

fn prepare(sizes: &Sizes, rate: u32, is_tail: bool) -> Result<Box<dyn Pair>, Error> {
    let server = LocalServer::start()?;
    let echo = EchoServer::start_with(Some(quickest(&server.directory)?.0)).map_err(io)?;
    let closed = Load { warmup: WARM_UP, measured: sizes.side, seed: sizes.seed, ..Load::default() };
    let rate = if rate == HALF { server.drive(&closed)?.tx_per_s / 2.0 } else { f64::from(rate) };
    let load = Load { rate: Some(rate), depth: DEPTH, ..closed };
    let report = server.drive(&load)?;
    let each = |bytes: Option<f64>| bytes.unwrap_or_default() / 2.0;
    let steps = vec![(each(report.sent_bytes_per_tx), each(report.received_bytes_per_tx)); 2];
    let (connections, draw) = (load.connections as usize, (load.keys, load.writes));
    let same = EchoLoad { connections, depth: DEPTH, steps, draw, time: load.measured };
    Ok(Box::new(OpenLoop { server, echo, load, same, is_tail }))
}

impl Pair for OpenLoop {
    fn baseline(&mut self) -> Result<f64, Error> {
        let echoed = echo_open(self.echo.address(), &self.same, &self.load).map_err(io)?;
        Ok(echoed.latency_ns.value_at_quantile(if self.is_tail { 0.999 } else { 0.5 }) as f64 / 1e3)
    }

    fn product(&mut self) -> Result<f64, Error> {
        self.load.seed += 1;
        let report = self.server.drive(&self.load)?;
        // A server that refused requests would look fast.
        let latency = report.commit_us.filter(|_| report.errors.is_empty());
        let latency = latency.ok_or_else(|| Error::Refused("the server did not carry the load".to_owned()))?;
        Ok(if self.is_tail { latency.p999 } else { latency.p50 })
    }

    fn note(&self) -> Option<String> {
        self.load.rate.map(|rate| format!("{rate:.0} tx/s over {} connections", self.load.connections))
    }
}
