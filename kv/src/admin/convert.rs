//! `seriatim tables convert`: turns a direct database into a logged one, in its own stores. Not a stable API.
//!
//! The database keeps its number and its entry in the sequencer's registry of stores. So no abandoned entry is left
//! that would keep the sequencer from forgetting invalid transactions. Programs open the logged database as soon as it
//! has a feed.
//!
//! Each step below also says what is left if a kill, a crash or a failover interrupts it.
//!
//! 1. Refuse stores that are unfit or lack space, measure the rows, apply pending atomic batches, and wait for old
//!    transactions to end. The database is still direct.
//! 2. *Fence* each store: one atomic operation sets its direct rows aside, and gives it a manifest and empty
//!    partitions. Each store is then either direct or fenced. A direct commit needs all its puts, and a fenced store
//!    refuses them.
//! 3. *Claim* the partitions on all replicas, which shuts out earlier attempts, and empty them. The stores stay fenced.
//!    If a failover has undone a fence, this step fails.
//! 4. Take a write pointer, and wait until all transactions up to it have ended. Their atomic batches are applied to
//!    the rows that were set aside. A batch counts as applied only once all replicas have it.
//! 5. Copy one snapshot into the partitions. Then read both sides again, and compare them. An interruption leaves all
//!    direct rows and a partial copy. If a store loses a write, the next write fails.
//! 6. Wait until all replicas have the copy, and *seal* it: mark it as complete. There are now two whole copies. If a
//!    store loses the seal, the next step fails.
//! 7. Drop the direct rows. Raise the stamp (change counter) that the sequencer expects of each store, so that an
//!    old, direct copy of the store is refused. Add an entry to the sequencer's registry, from which idle programs
//!    learn of the conversion. The logged copy stays whole.
//! 8. Wait until the drop is durable, reset the partitions' headers, and create the feed. With the feed, the database
//!    is logged.
//!
//! A repeated conversion starts at step 2 or, after the seal, at step 7. Before the seal, [`cancel`] puts the direct
//! rows back.
//!
//! **No commit is lost.** A transaction that begins after step 3 cannot put anything, and all other transactions end
//! before the snapshot is taken. Only an atomic batch can enter the sequencer's log without a put. A batch that enters
//! it too late for the snapshot stays pending, and later goes through the feed (`logged/blocking/batches.rs`). An
//! attempt applies only batches up to its write pointer, and checks that it still has its claim after taking that
//! pointer. So each later attempt has a higher pointer, and waits for those batches.
//!
//! **No read is wrong.** Until step 7 the direct rows are current, and after step 7 a direct read fails.
//! `store/redis/convert.rs` describes the one exception.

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
use crate::logged::draft::Purpose;
pub use crate::logged::setup::conversion::Stage;
use crate::logged::setup::conversion::{self, Claim, Digests, Parts};
use crate::logged::{Io, Manifest, PARTITIONS_DEFAULT};
use crate::read::ready;
use crate::sequencer::registry;
pub use crate::store::partitions::convertible::{Room, Size};
use crate::store::{StoreError, is_reserved};

/// The number of collected rows at which a conversion writes them to the partitions.
const PART_ROWS: usize = 8_192;
/// The size of the collected rows at which a conversion writes them to the partitions, even if they are fewer than
/// [`PART_ROWS`].
const PART_BYTES: usize = 4 << 20;

/// The settings of a conversion.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The number of partitions of the logged database. It is ignored if an interrupted conversion has already chosen
    /// the number. Default 16.
    pub partitions: usize,
    /// How long to wait for open transactions and pending atomic batches. The conversion waits twice: before it blocks
    /// direct writes to the stores, and again afterwards. Default 60 s.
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
    /// Reading the direct rows to measure their size. Programs can still use the database.
    Measuring,
    /// Waiting for open transactions and pending atomic batches to end.
    Waiting,
    /// Copying the direct rows into the partitions.
    Copying,
    /// Reading the direct rows again, to compute the checksums that the copy must have.
    Rereading,
    /// Reading the partitions, to compare them with the checksums of the direct rows.
    Comparing,
    /// Dropping the direct rows.
    Dropping,
    /// Removing the markers that took the place of dropped rows. See [`remove_markers`].
    Unmarking,
}

/// A callback for the progress of a conversion. It gets the current phase, the number of rows done in that phase, and
/// the total number of rows if that is known.
pub type Progress<'a> = &'a mut dyn FnMut(Phase, u64, Option<u64>);

/// What a conversion would do.
#[derive(Clone, Debug)]
pub struct Plan {
    /// How far earlier attempts at the conversion have come. If the copy is already complete ([`Stage::Sealed`] or
    /// later), nothing is measured, and the lists in this plan are empty.
    pub stage: Stage,
    /// The number of partitions.
    pub partitions: usize,
    /// The name and the size of each table. A counter counts as one row, however many adds it has.
    pub tables: Vec<(String, Size)>,
    /// For each store: its name, the size of the rows that will be copied into it, and the space that it needs and has
    /// for them.
    pub stores: Vec<(StoreName, Size, Room)>,
    /// The number of open transactions and pending atomic batches in the sequencer. The conversion has to wait for them
    /// to end.
    pub open_transactions: u64,
    /// Descriptions of the problems that prevent the conversion, even with [`Options::force`].
    pub obstacles: Vec<String>,
    /// Descriptions of the problems that prevent the conversion unless [`Options::force`] is set.
    pub risks: Vec<String>,
}

/// The result of a conversion.
#[derive(Clone, Debug)]
pub struct Converted {
    /// The stage in which this attempt found the stores.
    pub from: Stage,
    /// The logged database.
    pub identity: Identity,
    /// The number of partitions of the logged database.
    pub partitions: usize,
    /// The number of rows that this attempt has copied and compared.
    pub rows: u64,
    /// The stores in which the dropped rows were replaced by markers, on which programs of earlier releases fail.
    /// [`remove_markers`] removes them.
    pub marked: Vec<StoreName>,
}

/// Why a conversion, or its cancellation, did not complete.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConvertError {
    /// A store or the sequencer failed, or they do not belong together.
    #[error(transparent)]
    Database(Error),
    /// There is nothing to convert.
    #[error("the stores hold no database: check their addresses, or create one with `seriatim tables init`")]
    Empty,
    /// The conversion did not start, because of these obstacles and risks from its [`Plan`].
    #[error("nothing was changed: {}", .0.join("; "))]
    Refused(Vec<String>),
    /// A transaction or an atomic batch did not end within [`Options::wait`].
    #[error(
        "transaction {tx} has not ended within {waited:?}: wait longer, or end it. `seriatim tx ls` and `seriatim \
         batch ls` show it"
    )]
    StillOpen {
        /// The oldest transaction that is still open.
        tx: WritePointer,
        /// How long the conversion waited.
        waited: Duration,
    },
    /// A partition is no longer as this attempt left it. Another conversion has taken over, or the store has lost
    /// writes, for example in a failover.
    #[error(
        "another conversion has taken over store {}, or the store has lost its newest writes: repeat it",
        quote(store.as_str())
    )]
    Interrupted {
        /// The store that has the partition.
        store: StoreName,
    },
    /// The copy in the partitions differs from the direct rows. The direct rows are still complete.
    #[error(
        "the copy in store {} differs from the direct rows, which were kept: repeat the conversion",
        quote(store.as_str())
    )]
    Differs {
        /// The store.
        store: StoreName,
    },
    /// The conversion cannot be cancelled, because its copy is marked as complete and the direct rows may already be
    /// gone.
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

/// Turns the error for a missing partition into [`ConvertError::Interrupted`]. During a conversion, that error means
/// that this attempt has lost its exclusive right to fill the partition.
fn interrupted(error: ConvertError) -> ConvertError {
    let ConvertError::Database(cause) = &error else { return error };
    match cause.mismatch() {
        Some(Mismatch::PartitionMissing { store, .. }) => ConvertError::Interrupted { store: store.clone() },
        _ => error,
    }
}

/// The limits of one attempt to copy the direct rows.
struct CopyScope {
    /// All transactions up to this write pointer must end before the snapshot for the copy is taken.
    wait_up_to: WritePointer,
    /// The number of rows to copy, for progress reports, if this attempt has measured it.
    rows_expected: Option<u64>,
}

struct Conversion<'a> {
    db: &'a Db,
    shards: &'a Shards,
    io: Blocking,
}

/// How far the conversion of these stores has come.
///
/// # Errors
/// If a store fails, or the stores that the conversion has already reached were passed to `db` under other names, or
/// with other stores, than before.
pub fn stage(db: &Db) -> Result<Stage, Error> {
    Ok(Conversion::of(db).parts()?.stage())
}

/// Works out what a conversion would do, and what would prevent it. This reads all rows, and changes nothing.
///
/// # Errors
/// If a store or the sequencer fails, or they hold no database.
pub fn plan(db: &Db, options: &Options, progress: Progress<'_>) -> Result<Plan, ConvertError> {
    let conversion = Conversion::of(db);
    conversion.plan(&conversion.parts()?, options, progress)
}

/// Converts a direct database into a logged one, or completes an interrupted conversion. For a database that is already
/// logged, it converts nothing, and fails if a store is down or does not match the sequencer.
///
/// # Errors
/// See [`ConvertError`]. After any error it is safe to call this function again, or to call [`cancel`].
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
    let mut parts = conversion.parts()?;
    let mut total = None;
    let mut rows = 0;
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
    // Stores that already look logged may still lack their feed. This call creates the missing feed only if the stores
    // were converted. A database that was created logged may be in any state, and only `seriatim tables init` completes
    // it.
    let is_unfinished = match parts.manifest() {
        Some(manifest) if parts.stage() == Stage::Logged => {
            shards.was_converted(&manifest.identity)? && ready(conversion::is_opening(io, manifest))?
        }
        // No store has a manifest, or a step of the conversion is missing.
        _ => true,
    };
    if is_unfinished {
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

/// Cancels an interrupted conversion, and makes the database direct again, with the rows that it had. Returns false if
/// the database was direct already.
///
/// # Errors
/// [`ConvertError::Sealed`] and [`ConvertError::Empty`] are final. After any other error, call this function again.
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

/// Removes the markers of a converted database, and returns their number. With `is_dry`, it removes nothing and returns
/// 0, but fails where the real call would refuse.
///
/// In Redis, a conversion leaves a marker in place of each dropped row. A program of an earlier release fails on the
/// marker, where it would otherwise take the row for absent.
///
/// # Errors
/// [`ConvertError::Refused`] if a program of an earlier release seems to be connected, unless `force` is set.
pub fn remove_markers(db: &Db, force: bool, is_dry: bool, progress: Progress<'_>) -> Result<u64, ConvertError> {
    db.backend().logged("remove the markers")?.verify()?;
    Conversion::of(db).refuse_earlier_programs(force)?;
    if is_dry {
        return Ok(0);
    }
    let mut removed = 0;
    for shard in db.shards().all() {
        let Some(markers) = shard.convertible().ok().and_then(|store| store.markers()) else { continue };
        let note = &mut |count| {
            removed += count;
            progress(Phase::Unmarking, removed, None);
        };
        markers.remove(note).map_err(|error| shard.named(error))?;
    }
    Ok(removed)
}

/// Describes the risk that a program of an earlier release goes on reading from this store after the conversion.
/// Returns `None` if the store needs no markers (placeholders for dropped rows, on which such programs fail), or if no
/// such program seems to be connected.
fn earlier_programs(shard: &Guarded) -> Option<String> {
    let store = quote(shard.name.as_str());
    match shard.convertible().ok()?.markers()?.earlier_programs() {
        Ok(addresses) if addresses.is_empty() => None,
        Ok(addresses) => Some(format!(
            "store {store} has connections that look like those of an earlier release, which would take new keys for \
             absent: stop the programs at {}{}",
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

    /// Reads the manifest (the record that names the logged database) and the partition headers of every store that the
    /// conversion has already reached. Fails if such a store names another sequencer or database than expected, or
    /// other stores than the `Db` was opened with.
    fn parts(&self) -> Result<Parts, Error> {
        let names = self.shards.names();
        let parts = ready(Parts::read(&self.io, &names))?;
        // A completely logged database may have gained or lost stores since its conversion, so the names are not
        // compared. Its stores are compared with its feed when it is used.
        if parts.stage() == Stage::Logged {
            return Ok(parts);
        }
        for (shard, part) in self.shards.all().iter().zip(&parts.0) {
            // The place `usize::MAX` marks a store that was added later, and took no part in the conversion.
            let Some(part) = part.as_ref().filter(|part| part.place != usize::MAX) else { continue };
            let record = StoreIdentity::new(part.manifest.identity.clone(), part.place);
            shard.check_place(&record, parts.manifest().map(|first| &first.identity), Some(&names))?;
        }
        Ok(parts)
    }

    /// Returns the manifest of the new logged database. Fails unless every store has that same manifest.
    fn whole_manifest<'p>(&self, parts: &'p Parts) -> Result<&'p Manifest, ConvertError> {
        let first_differing =
            parts.0.iter().position(|part| part.as_ref().is_none_or(|part| Some(&part.manifest) != parts.manifest()));
        let store = self.shards.all()[first_differing.unwrap_or(0)].name.clone();
        match parts.manifest() {
            Some(manifest) if first_differing.is_none() => Ok(manifest),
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

    /// Fails unless the stores hold a direct database, with identity records or at least with rows. Call it only while
    /// all stores are direct.
    fn require_rows(&self) -> Result<(), ConvertError> {
        if self.shards.examine()?.is_some() {
            return Ok(());
        }
        let has_rows = self.shards.all().iter().map(|shard| shard.has_direct_rows()).collect::<Result<Vec<_>, _>>()?;
        if has_rows.contains(&true) { Ok(()) } else { Err(ConvertError::Empty) }
    }

    fn snapshot(&self) -> Result<std::sync::Arc<Snapshot>, Error> {
        ready(self.io.snapshot())
    }

    fn plan(&self, parts: &Parts, options: &Options, progress: Progress<'_>) -> Result<Plan, ConvertError> {
        let stage = parts.stage();
        let all = self.shards.all();
        let manifest = match parts.manifest() {
            Some(manifest) => manifest.clone(),
            None => Manifest::of(self.shards.new_identity(), options.partitions)?,
        };
        let mut plan = Plan {
            stage,
            partitions: manifest.places.len(),
            tables: Vec::new(),
            stores: Vec::new(),
            open_transactions: 0,
            obstacles: Vec::new(),
            risks: Vec::new(),
        };
        if matches!(stage, Stage::Sealed | Stage::Logged) {
            return Ok(plan);
        }
        if let Some(shard) = all.iter().find(|shard| shard.convertible().is_err()) {
            return Err(Error::CannotBeLogged { store: shard.name.clone() }.into());
        }
        if stage == Stage::Direct {
            self.require_rows()?;
        }
        // A snapshot lists an open transaction only if a later transaction has ended. Begin and end a transaction now,
        // so that the snapshot below counts all open ones.
        self.shards.new_pointer()?;
        let direct = DirectRows::open(self.db, parts)?;
        let snapshot = self.snapshot()?;
        let mut sizes = vec![Size::default(); all.len()];
        let mut done = 0;
        let foreign = direct.read(&snapshot, |table, row, version| {
            if plan.tables.last().is_none_or(|(last, _)| last != table) {
                plan.tables.push((table.to_owned(), Size::default()));
            }
            if !is_reserved(row) {
                let store = manifest.places[usize::from(manifest.partition_of(row))];
                let count_in = |size: &mut Size| {
                    size.rows += 1;
                    size.key_bytes += row.len() as u64;
                    size.value_bytes += version.value.as_ref().map_or(0, Vec::len) as u64;
                };
                if let Some((_, table_size)) = plan.tables.last_mut() {
                    count_in(table_size);
                }
                count_in(&mut sizes[store]);
                done += 1;
                progress(Phase::Measuring, done, None);
            }
            Ok(())
        })?;
        plan.open_transactions = snapshot.in_progress.len();
        if let Err(error) = ready(conversion::check_sequencer(&self.io, &manifest)) {
            plan.obstacles.push(error.to_string());
        }
        if let Err(error) = self.shards.check_creation() {
            plan.obstacles.push(error.to_string());
        }
        for (shard, size) in all.iter().zip(sizes) {
            let room = match shard.convertible()?.inspect(size) {
                Ok(room) => room,
                Err(error) => {
                    plan.obstacles.push(shard.named(error).to_string());
                    Room::default()
                }
            };
            // Free space is checked only before the first attempt. A later attempt first removes the earlier attempt's
            // copy, which frees space.
            if let Some(free) = room.free_bytes
                && free < room.needed_bytes
                && stage == Stage::Direct
            {
                let store = quote(shard.name.as_str());
                let needed = room.needed_bytes;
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

    /// Steps 1 and 2 of the conversion: waits for old transactions, and then *fences* each store that is still direct.
    /// Fencing puts the store's rows out of the reach of ordinary calls and gives the store empty partitions, so that
    /// direct writes fail from then on.
    fn fence(&self, parts: &Parts, options: &Options, progress: Progress<'_>) -> Result<(), ConvertError> {
        let mut manifest = match parts.manifest() {
            Some(manifest) => {
                // An earlier attempt has fenced some stores. Opening the direct rows fails unless all stores belong to
                // the database that its manifest names.
                DirectRows::open(self.db, parts)?;
                manifest.clone()
            }
            None => {
                // If an earlier release wrote the stores, this gives them identity records and an entry in the
                // sequencer's registry. That entry makes the sequencer keep hiding their invalid transactions.
                let identity = self.shards.verify(true)?.clone();
                self.outwait(self.shards, self.shards.new_pointer()?, options, progress)?;
                Manifest::of(identity, options.partitions)?
            }
        };
        for (place, shard) in self.shards.all().iter().enumerate() {
            if parts.0[place].is_none() {
                let bytes = manifest.encode(place);
                let header = Purpose::Conversion.new_header(&self.io);
                let fenced = shard.convertible()?.set_aside(&bytes, &manifest.partitions_in(place), header);
                fenced.map_err(|error| shard.named(error))?;
            }
            debug!("fenced store {}", quote(shard.name.as_str()));
            // Concurrent attempts may ask for different numbers of partitions. The manifest that reached the first
            // store wins, and the other stores get that one.
            if let Some(bytes) = shard.manifest()?
                && place == 0
            {
                let (stored, _) = Manifest::decode(&shard.name, &bytes)?;
                manifest = stored;
            }
        }
        Ok(())
    }

    /// Waits until all transactions up to the write pointer `up_to` have ended. Those that are pending atomic batches
    /// end only when they are applied, so it applies them to `stores`.
    fn outwait(
        &self,
        stores: &Shards,
        up_to: WritePointer,
        options: &Options,
        progress: Progress<'_>,
    ) -> Result<(), ConvertError> {
        let began = Instant::now();
        let backoff = StoreBackoff::default();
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

    /// Steps 3 to 6 of the conversion: claims the partitions, which shuts out earlier attempts, copies the direct rows
    /// into them, and marks the copy as complete. Returns the number of copied rows. `total` is the expected number,
    /// for progress reports.
    fn copy(
        &self,
        manifest: &Manifest,
        parts: &Parts,
        options: &Options,
        total: Option<u64>,
        progress: Progress<'_>,
    ) -> Result<u64, ConvertError> {
        let io = &self.io;
        let mut claim = ready(Claim::take(io, manifest, parts))?;
        let scope = CopyScope { wait_up_to: self.shards.new_pointer()?, rows_expected: total };
        ready(claim.confirm(io))?;
        debug!("claimed the partitions");
        let filled = self.fill(&mut claim, manifest, parts, scope, options, progress);
        // If another attempt has taken over, it may have dropped the direct rows, and reading them can then fail with
        // any error. So after a failure, check whether this attempt still owns the partitions, and otherwise report the
        // takeover as the real cause.
        let rows = filled.map_err(|error| match ready(claim.check(io)) {
            Err(lost @ Error::Mismatch(_)) => lost.into(),
            _ => error,
        })?;
        debug!("compared both sides");
        ready(claim.seal(io))?;
        Ok(rows)
    }

    /// Steps 4 and 5 of the conversion: waits for old transactions, copies one snapshot of the direct rows into the
    /// partitions that this attempt owns, and compares both sides. Returns the number of rows.
    fn fill(
        &self,
        claim: &mut Claim,
        manifest: &Manifest,
        parts: &Parts,
        scope: CopyScope,
        options: &Options,
        progress: Progress<'_>,
    ) -> Result<u64, ConvertError> {
        let io = &self.io;
        let up_to = scope.wait_up_to;
        let direct = DirectRows::open(self.db, parts)?;
        self.outwait(&direct.shards, up_to, options, progress)?;
        debug!("outwaited the transactions up to {up_to}");
        let snapshot = self.snapshot()?;
        let mut part = Vec::new();
        let mut bytes = 0;
        let mut rows = 0;
        direct.read(&snapshot, |_, row, version| {
            bytes += row.len() + version.value.as_ref().map_or(0, Vec::len);
            rows += u64::from(!is_reserved(row));
            part.push((row.to_vec(), version));
            if part.len() >= PART_ROWS || bytes >= PART_BYTES {
                ready(claim.load(io, &std::mem::take(&mut part)))?;
                bytes = 0;
                progress(Phase::Copying, rows, scope.rows_expected);
            }
            Ok(())
        })?;
        ready(claim.load(io, &part))?;
        debug!("copied {rows} rows");
        let mut digests = Digests::new(manifest);
        let mut done = 0;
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

    /// Step 7 of the conversion: drops the direct rows from every store. Then it records the present time at the
    /// sequencer, once for each store and once as the time of the conversion. Programs compare a store's last recorded
    /// change with these times, and so refuse an old, direct copy of a store and learn of the conversion.
    fn drop_direct_rows(&self, manifest: &Manifest, progress: Progress<'_>) -> Result<(), ConvertError> {
        ready(conversion::confirm_seal(&self.io, manifest))?;
        debug!("sealed the copy");
        let mut done = 0;
        for shard in self.shards.all() {
            // A failover before a drop has reached the replicas could bring rows back. So the drop is repeated until a
            // pass that follows a wait for the replicas finds no rows.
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
        let run = self.snapshot()?.id.boot;
        let now = self.shards.new_pointer()?;
        let stamps = (0..self.shards.all().len()).map(|place| manifest.identity.bookmark(place));
        for bookmark in stamps.chain([manifest.identity.converted()]) {
            registry::raise(self.shards.sequencer(), run, &bookmark, now).map_err(Error::from)?;
        }
        Ok(())
    }
}
