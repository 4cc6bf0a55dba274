//! TLS on the client's side, over a socket on which one thread may read while another writes.
//!
//! Neither holds the lock while it waits for the socket. The reader never writes: what TLS itself wants to say after the
//! handshake goes with the next request.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rustls::pki_types::{ServerName, pem};
use rustls::{ClientConfig, ClientConnection};
use seriatim_files::tls;

use crate::address::READ_BYTES;

/// The most that a record takes on the wire.
const RECORD_BYTES: usize = 18 << 10;
// One that came in part before, and one read.
const _: () = assert!(READ_BYTES > 2 * RECORD_BYTES);

/// Whom a client takes for its server.
#[derive(Clone)]
pub struct Tls(Arc<ClientConfig>);

/// Why certificates are of no use.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// They are damaged, or there are none. The error never quotes the input.
    #[error("read certificates")]
    Pem(#[from] pem::Error),
    /// One of them is no certificate.
    #[error(transparent)]
    Certificate(#[from] rustls::Error),
}

impl Tls {
    /// Trusts servers whose certificate is signed by one of these, or is one of these and signed by itself. PEM or DER.
    ///
    /// # Errors
    /// If there is none among them.
    pub fn trusting(certificates: &[u8]) -> Result<Tls, TlsError> {
        Ok(Tls(Arc::new(tls::client_config(tls::certificates(certificates)?)?)))
    }

    /// What encrypts a connection to the server of this address, `host:port`, whose certificate has to name the host. For those
    /// who bring a [`Session`](crate::Session) over sockets of their own.
    ///
    /// # Errors
    /// If the host has no name that a certificate can hold.
    pub fn session(&self, address: &str) -> io::Result<ClientConnection> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(invalid)?;
        ClientConnection::new(self.0.clone(), name).map_err(invalid)
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tls(…)")
    }
}

/// A connection whose handshake is done.
#[derive(Debug)]
pub(crate) struct TlsStream {
    pub socket: TcpStream,
    session: Mutex<ClientConnection>,
}

impl TlsStream {
    /// Shakes hands with the server of this address, `host:port`, whose certificate has to name the host.
    pub fn connect(mut socket: TcpStream, address: &str, tls: &Tls, timeout: Duration) -> io::Result<TlsStream> {
        let deadline = Instant::now() + timeout;
        let mut session = tls.session(address)?;
        socket.set_write_timeout(Some(timeout))?;
        while session.is_handshaking() || session.wants_write() {
            if session.wants_write() {
                session.write_tls(&mut socket)?;
                continue;
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(io::ErrorKind::TimedOut.into());
            }
            socket.set_read_timeout(Some(left))?;
            if session.read_tls(&mut socket)? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if let Err(error) = session.process_new_packets() {
                // The server learns why; the caller learns it whether or not that arrives.
                let _ = session.write_tls(&mut socket);
                return Err(invalid(error));
            }
        }
        // All of a request is encrypted at once.
        session.set_buffer_limit(None);
        Ok(TlsStream { socket, session: Mutex::new(session) })
    }

    /// Reads once, into room for [`READ_BYTES`].
    pub fn read(&self, into: &mut [u8]) -> io::Result<usize> {
        assert!(into.len() >= READ_BYTES, "room for {} bytes may not hold what two records do", into.len());
        let mut record = [0; RECORD_BYTES];
        loop {
            let count = (&self.socket).read(&mut record)?;
            if count == 0 {
                return Ok(0);
            }
            let (mut arrived, mut session, mut total) = (&record[..count], self.lock(), 0);
            while !arrived.is_empty() {
                session.read_tls(&mut arrived)?;
                session.process_new_packets().map_err(invalid)?;
                // It takes nothing more in before this was taken out.
                loop {
                    match session.reader().read(&mut into[total..]) {
                        Ok(0) => return Ok(total),
                        Ok(count) => total += count,
                        Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                        Err(error) => return Err(error),
                    }
                }
            }
            if total > 0 {
                return Ok(total);
            }
        }
    }

    pub fn write_all(&self, bytes: &[u8]) -> io::Result<()> {
        let mut records = Vec::with_capacity(bytes.len() + bytes.len() / 256 + 256);
        let mut session = self.lock();
        session.writer().write_all(bytes)?;
        while session.wants_write() {
            session.write_tls(&mut records)?;
        }
        drop(session);
        (&self.socket).write_all(&records)
    }

    fn lock(&self) -> MutexGuard<'_, ClientConnection> {
        self.session.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
