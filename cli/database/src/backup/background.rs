//! The backup that `tables serve` keeps of its own database, on a thread.
//!
//! No failure of the backup ends the server or delays a commit. The thread has a clone of the database, so it is
//! stopped before the database closes.

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use clap::Args;
use seriatim_console::output::chain;
use seriatim_kv::Db;

use super::follow::Follower;
use super::retention::Age;
use super::update::Settings;
use super::writer::check_directory;

/// How long a stop waits for the thread. Only a disk, a store or a sequencer that hangs takes that long, and the
/// server has just 8 s for its whole stop.
const STOP_WITHIN: Duration = Duration::from_secs(3);

/// The flags of `tables serve` for its backup.
#[derive(Args)]
pub struct BackgroundArgs {
    /// Keep a backup in this directory, from which any moment can be restored. Each server needs its own
    #[arg(long, value_name = "DIR")]
    backup_to: Option<PathBuf>,
    /// How long the moments of that backup stay restorable, such as 7d or 12h
    #[arg(long, value_name = "AGE", default_value = "7d")]
    backup_keep: Age,
}

/// The thread. Dropping the value appends the last commits, and waits until the thread has ended.
pub struct Background {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
    /// Nothing is sent. The thread drops the sender when it ends.
    running: Receiver<()>,
}

impl BackgroundArgs {
    pub fn directory(&self) -> Option<&Path> {
        self.backup_to.as_deref()
    }

    /// Refuses a directory with other files. A directory that cannot be read may be on a disk that comes back, and does
    /// not keep the server from starting.
    pub fn check(&self) -> Result<(), Box<dyn Error>> {
        match &self.backup_to {
            Some(directory) if fs::read_dir(directory).is_ok() => {
                check_directory(directory).map_err(|error| format!("backup-to: {error}").into())
            }
            _ => Ok(()),
        }
    }

    /// Starts the thread, if the flags ask for a backup.
    pub fn start(&self, db: &Db, is_logged: bool) -> Result<Option<Background>, Box<dyn Error>> {
        let Some(directory) = self.backup_to.clone() else { return Ok(None) };
        if !is_logged {
            let why = "backup-to needs a logged database, and this one is direct: convert it with \
                       `seriatim tables convert`, or leave the setting out";
            return Err(why.into());
        }
        let settings = Settings { directory, keep: Some(self.backup_keep), copy_time_max: None, wants_copy: false };
        let stop = Arc::new(AtomicBool::new(false));
        let (db, stop_seen) = (db.clone(), Arc::clone(&stop));
        let (is_running, running) = mpsc::channel();
        let thread = thread::Builder::new().name("seriatim-backup".into()).spawn(move || {
            if let Err(error) = Follower::new(db, settings, None).run(&|| stop_seen.load(Ordering::SeqCst)) {
                tracing::warn!("the backup could not be completed before the stop: {}", chain(&*error));
            }
            drop(is_running);
        })?;
        Ok(Some(Background { stop, thread: Some(thread), running }))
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
