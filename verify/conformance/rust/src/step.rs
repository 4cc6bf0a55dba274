//! A step of the driver, and the text forms of its numbers and keys.

use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use seriatim_core::{BeginOptions, Isolation, Kind, Status, WritePointer, tuple};

use crate::tuples::{self, from_hex, hex_digits};

/// The fields of all operations. An absent one is empty.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Step {
    /// The number of a step, or the ID of the job that an operation is about.
    pub id: Value,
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
    pub trust_network: bool,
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
    /// The parts of a batch by their stores, or the operations of a read.
    pub parts: Value,

    pub versions: Vec<Pointer>,
    pub pointer: Pointer,
    pub bound: Pointer,
    pub count: u64,
    pub store: String,
    /// Names, or the path of a stores file.
    pub stores: Value,

    pub serializable: Option<bool>,
    pub attempts: Option<u32>,
    pub table: String,
    pub keys: Vec<Key>,
    pub value: Key,
    pub times: Option<usize>,
    pub amount: String,
    pub at_least: Option<String>,
    pub at_most: Option<String>,
    pub topic: String,
    pub payload: Key,
    /// A key or a tuple, for which the client has different calls.
    pub prefix: Option<Value>,
    pub start: Option<Key>,
    pub end: Option<Key>,
    pub limit: Option<usize>,

    pub holder: Option<String>,
    pub after: Option<String>,
    pub position: String,
    pub wait_ms: u64,

    /// A list to pack, or whether the keys of a result are tuples.
    pub tuples: Value,
    pub packed: Vec<String>,
    pub trace: bool,
    pub idempotency_key: Option<Key>,
    pub fingerprint: Option<Key>,
    pub deadline_ms: Option<u64>,
    pub done: bool,
    pub r#do: Option<Box<Step>>,
    pub reverse: bool,
    pub cursor: Option<String>,
    pub time_to_live_ms: Option<f64>,
    pub counters: bool,
    pub call: String,
    pub independent: bool,
    pub seen: Option<Key>,

    pub name: String,
    pub tables: Option<Vec<Step>>,
    pub topics: Option<Vec<String>>,
    pub drops: bool,
    pub copy: Option<bool>,
    pub pieces: bool,
    pub idle_ms: Option<u64>,
    pub batch: Option<u32>,
    pub rebuilds: Option<Vec<String>>,

    pub delay_ms: u64,
    pub lease_ms: Option<u64>,
    pub concurrency: Option<usize>,
    pub time_limit_ms: Option<u64>,
    pub retry_pause_ms: Option<u64>,
    pub saves: Option<bool>,
}

impl Step {
    pub fn number(&self) -> u64 {
        self.id.as_u64().unwrap_or_default()
    }

    pub fn job_id(&self) -> &str {
        self.id.as_str().unwrap_or_default()
    }

    pub fn delay(&self) -> Duration {
        Duration::from_millis(self.delay_ms)
    }

    pub fn timeout(&self) -> Option<Duration> {
        self.timeout_ms.map(Duration::from_millis)
    }

    pub fn isolation(&self) -> Option<Isolation> {
        self.serializable.map(|is_asked| if is_asked { Isolation::Serializable } else { Isolation::Snapshot })
    }

    pub fn repeated_value(&self) -> Vec<u8> {
        self.value.0.repeat(self.times.unwrap_or(1))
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
#[serde(try_from = "Value")]
pub struct Key(pub Vec<u8>);

impl AsRef<[u8]> for Key {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl TryFrom<Value> for Key {
    type Error = String;

    fn try_from(given: Value) -> Result<Key, String> {
        let Value::String(text) = given else { return Ok(Key(tuple::pack(tuples::from_json(&given)?))) };
        let Some(digits) = text.strip_prefix("hex:") else { return Ok(Key(text.into())) };
        from_hex(digits).map(Key)
    }
}

/// A key as the driver writes it. The client has only its bytes, so printable ones count as text.
pub fn key_text(key: &[u8]) -> String {
    match str::from_utf8(key) {
        Ok(text) if !text.contains(char::is_control) => text.to_owned(),
        _ => hex(key),
    }
}

/// A key, value or payload of a table, in a result.
pub fn bytes_text(bytes: impl AsRef<[u8]>) -> String {
    let text = str::from_utf8(bytes.as_ref()).ok().filter(|text| !text.starts_with("hex:"));
    text.map_or_else(|| hex(bytes.as_ref()), str::to_owned)
}

fn hex(bytes: &[u8]) -> String {
    format!("hex:{}", hex_digits(bytes))
}

/// The field `values`.
pub fn values_fields(values: &[Option<Vec<u8>>]) -> Value {
    json!({"values": Value::from_iter(values.iter().map(|value| value.as_ref().map(bytes_text)))})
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
