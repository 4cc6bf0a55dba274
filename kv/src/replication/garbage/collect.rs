//! Collects garbage in one store: reads the garbage records that are due, and deletes each record in the atomic write
//! that removes the versions which the record has made obsolete.
//!
//! A removal relies only on entries that the partition had when the record was read. Its write names that position, so
//! a partition that a failover has taken further back refuses the removal.
//!
//! The adds to a counter are not removed when their own record is due. They are folded then, as `fold.rs` explains, and
//! removed when the record of the fold is due. The deletion of a counter takes further rounds (`deleted.rs`).

use std::cmp;
use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::time::Duration;

use seriatim_core::{CommitNumber, WritePointer};

use super::basis::{Basis, removals_max};
use super::cleared::{Ended, Purge, Targets};
use super::deleted::{DeletedCounters, Horizons, is_restatement};
use super::dependency;
use super::fold::fold_listed;
use super::retired::{Cover, Covers};
use super::superseded::Superseding;
use super::{Item, Listed, Record, RecordPage};
use crate::error::Error;
use crate::replication::garbage::cleaned::Cleaned;
use crate::replication::generations::ended_by;
use crate::replication::io::Io;
use crate::replication::{Replicator, unsteady};
use crate::rows::counter::rows;
use crate::rows::counter::rows::{Kind, all_of, key_row};
use crate::rows::kinds;
use crate::rows::row::Table;
use crate::store::partitions::{Partition, Position, Query, Reach, Read, Removal, Step};
use crate::store::{PAGE_BYTES_MAX, PageLimits, is_reserved};

/// The most rounds of a routine collection in one store. Each round reads garbage records with one call to the store,
/// and then makes their removals.
const ROUNDS_MAX: usize = 16;
/// While a commit or the end of the process waits for a collection, the collection begins no further round after this
/// time. All its rounds can take half a minute after a long transaction.
const AWAITED_TIME_MAX: Duration = Duration::from_secs(1);
/// One round of a collection takes garbage records from each partition until they list this many times
/// `Settings::step_rows` versions.
const STEPS_PER_ROUND: usize = 8;
/// The most bytes of garbage records that one round reads from all partitions together, besides one record of each.
const ROUND_BYTES_MAX: usize = 16 << 20;
/// A collection that has further garbage records waiting sends this many times `Settings::step_rows` removals in one
/// call to the store.
const STEPS_PER_CALL: usize = 16;
/// The most counters whose adds are read with one call to the store.
const COUNTERS_PER_READ: usize = 64;

/// How much of a store's garbage one collection takes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// A limited amount, so that other work need not wait long. The collection also sums up (folds) the adds of the
    /// counters that it comes across.
    Routine,
    /// The same for a committing thread, which begins no round after [`AWAITED_TIME_MAX`].
    Awaited,
    /// All garbage that is due. This is for the end of a pass over all rows, which has already summed up the adds of
    /// all counters.
    Sweep,
}

/// The action that a range of garbage records calls for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// Remove the older versions that the listed versions hide from every snapshot.
    Hidden,
    /// Remove the listed versions themselves, which have expired. `table` is their table's index in [`Basis::kinds`].
    Expired { table: usize },
    /// Remove only the records. They list versions for expiry, but their table has no time to live any more.
    OnlyRecords,
}

/// A range of garbage records in one partition that are due, and have not been read yet.
struct Cursor {
    partition: Partition,
    purpose: Purpose,
    rows: Range<Vec<u8>>,
}

/// Garbage records of one partition that have been read, and whose removals will be made in one atomic write.
struct Job {
    partition: Partition,
    purpose: Purpose,
    /// The position that the partition must have for the removals to be safe. The store refuses them below it.
    from: Position,
    /// The bound in the partition's header when the records were read.
    stored_bound: WritePointer,
    records: Vec<Record>,
    /// An entry of the feed that the removals rely on although the partition has not applied it, if there is any.
    dependency: Option<CommitNumber>,
    /// The horizons that decide which deletions of counters in `records` may be removed.
    horizons: Horizons,
    /// The newest writer of the horizons that let the tombstones and expired values in `records` go.
    covers_bound: WritePointer,
    /// The versions below which the folds in `records` remove all others, where that is not the fold's own version.
    superseding: Superseding,
}

impl Job {
    fn items(&self) -> impl Iterator<Item = &Item> {
        self.records.iter().flat_map(|record| &record.items)
    }

    /// The tombstones and expired values that the job removes for one of its records.
    fn covers<'j>(&self, record: &'j Record) -> Vec<Cover<'j>> {
        let is_cover = |item: &&Item| match self.purpose {
            Purpose::Hidden => item.kind == Listed::Tombstone,
            Purpose::Expired { .. } => true,
            Purpose::OnlyRecords => false,
        };
        let Job { partition, from, .. } = *self;
        let items = record.items.iter().filter(is_cover);
        items.map(|item| Cover { partition, row: &item.row, version: item.version, from }).collect()
    }
}

/// Takes the records out of `jobs` whose tombstones or expired values must stay for now (`retired.rs`), and ties the
/// other removals to the horizons that allow them.
async fn keep_needed_covers(covers: &mut Covers<'_, impl Io>, jobs: &mut [Job]) -> Result<(), Error> {
    let mut listed = Vec::new();
    let mut counts = Vec::new();
    for job in jobs.iter() {
        for record in &job.records {
            let of_record = job.covers(record);
            counts.push(of_record.len());
            listed.extend(of_record);
        }
    }
    let releases = covers.release(&listed).await?;
    let mut counts = counts.into_iter();
    let mut rest = &releases[..];
    for Job { records, from, covers_bound, .. } in jobs {
        records.retain(|_| {
            let (of_record, others) = rest.split_at(counts.next().expect("a count for each record"));
            rest = others;
            for release in of_record.iter().flatten() {
                from.csn = from.csn.max(release.reached);
                *covers_bound = release.bound.max(*covers_bound);
            }
            of_record.iter().all(Option::is_some)
        });
    }
    Ok(())
}

/// If a listed version is the tombstone that ends a table's generation, returns the table in that generation.
fn ended_generation(item: &Item) -> Option<Table> {
    ended_by(&item.row, item.kind == Listed::Tombstone)
}

/// A counter whose adds can be removed, because every snapshot sees a whole value (a sum of adds, or a put) that
/// includes or replaces them.
struct FoldedCounter<'a> {
    /// The batch of garbage records that lists the counter's whole value, `plain`.
    job: &'a Job,
    plain: &'a Item,
    /// The row at which the search for the counter's adds starts or continues.
    start: Vec<u8>,
}

/// If a listed version is an add to a counter, returns the row of that counter, whose adds need to be summed up.
fn counter_to_fold(item: &Item) -> Option<Vec<u8>> {
    key_row(&item.row).filter(|_| item.kind == Listed::Add)
}

/// For each row, the newest value that the garbage records of one round list. All older versions of the row can go.
type NewestValues<'a> = HashMap<&'a [u8], WritePointer>;

fn newest_values(jobs: &[Job]) -> NewestValues<'_> {
    let records = jobs.iter().filter(|job| job.purpose == Purpose::Hidden).flat_map(|job| &job.records);
    let mut newest = NewestValues::with_capacity(records.clone().map(|record| record.items.len()).sum());
    for item in records.flat_map(|record| &record.items).filter(|item| item.kind == Listed::Value) {
        // Each partition has its own copy of a reserved row, so no partition can leave the removal to a newer record,
        // which may be another partition's. With version 0 here, no listed version of such a row counts as superseded.
        let version = if is_reserved(&item.row) { WritePointer(0) } else { item.version };
        let known = newest.entry(&item.row).or_insert(version);
        *known = version.max(*known);
    }
    newest
}

/// Splits `items` into batches, keeping their order. A batch ends once the sizes of its items add up to `size_max`.
fn batches<T>(items: Vec<T>, size_max: usize, size_of: impl Fn(&T) -> usize) -> impl Iterator<Item = Vec<T>> {
    let mut items = items.into_iter();
    std::iter::from_fn(move || {
        let mut batch = Vec::new();
        let mut size = 0;
        while size < size_max.max(1)
            && let Some(item) = items.next()
        {
            size += size_of(&item);
            batch.push(item);
        }
        (!batch.is_empty()).then_some(batch)
    })
}

/// A sweep request (`garbage.rs`) that is due, and the partition that has it.
pub(super) struct SweepRequest {
    pub partition: Partition,
    /// A position of the partition at which the request was found.
    pub from: Position,
    pub record: Record,
}

/// Takes the sweep requests out of `jobs`.
fn take_sweep_requests(jobs: &mut [Job], requests: &mut Vec<SweepRequest>) {
    for Job { partition, from, records, .. } in jobs {
        for record in records.extract_if(.., |record| record.is_sweep_request()) {
            requests.push(SweepRequest { partition: *partition, from: *from, record });
        }
    }
}

/// The result of one collection of garbage.
pub(super) struct Collected {
    /// `rows` counts the versions that the records have listed, and `outdated` counts the removed adds to counters
    /// and the removed rows of tables that were emptied or dropped.
    pub cleaned: Cleaned,
    /// The requests that a routine collection has left in the store. The collection of a sweep deletes them.
    pub sweep_requests: Vec<SweepRequest>,
}

/// One collection of garbage in one store.
pub(crate) struct Collection<'a, I> {
    db: &'a Replicator,
    io: &'a I,
    basis: &'a Basis,
    store: usize,
}

impl<'a, I: Io> Collection<'a, I> {
    pub fn new(db: &'a Replicator, io: &'a I, basis: &'a Basis, store: usize) -> Collection<'a, I> {
        Collection { db, io, basis, store }
    }

    /// Works through the store's garbage records (lists of written versions) that are due: every snapshot sees their
    /// versions, or these have expired.
    pub(super) async fn run(&self, extent: Extent) -> Result<Collected, Error> {
        let mut sweep_requests = Vec::new();
        let mut cursors = self.due_ranges(extent);
        let mut cleaned = Cleaned { bounds: self.basis.bounds, ..Cleaned::default() };
        let mut folded = Ok(());
        let mut restated = Ok(());
        let mut covers = Covers::new(self.db, self.io, self.basis);
        let mut purge = Purge::new(self.db, self.io, self.basis, self.store);
        if extent == Extent::Sweep {
            purge = purge.without_time_limit();
        }
        let rounds_max = match extent {
            Extent::Routine | Extent::Awaited => ROUNDS_MAX,
            Extent::Sweep => usize::MAX,
        };
        let began = self.io.now();
        for _ in 0..rounds_max {
            if cursors.is_empty() || self.has_kept_others_waiting(extent, began) {
                break;
            }
            let mut jobs = self.read_records(&mut cursors).await?;
            if extent != Extent::Sweep {
                take_sweep_requests(&mut jobs, &mut sweep_requests);
            }
            if extent != Extent::Sweep && folded.is_ok() {
                let counters = jobs.iter().flat_map(Job::items).filter_map(counter_to_fold).collect();
                let stored_bound = jobs.iter().map(|job| job.stored_bound).max().unwrap_or_default();
                folded = fold_listed(self.db, self.io, &counters, self.basis.bounds.visible, stored_bound).await;
            }
            // Replacing a counter's adds by their sum (folding) needs a commit, and the sequencer refuses commits once
            // a full store has held up the feed for long. The other removals must go on then, to make room. Only the
            // records with adds are skipped, and wait for a later collection.
            if folded.is_err() {
                let needs_fold = |record: &Record| record.items.iter().any(|item| counter_to_fold(item).is_some());
                for job in &mut jobs {
                    job.records.retain(|record| !needs_fold(record));
                }
            }
            // The box keeps this rare future out of the futures of all callers.
            Box::pin(self.remove_ended_generations(&mut purge, &mut jobs)).await?;
            keep_needed_covers(&mut covers, &mut jobs).await?;
            jobs.retain(|job| !job.records.is_empty());
            self.note_dependencies(&mut jobs).await?;
            cleaned.outdated += self.remove_adds(&jobs).await?;
            self.note_horizons(&mut jobs).await?;
            if restated.is_ok() {
                // The box keeps this deeply nested future out of the futures of all callers.
                restated = Box::pin(self.advance_deletions(&jobs)).await;
            }
            // The deletions of counters need commits too, so their records wait in the same way.
            if restated.is_err() {
                for Job { records, horizons, .. } in &mut jobs {
                    records.retain(|record| !record.items.iter().any(|item| self.must_wait(item, horizons)));
                }
                jobs.retain(|job| !job.records.is_empty());
            }
            if self.io.is_embedded(self.store) {
                self.note_superseding(&mut jobs).await?;
            }
            // Small calls give the store a pause for readers between them. A collection that has further records
            // waiting cannot afford so many round trips.
            let removals_per_call = if cursors.is_empty() {
                removals_max(&self.db.settings)
            } else {
                self.db.settings.step_rows.saturating_mul(STEPS_PER_CALL)
            };
            self.remove_versions(&jobs, removals_per_call).await?;
            let records = jobs.iter().flat_map(|job| &job.records);
            cleaned.rows += records.map(|record| record.items.len() as u64).sum::<u64>();
        }
        cleaned.outdated += purge.removed;
        folded?;
        restated?;
        Box::pin(covers.raise_horizons()).await?;
        Ok(Collected { cleaned, sweep_requests })
    }

    /// Removes rows of the generations whose end the records in `jobs` list. Takes each record out of `jobs` whose
    /// partition may still have such rows, so that a later collection goes on (`cleared.rs`).
    async fn remove_ended_generations(&self, purge: &mut Purge<'_, I>, jobs: &mut [Job]) -> Result<(), Error> {
        // For the row of each tombstone, the generation and the lowest position that is known to include its end.
        let mut all_ended = BTreeMap::<Vec<u8>, (Ended, Position)>::new();
        for job in jobs.iter() {
            for item in job.items() {
                let Some(table) = ended_generation(item) else { continue };
                let ended = Ended { table, writer: item.writer, dependency: None };
                let (_, from) = all_ended.entry(item.row.clone()).or_insert((ended, job.from));
                *from = job.from.min(*from);
            }
        }
        for (row, (ended, from)) in all_ended {
            // A store may keep the rows of all its partitions in one order, so one pass serves them all.
            let targets =
                Targets::from_iter(self.db.partitions_in(self.store).into_iter().map(|number| (number, from)));
            let emptied = purge.remove(&ended, targets).await?;
            for job in jobs.iter_mut().filter(|job| !emptied.contains_key(&job.partition)) {
                let lists_end = |item: &Item| item.kind == Listed::Tombstone && item.row == row;
                job.records.retain(|record| !record.items.iter().any(lists_end));
            }
        }
        Ok(())
    }

    fn has_kept_others_waiting(&self, extent: Extent, began: Duration) -> bool {
        let is_awaited = extent == Extent::Awaited || (extent == Extent::Routine && self.io.is_ending());
        is_awaited && self.io.now() >= began + AWAITED_TIME_MAX
    }

    /// The ranges of garbage records that are due in the store's partitions: first the records of expired versions,
    /// table by table, and then the ordinary records.
    fn due_ranges(&self, extent: Extent) -> Vec<Cursor> {
        let partitions = self.db.partitions_in(self.store);
        let visible = self.basis.bounds.visible;
        let after_visible = WritePointer(visible.0 + 1);
        let mut cursors = Vec::new();
        let mut add_range = |purpose, rows: Range<Vec<u8>>| {
            cursors.extend(partitions.iter().map(|&partition| Cursor { partition, purpose, rows: rows.clone() }));
        };
        for (index, kind) in self.basis.kinds.iter().enumerate() {
            let prefix = Some(kind.table.prefix());
            if kind.table.expires() {
                if self.basis.may_expire_by(kind) {
                    let expired = super::range(prefix, kind.table.oldest_unexpired(self.basis.expiry_time));
                    add_range(Purpose::Expired { table: index }, expired);
                }
            } else if extent == Extent::Sweep {
                add_range(Purpose::OnlyRecords, super::range(prefix, after_visible));
            }
        }
        add_range(Purpose::Hidden, super::range(None, after_visible));
        cursors
    }

    /// Reads the next garbage records of all cursors with one call to the store. Advances each cursor, and drops the
    /// cursors that have reached the end of their range.
    async fn read_records(&self, cursors: &mut Vec<Cursor>) -> Result<Vec<Job>, Error> {
        let settings = &self.db.settings;
        let limits = PageLimits { versions: 1, ..PageLimits::default() };
        let share = Some(ROUND_BYTES_MAX / cursors.len()).filter(|share| *share < PAGE_BYTES_MAX);
        let read_of = |cursor: &Cursor| {
            let Range { start, end } = cursor.rows.clone();
            let query = Query::Range { start, end, at_most: WritePointer::MAX, limits, share };
            Read { partition: cursor.partition, query }
        };
        let reads: Vec<_> = cursors.iter().map(read_of).collect();
        let answers = self.io.read(self.store, &reads).await?;
        let mut jobs = Vec::new();
        for (Cursor { partition, purpose, rows }, answer) in std::mem::take(cursors).into_iter().zip(answers) {
            // A partition that is missing or on another timeline is skipped. An applier will mend or refuse it.
            let Some(header) = answer.header.filter(|header| header.timeline == self.basis.timeline) else { continue };
            let from = Position { writes: 0, ..header.position };
            let RecordPage { mut records, next } = super::decode(answer.page, STEPS_PER_ROUND * settings.step_rows)?;
            // The records of a large entry that is only partly applied must wait. A restore of the sequencer may undo
            // that entry without lowering the commit number in the partition's position.
            records.retain(|record| record.is_up_to(from.csn));
            for records in batches(records, removals_max(settings), |record| record.items.len()) {
                jobs.push(Job {
                    partition,
                    purpose,
                    from,
                    stored_bound: header.bound,
                    records,
                    dependency: None,
                    horizons: Horizons::default(),
                    covers_bound: WritePointer(0),
                    superseding: Superseding::default(),
                });
            }
            if let Some(start) = next {
                cursors.push(Cursor { partition, purpose, rows: start..rows.end });
            }
        }
        Ok(jobs)
    }

    /// Ties each removal of expired values to the entry of the feed that has set their table's time to live.
    ///
    /// Values expire by the newest time to live, which a full store may not have applied yet. Each job is a batch of
    /// removals in one partition. If the partition has that time to live, the job requires the partition's current
    /// position. Otherwise the partition will record that it relies on the feed's last entry, so that it is refused if
    /// the sequencer loses that entry (see `dependency.rs`).
    async fn note_dependencies(&self, jobs: &mut [Job]) -> Result<(), Error> {
        let mut expiring = Vec::new();
        let mut reads = Vec::new();
        for job in jobs {
            let Purpose::Expired { table } = job.purpose else { continue };
            let table = &self.basis.kinds[table].table;
            let query = Query::Row { row: kinds::row_of(table), at_most: WritePointer::MAX, limit: 1 };
            reads.push(Read { partition: job.partition, query });
            expiring.push((job, table));
        }
        if reads.is_empty() {
            return Ok(());
        }
        let answers = self.io.read(self.store, &reads).await?;
        let mut last_entry = None;
        for ((job, table), answer) in expiring.into_iter().zip(answers) {
            let Some(header) = answer.header.filter(|header| header.timeline == self.basis.timeline) else {
                // A partition that is missing or on another timeline is skipped. An applier will mend or refuse it.
                job.records.clear();
                continue;
            };
            let stored_kind = answer.page.rows.first().and_then(|found| found.versions.newest.first());
            let stored_table = stored_kind.and_then(|kind| table.with_stored_kind(kind.value.as_ref()?).ok());
            if stored_table.as_ref() == Some(table) {
                // The partition has the newest time to live. If a failover takes that away again, the partition falls
                // below this position and refuses the removals.
                job.from.csn = job.from.csn.max(header.position.csn);
                continue;
            }
            if last_entry.is_none() {
                let end = self.db.end(self.io).await?;
                if end.timeline != self.basis.timeline {
                    return Err(unsteady());
                }
                last_entry = Some(end.last);
            }
            job.dependency = last_entry;
        }
        Ok(())
    }

    /// Gives each job the horizons of the tables in which it lists a restated deletion of a counter, and makes the job
    /// require a position that includes these horizons.
    async fn note_horizons(&self, jobs: &mut [Job]) -> Result<(), Error> {
        let deleted = DeletedCounters::new(self.db, self.io, self.basis);
        for job in jobs {
            let counters = Vec::from_iter(job.items().filter(|item| is_restatement(item)).map(|item| &item.row[..]));
            let horizons = deleted.horizons(job.partition, &counters).await?;
            job.from.csn = job.from.csn.max(horizons.reached);
            job.horizons = horizons;
        }
        Ok(())
    }

    /// Gives each job the versions that have overtaken its folds, or takes it out of `jobs` if it has to wait (`superseded.rs`).
    async fn note_superseding(&self, jobs: &mut Vec<Job>) -> Result<(), Error> {
        for job in jobs.iter_mut() {
            let folds = Vec::from_iter(job.items().filter(|item| item.kind == Listed::Fold));
            if folds.is_empty() {
                continue;
            }
            match Superseding::read(self.db, self.io, self.basis, job.partition, &folds).await? {
                Some(superseding) => {
                    job.from.csn = job.from.csn.max(superseding.reached);
                    job.superseding = superseding;
                }
                None => job.records.clear(),
            }
        }
        jobs.retain(|job| !job.records.is_empty());
        Ok(())
    }

    /// Whether `item` lists the deletion of a counter that needs another round before it may be removed.
    fn must_wait(&self, item: &Item, horizons: &Horizons) -> bool {
        item.is_deletion && horizons.releasing(item).is_none() && self.db.hooks().restates_deletions()
    }

    /// Starts the next round for each deletion of a counter in `jobs` that may not be removed yet.
    async fn advance_deletions(&self, jobs: &[Job]) -> Result<(), Error> {
        let mut waiting = Vec::new();
        for job in jobs {
            waiting.extend(job.items().filter(|item| self.must_wait(item, &job.horizons)));
        }
        DeletedCounters::new(self.db, self.io, self.basis).advance(&waiting).await
    }

    /// Removes the garbage records in `jobs`, together with the versions that the records make obsolete. Each job is a
    /// batch of records of one partition, and takes one atomic write.
    async fn remove_versions(&self, jobs: &[Job], removals_per_call: usize) -> Result<(), Error> {
        let newest = newest_values(jobs);
        let steps: Vec<_> = jobs.iter().map(|job| self.step_of(job, &newest)).collect();
        for batch in batches(steps, removals_per_call, |step| step.removals.len()) {
            self.io.apply(self.store, &batch).await?;
        }
        Ok(())
    }

    /// Builds the atomic write that removes one batch of garbage records, `job`, and the versions that they make
    /// obsolete.
    fn step_of<'j>(&self, job: &'j Job, newest: &NewestValues<'_>) -> Step<'j> {
        let mut removals = Vec::new();
        let mut bound = job.covers_bound;
        for record in &job.records {
            for item in record.items.iter().filter(|item| item.kind != Listed::Add) {
                let reach = match job.purpose {
                    Purpose::Hidden if item.kind == Listed::Value => {
                        let newest_version = newest[&item.row[..]];
                        if newest_version > item.version {
                            // The record of the row's newer value removes this version and all below it. `bound` goes
                            // into the partition's header, so that the partition is refused if a restore of the
                            // sequencer undoes the newer value.
                            bound = bound.max(newest_version);
                            continue;
                        }
                        // The store need not look up whether the row still has this value, because a value is only
                        // ever removed together with all versions below it.
                        Reach::Below
                    }
                    // An overwrite may have replaced the tombstone. `Hidden` would then leave the older versions.
                    Purpose::Hidden if item.kind == Listed::Tombstone => self.db.hooks().reach(item, Reach::UpTo),
                    Purpose::Hidden => match job.horizons.releasing(item) {
                        Some(horizon_writer) => {
                            bound = bound.max(horizon_writer);
                            Reach::UpTo
                        }
                        // An overwrite may have replaced this version too.
                        None => self.db.hooks().reach(item, Reach::Below),
                    },
                    Purpose::Expired { .. } => Reach::UpTo,
                    Purpose::OnlyRecords => break,
                };
                removals.push(Removal { row: &item.row, version: item.version, reach });
            }
            removals.push(record.removal());
            bound = bound.max(match job.purpose {
                Purpose::Expired { .. } => self.basis.bounds.visible,
                Purpose::Hidden | Purpose::OnlyRecords => record.due,
            });
        }
        for (row, &version) in &job.superseding.versions {
            removals.push(Removal { row, version, reach: Reach::Below });
            bound = bound.max(version);
        }
        // A store finds rows faster in their order. And the removal of everything below a row's newest value makes the
        // removals for the row's older versions unnecessary.
        removals.sort_unstable_by_key(|removal| {
            (removal.row, cmp::Reverse(removal.version), removal.reach == Reach::Below)
        });
        removals.dedup_by(|older, newer| older.row == newer.row && newer.reach == Reach::Below);
        let mut step = self.basis.removal_step(job.partition, job.from, removals, bound);
        if let Some(entry) = job.dependency {
            dependency::record(&mut step, entry);
        }
        step
    }

    /// For each counter of which the garbage records in `jobs` list a whole value (a sum of its adds, or a put),
    /// removes the adds up to that value's version. Returns the number of removed adds.
    async fn remove_adds(&self, jobs: &[Job]) -> Result<u64, Error> {
        let limits = PageLimits { rows: self.db.settings.step_rows.max(1), versions: 1 };
        let read_of = |counter: &FoldedCounter<'_>| {
            let start = counter.start.clone();
            let end = all_of(&counter.plain.row).end;
            let query = Query::Range { start, end, at_most: counter.plain.version, limits, share: None };
            Read { partition: counter.job.partition, query }
        };
        let mut counters = folded_counters(jobs);
        let mut removed = 0;
        while !counters.is_empty() {
            let batch = counters.split_off(counters.len().saturating_sub(COUNTERS_PER_READ));
            let reads: Vec<_> = batch.iter().map(read_of).collect();
            let answers = self.io.read(self.store, &reads).await?;
            let mut steps = Vec::new();
            for (FoldedCounter { job, plain, .. }, answer) in batch.into_iter().zip(&answers) {
                if !self.basis.accepts(answer.header, job.from) {
                    continue;
                }
                let mut removals = Vec::new();
                for add in &answer.page.rows {
                    if let Some(version) = add.versions.newest.first() {
                        removals.push(Removal { row: &add.row, version: version.pointer, reach: Reach::Only });
                    }
                }
                if !removals.is_empty() {
                    steps.push(self.basis.removal_step(job.partition, job.from, removals, plain.writer));
                }
                if let Some(start) = answer.page.next.clone() {
                    counters.push(FoldedCounter { job, plain, start });
                }
            }
            if steps.is_empty() {
                continue;
            }
            let headers = self.io.apply(self.store, &steps).await?;
            for (step, header) in steps.iter().zip(headers) {
                if self.basis.accepts(header, step.from) {
                    removed += step.removals.len() as u64;
                }
            }
        }
        Ok(removed)
    }
}

/// The counters of which the garbage records in `jobs` list a whole value (a sum of adds, or a put), each with its
/// newest such version, in the order of their rows.
fn folded_counters(jobs: &[Job]) -> Vec<FoldedCounter<'_>> {
    let mut newest = BTreeMap::<&[u8], (&Job, &Item)>::new();
    for job in jobs {
        for item in job.items().filter(|item| matches!(item.kind, Listed::Fold | Listed::Counter)) {
            let known = newest.entry(&item.row).or_insert((job, item));
            *known = cmp::max_by_key(*known, (job, item), |(_, item)| item.version);
        }
    }
    let start_of = |plain: &Item| rows::of(&plain.row, plain.version, Kind::Total);
    newest.into_values().map(|(job, plain)| FoldedCounter { job, plain, start: start_of(plain) }).collect()
}
