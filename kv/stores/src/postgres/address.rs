//! Interprets the options of a PostgreSQL address: those of libpq, PostgreSQL's own client, and those that frameworks
//! and hosting providers add.
//!
//! An option takes effect or is refused.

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
use crate::connections::Failure;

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

/// The names of the options that have an effect, separated by white space. In `dbname=database`, the name after the `=`
/// is an alias of the first name.
const USED: &str = "host hostaddr port dbname=database user=username password options application_name
    fallback_application_name connect_timeout keepalives keepalives_idle keepalives_interval load_balance_hosts
    target_session_attrs unix_sock schema search_path=currentSchema pgbouncer connection_limit=pool_max_conns
    sslmode ssl requiressl sslaccept sslfactory sslrootcert sslcert sslkey sslcertmode sslsni sslnegotiation
    channel_binding sslcrl sslcrldir ssl_min_protocol_version ssl_max_protocol_version gssencmode";
/// The refused options that an address cannot simply do without. Each entry has the names of
/// some options, and the advice that the error message gives for them.
const UNSUPPORTED: [(&str, &str); 5] = [
    ("passfile service", "put its settings into the address"),
    ("sslpassword", "use a key without a passphrase"),
    ("sslidentity", "use sslcert and sslkey, with PEM files"),
    ("require_auth requirepeer", "use sslmode=verify-full or channel_binding=require"),
    ("cloudSqlInstance socketFactory", "use the Cloud SQL Auth Proxy, and its socket or port"),
];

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
        let address = syntax::split(text, |name| known(name).is_some()).map_err(String::from).and_then(Address::of);
        address.map_err(|why| Failure::unavailable(format!("invalid address: {why}")))
    }

    fn of(mut parts: Parts) -> Result<Address, String> {
        let Some(at) = parts.options.iter().position(|given| known(&given.name).is_none()) else {
            return Address::of_known(&parts);
        };
        if !parts.options[at].is_quotable {
            // The unknown name may be a part of the password, so the message names the option before it.
            let previous = at.checked_sub(1).and_then(|previous| known(&parts.options[previous].name));
            return Err(format!(
                "the option after `{}` is unknown, or a part of the password: \
                 remove it, or percent-encode or quote the password",
                previous.unwrap_or("?")
            ));
        }
        let name = parts.options[at].name.clone();
        parts.options.retain(|given| known(&given.name).is_some());
        let corrected = parts.shown().filter(|_| Address::of_known(&parts).is_ok());
        let remedy = corrected.map_or("remove it".into(), |address| format!("use {address}"));
        Err(format!("the option `{name}` is unknown, or would have no effect: correct it, or {remedy}"))
    }

    fn of_known(parts: &Parts) -> Result<Address, String> {
        let options = Options::new(&parts.options)?;
        let (servers, place) = options.servers(parts)?;
        let schemas = match options.text("schema")? {
            Some(_) if !options.all("search_path").is_empty() => {
                return Err("the option `search_path` has no effect beside `schema`: remove it".into());
            }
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

/// Whether two names of options, or two keywords, are equal apart from case, `_` and `-`. So JDBC's `ApplicationName`
/// equals libpq's `application_name`.
fn is_same(left: &str, right: &str) -> bool {
    let letters = |name: &str| name.to_ascii_lowercase().replace(['_', '-'], "");
    letters(left) == letters(right)
}

/// The canonical name of an option that is used or unsupported. For an alias such as `database`, that is
/// `dbname`. Returns `None` for an unknown option.
fn known(name: &str) -> Option<&'static str> {
    let mut all = [USED].into_iter().chain(UNSUPPORTED.map(|(names, _)| names)).flat_map(str::split_whitespace);
    let aliases = all.find(|aliases| aliases.split('=').any(|alias| is_same(alias, name)))?;
    aliases.split('=').next()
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

/// The directory of the server's Unix socket, for an address that names no host. It is where libpq looks:
/// `/var/run/postgresql` as Linux distributions build it, and otherwise `/tmp`.
fn default_host() -> Host {
    let packaged = "/var/run/postgresql";
    let directory = if Path::new(packaged).is_dir() { packaged } else { "/tmp" };
    Host::Unix(directory.into())
}

/// A value of the option `sslmode` or `ssl`.
#[derive(Clone, Copy)]
struct GivenMode {
    mode: Mode,
    /// True for `no-verify`, which asks not to verify the server's certificate even if there is a CA file.
    skips_verification: bool,
}

impl GivenMode {
    fn of(mode: Mode) -> GivenMode {
        GivenMode { mode, skips_verification: false }
    }
}

/// The values that an address gives for each option, in their order, by the option's canonical name. An option with an
/// empty value counts as absent, except for the password.
struct Options<'a>(HashMap<&'static str, Vec<&'a [u8]>>);

impl<'a> Options<'a> {
    fn new(given: &'a [Given]) -> Result<Options<'a>, String> {
        let mut values = HashMap::<_, Vec<_>>::new();
        let mut named = HashMap::new();
        for option @ Given { name, value, .. } in given {
            let name = known(name).expect("unknown options were refused");
            // An empty value often comes from an unset variable in a template. For a security option, treating it as
            // absent would silently lower the protection, so it is an error.
            if value.is_empty() && ["sslmode", "ssl", "requiressl", "sslaccept", "channel_binding"].contains(&name) {
                return Err(format!("the option `{name}` is empty: give it a value, or remove it"));
            }
            if value.is_empty() && name != "password" {
                continue;
            }
            if let Some((_, advice)) =
                UNSUPPORTED.iter().find(|(names, _)| names.split(' ').any(|listed| listed == name))
            {
                return Err(format!("the option `{name}` is not supported: {advice}"));
            }
            if option.is_named()
                && !["host", "hostaddr", "port"].contains(&name)
                && named.insert(name, value).is_some_and(|earlier| earlier != value)
            {
                return Err(format!(
                    "the option `{name}` has two values, of which one would have no effect: remove it"
                ));
            }
            values.entry(name).or_default().push(&value[..]);
        }
        Ok(Options(values))
    }

    fn all(&self, name: &str) -> &[&'a [u8]] {
        self.0.get(name).map_or(&[], |values| values)
    }

    /// The last value of an option, as text.
    fn text(&self, name: &str) -> Result<Option<&'a str>, String> {
        let text = self.all(name).last().map(|value| str::from_utf8(value));
        text.transpose().map_err(|_| format!("the option `{name}` must be UTF-8"))
    }

    fn path(&self, name: &str) -> Option<PathBuf> {
        self.all(name).last().map(|value| OsString::from_vec(value.to_vec()).into())
    }

    /// All values of an option that may be repeated, and whose values may be lists separated by commas.
    fn list(&self, name: &str) -> impl Iterator<Item = String> {
        self.all(name)
            .iter()
            .flat_map(|list| list.split(|byte| *byte == b','))
            .map(|item| String::from_utf8_lossy(item).into())
    }

    fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, String> {
        self.text(name)?.map(str::parse).transpose().map_err(|_| format!("the option `{name}` must be a whole number"))
    }

    /// Reads an option whose value must be one of some keywords. Each entry of `choices` has its keywords, separated by
    /// spaces, and the result that they stand for. Returns `None` if the option is absent.
    fn choice<T: Copy>(&self, name: &str, choices: &[(&str, T)]) -> Result<Option<T>, String> {
        let Some(value) = self.text(name)? else { return Ok(None) };
        let found = choices.iter().find(|(words, _)| words.split(' ').any(|word| is_same(word, value)));
        let words = || choices.iter().flat_map(|(words, _)| words.split(' ')).collect::<Vec<_>>().join(", ");
        let (_, choice) = found.ok_or_else(|| format!("the option `{name}` must be one of: {}", words()))?;
        Ok(Some(*choice))
    }

    fn flag(&self, name: &str) -> Result<Option<bool>, String> {
        self.choice(name, &[("true 1", true), ("false 0", false)])
    }

    /// Returns the servers to try, and the text for [`Address::place`]. The hosts and ports before the path of a URL
    /// come first, followed by those from options such as `host` and `port`.
    fn servers(&self, parts: &Parts) -> Result<(Vec<Server>, String), String> {
        let mut hosts = parts.authority.iter().map(|given| host(&given.host)).collect::<Result<Vec<_>, _>>()?;
        let mut ports = self.list("port").map(|number| port(&number)).collect::<Result<Vec<_>, _>>()?;
        let mut has_own_port = false;
        for list in self.all("host") {
            let is_path = parts.is_url && list.starts_with(b"/");
            for name in list.split(|byte| *byte == b',' && !is_path) {
                hosts.push(match host(name)? {
                    // SQLAlchemy puts the port into the host's option, as in `host=name:5432`.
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
        let authority_ports = parts.authority.iter().map(|given| port(&given.port)).collect::<Result<Vec<_>, _>>()?;
        if ports.is_empty() || authority_ports.len() + ports.len() == count {
            ports.splice(..0, authority_ports);
        }
        if (ports.len() > 1 || has_own_port) && ports.len() != count {
            return Err("it must have one port, or one for each host".into());
        }
        let port = |at| *ports.get(at).or(ports.first()).unwrap_or(&PORT_DEFAULT);
        let names = hosts.iter().map(|host| match host {
            Host::Tcp(name) => name.clone(),
            Host::Unix(directory) => directory.display().to_string(),
        });
        let names: Vec<_> = names.chain(ips.iter().map(IpAddr::to_string)).collect();
        let place = format!("{}:{}", names.join(","), port(0));
        // The host before the URL's path may be a mere placeholder, which is not tried. Prisma needs a host there even
        // if an option names a Unix socket, so its users write `localhost`. That host may also be meant, so
        // `localhost` counts as a placeholder only before a socket of Cloud SQL.
        let has_placeholder = match (&parts.authority[..], hosts.get(1)) {
            ([only], Some(Host::Unix(directory))) if only.host == b"localhost" => directory.starts_with("/cloudsql"),
            ([only], Some(_)) => only.host.is_empty(),
            _ => false,
        };
        let server = |at: usize| {
            let named = hosts.get(at).filter(|host| !matches!(host, Host::Tcp(name) if name.is_empty())).cloned();
            let host = named.or_else(|| ips.get(at).map(|ip| Host::Tcp(ip.to_string()))).unwrap_or_else(default_host);
            Server { host, ip: ips.get(at).copied(), port: port(at) }
        };
        let first_tried = usize::from(has_placeholder && ips.is_empty());
        let servers = (first_tried..count).map(server).collect();
        Ok((servers, place))
    }

    fn config(&self) -> Result<Config, String> {
        let mut config = Config::new();
        // `tokio_postgres` gets a stream on which this crate has already negotiated TLS, or no TLS. These two settings
        // keep it from sending a request for TLS of its own.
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
        let targets =
            [("any primary prefer-standby", TargetSessionAttrs::Any), ("read-write", TargetSessionAttrs::ReadWrite)];
        if let Some(user) = self.text("user")? {
            config.user(user);
        }
        if let Some(password) = self.all("password").last() {
            config.password(password);
        }
        if let Some(database) = self.text("dbname")? {
            config.dbname(database);
        }
        if let Some(options) = self.text("options")? {
            config.options(options);
        }
        if let Some(application) = application {
            config.application_name(application);
        }
        if let Some(timeout) = seconds("connect_timeout")? {
            config.connect_timeout(timeout);
        }
        if let Some(keepalives) = self.number::<u64>("keepalives")? {
            config.keepalives(keepalives != 0);
        }
        if let Some(idle) = seconds("keepalives_idle")? {
            config.keepalives_idle(idle);
        }
        if let Some(interval) = seconds("keepalives_interval")? {
            config.keepalives_interval(interval);
        }
        if let Some(binding) = self.choice("channel_binding", &bindings)? {
            config.channel_binding(binding);
        }
        if let Some(order) = self.choice("load_balance_hosts", &orders)? {
            config.load_balance_hosts(order);
        }
        if let Some(target) = self.choice("target_session_attrs", &targets)? {
            config.target_session_attrs(target);
        }
        Ok(config)
    }

    /// Combines the TLS options of libpq, JDBC, Prisma and other clients into one set of settings.
    fn ssl(&self, is_jdbc: bool) -> Result<Ssl, String> {
        // These two options change nothing. They are read only to refuse the values that cannot be honoured.
        self.choice("gssencmode", &[("disable prefer", ())])?;
        self.choice("ssl_max_protocol_version", &[("TLSv1.3", ())])?;
        let modes = [
            ("disable", GivenMode::of(Mode::Disable)),
            ("allow", GivenMode::of(Mode::Allow)),
            ("prefer", GivenMode::of(Mode::Prefer)),
            ("require", GivenMode::of(Mode::Require)),
            ("no-verify", GivenMode { mode: Mode::Require, skips_verification: true }),
            ("verify-ca", GivenMode::of(Mode::VerifyCa)),
            ("verify-full", GivenMode::of(Mode::VerifyFull)),
        ];
        // The option `ssl` takes a mode or a boolean. To JDBC, false only means that TLS is not required.
        let off = if is_jdbc { Mode::Prefer } else { Mode::Disable };
        let switch =
            [&[("true 1", GivenMode::of(Mode::VerifyFull)), ("false 0", GivenMode::of(off))], &modes[..]].concat();
        let (by_mode, by_switch) = (self.choice("sslmode", &modes)?, self.choice("ssl", &switch)?);
        let given = by_mode.or(by_switch);
        let factories = [
            ("org.postgresql.ssl.LibPQFactory", None),
            ("org.postgresql.ssl.DefaultJavaSSLFactory", Some(Roots::System)),
            ("org.postgresql.ssl.NonValidatingFactory", Some(Roots::Unused)),
        ];
        let factory = self.choice("sslfactory", &factories.each_ref().map(|(name, roots)| (*name, roots)))?;
        let is_strict = self.choice("sslaccept", &[("strict", true), ("accept_invalid_certs", false)])?;
        let mut file = self.path("sslrootcert");
        let mut certificate = self.path("sslcert");
        let key = self.path("sslkey");
        if is_strict.is_some() && file.is_none() && key.is_none() {
            // The option `sslaccept` shows that the address is Prisma's. There `sslcert` names the CA file, and not the
            // client's certificate.
            file = certificate.take();
        }
        let roots = match (file, factory.cloned().flatten()) {
            _ if given.is_some_and(|given| given.skips_verification) || is_strict == Some(false) => Roots::Unused,
            (_, Some(Roots::Unused)) => Roots::Unused,
            (Some(file), _) if file == Path::new("system") => Roots::System,
            (Some(file), _) => Roots::File(file),
            (None, roots) => roots.unwrap_or(Roots::Default),
        };
        let is_required = self.flag("requiressl")? == Some(true);
        let mode = match given.map(|given| given.mode) {
            Some(Mode::Disable) => Mode::Disable,
            _ if is_strict == Some(true) => Mode::VerifyFull,
            Some(Mode::VerifyCa | Mode::VerifyFull) if roots == Roots::Unused && self.all("sslmode").is_empty() => {
                Mode::Require
            }
            Some(mode) => mode,
            None if roots == Roots::System => Mode::VerifyFull,
            None if is_required => Mode::Require,
            None => Mode::Prefer,
        };
        let demands_tls =
            is_required || is_strict == Some(true) || by_switch.is_some_and(|it| it.mode >= Mode::Require);
        if demands_tls && mode < Mode::Require {
            return Err("one option demands TLS, and another permits plain text: remove one of them".into());
        }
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
