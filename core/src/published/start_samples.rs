//! What the log remembers of the first snapshot of recent runs.
//!
//! Old versions may be removed once no reader can have a snapshot that needs them, which takes one snapshot age. A server
//! that restarts more often would never get there by its own measurements. So each run leaves one sample, as the name of a
//! bookmark. Sequencer time goes on across runs and never outruns real time, so a later run knows how old the sample is at least.

use super::Published;
use crate::event::Event;
use crate::pointer::{SequencerTime, WritePointer};
use crate::store::StoreName;

const PREFIX: &str = "\0server/sample/";

/// From `time` on, every pointer up to `settled` is settled in each snapshot that the sequencer hands out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StartSample {
    /// When the sample was taken.
    pub time: SequencerTime,
    /// The settled pointer of the newest snapshot at that time.
    pub settled: WritePointer,
}

impl StartSample {
    /// The numbers have a fixed width, so that the names sort by time.
    fn name(self) -> StoreName {
        StoreName::new(&format!("{PREFIX}{:016x}/{:016x}", self.time.0, self.settled.0)).expect("at most 64 bytes")
    }

    fn parse(name: &StoreName) -> Option<StartSample> {
        let (time, settled) = name.as_str().strip_prefix(PREFIX)?.split_once('/')?;
        let number = |hex| u64::from_str_radix(hex, 16).ok();
        Some(StartSample { time: SequencerTime(number(time)?), settled: WritePointer(number(settled)?) })
    }

    /// The event that adds this sample to [`Published::start_samples`].
    pub fn adding_event(self, at_ms: u64) -> Event {
        Event::StoreRegistered { name: self.name(), at_ms }
    }

    /// The event that removes this sample from [`Published::start_samples`].
    pub fn removing_event(self) -> Event {
        Event::StoreRemoved { name: self.name() }
    }
}

impl Published {
    /// The samples that runs have left, oldest first.
    pub fn start_samples(&self) -> impl Iterator<Item = StartSample> {
        self.stores.bookmarks_from(PREFIX).filter_map(StartSample::parse)
    }
}
