//! Parses the address of a Redis store.
//!
//! `url` and the `redis` crate read the address of one server. This file adds lists of hosts, Sentinels and the options.
//! An option takes effect or is refused. No message quotes text that may be a part of a password, so the libraries' own
//! errors are dropped.

use std::collections::HashMap;
use std::fmt;
use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use redis::{ConnectionAddr, IntoConnectionInfo};
use url::Url;

use crate::tls::{Tls, Verify};
use crate::unquoted;

const FORMS: &str = "use redis://USER:PASSWORD@HOST:PORT/DB, rediss:// for TLS, \
                     redis+sentinel://USER:PASSWORD@HOST:PORT,HOST:PORT/NAME/DB or \
                     redis+unix:///PATH?db=DB&user=USER&pass=PASSWORD, and percent-encode the password";
const OPTIONS: &str = "the options are key-prefix, pool_size and replica-appendfsync; with Sentinels, sentinel_username and \
                       sentinel_password; and with rediss://, ssl_ca_certs, ssl_certfile, ssl_keyfile, ssl_cert_reqs and \
                       ssl_check_hostname";
pub(super) const DEFAULT_USER: &str = "default";
const SENTINEL_PORT: u16 = 26379;

/// Where a server listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Endpoint {
    Tcp(String, u16),
    Unix(PathBuf),
}

#[derive(Clone, Default, PartialEq)]
pub(super) struct Login {
    pub user: Option<String>,
    pub password: Option<String>,
}

/// The part of an address that is specific to Sentinels: the name under which they know the primary, and the login for
/// the Sentinels themselves.
#[derive(Default)]
pub(super) struct Service {
    pub name: String,
    pub login: Login,
}

#[derive(Default)]
pub(super) struct Address {
    /// The hosts that the address names: single servers, nodes of a cluster, or Sentinels. The list is never empty.
    pub hosts: Vec<Endpoint>,
    pub login: Login,
    pub database: i64,
    pub prefix: Option<String>,
    pub tls: Option<Tls>,
    pub service: Option<Service>,
    /// Whether the address has the option `replica-appendfsync=always`, by which the operator declares that all
    /// replicas sync each write. A primary cannot see that setting of its replicas.
    pub replicas_sync: bool,
    /// The maximum number of connections to one server, if the address sets a limit.
    pub pool_size: Option<usize>,
}

/// Whether an address with this scheme is meant for Redis. It need not be valid.
pub(crate) fn is_scheme(scheme: &str) -> bool {
    let name = scheme.split(['+', '-']).next().unwrap_or_default().to_ascii_lowercase();
    ["redis", "rediss", "valkey", "valkeys", "unix", "sentinel"].contains(&&*name)
}

impl Address {
    pub fn parse(text: &str) -> Result<Address, String> {
        Address::of(unquoted(text)).map_err(|why| format!("invalid address: {why}"))
    }

    fn of(text: &str) -> Result<Address, String> {
        let (scheme, rest) = text.split_once(':').ok_or(FORMS)?;
        let scheme = scheme.to_ascii_lowercase().replace("valkey", "redis");
        let mut address = Address {
            tls: scheme.starts_with("rediss").then_some(Tls {
                verify: Verify::Host,
                roots: None,
                revocations: None,
                identity: None,
            }),
            service: scheme.ends_with("+sentinel").then(Service::default),
            ..Address::default()
        };
        let url = match &*scheme {
            "redis+unix" | "unix" => {
                let url = Url::parse(text).ok().filter(|url| !url.authority().contains('@')).ok_or(FORMS)?;
                address.add_server(url.clone())?;
                url
            }
            "redis" | "rediss" | "redis+sentinel" | "rediss+sentinel" => address.add_hosts(rest)?,
            _ => return Err(FORMS.into()),
        };
        // If a password has an unescaped `?` or `#`, its rest looks like an option, and an `@` follows.
        address.set_options(&url, url[url::Position::AfterPath..].contains('@'))?;
        match (url.fragment(), &mut address.tls) {
            (None | Some(""), _) => {}
            (Some("insecure"), Some(tls)) => tls.verify = Verify::Nothing,
            _ => return Err(format!("only #insecure may end it, and only with TLS: {FORMS}")),
        }
        Ok(address)
    }

    /// Takes the hosts, the login and the path from `//USER:PASSWORD@HOST:PORT,HOST:PORT/PATH?OPTIONS`. A URL has only
    /// one host, so each host is parsed with all the rest. Returns one of these URLs.
    fn add_hosts(&mut self, text: &str) -> Result<Url, String> {
        let text = text.strip_prefix("//").ok_or(FORMS)?;
        let (authority, rest) = text.split_at(text.find(['/', '?', '#']).unwrap_or(text.len()));
        let (login, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
        // redis-cli takes a login without a colon for the password. A server without a password admits such a client
        // too, because it accepts any password that comes with the name of its default user.
        let user = if login.is_empty() || login.contains(':') { String::new() } else { format!("{DEFAULT_USER}:") };
        let mut last = None;
        for host in hosts.split(',') {
            let mut url = Url::parse(&format!("redis://{user}{login}@{host}{rest}")).map_err(|_| FORMS)?;
            if let Some(service) = &mut self.service {
                let path = url.path().trim_matches('/').to_owned();
                if path.is_empty() || path.parse::<u32>().is_ok() || path.contains('@') {
                    return Err(format!("the path must start with the Sentinels' name for the primary: {FORMS}"));
                }
                let (name, database) = path.split_once('/').unwrap_or((&path, ""));
                service.name = percent_decode_str(name).decode_utf8_lossy().into();
                url.set_path(database);
                url.set_port(url.port().or(Some(SENTINEL_PORT))).map_err(|()| FORMS)?;
            }
            self.add_server(url.clone())?;
            last = Some(url);
        }
        Ok(last.expect("a split has at least one part"))
    }

    fn add_server(&mut self, url: Url) -> Result<(), &'static str> {
        let info = url.into_connection_info().map_err(|_| FORMS)?;
        self.hosts.push(match info.addr() {
            ConnectionAddr::Tcp(host, port) => Endpoint::Tcp(host.clone(), *port),
            ConnectionAddr::Unix(path) => Endpoint::Unix(path.clone()),
            _ => return Err(FORMS),
        });
        let settings = info.redis_settings();
        self.database = settings.db();
        self.login =
            Login { user: settings.username().map(String::from), password: settings.password().map(String::from) };
        Ok(())
    }

    fn set_options(&mut self, url: &Url, mut may_be_secret: bool) -> Result<(), String> {
        let mut values = HashMap::new();
        for (name, value) in url.query_pairs() {
            if !self.set_option(&name, &value).map_err(|wanted| format!("the option {name:?} takes {wanted}"))? {
                return Err(self.refusal((!may_be_secret).then_some(&name)));
            }
            if values.insert(name.clone(), value.clone()).is_some_and(|earlier| earlier != value) {
                return Err(format!("the option {name:?} has two values: remove one of them"));
            }
            // If a password has an unescaped `&`, its rest looks like the next option.
            may_be_secret |= name.contains("pass");
        }
        if let Some(tls) = &mut self.tls {
            let file = |name| values.get(name).map(|path| PathBuf::from(&**path));
            tls.roots = file("ssl_ca_certs");
            tls.identity = match (file("ssl_certfile"), file("ssl_keyfile")) {
                // One file may hold both the certificate and its key.
                (Some(certificate), key) => Some((certificate.clone(), key.unwrap_or(certificate))),
                (None, Some(_)) => return Err("it has a client's key without a certificate: add ssl_certfile".into()),
                (None, None) => None,
            };
        }
        Ok(())
    }

    /// Applies one option, and returns false if it would have no effect. If the value is invalid, the error describes
    /// the valid values.
    fn set_option(&mut self, name: &str, value: &str) -> Result<bool, &'static str> {
        match (name, &mut self.service, &mut self.tls) {
            ("key-prefix", ..) if value.is_empty() || value.contains(['{', '}']) => {
                return Err("a text without braces, such as shop:");
            }
            ("key-prefix", ..) => self.prefix = Some(value.into()),
            ("pool_size", ..) => {
                // As in other Redis clients, 0 or below means no limit.
                let size: i64 = value.parse().map_err(|_| "a number")?;
                self.pool_size = usize::try_from(size).ok().filter(|size| *size > 0);
            }
            ("replica-appendfsync", ..) if value == "always" => self.replicas_sync = true,
            ("replica-appendfsync", ..) => return Err("only always"),
            // The `redis` crate has read these for a socket.
            ("db" | "user" | "pass", ..) => return Ok(matches!(self.hosts[0], Endpoint::Unix(_))),
            ("sentinel_username", Some(service), _) => service.login.user = Some(value.into()),
            ("sentinel_password", Some(service), _) => service.login.password = Some(value.into()),
            // These depend on each other, so the caller reads them together.
            ("ssl_ca_certs" | "ssl_certfile" | "ssl_keyfile", _, Some(_)) => {}
            ("ssl_cert_reqs", _, Some(tls)) => match value.to_ascii_lowercase().trim_start_matches("cert_") {
                "none" => tls.verify = Verify::Nothing,
                "required" => {}
                _ => return Err("required or none"),
            },
            ("ssl_check_hostname", _, Some(tls)) => {
                let checks_host: bool = value.to_ascii_lowercase().parse().map_err(|_| "true or false")?;
                if !checks_host && tls.verify == Verify::Host {
                    tls.verify = Verify::Authority;
                }
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// The message for an option without effect. `name` is `None` if it must not be shown.
    fn refusal(&self, name: Option<&str>) -> String {
        let option =
            name.map_or("an option that may be a part of the password".into(), |name| format!("the option {name:?}"));
        // An operator who corrects `?db=3` or a misspelt prefix in a running database's address would open an empty one.
        let is_plain = self.hosts.len() == 1 && self.tls.is_none() && self.service.is_none();
        let warning = ". If a database has already run with this address, the option did not choose the place of its rows, so \
                       just remove it";
        format!(
            "{option} is unknown, or would have no effect: {FORMS}; {OPTIONS}{}",
            if is_plain { warning } else { "" }
        )
    }
}

impl Endpoint {
    /// Returns the endpoint of a server that the server at `self` has named in a reply, such as a redirection. An empty
    /// or unknown (`?`) host means that both servers are on the same host.
    pub fn peer(&self, host: &str, port: u16) -> Endpoint {
        match (host, self) {
            ("" | "?", Endpoint::Tcp(own, _)) => Endpoint::Tcp(own.clone(), port),
            ("" | "?", Endpoint::Unix(_)) => Endpoint::Tcp("localhost".into(), port),
            _ => Endpoint::Tcp(host.into(), port),
        }
    }
}

/// This text must not change: it is part of the store's location, of which a hash is stored.
impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Endpoint::Tcp(host, port) => write!(f, "{host}:{port}"),
            Endpoint::Unix(path) => path.display().fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::logins::HasLogin;

    fn summary(text: &str) -> String {
        let Address { hosts, login, database, prefix, tls, service, .. } = Address::parse(text).unwrap();
        let show = |Login { user, password }| format!("{}:{}", user.unwrap_or_default(), password.unwrap_or_default());
        let hosts: Vec<_> = hosts.iter().map(Endpoint::to_string).collect();
        let mut parts = vec![format!("{}@{}/{database}", show(login), hosts.join(","))];
        parts.extend(service.map(|service| format!("{} {}", service.name, show(service.login))));
        if let Some(Tls { verify, roots, identity, .. }) = tls {
            let files = roots.into_iter().chain(identity.into_iter().flat_map(<[_; 2]>::from));
            parts.push(format!("{verify:?}"));
            parts.extend(files.map(|file| file.display().to_string()));
        }
        parts.into_iter().chain(prefix).collect::<Vec<_>>().join(" ")
    }

    /// The first host, the database, the Sentinels' name and the prefix make the store's location, so they must stay.
    #[test]
    fn addresses_are_understood() {
        for (address, expected) in [
            ("valkey://a?key-prefix=shop:", ":@a:6379/0 shop:"),
            ("REDIS://Host.Example.:1/2/?key-prefix=a+b%2B", ":@Host.Example.:1/2 a b+"),
            ("redis://[0:0::1]", ":@::1:6379/0"),
            ("redis+unix:///run/r?db=2&user=u&pass=p", "u:p@/run/r/2"),
            ("unix:/run/r%20s", ":@/run/r s/0"),
            ("redis://u:p%40,@a:1,[::1],b:3", "u:p@,@a:1,::1:6379,b:3/0"),
            ("redis://p%3A@a/1", "default:p:@a:6379/1"),
            ("redis+sentinel://p@a,b/m", "default:p@a:26379,b:26379/0 m :"),
            ("redis://u:@a", "u:@a:6379/0"),
            ("redis://a,b", ":@a:6379,b:6379/0"),
            ("'rediss://default:p@a:6380?ssl_cert_reqs=CERT_REQUIRED'", "default:p@a:6380/0 Host"),
            ("valkeys://a/3#insecure", ":@a:6379/3 Nothing"),
            ("rediss://a/4?ssl_cert_reqs=none&ssl_check_hostname=False", ":@a:6379/4 Nothing"),
            ("rediss://a?ssl_keyfile=k&ssl_certfile=c&ssl_ca_certs=%2Fr", ":@a:6379/0 Host /r c k"),
            ("rediss://a,b:2?ssl_certfile=c&ssl_check_hostname=false", ":@a:6379,b:2/0 Authority c c"),
            ("redis+sentinel://:p@a,b:2/my%20set/5?sentinel_password=s", ":p@a:26379,b:2/5 my set :s"),
            ("rediss+sentinel://[::1]/m?sentinel_username=u", ":@::1:26379/0 m u: Host"),
        ] {
            assert_eq!(summary(address), expected, "{address}");
        }
    }

    #[test]
    fn other_dialects_are_refused_with_the_forms() {
        for address in [
            "redis-sentinel://hunter2@a,b/1#m",
            "sentinel://:hunter2@a/2;sentinel://:hunter2@b/2?master_name=m",
            "redis://:hunter2@a;redis://:hunter2@b",
            "redis+cluster://:hunter2@a",
            "redis+sentinel://a/0?master_name=m",
            "redis://a?addr=b:1",
            "redis://a?password=hunter2",
            "redis://:hunter2@a?ssl=true",
            "rediss://a?skip_verify=true",
            "redis+unix://u:hunter2@localhost/r",
        ] {
            let error = Address::parse(address).err().expect(address);
            assert!(is_scheme(address.split_once(':').unwrap().0), "{address}");
            assert!(error.contains(FORMS) && !error.contains("hunter2"), "{address}: {error}");
        }
    }

    /// With TLS or several hosts, the rows may be in database 3, so removing the option would lose them.
    #[test]
    fn database_is_no_option() {
        for (address, may_be_removed) in
            [("redis://a?db=3", true), ("rediss://a?db=3", false), ("redis://a,b?db=3", false)]
        {
            let error = Address::parse(address).err().expect(address);
            assert!(
                error.contains("\"db\" is unknown") && error.contains("just remove it") == may_be_removed,
                "{error}"
            );
        }
    }

    #[test]
    fn another_service_of_the_sentinels_is_another_store() {
        let address = Address::parse("redis+sentinel://:p@a/m").unwrap();
        assert!(address.of_same_store("redis+sentinel://:q@a/m").is_some());
        assert!(address.of_same_store("redis+sentinel://:q@a/other").is_none());
    }

    #[test]
    fn errors_name_the_option_and_never_a_password() {
        for (address, expected) in [
            ("rediss://a?ssl_ca_crets=x", "\"ssl_ca_crets\" is unknown"),
            ("redis://a?pool_size=many", "takes a number"),
            ("redis://a?key-prefix=x:&key-prefix=y:", "has two values"),
            ("redis://a#insecure", "only with TLS"),
            ("redis://u:1?hunter2=x#y@a", "a part of the password"),
            ("redis://a?ssl&password=a&hunter2", "would have no effect"),
            ("rediss://a?ssl_cert_reqs=hunter2", "takes required or none"),
            ("rediss://a?ssl_keyfile=k", "add ssl_certfile"),
            ("redis://a?key-prefix={x}", "without braces"),
            ("redis+sentinel://a/m?ssl_ca_certs=x", "would have no effect"),
            ("redis+sentinel://a/0", "name for the primary"),
            ("redis+sentinel://a/m?sentinel_password=a&hunter2", "a part of the password"),
            ("redis+sentinel://u:1/hunter2@a/m", "percent-encode"),
            ("rediss://u:1?hunter2@a", "a part of the password"),
            ("rediss://u:1?hunter2=x@a", "a part of the password"),
            ("rediss://u:1#hunter2@a", "percent-encode"),
            ("rediss://a,/0", "invalid address"),
        ] {
            let error = Address::parse(address).err().expect(address);
            assert!(error.contains(expected) && !error.contains("hunter2"), "{address}: {error}");
        }
    }
}
