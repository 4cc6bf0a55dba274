//! Finds the sequencer of the database, so that admins can reach it through the table server's port.

use std::io;
use std::sync::Arc;

use seriatim_client::RelayConnection;
use seriatim_core::text::with_causes;
use seriatim_kv::hosted::Host;
use seriatim_net::port::{HostedSequencer, Upstream};
use seriatim_wire::{Features, HelloReply};

/// The sequencer of a host's database. `None` if it is neither embedded nor reached through the Rust client.
pub(crate) fn of(host: &Host) -> Option<HostedSequencer> {
    if let Some(embedded) = host.embedded_sequencer() {
        return Some(HostedSequencer::BuiltIn(embedded.clone()));
    }
    let client = host.sequencer_client()?.clone();
    let id = client.hello().store;
    let connect = move |session: u64, label: &str| -> Result<Box<dyn Upstream>, String> {
        let connection = client.open_relay(session, label).map_err(|error| with_causes(&error))?;
        Ok(Box::new(Relayed(connection)))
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
