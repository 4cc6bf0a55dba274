//! A step of the driver, and the text forms of its numbers and keys.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use seriatim_core::{BeginOptions, Kind, Status, WritePointer};

/// The fields of all operations. An absent one is empty.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Step {
    pub id: u64,
    pub op: String,
    pub client: String,
    pub tx: String,
    pub chain: Option<String>,
    pub timeout_ms: Option<u64>,
    pub stoppable: bool,
    pub keep: bool,
    pub step: u64,

    pub addresses: Vec<String>,
    pub reply_timeout_ms: Option<u64>,
    pub token: Option<String>,
    pub ca_file: Option<String>,
    pub r#async: bool,

    pub label: Option<String>,
    pub lifetime_ms: Option<u64>,
    pub long: bool,
    pub deferred: bool,
    pub detached: bool,
    pub queue: Option<Key>,
    pub participants: Vec<String>,
    pub retries: Option<u32>,

    pub writes: Vec<Key>,
    pub reads: Vec<Key>,
    pub marks: Vec<Key>,
    pub adds: Vec<Key>,
    pub check_adds: Vec<Key>,
    pub key: Key,
    pub parts: BTreeMap<String, String>,

    pub versions: Vec<Pointer>,
    pub pointer: Pointer,
    pub bound: Pointer,
    pub count: u64,
    pub store: String,
    pub stores: Vec<String>,
}

impl Step {
    pub fn timeout(&self) -> Option<Duration> {
        self.timeout_ms.map(Duration::from_millis)
    }

    pub fn begin_options(&self) -> BeginOptions {
        let kind = if self.long { Kind::Long } else { Kind::Short };
        BeginOptions { kind, timeout_ms: self.lifetime_ms, deferred: self.deferred, detached: self.detached }
    }
}

/// A pointer, from a decimal string.
#[derive(Default, Deserialize)]
#[serde(try_from = "String")]
pub struct Pointer(pub WritePointer);

impl TryFrom<String> for Pointer {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Pointer, Self::Error> {
        Ok(Pointer(WritePointer(text.parse()?)))
    }
}

/// The bytes of a key.
#[derive(Clone, Default, Deserialize)]
#[serde(try_from = "String")]
pub struct Key(pub Vec<u8>);

impl TryFrom<String> for Key {
    type Error = String;

    fn try_from(text: String) -> Result<Key, String> {
        let Some(hex) = text.strip_prefix("hex:") else { return Ok(Key(text.into())) };
        let bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok());
        bytes.collect::<Option<_>>().map(Key).ok_or(format!("{text} is not hexadecimal"))
    }
}

/// A key as the driver writes it. The client has only its bytes, so printable ones count as text.
pub fn key_text(key: &[u8]) -> String {
    match str::from_utf8(key) {
        Ok(text) if !text.contains(char::is_control) => text.to_owned(),
        _ => key.iter().fold("hex:".to_owned(), |text, byte| text + &format!("{byte:02x}")),
    }
}

/// The fields `status` and `csn`.
pub fn status_fields(status: Status) -> Value {
    let name = match status {
        Status::Committed(csn) => return json!({"status": "committed", "csn": csn.to_string()}),
        Status::Open => "open",
        Status::Deciding => "deciding",
        Status::Recorded => "recorded",
        Status::Refused => "refused",
        Status::Aborted => "aborted",
        Status::Invalid(_) => "invalid",
        Status::Forgotten => "forgotten",
    };
    json!({"status": name})
}
