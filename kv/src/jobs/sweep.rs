//! Removes the renewals that have run out, and the records of jobs that were deleted as plain rows.
//!
//! That happens if a program empties a queue, or deletes a job's key. A job's key and its record are always written together,
//! so the sweep conflicts with any transaction that makes a record true again.

use std::collections::BTreeMap;
use std::ops::Bound;

use seriatim_wire::tables::PAGE_BYTES;

use super::injected_bugs::Hooks;
use super::record::{Record, Side, decode_renewal};
use super::{Place, Rows};
use crate::error::Error;
use crate::rows::internal::KEY_START;

const PAGE_ROWS: usize = 256;

/// The result of one step of the sweep.
pub struct Swept {
    /// The key after which the next step goes on, or empty if the next step starts over.
    pub cursor: Vec<u8>,
    /// Whether the step has removed so many rows that the next step should follow at once.
    pub has_backlog: bool,
}

/// Sweeps one page of rows after `cursor`.
pub fn sweep(rows: &mut dyn Rows, cursor: &[u8]) -> Result<Swept, Error> {
    let hooks = Hooks(rows.injected_bug());
    let now_ms = hooks.time_for_sweep(rows.now_ms());
    let at = ("", Place::Records);
    let start = if cursor.is_empty() { Bound::Included(&[KEY_START][..]) } else { Bound::Excluded(cursor) };
    let page = rows.scan(at, (start, Bound::Unbounded), PAGE_ROWS, PAGE_BYTES)?;
    let mut is_garbage = vec![false; page.rows.len()];
    let mut jobs = BTreeMap::<(String, Place), (Vec<usize>, Vec<Vec<u8>>)>::new();
    for (index, (key, value)) in page.rows.iter().enumerate() {
        match Side::of_key(key) {
            Some((_, _, Side::Renewal)) => is_garbage[index] = decode_renewal(value)? <= now_ms,
            Some((queue, id, Side::Record)) => {
                let record = Record::decode(id, value)?;
                let (indices, keys) = jobs.entry((queue, hooks.place_for_sweep(record.place()))).or_default();
                indices.push(index);
                keys.push(record.key.pack());
                is_garbage[index] = true;
            }
            None => {}
        }
    }
    for ((queue, place), (indices, keys)) in &jobs {
        rows.read((queue, *place), keys, &mut |found, _| is_garbage[indices[found]] = false)?;
    }
    let mut removed = 0;
    for ((key, _), _) in page.rows.iter().zip(is_garbage).filter(|(_, is_garbage)| *is_garbage) {
        rows.write(at, key, None)?;
        removed += 1;
    }
    let cursor = page.rows.last().filter(|_| page.has_more).map(|(key, _)| key.clone()).unwrap_or_default();
    Ok(Swept { cursor, has_backlog: page.has_more && removed >= PAGE_ROWS / 8 })
}
