//! The reference model of registered stores, pruning and resets.

use seriatim_core::event::{Event, IdBytes};
use seriatim_core::{InvalidCause, StoreName, WritePointer};
use seriatim_wire::StoreRequest;

use super::{GroupEffects, Reference, TxRecord, TxState};
use crate::call::Call;
use crate::invariants;
use crate::violation::{CheckResult, ensure};

/// Maintenance requests so far, and the progress of cleaning.
#[derive(Clone, Default)]
pub(crate) struct Maintenance {
    asked_before: Vec<WritePointer>,
    asked_of_stores: Vec<StoreRequest<'static>>,
    /// The acknowledged clean bound of each registered store.
    cleaned: Vec<(StoreName, WritePointer)>,
    /// The highest clean bound that any client has received.
    pub clean_issued: WritePointer,
    /// The last reset dropped all open and invalid transactions below this pointer.
    pub floor: WritePointer,
    /// How often a store was removed.
    pub removed: u64,
    asked_to_reset: u64,
    /// The highest bound below which invalid transactions have been pruned.
    pub forgotten_below: u64,
    /// The first pointer of each run.
    pub starts: Vec<WritePointer>,
}

impl Maintenance {
    pub fn was_reset_asked(&self) -> bool {
        self.asked_to_reset > 0
    }

    /// The registered stores with their acknowledged clean bounds.
    pub fn stores(&self) -> &[(StoreName, WritePointer)] {
        &self.cleaned
    }

    /// After a restore, the `Db`s may still repeat what they have asked since the backup.
    pub(super) fn keep_requests_of(&mut self, later: Maintenance) {
        self.asked_of_stores = later.asked_of_stores;
    }

    fn was_asked(&self, request: StoreRequest<'_>) -> CheckResult {
        ensure(self.asked_of_stores.contains(&request), invariants::TABLE, || {
            format!("{request:?} is durable without a request")
        })
    }
}

impl Reference {
    /// Records a call, so that its log event can be validated.
    pub fn asked(&mut self, call: Call) {
        match call {
            Call::Reset => self.maintenance.asked_to_reset += 1,
            Call::TruncateBefore(bound) => self.maintenance.asked_before.push(bound),
            Call::Store(request) if request.changes() && !self.maintenance.asked_of_stores.contains(&request) => {
                self.maintenance.asked_of_stores.push(request);
            }
            _ => {}
        }
    }

    /// Validates and applies a store event or a truncation.
    pub(super) fn maintenance_event(&mut self, event: &Event<IdBytes<'_>>, effects: &mut GroupEffects) -> CheckResult {
        match event {
            // The bookmarks of the sequencer and of a restore. The sequencer trusts all writers here, so they hold nothing.
            Event::StoreRegistered { name, .. } | Event::StoreCleaned { name, .. } | Event::StoreRemoved { name }
                if name.as_str().starts_with('\0') => {}
            Event::TruncateBefore { bound } => {
                let was_asked = self.maintenance.asked_before.contains(bound);
                ensure(was_asked, invariants::ROLLED_BACK, || {
                    format!("transactions below {bound} were truncated without a request")
                })?;
                let before = effects.forgotten.len();
                self.forget(bound.0, |_| true, false, effects);
                effects.truncated_before += (effects.forgotten.len() - before) as u64;
            }
            Event::StoreRegistered { name, .. } => {
                self.maintenance.was_asked(StoreRequest::Register { name: name.as_str() })?;
                if !self.maintenance.cleaned.iter().any(|(known, _)| known == name) {
                    self.maintenance.cleaned.push((name.clone(), WritePointer(0)));
                }
            }
            Event::StoreCleaned { name, bound, .. } => {
                self.maintenance.was_asked(StoreRequest::Cleaned { name: name.as_str(), bound: *bound })?;
                let issued = self.maintenance.clean_issued;
                ensure(*bound <= issued, invariants::TABLE, || {
                    format!("{name} has cleaned up to {bound}, but the highest bound issued is {issued}")
                })?;
                if let Some((_, cleaned)) = self.maintenance.cleaned.iter_mut().find(|(known, _)| known == name) {
                    *cleaned = (*cleaned).max(*bound);
                }
                self.prune(effects);
            }
            Event::StoreRemoved { name } => {
                self.maintenance.was_asked(StoreRequest::Remove { name: name.as_str() })?;
                self.maintenance.cleaned.retain(|(known, _)| known != name);
                self.maintenance.removed += 1;
                effects.stores_removed += 1;
                self.prune(effects);
            }
            _ => {}
        }
        Ok(())
    }

    /// Drops all open and invalid transactions below `floor`.
    pub(super) fn reset(&mut self, floor: WritePointer, effects: &mut GroupEffects) -> CheckResult {
        ensure(self.maintenance.was_reset_asked(), invariants::TABLE, || {
            format!("a reset below {floor} without a request")
        })?;
        ensure(floor >= self.maintenance.floor, invariants::POINTERS, || {
            format!("a reset below {floor} after {}", self.maintenance.floor)
        })?;
        for (tx, known) in self.transactions.range_mut(..floor) {
            if !matches!(known.tx_state, TxState::Committed(_) | TxState::Aborted | TxState::Truncated) {
                effects.forgotten.extend(known.checkpoints.iter().chain([tx]));
                known.tx_state = TxState::Truncated;
                known.outcomes_at_end = self.outcomes;
            }
        }
        self.maintenance.floor = floor;
        self.maintenance.forgotten_below = self.maintenance.forgotten_below.max(floor.0);
        effects.is_reset = true;
        Ok(())
    }

    /// Prunes each invalid transaction whose pointers every store has cleaned, including all its checkpoints.
    fn prune(&mut self, effects: &mut GroupEffects) {
        let Some(bound) = self.maintenance.cleaned.iter().map(|(_, bound)| *bound).min() else { return };
        let before = effects.forgotten.len();
        let is_within = |known: &TxRecord| known.checkpoints.iter().all(|pointer| *pointer <= bound);
        // Each start may have ended an interval of lost pointers, which takes three outcomes.
        let Maintenance { starts, forgotten_below, .. } = &self.maintenance;
        let intervals = starts.iter().filter(|first| first.0 > *forgotten_below && bound.0 >= *forgotten_below).count();
        self.forget(bound.0 + 1, is_within, true, effects);
        let pruned = (effects.forgotten.len() - before) as u64;
        effects.pruned += pruned;
        self.outcomes += pruned + 3 * intervals as u64;
    }

    fn forget(&mut self, below: u64, goes: impl Fn(&TxRecord) -> bool, is_pruned: bool, effects: &mut GroupEffects) {
        for (tx, known) in self.transactions.range_mut(..WritePointer(below)) {
            if let TxState::Invalid(cause) = known.tx_state
                && goes(known)
            {
                effects.forgotten_unaccounted += u64::from(cause == InvalidCause::Unaccounted);
                effects.forgotten.extend(known.checkpoints.iter().chain([tx]));
                known.tx_state = TxState::Truncated;
                known.outcomes_at_end = self.outcomes;
                known.is_pruned = Some(is_pruned);
            }
        }
        self.maintenance.forgotten_below = self.maintenance.forgotten_below.max(below);
    }
}
