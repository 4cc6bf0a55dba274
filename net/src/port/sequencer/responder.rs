//! The interface between the connections that speak the sequencer's protocol and what answers their requests.

use std::time::Duration;

use seriatim_wire::{DecodeError, ErrorReply};

use crate::transport::connection::{Connection, Phase};
use crate::transport::table::ConnectionTable;

/// A hello that was accepted, and is not answered yet.
pub(crate) struct Greeting {
    /// The ID of the request.
    pub request: u64,
    pub version: u16,
    pub session: u64,
    /// See [`seriatim_wire::Hello::asks_for_lasting_session`].
    pub is_lasting: bool,
    pub label: String,
}

/// Answers requests to a sequencer.
pub(super) trait Responder: Send {
    /// Takes a new connection, and answers its hello now or later.
    fn open(&mut self, connection: &mut Connection, greeting: Greeting);

    /// Takes the complete frames of the connections, and appends the replies that are due. Afterwards it has forgotten
    /// every connection that is ending, except for pending replies. Returns the longest time until the next call.
    fn respond(&mut self, connections: &mut ConnectionTable) -> Option<Duration>;
}

/// Whether the input starts with a complete frame, or with an invalid header.
pub(super) fn has_frame(connection: &Connection) -> bool {
    !matches!(connection.input.frames().next(), Ok(None))
}

/// Replies with an error, after which no further request is read.
pub(super) fn end_with(connection: &mut Connection, id: u64, reply: ErrorReply<'_>) {
    ErrorReply { closes: true, ..reply }.encode(&mut connection.output, id);
    connection.phase = Phase::Ending;
}

/// Replies to a frame that cannot be decoded, and ends the connection if the error requires that.
pub(super) fn deny_malformed(connection: &mut Connection, id: u64, error: &DecodeError) {
    let (asked, limit) = error.numbers();
    let message = error.to_string();
    let reply = ErrorReply::new(error.code(), &message).with_numbers(asked, limit);
    match reply.closes {
        true => end_with(connection, id, reply),
        false => reply.encode(&mut connection.output, id),
    }
}
