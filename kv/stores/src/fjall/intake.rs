//! Measures how a store takes commits, so that the committing threads can keep to the store's speed.
//!
//! A commit that becomes a version reads the row that it replaces. In a store that is larger than the memory, such a
//! commit waits for the disk, which an overwrite does not. So the store times its steps, and looks whether they replace
//! rows.
//!
//! The slowest step of each call is left out. A slow store is slow in many steps, whereas a pause of the machine hits a
//! single step, and says nothing about the time that the next bytes will take.

use std::mem;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::lock;
use crate::partitions::{Intake, Put, Step};

/// A store is *behind* once the counted steps of a single call have lasted this long, and for [`BEHIND_FOR`]
/// afterwards.
const SLOW_CALL: Duration = Duration::from_millis(100);
const BEHIND_FOR: Duration = Duration::from_secs(2);
/// The weight of a step halves with each such time that the store spends on later steps.
const HALF_LIFE: Duration = Duration::from_millis(200);
/// One row is looked up after this many rows, or after this many bytes.
const ROWS_PER_SAMPLE: u64 = 128;
const BYTES_PER_SAMPLE: u64 = 1 << 20;
/// Steps count as replacing rows if this many of the last eight samples have found a row.
const FOUND_SAMPLES_MIN: u32 = 2;

#[derive(Default)]
pub(super) struct IntakeGauge {
    /// Hints that guard no other memory, so their accesses are relaxed.
    may_be_behind: AtomicBool,
    replaces_cold_rows: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The weighted sums of the steps so far.
    seconds: f64,
    bytes: f64,
    behind_until: Option<Instant>,
    unsampled_rows: u64,
    unsampled_bytes: u64,
    /// A bit for each of the last samples, which is set if the row was absent.
    absent_samples: u8,
}

/// One call that applies steps.
#[derive(Default)]
pub(super) struct Call {
    slowest: TimedStep,
    /// The time of all other steps so far.
    counted: Duration,
}

#[derive(Clone, Copy, Default)]
pub(super) struct TimedStep {
    pub bytes: u64,
    pub time: Duration,
}

/// The writes of a step to the rows of tables.
fn writes_of<'s>(step: &'s Step<'_>) -> impl Iterator<Item = &'s Put<'s>> {
    step.overwrites.iter().chain(&step.puts).filter(|put| !crate::is_reserved(put.row))
}

/// The bytes that commits have written into a step. Its garbage records do not count, because no commit is charged for their bytes. With
/// small rows they are half of the step, and commits would go on faster than the store takes them.
pub(super) fn bytes_of(step: &Step<'_>) -> u64 {
    writes_of(step).map(|put| (put.row.len() + put.value.map_or(0, <[u8]>::len)) as u64).sum()
}

impl IntakeGauge {
    #[inline]
    pub fn read(&self) -> Intake {
        let is_hinted = self.may_be_behind.load(Ordering::Relaxed);
        let seconds_per_byte = if is_hinted { self.seconds_per_byte_at(Instant::now()) } else { 0.0 };
        Intake {
            seconds_per_byte,
            purge_seconds_per_byte: 0.0,
            replaces_cold_rows: self.replaces_cold_rows.load(Ordering::Relaxed),
        }
    }

    fn seconds_per_byte_at(&self, now: Instant) -> f64 {
        let state = lock(&self.state);
        if state.behind_until.is_some_and(|until| now < until) {
            return state.seconds / state.bytes;
        }
        self.may_be_behind.store(false, Ordering::Relaxed);
        0.0
    }

    /// Notes a step of `call` that has ended at `now`.
    pub fn note_step(&self, call: &mut Call, step: TimedStep, now: Instant) {
        let TimedStep { bytes, time } =
            if step.time > call.slowest.time { mem::replace(&mut call.slowest, step) } else { step };
        // A step that only moves the store's position has no time for each byte.
        if bytes == 0 {
            return;
        }
        call.counted += time;
        let seconds = time.as_secs_f64();
        let weight = (-seconds / HALF_LIFE.as_secs_f64()).exp2();
        let mut state = lock(&self.state);
        state.seconds = weight * state.seconds + seconds;
        state.bytes = weight * state.bytes + bytes as f64;
        if call.counted >= SLOW_CALL {
            state.behind_until = Some(now + BEHIND_FOR);
            self.may_be_behind.store(true, Ordering::Relaxed);
        }
    }

    /// Counts the writes of a step that has `bytes`. Returns the row to look up before the step, if a sample is due.
    pub fn next_sample<'s>(&self, step: &'s Step<'_>, bytes: u64) -> Option<&'s [u8]> {
        let mut state = lock(&self.state);
        state.unsampled_rows += (step.overwrites.len() + step.puts.len()) as u64;
        state.unsampled_bytes += bytes;
        if state.unsampled_rows < ROWS_PER_SAMPLE && state.unsampled_bytes < BYTES_PER_SAMPLE {
            return None;
        }
        (state.unsampled_rows, state.unsampled_bytes) = (0, 0);
        // The largest write stands for most of the step's bytes.
        writes_of(step).max_by_key(|put| put.value.map_or(0, <[u8]>::len)).map(|put| put.row)
    }

    pub fn note_sample(&self, was_found: bool) {
        let mut state = lock(&self.state);
        state.absent_samples = state.absent_samples << 1 | u8::from(!was_found);
        self.replaces_cold_rows.store(state.absent_samples.count_zeros() >= FOUND_SAMPLES_MIN, Ordering::Relaxed);
    }

    /// Says whether the store exceeds the memory. Until samples show otherwise, the steps of such a store replace rows.
    pub fn note_size(&self, exceeds_memory: bool) {
        let found_samples = lock(&self.state).absent_samples.count_zeros();
        self.replaces_cold_rows.store(exceeds_memory && found_samples >= FOUND_SAMPLES_MIN, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use seriatim_core::WritePointer;
    use seriatim_core::feed::Timeline;

    use super::*;
    use crate::partitions::Position;

    /// Notes a call whose steps have these bytes and milliseconds.
    fn note_call(gauge: &IntakeGauge, steps: &[(u64, u64)], now: Instant) {
        let mut call = Call::default();
        for &(bytes, ms) in steps {
            gauge.note_step(&mut call, TimedStep { bytes, time: Duration::from_millis(ms) }, now);
        }
    }

    #[test]
    fn only_a_slow_call_puts_the_store_behind_for_a_while() {
        let (gauge, start) = (IntakeGauge::default(), Instant::now());
        let at = |ms| start + Duration::from_millis(ms);
        note_call(&gauge, &[(1_000, 60); 2], at(0));
        assert_eq!(gauge.seconds_per_byte_at(at(0)), 0.0);
        note_call(&gauge, &[(1_000, 60); 3], at(120));
        assert_eq!((gauge.seconds_per_byte_at(at(2_000)) * 1e6).round(), 60.0);
        // Fast steps with many bytes soon outweigh the slow steps.
        note_call(&gauge, &[(1_000_000, 10); 2], at(200));
        assert!(gauge.seconds_per_byte_at(at(2_000)) < 0.2e-6);
        assert_eq!(gauge.seconds_per_byte_at(at(2_120)), 0.0);
    }

    #[test]
    fn garbage_records_are_no_bytes_of_commits() {
        let put = |row| Put { row, version: WritePointer(1), value: Some(b"1234") };
        let record = [&crate::RESERVED[..], b"g"].concat();
        let step = Step {
            partition: 0,
            timeline: Timeline(1),
            from: Position::default(),
            to: Position::default(),
            puts: vec![put(b"row"), put(&record)],
            overwrites: vec![put(b"other")],
            removals: Vec::new(),
            bound: WritePointer(0),
        };
        assert_eq!(bytes_of(&step), 16);
    }

    #[test]
    fn pause_of_the_machine_does_not_put_the_store_behind() {
        let (gauge, now) = (IntakeGauge::default(), Instant::now());
        note_call(&gauge, &[(400, 1), (400, 900), (400, 1)], now);
        note_call(&gauge, &[(0, 900); 3], now);
        assert_eq!(gauge.seconds_per_byte_at(now), 0.0);
    }

    #[test]
    fn new_rows_and_small_stores_replace_nothing_cold() {
        let gauge = IntakeGauge::default();
        let after_samples = |count, was_found| {
            (0..count).for_each(|_| gauge.note_sample(was_found));
            gauge.read().replaces_cold_rows
        };
        gauge.note_size(true);
        assert_eq!([after_samples(0, false), after_samples(8, false), after_samples(2, true)], [true, false, true]);
        gauge.note_size(false);
        assert!(!gauge.read().replaces_cold_rows);
    }
}
