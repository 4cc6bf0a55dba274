//! The partitions' part in converting a direct database into a logged one. `admin/convert.rs` drives the conversion.
//!
//! Several attempts may run at once, stall, or die. The headers of the partitions say how far the conversion has come,
//! and which attempt may write:
//!
//! | header of partition 0 | stage |
//! |---|---|
//! | none | direct: the conversion has not begun, or has so far only blocked direct writes in other stores |
//! | bound [`CONVERTING`], a random timeline | copying: the attempt with this timeline has *claimed* the partitions |
//! | bound [`CONVERTING`], the feed's timeline | *sealed*: the copy is complete, durable, and never claimed again |
//! | any other header | logged |
//!
//! A store refuses a write that names another timeline than the partition's header. So a claim shuts out all earlier
//! attempts, however long they stall.
//!
//! An attempt first reads all headers, those of the first store last. It then replaces them by compare-and-swap, the
//! header of partition 0 first. A header never returns to an earlier value. So if one attempt seals while another
//! claims, only one of them gets partition 0, and the other attempt's later replacements fail too.

use std::ops::Range;

use seriatim_core::feed::{FEEDS_MAX, FeedError, FeedInfo, FeedLimit, FeedPosition, FeedReply, FeedRequest, Release};
use seriatim_core::{ChangeId, CommitNumber, StoreName, WritePointer};

use super::create;
use super::loader::{Follows, Loader, partitions_for};
use super::manifest::Manifest;
use super::restore::{confirm_all, confirm_store, lost, take_over};
use crate::error::Error;
use crate::identity::records;
use crate::identity::shards::kinds;
use crate::logged::draft::{CONVERTING, Event, Purpose};
use crate::logged::io::{Io, feed_info};
use crate::store::partitions::{Header, Layout, Partition, Query, Read};
use crate::store::{PageLimits, Version, is_reserved};

/// How far the conversion of a direct database into a logged one has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The conversion has not begun.
    Direct,
    /// Some or all stores refuse the direct database's writes, and keep its rows so that they can be copied into
    /// partitions. The conversion can still be cancelled.
    Copying,
    /// The copy is complete, and the rows of the direct database are being dropped. The conversion can no longer be
    /// cancelled.
    Sealed,
    /// The database is logged.
    Logged,
}

/// The manifest (the record of the database) and the partition headers that were read from one store.
pub(crate) struct Part {
    pub manifest: Manifest,
    /// The store's index among the stores with which the database was created, or `usize::MAX` if it was added later.
    pub place: usize,
    pub headers: Vec<(Partition, Header)>,
}

/// The state of each store, in the order of the stores' names. An element is `None` if that store has no manifest, and
/// so is still direct or empty.
pub(crate) struct Parts(pub Vec<Option<Part>>);

/// A checksum for each partition. A conversion compares the checksums of the direct rows with those of their copy.
#[derive(Clone)]
pub(crate) struct Digests {
    partitions: Vec<Digest>,
}

/// A checksum of the rows in one partition, which does not depend on their order.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Digest {
    rows: u64,
    hash_sum: u64,
}

/// One attempt's exclusive right to fill the partitions. The right ends when another attempt claims the partitions.
pub(crate) struct Claim {
    loader: Loader,
}

fn is_converting(header: &Header) -> bool {
    header.bound == CONVERTING
}

/// The header of partition 0 that marks the copy as complete and final.
fn sealed(manifest: &Manifest) -> Header {
    Header { bound: CONVERTING, ..manifest.first_header() }
}

impl Parts {
    /// Reads the manifest and the partition headers of each store. The first store is read last, because its partition
    /// 0 decides between concurrent attempts, as the module's documentation explains.
    pub async fn read(io: &impl Io, names: &[StoreName]) -> Result<Parts, Error> {
        let mut parts = Vec::new();
        for (store, name) in names.iter().enumerate().rev() {
            let Some(bytes) = io.manifest(store).await? else {
                parts.push(None);
                continue;
            };
            let (manifest, own) = Manifest::decode(name, &bytes)?;
            // A store that was added to the database later took no part in the conversion. It gets an index that no
            // partition has, so none of its headers is read.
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

    /// The manifest of the first store that has a manifest. `None` if all stores are still direct or empty.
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

    /// Prepares the cancellation of a conversion in one store, by durably replacing the header of the store's first
    /// partition, so that running attempts fail. Returns the store's partitions and the new header of the first
    /// partition, or `None` if the store is still direct.
    pub async fn claim_store(&self, io: &impl Io, store: usize) -> Result<Option<(Vec<Partition>, Header)>, Error> {
        let Some(Part { manifest, place, headers }) = &self.0[store] else { return Ok(None) };
        let partitions = manifest.partitions_in(*place);
        let own = Purpose::Conversion.new_header(io);
        let first = headers.first().filter(|(partition, _)| *partition == partitions[0]);
        let &(partition, old) = first.ok_or_else(|| lost(manifest, partitions.first().copied().unwrap_or(0)))?;
        if io.replace_header(manifest.first_store_of(partition), partition, old, own).await? != Some(own) {
            return Err(lost(manifest, partition));
        }
        let confirmation = confirm_store(io, manifest, store).await?;
        if confirmation.headers[0] != Some(own) {
            return Err(lost(manifest, partition));
        }
        Ok(Some((partitions, own)))
    }
}

impl Claim {
    /// Gives a new attempt the exclusive right to write to all partitions, durably on all replicas, and removes the
    /// rows that earlier attempts have copied. The conversion must be at [`Stage::Copying`].
    pub async fn take(io: &impl Io, manifest: &Manifest, parts: &Parts) -> Result<Claim, Error> {
        debug_assert_eq!(parts.stage(), Stage::Copying, "a sealed copy is claimed again");
        let headers = Vec::from_iter(parts.headers());
        // Partition 0 decides between concurrent attempts, so it has to be seized first.
        if !matches!(headers.first(), Some((0, _))) {
            return Err(lost(manifest, 0));
        }
        // If a failover undid the claim of partition 0, an earlier attempt could seal partitions that this attempt has
        // emptied. So each claim becomes durable before anything is changed under it.
        let confirm_claim = async |event| match event {
            Event::Numbered(header) => confirm_all(io, manifest, |_| header).await,
            Event::Removed { .. } => Ok(()),
        };
        let draft = take_over(io, manifest, Purpose::Conversion, headers, confirm_claim).await?;
        Ok(Claim { loader: Loader::new(manifest.clone(), draft, |_| Layout::One, Follows::NewFeed) })
    }

    /// Syncs everything that this attempt has written. Fails if a replica lacks any of it, or if a later attempt has
    /// taken a partition over.
    pub async fn confirm(&self, io: &impl Io) -> Result<(), Error> {
        confirm_all(io, &self.loader.manifest, |partition| self.loader.draft.header(partition)).await
    }

    /// Fails if another attempt has taken the partitions over. It reads only the header of partition 0, which every
    /// attempt replaces first.
    pub async fn check(&self, io: &impl Io) -> Result<(), Error> {
        let found = io.read(0, &[Read { partition: 0, query: Query::Header }]).await?[0].header;
        let is_own = found.is_some_and(|header| header.timeline == self.loader.draft.header(0).timeline);
        if is_own { Ok(()) } else { Err(lost(&self.loader.manifest, 0)) }
    }

    /// Writes rows, each with one version, to their partitions. The row that records a table's kind must be loaded
    /// before the table's rows, because the kind tells whether these rows expire.
    pub async fn load(&mut self, io: &impl Io, versions: &[(Vec<u8>, Version)]) -> Result<(), Error> {
        self.loader.load_rows(io, versions).await
    }

    /// Reads all partitions back, and compares their checksums with `expected`. Returns the index of the store with the
    /// first partition that differs, or `None` if all agree. `progress` is called with the number of table rows in each
    /// page that was read.
    pub async fn compare(
        &self,
        io: &impl Io,
        expected: &Digests,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Option<usize>, Error> {
        let manifest = &self.loader.manifest;
        let limits = PageLimits { rows: 1024, versions: 2 };
        let mut found = Digests::new(manifest);
        for partition in 0..manifest.places.len() as Partition {
            let store = manifest.first_store_of(partition);
            let table_rows = Vec::new()..vec![0xff];
            let table_kind_rows = records::row(kinds::TAG, &[])..records::row(kinds::TAG + 1, &[]);
            for Range { start, end } in [table_rows, table_kind_rows] {
                let mut next = Some(start);
                while let Some(start) = next {
                    let query =
                        Query::Range { start, end: end.clone(), at_most: WritePointer::MAX, limits, share: None };
                    let answer = io.read(store, &[Read { partition, query }]).await?.remove(0);
                    if answer.header != Some(self.loader.draft.header(partition)) {
                        return Err(lost(manifest, partition));
                    }
                    for row in &answer.page.rows {
                        for version in &row.versions.newest {
                            found.add_to(partition, &row.row, version);
                        }
                    }
                    progress(answer.page.rows.iter().filter(|found| !is_reserved(&found.row)).count() as u64);
                    next = answer.page.next;
                }
            }
        }
        let differs = found.partitions.iter().zip(&expected.partitions).position(|(found, expected)| found != expected);
        Ok(differs.map(|partition| manifest.first_store_of(partition as Partition)))
    }

    /// Marks the copy as complete and final, after which the conversion cannot be cancelled. Fails instead if the copy
    /// is not durable on all replicas, or if the sequencer could not create the feed.
    pub async fn seal(mut self, io: &impl Io) -> Result<(), Error> {
        check_sequencer(io, &self.loader.manifest).await?;
        self.confirm(io).await?;
        Ok(self.loader.draft.publish(io, 0, sealed(&self.loader.manifest)).await?)
    }
}

impl Digests {
    pub fn new(manifest: &Manifest) -> Digests {
        Digests { partitions: vec![Digest::default(); manifest.places.len()] }
    }

    /// Adds a row to the checksum of each partition to which [`Claim::load`] writes that row.
    pub fn add(&mut self, manifest: &Manifest, row: &[u8], version: &Version) {
        for partition in partitions_for(manifest, row) {
            self.add_to(partition, row, version);
        }
    }

    fn add_to(&mut self, partition: Partition, row: &[u8], Version { pointer, value }: &Version) {
        let value = value.as_deref().map_or(0, |value| ChangeId::of(value).0);
        let hash = ChangeId::of(&[row, &pointer.0.to_be_bytes(), &value.to_be_bytes()].concat());
        let digest = &mut self.partitions[usize::from(partition)];
        digest.rows += 1;
        digest.hash_sum = digest.hash_sum.wrapping_add(hash.0);
    }
}

/// Makes the contents of all stores durable on all replicas, and returns the header of each partition. Fails if a
/// partition is missing, or if the header of partition 0 shows that the copy is not sealed (marked as final).
pub(crate) async fn confirm_seal(io: &impl Io, manifest: &Manifest) -> Result<Vec<(Partition, Header)>, Error> {
    let mut all = Vec::new();
    for store in 0..manifest.stores().len() {
        let headers = confirm_store(io, manifest, store).await?.headers;
        for (partition, header) in manifest.partitions_in(store).into_iter().zip(headers) {
            let is_sealed = |header: &Header| partition > 0 || !is_converting(header) || *header == sealed(manifest);
            let header = header.filter(is_sealed).ok_or_else(|| lost(manifest, partition))?;
            all.push((partition, header));
        }
    }
    Ok(all)
}

/// Fails if the sequencer would refuse to create the database's feed. A sequencer refuses if it has the maximum number
/// of feeds, and a cluster refuses until all its members run a version of Seriatim that supports feeds.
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

/// Whether a feed is still as it was created: it has never had an entry, and no store was added or removed.
fn is_unused(feed: &FeedInfo) -> bool {
    feed.last.0 == 0 && feed.map == Default::default()
}

/// Whether [`open`], the last step of a conversion, may have been interrupted after it reset the partitions' headers.
/// That is possible if the feed does not exist yet, or has never been used.
pub(crate) async fn is_opening(io: &impl Io, manifest: &Manifest) -> Result<bool, Error> {
    Ok(feed_info(io, manifest.feed()).await?.as_ref().is_none_or(is_unused))
}

/// Completes a conversion whose copy is sealed (marked as final). It gives the partitions the headers of a new database
/// and creates the feed. From then on, programs can open the logged database.
pub(crate) async fn open(io: &impl Io, manifest: &Manifest) -> Result<(), Error> {
    let headers = confirm_seal(io, manifest).await?;
    for (partition, header) in headers.into_iter().filter(|(_, header)| is_converting(header)) {
        // The resulting header is not checked. Another attempt may have reset the header first, and programs may have
        // written to the partition since.
        io.replace_header(manifest.first_store_of(partition), partition, header, manifest.first_header()).await?;
    }
    create(io, Layout::One, manifest).await?;
    // The sequencer must learn how many replicas each store has. `create` normally reports that, but skips it if the
    // database has a feed and is in the registry of stores. A converted database is in that registry from the start, so
    // a repetition of an interrupted `create` would skip the report. So the `Release` requests below, which free no
    // entry, report the numbers.
    let Some(info) = feed_info(io, manifest.feed()).await?.filter(is_unused) else { return Ok(()) };
    for (store, holder) in manifest.stores().iter().cloned().enumerate() {
        let to = FeedPosition { timeline: info.timeline, csn: CommitNumber(0) };
        let found = confirm_store(io, manifest, store).await?;
        let release =
            Release { feed: info.feed, holder, to, replicas: found.replicas, confirmed: found.confirmed, map: 0 };
        io.feed(FeedRequest::Release(release)).await?;
    }
    Ok(())
}
