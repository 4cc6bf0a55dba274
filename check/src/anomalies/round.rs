//! One round: clients run contended transactions while the caller injects faults, then their history is checked.

use std::fs::File;
use std::io::BufReader;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use seriatim_history::{History, Report};

use crate::clients::record::Record;
use crate::clients::{ClientSetup, Crew, LOOK_EVERY};
use crate::error::{CheckError, doing};
use crate::harness::store_host;

/// Interval between faults, in ms.
const BLOW_EVERY_MS: std::ops::Range<u64> = 100..900;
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

pub struct Played {
    pub judged: Report,
    /// Clients that were killed.
    pub client_kills: u64,
}

impl Round<'_> {
    /// Runs the round. When `inject` returns, its fault must be over and the servers available.
    pub fn play(
        self,
        random: &mut fastrand::Rng,
        mut blow: impl FnMut(&mut Crew, &mut fastrand::Rng) -> Result<(), CheckError>,
    ) -> Result<Played, CheckError> {
        let path = |name: &str| self.directory.join(name);
        let _host = store_host::start(self.directory)?;
        let record = Arc::new(Record::create(&path("history.jsonl"))?);
        let setup = ClientSetup {
            command: vec!["anomalies-client".into()],
            servers: self.servers,
            store: store_host::socket(self.directory),
            log: path("clients.log"),
            seed: random.u64(..),
            note: Arc::new(|_, _| ()),
            record: Some(record.clone()),
        };
        let mut crew = Crew::new(setup, self.interrupted.clone());
        crew.start(self.clients)?;

        let end = Instant::now() + Duration::from_secs(self.secs);
        let mut next_blow = Instant::now() + Duration::from_millis(random.u64(BLOW_EVERY_MS));
        while Instant::now() < end {
            crew.hear(LOOK_EVERY)?;
            crew.kill_stuck_victims()?;
            if Instant::now() >= next_blow {
                blow(&mut crew, random)?;
                next_blow = Instant::now() + Duration::from_millis(random.u64(BLOW_EVERY_MS));
            }
        }
        crew.end()?;
        record.finish()?;
        let history = File::open(path("history.jsonl")).map_err(doing("read the history"))?;
        let history = History::read(BufReader::with_capacity(1 << 20, history), |_| ()).map_err(CheckError::History)?;
        Ok(Played { judged: history.judge(EXAMPLES), client_kills: crew.kills })
    }
}
