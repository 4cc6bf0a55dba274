//! Checks scans, range deletes, clears and expiry, and reduces them to reads and writes of single keys.
//!
//! A row does not say which keys a range delete or a clear has removed. That follows from the commits before it, so this
//! check replays the history in the order of commit numbers. At each snapshot, the replay compares the scans of that
//! snapshot's transactions with the keys that exist. The result is a *reduced* history, on which the other checks run:
//!
//! - A range delete or a clear has become a deletion of each key that it removed.
//! - A read that found a value expired has become a read of that value's version, so that it has the right dependencies.
//!   A store's own deletion of an expired value changes no read, and so needs no row.
//! - A read that found nothing is left out if its key was in doubt (see `ranges/state.rs`).
//!
//! The entries of a scan are ordinary reads from the start. So the other checks find the entries that a scan must not have.
//!
//! | file | job |
//! |---|---|
//! | `ranges.rs` | the replay |
//! | `ranges/order.rs` | sorts the keys, and checks the order of each scan's entries |
//! | `ranges/state.rs` | the keys that exist at one point of the replay |
//! | `ranges/expiry.rs` | reads after a deadline, and the transactions that depend on an expiry |
//! | `ranges/phantoms.rs` | the anti-dependencies of scanned ranges and of expiries, for the search for cycles |
//! | `ranges/conflicts.rs` | the separate check that transactions lose exactly to real conflicts |

mod conflicts;
mod expiry;
mod order;
mod phantoms;
mod state;

use std::ops::Range;

use rustc_hash::FxHashSet;

pub use self::conflicts::Conflicts;
use self::expiry::ExpiredReads;
use self::order::KeyOrder;
use self::state::{State, Version};
use crate::anomaly::Kind;
use crate::findings::{Findings, member};
use crate::graph::Edge;
use crate::history::{Access, History, Reduction, Scanned, Write};
use crate::row::Outcome;
use crate::versions::Versions;

/// The result of the replay.
pub struct Reduced {
    pub history: History,
    order: KeyOrder,
    expired_reads: ExpiredReads,
}

impl Reduced {
    /// The edges of the dependency graph that no single key's versions show, each with its source.
    pub fn anti_dependencies(&self, versions: &Versions) -> Vec<(u32, Edge)> {
        phantoms::edges(&self.history, &self.order, &self.expired_reads, versions)
    }
}

/// Reports the anomalies of ranges and deadlines, and reduces the history.
pub fn check(history: &History, findings: &mut Findings<'_>) -> Reduced {
    let order = KeyOrder::new(history);
    order::check_entries(history, &order, findings);
    expiry::check_deadlines(history, findings);
    let mut replay = Replay {
        history,
        order: &order,
        findings,
        state: State::new(&order),
        reduction: Reduction { reads: history.reads().iter().copied().map(Some).collect(), ..Reduction::default() },
        clears: Vec::new(),
        expired_reads: ExpiredReads::default(),
    };
    for event in events(history) {
        replay.state.forget_expired_before(event.oldest_time);
        match event.step {
            Step::Commit => replay.commit(event.tx, event.csn),
            Step::Snapshot => replay.snapshot(event.tx),
        }
    }
    let Replay { reduction, expired_reads, .. } = replay;
    Reduced { history: history.reduced(reduction), order, expired_reads }
}

/// What a transaction does at a commit number. A snapshot follows the commit that has the same number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Commit,
    Snapshot,
}

struct Event {
    csn: u64,
    step: Step,
    tx: u32,
    /// The earliest time, for expiry, of this event and of all later events.
    oldest_time: u64,
}

/// The snapshots and the commits of all transactions, in order. A snapshot without a number comes first.
fn events(history: &History) -> Vec<Event> {
    let mut events = Vec::new();
    for (tx, transaction) in history.transactions() {
        let oldest_time = transaction.time().unwrap_or(u64::MAX);
        events.push(Event { csn: transaction.snapshot.csn.unwrap_or(0), step: Step::Snapshot, tx, oldest_time });
        if let Some(csn) = transaction.csn {
            events.push(Event { csn, step: Step::Commit, tx, oldest_time });
        }
    }
    events.sort_by_key(|event| (event.csn, event.step));
    let mut oldest_time = u64::MAX;
    for event in events.iter_mut().rev() {
        oldest_time = oldest_time.min(event.oldest_time);
        event.oldest_time = oldest_time;
    }
    events
}

/// A clear that the replay has passed.
struct Cleared {
    csn: u64,
    by: u32,
    ranks: Range<u32>,
}

struct Replay<'a, 'f> {
    history: &'a History,
    order: &'a KeyOrder,
    findings: &'a mut Findings<'f>,
    state: State<'a>,
    reduction: Reduction,
    /// In commit order.
    clears: Vec<Cleared>,
    expired_reads: ExpiredReads,
}

impl Replay<'_, '_> {
    /// Compares the reads of a transaction with the state, which is the transaction's snapshot.
    fn snapshot(&mut self, tx: u32) {
        let history = self.history;
        for at in history.read_range(tx).filter(|at| history.reads()[*at].writer.is_none()) {
            self.reduction.reads[at] = self.reduce_empty_read(tx, history.reads()[at]);
        }
        if history.transaction(tx).snapshot.csn.is_some() {
            let deleted = self.resolve_range_deletes(tx);
            for scan in history.scans_of(tx) {
                self.check_scan(scan, &deleted);
            }
        }
        self.note_doubts(tx);
    }

    fn reduce_empty_read(&mut self, reader: u32, read: Access) -> Option<Access> {
        if self.history.transaction(reader).snapshot.csn.is_none() || self.state.is_in_doubt(read.key) {
            return None;
        }
        match self.state.newest(read.key) {
            Some(version) if !self.must_read(reader, read.key, version) => {
                Some(Access { writer: self.history.transaction(version.writer).pointer, ..read })
            }
            _ => Some(read),
        }
    }

    /// Whether a version in the reader's snapshot is certainly alive for the reader. If the version has expired, notes
    /// that the reader depends on the expiry.
    fn must_read(&mut self, reader: u32, key: u32, version: Version) -> bool {
        let Some(deadline) = version.deadline else { return true };
        // A reader without a write pointer has no known time.
        let Some(now) = self.history.transaction(reader).time() else { return false };
        if deadline < now {
            self.expired_reads.note(self.history, reader, key, version.writer);
        }
        now <= deadline
    }

    /// The keys of a range that the reader must see, in ascending order.
    fn visible_keys(&mut self, reader: u32, ranks: Range<u32>) -> Vec<u32> {
        let mut keys = Vec::new();
        for (key, version) in self.state.certain_versions(ranks) {
            if self.must_read(reader, key, version) {
                keys.push(key);
            }
        }
        keys
    }

    /// Finds the keys that the range deletes of a transaction remove, and checks their number.
    fn resolve_range_deletes(&mut self, tx: u32) -> FxHashSet<u32> {
        let history = self.history;
        let mut deleted = FxHashSet::default();
        for (_, delete) in history.range_deletes_of(tx) {
            let ranks = self.order.ranks(history, &delete.range);
            let mut keys = self.visible_keys(tx, ranks.clone());
            keys.retain(|key| deleted.insert(*key));
            if let Some(count) = delete.count.filter(|_| !self.state.has_doubt_in(ranks))
                && count != keys.len() as u64
            {
                self.findings.add(Kind::StaleRead, &[tx], &keys, || {
                    let (tx, range) = (member(history, tx), order::describe(&delete.range));
                    format!("{tx} deleted {count} keys {range}, but its snapshot has {} there", keys.len())
                });
            }
            // A key that the transaction writes afterwards is among its writes already.
            keys.retain(|key| history.write_of(tx, *key).is_none());
            self.reduction.deletes.entry(tx).or_default().extend(keys);
        }
        deleted
    }

    /// Reports the keys that a scan has skipped. The scan may come after the transaction's own deletions.
    fn check_scan(&mut self, scan: &Scanned, range_deleted: &FxHashSet<u32>) {
        let (history, reader) = (self.history, scan.by);
        let returned: FxHashSet<u32> = history.entries_of(scan).iter().map(|entry| entry.key).collect();
        for key in self.visible_keys(reader, self.order.covered(history, scan)) {
            let is_deleted = history.write_of(reader, key).is_some_and(|write| write.deleted);
            if returned.contains(&key) || is_deleted || range_deleted.contains(&key) {
                continue;
            }
            let writer = self.state.newest(key).expect("a visible key has a version").writer;
            self.findings.add(Kind::StaleRead, &[writer, reader], &[key], || {
                let (scan, writer) = (order::describe_scan(history, scan), member(history, writer));
                format!("{scan}, and missed {:?} of {writer}, which its snapshot has", history.key(key))
            });
        }
    }

    /// Puts the keys in doubt that a transaction may have changed in a way that the replay cannot follow.
    fn note_doubts(&mut self, tx: u32) {
        let (history, transaction) = (self.history, self.history.transaction(tx));
        let (Outcome::Committed | Outcome::Unknown, Some(pointer)) = (transaction.outcome, transaction.pointer) else {
            return;
        };
        for (_, delete) in history.range_deletes_of(tx) {
            let ranks = self.order.ranks(history, &delete.range);
            match transaction.snapshot.csn {
                Some(_) => self.state.prolong_doubts(ranks, pointer),
                None => self.state.doubt_for_ever(ranks),
            }
        }
        if transaction.csn.is_none() {
            for write in self.writes_of(tx) {
                self.state.doubt(write.key, pointer);
            }
            for (_, range) in history.clears_of(tx) {
                self.state.doubt_for_ever(self.order.ranks(history, range));
            }
        }
    }

    /// The writes of a transaction, with the deletions that its range deletes stand for.
    fn writes_of(&self, tx: u32) -> Vec<Write> {
        let deleted = self.reduction.deletes.get(&tx).into_iter().flatten().copied().map(Write::deletion);
        self.history.writes_of(tx).iter().copied().chain(deleted).collect()
    }

    /// Applies the commit of a transaction to the state.
    fn commit(&mut self, tx: u32, csn: u64) {
        let history = self.history;
        let Some(pointer) = history.transaction(tx).pointer else { return };
        let writes = self.writes_of(tx);
        self.check_concurrent_clears(tx, &writes);
        if !writes.is_empty() {
            self.expired_reads.note_commit(tx, csn);
        }
        for write in writes {
            let version = Version { writer: tx, deadline: history.deadline(tx, write.key) };
            self.state.write(write.key, pointer, (!write.deleted).then_some(version));
        }
        for (_, range) in history.clears_of(tx) {
            let ranks = self.order.ranks(history, range);
            self.reduction.deletes.entry(tx).or_default().extend(self.state.clear(ranks.clone()));
            self.clears.push(Cleared { csn, by: tx, ranks });
        }
    }

    /// Reports a commit that writes into a range which was cleared after the transaction's snapshot.
    fn check_concurrent_clears(&mut self, tx: u32, writes: &[Write]) {
        let history = self.history;
        let Some(snapshot) = history.transaction(tx).snapshot.csn else { return };
        for cleared in self.clears.iter().rev().take_while(|cleared| cleared.csn > snapshot) {
            let Some(write) = writes.iter().find(|write| cleared.ranks.contains(&self.order.rank(write.key))) else {
                continue;
            };
            self.findings.add(Kind::BothCommitted, &[cleared.by, tx], &[write.key], || {
                let (writer, clearer) = (member(history, tx), member(history, cleared.by));
                let (key, csn) = (history.key(write.key), cleared.csn);
                format!(
                    "{writer} (snapshot {snapshot}) committed {key:?} after {clearer} (commit {csn}) had cleared it"
                )
            });
        }
    }
}
