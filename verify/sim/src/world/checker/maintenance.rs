//! Checks of maintenance operations: clean bounds, pruning of invalid transactions, resets and images.

use seriatim_core::{Status, WritePointer};
use seriatim_net::SavedState;
use seriatim_wire::{CleanBound, PruneReport, StoreReply, Truncated};

use crate::call::CallContext;
use crate::invariants;
use crate::probes::Probe;
use crate::reference::TxState;
use crate::violation::{CheckResult, ensure, violation};
use crate::world::World;

impl World {
    /// An uncommitted write that reaches the store must be above the clean bound and must not be pruned.
    pub fn check_write(&mut self, tx: WritePointer, pointer: WritePointer) -> CheckResult {
        let tx_state = self.reference.tx_state(tx);
        if matches!(tx_state, Some(TxState::Committed(_))) {
            return Ok(());
        }
        self.probes.hit_if(matches!(tx_state, Some(TxState::Invalid(_))), Probe::WroteAfterDeadline);
        let clean = self.reference.maintenance.clean_issued;
        ensure(pointer > clean, invariants::CLEAN, || {
            format!("{tx} writes version {pointer}, but the clean bound is {clean}")
        })?;
        ensure(tx_state != Some(TxState::Truncated), invariants::FORGOTTEN, || {
            format!("{tx} writes after it was pruned")
        })
    }

    /// Snapshots no longer exclude these pointers, so no store may have versions with them.
    pub(super) fn check_forgotten(&self, forgotten: &[WritePointer]) -> CheckResult {
        if forgotten.is_empty() {
            return Ok(());
        }
        let mut versions = self.store.versions().map(|version| version.pointer).chain(self.logged_versions());
        let left = versions.find(|pointer| forgotten.contains(pointer));
        ensure(left.is_none(), invariants::FORGOTTEN, || format!("{left:?} was pruned but is still in a store"))
    }

    pub(super) fn check_store(&mut self, reply: &StoreReply, context: &CallContext) -> CheckResult {
        match reply {
            StoreReply::CleanBound(bounds) => self.check_clean_bound(*bounds),
            StoreReply::Pruning(report) => self.check_report(report, context),
            _ => Ok(()),
        }
    }

    /// Every transaction up to a clean bound must have ended and must be unable to write.
    fn check_clean_bound(&mut self, CleanBound { clean, visible }: CleanBound) -> CheckResult {
        self.note("clean bound", &[("clean", clean.0), ("visible", visible.0)]);
        let issued = &mut self.reference.maintenance.clean_issued;
        *issued = clean.max(*issued);
        let open = self.reference.unended().next().filter(|tx| *tx <= clean);
        ensure(open.is_none(), invariants::CLEAN, || {
            format!("the clean bound is {clean}, but {open:?} has not ended")
        })?;
        let may_write = |tx| matches!(self.reference.tx_state(tx), Some(TxState::Invalid(_) | TxState::Truncated));
        let mut late = self.store.delayed().map(|(_, tx, write)| (tx, write.version.pointer));
        let late = late.find(|(tx, pointer)| *pointer <= clean && may_write(*tx));
        ensure(late.is_none(), invariants::CLEAN, || {
            format!("the clean bound is {clean}, but write {late:?} is in flight")
        })?;
        let mut writers = self.clients.iter().flat_map(|client| client.writers());
        let writer = writers.find(|(tx, until_us)| *tx <= clean && self.now() < *until_us && may_write(*tx));
        ensure(writer.is_none(), invariants::CLEAN, || {
            format!("the clean bound is {clean}, but {writer:?} may write")
        })?;
        self.check_visible(visible)
    }

    /// A pruning report may contain only durable bounds.
    fn check_report(&mut self, report: &PruneReport, context: &CallContext) -> CheckResult {
        self.check_clean_bound(report.bounds)?;
        let maintenance = &self.reference.maintenance;
        for (name, store) in &report.stores {
            // A store that was removed while the report was in transit is missing, or has registered again and starts
            // from 0.
            let known = maintenance
                .stores()
                .iter()
                .find(|(known, _)| known == name && context.stores_removed == maintenance.removed);
            let bound = known.map_or(maintenance.clean_issued, |(_, bound)| *bound);
            ensure(store.bound <= bound, invariants::DURABLE, || {
                format!("{name} is reported as clean up to {}, but the log says {known:?}", store.bound)
            })?;
        }
        Ok(())
    }

    /// No transaction is open below a clean bound, so truncating below it must succeed.
    pub(super) fn check_truncated_before(&self, bound: WritePointer, truncated: Truncated) -> CheckResult {
        match truncated {
            Truncated::Done(_) => Ok(()),
            Truncated::InProgress(tx) => {
                violation(invariants::CLEAN, format!("{tx} is open, and stores cleaned up to {bound}"))
            }
        }
    }

    /// An acknowledged reset must be durable.
    pub(super) fn check_reset(&self, floor: WritePointer) -> CheckResult {
        let durable = self.reference.maintenance.floor;
        ensure(floor <= durable, invariants::DURABLE, || {
            format!("a reset below {floor} was acknowledged, but the durable floor is {durable}")
        })
    }

    /// An image must contain only durable state.
    pub(super) fn check_image(&mut self, bytes: &[u8], total: u64, context: &CallContext) -> CheckResult {
        if bytes.len() as u64 != total {
            return violation(invariants::PROTOCOL, format!("received {} of an image's {total} bytes", bytes.len()));
        }
        let SavedState { lsn, published, .. } = match SavedState::read(bytes) {
            Ok(saved) => saved,
            Err(error) => return violation(invariants::PROTOCOL, format!("cannot decode an image: {error}")),
        };
        self.probes.hit(Probe::ImageTaken);
        // A member numbers the records of its own log.
        let is_logged = lsn < self.reference.next_lsn() || self.knobs.is_cluster();
        let (csn, last) = (published.csn().0, self.reference.csn());
        ensure((context.acked_csn..=last).contains(&csn) && is_logged, invariants::DURABLE, || {
            format!("an image up to record {lsn} has {csn} commits, expected {} to {last}", context.acked_csn)
        })?;
        for (tx, known) in &self.reference.transactions {
            let status = published.status(*tx);
            let fits = match (status, known.tx_state) {
                (Status::Committed(csn), tx_state) => tx_state == TxState::Committed(csn.0),
                (Status::Open | Status::Refused, TxState::Committed(csn)) => csn > published.csn().0,
                (Status::Invalid(cause), TxState::Invalid(known)) => cause == known,
                (Status::Invalid(_), tx_state) => matches!(tx_state, TxState::Aborted | TxState::Truncated),
                (Status::Aborted, TxState::Truncated) => known.is_pruned != Some(false),
                (Status::Aborted, tx_state) => tx_state == TxState::Aborted,
                _ => true,
            };
            ensure(fits, invariants::DURABLE, || {
                format!("{tx} is {status:?} in an image, and {:?} on disk", known.tx_state)
            })?;
        }
        Ok(())
    }
}
