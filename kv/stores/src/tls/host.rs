//! Checks that a certificate names a host, by the rules of libpq, PostgreSQL's own client. Unlike webpki, libpq also
//! accepts a host in the certificate's common name.

use std::net::IpAddr;

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{CertificateError, Error};
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

/// Fails unless the certificate is for this host.
///
/// The subject alternative names are tried first. The common name is tried only if no alternative name has the same
/// type as the host, which is either a DNS name or an IP address.
pub(super) fn verify(certificate: &CertificateDer<'_>, host: &ServerName<'_>) -> Result<(), Error> {
    let malformed = |_| CertificateError::BadEncoding;
    let certificate = Certificate::from_der(certificate).map_err(malformed)?;
    let fields = certificate.tbs_certificate();
    let alternatives = fields.get_extension::<SubjectAltName>().map_err(malformed)?;
    let host_text = host.to_str();
    let host_ip = host_text.parse::<IpAddr>().ok();
    // The names that did not match, for the error message.
    let mut presented = Vec::new();
    let mut has_host_type = false;
    for name in alternatives.into_iter().flat_map(|(_, names)| names.0) {
        match name {
            GeneralName::DnsName(name) if is_match(name.as_str(), &host_text) => return Ok(()),
            GeneralName::DnsName(name) => {
                has_host_type |= host_ip.is_none();
                presented.push(format!("DnsName({name})"));
            }
            GeneralName::IpAddress(bytes) => {
                let ip = ip_address(bytes.as_bytes()).ok_or(CertificateError::BadEncoding)?;
                if host_ip == Some(ip) {
                    return Ok(());
                }
                has_host_type |= host_ip.is_some();
                presented.push(format!("IpAddress({ip})"));
            }
            _ => {}
        }
    }
    if !has_host_type && let Some(name) = fields.subject().common_name().map_err(malformed)? {
        if is_match(&name.value(), &host_text) {
            return Ok(());
        }
        presented.push(format!("CN={}", name.value()));
    }
    Err(CertificateError::NotValidForNameContext { expected: host.to_owned(), presented }.into())
}

fn ip_address(bytes: &[u8]) -> Option<IpAddr> {
    <[u8; 4]>::try_from(bytes).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Whether a name in a certificate matches the host, ignoring case. A leading `*` stands for exactly one label, so
/// `*.example.com` matches `db.example.com`, but not `a.db.example.com`.
fn is_match(name: &str, host: &str) -> bool {
    match name.strip_prefix("*.") {
        Some(domain) => host.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
        None => name.eq_ignore_ascii_case(host),
    }
}
