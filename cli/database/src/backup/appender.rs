//! Appends the feed's entries to the last stretch of a backup, and prunes the backup.
//!
//! A round reads the sequencer's clock, and then the feed up to its end. The backup is then complete up to that time,
//! even if nothing was committed. The round saves the catalog, and only afterwards tells the sequencer how far the
//! backup has come. So the sequencer never drops an entry that a crash could take from the backup.
//!
//! After a failure of the sequencer, a round can be repeated. After any other failure the appender must be dropped.

use std::error::Error;
use std::path::Path;
use std::time::{Duration, Instant};

use seriatim_core::StoreName;
use seriatim_core::feed::{FeedError, FeedPage, FeedPiece, FeedPosition};
use seriatim_kv::Db;
use seriatim_kv::backup::{Tap, database_id};
use seriatim_kv::logged::Pieces;

use super::blocks::BlockWriter;
use super::catalog::{Catalog, ENTRIES_PREFIX, EntriesFile, Point, Stretch, is_backup};
use super::retention::{self, Age, Reason};
use super::writer::Writer;
use crate::lead::Lead;
use crate::progress::Progress;

/// How often a long round saves its progress, and how often a follower begins a round.
pub const SYNC_EVERY: Duration = Duration::from_secs(1);
/// If the sequencer's clock is further behind the end of the backup than this, the backup begins a new stretch.
const CLOCK_BEHIND_MS_MAX: u64 = 10_000;
/// How often a round measures the [`Lead`], which takes an empty transaction.
const LEAD_EVERY: Duration = Duration::from_secs(60);

/// Tells whether the work is to end.
pub type IsStopping<'a> = &'a dyn Fn() -> bool;

/// The writer of a backup, with its access to the feed.
pub struct Appender {
    pub writer: Writer,
    pub tap: Tap,
    keep: Option<Age>,
    /// The last file of entries, if further entries may go into it.
    open_file: Option<BlockWriter>,
    /// The start of the newest copy, finished or not. Later entries begin a new file, so that the earlier ones can be
    /// pruned with the older copy.
    copied_commit: u64,
    /// Whether the last round found the end of the backup in the future, as after a start with a corrected clock.
    is_clock_behind: bool,
    /// When this appender has last measured the [`Lead`] for the last stretch.
    lead_measured_at: Option<Instant>,
    /// The entries that this appender has added, and the bytes that it has pruned.
    pub entries: u64,
    pub pruned_bytes: u64,
}

/// Finds the ID of the database that a backup is to be kept of, and refuses the backup of another database.
///
/// If the stores cannot tell the ID, that of an existing backup is used. The sequencer refuses an ID that it lacks.
pub fn identify(db: &Db, directory: &Path) -> Result<u64, Box<dyn Error>> {
    let catalog = is_backup(directory).then(|| Catalog::read(directory)).transpose()?;
    let backed_up = catalog.filter(|catalog| catalog.restorable().next().is_some()).map(|catalog| catalog.database);
    match (database_id(db), backed_up) {
        (Ok(database), Some(backed_up)) if database != backed_up => Err(another_database(directory, backed_up)),
        (Ok(database), _) => Ok(database),
        (Err(seriatim_kv::Error::NotLogged { .. }), _) => {
            let why = "only a logged database has the feed that such a backup needs: convert a direct database with \
                       `seriatim tables convert`, or take the older kind of backup with \
                       `seriatim tables backup --stores FILE --to DIR`";
            Err(why.into())
        }
        (Err(error), None) => Err(error.into()),
        (Err(error), Some(backed_up)) => match Tap::new(db, backed_up).end() {
            Ok(_) => Ok(backed_up),
            Err(_) => Err(error.into()),
        },
    }
}

pub fn another_database(directory: &Path, backed_up: u64) -> Box<dyn Error> {
    format!(
        "{0} has the backup of another database, {backed_up:016x}. If that database's data directory is lost, stop the \
         server, and get the rows back with `seriatim tables restore {0} --to DIR`. If this database is meant to be a \
         new or a restored one, keep the old backup: move that directory away, or choose a new one",
        directory.display()
    )
    .into()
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

impl Appender {
    /// Locks the backup of the database that [`identify`] has found, and clears away what a killed writer has left.
    pub fn open(db: &Db, database: u64, directory: &Path, keep: Option<Age>) -> Result<Appender, Box<dyn Error>> {
        let tap = Tap::new(db, database);
        tap.end()?;
        let mut writer = Writer::open(directory)?;
        let catalog = &mut writer.catalog;
        if catalog.database != database && catalog.restorable().next().is_some() {
            return Err(another_database(directory, catalog.database));
        }
        if catalog.is_copying {
            catalog.is_copying = false;
            catalog.stretches.retain(|stretch| !stretch.copies.is_empty());
            writer.save()?;
            writer.remove_unlisted()?;
        }
        writer.catalog.database = database;
        let stretch = writer.catalog.stretches.last();
        let copied_commit = stretch.and_then(|stretch| stretch.copies.last()).map_or(0, |copy| copy.start_commit);
        let last_file = stretch.and_then(|stretch| stretch.entries.last());
        let open_file = match last_file.filter(|file| file.is_whole(directory)) {
            Some(file) => Some(writer.append_to(&file.name(), file.blocks)?),
            None => None,
        };
        Ok(Appender {
            writer,
            tap,
            keep,
            open_file,
            copied_commit,
            is_clock_behind: false,
            lead_measured_at: None,
            entries: 0,
            pruned_bytes: 0,
        })
    }

    pub fn stretch_mut(&mut self) -> &mut Stretch {
        self.writer.catalog.stretches.last_mut().expect("a stretch was begun")
    }

    /// The position up to which the backup has the feed.
    fn end(&self) -> Option<FeedPosition> {
        self.writer.catalog.stretches.last().map(|stretch| stretch.position(stretch.end.commit))
    }

    /// Whether the feed has an entry that the backup lacks, or cannot go on. Unlike a round, this writes nothing anywhere.
    pub fn is_behind(&self) -> Result<bool, seriatim_kv::Error> {
        let Some(end) = self.end() else { return Ok(true) };
        Ok(!matches!(next_after(&self.tap, end, 0)?, Next::Page(page) if page.last <= end.csn))
    }

    /// Notes that a copy has started after this commit. With `new_stretch`, the later entries go into that stretch.
    pub fn begin_copy(&mut self, commit: u64, new_stretch: Option<Stretch>) -> Result<(), String> {
        if let Some(stretch) = new_stretch {
            self.close_file()?;
            self.writer.catalog.stretches.push(stretch);
            self.lead_measured_at = None;
        }
        self.copied_commit = commit;
        self.writer.catalog.is_copying = true;
        Ok(())
    }

    /// Makes one round. Returns why the feed cannot continue the backup, if it cannot.
    pub fn catch_up(&mut self, is_stopping: IsStopping<'_>) -> Result<Option<Reason>, Box<dyn Error>> {
        self.catch_up_showing(is_stopping, None)
    }

    /// As [`Appender::catch_up`], with a progress line.
    pub fn catch_up_showing(
        &mut self,
        is_stopping: IsStopping<'_>,
        mut progress: Option<&mut Progress>,
    ) -> Result<Option<Reason>, Box<dyn Error>> {
        let Some(mut position) = self.end() else { return Ok(Some(Reason::First)) };
        let is_lead_due = self.lead_measured_at.is_none_or(|measured| measured.elapsed() >= LEAD_EVERY);
        // The pointer is taken before the time, so that a pause between the two cannot pass for a lead.
        let mut pointer = if is_lead_due { self.tap.new_pointer() } else { None };
        let now_ms = self.tap.now_ms()?;
        let date_lead = Lead::over_this_machine(now_ms);
        let goal = self.tap.end()?;
        self.is_clock_behind = self.stretch_mut().end.at_ms > now_ms + CLOCK_BEHIND_MS_MAX;
        // Pruning comes first, because it may make room on a full disk.
        self.prune(now_ms)?;
        let mut pieces = Pieces::default();
        let mut saved_at = Instant::now();
        loop {
            let mut page = match next_after(&self.tap, position, pieces.skip())? {
                Next::Page(page) => page,
                Next::Break(reason) => {
                    self.save()?;
                    return Ok(Some(reason));
                }
            };
            // A stretch that ends in the future has the dates of the wrong clock, with which its pointers agree.
            if let Some(pointer) = pointer.take().filter(|_| !self.is_clock_behind) {
                self.stretch_mut().leads.note(now_ms, Lead::between(pointer, now_ms));
                self.stretch_mut().date_leads.note(now_ms, date_lead);
                self.lead_measured_at = Some(Instant::now());
            }
            self.correct_future_dates(&mut page.pieces, now_ms)?;
            for piece in page.pieces {
                if let Some(entry) = pieces.push(piece)? {
                    self.append(&entry)?;
                }
            }
            position.csn = position.csn.max(page.complete_to);
            let stretch = self.stretch_mut();
            stretch.end.commit = stretch.end.commit.max(position.csn.0);
            if position.csn >= goal.csn {
                stretch.end.at_ms = stretch.end.at_ms.max(now_ms);
                break;
            }
            if is_stopping() {
                break;
            }
            if saved_at.elapsed() >= SYNC_EVERY {
                self.save_and_report()?;
                saved_at = Instant::now();
                if let Some(progress) = &mut progress {
                    progress.draw(&format!("appending the feed: at commit {} of {}", position.csn.0, goal.csn.0));
                }
            }
        }
        self.save_and_report()?;
        Ok(None)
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

    fn append(&mut self, entry: &FeedPiece) -> Result<(), String> {
        let point = Point { commit: entry.csn.0, at_ms: entry.at_ms };
        let copied_commit = self.copied_commit;
        let is_before_copy = |file: &EntriesFile| file.first.commit <= copied_commit;
        if point.commit > copied_commit && self.stretch_mut().entries.last().is_some_and(is_before_copy) {
            self.close_file()?;
        }
        if self.open_file.is_none() {
            let (file, blocks) = self.writer.create(ENTRIES_PREFIX)?;
            self.open_file = Some(file);
            self.stretch_mut().entries.push(EntriesFile { blocks, first: point, last: point });
        }
        self.open_file.as_mut().expect("it was opened above").put_entry(entry)?;
        self.entries += 1;
        let stretch = self.stretch_mut();
        stretch.entries.last_mut().expect("the open file is listed").last = point;
        // The next entry may have the same time.
        stretch.end = Point { commit: point.commit, at_ms: stretch.end.at_ms.max(point.at_ms.saturating_sub(1)) };
        Ok(())
    }

    fn sync_file(&mut self) -> Result<(), String> {
        if let Some(file) = &mut self.open_file {
            let blocks = file.sync()?;
            self.stretch_mut().entries.last_mut().expect("the open file is listed").blocks = blocks;
        }
        Ok(())
    }

    fn close_file(&mut self) -> Result<(), String> {
        self.sync_file()?;
        self.open_file = None;
        Ok(())
    }

    /// Makes the appended entries and the catalog durable.
    pub fn save(&mut self) -> Result<(), String> {
        self.sync_file()?;
        self.writer.save()
    }

    /// Saves the backup, and then tells the sequencer how far it reaches.
    pub fn save_and_report(&mut self) -> Result<(), Box<dyn Error>> {
        self.save()?;
        let stretch = self.writer.catalog.stretches.last().expect("a stretch was begun");
        self.acknowledge(stretch.position(stretch.end.commit))?;
        // While the last moment cannot be restored, the backup must not keep the alarm about its age away.
        if !stretch.copies.is_empty() && !stretch.lacks_file(self.writer.directory()) {
            self.tap.report(stretch.end.at_ms)?;
        }
        Ok(())
    }

    /// Has the sequencer keep the entries after a position for this backup.
    pub fn acknowledge(&self, position: FeedPosition) -> Result<(), Box<dyn Error>> {
        Ok(self.tap.acknowledge(&StoreName::new(&self.writer.catalog.holder)?, position)?)
    }

    /// Removes the files that no moment within the age needs. It does nothing during a copy, whose file is not
    /// listed yet.
    pub fn prune(&mut self, now_ms: u64) -> Result<(), String> {
        let Some(keep) = self.keep.filter(|_| !self.writer.catalog.is_copying) else { return Ok(()) };
        self.sync_file()?;
        let mut pruned = self.writer.catalog.clone();
        retention::prune(&mut pruned, keep, now_ms, |stretch, copy| stretch.has_whole(copy, self.writer.directory()));
        if pruned == self.writer.catalog {
            return Ok(());
        }
        self.pruned_bytes += self.writer.catalog.bytes() - pruned.bytes();
        self.writer.catalog = pruned;
        if self.stretch_mut().entries.is_empty() {
            self.open_file = None;
        }
        self.writer.save()?;
        self.writer.remove_unlisted()
    }

    /// Why the backup needs a new copy, after a round that the feed has continued.
    pub fn copy_due(&self) -> Option<Reason> {
        let stretch = self.writer.catalog.stretches.last()?;
        if self.is_clock_behind {
            // Finding a moment by its time, and pruning by age, rely on times that rise within a stretch.
            return Some(Reason::Clock);
        }
        if stretch.lacks_file(self.writer.directory()) {
            return Some(Reason::Damage);
        }
        retention::copy_due(stretch, self.keep, stretch.end.at_ms)
    }
}
