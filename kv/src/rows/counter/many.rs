//! Reads many counters together. Each counter is summed as if it were read alone, but the reads share their calls to the
//! stores: usually one call for the adds of all counters, and then another for their plain versions.

use super::{Sum, decode, entry, range, with_own_add};
use crate::error::Error;
use crate::rows::row::Table;
use crate::rows::{Buffer, Entry, Reader, Source};
use crate::store::Version;

/// The most counters that are summed side by side. Other clients of a store may have to wait for a whole shared call.
pub(super) const COUNTERS_PER_CALL: usize = 128;

impl<S: Source> Reader<'_, S> {
    /// Reads the counters with these rows, with the same results as [`Reader::counter`].
    pub(crate) async fn counters(
        &self,
        table: &Table,
        rows: &[Vec<u8>],
        own: &Buffer,
    ) -> Result<Vec<Option<Entry>>, Error> {
        let mut entries = Vec::with_capacity(rows.len());
        for rows in rows.chunks(COUNTERS_PER_CALL) {
            let unwritten = Vec::from_iter(rows.iter().filter(|row| !own.contains(row)).map(Vec::as_slice));
            let sums = if unwritten.len() > 1 { self.source.sums(&unwritten).await } else { None };
            // There is one item for each unwritten row, or no item if the counters have to be read one by one.
            let mut sums = sums.transpose()?.unwrap_or_default().into_iter();
            for row in rows {
                let key = table.key(row)?;
                let stored = if own.contains(row) { None } else { sums.next() };
                entries.push(match stored {
                    Some(stored) => entry_from(&key, row, own, stored)?,
                    None => self.counter(&key, row, own).await?,
                });
            }
        }
        Ok(entries)
    }

    /// The value of a counter at the snapshot, as a version under the greatest write pointer that has changed the value.
    pub(crate) async fn sum_as_version(&self, row: &[u8]) -> Result<Option<Version>, Error> {
        let sum = self.sum(row).await?;
        Ok(sum.map(|sum| Version { pointer: sum.version, value: Some(range::encode(sum.value)) }))
    }
}

/// The result of [`Reader::counter`], if `stored` is the result of [`Reader::sum_as_version`].
pub(crate) fn entry_from(
    key: &[u8],
    row: &[u8],
    own: &Buffer,
    stored: Option<Version>,
) -> Result<Option<Entry>, Error> {
    if let Some(written) = own.get(row) {
        return Ok(decode(row, written)?.map(|value| entry(key, value, None)));
    }
    let sum = match stored {
        Some(Version { pointer, value }) => decode(row, value.as_deref())?.map(|value| Sum { value, version: pointer }),
        None => None,
    };
    with_own_add(key, row, sum, own)
}
