//! Finds the numbers of a commit whose reply was lost. Its entry in the feed has them, so any table server can answer.

use seriatim_core::feed::{FeedPiece, FeedPosition, Follow};
use seriatim_core::{CommitNumber, WritePointer};

use super::Host;
use crate::commit::touched::TokenName;
use crate::error::Error;
use crate::follower;
use crate::replication::feed::entry::{Pieces, numbers_in};

impl Host {
    /// The numbers that the transaction `tx` has got with its commit at `position`. If `token_name` is given, the result is
    /// empty unless that token has made the commit. Fails if the feed no longer has the entry.
    pub fn numbers_of(
        &self,
        tx: WritePointer,
        position: FeedPosition,
        token_name: Option<&str>,
    ) -> Result<Vec<i64>, Error> {
        let Some(entry) = self.entry_at(position)?.filter(|entry| entry.tx == tx) else { return Ok(Vec::new()) };
        if token_name.is_some() && TokenName::of_entry(&entry.bytes)?.as_deref() != token_name {
            return Ok(Vec::new());
        }
        numbers_in(&entry.bytes)
    }

    /// The first entry of the feed that is not before `position`.
    fn entry_at(&self, position: FeedPosition) -> Result<Option<FeedPiece>, Error> {
        let Some(before) = position.csn.0.checked_sub(1) else { return Ok(None) };
        let (sequencer, feed) = (self.db.stores().sequencer(), self.db.feed("find a commit's numbers")?);
        let after = Some(FeedPosition { csn: CommitNumber(before), ..follower::end(sequencer, feed)? });
        let mut pieces = Pieces::default();
        loop {
            // A page has at least one piece, if there is any.
            let follow =
                Follow { feed, after, skip: pieces.skip(), needs: Some(position.csn), wait_ms: 0, bytes_max: 1 };
            let Some(piece) = follower::page(sequencer, follow)?.pieces.into_iter().next() else { return Ok(None) };
            if let Some(entry) = pieces.push(piece)? {
                return Ok(Some(entry));
            }
        }
    }
}
