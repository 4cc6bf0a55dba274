//! Keeps the age of a *spare* from shortening a time to live.
//!
//! A spare is a transaction that a client begins in advance, for a later call that only writes. Clients drop a spare
//! after 100 ms, but count that time from the arrival of its reply, which may be late. A table's time to live counts from
//! the write pointer, so a value that is put in an old spare could have expired before its call. The server refuses such
//! a commit. Every client then sends the same writes in a new transaction, and its program notices nothing.

use std::time::Duration;

use seriatim_wire::tables::{Action, Step, Timing};

use super::Held;
use crate::error::Error;
use crate::rows::internal::is_internal_table;

/// A spare may shorten a time to live by this time at most, and by at most this part of the time to live.
const LOSS_MAX: Duration = Duration::from_millis(100);
const LOSS_DIVISOR: u32 = 100;

impl Held<'_> {
    /// Fails if the step is the commit of a spare that is too old for the step's writes, which must be in the
    /// transaction. `begins_spare` says whether the step has the form with which a client begins a spare.
    #[inline]
    pub fn check_spare(&mut self, step: &Step<'_>, begins_spare: bool) -> Result<(), Error> {
        let was_spare = std::mem::replace(&mut self.is_spare, begins_spare);
        if was_spare && matches!(step.action, Action::Commit) && self.tx.may_write_expiring() {
            self.check_age(step)?;
        }
        Ok(())
    }

    #[inline(never)]
    fn check_age(&self, step: &Step<'_>) -> Result<(), Error> {
        let started = self.tx.started();
        let sent = started.lifetime().taken;
        // An idempotency key lives for a day, of which no spare takes a noticeable part.
        let of_application = self.written.iter().filter(|known| !is_internal_table(known.table.name()));
        for time_to_live in of_application.filter_map(|known| known.table.time_to_live()) {
            check_loss(sent.elapsed(), time_to_live)?;
        }
        // A key's own time counts from now. But this server cannot tell how late the sequencer's reply to the begin was.
        for (_, timing) in step.writes.with_timings() {
            if let Some(Timing::ExpiresAfter(ms)) = timing {
                check_loss(started.answered.saturating_duration_since(sent), Duration::from_millis(ms.get()))?;
            }
        }
        Ok(())
    }
}

fn check_loss(loss: Duration, time_to_live: Duration) -> Result<(), Error> {
    let max = LOSS_MAX.min(time_to_live / LOSS_DIVISOR);
    if loss <= max {
        return Ok(());
    }
    Err(Error::SnapshotTooOld { age_ms: loss.as_millis() as u64, max_ms: max.as_millis() as u64 })
}
