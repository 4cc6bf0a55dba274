//! The anti-dependencies that no single key's versions show. They are needed only among serializable transactions, since
//! the replay compares every read with its snapshot.
//!
//! - A transaction that has scanned a range precedes every writer of that range whose commit its snapshot lacks.
//! - A transaction that has read a value precedes every writer that has found the value expired.
//!
//! There can be one such edge for every pair of a read and a later commit, so only those are listed that can be part of a
//! cycle. Give each transaction a *position*: its commit number or, if it has none, its snapshot. A cycle has to return to its
//! lowest position, by edges that lead backwards. So each cycle lies within one *window*, a span of positions that such edges
//! cover without a gap. An edge leads backwards only between concurrent transactions, and a store that commits serializable
//! transactions in their serial order has no windows at all.

use std::ops::Range;

use super::expiry::{Committed, ExpiredReads};
use super::order::KeyOrder;
use crate::graph::{Dependency, Edge, each_edge};
use crate::history::History;
use crate::row::Isolation;
use crate::versions::Versions;

/// A range that a committed serializable transaction has scanned or deleted.
struct Predicate {
    reader: u32,
    snapshot: u64,
    ranks: Range<u32>,
}

/// The positions from `first` to `last`, both included.
struct Window {
    first: u64,
    last: u64,
}

/// A transaction's read of a value, and the transactions that have found that value expired, in commit order.
struct LiveRead<'a> {
    reader: u32,
    expired_for: &'a [Committed],
}

/// The anti-dependencies of a reduced history that can be part of a cycle, each with its source.
pub fn edges(history: &History, order: &KeyOrder, expired: &ExpiredReads, versions: &Versions) -> Vec<(u32, Edge)> {
    let takes_part =
        |tx: u32| versions.is_committed(tx) && history.transaction(tx).isolation == Isolation::Serializable;
    let position = |tx: u32| history.transaction(tx).csn.or(history.transaction(tx).snapshot.csn).unwrap_or(0);
    let mut predicates = predicates(history, order);
    predicates.retain(|predicate| takes_part(predicate.reader));
    let mut live_reads = live_reads(history, expired);
    live_reads.retain(|read| takes_part(read.reader));
    let writes = serializable_writes(history);

    let mut backward = Vec::new();
    let mut note_edge = |from: u32, to: u32| {
        if takes_part(from) && takes_part(to) && position(to) < position(from) {
            backward.push(Window { first: position(to), last: position(from) });
        }
    };
    each_edge(history, versions, |from, edge| note_edge(from, edge.to));
    for predicate in &predicates {
        if let Some(earliest) = missed_writes(predicate, order, &writes, position(predicate.reader)).next() {
            note_edge(predicate.reader, earliest.tx);
        }
    }
    for read in &live_reads {
        note_edge(read.reader, read.expired_for[0].tx);
    }
    let windows = merged(backward);
    let end_of_window = |tx: u32| {
        let next_window = windows.get(windows.partition_point(|window| window.last < position(tx)))?;
        (next_window.first <= position(tx)).then_some(next_window.last)
    };

    let edge_to = |later: &Committed| Edge { to: later.tx, key: later.key, dependency: Dependency::ReadWrite };
    let mut edges = Vec::new();
    for predicate in &predicates {
        if let Some(last) = end_of_window(predicate.reader) {
            let missed = missed_writes(predicate, order, &writes, last);
            edges.extend(missed.map(|write| (predicate.reader, edge_to(write))));
        }
    }
    for read in &live_reads {
        if let Some(last) = end_of_window(read.reader) {
            let in_window = read.expired_for.iter().take_while(|later| later.csn <= last);
            edges.extend(in_window.map(|later| (read.reader, edge_to(later))));
        }
    }
    edges
}

/// The reads of values that were still alive, and that other transactions have found expired.
fn live_reads<'a>(history: &History, expired: &'a ExpiredReads) -> Vec<LiveRead<'a>> {
    let mut live_reads = Vec::new();
    for (reader, tx) in history.transactions() {
        for read in &history.reads()[history.read_range(reader)] {
            let Some(version) = read.writer else { continue };
            let expired_for = expired.of(read.key, version);
            let deadline = history.with_pointer(version).and_then(|writer| history.deadline(writer, read.key));
            // In a reduced history, a read that found the value expired names the version too.
            let was_alive = tx.time().zip(deadline).is_some_and(|(now, deadline)| now <= deadline);
            if was_alive && !expired_for.is_empty() {
                live_reads.push(LiveRead { reader, expired_for });
            }
        }
    }
    live_reads
}

fn predicates(history: &History, order: &KeyOrder) -> Vec<Predicate> {
    let mut predicates = Vec::new();
    for (reader, tx) in history.transactions() {
        let Some(snapshot) = tx.snapshot.csn else { continue };
        let scanned = history.scans_of(reader).iter().map(|scan| order.covered(history, scan));
        let deleted = history.range_deletes_of(reader).iter().map(|(_, delete)| order.ranks(history, &delete.range));
        predicates.extend(scanned.chain(deleted).map(|ranks| Predicate { reader, snapshot, ranks }));
    }
    predicates
}

/// The writes of serializable transactions with a commit number, in commit order.
fn serializable_writes(history: &History) -> Vec<Committed> {
    let mut writes = Vec::new();
    for (writer, tx) in history.transactions() {
        if let (Isolation::Serializable, Some(csn)) = (tx.isolation, tx.csn) {
            writes.extend(history.writes_of(writer).iter().map(|write| Committed { csn, tx: writer, key: write.key }));
        }
    }
    writes.sort_by_key(|write| write.csn);
    writes
}

/// The writes of other transactions into a predicate's range, after its snapshot and up to the commit `last`.
fn missed_writes<'a>(
    predicate: &'a Predicate,
    order: &'a KeyOrder,
    writes: &'a [Committed],
    last: u64,
) -> impl Iterator<Item = &'a Committed> {
    let after_snapshot = &writes[writes.partition_point(|write| write.csn <= predicate.snapshot)..];
    let in_time = after_snapshot.iter().take_while(move |write| write.csn <= last);
    in_time.filter(|write| write.tx != predicate.reader && predicate.ranks.contains(&order.rank(write.key)))
}

/// Joins the windows that share a position, and sorts the result.
fn merged(mut windows: Vec<Window>) -> Vec<Window> {
    windows.sort_unstable_by_key(|window| window.first);
    let mut merged: Vec<Window> = Vec::new();
    for window in windows {
        match merged.last_mut() {
            Some(previous) if window.first <= previous.last => previous.last = previous.last.max(window.last),
            _ => merged.push(window),
        }
    }
    merged
}
