//! One round: clients run contended transactions while the caller injects faults, then their history is checked.

use std::sync::Arc;
use std::time::{Duration, Instant};

use seriatim_client::ClientOptions;
use seriatim_history::Report;

use crate::clients::record::HistoryFile;
use crate::clients::{ClientPool, ClientSetup};
use crate::error::{CheckError, running};
use crate::harness::run::Run;
use crate::harness::server::connect;
use crate::harness::store_host;

/// Interval between faults, in ms.
const FAULT_EVERY_MS: std::ops::Range<u64> = 100..900;

/// Parameters of a round.
pub struct Round<'a> {
    /// With an empty directory for the round's files.
    pub run: &'a Run,
    /// Server addresses, assigned to clients round-robin.
    pub servers: Vec<String>,
    /// Client processes.
    pub clients: u32,
    pub secs: u64,
    /// The round goes on after its time until it has had this many faults. On a busy machine, one fault can take seconds.
    pub faults_min: usize,
}

pub struct RoundResult {
    pub report: Report,
    /// Clients that were killed.
    pub client_kills: u64,
}

impl Round<'_> {
    /// Runs the round. `inject` gets each of `faults` in a random order, and then again. When it returns, its fault must be
    /// over and the servers available.
    pub fn run<F: Copy>(
        self,
        faults: &[F],
        random: &mut fastrand::Rng,
        mut inject: impl FnMut(F, &mut ClientPool, &mut fastrand::Rng) -> Result<(), CheckError>,
    ) -> Result<RoundResult, CheckError> {
        let path = self.run.directory.join("history.jsonl");
        let _host = store_host::start(&self.run.directory)?;
        let sequencer = connect(&self.servers[0], ClientOptions::default())?;
        let socket = store_host::socket(&self.run.directory);
        store_host::open(&socket, sequencer)?.init_logged().map_err(running("create the database"))?;
        let record = Arc::new(HistoryFile::create(&path)?);
        let setup = ClientSetup {
            command: vec!["anomalies-client".into()],
            servers: self.servers,
            run: self.run.clone(),
            seed: random.u64(..),
            on_message: Arc::new(|_, _| ()),
            record: Some(record.clone()),
        };
        let (mut pool, mut next) = (ClientPool::start(setup, self.clients)?, Vec::new());
        let end = Instant::now() + Duration::from_secs(self.secs);
        let mut next_fault = Instant::now() + Duration::from_millis(random.u64(FAULT_EVERY_MS));
        let mut injected = 0;
        while Instant::now() < end || injected < self.faults_min {
            pool.poll()?;
            if Instant::now() >= next_fault {
                if next.is_empty() {
                    next = faults.to_vec();
                    random.shuffle(&mut next);
                }
                inject(next.pop().expect("refilled above"), &mut pool, random)?;
                injected += 1;
                next_fault = Instant::now() + Duration::from_millis(random.u64(FAULT_EVERY_MS));
            }
        }
        pool.end()?;
        Ok(RoundResult { report: record.check()?, client_kills: pool.kills })
    }
}
