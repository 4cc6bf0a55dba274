//! Collects garbage: takes the records that are due, and deletes each in the step that removes what it made obsolete.
//!
//! A removal relies only on entries that the partition had when the record was read, and its step is refused below that position.
//!
//! Adds go in two rounds. When they are due, a transaction folds them, and its entry carries the plain version. When that transaction
//! is due in turn, every snapshot has the fold, in the store or in the mirror, and the adds are removed. A put of a
//! counter needs only the second round.

use std::cmp;
use std::collections::{BTreeMap, BTreeSet, HashMap};

use seriatim_core::feed::{PIECE_BYTES_MAX, Timeline};
use seriatim_core::{CleanBound, CommitNumber, Snapshot, WritePointer};

use super::dependency;
use super::{Item, Listed, Record};
use crate::counter::rows::{self, Kind, all_of, key_row};
use crate::db::cleaned::Cleaned;
use crate::error::Error;
use crate::identity::shards::kinds;
use crate::logged::feed::entry::encode_folds;
use crate::logged::io::Io;
use crate::logged::reads::merged::{StoredKind, stored_kinds};
use crate::logged::{Logged, unsteady};
use crate::read::Reader;
use crate::store::partitions::{Header, Partition, Position, Query, Reach, Read, Removal, Step};
use crate::store::{PAGE_BYTES_MAX, PageLimits, is_reserved};

/// The calls for records that a routine collection makes to one store.
const ROUNDS_MAX: usize = 16;
/// One such call takes the rows of this many full steps from each partition.
const STEPS_PER_ROUND: usize = 8;
/// And this many bytes from all together, besides one record of each.
const ROUND_BYTES_MAX: usize = 16 << 20;
/// The full steps in one call of a collection that is behind.
const STEPS_PER_CALL: usize = 16;
/// Nothing waits for removals, so their steps are this many times smaller: readers wait for a store's current step.
const STEP_DIVISOR: usize = 4;
/// The counters that one transaction folds, and those whose adds one call reads.
const COUNTERS_MAX: usize = 64;
/// The size of a fold, besides its row.
const FOLD_BYTES_MAX: usize = 64;

/// What a collection relies on.
pub(crate) struct Basis {
    pub bounds: CleanBound,
    pub timeline: Timeline,
    pub kinds: Vec<StoredKind>,
}

/// What the records of a range call for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Hidden,
    /// With the place of their table in [`Basis::kinds`].
    Expired(usize),
    /// Their table has no time to live any more.
    Nothing,
}

/// The records of one partition that are due and not yet read.
struct Cursor {
    partition: Partition,
    purpose: Purpose,
    start: Vec<u8>,
    end: Vec<u8>,
}

/// Records that were read.
struct Job {
    partition: Partition,
    purpose: Purpose,
    from: Position,
    records: Vec<Record>,
    /// An entry that the removals rely on, and that the partition lacks.
    dependency: Option<CommitNumber>,
}

/// The counter that an item asks to fold.
fn unfolded(item: &Item) -> Option<Vec<u8>> {
    key_row(&item.row).filter(|_| item.kind == Listed::Add)
}

/// For each row, the newest value whose older versions are due.
type Newest<'a> = HashMap<&'a [u8], WritePointer>;

fn newest_values(jobs: &[Job]) -> Newest<'_> {
    let records = jobs.iter().filter(|job| job.purpose == Purpose::Hidden).flat_map(|job| &job.records);
    let mut newest = Newest::with_capacity(records.clone().map(|record| record.items.len()).sum());
    for item in records.flat_map(|record| &record.items).filter(|item| item.kind == Listed::Value) {
        // Each partition has its own copy of a reserved row, so none can rely on another's record.
        let version = if is_reserved(&item.row) { WritePointer(0) } else { item.version };
        newest.entry(&item.row).and_modify(|known| *known = version.max(*known)).or_insert(version);
    }
    newest
}

/// Groups items in their order. A batch ends once it has this size.
fn batches<T>(items: Vec<T>, size_max: usize, size_of: impl Fn(&T) -> usize) -> impl Iterator<Item = Vec<T>> {
    let mut items = items.into_iter();
    std::iter::from_fn(move || {
        let (mut batch, mut size) = (Vec::new(), 0);
        while size < size_max.max(1)
            && let Some(item) = items.next()
        {
            size += size_of(&item);
            batch.push(item);
        }
        (!batch.is_empty()).then_some(batch)
    })
}

impl Basis {
    /// A step that only removes.
    pub fn step<'a>(
        &self,
        partition: Partition,
        from: Position,
        removals: Vec<Removal<'a>>,
        bound: WritePointer,
    ) -> Step<'a> {
        Step { partition, timeline: self.timeline, from, to: from, puts: Vec::new(), removals, bound }
    }

    /// Whether values may be removed by this kind's time to live. A restore may undo a recent change of the kind, so the removal waits
    /// until the bound of its step covers that change.
    pub fn may_expire_by(&self, kind: &StoredKind) -> bool {
        kind.version <= self.bounds.visible
    }

    /// Whether a partition with this header accepts such a step.
    pub fn accepts(&self, header: Option<Header>, from: Position) -> bool {
        header.is_some_and(|header| header.timeline == self.timeline && header.position >= from)
    }

    fn cursors(&self, partitions: &[Partition], is_sweep: bool) -> Vec<Cursor> {
        let (visible, mut cursors) = (self.bounds.visible, Vec::new());
        let all = WritePointer(visible.0 + 1);
        let of_tables = self.kinds.iter().enumerate().filter_map(|(at, kind)| {
            let up_to = |end| super::range(Some(kind.table.prefix()), end);
            match kind.table.expires() {
                true if !self.may_expire_by(kind) => None,
                true => Some((Purpose::Expired(at), up_to(kind.table.oldest_unexpired(visible)))),
                false => is_sweep.then(|| (Purpose::Nothing, up_to(all))),
            }
        });
        for (purpose, (start, end)) in of_tables.chain([(Purpose::Hidden, super::range(None, all))]) {
            let cursor = |&partition| Cursor { partition, purpose, start: start.clone(), end: end.clone() };
            cursors.extend(partitions.iter().map(cursor));
        }
        cursors
    }
}

impl Logged {
    pub(crate) async fn basis(&self, io: &impl Io) -> Result<Basis, Error> {
        let (mut bounds, snapshot) = (io.clean_bound().await?, io.snapshot().await?);
        // It is higher only if the sequencer was restored between the two.
        bounds.visible = bounds.visible.min(snapshot.settled());
        let timeline = self.cover(io, &snapshot).await?;
        let kinds = stored_kinds(self.reader(io, &snapshot)).await?;
        Ok(Basis { bounds, timeline, kinds })
    }

    /// Takes the due records of a store. A sweep has folded all counters already, and takes any number of rounds.
    pub(crate) async fn collect_store(
        &self,
        io: &impl Io,
        store: usize,
        basis: &Basis,
        is_sweep: bool,
    ) -> Result<Cleaned, Error> {
        let mut cursors = basis.cursors(&self.partitions_in(store), is_sweep);
        let (mut cleaned, mut folded) = (Cleaned { bounds: basis.bounds, ..Cleaned::default() }, Ok(()));
        for _ in 0..if is_sweep { usize::MAX } else { ROUNDS_MAX } {
            if cursors.is_empty() {
                break;
            }
            let mut jobs = self.read_records(io, store, basis, &mut cursors).await?;
            let items = jobs.iter().flat_map(|job| &job.records).flat_map(|record| &record.items);
            if !is_sweep && folded.is_ok() {
                let counters = items.filter_map(unfolded).collect();
                folded = self.fold(io, &counters, basis.bounds.visible).await;
            }
            // A full store fills the tail, which refuses folds. The other removals must go on, to make room.
            if folded.is_err() {
                let needs_fold = |record: &Record| record.items.iter().any(|item| unfolded(item).is_some());
                jobs.iter_mut().for_each(|job| job.records.retain(|record| !needs_fold(record)));
            }
            jobs.retain(|job| !job.records.is_empty());
            self.note_dependencies(io, store, basis, &mut jobs).await?;
            cleaned.outdated += self.remove_adds(io, store, basis, &jobs).await?;
            let newest = newest_values(&jobs);
            let steps: Vec<_> = jobs.iter().map(|job| self.removals(basis, job, &newest)).collect();
            // The store pauses between them, unless the collection is behind and cannot afford the round trips.
            let rows_max = if cursors.is_empty() {
                self.removals_max()
            } else {
                self.settings.step_rows.saturating_mul(STEPS_PER_CALL)
            };
            for some in batches(steps, rows_max, |step| step.removals.len()) {
                io.apply(store, &some).await?;
            }
            cleaned.rows +=
                jobs.iter().flat_map(|job| &job.records).map(|record| record.items.len() as u64).sum::<u64>();
        }
        folded.map(|()| cleaned)
    }

    /// Reads the next records of each cursor, and drops the cursors that have ended.
    async fn read_records(
        &self,
        io: &impl Io,
        store: usize,
        basis: &Basis,
        cursors: &mut Vec<Cursor>,
    ) -> Result<Vec<Job>, Error> {
        let (at_most, limits) = (WritePointer::MAX, PageLimits { versions: 1, ..PageLimits::default() });
        let share = Some(ROUND_BYTES_MAX / cursors.len()).filter(|share| *share < PAGE_BYTES_MAX);
        let read = |Cursor { partition, start, end, .. }: &Cursor| Read {
            partition: *partition,
            query: Query::Range { start: start.clone(), end: end.clone(), at_most, limits, share },
        };
        let (answers, mut jobs) = (io.read(store, &cursors.iter().map(read).collect::<Vec<_>>()).await?, Vec::new());
        for (cursor, answer) in std::mem::take(cursors).into_iter().zip(answers) {
            // An applier sees to a partition that is not ready.
            let Some(header) = answer.header.filter(|header| header.timeline == basis.timeline) else { continue };
            let from = Position { writes: 0, ..header.position };
            let (mut records, next) = super::decode(answer.page, STEPS_PER_ROUND * self.settings.step_rows)?;
            // A restore may undo an entry that is partly applied, without taking the partition back.
            records.retain(|record| record.is_up_to(from.csn));
            let job =
                |records| Job { partition: cursor.partition, purpose: cursor.purpose, from, records, dependency: None };
            jobs.extend(batches(records, self.removals_max(), |record| record.items.len()).map(job));
            cursors.extend(next.map(|start| Cursor { start, ..cursor }));
        }
        Ok(jobs)
    }

    /// Values expire by the newest time to live of their table. If a full store has not applied that yet, the job gets a
    /// dependency.
    async fn note_dependencies(
        &self,
        io: &impl Io,
        store: usize,
        basis: &Basis,
        jobs: &mut [Job],
    ) -> Result<(), Error> {
        let (mut expiring, mut reads) = (Vec::new(), Vec::new());
        for job in jobs {
            let Purpose::Expired(at) = job.purpose else { continue };
            let kind = &basis.kinds[at];
            let query = Query::Row { row: kinds::row_of(&kind.table), at_most: WritePointer::MAX, limit: 1 };
            reads.push(Read { partition: job.partition, query });
            expiring.push((job, kind));
        }
        if reads.is_empty() {
            return Ok(());
        }
        let mut last_entry = None;
        for ((job, kind), answer) in expiring.into_iter().zip(io.read(store, &reads).await?) {
            let stored = answer.page.rows.first().and_then(|found| found.versions.newest.first());
            let stored = stored.and_then(|stored| kind.table.with_stored_kind(stored.value.as_ref()?).ok());
            match answer.header.filter(|header| header.timeline == basis.timeline) {
                // An applier sees to a partition that is not ready.
                None => job.records.clear(),
                // The step is refused if a failover has taken the kind away again.
                Some(header) if stored.as_ref() == Some(&kind.table) => {
                    job.from.csn = job.from.csn.max(header.position.csn)
                }
                Some(_) if last_entry.is_some() => job.dependency = last_entry,
                Some(_) => {
                    let end = self.end(io).await?;
                    if end.timeline != basis.timeline {
                        return Err(unsteady());
                    }
                    last_entry = Some(end.last);
                    job.dependency = last_entry;
                }
            }
        }
        Ok(())
    }

    pub(crate) fn removals_max(&self) -> usize {
        self.settings.step_rows.div_ceil(STEP_DIVISOR)
    }

    fn removals<'a>(&self, basis: &Basis, job: &'a Job, newest: &Newest<'_>) -> Step<'a> {
        let (mut removals, mut bound) = (Vec::new(), WritePointer(0));
        for record in &job.records {
            for item in record.items.iter().filter(|item| item.kind != Listed::Add) {
                let reach = match job.purpose {
                    Purpose::Hidden if item.kind == Listed::Value => match newest[&item.row[..]] {
                        // That one's record does the work. The bound keeps a restore from undoing it.
                        newer if newer > item.version => {
                            bound = bound.max(newer);
                            continue;
                        }
                        // A value goes only together with all below it.
                        _ => Reach::Below,
                    },
                    Purpose::Hidden => self.hooks().reach(item, Reach::Hidden),
                    Purpose::Expired(_) => Reach::UpTo,
                    Purpose::Nothing => break,
                };
                removals.push(Removal { row: &item.row, version: item.version, reach });
            }
            removals.push(record.removal());
            bound = bound.max(match job.purpose {
                Purpose::Expired(_) => basis.bounds.visible,
                Purpose::Hidden | Purpose::Nothing => record.due,
            });
        }
        // The newest value of a row does the work of its older versions, and a store finds rows faster in their order.
        removals.sort_unstable_by_key(|removal| (removal.row, cmp::Reverse(removal.version)));
        removals.dedup_by(|older, newer| older.row == newer.row && newer.reach == Reach::Below);
        let mut step = basis.step(job.partition, job.from, removals, bound);
        if let Some(entry) = job.dependency {
            dependency::record(&mut step, entry);
        }
        step
    }

    /// Removes the adds below the counters' plain versions in these records, and counts them.
    async fn remove_adds(&self, io: &impl Io, store: usize, basis: &Basis, jobs: &[Job]) -> Result<u64, Error> {
        let (mut highest, mut removed) = (BTreeMap::<&[u8], (&Job, &Item)>::new(), 0);
        for job in jobs {
            let items = job.records.iter().flat_map(|record| &record.items);
            for item in items.filter(|item| matches!(item.kind, Listed::Fold | Listed::Counter)) {
                let plain = highest.entry(&item.row).or_insert((job, item));
                *plain = cmp::max_by_key(*plain, (job, item), |(_, item)| item.version);
            }
        }
        let start = |plain: &Item| rows::of(&plain.row, plain.version, Kind::Total);
        let mut counters: Vec<_> = highest.into_values().map(|(job, plain)| (job, plain, start(plain))).collect();
        let limits = PageLimits { rows: self.settings.step_rows.max(1), versions: 1 };
        while !counters.is_empty() {
            let some = counters.split_off(counters.len().saturating_sub(COUNTERS_MAX));
            let reads = some.iter().map(|(job, plain, start)| {
                let (start, end, at_most) = (start.clone(), all_of(&plain.row).end, plain.version);
                Read { partition: job.partition, query: Query::Range { start, end, at_most, limits, share: None } }
            });
            let (answers, mut steps) = (io.read(store, &reads.collect::<Vec<_>>()).await?, Vec::new());
            for ((job, plain, _), below) in some.into_iter().zip(&answers) {
                if !basis.accepts(below.header, job.from) {
                    continue;
                }
                let adds = below.page.rows.iter().filter_map(|add| Some((&add.row, add.versions.newest.first()?)));
                let adds = adds.map(|(row, add)| Removal { row, version: add.pointer, reach: Reach::Only });
                steps.push(basis.step(job.partition, job.from, adds.collect(), plain.writer));
                counters.extend(below.page.next.clone().map(|next| (job, plain, next)));
            }
            steps.retain(|step| !step.removals.is_empty());
            if !steps.is_empty() {
                let done = steps.iter().zip(io.apply(store, &steps).await?);
                let done = done.filter(|(step, header)| basis.accepts(*header, step.from));
                removed += done.map(|(step, _)| step.removals.len() as u64).sum::<u64>();
            }
        }
        Ok(removed)
    }

    /// Folds the adds of counters up to the visibility bound. Folds conflict with nothing: each only restates a value.
    pub(crate) async fn fold(
        &self,
        io: &impl Io,
        counters: &BTreeSet<Vec<u8>>,
        visible: WritePointer,
    ) -> Result<(), Error> {
        // An entry of folds fits one piece.
        let fitting = PIECE_BYTES_MAX / (counters.iter().map(Vec::len).max().unwrap_or(0) + FOLD_BYTES_MAX);
        for some in Vec::from_iter(counters).chunks(fitting.clamp(1, COUNTERS_MAX)) {
            let begun = io.begin().await?;
            let committed = self.commit_folds(io, begun.tx, &begun.snapshot, some, visible).await;
            if !matches!(committed, Ok(true)) {
                committed.and(io.abort(begun.tx).await)?;
            }
        }
        Ok(())
    }

    /// Returns false if there was nothing to fold.
    async fn commit_folds(
        &self,
        io: &impl Io,
        tx: WritePointer,
        snapshot: &Snapshot,
        counters: &[&Vec<u8>],
        visible: WritePointer,
    ) -> Result<bool, Error> {
        let (mut source, mut folds) = (self.view(io, snapshot), Vec::new());
        source.uses_mirror = self.hooks().fold_uses_mirror();
        let (reader, visible) = (Reader { source, snapshot }, visible.min(snapshot.settled()));
        for row in counters {
            folds.extend(reader.restate(row, visible).await?.map(|version| (&row[..], version)));
        }
        if folds.is_empty() {
            return Ok(false);
        }
        let bytes = encode_folds(&folds);
        let csn = io.commit(tx, self.stage(io, tx, &bytes).await?).await?;
        self.note_commit(snapshot, tx, csn, &bytes);
        Ok(true)
    }
}
