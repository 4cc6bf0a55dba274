//! Answers the reads from partitions. `newest.rs` answers what plain commands can, and the rest
//! runs `read.lua`.
//!
//! A read of a header also checks that the partition has all its keys. That takes a command for each key, so a process
//! checks a large partition only once a second. Any read or step that needs a lost key notices the loss at once.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::corrupt;
use super::directory::Directory;
use super::queries::{add_query, decode_page, is_empty_range, wants_newest};
use super::{ATTEMPTS_MAX, Reply, newest, restless, run_scripts, script_arguments};
use crate::StoreError;
use crate::connections::Request;
use crate::partitions::{Answer, Partition, Query, READ, Read};
use crate::redis::RedisStore;
use crate::redis::session::{Call, Script};

/// A partition with at most this many chunks is checked at every read of its header.
const ALWAYS_CHECKED_MAX: usize = 8;
const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// The reads that one call of the script answers.
struct Group {
    /// The indexes of the reads among the caller's reads.
    reads: Vec<usize>,
    /// The most chunks of rows that the call declares for one range. A page rarely needs more than two.
    reach: usize,
}

/// The chunks of rows that a query may read.
struct Window {
    chunks: RangeInclusive<usize>,
    /// Whether the query's range goes on beyond these chunks.
    is_cut: bool,
}

pub(in crate::redis) fn read(store: &RedisStore, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
    let mut answers = vec![Answer::default(); reads.len()];
    let is_plain = |at: &usize| wants_newest(&reads[*at].query) || is_empty_range(&reads[*at].query);
    let (plain, mut scripted): (Vec<usize>, Vec<usize>) = (0..reads.len()).partition(is_plain);
    scripted.extend(newest::get(store, reads, plain, &mut answers)?);

    let mut left = BTreeMap::<Partition, Group>::new();
    for at in scripted {
        left.entry(reads[at].partition).or_insert_with(|| Group { reads: Vec::new(), reach: 2 }).reads.push(at);
    }
    for _ in 0..ATTEMPTS_MAX {
        if left.is_empty() {
            return Ok(answers);
        }
        left = round(store, reads, left, &mut answers)?;
    }
    Err(restless(READ))
}

/// Runs the script once for each group, and returns the groups that have to be sent again.
fn round(
    store: &RedisStore,
    reads: &[Read],
    groups: BTreeMap<Partition, Group>,
    answers: &mut [Answer],
) -> Result<BTreeMap<Partition, Group>, StoreError> {
    let partitions: Vec<Partition> = groups.keys().copied().collect();
    let mut calls = Vec::new();
    // For each group whose call checks all keys, the directory that it was built from.
    let mut checked = Vec::new();
    for (&partition, group) in &groups {
        let directory = store.chunks.directory(partition);
        let queries: Vec<&Query> = group.reads.iter().map(|at| &reads[*at].query).collect();
        let checks_all = queries.iter().any(|query| **query == Query::Header) && is_check_due(&directory);
        calls.push(call(store, partition, &directory, &queries, group.reach, checks_all));
        checked.push(checks_all.then_some(directory));
    }
    let replies = run_scripts(store, READ, Request::Read, &partitions, &calls)?;
    let mut left = BTreeMap::new();
    for (((partition, group), checked), reply) in groups.into_iter().zip(checked).zip(replies) {
        match reply {
            Reply::Missing => {}
            Reply::Stale => {
                left.insert(partition, group);
            }
            Reply::TooFewChunks => {
                left.insert(partition, Group { reach: group.reach.saturating_mul(4), ..group });
            }
            Reply::Overfull(_) => return Err(corrupt()),
            Reply::Done { header, rest } => {
                if let Some(directory) = checked {
                    directory.checked.store(Some(Arc::new(Instant::now())));
                }
                let mut pages = rest.into_iter();
                for at in group.reads {
                    answers[at].header = Some(header);
                    if reads[at].query != Query::Header {
                        let Some(redis::Value::Array(page)) = pages.next() else { return Err(corrupt()) };
                        answers[at].page = decode_page(&reads[at].query, page)?;
                    }
                }
            }
        }
    }
    Ok(left)
}

fn is_check_due(directory: &Directory) -> bool {
    directory.chunks.len() <= ALWAYS_CHECKED_MAX
        || directory.checked.load().as_deref().is_none_or(|checked| checked.elapsed() >= CHECK_PERIOD)
}

/// Builds the call of `read.lua`. No query is for an empty range.
fn call(
    store: &RedisStore,
    partition: Partition,
    directory: &Directory,
    queries: &[&Query],
    reach: usize,
    checks_all: bool,
) -> Call {
    let mut rows = BTreeSet::<usize>::new();
    let mut older = BTreeSet::<usize>::new();
    if checks_all {
        rows.extend(0..directory.first_older);
        older.extend(directory.first_older..directory.chunks.len());
    }
    let mut windows = Vec::new();
    for &query in queries {
        let window = match query {
            Query::Header => continue,
            Query::Row { row, .. } => {
                older.extend(directory.older_of(row));
                let chunk = directory.chunk_of(row);
                Window { chunks: chunk..=chunk, is_cut: false }
            }
            Query::Range { start, end, .. } => {
                let (first, last_in_range) = (directory.chunk_of(start), directory.chunk_of(end));
                let last = last_in_range.min(first.saturating_add(reach - 1));
                let is_cut = last < last_in_range;
                older.extend(directory.older_between(start, if is_cut { &directory.chunks[last].end } else { end }));
                Window { chunks: first..=last, is_cut }
            }
            Query::ReverseRange { start, end, .. } => {
                let (lowest_in_range, highest) = (directory.chunk_of(start), directory.chunk_below(end));
                let lowest = lowest_in_range.max(highest.saturating_sub(reach - 1));
                let is_cut = lowest > lowest_in_range;
                older.extend(directory.older_between(if is_cut { directory.start_of(lowest) } else { start }, end));
                Window { chunks: lowest..=highest, is_cut }
            }
        };
        rows.extend(window.chunks.clone());
        windows.push((query, window));
    }

    let rows = Vec::from_iter(rows);
    let older_chunks = older.iter().map(|at| &directory.chunks[*at]);
    let row_chunks = rows.iter().map(|at| &directory.chunks[*at]);
    let mut command = script_arguments(store, partition, directory, older_chunks, row_chunks);
    command.arg(u32::from(checks_all));
    // Lua counts from 1, and the head and the chunks of older versions come before the hashes.
    let key_index = |chunk: usize| 2 + older.len() + 2 * rows.partition_point(|other| *other < chunk);
    for (query, Window { chunks, is_cut }) in windows {
        add_query(&mut command, query);
        let keys = key_index(*chunks.start())..key_index(*chunks.end());
        command.arg(query.order().origin(keys.clone())).arg(query.order().finish(keys)).arg(u32::from(is_cut));
    }
    Call::script(Script::Read, store.keys().slot(partition), command)
}
