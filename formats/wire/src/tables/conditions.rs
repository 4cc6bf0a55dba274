//! The conditions among a transaction's writes, and the report of one that has failed.

use std::fmt;
use std::ops::{Bound, RangeBounds};

use seriatim_types::text::{quote, quote_key};

use crate::bytes::{Reader, put_blob, put_text, put_u64};
use crate::error::DecodeError;
use crate::feed::{put_option, take_option};
use crate::stores::take_bool;

/// The longest value that a [`FailedCondition`] carries.
pub const FOUND_BYTES_MAX: usize = 64 << 10;

/// What a transaction expects of a key at its commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expected<'a> {
    /// The key has no value.
    Absent,
    /// The key has any value.
    Present,
    /// The key has this value.
    Value(&'a [u8]),
}

impl<'a> Expected<'a> {
    pub(super) fn put(self, body: &mut Vec<u8>) {
        match self {
            Expected::Absent => body.push(0),
            Expected::Present => body.push(1),
            Expected::Value(value) => {
                body.push(2);
                put_blob(body, value);
            }
        }
    }

    pub(super) fn take(reader: &mut Reader<'a>) -> Result<Expected<'a>, DecodeError> {
        match reader.u8()? {
            0 => Ok(Expected::Absent),
            1 => Ok(Expected::Present),
            2 => Ok(Expected::Value(reader.blob()?)),
            code => Err(DecodeError::UnknownNumber { what: "expectation", code: code.into() }),
        }
    }
}

/// The totals that an add may leave in its counter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bounds {
    /// The lowest total.
    pub floor: i64,
    /// The highest total.
    pub ceiling: i64,
}

impl Bounds {
    /// The bounds of a range, or `None` if the range is empty.
    pub fn of(range: &impl RangeBounds<i64>) -> Option<Bounds> {
        let floor = match range.start_bound() {
            Bound::Included(floor) => *floor,
            Bound::Excluded(below) => below.checked_add(1)?,
            Bound::Unbounded => i64::MIN,
        };
        let ceiling = match range.end_bound() {
            Bound::Included(ceiling) => *ceiling,
            Bound::Excluded(above) => above.checked_sub(1)?,
            Bound::Unbounded => i64::MAX,
        };
        (floor <= ceiling).then_some(Bounds { floor, ceiling })
    }

    pub(super) fn put(self, body: &mut Vec<u8>) {
        put_u64(body, self.floor as u64);
        put_u64(body, self.ceiling as u64);
    }

    pub(super) fn take(reader: &mut Reader<'_>) -> Result<Bounds, DecodeError> {
        Ok(Bounds { floor: reader.u64()? as i64, ceiling: reader.u64()? as i64 })
    }
}

/// A kind of condition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Condition {
    /// An insert needs its key to be absent.
    Insert = 0,
    /// The key was expected to be absent.
    Absent = 1,
    /// The key was expected to be present.
    Present = 2,
    /// The key was expected to have a certain value.
    Value = 3,
    /// An add must not leave the counter below its floor.
    Floor = 4,
    /// An add must not leave the counter above its ceiling.
    Ceiling = 5,
}

impl Condition {
    /// Each kind, at the index of its code.
    const ALL: [Condition; 6] = {
        use Condition::{Absent, Ceiling, Floor, Insert, Present, Value};
        [Insert, Absent, Present, Value, Floor, Ceiling]
    };

    /// The word by which all clients name the kind.
    pub fn name(self) -> &'static str {
        ["insert", "absent", "present", "value", "floor", "ceiling"][self as usize]
    }
}

/// The condition for which a transaction was refused. The transaction has written nothing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FailedCondition {
    /// The kind of the condition.
    pub condition: Condition,
    /// The table.
    pub table: String,
    /// The key.
    pub key: Vec<u8>,
    /// Whether the key had a value.
    pub exists: bool,
    /// That value, unless it has over 64 KiB or the client's token may not read the table. A counter is a big-endian `i64`.
    pub found: Option<Vec<u8>>,
}

impl FailedCondition {
    /// After a floor or a ceiling, the counter's number before the add. `None` if that is beyond 64 bits.
    pub fn counter(&self) -> Option<i64> {
        match (self.condition, &self.found) {
            (Condition::Floor | Condition::Ceiling, Some(found)) => found[..].try_into().ok().map(i64::from_be_bytes),
            (Condition::Floor | Condition::Ceiling, None) if !self.exists => Some(0),
            _ => None,
        }
    }

    pub(super) fn put(&self, body: &mut Vec<u8>) {
        body.push(self.condition as u8);
        put_text(body, &self.table);
        put_blob(body, &self.key);
        body.push(self.exists.into());
        put_option(body, self.found.as_deref(), put_blob);
    }

    pub(super) fn take(reader: &mut Reader<'_>) -> Result<FailedCondition, DecodeError> {
        let code = reader.u8()?;
        let unknown = DecodeError::UnknownNumber { what: "condition", code: code.into() };
        Ok(FailedCondition {
            condition: *Condition::ALL.get(usize::from(code)).ok_or(unknown)?,
            table: reader.text("table")?.to_owned(),
            key: reader.blob()?.to_vec(),
            exists: take_bool(reader)?,
            found: take_option(reader, Reader::blob)?.map(<[u8]>::to_vec),
        })
    }
}

/// Shows no value but that of a counter, which only a token that may read its table can test.
impl fmt::Display for FailedCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key {} of table {} ", quote_key(&self.key), quote(&self.table))?;
        if let Some(number) = self.counter() {
            write!(f, "is {number}, and ")?;
        }
        f.write_str(match self.condition {
            Condition::Insert => "exists, and cannot be inserted",
            Condition::Absent => "exists, and was expected to be absent",
            Condition::Present => "is absent, and was expected to exist",
            Condition::Value if self.exists => "has another value than expected",
            Condition::Value => "is absent, and was expected to have a value",
            Condition::Floor => "would be below its floor after the add",
            Condition::Ceiling => "would be above its ceiling after the add",
        })?;
        f.write_str(": the transaction has written nothing")
    }
}
