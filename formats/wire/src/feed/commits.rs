//! Commits with writes, and their outcomes.

use seriatim_types::feed::{FeedError, FeedWrites};
use seriatim_types::{CommitList, CommitNumber, Submission, WritePointer};

use super::errors::{put_error, take_result};
use super::{FeedOp, take_feed};
use crate::bytes::{Reader, put_blob, put_u64, put_varint};
use crate::error::DecodeError;
use crate::frame::FrameWriter;
use crate::items::{self, CommitItem};
use crate::outcome::{self, Refusal, take_committed};
use crate::reply::CommitWriter;

/// Bytes that one transaction takes in the body of a commit with writes, at most.
pub fn commit_item_bytes<'c>(submission: impl Into<Submission<'c>>, writes: &FeedWrites<'_>) -> usize {
    // The feed, and two counts.
    items::commit_item_bytes(submission) + 8 + 2 * 5 + writes.bytes.len()
}

/// Appends one transaction to the body of a commit with writes.
pub fn put_commit_item<'c>(
    body: &mut Vec<u8>,
    tx: WritePointer,
    submission: impl Into<Submission<'c>>,
    writes: &FeedWrites<'_>,
) {
    items::put_commit_item(body, tx, submission);
    put_u64(body, writes.feed.0);
    put_varint(body, writes.staged.into());
    put_blob(body, writes.bytes);
}

/// Appends a commit of some transactions with their writes, answered in their order.
///
/// # Panics
/// If the items are over [`BODY_BYTES_MAX`](crate::BODY_BYTES_MAX); see [`commit_item_bytes`].
pub fn commit<'c, 'w, S: Into<Submission<'c>>>(
    out: &mut Vec<u8>,
    id: u64,
    items: impl IntoIterator<Item = (WritePointer, S, FeedWrites<'w>)>,
) {
    let mut frame = FrameWriter::feed_request(out, FeedOp::Commit, id);
    for (tx, submission, writes) in items {
        put_commit_item(frame.body(), tx, submission, &writes);
    }
    frame.finish();
}

// For the same reason as `take_commit_item`.
#[inline(always)]
fn take_item<'a>(reader: &mut Reader<'a>) -> Result<(CommitItem<'a>, FeedWrites<'a>), DecodeError> {
    let item = items::take_commit_item(reader)?;
    let (feed, staged) = (take_feed(reader)?, reader.varint_u32("number of staged pieces")?);
    Ok((item, FeedWrites { feed, staged, bytes: reader.blob()? }))
}

/// An iterator over the transactions of a commit with writes. All are validated in advance; it does not allocate.
#[derive(Clone, Debug)]
pub struct CommitItems<'a> {
    rest: Reader<'a>,
    left: usize,
}

impl<'a> CommitItems<'a> {
    pub(super) fn decode(body: &'a [u8]) -> Result<CommitItems<'a>, DecodeError> {
        Ok(CommitItems { rest: Reader(body), left: Reader(body).count(|reader| take_item(reader).map(drop))? })
    }

    /// The first item in a body, and its length in bytes. `None` if there is no whole one.
    pub fn first_of(body: &'a [u8]) -> Option<(CommitItem<'a>, FeedWrites<'a>, usize)> {
        let mut reader = Reader(body);
        take_item(&mut reader).ok().map(|(item, writes)| (item, writes, body.len() - reader.0.len()))
    }

    /// Size of the remaining items, in bytes.
    pub fn bytes(&self) -> usize {
        self.rest.0.len()
    }

    /// Appends the remaining items to `list`, and returns their size in bytes.
    pub fn append_to(&self, list: &mut CommitList) -> usize {
        for (item, writes) in self.clone() {
            item.push_to(list);
            list.attach(&writes);
        }
        self.bytes()
    }
}

impl<'a> Iterator for CommitItems<'a> {
    type Item = (CommitItem<'a>, FeedWrites<'a>);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        take_item(&mut self.rest).ok()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for CommitItems<'_> {}

impl<'o> CommitWriter<'o> {
    /// Opens the reply to the commit with writes `id`.
    pub fn with_writes(out: &'o mut Vec<u8>, id: u64) -> CommitWriter<'o> {
        CommitWriter { frame: FrameWriter::feed_reply(out, FeedOp::Commit, id), last: 0 }
    }

    /// Adds a refusal to a reply from [`CommitWriter::with_writes`].
    pub fn push_feed_error(&mut self, error: &FeedError) {
        put_error(self.frame.body(), error);
    }
}

/// Appends the reply to a commit with writes: the outcomes in request order.
pub fn commit_reply(out: &mut Vec<u8>, id: u64, outcomes: impl IntoIterator<Item = Result<CommitNumber, FeedError>>) {
    let mut reply = CommitWriter::with_writes(out, id);
    for outcome in outcomes {
        match outcome {
            Ok(csn) => reply.push(&Ok(csn)),
            Err(error) => reply.push_feed_error(&error),
        }
    }
    reply.finish();
}

impl Refusal for FeedError {
    fn take_outcome(reader: &mut Reader<'_>, last: &mut u64) -> Result<Result<CommitNumber, Self>, DecodeError> {
        take_result(reader, |reader| take_committed(reader, last))
    }
}

/// The outcomes of a commit with writes, in request order.
pub type Outcomes<'a> = outcome::Outcomes<'a, FeedError>;

impl<'a> Outcomes<'a> {
    /// Validates the body of a reply to [`FeedOp::Commit`].
    ///
    /// # Errors
    /// If it is malformed.
    pub fn decode(body: &'a [u8]) -> Result<Outcomes<'a>, DecodeError> {
        Outcomes::validate(body)
    }
}
