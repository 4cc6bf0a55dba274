//! The commit, and the storing and checking of table kinds.
//!
//! A commit carries its writes to the sequencer, as one *entry* of the feed. No store has any of the writes before the
//! commit is durable. So a refused commit leaves nothing to roll back, and a commit in doubt is resolved by asking the
//! sequencer.
//!
//! A *table kind* says whether a table holds ordinary values or counters, and whether its values expire. It is stored
//! in a reserved row, which the first transaction that puts or adds to the table writes too.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seriatim_core::feed::validation::{Basis, Link};
use seriatim_core::feed::{FeedError, PIECE_BYTES_MAX, TailCause};
use seriatim_core::{ChangeSet, CommitNumber, Snapshot, WritePointer};

use super::expiry::plan_reminders;
use super::throttle::{self, Committed};
use super::{Driver, Process};
use crate::commit::retry::RetryPolicy;
use crate::commit::touched::{Touched, WrittenTables};
use crate::driver::finish::{End, Open, conclude, refused};
use crate::error::Error;
use crate::error::Mismatch;
use crate::replication::OwnCommit;
use crate::replication::generations::clearing::{Clearing, ClearingCommit};
use crate::replication::generations::former_expiry;
use crate::replication::io::Io;
use crate::replication::moves::marker_id;
use crate::replication::prepared::Prepared;
use crate::rows::counter::rows::key_row;
use crate::rows::kinds;
use crate::rows::row::{Table, split};
use crate::rows::{Buffer, Reader, Source, ready};
use crate::sequencer::{ChainedBegins, CommitFailure, WritesFailure};

/// Every type of store can hold a row whose encoded table name and key have at most this many bytes. Only longer rows
/// are checked against the limits of the actual stores.
const ROW_BYTES_ANYWHERE: usize = 2_600;
/// Once a commit's writes are encoded, their values are in memory twice. A larger commit than this frees the first copy
/// before it is sent, because the mirror of the feed will make another.
const KEPT_TWICE_BYTES_MAX: usize = 1 << 20;
/// Before a larger commit, the volume of an embedded store is measured. The volume's reserve has room for smaller commits.
const MEASURED_COMMIT_BYTES: usize = 1 << 20;
/// A commit may be in the log, in two images and in the store at once. If the store's copy did not fit, the commit would
/// stay in the tail for ever, and keep even deletes out.
const COPIES_ON_VOLUME: u64 = 4;
/// For how long a commit waits for room in a tail that is about to drain, and the pause between its attempts.
const TAIL_WAIT_MAX: Duration = Duration::from_secs(5);
const TAIL_POLL: Duration = Duration::from_millis(10);

/// A transaction that has done its reads and writes, and is to be committed.
pub(crate) struct ToCommit<'a> {
    pub open: Open<'a>,
    pub snapshot: Arc<Snapshot>,
    /// The reads and writes are large, and a batch would copy them at each step if they were not boxed.
    pub touched: Box<Touched>,
    /// The commit as it was sent before, if the sequencer has found its basis stale. Preparing consumes a part of `touched`, and so
    /// can be repeated only after [`Touched::start_over`].
    pub prepared: Option<Box<Prepared>>,
}

/// A commit of a batch that has not succeeded, with what its caller needs to go on.
pub(crate) enum Setback<'a> {
    /// The transaction has lost a conflict. These were its reads and writes.
    Lost(Box<Touched>),
    /// The commit needs this process to validate it against the feed, and must not delay the batch for that.
    Postponed(Box<Postponed<'a>>),
    /// The commit needs a new basis.
    Stale(Box<Stale<'a>>),
}

/// A commit whose basis was not the newest state. Its transaction is open.
pub(crate) struct Stale<'a> {
    pub commit: ToCommit<'a>,
    /// The link that does not hold.
    pub link: Link,
    /// See [`FeedError::StaleBasis`].
    pub csn: CommitNumber,
}

/// A commit that the sequencer could not decide by itself. Its transaction is open, and dropping this value aborts it.
pub struct Postponed<'a> {
    commit: ToCommit<'a>,
    prepared: Prepared,
    refusal: FeedError,
}

impl<'a> Postponed<'a> {
    /// A basis would be stale by the end of the validation. So from here on the commit conflicts with other adds instead,
    /// also where it has no bound: a later commit of its round may be in doubt, and count on the total that this one leaves.
    fn new(mut commit: ToCommit<'a>, mut prepared: Prepared, refusal: FeedError) -> Postponed<'a> {
        if commit.touched.conditions.is_some() {
            commit.touched.declare_bounds_as_reads();
            let linked = Vec::from_iter(prepared.validation().basis.links.iter().map(|link| link.id));
            prepared.changes.reads.extend(linked);
            commit.touched.conditions = None;
            prepared.set_basis(Basis::default());
        }
        Postponed { commit, prepared, refusal }
    }

    /// The transaction's write pointer.
    pub fn tx(&self) -> WritePointer {
        self.commit.open.tx()
    }
}

/// How far a commit has got in waiting for room in the tail.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TailWait {
    NotBegun,
    Until(Duration),
    Over,
}

/// Separates the two ways in which a commit with writes can fail. The outer error says that the feed has refused the
/// writes, for example because it is full. The inner result is the sequencer's answer to the commit itself.
fn answer_of(outcome: Result<CommitNumber, WritesFailure>) -> Result<Result<CommitNumber, CommitFailure>, Error> {
    match outcome {
        Ok(csn) => Ok(Ok(csn)),
        Err(WritesFailure::Commit(failure)) => Ok(Err(failure)),
        Err(WritesFailure::Feed(refusal)) => Err(refusal.into()),
    }
}

impl Driver {
    /// Commits one transaction with its writes. If the sequencer's answer is lost, `policy` says for how long the
    /// outcome is asked for. A transaction without writes only ends.
    #[inline]
    pub fn commit(
        &self,
        open: Open<'_>,
        snapshot: &Snapshot,
        touched: &mut Touched,
        policy: &RetryPolicy,
    ) -> Result<End, Error> {
        assert!(touched.conditions.is_none(), "a transaction commits without a decision of its conditions");
        open.check_process()?;
        if touched.is_empty() {
            return open.end_without_writes();
        }
        plan_reminders(touched);
        self.check_owners(&touched.tables, &touched.writes, snapshot)?;
        let new_kinds = self.new_kinds(touched, snapshot)?;
        let prepared = self.prepare(open.tx(), touched, &new_kinds)?;
        self.send((open, snapshot), touched, prepared, None, policy)
    }

    /// Goes on with a commit that [`Driver::commit_all`] has postponed. Returns the transaction's reads and writes too.
    pub fn commit_postponed(
        &self,
        postponed: Postponed<'_>,
        policy: &RetryPolicy,
    ) -> (Result<End, Error>, Box<Touched>) {
        let Postponed { commit: ToCommit { open, snapshot, mut touched, .. }, prepared, refusal } = postponed;
        (self.send((open, &snapshot), &mut touched, prepared, Some(refusal), policy), touched)
    }

    /// Commits small transactions in one round trip to the sequencer, and returns their results in the same order.
    /// The begins in `next` share the round trip.
    ///
    /// No transaction may delay the others. So unlike [`Driver::commit`], this call does not resolve a commit in doubt,
    /// and does not make room and try again if the sequencer's buffer of unapplied writes (the tail) is full. It
    /// passes a [`Setback`] to `note`, with the commit's index. The result of a postponed or stale commit has no meaning.
    pub fn commit_all<'a>(
        &self,
        all: impl Iterator<Item = ToCommit<'a>>,
        next: &mut ChainedBegins,
        mut note: impl FnMut(usize, Setback<'a>),
    ) -> Vec<Result<End, Error>> {
        let Process { core, io, .. } = self.process();
        let feed = self.feed();
        let mut checked_tables = WrittenTables::new();
        let mut batch = Vec::with_capacity(all.size_hint().0);
        batch.extend(all);
        // A prepared commit is large, so it is borrowed in its place. Only a failed or postponed one is taken out.
        let preparations = batch.iter_mut().map(|commit| match commit.touched.conditions {
            None => Some(self.prepare_for_batch(commit, &mut checked_tables)),
            Some(_) => Some(self.prepare_with_basis(commit, &mut checked_tables)),
        });
        let mut preparations = Vec::from_iter(preparations);
        // A transaction whose preparation has failed is not sent, and keeps its error as its result.
        let mut requests = Vec::with_capacity(batch.len());
        for (commit, preparation) in batch.iter().zip(&mut preparations) {
            if let Some(Ok(prepared)) = preparation {
                let (changes, writes) = prepared.in_one_piece(feed);
                requests.push((commit.open.tx(), changes, writes));
            }
        }
        let under_way = io.own_commits.enter();
        let mut outcomes = self.sequencer().commit_all(&requests, next).into_iter();
        let mut committed = Committed::default();
        let (mut ends, mut own) = (Vec::with_capacity(batch.len()), Vec::with_capacity(batch.len()));
        ends.extend(batch.into_iter().zip(&mut preparations).enumerate().map(|(index, (commit, preparation))| {
            let Some(Ok(prepared)) = &*preparation else {
                return Err(preparation.take().and_then(Result::err).expect("the preparation has failed"));
            };
            let tx = commit.open.tx();
            let mut outcome = outcomes.next().expect("an outcome for each commit");
            if let Err(WritesFailure::Feed(FeedError::OverLimit { .. })) = outcome {
                // A sequencer with small log segments may not take the writes in one piece. This call sends the commit
                // alone, in smaller pieces.
                outcome = self.sequencer().commit_to_feed(
                    tx,
                    &prepared.changes,
                    feed,
                    &prepared.entry,
                    Some(prepared.validation()),
                );
            }
            let answer = match outcome {
                Err(WritesFailure::Feed(refusal @ FeedError::NeedsValidation { .. })) => {
                    let prepared = preparation.take().expect("it is still in its place")?;
                    let postponed = Postponed::new(commit, prepared, refusal.clone());
                    note(index, Setback::Postponed(Box::new(postponed)));
                    return Err(refusal.into());
                }
                Err(WritesFailure::Feed(refusal @ FeedError::StaleBasis { change_id, csn })) => {
                    let links = &prepared.validation().basis.links;
                    let link = *links.iter().find(|link| link.id.0 == change_id).ok_or_else(|| refusal.clone())?;
                    let prepared = Some(Box::new(preparation.take().expect("it is still in its place")?));
                    let stale = Stale { commit: ToCommit { prepared, ..commit }, link, csn };
                    note(index, Setback::Stale(Box::new(stale)));
                    return Err(refusal.into());
                }
                Err(WritesFailure::Commit(CommitFailure::Unknown(cause))) => {
                    return Err(Error::Unknown { tx, source: Some(cause) });
                }
                outcome => answer_of(outcome)?,
            };
            let ToCommit { open, snapshot, touched, .. } = commit;
            let end = conclude(open, answer, &touched.writes, &touched.reads, &RetryPolicy::default());
            match &end {
                Ok(End { csn: Some(csn), .. }) => {
                    committed = committed.with(prepared);
                    // The borrow above cannot outlast this closure, because other paths take the preparation out.
                    let Some(Ok(Prepared { entry, .. })) = &*preparation else { unreachable!("it was sent") };
                    own.push(OwnCommit { boot: snapshot.id.boot, tx, csn: *csn, bytes: entry });
                }
                Ok(_) => {}
                Err(_) => note(index, Setback::Lost(touched)),
            }
            end
        }));
        assert!(outcomes.next().is_none(), "an outcome is left over, so others have gone to the wrong commits");
        core.note_commits(&own);
        drop(under_way);
        self.keep_up();
        self.spare_store(committed);
        ends
    }

    /// Checks and encodes one commit of a batch. `checked_tables` has the tables of an earlier commit of the batch,
    /// which all match their stored kinds and have no owner. Most commits of a batch write the same tables, and are not checked again.
    ///
    /// The earlier commit may have another snapshot. That does no harm, because a transaction joins a batch only if it
    /// has itself found a stored kind for each table that it writes (`Held::can_share_commit`).
    #[inline(always)]
    fn prepare_for_batch(
        &self,
        commit: &mut ToCommit<'_>,
        checked_tables: &mut WrittenTables,
    ) -> Result<Prepared, Error> {
        let ToCommit { open, snapshot, touched, .. } = commit;
        // If the commit is refused, its abort may be sent later, because no transaction waits for that abort. The
        // refusal itself already lets the next transaction that is queued for a contended key begin.
        open.may_linger = true;
        plan_reminders(touched);
        let mut new_kinds = Vec::new();
        if touched.tables.len() != checked_tables.len()
            || !touched.tables.iter().zip(&*checked_tables).all(|(table, checked)| table.is_same_as(checked))
        {
            let are_unowned = self.check_owners(&touched.tables, &touched.writes, snapshot)?;
            new_kinds = self.new_kinds(touched, snapshot)?;
            if are_unowned && new_kinds.is_empty() {
                checked_tables.clone_from(&touched.tables);
            }
        }
        let prepared = self.prepare(open.tx(), touched, &new_kinds)?;
        open.check_deadline()?;
        Ok(prepared)
    }

    /// As [`Driver::prepare_for_batch`], for a commit whose conditions have just been tested.
    #[inline(never)]
    fn prepare_with_basis(
        &self,
        commit: &mut ToCommit<'_>,
        checked_tables: &mut WrittenTables,
    ) -> Result<Prepared, Error> {
        let mut prepared = match commit.prepared.take() {
            Some(earlier) => *earlier,
            None => self.prepare_for_batch(commit, checked_tables)?,
        };
        let has_bounds = commit.touched.bounded_rows().next().is_some();
        let basis = std::mem::take(&mut commit.touched.conditions.as_mut().expect("the caller has checked").basis);
        assert_eq!(has_bounds, !basis.links.is_empty(), "nothing would keep the bounds of a commit");
        prepared.set_basis(basis);
        Ok(prepared)
    }

    /// Wakes the background threads after a commit. If too many committed writes are unapplied, the caller first
    /// applies them to the stores itself. A failure of that work is only logged, because the commit is already durable.
    pub fn keep_up(&self) {
        let Process { core, io, threads, .. } = self.process();
        // The threads are woken last. A thread that started earlier would take over the unapplied writes, and a
        // short-lived process might end before the thread has applied them.
        if let Err(error) = ready(core.relieve(io)) {
            io.report(None, &error);
        }
        threads.note_commit(core, io);
    }

    /// Fails if a transaction has written to a table that belongs to another consumer. Returns true if the mirror shows
    /// that none of the written tables has an owner.
    #[inline]
    pub(super) fn check_owners(&self, tables: &[Table], writes: &Buffer, snapshot: &Snapshot) -> Result<bool, Error> {
        let Process { core, io, .. } = self.process();
        if core.are_unowned(tables, snapshot) {
            return Ok(true);
        }
        ready(core.check_owners(io, snapshot, tables, writes)).map(|()| false)
    }

    /// Whether this process knows without asking a store that a consumer owns a table.
    pub fn is_known_owner(&self, consumer: &str) -> bool {
        self.process().core.is_known_owner(consumer)
    }

    /// The consumer that owns a table at `snapshot`.
    pub fn owner(&self, table: &str, snapshot: &Snapshot) -> Result<Option<Box<str>>, Error> {
        let Process { core, io, .. } = self.process();
        ready(core.owner(io, snapshot, table))
    }

    /// The tables that a transaction has written and whose kind (counters, time to live) is not stored yet. Fails if
    /// the transaction has used a table with another kind than the stored kind, or a new table with two different
    /// kinds.
    fn new_kinds(&self, touched: &Touched, snapshot: &Snapshot) -> Result<Vec<Table>, Error> {
        let mut new_kinds = Vec::new();
        for table in &touched.tables {
            if !self.check_kind(table, snapshot)? {
                self.check_kind_is_meant(table, touched, snapshot)?;
                new_kinds.push(table.clone());
            }
        }
        new_kinds.sort_by(Table::compare_names);
        if let Some([stored, used]) = new_kinds.array_windows().find(|[left, right]| left.name() == right.name()) {
            let [stored, used] = [stored, used].map(Table::without_generation);
            return Err(Mismatch::TableKind { stored, used }.into());
        }
        Ok(new_kinds)
    }

    /// Fails if a put or an add would create a table without a time to live, in place of a dropped table that had one.
    #[cold]
    fn check_kind_is_meant(&self, table: &Table, touched: &Touched, snapshot: &Snapshot) -> Result<(), Error> {
        let is_created_by_call = touched.writes.contains(&kinds::row_of(table));
        if table.generation() == 0 || table.expires() || is_created_by_call || touched.has_only_deletes(table)? {
            return Ok(());
        }
        let Process { core, io, .. } = self.process();
        ready(former_expiry::check(core.reader(io, snapshot), table))
    }

    /// Encodes a commit as [`Prepared::new`] does. Fails if a key is too long for a store.
    #[inline(always)]
    pub(super) fn prepare(
        &self,
        tx: WritePointer,
        touched: &mut Touched,
        new_kinds: &[Table],
    ) -> Result<Prepared, Error> {
        // If background work has found a store that does not match the database, the stores are compared with the feed
        // again here, and the commit fails if the mismatch is still there. A transaction that only writes reads no
        // store, so it would not notice, and would add writes that can never be applied.
        self.process().io.failures.resolve(|| self.check_mismatches())?;
        self.check_space(touched)?;
        let mut prepared = Prepared::new(tx, touched, new_kinds)?;
        self.check_rows(&touched.writes, &mut prepared.changes)?;
        if touched.writes.bytes() > KEPT_TWICE_BYTES_MAX {
            touched.writes.drop_values();
        }
        Ok(prepared)
    }

    /// Pauses after commits of this size, if an embedded store needs that. See [`throttle`].
    #[inline]
    fn spare_store(&self, committed: Committed) {
        let Process { core, io, throttle, .. } = self.process();
        for files in io.stores().iter().filter_map(|store| store.local_files()) {
            let intake = files.intake().unwrap_or_default();
            if let Some(cost) = throttle::cost_of(committed, intake, files.crowding(), core.maintenance.tail_share()) {
                ready(io.pause(throttle.pause_after(cost, io.now())));
            }
        }
    }

    /// Fails if a transaction adds to an embedded store whose volume is full, or would be full afterwards.
    #[inline]
    fn check_space(&self, touched: &Touched) -> Result<(), Error> {
        let Process { core, io, .. } = self.process();
        for (number, store) in io.stores().iter().enumerate() {
            let Some(files) = store.local_files() else { continue };
            let own_bytes = touched.bytes();
            let volume = if own_bytes > MEASURED_COMMIT_BYTES { files.volume() } else { files.full_volume() };
            let Some(volume) = volume else { continue };
            let copies_bytes = COPIES_ON_VOLUME * own_bytes as u64;
            if volume.free_bytes >= volume.reserve_bytes() + copies_bytes {
                continue;
            }
            let reserve_bytes = if touched.adds_rows() {
                volume.reserve_bytes() + copies_bytes
            } else if touched.moved_rows > 0 && own_bytes > MEASURED_COMMIT_BYTES {
                // A move may use the reserve, but writes its whole value again.
                copies_bytes
            } else {
                0
            };
            if volume.free_bytes < reserve_bytes && core.members().contains(&number) {
                return Err(Error::VolumeFull { free_bytes: volume.free_bytes, reserve_bytes });
            }
        }
        Ok(())
    }

    /// Has the stores take entries from the full tail, after which the caller sends its commit again. Returns whether the
    /// commit may call this once more.
    ///
    /// An external store may be down for hours, so its commits make one attempt. But an embedded store that works is only
    /// behind, and another transaction's staged writes are about to be committed. A commit that stages writes itself does
    /// not wait for those of others, because each of two such commits would keep the other out.
    #[cold]
    fn make_room_in_tail(&self, wait: TailWait, entry: &[u8], cause: &TailCause, time_max: Duration) -> TailWait {
        let Process { core, io, threads, .. } = self.process();
        let until = match wait {
            TailWait::Until(until) => {
                ready(io.pause(TAIL_POLL));
                until
            }
            _ => io.now() + TAIL_WAIT_MAX.min(time_max),
        };
        // The error is dropped: the sequencer's refusal already names the store that is behind, and the background
        // threads keep trying that store.
        let has_worked = ready(core.shorten_tail(&io.waiting_at_most(time_max))).is_ok();
        threads.note_commit(core, io);
        let is_embedded = io.stores().iter().all(|store| store.local_files().is_some());
        let will_drain = if *cause == TailCause::Staged { entry.len() <= PIECE_BYTES_MAX } else { is_embedded };
        if has_worked && will_drain && io.now() < until { TailWait::Until(until) } else { TailWait::Over }
    }

    /// Sends one commit to the sequencer and waits for its outcome. `refusal` is the feed's answer if the commit has been sent
    /// before. The commit is sent again after each refusal that this process can mend.
    pub(super) fn send(
        &self,
        (mut open, snapshot): (Open<'_>, &Snapshot),
        touched: &mut Touched,
        mut prepared: Prepared,
        mut refusal: Option<FeedError>,
        policy: &RetryPolicy,
    ) -> Result<End, Error> {
        let Process { core, io, .. } = self.process();
        let tx = open.tx();
        assert!(!prepared.entry.is_empty(), "a commit goes to the feed without an entry");
        let mut tail_wait = TailWait::NotBegun;
        let (answer, under_way) = loop {
            match refusal.take() {
                None => {}
                Some(FeedError::NeedsValidation { needs_ids }) => {
                    if let Some(lost) = ready(core.validate(io, (tx, snapshot), &mut prepared, needs_ids))? {
                        // The sequencer has refused nothing, so the next transaction in a queue waits for this abort.
                        open.may_linger = false;
                        return Err(refused(lost, &touched.writes, &touched.reads));
                    }
                }
                Some(FeedError::TailFull { cause, bytes_max }) if tail_wait != TailWait::Over => {
                    tail_wait = self.make_room_in_tail(tail_wait, &prepared.entry, &cause, open.time_left() / 2);
                    open.check_deadline().map_err(|_| FeedError::TailFull { cause, bytes_max })?;
                }
                Some(unknown @ FeedError::UnknownFeed(_)) => {
                    // The sequencer does not know this database. Comparing the stores with the sequencer usually gives an
                    // error that says why.
                    self.verify()?;
                    return Err(unknown.into());
                }
                Some(other) => return Err(other.into()),
            }
            open.check_deadline()?;
            let under_way = io.own_commits.enter();
            let Prepared { changes, entry, .. } = &prepared;
            match open.coordinator().commit_to_feed(tx, changes, self.feed(), entry, Some(prepared.validation())) {
                Ok(csn) => break (Ok(csn), under_way),
                Err(WritesFailure::Commit(failure)) => break (Err(failure), under_way),
                Err(WritesFailure::Feed(error)) => refusal = Some(error),
            }
        };
        let end = conclude(open, answer, &touched.writes, &touched.reads, policy)?;
        if let Some(csn) = end.csn {
            core.note_commit(snapshot, tx, csn, &prepared.entry);
        }
        // `keep_up` may take long. Readers must not wait for this commit meanwhile, and its memory is no longer needed.
        drop(under_way);
        if prepared.entry.len() > KEPT_TWICE_BYTES_MAX {
            *touched = Touched::default();
        }
        let committed = Committed::default().with(&prepared);
        drop(prepared);
        self.keep_up();
        self.spare_store(committed);
        Ok(end)
    }

    /// Fails if the key of one of these rows is too long for a store of the database. For a very long key, it also adds
    /// a read to `changes`, as [`Driver::check_long_row`] explains.
    pub(super) fn check_rows(&self, writes: &Buffer, changes: &mut ChangeSet) -> Result<(), Error> {
        if writes.bytes() <= ROW_BYTES_ANYWHERE {
            return Ok(());
        }
        let long_rows = writes.rows().filter(|row| row.len() > ROW_BYTES_ANYWHERE);
        match long_rows.max_by_key(|row| row.len()) {
            Some(longest) => self.check_long_row(longest, changes),
            None => Ok(()),
        }
    }

    /// Fails with `Error::KeyTooLong` if a row is longer than one of the database's current stores allows. Stores
    /// apply commits in order, so a store that cannot hold the row would never get past this commit.
    ///
    /// A store that joins later may have a lower limit. It gets no partition before a *marker*, an empty transaction,
    /// has committed. This transaction declares a read of the key that the marker writes, so it either commits before
    /// the marker or conflicts with it.
    #[cold]
    fn check_long_row(&self, row: &[u8], changes: &mut ChangeSet) -> Result<(), Error> {
        let Process { core, io, .. } = self.process();
        ready(core.learn_map(io))?;
        for store in core.members() {
            let excess = row.len().saturating_sub(io.store(store)?.driver().row_bytes_max());
            if excess > 0 {
                let (table, key) = split(key_row(row).as_deref().unwrap_or(row))?;
                return Err(Error::KeyTooLong { table, len: key.len(), max: key.len().saturating_sub(excess) });
            }
        }
        changes.reads.push(marker_id());
        Ok(())
    }

    /// Checks a table that is used at `snapshot` against its stored kind (counters, time to live). Returns true if the
    /// two match, returns false if no kind is stored yet, and fails if another kind is stored. `table` must have the
    /// generation that the snapshot sees.
    pub fn check_kind(&self, table: &Table, snapshot: &Snapshot) -> Result<bool, Error> {
        let second = self.second.load(Ordering::Relaxed);
        if self.kinds.knows(table, second) {
            return Ok(true);
        }
        let Some(catalog) = self.catalog_at(snapshot) else {
            return self.kinds.check(table, snapshot, second, || self.newest_kind(table, snapshot));
        };
        table.has_adds()?;
        match catalog.get(table.name()) {
            Some(stored) => kinds::compare(&stored.table, table).map(|()| true),
            None => Ok(false),
        }
    }

    /// The kind that a generation of a table has now. If the generation has ended, that is its kind at `snapshot`.
    fn newest_kind(&self, table: &Table, snapshot: &Snapshot) -> Result<Option<Table>, Error> {
        let now = self.sequencer().snapshot().map_err(Error::Transport)?;
        match self.kind_at(table, &now)? {
            None if self.generation(table.name(), &now)? != table.generation() => self.kind_at(table, snapshot),
            stored => Ok(stored),
        }
    }

    /// Returns a generation of a table with the kind that `snapshot` sees, or `None` if it sees no kind.
    pub fn kind_at(&self, table: &Table, snapshot: &Snapshot) -> Result<Option<Table>, Error> {
        let Process { core, io, .. } = self.process();
        ready(core.kind(io, snapshot, table))
    }

    /// See [`Replicator::plan_clearing`](crate::replication::Replicator::plan_clearing).
    pub fn plan_clearing(
        &self,
        reader: Reader<'_, impl Source>,
        old: &Table,
        clearing: Clearing,
    ) -> Result<Option<ClearingCommit>, Error> {
        let Process { core, io, .. } = self.process();
        ready(core.plan_clearing(io, reader, old, clearing))
    }

    /// The generation that `snapshot` sees for the table of this name.
    pub fn generation(&self, name: &str, snapshot: &Snapshot) -> Result<u64, Error> {
        let Process { core, io, .. } = self.process();
        ready(core.generation(io, snapshot, name))
    }
}
