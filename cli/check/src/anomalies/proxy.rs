//! A TCP proxy that can cut its connections at any byte, without notice to either side.

use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use crate::error::{CheckError, doing};
use crate::harness::raw_connection::connect_to_other;

/// A running proxy.
pub struct Proxy {
    address: String,
    /// The client-facing socket of each connection.
    sockets: Arc<Mutex<Vec<TcpStream>>>,
}

impl Proxy {
    /// Listens on a free port and forwards every connection to `server`.
    pub fn to(server: &str) -> Result<Proxy, CheckError> {
        let listener = TcpListener::bind("127.0.0.1:0").map_err(doing("listen for clients"))?;
        let address = listener.local_addr().map_err(doing("listen for clients"))?.to_string();
        let (sockets, server) = (Arc::new(Mutex::new(Vec::new())), server.to_string());
        let kept = sockets.clone();
        // This thread and those it spawns end with the process.
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                // If the server is down, the client is disconnected, as it would be without the proxy.
                let _ = forward(client, &server, &kept);
            }
        });
        Ok(Proxy { address, sockets })
    }

    /// The address for clients.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Cuts all connections and returns their number.
    pub fn cut(&self) -> u64 {
        let sockets = std::mem::take(&mut *self.sockets.lock().unwrap_or_else(PoisonError::into_inner));
        // Connections that are already closed do not count.
        sockets.into_iter().filter(|end| end.shutdown(Shutdown::Both).is_ok()).count() as u64
    }
}

fn forward(client: TcpStream, server: &str, sockets: &Mutex<Vec<TcpStream>>) -> io::Result<()> {
    let server = connect_to_other(server)?;
    client.set_nodelay(true)?;
    sockets.lock().unwrap_or_else(PoisonError::into_inner).push(client.try_clone()?);
    for (mut from, mut to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
        thread::spawn(move || {
            // When one direction ends, close the other too.
            let _ = io::copy(&mut from, &mut to);
            let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
        });
    }
    Ok(())
}
