//! A connection on which a table server passes its client's frames on to the sequencer.

use std::io;
use std::time::Duration;

use seriatim_wire::{Features, HelloReply};

use crate::config::options::{ClientOptions, LASTING_SILENCE_MAX};
use crate::connection::handshake::ServerKind;
use crate::connection::link::Link;
use crate::connection::route::{Patience, Route};
use crate::connection::stream::{Stream, is_timeout};
use crate::error::Error;

/// The time for finding the leader. After that any member will do, because an operator has to see a cluster that has no
/// leader. It is less than the second that the relayed client allows for a hello if it has several addresses.
const LEADER_WITHIN: Duration = Duration::from_millis(500);
/// A read that has waited this long is repeated.
const READ_AGAIN: Duration = Duration::from_secs(3600);

/// A connection to a sequencer whose hello is answered, and whose further bytes are the caller's. One thread may read
/// while another writes. Not a stable API.
#[derive(Debug)]
pub struct RelayConnection {
    stream: Stream,
    hello: HelloReply,
    features: Features,
}

/// The client whose frames a relay passes on.
pub(crate) struct RelayedClient<'a> {
    pub session: u64,
    pub label: &'a str,
    pub is_lasting: bool,
}

impl RelayConnection {
    /// Connects to the sequencer of `link`, for another session.
    pub(crate) fn open(link: &Link, client: RelayedClient<'_>, lends_token: bool) -> Result<RelayConnection, Error> {
        let RelayedClient { session, label, is_lasting } = client;
        let store = Some(link.hello().store);
        let token = link.options().token.clone().filter(|_| lends_token);
        let mut options = ClientOptions { session, label: label.to_owned(), store, token, ..link.options().clone() };
        // A relay sends no pings of its own, so it notices a silent sequencer no sooner than its client.
        if !is_lasting {
            options.silence_max = options.silence_max.max(2 * LASTING_SILENCE_MAX);
        }
        let open = |within, wants_leader| {
            Route::open(link.addresses(), ServerKind::Sequencer, &options, Patience::of(within), wants_leader)
        };
        let has_others = link.lock().route.has_others();
        let to_leader = if has_others { open(Some(LEADER_WITHIN), true).ok() } else { None };
        let (route, (opened, stream, hello)) = match to_leader {
            Some(connected) => connected,
            None => open(None, false)?,
        };
        stream
            .set_write_timeout(route.write_timeout(&options))
            .and_then(|()| stream.set_read_timeout(READ_AGAIN))
            .map_err(|error| route.error(error.into()))?;
        Ok(RelayConnection { stream, hello, features: opened.features() })
    }

    /// The sequencer's reply to the hello.
    pub fn hello(&self) -> (HelloReply, Features) {
        (self.hello, self.features)
    }

    /// Waits for bytes, and returns 0 at the end of the connection. `into` must hold 64 KiB.
    ///
    /// # Errors
    /// Those of the socket.
    pub fn read(&self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            match self.stream.read(into) {
                Err(error) if is_timeout(&error) => {}
                read => return read,
            }
        }
    }

    /// Sends whole frames.
    ///
    /// # Errors
    /// Those of the socket, also if the sequencer takes no bytes for too long.
    pub fn write(&self, mut frames: Vec<u8>) -> io::Result<()> {
        self.stream.write_all(&mut frames)
    }

    /// Ends the connection, and wakes a thread that reads.
    pub fn shut_down(&self) {
        self.stream.shutdown();
    }
}
