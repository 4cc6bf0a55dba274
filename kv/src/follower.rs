//! [`Follower`], the public API with which an application consumes the committed transactions of a database.
//!
//! A follower asks the sequencer for the feed's entries and decodes them. It does not use the in-memory copy of the
//! feed in `feed/`, which serves this process's reads. A consumer may create a *holder*: a name under which the
//! sequencer remembers how far the consumer has acknowledged the feed, and keeps the later entries for it.

mod marks;
mod resume;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use seriatim_core::feed::{
    FeedError, FeedId, FeedInfo, FeedPage, FeedPiece, FeedPosition, FeedReply, FeedRequest, Follow, HolderInfo,
    HolderKind, HolderLimits, Release, Timeline,
};
use seriatim_core::{CommitNumber, StoreName, WritePointer, is_same_timeline};

use self::marks::Marks;
use crate::db::Db;
use crate::error::Error;
use crate::replication;
use crate::replication::Pieces;
use crate::replication::feed::loss;
use crate::rows::internal::{CONSUMERS, is_internal_table};
use crate::sequencer::{Coordinator, TransportError};
use crate::tx::view::View;

/// A follower asks the sequencer for pages of the feed of at most this size: 1 MiB.
const PAGE_BYTES: u32 = 1 << 20;
/// One request waits at most 10 s for new entries. A longer poll sends several requests, so that it notices when the
/// server is gone.
const REQUEST_WAIT_MAX: Duration = Duration::from_secs(10);
/// A consumer gets a stand-in for the transactions that are withheld from it once it lags by this age or this size. Its
/// acknowledgement is a write to the sequencer's log, so not every transaction gets a stand-in.
const WITHHELD_MAX: HolderLimits = HolderLimits { age_ms: 10_000, bytes: 256 << 10 };
/// The ID of a map of stores that no database has. The sequencer ignores the map in a consumer's acknowledgement, and
/// refuses that of a store unless the map is current. A follower with the name of a store can therefore not release
/// entries that the store still lacks.
const NO_MAP: u64 = u64::MAX;

/// Options of [`Db::follow`].
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct FollowOptions {
    /// A name under which the sequencer remembers how far the consumer has [acknowledged](Follower::acknowledge) the
    /// feed. The sequencer also keeps the recent entries after that position in memory.
    ///
    /// Without a holder, a follower that falls behind depends on the history that the sequencer keeps on disk. A
    /// sequencer without a history drops an entry about a second after the stores have applied it, and sooner if a
    /// writer is far ahead or shuts down.
    pub holder: Option<StoreName>,
    /// The position after which to resume. By default the follower starts at the position that was last acknowledged
    /// under the name `holder`. Without a holder, or with a new holder, it starts at the end of the feed.
    pub after: Option<FeedPosition>,
    /// How far the consumer may lag before the sequencer drops its holder, and so forgets its position. The default is
    /// the sequencer's own limits, which are also the greatest allowed. Unless an operator has set such limits, a
    /// consumer may lag as far as the sequencer's history reaches.
    pub limits: Option<HolderLimits>,
}

/// A committed transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Committed {
    /// The transaction's position in the feed, with its commit number. A follower that resumes from this position
    /// continues with the next transaction.
    pub position: FeedPosition,
    /// The transaction's write pointer, which is also the version of its writes.
    pub tx: WritePointer,
    /// The time of the commit, in ms since the Unix epoch.
    pub at_ms: u64,
    /// The [label](Db::with_label) that the application gave the transaction, if any.
    pub label: Option<Arc<str>>,
    /// The name of the token with which a table server's client has made the transaction. `None` if that server has no
    /// tokens, or if the transaction did not go through a table server.
    pub token_name: Option<String>,
    /// One change for each key that the transaction wrote.
    pub changes: Vec<Change>,
    /// The transaction's messages, in the order in which it [emitted](crate::Tx::emit) them.
    pub messages: Vec<Message>,
    /// The table that the transaction has emptied or dropped. Such a transaction has no changes and no messages, and
    /// only a follower that [accepts drops](Follower::accept_drops) gets it.
    pub cleared: Option<Cleared>,
    /// The name of the consumer whose stored position the transaction has moved.
    pub(crate) consumer: Option<Vec<u8>>,
}

/// A table that has lost all its rows at once.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cleared {
    /// The name of the table.
    pub table: String,
    /// True if the table was dropped, and false if it was emptied and has kept its kind.
    pub is_dropped: bool,
}

impl Committed {
    /// A transaction without any effect.
    pub(crate) fn empty(position: FeedPosition, tx: WritePointer, at_ms: u64) -> Committed {
        Committed {
            position,
            tx,
            at_ms,
            label: None,
            token_name: None,
            changes: Vec::new(),
            messages: Vec::new(),
            cleared: None,
            consumer: None,
        }
    }

    /// The same transaction without any effect.
    pub(crate) fn without_effects(&self) -> Committed {
        let empty = Committed::empty(self.position, self.tx, self.at_ms);
        Committed { label: self.label.clone(), token_name: self.token_name.clone(), ..empty }
    }

    /// The number of the transaction's changes and messages.
    pub(crate) fn items(&self) -> usize {
        self.changes.len() + self.messages.len()
    }

    /// The bytes of the transaction's keys, values and messages.
    pub(crate) fn bytes(&self) -> usize {
        let of_messages = self.messages.iter().map(|message| message.payload.len());
        self.changes.iter().map(Change::bytes).chain(of_messages).sum()
    }

    /// Whether the transaction has nothing to show to a consumer, so that a poll skips it. Such a transaction has only
    /// done the database's own bookkeeping, for example summed up a counter's adds or recorded a table's kind.
    pub(crate) fn is_hidden(&self) -> bool {
        self.changes.is_empty() && self.messages.is_empty() && self.cleared.is_none()
    }
}

/// A transaction's change of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The name of the table.
    pub table: String,
    /// The key.
    pub key: Vec<u8>,
    /// The operation that the transaction performed on the key.
    pub kind: ChangeKind,
}

impl Change {
    /// The bytes of the key and the value.
    pub(crate) fn bytes(&self) -> usize {
        self.key.len() + if let ChangeKind::Put(value) = &self.kind { value.len() } else { 0 }
    }
}

/// The kind of a [`Change`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// The key was set to this value. The value of a counter is a big-endian `i64`.
    Put(Vec<u8>),
    /// The key was deleted. It may have been absent before.
    Delete,
    /// This amount was added to the counter.
    Add(i64),
}

/// A message that a transaction has [emitted](crate::Tx::emit) for the consumers of the feed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The topic under which the message was emitted.
    pub topic: String,
    /// The bytes of the message.
    pub payload: Vec<u8>,
}

/// A reader of the committed transactions of a database, in commit order. The database stays open as long as a
/// follower of it exists.
pub struct Follower {
    db: Db,
    feed: FeedId,
    options: FollowOptions,
    position: FeedPosition,
    marks: Marks,
    /// The pieces received so far of the entry after `position`, if that entry is too large for one page.
    pieces: Pieces,
    origin: Origin,
    /// Whether the last page has reached the end of the feed.
    is_at_end: bool,
    /// Whether a poll returns the transactions that empty or drop a table, instead of failing.
    accepts_drops: bool,
    /// The most bytes of entries that one request fetches.
    page_bytes: u32,
}

/// The complete entries of one page of the feed.
struct Assembled {
    transactions: Vec<Committed>,
    /// The commit number of the notice of a loss, if such a notice follows the transactions.
    loss: Option<CommitNumber>,
}

/// Where a follower's position came from, which decides how the follower detects a restore of the sequencer. A restore
/// undoes the last commits, and a consumer that may have seen them must be told.
///
/// The discriminants appear in [`Follower::cursor`], so the order of the variants must not change.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    /// The position is exactly as far as the consumer has read. The sequencer checks it with each request, and refuses
    /// it if a restore has undone it.
    Consumer,
    /// The position is the last one that was acknowledged under the consumer's name (its holder). An earlier follower
    /// may have read further, into commits that a restore has undone. So the follower asks the sequencer about the
    /// holder again whenever the feed's timeline changes.
    Holder,
    /// A restore may have set the acknowledged position back, and [`Follower::poll`] has not returned
    /// [`FeedError::Restored`] to the consumer yet.
    RestoreUnreported,
    /// [`Follower::poll`] has returned [`FeedError::Restored`], and keeps returning that error until the consumer
    /// acknowledges a position or starts over with `first_copy`.
    RestoreReported,
}

impl Db {
    /// Follows the committed transactions of a database in commit order, with their changes and
    /// [messages](crate::Tx::emit).
    ///
    /// # Errors
    /// [`Error::Feed`] if the sequencer has dropped the holder (the name under which it remembers the consumer's
    /// position), or cannot create it.
    pub fn follow(&self, options: FollowOptions) -> Result<Follower, Error> {
        // A consumer may start before the first program that writes.
        let feed = self.backend().find_or_create()?.feed();
        if let Some(holder) = &options.holder {
            self.check_plain_holder(holder)?;
        }
        Follower::new(self.clone(), feed, options)
    }

    /// Removes the consumer's [holder](FollowOptions::holder) with this name, if it exists. The sequencer then no
    /// longer keeps entries for that consumer.
    ///
    /// # Errors
    /// [`Error::NoDatabase`] if the stores are empty. [`Error::Feed`] if the name belongs to a store of the
    /// database and not to a consumer.
    pub fn remove_holder(&self, name: &StoreName) -> Result<(), Error> {
        let feed = self.feed("remove a holder")?;
        self.stores().sequencer().feed(FeedRequest::RemoveHolder { feed, holder: name.clone() })?;
        Ok(())
    }
}

impl Follower {
    fn new(db: Db, feed: FeedId, options: FollowOptions) -> Result<Follower, Error> {
        let (sequencer, marks) = (db.stores().sequencer(), Marks::of(&db)?);
        if let Some(after) = options.after {
            // The first `poll` reports an undone position, and until then no holder may be created there.
            match marks.check(&db, feed, after) {
                Err(Error::Feed(_)) => {
                    return Ok(Follower { marks, ..Follower::at(db, feed, options, after, Origin::Consumer) });
                }
                checked => checked?,
            }
        }
        let (position, origin) = match (hold(sequencer, feed, &options, options.after), options.after) {
            // The first `poll` reports the restore. If this call failed instead, the consumer would have no follower on
            // which to call `first_copy`, which is how it recovers.
            (Err(Error::Feed(FeedError::Restored { at, .. })), _) => (at, Origin::RestoreUnreported),
            (Err(error), Some(after)) => return Err(marks.marked_in(undone_by_copy(error, after))),
            (Err(error), None) => return Err(marks.marked_in(error)),
            (Ok(_), Some(after)) => (after, Origin::Consumer),
            (Ok(Some(held)), None) => (held, Origin::Holder),
            (Ok(None), None) => (end(sequencer, feed)?, Origin::Consumer),
        };
        // An application's position stays as it is, because its mark is checked again if the sequencer restarts.
        let position = options.after.unwrap_or_else(|| marks.marked(position));
        Ok(Follower { marks, ..Follower::at(db, feed, options, position, origin) })
    }

    fn at(db: Db, feed: FeedId, options: FollowOptions, position: FeedPosition, origin: Origin) -> Follower {
        Follower {
            db,
            feed,
            options,
            position,
            marks: Marks::default(),
            pieces: Pieces::default(),
            origin,
            is_at_end: false,
            accepts_drops: false,
            page_bytes: PAGE_BYTES,
        }
    }

    /// Says that the consumer handles [`Committed::cleared`]. Otherwise a poll fails with [`Error::TableCleared`] at a
    /// transaction that empties or drops a table, because the consumer's copy would keep that table's rows.
    #[must_use]
    pub fn accept_drops(self) -> Follower {
        Follower { accepts_drops: true, ..self }
    }

    /// Makes the next poll go on after `position`. Not a stable API.
    #[doc(hidden)]
    pub fn move_to(&mut self, position: FeedPosition) {
        self.position = self.marks.marked(position);
        self.pieces = Pieces::default();
        self.is_at_end = false;
    }

    /// Encodes the follower's state as text. A table server hands this text to its client, which sends it back to
    /// continue following. Not a stable API.
    #[doc(hidden)]
    pub fn cursor(&self) -> String {
        format!("{}/{}", self.position, self.origin as u8)
    }

    /// Rebuilds a follower from the text that [`Follower::cursor`] has returned. Returns `None` if the text is
    /// malformed.
    pub(crate) fn at_cursor(db: Db, feed: FeedId, holder: Option<StoreName>, cursor: &[u8]) -> Option<Follower> {
        let (position, origin) = str::from_utf8(cursor).ok()?.split_once('/')?;
        let by_discriminant = [Origin::Consumer, Origin::Holder, Origin::RestoreUnreported, Origin::RestoreReported];
        let origin = *by_discriminant.get(origin.parse::<usize>().ok()?)?;
        let options = FollowOptions { holder, ..FollowOptions::default() };
        let marks = Marks::own(&db);
        Some(Follower { marks, ..Follower::at(db, feed, options, position.parse().ok()?, origin).accept_drops() })
    }

    /// Asks the sequencer whether the consumer can still rely on the position that the sequencer remembers for it.
    /// Fails with [`FeedError::Restored`] if a restore may have set that position back, and the consumer has not
    /// acknowledged a position since.
    fn ask_holder(&self) -> Result<(), Error> {
        hold(self.db.stores().sequencer(), self.feed, &self.options, None)?;
        Ok(())
    }

    /// Returns the next committed transactions: about 1 MiB of them, or a single larger transaction. If there is no new
    /// transaction, the call waits up to `wait` for one. Even a call with an empty result may have advanced the
    /// follower's [position](Follower::position).
    ///
    /// # Errors
    /// [`Error::Feed`] if the feed no longer has the next entries, or if a restore of the sequencer has undone entries
    /// before them. A follower that resumed from its holder's position, and not from `FollowOptions::after`, gets
    /// [`FeedError::Restored`] after any restore, until it makes a [first copy](Follower::first_copy) or
    /// [acknowledges](Follower::acknowledge) the position in that error. After any error, the follower is still at the
    /// same commit number as before the call.
    ///
    /// A follower gets the same errors where `seriatim tables rebuild --accept-loss` has given up rows. It gets
    /// [`Error::TableCleared`] where a table was emptied or dropped, unless it [accepts drops](Follower::accept_drops).
    pub fn poll(&mut self, wait: Duration) -> Result<Vec<Committed>, Error> {
        self.next_transactions(wait).map_err(|error| self.marks.marked_in(error))
    }

    fn next_transactions(&mut self, wait: Duration) -> Result<Vec<Committed>, Error> {
        let began = Instant::now();
        loop {
            self.marks.check(&self.db, self.feed, self.position)?;
            if let Origin::RestoreUnreported | Origin::RestoreReported = self.origin {
                let asked = self.ask_holder();
                if let Err(Error::Feed(FeedError::Restored { .. })) = asked {
                    self.origin = Origin::RestoreReported;
                }
                asked?;
                self.origin = Origin::Holder;
            }
            let left = wait.saturating_sub(began.elapsed()).min(REQUEST_WAIT_MAX);
            let follow = Follow {
                feed: self.feed,
                after: Some(self.position),
                skip: self.pieces.skip(),
                needs: None,
                wait_ms: left.as_nanos().div_ceil(1_000_000) as u32,
                bytes_max: self.page_bytes,
            };
            let next = page(self.db.stores().sequencer(), follow).map_err(|error| undone_by_copy(error, self.position));
            if !matches!(next, Err(Error::Transport(_))) && self.marks.renew(&self.db)? {
                self.pieces = Pieces::default();
                continue;
            }
            let FeedPage { timeline, last, complete_to, pieces, .. } = next?;
            self.page_bytes = PAGE_BYTES.min(4 * self.page_bytes);
            let at = |csn| FeedPosition { timeline, csn };
            if self.origin == Origin::Holder && !is_same_timeline(timeline, self.position.timeline) {
                self.position = self.marks.marked(at(self.position.csn));
                self.origin = Origin::RestoreUnreported;
                continue;
            }
            let Assembled { transactions: mut all, loss } = match self.assemble(timeline, pieces) {
                Ok(assembled) => assembled,
                Err(error) => {
                    self.pieces = Pieces::default();
                    return Err(error);
                }
            };
            if !self.accepts_drops
                && let Some(first_drop) = all.iter().position(|committed| committed.cleared.is_some())
            {
                let refused = all.drain(first_drop..).next().expect("it was found");
                let (position, Cleared { table, is_dropped }) =
                    (refused.position, refused.cleared.expect("it has one"));
                self.pieces = Pieces::default();
                let Some(last) = all.last() else { return Err(Error::TableCleared { table, is_dropped, position }) };
                self.move_to(last.position);
                return Ok(all);
            }
            if let Some(notice) = loss {
                if all.is_empty() {
                    self.pass_loss(at(notice))?;
                    continue;
                }
                self.position = self.marks.marked(at(CommitNumber(notice.0 - 1)));
                return Ok(all);
            }
            self.position = self.marks.marked(at(complete_to.max(self.position.csn)));
            self.is_at_end = self.position.csn >= last;
            if !all.is_empty() {
                return Ok(all);
            }
            if self.is_at_end {
                // A failure of this housekeeping is ignored, and the next poll tries again. Returning the error would
                // hide from the caller that the position has advanced.
                let _ = self.release_hidden_entries();
                if began.elapsed() >= wait {
                    return Ok(all);
                }
            }
        }
    }

    /// Joins the pieces of a page into entries, and returns the complete transactions that a consumer gets to see. The
    /// pieces of an incomplete last entry are kept for the next page. The notice of a loss ends the page.
    fn assemble(&mut self, timeline: Timeline, pieces: Vec<FeedPiece>) -> Result<Assembled, Error> {
        let mut transactions = Vec::new();
        for piece in pieces {
            let Some(entry) = self.pieces.push(piece)? else { continue };
            if entry.bytes == loss::notice() {
                return Ok(Assembled { transactions, loss: Some(entry.csn) });
            }
            let committed = decode(self.marks.marked(FeedPosition { timeline, csn: entry.csn }), entry)?;
            if !committed.is_hidden() {
                transactions.push(committed);
            }
        }
        Ok(Assembled { transactions, loss: None })
    }

    /// Moves the follower past the notice of a loss, if the consumer has acknowledged that position. Otherwise fails
    /// as after a restore, because the consumer's copy may have rows that the database has lost.
    fn pass_loss(&mut self, notice: FeedPosition) -> Result<(), Error> {
        let Some(name) = self.options.holder.clone() else {
            return Err(FeedError::Forked { at: notice, settled: WritePointer(0) }.into());
        };
        let FeedReply::Feeds(feeds) = self.db.stores().sequencer().feed(FeedRequest::List(Some(self.feed)))? else {
            return Err(unexpected_reply());
        };
        let mut holders = feeds.iter().flat_map(|feed| &feed.holders);
        if !holders.any(|holder| holder.name == name && holder.released >= notice.csn) {
            return Err(FeedError::Restored { holder: name, at: notice }.into());
        }
        self.position = self.marks.marked(notice);
        Ok(())
    }

    /// Acknowledges, on the consumer's behalf, the hidden entries that directly follow its acknowledged position. A
    /// hidden entry has only the database's own bookkeeping, and a poll does not return it.
    ///
    /// A consumer acknowledges only the transactions that it gets. In an idle database, hidden entries after the last
    /// such transaction would therefore stay unacknowledged until the consumer's age limit, at which the sequencer
    /// forgets the consumer. So these entries are acknowledged once they have reached half of that age.
    fn release_hidden_entries(&self) -> Result<(), Error> {
        let Some(holder) = self.holder()? else { return Ok(()) };
        let HolderKind::Consumer(limits) = holder.kind else { return Ok(()) };
        if lag_ms(&holder) <= limits.age_ms / 2 {
            return Ok(());
        }
        let sequencer = self.db.stores().sequencer();
        let held = FeedPosition { csn: holder.released, ..self.position };
        let follow =
            Follow { feed: self.feed, after: Some(held), skip: 0, needs: None, wait_ms: 0, bytes_max: PAGE_BYTES };
        let mut to = held;
        for piece in page(sequencer, follow)?.pieces {
            let position = FeedPosition { csn: piece.csn, ..held };
            // An entry with only the database's own bookkeeping always fits into one piece, so an entry of several
            // pieces is meant for the consumer.
            if piece.count > 1 || piece.csn > self.position.csn || !decode(position, piece)?.is_hidden() {
                break;
            }
            to = position;
        }
        if to == held { Ok(()) } else { self.release(to) }
    }

    /// An empty transaction at the follower's position, which stands in for those that a table server has polled and
    /// has not passed on. `None` unless the consumer lags enough to need one. Not a stable API.
    ///
    /// # Errors
    /// If the sequencer does not answer.
    #[doc(hidden)]
    pub fn stand_in_for_withheld(&self) -> Result<Option<Committed>, Error> {
        let Some(holder) = self.holder()? else { return Ok(None) };
        let HolderKind::Consumer(limits) = holder.kind else { return Ok(None) };
        let is_due = lag_ms(&holder) > WITHHELD_MAX.age_ms.min(limits.age_ms / 2)
            || holder.bytes > WITHHELD_MAX.bytes.min(limits.bytes / 2);
        let is_needed = is_due && holder.released < self.position.csn;
        Ok(is_needed.then(|| Committed::empty(self.position, WritePointer(0), holder.oldest_ms)))
    }

    /// The sequencer's record of this consumer. `None` if there is none, or if only the consumer itself may acknowledge,
    /// because that also accepts a restore.
    fn holder(&self) -> Result<Option<HolderInfo>, Error> {
        let Some(name) = &self.options.holder else { return Ok(None) };
        if self.origin == Origin::RestoreReported {
            return Ok(None);
        }
        find_holder(self.db.stores().sequencer(), self.feed, name)
    }

    /// Whether the last [`Follower::poll`] has reached the end of the feed. Not a stable API.
    #[doc(hidden)]
    pub fn is_at_end(&self) -> bool {
        self.is_at_end
    }

    /// The position up to which [`Follower::poll`] has returned every transaction.
    pub fn position(&self) -> FeedPosition {
        self.position
    }

    /// Tells the sequencer that the consumer has processed all transactions up to `to`. The sequencer records that
    /// durably, and stops keeping these entries for the holder, the name under which it knows the consumer. The next
    /// follower with the same holder starts after `to`. Without a holder, the call does nothing.
    ///
    /// A consumer that resumes from a position that it stores itself must store `to` before this call.
    ///
    /// # Errors
    /// [`Error::Feed`] if the holder was dropped or removed, if the position does not belong to this feed, or if
    /// [`Follower::poll`] has yet to report a restore.
    pub fn acknowledge(&self, to: FeedPosition) -> Result<(), Error> {
        if self.origin == Origin::RestoreUnreported {
            self.ask_holder().map_err(|error| self.marks.marked_in(error))?;
        }
        self.marks.check(&self.db, self.feed, to)?;
        self.release(to).map_err(|error| self.marks.marked_in(error))
    }

    fn release(&self, to: FeedPosition) -> Result<(), Error> {
        let Some(holder) = self.options.holder.clone() else { return Ok(()) };
        let release = Release { feed: self.feed, holder: holder.clone(), to, replicas: 0, confirmed: 0, map: NO_MAP };
        match self.db.stores().sequencer().feed(FeedRequest::Release(release)).map_err(Error::from) {
            Ok(_) => Ok(()),
            Err(Error::Feed(FeedError::MapChanged)) => Err(FeedError::WrongKind(holder).into()),
            Err(error) => Err(undone_by_copy(error, to)),
        }
    }

    /// Returns a view of everything committed so far, from which the consumer can make its initial copy of the data.
    /// The follower then continues with the first transaction that the view lacks. This is also how a consumer starts
    /// over after the feed has refused its position or dropped its holder, and after a restore.
    ///
    /// The holder (the sequencer's record of the consumer's position) moves to the view's position too, so the earlier
    /// entries and their messages are no longer kept for the consumer. The sequencer does not know whether the consumer
    /// has finished its copy. So store the [position](Follower::position) together with the finished copy, and make the
    /// copy again if no position is stored.
    ///
    /// # Errors
    /// As for [`Db::snapshot`] and [`Db::follow`].
    pub fn first_copy(&mut self) -> Result<View, Error> {
        self.first_copy_by(|db| db.snapshot().map(|view| (view.snapshot().csn, view)))
    }

    /// Does the work of [`Follower::first_copy`] with any form of snapshot. `take` must take a new snapshot, and return
    /// its commit number together with the value that this function passes on.
    pub(crate) fn first_copy_by<T>(
        &mut self,
        take: impl FnOnce(&Db) -> Result<(CommitNumber, T), Error>,
    ) -> Result<T, Error> {
        let sequencer = self.db.stores().sequencer();
        // The end of the feed is read and the sequencer is given the consumer's name (its holder) before the snapshot
        // is taken. The sequencer thus keeps every entry after the snapshot for the consumer. And if the sequencer is
        // restored in between, the position names the old timeline, so the restore is noticed.
        self.marks.renew(&self.db)?;
        let end = end(sequencer, self.feed)?;
        hold(sequencer, self.feed, &self.options, Some(end))?;
        let (csn, view) = take(&self.db)?;
        let position = FeedPosition { csn, ..end };
        // The acknowledged position moves up to the snapshot. Otherwise a later follower that resumes from there would
        // get transactions that the view already includes.
        self.release(position)?;
        self.position = self.marks.marked(position);
        self.pieces = Pieces::default();
        self.origin = Origin::Consumer;
        Ok(view)
    }
}

/// The age of the oldest entry that a consumer has not acknowledged, or 0 if there is none. At the consumer's age limit,
/// the sequencer forgets the consumer's position.
fn lag_ms(holder: &HolderInfo) -> u64 {
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64);
    // The entry's time comes from the sequencer's clock, which may be ahead of this machine's clock or behind it.
    if holder.bytes > 0 { now_ms.abs_diff(holder.oldest_ms) } else { 0 }
}

/// Has the sequencer remember a consumer's position under the name in `options` (the holder), and returns that
/// position. A new holder starts at `from`, or else at the end of the feed. Returns `None` if `options` names no
/// holder.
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

pub(crate) fn find_feed(sequencer: &dyn Coordinator, feed: FeedId) -> Result<Option<FeedInfo>, Error> {
    let FeedReply::Feeds(mut feeds) = sequencer.feed(FeedRequest::List(Some(feed)))? else { return Ok(None) };
    Ok(feeds.pop())
}

fn find_holder(sequencer: &dyn Coordinator, feed: FeedId, name: &StoreName) -> Result<Option<HolderInfo>, Error> {
    Ok(find_feed(sequencer, feed)?.into_iter().flat_map(|feed| feed.holders).find(|holder| holder.name == *name))
}

pub(crate) fn end(sequencer: &dyn Coordinator, feed: FeedId) -> Result<FeedPosition, Error> {
    let page = page(sequencer, Follow { feed, after: None, skip: 0, needs: None, wait_ms: 0, bytes_max: 0 })?;
    Ok(FeedPosition { timeline: page.timeline, csn: page.complete_to })
}

pub(crate) fn page(sequencer: &dyn Coordinator, follow: Follow) -> Result<FeedPage, Error> {
    match sequencer.feed(FeedRequest::Follow(follow))? {
        FeedReply::Page(page) => Ok(page),
        _ => Err(unexpected_reply()),
    }
}

/// Turns one form of [`FeedError::Ahead`] into [`FeedError::Forked`], and passes all other errors on.
///
/// A sequencer that was started on an older copy of its data directory is on a new timeline. It refuses a position that
/// the copy lacks as "ahead", so that stores do not undo their writes. For a consumer, the lost commits are the same as
/// after any restore, so it gets the same error.
fn undone_by_copy(error: Error, position: FeedPosition) -> Error {
    match error {
        Error::Feed(FeedError::Ahead { end }) if !is_same_timeline(end.timeline, position.timeline) => {
            Error::Feed(FeedError::Forked { at: end, settled: WritePointer(0) })
        }
        error => error,
    }
}

fn unexpected_reply() -> Error {
    Error::Transport(TransportError::new("its reply does not fit the request", false))
}

fn decode(position: FeedPosition, entry: FeedPiece) -> Result<Committed, Error> {
    let mut changes = Vec::new();
    let mut messages = Vec::new();
    let mut consumer = None;
    let mut cleared = None;
    for change in replication::changes(&entry.bytes)? {
        let (table, key, kind) = match change {
            replication::Change::Put { table, key, value } => (table, key, ChangeKind::Put(value)),
            replication::Change::Delete { table, key } => (table, key, ChangeKind::Delete),
            replication::Change::Add { table, key, amount } => (table, key, ChangeKind::Add(amount)),
            replication::Change::Cleared { table, is_dropped } => {
                cleared = Some(Cleared { table, is_dropped });
                continue;
            }
            replication::Change::Message { topic, bytes } => {
                messages.push(Message { topic, payload: bytes });
                continue;
            }
        };
        if table == CONSUMERS {
            consumer = Some(key);
        } else if !is_internal_table(&table) {
            changes.push(Change { table, key, kind });
        }
    }
    let token_name = crate::commit::touched::TokenName::of_entry(&entry.bytes)?;
    let empty = Committed::empty(position, entry.tx, entry.at_ms);
    Ok(Committed { label: entry.label, token_name, changes, messages, cleared, consumer, ..empty })
}
