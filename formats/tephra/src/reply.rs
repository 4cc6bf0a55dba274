//! Encodes replies. A [`Reply`] says what happened, and the method that was called decides how the client is told.

use seriatim_core::{Kind, WritePointer};

use crate::frame::{REPLY_BYTES_MAX, put_frame};
use crate::lists::Pointers;
use crate::method::Method;
use crate::thrift::{DecodeError, Fields, VERSION_1, put_binary};

/// Message types.
const REPLY: u8 = 2;
const EXCEPTION: u8 = 3;
/// Kinds of exception message.
const UNKNOWN_METHOD: i32 = 1;
const INTERNAL_ERROR: i32 = 6;
const PROTOCOL_ERROR: i32 = 7;

/// The visibility level of a new transaction.
const SNAPSHOT: i32 = 1;
/// More than the bytes of a transaction without the elements of its lists.
const OTHER_FIELDS_BYTES: usize = 128;
/// The longest unknown method name that an exception repeats.
const NAME_BYTES_MAX: usize = 128;

/// A transaction as Tephra's clients hold it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Transaction<'a> {
    /// Its first write pointer.
    pub id: WritePointer,
    /// The upper bound of the versions that it reads.
    pub read_pointer: WritePointer,
    /// The invalid pointers, ascending.
    pub invalid: Pointers<'a>,
    /// The pointers in progress, ascending, in two parts: the first is shared by many replies.
    pub in_progress: [Pointers<'a>; 2],
    /// The first of them that is not a LONG transaction, or [`WritePointer::MAX`].
    pub first_short: WritePointer,
    /// SHORT or LONG.
    pub kind: Kind,
    /// Its further write pointers, ascending. It writes under the last one.
    pub checkpoints: Pointers<'a>,
    /// The client's visibility level, which the server only passes through.
    pub visibility: i32,
}

impl Transaction<'_> {
    /// A transaction with empty lists.
    pub fn new(id: WritePointer, kind: Kind) -> Self {
        Transaction {
            id,
            read_pointer: WritePointer(0),
            invalid: Pointers::default(),
            in_progress: Default::default(),
            first_short: WritePointer::MAX,
            kind,
            checkpoints: Pointers::default(),
            visibility: SNAPSHOT,
        }
    }

    fn write(&self, fields: &mut Fields<'_>) {
        // Otherwise the fields after a long list would make the buffer double, and copy it.
        let lists = [self.invalid, self.in_progress[0], self.in_progress[1], self.checkpoints];
        fields.reserve(lists.iter().map(|list| list.0.len()).sum::<usize>() + OTHER_FIELDS_BYTES);
        fields.i64(1, self.id.0.cast_signed());
        fields.i64(2, self.read_pointer.0.cast_signed());
        fields.i64_list(3, &[self.invalid.0]);
        fields.i64_list(4, &self.in_progress.map(|part| part.0));
        fields.i64(5, self.first_short.0.cast_signed());
        fields.i32(6, if self.kind == Kind::Long { 2 } else { 1 });
        fields.i64(7, self.checkpoints.iter().last().unwrap_or(self.id).0.cast_signed());
        fields.i64_list(8, &[self.checkpoints.0]);
        fields.i32(9, self.visibility);
    }
}

/// The result of a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reply<'a> {
    /// The call succeeded, and has no value.
    Done,
    /// Whether an invalidation or a truncation changed anything.
    Changed(bool),
    /// The result of a start or a checkpoint.
    Transaction(&'a Transaction<'a>),
    /// Whether this server decides.
    Status(bool),
    /// An encoded [`SnapshotFile`](crate::SnapshotFile).
    Snapshot(&'a [u8]),
    /// The number of invalid pointers.
    Count(u64),
    /// The check, commit or checkpoint is of a transaction that is not open. The client rolls back.
    NotInProgress(&'a str),
    /// The check or commit is refused. The client rolls back, and its caller may run the transaction again.
    Conflict {
        /// The refused transaction.
        tx: WritePointer,
        /// The key, from [`printable`](crate::printable).
        key: Option<&'a str>,
        /// The client that won.
        client: Option<&'a str>,
    },
    /// A start has a bad argument.
    IllegalArgument(&'a str),
    /// A transaction that began before the time of a truncation is open.
    InvalidTruncateTime(&'a str),
    /// Nothing was done. The client logs the text, closes the connection and repeats the call on another.
    Failed(&'a str),
}

/// The call that a reply answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Envelope {
    /// The method.
    pub method: Method,
    /// The client's number of the call.
    pub sequence: i32,
}

impl Envelope {
    /// Appends a reply's frame. One that no client could read is replaced by an exception that says so.
    pub fn reply(self, out: &mut Vec<u8>, reply: Reply<'_>) {
        use Method::*;
        let (start, name) = (out.len(), self.method.name().as_bytes());
        if let (_, Reply::Failed(text)) | (StartLong | StartShort | StartShortTimeout, Reply::IllegalArgument(text)) =
            (self.method, reply)
        {
            // The oldest starts declare no exception.
            return put_exception(out, name, self.sequence, INTERNAL_ERROR, text);
        }
        let bytes = put_message(out, REPLY, name, self.sequence, |result| self.write_result(result, reply));
        if bytes > REPLY_BYTES_MAX {
            out.truncate(start);
            let text = format!(
                "a reply of {bytes} bytes is more than Tephra's clients read: truncate invalid transactions, or end open ones"
            );
            put_exception(out, name, self.sequence, INTERNAL_ERROR, &text);
        }
    }

    /// Field 0 of a result is the value. A declared exception has its own field instead.
    fn write_result(self, result: &mut Fields<'_>, reply: Reply<'_>) {
        let has_boolean = matches!(self.method, Method::CanCommitTx | Method::CommitTx);
        match reply {
            Reply::Done | Reply::Conflict { .. } if has_boolean => {
                result.nested(0, |boolean| boolean.bool(1, reply == Reply::Done))
            }
            Reply::Done => {}
            Reply::Changed(changed) if self.method == Method::InvalidateTx => result.bool(0, changed),
            Reply::Changed(changed) => result.nested(0, |boolean| boolean.bool(1, changed)),
            Reply::Transaction(transaction) => result.nested(0, |fields| transaction.write(fields)),
            Reply::Status(decides) => result.binary(0, if decides { b"OK" } else { b"NOTOK" }),
            Reply::Snapshot(bytes) => result.binary(0, bytes),
            Reply::Count(count) => result.i32(0, i32::try_from(count).unwrap_or(i32::MAX)),
            Reply::NotInProgress(text) | Reply::InvalidTruncateTime(text) => {
                result.nested(1, |exception| exception.binary(1, text.as_bytes()))
            }
            Reply::Conflict { tx, key, client } => result.nested(2, |exception| {
                exception.i64(1, tx.0.cast_signed());
                key.inspect(|key| exception.binary(2, key.as_bytes()));
                client.inspect(|client| exception.binary(3, client.as_bytes()));
            }),
            Reply::IllegalArgument(text) => result.nested(1, |exception| {
                exception.binary(1, text.as_bytes());
                // With any other class name, the client repeats the call.
                exception.binary(2, b"java.lang.IllegalArgumentException");
            }),
            Reply::Failed(_) => unreachable!("it is an exception message, not a result"),
        }
    }
}

/// Appends the exception message for a call that could not be decoded.
pub(crate) fn refuse(out: &mut Vec<u8>, name: &[u8], sequence: i32, error: DecodeError) {
    let name = String::from_utf8_lossy(&name[..name.len().min(NAME_BYTES_MAX)]);
    let (kind, text) = match error {
        DecodeError::UnknownMethod => (UNKNOWN_METHOD, format!("Invalid method name: '{name}'")),
        error => (PROTOCOL_ERROR, error.to_string()),
    };
    put_exception(out, name.as_bytes(), sequence, kind, &text);
}

fn put_exception(out: &mut Vec<u8>, name: &[u8], sequence: i32, kind: i32, text: &str) {
    put_message(out, EXCEPTION, name, sequence, |exception| {
        exception.binary(1, text.as_bytes());
        exception.i32(2, kind);
    });
}

fn put_message(out: &mut Vec<u8>, kind: u8, name: &[u8], sequence: i32, body: impl FnOnce(&mut Fields<'_>)) -> usize {
    put_frame(out, |out| {
        out.extend_from_slice(&VERSION_1);
        out.extend_from_slice(&[0, kind]);
        put_binary(out, name);
        out.extend_from_slice(&sequence.to_be_bytes());
        Fields::put(out, body);
    })
}
