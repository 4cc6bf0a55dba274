//! Scans the newest versions of several partitions, with the commands of `commands.rs`.
//!
//! A scan lists more rows than its page has. The rows stay in the buffers of their replies, and only those of the page
//! are copied.

use std::sync::Arc;

use redis::Cmd;
use seriatim_core::WritePointer;

use super::commands::{Head, Record, chunk_call, head_command, learn_directories, run};
use super::directory::{Chunk, Directory};
use super::{flagged_version_of, read};
use crate::store::partitions::{Answer, Header, Query, Scanned, StoreScan};
use crate::store::redis::RedisStore;
use crate::store::redis::read::{PAGE_LEN_MAX, corrupt, is_empty_range};
use crate::store::redis::reply::List;
use crate::store::redis::session::Call;
use crate::store::{Budget, Page, Row, StoreError, Versions};

/// A sorted set holds its mark behind this prefix, which sorts behind all rows.
const MARK_PREFIX: [u8; 17] = [0xff; 17];

/// The first rows of a scan's range in one partition, without their versions.
struct Listing {
    header: Header,
    directory: Arc<Directory>,
    /// The index in `directory` of the chunk that has the rows.
    chunk: usize,
    /// The record of that chunk's hash.
    record: Record,
    rows: List,
}

impl Listing {
    fn chunk(&self) -> &Chunk {
        &self.directory.chunks[self.chunk]
    }

    /// The listed rows that sort before `end`. `None` stands for no limit.
    fn rows_before<'l>(&'l self, end: Option<&'l [u8]>) -> impl Iterator<Item = &'l [u8]> {
        self.rows.strings().flatten().take_while(move |row| end.is_none_or(|end| *row < end))
    }

    /// The row from which on this listing cannot fill a page, because the partition may have further rows in the range.
    fn limit(&self, range_end: &[u8], rows_max: usize) -> Option<&[u8]> {
        let chunk_end = &self.chunk().end[..];
        let ends_in_range = !chunk_end.is_empty() && chunk_end < range_end;
        self.rows_before(None).nth(rows_max).or(ends_in_range.then_some(chunk_end))
    }
}

/// Whether a reply that lists the marks of an index has just the mark that `record` expects.
fn has_mark(reply: &List, record: &Record) -> bool {
    let marks = reply.strings().flatten().map(|member| member.strip_prefix(&MARK_PREFIX[..]));
    marks.eq([Some(&record.mark[..])])
}

/// Lists the first `rows_max + 1` rows of the scan's range in each partition, as far as the chunk at the start of the
/// range has them. A partition has no listing if it needs the script.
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
        let mut calls = Vec::with_capacity(4 * wanted.len());
        for (at, directory) in wanted.iter().zip(&directories) {
            let partition = scan.partitions[*at];
            let chunk = &directory.chunks[directory.chunk_of(scan.start)];
            let head = head_command(store, partition, [chunk.name.as_str(), chunk.index_name.as_str()]);
            let members_between = |min: &[u8], max: &[u8]| {
                let mut command = Cmd::with_capacity(8, 96 + min.len() + max.len());
                keys.add(command.arg("ZRANGEBYLEX"), partition, &chunk.index_name).arg(min).arg(max);
                command
            };
            let mark = || members_between(&from_mark[..], &b"+"[..]);
            let mut rows = members_between(&from[..], &to[..]);
            rows.arg("LIMIT").arg(0).arg(rows_max + 1);
            let commands = [Some(head), keys.is_cluster.then(mark), Some(rows), Some(mark())];
            for command in commands.into_iter().flatten() {
                calls.push(Call::command(keys.slot(partition), command).for_list());
            }
        }
        let mut next_reply = run(store, &calls)?;
        let mut stale = Vec::new();
        for (&at, directory) in wanted.iter().zip(directories) {
            let head = next_reply()?;
            let mark_before = if keys.is_cluster { Some(next_reply()?) } else { None };
            let (rows, mark) = (next_reply()?, next_reply()?);
            let (header, mut records) = match Head::decode(&head, &directory)? {
                Head::Current { header, records } => (header, records),
                Head::Missing => continue,
                Head::Stale(_) => {
                    stale.push(at);
                    continue;
                }
            };
            let record = Record::take(&mut records)?;
            let of_index = Record::take(&mut records)?;
            if has_mark(&mark, &of_index) && mark_before.is_none_or(|mark| has_mark(&mark, &of_index)) {
                let chunk = directory.chunk_of(scan.start);
                listings[at] = Some(Listing { header, directory, chunk, record, rows });
            }
        }
        learn_directories(store, &Vec::from_iter(stale.iter().map(|at| scan.partitions[*at])))?;
        wanted = stale;
    }
    Ok(listings)
}

/// Returns the row before which the scan's page ends, unless it can reach the end of the range. `listings` and
/// `rows_max` are the result and the argument of [`list`].
fn page_end(scan: &StoreScan<'_>, listings: &[Option<Listing>], rows_max: usize) -> Option<Vec<u8>> {
    let mut rows: Vec<&[u8]> = Vec::with_capacity(listings.len() * (rows_max + 1));
    rows.extend(listings.iter().flatten().flat_map(|listing| listing.rows_before(None)));
    let page_len = scan.limits.rows.max(1);
    let first_beyond = if rows.len() > page_len { Some(*rows.select_nth_unstable(page_len).1) } else { None };
    let limits = listings.iter().flatten().filter_map(|listing| listing.limit(scan.end, rows_max));
    limits.chain(first_beyond).min().map(<[u8]>::to_vec)
}

/// Decodes the reply with the versions of a listing's rows before `end`. Returns `None` if the hash has changed since
/// the listing, or if a version is too new.
fn rows_of(
    listing: &Listing,
    end: Option<&[u8]>,
    reply: &List,
    at_most: WritePointer,
) -> Result<Option<Vec<Row>>, StoreError> {
    let Some(mut versions) = listing.record.versions_in(reply) else { return Ok(None) };
    let mut rows = Vec::with_capacity(versions.clone().count());
    for row in listing.rows_before(end) {
        let newest = flagged_version_of(versions.next().flatten().ok_or_else(corrupt)?)?;
        if newest.pointer > at_most {
            return Ok(None);
        }
        rows.push(Row { row: row.to_vec(), versions: Versions { newest: vec![newest], more: true } });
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
    let next = page_end(scan, &listings, rows_max);
    let has_rows_in_page = |listing: &Listing| listing.rows_before(next.as_deref()).next().is_some();
    // A plain command cannot stop at a limit of bytes, so it is used only if even the longest versions would fit.
    let may_exceed_share = |listing: &mut Listing| {
        let version_bytes_max = listing.record.version_bytes_max;
        listing.rows_before(next.as_deref()).map(|row| row.len() + version_bytes_max).sum::<usize>() > share
    };

    let mut calls = Vec::with_capacity(listings.len());
    for (&partition, slot) in scan.partitions.iter().zip(&mut listings) {
        slot.take_if(may_exceed_share);
        if let Some(listing) = slot.as_ref().filter(|listing| has_rows_in_page(listing)) {
            calls.push(chunk_call(store, partition, &listing.chunk().name, listing.rows_before(next.as_deref())));
        }
    }
    let mut next_reply = run(store, &calls)?;

    let mut answers = vec![Answer::default(); reads.len()];
    let mut scripted = Vec::new();
    let mut scripted_reads = Vec::new();
    for (at, (mut range, listing)) in reads.into_iter().zip(listings).enumerate() {
        if let Some(listing) = listing {
            let header = Some(listing.header);
            let rows = if has_rows_in_page(&listing) {
                rows_of(&listing, next.as_deref(), &next_reply()?, scan.at_most)?
            } else {
                Some(Vec::new())
            };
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
