//! The requests that fill the mirror.
//!
//! A snapshot does not name its timeline, but the run of the sequencer that made it, and a run stays on one timeline. So the first
//! snapshot of each run is checked against the feed. Runs on one forked timeline have the same [`Timeline::BOOT_BITS`].

use std::mem;
use std::sync::Arc;

use seriatim_core::feed::{FeedError, FeedPage, FeedPosition, Follow, Timeline};
use seriatim_core::{CommitNumber, Snapshot};

use super::entry::{Decoded, Pieces};
use super::mirror::Lack;
use crate::error::Error;
use crate::logged::io::{self, Io};
use crate::logged::{ATTEMPTS_MAX, Logged, unsteady};

/// How long a follow waits for the commits of a snapshot. They are nearly always published already.
const WAIT_MS: u32 = 500;

/// Whole entries, and the page without its pieces.
type Fetched = (Vec<Arc<Decoded>>, FeedPage);

/// The outcome of an attempt to extend the mirror backwards.
pub(crate) enum Extension {
    Done,
    /// The entries do not fit into the mirror.
    TooLarge,
    /// The feed does not go on from that position.
    Refused,
}

impl Logged {
    /// A request for the end of the feed.
    pub(crate) fn follow_request(&self) -> Follow {
        let bytes_max = self.settings.page_bytes.try_into().unwrap_or(u32::MAX);
        Follow { feed: self.manifest.feed(), after: None, skip: 0, needs: None, wait_ms: 0, bytes_max }
    }

    /// The next entries, at least one if there is one. `None` if the feed's current timeline does not go on from the position.
    pub(crate) async fn fetch(
        &self,
        io: &impl Io,
        after: FeedPosition,
        needs: Option<CommitNumber>,
    ) -> Result<Option<Fetched>, Error> {
        let (mut pieces, mut entries, wait_ms) = (Pieces::default(), Vec::new(), needs.map_or(0, |_| WAIT_MS));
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

    /// The end of the feed. The mirror moves there if it is on another timeline.
    pub(crate) async fn end(&self, io: &impl Io) -> Result<FeedPage, Error> {
        let generation = self.mirror().generation;
        let page = io::follow(io, self.follow_request()).await?;
        let mut mirror = self.mirror();
        if mirror.timeline != Some(page.timeline) {
            mirror.restart(generation, &page);
            mirror.followed_at = io.now();
        }
        Ok(page)
    }

    /// Moves the mirror to the end of the feed.
    async fn restart(&self, io: &impl Io, needs: Option<CommitNumber>) -> Result<FeedPage, Error> {
        let (generation, wait_ms) = (self.mirror().generation, needs.map_or(0, |_| WAIT_MS));
        let page = io::follow(io, Follow { needs, wait_ms, ..self.follow_request() }).await?;
        let mut mirror = self.mirror();
        mirror.restart(generation, &page);
        mirror.followed_at = io.now();
        Ok(page)
    }

    /// Adds a page to the mirror. One that has been idle skips what it missed, most of which the stores have by now.
    async fn advance(&self, io: &impl Io, needs: Option<CommitNumber>) -> Result<FeedPage, Error> {
        let after = {
            let mirror = self.mirror();
            let is_recent = io.now().saturating_sub(mirror.followed_at) < self.settings.idle_after;
            mirror.timeline.filter(|_| is_recent).map(|timeline| FeedPosition { timeline, csn: mirror.complete_to })
        };
        if let Some(after) = after
            && let Some((entries, page)) = self.fetch(io, after, needs).await?
        {
            let mut mirror = self.mirror();
            mirror.append(after, entries, page.complete_to);
            mirror.followed_at = io.now();
            return Ok(page);
        }
        self.restart(io, needs).await
    }

    /// Follows to the newest entry, and returns its position.
    pub(crate) async fn refresh(&self, io: &impl Io) -> Result<FeedPosition, Error> {
        let mut page = self.advance(io, None).await?;
        let end = FeedPosition { timeline: page.timeline, csn: page.last };
        // An applier fetches for itself what the mirror lacks after that.
        for _ in 0..ATTEMPTS_MAX {
            if page.timeline != end.timeline || page.complete_to >= end.csn {
                break;
            }
            page = self.advance(io, None).await?;
        }
        Ok(FeedPosition { timeline: page.timeline, csn: page.last })
    }

    /// Follows until the mirror has every entry of a snapshot, and returns the snapshot's timeline.
    pub(crate) async fn cover(&self, io: &impl Io, snapshot: &Snapshot) -> Result<Timeline, Error> {
        let (boot, csn, mut setbacks) = (snapshot.id.boot, self.hooks().awaited(snapshot.csn), 0);
        while setbacks < ATTEMPTS_MAX {
            let before = {
                let mirror = self.mirror();
                match mirror.covers(boot, csn) {
                    Ok(timeline) => return Ok(timeline),
                    Err(_) => mirror.complete_to,
                }
            };
            if io.await_own_commits(|| self.mirror().covers(boot, csn).is_ok()) {
                setbacks += 1;
                continue;
            }
            let follow = async {
                let covered = self.mirror().covers(boot, csn);
                match covered {
                    Ok(_) => Ok(()),
                    Err(Lack::Timeline) => self.admit(io, boot).await,
                    Err(Lack::Entries) => self.advance(io, Some(csn)).await.map(drop),
                }
            };
            io.in_turn(follow).await?;
            setbacks += usize::from(self.mirror().complete_to <= before);
        }
        Err(unsteady())
    }

    /// Finds out whether the sequencer's run `boot`, which has made a snapshot before this call, is on the current timeline.
    async fn admit(&self, io: &impl Io, boot: u64) -> Result<(), Error> {
        let timeline = self.restart(io, None).await?.timeline;
        let mut current = boot;
        if timeline != self.manifest.first_timeline() {
            current = io.snapshot().await?.id.boot;
            if self.end(io).await?.timeline != timeline {
                return Ok(());
            }
        }
        if (current ^ boot) & Timeline::BOOT_BITS != 0 {
            return Err(Error::SnapshotUndone);
        }
        self.mirror().admit(timeline, boot);
        Ok(())
    }

    /// Extends the mirror backwards, to the entry after a position.
    pub(crate) async fn extend(&self, io: &impl Io, after: FeedPosition) -> Result<Extension, Error> {
        let (mut older, mut reached) = (Vec::<Arc<Decoded>>::new(), after.csn);
        loop {
            {
                let mut mirror = self.mirror();
                let needed = older.iter().take_while(|entry| entry.csn <= mirror.start);
                if mirror.timeline != Some(after.timeline) {
                    return Ok(Extension::Refused);
                } else if needed.map(|entry| entry.bytes).sum::<usize>() > mirror.room() {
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
