//! One round: clients run contended transactions while the caller injects faults, then their history is checked.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use seriatim_history::{History, Report};

use crate::clients::record::HistoryFile;
use crate::clients::{ClientPool, ClientSetup, POLL_INTERVAL};
use crate::error::{CheckError, doing};
use crate::harness::store_host;

/// Interval between faults, in ms.
const FAULT_EVERY_MS: std::ops::Range<u64> = 100..900;
/// Anomalies of each kind that are shown for a round.
const EXAMPLES: u64 = 2;

/// Parameters of a round.
pub struct Round<'a> {
    /// An empty directory for the round's files.
    pub directory: &'a Path,
    /// Server addresses, assigned to clients round-robin.
    pub servers: Vec<String>,
    /// Client processes.
    pub clients: u32,
    pub secs: u64,
    pub interrupted: &'a Arc<AtomicBool>,
}

pub struct RoundResult {
    pub report: Report,
    /// Clients that were killed.
    pub client_kills: u64,
}

impl Round<'_> {
    /// Runs the round. When `inject` returns, its fault must be over and the servers available.
    pub fn run(
        self,
        random: &mut fastrand::Rng,
        mut inject: impl FnMut(&mut ClientPool, &mut fastrand::Rng) -> Result<(), CheckError>,
    ) -> Result<RoundResult, CheckError> {
        let path = |name: &str| self.directory.join(name);
        let _host = store_host::start(self.directory)?;
        let record = Arc::new(HistoryFile::create(&path("history.jsonl"))?);
        let setup = ClientSetup {
            command: vec!["anomalies-client".into()],
            servers: self.servers,
            store: store_host::socket(self.directory),
            log: path("clients.log"),
            seed: random.u64(..),
            on_message: Arc::new(|_, _| ()),
            record: Some(record.clone()),
        };
        let mut pool = ClientPool::new(setup, self.interrupted.clone());
        pool.start(self.clients)?;

        let end = Instant::now() + Duration::from_secs(self.secs);
        let mut next_fault = Instant::now() + Duration::from_millis(random.u64(FAULT_EVERY_MS));
        while Instant::now() < end {
            pool.poll(POLL_INTERVAL)?;
            pool.kill_stuck_victims()?;
            if Instant::now() >= next_fault {
                inject(&mut pool, random)?;
                next_fault = Instant::now() + Duration::from_millis(random.u64(FAULT_EVERY_MS));
            }
        }
        pool.end()?;
        record.finish()?;
        let history = File::open(path("history.jsonl")).map_err(doing("read the history"))?;
        let history = History::read(BufReader::with_capacity(1 << 20, history), |_| ()).map_err(CheckError::History)?;
        Ok(RoundResult { report: history.check(EXAMPLES), client_kills: pool.kills })
    }
}
