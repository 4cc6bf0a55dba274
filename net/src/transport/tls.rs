//! Server-side TLS, transparent to the pipeline.
//!
//! Reading continues until both the socket *and* rustls are drained, because neither raises another event. A write is
//! reported complete only when its last byte has reached the socket. Until then the caller retries it, as for a full
//! socket.

use std::fmt;
use std::io::{self, Read, Write};
use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use arc_swap::ArcSwap;
use mio::net::TcpStream;
use rustls::pki_types::{CertificateDer, pem};
use rustls::server::NoServerSessionStorage;
use rustls::{ServerConfig, ServerConnection};
use seriatim_engine::Count;
use seriatim_files::secret::printable;
use seriatim_files::tls::{certificates, private_key};
use x509_cert::Certificate;
use x509_cert::der::Decode;

use crate::monitoring::rejections::{Rejection, RejectionCounts, Rejections};
use crate::mutex::lock;

/// A server's certificate and private key. Clones share them, so any clone can reload the files.
#[derive(Clone)]
pub struct Identity {
    /// Replaced whole, so a panic cannot leave it half updated.
    config: Arc<AssertUnwindSafe<ArcSwap<ServerConfig>>>,
    /// When the certificate expires, in s since the Unix epoch.
    until_s: Arc<Count>,
    failures: Arc<Failures>,
}

/// Connections that failed in TLS. The pipeline sees only that they closed, and workers may get here at once.
struct Failures {
    since: Instant,
    rejections: Mutex<Rejections>,
}

impl Failures {
    fn lock(&self) -> MutexGuard<'_, Rejections> {
        lock(&self.rejections)
    }
}

/// Why a certificate and key could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A file cannot be read, or does not hold what it should. The error never quotes the content.
    #[error("read {}", file.display())]
    Pem {
        /// The file.
        file: PathBuf,
        /// The cause.
        source: pem::Error,
    },
    /// Certificate or key is unusable, or they do not match.
    #[error("use {} with its key", certificate.display())]
    Pair {
        /// The certificate's file.
        certificate: PathBuf,
        /// The cause.
        source: rustls::Error,
    },
}

impl Identity {
    /// Reads a chain of certificates, the server's own first, and its key, each PEM or DER.
    ///
    /// # Errors
    /// If either is missing, or they do not match.
    pub fn read(certificate: &Path, key: &Path) -> Result<Identity, IdentityError> {
        let (config, until_s) = config(certificate, key)?;
        let failures = Arc::new(Failures { since: Instant::now(), rejections: Mutex::default() });
        let config = Arc::new(AssertUnwindSafe(ArcSwap::new(config)));
        let identity = Identity { config, until_s: Arc::default(), failures };
        identity.until_s.set(until_s);
        Ok(identity)
    }

    /// Reloads certificate and key. Only new connections are affected.
    ///
    /// # Errors
    /// As [`Identity::read`]. The previous certificate then stays in use.
    pub fn read_again(&self, certificate: &Path, key: &Path) -> Result<(), IdentityError> {
        let (config, until_s) = config(certificate, key)?;
        self.config.store(config);
        self.until_s.set(until_s);
        Ok(())
    }

    /// Expiry of the certificate, in s since the Unix epoch. A reload updates it.
    pub(crate) fn until_s(&self) -> Arc<Count> {
        self.until_s.clone()
    }

    pub(crate) fn count_failures_in(&self, counts: RejectionCounts) {
        self.failures.lock().counts = counts;
    }

    pub(crate) fn accept(&self, socket: TcpStream) -> io::Result<TlsStream> {
        let session = ServerConnection::new(self.config.load_full()).map_err(io::Error::other)?;
        Ok(TlsStream { socket, session, held: 0, failures: self.failures.clone() })
    }
}

/// Never prints the key.
impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Identity(…)")
    }
}

/// Reads and parses a file of certificates or a key.
pub(crate) fn read_file<T>(file: &Path, parse: fn(&[u8]) -> Result<T, pem::Error>) -> Result<T, IdentityError> {
    let parsed = seriatim_files::read(file).map_err(pem::Error::Io).and_then(|content| parse(&content));
    parsed.map_err(|source| IdentityError::Pem { file: printable(file).to_owned(), source })
}

fn config(certificate: &Path, key: &Path) -> Result<(Arc<ServerConfig>, u64), IdentityError> {
    let chain = read_file(certificate, certificates)?;
    let until_s = expiry(&chain[0]);
    let key = read_file(key, private_key)?;
    let unfit = |source| IdentityError::Pair { certificate: certificate.to_owned(), source };
    #[expect(deprecated, reason = "its successor takes more than a C compiler to build")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions().map_err(unfit)?;
    let mut config = builder.with_no_client_auth().with_single_cert(chain, key).map_err(unfit)?;
    // Connections are long-lived, so session resumption is not worth its memory.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok((Arc::new(config), until_s))
}

/// Expiry of a certificate, in s since the Unix epoch. 0 if it does not parse: rejecting it is left to rustls.
fn expiry(certificate: &CertificateDer<'_>) -> u64 {
    let read = Certificate::from_der(certificate);
    read.map_or(0, |read| read.tbs_certificate().validity().not_after.to_unix_duration().as_secs())
}

/// Maximum consecutive socket reads that yield no plaintext. A handshake needs a few. A client that needs more is
/// stalling the thread with empty records.
const EMPTY_READS_MAX: u32 = 64;

/// A connection under TLS, its handshake included.
pub(crate) struct TlsStream {
    pub socket: TcpStream,
    session: ServerConnection,
    /// Bytes that rustls has accepted but not fully sent. The next write passes them again.
    held: usize,
    failures: Arc<Failures>,
}

impl TlsStream {
    /// Reads plaintext. Returns `WouldBlock` when all input is consumed.
    pub fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        for _ in 0..EMPTY_READS_MAX {
            match self.session.reader().read(into) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                read => return read,
            }
            if self.session.read_tls(&mut self.socket)? == 0 {
                return Ok(0);
            }
            let understood = self.session.process_new_packets();
            if let Err(error) = &understood {
                let why = format_args!("the client does not speak TLS, or does not trust the certificate: {error}");
                self.failures.lock().note(Rejection::Tls, self.failures.since.elapsed(), why);
            }
            // Sends handshake messages, or the alert after an error.
            match self.flush() {
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                _ => understood.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?,
            };
        }
        Err(io::ErrorKind::InvalidData.into())
    }

    /// Writes plaintext. After `WouldBlock`, the next call must start with the same bytes.
    pub fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.session.is_handshaking() {
            // Only a rejected connection is written to this early, and it could not decrypt the reply.
            return Err(io::ErrorKind::NotConnected.into());
        }
        if self.held == 0 {
            self.flush()?;
            self.held = self.session.writer().write(bytes)?;
        }
        self.flush()?;
        Ok(std::mem::take(&mut self.held))
    }

    /// Sends what rustls holds.
    pub fn flush(&mut self) -> io::Result<()> {
        while self.session.wants_write() {
            if self.session.write_tls(&mut self.socket)? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }

    /// Sends `close_notify`, so that the client can tell a clean close from truncation.
    pub fn close_notify(&mut self) {
        self.session.send_close_notify();
        // If this fails, the client still sees the socket close.
        let _ = self.flush();
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{RefUnwindSafe, UnwindSafe};

    use rustls::ClientConnection;
    use seriatim_files::tls::client_config;

    use super::*;

    fn file(name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/certificates").join(name)
    }

    /// Whether a client that trusts only `certificate` completes a handshake.
    fn presents(identity: &Identity, certificate: &str) -> bool {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut socket = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let mut server = identity.accept(TcpStream::from_std(listener.accept().unwrap().0)).unwrap();
        // The socket blocks, so this read runs the handshake and returns when the client closes.
        let server = std::thread::spawn(move || drop(server.read(&mut [0])));
        let config = client_config(read_file(&file(certificate), certificates).unwrap()).unwrap();
        let mut client = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
        let is_trusted = client.complete_io(&mut socket).is_ok();
        drop(socket);
        server.join().unwrap();
        is_trusted
    }

    #[test]
    fn reload_reaches_clones_and_failed_reload_changes_nothing() {
        fn has_auto_traits(_: &(impl Send + Sync + Unpin + UnwindSafe + RefUnwindSafe)) {}
        let identity = Identity::read(&file("first.pem"), &file("key.pem")).unwrap();
        has_auto_traits(&identity);
        let clone = identity.clone();
        let presented = || ["first.pem", "second.pem"].map(|name| presents(&clone, name));
        assert_eq!(presented(), [true, false]);
        identity.read_again(&file("second.pem"), &file("key.pem")).unwrap();
        assert_eq!(presented(), [false, true]);
        identity.read_again(&file("first.pem"), &file("missing.pem")).unwrap_err();
        assert_eq!(presented(), [false, true]);
    }
}
