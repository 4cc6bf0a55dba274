//! What a storage has found out about its volume, for those who decide when a group is written.

use std::time::Duration;

/// A volume that takes longer for a write is in trouble. It gets one write at a time, because a stall is recognised by the time
/// between the ends of two writes.
const PACED_WRITE_MAX: Duration = Duration::from_millis(100);

/// How a volume is best written to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Pace {
    /// The writes that may be in flight together; at least 1.
    pub writes_max: usize,
    /// How long a write usually takes, if that is long enough for the timing of groups to matter.
    pub slow_write: Option<Duration>,
    /// An injected bug, for simulations.
    #[doc(hidden)]
    pub bug: Option<OverlapBug>,
}

impl Pace {
    /// For a volume that takes `usual` for a write, and is no slower with `writes_max` writes in flight.
    pub fn of_slow_volume(usual: Duration, writes_max: usize) -> Pace {
        if usual > PACED_WRITE_MAX { Pace::default() } else { Pace { writes_max, slow_write: Some(usual), bug: None } }
    }
}

impl Default for Pace {
    fn default() -> Pace {
        Pace { writes_max: 1, slow_write: None, bug: None }
    }
}

/// A broken rule about groups that are in flight together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OverlapBug {
    /// A header does not say that earlier groups were in flight.
    Unmarked,
    /// A start copies only the last group.
    OnlyLastCopied,
}
