//! Appliers, which copy entries to the partitions, and releases, which let the sequencer drop them.
//!
//! A step names the position that it follows and the one that it reaches, and the store checks both. So appliers need no lease. A step
//! that starts below the partition's position writes versions again that may have been removed, but also whatever hid them, and a
//! garbage record for all.

pub(crate) mod repair;
pub(crate) mod standing;

use std::sync::Arc;
use std::time::Duration;

use seriatim_core::feed::{FeedError, FeedInfo, FeedPosition, FeedRequest, HistoryMode, HolderKind, Release};
use seriatim_core::{CommitNumber, StoreName, WritePointer};

use super::feed::entry::{Decoded, Kind};
use super::garbage::{Encoded, Garbage};
use super::io::{Io, history_info};
use super::{ATTEMPTS_MAX, Logged, unsteady};
use crate::error::Error;
use crate::store::partitions::{Confirmation, Header, Partition, Position, Put, Query, Read, Step};

/// How long a caller that cannot wait gives the replicas of a store, if the history covers what they lack.
const BRIEF_WAIT: Duration = Duration::from_millis(20);

/// The terms of a release.
#[derive(Clone, Copy)]
pub(crate) struct ReleaseTerms {
    /// Nothing after this entry is released.
    pub limit: CommitNumber,
    /// A commit or the end of the process waits for this release.
    pub is_awaited: bool,
    /// Count the replicas even if the store has released everything.
    pub counts_when_idle: bool,
}

/// The result of applying to a store.
pub(crate) struct Applied {
    /// The lowest position of its partitions.
    pub lowest: CommitNumber,
    /// The undone versions that were removed.
    pub undone: u64,
}

impl Logged {
    /// Brings the partitions of a store to `end`. With `seen`, it does nothing if another applier has passed that number.
    pub(crate) async fn apply_store(
        &self,
        io: &impl Io,
        store: usize,
        end: FeedPosition,
        seen: Option<CommitNumber>,
    ) -> Result<Applied, Error> {
        for _ in 0..ATTEMPTS_MAX {
            let (routing, partitions) = (self.routing(), self.partitions_in(store));
            if partitions.is_empty() {
                return Ok(Applied { lowest: end.csn, undone: 0 });
            }
            match self.apply_to(io, store, &partitions, end, seen).await {
                Err(error) => self.reroute(io, routing, error).await?,
                applied => return applied,
            }
        }
        Err(unsteady())
    }

    /// The same for a store's copies of these partitions, wherever the map has them.
    pub(crate) async fn apply_to(
        &self,
        io: &impl Io,
        store: usize,
        partitions: &[Partition],
        end: FeedPosition,
        mut seen: Option<CommitNumber>,
    ) -> Result<Applied, Error> {
        // A copy that a move is making is behind without having lost anything.
        let released = self.released_by(store).filter(|_| partitions.iter().all(|it| self.store_of(*it) == store));
        let reads: Vec<_> = partitions.iter().map(|&partition| Read { partition, query: Query::Header }).collect();
        let mut answered: Vec<_> = io.read(store, &reads).await?.into_iter().map(|answer| answer.header).collect();
        // The entries after a number. They are kept between steps, since a large one takes many.
        let (mut after, mut entries) = (CommitNumber(0), Vec::<Arc<Decoded>>::new());
        let (mut undone, mut setbacks) = (0, 0);
        while setbacks < ATTEMPTS_MAX {
            let mut headers = Vec::with_capacity(partitions.len());
            for (partition, answered) in partitions.iter().zip(&answered) {
                let heard = self.mirror().hear(*partition, *answered);
                headers.push(match heard {
                    Some(header) => header,
                    None => self.examine_in(io, store, *partition, &mut undone).await?,
                });
            }
            answered = headers.iter().copied().map(Some).collect();
            let lowest = headers.iter().map(|header| header.position.csn).min().expect("a store has a partition");
            if headers.iter().any(|header| header.timeline != end.timeline) {
                break;
            }
            self.watch_repair(io, store, released, FeedPosition { csn: lowest, ..end }).await;
            // A repair can take minutes, and its steps are kept.
            let leaves_repair = io.is_ending() && self.is_in_repair(store);
            if lowest >= end.csn || leaves_repair || seen.take().is_some_and(|seen| lowest > seen) {
                return Ok(Applied { lowest, undone });
            }
            if lowest < after || entries.last().is_none_or(|last| last.csn <= lowest) {
                (after, entries) = (lowest, self.entries_after(io, FeedPosition { csn: lowest, ..end }).await?);
            }
            if entries.is_empty() {
                let at = headers.iter().position(|header| header.position.csn == lowest).expect("it is one of them");
                (answered[at], setbacks) =
                    (Some(self.examine_in(io, store, partitions[at], &mut undone).await?), setbacks + 1);
                continue;
            }
            let (mut places, mut steps, mut records) = (Vec::new(), Vec::new(), Vec::new());
            for (at, header) in headers.iter().enumerate() {
                let (step, garbage) = self.step(partitions[at], header, &entries);
                if step.to > step.from {
                    places.push(at);
                    steps.push(step);
                    records.push(garbage);
                }
            }
            for (step, records) in steps.iter_mut().zip(&records) {
                step.puts.extend(records.iter().map(Encoded::put));
            }
            let results = io.apply(store, &steps).await?;
            let is_refused = |(step, after): (&Step<'_>, &Option<Header>)| after.is_none_or(|h| h.position < step.to);
            setbacks += usize::from(steps.iter().zip(&results).any(is_refused));
            places.into_iter().zip(results).for_each(|(at, header)| answered[at] = header);
        }
        Err(unsteady())
    }

    /// The next entries, from the mirror or the sequencer. None if neither goes on from that position.
    pub(crate) async fn entries_after(&self, io: &impl Io, after: FeedPosition) -> Result<Vec<Arc<Decoded>>, Error> {
        let bytes = self.settings.step_bytes.saturating_mul(self.manifest.places.len());
        let mirrored = self.mirror().entries_after(after, bytes);
        if !mirrored.is_empty() {
            return Ok(mirrored);
        }
        Ok(self.fetch(io, after, None).await?.map(|(entries, _)| entries).unwrap_or_default())
    }

    /// The next step of a partition, and its garbage records. The entries start at or before its position.
    pub(crate) fn step<'a>(
        &self,
        partition: Partition,
        header: &Header,
        entries: &'a [Arc<Decoded>],
    ) -> (Step<'a>, Vec<Encoded>) {
        let (from, mut garbage) = (header.position, Garbage::default());
        let (mut to, mut puts, mut bytes, mut bound) = (from, Vec::new(), 0, WritePointer(0));
        'entries: for entry in &entries[entries.partition_point(|entry| entry.csn <= from.csn)..] {
            for (index, write) in entry.writes.iter().enumerate().skip(to.writes as usize) {
                if write.partition.is_some_and(|own| own != partition) {
                    continue;
                }
                if !puts.is_empty() && (puts.len() >= self.settings.step_rows || bytes >= self.settings.step_bytes) {
                    to = self.hooks().within(entry, Position { writes: index as u32, ..to });
                    break 'entries;
                }
                if let Kind::Fold(version) = write.kind {
                    bound = bound.max(version);
                }
                puts.push(Put { row: &write.row, version: write.version, value: write.value.as_deref() });
                garbage.list(write, self.hooks().writer(entry, write), entry.csn);
                bytes += write.bytes();
            }
            to = Position { csn: entry.csn, writes: 0 };
        }
        let step = Step { partition, timeline: header.timeline, from, to, puts, removals: Vec::new(), bound };
        (step, garbage.encode(from, to))
    }

    /// The number of replicas that the sequencer has recorded for a store, and how far that store has released.
    pub(crate) fn holder(&self, info: &FeedInfo, name: &StoreName) -> Result<(u32, CommitNumber), Error> {
        match info.holders.iter().find(|holder| holder.name == *name).map(|holder| (holder.kind, holder.released)) {
            Some((HolderKind::Store { replicas }, released)) => Ok((replicas, released)),
            _ => Err(FeedError::UnknownHolder(name.clone()).into()),
        }
    }

    pub(crate) async fn confirm(
        &self,
        io: &impl Io,
        store: usize,
        partitions: &[Partition],
        replicas: u32,
    ) -> Result<Confirmation, Error> {
        let confirmation = io.confirm(store, partitions, replicas, self.settings.confirm_wait).await?;
        Ok(self.hooks().confirmation(confirmation, replicas))
    }

    /// Releases the entries that a store has durably, and tells the sequencer whether all its replicas have them too.
    pub(crate) async fn release_store(&self, io: &impl Io, store: usize, terms: ReleaseTerms) -> Result<(), Error> {
        for _ in 0..ATTEMPTS_MAX {
            match self.release_by_map(io, store, terms).await {
                Err(Error::Feed(FeedError::MapChanged | FeedError::UnknownHolder(_))) => {}
                released => return released,
            }
        }
        Err(unsteady())
    }

    async fn release_by_map(&self, io: &impl Io, store: usize, terms: ReleaseTerms) -> Result<(), Error> {
        let (known, holder) = (self.partitions_in(store), self.name_of(store));
        let (info, map) = self.learn_map(io).await?;
        if !map.stores.contains(&holder) {
            return Ok(());
        }
        let (recorded, released) = self.holder(&info, &holder)?;
        self.note_releases(&info);
        let is_idle = released >= info.last;
        // The history makes no difference to the releases of a store without replicas.
        let needs_mode = recorded > 0 || (is_idle && terms.counts_when_idle);
        let history = if needs_mode { history_info(io, info.feed).await? } else { None };
        let history = history.filter(|history| history.mode == HistoryMode::On);
        let has_work_when_idle = match &history {
            Some(history) => history.stores.iter().any(|it| it.name == holder && it.replicated < released),
            // Only a replica that is counted keeps its entries in the tail, and one may come while nobody commits.
            None => terms.counts_when_idle,
        };
        if is_idle && !has_work_when_idle {
            return Ok(());
        }
        let partitions = self.hooks().released(known, map.partitions_in(&holder));
        let Confirmation { headers, replicas, confirmed } = match partitions.is_empty() {
            // It is joining or leaving, has nothing to lose, and may be out of this program's reach.
            true => Confirmation { headers: Vec::new(), replicas: 0, confirmed: recorded },
            // The release passes without the replicas, so those that are not connected are not waited for.
            false if history.is_some() => {
                let wait = self.settings.confirm_wait;
                let wait = if terms.is_awaited { wait.min(BRIEF_WAIT) } else { wait };
                self.hooks().confirmation(io.confirm(store, &partitions, 0, wait).await?, recorded)
            }
            false => self.confirm(io, store, &partitions, recorded).await?,
        };
        let mut csn = info.last.min(terms.limit);
        for (partition, header) in partitions.into_iter().zip(headers) {
            match header.filter(|header| header.timeline == info.timeline) {
                Some(header) => csn = csn.min(header.position.csn),
                None => return self.examine(io, partition, &mut 0).await.map(drop),
            }
        }
        let (feed, to) = (info.feed, FeedPosition { timeline: info.timeline, csn });
        match io.feed(FeedRequest::Release(Release { feed, holder, to, replicas, confirmed, map: map.id })).await {
            // Only a release of nothing is refused with a history.
            Err(Error::Feed(FeedError::ReplicasAbsent { .. })) if history.is_some() && csn == CommitNumber(0) => Ok(()),
            released => released.map(drop),
        }
    }
}
