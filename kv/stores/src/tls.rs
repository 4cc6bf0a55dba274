//! TLS to a Redis or PostgreSQL server: which certificates a client accepts, and which certificate it presents.
//!
//! # The problem
//!
//! Operators expect that certificates which work with `psql` or `redis-cli` work here too. Those programs use OpenSSL.
//! rustls verifies certificates with webpki, by the rules of the public web, and refuses much that private authorities
//! issue: X.509 version 1, a host in the common name, or keys on the curve P-521. This folder accepts those too, and
//! adds some checks that OpenSSL makes and webpki omits.
//!
//! # The path of a call
//!
//! A driver parses its address into a [`Tls`], and calls [`Tls::config`], which reads the files and returns a rustls
//! configuration. During the handshake, rustls calls the [`Verifier`] in that configuration. The verifier asks webpki
//! first. If the address names a CA file and webpki refuses for one of the reasons above, the verifier checks the chain
//! and the host itself. Revocation is checked last. [`explain`] turns a failed handshake into advice.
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
//! | `tls/chain.rs` | finding and checking a chain of certificates without webpki |
//! | `tls/host.rs` | matching a certificate's names with the host, as libpq does |
//! | `tls/revocation.rs` | parsing and checking certificate revocation lists |
//! | `tls/p521.rs` | signatures and the key exchange on the curve P-521 |

mod chain;
mod host;
mod p521;
mod revocation;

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

use self::chain::Chain;
use self::revocation::RevocationList;
use crate::BoxError;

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
        let provider = p521::provider();
        let trust = if self.verify == Verify::Nothing { None } else { Some(self.trust(&provider)?) };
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
    fn trust(&self, provider: &Arc<CryptoProvider>) -> Result<Trust, BoxError> {
        let trusted = match &self.roots {
            Some(file) => read("CA file", file, files::certificates)?,
            None => {
                let mut trusted = rustls_native_certs::load_native_certs().certs;
                // Skip the system's certificates that rustls cannot parse, so that one odd certificate does not prevent
                // all connections.
                trusted.retain(|certificate| RootCertStore::empty().add(certificate.clone()).is_ok());
                trusted
            }
        };
        let web_pki =
            files::verifier_with(trusted.clone(), Arc::clone(provider)).map_err(|error| match &self.roots {
                Some(file) => unusable("CA file", file, &files::explain(&error)),
                None => {
                    "the system has no trusted certificates for TLS: install them, or name a CA file in the address"
                        .into()
                }
            })?;
        let revocations = self.revocations.as_deref().map(revocation_lists).transpose()?;
        Ok(Trust { web_pki, trusted, has_ca_file: self.roots.is_some(), revocations })
    }
}

fn revocation_lists(paths: &[PathBuf]) -> Result<Vec<RevocationList>, BoxError> {
    let mut lists = Vec::new();
    for file in paths {
        for der in read("revocation list", file, files::revocation_lists)? {
            let damaged = || unusable("revocation list", file, "it is damaged, or something else: replace it");
            lists.push(RevocationList::parse(der).ok_or_else(damaged)?);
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
        error => format!("TLS failed: {}", files::explain(error)),
    })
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

/// The authorities whose certificates are accepted.
#[derive(Debug)]
struct Trust {
    web_pki: Arc<dyn ServerCertVerifier>,
    trusted: Vec<CertificateDer<'static>>,
    /// Whether the trusted certificates come from a CA file in the address, and not from the system. With a CA file,
    /// the verifier also accepts what libpq and `redis-cli` accept and webpki refuses. The system's public authorities
    /// keep to webpki's rules, and need no such exceptions.
    has_ca_file: bool,
    revocations: Option<Vec<RevocationList>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Some(trust) = &self.trust else { return Ok(ServerCertVerified::assertion()) };
        let find_chain = || Chain::find(certificate, intermediates, &trust.trusted, &self.algorithms, now);
        if let Err(error) = trust.web_pki.verify_server_cert(certificate, intermediates, host, ocsp, now) {
            let rustls::Error::InvalidCertificate(fault) = &error else { return Err(error) };
            let webpki_error = if let CertificateError::Other(other) = fault { other.0.downcast_ref() } else { None };
            match (fault, webpki_error) {
                // webpki checks the host's name last, so this error means that the rest of the certificate is valid. If
                // the name matters, it is checked again below, by libpq's more lenient rules.
                (CertificateError::NotValidForNameContext { .. }, _) if trust.has_ca_file || !self.checks_host => {}
                // webpki cannot read a certificate of X.509 version 1, so check the chain without webpki.
                (_, Some(webpki::Error::UnsupportedCertVersion)) if trust.has_ca_file => {
                    find_chain().ok_or(CertificateError::UnknownIssuer)?.verify(now)?;
                }
                // The server's certificate is marked as an authority's, as `openssl req` does by default. Check this
                // chain without webpki too.
                (_, Some(webpki::Error::CaUsedAsEndEntity)) if trust.has_ca_file => {
                    find_chain().ok_or_else(|| error.clone())?.verify(now)?
                }
                _ => return Err(error),
            }
            if self.checks_host {
                host::verify(certificate, host)?;
                // The host may have matched the certificate's common name. webpki compares only the alternative names
                // with the issuers' name constraints, so compare the host with those constraints here.
                if !find_chain().is_some_and(|chain| chain.permits(host)) {
                    return Err(error);
                }
            }
        }
        // webpki lets every trusted certificate issue others, even if that certificate is no authority or limits the
        // length of chains. `Chain::find` respects such limits, so it has to find a chain too.
        if trust.has_ca_file && chain::has_limited_anchor(certificate, intermediates, &trust.trusted) {
            find_chain().ok_or(CertificateError::UnknownIssuer)?;
        }
        chain::check_key_usage(certificate)?;
        if let Some(lists) = &trust.revocations {
            let chain = find_chain().ok_or(CertificateError::UnknownRevocationStatus)?;
            revocation::check(&chain, lists, &self.algorithms, now)?;
        }
        Ok(ServerCertVerified::assertion())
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
