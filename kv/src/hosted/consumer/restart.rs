//! Starts a consumer over when the feed cannot go on from its position, or when another program has emptied or
//! dropped a table of its effects. The restart first empties all these tables.
//!
//! Each table is emptied by a commit of its own, so the consumer's record says that a restart is under way:
//!
//! 1. One commit replaces the record by a *restart record*, which lists the tables. Effects that another process of the
//!    consumer is about to commit lose a conflict over the record.
//! 2. The holder is created again, at the position in the restart record.
//! 3. Each table is emptied, in a transaction that has read the restart record and conflicts with a change of it.
//! 4. The consumer's next transaction replaces the restart record by that of a new consumer.
//!
//! Every process that finds a restart record does steps 2 to 4, so a kill leaves nothing undone. A process that is late
//! does no harm. It cannot empty a table after step 4, and its holder is never ahead of the new record.
//!
//! The tables of the effects are incomplete until the new first copy has ended.

use seriatim_core::StoreName;
use seriatim_core::feed::FeedPosition;
use seriatim_core::text::quote;

use super::claim::{check_ownership, is_owner};
use super::record::Record;
use super::{START_LABEL, WorkRequest, has_lost_position, hash_of_selectors};
use crate::error::Error;
use crate::follower;
use crate::follower::{Committed, Follower};
use crate::hosted::Host;
use crate::replication::Clearing;
use crate::rows::internal::CONSUMERS;
use crate::rows::row::Table;
use crate::tx::Tx;
use crate::tx::manage::manageable;

impl WorkRequest<'_> {
    /// Fails if emptying the rebuilt tables would lose rows that a first copy does not bring back.
    pub(super) fn check_rebuilt(&self) -> Result<(), Error> {
        if self.rebuilt.is_empty() {
            return Ok(());
        }
        // Without selectors a consumer also gets messages, and the emptying of every other consumer's tables.
        let filter = self.audience.filter;
        let follows_only_tables =
            !filter.selectors.is_empty() && filter.selectors.iter().all(|it| it.table().is_some());
        if filter.skips_copy || !follows_only_tables {
            let problem = "a consumer rebuilds its tables from a first copy, which has no messages: name the tables that \
                           it follows, name no topic, and let it make the copy; or else rebuild no table";
            return Err(Error::argument(problem.to_owned()));
        }
        for name in self.rebuilt {
            manageable(name)?;
            if filter.selects_table(name) {
                return Err(Error::argument(format!(
                    "a consumer cannot rebuild table {}, which it follows: write its effects to another table",
                    quote(name)
                )));
            }
        }
        Ok(())
    }

    /// Fails, so that the consumer starts over, if another program has emptied or dropped one of the consumer's tables in
    /// this commit. The table would otherwise lack the effects of all earlier commits.
    pub(super) fn check_effects_kept(&self, commit: &Committed, tx: &Tx<'_>) -> Result<(), Error> {
        let Some(cleared) = &commit.cleared else { return Ok(()) };
        // A late process of a restart may empty a table after the position of the new record, but before any effect.
        let is_of_restart = commit.label.as_deref() == Some(START_LABEL);
        if is_of_restart || !is_owner(tx, self.name, &cleared.table)? {
            return Ok(());
        }
        Err(Error::TableCleared {
            table: cleared.table.clone(),
            is_dropped: cleared.is_dropped,
            position: commit.position,
        })
    }

    /// Whether the consumer starts over after this error, instead of failing.
    pub(super) fn restarts_after(&self, error: &Error) -> bool {
        !self.rebuilt.is_empty() && (has_lost_position(error) || matches!(error, Error::TableCleared { .. }))
    }
}

impl Host {
    /// Does step 1, unless the consumer's record is no longer `stored`.
    pub(super) fn record_restart(
        &self,
        request: &WorkRequest<'_>,
        stored: Option<&Record>,
        tables: Vec<String>,
    ) -> Result<(), Error> {
        let consumer = request.name;
        let restart =
            Record::of_restart(self.end_of_feed()?, hash_of_selectors(request.audience.filter), tables).encode();
        self.while_record_is(consumer, stored, |tx| tx.put(&Table::new(CONSUMERS), consumer.as_bytes(), &restart))
    }

    /// Does steps 2 and 3. Returns false if the restart record has been replaced, because the feed no longer reaches back
    /// to its position.
    pub(super) fn prepare_restart(
        &self,
        request: &WorkRequest<'_>,
        holder: &StoreName,
        restart: &Record,
    ) -> Result<bool, Error> {
        let consumer = request.name;
        // A holder beyond this position belongs to the restarted consumer, and this process is late.
        if Follower::held_from(&self.db, holder)?.is_none_or(|released| released <= restart.position.csn) {
            self.db.remove_holder(holder)?;
        }
        match Follower::resume(self.db.clone(), holder.clone(), restart.position, false) {
            Ok(_) => {}
            Err(error) if has_lost_position(&error) => {
                return self.record_restart(request, Some(restart), restart.to_empty.clone()).map(|()| false);
            }
            Err(error) => return Err(error),
        }
        for table in &restart.to_empty {
            self.while_record_is(consumer, Some(restart), |tx| {
                check_ownership(tx, consumer, table)?;
                tx.clear_table(table, Clearing::Empty).map(drop)
            })?;
        }
        Ok(true)
    }

    pub(in crate::hosted) fn end_of_feed(&self) -> Result<FeedPosition, Error> {
        follower::end(self.db.stores().sequencer(), self.db.feed("follow the feed")?)
    }
}
