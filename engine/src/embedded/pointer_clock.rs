//! Keeps the pointers of an embedded sequencer close to the clock, because values expire by write pointers.
//!
//! The log writer ticks only after a pointer was taken, so that time alone writes nothing. It also makes no tick while it
//! waits for the disk, or while the process is paused. So before a caller begins or takes a timestamp, it compares the
//! counter with the clock, and ticks if the counter lags.
//!
//! A begin must not wait for the disk. If another thread is the log writer, the caller therefore ticks without the lock, and
//! tells the time from the [`Reading`] of the last maintenance. The caller waits for the lock only if there is no log, or if the
//! wall clock has leapt since that reading.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Mutex, PoisonError};

use seriatim_core::Full;

use super::Shared;
use super::log_writer::LogWriter;
use crate::clock::{Anchor, SystemClock, coarse_wall_ms};

/// How far the counter may be behind the clock. Under load the log writer ticks more often, so callers have no need to.
const LAG_MS_MAX: u64 = 10;

/// The time that pointers follow, for threads that are not the log writer.
pub(super) struct PointerClock {
    /// The lead of that time over [`coarse_wall_ms`]. Relaxed: the lead only decides whether a caller tries a tick.
    lead_ms: AtomicI64,
    reading: Mutex<Reading>,
    clock: SystemClock,
}

#[derive(Clone, Copy)]
struct Reading {
    anchor: Anchor,
    /// The lead of the pointers' time over the anchor's. It is 0 unless an earlier run had a clock that was ahead.
    pace_lead_ms: u64,
    /// See [`PointerClock::lead_ms`].
    lead_ms: i64,
}

impl Reading {
    fn take(writer: &mut LogWriter) -> Reading {
        // In this order, a pause between the two readings makes the lead too large, which only costs needless ticks.
        let coarse_ms = coarse_wall_ms();
        let now = writer.now();
        let pointer_ms = writer.group_commit.pointer_clock_ms(now);
        Reading {
            anchor: writer.times.anchor(now),
            pace_lead_ms: pointer_ms - now.wall_ms,
            lead_ms: pointer_ms as i64 - coarse_ms as i64,
        }
    }
}

impl PointerClock {
    pub(super) fn new(writer: &mut LogWriter) -> PointerClock {
        let reading = Reading::take(writer);
        PointerClock { lead_ms: AtomicI64::new(reading.lead_ms), reading: Mutex::new(reading), clock: writer.clock }
    }

    /// Called in each maintenance.
    pub(super) fn update(&self, writer: &mut LogWriter) {
        let reading = Reading::take(writer);
        *self.reading.lock().unwrap_or_else(PoisonError::into_inner) = reading;
        self.lead_ms.store(reading.lead_ms, Ordering::Relaxed);
    }

    /// Cheap, but misled by a step of the wall clock since the last maintenance.
    #[inline]
    fn estimate_ms(&self) -> u64 {
        coarse_wall_ms().saturating_add_signed(self.lead_ms.load(Ordering::Relaxed))
    }

    /// `None` if the wall clock has leapt since the last maintenance. Only the log writer can tell a step from a suspension.
    fn steady_ms(&self) -> Option<u64> {
        let reading = *self.reading.lock().unwrap_or_else(PoisonError::into_inner);
        let (now, is_steady) = reading.anchor.look(&self.clock);
        is_steady.then_some(now.wall_ms + reading.pace_lead_ms)
    }
}

impl Shared {
    /// Call it before a begin or a timestamp takes its pointer. Fails if the window has ended before the present.
    #[inline]
    pub(super) fn tick_if_behind(&self) -> Result<(), Full> {
        let counter_ms = self.core.next_pointer().ms_since_epoch();
        if counter_ms + LAG_MS_MAX < self.pointer_clock.estimate_ms() { self.catch_up() } else { Ok(()) }
    }

    #[cold]
    fn catch_up(&self) -> Result<(), Full> {
        // A tick ends at the end of the window. The next window may arrive before the caller takes its pointer, which would then
        // be as old as that end.
        match self.tick_as_caller() {
            Some(time_ms) if self.core.next_pointer().ms_since_epoch() < time_ms => Err(Full::Window),
            _ => Ok(()),
        }
    }

    /// Returns the time of the tick. There is no tick if the log has failed or is full, since nothing new can commit then.
    fn tick_as_caller(&self) -> Option<u64> {
        if self.is_out_of_space.load(Ordering::Relaxed) {
            return None;
        }
        let mut writer = match (self.try_lock_writer(), self.pointer_clock.steady_ms()) {
            (Some(writer), _) => writer,
            // Without a log, the lock's holder waits for no disk, and does not collect the ticks of other threads.
            (None, Some(time_ms)) if self.has_log => {
                self.core.tick(time_ms);
                return Some(time_ms);
            }
            (None, _) => self.lock_writer().ok()?,
        };
        writer.check().ok()?;
        let now = writer.now();
        writer.group_commit.tick(now);
        Some(writer.group_commit.pointer_clock_ms(now))
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use seriatim_core::{BeginOptions, ChangeId, ChangeSet, Status, WritePointer};
    use seriatim_wal::MemoryStorage;

    use super::*;
    use crate::clock::Clock;
    use crate::embedded::MAINTENANCE_EVERY;
    use crate::run::WINDOW_MS;
    use crate::{Embedded, Options};

    /// Waits until the counter lags the clock by too much, and returns the time.
    fn let_counter_lag(embedded: &Embedded) -> u64 {
        let shared = &embedded.inner.shared;
        while shared.pointer_clock.estimate_ms() <= shared.core.next_pointer().ms_since_epoch() + LAG_MS_MAX {
            thread::yield_now();
        }
        SystemClock::default().wall_ms()
    }

    fn assert_is_from(pointer: WritePointer, called_ms: u64) {
        assert!(pointer.ms_since_epoch() >= called_ms, "{} ms behind", called_ms - pointer.ms_since_epoch());
    }

    #[test]
    fn begins_beside_the_log_writer_follow_the_clock() {
        let disk = MemoryStorage::new();
        let open = || Embedded::over(Box::new(disk.clone()), &Options::default()).unwrap().0;
        let embedded = open();
        let writer = embedded.inner.shared.lock_writer().unwrap();
        let begun = [(); 2].map(|()| {
            let called_ms = let_counter_lag(&embedded);
            (embedded.begin(&BeginOptions::default()).unwrap().first, called_ms)
        });
        drop(writer);
        begun.iter().for_each(|(tx, called_ms)| assert_is_from(*tx, *called_ms));
        // The log must have the jumps before the commit.
        let (tx, _) = begun[1];
        let number = embedded.commit(tx, &ChangeSet::default()).unwrap();
        drop(embedded);
        assert_eq!(open().status(tx), Status::Committed(number));
    }

    #[test]
    fn overdue_waiter_beside_the_log_writer_follows_the_clock() {
        let (embedded, _) = Embedded::over(Box::new(MemoryStorage::new()), &Options::default()).unwrap();
        let (queue, impatient) =
            (ChangeId::of(b"hot"), BeginOptions { timeout_ms: Some(100), ..BeginOptions::default() });
        let _writer = embedded.inner.shared.lock_writer().unwrap();
        embedded.begin_queued(&BeginOptions::default(), None, queue).unwrap();
        let called_ms = SystemClock::default().wall_ms();
        let begun = embedded.begin_queued(&impatient, None, queue).unwrap();
        // The coarse clock may itself lag by as much as the counter.
        assert_is_from(begun.first, called_ms + impatient.queue_wait_ms() - 2 * LAG_MS_MAX);
    }

    #[test]
    fn timestamp_without_a_log_follows_the_clock() {
        let embedded = Embedded::in_memory(&Options::default()).unwrap();
        let writer = embedded.inner.shared.lock_writer().unwrap();
        let called_ms = let_counter_lag(&embedded);
        let timestamp = thread::scope(|scope| {
            let caller = scope.spawn(|| embedded.timestamps(1).unwrap());
            // The result is the same if the caller comes later, but then it does not meet the lock.
            (0..1_000).for_each(|_| thread::yield_now());
            drop(writer);
            caller.join().unwrap()
        });
        assert_is_from(timestamp, called_ms);
    }

    #[test]
    fn begin_after_a_pause_beyond_the_window_follows_the_clock() {
        let (embedded, _) = Embedded::over(Box::new(MemoryStorage::new()), &Options::default()).unwrap();
        let (shared, clock) = (&embedded.inner.shared, SystemClock::default());
        // Nothing renews the window while this lock is held, as in a paused process.
        let writer = shared.lock_writer().unwrap();
        let window_end_ms = clock.wall_ms() + WINDOW_MS;
        while shared.pointer_clock.estimate_ms() <= window_end_ms + 2 * LAG_MS_MAX {
            thread::sleep(MAINTENANCE_EVERY);
        }
        assert_eq!(shared.tick_if_behind(), Err(Full::Window));
        let called_ms = clock.wall_ms();
        drop(writer);
        assert_is_from(embedded.begin(&BeginOptions::default()).unwrap().first, called_ms);
    }
}
