//! Writes the rows again that damage to the embedded store's files has cost, while all other rows stay in service.
//!
//! The store tells which rows may be lost. The last write of such a row in the backup or the history is the row's newest
//! version, provided that no commit after that write is missing. So the history alone repairs the rows that it has. Only
//! complete sources show that no further row is lost, and let the loss end without an operator's word.
//!
//! **Appliers** go on meanwhile. A version is written only while its partition is exactly at the commit up to which the
//! history was read, so it never brings back a row that a later commit has deleted.
//!
//! **Readers.** Older versions are not repaired. So before a loss ends, every snapshot that may need such a version has
//! ended, or is refused by the bound in the partitions' headers, as after the rebuild of a partition.
//!
//! **Crashes.** The loss ends last, so a repair can be killed and repeated.

use std::collections::{BTreeMap, BTreeSet};

use seriatim_core::feed::FeedPosition;
use seriatim_core::{CommitNumber, WritePointer};

use super::attempt::{Attempt, HistoryKeeper, POLL, halt_of, is_notice};
use super::gap;
use super::report::{Halt, Request, Stage, Tracker};
use super::search::Found;
use crate::replication::feed::entry::Decoded;
use crate::replication::io::Io;
use crate::replication::setup::source::BackupSource;
use crate::rows::ready;
use crate::store::partitions::{LocalFiles, LostRange, Partition, Position, Put, Step};
use crate::store::{BoxError, Version, is_reserved};

/// The memory for the rows that one pass over the sources collects. Further rows take further passes.
const PASS_BYTES_MAX: usize = 16 << 20;
/// The memory that a collected row takes besides its bytes.
const ROW_OVERHEAD_BYTES: usize = 128;
/// While the backup is read, the progress is reported after this many rows.
const ROWS_PER_REPORT: u64 = 1 << 14;

/// The newest versions of the rows in `start..end` that may be lost.
struct Collected<'a> {
    files: &'a dyn LocalFiles,
    start: Vec<u8>,
    /// `None` until the rows no longer fit into memory.
    end: Option<Vec<u8>>,
    versions: BTreeMap<Vec<u8>, (Partition, Version)>,
    bytes: usize,
    has_met_notice_of_loss: bool,
}

fn bytes_of(row: &[u8], version: &Version) -> usize {
    ROW_OVERHEAD_BYTES + row.len() + version.value.as_ref().map_or(0, Vec::len)
}

impl Collected<'_> {
    fn note(&mut self, partition: Partition, Put { row, version: pointer, value }: Put<'_>) {
        let is_in_pass = row >= &self.start[..] && self.end.as_ref().is_none_or(|end| row < &end[..]);
        let is_newest = || self.versions.get(row).is_none_or(|(_, known)| known.pointer <= pointer);
        // Another repair may have ended the loss meanwhile. A collected row must still get its later writes.
        let is_wanted = || self.versions.contains_key(row) || self.files.may_have_lost(partition, row);
        if !(is_in_pass && is_newest() && is_wanted()) {
            return;
        }
        let version = Version { pointer, value: value.map(<[u8]>::to_vec) };
        self.bytes += bytes_of(row, &version);
        if let Some((_, earlier)) = self.versions.insert(row.to_vec(), (partition, version)) {
            self.bytes -= bytes_of(row, &earlier);
        }
        while self.bytes > PASS_BYTES_MAX && self.versions.len() > 1 {
            let (last, (_, version)) = self.versions.pop_last().expect("there are several rows");
            self.bytes -= bytes_of(&last, &version);
            self.end = Some(last);
        }
    }

    fn note_entry(&mut self, entry: &Decoded, partitions: &[Partition]) {
        self.has_met_notice_of_loss |= is_notice(entry);
        for write in entry.writes() {
            if let Some(partition) = write.partition.filter(|partition| partitions.contains(partition)) {
                self.note(partition, Put { row: write.row, version: write.version, value: write.value });
            }
        }
    }
}

/// The repair of one store.
struct Repair<'a, 't> {
    found: &'a Found,
    store: usize,
    partitions: Vec<Partition>,
    tracker: &'a mut Tracker<'t>,
    history: HistoryKeeper<'a>,
    /// Each pass reads the history after this commit.
    needed_after: CommitNumber,
}

impl Repair<'_, '_> {
    /// Reads a backup's copy, and its entries up to `reach`.
    fn read_backup(
        &mut self,
        rows: &mut Collected<'_>,
        backup: &mut dyn BackupSource,
        reach: CommitNumber,
    ) -> Result<(), Halt> {
        let manifest = &self.found.db.manifest;
        let Repair { partitions, tracker, history, needed_after, .. } = self;
        let mut each_row = |row: &[u8], version: &Version| -> Result<(), BoxError> {
            // The store has a spare copy of the reserved rows.
            let partition = (!is_reserved(row)).then(|| manifest.partition_of(row));
            if let Some(partition) = partition.filter(|partition| partitions.contains(partition)) {
                rows.note(partition, Put { row, version: version.pointer, value: version.value.as_deref() });
            }
            tracker.rebuilt.progress.rows += 1;
            if tracker.rebuilt.progress.rows.is_multiple_of(ROWS_PER_REPORT) {
                history.keep_if_due(*needed_after);
                tracker.report_in_backup(Stage::Backup)?;
            }
            Ok(())
        };
        backup.read_rows(&mut each_row).map_err(halt_of)?;
        let mut each_entry = |piece: &seriatim_core::feed::FeedPiece| -> Result<(), BoxError> {
            if piece.csn <= reach {
                rows.note_entry(&Decoded::new(manifest, piece.csn, piece.tx, &piece.bytes)?, partitions);
            }
            tracker.rebuilt.progress.entries += 1;
            history.keep_if_due(*needed_after);
            tracker.report_in_backup(Stage::Backup)
        };
        backup.read_entries(&mut each_entry).map_err(halt_of)
    }

    /// Reads the writes to these partitions in the entries after `after`, up to `last`.
    fn read_history(
        &mut self,
        rows: &mut Collected<'_>,
        partitions: &[Partition],
        (mut after, last): (CommitNumber, CommitNumber),
    ) -> Result<(), Halt> {
        let Found { db, io, end, .. } = self.found;
        while after < last {
            self.history.keep_if_due(self.needed_after);
            let (entries, page) =
                ready(db.fetch(io, FeedPosition { csn: after, ..*end }, None))?.ok_or(Halt::Setback)?;
            entries.iter().take_while(|entry| entry.csn <= last).for_each(|entry| rows.note_entry(entry, partitions));
            if page.complete_to <= after {
                return Err(Halt::Setback);
            }
            after = page.complete_to;
            self.tracker.rebuilt.progress.entries += entries.len() as u64;
            self.tracker.rebuilt.progress.position = after.min(last);
            self.tracker.report(Stage::History)?;
        }
        Ok(())
    }

    /// The last commit that all partitions have.
    fn lowest_position(&self) -> Result<CommitNumber, Halt> {
        let headers = self.found.headers(self.store, &self.partitions)?;
        headers.into_iter().map(|header| Some(header?.position.csn)).min().flatten().ok_or(Halt::Setback)
    }

    /// Writes the collected versions of one partition, whose history has been read up to `read_to`.
    fn restore(
        &mut self,
        rows: &mut Collected<'_>,
        partition: Partition,
        mut read_to: CommitNumber,
    ) -> Result<(), Halt> {
        let Found { db, io, end, .. } = self.found;
        loop {
            self.history.keep_if_due(self.needed_after);
            let header = self.found.headers(self.store, &[partition])?.remove(0);
            let header = header.filter(|header| header.timeline == end.timeline).ok_or(Halt::Setback)?;
            if header.position.writes != 0 {
                // The partition has only a part of the next entry.
                self.tracker.report(Stage::Waiting)?;
                ready(io.pause(POLL));
                ready(db.apply_store(io, self.store, ready(db.refresh(io))?, None))?;
                continue;
            }
            self.read_history(rows, &[partition], (read_to, header.position.csn))?;
            read_to = header.position.csn;
            let own = rows.versions.iter().filter(|(_, (of, _))| *of == partition).take(db.settings.step_rows);
            let puts =
                Vec::from_iter(own.map(|(row, (_, it))| Put { row, version: it.pointer, value: it.value.as_deref() }));
            if puts.is_empty() {
                return Ok(());
            }
            if rows.files.restore(partition, header, &puts)? {
                for row in Vec::from_iter(puts.iter().map(|put| put.row.to_vec())) {
                    let (_, version) = rows.versions.remove(&row).expect("the row was collected");
                    rows.bytes -= bytes_of(&row, &version);
                }
            }
        }
    }

    /// Makes the partitions refuse the snapshots that do not see all commits up to `bound`.
    fn raise_bounds(&self, bound: WritePointer) -> Result<(), Halt> {
        let Found { io, end, .. } = self.found;
        let step = |&partition| Step {
            partition,
            timeline: end.timeline,
            from: Position::default(),
            to: Position::default(),
            puts: Vec::new(),
            overwrites: Vec::new(),
            removals: Vec::new(),
            bound,
        };
        let headers = ready(io.apply(self.store, &Vec::from_iter(self.partitions.iter().map(step))))?;
        headers
            .iter()
            .all(|header| header.is_some_and(|header| header.bound >= bound))
            .then_some(())
            .ok_or(Halt::Setback)
    }
}

impl Attempt<'_, '_> {
    /// Repairs the lost ranges of a store as far as the sources allow. Returns whether all its losses have ended.
    pub fn repair_rows(&mut self, request: &mut Request<'_>, store: usize, lost: &[LostRange]) -> Result<bool, Halt> {
        let found = self.found;
        let Found { db, io, .. } = found;
        let guarded = io.store(store)?;
        let files = guarded.local_files().expect("only a store with local files has lost ranges");
        let is_complete = self.coverage.is_complete;
        let needs_sources = BTreeSet::from_iter(lost.iter().filter(|it| it.has_newest_versions).map(|it| it.loss));
        let mut has_changed_rows = !is_complete && request.accepts_loss && !needs_sources.is_empty();
        // A partition that is lost as a whole is filled afterwards.
        let partitions = Vec::from_iter(found.intact.iter().filter(|it| it.store == store).map(|it| it.partition));
        // With a gap, the backup's value of a row may be outdated.
        let usable = self.coverage.backup.filter(|_| is_complete || request.accepts_loss);
        let needed_after = found.history_start.max(usable.map(|usable| usable.reach).unwrap_or_default());
        let history = HistoryKeeper::new(found, vec![store]);
        let mut repair =
            Repair { found, store, partitions: partitions.clone(), tracker: self.tracker, history, needed_after };
        let mut next_start = (!needs_sources.is_empty() && !partitions.is_empty()).then(Vec::new);
        while let Some(start) = next_start {
            repair.history.keep(needed_after);
            // The store must not be behind the backup.
            if found.lost.is_empty() {
                ready(db.apply_store(io, store, ready(db.refresh(io))?, None))?;
            }
            let mut rows = Collected {
                files,
                start,
                end: None,
                versions: BTreeMap::new(),
                bytes: 0,
                has_met_notice_of_loss: false,
            };
            if let (Some(backup), Some(usable)) = (&mut request.backup, usable) {
                repair.read_backup(&mut rows, &mut **backup, usable.reach)?;
            }
            let mut read_to = needed_after;
            // The second round reads what was applied during the first, so that little is left for each partition.
            for _ in 0..2 {
                let lowest = repair.lowest_position()?;
                repair.read_history(&mut rows, &partitions, (read_to, lowest))?;
                read_to = read_to.max(lowest);
            }
            for &partition in &partitions {
                repair.restore(&mut rows, partition, read_to)?;
            }
            // A source from before a notice brings rows back that the database has since done without.
            has_changed_rows |= is_complete && rows.has_met_notice_of_loss;
            next_start = rows.end;
        }

        // A position at the end of the feed tells the sequencer that the repair needs the history no longer.
        let mut history = HistoryKeeper::new(found, vec![store]);
        history.keep(ready(db.refresh(io))?.csn);

        let may_end = |loss: &u64| is_complete || request.accepts_loss || !needs_sources.contains(loss);
        let (ending, lasting): (BTreeSet<u64>, BTreeSet<u64>) = lost.iter().map(|range| range.loss).partition(may_end);
        if ending.is_empty() {
            return Ok(false);
        }
        // A commit may turn an outdated value into an older version until then, so this precedes the wait for readers.
        for loss in ending.iter().filter(|loss| is_complete || !needs_sources.contains(loss)) {
            files.remove_unrestored(*loss)?;
        }
        let repaired_at = ready(db.refresh(io))?.csn;
        let witness = self.await_readers(&mut history, repaired_at)?;
        history.keep(ready(db.refresh(io))?.csn);
        Repair { found, store, partitions, tracker: self.tracker, history, needed_after }.raise_bounds(witness)?;
        if has_changed_rows {
            gap::note_loss(found, &mut self.tracker.rebuilt)?;
        }
        ending.into_iter().try_for_each(|loss| files.end_loss(loss))?;
        Ok(lasting.is_empty())
    }
}

#[cfg(all(test, feature = "fjall"))]
mod tests {
    use super::*;
    use crate::{Durability, FjallStore};

    #[test]
    fn collected_row_gets_later_writes_after_its_loss_ends() {
        let directory = tempfile::tempdir().unwrap();
        let files = &FjallStore::open(&directory, Durability::Process).unwrap();
        let collected = Version { pointer: WritePointer(1), value: Some(b"deleted later".to_vec()) };
        let bytes = bytes_of(b"row", &collected);
        let versions = BTreeMap::from([(b"row".to_vec(), (0, collected))]);
        let mut rows =
            Collected { files, start: Vec::new(), end: None, versions, bytes, has_met_notice_of_loss: false };
        for row in [&b"row"[..], b"other"] {
            rows.note(0, Put { row, version: WritePointer(2), value: None });
        }
        assert_eq!(
            Vec::from_iter(rows.versions.into_values()),
            [(0, Version { pointer: WritePointer(2), value: None })]
        );
    }
}
