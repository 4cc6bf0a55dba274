//! The JSON lines of `seriatim feed follow`.

use serde::Serialize;
use seriatim_kv::{ChangeKind, Committed, FeedPosition};
use seriatim_values::bytes::Bytes;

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
        #[serde(skip_serializing_if = "Option::is_none")]
        token_name: Option<&'a str>,
        changes: Vec<Change<'a>>,
        messages: Vec<Message<'a>>,
    },
}

#[derive(Serialize)]
pub struct Change<'a> {
    table: &'a str,
    op: &'static str,
    #[serde(flatten)]
    key: Option<Bytes<'a>>,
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
            Change { table: &change.table, op, key: Some(field("key", &change.key)), value, amount }
        });
        // As a change with a new `op`, the end of a table's rows cannot go unnoticed by a script that keeps a copy.
        let cleared = committed.cleared.iter().map(|cleared| {
            let op = if cleared.is_dropped { "drop" } else { "empty" };
            Change { table: &cleared.table, op, key: None, value: None, amount: None }
        });
        let messages = committed.messages.iter();
        Line::Transaction {
            position: committed.position.to_string(),
            commit: committed.position.csn.0,
            tx: committed.tx.0,
            time_ms: committed.at_ms,
            label: committed.label.as_deref(),
            token_name: committed.token_name.as_deref(),
            changes: changes.chain(cleared).collect(),
            messages: messages.map(|it| Message { topic: &it.topic, payload: field("payload", &it.payload) }).collect(),
        }
    }
}
