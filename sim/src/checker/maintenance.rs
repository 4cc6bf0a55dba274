//! Checks of maintenance operations: clean bounds, pruning of invalid transactions, resets and images.

use seriatim_core::{Status, WritePointer};
use seriatim_net::SavedState;
use seriatim_wire::{CleanBound, PruneReport, StoreReply, Truncated};

use crate::client::Facts;
use crate::invariants;
use crate::probes::Probe;
use crate::reference::Standing;
use crate::violation::{Judged, broken, hold};
use crate::world::World;

impl World {
    /// An uncommitted write that reaches the store must be above the clean bound and must not be pruned.
    pub fn judge_write(&mut self, tx: WritePointer, pointer: WritePointer) -> Judged {
        let standing = self.reference.standing(tx);
        if matches!(standing, Some(Standing::Committed(_))) {
            return Ok(());
        }
        self.probes.hit_if(matches!(standing, Some(Standing::Invalid(_))), Probe::WroteAfterDeadline);
        let clean = self.reference.upkeep.clean_given;
        hold(pointer > clean, invariants::CLEAN, || {
            format!("{tx} writes version {pointer}, but the clean bound is {clean}")
        })?;
        hold(standing != Some(Standing::Truncated), invariants::FORGOTTEN, || {
            format!("{tx} writes after it was pruned")
        })
    }

    /// Snapshots no longer exclude these pointers, so no store may have versions with them.
    pub(super) fn judge_forgotten(&self, forgotten: &[WritePointer]) -> Judged {
        if forgotten.is_empty() {
            return Ok(());
        }
        let left = self.store.versions().find(|version| forgotten.contains(&version.pointer));
        hold(left.is_none(), invariants::FORGOTTEN, || format!("{left:?} was pruned but is still in a store"))
    }

    pub(super) fn judge_store(&mut self, said: &StoreReply, facts: &Facts) -> Judged {
        match said {
            StoreReply::CleanBound(bounds) => self.judge_clean_bound(*bounds),
            StoreReply::Pruning(report) => self.judge_report(report, facts),
            _ => Ok(()),
        }
    }

    /// Every transaction up to a clean bound must have ended and must be unable to write.
    fn judge_clean_bound(&mut self, CleanBound { clean, visible }: CleanBound) -> Judged {
        self.note("clean bound", &[("clean", clean.0), ("visible", visible.0)]);
        let given = &mut self.reference.upkeep.clean_given;
        *given = clean.max(*given);
        let open = self.reference.unended().next().filter(|tx| *tx <= clean);
        hold(open.is_none(), invariants::CLEAN, || format!("the clean bound is {clean}, but {open:?} has not ended"))?;
        let may_write = |tx| matches!(self.reference.standing(tx), Some(Standing::Invalid(_) | Standing::Truncated));
        let mut late = self.under_way.values().map(|(tx, write)| (*tx, write.version.pointer));
        let late = late.find(|(tx, pointer)| *pointer <= clean && may_write(*tx));
        hold(late.is_none(), invariants::CLEAN, || {
            format!("the clean bound is {clean}, but write {late:?} is in flight")
        })?;
        let mut writers = self.clients.iter().flat_map(|client| client.writers());
        let writer = writers.find(|(tx, until_us)| *tx <= clean && self.now() < *until_us && may_write(*tx));
        hold(writer.is_none(), invariants::CLEAN, || format!("the clean bound is {clean}, but {writer:?} may write"))?;
        self.judge_visible(visible)
    }

    /// A pruning report may contain only durable bounds.
    fn judge_report(&mut self, report: &PruneReport, facts: &Facts) -> Judged {
        self.judge_clean_bound(report.bounds)?;
        let upkeep = &self.reference.upkeep;
        for (name, store) in &report.stores {
            // A store that was removed while the report was in transit is missing, or has registered again and starts
            // from 0.
            let known =
                upkeep.stores().iter().find(|(known, _)| known == name && facts.stores_removed == upkeep.removed);
            let bound = known.map_or(upkeep.clean_given, |(_, bound)| *bound);
            hold(store.bound <= bound, invariants::DURABLE, || {
                format!("{name} is reported as clean up to {}, but the log says {known:?}", store.bound)
            })?;
        }
        Ok(())
    }

    /// No transaction is open below a clean bound, so truncating below it must succeed.
    pub(super) fn judge_truncated_before(&self, bound: WritePointer, truncated: Truncated) -> Judged {
        match truncated {
            Truncated::Done(_) => Ok(()),
            Truncated::InProgress(tx) => {
                broken(invariants::CLEAN, format!("{tx} is open, and stores cleaned up to {bound}"))
            }
        }
    }

    /// An acknowledged reset must be durable.
    pub(super) fn judge_reset(&self, floor: WritePointer) -> Judged {
        let durable = self.reference.upkeep.floor;
        hold(floor <= durable, invariants::DURABLE, || {
            format!("a reset below {floor} was acknowledged, but the durable floor is {durable}")
        })
    }

    /// An image must contain only durable state.
    pub(super) fn judge_image(&mut self, bytes: &[u8], total: u64, facts: &Facts) -> Judged {
        if bytes.len() as u64 != total {
            return broken(invariants::PROTOCOL, format!("received {} of an image's {total} bytes", bytes.len()));
        }
        let SavedState { lsn, published, .. } = match SavedState::read(bytes) {
            Ok(saved) => saved,
            Err(error) => return broken(invariants::PROTOCOL, format!("cannot decode an image: {error}")),
        };
        self.probes.hit(Probe::ImageTaken);
        let (csn, last) = (published.csn().0, self.reference.csn());
        hold((facts.told_csn..=last).contains(&csn) && lsn < self.reference.next_lsn(), invariants::DURABLE, || {
            format!("an image up to record {lsn} has {csn} commits, expected {} to {last}", facts.told_csn)
        })?;
        for (tx, known) in &self.reference.transactions {
            let status = published.status(*tx);
            let fits = match (status, known.standing) {
                (Status::Committed(csn), standing) => standing == Standing::Committed(csn.0),
                (Status::Open | Status::Refused, Standing::Committed(csn)) => csn > published.csn().0,
                (Status::Invalid(cause), Standing::Invalid(known)) => cause == known,
                (Status::Invalid(_), standing) => matches!(standing, Standing::Aborted | Standing::Truncated),
                (Status::Aborted, standing) => standing == Standing::Aborted,
                _ => true,
            };
            hold(fits, invariants::DURABLE, || {
                format!("{tx} is {status:?} in an image, and {:?} on disk", known.standing)
            })?;
        }
        Ok(())
    }
}
