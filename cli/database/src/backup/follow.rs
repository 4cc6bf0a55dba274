//! Keeps a backup up to date until it is stopped, through failures of the disk, the sequencer and the stores.
//!
//! After any failure the follower drops its appender, and starts again from what is on the disk. A copy that has failed
//! waits for longer than a round, so the feed is still appended while a store is down.

use std::error::Error;
use std::thread;
use std::time::{Duration, Instant};

use seriatim_console::output::chain;
use seriatim_kv::Db;
use seriatim_values::format::size;

use super::appender::{Appender, IsStopping, SYNC_EVERY, identify};
use super::copying::{Copying, Interrupted};
use super::retention::Reason;
use super::update::Settings;

/// The time between two rounds once nothing has been committed for as long. Such a round only records that the backup
/// is still complete, and costs a write on the backup's disk and on the sequencer's.
const IDLE_ROUND_EVERY: Duration = Duration::from_secs(10);
/// The least time between two warnings.
const WARN_EVERY: Duration = Duration::from_secs(60);
/// The pause after a failed copy doubles up to this limit. It is also at least as long as the failed copy took.
const COPY_PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long the last round may go on appending, when the follower is stopped.
const LAST_ROUND_MAX: Duration = Duration::from_millis(1500);

pub struct Follower {
    db: Db,
    settings: Settings,
    appender: Option<Appender>,
    /// Whether the directory has had the backup. If it is missing after that, its disk is probably unmounted, and a new
    /// directory would fill another disk.
    has_opened: bool,
    round_at: Instant,
    appended_at: Instant,
    /// No copy is begun before this time.
    copy_from: Instant,
    copy_pause: Duration,
    /// Whether the last attempt to append has failed, and whether the last attempt to copy has.
    is_append_failing: bool,
    is_copy_failing: bool,
    warned_at: Option<Instant>,
    /// Whether a warning was logged, and no recovery since.
    has_warned: bool,
}

impl Follower {
    pub fn new(db: Db, settings: Settings, appender: Option<Appender>) -> Follower {
        let now = Instant::now();
        Follower {
            db,
            settings,
            has_opened: appender.is_some(),
            appender,
            round_at: now,
            appended_at: now,
            copy_from: now,
            copy_pause: SYNC_EVERY,
            is_append_failing: false,
            is_copy_failing: false,
            warned_at: None,
            has_warned: false,
        }
    }

    /// Works until `is_stopping`, and then appends the last commits. Unparking the thread ends a pause early. The error
    /// is that of the last round.
    pub fn run(mut self, is_stopping: IsStopping<'_>) -> Result<(), Box<dyn Error>> {
        while !is_stopping() {
            let began = Instant::now();
            self.turn(is_stopping);
            if !is_stopping() {
                thread::park_timeout(SYNC_EVERY.saturating_sub(began.elapsed()));
            }
        }
        if self.is_append_failing {
            return Err(self.incomplete());
        }
        let began = Instant::now();
        let appender = self.open()?;
        appender.catch_up(&|| began.elapsed() > LAST_ROUND_MAX)?;
        if began.elapsed() > LAST_ROUND_MAX && appender.is_behind()? {
            return Err(self.incomplete());
        }
        Ok(())
    }

    fn incomplete(&self) -> Box<dyn Error> {
        let directory = self.settings.directory.display();
        format!("the backup in {directory} lacks the last commits: run the backup again").into()
    }

    /// Makes a round if one is due, and then a copy if one is due.
    pub fn turn(&mut self, is_stopping: IsStopping<'_>) {
        let appended = self.append(is_stopping);
        self.is_append_failing = appended.is_err();
        let copied = match appended {
            Ok(Some(reason)) if Instant::now() >= self.copy_from && !is_stopping() => self.copy(reason, is_stopping),
            appended => appended.map(drop),
        };
        match copied {
            Ok(()) if self.has_warned && !self.is_copy_failing => {
                self.has_warned = false;
                tracing::info!("the backup in {} is up to date again", self.settings.directory.display());
            }
            Ok(()) => {}
            Err(error) => {
                self.appender = None;
                if !error.is::<Interrupted>() {
                    self.warn(&*error);
                }
            }
        }
    }

    fn warn(&mut self, error: &dyn Error) {
        if self.warned_at.is_some_and(|warned_at| warned_at.elapsed() < WARN_EVERY) {
            return;
        }
        self.warned_at = Some(Instant::now());
        self.has_warned = true;
        let (directory, why) = (self.settings.directory.display(), chain(error));
        match self.is_append_failing {
            true => tracing::warn!("the backup in {directory} is falling behind, and is tried again: {why}"),
            false => tracing::warn!("the backup in {directory} needs a new copy, which is tried again: {why}"),
        }
    }

    fn open(&mut self) -> Result<&mut Appender, Box<dyn Error>> {
        if self.appender.is_none() {
            let Settings { directory, keep, .. } = &self.settings;
            if self.has_opened && !directory.is_dir() {
                return Err("its directory is gone: mount its disk, or create the directory for a new backup".into());
            }
            self.appender = Some(Appender::open(&self.db, identify(&self.db, directory)?, directory, *keep)?);
            self.has_opened = true;
        }
        Ok(self.appender.as_mut().expect("it was opened above"))
    }

    /// Returns why a copy is due, if one is.
    fn append(&mut self, is_stopping: IsStopping<'_>) -> Result<Option<Reason>, Box<dyn Error>> {
        let is_round_due = self.appender.is_none()
            || self.appended_at.elapsed() < IDLE_ROUND_EVERY
            || self.round_at.elapsed() >= IDLE_ROUND_EVERY;
        let appender = self.open()?;
        let was_asked = appender.writer.was_asked_for_round();
        if !(is_round_due || was_asked || appender.is_behind()?) {
            return Ok(None);
        }
        let entries_before = appender.entries;
        let reason = appender.catch_up(is_stopping)?.or_else(|| appender.copy_due());
        if appender.entries > entries_before {
            self.appended_at = Instant::now();
        }
        self.round_at = Instant::now();
        self.is_copy_failing &= reason.is_some();
        Ok(reason)
    }

    fn copy(&mut self, reason: Reason, is_stopping: IsStopping<'_>) -> Result<(), Box<dyn Error>> {
        let began = Instant::now();
        let appender = self.appender.as_mut().expect("a round has just been made");
        let time_max = self.settings.copy_time_max;
        let taken = Copying { db: &self.db, time_max, is_stopping, progress: None }.take(appender, reason);
        self.is_copy_failing = taken.is_err();
        let copied = taken.inspect_err(|_| {
            self.copy_from = Instant::now() + self.copy_pause.max(began.elapsed());
            self.copy_pause = COPY_PAUSE_MAX.min(2 * self.copy_pause);
        })?;
        self.copy_pause = SYNC_EVERY;
        let (directory, copy_size) = (self.settings.directory.display(), size(copied.bytes));
        let message = format!("the backup in {directory} has a new copy of {copy_size}, because {}", reason.explain());
        match reason {
            Reason::Gap | Reason::Branch | Reason::Clock | Reason::Damage => tracing::warn!("{message}"),
            Reason::First | Reason::Size | Reason::Age | Reason::Asked => tracing::info!("{message}"),
        }
        Ok(())
    }
}
