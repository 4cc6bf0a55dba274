//! Binds the stores of a `Db` to one database, and keeps them checked against the sequencer.
//!
//! The first write creates a database in three steps. Each is durable before the next, and any client completes them after a crash:
//!
//! 1. Every store gets its identity record and its first stamp.
//! 2. The sequencer registers the database. From here on, a store without a record has lost it.
//! 3. Every store confirms its stamp. From here on, a sequencer without the registration has lost it.
//!
//! The full check runs at first use, whenever the sequencer has started another run, and after every failed check. Otherwise one
//! caller a second reads the registry, for the stamps that other clients have set.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, TryLockError};
use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::{BeginOptions, Snapshot, StoreRefusal, WritePointer};

use super::{Shards, adoption};
use crate::error::Error;
use crate::identity::guard::{Around, FIRST_STAMP};
use crate::identity::records::{self, Field};
use crate::identity::{Identity, Mismatch, StoreIdentity};
use crate::sequencer::StoreFailure;
use crate::sequencer::registry::{self, Entries, briefly};
use crate::store::{Location, PageLimits};

/// How long a thread waits for another to finish what it would otherwise do itself.
const TURN_WAIT_MAX: Duration = Duration::from_secs(1);

/// How long `attach` waits for the sequencer to pass the stores. A restored sequencer is a minute ahead of the clock.
const POINTERS_PASS_WITHIN: Duration = Duration::from_secs(150);

pub(crate) struct Binding {
    identity: OnceLock<Identity>,
    opened: Instant,
    /// The run of the sequencer in which the full check passed, plus 1; or 0. Release and acquire, as it publishes the guards.
    verified_in: AtomicU64,
    /// The second, counted from `opened`, in which a caller last set out to read the registry. Relaxed: it only spaces the reads.
    second: AtomicU64,
    /// The last second in which that has succeeded. Release and acquire, as it publishes the floors.
    followed: AtomicU64,
    has_tried_adoption: AtomicBool,
    /// Spares the stores a contest among this process's threads. Nothing depends on it, as a forked child may find it locked.
    turn: Mutex<()>,
}

/// The result of a full check.
enum Found {
    Database,
    /// No database, or one whose creation has not ended.
    Nothing {
        has_rows: bool,
    },
}

impl Default for Binding {
    fn default() -> Binding {
        Binding {
            identity: OnceLock::new(),
            opened: Instant::now(),
            verified_in: AtomicU64::new(0),
            second: AtomicU64::new(0),
            followed: AtomicU64::new(0),
            has_tried_adoption: AtomicBool::new(false),
            turn: Mutex::new(()),
        }
    }
}

impl Binding {
    pub fn identity(&self) -> Option<&Identity> {
        self.identity.get()
    }

    /// Whether the stores are known to be a direct database, if only one of an earlier release.
    #[inline]
    pub fn is_direct(&self) -> bool {
        self.identity.get().is_some() || self.verified_in.load(Ordering::Relaxed) != 0
    }

    /// A number that changes every second while the database is in use.
    #[inline]
    pub fn second(&self) -> u64 {
        self.second.load(Ordering::Relaxed)
    }

    pub fn take_turn(&self) -> Option<MutexGuard<'_, ()>> {
        let give_up = Instant::now() + TURN_WAIT_MAX;
        loop {
            match self.turn.try_lock() {
                Err(TryLockError::WouldBlock) if Instant::now() < give_up => thread::sleep(Duration::from_millis(1)),
                turn => return turn.ok(),
            }
        }
    }
}

impl Shards {
    /// Checks that the stores may be read at a snapshot that was requested at `now`.
    #[inline]
    pub fn admit(&self, snapshot: &Snapshot, now: Instant) -> Result<(), Error> {
        let (binding, second) = (&self.binding, now.saturating_duration_since(self.binding.opened).as_secs());
        let is_verified = binding.verified_in.load(Ordering::Acquire) == snapshot.id.boot.wrapping_add(1).max(1);
        let is_current = is_verified && binding.followed.load(Ordering::Acquire) >= second;
        if is_current { Ok(()) } else { self.refresh(snapshot, second, is_verified) }
    }

    #[cold]
    fn refresh(&self, snapshot: &Snapshot, second: u64, is_verified: bool) -> Result<(), Error> {
        let binding = &self.binding;
        let is_first = binding.second.fetch_max(second, Ordering::Relaxed) < second;
        // One caller reads for all, unless they would go on with floors from before a pause.
        let can_go_on = !is_first && binding.followed.load(Ordering::Acquire) + 1 >= second;
        if is_verified && (can_go_on || self.follow(second)?) {
            return Ok(());
        }
        let (run, _turn) = (snapshot.id.boot.wrapping_add(1).max(1), binding.take_turn());
        if !is_verified && binding.verified_in.load(Ordering::Acquire) == run {
            return Ok(());
        }
        match self.check(snapshot)? {
            // Another client may create the database at any moment, so every snapshot looks again.
            Found::Nothing { has_rows: false } => return Ok(()),
            // A reader need not have the right to write.
            Found::Nothing { has_rows: true } if !binding.has_tried_adoption.swap(true, Ordering::Relaxed) => {
                if let Err(error @ Error::Mismatch(_)) = self.create(snapshot) {
                    return Err(error);
                }
            }
            Found::Nothing { .. } | Found::Database => {}
        }
        binding.followed.fetch_max(second, Ordering::Release);
        binding.verified_in.store(run, Ordering::Release);
        Ok(())
    }

    /// Keeps the guards current during a long task, whose snapshot was admitted before.
    pub fn keep_following(&self) -> Result<(), Error> {
        let second = self.binding.opened.elapsed().as_secs();
        self.binding.second.fetch_max(second, Ordering::Relaxed);
        if self.binding.followed.load(Ordering::Acquire) < second && !self.follow(second)? {
            self.verify(true)?;
        }
        Ok(())
    }

    /// Passes the sequencer's stamps to the guards. Returns false if the full check is needed.
    fn follow(&self, second: u64) -> Result<bool, Error> {
        let Some(identity) = self.binding.identity() else { return Ok(false) };
        let entries = Entries::of(self.sequencer()).map_err(Error::Transport)?;
        if entries.as_ref().is_some_and(|entries| entries.get(&identity.converted()).is_some()) {
            self.all()[0].is_converting.store(true, Ordering::Relaxed);
            return Err(Mismatch::Converting.into());
        }
        self.all().iter().for_each(|shard| shard.follow(entries.as_ref()));
        let is_registered = entries.is_none_or(|entries| entries.get(&identity.registration).is_some());
        self.binding.followed.fetch_max(if is_registered { second } else { 0 }, Ordering::Release);
        Ok(is_registered)
    }

    /// The database, which is created if there is none. Call it before the first write.
    #[inline]
    pub fn establish(&self) -> Result<&Identity, Error> {
        self.binding.identity().map_or_else(|| self.verify(false), Ok)
    }

    /// Runs the full check, and creates the database if there is none. With `needs_all`, every store must answer.
    pub fn verify(&self, needs_all: bool) -> Result<&Identity, Error> {
        let _turn = self.binding.take_turn();
        if needs_all || self.binding.identity().is_none() {
            let snapshot = self.sequencer().snapshot().map_err(Error::Transport)?;
            if let Found::Nothing { .. } = self.check(&snapshot)? {
                self.create(&snapshot)?;
            }
        }
        if needs_all {
            self.all().iter().try_for_each(|shard| shard.verify().map(drop))?;
        }
        Ok(self.binding.identity().expect("the check has found the database"))
    }

    /// Runs the full check, and writes nothing. Every store must answer.
    pub fn examine(&self) -> Result<Option<&Identity>, Error> {
        let snapshot = self.sequencer().snapshot().map_err(Error::Transport)?;
        match self.check(&snapshot)? {
            Found::Database => self.verify(true).map(Some),
            Found::Nothing { .. } => Ok(None),
        }
    }

    /// The full check. A store that does not answer is checked at its next call, unless the others cannot name the database.
    fn check(&self, snapshot: &Snapshot) -> Result<Found, Error> {
        self.binding.verified_in.store(0, Ordering::Relaxed);
        match self.check_once(snapshot) {
            // The rows may be those of a client that has created the database since the records were read.
            Err(error) if matches!(error.mismatch(), Some(Mismatch::Placement { .. })) => self.check_once(snapshot),
            found => found,
        }
    }

    fn check_once(&self, snapshot: &Snapshot) -> Result<Found, Error> {
        let (around, read) =
            Around::read(self.sequencer(), || self.all().iter().map(|shard| shard.record()).collect::<Vec<_>>())?;
        around.check_run(snapshot.id.boot).map_err(Error::Transport)?;
        let (mut records, mut failure) = (Vec::new(), None);
        for (shard, record) in self.all().iter().zip(read) {
            match record {
                Ok(record) => records.push((shard, record)),
                Err(error @ Error::Mismatch(_)) => return Err(error),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        let present = || records.iter().filter_map(|(shard, record)| Some((*shard, record.as_ref()?)));
        let Some(identity) = self.binding.identity().or(present().next().map(|(_, record)| &record.identity)) else {
            let adoption = || adoption::check(self, around.before.as_ref(), snapshot);
            return failure.map_or_else(adoption, Err).map(|has_rows| Found::Nothing { has_rows });
        };
        present().try_for_each(|(shard, record)| shard.check_place(record, Some(identity), Some(&self.names())))?;
        let registration = &identity.registration;
        let is_created =
            self.binding.identity().is_some() || present().any(|(_, record)| record.progress.confirmed.0 > 0);
        let is_in = |entries: &Option<Entries>| entries.as_ref().map(|entries| entries.get(registration).is_some());
        for (shard, _) in records.iter().filter(|(_, record)| record.is_none()) {
            // The creation may have ended between the reads.
            if is_in(&around.before) == Some(true) || is_created && shard.record()?.is_none() {
                shard.refuse_as_missing(registration)?;
            }
        }
        if !is_created {
            return failure.map_or(Ok(Found::Nothing { has_rows: true }), Err);
        }
        if !is_in(&around.after).map_or_else(|| self.probe_registration(identity), Ok)? {
            Mismatch::Unregistered { registration: registration.clone() }.refuse()?;
        }
        for (place, shard) in self.all().iter().enumerate() {
            shard.expect(StoreIdentity::new(identity.clone(), place));
        }
        // A store whose first stamp was not there yet is checked at its next call.
        let is_settled = |record: &StoreIdentity| record.progress.stamp.0 > 0 || is_in(&around.before) == Some(true);
        present()
            .filter(|(_, record)| is_settled(record))
            .try_for_each(|(shard, record)| shard.accept(record, &around))?;
        self.binding.identity.get_or_init(|| identity.clone());
        Ok(Found::Database)
    }

    /// Whether a sequencer that cannot list its stores has this one. A report of the bound 0 changes only the time of the last report.
    fn probe_registration(&self, identity: &Identity) -> Result<bool, Error> {
        match self.sequencer().store_cleaned(&identity.registration, WritePointer(0)) {
            Err(StoreFailure::Refused(StoreRefusal::Unknown)) => Ok(false),
            reported => Ok(reported.map(|()| true)?),
        }
    }

    pub fn new_identity(&self) -> Identity {
        let sequencer = self.sequencer().registry_access().map(|registry| registry.0.sequencer());
        Identity::new(sequencer, self.names(), &self.all()[0].unguarded().location())
    }

    fn create(&self, snapshot: &Snapshot) -> Result<(), Error> {
        let (mut identity, mut records) = (self.new_identity(), Vec::new());
        for (place, shard) in self.all().iter().enumerate() {
            let record =
                records::propose(shard.unguarded(), &shard.name, &StoreIdentity::new(identity.clone(), place))?;
            if place == 0 {
                identity = record.identity.clone();
            }
            shard.check_place(&record, Some(&identity), Some(&self.names()))?;
            shard.rows_of(&record).raise(Field::Stamp, FIRST_STAMP)?;
            records.push((shard, record));
        }
        self.sequencer().register_store(&identity.registration)?;
        records.iter().try_for_each(|(shard, record)| shard.rows_of(record).raise(Field::Confirmed, FIRST_STAMP))?;
        match self.check(snapshot)? {
            Found::Database => Ok(()),
            Found::Nothing { .. } => {
                Err(Mismatch::Missing { store: self.all()[0].name.clone(), registration: identity.registration }.into())
            }
        }
    }

    /// Writes records that refuse all use until `attach`, which keeps `identity` if it fits.
    pub fn detach(&self, identity: Option<Identity>) -> Result<(), Error> {
        let identity = identity.map_or_else(|| self.kept_identity(), Ok)?;
        self.binding.verified_in.store(0, Ordering::Relaxed);
        self.all().iter().enumerate().try_for_each(|(place, shard)| {
            let record = StoreIdentity { is_complete: false, ..StoreIdentity::new(identity.clone(), place) };
            Ok(records::replace(shard.unguarded(), &record)?)
        })
    }

    /// The identity in a record that fits this sequencer and list, or a new one. Pending batches and running clients need the old.
    fn kept_identity(&self) -> Result<Identity, Error> {
        let new = self.new_identity();
        let mut kept = self.binding.identity().cloned();
        for shard in self.all() {
            let found = match shard.record() {
                Err(Error::Store(crate::store::StoreError::Corrupt { .. })) => None,
                record => record?.map(|record| record.identity),
            };
            kept = kept.or(found.filter(|found| found.sequencer == new.sequencer && found.has_shards(&new.shards)));
        }
        // These are copies from before a conversion then, and the feed with that number is not theirs.
        match kept {
            Some(kept) if !self.was_converted(&kept)? => Ok(kept),
            _ => Ok(new),
        }
    }

    /// Binds the stores as they are to this sequencer and list. Until the last step, they are refused as before or as incomplete.
    pub fn attach(&self) -> Result<&Identity, Error> {
        let (identity, sequencer) = (self.kept_identity()?, self.sequencer());
        self.wait_for_pointers()?;
        sequencer.register_store(&identity.registration)?;
        let run = sequencer.snapshot().map_err(Error::Transport)?.id.boot;
        let (now, entries) = (self.new_pointer()?, Entries::of(sequencer).map_err(Error::Transport)?);
        let known = |name| entries.as_ref().and_then(|entries| entries.get(&name)).unwrap_or_default();
        let records =
            || (0..).zip(self.all()).map(|(place, shard)| (shard, StoreIdentity::new(identity.clone(), place)));
        for (shard, record) in records() {
            let (rows, bookmark) = (shard.rows_of(&record), identity.bookmark(record.place));
            let progress = rows.read()?;
            let stamp =
                now.max(WritePointer(progress.stamp.max(progress.confirmed).max(known(bookmark.clone())).0 + 1));
            rows.raise(Field::Cleaned, known(identity.registration.clone()).max(FIRST_STAMP))?;
            rows.raise(Field::Stamp, stamp)?;
            entries.as_ref().map(|_| registry::raise(sequencer, run, &bookmark, stamp)).transpose()?;
            rows.raise(Field::Confirmed, if entries.is_some() { stamp } else { FIRST_STAMP })?;
        }
        records().try_for_each(|(shard, record)| records::replace(shard.unguarded(), &record))?;
        self.verify(true)
    }

    /// Waits until the sequencer has passed every version in the stores. One above its pointers would be hidden for now, and later
    /// appear on top of newer commits.
    fn wait_for_pointers(&self) -> Result<(), Error> {
        let (mut newest, limits) = (WritePointer(0), PageLimits { rows: 1024, versions: 1 });
        for shard in self.all() {
            let mut next = Some(Vec::new());
            while let Some(start) = next {
                let page = shard.unguarded().scan(&start, &[0xff], WritePointer::MAX, limits)?;
                let versions = page.rows.iter().flat_map(|row| &row.versions.newest);
                (newest, next) = (versions.map(|version| version.pointer).fold(newest, Ord::max), page.next);
            }
        }
        let give_up = Instant::now() + POINTERS_PASS_WITHIN;
        loop {
            let now = self.new_pointer()?;
            // A pointer is about a nanosecond of the clock.
            let ahead = Duration::from_nanos(newest.0.saturating_sub(now.0));
            if now > newest {
                return Ok(());
            } else if Instant::now() + ahead > give_up {
                return Err(Error::VersionsAhead { version: newest, ahead });
            }
            thread::sleep(ahead.max(Duration::from_millis(10)));
        }
    }

    /// A pointer above all that have been issued. Its transaction has ended.
    pub fn new_pointer(&self) -> Result<WritePointer, Error> {
        let newest = self.sequencer().begin(BeginOptions { deferred: true, ..BeginOptions::default() })?;
        self.sequencer().abort(newest.tx).map_err(Error::Transport)?;
        Ok(newest.tx)
    }

    /// Whether the rows end with this value, because all stores are in its memory alone.
    pub fn is_temporary(&self) -> bool {
        self.all().iter().all(|shard| shard.unguarded().location() == Location::Memory { is_shared: false })
    }

    /// Stamps the last changes. A database that ends with this process is unregistered, or it would stop pruning for good.
    pub fn close(&self) {
        let threads: Vec<_> = self.all().iter().filter_map(|shard| shard.stamper.close()).collect();
        threads.into_iter().for_each(|thread| drop(thread.join()));
        if let Some(identity) =
            self.binding.identity().filter(|_| self.is_temporary() && self.pid == std::process::id())
        {
            briefly(self.sequencer(), |sequencer| {
                sequencer.registry_access().inspect(|registry| registry.0.try_remove(&identity.registration));
            });
        }
    }
}
