//! Builds the catalog from a folder, and fits it to the recovered state. Whatever is wrong with the folder shortens the history,
//! and never keeps the sequencer from starting.

use std::collections::{BTreeMap, VecDeque};
use std::io;

use seriatim_core::feed::FeedId;
use seriatim_core::{CommitNumber, Published, SequencerTime};
use seriatim_wal::HistoryFiles;

use super::SharedHistory;
use super::catalog::{Catalog, Unused};
use super::file::{FileId, HEADER_BYTES, HistoryFile, Scanner};
use super::settings::{HistorySettings, SETTINGS_FILE};

/// Returns the catalog, and the serial number of the next file. Its feeds may still have gaps, and its times are left to [`fit`].
pub(super) fn read_catalog(files: &dyn HistoryFiles) -> (Catalog, u64) {
    let mut catalog = Catalog::default();
    let listing = files.list().unwrap_or_else(|error| {
        catalog.note_write_failure(&format!("{}: {error}", files.display("")));
        Vec::new()
    });
    if listing.iter().any(|(name, _)| name == SETTINGS_FILE) {
        match HistorySettings::read(files) {
            Some(settings) => catalog.settings = settings,
            None => {
                warn!("cannot read {}, so the history of feeds has its default limits", files.display(SETTINGS_FILE))
            }
        }
    }
    let mut found: Vec<_> = listing.iter().filter_map(|(name, bytes)| Some((FileId::parse(name)?, *bytes))).collect();
    found.sort_by_key(|(id, _)| id.serial);
    for &(id, bytes) in &found {
        match describe(files, id, bytes) {
            Ok(Some(file)) if catalog.settings.bytes_max > 0 => {
                let feed = catalog.feeds.entry(id.feed).or_default();
                feed.last = feed.last.max(file.last);
                feed.files.push_back(file);
            }
            Ok(valid) => {
                catalog.unused.push(Unused { id, bytes, unreadable_at: None });
                // A crash can tear only the newest file of a feed.
                if valid.is_none() && found.iter().any(|(other, _)| other.feed == id.feed && other.serial > id.serial) {
                    error!(feed = %id.feed, "the history file {} is damaged, and is removed", files.display(&id.name()));
                    catalog.feeds.entry(id.feed).or_default().damaged_at = Some(SequencerTime(0));
                }
            }
            Err(error) => {
                warn!("cannot read the history file {}: {error}", files.display(&id.name()));
                catalog.unused.push(Unused { id, bytes, unreadable_at: Some(SequencerTime(0)) });
            }
        }
    }
    (catalog, found.last().map_or(1, |(id, _)| id.serial.saturating_add(1)))
}

/// The valid start of a file, up to the end of an entry; `None` if that is empty.
fn describe(files: &dyn HistoryFiles, id: FileId, bytes: u64) -> io::Result<Option<HistoryFile>> {
    let mut scanner = Scanner::new(files, id, bytes);
    let Some(first) = scanner.header(0)?.filter(|first| first.range.index == 0 && !first.is_seal()) else {
        return Ok(None);
    };
    let empty = HistoryFile::starting_with(id, &first);
    let seal = scanner.header(bytes - HEADER_BYTES as u64)?;
    if let Some(seal) = seal.filter(|seal| seal.is_seal() && seal.range.last > empty.after) {
        return Ok(Some(HistoryFile { last: seal.range.last, last_time: seal.time, bytes, ..empty }));
    }
    // Up to the last seal, the headers suffice. The payloads after it may not have reached the disk.
    let headers = scanner.headers()?;
    let sealed = headers.iter().rposition(|(_, header)| header.is_seal()).map_or(0, |last| last + 1);
    let (mut file, mut valid) = (empty, None);
    for (at, (offset, header)) in headers.iter().enumerate() {
        if at >= sealed && scanner.block(*offset, header)?.is_none() {
            break;
        }
        file.note(header);
        if !file.is_within_entry {
            valid = Some(file);
        }
    }
    Ok(valid)
}

/// Removes the entries that the recovered state does not have, and gives up the files before a gap.
///
/// A member recovers only its image, and records the later entries again as it applies them. A standalone log is behind its history
/// only if an operator has accepted a loss. Its next commits then reuse the numbers, so the removal has to be durable
/// before the sequencer serves.
pub(super) fn fit(history: &SharedHistory, published: &Published) {
    let (files, mut catalog) = (&*history.files, history.catalog());
    let Catalog { feeds, unused, now, .. } = &mut *catalog;
    *now = published.time();
    for file in unused.iter_mut().filter(|file| file.unreadable_at.is_some()) {
        file.unreadable_at = Some(*now);
    }
    for (id, feed) in feeds.iter_mut() {
        feed.damaged_at = feed.damaged_at.and(Some(*now));
        let mut kept = Vec::new();
        for file in std::mem::take(&mut feed.files) {
            let shared = published.feeds().shared_with(*id, file.id.timeline).unwrap_or_default();
            match cut(files, file, shared) {
                Ok(left) => kept.extend(left),
                Err(error) => {
                    warn!("cannot shorten the history file {}: {error}", files.display(&file.id.name()));
                    unused.push(Unused::of(&file));
                }
            }
        }
        let (chain, others) = newest_chain(kept);
        feed.start = chain.front().map_or(CommitNumber(0), |first| first.after);
        feed.last = chain.back().map_or(CommitNumber(0), |newest| newest.last);
        feed.files = chain;
        if others.iter().any(|file| file.after < feed.start) {
            error!(feed = %id, "a history file is damaged or missing, so the feed's history now starts after commit {}", feed.start);
            feed.damaged_at = Some(*now);
        }
        // The file between may only be unreadable for now.
        let has_unreadable = unused.iter().any(|file| file.id.feed == *id && file.unreadable_at.is_some());
        let unreadable_at = has_unreadable.then_some(*now);
        unused.extend(others.iter().map(|file| Unused { unreadable_at, ..Unused::of(file) }));
    }
    feeds.retain(|_, feed| !feed.files.is_empty());
}

/// Reports the feeds whose files ended at `ends`, if the log has not continued them without a gap. Files are synced before an image
/// covers their entries, so only damage explains that.
pub(super) fn report_gaps(history: &SharedHistory, published: &Published, ends: &BTreeMap<FeedId, CommitNumber>) {
    let mut catalog = history.catalog();
    for info in published.feeds().list(None, 0) {
        let (start, now) = (catalog.start(info.feed, info.start), catalog.now);
        if ends.get(&info.feed).is_some_and(|end| *end < start)
            && let Some(feed) = catalog.feeds.get_mut(&info.feed)
        {
            error!(feed = %info.feed, "a history file is damaged or missing, so the feed's history now starts after commit {start}");
            feed.damaged_at = Some(now);
        }
    }
}

/// Splits a feed's files into those that lead to its newest entry without a gap, and the others.
fn newest_chain(mut files: Vec<HistoryFile>) -> (VecDeque<HistoryFile>, Vec<HistoryFile>) {
    // Files from other members are created after the newer ones. Of two with the same end, the later has replaced the earlier.
    files.sort_by_key(|file| (file.last, file.id.serial));
    let (mut chain, mut others) = (VecDeque::<HistoryFile>::new(), Vec::new());
    while let Some(file) = files.pop() {
        if chain.front().is_none_or(|next| next.after == file.last) {
            chain.push_front(file)
        } else {
            others.push(file)
        }
    }
    (chain, others)
}

/// Durably removes a file's entries after `last`. Returns what is left of the file.
fn cut(files: &dyn HistoryFiles, file: HistoryFile, last: CommitNumber) -> io::Result<Option<HistoryFile>> {
    if file.last <= last {
        return Ok(Some(file));
    }
    let mut kept = HistoryFile { last: file.after, bytes: 0, ..file };
    if file.after < last {
        let mut scanner = Scanner::new(files, file.id, file.bytes);
        for (offset, header) in scanner.headers()? {
            if header.range.last <= last {
                kept.note(&header);
                continue;
            }
            let block = scanner.block(offset, &header)?;
            if let Some(part) = block.and_then(|block| block.up_to(last).ok()?) {
                kept.append(files, &part, header.time)?;
            }
            break;
        }
    }
    if kept.bytes == 0 || kept.is_within_entry {
        files.remove(&file.id.name())?;
        return files.sync_names().map(|()| None);
    }
    files.write(&file.id.name(), kept.bytes, &[])?;
    kept.seal(files)?;
    Ok(Some(kept))
}
