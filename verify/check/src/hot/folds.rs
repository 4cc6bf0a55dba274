//! Counts the commits with folds, by reading the feed. A wrapper around a database's sequencer would miss those of the
//! database's background threads, which can make nearly all of them.

use seriatim_client::Client;
use seriatim_core::CommitNumber;
use seriatim_core::feed::rows::TAG_FOLD;
use seriatim_core::feed::{FeedId, FeedPiece, FeedPosition, FeedReply, FeedRequest, Follow};
use seriatim_wire::Writes;

use crate::error::CheckError;

const PAGE_BYTES: u32 = 256 << 10;

/// The folds in the entries that were read so far.
pub struct Folds {
    client: Client,
    feed: FeedId,
    after: FeedPosition,
    count: u64,
}

impl Folds {
    /// Starts at the beginning of the sequencer's only feed.
    pub fn new(client: Client) -> Result<Folds, CheckError> {
        let FeedReply::Feeds(feeds) = client.feed(&FeedRequest::List(None))? else { unreachable!("it was a list") };
        let [info] = &feeds[..] else { return Err(CheckError::Inconclusive("the sequencer has not exactly one feed")) };
        let after = FeedPosition { timeline: info.timeline, csn: CommitNumber(0) };
        Ok(Folds { client, feed: info.feed, after, count: 0 })
    }

    /// Reads the new entries, and returns the number of folds in all. After a failure, the next call goes on.
    pub fn count(&mut self) -> u64 {
        loop {
            let (feed, after) = (self.feed, Some(self.after));
            let follow = Follow { feed, after, skip: 0, needs: None, wait_ms: 0, bytes_max: PAGE_BYTES };
            let Ok(FeedReply::Page(page)) = self.client.feed(&FeedRequest::Follow(follow)) else { return self.count };
            self.count += page.pieces.iter().filter(|piece| is_fold(piece)).count() as u64;
            self.after.csn = self.after.csn.max(page.complete_to);
            if page.complete_to >= page.last {
                return self.count;
            }
        }
    }
}

fn is_fold(piece: &FeedPiece) -> bool {
    assert_eq!(piece.count, 1, "the entries of this check are small");
    let mut writes = Writes::new(&piece.bytes[1..]).expect("an entry has its format, and then writes");
    writes.next().is_some_and(|(key, _)| key.first() == Some(&TAG_FOLD))
}
