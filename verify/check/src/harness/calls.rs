//! Helpers around the client library: bulk begins, and classification of its errors.

use std::thread;
use std::time::Duration;

use seriatim_client::{Answer, BulkConnection, Cause, Client, Error, ProtocolError};
use seriatim_core::feed::{FeedInfo, FeedReply, FeedRequest};
use seriatim_core::{BeginError, BeginOptions, WritePointer};
use seriatim_wire::Block;

/// Pause before a begin is repeated at an overloaded server.
const RETRY_PAUSE: Duration = Duration::from_millis(1);

/// Whether the error was caused by a snapshot or write pointer that regressed.
pub fn went_back(error: &(dyn std::error::Error + 'static)) -> bool {
    let mut cause = Some(error);
    while let Some(error) = cause {
        if let Some(Cause::Protocol(ProtocolError::SnapshotWentBack { .. } | ProtocolError::PointerWentBack { .. })) =
            error.downcast_ref()
        {
            return true;
        }
        cause = error.source();
    }
    false
}

/// The protocol violation that the client library detected, if one caused `error`.
pub fn protocol_violation(error: &Error) -> Option<&ProtocolError> {
    match error {
        Error::Lost(Cause::Protocol(broken))
        | Error::Connect { cause: Cause::Protocol(broken), .. }
        | Error::Unknown { cause: Cause::Protocol(broken), .. } => Some(broken),
        _ => None,
    }
}

/// Waits for the reply to a begin, skipping other replies. Repeats the begin if the server is overloaded.
pub fn next_begun(bulk: &mut BulkConnection, options: BeginOptions, count: u32) -> Result<Block, Error> {
    loop {
        match bulk.next_answer()? {
            (_, Answer::Begun(Err(BeginError::Overloaded(_)))) => {
                thread::sleep(RETRY_PAUSE);
                bulk.session().begin(options, count);
            }
            (_, Answer::Begun(begun)) => return Ok(begun?.block),
            _ => {}
        }
    }
}

/// The state of all feeds.
pub fn feeds(client: &Client) -> Result<Vec<FeedInfo>, Error> {
    Ok(if let FeedReply::Feeds(feeds) = client.feed(&FeedRequest::List(None))? { feeds } else { Vec::new() })
}

/// The pointers of a block.
pub fn pointers(block: &Block) -> impl Iterator<Item = WritePointer> + use<> {
    (block.first.0..block.first.0 + block.count).map(WritePointer)
}
