//! Finds and checks the chain from a server's certificate to a trusted certificate, for the cases that OpenSSL accepts
//! and webpki refuses.
//!
//! The recipes in the manuals of PostgreSQL and Redis issue certificates of X.509 version 1, and `openssl req` marks a
//! server's certificate as an authority's. webpki accepts neither, so such chains are checked here. webpki is still
//! used to verify each signature.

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

/// The maximum number of certificates in a chain. webpki has the same limit.
const LENGTH_MAX: usize = 8;

/// One parsed certificate of a chain.
#[derive(Clone)]
pub(super) struct Link<'a> {
    der: &'a [u8],
    pub fields: TbsCertificate,
    /// Whether the certificate is itself among the trusted certificates.
    is_trusted: bool,
}

impl<'a> Link<'a> {
    fn new(der: &'a CertificateDer<'_>, trusted: &[CertificateDer<'_>]) -> Option<Link<'a>> {
        let fields = Certificate::from_der(der).ok()?.tbs_certificate().clone();
        let is_trusted = trusted.iter().any(|anchor| anchor[..] == der[..]);
        Some(Link { der, fields, is_trusted })
    }

    /// Whether the key of this certificate has signed `signed`, which is a certificate or a revocation list in DER.
    pub fn has_signed(&self, signed: &[u8], algorithms: &WebPkiSupportedAlgorithms) -> bool {
        let verify = || {
            let [content, algorithm, signature] = Vec::<AnyRef<'_>>::from_der(signed).ok()?.try_into().ok()?;
            let content = content.to_der().ok()?;
            let signature = signature.decode_as::<BitStringRef<'_>>().ok()?.as_bytes()?;
            let key = SubjectPublicKeyInfoDer::from(self.fields.subject_public_key_info().to_der().ok()?);
            let key = webpki::RawPublicKeyEntity::try_from(&key).ok()?;
            let mut candidates = algorithms.all.iter().filter(|known| *known.signature_alg_id() == *algorithm.value());
            Some(candidates.any(|candidate| key.verify_signature(*candidate, &content, signature).is_ok()))
        };
        verify() == Some(true)
    }

    fn is_self_issued(&self) -> bool {
        self.fields.subject() == self.fields.issuer()
    }

    /// Whether this certificate may issue other certificates. `authorities_below` is the number of intermediate
    /// authorities between this certificate and the server's, a number that this certificate may limit.
    fn is_authority(&self, authorities_below: usize) -> bool {
        let Ok(constraints) = self.fields.get_extension::<BasicConstraints>() else { return false };
        let Ok(usage) = self.fields.get_extension::<KeyUsage>() else { return false };
        let may_sign = usage.as_ref().is_none_or(|(_, usage)| usage.key_cert_sign());
        let Some((_, constraints)) = constraints else {
            // The certificate has no basic constraints, which would say whether it is an authority. OpenSSL still
            // accepts it as a trusted, self-issued root if it is of X.509 version 1, or states its key usage.
            let is_old_style = self.fields.extensions().is_none() || usage.is_some();
            return self.is_trusted && self.is_self_issued() && is_old_style && may_sign;
        };
        let allows_length = constraints.path_len_constraint.is_none_or(|most| authorities_below <= most.into());
        constraints.ca && may_sign && allows_length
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

    /// Refuses a certificate with a critical extension that this module does not understand, or whose extended key
    /// usage excludes TLS servers. This function does not evaluate name constraints, so it refuses a certificate that
    /// has them, even if they are not marked as critical.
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

/// A chain of certificates, of which at least one is trusted.
pub(super) struct Chain<'a> {
    /// The server's certificate comes first. Each further certificate has issued the certificate before it.
    pub links: Vec<Link<'a>>,
}

impl<'a> Chain<'a> {
    /// Builds the chain from the server's certificate upwards, as far as issuers with valid signatures are found.
    /// Returns `None` if the chain has no trusted certificate.
    ///
    /// The search goes on past a trusted intermediate authority, because the revocation list of its issuer may name
    /// that authority.
    pub fn find(
        certificate: &'a CertificateDer<'_>,
        intermediates: &'a [CertificateDer<'_>],
        trusted: &'a [CertificateDer<'_>],
        algorithms: &WebPkiSupportedAlgorithms,
        now: UnixTime,
    ) -> Option<Chain<'a>> {
        let mut issuers: Vec<_> = trusted.iter().filter_map(|der| Link::new(der, trusted)).collect();
        issuers.extend(intermediates.iter().filter_map(|der| Link::new(der, trusted)));
        // Try the issuers that are valid now first. After an authority was renewed, a CA file may still have its
        // expired certificate too.
        issuers.sort_by_key(|issuer| issuer.check_time(now).is_err());
        let mut links = vec![Link::new(certificate, trusted)?];
        while links.len() < LENGTH_MAX {
            let last = &links[links.len() - 1];
            if last.is_trusted && last.is_self_issued() {
                break;
            }
            // When an authority changes its key, it issues a certificate to itself. Such a certificate does not count
            // towards the limit on the chain's length.
            let authorities_below = links[1..].iter().filter(|link| !link.is_self_issued()).count();
            let is_issuer = |issuer: &Link<'_>| {
                issuer.fields.subject() == last.fields.issuer()
                    && issuer.is_authority(authorities_below)
                    && issuer.has_signed(last.der, algorithms)
            };
            let Some(at) = issuers.iter().position(is_issuer) else { break };
            links.push(issuers.remove(at));
        }
        let has_trusted = links.iter().any(|link| link.is_trusted);
        has_trusted.then_some(Chain { links })
    }

    /// Whether the name constraints of every issuer in the chain allow a certificate for this host. It is needed when
    /// the host is in the certificate's common name, which webpki does not compare with the constraints. An IP address
    /// is refused if any issuer has name constraints.
    pub fn permits(&self, host: &ServerName<'_>) -> bool {
        self.links[1..].iter().all(|issuer| match (issuer.fields.get_extension::<NameConstraints>(), host) {
            (Ok(None), _) => true,
            (Ok(Some((_, constraints))), ServerName::DnsName(name)) => is_permitted(name.as_ref(), &constraints),
            _ => false,
        })
    }

    /// Fails if a certificate in the chain has expired, is not valid yet, or has an extension that is not understood or
    /// that excludes TLS servers. The caller has to check that the server's certificate names the host.
    pub fn verify(&self, now: UnixTime) -> Result<(), Error> {
        for link in &self.links {
            link.check_time(now)?;
            link.check_extensions()?;
        }
        Ok(())
    }
}

fn is_permitted(host: &str, constraints: &NameConstraints) -> bool {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    // A constraint `example.com` covers that name and all names below it. With a leading dot, `.example.com`, it covers
    // only the names below.
    let has_host = |domain: &String| {
        domain.is_empty() || host == *domain || host.ends_with(&format!(".{}", domain.trim_start_matches('.')))
    };
    let permitted = domains(constraints.permitted_subtrees.as_deref());
    let excluded = domains(constraints.excluded_subtrees.as_deref());
    (permitted.is_empty() || permitted.iter().any(has_host)) && !excluded.iter().any(has_host)
}

/// The DNS names, in lower case, among the permitted or the excluded subtrees of a name constraint.
fn domains(subtrees: Option<&[GeneralSubtree]>) -> Vec<String> {
    let domain = |subtree: &GeneralSubtree| match &subtree.base {
        GeneralName::DnsName(domain) => Some(domain.as_str().to_ascii_lowercase()),
        _ => None,
    };
    subtrees.unwrap_or_default().iter().filter_map(domain).collect()
}

/// Whether any certificate that the server has sent names a trusted issuer with limits: an issuer that is no authority,
/// or that restricts the length of chains. webpki ignores these limits on a trusted certificate.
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

/// The encoded name of a certificate's issuer. Returns `None` if webpki cannot parse the certificate.
fn issuer_name(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    Some(webpki::EndEntityCert::try_from(certificate).ok()?.issuer().to_vec())
}

/// Refuses a server's certificate that states a key usage which allows no TLS handshake. OpenSSL makes this check, and
/// webpki does not.
pub(super) fn check_key_usage(certificate: &CertificateDer<'_>) -> Result<(), CertificateError> {
    // The certificate has been accepted so far, but this parser is stricter than webpki's: it refuses a long serial
    // number, for example. Skip the check for such a certificate instead of refusing the server.
    let Ok(certificate) = Certificate::from_der(certificate) else { return Ok(()) };
    let usage = certificate.tbs_certificate().get_extension::<KeyUsage>().map_err(|_| CertificateError::BadEncoding)?;
    let is_for_servers =
        usage.is_none_or(|(_, usage)| usage.digital_signature() || usage.key_encipherment() || usage.key_agreement());
    if is_for_servers { Ok(()) } else { Err(CertificateError::InvalidPurpose) }
}
