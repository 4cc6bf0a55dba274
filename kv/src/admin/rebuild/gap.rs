//! What a rebuild does besides if an operator has accepted that commits are missing.
//!
//! A key that was put or deleted after the gap gets its right value, and so does a counter that was set, deleted or
//! folded since. Any other key has its value from the base, or is absent. Any other counter lacks the missing adds.
//! It also lacks earlier adds if their fold is missing and the horizon has passed them.
//!
//! **Table kinds, generations and horizons** must be the same in all partitions, because any partition may be asked for
//! them. They are copied from an intact partition. If none is left, they come from the bases, and the kinds of other
//! tables are inferred from the writes in the history. A time to live cannot be inferred, so such a table gets no kind.
//! A write in the history also shows if a missing commit has emptied or dropped its table.
//!
//! **The notice** (`feed/loss.rs`) is committed after the partitions are in service, because until then the tail may be
//! too full for any commit. A bookmark from before that tells the next rebuild that the notice is still due.

use std::collections::BTreeMap;

use seriatim_core::feed::FeedPosition;
use seriatim_core::{ChangeIds, WritePointer};

use super::report::{Halt, Rebuilt, Stage, Tracker};
use super::search::{Found, Lost};
use crate::driver::bookmarks;
use crate::error::Error;
use crate::replication::applier::PartitionCopy;
use crate::replication::feed::entry::{Kind, Write};
use crate::replication::feed::loss;
use crate::replication::generations;
use crate::replication::generations::Generation;
use crate::replication::io::Io;
use crate::replication::owners;
use crate::rows::counter::horizon;
use crate::rows::counter::rows::key_row;
use crate::rows::kinds;
use crate::rows::ready;
use crate::rows::reserved;
use crate::rows::row::{Table, table_end};
use crate::store::Version;
use crate::store::partitions::{Put, Step};

/// The version of an inferred kind. Any kind that a commit has stored hides it.
const INFERRED_VERSION: WritePointer = WritePointer(1);

/// What the writes to a table show of its kind. A later variant is the stronger evidence.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    Plain,
    Expiring,
    Counters,
}

/// The kinds, generations, horizons and owners that every rebuilt partition must get, with older versions first. `bases` are
/// the copies to take them from if no partition is intact.
pub(super) fn reserved_rows(
    found: &Found,
    bases: &[PartitionCopy],
    tracker: &mut Tracker<'_>,
) -> Result<Vec<(Vec<u8>, Version)>, Halt> {
    let mut versions = BTreeMap::new();
    let intact = found.intact.first().map(std::slice::from_ref);
    if let Some([copy]) = intact {
        // After a restore of the sequencer, this removes the kinds that were undone.
        ready(found.db.examine(&found.io, copy.partition, &mut 0))?;
    }
    for &copy in intact.unwrap_or(bases) {
        for tag in [kinds::TAG, horizon::TAG, generations::TAG, generations::former_expiry::TAG, owners::TAG] {
            for stored in found.rows_in(copy, reserved::row(tag, &[])..reserved::row(tag + 1, &[]))? {
                for Version { pointer, value } in stored.versions.newest {
                    versions.insert((stored.row.clone(), pointer), value);
                }
            }
        }
    }
    if intact.is_none() {
        tracker.rebuilt.without_time_to_live.clear();
        let UsedTables { without_kind, first_generations } = tables_in_history(found, tracker)?;
        for table in first_generations.values() {
            infer_clearing(&mut versions, table)?;
        }
        for (prefix, evidence) in without_kind {
            let table = Table::of_prefix(&prefix)?;
            let row = kinds::row_of(&table);
            if newest_version(&versions, &row).is_some() {
                continue;
            }
            let table = match evidence {
                Evidence::Plain => table,
                Evidence::Counters => table.with_adds(),
                Evidence::Expiring => {
                    tracker.rebuilt.without_time_to_live.push(table.name().to_owned());
                    continue;
                }
            };
            versions.insert((row, INFERRED_VERSION), Some(table.encode_kind()));
        }
    }
    Ok(versions.into_iter().map(|((row, pointer), value)| (row, Version { pointer, value })).collect())
}

/// The versions of reserved rows, by row and write pointer.
type ReservedVersions = BTreeMap<(Vec<u8>, WritePointer), Option<Vec<u8>>>;

fn newest_version(versions: &ReservedVersions, row: &[u8]) -> Option<Version> {
    let of_row = (row.to_vec(), WritePointer(0))..=(row.to_vec(), WritePointer::MAX);
    let ((_, pointer), value) = versions.range(of_row).next_back()?;
    Some(Version { pointer: *pointer, value: value.clone() })
}

/// If the history begins with a later generation of `table` than the bases have, adds what the missing commits have
/// written: the record of that generation, and the end of the bases' generation.
fn infer_clearing(versions: &mut ReservedVersions, table: &Table) -> Result<(), Error> {
    let record_row = Generation::row(table);
    let known = match newest_version(versions, &record_row) {
        Some(record) => Generation::decode(record.pointer, record.value.as_deref())?,
        None => Generation::default(),
    };
    if known.number >= table.generation() {
        return Ok(());
    }
    let kind_row = kinds::row_of(&table.in_generation(known.number));
    let kind_pointer = newest_version(versions, &kind_row).map_or(WritePointer(0), |kind| kind.pointer);
    // The missing commit has a greater pointer than both versions, and a lower pointer than any later drop.
    let pointer = WritePointer(known.writer.max(kind_pointer).0 + 1);
    versions.insert((record_row, pointer), Some(Generation::encode(table.generation(), true)));
    versions.insert((kind_row, pointer), None);
    Ok(())
}

/// What the history shows of the tables that it writes.
struct UsedTables {
    /// The prefix of each table that has writes in the history, but gets no kind there.
    without_kind: BTreeMap<Vec<u8>, Evidence>,
    /// For each name, the table in the lowest generation that the history writes to or ends.
    first_generations: BTreeMap<String, Table>,
}

fn tables_in_history(found: &Found, tracker: &mut Tracker<'_>) -> Result<UsedTables, Halt> {
    let kind_rows = reserved::row(kinds::TAG, &[]);
    let mut tables = BTreeMap::new();
    let mut with_kind = Vec::new();
    let mut after = FeedPosition { csn: found.history_start, ..found.end };
    while after.csn < found.end.csn {
        let (entries, _) = ready(found.db.fetch(&found.io, after, None))?.ok_or(Halt::Setback)?;
        after.csn = entries.last().ok_or(Halt::Setback)?.csn;
        for write in entries.iter().flat_map(|entry| entry.writes()) {
            if let Some(prefix) = write.row.strip_prefix(&kind_rows[..]) {
                with_kind.push(prefix.to_vec());
            } else if let Some((prefix, evidence)) = evidence_in(write) {
                let known = tables.entry(prefix).or_insert(evidence);
                *known = evidence.max(*known);
            }
        }
        tracker.report(Stage::Checking)?;
    }
    let mut first_generations = BTreeMap::<String, Table>::new();
    for prefix in tables.keys().chain(&with_kind) {
        let table = Table::of_prefix(prefix)?;
        if first_generations.get(table.name()).is_none_or(|first| table.generation() < first.generation()) {
            first_generations.insert(table.name().to_owned(), table);
        }
    }
    for prefix in with_kind {
        tables.remove(&prefix);
    }
    Ok(UsedTables { without_kind: tables, first_generations })
}

/// The prefix of a write's table, and what the write shows of that table. A delete shows nothing.
fn evidence_in(write: Write<'_>) -> Option<(Vec<u8>, Evidence)> {
    if write.partition.is_none() || write.value.is_none() {
        return None;
    }
    let counter = key_row(write.row);
    let evidence = match write.kind {
        Kind::Expiring => Evidence::Expiring,
        Kind::Plain if counter.is_none() => Evidence::Plain,
        _ => Evidence::Counters,
    };
    let row = counter.as_deref().unwrap_or(write.row);
    Some((row[..=table_end(row)?].to_vec(), evidence))
}

/// Writes reserved rows to an older copy that stays. Its header does not change, so a crash loses none of its rows.
pub(super) fn add_rows(found: &Found, lost: &Lost, rows: &[(Vec<u8>, Version)]) -> Result<(), Halt> {
    let header = lost.header.expect("an older copy has a header");
    for batch in rows.chunks(found.db.settings.step_rows) {
        let puts = batch.iter().map(|(row, it)| Put { row, version: it.pointer, value: it.value.as_deref() });
        let step = Step {
            partition: lost.copy.partition,
            timeline: header.timeline,
            from: header.position,
            to: header.position,
            puts: puts.collect(),
            overwrites: Vec::new(),
            removals: Vec::new(),
            bound: WritePointer(0),
        };
        if ready(found.io.apply(lost.copy.store, &[step]))? != [Some(header)] {
            return Err(Halt::Setback);
        }
    }
    Ok(())
}

/// Records at the sequencer that the notice of a loss is due.
pub(super) fn note_loss(found: &Found, rebuilt: &mut Rebuilt) -> Result<(), Error> {
    rebuilt.has_changed_rows = true;
    ready(found.io.register(&bookmarks::untold_loss(found.db.manifest.feed())))
}

/// Commits the notice of a loss, if this rebuild or an interrupted one has left it due. Returns its position.
pub(super) fn tell_loss(found: &Found, rebuilt: &mut Rebuilt) -> Result<Option<FeedPosition>, Error> {
    let Found { db, io, .. } = found;
    let bookmark = bookmarks::untold_loss(db.manifest.feed());
    rebuilt.has_changed_rows |= bookmarks::is_set(&*io.sequencer, &bookmark)?;
    if !rebuilt.has_changed_rows {
        return Ok(None);
    }
    let tx = ready(io.begin())?.tx;
    let committed = ready(async { io.commit(tx, ChangeIds::default(), db.stage(io, tx, loss::notice()).await?).await });
    if committed.is_err() {
        ready(io.abort(tx))?;
        // The tail may be full, and no other program may be running that would shorten it.
        drop(ready(db.shorten_tail(io)));
    }
    let csn = committed?;
    io.sequencer.try_remove(&bookmark);
    Ok(Some(FeedPosition { csn, ..found.end }))
}
