//! Scans the newest versions of several partitions, with the commands of `commands.rs`.

use redis::{Value, cmd};
use seriatim_core::WritePointer;

use super::commands::{Head, Record, chunk_call, head_command, learn_directories, run};
use super::{flagged_version_of, read};
use crate::store::partitions::{Answer, Header, Query, Scanned, StoreScan};
use crate::store::redis::RedisStore;
use crate::store::redis::read::{PAGE_LEN_MAX, corrupt, is_empty_range};
use crate::store::redis::session::Call;
use crate::store::{Budget, Page, Row, StoreError, Versions};

/// A sorted set holds its mark behind this prefix, which sorts behind all rows.
const MARK_PREFIX: [u8; 17] = [0xff; 17];

/// The first rows of a scan's range in one partition, without their versions.
struct Listing {
    header: Header,
    /// The name and the record of the hash that has the versions of the rows.
    name: String,
    record: Record,
    rows: Vec<Vec<u8>>,
    /// A row from which on the partition may have rows in the range that `rows` lacks.
    next: Option<Vec<u8>>,
}

/// Lists the first `rows_max` rows of the scan's range in each partition, as far as the chunk at the start of the range
/// has them. A partition has no listing if it needs the script.
///
/// The reply with the rows has no room for the mark of the index. So the head is read just before the rows, and the
/// mark just after them. If the two agree, the index has not changed in between. In a cluster the head may be on
/// another node and be read later, so there the mark is read before the rows too.
fn list(store: &RedisStore, scan: &StoreScan<'_>, rows_max: usize) -> Result<Vec<Option<Listing>>, StoreError> {
    let keys = store.keys();
    let (from, to) = ([b"[", scan.start].concat(), [b"(", scan.end].concat());
    let from_mark = [b"[", &MARK_PREFIX[..]].concat();
    let mut listings: Vec<Option<Listing>> = scan.partitions.iter().map(|_| None).collect();
    let mut wanted = Vec::from_iter(0..scan.partitions.len());
    // The second attempt has the current directories.
    for _ in 0..2 {
        let directories: Vec<_> = wanted.iter().map(|at| store.chunks.directory(scan.partitions[*at])).collect();
        let mut calls = Vec::new();
        for (at, directory) in wanted.iter().zip(&directories) {
            let partition = scan.partitions[*at];
            let chunk = &directory.chunks[directory.chunk_of(scan.start)];
            let head = head_command(store, partition, [chunk.name.as_str(), chunk.index_name.as_str()]);
            let mut rows = cmd("ZRANGEBYLEX");
            keys.add(&mut rows, partition, &chunk.index_name);
            let mut mark = rows.clone();
            rows.arg(&from[..]).arg(&to[..]).arg("LIMIT").arg(0).arg(rows_max + 1);
            mark.arg(&from_mark[..]).arg("+");
            let commands = [Some(head), keys.is_cluster.then(|| mark.clone()), Some(rows), Some(mark)];
            calls.extend(commands.into_iter().flatten().map(|command| Call::command(keys.slot(partition), command)));
        }
        let mut next_reply = run(store, &calls)?;
        let mut stale = Vec::new();
        for (&at, directory) in wanted.iter().zip(&directories) {
            let head = next_reply()?;
            let mark_before = if keys.is_cluster { Some(next_reply()?) } else { None };
            let (rows, mark) = (next_reply()?, next_reply()?);
            let (header, records) = match Head::decode(&head, directory)? {
                Head::Current(header, records) => (header, records),
                Head::Missing => continue,
                Head::Stale(_) => {
                    stale.push(at);
                    continue;
                }
            };
            let Ok([record, of_index]) = <[Record; 2]>::try_from(records) else { return Err(corrupt()) };
            let expected = [Value::BulkString([&MARK_PREFIX[..], &of_index.mark[..]].concat())];
            if mark != expected || mark_before.is_some_and(|mark| mark != expected) {
                continue;
            }
            let row_of = |value| if let Value::BulkString(row) = value { Ok(row) } else { Err(corrupt()) };
            let mut rows: Vec<Vec<u8>> = rows.into_iter().map(row_of).collect::<Result<_, _>>()?;
            let chunk = &directory.chunks[directory.chunk_of(scan.start)];
            let ends_in_range = !chunk.end.is_empty() && &chunk.end[..] < scan.end;
            let next = if rows.len() > rows_max { rows.pop() } else { ends_in_range.then(|| chunk.end.clone()) };
            listings[at] = Some(Listing { header, name: chunk.name.clone(), record, rows, next });
        }
        learn_directories(store, &Vec::from_iter(stale.iter().map(|at| scan.partitions[*at])))?;
        wanted = stale;
    }
    Ok(listings)
}

/// Returns the row before which a page of at most `rows_max` of the listed rows ends, unless it can reach the end of
/// the range.
fn page_end(listings: &[Option<Listing>], rows_max: usize) -> Option<Vec<u8>> {
    let mut rows: Vec<&Vec<u8>> = listings.iter().flatten().flat_map(|listing| &listing.rows).collect();
    let first_beyond = if rows.len() > rows_max { Some(*rows.select_nth_unstable(rows_max).1) } else { None };
    listings.iter().flatten().filter_map(|listing| listing.next.as_ref()).chain(first_beyond).min().cloned()
}

/// Decodes the reply with the versions of a listing's rows. Returns `None` if the hash has changed since the listing,
/// or if a version is too new.
fn rows_of(listing: Listing, reply: Vec<Value>, at_most: WritePointer) -> Result<Option<Vec<Row>>, StoreError> {
    let Some(mut versions) = listing.record.versions_in(reply) else { return Ok(None) };
    let mut rows = Vec::with_capacity(listing.rows.len());
    for row in listing.rows {
        let Some(Value::BulkString(bytes)) = versions.next() else { return Err(corrupt()) };
        let newest = flagged_version_of(bytes)?;
        if newest.pointer > at_most {
            return Ok(None);
        }
        rows.push(Row { row, versions: Versions { newest: vec![newest], more: true } });
    }
    Ok(Some(rows))
}

/// Answers a scan in two round trips. The first lists some rows of each partition, and the second fetches the versions
/// of only those rows that the merged page has. A partition that cannot be read in this way is read with the script.
pub(in crate::store::redis) fn scan(store: &RedisStore, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
    let reads = scan.reads();
    let (rows_max, share) = match reads.first().map(|first| &first.query) {
        Some(query @ Query::Range { limits, share, .. }) if !is_empty_range(query) => {
            (limits.rows.clamp(1, PAGE_LEN_MAX), Budget::of_share(*share).left)
        }
        _ => return Ok(scan.merge(read::read(store, &reads)?)),
    };
    let mut listings = list(store, scan, rows_max)?;
    let next = page_end(&listings, scan.limits.rows.max(1));

    let mut calls = Vec::new();
    for (&partition, slot) in scan.partitions.iter().zip(&mut listings) {
        let Some(listing) = slot else { continue };
        listing.rows.retain(|row| next.as_ref().is_none_or(|next| row < next));
        // A plain command cannot stop at a limit of bytes, so it is used only if even the longest versions would fit.
        let bytes_max: usize = listing.rows.iter().map(|row| row.len() + listing.record.version_bytes_max).sum();
        if bytes_max > share {
            *slot = None;
        } else if !listing.rows.is_empty() {
            calls.push(chunk_call(store, partition, &listing.name, listing.rows.iter().map(Vec::as_slice)));
        }
    }
    let mut next_reply = run(store, &calls)?;

    let mut answers = vec![Answer::default(); reads.len()];
    let mut scripted = Vec::new();
    let mut scripted_reads = Vec::new();
    for (at, (mut range, listing)) in reads.into_iter().zip(listings).enumerate() {
        if let Some(listing) = listing {
            let header = Some(listing.header);
            let rows =
                if listing.rows.is_empty() { Some(Vec::new()) } else { rows_of(listing, next_reply()?, scan.at_most)? };
            if let Some(rows) = rows {
                answers[at] = Answer { header, page: Page { rows, next: None } };
                continue;
            }
        }
        if let (Query::Range { end, .. }, Some(next)) = (&mut range.query, &next) {
            end.clone_from(next);
        }
        scripted.push(at);
        scripted_reads.push(range);
    }
    for (at, answer) in scripted.into_iter().zip(read::read(store, &scripted_reads)?) {
        answers[at] = answer;
    }
    // All partitions were read only up to `next`, so the merged page must go on there at the latest.
    let mut scanned = scan.merge(answers);
    scanned.page.next = scanned.page.next.take().or(next);
    Ok(scanned)
}
