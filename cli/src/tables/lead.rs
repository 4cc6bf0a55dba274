//! Converts the deadlines of keys between the time of a database and the real time, which exported files have.
//!
//! Keys expire by write pointers. After a run whose clock was ahead, the pointers stay ahead of the real time for long. An
//! import would then take living rows for expired, and an export would prolong their lives.

use seriatim_core::WritePointer;
use seriatim_kv::{Db, Error, RunOptions};
use seriatim_net::{Clock, SystemClock};

const MINUTE_MS: u64 = 60_000;
/// A smaller lead is ignored. Crashes and restores leave such leads, which the clock soon makes up.
const MINUTES_MIN: u64 = 5;

/// How far a database's write pointers are ahead of the real time. The lead is rounded to minutes, so that a repeated
/// import normally computes the same deadlines.
#[derive(Clone, Copy, Default)]
pub struct Lead {
    ms: u64,
}

impl Lead {
    /// The lead of a running database over this machine's clock.
    pub fn of(db: &Db) -> Result<Lead, Error> {
        let pointer = db.run_with(RunOptions::default(), |_| Ok(()))?.tx;
        Ok(Lead::between(pointer, SystemClock::default().wall_ms()))
    }

    /// The lead of a database that had reached `pointer` at the real time `real_ms`.
    pub fn between(pointer: WritePointer, real_ms: u64) -> Lead {
        let exact_ms = pointer.ms_since_epoch().saturating_sub(real_ms);
        let minutes = (exact_ms + MINUTE_MS / 2) / MINUTE_MS;
        if minutes < MINUTES_MIN {
            return Lead::default();
        }
        tracing::warn!(
            "the database's time is {minutes} min ahead, so any `expires_ms` is converted by that much: if this \
             machine's clock is wrong, correct it and repeat the command"
        );
        Lead { ms: minutes * MINUTE_MS }
    }

    pub fn real_time(self, database_ms: u64) -> u64 {
        database_ms.saturating_sub(self.ms)
    }

    pub fn database_time(self, real_ms: u64) -> u64 {
        real_ms.saturating_add(self.ms)
    }
}
