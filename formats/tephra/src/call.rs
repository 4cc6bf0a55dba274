//! Decodes calls. The methods of different client versions that mean the same become one [`Call`].

use seriatim_core::{Kind, WritePointer};

use crate::lists::{Keys, Pointers};
use crate::method::Method;
use crate::reply::{Envelope, Transaction, refuse};
use crate::thrift::{BINARY, DecodeError, I32, I64, LIST, Reader, SET, STRUCT, VERSION_1};

/// The message type of a call.
const CALL: u8 = 1;

/// A request to begin a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Start<'a> {
    /// SHORT or LONG.
    pub kind: Kind,
    /// The client ID, `unknown` for methods without one. `None` if the client left it out, which is an illegal argument.
    pub client: Option<&'a [u8]>,
    /// The timeout in seconds, if the method has one.
    pub timeout_s: Option<i32>,
}

/// What a client asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Call<'a> {
    /// Begin a transaction.
    Start(Start<'a>),
    /// Check a transaction's changes, and keep them for its commit.
    CanCommit(WritePointer, Keys<'a>),
    /// Commit a transaction with the changes that were checked.
    Commit(WritePointer),
    /// End a transaction whose writes were rolled back.
    Abort(WritePointer),
    /// End a transaction whose writes may remain.
    Invalidate(WritePointer),
    /// Give a transaction a further write pointer.
    Checkpoint(Transaction<'a>),
    /// Return a [`SnapshotFile`](crate::SnapshotFile).
    Snapshot,
    /// Report whether this server decides.
    Status,
    /// Forget all open and invalid transactions.
    Reset,
    /// Forget these invalid transactions.
    Truncate(Pointers<'a>),
    /// Forget the invalid transactions that began before this time, in ms since the Unix epoch.
    TruncateBefore(i64),
    /// Count the invalid pointers.
    InvalidSize,
    /// Run the pruning plug-ins.
    Prune,
}

/// A message with a valid header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Message<'a> {
    name: &'a [u8],
    sequence: i32,
    arguments: &'a [u8],
}

impl<'a> Message<'a> {
    /// Reads the header of a call, in the strict or the old form.
    ///
    /// # Errors
    /// If it is not one. There is no sequence number to reply with then.
    pub fn decode(message: &'a [u8]) -> Result<Message<'a>, DecodeError> {
        let mut reader = Reader(message);
        let (kind, name) = if message.starts_with(&VERSION_1) {
            let [.., kind] = reader.array::<4>()?;
            (kind, reader.binary()?)
        } else {
            let name = reader.binary().map_err(|_| DecodeError::NotACall)?;
            (reader.byte()?, name)
        };
        if kind != CALL {
            return Err(DecodeError::NotACall);
        }
        Ok(Message { name, sequence: reader.i32()?, arguments: reader.0 })
    }

    /// Decodes the arguments.
    ///
    /// # Errors
    /// If the method is unknown or its arguments are malformed. Reply with [`Message::refuse`].
    pub fn call(self) -> Result<(Envelope, Call<'a>), DecodeError> {
        let method = Method::named(self.name).ok_or(DecodeError::UnknownMethod)?;
        let call = Arguments::read(method, Reader(self.arguments))?.into_call(method)?;
        Ok((Envelope { method, sequence: self.sequence }, call))
    }

    /// Appends the exception for a call that could not be decoded.
    pub fn refuse(self, out: &mut Vec<u8>, error: DecodeError) {
        refuse(out, self.name, self.sequence, error);
    }
}

/// The arguments of any method. None has two of one type, apart from the write pointer of a commit, which is not needed.
#[derive(Default)]
struct Arguments<'a> {
    long: Option<i64>,
    timeout_s: Option<i32>,
    client: Option<&'a [u8]>,
    transaction: Option<Transaction<'a>>,
    keys: Option<Keys<'a>>,
    pointers: Option<Pointers<'a>>,
}

impl<'a> Arguments<'a> {
    fn read(method: Method, mut reader: Reader<'a>) -> Result<Arguments<'a>, DecodeError> {
        use Method::*;
        let mut found = Arguments::default();
        reader.fields(|reader, id, kind| {
            match (method, id, kind) {
                (_, 1, I64) => found.long = Some(reader.i64()?),
                (_, 1, BINARY) => found.client = Some(reader.binary()?),
                (StartShortTimeout | StartShortWithTimeout, 1, I32) | (StartShortWithClientIdAndTimeOut, 2, I32) => {
                    found.timeout_s = Some(reader.i32()?)
                }
                (CanCommitTx | CommitTx | AbortTx | Checkpoint, 1, STRUCT) => {
                    found.transaction = Some(transaction(reader)?)
                }
                (CanCommitTx | CanCommitOrThrow, 2, SET) => found.keys = Some(Keys::read(reader)?),
                (TruncateInvalidTx, 1, SET) => found.pointers = Some(Pointers::read(reader)?),
                _ => return Ok(false),
            }
            Ok(true)
        })?;
        Ok(found)
    }

    fn into_call(self, method: Method) -> Result<Call<'a>, DecodeError> {
        use DecodeError::Missing;
        use Method::*;
        let id = self.long.map(pointer).ok_or(Missing("transaction ID"));
        let transaction = self.transaction.ok_or(Missing("transaction"));
        let (keys, timeout_s) = (self.keys.ok_or(Missing("change set")), self.timeout_s.ok_or(Missing("timeout")));
        let start = |kind, client, timeout_s| Call::Start(Start { kind, client, timeout_s });
        let unknown = Some(b"unknown".as_slice());
        Ok(match method {
            StartLong => start(Kind::Long, unknown, None),
            StartShort => start(Kind::Short, unknown, None),
            StartShortTimeout | StartShortWithTimeout => start(Kind::Short, unknown, Some(timeout_s?)),
            StartLongClientId => start(Kind::Long, self.client, None),
            StartShortClientId => start(Kind::Short, self.client, None),
            StartShortWithClientIdAndTimeOut => start(Kind::Short, self.client, Some(timeout_s?)),
            CanCommitTx => Call::CanCommit(transaction?.id, keys?),
            CanCommitOrThrow => Call::CanCommit(id?, keys?),
            CommitTx => Call::Commit(transaction?.id),
            CommitOrThrow => Call::Commit(id?),
            AbortTx => Call::Abort(transaction?.id),
            InvalidateTx => Call::Invalidate(id?),
            Checkpoint => Call::Checkpoint(transaction?),
            GetSnapshot => Call::Snapshot,
            Status => Call::Status,
            ResetState => Call::Reset,
            TruncateInvalidTx => Call::Truncate(self.pointers.ok_or(Missing("set of transaction IDs"))?),
            TruncateInvalidTxBefore => Call::TruncateBefore(self.long.ok_or(Missing("time"))?),
            InvalidTxSize => Call::InvalidSize,
            PruneNow => Call::Prune,
        })
    }
}

fn pointer(number: i64) -> WritePointer {
    WritePointer(number.cast_unsigned())
}

/// Reads a transaction, without its write pointer and checkpoints: the server knows those better.
fn transaction<'a>(reader: &mut Reader<'a>) -> Result<Transaction<'a>, DecodeError> {
    let (mut id, mut found) = (None, Transaction::new(WritePointer(0), Kind::Short));
    reader.fields(|reader, field, kind| {
        match (field, kind) {
            (1, I64) => id = Some(pointer(reader.i64()?)),
            (2, I64) => found.read_pointer = pointer(reader.i64()?),
            (3, LIST) => found.invalid = Pointers::read(reader)?,
            (4, LIST) => found.in_progress[0] = Pointers::read(reader)?,
            (5, I64) => found.first_short = pointer(reader.i64()?),
            (6, I32) => found.kind = if reader.i32()? == 2 { Kind::Long } else { Kind::Short },
            (9, I32) => found.visibility = reader.i32()?,
            _ => return Ok(false),
        }
        Ok(true)
    })?;
    Ok(Transaction { id: id.ok_or(DecodeError::Missing("transaction ID"))?, ..found })
}
