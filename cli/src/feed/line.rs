//! The JSON lines of `seriatim feed follow`.

use std::fmt;

use serde::Serialize;
use serde::ser::{SerializeMap, Serializer};
use seriatim_kv::{ChangeKind, Committed, FeedPosition};

#[derive(Serialize)]
#[serde(tag = "type", rename_all = "snake_case")]
pub enum Line<'a> {
    /// Every transaction up to the position has been printed.
    Progress { position: String },
    Transaction {
        position: String,
        commit: u64,
        tx: u64,
        time_ms: u64,
        label: Option<&'a str>,
        changes: Vec<Change<'a>>,
        messages: Vec<Message<'a>>,
    },
}

#[derive(Serialize)]
pub struct Change<'a> {
    table: &'a str,
    op: &'static str,
    #[serde(flatten)]
    key: Bytes<'a>,
    #[serde(flatten)]
    value: Option<Bytes<'a>>,
    #[serde(flatten)]
    amount: Option<Amount>,
}

/// The string is for readers that round large numbers.
#[derive(Serialize)]
struct Amount {
    amount: i64,
    amount_str: String,
}

#[derive(Serialize)]
pub struct Message<'a> {
    topic: &'a str,
    #[serde(flatten)]
    payload: Bytes<'a>,
}

/// A field with text under its name, or with hexadecimal digits under `NAME_hex`.
struct Bytes<'a> {
    name: &'static str,
    bytes: &'a [u8],
    always_hex: bool,
}

impl<'a> Line<'a> {
    pub fn progress(position: FeedPosition) -> Line<'a> {
        Line::Progress { position: position.to_string() }
    }

    pub fn transaction(committed: &'a Committed, always_hex: bool) -> Line<'a> {
        let field = |name, bytes: &'a [u8]| Bytes { name, bytes, always_hex };
        let changes = committed.changes.iter().map(|change| {
            let (op, value, amount) = match &change.kind {
                ChangeKind::Put(value) => ("put", Some(field("value", value)), None),
                ChangeKind::Delete => ("delete", None, None),
                ChangeKind::Add(amount) => {
                    ("add", None, Some(Amount { amount: *amount, amount_str: amount.to_string() }))
                }
            };
            Change { table: &change.table, op, key: field("key", &change.key), value, amount }
        });
        let messages = committed.messages.iter();
        Line::Transaction {
            position: committed.position.to_string(),
            commit: committed.position.csn.0,
            tx: committed.tx.0,
            time_ms: committed.at_ms,
            label: committed.label.as_deref(),
            changes: changes.collect(),
            messages: messages.map(|it| Message { topic: &it.topic, payload: field("payload", &it.payload) }).collect(),
        }
    }
}

impl Serialize for Bytes<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(1))?;
        // Shells and PostgreSQL cannot keep a NUL in a string.
        match str::from_utf8(self.bytes).ok().filter(|text| !self.always_hex && !text.contains('\0')) {
            Some(text) => map.serialize_entry(self.name, text)?,
            None => {
                let hex = fmt::from_fn(|f| self.bytes.iter().try_for_each(|byte| write!(f, "{byte:02x}")));
                map.serialize_entry(&format!("{}_hex", self.name), &hex.to_string())?;
            }
        }
        map.end()
    }
}
