//! Finds the database that some stores belong to, even if they were all wiped, and finds its lost partitions.

use std::ops::Range;
use std::sync::Arc;

use seriatim_core::feed::FeedPosition;
use seriatim_core::{CommitNumber, WritePointer};

use super::report::{Damage, Halt, RebuildError, Request, Stage, Tracker};
use crate::db::Db;
use crate::driver::bookmarks::Recorded;
use crate::driver::io::Blocking;
use crate::error::Error;
use crate::error::Mismatch;
use crate::replication::applier::PartitionCopy;
use crate::replication::io::Io;
use crate::replication::setup::manifest::{Manifest, PARTITIONS_MAX};
use crate::replication::setup::{Survey, survey};
use crate::replication::{ATTEMPTS_MAX, Replicator, Settings, unsteady};
use crate::rows::catalog;
use crate::rows::ready;
use crate::store::partitions::{Header, LocalFiles, LostRange, Partition, Query, Read};
use crate::store::{PageLimits, Row, StoreError};

/// The most versions of a reserved row that [`Found::rows_in`] returns.
const VERSIONS_MAX: usize = 8;

/// A partition that is lost in the store to which the map assigns it.
pub(super) struct Lost {
    pub copy: PartitionCopy,
    /// The header that the store has shown, if any.
    pub header: Option<Header>,
    pub damage: Damage,
}

/// The state of a database's stores at one time. The database is opened afresh for it, because a rebuild must also work
/// on a database that the caller's `Db` refuses to use.
pub(super) struct Found {
    pub db: Replicator,
    pub io: Blocking,
    /// The ID of the map, which was the same before and after the partitions were read.
    pub map_id: u64,
    /// The end of the feed after the partitions were read.
    pub end: FeedPosition,
    /// At that time, the history and the tail had every entry after this one.
    pub history_start: CommitNumber,
    pub intact: Vec<PartitionCopy>,
    pub lost: Vec<Lost>,
    /// The stores whose files have lost rows, each with the ranges of those rows.
    pub damaged: Vec<(usize, Vec<LostRange>)>,
    /// The stores that have the database's manifest.
    pub own_stores: Vec<usize>,
    /// The stores that should have partitions, and have no manifest.
    pub empty_stores: Vec<usize>,
    pub unreachable: Vec<(usize, StoreError)>,
}

impl Found {
    /// Fails if a store has any other problem than a loss, or than not answering.
    pub fn search(db: &Db, request: &Request<'_>) -> Result<Found, RebuildError> {
        for _ in 0..ATTEMPTS_MAX {
            let mut io = Blocking::of(db.stores(), &db.backend().coordinator);
            let look = |io: &Blocking| ready(survey(io, &io.names(), io.sequencer_id(), Settings::default()));
            let Survey { replicator, map, stores, .. } = match look(&io)? {
                Some(surveyed) => surveyed,
                None => {
                    io.assumed_manifest = Some(Arc::new(recall_manifest(&io, request)?));
                    look(&io)?.ok_or_else(unsteady)?
                }
            };
            let count = replicator.manifest.places.len();
            if request.partitions.is_some_and(|asked| asked != count) {
                return Err(RebuildError::OtherPartitions(count));
            }
            let registration = replicator.manifest.identity.registration.clone();
            if !ready(io.is_registered(&registration))? {
                return Err(Error::from(Mismatch::Unregistered { registration }).into());
            }
            let before = ready(replicator.end(&io))?;
            let mut found = Found {
                db: replicator,
                io,
                map_id: map.id,
                end: FeedPosition { timeline: before.timeline, csn: before.last },
                history_start: before.start,
                intact: Vec::new(),
                lost: Vec::new(),
                damaged: Vec::new(),
                own_stores: Vec::new(),
                empty_stores: Vec::new(),
                unreachable: Vec::new(),
            };
            for (store, checked) in stores {
                match found.look_at(store, checked) {
                    Err(RebuildError::Database(Error::Store(error))) => found.unreachable.push((store, error)),
                    looked => looked?,
                }
            }
            let after = ready(found.db.end(&found.io))?;
            found.end.csn = after.last;
            found.history_start = after.start;
            if found.is_current()? {
                return Ok(found);
            }
        }
        Err(unsteady().into())
    }

    /// Whether the map and the timeline are still those of the search.
    pub fn is_current(&self) -> Result<bool, Error> {
        let (info, map) = ready(self.db.learn_map(&self.io))?;
        Ok(map.id == self.map_id && info.timeline == self.end.timeline)
    }

    /// Reads the history after `csn`, and returns whether all of that is still there. The sequencer notices damage only
    /// in what is read, and then lets its history start after the damage.
    pub fn has_history_after(&self, csn: CommitNumber, tracker: &mut Tracker<'_>) -> Result<bool, Halt> {
        let mut after = FeedPosition { csn, ..self.end };
        let mut is_whole = true;
        while after.csn < self.end.csn {
            tracker.report(Stage::Checking)?;
            let reached = match ready(self.db.fetch(&self.io, after, None))? {
                Some((_, page)) => page.complete_to,
                None => {
                    is_whole = false;
                    ready(self.db.end(&self.io))?.start
                }
            };
            if reached <= after.csn {
                break;
            }
            after.csn = reached;
        }
        Ok(is_whole)
    }

    /// Sorts the partitions of a store into intact and lost. `checked` says whether the store has the right manifest.
    fn look_at(&mut self, store: usize, checked: Result<(), Error>) -> Result<(), RebuildError> {
        let is_empty = match checked {
            Ok(()) => false,
            Err(error) if matches!(error.mismatch(), Some(Mismatch::Missing { .. })) => true,
            Err(error) => return Err(error.into()),
        };
        let partitions = self.db.partitions_in(store);
        let headers = self.headers(store, &partitions)?;
        let mut intact = Vec::new();
        let mut lost = Vec::new();
        let mut checked_from = None;
        for (partition, header) in partitions.into_iter().zip(headers) {
            let copy = PartitionCopy { store, partition };
            let damage = match header {
                None => Damage::Missing,
                Some(header) if header.is_draft() => Damage::Unfinished,
                Some(_) => match ready(self.db.standing_with_history(&self.io, store, partition, &mut checked_from)) {
                    Ok(_) => {
                        intact.push(copy);
                        continue;
                    }
                    Err(error) => match error.mismatch() {
                        Some(Mismatch::PartitionMissing { .. }) => Damage::Missing,
                        Some(Mismatch::PartitionBehind { position, .. }) => Damage::Behind(*position),
                        _ => return Err(error.into()),
                    },
                },
            };
            lost.push(Lost { copy, header, damage });
        }
        self.intact.extend(intact);
        self.lost.extend(lost);
        let damage = self.io.store(store)?.local_files().map(LocalFiles::damage).unwrap_or_default();
        if !damage.lost.is_empty() {
            self.damaged.push((store, damage.lost));
        }
        if is_empty {
            self.empty_stores.push(store)
        } else {
            self.own_stores.push(store)
        }
        Ok(())
    }

    /// Reads the headers of some partitions of a store, with one call.
    pub fn headers(&self, store: usize, partitions: &[Partition]) -> Result<Vec<Option<Header>>, StoreError> {
        if partitions.is_empty() {
            return Ok(Vec::new());
        }
        let reads = Vec::from_iter(partitions.iter().map(|&partition| Read { partition, query: Query::Header }));
        Ok(ready(self.io.read(store, &reads))?.into_iter().map(|answer| answer.header).collect())
    }

    /// The stores with lost partitions, each with these partitions.
    pub fn lost_by_store(&self) -> Vec<(usize, Vec<Partition>)> {
        let of_stores = self.lost.chunk_by(|left, right| left.copy.store == right.copy.store);
        of_stores.map(|all| (all[0].copy.store, all.iter().map(|lost| lost.copy.partition).collect())).collect()
    }

    /// Reads a range of reserved rows from one copy of a partition. Fails if the store lacks the copy.
    pub fn rows_in(&self, copy: PartitionCopy, range: Range<Vec<u8>>) -> Result<Vec<Row>, Error> {
        let PartitionCopy { store, partition } = copy;
        let limits = PageLimits { versions: VERSIONS_MAX, ..PageLimits::default() };
        let mut rows = Vec::new();
        let mut next = Some(range.start);
        while let Some(start) = next {
            let query = Query::Range { start, end: range.end.clone(), at_most: WritePointer::MAX, limits, share: None };
            let answer = ready(self.io.read(store, &[Read { partition, query }]))?.remove(0);
            if answer.header.is_none() {
                return Err(Mismatch::PartitionMissing { store: self.db.name_of(store), partition }.into());
            }
            rows.extend(answer.page.rows);
            next = answer.page.next;
        }
        Ok(rows)
    }
}

/// Makes the manifest for stores of which none has one, from what the sequencer remembers.
///
/// The database is the one that the sequencer knows at the address of a store. Stores at new addresses get the
/// database of the backup, or else the only database whose stores have these names.
fn recall_manifest(io: &Blocking, request: &Request<'_>) -> Result<Manifest, RebuildError> {
    let names = io.names();
    let extent = request.backup.as_ref().map(|backup| backup.extent());
    let mut databases = Recorded::all(&*io.sequencer, io.stores())?;
    let is_at_address = |database: &Recorded| database.is_at_address;
    let is_in_backup = |database: &Recorded| extent.is_some_and(|extent| extent.database == database.feed.0);
    let clues: [&dyn Fn(&Recorded) -> bool; 2] = [&is_at_address, &is_in_backup];
    for clue in clues {
        if databases.iter().any(clue) {
            databases.retain(clue);
        }
    }
    databases.retain(|database| database.fits(&names));
    let database = match &databases[..] {
        [] => return Err(RebuildError::NoDatabase),
        [only] => only,
        several => return Err(RebuildError::SeveralDatabases(several.len())),
    };
    let of_backup = extent.filter(|_| is_in_backup(database)).map(|extent| extent.partitions);
    let known_count = database.partitions.or(of_backup);
    let count = known_count.or(request.partitions).ok_or(RebuildError::UnknownPartitions)?;
    let manifest = database.manifest(io.sequencer_id(), count)?;
    if known_count.is_none() {
        check_partitions_left(io, &manifest)?;
    }
    Ok(manifest)
}

/// Fails if the stores still have partitions that contradict the number of partitions in `manifest`. Readers would look
/// for their rows in the wrong place. Too low a number leaves a partition over, and too high a number misplaces at
/// least half of the rows, so the first page of each partition is enough.
fn check_partitions_left(io: &Blocking, manifest: &Manifest) -> Result<(), RebuildError> {
    let reads = (0..PARTITIONS_MAX as Partition).map(|partition| Read { partition, query: Query::Header });
    let reads = Vec::from_iter(reads);
    let limits = PageLimits { versions: 1, ..PageLimits::default() };
    let first_page =
        Query::Range { start: Vec::new(), end: catalog::END.to_vec(), at_most: WritePointer::MAX, limits, share: None };
    let mut at_least = 0;
    let mut has_misplaced_rows = false;
    for store in 0..io.stores().len() {
        let answers = ready(io.read(store, &reads))?;
        for (&Read { partition, .. }, _) in reads.iter().zip(answers).filter(|(_, answer)| answer.header.is_some()) {
            at_least = at_least.max(usize::from(partition) + 1);
            let page = ready(io.read(store, &[Read { partition, query: first_page.clone() }]))?.remove(0).page;
            has_misplaced_rows |= page.rows.iter().any(|found| manifest.partition_of(&found.row) != partition);
        }
    }
    if has_misplaced_rows || at_least > manifest.places.len() {
        return Err(RebuildError::UnfittingPartitions { at_least });
    }
    Ok(())
}
