//! Creating, opening and verifying a logged database.
//!
//! Creation has four steps, each of which can be repeated by anybody:
//!
//! 1. The first store takes a manifest. The one that it keeps decides between concurrent creators.
//! 2. The others take the same. Each is confirmed on all its replicas before the next.
//! 3. The feed is created. From then on a store without a manifest has lost it, and is not created again.
//! 4. The replicas are recorded, and the database is registered. Only a registered one opens.
//!
//! A program may list stores that are not members, so that it can be deployed before one is added and after one is removed. Each store
//! with partitions must have the manifest under its name, and each other store must have that or none.

pub(crate) mod conversion;
pub(crate) mod manifest;
pub(crate) mod restore;

use std::sync::Arc;

use seriatim_core::feed::{FeedError, FeedInfo, FeedPosition, FeedRequest, Release, Timeline};
use seriatim_core::{CommitNumber, StoreName};
use seriatim_wire::SequencerId;

use super::io::{Io, feed_info};
use super::moves::map::Map;
use super::moves::routes::Routes;
use super::setup::manifest::Manifest;
use super::{ATTEMPTS_MAX, Logged, Settings, unsteady};
use crate::error::Error;
use crate::identity::Mismatch;
use crate::store::partitions::{Confirmation, Header, Partition};

/// The state of a logged database.
#[derive(Debug)]
pub struct Report {
    /// The database.
    pub manifest: Manifest,
    /// Its map.
    pub map: Arc<Map>,
    /// Its feed, read after the stores.
    pub feed: FeedInfo,
    /// Whether the sequencer has it registered.
    pub is_registered: bool,
    /// Its stores, and the other listed ones that have a problem.
    pub stores: Vec<StoreReport>,
}

/// The state of one store.
#[derive(Debug)]
pub struct StoreReport {
    /// The name under which it is listed.
    pub name: StoreName,
    /// Its partitions.
    pub partitions: Vec<Partition>,
    /// The positions of the partitions that the tail can bring up to date.
    pub positions: Vec<(Partition, CommitNumber)>,
    /// What is wrong with the store, or with its other partitions.
    pub problems: Vec<Error>,
}

/// The manifest of a store and the store's name in it, if it has one.
type Stored = Result<Option<(Manifest, StoreName)>, Error>;

async fn read_manifest(io: &impl Io, store: usize, name: &StoreName) -> Stored {
    io.manifest(store).await?.map(|bytes| Manifest::decode(name, &bytes)).transpose()
}

async fn read_manifests(io: &impl Io, stores: &[StoreName]) -> Vec<Stored> {
    let mut all = Vec::new();
    for (store, name) in stores.iter().enumerate() {
        all.push(read_manifest(io, store, name).await);
    }
    all
}

/// What the stores of a database must hold.
struct Expected<'a> {
    manifest: &'a Manifest,
    members: &'a [StoreName],
    listed: &'a [StoreName],
}

impl Expected<'_> {
    /// Checks the store that is listed as `store`, and should be `member`.
    fn check(
        &self,
        store: &StoreName,
        member: &StoreName,
        stored: Option<&(Manifest, StoreName)>,
    ) -> Result<(), Error> {
        let (store, identity) = (store.clone(), &self.manifest.identity);
        let mismatch = match stored {
            None => Mismatch::Missing { store, registration: identity.registration.clone() },
            Some((stored, _)) if stored != self.manifest => {
                Mismatch::Database { store, stored: stored.identity.database, expected: identity.database }
            }
            Some((_, own)) if own != member => self.misplaced(store, own),
            Some(_) => return Ok(()),
        };
        Err(mismatch.into())
    }

    fn misplaced(&self, store: StoreName, own: &StoreName) -> Mismatch {
        Mismatch::Shards {
            store,
            stored_name: own.clone(),
            stored: self.members.to_vec(),
            listed: self.listed.to_vec(),
        }
    }
}

/// Checks the store at `at` of a list that has just the founders.
fn check_store(
    manifest: &Manifest,
    listed: &[StoreName],
    at: usize,
    stored: Option<&(Manifest, StoreName)>,
) -> Result<(), Error> {
    Expected { manifest, members: manifest.stores(), listed }.check(&listed[at], &manifest.stores()[at], stored)
}

/// The first manifest among the stores, checked against the sequencer. Without one, the first error is returned.
fn choose(
    all: &mut Vec<Stored>,
    listed: &[StoreName],
    sequencer: Option<SequencerId>,
) -> Result<Option<Manifest>, Error> {
    let first = all.iter().enumerate().find_map(|(at, stored)| Some((at, stored.as_ref().ok()?.clone()?)));
    let Some((at, (manifest, _))) = first else {
        return all.drain(..).find_map(Result::err).map_or(Ok(None), Err);
    };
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
pub(crate) async fn create_store(
    io: &impl Io,
    manifest: &Manifest,
    listed: &[StoreName],
    store: usize,
    header: Header,
) -> Result<(), Error> {
    let bytes = io.create(store, &manifest.encode(store), &manifest.partitions_in(store), header).await?;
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
    if info.is_some() && io.is_registered(&manifest.identity.registration).await? {
        let survey = survey(io, listed, sequencer, Settings::default()).await?.ok_or_else(unsteady)?;
        return survey.stores.into_iter().try_for_each(|(_, checked)| checked).map(|()| manifest);
    }
    let all = read_manifests(io, listed).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    if !manifest.identity.has_shards(listed) {
        let (store, (_, own)) =
            listed.iter().zip(&all).find_map(|(store, it)| Some((store, it.as_ref()?))).ok_or_else(unsteady)?;
        return Err(Expected { manifest: &manifest, members: manifest.stores(), listed }
            .misplaced(store.clone(), own)
            .into());
    }
    for (store, stored) in all.iter().enumerate().filter(|(at, stored)| stored.is_some() || info.is_some() || *at == 0)
    {
        check_store(&manifest, listed, store, stored.as_ref())?;
    }
    let mut confirmations = Vec::new();
    for (store, holder) in manifest.stores().iter().enumerate() {
        let partitions = manifest.partitions_in(store);
        if all[store].is_none() {
            create_store(io, &manifest, listed, store, manifest.first_header()).await?;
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
        match io.feed(FeedRequest::Release(Release { feed, holder, to, replicas, confirmed, map: 0 })).await {
            // Another creator has finished, and the stores have changed since.
            Ok(_) | Err(Error::Feed(FeedError::MapChanged | FeedError::UnknownHolder(_))) => {}
            Err(error) => return Err(error),
        }
    }
    io.register(&manifest.identity.registration).await?;
    Ok(manifest)
}

/// Gives a store the manifest under this name, unless it has it. One with partitions has then lost them.
pub(crate) async fn join(io: &impl Io, db: &Logged, map: &Map, name: &StoreName) -> Result<(), Error> {
    let (store, members) = (db.number_of(io, name), Vec::from_iter(map.stores.iter().cloned()));
    // A repeated call also waits for the replicas.
    let stored = match map.partitions_in(name).is_empty() {
        true => {
            let bytes =
                io.create(store, &db.manifest.encode_added(name), &[0], Header::draft(Timeline(io.random()))).await?;
            Some(Manifest::decode(name, &bytes)?)
        }
        false => read_manifest(io, store, name).await?,
    };
    Expected { manifest: &db.manifest, members: &members, listed: &db.routes.first.0 }.check(
        name,
        name,
        stored.as_ref(),
    )
}

/// The stores of a database, checked against their manifests and the map.
pub(crate) struct Survey {
    pub logged: Logged,
    pub info: FeedInfo,
    pub map: Arc<Map>,
    /// The result for each listed store, and for each other one with partitions, by its number.
    pub stores: Vec<(usize, Result<(), Error>)>,
}

/// The name in the map of each listed store. An only store may be listed under any name, and an only founder goes on so among others.
fn names_in_map(manifest: &Manifest, map: &Map, listed: &[StoreName], all: &[Stored]) -> Vec<StoreName> {
    let mut names = listed.to_vec();
    let is_free = |at: &usize| !map.stores.contains(&listed[*at]);
    for (at, stored) in all.iter().enumerate() {
        if let Ok(Some((_, own))) = stored
            && (listed.len() == 1 || manifest.stores() == [own.clone()] && is_free(&at))
            && !names.contains(own)
        {
            names[at] = own.clone();
        }
    }
    if let [founder] = manifest.stores()
        && map.stores.contains(founder)
        && !names.contains(founder)
        && let [down] = (0..listed.len()).filter(|at| all[*at].is_err()).filter(is_free).collect::<Vec<_>>()[..]
    {
        names[down] = founder.clone();
    }
    names
}

/// `None` if no store is logged.
pub(crate) async fn survey(
    io: &impl Io,
    listed: &[StoreName],
    sequencer: Option<SequencerId>,
    settings: Settings,
) -> Result<Option<Survey>, Error> {
    for _ in 0..ATTEMPTS_MAX {
        let mut all = read_manifests(io, listed).await;
        let Some(manifest) = choose(&mut all, listed, sequencer)? else { return Ok(None) };
        let info = existing_feed(io, &manifest).await?;
        let map = Arc::new(Map::of(&manifest, &info.map)?);
        let (names, members) =
            (names_in_map(&manifest, &map, listed, &all), Vec::from_iter(map.stores.iter().cloned()));
        let logged =
            Logged::routed(manifest, settings, Routes::new(names, Arc::clone(&map), |store| io.unlisted(store)));
        let (expected, mut stores) = (Expected { manifest: &logged.manifest, members: &members, listed }, Vec::new());
        let unlisted = logged.members().into_iter().filter(|member| *member >= listed.len());
        for (store, stored) in all.into_iter().map(Some).enumerate().chain(unlisted.map(|member| (member, None))) {
            let (member, is_needed) = (logged.name_of(store), !logged.partitions_in(store).is_empty());
            let stored = match stored {
                // It may have joined since the first look.
                None | Some(Ok(None)) if is_needed => read_manifest(io, store, &member).await,
                Some(stored) => stored,
                None => continue,
            };
            stores.push((
                store,
                match stored {
                    Ok(None) | Err(Error::Store(_)) if !is_needed => Ok(()),
                    stored => {
                        stored.and_then(|it| expected.check(listed.get(store).unwrap_or(&member), &member, it.as_ref()))
                    }
                },
            ));
        }
        let has_mismatch = stores.iter().any(|(_, checked)| matches!(checked, Err(Error::Mismatch(_))));
        if !has_mismatch || existing_feed(io, &logged.manifest).await?.map.id == map.id {
            return Ok(Some(Survey { logged, info, map, stores }));
        }
    }
    Err(unsteady())
}

impl Logged {
    /// Whether a store has this database's manifest. Fails if it has another.
    pub(crate) async fn manifest_in(&self, io: &impl Io, store: usize) -> Result<bool, Error> {
        let (name, (listed, map)) = (self.name_of(store), &self.routes.first);
        let Some(stored) = read_manifest(io, store, &name).await? else { return Ok(false) };
        let members = Vec::from_iter(map.stores.iter().cloned());
        Expected { manifest: &self.manifest, members: &members, listed }
            .check(&name, &name, Some(&stored))
            .map(|()| true)
    }

    /// Opens the database in these stores, whose names are sorted. `None` if none of them is logged.
    ///
    /// A store that is down is left out. Its headers name a timeline of the feed, so it cannot pass for another one later.
    pub async fn open(
        io: &impl Io,
        stores: &[StoreName],
        sequencer: Option<SequencerId>,
        settings: Settings,
    ) -> Result<Option<Logged>, Error> {
        let Some(Survey { logged, info, stores, .. }) = survey(io, stores, sequencer, settings).await? else {
            return Ok(None);
        };
        stores
            .into_iter()
            .filter(|(_, checked)| !matches!(checked, Err(Error::Store(_))))
            .try_for_each(|(_, it)| it)?;
        let registration = logged.manifest.identity.registration.clone();
        if !io.is_registered(&registration).await? {
            return Err(Mismatch::Unregistered { registration }.into());
        }
        logged.inherit(&info);
        if info.timeline != logged.manifest.first_timeline() {
            // After a restore, snapshots judge expiry by the time of the restore point until a transaction ends. The stores may have
            // removed only some of the values that have expired since. A program that cannot begin still reads.
            if let Ok(begun) = io.begin().await {
                drop(io.abort(begun.tx).await);
            }
        }
        Ok(Some(logged))
    }
}

/// Compares the stores with their manifest and with the feed. Changes nothing. `None` if none of them is logged.
pub async fn verify(
    io: &impl Io,
    stores: &[StoreName],
    sequencer: Option<SequencerId>,
) -> Result<Option<Report>, Error> {
    for _ in 0..ATTEMPTS_MAX {
        let Some(Survey { logged, map, stores: all, .. }) = survey(io, stores, sequencer, Settings::default()).await?
        else {
            return Ok(None);
        };
        let mut reports = Vec::new();
        for (store, checked) in all {
            let member = logged.name_of(store);
            let (partitions, mut positions) = (map.partitions_in(&member), Vec::new());
            let mut problems = Vec::from_iter(checked.err());
            let mut checked_from = None;
            for &partition in if problems.is_empty() { &partitions[..] } else { &[] } {
                match logged.standing_with_history(io, store, partition, &mut checked_from).await {
                    Ok((_, header)) => positions.push((partition, header.position.csn)),
                    Err(error @ Error::Mismatch(_)) => problems.push(error),
                    Err(error @ Error::Store(_)) => {
                        problems.push(error);
                        break;
                    }
                    Err(error) => return Err(error),
                }
            }
            if map.stores.contains(&member) || !problems.is_empty() {
                let name = stores.get(store).cloned().unwrap_or(member);
                reports.push(StoreReport { name, partitions, positions, problems });
            }
        }
        let manifest = logged.manifest;
        let is_registered = io.is_registered(&manifest.identity.registration).await?;
        let feed = existing_feed(io, &manifest).await?;
        if feed.map.id == map.id || reports.iter().all(|store| store.problems.is_empty()) {
            return Ok(Some(Report { manifest, map, feed, is_registered, stores: reports }));
        }
    }
    Err(unsteady())
}
