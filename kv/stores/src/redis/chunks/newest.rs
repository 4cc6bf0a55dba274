//! Reads the newest versions of single rows, with the commands of `commands.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;

use seriatim_core::WritePointer;

use super::commands::{Head, Record, chunk_call, head_command, learn_directories, run};
use super::corrupt;
use super::directory::Directory;
use super::flagged_version_of;
use crate::partitions::{Answer, Partition, Query, Read, row_page};
use crate::redis::RedisStore;
use crate::redis::session::Call;
use crate::{StoreError, Versions};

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
        let mut calls = Vec::with_capacity(2 * all.len());
        for (&partition, gets) in &mut all {
            gets.rows.sort_unstable_by_key(|get| get.chunk);
            let chunks = &gets.directory.chunks;
            let names = gets.by_chunk().map(|group| chunks[group[0].chunk].name.as_str());
            let head = head_command(store, partition, names);
            calls.push(Call::on_any_copy(store.keys().slot(partition), head).for_list());
            for group in gets.by_chunk() {
                calls.push(chunk_call(store, partition, &chunks[group[0].chunk].name, group.iter().map(|get| get.row)));
            }
        }

        let mut next_reply = run(store, &calls)?;
        let mut stale = Vec::new();
        for (&partition, gets) in &all {
            let head_reply = next_reply()?;
            let mut head = Head::decode(&head_reply, &gets.directory)?;
            if let Head::Stale(header) | Head::Current { header, .. } = &head {
                gets.empty_ranges.iter().for_each(|at| answers[*at].header = Some(*header));
            }
            if matches!(head, Head::Stale(_)) && !gets.rows.is_empty() {
                stale.push(partition);
            }
            for group in gets.by_chunk() {
                let reply = next_reply()?;
                let found = match &mut head {
                    Head::Missing => continue,
                    Head::Stale(_) => None,
                    Head::Current { header, records } => {
                        Record::take(records)?.versions_in(&reply).map(|versions| (*header, versions))
                    }
                };
                let Some((header, mut versions)) = found else {
                    wanted.extend(group.iter().map(|get| get.at));
                    continue;
                };
                for get in group {
                    let newest = versions.next().ok_or_else(corrupt)?.map(flagged_version_of).transpose()?;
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
