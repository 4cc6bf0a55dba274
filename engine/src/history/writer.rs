//! The writer: moves blocks from the queue to files, syncs files, and removes the expired ones. Nothing else changes the folder
//! while a sequencer serves.

use std::io;
use std::sync::Arc;

use super::SharedHistory;
use super::catalog::{Older, Queued, Unused};
use super::expiry::shortfall;
use super::file::{FileId, Header, HistoryFile};
use super::settings::{HistorySettings, SETTINGS_FILE};

pub(super) struct Writer {
    next_serial: u64,
    /// The settings that the next start would find.
    stored: HistorySettings,
}

/// An operation on a file that has failed.
struct Failed {
    name: String,
    error: io::Error,
}

fn failed(name: impl Into<String>) -> impl FnOnce(io::Error) -> Failed {
    move |error| Failed { name: name.into(), error }
}

impl Writer {
    pub fn new(next_serial: u64, stored: HistorySettings) -> Writer {
        Writer { next_serial, stored }
    }

    /// Does all that is due. Blocks that arrive meanwhile are left to the next pass.
    pub fn pass(&mut self, history: &SharedHistory) {
        // A full disk must not keep the files from being removed, so a failure here does not end the pass.
        let stored = self.store_settings(history);
        // Neither must a file that cannot be removed keep new entries from being written.
        let mut expired = expire(history);
        let mut written = Ok(());
        let queued = history.catalog().queue.len();
        for _ in 0..queued {
            written = self.write_next(history);
            if written.is_err() {
                break;
            }
            expired = expired.and_then(|()| expire(history));
        }
        let prepended = self.write_older(history);
        match stored.and(expired).and(written).and(prepended) {
            Ok(()) => history.catalog().is_failing = false,
            Err(failure) => report(history, &failure),
        }
    }

    /// Makes all files durable.
    pub fn seal_all(&mut self, history: &SharedHistory) {
        let newest: Vec<_> = history.catalog().feeds.values().filter_map(|feed| feed.files.back().copied()).collect();
        for file in newest {
            seal(history, file);
        }
    }

    fn store_settings(&mut self, history: &SharedHistory) -> Result<(), Failed> {
        let settings = {
            let mut catalog = history.catalog();
            catalog.has_new_settings = false;
            catalog.settings
        };
        if settings != self.stored {
            settings.write(&*history.files).map_err(failed(SETTINGS_FILE))?;
            self.stored = settings;
        }
        Ok(())
    }

    fn write_next(&mut self, history: &SharedHistory) -> Result<(), Failed> {
        let (queued, newest, settings) = {
            let catalog = history.catalog();
            let Some(queued) = catalog.queue.front().map(Arc::clone) else { return Ok(()) };
            let newest = catalog.newest_file(queued.feed);
            (queued, newest, catalog.settings)
        };
        let mut file = match newest {
            Some(file) if has_room(&file, &queued, &settings) => file,
            full => {
                // A crash must not leave a gap between two files.
                if let Some(full) = full {
                    seal(history, full);
                }
                let id = FileId { serial: self.next_serial, feed: queued.feed, timeline: queued.timeline };
                HistoryFile::starting_with(id, &Header::of(&queued.block, queued.time))
            }
        };
        file.append(&*history.files, &queued.block, queued.time).map_err(failed(file.id.name()))?;
        self.next_serial = self.next_serial.max(file.id.serial + 1);
        history.catalog().note_written(&queued, file);
        Ok(())
    }

    /// Stores the file that another member has sent. After a failure it is fetched again.
    fn write_older(&mut self, history: &SharedHistory) -> Result<(), Failed> {
        let Some(older) = history.catalog().older.clone() else { return Ok(()) };
        let Older { feed, timeline, ref blocks } = *older;
        // A start takes a file without a valid block for damaged if a later file exists, so a crash must not leave such a file.
        let newest = history.catalog().newest_file(feed);
        if let Some(newest) = newest {
            seal(history, newest);
        }
        let (time, first) = blocks.front().expect("a file has a block");
        let id = FileId { serial: self.next_serial, feed, timeline };
        let mut file = HistoryFile::starting_with(id, &Header::of(first, *time));
        self.next_serial += 1;
        let appended = blocks.iter().try_for_each(|(time, block)| file.append(&*history.files, block, *time));
        let written = appended.and_then(|()| file.seal(&*history.files));
        let mut catalog = history.catalog();
        catalog.older = None;
        match written {
            Ok(()) => catalog.prepend(file),
            Err(_) => catalog.unused.push(Unused::of(&file)),
        }
        written.map_err(failed(id.name()))
    }
}

fn has_room(file: &HistoryFile, queued: &Queued, settings: &HistorySettings) -> bool {
    let is_full = file.bytes >= settings.file_bytes();
    let is_old = queued.time.0.saturating_sub(file.first_time.0) > settings.file_ms();
    file.is_within_entry || (file.id.timeline == queued.timeline && !is_full && !is_old)
}

/// After a failure the file is used all the same: a second sync would prove nothing, and each read checks what it gets.
fn seal(history: &SharedHistory, mut file: HistoryFile) {
    if !file.needs_seal {
        return;
    }
    match file.seal(&*history.files) {
        Ok(()) => drop(history.catalog().update_file(file)),
        Err(error) => report(history, &Failed { name: file.id.name(), error }),
    }
}

/// Removes the files that are due.
fn expire(history: &SharedHistory) -> Result<(), Failed> {
    if history.catalog().is_empty() {
        return Ok(());
    }
    // Some file systems show freed space only later, so the space is measured once and the removals are subtracted.
    let mut lacking_bytes = history.files.space().map_or(0, shortfall);
    loop {
        let Some(file) = history.catalog().take_expired(lacking_bytes > 0) else { return Ok(()) };
        // A file that came back after a crash, while a later one stayed away, would look like damage.
        if let Err(error) = history.files.remove(&file.id.name()).and_then(|()| history.files.sync_names()) {
            // The folder itself may be gone, and then there is nothing left to remove.
            if error.kind() != io::ErrorKind::NotFound {
                history.catalog().unused.push(file);
                return Err(Failed { name: file.id.name(), error });
            }
        }
        lacking_bytes = lacking_bytes.saturating_sub(file.bytes);
    }
}

fn report(history: &SharedHistory, Failed { name, error }: &Failed) {
    let (path, mut catalog) = (history.files.display(name), history.catalog());
    match FileId::parse(name).and_then(|id| catalog.newest_file(id.feed).filter(|newest| newest.id == id)) {
        // An operator has deleted the file. Trying again would never succeed, so the feed's history starts anew.
        Some(lost) if error.kind() == io::ErrorKind::NotFound => {
            let last = catalog.feeds[&lost.id.feed].last;
            catalog.note_damage(lost.id.feed, last, &path);
            catalog.restart(lost.id.feed, last);
        }
        _ => catalog.note_write_failure(&format!("{path}: {error}")),
    }
}
