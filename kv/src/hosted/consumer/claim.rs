//! Makes a new consumer the owner of the tables that it rebuilds (`replication/owners.rs`), and ends that ownership.
//!
//! A rebuild may only remove the consumer's own rows. So a table must be empty at a time when no other program can write to it:
//!
//! 1. One commit gives the consumer a *claim record*, which lists the tables.
//! 2. Each table gets its owner, in a commit that also writes the claim record again.
//! 3. A later snapshot must show all tables empty. If another program has got a row or a claim in before step 2, one commit
//!    removes the record and the ownerships, and the consumer is refused.
//! 4. The consumer's first transaction replaces the claim record.
//!
//! Every process that finds a claim record does steps 2 to 4. All these commits write the record, so they conflict with
//! each other. A consumer with any other record therefore owns only tables that have passed step 3.

use seriatim_core::text::quote;

use super::record::Record;
use super::{WorkRequest, hash_of_selectors, own_sums, read_record};
use crate::db::Db;
use crate::error::Error;
use crate::hosted::{Held, Host, Start};
use crate::rows::internal::CONSUMERS;
use crate::rows::row::Table;
use crate::tx::Tx;

/// The reason why a new consumer may not own one of these tables at the transaction's snapshot, if there is any.
fn obstacle(held: &Held<'_>, consumer: &str, tables: &[String]) -> Result<Option<Error>, Error> {
    for name in tables {
        if let Some(other) = held.tx.owner_of(name)?.filter(|owner| **owner != *consumer) {
            return Ok(Some(Error::argument(format!(
                "table {} holds the effects of consumer {}: rebuild another table, or call remove_holder with that name",
                quote(name),
                quote(&*other)
            ))));
        }
        if held.unchecked_reader().scan(&held.table(name)?.table, ..)?.next().transpose()?.is_some() {
            return Ok(Some(Error::argument(format!(
                "table {} has rows that the new consumer {} has not written, and would lose them in a rebuild: \
                 empty the table if they are left from an earlier consumer, or else rebuild another table",
                quote(name),
                quote(consumer)
            ))));
        }
    }
    Ok(None)
}

/// Deletes a consumer's record, and ends its ownership of all tables.
fn delete_consumer(tx: &mut Tx<'_>, consumer: &str) -> Result<(), Error> {
    let consumers = Table::new(CONSUMERS);
    if tx.get(&consumers, consumer.as_bytes())?.is_some() {
        tx.delete(&consumers, consumer.as_bytes())?;
    }
    tx.release_tables_of(consumer)
}

/// Fails unless the consumer owns the table. Any other table may have rows of others, and must not be rebuilt.
pub(super) fn check_ownership(tx: &Tx<'_>, consumer: &str, table: &str) -> Result<(), Error> {
    if is_owner(tx, consumer, table)? {
        return Ok(());
    }
    Err(Error::argument(format!(
        "consumer {} has started without rebuilding table {}, which may have rows of others: call remove_holder, \
         and empty the tables of the consumer's effects, to start over",
        quote(consumer),
        quote(table)
    )))
}

pub(super) fn is_owner(tx: &Tx<'_>, consumer: &str, table: &str) -> Result<bool, Error> {
    Ok(tx.owner_of(table)?.as_deref() == Some(consumer))
}

impl Host {
    /// Fails if the request of a started consumer names a rebuilt table that the consumer does not own, or if an owner names
    /// no table. Such an owner could not rebuild an emptied table, and could write to tables that it does not own.
    pub(super) fn check_named_tables(&self, request: &WorkRequest<'_>, tx: &Tx<'_>) -> Result<(), Error> {
        for table in request.rebuilt {
            check_ownership(tx, request.name, table)?;
        }
        if request.rebuilt.is_empty()
            && self.db.backend().existing("consume the feed")?.is_known_owner(request.name)
            && let Some(table) = tx.tables_of(request.name)?.first()
        {
            return Err(Error::argument(format!(
                "consumer {} has started with the rebuilt table {}: name its rebuilt tables in each of its processes, \
                 or call remove_holder, and empty these tables, to start over",
                quote(request.name),
                quote(table)
            )));
        }
        Ok(())
    }

    /// Does step 1 for a consumer that has no record in the transaction `held`.
    pub(super) fn record_claim(&self, request: &WorkRequest<'_>, held: Held<'_>) -> Result<(), Error> {
        let mut tables = Vec::from_iter(request.rebuilt.iter().map(|name| (*name).to_owned()));
        tables.sort_unstable();
        // Without this check, a wrong name would make the writers of a table in use fail until step 3.
        if let Some(refusal) = obstacle(&held, request.name, &tables)? {
            return Err(refusal);
        }
        drop(held);
        let claim = Record::of_claim(self.end_of_feed()?, hash_of_selectors(request.audience.filter), tables).encode();
        self.while_record_is(request.name, None, |tx| tx.put(&Table::new(CONSUMERS), request.name.as_bytes(), &claim))
    }

    /// Does steps 2 and 3. Returns false if the caller has to read the record again, and start over.
    pub(super) fn claim_tables(&self, consumer: &str, claim: &Record, start: &Start) -> Result<bool, Error> {
        let encoded = claim.encode();
        for (place, table) in claim.to_claim.iter().enumerate() {
            self.while_record_is(consumer, Some(claim), |tx| {
                // Rivals claim their tables in one order, and the loser of a table stops. Otherwise each rival could get a
                // table, and both would be refused.
                let has_lost = place > 0 && !is_owner(tx, consumer, &claim.to_claim[place - 1])?;
                if has_lost || tx.owner_of(table)?.is_some() {
                    return Ok(());
                }
                tx.claim_table(table, consumer);
                tx.put(&Table::new(CONSUMERS), consumer.as_bytes(), &encoded)
            })?;
        }
        let held = self.begin_unqueued(start)?;
        // If another process has finished the claim, the tables may have the consumer's own rows.
        if read_record(&held, consumer)?.as_ref() != Some(claim) {
            return Ok(false);
        }
        if let Some(refusal) = obstacle(&held, consumer, &claim.to_claim)? {
            drop(held);
            self.while_record_is(consumer, Some(claim), |tx| delete_consumer(tx, consumer))?;
            return Err(refusal);
        }
        // Another consumer may have owned a table during step 2, and have released the table since.
        for table in &claim.to_claim {
            if !is_owner(&held.tx, consumer, table)? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl Db {
    /// Removes all that the tables hold for a consumer, apart from its effects.
    pub(super) fn forget_consumer(&self, consumer: &str) -> Result<(), Error> {
        self.run(|tx| delete_consumer(tx, consumer))?;
        while !self.run(|tx| own_sums::forget(tx, consumer))? {}
        Ok(())
    }
}
