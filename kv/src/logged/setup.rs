//! Creating, opening and verifying a logged database.
//!
//! Creation has four steps, each of which can be repeated by anybody:
//!
//! 1. The first store takes a manifest. The one that it keeps decides between concurrent creators.
//! 2. The others take the same. Each is confirmed on all its replicas before the next.
//! 3. The feed is created. From then on a store without a manifest has lost it, and is not created again.
//! 4. The replicas are recorded, and the database is registered. Only a registered one opens.

use seriatim_core::feed::{FeedError, FeedInfo, FeedPosition, FeedRequest, Release};
use seriatim_core::{CommitNumber, StoreName};
use seriatim_wire::SequencerId;

use super::io::{Io, feed_info};
use super::manifest::Manifest;
use super::{Logged, Settings};
use crate::error::Error;
use crate::identity::Mismatch;
use crate::store::partitions::{Confirmation, Partition};

/// The state of a logged database.
#[derive(Debug)]
pub struct Report {
    /// The database.
    pub manifest: Manifest,
    /// Its feed, read after the stores.
    pub feed: FeedInfo,
    /// Whether the sequencer has it registered.
    pub is_registered: bool,
    /// Its stores.
    pub stores: Vec<StoreReport>,
}

/// The state of one store.
#[derive(Debug)]
pub struct StoreReport {
    /// Its name.
    pub name: StoreName,
    /// The positions of the partitions that the tail can bring up to date.
    pub positions: Vec<(Partition, CommitNumber)>,
    /// What is wrong with the store, or with its other partitions.
    pub problems: Vec<Error>,
}

/// The manifest of a store and the store's place in it, if it has one.
type Stored = Result<Option<(Manifest, usize)>, Error>;

async fn read_manifests(io: &impl Io, stores: &[StoreName]) -> Vec<Stored> {
    let mut all = Vec::new();
    for (store, name) in stores.iter().enumerate() {
        let bytes = io.manifest(store).await.map_err(Error::from);
        all.push(bytes.and_then(|bytes| bytes.map(|bytes| Manifest::decode(name, &bytes)).transpose()));
    }
    all
}

/// Checks what the store at `at` of `listed` holds against the manifest of its database.
fn check_store(
    manifest: &Manifest,
    listed: &[StoreName],
    at: usize,
    stored: Option<&(Manifest, usize)>,
) -> Result<(), Error> {
    let (store, expected) = (listed[at].clone(), manifest.identity.database);
    let mismatch = match stored {
        None => Mismatch::Missing { store, registration: manifest.identity.registration.clone() },
        Some((stored, _)) if stored != manifest => {
            Mismatch::Database { store, stored: stored.identity.database, expected }
        }
        Some((_, place)) if *place != at || !manifest.identity.has_shards(listed) => {
            let (stored_name, stored) = (manifest.stores()[*place].clone(), manifest.stores().to_vec());
            Mismatch::Shards { store, stored_name, stored, listed: listed.to_vec() }
        }
        Some(_) => return Ok(()),
    };
    Err(mismatch.into())
}

/// The first manifest among the stores, checked against their names and the sequencer. Without one, the first error is returned.
fn choose(
    all: &mut Vec<Stored>,
    listed: &[StoreName],
    sequencer: Option<SequencerId>,
) -> Result<Option<Manifest>, Error> {
    let first = all.iter().enumerate().find_map(|(at, stored)| Some((at, stored.as_ref().ok()?.clone()?)));
    let Some((at, (manifest, place))) = first else {
        return all.drain(..).find_map(Result::err).map_or(Ok(None), Err);
    };
    if !manifest.identity.has_shards(listed) {
        check_store(&manifest, listed, at, Some(&(manifest.clone(), place)))?;
    }
    match manifest.identity.sequencer.zip(sequencer).filter(|(stored, found)| stored != found) {
        Some((stored, found)) => Err(Mismatch::Sequencer { store: listed[at].clone(), stored, found }.into()),
        None => Ok(Some(manifest)),
    }
}

async fn existing_feed(io: &impl Io, manifest: &Manifest) -> Result<FeedInfo, Error> {
    let feed = manifest.feed();
    feed_info(io, feed).await?.ok_or_else(|| Mismatch::NoFeed { feed }.into())
}

/// Makes a store a part of the database, unless it is that part already.
pub(super) async fn create_store(
    io: &impl Io,
    manifest: &Manifest,
    listed: &[StoreName],
    store: usize,
) -> Result<(), Error> {
    let bytes =
        io.create(store, &manifest.encode(store), &manifest.partitions_in(store), manifest.first_header()).await?;
    check_store(manifest, listed, store, Some(&Manifest::decode(&listed[store], &bytes)?))
}

/// Creates a database, or completes its creation. Returns its manifest, which may be that of an earlier call.
pub async fn create(io: &impl Io, proposal: &Manifest) -> Result<Manifest, Error> {
    let (listed, sequencer) = (proposal.stores(), proposal.identity.sequencer);
    // Nothing changes unless the sequencer knows feeds, and all stores answer.
    feed_info(io, proposal.feed()).await?;
    let manifest = match choose(&mut read_manifests(io, listed).await, listed, sequencer)? {
        Some(manifest) => manifest,
        None => {
            let bytes = io.create(0, &proposal.encode(0), &proposal.partitions_in(0), proposal.first_header()).await?;
            choose(&mut vec![Manifest::decode(&listed[0], &bytes).map(Some)], listed, sequencer)?.expect("it has one")
        }
    };
    // The manifests are read again after the feed, since another creator may have finished meanwhile.
    let (feed, info) = (manifest.feed(), feed_info(io, manifest.feed()).await?);
    let all = read_manifests(io, listed).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    for (store, stored) in all.iter().enumerate().filter(|(at, stored)| stored.is_some() || info.is_some() || *at == 0)
    {
        check_store(&manifest, listed, store, stored.as_ref())?;
    }
    if info.is_some() && io.is_registered(&manifest.identity.registration).await? {
        return Ok(manifest);
    }
    let mut confirmations = Vec::new();
    for (store, holder) in manifest.stores().iter().enumerate() {
        let partitions = manifest.partitions_in(store);
        if all[store].is_none() {
            create_store(io, &manifest, listed, store).await?;
        }
        let Confirmation { headers, replicas, confirmed } =
            io.confirm(store, &partitions, 0, Settings::default().confirm_wait).await?;
        if confirmed < replicas {
            return Err(FeedError::ReplicasAbsent { holder: holder.clone(), confirmed, replicas }.into());
        } else if let Some((&partition, _)) = partitions.iter().zip(&headers).find(|(_, header)| header.is_none()) {
            return Err(Mismatch::PartitionMissing { store: listed[store].clone(), partition }.into());
        } else if info.is_none() && headers.iter().any(|header| *header != Some(manifest.first_header())) {
            // An empty feed in place of one that was removed would use its numbers again.
            existing_feed(io, &manifest).await?;
        }
        confirmations.push((holder.clone(), replicas, confirmed));
    }
    io.feed(FeedRequest::Create { feed, stores: manifest.stores().to_vec() }).await?;
    let to = FeedPosition { timeline: existing_feed(io, &manifest).await?.timeline, csn: CommitNumber(0) };
    for (holder, replicas, confirmed) in confirmations {
        io.feed(FeedRequest::Release(Release { feed, holder, to, replicas, confirmed, map: 0 })).await?;
    }
    io.register(&manifest.identity.registration).await?;
    Ok(manifest)
}

impl Logged {
    /// Opens the database in these stores, whose names are sorted. `None` if none of them is logged.
    ///
    /// A store that is down is left out. Its headers name a timeline of the feed, so it cannot pass for another one later.
    pub async fn open(
        io: &impl Io,
        stores: &[StoreName],
        sequencer: Option<SequencerId>,
        settings: Settings,
    ) -> Result<Option<Logged>, Error> {
        let mut all = read_manifests(io, stores).await;
        let Some(manifest) = choose(&mut all, stores, sequencer)? else { return Ok(None) };
        let info = existing_feed(io, &manifest).await?;
        for (store, stored) in all.into_iter().enumerate() {
            match stored {
                Err(Error::Store(_)) => {}
                stored => check_store(&manifest, stores, store, stored?.as_ref())?,
            }
        }
        let registration = manifest.identity.registration.clone();
        if !io.is_registered(&registration).await? {
            return Err(Mismatch::Unregistered { registration }.into());
        }
        let logged = Logged::new(manifest, settings);
        logged.inherit(&info);
        Ok(Some(logged))
    }
}

/// Compares the stores with their manifest and with the feed. Changes nothing. `None` if none of them is logged.
pub async fn verify(
    io: &impl Io,
    stores: &[StoreName],
    sequencer: Option<SequencerId>,
) -> Result<Option<Report>, Error> {
    let mut all = read_manifests(io, stores).await;
    let Some(manifest) = choose(&mut all, stores, sequencer)? else { return Ok(None) };
    existing_feed(io, &manifest).await?;
    let (logged, mut reports) = (Logged::new(manifest.clone(), Settings::default()), Vec::new());
    for (store, stored) in all.into_iter().enumerate() {
        let checked = stored.and_then(|stored| check_store(&manifest, stores, store, stored.as_ref()));
        let partitions = if checked.is_ok() { manifest.partitions_in(store) } else { Vec::new() };
        let (mut positions, mut problems) = (Vec::new(), Vec::from_iter(checked.err()));
        for partition in partitions {
            match logged.standing(io, partition).await {
                Ok((_, header)) => positions.push((partition, header.position.csn)),
                Err(error @ Error::Mismatch(_)) => problems.push(error),
                Err(error @ Error::Store(_)) => {
                    problems.push(error);
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        reports.push(StoreReport { name: stores[store].clone(), positions, problems });
    }
    let is_registered = io.is_registered(&manifest.identity.registration).await?;
    Ok(Some(Report { feed: existing_feed(io, &manifest).await?, manifest, is_registered, stores: reports }))
}
