//! The replies to extended requests. The layout of a result depends on its request.

use seriatim_types::{CommitNumber, WritePointer};

use super::jobs::Leased;
use super::query::{Part, PartResult};
use super::{ExtendedCall, Extension};
use crate::bytes::{Reader, put_blob, put_text, put_u64, put_varint};
use crate::error::DecodeError;
use crate::feed::{put_option, take_option};
use crate::stores::take_bool;
use crate::tables::failure::Failure;
use crate::tables::jobs::FailedPage;
use crate::tables::replies::{Commit, Found, ResultWriter, put_result, take_all, take_result};
use crate::tables::requests::{Action, Call, FollowAction};

/// The reply to an [`ExtendedCall`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ExtendedReply<'a> {
    /// To a step, with its transaction.
    Transaction(Result<(WritePointer, Answer), Failure>),
    /// To a follow: the new cursor, and the follower's position with the result.
    Follow(&'a [u8], Result<(&'a str, FollowAnswer<'a>), Failure>),
}

/// The result of an extended step.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Answer {
    /// The result of a plain action other than Commit and Settle. That of a claim is [`Found::Nothing`].
    Plain(Found),
    /// The commit number and the commit's position in the feed. They are 0 and empty if nothing was written.
    Committed(CommitNumber, String),
    /// The results of the first parts of a query.
    Parts(Vec<PartResult>),
    /// Whether a create has made its table, or an empty or a drop has found its table.
    Managed(bool),
    /// The result of a lease.
    Leased(Leased),
    /// Whether a finish, a cancel or a retry has found its job.
    JobFound(bool),
    /// A page of the jobs that are given up.
    FailedJobs(FailedPage),
}

/// The result of an extended follow.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum FollowAnswer<'a> {
    /// None but the position.
    Nothing,
    /// The next commits.
    Commits(Vec<(Commit<'a>, Effect<'a>)>),
    /// The transaction of a first copy.
    Copy(WritePointer),
    /// A consumer's transaction, and the commits whose effects belong into it. `None` if there is no work.
    Work(Option<WritePointer>, Vec<(Commit<'a>, Effect<'a>)>),
    /// The value of a watched key.
    Value(Option<&'a [u8]>),
}

/// What a commit in the feed has done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Effect<'a> {
    /// It has made its writes.
    Writes,
    /// It has emptied this table.
    Emptied(&'a str),
    /// It has dropped this table.
    Dropped(&'a str),
    /// It is no real commit, and its puts are rows of a consumer's first copy.
    Copy,
    /// It has made these writes and others, which come in the consumer's other transactions.
    Piece(Piece),
}

/// The place of a piece in a commit that was too much for one transaction of a consumer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Piece {
    /// The first piece of a commit has the number 1.
    pub number: u64,
    /// Whether the piece completes its commit.
    pub is_last: bool,
}

impl<'a> ExtendedReply<'a> {
    /// Appends the reply's body.
    pub fn put(&self, body: &mut Vec<u8>) {
        match self {
            ExtendedReply::Transaction(Ok((tx, Answer::Plain(found)))) => found.put(ResultWriter::new(body, *tx)),
            ExtendedReply::Transaction(result) => put_result(body, result, |body, (tx, answer)| {
                put_u64(body, tx.0);
                answer.put(body);
            }),
            ExtendedReply::Follow(cursor, result) => {
                put_blob(body, cursor);
                put_result(body, result, |body, (position, answer)| {
                    put_text(body, position);
                    answer.put(body);
                });
            }
        }
    }

    /// Decodes the body of the reply to a request.
    ///
    /// # Errors
    /// If the body is invalid, or does not fit the request.
    pub fn decode(request: &ExtendedCall<'_>, body: &'a [u8]) -> Result<ExtendedReply<'a>, DecodeError> {
        let mut reader = Reader(body);
        match &request.call {
            Call::Transaction(step) => {
                let result = take_result(reader, |reader| {
                    Ok((reader.pointer()?, Answer::take(&step.action, &request.extension, reader)?))
                });
                Ok(ExtendedReply::Transaction(result?))
            }
            Call::Follow(follow) => {
                let cursor = reader.blob()?;
                let result = take_result(reader, |reader| {
                    Ok((reader.text("position")?, FollowAnswer::take(follow.action, &request.extension, reader)?))
                });
                Ok(ExtendedReply::Follow(cursor, result?))
            }
            Call::Tables => Err(DecodeError::UnknownOp(request.op() as u8)),
        }
    }
}

impl Answer {
    /// Appends the fields after the pointer. A plain result writes its own.
    fn put(&self, body: &mut Vec<u8>) {
        match self {
            Answer::Plain(_) => {}
            Answer::Committed(csn, position) => {
                put_varint(body, csn.0);
                put_text(body, position);
            }
            Answer::Parts(results) => {
                for result in results {
                    result.put(body);
                }
            }
            Answer::Managed(has_changed) => body.push((*has_changed).into()),
            Answer::Leased(leased) => leased.put(body),
            Answer::JobFound(is_found) => body.push((*is_found).into()),
            Answer::FailedJobs(page) => page.put(body),
        }
    }

    fn take(action: &Action<'_>, extension: &Extension<'_>, reader: &mut Reader<'_>) -> Result<Answer, DecodeError> {
        Ok(match (extension, action) {
            (Extension::Query(parts), _) => Answer::Parts(take_results(parts, reader)?),
            (Extension::Manage(_), _) => Answer::Managed(take_bool(reader)?),
            (Extension::Lease(_), _) => Answer::Leased(Leased::take(reader)?),
            (Extension::Job(step), _) if step.writes() => Answer::JobFound(take_bool(reader)?),
            (Extension::Job(_), _) => Answer::FailedJobs(FailedPage::take(reader)?),
            (_, Action::Commit | Action::Settle) => {
                Answer::Committed(CommitNumber(reader.varint()?), reader.text("position")?.to_owned())
            }
            _ => Answer::Plain(Found::take(action, reader)?),
        })
    }
}

/// Takes the results of a query. A reply that makes no progress is refused, because a client would ask for ever.
fn take_results(parts: &[Part<'_>], reader: &mut Reader<'_>) -> Result<Vec<PartResult>, DecodeError> {
    let mut results = Vec::new();
    let mut has_progress = false;
    for part in parts {
        if reader.is_empty() {
            break;
        }
        let result = PartResult::take(part, reader)?;
        let is_limit_mark = results.is_empty() && parts.len() > 1 && part.is_limit_mark();
        has_progress |= !is_limit_mark && (result.count() > 0 || part.is_finished_by(&result));
        results.push(result);
    }
    if has_progress { Ok(results) } else { Err(DecodeError::TooShort) }
}

impl<'a> FollowAnswer<'a> {
    fn put(&self, body: &mut Vec<u8>) {
        match self {
            FollowAnswer::Nothing => {}
            FollowAnswer::Commits(commits) => put_commits(commits, body),
            FollowAnswer::Copy(tx) => put_u64(body, tx.0),
            FollowAnswer::Work(tx, commits) => {
                put_u64(body, tx.map_or(0, |tx| tx.0));
                put_commits(commits, body);
            }
            FollowAnswer::Value(value) => put_option(body, *value, put_blob),
        }
    }

    fn take(
        action: FollowAction<'_>,
        extension: &Extension<'_>,
        reader: &mut Reader<'a>,
    ) -> Result<FollowAnswer<'a>, DecodeError> {
        Ok(match (extension, action) {
            (Extension::Consume(..), _) => {
                let tx = Some(reader.pointer()?).filter(|tx| tx.0 != 0);
                FollowAnswer::Work(tx, take_all(reader, take_commit)?)
            }
            (Extension::Watch(_), _) => FollowAnswer::Value(take_option(reader, Reader::blob)?),
            (_, FollowAction::Poll(_)) => FollowAnswer::Commits(take_all(reader, take_commit)?),
            (_, FollowAction::FirstCopy(_)) => FollowAnswer::Copy(reader.pointer()?),
            _ => FollowAnswer::Nothing,
        })
    }
}

fn put_commits(commits: &[(Commit<'_>, Effect<'_>)], body: &mut Vec<u8>) {
    for (commit, effect) in commits {
        commit.put(body);
        body.push(match effect {
            Effect::Writes => 0,
            Effect::Emptied(_) => 1,
            Effect::Dropped(_) => 2,
            Effect::Copy => 3,
            Effect::Piece(_) => 4,
        });
        if let Effect::Emptied(table) | Effect::Dropped(table) = effect {
            put_text(body, table);
        }
        if let Effect::Piece(piece) = effect {
            put_varint(body, piece.number);
            body.push(piece.is_last.into());
        }
    }
}

fn take_commit<'a>(reader: &mut Reader<'a>) -> Result<(Commit<'a>, Effect<'a>), DecodeError> {
    let commit = Commit::take(reader)?;
    let effect = match reader.u8()? {
        0 => Effect::Writes,
        1 => Effect::Emptied(reader.text("table")?),
        2 => Effect::Dropped(reader.text("table")?),
        3 => Effect::Copy,
        4 => Effect::Piece(Piece { number: reader.varint()?, is_last: take_bool(reader)? }),
        code => return Err(DecodeError::UnknownNumber { what: "effect of a commit", code: code.into() }),
    };
    Ok((commit, effect))
}
