//! Appliers, which copy entries to the partitions, and releases, which let the sequencer drop them.
//!
//! A step names the position that it follows and the one that it reaches, and the store checks both. So appliers need no lease. A step
//! that starts below the partition's position writes versions again that may have been removed, but also whatever hid them, and a
//! garbage record for all.

use std::sync::Arc;

use seriatim_core::feed::{FeedError, FeedInfo, FeedPosition, FeedRequest, HolderKind, Release};
use seriatim_core::{CommitNumber, WritePointer};

use super::entry::{Decoded, Kind};
use super::garbage::{Encoded, Garbage};
use super::io::{Io, feed_info};
use super::{ATTEMPTS_MAX, Logged, unsteady};
use crate::error::Error;
use crate::store::partitions::{Confirmation, Header, Partition, Position, Put, Query, Read, Step};

/// The result of applying to a store.
pub(super) struct Applied {
    /// The lowest position of its partitions.
    pub lowest: CommitNumber,
    /// The undone versions that were removed.
    pub undone: u64,
}

impl Logged {
    /// Brings the partitions of a store to `end`. With `seen`, it does nothing if another applier has passed that number.
    pub(super) async fn apply_store(
        &self,
        io: &impl Io,
        store: usize,
        end: FeedPosition,
        mut seen: Option<CommitNumber>,
    ) -> Result<Applied, Error> {
        let partitions = self.manifest.partitions_in(store);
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
                    None => self.examine(io, *partition, &mut undone).await?,
                });
            }
            answered = headers.iter().copied().map(Some).collect();
            let lowest = headers.iter().map(|header| header.position.csn).min().expect("a store has a partition");
            if headers.iter().any(|header| header.timeline != end.timeline) {
                break;
            } else if lowest >= end.csn || seen.take().is_some_and(|seen| lowest > seen) {
                return Ok(Applied { lowest, undone });
            }
            if lowest < after || entries.last().is_none_or(|last| last.csn <= lowest) {
                let bytes = self.settings.step_bytes.saturating_mul(self.manifest.places.len());
                (after, entries) = (lowest, self.entries_after(io, FeedPosition { csn: lowest, ..end }, bytes).await?);
            }
            if entries.is_empty() {
                let at = headers.iter().position(|header| header.position.csn == lowest).expect("it is one of them");
                (answered[at], setbacks) = (Some(self.examine(io, partitions[at], &mut undone).await?), setbacks + 1);
                continue;
            }
            let (mut places, mut steps, mut records) = (Vec::new(), Vec::new(), Vec::new());
            for (at, header) in headers.iter().enumerate() {
                let (step, garbage) = self.step(partitions[at], at == 0, header, &entries);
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
    async fn entries_after(&self, io: &impl Io, after: FeedPosition, bytes: usize) -> Result<Vec<Arc<Decoded>>, Error> {
        let mirrored = self.mirror().entries_after(after, bytes);
        if !mirrored.is_empty() {
            return Ok(mirrored);
        }
        Ok(self.fetch(io, after, None).await?.map(|(entries, _)| entries).unwrap_or_default())
    }

    /// The next step of a partition, and its garbage records. The entries start at or before its position.
    fn step<'a>(
        &self,
        partition: Partition,
        has_reserved: bool,
        header: &Header,
        entries: &'a [Arc<Decoded>],
    ) -> (Step<'a>, Vec<Encoded>) {
        let (from, mut garbage) = (header.position, Garbage::default());
        let (mut to, mut puts, mut bytes, mut bound) = (from, Vec::new(), 0, WritePointer(0));
        'entries: for entry in &entries[entries.partition_point(|entry| entry.csn <= from.csn)..] {
            for (index, write) in entry.writes.iter().enumerate().skip(to.writes as usize) {
                if !write.partition.map_or(has_reserved, |own| own == partition) {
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

    pub(super) async fn feed_info(&self, io: &impl Io) -> Result<FeedInfo, Error> {
        let feed = self.manifest.feed();
        feed_info(io, feed).await?.ok_or(Error::Feed(FeedError::UnknownFeed(feed)))
    }

    /// The number of replicas that the sequencer has recorded for a store, and how far that store has released.
    pub(super) fn holder(&self, info: &FeedInfo, store: usize) -> Result<(u32, CommitNumber), Error> {
        let name = &self.manifest.stores()[store];
        match info.holders.iter().find(|holder| holder.name == *name).map(|holder| (holder.kind, holder.released)) {
            Some((HolderKind::Store { replicas }, released)) => Ok((replicas, released)),
            _ => Err(FeedError::UnknownHolder(name.clone()).into()),
        }
    }

    pub(super) async fn confirm(&self, io: &impl Io, store: usize, replicas: u32) -> Result<Confirmation, Error> {
        let partitions = self.manifest.partitions_in(store);
        let confirmation = io.confirm(store, &partitions, replicas, self.settings.confirm_wait).await?;
        Ok(self.hooks().confirmation(confirmation, replicas))
    }

    /// Releases the entries that survive any failure of a store.
    pub(super) async fn release_store(&self, io: &impl Io, store: usize) -> Result<(), Error> {
        let info = self.feed_info(io).await?;
        let (recorded, released) = self.holder(&info, store)?;
        if released >= info.last {
            return Ok(());
        }
        let Confirmation { headers, replicas, confirmed } = self.confirm(io, store, recorded).await?;
        let mut csn = info.last;
        for (partition, header) in self.manifest.partitions_in(store).into_iter().zip(headers) {
            match header.filter(|header| header.timeline == info.timeline) {
                Some(header) => csn = csn.min(header.position.csn),
                None => return self.examine(io, partition, &mut 0).await.map(drop),
            }
        }
        let (holder, to) = (self.manifest.stores()[store].clone(), FeedPosition { timeline: info.timeline, csn });
        io.feed(FeedRequest::Release(Release { feed: info.feed, holder, to, replicas, confirmed, map: 0 }))
            .await
            .map(drop)
    }
}
