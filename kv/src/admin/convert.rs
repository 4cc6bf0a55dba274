//! `seriatim tables convert`: turns a direct database into a logged one, in its own stores. Not a stable API.
//!
//! The database keeps its number and its registration, so nothing is left that holds back pruning. Programs open it once it has a feed.
//!
//! | step | what a kill, a crash or a failover leaves |
//! |---|---|
//! | 1. Check the stores, measure the rows, apply pending batches, and outwait old transactions. | a direct database |
//! | 2. *Fence* each store: one atomic step sets its rows aside, and gives it a manifest and empty partitions. | stores that are direct or fenced; a commit needs all its puts, which a fenced store refuses |
//! | 3. Claim the partitions on all replicas, and empty them. | the same; a lost fence fails this step |
//! | 4. Take a pointer, and wait until all transactions up to it have ended. Their batches are applied to the rows aside. | the same; a batch counts as applied once all replicas have it |
//! | 5. Copy one snapshot. Read both sides again, and compare them. | whole direct rows, and a part of a copy; a lost step fails the next |
//! | 6. Confirm the copy on all replicas, and seal it. | two whole copies; a lost seal fails the next step |
//! | 7. Drop the direct rows, and raise their stamps in the sequencer, so that an old copy of a store is refused. A bookmark tells idle programs. | a whole copy |
//! | 8. Confirm that, reset the headers, and create the feed. | a whole copy, and with the feed a logged database |
//!
//! A repetition starts at step 2, or after the seal at step 7. Before the seal, [`cancel`] puts the direct rows back.
//!
//! **No commit is lost.** A transaction that begins after step 3 cannot put anything, and all others end before the snapshot. Only an
//! atomic batch is recorded without a put. A later one stays pending, and then goes through the feed (`driver/batches.rs`). An attempt
//! applies only batches up to its pointer, and confirms its claim after taking that, so each later attempt waits for them.
//!
//! **No read is wrong.** Until step 7 the direct rows are current, and after it a direct read fails. `store/redis/convert.rs` has the
//! one exception.

mod direct;

use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::text::quote;
use seriatim_core::{Snapshot, StoreName, WritePointer};
use tracing::debug;

use self::direct::DirectRows;
use crate::db::Db;
use crate::direct::recorded::{StoreBackoff, replay};
use crate::error::Error;
use crate::identity::guard::Guarded;
use crate::identity::shards::Shards;
use crate::identity::{Identity, Mismatch, StoreIdentity};
use crate::logged::blocking::io::Blocking;
pub use crate::logged::setup::conversion::Stage;
use crate::logged::setup::conversion::{self, Claim, Digests, Parts};
use crate::logged::{Io, Manifest, PARTITIONS_DEFAULT};
use crate::read::ready;
use crate::sequencer::registry;
pub use crate::store::partitions::convertible::{Room, Size};
use crate::store::{StoreError, is_reserved};

/// Rows are loaded in parts of this many, or of this many bytes.
const PART_ROWS: usize = 8_192;
const PART_BYTES: usize = 4 << 20;

/// How to convert.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The number of partitions, unless an earlier attempt has chosen it. Default 16.
    pub partitions: usize,
    /// How long to wait for open transactions and pending batches, before the fence and again after it. Default 60 s.
    pub wait: Duration,
    /// Whether to go on despite [`Plan::risks`].
    pub force: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options { partitions: PARTITIONS_DEFAULT, wait: Duration::from_secs(60), force: false }
    }
}

/// What a conversion is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Reading the direct rows, while programs go on.
    Measuring,
    /// Waiting for transactions.
    Waiting,
    /// Writing the partitions.
    Copying,
    /// Reading the direct rows again.
    Rereading,
    /// Reading the partitions.
    Comparing,
    /// Dropping the direct rows.
    Dropping,
    /// Removing the markers.
    Unmarking,
}

/// Gets the phase, the rows that it has done, and their total if that is known.
pub type Progress<'a> = &'a mut dyn FnMut(Phase, u64, Option<u64>);

/// What a conversion would do.
#[derive(Clone, Debug)]
pub struct Plan {
    /// How far earlier attempts have come. After the seal, the lists are empty.
    pub stage: Stage,
    /// The number of partitions.
    pub partitions: usize,
    /// The tables, each with its size. A counter is one row.
    pub tables: Vec<(String, Size)>,
    /// What each store gets, and its room for that.
    pub stores: Vec<(StoreName, Size, Room)>,
    /// The number of transactions and pending batches in the sequencer, which it has to wait for.
    pub open_transactions: u64,
    /// What stops it.
    pub obstacles: Vec<String>,
    /// What stops it without [`Options::force`].
    pub risks: Vec<String>,
}

/// The result of a conversion.
#[derive(Clone, Debug)]
pub struct Converted {
    /// The stage at which it began.
    pub from: Stage,
    /// The logged database.
    pub identity: Identity,
    /// The number of its partitions.
    pub partitions: usize,
    /// The rows that this attempt has copied and compared.
    pub rows: u64,
    /// The stores in which a conversion leaves markers.
    pub marked: Vec<StoreName>,
}

/// Why a conversion has not ended.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConvertError {
    /// A store or the sequencer failed, or they do not belong together.
    #[error(transparent)]
    Database(Error),
    /// There is nothing to convert.
    #[error("the stores hold no database: check their addresses, or create one with `seriatim tables init`")]
    Empty,
    /// The obstacles and risks of the [`Plan`].
    #[error("nothing was changed: {}", .0.join("; "))]
    Refused(Vec<String>),
    /// The wait has ended.
    #[error(
        "transaction {tx} has not ended within {waited:?}: wait longer, or end it. `seriatim tx ls` and `seriatim batch ls` show it"
    )]
    StillOpen {
        /// The oldest one.
        tx: WritePointer,
        /// The wait.
        waited: Duration,
    },
    /// A partition has changed under this attempt.
    #[error("another conversion has taken over store {}, or the store has lost its newest writes: repeat it", quote(store.as_str()))]
    Interrupted {
        /// Its store.
        store: StoreName,
    },
    /// The comparison has failed. The direct rows are whole.
    #[error("the copy in store {} differs from the direct rows, which were kept: repeat the conversion", quote(store.as_str()))]
    Differs {
        /// The store.
        store: StoreName,
    },
    /// A cancellation came after the seal.
    #[error("the conversion can no longer be cancelled, because its copy is complete: if it was cut off, repeat it")]
    Sealed,
}

impl From<Error> for ConvertError {
    fn from(error: Error) -> ConvertError {
        ConvertError::Database(error)
    }
}

impl From<StoreError> for ConvertError {
    fn from(error: StoreError) -> ConvertError {
        Error::from(error).into()
    }
}

fn interrupted(error: ConvertError) -> ConvertError {
    let ConvertError::Database(cause) = &error else { return error };
    match cause.mismatch() {
        Some(Mismatch::PartitionMissing { store, .. }) => ConvertError::Interrupted { store: store.clone() },
        _ => error,
    }
}

struct Conversion<'a> {
    db: &'a Db,
    shards: &'a Shards,
    io: Blocking,
}

/// How far the conversion of these stores has come.
///
/// # Errors
/// If a store fails, or the logged ones are not listed as they were.
pub fn stage(db: &Db) -> Result<Stage, Error> {
    Ok(Conversion::of(db).parts()?.stage())
}

/// Reads all rows, and changes nothing.
///
/// # Errors
/// If a store or the sequencer fails, or they hold no database.
pub fn plan(db: &Db, options: &Options, progress: Progress<'_>) -> Result<Plan, ConvertError> {
    let conversion = Conversion::of(db);
    conversion.plan(&conversion.parts()?, options, progress)
}

/// Converts the database, or completes its conversion. A logged one is only checked.
///
/// # Errors
/// Whatever the error, call it again, or [`cancel`].
pub fn convert(db: &Db, options: &Options, progress: Progress<'_>) -> Result<Converted, ConvertError> {
    let conversion = Conversion::of(db);
    take_steps(&conversion, options, progress).map_err(|error| match error {
        ConvertError::Database(error) => conversion.io.explain(error).into(),
        error => error,
    })
}

fn take_steps(
    conversion: &Conversion<'_>,
    options: &Options,
    progress: Progress<'_>,
) -> Result<Converted, ConvertError> {
    let Conversion { db, shards, io } = conversion;
    let (mut parts, mut total, mut rows) = (conversion.parts()?, None, 0);
    let from = parts.stage();
    if from == Stage::Direct {
        let Plan { tables, obstacles, risks, .. } = conversion.plan(&parts, options, progress)?;
        let reasons: Vec<_> = obstacles.into_iter().chain(risks.into_iter().filter(|_| !options.force)).collect();
        if !reasons.is_empty() {
            return Err(ConvertError::Refused(reasons));
        }
        debug!("measured the direct rows");
        total = Some(tables.iter().map(|(_, size)| size.rows).sum());
    } else if from == Stage::Copying {
        conversion.refuse_earlier_programs(options.force)?;
    }
    if matches!(from, Stage::Direct | Stage::Copying) {
        conversion.fence(&parts, options, progress)?;
        parts = conversion.parts()?;
    }
    // A database that was created logged may be in any state, and only `tables init` completes it.
    let is_opening = |manifest: &Manifest| {
        Ok::<_, Error>(shards.was_converted(&manifest.identity)? && ready(conversion::is_opening(io, manifest))?)
    };
    if parts.stage() != Stage::Logged || parts.manifest().map_or(Ok(false), is_opening)? {
        let manifest = conversion.whole_manifest(&parts)?;
        if parts.stage() == Stage::Copying {
            rows = conversion.copy(manifest, &parts, options, total, progress).map_err(interrupted)?;
        }
        if parts.stage() != Stage::Logged {
            conversion.drop_direct_rows(manifest, progress).map_err(interrupted)?;
        }
        ready(conversion::open(io, manifest))?;
    }
    debug!("opened the logged database");
    db.backend().recognise()?;
    db.replay()?;
    let marked = shards.all().iter().filter(|shard| shard.convertible().is_ok_and(|store| store.markers().is_some()));
    let marked = marked.map(|shard| shard.name.clone()).collect();
    let partitions = db.backend().logged("complete the conversion")?.partitions();
    Ok(Converted { from, identity: db.verify()?, partitions, rows, marked })
}

/// Makes the database direct again, as it was. Returns false if it is that already.
///
/// # Errors
/// [`ConvertError::Sealed`] and [`ConvertError::Empty`]. After any other, call it again.
pub fn cancel(db: &Db) -> Result<bool, ConvertError> {
    let conversion @ Conversion { shards, io, .. } = &Conversion::of(db);
    let parts = conversion.parts()?;
    if matches!(parts.stage(), Stage::Sealed | Stage::Logged) {
        return Err(ConvertError::Sealed);
    }
    for (store, shard) in shards.all().iter().enumerate() {
        let claimed = ready(parts.claim_store(io, store)).map_err(|error| interrupted(io.explain(error).into()))?;
        let Some((partitions, header)) = claimed else { continue };
        shard.convertible()?.put_back(&partitions, header).map_err(|error| shard.named(error))?;
        if shard.manifest()?.is_some() {
            return Err(ConvertError::Interrupted { store: shard.name.clone() });
        }
    }
    conversion.require_rows()?;
    Ok(parts.stage() == Stage::Copying)
}

/// Removes the markers of a converted database, and returns their number. With `is_dry`, it only makes its checks.
///
/// # Errors
/// [`ConvertError::Refused`] if a program of an earlier release seems to be connected, and without `force`.
pub fn remove_markers(db: &Db, force: bool, is_dry: bool, progress: Progress<'_>) -> Result<u64, ConvertError> {
    db.backend().logged("remove the markers")?.verify()?;
    Conversion::of(db).refuse_earlier_programs(force)?;
    let mut removed = 0;
    for shard in db.shards().all().iter().filter(|_| !is_dry) {
        let Some(markers) = shard.convertible().ok().and_then(|store| store.markers()) else { continue };
        let note = &mut |count| {
            removed += count;
            progress(Phase::Unmarking, removed, None);
        };
        markers.remove(note).map_err(|error| shard.named(error))?;
    }
    Ok(removed)
}

/// The risk that a program of an earlier release goes on reading from this store.
fn earlier_programs(shard: &Guarded) -> Option<String> {
    let store = quote(shard.name.as_str());
    match shard.convertible().ok()?.markers()?.earlier_programs() {
        Ok(addresses) if addresses.is_empty() => None,
        Ok(addresses) => Some(format!(
            "store {store} has connections that look like those of an earlier release, which would take new keys for absent: \
             stop the programs at {}{}",
            addresses[..addresses.len().min(8)].join(", "),
            if addresses.len() > 8 { " and others" } else { "" }
        )),
        Err(error) => Some(format!("programs of earlier releases would go unnoticed, because {}", shard.named(error))),
    }
}

impl Conversion<'_> {
    fn of(db: &Db) -> Conversion<'_> {
        Conversion { db, shards: db.shards(), io: Blocking::of(db.shards(), &db.backend().coordinator) }
    }

    /// The fenced stores, checked against this list, this sequencer and each other.
    fn parts(&self) -> Result<Parts, Error> {
        let (names, parts) = (self.shards.names(), ready(Parts::read(&self.io, &self.shards.names()))?);
        for (shard, part) in self.shards.all().iter().zip(&parts.0) {
            // A logged database has checks of its own, and may have other stores by now.
            let Some(part) = part.as_ref().filter(|part| parts.stage() != Stage::Logged && part.place != usize::MAX)
            else {
                continue;
            };
            let record = StoreIdentity::new(part.manifest.identity.clone(), part.place);
            shard.check_place(&record, parts.manifest().map(|first| &first.identity), Some(&names))?;
        }
        Ok(parts)
    }

    /// The manifest that all stores have.
    fn whole_manifest<'p>(&self, parts: &'p Parts) -> Result<&'p Manifest, ConvertError> {
        let same = |at: &usize| parts.0[*at].as_ref().is_some_and(|part| Some(&part.manifest) == parts.manifest());
        let store = self.shards.all()[(0..parts.0.len()).find(|at| !same(at)).unwrap_or(0)].name.clone();
        match parts.manifest() {
            Some(manifest) if (0..parts.0.len()).all(|at| same(&at)) => Ok(manifest),
            Some(Manifest { identity, .. }) if parts.stage() != Stage::Copying => {
                Err(Error::from(Mismatch::Missing { store, registration: identity.registration.clone() }).into())
            }
            _ => Err(ConvertError::Interrupted { store }),
        }
    }

    fn refuse_earlier_programs(&self, force: bool) -> Result<(), ConvertError> {
        let risks: Vec<_> = self.shards.all().iter().filter_map(|shard| earlier_programs(shard)).collect();
        if risks.is_empty() || force { Ok(()) } else { Err(ConvertError::Refused(risks)) }
    }

    /// Fails unless the stores, of which none is fenced, hold a database.
    fn require_rows(&self) -> Result<(), ConvertError> {
        if self.shards.examine()?.is_some() {
            return Ok(());
        }
        let has_rows = self.shards.all().iter().map(|shard| shard.has_direct_rows()).collect::<Result<Vec<_>, _>>()?;
        has_rows.contains(&true).then_some(()).ok_or(ConvertError::Empty)
    }

    fn snapshot(&self) -> Result<std::sync::Arc<Snapshot>, Error> {
        ready(self.io.snapshot())
    }

    fn plan(&self, parts: &Parts, options: &Options, progress: Progress<'_>) -> Result<Plan, ConvertError> {
        let (stage, all) = (parts.stage(), self.shards.all());
        let manifest = match parts.manifest() {
            Some(manifest) => manifest.clone(),
            None => Manifest::of(self.shards.new_identity(), options.partitions)?,
        };
        let (tables, stores, obstacles, risks) = Default::default();
        let partitions = manifest.places.len();
        let mut plan = Plan { stage, partitions, tables, stores, open_transactions: 0, obstacles, risks };
        if matches!(stage, Stage::Sealed | Stage::Logged) {
            return Ok(plan);
        }
        if let Some(shard) = all.iter().find(|shard| shard.convertible().is_err()) {
            return Err(Error::CannotBeLogged { store: shard.name.clone() }.into());
        }
        if stage == Stage::Direct {
            self.require_rows()?;
        }
        // A snapshot lists only the open transactions below one that has ended.
        self.shards.new_pointer()?;
        let (direct, snapshot) = (DirectRows::open(self.db, parts)?, self.snapshot()?);
        let (mut sizes, mut done) = (vec![Size::default(); all.len()], 0);
        let foreign = direct.read(&snapshot, |table, row, version| {
            if plan.tables.last().is_none_or(|(last, _)| last != table) {
                plan.tables.push((table.to_owned(), Size::default()));
            }
            if !is_reserved(row) {
                let store = manifest.places[usize::from(manifest.partition_of(row))];
                for size in plan.tables.last_mut().map(|(_, size)| size).into_iter().chain([&mut sizes[store]]) {
                    size.rows += 1;
                    size.key_bytes += row.len() as u64;
                    size.value_bytes += version.value.as_ref().map_or(0, Vec::len) as u64;
                }
                done += 1;
                progress(Phase::Measuring, done, None);
            }
            Ok(())
        })?;
        plan.open_transactions = snapshot.in_progress.len();
        let checks = [ready(conversion::check_sequencer(&self.io, &manifest)), self.shards.check_creation()];
        plan.obstacles.extend(checks.into_iter().filter_map(|checked| Some(checked.err()?.to_string())));
        for (shard, size) in all.iter().zip(sizes) {
            let inspected = shard.convertible()?.inspect(size).map_err(|error| shard.named(error));
            let room = inspected.inspect_err(|error| plan.obstacles.push(error.to_string())).unwrap_or_default();
            // An earlier attempt's copy makes room for this one.
            if let Some(free) = room.free_bytes.filter(|free| *free < room.needed_bytes && stage == Stage::Direct) {
                let (store, needed) = (quote(shard.name.as_str()), room.needed_bytes);
                plan.risks
                    .push(format!("store {store} has {free} bytes free, and its copy takes about {needed}: make room"));
            }
            plan.risks.extend(earlier_programs(shard));
            plan.stores.push((shard.name.clone(), size, room));
        }
        if foreign > 0 && stage == Stage::Direct {
            plan.risks.push(format!("{foreign} rows belong to no table, and would be dropped"));
        }
        Ok(plan)
    }

    /// Steps 1 and 2.
    fn fence(&self, parts: &Parts, options: &Options, progress: Progress<'_>) -> Result<(), ConvertError> {
        let mut manifest = match parts.manifest() {
            Some(manifest) => DirectRows::open(self.db, parts).map(|_| manifest.clone())?,
            None => {
                // This adopts the stores of an earlier release. The registration keeps their invalid transactions hidden.
                let identity = self.shards.verify(true)?.clone();
                self.outwait(self.shards, self.shards.new_pointer()?, options, progress)?;
                Manifest::of(identity, options.partitions)?
            }
        };
        for (place, shard) in self.shards.all().iter().enumerate() {
            if parts.0[place].is_none() {
                let (bytes, header) = (manifest.encode(place), conversion::new_claim(&self.io, &manifest));
                let fenced = shard.convertible()?.set_aside(&bytes, &manifest.partitions_in(place), header);
                fenced.map_err(|error| shard.named(error))?;
            }
            debug!("fenced store {}", quote(shard.name.as_str()));
            // The first store decides between attempts with different numbers of partitions.
            if let Some(bytes) = shard.manifest()?.filter(|_| place == 0) {
                manifest = Manifest::decode(&shard.name, &bytes)?.0;
            }
        }
        Ok(())
    }

    /// Waits until the transactions up to a pointer have ended, and applies their batches to `stores`.
    fn outwait(
        &self,
        stores: &Shards,
        up_to: WritePointer,
        options: &Options,
        progress: Progress<'_>,
    ) -> Result<(), ConvertError> {
        let (began, backoff) = (Instant::now(), StoreBackoff::default());
        loop {
            let settled = self.snapshot()?.settled();
            if settled >= up_to {
                return Ok(());
            } else if self.shards.are_named() && replay(stores, stores.sequencer(), &backoff, up_to)?.committed > 0 {
                continue;
            } else if began.elapsed() >= options.wait {
                return Err(ConvertError::StillOpen { tx: WritePointer(settled.0 + 1), waited: options.wait });
            }
            progress(Phase::Waiting, 0, None);
            thread::sleep(Duration::from_millis(20));
        }
    }

    /// Steps 3 to 6. Returns the number of rows.
    fn copy(
        &self,
        manifest: &Manifest,
        parts: &Parts,
        options: &Options,
        total: Option<u64>,
        progress: Progress<'_>,
    ) -> Result<u64, ConvertError> {
        let io = &self.io;
        let (mut claim, up_to) = (ready(Claim::take(io, manifest, parts))?, self.shards.new_pointer()?);
        ready(claim.confirm(io))?;
        debug!("claimed the partitions");
        let filled = self.fill(&mut claim, manifest, parts, (up_to, total), options, progress);
        // The attempt that took over may have dropped the direct rows, which then fail in any way.
        let rows = filled.map_err(|error| match ready(claim.check(io)) {
            Err(lost @ Error::Mismatch(_)) => lost.into(),
            _ => error,
        })?;
        debug!("compared both sides");
        ready(claim.seal(io))?;
        Ok(rows)
    }

    fn fill(
        &self,
        claim: &mut Claim,
        manifest: &Manifest,
        parts: &Parts,
        (up_to, total): (WritePointer, Option<u64>),
        options: &Options,
        progress: Progress<'_>,
    ) -> Result<u64, ConvertError> {
        let (io, direct) = (&self.io, DirectRows::open(self.db, parts)?);
        self.outwait(&direct.shards, up_to, options, progress)?;
        debug!("outwaited the transactions up to {up_to}");
        let (snapshot, mut part, mut bytes, mut rows) = (self.snapshot()?, Vec::new(), 0, 0);
        direct.read(&snapshot, |_, row, version| {
            (bytes, rows) =
                (bytes + row.len() + version.value.as_ref().map_or(0, Vec::len), rows + u64::from(!is_reserved(row)));
            part.push((row.to_vec(), version));
            if part.len() >= PART_ROWS || bytes >= PART_BYTES {
                ready(claim.load(io, &std::mem::take(&mut part)))?;
                bytes = 0;
                progress(Phase::Copying, rows, total);
            }
            Ok(())
        })?;
        ready(claim.load(io, &part))?;
        debug!("copied {rows} rows");
        let (mut digests, mut done) = (Digests::new(manifest), 0);
        direct.read(&snapshot, |_, row, version| {
            digests.add(manifest, row, &version);
            done += u64::from(!is_reserved(row));
            progress(Phase::Rereading, done, Some(rows));
            Ok(())
        })?;
        let mut done = 0;
        let note = &mut |count| {
            done += count;
            progress(Phase::Comparing, done, Some(rows));
        };
        match ready(claim.compare(io, &digests, note))? {
            Some(store) => Err(ConvertError::Differs { store: self.shards.all()[store].name.clone() }),
            None => Ok(rows),
        }
    }

    /// Step 7.
    fn drop_direct_rows(&self, manifest: &Manifest, progress: Progress<'_>) -> Result<(), ConvertError> {
        ready(conversion::confirm_seal(&self.io, manifest))?;
        debug!("sealed the copy");
        let mut done = 0;
        for shard in self.shards.all() {
            // A failover before the confirmation could bring rows back, so another pass must find none.
            for pass in 0.. {
                let before = done;
                let note = &mut |count| {
                    done += count;
                    progress(Phase::Dropping, done, None);
                };
                shard.convertible()?.drop_aside(note).map_err(|error| shard.named(error))?;
                ready(conversion::confirm_seal(&self.io, manifest))?;
                if pass > 0 && done == before {
                    break;
                }
            }
        }
        debug!("dropped the direct rows");
        let (run, now) = (self.snapshot()?.id.boot, self.shards.new_pointer()?);
        let stamps = (0..self.shards.all().len()).map(|place| manifest.identity.bookmark(place));
        for bookmark in stamps.chain([manifest.identity.converted()]) {
            registry::raise(self.shards.sequencer(), run, &bookmark, now).map_err(Error::from)?;
        }
        Ok(())
    }
}
