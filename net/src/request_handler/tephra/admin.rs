//! The calls of Tephra's admin tools.

use rustc_hash::FxHashSet;
use seriatim_core::{Full, WritePointer};
use seriatim_tephra::{Pointers, Reply, SnapshotFile};
use seriatim_wal::Storage;

use super::{Context, PendingReply, RequestHandler, Undecided};

impl<S: Storage> RequestHandler<S> {
    pub(super) fn tephra_snapshot(&self, context: &Context<'_>) -> PendingReply {
        let file = SnapshotFile::of(self.group_commit.published(), context.now.wall_ms);
        context.ready(Reply::Snapshot(&file.encode()))
    }

    pub(super) fn tephra_reset(&mut self, context: &mut Context<'_>) -> Result<PendingReply, Undecided> {
        require_admin(context)?;
        context.latest.note(self.group_commit.reset()?.1);
        Ok(context.ready(Reply::Done))
    }

    pub(super) fn tephra_truncate(
        &mut self,
        context: &mut Context<'_>,
        all: Pointers<'_>,
    ) -> Result<PendingReply, Undecided> {
        require_admin(context)?;
        let (mut has_changed, named) = (false, all.iter().collect::<FxHashSet<_>>());
        for tx in all.iter() {
            // Tephra forgets single pointers, and the sequencer whole transactions. So all of them must be named.
            if !self.group_commit.published().checkpoints(tx).iter().all(|pointer| named.contains(pointer)) {
                continue;
            }
            has_changed |= match self.truncate(tx, &mut context.latest) {
                // The set is larger than the ring. The next attempt skips those that are forgotten by then.
                Err(Full::EventRing) => return Err(Undecided::Deferred),
                truncated => truncated?,
            };
        }
        Ok(context.ready(Reply::Changed(has_changed)))
    }

    pub(super) fn tephra_truncate_before(
        &mut self,
        context: &mut Context<'_>,
        time_ms: i64,
    ) -> Result<PendingReply, Undecided> {
        require_admin(context)?;
        let bound = WritePointer::at_ms(time_ms.try_into().unwrap_or(0));
        let published = self.group_commit.published();
        // A checkpoint at or above the bound must stay invalid, and so keeps its transaction and the later ones.
        let below = published.invalid_after(WritePointer(0)).map(|(tx, _)| tx).take_while(|tx| *tx < bound);
        let bound = below.filter(|tx| published.checkpoints(*tx).last() >= Some(&bound)).min().unwrap_or(bound);
        // Intervals do not count, since the clients do not see them.
        let has_changed = published.invalid().pointers.first().is_some_and(|first| first < bound);
        Ok(match self.group_commit.truncate_before(bound)? {
            Ok((_, ticket)) => {
                context.latest.note(ticket);
                context.ready(Reply::Changed(has_changed))
            }
            Err(open) => {
                let text =
                    format!("transaction {open} began before {time_ms} and is in progress: choose an earlier time");
                context.ready(Reply::InvalidTruncateTime(&text))
            }
        })
    }
}

/// Tephra's pruning runs Java plug-ins inside its server, which this one cannot.
pub(super) fn prune(context: &mut Context<'_>) -> PendingReply {
    if let Some(others) = context.gateway.prunes.happened(context.now.monotonic) {
        tracing::warn!(
            others,
            "pruneNow does nothing: remove invalid versions from all tables, then use `seriatim invalid truncate`"
        );
    }
    context.ready(Reply::Done)
}

fn require_admin(context: &Context<'_>) -> Result<(), Undecided> {
    if context.gateway.options.allow_admin {
        return Ok(());
    }
    let method = context.envelope.method.name();
    Err(Undecided::Failed(format!("{method} is disabled on this port: start the server with --tephra-admin")))
}
