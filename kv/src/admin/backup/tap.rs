//! What the keeper of a backup asks of the sequencer: the feed's entries as they are, a holder, and the time.
//!
//! None of these calls reads a store, so a backup can be brought up to date while a store is down or wiped.
//!
//! The sequencer also records how recent the newest backup of a database is, in a *bookmark*: a named number that
//! clients can only raise. Several backups of one database share that bookmark.

use std::cmp::Reverse;
use std::time::Duration;

use seriatim_core::feed::{
    FeedError, FeedId, FeedInfo, FeedPage, FeedPosition, FeedReply, FeedRequest, Follow, HistoryMode, HolderKind,
    Release,
};
use seriatim_core::{BeginOptions, RegisteredStore, StoreName, StoreRefusal, WritePointer};
use seriatim_wire::SequencerId;

use crate::db::Db;
use crate::error::Error;
use crate::follower::{find_feed, page};
use crate::identity::served_id;
use crate::replication::setup::source::HOLDER_PREFIX;
use crate::sequencer::{Coordinator, StoreFailure, TransportError};

/// The most holders of backups that a feed keeps. Nobody removes the holder of a backup that was thrown away, and a
/// new directory every night would otherwise use up all holders of the feed.
const HOLDERS_KEPT: usize = 16;
/// The size of a page of entries: 1 MiB.
const PAGE_BYTES: u32 = 1 << 20;
/// The time after which a call to a sequencer's server fails. A server that stops waits for such a call.
const CALL_LIMIT: Duration = Duration::from_secs(5);

/// A backup's access to the feed of one database.
pub struct Tap {
    db: Db,
    feed: FeedId,
    /// A handle to the sequencer whose calls fail after [`CALL_LIMIT`]. `None` for an embedded sequencer.
    limited: Option<Box<dyn Coordinator>>,
}

impl Db {
    /// The time up to which the most recent backup of this database is complete, in ms since the Unix epoch by
    /// the sequencer's clock. `None` if no backup was taken, or if the stores are empty.
    ///
    /// `seriatim tables backup` and `seriatim tables serve --backup-to` report this time to the sequencer.
    ///
    /// # Errors
    /// If the sequencer does not answer.
    pub fn last_backup_ms(&self) -> Result<Option<u64>, Error> {
        let Some(driver) = self.backend().find()? else { return Ok(None) };
        let recorded = Tap::new(self, driver.feed().0).read_bookmark("")?;
        // The bookmark stays in the future after a clock that was ahead. No backup is newer than its last report.
        let complete_ms = recorded.map(|bookmark| bookmark.bound.ms_since_epoch().min(bookmark.acknowledged_ms));
        Ok(complete_ms.filter(|ms| *ms > 0))
    }
}

/// The ID of a database.
///
/// # Errors
/// [`Error::NoDatabase`], or if the stores do not tell which database they hold.
pub fn database_id(db: &Db) -> Result<u64, Error> {
    Ok(db.feed("keep a backup up to date")?.0)
}

impl Tap {
    /// Uses the sequencer of `db` to reach the feed of the database with this ID.
    pub fn new(db: &Db, database: u64) -> Tap {
        let limited = db.stores().sequencer().limited_to(CALL_LIMIT);
        Tap { db: db.clone(), feed: FeedId(database), limited }
    }

    fn sequencer(&self) -> &dyn Coordinator {
        match &self.limited {
            Some(limited) => &**limited,
            None => self.db.stores().sequencer(),
        }
    }

    /// The position after the last commit.
    ///
    /// # Errors
    /// If the sequencer does not answer, or lacks the feed.
    pub fn end(&self) -> Result<FeedPosition, Error> {
        let follow = Follow { feed: self.feed, after: None, skip: 0, needs: None, wait_ms: 0, bytes_max: 0 };
        let page = page(self.sequencer(), follow)?;
        Ok(FeedPosition { timeline: page.timeline, csn: page.complete_to })
    }

    /// The feed with its holders. Not a stable API.
    ///
    /// # Errors
    /// If the sequencer does not answer, or lacks the feed.
    #[doc(hidden)]
    pub fn info(&self) -> Result<FeedInfo, Error> {
        find_feed(self.sequencer(), self.feed)?.ok_or(Error::Feed(FeedError::UnknownFeed(self.feed)))
    }

    /// The ID by which the clients of a table server know the database. `None` if the sequencer does not tell its own
    /// ID. Not a stable API.
    #[doc(hidden)]
    pub fn served_id(&self) -> SequencerId {
        served_id(self.sequencer().id(), self.feed.0)
    }

    /// The next pieces after a position, without the first `skip` pieces of the first entry. It does not wait for any.
    ///
    /// # Errors
    /// [`Error::Feed`] if the feed cannot go on from the position, or if the sequencer does not answer.
    pub fn page(&self, after: FeedPosition, skip: u32) -> Result<FeedPage, Error> {
        let after = Some(after);
        page(self.sequencer(), Follow { feed: self.feed, after, skip, needs: None, wait_ms: 0, bytes_max: PAGE_BYTES })
    }

    /// Has the sequencer keep the entries after `to` for `holder`, and no earlier ones. The call creates the holder if
    /// the sequencer lacks it or has dropped it.
    ///
    /// # Errors
    /// If the sequencer refuses the position, or does not answer.
    pub fn acknowledge(&self, holder: &StoreName, to: FeedPosition) -> Result<(), Error> {
        let feed = self.feed;
        let release = Release { feed, holder: holder.clone(), to, replicas: 0, confirmed: 0, map: 0 };
        match self.sequencer().feed(FeedRequest::Release(release)).map_err(Error::from) {
            Err(Error::Feed(FeedError::UnknownHolder(_) | FeedError::Dropped { .. })) => {}
            released => return released.map(drop),
        }
        self.make_room_for_holder()?;
        self.sequencer().feed(FeedRequest::Hold { feed, holder: holder.clone(), from: Some(to), limits: None })?;
        Ok(())
    }

    /// Removes `holder` if the sequencer has a history, which keeps the entries for some days without a holder too.
    ///
    /// # Errors
    /// If the sequencer does not answer.
    pub fn rely_on_history(&self, holder: StoreName) -> Result<(), Error> {
        let reply = self.sequencer().feed(FeedRequest::History(self.feed));
        if matches!(reply, Ok(FeedReply::History(history)) if history.mode == HistoryMode::On) {
            self.sequencer().feed(FeedRequest::RemoveHolder { feed: self.feed, holder })?;
        }
        Ok(())
    }

    /// Removes the holders of the backups that are furthest behind, if there are too many. Such a backup knows its own
    /// position, and creates its holder again if it is still in use.
    fn make_room_for_holder(&self) -> Result<(), Error> {
        let mut holders = self.info()?.holders;
        holders.retain(|holder| !matches!(holder.kind, HolderKind::Store { .. }));
        holders.retain(|holder| holder.name.as_str().starts_with(HOLDER_PREFIX));
        holders.sort_by_key(|holder| Reverse(holder.released));
        for holder in holders.into_iter().skip(HOLDERS_KEPT - 1) {
            self.sequencer().feed(FeedRequest::RemoveHolder { feed: self.feed, holder: holder.name })?;
        }
        Ok(())
    }

    /// The bookmark of the database's backups, or with a `suffix` one of a single backup.
    fn bookmark(&self, suffix: &str) -> StoreName {
        StoreName::bookmark(&format!("tables/{}/backup{suffix}", self.feed)).expect("a short name")
    }

    fn read_bookmark(&self, suffix: &str) -> Result<Option<RegisteredStore>, Error> {
        let entries = self.sequencer().entries()?;
        let bookmark = self.bookmark(suffix);
        Ok(entries.into_iter().find(|(name, _)| *name == bookmark).map(|(_, entry)| entry))
    }

    fn raise_bookmark(&self, suffix: &str, to: WritePointer) -> Result<(), Error> {
        let bookmark = self.bookmark(suffix);
        match self.sequencer().store_cleaned(&bookmark, to) {
            Err(StoreFailure::Refused(StoreRefusal::Unknown)) => {
                self.sequencer().register_store(&bookmark)?;
                Ok(self.sequencer().store_cleaned(&bookmark, to)?)
            }
            raised => Ok(raised?),
        }
    }

    /// Records that a backup is durable and complete up to this time, for [`Db::last_backup_ms`].
    ///
    /// # Errors
    /// If the sequencer refuses the bookmark, or does not answer.
    pub fn report(&self, complete_ms: u64) -> Result<(), Error> {
        self.raise_bookmark("", WritePointer::at_ms(complete_ms))
    }

    /// A count through which a command asks the writer of a backup for some work; 0 if it was never raised. `name` has
    /// at most 32 bytes. Not a stable API.
    ///
    /// # Errors
    /// If the sequencer does not answer.
    #[doc(hidden)]
    pub fn requests(&self, name: &str) -> Result<u64, Error> {
        Ok(self.read_bookmark(&format!("/{name}"))?.map_or(0, |bookmark| bookmark.bound.0))
    }

    /// Raises the count of [`Tap::requests`]. Not a stable API.
    ///
    /// # Errors
    /// As for [`Tap::report`].
    #[doc(hidden)]
    pub fn raise_requests(&self, name: &str, count: u64) -> Result<(), Error> {
        self.raise_bookmark(&format!("/{name}"), WritePointer(count))
    }

    /// Records that this restored database replaces the database `original`. Not a stable API.
    ///
    /// # Errors
    /// As for [`Tap::report`].
    #[doc(hidden)]
    pub fn note_replaced(&self, original: u64) -> Result<(), Error> {
        self.raise_bookmark(&format!("/replaces/{original:016x}"), WritePointer(1))
    }

    /// Whether [`Tap::note_replaced`] was called for the database `original`. Not a stable API.
    ///
    /// # Errors
    /// If the sequencer does not answer.
    #[doc(hidden)]
    pub fn replaces(&self, original: u64) -> Result<bool, Error> {
        Ok(self.read_bookmark(&format!("/replaces/{original:016x}"))?.is_some())
    }

    /// The present time by the clock that dates the entries. Every entry with an earlier time is in the feed when the
    /// call returns.
    ///
    /// The sequencer dates each report to a bookmark, and logs it behind all earlier commits. So a report that raises
    /// nothing tells the time. This machine's clock may differ, and write pointers run ahead of the clock after a crash.
    ///
    /// # Errors
    /// As for [`Tap::report`].
    pub fn now_ms(&self) -> Result<u64, Error> {
        self.report(0)?;
        let removed = || Error::Transport(TransportError::new("the bookmark of backups was removed: try again", true));
        Ok(self.read_bookmark("")?.ok_or_else(removed)?.acknowledged_ms)
    }

    /// A new write pointer, which tells the time by which keys expire. `None` if the sequencer refuses a begin or does
    /// not answer.
    pub fn new_pointer(&self) -> Option<WritePointer> {
        let begun = self.sequencer().begin(BeginOptions { deferred: true, ..BeginOptions::default() }).ok()?;
        self.sequencer().abandon(begun.tx);
        Some(begun.tx)
    }
}
