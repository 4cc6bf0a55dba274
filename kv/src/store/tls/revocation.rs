//! Certificate revocation lists, by libpq's rule: once there is a list, every issuer of a chain needs a current one.
//!
//! `openssl ca -gencrl` writes version 1 unless it is told to number its lists. Neither webpki nor x509-cert reads that version.

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateRevocationListDer, UnixTime};
use rustls::{CertificateError, Error};
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{Decode, Encode, Tag, Tagged};
use x509_cert::name::Name;
use x509_cert::time::Time;

use super::chain::Chain;

#[derive(Debug)]
pub(super) struct RevocationList {
    der: CertificateRevocationListDer<'static>,
    issuer: Name,
    next_update: Option<UnixTime>,
    /// The serial numbers of the revoked certificates, each as DER.
    serials: Vec<Vec<u8>>,
}

impl RevocationList {
    /// Reads the fields of RFC 5280, section 5.1. `None` if they are damaged.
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
        Some(RevocationList { der, issuer, next_update, serials })
    }
}

/// Checks each certificate of the chain against the lists that its issuer has signed.
pub(super) fn check(
    chain: &Chain<'_>,
    lists: &[RevocationList],
    algorithms: &WebPkiSupportedAlgorithms,
    time: UnixTime,
) -> Result<(), Error> {
    for (certificate, issuer) in chain.0.iter().zip(&chain.0[1..]) {
        let is_own = |list: &&RevocationList| {
            list.issuer == *issuer.fields.subject() && issuer.has_signed(&list.der, algorithms)
        };
        let own: Vec<_> = lists.iter().filter(is_own).collect();
        let serial = certificate.fields.serial_number().to_der().map_err(|_| CertificateError::BadEncoding)?;
        if own.iter().any(|list| list.serials.contains(&serial)) {
            return Err(CertificateError::Revoked.into());
        }
        let newest = own.iter().max_by_key(|list| list.next_update.map_or(u64::MAX, |it| it.as_secs()));
        let newest = newest.ok_or(CertificateError::UnknownRevocationStatus)?;
        if let Some(next_update) = newest.next_update.filter(|next_update| *next_update < time) {
            return Err(CertificateError::ExpiredRevocationListContext { time, next_update }.into());
        }
    }
    Ok(())
}
