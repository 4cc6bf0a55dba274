//! Certificates for TLS to test servers. Each set has new keys, because `seriatim check` puts this crate into the released binary.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    date_time_ymd,
};
use tempfile::TempDir;

/// PEM files that every user can read, until this is dropped. A pair is a certificate and its key.
pub struct Certificates(TempDir);

/// The fields of a certificate that is valid from 2020 to 2120.
fn fields(
    common_name: &str,
    hosts: &[&str],
    purposes: &[ExtendedKeyUsagePurpose],
) -> Result<CertificateParams, rcgen::Error> {
    let mut fields = CertificateParams::new(Vec::from_iter(hosts.iter().map(|host| (*host).to_owned())))?;
    fields.distinguished_name = DistinguishedName::new();
    fields.distinguished_name.push(DnType::CommonName, common_name);
    fields.not_before = date_time_ymd(2020, 1, 1);
    fields.not_after = date_time_ymd(2120, 1, 1);
    fields.extended_key_usages = purposes.to_vec();
    Ok(fields)
}

fn authority(common_name: &str) -> Result<CertificateParams, rcgen::Error> {
    let mut fields = fields(common_name, &[], &[])?;
    fields.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    Ok(fields)
}

/// The name and the text of each file.
fn generate() -> Result<Vec<(&'static str, String)>, rcgen::Error> {
    let (ca_key, server_key, client_key) = (KeyPair::generate()?, KeyPair::generate()?, KeyPair::generate()?);
    let ca = authority("Test CA")?;
    let issuer = Issuer::from_params(&ca, &ca_key);
    let issue = |fields: &CertificateParams, key: &KeyPair| fields.signed_by(key, &issuer).map(|it| it.pem());
    let server = fields("server", &["localhost", "127.0.0.1", "::1"], &[ServerAuth, ClientAuth])?;
    let mut expired = server.clone();
    expired.not_after = date_time_ymd(2021, 1, 1);
    Ok(vec![
        ("ca.pem", ca.self_signed(&ca_key)?.pem()),
        ("ca.key", ca_key.serialize_pem()),
        ("other-ca.pem", authority("Other test CA")?.self_signed(&KeyPair::generate()?)?.pem()),
        ("server.pem", issue(&server, &server_key)?),
        ("expired.pem", issue(&expired, &server_key)?),
        ("wrong-name.pem", issue(&fields("localhost", &["elsewhere.test"], &[ServerAuth, ClientAuth])?, &server_key)?),
        ("common-name.pem", issue(&fields("localhost", &[], &[ServerAuth])?, &server_key)?),
        ("self-signed.pem", authority("localhost")?.self_signed(&server_key)?.pem()),
        ("server.key", server_key.serialize_pem()),
        ("client.pem", issue(&fields("tester", &[], &[ClientAuth])?, &client_key)?),
        ("client.key", client_key.serialize_pem()),
    ])
}

impl Certificates {
    /// Generates the files in a temporary directory.
    pub fn new() -> io::Result<Certificates> {
        let directory = tempfile::tempdir()?;
        fs::set_permissions(&directory, Permissions::from_mode(0o755))?;
        for (name, text) in generate().map_err(io::Error::other)? {
            let file = directory.path().join(name);
            fs::write(&file, text)?;
            fs::set_permissions(&file, Permissions::from_mode(0o644))?;
        }
        Ok(Certificates(directory))
    }

    /// The directory of the files.
    pub fn directory(&self) -> &Path {
        self.0.path()
    }

    /// The authority that has signed the pairs.
    pub fn ca(&self) -> PathBuf {
        self.directory().join("ca.pem")
    }

    /// An authority that has signed none of them.
    pub fn other_ca(&self) -> PathBuf {
        self.directory().join("other-ca.pem")
    }

    /// For `localhost`, `127.0.0.1` and `::1`. A server can also present it to its peers, as their client.
    pub fn server(&self) -> (PathBuf, PathBuf) {
        self.pair("server.pem", "server.key")
    }

    /// As [`Certificates::server`], with the same key, but it has expired.
    pub fn expired(&self) -> (PathBuf, PathBuf) {
        self.pair("expired.pem", "server.key")
    }

    /// For the server `elsewhere.test`.
    pub fn wrong_name(&self) -> (PathBuf, PathBuf) {
        self.pair("wrong-name.pem", "server.key")
    }

    /// For the client `tester`.
    pub fn client(&self) -> (PathBuf, PathBuf) {
        self.pair("client.pem", "client.key")
    }

    fn pair(&self, certificate: &str, key: &str) -> (PathBuf, PathBuf) {
        (self.directory().join(certificate), self.directory().join(key))
    }
}
