//! The calls of Tephra's admin tools.

use rustc_hash::FxHashSet;
use seriatim_core::{Full, WritePointer};
use seriatim_engine::driver::decide::Due;
use seriatim_tephra::{Pointers, Reply, SnapshotFile};
use seriatim_wal::Storage;
use seriatim_wire::Truncated;

use super::{CallContext, Decided, Undecided};
use crate::request_handler::PendingReply;

impl<S: Storage> CallContext<'_, S> {
    pub(super) fn snapshot(&self) -> PendingReply {
        let file = SnapshotFile::of(self.handler.group_commit.published(), self.now.wall_ms);
        self.ready(Reply::Snapshot(&file.encode()))
    }

    pub(super) fn reset(&mut self) -> Decided {
        self.require_admin()?;
        Ok(self.handler.group_commit.reset()?.map(|_| self.ready(Reply::Done)))
    }

    pub(super) fn truncate(&mut self, all: Pointers<'_>) -> Decided {
        self.require_admin()?;
        let (mut due, named) = (Due::now(false), all.iter().collect::<FxHashSet<_>>());
        for tx in all.iter() {
            // Tephra forgets single pointers, and the sequencer whole transactions. So all of them must be named.
            if !self.handler.group_commit.published().checkpoints(tx).iter().all(|pointer| named.contains(pointer)) {
                continue;
            }
            let has_changed = match self.handler.group_commit.truncate(tx) {
                // The set is larger than the ring. The next attempt skips those that are forgotten by then.
                Err(Full::EventRing) => return Err(Undecided::Deferred),
                truncated => due.absorb(truncated?),
            };
            due.answer |= has_changed;
        }
        Ok(due.map(|has_changed| self.ready(Reply::Changed(has_changed))))
    }

    pub(super) fn truncate_before(&mut self, time_ms: i64) -> Decided {
        self.require_admin()?;
        let bound = WritePointer::at_ms(time_ms.try_into().unwrap_or(0));
        let published = self.handler.group_commit.published();
        // A checkpoint at or above the bound must stay invalid, and so keeps its transaction and the later ones.
        let below = published.invalid_after(WritePointer(0)).map(|(tx, _)| tx).take_while(|tx| *tx < bound);
        let bound = below.filter(|tx| published.checkpoints(*tx).last() >= Some(&bound)).min().unwrap_or(bound);
        // Intervals do not count, since the clients do not see them.
        let has_changed = published.invalid().pointers.first().is_some_and(|first| first < bound);
        Ok(self.handler.group_commit.truncate_before(bound)?.map(|truncated| match truncated {
            Truncated::Done(_) => self.ready(Reply::Changed(has_changed)),
            Truncated::InProgress(open) => self.ready(Reply::InvalidTruncateTime(&format!(
                "transaction {open} began before {time_ms} and is in progress: choose an earlier time"
            ))),
        }))
    }

    /// Tephra's pruning runs Java plug-ins inside its server, which this one cannot.
    pub(super) fn prune(&mut self) -> PendingReply {
        if let Some(others) = self.gateway.prunes.happened(self.now.monotonic) {
            tracing::warn!(
                others,
                "pruneNow does nothing: remove invalid versions from all tables, then use `seriatim invalid truncate`"
            );
        }
        self.ready(Reply::Done)
    }

    fn require_admin(&self) -> Result<(), Undecided> {
        if self.gateway.options.allow_admin {
            return Ok(());
        }
        let method = self.envelope.method.name();
        Err(Undecided::Failed(format!("{method} is disabled on this port: start the server with --tephra-admin")))
    }
}
