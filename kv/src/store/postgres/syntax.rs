//! Splits an address into its options: a URL, or libpq's `key=value` form.
//!
//! A badly escaped password can end up in any part, so errors quote no value, and no name that may be the rest of a password.

use percent_encoding::percent_decode_str;

use crate::store::unquoted;

/// An option, decoded.
pub(super) struct Given {
    pub name: String,
    pub value: Vec<u8>,
    /// False if the name may be a part of the password.
    pub is_quotable: bool,
}

#[derive(Default)]
pub(super) struct Parts {
    /// The hosts before the path of a URL, each with its port or an empty text.
    pub authority: Vec<(Vec<u8>, String)>,
    pub options: Vec<Given>,
    pub is_url: bool,
    pub is_jdbc: bool,
}

/// What follows the scheme, and whether that is JDBC's. SQLAlchemy adds its driver to the scheme.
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

/// True if the text is meant for PostgreSQL, whether or not it is valid.
#[doc(hidden)]
pub fn is_address(text: &str) -> bool {
    let text = unquoted(text);
    let is_name = |name: &str| !name.is_empty() && name.chars().all(is_in_name);
    after_scheme(text).is_some() || text.split_once('=').is_some_and(|(name, _)| is_name(name.trim_end()))
}

/// `is_option` tells an `@` in an option from the one after a password, which may have a `?`.
pub(super) fn split(text: &str, is_option: fn(&str) -> bool) -> Result<Parts, &'static str> {
    let (text, mut parts) = (unquoted(text), Parts::default());
    let Some((rest, is_jdbc)) = after_scheme(text) else { return parts.add_pairs(text).map(|()| parts) };
    (parts.is_url, parts.is_jdbc) = (true, is_jdbc);
    let rest = match rest.strip_prefix("//") {
        Some(rest) => parts.add_login(rest, is_option),
        None if is_jdbc => &format!("localhost/{}", rest.trim_start_matches('/')),
        None => return Err("the scheme must be followed by //"),
    };
    let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (hosts, database) = place.split_once('/').unwrap_or((place, ""));
    for host in hosts.split(',').filter(|_| !hosts.is_empty()) {
        let (host, port) = match host.strip_prefix('[').map(|rest| rest.split_once(']')) {
            None => host.split_once(':').unwrap_or((host, "")),
            Some(Some((ip, port))) => (ip, port.strip_prefix(':').unwrap_or(port)),
            Some(None) => return Err("an IPv6 address must be in brackets"),
        };
        parts.authority.push((decode(host), percent_decode_str(port).decode_utf8_lossy().into()));
    }
    parts.add("dbname", decode(database), true);
    let mut is_quotable = !query.contains('@');
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        // JDBC encodes as a form does. Its drivers take a name alone for a flag.
        let pair = if is_jdbc { pair.replace('+', " ") } else { pair.into() };
        let flag = (is_jdbc && matches!(&*pair, "ssl" | "ssl=")).then_some(("ssl", "true"));
        let (name, value) = flag.or(pair.split_once('=')).ok_or("each option must have the form NAME=VALUE")?;
        let name = percent_decode_str(name).decode_utf8_lossy();
        parts.add(&name, decode(value), is_quotable);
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
    fn add(&mut self, name: &str, value: Vec<u8>, is_quotable: bool) {
        let is_quotable = is_quotable && name.len() <= 64 && name.chars().all(is_in_name);
        self.options.push(Given { name: name.into(), value, is_quotable });
    }

    /// Takes `USER:PASSWORD@`, and returns the rest. Azure's user names have an `@`, and so do passwords that were not escaped.
    fn add_login<'a>(&mut self, text: &'a str, is_option: fn(&str) -> bool) -> &'a str {
        let Some((before, after)) = text.split_once('@') else { return text };
        let mut pairs = before.split_once('?').into_iter().flat_map(|(_, query)| query.split('&'));
        if pairs.any(|pair| pair.split_once('=').is_some_and(|(name, _)| is_option(name))) {
            return text;
        }
        let hosts = after.split(['/', '?']).next().filter(|_| !decode(after).starts_with(b"/"));
        let end = before.len() + hosts.and_then(|hosts| hosts.rfind('@')).map_or(0, |at| at + 1);
        let (user, password) = text[..end].split_once(':').map_or((&text[..end], None), |(user, it)| (user, Some(it)));
        self.add("user", decode(user), true);
        if let Some(password) = password {
            self.add("password", decode(password), true);
        }
        &text[end + 1..]
    }

    fn add_pairs(&mut self, mut text: &str) -> Result<(), &'static str> {
        let mut is_quotable = true;
        while !text.is_empty() {
            let pair = text.split_once('=').map(|(name, rest)| (name.trim_end(), rest.trim_start()));
            let (name, rest) = pair.filter(|(name, _)| name.chars().all(is_in_name)).ok_or(
                "it must have the form postgres://USER:PASSWORD@HOST:PORT/DATABASE, or host=HOST user=USER password='PASSWORD'",
            )?;
            let is_quoted = rest.starts_with('\'');
            let (mut chars, mut value) = (rest[is_quoted.into()..].chars(), String::new());
            loop {
                match chars.next() {
                    None if is_quoted => return Err("a quote must be closed"),
                    None => break,
                    Some('\\') => value.extend(chars.next()),
                    Some(c) if if is_quoted { c == '\'' } else { c.is_whitespace() } => break,
                    Some(c) => value.push(c),
                }
            }
            self.add(name, value.into(), is_quotable);
            (text, is_quotable) = (chars.as_str().trim_start(), is_quoted || !is_password(name));
        }
        Ok(())
    }
}

/// The schemas of a search path. Names without quotes are folded, as the server does.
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
