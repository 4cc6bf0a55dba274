//! Tells a store that hangs from a store that is merely busy, by how long a thread that works on the store has to wait.
//! That is a background thread, or a committing thread that applies entries itself.
//!
//! A call to a store that hangs fails only after seconds, and other threads must keep away from the store long before
//! that. So a store counts as *silent* once such a thread has waited there for much longer than the store's
//! recent writes took. A wrong verdict costs little: the store's next answer ends it.

use std::time::Duration;

/// A store counts as silent after this many times the duration of its slowest recent write.
const PATIENCE_FACTOR: u32 = 2;
/// The shortest time without an answer after which a store counts as silent.
const PATIENCE_MIN: Duration = Duration::from_millis(500);
/// The longest such time. The drivers give up on a request after about as long.
const PATIENCE_MAX: Duration = Duration::from_secs(5);

/// The threads that are working on one store, and the store's last signs of life.
#[derive(Clone, Default)]
pub(super) struct Attendance {
    /// The number of threads that are doing a maintenance task for the store.
    threads: u32,
    /// When the store last answered, or when the first of these threads arrived if that was later.
    silent_since: Duration,
    /// The duration of the slowest recent write. It shrinks with each faster write.
    slowest_write: Duration,
}

impl Attendance {
    pub fn arrive(&mut self, now: Duration) {
        if self.threads == 0 {
            self.silent_since = now;
        }
        self.threads += 1;
    }

    pub fn leave(&mut self) {
        self.threads -= 1;
    }

    /// Notes that the store has answered a write of entries that was sent at `sent`.
    pub fn note_write(&mut self, sent: Duration, now: Duration) {
        let faded = self.slowest_write - self.slowest_write / 8;
        self.slowest_write = faded.max(now.saturating_sub(sent));
        self.silent_since = now;
    }

    /// Notes that the store has answered some other call.
    pub fn note_answer(&mut self, now: Duration) {
        self.silent_since = now;
    }

    pub fn is_attended(&self) -> bool {
        self.threads > 0
    }

    /// Whether a thread has been waiting for so long that the store probably hangs.
    pub fn is_silent(&self, now: Duration) -> bool {
        let patience = (PATIENCE_FACTOR * self.slowest_write).clamp(PATIENCE_MIN, PATIENCE_MAX);
        self.is_attended() && now >= self.silent_since + patience
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_store_gets_more_patience_than_a_fast_one() {
        let ms = Duration::from_millis;
        let mut store = Attendance::default();
        assert!(!store.is_silent(ms(10_000)), "no thread waits for it");
        store.arrive(ms(10_000));
        store.arrive(ms(10_400));
        assert_eq!([10_499, 10_500].map(|now| store.is_silent(ms(now))), [false, true]);
        store.note_write(ms(10_000), ms(11_000));
        assert_eq!([12_999, 13_000].map(|now| store.is_silent(ms(now))), [false, true]);
        (0..20).for_each(|_| store.note_write(ms(13_000), ms(13_000)));
        assert_eq!([13_499, 13_500].map(|now| store.is_silent(ms(now))), [false, true]);
    }
}
