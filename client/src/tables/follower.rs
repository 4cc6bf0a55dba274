//! A consumer of the change feed. It keeps the cursor, so any table server of the database can answer it.

use std::collections::VecDeque;
use std::mem::take;
use std::time::{Duration, Instant};

use seriatim_types::feed::{FeedPosition, FeedPositionError, Timeline};
use seriatim_types::tuple::{self, Unpack};
use seriatim_types::{CommitNumber, StoreName, WritePointer};
use seriatim_wire::tables::replies::{Commit, Effect, Followed, Piece, Reply};
use seriatim_wire::tables::{Begin, Call, Failure, FailureKind, FeedReason, Follow, FollowAction, Write};

use crate::connection::handle::Handle;
use crate::connection::table_calls::{self, other_reply};
use crate::error::Error;
use crate::tables::attempt::{Attempt, timeout_ms};
use crate::tables::filter::FeedFilter;
use crate::tables::tx::View;
use crate::util::clock::Deadline;

/// The longest wait of one request.
const ROUND_MAX: Duration = Duration::from_secs(10);

/// Options of [`Tables::follow`](crate::tables::Tables::follow).
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct FollowOptions {
    /// A name under which the feed keeps the entries until they are [acknowledged](Follower::acknowledge). Without one, the
    /// follower has to keep up.
    pub holder: Option<StoreName>,
    /// The position to resume from. Default: where the holder has acknowledged, or else the end of the feed.
    pub after: Option<FeedPosition>,
}

/// A committed transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Committed {
    /// A follower that resumes from here goes on with the next transaction.
    pub position: FeedPosition,
    /// Its write pointer.
    pub tx: WritePointer,
    /// The time of its commit, in ms since the Unix epoch.
    pub at_ms: u64,
    /// Its label, or empty.
    pub label: String,
    /// The name of the token with which a table server's client has made it, or empty.
    pub token_name: String,
    /// One change for each key that it wrote.
    pub changes: Vec<Change>,
    /// Its messages, in the order in which it emitted them.
    pub messages: Vec<Message>,
    /// The table that it has emptied or dropped. Only a reader [with drops](FeedFilter::with_drops) gets such a commit.
    pub cleared: Option<Cleared>,
    /// It is no real commit: its changes are rows of the first copy of a [consumer](crate::tables::Tables::consume).
    pub is_copy: bool,
    /// Set if the commit was too much for one transaction of a consumer that takes
    /// [pieces](crate::tables::ConsumeOptions::pieces), so that this is only some of its changes and messages. The other pieces have the same position.
    pub piece: Option<Piece>,
}

impl Committed {
    pub(super) fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.messages.is_empty() && self.cleared.is_none()
    }
}

/// A table that has lost all its rows in one commit.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cleared {
    /// The name of the table.
    pub table: String,
    /// The table itself is gone too.
    pub is_dropped: bool,
}

/// A transaction's change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The name of the table.
    pub table: String,
    /// The key.
    pub key: Vec<u8>,
    /// The change.
    pub kind: ChangeKind,
}

impl Change {
    /// The key as a [tuple](crate::tuple).
    pub fn key_tuple<T: Unpack>(&self) -> Result<T, Error> {
        Ok(tuple::unpack(&self.key)?)
    }
}

/// The kind of a [`Change`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// The key has this value. That of a counter is a big-endian `i64`.
    Put(Vec<u8>),
    /// The key was deleted. It may have been absent before.
    Delete,
    /// This amount was added to the counter.
    Add(i64),
}

/// A message of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Its topic.
    pub topic: String,
    /// Its payload.
    pub payload: Vec<u8>,
}

/// A reader of the committed transactions, in commit order. If the feed does not go on from its position, its calls fail
/// with [`FailureKind::Feed`].
#[derive(Debug)]
pub struct Follower {
    connection: Handle,
    holder: Option<StoreName>,
    filter: Option<FeedFilter>,
    cursor: Vec<u8>,
    /// The position of the cursor.
    fetched: FeedPosition,
    /// The commits before it that an iteration has not reached, and the position of the last one that it has.
    unread: VecDeque<Committed>,
    read: FeedPosition,
}

impl Follower {
    pub(super) fn open(
        connection: Handle,
        FollowOptions { holder, after }: FollowOptions,
        filter: Option<FeedFilter>,
    ) -> Result<Follower, Error> {
        let read = FeedPosition { timeline: Timeline(0), csn: CommitNumber(0) };
        let mut new =
            Follower { connection, holder, filter, cursor: Vec::new(), fetched: read, unread: VecDeque::new(), read };
        new.ask(FollowAction::Open(&after.map(|position| position.to_string()).unwrap_or_default()))?;
        Ok(new)
    }

    /// The next transactions, or none if none commits within `wait`. The request timeout comes on top.
    pub fn poll(&mut self, wait: Duration) -> Result<Vec<Committed>, Error> {
        self.fetch(wait).map(|()| take(&mut self.unread).into())
    }

    /// Each next transaction, for which it waits. It ends only after an error. Dropping it loses no transaction.
    pub fn commits(&mut self) -> impl Iterator<Item = Result<Committed, Error>> {
        let mut unless_failed = Some(self);
        std::iter::from_fn(move || {
            let follower = unless_failed.take()?;
            if let Err(error) = follower.fetch(Duration::MAX) {
                return Some(Err(error));
            }
            let commit = follower.unread.pop_front()?;
            unless_failed.insert(follower).read = commit.position;
            Some(Ok(commit))
        })
    }

    /// The position up to which it has returned every transaction.
    pub fn position(&self) -> FeedPosition {
        if self.unread.is_empty() { self.fetched } else { self.read }
    }

    /// Lets the feed drop the holder's entries up to this position.
    pub fn acknowledge(&mut self, to: FeedPosition) -> Result<(), Error> {
        self.ask(FollowAction::Acknowledge(&to.to_string())).map(drop)
    }

    /// A snapshot that lasts for at most 30 s. The follower goes on with the first transaction that the snapshot lacks.
    pub fn first_copy(&mut self) -> Result<View, Error> {
        self.copy(None)
    }

    /// As [`Follower::first_copy`], with another timeout of at most 24 h.
    pub fn first_copy_for(&mut self, timeout: Duration) -> Result<View, Error> {
        self.copy(Some(timeout))
    }

    fn copy(&mut self, timeout: Option<Duration>) -> Result<View, Error> {
        let tx = self.ask(FollowAction::FirstCopy(timeout_ms(timeout)))?;
        self.unread.clear();
        Ok(View(Attempt::new(&self.connection, Begin::default(), None, tx, None)))
    }

    fn fetch(&mut self, wait: Duration) -> Result<(), Error> {
        let began = Instant::now();
        while self.unread.is_empty() {
            self.ask(FollowAction::Poll(next_wait_ms(wait, began)))?;
            if began.elapsed() >= wait {
                break;
            }
        }
        Ok(())
    }

    /// Makes one request. Returns the transaction of a first copy.
    fn ask(&mut self, action: FollowAction<'_>) -> Result<Option<WritePointer>, Error> {
        let wait = Duration::from_millis(if let FollowAction::Poll(wait_ms) = action { wait_ms } else { 0 });
        let (holder, cursor) = (self.holder.as_ref().map_or("", StoreName::as_str), &self.cursor.clone());
        let filter = self.filter.as_ref().map(FeedFilter::checked).transpose()?;
        let call = Call::Follow(Follow { holder, cursor, filter, action });
        let (link, deadline) = (self.connection.link(), Deadline::after(self.connection.timeout() + wait));
        let result = table_calls::ask(link, &call, deadline, |reply| {
            let Reply::Follow(cursor, result) = reply else { other_reply() };
            if let Ok((position, answer)) = &result {
                let position = position.parse()?;
                if let Followed::Commits(commits) = answer {
                    self.unread = commits.iter().map(committed).collect::<Result<_, _>>()?;
                }
                self.fetched = position;
            }
            if !cursor.is_empty() {
                cursor.clone_into(&mut self.cursor);
            }
            Ok(result.map(|(_, answer)| if let Followed::Copy(tx) = answer { Some(tx) } else { None }))
        });
        result.map_err(name_opt_in)
    }
}

/// How long the next request may wait, in a call that has started at `began` and waits for `wait` in all.
pub(super) fn next_wait_ms(wait: Duration, began: Instant) -> u64 {
    wait.saturating_sub(began.elapsed()).min(ROUND_MAX).as_micros().div_ceil(1000) as u64
}

/// Adds this client's way to go on to the failure at a commit that has emptied or dropped a table.
pub(super) fn name_opt_in(mut error: Error) -> Error {
    if let Error::Table(Failure { kind: FailureKind::Feed(FeedReason::Cleared, _), message, .. }) = &mut error {
        message.push_str(
            "; to get such commits, read the feed with FeedFilter::with_drops, and handle Committed::cleared",
        );
    }
    error
}

pub(super) fn committed(commit: &Commit<'_>) -> Result<Committed, FeedPositionError> {
    let (mut changes, mut messages) = (Vec::new(), Vec::new());
    let mut change =
        |table: &str, key: &[u8], kind| changes.push(Change { table: table.into(), key: key.into(), kind });
    for write in &commit.writes {
        match *write {
            Write::Put(table, key, value) => change(table, key, ChangeKind::Put(value.into())),
            Write::Set(table, key, number) => change(table, key, ChangeKind::Put(number.to_be_bytes().into())),
            Write::Delete(table, key) => change(table, key, ChangeKind::Delete),
            Write::Add(table, key, amount) => change(table, key, ChangeKind::Add(amount)),
            Write::Emit(topic, payload) => messages.push(Message { topic: topic.into(), payload: payload.into() }),
            _ => unreachable!("the decoder refuses all other writes"),
        }
    }
    let effect = commit.effect.unwrap_or(Effect::Writes);
    let (position, token_name) = commit.position_and_token();
    Ok(Committed {
        position: position.parse()?,
        tx: commit.tx,
        at_ms: commit.at_ms,
        label: commit.label.to_owned(),
        token_name: token_name.to_owned(),
        changes,
        messages,
        cleared: match effect {
            Effect::Emptied(table) => Some(Cleared { table: table.to_owned(), is_dropped: false }),
            Effect::Dropped(table) => Some(Cleared { table: table.to_owned(), is_dropped: true }),
            _ => None,
        },
        is_copy: effect == Effect::Copy,
        piece: if let Effect::Piece(piece) = effect { Some(piece) } else { None },
    })
}
