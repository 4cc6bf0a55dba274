//! Takes the options out of a PostgreSQL address, which is a URL or has libpq's `key=value` form.
//!
//! `tokio_postgres` parses both forms, but refuses an address with an option that it does not know, such as `sslrootcert`.

use percent_encoding::percent_decode_str;

use crate::unquoted;

pub(super) const FORMS: &str = "use postgres://USER:PASSWORD@HOST:PORT,HOST:PORT/DATABASE?OPTION=VALUE with a percent-encoded \
                                user and password, or host=HOST user=USER password='PASSWORD' dbname=DATABASE";

/// One option of an address.
pub(super) struct Given<'a> {
    pub name: &'a str,
    /// With its escapes decoded.
    pub value: Vec<u8>,
    /// The text that adds this option to an address of the same form.
    pub written: String,
}

/// Whether the text is meant as a PostgreSQL address: its scheme names PostgreSQL, or it starts with `key=`. The address
/// need not be valid.
#[doc(hidden)]
pub fn is_address(text: &str) -> bool {
    let text = unquoted(text);
    let scheme = text.trim_start_matches("jdbc:").split_once(':').and_then(|(scheme, _)| scheme.split('+').next());
    scheme.is_some_and(|scheme| ["postgres", "postgresql"].contains(&&*scheme.to_ascii_lowercase()))
        || text.split_once('=').is_some_and(|(name, _)| is_name(name.trim_end()))
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-.".contains(c))
}

/// Splits an address into a start without options, and the options. `None` if it has neither form.
pub(super) fn split(text: &str) -> Option<(String, Vec<Given<'_>>)> {
    if !text.starts_with("postgres://") && !text.starts_with("postgresql://") {
        return Some((String::new(), pairs(text)?));
    }
    let (start, query) = text.split_once('?').unwrap_or((text, ""));
    let options = query.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
        let (name, value) = pair.split_once('=').filter(|(name, _)| is_name(name))?;
        // `tokio_postgres` takes everything before the first `@` for the login, even if that `@` is in an option.
        Some(Given { name, value: percent_decode_str(value).collect(), written: pair.replace('@', "%40") + "&" })
    });
    Some((format!("{start}?"), options.collect::<Option<_>>()?))
}

/// Splits libpq's form `key=value key='quoted value'`, in which a backslash escapes the next character.
fn pairs(mut text: &str) -> Option<Vec<Given<'_>>> {
    let mut options = Vec::new();
    while !text.is_empty() {
        let (name, rest) = text.split_once('=').map(|(name, rest)| (name.trim_end(), rest.trim_start()))?;
        let is_quoted = rest.starts_with('\'');
        let (mut chars, mut value) = (rest[is_quoted.into()..].chars(), String::new());
        loop {
            match chars.next() {
                None if is_quoted => return None,
                None => break,
                Some('\\') => value.extend(chars.next()),
                Some('\'') if is_quoted => break,
                Some(c) if !is_quoted && c.is_whitespace() => break,
                Some(c) => value.push(c),
            }
        }
        let written = format!("{name}='{}' ", value.replace('\\', r"\\").replace('\'', r"\'"));
        options.push(Given { name: is_name(name).then_some(name)?, value: value.into(), written });
        text = chars.as_str().trim_start();
    }
    Some(options)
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
