//! Replies to Tephra's clients that are encoded when they are released.

use seriatim_core::{CommitError, Published, Status, WritePointer};
use seriatim_tephra::{Envelope, PointerList, Reply, Transaction};

use crate::tephra::lists::OwnedTransaction;

pub(super) enum TephraReply {
    Started(OwnedTransaction),
    /// The transaction as the client sent it, and the number of its new checkpoint.
    Checkpointed(OwnedTransaction, u32),
    /// A call named a transaction that has ended.
    Ended {
        tx: WritePointer,
        /// The call is a commit whose first reply may be lost, so it succeeds if the transaction has committed.
        is_repeat: bool,
    },
}

impl TephraReply {
    pub fn write(self, envelope: Envelope, published: &Published, output: &mut Vec<u8>) {
        match self {
            TephraReply::Started(transaction) => envelope.reply(output, Reply::Transaction(&transaction.borrow())),
            TephraReply::Checkpointed(transaction, number) => {
                let transaction = transaction.borrow();
                let tx = transaction.id;
                if published.open_transaction(tx).is_none() {
                    return TephraReply::Ended { tx, is_repeat: false }.write(envelope, published, output);
                }
                let all: PointerList = published.checkpoints(tx)[..number as usize].iter().copied().collect();
                envelope
                    .reply(output, Reply::Transaction(&Transaction { checkpoints: all.as_pointers(), ..transaction }));
            }
            TephraReply::Ended { tx, is_repeat } => match published.status(tx) {
                Status::Committed(_) if is_repeat => envelope.reply(output, Reply::Done),
                ended => write_refusal(envelope, &CommitError::NotInProgress { tx, ended }, None, output),
            },
        }
    }
}

/// Encodes the error of a check, a commit or a checkpoint. `key` is the text of a conflict's key.
pub(super) fn write_refusal(envelope: Envelope, error: &CommitError, key: Option<&str>, output: &mut Vec<u8>) {
    use CommitError::*;
    let text = error.to_string();
    let reply = match error {
        Overloaded(_) => Reply::Failed(&text),
        // A checkpoint declares no conflict.
        _ if envelope.method == seriatim_tephra::Method::Checkpoint => Reply::NotInProgress(&text),
        Conflict { tx, label, .. } => Reply::Conflict { tx: *tx, key, client: label.as_deref() },
        // Running the transaction again helps in all these cases, and a conflict is what makes a client do so.
        TooOld { tx, .. } | Held { tx, .. } | NeedChanges { tx } | NotInProgress { tx, ended: Status::Refused } => {
            Reply::Conflict { tx: *tx, key, client: None }
        }
        // This includes a change set that is too large. Shaded clients do not recognise Tephra's exception for that, and
        // would repeat the call for half a minute.
        _ => Reply::NotInProgress(&text),
    };
    envelope.reply(output, reply);
}
