//! The reference model of drops, expiry and serializable scans in the logged database.
//!
//! The model goes by keys and by what each transaction means to do. It knows nothing of the change IDs, generation
//! records and reminders with which the product does that. To the model, a commit that empties or drops a table deletes
//! every key of the table. So the checks of reads show that a drop is atomic, and that older snapshots keep the old rows.

use std::ops::Range;

use rustc_hash::FxHashMap;
use seriatim_core::WritePointer;
use seriatim_kv::logged::{Clearing, Rule};

use super::{Committed, Reference};
use crate::invariants;
use crate::logged::tables::{DELETED, EXPIRING, TIME_TO_LIVE, is_adds, keys_beside};
use crate::store::{Key, Version, Write};
use crate::violation::{CheckResult, ensure};

/// What a transaction means to do, beyond the values that it writes.
#[derive(Clone, Default, Debug)]
pub(crate) struct Intent {
    /// The rule by which the transaction marks prefixes, if it is serializable.
    pub rule: Option<Rule>,
    /// The keys that a serializable transaction has scanned.
    pub scanned: Range<Key>,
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
