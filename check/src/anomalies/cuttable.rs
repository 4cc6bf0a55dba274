//! A way to the server that can be cut: what passes over it ends anywhere, and neither side is told why.

use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use crate::error::{CheckError, doing};
use crate::raw::connect_to_other;

/// See the head of this file.
pub struct Cuttable {
    address: String,
    /// The client's ends of what is connected.
    ends: Arc<Mutex<Vec<TcpStream>>>,
}

impl Cuttable {
    /// Listens, and passes every connection on to the server.
    pub fn to(server: &str) -> Result<Cuttable, CheckError> {
        let listener = TcpListener::bind("127.0.0.1:0").map_err(doing("listen for clients"))?;
        let address = listener.local_addr().map_err(doing("listen for clients"))?.to_string();
        let (ends, server) = (Arc::new(Mutex::new(Vec::new())), server.to_string());
        let kept = ends.clone();
        // It ends with the process, like those that it starts.
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                // A client whose server is down is let go of, as the server's own port would.
                let _ = pass_on(client, &server, &kept);
            }
        });
        Ok(Cuttable { address, ends })
    }

    /// Where clients connect.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Cuts everything that is connected. Answers how many connections that were.
    pub fn cut(&self) -> u64 {
        let ends = std::mem::take(&mut *self.ends.lock().unwrap_or_else(PoisonError::into_inner));
        // One that has ended by itself does not count.
        ends.into_iter().filter(|end| end.shutdown(Shutdown::Both).is_ok()).count() as u64
    }
}

fn pass_on(client: TcpStream, server: &str, ends: &Mutex<Vec<TcpStream>>) -> io::Result<()> {
    let server = connect_to_other(server)?;
    client.set_nodelay(true)?;
    ends.lock().unwrap_or_else(PoisonError::into_inner).push(client.try_clone()?);
    for (mut from, mut to) in [(client.try_clone()?, server.try_clone()?), (server, client)] {
        thread::spawn(move || {
            // However it ends, the other direction ends with it.
            let _ = io::copy(&mut from, &mut to);
            let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
        });
    }
    Ok(())
}
