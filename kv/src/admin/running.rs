//! Opens the database of a running table server in an operator's command. Not a stable API.
//!
//! The result is an ordinary [`Db`], and so one more process of a database: it follows the feed, applies its own
//! commits, and relies on no other process. Its stores are those of `store/remote.rs`. The table server takes over
//! whatever a killed command leaves undone, as it does for any other process.

use std::ops::Bound;

use seriatim_client::Client;
use seriatim_client::tables::Tables;
use seriatim_core::StoreName;
use seriatim_core::text::quote_key;

use super::transfer::{all_tables, keys};
use crate::db::Db;
use crate::driver::io::Blocking;
use crate::error::Error;
use crate::replication::moves::change::{PartitionMove, StoreChange};
use crate::replication::moves::handover::Handover;
use crate::replication::{Replicator, Settings};
use crate::rows::ready;
use crate::store::calls::{Accepted, NamedAddress, Offer, Operation};
use crate::store::remote::{RemoteStore, call_server};
use crate::store::{BoxError, Durability, StoreError};

/// A running table server, to which an admin is connected.
pub struct RunningServer {
    /// The connection for the stores.
    pub tables: Tables,
    /// The connection for the sequencer.
    pub sequencer: Client,
}

impl RunningServer {
    /// Opens the server's database.
    ///
    /// # Errors
    /// If the server does not answer, or reaches none of its stores.
    pub fn open(&self) -> Result<Db, Error> {
        let refused = |source: BoxError| StoreError::refused("connect", source);
        let listed: Result<Vec<StoreName>, String> =
            call_server(&self.tables, Operation::ListStores, &[]).map_err(refused)?;
        let names = listed.map_err(|why| refused(why.into()))?;
        // A store that the server cannot reach now is left to the connector, which asks again at each use.
        let mut stores = Vec::new();
        let mut failure = None;
        for name in names {
            match RemoteStore::find(&self.tables, &name) {
                Ok(store) => stores.extend(store.map(|store| (name, store))),
                Err(error) => failure = Some(error.in_store(&name)),
            }
        }
        if stores.is_empty() {
            return Err(failure.unwrap_or_else(|| refused("the table server has no store".into())).into());
        }
        let tables = self.tables.clone();
        let token_name: Option<String> = call_server(&self.tables, Operation::TokenName, &[]).map_err(refused)?;
        let mut db = Db::sharded(stores, self.sequencer.clone());
        db.token_name = token_name.map(Into::into);
        Ok(db.with_connector(move |name| RemoteStore::find(&tables, name)))
    }

    /// Whether the server has an address for the store with this name.
    ///
    /// # Errors
    /// If the server does not answer, or cannot connect to that address.
    pub fn has_store(&self, name: &StoreName) -> Result<bool, Error> {
        Ok(RemoteStore::find(&self.tables, name).map_err(|error| error.in_store(name))?.is_some())
    }

    /// Has the server check that its embedded database can move to these stores, which are names with addresses. Unless
    /// this is a dry run, the server also keeps the addresses durably.
    ///
    /// # Errors
    /// If the server has no embedded database, or if a store is unreachable, unsuitable or in use.
    pub fn offer_stores<'a>(
        &self,
        stores: impl Iterator<Item = (&'a StoreName, &'a str)>,
        durability: Durability,
        is_dry_run: bool,
    ) -> Result<MoveToStores, BoxError> {
        let named =
            |(name, address): (&StoreName, &str)| NamedAddress { name: name.clone(), address: address.to_owned() };
        let is_volatile = durability == Durability::Process;
        let offer = Offer { stores: stores.map(named).collect(), is_volatile, is_dry_run };
        let accepted: Result<Accepted, String> = call_server(&self.tables, Operation::KeepAddresses, &[&offer])?;
        let Accepted { embedded, row_bytes_max } = accepted?;
        let external = offer.stores.into_iter().map(|store| store.name).collect();
        Ok(MoveToStores { embedded, external, row_bytes_max })
    }
}

/// The move of an embedded database to external stores that its table server has accepted.
pub struct MoveToStores {
    embedded: StoreName,
    external: Vec<StoreName>,
    /// The longest row that all external stores can hold.
    row_bytes_max: usize,
}

impl MoveToStores {
    /// The name of the embedded store.
    pub fn embedded(&self) -> &StoreName {
        &self.embedded
    }

    /// The moves of partitions that are left. Changes nothing.
    ///
    /// # Errors
    /// As for [`Db::plan_stores`].
    pub fn plan(&self, db: &Db) -> Result<Vec<PartitionMove>, Error> {
        let io = Blocking::of(db.stores(), &db.backend().coordinator);
        ready(self.handover().plan(&open(&io)?, &io))
    }

    /// Fails if a table has a key that is too long for the external stores. The move would stop at that key, and once
    /// the stores are members, a commit cannot even delete it. If the stores have a limit, this reads all rows, and
    /// calls `progress` with their number so far.
    ///
    /// # Errors
    /// Also if a read fails.
    pub fn check_keys(&self, db: &Db, progress: &mut dyn FnMut(u64)) -> Result<(), BoxError> {
        if self.row_bytes_max == usize::MAX { Ok(()) } else { check_keys(db, self.row_bytes_max, progress) }
    }

    /// Makes the external stores members of the database, without partitions. It can be repeated. Returns the change
    /// with which [`Db::change_stores`] moves all partitions to them.
    ///
    /// # Errors
    /// As for [`Db::change_stores`].
    pub fn begin(&self, db: &Db) -> Result<StoreChange, Error> {
        let io = Blocking::of(db.stores(), &db.backend().coordinator);
        ready(self.handover().begin(&open(&io)?, &io)).map_err(|error| io.explain(error))?;
        Ok(StoreChange::Remove(self.embedded.clone()))
    }

    fn handover(&self) -> Handover<'_> {
        Handover { leaving: &self.embedded, joining: &self.external }
    }
}

fn open(io: &Blocking) -> Result<Replicator, Error> {
    let opened = ready(Replicator::open(io, &io.names(), io.sequencer_id(), Settings::default()))?;
    opened.ok_or(Error::NoDatabase { action: "move to other stores" })
}

/// Reads all tables, and fails at the first key whose row has more than `row_bytes_max`. `progress` gets the number of
/// keys so far.
fn check_keys(db: &Db, row_bytes_max: usize, progress: &mut dyn FnMut(u64)) -> Result<(), BoxError> {
    /// Each page has a transaction of its own, so that none gets too old.
    const KEYS_PER_PAGE: usize = 1000;
    let mut checked = 0;
    for table in all_tables(db)? {
        let table = db.in_current_generation(&table)?;
        let mut after = Bound::Unbounded;
        loop {
            let mut keys = db.run(|tx| keys(tx, &table, (after.clone(), Bound::Unbounded), KEYS_PER_PAGE))?;
            for key in &keys {
                if let Err(too_long) = table.check_row(key, &table.row(key)?, row_bytes_max) {
                    let key = quote_key(key);
                    // A deletion may leave a tombstone with the same key, until no snapshot needs the old value.
                    let next = "delete it, and repeat in two minutes, when the embedded store has removed it";
                    return Err(format!("the new stores cannot hold key {key}: {too_long}: {next}").into());
                }
            }
            checked += keys.len() as u64;
            progress(checked);
            let Some(last) = keys.pop() else { break };
            after = Bound::Excluded(last);
        }
    }
    Ok(())
}

#[cfg(all(test, feature = "embedded"))]
mod tests {
    use super::*;

    #[test]
    fn key_that_the_new_stores_cannot_hold_is_named() {
        let db = Db::in_memory().unwrap();
        db.init_logged().unwrap();
        let table = db.table("files");
        db.run(|tx| (0..1500_u16).try_for_each(|key| tx.put(&table, &key.to_be_bytes(), b""))).unwrap();
        let mut checked = 0;
        check_keys(&db, 100, &mut |keys| checked = keys).unwrap();
        assert_eq!(checked, 1500);
        db.run(|tx| tx.put(&table, &[b'x'; 100], b"")).unwrap();
        let refusal = check_keys(&db, 100, &mut |_| {}).unwrap_err().to_string();
        assert!(refusal.contains("xxxx") && refusal.contains("\"files\""), "{refusal}");
    }
}
