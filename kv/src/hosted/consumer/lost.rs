//! Tells a consumer whose record went with an accepted loss (`admin/rebuild/gap.rs`) from a new consumer. Another first
//! copy would repeat the effects that the loss has spared.
//!
//! At first, only the consumer's holder shows the loss: the holder lies before the notice of the loss in the feed. But a
//! backup has no holders, and an operator can move or remove a holder. So right after the notice, the rebuild also gives
//! each such consumer a *lost record*, which stays until the consumer is removed or rebuilds its tables.

use std::time::Duration;

use seriatim_core::StoreName;
use seriatim_core::feed::{FeedPosition, FeedReply, FeedRequest};

use super::record::Record;
use super::{ConsumerWork, HOLDER_SUFFIX, WorkRequest};
use crate::db::Db;
use crate::error::Error;
use crate::follower::Follower;
use crate::hosted::Host;
use crate::rows::internal::CONSUMERS;
use crate::rows::row::Table;

impl Host {
    /// Starts a consumer that has no record, and rebuilds no table. If the consumer has a holder already, as after an
    /// interrupted start, the call fails unless the feed goes on from that holder without the notice of a loss.
    pub(super) fn start_without_record(
        &self,
        request: &WorkRequest<'_>,
        holder: StoreName,
    ) -> Result<ConsumerWork<'_>, Error> {
        let Some(held_from) = Follower::held_from(&self.db, &holder)? else {
            Follower::ensure_holder(&self.db, holder)?;
            return self.start_consumer(request, None);
        };
        let work = self.start_consumer(request, None)?;
        let mut follower = Follower::after(self.db.clone(), FeedPosition { csn: held_from, ..work.position })?;
        let has_new_record = work.held.as_ref().is_some_and(|held| held.tx.has_writes());
        while has_new_record && follower.position().csn < work.position.csn && !follower.is_at_end() {
            follower.poll(Duration::ZERO)?;
        }
        Ok(work)
    }
}

impl Db {
    /// Gives a lost record to each consumer that has a holder but no record. `notice` is the position of the loss.
    pub(crate) fn record_lost_consumers(&self, notice: FeedPosition) -> Result<(), Error> {
        let list = FeedRequest::List(Some(self.feed("list the consumers")?));
        let FeedReply::Feeds(feeds) = self.stores().sequencer().feed(list)? else { return Ok(()) };
        let consumers = Table::new(CONSUMERS);
        let lost = Record::of_loss(notice).encode();
        for holder in feeds.iter().flat_map(|feed| &feed.holders).filter(|holder| holder.released < notice.csn) {
            let Some(name) = holder.name.as_str().strip_suffix(HOLDER_SUFFIX) else { continue };
            self.run(|tx| match tx.get(&consumers, name.as_bytes())? {
                Some(_) => Ok(()),
                None => tx.put(&consumers, name.as_bytes(), &lost),
            })?;
        }
        Ok(())
    }
}
