//! Publishes without a log, for a sequencer that is never opened again. Events go from the ring straight into the published state.

use seriatim_core::Decided;
use seriatim_wal::Storage;

use super::GroupCommit;
use crate::clock::Now;
use crate::failure::{Failure, ReplayError};

impl<S: Storage> GroupCommit<S> {
    /// Replaces appending, submitting and publishing, which may then never be used in this run. Only the owner may tick.
    pub(crate) fn publish_unlogged(&mut self, now: Now) -> Result<(), Failure> {
        self.published.set_time(now.sequencer);
        self.published.set_commit_time(now.wall_ms);
        self.log.log_mut().note_time(now.wall_ms);
        self.advance_by(|this| this.apply_all().map_err(Failure::Replay))?;
        self.run.snapshots.advance(&mut self.published, &mut self.run.publisher);
        Ok(())
    }

    #[inline]
    fn apply_all(&mut self) -> Result<(), ReplayError> {
        while let Some(tick) = self.run.appender.take_queued() {
            self.apply_decided(&tick)?;
        }
        // Other threads may fill the ring as fast as it is drained.
        let end = self.run.publisher.next_ticket();
        while self.run.publisher.drained_to() < end
            && let Some(decided) = &self.run.publisher.take_decided()
        {
            self.apply_decided(decided)?;
        }
        self.run.writer.skip_to(self.run.publisher.drained_to().0);
        Ok(())
    }

    #[inline]
    fn apply_decided(&mut self, decided: &Decided) -> Result<(), ReplayError> {
        match decided {
            Decided::One(event) => self.tally.note(event),
            Decided::Bulk(bulk) => self.tally.note_bulk(bulk),
        }
        // A fence needs the snapshot of each transaction that ends.
        self.published.apply_decided(decided, self.run.fences.is_empty(), &mut |effect| self.run.take_effect(effect))
    }
}
