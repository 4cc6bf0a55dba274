//! Ends orphans: the transactions of a client that did not reconnect within its grace period.

use seriatim_core::{End, InvalidCause, Kind, WritePointer};
use seriatim_wal::Storage;

use super::{RequestHandler, Step};

/// Open transactions that the search for orphans visits in one turn.
const ORPHAN_PAGE: usize = 2_048;

impl<S: Storage> RequestHandler<S> {
    /// Ends the open SHORT transactions of expired sessions in the page above `after`, and advances `after`.
    pub fn end_orphans(&self, after: &mut WritePointer, is_gone: impl Fn(u64) -> bool) -> Step {
        let (core, mut all) = (self.group_commit.core(), self.open_after(*after));
        for open in all.by_ref().take(ORPHAN_PAGE) {
            if open.kind == Kind::Short && !open.detached && is_gone(open.owner) {
                let end = match open.deferred {
                    // None of its writes reached a store.
                    true => core.abort(open.tx),
                    false => core.invalidate(open.tx, InvalidCause::Disconnected),
                };
                if matches!(end, End::Denied(_)) {
                    return Step::WaitsForLog;
                }
            }
            *after = open.tx;
        }
        if all.next().is_some() { Step::More } else { Step::Done }
    }
}
