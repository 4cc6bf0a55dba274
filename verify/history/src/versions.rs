//! The version order of every key, and the version that each read returned.
//!
//! A transaction *counts* as committed if it committed, or if its outcome is unknown and another transaction read its
//! writes. Versions are ordered by commit number if the history has any, otherwise by write pointer.
//!
//! A transaction may count without a recorded commit number. That number is at most the number of any snapshot in which
//! its writes were read, or from which the next writer of one of its keys began. The smallest of these bounds is used:
//! later snapshots must contain the transaction wherever it really committed, and nothing is claimed about earlier
//! ones.

use std::ops::Range;

use rustc_hash::FxHashMap;

use crate::history::{History, Transaction};
use crate::row::Outcome;

/// The origin of the version that a read returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// No version.
    Nothing,
    /// A write of the reader itself.
    Own,
    /// A version of this transaction.
    Writer(u32),
    /// A version that no row wrote.
    Unwritten,
}

/// The position of a transaction in the commit order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CommitPoint {
    /// Snapshots from this commit number on contain the transaction.
    pub from: u64,
    pub evidence: Evidence,
}

/// The evidence for a [`CommitPoint`]. The variant order breaks ties between equal commit numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Evidence {
    /// A transaction with a snapshot of that number read or overwrote the version.
    Seen,
    /// The row gives the commit number.
    Reported,
    /// None: the transaction is ordered after all smaller write pointers. Later snapshots may lack it.
    Guessed,
}

/// The version order of a history.
pub struct Versions {
    sources: Vec<Source>,
    counted: Vec<bool>,
    /// By transaction; empty if neither commits nor snapshots have numbers.
    commit_points: Vec<Option<CommitPoint>>,
    /// Rank in the version order, by transaction.
    ranks: Vec<u32>,
    /// Start of each key's writers in `writers`, followed by the end of the last.
    starts: Vec<usize>,
    writers: Vec<u32>,
    /// By key, the transactions without a commit number that may have deleted it. An empty read does not identify them.
    uncertain_deletes: FxHashMap<u32, Vec<u32>>,
}

impl Versions {
    pub fn new(history: &History) -> Versions {
        let sources = sources(history);
        let mut counted: Vec<bool> = history.transactions().map(|(_, tx)| tx.outcome == Outcome::Committed).collect();
        for source in &sources {
            if let Source::Writer(writer) = *source {
                counted[writer as usize] |= history.transaction(writer).outcome == Outcome::Unknown;
            }
        }
        let mut order: Vec<u32> = history.transactions().map(|(number, _)| number).collect();
        order.retain(|tx| counted[*tx as usize] && !history.writes_of(*tx).is_empty());
        let pointer = |tx: &u32| history.transaction(*tx).pointer;
        order.sort_by_key(pointer);
        let is_numbered = history.transactions().any(|(_, tx)| tx.csn.is_some() || tx.snapshot.csn.is_some());
        let commit_points = if is_numbered { commit_points(history, &sources, &order) } else { Vec::new() };
        if is_numbered {
            order.sort_by_key(|tx| commit_points[*tx as usize]);
        }
        // Transactions without committed writes rank last.
        let mut ranks = vec![u32::MAX; history.len()];
        (0..).zip(&order).for_each(|(rank, tx)| ranks[*tx as usize] = rank);
        let (starts, writers) = by_key(history, &order);
        let uncertain_deletes = uncertain_deletes(history);
        Versions { sources, counted, commit_points, ranks, starts, writers, uncertain_deletes }
    }

    /// True if versions are ordered by commit number.
    pub fn is_numbered(&self) -> bool {
        !self.commit_points.is_empty()
    }

    /// The origins of a range of [`History::reads`].
    pub fn sources(&self, reads: Range<usize>) -> &[Source] {
        &self.sources[reads]
    }

    /// True if the transaction counts as committed.
    pub fn is_committed(&self, tx: u32) -> bool {
        self.counted[tx as usize]
    }

    /// A transaction's commit point, if its writes count and the history has commit numbers.
    pub fn commit_point(&self, tx: u32) -> Option<CommitPoint> {
        *self.commit_points.get(tx as usize)?
    }

    /// The committed writers of a key, in version order.
    pub fn of(&self, key: u32) -> &[u32] {
        &self.writers[self.starts[key as usize]..self.starts[key as usize + 1]]
    }

    /// The index of a committed writer in [`Versions::of`].
    pub fn position(&self, key: u32, writer: u32) -> Option<usize> {
        let rank = self.ranks[writer as usize];
        self.of(key).binary_search_by_key(&rank, |tx| self.ranks[*tx as usize]).ok()
    }

    /// The number of versions that precede a read that returned nothing. If the key was absent more than once, the
    /// snapshot decides. `None` if that is ambiguous.
    pub fn before_empty_read(&self, history: &History, key: u32, snapshot: Option<u64>) -> Option<usize> {
        if self.uncertain_deletes.contains_key(&key) {
            return None;
        }
        let deleted = |tx: &u32| deletes(history, *tx, key);
        match snapshot.filter(|_| self.is_numbered()) {
            Some(csn) => {
                let held = &self.of(key)[..self.up_to(key, csn)];
                Some(held.last().filter(|last| deleted(last)).map_or(0, |_| held.len()))
            }
            None => (!self.of(key).iter().any(deleted)).then_some(0),
        }
    }

    /// True if a read may return nothing although `newest` is the newest version known to be in its snapshot: `newest`
    /// is a deletion, or a deletion without a commit number may have followed it.
    pub fn may_be_deleted(&self, history: &History, key: u32, newest: u32, csn: u64) -> bool {
        let after = |tx: u32| history.transaction(tx).pointer > history.transaction(newest).pointer;
        let in_time = |tx: u32| history.transaction(tx).snapshot.csn.is_none_or(|begun| begun < csn);
        let uncertain_deletes = self.uncertain_deletes.get(&key).map_or(&[][..], Vec::as_slice);
        deletes(history, newest, key) || uncertain_deletes.iter().any(|tx| after(*tx) && in_time(*tx))
    }

    /// The number of versions of a key at or below `csn`. Requires a history with commit numbers.
    pub fn up_to(&self, key: u32, csn: u64) -> usize {
        self.of(key).partition_point(|tx| self.commit_point(*tx).is_some_and(|commit_point| commit_point.from <= csn))
    }
}

fn deletes(history: &History, tx: u32, key: u32) -> bool {
    history.write_of(tx, key).is_some_and(|write| write.deleted)
}

fn uncertain_deletes(history: &History) -> FxHashMap<u32, Vec<u32>> {
    let mut uncertain_deletes: FxHashMap<u32, Vec<u32>> = FxHashMap::default();
    for (number, tx) in history.transactions() {
        if tx.csn.is_none() && matches!(tx.outcome, Outcome::Unknown | Outcome::Committed) {
            for write in history.writes_of(number).iter().filter(|write| write.deleted) {
                uncertain_deletes.entry(write.key).or_default().push(number);
            }
        }
    }
    uncertain_deletes
}

fn sources(history: &History) -> Vec<Source> {
    let mut sources = Vec::with_capacity(history.reads().len());
    for (reader, tx) in history.transactions() {
        for read in &history.reads()[history.read_range(reader)] {
            sources.push(match read.writer {
                None => Source::Nothing,
                Some(_) if read.writer == tx.pointer => Source::Own,
                Some(pointer) => source(history, pointer, read.key, read.seq),
            });
        }
    }
    sources
}

fn source(history: &History, pointer: u64, key: u32, seq: u32) -> Source {
    let writer = history.with_pointer(pointer);
    match writer.and_then(|writer| history.write_of(writer, key).map(|write| (writer, write))) {
        Some((writer, write)) if seq <= write.versions => Source::Writer(writer),
        _ => Source::Unwritten,
    }
}

/// The commit points of `writers`, which must be sorted by write pointer.
fn commit_points(history: &History, sources: &[Source], writers: &[u32]) -> Vec<Option<CommitPoint>> {
    let reported = |csn| CommitPoint { from: csn, evidence: Evidence::Reported };
    let mut commit_points: Vec<Option<CommitPoint>> =
        history.transactions().map(|(_, tx)| tx.csn.map(reported)).collect();
    for (reader, Transaction { snapshot, .. }) in history.transactions() {
        let Some(csn) = snapshot.csn else { continue };
        for source in &sources[history.read_range(reader)] {
            let Source::Writer(writer) = *source else { continue };
            observe(&mut commit_points[writer as usize], csn);
        }
    }
    // A key's next writer began after the previous one committed, unless it is a clear. `snapshots` reports writers that overlap.
    if writers.iter().any(|tx| history.transaction(*tx).csn.is_none()) {
        let (starts, list) = by_key(history, writers);
        for of_key in starts.windows(2).map(|key| &list[key[0]..key[1]]) {
            for pair in of_key.windows(2).filter(|pair| !history.is_clear(pair[1])) {
                let [begun, next] = [pair[0], pair[1]].map(|tx| history.transaction(tx).snapshot.csn);
                if let Some(next) = next.filter(|next| begun.is_none_or(|begun| begun < *next)) {
                    observe(&mut commit_points[pair[0] as usize], next);
                }
            }
        }
    }
    let mut highest = 0;
    for writer in writers {
        let commit_point =
            commit_points[*writer as usize].get_or_insert(CommitPoint { from: highest, evidence: Evidence::Guessed });
        highest = highest.max(commit_point.from);
    }
    commit_points
}

/// Records that snapshot `csn` contains the transaction, which may lower an inferred commit point.
fn observe(commit_point: &mut Option<CommitPoint>, csn: u64) {
    let seen = CommitPoint { from: csn, evidence: Evidence::Seen };
    if commit_point.is_none_or(|commit_point| commit_point.evidence == Evidence::Seen && seen < commit_point) {
        *commit_point = Some(seen);
    }
}

/// Groups `writers` by key, keeping their order. Returns each key's start index and the grouped list.
fn by_key(history: &History, writers: &[u32]) -> (Vec<usize>, Vec<u32>) {
    let mut starts = vec![0; history.keys() + 1];
    let writes = || writers.iter().flat_map(|tx| history.writes_of(*tx).iter().map(|write| (*tx, write.key as usize)));
    writes().for_each(|(_, key)| starts[key + 1] += 1);
    for key in 1..starts.len() {
        starts[key] += starts[key - 1];
    }
    let mut next = starts.clone();
    let mut list = vec![0; *starts.last().expect("`starts` is never empty")];
    for (tx, key) in writes() {
        list[next[key]] = tx;
        next[key] += 1;
    }
    (starts, list)
}
