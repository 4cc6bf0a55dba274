//! The reference model of drops, expiry and serializable scans in the logged database.
//!
//! The model goes by keys and by what each transaction means to do. It knows nothing of the change IDs, generation
//! records and reminders with which the product does that. To the model, a commit that empties or drops a table deletes
//! every key of the table. So the checks of reads show that a drop is atomic, and that older snapshots keep the old rows.

use std::ops::Range;

use rustc_hash::FxHashMap;
use seriatim_core::WritePointer;
use seriatim_kv::replication::Clearing;
use seriatim_kv::store::partitions::Order;

use super::{Committed, Reference};
use crate::invariants;
use crate::logged::tables::{DELETED, EXPIRING, TIME_TO_LIVE, is_adds, keys_beside};
use crate::store::{Key, Version, Write};
use crate::violation::{CheckResult, ensure};

/// What a transaction means to do, beyond the values that it writes.
#[derive(Clone, Default, Debug)]
pub(crate) struct Intent {
    pub is_serializable: bool,
    /// The keys that a serializable transaction has asked a scan for.
    pub asked: Range<Key>,
    /// The last key that the transaction has taken from that scan, if it has stopped early, and the scan's order.
    pub stop: Option<(Key, Order)>,
    /// The keys that the scan has covered.
    pub scanned: Range<Key>,
    /// The key that the transaction expects to have some value.
    pub expected: Option<Key>,
    /// The last time at which the written values are alive.
    pub deadline: Option<WritePointer>,
    /// Set if the writes stand for emptying or dropping their table.
    pub clearing: Option<Clearing>,
    /// Whether the writes are the reaper's deletes.
    pub is_reaper: bool,
}

#[derive(Clone, Default)]
pub(crate) struct Tables {
    pub intents: FxHashMap<WritePointer, Intent>,
    /// By the first key of a table, the commits that have emptied or dropped the table.
    clearings: FxHashMap<Key, Vec<u64>>,
}

impl Reference {
    /// The commits that have emptied or dropped the table of a key, in ascending order.
    pub fn clearings(&self, key: Key) -> &[u64] {
        self.tables.clearings.get(&keys_beside(key).start).map_or(&[], Vec::as_slice)
    }

    /// The last time at which a version of a key is alive. `None` for a deletion, and for a value that never expires.
    pub fn deadline(&self, key: Key, version: Version) -> Option<WritePointer> {
        if version.value == DELETED {
            None
        } else if EXPIRING.contains(&key) {
            Some(WritePointer(version.pointer.0 + TIME_TO_LIVE.as_nanos() as u64))
        } else {
            self.tables.intents.get(&version.pointer)?.deadline
        }
    }

    /// The deadline of the newest committed version of a key.
    pub fn current_deadline(&self, key: Key) -> Option<WritePointer> {
        self.deadline(key, self.history[key].last()?.version)
    }

    /// Whether the last write of a key is a delete by the reaper.
    pub fn is_reaped(&self, key: Key) -> bool {
        let intent = self.history[key].last().and_then(|write| self.tables.intents.get(&write.version.pointer));
        intent.is_some_and(|intent| intent.is_reaper)
    }

    /// The writes of these keys that have committed after the commit `csn`.
    pub fn writes_after(&self, keys: Range<Key>, csn: u64) -> impl Iterator<Item = &Committed> {
        self.history[keys].iter().flatten().filter(move |write| write.csn > csn)
    }

    /// Whether the commit `csn` has written into the keys that a scan of `tx` has covered.
    pub fn is_phantom(&self, tx: WritePointer, csn: u64) -> bool {
        let scanned = self.tables.intents.get(&tx).map_or(0..0, |intent| intent.scanned.clone());
        self.writes_after(scanned, csn - 1).any(|write| write.csn == csn)
    }

    /// A caller's transaction may lose only to a commit that has changed what it wrote or, if it is serializable, what it read.
    pub fn check_loss(&self, tx: WritePointer, csn: u64) -> CheckResult {
        let is_exact = |intent: &&Intent| !intent.is_reaper && intent.clearing.is_none();
        let Some((intent, known)) = self.tables.intents.get(&tx).filter(is_exact).zip(self.transactions.get(&tx))
        else {
            return Ok(());
        };
        let written =
            Vec::from_iter(known.submitted.iter().flat_map(|submitted| &submitted.writes).map(|write| write.key));
        let has_changed = |key: Key| self.history[key].iter().any(|write| write.csn == csn);
        let is_rival = |&key: &Key| match key {
            _ if is_adds(key) => has_changed(key - 1),
            _ => has_changed(key) || (is_adds(key + 1) && has_changed(key + 1)),
        };
        let is_cleared =
            written.iter().copied().chain(intent.asked.clone()).any(|key| self.clearings(key).contains(&csn));
        // The reaper may just have deleted the reminder that a writer of an expiring value sets again.
        let winner = self.commits.get(csn as usize - 1).and_then(|winner| self.tables.intents.get(winner));
        let sets_reminder = intent.deadline.is_some() || written.iter().any(|key| EXPIRING.contains(key));
        let is_over_reminder = sets_reminder && winner.is_none_or(|winner| winner.is_reaper);
        let is_real = written.iter().chain(&intent.expected).any(is_rival)
            || self.is_phantom(tx, csn)
            || is_cleared
            || is_over_reminder;
        ensure(is_real && csn > known.snapshot, invariants::REAL_CONFLICT, || {
            format!(
                "{tx} on {} wrote {written:?} and scanned {:?}, and lost to commit {csn}",
                known.snapshot, intent.scanned
            )
        })
    }

    /// Validates the commit of a transaction whose snapshot ends with the commit `snapshot`, before its writes are entered.
    pub(super) fn commit_intent(&mut self, tx: WritePointer, writes: &[Write], snapshot: u64) -> CheckResult {
        let Some(intent) = self.tables.intents.get(&tx) else { return Ok(()) };
        let written = || writes.iter().map(|write| write.key);
        for key in written().chain(intent.scanned.clone()) {
            let cleared = self.clearings(key).last().filter(|csn| **csn > snapshot);
            ensure(cleared.is_none(), invariants::GENERATION, || {
                format!("{tx} began on commit {snapshot} and used key {key}, whose table commit {cleared:?} cleared")
            })?;
        }
        let phantom = self.writes_after(intent.scanned.clone(), snapshot).next();
        ensure(phantom.is_none(), invariants::PHANTOM, || {
            format!("{tx} scanned keys {:?} at commit {snapshot}, and committed after {phantom:?}", intent.scanned)
        })?;
        if intent.clearing.is_some() {
            let csn = self.csn() + 1;
            self.tables.clearings.entry(writes[0].key).or_default().push(csn);
            return Ok(());
        }
        for key in written().filter(|key| !is_adds(*key)) {
            let current = self.history[key].last().filter(|write| write.version.value != DELETED);
            let is_alive = current.is_some() && self.current_deadline(key).is_none_or(|deadline| tx <= deadline);
            ensure(!(intent.is_reaper && is_alive), invariants::REAPER, || {
                format!("{tx} deleted {current:?} of key {key}, with the deadline {:?}", self.current_deadline(key))
            })?;
            let rival = self.writes_after(key..key + 1, snapshot).next();
            ensure(rival.is_none(), invariants::FIRST_COMMITTER, || {
                format!("{tx} began on commit {snapshot}, and wrote key {key} over {rival:?}")
            })?;
        }
        Ok(())
    }
}
