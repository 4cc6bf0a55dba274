//! Takes a new copy of the tables for a backup.
//!
//! The feed is appended every second while the copy is read. So the backup stays up to date during a long copy, and the
//! sequencer need not keep the entries of all that time. The catalog lists the copy only once it is whole and durable,
//! and the entries reach its end.
//!
//! **Pace.** While others commit, the copy works for a quarter of the time, and leaves the processors and the stores to
//! them. It does not go slower still, because a new backup protects nothing until its first copy is finished.

use std::error::Error;
use std::time::{Duration, Instant};
use std::{fs, thread};

use serde::Serialize;
use seriatim_kv::Db;
use seriatim_kv::backup::{Copier, database_id};

use super::appender::{Appender, IsStopping, SYNC_EVERY, another_database};
use super::blocks::BlockWriter;
use super::catalog::{COPY_PREFIX, CopyFile, Point, Stretch, file_name};
use super::retention::Reason;
use crate::progress::Progress;

/// While others commit, the copy pauses for this many times as long as it has worked.
const PAUSE_PER_WORK: u32 = 3;
/// The copy works for at least this long between two pauses.
const WORK_MIN: Duration = Duration::from_millis(2);
/// The longest pause. A page takes long if a store hangs, and that is no work.
const PAUSE_MAX: Duration = Duration::from_millis(500);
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

/// What a copy needs besides the backup.
pub struct Copying<'a> {
    pub db: &'a Db,
    /// The time after which the copy fails.
    pub time_max: Option<Duration>,
    pub is_stopping: IsStopping<'a>,
    pub progress: Option<&'a mut Progress>,
}

impl Copying<'_> {
    /// Takes a copy, right after a round of the appender. After a failure the appender must be dropped.
    pub fn take(&mut self, appender: &mut Appender, reason: Reason) -> Result<Copied, Box<dyn Error>> {
        let database = appender.writer.catalog.database;
        if database_id(self.db)? != database {
            return Err(another_database(appender.writer.directory(), database));
        }
        if reason.cause().is_some() {
            // The holder is there before the snapshot, so the sequencer keeps every entry that the copy lacks.
            appender.acknowledge(appender.tap.end()?)?;
        }
        let expected_rows = appender.writer.catalog.restorable().next_back().and_then(|stretch| stretch.copies.last());
        let expected_rows = expected_rows.map(|copy| copy.blocks.records);
        let mut copier = self.through_outage(|| Ok(Copier::begin(self.db)?))?;
        let position = copier.start();
        let start = Point { commit: position.csn.0, at_ms: appender.tap.now_ms()? };
        let timeline = position.timeline.0;
        let new_stretch = reason.cause().map(|cause| Stretch::new(cause, timeline, start));
        appender.begin_copy(start.commit, new_stretch)?;
        appender.writer.catalog.partitions = copier.partitions();
        appender.save()?;

        let (mut file, empty) = appender.writer.create(COPY_PREFIX)?;
        let path = appender.writer.directory().join(file_name(COPY_PREFIX, empty.number));
        let written = self.write_rows(&mut copier, &mut file, appender, expected_rows);
        let finished = written.and_then(|()| self.finish(&copier, &mut file, appender));
        // The unfinished file may have filled the disk.
        let copy = finished.inspect_err(|_| drop(fs::remove_file(&path)))?;

        appender.stretch_mut().copies.push(copy);
        appender.writer.catalog.is_copying = false;
        appender.save_and_report()?;
        let now_ms = appender.stretch_mut().end.at_ms;
        appender.prune(now_ms)?;
        Ok(Copied { reason, rows: copy.blocks.records, bytes: copy.blocks.bytes })
    }

    /// Writes all rows, and appends the feed meanwhile.
    fn write_rows(
        &mut self,
        copier: &mut Copier,
        file: &mut BlockWriter,
        appender: &mut Appender,
        expected_rows: Option<u64>,
    ) -> Result<(), Box<dyn Error>> {
        let began = Instant::now();
        let mut others_commit = self.append_feed(appender)?;
        let mut appended_at = Instant::now();
        let mut working_since = Instant::now();
        while let Some(page) = self.through_outage(|| Ok(copier.next_page()?))? {
            if self.time_max.is_some_and(|time_max| began.elapsed() > time_max) {
                return Err("the copy has taken longer than --deadline-secs: run the backup with a higher value".into());
            }
            for copied in page {
                file.put_row(&copied.row, &copied.version)?;
            }
            if let Some(progress) = &mut self.progress {
                let rows = file.rows_or_entries();
                progress.bar("copying the tables", rows, || expected_rows.map(|all| (rows, all)));
            }
            if others_commit && working_since.elapsed() >= WORK_MIN {
                thread::sleep(PAUSE_MAX.min(PAUSE_PER_WORK * working_since.elapsed()));
                working_since = Instant::now();
            }
            if appended_at.elapsed() >= SYNC_EVERY {
                others_commit = self.append_feed(appender)?;
                appended_at = Instant::now();
                working_since = Instant::now();
            }
        }
        Ok(())
    }

    /// Makes the rows durable, and appends the entries that complete the copy.
    fn finish(
        &self,
        copier: &Copier,
        file: &mut BlockWriter,
        appender: &mut Appender,
    ) -> Result<CopyFile, Box<dyn Error>> {
        let end = self.through_outage(|| Ok(copier.end()?))?;
        let at_ms = self.through_outage(|| Ok(appender.tap.now_ms()?))?;
        let blocks = file.sync()?;
        self.append_feed(appender)?;
        let of = Point { commit: end.commit.0, at_ms };
        Ok(CopyFile { blocks, start_commit: copier.start().csn.0, of, newest: end.newest.0 })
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

fn may_pass(error: &(dyn Error + 'static)) -> bool {
    match error.downcast_ref::<seriatim_kv::Error>() {
        Some(seriatim_kv::Error::Transport(failure)) => failure.transient,
        Some(seriatim_kv::Error::Store(_)) => true,
        _ => false,
    }
}
