//! The cause of a TLS failure and its remedy, in an operator's words.

use std::io;
use std::time::Duration;

use rustls::pki_types::{UnixTime, pem};
use rustls::{CertificateError, Error};
use x509_cert::der::DateTime;

/// Explains why a file gave no certificate or key.
pub fn explain_pem(error: &pem::Error) -> String {
    match error {
        pem::Error::Io(error) => error.to_string(),
        _ => "the file holds no certificate or key, as PEM or DER".to_owned(),
    }
}

/// Explains a connection error, if TLS caused it.
pub fn explain_io(error: &io::Error) -> Option<String> {
    error.get_ref()?.downcast_ref().map(explain)
}

/// Explains a failed handshake, or why a certificate and key cannot be used.
pub fn explain(error: &Error) -> String {
    let advice = match (error, webpki_error(error)) {
        (_, Some(webpki::Error::CaUsedAsEndEntity)) => {
            "the certificate is not in the CA file, and is marked as an authority's: add this very certificate to the file, or \
             issue one with basicConstraints=CA:FALSE"
        }
        (_, Some(webpki::Error::UnsupportedCertVersion)) => {
            "the certificate is not X.509 version 3: issue it with the extension subjectAltName=DNS:HOST"
        }
        (Error::InvalidCertificate(error), _) => return explain_certificate(error),
        (Error::InvalidMessage(_), _) => "the other side does not speak TLS",
        (Error::InconsistentKeys(_), _) => {
            "the key does not belong to the first certificate in the file, which must be the server's own"
        }
        (Error::General(why), _) if why.contains("private key") => {
            "the key is damaged or of an unsupported type: use RSA with 2048 to 4096 bits, ECDSA P-256 or P-384, or Ed25519"
        }
        _ => return error.to_string(),
    };
    advice.to_owned()
}

fn explain_certificate(error: &CertificateError) -> String {
    use CertificateError::*;
    match error {
        UnknownIssuer => "the certificate has an unknown issuer: the CA file lacks its authority, or the server's file lacks \
                          an intermediate certificate"
            .to_owned(),
        BadSignature => "the certificate's signature does not match the authority of that name in the CA file: was one of them \
                         generated again?"
            .to_owned(),
        ExpiredContext { not_after, .. } => format!("the certificate expired at {}: renew it", date(*not_after)),
        NotValidYetContext { not_before, .. } => {
            format!("the certificate is not valid before {}: check the clocks", date(*not_before))
        }
        NotValidForNameContext { expected, presented } => {
            let host = expected.to_str();
            let kind = if host.parse::<std::net::IpAddr>().is_ok() { "IP" } else { "DNS" };
            let names = if presented.is_empty() { "no host".to_owned() } else { presented.join(", ").replace('"', "") };
            format!(
                "the certificate is not valid for the name {host}; it names {}: connect by a name that it has, or issue one \
                 with subjectAltName={kind}:{host}",
                names.escape_debug()
            )
        }
        InvalidPurpose | InvalidPurposeContext { .. } => {
            "the certificate is not for servers: issue one with extendedKeyUsage=serverAuth and \
             keyUsage=digitalSignature"
                .to_owned()
        }
        UnsupportedSignatureAlgorithmContext { .. } | UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "the certificate's signature algorithm is unsupported or does not fit its authority's key: check the CA file, and \
             sign with SHA-256"
                .to_owned()
        }
        Revoked => "the certificate, or that of an authority above it, is revoked: give the server a new one".to_owned(),
        UnknownRevocationStatus => {
            "no revocation list is from the certificate's issuer and covers the certificate: add the complete \
             list of each authority in its chain"
                .to_owned()
        }
        ExpiredRevocationListContext { next_update, .. } => {
            format!("the revocation list expired at {}: replace it with a current one", date(*next_update))
        }
        BadEncoding => "the certificate is damaged: it is not valid X.509".to_owned(),
        other => format!("the certificate is invalid: {other}"),
    }
}

fn date(time: UnixTime) -> String {
    let date = DateTime::from_unix_duration(Duration::from_secs(time.as_secs()));
    date.map_or_else(|_| format!("Unix time {}", time.as_secs()), |date| date.to_string())
}

pub(super) fn webpki_error(error: &Error) -> Option<&webpki::Error> {
    let Error::InvalidCertificate(CertificateError::Other(other)) = error else { return None };
    other.0.downcast_ref()
}
