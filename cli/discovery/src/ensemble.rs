//! Keeps a session with one of ZooKeeper's servers, by the rules of "Finding a server" in `PROTOCOL.md`.
//!
//! The ZooKeeper library counts a lookup against the time of a connect, and uses only a name's first address. So it gets one socket
//! address at a time, and this module moves the session when that server fails.

use std::cell::Cell;
use std::error::Error;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use async_io::Timer;
use futures::executor::LocalSpawner;
use futures::future::RemoteHandle;
use futures::task::LocalSpawnExt;
use seriatim_finding::{Candidate, Candidates};
use zookeeper_client::SessionInfo;

use crate::session::{CONNECTION_TIMEOUT, SESSION_TIMEOUT, Session, within};

/// The time for the turn of one of several candidates, until one has run out.
const SHORT_TURN: Duration = Duration::from_secs(1);
/// The longest that the first round waits for lookups, so that the start can check for a rival.
const FIRST_LOOKUP: Duration = Duration::from_secs(2);
const LOOKUP_POLL: Duration = Duration::from_millis(10);

/// Runs the task of the newest ZooKeeper client on this thread.
pub(crate) struct Spawner {
    pub pool: LocalSpawner,
    /// Dropping it ends the task.
    pub task: Cell<Option<RemoteHandle<()>>>,
}

impl spawns_core::Spawn for Spawner {
    fn spawn(&self, task: spawns_core::Task) {
        let task = self.pool.spawn_local_with_handle(Box::into_pin(task.future));
        self.task.set(Some(task.expect("the pool outlives its spawner")));
    }
}

pub(crate) struct Ensemble<'s> {
    spawner: &'s Spawner,
    candidates: Candidates<String, Box<dyn Error>>,
    started: Instant,
    /// A turn ran out in the last round.
    is_slow: bool,
    /// The server of the latest session. It goes last, since it has failed.
    last: Option<SocketAddr>,
    pub session: Option<Session>,
    /// A session without a server, and the time by which it has expired. Its nodes stay if another server resumes it.
    lost: Option<(SessionInfo, Instant)>,
}

impl<'s> Ensemble<'s> {
    pub fn new(servers: &[String], spawner: &'s Spawner) -> Ensemble<'s> {
        let mut candidates = Candidates::default();
        servers.iter().for_each(|server| candidates.add(server.clone(), Some(server)));
        Ensemble { spawner, candidates, started: Instant::now(), is_slow: false, last: None, session: None, lost: None }
    }

    /// Returns the session. If it has no server, each candidate gets a turn, and the error lists what they said.
    pub async fn connect(&mut self) -> Result<&Session, String> {
        if let Some(session) = self.session.take_if(|session| !session.is_connected()) {
            // Otherwise that task would reconnect as well, and close the session.
            self.spawner.task.take();
            self.lost = Some((session.info(), Instant::now() + SESSION_TIMEOUT));
        }
        if self.session.is_none() {
            self.session = self.round().await;
        }
        self.session.as_ref().ok_or_else(|| self.report())
    }

    async fn round(&mut self) -> Option<Session> {
        let was_slow = std::mem::take(&mut self.is_slow);
        self.candidates.start_round();
        loop {
            let next = self.candidates.next(|candidate| (candidate.socket != self.last).into());
            let Some(candidate @ Candidate { socket: Some(socket), .. }) = next else {
                if self.started.elapsed() >= FIRST_LOOKUP || self.candidates.report().all(|(_, said)| said.is_some()) {
                    return None;
                }
                Timer::after(LOOKUP_POLL).await;
                continue;
            };
            let time = if self.candidates.are_several() && !was_slow { SHORT_TURN } else { CONNECTION_TIMEOUT };
            let said = match within(time, self.open(socket)).await {
                Some(Ok(session)) => {
                    (self.last, self.lost, self.is_slow) = (Some(socket), None, false);
                    return Some(session);
                }
                // The library does not pass on the reason.
                Some(Err(zookeeper_client::Error::NoHosts)) => "it refused or closed the connection".into(),
                Some(Err(error)) => error.into(),
                None => {
                    self.is_slow = true;
                    "it did not answer in time".into()
                }
            };
            self.candidates.failed(candidate, said);
        }
    }

    async fn open(&mut self, server: SocketAddr) -> Result<Session, zookeeper_client::Error> {
        // Not for ever: a ZooKeeper that has lost its data refuses the session without saying that it has expired.
        if let Some((lost, _)) = self.lost.clone().filter(|(_, expires)| Instant::now() < *expires) {
            match Session::open(server, Some(lost)).await {
                Err(zookeeper_client::Error::SessionExpired) => self.lost = None,
                resumed => return resumed,
            }
        }
        Session::open(server, None).await
    }

    fn report(&self) -> String {
        let mut lines = Vec::from_iter(self.candidates.report().map(|(candidate, said)| {
            format!("{candidate}: {}", said.map_or_else(|| "no answer yet".to_owned(), ToString::to_string))
        }));
        // A name service may rotate its answer, and each new text is logged.
        lines.sort();
        lines.join("; ")
    }
}
