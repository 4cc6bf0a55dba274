//! P14 and P15: the cost of atomic batches, and commit latency while thousands of abandoned batches are applied.

use std::thread;
use std::time::{Duration, Instant};

use seriatim_client::{Address, Answer};
use seriatim_core::{ChangeId, ChangeSet, WritePointer};
use seriatim_net::BATCH_GRACE_MS;
use seriatim_wire::{BatchReply, BatchRequest, RecordRequest};

use super::{Pair, Sizes};
use crate::blocking_connection::BlockingConnection;
use crate::connection::recorded::STORE;
use crate::error::Error;
use crate::load::Load;
use crate::local_server::LocalServer;
use crate::preload::BEGIN;

/// Bytes that a batch writes.
const BYTES: u32 = 1_000;
/// Number of abandoned batches. The server leases them to appliers at 4 MiB per second.
const STALE: usize = 10_000;
/// Rate of the foreground load, well below the server's capacity.
const RATE: f64 = 20_000.0;
/// Duration of the foreground load: less than it takes to apply the batches.
const MEASURED: Duration = Duration::from_secs(3);
/// Pause after a lease request that returned nothing.
const PAUSE: Duration = Duration::from_millis(20);

struct Recorded {
    server: LocalServer,
    load: Load,
}

/// P14.
pub(super) fn recorded(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    let warmup = Duration::from_millis(200);
    let load = Load { warmup, measured: sizes.side, seed: sizes.seed, ..Load::default() };
    Ok(Box::new(Recorded { server: LocalServer::start()?, load }))
}

impl Pair for Recorded {
    fn baseline(&mut self) -> Result<f64, Error> {
        self.load.seed += 1;
        Ok(self.server.drive(&self.load)?.tx_per_s)
    }

    fn product(&mut self) -> Result<f64, Error> {
        Ok(self.server.drive(&Load { recorded: BYTES, ..self.load.clone() })?.tx_per_s)
    }
}

struct Replay {
    server: LocalServer,
    load: Load,
    /// How long the last batches took.
    took: Duration,
}

/// P15.
pub(super) fn replay(sizes: &Sizes) -> Result<Box<dyn Pair>, Error> {
    let load = Load {
        rate: Some(RATE),
        connections: 4,
        depth: 1 << 14,
        warmup: Duration::from_millis(200),
        measured: MEASURED,
        seed: sizes.seed,
        ..Load::default()
    };
    Ok(Box::new(Replay { server: LocalServer::start()?, load, took: Duration::ZERO }))
}

impl Replay {
    /// The p99 of commits, in µs.
    fn commits(&mut self) -> Result<f64, Error> {
        self.load.seed += 1;
        let report = self.server.drive(&self.load)?;
        report.commit_us.map(|latency| latency.p99).ok_or_else(|| Error::Refused("nothing was committed".to_owned()))
    }
}

impl Pair for Replay {
    fn baseline(&mut self) -> Result<f64, Error> {
        self.commits()
    }

    fn product(&mut self) -> Result<f64, Error> {
        leave_batches(&self.server.address)?;
        // Wait out the grace period, during which batches are left to their own clients.
        thread::sleep(Duration::from_millis(BATCH_GRACE_MS));
        let address = self.server.address.clone();
        let applier = thread::spawn(move || apply_all(&address));
        let p99 = self.commits();
        self.took = applier.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        match self.took < MEASURED {
            true => Err(Error::Refused("the batches were applied before the measurement was over".to_owned())),
            false => p99,
        }
    }

    fn note(&self) -> Option<String> {
        Some(format!(
            "{RATE:.0} tx/s; {STALE} batches of {BYTES} bytes were applied in {:.1} s",
            self.took.as_secs_f64()
        ))
    }
}

/// Logs atomic batches without applying them.
fn leave_batches(address: &Address) -> Result<(), Error> {
    let (mut connection, writes) = (BlockingConnection::connect(&address.into())?, vec![0; BYTES as usize]);
    let begun = connection.begin(BEGIN, STALE as u32)?;
    for some in begun.chunks(256) {
        for tx in some {
            // Distinct keys, so that batches block neither each other nor the load.
            let changes = ChangeSet { writes: [ChangeId(tx.0)].into_iter().collect(), ..ChangeSet::default() };
            let parts = vec![(STORE, &writes[..])];
            let record = RecordRequest { tx: *tx, blind: false, checkpoints: 0, changes, parts };
            connection.session.batch(&BatchRequest::Record(Box::new(record)));
        }
        connection.round_trip(&mut |answer| match answer {
            Answer::Batch(BatchReply::Recorded(Err(error))) => Err(Error::Refused(error.to_string())),
            _ => Ok(()),
        })?;
    }
    Ok(())
}

/// Leases all batches and marks them applied, without a store. Returns the time taken.
fn apply_all(address: &Address) -> Result<Duration, Error> {
    let (mut connection, from, mut applied) = (BlockingConnection::connect(&address.into())?, Instant::now(), 0);
    while applied < STALE {
        let mut leased: Vec<WritePointer> = Vec::new();
        connection.session.batch(&BatchRequest::Lease { stores: vec![STORE], max: 1_000, lease_ms: 30_000 });
        connection.round_trip(&mut |answer| {
            if let Answer::Batch(BatchReply::Leased(lines)) = answer {
                leased.extend(lines.iter().map(|line| line.tx));
            }
            Ok(())
        })?;
        if leased.is_empty() {
            thread::sleep(PAUSE);
            continue;
        }
        applied += leased.len();
        for tx in leased {
            connection.session.batch(&BatchRequest::Applied { tx, parts: 1 });
        }
        connection.round_trip(&mut |_| Ok(()))?;
    }
    Ok(from.elapsed())
}
