//! Brings a backup up to date once, or says what that would do.
//!
//! If another process writes the backup, this process asks it for a round, and waits until the catalog has reached the
//! present.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::StoreName;
use seriatim_kv::Db;
use seriatim_kv::backup::Tap;
use seriatim_net::{Clock, SystemClock};

use super::appender::{Appender, IsStopping, Next, another_database, identify, next_after};
use super::catalog::{Catalog, is_backup};
use super::copying::{Copying, Interrupted};
use super::reader::Backup;
use super::report::Report;
use super::retention::{self, Age, Reason};
use super::writer::{Locked, ask_for_round};
use crate::progress::Progress;

/// How long to wait for another writer whose catalog does not change.
const OTHER_WRITER_WAIT: Duration = Duration::from_secs(15);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// How a backup is kept.
#[derive(Clone)]
pub struct Settings {
    pub directory: PathBuf,
    /// `None` prunes nothing.
    pub keep: Option<Age>,
    /// The time after which a copy fails.
    pub copy_time_max: Option<Duration>,
    /// Whether to take a copy although none is due.
    pub wants_copy: bool,
}

/// Who brings a backup up to date.
enum Turn {
    Own(Box<Appender>),
    /// Another process has done it, and has left this catalog.
    Done(Catalog),
}

/// Appends the commits up to now to an existing backup of `db`. It reads only the feed, and so works while a store is
/// down or wiped. It neither copies nor prunes. If another process writes the backup, the call waits for that process.
///
/// Open the backup after this call. A failure leaves the backup as usable as it was.
pub fn bring_up_to_date(db: &Db, directory: &Path) -> Result<(), Box<dyn Error>> {
    let database = Backup::open(directory)?.database();
    if seriatim_kv::backup::database_id(db).is_ok_and(|id| id != database) {
        return Err(another_database(directory, database));
    }
    let Turn::Own(mut appender) = take_turn(db, database, directory, None, &|| false)? else { return Ok(()) };
    match appender.catch_up(&|| false)? {
        None => Ok(()),
        Some(reason) => Err(format!(
            "the later commits cannot be added to the backup in {}, because {}: once all stores are intact, take a new \
             copy with `seriatim tables backup`",
            directory.display(),
            reason.explain()
        )
        .into()),
    }
}

/// Locks the backup, or waits until the process that has the lock has brought the backup up to date.
fn take_turn(
    db: &Db,
    database: u64,
    directory: &Path,
    keep: Option<Age>,
    is_stopping: IsStopping<'_>,
) -> Result<Turn, Box<dyn Error>> {
    let tap = Tap::new(db, database);
    let mut goal = None;
    let mut last_seen = None;
    let mut changed_at = Instant::now();
    loop {
        let locked = match Appender::open(db, database, directory, keep) {
            Ok(appender) => return Ok(Turn::Own(Box::new(appender))),
            Err(error) if error.is::<Locked>() && is_backup(directory) => error,
            Err(error) => return Err(error),
        };
        let (goal_ms, goal_position) = match goal {
            Some(goal) => goal,
            None => {
                let present = (tap.now_ms()?, tap.end()?);
                ask_for_round(directory);
                *goal.insert(present)
            }
        };
        let catalog = Catalog::read(directory)?;
        let Some(stretch) = catalog.restorable().next_back() else { return Err(locked) };
        let end = stretch.end;
        if stretch.timeline == goal_position.timeline.0 && end.commit >= goal_position.csn.0 && end.at_ms >= goal_ms {
            return Ok(Turn::Done(catalog));
        }
        if last_seen.replace(end) != Some(end) {
            changed_at = Instant::now();
        }
        if changed_at.elapsed() > OTHER_WRITER_WAIT {
            return Err(locked);
        }
        if is_stopping() {
            return Err(Interrupted.into());
        }
        thread::sleep(LOOK_EVERY);
    }
}

/// Brings a backup up to date, with a new copy if one is due.
pub fn run(
    db: &Db,
    settings: &Settings,
    is_stopping: IsStopping<'_>,
    progress: &mut Progress,
) -> Result<Report, Box<dyn Error>> {
    if settings.wants_copy {
        return run_and_stay(db, settings, is_stopping, progress).map(|(report, _)| report);
    }
    let directory = &settings.directory;
    let database = identify(db, directory)?;
    match take_turn(db, database, directory, settings.keep, is_stopping)? {
        Turn::Own(mut appender) => {
            let updated = update(db, &mut appender, settings, is_stopping, progress);
            let is_first_run = match &updated {
                Ok(report) => report.copy.is_some_and(|copy| copy.reason == Reason::First),
                Err(_) => appender.writer.catalog.restorable().next().is_none(),
            };
            if !is_first_run || settings.keep.is_some() {
                return updated;
            }
            // There may never be a second run, and a holder that is left behind raises `consumer_dropped`.
            let released = appender.tap.rely_on_history(StoreName::new(&appender.writer.catalog.holder)?);
            let report = updated?;
            released?;
            Ok(report)
        }
        Turn::Done(catalog) => {
            Ok(Report { kept_by_another_process: true, ..Report::of(directory, database, Some(&catalog)) })
        }
    }
}

/// As [`run`], but needs the lock, which stays with the returned appender.
pub fn run_and_stay(
    db: &Db,
    settings: &Settings,
    is_stopping: IsStopping<'_>,
    progress: &mut Progress,
) -> Result<(Report, Appender), Box<dyn Error>> {
    let database = identify(db, &settings.directory)?;
    let mut appender = Appender::open(db, database, &settings.directory, settings.keep)?;
    let report = update(db, &mut appender, settings, is_stopping, progress)?;
    Ok((report, appender))
}

fn update(
    db: &Db,
    appender: &mut Appender,
    settings: &Settings,
    is_stopping: IsStopping<'_>,
    progress: &mut Progress,
) -> Result<Report, Box<dyn Error>> {
    let broken = appender.catch_up_showing(is_stopping, Some(&mut *progress))?;
    if is_stopping() {
        return Err(Interrupted.into());
    }
    let reason = broken.or_else(|| appender.copy_due()).or(settings.wants_copy.then_some(Reason::Asked));
    let mut copying = Copying { db, time_max: settings.copy_time_max, is_stopping, progress: Some(progress) };
    let copy = reason.map(|reason| copying.take(appender, reason)).transpose()?;
    let catalog = &appender.writer.catalog;
    let report = Report::of(&settings.directory, catalog.database, Some(catalog));
    Ok(Report { copy, entries: appender.entries, pruned_bytes: appender.pruned_bytes, ..report })
}

/// Says what [`run`] would do. It takes no lock, and writes neither to the directory nor to the sequencer.
pub fn plan(db: &Db, settings: &Settings) -> Result<Report, Box<dyn Error>> {
    let directory = &settings.directory;
    let database = identify(db, directory)?;
    let catalog = is_backup(directory).then(|| Catalog::read(directory)).transpose()?;
    let mut report = Report { dry_run: true, ..Report::of(directory, database, catalog.as_ref()) };
    let Some((catalog, stretch)) = catalog.as_ref().and_then(|all| Some((all, all.restorable().next_back()?))) else {
        return Ok(Report { copy_due: Some(Reason::First), ..report });
    };
    let now_ms = SystemClock::default().wall_ms();
    report.copy_due = match next_after(&Tap::new(db, database), stretch.position(stretch.end.commit), 0)? {
        Next::Break(reason) => Some(reason),
        Next::Page(_) if stretch.lacks_file(directory) => Some(Reason::Damage),
        Next::Page(_) => {
            retention::copy_due(stretch, settings.keep, now_ms).or(settings.wants_copy.then_some(Reason::Asked))
        }
    };
    if let Some(keep) = settings.keep {
        let mut pruned = catalog.clone();
        retention::prune(&mut pruned, keep, now_ms, |stretch, copy| stretch.has_whole(copy, directory));
        report.pruned_bytes = catalog.bytes() - pruned.bytes();
    }
    Ok(report)
}
