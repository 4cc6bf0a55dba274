//! The background thread that flushes, compacts, purges, verifies tables, and replaces damaged tables.
//!
//! A long job looks after each portion whether a flush is waiting, and does that flush. So one thread is enough, and a
//! flush never waits long.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use lsm_tree::compaction::Choice;
use lsm_tree::{AbstractTree, AnyTree, InternalValue, SeqNo, TableId};

use super::super::damage::loss::{Loss, Losses};
use super::super::damage::salvage::Salvage;
use super::super::damage::spare::{self, SpareKeys};
use super::super::files::{give_to_owner, if_found};
use super::super::keys::is_vital;
use super::super::manifest::{Listed, Manifest, table_path, tables_folder};
use super::super::memory::Sizes;
use super::super::new_table::{NewTable, to_io};
use super::super::space::Space;
use super::super::table_file::TableFile;
use super::Shared;
use super::disposal::Disposal;
use super::failure::{ReadFailure, suspects_in};
use super::files::Files;
use super::filter::Filters;
use super::flush_size::FlushSize;
use super::memtable::Memtable;
use super::output::Output;
use super::pace::Pace;
use super::purge::{self, Copied, Group, Standstill};
use super::requests::{Compacted, Job, Requests};
use super::schedule::{Compaction, FLUSHED_TABLES_MAX, PurgeClock, REFUSING_TABLES, compactions, is_behind};
use super::scrub::Scrub;
use super::view::{Tables, View};
use crate::lock;
use crate::partitions::Crowding;

/// The longest time that the worker waits for the readers of a view that it has replaced.
const READERS_WAIT_MAX: Duration = Duration::from_millis(100);
/// With more removals than this among the spare keys, those keys are read from the tables again.
const SPARE_REMOVALS_MAX: usize = 1024;
/// The number of tables in level 0 at which a rewrite gives way to ordinary compactions.
const REWRITE_FLUSHED_TABLES_MAX: usize = 12;
/// A merge reads obsolete tables of at most the size of this many memtables, which takes a second on a cloud volume.
/// Deleting the tables beforehand has a price too: it empties the cache.
const MERGED_OBSOLETE_MEMTABLES_MAX: u64 = 4;
/// The search for obsolete tables ends after this many flushes, so that level 0 gets its turn again.
const SEARCH_FLUSHES_MAX: usize = 4;
/// The search also ends once it has found the size of this many memtables, which the disposal can take.
const DELETED_MEMTABLES_MAX: u64 = 32;

/// Is told each position that has become durable. If it fails, the flush counts as failed, and it is told again.
pub(in crate::fjall) type FlushListener = Box<dyn FnMut(u64) -> io::Result<()> + Send>;

/// Only the worker's thread locks the mutexes. A compaction's filter needs their content through a shared reference.
pub(super) struct Worker {
    shared: Arc<Shared>,
    pub files: Files,
    filters: Arc<Filters>,
    on_flush: Mutex<FlushListener>,
    flush_size: Mutex<FlushSize>,
    purge_clock: Mutex<PurgeClock>,
    standstill: Mutex<Option<Standstill>>,
    pace: Mutex<Pace>,
    disposal: Mutex<Disposal>,
    /// The vital keys of the current tables, unless the last attempt to read them has failed.
    spare_keys: Mutex<Option<SpareKeys>>,
    /// Lets a test pretend that the volume has at most this much room.
    #[cfg(test)]
    pub room_max: AtomicU64,
}

/// What a compaction has to allow, and when it gives up.
#[derive(Clone, Copy)]
struct Terms {
    allows_flushes: bool,
    is_paced: bool,
    flushed_tables_max: usize,
}

impl Worker {
    pub fn open(directory: &Path, sizes: Sizes, space: Arc<Space>, on_flush: FlushListener) -> io::Result<Arc<Worker>> {
        let filters = Arc::new(Filters::default());
        let files = Files::open(directory, sizes.cache_bytes, filters.clone())?;
        let tables = Arc::new(Tables::of(&files.tree()));
        let losses = Arc::new(Losses::read(&files.directory, tables.position())?);
        let shared = Arc::new(Shared {
            directory: files.directory.clone(),
            sizes,
            space,
            next_number: Mutex::new(tables.position()),
            requests: Mutex::new(Requests::new(tables.position())),
            view: ArcSwap::from_pointee(View { active: Arc::new(Memtable::new(1)), sealed: None, tables, losses }),
            replacements: AtomicU64::new(0),
            has_changed: Condvar::new(),
        });
        Ok(Arc::new(Worker {
            shared,
            files,
            filters,
            on_flush: Mutex::new(on_flush),
            flush_size: Mutex::default(),
            purge_clock: Mutex::default(),
            standstill: Mutex::default(),
            pace: Mutex::default(),
            disposal: Mutex::new(Disposal::new()),
            spare_keys: Mutex::default(),
            #[cfg(test)]
            room_max: AtomicU64::new(u64::MAX),
        }))
    }

    pub fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.shared)
    }

    pub fn run(self: Arc<Worker>) {
        let _end = ReportsEnd(&self.shared);
        let mut scrub = Scrub::default();
        loop {
            let until_disposal = self.dispose().unwrap_or(Duration::MAX);
            let mut requests = lock(&self.shared.requests);
            let job = requests.take_job(self.is_memtable_due());
            if let Job::Wait(time) = job {
                requests = self.shared.wait(requests, Some(time.min(until_disposal)));
            }
            drop(requests);
            match job {
                Job::Flush => self.report_flush(&self.files.with_cleanup(|| self.flush())),
                Job::Examine(id) => self.report_examination(&self.files.with_cleanup(|| self.examine(id))),
                Job::Compact => self.report_compaction(&self.files.with_cleanup(|| self.compact())),
                Job::Rewrite => self.report_rewrite(&self.files.with_cleanup(|| self.rewrite())),
                Job::Scrub => self.scrub(&mut scrub),
                Job::Wait(_) => {}
                Job::End => return,
            }
            if self.files.has_lost_its_manifest() {
                return;
            }
            scrub.forget_deleted(&self.tables());
        }
    }

    fn is_memtable_due(&self) -> bool {
        let view = self.shared.view.load();
        view.sealed.is_some() || view.active.size() >= self.shared.sizes.memtable_bytes
    }

    fn tables(&self) -> Arc<Tables> {
        Arc::clone(&self.shared.view.load().tables)
    }

    /// The bytes that a flush or the copy of a table may take now.
    fn room(&self) -> u64 {
        let room = self.shared.space.room();
        #[cfg(test)]
        let room = room.min(self.room_max.load(Ordering::Relaxed));
        room
    }

    fn room_for_compaction(&self) -> u64 {
        let room = self.shared.space.room_for_compaction();
        #[cfg(test)]
        let room = room.min(self.room_max.load(Ordering::Relaxed));
        room
    }

    /// Frees some space of deleted tables, if that is due. Returns the time until more is due.
    fn dispose(&self) -> Option<Duration> {
        let mut disposal = lock(&self.disposal);
        if disposal.time_until_step()?.is_zero() {
            disposal.step(self.shared.space.room());
        }
        disposal.time_until_step()
    }

    fn new_output(&self) -> Output {
        Output::new(self.files.tree(), tables_folder(&self.files.directory))
    }

    /// Flushes the sealed memtable, or else seals and flushes the active memtable. Returns the durable position.
    pub fn flush(&self) -> io::Result<u64> {
        if let Some(memtable) = self.seal() {
            self.check_room(&memtable).inspect_err(|_| lock(&self.purge_clock).note_blocked_flush())?;
            lock(&self.shared.requests).does_flush_lack_room = false;
            assert!(
                memtable.highest_number() >= self.tables().position().checked_sub(1),
                "memtables are flushed in order"
            );
            let vital_entries = self.write_table(&memtable).map_err(to_io)?;
            lock(&self.purge_clock).note_flush(memtable.size());
            // Reading the keys from the tables takes many blocks of each, which large values can make gigabytes.
            let position = Tables::of(&self.files.tree()).position();
            assert!(memtable.highest_number() < Some(position), "the tables reach the end of a flushed memtable");
            let spare = lock(&self.spare_keys).take().map(|spare| spare.after_flush(vital_entries, position));
            drop(memtable);
            self.publish_tables(|view| view.sealed = None);
            self.save_spare_keys(spare);
            self.shared.space.grow_ballast(self.tables().bytes);
        }
        let position = self.tables().position();
        lock(&self.on_flush)(position)?;
        Ok(position)
    }

    /// Fails if the table of this memtable would not fit on the disk, or into the manifest.
    fn check_room(&self, memtable: &Memtable) -> io::Result<()> {
        // A flush that filled the disk before it failed would make the sequencer's log fail too.
        if !lock(&self.flush_size).fits(memtable, self.room()) {
            return Err(ErrorKind::StorageFull.into());
        }
        if self.tables().flushed_count() >= FLUSHED_TABLES_MAX {
            return Err(io::Error::other("too many of its files are waiting for a compaction"));
        }
        Ok(())
    }

    /// Returns the sealed memtable, after sealing the active memtable if there is none. `None` if nothing is unflushed.
    fn seal(&self) -> Option<Arc<Memtable>> {
        self.shared.change_view(|view| {
            if view.sealed.is_none() && view.active.highest_number().is_some() {
                let next = Arc::new(Memtable::new(view.active.id() + 1));
                view.sealed = Some(std::mem::replace(&mut view.active, next));
            }
        });
        self.shared.view.load().sealed.clone()
    }

    /// Returns the entries with [vital](is_vital) keys, which saves their spare a second pass over the memtable.
    fn write_table(&self, memtable: &Memtable) -> lsm_tree::Result<Vec<InternalValue>> {
        let (mut output, mut vital_entries) = (self.new_output(), Vec::new());
        let entries = memtable.iter().map(|entry| {
            if is_vital(&entry.key.user_key) {
                vital_entries.push(entry.clone());
            }
            output.add(entry.key.user_key.len() + entry.value.len())?;
            Ok(entry)
        });
        let tree = self.files.tree();
        let tables = tree.flush_to_tables(entries)?.map(|(tables, _)| tables).unwrap_or_default();
        tree.register_tables(&tables, None, None, &[], SeqNo::MAX)?;
        Ok(vital_entries)
    }

    /// Does a flush that is waiting, in the middle of another job. That job must fail if the flush fails, so that it
    /// installs no manifest before the cleanup. A flush without room waits, because the job may be what makes the room.
    fn flush_meanwhile(&self) -> io::Result<()> {
        let is_due = lock(&self.shared.requests).is_flush_due(self.is_memtable_due());
        if !is_due {
            return Ok(());
        }
        if self.seal().is_some_and(|memtable| self.check_room(&memtable).is_err()) {
            lock(&self.shared.requests).does_flush_lack_room = true;
            return Ok(());
        }
        let flushed = self.flush();
        self.report_flush(&flushed);
        flushed.map(drop)
    }

    /// Publishes the library's current tables, together with a further `change` of the view.
    fn publish_tables(&self, change: impl FnOnce(&mut View)) {
        let tables = Arc::new(Tables::of(&self.files.tree()));
        if tables.flushed_count() < REFUSING_TABLES {
            self.shared.space.set_compaction_bytes(0);
        }
        let replaced = self.shared.change_view(|view| {
            view.tables = tables;
            change(view);
        });
        self.shared.announce(|_| ());
        self.save_spare_manifest();
        // The last reference frees a memtable or deletes files, which takes too long for a reader's thread.
        let began = Instant::now();
        while Arc::strong_count(&replaced) > 1 && began.elapsed() < READERS_WAIT_MAX {
            thread::sleep(Duration::from_micros(200));
        }
        let obsolete = self.open_obsolete(&replaced.tables, self.tables().ids());
        drop(replaced);
        lock(&self.disposal).adopt(obsolete);
    }

    /// Opens those of the earlier tables that are not `kept`, as far as the disposal takes them.
    fn open_obsolete(&self, earlier: &Tables, kept: impl IntoIterator<Item = TableId>) -> Vec<File> {
        let kept = BTreeSet::from_iter(kept);
        let obsolete = earlier.ids().into_iter().filter(|id| !kept.contains(id));
        let vacancies = lock(&self.disposal).vacancies(self.shared.space.room());
        let open = |id| File::options().write(true).open(table_path(&self.files.directory, id)).ok();
        obsolete.filter_map(open).take(vacancies).collect()
    }

    /// A failure leaves the store without a spare until the next attempt, which harms no intact store.
    fn save_spare_manifest(&self) {
        self.files.manifest().and_then(|manifest| spare::save_manifest(&self.files.directory, &manifest)).ok();
        give_to_owner(&self.files.directory);
    }

    /// Reads the keys from the tables, unless they are `known`. That also drops the removals that no table has any
    /// more.
    fn save_spare_keys(&self, known: Option<SpareKeys>) {
        let known = known.filter(|spare| spare.removals() <= SPARE_REMOVALS_MAX);
        let spare = known.or_else(|| SpareKeys::of(&self.tables()).ok());
        if let Some(spare) = &spare {
            spare.save(&self.files.directory).ok();
            give_to_owner(&self.files.directory);
        }
        *lock(&self.spare_keys) = spare;
    }

    /// Puts tables that the library has not chosen out of service. Readers that fail meanwhile make their call again.
    fn replace_tables(&self, manifest: Manifest, loss: Option<Loss>) -> io::Result<()> {
        lock(&self.shared.requests).is_replacing = true;
        let mut losses = Vec::from_iter(loss);
        let obsolete = self.open_obsolete(&self.tables(), manifest.tables().map(Listed::id));
        // The library opens every table anew, and may so meet damage that has gone unnoticed.
        let installed = self.files.install(&manifest).or_else(|_| self.install_mended(manifest, &mut losses));
        if installed.is_ok() {
            self.publish_tables(|view| Arc::make_mut(&mut view.losses).0.extend(losses.into_iter().map(Arc::new)));
            // Release, paired with the acquire in `Tree::replacements`: a call that sees this count has the new view.
            self.shared.replacements.fetch_add(1, Ordering::Release);
            lock(&self.disposal).adopt(obsolete);
        }
        self.shared.announce(|requests| requests.is_replacing = false);
        installed
    }

    /// Installs a manifest after replacing those of its tables that cannot be opened.
    fn install_mended(&self, mut manifest: Manifest, losses: &mut Vec<Loss>) -> io::Result<()> {
        for id in Vec::from_iter(manifest.tables().map(Listed::id)) {
            if !TableFile::open(&table_path(&self.files.directory, id))?.can_be_opened()? {
                let loss;
                (manifest, loss) = self.salvage(&manifest, id)?;
                losses.extend(loss);
            }
        }
        self.files.install(&manifest)
    }

    fn salvage(&self, manifest: &Manifest, damaged: TableId) -> io::Result<(Manifest, Option<Loss>)> {
        lock(&self.shared.requests).damage_found_at = Some(Instant::now());
        let (new_id, flushed_to) = (self.files.take_table_id(), self.tables().position());
        let salvage = Salvage { keyspace: &self.files.directory, manifest, damaged, new_id, flushed_to };
        // A copy that filled the disk before it failed would make the sequencer's log fail too.
        let needed_bytes = salvage.copy_bytes()?;
        if needed_bytes > self.room() {
            let why = format!("the copy of a damaged file needs {needed_bytes} bytes: make room on its volume");
            return Err(io::Error::new(ErrorKind::StorageFull, why));
        }
        salvage.run()
    }

    /// Does a purge if that is due, or else the next compaction.
    pub fn compact(self: &Arc<Worker>) -> io::Result<Compacted> {
        let volume = self.shared.space.measure();
        if lock(&self.purge_clock).is_due(&self.tables(), volume) && self.purge()? {
            return Ok(Compacted::Some);
        }
        self.merge_next()
    }

    /// Does the next compaction that is due and fits on the volume.
    fn merge_next(self: &Arc<Worker>) -> io::Result<Compacted> {
        let compactions = compactions(&self.tables(), self.shared.sizes);
        let mut lacking_bytes = None;
        for compaction in compactions {
            let allows_flushes = !compaction.stays_in_level_0;
            let terms = Terms { allows_flushes, is_paced: allows_flushes, flushed_tables_max: usize::MAX };
            let inputs = self.inputs_of(&compaction);
            if self.tables().bytes_of(&inputs) <= self.room_for_compaction() && self.delete_obsolete(&inputs)? {
                return Ok(Compacted::Some);
            }
            // A flush during the search may have changed the choice.
            let inputs = self.inputs_of(&compaction);
            let input_bytes = self.tables().bytes_of(&inputs);
            if input_bytes > self.room_for_compaction() {
                lacking_bytes = lacking_bytes.max(Some(input_bytes));
            } else if self.merge(terms, inputs, |tree| tree.compact(compaction.strategy, SeqNo::MAX))? {
                return Ok(Compacted::Some);
            }
        }
        let is_level_0_long = self.tables().flushed_count() >= REFUSING_TABLES;
        self.shared.space.set_compaction_bytes(lacking_bytes.filter(|_| is_level_0_long).unwrap_or(0));
        Ok(if lacking_bytes.is_some() { Compacted::NoRoom } else { Compacted::Nothing })
    }

    /// The tables that a compaction would merge, from new to old.
    fn inputs_of(&self, compaction: &Compaction) -> Vec<TableId> {
        let tree = self.files.tree();
        let choice = compaction.strategy.choose(&tree.current_version(), tree.tree_config(), &Default::default());
        let Choice::Merge(input) = choice else { return Vec::new() };
        self.tables().ids().into_iter().filter(|id| input.table_ids.contains(id)).collect()
    }

    /// Flushes, and merges all tables into the last level, which drops the removed keys. Without room for that, purges
    /// the tables instead, and returns false.
    fn rewrite(self: &Arc<Worker>) -> io::Result<bool> {
        let position = *lock(&self.shared.next_number);
        lock(&self.shared.requests).ask_for_flush(position);
        // The sealed memtable and the active memtable take a flush each.
        self.flush_meanwhile()?;
        self.flush_meanwhile()?;
        if self.shared.space.is_nearly_full() || self.tables().bytes > self.room_for_compaction() {
            return self.purge().map(|_| false);
        }
        self.merge_all().map(|_| true)
    }

    pub fn merge_all(self: &Arc<Worker>) -> io::Result<bool> {
        while self.delete_obsolete(&self.tables().ids())? {
            self.merge_meanwhile()?;
        }
        let terms = Terms { allows_flushes: true, is_paced: false, flushed_tables_max: REWRITE_FLUSHED_TABLES_MAX };
        self.merge(terms, self.tables().ids(), |tree| tree.major_compact(self.shared.sizes.memtable_bytes, SeqNo::MAX))
    }

    /// Deletes those `inputs` of a merge of which nothing is needed, unless they are few. Returns whether it has.
    ///
    /// The library calls no filter for removed rows, so no flush could pass the merge of a long range of such rows.
    fn delete_obsolete(&self, inputs: &[TableId]) -> io::Result<bool> {
        let memtable_bytes = self.shared.sizes.memtable_bytes;
        let merged_bytes_max = MERGED_OBSOLETE_MEMTABLES_MAX * memtable_bytes;
        if self.tables().bytes_of(inputs) <= merged_bytes_max || !self.tables().have_removals(inputs) {
            return Ok(false);
        }
        let flushed_count_max = self.tables().flushed_count() + SEARCH_FLUSHES_MAX;
        let mut obsolete = Vec::new();
        for id in inputs.iter().rev() {
            self.give_way()?;
            let tables = self.tables();
            if Group::find(&tables, &[*id]).map_or(Ok(false), |table| table.is_obsolete()).map_err(to_io)? {
                obsolete.push(*id);
            }
            let has_found_enough = tables.bytes_of(&obsolete) >= DELETED_MEMTABLES_MAX * memtable_bytes;
            if has_found_enough || tables.flushed_count() >= flushed_count_max {
                break;
            }
        }
        if self.tables().bytes_of(&obsolete) <= merged_bytes_max {
            return Ok(false);
        }
        self.replace_tables(self.files.manifest()?.replacing(&obsolete, None)?, None)?;
        Ok(true)
    }

    /// Between two steps of a long job, fails if the job must end, and does the short jobs that are waiting.
    fn give_way(&self) -> io::Result<()> {
        self.dispose();
        if lock(&self.shared.requests).must_interrupt() {
            return Err(ErrorKind::Interrupted.into());
        }
        self.flush_meanwhile()
    }

    /// Runs a compaction of the library under these terms. Returns whether the tables have changed. A failed read makes
    /// the `inputs` suspects.
    fn merge(
        self: &Arc<Worker>,
        terms: Terms,
        inputs: Vec<TableId>,
        compact: impl FnOnce(&AnyTree) -> lsm_tree::Result<()>,
    ) -> io::Result<bool> {
        let tree = self.files.tree();
        let manifest = tree.current_version().id();
        let worker = Arc::clone(self);
        let after_portion = Box::new(move |output: &mut Output, work| worker.after_portion(terms, output, work));
        let result = self.filters.watch(self.new_output(), after_portion, || compact(&tree));
        let has_changed = tree.current_version().id() != manifest;
        if has_changed {
            self.publish_tables(|_| ());
        }
        self.shared.space.set_scratch_bytes(0);
        result.map(|()| has_changed).map_err(|error| ReadFailure::among(error, || inputs).into())
    }

    fn after_portion(&self, terms: Terms, output: &mut Output, work: Duration) -> io::Result<()> {
        if terms.is_paced {
            self.rest_after(work);
        }
        self.dispose();
        if lock(&self.shared.requests).must_interrupt() || self.tables().flushed_count() >= terms.flushed_tables_max {
            return Err(ErrorKind::Interrupted.into());
        }
        self.shared.space.set_scratch_bytes(output.written_bytes());
        if self.room_for_compaction() == 0 {
            return Err(ErrorKind::StorageFull.into());
        }
        if terms.allows_flushes {
            self.flush_meanwhile()?;
            output.skip_other_tables();
        }
        Ok(())
    }

    /// Rests after a portion of a compaction, unless writers or the volume need the compaction soon.
    fn rest_after(&self, work: Duration) {
        let (tables, space) = (self.tables(), &self.shared.space);
        if is_behind(&tables) || space.crowding() != Crowding::None || space.is_nearly_full() {
            return;
        }
        let written_bytes = lock(&self.shared.requests).written_bytes();
        let rest = lock(&self.pace).rest_after(work, written_bytes, tables.lower_levels());
        let requests = lock(&self.shared.requests);
        if !rest.is_zero() && !requests.must_interrupt() && !requests.is_flush_due(self.is_memtable_due()) {
            drop(self.shared.wait(requests, Some(rest)));
        }
    }

    /// See [`purge`]. Returns whether the tables have changed.
    ///
    /// # Errors
    /// The failure of a group is returned only after all other groups have had their turn.
    pub fn purge(self: &Arc<Worker>) -> io::Result<bool> {
        self.shared.space.set_purging(true);
        let purged = self.purge_groups();
        self.shared.space.set_purging(false);
        purged
    }

    /// Compacts in the middle of a long job while level 0 is filling up. Each further table there slows the job's
    /// lookups down, so under a steady load a job without compactions would never catch up.
    ///
    /// Compactions that keep failing are left out, because the job may be what lets them succeed.
    fn merge_meanwhile(self: &Arc<Worker>) -> io::Result<()> {
        if lock(&self.shared.requests).has_compaction_failed() {
            return Ok(());
        }
        while is_behind(&self.tables()) && self.merge_next()? == Compacted::Some {}
        Ok(())
    }

    fn purge_groups(self: &Arc<Worker>) -> io::Result<bool> {
        let manifest_version = || self.files.tree().current_version().id();
        let standstill = *lock(&self.standstill);
        if standstill.is_some_and(|standstill| standstill.lasts(manifest_version(), self.room())) {
            return Ok(false);
        }
        let mut has_changed = false;
        loop {
            let mut has_copied = false;
            let mut has_merged = false;
            let mut shortages = Vec::new();
            let mut failure = None;
            lock(&self.purge_clock).restart();
            let flushed_to = self.tables().position();
            let groups = purge::groups(&self.tables(), self.shared.sizes.memtable_bytes);
            for ids in groups {
                self.give_way()?;
                let version_before_merges = manifest_version();
                self.merge_meanwhile()?;
                has_merged |= manifest_version() != version_before_merges;
                let copy_id = self.files.take_table_id();
                match self.copy_group(&ids, copy_id) {
                    Ok(Copied::Table(copy)) => {
                        self.replace_tables(self.files.manifest()?.replacing(&ids, copy)?, None)?;
                        has_copied = true;
                    }
                    Ok(Copied::NotWorthwhile) => {}
                    Ok(Copied::NoRoom { needed_bytes }) => shortages.push(needed_bytes),
                    Err(error) => {
                        if_found(fs::remove_file(table_path(&self.files.directory, copy_id)))?;
                        failure.get_or_insert(error);
                    }
                }
            }
            has_changed |= has_copied || has_merged;
            if has_copied && !shortages.is_empty() {
                continue;
            }
            // The tables that a merge has written have had no turn. On a full volume no flush may come to make a purge
            // due.
            if !has_merged || self.shared.space.full_volume().is_none() {
                lock(&self.purge_clock).note_finished();
            }
            if let Some(error) = failure {
                return Err(error);
            }
            // A flush during the purge may have made entries obsolete in the groups that had their turn before.
            let has_seen_all = self.tables().position() == flushed_to && !has_merged;
            let standstill =
                Standstill { manifest_version: manifest_version(), needed_bytes: shortages.into_iter().min() };
            *lock(&self.standstill) = has_seen_all.then_some(standstill);
            return Ok(has_changed);
        }
    }

    /// Writes the entries that are still needed from these tables to the table `copy_id`.
    fn copy_group(&self, ids: &[TableId], copy_id: TableId) -> io::Result<Copied> {
        let tables = self.tables();
        let Some(group) = Group::find(&tables, ids) else { return Ok(Copied::NotWorthwhile) };
        let Some(needed_bytes) = group.copy_bytes().map_err(to_io)? else { return Ok(Copied::NotWorthwhile) };
        if needed_bytes > self.room() {
            return Ok(Copied::NoRoom { needed_bytes });
        }
        let mut copy = NewTable::create(&self.files.directory, copy_id)?.compressed(group.compression());
        for entry in group.entries().map_err(to_io)? {
            if let (entry, true) = entry.map_err(to_io)? {
                copy.add(entry)?;
            }
        }
        copy.finish().map(Copied::Table)
    }

    /// Reads a table that may be damaged, and replaces it if it is. Returns whether it was.
    pub fn examine(&self, id: TableId) -> io::Result<bool> {
        let keyspace = &self.files.directory;
        if !self.tables().ids().contains(&id) || TableFile::open(&table_path(keyspace, id))?.first_damage()?.is_none() {
            return Ok(false);
        }
        let (manifest, loss) = self.salvage(&self.files.manifest()?, id)?;
        lock(&self.shared.requests).clear_other_suspects();
        self.replace_tables(manifest, loss)?;
        self.save_spare_keys(None);
        Ok(true)
    }

    fn scrub(&self, scrub: &mut Scrub) {
        if scrub.is_between_passes() && self.files.check_place().is_ok() {
            self.save_spare_manifest();
            self.save_spare_keys(None);
            self.shared.space.grow_ballast(self.tables().bytes);
        }
        let scrubbed = scrub.read_portion(&self.tables());
        let mut requests = lock(&self.shared.requests);
        if let Some(table) = scrubbed.suspect {
            requests.postpone(table);
        }
        requests.scrub_at = Instant::now() + scrubbed.pause;
    }

    pub fn report_flush(&self, result: &io::Result<u64>) {
        let is_first_failure = self.shared.announce(|requests| {
            let had_failed = requests.flush_result().is_err();
            requests.note_flush(result);
            !had_failed
        });
        if let Err(error) = result
            && is_first_failure
        {
            self.report_failure("write to", error, "the store keeps trying, and reads go on");
        }
    }

    fn report_examination(&self, result: &io::Result<bool>) {
        self.shared.announce(|requests| requests.note_examination(result));
        if let Err(error) = result {
            self.report_failure("replace a damaged file of", error, "reads of the damaged blocks fail meanwhile");
        }
    }

    fn report_compaction(&self, result: &io::Result<Compacted>) {
        self.shared.announce(|requests| requests.note_compaction(result));
        if let Err(error) = result {
            self.report_failure("compact", error, "the store tries again later");
        }
    }

    fn report_rewrite(&self, result: &io::Result<bool>) {
        if let Err(error) = result {
            self.report_failure("shrink", error, "then run `seriatim tables clean`");
        }
        self.shared.announce(|requests| requests.note_rewrite(result));
    }

    /// Logs a failure, unless the job has given way. If the job may have met damage, the next job looks for that
    /// damage.
    ///
    /// Such a failure is logged too, because a merge's failed write has the same error as its failed read.
    fn report_failure(&self, action: &str, error: &io::Error, advice: &str) {
        if error.kind() != ErrorKind::Interrupted {
            lock(&self.shared.requests).suspect(suspects_in(error));
            let directory = self.files.directory.display();
            tracing::warn!("cannot {action} the embedded store in {directory}: {error}; check its disk; {advice}");
        }
    }
}

struct ReportsEnd<'a>(&'a Shared);

impl Drop for ReportsEnd<'_> {
    fn drop(&mut self) {
        self.0.announce(Requests::note_end);
    }
}
