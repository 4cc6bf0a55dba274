//! Parses the address of a PostgreSQL store. This file reads the options for TLS and Seriatim's own, and
//! `tokio_postgres` reads the rest.
//!
//! An option takes effect or is refused. If a password is badly escaped, pieces of it can end up in any part of the
//! address. So no message quotes a value, and the library's own errors are dropped.

use std::collections::HashMap;
use std::ffi::OsString;
use std::net::IpAddr;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};

use tokio_postgres::Config;
use tokio_postgres::config::{Host, SslMode, SslNegotiation, TargetSessionAttrs};

use super::ssl::{Mode, Roots, Ssl};
use super::syntax::{self, FORMS, Given};
use crate::connections::Failure;
use crate::unquoted;

const PORT_DEFAULT: u16 = 5432;
/// The default limit on a store's connections. It is low because a PostgreSQL server by default accepts only 100
/// connections from all its clients together.
const CONNECTIONS_DEFAULT: usize = 16;
/// The lowest limit on a store's connections. Waiting for standbys can occupy one connection for seconds, and reads
/// need another connection meanwhile.
const CONNECTIONS_MIN: usize = 2;
/// The maximum length of a schema's name. The server would cut a longer name short, so two different names could lead
/// to the same schema.
const NAME_BYTES_MAX: usize = 63;

/// The options that `tokio_postgres` reads. It knows two more, which would have no effect on this crate's sockets.
const LIBRARY_OPTIONS: &str = "host hostaddr port dbname user password options application_name connect_timeout keepalives \
                               keepalives_idle keepalives_interval load_balance_hosts target_session_attrs channel_binding";
/// The options that this file reads.
const OWN_OPTIONS: &str = "schema search_path pgbouncer connection_limit sslmode sslrootcert sslcert sslkey sslcertmode sslcrl \
                           sslcrldir sslsni sslnegotiation ssl_min_protocol_version";

const PRIMARY_ONLY: &str =
    "the option `target_session_attrs` must be any or read-write, because a store uses no standby";

/// One of the servers that a store's address names. Any of them may be the primary.
#[derive(Debug, PartialEq)]
pub(super) struct Server {
    pub host: Host,
    /// The IP address from the option `hostaddr`. If it is given, the client connects there and does not look `host`
    /// up.
    pub ip: Option<IpAddr>,
    pub port: u16,
}

/// The parsed address of a PostgreSQL store.
pub(super) struct Address {
    /// The settings for `tokio_postgres`, such as user, password and database. The hosts and TLS are not among them,
    /// because this crate opens the connection itself.
    pub config: Config,
    pub servers: Vec<Server>,
    /// The address's hosts and its first port, as text. It is a part of the store's location, by which a database
    /// recognises the store. Existing databases have recorded a hash of this text, so its format must not change.
    pub place: String,
    pub ssl: Ssl,
    /// The schemas of the search path. If the list is empty, the role's own search path applies.
    pub schemas: Vec<String>,
    /// Whether the address has `pgbouncer=true`, which declares that it leads to a connection pooler.
    pub is_pooler: bool,
    pub connections_max: usize,
}

impl Address {
    pub fn parse(text: &str) -> Result<Address, Failure> {
        Address::of(unquoted(text)).map_err(|why| Failure::unavailable(format!("invalid address: {why}")))
    }

    fn of(text: &str) -> Result<Address, String> {
        let (start, given) = syntax::split(text).ok_or(FORMS)?;
        let options = Options::new(&given)?;
        let config = config(start, &given)?;
        let (servers, place) = servers(&config)?;
        let schemas = match (options.text("schema")?, options.text("search_path")?) {
            (Some(_), Some(_)) => {
                return Err("the option `search_path` has no effect beside `schema`: remove it".into());
            }
            (Some(schema), None) => vec![schema.to_owned()],
            (None, path) => syntax::schemas(path.unwrap_or_default()),
        };
        if schemas.iter().any(|schema| schema.len() > NAME_BYTES_MAX || schema.contains('\0')) {
            return Err(format!("the name of a schema must have at most {NAME_BYTES_MAX} bytes, none of them zero"));
        }
        let limit = options.text("connection_limit")?.map(str::parse::<usize>).transpose();
        let limit = limit.map_err(|_| "the option `connection_limit` must be a whole number")?;
        Ok(Address {
            config,
            servers,
            place,
            ssl: options.ssl()?,
            schemas,
            is_pooler: options.flag("pgbouncer")?.unwrap_or(false),
            connections_max: limit.filter(|limit| *limit > 0).unwrap_or(CONNECTIONS_DEFAULT).max(CONNECTIONS_MIN),
        })
    }
}

fn is_among(name: &str, names: &str) -> bool {
    names.split(' ').any(|listed| listed == name)
}

/// Whether an option counts as absent, as it does in libpq if it is empty.
fn is_absent(option: &Given<'_>) -> bool {
    option.value.is_empty() && option.name != "password"
}

/// Lets `tokio_postgres` parse the start of an address with the options that it knows. They are added one by one, so that
/// an error can name the option.
fn config(mut text: String, given: &[Given<'_>]) -> Result<Config, String> {
    let mut config: Config = text.parse().map_err(|_| FORMS)?;
    for option in given.iter().filter(|option| is_among(option.name, LIBRARY_OPTIONS) && !is_absent(option)) {
        text += &option.written;
        config = text.parse().map_err(|_| match option.name {
            "target_session_attrs" => PRIMARY_ONLY.into(),
            name => format!("the option `{name}` has an invalid value: write it as libpq does"),
        })?;
    }
    if config.get_target_session_attrs() == TargetSessionAttrs::ReadOnly {
        return Err(PRIMARY_ONLY.into());
    }
    if config == Config::new() {
        return Err(format!("it names no host: {FORMS}"));
    }
    // `tokio_postgres` gets a stream on which this crate has already negotiated TLS, or no TLS. These two settings keep it
    // from sending a request for TLS of its own.
    config.ssl_mode(SslMode::Require).ssl_negotiation(SslNegotiation::Direct);
    Ok(config)
}

/// Returns the servers to try, and the text for [`Address::place`].
fn servers(config: &Config) -> Result<(Vec<Server>, String), String> {
    let (mut hosts, ips, ports) = (config.get_hosts().to_vec(), config.get_hostaddrs(), config.get_ports());
    // The library takes any text for a host, such as the rest of a password. Only an IPv6 address has colons, at least two.
    let is_host = |name: &str| !name.contains(['@', ';', ',']) && name.matches(':').count() != 1;
    if hosts.iter().any(|host| matches!(host, Host::Tcp(name) if !is_host(name))) {
        return Err(format!("a host must be a name, an IP address or a directory: {FORMS}"));
    }
    if hosts.is_empty() && ips.is_empty() {
        hosts.push(default_host());
    }
    let count = hosts.len().max(ips.len());
    if ports.len() > 1 && ports.len() != count {
        return Err(format!(
            "it must have one port, or one for each host, and a URL has them after its hosts: {FORMS}"
        ));
    }
    let port = |at| *ports.get(at).or(ports.first()).unwrap_or(&PORT_DEFAULT);
    let names = hosts.iter().map(|host| match host {
        Host::Tcp(name) => name.clone(),
        Host::Unix(directory) => directory.display().to_string(),
    });
    let names: Vec<_> = names.chain(ips.iter().map(IpAddr::to_string)).collect();
    // In `postgres://:5433/d?host=/tmp` the first host only carries the port. Cloud SQL hands out `localhost` in that
    // place, and another server may listen there. Neither is tried.
    let has_placeholder = match &hosts[..] {
        [Host::Tcp(first), Host::Unix(directory), ..] if first == "localhost" => directory.starts_with("/cloudsql"),
        [Host::Tcp(first), _, ..] => first.is_empty(),
        _ => false,
    };
    let server = |at: usize| {
        let named = hosts.get(at).filter(|host| !matches!(host, Host::Tcp(name) if name.is_empty())).cloned();
        let host = named.or_else(|| ips.get(at).map(|ip| Host::Tcp(ip.to_string()))).unwrap_or_else(default_host);
        Server { host, ip: ips.get(at).copied(), port: port(at) }
    };
    let servers = (usize::from(has_placeholder && ips.is_empty())..count).map(server).collect();
    Ok((servers, format!("{}:{}", names.join(","), port(0))))
}

/// The directory of the server's Unix socket, for an address that names no host. It is where libpq looks:
/// `/var/run/postgresql` as Linux distributions build it, and otherwise `/tmp`.
fn default_host() -> Host {
    let packaged = "/var/run/postgresql";
    let directory = if Path::new(packaged).is_dir() { packaged } else { "/tmp" };
    Host::Unix(directory.into())
}

/// The values of an address's options, by name.
struct Options<'a>(HashMap<&'a str, &'a [u8]>);

impl<'a> Options<'a> {
    fn new(given: &'a [Given<'a>]) -> Result<Options<'a>, String> {
        let mut values = HashMap::new();
        // If a password has an unescaped `?`, its rest looks like options, and an `@` follows.
        let has_at_sign = given.iter().any(|option| option.value.contains(&b'@'));
        for option @ Given { name, value, .. } in given {
            if !is_among(name, LIBRARY_OPTIONS) && !is_among(name, OWN_OPTIONS) {
                let may_be_secret = has_at_sign || values.contains_key("password");
                let option = if may_be_secret {
                    "an option that may be a part of the password".into()
                } else {
                    format!("the option `{name}`")
                };
                let names = format!("{LIBRARY_OPTIONS} {OWN_OPTIONS}").replace(' ', ", ");
                return Err(format!("{option} is unknown, or would have no effect: {FORMS}; the options are {names}"));
            }
            // An empty value often comes from an unset variable in a template. For a security option, treating it as
            // absent would silently lower the protection, so it is an error.
            if value.is_empty() && is_among(name, "sslmode channel_binding") {
                return Err(format!("the option `{name}` is empty: give it a value, or remove it"));
            }
            let earlier = if is_absent(option) { None } else { values.insert(*name, &value[..]) };
            if earlier.is_some_and(|earlier| earlier != value) && !is_among(name, "host hostaddr port") {
                return Err(format!(
                    "the option `{name}` has two values, of which one would have no effect: remove it"
                ));
            }
        }
        Ok(Options(values))
    }

    fn text(&self, name: &str) -> Result<Option<&'a str>, String> {
        let text = self.0.get(name).map(|value| str::from_utf8(value));
        text.transpose().map_err(|_| format!("the option `{name}` must be UTF-8"))
    }

    fn path(&self, name: &str) -> Option<PathBuf> {
        self.0.get(name).map(|value| OsString::from_vec(value.to_vec()).into())
    }

    /// Reads an option whose value must be one of some keywords. Each entry of `choices` has its keywords, separated by
    /// spaces, and the result that they stand for. Returns `None` if the option is absent.
    fn choice<T: Copy>(&self, name: &str, choices: &[(&str, T)]) -> Result<Option<T>, String> {
        let Some(value) = self.text(name)? else { return Ok(None) };
        let found = choices.iter().find(|(words, _)| is_among(value, words));
        let words = || choices.iter().flat_map(|(words, _)| words.split(' ')).collect::<Vec<_>>().join(", ");
        let (_, choice) = found.ok_or_else(|| format!("the option `{name}` must be one of: {}", words()))?;
        Ok(Some(*choice))
    }

    fn flag(&self, name: &str) -> Result<Option<bool>, String> {
        self.choice(name, &[("true 1", true), ("false 0", false)])
    }

    fn ssl(&self) -> Result<Ssl, String> {
        let modes = [
            ("disable", Mode::Disable),
            ("allow", Mode::Allow),
            ("prefer", Mode::Prefer),
            ("require no-verify", Mode::Require),
            ("verify-ca", Mode::VerifyCa),
            ("verify-full", Mode::VerifyFull),
        ];
        let roots = match self.path("sslrootcert") {
            _ if self.text("sslmode")? == Some("no-verify") => Roots::Unused,
            Some(file) if file == Path::new("system") => Roots::System,
            Some(file) => Roots::File(file),
            None => Roots::Default,
        };
        let default_mode = if roots == Roots::System { Mode::VerifyFull } else { Mode::Prefer };
        let versions = [("TLSv1 TLSv1.1 TLSv1.2", false), ("TLSv1.3", true)];
        let ssl = Ssl {
            mode: self.choice("sslmode", &modes)?.unwrap_or(default_mode),
            roots,
            revocation_file: self.path("sslcrl"),
            revocation_directory: self.path("sslcrldir"),
            certificate: self.path("sslcert"),
            key: self.path("sslkey"),
            sends_certificate: self.choice("sslcertmode", &[("disable", false), ("allow", true)])?.unwrap_or(true),
            sends_name: self.flag("sslsni")?.unwrap_or(true),
            is_direct: self.choice("sslnegotiation", &[("postgres", false), ("direct", true)])?.unwrap_or(false),
            needs_tls_1_3: self.choice("ssl_min_protocol_version", &versions)?.unwrap_or(false),
        };
        ssl.contradiction().map_or(Ok(ssl), |why| Err(why.into()))
    }
}

#[cfg(test)]
mod tests;
