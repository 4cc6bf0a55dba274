//! Verifies a server's certificate: by the rules of the web PKI, or as a certificate that is trusted directly.
//!
//! `openssl req -x509` marks its certificate as an authority's and gives it no subject alternative name; the web PKI refuses both.
//! Such a certificate is accepted only if it equals a trusted one byte for byte. Its validity period, its purpose, the host name
//! and the handshake signature are still checked.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::der::oid::db::rfc5280::ID_KP_SERVER_AUTH;
use x509_cert::ext::pkix::{ExtendedKeyUsage, SubjectAltName};

use super::explain::webpki_error;

/// A client configuration that accepts servers whose certificate is signed by one of `trusted`, or is self-signed and one of them.
///
/// # Errors
/// If `trusted` is empty or holds an invalid certificate.
pub fn client_config(trusted: Vec<CertificateDer<'static>>) -> Result<ClientConfig, Error> {
    let builder = ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier(trusted)?).with_no_client_auth())
}

/// The cryptography of a client, whichever provider the program has installed.
pub fn provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "its successor takes more than a C compiler to build")]
    Arc::new(rustls::crypto::ring::default_provider())
}

/// The verifier of [`client_config`]. It checks the host's name last.
///
/// # Errors
/// If `trusted` is empty or holds an invalid certificate.
pub fn verifier(trusted: Vec<CertificateDer<'static>>) -> Result<Arc<dyn ServerCertVerifier>, Error> {
    let mut roots = RootCertStore::empty();
    trusted.iter().try_for_each(|certificate| roots.add(certificate.clone()))?;
    let web_pki = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider()).build();
    Ok(Arc::new(Verifier { web_pki: web_pki.map_err(|error| Error::General(error.to_string()))?, trusted }))
}

#[derive(Debug)]
struct Verifier {
    web_pki: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.web_pki.verify_server_cert(certificate, intermediates, host, ocsp, now).or_else(|error| {
            let may_pass = matches!(webpki_error(&error), Some(webpki::Error::CaUsedAsEndEntity))
                || matches!(error, Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. }));
            match may_pass && self.trusted.iter().any(|trusted| trusted[..] == certificate[..]) {
                true => verify_trusted(certificate, host, now).map(|()| ServerCertVerified::assertion()),
                false => Err(error),
            }
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.web_pki.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.web_pki.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.web_pki.supported_verify_schemes()
    }
}

/// Checks a directly trusted certificate, without relying on how far the web PKI's checks got.
fn verify_trusted(der: &CertificateDer<'_>, host: &ServerName<'_>, time: UnixTime) -> Result<(), Error> {
    let malformed = |_| CertificateError::BadEncoding;
    let certificate = Certificate::from_der(der).map_err(malformed)?;
    let fields = certificate.tbs_certificate();
    let [not_before, not_after] = [fields.validity().not_before, fields.validity().not_after]
        .map(|limit| UnixTime::since_unix_epoch(limit.to_unix_duration()));
    if time < not_before {
        return Err(CertificateError::NotValidYetContext { time, not_before }.into());
    }
    if time > not_after {
        return Err(CertificateError::ExpiredContext { time, not_after }.into());
    }
    let purposes = fields.get_extension::<ExtendedKeyUsage>().map_err(malformed)?;
    if purposes.is_some_and(|(_, purposes)| !purposes.0.contains(&ID_KP_SERVER_AUTH)) {
        return Err(CertificateError::InvalidPurpose.into());
    }
    verify_host(der, host)
}

/// Checks that a certificate names the host: as a subject alternative name or, if it has none, as its common name.
///
/// # Errors
/// If it does not, or is damaged.
pub fn verify_host(der: &CertificateDer<'_>, host: &ServerName<'_>) -> Result<(), Error> {
    let malformed = |_| CertificateError::BadEncoding;
    let (certificate, parsed) = (Certificate::from_der(der).map_err(malformed)?, ParsedCertificate::try_from(der)?);
    let fields = certificate.tbs_certificate();
    if fields.get_extension::<SubjectAltName>().map_err(malformed)?.is_some() {
        return verify_server_name(&parsed, host);
    }
    match fields.subject().common_name().map_err(malformed)?.map(|name| name.value().into_owned()) {
        Some(name) if name.eq_ignore_ascii_case(&host.to_str()) => Ok(()),
        name => {
            let presented = name.into_iter().map(|name| format!("CN={name}")).collect();
            Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented }.into())
        }
    }
}
