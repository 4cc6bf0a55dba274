//! Makes a call to a store on behalf of an operator's command, in the table server.

use std::time::Duration;

use super::encoding::{Encode, Input, Unreadable};
use super::{Confirmed, Description, Operation, Space};
use crate::StoreError;
use crate::partitions::{Answer, LocalFiles, Partition, Put, Read, Step, Store, StoreScan};

/// A call's reads go on until their answers have this many bytes. The command asks again for the others.
const ANSWER_BYTES: usize = 4 << 20;
/// The number of reads that are made before anything is known about the size of their answers.
const READS_FIRST: usize = 4;
/// While the answers are small, each further call to the store takes this many times the reads so far.
const READS_GROWTH: usize = 16;

/// One call to one store.
pub struct StoreCall<'a> {
    pub operation: Operation,
    pub arguments: Input<'a>,
    /// Whether the server is stopping, which ends a long wait.
    pub is_stopping: &'a dyn Fn() -> bool,
}

impl StoreCall<'_> {
    /// Makes the call, and appends its result or its error to `out`.
    pub fn answer(mut self, store: &dyn Store, out: &mut Vec<u8>) -> Result<(), Unreadable> {
        match self.operation {
            Operation::Describe => {
                let description = Description {
                    row_bytes_max: store.row_bytes_max(),
                    location: store.location(),
                    syncs_slowly: store.syncs_slowly(),
                };
                succeed(Some(description), out);
            }
            Operation::Space
            | Operation::LostRanges
            | Operation::MayHaveLost
            | Operation::Restore
            | Operation::RemoveUnrestored
            | Operation::EndLoss => match store.local_files() {
                Some(files) => self.use_files(files, out)?,
                None => fail(StoreError::refused("tell of its files", "it is not embedded"), out),
            },
            _ => self.use_partitions(store, out)?,
        }
        Ok(())
    }

    fn use_partitions(&mut self, store: &dyn Store, out: &mut Vec<u8>) -> Result<(), Unreadable> {
        let is_stopping = self.is_stopping;
        let input = &mut self.arguments;
        match self.operation {
            Operation::Manifest => store.manifest().encode_to(out),
            Operation::CheckCreation => store.check_creation().encode_to(out),
            Operation::Create => {
                let manifest = input.take()?;
                let partitions: Vec<Partition> = input.take()?;
                store.create(manifest, &partitions, input.take_last()?).encode_to(out);
            }
            Operation::Add => store.add(input.take()?, input.take_last()?).encode_to(out),
            Operation::Read => read_first(store, &input.take_last::<Vec<Read>>()?).encode_to(out),
            Operation::ScanPartitions => {
                let partitions: Vec<Partition> = input.take()?;
                let scan = StoreScan {
                    partitions: &partitions,
                    start: input.take()?,
                    end: input.take()?,
                    order: input.take()?,
                    at_most: input.take()?,
                    limits: input.take()?,
                    bytes: input.take_last()?,
                };
                store.scan_partitions(&scan).encode_to(out);
            }
            Operation::Apply => store.apply(&input.take_last::<Vec<Step<'_>>>()?).encode_to(out),
            Operation::ReplaceHeader => {
                store.replace_header(input.take()?, input.take()?, input.take_last()?).encode_to(out);
            }
            Operation::Confirm => {
                let partitions: Vec<Partition> = input.take()?;
                let replicas = input.take()?;
                let asked_wait = Duration::from_millis(input.take_last::<u32>()?.into());
                let wait = || if is_stopping() { Duration::ZERO } else { asked_wait };
                let explained = |confirmation| Confirmed { confirmation, why_unconfirmed: store.why_unconfirmed() };
                store.confirm(&partitions, replicas, &wait).map(explained).encode_to(out);
            }
            Operation::Risk => succeed(store.risk(), out),
            Operation::Reconnect => {
                store.reconnect();
                succeed((), out);
            }
            Operation::ReclaimSpace => {
                store.reclaim_space(&mut || is_stopping());
                succeed((), out);
            }
            _ => return Err(Unreadable),
        }
        Ok(())
    }

    fn use_files(&mut self, files: &dyn LocalFiles, out: &mut Vec<u8>) -> Result<(), Unreadable> {
        let input = &mut self.arguments;
        match self.operation {
            Operation::Space => succeed(Space { volume: files.volume(), crowding: files.crowding() }, out),
            Operation::LostRanges => succeed(files.damage().lost, out),
            Operation::MayHaveLost => succeed(files.may_have_lost(input.take()?, input.take_last()?), out),
            Operation::Restore => {
                files.restore(input.take()?, input.take()?, &input.take_last::<Vec<Put<'_>>>()?).encode_to(out);
            }
            Operation::RemoveUnrestored => files.remove_unrestored(input.take_last()?).encode_to(out),
            Operation::EndLoss => files.end_loss(input.take_last()?).encode_to(out),
            _ => return Err(Unreadable),
        }
        Ok(())
    }
}

/// Appends the answer to a call that cannot fail.
pub fn succeed(result: impl Encode, out: &mut Vec<u8>) {
    Ok::<_, StoreError>(result).encode_to(out);
}

/// Appends the answer to a call that has failed.
pub fn fail(error: StoreError, out: &mut Vec<u8>) {
    Err::<(), _>(error).encode_to(out);
}

/// Answers the first of `reads`, until the answers have [`ANSWER_BYTES`]. A command asks for hundreds of rows at a
/// time, which would take gigabytes of the server's memory if their values are large.
fn read_first(store: &dyn Store, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
    let mut answers: Vec<Answer> = Vec::new();
    let mut bytes = 0;
    let mut count = READS_FIRST;
    while answers.len() < reads.len() && bytes < ANSWER_BYTES {
        let unanswered = &reads[answers.len()..];
        let further = store.read(&unanswered[..count.min(unanswered.len())])?;
        bytes += further.iter().map(bytes_of).sum::<usize>();
        answers.extend(further);
        let mean_bytes = bytes / answers.len() + 1;
        count = (ANSWER_BYTES.saturating_sub(bytes) / mean_bytes).clamp(1, READS_GROWTH * answers.len());
    }
    Ok(answers)
}

fn bytes_of(answer: &Answer) -> usize {
    let versions = answer.page.rows.iter().flat_map(|found| &found.versions.newest);
    let values: usize = versions.map(|version| version.value.as_ref().map_or(0, Vec::len)).sum();
    values + answer.page.rows.iter().map(|found| found.row.len()).sum::<usize>()
}
