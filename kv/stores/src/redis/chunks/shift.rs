//! Keeps the chunks of a partition within their limit of size, and few, by moving entries between neighbours with
//! `shift.lua`. Each move is atomic and leaves the partition complete, so any process may stop or go on at any time.

use std::{iter, slice};

use redis::Value;

use super::corrupt;
use super::directory::{Chunk, Directory, Kind, encode};
use super::{Reply, random, run_scripts, script_arguments};
use crate::StoreError;
use crate::connections::Request;
use crate::partitions::{APPLY, Partition};
use crate::redis::RedisStore;
use crate::redis::session::{Call, Script};

/// One run of `shift.lua`, which describes the operations.
struct Shift<'d> {
    operation: &'static str,
    directory: &'d Directory,
    source: &'d Chunk,
    target: &'d Chunk,
    /// The bytes of the new directory before the length of the target's new end.
    before: Vec<u8>,
    /// The bytes of the new directory behind the target's new end.
    behind: Vec<u8>,
}

impl Shift<'_> {
    fn run(&self, store: &RedisStore, partition: Partition) -> Result<Reply, StoreError> {
        let both = [self.source, self.target].into_iter();
        let mut command = match self.source.kind {
            Kind::Rows => script_arguments(store, partition, self.directory, iter::empty(), both),
            Kind::Older => script_arguments(store, partition, self.directory, both, iter::empty()),
        };
        store.chunks.add_change_arguments(&mut command);
        command.arg(self.operation).arg(&self.before[..]).arg(&self.behind[..]);
        let call = Call::script(Script::Shift, store.keys().slot(partition), command);
        Ok(run_scripts(store, APPLY, Request::Remove, &[partition], slice::from_ref(&call))?.remove(0))
    }
}

/// Moves entries out of the named chunks until none of them is overfull. Returns false if the partition turns out to be
/// missing.
pub(super) fn relieve(store: &RedisStore, partition: Partition, names: &[Value]) -> Result<bool, StoreError> {
    for name in names {
        let mut is_previous_full = false;
        loop {
            let directory = store.chunks.directory(partition);
            let Some(at) = directory.find(name) else { break };
            let chunks = &directory.chunks;
            let source = &chunks[at];
            // Keys of an ID that is drawn twice exist already. The script then reports a full target.
            let new = Chunk::new(source.kind, random() as u32, &[]);
            let has_previous = at > 0 && chunks[at - 1].kind == source.kind;
            let (operation, target, unchanged) = if has_previous && !is_previous_full {
                ("spill", &chunks[at - 1], &chunks[..at - 1])
            } else {
                ("split", &new, &chunks[..at])
            };
            let before = [encode(unchanged), target.entry_start()].concat();
            let shift =
                Shift { operation, directory: &directory, source, target, before, behind: encode(&chunks[at..]) };
            is_previous_full = match shift.run(store, partition)? {
                Reply::Missing => return Ok(false),
                Reply::Done { .. } => break,
                Reply::Stale => false,
                Reply::Overfull(_) => true,
                Reply::TooFewChunks => return Err(corrupt()),
            };
        }
    }
    Ok(true)
}

/// Merges each of the named chunks into the chunk after it, if there is one and it has room.
pub(super) fn merge(store: &RedisStore, partition: Partition, names: &[Value]) -> Result<(), StoreError> {
    for name in names {
        // If another process has changed the directory meanwhile, the first attempt only learns it.
        for _ in 0..2 {
            let directory = store.chunks.directory(partition);
            let chunks = &directory.chunks;
            let Some(at) = directory.find(name).filter(|at| !chunks[*at].end.is_empty()) else { break };
            let (source, target) = (&chunks[at], &chunks[at + 1]);
            let before = [encode(&chunks[..at]), encode(&chunks[at + 1..])].concat();
            let shift = Shift { operation: "merge", directory: &directory, source, target, before, behind: Vec::new() };
            if !matches!(shift.run(store, partition)?, Reply::Stale) {
                break;
            }
        }
    }
    Ok(())
}
