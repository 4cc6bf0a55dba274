//! Parses the address of a Redis store, in the forms that providers and frameworks hand out.
//!
//! Earlier releases passed the address to the `redis` crate, which ignores options that it does not know. An address
//! that the `redis` crate accepts must therefore keep its meaning: an unknown option in it causes only a warning. In
//! any other form of address, an unknown option is an error. No message quotes text that may be a part of a password.

use std::fmt;
use std::path::PathBuf;

use redis::{ConnectionAddr, ConnectionInfo, parse_redis_url};

use crate::tls::{Tls, Verify};
use crate::unquoted;

const INVALID: &str = "invalid address: use redis://USER:PASSWORD@HOST:PORT/DB, rediss:// for TLS, \
                       redis+sentinel://HOST:PORT,HOST:PORT/NAME or redis+unix:///PATH, \
                       and percent-encode the password";
pub(super) const DEFAULT_USER: &str = "default";
const SENTINEL_PORT: u16 = 26379;
/// The options that other Redis clients use for tuning, in lower case and without separators. They are ignored without
/// a warning, because they affect neither what is stored nor how it is protected.
const TUNING: &str = "clientname connectiontimeout connecttimeout decoderesponses dialtimeout encoding family \
                      healthcheckinterval maxretries minidleconns pooltimeout protocol readtimeout \
                      retryontimeout socketconnecttimeout socketkeepalive sockettimeout timeout writetimeout";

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
    pub warnings: Vec<String>,
}

/// The meaning of an address's scheme, such as `rediss+sentinel`.
struct Scheme {
    has_tls: bool,
    /// How the server is reached: `unix`, `sentinel`, `cluster`, or an empty text for a scheme that names none of
    /// these.
    kind: &'static str,
}

/// Returns `None` if the scheme is not one of those that Redis clients use.
fn parse_scheme(scheme: &str) -> Option<Scheme> {
    let scheme = scheme.to_ascii_lowercase();
    let (name, kind) = scheme.split_once(['+', '-']).unwrap_or((&scheme, ""));
    let kind = ["", "unix", "sentinel", "cluster"].into_iter().find(|known| *known == kind)?;
    match (name, kind) {
        ("redis" | "valkey", _) => Some(Scheme { has_tls: false, kind }),
        ("rediss" | "valkeys", "" | "sentinel" | "cluster") => Some(Scheme { has_tls: true, kind }),
        ("unix", "") => Some(Scheme { has_tls: false, kind: "unix" }),
        ("sentinel", "") => Some(Scheme { has_tls: false, kind: "sentinel" }),
        _ => None,
    }
}

/// Whether an address with this scheme names a Redis store.
pub(crate) fn is_scheme(scheme: &str) -> bool {
    parse_scheme(scheme).is_some()
}

impl Address {
    pub fn parse(text: &str) -> Result<Address, String> {
        let text = unquoted(text);
        let (scheme, rest) = text.split_once(':').ok_or(INVALID)?;
        let Scheme { has_tls, kind } = parse_scheme(scheme).ok_or(INVALID)?;
        // `earlier` is the address as the `redis` crate, and so earlier releases, understood it. The crate's error is
        // dropped, because it may quote the password. The crate mistakes some lists of hosts for one host name, so a
        // result with a comma in the host is dropped too.
        let earlier = text.parse::<ConnectionInfo>().ok();
        let earlier = earlier.filter(|info| kind == "unix" || !info.addr().to_string().contains(','));
        let mut address = Address {
            tls: has_tls.then_some(Tls { verify: Verify::Host, roots: None, revocations: None, identity: None }),
            service: (kind == "sentinel").then(Service::default),
            ..Address::default()
        };
        let (rest, fragment) = rest.split_once('#').unwrap_or((rest, ""));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let separator = format!(";{scheme}:");
        match &earlier {
            Some(info) => address.add_server(info),
            None if kind == "unix" => return Err(INVALID.into()),
            None if [query, fragment].iter().any(|end| end.contains(&separator)) => {
                return Err("invalid address: put the options of a list after the last address".into());
            }
            // The Celery framework lists several whole addresses, separated by semicolons.
            None => {
                for listed in rest.split(&separator) {
                    address.add_hosts(listed, scheme)?;
                }
            }
        }
        address.set_options(query, earlier.is_some())?;
        let last_login = rest.rsplit(separator.as_str()).find_map(|listed| listed.rsplit_once('@'));
        let has_single_word = last_login.is_some_and(|(login, _)| !login.contains(':'));
        if has_single_word && kind != "unix" && address.login.password.is_none() {
            // The login is a single word without a colon, as in `redis://WORD@HOST`. redis-cli takes that word for the
            // password, and so does this parser. Earlier releases sent no login then, which suits a server without a
            // password. Such a server still admits the client, because it accepts any password that comes with the name
            // of its default user.
            address.login = Login { password: address.login.user.take(), user: Some(DEFAULT_USER.into()) };
        }
        match (fragment, &mut address.tls, &mut address.service) {
            ("", ..) => {}
            ("insecure", Some(tls), _) => tls.verify = Verify::Nothing,
            (name, _, Some(service)) if service.name.is_empty() => service.name = decode(name),
            _ if earlier.is_some() => {}
            _ => return Err("invalid address: only #insecure may end it; percent-encode a # in the password".into()),
        }
        if address.service.as_ref().is_some_and(|service| service.name.is_empty()) {
            return Err("invalid address: it lacks the Sentinels' name for the primary, as in \
                        redis+sentinel://HOST:PORT/NAME"
                .into());
        }
        Ok(address)
    }

    fn add_server(&mut self, info: &ConnectionInfo) {
        let settings = info.redis_settings();
        self.hosts.extend(Endpoint::of(info));
        if settings.db() != 0 {
            self.database = settings.db();
        }
        if settings.username().or(settings.password()).is_some() {
            let [user, password] = [settings.username(), settings.password()].map(|text| text.map(String::from));
            self.login = Login { user, password };
        }
    }

    /// Parses `//USER:PASSWORD@HOST:PORT,HOST:PORT/NAME/DB`, and adds its hosts, login, Sentinel service name and
    /// database to this address.
    fn add_hosts(&mut self, text: &str, scheme: &str) -> Result<(), String> {
        let text = text.strip_prefix("//").ok_or(INVALID)?;
        let (authority, path) = text.split_once('/').unwrap_or((text, ""));
        let (login, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
        // The Java client Lettuce, whose schemes have a hyphen, takes a login of a single word for the password. A
        // colon before the word makes the `redis` crate read it that way.
        let colon = if scheme.contains('-') && !login.contains(':') { ":" } else { "" };
        let mut database = path.trim_matches('/');
        if path.contains('@') {
            return Err(INVALID.into());
        } else if let Some(service) = self.service.as_mut().filter(|_| database.parse::<u32>().is_err()) {
            let (name, after_name) = database.split_once('/').unwrap_or((database, ""));
            service.name = decode(name);
            database = after_name;
        }
        for host in hosts.split(',') {
            let url = format!("redis://{colon}{login}@{}/{database}", self.with_port(host));
            self.add_server(&url.parse().map_err(|_| INVALID)?);
        }
        Ok(())
    }

    fn with_port(&self, host: &str) -> String {
        let has_port = host.rsplit(']').next().is_some_and(|end| end.contains(':'));
        if has_port || self.service.is_none() { host.into() } else { format!("{host}:{SENTINEL_PORT}") }
    }

    /// Applies the options that follow the `?` of an address. `is_earlier` is true if earlier releases accepted the
    /// address. Most faulty options then cause only a warning, so that the address keeps working.
    fn set_options(&mut self, query: &str, is_earlier: bool) -> Result<(), String> {
        let url = parse_redis_url(&format!("redis://host?{query}")).ok_or(INVALID)?;
        // If a password has an unescaped `?` or `&`, the rest of the password looks like an option. Messages must not
        // quote the name of such an option.
        let mut may_be_secret = query.split('&').any(|option| option.split('=').next().unwrap_or("").contains('@'));
        for (name, value) in url.query_pairs() {
            let key = name.to_ascii_lowercase().replace(['_', '-'], "");
            let is_secret = may_be_secret || (value.contains('@') && !key.contains("pass") && !key.contains("user"));
            let shown = if is_secret { "that may be a part of the password".into() } else { format!("{name:?}") };
            may_be_secret |= key.contains("pass");
            let why = match self.set_option(&name, &key, &value, is_earlier) {
                Ok(true) => continue,
                Err(wanted) if !is_earlier || name == "key-prefix" || self.tls.is_some() => {
                    return Err(format!("invalid address: the option {name:?} takes {wanted}"));
                }
                Err(wanted) => format!("the option {name:?} takes {wanted}"),
                Ok(false) if TUNING.split(' ').any(|known| known == key) => continue,
                Ok(false) if self.tls.is_none() && (key.starts_with("ssl") || key.starts_with("tls")) => {
                    format!("the option {shown} does not turn TLS on: start the address with rediss")
                }
                Ok(false) if key.contains("prefix") => format!("the option {shown} is unknown: use key-prefix"),
                Ok(false) => format!("the option {shown} is unknown: remove it, or percent-encode the password"),
            };
            if !is_earlier {
                return Err(format!("invalid address: {why}"));
            }
            self.warnings.push(format!("a part of a Redis address is ignored: {why}"));
        }
        match self.tls.as_ref().and_then(|tls| tls.identity.as_ref()) {
            Some((certificate, _)) if certificate.as_os_str().is_empty() => {
                Err("invalid address: it has a client's key without a certificate: add ssl_certfile".into())
            }
            _ => Ok(()),
        }
    }

    /// Applies one option of the address, and returns false if this parser has no option of that name. `key` is the
    /// option's `name` in lower case and without separators. If the value is invalid, the error describes the valid
    /// values.
    fn set_option(&mut self, name: &str, key: &str, value: &str, is_earlier: bool) -> Result<bool, &'static str> {
        let is_unix = matches!(self.hosts[0], Endpoint::Unix(_));
        match (key, &mut self.service) {
            _ if name == "key-prefix" && (value.is_empty() || value.contains(['{', '}'])) => {
                return Err("a text without braces, such as shop:");
            }
            _ if name == "key-prefix" => self.prefix = Some(value.into()),
            _ if is_unix && ["db", "user", "pass"].contains(&name) => {}
            // Other Redis clients take a pool size of 0 or below for "no limit", so this parser does the same.
            ("poolsize" | "maxconnections", _) => self.pool_size = value.parse().ok().filter(|size| *size > 0),
            ("replicaappendfsync", _) if value == "always" => self.replicas_sync = true,
            ("replicaappendfsync", _) => return Err("only always"),
            ("db" | "database", _) if !is_earlier => self.database = value.parse().map_err(|_| "a number")?,
            // From here on the address is one that earlier releases accepted, and they ignored the option `db`. Old and
            // new programs must choose the same database, so the option is still ignored. Few old programs could use a
            // TLS address, so there an option that contradicts the path is an error instead of a silent surprise.
            ("db" | "database", _) if self.tls.is_some() && value.parse() != Ok(self.database) => {
                return Err("only the number in the path: write rediss://HOST/DB");
            }
            ("username" | "user", _) if !is_earlier => self.login.user = Some(value.into()),
            ("password" | "pass", _) if !is_earlier => self.login.password = Some(value.into()),
            ("addr" | "node", _) if !is_unix => {
                let info = format!("redis://{}", self.with_port(value)).parse().map_err(|_| "HOST:PORT")?;
                self.hosts.extend(Endpoint::of(&info));
            }
            ("mastername" | "service" | "servicename" | "sentinelmasterid" | "sentinelservicename", Some(service)) => {
                service.name = value.into();
            }
            ("sentinelusername", Some(service)) => service.login.user = Some(value.into()),
            ("sentinelpassword", Some(service)) => service.login.password = Some(value.into()),
            _ => return self.tls.as_mut().map_or(Ok(false), |tls| set_tls_option(tls, key, value)),
        }
        Ok(true)
    }
}

fn set_tls_option(tls: &mut Tls, key: &str, value: &str) -> Result<bool, &'static str> {
    let word = value.to_ascii_lowercase();
    let flag = || match &*word {
        "true" | "yes" | "1" | "" => Ok(true),
        "false" | "no" | "0" => Ok(false),
        _ => Err("true or false"),
    };
    match key.strip_prefix("ssl").or(key.strip_prefix("tls")).unwrap_or(key) {
        "" if flag()? => {}
        "" => return Err("only true, because the scheme asks for TLS"),
        "cacerts" | "cacert" | "cacertfile" | "cafile" | "rootcert" => tls.roots = Some(value.into()),
        "certfile" | "cert" => {
            // One file may hold both the certificate and its key, so the certificate's file is also the default for the
            // key.
            let key_file = tls.identity.take().map_or_else(|| value.into(), |(_, key_file)| key_file);
            tls.identity = Some((value.into(), key_file));
        }
        "keyfile" | "key" => {
            let (_, key_file) = tls.identity.get_or_insert_default();
            *key_file = value.into();
        }
        "certreqs" | "verifypeer" => match word.trim_start_matches("ssl.").trim_start_matches("cert_") {
            "none" | "false" | "0" => tls.verify = Verify::Nothing,
            "ca" => tls.verify = Verify::Authority,
            "required" | "optional" | "full" | "true" | "1" | "2" => {}
            _ => return Err("required or none"),
        },
        "checkhostname" if !flag()? && matches!(tls.verify, Verify::Host) => tls.verify = Verify::Authority,
        "insecure" | "skipverify" | "insecureskipverify" if !word.is_empty() && flag()? => tls.verify = Verify::Nothing,
        "checkhostname" | "insecure" | "skipverify" | "insecureskipverify" => {}
        _ => return Ok(false),
    }
    Ok(true)
}

/// Undoes percent-encoding.
fn decode(text: &str) -> String {
    let url = parse_redis_url(&format!("redis://host?={}", text.replace('+', "%2B").replace('&', "%26")));
    url.and_then(|url| Some(url.query_pairs().next()?.1.into_owned())).unwrap_or_default()
}

impl Endpoint {
    fn of(info: &ConnectionInfo) -> Option<Endpoint> {
        match info.addr() {
            ConnectionAddr::Tcp(host, port) | ConnectionAddr::TcpTls { host, port, .. } => {
                Some(Endpoint::Tcp(host.clone(), *port))
            }
            ConnectionAddr::Unix(path) => Some(Endpoint::Unix(path.clone())),
            _ => None,
        }
    }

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

/// This text must not change: it is part of the store's location, and the sequencer knows the store of a direct
/// database by a hash of that location.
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
        let Address { hosts, login, database, prefix, tls, service, warnings, .. } = Address::parse(text).unwrap();
        let show = |Login { user, password }| format!("{}:{}", user.unwrap_or_default(), password.unwrap_or_default());
        let hosts: Vec<_> = hosts.iter().map(Endpoint::to_string).collect();
        let mut parts = vec![format!("{}@{}/{database}", show(login), hosts.join(","))];
        parts.extend(service.map(|service| format!("{} {}", service.name, show(service.login))));
        if let Some(Tls { verify, roots, identity, .. }) = tls {
            let files = roots.into_iter().chain(identity.into_iter().flat_map(<[_; 2]>::from));
            parts.push(format!("{verify:?}"));
            parts.extend(files.map(|file| file.display().to_string()));
        }
        parts.into_iter().chain(prefix).chain(warnings.iter().map(|_| "warns".into())).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn addresses_of_providers_and_frameworks_are_understood() {
        for (address, expected) in [
            ("valkey://a?key-prefix=shop:&protocol=3", ":@a:6379/0 shop:"),
            ("redis+unix:///run/r?db=2&user=u&pass=p", "u:p@/run/r/2"),
            ("redis://a/1?db=2&ssl=true&prefix=p", ":@a:6379/1 warns warns warns"),
            ("redis://u:p%40,@a:1,[::1],b:3?addr=c:4", "u:p@,@a:1,::1:6379,b:3,c:4/0"),
            ("redis://p%3A@a/1", "default:p:@a:6379/1"),
            ("redis+sentinel://p@a,b/m", "default:p@a:26379,b:26379/0 m :"),
            ("redis://u:@a", "u:@a:6379/0"),
            ("redis://u@a,b?password=p", "u:p@a:6379,b:6379/0"),
            ("redis://a,b", ":@a:6379,b:6379/0"),
            ("rediss://default:p@a:6380?ssl_cert_reqs=CERT_REQUIRED&socket_timeout=5", "default:p@a:6380/0 Host"),
            ("'rediss://a?skip_verify='", ":@a:6379/0 Host"),
            ("sentinel://a/2;sentinel://b?master_name=m", ":@a:26379,b:26379/2 m :"),
            ("valkeys://a/3#insecure", ":@a:6379/3 Nothing"),
            ("rediss://a?ssl_cert_reqs=none&ssl_check_hostname=False&db=4", ":@a:6379/4 Nothing"),
            ("rediss://a?ssl_keyfile=k&ssl_certfile=c&ssl_ca_certs=%2Fr", ":@a:6379/0 Host /r c k"),
            ("rediss-cluster://a?tls-cert-file=c&verifyPeer=CA&node=b:2", ":@a:6379,b:2/0 Authority c c"),
            ("redis+sentinel://:p@a,b:2/my%20set/5?sentinel_password=s", ":p@a:26379,b:2/5 my set :s"),
            ("rediss+sentinel://[::1]/m?skip_verify=true", ":@::1:26379/0 m : Nothing"),
            ("redis-sentinel://p@a,b/1#m", ":p@a:26379,b:26379/1 m :"),
            ("redis-sentinel://a?sentinelMasterId=m&sentinelUsername=u&sentinelPassword=s", ":@a:26379/0 m u:s"),
            ("sentinel://:p@a:1/2;sentinel://:p@b:1/2?master_name=m", ":p@a:1,b:1/2 m :"),
        ] {
            assert_eq!(summary(address), expected, "{address}");
        }
    }

    #[test]
    fn single_word_is_the_password_in_a_list_of_addresses() {
        for list in ["sentinel://p@a;sentinel://p@b", "sentinel://p@a;sentinel://b", "sentinel://a;sentinel://p@b"] {
            assert_eq!(summary(&format!("{list}?master_name=m")), "default:p@a:26379,b:26379/0 m :", "{list}");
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
            ("rediss://a?keyPrefix=x", "use key-prefix"),
            ("rediss://a?ssl_cert_reqs=hunter2", "takes required or none"),
            ("rediss://a?ssl=false", "only true"),
            ("rediss://a?ssl_keyfile=k", "add ssl_certfile"),
            ("redis://a?key-prefix={x}", "without braces"),
            ("redis+sentinel://a/m?ssl_ca_certs=x", "does not turn TLS on"),
            ("redis+sentinel://a/0", "name for the primary"),
            ("redis+sentinel://a/m?sentinel_password=a&hunter2", "a part of the password"),
            ("redis+sentinel://u:1/hunter2@a/m", "percent-encode"),
            ("rediss://u:1?hunter2@a", "a part of the password"),
            ("rediss://u:1?hunter2=x@a", "a part of the password"),
            ("rediss://u:1#hunter2@a", "percent-encode"),
            ("sentinel://a/0?master_name=m;sentinel://:hunter2@b/0", "after the last address"),
            ("rediss://a,/0", "invalid address"),
        ] {
            let error = Address::parse(address).err().expect(address);
            assert!(error.contains(expected) && !error.contains("hunter2"), "{address}: {error}");
        }
    }
}
