//! Converts the deadlines of keys between the time of a database and the real time, which exported files have.
//!
//! Keys expire by write pointers. After a run whose clock was ahead, the pointers stay ahead of the real time for long. An
//! import would then take living rows for expired, and an export would prolong their lives.

use serde::{Deserialize, Serialize};
use seriatim_core::WritePointer;
use seriatim_net::{Clock, SystemClock};

const MINUTE_MS: u64 = 60_000;
/// A smaller lead is ignored. Crashes and restores leave such leads, which the clock soon makes up.
const MINUTES_MIN: u64 = 5;

/// How far a database's write pointers are ahead of the real time. The lead is rounded to minutes, so that a repeated
/// import normally computes the same deadlines. The lead is negative if the sequencer's clock is behind.
#[derive(Serialize, Deserialize, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[serde(transparent)]
pub struct Lead {
    ms: i64,
}

impl Lead {
    fn of_time(time_ms: u64, real_ms: u64) -> Lead {
        let minutes = (time_ms.abs_diff(real_ms) + MINUTE_MS / 2) / MINUTE_MS;
        let ms = if minutes < MINUTES_MIN { 0 } else { (minutes * MINUTE_MS).cast_signed() };
        Lead { ms: if time_ms < real_ms { -ms } else { ms } }
    }

    /// The lead of a database that had reached `pointer` at the real time `real_ms`. An earlier pointer shows no lead,
    /// because the database may have been idle since.
    pub fn between(pointer: WritePointer, real_ms: u64) -> Lead {
        Lead::of_time(pointer.ms_since_epoch().max(real_ms), real_ms)
    }

    /// The lead of a sequencer's present time over this machine's clock.
    pub fn over_this_machine(sequencer_ms: u64) -> Lead {
        Lead::of_time(sequencer_ms, SystemClock::default().wall_ms())
    }

    /// The lead of this database over another database.
    pub fn over(self, other: Lead) -> Lead {
        Lead { ms: self.ms - other.ms }
    }

    /// The sum of this lead over one clock and of that clock's lead over another.
    pub fn plus(self, other: Lead) -> Lead {
        Lead { ms: self.ms + other.ms }
    }

    /// The size of the lead, without its sign.
    pub fn minutes(self) -> u64 {
        self.ms.unsigned_abs() / MINUTE_MS
    }

    /// Tells the operator if deadlines are converted.
    pub fn warn(self) {
        let minutes = self.minutes();
        let side = if self.ms < 0 { "behind" } else { "ahead of" };
        if minutes > 0 {
            tracing::warn!(
                "the database's time is {minutes} min {side} the clock, so any `expires_ms` is converted by that much"
            );
        }
    }

    /// A pointer that the database had reached at this time of its sequencer, however the lead was rounded.
    pub fn pointer_reached_at(self, real_ms: u64) -> WritePointer {
        WritePointer::at_ms(self.database_time(real_ms).saturating_sub(MINUTE_MS).max(real_ms))
    }

    pub fn real_time(self, database_ms: u64) -> u64 {
        database_ms.saturating_sub_signed(self.ms)
    }

    pub fn database_time(self, real_ms: u64) -> u64 {
        real_ms.saturating_add_signed(self.ms)
    }
}

/// The leads that a backup has measured, in the order of their times. Only changes are listed, so the list is normally
/// empty. The entries of a backup cannot tell the lead: they show neither idle time nor their real dates.
#[derive(Serialize, Deserialize, Clone, Default, PartialEq, Debug)]
pub struct Leads(Vec<Measurement>);

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Debug)]
struct Measurement {
    /// The first and the last time at which this lead was found.
    at_ms: u64,
    until_ms: u64,
    #[serde(rename = "lead_ms")]
    lead: Lead,
}

impl Leads {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn note(&mut self, at_ms: u64, lead: Lead) {
        let at_ms = self.0.last().map_or(at_ms, |last| last.until_ms.max(at_ms));
        match self.0.last_mut() {
            Some(last) if last.lead == lead => last.until_ms = at_ms,
            None if lead == Lead::default() => {}
            _ => self.0.push(Measurement { at_ms, until_ms: at_ms, lead }),
        }
    }

    /// The lead at a real time. Between two measurements it is the least possible lead, so that no key expires early.
    pub fn at(&self, real_ms: u64) -> Lead {
        let (earlier, later) = self.0.split_at(self.count_up_to(real_ms));
        let Some(before) = earlier.last() else { return Lead::default() };
        let Some(after) = later.first() else { return before.lead };
        // A lead falls fastest while the sequencer is stopped, because its pointers then do not advance.
        let passed_ms = real_ms.saturating_sub(before.until_ms);
        let if_stopped = Lead { ms: before.lead.ms.saturating_sub_unsigned(passed_ms) };
        after.lead.clamp(if_stopped, before.lead)
    }

    /// Forgets the measurements that no moment from this real time on needs.
    pub fn forget_before(&mut self, real_ms: u64) {
        let outdated = self.count_up_to(real_ms).saturating_sub(1);
        self.0.drain(..outdated);
    }

    fn count_up_to(&self, real_ms: u64) -> usize {
        self.0.partition_point(|measured| measured.at_ms <= real_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moment_between_measurements_has_the_least_possible_lead() {
        let mut leads = Leads::default();
        for (at_ms, ms) in [(10, 0), (20, 9), (30, 8), (40, 8), (60, 0)] {
            leads.note(at_ms, Lead { ms });
        }
        assert_eq!([15, 20, 25, 40, 45, 55, 99].map(|at_ms| leads.at(at_ms).ms), [0, 9, 8, 8, 3, 0, 0]);
        leads.forget_before(45);
        assert_eq!(leads.0.len(), 2);
        assert_eq!(leads.at(45).ms, 3);
    }
}
