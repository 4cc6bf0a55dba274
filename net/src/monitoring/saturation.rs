//! The metrics that show whether a server has more to do than it can.

use seriatim_engine::Histogram;

/// Any deciding thread writes them, and any thread reads them.
#[derive(Default, Debug)]
pub struct SaturationCounts {
    /// Microseconds that a begin request has waited for credit.
    pub begin_wait: Histogram,
    /// Microseconds of a turn of the event loop, without its wait for work.
    pub turn_time: Histogram,
}
