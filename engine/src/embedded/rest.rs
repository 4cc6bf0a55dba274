//! Wakes a resting sequencer (`group_commit/window.rs`), whose pointers would show the time at which its window ended.

use std::sync::atomic::Ordering;

use seriatim_core::Ticket;

use super::Shared;
use super::log_writer::Step;
use crate::failure::Failure;

impl Shared {
    /// If the sequencer rests, waits until a new window is durable and the pointers have reached the clock.
    #[inline]
    pub(super) fn wake(&self) -> Result<(), Failure> {
        if self.is_resting.load(Ordering::Relaxed) { self.renew_window() } else { Ok(()) }
    }

    #[cold]
    fn renew_window(&self) -> Result<(), Failure> {
        loop {
            let mut writer = self.lock_writer()?;
            let now = writer.now();
            if writer.group_commit.wake(now) {
                writer.group_commit.tick(now);
                self.is_resting.store(false, Ordering::Relaxed);
                return Ok(());
            }
            // The maintenance in this step queues the window.
            self.write_group_as(&mut writer, Step::Append)?;
            drop(writer);
            self.wait_for(self.core.next_ticket().0.checked_sub(1).map(Ticket))?;
        }
    }
}
