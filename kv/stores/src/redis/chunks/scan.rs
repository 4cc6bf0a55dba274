//! Scans the newest versions of several partitions, with the commands of `commands.rs`.
//!
//! A scan takes two round trips. The first lists some rows of each partition, and the second fetches the versions of
//! only those rows that the merged page has. The listed rows stay in the buffers of their replies, and only those of
//! the page are copied.
//!
//! A lone scan sends four commands for each partition. Scans that are made together share three of the four in each
//! chunk: the reads of the head, of the index's mark, and of the versions.

use std::ops::Range;
use std::sync::Arc;

use redis::Cmd;

use super::commands::{Head, Record, chunk_call, head_command, learn_directories, run};
use super::corrupt;
use super::directory::{Chunk, Directory};
use super::queries::{PAGE_LEN_MAX, is_empty_range};
use super::{flagged_version_of, read};
use crate::partitions::{Answer, Header, Order, Partition, Query, Read, Scanned, StoreScan};
use crate::redis::RedisStore;
use crate::redis::reply::{List, Strings};
use crate::redis::session::Call;
use crate::{Budget, Page, Row, StoreError, Versions};

/// A sorted set holds its mark behind this prefix, which sorts behind all rows.
const MARK_PREFIX: [u8; 17] = [0xff; 17];

/// A scan, and as much of its answer as plain commands have found.
struct Progress<'s> {
    scan: StoreScan<'s>,
    /// The bounds of the range, as `ZRANGEBYLEX` takes them.
    from: Vec<u8>,
    to: Vec<u8>,
    /// The most rows that the page takes from one partition. It is 0 if the range is empty.
    rows_max: usize,
    /// The most bytes that the page takes from one partition.
    share: usize,
    /// The bound at which the page ends, unless the page can reach the end of the range.
    next: Option<Vec<u8>>,
    /// For each of the scan's partitions, its rows before `next`. `None` if the partition needs the script.
    answers: Vec<Option<Answer>>,
}

impl<'s> Progress<'s> {
    fn new(scan: StoreScan<'s>) -> Progress<'s> {
        let query = scan.query();
        let (rows_max, share) = match &query {
            Query::Range { limits, share, .. } | Query::ReverseRange { limits, share, .. }
                if !is_empty_range(&query) =>
            {
                (limits.rows.clamp(1, PAGE_LEN_MAX), Budget::of_share(*share).left)
            }
            _ => (0, 0),
        };
        let from = [b"[", scan.start].concat();
        let to = [b"(", scan.end].concat();
        Progress { scan, from, to, rows_max, share, next: None, answers: vec![None; scan.partitions.len()] }
    }

    /// Merges the answers of all partitions. Returns `None` if a partition has no answer.
    fn finish(self) -> Option<Scanned> {
        let mut scanned = self.scan.merge(self.answers.into_iter().collect::<Option<Vec<Answer>>>()?);
        // All partitions were read only up to `next`, so the merged page must go on there at the latest.
        scanned.page.next = scanned.page.next.take().or(self.next);
        Some(scanned)
    }
}

/// The part of one scan that concerns one partition.
#[derive(Clone, Copy)]
struct Part {
    /// The index of the scan among those that are made together.
    scan: usize,
    /// The index of the partition among the scan's partitions.
    at: usize,
    partition: Partition,
}

/// The parts of scans that begin in the same chunk.
struct Visit {
    partition: Partition,
    directory: Arc<Directory>,
    /// The index of the chunk in `directory`.
    chunk: usize,
    parts: Vec<Part>,
}

impl Visit {
    fn chunk(&self) -> &Chunk {
        &self.directory.chunks[self.chunk]
    }

    /// The bound at which a scan leaves the chunk, if the scan's range goes on in another chunk.
    fn exit(&self, scan: &StoreScan<'_>) -> Option<&[u8]> {
        let exit = scan.order.finish(self.directory.start_of(self.chunk)..&self.chunk().end[..]);
        (scan.start < exit && exit < scan.end).then_some(exit)
    }
}

/// The first rows of a scan's range in one partition, without their versions.
struct Listing {
    part: Part,
    rows: List,
}

impl Listing {
    fn rows(&self) -> impl Iterator<Item = &[u8]> {
        self.rows.strings().flatten()
    }

    /// The listed rows that the scan's page has.
    fn rows_in_page<'l>(&'l self, scans: &'l [Progress<'l>]) -> impl Iterator<Item = &'l [u8]> {
        let Progress { scan, next, .. } = &scans[self.part.scan];
        self.rows().take_while(move |row| next.as_ref().is_none_or(|next| scan.order.is_before(row, next)))
    }
}

/// The listings of one chunk, which all belong to the same header.
struct Listed {
    visit: Visit,
    header: Header,
    /// The record of the chunk's hash.
    record: Record,
    listings: Vec<Listing>,
}

impl Listed {
    fn has_rows_in_pages(&self, scans: &[Progress<'_>]) -> bool {
        self.listings.iter().any(|listing| listing.rows_in_page(scans).next().is_some())
    }
}

/// Whether a reply that lists the marks of an index has just the mark that `record` expects.
fn has_mark(reply: &List, record: &Record) -> bool {
    let marks = reply.strings().flatten().map(|member| member.strip_prefix(&MARK_PREFIX[..]));
    marks.eq([Some(&record.mark[..])])
}

/// Groups parts by the chunk in which their scan begins.
fn visits_for(store: &RedisStore, scans: &[Progress<'_>], mut parts: Vec<Part>) -> Vec<Visit> {
    let origin_of = |part: &Part| {
        let StoreScan { start, end, order, .. } = scans[part.scan].scan;
        order.origin(start..end)
    };
    parts.sort_unstable_by_key(|part| (part.partition, origin_of(part)));
    let mut visits = Vec::new();
    for of_partition in parts.chunk_by(|part, next| part.partition == next.partition) {
        let partition = of_partition[0].partition;
        let directory = store.chunks.directory(partition);
        let chunk_of = |part: &Part| match scans[part.scan].scan.order {
            Order::Ascending => directory.chunk_of(origin_of(part)),
            Order::Descending => directory.chunk_below(origin_of(part)),
        };
        for of_chunk in of_partition.chunk_by(|part, next| chunk_of(part) == chunk_of(next)) {
            let chunk = chunk_of(&of_chunk[0]);
            visits.push(Visit { partition, directory: Arc::clone(&directory), chunk, parts: of_chunk.to_vec() });
        }
    }
    visits
}

/// Adds the calls that list the first `rows_max + 1` rows of each part of a visit, as far as the chunk has them.
///
/// A reply with rows has no room for the mark of the index. So the head is read just before the rows, and the mark just
/// after them. If the two agree, the index has not changed in between. In a cluster the head may be on another node and
/// be read later, so there the mark is read before the rows too.
fn add_listing_calls(store: &RedisStore, scans: &[Progress<'_>], visit: &Visit, calls: &mut Vec<Call>) {
    let keys = store.keys();
    let chunk = visit.chunk();
    let mut add = |command: Cmd| calls.push(Call::command(keys.slot(visit.partition), command).for_list());
    let members_between = |min: &[u8], max: &[u8], order: Order| {
        let mut command = Cmd::with_capacity(8, 96 + min.len() + max.len());
        command.arg(if order == Order::Ascending { "ZRANGEBYLEX" } else { "ZREVRANGEBYLEX" });
        keys.add(&mut command, visit.partition, &chunk.index_name);
        command.arg(order.origin(min..max)).arg(order.finish(min..max));
        command
    };
    let from_mark = [b"[", &MARK_PREFIX[..]].concat();
    let mark = || members_between(&from_mark[..], &b"+"[..], Order::Ascending);

    add(head_command(store, visit.partition, [chunk.name.as_str(), chunk.index_name.as_str()]));
    if keys.is_cluster {
        add(mark());
    }
    for part in &visit.parts {
        let progress = &scans[part.scan];
        let mut rows = members_between(&progress.from[..], &progress.to[..], progress.scan.order);
        rows.arg("LIMIT").arg(0).arg(progress.rows_max + 1);
        add(rows);
    }
    add(mark());
}

/// Makes the first round trip. A part of a scan gets no listing if it needs the script.
fn list(store: &RedisStore, scans: &[Progress<'_>]) -> Result<Vec<Listed>, StoreError> {
    let mut wanted = Vec::new();
    for (scan, progress) in scans.iter().enumerate().filter(|(_, progress)| progress.rows_max > 0) {
        wanted.extend(progress.scan.partitions.iter().enumerate().map(|(at, &partition)| Part { scan, at, partition }));
    }
    let mut all_listed = Vec::new();
    // The second attempt has the current directories.
    for _ in 0..2 {
        let mut calls = Vec::with_capacity(4 * wanted.len());
        let visits = visits_for(store, scans, std::mem::take(&mut wanted));
        for visit in &visits {
            add_listing_calls(store, scans, visit, &mut calls);
        }
        let mut next_reply = run(store, &calls)?;
        let mut stale = Vec::new();
        for visit in visits {
            let head = next_reply()?;
            let mark_before = if store.keys().is_cluster { Some(next_reply()?) } else { None };
            let mut listings = Vec::with_capacity(visit.parts.len());
            for &part in &visit.parts {
                listings.push(Listing { part, rows: next_reply()? });
            }
            let mark = next_reply()?;
            let (header, mut records) = match Head::decode(&head, &visit.directory)? {
                Head::Current { header, records } => (header, records),
                Head::Missing => continue,
                Head::Stale(_) => {
                    stale.push(visit.partition);
                    wanted.extend_from_slice(&visit.parts);
                    continue;
                }
            };
            let record = Record::take(&mut records)?;
            let of_index = Record::take(&mut records)?;
            if has_mark(&mark, &of_index) && mark_before.is_none_or(|mark| has_mark(&mark, &of_index)) {
                all_listed.push(Listed { visit, header, record, listings });
            }
        }
        stale.dedup();
        learn_directories(store, &stale)?;
    }
    Ok(all_listed)
}

/// Returns the bound at which the page of the scan with the index `scan` ends, unless the page can reach the end of
/// the range.
fn page_end(scan: usize, progress: &Progress<'_>, all_listed: &[Listed]) -> Option<Vec<u8>> {
    let mut rows: Vec<&[u8]> = Vec::with_capacity(progress.answers.len() * (progress.rows_max + 1));
    let order = progress.scan.order;
    // The rows from which on a listing cannot fill a page, because its partition may have further rows in the range.
    let mut excess_rows: Vec<&[u8]> = Vec::new();
    // The bounds at which the listings with fewer rows have left their chunks.
    let mut exits: Vec<&[u8]> = Vec::new();
    for listed in all_listed {
        for listing in listed.listings.iter().filter(|listing| listing.part.scan == scan) {
            let first = rows.len();
            rows.extend(listing.rows());
            match rows.get(first + progress.rows_max) {
                Some(excess) => excess_rows.push(excess),
                None => exits.extend(listed.visit.exit(&progress.scan)),
            }
        }
    }
    let page_len = progress.scan.limits.rows.max(1);
    if rows.len() > page_len {
        excess_rows.push(*rows.select_nth_unstable_by(page_len, |left, right| order.compare(left, right)).1);
    }
    let before_excess = order.nearest(excess_rows).map(|row| order.bound_before(row.to_vec()));
    order.nearest(before_excess.into_iter().chain(order.nearest(exits).map(<[u8]>::to_vec)))
}

/// Decodes the versions of a listing's rows in the page, which are the next of `versions`. `versions` is `None` if the
/// hash has changed since the listing. Returns `None` if that affects this listing, or if a version is too new.
fn rows_of(
    listing: &Listing,
    scans: &[Progress<'_>],
    versions: &mut Option<Strings<'_>>,
) -> Result<Option<Vec<Row>>, StoreError> {
    let at_most = scans[listing.part.scan].scan.at_most;
    let mut rows = Vec::new();
    let mut has_too_new = false;
    // The loop goes on behind a version that is too new, because the versions of the next listing follow.
    for row in listing.rows_in_page(scans) {
        let Some(versions) = versions.as_mut() else { return Ok(None) };
        let newest = flagged_version_of(versions.next().flatten().ok_or_else(corrupt)?)?;
        has_too_new |= newest.pointer > at_most;
        rows.push(Row { row: row.to_vec(), versions: Versions { newest: vec![newest], more: true } });
    }
    Ok((!has_too_new).then_some(rows))
}

/// Gives the scans their `next`, and all the answers that plain commands can find.
fn scan_plainly(store: &RedisStore, scans: &mut [Progress<'_>]) -> Result<(), StoreError> {
    let mut all_listed = list(store, scans)?;
    for (scan, progress) in scans.iter_mut().enumerate() {
        progress.next = page_end(scan, progress, &all_listed);
    }

    let mut calls = Vec::with_capacity(all_listed.len());
    for listed in &mut all_listed {
        // A plain command cannot stop at a limit of bytes, so it is used only if even the longest versions would fit.
        let version_bytes_max = listed.record.version_bytes_max;
        listed.listings.retain(|listing| {
            let bytes_max: usize = listing.rows_in_page(scans).map(|row| row.len() + version_bytes_max).sum();
            bytes_max <= scans[listing.part.scan].share
        });
        if listed.has_rows_in_pages(scans) {
            let scans: &[Progress<'_>] = scans;
            let rows = listed.listings.iter().flat_map(|listing| listing.rows_in_page(scans));
            calls.push(chunk_call(store, listed.visit.partition, &listed.visit.chunk().name, rows));
        }
    }
    let mut next_reply = run(store, &calls)?;

    for listed in &all_listed {
        let reply = if listed.has_rows_in_pages(scans) { Some(next_reply()?) } else { None };
        let mut versions = reply.as_ref().and_then(|reply| listed.record.versions_in(reply));
        for listing in &listed.listings {
            let rows = rows_of(listing, scans, &mut versions)?;
            let answer = rows.map(|rows| Answer { header: Some(listed.header), page: Page { rows, next: None } });
            scans[listing.part.scan].answers[listing.part.at] = answer;
        }
    }
    Ok(())
}

/// Answers a scan. A partition that plain commands cannot read is read with the script.
pub(in crate::redis) fn scan(store: &RedisStore, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
    let mut progress = Progress::new(*scan);
    scan_plainly(store, std::slice::from_mut(&mut progress))?;

    let scripted = Vec::from_iter((0..scan.partitions.len()).filter(|at| progress.answers[*at].is_none()));
    if !scripted.is_empty() {
        let Range { start, end } = scan.order.covered(scan.start..scan.end, progress.next.as_deref());
        let query = StoreScan { start, end, ..*scan }.query();
        let read_of = |at: &usize| Read { partition: scan.partitions[*at], query: query.clone() };
        let answers = read::read(store, &Vec::from_iter(scripted.iter().map(read_of)))?;
        for (at, answer) in scripted.into_iter().zip(answers) {
            progress.answers[at] = Some(answer);
        }
    }
    Ok(progress.finish().expect("the script has answered for all other partitions"))
}

/// Answers several scans in the round trips of one. A scan gets `None` if it needs the script.
pub(in crate::redis) fn scan_together(
    store: &RedisStore,
    scans: &[StoreScan<'_>],
) -> Result<Vec<Option<Scanned>>, StoreError> {
    let mut scans = Vec::from_iter(scans.iter().copied().map(Progress::new));
    scan_plainly(store, &mut scans)?;
    Ok(scans.into_iter().map(Progress::finish).collect())
}
