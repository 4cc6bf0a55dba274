//! Takes a new copy of the tables for a backup.
//!
//! The feed is appended as usual while the copy is read. So the backup stays up to date during a long copy, and the
//! sequencer need not keep the entries of all that time. The catalog lists the copy only once it is whole and durable,
//! and the entries reach its end.
//!
//! **Pace.** While others commit, the copy works for a quarter of the time, and leaves the processors and the stores to
//! them. It does not go slower still, because a new backup protects nothing until its first copy is finished.

use std::error::Error;
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;
use seriatim_core::CommitNumber;
use seriatim_core::feed::{FeedError, FeedPosition};
use seriatim_kv::Db;
use seriatim_kv::backup::{Copier, database_id};

use crate::appender::{Appender, IsStopping};
use crate::catalog::{Cause, CopyFile, Origin, Point, Stretch};
use crate::copy_files::CopyFiles;
use crate::holders::Holders;
use crate::observer::Observer;
use crate::ownership::another_database;
use crate::requests::Request;
use crate::retention::Reason;

/// While others commit, the copy pauses for this many times as long as it has worked.
const PAUSE_PER_WORK: u32 = 3;
/// The copy works for at least this long between two pauses.
const WORK_MIN: Duration = Duration::from_millis(2);
/// The longest pause. A page takes long if a store hangs, and that is no work.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// During a copy there is a round at least this often, which shows other writers that this one is alive.
const ROUND_EVERY_MAX: Duration = Duration::from_secs(5);
/// How long a copy waits for a sequencer or a store that fails, for example during an election.
const OUTAGE_MAX: Duration = Duration::from_secs(30);

/// A signal has ended the work.
#[derive(Debug, thiserror::Error)]
#[error("interrupted; the backup keeps what it had: run the command again to go on")]
pub struct Interrupted;

/// A copy that was taken.
#[derive(Serialize, Clone, Copy, Debug)]
pub struct Copied {
    pub reason: Reason,
    pub rows: u64,
    pub bytes: u64,
}

/// The rounds that are made during a copy.
struct Rounds {
    every: Duration,
    due_at: Instant,
    /// Whether the last round has found new entries.
    others_commit: bool,
}

/// What a copy needs besides the backup.
pub struct Copying<'a> {
    pub db: &'a Db,
    pub is_stopping: IsStopping<'a>,
    pub observer: &'a mut dyn Observer,
}

impl Copying<'_> {
    /// Takes a copy, after a round of the appender. After a failure the appender must be dropped.
    pub fn take(&mut self, appender: &mut Appender, reason: Reason) -> Result<Copied, Box<dyn Error>> {
        if database_id(self.db)? != appender.database {
            return Err(another_database(&appender.writer.location, appender.database));
        }
        let held_after = reason.cause().map(|_| hold_unprocessed(appender, None)).transpose()?;
        let catalog = &appender.writer.catalog;
        let served_request = Request::Copy.last(&appender.tap, catalog)?.max(catalog.copies_asked);
        let last_copy = catalog.restorable().next_back().and_then(|stretch| stretch.copies.last());
        let expected_rows = last_copy.map(|copy| copy.blocks.records);
        let holders = Holders::of(&appender.tap.info()?);
        let mut copier = self.through_outage(|| Ok(Copier::begin(self.db)?))?;
        let position = copier.start();
        let origin = Origin::new(appender.database, copier.partitions(), Some(appender.tap.served_id()));
        let start = Point { commit: held_after.unwrap_or(0).min(position.csn.0), at_ms: appender.tap.now_ms()? };
        let new_stretch = reason.cause().map(|cause| Stretch::new(cause, origin, position.timeline.0, start));
        appender.begin_copy(position.csn.0, new_stretch)?;

        let mut files = CopyFiles::begin(&mut appender.writer)?;
        let every = ROUND_EVERY_MAX.min(appender.settings.round_every());
        let mut rounds = Rounds { every, due_at: Instant::now(), others_commit: false };
        let written = self.write_rows(&mut copier, &mut files, (appender, &mut rounds), expected_rows);
        let copy = match written.and_then(|()| self.finish(&copier, &mut files, (appender, &mut rounds))) {
            Ok(copy) => CopyFile { holders: Some(holders), ..copy },
            Err(error) => {
                files.discard();
                return Err(error);
            }
        };
        let copied = Copied { reason, rows: copy.blocks.records, bytes: copy.blocks.bytes };
        appender.writer.stretch_mut().copies.push(copy);
        appender.writer.catalog.copying = None;
        appender.writer.catalog.copies_asked = served_request;
        appender.writer.id.take_if(|_| !appender.claimant.stays);
        appender.save_and_report()?;
        let now_ms = appender.writer.stretch_mut().end.at_ms;
        appender.prune(now_ms)?;
        Ok(copied)
    }

    /// Writes all rows, and appends the feed meanwhile.
    fn write_rows(
        &mut self,
        copier: &mut Copier,
        files: &mut CopyFiles,
        (appender, rounds): (&mut Appender, &mut Rounds),
        expected_rows: Option<u64>,
    ) -> Result<(), Box<dyn Error>> {
        let began = Instant::now();
        self.append_if_due(appender, rounds)?;
        let mut working_since = Instant::now();
        while let Some(page) = self.through_outage(|| Ok(copier.next_page()?))? {
            if appender.settings.copy_time_max.is_some_and(|time_max| began.elapsed() > time_max) {
                return Err("the copy has taken longer than --deadline-secs: run the backup with a higher value".into());
            }
            for copied in page {
                files.put_row(&copied.row, &copied.version)?;
            }
            let rows = files.rows();
            self.observer.rows("copying the tables", rows, expected_rows.map(|all| (rows, all)));
            if rounds.others_commit && working_since.elapsed() >= WORK_MIN {
                let until_round = rounds.due_at.saturating_duration_since(Instant::now());
                thread::sleep(PAUSE_MAX.min(PAUSE_PER_WORK * working_since.elapsed()).min(until_round));
                working_since = Instant::now();
            }
            if self.append_if_due(appender, rounds)? {
                working_since = Instant::now();
            }
            if files.is_full() {
                self.wait_for_file(files, appender, rounds)?;
                files.write_file()?;
                working_since = Instant::now();
            }
        }
        Ok(())
    }

    /// Makes the rows durable, and appends the entries that complete the copy.
    fn finish(
        &self,
        copier: &Copier,
        files: &mut CopyFiles,
        (appender, rounds): (&mut Appender, &mut Rounds),
    ) -> Result<CopyFile, Box<dyn Error>> {
        let end = self.through_outage(|| Ok(copier.end()?))?;
        let at_ms = self.through_outage(|| Ok(appender.tap.now_ms()?))?;
        self.wait_for_file(files, appender, rounds)?;
        files.write_file()?;
        self.wait_for_file(files, appender, rounds)?;
        let blocks = files.finish()?;
        leave_damaged_entries(appender, copier.start().csn, at_ms)?;
        self.append_feed(appender)?;
        let of = Point { commit: end.commit.0, at_ms };
        Ok(CopyFile { blocks, start_commit: copier.start().csn.0, of, newest: end.newest.0, holders: None })
    }

    /// Appends the feed while a file of the copy is being created.
    fn wait_for_file(
        &self,
        files: &CopyFiles,
        appender: &mut Appender,
        rounds: &mut Rounds,
    ) -> Result<(), Box<dyn Error>> {
        while files.is_busy() {
            self.append_if_due(appender, rounds)?;
            thread::sleep(WORK_MIN);
        }
        Ok(())
    }

    /// Makes a round if one is due, and returns whether it was.
    fn append_if_due(&self, appender: &mut Appender, rounds: &mut Rounds) -> Result<bool, Box<dyn Error>> {
        let began = Instant::now();
        if began < rounds.due_at {
            return Ok(false);
        }
        rounds.others_commit = self.append_feed(appender)?;
        // A slow location must leave the copy some time between the rounds.
        rounds.due_at = (began + rounds.every).max(Instant::now() + rounds.every / 2);
        Ok(true)
    }

    /// Makes a whole round of the appender, and returns whether there were new entries.
    fn append_feed(&self, appender: &mut Appender) -> Result<bool, Box<dyn Error>> {
        let entries_before = appender.entries;
        if let Some(reason) = self.through_outage(|| appender.catch_up(self.is_stopping))? {
            return Err(format!("the copy was given up, because {}: run the backup again", reason.explain()).into());
        }
        if (self.is_stopping)() {
            return Err(Interrupted.into());
        }
        Ok(appender.entries > entries_before)
    }

    /// Repeats a call while the sequencer or a store fails in a way that may pass.
    fn through_outage<T>(&self, mut call: impl FnMut() -> Result<T, Box<dyn Error>>) -> Result<T, Box<dyn Error>> {
        let began = Instant::now();
        loop {
            if (self.is_stopping)() {
                return Err(Interrupted.into());
            }
            match call() {
                Err(error) if may_pass(&*error) && began.elapsed() < OUTAGE_MAX => thread::sleep(PAUSE_MAX),
                result => return result,
            }
        }
    }
}

/// If entries that a reader of the feed has not processed are damaged, begins a stretch that fetches them again.
///
/// A stretch protects no commit before it has a copy. So the call comes only after the rows of a copy that has started
/// after the commit `copy_start`, which goes into the new stretch.
fn leave_damaged_entries(appender: &mut Appender, copy_start: CommitNumber, now_ms: u64) -> Result<(), Box<dyn Error>> {
    let catalog = &appender.writer.catalog;
    let Some(last) = catalog.stretches.last().filter(|last| last.lacks_unprocessed(&catalog.damage)) else {
        return Ok(());
    };
    let start = Point { commit: hold_unprocessed(appender, Some(copy_start))?, at_ms: now_ms };
    if start.commit > copy_start.0 {
        // The reader has lost its entries, and only the last stretch has those that complete the copy.
        return Ok(());
    }
    appender.begin_copy(copy_start.0, Some(Stretch::new(Cause::Gap, last.origin, last.timeline, start)))
}

/// Has the sequencer keep the entries that a new stretch needs: those after `copy_start`, or else after the present
/// commit, and those that a reader of the feed has not processed. Returns the commit after which the sequencer has them.
fn hold_unprocessed(appender: &Appender, copy_start: Option<CommitNumber>) -> Result<u64, Box<dyn Error>> {
    let feed = appender.tap.info()?;
    let unprocessed_after = CommitNumber(Holders::of(&feed).needed_after());
    let csn = unprocessed_after.min(copy_start.unwrap_or(unprocessed_after));
    let mut after = FeedPosition { timeline: feed.timeline, csn };
    loop {
        // A reader may go on meanwhile, or have lost its entries without being dropped yet.
        let held = appender.acknowledge(after).and_then(|()| Ok(appender.tap.page(after, 0)?));
        match held.as_ref().map_err(|error| error.downcast_ref()) {
            Err(Some(seriatim_kv::Error::Feed(FeedError::BeforeTail { start }))) if start.csn > after.csn => {
                after = *start;
            }
            _ => return held.map(|_| after.csn.0),
        }
    }
}

fn may_pass(error: &(dyn Error + 'static)) -> bool {
    match error.downcast_ref::<seriatim_kv::Error>() {
        Some(seriatim_kv::Error::Transport(failure)) => failure.transient,
        Some(seriatim_kv::Error::Store(_)) => true,
        _ => false,
    }
}
