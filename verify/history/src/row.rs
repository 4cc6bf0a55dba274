//! A row of a history: one transaction as its client observed it. `FORMAT.md` specifies every field.

use serde::{Deserialize, Deserializer, Serialize};

use crate::number::{self, Number};

/// One transaction, as one line of JSON.
///
/// Checks that need an omitted field are skipped: without commit numbers, only reads and writes are checked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Row {
    /// Write pointer: the transaction's ID and the version of all its writes. Required if the transaction wrote
    /// anything.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "number::optional")]
    pub tx: Option<u64>,
    /// The client session. Its transactions run sequentially, and their rows appear in that order.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "number::optional")]
    pub session: Option<u64>,
    /// A name to show in reports.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    /// The isolation level. Default: snapshot.
    #[serde(default, skip_serializing_if = "Isolation::is_default")]
    pub isolation: Isolation,
    /// Times of the begin request and its reply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub begin: Option<Interval>,
    /// The snapshot that the transaction read from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<SnapshotPoint>,
    /// The reads. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub reads: Vec<Read>,
    /// The keys written, in order; a key written twice appears twice. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub writes: Vec<String>,
    /// The keys deleted. A deletion follows the transaction's writes to that key. Default: none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deletes: Vec<String>,
    /// The versions that the writes replaced, if the store reports them. Default: not known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overwrites: Vec<Overwrite>,
    /// The outcome, as far as the client knows.
    pub outcome: Outcome,
    /// Commit number; only where the outcome is `committed`.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "number::optional")]
    pub csn: Option<u64>,
    /// Times of the commit or abort request and its reply.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<Interval>,
    /// The counters that were read or changed, with at most one entry for each key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub counters: Vec<CounterUse>,
    /// What keys had to hold at the commit, or the one condition for which the commit was refused.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
    /// The numbers that the commit has given to appended keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub appends: Vec<Append>,
    /// The reads of ranges.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scans: Vec<Scan>,
    /// The deletions of ranges, in order. They precede the transaction's writes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub range_deletes: Vec<RangeDelete>,
    /// The ranges that the commit empties at once, such as all keys of a dropped table. The row then has no other reads
    /// or writes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub clears: Vec<KeyRange>,
    /// The deadlines of the written values that expire.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub expiries: Vec<Expiry>,
    /// The time by which values expire for the transaction, if that is not its write pointer. For a row without a write
    /// pointer it is the earliest possible time, if that is not its read pointer.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "number::optional")]
    pub time: Option<u64>,
    /// The number of the commit to which the transaction has lost a conflict, if the store reports it.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "number::optional")]
    pub lost_to: Option<u64>,
}

/// The isolation level of a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Isolation {
    /// One snapshot, no lost updates; write skew is allowed.
    #[default]
    Snapshot,
    /// Equivalent to a serial order of the serializable transactions.
    Serializable,
}

impl Isolation {
    fn is_default(&self) -> bool {
        *self == Isolation::default()
    }
}

/// The outcome of a transaction. Required in JSON; the default is for rows under construction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// The commit was acknowledged.
    Committed,
    /// The transaction was rolled back.
    Aborted,
    /// It ended without a clean rollback.
    Invalid,
    /// Its commit was refused.
    Refused,
    /// In doubt. The transaction counts as committed if another one read its writes; otherwise its writes are ignored.
    #[default]
    Unknown,
}

/// The times of a request and its reply, in ns of a clock that all rows share. In JSON `[sent, answered]`, with `null`
/// if no reply arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(into = "(u64, Option<u64>)")]
pub struct Interval {
    /// Time at which the request was sent.
    pub sent: u64,
    /// Time at which the reply arrived, if it did.
    pub answered: Option<u64>,
}

impl<'de> Deserialize<'de> for Interval {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Interval, D::Error> {
        let (sent, answered) = <(Number, Option<Number>)>::deserialize(deserializer)?;
        Ok(Interval { sent: sent.0, answered: answered.map(|time| time.0) })
    }
}

impl From<(u64, Option<u64>)> for Interval {
    fn from((sent, answered): (u64, Option<u64>)) -> Interval {
        Interval { sent, answered }
    }
}

impl From<Interval> for (u64, Option<u64>) {
    fn from(interval: Interval) -> (u64, Option<u64>) {
        (interval.sent, interval.answered)
    }
}

/// The snapshot a transaction read from. Both parts may be missing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SnapshotPoint {
    /// No version above this may be read.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "number::optional")]
    pub read_pointer: Option<u64>,
    /// The snapshot contains exactly the commits up to this number.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "number::optional")]
    pub csn: Option<u64>,
}

/// One read of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Read {
    /// The key.
    pub key: String,
    /// Write pointer of the version that was returned; `null` or missing if nothing was.
    #[serde(default, deserialize_with = "number::optional")]
    pub writer: Option<u64>,
    /// Which of the writer's writes to this key was returned, from 1. Default: the last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seq: Option<u32>,
}

/// The version that a write replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Overwrite {
    /// The key, which the row must have written.
    pub key: String,
    /// Write pointer of the replaced version.
    #[serde(deserialize_with = "number::required")]
    pub writer: u64,
}

/// What one transaction did with one counter, in this order: read, set, add.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CounterUse {
    /// The counter's key.
    pub key: String,
    /// The value that a read returned, without the transaction's own changes. An absent counter is 0.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "number::signed")]
    pub read: Option<i64>,
    /// The value that a plain write gave it. A deletion gives 0.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "number::signed")]
    pub set: Option<i64>,
    /// The sum of the amounts added.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "number::signed")]
    pub add: Option<i64>,
}

/// What one key must hold at a transaction's place in the order of commits. It is either `absent`, or about a counter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Condition {
    /// The key.
    pub key: String,
    /// Whether the key must have no value, or must have one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub absent: Option<bool>,
    /// The least value of the counter after the transaction's add.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "number::signed")]
    pub floor: Option<i64>,
    /// The greatest such value.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "number::signed")]
    pub ceiling: Option<i64>,
    /// That value, as the store has reported it with the commit or with the refusal.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "number::signed")]
    pub total: Option<i64>,
    /// True if the store has refused the transaction for this condition.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failed: bool,
}

/// The number of an appended key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Append {
    /// The name of the keys whose numbers must grow in the order of commits, such as that of a table.
    pub sequence: String,
    /// The number.
    #[serde(deserialize_with = "number::required")]
    pub number: u64,
}

/// A range of keys, which are ordered by their UTF-8 bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyRange {
    /// The lowest key of the range. Default: the empty key.
    #[serde(default)]
    pub from: String,
    /// The lowest key above the range. Default: the range has no end.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}

/// One read of a range of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scan {
    /// The range that was requested.
    pub range: KeyRange,
    /// True if descending order was requested.
    #[serde(default)]
    pub reverse: bool,
    /// True if the scan stopped at a limit, so that the range may have more keys after the last entry.
    #[serde(default)]
    pub limited: bool,
    /// The entries, in the order in which the scan returned them. Each needs a `writer`.
    #[serde(default)]
    pub entries: Vec<Read>,
}

/// The deletion of those keys of a range that the transaction's snapshot has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RangeDelete {
    /// The range that was requested.
    pub range: KeyRange,
    /// The number of deleted keys, if the store reports it.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "number::optional")]
    pub count: Option<u64>,
}

/// The end of a written value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Expiry {
    /// The key, which the row must have written.
    pub key: String,
    /// The latest time of a transaction that still reads the value.
    #[serde(deserialize_with = "number::required")]
    pub deadline: u64,
}
