//! The commit of a logged database, and the kinds of its tables.
//!
//! The commit carries the writes, and no store has any of them before it is durable. So a refusal leaves nothing to roll back, and
//! a commit in doubt is settled as any other.
//!
//! A table's kind is a reserved row, which the first transaction that writes to the table writes too.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use seriatim_core::feed::{FeedError, FeedWrites};
use seriatim_core::{BeginOptions, ChangeId, ChangeSet, CommitNumber, Snapshot};

use super::io::marker_id;
use super::{Driver, Process};
use crate::counter::rows::{self, Kind, beside, key_row};
use crate::error::Error;
use crate::identity::Mismatch;
use crate::identity::shards::kinds::KindStore;
use crate::logged;
use crate::read::row::{Table, split};
use crate::read::{Buffer, Reader, Source, ready};
use crate::sequencer::registry::Registry;
use crate::sequencer::{CommitFailure, WritesFailure};
use crate::store::{DynStore, PageLimits};
use crate::tx::finish::{End, Open, changes_of, conclude};
use crate::tx::retry::RetryPolicy;
use crate::tx::touched::{Reads, Touched};

/// The bits of a kind's fingerprint by which two kinds of one table are told apart.
const KIND_BITS: u8 = 32;
/// The length of a row that every kind of store can hold.
const ROW_BYTES_ANYWHERE: usize = 2_600;

/// A commit that is ready to be sent.
struct Prepared {
    changes: ChangeSet,
    entry: Vec<u8>,
    /// These two name the key of a conflict.
    writes: Buffer,
    reads: Reads,
}

/// The sequencer's answer to a commit, unless the feed has refused it.
fn answer_of(outcome: Result<CommitNumber, WritesFailure>) -> Result<Result<CommitNumber, CommitFailure>, Error> {
    match outcome {
        Ok(csn) => Ok(Ok(csn)),
        Err(WritesFailure::Commit(failure)) => Ok(Err(failure)),
        Err(WritesFailure::Feed(refusal)) => Err(refusal.into()),
    }
}

impl Driver {
    pub fn commit(
        &self,
        open: Open<'_>,
        snapshot: &Snapshot,
        touched: Touched,
        policy: &RetryPolicy,
    ) -> Result<End, Error> {
        let new_kinds = self.new_kinds(&touched, snapshot)?;
        self.send(open, snapshot, touched, &new_kinds, policy)
    }

    /// Commits small transactions in one round trip. So that none delays the others, it settles none, and does not wait for a full tail.
    pub fn commit_all(
        &self,
        registry: Registry<'_>,
        all: Vec<(Open<'_>, Arc<Snapshot>, Touched)>,
    ) -> Vec<Result<End, Error>> {
        let (Process { core, io, .. }, feed) = (self.process(), self.feed());
        let prepared = Vec::from_iter(all.into_iter().map(|(mut open, snapshot, touched)| {
            // A refusal passes a queue on, so the abort after it is not urgent.
            open.may_linger = true;
            let new_kinds = self.new_kinds(&touched, &snapshot)?;
            let prepared = self.prepare(touched, &new_kinds)?;
            open.check_deadline().map(|()| (open, snapshot, prepared))
        }));
        let commits = prepared
            .iter()
            .flatten()
            .map(|(open, _, it)| (open.tx(), &it.changes, FeedWrites { feed, staged: 0, bytes: &it.entry }));
        let under_way = io.own_commits.enter();
        let mut outcomes = registry.0.commit_all(&commits.collect::<Vec<_>>()).into_iter();
        let ends = Vec::from_iter(prepared.into_iter().map(|prepared| {
            let (open, snapshot, Prepared { changes, entry, writes, reads }) = prepared?;
            let (tx, mut outcome) = (open.tx(), outcomes.next().expect("an outcome for each commit"));
            if let Err(WritesFailure::Feed(FeedError::OverLimit { .. })) = outcome {
                // Small log segments need smaller pieces.
                outcome = registry.0.commit_to_feed(tx, &changes, feed, &entry);
            }
            let end = match answer_of(outcome)? {
                Err(CommitFailure::Unknown(cause)) => return Err(Error::Unknown { tx, source: Some(cause) }),
                answer => conclude(open, answer, &writes, &reads, &RetryPolicy::default(), drop)?,
            };
            end.csn.inspect(|csn| core.note_commit(&snapshot, tx, *csn, &entry));
            Ok(end)
        }));
        drop(under_way);
        self.keep_up();
        ends
    }

    /// Does a committer's share of applying, and wakes the threads. A commit stands, whatever the stores do.
    pub fn keep_up(&self) {
        let Process { core, io, applier, .. } = self.process();
        // A thread that began before this would take the backlog, and might end with it.
        ready(core.relieve(io)).unwrap_or_else(|error| io.report(None, &error));
        applier.note_commit(core, io);
    }

    /// The written tables that have no stored kind yet.
    fn new_kinds(&self, touched: &Touched, snapshot: &Snapshot) -> Result<Vec<Table>, Error> {
        let mut new_kinds = Vec::new();
        for table in &touched.tables {
            if !self.check_kind(table, snapshot)? {
                new_kinds.push(table.clone());
            }
        }
        new_kinds.sort_by(|one, other| one.name().cmp(other.name()));
        if let Some([stored, used]) = new_kinds.array_windows().find(|[one, other]| one.name() == other.name()) {
            return Err(Mismatch::TableKind { stored: stored.clone(), used: used.clone() }.into());
        }
        Ok(new_kinds)
    }

    fn prepare(&self, touched: Touched, new_kinds: &[Table]) -> Result<Prepared, Error> {
        // A blind write reads no store, and would go on into a tail that cannot be applied.
        self.process().io.failures.resolve(|| self.check(|problem| problem.mismatch().is_some()))?;
        let Touched { mut writes, marks, reads, tables, messages } = touched;
        let mut changes = changes_of(&writes, marks, &reads)?;
        self.check_rows(&writes, &mut changes)?;
        for table in new_kinds {
            declare_kind(table, &mut changes);
            writes.extend([logged::kind_write(table)]);
        }
        Ok(Prepared { entry: logged::encode(&writes, &tables, &messages), changes, writes, reads })
    }

    fn send(
        &self,
        open: Open<'_>,
        snapshot: &Snapshot,
        touched: Touched,
        new_kinds: &[Table],
        policy: &RetryPolicy,
    ) -> Result<End, Error> {
        let (Process { core, io, applier, .. }, tx) = (self.process(), open.tx());
        let Prepared { changes, entry, writes, reads } = self.prepare(touched, new_kinds)?;
        let send = |changes| {
            open.check_deadline()?;
            answer_of(open.coordinator().commit_with_writes(tx, changes, self.feed(), &entry))
        };
        let under_way = io.own_commits.enter();
        let answer = match send(changes.clone()) {
            Err(full @ Error::Feed(FeedError::TailFull { .. })) => {
                // The refusal names the store that is left behind. The threads go on asking that store.
                drop(ready(core.shorten_tail(&io.waiting_at_most(open.time_left() / 2))));
                applier.note_commit(core, io);
                if open.check_deadline().is_ok() { send(changes) } else { Err(full) }
            }
            Err(Error::Feed(FeedError::UnknownFeed(feed))) => {
                return Err(self.verify().err().unwrap_or(FeedError::UnknownFeed(feed).into()));
            }
            answer => answer,
        };
        let end = conclude(open, answer?, &writes, &reads, policy, drop)?;
        end.csn.inspect(|csn| core.note_commit(snapshot, tx, *csn, &entry));
        drop((under_way, writes, entry));
        self.keep_up();
        Ok(end)
    }

    /// Fails if a store cannot hold one of these rows.
    pub(super) fn check_rows(&self, writes: &Buffer, changes: &mut ChangeSet) -> Result<(), Error> {
        let longest = writes.keys().filter(|row| row.len() > ROW_BYTES_ANYWHERE).max_by_key(|row| row.len());
        longest.map_or(Ok(()), |row| self.check_long_row(row, changes))
    }

    /// Checks a row against the stores of the current map: one that cannot hold it would never get past its entry. A store that
    /// joins later gets no partition before a marker, with which this transaction then conflicts, or before which it has committed.
    #[cold]
    fn check_long_row(&self, row: &[u8], changes: &mut ChangeSet) -> Result<(), Error> {
        let Process { core, io, .. } = self.process();
        ready(core.learn_map(io))?;
        for store in core.members() {
            if let Some(excess @ 1..) = row.len().checked_sub(io.store(store)?.row_bytes_max()) {
                let (table, key) = split(key_row(row).as_deref().unwrap_or(row))?;
                return Err(Error::KeyTooLong { table, len: key.len(), max: key.len().saturating_sub(excess) });
            }
        }
        changes.reads.push(marker_id());
        Ok(())
    }

    /// Checks the kind of a table that is used at `snapshot`. Returns false if none is stored yet.
    pub fn check_kind(&self, table: &Table, snapshot: &Snapshot) -> Result<bool, Error> {
        self.kinds.check(table, snapshot, self.second.load(Ordering::Relaxed), || self.stored_kind(table))
    }
}

impl KindStore for Driver {
    fn stored_kind(&self, table: &Table) -> Result<Option<Table>, Error> {
        let Process { core, io, .. } = self.process();
        ready(core.kind(io, &*self.sequencer().snapshot().map_err(Error::Transport)?, table))
    }

    fn replace_kind(&self, table: &Table) -> Result<(), Error> {
        let (policy, mut failures) = (RetryPolicy::default(), 0);
        loop {
            let (open, snapshot) =
                Open::begin(self.sequencer(), BeginOptions { deferred: true, ..Default::default() })?;
            failures += 1;
            match self.send(open, &snapshot, Touched::default(), std::slice::from_ref(table), &policy) {
                Err(error) if error.is_retryable() && failures < policy.attempts_max => {
                    std::thread::sleep(error.retry_after().unwrap_or(policy.pause_first));
                }
                sent => return sent.map(drop),
            }
        }
    }

    /// An add stays for a while after its fold, and is then no longer above the plain version.
    fn has_unfolded_adds(&self, table: &Table) -> Result<bool, Error> {
        let (snapshot, (start, end)) = (self.sequencer().snapshot().map_err(Error::Transport)?, table.rows(&..)?);
        let (reader, top) = (Reader { source: self.view(&snapshot), snapshot: &snapshot }, snapshot.read_pointer);
        let mut next = Some(beside(&start));
        while let Some(start) = next {
            let page = ready(reader.source.scan(&start, &beside(&end), top, PageLimits::default()))?;
            for add in page.rows.iter().filter(|found| rows::kind(&found.row) == Kind::Add) {
                let Some((counter, add)) = key_row(&add.row).zip(add.versions.newest.first()) else { continue };
                let plain = ready(reader.newest_version(&counter, top))?;
                if snapshot.is_visible(add.pointer) && plain.is_none_or(|plain| plain.pointer < add.pointer) {
                    return Ok(true);
                }
            }
            next = page.next;
        }
        Ok(false)
    }
}

/// Makes a transaction conflict with those that store another kind for the table, but not with those that store the same: the first
/// writers of a table often run at once. It marks each bit of its kind, and reads the opposite one.
fn declare_kind(table: &Table, changes: &mut ChangeSet) {
    let id = |bit: u8, value: u64| ChangeId::of(&[b"\xffkind", &[bit, value as u8 & 1][..], table.prefix()].concat());
    for bit in 0..KIND_BITS {
        changes.marks.push(id(bit, table.fingerprint() >> bit));
        changes.reads.push(id(bit, !table.fingerprint() >> bit));
    }
}
