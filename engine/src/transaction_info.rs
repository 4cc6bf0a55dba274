//! The description of an open transaction, as listings and the pruning report show it.

use seriatim_core::{OpenView, Sequencer, SequencerTime};
use seriatim_wire::TransactionInfo;

use crate::clock::Now;

/// An open transaction as operators see it.
pub fn describe_open(open: &OpenView, core: &Sequencer, now: Now) -> TransactionInfo {
    let remaining = open.deadline.0.saturating_sub(now.sequencer.0);
    TransactionInfo {
        tx: open.tx,
        count: 1,
        status: open.status,
        kind: open.kind,
        deferred: open.deferred,
        detached: open.detached,
        remaining_ms: (open.deadline != SequencerTime::NEVER).then_some(remaining),
        session: open.owner,
        snapshot: open.snapshot,
        checkpoints: open.checkpoints,
        label: core.label(open.label),
    }
}
