//! Keeps a backup up to date until it is stopped, through failures of the location, the sequencer and the stores.
//!
//! After any failure the follower drops its appender, and starts again from what is in the location. A copy that has
//! failed waits for longer than a round, so the feed is still appended while a store is down.

use std::error::Error;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::text::with_causes;
use seriatim_kv::Db;
use seriatim_kv::backup::{Tap, database_id};
use seriatim_values::format::size;

use crate::appender::{Appender, Claimant, IsStopping, Opened, identify};
use crate::claim::Locked;
use crate::copying::{Copying, Interrupted};
use crate::health::Health;
use crate::maintenance::Maintenance;
use crate::observer::Unwatched;
use crate::requests::Request;
use crate::retention::Reason;
use crate::settings::Settings;
use crate::standby::Standby;

/// The longest time between two looks at the sequencer.
const TURN_EVERY_MAX: Duration = Duration::from_secs(1);
/// How often the sequencer is told that an idle backup is still complete, which costs a write to its log.
const IDLE_REPORT_EVERY: Duration = Duration::from_secs(10);
/// A round without commits only moves the last moment that can be named by its time. The pause before such a round
/// doubles, from the first of these times to the second.
const IDLE_ROUNDS_OF_DIRECTORY: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(10)];
const IDLE_ROUNDS_OF_BUCKET: [Duration; 2] = [Duration::from_secs(10), Duration::from_secs(3600)];
/// The least time between two warnings, and the same if the backup has recovered in between.
const WARN_EVERY: Duration = Duration::from_secs(60);
const WARN_OF_NEWS_EVERY: Duration = Duration::from_secs(3);
/// The pause after a failed copy doubles up to this limit. It is also at least as long as the failed copy took.
const COPY_PAUSE_MAX: Duration = Duration::from_secs(60);
/// The pause before a bucket is tried again grows by a second with each failure in a row, up to this limit.
const BUCKET_PAUSE_MAX: Duration = Duration::from_secs(10);
/// How long the last round may go on appending, when the follower is stopped.
const LAST_ROUND_MAX: Duration = Duration::from_millis(1500);

pub struct Follower {
    db: Db,
    settings: Settings,
    claimant: Claimant,
    role: Role,
    /// Whether the directory has had the backup. If it is missing after that, its disk is probably unmounted, and a new
    /// directory would fill another disk.
    has_opened: bool,
    /// Whether this follower has seen a moment that could be restored.
    has_seen_copy: bool,
    rounds: Rounds,
    maintenance: Maintenance,
    /// No copy is begun before this time.
    copy_from: Instant,
    copy_pause: Duration,
    /// The copies in a row during which another writer has displaced this one.
    lost_copies: u32,
    failures: Failures,
}

enum Role {
    Closed,
    Writer(Box<Appender>),
    Standby(Box<Standby>),
}

/// Which process wrote the backup when a follower stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LastWriter {
    /// The backup is whole.
    This,
    /// The follower stood by, and cannot tell whether the backup is whole.
    Another,
}

/// When the next round is due.
struct Rounds {
    /// When the backup was last found to lack nothing.
    complete_at: Instant,
    /// When the last round began. `None` if the appender has made none.
    round_at: Option<Instant>,
    idle_pause: Duration,
    reported_at: Instant,
    /// The last request for a round that a round has served.
    served_request: u64,
}

#[derive(Default)]
struct Failures {
    /// The failed attempts to append since the last that has succeeded, and the time of the last.
    of_appends: u32,
    last_at: Option<Instant>,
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
            claimant: appender.as_ref().map_or_else(|| Claimant::new(&settings, true), |own| own.claimant.clone()),
            has_opened: appender.is_some(),
            has_seen_copy: false,
            role: appender.map_or(Role::Closed, |appender| Role::Writer(Box::new(appender))),
            rounds: Rounds {
                complete_at: now,
                round_at: None,
                idle_pause: Duration::ZERO,
                reported_at: now,
                served_request: 0,
            },
            maintenance: Maintenance::new(&settings.location),
            copy_from: now,
            copy_pause: TURN_EVERY_MAX,
            lost_copies: 0,
            failures: Failures::default(),
            settings,
        }
    }

    pub fn health(&self) -> Arc<Health> {
        Arc::clone(&self.claimant.health)
    }

    fn turn_every(&self) -> Duration {
        TURN_EVERY_MAX.min(self.settings.round_every())
    }

    /// Works until `is_stopping`, and then appends the last commits. Unparking the thread ends a pause early. The error
    /// is that of the last round.
    pub fn run(mut self, is_stopping: IsStopping<'_>) -> Result<LastWriter, Box<dyn Error>> {
        if !self.has_opened {
            self.note_lag_at_start();
        }
        while !is_stopping() {
            let began = Instant::now();
            self.turn(is_stopping);
            if !is_stopping() {
                thread::park_timeout(self.turn_every().saturating_sub(began.elapsed()));
            }
        }
        if self.failures.of_appends > 0 {
            return Err(self.incomplete());
        }
        let began = Instant::now();
        if !matches!(self.role, Role::Writer(_)) {
            // A probe that is under way has not had its time.
            self.role = Role::Closed;
            self.open()?;
        }
        let Role::Writer(appender) = &mut self.role else { return Ok(LastWriter::Another) };
        // The next writer need not wait for this one.
        appender.writer.id = None;
        let broken = appender.catch_up(&|| began.elapsed() > LAST_ROUND_MAX)?;
        let is_whole = broken.is_none() && appender.writer.catalog.is_whole();
        if !is_whole || (began.elapsed() > LAST_ROUND_MAX && appender.is_behind()?) {
            return Err(self.incomplete());
        }
        Ok(LastWriter::This)
    }

    /// Asks only the sequencer, because the location may hang.
    fn note_lag_at_start(&self) {
        let Ok((database, Some(backed_up_ms))) =
            database_id(&self.db).and_then(|id| Ok((id, self.db.last_backup_ms()?)))
        else {
            return;
        };
        if let Ok(now_ms) = Tap::new(&self.db, database).now_ms() {
            self.claimant.health.note_behind_at_start(Duration::from_millis(now_ms.saturating_sub(backed_up_ms)));
        }
    }

    fn incomplete(&self) -> Box<dyn Error> {
        format!(
            "the backup in {} lacks the last commits: remove any cause that is logged above, and run the backup again",
            self.settings.location
        )
        .into()
    }

    /// Makes a round if one is due, and then a copy if one is due.
    pub fn turn(&mut self, is_stopping: IsStopping<'_>) {
        let pause = BUCKET_PAUSE_MAX.min(Duration::from_secs(self.failures.of_appends.into()));
        if self.settings.location.is_bucket() && self.failures.last_at.is_some_and(|at| at.elapsed() < pause) {
            return;
        }
        let appended = self.append(is_stopping);
        let is_append_failing = appended.is_err();
        let worked = appended.and_then(|reason| match reason {
            Some(reason) if Instant::now() >= self.copy_from && !is_stopping() => self.copy(reason, is_stopping),
            _ => Ok(()),
        });
        match worked {
            Ok(()) => self.note_success(),
            Err(error) => {
                if matches!(self.role, Role::Writer(_)) {
                    self.role = Role::Closed;
                }
                if error.is::<Locked>() {
                    self.claimant.was_displaced = true;
                    self.lost_copies += u32::from(std::mem::take(&mut self.failures.is_copy_failing));
                } else if !error.is::<Interrupted>() {
                    self.note_failure(&*error, is_append_failing);
                }
            }
        }
    }

    fn note_success(&mut self) {
        let failures = &mut self.failures;
        failures.of_appends = 0;
        self.claimant.health.note_failure(failures.is_copy_failing);
        if !failures.is_copy_failing && std::mem::take(&mut failures.has_warned) {
            tracing::info!("the backup in {} is up to date again", self.settings.location);
        }
    }

    fn note_failure(&mut self, error: &(dyn Error + 'static), is_append_failing: bool) {
        let failures = &mut self.failures;
        // An election is over in a moment, and has alarms of its own. If it lasts, the lag raises the backup's alarm.
        let is_of_sequencer = matches!(error.downcast_ref(), Some(seriatim_kv::Error::Transport(_)));
        if !is_of_sequencer {
            self.claimant.health.note_failure(true);
            failures.last_at = Some(Instant::now());
        }
        failures.of_appends = if is_append_failing { failures.of_appends + 1 } else { 0 };
        if !failures.is_warning_due(!failures.has_warned) {
            return;
        }
        failures.has_warned = true;
        let (location, why) = (&self.settings.location, with_causes(error));
        match is_append_failing {
            true => tracing::warn!("the backup in {location} is falling behind, and is tried again: {why}"),
            false => tracing::warn!("the backup in {location} needs a new copy, which is tried again: {why}"),
        }
    }

    /// Becomes the writer, or else a standby.
    fn open(&mut self) -> Result<(), Box<dyn Error>> {
        let location = &self.settings.location;
        if self.has_opened && location.directory().is_some_and(|directory| !directory.is_dir()) {
            return Err("its directory is gone: mount its disk, or create the directory for a new backup".into());
        }
        let database = identify(&self.db, location)?;
        self.claimant.displaces = if let Role::Standby(standby) = &self.role { standby.probed_step() } else { None };
        match Appender::open(&self.db, database, &self.settings, &self.claimant)? {
            Opened::Own(appender) => {
                if matches!(self.role, Role::Standby(_)) {
                    tracing::info!("this process writes the backup in {location} now");
                }
                self.role = Role::Writer(appender);
                self.rounds.round_at = None;
            }
            Opened::Locked(head) => {
                if !matches!(self.role, Role::Standby(_)) {
                    tracing::info!(
                        "another process writes the backup in {location}; this one takes over if that stops"
                    );
                    self.role = Role::Standby(Box::new(Standby::new(&self.db, database)?));
                    self.failures.is_copy_failing = false;
                }
                if let Role::Standby(standby) = &mut self.role {
                    standby.note_locked(head.as_deref(), self.lost_copies)?;
                }
            }
        }
        self.has_opened = true;
        Ok(())
    }

    /// Returns why a copy is due, if one is.
    fn append(&mut self, is_stopping: IsStopping<'_>) -> Result<Option<Reason>, Box<dyn Error>> {
        let is_open_due = match &mut self.role {
            Role::Closed => true,
            Role::Writer(_) => false,
            Role::Standby(standby) => standby.watch(&self.claimant.health, self.settings.round_every())?,
        };
        if is_open_due {
            self.open()?;
        }
        let slack = self.turn_every() / 2;
        let Role::Writer(appender) = &mut self.role else { return Ok(None) };
        let catalog = &appender.writer.catalog;
        let has_copy = catalog.restorable().next().is_some();
        if std::mem::replace(&mut self.has_seen_copy, has_copy) && !has_copy {
            self.claimant.health.note_damage();
            let location = &self.settings.location;
            tracing::warn!(
                "all earlier moments of the backup in {location} are gone: check what has removed its files"
            );
        }
        let wants_copy = Request::Copy.last(&appender.tap, catalog)? > catalog.copies_asked;
        let reason = match self.rounds.make_if_due(appender, slack, is_stopping)? {
            Some(broken) => Some(broken),
            None => appender.copy_due().or(wants_copy.then_some(Reason::Asked)),
        };
        self.failures.is_copy_failing &= reason.is_some();
        // A round that the feed has not continued may have made no step.
        if reason.is_none_or(|reason| reason.cause().is_none()) {
            match self.maintenance.work(appender) {
                Err(error) if error.is::<Locked>() => return Err(error),
                // The rounds and the copies go on, and a new copy may get past the file that fails.
                Err(error) if self.failures.is_warning_due(false) => {
                    let (location, why) = (&self.settings.location, with_causes(&*error));
                    tracing::warn!(
                        "a file of the backup in {location} cannot be checked or removed: {why}; check its rights"
                    );
                }
                _ => {}
            }
        }
        Ok(reason)
    }

    fn copy(&mut self, reason: Reason, is_stopping: IsStopping<'_>) -> Result<(), Box<dyn Error>> {
        let began = Instant::now();
        let Role::Writer(appender) = &mut self.role else { return Ok(()) };
        let taken = Copying { db: &self.db, is_stopping, observer: &mut Unwatched }.take(appender, reason);
        self.failures.is_copy_failing = taken.is_err();
        let copied = taken.inspect_err(|_| {
            self.copy_from = Instant::now() + self.copy_pause.max(began.elapsed());
            self.copy_pause = COPY_PAUSE_MAX.min(2 * self.copy_pause);
        })?;
        self.copy_pause = TURN_EVERY_MAX;
        self.lost_copies = 0;
        let (location, copy_size) = (&self.settings.location, size(copied.bytes));
        let message = format!("the backup in {location} has a new copy of {copy_size}, because {}", reason.explain());
        match reason {
            Reason::Gap | Reason::Branch | Reason::Clock | Reason::Damage | Reason::DamageForReader => {
                tracing::warn!("{message}")
            }
            Reason::First | Reason::Size | Reason::Age | Reason::Asked => tracing::info!("{message}"),
        }
        Ok(())
    }

    #[cfg(test)]
    pub(super) fn read_all_files_next(&mut self) {
        let Role::Writer(appender) = &mut self.role else { panic!("the follower is no writer") };
        self.maintenance.begin_pass(appender).unwrap();
    }
}

impl Failures {
    /// Whether to log a warning now. `is_news` says that the last line of the log calls the backup up to date.
    fn is_warning_due(&mut self, is_news: bool) -> bool {
        let pause = if is_news { WARN_OF_NEWS_EVERY } else { WARN_EVERY };
        let is_due = self.warned_at.is_none_or(|warned_at| warned_at.elapsed() >= pause);
        if is_due {
            self.warned_at = Some(Instant::now());
        }
        is_due
    }
}

impl Rounds {
    /// Makes a round, unless it can wait. A round that is due within `slack` is made now. Returns why the feed cannot
    /// continue the backup, if a round has found that.
    fn make_if_due(
        &mut self,
        appender: &mut Appender,
        slack: Duration,
        is_stopping: IsStopping<'_>,
    ) -> Result<Option<Reason>, Box<dyn Error>> {
        let began = Instant::now();
        let request = Request::Round.last(&appender.tap, &appender.writer.catalog)?;
        // The time comes before the look at the feed, which then proves the backup complete up to that time.
        let report_ms = (self.reported_at.elapsed() >= IDLE_REPORT_EVERY).then(|| appender.tap.now_ms()).transpose()?;
        let is_behind = appender.is_behind()?;
        let is_due = match self.round_at {
            Some(_) if request != self.served_request => true,
            Some(_) if is_behind => self.complete_at.elapsed() + slack >= appender.settings.round_every(),
            Some(round_at) => round_at.elapsed() + slack >= self.idle_pause,
            None => true,
        };
        if report_ms.is_some() || is_due {
            self.reported_at = began;
        }
        if !is_due && !is_behind {
            self.complete_at = began;
            appender.claimant.health.note_appended(began, appender.writer.catalog.is_whole());
            report_ms.map_or(Ok(()), |ms| appender.report(ms))?;
        }
        if !is_due {
            return Ok(None);
        }
        let is_bucket = appender.settings.location.is_bucket();
        let [pause_min, pause_max] = if is_bucket { IDLE_ROUNDS_OF_BUCKET } else { IDLE_ROUNDS_OF_DIRECTORY };
        self.idle_pause = if is_behind { pause_min } else { (2 * self.idle_pause).clamp(pause_min, pause_max) };
        let broken = appender.catch_up(is_stopping)?;
        self.round_at = broken.is_none().then_some(began);
        self.complete_at = began;
        self.served_request = request;
        Ok(broken)
    }
}
