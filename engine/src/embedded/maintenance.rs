//! The maintenance thread of an embedded sequencer. It advances the group commit every few milliseconds, unless there is a log
//! writer, and samples the metrics. While callers have handed the log over (`hand_over.rs`), it writes their groups too.

use std::sync::PoisonError;
use std::sync::atomic::Ordering;
use std::time::Duration;

use seriatim_core::Ticket;
use seriatim_core::text::with_causes;

use super::log_writer::{LogWriter, Step};
use super::{MAINTENANCE_EVERY, Shared};
use crate::failure::Failure;
use crate::monitoring::alarms::StallAlarm;

/// The shortest sleep between two paced steps. It is also the sleep while an awaited event is behind a slot of the ring that
/// another thread has yet to fill, because that thread may never ring the bell.
const PACED_SLEEP_MIN: Duration = Duration::from_micros(50);

/// Gives the log back to the callers when the maintenance thread ends, also in a panic.
struct GiveBack<'s>(&'s Shared);

impl Drop for GiveBack<'_> {
    fn drop(&mut self) {
        self.0.hand_over.turn_off();
        self.0.wait_queue.wake(self.0.released_to.load(Ordering::Acquire), true);
    }
}

impl Shared {
    /// The life of the maintenance thread.
    pub(super) fn maintain(&self) {
        self.maintain_until_stopped();
        // This thread stops the log, because it may have a write in flight.
        if self.has_log
            && let Ok(mut writer) = self.lock_writer()
        {
            let LogWriter { group_commit, times, clock, .. } = &mut *writer;
            match group_commit.stop(|| times.look(clock)) {
                Ok(()) => group_commit.finish_image(),
                Err(failure) => error!("stop: {}", with_causes(&failure)),
            }
        }
    }

    fn maintain_until_stopped(&self) {
        let (_give_back, mut disk) = (GiveBack(self), StallAlarm::of_disk());
        let (mut sampled_at, mut crowded_until, mut due_in) = (Duration::ZERO, Duration::ZERO, MAINTENANCE_EVERY);
        while self.sleep_unless_stopping(std::mem::take(&mut due_in)) {
            self.check_stall(&mut disk);
            let is_sample_due = self.is_sample_due(sampled_at);
            let wants_log = self.hand_over.is_wanted(&mut crowded_until, self.started.0.elapsed());
            let is_needed = is_sample_due || wants_log || self.hand_over.is_on();
            let writer = if is_needed { self.compete_for_writer() } else { self.try_lock_writer() };
            let Some(mut writer) = writer else { continue };
            // An earlier failure was reported when it happened.
            if writer.check().is_err() {
                self.queues.clear();
                self.hand_over.turn_off();
                continue;
            }
            self.pointer_clock.update(&mut writer);
            writer.group_commit.retire_snapshots();
            let stepped = match self.take_log_if(wants_log, &writer) {
                true => self.write_paced(&mut writer).map(|next| due_in = next),
                false => self.write_group_as(&mut writer, Step::Start),
            };
            if let Err(failure) = stepped {
                self.hand_over.turn_off();
                error!("{}", with_causes(&failure));
            }
            if is_sample_due {
                self.sample(&mut writer);
                sampled_at = self.started.0.elapsed();
            }
        }
    }

    /// Sleeps until the next maintenance, or while the log is handed over at most for `due_in`. False if the sequencer stops.
    fn sleep_unless_stopping(&self, due_in: Duration) -> bool {
        let is_handed_over = self.hand_over.is_on();
        if is_handed_over {
            self.hand_over.sleep(due_in.clamp(PACED_SLEEP_MIN, MAINTENANCE_EVERY));
        }
        let stopping = self.stopping.lock().unwrap_or_else(PoisonError::into_inner);
        if *stopping || is_handed_over {
            return !*stopping;
        }
        !*self.stop_signal.wait_timeout(stopping, MAINTENANCE_EVERY).unwrap_or_else(PoisonError::into_inner).0
    }

    /// Turns the hand-over on or off, and returns whether it is on. On a full disk the callers have to time their waits.
    fn take_log_if(&self, is_wanted: bool, writer: &LogWriter) -> bool {
        if !is_wanted || writer.group_commit.is_out_of_space() {
            self.hand_over.turn_off();
        } else if !self.hand_over.is_on() && self.hand_over.turn_on(writer.group_commit.log().wake_fd()) {
            // The callers that are asleep already have asked for nothing.
            self.core.next_ticket().0.checked_sub(1).into_iter().for_each(|last| self.hand_over.request(Ticket(last)));
        }
        self.hand_over.is_on()
    }

    /// Publishes the durable groups, and starts the next group if it is due. Returns the time until the next step.
    fn write_paced(&self, writer: &mut LogWriter) -> Result<Duration, Failure> {
        let (awaited, released_before) = (self.hand_over.awaited(), writer.group_commit.released_to());
        awaited.into_iter().for_each(|ticket| writer.group_commit.request_sync_to(ticket));
        // No other log writer may start a group beside those in flight, since it would not wait for that group.
        writer.group_commit.pace_groups();
        let stepped = self.write_group_as(writer, Step::Paced);
        let now = writer.now();
        let due_in = writer.group_commit.next_write_due_in(now).unwrap_or(MAINTENANCE_EVERY);
        writer.group_commit.stop_pacing();
        let log = &writer.group_commit;
        // The log may not signal again for a further group that is durable already, and the group that was published last may
        // have held the open group back.
        let may_have_more = log.released_to() != released_before && (log.is_in_flight() || log.is_awaited());
        let is_in_ring = awaited.is_some_and(|ticket| ticket.0 >= log.drained_to());
        stepped.map(|()| if may_have_more || is_in_ring { Duration::ZERO } else { due_in })
    }
}
