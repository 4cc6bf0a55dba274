//! Messages for atomic batches: recording, applier leases and admin operations.

use seriatim_types::{
    BATCH_PARTS_MAX, ChangeSet, CommitError, STORE_NAME_BYTES_MAX, STORES_MAX, Status, StoreName, WritePointer,
};

use crate::bytes::{Reader, put_text, put_u64, put_varint};
use crate::error::DecodeError;
use crate::frame::Op;
use crate::items::{put_commit_item, take_commit_item};
use crate::outcome::{put_checkpoint, put_status, take_commit_error, take_status};
use crate::stores::{check_name, take_bool, take_name};

/// A transaction to be recorded with its writes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecordRequest<'a> {
    /// The transaction.
    pub tx: WritePointer,
    /// The batch read nothing: it gets a version above all commits and is not checked against them.
    pub blind: bool,
    /// Checkpoints that the client knows of.
    pub checkpoints: u32,
    /// Its changes, as in a commit.
    pub changes: ChangeSet,
    /// The writes for each store; see [`Writes`](crate::Writes).
    pub parts: Vec<(&'a str, &'a [u8])>,
}

/// An admin operation on a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum BatchAction {
    /// Quarantines the batch: no applier gets it until it is retried.
    SetAside = 0,
    /// Makes the batch available to appliers at once.
    Retry = 1,
    /// Invalidates the batch. Writes that were already applied stay invisible.
    Discard = 2,
}

/// A request about batches.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BatchRequest<'a> {
    /// See [`Op::Record`].
    Record(Box<RecordRequest<'a>>),
    /// See [`Op::LeaseBatches`].
    Lease {
        /// Stores that the applier reaches.
        stores: Vec<&'a str>,
        /// Maximum number of batches.
        max: u32,
        /// Lease duration in ms; at most 30 s.
        lease_ms: u64,
    },
    /// See [`Op::BatchApplied`].
    Applied {
        /// The transaction.
        tx: WritePointer,
        /// One bit for each part, the lowest for the first.
        parts: u64,
    },
    /// See [`Op::BatchFailed`].
    Failed {
        /// The transaction.
        tx: WritePointer,
        /// The writes cannot be decoded, so no applier can succeed and the batch needs an operator.
        unreadable: bool,
    },
    /// See [`Op::ListBatches`].
    List {
        /// List only batches with greater pointers.
        after: WritePointer,
        /// Maximum number of batches.
        max: u32,
        /// Include their writes.
        with_writes: bool,
    },
    /// See [`Op::ManageBatch`].
    Manage {
        /// The transaction.
        tx: WritePointer,
        /// The operation.
        act: BatchAction,
    },
}

impl<'a> BatchRequest<'a> {
    /// The operation.
    pub fn op(&self) -> Op {
        match self {
            BatchRequest::Record(_) => Op::Record,
            BatchRequest::Lease { .. } => Op::LeaseBatches,
            BatchRequest::Applied { .. } => Op::BatchApplied,
            BatchRequest::Failed { .. } => Op::BatchFailed,
            BatchRequest::List { .. } => Op::ListBatches,
            BatchRequest::Manage { .. } => Op::ManageBatch,
        }
    }

    /// Checks the names of its stores, as the server does when it decodes the request.
    ///
    /// # Errors
    /// If a name is empty or too long, or there are too many.
    pub fn check(&self) -> Result<(), DecodeError> {
        match self {
            BatchRequest::Record(record) => record.parts.iter().try_for_each(|(store, _)| check_name(store)),
            BatchRequest::Lease { stores, .. } if stores.len() > STORES_MAX => {
                Err(DecodeError::OutOfRange { what: "number of stores", value: stores.len() as u64 })
            }
            BatchRequest::Lease { stores, .. } => stores.iter().try_for_each(|store| check_name(store)),
            _ => Ok(()),
        }
    }

    /// Bytes of writes and IDs that the server must log; 0 except for `Record`.
    pub fn recorded_bytes(&self) -> usize {
        match self {
            BatchRequest::Record(record) => {
                record.parts.iter().map(|(_, writes)| writes.len()).sum::<usize>() + 8 * record.changes.len()
            }
            _ => 0,
        }
    }

    pub(crate) fn encode(&self, body: &mut Vec<u8>) {
        match self {
            BatchRequest::Record(record) => {
                let RecordRequest { tx, blind, checkpoints, changes, parts } = &**record;
                let changes = seriatim_types::Changes::Given(changes);
                put_commit_item(body, *tx, seriatim_types::Submission { changes, checkpoints: *checkpoints });
                body.extend_from_slice(&[u8::from(*blind), parts.len() as u8]);
                for (store, writes) in parts {
                    put_text(body, store);
                    put_varint(body, writes.len() as u64);
                    body.extend_from_slice(writes);
                }
            }
            BatchRequest::Lease { stores, max, lease_ms } => {
                put_varint(body, u64::from(*max));
                put_varint(body, *lease_ms);
                stores.iter().for_each(|store| put_text(body, store));
            }
            BatchRequest::Applied { tx, parts } => {
                put_u64(body, tx.0);
                put_u64(body, *parts);
            }
            BatchRequest::Failed { tx, unreadable } => {
                put_u64(body, tx.0);
                body.push(u8::from(*unreadable));
            }
            BatchRequest::List { after, max, with_writes } => {
                put_u64(body, after.0);
                put_varint(body, u64::from(*max));
                body.push(u8::from(*with_writes));
            }
            BatchRequest::Manage { tx, act } => {
                put_u64(body, tx.0);
                body.push(*act as u8);
            }
        }
    }

    pub(crate) fn take(op: Op, reader: &mut Reader<'a>) -> Result<BatchRequest<'a>, DecodeError> {
        Ok(match op {
            Op::Record => BatchRequest::Record(Box::new(take_record(reader)?)),
            Op::LeaseBatches => {
                let (max, lease_ms, mut stores) =
                    (reader.varint_u32("number of batches")?, reader.varint()?, Vec::new());
                while !reader.is_empty() {
                    if stores.len() == STORES_MAX {
                        return Err(DecodeError::OutOfRange { what: "number of stores", value: STORES_MAX as u64 + 1 });
                    }
                    stores.push(take_name(reader)?);
                }
                BatchRequest::Lease { stores, max, lease_ms }
            }
            Op::BatchApplied => BatchRequest::Applied { tx: reader.pointer()?, parts: reader.u64()? },
            Op::BatchFailed => BatchRequest::Failed { tx: reader.pointer()?, unreadable: take_bool(reader)? },
            Op::ListBatches => {
                let (after, max) = (reader.pointer()?, reader.varint_u32("number of batches")?);
                BatchRequest::List { after, max, with_writes: take_bool(reader)? }
            }
            Op::ManageBatch => {
                let (tx, code) = (reader.pointer()?, reader.u8()?);
                let act = match code {
                    0 => BatchAction::SetAside,
                    1 => BatchAction::Retry,
                    2 => BatchAction::Discard,
                    _ => return Err(DecodeError::UnknownNumber { what: "batch action", code: code.into() }),
                };
                BatchRequest::Manage { tx, act }
            }
            other => unreachable!("{other:?} is not a batch operation"),
        })
    }
}

fn take_record<'a>(reader: &mut Reader<'a>) -> Result<RecordRequest<'a>, DecodeError> {
    let item = take_commit_item(reader)?;
    if item.checked.is_some() {
        return Err(DecodeError::UnknownFlags { what: "item of a record", flags: 8 });
    }
    let (blind, count) = (take_bool(reader)?, usize::from(reader.u8()?));
    let mut parts = Vec::with_capacity(count.min(BATCH_PARTS_MAX));
    for _ in 0..count {
        let store = take_name(reader)?;
        let length = reader.varint()?;
        parts.push((store, reader.bytes(length)?));
    }
    Ok(RecordRequest { tx: item.tx, blind, checkpoints: item.checkpoints, changes: item.change_set(), parts })
}

/// The result of recording a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Recorded {
    /// The version of its writes.
    pub version: WritePointer,
    /// Duration of the recording client's exclusive lease, in ms from the recording.
    pub lease_ms: u64,
}

/// A batch that is recorded and not committed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BatchInfo {
    /// The transaction.
    pub tx: WritePointer,
    /// The version of its writes.
    pub version: WritePointer,
    /// When it was recorded, in ms since the Unix epoch.
    pub at_ms: u64,
    /// Number of failed attempts to apply it in this run of the server.
    pub failed: u32,
    /// The parts that are applied: one bit for each, the lowest for the first.
    pub applied: u64,
    /// True if it is quarantined and waits for an operator.
    pub is_aside: bool,
    /// Its parts.
    pub parts: Vec<PartInfo>,
}

/// A batch's writes to one store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PartInfo {
    /// The store.
    pub store: StoreName,
    /// Bytes of its writes.
    pub bytes: u64,
    /// Its writes, if they were asked for: see [`Writes`](crate::Writes).
    pub writes: Option<Vec<u8>>,
}

/// The answer to a [`BatchRequest`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BatchReply {
    /// To `Record`. A repeated request gets the earlier result.
    Recorded(Result<Recorded, CommitError>),
    /// To `Lease`: the leased batches. Parts that are applied or belong to other stores come without writes.
    Leased(Vec<BatchInfo>),
    /// To `Applied`: `Committed` once all parts are applied, `Recorded` before.
    Applied(Status),
    /// To `Failed`.
    Failed(Status),
    /// To `List`.
    Listed(Vec<BatchInfo>),
    /// To `Manage`: the transaction's status.
    Managed(Status),
}

impl BatchReply {
    /// The operation that it answers.
    pub fn op(&self) -> Op {
        match self {
            BatchReply::Recorded(_) => Op::Record,
            BatchReply::Leased(_) => Op::LeaseBatches,
            BatchReply::Applied(_) => Op::BatchApplied,
            BatchReply::Failed(_) => Op::BatchFailed,
            BatchReply::Listed(_) => Op::ListBatches,
            BatchReply::Managed(_) => Op::ManageBatch,
        }
    }

    pub(crate) fn encode(&self, body: &mut Vec<u8>) {
        match self {
            BatchReply::Recorded(recorded) => {
                put_checkpoint(body, &recorded.clone().map(|recorded| recorded.version));
                put_varint(body, recorded.as_ref().map_or(0, |recorded| recorded.lease_ms));
            }
            BatchReply::Leased(lines) | BatchReply::Listed(lines) => lines.iter().for_each(|line| line.encode(body)),
            BatchReply::Applied(status) | BatchReply::Failed(status) | BatchReply::Managed(status) => {
                put_status(body, *status);
            }
        }
    }

    pub(crate) fn take(op: Op, reader: &mut Reader<'_>) -> Result<BatchReply, DecodeError> {
        Ok(match op {
            Op::Record => {
                let version = take_commit_error(reader, Reader::pointer)?;
                let lease_ms = reader.varint()?;
                if version.is_err() && lease_ms != 0 {
                    return Err(DecodeError::OutOfRange { what: "lease of a refused batch", value: lease_ms });
                }
                BatchReply::Recorded(version.map(|version| Recorded { version, lease_ms }))
            }
            Op::LeaseBatches => BatchReply::Leased(BatchInfo::take_all(reader)?),
            Op::ListBatches => BatchReply::Listed(BatchInfo::take_all(reader)?),
            Op::BatchApplied => BatchReply::Applied(take_status(reader)?),
            Op::BatchFailed => BatchReply::Failed(take_status(reader)?),
            Op::ManageBatch => BatchReply::Managed(take_status(reader)?),
            other => unreachable!("{other:?} is not a batch operation"),
        })
    }
}

impl BatchInfo {
    fn encode(&self, body: &mut Vec<u8>) {
        put_u64(body, self.tx.0);
        put_u64(body, self.version.0);
        put_varint(body, self.at_ms);
        put_varint(body, u64::from(self.failed));
        put_u64(body, self.applied);
        body.extend_from_slice(&[u8::from(self.is_aside), self.parts.len() as u8]);
        for part in &self.parts {
            put_text(body, part.store.as_str());
            put_varint(body, part.bytes);
            body.push(u8::from(part.writes.is_some()));
            body.extend_from_slice(part.writes.as_deref().unwrap_or_default());
        }
    }

    fn take_all(reader: &mut Reader<'_>) -> Result<Vec<BatchInfo>, DecodeError> {
        let mut lines = Vec::new();
        while !reader.is_empty() {
            lines.push(BatchInfo::take(reader)?);
        }
        Ok(lines)
    }

    fn take(reader: &mut Reader<'_>) -> Result<BatchInfo, DecodeError> {
        let (tx, version, at_ms) = (reader.pointer()?, reader.pointer()?, reader.varint()?);
        let (failed, applied) = (reader.varint_u32("number of attempts")?, reader.u64()?);
        let (is_aside, count) = (take_bool(reader)?, reader.u8()?);
        let mut parts = Vec::new();
        for _ in 0..count {
            let name = take_name(reader)?;
            let too_long = |_| DecodeError::OutOfRange {
                what: "length of a store's name",
                value: STORE_NAME_BYTES_MAX as u64 + 1,
            };
            let store = StoreName::new(name).map_err(too_long)?;
            let bytes = reader.varint()?;
            let writes = if take_bool(reader)? { Some(reader.bytes(bytes)?.to_vec()) } else { None };
            parts.push(PartInfo { store, bytes, writes });
        }
        Ok(BatchInfo { tx, version, at_ms, failed, applied, is_aside, parts })
    }
}
