//! A TLS stream on which one thread may read while another writes.
//!
//! Neither thread holds the lock while it waits for the socket. The reader never writes: TLS control messages after the
//! handshake go out with the next request.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use rustls::ClientConnection;

use crate::config::tls::{Tls, invalid};
use crate::util::mutex::lock;

/// The maximum size of a TLS record on the wire.
const RECORD_BYTES: usize = 18 << 10;
/// The smallest read buffer. One read can complete a partial record and deliver another.
pub(crate) const READ_BYTES_MIN: usize = 2 * RECORD_BYTES + 1;

/// A connection whose handshake is done.
#[derive(Debug)]
pub(crate) struct TlsStream {
    pub socket: TcpStream,
    session: Mutex<ClientConnection>,
}

impl TlsStream {
    /// Completes the TLS handshake with `host:port`, whose certificate must name the host.
    pub fn connect(mut socket: TcpStream, address: &str, tls: &Tls, timeout: Duration) -> io::Result<TlsStream> {
        let deadline = Instant::now() + timeout;
        let mut session = tls.session(address)?;
        socket.set_write_timeout(Some(timeout))?;
        while session.is_handshaking() || session.wants_write() {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(io::ErrorKind::TimedOut.into());
            }
            socket.set_read_timeout(Some(left))?;
            match if session.wants_write() { session.write_tls(&mut socket) } else { session.read_tls(&mut socket) } {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                // The kernel does not restart a call on a socket with a timeout.
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                moved => moved?,
            };
            if let Err(error) = session.process_new_packets() {
                // Try to send the alert. The caller gets the error either way.
                let _ = session.write_tls(&mut socket);
                return Err(invalid(error));
            }
        }
        // All of a request is encrypted at once.
        session.set_buffer_limit(None);
        Ok(TlsStream { socket, session: Mutex::new(session) })
    }

    /// Reads once, into a buffer of at least [`READ_BYTES_MIN`].
    pub fn read(&self, into: &mut [u8]) -> io::Result<usize> {
        assert!(into.len() >= READ_BYTES_MIN, "a buffer of {} bytes is too small for two TLS records", into.len());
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
                // rustls accepts no more input until the plaintext is drained.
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

    /// Replaces plain text by its records.
    pub fn seal(&self, bytes: &mut Vec<u8>) -> io::Result<()> {
        let mut session = self.lock();
        session.writer().write_all(bytes)?;
        bytes.clear();
        while session.wants_write() {
            session.write_tls(bytes)?;
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, ClientConnection> {
        lock(&self.session)
    }
}
