//! The rights of a limited token, and their syntax in a tokens file. A table server enforces them.
//!
//! ```text
//! limited reports 5994…cfc5 read=orders,shop.* write=reports topics=sales emit=mail consumers=reports-*
//! ```
//!
//! Each word names one right, and the names to which that right applies. A `*` at the end makes a name a prefix. Any
//! byte of a name may be written as `%` and two hexadecimal digits. A token has no right that its line does not list,
//! so a line that was cut short grants less.

use std::fmt::{self, Write};
use std::str::FromStr;
use std::sync::Arc;

use seriatim_core::text::needs_escape;

/// What a token's line in the tokens file says about its owner, besides the role.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Grant {
    /// The token's name, which a table server records in each commit.
    pub name: Arc<str>,
    /// All that a limited token may do. `None` if the token may use every table, topic and consumer.
    pub rights: Option<Rights>,
}

impl Grant {
    /// Whether the token has this right for the table, topic or consumer of this name.
    pub fn allows(&self, right: Right, name: &str) -> bool {
        self.rights.as_ref().is_none_or(|rights| rights.allow(right, name))
    }

    /// Whether this grant allows everything that `earlier` allows.
    pub(crate) fn includes(&self, earlier: &Grant) -> bool {
        match (&self.rights, &earlier.rights) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(rights), Some(earlier)) => rights.include(earlier),
        }
    }
}

/// One thing that a limited token may be allowed to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Right {
    /// To read a table, to see it in the list of tables, and to get its changes from the feed.
    Read,
    /// To write to a table. It includes [`Right::Insert`], and also [`Right::Read`], because conflicts and errors tell a
    /// writer about the table.
    Write,
    /// To insert keys that a table lacks. Alone, it allows no change of a value, and no look at one.
    Insert,
    /// To get the messages of a topic from the feed.
    Topics,
    /// To emit messages of a topic.
    Emit,
    /// To follow the feed under a consumer's name, and to acknowledge for that consumer or remove it.
    Consumers,
}

impl Right {
    /// Every right, in the order in which a token's line lists them.
    pub const ALL: &'static [Right] =
        &[Right::Read, Right::Write, Right::Insert, Right::Topics, Right::Emit, Right::Consumers];

    /// Its word in a tokens file, which is also its flag of `seriatim token new`.
    pub fn word(self) -> &'static str {
        match self {
            Right::Read => "read",
            Right::Write => "write",
            Right::Insert => "insert",
            Right::Topics => "topics",
            Right::Emit => "emit",
            Right::Consumers => "consumers",
        }
    }
}

/// A mistake in the rights of a token. It never quotes the input, which might contain a token by mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RightsError {
    /// A word is not a right.
    #[error(
        "a word is no right: write each right as read=, write=, insert=, topics=, emit= or consumers=, and names with commas between them"
    )]
    NoRight,
    /// A limited token has no rights.
    #[error("a limited token needs rights after its SHA-256: add one, such as read=orders")]
    Missing,
    /// A token with another role than `limited` has rights.
    #[error("only a limited token has rights after its SHA-256: replace the first word with `limited`")]
    NotLimited,
    /// A name is empty.
    #[error("a name is empty: remove the comma, or write * for all names")]
    EmptyName,
    /// A `*` is not at the end of a name.
    #[error("only a * at the end of a name makes a prefix: write %2A for a * in a name")]
    InnerStar,
    /// A `%` does not start the encoding of a character.
    #[error("a % starts two hexadecimal digits, which are a byte of UTF-8: write %25 for a % in a name")]
    Encoding,
    /// A name in a file has a character that must be encoded there.
    #[error(
        "a name has a #, a =, a quote, an invisible character or bytes that are not UTF-8: put a space before each \
         right and before a comment, or let `seriatim token new` encode the name"
    )]
    Unencoded,
}

/// One name of a table, a topic or a consumer, or all names with a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamePattern {
    text: String,
    is_prefix: bool,
}

impl NamePattern {
    /// Matches only this name.
    pub fn exactly(name: &str) -> NamePattern {
        NamePattern { text: name.to_owned(), is_prefix: false }
    }

    fn matches(&self, name: &str) -> bool {
        if self.is_prefix { name.starts_with(&self.text) } else { name == self.text }
    }

    /// Whether it matches every name that `other` matches.
    fn includes(&self, other: &NamePattern) -> bool {
        self.matches(&other.text) && (self.is_prefix || !other.is_prefix)
    }
}

/// Whether a character in a name of a tokens file is more likely a mistake than a part of the name. A reader of the file
/// has put the replacement character in place of bytes that are not UTF-8.
fn is_suspect(character: char) -> bool {
    matches!(character, '#' | '=' | '"' | '\'' | char::REPLACEMENT_CHARACTER) || needs_escape(character)
}

impl FromStr for NamePattern {
    type Err = RightsError;

    fn from_str(written: &str) -> Result<NamePattern, RightsError> {
        let prefix = written.strip_suffix('*');
        let encoded = prefix.unwrap_or(written);
        if written.is_empty() {
            return Err(RightsError::EmptyName);
        }
        if encoded.contains('*') {
            return Err(RightsError::InnerStar);
        }
        Ok(NamePattern { text: decode(encoded).ok_or(RightsError::Encoding)?, is_prefix: prefix.is_some() })
    }
}

/// Replaces each `%` and its two digits with that byte. Unlike a decoder of URLs, it refuses any other `%`.
fn decode(encoded: &str) -> Option<String> {
    let mut parts = encoded.split('%');
    let mut bytes = Vec::from(parts.next()?);
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        if !digits.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return None;
        }
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).ok()
}

impl fmt::Display for NamePattern {
    /// Writes the pattern as a tokens file has it.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for character in self.text.chars() {
            if matches!(character, ',' | '*' | '%') || character.is_whitespace() || is_suspect(character) {
                character.encode_utf8(&mut [0; 4]).bytes().try_for_each(|byte| write!(f, "%{byte:02X}"))?;
            } else {
                f.write_char(character)?;
            }
        }
        if self.is_prefix { f.write_char('*') } else { Ok(()) }
    }
}

/// All that a limited token may do. The default allows nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rights {
    /// The names for each right, at the index of the right's discriminant.
    patterns: [Vec<NamePattern>; Right::ALL.len()],
}

impl Rights {
    /// Grants a right for further names.
    pub fn add(&mut self, right: Right, names: impl IntoIterator<Item = NamePattern>) {
        self.patterns[right as usize].extend(names);
    }

    /// Whether they allow nothing.
    pub fn is_empty(&self) -> bool {
        self.patterns.iter().all(Vec::is_empty)
    }

    /// Whether they have this right for any name.
    pub fn allow_any(&self, right: Right) -> bool {
        self.granting(right).next().is_some()
    }

    /// Whether they have this right for the table, topic or consumer of this name.
    pub fn allow(&self, right: Right, name: &str) -> bool {
        self.granting(right).any(|pattern| pattern.matches(name))
    }

    /// The patterns that grant a right, which for reading and inserting are also those for writing.
    fn granting(&self, right: Right) -> impl Iterator<Item = &NamePattern> {
        let is_part_of_writing = matches!(right, Right::Read | Right::Insert);
        let implied: &[NamePattern] = if is_part_of_writing { &self.patterns[Right::Write as usize] } else { &[] };
        self.patterns[right as usize].iter().chain(implied)
    }

    /// Whether they allow everything that `other` allows.
    fn include(&self, other: &Rights) -> bool {
        let has = |right: Right, needed: &NamePattern| self.granting(right).any(|own| own.includes(needed));
        Right::ALL.iter().all(|&right| other.granting(right).all(|needed| has(right, needed)))
    }

    /// Parses the words after the hash on a token's line. A right may occur in several words.
    pub(crate) fn parse(words: &[&str]) -> Result<Rights, RightsError> {
        let mut rights = Rights::default();
        for word in words {
            let (right, names) = word.split_once('=').ok_or(RightsError::NoRight)?;
            let right = *Right::ALL.iter().find(|known| known.word() == right).ok_or(RightsError::NoRight)?;
            if names.contains(is_suspect) {
                return Err(RightsError::Unencoded);
            }
            let names: Result<Vec<NamePattern>, RightsError> = names.split(',').map(str::parse).collect();
            rights.add(right, names?);
        }
        if rights.is_empty() { Err(RightsError::Missing) } else { Ok(rights) }
    }
}

impl fmt::Display for Rights {
    /// Writes the words that follow the hash on a token's line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut words = Vec::new();
        for &right in Right::ALL {
            let names = Vec::from_iter(self.patterns[right as usize].iter().map(NamePattern::to_string));
            if !names.is_empty() {
                words.push(format!("{}={}", right.word(), names.join(",")));
            }
        }
        f.write_str(&words.join(" "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(words: &str) -> Result<Rights, RightsError> {
        Rights::parse(&Vec::from_iter(words.split_whitespace()))
    }

    #[test]
    fn right_applies_to_its_names_and_prefixes_only() {
        let rights = parse("read=orders,shop.* write=carts emit=mail read=a%2A").unwrap();
        let allowed = |right| {
            let names = ["orders", "orders2", "order", "shop.", "shop.a", "shop", "carts", "mail", "a*", "ab", ""];
            Vec::from_iter(names.into_iter().filter(|name| rights.allow(right, name)))
        };
        assert_eq!(allowed(Right::Read), ["orders", "shop.", "shop.a", "carts", "a*"]);
        assert_eq!(allowed(Right::Write), ["carts"]);
        assert_eq!(allowed(Right::Emit), ["mail"]);
        assert!(allowed(Right::Topics).is_empty() && allowed(Right::Consumers).is_empty());
    }

    #[test]
    fn any_name_survives_the_way_through_a_line() {
        for name in ["a b", "a,b", "*", "100%", "#1", "a=b", "\"q'", "\n", "größe", "\u{a0}\u{feff}\u{fffd}", "表"] {
            let mut rights = Rights::default();
            rights.add(Right::Write, [NamePattern::exactly(name)]);
            assert_eq!(parse(&rights.to_string()).as_ref(), Ok(&rights), "{rights}");
            assert!(rights.allow(Right::Write, name) && !rights.allow(Right::Write, &format!("{name}x")));
        }
    }

    #[test]
    fn mistake_is_an_error() {
        let mistakes = [
            ("", RightsError::Missing),
            ("read", RightsError::NoRight),
            ("Read=a", RightsError::NoRight),
            ("read=shop. *", RightsError::NoRight),
            ("read=", RightsError::EmptyName),
            ("read=a, b", RightsError::EmptyName),
            ("read=*.log", RightsError::InnerStar),
            ("read=**", RightsError::InnerStar),
            ("read=5%", RightsError::Encoding),
            ("read=%+5", RightsError::Encoding),
            ("read=%C3*", RightsError::Encoding),
            ("write=a,read=b", RightsError::Unencoded),
            ("read=\"a\"", RightsError::Unencoded),
            ("read=\u{200b}*", RightsError::Unencoded),
            ("read=\u{fffd}", RightsError::Unencoded),
        ];
        for (words, error) in mistakes {
            assert_eq!(parse(words), Err(error), "{words}");
        }
    }

    #[test]
    fn rights_include_others_only_if_nothing_is_lost() {
        let includes = |new: &str, old: &str| parse(new).unwrap().include(&parse(old).unwrap());
        assert!(includes("read=a,b", "read=a") && includes("read=a*", "read=ab*,a") && includes("write=a", "read=a"));
        assert!(includes("write=a", "insert=a") && !includes("insert=a", "write=a") && !includes("insert=a", "read=a"));
        assert!(!includes("read=a", "read=a*") && !includes("read=*", "write=a") && !includes("emit=a", "topics=a"));
    }
}
