//! The partitions' part of a conversion (`convert.rs`). Their headers say how far it has come, and which attempt may write.
//!
//! | header of partition 0 | stage |
//! |---|---|
//! | none | direct, or fenced only in other stores |
//! | the bound [`CONVERTING`], and a random timeline | copying: the attempt with that timeline has *claimed* the partitions |
//! | the bound [`CONVERTING`], and the feed's timeline | *sealed*: the copy is complete and durable, and nothing claims it again |
//! | any other | logged |
//!
//! A step is refused on another timeline, so a claim fences off all earlier attempts, however long they stall. An attempt reads all
//! headers, those of the first store last, and then replaces them, that of partition 0 first. Headers never recur. So of an attempt
//! that seals and one that claims, only one gets partition 0, and the other's later replacements fail too.

use seriatim_core::feed::{
    FEEDS_MAX, FeedError, FeedInfo, FeedLimit, FeedPosition, FeedReply, FeedRequest, Release, Timeline,
};
use seriatim_core::{ChangeId, CommitNumber, StoreName, WritePointer};

use super::create;
use super::manifest::Manifest;
use super::restore::{Restore, confirm_store};
use crate::error::Error;
use crate::identity::shards::kinds;
use crate::identity::{Mismatch, records};
use crate::logged::io::{Io, feed_info};
use crate::store::partitions::{Header, Partition, Query, Read};
use crate::store::{PageLimits, Version, is_reserved};

/// The bound in the headers of a conversion. The draft of a move has the next one.
const CONVERTING: WritePointer = WritePointer(WritePointer::MAX.0 - 1);

/// How far a conversion has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It has not begun.
    Direct,
    /// The direct rows lie aside, in all stores or in some. It can be cancelled.
    Copying,
    /// The copy is complete, and the direct rows are being dropped.
    Sealed,
    /// The database is logged.
    Logged,
}

/// What a logged store holds.
pub(crate) struct Part {
    pub manifest: Manifest,
    pub place: usize,
    pub headers: Vec<(Partition, Header)>,
}

/// Each store's part, or `None` if it is not logged.
pub(crate) struct Parts(pub Vec<Option<Part>>);

/// The number of rows in each partition, and the sum of their hashes.
#[derive(Clone)]
pub(crate) struct Digests(Vec<(u64, u64)>);

/// An attempt to fill the partitions.
pub(crate) struct Claim(Restore);

fn is_converting(header: &Header) -> bool {
    header.bound == CONVERTING
}

/// A header that no attempt has had.
pub(crate) fn new_claim(io: &impl Io, manifest: &Manifest) -> Header {
    Header { timeline: Timeline(io.random()), ..sealed(manifest) }
}

fn sealed(manifest: &Manifest) -> Header {
    Header { bound: CONVERTING, ..manifest.first_header() }
}

fn lost(manifest: &Manifest, partition: Partition) -> Error {
    Mismatch::PartitionMissing { store: manifest.stores()[manifest.first_store_of(partition)].clone(), partition }
        .into()
}

async fn replace(
    io: &impl Io,
    manifest: &Manifest,
    partition: Partition,
    [old, new]: [Header; 2],
) -> Result<(), Error> {
    let after = io.replace_header(manifest.first_store_of(partition), partition, old, new).await?;
    if after == Some(new) { Ok(()) } else { Err(lost(manifest, partition)) }
}

impl Parts {
    pub async fn read(io: &impl Io, names: &[StoreName]) -> Result<Parts, Error> {
        let mut parts = Vec::new();
        for (store, name) in names.iter().enumerate().rev() {
            let Some(bytes) = io.manifest(store).await? else {
                parts.push(None);
                continue;
            };
            let (manifest, own) = Manifest::decode(name, &bytes)?;
            // A store that was added later has no place, and never took part.
            let place = manifest.stores().iter().position(|founder| *founder == own).unwrap_or(usize::MAX);
            let partitions = manifest.partitions_in(place);
            let reads: Vec<_> = partitions.iter().map(|&partition| Read { partition, query: Query::Header }).collect();
            let found = partitions.into_iter().zip(io.read(store, &reads).await?);
            let headers = found.filter_map(|(partition, answer)| Some((partition, answer.header?))).collect();
            parts.push(Some(Part { manifest, place, headers }));
        }
        parts.reverse();
        Ok(Parts(parts))
    }

    fn headers(&self) -> impl Iterator<Item = (Partition, Header)> {
        self.0.iter().flatten().flat_map(|part| part.headers.iter().copied())
    }

    /// The manifest of the first logged store.
    pub fn manifest(&self) -> Option<&Manifest> {
        self.0.iter().flatten().map(|part| &part.manifest).next()
    }

    pub fn stage(&self) -> Stage {
        let Some(manifest) = self.manifest() else { return Stage::Direct };
        if self.headers().all(|(_, header)| !is_converting(&header)) {
            Stage::Logged
        } else if self.headers().all(|(_, header)| is_converting(&header) && header != sealed(manifest)) {
            Stage::Copying
        } else {
            Stage::Sealed
        }
    }

    /// Claims the first partition of a store for a cancellation. Returns the store's partitions, and that one's header.
    pub async fn claim_store(&self, io: &impl Io, store: usize) -> Result<Option<(Vec<Partition>, Header)>, Error> {
        let Some(Part { manifest, place, headers }) = &self.0[store] else { return Ok(None) };
        let (partitions, own) = (manifest.partitions_in(*place), new_claim(io, manifest));
        let first = headers.first().filter(|(partition, _)| *partition == partitions[0]);
        let &(partition, old) = first.ok_or_else(|| lost(manifest, partitions.first().copied().unwrap_or(0)))?;
        replace(io, manifest, partition, [old, own]).await?;
        match confirm_store(io, manifest, store).await?.headers[0] == Some(own) {
            true => Ok(Some((partitions, own))),
            false => Err(lost(manifest, partition)),
        }
    }
}

impl Claim {
    /// Claims the partitions on all replicas, and removes the rows of earlier attempts. The stage must be [`Stage::Copying`].
    pub async fn take(io: &impl Io, manifest: &Manifest, parts: &Parts) -> Result<Claim, Error> {
        let mut emptying = Claim::replacing(io, manifest, parts.headers()).await?;
        emptying.0.empty(io).await?;
        // A removal that is sent twice must not arrive after the new rows.
        let headers =
            (0..manifest.places.len() as Partition).map(|partition| (partition, emptying.0.header(partition)));
        Claim::replacing(io, manifest, headers).await
    }

    async fn replacing(
        io: &impl Io,
        manifest: &Manifest,
        headers: impl Iterator<Item = (Partition, Header)>,
    ) -> Result<Claim, Error> {
        let (own, mut headers) = (new_claim(io, manifest), headers.peekable());
        headers.peek().filter(|(partition, _)| *partition == 0).ok_or_else(|| lost(manifest, 0))?;
        for (partition, old) in headers {
            replace(io, manifest, partition, [old, own]).await?;
        }
        let claim = Claim(Restore::over(manifest.clone(), own));
        claim.confirm(io).await.map(|()| claim)
    }

    /// Fails unless all replicas have every step of this attempt, and no later attempt has claimed a partition.
    pub async fn confirm(&self, io: &impl Io) -> Result<(), Error> {
        self.0.confirm(io, |partition| self.0.header(partition)).await
    }

    /// Fails if another attempt has claimed the partitions.
    pub async fn check(&self, io: &impl Io) -> Result<(), Error> {
        let found = io.read(0, &[Read { partition: 0, query: Query::Header }]).await?[0].header;
        let is_own = found.is_some_and(|header| header.timeline == self.0.header(0).timeline);
        if is_own { Ok(()) } else { Err(lost(&self.0.manifest, 0)) }
    }

    /// Writes versions. The kind of a table must come before its rows.
    pub async fn load(&mut self, io: &impl Io, versions: &[(Vec<u8>, Version)]) -> Result<(), Error> {
        self.0.load(io, versions).await
    }

    /// Reads the partitions, and returns the store of the first that differs. `progress` gets the number of rows of each page.
    pub async fn compare(
        &self,
        io: &impl Io,
        expected: &Digests,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Option<usize>, Error> {
        let (manifest, limits) = (&self.0.manifest, PageLimits { rows: 1024, versions: 2 });
        let mut found = Digests::new(manifest);
        for partition in 0..manifest.places.len() as Partition {
            let kinds = [kinds::TAG, kinds::TAG + 1].map(|tag| records::row(tag, &[]));
            for [start, end] in [[Vec::new(), vec![0xff]], kinds] {
                let mut next = Some(start);
                while let Some(start) = next {
                    let query =
                        Query::Range { start, end: end.clone(), at_most: WritePointer::MAX, limits, share: None };
                    let answer =
                        io.read(manifest.first_store_of(partition), &[Read { partition, query }]).await?.remove(0);
                    if answer.header != Some(self.0.header(partition)) {
                        return Err(lost(manifest, partition));
                    }
                    for row in &answer.page.rows {
                        row.versions.newest.iter().for_each(|version| found.add_to(partition, &row.row, version));
                    }
                    progress(answer.page.rows.iter().filter(|found| !is_reserved(&found.row)).count() as u64);
                    next = answer.page.next;
                }
            }
        }
        let differs = found.0.iter().zip(&expected.0).position(|(found, expected)| found != expected);
        Ok(differs.map(|partition| manifest.first_store_of(partition as Partition)))
    }

    /// Makes the copy final.
    pub async fn seal(self, io: &impl Io) -> Result<(), Error> {
        check_sequencer(io, &self.0.manifest).await?;
        self.confirm(io).await?;
        replace(io, &self.0.manifest, 0, [self.0.header(0), sealed(&self.0.manifest)]).await
    }
}

impl Digests {
    pub fn new(manifest: &Manifest) -> Digests {
        Digests(vec![(0, 0); manifest.places.len()])
    }

    /// Adds a row where [`Claim::load`] puts it.
    pub fn add(&mut self, manifest: &Manifest, row: &[u8], version: &Version) {
        Restore::partitions_for(manifest, row).into_iter().for_each(|partition| self.add_to(partition, row, version));
    }

    fn add_to(&mut self, partition: Partition, row: &[u8], Version { pointer, value }: &Version) {
        let value = value.as_deref().map_or(0, |value| ChangeId::of(value).0);
        let hash = ChangeId::of(&[row, &pointer.0.to_be_bytes(), &value.to_be_bytes()].concat());
        let (rows, sum) = &mut self.0[usize::from(partition)];
        (*rows, *sum) = (*rows + 1, sum.wrapping_add(hash.0));
    }
}

/// Makes all that the stores hold durable on all replicas. Fails unless the copy is sealed there, and has all its partitions.
pub(crate) async fn confirm_seal(io: &impl Io, manifest: &Manifest) -> Result<Vec<(Partition, Header)>, Error> {
    let mut all = Vec::new();
    for store in 0..manifest.stores().len() {
        let headers = confirm_store(io, manifest, store).await?.headers;
        for (partition, header) in manifest.partitions_in(store).into_iter().zip(headers) {
            let is_sealed = |header: &Header| partition > 0 || !is_converting(header) || *header == sealed(manifest);
            all.push((partition, header.filter(is_sealed).ok_or_else(|| lost(manifest, partition))?));
        }
    }
    Ok(all)
}

/// Fails if the sequencer would refuse the feed, as a cluster does until all its members know feeds.
pub(crate) async fn check_sequencer(io: &impl Io, manifest: &Manifest) -> Result<(), Error> {
    feed_info(io, manifest.feed()).await?;
    match io.feed(FeedRequest::List(None)).await? {
        FeedReply::Feeds(feeds) if feeds.len() >= FEEDS_MAX => {
            Err(FeedError::OverLimit { what: FeedLimit::Feeds, value: feeds.len() as u64 + 1, max: FEEDS_MAX as u64 }
                .into())
        }
        _ => Ok(()),
    }
}

fn is_unused(feed: &FeedInfo) -> bool {
    feed.last.0 == 0 && feed.map == Default::default()
}

/// Whether [`open`] may have something left to do, although all headers are reset.
pub(crate) async fn is_opening(io: &impl Io, manifest: &Manifest) -> Result<bool, Error> {
    Ok(feed_info(io, manifest.feed()).await?.as_ref().is_none_or(is_unused))
}

/// Gives a sealed copy the headers of a new database, and its feed. From then on programs use it.
pub(crate) async fn open(io: &impl Io, manifest: &Manifest) -> Result<(), Error> {
    for (partition, header) in confirm_seal(io, manifest).await?.into_iter().filter(|(_, it)| is_converting(it)) {
        // Another attempt may have come first, and programs may have written since.
        io.replace_header(manifest.first_store_of(partition), partition, header, manifest.first_header()).await?;
    }
    create(io, manifest).await?;
    // The database was registered before it had a feed, so a repeated `create` no longer records the replicas.
    let Some(info) = feed_info(io, manifest.feed()).await?.filter(is_unused) else { return Ok(()) };
    for (store, holder) in manifest.stores().iter().cloned().enumerate() {
        let (to, found) =
            (FeedPosition { timeline: info.timeline, csn: CommitNumber(0) }, confirm_store(io, manifest, store).await?);
        let release =
            Release { feed: info.feed, holder, to, replicas: found.replicas, confirmed: found.confirmed, map: 0 };
        io.feed(FeedRequest::Release(release)).await?;
    }
    Ok(())
}
