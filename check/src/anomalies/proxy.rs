//! A TCP proxy that can cut its connections at any byte, without notice to either side.

use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use crate::error::{CheckError, doing};
use crate::harness::raw_connection::connect_to_other;

/// A running proxy.
pub struct Cuttable {
    address: String,
    /// The client-facing socket of each connection.
    ends: Arc<Mutex<Vec<TcpStream>>>,
}

impl Cuttable {
    /// Listens on a free port and forwards every connection to `server`.
    pub fn to(server: &str) -> Result<Cuttable, CheckError> {
        let listener = TcpListener::bind("127.0.0.1:0").map_err(doing("listen for clients"))?;
        let address = listener.local_addr().map_err(doing("listen for clients"))?.to_string();
        let (ends, server) = (Arc::new(Mutex::new(Vec::new())), server.to_string());
        let kept = ends.clone();
        // This thread and those it spawns end with the process.
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                // If the server is down, the client is disconnected, as it would be without the proxy.
                let _ = pass_on(client, &server, &kept);
            }
        });
        Ok(Cuttable { address, ends })
    }

    /// The address for clients.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Cuts all connections and returns their number.
    pub fn cut(&self) -> u64 {
        let ends = std::mem::take(&mut *self.ends.lock().unwrap_or_else(PoisonError::into_inner));
        // Connections that are already closed do not count.
        ends.into_iter().filter(|end| end.shutdown(Shutdown::Both).is_ok()).count() as u64
    }
}

fn pass_on(client: TcpStream, server: &str, ends: &Mutex<Vec<TcpStream>>) -> io::Result<()> {
    let server = connect_to_other(server)?;
    client.set_nodelay(true)?;
    ends.lock().unwrap_or_else(PoisonError::into_inner).push(client.try_clone()?);
    for (mut from, mut to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
        thread::spawn(move || {
            // When one direction ends, close the other too.
            let _ = io::copy(&mut from, &mut to);
            let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
        });
    }
    Ok(())
}
