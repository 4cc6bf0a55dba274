//! The thread with which a table server rebuilds a missing partition by itself, as after a Redis Cluster has failed
//! over just after a slot migration, and repairs the rows that damage to the embedded store has cost.
//!
//! The thread does only what is provably safe. The store must still have the database's manifest, which proves its
//! address right, and no commit may be missing. Everything else is left to `seriatim tables rebuild`. The thread asks
//! no store until a request or the background work has met a loss.

use std::error::Error;
use std::io;
use std::ops::ControlFlow;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender, TryRecvError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use seriatim_console::output::{chain, escape, quoted};
use seriatim_kv::Db;
use seriatim_kv::backup::BackupSource;
use seriatim_kv::rebuild::{self, Outcome, Progress, Rebuilt, Request, Stage};

use super::{inner_error, list, open_backup, refuse_if_outrun};
use seriatim_backup::{Backup, Location};

/// How often the thread looks whether a loss was met.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The pause after an attempt that has failed. It doubles with each further failure, up to [`PAUSE_MAX`].
const PAUSE_FIRST: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The thread. It has a clone of the database, so the value must be dropped before the database can close.
pub struct Healer {
    /// Nothing is sent. Dropping the sender ends the thread.
    keeps_running: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Healer {
    /// `backup` is where the server keeps its backup, if it keeps one.
    pub fn start(db: &Db, backup: Option<&Location>) -> io::Result<Healer> {
        let (keeps_running, running) = mpsc::channel();
        let work = Work { db: db.clone(), backup: backup.cloned(), awaits_backup: false, running };
        rebuild::expect_healing(db, true);
        let thread = thread::Builder::new().name("tables-rebuild".into()).spawn(move || work.run())?;
        Ok(Healer { keeps_running: Some(keeps_running), thread: Some(thread) })
    }
}

impl Drop for Healer {
    fn drop(&mut self) {
        drop(self.keeps_running.take());
        // If the thread has panicked, it has printed the panic already.
        drop(self.thread.take().map(JoinHandle::join));
    }
}

struct Work {
    db: Db,
    backup: Option<Location>,
    /// Whether damaged rows are left that the backup may have, once its first copy is finished.
    awaits_backup: bool,
    running: Receiver<()>,
}

impl Work {
    fn run(mut self) {
        // After a failure, the next attempt follows even if no further loss is met. It may find the database whole.
        let mut retry_after = None;
        // The sources will not gain rows that they lack, so each loss in the files is worked on once.
        let mut known_losses = Vec::new();
        while self.running.recv_timeout(retry_after.unwrap_or(self.look_every())) == Err(RecvTimeoutError::Timeout) {
            let losses = rebuild::losses_in_files(&self.db);
            let has_news = rebuild::take_suspicion(&self.db) || losses != known_losses || self.has_awaited_backup();
            if !has_news && retry_after.is_none() {
                continue;
            }
            let healed = self.heal();
            known_losses = rebuild::losses_in_files(&self.db);
            known_losses.retain(|loss| losses.contains(loss));
            let obstacle = match healed {
                Ok(rebuilt) if rebuilt.outcome == Outcome::Incomplete && rebuilt.plan.lost.is_empty() => {
                    rebuild::expect_healing(&self.db, false);
                    warn_of_damaged_rows(&rebuilt);
                    retry_after = None;
                    continue;
                }
                Ok(rebuilt) => explain(&rebuilt),
                Err(error) => Some(escape(&chain(&*error)).into_owned()),
            };
            rebuild::expect_healing(&self.db, obstacle.is_none());
            let pause = retry_after.map_or(PAUSE_FIRST, |pause: Duration| PAUSE_MAX.min(2 * pause));
            if let Some(why) = &obstacle
                && (retry_after.is_none() || pause == PAUSE_MAX)
            {
                tracing::warn!(
                    "reads of lost partitions or rows fail, and this server cannot rebuild them by itself: {why}. Check the \
                     stores' addresses, and run `seriatim tables rebuild`"
                );
            }
            retry_after = obstacle.map(|_| pause);
        }
    }

    fn look_every(&self) -> Duration {
        if self.awaits_backup { PAUSE_FIRST } else { LOOK_EVERY }
    }

    fn has_awaited_backup(&self) -> bool {
        self.awaits_backup && self.backup.as_ref().is_some_and(|location| Backup::open(location).is_ok())
    }

    /// Tries the history alone, and then the history after the server's backup.
    fn heal(&mut self) -> Result<Rebuilt, Box<dyn Error>> {
        self.awaits_backup = false;
        let rebuilt = self.rebuild_from(None)?;
        let Some(location) = self.backup.as_ref().filter(|_| rebuilt.outcome == Outcome::Incomplete) else {
            return Ok(rebuilt);
        };
        // A backup's first copy reads every row, and so cannot finish while rows are lost.
        if rebuilt.plan.lost.is_empty() && Backup::is_unfinished(location) {
            self.awaits_backup = true;
            return Ok(rebuilt);
        }
        let mut source = open_backup(location)?;
        let rebuilt = self.rebuild_from(Some(&mut source))?;
        refuse_if_outrun(location, &source, &rebuilt)?;
        Ok(rebuilt)
    }

    fn rebuild_from(&self, backup: Option<&mut dyn BackupSource>) -> Result<Rebuilt, Box<dyn Error>> {
        let mut has_announced = false;
        let mut progress = |at: &Progress| {
            if !has_announced && at.stage != Stage::Watching {
                has_announced = true;
                rebuild::expect_healing(&self.db, true);
                tracing::warn!("a store has lost partitions or rows, which this server is rebuilding");
            }
            let is_running = self.running.try_recv() == Err(TryRecvError::Empty);
            if is_running { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        rebuild::run(&self.db, Request { backup, is_unattended: true, ..Request::default() }, &mut progress)
            .map_err(inner_error)
    }
}

fn warn_of_damaged_rows(rebuilt: &Rebuilt) {
    for range in &rebuilt.plan.damaged {
        tracing::error!(
            "damage to the embedded store has cost {}, and no backup and no history here has all commits: run \
             `seriatim tables rebuild` with --backup or --accept-loss",
            escape(&range.to_string())
        );
    }
}

/// Logs a success. Returns the reason if partitions are still lost.
fn explain(rebuilt: &Rebuilt) -> Option<String> {
    let plan = &rebuilt.plan;
    let partitions = list(plan.lost.iter().map(|lost| lost.partition));
    match (rebuilt.outcome, plan.empty_stores.first()) {
        (Outcome::Done, _) if rebuilt.has_filled && plan.lost.is_empty() => {
            tracing::info!("repaired the damaged rows; no commit was lost");
            None
        }
        (Outcome::Done, _) if rebuilt.has_filled => {
            tracing::info!("rebuilt {partitions}; no commit was lost");
            None
        }
        (Outcome::Done | Outcome::Stopped, _) => None,
        (Outcome::Incomplete, _) => Some(format!("no backup and no history here has all commits of {partitions}")),
        (Outcome::NeedsOperator, Some(store)) => Some(format!("store {} is empty", quoted(store.as_str()))),
        (Outcome::NeedsOperator, None) => Some("a store is an older copy, or a deposed primary".to_owned()),
    }
}
