//! `seriatim tables upgrade`: takes the stores of a logged database from the first layout to the second, one store at a
//! time. Apart from [`Db::upgrade_stores`], this is not a stable API.
//!
//! 1. Check and measure every store that has the first layout. The database is still in service.
//! 2. *Fence* a store. It then refuses reads and writes, and the sequencer keeps new commits in the feed's tail.
//! 3. Copy each partition into the new layout, and compare the two (`upgrade/partition.rs`). Drop the old one once
//!    the copy is durable (`upgrade/waiting.rs`).
//! 4. Put the store into service again. Its partitions have their old headers, so programs go on where they stopped.
//!
//! All state is in the stores, so any number of commands may run, stall or die at any point. A command first finishes
//! the stores that it finds fenced, whatever else is wrong with the database.
//!
//! An upgrade fences no store while a store is being added or removed, and such a change does not begin while a store
//! is fenced. If both begin at the same moment, nothing is lost: the upgrade copies every partition that the store has,
//! whatever the map says, and the move fails until the store is back in service.

pub(crate) mod error;
mod partition;
mod waiting;
mod walk;

use std::time::Duration;

use seriatim_core::StoreName;
use seriatim_core::feed::{FeedError, HolderKind};
use seriatim_core::text::quote;
use tracing::debug;

use self::error::UpgradeError;
use self::partition::{Member, Outcome, PartitionUpgrade};
use self::waiting::{Waiting, most_in_both_layouts};
use self::walk::size_of_partition;
use crate::db::Db;
use crate::error::Error;
use crate::identity::Mismatch;
use crate::identity::guard::Guarded;
use crate::logged::blocking::io::Blocking;
use crate::logged::{Logged, Settings};
use crate::read::lost::LostKeys;
use crate::read::ready;
pub use crate::store::partitions::UpgradeStage;
use crate::store::partitions::convertible::{Room, Size};
use crate::store::partitions::{Layout, Partition};

/// How often one call starts over because another command or a failover has interfered.
const SETBACKS_MAX: u32 = 16;
const ACTION: &str = "upgrade the stores";

/// The settings of an upgrade.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Whether to go on although a store seems to lack room.
    pub force: bool,
    /// How long the unfinished copy of another command must stay unchanged before this command takes the copy over. The
    /// time grows with each setback. Default 2 s.
    pub patience: Duration,
}

impl Default for Options {
    fn default() -> Options {
        Options { force: false, patience: Duration::from_secs(2) }
    }
}

/// What an upgrade is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Reading a partition to measure its size. Programs can still use the store.
    Measuring,
    /// Waiting for another command that is copying the partition, or was when it died.
    Waiting,
    /// Copying a partition into the new layout.
    Copying,
    /// Comparing the copy with the original.
    Comparing,
    /// Dropping the original.
    Dropping,
}

/// How far an upgrade has come.
#[derive(Clone, Copy, Debug)]
pub struct Progress<'a> {
    /// The store that the upgrade is working on.
    pub store: &'a StoreName,
    /// The partition that the upgrade is working on. A store's partitions are copied in ascending order, and
    /// small ones are dropped only after further ones have been copied.
    pub partition: Partition,
    /// The number of the database's partitions.
    pub partitions: usize,
    /// The work on that partition.
    pub phase: Phase,
    /// The number of versions that this call has copied so far, in all stores.
    pub copied: u64,
}

/// What an upgrade would do to one store.
#[derive(Clone, Debug)]
pub struct StorePlan {
    /// The name of the store.
    pub name: StoreName,
    /// How far earlier upgrades have come. A store is measured only if its upgrade has not begun.
    pub stage: UpgradeStage,
    /// The size of all versions in the store's partitions. Each version counts as a row.
    pub size: Size,
    /// The space that the upgrade needs beside the store's rows, and the space that is free.
    pub room: Room,
}

impl StorePlan {
    /// The error with which an upgrade refuses this store unless [`Options::force`] is set, if there is any.
    pub fn shortage(&self) -> Option<UpgradeError> {
        let needed_bytes = self.room.needed_bytes;
        let free_bytes = self.room.free_bytes.filter(|free| *free < needed_bytes)?;
        Some(UpgradeError::NoRoom { store: self.name.clone(), needed_bytes, free_bytes })
    }
}

impl Db {
    /// Upgrades the stores of a logged database to the second layout, which is faster. A database that release
    /// `d59a2388` has created, or that was converted from a direct database, has the first layout. Returns the stores
    /// that had not been upgraded yet.
    ///
    /// **This cannot be undone, and programs of earlier releases cannot use an upgraded store.** The stores are taken
    /// out of service one at a time. Meanwhile commits go on, and reads from that store fail with an error that
    /// [may be retried](Error::is_retryable). Each partition is copied, compared with the original and made durable on
    /// all replicas before the original is dropped. Several calls may run at once.
    ///
    /// # Errors
    /// [`Error::Upgrade`], [`Error::NotLogged`] and [`Error::Mismatch`], or if the sequencer, a store or a replica
    /// fails. If the call fails or dies, one store may stay out of service until the call is repeated. After
    /// [`Error::Damaged`] the embedded store is in service: repair its rows, and then repeat the call.
    pub fn upgrade_stores(&self) -> Result<Vec<StoreName>, Error> {
        upgrade(self, &Options::default(), &mut |_| {})
    }
}

/// Does the work of [`Db::upgrade_stores`], and calls `progress` after each batch of versions.
///
/// # Errors
/// As for [`Db::upgrade_stores`].
pub fn upgrade(db: &Db, options: &Options, progress: &mut dyn FnMut(Progress<'_>)) -> Result<Vec<StoreName>, Error> {
    let (core, io) = &open(db)?;
    let mut upgrade = Upgrade { core, io, progress, copied: 0, upgraded: Vec::new() };
    let mut setbacks = 0;
    loop {
        match upgrade.attempt(&Options { patience: options.patience * (setbacks + 1), ..*options }) {
            Ok(()) => break,
            Err(error) if is_setback(&error) && setbacks < SETBACKS_MAX => setbacks += 1,
            Err(error) => return Err(io.explain(error)),
        }
    }
    // The embedded store goes through its upgrade despite damage, because only a store in service can be repaired.
    if let Some(range) = db.local_files().and_then(|files| files.damage().lost.pop()) {
        return Err(Error::Damaged(Box::new(LostKeys::of(&range))));
    }
    // Values that were written in the first layout have no reminders, so the feed would not report their expiry.
    db.backend().logged(ACTION)?.remind_of_values(&db.tables()?)?;
    Ok(upgrade.upgraded)
}

/// Works out what an upgrade would do. This reads all rows of the stores that have the first layout, and changes none.
///
/// # Errors
/// If a store or the sequencer fails, or if anything but a lack of room would make the upgrade refuse to begin.
pub fn plan(db: &Db, progress: &mut dyn FnMut(Progress<'_>)) -> Result<Vec<StorePlan>, Error> {
    let (core, io) = &open(db)?;
    Upgrade { core, io, progress, copied: 0, upgraded: Vec::new() }.plan().map_err(|error| io.explain(error))
}

/// How far the upgrade of the store that was passed to `db` under this name has come. Returns `None` if the store is
/// not part of a logged database.
///
/// # Errors
/// If the store does not answer.
pub fn stage(db: &Db, name: &StoreName) -> Result<Option<UpgradeStage>, Error> {
    match db.shards().all().iter().find(|store| store.name == *name) {
        Some(store) if store.manifest()?.is_some() => Ok(Some(stage_of(store)?)),
        _ => Ok(None),
    }
}

/// The stores that were passed to `db` and are out of service for an upgrade, as far as the stores answer.
pub fn fenced(db: &Db) -> Vec<StoreName> {
    let fenced = db.shards().all().iter().filter(|store| matches!(stage_of(store), Ok(UpgradeStage::Fenced)));
    fenced.map(|store| store.name.clone()).collect()
}

fn stage_of(store: &Guarded) -> Result<UpgradeStage, Error> {
    Ok(store.upgradable()?.stage().map_err(|error| store.named(error))?)
}

/// Opens the database afresh, without the state and the background threads of `db`.
fn open(db: &Db) -> Result<(Logged, Blocking), Error> {
    db.backend().logged(ACTION)?;
    let io = Blocking::of(db.shards(), &db.backend().coordinator);
    let core = ready(Logged::open(&io, &io.names(), io.sequencer_id(), Settings::default()))?;
    Ok((core.ok_or(Error::NotLogged { action: ACTION })?, io))
}

/// Whether an attempt has failed because another command has fenced a store or taken a copy over, or because a failover
/// has lost writes.
fn is_setback(error: &Error) -> bool {
    match error {
        Error::Upgrade(why) => matches!(**why, UpgradeError::Interrupted { .. }),
        Error::Store(cause) => cause.is_upgrading(),
        _ => false,
    }
}

/// Adds the store's name to the error of a call that has gone straight to the store's driver.
fn in_store(store: &Guarded, error: Error) -> Error {
    if let Error::Store(cause) = error { Error::Store(store.named(cause)) } else { error }
}

/// One call of [`upgrade`] or [`plan`]. A store is identified by the number under which `io` knows it.
struct Upgrade<'a> {
    core: &'a Logged,
    io: &'a Blocking,
    progress: &'a mut dyn FnMut(Progress<'_>),
    copied: u64,
    upgraded: Vec<StoreName>,
}

impl Upgrade<'_> {
    fn attempt(&mut self, options: &Options) -> Result<(), Error> {
        for store in self.core.members() {
            if matches!(self.stage(store), Ok(UpgradeStage::Fenced)) {
                self.upgrade_store(store, options)?;
            }
        }
        let plans = self.plan()?;
        if let Some(shortage) = plans.iter().find_map(StorePlan::shortage).filter(|_| !options.force) {
            return Err(shortage.into());
        }
        for store in self.core.members() {
            match self.stage(store)? {
                UpgradeStage::Done => continue,
                // The stores before this one may have taken long, so the checks of the plan are repeated.
                UpgradeStage::NotBegun => self.check(store)?,
                UpgradeStage::Fenced => {}
            }
            self.upgrade_store(store, options)?;
        }
        Ok(())
    }

    fn stage(&self, store: usize) -> Result<UpgradeStage, Error> {
        let guarded = self.io.store(store)?;
        stage_of(&guarded)
    }

    fn all_partitions(&self) -> Vec<Partition> {
        Vec::from_iter(0..self.core.manifest().places.len() as Partition)
    }

    fn plan(&mut self) -> Result<Vec<StorePlan>, Error> {
        let mut plans = Vec::new();
        for store in self.core.members() {
            let guarded = self.io.store(store)?;
            let stage = stage_of(&guarded)?;
            let mut plan =
                StorePlan { name: guarded.name.clone(), stage, size: Size::default(), room: Room::default() };
            if stage != UpgradeStage::Done {
                guarded.upgradable()?.check_rights(&self.all_partitions()).map_err(|error| guarded.named(error))?;
            }
            if stage == UpgradeStage::NotBegun {
                self.check(store)?;
                self.measure(store, &mut plan)?;
            }
            plans.push(plan);
        }
        Ok(plans)
    }

    /// Asks the sequencer about a store. This also brings this call's map of partitions up to date.
    fn member(&self, store: usize) -> Result<Member, Error> {
        let name = self.core.name_of(store);
        let (info, _) = ready(self.core.learn_map(self.io))?;
        match info.holders.iter().find(|holder| holder.name == name).map(|holder| &holder.kind) {
            Some(&HolderKind::Store { replicas }) => Ok(Member { name, replicas }),
            _ => Err(FeedError::UnknownHolder(name).into()),
        }
    }

    /// Fails if a store must not be taken out of service: during a move, or because its upgrade could not end.
    fn check(&self, store: usize) -> Result<(), Error> {
        let (_, map) = ready(self.core.learn_map(self.io))?;
        if let Some(change) = &map.change {
            return Err(UpgradeError::Moving(change.clone()).into());
        }
        let partitions = self.core.partitions_in(store);
        let mut checked_from = None;
        for &partition in &partitions {
            ready(self.core.standing_with_history(self.io, store, partition, &mut checked_from))?;
        }
        let guarded = self.io.store(store)?;
        if let Some(driver) = guarded.unguarded().partitions()
            && !partitions.is_empty()
        {
            self.member(store)?.confirm(driver, &partitions).map_err(|error| in_store(&guarded, error))?;
        }
        Ok(())
    }

    /// Fills in the size of a store that is in service, and its room.
    fn measure(&mut self, store: usize, plan: &mut StorePlan) -> Result<(), Error> {
        let guarded = self.io.store(store)?;
        let partitions = self.core.manifest().places.len();
        let mut largest = Size::default();
        for partition in self.core.partitions_in(store) {
            (self.progress)(Progress {
                store: &plan.name,
                partition,
                partitions,
                phase: Phase::Measuring,
                copied: self.copied,
            });
            let size = guarded.call_logged(|driver| size_of_partition(driver, partition))?;
            plan.size += size;
            if size.key_bytes + size.value_bytes > largest.key_bytes + largest.value_bytes {
                largest = size;
            }
        }
        let at_once = most_in_both_layouts(largest, plan.size);
        plan.room = guarded.upgradable()?.room(at_once, plan.size).map_err(|error| guarded.named(error))?;
        Ok(())
    }

    /// Steps 2 to 4 for one store.
    fn upgrade_store(&mut self, store: usize, options: &Options) -> Result<(), Error> {
        let guarded = self.io.store(store)?;
        let name = quote(guarded.name.as_str());
        // The database opens while a store is down, so this store's manifest may not have been checked yet.
        if !ready(self.core.manifest_in(self.io, store))? {
            let registration = self.core.manifest().identity.registration.clone();
            return Err(Mismatch::Missing { store: guarded.name.clone(), registration }.into());
        }
        let upgradable = guarded.upgradable()?;
        let all = self.all_partitions();
        upgradable.fence(&all).map_err(|error| guarded.named(error))?;
        debug!("fenced store {name}");
        match self.upgrade_partitions(store, &all, options) {
            Ok(()) => {}
            // Another command has finished first, after which any call to the two sides may fail.
            Err(_) if matches!(self.stage(store), Ok(UpgradeStage::Done)) => {}
            Err(error) => return Err(in_store(&guarded, error)),
        }
        debug!("dropped the old layout of store {name}");
        upgradable.finish().map_err(|error| guarded.named(error))?;
        debug!("upgraded store {name}");
        self.upgraded.push(guarded.name.clone());
        Ok(())
    }

    /// Step 3 for one fenced store.
    fn upgrade_partitions(&mut self, store: usize, all: &[Partition], options: &Options) -> Result<(), Error> {
        let guarded = self.io.store(store)?;
        let upgradable = guarded.upgradable()?;
        let old = upgradable.side(Layout::One);
        let new = upgradable.side(Layout::Two);
        let member = &self.member(store)?;
        let assigned = self.core.partitions_in(store);
        let mut report = |partition: Partition, phase: Phase, versions: u64| {
            if phase == Phase::Copying {
                self.copied += versions;
            }
            let copied = self.copied;
            (self.progress)(Progress { store: &guarded.name, partition, partitions: all.len(), phase, copied });
        };
        // A failover before a drop has reached the replicas brings old rows back. So a second pass follows the wait for
        // the replicas. It normally finds nothing to do.
        for pass in 0..2 {
            let mut present = Vec::new();
            let mut waiting = Waiting::default();
            for &partition in all {
                let mut progress = |phase: Phase, versions: u64| report(partition, phase, versions);
                let mut upgrade = PartitionUpgrade {
                    member,
                    manifest: self.core.manifest(),
                    old: &*old,
                    new: &*new,
                    partition,
                    is_assigned: assigned.contains(&partition),
                    patience: options.patience,
                    progress: &mut progress,
                };
                let outcome = upgrade.run()?;
                if !matches!(outcome, Outcome::Absent) {
                    present.push(partition);
                }
                let mut droppable = Vec::new();
                match outcome {
                    Outcome::Copied { original, size } => waiting.add(partition, original, size),
                    Outcome::Replaced | Outcome::Absent => droppable.push(partition),
                }
                if waiting.is_full() || all.last() == Some(&partition) {
                    droppable.extend(waiting.confirm(member, &*new)?);
                }
                for dropped in droppable {
                    report(dropped, Phase::Dropping, 0);
                    upgradable.drop_old(dropped)?;
                    debug!("dropped partition {dropped} of the old layout");
                }
            }
            if pass == 0 && !present.is_empty() {
                member.confirm(&*new, &present)?;
            }
        }
        Ok(())
    }
}
