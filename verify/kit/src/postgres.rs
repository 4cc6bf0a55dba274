//! The launcher of PostgreSQL. Each server listens on a Unix socket in its directory, and trusts every user.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

use crate::supervised::{Script, Supervised};

/// The superuser.
pub const USER: &str = "tester";

/// The directory of the server's programs. Debian keeps them outside the path, by version.
pub fn programs() -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut places: Vec<PathBuf> = versions.map(|version| version.path().join("bin")).collect();
    places.sort();
    let mut places = places.into_iter().rev().chain(env::split_paths(&path));
    places.find(|place| place.join("initdb").exists() && place.join("postgres").exists())
}

/// Starts a new database cluster, with `settings` separated by spaces. See [`Supervised::start`] for `log`.
pub fn start(settings: &str, log: Option<&Path>) -> io::Result<Supervised> {
    let prepare = format!(
        r#""$1/initdb" -D template -U {USER} -A trust -E UTF8 --no-locale --no-sync --wal-segsize=1 || exit
        printf '%s\n' "listen_addresses=''" shared_buffers=16MB {settings} >>template/postgresql.conf
        cp -R template data"#
    );
    supervise(&prepare, Path::new(""), log)
}

/// Starts an empty server with the settings of one from [`start`]. This is much quicker than `initdb`.
pub fn start_like(other: &Supervised) -> io::Result<Supervised> {
    supervise(r#"cp -R "$2/template" data"#, other.directory(), None)
}

/// Starts a streaming hot standby.
pub fn start_standby(primary: &Supervised) -> io::Result<Supervised> {
    let copy = format!(r#""$1/pg_basebackup" -h "$2" -U {USER} -D data -R -c fast --no-sync --no-manifest"#);
    supervise(&copy, primary.directory(), None)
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
    let programs = programs().ok_or_else(|| io::Error::other("cannot find initdb and postgres: install PostgreSQL"))?;
    // SIGKILL would orphan the server's own children; SIGQUIT ends them all without a checkpoint.
    let (serve, stop) = (r#""$1/postgres" -D data -k "$PWD""#, "QUIT");
    Supervised::start(&Script { prepare, serve, stop, arguments: &[&programs, other], refuses_root: true }, log)
}
