//! Splits a PostgreSQL address into its options. The address is a URL, or has libpq's `key=value` form.
//!
//! If a password is badly escaped, pieces of it can end up in any part of the address. So error messages never quote a
//! single value, nor an option's name that may be the rest of a password, and show an address only if it is well formed.

use percent_encoding::percent_decode_str;

use crate::unquoted;

/// One option as the address gives it, with its escapes decoded.
pub(super) struct Given {
    pub name: String,
    pub value: Vec<u8>,
    /// Whether an error message may show the option's name. False if the name may be a part of a badly escaped
    /// password.
    pub is_quotable: bool,
    /// `NAME=VALUE` as the address has it, but without a password. `None` if a URL gives the option by its position.
    shown: Option<String>,
}

impl Given {
    /// Whether the address names the option. Such an option may replace one that a URL gives by its position.
    pub fn is_named(&self) -> bool {
        self.shown.is_some()
    }
}

/// An address that is split into hosts and options, but not yet interpreted.
#[derive(Default)]
pub(super) struct Parts {
    /// The hosts that a URL lists before its path.
    pub authority: Vec<HostAndPort>,
    pub options: Vec<Given>,
    pub is_url: bool,
    pub is_jdbc: bool,
    /// A URL up to its options, without the password.
    shown_start: String,
}

/// One of the hosts before the path of a URL.
pub(super) struct HostAndPort {
    pub host: Vec<u8>,
    /// The text after the colon, which is not yet parsed as a number. It is empty if the host has no port.
    pub port: String,
}

/// If the text starts with a PostgreSQL scheme, returns the text after the scheme's colon, and whether the scheme has
/// JDBC's prefix `jdbc:`. The scheme may also name a driver, as SQLAlchemy's `postgresql+psycopg2:` does.
fn after_scheme(text: &str) -> Option<(&str, bool)> {
    let (text, is_jdbc) = text.strip_prefix("jdbc:").map_or((text, false), |rest| (rest, true));
    let (scheme, rest) = text.split_once(':')?;
    let (kind, driver) = scheme.split_once('+').unwrap_or((scheme, ""));
    let is_known = ["postgres", "postgresql"].iter().any(|known| kind.eq_ignore_ascii_case(known));
    (is_known && driver.chars().all(is_in_name)).then_some((rest, is_jdbc))
}

fn is_in_name(c: char) -> bool {
    c.is_ascii_alphanumeric() || "_-.".contains(c)
}

/// Whether the text looks like a PostgreSQL address: a URL with a PostgreSQL scheme, or a text that starts with `key=`.
/// The address need not be valid.
#[doc(hidden)]
pub fn is_address(text: &str) -> bool {
    let text = unquoted(text);
    let is_name = |name: &str| !name.is_empty() && name.chars().all(is_in_name);
    after_scheme(text).is_some() || text.split_once('=').is_some_and(|(name, _)| is_name(name.trim_end()))
}

/// Splits an address into its hosts and options.
///
/// `is_option` tells whether a name is that of an option which an address may have. It is needed because an unescaped
/// password may contain a `?`, and an option's value may contain an `@`: see [`Parts::add_login`].
pub(super) fn split(text: &str, is_option: fn(&str) -> bool) -> Result<Parts, &'static str> {
    let text = unquoted(text);
    let mut parts = Parts::default();
    let Some((rest, is_jdbc)) = after_scheme(text) else {
        parts.add_pairs(text)?;
        return Ok(parts);
    };
    parts.is_url = true;
    parts.is_jdbc = is_jdbc;
    parts.shown_start = format!("{}//", &text[..text.len() - rest.len()]);
    let rest = match rest.strip_prefix("//") {
        Some(rest) => parts.add_login(rest, is_option),
        None if is_jdbc => &format!("localhost/{}", rest.trim_start_matches('/')),
        None => return Err("the scheme must be followed by //"),
    };
    let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
    parts.shown_start += place;
    let (hosts, database) = place.split_once('/').unwrap_or((place, ""));
    for host in hosts.split(',').filter(|_| !hosts.is_empty()) {
        let (host, port) = match host.strip_prefix('[').map(|rest| rest.split_once(']')) {
            None => host.split_once(':').unwrap_or((host, "")),
            Some(Some((ip, port))) => (ip, port.strip_prefix(':').unwrap_or(port)),
            Some(None) => return Err("an IPv6 address must be in brackets"),
        };
        let port = percent_decode_str(port).decode_utf8_lossy().into();
        parts.authority.push(HostAndPort { host: decode(host), port });
    }
    parts.add("dbname", decode(database));
    let mut is_quotable = !query.contains('@');
    for written in query.split('&').filter(|pair| !pair.is_empty()) {
        // JDBC encodes options like an HTML form, where `+` stands for a space. Its drivers also take `ssl` without a
        // value for `ssl=true`.
        let pair = if is_jdbc { written.replace('+', " ") } else { written.into() };
        let flag = (is_jdbc && matches!(&*pair, "ssl" | "ssl=")).then_some(("ssl", "true"));
        let (name, value) = flag.or(pair.split_once('=')).ok_or("each option must have the form NAME=VALUE")?;
        let name = percent_decode_str(name).decode_utf8_lossy();
        parts.add_written(&name, decode(value), written, is_quotable);
        is_quotable = !is_password(&name) && !query.contains('@');
    }
    Ok(parts)
}

fn decode(text: &str) -> Vec<u8> {
    percent_decode_str(text).collect()
}

fn is_password(name: &str) -> bool {
    name.to_ascii_lowercase().ends_with("password")
}

impl Parts {
    /// Adds an option that a URL gives by its position, such as the user. The name does not come from the address, so
    /// an error message may show it.
    fn add(&mut self, name: &'static str, value: Vec<u8>) {
        self.options.push(Given { name: name.into(), value, is_quotable: true, shown: None });
    }

    /// Adds an option whose name is written in the address. An error message may show the name only if `is_quotable` is
    /// true, and the name looks like that of an option.
    fn add_written(&mut self, name: &str, value: Vec<u8>, written: &str, is_quotable: bool) {
        let is_quotable = is_quotable && name.len() <= 64 && name.chars().all(is_in_name);
        let shown = Some(if is_password(name) { format!("{name}=PASSWORD") } else { written.into() });
        self.options.push(Given { name: name.into(), value, is_quotable, shown });
    }

    /// The address without its password. `None` if it has signs of a password that has spilled into other parts.
    pub fn shown(&self) -> Option<String> {
        let options = Vec::from_iter(self.options.iter().filter_map(|given| given.shown.as_deref()));
        let after_login = self.shown_start.split_once(":PASSWORD@").map_or("", |(_, rest)| rest);
        let has_spilled = after_login.contains('@') || options.iter().any(|option| option.contains([';', '@']));
        (!has_spilled).then(|| match (self.is_url, options.is_empty()) {
            (true, true) => self.shown_start.clone(),
            (true, false) => format!("{}?{}", self.shown_start, options.join("&")),
            (false, _) => options.join(" "),
        })
    }

    /// Takes `USER:PASSWORD@` from the start of `text`, if it is there, and returns the rest.
    ///
    /// The login ends at the last `@` before the hosts, because Azure's user names contain an `@`, and so may a
    /// password that was not escaped. If the first `@` comes after a `?` and a name that `is_option` accepts, it
    /// belongs to an option's value, and the URL has no login.
    fn add_login<'a>(&mut self, text: &'a str, is_option: fn(&str) -> bool) -> &'a str {
        let Some((before, after)) = text.split_once('@') else { return text };
        let mut pairs = before.split_once('?').into_iter().flat_map(|(_, query)| query.split('&'));
        if pairs.any(|pair| pair.split_once('=').is_some_and(|(name, _)| is_option(name))) {
            return text;
        }
        let hosts = after.split(['/', '?']).next().filter(|_| !decode(after).starts_with(b"/"));
        let end = before.len() + hosts.and_then(|hosts| hosts.rfind('@')).map_or(0, |at| at + 1);
        let login = &text[..end];
        let (user, password) = match login.split_once(':') {
            Some((user, password)) => (user, Some(password)),
            None => (login, None),
        };
        self.shown_start += &format!("{user}{}@", password.map_or("", |_| ":PASSWORD"));
        self.add("user", decode(user));
        if let Some(password) = password {
            self.add("password", decode(password));
        }
        &text[end + 1..]
    }

    /// Parses libpq's form `key=value key='quoted value'`, in which a backslash escapes the next character.
    fn add_pairs(&mut self, mut text: &str) -> Result<(), &'static str> {
        let mut is_quotable = true;
        while !text.is_empty() {
            let pair = text.split_once('=').map(|(name, rest)| (name.trim_end(), rest.trim_start()));
            let (name, rest) = pair.filter(|(name, _)| name.chars().all(is_in_name)).ok_or(
                "it must have the form postgres://USER:PASSWORD@HOST:PORT/DATABASE, \
                 or host=HOST user=USER password='PASSWORD'",
            )?;
            let is_quoted = rest.starts_with('\'');
            let mut chars = rest[is_quoted.into()..].chars();
            let mut value = String::new();
            loop {
                match chars.next() {
                    None if is_quoted => return Err("a quote must be closed"),
                    None => break,
                    Some('\\') => value.extend(chars.next()),
                    Some('\'') if is_quoted => break,
                    Some(c) if !is_quoted && c.is_whitespace() => break,
                    Some(c) => value.push(c),
                }
            }
            let written = text[..text.len() - chars.as_str().len()].trim_end();
            self.add_written(name, value.into(), written, is_quotable);
            text = chars.as_str().trim_start();
            // After a password without quotes, the next name may be the rest of a password that contains a space.
            is_quotable = is_quoted || !is_password(name);
        }
        Ok(())
    }
}

/// Splits a search path into the names of its schemas. Names without double quotes are turned into lower case, as the
/// server does.
pub(super) fn schemas(path: &str) -> Vec<String> {
    let mut is_quoted = false;
    let names = path.split(|c| {
        is_quoted ^= c == '"';
        c == ',' && !is_quoted
    });
    let name = |name: &str| match name.strip_prefix('"').and_then(|name| name.strip_suffix('"')) {
        Some(name) => name.replace("\"\"", "\""),
        None => name.to_ascii_lowercase(),
    };
    names.map(str::trim).map(name).filter(|name| !name.is_empty()).collect()
}
