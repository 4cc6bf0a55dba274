//! The part of the feed that a consumer asks for.

use crate::bytes::{Reader, put_blob, put_text, put_varint};
use crate::error::DecodeError;

/// The most selectors in a filter.
pub const SELECTORS_MAX: usize = 256;

const ACCEPTS_DROPS: u8 = 1;
const SKIPS_COPY: u8 = 2;
const ACCEPTS_PIECES: u8 = 4;

/// The part of the feed that a consumer asks for. The default selects every change and message.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Filter<'a> {
    /// Whether the consumer handles commits that empty or drop a table. If not, such a commit is a failure.
    pub accepts_drops: bool,
    /// Whether a new consumer that asks for work starts without a first copy.
    pub skips_copy: bool,
    /// Whether the consumer handles a commit that comes in pieces. If not, a commit that is too much for it is a failure.
    pub accepts_pieces: bool,
    /// At most [`SELECTORS_MAX`]. An empty list selects everything.
    pub selectors: Vec<Selector<'a>>,
}

/// Some of the changes or messages in the feed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Selector<'a> {
    /// The changes of this table's keys that start with these bytes.
    Prefix(&'a str, &'a [u8]),
    /// The changes of this table's keys that start with the elements of this packed tuple.
    Tuple(&'a str, &'a [u8]),
    /// The messages of this topic.
    Topic(&'a str),
}

impl Selector<'_> {
    /// The table whose changes are selected, or `None` for a topic.
    pub fn table(&self) -> Option<&str> {
        match *self {
            Selector::Prefix(table, _) | Selector::Tuple(table, _) => Some(table),
            Selector::Topic(_) => None,
        }
    }

    fn selects_key(&self, key: &[u8]) -> bool {
        match *self {
            Selector::Prefix(_, prefix) => key.starts_with(prefix),
            // In a tuple, 00 FF is a zero byte within a text. The prefix then ends in the middle of the key's element.
            Selector::Tuple(_, prefix) => key.strip_prefix(prefix).is_some_and(|rest| rest.first() != Some(&0xff)),
            Selector::Topic(_) => false,
        }
    }
}

impl<'a> Filter<'a> {
    /// Whether the consumer gets the changes of any key of this table.
    pub fn selects_table(&self, table: &str) -> bool {
        self.selectors.is_empty() || self.selectors.iter().any(|selector| selector.table() == Some(table))
    }

    /// Whether the consumer gets the changes of this key.
    pub fn selects_key(&self, table: &str, key: &[u8]) -> bool {
        self.selectors.is_empty()
            || self.selectors.iter().any(|selector| selector.table() == Some(table) && selector.selects_key(key))
    }

    /// Whether the consumer gets the messages of any topic.
    pub fn selects_messages(&self) -> bool {
        self.selectors.is_empty() || self.selectors.iter().any(|selector| selector.table().is_none())
    }

    /// Whether the consumer gets the messages of this topic.
    pub fn selects_topic(&self, topic: &str) -> bool {
        self.selectors.is_empty() || self.selectors.contains(&Selector::Topic(topic))
    }

    pub(super) fn take(reader: &mut Reader<'a>) -> Result<Filter<'a>, DecodeError> {
        let flags = reader.u8()?;
        if flags & !(ACCEPTS_DROPS | SKIPS_COPY | ACCEPTS_PIECES) != 0 {
            return Err(DecodeError::UnknownFlags { what: "filter", flags: flags.into() });
        }
        let count = reader.varint()?;
        if count > SELECTORS_MAX as u64 {
            return Err(DecodeError::TooMany { what: "selectors", max: SELECTORS_MAX as u64 });
        }
        let mut selectors = Vec::new();
        for _ in 0..count {
            selectors.push(match reader.u8()? {
                0 => Selector::Prefix(reader.text("table")?, reader.blob()?),
                1 => Selector::Tuple(reader.text("table")?, reader.blob()?),
                2 => Selector::Topic(reader.text("topic")?),
                code => return Err(DecodeError::UnknownNumber { what: "selector", code: code.into() }),
            });
        }
        Ok(Filter {
            accepts_drops: flags & ACCEPTS_DROPS != 0,
            skips_copy: flags & SKIPS_COPY != 0,
            accepts_pieces: flags & ACCEPTS_PIECES != 0,
            selectors,
        })
    }

    /// Appends the filter to a body.
    pub fn put(&self, body: &mut Vec<u8>) {
        body.push(
            u8::from(self.accepts_drops) * ACCEPTS_DROPS
                + u8::from(self.skips_copy) * SKIPS_COPY
                + u8::from(self.accepts_pieces) * ACCEPTS_PIECES,
        );
        put_varint(body, self.selectors.len() as u64);
        for selector in &self.selectors {
            let (code, name, prefix) = match *selector {
                Selector::Prefix(table, prefix) => (0, table, Some(prefix)),
                Selector::Tuple(table, prefix) => (1, table, Some(prefix)),
                Selector::Topic(topic) => (2, topic, None),
            };
            body.push(code);
            put_text(body, name);
            if let Some(prefix) = prefix {
                put_blob(body, prefix);
            }
        }
    }
}
