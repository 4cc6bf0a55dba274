//! Chooses the roots and the revocation lists that rustls' verifier gets.
//!
//! That verifier believes whatever it is given: every root may issue certificates without limit, no root is ever
//! revoked, and the first list that fits a certificate is the only one read. A private CA file deserves less trust than
//! that, so this file leaves out what must not count. It verifies no signature and builds no chain.

use std::cmp::Reverse;
use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};
use seriatim_files::tls as files;
use webpki::EndEntityCert;
use x509_cert::crl::{CertificateList, TbsCertList};
use x509_cert::der::Decode;
use x509_cert::der::oid::AssociatedOid;
use x509_cert::ext::pkix::{BasicConstraints, CrlDistributionPoints, IssuingDistributionPoint, KeyUsage};
use x509_cert::{Certificate, TbsCertificate};

/// The authorities whose certificates are accepted.
#[derive(Debug)]
pub(super) struct Trust {
    trusted: Vec<CertificateDer<'static>>,
    /// Newest first. `None` if revocation is not checked.
    lists: Option<Vec<RevocationList>>,
}

impl Trust {
    pub fn new(trusted: Vec<CertificateDer<'static>>, mut lists: Option<Vec<RevocationList>>) -> Trust {
        if let Some(lists) = &mut lists {
            // Of two lists from the same second, the longer one has the later revocation.
            lists.sort_by_key(|RevocationList { fields, .. }| {
                Reverse((fields.this_update.to_unix_duration(), fields.revoked_certificates.as_ref().map(Vec::len)))
            });
        }
        Trust { trusted, lists }
    }

    /// Verifies the certificates that a server has sent. The host's name is checked last.
    pub fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        ParsedCertificate::try_from(certificate)?;
        if !may_serve(certificate) {
            return Err(CertificateError::InvalidPurpose.into());
        }
        // With revocation lists, a chain has to go on through the trusted intermediates, because they may be revoked.
        let is_root = |der: &CertificateDer<'_>| {
            self.lists.is_none() || !EndEntityCert::try_from(der).is_ok_and(|it| it.issuer() != it.subject())
        };
        let (mut roots, mut links): (Vec<_>, Vec<_>) = self.trusted.iter().cloned().partition(is_root);
        links.extend(intermediates.iter().map(|der| der.clone().into_owned()));
        let chain = || links.iter().map(|der| der as &CertificateDer<'_>).chain([certificate]);

        // A CA file may hold hundreds of certificates, so only those that are named as issuers are parsed in full.
        let issuers =
            Vec::from_iter(chain().filter_map(|der| Some(EndEntityCert::try_from(der).ok()?.issuer().to_vec())));
        let is_named = |root: &CertificateDer<'_>| {
            webpki::anchor_from_trusted_cert(root).is_ok_and(|anchor| issuers.iter().any(|it| **it == *anchor.subject))
        };
        let untrusted = Vec::from_iter(intermediates.iter().filter(|der| !self.trusted.contains(der)));
        let depth = |root: &CertificateDer<'_>| {
            let below = below_root(certificate, &links, root);
            untrusted.iter().filter(|der| below.contains(der)).count()
        };
        roots.retain(|root| root[..] == certificate[..] || !is_named(root) || may_issue(root, depth(root)));
        let mut store = RootCertStore::empty();
        if store.add_parsable_certificates(roots).0 == 0 {
            return Err(CertificateError::UnknownIssuer.into());
        }

        let mut verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(store), files::provider());
        if let Some(lists) = &self.lists {
            let chain = Vec::from_iter(chain().filter_map(fields));
            let lists =
                Vec::from_iter(lists.iter().filter(|list| !list.is_for_others(&chain)).map(|it| it.der.clone()));
            // Without any list, rustls would accept every certificate.
            if lists.is_empty() {
                return Err(CertificateError::UnknownRevocationStatus.into());
            }
            verifier = verifier.with_crls(lists).enforce_revocation_expiration();
        }
        let verifier = verifier.build().map_err(|error| Error::General(error.to_string()))?;
        verifier.verify_server_cert(certificate, &links, host, &[], now)
    }
}

/// The links that may lie between a certificate and a root, judged by their names. Servers also send the certificates above it.
fn below_root<'l, 'c>(
    certificate: &CertificateDer<'_>,
    links: &'l [CertificateDer<'c>],
    root: &CertificateDer<'_>,
) -> Vec<&'l CertificateDer<'c>> {
    let name_and_key = |der: &CertificateDer<'_>| {
        webpki::anchor_from_trusted_cert(der).ok().map(|it| (it.subject.to_vec(), it.subject_public_key_info.to_vec()))
    };
    let issuer_of = |der: &CertificateDer<'_>| EndEntityCert::try_from(der).ok().map(|it| it.issuer().to_vec());
    let mut unreached = Vec::from_iter(links.iter().filter(|link| name_and_key(link) != name_and_key(root)));
    let (mut below, mut issuers) = (Vec::new(), Vec::from_iter(issuer_of(certificate)));
    while let Some(issuer) = issuers.pop() {
        for link in unreached.extract_if(.., |link| name_and_key(link).is_some_and(|(name, _)| name == issuer)) {
            issuers.extend(issuer_of(link));
            below.push(link);
        }
    }
    below
}

/// `None` if this parser cannot read the certificate. It is stricter than rustls', which then decides alone.
fn fields(der: &CertificateDer<'_>) -> Option<TbsCertificate> {
    Some(Certificate::from_der(der).ok()?.tbs_certificate().clone())
}

/// Whether the key usage of a certificate allows a TLS handshake.
fn may_serve(certificate: &CertificateDer<'_>) -> bool {
    fields(certificate).is_none_or(|fields| match fields.get_extension::<KeyUsage>() {
        Ok(Some((_, usage))) => usage.digital_signature() || usage.key_encipherment() || usage.key_agreement(),
        other => other.is_ok(),
    })
}

/// Whether a trusted certificate is an authority's, and allows `depth` further authorities below it.
fn may_issue(root: &CertificateDer<'_>, depth: usize) -> bool {
    let Some(fields) = fields(root) else { return true };
    match (fields.get_extension::<BasicConstraints>(), fields.get_extension::<KeyUsage>()) {
        (Err(_), _) | (_, Err(_)) => false,
        (_, Ok(Some((_, usage)))) if !usage.key_cert_sign() => false,
        (Ok(Some((_, limits))), _) => limits.ca && limits.path_len_constraint.is_none_or(|most| depth <= most.into()),
        // As in OpenSSL, a root may also be of X.509 version 1, or state only its key usage.
        (Ok(None), Ok(usage)) => {
            fields.subject() == fields.issuer() && (fields.extensions().is_none() || usage.is_some())
        }
    }
}

#[derive(Debug)]
pub(super) struct RevocationList {
    der: CertificateRevocationListDer<'static>,
    fields: TbsCertList,
}

impl RevocationList {
    /// `None` unless rustls can use the list.
    pub fn parse(der: CertificateRevocationListDer<'static>) -> Option<RevocationList> {
        webpki::OwnedCertRevocationList::from_der(&der).ok()?;
        Some(RevocationList { fields: CertificateList::from_der(&der).ok()?.tbs_cert_list, der })
    }

    /// Whether the list covers only the certificates that name its distribution point, while its issuer's certificate
    /// in the chain names no such point at all.
    fn is_for_others(&self, chain: &[TbsCertificate]) -> bool {
        let is_partial =
            self.fields.crl_extensions.iter().flatten().any(|it| it.extn_id == IssuingDistributionPoint::OID);
        let mut issued = chain.iter().filter(|it| *it.issuer() == self.fields.issuer && it.issuer() != it.subject());
        is_partial && issued.any(|it| !matches!(it.get_extension::<CrlDistributionPoints>(), Ok(Some(_))))
    }
}
