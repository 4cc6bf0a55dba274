//! Searches a copy of a partition for versions that a restore of the sequencer could not undo.
//!
//! A restore undoes the versions that garbage records list (`standing.rs`). A stored partition may lack a record, because
//! it was moved without the witness row of `moves/source.rs` while its source failed over. The record matters only to a restore to a point
//! before that move. A partition that has moved away and back again shows no trace of its moves, and the restored map
//! names the store where it is. So every copy that holds undone commits is searched, which reads the whole copy.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use seriatim_core::WritePointer;

use super::PartitionCopy;
use crate::error::Error;
use crate::replication::draft::{END, range};
use crate::replication::garbage;
use crate::replication::garbage::RecordPage;
use crate::replication::io::Io;
use crate::store::partitions::{Answer, Header, Query, Read};
use crate::store::{Page, PageLimits, Row, is_reserved};

/// The result of a search.
pub(super) enum Search {
    /// Garbage records list all versions above the pointer that was asked for.
    AllRecorded,
    /// The newest version that no garbage record lists.
    Unrecorded(WritePointer),
    /// The copy has changed during the search.
    Disturbed,
}

/// Searches the versions above `settled` in a copy whose header is `header`.
pub(super) async fn search(
    io: &impl Io,
    copy: PartitionCopy,
    header: Header,
    settled: WritePointer,
) -> Result<Search, Error> {
    let read = async |query| -> Result<Option<Page>, Error> {
        let reads = [Read { partition: copy.partition, query }];
        let Answer { header: found, page } = io.read(copy.store, &reads).await?.remove(0);
        Ok((found == Some(header)).then_some(page))
    };
    let limits = PageLimits::default();
    // A hash stands for each version's row, so that long keys take no more memory than short keys.
    let hasher = RandomState::new();
    let mut unrecorded = HashMap::new();
    let mut queries = vec![range(&[], &END, limits)];
    while let Some(query) = queries.pop() {
        let is_range = matches!(query, Query::Range { .. });
        let Some(page) = read(query).await? else { return Ok(Search::Disturbed) };
        queries.extend(page.next.as_ref().filter(|_| is_range).map(|next| range(next, &END, limits)));
        for found in page.rows.iter().filter(|found| is_from_feed(found)) {
            let pointers = found.versions.newest.iter().map(|version| version.pointer);
            for pointer in pointers.filter(|pointer| *pointer > settled) {
                unrecorded.insert(hasher.hash_one((&found.row, pointer)), pointer);
            }
            if found.versions.newest.last().is_some_and(|oldest| oldest.pointer > settled) {
                queries.extend(Query::older_versions(found, limits.rows));
            }
        }
    }
    let all_records = garbage::range(None, WritePointer::MAX);
    let mut next_start = Some(all_records.start);
    while let Some(start) = next_start {
        let Some(page) = read(range(&start, &all_records.end, limits)).await? else { return Ok(Search::Disturbed) };
        let RecordPage { records, next } = garbage::decode(page, usize::MAX)?;
        for item in records.iter().flat_map(|record| &record.items) {
            unrecorded.remove(&hasher.hash_one((&item.row, item.version)));
        }
        next_start = next;
    }
    Ok(unrecorded.into_values().max().map_or(Search::AllRecorded, Search::Unrecorded))
}

/// False for the rows that a partition keeps about itself. These are its garbage records, and the reserved rows whose
/// value is empty because their version is all that they say.
fn is_from_feed(found: &Row) -> bool {
    let is_empty = found.versions.newest.iter().all(|version| version.value.as_ref().is_some_and(Vec::is_empty));
    !is_reserved(&found.row) || !(is_empty || garbage::is_record(&found.row))
}
