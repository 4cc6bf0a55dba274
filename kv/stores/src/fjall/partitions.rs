//! The locks and the calls of partitions. `keys.rs` has the keys under which they are stored.
//!
//! A partition's header records how far the partition has applied the feed of commits. A [`Step`] is one atomic change
//! of a partition's rows and header. It is written as one batch, so a crash keeps all steps up to some point and loses
//! the later ones.
//!
//! The tree's readers can see a part of a batch, so locks keep them out while a step is written. A thread takes the
//! locks in the order of this table.
//!
//! | lock | a step | a read of a row or header | a range of one partition | a scan |
//! |---|---|---|---|---|
//! | the partition's entry in `writers` | holds it throughout | | | |
//! | `newest_lock` | holds it to write | | shares it for table rows | shares it |
//! | the partition's entry in `locks` | holds it to write | shares it | shares it | shares it for a moment |
//!
//! Before the write, a step looks up the versions that it moves or removes. That takes much longer than the write, so
//! the step only shares the partition's lock meanwhile, and gives the lock up before it waits for room in the tree.

use std::sync::{Mutex, PoisonError, RwLockReadGuard};
use std::time::Instant;

use seriatim_core::WritePointer;

use super::changes::{Changes, Prepared};
use super::engine::Engine;
use super::gaps::Gaps;
use super::hints::{Hints, PartitionState, lock_index};
use super::keys::{
    NEWEST, PARTITION_ROWS, PREFIX_BYTES, ROW_BYTES_MAX, has_newest_key, header_key, header_keys, header_notice_key,
    manifest_key, newest_key, notice_key, older_count_key, stored_row,
};
use super::newest::{Locked, RowRange};
use super::records::decode_header;
use super::rows::{Rows, read_row};
use super::scan::{Cursor, read_page};
use super::table_file::key_hash;
use super::tree::{KeyChange, value_of};
use super::{decode, doubtful, encode, intake};
use crate::lock;
use crate::partitions::{
    ADD, APPLY, Answer, CONFIRM, CREATE, Confirmation, Header, Partition, Query, READ, REPLACE, Read, Scanned, Step,
    StoreScan, row_page, without_prefix,
};
use crate::{Budget, Page, PageLimits, RESERVED, StoreError, Versions};

/// The value of the two notices. A program that does not know this format quotes it, if it gets past the fence.
const NOTICE: &[u8] = b"this store needs a newer release of Seriatim";

fn header_change(partition: Partition, header: Header) -> KeyChange {
    KeyChange::insert(header_key(partition), encode(Some(&header.encode())))
}

impl Engine {
    /// Shares a partition's lock.
    pub(super) fn shared_hints(&self, partition: Partition) -> RwLockReadGuard<'_, Hints> {
        self.locks[lock_index(partition)].read().unwrap_or_else(PoisonError::into_inner)
    }

    fn value(&self, action: &'static str, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.tree.get(key).map_err(doubtful(action))?.map_or(Ok(None), |value| decode(&value))
    }

    pub(super) fn header(&self, action: &'static str, partition: Partition) -> Result<Option<Header>, StoreError> {
        self.value(action, &header_key(partition))?.as_deref().map(Header::decode).transpose()
    }

    fn older_count(&self, action: &'static str, partition: Partition) -> Result<u64, StoreError> {
        let Some(bytes) = self.value(action, &older_count_key(partition))? else { return Ok(0) };
        let count = <[u8; 8]>::try_from(bytes).map(u64::from_be_bytes);
        count.map_err(|bytes| StoreError::Corrupt { what: "number of older versions", bytes })
    }

    /// The state of a partition, from memory if possible. `hints` come from the partition's lock.
    pub(super) fn cached_state(
        &self,
        action: &'static str,
        partition: Partition,
        hints: &Hints,
    ) -> Result<Option<PartitionState>, StoreError> {
        if let Some(state) = lock(&hints.states).get(&partition) {
            return Ok(Some(*state));
        }
        let Some(header) = self.header(action, partition)? else { return Ok(None) };
        let older_versions = self.older_count(action, partition)?;
        let state = PartitionState { header, older_versions };
        lock(&hints.states).insert(partition, state);
        Ok(Some(state))
    }

    /// Gives a store without a manifest this manifest and its partitions' first headers, atomically and durably.
    /// Returns the manifest that the store has afterwards. No other call may run meanwhile.
    pub(super) fn create(
        &self,
        manifest: &[u8],
        partitions: &[Partition],
        header: Header,
    ) -> Result<Vec<u8>, StoreError> {
        let earlier = self.manifest()?;
        if earlier.is_none() {
            let mut batch = vec![KeyChange::insert(manifest_key(), encode(Some(manifest)))];
            batch.extend([notice_key(), header_notice_key()].map(|key| KeyChange::insert(key, encode(Some(NOTICE)))));
            batch.extend(partitions.iter().map(|partition| header_change(*partition, header)));
            self.write_unlocked(CREATE, batch)?;
        }
        self.flush()?;
        Ok(earlier.unwrap_or_else(|| manifest.to_vec()))
    }

    pub(super) fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.value(READ, &manifest_key())
    }

    /// The headers of all partitions.
    pub(super) fn headers(&self) -> Result<Vec<Header>, StoreError> {
        let keys = header_keys();
        let entries = self.tree.range_inclusive(keys.start(), keys.end());
        entries.map(|entry| decode_header(&entry.map_err(doubtful(READ))?.1)).collect()
    }

    /// Reads a partition's header and the rows that `query` asks for. The partition's lock is held for both, so the
    /// rows match the header.
    fn answer(&self, action: &'static str, partition: Partition, query: &Query) -> Result<Answer, StoreError> {
        let visits_newest = matches!(query, Query::Range { start, .. } if has_newest_key(start));
        let newest_gaps = visits_newest.then(|| self.newest_lock.read().unwrap_or_else(PoisonError::into_inner));
        let hints = self.shared_hints(partition);
        let Some(state) = self.cached_state(action, partition, &hints)? else { return Ok(Answer::default()) };
        let locked = Locked { partition, state, hints: &hints };
        let page = match query {
            Query::Header => Page::default(),
            Query::Row { row, at_most, limit } if has_newest_key(row) => {
                row_page(row, self.read_table_row(locked, row, *at_most, (*limit).max(1))?)
            }
            Query::Row { row, at_most, limit } => {
                let stored = stored_row(partition, row);
                row_page(row, self.read_versions(&hints, &stored, *at_most, (*limit).max(1), &mut Budget::page())?)
            }
            Query::Range { start, end, at_most, limits, share }
            | Query::ReverseRange { start, end, at_most, limits, share } => {
                let range = RowRange { start, end, order: query.order(), at_most: *at_most, limits: *limits };
                let budget = Budget::of_share(*share);
                match &newest_gaps {
                    Some(gaps) => self.read_table_and_reserved_rows(gaps, locked, range, budget)?,
                    None => self.read_version_range(locked, range, budget)?,
                }
            }
        };
        Ok(Answer { header: Some(state.header), page })
    }

    /// Reads the newest versions of a [stored row](stored_row) from the keys that have a write pointer.
    pub(super) fn read_versions(
        &self,
        hints: &Hints,
        stored_row: &[u8],
        at_most: WritePointer,
        limit: usize,
        budget: &mut Budget,
    ) -> Result<Versions, StoreError> {
        let at_least = hints.floors.get(stored_row).map_or(WritePointer(0), |floor| at_most.min(*floor));
        read_row(&self.tree, stored_row, at_least..=at_most, limit, budget)
    }

    /// Reads a page of a partition's rows from the keys that have a write pointer.
    fn read_version_range(&self, locked: Locked<'_>, range: RowRange<'_>, budget: Budget) -> Result<Page, StoreError> {
        let start = stored_row(locked.partition, range.start);
        let end = stored_row(locked.partition, range.end);
        let cursor = Cursor::in_order(&self.tree, Some(&locked.hints.gaps), &start..&end, range.order);
        Ok(without_prefix(read_page(cursor, range.at_most, range.limits, budget)?, PREFIX_BYTES))
    }

    /// Reads a page of a range that starts among the rows of tables, and may go on into the reserved rows.
    fn read_table_and_reserved_rows(
        &self,
        newest_gaps: &Mutex<Gaps>,
        locked: Locked<'_>,
        range: RowRange<'_>,
        mut budget: Budget,
    ) -> Result<Page, StoreError> {
        let mut page = self.read_table_range(newest_gaps, locked, range, &mut budget)?;
        if page.next.is_some() || range.end <= &RESERVED[..] {
            return Ok(page);
        }
        let rows = range.limits.rows.max(1) - page.rows.len();
        if rows == 0 {
            return Ok(Page { next: Some(RESERVED.to_vec()), ..page });
        }
        let rest = RowRange { start: &RESERVED, limits: PageLimits { rows, ..range.limits }, ..range };
        let reserved = self.read_version_range(locked, rest, budget)?;
        page.rows.extend(reserved.rows);
        Ok(Page { next: reserved.next, ..page })
    }

    /// Changes a partition atomically. The closure `change` gets the current header, collects puts and removals in
    /// [`Changes`], and returns the new header. All of that is then written as one batch.
    ///
    /// Returns the new header, or `None` if the store does not have the partition.
    pub(super) fn change(
        &self,
        action: &'static str,
        partition: Partition,
        change: impl FnOnce(Header, &mut Changes<'_>) -> Result<Header, StoreError>,
    ) -> Result<Option<Header>, StoreError> {
        let _writer = self.writers[lock_index(partition)].take();
        let hints = self.shared_hints(partition);
        let Some(old) = self.cached_state(action, partition, &hints)? else { return Ok(None) };
        let mut changes = Changes::new(&self.tree, partition, old.older_versions, &hints.floors);
        let header = change(old.header, &mut changes)?;
        if action != REPLACE {
            let has_risen = header.position >= old.header.position && header.bound >= old.header.bound;
            assert!(has_risen && header.timeline == old.header.timeline, "only a replacement takes a header back");
        }
        let prepared = changes.finish();
        drop(hints);
        if header != old.header || !prepared.keys.is_empty() {
            self.write_change(action, partition, old, header, prepared)?;
        }
        Ok(Some(header))
    }

    /// Writes a prepared change, and the partition's new `header`. The caller holds the partition's entry in `writers`.
    fn write_change(
        &self,
        action: &'static str,
        partition: Partition,
        old: PartitionState,
        header: Header,
        Prepared { mut keys, floors, older_versions, removed_bytes, older_growth_bytes }: Prepared,
    ) -> Result<(), StoreError> {
        assert!(
            keys.iter().all(|change| PARTITION_ROWS.contains(&change.key[0])),
            "a change of rows spares the records"
        );
        let written_bytes = keys.iter().filter(|change| change.value.is_some()).map(KeyChange::bytes).sum();
        let newest_keys = keys.iter().filter(|change| change.key[0] == NEWEST);
        let newest_hashes = Vec::from_iter(newest_keys.map(|change| key_hash(&change.key)));
        self.admit(action, &keys)?;
        self.note_for_recount(action, partition, &keys)?;
        let mut newest_gaps = self.newest_lock.write().unwrap_or_else(PoisonError::into_inner);
        let mut hints = self.locks[lock_index(partition)].write().unwrap_or_else(PoisonError::into_inner);
        for KeyChange { key, value } in &keys {
            let gaps = if key[0] == NEWEST { newest_gaps.get_mut() } else { hints.gaps.get_mut() };
            let gaps = gaps.unwrap_or_else(PoisonError::into_inner);
            if value.is_some() { gaps.note_put(key) } else { gaps.note_removal(key) }
        }
        // Damage can bring removed versions back, whose second removal would make the count too low.
        let has_losses = !self.tree.view().losses.0.is_empty();
        let older_versions = if has_losses { older_versions.max(old.older_versions) } else { older_versions };
        if older_versions != old.older_versions {
            keys.push(KeyChange::insert(older_count_key(partition), encode(Some(&older_versions.to_be_bytes()))));
        }
        // The header is written even if it is unchanged, because every batch needs an insert.
        keys.push(header_change(partition, header));
        let memtable = self.write(keys);
        hints.unflushed.note_writes(memtable, &newest_hashes);
        if let Some(floors) = floors {
            hints.floors = floors;
        }
        lock(&hints.states).insert(partition, PartitionState { header, older_versions });
        drop(hints);
        drop(newest_gaps);
        self.tree.space().note_older_versions(older_growth_bytes);
        self.reclaimer.note_change(&self.tree, written_bytes, removed_bytes);
        Ok(())
    }

    pub(super) fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        let _writer = self.writers[lock_index(partition)].take();
        if self.manifest()?.is_some() && self.header(ADD, partition)?.is_none() {
            self.write_unlocked(ADD, vec![header_change(partition, header)])?;
        }
        self.header(ADD, partition)
    }

    pub(super) fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        let mut answers = Vec::with_capacity(reads.len());
        for read in reads {
            answers.push(match read.as_reverse_scan() {
                Some(scan) => self.scan_table_rows(&scan)?.into_answer(),
                None => self.answer(READ, read.partition, &read.query)?,
            });
        }
        let searches_all_runs = |read: &&Read| match &read.query {
            Query::Header => false,
            Query::Row { row, .. } => !has_newest_key(row),
            Query::Range { .. } | Query::ReverseRange { .. } => true,
        };
        let searches = reads.iter().filter(searches_all_runs).count();
        if searches > 0 {
            self.reclaimer.note_reads(&self.tree, searches as u64);
        }
        Ok(answers)
    }

    pub(super) fn scan_partitions(&self, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
        let scanned = self.scan_table_rows(scan)?;
        self.reclaimer.note_reads(&self.tree, 1);
        Ok(scanned)
    }

    pub(super) fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        let mut call = intake::Call::default();
        let samples_rows = self.tree.exceeds_memory();
        self.intake.note_size(samples_rows);
        let apply = |step: &Step<'_>| {
            // This loop over atomic changes (steps) can run for long without ever blocking. Yield before each step, or
            // other threads that are ready to run on this processor would wait for whole time slices.
            std::thread::yield_now();
            let run = || self.change(APPLY, step.partition, |header, rows| step.run(header, rows));
            // A step that takes no entries is garbage collection, which no commit has to wait for.
            if step.to <= step.from {
                return run();
            }
            let (began, bytes) = (Instant::now(), intake::bytes_of(step));
            if samples_rows && let Some(row) = self.intake.next_sample(step, bytes) {
                self.intake.note_sample(self.has_table_row(row));
            }
            let header = run();
            let now = Instant::now();
            self.intake.note_step(&mut call, intake::TimedStep { bytes, time: now - began }, now);
            header
        };
        steps.iter().map(apply).collect()
    }

    /// A row that cannot be read counts as present. The step then meets the same failure, if it needs the row.
    fn has_table_row(&self, row: &[u8]) -> bool {
        row.len() <= ROW_BYTES_MAX && !matches!(self.tree.unchecked().get(&newest_key(row)), Ok(None))
    }

    pub(super) fn replace_header(
        &self,
        partition: Partition,
        old: Header,
        new: Header,
    ) -> Result<Option<Header>, StoreError> {
        self.change(REPLACE, partition, |found, _| Ok(if found == old { new } else { found }))
    }

    pub(super) fn confirm(&self, partitions: &[Partition]) -> Result<Confirmation, StoreError> {
        let mut headers = Vec::with_capacity(partitions.len());
        for &partition in partitions {
            headers.push(self.answer(CONFIRM, partition, &Query::Header)?.header);
        }
        self.flush()?;
        Ok(Confirmation { headers, replicas: 0, confirmed: 0 })
    }

    /// Returns the headers that the tables have, without waiting for a flush.
    pub(super) fn confirm_flushed(&self, partitions: &[Partition]) -> Result<Confirmation, StoreError> {
        self.tree.flush_if_overdue().map_err(|error| self.failed_flush(CONFIRM, error))?;
        let view = self.tree.view();
        let mut headers = Vec::with_capacity(partitions.len());
        for &partition in partitions {
            let key = header_key(partition);
            let stored = value_of(view.tables.entry(&key, key_hash(&key)).map_err(doubtful(CONFIRM))?);
            headers.push(stored.map_or(Ok(None), |value| decode(&value))?.as_deref().map(Header::decode).transpose()?);
        }
        Ok(Confirmation { headers, replicas: 0, confirmed: 0 })
    }
}

#[cfg(test)]
mod tests {
    use seriatim_core::feed::Timeline;

    use super::super::changes::Floors;
    use super::*;
    use crate::partitions::{Position, Put, Reach, Removal, StepRows};

    #[test]
    fn readers_go_on_while_a_step_is_prepared() {
        let directory = tempfile::tempdir().unwrap();
        let [old, new] = [1, 2].map(|number| Header::draft(Timeline(number)));
        let store = Engine::of_one_partition(directory.path(), old);
        let can_read = || store.locks[0].try_read().is_ok() && store.newest_lock.try_read().is_ok();
        let prepare = |_, _: &mut Changes<'_>| Ok(if can_read() { new } else { old });
        assert_eq!(store.change(REPLACE, 0, prepare).unwrap(), Some(new));
    }

    /// A count that is too low would hide older versions, and a count that is too high would cause needless searches.
    #[test]
    fn count_of_older_versions_is_exact() {
        const ROWS: [&[u8]; 3] = [b"a", b"b", b"c"];
        let directory = tempfile::tempdir().unwrap();
        let timeline = Timeline(1);
        let store = Engine::of_one_partition(directory.path(), Header::draft(timeline));
        let mut random = fastrand::Rng::with_seed(1);
        let at = Position::default();
        let bound = WritePointer(0);
        for _ in 0..300 {
            let mut puts = Vec::new();
            for _ in 0..random.u8(..6) {
                let value = random.bool().then_some(&b"value"[..]);
                puts.push(Put { row: ROWS[random.usize(..3)], version: WritePointer(random.u64(..8)), value });
            }
            let mut removals = Vec::new();
            for _ in 0..random.u8(..4) {
                let reach = [Reach::Only, Reach::Hidden, Reach::UpTo, Reach::Below][random.usize(..4)];
                removals.push(Removal { row: ROWS[random.usize(..3)], version: WritePointer(random.u64(..8)), reach });
            }
            let step = Step { partition: 0, timeline, from: at, to: at, puts, overwrites: Vec::new(), removals, bound };
            store.apply(&[step]).unwrap();
            let older = store.tree.range_inclusive(&stored_row(0, b"a"), &stored_row(0, b"d")).count();
            assert_eq!(store.older_count(READ, 0).unwrap(), older as u64);
        }
    }

    #[test]
    fn overwriting_delete_of_an_absent_row_writes_no_key() {
        let directory = tempfile::tempdir().unwrap();
        let store = Engine::of_one_partition(directory.path(), Header::draft(Timeline(1)));
        let floors = Floors::new();
        let mut changes = Changes::new(&store.tree, 0, 1, &floors);
        changes.overwrite(&[Put { row: b"job", version: WritePointer(1), value: None }]).unwrap();
        assert!(changes.finish().keys.is_empty());
    }
}
