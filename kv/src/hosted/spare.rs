//! *Spares*: transactions that begin with a commit, for the client's next call that only writes.
//!
//! A spare's age must not shorten a time to live. Clients drop a spare
//! after 100 ms, but count that time from the arrival of its reply, which may be late. A table's time to live counts from
//! the write pointer, so a value that is put in an old spare could have expired before its call. The server refuses such
//! a commit. Every client then sends the same writes in a new transaction, and its program notices nothing.

use std::time::{Duration, Instant};

use seriatim_wire::tables::{Action, Step, Timing};

use super::{Held, Host, Start};
use crate::error::Error;
use crate::rows::internal::is_internal_table;
use crate::sequencer::{Begun, ChainedBegins};

/// A spare may shorten a time to live by this time at most, and by at most this part of the time to live.
const LOSS_MAX: Duration = Duration::from_millis(100);
const LOSS_DIVISOR: u32 = 100;

/// The spares that are to begin in the round trip of some commits. The caller must pass them to [`Host::take_spares`] afterwards.
#[derive(Default)]
pub struct Spares {
    pub(super) chained: ChainedBegins,
}

impl Host {
    /// Adds a spare with these options.
    pub fn ask_for_spare(&self, spares: &mut Spares, start: &Start) {
        spares.chained.asked_at.get_or_insert_with(Instant::now);
        spares.chained.wanted.push((self.beginning(start).options, start.label.clone()));
    }

    /// Returns the spares in the order of `starts`, which must be those that were asked for. `None` stands for one that has not begun.
    ///
    /// The replies to the commits wait for this call. So it asks no store, and does not fetch the commits of other processes that the
    /// new snapshots include. A spare that lacks those [needs preparation](Held::needs_preparation).
    pub fn take_spares<'s>(
        &self,
        spares: Spares,
        starts: impl Iterator<Item = &'s Start>,
    ) -> Vec<Option<Box<Held<'_>>>> {
        let Some(asked_at) = spares.chained.asked_at else { return Vec::new() };
        let mut answers = spares.chained.begun.into_iter();
        let mut all = Vec::from_iter(starts.map(|start| self.take_spare(answers.next()?.ok()?, start, asked_at)));
        assert!(answers.next().is_none(), "a spare is left over, and would stay open");
        Held::look_up_memory(all.iter_mut().flatten().map(Box::as_mut));
        all.iter_mut().flatten().for_each(|held| held.needs_preparation = held.memory.is_none());
        all
    }

    fn take_spare(&self, begun: Begun, start: &Start, asked_at: Instant) -> Option<Box<Held<'_>>> {
        // The first snapshot after a restart of the sequencer is checked against the stores.
        if !self.driver().has_admitted(&begun.snapshot) {
            self.sequencer().abandon(begun.tx);
            return None;
        }
        let is_queued = false;
        let begun = self.beginning(start).start(begun, asked_at, is_queued).ok()?;
        let mut held = Box::new(Held::new(self, begun, start.isolation));
        held.is_spare = true;
        Some(held)
    }
}

impl Held<'_> {
    /// Fails if the step is the commit of a spare that is too old for the step's writes, which must be in the
    /// transaction. `begins_spare` says whether the step is a begin without anything else, which a client may use as a spare too.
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
