//! TLS to a Redis or PostgreSQL server: which certificates a client accepts, and which certificate it presents.
//!
//! A driver parses its address into a [`Tls`], and calls [`Tls::config`], which reads the files and returns a rustls
//! configuration. Its [`Verifier`] leaves chains, host names and revocation to rustls, and makes as many of these checks
//! as the address asks for. [`explain`] turns a failed handshake into advice.
//!
//! A configuration names its own cryptography, so it does not matter which rustls provider the program has enabled or
//! installed. It resumes no sessions, because the session cache has a lock, which a `fork()` could leave held.
//!
//! # Which changes belong here
//!
//! Rules about certificates, revocation lists and algorithms that hold for all stores, and the messages about them. The
//! TLS options of an address and the start of the handshake belong to the drivers, in `postgres/` and `redis/`. TLS to
//! the sequencer is not in this crate.
//!
//! | file | job |
//! |---|---|
//! | `tls.rs` | the settings, reading their files, the verifier, and the explanation of errors |
//! | `tls/trust.rs` | which roots and revocation lists count for a server's certificate |

mod trust;

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime, pem};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use seriatim_files::secret::printable;
use seriatim_files::tls as files;
use x509_cert::Certificate;
use x509_cert::der::{Decode, Encode};

use self::trust::{RevocationList, Trust};
use crate::BoxError;

/// The remedy for a server's certificate that rustls does not take.
const REISSUE: &str = "issue a new one with `openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 \
                       -keyout new.key -out new.pem -subj /CN=HOST -addext subjectAltName=DNS:HOST \
                       -addext basicConstraints=critical,CA:FALSE -CA ca.pem -CAkey ca.key`. For an IP address, write IP: in \
                       place of DNS:. Without an authority, leave out -CA and -CAkey, and use new.pem as the CA file";

/// How thoroughly a client checks the server's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verify {
    /// Any certificate is accepted. The connection is encrypted, but an attacker can pose as the server.
    Nothing,
    /// The certificate must be signed by a trusted authority, but may be for any host.
    Authority,
    /// The certificate must be signed by a trusted authority, and must name the host that the client connects to.
    Host,
}

/// The TLS settings in the address of a store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Tls {
    pub verify: Verify,
    /// The CA file, which holds the trusted certificates. `None` means that the operating system's certificates are
    /// trusted.
    pub roots: Option<PathBuf>,
    /// The files of revocation lists. `None` if revocation is not checked.
    pub revocations: Option<Vec<PathBuf>>,
    /// The file of the client's certificate, and then the file of its private key. `None` if the client presents no
    /// certificate.
    pub identity: Option<(PathBuf, PathBuf)>,
}

impl Tls {
    /// Reads the files that the settings name, and builds a rustls configuration. A store calls this for each new
    /// connection, so that it picks up renewed certificates without a restart.
    pub fn config(&self) -> Result<ClientConfig, BoxError> {
        let provider = files::provider();
        let trust = if self.verify == Verify::Nothing { None } else { Some(self.trust()?) };
        let verifier = Verifier {
            trust,
            checks_host: self.verify == Verify::Host,
            algorithms: provider.signature_verification_algorithms,
        };
        let identity = self.identity.as_ref().map(|(certificate, key)| identity(certificate, key, &provider));
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
        let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = match identity.transpose()? {
            Some(identity) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity))),
            None => builder.with_no_client_auth(),
        };
        config.resumption = Resumption::disabled();
        Ok(config)
    }

    /// Loads the trusted certificates and the revocation lists.
    fn trust(&self) -> Result<Trust, BoxError> {
        let trusted = match &self.roots {
            Some(file) => {
                let trusted = read("CA file", file, files::certificates)?;
                let checked = trusted.iter().try_for_each(|der| RootCertStore::empty().add(der.clone()));
                checked.map_err(|error| unusable("CA file", file, &files::explain(&error)))?;
                trusted
            }
            None => rustls_native_certs::load_native_certs().certs,
        };
        if trusted.is_empty() {
            return Err(
                "the system has no trusted certificates for TLS: install them, or name a CA file in the address".into(),
            );
        }
        Ok(Trust::new(trusted, self.revocations.as_deref().map(revocation_lists).transpose()?))
    }
}

fn revocation_lists(paths: &[PathBuf]) -> Result<Vec<RevocationList>, BoxError> {
    let mut lists = Vec::new();
    for file in paths {
        for der in read("revocation list", file, files::revocation_lists)? {
            let why = "it is damaged, or no complete list of version 2: set `crlnumber` in the authority's configuration, \
                       and write the list again with `openssl ca -gencrl`";
            lists.push(RevocationList::parse(der).ok_or_else(|| unusable("revocation list", file, why))?);
        }
    }
    Ok(lists)
}

fn unusable(what: &str, file: &Path, why: &str) -> BoxError {
    format!("cannot use the TLS {what} {}: {why}", printable(file).display()).into()
}

/// Reads and parses a PEM file. `what` names the file's purpose in an error message, for example "CA file".
fn read<T>(what: &str, file: &Path, parse: fn(&[u8]) -> Result<T, pem::Error>) -> Result<T, BoxError> {
    let parsed = seriatim_files::read(file).map_err(pem::Error::Io).and_then(|content| parse(&content));
    parsed.map_err(|error| unusable(what, file, &files::explain_pem(&error)))
}

/// Loads the client's certificate chain and private key, and checks that the key belongs to the first certificate.
///
/// rustls's own check is not used, because it cannot read certificates of X.509 version 1, which servers accept.
fn identity(certificate: &Path, key: &Path, provider: &CryptoProvider) -> Result<CertifiedKey, BoxError> {
    let chain = read("client certificate", certificate, files::certificates)?;
    let signer = provider.key_provider.load_private_key(read("client key", key, files::private_key)?);
    let signer = signer.map_err(|error| unusable("client key", key, &files::explain(&error)))?;
    let public = public_key(&chain[0]);
    let public = public.map_err(|error| unusable("client certificate", certificate, &files::explain(&error)))?;
    if signer.public_key().is_some_and(|own| own != public) {
        return Err(unusable("client key", key, "it does not belong to the first certificate of the client"));
    }
    Ok(CertifiedKey::new(chain, signer))
}

fn public_key(certificate: &CertificateDer<'_>) -> Result<SubjectPublicKeyInfoDer<'static>, rustls::Error> {
    let parsed = Certificate::from_der(certificate).map_err(|_| CertificateError::BadEncoding)?;
    let key = parsed.tbs_certificate().subject_public_key_info().to_der();
    Ok(key.map_err(|_| CertificateError::BadEncoding)?.into())
}

/// Converts the host of an address into the name that the server's certificate must have. The handshake also sends this
/// name to the server (SNI). The brackets of an IPv6 address and a final dot are removed.
pub(super) fn server_name(host: &str) -> Result<ServerName<'static>, BoxError> {
    let host = host.trim_matches(['[', ']']);
    let name = ServerName::try_from(host.strip_suffix('.').unwrap_or(host).to_owned());
    name.map_err(|_| "TLS failed: the host must be a DNS name or an IP address".into())
}

/// Returns a message for the operator if the error, or any of its causes, is a TLS error. Returns `None` for other
/// errors.
pub(super) fn explain(error: &(dyn Error + 'static)) -> Option<String> {
    use AlertDescription::*;
    // `io::Error::source` skips the error that the I/O error wraps, and that may be the TLS error. So use `get_ref` to
    // step into an I/O error.
    let mut causes = std::iter::successors(Some(error), |&error| match error.downcast_ref::<io::Error>() {
        Some(error) => error.get_ref().map(|inner| inner as _),
        None => error.source(),
    });
    Some(match causes.find_map(|error| error.downcast_ref::<rustls::Error>())? {
        rustls::Error::AlertReceived(CertificateRequired) => {
            "TLS failed: the server requires a client certificate: name one and its key in the address".into()
        }
        rustls::Error::AlertReceived(
            alert @ (UnknownCA
            | BadCertificate
            | CertificateUnknown
            | CertificateExpired
            | CertificateRevoked
            | UnsupportedCertificate),
        ) => format!("TLS failed: the server refused the client certificate ({alert:?}): use one that it trusts"),
        error => match unsupported(error) {
            Some(why) => format!("TLS failed: {why}: {REISSUE}"),
            None => format!("TLS failed: {}", files::explain(error)),
        },
    })
}

/// The cause of an error, if it is a kind of certificate that OpenSSL's clients take and rustls does not.
fn unsupported(error: &rustls::Error) -> Option<&'static str> {
    use CertificateError::*;
    let fault = match error {
        rustls::Error::InvalidCertificate(fault) => fault,
        rustls::Error::AlertReceived(AlertDescription::HandshakeFailure) => {
            return Some(
                "the server has ended the handshake. Check whether it requires a client certificate, and which curves it \
                 allows. If its certificate has a key on the curve P-521",
            );
        }
        _ => return None,
    };
    match fault {
        Other(other) => match other.0.downcast_ref()? {
            webpki::Error::UnsupportedCertVersion => Some("the certificate is not X.509 version 3"),
            webpki::Error::CaUsedAsEndEntity => Some("the server's certificate is marked as an authority's"),
            _ => None,
        },
        NotValidForNameContext { presented, .. } if presented.is_empty() => {
            Some("the certificate has no subject alternative name, and its common name does not count")
        }
        UnsupportedSignatureAlgorithmContext { .. } | UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => Some(
            "the certificate's signature is unsupported, as one by a key on the curve P-521 or by ECDSA with SHA-512 is. \
             With an authority whose key is RSA, P-256 or P-384",
        ),
        _ => None,
    }
}

/// Fails the handshake if the server's certificate is not from a trusted authority, or is for another host. [`Verify`]
/// says which of these two tests apply.
///
/// Even if any certificate is accepted, the server has to prove that it has the certificate's private key, because
/// PostgreSQL's channel binding relies on that. The proof is checked against the bare public key, so that it also works
/// with certificates of X.509 version 1.
#[derive(Debug)]
struct Verifier {
    /// The trusted authorities. `None` if any certificate is accepted.
    trust: Option<Trust>,
    checks_host: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(trust) = &self.trust else { return Ok(ServerCertVerified::assertion()) };
        match trust.verify(certificate, intermediates, host, now) {
            // The host's name is checked last, so the rest of the certificate is valid.
            Err(rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. }))
                if !self.checks_host =>
            {
                Ok(ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let key = public_key(certificate)?;
        let key = webpki::RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
        // In TLS 1.2 a signature scheme does not name the elliptic curve, so try every algorithm of the scheme.
        let schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
        let mut algorithms = schemes.flat_map(|(_, algorithms)| *algorithms);
        let is_valid =
            algorithms.any(|algorithm| key.verify_signature(*algorithm, message, signature.signature()).is_ok());
        if is_valid { Ok(HandshakeSignatureValid::assertion()) } else { Err(CertificateError::BadSignature.into()) }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature_with_raw_key(message, &public_key(certificate)?, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
