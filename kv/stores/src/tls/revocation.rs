//! Checks a chain of certificates against certificate revocation lists. The rule is that of libpq, PostgreSQL's own
//! client: once any list is configured, every issuer in the chain needs a list that has not expired.
//!
//! The lists are parsed here, because `openssl ca -gencrl` writes version 1 of the format unless it is told to number
//! its lists. Neither webpki nor x509-cert reads that version.

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateRevocationListDer, UnixTime};
use rustls::{CertificateError, Error};
use x509_cert::TbsCertificate;
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::oid::AssociatedOid;
use x509_cert::der::oid::db::rfc5280::ID_CE_DELTA_CRL_INDICATOR;
use x509_cert::der::{Decode, Encode, Tag, Tagged};
use x509_cert::ext::Extension;
use x509_cert::ext::pkix::name::DistributionPointName;
use x509_cert::ext::pkix::{AuthorityKeyIdentifier, BasicConstraints, CrlDistributionPoints, IssuingDistributionPoint};
use x509_cert::name::Name;
use x509_cert::time::Time;

use super::chain::Chain;

#[derive(Debug)]
pub(super) struct RevocationList {
    der: CertificateRevocationListDer<'static>,
    issuer: Name,
    /// The time at which the list expires. `None` if the list states no such time.
    next_update: Option<UnixTime>,
    /// The serial numbers of the revoked certificates, each as DER.
    serials: Vec<Vec<u8>>,
    /// The part of the issuer's certificates that the list covers. `None` if the list covers all of them.
    scope: Option<IssuingDistributionPoint>,
    /// Whether the list may omit revoked certificates, and so cannot prove that a certificate is valid. That holds for
    /// a delta list, which has only the changes since another list, and for a list with an unknown critical extension.
    is_incomplete: bool,
}

impl RevocationList {
    /// Parses a revocation list as defined in RFC 5280, section 5.1. Returns `None` if the list is malformed. The
    /// signature is not verified here.
    pub fn parse(der: CertificateRevocationListDer<'static>) -> Option<RevocationList> {
        let content = *Vec::<AnyRef<'_>>::from_der(&der).ok()?.first()?;
        let mut fields = content.decode_as::<Vec<AnyRef<'_>>>().ok()?.into_iter().peekable();
        let is_time = |field: &AnyRef<'_>| matches!(field.tag(), Tag::UtcTime | Tag::GeneralizedTime);
        let _version = fields.next_if(|field| field.tag() == Tag::Integer);
        let _algorithm = fields.next()?;
        let issuer = Name::from_der(&fields.next()?.to_der().ok()?).ok()?;
        let _this_update = fields.next_if(is_time)?;
        let mut next_update = None;
        if let Some(time) = fields.next_if(is_time) {
            let time = Time::from_der(&time.to_der().ok()?).ok()?;
            next_update = Some(UnixTime::since_unix_epoch(time.to_unix_duration()));
        }
        let mut serials = Vec::new();
        if let Some(entries) = fields.next_if(|field| field.tag() == Tag::Sequence) {
            for entry in entries.decode_as::<Vec<Vec<AnyRef<'_>>>>().ok()? {
                serials.push(entry.first()?.to_der().ok()?);
            }
        }
        let extensions = match fields.next() {
            Some(tagged) => Vec::<Extension>::from_der(tagged.value()).ok()?,
            None => Vec::new(),
        };
        let mut scope = None;
        let mut is_incomplete = false;
        for Extension { extn_id, critical, extn_value } in extensions {
            if extn_id == IssuingDistributionPoint::OID {
                scope = Some(IssuingDistributionPoint::from_der(extn_value.as_bytes()).ok()?);
            } else if extn_id != AuthorityKeyIdentifier::OID {
                is_incomplete |= critical || extn_id == ID_CE_DELTA_CRL_INDICATOR;
            }
        }
        Some(RevocationList { der, issuer, next_update, serials, scope, is_incomplete })
    }

    /// Whether this list would name the certificate if it had been revoked, for whatever reason. Only then does its
    /// absence from the list prove anything. The certificate must come from the list's issuer.
    fn covers(&self, certificate: &TbsCertificate) -> bool {
        !self.is_incomplete && self.scope.as_ref().is_none_or(|scope| is_in_scope(certificate, scope))
    }
}

/// Whether a revocation list with this scope is responsible for the certificate, by RFC 5280, section 6.3.3. As in
/// libpq, a list covers no certificate if it is indirect, which means that it also speaks for other issuers, or if it
/// has only the revocations for some reasons.
fn is_in_scope(certificate: &TbsCertificate, scope: &IssuingDistributionPoint) -> bool {
    let constraints = certificate.get_extension::<BasicConstraints>().ok().flatten();
    let is_authority = constraints.is_some_and(|(_, constraints)| constraints.ca);
    let is_for_others = if is_authority { scope.only_contains_user_certs } else { scope.only_contains_ca_certs };
    if is_for_others || scope.only_contains_attribute_certs || scope.indirect_crl || scope.only_some_reasons.is_some() {
        return false;
    }
    let Some(list_point) = &scope.distribution_point else { return true };
    let Ok(Some((_, points))) = certificate.get_extension::<CrlDistributionPoints>() else { return false };
    let complete = points.0.iter().filter(|point| point.reasons.is_none() && point.crl_issuer.is_none());
    complete.filter_map(|point| point.distribution_point.as_ref()).any(|point| is_same_point(point, list_point))
}

/// Whether two distribution points of revocation lists are the same. A point may have several names, and one name in
/// common is enough.
fn is_same_point(point: &DistributionPointName, other: &DistributionPointName) -> bool {
    match (point, other) {
        (DistributionPointName::FullName(names), DistributionPointName::FullName(others)) => {
            names.iter().any(|name| others.contains(name))
        }
        _ => point == other,
    }
}

/// Checks each certificate of the chain against the revocation lists that its issuer has signed. Fails if a certificate
/// is revoked, if no list covers it, or if all lists that cover it have expired.
pub(super) fn check(
    chain: &Chain<'_>,
    lists: &[RevocationList],
    algorithms: &WebPkiSupportedAlgorithms,
    time: UnixTime,
) -> Result<(), Error> {
    for (certificate, issuer) in chain.links.iter().zip(&chain.links[1..]) {
        let is_from_issuer = |list: &&RevocationList| {
            list.issuer == *issuer.fields.subject() && issuer.has_signed(&list.der, algorithms)
        };
        let issuer_lists: Vec<_> = lists.iter().filter(is_from_issuer).collect();
        let serial = certificate.fields.serial_number().to_der().map_err(|_| CertificateError::BadEncoding)?;
        if issuer_lists.iter().any(|list| list.serials.contains(&serial)) {
            return Err(CertificateError::Revoked.into());
        }
        let covering = issuer_lists.iter().filter(|list| list.covers(&certificate.fields));
        let newest = covering.max_by_key(|list| list.next_update.map_or(u64::MAX, |expiry| expiry.as_secs()));
        let newest = newest.ok_or(CertificateError::UnknownRevocationStatus)?;
        if let Some(next_update) = newest.next_update.filter(|next_update| *next_update < time) {
            return Err(CertificateError::ExpiredRevocationListContext { time, next_update }.into());
        }
    }
    Ok(())
}
