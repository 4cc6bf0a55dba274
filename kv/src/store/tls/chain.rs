//! The chain from a server's certificate to a trusted one, for what OpenSSL accepts and the web PKI does not.
//!
//! The recipes in the manuals of PostgreSQL and Redis issue certificates of X.509 version 1, and `openssl req` marks a server's
//! certificate as an authority's. webpki reads neither, so their chains are checked here. It still verifies the signatures.

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::{CertificateError, Error};
use x509_cert::der::asn1::{AnyRef, BitStringRef};
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::oid::db::rfc5280::ID_KP_SERVER_AUTH;
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::pkix::constraints::name::GeneralSubtree;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage, NameConstraints, SubjectAltName};
use x509_cert::{Certificate, TbsCertificate};

/// The most certificates in a chain, as in webpki.
const LENGTH_MAX: usize = 8;

/// A certificate of a chain.
#[derive(Clone)]
pub(super) struct Link<'a> {
    der: &'a [u8],
    pub fields: TbsCertificate,
    is_trusted: bool,
}

impl<'a> Link<'a> {
    fn new(der: &'a CertificateDer<'_>, trusted: &[CertificateDer<'_>]) -> Option<Link<'a>> {
        let fields = Certificate::from_der(der).ok()?.tbs_certificate().clone();
        Some(Link { der, fields, is_trusted: trusted.iter().any(|it| it[..] == der[..]) })
    }

    /// Whether its key has signed a certificate or a revocation list.
    pub fn has_signed(&self, signed: &[u8], algorithms: &WebPkiSupportedAlgorithms) -> bool {
        let verify = || {
            let [content, algorithm, signature] = Vec::<AnyRef<'_>>::from_der(signed).ok()?.try_into().ok()?;
            let content = content.to_der().ok()?;
            let signature = signature.decode_as::<BitStringRef<'_>>().ok()?.as_bytes()?;
            let key = SubjectPublicKeyInfoDer::from(self.fields.subject_public_key_info().to_der().ok()?);
            let key = webpki::RawPublicKeyEntity::try_from(&key).ok()?;
            let mut named = algorithms.all.iter().filter(|it| *it.signature_alg_id() == *algorithm.value());
            Some(named.any(|it| key.verify_signature(*it, &content, signature).is_ok()))
        };
        verify() == Some(true)
    }

    fn is_self_issued(&self) -> bool {
        self.fields.subject() == self.fields.issuer()
    }

    /// Whether it may issue a certificate, with this many authorities between itself and the server.
    fn is_authority(&self, authorities_below: usize) -> bool {
        let Ok(constraints) = self.fields.get_extension::<BasicConstraints>() else { return false };
        let Ok(usage) = self.fields.get_extension::<KeyUsage>() else { return false };
        let may_sign = usage.as_ref().is_none_or(|(_, usage)| usage.key_cert_sign());
        let Some((_, constraints)) = constraints else {
            // OpenSSL accepts a root without basic constraints if the root is version 1, or states its key usage.
            let is_old_style = self.fields.extensions().is_none() || usage.is_some();
            return self.is_trusted && self.is_self_issued() && is_old_style && may_sign;
        };
        let is_near = constraints.path_len_constraint.is_none_or(|most| authorities_below <= most.into());
        constraints.ca && may_sign && is_near
    }

    fn check_time(&self, time: UnixTime) -> Result<(), CertificateError> {
        let not_before = UnixTime::since_unix_epoch(self.fields.validity().not_before.to_unix_duration());
        let not_after = UnixTime::since_unix_epoch(self.fields.validity().not_after.to_unix_duration());
        if time < not_before {
            return Err(CertificateError::NotValidYetContext { time, not_before });
        }
        if time > not_after {
            return Err(CertificateError::ExpiredContext { time, not_after });
        }
        Ok(())
    }

    /// Name constraints are not evaluated here, so they refuse the chain whether or not they are critical.
    fn check_extensions(&self) -> Result<(), CertificateError> {
        let understood = [BasicConstraints::OID, ExtendedKeyUsage::OID, KeyUsage::OID, SubjectAltName::OID];
        for extension in self.fields.extensions().into_iter().flatten() {
            let is_binding = extension.critical || extension.extn_id == NameConstraints::OID;
            if is_binding && !understood.contains(&extension.extn_id) {
                return Err(CertificateError::UnhandledCriticalExtension);
            }
        }
        match self.fields.get_extension::<ExtendedKeyUsage>().map_err(|_| CertificateError::BadEncoding)? {
            Some((_, purposes)) if !purposes.0.contains(&ID_KP_SERVER_AUTH) => Err(CertificateError::InvalidPurpose),
            _ => Ok(()),
        }
    }
}

/// The server's certificate, and then the issuer of each. At least one of them is trusted.
pub(super) struct Chain<'a>(pub Vec<Link<'a>>);

impl<'a> Chain<'a> {
    /// Follows the signatures as far as they lead, also past a trusted intermediate authority, which may have been revoked.
    pub fn find(
        certificate: &'a CertificateDer<'_>,
        intermediates: &'a [CertificateDer<'_>],
        trusted: &'a [CertificateDer<'_>],
        algorithms: &WebPkiSupportedAlgorithms,
        now: UnixTime,
    ) -> Option<Chain<'a>> {
        let mut issuers: Vec<_> = trusted.iter().filter_map(|der| Link::new(der, trusted)).collect();
        issuers.extend(intermediates.iter().filter_map(|der| Link::new(der, trusted)));
        // A bundle may still have the expired certificate of an authority that was renewed.
        issuers.sort_by_key(|issuer| issuer.check_time(now).is_err());
        let mut links = vec![Link::new(certificate, trusted)?];
        while links.len() < LENGTH_MAX {
            let last = &links[links.len() - 1];
            if last.is_trusted && last.is_self_issued() {
                break;
            }
            // An authority that has signed its own new key does not lengthen the path.
            let authorities_below = links[1..].iter().filter(|link| !link.is_self_issued()).count();
            let is_issuer = |issuer: &Link<'_>| {
                issuer.fields.subject() == last.fields.issuer()
                    && issuer.is_authority(authorities_below)
                    && issuer.has_signed(last.der, algorithms)
            };
            let Some(at) = issuers.iter().position(is_issuer) else { break };
            links.push(issuers.remove(at));
        }
        links.iter().any(|link| link.is_trusted).then_some(Chain(links))
    }

    /// Whether the name constraints of all issuers allow a common name to stand for this host.
    pub fn permits(&self, host: &ServerName<'_>) -> bool {
        self.0[1..].iter().all(|issuer| match (issuer.fields.get_extension::<NameConstraints>(), host) {
            (Ok(None), _) => true,
            (Ok(Some((_, constraints))), ServerName::DnsName(name)) => is_permitted(name.as_ref(), &constraints),
            _ => false,
        })
    }

    /// Checks the dates and the purposes of all its certificates. The host's name is left to the caller.
    pub fn verify(&self, now: UnixTime) -> Result<(), Error> {
        Ok(self.0.iter().try_for_each(|link| link.check_time(now).and_then(|()| link.check_extensions()))?)
    }
}

fn is_permitted(host: &str, constraints: &NameConstraints) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    // A domain with a leading dot stands only for the names below it.
    let has_host = |domain: &String| {
        domain.is_empty() || host == *domain || host.ends_with(&format!(".{}", domain.trim_start_matches('.')))
    };
    let permitted = domains(constraints.permitted_subtrees.as_deref());
    let excluded = domains(constraints.excluded_subtrees.as_deref());
    (permitted.is_empty() || permitted.iter().any(has_host)) && !excluded.iter().any(has_host)
}

/// The DNS names among the subtrees of a constraint, in lower case.
fn domains(subtrees: Option<&[GeneralSubtree]>) -> Vec<String> {
    let domain = |subtree: &GeneralSubtree| match &subtree.base {
        GeneralName::DnsName(domain) => Some(domain.as_str().to_ascii_lowercase()),
        _ => None,
    };
    subtrees.unwrap_or_default().iter().filter_map(domain).collect()
}

/// Whether the server's certificates name a trusted issuer that is no authority, or that limits the length of a chain.
///
/// A CA file may hold hundreds of certificates, so only the named issuers are parsed in full.
pub(super) fn has_limited_anchor(
    certificate: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    trusted: &[CertificateDer<'_>],
) -> bool {
    let mut issuers = Vec::from_iter(issuer_name(certificate));
    issuers.extend(intermediates.iter().filter_map(issuer_name));
    trusted.iter().any(|der| {
        let Ok(anchor) = webpki::anchor_from_trusted_cert(der) else { return false };
        let is_named = issuers.iter().any(|issuer| issuer[..] == anchor.subject[..]);
        is_named && Link::new(der, trusted).is_some_and(|link| !link.is_authority(LENGTH_MAX))
    })
}

/// `None` for a certificate that webpki does not read.
fn issuer_name(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    Some(webpki::EndEntityCert::try_from(certificate).ok()?.issuer().to_vec())
}

/// A server's certificate that states its key usage has to allow a handshake. OpenSSL checks that, and webpki does not.
pub(super) fn check_key_usage(certificate: &CertificateDer<'_>) -> Result<(), CertificateError> {
    // This parser is stricter than webpki's, which has accepted the certificate: it refuses a long serial number, for example.
    let Ok(certificate) = Certificate::from_der(certificate) else { return Ok(()) };
    let usage = certificate.tbs_certificate().get_extension::<KeyUsage>().map_err(|_| CertificateError::BadEncoding)?;
    let is_for_servers =
        usage.is_none_or(|(_, usage)| usage.digital_signature() || usage.key_encipherment() || usage.key_agreement());
    if is_for_servers { Ok(()) } else { Err(CertificateError::InvalidPurpose) }
}
