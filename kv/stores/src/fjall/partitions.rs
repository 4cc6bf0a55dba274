//! The locks and the calls of a logged database. `keys.rs` has the layouts in which its partitions are stored.
//!
//! A partition's header records how far the partition has applied the feed of commits. A [`Step`] is one atomic change
//! of a partition's rows and header. It is written as one record of fjall's journal, so a crash keeps all steps up to
//! some point and loses the later ones.
//!
//! fjall's readers can see a part of a record, so locks keep them out while a step is written. A thread takes the locks
//! in the order of this table.
//!
//! | lock | a step | a read of a row or header | a range of one partition | a scan of layout 2 |
//! |---|---|---|---|---|
//! | the partition's entry in `writers` | holds it throughout | | | |
//! | `newest_lock`, only in layout 2 | holds it to write | | shares it for table rows | shares it |
//! | the partition's entry in `locks` | holds it to write | shares it | shares it | shares it for a moment |
//!
//! Before the write, a step looks up the versions that it moves or removes. That takes much longer than the write, so
//! the step only shares the partition's lock meanwhile, and gives the lock up before it takes `newest_lock`.

use std::sync::{Mutex, PoisonError, RwLockReadGuard};

use fjall::{OwnedWriteBatch, PersistMode};
use seriatim_core::WritePointer;

use super::changes::{Changes, KeyChange, Prepared};
use super::gaps::Gaps;
use super::hints::{Hints, PartitionState, lock_index};
use super::keys::{
    FALSE_HEADER, NEWEST, PREFIX_BYTES, ROW_BYTES_MAX, has_newest_key, header_key, manifest_key, older_count_key,
    record_key, stored_row,
};
use super::newest::{Locked, RowRange};
use super::scan::{Cursor, read_page};
use super::unflushed::KeyHash;
use super::{ANCHOR, FjallStore, decode, doubtful, encode, fence};
use crate::lock;
use crate::partitions::convertible::Convertible;
use crate::partitions::sides::{Access, Sided};
use crate::partitions::{
    ADD, APPLY, Answer, CONFIRM, CREATE, Confirmation, Header, Layout, Partition, Partitions, Query, READ, REPLACE,
    Read, Scanned, Step, StoreIsDirect, StoreScan, Upgradable, UpgradeStage, Wait, check_overwrites, check_steps,
    row_page, scan_each_partition, without_prefix,
};
use crate::{Budget, Page, PageLimits, RESERVED, Store, StoreError, Versions};

/// The text that a store of layout 2 has where earlier releases look for a manifest and for headers. They meet it only
/// if they get past the [`fence`], and quote it when they fail to decode it.
const NOTICE: &[u8] = b"this store needs a newer release of Seriatim";

/// Reads the headers of all partitions in a store, in both layouts. `scan` returns a page of the store's rows between a
/// start and an end, so that this works both for an open store and for the preview of a closed store.
pub(super) fn headers_in(
    scan: impl Fn(&[u8], &[u8], PageLimits) -> Result<Page, StoreError>,
) -> Result<Vec<Header>, StoreError> {
    let mut headers = Vec::new();
    let mut next = Some([&RESERVED[..], b"h"].concat());
    while let Some(start) = next {
        let page = scan(&start, &[&RESERVED[..], FALSE_HEADER].concat(), Default::default())?;
        for version in page.rows.iter().flat_map(|found| &found.versions.newest) {
            headers.push(Header::decode(version.value.as_deref().unwrap_or_default())?);
        }
        next = page.next;
    }
    Ok(headers)
}

impl FjallStore {
    /// Shares a partition's lock.
    pub(super) fn shared_hints(&self, partition: Partition) -> RwLockReadGuard<'_, Hints> {
        self.locks[lock_index(partition)].read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The layout in which a call finds its partitions. Fails in a forked child, and if the upgrade rules the call out.
    fn layout_for(&self, access: Access, action: &'static str) -> Result<Layout, StoreError> {
        self.check_process(action)?;
        access.layout(self.kind.stage(), action)
    }

    fn value(&self, action: &'static str, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.check_process(action)?;
        self.rows.get(key).map_err(doubtful(action))?.map_or(Ok(None), |value| decode(&value))
    }

    pub(super) fn header(
        &self,
        action: &'static str,
        layout: Layout,
        partition: Partition,
    ) -> Result<Option<Header>, StoreError> {
        self.value(action, &header_key(layout, partition))?.as_deref().map(Header::decode).transpose()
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
        layout: Layout,
        partition: Partition,
        hints: &Hints,
    ) -> Result<Option<PartitionState>, StoreError> {
        if let Some(state) = lock(&hints.states).get(&(layout as u8, partition)) {
            return Ok(Some(*state));
        }
        let Some(header) = self.header(action, layout, partition)? else { return Ok(None) };
        let older_versions = if layout == Layout::Two { self.older_count(action, partition)? } else { 0 };
        let state = PartitionState { header, older_versions };
        lock(&hints.states).insert((layout as u8, partition), state);
        Ok(Some(state))
    }

    /// Raises the [`fence`], a deliberate defect in the store's files that keeps out the releases which do not know
    /// this layout. Returns an unwritten batch that gives the store its manifest in this layout.
    pub(super) fn manifest_batch(
        &self,
        action: &'static str,
        layout: Layout,
        manifest: &[u8],
    ) -> Result<OwnedWriteBatch, StoreError> {
        fence::raise(&self.directory, layout).map_err(doubtful(action))?;
        let mut batch = self.database.batch();
        batch.insert(&self.rows, manifest_key(layout), encode(Some(manifest)));
        if layout == Layout::Two {
            batch.insert(&self.rows, manifest_key(Layout::One), encode(Some(NOTICE)));
            batch.insert(&self.rows, record_key(FALSE_HEADER), encode(Some(NOTICE)));
        }
        Ok(batch)
    }

    /// Makes the store logged. The manifest and the partitions' first headers are written as one atomic record.
    pub(super) fn write_manifest(
        &self,
        action: &'static str,
        layout: Layout,
        manifest: &[u8],
        partitions: &[Partition],
        header: Header,
    ) -> Result<(), StoreError> {
        let mut batch = self.manifest_batch(action, layout, manifest)?;
        for partition in partitions {
            batch.insert(&self.rows, header_key(layout, *partition), encode(Some(&header.encode())));
        }
        self.write_batch(action, batch)
    }

    /// Reads a partition's header and the rows that `query` asks for. The partition's lock is held for both, so the
    /// rows match the header.
    fn answer(
        &self,
        action: &'static str,
        layout: Layout,
        partition: Partition,
        query: &Query,
    ) -> Result<Answer, StoreError> {
        let visits_newest = matches!(query, Query::Range { start, .. } if has_newest_key(layout, start));
        let newest_gaps = visits_newest.then(|| self.newest_lock.read().unwrap_or_else(PoisonError::into_inner));
        let hints = self.shared_hints(partition);
        let Some(state) = self.cached_state(action, layout, partition, &hints)? else { return Ok(Answer::default()) };
        let locked = Locked { partition, state, hints: &hints };
        let page = match query {
            Query::Header => Page::default(),
            Query::Row { row, at_most, limit } if has_newest_key(layout, row) => {
                row_page(row, self.read_table_row(locked, row, *at_most, (*limit).max(1))?)
            }
            Query::Row { row, at_most, limit } => {
                let stored = stored_row(layout, partition, row);
                row_page(row, self.read_versions(&hints, &stored, *at_most, (*limit).max(1), &mut Budget::page())?)
            }
            Query::Range { start, end, at_most, limits, share }
            | Query::ReverseRange { start, end, at_most, limits, share } => {
                let range = RowRange { start, end, order: query.order(), at_most: *at_most, limits: *limits };
                let budget = Budget::of_share(*share);
                match &newest_gaps {
                    Some(gaps) => self.read_table_and_reserved_rows(gaps, locked, range, budget)?,
                    None => self.read_version_range(layout, locked, range, budget)?,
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
        self.read_row(stored_row, at_least..=at_most, limit, budget)
    }

    /// Reads a page of a partition's rows from the keys that have a write pointer.
    fn read_version_range(
        &self,
        layout: Layout,
        locked: Locked<'_>,
        range: RowRange<'_>,
        budget: Budget,
    ) -> Result<Page, StoreError> {
        let start = stored_row(layout, locked.partition, range.start);
        let end = stored_row(layout, locked.partition, range.end);
        let cursor = Cursor::in_order(&self.rows, Some(&locked.hints.gaps), &start..&end, range.order);
        Ok(without_prefix(read_page(cursor, range.at_most, range.limits, budget)?, PREFIX_BYTES))
    }

    /// Reads a page of a range in layout 2 that starts among the rows of tables, and may go on into the reserved rows.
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
        let reserved = self.read_version_range(Layout::Two, locked, rest, budget)?;
        page.rows.extend(reserved.rows);
        Ok(Page { next: reserved.next, ..page })
    }

    /// Changes a partition atomically. The closure `change` gets the current header, collects puts and removals in
    /// [`Changes`], and returns the new header. All of that is then written as one record of the journal.
    ///
    /// Returns the new header, or `None` if the store does not have the partition.
    fn change(
        &self,
        action: &'static str,
        access: Access,
        partition: Partition,
        change: impl FnOnce(Header, &mut Changes<'_>) -> Result<Header, StoreError>,
    ) -> Result<Option<Header>, StoreError> {
        self.check_process(action)?;
        let _writer = lock(&self.writers[lock_index(partition)]);
        let layout = access.layout(self.kind.stage(), action)?;
        let hints = self.shared_hints(partition);
        let Some(old) = self.cached_state(action, layout, partition, &hints)? else { return Ok(None) };
        let mut changes = Changes::new(&self.rows, layout, partition, old.older_versions, &hints.floors);
        let header = change(old.header, &mut changes)?;
        let prepared = changes.finish();
        drop(hints);
        if header != old.header || !prepared.keys.is_empty() {
            self.write_change(action, layout, partition, old, header, prepared)?;
        }
        Ok(Some(header))
    }

    /// Writes a prepared change, and the partition's new `header`. The caller holds the partition's entry in `writers`.
    fn write_change(
        &self,
        action: &'static str,
        layout: Layout,
        partition: Partition,
        old: PartitionState,
        header: Header,
        Prepared { keys, floors, older_versions, removed_bytes }: Prepared,
    ) -> Result<(), StoreError> {
        // `Database::batch` has this durability too, but no capacity.
        let batch = OwnedWriteBatch::with_capacity(self.database.clone(), keys.len() + 2);
        let mut batch = batch.durability(Some(PersistMode::Buffer));
        let newest_keys = keys.iter().filter(|change| change.key[0] == NEWEST);
        let newest_hashes = Vec::from_iter(newest_keys.map(|change| KeyHash::of(&change.key)));
        let mut newest_gaps =
            (layout == Layout::Two).then(|| self.newest_lock.write().unwrap_or_else(PoisonError::into_inner));
        let mut hints = self.locks[lock_index(partition)].write().unwrap_or_else(PoisonError::into_inner);
        // If the write below fails, it may or may not have taken effect, so the partition's state and the floors
        // of its rows are unknown. They therefore stay out of the hints until the write has succeeded.
        let old_floors = std::mem::take(&mut hints.floors);
        lock(&hints.states).remove(&(layout as u8, partition));
        let mut written_bytes = 0;
        for KeyChange { key, value } in keys {
            let gaps = match &mut newest_gaps {
                Some(gaps) if key[0] == NEWEST => gaps.get_mut(),
                _ => hints.gaps.get_mut(),
            };
            let gaps = gaps.unwrap_or_else(PoisonError::into_inner);
            if let Some(value) = value {
                written_bytes += (key.len() + value.len()) as u64;
                gaps.note_put(&key);
                batch.insert(&self.rows, key, value);
            } else {
                gaps.note_removal(&key);
                batch.remove(&self.rows, key);
            }
        }
        if older_versions != old.older_versions {
            batch.insert(&self.rows, older_count_key(partition), encode(Some(&older_versions.to_be_bytes())));
        }
        // The header is written even if it is unchanged. This insert keeps the record's sequence number in fjall's
        // tables after compaction has dropped the removals. Otherwise the next opening would take the record for lost.
        batch.insert(&self.rows, header_key(layout, partition), encode(Some(&header.encode())));
        let written = self.write_batch(action, batch);
        if layout == Layout::Two {
            hints.unflushed.note_writes(&self.rows, &newest_hashes);
        }
        written?;
        hints.floors = floors.unwrap_or(old_floors);
        lock(&hints.states).insert((layout as u8, partition), PartitionState { header, older_versions });
        drop(hints);
        drop(newest_gaps);
        self.reclaimer.note_change(written_bytes, removed_bytes);
        Ok(())
    }
}

impl Sided for FjallStore {
    fn add_by(&self, access: Access, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        self.check_process(ADD)?;
        let _writer = lock(&self.writers[lock_index(partition)]);
        let _alone = self.locks[lock_index(partition)].write().unwrap_or_else(PoisonError::into_inner);
        let layout = access.layout(self.kind.stage(), ADD)?;
        if self.kind.is_logged() && self.header(ADD, layout, partition)?.is_none() {
            self.rows.insert(header_key(layout, partition), encode(Some(&header.encode()))).map_err(doubtful(ADD))?;
        }
        self.header(ADD, layout, partition)
    }

    fn read_by(&self, access: Access, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        let layout = self.layout_for(access, READ)?;
        let mut answers = Vec::with_capacity(reads.len());
        for read in reads {
            answers.push(match read.as_reverse_scan() {
                Some(scan) if layout == Layout::Two => self.scan_table_rows(&scan)?.into_answer(),
                _ => self.answer(READ, layout, read.partition, &read.query)?,
            });
        }
        let searches_all_runs = |read: &&Read| match &read.query {
            Query::Header => false,
            Query::Row { row, .. } => !has_newest_key(layout, row),
            Query::Range { .. } | Query::ReverseRange { .. } => true,
        };
        let searches = reads.iter().filter(searches_all_runs).count();
        if searches > 0 {
            self.reclaimer.note_reads(searches as u64);
        }
        Ok(answers)
    }

    fn apply_by(&self, access: Access, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        check_steps(steps, ROW_BYTES_MAX)?;
        let layout = self.layout_for(access, APPLY)?;
        if self.kind.is_logged() {
            check_overwrites(steps, layout)?;
        }
        let apply = |step: &Step<'_>| {
            // This loop over atomic changes (steps) can run for long without ever blocking. Yield before each step, or
            // other threads that are ready to run on this processor would wait for whole time slices.
            std::thread::yield_now();
            self.change(APPLY, access, step.partition, |header, rows| step.run(header, rows))
        };
        steps.iter().map(apply).collect()
    }

    fn replace_header_by(
        &self,
        access: Access,
        partition: Partition,
        old: Header,
        new: Header,
    ) -> Result<Option<Header>, StoreError> {
        self.change(REPLACE, access, partition, |found, _| Ok(if found == old { new } else { found }))
    }

    fn confirm_by(&self, access: Access, partitions: &[Partition]) -> Result<Confirmation, StoreError> {
        let layout = self.layout_for(access, CONFIRM)?;
        let mut headers = Vec::with_capacity(partitions.len());
        for &partition in partitions {
            headers.push(self.answer(CONFIRM, layout, partition, &Query::Header)?.header);
        }
        self.flush()?;
        Ok(Confirmation { headers, replicas: 0, confirmed: 0 })
    }
}

impl Partitions for FjallStore {
    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        // The notice replaces the manifest of layout 1 only after the manifest of layout 2 has been inserted. So a
        // reader that finds the notice first also finds that manifest.
        let first = self.value(READ, &manifest_key(Layout::One))?;
        Ok(self.value(READ, &manifest_key(Layout::Two))?.or(first))
    }

    /// Returns the store's memory address as its unique name. A directory can be open only once, so no two values of
    /// this type are the same store.
    fn check_creation(&self) -> Result<String, StoreError> {
        Ok(format!("{self:p}"))
    }

    fn create(
        &self,
        layout: Layout,
        manifest: &[u8],
        partitions: &[Partition],
        header: Header,
    ) -> Result<Vec<u8>, StoreError> {
        self.layout_for(Access::InService, CREATE)?;
        let _all = self.locks.each_ref().map(|lock| lock.write().unwrap_or_else(PoisonError::into_inner));
        let earlier = self.manifest()?;
        if earlier.is_none() {
            let has_rows = self.rows.range(..ANCHOR.to_vec()).next().is_some();
            if has_rows || !self.kind.claim_logged(UpgradeStage::of_new_store(layout)) {
                return Err(StoreIsDirect::refusal());
            }
            self.write_manifest(CREATE, layout, manifest, partitions, header)?;
        }
        self.flush()?;
        Ok(earlier.unwrap_or_else(|| manifest.to_vec()))
    }

    fn layout(&self) -> Result<Option<Layout>, StoreError> {
        self.check_process(READ)?;
        self.kind.stage().map(|stage| Access::InService.layout(Some(stage), READ)).transpose()
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        self.add_by(Access::InService, partition, header)
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        self.read_by(Access::InService, reads)
    }

    fn scan_partitions(&self, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
        if self.layout_for(Access::InService, READ)? == Layout::One {
            return scan_each_partition(scan, |reads| self.read(reads));
        }
        let scanned = self.scan_table_rows(scan)?;
        self.reclaimer.note_reads(1);
        Ok(scanned)
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        self.apply_by(Access::InService, steps)
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        self.replace_header_by(Access::InService, partition, old, new)
    }

    fn confirm(&self, partitions: &[Partition], _: u32, _: Wait<'_>) -> Result<Confirmation, StoreError> {
        self.confirm_by(Access::InService, partitions)
    }

    fn reclaim_space(&self, is_stopping: &mut dyn FnMut() -> bool) {
        if self.check_process("give space back").is_ok() {
            self.reclaimer.clean(is_stopping);
        }
    }

    fn convertible(&self) -> Option<&dyn Convertible> {
        Some(self)
    }

    fn upgradable(&self) -> Option<&dyn Upgradable> {
        Some(self)
    }
}

#[cfg(test)]
mod tests {
    use seriatim_core::feed::Timeline;

    use super::super::changes::Floors;
    use super::*;
    use crate::Durability;
    use crate::partitions::{Position, Put, Reach, Removal, StepRows};

    #[test]
    fn cached_header_follows_changes_and_an_undone_conversion() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Process).unwrap();
        let header_of = |partition| store.answer(READ, Layout::One, partition, &Query::Header).unwrap().header;
        let [old, new] = [1, 2].map(|number| Header::draft(Timeline(number)));
        store.set_aside(b"manifest", &[0], old).unwrap();
        assert_eq!([0, 16].map(header_of), [Some(old), None]);
        store.add(16, old).unwrap();
        store.replace_header(0, old, new).unwrap();
        assert_eq!([0, 16].map(header_of), [Some(new), Some(old)]);
        store.put_back(&[0, 16], new).unwrap();
        assert_eq!([0, 16].map(header_of), [None, None]);
    }

    #[test]
    fn readers_go_on_while_a_step_is_prepared() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Process).unwrap();
        let [old, new] = [1, 2].map(|number| Header::draft(Timeline(number)));
        store.create(Layout::Two, b"manifest", &[0], old).unwrap();
        let can_read = || store.locks[0].try_read().is_ok() && store.newest_lock.try_read().is_ok();
        let prepare = |_, _: &mut Changes<'_>| Ok(if can_read() { new } else { old });
        assert_eq!(store.change(APPLY, Access::InService, 0, prepare).unwrap(), Some(new));
    }

    /// A count that is too low would hide older versions, and a count that is too high would cause needless searches.
    #[test]
    fn count_of_older_versions_is_exact() {
        const ROWS: [&[u8]; 3] = [b"a", b"b", b"c"];
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Process).unwrap();
        let timeline = Timeline(1);
        store.create(Layout::Two, b"manifest", &[0], Header::draft(timeline)).unwrap();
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
            let older = store.rows.prefix(stored_row(Layout::Two, 0, &[])).count();
            assert_eq!(store.older_count(READ, 0).unwrap(), older as u64);
        }
    }

    #[test]
    fn overwriting_delete_of_an_absent_row_writes_no_key() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Process).unwrap();
        let floors = Floors::new();
        let mut changes = Changes::new(&store.rows, Layout::Two, 0, 1, &floors);
        changes.overwrite(&[Put { row: b"job", version: WritePointer(1), value: None }]).unwrap();
        assert!(changes.finish().keys.is_empty());
    }
}
