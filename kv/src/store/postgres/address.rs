//! The meaning of an address: libpq's options, and those that frameworks and hosting providers add.
//!
//! An option is ignored only if that takes away no protection that it asks for.

use std::collections::HashMap;
use std::ffi::OsString;
use std::net::IpAddr;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use tokio_postgres::Config;
use tokio_postgres::config::{ChannelBinding, Host, LoadBalanceHosts, SslMode, SslNegotiation, TargetSessionAttrs};

use super::ssl::{Mode, Roots, Ssl};
use super::syntax::{self, Given, Parts};
use crate::store::connections::Failure;

const PORT_DEFAULT: u16 = 5432;
/// By default a server accepts 100 connections in total.
const CONNECTIONS_DEFAULT: usize = 16;
/// A wait for standbys occupies one for seconds, and must not hold up reads.
const CONNECTIONS_MIN: usize = 2;
/// The server would cut a longer name, so that two schemas could become one.
const NAME_BYTES_MAX: usize = 63;

/// The options with an effect. The names after `=` mean the same.
const USED: &str = "host hostaddr port dbname=database user=username password options application_name
    fallback_application_name connect_timeout keepalives keepalives_idle keepalives_interval load_balance_hosts
    target_session_attrs unix_sock schema search_path=currentSchema pgbouncer connection_limit=pool_max_conns
    sslmode ssl requiressl sslaccept sslfactory sslrootcert sslcert sslkey sslcertmode sslsni sslnegotiation channel_binding
    sslcrl sslcrldir ssl_min_protocol_version ssl_max_protocol_version gssencmode";
/// `docs/addresses.md` lists them.
const IGNORED: &str = "client_encoding gssdelegation gsslib keepalives_count keepalives_retries krbsrvname sslcompression
    sslpassword tcp_user_timeout
    assumeMinServerVersion binaryTransfer defaultRowFetchSize loginTimeout preparedStatementCacheQueries prepareThreshold
    reWriteBatchedInserts socketTimeout stringtype targetServerType tcpKeepAlive
    max_connection_lifetime max_idle_connection_lifetime pool_timeout statement_cache_size
    default_query_exec_mode description_cache_capacity pool_health_check_period pool_max_conn_idle_time pool_max_conn_lifetime
    pool_max_conn_lifetime_jitter pool_min_conns pool_min_idle_conns statement_cache_capacity
    charset encoding idle_in_transaction_session_timeout pool pool_mode pool_size prepared_statement_cache_size
    prepared_statements serverVersion statement_timeout supa TimeZone uselibpqcompat workaround";
/// Options that cannot be ignored, and what to do without them.
const UNSUPPORTED: [(&str, &str); 4] = [
    ("passfile service", "put its settings into the address"),
    ("sslidentity", "use sslcert and sslkey, with PEM files"),
    ("require_auth requirepeer", "use sslmode=verify-full or channel_binding=require"),
    ("cloudSqlInstance socketFactory", "use the Cloud SQL Auth Proxy, and its socket or port"),
];

/// One of the places where the primary may be.
#[derive(Debug, PartialEq)]
pub(super) struct Server {
    pub host: Host,
    /// It replaces the lookup of the host.
    pub ip: Option<IpAddr>,
    pub port: u16,
}

pub(super) struct Address {
    /// All but hosts and TLS.
    pub config: Config,
    pub servers: Vec<Server>,
    /// The hosts and the port. Databases have recorded its hash, so it must not change.
    pub place: String,
    pub ssl: Ssl,
    /// The search path. If it is empty, that of the role applies.
    pub schemas: Vec<String>,
    /// The address says that it leads to a pooler.
    pub is_pooler: bool,
    pub connections_max: usize,
}

impl Address {
    pub fn parse(text: &str) -> Result<Address, Failure> {
        let address = syntax::split(text, |name| known(name).is_some()).map_err(String::from).and_then(Address::of);
        address.map_err(|why| Failure::unavailable(format!("invalid address: {why}")))
    }

    fn of(parts: Parts) -> Result<Address, String> {
        let options = Options::new(&parts.options)?;
        let (servers, place) = options.servers(&parts)?;
        let schemas = match options.text("schema")? {
            Some(schema) => vec![schema.to_owned()],
            None => syntax::schemas(options.text("search_path")?.unwrap_or_default()),
        };
        if schemas.iter().any(|schema| schema.len() > NAME_BYTES_MAX || schema.contains('\0')) {
            return Err(format!("the name of a schema must have at most {NAME_BYTES_MAX} bytes, none of them zero"));
        }
        let connections_max = options.number("connection_limit")?.filter(|limit| *limit > 0);
        Ok(Address {
            config: options.config()?,
            servers,
            place,
            ssl: options.ssl(parts.is_jdbc)?,
            schemas,
            is_pooler: options.flag("pgbouncer")?.unwrap_or(false),
            connections_max: connections_max.unwrap_or(CONNECTIONS_DEFAULT).max(CONNECTIONS_MIN),
        })
    }
}

/// Names are compared without case, `_` and `-`, so JDBC's `ApplicationName` is `application_name`.
fn is_same(one: &str, other: &str) -> bool {
    let letters = |name: &str| name.to_ascii_lowercase().replace(['_', '-'], "");
    letters(one) == letters(other)
}

/// The first name of a known option.
fn known(name: &str) -> Option<&'static str> {
    let mut all =
        [USED, IGNORED].into_iter().chain(UNSUPPORTED.map(|(names, _)| names)).flat_map(str::split_whitespace);
    all.find(|names| names.split('=').any(|it| is_same(it, name)))?.split('=').next()
}

fn port(text: &str) -> Result<u16, String> {
    let why = "a port must be a number up to 65535: check it, and percent-encode the password";
    if text.is_empty() { Ok(PORT_DEFAULT) } else { text.parse().map_err(|_| why.into()) }
}

fn host(name: &[u8]) -> Result<Host, String> {
    if name.starts_with(b"/") {
        return Ok(Host::Unix(OsString::from_vec(name.into()).into()));
    }
    let name = str::from_utf8(name).ok().filter(|name| !name.contains(';'));
    Ok(Host::Tcp(name.ok_or("a host must be a name, an IP address or a directory, and `;` separates nothing")?.into()))
}

/// Where libpq looks for a socket, as distributions build it.
fn default_host() -> Host {
    Host::Unix(Some("/var/run/postgresql").filter(|directory| Path::new(directory).is_dir()).unwrap_or("/tmp").into())
}

/// The values of each option, by its first name. An empty value is none, except for a password.
struct Options<'a>(HashMap<&'static str, Vec<&'a [u8]>>);

impl<'a> Options<'a> {
    fn new(given: &'a [Given]) -> Result<Options<'a>, String> {
        let mut values = HashMap::<_, Vec<_>>::new();
        for (at, Given { name, value, is_quotable }) in given.iter().enumerate() {
            let Some(name) = known(name) else {
                return Err(match (is_quotable, at.checked_sub(1).and_then(|before| known(&given[before].name))) {
                    (true, _) => format!("the option `{name}` is unknown: correct or remove it"),
                    (false, before) => format!(
                        "the option after `{}` is unknown, or a part of the password: remove it, or percent-encode or quote the password",
                        before.unwrap_or("?")
                    ),
                });
            };
            // An unset variable in a template must not lower the protection.
            if value.is_empty() && ["sslmode", "ssl", "requiressl", "sslaccept", "channel_binding"].contains(&name) {
                return Err(format!("the option `{name}` is empty: give it a value, or remove it"));
            }
            if value.is_empty() && name != "password" {
                continue;
            }
            if let Some((_, advice)) = UNSUPPORTED.iter().find(|(names, _)| names.split(' ').any(|it| it == name)) {
                return Err(format!("the option `{name}` is not supported: {advice}"));
            }
            values.entry(name).or_default().push(&value[..]);
        }
        Ok(Options(values))
    }

    fn all(&self, name: &str) -> &[&'a [u8]] {
        self.0.get(name).map_or(&[], |values| values)
    }

    fn text(&self, name: &str) -> Result<Option<&'a str>, String> {
        let text = self.all(name).last().map(|value| str::from_utf8(value));
        text.transpose().map_err(|_| format!("the option `{name}` must be UTF-8"))
    }

    fn path(&self, name: &str) -> Option<PathBuf> {
        self.all(name).last().map(|value| OsString::from_vec(value.to_vec()).into())
    }

    fn list(&self, name: &str) -> impl Iterator<Item = String> {
        self.all(name)
            .iter()
            .flat_map(|list| list.split(|byte| *byte == b','))
            .map(|it| String::from_utf8_lossy(it).into())
    }

    fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, String> {
        self.text(name)?.map(str::parse).transpose().map_err(|_| format!("the option `{name}` must be a whole number"))
    }

    /// Each choice has its words, separated by spaces.
    fn choice<T: Copy>(&self, name: &str, choices: &[(&str, T)]) -> Result<Option<T>, String> {
        let Some(value) = self.text(name)? else { return Ok(None) };
        let found = choices.iter().find(|(words, _)| words.split(' ').any(|word| is_same(word, value)));
        let words = || choices.iter().flat_map(|(words, _)| words.split(' ')).collect::<Vec<_>>().join(", ");
        Ok(Some(found.ok_or_else(|| format!("the option `{name}` must be one of: {}", words()))?.1))
    }

    fn flag(&self, name: &str) -> Result<Option<bool>, String> {
        self.choice(name, &[("true 1", true), ("false 0", false)])
    }

    /// The hosts and ports of options come after those before the path.
    fn servers(&self, parts: &Parts) -> Result<(Vec<Server>, String), String> {
        let mut hosts = parts.authority.iter().map(|(name, _)| host(name)).collect::<Result<Vec<_>, _>>()?;
        let mut ports = self.list("port").map(|it| port(&it)).collect::<Result<Vec<_>, _>>()?;
        let mut has_own_port = false;
        for list in self.all("host") {
            let is_path = parts.is_url && list.starts_with(b"/");
            for name in list.split(|byte| *byte == b',' && !is_path) {
                hosts.push(match host(name)? {
                    // SQLAlchemy's form.
                    Host::Tcp(name) if name.matches(':').count() == 1 => {
                        let (name, number) = name.split_once(':').unwrap_or_default();
                        ports.push(port(number)?);
                        has_own_port = true;
                        Host::Tcp(name.into())
                    }
                    host => host,
                });
            }
        }
        if let Some(socket) = self.text("unix_sock")? {
            let (directory, number) = socket.split_once("/.s.PGSQL.").unwrap_or((socket, ""));
            hosts.push(Host::Unix(directory.into()));
            ports.push(port(number)?);
        }
        let ips = self.list("hostaddr").map(|ip| ip.parse()).collect::<Result<Vec<IpAddr>, _>>();
        let ips = ips.map_err(|_| "the option `hostaddr` must have IP addresses")?;
        if hosts.is_empty() && ips.is_empty() {
            if self.0.is_empty() {
                return Err("it names no host: use postgres://USER:PASSWORD@HOST:PORT/DATABASE".into());
            }
            hosts.push(default_host());
        }
        let count = hosts.len().max(ips.len());
        let first = parts.authority.iter().map(|(_, number)| port(number)).collect::<Result<Vec<_>, _>>()?;
        if ports.is_empty() || first.len() + ports.len() == count {
            ports.splice(..0, first);
        }
        if (ports.len() > 1 || has_own_port) && ports.len() != count {
            return Err("it must have one port, or one for each host".into());
        }
        let port = |at| *ports.get(at).or(ports.first()).unwrap_or(&PORT_DEFAULT);
        let names = hosts.iter().map(|host| match host {
            Host::Tcp(name) => name.clone(),
            Host::Unix(directory) => directory.display().to_string(),
        });
        let place =
            format!("{}:{}", names.chain(ips.iter().map(IpAddr::to_string)).collect::<Vec<_>>().join(","), port(0));
        // Prisma needs a host before the path even if an option names a socket. Earlier releases tried that host first, so only
        // the sockets of Cloud SQL replace it.
        let has_placeholder = match (&parts.authority[..], hosts.get(1)) {
            ([(name, _)], Some(Host::Unix(at))) if name == b"localhost" => at.starts_with("/cloudsql"),
            ([(name, _)], Some(_)) => name.is_empty(),
            _ => false,
        };
        let server = |at: usize| {
            let named = hosts.get(at).filter(|host| !matches!(host, Host::Tcp(name) if name.is_empty())).cloned();
            let host = named.or_else(|| ips.get(at).map(|ip| Host::Tcp(ip.to_string()))).unwrap_or_else(default_host);
            Server { host, ip: ips.get(at).copied(), port: port(at) }
        };
        Ok(((usize::from(has_placeholder && ips.is_empty())..count).map(server).collect(), place))
    }

    fn config(&self) -> Result<Config, String> {
        let mut config = Config::new();
        // The client is handed a stream that is ready, and must not ask for TLS again.
        config.ssl_mode(SslMode::Require).ssl_negotiation(SslNegotiation::Direct);
        let seconds = |name| {
            let seconds = self.number::<i64>(name)?.filter(|seconds| *seconds > 0);
            Ok::<_, String>(seconds.map(|seconds| std::time::Duration::from_secs(seconds as u64)))
        };
        let application = self.text("application_name")?.or(self.text("fallback_application_name")?);
        let bindings = [
            ("disable", ChannelBinding::Disable),
            ("prefer", ChannelBinding::Prefer),
            ("require", ChannelBinding::Require),
        ];
        let orders = [("disable false", LoadBalanceHosts::Disable), ("random true", LoadBalanceHosts::Random)];
        let targets = [
            ("any primary read-only standby prefer-standby", TargetSessionAttrs::Any),
            ("read-write", TargetSessionAttrs::ReadWrite),
        ];
        self.text("user")?.map(|it| config.user(it));
        self.all("password").last().map(|it| config.password(it));
        self.text("dbname")?.map(|it| config.dbname(it));
        self.text("options")?.map(|it| config.options(it));
        application.map(|it| config.application_name(it));
        seconds("connect_timeout")?.map(|it| config.connect_timeout(it));
        self.number::<u64>("keepalives")?.map(|it| config.keepalives(it != 0));
        seconds("keepalives_idle")?.map(|it| config.keepalives_idle(it));
        seconds("keepalives_interval")?.map(|it| config.keepalives_interval(it));
        self.choice("channel_binding", &bindings)?.map(|it| config.channel_binding(it));
        self.choice("load_balance_hosts", &orders)?.map(|it| config.load_balance_hosts(it));
        self.choice("target_session_attrs", &targets)?.map(|it| config.target_session_attrs(it));
        Ok(config)
    }

    fn ssl(&self, is_jdbc: bool) -> Result<Ssl, String> {
        self.choice("gssencmode", &[("disable prefer", ())])?;
        self.choice("ssl_max_protocol_version", &[("TLSv1.3", ())])?;
        // A mode, and whether it refuses to verify.
        let modes = [
            ("disable", (Mode::Disable, false)),
            ("allow", (Mode::Allow, false)),
            ("prefer", (Mode::Prefer, false)),
            ("require", (Mode::Require, false)),
            ("no-verify", (Mode::Require, true)),
            ("verify-ca", (Mode::VerifyCa, false)),
            ("verify-full", (Mode::VerifyFull, false)),
        ];
        let (on, off) = if is_jdbc { (Mode::VerifyFull, Mode::Prefer) } else { (Mode::Require, Mode::Disable) };
        let switch = [&[("true 1", (on, false)), ("false 0", (off, false))], &modes[..]].concat();
        let given = self.choice("sslmode", &modes)?.or(self.choice("ssl", &switch)?);
        let factories = [
            ("org.postgresql.ssl.LibPQFactory", None),
            ("org.postgresql.ssl.DefaultJavaSSLFactory", Some(Roots::System)),
            ("org.postgresql.ssl.NonValidatingFactory", Some(Roots::Unused)),
        ];
        let factory = self.choice("sslfactory", &factories.each_ref().map(|(name, roots)| (*name, roots)))?;
        let is_strict = self.choice("sslaccept", &[("strict", true), ("accept_invalid_certs", false)])?;
        let (mut file, mut certificate, key) = (self.path("sslrootcert"), self.path("sslcert"), self.path("sslkey"));
        if is_strict.is_some() && file.is_none() && key.is_none() {
            // That is Prisma's meaning.
            file = certificate.take();
        }
        let roots = match (file, factory.cloned().flatten()) {
            _ if given.is_some_and(|(_, is_blind)| is_blind) || is_strict == Some(false) => Roots::Unused,
            (_, Some(Roots::Unused)) => Roots::Unused,
            (Some(file), _) if file == Path::new("system") => Roots::System,
            (Some(file), _) => Roots::File(file),
            (None, roots) => roots.unwrap_or(Roots::Default),
        };
        let mode = match given.map(|(mode, _)| mode) {
            Some(Mode::Disable) => Mode::Disable,
            _ if is_strict == Some(true) => Mode::VerifyFull,
            Some(Mode::VerifyCa | Mode::VerifyFull) if roots == Roots::Unused && self.all("sslmode").is_empty() => {
                Mode::Require
            }
            Some(mode) => mode,
            None if roots == Roots::System => Mode::VerifyFull,
            None if self.flag("requiressl")? == Some(true) => Mode::Require,
            None => Mode::Prefer,
        };
        let versions = [("TLSv1 TLSv1.1 TLSv1.2", false), ("TLSv1.3", true)];
        let ssl = Ssl {
            mode,
            roots,
            revocation_file: self.path("sslcrl"),
            revocation_directory: self.path("sslcrldir"),
            certificate,
            key,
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
