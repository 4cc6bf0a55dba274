//! Appends the feed's entries to the last stretch of a backup, and prunes the backup.
//!
//! A round reads the feed's holders and the sequencer's clock, and then the feed up to its end. The backup is then
//! complete up to that time, even if nothing was committed. The round makes a step, and only afterwards tells the
//! sequencer how far the backup has come. So the sequencer never drops an entry that a crash could take from the backup.
//!
//! After a failure of the sequencer, a round can be repeated. After any other failure the appender must be dropped.

use std::error::Error;
use std::sync::Arc;
use std::time::{Duration, Instant};

use seriatim_core::StoreName;
use seriatim_core::feed::{FeedError, FeedPage, FeedPiece, FeedPosition};
use seriatim_kv::Db;
use seriatim_kv::backup::{Tap, database_id};
use seriatim_kv::replication::Pieces;

use crate::catalog::{Blocks, Cause, Stretch};
use crate::head::Head;
use crate::health::Health;
use crate::holders::Holders;
use crate::lead::Lead;
use crate::location::{Location, LocationError};
use crate::names::{FileName, StepId};
use crate::observer::{Observer, Unwatched};
use crate::ownership;
use crate::retention::{self, Reason};
use crate::settings::Settings;
use crate::sweep::Sweeper;
use crate::writer::Writer;

/// A long round makes a step at least this often, which shows other writers that this one is alive.
const STEP_EVERY: Duration = Duration::from_secs(1);
/// If the sequencer's clock is further behind the end of the backup than this, the backup begins a new stretch.
const CLOCK_BEHIND_MS_MAX: u64 = 10_000;
/// How often a round measures the [`Lead`], which takes an empty transaction.
const LEAD_EVERY: Duration = Duration::from_secs(60);
/// How often the holders go among the entries although none has moved. A restore reads the entries from there on.
const SAME_HOLDERS_EVERY: Duration = Duration::from_secs(60);

/// Tells whether the work is to end.
pub type IsStopping<'a> = &'a dyn Fn() -> bool;

/// A process that wants to write a backup.
#[derive(Clone)]
pub struct Claimant {
    /// A random number, by which the process recognises its own steps.
    pub id: u64,
    /// Whether the process keeps the backup up to date until it is stopped.
    pub stays: bool,
    /// If this is the backup's last step, its writer counts as dead, and so does the writer of a later claim.
    pub displaces: Option<StepId>,
    /// Whether another writer has displaced the process. In a directory, that shows a lock that keeps nobody out.
    pub was_displaced: bool,
    pub health: Arc<Health>,
}

/// The result of [`Appender::open`].
pub enum Opened {
    Own(Box<Appender>),
    /// Another process writes the backup of the same database. `None` before that process's first step.
    Locked(Option<Box<Head>>),
}

/// The writer of a backup, with its access to the feed.
pub struct Appender {
    pub writer: Writer,
    pub sweeper: Sweeper,
    pub tap: Tap,
    pub database: u64,
    pub settings: Settings,
    pub claimant: Claimant,
    /// Why the feed must not continue the last stretch, although the feed may have its end.
    must_end: Option<Reason>,
    /// The start of the newest copy, finished or not. Later entries begin a new file, so that the earlier ones can be
    /// pruned with the older copy.
    copied_commit: u64,
    /// Whether the last round found the end of the backup in the future, as after a start with a corrected clock.
    is_clock_behind: bool,
    /// The sequencer's time in the last round, and when it was read.
    last_time: Option<(u64, Instant)>,
    /// When this appender has last measured the [`Lead`] for the last stretch.
    lead_measured_at: Option<Instant>,
    /// The holders that this appender has last put among the entries, and when.
    written_holders: Option<(Holders, Instant)>,
    /// The entries that this appender has added, and the bytes that it has pruned.
    pub entries: u64,
    pub pruned_bytes: u64,
}

/// Finds the ID of the database that a backup is to be kept of.
///
/// If the stores cannot tell the ID, that of an existing backup is used. The sequencer refuses an ID that it lacks.
pub fn identify(db: &Db, location: &Location) -> Result<u64, Box<dyn Error>> {
    match database_id(db) {
        Ok(database) => Ok(database),
        Err(error @ seriatim_kv::Error::NoDatabase { .. }) => Err(error.into()),
        Err(error) => {
            let head = Head::load(location)?;
            let backed_up = head.and_then(|head| Some(head.catalog.restorable().next_back()?.origin.database));
            Ok(backed_up.filter(|database| Tap::new(db, *database).end().is_ok()).ok_or(error)?)
        }
    }
}

/// What the feed has after the end of a backup.
pub enum Next {
    Page(FeedPage),
    /// The feed cannot go on from there, so the backup needs a new copy.
    Break(Reason),
}

/// Asks for the entries after a position, without the first `skip` pieces.
pub fn next_after(tap: &Tap, position: FeedPosition, skip: u32) -> Result<Next, seriatim_kv::Error> {
    match tap.page(position, skip) {
        Ok(page) if page.timeline == position.timeline => Ok(Next::Page(page)),
        Ok(_) => Ok(Next::Break(Reason::Branch)),
        Err(seriatim_kv::Error::Feed(refusal)) => match refusal {
            FeedError::BeforeTail { start } if start.timeline == position.timeline => Ok(Next::Break(Reason::Gap)),
            FeedError::BeforeTail { .. }
            | FeedError::Forked { .. }
            | FeedError::Ahead { .. }
            | FeedError::UnknownTimeline(_) => Ok(Next::Break(Reason::Branch)),
            refusal => Err(refusal.into()),
        },
        Err(error) => Err(error),
    }
}

impl Claimant {
    pub fn new(settings: &Settings, stays: bool) -> Claimant {
        let health = Arc::new(Health::new(settings.lag_max));
        Claimant { id: fastrand::u64(..), stays, displaces: None, was_displaced: false, health }
    }

    /// Whether a bucket's writer has to be left alone. A database that takes the backup over does not wait for the
    /// writer of the database that it replaces.
    fn yields_to(&self, head: &Head, database: u64, end: FeedPosition) -> bool {
        let is_of_same_feed = |last: &Stretch| last.origin.database == database && last.timeline == end.timeline.0;
        let is_first_copy = head.catalog.restorable().next().is_none();
        let has_other_writer = match head.later_claim {
            Some(term) => !term.is_of(self.id),
            None => head.writer.is_some_and(|writer| writer != self.id),
        };
        has_other_writer
            && self.displaces != Some(head.step)
            && (is_first_copy || head.catalog.stretches.last().is_some_and(is_of_same_feed))
    }
}

impl Appender {
    /// Becomes the writer of the backup of the database that [`identify`] has found, if that database may write there.
    pub fn open(db: &Db, database: u64, settings: &Settings, claimant: &Claimant) -> Result<Opened, Box<dyn Error>> {
        let (location, tap) = (&settings.location, Tap::new(db, database));
        let end = tap.end()?;
        let head = Head::load(location)?;
        if let Some(head) = &head {
            ownership::check(&tap, database, (location, &head.catalog), settings.takes_over)?;
        }
        let lacks_lock = location.is_bucket() || claimant.was_displaced;
        if lacks_lock && head.as_ref().is_some_and(|head| claimant.yields_to(head, database, end)) {
            return Ok(Opened::Locked(head.map(Box::new)));
        }
        let checked_step = head.as_ref().map(|head| head.step);
        let unreadable = head.map(|head| head.unreadable).unwrap_or_default();
        let Some(writer) = Writer::open(location, checked_step, Some(Tap::new(db, database)), claimant.id)? else {
            return Ok(Opened::Locked(Head::load(location)?.map(Box::new)));
        };
        if Some(writer.step()) != checked_step {
            ownership::check(&tap, database, (location, &writer.catalog), settings.takes_over)?;
        }
        let mut appender = Appender {
            writer,
            sweeper: Sweeper::default(),
            tap,
            database,
            settings: settings.clone(),
            claimant: claimant.clone(),
            must_end: None,
            copied_commit: 0,
            is_clock_behind: false,
            last_time: None,
            lead_measured_at: None,
            written_holders: None,
            entries: 0,
            pruned_bytes: 0,
        };
        appender.take_up_catalog()?;
        appender.note_damage(unreadable);
        // A process that stays lists a bucket between its rounds.
        if !(claimant.stays && location.is_bucket()) {
            appender.check_files()?;
        }
        // The remains of a killed writer may have filled the disk. A file that cannot be removed is reported later, and
        // must not keep the entries from being appended.
        let _ = appender.sweeper.remove(&appender.writer, || true);
        Ok(Opened::Own(Box::new(appender)))
    }

    /// Gives up the copy of a killed writer, and finds out whether the feed can continue the last stretch.
    fn take_up_catalog(&mut self) -> Result<(), Box<dyn Error>> {
        self.writer.id = self.claimant.stays.then_some(self.claimant.id);
        self.writer.catalog.copying = None;
        if self.writer.catalog.stretches.last().is_some_and(|last| last.copies.is_empty()) {
            let unfinished = self.writer.remove_last_stretch();
            if unfinished.cause == Cause::Branch {
                // The empty stretch still shows whose the backup is.
                self.writer.catalog.stretches.push(Stretch { entries: vec![], ..unfinished });
            }
        }
        let Some(last) = self.writer.catalog.stretches.last() else { return Ok(()) };
        self.copied_commit = last.copies.last().map_or(0, |copy| copy.start_commit);
        let must_branch = last.copies.is_empty()
            || last.origin.database != self.database
            || ownership::has_diverged(&self.tap, last)?;
        self.must_end = must_branch.then_some(Reason::Branch);
        if !must_branch && self.tap.end()?.timeline.0 == last.timeline {
            // Format 2 did not record the ID.
            self.writer.stretch_mut().origin.set_served_id(Some(self.tap.served_id()));
        }
        Ok(())
    }

    /// Notices the files that are missing or too short, and damage to the catalog.
    fn check_files(&mut self) -> Result<(), Box<dyn Error>> {
        let lacking = self.sweeper.list_all(&self.writer)?;
        self.note_damage(lacking.iter().map(FileName::to_string));
        self.check_head()
    }

    /// Notices damage to the files from which a reader finds the present state.
    pub fn check_head(&mut self) -> Result<(), Box<dyn Error>> {
        let mut damaged = Vec::new();
        for file in self.writer.head_files() {
            if !Head::is_intact(&self.writer.location, file)? {
                damaged.push(file.to_string());
            }
        }
        self.note_damage(damaged);
        Ok(())
    }

    /// Notes damaged files for the next step. That step mends the catalog, and other damage may call for a new copy.
    pub fn note_damage(&mut self, names: impl IntoIterator<Item = String>) {
        for name in names {
            let is_listed = self.writer.catalog.lists(&name);
            let is_of_head = self.writer.may_have_in_head(&name);
            if self.writer.catalog.damage.contains_key(&name) || !(is_listed || is_of_head) {
                continue;
            }
            let location = &self.writer.location;
            tracing::warn!(
                "the file {name} of the backup in {location} is damaged or missing: check that disk or bucket. The \
                 coming moments will not need the file; `seriatim tables backups {location} --verify` shows which do"
            );
            self.claimant.health.note_damage();
            self.writer.forget_saved_catalog();
            if is_listed {
                self.writer.catalog.damage.insert(name, None);
            }
        }
    }

    /// The position up to which the backup has the feed.
    fn end(&self) -> Option<FeedPosition> {
        self.writer.catalog.stretches.last().map(|stretch| stretch.position(stretch.end.commit))
    }

    /// Whether a round would add more than the time. Unlike a round, this call writes nothing anywhere.
    pub fn is_behind(&self) -> Result<bool, seriatim_kv::Error> {
        let Some(last) = self.writer.catalog.stretches.last().filter(|_| self.must_end.is_none()) else {
            return Ok(true);
        };
        let feed = self.tap.info()?;
        let has_same_holders = last.holders.as_ref().is_some_and(|known| known.places == Holders::of(&feed).places);
        let has_same_entries = feed.timeline.0 == last.timeline && feed.last.0 <= last.end.commit;
        Ok(!(has_same_holders && has_same_entries && self.writer.has_saved_catalog()))
    }

    /// Notes that a copy has started after this commit. With `new_stretch`, the later entries go into that stretch.
    pub fn begin_copy(&mut self, commit: u64, new_stretch: Option<Stretch>) -> Result<(), Box<dyn Error>> {
        if let Some(stretch) = new_stretch {
            self.writer.close_file()?;
            let catalog = &mut self.writer.catalog;
            catalog.replaced.extend(catalog.stretches.iter().map(|earlier| earlier.origin.database));
            catalog.replaced.retain(|database| *database != self.database);
            catalog.replaced.sort_unstable();
            catalog.replaced.dedup();
            catalog.stretches.retain(|earlier| !earlier.copies.is_empty());
            catalog.stretches.push(stretch);
            self.must_end = None;
            self.lead_measured_at = None;
        }
        self.copied_commit = commit;
        self.writer.id = Some(self.claimant.id);
        Ok(())
    }

    /// Makes one round. Returns why the feed cannot continue the backup, if it cannot.
    pub fn catch_up(&mut self, is_stopping: IsStopping<'_>) -> Result<Option<Reason>, Box<dyn Error>> {
        self.catch_up_showing(is_stopping, &mut Unwatched)
    }

    /// As [`Appender::catch_up`], and tells an observer how far it is.
    pub fn catch_up_showing(
        &mut self,
        is_stopping: IsStopping<'_>,
        observer: &mut dyn Observer,
    ) -> Result<Option<Reason>, Box<dyn Error>> {
        let Some(mut position) = self.end() else { return Ok(Some(Reason::First)) };
        let began = Instant::now();
        let holders = Holders::of(&self.tap.info()?);
        let is_lead_due = self.lead_measured_at.is_none_or(|measured| measured.elapsed() >= LEAD_EVERY);
        // The pointer is taken before the time, so that a pause between the two cannot pass for a lead.
        let mut pointer = if is_lead_due { self.tap.new_pointer() } else { None };
        let now_ms = self.read_clock()?;
        if self.must_end.is_some() {
            // The new copy may need the space.
            self.prune(now_ms)?;
            return Ok(self.must_end);
        }
        if !is_lead_due && self.lead_measured_at.is_none() {
            // The clock has jumped. With the lead from before the jump, a restore would make values expire early.
            return self.catch_up_showing(is_stopping, observer);
        }
        let date_lead = Lead::over_this_machine(now_ms);
        let goal = self.tap.end()?;
        let mut earlier_holders = self.holders_to_write();
        let mut pieces = Pieces::default();
        let mut saved_at = Instant::now();
        let mut has_page = false;
        while !(has_page && (position.csn >= goal.csn || is_stopping())) {
            let mut page = match next_after(&self.tap, position, pieces.skip())? {
                Next::Page(page) => page,
                Next::Break(reason) => return self.end_stretch(reason, now_ms, has_page).map(Some),
            };
            // Pruning comes before the entries, because it may free space on a full disk.
            if !std::mem::replace(&mut has_page, true) {
                self.prune(now_ms)?;
            }
            // A stretch that ends in the future has the dates of the wrong clock, with which its pointers agree.
            if let Some(pointer) = pointer.take().filter(|_| !self.is_clock_behind) {
                self.writer.stretch_mut().leads.note(now_ms, Lead::between(pointer, now_ms));
                self.writer.stretch_mut().date_leads.note(now_ms, date_lead);
                self.lead_measured_at = Some(Instant::now());
            }
            self.correct_future_dates(&mut page.pieces, now_ms)?;
            for piece in page.pieces {
                if let Some(entry) = pieces.push(piece)? {
                    self.append(earlier_holders.take(), &entry)?;
                }
            }
            position.csn = position.csn.max(page.complete_to);
            let end = &mut self.writer.stretch_mut().end;
            end.commit = end.commit.max(position.csn.0);
            if position.csn < goal.csn && (self.writer.is_full() || saved_at.elapsed() >= STEP_EVERY) {
                self.save_and_report()?;
                saved_at = Instant::now();
                observer.commits("appending the feed", position.csn.0, goal.csn.0);
            }
        }
        if position.csn < goal.csn {
            return self.save_and_report().map(|()| None);
        }
        let stretch = self.writer.stretch_mut();
        stretch.end.at_ms = stretch.end.at_ms.max(now_ms);
        stretch.holders = Some(holders);
        self.save_and_report()?;
        self.claimant.health.note_appended(began, self.writer.catalog.is_whole());
        Ok(None)
    }

    /// Reads the sequencer's clock, and notes by how much it differs from what the backup has seen.
    fn read_clock(&mut self) -> Result<u64, seriatim_kv::Error> {
        let now_ms = self.tap.now_ms()?;
        let end_ms = self.writer.stretch_mut().end.at_ms;
        let watched = self.last_time.replace((now_ms, Instant::now()));
        let expected_ms = watched.map_or(end_ms, |(ms, at)| ms + at.elapsed().as_millis() as u64);
        self.writer.catalog.pauses.note(expected_ms, now_ms, self.claimant.stays);
        if now_ms.abs_diff(expected_ms) > CLOCK_BEHIND_MS_MAX {
            self.lead_measured_at = None;
        }
        // When a slow clock is corrected, this stretch passes over times that an earlier stretch really has.
        let skipped = expected_ms + CLOCK_BEHIND_MS_MAX..=now_ms + CLOCK_BEHIND_MS_MAX;
        let mut earlier = self.writer.catalog.stretches.iter().rev().skip(1);
        if now_ms > *skipped.start() && earlier.any(|stretch| skipped.contains(&stretch.end.at_ms)) {
            self.writer.stretch_mut().skipped_times.push((expected_ms + 1, now_ms - 1));
        }
        self.is_clock_behind = end_ms > now_ms + CLOCK_BEHIND_MS_MAX;
        Ok(now_ms)
    }

    #[cfg(test)]
    pub(super) fn pretend_clock_jump(&mut self, forward_ms: u64) {
        self.last_time.iter_mut().for_each(|(time_ms, _)| *time_ms -= forward_ms);
    }

    /// Ends a round that the feed has not continued. `has_advanced` says whether the round has had a page before.
    fn end_stretch(&mut self, reason: Reason, now_ms: u64, has_advanced: bool) -> Result<Reason, Box<dyn Error>> {
        // The sequencer may have been exchanged since the backup was opened.
        let backup = (&self.writer.location, &self.writer.catalog);
        ownership::check(&self.tap, self.database, backup, self.settings.takes_over)?;
        if has_advanced {
            self.writer.save()?;
        }
        self.prune(now_ms)?;
        Ok(reason)
    }

    /// The holders of the last round, unless the entries have the same from a recent round.
    fn holders_to_write(&mut self) -> Option<Holders> {
        let holders = self.writer.stretch_mut().holders.clone()?;
        let is_recent =
            |(written, at): &(Holders, Instant)| written.places == holders.places && at.elapsed() < SAME_HOLDERS_EVERY;
        (!self.written_holders.as_ref().is_some_and(is_recent)).then_some(holders)
    }

    /// Gives the present time to fetched pieces that are dated in the future. `round_ms` is the time of the round's start.
    ///
    /// After a run whose clock was ahead, all commits carry that run's last date until the clock has caught up. Each of
    /// them would take the end of the backup into the future again, and so cost a new copy.
    fn correct_future_dates(&self, pieces: &mut [FeedPiece], round_ms: u64) -> Result<(), seriatim_kv::Error> {
        // A stretch that already ends in the future keeps its rising dates, until a new copy ends that stretch.
        if self.is_clock_behind || pieces.iter().all(|piece| piece.at_ms <= round_ms + CLOCK_BEHIND_MS_MAX) {
            return Ok(());
        }
        let now_ms = self.tap.now_ms()?;
        for piece in pieces {
            piece.at_ms = piece.at_ms.min(now_ms);
        }
        Ok(())
    }

    fn append(&mut self, holders: Option<Holders>, entry: &FeedPiece) -> Result<(), Box<dyn Error>> {
        if self.writer.open_since().is_some_and(|first| (first..entry.csn.0).contains(&self.copied_commit)) {
            self.writer.close_file()?;
        }
        self.writer.append(holders.as_ref(), entry);
        if let Some(holders) = holders {
            self.written_holders = Some((holders, Instant::now()));
        }
        self.entries += 1;
        Ok(())
    }

    /// Makes a step, and then tells the sequencer how far the backup reaches.
    pub fn save_and_report(&mut self) -> Result<(), Box<dyn Error>> {
        self.writer.save()?;
        let stretch = self.writer.catalog.stretches.last().expect("a stretch was begun");
        self.acknowledge(stretch.position(stretch.end.commit))?;
        Ok(self.report(stretch.end.at_ms)?)
    }

    /// Tells the sequencer that the backup is complete up to a time.
    pub fn report(&self, complete_ms: u64) -> Result<(), seriatim_kv::Error> {
        // While the last moment cannot be restored, the backup must not keep the alarm about its age away.
        if self.writer.catalog.is_whole() { self.tap.report(complete_ms) } else { Ok(()) }
    }

    /// Has the sequencer keep the entries after a position for this backup.
    pub fn acknowledge(&self, position: FeedPosition) -> Result<(), Box<dyn Error>> {
        Ok(self.tap.acknowledge(&StoreName::new(&self.writer.catalog.holder)?, position)?)
    }

    /// Removes the files that no moment within the age needs. It does nothing during a copy, which is not listed yet.
    pub fn prune(&mut self, now_ms: u64) -> Result<(), Box<dyn Error>> {
        let Some(keep) = self.settings.keep.filter(|_| self.writer.catalog.copying.is_none()) else { return Ok(()) };
        let oldest_ms = self.writer.catalog.pauses.time_before(keep.ms, now_ms);
        if retention::prune(&mut self.writer.catalog.clone(), oldest_ms).is_empty() {
            return Ok(());
        }
        self.writer.end_file_as_it_is();
        let pruned = retention::prune(&mut self.writer.catalog, oldest_ms);
        match self.writer.save() {
            // The new catalog needs space, which only the expired files can give. If the writer dies in between, the
            // catalog lists missing files of expired moments, until the next writer prunes them again.
            Err(error) if LocationError::is_lack_of_space(&*error) => {
                self.sweeper.discard(pruned.iter().flat_map(Blocks::files));
                self.sweeper.remove(&self.writer, || true)?;
                self.writer.save()?;
            }
            saved => saved?,
        }
        self.pruned_bytes += pruned.iter().map(|blocks| blocks.bytes).sum::<u64>();
        self.sweeper.discard(pruned.iter().flat_map(Blocks::files));
        // A bucket does not fill up, and its many requests can wait until the entries are appended.
        self.sweeper.remove(&self.writer, || !self.settings.location.is_bucket())
    }

    /// Why the backup needs a new copy, after a round that the feed has continued.
    pub fn copy_due(&self) -> Option<Reason> {
        let stretch = self.writer.catalog.stretches.last()?;
        if self.is_clock_behind {
            // Finding a moment by its time, and pruning by age, rely on times that rise within a stretch.
            return Some(Reason::Clock);
        }
        if stretch.lacks_file(&self.writer.catalog.damage) {
            return Some(Reason::Damage);
        }
        if stretch.lacks_unprocessed(&self.writer.catalog.damage) {
            return Some(Reason::DamageForReader);
        }
        retention::copy_due(stretch, self.settings.keep, stretch.end.at_ms)
    }
}
