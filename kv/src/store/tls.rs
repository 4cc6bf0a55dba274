//! TLS to a store's server: which certificates a client accepts, and which one it presents.
//!
//! A configuration names its own cryptography, so it does not matter which provider the program has enabled or installed. It resumes
//! no sessions: their cache has a lock, which a `fork()` could leave held.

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
use crate::error::boxed::BoxError;

/// What a client checks in the server's certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verify {
    /// Any certificate will do: the connection is encrypted, but anybody can pose as the server.
    Nothing,
    /// A trusted authority has signed it.
    Authority,
    /// It also names the host.
    Host,
}

/// The TLS settings of an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Tls {
    pub verify: Verify,
    /// The file of trusted certificates. `None` for those of the system.
    pub roots: Option<PathBuf>,
    /// The files of revocation lists. `None` if revocation is not checked.
    pub revocations: Option<Vec<PathBuf>>,
    /// The files of the client's certificate and of its key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

impl Tls {
    /// Reads the files. A store calls it for each new connection, and so uses renewed certificates.
    pub fn config(&self) -> Result<ClientConfig, BoxError> {
        let provider = p521::provider();
        let verifier = Verifier {
            trust: (self.verify != Verify::Nothing).then(|| self.trust(&provider)).transpose()?,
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

    fn trust(&self, provider: &Arc<CryptoProvider>) -> Result<Trust, BoxError> {
        let trusted = match &self.roots {
            Some(file) => read("CA file", file, files::certificates)?,
            None => {
                let mut trusted = rustls_native_certs::load_native_certs().certs;
                // One odd certificate of the system must not stop all connections.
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

fn read<T>(what: &str, file: &Path, parse: fn(&[u8]) -> Result<T, pem::Error>) -> Result<T, BoxError> {
    let parsed = seriatim_files::read(file).map_err(pem::Error::Io).and_then(|content| parse(&content));
    parsed.map_err(|error| unusable(what, file, &files::explain_pem(&error)))
}

/// Compares the keys itself, because rustls reads no certificate of X.509 version 1, which servers accept.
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
    let key = Certificate::from_der(certificate).and_then(|it| it.tbs_certificate().subject_public_key_info().to_der());
    Ok(key.map_err(|_| CertificateError::BadEncoding)?.into())
}

/// The name that a host's certificate has to have, which the handshake also tells the server.
pub(super) fn server_name(host: &str) -> Result<ServerName<'static>, BoxError> {
    let host = host.trim_matches(['[', ']']);
    let name = ServerName::try_from(host.strip_suffix('.').unwrap_or(host).to_owned());
    name.map_err(|_| "TLS failed: the host must be a DNS name or an IP address".into())
}

/// Explains an error, if TLS caused it.
pub(super) fn explain(error: &(dyn Error + 'static)) -> Option<String> {
    use AlertDescription::*;
    // The source of an I/O error is that of its content.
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

/// Checks as much as [`Verify`] asks for. The server always has to prove that it has the certificate's key, which channel binding
/// relies on; that works with X.509 version 1 too.
#[derive(Debug)]
struct Verifier {
    trust: Option<Trust>,
    checks_host: bool,
    algorithms: WebPkiSupportedAlgorithms,
}

/// The authorities whose certificates are accepted.
#[derive(Debug)]
struct Trust {
    web_pki: Arc<dyn ServerCertVerifier>,
    trusted: Vec<CertificateDer<'static>>,
    /// With a CA file, what libpq and `redis-cli` accept is accepted too. Public authorities keep to the rules of the web PKI.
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
            let of_webpki = if let CertificateError::Other(other) = fault { other.0.downcast_ref() } else { None };
            match (fault, of_webpki) {
                // The name is checked last, so all else is right.
                (CertificateError::NotValidForNameContext { .. }, _) if trust.has_ca_file || !self.checks_host => {}
                (_, Some(webpki::Error::UnsupportedCertVersion)) if trust.has_ca_file => {
                    find_chain().ok_or(CertificateError::UnknownIssuer)?.verify(now)?;
                }
                (_, Some(webpki::Error::CaUsedAsEndEntity)) if trust.has_ca_file => {
                    find_chain().ok_or_else(|| error.clone())?.verify(now)?
                }
                _ => return Err(error),
            }
            if self.checks_host {
                host::verify(certificate, host)?;
                // webpki has compared only the alternative names with the constraints, and not the common name.
                if !find_chain().is_some_and(|chain| chain.permits(host)) {
                    return Err(error);
                }
            }
        }
        // webpki lets a trusted certificate issue anything, so the limits of such an issuer are checked here.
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
        // In TLS 1.2 a scheme does not name the curve.
        let schemes = self.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signature.scheme);
        let mut algorithms = schemes.flat_map(|(_, algorithms)| *algorithms);
        match algorithms.any(|algorithm| key.verify_signature(*algorithm, message, signature.signature()).is_ok()) {
            true => Ok(HandshakeSignatureValid::assertion()),
            false => Err(CertificateError::BadSignature.into()),
        }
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
