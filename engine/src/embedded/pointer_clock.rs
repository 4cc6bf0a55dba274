//! Advances the pointers of an idle sequencer to the clock.
//!
//! The log writer ticks only after a pointer was taken, so that time alone writes nothing. The first caller after an idle
//! period must therefore tick itself, even while another thread is the log writer. Otherwise its pointer would show the time
//! of the previous call, and values expire by write pointers.
//!
//! The log writer may be waiting for the disk, and a begin must not. So that caller ticks without the lock, as a server's
//! workers do, and reads the time from the [`Anchor`] of the last maintenance.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use super::Shared;
use super::log_writer::LogWriter;
use crate::clock::{Anchor, Now, SystemClock};

/// What the maintenance thread tells the callers about an idle period.
pub(super) struct Idle {
    /// At the last maintenance, no pointer had been taken since the last tick. A caller clears this with a release after its
    /// tick, paired with the acquire of the next caller, whose pointer is then beyond that tick.
    is_idle: AtomicBool,
    /// The time that pointers follow.
    anchor: Mutex<Anchor>,
    clock: SystemClock,
}

impl Idle {
    pub(super) fn new(writer: &mut LogWriter) -> Idle {
        Idle { is_idle: AtomicBool::new(true), anchor: Mutex::new(pointer_anchor(writer)), clock: writer.clock }
    }

    /// Called in each maintenance.
    pub(super) fn note(&self, writer: &mut LogWriter) {
        let is_idle = writer.group_commit.is_idle();
        if is_idle {
            *self.anchor.lock().unwrap_or_else(PoisonError::into_inner) = pointer_anchor(writer);
        }
        self.is_idle.store(is_idle, Ordering::Release);
    }

    fn pointer_clock_ms(&self) -> u64 {
        let anchor = *self.anchor.lock().unwrap_or_else(PoisonError::into_inner);
        let (now, _is_steady) = anchor.look(&self.clock);
        now.wall_ms
    }
}

fn pointer_anchor(writer: &mut LogWriter) -> Anchor {
    let now = writer.now();
    writer.times.anchor(Now { wall_ms: writer.group_commit.pointer_clock_ms(now), ..now })
}

impl Shared {
    /// Call it before a pointer is taken.
    #[inline]
    pub(super) fn tick_if_idle(&self) {
        if self.idle.is_idle.load(Ordering::Acquire) {
            self.end_idle_period();
        }
    }

    #[cold]
    fn end_idle_period(&self) {
        // Without a log, the writer waits for no disk, and does not look for the ticks of other threads.
        let writer = if self.has_log { self.try_lock_writer() } else { self.lock_writer().ok() };
        match writer {
            Some(mut writer) if writer.check().is_ok() => {
                let now = writer.now();
                writer.group_commit.tick(now);
            }
            None if self.has_log => self.core.tick(self.idle.pointer_clock_ms()),
            // The sequencer has failed, so nothing more can commit.
            _ => return,
        }
        self.idle.is_idle.store(false, Ordering::Release);
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use seriatim_core::{BeginOptions, ChangeSet, Status};
    use seriatim_wal::MemoryStorage;

    use super::*;
    use crate::clock::Clock;
    use crate::embedded::log_writer::LogWriterGuard;
    use crate::{Embedded, Options};

    /// Becomes the log writer of a sequencer that the maintenance has found idle.
    fn lock_idle(embedded: &Embedded) -> LogWriterGuard<'_> {
        let shared = &embedded.inner.shared;
        let mut writer = shared.lock_writer().unwrap();
        let now = writer.now();
        writer.group_commit.tick(now);
        shared.idle.note(&mut writer);
        writer
    }

    /// Waits until the wall clock has advanced by `ms`, and returns its time.
    fn let_pass(ms: u64) -> u64 {
        let clock = SystemClock::default();
        let until_ms = clock.wall_ms() + ms;
        while clock.wall_ms() < until_ms {
            thread::yield_now();
        }
        until_ms
    }

    #[test]
    fn first_begin_beside_the_log_writer_follows_the_clock() {
        let disk = MemoryStorage::new();
        let open = || Embedded::over(Box::new(disk.clone()), &Options::default()).unwrap().0;
        let embedded = open();
        let writer = lock_idle(&embedded);
        let called_ms = let_pass(5);
        let tx = embedded.begin(&BeginOptions::default()).unwrap().first;
        drop(writer);
        assert!(tx.ms_since_epoch() >= called_ms, "{} ms behind", called_ms - tx.ms_since_epoch());
        // The log must have the jump before the commit.
        let number = embedded.commit(tx, &ChangeSet::default()).unwrap();
        drop(embedded);
        assert_eq!(open().status(tx), Status::Committed(number));
    }

    #[test]
    fn first_timestamp_without_a_log_follows_the_clock() {
        let embedded = Embedded::in_memory(&Options::default()).unwrap();
        let writer = lock_idle(&embedded);
        let called_ms = let_pass(5);
        let timestamp = thread::scope(|scope| {
            let caller = scope.spawn(|| embedded.timestamps(1).unwrap());
            // The result is the same if the caller comes later, but then it does not meet the lock.
            let_pass(20);
            drop(writer);
            caller.join().unwrap()
        });
        assert!(timestamp.ms_since_epoch() >= called_ms, "{} ms behind", called_ms - timestamp.ms_since_epoch());
    }
}
