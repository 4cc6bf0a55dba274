//! Slows commits down while old versions crowd the volume of an embedded store.
//!
//! A write leaves no old version if its entry can be [held back](crate::logged::feed::holdback) for a second or so. Faster
//! commits exceed the memory for such entries, and leave old versions. If the [early removal](crate::logged::garbage) of these
//! does not keep up, or cannot remove them, commits are limited to the rate at which all can be held back.

use std::sync::Mutex;
use std::time::Duration;

use crate::lock;

/// The time for which an entry is held back, with a margin.
const HELD_BACK_FOR: Duration = Duration::from_secs(2);
/// The longest pause after one commit, which must stay well below a client's timeout.
const PAUSE_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Throttle {
    /// The time at which the pauses of all commits so far are over.
    paid_at: Mutex<Duration>,
}

impl Throttle {
    /// The pause after a commit of `bytes`, if the entries that are held back may take `room_bytes`.
    pub fn pause_after(&self, bytes: usize, room_bytes: u64, now: Duration) -> Duration {
        let cost = HELD_BACK_FOR.mul_f64((bytes as f64 / room_bytes.max(1) as f64).min(1.0));
        let mut paid_at = lock(&self.paid_at);
        *paid_at = (now.max(*paid_at) + cost).min(now + PAUSE_MAX);
        *paid_at - now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_commits_share_one_rate() {
        let throttle = Throttle::default();
        let pause_ms = |bytes, now_ms| throttle.pause_after(bytes, 1_000, Duration::from_millis(now_ms)).as_millis();
        assert_eq!([pause_ms(125, 0), pause_ms(125, 0), pause_ms(125, 400)], [250, 500, 350]);
        assert_eq!([pause_ms(125, 9_000), pause_ms(50_000, 9_000)], [250, 2_000]);
    }
}
