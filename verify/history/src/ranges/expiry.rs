//! Values that expire: reads after the deadline, and the transactions that depend on an expiry.

use rustc_hash::FxHashMap;

use crate::anomaly::Kind;
use crate::findings::{Findings, member};
use crate::history::History;
use crate::row::Isolation;

/// A committed transaction, with a key that it has written or has found expired.
pub(super) struct Committed {
    pub csn: u64,
    pub tx: u32,
    pub key: u32,
}

/// Reports each read of a value whose deadline had passed when the reader began.
pub fn check_deadlines(history: &History, findings: &mut Findings<'_>) {
    for (reader, tx) in history.transactions() {
        let Some(now) = tx.earliest_time else { continue };
        for read in &history.reads()[history.read_range(reader)] {
            let Some(writer) = read.writer.and_then(|pointer| history.with_pointer(pointer)) else { continue };
            let Some(deadline) = history.deadline(writer, read.key) else { continue };
            // A transaction's own write never expires for that transaction.
            if deadline < now && writer != reader {
                findings.add(Kind::StaleRead, &[writer, reader], &[read.key], || {
                    let (reader, writer, key) =
                        (member(history, reader), member(history, writer), history.key(read.key));
                    format!("{reader} read {key:?} and got the version of {writer}, which had expired at {deadline}")
                });
            }
        }
    }
}

/// The serializable writers that have found a version expired. A store cannot refuse a transaction that only reads, so only
/// a writer's view of an expiry binds other transactions.
#[derive(Default)]
pub struct ExpiredReads {
    /// By key and write pointer of the version, in commit order.
    readers: FxHashMap<(u32, u64), Vec<Committed>>,
    /// By transaction, the versions that it has found expired, until the replay reaches its commit.
    uncommitted: FxHashMap<u32, Vec<(u32, u64)>>,
}

impl ExpiredReads {
    /// Notes that `reader` has found the version of `key` by `writer` expired.
    pub(super) fn note(&mut self, history: &History, reader: u32, key: u32, writer: u32) {
        let transaction = history.transaction(reader);
        if let (Isolation::Serializable, Some(_)) = (transaction.isolation, transaction.csn)
            && let Some(version) = history.transaction(writer).pointer
        {
            self.uncommitted.entry(reader).or_default().push((key, version));
        }
    }

    /// Notes the commit of a transaction that has written something.
    pub(super) fn note_commit(&mut self, tx: u32, csn: u64) {
        for (key, version) in self.uncommitted.remove(&tx).unwrap_or_default() {
            self.readers.entry((key, version)).or_default().push(Committed { csn, tx, key });
        }
    }

    /// The transactions that have found a version expired, in commit order.
    pub(super) fn of(&self, key: u32, version: u64) -> &[Committed] {
        self.readers.get(&(key, version)).map_or(&[], Vec::as_slice)
    }
}
