//! The handle that starts and stops the announcement.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use futures::channel::oneshot;

use crate::report::Latest;
use crate::worker::Worker;
use crate::{Error, Rival, Settings};

/// The longest wait for the first check. It leaves time to pass over one of ZooKeeper's servers that hangs.
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// Keeps a server announced while it is the leader and has no rival.
///
/// Dropping it removes the announcement, and takes less than a second even if ZooKeeper hangs.
pub struct Announcer {
    latest: Latest,
    /// The thread, and a sender that stops it when dropped.
    worker: Option<(JoinHandle<()>, oneshot::Sender<()>)>,
}

impl Announcer {
    /// Checks for a rival and starts a thread, which calls `is_leader` every 50 ms. `is_leader` must not block.
    ///
    /// If ZooKeeper is unreachable or does not answer within 3 s, the start succeeds with a warning. The thread then
    /// retries for ever, and checks for a rival before each announcement.
    pub fn start(settings: Settings, is_leader: impl Fn() -> bool + Send + 'static) -> Result<Announcer, Error> {
        settings.check()?;
        let latest = Latest::default();
        let worker = Worker::new(&settings, Box::new(is_leader), latest.clone());
        // Without a buffer, a rival is either returned here or logged by the worker.
        let (refusal, refused) = mpsc::sync_channel(0);
        let (stop, stopped) = oneshot::channel();
        let thread = thread::Builder::new().name("seriatim-zk".into()).spawn(move || worker.run(refusal, stopped));
        let announcer = Announcer { latest, worker: Some((thread.map_err(Error::Thread)?, stop)) };
        match refused.recv_timeout(START_TIMEOUT) {
            Ok(rival) => return Err(rival.into()),
            Err(RecvTimeoutError::Disconnected) => {}
            Err(RecvTimeoutError::Timeout) => tracing::warn!(
                quorum = %settings.quorum,
                "ZooKeeper has not answered yet, so this server starts unannounced: check that it is reachable"
            ),
        }
        Ok(announcer)
    }

    /// Whether ZooKeeper held this server's node at the last check, twice a second. False if that check failed.
    pub fn is_announced(&self) -> bool {
        self.latest.with(|latest| latest.is_announced)
    }

    /// The rival that the last successful check found. The announcement resumes once it has gone.
    pub fn rival(&self) -> Option<Rival> {
        self.latest.with(|latest| latest.rival.clone())
    }
}

impl Drop for Announcer {
    fn drop(&mut self) {
        if let Some((thread, stop)) = self.worker.take() {
            drop(stop);
            // The panic hook has already reported a panic of the thread.
            let _ = thread.join();
        }
    }
}
