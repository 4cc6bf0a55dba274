//! P14 and P15: the cost of atomic batches, and commit latency while thousands of abandoned batches are applied.

use std::thread;
use std::time::{Duration, Instant};

use seriatim_client::{Address, Answer};
use seriatim_core::{ChangeId, ChangeSet, WritePointer};
use seriatim_load::blocking_connection::BlockingConnection;
use seriatim_load::connection::recorded::STORE;
use seriatim_load::error::Error;
use seriatim_load::load::Load;
use seriatim_load::preload::BEGIN;
use seriatim_net::BATCH_GRACE_MS;
use seriatim_wire::{BatchReply, BatchRequest, RecordRequest};

use super::{Pass, Round};
use crate::local_server::LocalServer;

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

/// P14.
pub(super) fn recorded(pass: &mut Pass<'_>) -> Result<(), Error> {
    let (server, mut load) = (LocalServer::start()?, pass.load());
    pass.rounds(|| {
        let baseline = server.drive(load.reseeded())?.tx_per_s;
        Ok(Round { baseline, product: server.drive(&Load { recorded: BYTES, ..load.clone() })?.tx_per_s })
    })
}

/// P15.
pub(super) fn replay(pass: &mut Pass<'_>) -> Result<(), Error> {
    let (server, mut took) = (LocalServer::start()?, Duration::ZERO);
    let mut load = Load { rate: Some(RATE), connections: 4, depth: 1 << 14, measured: MEASURED, ..pass.load() };
    let mut commit_p99 = || {
        let latency = server.drive(load.reseeded())?.commit_us;
        latency.map(|latency| latency.p99).ok_or_else(|| Error::Refused("nothing was committed".to_owned()))
    };
    pass.rounds(|| {
        let baseline = commit_p99()?;
        leave_batches(&server.address)?;
        // Wait out the grace period, during which batches are left to their own clients.
        thread::sleep(Duration::from_millis(BATCH_GRACE_MS));
        let address = server.address.clone();
        let applier = thread::spawn(move || apply_all(&address));
        let product = commit_p99();
        took = applier.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        if took < MEASURED {
            return Err(Error::Refused("the batches were applied before the measurement was over".to_owned()));
        }
        Ok(Round { baseline, product: product? })
    })?;
    let secs = took.as_secs_f64();
    pass.note(format!("{RATE:.0} tx/s; {STALE} batches of {BYTES} bytes were applied in {secs:.1} s"));
    Ok(())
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
