//! Makes a call to a store on behalf of an operator's command, in the table server.

use std::time::Duration;

use super::encoding::{Encode, Input, Unreadable};
use super::{Confirmed, Description, Operation, Space};
use crate::partitions::{Answer, Layout, LocalFiles, Partition, Partitions, Put, Read, Step, StoreScan, Upgradable};
use crate::{DynStore, StoreError};

/// A call's reads go on until their answers have this many bytes. The command asks again for the others.
const ANSWER_BYTES: usize = 4 << 20;
/// The number of reads that are made before anything is known about the size of their answers.
const READS_FIRST: usize = 4;
/// While the answers are small, each further call to the store takes this many times the reads so far.
const READS_GROWTH: usize = 16;

/// One call to one store.
pub struct StoreCall<'a> {
    pub operation: Operation,
    /// The layout whose partitions the call means, during an upgrade.
    pub side: Option<Layout>,
    pub arguments: Input<'a>,
    /// Whether the server is stopping, which ends a long wait.
    pub is_stopping: &'a dyn Fn() -> bool,
}

impl StoreCall<'_> {
    /// Makes the call, and appends its result or its error to `out`.
    pub fn answer(mut self, store: &dyn DynStore, out: &mut Vec<u8>) -> Result<(), Unreadable> {
        let input = &mut self.arguments;
        let Some(partitions) = store.partitions() else {
            refuse("keep partitions", "it has none", out);
            return Ok(());
        };
        match self.operation {
            Operation::Describe => {
                let description = Description {
                    row_bytes_max: store.row_bytes_max(),
                    location: store.location(),
                    syncs_slowly: partitions.syncs_slowly(),
                };
                succeed(Some(description), out);
            }
            Operation::Versions => store.versions_page(input.take()?, input.take()?, input.take_last()?).encode_to(out),
            Operation::Scan => {
                store.scan(input.take()?, input.take()?, input.take()?, input.take_last()?).encode_to(out);
            }
            Operation::UpgradeStage
            | Operation::UpgradeRoom
            | Operation::CheckUpgradeRights
            | Operation::Fence
            | Operation::DropOld
            | Operation::FinishUpgrade => match partitions.upgradable() {
                Some(upgradable) => self.upgrade(upgradable, out)?,
                None => refuse("be upgraded", "it has only one layout", out),
            },
            Operation::Space
            | Operation::LostRanges
            | Operation::MayHaveLost
            | Operation::Restore
            | Operation::RemoveUnrestored
            | Operation::EndLoss => match partitions.local_files() {
                Some(files) => self.use_files(files, out)?,
                None => refuse("tell of its files", "it is not embedded", out),
            },
            _ => match (self.side, partitions.upgradable()) {
                (None, _) => self.use_partitions(partitions, out)?,
                (Some(layout), Some(upgradable)) => self.use_partitions(&*upgradable.side(layout), out)?,
                (Some(_), None) => refuse("be upgraded", "it has only one layout", out),
            },
        }
        Ok(())
    }

    fn use_partitions(&mut self, store: &dyn Partitions, out: &mut Vec<u8>) -> Result<(), Unreadable> {
        let is_stopping = self.is_stopping;
        let input = &mut self.arguments;
        match self.operation {
            Operation::Manifest => store.manifest().encode_to(out),
            Operation::CheckCreation => store.check_creation().encode_to(out),
            Operation::Create => {
                let layout = input.take()?;
                let manifest = input.take()?;
                let partitions: Vec<Partition> = input.take()?;
                store.create(layout, manifest, &partitions, input.take_last()?).encode_to(out);
            }
            Operation::Layout => store.layout().encode_to(out),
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

    fn upgrade(&mut self, store: &dyn Upgradable, out: &mut Vec<u8>) -> Result<(), Unreadable> {
        let input = &mut self.arguments;
        match self.operation {
            Operation::UpgradeStage => store.stage().encode_to(out),
            Operation::UpgradeRoom => store.room(input.take()?, input.take_last()?).encode_to(out),
            Operation::CheckUpgradeRights => store.check_rights(&input.take_last::<Vec<Partition>>()?).encode_to(out),
            Operation::Fence => store.fence(&input.take_last::<Vec<Partition>>()?).encode_to(out),
            Operation::DropOld => store.drop_old(input.take_last()?).encode_to(out),
            Operation::FinishUpgrade => store.finish().encode_to(out),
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

fn refuse(action: &'static str, why: &'static str, out: &mut Vec<u8>) {
    fail(StoreError::Refused { action, source: why.into() }, out);
}

/// Answers the first of `reads`, until the answers have [`ANSWER_BYTES`]. A command asks for hundreds of rows at a
/// time, which would take gigabytes of the server's memory if their values are large.
fn read_first(store: &dyn Partitions, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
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
