//! TLS to PostgreSQL: libpq's option `sslmode`, the certificate files that go with it, and the handshake.
//!
//! `tokio_postgres` knows only three of libpq's six modes. So this module negotiates TLS itself, and gives
//! `tokio_postgres` a stream that is ready for the login, with or without TLS.

use std::future::{Ready, ready};
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use ring::digest;
use rustls::{ClientConfig, ProtocolVersion};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio_postgres::tls::{ChannelBinding, TlsConnect, TlsStream};
use tokio_rustls::TlsConnector;
use x509_cert::Certificate;
use x509_cert::der::asn1::{Any, AnyRef, ObjectIdentifier};
use x509_cert::der::oid::db::rfc5912 as oid;
use x509_cert::der::{Decode, TagNumber, Tagged};
use x509_cert::spki::AlgorithmIdentifierRef;

use crate::BoxError;
use crate::tls::{self, Tls, Verify};

/// The message `SSLRequest` of PostgreSQL's protocol, with which a client asks the server to start TLS.
const REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x2f];
/// The name of PostgreSQL's protocol in the TLS handshake (ALPN).
const PROTOCOL: &[u8] = b"postgresql";

/// The values of libpq's option `sslmode`, ordered from the least to the most protection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

/// The source of the trusted certificates, against which a server's certificate is verified.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Roots {
    /// The address names no CA file. As in libpq, the file `~/.postgresql/root.crt` is used if it exists.
    Default,
    File(PathBuf),
    System,
    /// No certificates are needed, because the address asks not to verify the server.
    Unused,
}

/// The TLS settings in a PostgreSQL address.
#[derive(Clone, Debug)]
pub(super) struct Ssl {
    pub mode: Mode,
    pub roots: Roots,
    pub revocation_file: Option<PathBuf>,
    pub revocation_directory: Option<PathBuf>,
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub sends_certificate: bool,
    /// Whether the handshake tells the server the host's name (SNI).
    pub sends_name: bool,
    /// Whether the TLS handshake starts at once, without asking the server first, as `sslnegotiation=direct` demands.
    pub is_direct: bool,
    pub needs_tls_1_3: bool,
}

fn default_file(name: &str) -> Option<PathBuf> {
    Some(std::env::home_dir()?.join(".postgresql").join(name)).filter(|file| file.exists())
}

impl Ssl {
    /// Returns an error message if the TLS options of the address contradict each other.
    pub fn contradiction(&self) -> Option<&'static str> {
        match (self.mode, &self.roots) {
            (Mode::Disable, _) => None,
            (Mode::Allow | Mode::Prefer, _) if self.is_direct => {
                Some("sslnegotiation=direct cannot do without TLS: use sslmode=require, verify-ca or verify-full")
            }
            (mode, Roots::System) if mode != Mode::VerifyFull => {
                Some("the system's authorities sign certificates for anybody: use sslmode=verify-full with them")
            }
            _ => None,
        }
    }

    /// The settings for a connection to this IP address, or for `None` to a Unix socket, which never uses TLS.
    ///
    /// With `allow` and `prefer`, whoever is on the network could choose plain text, or pose as the server. So these
    /// modes hold only on loopback.
    pub fn towards(&self, ip: Option<IpAddr>) -> Ssl {
        let mode = match (ip, self.mode) {
            (None, _) => Mode::Disable,
            (Some(ip), Mode::Allow | Mode::Prefer) if !ip.to_canonical().is_loopback() => Mode::VerifyFull,
            (Some(_), mode) => mode,
        };
        Ssl { mode, ..self.clone() }
    }

    /// Whether the address names a CA file, a client certificate, a key or revocation lists, which shows that the
    /// operator expects TLS.
    pub fn names_files(&self) -> bool {
        matches!(self.roots, Roots::File(_))
            || self.certificate.is_some()
            || self.key.is_some()
            || self.names_revocations()
    }

    fn names_revocations(&self) -> bool {
        self.revocation_file.is_some() || self.revocation_directory.is_some()
    }

    /// Builds the rustls configuration for one connection. It reads the files that the address names, or else libpq's
    /// default files in `~/.postgresql`.
    pub fn config(&self) -> Result<ClientConfig, BoxError> {
        let roots = match &self.roots {
            Roots::Default => default_file("root.crt"),
            Roots::File(file) => Some(file.clone()),
            Roots::System | Roots::Unused => None,
        };
        let verify = match (self.mode, &roots) {
            (Mode::VerifyFull, _) => Verify::Host,
            (_, Some(_)) => Verify::Authority,
            (Mode::VerifyCa, None) => {
                return Err(
                    "sslmode=verify-ca has no CA file for TLS: name one with sslrootcert, or use verify-full".into()
                );
            }
            (_, None) if self.names_revocations() => {
                return Err(
                    "the TLS revocation lists have no CA file: name one with sslrootcert, or remove them".into()
                );
            }
            (_, None) => Verify::Nothing,
        };
        let identity = match self.certificate.clone().or_else(|| default_file("postgresql.crt")) {
            _ if !self.sends_certificate => None,
            Some(certificate) => {
                let key = self.key.clone().or_else(|| default_file("postgresql.key"));
                Some((certificate.clone(), key.unwrap_or(certificate)))
            }
            None if self.key.is_some() => return Err("the TLS key has no certificate: name it with sslcert".into()),
            None => None,
        };
        let revocations = if verify == Verify::Nothing { None } else { self.revocations(roots.is_some())? };
        let mut config = Tls { verify, roots, revocations, identity }.config()?;
        config.enable_sni = self.sends_name;
        config.alpn_protocols = vec![PROTOCOL.into()];
        Ok(config)
    }

    /// The files of revocation lists. `None` if the address names none, and there is no default file.
    fn revocations(&self, has_ca_file: bool) -> Result<Option<Vec<PathBuf>>, BoxError> {
        let Some(directory) = &self.revocation_directory else {
            // The default file `root.crl` is used only together with a CA file. It has no lists of the system's
            // authorities, so every certificate from those would be refused.
            let default = || default_file("root.crl").filter(|_| has_ca_file);
            return Ok(self.revocation_file.clone().or_else(default).map(|file| vec![file]));
        };
        let unreadable = |error| format!("cannot read the TLS revocation lists in {}: {error}", directory.display());
        let mut files = Vec::from_iter(self.revocation_file.clone());
        for entry in directory.read_dir().map_err(unreadable)? {
            let file = entry.map_err(unreadable)?.path();
            // `openssl rehash` names the revocation lists in a directory HASH.r0, HASH.r1 and so on. Other files are
            // skipped.
            let number = file.extension().and_then(|extension| extension.to_str()?.strip_prefix('r'));
            if number.is_some_and(|number| number.parse::<u32>().is_ok()) {
                files.push(file);
            }
        }
        Ok(Some(files))
    }

    /// Starts TLS on a new connection. If the server has no TLS and `sslmode` permits that, the stream is returned
    /// unencrypted.
    pub async fn start(
        &self,
        mut stream: Stream,
        config: ClientConfig,
        host: &str,
    ) -> Result<(Stream, Secured), BoxError> {
        if !self.is_direct {
            stream.write_all(&REQUEST).await?;
            // Read exactly the one byte of the server's answer. Further bytes from before the handshake are not
            // protected, and must not be buffered and taken for a part of the encrypted session.
            match stream.read_u8().await? {
                b'S' => {}
                b'N' if self.mode < Mode::Require => return Ok((stream, Secured::default())),
                b'N' => return Err("the server has no TLS: turn its setting `ssl` on, or use sslmode=disable".into()),
                _ => {
                    return Err("the server did not understand the request for TLS: check that it is PostgreSQL".into());
                }
            }
        }
        let indirect = "sslnegotiation=direct needs TLS to PostgreSQL 17 or later: remove that option";
        let stream = match TlsConnector::from(Arc::new(config)).connect(tls::server_name(host)?, stream).await {
            Err(error) if self.is_direct && tls::explain(&error).is_none() => return Err(indirect.into()),
            stream => stream?,
        };
        let (_, session) = stream.get_ref();
        if self.is_direct && session.alpn_protocol() != Some(PROTOCOL) {
            return Err(indirect.into());
        }
        if self.needs_tls_1_3 && session.protocol_version() != Some(ProtocolVersion::TLSv1_3) {
            return Err("the server does not offer TLS 1.3: lower ssl_min_protocol_version".into());
        }
        let binding = session.peer_certificates().and_then(|chain| end_point(chain.first()?));
        Ok((Box::new(stream), Secured { is_tls: true, binding }))
    }
}

/// The hash of the server's certificate for channel binding, which ties a login to this TLS connection
/// (`tls-server-end-point` in RFC 5929). The hash function is that of the certificate's signature. Returns `None` if
/// the signature's algorithm is not supported.
fn end_point(certificate: &[u8]) -> Option<Vec<u8>> {
    let parsed = Certificate::from_der(certificate).ok()?;
    let signature = parsed.signature_algorithm();
    let algorithm = match signature.oid {
        oid::ID_RSASSA_PSS => pss_hash(signature.parameters.as_ref()?)?,
        other => other,
    };
    let hash = match algorithm {
        // RFC 5929 prescribes SHA-256 if the certificate is signed with MD5 or SHA-1.
        oid::ID_SHA_1 | oid::SHA_1_WITH_RSA_ENCRYPTION | oid::MD_5_WITH_RSA_ENCRYPTION => &digest::SHA256,
        oid::ID_SHA_256 | oid::SHA_256_WITH_RSA_ENCRYPTION | oid::ECDSA_WITH_SHA_256 => &digest::SHA256,
        oid::ID_SHA_384 | oid::SHA_384_WITH_RSA_ENCRYPTION | oid::ECDSA_WITH_SHA_384 => &digest::SHA384,
        oid::ID_SHA_512 | oid::SHA_512_WITH_RSA_ENCRYPTION | oid::ECDSA_WITH_SHA_512 => &digest::SHA512,
        _ => return None,
    };
    Some(digest::digest(hash, certificate).as_ref().to_vec())
}

/// The hash function of an RSASSA-PSS signature. The signature's parameters name it in the field with the tag 0. If
/// that field is missing, the function is SHA-1 (RFC 4055).
fn pss_hash(parameters: &Any) -> Option<ObjectIdentifier> {
    let fields = parameters.decode_as::<Vec<AnyRef<'_>>>().ok()?;
    match fields.first().filter(|field| field.tag().number() == TagNumber(0)) {
        Some(field) => Some(AlgorithmIdentifierRef::from_der(field.value()).ok()?.oid),
        None => Some(oid::ID_SHA_1),
    }
}

pub(super) trait Duplex: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Duplex for S {}

pub(super) type Stream = Box<dyn Duplex>;

/// The outcome of negotiating TLS. `tokio_postgres` gets this value as its TLS connector, and the connector only wraps
/// the stream, because the handshake has already taken place.
#[derive(Default)]
pub(super) struct Secured {
    pub is_tls: bool,
    /// The hash of the server's certificate, for a login with channel binding.
    binding: Option<Vec<u8>>,
}

impl<S: Duplex> TlsConnect<S> for Secured {
    type Stream = Channel<S>;
    type Error = io::Error;
    type Future = Ready<io::Result<Channel<S>>>;

    fn connect(self, stream: S) -> Self::Future {
        ready(Ok(Channel { stream, secured: self, is_flushed: true }))
    }
}

/// The stream that `tokio_postgres` uses, with or without TLS.
pub(super) struct Channel<S: Duplex> {
    stream: S,
    secured: Secured,
    /// Whether all bytes that were written to the stream have also been flushed to the socket.
    is_flushed: bool,
}

impl<S: Duplex> TlsStream for Channel<S> {
    fn channel_binding(&self) -> ChannelBinding {
        self.secured.binding.clone().map_or_else(ChannelBinding::none, ChannelBinding::tls_server_end_point)
    }
}

impl<S: Duplex> AsyncRead for Channel<S> {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl<S: Duplex> AsyncWrite for Channel<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.is_flushed = false;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context).map_ok(|()| self.is_flushed = true)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl<S: Duplex> Drop for Channel<S> {
    /// Sends TLS's closing message, without which the server would log an error. This is skipped if unflushed bytes
    /// remain, because closing would also send them, and they are the rest of an abandoned request.
    fn drop(&mut self) {
        if self.secured.is_tls && self.is_flushed {
            let _ = Pin::new(&mut self.stream).poll_shutdown(&mut Context::from_waker(Waker::noop()));
        }
    }
}
