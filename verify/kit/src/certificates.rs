//! Certificates for TLS to test servers. Their keys are public; `certificates/make.sh` has made them.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

macro_rules! files {
    ($($name:literal)*) => { [$(($name, include_str!(concat!("certificates/", $name)))),*] };
}

const FILES: [(&str, &str); 10] = files!(
    "ca.pem" "other-ca.pem" "server.pem" "wrong-name.pem" "common-name.pem" "self-signed.pem" "server.key"
    "client.pem" "version-1.pem" "client.key"
);

/// PEM files that every user can read, until this is dropped. A pair is a certificate and its key.
pub struct Certificates(TempDir);

impl Certificates {
    /// Writes the files into a temporary directory.
    pub fn new() -> io::Result<Certificates> {
        let directory = tempfile::tempdir()?;
        fs::set_permissions(&directory, Permissions::from_mode(0o755))?;
        for (name, text) in FILES {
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
