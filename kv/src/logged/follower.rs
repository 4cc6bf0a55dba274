//! A consumer of a logged database's feed.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use seriatim_core::feed::{
    FeedError, FeedId, FeedPage, FeedPiece, FeedPosition, FeedReply, FeedRequest, Follow, HolderInfo, HolderKind,
    HolderLimits, Release,
};
use seriatim_core::{CommitNumber, StoreName, WritePointer};

use crate::db::Db;
use crate::error::Error;
use crate::logged::{self, Pieces};
use crate::sequencer::{Coordinator, TransportError};
use crate::tx::view::View;

/// The size of the pages that a follower asks for: 1 MiB.
const PAGE_BYTES: u32 = 1 << 20;
/// The longest wait of one request: 10 s. A longer wait takes several, so that a lost server is noticed.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(10);

/// Options of [`Db::follow`].
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct FollowOptions {
    /// A name under which the sequencer remembers what is [acknowledged](Follower::acknowledge), and keeps the recent entries after
    /// that in memory. Without one, a follower depends on the history alone. A sequencer that has no history drops an entry about a
    /// second after the stores have it, and sooner if a writer is far ahead or ends.
    pub holder: Option<StoreName>,
    /// The position to resume from. Default: where the holder has acknowledged, or else the end of the feed.
    pub after: Option<FeedPosition>,
    /// How far the holder may lag before it is dropped. Default: the sequencer's limits, which are also the greatest; unless an
    /// operator has set some, that is as far as the history reaches.
    pub limits: Option<HolderLimits>,
}

/// A committed transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Committed {
    /// Its commit number. A follower that resumes from here goes on with the next transaction.
    pub position: FeedPosition,
    /// Its write pointer, which is the version of its writes.
    pub tx: WritePointer,
    /// The time of its commit, in ms since the Unix epoch.
    pub at_ms: u64,
    /// Its [label](Db::with_label).
    pub label: Option<Arc<str>>,
    /// One change for each key that it wrote.
    pub changes: Vec<Change>,
    /// Its messages, in the order in which it [emitted](crate::Tx::emit) them.
    pub messages: Vec<Message>,
}

impl Committed {
    /// Folds and kinds of tables are the database's own business.
    fn is_hidden(&self) -> bool {
        self.changes.is_empty() && self.messages.is_empty()
    }
}

/// A transaction's change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The name of the table.
    pub table: String,
    /// The key.
    pub key: Vec<u8>,
    /// What happened to it.
    pub kind: ChangeKind,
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

/// A reader of the committed transactions of a logged database, in commit order. It keeps the database open.
pub struct Follower {
    db: Db,
    feed: FeedId,
    options: FollowOptions,
    position: FeedPosition,
    /// The start of the entry after `position`.
    pieces: Pieces,
    origin: Origin,
}

/// What vouches that a consumer has seen nothing after a follower's position that a restore has undone.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// The position is the consumer's own, and each request checks it.
    Consumer,
    /// It came from the holder, and an earlier follower may have been further. So the holder is asked again on each timeline.
    Holder,
    /// The holder is in doubt, and the consumer has not had [`FeedError::Restored`] yet.
    Untold,
    /// The consumer has had that error, and has it again until it acknowledges.
    Told,
}

impl Db {
    /// Follows the committed transactions of a logged database, with their changes and [messages](crate::Tx::emit), in commit order.
    ///
    /// # Errors
    /// [`Error::NotLogged`]; or [`Error::Feed`] if the holder was dropped or cannot be registered.
    pub fn follow(&self, options: FollowOptions) -> Result<Follower, Error> {
        Follower::new(self.clone(), self.feed("follow the feed")?, options)
    }

    /// Removes a consumer's [holder](FollowOptions::holder), if there is one of this name, and so releases its entries.
    ///
    /// # Errors
    /// [`Error::NotLogged`]; or [`Error::Feed`] if the name is a store's.
    pub fn remove_holder(&self, name: &StoreName) -> Result<(), Error> {
        let feed = self.feed("remove a holder")?;
        Ok(self.shards().sequencer().feed(FeedRequest::RemoveHolder { feed, holder: name.clone() }).map(drop)?)
    }
}

impl Follower {
    fn new(db: Db, feed: FeedId, options: FollowOptions) -> Result<Follower, Error> {
        let sequencer = db.shards().sequencer();
        let (position, origin) = match (hold(sequencer, feed, &options, options.after), options.after) {
            // The error waits for `poll`, so that the consumer gets a follower to make a first copy with.
            (Err(Error::Feed(FeedError::Restored { at, .. })), _) => (at, Origin::Untold),
            (Err(error), Some(after)) => return Err(undone_by_copy(error, after)),
            (Err(error), None) => return Err(error),
            (Ok(_), Some(after)) => (after, Origin::Consumer),
            (Ok(Some(held)), None) => (held, Origin::Holder),
            (Ok(None), None) => (end(sequencer, feed)?, Origin::Consumer),
        };
        Ok(Follower { db, feed, options, position, pieces: Pieces::default(), origin })
    }

    /// Its state, which the client of a table server keeps. Not a stable API.
    #[doc(hidden)]
    pub fn cursor(&self) -> String {
        format!("{}/{}", self.position, self.origin as u8)
    }

    /// The follower that had this cursor; `None` if it is none.
    pub(crate) fn at_cursor(db: Db, feed: FeedId, holder: Option<StoreName>, cursor: &[u8]) -> Option<Follower> {
        let (position, origin) = str::from_utf8(cursor).ok()?.split_once('/')?;
        let origin =
            *[Origin::Consumer, Origin::Holder, Origin::Untold, Origin::Told].get(origin.parse::<usize>().ok()?)?;
        let options = FollowOptions { holder, ..FollowOptions::default() };
        Some(Follower { db, feed, options, position: position.parse().ok()?, pieces: Pieces::default(), origin })
    }

    /// Fails with [`FeedError::Restored`] while the holder is in doubt.
    fn ask_holder(&self) -> Result<(), Error> {
        hold(self.db.shards().sequencer(), self.feed, &self.options, None).map(drop)
    }

    /// The next transactions: about 1 MiB of them, or one that is larger. If there is none, it waits up to `wait` for one. An empty
    /// result may still have advanced the [position](Follower::position).
    ///
    /// # Errors
    /// [`Error::Feed`] if the feed no longer has the next entries, or a restore has undone some before them. A follower that
    /// started without a position of its own gets [`FeedError::Restored`] after any restore, until it makes a
    /// [first copy](Follower::first_copy) or [acknowledges](Follower::acknowledge) the position in that error. After any error the
    /// follower is at the commit number where it was.
    pub fn poll(&mut self, wait: Duration) -> Result<Vec<Committed>, Error> {
        let began = Instant::now();
        loop {
            if let Origin::Untold | Origin::Told = self.origin {
                let asked = self.ask_holder();
                if let Err(Error::Feed(FeedError::Restored { .. })) = asked {
                    self.origin = Origin::Told;
                }
                self.origin = asked.map(|()| Origin::Holder)?;
            }
            let left = wait.saturating_sub(began.elapsed()).min(REQUEST_WAIT_MAX);
            let follow = Follow {
                feed: self.feed,
                after: Some(self.position),
                skip: self.pieces.skip(),
                needs: None,
                wait_ms: left.as_nanos().div_ceil(1_000_000) as u32,
                bytes_max: PAGE_BYTES,
            };
            let next = page(self.db.shards().sequencer(), follow).map_err(|error| undone_by_copy(error, self.position));
            let FeedPage { timeline, last, complete_to, pieces, .. } = next?;
            let at = |csn| FeedPosition { timeline, csn };
            if self.origin == Origin::Holder && timeline != self.position.timeline {
                (self.position, self.origin) = (at(self.position.csn), Origin::Untold);
                continue;
            }
            let mut all = Vec::new();
            let taken: Result<(), Error> = pieces.into_iter().try_for_each(|piece| {
                let whole = self.pieces.push(piece)?.map(|entry| decode(at(entry.csn), entry)).transpose()?;
                all.extend(whole.filter(|it| !it.is_hidden()));
                Ok(())
            });
            taken.inspect_err(|_| self.pieces = Pieces::default())?;
            self.position = at(complete_to.max(self.position.csn));
            if !all.is_empty() {
                return Ok(all);
            }
            if self.position.csn >= last {
                // This is housekeeping, which the next poll tries again. An error must not hide that the position has advanced.
                drop(self.release_hidden_entries());
                if began.elapsed() >= wait {
                    return Ok(all);
                }
            }
        }
    }

    /// A consumer acknowledges only the transactions that it gets. If hidden entries follow the last of them, these would reach the
    /// holder's age limit in an idle database. So they are released on its behalf, once they have half that age.
    fn release_hidden_entries(&self) -> Result<(), Error> {
        let Some(name) = self.options.holder.as_ref().filter(|_| self.origin != Origin::Told) else { return Ok(()) };
        let sequencer = self.db.shards().sequencer();
        let FeedReply::Feeds(feeds) = sequencer.feed(FeedRequest::List(Some(self.feed)))? else { return Ok(()) };
        let mut holders = feeds.iter().flat_map(|feed| &feed.holders);
        let Some(holder) = holders.find(|holder| holder.name == *name && is_half_expired(holder)) else {
            return Ok(());
        };
        let held = FeedPosition { csn: holder.released, ..self.position };
        let follow =
            Follow { feed: self.feed, after: Some(held), skip: 0, needs: None, wait_ms: 0, bytes_max: PAGE_BYTES };
        let mut to = held;
        for piece in page(sequencer, follow)?.pieces {
            let position = FeedPosition { csn: piece.csn, ..held };
            // A hidden entry always fits one piece.
            if piece.count > 1 || piece.csn > self.position.csn || !decode(position, piece)?.is_hidden() {
                break;
            }
            to = position;
        }
        if to == held { Ok(()) } else { self.release(to) }
    }

    /// The position up to which [`Follower::poll`] has returned every transaction.
    pub fn position(&self) -> FeedPosition {
        self.position
    }

    /// Durably releases the holder's entries up to `to`, where its next follower will start. Without a holder it does nothing.
    /// A consumer that resumes from a position of its own stores `to` first.
    ///
    /// # Errors
    /// [`Error::Feed`] if the holder was dropped or removed, or the position is not one of this feed; or if
    /// [`Follower::poll`] has yet to report a restore.
    pub fn acknowledge(&self, to: FeedPosition) -> Result<(), Error> {
        if self.origin == Origin::Untold {
            self.ask_holder()?;
        }
        self.release(to)
    }

    fn release(&self, to: FeedPosition) -> Result<(), Error> {
        let Some(holder) = self.options.holder.clone() else { return Ok(()) };
        let release = Release { feed: self.feed, holder, to, replicas: 0, confirmed: 0, map: 0 };
        let released = self.db.shards().sequencer().feed(FeedRequest::Release(release));
        released.map(drop).map_err(|error| undone_by_copy(error.into(), to))
    }

    /// A view of everything committed so far. The follower goes on with the first transaction that the view lacks. This also starts
    /// over after the feed has refused a position, or dropped the holder, and after a restore.
    ///
    /// The holder moves there too, and releases the earlier entries with their messages. It does not know whether the copy was
    /// finished: store the [position](Follower::position) with the finished copy, and without one make the copy again.
    ///
    /// # Errors
    /// As for [`Db::snapshot`] and [`Db::follow`].
    pub fn first_copy(&mut self) -> Result<View, Error> {
        self.first_copy_by(|db| db.snapshot().map(|view| (view.snapshot().csn, view)))
    }

    /// As [`Follower::first_copy`]. `take` takes the snapshot, and returns its commit number.
    pub(crate) fn first_copy_by<T>(
        &mut self,
        take: impl FnOnce(&Db) -> Result<(CommitNumber, T), Error>,
    ) -> Result<T, Error> {
        let sequencer = self.db.shards().sequencer();
        // Both come before the snapshot: the holder keeps all that follows it, and a restore in between is noticed.
        let end = end(sequencer, self.feed)?;
        hold(sequencer, self.feed, &self.options, Some(end))?;
        let (csn, view) = take(&self.db)?;
        let position = FeedPosition { csn, ..end };
        // Otherwise a follower that resumes from the holder would get what the view has.
        self.release(position)?;
        (self.position, self.pieces, self.origin) = (position, Pieces::default(), Origin::Consumer);
        Ok(view)
    }
}

/// Whether a consumer holds an entry that has half the age at which the consumer is dropped.
fn is_half_expired(holder: &HolderInfo) -> bool {
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64);
    let HolderKind::Consumer(limits) = holder.kind else { return false };
    // The two clocks may differ either way.
    holder.bytes > 0 && now_ms.abs_diff(holder.oldest_ms) > limits.age_ms / 2
}

/// Registers the holder, if there is one, and returns the position that it has released.
fn hold(
    sequencer: &dyn Coordinator,
    feed: FeedId,
    options: &FollowOptions,
    from: Option<FeedPosition>,
) -> Result<Option<FeedPosition>, Error> {
    let Some(holder) = options.holder.clone() else { return Ok(None) };
    match sequencer.feed(FeedRequest::Hold { feed, holder, from, limits: options.limits })? {
        FeedReply::Held(position) => Ok(Some(position)),
        _ => Err(unexpected_reply()),
    }
}

fn end(sequencer: &dyn Coordinator, feed: FeedId) -> Result<FeedPosition, Error> {
    let page = page(sequencer, Follow { feed, after: None, skip: 0, needs: None, wait_ms: 0, bytes_max: 0 })?;
    Ok(FeedPosition { timeline: page.timeline, csn: page.complete_to })
}

pub(crate) fn page(sequencer: &dyn Coordinator, follow: Follow) -> Result<FeedPage, Error> {
    match sequencer.feed(FeedRequest::Follow(follow))? {
        FeedReply::Page(page) => Ok(page),
        _ => Err(unexpected_reply()),
    }
}

/// The feed refuses a position that a copy of its directory lacked as "ahead", so that stores undo nothing. For a consumer that is a
/// restore like any other.
fn undone_by_copy(error: Error, position: FeedPosition) -> Error {
    match error {
        Error::Feed(FeedError::Ahead { end }) if end.timeline != position.timeline => {
            Error::Feed(FeedError::Forked { at: end, settled: WritePointer(0) })
        }
        error => error,
    }
}

fn unexpected_reply() -> Error {
    Error::Transport(TransportError::new("its reply does not fit the request", false))
}

fn decode(position: FeedPosition, entry: FeedPiece) -> Result<Committed, Error> {
    let (mut changes, mut messages) = (Vec::new(), Vec::new());
    for change in logged::changes(&entry.bytes)? {
        let (table, key, kind) = match change {
            logged::Change::Put { table, key, value } => (table, key, ChangeKind::Put(value)),
            logged::Change::Delete { table, key } => (table, key, ChangeKind::Delete),
            logged::Change::Add { table, key, amount } => (table, key, ChangeKind::Add(amount)),
            logged::Change::Message { topic, bytes } => {
                messages.push(Message { topic, payload: bytes });
                continue;
            }
        };
        changes.push(Change { table, key, kind });
    }
    Ok(Committed { position, tx: entry.tx, at_ms: entry.at_ms, label: entry.label, changes, messages })
}
