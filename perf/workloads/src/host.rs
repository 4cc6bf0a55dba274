//! The server of a store, as a benchmark sees it: one that it starts, or one that may hold other data.
//!
//! On a given server a run has key names or a schema of its own, and removes them when it is dropped.

pub mod postgres;
pub mod redis;

use std::fmt;
use std::path::Path;

use self::postgres::PostgresHost;
use self::redis::RedisHost;
use seriatim_check::error::{CheckError, doing};
use seriatim_check::harness::run::Run;

/// What a run keeps on a server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Tenant {
    Tables,
    /// Plain rows, for the store's own transactions.
    Baseline,
}

pub enum Host {
    Redis(RedisHost),
    Postgres(PostgresHost),
}

impl Host {
    /// Uses the server at `url`.
    pub fn at(url: &str) -> Result<Host, CheckError> {
        let url = url.trim();
        let url = ['"', '\''].iter().find_map(|&quote| url.strip_prefix(quote)?.strip_suffix(quote)).unwrap_or(url);
        match seriatim_kv::store::postgres::is_address(url) {
            true => PostgresHost::at(url).map(Host::Postgres),
            false => RedisHost::at(url).map(Host::Redis),
        }
    }

    /// The address at which a store gets the run's own part of the server.
    pub fn url(&self) -> &str {
        match self {
            Host::Redis(host) => &host.url,
            Host::Postgres(host) => &host.url,
        }
    }

    pub fn redis(&self) -> Option<&RedisHost> {
        if let Host::Redis(host) = self { Some(host) } else { None }
    }

    /// The CPU seconds of each of its servers, under a name that tells them from others. `None` if they cannot be seen.
    pub fn cpu(&self) -> Result<Option<Vec<(String, f64)>>, CheckError> {
        match self {
            Host::Redis(host) => host.cpu().map(Some),
            Host::Postgres(host) => host.cpu(),
        }
    }

    /// Prepares the filled tables for alternating rounds.
    pub fn prepare_rounds(&self) -> Result<(), CheckError> {
        if let Host::Postgres(host) = self { host.take_over_vacuum() } else { Ok(()) }
    }

    /// Completes the server's own deferred work.
    pub fn settle(&self, run: &Run) -> Result<(), CheckError> {
        match self {
            Host::Redis(host) => host.await_files(run),
            Host::Postgres(host) => host.vacuum(),
        }
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Host::Redis(host) => &host.description,
            Host::Postgres(host) => &host.description,
        })
    }
}

/// Appends an option to a URL, in place of the options with the `replaced` names.
fn with_option(url: &str, option: &str, replaced: &[&str]) -> String {
    let (url, fragment) = url.split_at(url.find('#').unwrap_or(url.len()));
    match url.split_once('?') {
        Some((place, query)) => format!("{place}?{}{fragment}", replacing(query, "&", option, replaced)),
        None => format!("{url}?{option}{fragment}"),
    }
}

/// Appends an option to a list of options. The `replaced` names are in lower case, and without `_` and `-`.
fn replacing(options: &str, separator: &str, option: &str, replaced: &[&str]) -> String {
    let name_of = |written: &str| written.split('=').next().unwrap_or_default().to_lowercase().replace(['_', '-'], "");
    let kept = options.split(separator).filter(|written| !replaced.contains(&name_of(written).as_str()));
    Vec::from_iter(kept.chain([option])).join(separator)
}

/// Refuses a directory whose syncs do nothing.
pub fn require_disk(directory: &Path) -> Result<(), CheckError> {
    const RAMFS_MAGIC: u32 = 0x8584_58f6;
    let kind = rustix::fs::statfs(directory).map_err(|error| doing("examine the directory")(error.into()))?.f_type;
    if [libc::TMPFS_MAGIC as u32, RAMFS_MAGIC].contains(&(kind as u32)) {
        let why = "the temporary directory is in memory, so nothing would be durable: set TMPDIR to one on a disk";
        return Err(CheckError::Unsuitable(why.into()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn option_takes_the_place_of_earlier_ones() {
        assert_eq!(with_option("redis://a", "key-prefix=b", &["keyprefix"]), "redis://a?key-prefix=b");
        let url = with_option("rediss://a?key-prefix=x&db=0#insecure", "key-prefix=b", &["keyprefix"]);
        assert_eq!(url, "rediss://a?db=0&key-prefix=b#insecure");
        assert_eq!(replacing("host=h search_path=x", " ", "schema=b", &["searchpath"]), "host=h schema=b");
    }
}
