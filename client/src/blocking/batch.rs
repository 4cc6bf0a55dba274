//! Atomic batches: writes to several stores are recorded in the sequencer's log, then applied by the client or by any
//! applier.
//!
//! ```no_run
//! use seriatim_client::{Client, ClientOptions, Writes};
//!
//! # fn main() -> Result<(), seriatim_client::Error> {
//! let client = Client::connect("127.0.0.1:7600", ClientOptions::default())?;
//! let mut writes = Writes::new();
//! writes.put("bern", b"alice", b"70").put("rome", b"bob", b"30");
//! // From here on both are going to be written, whatever becomes of this process.
//! let recorded = client.record(&writes)?;
//! // Write them now, under `recorded.version`, or leave them to an applier of your own: `Client::lease_batches`. Then:
//! let csn = client.batch_applied(recorded.tx, recorded.all_parts())?;
//! # let _ = csn;
//! # Ok(()) }
//! ```
//!
//! A write is a whole value or a deletion. The API has no increments, because a batch may be applied twice, and no
//! client timestamps, because the sequencer assigns the version.

use seriatim_types::{
    BATCH_PARTS_MAX, BeginOptions, ChangeId, ChangeSet, CommitError, CommitNumber, Kind, Status, WritePointer,
    all_parts,
};
use seriatim_wire::{BatchAction, BatchInfo, BatchReply, BatchRequest, RecordRequest, Recorded, put_write};

use crate::blocking::client::Client;
use crate::blocking::tx::Tx;
use crate::connection::call::{Call, Done};
use crate::connection::call_retry::{self, poll_once};
use crate::connection::handle::Handle;
use crate::error::{Error, Outcome};

/// The writes of an atomic batch, by store name. Each is a whole value or a deletion, so applying it twice is safe.
#[derive(Clone, Debug, Default)]
pub struct Writes {
    parts: Vec<(String, Vec<u8>)>,
    changes: ChangeSet,
}

impl Writes {
    /// No writes.
    pub fn new() -> Writes {
        Writes::default()
    }

    /// Sets the value of a key.
    ///
    /// Conflict detection uses only the key, not the store. If stores use the same keys for different data, include the
    /// store's name in the key.
    pub fn put(&mut self, store: &str, key: &[u8], value: &[u8]) -> &mut Writes {
        self.write(store, key, Some(value))
    }

    /// Deletes a key.
    pub fn delete(&mut self, store: &str, key: &[u8]) -> &mut Writes {
        self.write(store, key, None)
    }

    /// Appends bytes in an encoding of your own to a store's part, for an applier of your own. Declare their keys with
    /// [`changes_mut`](Writes::changes_mut), and do not call `put` or `delete` for that store. Applying them twice must be safe.
    pub fn append_encoded(&mut self, store: &str, bytes: &[u8]) -> &mut Writes {
        self.part(store).extend_from_slice(bytes);
        self
    }

    fn write(&mut self, store: &str, key: &[u8], value: Option<&[u8]>) -> &mut Writes {
        put_write(self.part(store), key, value);
        self.changes.writes.push(ChangeId::of(key));
        self
    }

    fn part(&mut self, store: &str) -> &mut Vec<u8> {
        let at = self.parts.iter().position(|(name, _)| name == store).unwrap_or_else(|| {
            self.parts.push((store.to_owned(), Vec::new()));
            self.parts.len() - 1
        });
        &mut self.parts[at].1
    }

    fn digest(&self) -> u64 {
        let pieces = self.parts().flat_map(|(store, writes)| [store.as_bytes(), writes]);
        let sums: Vec<u8> = pieces.flat_map(|piece| ChangeId::of(piece).0.to_le_bytes()).collect();
        ChangeId::of(&sums).0
    }

    /// The change set, for adding the reads and range marks of a serializable transaction. It already contains the
    /// writes.
    pub fn changes_mut(&mut self) -> &mut ChangeSet {
        &mut self.changes
    }

    /// Each store's name and encoded writes, which [`seriatim_wire::Writes`] decodes.
    pub fn parts(&self) -> impl ExactSizeIterator<Item = (&str, &[u8])> {
        self.parts.iter().map(|(store, writes)| (store.as_str(), writes.as_slice()))
    }
}

/// An atomic batch that is durable in the log. It will be applied even if the client fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecordedBatch {
    /// The transaction, for [`Client::status`] and [`Client::batch_applied`].
    pub tx: WritePointer,
    /// The version to write under.
    pub version: WritePointer,
    /// Duration of this client's exclusive lease in ms, counted from before the request. 0 if another applier may have
    /// the batch already.
    pub lease_ms: u64,
    /// Set if a reply was lost and another applier has committed the batch meanwhile. `version` is then meaningless.
    pub committed: Option<CommitNumber>,
    parts: usize,
}

impl RecordedBatch {
    /// The bit mask of all parts, for [`Client::batch_applied`].
    pub fn all_parts(&self) -> u64 {
        all_parts(self.parts)
    }
}

impl Client {
    /// Records blind writes, which depend on no reads, as an atomic batch. They conflict only with an unapplied batch
    /// that writes one of the same keys. Durable when it returns.
    ///
    /// # Errors
    /// [`Error::Commit`] if the batch was refused: nothing is written. [`Error::Unknown`] if no reply came in time:
    /// [`Client::settle`] shows whether the batch is recorded.
    pub fn record(&self, writes: &Writes) -> Result<RecordedBatch, Error> {
        let tx = self.begin(BeginOptions { deferred: true, ..BeginOptions::default() })?;
        tx.record(writes, true)
    }

    /// Records encoded writes for any transaction, identified by its write pointer.
    ///
    /// # Errors
    /// As [`Client::record`].
    pub fn record_as(&self, request: RecordRequest<'_>) -> Result<Recorded, Error> {
        send_record(self.connection(), request, &mut false)
    }

    /// Reports parts of a batch as durable in their stores; bit 0 is the first part. The last part commits the batch
    /// and makes all of it visible. Returns `None` while parts are missing. A mask of 0 returns the batch untried.
    ///
    /// # Errors
    /// Connection and server errors. [`Error::NotCommitted`] if an operator has discarded the batch.
    pub fn batch_applied(&self, tx: WritePointer, parts: u64) -> Result<Option<CommitNumber>, Error> {
        match self.ask_of_batch(&BatchRequest::Applied { tx, parts })? {
            BatchReply::Applied(Status::Committed(csn)) => Ok(Some(csn)),
            BatchReply::Applied(Status::Recorded | Status::Deciding) => Ok(None),
            BatchReply::Applied(ended) => Err(Error::NotCommitted { tx, ended }),
            other => Err(unexpected(other)),
        }
    }

    /// Reports that a batch could not be applied, and returns its status. An `unreadable` batch is set aside for an
    /// operator.
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn batch_failed(&self, tx: WritePointer, unreadable: bool) -> Result<Status, Error> {
        match self.ask_of_batch(&BatchRequest::Failed { tx, unreadable })? {
            BatchReply::Failed(status) => Ok(status),
            other => Err(unexpected(other)),
        }
    }

    /// Leases at most `max` unleased batches that write to one of `stores`, for `lease_ms` (at most 30 s). They come
    /// oldest first, starting after those of the previous lease. Write their parts, then call
    /// [`Client::batch_applied`]. Stop writing when the lease expires, counted from before this call.
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn lease_batches(&self, stores: &[&str], max: u32, lease_ms: u64) -> Result<Vec<BatchInfo>, Error> {
        match self.ask_of_batch(&BatchRequest::Lease { stores: stores.to_vec(), max, lease_ms })? {
            BatchReply::Leased(batches) => Ok(batches),
            other => Err(unexpected(other)),
        }
    }

    /// Lists uncommitted batches after `after`, in transaction order: at most 1000 batches and 4 MiB.
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn list_batches(&self, after: WritePointer, max: u32, with_writes: bool) -> Result<Vec<BatchInfo>, Error> {
        match self.ask_of_batch(&BatchRequest::List { after, max, with_writes })? {
            BatchReply::Listed(batches) => Ok(batches),
            other => Err(unexpected(other)),
        }
    }

    /// Sets a batch aside, retries it or discards it. Returns its new status.
    ///
    /// # Errors
    /// Connection and server errors.
    pub fn manage_batch(&self, tx: WritePointer, act: BatchAction) -> Result<Status, Error> {
        match self.ask_of_batch(&BatchRequest::Manage { tx, act })? {
            BatchReply::Managed(status) => Ok(status),
            other => Err(unexpected(other)),
        }
    }

    fn ask_of_batch(&self, request: &BatchRequest<'_>) -> Result<BatchReply, Error> {
        request.check().map_err(Error::InvalidArgument)?;
        match self.ask(Call::Batch(request))? {
            Done::Batch(reply) => Ok(reply),
            other => Err(other.unexpected()),
        }
    }
}

impl Tx {
    /// Commits as an atomic batch, with writes that are in no store yet. After it returns, they will be applied even if
    /// this process dies, and become visible together. Begin the transaction as [`deferred`](BeginOptions::deferred).
    ///
    /// The batch's version is the transaction's first pointer, so writes under a [checkpoint](Tx::checkpoint) would hide its own.
    ///
    /// # Errors
    /// As [`Client::record`]. It may be repeated with the same writes; others are [`Error::OtherWrites`].
    pub fn commit_with(&self, writes: &Writes) -> Result<RecordedBatch, Error> {
        self.record(writes, false)
    }

    fn record(&self, writes: &Writes, blind: bool) -> Result<RecordedBatch, Error> {
        self.check_committable()?;
        let tx = self.id();
        if self.options().kind == Kind::Long {
            return Err(Error::Commit(CommitError::LongWithChanges { tx }));
        }
        let checkpoints = self.checkpoints().len() as u32;
        let (changes, parts) = (writes.changes.clone(), writes.parts().collect());
        let request = RecordRequest { tx, blind, checkpoints, changes, parts };
        match self.record_once(writes.digest(), |was_sent| send_record(self.connection(), request, was_sent)) {
            Ok(recorded) => {
                self.hand_over();
                let (version, lease_ms) = (recorded.version, recorded.lease_ms);
                Ok(RecordedBatch { tx, version, lease_ms, committed: None, parts: writes.parts.len() })
            }
            Err(error) if let Outcome::Committed(csn) = error.outcome() => {
                self.hand_over();
                Ok(RecordedBatch { tx, version: tx, lease_ms: 0, committed: Some(csn), parts: writes.parts.len() })
            }
            Err(error) => {
                self.learn_outcome(&Err(error.clone()));
                Err(error)
            }
        }
    }
}

fn send_record(connection: &Handle, request: RecordRequest<'_>, was_unanswered: &mut bool) -> Result<Recorded, Error> {
    let (tx, link) = (request.tx, connection.link());
    let (parts, request) = (request.parts.len(), BatchRequest::Record(Box::new(request)));
    // Allow for store names, length fields and the item header.
    let bytes = request.recorded_bytes() + 128 * (parts + 1);
    let max = link.hello().limits.body_bytes as usize;
    if parts > BATCH_PARTS_MAX || bytes > max {
        let (bytes, parts, max) = (bytes as u64, parts as u64, max as u64);
        return Err(Error::Commit(CommitError::BatchSize { bytes, parts, max }));
    }
    request.check().map_err(Error::InvalidArgument)?;
    poll_once(call_retry::record(link, tx, &request, connection.deadline(), was_unanswered))
}

fn unexpected(reply: BatchReply) -> Error {
    Done::Batch(reply).unexpected()
}

/// A batch may be applied twice, so it cannot hold an increment.
///
/// ```compile_fail,E0599
/// # let mut writes = seriatim_client::Writes::new();
/// writes.increment("bern", b"alice", 5);
/// ```
#[cfg(doctest)]
fn batch_has_no_increment() {}

/// A client's timestamp could order a batch below earlier commits.
///
/// ```compile_fail,E0599
/// # let mut writes = seriatim_client::Writes::new();
/// writes.put_at(1_700_000_000, "bern", b"alice", b"70");
/// ```
#[cfg(doctest)]
fn batch_takes_no_client_timestamp() {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_bytes_are_appended_unchanged_and_declare_no_key() {
        let mut writes = Writes::new();
        writes.append_encoded("bern", b"a=1").append_encoded("rome", b"b=2").append_encoded("bern", b";c=3");
        assert_eq!(writes.parts().collect::<Vec<_>>(), [("bern", b"a=1;c=3".as_slice()), ("rome", b"b=2")]);
        assert!(writes.changes_mut().is_empty());
    }
}
