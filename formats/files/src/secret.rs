//! Keeps a secret that was supplied in the wrong place out of messages.

use std::path::Path;

/// Replaces a file name that may be a secret.
const HIDDEN: &str = "(name hidden: it may be the secret itself instead of a path)";
/// How Base64 starts for DER (long form, Ed25519, SEC1 P-256) and for a whole PEM file, as Kubernetes stores it.
const BASE64_STARTS: [&str; 4] = ["MI", "MC4C", "MHcC", "LS0tLS1CRUdJT"];
const QUOTES: [char; 2] = ['\'', '"'];
const EXTENSIONS: [&str; 10] = ["pem", "key", "crt", "cer", "der", "p12", "txt", "secret", "token", "toml"];

/// True if `text` is a key or certificate, as PEM or as bare Base64.
pub fn is_key_material(text: &str) -> bool {
    let text = text.trim_start();
    let is_bare = BASE64_STARTS.iter().any(|start| text.starts_with(start))
        && text.as_bytes().get(..64).is_some_and(|line| line.iter().copied().all(is_base64));
    is_bare || text.contains("-----BEGIN") || text.contains("PRIVATE KEY-----")
}

fn is_base64(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"+/=".contains(&byte)
}

/// The name to print for a file that holds a secret: a placeholder if there is no such file and the name does not look like a path.
pub fn printable(file: &Path) -> &Path {
    let name = file.to_string_lossy();
    let looks_like_path = if name.contains('/') {
        let is_encoded =
            name.bytes().all(|byte| is_base64(byte) || byte.is_ascii_whitespace()) && name.contains(char::is_uppercase);
        !is_encoded || file.parent().is_some_and(|parent| parent != Path::new("/") && parent.is_dir())
    } else {
        // A cluster secret has at least 16 bytes.
        let is_word = name.len() < 16 && name.chars().all(|c| c.is_ascii_lowercase() || "-_.".contains(c));
        is_word || name.rsplit_once('.').is_some_and(|(_, extension)| EXTENSIONS.contains(&extension))
    };
    if file.exists() || (looks_like_path && !is_key_material(&name)) { file } else { Path::new(HIDDEN) }
}

/// The text without the user and password of any URL or address in it.
pub fn without_passwords(text: &str) -> String {
    // A URL in quotes may have spaces.
    let is_url = |part: &str| part.split(' ').next().is_some_and(|word| word.contains("://"));
    let hide = |part: &str| if is_url(part) { without_login(part) } else { part.to_owned() };
    let text = without_quoted_passwords(text);
    let text: String = text.split_inclusive(['\'', '"', '\n']).map(hide).collect();
    let text: String = text.split_inclusive(char::is_whitespace).map(without_login).collect();
    text.split_inclusive(|c: char| c == '&' || c.is_whitespace()).map(without_password_parameter).collect()
}

/// In PostgreSQL's `key=value` form, a password in quotes may have spaces.
fn without_quoted_passwords(text: &str) -> String {
    let mut parts = text.split("password='");
    let start = parts.next().unwrap_or_default().to_owned();
    parts.fold(start, |safe, part| {
        let end = part.match_indices('\'').find(|(at, _)| !part[..*at].ends_with('\\'));
        format!("{safe}password=…{}", end.map_or("", |(at, _)| &part[at + 1..]))
    })
}

fn without_login(word: &str) -> String {
    let start = word.find("://").map_or(usize::from(word.starts_with(QUOTES)), |at| at + "://".len());
    // In an address of Redis, a single word is the password.
    let scheme = word[..start].to_ascii_lowercase();
    let is_redis = ["redis", "valkey", "sentinel"].iter().any(|name| scheme.contains(name));
    match word[start..].rsplit_once('@') {
        Some((login, place)) if login.contains([':', '…']) || is_redis => {
            format!("{}…@{place}", &word[..start])
        }
        _ => word.to_owned(),
    }
}

/// PostgreSQL and Redis also take a password as a parameter.
fn without_password_parameter(word: &str) -> String {
    let lower = word.to_ascii_lowercase();
    let Some(start) = ["password=", "pass="].iter().find_map(|key| Some(lower.find(key)? + key.len())) else {
        return word.to_owned();
    };
    let end = word.trim_end_matches(|c: char| c == '&' || c.is_whitespace() || QUOTES.contains(&c)).len();
    format!("{}…{}", &word[..start], &word[end..])
}

/// A serde error message without the value that it quotes, or `None` if the message is safe to print.
pub fn redact_serde(message: &str) -> Option<String> {
    let (found, expected) = message.rsplit_once(", expected ")?;
    let (what, value) = found.split_once(['"', '`'])?;
    // Numbers and misspelt names are short, and are what the reader has to look for.
    (what.ends_with("string ") || value.len() > 24).then(|| format!("{}, expected {expected}", what.trim_end()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_withheld_in_every_form() {
        for (text, safe) in [
            ("at redis://me:p@ss@db:1, me@db", "at redis://…@db:1, me@db"),
            ("value 'me:secret@db' for", "value '…@db' for"),
            ("value 'redis://:a@b c@db' for 'me@db'", "value 'redis://…@db' for 'me@db'"),
            ("'postgres://db/x?password=secret&user=me'", "'postgres://db/x?password=…&user=me'"),
            ("'redis+unix:///socket?pass=secret' for", "'redis+unix:///socket?pass=…' for"),
            ("redis-sentinel://a?sentinelPassword=secret", "redis-sentinel://a?sentinelPassword=…"),
            ("redis-sentinel://secret@a/0#m PASSWORD=secret", "redis-sentinel://…@a/0#m PASSWORD=…"),
            ("'rediss://secret@a' postgres://me@db", "'rediss://…@a' postgres://me@db"),
            ("host=db password=secret user=me", "host=db password=… user=me"),
            (r"host=db password='a \' b' user=me", "host=db password=… user=me"),
        ] {
            assert_eq!(without_passwords(text), safe);
        }
    }
}
