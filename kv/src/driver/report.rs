//! Compares the stores of a database with its *feed*, the sequencer's ordered list of committed writes.
//!
//! Each partition in a store records the position up to which it has applied the feed. The database is sound if the
//! sequencer still has all entries after each of these positions.

use std::fmt;
use std::sync::Arc;

use seriatim_core::feed::{FeedError, FeedInfo, FeedPosition, HistoryInfo, Timeline};
use seriatim_core::{CommitNumber, StoreName};

use super::io::Blocking;
use crate::driver::store_set::StoreSet;
use crate::error::Error;
use crate::error::Mismatch;
use crate::replication;
use crate::replication::garbage::dependency;
use crate::replication::moves::change::StoreChange;
use crate::replication::{Io, Replicator, Report};
use crate::rows::ready;
use crate::sequencer::Coordinator;
use crate::store::partitions::{Answer, Query, Read};

/// The result of [`Db::feed_report`](crate::Db::feed_report): how far each store has applied the database's feed of
/// committed writes.
#[derive(Debug)]
#[non_exhaustive]
pub struct FeedReport {
    /// The state of the feed at the sequencer, as it was after the stores were read.
    pub feed: FeedInfo,
    /// The feed's history, which is the older entries that the sequencer keeps on disk. `None` if the sequencer runs an
    /// older version of Seriatim, which keeps no history.
    pub history: Option<HistoryInfo>,
    /// The report of each store, in the order of their names.
    pub stores: Vec<StoreReport>,
    /// The addition or removal of stores that has begun and not yet ended, if there is one.
    pub change: Option<StoreChange>,
}

/// The state of one store of a database.
#[derive(Debug)]
#[non_exhaustive]
pub struct StoreReport {
    /// The name under which the program passed the store to its `Db`, or else the sequencer's name for the store.
    pub name: StoreName,
    /// The reason why the store could not be compared with the feed: it is down, was wiped, or is not the store that
    /// the database expects under this name.
    pub problem: Option<Error>,
    /// The reports of the store's partitions, in the order of their numbers.
    pub partitions: Vec<PartitionReport>,
}

/// The state of one partition, which is a share of the database's rows that is kept in one store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionReport {
    /// The partition's number.
    pub partition: u16,
    /// The position up to which the partition has applied the feed. `None` if its state is [`PartitionState::Missing`]
    /// or [`PartitionState::Forked`].
    pub position: Option<FeedPosition>,
    /// How the partition's position compares with the feed.
    pub state: PartitionState,
}

/// How a partition compares with the feed, which has one entry for each commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartitionState {
    /// The partition has applied every entry of the feed.
    Current,
    /// The partition lacks some entries, but the sequencer still has them in memory or on disk, so reads are correct.
    Behind,
    /// The store has lost the partition.
    Missing,
    /// The partition lacks entries that the sequencer no longer has, so it cannot be brought up to date.
    BeforeTail,
    /// The partition has applied entries that the feed lacks, as when the sequencer was replaced by an older copy.
    Ahead,
    /// The partition has followed another timeline of the feed, and cannot be brought onto the current timeline. A
    /// restore of the sequencer starts a new timeline.
    Forked,
}

impl fmt::Display for PartitionState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            PartitionState::Current => "current",
            PartitionState::Behind => "behind",
            PartitionState::Missing => "missing",
            PartitionState::BeforeTail => "before the tail",
            PartitionState::Ahead => "ahead",
            PartitionState::Forked => "on another timeline",
        })
    }
}

impl FeedReport {
    /// Whether the stores and the feed together hold every commit: each store could be read, and each partition is
    /// current or merely behind.
    pub fn is_sound(&self) -> bool {
        let is_sound =
            |partition: &PartitionReport| matches!(partition.state, PartitionState::Current | PartitionState::Behind);
        self.stores.iter().all(|store| store.problem.is_none() && store.partitions.iter().all(is_sound))
    }
}

/// Reports for every store whether it holds this database, and whether the feed can continue from its partitions.
/// Returns `None` if no store belongs to a database, and fails if the sequencer's registry of stores lacks the
/// database.
fn compare(io: &Blocking) -> Result<Option<Report>, Error> {
    match ready(replication::verify(io, &io.names(), io.sequencer_id()))? {
        Some(Report { is_registered: false, manifest, .. }) => {
            Err(Mismatch::Unregistered { registration: manifest.identity.registration }.into())
        }
        report => Ok(report),
    }
}

/// Builds the report for these stores. Returns `None` if no store belongs to a database.
pub(crate) fn of(shards: &StoreSet, sequencer: &Arc<dyn Coordinator>) -> Result<Option<FeedReport>, Error> {
    let io = Blocking::of(shards, sequencer);
    let Some(Report { map, feed, stores, .. }) = compare(&io)? else { return Ok(None) };
    let history = ready(replication::history_info(&io, feed.feed))?;
    let stores = stores.into_iter().map(|store| of_store(store, &feed)).collect();
    Ok(Some(FeedReport { stores, feed, history, change: map.change.clone() }))
}

/// The state of one partition, as far as the internal `Report` shows it.
struct Finding {
    /// The number of the last commit that the partition has applied, if it is known.
    csn: Option<CommitNumber>,
    state: PartitionState,
}

/// Translates a problem that concerns one partition. Returns `None` for a problem of the whole store.
fn finding_of(problem: &Error) -> Option<Finding> {
    match *problem.mismatch()? {
        Mismatch::PartitionMissing { .. } => Some(Finding { csn: None, state: PartitionState::Missing }),
        Mismatch::PartitionBehind { position, .. } => {
            Some(Finding { csn: Some(position), state: PartitionState::BeforeTail })
        }
        Mismatch::PartitionAhead { position, .. } => {
            Some(Finding { csn: Some(position), state: PartitionState::Ahead })
        }
        Mismatch::PartitionTimeline { .. } | Mismatch::CleanedBeyondRestore { .. } => {
            Some(Finding { csn: None, state: PartitionState::Forked })
        }
        _ => None,
    }
}

/// Converts the internal report of one store into the public form.
///
/// `found` gives each partition either a position or a problem, and lists the problems in the order of the partitions.
/// So the next problem belongs to the next partition without a position, unless it is a problem of the whole store.
fn of_store(found: replication::StoreReport, feed: &FeedInfo) -> StoreReport {
    let mut problems = found.problems.into_iter().peekable();
    let mut partitions = Vec::new();
    for partition in found.partitions {
        let Finding { csn, state } = match found.positions.iter().find(|(number, _)| *number == partition) {
            Some(&(_, csn)) if csn < feed.last => Finding { csn: Some(csn), state: PartitionState::Behind },
            Some(&(_, csn)) => Finding { csn: Some(csn), state: PartitionState::Current },
            None => {
                let Some(finding) = problems.peek().and_then(finding_of) else { break };
                problems.next();
                finding
            }
        };
        let position = csn.map(|csn| FeedPosition { timeline: feed.timeline, csn });
        partitions.push(PartitionReport { partition, position, state });
    }
    StoreReport { name: found.name, problem: problems.next(), partitions }
}

/// Lists the problems of the individual stores of an open database, such as a store that is down or has lost a
/// partition. Fails instead if the sequencer fails, or if the stores no longer hold this database at all.
pub(super) fn problems(io: &Blocking, core: &Replicator) -> Result<Vec<Error>, Error> {
    let manifest = core.manifest();
    let store = io.stores()[0].name.clone();
    let identity = &manifest.identity;
    let missing = |store| Error::from(Mismatch::Missing { store, registration: identity.registration.clone() });
    match compare(io) {
        Ok(Some(report)) if report.manifest.is_of_same_database(manifest) => {
            Ok(report.stores.into_iter().flat_map(|store| store.problems).collect())
        }
        Ok(Some(other)) => {
            let stored = other.manifest.identity.database;
            Err(Mismatch::Database { store, stored, expected: identity.database }.into())
        }
        Ok(None) => Err(missing(store)),
        // At least one store is down, and no store that answers has a manifest (the record of its database). A store
        // that answers and should have partitions has therefore been wiped.
        Err(down @ Error::Store(_)) => {
            let wiped = io.stores().iter().filter(|store| matches!(store.manifest(), Ok(None)));
            let (_, map) = ready(core.learn_map(io))?;
            let wiped = wiped.filter(|store| map.places.contains(&store.name));
            Ok(wiped.map(|store| missing(store.name.clone())).chain([down]).collect())
        }
        Err(error) => Err(error),
    }
}

/// The result of [`glance`], which quickly compares the positions of the partitions with the feed's start and end.
pub(super) struct Glance {
    /// The feed's current timeline, which changes when the sequencer is restored.
    pub timeline: Timeline,
    /// Whether each partition that has answered can be brought up to date from the entries in the sequencer's memory.
    /// If false, the stores may still be healthy, and only `problems`, which also reads the sequencer's history on
    /// disk, can tell.
    pub looks_sound: bool,
}

/// Finds out whether the feed has each partition's position, and the entries on which it relies, with one call to each store. A
/// store that does not answer is skipped. Returns `None` if the sequencer does not know the database's feed.
pub(super) fn glance(io: &Blocking, core: &Replicator) -> Result<Option<Glance>, Error> {
    let feed_info = || match ready(core.learn_map(io)) {
        Ok((info, _)) => Ok(Some(info)),
        Err(Error::Feed(FeedError::UnknownFeed(_))) => Ok(None),
        Err(error) => Err(error),
    };
    let headers = |store| {
        let reads_of = |partition| {
            let [of_removals, of_adds] = dependency::queries();
            [Query::Header, of_removals, of_adds].map(|query| Read { partition, query })
        };
        let reads = Vec::from_iter(core.partitions_in(store).into_iter().flat_map(reads_of));
        if reads.is_empty() { Vec::new() } else { ready(io.read(store, &reads)).unwrap_or_default() }
    };
    // The feed moves on while the stores are read. A healthy partition lies between the feed's start before the reads
    // and its end after them.
    let before = feed_info()?;
    let answers: Vec<_> = core.members().into_iter().flat_map(headers).collect();
    let after = feed_info()?;
    let (Some(before), Some(after)) = (before, after) else { return Ok(None) };
    let is_within = |[answer, dependencies @ ..]: &[Answer; 3]| {
        let Some(header) = answer.header else { return false };
        header.timeline == after.timeline
            && (before.start..=after.last).contains(&header.position.csn)
            && dependency::in_answers(dependencies).is_none_or(|entry| entry <= after.last)
    };
    Ok(Some(Glance { timeline: after.timeline, looks_sound: answers.as_chunks().0.iter().all(is_within) }))
}
