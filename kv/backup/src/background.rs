//! The backup that `tables serve` keeps of its own database, on a thread.
//!
//! No failure of the backup ends the server or delays a commit. The thread has a clone of the database, so it is
//! stopped before the database closes.

use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use seriatim_core::text::with_causes;
use seriatim_kv::Db;
use seriatim_kv::backup::BackupState;

use crate::follow::Follower;
use crate::head::Head;
use crate::health::Health;
use crate::location::{Location, LocationError};
use crate::paths::resolved;
use crate::settings::Settings;
use crate::writer::{check_location, inside_data_directory};

/// How long a start waits for the directory of a backup, before it goes on without having checked the directory.
const CHECK_WITHIN: Duration = Duration::from_secs(2);
/// How long the creation of a database waits for the location to say whether it has a backup.
const LOOK_WITHIN: Duration = Duration::from_secs(20);
/// The least time between two warnings of a stalled backup.
const WARN_EVERY: Duration = Duration::from_secs(60);
/// How long a stop waits for the thread. Only a disk, a store or a sequencer that hangs takes that long, and the
/// server has just 8 s for its whole stop.
const STOP_WITHIN: Duration = Duration::from_secs(3);

/// The thread. Dropping the value appends the last commits, and waits until the thread has ended.
pub struct Background {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
    /// Nothing is sent. The thread drops the sender when it ends.
    running: Receiver<()>,
    location: Location,
    health: Arc<Health>,
}

/// Looks at a location on another thread. `None` if that takes longer than `limit`, as on a mount whose host is down.
fn look_within<T: Send + 'static>(
    location: &Location,
    limit: Duration,
    look: impl FnOnce(&Location) -> T + Send + 'static,
) -> Option<T> {
    let (location, (answer, answered)) = (location.clone(), mpsc::channel());
    thread::Builder::new().name("backup-check".into()).spawn(move || answer.send(look(&location))).ok()?;
    answered.recv_timeout(limit).ok()
}

/// Refuses a file, a directory with other files, and one inside `data`. A directory that cannot be read may be on a
/// disk that comes back, and does not keep the server from starting. Neither does any trouble with a bucket.
pub fn check_at_start(location: &Location, data: &Path) -> Result<(), Box<dyn Error>> {
    if location.is_bucket() {
        return Ok(());
    }
    // The data directory may not exist yet, and `check_location` then cannot recognise it.
    let data = resolved(data);
    let find_mistake = move |location: &Location| match check_location(location) {
        _ if location.directory().is_some_and(|path| resolved(path).starts_with(&data)) => {
            Some(inside_data_directory(location, &data))
        }
        _ if location.directory().is_some_and(|path| path.is_file()) => {
            Some(format!("{location} is a file: name a directory"))
        }
        Err(error) if !error.is::<LocationError>() => Some(error.to_string()),
        _ => None,
    };
    match look_within(location, CHECK_WITHIN, find_mistake) {
        Some(Some(mistake)) => return Err(format!("backup-to: {mistake}").into()),
        Some(None) => {}
        None => tracing::warn!("backup-to: {location} does not answer: check its mount; the start goes on"),
    }
    Ok(())
}

/// Fails if a new database would stand beside the backup of an earlier one. The server's disk is then probably lost
/// or not mounted, and applications would take the empty tables for the truth.
pub fn check_new_database(location: &Location) -> Result<(), String> {
    // Whether the backup can be restored, if there is one.
    let has_backup = |location: &Location| {
        let head = Head::load(location).map_err(|error| with_causes(&*error))?;
        let begun = head.map(|head| head.catalog).filter(|catalog| !catalog.stretches.is_empty());
        Ok(begun.map(|catalog| catalog.restorable().next().is_some()))
    };
    let no_answer = || Err(format!("it has not answered in {} s", LOOK_WITHIN.as_secs()));
    match look_within(location, LOOK_WITHIN, has_backup).unwrap_or_else(no_answer) {
        Ok(None) => Ok(()),
        Ok(Some(false)) => Err(format!(
            "there is no database to serve, but one has begun a backup in {location}: check that the disk of the \
             data directory is mounted. To begin an empty database, give backup-to another place"
        )),
        Ok(Some(true)) => Err(format!(
            "there is no database to serve, but {location} has the backup of one: check that the disk of the data \
             directory is mounted. If the database is lost, bring it back with `seriatim tables restore {location} \
             --to DIR --replace`, and if only its stores are lost, with `seriatim tables rebuild`. To begin an \
             empty database, give backup-to another place"
        )),
        Err(why) => Err(format!(
            "there is no database to serve, and {location} may have the backup of one, but cannot be read: {why}. \
             Mend that, or start once without backup-to to begin an empty database"
        )),
    }
}

impl Background {
    pub fn start(db: &Db, settings: Settings) -> io::Result<Background> {
        let location = settings.location.clone();
        let follower = Follower::new(db.clone(), settings, None);
        let health = follower.health();
        let stop = Arc::new(AtomicBool::new(false));
        let stop_seen = Arc::clone(&stop);
        let (is_running, running) = mpsc::channel();
        let thread = thread::Builder::new().name("seriatim-backup".into()).spawn(move || {
            if let Err(error) = follower.run(&|| stop_seen.load(Ordering::SeqCst)) {
                tracing::warn!("the backup could not be completed before the stop: {}", with_causes(&*error));
            }
            drop(is_running);
        })?;
        Ok(Background { stop, thread: Some(thread), running, location, health })
    }

    /// A function for the server's monitoring, which also logs what the backup's thread cannot: that the thread hangs.
    pub fn watcher(&self) -> impl Fn() -> BackupState + Send + Sync + 'static {
        let (location, health) = (self.location.clone(), Arc::clone(&self.health));
        let warned_at = Mutex::new(None::<Instant>);
        move || {
            let mut warned_at = warned_at.lock().unwrap_or_else(PoisonError::into_inner);
            if let Some(stalled) = health.stalled_for()
                && warned_at.is_none_or(|at| at.elapsed() >= WARN_EVERY)
            {
                *warned_at = Some(Instant::now());
                tracing::warn!(
                    "the backup in {location} has not caught up for {} s: check whether its disk, its network or the \
                     sequencer hangs or is too slow; commits go on",
                    stalled.as_secs()
                );
            }
            health.state()
        }
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            if self.running.recv_timeout(STOP_WITHIN) == Err(RecvTimeoutError::Timeout) {
                tracing::warn!(
                    "the backup does not end, and may lack the last commits: check its disk and the sequencer"
                );
                return;
            }
            // If the thread has panicked, it has printed the panic already.
            drop(thread.join());
        }
    }
}
