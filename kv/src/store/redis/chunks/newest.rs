//! Reads the newest versions of rows with plain commands, at a fraction of a script's cost: for gets, and for scans of
//! several partitions.
//!
//! One command reads a partition's head, and others read its chunks. An answer counts only if the head has the epoch of
//! the cached directory, and each chunk has the mark that the head expects (see `chunks.rs`). That is right on a
//! replica too, and while the keys are on two nodes of a cluster. If a step has come in between or a key is lost, the
//! marks differ, and the read is left to the script.

use std::collections::BTreeMap;
use std::sync::Arc;

use redis::{Cmd, Value, cmd};
use seriatim_core::WritePointer;

use super::directory::Directory;
use super::{flagged_version_of, read};
use crate::store::connections::Request;
use crate::store::partitions::{Answer, Header, Partition, Query, READ, Read, Scanned, StoreScan, row_page};
use crate::store::redis::RedisStore;
use crate::store::redis::keys::HEAD;
use crate::store::redis::read::{PAGE_LEN_MAX, corrupt, header, is_empty_range};
use crate::store::redis::session::Call;
use crate::store::{Budget, Page, Row, StoreError, Versions};

const MARK_LEN: usize = 16;
/// A sorted set holds its mark behind this prefix, which sorts behind all rows.
const MARK_PREFIX: [u8; 17] = [0xff; 17];

/// What the head of a partition says about one of the partition's other keys.
struct Record {
    mark: [u8; MARK_LEN],
    /// A length that no version in the key exceeds, if the key is a hash.
    version_bytes_max: usize,
}

impl Record {
    fn decode(field: &Value) -> Result<Record, StoreError> {
        let Value::BulkString(bytes) = field else { return Err(corrupt()) };
        let (Some(mark), Some(length)) = (bytes.first_chunk::<MARK_LEN>(), bytes.last_chunk::<4>()) else {
            return Err(corrupt());
        };
        Ok(Record { mark: *mark, version_bytes_max: u32::from_be_bytes(*length) as usize })
    }

    /// Returns the versions in a reply to [`chunk_call`], or `None` if the hash has another mark than this record.
    fn versions_in(&self, reply: Vec<Value>) -> Option<impl Iterator<Item = Value> + use<>> {
        let mut fields = reply.into_iter();
        matches!(fields.next(), Some(Value::BulkString(mark)) if mark == self.mark).then_some(fields)
    }
}

/// The reply to [`head_command`].
enum Head {
    Missing,
    /// The partition has another directory than the client expected.
    Stale(Header),
    Current(Header, Vec<Record>),
}

impl Head {
    fn decode(reply: &[Value], directory: &Directory) -> Result<Head, StoreError> {
        let Some(header) = header(reply)? else { return Ok(Head::Missing) };
        if !matches!(reply.get(1), Some(Value::BulkString(epoch)) if *epoch == directory.epoch) {
            return Ok(Head::Stale(header));
        }
        Ok(Head::Current(header, reply[2..].iter().map(Record::decode).collect::<Result<_, _>>()?))
    }
}

/// Builds the command that reads a partition's header, its epoch, and further fields of its head.
fn head_command<'n>(store: &RedisStore, partition: Partition, fields: impl IntoIterator<Item = &'n str>) -> Cmd {
    let mut command = Cmd::with_capacity(8, 128);
    store.keys().add(command.arg("HMGET"), partition, HEAD).arg("").arg("epoch");
    for field in fields {
        command.arg(field);
    }
    command
}

/// Builds the call that reads the mark of a hash, and the newest versions of `rows`.
fn chunk_call<'r>(store: &RedisStore, partition: Partition, name: &str, rows: impl Iterator<Item = &'r [u8]>) -> Call {
    let mut command = Cmd::with_capacity(8, 256);
    store.keys().add(command.arg("HMGET"), partition, name).arg("");
    for row in rows {
        command.arg(row);
    }
    Call::on_any_copy(store.keys().slot(partition), command)
}

/// Runs commands whose replies are lists, and returns a function that yields one reply after the other.
fn run(
    store: &RedisStore,
    calls: &[Call],
) -> Result<impl FnMut() -> Result<Vec<Value>, StoreError> + use<>, StoreError> {
    let mut replies = store.servers.run::<Value>(READ, Request::Read, calls)?.into_iter();
    Ok(move || if let Some(Value::Array(list)) = replies.next() { Ok(list) } else { Err(corrupt()) })
}

/// Learns the directories of these partitions with plain commands, which work during a migration too.
fn learn_directories(store: &RedisStore, partitions: &[Partition]) -> Result<(), StoreError> {
    let call = |&partition: &Partition| {
        Call::on_any_copy(store.keys().slot(partition), head_command(store, partition, ["directory"]))
    };
    let mut next_reply = run(store, &Vec::from_iter(partitions.iter().map(call)))?;
    for &partition in partitions {
        let reply = next_reply()?;
        if header(&reply)?.is_some() {
            store.chunks.learn(partition, &reply[1..])?;
        }
    }
    Ok(())
}

/// A read of the newest version of a row.
struct Get<'r> {
    /// The index of the read among the caller's reads.
    at: usize,
    chunk: usize,
    row: &'r [u8],
    at_most: WritePointer,
}

/// The reads from one partition.
struct Gets<'r> {
    directory: Arc<Directory>,
    rows: Vec<Get<'r>>,
    /// The indexes of the reads of empty ranges, which need only the header.
    empty_ranges: Vec<usize>,
}

impl<'r> Gets<'r> {
    /// The reads from each chunk. `rows` must be sorted by chunk.
    fn by_chunk(&self) -> impl Iterator<Item = &[Get<'r>]> {
        self.rows.chunk_by(|get, next| get.chunk == next.chunk)
    }
}

/// Answers the reads with the indexes `wanted`, each of which is for a row or for an empty range. Returns the indexes
/// of the reads of rows that it leaves to the script.
pub(super) fn get(
    store: &RedisStore,
    reads: &[Read],
    mut wanted: Vec<usize>,
    answers: &mut [Answer],
) -> Result<Vec<usize>, StoreError> {
    let mut too_new = Vec::new();
    // The second attempt has the current directories.
    for _ in 0..2 {
        if wanted.is_empty() {
            break;
        }
        let mut all = BTreeMap::<Partition, Gets<'_>>::new();
        for at in wanted.drain(..) {
            let Read { partition, query } = &reads[at];
            let gets = all.entry(*partition).or_insert_with(|| Gets {
                directory: store.chunks.directory(*partition),
                rows: Vec::new(),
                empty_ranges: Vec::new(),
            });
            match query {
                Query::Row { row, at_most, .. } => {
                    gets.rows.push(Get { at, chunk: gets.directory.chunk_of(row), row, at_most: *at_most });
                }
                _ => gets.empty_ranges.push(at),
            }
        }
        let mut calls = Vec::new();
        for (&partition, gets) in &mut all {
            gets.rows.sort_unstable_by_key(|get| get.chunk);
            let chunks = &gets.directory.chunks;
            let names = gets.by_chunk().map(|group| chunks[group[0].chunk].name.as_str());
            calls.push(Call::on_any_copy(store.keys().slot(partition), head_command(store, partition, names)));
            for group in gets.by_chunk() {
                calls.push(chunk_call(store, partition, &chunks[group[0].chunk].name, group.iter().map(|get| get.row)));
            }
        }

        let mut next_reply = run(store, &calls)?;
        let mut stale = Vec::new();
        for (&partition, gets) in &all {
            let head = Head::decode(&next_reply()?, &gets.directory)?;
            if let Head::Stale(header) | Head::Current(header, _) = &head {
                gets.empty_ranges.iter().for_each(|at| answers[*at].header = Some(*header));
            }
            if matches!(head, Head::Stale(_)) && !gets.rows.is_empty() {
                stale.push(partition);
            }
            for (number, group) in gets.by_chunk().enumerate() {
                let reply = next_reply()?;
                let found = match &head {
                    Head::Missing => continue,
                    Head::Stale(_) => None,
                    Head::Current(header, records) => {
                        records.get(number).ok_or_else(corrupt)?.versions_in(reply).map(|versions| (*header, versions))
                    }
                };
                let Some((header, mut versions)) = found else {
                    wanted.extend(group.iter().map(|get| get.at));
                    continue;
                };
                for get in group {
                    let newest = match versions.next() {
                        Some(Value::Nil) => None,
                        Some(Value::BulkString(bytes)) => Some(flagged_version_of(bytes)?),
                        _ => return Err(corrupt()),
                    };
                    if newest.as_ref().is_some_and(|newest| newest.pointer > get.at_most) {
                        too_new.push(get.at);
                        continue;
                    }
                    let page = row_page(get.row, Versions { newest: Vec::from_iter(newest), more: true });
                    answers[get.at] = Answer { header: Some(header), page };
                }
            }
        }
        learn_directories(store, &stale)?;
    }
    wanted.extend(too_new);
    Ok(wanted)
}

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
