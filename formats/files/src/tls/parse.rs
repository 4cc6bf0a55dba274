//! Parses certificates and private keys, PEM or DER.
//!
//! The PEM parser's errors quote the input, so none is passed on: causes are returned as [`Error::Io`] with a fixed text.

use rustls::pki_types::pem::{Error, PemObject};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use x509_cert::Certificate;
use x509_cert::der::Decode;

use crate::text::{BOM, decode_lossy};

const BEGIN: &str = "-----BEGIN";
const ENCRYPTED: &str = "the private key is encrypted: remove the passphrase with `openssl pkey -in FILE -out key.pem`";
/// Ends of PEM labels, and what a file with such a label holds. The first match counts.
const CONTENTS: [(&str, &str); 7] = [
    ("OPENSSH PRIVATE KEY", "an OpenSSH key"),
    ("PRIVATE KEY", "a private key"),
    ("PUBLIC KEY", "a public key"),
    ("CERTIFICATE REQUEST", "a certificate request"),
    ("TRUSTED CERTIFICATE", "OpenSSL trust settings (convert them with `openssl x509`)"),
    ("PKCS7", "a PKCS #7 bundle (convert it with `openssl pkcs7 -print_certs`)"),
    ("CERTIFICATE", "a certificate"),
];

/// The certificates in a file's content: at least one.
///
/// # Errors
/// If there is none, or the content is damaged.
pub fn certificates(content: &[u8]) -> Result<Vec<CertificateDer<'static>>, Error> {
    if Certificate::from_der(content).is_ok() {
        return Ok(vec![content.to_vec().into()]);
    }
    let text = pem_text(content, "a certificate")?;
    // The parser would skip it, and take the rest of the bundle.
    let is_flat = |line: &str| line.strip_prefix("-----BEGIN CERTIFICATE-----").is_some_and(|rest| !rest.is_empty());
    let has_flat_certificate = text.lines().any(is_flat);
    match CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(found) if !found.is_empty() && !has_flat_certificate => Ok(found),
        other => Err(diagnose(content, &text, "a certificate", other.err().unwrap_or(Error::NoItemsFound))),
    }
}

/// The first private key in a file's content.
///
/// # Errors
/// If there is none, or it is encrypted or damaged.
pub fn private_key(content: &[u8]) -> Result<PrivateKeyDer<'static>, Error> {
    if let Some(key) = der_key(content) {
        return Ok(key.clone_key());
    }
    let text = pem_text(content, "a TLS private key")?;
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| {
        match text.contains("ENCRYPTED PRIVATE KEY") || text.contains("4,ENCRYPTED") {
            true => cause(ENCRYPTED),
            false => diagnose(content, &text, "a TLS private key", error),
        }
    })
}

/// The certificate revocation lists in a file's content: at least one. Their fields are not checked.
///
/// # Errors
/// If there is none, or the PEM text is damaged.
pub fn revocation_lists(content: &[u8]) -> Result<Vec<CertificateRevocationListDer<'static>>, Error> {
    if matches!(content, [0x30, 0x80..=0x84, ..]) {
        return Ok(vec![content.to_vec().into()]);
    }
    let text = pem_text(content, "a revocation list")?;
    match CertificateRevocationListDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(found) if found.is_empty() => Err(cause("the file holds no revocation list: replace or remove it")),
        found => found.map_err(|error| diagnose(content, &text, "a revocation list", error)),
    }
}

fn der_key(content: &[u8]) -> Option<PrivateKeyDer<'_>> {
    // PKCS #12 starts like a key, but with version 3.
    let is_pkcs12 = matches!(content, [0x30, 0x82, _, _, 2, 1, 3, ..] | [0x30, 0x80, 2, 1, 3, ..]);
    PrivateKeyDer::try_from(content).ok().filter(|_| !is_pkcs12)
}

/// Decodes a text file, and removes whatever would make the parser skip a section silently.
fn pem_text(content: &[u8], wanted: &str) -> Result<String, Error> {
    let text = decode_lossy(content).map_err(|why| match diagnose(content, "", wanted, Error::NoItemsFound) {
        Error::NoItemsFound => Error::Io(why),
        wrong_der => wrong_der,
    })?;
    // A marker's dashes, if they are in UTF-8 or the other byte order and were decoded as UTF-16.
    if text.contains(['\u{2d2d}', '\u{2d00}']) {
        return Err(cause(
            "the file starts as UTF-16 but mixes encodings: save each part as UTF-8, and join them again",
        ));
    }
    // A concatenated file may have lacked its last line break.
    let separated = text.replace(BOM, "").replace("----------BEGIN", "-----\n-----BEGIN");
    Ok(separated.lines().flat_map(|line| [line.trim(), "\n"]).collect())
}

fn diagnose(content: &[u8], text: &str, wanted: &str, error: Error) -> Error {
    let holds = |found: &str| cause(format!("the file holds {found}, not {wanted}"));
    let continues = |line: &str| Some(!line.split_once(BEGIN)?.1.split_once("-----")?.1.trim_matches('-').is_empty());
    if text.lines().any(|line| continues(line) == Some(true)) {
        return cause("the PEM text has lost its line breaks: the BEGIN and END markers need lines of their own");
    }
    match error {
        Error::NoItemsFound if text.contains(BEGIN) => {
            let has = |label| text.lines().any(|line| line.starts_with(BEGIN) && line.contains(label));
            CONTENTS.iter().find(|(label, _)| has(*label)).map_or(Error::NoItemsFound, |(_, found)| holds(found))
        }
        Error::NoItemsFound if Certificate::from_der(content).is_ok() => holds("a DER certificate"),
        Error::NoItemsFound if der_key(content).is_some() => holds("a DER private key"),
        Error::NoItemsFound if matches!(content, [0x30, 0x80..=0x84, ..]) => {
            holds("DER that is encrypted, PKCS #12 or damaged (convert it with `openssl pkey` or `openssl pkcs12`)")
        }
        Error::NoItemsFound => Error::NoItemsFound,
        Error::MissingSectionEnd { .. } => cause("a PEM section has no END line: the file is truncated"),
        _ if text.contains("4,ENCRYPTED") => holds("an encrypted private key"),
        _ => cause("a PEM section is damaged: its markers or its Base64 text are invalid"),
    }
}

fn cause(why: impl Into<String>) -> Error {
    Error::Io(crate::invalid(why))
}
