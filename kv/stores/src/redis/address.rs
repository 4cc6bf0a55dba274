//! Parses the address of a Redis store, in the forms that providers and frameworks hand out.
//!
//! An option takes effect or is refused, and the refusal has the address to use. No message quotes text that may be a
//! part of a password.

mod correction;

use std::collections::HashMap;
use std::fmt;
use std::path::PathBuf;

use redis::{ConnectionAddr, ConnectionInfo, parse_redis_url};

use self::correction::Correction;
use crate::tls::{Tls, Verify};
use crate::unquoted;

const INVALID: &str = "invalid address: use redis://USER:PASSWORD@HOST:PORT/DB, rediss:// for TLS, \
                       redis+sentinel://HOST:PORT,HOST:PORT/NAME or redis+unix:///PATH, \
                       and percent-encode the password";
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
        // The `redis` crate reads the address of a single server. Its error is dropped, because it may quote the
        // password. The crate mistakes some lists of hosts for one host name, so a result with a comma in the host is
        // dropped too.
        let single = text.parse::<ConnectionInfo>().ok();
        let single = single.filter(|info| kind == "unix" || !info.addr().to_string().contains(','));
        let mut address = Address {
            tls: has_tls.then(verified_tls),
            service: (kind == "sentinel").then(Service::default),
            ..Address::default()
        };
        let (rest, fragment) = rest.split_once('#').unwrap_or((rest, ""));
        let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
        let separator = format!(";{scheme}:");
        match &single {
            Some(_) if kind == "unix" && rest.split('/').nth(2).is_some_and(|host| host.contains('@')) => {
                return Err(
                    "invalid address: give the login of a socket as in redis+unix:///PATH?user=USER&pass=PASSWORD"
                        .into(),
                );
            }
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
        // If a password has an unescaped `#`, the rest of the password and the hosts look like a fragment.
        let correction = (!fragment.contains('@')).then(|| Correction::of(scheme, rest, fragment));
        let word = address.login.user.take();
        address.set_options(query, single.is_some(), correction)?;
        let last_login = rest.rsplit(separator.as_str()).find_map(|listed| listed.rsplit_once('@'));
        let has_single_word = last_login.is_some_and(|(login, _)| !login.contains(':'));
        if has_single_word && kind != "unix" && address.login.password.is_none() {
            // The login is a single word without a colon, as in `redis://WORD@HOST`. redis-cli takes that word for the
            // password, and so does this parser. A server without a password admits the client too, because it accepts
            // any password that comes with the name of its default user.
            address.login = Login { password: word, user: address.login.user.take().or(Some(DEFAULT_USER.into())) };
        } else if address.login.user.is_none() {
            address.login.user = word;
        }
        match (fragment, &mut address.tls, &mut address.service) {
            ("", ..) => {}
            ("insecure", Some(tls), _) => tls.verify = Verify::Nothing,
            (name, _, Some(service)) if service.name.is_empty() => service.name = decode(name),
            _ => return Err("invalid address: only #insecure may end it, and only with TLS: remove the end, or percent-encode a # in the password".into()),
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

    /// Applies the options that follow the `?` of an address. `is_single` is true if the `redis` crate has read the
    /// address. `correction` is `None` if the address must not be shown.
    fn set_options(&mut self, query: &str, is_single: bool, mut correction: Option<Correction>) -> Result<(), String> {
        let is_unix = matches!(self.hosts[0], Endpoint::Unix(_));
        // If a password has an unescaped `?` or `&`, the rest of the password looks like an option. Messages must not
        // quote such an option.
        let mut may_be_secret =
            correction.is_none() || query.split('&').any(|option| option.split('=').next().unwrap_or("").contains('@'));
        let mut first_fault = None;
        let mut values = HashMap::new();
        for written in query.split('&').filter(|written| !written.is_empty()) {
            let url = parse_redis_url(&format!("redis://host?{written}")).ok_or(INVALID)?;
            let (name, value) = url.query_pairs().next().ok_or(INVALID)?;
            let key = name.to_ascii_lowercase().replace(['_', '-'], "");
            let is_password = key.contains("pass");
            let ends_login = value.contains('@') && !is_password && !key.contains("user");
            let is_secret = may_be_secret || ends_login;
            may_be_secret |= is_password;
            let has_effect = self
                .set_option(&name, &key, &value, is_single)
                .map_err(|wanted| format!("invalid address: the option {name:?} takes {wanted}"))?;
            correction.take_if(|_| ends_login || (is_secret && !has_effect));
            if has_effect {
                let earlier = values.insert(key.clone(), value.to_string());
                if earlier.is_some_and(|earlier| earlier != *value) && !["addr", "node"].contains(&&*key) {
                    return Err(format!("invalid address: the option {name:?} has two values: remove one of them"));
                }
                correction.iter_mut().for_each(|correction| correction.keep(written, is_password));
                continue;
            }
            let Some(correction) = &mut correction else {
                return Err(match first_fault {
                    Some(fault) => format!("invalid address: {fault}: correct or remove it"),
                    None if is_secret => "invalid address: an option that may be a part of the password would have no \
                                          effect: remove it, or percent-encode the password"
                        .into(),
                    None => format!("invalid address: the option {name:?} would have no effect: correct or remove it"),
                });
            };
            let fault = match &*key {
                _ if self.tls.is_none() && !is_unix && is_tls_option(&key) => {
                    correction.use_tls();
                    if !["ssl", "tls"].contains(&&*key) && set_tls_option(&mut verified_tls(), &key, &value) == Ok(true)
                    {
                        correction.keep(written, is_password);
                    }
                    "does not turn TLS on"
                }
                "db" | "database" => {
                    correction.use_database(value.parse().map_err(|_| INVALID)?, is_unix);
                    "does not choose the database of this form of address"
                }
                _ if key.contains("prefix") => {
                    correction.use_prefix(written);
                    "is not key-prefix"
                }
                _ => "is unknown, or would have no effect",
            };
            first_fault.get_or_insert(format!("the option {name:?} {fault}"));
        }
        if let Some(fault) = first_fault {
            let advice = correction.map_or("correct or remove it".into(), |correction| correction.advice());
            return Err(format!("invalid address: {fault}: {advice}"));
        }
        match self.tls.as_ref().and_then(|tls| tls.identity.as_ref()) {
            Some((certificate, _)) if certificate.as_os_str().is_empty() => {
                Err("invalid address: it has a client's key without a certificate: add ssl_certfile".into())
            }
            _ => Ok(()),
        }
    }

    /// Applies one option of the address, and returns false if it would have no effect. `key` is the
    /// option's `name` in lower case and without separators. If the value is invalid, the error describes the valid
    /// values.
    fn set_option(&mut self, name: &str, key: &str, value: &str, is_single: bool) -> Result<bool, &'static str> {
        let is_unix = matches!(self.hosts[0], Endpoint::Unix(_));
        match (key, &mut self.service) {
            _ if name == "key-prefix" && (value.is_empty() || value.contains(['{', '}'])) => {
                return Err("a text without braces, such as shop:");
            }
            _ if name == "key-prefix" => self.prefix = Some(value.into()),
            _ if is_unix && ["db", "user", "pass"].contains(&name) => {}
            // Other Redis clients take a pool size of 0 or below for "no limit", so this parser does the same.
            ("poolsize" | "maxconnections", _) => {
                let size: i64 = value.parse().map_err(|_| "a number")?;
                self.pool_size = usize::try_from(size).ok().filter(|size| *size > 0);
            }
            ("replicaappendfsync", _) if value == "always" => self.replicas_sync = true,
            ("replicaappendfsync", _) => return Err("only always"),
            ("db" | "database", _) if !is_single => self.database = value.parse().map_err(|_| "a number")?,
            // A database that was created with such an address has its rows under the number in the path. Following the
            // option would open another, empty database.
            ("db" | "database", _) => return Ok(value.parse::<i64>().map_err(|_| "a number")? == self.database),
            ("username" | "user", _) => self.login.user = Some(value.into()),
            ("password" | "pass", _) => self.login.password = Some(value.into()),
            ("ssl" | "tls", _) if self.tls.is_none() => return Ok(flag(value) == Ok(false)),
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

fn verified_tls() -> Tls {
    Tls { verify: Verify::Host, roots: None, revocations: None, identity: None }
}

/// Whether an option shows that the operator expects TLS.
fn is_tls_option(key: &str) -> bool {
    key.contains("ssl") || key.contains("tls") || set_tls_option(&mut verified_tls(), key, "") != Ok(false)
}

fn flag(value: &str) -> Result<bool, &'static str> {
    match &*value.to_ascii_lowercase() {
        "true" | "yes" | "1" | "" => Ok(true),
        "false" | "no" | "0" => Ok(false),
        _ => Err("true or false"),
    }
}

fn set_tls_option(tls: &mut Tls, key: &str, value: &str) -> Result<bool, &'static str> {
    let word = value.to_ascii_lowercase();
    match key.strip_prefix("ssl").or(key.strip_prefix("tls")).unwrap_or(key) {
        "" if flag(value)? => {}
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
        "checkhostname" if !flag(value)? && matches!(tls.verify, Verify::Host) => tls.verify = Verify::Authority,
        "insecure" | "skipverify" | "insecureskipverify" if !word.is_empty() && flag(value)? => {
            tls.verify = Verify::Nothing
        }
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

    #[test]
    fn addresses_of_providers_and_frameworks_are_understood() {
        for (address, expected) in [
            ("valkey://a?key-prefix=shop:", ":@a:6379/0 shop:"),
            ("redis+unix:///run/r?db=2&user=u&pass=p", "u:p@/run/r/2"),
            ("redis://a/1?db=1&ssl=false&username=u&password=p", "u:p@a:6379/1"),
            ("redis://p@a/1?username=u", "u:p@a:6379/1"),
            ("redis://u:p%40,@a:1,[::1],b:3?addr=c:4", "u:p@,@a:1,::1:6379,b:3,c:4/0"),
            ("redis://p%3A@a/1", "default:p:@a:6379/1"),
            ("redis+sentinel://p@a,b/m", "default:p@a:26379,b:26379/0 m :"),
            ("redis://u:@a", "u:@a:6379/0"),
            ("redis://u@a,b?password=p", "u:p@a:6379,b:6379/0"),
            ("redis://a,b", ":@a:6379,b:6379/0"),
            ("rediss://default:p@a:6380?ssl_cert_reqs=CERT_REQUIRED", "default:p@a:6380/0 Host"),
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
    fn option_without_effect_is_refused_with_the_address_to_use() {
        for (address, to_use) in [
            ("redis://u:hunter2@a:1/2?db=3", &["redis://u:PASSWORD@a:1/3", "redis://u:PASSWORD@a:1/2"][..]),
            ("redis://hunter2@a?ssl=true", &["rediss://PASSWORD@a"]),
            ("valkey://a?ssl_ca_certs=c&timeout=1&pass=hunter2", &["rediss://a?ssl_ca_certs=c&pass=PASSWORD"]),
            ("redis://a?key_prefix=x:&pool_size=3", &["redis://a?key-prefix=x:&pool_size=3", "redis://a?pool_size=3"]),
            ("redis+unix:///r@1?database=2", &["redis+unix:///r@1?db=2", "redis+unix:///r@1"]),
            ("rediss://:hunter2@a?protocol=3#insecure", &["rediss://:PASSWORD@a#insecure"]),
            (
                "sentinel://:hunter2@a;sentinel://:hunter2@b?master_name=m&tls",
                &["rediss+sentinel://:PASSWORD@a;rediss+sentinel://:PASSWORD@b?master_name=m"],
            ),
        ] {
            let error = Address::parse(address).err().expect(address);
            let shown = error.split(' ').filter(|word| word.contains("://")).map(|word| word.trim_end_matches('.'));
            assert_eq!(Vec::from_iter(shown), to_use, "{error}");
            to_use.iter().for_each(|address| drop(summary(address)));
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
            ("redis://a?pool_size=many", "takes a number"),
            ("redis://a?key-prefix=x:&key-prefix=y:", "has two values"),
            ("redis://a?password=hunter2&password=other", "has two values"),
            ("redis://a#insecure", "only with TLS"),
            ("redis+unix://u:hunter2@localhost/r", "user=USER"),
            ("redis://u:1?hunter2=x#y@a", "a part of the password"),
            ("redis://a?ssl&password=a&hunter2", "does not turn TLS on"),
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
