//! Brings a backup up to date once, or says what that would do.
//!
//! If another process writes the backup, this process asks it for the work, and waits until the catalog shows the result.

use std::error::Error;
use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::StoreName;
use seriatim_core::feed::FeedPosition;
use seriatim_kv::Db;
use seriatim_kv::backup::Tap;
use seriatim_net::{Clock, SystemClock};

use crate::appender::{Appender, Claimant, IsStopping, Next, Opened, identify, next_after};
use crate::catalog::Catalog;
use crate::claim::Locked;
use crate::copying::{Copied, Copying, Interrupted};
use crate::head::Head;
use crate::location::Location;
use crate::observer::Observer;
use crate::ownership::{self, another_database};
use crate::reader::Backup;
use crate::report::Report;
use crate::requests::Request;
use crate::retention::{self, Reason};
use crate::settings::Settings;

/// How long to wait for another writer that gets no further. The writer of a bucket then counts as dead.
const OTHER_WRITER_WAIT: Duration = Duration::from_secs(15);
const LOOK_AT_DIRECTORY_EVERY: Duration = Duration::from_millis(50);
const LOOK_AT_BUCKET_EVERY: Duration = Duration::from_millis(500);
/// How often a command starts over because another writer has displaced it.
const DISPLACEMENTS_MAX: u32 = 20;

/// Who brings a backup up to date.
enum Turn {
    Own(Box<Appender>),
    /// Another process has done it, and has left this catalog.
    Done(Box<Catalog>),
}

/// What another writer was asked to reach.
struct Goal {
    time_ms: u64,
    position: FeedPosition,
    /// The number of the request for a copy, or 0.
    copy_request: u64,
}

impl Goal {
    fn is_reached_by(&self, catalog: &Catalog) -> bool {
        let Some(last) = catalog.stretches.last().filter(|_| catalog.is_whole()) else { return false };
        let has_commits = last.timeline == self.position.timeline.0 && last.end.commit >= self.position.csn.0;
        has_commits && last.end.at_ms >= self.time_ms && catalog.copies_asked >= self.copy_request
    }
}

/// Appends the commits up to now to an existing backup of `db`. It reads only the feed, and so works while a store is
/// down or wiped. It neither copies nor prunes. If another process writes the backup, the call waits for that process.
///
/// Open the backup after this call. A failure leaves the backup as usable as it was.
pub fn bring_up_to_date(db: &Db, location: &Location) -> Result<(), Box<dyn Error>> {
    let database = Backup::open(location)?.database();
    if seriatim_kv::backup::database_id(db).is_ok_and(|id| id != database) {
        return Err(another_database(location, database));
    }
    let settings = Settings::of(location);
    let claimant = Claimant::new(&settings, false);
    let broken = unless_displaced(|| match take_turn(db, database, &settings, &claimant, &|| false)? {
        Turn::Own(mut appender) => appender.catch_up(&|| false),
        Turn::Done(_) => Ok(None),
    })?;
    match broken {
        None => Ok(()),
        Some(reason) => Err(format!(
            "the later commits cannot be added to the backup in {location}, because {}: once all stores are intact, \
             take a new copy with `seriatim tables backup`",
            reason.explain()
        )
        .into()),
    }
}

/// Repeats work on a backup while the work is displaced by another writer.
fn unless_displaced<T>(mut work: impl FnMut() -> Result<T, Box<dyn Error>>) -> Result<T, Box<dyn Error>> {
    for _ in 0..DISPLACEMENTS_MAX {
        match work() {
            Err(error) if error.is::<Locked>() => {}
            done => return done,
        }
    }
    work()
}

/// Becomes the writer of the backup, or waits until the present writer has done what `settings` ask for.
fn take_turn(
    db: &Db,
    database: u64,
    settings: &Settings,
    claimant: &Claimant,
    is_stopping: IsStopping<'_>,
) -> Result<Turn, Box<dyn Error>> {
    let (location, tap) = (&settings.location, Tap::new(db, database));
    let locked = || Locked::of(location).to_string().into();
    let mut claimant = claimant.clone();
    let mut goal: Option<Goal> = None;
    let mut last_step = None;
    let mut advanced_at = Instant::now();
    loop {
        let head = match Appender::open(db, database, settings, &claimant)? {
            Opened::Own(appender) => return Ok(Turn::Own(appender)),
            // Only a writer that is alive has the lock of a directory.
            Opened::Locked(_) if claimant.stays && !location.is_bucket() => return Err(locked()),
            Opened::Locked(head) => head.ok_or_else(locked)?,
        };
        let catalog = &head.catalog;
        let has_stepped = last_step.replace(head.step).is_some_and(|last| last != head.step);
        let is_first_copy = catalog.restorable().next().is_none();
        if (claimant.stays || is_first_copy) && (has_stepped || !location.is_bucket()) {
            return Err(locked());
        }
        match &goal {
            // A later term may not continue the step.
            Some(goal) if goal.is_reached_by(catalog) && head.later_claim.is_none() => {
                return Ok(Turn::Done(Box::new(head.catalog)));
            }
            Some(_) if !has_stepped => {}
            Some(goal) => {
                // Idle rounds do not bring a copy nearer, and neither do the rounds of a backup that cannot heal.
                if catalog.copying.is_some() || (catalog.is_whole() && catalog.copies_asked >= goal.copy_request) {
                    advanced_at = Instant::now();
                }
                // The step may have served an earlier request.
                Request::Round.ask(&tap, catalog)?;
            }
            None => {
                let copy_request = if settings.wants_copy { Request::Copy.ask(&tap, catalog)? } else { 0 };
                goal = Some(Goal { time_ms: tap.now_ms()?, position: tap.end()?, copy_request });
                Request::Round.ask(&tap, catalog)?;
            }
        }
        if advanced_at.elapsed() > OTHER_WRITER_WAIT {
            if !location.is_bucket() {
                let why =
                    format!("another process is writing the backup in {location}, and gets no further: see its log");
                return Err(why.into());
            }
            claimant.displaces = Some(head.step);
            continue;
        }
        if is_stopping() {
            return Err(Interrupted.into());
        }
        thread::sleep(if location.is_bucket() { LOOK_AT_BUCKET_EVERY } else { LOOK_AT_DIRECTORY_EVERY });
    }
}

/// Brings a backup up to date, with a new copy if one is due.
pub fn run(
    db: &Db,
    settings: &Settings,
    is_stopping: IsStopping<'_>,
    observer: &mut dyn Observer,
) -> Result<Report, Box<dyn Error>> {
    let database = identify(db, &settings.location)?;
    let claimant = Claimant::new(settings, false);
    unless_displaced(|| match take_turn(db, database, settings, &claimant, is_stopping)? {
        Turn::Own(mut appender) => {
            let updated = update(db, &mut appender, is_stopping, observer);
            let is_first_run = match &updated {
                Ok(report) => report.copy.is_some_and(|copy| copy.reason == Reason::First),
                Err(error) => !error.is::<Locked>() && appender.writer.catalog.restorable().next().is_none(),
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
            let newest = catalog.stretches.last().and_then(|last| last.copies.last()).filter(|_| settings.wants_copy);
            let copy = newest.map(|copy| Copied {
                reason: Reason::Asked,
                rows: copy.blocks.records,
                bytes: copy.blocks.bytes,
            });
            let report = Report::of(&settings.location, database, Some(&catalog));
            Ok(Report { kept_by_another_process: true, copy, ..report })
        }
    })
}

/// As [`run`], but this process has to become the writer, and stays so with the returned appender.
pub fn run_and_stay(
    db: &Db,
    settings: &Settings,
    is_stopping: IsStopping<'_>,
    observer: &mut dyn Observer,
) -> Result<(Report, Appender), Box<dyn Error>> {
    let database = identify(db, &settings.location)?;
    let claimant = Claimant::new(settings, true);
    unless_displaced(|| match take_turn(db, database, settings, &claimant, is_stopping)? {
        Turn::Own(mut appender) => Ok((update(db, &mut appender, is_stopping, observer)?, *appender)),
        Turn::Done(_) => Err(Locked::of(&settings.location).to_string().into()),
    })
}

fn update(
    db: &Db,
    appender: &mut Appender,
    is_stopping: IsStopping<'_>,
    observer: &mut dyn Observer,
) -> Result<Report, Box<dyn Error>> {
    let broken = appender.catch_up_showing(is_stopping, observer)?;
    if is_stopping() {
        return Err(Interrupted.into());
    }
    let reason = broken.or_else(|| appender.copy_due()).or(appender.settings.wants_copy.then_some(Reason::Asked));
    let mut copying = Copying { db, is_stopping, observer };
    let copy = reason.map(|reason| copying.take(appender, reason)).transpose()?;
    if !appender.claimant.stays {
        appender.sweeper.remove(&appender.writer, || !is_stopping())?;
    }
    // The operator has said so for this once.
    appender.settings.takes_over = false;
    let report = Report::of(&appender.writer.location, appender.database, Some(&appender.writer.catalog));
    Ok(Report { copy, entries: appender.entries, pruned_bytes: appender.pruned_bytes, ..report })
}

/// Says what [`run`] would do. It takes no lock, and writes neither to the location nor to the sequencer.
pub fn plan(db: &Db, settings: &Settings, observer: &mut dyn Observer) -> Result<Report, Box<dyn Error>> {
    let location = &settings.location;
    let database = identify(db, location)?;
    let tap = Tap::new(db, database);
    let catalog = Head::load(location)?.map(|head| head.catalog);
    let mut report = Report { dry_run: true, ..Report::of(location, database, catalog.as_ref()) };
    let Some(mut catalog) = catalog.filter(|catalog| catalog.restorable().next().is_some()) else {
        return Ok(Report { copy_due: Some(Reason::First), ..report });
    };
    ownership::check(&tap, database, (location, &catalog), settings.takes_over)?;
    catalog.damage.extend(Backup::open(location)?.inspect(false, observer)?.1);
    let stretch = catalog.restorable().next_back().expect("it was checked above");
    let (end_ms, now_ms) = (stretch.end.at_ms, SystemClock::default().wall_ms());
    report.copy_due = match next_after(&tap, stretch.position(stretch.end.commit), 0)? {
        Next::Break(reason) => Some(reason),
        Next::Page(_) if ownership::has_diverged(&tap, stretch)? => Some(Reason::Branch),
        Next::Page(_) if stretch.lacks_file(&catalog.damage) => Some(Reason::Damage),
        Next::Page(_) => {
            retention::copy_due(stretch, settings.keep, now_ms).or(settings.wants_copy.then_some(Reason::Asked))
        }
    };
    if let Some(keep) = settings.keep {
        catalog.pauses.note(end_ms, now_ms, false);
        let oldest_ms = catalog.pauses.time_before(keep.ms, now_ms);
        report.pruned_bytes = retention::prune(&mut catalog, oldest_ms).iter().map(|blocks| blocks.bytes).sum();
    }
    Ok(report)
}
