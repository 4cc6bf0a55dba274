//! Applies steps to the partitions, with `step.lua`.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use redis::Cmd;

use super::corrupt;
use super::{ATTEMPTS_MAX, NO_FLAGS, Reply, restless, run_scripts, script_arguments, shift};
use crate::StoreError;
use crate::connections::Request;
use crate::partitions::{APPLY, Header, Put, Reach, Removal, Step};
use crate::redis::session::{Call, Script};
use crate::redis::{RedisStore, TOMBSTONE, VALUE, add_joined, place};

/// The part of a step that concerns one chunk of rows.
#[derive(Default)]
struct Part<'s> {
    puts: Vec<Put<'s>>,
    overwrites: Vec<Put<'s>>,
    removals: Vec<Removal<'s>>,
}

/// Applies the steps in rounds. A step may have to be sent again, and must not be overtaken by the next step of its
/// partition, so a round has only one step for each partition.
pub(in crate::redis) fn apply(store: &RedisStore, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
    let mut headers: Vec<Option<Header>> = vec![None; steps.len()];
    let mut left = Vec::from_iter(0..steps.len());
    let mut fruitless_rounds = 0;
    while !left.is_empty() {
        let has_applied_some = left.len() < steps.len();
        let ended = if fruitless_rounds < ATTEMPTS_MAX {
            round(store, steps, &left, &mut headers)
        } else {
            Err(restless(APPLY))
        };
        let ended = ended.map_err(|error| match error {
            StoreError::Refused { action, source, .. } if has_applied_some || headers.iter().any(Option::is_some) => {
                StoreError::doubtful(action, source)
            }
            other => other,
        })?;
        fruitless_rounds = if ended.is_empty() { fruitless_rounds + 1 } else { 0 };
        left.retain(|at| !ended.contains(at));
    }
    Ok(headers)
}

/// Sends the first step of each partition among the steps with the indexes `left`, and splits or merges the chunks that
/// the replies name. Returns the indexes of the steps that have their result in `headers` now.
fn round(
    store: &RedisStore,
    steps: &[Step<'_>],
    left: &[usize],
    headers: &mut [Option<Header>],
) -> Result<HashSet<usize>, StoreError> {
    let mut seen = HashSet::new();
    let sent: Vec<usize> = left.iter().copied().filter(|at| seen.insert(steps[*at].partition)).collect();
    let partitions: Vec<_> = sent.iter().map(|at| steps[*at].partition).collect();
    let calls: Vec<_> = sent.iter().map(|at| call(store, &steps[*at])).collect();
    let replies = run_scripts(store, APPLY, Request::applying(steps), &partitions, &calls)?;
    for (at, reply) in sent.iter().zip(&replies) {
        if let Reply::Done { header, .. } = reply {
            headers[*at] = Some(*header);
        }
    }
    let mut ended = HashSet::new();
    for (at, reply) in sent.into_iter().zip(replies) {
        let partition = steps[at].partition;
        let has_ended = match reply {
            Reply::Missing => true,
            Reply::Stale => false,
            Reply::Overfull(names) => !shift::relieve(store, partition, &names)?,
            Reply::TooFewChunks => return Err(corrupt()),
            Reply::Done { rest: nearly_empty, .. } => {
                // The step is done, and a chunk that stays does no harm. Its next removal tries again.
                if let Err(error) = shift::merge(store, partition, &nearly_empty) {
                    tracing::debug!("two keys of partition {partition} were not merged: {error}");
                }
                true
            }
        };
        if has_ended {
            ended.insert(at);
        }
    }
    Ok(ended)
}

/// Builds the call of `step.lua`. It declares only the chunks that the step may touch.
fn call(store: &RedisStore, step: &Step<'_>) -> Call {
    let directory = store.chunks.directory(step.partition);
    let mut parts = BTreeMap::<usize, Part<'_>>::new();
    let mut older = BTreeSet::<usize>::new();
    let mut belows = Vec::new();
    for put in &step.puts {
        parts.entry(directory.chunk_of(put.row)).or_default().puts.push(*put);
        older.extend(directory.older_of(put.row));
    }
    for overwrite in &step.overwrites {
        parts.entry(directory.chunk_of(overwrite.row)).or_default().overwrites.push(*overwrite);
        if overwrite.value.is_none() {
            older.extend(directory.older_of(overwrite.row));
        }
    }
    for removal in &step.removals {
        match removal.reach {
            Reach::Below => belows.push(removal),
            _ => parts.entry(directory.chunk_of(removal.row)).or_default().removals.push(*removal),
        }
        older.extend(directory.older_of(removal.row));
    }

    let older_chunks = older.iter().map(|at| &directory.chunks[*at]);
    let row_chunks = parts.keys().map(|at| &directory.chunks[*at]);
    let mut command = script_arguments(store, step.partition, &directory, older_chunks, row_chunks);
    store.chunks.add_change_arguments(&mut command);
    command.arg(step.terms()).arg(step.removals.len()).arg(belows.len());
    for removal in belows {
        command.arg(removal.row).arg(&place(removal.version)[..]);
    }
    for part in parts.values() {
        add_part(&mut command, part);
    }
    Call::script(Script::Step, store.keys().slot(step.partition), command)
}

fn add_part(command: &mut Cmd, Part { puts, overwrites, removals }: &Part<'_>) {
    command.arg(puts.len()).arg(overwrites.len()).arg(removals.len());
    let written_rows = puts.iter().chain(overwrites).map(|put| put.row);
    for row in written_rows.chain(removals.iter().map(|removal| removal.row)) {
        command.arg(row);
    }
    for put in puts {
        add_version(command, put);
    }
    for overwrite in overwrites {
        if overwrite.value.is_some() {
            add_version(command, overwrite);
        } else {
            command.arg("");
        }
    }
    for removal in removals {
        let reach = match removal.reach {
            Reach::Only => b"0",
            Reach::Hidden => b"1",
            Reach::UpTo => b"2",
            Reach::Below => unreachable!("these removals are sent by themselves"),
        };
        add_joined(command, &[&place(removal.version)[..], &reach[..]]);
    }
}

fn add_version(command: &mut Cmd, put: &Put<'_>) {
    let kind_and_flags = [if put.value.is_some() { VALUE } else { TOMBSTONE }, NO_FLAGS];
    add_joined(command, &[&place(put.version)[..], &kind_and_flags[..], put.value.unwrap_or_default()]);
}
