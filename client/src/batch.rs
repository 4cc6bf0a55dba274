//! Writes to several stores that all happen, or none: recorded first, then applied, by whoever is there to do it.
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
//! A write is a whole value or a removal. What cannot be done twice, as adding to a number, is no write of a batch, and the version
//! is the sequencer's: neither can be said here.

use seriatim_core::{
    BATCH_PARTS_MAX, BeginOptions, ChangeId, ChangeSet, CommitError, CommitNumber, Kind, Status, WritePointer,
    all_parts,
};
use seriatim_wire::{BatchAction, BatchInfo, BatchReply, BatchRequest, RecordRequest, Recorded, put_write};

use crate::call_retry::{self, at_once};
use crate::client::Client;
use crate::error::{Error, Outcome};
use crate::link::Call;
use crate::tx::Tx;
use crate::waiters::Done;

/// Writes to one or more stores, by their names; see the head of this file.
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

    /// The key's value from the commit on.
    ///
    /// Conflicts are found by the key's bytes alone, whichever store it is in: where stores hold different things under the same
    /// keys, put the store's name into them.
    pub fn put(&mut self, store: &str, key: &[u8], value: &[u8]) -> &mut Writes {
        self.write(store, key, Some(value))
    }

    /// The key has no value from the commit on.
    pub fn delete(&mut self, store: &str, key: &[u8]) -> &mut Writes {
        self.write(store, key, None)
    }

    fn write(&mut self, store: &str, key: &[u8], value: Option<&[u8]>) -> &mut Writes {
        let at = self.parts.iter().position(|(name, _)| name == store).unwrap_or_else(|| {
            self.parts.push((store.to_owned(), Vec::new()));
            self.parts.len() - 1
        });
        put_write(&mut self.parts[at].1, key, value);
        self.changes.writes.push(ChangeId::of(key));
        self
    }

    fn digest(&self) -> u64 {
        let pieces = self.parts().flat_map(|(store, writes)| [store.as_bytes(), writes]);
        let sums: Vec<u8> = pieces.flat_map(|piece| ChangeId::of(piece).0.to_le_bytes()).collect();
        ChangeId::of(&sums).0
    }

    /// What a serializable transaction has read, and marks for those that read ranges; its writes are there already.
    pub fn changes_mut(&mut self) -> &mut ChangeSet {
        &mut self.changes
    }

    /// The stores, and what is written to each, as [`seriatim_wire::Writes`] reads it.
    pub fn parts(&self) -> impl ExactSizeIterator<Item = (&str, &[u8])> {
        self.parts.iter().map(|(store, writes)| (store.as_str(), writes.as_slice()))
    }
}

/// A batch that is recorded: it will be written, whatever happens.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RecordedBatch {
    /// The transaction, for [`Client::status`] and [`Client::batch_applied`].
    pub tx: WritePointer,
    /// What its writes are put under.
    pub version: WritePointer,
    /// For how long nobody else applies it, in ms from before it was recorded; 0 if somebody else may have it already.
    pub lease_ms: u64,
    /// It is applied and committed already: an answer was lost, and others were quicker. The version means nothing then.
    pub committed: Option<CommitNumber>,
    parts: usize,
}

impl RecordedBatch {
    /// All of its parts, for [`Client::batch_applied`].
    pub fn all_parts(&self) -> u64 {
        all_parts(self.parts)
    }
}

impl Client {
    /// Records writes that depend on nothing that was read. They conflict with nobody, but with a batch that writes one of the same
    /// keys and is still being applied. Durable when it returns.
    ///
    /// # Errors
    /// [`Error::Commit`] if they were refused: nothing is written. [`Error::Unknown`] if there was no answer in time:
    /// [`Client::settle`] tells whether they are recorded.
    pub fn record(&self, writes: &Writes) -> Result<RecordedBatch, Error> {
        let tx = self.begin(BeginOptions { deferred: true, ..BeginOptions::default() })?;
        tx.record(writes, true)
    }

    /// Records a transaction of anybody's, by its pointer, with writes that are there as bytes.
    ///
    /// # Errors
    /// As [`Client::record`].
    pub fn record_as(&self, request: RecordRequest<'_>) -> Result<Recorded, Error> {
        self.send_record(request, &mut false)
    }

    fn send_record(&self, request: RecordRequest<'_>, was_unanswered: &mut bool) -> Result<Recorded, Error> {
        let (tx, link) = (request.tx, self.link());
        let (parts, request) = (request.parts.len(), BatchRequest::Record(Box::new(request)));
        // Its names, its lengths and its item come on top.
        let bytes = request.recorded_bytes() + 128 * (parts + 1);
        let max = self.hello().limits.body_bytes as usize;
        if parts > BATCH_PARTS_MAX || bytes > max {
            let (bytes, parts, max) = (bytes as u64, parts as u64, max as u64);
            return Err(Error::Commit(CommitError::BatchSize { bytes, parts, max }));
        }
        request.check().map_err(Error::InvalidArgument)?;
        at_once(call_retry::record(&**link, tx, &request, link.deadline(), was_unanswered))
    }

    /// Says that parts of a batch are written, and on their stores' disks: a bit for each, the lowest for the first. The last ones
    /// commit it: from then on snapshots hold all of it. `None` while some are missing. With no bit it is given back untried.
    ///
    /// # Errors
    /// Those of the connection, and the server's. [`Error::NotCommitted`] if an operator has given it up.
    pub fn batch_applied(&self, tx: WritePointer, parts: u64) -> Result<Option<CommitNumber>, Error> {
        match self.ask_of_batch(&BatchRequest::Applied { tx, parts })? {
            BatchReply::Applied(Status::Committed(csn)) => Ok(Some(csn)),
            BatchReply::Applied(Status::Recorded | Status::Deciding) => Ok(None),
            BatchReply::Applied(ended) => Err(Error::NotCommitted { tx, ended }),
            other => Err(unexpected(other)),
        }
    }

    /// Gives a batch back that could not be applied; how it stands. If its writes do not read, an operator has to look.
    ///
    /// # Errors
    /// Those of the connection, and the server's.
    pub fn batch_failed(&self, tx: WritePointer, unreadable: bool) -> Result<Status, Error> {
        match self.ask_of_batch(&BatchRequest::Failed { tx, unreadable })? {
            BatchReply::Failed(status) => Ok(status),
            other => Err(unexpected(other)),
        }
    }

    /// Takes up to `max` batches that write to one of these stores and that nobody has, for `lease_ms`, at most 30 s: from old to new,
    /// beginning behind those of the last time. Write their parts, say [`Client::batch_applied`], and write nothing more when the time is over, counted from before
    /// this call.
    ///
    /// # Errors
    /// Those of the connection, and the server's.
    pub fn lease_batches(&self, stores: &[&str], max: u32, lease_ms: u64) -> Result<Vec<BatchInfo>, Error> {
        match self.ask_of_batch(&BatchRequest::Lease { stores: stores.to_vec(), max, lease_ms })? {
            BatchReply::Leased(lines) => Ok(lines),
            other => Err(unexpected(other)),
        }
    }

    /// The batches that are recorded and not committed, after this one, in the order of their transactions: at most 1000, and 4 MiB.
    ///
    /// # Errors
    /// Those of the connection, and the server's.
    pub fn list_batches(&self, after: WritePointer, max: u32, with_writes: bool) -> Result<Vec<BatchInfo>, Error> {
        match self.ask_of_batch(&BatchRequest::List { after, max, with_writes })? {
            BatchReply::Listed(lines) => Ok(lines),
            other => Err(unexpected(other)),
        }
    }

    /// Sets a batch aside, takes it up again, or gives it up; how it stands then.
    ///
    /// # Errors
    /// Those of the connection, and the server's.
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
    /// Commits with writes that are in no store yet. When it returns they are going to be written, even if nobody hears of this
    /// process again; others see them, all at once, when all are. Begin [`deferred`](BeginOptions::deferred).
    ///
    /// # Errors
    /// As [`Client::record`]. It may be repeated with the same writes; others are [`Error::OtherWrites`].
    pub fn commit_with(&self, writes: &Writes) -> Result<RecordedBatch, Error> {
        self.record(writes, false)
    }

    fn record(&self, writes: &Writes, blind: bool) -> Result<RecordedBatch, Error> {
        self.check_process()?;
        let (tx, client) = (self.id(), self.client());
        if self.options().kind == Kind::Long {
            return Err(Error::Commit(CommitError::LongWithChanges { tx }));
        }
        let checkpoints = self.checkpoints().len() as u32;
        let (changes, parts) = (writes.changes.clone(), writes.parts().collect());
        let request = RecordRequest { tx, blind, checkpoints, changes, parts };
        match self.record_once(writes.digest(), |was_sent| client.send_record(request, was_sent)) {
            Ok(recorded) => {
                self.set_ended();
                let (version, lease_ms) = (recorded.version, recorded.lease_ms);
                Ok(RecordedBatch { tx, version, lease_ms, committed: None, parts: writes.parts.len() })
            }
            Err(error) if let Outcome::Committed(csn) = error.outcome() => {
                self.set_ended();
                Ok(RecordedBatch { tx, version: tx, lease_ms: 0, committed: Some(csn), parts: writes.parts.len() })
            }
            Err(error) => {
                self.learn_outcome(&Err(error.clone()));
                Err(error)
            }
        }
    }
}

fn unexpected(reply: BatchReply) -> Error {
    Done::Batch(reply).unexpected()
}

/// Done twice it would be another value, and whoever replays a batch may do it twice.
///
/// ```compile_fail,E0599
/// # let mut writes = seriatim_client::Writes::new();
/// writes.increment("bern", b"alice", 5);
/// ```
#[cfg(doctest)]
fn what_cannot_be_repeated_is_no_write() {}

/// By a clock of the client's a batch could lie below what was committed before it.
///
/// ```compile_fail,E0599
/// # let mut writes = seriatim_client::Writes::new();
/// writes.put_at(1_700_000_000, "bern", b"alice", b"70");
/// ```
#[cfg(doctest)]
fn a_write_takes_no_time_of_the_clients() {}
