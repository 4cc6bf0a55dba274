//! Creating, opening and verifying a database.
//!
//! A database consists of several stores and a feed in the sequencer, which cannot be changed in one atomic
//! step. Any process may die at any point, and a program may be given the wrong stores. So each store records a
//! *manifest*, which names the database and the store's place in it, and a program refuses to use a store whose
//! manifest names another database or another place.
//!
//! [`create`] has four steps. Any process may repeat any of them, so a later call completes an interrupted creation:
//!
//! 1. The first store is given a manifest. If several creators run at once, the manifest that this store keeps wins.
//! 2. The other stores are given the same manifest. Each must have it durably on all its replicas before the next.
//! 3. The feed is created. From then on, a store without a manifest must have lost its data, and is not created again.
//! 4. The sequencer records the number of each store's replicas, and adds the database to its registry. Only then
//!    can it be opened.
//!
//! [`Replicator::open`] and [`verify`] both begin with a [`survey`], which compares the *listed* stores, which the program
//! passed to its `Db`, with their manifests and with the *map*, the sequencer's record of which store has which
//! partition. A program may list stores that are not members of the database, so that it can be deployed before a store
//! is added and after a store is removed. Each store with partitions must have the manifest under its own name. Each
//! other store must have either that manifest or none.
//!
//! Change this folder to alter what a store records about its database, the checks at opening, or how new partitions
//! are filled. Adding and removing stores later belongs to `moves/`, and judging a partition's position to `applier/`.
//! The commands for backups, and their file formats, are in `kv/src/admin/`.
//!
//! | file | contents |
//! |---|---|
//! | `setup.rs` | creating, opening and verifying |
//! | `manifest.rs` | the manifest and its encoding, and which partition a row belongs to |
//! | `source.rs` | a database as of one moment, as a backup hands it to a restore or a rebuild |

pub(crate) mod manifest;
pub(crate) mod source;

use std::sync::Arc;

use seriatim_core::feed::{FeedError, FeedInfo, FeedPosition, FeedRequest, Release, Timeline};
use seriatim_core::text::escape;
use seriatim_core::{CommitNumber, StoreName};
use seriatim_wire::SequencerId;

use super::io::{Io, feed_info};
use super::moves::map::Map;
use super::moves::routes::Routes;
use super::setup::manifest::Manifest;
use super::{ATTEMPTS_MAX, Replicator, Settings, unsteady};
use crate::error::Error;
use crate::error::Mismatch;
use crate::store::partitions::{Confirmation, Header, Partition};

/// The greatest bound that marks the attempt of a restore. As a write pointer it lies in the year 1970, and so refuses no snapshot.
pub(crate) const MARK_MAX: u64 = 1 << 40;

/// The state of a database, as [`verify`] has found it.
#[derive(Debug)]
pub struct Report {
    /// The manifest, which identifies the database.
    pub manifest: Manifest,
    /// The map, which says which store has which partition.
    pub map: Arc<Map>,
    /// The state of the database's feed. It was read after the stores, so no healthy partition is ahead of it.
    pub feed: FeedInfo,
    /// Whether the database is in the sequencer's registry of stores. If not, programs refuse to open it.
    pub is_registered: bool,
    /// A report for each store of the database, and for each other store that the program passed to its `Db` and that
    /// has a problem.
    pub stores: Vec<StoreReport>,
}

/// The state of one store of a database, as [`verify`] has found it.
#[derive(Debug)]
pub struct StoreReport {
    /// The name under which the program passed the store to its `Db`, or else the store's name in the map.
    pub name: StoreName,
    /// The partitions that the map assigns to the store.
    pub partitions: Vec<Partition>,
    /// The store's healthy partitions, each with the last entry that it has applied. A partition is healthy if the feed
    /// can bring it up to date.
    pub positions: Vec<(Partition, CommitNumber)>,
    /// The errors that concern the whole store, or a partition that is missing from `positions`.
    pub problems: Vec<Error>,
}

/// The decoded manifest of one store, which is the store's record of the database that it belongs to.
struct StoredManifest {
    manifest: Manifest,
    /// The name that the store has in the database. A program may pass the store to its `Db` under another name.
    own_name: StoreName,
}

impl StoredManifest {
    fn decode(store: &StoreName, bytes: &[u8]) -> Result<StoredManifest, Error> {
        let (manifest, own_name) = Manifest::decode(store, bytes)?;
        Ok(StoredManifest { manifest, own_name })
    }
}

/// The result of asking a store for its manifest. `Ok(None)` means that the store is not part of a database.
type Stored = Result<Option<StoredManifest>, Error>;

async fn read_manifest(io: &impl Io, store: usize, name: &StoreName) -> Stored {
    io.manifest(store).await?.map(|bytes| StoredManifest::decode(name, &bytes)).transpose()
}

async fn read_manifests(io: &impl Io, stores: &[StoreName]) -> Vec<Stored> {
    let mut all = Vec::new();
    for (store, name) in stores.iter().enumerate() {
        all.push(read_manifest(io, store, name).await);
    }
    all
}

/// The manifest that a store must have, and the names for the mismatch error if the store has another or none.
struct Expected<'a> {
    manifest: &'a Manifest,
    /// The stores that belong to the database. They are used only in error messages.
    members: &'a [StoreName],
    /// The stores that the program passed to its `Db`. They are used only in error messages.
    listed: &'a [StoreName],
}

impl Expected<'_> {
    /// Fails with a mismatch unless `stored`, the manifest found in a store, is that of the expected database and gives
    /// the store the name `member`. Errors call the store `store`, the name under which the program passed it to its
    /// `Db`.
    fn check(&self, store: &StoreName, member: &StoreName, stored: Option<&StoredManifest>) -> Result<(), Error> {
        let store = store.clone();
        let identity = &self.manifest.identity;
        let mismatch = match stored {
            None => Mismatch::Missing { store, registration: identity.registration.clone() },
            Some(stored) if !stored.manifest.is_of_same_database(self.manifest) => {
                Mismatch::Database { store, stored: stored.manifest.identity.database, expected: identity.database }
            }
            Some(stored) if stored.own_name != *member => self.misplaced(store, &stored.own_name),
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

/// Fails unless `stored`, found in the store `listed[at]`, equals `manifest` and gives the store the place `at`.
/// `listed` must have exactly the stores with which the database is created, in the manifest's order.
fn check_store(
    manifest: &Manifest,
    listed: &[StoreName],
    at: usize,
    stored: Option<&StoredManifest>,
) -> Result<(), Error> {
    assert_eq!(listed.len(), manifest.stores().len(), "the stores are not those of the manifest");
    Expected { manifest, members: manifest.stores(), listed }.check(&listed[at], &manifest.stores()[at], stored)
}

/// Picks the manifest of the first store that has one, and fails if it names another sequencer than `sequencer`. If no
/// store has returned a manifest, the result is the first error among the stores, or `None` if all stores have
/// answered.
fn choose(
    all: &mut Vec<Stored>,
    listed: &[StoreName],
    sequencer: Option<SequencerId>,
) -> Result<Option<Manifest>, Error> {
    for (at, stored) in all.iter().enumerate() {
        let Ok(Some(StoredManifest { manifest, .. })) = stored else { continue };
        if let Some(stored) = manifest.identity.sequencer
            && let Some(found) = sequencer
            && stored != found
        {
            return Err(Mismatch::Sequencer { store: listed[at].clone(), stored, found }.into());
        }
        return Ok(Some(manifest.clone()));
    }
    match all.iter().position(Result::is_err) {
        Some(failed) => all.remove(failed).map(|_| None),
        None => Ok(None),
    }
}

async fn existing_feed(io: &impl Io, manifest: &Manifest) -> Result<FeedInfo, Error> {
    let feed = manifest.feed();
    feed_info(io, feed).await?.ok_or_else(|| Mismatch::NoFeed { feed }.into())
}

/// Gives an empty store the manifest, and its partitions with this header. A store that has the manifest
/// already is left as it is. Fails if the store belongs to another database, or has another place in this database.
pub(crate) async fn create_store(
    io: &impl Io,
    manifest: &Manifest,
    listed: &[StoreName],
    store: usize,
    header: Header,
) -> Result<(), Error> {
    let bytes = io.create(store, &manifest.encode(store), &manifest.partitions_in(store), header).await?;
    check_store(manifest, listed, store, Some(&StoredManifest::decode(&listed[store], &bytes)?))
}

/// Creates the database that `proposal` describes, or completes an interrupted creation. Returns the database's
/// manifest. If an earlier or concurrent call has come first, that is the other call's manifest.
pub async fn create(io: &impl Io, proposal: &Manifest) -> Result<Manifest, Error> {
    let listed = proposal.stores();
    let sequencer = proposal.identity.sequencer;
    // No store must be changed if the sequencer does not answer, or refuses requests about feeds.
    feed_info(io, proposal.feed()).await?;
    let manifest = match choose(&mut read_manifests(io, listed).await, listed, sequencer)? {
        Some(manifest) => manifest,
        None => {
            let partitions = proposal.partitions_in(0);
            let bytes = io.create(0, &proposal.encode(0), &partitions, proposal.first_header()).await?;
            let kept = StoredManifest::decode(&listed[0], &bytes)?;
            choose(&mut vec![Ok(Some(kept))], listed, sequencer)?.expect("it has one")
        }
    };
    // Another creator may have finished meanwhile. The manifests are therefore read again after the feed: if the feed
    // exists by now, every store must have its manifest.
    let feed = manifest.feed();
    let has_feed = feed_info(io, feed).await?.is_some();
    if has_feed && io.is_registered(&manifest.identity.registration).await? {
        let survey = survey(io, listed, sequencer, Settings::default()).await?.ok_or_else(unsteady)?;
        for (_, checked) in survey.stores {
            checked?;
        }
        return Ok(manifest);
    }
    let all = read_manifests(io, listed).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    if !manifest.identity.has_shards(listed) {
        let first_logged = listed.iter().zip(&all).find_map(|(store, stored)| Some((store, stored.as_ref()?)));
        let (store, stored) = first_logged.ok_or_else(unsteady)?;
        let expected = Expected { manifest: &manifest, members: manifest.stores(), listed };
        return Err(expected.misplaced(store.clone(), &stored.own_name).into());
    }
    for (store, stored) in all.iter().enumerate() {
        let must_have_manifest = has_feed || store == 0;
        if stored.is_some() || must_have_manifest {
            check_store(&manifest, listed, store, stored.as_ref())?;
        }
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
        }
        if let Some((&partition, _)) = partitions.iter().zip(&headers).find(|(_, header)| header.is_none()) {
            return Err(Mismatch::PartitionMissing { store: listed[store].clone(), partition }.into());
        }
        // A restore marks its partitions with a bound.
        let is_unused = |header: &Header| {
            header.bound.0 <= MARK_MAX && *header == Header { bound: header.bound, ..manifest.first_header() }
        };
        if !has_feed && !headers.iter().flatten().all(is_unused) {
            // A partition has been used, so the feed has existed. Unless another creator has just made the feed, it was
            // removed, and the creation must fail: a new, empty feed would reuse the old feed's commit numbers.
            existing_feed(io, &manifest).await?;
        }
        confirmations.push((holder.clone(), replicas, confirmed));
    }
    io.feed(FeedRequest::Create { feed, stores: manifest.stores().to_vec() }).await?;
    let to = FeedPosition { timeline: existing_feed(io, &manifest).await?.timeline, csn: CommitNumber(0) };
    // `Release` tells the sequencer which entries a store no longer needs. Up to commit number 0 it frees no entry, but
    // makes the sequencer record the store's number of replicas.
    for (holder, replicas, confirmed) in confirmations {
        match io.feed(FeedRequest::Release(Release { feed, holder, to, replicas, confirmed, map: 0 })).await {
            Ok(_) => {}
            // Another creator has finished first, and stores have been added or removed since then.
            Err(Error::Feed(FeedError::MapChanged | FeedError::UnknownHolder(_))) => {}
            Err(error) => return Err(error),
        }
    }
    io.register(&manifest.identity.registration).await?;
    Ok(manifest)
}

/// Gives the database's manifest to a store that is being added under `name`, unless the store has it already.
///
/// If the sequencer's map of partitions already assigns some to the store, nothing is written, and the call fails
/// unless the store has the manifest. A missing manifest then means that the store has lost these partitions.
pub(crate) async fn join(io: &impl Io, db: &Replicator, map: &Map, name: &StoreName) -> Result<(), Error> {
    let store = db.number_of(io, name);
    let members = Vec::from_iter(map.stores.iter().cloned());
    let stored = if map.partitions_in(name).is_empty() {
        // `create` is called even if the store has the manifest already, because it also waits for the replicas.
        let draft = Header::empty_draft(Timeline(io.random()));
        let bytes = io.create(store, &db.manifest.encode_added(name), &[0], draft).await?;
        Some(StoredManifest::decode(name, &bytes)?)
    } else {
        read_manifest(io, store, name).await?
    };
    let (listed, _) = &db.routes.first;
    let expected = Expected { manifest: &db.manifest, members: &members, listed };
    expected.check(name, name, stored.as_ref())
}

/// The result of [`survey`]: a database, and for each store whether it has this database's manifest under the right
/// name.
pub(crate) struct Survey {
    pub replicator: Replicator,
    pub info: FeedInfo,
    pub map: Arc<Map>,
    /// The number of each store, with an error if its manifest is wrong, or is needed but missing or unreadable. This
    /// covers all stores that the program passed to its `Db`, and any other stores that have partitions.
    pub stores: Vec<(usize, Result<(), Error>)>,
}

/// Finds the name that each of the program's stores has in the map, the sequencer's record of the stores. That is
/// normally the name in `listed`, under which the program passed the store to its `Db`.
///
/// A program that passes only one store may call it anything. For a database that was created with only one store, that
/// store may keep such an alias when the program later passes further stores. In both cases the name comes from the
/// store's manifest, in `all`.
fn names_in_map(manifest: &Manifest, map: &Map, listed: &[StoreName], all: &[Stored]) -> Vec<StoreName> {
    let mut names = listed.to_vec();
    let is_unknown_to_map = |at: usize| !map.stores.contains(&listed[at]);
    for (at, stored) in all.iter().enumerate() {
        let Ok(Some(StoredManifest { own_name, .. })) = stored else { continue };
        let is_only_founder = matches!(manifest.stores(), [founder] if founder == own_name);
        let may_have_alias = listed.len() == 1 || (is_only_founder && is_unknown_to_map(at));
        if may_have_alias && !names.contains(own_name) {
            names[at] = own_name.clone();
        }
    }
    // The only store may have been wiped, and then cannot tell its name either. If the stores were ever changed, the
    // program's store may instead be one that has left.
    if let ([Ok(None)], Some(only)) = (all, map.stores.first())
        && map.id == 0
        && map.is_only_store(only)
    {
        names[0] = only.clone();
    }
    // The store with which the database was created may be down, so that its manifest cannot tell its name. If exactly
    // one failing store has a name that the map does not know, it is taken to be that store.
    if let [founder] = manifest.stores()
        && map.stores.contains(founder)
        && !names.contains(founder)
    {
        let candidates: Vec<_> = (0..listed.len()).filter(|&at| all[at].is_err() && is_unknown_to_map(at)).collect();
        if let [down] = candidates[..] {
            names[down] = founder.clone();
        }
    }
    names
}

/// Reads the manifests (records of the database) in the `listed` stores, which the program passed to its `Db`, and the
/// sequencer's map of partitions. The result has an error for each store with a wrong manifest, or with partitions but
/// no manifest. Returns `None` if none of these stores is part of a database.
pub(crate) async fn survey(
    io: &impl Io,
    listed: &[StoreName],
    sequencer: Option<SequencerId>,
    settings: Settings,
) -> Result<Option<Survey>, Error> {
    for _ in 0..ATTEMPTS_MAX {
        let mut all = read_manifests(io, listed).await;
        let manifest = match choose(&mut all, listed, sequencer)? {
            None => io.lost_manifest().await?,
            stored => stored,
        };
        let Some(manifest) = manifest else { return Ok(None) };
        let info = existing_feed(io, &manifest).await?;
        let map = Arc::new(Map::of(&manifest, &info.map)?);
        let names = names_in_map(&manifest, &map, listed, &all);
        let members = Vec::from_iter(map.stores.iter().cloned());
        let routes = Routes::new(names, Arc::clone(&map), |store| io.unlisted(store));
        let replicator = Replicator::routed(manifest, settings, routes);
        let expected = Expected { manifest: &replicator.manifest, members: &members, listed };
        let mut stores = Vec::new();
        let already_read = all.into_iter().map(Some).enumerate();
        let unlisted = replicator.members().into_iter().filter(|member| *member >= listed.len());
        let not_yet_read = unlisted.map(|member| (member, None));
        for (store, stored) in already_read.chain(not_yet_read) {
            let member = replicator.name_of(store);
            let has_partitions = !replicator.partitions_in(store).is_empty();
            let stored = match stored {
                // A store with partitions is asked now if the program did not pass it to its `Db`. It is asked again if
                // it had no manifest, because it may have been added to the database between the first read and the
                // read of the map.
                None | Some(Ok(None)) if has_partitions => read_manifest(io, store, &member).await,
                Some(stored) => stored,
                None => continue,
            };
            let checked = match stored {
                Ok(None) | Err(Error::Store(_)) if !has_partitions => Ok(()),
                Ok(stored) => expected.check(listed.get(store).unwrap_or(&member), &member, stored.as_ref()),
                Err(error) => Err(error),
            };
            stores.push((store, checked));
        }
        // A mismatch counts only if the map of stores and partitions has not changed during the checks. Otherwise the
        // survey starts over.
        let has_mismatch = stores.iter().any(|(_, checked)| matches!(checked, Err(Error::Mismatch(_))));
        if !has_mismatch || existing_feed(io, &replicator.manifest).await?.map.id == map.id {
            return Ok(Some(Survey { replicator, info, map, stores }));
        }
    }
    Err(unsteady())
}

impl Replicator {
    /// Whether a store has this database's manifest. Returns false if the store has no manifest, and fails if it has
    /// the manifest of another database or of another store.
    pub(crate) async fn manifest_in(&self, io: &impl Io, store: usize) -> Result<bool, Error> {
        let name = self.name_of(store);
        let (listed, map) = &self.routes.first;
        let Some(stored) = read_manifest(io, store, &name).await? else { return Ok(false) };
        let members = Vec::from_iter(map.stores.iter().cloned());
        let expected = Expected { manifest: &self.manifest, members: &members, listed };
        expected.check(&name, &name, Some(&stored))?;
        Ok(true)
    }

    /// Opens the database in `stores`, whose names must be sorted. Returns `None` if none of these stores is
    /// part of a database. Fails if a store's manifest is wrong or lost, or if the sequencer does not know the
    /// database.
    ///
    /// A store that is down does not keep the database from opening, although its manifest cannot be read. That is safe
    /// because every read refuses a partition whose header does not name a timeline of this database's feed. So a store
    /// of another database cannot pass for the missing store later. For the same reason, a process that
    /// [outlasts](Io::outlasts) losses opens the database although a store has no manifest.
    pub async fn open(
        io: &impl Io,
        stores: &[StoreName],
        sequencer: Option<SequencerId>,
        settings: Settings,
    ) -> Result<Option<Replicator>, Error> {
        let Some(Survey { replicator, info, stores, .. }) = survey(io, stores, sequencer, settings).await? else {
            return Ok(None);
        };
        for (_, checked) in stores {
            match checked {
                Ok(()) | Err(Error::Store(_)) => {}
                Err(loss) if io.outlasts(&loss) => tracing::warn!("{}", escape(&loss.to_string())),
                Err(error) => return Err(error),
            }
        }
        let registration = replicator.manifest.identity.registration.clone();
        if !io.is_registered(&registration).await? {
            return Err(Mismatch::Unregistered { registration }.into());
        }
        replicator.inherit(&info);
        if info.timeline != replicator.manifest.first_timeline() {
            // The sequencer has been restored, which sets back the time by which snapshots judge expiry. Unless that
            // time is advanced, the first read of a table with a time to live could be refused, and would have to be
            // repeated.
            super::io::advance_expiry_time(io).await;
        }
        Ok(Some(replicator))
    }
}

/// Reports for each store whether it has this database's manifest, and whether the feed can continue from each of its
/// partitions. A store that fails either test gets a problem in the report. The call changes nothing. Returns `None` if
/// none of the stores is part of a database.
pub async fn verify(
    io: &impl Io,
    stores: &[StoreName],
    sequencer: Option<SequencerId>,
) -> Result<Option<Report>, Error> {
    for _ in 0..ATTEMPTS_MAX {
        let Some(Survey { replicator, map, stores: all, .. }) =
            survey(io, stores, sequencer, Settings::default()).await?
        else {
            return Ok(None);
        };
        let mut reports = Vec::new();
        for (store, checked) in all {
            let member = replicator.name_of(store);
            let partitions = map.partitions_in(&member);
            let mut positions = Vec::new();
            let mut problems = Vec::from_iter(checked.err());
            let mut checked_from = None;
            let partitions_to_check = if problems.is_empty() { &partitions[..] } else { &[] };
            for &partition in partitions_to_check {
                match replicator.standing_with_history(io, store, partition, &mut checked_from).await {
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
        let manifest = replicator.manifest;
        let is_registered = io.is_registered(&manifest.identity.registration).await?;
        let feed = existing_feed(io, &manifest).await?;
        if feed.map.id == map.id || reports.iter().all(|store| store.problems.is_empty()) {
            return Ok(Some(Report { manifest, map, feed, is_registered, stores: reports }));
        }
    }
    Err(unsteady())
}
