//! The samples of earlier runs, by which the visibility bound rises although no run lasts for a snapshot age.
//!
//! A restarted sequencer logs the settled pointer of its first snapshot, at most four times in a snapshot age. A long
//! run logs no further sample, so the removal of old versions pauses for one snapshot age after such a run has ended.

use std::time::Duration;

use seriatim_core::event::Event;
use seriatim_core::{Published, SequencerTime, StartSample, WritePointer};

/// The log keeps at most this many samples for each snapshot age, however often the server restarts.
const SAMPLES_PER_AGE: u32 = 4;

/// The samples that a run has found in the log.
pub(super) struct EarlierSamples {
    /// Oldest first.
    samples: Vec<StartSample>,
    /// The last durable time when the run began.
    found_at: SequencerTime,
    /// Whether a transaction had finished before this run. The first run of a log has nothing to pass on.
    has_history: bool,
}

impl EarlierSamples {
    pub fn new(published: &Published) -> EarlierSamples {
        EarlierSamples {
            samples: published.start_samples().collect(),
            found_at: published.time(),
            has_history: published.read_pointer() > WritePointer(0),
        }
    }

    /// The time that has at least passed since a sample, when this run has lasted for `uptime`.
    fn age_of(&self, sample: &StartSample, uptime: Duration) -> Duration {
        let now = Duration::from_millis(self.found_at.0) + uptime;
        now.saturating_sub(Duration::from_millis(sample.time.0))
    }

    /// The samples that have at least this age, oldest first.
    fn aged(&self, age: Duration, uptime: Duration) -> &[StartSample] {
        &self.samples[..self.samples.partition_point(|sample| self.age_of(sample, uptime) >= age)]
    }

    /// The pointer that these samples show to be settled in every snapshot that is younger than `age`.
    pub fn settled(&self, age: Duration, uptime: Duration) -> WritePointer {
        self.aged(age, uptime).last().map_or(WritePointer(0), |sample| sample.settled)
    }

    /// The events that log the first sample of this run, and remove the samples that no later run needs.
    pub fn pass_on(&self, first: StartSample, age: Duration, at_ms: u64) -> Vec<Event> {
        let is_worth_keeping = self.samples.last().is_none_or(|newest| {
            newest.settled < first.settled && self.age_of(newest, Duration::ZERO) >= age / SAMPLES_PER_AGE
        });
        if !(self.has_history && is_worth_keeping) {
            return Vec::new();
        }
        let superseded = self.aged(age, Duration::ZERO).split_last().map_or(&[][..], |(_, older)| older);
        let mut events = Vec::from_iter(superseded.iter().map(|sample| sample.removing_event()));
        // A sample that was dated too early would later pass for older than it is.
        events.push(StartSample { time: first.time.max(self.found_at), ..first }.adding_event(at_ms));
        events
    }
}
