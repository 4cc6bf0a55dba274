//! The private certificate authority of a cluster, and the certificate that it issues to all members.

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, Error, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};

const AUTHORITY_DAYS: i64 = 30 * 365;
const CERTIFICATE_DAYS: i64 = 5 * 365;

/// A certificate and its key, as PEM.
pub struct Issued {
    pub certificate: String,
    pub key: String,
}

/// A new private key, as PEM.
pub fn new_key() -> Result<String, Error> {
    Ok(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?.serialize_pem())
}

/// The certificate of the authority that has this key.
pub fn authority_certificate(authority_key: &str) -> Result<String, Error> {
    Ok(authority().self_signed(&KeyPair::from_pem(authority_key)?)?.pem())
}

/// A certificate for these host names and IP addresses, with a new key.
pub fn issue(authority_key: &str, hosts: Vec<String>) -> Result<Issued, Error> {
    let mut fields = with_name_and_dates(CertificateParams::new(hosts)?, "Seriatim", CERTIFICATE_DAYS);
    fields.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    fields.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    // Python refuses a certificate without this extension, from version 3.13.
    fields.use_authority_key_identifier_extension = true;
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let authority = authority();
    let issuer = Issuer::from_params(&authority, KeyPair::from_pem(authority_key)?);
    Ok(Issued { certificate: fields.signed_by(&key, &issuer)?.pem(), key: key.serialize_pem() })
}

/// The fields of the authority. Its name must never change, because a renewed certificate names its issuer by it.
fn authority() -> CertificateParams {
    let mut fields = with_name_and_dates(CertificateParams::default(), "Seriatim cluster CA", AUTHORITY_DAYS);
    fields.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    fields.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    fields
}

fn with_name_and_dates(mut fields: CertificateParams, name: &str, days: i64) -> CertificateParams {
    let midnight_after = |days: i64| {
        let date = TimeZone::UTC.to_datetime(Timestamp::now() + SignedDuration::from_hours(24 * days)).date();
        date_time_ymd(date.year().into(), date.month().unsigned_abs(), date.day().unsigned_abs())
    };
    fields.distinguished_name = DistinguishedName::new();
    fields.distinguished_name.push(DnType::CommonName, name);
    // From yesterday, for machines whose clocks are behind.
    fields.not_before = midnight_after(-1);
    fields.not_after = midnight_after(days);
    fields
}
