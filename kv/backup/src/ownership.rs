//! Decides whether a database may write a backup.
//!
//! A backup belongs to the database of its last stretch. A copy of that database has the same settings, and so finds the
//! same backup. If the copy wrote there, a restore would bring back the copy's rows, and the original's moments would be
//! pruned in time. So another database, or another copy of the data directory, takes a backup over only when an operator
//! has said that it replaces the original.

use std::error::Error;

use seriatim_core::CommitNumber;
use seriatim_core::feed::{FeedError, FeedPosition, Timeline};
use seriatim_kv::backup::{Tap, timeline_in_copy};

use crate::catalog::{Catalog, Stretch};
use crate::location::Location;

/// What the feed knows of a stretch's timeline.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Relation {
    /// The feed has the stretch's entries, and goes on after them.
    Continues,
    /// An operator has restored the sequencer, or the database, from that timeline.
    Restored,
    /// The sequencer runs on a copy of the data directory that has written the stretch.
    Copied,
    Unknown,
}

/// Fails unless the database with this ID may write the backup. `takes_over` is the flag `--take-over`.
pub fn check(
    tap: &Tap,
    database: u64,
    (location, catalog): (&Location, &Catalog),
    takes_over: bool,
) -> Result<(), Box<dyn Error>> {
    let Some(last) = catalog.stretches.last().filter(|_| catalog.restorable().next().is_some()) else { return Ok(()) };
    let take_over = format!("`seriatim tables backup --to {location} --take-over`");
    if last.origin.database == database {
        if takes_over || matches!(relation(tap, last)?, Relation::Continues | Relation::Restored) {
            return Ok(());
        }
        return Err(format!(
            "the backup in {location} was written from another copy of this data directory. If this copy replaces the \
             other for good, run {take_over}. Otherwise give this copy a backup of its own"
        )
        .into());
    }
    let was_replaced = catalog.replaced.contains(&database);
    if !was_replaced && tap.replaces(last.origin.database)? {
        return Ok(());
    }
    // Two replacements of one original are known to clients alike.
    let mut is_restored = last.origin.served_id() == Some(tap.served_id());
    for stretch in &catalog.stretches {
        let timeline = Timeline(stretch.timeline);
        for timeline in [timeline, timeline_in_copy(timeline)] {
            is_restored |= relation_to_earlier(tap, timeline)? != Relation::Unknown;
        }
    }
    let owner = last.origin.database;
    let why = match (was_replaced, is_restored) {
        (true, _) | (_, true) if takes_over => return Ok(()),
        (true, _) => format!(
            "database {owner:016x} has replaced this database, and has taken the backup in {location} over: stop this \
             server. If this database is the right one after all, stop the other, and run {take_over}"
        ),
        (false, true) => format!(
            "this database is a restored copy, and the backup in {location} belongs to database {owner:016x}. If this \
             copy replaces that database, run {take_over}. Otherwise give this copy a backup of its own"
        ),
        (false, false) => return Err(another_database(location, owner)),
    };
    Err(why.into())
}

pub fn another_database(location: &Location, backed_up: u64) -> Box<dyn Error> {
    format!(
        "{location} has the backup of another database, {backed_up:016x}. If that database's data directory is lost, \
         stop the server, and get the rows back with `seriatim tables restore {location} --to DIR --replace`. If this \
         database is meant to be a new one, keep the old backup, and choose another place for the new backup"
    )
    .into()
}

/// Whether the feed cannot continue a stretch that has its timeline, because the feed has other commits under the same
/// numbers. A snapshot of a volume starts no new timeline, so only the entries themselves show such a copy.
pub fn has_diverged(tap: &Tap, stretch: &Stretch) -> Result<bool, seriatim_kv::Error> {
    let end = tap.end()?;
    if end.timeline.0 != stretch.timeline {
        return Ok(false);
    }
    let Some((commit, tx)) = stretch.last_entry.filter(|_| end.csn.0 >= stretch.end.commit) else {
        return Ok(end.csn.0 < stretch.end.commit);
    };
    match tap.page(stretch.position(commit - 1), 0) {
        Ok(page) => Ok(page.pieces.first().is_none_or(|piece| (piece.csn.0, piece.tx.0) != (commit, tx))),
        Err(seriatim_kv::Error::Feed(FeedError::BeforeTail { .. })) => Ok(false),
        Err(error) => Err(error),
    }
}

fn relation(tap: &Tap, stretch: &Stretch) -> Result<Relation, seriatim_kv::Error> {
    if tap.end()?.timeline.0 == stretch.timeline {
        return Ok(if has_diverged(tap, stretch)? { Relation::Copied } else { Relation::Continues });
    }
    relation_to_earlier(tap, Timeline(stretch.timeline))
}

fn relation_to_earlier(tap: &Tap, timeline: Timeline) -> Result<Relation, seriatim_kv::Error> {
    // The refusal of a position beyond a timeline's end tells how that timeline has ended.
    let beyond = FeedPosition { timeline, csn: CommitNumber(u64::MAX >> 1) };
    match tap.page(beyond, 0) {
        Err(seriatim_kv::Error::Feed(FeedError::Forked { .. })) => Ok(Relation::Restored),
        Err(seriatim_kv::Error::Feed(FeedError::Ahead { .. })) => Ok(Relation::Copied),
        Ok(_) | Err(seriatim_kv::Error::Feed(FeedError::UnknownTimeline(_))) => Ok(Relation::Unknown),
        Err(error) => Err(error),
    }
}
