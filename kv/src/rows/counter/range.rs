//! The range of a counter, and the sums beyond it.
//!
//! Adds do not read, so nothing can refuse the add that takes a counter beyond 64 bits. Sums are therefore computed with 128
//! bits, and a sum that needs them is *wide*. Folds and backups keep a wide sum exactly, so a later add can bring the counter
//! back. Only the calls that would hand the sum to an application fail.
//!
//! ```text
//! value = sum i64  |  marker, 8 fixed bytes · sum i128           big-endian
//! ```

use crate::error::Error;
use crate::rows::row::Table;
use crate::rows::{Entry, values};

/// Tells a wide sum from the values of a table that was altered to hold counters. It is stored, and must not change.
const WIDE_MARKER: &[u8; 8] = b"\xffwidesum";

/// The stored form of a sum.
pub(crate) fn encode(sum: i128) -> Vec<u8> {
    match i64::try_from(sum) {
        Ok(narrow) => narrow.to_be_bytes().to_vec(),
        Err(_) => [&WIDE_MARKER[..], &sum.to_be_bytes()].concat(),
    }
}

/// The inverse of [`encode`]. `None` if the value is not a number.
#[inline]
pub(crate) fn decode(value: &[u8]) -> Option<i128> {
    match value.try_into() {
        Ok(narrow) => Some(i64::from_be_bytes(narrow).into()),
        Err(_) => value.strip_prefix(WIDE_MARKER)?.try_into().ok().map(i128::from_be_bytes),
    }
}

/// The sum of this counter as an application gets it. Fails if the sum is wide.
#[inline]
pub(crate) fn narrow(table: &str, key: &[u8], sum: i128) -> Result<i64, Error> {
    sum.try_into().map_err(|_| Error::CounterOutOfRange {
        table: table.to_owned(),
        key: key.to_vec(),
        sum: sum.to_string(),
    })
}

/// Fails if this value of a table is a wide sum.
#[inline]
pub(crate) fn check(table: &Table, key: &[u8], value: &[u8]) -> Result<(), Error> {
    if table.is_counters()
        && let Some(sum) = decode(value)
    {
        narrow(table.name(), key, sum)?;
    }
    Ok(())
}

/// Passes on the result of a read, unless it is a wide sum.
#[inline]
pub(crate) fn checked(table: &Table, entry: Option<Entry>) -> Result<Option<Entry>, Error> {
    if let Some(entry) = &entry {
        check(table, &entry.key, &entry.value)?;
    }
    Ok(entry)
}

/// The values of these entries, unless one of them is a wide sum.
#[inline]
pub(crate) fn checked_values(table: &Table, entries: Vec<Option<Entry>>) -> Result<Vec<Option<Vec<u8>>>, Error> {
    for entry in entries.iter().flatten() {
        check(table, &entry.key, &entry.value)?;
    }
    Ok(values(entries))
}
