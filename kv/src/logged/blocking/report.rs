//! The comparison of a logged database's stores with its feed.

use std::fmt;
use std::sync::Arc;

use seriatim_core::feed::{FeedError, FeedInfo, FeedPosition, HistoryInfo, Timeline};
use seriatim_core::{CommitNumber, StoreName};

use super::io::Blocking;
use crate::error::Error;
use crate::identity::Mismatch;
use crate::identity::shards::Shards;
use crate::logged::moves::change::StoreChange;
use crate::logged::{self, Io, Logged, Report};
use crate::read::ready;
use crate::sequencer::Coordinator;
use crate::store::partitions::{Answer, Query, Read};

/// The result of [`Db::feed_report`](crate::Db::feed_report).
#[derive(Debug)]
#[non_exhaustive]
pub struct FeedReport {
    /// The feed, as it was after the stores were read.
    pub feed: FeedInfo,
    /// Its history; `None` from a sequencer of a release without histories.
    pub history: Option<HistoryInfo>,
    /// The stores, by name.
    pub stores: Vec<StoreReport>,
    /// The change of the stores that has begun and not ended.
    pub change: Option<StoreChange>,
}

/// One store of a logged database.
#[derive(Debug)]
#[non_exhaustive]
pub struct StoreReport {
    /// The name under which it is listed.
    pub name: StoreName,
    /// Why it could not be compared: it is down, wiped, or not this part of this database.
    pub problem: Option<Error>,
    /// Its partitions, by number.
    pub partitions: Vec<PartitionReport>,
}

/// One partition of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PartitionReport {
    /// Its number.
    pub partition: u16,
    /// The entry up to which it has the feed; `None` if it is missing or forked.
    pub position: Option<FeedPosition>,
    /// How that compares with the feed.
    pub state: PartitionState,
}

/// How a partition compares with the feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartitionState {
    /// It has every entry.
    Current,
    /// The feed's tail or history has what it lacks, so reads are right.
    Behind,
    /// The store has lost it.
    Missing,
    /// It lacks entries that the feed no longer has.
    BeforeTail,
    /// It has entries that the feed lacks.
    Ahead,
    /// It is on a timeline from which it cannot reach the feed's.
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
    /// Whether stores and feed together hold every commit.
    pub fn is_sound(&self) -> bool {
        let is_sound = |one: &PartitionReport| matches!(one.state, PartitionState::Current | PartitionState::Behind);
        self.stores.iter().all(|store| store.problem.is_none() && store.partitions.iter().all(is_sound))
    }
}

/// The core's report, unless the sequencer has not registered the database.
fn compare(io: &Blocking) -> Result<Option<Report>, Error> {
    match ready(logged::verify(io, &io.names(), io.sequencer_id()))? {
        Some(Report { is_registered: false, manifest, .. }) => {
            Err(Mismatch::Unregistered { registration: manifest.identity.registration }.into())
        }
        report => Ok(report),
    }
}

/// `None` if no store is logged.
pub(crate) fn of(shards: &Shards, sequencer: &Arc<dyn Coordinator>) -> Result<Option<FeedReport>, Error> {
    let io = Blocking::of(shards, sequencer);
    let Some(Report { map, feed, stores, .. }) = compare(&io)? else { return Ok(None) };
    let history = ready(logged::history_info(&io, feed.feed))?;
    let stores = stores.into_iter().map(|store| of_store(store, &feed)).collect();
    Ok(Some(FeedReport { stores, feed, history, change: map.change.clone() }))
}

/// The core reports the partitions in their order, each with either a position or a problem.
fn of_store(found: logged::StoreReport, feed: &FeedInfo) -> StoreReport {
    let (mut problems, mut partitions) = (found.problems.into_iter().peekable(), Vec::new());
    let fault = |problem: &Error| match *problem.mismatch()? {
        Mismatch::PartitionMissing { .. } => Some((None, PartitionState::Missing)),
        Mismatch::PartitionBehind { position, .. } => Some((Some(position), PartitionState::BeforeTail)),
        Mismatch::PartitionAhead { position, .. } => Some((Some(position), PartitionState::Ahead)),
        Mismatch::PartitionTimeline { .. } | Mismatch::CleanedBeyondRestore { .. } => {
            Some((None, PartitionState::Forked))
        }
        _ => None,
    };
    for partition in found.partitions {
        let (csn, state): (Option<CommitNumber>, _) = match found.positions.iter().find(|(of, _)| *of == partition) {
            Some(&(_, csn)) => {
                (Some(csn), if csn < feed.last { PartitionState::Behind } else { PartitionState::Current })
            }
            None => match problems.next_if(|problem| fault(problem).is_some()).as_ref().and_then(fault) {
                Some(fault) => fault,
                None => break,
            },
        };
        let position = csn.map(|csn| FeedPosition { timeline: feed.timeline, csn });
        partitions.push(PartitionReport { partition, position, state });
    }
    StoreReport { name: found.name, problem: problems.next(), partitions }
}

/// All that is wrong with the stores of an open database.
pub(super) fn problems(io: &Blocking, core: &Logged) -> Result<Vec<Error>, Error> {
    let manifest = core.manifest();
    let (store, identity) = (io.stores()[0].name.clone(), &manifest.identity);
    let missing = |store| Error::from(Mismatch::Missing { store, registration: identity.registration.clone() });
    match compare(io) {
        Ok(Some(report)) if report.manifest == *manifest => {
            Ok(report.stores.into_iter().flat_map(|store| store.problems).collect())
        }
        Ok(Some(other)) => {
            let stored = other.manifest.identity.database;
            Err(Mismatch::Database { store, stored, expected: identity.database }.into())
        }
        Ok(None) => Err(missing(store)),
        // No store that answers has a manifest.
        Err(down @ Error::Store(_)) => {
            let wiped = io.stores().iter().filter(|store| matches!(store.manifest(), Ok(None)));
            let map = ready(core.learn_map(io))?.1;
            let wiped = wiped.filter(|store| map.places.contains(&store.name));
            Ok(wiped.map(|store| missing(store.name.clone())).chain([down]).collect())
        }
        Err(error) => Err(error),
    }
}

/// The feed's timeline, and whether each store that answers is within the tail, which takes one call to each. Otherwise it may
/// still be healthy.
pub(super) fn glance(io: &Blocking, core: &Logged) -> Result<Option<(Timeline, bool)>, Error> {
    let info = || match ready(core.learn_map(io)) {
        Err(Error::Feed(FeedError::UnknownFeed(_))) => Ok(None),
        learned => learned.map(|(info, _)| Some(info)),
    };
    let headers = |store| {
        let reads = core.partitions_in(store).into_iter().map(|partition| Read { partition, query: Query::Header });
        let reads: Vec<_> = reads.collect();
        if reads.is_empty() { Vec::new() } else { ready(io.read(store, &reads)).unwrap_or_default() }
    };
    let (before, answers, after) = (info()?, core.members().into_iter().flat_map(headers).collect::<Vec<_>>(), info()?);
    let Some((before, after)) = before.zip(after) else { return Ok(None) };
    let is_within = |answer: &Answer| {
        answer
            .header
            .is_some_and(|it| it.timeline == after.timeline && (before.start..=after.last).contains(&it.position.csn))
    };
    Ok(Some((after.timeline, answers.iter().all(is_within))))
}
