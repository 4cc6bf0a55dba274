//! Finds out or creates the direct database that the stores of a `Db` hold, and from then on refuses stores or a
//! sequencer that belong to another database, were wiped, or are old copies.
//!
//! The first write creates a database in three steps. Each step is durable before the next begins, and any client
//! completes the steps after a crash:
//!
//! 1. Every store gets its identity record and its first *stamp*, the number that rises after each change.
//! 2. The sequencer adds the database to its *registry*, the list of its stores. From here on, a store without a record
//!    must have lost the record.
//! 3. Every store notes that the sequencer has the database. From here on, a sequencer without that entry in its
//!    registry must have lost the entry.
//!
//! The *full check* reads the records of all stores, and compares them with each other and with the sequencer's
//! registry. It runs at first use, after every failed check, and whenever the sequencer has started another *run*, by a
//! restart or a change of leader. Otherwise one caller a second reads the registry, to learn the stamps that other
//! clients have set.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, TryLockError};
use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::{BeginOptions, Snapshot, StoreName, StoreRefusal, WritePointer};

use super::{Shards, adoption};
use crate::error::Error;
use crate::identity::guard::{FIRST_STAMP, RegistryReadings};
use crate::identity::records::{self, Field};
use crate::identity::{Identity, Mismatch, StoreIdentity};
use crate::sequencer::StoreFailure;
use crate::sequencer::registry::{self, Entries, briefly};
use crate::store::{Location, PageLimits};

/// The longest time that a thread waits while another thread checks or sets up the stores. After that it does the same
/// work itself.
const TURN_WAIT_MAX: Duration = Duration::from_secs(1);

/// The longest time that `attach` waits for the sequencer's write pointers, which follow the clock, to pass the newest
/// version in the stores. Versions can be ahead because a restored sequencer issues pointers a minute ahead of the
/// clock.
const POINTERS_PASS_WITHIN: Duration = Duration::from_secs(150);

/// The database that the stores of a `Db` belong to, and when their identity records were last compared with the
/// sequencer.
pub(crate) struct Binding {
    identity: OnceLock<Identity>,
    opened: Instant,
    /// The run of the sequencer (from one start or election to the next) in which the stores were last found to match
    /// the sequencer, encoded by [`run_marker`], or 0 if the check is due. It is stored with release and loaded with
    /// acquire, because it publishes the state of the stores' guards.
    verified_in: AtomicU64,
    /// The second, counted from `opened`, in which a caller last started to read the sequencer's registry. Accesses are
    /// relaxed, because the value only limits those reads to one a second.
    second: AtomicU64,
    /// The last second, counted from `opened`, in which a caller read the sequencer's registry and passed its stamps
    /// (the numbers by which old copies of stores are recognised) to the stores' guards. It is stored with release and
    /// loaded with acquire, because it publishes those stamps.
    followed: AtomicU64,
    /// Whether a reader has already tried to write identity records to stores that have rows but no records.
    has_tried_adoption: AtomicBool,
    /// Lets only one thread of this process at a time check or set up the stores, which saves the stores redundant and
    /// competing requests. Correctness does not depend on this mutex, because a forked child process may find it locked
    /// for ever.
    turn: Mutex<()>,
}

/// The result of checking the stores' identity records against each other and the sequencer, if no mismatch was found.
enum Found {
    /// The stores hold a completely created database.
    Database,
    /// The stores hold no database with identity records, or its creation has not ended. `has_rows` is false only if
    /// the stores have neither records nor rows.
    Nothing { has_rows: bool },
}

/// The value of `Binding::verified_in` for the run of the sequencer (from one start or election to the next) that gave
/// `snapshot`. It is never 0, which stands for "not verified".
#[inline]
fn run_marker(snapshot: &Snapshot) -> u64 {
    snapshot.id.boot.wrapping_add(1).max(1)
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

    /// Whether this process has already found that the stores hold a direct database. That includes a database of an
    /// earlier release, which has rows but no identity records.
    #[inline]
    pub fn is_direct(&self) -> bool {
        self.identity.get().is_some() || self.verified_in.load(Ordering::Relaxed) != 0
    }

    /// A coarse clock: a number that changes every second while the database is in use. Caches use it to let entries
    /// expire without reading the real clock.
    #[inline]
    pub fn second(&self) -> u64 {
        self.second.load(Ordering::Relaxed)
    }

    /// Waits until no other thread of this process is checking or setting up the stores. Returns `None` after
    /// [`TURN_WAIT_MAX`] or if the mutex is poisoned, and the caller then goes on without the lock.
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
    /// Fails with a `Mismatch` if a store was wiped or belongs to another database or sequencer, or if a store or the
    /// sequencer is an old copy. Call it before reading at `snapshot`, which was requested at `now`. This needs no I/O
    /// if the stores were checked against the sequencer since its last restart or change of leader, and the sequencer's
    /// registry was read in this second.
    #[inline]
    pub fn admit(&self, snapshot: &Snapshot, now: Instant) -> Result<(), Error> {
        let binding = &self.binding;
        let second = now.saturating_duration_since(binding.opened).as_secs();
        let is_verified = binding.verified_in.load(Ordering::Acquire) == run_marker(snapshot);
        let is_current = is_verified && binding.followed.load(Ordering::Acquire) >= second;
        if is_current { Ok(()) } else { self.refresh(snapshot, second, is_verified) }
    }

    /// The slow path of [`Shards::admit`]: reads the sequencer's registry, and if needed compares the identity records
    /// of all stores with the sequencer. Fails if they do not match.
    #[cold]
    fn refresh(&self, snapshot: &Snapshot, second: u64, is_verified: bool) -> Result<(), Error> {
        let binding = &self.binding;
        let is_first = binding.second.fetch_max(second, Ordering::Relaxed) < second;
        // Only the first caller in each second reads the registry, and the others go on with the reading from the
        // previous second. If the database was idle for longer, that reading is too old, and every caller reads.
        let can_go_on = !is_first && binding.followed.load(Ordering::Acquire) + 1 >= second;
        if is_verified && (can_go_on || self.follow(second)?) {
            return Ok(());
        }
        let run = run_marker(snapshot);
        let _turn = binding.take_turn();
        if !is_verified && binding.verified_in.load(Ordering::Acquire) == run {
            return Ok(());
        }
        match self.check(snapshot)? {
            // The stores are empty. Another client may create the database at any moment, so the result is not
            // remembered, and the next snapshot checks again.
            Found::Nothing { has_rows: false } => return Ok(()),
            // The stores have rows but no complete identity records, so try once to write the records. Only a mismatch
            // fails the call, because a program that only reads may lack the right to write.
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

    /// Passes the sequencer's newest stamps, the numbers by which old copies of stores are recognised, to the stores'
    /// guards, at most once a second. A long task such as a cleaning pass calls this regularly, because it goes through
    /// [`Shards::admit`] only at its start.
    pub fn keep_following(&self) -> Result<(), Error> {
        let second = self.binding.opened.elapsed().as_secs();
        self.binding.second.fetch_max(second, Ordering::Relaxed);
        if self.binding.followed.load(Ordering::Acquire) < second && !self.follow(second)? {
            self.verify(true)?;
        }
        Ok(())
    }

    /// Reads the sequencer's registry, and passes each store's stamp to the store's guard. Returns false if the stores'
    /// identity records must be checked again, because this process has not yet found out which database they hold, or
    /// the registry no longer has that database.
    fn follow(&self, second: u64) -> Result<bool, Error> {
        let Some(identity) = self.binding.identity() else { return Ok(false) };
        let entries = Entries::of(self.sequencer()).map_err(Error::Transport)?;
        if entries.as_ref().is_some_and(|entries| entries.get(&identity.converted()).is_some()) {
            self.all()[0].is_converting.store(true, Ordering::Relaxed);
            return Err(Mismatch::Converting.into());
        }
        for shard in self.all() {
            shard.follow(entries.as_ref());
        }
        let is_registered = entries.is_none_or(|entries| entries.get(&identity.registration).is_some());
        if is_registered {
            self.binding.followed.fetch_max(second, Ordering::Release);
        }
        Ok(is_registered)
    }

    /// Returns the identity of the database, and first creates the database if the stores hold none. Call it before the
    /// first write.
    #[inline]
    pub fn establish(&self) -> Result<&Identity, Error> {
        self.binding.identity().map_or_else(|| self.verify(false), Ok)
    }

    /// Returns the database's identity, and creates the database if the stores hold none. Fails if a store or the
    /// sequencer is the wrong one, wiped or an old copy. With `needs_all`, every store must answer. Without it, the
    /// check is skipped if this process has already found the identity.
    pub fn verify(&self, needs_all: bool) -> Result<&Identity, Error> {
        let _turn = self.binding.take_turn();
        if needs_all || self.binding.identity().is_none() {
            let snapshot = self.sequencer().snapshot().map_err(Error::Transport)?;
            if let Found::Nothing { .. } = self.check(&snapshot)? {
                self.create(&snapshot)?;
            }
        }
        if needs_all {
            for shard in self.all() {
                shard.verify()?;
            }
        }
        Ok(self.binding.identity().expect("the check has found the database"))
    }

    /// Fails if a store or the sequencer is the wrong one, wiped or an old copy. Unlike `verify`, it creates no
    /// database: the result is `None` if the stores hold none. Every store must answer.
    pub fn examine(&self) -> Result<Option<&Identity>, Error> {
        let snapshot = self.sequencer().snapshot().map_err(Error::Transport)?;
        match self.check(&snapshot)? {
            Found::Database => self.verify(true).map(Some),
            Found::Nothing { .. } => Ok(None),
        }
    }

    /// The full check: reads every store's identity record, and compares the records with each other, with the names
    /// that the `Db` was opened with, and with the sequencer. Any difference fails with a `Mismatch`. A store that does
    /// not answer is checked at its next call instead. Its error is returned only if the other stores do not show which
    /// database this is.
    fn check(&self, snapshot: &Snapshot) -> Result<Found, Error> {
        self.binding.verified_in.store(0, Ordering::Relaxed);
        match self.check_once(snapshot) {
            // Stores without records had rows that seemed misplaced. Another client may have created the database and
            // written those rows after the records were read, so check once more.
            Err(error) if matches!(error.mismatch(), Some(Mismatch::Placement { .. })) => self.check_once(snapshot),
            found => found,
        }
    }

    fn check_once(&self, snapshot: &Snapshot) -> Result<Found, Error> {
        let read_records = || self.all().iter().map(|shard| shard.record()).collect::<Vec<_>>();
        let (readings, read) = RegistryReadings::around(self.sequencer(), read_records)?;
        readings.check_run(snapshot.id.boot).map_err(Error::Transport)?;
        let mut records = Vec::new();
        let mut failure = None;
        for (shard, record) in self.all().iter().zip(read) {
            match record {
                Ok(record) => records.push((shard, record)),
                Err(error @ Error::Mismatch(_)) => return Err(error),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        let present = || records.iter().filter_map(|(shard, record)| Some((*shard, record.as_ref()?)));
        let first_identity = present().next().map(|(_, record)| &record.identity);
        let Some(identity) = self.binding.identity().or(first_identity) else {
            if let Some(error) = failure {
                return Err(error);
            }
            let has_rows = adoption::check(self, readings.before.as_ref(), snapshot)?;
            return Ok(Found::Nothing { has_rows });
        };
        for (shard, record) in present() {
            shard.check_place(record, Some(identity), Some(&self.names()))?;
        }
        let registration = &identity.registration;
        let is_created =
            self.binding.identity().is_some() || present().any(|(_, record)| record.progress.confirmed.0 > 0);
        let was_registered = readings.before.as_ref().is_some_and(|entries| entries.get(registration).is_some());
        for (shard, _) in records.iter().filter(|(_, record)| record.is_none()) {
            // Another client may have finished creating the database between the read of this store and that of a later
            // store. So unless the sequencer's registry had the database before these reads, the record is read again.
            if was_registered || (is_created && shard.record()?.is_none()) {
                shard.refuse_as_missing(registration)?;
            }
        }
        if !is_created {
            return failure.map_or(Ok(Found::Nothing { has_rows: true }), Err);
        }
        let is_registered = match &readings.after {
            Some(entries) => entries.get(registration).is_some(),
            None => self.probe_registration(identity)?,
        };
        if !is_registered {
            Mismatch::Unregistered { registration: registration.clone() }.refuse()?;
        }
        for (place, shard) in self.all().iter().enumerate() {
            shard.expect(StoreIdentity::new(identity.clone(), place));
        }
        for (shard, record) in present() {
            // A store that was read during the creation may have had no stamp (its number that rises after each change)
            // yet. It is not cleared for use now. Its next call compares its record with the sequencer again.
            if record.progress.stamp.0 > 0 || was_registered {
                shard.accept(record, &readings)?;
            }
        }
        self.binding.identity.get_or_init(|| identity.clone());
        Ok(Found::Database)
    }

    /// Finds out whether the sequencer's registry of stores has the database, if the sequencer cannot list that
    /// registry. The probe reports that the database was cleaned up to pointer 0. The sequencer refuses that for an
    /// unknown name, and otherwise changes only the time of the last report.
    fn probe_registration(&self, identity: &Identity) -> Result<bool, Error> {
        match self.sequencer().store_cleaned(&identity.registration, WritePointer(0)) {
            Err(StoreFailure::Refused(StoreRefusal::Unknown)) => Ok(false),
            reported => Ok(reported.map(|()| true)?),
        }
    }

    pub fn new_identity(&self) -> Identity {
        let sequencer = self.sequencer().built_in().map(|built_in| built_in.sequencer());
        Identity::new(sequencer, self.names(), &self.all()[0].unguarded().location())
    }

    /// Creates the database, or completes a creation that another client has begun. The record that is agreed in the
    /// first store decides the identity for all stores.
    fn create(&self, snapshot: &Snapshot) -> Result<(), Error> {
        let mut identity = self.new_identity();
        let mut records = Vec::new();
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
        for (shard, record) in &records {
            shard.rows_of(record).raise(Field::Confirmed, FIRST_STAMP)?;
        }
        match self.check(snapshot)? {
            Found::Database => Ok(()),
            Found::Nothing { .. } => {
                Err(Mismatch::Missing { store: self.all()[0].name.clone(), registration: identity.registration }.into())
            }
        }
    }

    /// Marks the identity record of every store as incomplete, so that all programs refuse the stores until
    /// [`Shards::attach`]. The records get `identity` if one is given, and `attach` keeps that identity if it fits the
    /// sequencer and the list of stores.
    pub fn detach(&self, identity: Option<Identity>) -> Result<(), Error> {
        let identity = identity.map_or_else(|| self.kept_identity(), Ok)?;
        self.binding.verified_in.store(0, Ordering::Relaxed);
        for (place, shard) in self.all().iter().enumerate() {
            let record = StoreIdentity { is_complete: false, ..StoreIdentity::new(identity.clone(), place) };
            records::replace(shard.unguarded(), &record)?;
        }
        Ok(())
    }

    /// Chooses the identity for `attach` and `detach`. An existing identity is kept if it fits this sequencer and this
    /// list of stores, because pending atomic batches and running clients refer to it. Otherwise the stores get a new
    /// identity.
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
        // If the database with the kept identity has been converted to a logged one, these direct stores are copies
        // from before the conversion. They need a new identity, because the old number now names a feed that is not
        // theirs.
        match kept {
            Some(kept) if !self.was_converted(&kept)? => Ok(kept),
            _ => Ok(new),
        }
    }

    /// Accepts the stores with whatever rows they have, and gives them identity records that name this `Db`'s sequencer
    /// and stores. Those records are written last. So after an interruption, programs still refuse the stores, either
    /// for the old reason or as incomplete.
    pub fn attach(&self) -> Result<&Identity, Error> {
        let identity = self.kept_identity()?;
        let sequencer = self.sequencer();
        self.wait_for_pointers()?;
        sequencer.register_store(&identity.registration)?;
        let run = sequencer.snapshot().map_err(Error::Transport)?.id.boot;
        let now = self.new_pointer()?;
        let entries = Entries::of(sequencer).map_err(Error::Transport)?;
        let in_registry = |name: &StoreName| entries.as_ref().and_then(|entries| entries.get(name)).unwrap_or_default();
        let records =
            || (0..).zip(self.all()).map(|(place, shard)| (shard, StoreIdentity::new(identity.clone(), place)));
        for (shard, record) in records() {
            let rows = shard.rows_of(&record);
            let bookmark = identity.bookmark(record.place);
            let progress = rows.read()?;
            let highest_stamp = progress.stamp.max(progress.confirmed).max(in_registry(&bookmark));
            let stamp = now.max(WritePointer(highest_stamp.0 + 1));
            rows.raise(Field::Cleaned, in_registry(&identity.registration).max(FIRST_STAMP))?;
            rows.raise(Field::Stamp, stamp)?;
            if entries.is_some() {
                registry::raise(sequencer, run, &bookmark, stamp)?;
                rows.raise(Field::Confirmed, stamp)?;
            } else {
                rows.raise(Field::Confirmed, FIRST_STAMP)?;
            }
        }
        for (shard, record) in records() {
            records::replace(shard.unguarded(), &record)?;
        }
        self.verify(true)
    }

    /// Waits until the sequencer issues write pointers above every version in the stores. A version above the
    /// sequencer's pointers would be hidden at first, and would later appear on top of newer commits.
    fn wait_for_pointers(&self) -> Result<(), Error> {
        let mut newest = WritePointer(0);
        let limits = PageLimits { rows: 1024, versions: 1 };
        for shard in self.all() {
            let mut next = Some(Vec::new());
            while let Some(start) = next {
                let page = shard.unguarded().scan(&start, &[0xff], WritePointer::MAX, limits)?;
                for version in page.rows.iter().flat_map(|row| &row.versions.newest) {
                    newest = newest.max(version.pointer);
                }
                next = page.next;
            }
        }
        let give_up = Instant::now() + POINTERS_PASS_WITHIN;
        loop {
            let now = self.new_pointer()?;
            // Write pointers follow the clock at about one for each nanosecond, so their difference is the time to
            // wait.
            let ahead = Duration::from_nanos(newest.0.saturating_sub(now.0));
            if now > newest {
                return Ok(());
            } else if Instant::now() + ahead > give_up {
                return Err(Error::VersionsAhead { version: newest, ahead });
            }
            thread::sleep(ahead.max(Duration::from_millis(10)));
        }
    }

    /// Returns a write pointer above all that the sequencer has issued so far, by beginning a transaction and aborting
    /// it at once.
    pub fn new_pointer(&self) -> Result<WritePointer, Error> {
        let newest = self.sequencer().begin(BeginOptions { deferred: true, ..BeginOptions::default() })?;
        self.sequencer().abort(newest.tx).map_err(Error::Transport)?;
        Ok(newest.tx)
    }

    /// Whether the database's rows are lost when this value is dropped, because every store is in memory and is shared
    /// with no other owner.
    pub fn is_temporary(&self) -> bool {
        self.all().iter().all(|shard| shard.unguarded().location() == Location::Memory { is_shared: false })
    }

    /// Waits for a last attempt to raise the stamp (the number by which old copies are recognised) of each store that
    /// has changed. A database that exists only in this process's memory is also removed from the sequencer's registry.
    /// Nothing would ever clean it again, so its entry there would keep the sequencer from forgetting invalid
    /// transactions for good.
    pub fn close(&self) {
        let threads: Vec<_> = self.all().iter().filter_map(|shard| shard.stamper.close()).collect();
        for thread in threads {
            drop(thread.join());
        }
        if let Some(identity) = self.binding.identity()
            && self.is_temporary()
            && self.pid == std::process::id()
        {
            briefly(self.sequencer(), |sequencer| {
                if let Some(built_in) = sequencer.built_in() {
                    built_in.try_remove(&identity.registration);
                }
            });
        }
    }
}
