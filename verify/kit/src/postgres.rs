//! The launcher of PostgreSQL. Each server listens on a Unix socket in its directory, and trusts every user.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, io};

use crate::certificates::Certificates;
use crate::supervised::{Script, Supervised};

/// The superuser.
pub const USER: &str = "tester";
/// The default port, which only names the socket.
const PORT: u16 = 5432;

/// The directory of the server's programs. Debian keeps them outside the path, by version. `SERIATIM_POSTGRES_PROGRAMS` names another.
pub fn programs() -> Option<PathBuf> {
    if let Some(named) = env::var_os("SERIATIM_POSTGRES_PROGRAMS") {
        return Some(named.into());
    }
    let path = env::var_os("PATH").unwrap_or_default();
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut places: Vec<PathBuf> = versions.map(|version| version.path().join("bin")).collect();
    places.sort();
    let mut places = places.into_iter().rev().chain(env::split_paths(&path));
    places.find(|place| place.join("initdb").exists() && place.join("postgres").exists())
}

/// Starts a new database cluster, with `settings` separated by spaces. See [`Supervised::start`] for `log`.
pub fn start(settings: &str, log: Option<&Path>) -> io::Result<Supervised> {
    start_in(&env::temp_dir(), settings, log)
}

/// As [`start`], with the server's directory in `parent`.
pub fn start_in(parent: &Path, settings: &str, log: Option<&Path>) -> io::Result<Supervised> {
    let prepare = format!(
        r#""$1/initdb" -D template -U {USER} -A trust -E UTF8 --no-locale --no-sync --wal-segsize=1 || exit
        printf '%s\n' "listen_addresses=''" shared_buffers=16MB {settings} >>template/postgresql.conf
        cp -R template data"#
    );
    supervise_in(parent, &prepare, Path::new(""), log)
}

/// Starts an empty server with the settings of one from [`start`]. This is much quicker than `initdb`.
pub fn start_like(other: &Supervised) -> io::Result<Supervised> {
    supervise(r#"cp -R "$2/template" data"#, other.directory(), None)
}

/// As [`start_like`], and the server also listens on a loopback port, with TLS. `rules` are the lines of `pg_hba.conf` for TCP. The
/// files of `certificates` are copied into its data directory.
pub fn start_with_tls(
    other: &Supervised,
    port: u16,
    certificates: &Certificates,
    rules: &str,
) -> io::Result<Supervised> {
    let prepare = format!(
        r#"cp -R "$2/template" data && cp '{}'/* data && chmod 600 data/*.key
        printf '%s\n' 'local all all trust' '{rules}' >data/pg_hba.conf
        printf '%s\n' "listen_addresses='127.0.0.1'" port={port} ssl=on "ssl_cert_file='server.pem'" "ssl_ca_file='ca.pem'" \
            >>data/postgresql.conf
        ln -s .s.PGSQL.{port} .s.PGSQL.{PORT}"#,
        certificates.directory().display()
    );
    supervise(&prepare, other.directory(), None)
}

/// Starts a streaming hot standby.
pub fn start_standby(primary: &Supervised) -> io::Result<Supervised> {
    copy(primary.directory(), PORT)
}

/// Starts a streaming hot standby of the server behind a proxy.
pub fn start_standby_of(proxy: SocketAddr) -> io::Result<Supervised> {
    copy(Path::new(&proxy.ip().to_string()), proxy.port())
}

fn copy(host: &Path, port: u16) -> io::Result<Supervised> {
    let copy = format!(r#""$1/pg_basebackup" -h "$2" -p {port} -U {USER} -D data -R -c fast --no-sync --no-manifest"#);
    supervise(&copy, host, None)
}

/// Runs a statement as the superuser, and returns its rows as text.
pub fn query(server: &Supervised, statement: &str) -> io::Result<String> {
    let mut psql = Command::new(programs().unwrap_or_default().join("psql"));
    let output = psql.args(["-XAtc", statement, &address(server, USER)]).output()?;
    let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(io::Error::other(text(&output.stderr))) }
}

/// A server's Unix socket.
pub fn socket(server: &Supervised) -> PathBuf {
    server.directory().join(format!(".s.PGSQL.{PORT}"))
}

/// The host in a server's URL.
pub fn host(server: &Supervised) -> String {
    server.directory().to_string_lossy().replace('/', "%2F")
}

/// A server's URL.
pub fn address(server: &Supervised, role: &str) -> String {
    format!("postgres://{role}@{}/postgres", host(server))
}

fn supervise(prepare: &str, other: &Path, log: Option<&Path>) -> io::Result<Supervised> {
    supervise_in(&env::temp_dir(), prepare, other, log)
}

fn supervise_in(parent: &Path, prepare: &str, other: &Path, log: Option<&Path>) -> io::Result<Supervised> {
    let programs = programs().ok_or_else(|| io::Error::other("cannot find initdb and postgres: install PostgreSQL"))?;
    // SIGKILL would orphan the server's own children; SIGQUIT ends them all without a checkpoint.
    let (serve, stop) = (r#""$1/postgres" -D data -k "$PWD""#, "QUIT");
    Supervised::start_in(
        parent,
        &Script { prepare, serve, stop, arguments: &[&programs, other], refuses_root: true },
        log,
    )
}
