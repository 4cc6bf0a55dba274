//! The reference model of registered stores, pruning and resets.

use seriatim_core::event::{Event, IdBytes};
use seriatim_core::{InvalidCause, StoreName, WritePointer};
use seriatim_wire::StoreRequest;

use super::{Known, Reference, Seen, Standing};
use crate::client::Call;
use crate::invariants;
use crate::violation::{Judged, hold};

/// Maintenance requests so far, and the progress of cleaning.
#[derive(Default)]
pub(crate) struct Upkeep {
    asked_before: Vec<WritePointer>,
    asked_of_stores: Vec<StoreRequest<'static>>,
    /// The acknowledged clean bound of each registered store.
    cleaned: Vec<(StoreName, WritePointer)>,
    /// The highest clean bound that any client has received.
    pub clean_given: WritePointer,
    /// The last reset dropped all open and invalid transactions below this pointer.
    pub floor: WritePointer,
    /// How often a store was removed.
    pub removed: u64,
    asked_to_reset: u64,
    /// The highest bound below which invalid transactions have been pruned.
    pub forgotten_below: u64,
}

impl Upkeep {
    pub fn was_reset_asked(&self) -> bool {
        self.asked_to_reset > 0
    }

    /// The registered stores with their acknowledged clean bounds.
    pub fn stores(&self) -> &[(StoreName, WritePointer)] {
        &self.cleaned
    }

    fn was_asked(&self, request: StoreRequest<'_>) -> Judged {
        hold(self.asked_of_stores.contains(&request), invariants::TABLE, || {
            format!("{request:?} is durable without a request")
        })
    }
}

impl Reference {
    /// Records a call, so that its log event can be validated.
    pub fn asked(&mut self, call: Call) {
        match call {
            Call::Reset => self.upkeep.asked_to_reset += 1,
            Call::TruncateBefore(bound) => self.upkeep.asked_before.push(bound),
            Call::Store(request) if request.changes() && !self.upkeep.asked_of_stores.contains(&request) => {
                self.upkeep.asked_of_stores.push(request);
            }
            _ => {}
        }
    }

    /// Validates and applies a store event or a truncation.
    pub(super) fn upkeep_event(&mut self, event: &Event<IdBytes<'_>>, seen: &mut Seen) -> Judged {
        match event {
            Event::TruncateBefore { bound } => {
                let was_asked = self.upkeep.asked_before.contains(bound);
                hold(was_asked, invariants::ROLLED_BACK, || {
                    format!("transactions below {bound} were truncated without a request")
                })?;
                let before = seen.forgotten.len();
                self.forget(bound.0, |_| true, seen);
                seen.truncated_before += (seen.forgotten.len() - before) as u64;
            }
            Event::StoreRegistered { name, .. } => {
                self.upkeep.was_asked(StoreRequest::Register { name: name.as_str() })?;
                if !self.upkeep.cleaned.iter().any(|(known, _)| known == name) {
                    self.upkeep.cleaned.push((name.clone(), WritePointer(0)));
                }
            }
            Event::StoreCleaned { name, bound, .. } => {
                self.upkeep.was_asked(StoreRequest::Cleaned { name: name.as_str(), bound: *bound })?;
                let given = self.upkeep.clean_given;
                hold(*bound <= given, invariants::TABLE, || {
                    format!("{name} has cleaned up to {bound}, but the highest bound issued is {given}")
                })?;
                if let Some((_, cleaned)) = self.upkeep.cleaned.iter_mut().find(|(known, _)| known == name) {
                    *cleaned = (*cleaned).max(*bound);
                }
                self.prune(seen);
            }
            Event::StoreRemoved { name } => {
                self.upkeep.was_asked(StoreRequest::Remove { name: name.as_str() })?;
                self.upkeep.cleaned.retain(|(known, _)| known != name);
                self.upkeep.removed += 1;
                seen.stores_removed += 1;
                self.prune(seen);
            }
            _ => {}
        }
        Ok(())
    }

    /// Drops all open and invalid transactions below `floor`.
    pub(super) fn reset(&mut self, floor: WritePointer, seen: &mut Seen) -> Judged {
        hold(self.upkeep.was_reset_asked(), invariants::TABLE, || format!("a reset below {floor} without a request"))?;
        hold(floor >= self.upkeep.floor, invariants::POINTERS, || {
            format!("a reset below {floor} after {}", self.upkeep.floor)
        })?;
        for (tx, known) in self.transactions.range_mut(..floor) {
            if !matches!(known.standing, Standing::Committed(_) | Standing::Aborted | Standing::Truncated) {
                seen.forgotten.extend(known.checkpoints.iter().chain([tx]));
                known.standing = Standing::Truncated;
                known.ended_place = self.outcomes;
            }
        }
        self.upkeep.floor = floor;
        self.upkeep.forgotten_below = self.upkeep.forgotten_below.max(floor.0);
        seen.is_reset = true;
        Ok(())
    }

    /// Prunes each invalid transaction whose pointers every store has cleaned, including all its checkpoints.
    fn prune(&mut self, seen: &mut Seen) {
        let Some(bound) = self.upkeep.cleaned.iter().map(|(_, bound)| *bound).min() else { return };
        let before = seen.forgotten.len();
        let is_within = |known: &Known| known.checkpoints.iter().all(|pointer| *pointer <= bound);
        self.forget(bound.0 + 1, is_within, seen);
        seen.pruned += (seen.forgotten.len() - before) as u64;
    }

    fn forget(&mut self, below: u64, goes: impl Fn(&Known) -> bool, seen: &mut Seen) {
        for (tx, known) in self.transactions.range_mut(..WritePointer(below)) {
            if let Standing::Invalid(cause) = known.standing
                && goes(known)
            {
                seen.forgotten_unaccounted += u64::from(cause == InvalidCause::Unaccounted);
                seen.forgotten.extend(known.checkpoints.iter().chain([tx]));
                known.standing = Standing::Truncated;
                known.ended_place = self.outcomes;
            }
        }
        self.upkeep.forgotten_below = self.upkeep.forgotten_below.max(below);
    }
}
