//! The announcer's thread. In each *round* it reads ZooKeeper's nodes and corrects them.
//!
//! A round remembers nothing of earlier ones, so a lost reply, an expired session and a deleted node need no code of
//! their own. For the same reason it polls and sets no watches.

use std::pin::pin;
use std::sync::mpsc::SyncSender;
use std::time::{Duration, Instant};

use async_io::Timer;
use futures::channel::oneshot;
use futures::executor::LocalPool;
use futures::future::select;
use zookeeper_client::Error;

use crate::election::{Election, Others};
use crate::ensemble::{Ensemble, Spawner};
use crate::registry::{self, Registry};
use crate::report::{Findings, Latest, Reporter};
use crate::session::{Session, within};
use crate::{Rival, Settings};

/// The pause between two calls of `is_leader`.
const LEADER_POLL: Duration = Duration::from_millis(50);
/// The pause between two rounds, unless leadership changes.
const ROUND_PAUSE: Duration = Duration::from_millis(500);
/// The longest round on an open session. The client holds requests back while it reconnects.
const ROUND_TIMEOUT: Duration = Duration::from_secs(3);
/// The longest wait for ZooKeeper at a stop. After it, the nodes last until the session expires.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(800);

pub(crate) struct Worker {
    servers: Vec<String>,
    is_leader: Box<dyn Fn() -> bool + Send>,
    registry: Registry,
    election: Election,
    reporter: Reporter,
}

impl Worker {
    pub fn new(settings: &Settings, is_leader: Box<dyn Fn() -> bool + Send>, latest: Latest) -> Worker {
        Worker {
            servers: settings.servers().collect(),
            is_leader,
            registry: Registry::new(settings),
            election: Election::new(settings),
            reporter: Reporter::new(settings.quorum.clone(), latest),
        }
    }

    /// Runs until the sender of `stop` is dropped, or until `refusal` accepts a rival from the first round.
    /// Otherwise it drops `refusal` after that round.
    pub fn run(mut self, refusal: SyncSender<Rival>, stop: oneshot::Receiver<()>) {
        let mut pool = LocalPool::new();
        let spawner = Spawner { pool: pool.spawner(), task: None.into() };
        let mut ensemble = Ensemble::new(&self.servers, &spawner);
        let _scope = spawns_core::enter(&spawner);
        pool.run_until(async {
            select(stop, pin!(self.run_rounds(&mut ensemble, refusal))).await;
            if let Some(session) = ensemble.session.take() {
                within(CLOSE_TIMEOUT, session.close()).await;
            }
        });
    }

    async fn run_rounds(&mut self, ensemble: &mut Ensemble<'_>, refusal: SyncSender<Rival>) {
        let mut refusal = Some(refusal);
        loop {
            let was_leader = (self.is_leader)();
            match self.connect_and_correct(ensemble).await {
                Ok(findings) => {
                    if let (Some(refusal), Some(rival)) = (&refusal, &findings.rival)
                        && refusal.send(rival.clone()).is_ok()
                    {
                        return;
                    }
                    self.reporter.succeeded(findings);
                }
                Err(error) => self.reporter.failed(&error),
            }
            refusal = None;
            let next_round = Instant::now() + ROUND_PAUSE;
            loop {
                Timer::after(LEADER_POLL).await;
                if (self.is_leader)() != was_leader || Instant::now() >= next_round {
                    break;
                }
            }
        }
    }

    async fn connect_and_correct(&self, ensemble: &mut Ensemble<'_>) -> Result<Findings, String> {
        let round = correct(ensemble.connect().await?, &self.registry, &self.election, &*self.is_leader);
        within(ROUND_TIMEOUT, round).await.unwrap_or(Err(Error::Timeout)).map_err(|error| error.to_string())
    }
}

/// One round. It asks `is_leader` right before it acts, because any request may have waited for seconds.
async fn correct(
    session: &Session,
    registry: &Registry,
    election: &Election,
    is_leader: &dyn Fn() -> bool,
) -> Result<Findings, Error> {
    // A failure here must not keep a deposed leader's node alive, so it is returned last.
    let others = election.take_part(session).await;
    let nodes = registry.read(session).await?;
    let mut findings =
        Findings { rival: registry.rival(&nodes), malformed: registry::malformed(&nodes), ..Findings::default() };
    match &others {
        Ok(Others::Leading(rival)) => _ = findings.rival.get_or_insert_with(|| rival.clone()),
        Ok(Others::Waiting { host, guard }) => findings.waiting = Some((host.clone(), guard.clone())),
        Ok(Others::None) | Err(_) => {}
    }
    if findings.rival.is_some() || !is_leader() {
        registry.withdraw(session, &nodes).await?;
    } else if others.is_ok() {
        findings.is_announced = registry.announce(session, nodes).await?;
    }
    match others {
        Err(error) if findings.rival.is_none() => Err(error),
        _ => Ok(findings),
    }
}
