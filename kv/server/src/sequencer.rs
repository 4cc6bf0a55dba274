//! Finds the sequencer of the database, so that admins can reach it through the table server's port.
//!
//! A table server lends its token for a separate sequencer only to its own admins. A server without tokens cannot tell
//! who is an admin, and so relays without that token.

use std::io;
use std::sync::Arc;

use seriatim_client::{Cause, Client, Error, RelayConnection};
use seriatim_core::text::with_causes;
use seriatim_kv::hosted::Host;
use seriatim_net::port::{HostedSequencer, Upstream};
use seriatim_wire::{ErrorCode, Features, HelloReply};

/// Why a server without tokens cannot pass a command on to a sequencer that has tokens.
const TOKEN_NOT_LENT: &str = "the sequencer requires a token, and a table server without tokens lends its own to nobody: \
                              start it as `seriatim tables serve --tokens FILE`, or give this command the sequencer's \
                              address and token";

/// The sequencer of a host's database. `None` if it is neither embedded nor reached through the Rust client.
///
/// The server's token for a separate sequencer also opens that sequencer's other databases. A server that cannot tell
/// an admin from any other client, because `has_tokens` is false, therefore relays without that token.
pub(crate) fn of(host: &Host, has_tokens: bool) -> Option<HostedSequencer> {
    if let Some(embedded) = host.embedded_sequencer() {
        return Some(HostedSequencer::BuiltIn(embedded.clone()));
    }
    let client = host.sequencer_client()?.clone();
    let id = client.hello().store;
    let connect = move |session: u64, label: &str, is_lasting: bool| -> Result<Box<dyn Upstream>, String> {
        let open = if is_lasting { Client::open_lasting_relay } else { Client::open_relay };
        match open(&client, session, label, has_tokens) {
            Ok(connection) => Ok(Box::new(Relayed(connection))),
            Err(Error::Connect { cause: Cause::Server(reply), .. })
                if !has_tokens && reply.code == ErrorCode::Unauthorized =>
            {
                Err(TOKEN_NOT_LENT.to_owned())
            }
            Err(error) => Err(with_causes(&error)),
        }
    };
    Some(HostedSequencer::Remote { id, connect: Arc::new(connect) })
}

/// Joins the client's connection to the port's interface, whose crates do not know each other.
struct Relayed(RelayConnection);

impl Upstream for Relayed {
    fn hello(&self) -> (HelloReply, Features) {
        self.0.hello()
    }

    fn read(&self, into: &mut [u8]) -> io::Result<usize> {
        self.0.read(into)
    }

    fn write(&self, frames: Vec<u8>) -> io::Result<()> {
        self.0.write(frames)
    }

    fn shut_down(&self) {
        self.0.shut_down();
    }
}
