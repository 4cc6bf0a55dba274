//! What the driver of a load needs from a connection, to a sequencer or to a table server.

use std::time::Instant;

use crate::error::Error;
use crate::schedule::Schedule;
use crate::socket::Socket;
use crate::tally::Tally;

/// State shared by the connections of one thread.
pub(crate) struct Shared<'s> {
    pub schedule: &'s mut Schedule,
    pub tally: &'s mut Tally,
}

/// A non-blocking connection that takes part in a run.
pub(crate) trait Driven {
    fn socket(&self) -> &Socket;

    /// The next time at which the connection has requests to send, even without input.
    fn wakes_at(&self) -> Option<Instant>;

    /// True if no request is pending or in flight.
    fn is_idle(&self) -> bool;

    /// Queues open-loop operations for the next turn.
    fn found_due(&mut self, at: Instant, count: u32);

    /// Counts the queued operations as not started.
    fn stop_beginning(&mut self, now: Instant, tally: &mut Tally);

    /// Sends pending requests without reading.
    fn send(&mut self, now: Instant, shared: &mut Shared<'_>) -> Result<(), Error>;

    /// Handles all received replies, then sends all pending requests in one write.
    fn turn(&mut self, shared: &mut Shared<'_>) -> Result<(), Error>;
}
