//! Publishes without a log, for a sequencer that is never opened again. Events go from the ring straight into the published state.

use seriatim_core::Decided;
use seriatim_wal::Storage;

use super::GroupCommit;
use crate::clock::Now;
use crate::failure::{Failure, ReplayError};

impl<S: Storage> GroupCommit<S> {
    /// Replaces appending, submitting and publishing, which may then never be used in this run. Only the owner may tick.
    pub(crate) fn publish_unlogged(&mut self, now: Now) -> Result<(), Failure> {
        debug_assert!(self.run.writer.in_flight().is_none(), "a run without a log has submitted a group");
        self.published.set_time(now.sequencer);
        self.published.set_commit_time(now.wall_ms);
        self.advance_by(|this| this.apply_all(now.wall_ms).map_err(Failure::Replay))?;
        self.run.snapshots.advance(&mut self.published, &mut self.run.publisher);
        Ok(())
    }

    #[inline]
    fn apply_all(&mut self, time_ms: u64) -> Result<(), ReplayError> {
        let mut records = 0;
        while let Some(tick) = self.run.appender.take_queued() {
            records += self.apply_decided(&tick)?;
        }
        // Other threads may fill the ring as fast as it is drained.
        let end = self.run.publisher.next_ticket();
        while self.run.publisher.drained_to() < end
            && let Some(decided) = &self.run.publisher.take_decided()
        {
            records += self.apply_decided(decided)?;
        }
        self.log.log_mut().note_unlogged(records, time_ms);
        self.run.writer.skip_to(self.run.publisher.drained_to().0);
        Ok(())
    }

    /// Returns the number of records that a log would have taken.
    #[inline]
    fn apply_decided(&mut self, decided: &Decided) -> Result<u64, ReplayError> {
        let records = match decided {
            Decided::One(event) => {
                self.tally.note(event);
                1
            }
            Decided::Bulk(bulk) => {
                self.tally.note_bulk(bulk);
                bulk.iter().len() as u64 + u64::from(bulk.feed_record().is_some())
            }
        };
        // A fence needs the snapshot of each transaction that ends.
        let in_ranges = self.run.fences.is_empty();
        self.published.apply_decided(decided, in_ranges, &mut |effect| self.run.take_effect(effect)).map(|()| records)
    }
}
