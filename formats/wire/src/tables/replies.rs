//! The replies of a table server. The layout of a result depends on its request.

use seriatim_types::{CommitNumber, WritePointer};

use super::failure::Failure;
use super::follow::{Follow, FollowAction};
use super::jobs::FailedPage;
use super::query::{Part, PartResult};
use super::requests::{Action, Call, Step};
use super::results::{put_result, take_all, take_result, take_some};
use super::writes::{ExtendedWrites, Write};
use crate::bytes::{Reader, put_blob, put_text, put_u64, put_varint};
use crate::error::DecodeError;
use crate::feed::{put_option, take_option};
use crate::stores::take_bool;

/// A reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply<'a> {
    /// To a step, with its transaction.
    Transaction(Result<(WritePointer, Found), Failure>),
    /// To a follow: the new cursor, and the follower's position with the result.
    Follow(&'a [u8], Result<(&'a str, Followed<'a>), Failure>),
    /// The tables.
    Tables(Result<Vec<TableInfo>, Failure>),
}

/// The result of a step.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Found {
    /// That of a Write, an Abort or a Claim.
    Nothing,
    /// The values of the first keys.
    Values(Vec<Option<Vec<u8>>>),
    /// The counters of the first keys.
    Counters(Vec<i64>),
    /// Keys and values, and whether there may be more.
    Page(Vec<(Vec<u8>, Vec<u8>)>, bool),
    /// The commit number; 0 if nothing was written.
    Committed(CommitNumber),
    /// The same for an extended step, with the commit's position in the feed, which is empty if nothing was written. The
    /// numbers are the results of the transaction's [`Write::AddAndGet`] and [`Write::Append`], in their order.
    CommittedAt(CommitNumber, String, Vec<i64>),
    /// The results of the first parts of a query.
    Parts(Vec<PartResult>),
    /// Whether a create has made its table, or an empty or a drop has found its table.
    Managed(bool),
    /// Whether a finish, a cancel or a retry has found its job.
    JobFound(bool),
    /// A page of the jobs that are given up.
    FailedJobs(FailedPage),
}

/// Writes the result of a step piece by piece, so that a server need not copy the values into a [`Found`] first.
#[derive(Debug)]
pub struct ResultWriter<'b> {
    body: &'b mut Vec<u8>,
    /// The place in `body` at which the part after the transaction's pointer starts.
    start: usize,
}

impl<'b> ResultWriter<'b> {
    /// Appends the start of a successful reply to a step of the transaction `tx`.
    pub fn new(body: &'b mut Vec<u8>, tx: WritePointer) -> ResultWriter<'b> {
        body.push(0);
        put_u64(body, tx.0);
        ResultWriter { start: body.len(), body }
    }

    /// The bytes of the values or entries so far.
    pub fn bytes(&self) -> usize {
        self.body.len() - self.start
    }

    /// Makes room for `count` further entries whose keys and values have about `bytes` together, so that the reply is
    /// not copied again and again while it grows.
    pub fn reserve_entries(&mut self, count: usize, bytes: usize) {
        const LENGTHS_BYTES: usize = 4;
        self.body.reserve(bytes + count * LENGTHS_BYTES);
    }

    /// Appends the value of the next key of a Get.
    pub fn value(&mut self, value: Option<&[u8]>) {
        put_option(self.body, value, put_blob);
    }

    /// Starts the page of a Scan.
    pub fn begin_page(&mut self) {
        self.body.push(0);
    }

    /// Appends the next entry of the page.
    pub fn entry(&mut self, key: &[u8], value: &[u8]) {
        put_blob(self.body, key);
        put_blob(self.body, value);
    }

    /// Ends the page, and says whether the range may have more entries.
    pub fn end_page(&mut self, has_more: bool) {
        self.body[self.start] = has_more.into();
    }
}

/// The result of a follow.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Followed<'a> {
    /// None but the position.
    Nothing,
    /// The next commits.
    Commits(Vec<Commit<'a>>),
    /// The transaction of a first copy.
    Copy(WritePointer),
    /// A consumer's transaction, and the commits whose effects belong into it. `None` if there is no work.
    Work(Option<WritePointer>, Vec<Commit<'a>>),
    /// The value of a watched key.
    Value(Option<&'a [u8]>),
}

/// What a commit in the feed has done.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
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

/// A commit in the feed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Commit<'a> {
    /// Its position. If the client's hello has [asked for that](crate::Hello::encode_for_token_names), a
    /// token's name may follow: see [`Commit::position_and_token`].
    pub position: String,
    /// Its transaction.
    pub tx: WritePointer,
    /// Its time, in ms since the Unix epoch.
    pub at_ms: u64,
    /// Its label, or empty.
    pub label: &'a str,
    /// Its changes, and then its messages.
    pub writes: Vec<Write<'a>>,
    /// What it has done. Only the reply to a follow with a filter says that.
    pub effect: Option<Effect<'a>>,
}

/// A table and its kind.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TableInfo {
    /// Its name.
    pub name: String,
    /// Its values are counters.
    pub is_counters: bool,
    /// The time after which its values expire.
    pub time_to_live_ms: Option<u64>,
}

impl<'a> Reply<'a> {
    /// Appends its body.
    pub fn put(&self, body: &mut Vec<u8>) {
        match self {
            Reply::Transaction(result) => match result {
                Ok((tx, found)) => found.put(ResultWriter::new(body, *tx)),
                Err(failure) => failure.put(body),
            },
            Reply::Follow(cursor, result) => {
                put_blob(body, cursor);
                put_result(body, result, |body, (position, followed)| {
                    put_text(body, position);
                    followed.put(body);
                });
            }
            Reply::Tables(result) => put_result(body, result, |body, tables| {
                for table in tables {
                    put_text(body, &table.name);
                    body.push(table.is_counters.into());
                    put_option(body, table.time_to_live_ms, put_varint);
                }
            }),
        }
    }

    /// Decodes the body of the reply to a request.
    ///
    /// # Errors
    /// If it is invalid, or does not fit the request.
    pub fn decode(call: &Call<'_>, body: &'a [u8]) -> Result<Reply<'a>, DecodeError> {
        let mut reader = Reader(body);
        match call {
            Call::Transaction(step) => {
                take_result(reader, |reader| Ok((reader.pointer()?, Found::take(step, reader)?)))
                    .map(Reply::Transaction)
            }
            Call::Follow(follow) => {
                let cursor = reader.blob()?;
                let result =
                    take_result(reader, |reader| Ok((reader.text("position")?, Followed::take(follow, reader)?)));
                Ok(Reply::Follow(cursor, result?))
            }
            Call::Tables => {
                let table = |reader: &mut Reader<'_>| {
                    let (name, is_counters) = (reader.text("table")?.to_owned(), take_bool(reader)?);
                    Ok(TableInfo { name, is_counters, time_to_live_ms: take_option(reader, Reader::varint)? })
                };
                take_result(reader, |reader| take_all(reader, table)).map(Reply::Tables)
            }
        }
    }
}

impl Found {
    fn put(&self, mut result: ResultWriter<'_>) {
        match self {
            Found::Nothing => {}
            Found::Values(values) => values.iter().for_each(|value| result.value(value.as_deref())),
            Found::Counters(counters) => counters.iter().for_each(|counter| put_u64(result.body, *counter as u64)),
            Found::Page(entries, has_more) => {
                result.begin_page();
                result.reserve_entries(entries.len(), entries.iter().map(|(key, value)| key.len() + value.len()).sum());
                entries.iter().for_each(|(key, value)| result.entry(key, value));
                result.end_page(*has_more);
            }
            Found::Committed(csn) => put_varint(result.body, csn.0),
            Found::CommittedAt(csn, position, numbers) => {
                put_varint(result.body, csn.0);
                put_text(result.body, position);
                numbers.iter().for_each(|number| put_u64(result.body, *number as u64));
            }
            Found::Parts(parts) => parts.iter().for_each(|part| part.put(result.body)),
            Found::Managed(answer) | Found::JobFound(answer) => result.body.push((*answer).into()),
            Found::FailedJobs(page) => page.put(result.body),
        }
    }

    fn take(step: &Step<'_>, reader: &mut Reader<'_>) -> Result<Found, DecodeError> {
        let bytes = |reader: &mut Reader<'_>| reader.blob().map(<[u8]>::to_vec);
        Ok(match &step.action {
            Action::Write | Action::Abort | Action::Claim(_) => Found::Nothing,
            Action::Get(asked) => {
                Found::Values(take_some(reader, true, asked.keys.len() as u64, |reader| take_option(reader, bytes))?)
            }
            Action::Count(asked) => {
                Found::Counters(take_some(reader, true, asked.keys.len() as u64, |reader| Ok(reader.u64()? as i64))?)
            }
            Action::Scan(range) => {
                let has_more = take_bool(reader)?;
                Found::Page(
                    take_some(reader, has_more, range.limit, |reader| Ok((bytes(reader)?, bytes(reader)?)))?,
                    has_more,
                )
            }
            Action::Commit | Action::Settle if step.is_extended => {
                let (csn, position) = (CommitNumber(reader.varint()?), reader.text("position")?.to_owned());
                Found::CommittedAt(csn, position, take_all(reader, |reader| Ok(reader.u64()? as i64))?)
            }
            Action::Commit | Action::Settle => Found::Committed(CommitNumber(reader.varint()?)),
            Action::Query(parts) => Found::Parts(take_results(parts, reader)?),
            Action::Manage(_) => Found::Managed(take_bool(reader)?),
            Action::Job(step) if step.writes() => Found::JobFound(take_bool(reader)?),
            Action::Job(_) => Found::FailedJobs(FailedPage::take(reader)?),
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

impl<'a> Followed<'a> {
    fn put(&self, body: &mut Vec<u8>) {
        match self {
            Followed::Nothing => {}
            Followed::Commits(commits) => commits.iter().for_each(|commit| commit.put(body)),
            Followed::Copy(tx) => put_u64(body, tx.0),
            Followed::Work(tx, commits) => {
                put_u64(body, tx.map_or(0, |tx| tx.0));
                commits.iter().for_each(|commit| commit.put(body));
            }
            Followed::Value(value) => put_option(body, *value, put_blob),
        }
    }

    fn take(follow: &Follow<'_>, reader: &mut Reader<'a>) -> Result<Followed<'a>, DecodeError> {
        let commit = |reader: &mut Reader<'a>| Commit::take(reader, follow.filter.is_some());
        Ok(match follow.action {
            FollowAction::Open(_) | FollowAction::Acknowledge(_) | FollowAction::Remove => Followed::Nothing,
            FollowAction::Poll(_) => Followed::Commits(take_all(reader, commit)?),
            FollowAction::FirstCopy(_) => Followed::Copy(reader.pointer()?),
            FollowAction::Consume(_) => {
                let tx = Some(reader.pointer()?).filter(|tx| tx.0 != 0);
                Followed::Work(tx, take_all(reader, commit)?)
            }
            FollowAction::Watch(_) => Followed::Value(take_option(reader, Reader::blob)?),
        })
    }
}

impl<'a> Effect<'a> {
    fn put(self, body: &mut Vec<u8>) {
        body.push(match self {
            Effect::Writes => 0,
            Effect::Emptied(_) => 1,
            Effect::Dropped(_) => 2,
            Effect::Copy => 3,
            Effect::Piece(_) => 4,
        });
        if let Effect::Emptied(table) | Effect::Dropped(table) = self {
            put_text(body, table);
        }
        if let Effect::Piece(piece) = self {
            put_varint(body, piece.number);
            body.push(piece.is_last.into());
        }
    }

    fn take(reader: &mut Reader<'a>) -> Result<Effect<'a>, DecodeError> {
        Ok(match reader.u8()? {
            0 => Effect::Writes,
            1 => Effect::Emptied(reader.text("table")?),
            2 => Effect::Dropped(reader.text("table")?),
            3 => Effect::Copy,
            4 => Effect::Piece(Piece { number: reader.varint()?, is_last: take_bool(reader)? }),
            code => return Err(DecodeError::UnknownNumber { what: "effect of a commit", code: code.into() }),
        })
    }
}

impl<'a> Commit<'a> {
    /// Adds the name of the token that has made the commit.
    pub fn add_token(&mut self, name: &str) {
        self.position.push(' ');
        self.position.push_str(name);
    }

    /// Its position alone, and the name of the token that has made it. The name is empty if the server has sent none.
    pub fn position_and_token(&self) -> (&str, &str) {
        self.position.split_once(' ').unwrap_or((&self.position, ""))
    }

    fn put(&self, body: &mut Vec<u8>) {
        put_text(body, &self.position);
        put_u64(body, self.tx.0);
        put_varint(body, self.at_ms);
        put_text(body, self.label);
        put_varint(body, self.writes.len() as u64);
        self.writes.iter().for_each(|write| write.put(body));
        if let Some(effect) = self.effect {
            effect.put(body);
        }
    }

    fn take(reader: &mut Reader<'a>, has_effect: bool) -> Result<Commit<'a>, DecodeError> {
        let (position, tx) = (reader.text("position")?.to_owned(), reader.pointer()?);
        let (at_ms, label) = (reader.varint()?, reader.text("label")?);
        let mut writes = Vec::new();
        for _ in 0..reader.varint()? {
            let tag = reader.0.first().copied().unwrap_or_default();
            let (write, _) = Write::take(reader, ExtendedWrites::Refused)?;
            if !write.is_of_feed() {
                return Err(DecodeError::UnknownNumber { what: "write in the feed", code: tag.into() });
            }
            writes.push(write);
        }
        let effect = has_effect.then(|| Effect::take(reader)).transpose()?;
        Ok(Commit { position, tx, at_ms, label, writes, effect })
    }
}
