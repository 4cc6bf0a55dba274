//! Virtual time. The event queue advances it, and faults step the wall clock.

use std::ops::Range;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use seriatim_net::Clock;

use crate::mutex::lock;

/// The wall clock at virtual time 0.
pub(crate) const EPOCH_MS: i64 = 1_800_000_000_000;

/// A virtual clock, shared by its clones.
#[derive(Clone)]
pub(crate) struct SimClock(Arc<ClockState>);

struct ClockState {
    now_us: AtomicU64,
    /// Sum of all wall clock steps.
    stepped_ms: AtomicI64,
}

impl SimClock {
    pub fn new() -> SimClock {
        // The monotonic clock of a machine does not start with the process.
        SimClock(Arc::new(ClockState { now_us: AtomicU64::new(1_000_000), stepped_ms: AtomicI64::new(0) }))
    }

    /// Virtual microseconds. Relaxed, here and below: there is one thread.
    pub fn now_us(&self) -> u64 {
        self.0.now_us.load(Ordering::Relaxed)
    }

    /// Advances the time to `at_us`, unless it is already later.
    pub fn advance_to(&self, at_us: u64) {
        self.0.now_us.fetch_max(at_us, Ordering::Relaxed);
    }

    /// Steps the wall clock without affecting the monotonic clock.
    pub fn step_wall_ms(&self, ms: i64) {
        self.0.stepped_ms.fetch_add(ms, Ordering::Relaxed);
    }

    /// True if steps have left the wall clock with an offset.
    pub fn has_stepped(&self) -> bool {
        self.stepped_ms() != 0
    }

    /// The offset of the wall clock from true time.
    pub fn stepped_ms(&self) -> i64 {
        self.0.stepped_ms.load(Ordering::Relaxed)
    }
}

impl Clock for SimClock {
    fn wall_ms(&self) -> u64 {
        (EPOCH_MS + (self.now_us() / 1_000) as i64 + self.stepped_ms()) as u64
    }

    fn monotonic(&self) -> Duration {
        Duration::from_micros(self.now_us())
    }
}

/// A machine's clock, shared by its clones. It may drift or stand still, and the process may pause between any two reads.
#[derive(Clone)]
pub(crate) struct NodeClock(Arc<Drift>);

struct Drift {
    /// The true time that the process has reached. It is ahead of the simulation while the process blocks on its disk,
    /// and behind while the process is paused.
    process_time: SimClock,
    /// Milliseconds that the monotonic clock advances in one true second.
    rate: u64,
    /// The monotonic clock at virtual time 0.
    first_us: u64,
    /// Clock reads left until the time jumps to `wakes_us`. Relaxed, here and below: there is one thread.
    clock_reads: AtomicU64,
    wakes_us: AtomicU64,
    /// The true times in which both clocks stand still.
    stops: Mutex<Vec<Range<u64>>>,
}

impl NodeClock {
    pub fn new(process_time: SimClock, rate: u64, first_us: u64) -> NodeClock {
        let (clock_reads, wakes_us) = (AtomicU64::new(0), AtomicU64::new(0));
        NodeClock(Arc::new(Drift { process_time, rate, first_us, clock_reads, wakes_us, stops: Mutex::default() }))
    }

    /// The true time that the process has reached.
    pub fn process_time(&self) -> &SimClock {
        &self.0.process_time
    }

    /// Simulates a pause: the time jumps to `wakes_us` at read number `clock_reads` from now. 0 cancels the pause.
    pub fn pause_after(&self, clock_reads: u64, wakes_us: u64) {
        self.0.clock_reads.store(clock_reads, Ordering::Relaxed);
        self.0.wakes_us.store(wakes_us, Ordering::Relaxed);
    }

    /// Stops both clocks for a true time that begins after all earlier stops.
    pub fn stop_during(&self, true_us: Range<u64>) {
        let mut stops = lock(&self.0.stops);
        // A process that was restarted during a stop may run before its end.
        let start = stops.last().map_or(0, |last| last.end).max(true_us.start);
        stops.push(start..true_us.end.max(start));
    }

    /// The true time that the clocks have missed so far.
    fn stopped_us(&self) -> u64 {
        let now_us = self.0.process_time.now_us();
        lock(&self.0.stops).iter().map(|stop| now_us.clamp(stop.start, stop.end) - stop.start).sum()
    }

    /// Converts a duration on this clock to true µs.
    pub fn to_real(&self, here: Duration) -> u64 {
        u64::try_from(here.as_micros()).unwrap_or(50_000).saturating_mul(1_000) / self.0.rate
    }

    fn count_read(&self) {
        let Drift { process_time, clock_reads, wakes_us, .. } = &*self.0;
        match clock_reads.load(Ordering::Relaxed) {
            0 => {}
            left => {
                clock_reads.store(left - 1, Ordering::Relaxed);
                if left == 1 {
                    process_time.advance_to(wakes_us.load(Ordering::Relaxed));
                }
            }
        }
    }
}

impl Clock for NodeClock {
    fn wall_ms(&self) -> u64 {
        self.count_read();
        let running_ms = (self.0.process_time.now_us() - self.stopped_us()) / 1_000;
        (EPOCH_MS + running_ms as i64 + self.0.process_time.stepped_ms()) as u64
    }

    fn monotonic(&self) -> Duration {
        self.count_read();
        let running_us = self.0.process_time.now_us() - self.stopped_us();
        Duration::from_micros(self.0.first_us + running_us * self.0.rate / 1_000)
    }
}
