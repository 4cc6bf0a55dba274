//! The reference model: a deliberately simple sequencer that tracks the durable state.
//!
//! It receives each group as it becomes durable, in log order, and validates each event. The checker compares the
//! server's replies and snapshots with it. In a cluster a group is durable once it is committed, and each leader's start
//! record begins a server run, so the model needs to know nothing of members.

mod feed;
mod restore;
mod stores;
mod tables;

use std::collections::BTreeMap;

use rustc_hash::FxHashMap;
use seriatim_core::event::{Begin, Event, IdBytes};
use seriatim_core::{
    ChangeId, ChangeSet, InvalidCause, Kind, SURVIVOR_TIMEOUT_MS_MIN, SequencerTime, SliceRecord, WritePointer,
};

pub(crate) use feed::FEED;
use restore::BACKUP_COMMITS_MAX;
pub(crate) use restore::Backup;
pub(crate) use stores::Maintenance;
pub(crate) use tables::Intent;

use crate::invariants;
use crate::log_reader::{Record, WrittenGroup};
use crate::logged::tables::{ALL_KEYS, DELETED};
use crate::store::{Key, Version, Write};
use crate::violation::{CheckResult, ensure, violation};

/// The durable state of a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum TxState {
    /// A client has received the pointer, but no durable event mentions it.
    Issued,
    Open,
    Refused,
    /// An atomic batch that is not fully applied.
    Recorded,
    Committed(u64),
    Aborted,
    Invalid(InvalidCause),
    /// Formerly invalid: truncated by its client, or pruned after every store had cleaned it.
    Truncated,
}

impl TxState {
    pub fn has_ended(self) -> bool {
        matches!(self, TxState::Committed(_) | TxState::Aborted | TxState::Invalid(_) | TxState::Truncated)
    }
}

/// The operations that clients have requested on a transaction. Only expiry and disconnects may affect it unrequested.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Requested {
    pub abort: bool,
    pub invalidate: bool,
    pub settle: bool,
    pub truncate: bool,
    /// Bit mask of the batch parts reported as applied.
    pub applied: u64,
}

/// The contents of a commit request.
#[derive(Clone, Debug)]
pub(crate) struct Submitted {
    pub changes: ChangeSet,
    pub writes: Vec<Write>,
    /// The highest commit number that any client had received before the request.
    pub acked_csn: u64,
}

/// The model's record of a transaction.
#[derive(Clone, Debug)]
pub(crate) struct TxRecord {
    pub tx_state: TxState,
    pub kind: Kind,
    pub deferred: bool,
    pub detached: bool,
    pub deadline: SequencerTime,
    /// Commit number of its snapshot.
    pub snapshot: u64,
    /// For an atomic batch, the last commit number when it was recorded.
    recorded_after: Option<u64>,
    /// For an atomic batch, the number of server starts before it was recorded.
    pub recorded_boots: Option<usize>,
    /// Pointers of its durable checkpoints.
    pub checkpoints: Vec<WritePointer>,
    pub requested: Requested,
    pub submitted: Option<Submitted>,
    /// Its session, or 0 until the client receives the begin reply.
    pub session: u64,
    /// Its label, once the client has received the begin reply.
    pub label: Option<&'static str>,
    /// Number of server starts before it began.
    pub boots: usize,
    /// The value of [`Reference::outcomes`] when it ended.
    pub outcomes_at_end: u64,
    /// Whether it was pruned, and so has an outcome. `None` if its client learned of it too late to tell.
    pub is_pruned: Option<bool>,
}

impl TxRecord {
    /// True if the transaction was ever recorded as an atomic batch.
    pub fn was_recorded(&self) -> bool {
        self.recorded_after.is_some()
    }

    fn new(tx_state: TxState, snapshot: u64, boots: usize) -> TxRecord {
        TxRecord {
            tx_state,
            kind: Kind::Short,
            deferred: false,
            detached: false,
            deadline: SequencerTime::NEVER,
            snapshot,
            recorded_after: None,
            recorded_boots: None,
            checkpoints: Vec::new(),
            requested: Requested::default(),
            submitted: None,
            session: 0,
            label: None,
            boots,
            outcomes_at_end: 0,
            is_pruned: Some(false),
        }
    }
}

/// A committed write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Committed {
    pub csn: u64,
    pub version: Version,
}

/// The state that follows from the durable log.
#[derive(Clone)]
pub(crate) struct Reference {
    pub transactions: BTreeMap<WritePointer, TxRecord>,
    /// Unfinished and recently ended transactions, in begin order. A wrong snapshot most likely concerns these.
    pub recent: Vec<WritePointer>,
    /// By commit number, from 1.
    pub commits: Vec<WritePointer>,
    /// The committed writes of each key, in commit order.
    pub history: Vec<Vec<Committed>>,
    last_writer: FxHashMap<ChangeId, u64>,
    /// Number of outcomes that the server may have had to store: commits, aborts and what was pruned.
    pub outcomes: u64,
    next_lsn: u64,
    greatest_named: u64,
    /// The first pointer of the current server run.
    run_first: u64,
    sequencer_ms: u64,
    commit_time_ms: u64,
    /// The transaction whose commit is being logged in slices, and its IDs so far.
    slices: (WritePointer, Vec<[u8; 8]>),
    /// The boot token of each server run.
    pub boots: Vec<u64>,
    pub maintenance: Maintenance,
    pub feed: feed::Feed,
    pub tables: tables::Tables,
    pub backup: Backup,
}

/// The effects of one group, for probes and further checks.
#[derive(Clone, Default, Debug)]
pub(crate) struct GroupEffects {
    pub sliced_commits: u64,
    pub expired: u64,
    pub disconnected_invalid: u64,
    pub disconnected_aborted: u64,
    pub rolled_back_invalid: u64,
    pub unaccounted: u64,
    pub survivors: u64,
    pub survivors_expired: u64,
    pub committed_after_restart: Vec<WritePointer>,
    pub truncated: u64,
    pub truncated_before: u64,
    pub pruned: u64,
    pub forgotten_unaccounted: u64,
    pub stores_removed: u64,
    pub is_reset: bool,
    /// Pointers that snapshots no longer exclude.
    pub forgotten: Vec<WritePointer>,
    /// Transactions ended because of a disconnect.
    pub orphans: Vec<WritePointer>,
}

impl Reference {
    pub fn new() -> Reference {
        Reference {
            transactions: BTreeMap::new(),
            recent: Vec::new(),
            commits: Vec::new(),
            history: vec![Vec::new(); ALL_KEYS.end],
            last_writer: FxHashMap::default(),
            outcomes: 0,
            next_lsn: 1,
            greatest_named: 0,
            run_first: 0,
            sequencer_ms: 0,
            commit_time_ms: 0,
            slices: Default::default(),
            boots: Vec::new(),
            maintenance: Maintenance::default(),
            feed: feed::Feed::default(),
            tables: tables::Tables::default(),
            backup: Backup::None,
        }
    }

    /// Number of the last durable commit.
    pub fn csn(&self) -> u64 {
        self.commits.len() as u64
    }

    /// The LSN of the next record.
    pub fn next_lsn(&self) -> u64 {
        self.next_lsn
    }

    pub fn tx_state(&self, tx: WritePointer) -> Option<TxState> {
        self.transactions.get(&tx).map(|known| known.tx_state)
    }

    /// Transactions that have not ended durably, including those whose begin is not logged.
    pub fn unended(&self) -> impl Iterator<Item = WritePointer> + '_ {
        self.transactions.iter().filter(|(_, known)| !known.tx_state.has_ended()).map(|(tx, _)| *tx)
    }

    pub fn transaction_mut(&mut self, tx: WritePointer) -> Option<&mut TxRecord> {
        self.transactions.get_mut(&tx)
    }

    /// Records that a client has received this pointer, with a snapshot up to commit `snapshot`.
    pub fn record_issued(
        &mut self,
        tx: WritePointer,
        snapshot: u64,
        session: u64,
        label: Option<&'static str>,
    ) -> CheckResult {
        if let Some(known) = self.transactions.get_mut(&tx) {
            (known.session, known.label) = (session, label);
            return ensure(known.snapshot == snapshot, invariants::TABLE, || {
                format!("{tx} was begun on snapshot {snapshot}, but the log says {}", known.snapshot)
            });
        }
        // The reply may arrive after a restart, which has marked the pointer as unaccounted.
        let is_lost = tx.0 < self.run_first;
        let known = TxRecord { session, label, ..TxRecord::new(TxState::Issued, snapshot, self.boots.len()) };
        let known = match is_lost {
            false => known,
            // The unaccounted range may already be pruned.
            true if tx.0 < self.maintenance.forgotten_below => {
                TxRecord { tx_state: TxState::Truncated, is_pruned: None, ..known }
            }
            true => TxRecord { tx_state: TxState::Invalid(InvalidCause::Unaccounted), kind: Kind::Long, ..known },
        };
        self.insert(tx, known);
        Ok(())
    }

    fn insert(&mut self, tx: WritePointer, known: TxRecord) {
        self.transactions.insert(tx, known);
        self.recent.push(tx);
    }

    /// The version of a key that a snapshot up to commit `csn` must return.
    pub fn expected(&self, key: Key, csn: u64, by_pointer: bool) -> Option<Version> {
        let written = &self.history[key];
        let visible = &written[..written.partition_point(|write| write.csn <= csn)];
        let last = if by_pointer { visible.iter().max_by_key(|w| w.version.pointer) } else { visible.last() };
        last.map(|write| write.version)
    }

    /// The value of a counter up to commit `csn`: its newest plain write, and the adds that committed after it.
    pub fn sum(&self, plain: Key, csn: u64) -> i64 {
        self.counter(plain, csn).unwrap_or(0)
    }

    /// The same, or `None` if the counter was never written, or was deleted and has got no add since.
    pub fn counter(&self, plain: Key, csn: u64) -> Option<i64> {
        let held = |key: Key| self.history[key].iter().filter(move |write| write.csn <= csn);
        let base = held(plain).next_back();
        let adds = held(plain + 1).filter(|add| base.is_none_or(|base| add.csn > base.csn));
        let values = adds.chain(base).map(|write| write.version.value);
        values.filter(|value| *value != DELETED).reduce(|sum, value| sum + value)
    }

    /// Validates and applies a durable group.
    pub fn group(&mut self, group: &WrittenGroup<'_>) -> Result<GroupEffects, crate::violation::Violation> {
        let mut effects = GroupEffects::default();
        ensure(group.first_lsn == self.next_lsn, invariants::DURABLE, || {
            format!(
                "the log continues with record {}, but the last durable record is {}",
                group.first_lsn,
                self.next_lsn - 1
            )
        })?;
        ensure(group.first_csn == self.csn() + 1, invariants::NUMBERS, || {
            format!("a group starts with commit {}, after {}", group.first_csn, self.csn())
        })?;
        let mut records = 0;
        for record in group.decode() {
            records += 1;
            let before = self.csn();
            let is_commit = matches!(record, Some(Record::Event(Event::Commit { .. }) | Record::Sliced(_)));
            ensure(is_commit || !self.feed.awaits_commits(), invariants::FEED, || {
                "entries lack their commits".to_owned()
            })?;
            match record {
                Some(Record::Event(event)) => self.event(&event, group.sequencer_ms, &mut effects)?,
                Some(Record::Sliced(record)) => self.sliced(record, &mut effects)?,
                Some(Record::Feed(feed, record)) => self.feed_record(feed, &record, group.commit_time_ms)?,
                None => violation(invariants::DURABLE, format!("record {} is not valid", self.next_lsn + records - 1))?,
            }
            let is_due = |csn| self.csn() >= csn + if self.feed.awaits_commits() { 0 } else { BACKUP_COMMITS_MAX };
            if matches!(self.backup, Backup::After(csn) if self.csn() > before && is_due(csn)) {
                self.backup = Backup::None;
                self.backup = Backup::Made(Box::new(self.clone()));
            }
        }
        ensure(!self.feed.awaits_commits(), invariants::FEED, || {
            "a group ends before the commits of its entries".to_owned()
        })?;
        self.next_lsn += records;
        ensure(records == u64::from(group.records), invariants::DURABLE, || {
            format!("{records} records instead of {}", group.records)
        })?;
        ensure(group.commits == self.csn(), invariants::NUMBERS, || {
            format!("a group ends with commit {}, not {}", self.csn(), group.commits)
        })?;
        ensure(group.sequencer_ms >= self.sequencer_ms, invariants::POINTERS, || {
            format!("sequencer time goes back from {} to {}", self.sequencer_ms, group.sequencer_ms)
        })?;
        ensure(group.commit_time_ms >= self.commit_time_ms, invariants::TIMES, || {
            format!("commit time {} follows {}", group.commit_time_ms, self.commit_time_ms)
        })?;
        (self.sequencer_ms, self.commit_time_ms) = (group.sequencer_ms, group.commit_time_ms);
        self.forget_old();
        Ok(effects)
    }

    /// Trims `recent`.
    fn forget_old(&mut self) {
        const KEPT: u64 = 24;
        let (transactions, ended) = (&self.transactions, self.outcomes);
        if self.recent.len() > 4 * KEPT as usize {
            self.recent.retain(|tx| match transactions[tx].tx_state {
                TxState::Committed(_) | TxState::Aborted | TxState::Truncated => {
                    transactions[tx].outcomes_at_end + KEPT > ended
                }
                TxState::Issued | TxState::Open | TxState::Refused | TxState::Recorded | TxState::Invalid(_) => true,
            });
        }
    }

    fn event(&mut self, event: &Event<IdBytes<'_>>, group_ms: u64, effects: &mut GroupEffects) -> CheckResult {
        match event {
            Event::Begin(begin) => self.begin(begin),
            Event::Commit { tx, stored } => {
                if self.transactions.get(tx).is_some_and(|known| known.boots != self.boots.len()) {
                    effects.committed_after_restart.push(*tx);
                }
                self.commit(*tx, stored)
            }
            Event::Refused { tx } => {
                let known = self.open(*tx, "refused")?;
                known.tx_state = TxState::Refused;
                Ok(())
            }
            Event::Aborted { tx } => self.abort(*tx, effects),
            Event::Invalidated { tx, cause } => self.invalidate(*tx, *cause, group_ms, effects),
            Event::Finished { first, count } => self.name(*first, *count),
            Event::Start { boot, first, time } => self.start(*boot, *first, *time, effects),
            Event::Checkpoint { tx, pointer } => {
                self.name(*pointer, 1)?;
                if *pointer < self.maintenance.floor {
                    return Ok(());
                }
                self.open(*tx, "given a checkpoint")?.checkpoints.push(*pointer);
                Ok(())
            }
            Event::Truncate { tx } => {
                effects.truncated += 1;
                self.truncate(*tx, effects)
            }
            Event::Window { .. } | Event::Tick { .. } | Event::Stop { .. } => Ok(()),
            Event::TruncateBefore { .. }
            | Event::StoreRegistered { .. }
            | Event::StoreCleaned { .. }
            | Event::StoreRemoved { .. } => self.maintenance_event(event, effects),
            Event::BatchRecorded { tx, version, batch } => self.record(*tx, *version, &batch.changes),
            Event::BatchApplied { tx, parts } => {
                let known = self.transactions.get(tx);
                let was_reported = known
                    .is_some_and(|known| known.tx_state == TxState::Recorded && parts & !known.requested.applied == 0);
                ensure(was_reported, invariants::TABLE, || {
                    format!("parts {parts:#b} of {tx} are applied without an applier's report")
                })
            }
            Event::BatchAside { .. } => Ok(()),
            Event::Reset { floor } => self.reset(*floor, effects),
        }
    }

    /// Joins the slices of a commit. A first slice replaces those of a commit that was cut short.
    fn sliced(&mut self, record: SliceRecord<'_>, effects: &mut GroupEffects) -> CheckResult {
        let (SliceRecord::Slice { tx, offset: before, .. } | SliceRecord::Commit { tx, len: before }) = record;
        if before == 0 {
            self.slices = (tx, Vec::new());
        }
        ensure((self.slices.0, self.slices.1.len() as u64) == (tx, before), invariants::DURABLE, || {
            format!("the slices with the first {before} IDs of {tx} are missing")
        })?;
        if let SliceRecord::Slice { ids, .. } = record {
            self.slices.1.extend_from_slice(ids);
            return Ok(());
        }
        effects.sliced_commits += 1;
        let (_, ids) = std::mem::take(&mut self.slices);
        self.event(&Event::Commit { tx, stored: IdBytes::new(&ids) }, self.sequencer_ms, effects)
    }

    /// Records the first appearance of pointers in the log. They must be above all earlier ones.
    fn name(&mut self, first: WritePointer, count: u64) -> CheckResult {
        ensure(first.0 > self.greatest_named, invariants::POINTERS, || {
            format!("{first} is logged after {}", self.greatest_named)
        })?;
        self.greatest_named = first.0 + count - 1;
        Ok(())
    }

    fn begin(&mut self, begin: &Begin) -> CheckResult {
        self.name(begin.first, u64::from(begin.count))?;
        let snapshot = begin.snapshot.0;
        ensure(snapshot <= self.csn(), invariants::DURABLE, || {
            format!("{} began on commit {snapshot}, but only {} are durable", begin.first, self.csn())
        })?;
        for tx in (begin.first.0..begin.first.0 + u64::from(begin.count)).map(WritePointer) {
            if let Some(known) = self.transactions.get(&tx) {
                let is_dropped = known.tx_state == TxState::Truncated && tx < self.maintenance.floor;
                ensure(known.tx_state == TxState::Issued || is_dropped, invariants::POINTERS, || {
                    format!("{tx} begins a second time, after {:?}", known.tx_state)
                })?;
                ensure(known.snapshot == snapshot, invariants::TABLE, || {
                    format!("{tx} was answered with snapshot {}, but the log says {snapshot}", known.snapshot)
                })?;
            } else {
                self.insert(tx, TxRecord::new(TxState::Open, snapshot, self.boots.len()));
            }
            let is_dropped = tx < self.maintenance.floor;
            let known = self.transactions.get_mut(&tx).expect("the transaction was just inserted");
            known.tx_state = if is_dropped { TxState::Truncated } else { TxState::Open };
            (known.kind, known.deadline) = (begin.kind, begin.deadline);
            (known.deferred, known.detached) = (begin.deferred, begin.detached);
        }
        Ok(())
    }

    /// Returns the transaction, or a violation if it is not open. `what` describes the event.
    fn open(&mut self, tx: WritePointer, what: &str) -> Result<&mut TxRecord, crate::violation::Violation> {
        let tx_state = self.tx_state(tx);
        let Some(known) = self.transactions.get_mut(&tx).filter(|known| known.tx_state == TxState::Open) else {
            violation(invariants::OUTCOME, format!("{tx} is {what} from state {tx_state:?}"))?;
            unreachable!("`violation` returns an error");
        };
        Ok(known)
    }

    fn end(&mut self, tx: WritePointer, tx_state: TxState) {
        if matches!(tx_state, TxState::Committed(_) | TxState::Aborted) {
            self.outcomes += 1;
        }
        let outcomes = self.outcomes;
        if let Some(known) = self.transactions.get_mut(&tx) {
            known.tx_state = tx_state;
            known.outcomes_at_end = outcomes;
        }
    }

    /// Records an atomic batch. It will commit, and until then no other transaction may write its write set or, if it
    /// is serializable, its read set.
    fn record(&mut self, tx: WritePointer, version: WritePointer, changes: &ChangeSet) -> CheckResult {
        let (csn, boots) = (self.csn(), self.boots.len());
        let known = self.open(tx, "recorded")?;
        (known.tx_state, known.recorded_after, known.recorded_boots) = (TxState::Recorded, Some(csn), Some(boots));
        let (snapshot, submitted) = (known.snapshot, known.submitted.clone());
        let is_asked = version == tx && submitted.is_some_and(|submitted| submitted.changes == *changes);
        ensure(is_asked, invariants::OUTCOME, || {
            format!("{tx} is recorded under {version}, with other changes than requested")
        })?;
        self.check_first_committer(tx, changes, snapshot)
    }

    /// First committer wins: no commit after `since` may have written a change ID that this transaction writes or
    /// reads.
    fn check_first_committer(&self, tx: WritePointer, changes: &ChangeSet, since: u64) -> CheckResult {
        let ChangeSet { writes, reads, .. } = changes;
        for (id, what) in writes.iter().map(|id| (id, "wrote")).chain(reads.iter().map(|id| (id, "read"))) {
            let last = self.last_writer.get(id).copied().unwrap_or(0);
            ensure(last <= since, invariants::FIRST_COMMITTER, || {
                let winner = self.commits[last as usize - 1];
                format!(
                    "{tx}, checked up to commit {since}, committed; it {what} {id:?}, as {winner} did, commit {last}"
                )
            })?;
        }
        Ok(())
    }

    fn commit(&mut self, tx: WritePointer, stored: &IdBytes<'_>) -> CheckResult {
        let csn = self.csn() + 1;
        let known = match self.transactions.get(&tx).filter(|known| known.tx_state == TxState::Recorded) {
            Some(known) => {
                ensure(known.requested.applied & 0b11 == 0b11, invariants::OUTCOME, || {
                    format!("{tx} committed, but only parts {:#b} are applied", known.requested.applied)
                })?;
                known
            }
            None => self.open(tx, "committed")?,
        };
        let since = known.recorded_after.unwrap_or(known.snapshot);
        let checkpoints = known.checkpoints.clone();
        let Some(submitted) = known.submitted.clone() else {
            return violation(invariants::OUTCOME, format!("{tx} committed without a request"));
        };
        ensure(csn > submitted.acked_csn, invariants::FIRST_COMMITTER, || {
            format!("{tx} committed as {csn}, but commit {} was acknowledged before its request", submitted.acked_csn)
        })?;
        let ChangeSet { writes, marks, .. } = &submitted.changes;
        let asked: Vec<ChangeId> = writes.iter().chain(marks).copied().collect();
        ensure(stored.iter().eq(asked.iter().copied()), invariants::OUTCOME, || {
            format!("{tx} committed {:?}, but requested {asked:?}", stored.iter().collect::<Vec<_>>())
        })?;
        self.check_first_committer(tx, &submitted.changes, since)?;
        self.commit_intent(tx, &submitted.writes, since)?;
        for write in &submitted.writes {
            let pointer = write.version.pointer;
            ensure(pointer == tx || checkpoints.contains(&pointer), invariants::TABLE, || {
                format!("{tx} committed without its pointer {pointer}: a part of it would never be seen")
            })?;
            self.history[write.key].push(Committed { csn, version: write.version });
        }
        for id in asked {
            self.last_writer.insert(id, csn);
        }
        self.commits.push(tx);
        self.end(tx, TxState::Committed(csn));
        self.commit_entry(tx)
    }

    fn abort(&mut self, tx: WritePointer, effects: &mut GroupEffects) -> CheckResult {
        let Some(known) = self.transactions.get(&tx) else {
            return violation(invariants::OUTCOME, format!("{tx} is aborted, but never began"));
        };
        let may = match known.tx_state {
            TxState::Open | TxState::Refused => known.kind == Kind::Short,
            TxState::Invalid(_) => {
                effects.rolled_back_invalid += 1;
                known.kind == Kind::Short
            }
            // Two requests raced; the second has no effect.
            TxState::Aborted | TxState::Committed(_) | TxState::Truncated => return Ok(()),
            TxState::Issued | TxState::Recorded => false,
        };
        ensure(may, invariants::OUTCOME, || format!("{tx} is aborted from state {:?}", known.tx_state))?;
        ensure(known.requested.abort || known.deferred, invariants::ROLLED_BACK, || {
            format!("{tx} counts as rolled back without an abort from its client")
        })?;
        if !known.requested.abort {
            effects.disconnected_aborted += 1;
            effects.orphans.push(tx);
        }
        self.end(tx, TxState::Aborted);
        Ok(())
    }

    fn invalidate(
        &mut self,
        tx: WritePointer,
        cause: InvalidCause,
        group_ms: u64,
        effects: &mut GroupEffects,
    ) -> CheckResult {
        let Some(known) = self.transactions.get(&tx) else {
            return violation(invariants::OUTCOME, format!("{tx} becomes invalid, but never began"));
        };
        ensure(matches!(known.tx_state, TxState::Open | TxState::Refused), invariants::OUTCOME, || {
            format!("{tx} becomes invalid from state {:?}", known.tx_state)
        })?;
        let (may, why) = match cause {
            InvalidCause::Asked => (known.requested.invalidate, "no invalidate was requested"),
            InvalidCause::Settled => (known.requested.settle, "no settle was requested"),
            InvalidCause::LongAborted => {
                (known.requested.abort && known.kind == Kind::Long, "no abort was requested, or it is SHORT")
            }
            InvalidCause::Expired => {
                effects.expired += 1;
                effects.survivors_expired += u64::from(known.boots != self.boots.len());
                (known.deadline.0 <= group_ms, "its deadline has not passed")
            }
            InvalidCause::Disconnected => {
                effects.disconnected_invalid += 1;
                effects.orphans.push(tx);
                (known.kind == Kind::Short && !known.detached && !known.deferred, "it may outlive its client")
            }
            InvalidCause::Unaccounted => (false, "it is accounted for"),
        };
        ensure(may, invariants::OUTCOME, || {
            format!("{tx} becomes invalid, {cause:?}: {why}; deadline {:?}, time {group_ms}", known.deadline)
        })?;
        self.end(tx, TxState::Invalid(cause));
        Ok(())
    }

    fn truncate(&mut self, tx: WritePointer, effects: &mut GroupEffects) -> CheckResult {
        let Some(known) = self.transactions.get(&tx) else { return Ok(()) };
        ensure(known.requested.truncate, invariants::ROLLED_BACK, || format!("{tx} was truncated without a request"))?;
        // An unaccounted range covers many clients, so one client cannot truncate it.
        if matches!(known.tx_state, TxState::Invalid(cause) if cause != InvalidCause::Unaccounted) {
            effects.forgotten.extend(known.checkpoints.iter().chain([&tx]));
            self.end(tx, TxState::Truncated);
        }
        Ok(())
    }

    fn start(
        &mut self,
        boot: u64,
        first: WritePointer,
        time: SequencerTime,
        effects: &mut GroupEffects,
    ) -> CheckResult {
        ensure(!self.boots.contains(&boot), invariants::POINTERS, || {
            format!("two server runs have boot token {boot:#x}")
        })?;
        self.boots.push(boot);
        self.run_first = first.0;
        self.maintenance.starts.push(first);
        ensure(first.0 > self.greatest_named, invariants::POINTERS, || {
            format!("a server run starts at {first}, but {} was handed out", self.greatest_named)
        })?;
        let earliest = time.plus_ms(SURVIVOR_TIMEOUT_MS_MIN);
        for (tx, known) in &mut self.transactions {
            match known.tx_state {
                TxState::Issued => {
                    ensure(*tx < first, invariants::POINTERS, || {
                        format!("a server run starts at {first}, but a client has {tx}")
                    })?;
                    effects.unaccounted += 1;
                    known.tx_state = TxState::Invalid(InvalidCause::Unaccounted);
                    known.kind = Kind::Long;
                }
                TxState::Open | TxState::Refused => {
                    effects.survivors += 1;
                    known.deadline = known.deadline.max(earliest);
                }
                _ => {}
            }
        }
        Ok(())
    }
}
