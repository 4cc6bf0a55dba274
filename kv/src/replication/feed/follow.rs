//! The follow requests, which fetch entries of the feed from the sequencer and put them into the mirror, this process's
//! in-memory copy of the recent entries.
//!
//! A read at a snapshot may use the mirror only if both belong to the same timeline of the feed. A snapshot does not
//! name its timeline. It names the *run* of the sequencer that made it (the period since a start or an election), by a
//! number called the *boot* token. A run never changes its timeline. So the first snapshot of each run is checked to be
//! on the feed's current timeline. If it is not, the read fails; if it is, the mirror remembers the run. All runs on
//! one timeline have the same [`Timeline::BOOT_BITS`] in their boot tokens.
//!
//! A run without those bits passes the check only while the run lasts,
//! so a `Db` makes the check when the run's first transaction or view begins.

use std::mem;

use seriatim_core::feed::{FeedError, FeedPage, FeedPosition, Follow, Timeline};
use seriatim_core::{CommitNumber, Snapshot};

use super::entry::{Decoded, Pieces};
use super::mirror::Lack;
use crate::error::Error;
use crate::replication::io;
use crate::replication::io::Io;
use crate::replication::{ATTEMPTS_MAX, Replicator, unsteady};

/// How long the sequencer may delay a follow request until the commits of a reader's snapshot are published, which
/// means durable and visible. These commits are nearly always published already.
const WAIT_MS: u32 = 500;

/// The result of [`Replicator::fetch`]: the decoded entries, and the sequencer's last page. The entries' bytes have been
/// taken out of the page, so it only tells how far the feed and these entries reach.
type Fetched = (Vec<Decoded>, FeedPage);

/// The outcome of an attempt to add older entries to the front of the mirror, the in-memory copy of the feed.
pub(crate) enum Extension {
    /// The mirror now has every entry after the requested position.
    Done,
    /// The older entries would exceed the mirror's memory limit.
    TooLarge,
    /// The sequencer cannot supply the entries after the requested position, or the mirror is on another timeline.
    Refused,
}

impl Replicator {
    /// A request to the sequencer that asks only where the feed ends. Callers override its fields to ask for entries.
    pub(crate) fn follow_request(&self) -> Follow {
        let bytes_max = self.settings.page_bytes.try_into().unwrap_or(u32::MAX);
        Follow { feed: self.manifest.feed(), after: None, skip: 0, needs: None, wait_ms: 0, bytes_max }
    }

    /// Fetches the next entries after the position `after` from the sequencer, without changing the mirror. If the feed
    /// has any such entry, the result has at least one, even if that entry takes several pages. With `needs`, the
    /// sequencer first waits briefly until that commit is durable and visible.
    ///
    /// Returns `None` if the feed's current timeline does not continue from `after`, for example because the entries
    /// have been dropped, or because a restore has undone the position.
    pub(crate) async fn fetch(
        &self,
        io: &impl Io,
        after: FeedPosition,
        needs: Option<CommitNumber>,
    ) -> Result<Option<Fetched>, Error> {
        let mut pieces = Pieces::default();
        let mut entries = Vec::new();
        let wait_ms = if needs.is_some() { WAIT_MS } else { 0 };
        loop {
            let follow = Follow { after: Some(after), skip: pieces.skip(), needs, wait_ms, ..self.follow_request() };
            let mut page = match io::follow(io, follow).await {
                Ok(page) if page.timeline == after.timeline => page,
                Ok(_)
                | Err(Error::Feed(
                    FeedError::BeforeTail { .. }
                    | FeedError::Ahead { .. }
                    | FeedError::Forked { .. }
                    | FeedError::UnknownTimeline(_),
                )) => return Ok(None),
                Err(error) => return Err(error),
            };
            let is_empty = page.pieces.is_empty();
            for piece in mem::take(&mut page.pieces) {
                if let Some(whole) = pieces.push(piece)? {
                    entries.push(Decoded::new(&self.manifest, whole.csn, whole.tx, &whole.bytes)?);
                }
            }
            if is_empty || !entries.is_empty() {
                return Ok(Some((entries, page)));
            }
        }
    }

    /// Asks the sequencer where the feed ends. If the feed is on another timeline than the mirror (its in-memory copy),
    /// as after a restore, the mirror drops its entries and starts again at that end.
    pub(crate) async fn end(&self, io: &impl Io) -> Result<FeedPage, Error> {
        let generation = self.mirror().generation;
        let page = io::follow(io, self.follow_request()).await?;
        let mut mirror = self.mirror();
        if mirror.timeline != Some(page.timeline) {
            mirror.restart(generation, &page);
            mirror.followed_at = Some(io.now());
        }
        Ok(page)
    }

    /// Moves the mirror, the in-memory copy of the feed, to the end of the feed, without fetching the entries in
    /// between.
    async fn restart(&self, io: &impl Io, needs: Option<CommitNumber>) -> Result<FeedPage, Error> {
        let generation = self.mirror().generation;
        let wait_ms = if needs.is_some() { WAIT_MS } else { 0 };
        let page = io::follow(io, Follow { needs, wait_ms, ..self.follow_request() }).await?;
        let mut mirror = self.mirror();
        mirror.restart(generation, &page);
        mirror.followed_at = Some(io.now());
        Ok(page)
    }

    /// Appends the next page of the feed to the mirror, its in-memory copy. A mirror that has been idle for a while
    /// jumps to the end of the feed instead, because the stores have most of the missed entries by now. The mirror also
    /// jumps if the feed does not continue from the mirror's position.
    async fn advance(&self, io: &impl Io, needs: Option<CommitNumber>) -> Result<FeedPage, Error> {
        let after = {
            let mirror = self.mirror();
            let is_recent = mirror.followed_at.is_some_and(|at| io.now().saturating_sub(at) < self.settings.idle_after);
            mirror.timeline.filter(|_| is_recent).map(|timeline| FeedPosition { timeline, csn: mirror.complete_to })
        };
        if let Some(after) = after
            && let Some((entries, page)) = self.fetch(io, after, needs).await?
        {
            let mut mirror = self.mirror();
            mirror.trim_as_reader(io.now());
            mirror.append(after, entries, page.complete_to);
            mirror.followed_at = Some(io.now());
            return Ok(page);
        }
        self.restart(io, needs).await
    }

    /// Brings the mirror, the in-memory copy of the feed, up to the newest entry, and returns the position of that
    /// entry.
    pub(crate) async fn refresh(&self, io: &impl Io) -> Result<FeedPosition, Error> {
        // The threads take turns, because each would otherwise hold a copy of the same large entry.
        let mut page = io.in_turn(self.advance(io, None)).await?;
        let end = FeedPosition { timeline: page.timeline, csn: page.last };
        // The number of pages is limited. If the mirror is still behind after them, the caller, which applies entries
        // to the stores, fetches the remaining entries itself.
        for _ in 0..ATTEMPTS_MAX {
            if page.timeline != end.timeline || page.complete_to >= end.csn {
                break;
            }
            page = io.in_turn(self.advance(io, None)).await?;
        }
        Ok(FeedPosition { timeline: page.timeline, csn: page.last })
    }

    /// Fetches entries until the mirror, the in-memory copy of the feed, has every commit that the snapshot includes,
    /// and returns the snapshot's timeline. Gives up after [`ATTEMPTS_MAX`] rounds in which no request has advanced the
    /// mirror.
    pub(crate) async fn cover(&self, io: &impl Io, snapshot: &Snapshot) -> Result<Timeline, Error> {
        let boot = snapshot.id.boot;
        let csn = self.hooks().awaited(snapshot.csn);
        let mut fruitless_rounds = 0;
        while fruitless_rounds < ATTEMPTS_MAX {
            let complete_before = {
                let mirror = self.mirror();
                match mirror.covers(boot, csn) {
                    Ok(timeline) => return Ok(timeline),
                    Err(_) => mirror.complete_to,
                }
            };
            if io.await_own_commits(|| self.mirror().covers(boot, csn).is_ok()) {
                fruitless_rounds += 1;
                continue;
            }
            let follow = async {
                // Another reader may have fetched the missing entries while this reader waited for its turn.
                let covered = self.mirror().covers(boot, csn);
                match covered {
                    Ok(_) => {}
                    Err(Lack::Timeline) => self.admit(io, boot).await?,
                    Err(Lack::Entries) => {
                        self.advance(io, Some(csn)).await?;
                    }
                }
                Ok::<(), Error>(())
            };
            io.in_turn(follow).await?;
            if self.mirror().complete_to <= complete_before {
                fruitless_rounds += 1;
            }
        }
        Err(unsteady())
    }

    /// Checks that the sequencer's run `boot` is on the feed's current timeline, and records that in the mirror. A run
    /// lasts from a start or an election to the next. The run must have made a snapshot before this call.
    ///
    /// Fails with [`Error::SnapshotUndone`] if a restore has undone the run, or if the run was on a recognised copy of
    /// the data directory. If the timeline changes during the check, nothing is recorded, and the caller tries again.
    async fn admit(&self, io: &impl Io, boot: u64) -> Result<(), Error> {
        let timeline = self.restart(io, None).await?.timeline;
        let current_boot = io.snapshot().await?.id.boot;
        if (current_boot ^ boot) & Timeline::BOOT_BITS != 0 {
            return Err(Error::SnapshotUndone);
        }
        // A run that still serves has named the timeline itself.
        if current_boot == boot || self.end(io).await?.timeline == timeline {
            self.mirror().admit(timeline, boot);
        }
        Ok(())
    }

    /// Adds older entries to the front of the mirror (the in-memory copy of the feed), until it has every entry after
    /// the position `after`. A read needs this when a partition has not applied entries that the mirror has dropped or
    /// never had.
    pub(crate) async fn extend(&self, io: &impl Io, after: FeedPosition) -> Result<Extension, Error> {
        let mut older = Vec::<Decoded>::new();
        let mut reached = after.csn;
        loop {
            {
                let mut mirror = self.mirror();
                let needed = older.iter().take_while(|entry| entry.csn <= mirror.start);
                if mirror.timeline != Some(after.timeline) {
                    return Ok(Extension::Refused);
                } else if needed.map(Decoded::bytes).sum::<usize>() > mirror.room() {
                    return Ok(Extension::TooLarge);
                } else if reached >= mirror.start {
                    mirror.prepend(after.csn, older);
                    return Ok(Extension::Done);
                }
            }
            match self.fetch(io, FeedPosition { csn: reached, ..after }, None).await? {
                Some((entries, page)) if page.complete_to > reached => {
                    older.extend(entries);
                    reached = page.complete_to;
                }
                _ => return Ok(Extension::Refused),
            }
        }
    }
}
